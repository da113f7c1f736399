#!/usr/bin/env python3
"""Asks a real kube-apiserver about every rule in cel.jsonl, and writes its answers there.

usage: record-cel.py PORT PKI_FOLDER crates/kube/machinery/tests/data   (of a server that control-plane.sh started)

A new rule is a new line {"rule": "..."}. What the answers mean is told in crates/kube/machinery/tests/it/cel_recorded.rs.
"""
import http.client, json, re, ssl, sys, time

port, pki, data = sys.argv[1:]
tls = ssl.create_default_context(cafile=f"{pki}/ca.crt")
tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
tls.load_cert_chain(f"{pki}/admin.crt", f"{pki}/admin.key")
server = http.client.HTTPSConnection("127.0.0.1", int(port), context=tls)
subject = json.load(open(f"{data}/cel-subject.json"))
rows = [{"rule": json.loads(line)["rule"]} for line in open(f"{data}/cel.jsonl")]
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
SUBJECTS = "/apis/cel.example.com/v1/subjects"


def call(method, path, body=None):
    server.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
    answer = server.getresponse()
    return answer.status, answer.read()


def causes(path, body):
    status, answer = call("POST", path, body)
    assert status in (201, 422), answer
    return json.loads(answer).get("details", {}).get("causes", [])


def wait_until_served(path):
    deadline = time.monotonic() + 120
    while (answer := call("GET", path))[0] != 200:
        assert time.monotonic() < deadline, answer
        time.sleep(0.1)  # between two questions


def definition(rules, times):
    item = subject["schema"] | {"x-kubernetes-validations": [{"rule": rule, "message": "false"} for rule in rules]}
    schema = {"type": "object", "properties": {"spec": {"type": "array", "maxItems": times, "items": item}}}
    return {"metadata": {"name": "subjects.cel.example.com"}, "spec": {
        "group": "cel.example.com", "scope": "Cluster", "names": {"plural": "subjects", "kind": "Subject"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}]}}


def refusals(rules, times):
    for cause in causes(DEFINITIONS + "?dryRun=All", definition(rules, times)):
        index = re.search(r"validations\[(\d+)]", cause["field"])
        if index and "contributed" not in cause["message"]:
            # the names of object types are random
            yield int(index[1]), re.sub(r"selfType[\w.@]+", "object", cause["message"].split("null}: ")[-1])


for index, message in refusals([row["rule"] for row in rows], 1):
    rows[index]["refused"] = message
accepted = [row for row in rows if "refused" not in row]
for index, message in refusals([f"[] == [] && ({row['rule']}\n)" for row in accepted], 1_000_000):
    accepted[index]["estimate"] = re.search(r"factor of (.*x) \(", message)[1]

guarded = [f"self.turn != {turn} || ({row['rule']}\n)" for turn, row in enumerate(accepted)]
assert not causes(DEFINITIONS, definition(guarded, 1))
try:
    wait_until_served(SUBJECTS)
    for turn, row in enumerate(accepted):
        found = causes(SUBJECTS + "?dryRun=All", {
            "apiVersion": "cel.example.com/v1", "kind": "Subject", "metadata": {"name": "a"},
            "spec": [subject["value"] | {"turn": turn}]})
        row["answer"] = found[0]["message"].split('"object": ', 1)[1] if found else "true"
finally:
    call("DELETE", DEFINITIONS + "/subjects.cel.example.com")
with open(f"{data}/cel.jsonl", "w") as out:
    out.writelines(json.dumps(row, ensure_ascii=False) + "\n" for row in rows)

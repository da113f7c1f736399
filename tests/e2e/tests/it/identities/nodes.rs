//! What the node `mine` may: every verb on objects that are its own, and on those of others.

use serde_json::{Value, json};

use super::Answers;
use super::server::{Call, Server};

/// `RESOURCE[.GROUP][/SUBRESOURCE] NAMESPACE NAME…`; `-` is none.
const TARGETS: &str = "\
nodes - - mine other
nodes/status - mine
nodes/proxy - mine
pods shop - mine other
pods/status shop mine
pods/eviction shop mine
pods/exec shop mine
secrets shop - pull env mounted projected other map
secrets default env stage controller
secrets - env
configmaps shop map env
serviceaccounts shop robot other
serviceaccounts/token shop robot other
persistentvolumeclaims shop data mine-scratch other
persistentvolumeclaims/status shop data
persistentvolumes - mine other
services shop -
endpoints shop a
events shop -
events.events.k8s.io shop -
leases.coordination.k8s.io kube-node-lease mine other
leases.coordination.k8s.io shop mine
csinodes.storage.k8s.io - mine other
csidrivers.storage.k8s.io - -
volumeattachments.storage.k8s.io - mine other
resourceclaims.resource.k8s.io shop gpu other
resourceslices.resource.k8s.io - - mine other
runtimeclasses.node.k8s.io - -
certificatesigningrequests.certificates.k8s.io - -
tokenreviews.authentication.k8s.io - -
subjectaccessreviews.authorization.k8s.io - -
localsubjectaccessreviews.authorization.k8s.io shop -
deployments.apps shop -";

fn reviews(line: &str) -> Vec<Call> {
    let words: Vec<&str> = line.split(' ').map(|word| word.trim_start_matches('-')).collect();
    let (resource, subresource) = words[0].split_once('/').unwrap_or((words[0], ""));
    let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
    let mut calls = Vec::new();
    for name in &words[2..] {
        let selectors = ["a=b", "spec.nodeName=mine", "spec.nodeName!=mine"];
        for selector in &selectors[..if name.is_empty() { 3 } else { 1 }] {
            for verb in "get list watch create update patch delete deletecollection".split(' ') {
                let spec = json!({"user": "system:node:mine", "groups": ["system:nodes"], "resourceAttributes": {
                    "verb": verb, "group": group, "resource": resource, "subresource": subresource,
                    "namespace": words[1], "name": name, "fieldSelector": {"rawSelector": selector},
                }});
                calls.push(Call::new(
                    "POST",
                    "/apis/authorization.k8s.io/v1/subjectaccessreviews",
                    json!({"spec": spec}),
                ));
            }
        }
    }
    calls
}

pub(crate) fn answers(server: &Server) -> Answers {
    let calls: Vec<Call> = TARGETS.lines().flat_map(reviews).collect();
    let verdict = |review: Value| {
        (
            review["spec"].to_string(),
            review["status"]["allowed"].as_bool().unwrap().into(),
        )
    };
    let mut answers: Answers = server.send_all(&calls).into_iter().map(verdict).collect();
    let node = "--as system:node:mine --as-group system:nodes -n shop";
    for line in [
        "get pods -o name --field-selector spec.nodeName=mine",
        "get pods",
        "get secret env",
        "get secret other",
        "get secrets",
    ] {
        answers.push((
            line.to_owned(),
            json!(server.kubectl.try_run(&format!("{node} {line}"))),
        ));
    }
    let account = json!({"spec": {"serviceAccountName": "other"}});
    let thief = server
        .kubectl
        .try_run(&format!("{node} run thief --image a --overrides {account}"));
    e2e::contains(&thief.unwrap_err(), &["can only create mirror pods"]);
    answers
}

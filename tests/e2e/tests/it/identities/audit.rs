//! The events of a row of requests.

use std::path::Path;
use std::time::Duration;

use e2e::wait_for;
use serde_json::{Value, json};

use super::server::{Call, Server, scrubbed};
use super::users::BOOTSTRAP_TOKEN;
use super::{Answers, ROOT};

const MAPS: &str = "/api/v1/namespaces/shop/configmaps";
/// How many events the policy makes of the requests below.
const EVENTS: usize = 23;

pub(crate) fn flags(log: &Path) -> String {
    format!(
        "--audit-policy-file={ROOT}/tests/e2e/tests/it/identities/audit-policy.yaml --audit-log-path={}",
        log.display()
    )
}

pub(crate) fn events(server: &Server, log: &Path) -> Answers {
    let object = |kind: &str| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "a"}, "data": {"k": "eA=="}});
    let one = format!("{MAPS}/a");
    let calls = [
        Call::new("POST", MAPS, object("ConfigMap"))
            .with("X-Forwarded-For: 192.0.2.1, x\nX-Real-Ip: 192.0.2.2"),
        Call::new("POST", MAPS, object("ConfigMap")),
        Call::new("PATCH", &one, json!({"data": {"k": "v"}})),
        Call::get(&format!(
            "{MAPS}?watch=1&timeoutSeconds=1&fieldSelector=metadata.name=a"
        )),
        Call::get(&format!("{MAPS}?watch=1")).with("Impersonate-User: ann"),
        Call::get(&one).with("Impersonate-User: root"),
        Call::new("DELETE", &one, Value::Null),
        Call::new("POST", "/api/v1/namespaces/shop/secrets", object("Secret")),
        Call::get("/api/v1/namespaces/shop/pods/mine")
            .with("Impersonate-User: system:serviceaccount:shop:robot"),
        Call::get("/api/v1/nodes"),
        Call::get("/api"),
        Call::get("/metrics"),
    ];
    let all = calls
        .map(|call| call.bearer(BOOTSTRAP_TOKEN))
        .into_iter()
        .chain([Call::get(&one).bearer("wrong")]);
    for (number, call) in all.enumerate() {
        server.send(call.with(&format!("Audit-ID: request-{number:02}")));
    }
    let mut events = wait_for("the events are written", Duration::from_secs(30), || {
        let text = std::fs::read_to_string(log).unwrap();
        let lines = text
            .lines()
            .filter(|line| line.contains("\"auditID\":\"request-"));
        let events: Vec<Value> = lines.filter_map(|line| serde_json::from_str(line).ok()).collect();
        let count = events.len();
        (count == EVENTS)
            .then_some(events)
            .ok_or(format!("there are {count}"))
    });
    events.sort_by_key(|event| event["auditID"].to_string());
    let answer = |mut event: Value| {
        // Kubernetes adds these to a request that happens to be slow.
        if let Some(annotations) = event.get_mut("annotations").and_then(Value::as_object_mut) {
            annotations.retain(|key, _| !key.starts_with("apiserver.latency.k8s.io/"));
        }
        (event["auditID"].to_string(), scrubbed(event))
    };
    events.into_iter().map(answer).collect()
}

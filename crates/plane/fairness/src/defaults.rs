//! The default flow control objects. Kubernetes makes `exempt` and `catch-all` mandatory.

use serde_json::{Value, json};

pub fn levels() -> [Value; 3] {
    let limited = |shares: u32, response: Value| {
        json!({"type": "Limited", "limited": {
            "nominalConcurrencyShares": shares, "lendablePercent": 0, "limitResponse": response,
        }})
    };
    let exempt = json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}});
    // The queues fit five requests from each of 5,000 agents, which all reconnect at once after a restart.
    let queuing = json!({"queues": 512, "handSize": 6, "queueLengthLimit": 50});
    [
        ("exempt", exempt),
        ("catch-all", limited(5, json!({"type": "Reject"}))),
        (
            "global-default",
            limited(100, json!({"type": "Queue", "queuing": queuing})),
        ),
    ]
    .map(|(name, spec)| object("PriorityLevelConfiguration", name, &spec))
}

pub fn schemas() -> [Value; 4] {
    let group = |name: &str| json!({"kind": "Group", "group": {"name": name}});
    let all_users = [group("system:unauthenticated"), group("system:authenticated")];
    let resources = |group: &str, plural: &str| json!([{"verbs": ["*"], "apiGroups": [group], "resources": [plural], "clusterScope": true, "namespaces": ["*"]}]);
    let everything = |subjects: &[Value]| {
        json!({
            "subjects": subjects, "resourceRules": resources("*", "*"),
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
        })
    };
    // Leases get their own flow, so that a busy client's heartbeats do not wait behind its other requests.
    let leases = json!({"subjects": all_users, "resourceRules": resources("coordination.k8s.io", "leases")});
    [
        ("exempt", 1, "exempt", everything(&[group("system:masters")])),
        ("leases", 9_800, "global-default", leases),
        ("global-default", 9_900, "global-default", everything(&all_users)),
        ("catch-all", 10_000, "catch-all", everything(&all_users)),
    ]
    .map(|(name, precedence, level, rule)| {
        let mut spec = json!({
            "matchingPrecedence": precedence, "priorityLevelConfiguration": {"name": level}, "rules": [rule],
        });
        if level != "exempt" {
            spec["distinguisherMethod"] = json!({"type": "ByUser"});
        }
        object("FlowSchema", name, &spec)
    })
}

fn object(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

//! A Rollout's check of its own application, beside another one in the same namespace.

use e2e::Up;
use e2e::cli::{eventually, expect};
use serde_json::{Value, json};

use super::revisions::write;

fn deployment(name: &str, fails: bool) -> Value {
    let annotations = Value::from_iter(fails.then_some(("members.tombolo.io/fail", "CrashLoopBackOff")));
    let (labels, spec) = (
        json!({"app": name}),
        json!({"containers": [{"name": "main", "image": "nginx"}]}),
    );
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name, "namespace": "default"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels, "annotations": annotations}, "spec": spec}},
    })
}

pub(super) fn a_check_of_an_application_counts_only_its_pods(up: &Up) {
    let apply = |name: &str, objects: &[Value]| {
        write(up, "app.json", objects);
        expect(
            up,
            &format!("apply -f app.json --subscription {name} --to-all --yes"),
            0,
            &[],
        );
    };
    apply("shop", &[deployment("first", false)]);
    eventually(up, "find kind:pod app:shop --strict", 0, &["first-"]);
    eventually(up, "find kind:pod --changed-since 1s --strict", 0, &[]);
    let rollout = json!({
        "apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Rollout", "metadata": {"name": "shop", "namespace": "default"},
        "spec": {"subscription": "shop", "successTime": "1h", "checks": [{"query": "app:shop status:CrashLoopBackOff"}]},
    });
    apply(
        "shop",
        &[
            rollout.clone(),
            deployment("first", false),
            deployment("second", false),
        ],
    );
    eventually(up, "find kind:pod app:shop", 0, &["second-"]);
    apply("other", &[deployment("other", true)]);
    eventually(up, "find app:other status:CrashLoopBackOff", 0, &["other-"]);
    apply(
        "shop",
        &[rollout, deployment("first", false), deployment("third", true)],
    );
    let status = eventually(up, "get rollout shop -o yaml", 0, &["Pod default/third-"]);
    assert!(!status.contains("other-"), "{status}");
}

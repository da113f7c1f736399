//! Tests creating and updating pods and workloads through all hooks of their strategies.

use std::collections::BTreeSet;

use machinery::patch::merge_patch;
use serde_json::{Value, json};

use crate::tests::rejections;
use crate::{Strategy, pod_subresources};

fn create_object(strategy: &Strategy, mut object: Value) -> Value {
    strategy.default.unwrap()(&mut object);
    strategy.create.unwrap()(&mut object);
    object
}

/// Returns the validation errors of a write such as `update /spec {"replicas": -1}` to an object.
fn validation_errors(strategy: &Strategy, submitted: &Value, write: &str) -> BTreeSet<String> {
    let [verb, pointer, patch] = write.splitn(3, ' ').collect::<Vec<_>>().try_into().unwrap();
    let mut old = create_object(strategy, submitted.clone());
    merge_patch(&mut old["status"], submitted.get("status").unwrap_or(&json!({})));
    let mut new = if verb == "create" { submitted } else { &old }.clone();
    merge_patch(
        new.pointer_mut(pointer).unwrap(),
        &serde_json::from_str(patch).unwrap(),
    );
    strategy.default.unwrap()(&mut new);
    let (new, rules): (_, [Option<crate::Rule>; 2]) = match verb {
        "create" => (create_object(strategy, new), [strategy.validate, None]),
        "update" => (new, [strategy.validate, strategy.validate_update]),
        "status" => (new, [strategy.validate_status, None]),
        "resize" => (
            pod_subresources::with_resources(&new, &old),
            [Some(pod_subresources::validate_resize), None],
        ),
        _ => (
            pod_subresources::with_ephemeral(&new, &old),
            [Some(pod_subresources::validate_ephemeral), None],
        ),
    };
    let old = (verb != "create").then_some(&old);
    let errors: Vec<String> = rules
        .into_iter()
        .flatten()
        .map(|rule| rejections(rule, &new, old))
        .collect();
    errors
        .iter()
        .flat_map(|list| list.split_terminator(", "))
        .map(str::to_owned)
        .collect()
}

#[test]
fn rejects_what_kubernetes_rejects() {
    for block in include_str!("refusals.txt").split("\n\n").skip(1) {
        let mut lines = block.lines().peekable();
        let (resource, object) = lines.next().unwrap().split_once(' ').unwrap();
        let (group, plural) = resource.split_once('/').unwrap();
        let mut submitted: Value = serde_json::from_str(object).unwrap();
        submitted["metadata"] = json!({"name": "x", "uid": "u"});
        while let Some(write) = lines.next() {
            let expected = std::iter::from_fn(|| lines.next_if(|line| line.starts_with("    ")));
            let expected: BTreeSet<String> = expected.map(|cause| cause.trim().to_owned()).collect();
            assert_eq!(
                validation_errors(crate::for_resource(group, plural), &submitted, write.trim()),
                expected,
                "{plural}{write}"
            );
        }
    }
}

#[test]
fn a_job_selects_its_pods_by_its_uid() {
    let job = create_object(&super::job::JOB, json!({"metadata": {"name": "j", "uid": "u"}}));
    assert_eq!(
        job["spec"]["selector"],
        json!({"matchLabels": {"batch.kubernetes.io/controller-uid": "u"}})
    );
    assert_eq!(job["spec"]["template"]["metadata"]["labels"]["job-name"], "j");
}

#[test]
fn a_template_change_increments_a_daemon_sets_template_generation() {
    let strategy = &super::daemon_set::DAEMON_SET;
    let old = create_object(strategy, json!({}));
    for (patch, count) in [
        (json!({"minReadySeconds": 1}), "1"),
        (json!({"template": {"spec": {"hostPID": true}}}), "2"),
    ] {
        let mut new = old.clone();
        merge_patch(&mut new["spec"], &patch);
        strategy.update.unwrap()(&mut new, &old);
        assert_eq!(
            new["metadata"]["annotations"]["deprecated.daemonset.template.generation"],
            count
        );
    }
}

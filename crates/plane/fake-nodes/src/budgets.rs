//! Computes how many evictions each PodDisruptionBudget allows.

use std::time::Duration;

use machinery::json::entries;
use machinery::selector::LabelSelector;
use serde_json::{Value, json};

use crate::action::Action;
use crate::plan::Timers;
use crate::snapshot::{
    DISRUPTION_BUDGETS, Snapshot, is_controlled_by, is_pod_active, is_pod_ready, is_terminating, name,
    namespace, number, time,
};

/// An eviction is considered failed if the pod still exists after this long.
const EVICTION_TIMEOUT: Duration = Duration::from_mins(2);

pub(crate) fn plan(snapshot: &Snapshot, timers: &mut Timers, actions: &mut Vec<Action>) {
    for budget in snapshot.budgets.iter().filter(|budget| !is_terminating(budget)) {
        let selector = &budget["spec"]["selector"];
        let selector = if selector.is_null() {
            Ok(LabelSelector::nothing())
        } else {
            LabelSelector::from_value(selector)
        };
        let Ok(selector) = selector else { continue };
        let pods: Vec<&Value> = snapshot
            .pods
            .iter()
            .map(|pod| &**pod)
            .filter(|pod| namespace(pod) == namespace(budget) && is_pod_active(pod))
            .filter(|pod| selector.matches_labels(&pod["metadata"]["labels"]))
            .collect();
        let mut status = json!({});
        let mut evicted = Vec::new();
        for (pod_name, _) in entries(&budget["status"]["disruptedPods"]) {
            let exists = pods.iter().any(|pod| name(pod) == pod_name);
            let pointer = format!("/status/disruptedPods/{pod_name}");
            if exists
                && time(budget, &pointer).is_some_and(|since| !timers.has_elapsed(since, EVICTION_TIMEOUT))
            {
                evicted.push(pod_name.as_str());
            } else {
                status["disruptedPods"][pod_name] = Value::Null;
            }
        }
        let healthy = pods
            .iter()
            .filter(|pod| is_pod_ready(pod) && !evicted.contains(&name(pod)))
            .count();
        let healthy = i64::try_from(healthy).unwrap_or(i64::MAX);
        let (expected, desired) = expected_and_desired(snapshot, budget, &pods);
        let allowed = if expected > 0 {
            (healthy - desired).max(0)
        } else {
            0
        };
        status["currentHealthy"] = json!(healthy);
        status["desiredHealthy"] = json!(desired);
        status["disruptionsAllowed"] = json!(allowed);
        status["expectedPods"] = json!(expected);
        status["observedGeneration"] = json!(number(budget, "/metadata/generation").unwrap_or(1));
        let current = |key: &str| budget["status"].get(key).cloned().unwrap_or(json!(0));
        let fields = status.as_object().into_iter().flatten();
        if fields.into_iter().all(|(key, value)| current(key) == *value) {
            continue;
        }
        // The precondition avoids overwriting a concurrent eviction.
        let version = &budget["metadata"]["resourceVersion"];
        actions.push(Action::Patch {
            resource: &DISRUPTION_BUDGETS,
            namespace: Some(namespace(budget).to_owned()),
            name: name(budget).to_owned(),
            subresource: Some("status"),
            patch: json!({"metadata": {"resourceVersion": version}, "status": status}),
        });
    }
}

/// Returns `expectedPods` and `desiredHealthy`.
fn expected_and_desired(snapshot: &Snapshot, budget: &Value, pods: &[&Value]) -> (i64, i64) {
    let spec = &budget["spec"];
    let pod_count = i64::try_from(pods.len()).unwrap_or(i64::MAX);
    if let Some(max_unavailable) = spec
        .get("maxUnavailable")
        .filter(|max_unavailable| !max_unavailable.is_null())
    {
        let scale = expected_scale(snapshot, pods);
        return (scale, (scale - scaled_value(max_unavailable, scale)).max(0));
    }
    let min_available = &spec["minAvailable"];
    if min_available.is_string() {
        let scale = expected_scale(snapshot, pods);
        return (scale, scaled_value(min_available, scale));
    }
    (pod_count, min_available.as_i64().unwrap_or(1))
}

/// Resolves an integer or a percentage of `total`, rounding up.
fn scaled_value(value: &Value, total: i64) -> i64 {
    let Some(percent) = value.as_str() else {
        return value.as_i64().unwrap_or(0);
    };
    let percent: i64 = percent.trim_end_matches('%').parse().unwrap_or(0);
    total.saturating_mul(percent).saturating_add(99) / 100
}

/// The total desired replicas of the pods' controllers. A pod without a controller counts as one.
fn expected_scale(snapshot: &Snapshot, pods: &[&Value]) -> i64 {
    let replicas = |object: &Value| number(object, "/spec/replicas").unwrap_or(1);
    let controls_a_pod = |owner: &Value| pods.iter().any(|pod| is_controlled_by(pod, owner));
    let replica_sets: Vec<&Value> = snapshot
        .replica_sets
        .iter()
        .map(|set| &**set)
        .filter(|set| controls_a_pod(set))
        .collect();
    let deployments = snapshot
        .deployments
        .iter()
        .filter(|deployment| replica_sets.iter().any(|set| is_controlled_by(set, deployment)));
    let has_no_deployment = |set: &&&Value| {
        !snapshot
            .deployments
            .iter()
            .any(|owner| is_controlled_by(set, owner))
    };
    let stateful_sets = snapshot.stateful_sets.iter().filter(|set| controls_a_pod(set));
    let has_controller = |pod: &&&Value| {
        replica_sets.iter().any(|set| is_controlled_by(pod, set))
            || snapshot
                .stateful_sets
                .iter()
                .any(|set| is_controlled_by(pod, set))
    };
    let standalone_pods = pods.iter().filter(|pod| !has_controller(pod)).count();
    deployments
        .chain(stateful_sets)
        .map(|owner| replicas(owner))
        .sum::<i64>()
        + replica_sets
            .iter()
            .filter(has_no_deployment)
            .map(|set| replicas(set))
            .sum::<i64>()
        + i64::try_from(standalone_pods).unwrap_or(i64::MAX)
}

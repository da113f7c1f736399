//! How many more replicas a namespace's ResourceQuotas admit.

use machinery::json::{items, text};
use machinery::meta;
use serde_json::{Value, json};

use crate::capacity::{Namespace, parse_amounts};
use crate::reservations::Footprint;

/// Returns the lowest limit of the quotas that apply to a replica, and its cause.
pub(crate) fn limit(
    footprint: &Footprint,
    priority_class: &str,
    namespace: &Namespace<'_>,
) -> Option<(u32, String)> {
    let pod = with_defaults(footprint, namespace.limit_ranges);
    let quotas = namespace
        .quotas
        .iter()
        .filter(|it| applies(it, &pod, priority_class));
    let limits = quotas.flat_map(|quota| {
        let (used, pod) = (parse_amounts(&quota["status"]["used"]), &pod);
        parse_amounts(&quota["spec"]["hard"])
            .into_iter()
            .filter_map(move |(name, hard)| {
                let cause = format!(
                    "{name} of ResourceQuota {}/{}",
                    meta::namespace(quota),
                    meta::name(quota)
                );
                match usage(pod, &name) {
                    Some(0) => None,
                    Some(each) => {
                        let free = hard - used.get(&name).copied().unwrap_or(0);
                        Some((u32::try_from((free / each).max(0)).unwrap_or(u32::MAX), cause))
                    }
                    None => Some((0, format!("{cause}, which the pods must set"))),
                }
            })
    });
    limits.min()
}

/// Returns how much of a quota's resource one pod uses, or `None` if admission rejects the pod for not setting it.
fn usage(pod: &Footprint, name: &str) -> Option<i128> {
    let (amounts, resource) = match name.split_once('.') {
        _ if matches!(name, "pods" | "count/pods") => return Some(1),
        Some(("limits", resource)) => (&pod.limits, resource),
        Some(("requests", resource)) => (&pod.requests, resource),
        Some(_) => return Some(0),
        None => (&pod.requests, name),
    };
    let amount = amounts.get(resource).map(|it| *it.max(&0));
    amount.or_else(|| (!matches!(resource, "cpu" | "memory")).then_some(0))
}

/// Adds what the LimitRanges give to a container that sets nothing.
fn with_defaults(footprint: &Footprint, limit_ranges: &[Value]) -> Footprint {
    let mut pod = footprint.clone();
    let limits = limit_ranges.iter().flat_map(|it| items(&it["spec"]["limits"]));
    for limit in limits.filter(|it| it["type"] == "Container") {
        let default = |field: &str| parse_amounts(&limit[field]).into_iter();
        for (name, amount) in default("defaultRequest").chain(default("default")) {
            pod.requests.entry(name).or_insert(amount);
        }
        for (name, amount) in default("default") {
            pod.limits.entry(name).or_insert(amount);
        }
    }
    pod
}

/// Returns whether a pod is in all scopes of a quota.
fn applies(quota: &Value, pod: &Footprint, priority_class: &str) -> bool {
    let is_best_effort = ["cpu", "memory"].iter().all(|it| !pod.requests.contains_key(*it));
    let matches = |scope: &Value| {
        let is_listed = items(&scope["values"]).any(|it| it == priority_class);
        match (text(&scope["scopeName"]), text(&scope["operator"])) {
            ("BestEffort", _) => is_best_effort,
            ("NotBestEffort", _) => !is_best_effort,
            ("NotTerminating", _) => true,
            ("PriorityClass", "In") => is_listed,
            ("PriorityClass", "NotIn") => !is_listed,
            ("PriorityClass", "DoesNotExist") => priority_class.is_empty(),
            ("PriorityClass", _) => !priority_class.is_empty(),
            _ => false,
        }
    };
    let spec = &quota["spec"];
    items(&spec["scopes"]).all(|it| matches(&json!({"scopeName": it})))
        && items(&spec["scopeSelector"]["matchExpressions"]).all(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admits_what_kubernetes_does() {
        let web = json!({"requests": {"cpu": "500m", "memory": "1Gi", "nvidia.com/gpu": "1"}, "limits": {"memory": "2Gi"}});
        let high = json!({"matchExpressions": [{"scopeName": "PriorityClass", "operator": "In", "values": ["high"]}]});
        let range = [json!({"spec": {"limits": [{"type": "Container", "default": {"cpu": "2"}}]}})];
        for (spec, used, ranges, expected) in [
            (json!({"hard": {"pods": "5"}}), json!({"pods": "2"}), 0, Some(3)),
            (
                json!({"hard": {"count/pods": "1"}}),
                json!({"count/pods": "2"}),
                0,
                Some(0),
            ),
            (
                json!({"hard": {"cpu": "2", "pods": "9"}}),
                json!({"cpu": "600m"}),
                0,
                Some(2),
            ),
            (json!({"hard": {"requests.cpu": "1500m"}}), json!({}), 0, Some(3)),
            (json!({"hard": {"limits.memory": "5Gi"}}), json!({}), 0, Some(2)),
            (
                json!({"hard": {"requests.nvidia.com/gpu": "4"}}),
                json!({}),
                0,
                Some(4),
            ),
            (json!({"hard": {"limits.cpu": "8"}}), json!({}), 0, Some(0)),
            (json!({"hard": {"limits.cpu": "8"}}), json!({}), 1, Some(4)),
            (
                json!({"hard": {"services": "0", "requests.storage": "0", "count/jobs.batch": "0"}}),
                json!({}),
                0,
                None,
            ),
            (
                json!({"hard": {"pods": "0"}, "scopes": ["BestEffort"]}),
                json!({}),
                0,
                None,
            ),
            (
                json!({"hard": {"pods": "0"}, "scopes": ["Terminating"]}),
                json!({}),
                0,
                None,
            ),
            (
                json!({"hard": {"pods": "1"}, "scopes": ["NotBestEffort"], "scopeSelector": high}),
                json!({}),
                0,
                Some(1),
            ),
        ] {
            let footprint = Footprint {
                requests: parse_amounts(&web["requests"]),
                limits: parse_amounts(&web["limits"]),
                ..Footprint::default()
            };
            let quotas = [json!({"spec": spec, "status": {"used": used}})];
            let namespace = Namespace {
                quotas: &quotas,
                limit_ranges: &range[..ranges],
                own_pods: &[],
            };
            assert_eq!(
                limit(&footprint, "high", &namespace).map(|it| it.0),
                expected,
                "{spec}"
            );
            if spec["scopeSelector"] == high {
                assert_eq!(limit(&footprint, "", &namespace), None);
            }
        }
    }
}

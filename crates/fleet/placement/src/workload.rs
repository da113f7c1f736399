//! What a workload's own pods in a cluster mean for a prediction: their anti-affinity, and whether they are scheduled.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use machinery::json::{items, text};
use machinery::selector::LabelSelector;
use machinery::{conditions, meta};
use serde_json::{Value, json};

use crate::capacity::{is_finished, node_name, sum};
use crate::outage::saturating_add;

/// How long a pod must be unschedulable before it counts.
pub const UNSCHEDULABLE_FOR: Duration = Duration::from_mins(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodCounts {
    /// The pods that have a node.
    pub scheduled: u32,
    /// The pods that have been unschedulable for [`UNSCHEDULABLE_FOR`], and that a scale-down would remove.
    pub unschedulable: u32,
}

#[derive(Debug, Clone, Default)]
pub struct Workload {
    /// Its name and its pods' labels, if the scheduler has sent them.
    counted: Option<(String, LabelSelector)>,
    /// The topology key and selector of each required anti-affinity term that matches its own pods.
    anti_affinity: Vec<(String, LabelSelector)>,
}

impl Workload {
    pub(crate) fn from_request(request: &Value) -> Self {
        let (labels, namespace) = (&request["labels"], &request["namespace"]);
        let own_term = |term: &Value| {
            let (selector, others) = (&term["labelSelector"], &term["namespaceSelector"]);
            let by_name = json!({"kubernetes.io/metadata.name": namespace});
            let is_in_namespace = items(&term["namespaces"]).any(|it| it == namespace)
                || others.is_null() && items(&term["namespaces"]).next().is_none()
                || others.is_object()
                    && LabelSelector::from_value(others).is_ok_and(|it| it.matches_labels(&by_name));
            let selector = LabelSelector::from_value(selector)
                .ok()
                .filter(|_| selector.is_object())?;
            (is_in_namespace && labels.is_object() && selector.matches_labels(labels))
                .then(|| (text(&term["topologyKey"]).to_owned(), selector))
        };
        let terms = &request["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
        let selector = LabelSelector::from_value(&json!({"matchLabels": labels})).ok();
        Self {
            counted: request["workload"].as_str().map(str::to_owned).zip(selector),
            anti_affinity: items(terms).filter_map(own_term).collect(),
        }
    }

    /// Returns the label selectors of the pods that an estimate needs.
    pub fn selectors(&self) -> BTreeSet<String> {
        self.anti_affinity
            .iter()
            .chain(&self.counted)
            .map(|it| it.1.to_string())
            .collect()
    }

    /// Returns how many replicas fit with at most one in each topology domain, and the cause. `nodes` has each node's
    /// capacity.
    pub(crate) fn anti_affinity_limit(
        &self,
        nodes: &[(&Value, u32)],
        pods: &[Value],
    ) -> Option<(u32, String)> {
        let keys = Vec::from_iter(self.anti_affinity.iter().map(|it| it.0.as_str()));
        keys.first()?;
        let by_name = BTreeMap::from_iter(nodes.iter().map(|it| (meta::name(it.0), it.0)));
        let mut taken: BTreeSet<(usize, &str)> = BTreeSet::new();
        for pod in pods.iter().filter(|it| !is_finished(it)) {
            let node = node_name(pod).and_then(|it| by_name.get(it));
            let terms = self.anti_affinity.iter().enumerate();
            let terms = terms.filter(|(_, term)| term.1.matches(|key| meta::label(pod, key)));
            taken.extend(terms.filter_map(|(index, term)| Some((index, meta::label(node?, &term.0)?))));
        }
        let capacities = nodes.iter().filter(|it| it.1 > 0).map(|(node, capacity)| {
            let domains = keys
                .iter()
                .enumerate()
                .filter_map(|(index, key)| Some((index, meta::label(node, key)?)));
            let domains = Vec::from_iter(domains);
            if domains.is_empty() {
                // A node without the labels is in no domain.
                *capacity
            } else if domains.iter().any(|it| taken.contains(it)) {
                0
            } else {
                taken.extend(domains);
                1
            }
        });
        Some((
            sum(capacities),
            format!("pod anti-affinity on {}", keys.join(" and ")),
        ))
    }

    pub(crate) fn count(&self, pods: &[Value], now: Timestamp) -> Option<PodCounts> {
        let (name, selector) = self.counted.as_ref()?;
        let is_own = |pod: &&Value| {
            // A Deployment's pods belong to its ReplicaSet `NAME-HASH`.
            let is_owner = |it: meta::OwnerReference| {
                it.name == *name
                    || it.kind == "ReplicaSet" && it.name.rsplit_once('-').is_some_and(|it| it.0 == name)
            };
            selector.matches(|key| meta::label(pod, key)) && meta::controller(pod).is_some_and(is_owner)
        };
        let pods = pods
            .iter()
            .filter(is_own)
            .filter(|it| !is_finished(it) && !meta::is_deleting(it));
        let (scheduled, others): (Vec<&Value>, Vec<&Value>) = pods.partition(|it| node_name(it).is_some());
        // A StatefulSet scales down from its highest ordinal, so an earlier pod could only move with running ones.
        let highest = scheduled.iter().filter_map(|it| ordinal(it)).max();
        let is_stuck = |pod: &&Value| {
            let condition =
                conditions::condition(pod, "PodScheduled").filter(|it| it["reason"] == "Unschedulable");
            let since = condition.and_then(|it| text(&it["lastTransitionTime"]).parse().ok());
            since.is_some_and(|it| saturating_add(it, UNSCHEDULABLE_FOR) <= now) && ordinal(pod) >= highest
        };
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        Some(PodCounts {
            scheduled: count(scheduled.len()),
            unschedulable: count(others.into_iter().filter(is_stuck).count()),
        })
    }
}

/// Returns the ordinal of a StatefulSet's pod.
fn ordinal(pod: &Value) -> Option<u32> {
    meta::label(pod, "statefulset.kubernetes.io/pod-name")?
        .rsplit_once('-')?
        .1
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "kubernetes.io/hostname";

    #[test]
    fn allows_one_pod_in_each_domain() {
        let node = |name: &str, zone: &str| json!({"metadata": {"name": name, "labels": {HOST: name, "zone": zone}}});
        let nodes = [node("a1", "a"), node("a2", "a"), node("b1", "b"), node("c1", "c")];
        let nodes = Vec::from_iter(nodes.iter().zip([5, 5, 5, 0]));
        let running = [json!({"metadata": {"labels": {"app": "web"}}, "spec": {"nodeName": "a1"}})];
        let term = |key: &str, app: &str| json!({"topologyKey": key, "labelSelector": {"matchLabels": {"app": app}}});
        let mut elsewhere = term(HOST, "web");
        elsewhere["namespaces"] = json!(["other"]);
        for (terms, pods, expected) in [
            (json!([term(HOST, "web")]), 0, Some(3)),
            (json!([term(HOST, "web")]), 1, Some(2)),
            (json!([term("zone", "web")]), 0, Some(2)),
            (json!([term(HOST, "web"), term("zone", "web")]), 1, Some(1)),
            (json!([term("rack", "web")]), 1, Some(15)),
            (json!([term(HOST, "db")]), 0, None),
            (json!([elsewhere]), 0, None),
        ] {
            let workload = Workload::from_request(&json!({"namespace": "shop", "labels": {"app": "web"},
                "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}}));
            assert_eq!(
                workload
                    .anti_affinity_limit(&nodes, &running[..pods])
                    .map(|it| it.0),
                expected,
                "{terms}"
            );
        }
    }

    #[test]
    fn counts_only_own_pods_that_a_scale_down_would_remove() {
        // Parses `KIND/OWNER/POD`, followed by `@SECONDS` for a pod that has been unschedulable since then.
        let pod = |text: &str| {
            let (path, since) = text
                .split_once('@')
                .map_or((text, None), |it| (it.0, it.1.parse().ok()));
            let [kind, owner, name] = Vec::from_iter(path.split('/'))[..] else {
                panic!("{text}")
            };
            let owner =
                json!({"apiVersion": "apps/v1", "kind": kind, "name": owner, "uid": "1", "controller": true});
            let mut pod =
                json!({"metadata": {"name": name, "labels": {"app": "web"}, "ownerReferences": [owner]}});
            if kind == "StatefulSet" {
                meta::set_label(&mut pod, "statefulset.kubernetes.io/pod-name", name);
            }
            match since.map(|it| Timestamp::from_second(it).unwrap().to_string()) {
                Some(since) => {
                    pod["status"]["conditions"] = json!([{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "lastTransitionTime": since}])
                }
                None => pod["spec"]["nodeName"] = json!("n"),
            }
            pod
        };
        let workload = Workload::from_request(&json!({"workload": "web", "labels": {"app": "web"}}));
        for (pods, scheduled, unschedulable) in [
            (
                "ReplicaSet/web-5d4f/a ReplicaSet/web-5d4f/b@0 ReplicaSet/web-5d4f/c@1",
                1,
                1,
            ),
            (
                "ReplicaSet/web-canary-5d4f/a ReplicaSet/web-canary-5d4f/b@0",
                0,
                0,
            ),
            ("StatefulSet/web/web-0 StatefulSet/web/web-1@0", 1, 1),
            ("StatefulSet/web/web-9@0 StatefulSet/web/web-10", 1, 0),
        ] {
            let counts = workload.count(
                &Vec::from_iter(pods.split(' ').map(pod)),
                Timestamp::from_second(300).unwrap(),
            );
            assert_eq!(
                counts,
                Some(PodCounts {
                    scheduled,
                    unschedulable
                }),
                "{pods}"
            );
        }
    }
}

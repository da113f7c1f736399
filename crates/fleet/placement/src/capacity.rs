//! The built-in predictor, which estimates how many more replicas fit on a cluster's nodes.
//!
//! It follows kube-scheduler for the constraints that depend on one pod only: node selector, required node affinity,
//! taints (including cordons), requests and pod slots. Of the constraints between pods it counts only required
//! anti-affinity between the workload's own. The nodes' capacities are summed, and limited by the namespace's quotas.

use std::collections::BTreeMap;

use jiff::Timestamp;
use machinery::json::text;
use machinery::meta;
use machinery::quantity::Quantity;
use machinery::selector::LabelSelector;
use serde_json::{Value, json};

use crate::predict::Estimate;
use crate::quota;
use crate::reservations::Footprint;
use crate::taints::{Taint, Toleration, tolerates};
use crate::workload::Workload;

/// The taint of a cordoned node.
const CORDON: &str = "node.kubernetes.io/unschedulable";
/// The resource that counts pod slots.
const PODS: &str = "pods";
/// In a [`pod_view`]'s status: the pod has no node, and kube-scheduler has not tried to find one yet.
const IS_QUEUED: &str = "queued";
/// The largest capacity that is reported.
const MAX_REPLICAS: u32 = i32::MAX as u32;

/// Resource amounts in their smallest unit: millicores, bytes or items.
pub(crate) type Amounts = BTreeMap<String, i128>;

/// An invalid field in the requirements of a prediction request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct InvalidRequirements {
    /// The path of the field.
    pub field: String,
    pub problem: String,
}

/// The scheduling requirements of one replica.
#[derive(Debug, Clone, Default)]
pub struct Requirements {
    node_selector: LabelSelector,
    /// The required node affinity terms, of which one must match. An empty list matches every node.
    affinity: Vec<LabelSelector>,
    tolerations: Vec<Toleration>,
    footprint: Footprint,
    priority_class: String,
    pub workload: Workload,
}

/// The objects in the workload's namespace that an estimate reads.
#[derive(Debug, Clone, Copy, Default)]
pub struct Namespace<'a> {
    /// The pods that the [`Workload::selectors`] select.
    pub own_pods: &'a [Value],
    pub quotas: &'a [Value],
    pub limit_ranges: &'a [Value],
}

impl Requirements {
    /// Parses a FeedInventory's `replicaRequirements`, which is the body of a prediction request.
    ///
    /// # Errors
    /// The first invalid field.
    pub fn from_value(value: &Value) -> Result<Self, InvalidRequirements> {
        let invalid = |field: String, problem: &dyn std::fmt::Display| InvalidRequirements {
            field,
            problem: problem.to_string(),
        };
        let selector = json!({"matchLabels": value["nodeSelector"]});
        let node_selector = LabelSelector::from_value(&selector)
            .map_err(|error| invalid("nodeSelector".to_owned(), &error))?;
        let mut affinity = Vec::new();
        for (index, term) in required_terms(value).iter().enumerate() {
            let field = format!(
                "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[{index}]"
            );
            if !term["matchFields"].is_null() {
                return Err(invalid(format!("{field}.matchFields"), &"is not supported"));
            }
            let expressions = term["matchExpressions"].as_array().map_or(&[][..], Vec::as_slice);
            affinity.push(
                LabelSelector::from_node_selector_term(expressions)
                    .map_err(|error| invalid(field, &error))?,
            );
        }
        let mut requests = Amounts::new();
        for (name, amount) in value["resources"]["requests"].as_object().into_iter().flatten() {
            let amount = Quantity::from_json(amount)
                .map_err(|error| invalid(format!("resources.requests.{name}"), &error))?;
            requests.insert(name.clone(), units(name, &amount));
        }
        let tolerations = value["tolerations"].as_array().into_iter().flatten();
        Ok(Self {
            node_selector,
            affinity,
            tolerations: tolerations.map(Toleration::from_value).collect(),
            footprint: Footprint {
                namespace: text(&value["namespace"]).to_owned(),
                requests,
                limits: parse_amounts(&value["resources"]["limits"]),
            },
            priority_class: text(&value["priorityClassName"]).to_owned(),
            workload: Workload::from_request(value),
        })
    }

    /// Returns the workload's namespace, if the scheduler has sent it.
    pub fn namespace(&self) -> Option<&str> {
        Some(self.footprint.namespace.as_str()).filter(|it| !it.is_empty())
    }

    /// Returns how many more replicas fit on the nodes, given the existing pods.
    pub fn capacity<'a>(
        &self,
        nodes: impl IntoIterator<Item = &'a Value>,
        pods: impl IntoIterator<Item = &'a Value>,
    ) -> u32 {
        self.estimate(nodes, pods, &Namespace::default(), Timestamp::MIN)
            .replicas
    }

    /// Returns how many more replicas fit on the nodes and into the namespace.
    pub fn estimate<'a>(
        &self,
        nodes: impl IntoIterator<Item = &'a Value>,
        pods: impl IntoIterator<Item = &'a Value>,
        namespace: &Namespace<'_>,
        now: Timestamp,
    ) -> Estimate {
        let (mut used, mut displaced) = (BTreeMap::<&str, Used>::new(), 0_u32);
        for pod in pods.into_iter().filter(|it| !is_finished(it)) {
            if let Some(node) = node_name(pod) {
                used.entry(node).or_default().add(pod);
            } else if pod["status"][IS_QUEUED] == true {
                let queued = Footprint {
                    requests: pod_requests(&pod["spec"]),
                    ..Footprint::default()
                };
                displaced = displaced.saturating_add(self.footprint.displaced_by(&queued));
            }
        }
        let unused = Used::default();
        let capacity = |node| {
            if self.fits(node) {
                self.node_capacity(node, used.get(meta::name(node)).unwrap_or(&unused))
            } else {
                0
            }
        };
        let nodes = Vec::from_iter(nodes.into_iter().map(|node| (node, capacity(node))));
        let (mut replicas, mut note) = (sum(nodes.iter().map(|it| it.1)), None);
        let mut limit = |limit: Option<(u32, String)>| {
            if let Some((limit, cause)) = limit.filter(|it| it.0 < replicas) {
                (replicas, note) = (limit, Some(format!("limited by {cause}")));
            }
            replicas
        };
        // A quota counts pods from their creation, so only the nodes lose room to queued ones.
        let certain =
            limit(self.workload.anti_affinity_limit(&nodes, namespace.own_pods)).saturating_sub(displaced);
        let replicas = limit(quota::limit(&self.footprint, &self.priority_class, namespace));
        Estimate {
            replicas,
            pending: replicas.saturating_sub(certain),
            is_extended: self.namespace().is_some(),
            note,
            pods: self.workload.count(namespace.own_pods, now),
        }
    }

    /// Returns whether a replica may be scheduled to a node, ignoring its resources.
    pub fn fits(&self, node: &Value) -> bool {
        let matches = |selector: &LabelSelector| selector.matches(|key| meta::label(node, key));
        let selected =
            matches(&self.node_selector) && (self.affinity.is_empty() || self.affinity.iter().any(matches));
        selected && taints(node).all(|taint| tolerates(&self.tolerations, &taint))
    }

    /// Returns how many more replicas fit on a node. An overcommitted node counts as 0, so it does not reduce the
    /// total.
    fn node_capacity(&self, node: &Value, used: &Used) -> u32 {
        let allocatable = |name: &str| {
            let amount = Quantity::from_json(&node["status"]["allocatable"][name]).unwrap_or_default();
            units(name, &amount)
        };
        let mut capacity = allocatable(PODS) - i128::from(used.pods);
        for (name, request) in self
            .footprint
            .requests
            .iter()
            .filter(|(_, request)| **request > 0)
        {
            let free = allocatable(name) - used.requests.get(name).copied().unwrap_or(0);
            capacity = capacity.min(free / request);
        }
        u32::try_from(capacity.max(0))
            .unwrap_or(MAX_REPLICAS)
            .min(MAX_REPLICAS)
    }
}

pub(crate) fn is_finished(pod: &Value) -> bool {
    matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
}

pub(crate) fn node_name(pod: &Value) -> Option<&str> {
    Some(text(&pod["spec"]["nodeName"])).filter(|it| !it.is_empty())
}

/// Sums the nodes' capacities, saturating at [`MAX_REPLICAS`].
pub(crate) fn sum(capacities: impl Iterator<Item = u32>) -> u32 {
    capacities.fold(0, u32::saturating_add).min(MAX_REPLICAS)
}

fn required_terms(value: &Value) -> &[Value] {
    let required = &value["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    machinery::json::list(&required["nodeSelectorTerms"])
}

fn taints(node: &Value) -> impl Iterator<Item = Taint> {
    let taints = node["spec"]["taints"].as_array().into_iter().flatten();
    let cordon = (node["spec"]["unschedulable"] == true).then(|| Taint {
        key: CORDON.to_owned(),
        value: String::new(),
        effect: "NoSchedule".to_owned(),
        since: None,
    });
    taints.map(Taint::from_value).chain(cordon)
}

/// The resources that a node's pods request.
#[derive(Debug, Default)]
struct Used {
    pods: u32,
    requests: Amounts,
}

impl Used {
    fn add(&mut self, pod: &Value) {
        self.pods += 1;
        for (name, amount) in pod_requests(&pod["spec"]) {
            *self.requests.entry(name).or_default() += amount;
        }
    }
}

/// Returns a pod's effective requests: the larger of its containers' sum and its largest init container, plus its
/// runtime class overhead. A sidecar (an init container that always restarts) adds to everything that starts after it.
/// Pod-level requests replace those of the containers.
fn pod_requests(spec: &Value) -> Amounts {
    let list = |field: &str| spec[field].as_array().into_iter().flatten();
    let (mut running, mut all) = (Amounts::new(), Amounts::new());
    let init = list("initContainers").map(|it| (it, it["restartPolicy"] == "Always"));
    for (container, keeps_running) in init.chain(list("containers").map(|it| (it, true))) {
        for (name, amount) in parse_amounts(&container["resources"]["requests"]) {
            let total = running.get(&name).copied().unwrap_or_default() + amount;
            if keeps_running {
                running.insert(name.clone(), total);
            }
            let peak = all.entry(name).or_default();
            *peak = total.max(*peak);
        }
    }
    all.extend(parse_amounts(&spec["resources"]["requests"]));
    for (name, amount) in parse_amounts(&spec["overhead"]) {
        *all.entry(name).or_default() += amount;
    }
    all
}

/// Parses resource amounts, ignoring invalid ones.
pub(crate) fn parse_amounts(amounts: &Value) -> Amounts {
    let amounts = amounts.as_object().into_iter().flatten();
    amounts
        .filter_map(|(name, amount)| Some((name.clone(), units(name, &Quantity::from_json(amount).ok()?))))
        .collect()
}

/// The limit for an amount, which keeps sums from overflowing.
const MAX_AMOUNT: i128 = 1 << 100;

fn units(name: &str, amount: &Quantity) -> i128 {
    let units = if matches!(name, "cpu" | "requests.cpu" | "limits.cpu") {
        amount.milli()
    } else {
        amount.value()
    };
    units.clamp(-MAX_AMOUNT, MAX_AMOUNT)
}

/// Returns only the fields of a node that [`Requirements::capacity`] reads.
pub fn node_view(node: &Value) -> Value {
    json!({
        "metadata": {"name": node["metadata"]["name"], "labels": node["metadata"]["labels"]},
        "spec": {"taints": node["spec"]["taints"], "unschedulable": node["spec"]["unschedulable"]},
        "status": {"allocatable": node["status"]["allocatable"]},
    })
}

/// Returns only the fields of a pod that [`Requirements::capacity`] reads.
pub fn pod_view(pod: &Value) -> Value {
    let containers = |field: &str| -> Value {
        let containers = pod["spec"][field].as_array().into_iter().flatten();
        let view = |it: &Value| {
            let mut view = json!({"resources": {"requests": it["resources"]["requests"]}});
            if !it["restartPolicy"].is_null() {
                view["restartPolicy"] = it["restartPolicy"].clone();
            }
            view
        };
        containers.map(view).collect()
    };
    let mut status = json!({"phase": pod["status"]["phase"]});
    if node_name(pod).is_none()
        && machinery::conditions::condition(pod, "PodScheduled").is_none()
        && matches!(text(&pod["spec"]["schedulerName"]), "" | "default-scheduler")
    {
        status[IS_QUEUED] = json!(true);
    }
    json!({
        "metadata": {"name": pod["metadata"]["name"], "namespace": pod["metadata"]["namespace"]},
        "spec": {
            "nodeName": pod["spec"]["nodeName"], "overhead": pod["spec"]["overhead"], "resources": pod["spec"]["resources"],
            "containers": containers("containers"), "initContainers": containers("initContainers"),
        },
        "status": status,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str) -> Value {
        json!({"metadata": {"name": name, "labels": {"zone": "a", "size": "8"}}, "spec": {},
            "status": {"allocatable": {"cpu": "8", "memory": "16Gi", "pods": "4"}}})
    }

    /// Returns a pod with these requests on the node `n`.
    fn pod(cpu: &str, memory: &str) -> Value {
        json!({"spec": {"nodeName": "n", "containers": [{"resources": {"requests": {"cpu": cpu, "memory": memory}}}]},
            "status": {"phase": "Running"}})
    }

    fn requirements(overrides: &Value) -> Requirements {
        let mut value = json!({"resources": {"requests": {"cpu": "1", "memory": "1Gi"}}});
        machinery::patch::merge_patch(&mut value, overrides);
        Requirements::from_value(&value).unwrap()
    }

    /// Returns one node's capacity, computed from the trimmed objects that a cache keeps.
    fn capacity(node: &Value, pods: &[Value]) -> u32 {
        let pods: Vec<Value> = pods.iter().map(pod_view).collect();
        requirements(&json!({})).capacity([&node_view(node)], &pods)
    }

    #[test]
    fn counts_what_fits_on_a_node() {
        for (row, pods, expected) in [
            ("pod slots", [pod("1", "4Gi"), pod("1", "4Gi")], 2),
            ("CPU", [pod("1", "4Gi"), pod("6", "4Gi")], 1),
            ("memory", [pod("1", "4Gi"), pod("1", "11Gi")], 1),
            ("over-committed", [pod("1", "4Gi"), pod("9", "4Gi")], 0),
        ] {
            assert_eq!(capacity(&node("n"), &pods), expected, "{row}");
        }
        assert_eq!(sum([4, 10].into_iter()), 14, "nodes add up");
        assert_eq!(sum([MAX_REPLICAS, MAX_REPLICAS].into_iter()), MAX_REPLICAS);
        let overcommitted = [pod("9", "4Gi")];
        let nodes = [node("n"), node("m")];
        assert_eq!(
            requirements(&json!({})).capacity(&nodes, &overcommitted),
            4,
            "an overcommitted node does not reduce the total"
        );
        let any = Requirements::default();
        assert_eq!(
            any.capacity(&nodes, &overcommitted),
            7,
            "a replica without requests still needs a pod slot"
        );
    }

    #[test]
    fn counts_pods_as_schedulers_do() {
        let mut done = pod("8", "1Gi");
        done["status"]["phase"] = json!("Succeeded");
        let mut waiting = pod("8", "1Gi");
        waiting["spec"]["nodeName"] = Value::Null;
        assert_eq!(capacity(&node("n"), &[done, waiting]), 4);
        let cpu = |cpu: &str| json!({"resources": {"requests": {"cpu": cpu}}});
        let mut pod_level = pod("1", "1Gi");
        pod_level["spec"]["resources"] = json!({"requests": {"cpu": "7"}});
        assert_eq!(capacity(&node("n"), &[pod_level]), 1);
        let mut sidecar = cpu("2");
        sidecar["restartPolicy"] = json!("Always");
        let mut large = pod("1", "1Gi");
        large["spec"]["initContainers"] = json!([cpu("4"), cpu("5"), sidecar]);
        large["spec"]["overhead"] = json!({"cpu": "500m"});
        // The largest init container takes 5 CPUs and the overhead 0.5, which leaves 2.5.
        assert_eq!(capacity(&node("n"), &[large.clone()]), 2);
        large["spec"]["initContainers"].as_array_mut().unwrap().reverse();
        assert_eq!(
            capacity(&node("n"), &[large]),
            0,
            "sidecars add to later init containers"
        );
    }

    #[test]
    fn counts_only_feasible_nodes() {
        let affinity = |expressions: Value| {
            json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
                {"nodeSelectorTerms": [{"matchExpressions": expressions}]}}}})
        };
        let expression =
            |operator: &str, value: &str| json!([{"key": "size", "operator": operator, "values": [value]}]);
        for (row, extra, expected) in [
            ("all", json!({}), 4),
            ("selector", json!({"nodeSelector": {"zone": "a"}}), 4),
            ("other zone", json!({"nodeSelector": {"zone": "b"}}), 0),
            ("affinity", affinity(expression("Gt", "7")), 4),
            ("other size", affinity(expression("Gt", "8")), 0),
        ] {
            assert_eq!(requirements(&extra).capacity([&node("n")], []), expected, "{row}");
        }
        let mut cordoned = node("n");
        cordoned["spec"]["unschedulable"] = json!(true);
        assert_eq!(requirements(&json!({})).capacity([&cordoned], []), 0);
        let tolerant =
            json!({"tolerations": [{"key": CORDON, "operator": "Exists", "effect": "NoSchedule"}]});
        assert_eq!(requirements(&tolerant).capacity([&cordoned], []), 4);
    }

    #[test]
    fn tolerates_taints_of_nodes_as_of_clusters() {
        let keyed = |key: &str, value: &str, effect: &str| json!({"key": key, "operator": "Equal", "value": value, "effect": effect});
        let dedicated = |value: &str| keyed("dedicated", value, "NoSchedule");
        let foo = json!({"key": "foo", "operator": "Exists", "effect": "NoSchedule"});
        let (user1, bar) = ("dedicated=user1:NoSchedule", "foo=bar:NoSchedule");
        for (row, tolerations, taints, fits) in [
            ("no toleration", json!([]), &[user1][..], false),
            (
                "default operator",
                json!([{"key": "dedicated", "value": "user1", "effect": "NoSchedule"}]),
                &[user1],
                true,
            ),
            ("wrong value", json!([dedicated("user2")]), &[user1], false),
            ("operator Exists", json!([foo]), &[bar], true),
            (
                "all taints tolerated",
                json!([dedicated("user2"), foo]),
                &["dedicated=user2:NoSchedule", bar],
                true,
            ),
            (
                "weaker effect",
                json!([keyed("foo", "bar", "PreferNoSchedule")]),
                &[bar],
                false,
            ),
            ("any effect", json!([keyed("foo", "bar", "")]), &[bar], true),
            (
                "soft taint, other value",
                json!([dedicated("user2")]),
                &["dedicated=user1:PreferNoSchedule"],
                true,
            ),
            (
                "soft taint",
                json!([]),
                &["dedicated=user1:PreferNoSchedule"],
                true,
            ),
            (
                "another effect",
                json!([dedicated("user1")]),
                &["dedicated=user1:NoExecute"],
                false,
            ),
        ] {
            let mut tainted = node("n");
            let taint = |text: &&str| {
                let (key, rest) = text.split_once('=').unwrap();
                let (value, effect) = rest.split_once(':').unwrap();
                json!({"key": key, "value": value, "effect": effect})
            };
            tainted["spec"]["taints"] = taints.iter().map(taint).collect();
            let requirements = requirements(&json!({"tolerations": tolerations}));
            assert_eq!(
                requirements.capacity([&tainted], []),
                if fits { 4 } else { 0 },
                "{row}"
            );
        }
    }

    #[test]
    fn reports_invalid_requirements() {
        let error = |value: Value| Requirements::from_value(&value).unwrap_err().to_string();
        assert!(
            error(json!({"resources": {"requests": {"cpu": "lots"}}}))
                .starts_with("resources.requests.cpu: ")
        );
        assert!(error(json!({"nodeSelector": {"a b": "c"}})).starts_with("nodeSelector: "));
        let by_field = json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
            {"nodeSelectorTerms": [{"matchFields": []}]}}}});
        assert!(error(by_field).ends_with(".matchFields: is not supported"));
    }
}

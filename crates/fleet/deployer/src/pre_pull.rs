//! Decides on which nodes a [pre-pull](fleet_api::pre_pull) runs, with which pods, and how far it has come. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use builtin_kinds::image_pull::{self, Progress, select};
use fleet_api::pre_pull::{self, PrePullPhase, PrePullStatus, Workload};
use machinery::json::{items, text};
use machinery::{conditions, meta};
use placement::capacity::Requirements;
use serde_json::{Value, json};

/// The number of a site's nodes that pull at a time. A site is a NodePool, or all nodes without one.
const NODES_PER_SITE: usize = 2;
const POOL_LABEL: &str = "apps.openyurt.io/nodepool";
/// The number of nodes that pull for a workload only because it may be scheduled to them.
const MAX_CANDIDATES: usize = 10;

/// Projects a node for the cache. A node that is down or cordoned still has its pods, so those taints are dropped.
pub(crate) fn project_node(node: Value) -> Value {
    let taints = items(&node["spec"]["taints"]).filter(|it| {
        it["effect"] != "PreferNoSchedule" && !text(&it["key"]).starts_with("node.kubernetes.io/")
    });
    json!({
        "metadata": select(&node["metadata"], &["name", "uid", "labels"]),
        "spec": {"taints": Vec::from_iter(taints)},
        "isReady": conditions::condition(&node, "Ready").is_some_and(|it| it["status"] == "True"),
    })
}

pub(crate) fn is_ready(node: &Value) -> bool {
    node["isReady"] == true
}

/// Returns the nodes that need a workload's images. `running` are those that have one of its pods.
pub(crate) fn targets<'a>(
    workload: &Workload,
    running: &BTreeSet<String>,
    nodes: &'a [Arc<Value>],
) -> Vec<&'a Value> {
    let (requirements, bound) = (
        Requirements::from_value(&workload.pod),
        text(&workload.pod["nodeName"]),
    );
    let is_running = |node: &&Value| running.contains(meta::name(node));
    let eligible = nodes.iter().map(|it| &**it).filter(|node| match &requirements {
        _ if !bound.is_empty() => meta::name(node) == bound,
        Ok(requirements) => requirements.fits(node),
        Err(_) => is_running(node),
    });
    let has_pods = eligible.clone().any(|it| is_running(&it));
    let candidates = eligible.clone().filter(|it| is_ready(it));
    match candidates.clone().count() {
        _ if workload.object.kind == "DaemonSet" => eligible.collect(),
        0 if !has_pods => eligible.take(MAX_CANDIDATES).collect(),
        // The scheduler prefers another node for the pod that replaces one.
        0..=MAX_CANDIDATES => eligible.filter(|it| is_running(it) || is_ready(it)).collect(),
        _ if has_pods => eligible.filter(is_running).collect(),
        _ => candidates.take(MAX_CANDIDATES).collect(),
    }
}

/// The nodes that are pulling.
#[derive(Debug, Default)]
pub(crate) struct Slots(Vec<Slot>);

#[derive(Debug)]
struct Slot {
    site: String,
    node: String,
    /// The only request that it limits. One whose registry fails must not hold up other applications.
    only_for: Option<String>,
}

fn site_of(node: &Value) -> &str {
    meta::label(node, POOL_LABEL).unwrap_or_default()
}

impl Slots {
    pub(crate) fn has_room(&self, node: &Value, request: &str) -> bool {
        let limits =
            |it: &&Slot| it.site == site_of(node) && it.only_for.as_ref().is_none_or(|it| it == request);
        let busy = BTreeSet::from_iter(self.0.iter().filter(limits).map(|it| &*it.node));
        busy.len() < NODES_PER_SITE || busy.contains(meta::name(node))
    }

    /// Counts a request's pod on a node, if it is pulling.
    pub(crate) fn add(&mut self, node: &Value, request: &str, progress: &Progress) {
        let only_for = match progress {
            Progress::Pulling(None) => None,
            Progress::Pulling(Some(_)) | Progress::Missing(_) => Some(request.to_owned()),
            Progress::Pulled | Progress::Rejected(_) => return,
        };
        self.0.extend(is_ready(node).then(|| Slot {
            site: site_of(node).to_owned(),
            node: meta::name(node).to_owned(),
            only_for,
        }));
    }
}

/// Returns the names of the pull secrets of a workload's pods. As in Kubernetes, those of its ServiceAccount count only if
/// it has none of its own.
pub(crate) fn secret_names<'a>(workload: &'a Workload, account: &'a Value) -> BTreeSet<&'a str> {
    let named_by = |it: &'a Value| items(&it["imagePullSecrets"]).map(|it| text(&it["name"]));
    let mut names = BTreeSet::from_iter(named_by(&workload.pod));
    if names.is_empty() {
        names.extend(named_by(account).chain(workload.account_secrets.iter().map(String::as_str)));
    }
    names
}

/// A registry's denial says nothing about an image if one of the workload's pull secrets does not exist yet.
pub(crate) fn excuse_denial(progress: Progress, absent_secret: Option<&str>) -> Progress {
    match (progress, absent_secret) {
        (Progress::Missing(error), Some(secret)) if image_pull::is_denial(&error) => {
            Progress::Rejected(format!("the pull secret {secret} does not exist: {error}"))
        }
        (progress, _) => progress,
    }
}

/// Gives a workload's pod the strictest Pod Security level, for a namespace that is not its own.
pub(crate) fn restrict(pod: &mut Value) {
    *pod = select(pod, &["containers", "runtimeClassName"]);
    pod["securityContext"] = json!({"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}});
    for container in pod["containers"].as_array_mut().into_iter().flatten() {
        container["securityContext"] =
            json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
    }
}

/// Returns the specs of a pull pod, in the order in which to try them. The first takes nothing from a quota or a node. The
/// second has the workload's CPU and memory, for a namespace that demands a minimum.
pub(crate) fn pod_specs(pod: &Value, node: &str) -> [Value; 2] {
    [true, false].map(|is_free| {
        let mut spec = image_pull::pod_spec(pod, node);
        let containers = spec["containers"].as_array_mut().into_iter().flatten();
        for (container, source) in containers.zip(image_pull::containers(pod)) {
            for field in ["requests", "limits"] {
                container["resources"][field] = if is_free {
                    json!({"cpu": "0", "memory": "0"})
                } else {
                    select(&source["resources"][field], &["cpu", "memory"])
                };
            }
        }
        spec
    })
}

/// Sums up the pulls of a request, each of which is one workload's on one node. `unmatched` are the workloads
/// that no node can run.
pub(crate) fn status(request: &str, pulls: &[(&str, Progress)], unmatched: &[String]) -> PrePullStatus {
    let rank = |progress: &Progress| match progress {
        Progress::Missing(message) => (0, PrePullPhase::Failed, Some(message.clone())),
        Progress::Pulling(Some(message)) => (1, PrePullPhase::Pulling, Some(message.clone())),
        Progress::Pulling(None) => (2, PrePullPhase::Pulling, None),
        Progress::Rejected(message) => (3, PrePullPhase::Stalled, Some(message.clone())),
        Progress::Pulled => (4, PrePullPhase::Pulled, None),
    };
    let worst = pulls
        .iter()
        .map(|(node, it)| (node, rank(it)))
        .min_by_key(|it| it.1.0);
    let (phase, message) = worst.map_or((PrePullPhase::Pulled, None), |(node, (_, phase, message))| {
        (
            phase,
            message.map(|it| pre_pull::shorten(&format!("node {node}: {it}"))),
        )
    });
    let skipped = || pre_pull::shorten(&format!("no node matches {}", unmatched.join(", ")));
    let message = message.or_else(|| (!unmatched.is_empty()).then(skipped));
    let count = |is_counted: fn(&Progress) -> bool| {
        let nodes = BTreeSet::from_iter(pulls.iter().filter(|it| is_counted(&it.1)).map(|it| it.0));
        i32::try_from(nodes.len()).unwrap_or(i32::MAX)
    };
    let nodes = count(|_| true);
    PrePullStatus {
        request: request.to_owned(),
        phase,
        nodes,
        pulled: nodes - count(|it| *it != Progress::Pulled),
        message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes `a` to `d`, of which `c` is down and `d` is a tainted node of another site.
    fn nodes() -> Vec<Arc<Value>> {
        let node = |name: &str, site: &str, ready: &str, taint: &str| {
            let taints =
                Vec::from_iter((!taint.is_empty()).then(|| json!({"key": taint, "effect": "NoSchedule"})));
            Arc::new(project_node(json!({
                "metadata": {"name": name, "labels": {POOL_LABEL: site}}, "spec": {"taints": taints},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            })))
        };
        vec![
            node("a", "shop", "True", ""),
            node("b", "shop", "True", ""),
            node("c", "shop", "Unknown", "node.kubernetes.io/unreachable"),
            node("d", "depot", "True", "gpu"),
        ]
    }

    #[test]
    fn pulls_where_the_workload_runs_or_may_run() {
        let in_depot =
            json!({"nodeSelector": {POOL_LABEL: "depot"}, "tolerations": [{"operator": "Exists"}]});
        for (kind, pod, running, expected) in [
            ("Deployment", json!({}), "bc", "abc"),
            ("Deployment", json!({}), "b", "ab"),
            ("Deployment", json!({"nodeSelector": {"a": "typo"}}), "b", ""),
            ("Pod", json!({"nodeName": "c"}), "", "c"),
            ("Deployment", json!({}), "", "ab"),
            ("Deployment", in_depot, "b", "d"),
            ("DaemonSet", json!({}), "a", "abc"),
            ("Pod", json!({"nodeName": "d"}), "", "d"),
        ] {
            let mut workload = Workload {
                pod,
                ..Workload::default()
            };
            workload.object.kind = kind.to_owned();
            let (running, nodes) = (running.chars().map(String::from).collect(), nodes());
            let found = String::from_iter(targets(&workload, &running, &nodes).into_iter().map(meta::name));
            assert_eq!(found, expected, "{workload:?} {running:?}");
        }
    }

    #[test]
    fn among_many_nodes_only_those_with_pods_pull() {
        let node = |number| Arc::new(json!({"metadata": {"name": format!("n{number}")}, "isReady": true}));
        let nodes = Vec::from_iter((0..=MAX_CANDIDATES).map(node));
        let count = |running: &[&str]| {
            let running = running.iter().map(|name| (*name).to_owned()).collect();
            targets(&Workload::default(), &running, &nodes).len()
        };
        assert_eq!([count(&["n3"]), count(&[])], [1, MAX_CANDIDATES]);
    }

    #[test]
    fn a_workload_without_a_node_is_reported_and_delays_nothing() {
        let found = status(
            "r",
            &[("a", Progress::Pulled)],
            &["Deployment shop/web".to_owned()],
        );
        assert_eq!(
            (found.phase, found.message.as_deref()),
            (PrePullPhase::Pulled, Some("no node matches Deployment shop/web"))
        );
    }

    #[test]
    fn a_denial_fails_a_pull_only_if_it_had_its_credentials() {
        for (error, absent_secret, has_failed) in [
            ("failed to resolve reference: 401 Unauthorized", None, true),
            (
                "failed to resolve reference: 401 Unauthorized",
                Some("shop/later"),
                false,
            ),
            (
                "failed to resolve reference: r/web:typo: not found",
                Some("shop/later"),
                true,
            ),
        ] {
            let progress = excuse_denial(Progress::Missing(error.to_owned()), absent_secret);
            assert_eq!(matches!(progress, Progress::Missing(_)), has_failed, "{error}");
        }
    }

    #[test]
    fn two_nodes_of_a_site_pull_at_once_and_a_failing_pull_holds_up_no_other() {
        let nodes = nodes();
        for (progress, request, expected) in [
            (Progress::Pulling(None), "other", "abd"),
            (Progress::Pulling(Some("timeout".to_owned())), "own", "abd"),
            (Progress::Pulling(Some("timeout".to_owned())), "other", "abcd"),
            (Progress::Pulled, "own", "abcd"),
        ] {
            let mut slots = Slots::default();
            nodes[..2].iter().for_each(|it| slots.add(it, "own", &progress));
            let free = nodes.iter().filter(|it| slots.has_room(it, request));
            assert_eq!(
                String::from_iter(free.map(|it| meta::name(it))),
                expected,
                "{progress:?}"
            );
        }
    }

    #[test]
    fn a_cluster_is_stalled_only_once_no_node_pulls() {
        let mut pulls = vec![("a", Progress::Pulled), ("b", Progress::Pulled)];
        for (added, expected) in [
            (Progress::Pulled, (PrePullPhase::Pulled, 2, None)),
            (
                Progress::Rejected("full".to_owned()),
                (PrePullPhase::Stalled, 1, Some("node b: full")),
            ),
            (Progress::Pulling(None), (PrePullPhase::Pulling, 1, None)),
            (
                Progress::Missing("typo".to_owned()),
                (PrePullPhase::Failed, 1, Some("node b: typo")),
            ),
        ] {
            pulls.push(("b", added));
            let found = status("r", &pulls, &[]);
            assert_eq!(
                ((found.phase, found.pulled, found.message.as_deref()), found.nodes),
                (expected, 2)
            );
        }
    }
}

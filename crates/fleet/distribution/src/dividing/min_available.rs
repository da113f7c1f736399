//! Keeps a Subscription's `min-available` replicas ready while a feed moves between clusters.
//!
//! Scaling up is immediate. A cluster that must scale down keeps enough of its current replicas to reach the minimum
//! together with the ready replicas of the other clusters, each counted up to that cluster's share. An unbound cluster
//! keeps its Base until the minimum is ready elsewhere, even for undivided feeds. Replicas reported by a cluster that
//! is not ready do not count. Without the annotation, nothing is held.
//!
//! For example, 10 replicas with `min-available: 80%` need 8 ready. If clusters A and B move from 8 + 2 to 2 + 8, B
//! scales to 8 immediately. A keeps 6 while B has 2 ready, 3 when B has 5 ready, and reaches its share of 2 when B has
//! 6.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use fleet_api::annotations::{MIN_AVAILABLE, RESCHEDULE, VERSION};
use fleet_api::apps::Manifest;
use fleet_api::apps::{FeedInventory, Subscription};
use fleet_api::stateful;
use machinery::{meta, resource};
use serde_json::Value;

use crate::dividing::division::Division;
use crate::dividing::moves::{self, MoveContext, REPLICAS_PATH, by_namespace, delivered};
use crate::dividing::replicas::CustomKinds;
use crate::feed::Feed;
use crate::rows::DescriptionRow;

/// The number of a feed's replicas that must stay ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MinAvailable {
    Count(u64),
    /// A percentage of the desired replicas, rounded up.
    Percent(u64),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "annotation {MIN_AVAILABLE}: {0:?} is neither a number of replicas, such as 3, nor a percentage, such as 80%"
)]
pub struct InvalidMinAvailable(String);

impl FromStr for MinAvailable {
    type Err = InvalidMinAvailable;

    fn from_str(text: &str) -> Result<Self, InvalidMinAvailable> {
        let invalid = || InvalidMinAvailable(text.to_owned());
        match text.strip_suffix('%') {
            Some(percent) => match percent.parse() {
                Ok(percent) if percent <= 100 => Ok(Self::Percent(percent)),
                Ok(_) | Err(_) => Err(invalid()),
            },
            None => text.parse().map(Self::Count).map_err(|_| invalid()),
        }
    }
}

impl MinAvailable {
    /// Reads a Subscription's annotation. An invalid value counts as 100%, so nothing scales down until all replicas
    /// are ready elsewhere. That is also the default where unschedulable replicas move.
    pub fn from_subscription(subscription: &Value) -> Option<Self> {
        let default = (meta::annotation(subscription, RESCHEDULE) == Some("true")).then_some("100%");
        let text = meta::annotation(subscription, MIN_AVAILABLE).or(default)?;
        Some(text.parse().unwrap_or(Self::Percent(100)))
    }

    /// Returns the error if a Subscription's annotation is invalid.
    pub fn validation_error(subscription: &Value) -> Option<InvalidMinAvailable> {
        meta::annotation(subscription, MIN_AVAILABLE)?
            .parse::<Self>()
            .err()
    }

    /// Returns the minimum for `desired` replicas. Of 5 replicas, `50%` is 3 and a count of `9` is 5.
    fn resolve(self, desired: u64) -> u64 {
        match self {
            Self::Count(count) => count.min(desired),
            Self::Percent(percent) => desired.saturating_mul(percent).div_ceil(100),
        }
    }
}

/// Why a cluster keeps more replicas than its share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    pub feed: Feed,
    /// The cluster namespace.
    pub namespace: String,
    /// The number of replicas that the cluster keeps.
    pub kept: u64,
    /// The cluster's share.
    pub desired: u64,
    /// The ready replicas in other clusters, each counted up to its share.
    pub ready: u64,
    /// The number of replicas that must stay ready.
    pub min_available: u64,
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the cluster of namespace {} keeps {} replica(s) of {} instead of {}: {} are ready elsewhere, \
             and min-available requires {}",
            self.namespace, self.kept, self.feed, self.desired, self.ready, self.min_available
        )
    }
}

/// Raises the cluster's shares, up to its current replicas, while too few replicas are ready elsewhere.
pub fn hold(context: &MoveContext<'_>, division: Division) -> (Division, Vec<Hold>) {
    let Some(min_available) = MinAvailable::from_subscription(context.subscription) else {
        return (division, Vec::new());
    };
    let Division::Shares(mut shares) = division else {
        return (division, Vec::new());
    };
    let mut held = Vec::new();
    for share in &mut shares {
        let Some(current) = delivered(context.descriptions, &share.feed, &share.path) else {
            continue;
        };
        if let Some(hold) = divided_hold(context, &share.feed, (share.replicas, current), min_available) {
            share.replicas = hold.kept;
            held.push(hold);
        }
    }
    (Division::Shares(shares), held)
}

/// Returns why an unbound cluster must keep its Base for now, or an empty list if the Base can be deleted. `version`
/// holds the feeds and templates that a Rollout assigned to the cluster.
pub fn holds_for_unbound(
    context: &MoveContext<'_>,
    version: &[(&Feed, &Value)],
    custom_kinds: &CustomKinds,
) -> Vec<Hold> {
    let Some(min_available) = MinAvailable::from_subscription(context.subscription) else {
        return Vec::new();
    };
    let entries = context
        .inventory
        .into_iter()
        .flat_map(|it| FeedInventory::view(it).spec().feeds());
    let divided = entries.filter(|entry| entry.is_divided());
    let divided = divided.filter_map(|entry| {
        let feed = entry.feed();
        let path = entry.replica_json_path()?;
        let current = delivered(context.descriptions, &feed, path)?;
        let held = divided_hold(context, &feed, (0, current), min_available)?;
        // While the Base stays, so do all of its replicas.
        Some(Hold {
            kept: current,
            ..held
        })
    });
    let objects = context.descriptions.iter().flat_map(|it| moves::objects(it));
    let others = objects.filter_map(|object| {
        let path = custom_kinds.paths(&Feed::from_object(&object), &object)?.replicas;
        undivided_hold(context, (&object, &path), version, min_available)
    });
    divided.chain(others).collect()
}

/// Returns the hold for a workload that the scheduler does not divide, because it is replicated or belongs only to an
/// earlier version. The cluster keeps all its replicas until enough are ready in the bound clusters.
///
/// For example, 5 replicas that are replicated to two bound clusters make 10 desired. With `50%`, the unbound cluster
/// keeps its 5 until the other two have 5 ready between them.
fn undivided_hold(
    context: &MoveContext<'_>,
    (object, path): (&Value, &str),
    version: &[(&Feed, &Value)],
    min_available: MinAvailable,
) -> Option<Hold> {
    let feed = &Feed::from_object(object);
    let feeds = Feed::all_from_spec(context.subscription);
    let listed = feeds.iter().find(|it| it.is_same(feed));
    let is_undivided = match listed {
        Some(feed) => shares(context, feed).is_none(),
        None => context
            .descriptions
            .iter()
            .any(|it| meta::annotation(it, VERSION).is_some()),
    };
    if !is_undivided || !has_readiness(context, feed) {
        return None;
    }
    let all = (context.all)();
    let by_cluster = by_namespace(&all);
    let counts_in = |namespace: &str| by_cluster.get(namespace).into_iter().flatten();
    let is_dividing = Subscription::view(context.subscription).is_dividing();
    let lacks_feed = |namespace: &str| !counts_in(namespace).any(|it| it.contains_feed(feed));
    // A cluster that takes over a stateful feed waits for this one, so holding would deadlock.
    if stateful::is_stateful_object(object) && (is_dividing || context.bound().any(lacks_feed)) {
        return None;
    }
    let is_available = |replicas: &&DescriptionRow| {
        let mut workloads = feeds.iter().filter(|it| reports_readiness(it));
        workloads.all(|it| replicas.ready(it) >= replicas.delivered_replicas(it, REPLICAS_PATH).unwrap_or(0))
    };
    let has_replaced = |namespace: &str| {
        by_cluster.contains_key(namespace) && lacks_feed(namespace) && counts_in(namespace).all(is_available)
    };
    let mut ready_clusters = context
        .bound()
        .filter(|namespace| context.is_ready(namespace))
        .peekable();
    if listed.is_none() && ready_clusters.peek().is_some() && ready_clusters.all(has_replaced) {
        return None;
    }
    let current = object.pointer(path).and_then(Value::as_u64).unwrap_or(1);
    let assigned = |namespace: &str| counts_in(namespace).find_map(|it| it.delivered_replicas(feed, path));
    let bound = context
        .bound()
        .map(|namespace| (namespace, assigned(namespace).unwrap_or(current)));
    let shares: Vec<(&str, u64)> = bound.collect();
    // Without bound clusters, no cluster takes over, so the current count is the desired one.
    let sum = shares
        .iter()
        .map(|(_, share)| *share)
        .reduce(u64::saturating_add)
        .unwrap_or(current);
    let desired = match version.iter().find(|(it, _)| it.is_same(feed)) {
        _ if listed.is_some() || !is_dividing => sum,
        Some((_, it)) => crate::dividing::replicas::count(Manifest::view(it).template(), path).unwrap_or(sum),
        // If the version cannot be read, there is no evidence that the other clusters have taken over.
        None => sum.saturating_add(current),
    };
    let ready = ready_elsewhere(context, feed, shares, &by_cluster);
    let held = minimum_hold(
        context,
        feed,
        (0, current),
        (min_available.resolve(desired), ready),
    )?;
    Some(Hold {
        kept: current,
        ..held
    })
}

/// Returns each bound cluster's share of a feed, or `None` if it is not divided.
fn shares<'a>(context: &MoveContext<'a>, feed: &Feed) -> Option<Vec<(&'a str, u64)>> {
    moves::shares(context.subscription, feed).filter(|shares| !shares.is_empty())
}

/// Returns the hold for scaling a feed from `current` to `desired`, or `None` if it can scale immediately.
fn divided_hold(
    context: &MoveContext<'_>,
    feed: &Feed,
    (desired, current): (u64, u64),
    min_available: MinAvailable,
) -> Option<Hold> {
    // A stateful feed moves in the opposite order: it scales down first.
    if current <= desired
        || !has_readiness(context, feed)
        || stateful::is_stateful_feed(context.inventory?, feed)
    {
        return None;
    }
    let min_available = min_available.resolve(context.desired(feed)?);
    let (shares, all) = (shares(context, feed)?, (context.all)());
    let ready = ready_elsewhere(context, feed, shares, &by_namespace(&all));
    minimum_hold(context, feed, (desired, current), (min_available, ready))
}

/// Returns the number of ready replicas in other clusters, each counted up to its share. A cluster with 5 ready
/// replicas and a share of 2 counts as 2, because the rest are about to be removed.
fn ready_elsewhere(
    context: &MoveContext<'_>,
    feed: &Feed,
    shares: Vec<(&str, u64)>,
    reports: &BTreeMap<&str, Vec<&DescriptionRow>>,
) -> u64 {
    let elsewhere = shares
        .into_iter()
        .filter(|(namespace, _)| *namespace != context.namespace);
    let ready = elsewhere.map(|(namespace, share)| {
        let reported = reports
            .get(namespace)
            .into_iter()
            .flatten()
            .map(|it| it.ready(feed));
        let counted = share.min(reported.max().unwrap_or(0));
        if counted > 0 && context.is_ready(namespace) {
            counted
        } else {
            0
        }
    });
    ready.sum()
}

/// Returns the hold that maintains the minimum. With 8 current replicas, a share of 2, a minimum of 8 and 5 ready
/// elsewhere, the cluster keeps 8 - 5 = 3.
fn minimum_hold(
    context: &MoveContext<'_>,
    feed: &Feed,
    (desired, current): (u64, u64),
    (min_available, ready): (u64, u64),
) -> Option<Hold> {
    let kept = desired.max(current.min(min_available.saturating_sub(ready)));
    (kept > desired).then(|| Hold {
        feed: feed.clone(),
        namespace: context.namespace.to_owned(),
        kept,
        desired,
        ready,
        min_available,
    })
}

/// Returns whether other clusters will report a feed's ready replicas: its kind always does, or this cluster does.
fn has_readiness(context: &MoveContext<'_>, feed: &Feed) -> bool {
    reports_readiness(feed)
        || context
            .descriptions
            .iter()
            .any(|it| DescriptionRow::new(it).ready(feed) > 0)
}

/// Returns whether a feed's kind always reports `readyReplicas`.
pub(crate) fn reports_readiness(feed: &Feed) -> bool {
    let (group, _) = resource::split_api_version(&feed.api_version);
    group == "apps" && ["Deployment", "ReplicaSet", "StatefulSet"].contains(&feed.kind.as_str())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use serde_json::json;

    use super::*;
    use crate::dividing::division;

    const WEB: &str = "apps/v1/Deployment/shop/web";

    /// Returns a Subscription bound to a, b and c with these shares, and `text` as its `min-available`.
    fn subscription(text: &str, shares: [u64; 3]) -> Value {
        json!({
            "metadata": {"annotations": {MIN_AVAILABLE: text}},
            "spec": {"schedulingStrategy": "Dividing"},
            "status": {
                "bindingClusters": ["ns-a/a", "ns-b/b", "ns-c/c"], "replicas": {WEB: shares},
            },
        })
    }

    /// Returns the reports of the three clusters with these ready replicas.
    fn reports(ready: [u64; 3]) -> Vec<Arc<DescriptionRow>> {
        let report = |(namespace, ready): (&str, u64)| {
            let web = json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": "web",
                "observedStatus": {"readyReplicas": ready}});
            let reported =
                json!({"metadata": {"namespace": namespace}, "status": {"manifestStatuses": [web]}});
            Arc::new(DescriptionRow::new(&Arc::new(reported)))
        };
        ["ns-a", "ns-b", "ns-c"]
            .into_iter()
            .zip(ready)
            .map(report)
            .collect()
    }

    fn inventory(desired: u64) -> Value {
        json!({"spec": {"feeds": [
            {"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": "web",
             "desiredReplicas": desired, "replicaJsonPath": "/spec/replicas"},
            {"apiVersion": "v1", "kind": "ConfigMap", "namespace": "shop", "name": "x"},
        ]}})
    }

    fn description(replicas: u64) -> [Arc<Value>; 1] {
        let web = json!({"apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"namespace": "shop", "name": "web"}, "spec": {"replicas": replicas}});
        [Arc::new(
            json!({"spec": {"raw": ["%", BASE64.encode(web.to_string())]}}),
        )]
    }

    /// Returns a cluster that is ready unless its namespace is `lost`.
    fn cluster(namespace: &str, lost: &str) -> Vec<Arc<Value>> {
        let ready = if namespace == lost { "Unknown" } else { "True" };
        let condition = json!({"type": "Ready", "status": ready});
        vec![Arc::new(json!({"status": {"conditions": [condition]}}))]
    }

    /// Returns the replicas that a cluster gets, given its current count.
    fn replicas_for(
        namespace: &str,
        subscription: &Value,
        ready: [u64; 3],
        current: Option<u64>,
        lost: &str,
    ) -> u64 {
        let inventory = inventory(10);
        let division = division::for_cluster(Some(subscription), Some(&inventory), namespace);
        let descriptions = current.map(description);
        let context = MoveContext {
            subscription,
            inventory: Some(&inventory),
            namespace,
            descriptions: descriptions.as_ref().map_or(&[][..], |it| it),
            all: &|| reports(ready),
            clusters: &|namespace| cluster(namespace, lost),
        };
        let (division, _) = hold(&context, division);
        let Division::Shares(shares) = division else {
            panic!("{division:?}")
        };
        shares[0].replicas
    }

    fn replicas_for_a(subscription: &Value, ready: [u64; 3], current: Option<u64>) -> u64 {
        replicas_for("ns-a", subscription, ready, current, "")
    }

    #[test]
    fn shrinks_as_others_become_ready() {
        for (case, text, current, shares, ready, expected) in [
            ("scaling up", "100%", 2, [5, 5, 0], [0, 0, 0], 5),
            ("none ready elsewhere", "100%", 8, [2, 8, 0], [8, 0, 0], 8),
            ("some ready", "100%", 8, [2, 8, 0], [8, 5, 0], 5),
            ("enough ready", "100%", 8, [2, 8, 0], [8, 8, 0], 2),
            ("lower minimum", "50%", 8, [2, 8, 0], [8, 0, 0], 5),
            ("a count", "3", 8, [2, 8, 0], [8, 0, 0], 3),
            ("count already met", "1", 8, [2, 8, 0], [8, 0, 0], 2),
            ("count above desired", "99", 8, [2, 8, 0], [8, 0, 0], 8),
            (
                "surplus replicas elsewhere do not count",
                "100%",
                5,
                [0, 0, 10],
                [5, 5, 0],
                5,
            ),
            ("invalid means 100%", "many", 8, [2, 8, 0], [8, 0, 0], 8),
            ("zero minimum", "0", 8, [2, 8, 0], [8, 0, 0], 2),
        ] {
            assert_eq!(
                replicas_for_a(&subscription(text, shares), ready, Some(current)),
                expected,
                "{case}"
            );
        }
        assert_eq!(
            replicas_for_a(&subscription("100%", [2, 8, 0]), [0, 0, 0], None),
            2,
            "a newly bound cluster has no replicas to keep"
        );
        let mut plain = subscription("100%", [2, 8, 0]);
        plain["metadata"] = json!({});
        assert_eq!(replicas_for_a(&plain, [8, 0, 0], Some(8)), 2, "no minimum");
    }

    /// In every step of a move, the ready replicas stay at or above the minimum, and the move completes.
    #[test]
    fn a_move_never_drops_below_the_minimum() {
        for min_available in [0_u64, 3, 7, 10] {
            for target in [[0_u64, 10, 0], [5, 5, 0], [1, 2, 7], [0, 0, 10]] {
                let mut current = [8_u64, 2, 0];
                let mut ready = current;
                let text = min_available.to_string();
                let mut rounds = 0;
                while ready != target {
                    rounds += 1;
                    assert!(
                        rounds < 100,
                        "minimum {min_available}: {ready:?} never becomes {target:?}"
                    );
                    let subscription = subscription(&text, target);
                    for (current, namespace) in current.iter_mut().zip(["ns-a", "ns-b", "ns-c"]) {
                        *current = replicas_for(namespace, &subscription, ready, Some(*current), "");
                    }
                    // Surplus pods stop immediately, and new ones become ready one by one.
                    for (ready, current) in ready.iter_mut().zip(current) {
                        *ready = if *ready > current {
                            current
                        } else {
                            current.min(*ready + 1)
                        };
                    }
                    let sum: u64 = ready.iter().sum();
                    assert!(
                        sum >= min_available,
                        "minimum {min_available}: {ready:?} on the way to {target:?}"
                    );
                }
            }
        }
    }

    /// The last report of an unreachable cluster does not prove that its replicas are still running.
    #[test]
    fn ignores_replicas_of_an_unready_cluster() {
        for (case, shares, ready, lost, expected) in [
            ("all clusters ready", [2, 4, 4], [8, 4, 4], "", 2),
            ("one unready", [2, 4, 4], [8, 4, 4], "ns-c", 4),
            ("unready without a share", [2, 8, 0], [8, 8, 4], "ns-c", 2),
            ("only target unready", [2, 8, 0], [8, 8, 0], "ns-b", 8),
            ("source unready", [2, 8, 0], [8, 8, 0], "ns-a", 2),
        ] {
            let subscription = subscription("80%", shares);
            assert_eq!(
                replicas_for("ns-a", &subscription, ready, Some(8), lost),
                expected,
                "{case}"
            );
        }
    }

    #[test]
    fn an_unbound_cluster_waits_for_the_others() {
        let inventory = inventory(10);
        let mut moved = subscription("80%", [0, 10, 0]);
        moved["status"]["bindingClusters"] = json!(["ns-b/b"]);
        moved["status"]["replicas"] = json!({WEB: [10]});
        let held = |moved: &Value, inventory: Option<&Value>, ready: u64| {
            let context = MoveContext {
                subscription: moved,
                inventory,
                namespace: "ns-a",
                descriptions: &description(10),
                all: &|| reports([0, ready, 0]),
                clusters: &|namespace| cluster(namespace, ""),
            };
            holds_for_unbound(&context, &[], &CustomKinds::default())
        };
        assert_eq!(
            held(&moved, Some(&inventory), 3)[0].to_string(),
            "the cluster of namespace ns-a keeps 10 replica(s) of Deployment shop/web instead of 0: 3 are \
             ready elsewhere, and min-available requires 8"
        );
        assert_eq!(held(&moved, Some(&inventory), 8), []);
        assert_eq!(held(&moved, None, 3), []);
        moved["metadata"] = json!({});
        assert_eq!(held(&moved, Some(&inventory), 3), []);
    }

    /// Under `Replication`, a cluster is released once enough replicas are ready in the bound clusters.
    #[test]
    fn keeps_undivided_workloads_until_ready_elsewhere() {
        for (case, text, kind, bound, ready, expected) in [
            (
                "none ready yet",
                "1",
                "Deployment",
                &["ns-b/b"][..],
                0,
                Some((0, 1)),
            ),
            ("enough", "1", "Deployment", &["ns-b/b"], 1, None),
            ("percentage", "50%", "Deployment", &["ns-b/b"], 2, Some((2, 3))),
            (
                "two bound clusters",
                "50%",
                "Deployment",
                &["ns-b/b", "ns-c/c"],
                2,
                Some((4, 5)),
            ),
            ("all", "100%", "Deployment", &["ns-b/b"], 5, None),
            ("no bound cluster", "1", "Deployment", &[], 0, Some((0, 1))),
            ("no minimum", "0", "Deployment", &["ns-b/b"], 0, None),
            ("stateful workload", "1", "StatefulSet", &["ns-b/b"], 0, None),
            ("no replicas", "1", "DaemonSet", &["ns-b/b"], 0, None),
        ] {
            let mut feed = json!({"apiVersion": "apps/v1", "kind": kind, "namespace": "shop", "name": "web"});
            let subscription = json!({"metadata": {"annotations": {MIN_AVAILABLE: text}},
                "spec": {"feeds": [feed.clone()]}, "status": {"bindingClusters": bound}});
            feed["metadata"] = json!({"namespace": "shop", "name": "web"});
            feed["spec"] = json!({"replicas": 5});
            let own = [Arc::new(
                json!({"spec": {"raw": [BASE64.encode(feed.to_string())]}}),
            )];
            let context = MoveContext {
                subscription: &subscription,
                inventory: None,
                namespace: "ns-a",
                descriptions: &own,
                all: &|| reports([5, ready, ready]),
                clusters: &|namespace| cluster(namespace, ""),
            };
            let held = holds_for_unbound(&context, &[], &CustomKinds::default());
            let actual = held.first().map(|it| (it.ready, it.min_available));
            assert_eq!(actual, expected, "{case}");
            assert!(held.iter().all(|it| (it.kept, it.desired) == (5, 0)), "{case}");
        }
    }

    /// A workload's name, its assigned replicas and its ready replicas.
    type Workload<'a> = (&'a str, u64, u64);

    /// Returns whether cluster a, which runs 2 of the 6 replicas of `old`, keeps its Base when only b is bound and the
    /// only feed is `listed`.
    fn is_kept(strategy: &str, kind: &str, listed: &str, ready: u64, in_b: Option<Workload<'_>>) -> bool {
        let (api_version, kind) = kind.rsplit_once('/').unwrap();
        let object = |name: &str, replicas: u64| json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": {"replicas": replicas}});
        let feed = |name: &str| Feed::from_object(&object(name, 0));
        let description = |namespace: &str, (name, assigned, ready): Workload<'_>| {
            let mut report = feed(name).to_value();
            report["observedStatus"] = json!({"readyReplicas": (ready > 0).then_some(ready)});
            Arc::new(
                json!({"metadata": {"namespace": namespace, "annotations": {VERSION: "1"}},
                "spec": {"raw": [BASE64.encode(object(name, assigned).to_string())]},
                "status": {"manifestStatuses": [report]}}),
            )
        };
        let mut all = vec![description("a", ("old", 2, ready))];
        all.extend(in_b.map(|workload| description("b", workload)));
        let mut entry = feed(listed).to_value();
        let mut subscription = json!({"metadata": {"annotations": {MIN_AVAILABLE: "100%"}},
            "spec": {"schedulingStrategy": strategy, "feeds": [entry]}, "status": {"bindingClusters": ["b/b"]}});
        if strategy == "Dividing" {
            subscription["status"]["replicas"] = json!({feed(listed).key(): [6]});
            entry["desiredReplicas"] = json!(6);
            entry["replicaJsonPath"] = json!(REPLICAS_PATH);
        }
        let inventory = json!({"spec": {"feeds": [entry]}});
        let context = MoveContext {
            subscription: &subscription,
            inventory: Some(&inventory),
            namespace: "a",
            descriptions: &all[..1],
            all: &|| all.iter().map(|it| Arc::new(DescriptionRow::new(it))).collect(),
            clusters: &|namespace| cluster(namespace, ""),
        };
        let custom_kinds = CustomKinds::from_iter(["Shard.x.io=/spec/replicas".parse().unwrap()]);
        let template = json!({"template": object("old", 6)});
        !holds_for_unbound(&context, &[(&feed("old"), &template)], &custom_kinds).is_empty()
    }

    #[test]
    fn applies_to_a_feed_of_an_earlier_version() {
        for (strategy, b, expected) in [
            ("Dividing", None, true),
            ("Dividing", Some(("old", 2, 2)), true),
            ("Dividing", Some(("old", 6, 5)), true),
            ("Dividing", Some(("old", 6, 6)), false),
            ("Dividing", Some(("new", 6, 0)), true),
            ("Dividing", Some(("new", 6, 6)), false),
            ("Replication", Some(("old", 2, 1)), true),
            ("Replication", Some(("old", 2, 2)), false),
        ] {
            let kept = is_kept(strategy, "apps/v1/Deployment", "new", 2, b);
            assert_eq!(kept, expected, "{strategy} {b:?}");
        }
    }

    #[test]
    fn keeps_a_stateful_feed_only_if_no_cluster_waits_for_it() {
        for (strategy, listed, b, expected) in [
            ("Replication", "old", None, false),
            ("Replication", "old", Some(("old", 2, 0)), true),
            ("Replication", "old", Some(("old", 2, 2)), false),
            ("Dividing", "old", Some(("old", 2, 0)), false),
            ("Dividing", "new", Some(("old", 2, 0)), false),
        ] {
            let kept = is_kept(strategy, "apps/v1/StatefulSet", listed, 2, b);
            assert_eq!(kept, expected, "{strategy} {listed} {b:?}");
        }
    }

    #[test]
    fn waits_only_for_kinds_that_report_readiness() {
        for (kind, ready_in_a, ready_in_b, expected) in [
            ("apps/v1/Deployment", 0, 0, true),
            ("batch/v1/Job", 0, 0, false),
            ("v1/ReplicationController", 2, 0, true),
            ("v1/ReplicationController", 2, 6, false),
            ("x.io/v1/Shard", 2, 0, true),
            ("x.io/v1/Shard", 0, 0, false),
        ] {
            for strategy in ["Dividing", "Replication"] {
                let kept = is_kept(strategy, kind, "old", ready_in_a, Some(("old", 6, ready_in_b)));
                assert_eq!(kept, expected, "{strategy} {kind} {ready_in_a} {ready_in_b}");
            }
        }
    }

    #[test]
    fn parses_the_annotation() {
        for (text, expected) in [
            ("3", Some(MinAvailable::Count(3))),
            ("0", Some(MinAvailable::Count(0))),
            ("80%", Some(MinAvailable::Percent(80))),
            ("100%", Some(MinAvailable::Percent(100))),
            ("101%", None),
            ("-1", None),
            ("", None),
            ("%", None),
            ("a lot", None),
        ] {
            assert_eq!(text.parse::<MinAvailable>().ok(), expected, "{text:?}");
        }
        let validation_error = MinAvailable::validation_error(&subscription("x", [0; 3]));
        let validation_error = validation_error.expect("the value is invalid").to_string();
        assert!(
            validation_error.contains(MIN_AVAILABLE)
                && validation_error.contains("\"x\"")
                && validation_error.contains("80%")
        );
    }
}

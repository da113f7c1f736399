//! Moves stateful replicas, which must not run twice, in the opposite order to `min-available`: a cluster scales up
//! only after another has reported scaling down, so the total never exceeds the desired count.
//!
//! For example, 10 replicas move from 5 + 5 to 2 + 8. Cluster A is set to 2 immediately. B stays at 5 while A reports
//! 5, gets 6 when A reports 4, and gets 8 when A reports 2.
//!
//! A feed that the scheduler does not divide neither starts nor grows while an unbound cluster may still be running it.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use fleet_api::apps::Manifest;
use fleet_api::stateful;
use serde_json::Value;

use crate::dividing::division::{Division, Share};
use crate::dividing::moves::{self, MoveContext, REPLICAS_PATH, by_namespace, delivered};
use crate::feed::Feed;
use crate::rows::DescriptionRow;

/// Why a cluster does not get its full share yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delayed {
    pub feed: Feed,
    /// The cluster namespace.
    pub namespace: String,
    /// The number of replicas that the cluster gets now.
    pub allowed: u64,
    /// The cluster's share.
    pub desired: u64,
    /// The number of replicas that may still be running in other clusters.
    pub elsewhere: u64,
}

impl fmt::Display for Delayed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            feed,
            namespace,
            allowed,
            desired,
            elsewhere,
        } = self;
        write!(
            f,
            "the cluster of namespace {namespace} gets {allowed} replica(s) of {feed} instead of {desired}, \
             while {elsewhere} may still be running elsewhere"
        )
    }
}

/// Lowers a cluster's shares of stateful feeds while other clusters may still be running those replicas. A delayed feed
/// without a share must not be delivered at all.
pub fn delay(
    context: &MoveContext<'_>,
    templates: &[(&Feed, &Value)],
    mut division: Division,
) -> (Division, Vec<Delayed>) {
    let shares: &mut [Share] = match &mut division {
        Division::Shares(shares) => shares,
        Division::Undivided => &mut [],
        Division::Unknown { .. } => return (division, Vec::new()),
    };
    let mut delayed = Vec::new();
    for (feed, template) in templates {
        let object = Manifest::view(template).template();
        if !is_stateful(context.inventory, feed, object) {
            continue;
        }
        if let Some(share) = shares.iter_mut().find(|it| it.feed.is_same(feed)) {
            if let Some(delay) = delay_share(context, share) {
                share.replicas = delay.allowed;
                delayed.push(delay);
            }
        } else if !context
            .descriptions
            .iter()
            .any(|it| DescriptionRow::new(it).contains_feed(feed))
        {
            let desired = object.pointer(REPLICAS_PATH).and_then(Value::as_u64).unwrap_or(1);
            delayed.extend(delay_for_unbound(context, feed, REPLICAS_PATH, (0, desired)));
        }
    }
    (division, delayed)
}

fn is_stateful(inventory: Option<&Value>, feed: &Feed, object: &Value) -> bool {
    stateful::is_stateful_object(object) || inventory.is_some_and(|it| stateful::is_stateful_feed(it, feed))
}

/// Returns how many replicas of a feed a cluster may be running. An object without a replica count is one.
fn max_running(counts: &DescriptionRow, feed: &Feed, path: &str) -> u64 {
    let is_one = counts.spec_replicas(feed, path).is_none() && counts.state.content.object(feed).is_some();
    counts.max_running(feed, path).max(u64::from(is_one))
}

/// Holds the cluster at `allowed` replicas while an unbound cluster may be running the feed.
fn delay_for_unbound(
    context: &MoveContext<'_>,
    feed: &Feed,
    path: &str,
    (allowed, desired): (u64, u64),
) -> Option<Delayed> {
    let bound: BTreeSet<&str> = context.bound().collect();
    let all = (context.all)();
    let unbound = all
        .iter()
        .filter(|it| !bound.contains(&*it.namespace) && context.may_run(&it.namespace));
    let elsewhere = unbound
        .map(|it| max_running(it, feed, path))
        .fold(0, u64::saturating_add);
    (elsewhere > 0).then(|| Delayed {
        feed: feed.clone(),
        namespace: context.namespace.to_owned(),
        allowed,
        desired,
        elsewhere,
    })
}

/// Returns a stateful feed that a Description's cluster may still be running. Other clusters wait to take it over as
/// long as the Description exists.
pub fn possibly_running(inventory: Option<&Value>, description: &Arc<Value>) -> Option<Feed> {
    let counts = DescriptionRow::new(description);

    moves::objects(description).find_map(|object| {
        let feed = Feed::from_object(&object);
        let entry = inventory.and_then(|it| fleet_api::apps::FeedInventory::view(it).entry(&feed));
        let path = entry
            .and_then(|it| it.replica_json_path())
            .unwrap_or(REPLICAS_PATH);
        (is_stateful(inventory, &feed, &object) && max_running(&counts, &feed, path) > 0).then_some(feed)
    })
}

/// Grants the free replicas to clusters below their share in binding order, so that every cluster's reconcile computes
/// the same result. With 3 free replicas, if B lacks 2 and C lacks 4, B gets 2 and C gets 1.
fn delay_share(context: &MoveContext<'_>, share: &Share) -> Option<Delayed> {
    let Share {
        feed,
        path,
        replicas: target,
    } = share;
    let current = delivered(context.descriptions, feed, path).unwrap_or(0);
    if current >= *target {
        return None;
    }
    let shares = moves::shares(context.subscription, feed).filter(|it| !it.is_empty());
    let Some((desired, shares)) = context.desired(feed).zip(shares) else {
        return delay_for_unbound(context, feed, path, (current, *target));
    };
    let all = (context.all)();
    let by_cluster = by_namespace(&all);
    let assigned = |namespace: &str| {
        let mut reports = by_cluster.get(namespace).into_iter().flatten();
        reports
            .find_map(|it| it.delivered_replicas(feed, path))
            .unwrap_or(0)
    };
    let in_use = |except: Option<&str>| {
        let others = by_cluster
            .iter()
            .filter(|(namespace, _)| Some(**namespace) != except);
        let running = others.map(|(namespace, reports)| {
            let count = reports
                .iter()
                .map(|it| it.max_running(feed, path))
                .max()
                .unwrap_or(0);
            if count > 0 && context.may_run(namespace) {
                count
            } else {
                0
            }
        });
        running.fold(0, u64::saturating_add)
    };
    let mut free = desired.saturating_sub(in_use(None));
    for (namespace, target) in shares {
        let current = assigned(namespace);
        let granted = target.saturating_sub(current).min(free);
        free -= granted;
        if namespace == context.namespace {
            let allowed = current + granted;
            return (allowed < target).then(|| Delayed {
                feed: feed.clone(),
                namespace: namespace.to_owned(),
                allowed,
                desired: target,
                elsewhere: in_use(Some(namespace)),
            });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use fleet_api::annotations::{FENCED, STATEFUL};
    use machinery::meta;
    use serde_json::json;

    use super::*;
    use crate::dividing::division;

    const KINDS: [&str; 2] = ["StatefulSet", "Deployment"];

    fn feed(kind: &str) -> Value {
        json!({"apiVersion": "apps/v1", "kind": kind, "namespace": "shop", "name": "db"})
    }

    /// A cluster's assigned and reported replicas, or `None` if it has no Description.
    type State = Option<(u64, u64)>;

    fn description((namespace, state): (&str, &State), kind: &str) -> Option<Arc<Value>> {
        let (assigned, count) = (*state)?;
        let mut object = feed(kind);
        object["metadata"] = json!({"namespace": "shop", "name": "db"});
        object["spec"] = json!({"replicas": assigned});
        let mut report = feed(kind);
        report["observedStatus"] = json!({"replicas": count});
        Some(Arc::new(
            json!({"metadata": {"namespace": namespace}, "spec": {"raw": [BASE64.encode(object.to_string())]},
            "status": {"manifestStatuses": [report]}}),
        ))
    }

    /// Returns the replicas that each of three clusters gets.
    fn allowed_replicas(
        kind: &str,
        listed: bool,
        desired: u64,
        shares: [u64; 3],
        states: &[State; 3],
        fenced_cluster: &str,
    ) -> [u64; 3] {
        let key = format!("apps/v1/{kind}/shop/db");
        let mut entry = feed(kind);
        entry["desiredReplicas"] = json!(desired);
        entry["replicaJsonPath"] = json!("/spec/replicas");
        let mut inventory = json!({"metadata": {}, "spec": {"feeds": [entry]}});
        if listed {
            meta::set_annotation(&mut inventory, STATEFUL, &key);
        }
        let subscription = json!({"spec": {"schedulingStrategy": "Dividing"}, "status":
            {"bindingClusters": ["a/a", "b/b", "c/c"], "replicas": {key: shares}}});
        let namespaces = ["a", "b", "c"];
        let descriptions: Vec<_> = namespaces
            .into_iter()
            .zip(states)
            .filter_map(|it| description(it, kind))
            .collect();
        let clusters = |namespace: &str| {
            let fenced = json!({FENCED: (namespace == fenced_cluster).to_string()});
            vec![Arc::new(json!({"metadata": {"labels": fenced}}))]
        };
        namespaces.map(|namespace| {
            let division = division::for_cluster(Some(&subscription), Some(&inventory), namespace);
            let own = descriptions.iter().filter(|it| meta::namespace(it) == namespace);
            let own: Vec<_> = own.cloned().collect();
            let context = MoveContext {
                subscription: &subscription,
                inventory: Some(&inventory),
                namespace,
                descriptions: &own,
                all: &|| {
                    descriptions
                        .iter()
                        .map(|it| Arc::new(DescriptionRow::new(it)))
                        .collect()
                },
                clusters: &clusters,
            };
            let templates = [(&Feed::from_value(&feed(kind)), &Value::Null)];
            let (Division::Shares(shares), _) = delay(&context, &templates, division) else {
                panic!("expected shares")
            };
            shares[0].replicas
        })
    }

    #[test]
    fn scales_up_only_as_others_scale_down() {
        let none = None;
        for (case, shares, states, fenced_cluster, expected) in [
            ("first placement", [3, 3, 4], [none; 3], "", [3, 3, 4]),
            (
                "nothing changes",
                [5, 5, 0],
                [Some((5, 5)), Some((5, 5)), none],
                "",
                [5, 5, 0],
            ),
            (
                "source not updated yet",
                [2, 8, 0],
                [Some((5, 5)), Some((5, 5)), none],
                "",
                [2, 5, 0],
            ),
            (
                "source updated, still running",
                [2, 8, 0],
                [Some((2, 5)), Some((5, 5)), none],
                "",
                [2, 5, 0],
            ),
            (
                "source scaling down",
                [2, 8, 0],
                [Some((2, 4)), Some((5, 5)), none],
                "",
                [2, 6, 0],
            ),
            (
                "source scaled down",
                [2, 8, 0],
                [Some((2, 2)), Some((5, 5)), none],
                "",
                [2, 8, 0],
            ),
            (
                "two targets, none free",
                [0, 6, 4],
                [Some((0, 6)), Some((4, 4)), none],
                "",
                [0, 4, 0],
            ),
            (
                "granted in binding order",
                [0, 6, 4],
                [Some((0, 3)), Some((4, 4)), none],
                "",
                [0, 6, 1],
            ),
            (
                "earlier grants count",
                [0, 6, 4],
                [Some((0, 3)), Some((6, 4)), none],
                "",
                [0, 6, 1],
            ),
            (
                "source fenced",
                [0, 10, 0],
                [Some((5, 5)), Some((5, 5)), none],
                "a",
                [0, 10, 0],
            ),
        ] {
            let actual = allowed_replicas("StatefulSet", false, 10, shares, &states, fenced_cluster);
            assert_eq!(actual, expected, "{case}");
        }
        let states = [Some((5, 5)), Some((5, 5)), None];
        for (kind, listed, expected) in [
            ("Deployment", false, 8),
            ("Deployment", true, 5),
            ("StatefulSet", false, 5),
        ] {
            let actual = allowed_replicas(kind, listed, 10, [2, 8, 0], &states, "");
            assert_eq!(actual, [2, expected, 0], "{kind} {listed}");
        }
    }

    /// In every step of a move, at most the desired replicas run, and the move completes.
    #[test]
    fn a_move_never_exceeds_the_desired_count() {
        for kind in KINDS {
            for target in [[0_u64, 10, 0], [5, 5, 0], [1, 2, 7], [0, 0, 10]] {
                let mut states: [State; 3] = [Some((8, 8)), Some((2, 2)), None];
                let mut rounds = 0;
                while states.map(|it| it.unwrap_or_default()) != target.map(|n| (n, n)) {
                    rounds += 1;
                    assert!(rounds < 100, "{states:?} never becomes {target:?}");
                    // All clusters reconcile from the same snapshot.
                    let desired = allowed_replicas(kind, true, 10, target, &states, "");
                    for (state, desired) in states.iter_mut().zip(desired) {
                        let (_, count) = state.unwrap_or_default();
                        // Surplus pods stop one by one, and new ones start immediately.
                        let count = if count > desired { count - 1 } else { desired };
                        *state = Some((desired, count));
                    }
                    let sum: u64 = states.iter().flatten().map(|(_, count)| count).sum();
                    assert!(sum <= 10, "{states:?} on the way to {target:?}");
                }
            }
        }
    }

    #[test]
    fn describes_a_delay() {
        let delayed = Delayed {
            feed: Feed::from_value(&feed("StatefulSet")),
            namespace: "ns-b".into(),
            allowed: 5,
            desired: 8,
            elsewhere: 5,
        };
        assert_eq!(
            delayed.to_string(),
            "the cluster of namespace ns-b gets 5 replica(s) of StatefulSet shop/db instead of 8, while 5 may still be running elsewhere"
        );
    }

    #[test]
    fn undivided_feeds_wait_for_unbound_clusters() {
        let (set, count) = ("StatefulSet", Some((2, 2)));
        // Each case has a's binding, the kind, the replicas in a and b, b's share of a feed of an earlier version, and
        // the count that b is held at.
        for (case, kind, states, share_in_b, expected) in [
            ("unbound", set, [count, None], None, Some(0)),
            ("unbound", set, [count, count], None, None),
            ("unbound", set, [count, count], Some(4), Some(2)),
            ("unbound", set, [Some((0, 0)), None], None, None),
            ("unbound", set, [None, None], None, None),
            ("unbound", "Deployment", [count, None], None, None),
            ("bound", set, [count, None], None, None),
            ("fenced", set, [count, None], None, None),
            ("fenced", set, [count, count], Some(4), None),
            ("deleted", set, [count, None], None, None),
        ] {
            let [a, b] = [("a", &states[0]), ("b", &states[1])].map(|it| description(it, kind));
            let bound = ["b/b", if case == "bound" { "a/a" } else { "c/c" }];
            let cluster = Arc::new(json!({"metadata": {"labels": {FENCED: (case == "fenced").to_string()}}}));
            let context = MoveContext {
                subscription: &json!({"status": {"bindingClusters": bound}}),
                inventory: None,
                namespace: "b",
                descriptions: b.as_slice(),
                all: &|| {
                    a.iter()
                        .chain(&b)
                        .map(|it| Arc::new(DescriptionRow::new(it)))
                        .collect()
                },
                clusters: &|_| {
                    (case != "deleted")
                        .then(|| Arc::clone(&cluster))
                        .into_iter()
                        .collect()
                },
            };
            let (db, template) = (Feed::from_value(&feed(kind)), json!({"template": feed(kind)}));
            let share = |replicas| Share {
                feed: db.clone(),
                path: REPLICAS_PATH.into(),
                replicas,
            };
            let division = share_in_b.map_or(Division::Undivided, |it| Division::Shares(vec![share(it)]));
            let (_, delayed) = delay(&context, &[(&db, &template)], division);
            assert_eq!(
                delayed.first().map(|it| it.allowed),
                expected,
                "{case} {kind} {states:?}"
            );
        }
    }

    #[test]
    fn detects_a_possibly_running_stateful_feed() {
        for (kind, annotation, replicas, expected) in [
            ("StatefulSet", "", Some(2), true),
            ("StatefulSet", "", None, true),
            ("StatefulSet", "", Some(0), false),
            ("Deployment", "", Some(2), false),
            ("DaemonSet", "true", None, true),
        ] {
            let object = json!({"apiVersion": "apps/v1", "kind": kind,
            "metadata": {"name": "db", "annotations": {STATEFUL: annotation}}, "spec": {"replicas": replicas}});
            let description = Arc::new(json!({"spec": {"raw": [BASE64.encode(object.to_string())]}}));
            assert_eq!(
                possibly_running(None, &description).is_some(),
                expected,
                "{object}"
            );
        }
    }
}

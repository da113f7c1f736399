//! Computes fallback shares for divisible feeds that the scheduler's division does not cover.
//!
//! A feed that a Subscription drops has no shares, but clusters that wait for their wave or rolled back still run it. A
//! scheduler may also not have divided a new feed. No cluster may run the full count, so each keeps what it has. The
//! unassigned replicas go in equal parts to the clusters that lack the feed or, if there are none, to those below an
//! equal part.
//!
//! For example, with 10 replicas, 2 + none + none becomes 2 + 4 + 4, and 0 + 6 + 1 becomes 3 + 6 + 1.

use fleet_api::apps::Manifest;
use fleet_api::apps::{FeedInventory, Subscription};
use serde_json::Value;

use crate::dividing::division::{Division, Share};
use crate::dividing::moves::{MoveContext, by_namespace, delivered};
use crate::dividing::replicas::CustomKinds;
use crate::feed::Feed;

/// Adds a share for each divisible feed in `templates` that the division lacks.
pub fn fill_missing_shares(
    context: &MoveContext<'_>,
    templates: &[(&Feed, &Value)],
    custom_kinds: &CustomKinds,
    division: Division,
) -> Division {
    let inventory = context
        .inventory
        .map(FeedInventory::view)
        .filter(|it| it.spec().feeds().is_present());
    let Some(inventory) = inventory.filter(|_| Subscription::view(context.subscription).is_dividing()) else {
        return division;
    };

    let mut shares = match division {
        Division::Shares(shares) => shares,
        // The division is empty because no feed is divisible, rather than because no cluster has a weight.
        Division::Undivided if !inventory.spec().feeds().iter().any(|it| it.is_divided()) => Vec::new(),
        Division::Undivided | Division::Unknown { .. } => return division,
    };
    for (feed, template) in templates {
        if shares.iter().any(|share| share.feed.is_same(feed)) {
            continue;
        }
        let object = Manifest::view(template).template();
        let path = match inventory.entry(feed) {
            Some(entry) if entry.is_divided() => entry.replica_json_path().map(str::to_owned),
            Some(_) => None,
            None => custom_kinds.paths(feed, object).map(|it| it.replicas),
        };
        let desired = path.and_then(|path| Some((crate::dividing::replicas::count(object, &path)?, path)));
        if let Some((desired, path)) = desired {
            shares.push(Share {
                feed: (*feed).clone(),
                replicas: fallback_share(context, feed, &path, desired),
                path,
            });
        }
    }
    Division::Shares(shares)
}

/// Returns the cluster's current replicas plus its part of the unassigned ones. The result does not depend on the order
/// in which clusters are reconciled.
fn fallback_share(context: &MoveContext<'_>, feed: &Feed, path: &str, desired: u64) -> u64 {
    let current = delivered(context.descriptions, feed, path);
    let all = (context.all)();
    let by_cluster = by_namespace(&all);
    let assigned = |namespace: &str| {
        let mut counts = by_cluster.get(namespace).into_iter().flatten();
        counts.find_map(|it| it.delivered_replicas(feed, path))
    };
    let lacking: Vec<&str> = context
        .bound()
        .filter(|namespace| assigned(namespace).is_none())
        .collect();
    let placed = context.bound().filter_map(assigned);
    let mut unassigned = desired.saturating_sub(placed.fold(0, u64::saturating_add));
    let (receivers, total) = match current {
        _ if lacking.is_empty() => (context.bound().collect(), desired),
        // The clusters that lack the feed are about to take the rest, or run its replacement.
        Some(current) => return current,
        None => (lacking, unassigned),
    };
    let count = receivers.len() as u64;
    for (index, namespace) in (0..).zip(receivers) {
        let current = assigned(namespace).unwrap_or(0);
        let equal = total / count + u64::from(index < total % count);
        let extra = equal.saturating_sub(current).min(unassigned);
        if namespace == context.namespace {
            return current + extra;
        }
        unassigned -= extra;
    }
    current.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use machinery::meta;
    use serde_json::json;

    use super::*;
    use crate::dividing::division;
    use crate::rows::DescriptionRow;

    const NAMESPACES: [&str; 3] = ["ns-a", "ns-b", "ns-c"];

    fn feed(kind: &str, name: &str) -> Value {
        let api_version = if kind == "Deployment" { "apps/v1" } else { "v1" };
        json!({"apiVersion": api_version, "kind": kind, "namespace": "shop", "name": name})
    }

    /// Returns each of three clusters' share of `api` (10 replicas), or `None` if it is undivided, given their current
    /// replicas, the FeedInventory's feeds and the scheduler's division.
    fn shares_for(
        strategy: &str,
        current: [Option<u64>; 3],
        listed: &[Value],
        replicas: &Value,
    ) -> [Option<u64>; 3] {
        let subscription = json!({"spec": {"schedulingStrategy": strategy},
            "status": {"bindingClusters": ["ns-a/a", "ns-b/b", "ns-c/c"], "replicas": replicas}});
        let inventory = json!({"spec": {"feeds": listed}});
        let description = |namespace: &str, current: u64| {
            let mut api = feed("Deployment", "api");
            api["metadata"] = json!({"namespace": "shop", "name": "api"});
            api["spec"] = json!({"replicas": current});
            Arc::new(
                json!({"metadata": {"namespace": namespace}, "spec": {"raw": [BASE64.encode(api.to_string())]}}),
            )
        };
        // The replicas of an unbound cluster are about to be removed and never count.
        let descriptions = NAMESPACES
            .into_iter()
            .zip(current)
            .chain([("ns-unbound", Some(2))]);
        let descriptions: Vec<_> = descriptions
            .filter_map(|(namespace, current)| Some(description(namespace, current?)))
            .collect();
        let (api, map) = (
            Feed::from_value(&feed("Deployment", "api")),
            Feed::from_value(&feed("ConfigMap", "x")),
        );
        let (template, plain) = (
            json!({"template": {"spec": {"replicas": 10}}}),
            json!({"template": {}}),
        );
        NAMESPACES.map(|namespace| {
            let own: Vec<_> = descriptions
                .iter()
                .filter(|it| meta::namespace(it) == namespace)
                .cloned()
                .collect();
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
                clusters: &|_| Vec::new(),
            };
            let division = division::for_cluster(Some(&subscription), Some(&inventory), namespace);
            let division = fill_missing_shares(
                &context,
                &[(&api, &template), (&map, &plain)],
                &CustomKinds::default(),
                division,
            );
            assert!(division.share(&map).is_none(), "a ConfigMap has no replicas");
            division.share(&api).map(|share| share.replicas)
        })
    }

    #[test]
    fn no_cluster_runs_the_full_count_of_a_feed_without_shares() {
        let divided = |name: &str| {
            let mut entry = feed("Deployment", name);
            entry["desiredReplicas"] = json!(10);
            entry["replicaJsonPath"] = json!("/spec/replicas");
            entry
        };
        let (web, api, map) = (divided("web"), divided("api"), feed("ConfigMap", "x"));
        let web_key = "apps/v1/Deployment/shop/web";
        let shares = json!({web_key: [4, 3, 3]});
        let none = json!({});
        for (case, strategy, current, listed, replicas, expected) in [
            (
                "feed dropped before their wave",
                "Dividing",
                [Some(4), Some(3), Some(3)],
                vec![web.clone()],
                &shares,
                [Some(4), Some(3), Some(3)],
            ),
            (
                "one cluster rolls back",
                "Dividing",
                [None, Some(3), Some(3)],
                vec![web.clone()],
                &shares,
                [Some(4), Some(3), Some(3)],
            ),
            (
                "all clusters roll back",
                "Dividing",
                [None; 3],
                vec![web.clone()],
                &shares,
                [Some(4), Some(3), Some(3)],
            ),
            (
                "a cluster joins",
                "Dividing",
                [Some(5), Some(5), None],
                vec![web.clone()],
                &shares,
                [Some(5), Some(5), Some(0)],
            ),
            (
                "no divisible feed remains",
                "Dividing",
                [Some(4), Some(6), None],
                vec![map],
                &none,
                [Some(4), Some(6), Some(0)],
            ),
            (
                "new feed not divided yet",
                "Dividing",
                [None; 3],
                vec![web.clone(), api.clone()],
                &shares,
                [Some(4), Some(3), Some(3)],
            ),
            (
                "all weights are 0",
                "Dividing",
                [None; 3],
                vec![web, api],
                &none,
                [None; 3],
            ),
            (
                "replication",
                "Replication",
                [Some(4), None, None],
                vec![],
                &none,
                [None; 3],
            ),
        ] {
            assert_eq!(
                shares_for(strategy, current, &listed, replicas),
                expected,
                "{case}"
            );
        }
    }

    #[test]
    fn fallback_shares_do_not_depend_on_reconcile_order() {
        for (current, expected) in [
            ([Some(2), Some(2), Some(2)], [4, 3, 3]),
            ([Some(0), Some(6), Some(1)], [3, 6, 1]),
            ([Some(2), None, None], [2, 4, 4]),
            ([Some(9), Some(1), Some(0)], [9, 1, 0]),
        ] {
            let expected = expected.map(Some);
            for done in 0..8 {
                let current = [0, 1, 2].map(|index| {
                    if done & (1 << index) == 0 {
                        current[index]
                    } else {
                        expected[index]
                    }
                });
                assert_eq!(
                    shares_for("Dividing", current, &[], &json!({})),
                    expected,
                    "{current:?}"
                );
            }
        }
    }
}

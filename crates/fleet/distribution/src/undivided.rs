//! Feeds that are divided, and of which the present division says nothing.
//!
//! A Subscription that drops a feed has no share of it any more, while clusters go on with it that wait for their wave of
//! a Rollout or went back; and a scheduler may give no answer about a new one. None of them may run its full count: a
//! cluster keeps what it has, and what no bound cluster has goes in equal parts to those that have nothing, or else to
//! those that have less than an equal part.

use serde_json::Value;

use crate::division::{Division, Share};
use crate::feed::Feed;
use crate::moves::{Situation, by_home, delivered};
use crate::replicas::OwnKinds;

/// The division with a share of whatever goes to the cluster and is divided. `going` are the feeds with their templates.
pub fn complete(
    situation: &Situation<'_>,
    going: &[(&Feed, &Value)],
    own_kinds: &OwnKinds,
    division: Division,
) -> Division {
    let entries = situation.inventory.and_then(|it| it["spec"]["feeds"].as_array());
    let Some(entries) =
        entries.filter(|_| situation.subscription["spec"]["schedulingStrategy"] == "Dividing")
    else {
        return division;
    };
    let is_divided = |entry: &Value| !entry["desiredReplicas"].is_null();
    let mut shares = match division {
        Division::Shares(shares) => shares,
        // Not for want of weights, but of something to divide.
        Division::Whole if !entries.iter().any(is_divided) => Vec::new(),
        Division::Whole | Division::Unknown { .. } => return division,
    };
    for (feed, template) in going {
        if shares.iter().any(|share| share.feed.is_same(feed)) {
            continue;
        }
        let object = &template["template"];
        let path = match entries.iter().find(|it| Feed::from_value(it).is_same(feed)) {
            Some(entry) if is_divided(entry) => entry["replicaJsonPath"].as_str().map(str::to_owned),
            Some(_) => None,
            None => own_kinds.places(feed, object).map(|it| it.replicas),
        };
        let wanted = path.and_then(|path| Some((crate::replicas::count(object, &path)?, path)));
        if let Some((wanted, path)) = wanted {
            shares.push(Share {
                feed: (*feed).clone(),
                replicas: part(situation, feed, &path, wanted),
                path,
            });
        }
    }
    Division::Shares(shares)
}

/// What the cluster has of a feed, and its part of what no bound cluster has. All come to the same, in whatever order they
/// are looked at.
fn part(situation: &Situation<'_>, feed: &Feed, path: &str, wanted: u64) -> u64 {
    let has = delivered(situation.own, feed, path);
    let all = (situation.all)();
    let homes = by_home(&all);
    let given = |home: &str| {
        let mut tallies = homes.get(home).into_iter().flatten();
        tallies.find_map(|it| it.delivers(feed, path))
    };
    let lacking: Vec<&str> = situation.bound().filter(|home| given(home).is_none()).collect();
    let placed = situation.bound().filter_map(given);
    let mut left = wanted.saturating_sub(placed.fold(0, u64::saturating_add));
    let (takers, total) = match has {
        _ if lacking.is_empty() => (situation.bound().collect(), wanted),
        // Those that lack it are about to take the rest, or run what has replaced it.
        Some(has) => return has,
        None => (lacking, left),
    };
    let count = takers.len() as u64;
    for (index, home) in (0..).zip(takers) {
        let has = given(home).unwrap_or(0);
        let equal = total / count + u64::from(index < total % count);
        let more = equal.saturating_sub(has).min(left);
        if home == situation.namespace {
            return has + more;
        }
        left -= more;
    }
    has.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use machinery::meta;
    use serde_json::json;

    use super::*;
    use crate::division;
    use crate::moves::Tally;

    const HOMES: [&str; 3] = ["ns-a", "ns-b", "ns-c"];

    fn feed(kind: &str, name: &str) -> Value {
        let api_version = if kind == "Deployment" { "apps/v1" } else { "v1" };
        json!({"apiVersion": api_version, "kind": kind, "namespace": "shop", "name": name})
    }

    /// What each of three clusters gets of `api` (10 replicas), given what they have of it, what the FeedInventory lists and
    /// what the scheduler has divided; none where it is whole.
    fn gets(strategy: &str, has: [Option<u64>; 3], listed: &[Value], replicas: &Value) -> [Option<u64>; 3] {
        let subscription = json!({"spec": {"schedulingStrategy": strategy},
            "status": {"bindingClusters": ["ns-a/a", "ns-b/b", "ns-c/c"], "replicas": replicas}});
        let inventory = json!({"spec": {"feeds": listed}});
        let description = |home: &str, has: u64| {
            let mut api = feed("Deployment", "api");
            api["metadata"] = json!({"namespace": "shop", "name": "api"});
            api["spec"] = json!({"replicas": has});
            Arc::new(
                json!({"metadata": {"namespace": home}, "spec": {"raw": [BASE64.encode(api.to_string())]}}),
            )
        };
        // What a cluster has that is bound no more is to go, and never counts.
        let there = HOMES.into_iter().zip(has).chain([("ns-unbound", Some(2))]);
        let there: Vec<_> = there
            .filter_map(|(home, has)| Some(description(home, has?)))
            .collect();
        let (api, map) = (
            Feed::from_value(&feed("Deployment", "api")),
            Feed::from_value(&feed("ConfigMap", "x")),
        );
        let (template, plain) = (
            json!({"template": {"spec": {"replicas": 10}}}),
            json!({"template": {}}),
        );
        HOMES.map(|home| {
            let own: Vec<_> = there
                .iter()
                .filter(|it| meta::namespace(it) == home)
                .cloned()
                .collect();
            let situation = Situation {
                subscription: &subscription,
                inventory: Some(&inventory),
                namespace: home,
                own: &own,
                all: &|| there.iter().map(|it| Arc::new(Tally::of(it))).collect(),
                clusters: &|_| Vec::new(),
            };
            let division = division::of(Some(&subscription), Some(&inventory), home);
            let division = complete(
                &situation,
                &[(&api, &template), (&map, &plain)],
                &OwnKinds::default(),
                division,
            );
            assert!(division.share(&map).is_none(), "it has no replicas");
            division.share(&api).map(|share| share.replicas)
        })
    }

    #[test]
    fn what_nobody_divides_runs_its_full_count_nowhere() {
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
        for (case, strategy, has, listed, replicas, expected) in [
            (
                "dropped while they wait",
                "Dividing",
                [Some(4), Some(3), Some(3)],
                vec![web.clone()],
                &shares,
                [Some(4), Some(3), Some(3)],
            ),
            (
                "one comes back",
                "Dividing",
                [None, Some(3), Some(3)],
                vec![web.clone()],
                &shares,
                [Some(4), Some(3), Some(3)],
            ),
            (
                "all come back",
                "Dividing",
                [None; 3],
                vec![web.clone()],
                &shares,
                [Some(4), Some(3), Some(3)],
            ),
            (
                "one joins",
                "Dividing",
                [Some(5), Some(5), None],
                vec![web.clone()],
                &shares,
                [Some(5), Some(5), Some(0)],
            ),
            (
                "nothing is left to divide",
                "Dividing",
                [Some(4), Some(6), None],
                vec![map],
                &none,
                [Some(4), Some(6), Some(0)],
            ),
            (
                "no answer about a new one",
                "Dividing",
                [None; 3],
                vec![web.clone(), api.clone()],
                &shares,
                [Some(4), Some(3), Some(3)],
            ),
            (
                "nobody has a weight",
                "Dividing",
                [None; 3],
                vec![web, api],
                &none,
                [None; 3],
            ),
            (
                "whole objects",
                "Replication",
                [Some(4), None, None],
                vec![],
                &none,
                [None; 3],
            ),
        ] {
            assert_eq!(gets(strategy, has, &listed, replicas), expected, "{case}");
        }
    }

    #[test]
    fn what_other_clusters_had_is_taken_over_in_any_order() {
        for (has, expected) in [
            ([Some(2), Some(2), Some(2)], [4, 3, 3]),
            ([Some(0), Some(6), Some(1)], [3, 6, 1]),
            ([Some(2), None, None], [2, 4, 4]),
            ([Some(9), Some(1), Some(0)], [9, 1, 0]),
        ] {
            let expected = expected.map(Some);
            for done in 0..8 {
                let has = [0, 1, 2].map(|at| {
                    if done & (1 << at) == 0 {
                        has[at]
                    } else {
                        expected[at]
                    }
                });
                assert_eq!(gets("Dividing", has, &[], &json!({})), expected, "{has:?}");
            }
        }
    }
}

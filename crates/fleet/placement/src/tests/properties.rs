//! The properties that every strategy has.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::{Value, json};

use super::hub::{TestHub, dynamic, member, prefer, with_rules};

const ZONES: usize = 3;

fn zone(index: usize) -> Value {
    json!({"matchLabels": {"zone": index.to_string()}})
}

/// Any valid `dynamicDividing`.
fn details() -> impl Strategy<Value = Value> {
    let bounds = (prop::option::of(0_u32..4), prop::option::of(0_u32..4));
    (0..4, prop::option::of(1_u32..3), bounds, any::<bool>()).prop_map(|(kind, skew, (min, more), prefers)| {
        let when = if kind == 2 { "ScheduleAnyway" } else { "DoNotSchedule" };
        let spread = skew.filter(|_| kind > 1).map(|it| json!({"topologyKey": "zone", "maxSkew": it, "whenUnsatisfiable": when}));
        json!({
            "strategy": if kind == 0 { "Binpack" } else { "Spread" }, "topologySpreadConstraints": Vec::from_iter(spread),
            "minClusters": min, "maxClusters": more.map(|it| (min.unwrap_or(0) + it).max(1)),
            "preferredClusters": if prefers { json!([prefer("zone", "0", 9), prefer("size", "1", 2)]) } else { json!([]) },
        })
    })
}

/// Any strategy, with or without subgroups, which overlap.
fn spec() -> impl Strategy<Value = Value> {
    let strategy = prop_oneof![
        1 => Just(json!({})),
        3 => Just(json!({"schedulingStrategy": "Dividing"})),
        1 => Just(dynamic(&json!({}))),
        5 => details().prop_map(|it| dynamic(&it)),
    ];
    (strategy, prop::collection::vec((1_u32..20, 1_u32..3), ZONES + 1), prop::bool::weighted(0.3)).prop_map(
        |(mut spec, groups, by_subgroup)| {
            let subscribers = groups.iter().enumerate().map(|(index, (weight, size))| {
                let affinity = if index < ZONES { zone(index) } else { json!({"matchLabels": {"size": "1"}}) };
                json!({"clusterAffinity": affinity, "weight": weight, "subGroupStrategy": {"minClusters": size}})
            });
            spec["subscribers"] = subscribers.collect();
            spec["schedulingBySubGroup"] = by_subgroup.into();
            spec
        },
    )
}

/// A cluster in the form that [`member`] parses, without its name.
fn cluster() -> impl Strategy<Value = String> {
    (0_u32..15, 0..ZONES, 0..2, 0..3)
        .prop_map(|(room, zone, size, cost)| format!("{room} zone={zone} size={size} cost={cost}"))
}

/// A hub that has decided once.
fn hub() -> impl Strategy<Value = TestHub> {
    (
        spec(),
        prop::collection::vec(cluster(), 1..8),
        0_u32..40,
        any::<bool>(),
    )
        .prop_map(|(spec, clusters, total, scores)| {
            let mut hub = TestHub::new(&spec, &[], &[total]);
            hub.members = clusters
                .iter()
                .enumerate()
                .map(|(index, it)| member(&format!("m{index} {it}")))
                .collect();
            if scores {
                hub.config =
                    with_rules(&json!([{"name": "cost", "score": "-int(cluster.metadata.labels.cost)"}]))
                        .unwrap();
            }
            hub.decide();
            hub
        })
}

/// Checks the shares against the total, the capacities and the bounds, and that deciding again changes nothing.
fn check(hub: &mut TestHub) -> Result<(), TestCaseError> {
    let (shares, spec) = (hub.shares(0), hub.subscription["spec"].clone());
    if spec["schedulingStrategy"] == "Dividing" {
        prop_assert_eq!(shares.values().sum::<u32>() + hub.unscheduled, hub.totals[0]);
    }
    if spec["dividingScheduling"]["type"] == "Dynamic" {
        let sizes = hub
            .members
            .iter()
            .map(|it| (it.object["metadata"]["name"].as_str().unwrap(), it.size));
        let sizes = BTreeMap::from_iter(sizes);
        prop_assert!(
            shares.iter().all(|(name, share)| *share <= sizes[name.as_str()]),
            "{shares:?}"
        );
        let details = &spec["dividingScheduling"]["dynamicDividing"];
        let used = shares.values().filter(|it| **it > 0).count() as u64;
        prop_assert!(
            details["maxClusters"].as_u64().is_none_or(|max| used <= max),
            "{shares:?}"
        );
    }
    prop_assert!(!hub.decide(), "{shares:?} became {:?}", hub.shares(0));
    Ok(())
}

/// Scales to each total in turn, and checks that no share goes the other way.
fn scale(hub: &mut TestHub, totals: &[u32]) -> Result<(), TestCaseError> {
    for total in totals {
        let before = hub.shares(0);
        let grows = *total >= before.values().sum();
        hub.totals[0] = *total;
        hub.decide();
        let after = hub.shares(0);
        let is_monotone = |(name, share): (&String, &u32)| {
            if grows {
                after[name] >= *share
            } else {
                after[name] <= *share
            }
        };
        prop_assert!(before.iter().all(is_monotone), "{before:?} became {after:?}");
        check(hub)?;
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn shares_add_up_fit_and_scale_monotonically(mut hub in hub(), totals in prop::collection::vec(0_u32..40, 0..4)) {
        check(&mut hub)?;
        scale(&mut hub, &totals)?;
    }

    #[test]
    fn a_further_cluster_unbinds_none(mut hub in hub(), new in cluster(), sorts_first in any::<bool>()) {
        let before = hub.shares(0);
        hub.members.push(member(&format!("{} {new}", if sorts_first { "a" } else { "z" })));
        hub.decide();
        prop_assert!(before.keys().all(|it| hub.shares(0).contains_key(it)), "{before:?} became {:?}", hub.shares(0));
        check(&mut hub)?;
    }

    #[test]
    fn a_renamed_subscription_gets_the_same_binding(mut hub in hub(), new in cluster(), total in 0_u32..40) {
        hub.subscription["spec"]["feeds"][0]["kind"] = json!("StatefulSet");
        hub.decide();
        hub.members.push(member(&format!("a {new}")));
        hub.totals[0] = total;
        hub.decide();
        let before = hub.subscription["status"].clone();
        hub.rename();
        hub.decide();
        prop_assert_eq!(&hub.subscription["status"], &before);
        check(&mut hub)?;
    }

    #[test]
    fn the_order_of_the_inputs_does_not_matter(hub in hub(), rotation in 0_usize..8, total in 0_u32..40) {
        let mut hubs = [hub.clone(), hub];
        let other = &mut hubs[1];
        let rotation = rotation % other.members.len();
        other.members.rotate_left(rotation);
        other.members.reverse();
        other.subscription["spec"]["subscribers"].as_array_mut().unwrap().reverse();
        other.subscription["status"].take();
        other.decide();
        let [a, b] = hubs.map(|mut it| (it.shares(0), { it.totals[0] = total; it.place() }));
        prop_assert_eq!(a, b);
    }

    /// Only `maxClusters` and a hard topology constraint leave replicas unplaced while a cluster has room.
    #[test]
    fn places_all_that_the_constraints_allow(details in details(), clusters in prop::collection::vec(cluster(), 1..8), total in 0_u32..60) {
        let mut hub = TestHub::dynamic(&details, &[], &[total]);
        hub.members = clusters.iter().enumerate().map(|(index, it)| member(&format!("m{index} {it}"))).collect();
        hub.decide();
        let (shares, spread) = (Vec::from_iter(hub.shares(0).into_values()), &details["topologySpreadConstraints"][0]);
        if spread["whenUnsatisfiable"] == "DoNotSchedule" {
            let zone = |index: usize| hub.members[index].object["metadata"]["labels"]["zone"].as_str();
            let zones = BTreeSet::from_iter((0..shares.len()).map(zone));
            let sums = Vec::from_iter(zones.iter().map(|it| (0..shares.len()).filter(|index| zone(*index) == *it).map(|index| shares[index]).sum::<u32>()));
            let skew = sums.iter().max().unwrap() - sums.iter().min().unwrap();
            prop_assert!(u64::from(skew) <= spread["maxSkew"].as_u64().unwrap(), "{sums:?}");
        } else {
            let mut sizes = Vec::from_iter(hub.members.iter().map(|it| it.size).filter(|it| *it > 0));
            sizes.sort_unstable_by(|a, b| b.cmp(a));
            let bound = |field: &str, default| details[field].as_u64().map_or(default, |it| usize::try_from(it).unwrap());
            sizes.truncate(bound("maxClusters", usize::MAX));
            prop_assert_eq!(shares.iter().sum::<u32>(), total.min(sizes.iter().sum()));
            let min = bound("minClusters", 0).min(sizes.len()).min(total as usize);
            prop_assert!(shares.iter().filter(|it| **it > 0).count() >= min, "{shares:?}");
        }
    }

    /// Clusternet rounds down, and gives the rest to the heaviest clusters, in any order among equals.
    #[test]
    fn takes_over_clusternets_shares_and_scales_them(
        clusters in prop::collection::vec((1_u32..12, any::<u8>()), 1..9), total in 0_u32..40, totals in prop::collection::vec(0_u32..40, 0..5)
    ) {
        let subscriber = |(index, it): (usize, &(u32, u8))| json!({"clusterAffinity": zone(index), "weight": it.0});
        let subscribers = Vec::from_iter(clusters.iter().enumerate().map(subscriber));
        let mut hub = TestHub::new(&json!({"schedulingStrategy": "Dividing", "subscribers": subscribers}), &[], &[total]);
        hub.members = (0..clusters.len()).map(|index| member(&format!("m{index} 0 zone={index}"))).collect();
        let sum: u32 = clusters.iter().map(|it| it.0).sum();
        let mut shares = Vec::from_iter(clusters.iter().map(|it| it.0 * total / sum));
        let mut order = Vec::from_iter(0..clusters.len());
        order.sort_by_key(|it| std::cmp::Reverse(clusters[*it]));
        order[..(total - shares.iter().sum::<u32>()) as usize].iter().for_each(|it| shares[*it] += 1);
        let keys = Vec::from_iter((0..clusters.len()).map(|index| format!("ns/m{index}")));
        hub.subscription["status"] = json!({"bindingClusters": keys, "replicas": {"v1/D/f0": shares}, "specHash": 1});
        hub.decide();
        prop_assert_eq!(Vec::from_iter(hub.shares(0).into_values()), shares);
        prop_assert!(hub.subscription["status"]["weightsHash"].is_null());
        scale(&mut hub, &totals)?;
        // New weights are applied, whatever the shares were.
        hub.subscription["spec"]["subscribers"][0]["weight"] = json!(1_000_000);
        hub.decide();
        prop_assert_eq!(hub.shares(0)["m0"], hub.totals[0]);
        prop_assert!(hub.subscription["status"]["weightsHash"].is_null());
    }
}

//! Examples of subgroups, the fields of `dynamicDividing`, reservations, rescheduling and rules.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::hub::{TestHub, member, prefer, with_rules};
use crate::reservations::{self, Reservations};
use crate::rules::RuleCache;
use crate::workload::PodCounts;
use crate::{Obstacle, Subscription};

fn subgroups(groups: &[(&str, u32)]) -> Value {
    let group = |(key, size): &(&str, u32)| json!({"clusterAffinity": {"matchLabels": {*key: "1"}}, "subGroupStrategy": {"minClusters": size}});
    json!({"schedulingBySubGroup": true, "subscribers": Vec::from_iter(groups.iter().map(group))})
}

#[test]
fn remainders_of_many_applications_spread() {
    let mut sums = BTreeMap::<String, u32>::new();
    for index in 0..300 {
        let mut hub = TestHub::new(
            &json!({"schedulingStrategy": "Dividing"}),
            &["a 0", "b 0", "c 0"],
            &[1],
        );
        hub.subscription["spec"]["feeds"][0]["name"] = json!(format!("a{index}"));
        let first = hub.place();
        hub.shares(0)
            .into_iter()
            .for_each(|(name, share)| *sums.entry(name).or_default() += share);
        hub.members.push(member("d 0"));
        assert_eq!(
            hub.place(),
            format!("{first} d0"),
            "an equal cluster takes no replica"
        );
    }
    assert!(sums.values().all(|it| (80..=120).contains(it)), "{sums:?}");
}

#[test]
fn only_a_successor_inherits_a_binding() {
    let toleration = json!({"clusterTolerations": [{"operator": "Exists", "key": "x"}]});
    let everywhere =
        json!({"subscribers": [{"clusterAffinity": {}, "subGroupStrategy": {"minClusters": 1}}]});
    for (kind, edit, expected) in [
        ("PersistentVolumeClaim", json!({}), "b0"),
        ("StatefulSet", everywhere, "b0"),
        ("StatefulSet", subgroups(&[("us", 1)]), "c0"),
        ("StatefulSet", toleration, "a0"),
        ("Namespace", json!({}), "a0"),
    ] {
        let mut hub = TestHub::new(&subgroups(&[("eu", 1)]), &["b 0 eu=1", "c 0 us=1"], &[1]);
        hub.subscription["spec"]["feeds"][0]["kind"] = json!(kind);
        assert_eq!(hub.place(), "b0");
        hub.members.push(member("a 0 eu=1"));
        hub.rename();
        machinery::patch::merge_patch(&mut hub.subscription["spec"], &edit);
        assert_eq!(hub.place(), expected, "{kind} with {edit}");
    }
}

#[test]
fn a_cluster_that_enters_a_second_subgroup_displaces_none() {
    let mut hub = TestHub::new(
        &subgroups(&[("eu", 1), ("gpu", 1)]),
        &["a 0 eu=1", "b 0 gpu=1"],
        &[1],
    );
    assert_eq!(hub.place(), "a0 b0");
    hub.members[0] = member("a 0 eu=1 gpu=1");
    assert_eq!(hub.place(), "a0 b0");
    hub.subscription["spec"]["subscribers"][0]["subGroupStrategy"]["minClusters"] = json!(0);
    assert_eq!(hub.place(), "a0", "a smaller group does unbind");
}

#[test]
fn honors_the_fields_of_dynamic_dividing() {
    let members = ["a 4 site=dc zone=1", "b 2 site=dc zone=1", "c 20 zone=2", "d 10"];
    let (dc, zones) = (
        json!([prefer("site", "dc", 100)]),
        |when| json!([{"topologyKey": "zone", "maxSkew": 1, "whenUnsatisfiable": when}]),
    );
    for (details, totals, expected) in [
        (
            json!({"strategy": "Binpack"}),
            [5, 25, 18],
            ["a0 b0 c5 d0", "a0 b0 c20 d5", "a0 b0 c18 d0"],
        ),
        (
            json!({"preferredClusters": dc}),
            [3, 12, 6],
            ["a2 b1 c0 d0", "a4 b2 c4 d2", "a4 b2 c0 d0"],
        ),
        (
            json!({"strategy": "Binpack", "minClusters": 2}),
            [1, 9, 2],
            ["a0 b0 c1 d0", "a0 b0 c8 d1", "a0 b0 c1 d1"],
        ),
        (
            json!({"maxClusters": 2}),
            [6, 40, 3],
            ["a0 b0 c4 d2", "a0 b0 c20 d10", "a0 b0 c2 d1"],
        ),
        (
            json!({"maxClusters": 2, "preferredClusters": dc}),
            [10, 11, 4],
            ["a4 b0 c6 d0", "a4 b0 c7 d0", "a4 b0 c0 d0"],
        ),
        (
            json!({"topologySpreadConstraints": zones("DoNotSchedule")}),
            [6, 20, 6],
            ["a2 b1 c3 d0", "a4 b2 c7 d0", "a2 b1 c3 d0"],
        ),
        (
            json!({"topologySpreadConstraints": zones("ScheduleAnyway")}),
            [6, 30, 6],
            ["a2 b1 c3 d0", "a4 b2 c20 d4", "a2 b1 c3 d0"],
        ),
    ] {
        let mut hub = TestHub::dynamic(&details, &members, &[0]);
        let placed = totals.map(|total| {
            hub.totals[0] = total;
            hub.place()
        });
        assert_eq!(placed, expected, "{details}");
    }
}

#[test]
fn the_feeds_of_a_subscription_share_capacity_and_max_clusters() {
    let mut hub = TestHub::dynamic(&json!({}), &["a 4"], &[3, 3]);
    assert_eq!(
        hub.place(),
        "a3 | a1",
        "the second feed may need the room that the first has taken"
    );
    assert_eq!(hub.obstacles, [Obstacle::Reserved]);
    let mut hub = TestHub::dynamic(&json!({"maxClusters": 1}), &["a 9", "b 9"], &[3, 3]);
    assert_eq!(hub.place(), "a3 b0 | a3 b0");
    let details = json!({"maxClusters": 1, "preferredClusters": [prefer("site", "dc", 1)]});
    let mut hub = TestHub::dynamic(&details, &["a 4 site=dc", "b 9"], &[3, 3]);
    assert_eq!(hub.place(), "a0 b3 | a0 b3");
    hub.totals[0] = 12;
    hub.decide();
    assert_eq!(hub.obstacles, [Obstacle::Constrained]);
}

#[test]
fn new_bounds_move_replicas_only_where_they_fit() {
    let mut hub = TestHub::dynamic(&json!({}), &["a 4", "b 4", "c 4"], &[6]);
    assert_eq!(hub.place(), "a2 b2 c2");
    let mut set = |details: Value| {
        hub.subscription["spec"]["dividingScheduling"]["dynamicDividing"] = details;
        (hub.place(), hub.obstacles.clone())
    };
    let too_many = Obstacle::TooManyClusters { used: 2, max: 1 };
    assert_eq!(
        set(json!({"maxClusters": 1})),
        ("a0 b3 c3".to_owned(), vec![too_many])
    );
    assert_eq!(
        set(json!({"minClusters": 3})),
        ("a1 b2 c3".to_owned(), Vec::new())
    );
    let too_few = Obstacle::TooFewClusters {
        feed: "v1/D/f0".to_owned(),
        used: 3,
        min: 4,
    };
    assert_eq!(
        set(json!({"minClusters": 4})),
        ("a1 b2 c3".to_owned(), vec![too_few])
    );
}

/// Sets the pods that each cluster reports as created and as ready.
fn report(hub: &mut TestHub, counts: &[(&str, u32, u32)]) {
    let detail = |(id, all, ready): &(&str, u32, u32)| json!({"clusterId": id, "replicaStatus": {"replicas": all, "readyReplicas": ready}});
    let total = json!({"replicas": counts.iter().map(|it| it.1).sum::<u32>(), "readyReplicas": counts.iter().map(|it| it.2).sum::<u32>()});
    hub.subscription["status"]["aggregatedStatuses"] = json!([{"apiVersion": "v1", "kind": "D", "name": "f0",
        "feedStatusSummary": {"replicaStatus": total}, "feedStatusDetails": Vec::from_iter(counts.iter().map(detail))}]);
}

#[test]
fn a_reservation_lasts_until_it_is_reported_or_expires() {
    let (members, at) = (["a 4 site=dc", "b 4"], |seconds| {
        Timestamp::from_second(seconds).unwrap()
    });
    let mut first = TestHub::dynamic(&json!({"strategy": "Binpack"}), &members, &[3]);
    assert_eq!(first.place(), "a3 b0");
    first.subscription["status"]["reservedUntil"] = json!(at(300).to_string());
    let observe = |reservations: &mut Reservations, hub: &TestHub| {
        let subscription = Subscription::from_value(&hub.subscription).unwrap();
        reservations.observe((&subscription, &hub.inventory()), &hub.fleet(), at(0));
    };
    let second = |details: Value, reserved: reservations::Reserved| {
        let mut hub = TestHub {
            reserved,
            ..TestHub::dynamic(&details, &members, &[4])
        };
        (
            hub.place(),
            hub.obstacles.contains(&Obstacle::Reserved),
            hub.messages[0].contains("3 replica(s) of default/app"),
        )
    };
    let mut reservations = Reservations::default();
    observe(&mut reservations, &first);
    let before = reservations.version();
    assert_eq!(
        second(json!({}), reservations.since(before, at(299))),
        ("a1 b3".to_owned(), false, true)
    );
    assert_eq!(
        second(json!({}), reservations.since(before, at(300))),
        ("a2 b2".to_owned(), false, false)
    );
    let preferring = json!({"preferredClusters": [prefer("site", "dc", 1)]});
    assert_eq!(
        second(preferring, reservations.since(before, at(0))),
        ("a0 b0".to_owned(), true, true)
    );
    report(&mut first, &[("a", 3, 0)]);
    observe(&mut reservations, &first);
    assert!(reservations.since(reservations.version(), at(0)).is_empty());
    reservations.compact(|| Some(before));
    assert!(
        !reservations.since(before, at(0)).is_empty(),
        "an earlier prediction has not seen the pods"
    );
}

#[test]
fn unschedulable_replicas_move_once_and_only_on_request() {
    let mut hub = TestHub::dynamic(&json!({}), &["a 5", "b 5"], &[8]);
    assert_eq!(hub.place(), "a4 b4");
    report(&mut hub, &[("a", 4, 1), ("b", 4, 4)]);
    hub.members[0].pods = Some(PodCounts {
        scheduled: 1,
        unschedulable: 3,
    });
    assert_eq!(hub.place(), "a4 b4");
    hub.subscription["metadata"]["annotations"] = json!({fleet_api::annotations::RESCHEDULE: "true"});
    assert_eq!(hub.place(), "a3 b5");
    assert!(
        matches!(hub.obstacles[..], [Obstacle::Unschedulable { replicas: 2, .. }]),
        "{:?}",
        hub.obstacles
    );
    hub.members[1].size = 50;
    assert_eq!(hub.place(), "a1 b7");
    assert_eq!(
        hub.place(),
        "a1 b7",
        "the pods stay until their replacements are ready"
    );
    report(&mut hub, &[("a", 4, 1), ("b", 7, 4)]);
    hub.members[1].pods = Some(PodCounts {
        scheduled: 4,
        unschedulable: 3,
    });
    assert_eq!(
        hub.place(),
        "a1 b7",
        "they do not go back to a cluster that could not schedule them"
    );
}

#[test]
fn refuses_invalid_rules_with_their_position() {
    for (rule, expected) in [
        (
            json!({"name": "a", "filter": "cluster.metadata.name == "}),
            ".filter: ERROR: <input>:1:26",
        ),
        (
            json!({"name": "a", "filter": "true &&\n cluster.labels.x == ''"}),
            ".filter: ERROR: <input>:2:9: undefined field 'labels'",
        ),
        (
            json!({"name": "a", "score": "cluster.metadata.labels.cost"}),
            ".score: the result is of type string",
        ),
        (
            json!({"name": "a", "filter": "1"}),
            ".filter: the result is of type int, not bool",
        ),
        (
            json!({"name": "a", "filter": "true", "score": "1"}),
            ": needs either filter or score",
        ),
        (
            json!({"name": "a", "score": "1", "weight": 0}),
            ".weight: 0 is not",
        ),
        (json!({"name": "a", "fliter": "true"}), ".fliter: unknown field"),
        (json!({"filter": "true"}), ".name: "),
    ] {
        let error = with_rules(&json!([rule])).unwrap_err()[0].to_string();
        assert!(
            error.starts_with(&format!("profiles[0].pluginConfig[0].args.rules[0]{expected}")),
            "{error}"
        );
    }
}

#[test]
fn a_score_orders_only_clusters_that_are_not_bound() {
    let mut hub = TestHub::new(
        &subgroups(&[("eu", 1)]),
        &["a 0 eu=1 cost=9", "b 0 eu=1 cost=0.5", "c 0 eu=1"],
        &[1],
    );
    hub.config =
        with_rules(&json!([{"name": "cost", "score": "-double(cluster.metadata.labels.cost)", "weight": 2}]))
            .unwrap();
    assert_eq!(hub.place(), "b0");
    assert_eq!(hub.messages[1], "scores: TaintToleration 100 × 3, cost 100 × 2");
    assert!(
        hub.messages[2].ends_with("the rule cost fails: no such key: cost"),
        "{:?}",
        hub.messages
    );
    hub.members[0] = member("a 0 eu=1 cost=0");
    assert_eq!(hub.place(), "b0");
}

#[test]
fn a_filter_that_fails_unbinds_no_cluster() {
    let costly = "lists.range(2000).all(a, lists.range(2000).all(b, a + b >= 0))";
    let filter = format!(
        "subscription.metadata.namespace == 'default' && (cluster.metadata.labels.x == 'slow' ? {costly} : int(cluster.metadata.labels.x) > 0)"
    );
    for broken in ["", " x=text", " x=slow"] {
        let mut hub = TestHub::new(&json!({}), &["a 0 x=1", "b 0 x=1", "c 0 x=0"], &[1]);
        hub.config = with_rules(&json!([{"name": "x", "filter": filter}])).unwrap();
        assert_eq!(
            (hub.place(), &*hub.messages[2]),
            ("a0 b0".to_owned(), "the rule x is false")
        );
        (hub.members[1], hub.members[2]) = (member(&format!("b 0{broken}")), member(&format!("c 0{broken}")));
        assert_eq!(hub.place(), "a0 b0", "{broken}");
        assert!(
            matches!(hub.obstacles[..], [Obstacle::RuleFailed { clusters: 2, .. }]),
            "{:?}",
            hub.obstacles
        );
        (hub.members[1], hub.members[2]) = (member("b 0 x=0"), member("c 0 x=0"));
        assert_eq!(hub.place(), "a0");
    }
}

#[test]
fn a_relabel_evaluates_the_rules_for_that_cluster_only() {
    let mut hub = TestHub::new(&json!({}), &["a 0 x=1", "b 0 x=1", "c 0 x=1"], &[1]);
    let filter = "cluster.metadata.labels.x == subscription.metadata.labels.x";
    hub.config = with_rules(&json!([{"name": "x", "filter": filter}])).unwrap();
    hub.subscription["metadata"]["labels"] = json!({"x": "1"});
    let (mut fleet, cache) = (hub.fleet(), RuleCache::default());
    hub.decide_with(&fleet, Some(&cache));
    fleet.put(hub.config.cluster(&member("b 0 x=2").object).unwrap());
    hub.decide_with(&fleet, Some(&cache));
    assert_eq!((cache.evaluated(), hub.shares(0).len()), (4, 2));
    hub.subscription["metadata"]["labels"] = json!({"x": "2"});
    hub.decide_with(&fleet, Some(&cache));
    assert_eq!((cache.evaluated(), hub.shares(0).len()), (7, 1));
}

#[test]
fn a_smaller_subgroup_keeps_the_clusters_that_were_bound_first() {
    for names in [["a", "b", "c"], ["c", "b", "a"], ["b", "c", "a"]] {
        let mut hub = TestHub::new(&subgroups(&[("eu", 1)]), &[], &[1]);
        let resize = |hub: &mut TestHub, size: usize| {
            hub.subscription["spec"]["subscribers"][0]["subGroupStrategy"]["minClusters"] = json!(size);
            hub.place()
        };
        let grown = [0, 1, 2].map(|index| {
            hub.members.push(member(&format!("{} 0 eu=1", names[index])));
            resize(&mut hub, index + 1)
        });
        assert_eq!(
            [resize(&mut hub, 2), resize(&mut hub, 1)],
            [grown[1].clone(), grown[0].clone()]
        );
    }
}

#[test]
fn a_subgroup_fails_over_to_a_standby_and_keeps_both() {
    for (kind, afterwards) in [("Static", "a2 b2"), ("Dynamic", "a0 b4")] {
        let mut spec = subgroups(&[("eu", 1)]);
        spec["subscribers"][0]["weight"] = json!(1);
        (spec["schedulingStrategy"], spec["dividingScheduling"]) = (json!("Dividing"), json!({"type": kind}));
        let mut hub = TestHub::new(&spec, &["a 9 eu=1", "b 9 eu=1", "c 9 eu=1"], &[4]);
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "name": "data"});
        hub.subscription["spec"]["feeds"]
            .as_array_mut()
            .unwrap()
            .push(claim);
        assert_eq!(hub.place(), "a4");
        hub.members[0].object["spec"]["taints"] =
            json!([{"key": fleet_api::reasons::TAINT_UNSCHEDULABLE, "effect": "NoSchedule"}]);
        assert_eq!([hub.place(), hub.place()], ["a0 b4"; 2], "{kind}");
        hub.members[0].object["spec"]["taints"].take();
        assert_eq!([hub.place(), hub.place()], [afterwards; 2], "{kind}");
        hub.members.remove(0);
        assert_eq!(hub.place(), "b4", "{kind}");
        assert!(hub.subscription["status"]["standbyClusters"].is_null());
    }
}

#[test]
fn replicas_go_where_they_run_already_and_a_subgroup_where_they_fit() {
    let mut by_group = subgroups(&[("eu", 1)]);
    machinery::patch::merge_patch(&mut by_group, &super::hub::dynamic(&json!({})));
    let members = ["a 1 eu=1", "b 9 eu=1", "c 0 eu=1"];
    assert_eq!(TestHub::new(&by_group, &members, &[3]).place(), "b3");
    for (spec, expected) in [(by_group, "c3"), (super::hub::dynamic(&json!({})), "a0 b0 c3")] {
        let mut hub = TestHub::new(&spec, &members, &[3]);
        hub.members[2].pods = Some(PodCounts {
            scheduled: 3,
            unschedulable: 0,
        });
        assert_eq!(hub.place(), expected);
    }
}

#[test]
fn a_scale_down_first_empties_the_clusters_that_no_longer_match() {
    let mut hub = TestHub::dynamic(&json!({}), &["a 9 eu=1", "b 9", "c 9 eu=1"], &[9]);
    assert_eq!(hub.place(), "a3 b3 c3");
    hub.subscription["spec"]["subscribers"][0]["clusterAffinity"] = json!({"matchLabels": {"eu": "1"}});
    hub.totals[0] = 4;
    assert_eq!(hub.place(), "a2 b0 c2");
}

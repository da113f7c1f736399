//! Tests of the complete scheduling cycle.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::bind::status_patch;
use crate::config::Config;
use crate::decision::Tolerance;
use crate::fleet::Fleet;
use crate::model::Subscription;

/// Parses `name label=value … !key=value:Effect …` into a cluster in the namespace `ns-<name>`.
fn cluster(text: &str) -> Cluster {
    let mut words = text.split(' ');
    let name = words.next().unwrap();
    let (mut labels, mut taints) = (serde_json::Map::new(), Vec::new());
    for word in words {
        if let Some(taint) = word.strip_prefix('!') {
            let (pair, effect) = taint.split_once(':').unwrap();
            let (key, value) = pair.split_once('=').unwrap();
            taints.push(json!({"key": key, "value": value, "effect": effect}));
        } else {
            let (key, value) = word.split_once('=').unwrap();
            labels.insert(key.into(), json!(value));
        }
    }
    let object = json!({
        "metadata": {"namespace": format!("ns-{name}"), "name": name, "labels": labels}, "spec": {"taints": taints},
    });
    Cluster::from_value(&object).unwrap()
}

fn fleet(clusters: &[&str]) -> Fleet {
    clusters.iter().map(|text| cluster(text)).collect()
}

/// Leaks a value so that it lives for the rest of the test.
fn leak<T>(value: T) -> &'static T {
    Box::leak(Box::new(value))
}

fn decision(spec: Value, clusters: &[&str], inventory: Option<&Inventory>) -> Placement<'static> {
    let subscription = Subscription::from_value(&json!({"metadata": {"name": "s"}, "spec": spec})).unwrap();
    let profile = leak(Config::default()).profile("default").unwrap();
    place(&Snapshot {
        inventory: inventory.map(|inventory| leak(inventory.clone())),
        ..Snapshot::new(leak(subscription), leak(fleet(clusters)), profile)
    })
}

fn bound(spec: Value, clusters: &[&str]) -> String {
    match decision(spec, clusters, None).decision {
        Decision::Bind { binding, .. } => binding
            .clusters()
            .iter()
            .map(|key| key.name.clone())
            .collect::<Vec<_>>()
            .join(" "),
        Decision::Predict(clusters) => format!("asks {} cluster(s)", clusters.len()),
        Decision::Unschedulable { error, .. } => error.to_string(),
        Decision::Waiting(waiting) => format!("waiting for {waiting:?}"),
        Decision::Failed(failure) => failure.to_string(),
    }
}

/// The taint that the controllers put on an unready cluster.
const NOT_READY: &str = "!clusters.clusternet.io/unschedulable=ClusterStatusUnknown:NoSchedule";

/// Replicates to the clusters with a label, given the current binding. Returns the bound clusters, and those that stay
/// bound although they are not ready.
fn replicated(current: &[&str], clusters: &[&str]) -> (String, String) {
    let bound: Vec<String> = current.iter().map(|name| format!("ns-{name}/{name}")).collect();
    let subscription = Subscription::from_value(&json!({
        "spec": {"subscribers": [{"clusterAffinity": selector("a=1")}]}, "status": {"bindingClusters": bound},
    }))
    .unwrap();
    let clusters = fleet(clusters);
    let config = Config::default();
    let profile = config.profile("default").unwrap();
    let placement = place(&Snapshot::new(&subscription, &clusters, profile));
    let names = |keys: Vec<&ClusterKey>| {
        let names: Vec<&str> = keys.into_iter().map(|key| key.name.as_str()).collect();
        names.join(" ")
    };
    let kept = placement.verdicts.iter().filter(|(_, verdict)| {
        matches!(verdict, Verdict::Feasible { kept_despite: Some(taint), .. } if taint.is_not_ready())
    });
    let kept = names(kept.map(|(key, _)| key).collect());
    let Decision::Bind { binding, .. } = &placement.decision else {
        panic!("expected a binding: {:?}", placement.decision);
    };
    (names(binding.clusters().to_vec()), kept)
}

/// At these sizes, Clusternet splits a fleet into chunks of 3, 2 and 1 for its workers. Tombolo does not split it; the
/// observable behaviour of both is that each cluster is evaluated once.
#[test]
fn evaluates_each_cluster_once() {
    for count in [32, 16, 1, 0] {
        let names: Vec<String> = (0..count).map(|index| format!("m{index:02}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let placement = decision(json!({"subscribers": [{"clusterAffinity": {}}]}), &names, None);
        let evaluated = placement.verdicts.keys().map(|key| key.name.as_str());
        assert_eq!(evaluated.collect::<Vec<_>>(), names);
    }
}

/// In a large fleet, weights divide among a sample whose starting offset changes with each decision.
#[test]
fn static_dividing_keeps_a_stable_sample() {
    let names: Vec<String> = (0..300).map(|index| format!("m{index:03}")).collect();
    let feed =
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "desiredReplicas": 1_000});
    let inventory = Inventory::from_value(&json!({"spec": {"feeds": [feed]}}));
    let mut object = json!({"spec": {"schedulingStrategy": "Dividing", "feeds": [feed],
        "subscribers": [{"clusterAffinity": {}, "weight": 1}]}});
    let config = Config::default();
    let mut decide = |start: usize, evicted: &str| {
        let subscription = Subscription::from_value(&object).unwrap();
        let clusters = names.iter().map(|name| {
            let taint = if name == evicted { " !k=v:NoExecute" } else { "" };
            cluster(&format!("{name}{taint}"))
        });
        let clusters: Fleet = clusters.collect();
        let placement = place(&Snapshot {
            inventory: Some(&inventory),
            start,
            ..Snapshot::new(&subscription, &clusters, config.profile("default").unwrap())
        });
        let Decision::Bind { binding, .. } = &placement.decision else {
            panic!("{:?}", placement.decision);
        };
        if let Some(patch) = status_patch(&object["status"], binding) {
            machinery::patch::merge_patch(&mut object, &patch);
        }
        let bound = object["status"]["bindingClusters"].as_array().unwrap().iter();
        bound.cloned().collect::<Vec<_>>()
    };
    let first = decide(7, "");
    assert!(first.len() < names.len(), "{}", first.len());
    assert_eq!(decide(150, ""), first);
    let gone = first[3].as_str().unwrap().split_once('/').unwrap().1;
    let second = decide(290, gone);
    assert_eq!(second.len(), first.len());
    assert_eq!(second.iter().filter(|it| !first.contains(it)).count(), 1);
}

#[test]
fn an_unready_cluster_stays_bound_but_is_not_newly_bound() {
    let (not_ready, user) = (format!("m1 a=1 {NOT_READY}"), "!k=v:NoSchedule");
    let tainted = format!("{not_ready} {user}");
    let evicted = format!("{not_ready} !k=v:NoExecute");
    let unselected = format!("m1 a=2 {NOT_READY}");
    let same_key = "m1 a=1 !clusters.clusternet.io/unschedulable=x:NoExecute";
    type Row<'a> = (&'a str, &'a [&'a str], &'a [&'a str], (&'a str, &'a str));
    let table: [Row<'_>; 8] = [
        (
            "bound stays",
            &["m1", "m2"],
            &[&not_ready, "m2 a=1"],
            ("m1 m2", "m1"),
        ),
        ("all unready", &["m1"], &[&not_ready], ("m1", "m1")),
        ("not newly bound", &["m2"], &[&not_ready, "m2 a=1"], ("m2", "")),
        ("a user's taint", &["m1", "m2"], &[&tainted, "m2 a=1"], ("m2", "")),
        (
            "a user's eviction",
            &["m1", "m2"],
            &[&evicted, "m2 a=1"],
            ("m2", ""),
        ),
        (
            "the key with NoExecute",
            &["m1", "m2"],
            &[same_key, "m2 a=1"],
            ("m2", ""),
        ),
        ("unselected", &["m1", "m2"], &[&unselected, "m2 a=1"], ("m2", "")),
        ("ready again", &["m1"], &["m1 a=1"], ("m1", "")),
    ];
    for (row, current, clusters, expected) in table {
        let (bound, kept) = replicated(current, clusters);
        assert_eq!((bound.as_str(), kept.as_str()), expected, "{row}");
    }
}

#[test]
fn dividing_moves_replicas_away_from_an_outage() {
    let feeds = json!([{"kind": "D", "apiVersion": "v1", "name": "x", "desiredReplicas": 6}]);
    let subscription = Subscription::from_value(&json!({
        "spec": {"schedulingStrategy": "Dividing", "feeds": feeds,
            "subscribers": [{"clusterAffinity": selector("a=1"), "weight": 1}]},
        "status": {"bindingClusters": ["ns-m1/m1", "ns-m2/m2"]},
    }))
    .unwrap();
    let config = Config::default();
    let not_ready = format!("m1 a=1 {NOT_READY}");
    let profile = config.profile("default").unwrap();
    let clusters = fleet(&[&not_ready, "m2 a=1"]);
    let inventory = Inventory::from_value(&json!({"spec": {"feeds": feeds}}));
    let placement = place(&Snapshot {
        inventory: Some(&inventory),
        ..Snapshot::new(&subscription, &clusters, profile)
    });
    let Decision::Bind { binding, .. } = placement.decision else {
        panic!("expected a binding")
    };
    assert_eq!(binding.clusters(), [&ClusterKey::new("ns-m2", "m2")]);
    assert_eq!(binding.replicas()["v1/D/x"], [6]);
}

fn selector(label: &str) -> Value {
    let (key, value) = label.split_once('=').unwrap();
    json!({"matchLabels": {key: value}})
}

#[test]
fn replicates_to_every_feasible_cluster() {
    let spec =
        json!({"subscribers": [{"clusterAffinity": selector("a=1")}, {"clusterAffinity": selector("b=1")}]});
    assert_eq!(
        bound(spec.clone(), &["m2 b=1", "m1 a=1", "m3 a=1 b=1", "m4 c=1"]),
        "m1 m2 m3"
    );
    assert_eq!(
        bound(spec, &[]),
        "no clusters available to schedule subscriptions"
    );
    assert_eq!(
        bound(
            json!({"subscribers": [{"clusterAffinity": {}}]}),
            &["m1", "m2 a=1"]
        ),
        "m1 m2"
    );
}

#[test]
fn reports_why_no_cluster_fits() {
    let spec = json!({"subscribers": [{"clusterAffinity": selector("a=1")}]});
    assert_eq!(
        bound(
            spec,
            &[
                "m1 a=1 !k=v:NoSchedule",
                "m2 a=1 !k=v:NoExecute",
                "m3",
                "m4 a=1 !x=y:NoSchedule"
            ]
        ),
        "0/4 clusters are available: 1 cluster(s) didn't match any subscriber's clusterAffinity, \
         1 cluster(s) had taint {x: y}, that the subscription didn't tolerate, \
         2 cluster(s) had taint {k: v}, that the subscription didn't tolerate."
    );
}

#[test]
fn keeps_existing_clusters_when_nothing_fits() {
    let subscription = Subscription::from_value(&json!({
        "spec": {"subscribers": [{"clusterAffinity": selector("a=1")}]},
        "status": {"bindingClusters": ["ns-gone/gone", "ns-m1/m1"], "replicas": {"x": [3, 4], "y": []}, "specHash": 5},
    }))
    .unwrap();
    let subscription = leak(subscription);
    let profile = leak(Config::default()).profile("default").unwrap();
    let decide = |clusters: &[&str]| {
        let snapshot = Snapshot::new(subscription, leak(fleet(clusters)), profile);
        let Decision::Unschedulable { kept, .. } = place(&snapshot).decision else {
            panic!("expected Unschedulable");
        };
        kept
    };
    assert_eq!(decide(&["m1", "gone"]), None);
    assert_eq!(decide(&[]).unwrap().clusters(), [] as [&ClusterKey; 0]);
    let kept = decide(&["m1"]).unwrap();
    assert_eq!(kept.clusters(), [&ClusterKey::new("ns-m1", "m1")]);
    assert_eq!(
        (kept.replicas()["x"].as_slice(), kept.replicas()["y"].as_slice()),
        ([4].as_slice(), [].as_slice())
    );
}

#[test]
fn takes_the_best_of_each_subgroup_once() {
    let group = |label: &str, min: u32| json!({"clusterAffinity": selector(label), "subGroupStrategy": {"minClusters": min}});
    let clusters = [
        "c1 city=beijing",
        "c2 city=beijing !p=q:PreferNoSchedule",
        "c3 city=shanghai !p=q:PreferNoSchedule !r=s:PreferNoSchedule",
    ];
    let spec = |groups: &[Value]| json!({"schedulingBySubGroup": true, "subscribers": groups});
    assert_eq!(
        bound(
            spec(&[group("city=beijing", 1), group("city=shanghai", 1)]),
            &clusters
        ),
        "c1 c3"
    );
    assert_eq!(
        bound(
            spec(&[group("city=beijing", 9), group("city=beijing", 1)]),
            &clusters
        ),
        "c1 c2",
        "no duplicates"
    );
    assert_eq!(
        bound(spec(&[group("city=beijing", 0)]), &clusters),
        "no subgroup selects any of the 2 feasible cluster(s): raise subGroupStrategy.minClusters"
    );
    assert_eq!(
        bound(spec(&[json!({"clusterAffinity": {}})]), &clusters),
        "spec.subscribers[0].subGroupStrategy is required while spec.schedulingBySubGroup is true"
    );
}

#[test]
fn divides_by_the_weights_of_all_matching_subscribers() {
    let all = ["member1 a=1", "member2 b=2", "member3 a=1 b=1"];
    type Row<'a> = (&'a str, &'a [&'a str], &'a [(&'a str, u32)], &'a [u32]);
    let table: [Row<'_>; 4] = [
        ("one cluster", &all[..1], &[("a=1", 1)], &[12]),
        ("two groups", &all[..2], &[("a=1", 1), ("b=2", 2)], &[4, 8]),
        (
            "two clusters in a group",
            &all,
            &[("a=1", 1), ("b=2", 2)],
            &[3, 6, 3],
        ),
        (
            "zero weight and overlapping groups",
            &all,
            &[("a=1", 1), ("b=2", 0), ("b=1", 2)],
            &[3, 0, 9],
        ),
    ];
    let feeds = json!([{"kind": "D", "apiVersion": "v1", "name": "x"}, {"kind": "D", "apiVersion": "v1", "name": "y"},
                       {"kind": "S", "apiVersion": "v1", "name": "x"}]);
    let mut with_replicas = feeds.clone();
    with_replicas[0]["desiredReplicas"] = json!(12);
    with_replicas[1]["desiredReplicas"] = json!(12);
    let inventory = Inventory::from_value(&json!({"spec": {"feeds": with_replicas}}));
    for (row, clusters, subscribers, expected) in table {
        let subscribers: Vec<Value> = subscribers
            .iter()
            .map(|(label, weight)| json!({"clusterAffinity": selector(label), "weight": weight}))
            .collect();
        let spec = json!({"schedulingStrategy": "Dividing", "subscribers": subscribers, "feeds": feeds});
        assert_eq!(
            decision(spec.clone(), clusters, None).decision,
            Decision::Waiting(Waiting::Inventory),
            "{row}"
        );
        let Decision::Bind { binding, .. } = decision(spec, clusters, Some(&inventory)).decision else {
            panic!("{row}")
        };
        assert_eq!(binding.replicas()["v1/D/x"], expected, "{row}");
        assert_eq!(binding.replicas()["v1/D/y"], expected, "{row}");
        assert_eq!(binding.replicas()["v1/S/x"], [] as [u32; 0], "{row}");
    }
}

#[test]
fn reports_when_no_cluster_has_a_weight() {
    let feeds = json!([{"kind": "D", "apiVersion": "v1", "name": "x"}]);
    let clusters = ["member1 a=1", "member2 b=2"];
    // Each subscriber's selector and weight, the desired replicas, and whether a warning is expected.
    type Row<'a> = (&'a [(&'a str, u32)], Option<u32>, bool);
    let rows: [Row<'_>; 4] = [
        (&[("a=1", 0), ("b=2", 0)], Some(3), true),
        (&[("a=1", 0), ("b=2", 1)], Some(3), false),
        // The subscriber with a weight selects no cluster.
        (&[("a=1", 0), ("c=3", 5)], Some(3), true),
        (&[("a=1", 0), ("b=2", 0)], None, false),
    ];
    for (subscribers, desired, expected) in rows {
        let subscribers: Vec<Value> = subscribers
            .iter()
            .map(|(label, weight)| json!({"clusterAffinity": selector(label), "weight": weight}))
            .collect();
        let spec = json!({"schedulingStrategy": "Dividing", "subscribers": subscribers, "feeds": feeds});
        let mut with_replicas = feeds.clone();
        if let Some(desired) = desired {
            with_replicas[0]["desiredReplicas"] = json!(desired);
        }
        let inventory = Inventory::from_value(&json!({"spec": {"feeds": with_replicas}}));
        let Decision::Bind {
            binding,
            is_undivided,
            ..
        } = decision(spec, &clusters, Some(&inventory)).decision
        else {
            panic!("{subscribers:?}")
        };
        assert_eq!(is_undivided, expected, "{subscribers:?}");
        if expected {
            assert!(binding.replicas().is_empty(), "replicas are not divided");
        }
    }
}

/// A fleet whose replicas are divided by capacity.
struct DynamicFleet {
    /// In the format that [`cluster`] parses.
    clusters: Vec<String>,
    /// Each cluster's prediction. Querying a cluster that is not listed fails the test.
    capacity: BTreeMap<&'static str, Result<u32, &'static str>>,
    status: Value,
    desired: Option<u32>,
    tolerance: Tolerance,
    /// `Dynamic` or `Static`.
    kind: &'static str,
}

impl DynamicFleet {
    fn new(clusters: &[&str], capacity: &[(&'static str, Result<u32, &'static str>)]) -> Self {
        Self {
            clusters: clusters.iter().map(|text| format!("{text} a=1")).collect(),
            capacity: capacity.iter().copied().collect(),
            status: Value::Null,
            desired: Some(6),
            tolerance: Tolerance::None,
            kind: "Dynamic",
        }
    }

    /// Adds a label or taints to a cluster, or removes the cluster if `mark` is empty.
    fn mark_cluster(&mut self, index: usize, mark: &str) {
        let old = self.clusters.remove(index);
        let name = old.split(' ').next().unwrap();
        if !mark.is_empty() {
            self.clusters.insert(index, format!("{name} a=1 {mark}"));
        }
    }

    /// Schedules, stores the binding, and returns it as `m1=3 m2=3` with any unscheduled replicas.
    fn place(&mut self) -> String {
        let feeds = json!([
            {"kind": "D", "apiVersion": "v1", "name": "x", "desiredReplicas": self.desired},
            {"kind": "S", "apiVersion": "v1", "name": "x"},
        ]);
        let object = json!({"status": self.status, "spec": {"schedulingStrategy": "Dividing", "feeds": feeds,
            "dividingScheduling": {"type": self.kind}, "subscribers": [{"clusterAffinity": selector("a=1"), "weight": 1}]}});
        let subscription = Subscription::from_value(&object).unwrap();
        let inventory = Inventory::from_value(&json!({"spec": {"feeds": feeds}}));
        let clusters = self.clusters.iter().map(|text| cluster(text)).collect();
        let config = Config::default();
        let snapshot = Snapshot {
            inventory: Some(&inventory),
            tolerance: self.tolerance,
            ..Snapshot::new(&subscription, &clusters, config.profile("default").unwrap())
        };
        let first = place(&snapshot).decision;
        let decision = match &first {
            Decision::Predict(requested) => {
                let prediction = |key: &&ClusterKey| {
                    let capacity =
                        self.capacity[key.name.as_str()].map(|capacity| vec![Some(capacity.into()), None]);
                    (ClusterKey::clone(key), capacity.map_err(str::to_owned))
                };
                place(&Snapshot {
                    predictions: leak(requested.iter().map(prediction).collect()),
                    ..snapshot
                })
                .decision
            }
            Decision::Bind { .. }
            | Decision::Unschedulable { .. }
            | Decision::Waiting(_)
            | Decision::Failed(_) => first,
        };
        let (binding, unscheduled) = match decision {
            Decision::Bind {
                binding, unscheduled, ..
            } => (binding, unscheduled),
            Decision::Failed(failure) => return failure.to_string(),
            Decision::Predict(_) | Decision::Unschedulable { .. } | Decision::Waiting(_) => {
                panic!("expected a binding or a failure")
            }
        };
        if let Some(patch) = status_patch(&self.status, &binding) {
            machinery::patch::merge_patch(&mut self.status, &patch["status"]);
        }
        assert_eq!(binding.replicas()["v1/S/x"], [] as [u32; 0]);
        let names = binding.clusters().iter().map(|key| key.name.as_str());
        let replicas = binding.replicas()["v1/D/x"].iter();
        let mut words: Vec<String> = if self.desired.is_some() {
            names
                .zip(replicas)
                .map(|(name, n)| format!("{name}={n}"))
                .collect()
        } else {
            names.map(str::to_owned).collect()
        };
        words.extend(
            unscheduled
                .values()
                .map(|unscheduled| format!("short {unscheduled}")),
        );
        words.join(" ")
    }
}

#[test]
fn divides_by_capacity_and_keeps_existing_replicas() {
    let mut fleet = DynamicFleet::new(&["m1", "m2"], &[("m1", Ok(2)), ("m2", Ok(4))]);
    assert_eq!(fleet.place(), "m1=2 m2=4");
    fleet.capacity.clear();
    assert_eq!(
        fleet.place(),
        "m1=2 m2=4",
        "no predictions are needed while no replica is missing"
    );
    fleet.clusters.push("m3 a=1".to_owned());
    assert_eq!(
        fleet.place(),
        "m1=2 m2=4",
        "a new cluster takes no replicas from the others"
    );
    fleet.capacity = BTreeMap::from([("m1", Ok(1)), ("m2", Ok(1)), ("m3", Ok(9))]);
    fleet.desired = Some(8);
    assert_eq!(fleet.place(), "m1=2 m2=4 m3=2");
    fleet.desired = Some(4);
    assert_eq!(fleet.place(), "m1=1 m2=2 m3=1");
    fleet.clusters[1] = "m2 a=2".to_owned();
    assert_eq!(
        fleet.place(),
        "m1=1 m2=2 m3=1",
        "a cluster that no longer matches keeps its replicas"
    );
}

#[test]
fn moves_replicas_away_from_clusters_that_are_lost() {
    let lost = |mark: &str| {
        let mut fleet = DynamicFleet::new(&["m1", "m2"], &[("m1", Ok(9)), ("m2", Ok(9))]);
        assert_eq!(fleet.place(), "m1=3 m2=3");
        fleet.mark_cluster(1, mark);
        fleet.place()
    };
    for (row, mark, expected) in [
        ("gone", "", "m1=6"),
        ("unready, keeps undivided feeds", NOT_READY, "m1=6 m2=0"),
        ("evicted by a user", "!k=v:NoExecute", "m1=6"),
        ("tainted by a user", "!k=v:NoSchedule", "m1=3 m2=3"),
    ] {
        assert_eq!(lost(mark), expected, "{row}");
    }
}

#[test]
fn an_unready_cluster_loses_only_replicas_that_fit_elsewhere() {
    let not_ready_and_tainted = format!("{NOT_READY} !k=v:NoSchedule");
    let not_ready_and_evicted = format!("{NOT_READY} !k=v:NoExecute");
    for (row, mark, capacity, desired, expected) in [
        ("all fit", NOT_READY, 9, 6, "m1=6 m2=0"),
        ("none fit", NOT_READY, 0, 6, "m1=3 m2=3 short 3"),
        ("some fit", NOT_READY, 2, 6, "m1=5 m2=1 short 1"),
        (
            "also tainted by a user",
            &not_ready_and_tainted,
            0,
            6,
            "m1=3 m2=3 short 3",
        ),
        (
            "also evicted by a user",
            &not_ready_and_evicted,
            0,
            6,
            "m1=3 short 3",
        ),
        ("evicted by a user", "!k=v:NoExecute", 0, 6, "m1=3 short 3"),
        ("gone", "", 0, 6, "m1=3 short 3"),
        ("scaled down", NOT_READY, 0, 4, "m1=3 m2=1 short 1"),
        ("scaled down to the rest", NOT_READY, 0, 3, "m1=3 m2=0"),
        ("scaled up", NOT_READY, 0, 9, "m1=3 m2=3 short 6"),
    ] {
        let mut fleet = DynamicFleet::new(&["m1", "m2"], &[("m1", Ok(9)), ("m2", Ok(9))]);
        assert_eq!(fleet.place(), "m1=3 m2=3");
        fleet.mark_cluster(1, mark);
        fleet.capacity = BTreeMap::from([("m1", Ok(capacity))]);
        fleet.desired = Some(desired);
        assert_eq!(fleet.place(), expected, "{row}");
        fleet.capacity = BTreeMap::from([("m1", Ok(0))]);
        assert_eq!(fleet.place(), expected, "{row}: second decision");
    }
    let mut fleet = DynamicFleet::new(&["m1", "m2"], &[("m1", Ok(9)), ("m2", Ok(0))]);
    assert_eq!(fleet.place(), "m1=6 m2=0");
    fleet.mark_cluster(0, NOT_READY);
    assert_eq!(fleet.place(), "m1=6 m2=0 short 6", "the last copy stays");
    fleet.capacity = BTreeMap::from([("m2", Ok(2))]);
    assert_eq!(fleet.place(), "m1=4 m2=2 short 4", "moves as capacity frees up");
    fleet.mark_cluster(0, "");
    fleet.clusters.insert(0, "m1 a=1".to_owned());
    assert_eq!(fleet.place(), "m1=4 m2=2", "a recovered cluster keeps the rest");
}

#[test]
fn undivided_feeds_go_to_all_feasible_clusters() {
    for kind in ["Static", "Dynamic"] {
        let mut fleet = DynamicFleet::new(&["m1", "m2"], &[]);
        fleet.desired = None;
        fleet.kind = kind;
        assert_eq!(fleet.place(), "m1 m2", "{kind}");
        for (row, mark, expected) in [
            ("unready", NOT_READY, "m1 m2"),
            ("restored", "b=1", "m1 m2"),
            ("evicted", "!k=v:NoExecute", "m1"),
            ("restored", "b=1", "m1 m2"),
            ("tainted", "!k=v:NoSchedule", "m1"),
            ("untainted, unready", NOT_READY, "m1"),
            ("restored", "b=1", "m1 m2"),
            ("unselected", "a=2", "m1"),
            ("restored", "b=1", "m1 m2"),
            ("gone", "", "m1"),
        ] {
            fleet.mark_cluster(1, mark);
            assert_eq!(fleet.place(), expected, "{kind}: {row}");
        }
        fleet.clusters.push("m3 a=1".to_owned());
        assert_eq!(fleet.place(), "m1 m3", "{kind}: a new cluster is bound");
    }
}

#[test]
fn reports_unscheduled_replicas() {
    let mut fleet = DynamicFleet::new(&["m1", "m2"], &[("m1", Ok(1)), ("m2", Ok(0))]);
    assert_eq!(fleet.place(), "m1=1 m2=0 short 5");
    fleet.capacity = BTreeMap::from([("m1", Ok(0)), ("m2", Ok(9))]);
    assert_eq!(fleet.place(), "m1=1 m2=5");
    // An undivided feed needs no capacity and goes to all clusters.
    let mut undivided = DynamicFleet::new(&["m1", "m2"], &[]);
    undivided.desired = None;
    assert_eq!(undivided.place(), "m1 m2");
}

#[test]
fn tolerates_the_configured_prediction_failures() {
    let names: Vec<String> = (0..10).map(|n| format!("m{n}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut fleet = DynamicFleet::new(&names, &[]);
    let failed = "cannot get the free capacity of 1 of 10 cluster(s) (limit 0): ns-m0/m0: it is asleep";
    for (tolerance, failing, expected) in [
        (Tolerance::None, 1, failed),
        (Tolerance::Percent(9), 1, failed),
        (
            Tolerance::Percent(10),
            1,
            "m0=0 m1=1 m2=1 m3=1 m4=1 m5=1 m6=1 m7=0 m8=0 m9=0",
        ),
        (
            Tolerance::Percent(10),
            5,
            "cannot get the free capacity of 5 of 10 cluster(s) (limit 1): ns-m0/m0: it is asleep; \
             ns-m1/m1: it is asleep; ns-m2/m2: it is asleep",
        ),
        (
            Tolerance::Percent(100),
            9,
            "m0=0 m1=0 m2=0 m3=0 m4=0 m5=0 m6=0 m7=0 m8=0 m9=5 short 1",
        ),
    ] {
        const NAMES: [&str; 10] = ["m0", "m1", "m2", "m3", "m4", "m5", "m6", "m7", "m8", "m9"];
        let prediction = |(index, name)| {
            (
                name,
                if index < failing {
                    Err("it is asleep")
                } else {
                    Ok(5)
                },
            )
        };
        fleet.capacity = NAMES.into_iter().enumerate().map(prediction).collect();
        fleet.tolerance = tolerance;
        fleet.status = Value::Null;
        assert_eq!(fleet.place(), expected, "{tolerance:?}");
    }
}

#[test]
fn reports_a_missing_plugin() {
    let without = |point: &str| {
        let plugins = json!({point: {"disabled": [{"name": "*"}]}});
        Config::parse(&json!({"profiles": [{"schedulerName": "default", "plugins": plugins}]})).unwrap()
    };
    for (kind, point, plugin) in [
        ("Static", "assign", "StaticAssigner"),
        ("Dynamic", "assign", "DynamicAssigner"),
        ("Dynamic", "predict", "Predictor"),
    ] {
        let spec = json!({"schedulingStrategy": "Dividing", "dividingScheduling": {"type": kind}});
        let subscription = Subscription::from_value(&json!({"spec": spec})).unwrap();
        let config = without(point);
        let clusters = Fleet::default();
        let snapshot = Snapshot::new(&subscription, &clusters, config.profile("default").unwrap());
        let Decision::Failed(Failure::NoPlugin(missing)) = place(&snapshot).decision else {
            panic!("{kind}")
        };
        assert_eq!(missing.name(), plugin);
    }
}

#[test]
fn explains_every_cluster() {
    let spec = json!({"subscribers": [{"clusterAffinity": selector("a=1")}]});
    let verdicts = decision(spec, &["m1 a=1", "m2", "m3 a=1 !k=v:NoSchedule"], None).verdicts;
    let verdict_for = |name: &str| &verdicts[&ClusterKey::new(format!("ns-{name}"), name)];
    assert!(matches!(
        verdict_for("m1"),
        Verdict::Feasible {
            total: 300,
            chosen: true,
            ..
        }
    ));
    assert_eq!(verdict_for("m2"), &Verdict::Unmatched);
    assert!(matches!(
        verdict_for("m3"),
        Verdict::Rejected {
            plugin: Plugin::TaintToleration,
            ..
        }
    ));
}

proptest! {
    /// Deciding again after a decision was written yields no patch, and ties are always broken the same way.
    #[test]
    fn is_deterministic_and_idempotent(labels in proptest::collection::vec((0_u8..3, 0_u8..3), 1..12), weights in (0_u32..4, 0_u32..4)) {
        let clusters: Vec<String> = labels
            .iter()
            .enumerate()
            .map(|(index, (a, taint))| match taint {
                0 => format!("m{index} a={a} !k=v:PreferNoSchedule"),
                1 => format!("m{index} a={a}"),
                _ => format!("m{index} a={a} !k=v:NoSchedule"),
            })
            .collect();
        let clusters: Vec<&str> = clusters.iter().map(String::as_str).collect();
        let feeds = json!([{"kind": "D", "apiVersion": "v1", "name": "x", "desiredReplicas": 7}]);
        let inventory = Inventory::from_value(&json!({"spec": {"feeds": feeds}}));
        let spec = json!({
            "schedulingStrategy": "Dividing", "feeds": feeds,
            "subscribers": [{"clusterAffinity": selector("a=0"), "weight": weights.0},
                            {"clusterAffinity": selector("a=1"), "weight": weights.1}],
        });
        let first = decision(spec.clone(), &clusters, Some(&inventory)).decision;
        let second = decision(spec, &clusters, Some(&inventory)).decision;
        prop_assert_eq!(&first, &second);
        if let Decision::Bind { binding, .. } = first {
            let status = status_patch(&Value::Null, &binding).expect("an empty status needs a patch")["status"].clone();
            prop_assert_eq!(status_patch(&status, &binding), None);
        }
    }
}

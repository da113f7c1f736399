use machinery::meta;
use serde_json::json;

use super::*;
use crate::{
    Binding, Config, Decision, Fleet, Inventory, Placement, Prediction, Subscription, place, status_patch,
};

/// Builds a cluster from its name and keywords: `unready` (not ready and tainted), `recovered` (ready, still tainted),
/// `fenced`, `tainted` (a user's taint), `evicts=SECONDS` (a user's `NoExecute` since then), `since=SECONDS` and
/// `history=…`. Each cluster has a `name` label and `a=1`.
fn cluster(text: &str) -> Value {
    let mut words = text.split(' ');
    let name = words.next().unwrap();
    let mut object = json!({
        "metadata": {"namespace": format!("ns-{name}"), "name": name, "labels": {"a": "1", "name": name}},
        "spec": {"taints": []}, "status": {"conditions": [{"type": "Ready", "status": "True"}]},
    });
    let taint = |key: &str| json!({"key": key, "value": "x", "effect": "NoSchedule"});
    let taints =
        |object: &mut Value, key: &str| object["spec"]["taints"].as_array_mut().unwrap().push(taint(key));
    for word in words {
        match word.split_once('=') {
            Some(("since", seconds)) => {
                object["status"]["conditions"][0]["lastTransitionTime"] =
                    json!(at(seconds.parse().unwrap()).to_string());
            }
            Some(("evicts", seconds)) => {
                taints(&mut object, reasons::TAINT_UNSCHEDULABLE);
                let taint = &mut object["spec"]["taints"][0];
                taint["effect"] = json!("NoExecute");
                if let Ok(seconds) = seconds.parse() {
                    taint["timeAdded"] = json!(at(seconds).to_string());
                }
            }
            Some(("history", transitions)) => {
                let transitions = transitions.split(',').map(|transition| {
                    let (sign, seconds) = transition.split_at(1);
                    format!("{sign}{}", at(seconds.parse().unwrap()))
                });
                let transitions: Vec<String> = transitions.collect();
                meta::set_annotation(
                    &mut object,
                    fleet_api::annotations::READY_TRANSITIONS,
                    &transitions.join(","),
                );
            }
            _ if word == "paused" => {
                object["metadata"]["annotations"][fleet_api::pause::CLUSTER] = json!("{}")
            }
            _ if word == "unready" => {
                object["status"]["conditions"][0]["status"] = json!("Unknown");
                taints(&mut object, reasons::TAINT_UNSCHEDULABLE);
            }
            _ if word == "recovered" => taints(&mut object, reasons::TAINT_UNSCHEDULABLE),
            _ if word == "tainted" => taints(&mut object, "mine"),
            _ if word == "cordoned" => taints(&mut object, reasons::TAINT_CORDONED),
            _ if word == "fenced" => {
                meta::set_label(&mut object, FENCED, "true");
            }
            _ => panic!("{word}"),
        }
    }
    object
}

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(seconds).unwrap()
}

/// The divided kinds, each with ten replicas.
const WEB: &[&str] = &["Deployment"];
const DB: &[&str] = &["StatefulSet"];
const BOTH: &[&str] = &["Deployment", "StatefulSet"];
/// A kind without replicas.
const UNDIVIDED_KIND: &str = "PersistentVolumeClaim";

struct Case<'a> {
    kinds: &'a [&'a str],
    dynamic: bool,
    /// The current replicas of each kind by cluster, such as `a5 b5`.
    current: &'a str,
    clusters: &'a [&'a str],
    /// The taint's `tolerationSeconds`, or -1 for a toleration without a limit.
    tolerated: Option<i64>,
    fail_over: FailOver,
}

impl<'a> Case<'a> {
    fn new(kinds: &'a [&'a str], current: &'a str, clusters: &'a [&'a str]) -> Self {
        Self {
            kinds,
            dynamic: false,
            current,
            clusters,
            tolerated: None,
            fail_over: FailOver::On,
        }
    }

    fn object(&self) -> Value {
        let feed = |kind: &&str| json!({"apiVersion": "apps/v1", "kind": kind, "name": "x"});
        let feeds: Vec<Value> = self.kinds.iter().map(feed).collect();
        // The cluster z never has any weight.
        let weighted = json!({"matchExpressions": [{"key": "name", "operator": "NotIn", "values": ["z"]}]});
        let mut spec = json!({"schedulingStrategy": "Dividing", "feeds": feeds, "subscribers": [
            {"clusterAffinity": {"matchLabels": {"name": "z"}}}, {"clusterAffinity": weighted, "weight": 1}]});
        if self.dynamic {
            spec["dividingScheduling"] = json!({"type": "Dynamic"});
        }
        if let Some(seconds) = self.tolerated {
            let seconds = (seconds >= 0).then_some(seconds);
            spec["clusterTolerations"] = json!([{"key": reasons::TAINT_UNSCHEDULABLE, "operator": "Exists",
                "tolerationSeconds": seconds}]);
        }
        let mut object = json!({"metadata": {"name": "s"}, "spec": spec});
        if !self.current.is_empty() {
            let shares: Vec<(String, u32)> = self
                .current
                .split(' ')
                .map(|it| {
                    let (name, share) = it.split_at(1);
                    (format!("ns-{name}/{name}"), share.parse().unwrap())
                })
                .collect();
            let (clusters, shares): (Vec<_>, Vec<_>) = shares.into_iter().unzip();
            object["status"]["bindingClusters"] = json!(clusters);
            for kind in self.kinds.iter().filter(|kind| **kind != UNDIVIDED_KIND) {
                object["status"]["replicas"][format!("apps/v1/{kind}/x")] = json!(shares);
            }
        }
        object
    }

    fn place(&self, now: i64) -> Placement<'static> {
        decide(
            &self.object(),
            self.clusters.iter().map(|text| cluster(text)),
            self.fail_over,
            now,
        )
    }

    /// Returns each feed's shares (or `kept`), the failover reason and the requeue time.
    fn outcome(&self, now: i64) -> String {
        let placement = self.place(now);
        let shares = match &placement.decision {
            Decision::Bind { binding, .. } => describe(binding),
            Decision::Unschedulable { kept: None, .. } => "kept".to_owned(),
            decision @ (Decision::Unschedulable { .. }
            | Decision::Predict(_)
            | Decision::Waiting(_)
            | Decision::Failed(_)) => panic!("{decision:?}"),
        };
        let report = placement.fail_over.unwrap();
        let again = placement
            .requeue_at
            .map(|again| format!(", again at {}", again.as_second()));
        format!("{shares}: {}{}", report.reason, again.unwrap_or_default())
    }
}

/// Decides with a free capacity of 100 for every feed in every cluster.
fn decide(
    object: &Value,
    clusters: impl Iterator<Item = Value>,
    fail_over: FailOver,
    now: i64,
) -> Placement<'static> {
    let subscription = leak(Subscription::from_value(object).unwrap());
    let feeds: Vec<Value> = object["spec"]["feeds"]
        .as_array()
        .unwrap()
        .iter()
        .map(|feed| {
            let mut feed = feed.clone();
            if feed["kind"] != UNDIVIDED_KIND {
                feed["desiredReplicas"] = json!(10);
            }
            feed
        })
        .collect();
    let inventory = leak(Inventory::from_value(&json!({"spec": {"feeds": feeds}})));
    let clusters: &Fleet = leak(clusters.map(|it| Cluster::from_value(&it).unwrap()).collect());
    let capacity: Prediction = Ok(inventory.feeds.iter().map(|_| Some(100.into())).collect());
    let predictions = clusters
        .iter()
        .map(|it| (it.key.clone(), capacity.clone()))
        .collect();
    let config = leak(Config::default());
    place(&Snapshot {
        inventory: Some(inventory),
        predictions: leak(predictions),
        now: Some(at(now)),
        fail_over,
        ..Snapshot::new(subscription, clusters, config.profile("default").unwrap())
    })
}

fn leak<T>(it: T) -> &'static T {
    Box::leak(Box::new(it))
}

/// Formats each feed's shares as `a5 b5`.
fn describe(binding: &Binding<'_>) -> String {
    let shares_text = |shares: &Vec<u32>| -> String {
        let all = binding.clusters().iter().zip(shares);
        all.map(|(key, share)| format!("{}{share}", key.name))
            .collect::<Vec<_>>()
            .join(" ")
    };
    binding
        .replicas()
        .values()
        .map(shares_text)
        .collect::<Vec<_>>()
        .join(" | ")
}

/// A case name, the current replicas, the clusters other than `a`, the time and the expected outcome.
type Row<'a> = (&'a str, &'a str, &'a [&'a str], i64, &'a str);

fn check(kinds: &[&str], rows: &[Row<'_>]) {
    for (case, current, others, now, expected) in rows {
        let clusters: Vec<&str> = ["a"].into_iter().chain(others.iter().copied()).collect();
        assert_eq!(
            Case::new(kinds, current, &clusters).outcome(*now),
            *expected,
            "{case}"
        );
    }
}

#[test]
fn replicas_move_after_the_tolerated_time_if_others_fit() {
    let (b, fenced) = ("b unready since=1000", "b unready since=1000 fenced");
    check(
        WEB,
        &[
            (
                "just became unready",
                "a5 b5",
                &[b],
                1_000,
                "a5 b5: Waiting, again at 1300",
            ),
            ("1 s left", "a5 b5", &[b], 1_299, "a5 b5: Waiting, again at 1300"),
            ("time is up", "a5 b5", &[b], 1_300, "a10: Moved"),
            ("moved already", "a10", &[b], 9_000, "a10: Moved"),
            ("never bound", "a10", &[b], 1_001, "a10: Moved, again at 1300"),
            ("fenced", "a5 b5", &[fenced], 1_001, "a10: Moved"),
        ],
    );
    let clusters = ["a", b];
    for (tolerated, now, expected) in [
        (60, 1_059, "a5 b5: Waiting, again at 1060"),
        (60, 1_060, "a10: Moved"),
        (0, 1_000, "a10: Moved"),
        (i64::MAX, 9_000, "a5 b5: Waiting, again at 253402207200"),
        (-1, 9_000, "a5 b5: AllReady"),
    ] {
        let case = Case {
            tolerated: Some(tolerated),
            ..Case::new(WEB, "a5 b5", &clusters)
        };
        assert_eq!(case.outcome(now), expected, "{tolerated}");
    }
}

/// Otherwise the returning cluster's agent would delete the volume and its data.
#[test]
fn undivided_feeds_stay_on_a_lost_cluster() {
    let unready = "b unready since=1000";
    for dynamic in [false, true] {
        for (current, clusters, expected) in [
            ("a5 b5", ["a", unready], "a10 b0 | : Moved"),
            ("a10 b0", ["a", unready], "a10 b0 | : Moved"),
            ("a10", ["a", unready], "a10 | : Moved"),
        ] {
            let case = Case {
                dynamic,
                ..Case::new(&["Deployment", UNDIVIDED_KIND], current, &clusters)
            };
            assert_eq!(case.outcome(2_000), expected, "{current}, dynamic: {dynamic}");
        }
    }
}

#[test]
fn no_execute_is_tolerated_for_toleration_seconds() {
    let (b, c) = ("b evicts=1000", "c evicts=990");
    let rows: [(_, &[&str], _, _, _); 9] = [
        ("no toleration", &["a", b], None, 1_000, "a10: AllReady"),
        (
            "within tolerationSeconds",
            &["a", b],
            Some(60),
            1_059,
            "a5 b5: Waiting, again at 1060",
        ),
        ("expired", &["a", b], Some(60), 1_060, "a10: AllReady"),
        ("zero seconds", &["a", b], Some(0), 1_000, "a10: AllReady"),
        ("no limit", &["a", b], Some(-1), 9_000, "a5 b5: AllReady"),
        (
            "taint without timeAdded",
            &["a", "b evicts=?"],
            Some(60),
            9_000,
            "a5 b5: Waiting",
        ),
        (
            "a tainted cluster is not newly bound",
            &["a", b, c],
            Some(60),
            1_001,
            "a5 b5: Waiting, again at 1050",
        ),
        (
            "the other is unready",
            &["a unready since=1000", b],
            Some(60),
            1_001,
            "a5 b5: Waiting, again at 1060",
        ),
        ("no target", &["a tainted", b], Some(60), 1_060, "kept: AllReady"),
    ];
    for dynamic in [false, true] {
        for (case, clusters, tolerated, now, expected) in rows {
            if dynamic && case == "no target" {
                // A tainted cluster keeps its replicas, and no cluster can take the rest.
                continue;
            }
            let fixture = Case {
                tolerated,
                dynamic,
                ..Case::new(WEB, "a5 b5", clusters)
            };
            assert_eq!(fixture.outcome(now), expected, "{case}, dynamic: {dynamic}");
        }
    }
}

#[test]
fn undivided_feeds_leave_when_a_toleration_expires() {
    let subscription = |bound: &[&str]| {
        json!({
            "spec": {"feeds": [], "subscribers": [{"clusterAffinity": {}}], "clusterTolerations": [
                {"key": reasons::TAINT_UNSCHEDULABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 12}]},
            "status": {"bindingClusters": bound},
        })
    };
    let both = ["ns-a/a", "ns-b/b"];
    let rows: [(&[&str], i64, &str, Option<i64>); 3] = [
        (&both, 1_011, "a b", Some(1_012)),
        (&both, 1_012, "a", None),
        (&["ns-a/a"], 1_001, "a", None),
    ];
    for (bound, now, expected, again) in rows {
        let clusters = [cluster("a"), cluster("b evicts=1000")];
        let placement = decide(&subscription(bound), clusters.into_iter(), FailOver::On, now);
        let Decision::Bind { binding, .. } = &placement.decision else {
            panic!("{:?}", placement.decision);
        };
        let names: Vec<&str> = binding.clusters().iter().map(|key| key.name.as_str()).collect();
        assert_eq!(names.join(" "), expected, "at {now}");
        assert_eq!(placement.requeue_at.map(Timestamp::as_second), again, "at {now}");
    }
}

#[test]
fn replicas_stay_if_no_other_cluster_fits() {
    let b = "b unready since=1000";
    let rows: [(&str, &str, &[&str], i64, &str); 6] = [
        ("no target", "b10", &[b], 9_000, "b10: NoTarget"),
        (
            "all unready",
            "a5 b5",
            &["a unready since=900", b],
            9_000,
            "a5 b5: NoTarget",
        ),
        (
            "the other is tainted",
            "a5 b5",
            &["a tainted", b],
            9_000,
            "kept: NoTarget",
        ),
        (
            "before the toleration expires",
            "a5 b5",
            &["a tainted", b],
            1_001,
            "kept: Waiting, again at 1300",
        ),
        (
            "a third cluster takes the tainted one's share",
            "a5 b5",
            &["a tainted", b, "c"],
            1_001,
            "b5 c5: Waiting, again at 1300",
        ),
        (
            "the other has weight 0",
            "b10 z0",
            &["z", b],
            9_000,
            "b10 z0: NoTarget",
        ),
    ];
    for (case, current, clusters, now, expected) in rows {
        assert_eq!(Case::new(WEB, current, clusters).outcome(now), expected, "{case}");
    }
}

#[test]
fn replicas_move_back_after_a_delay() {
    let b = "b since=5000 history=+0,-1000,+5000";
    let tainted = "b recovered since=5000 history=+0,-1000,+5000";
    check(
        WEB,
        &[
            ("recovered", "a10", &[b], 5_001, "a10: Moved, again at 5060"),
            ("time is up", "a10", &[b], 5_060, "a5 b5: AllReady"),
            (
                "taint not removed yet",
                "a10",
                &[tainted],
                5_001,
                "a10: Moved, again at 5060",
            ),
            (
                "stale taint",
                "a10",
                &["b recovered since=5000"],
                9_000,
                "a10: Moved",
            ),
            (
                "replicas never moved",
                "a5 b5",
                &[tainted],
                5_001,
                "a5 b5: AllReady, again at 5060",
            ),
            (
                "stale taint, replicas never moved",
                "a5 b5",
                &["b recovered since=5000"],
                9_000,
                "a5 b5: AllReady",
            ),
            (
                "a new cluster",
                "a10",
                &["b since=5000 history=+5000"],
                5_001,
                "a5 b5: AllReady",
            ),
            (
                "no recorded transitions",
                "a10",
                &["b since=5000"],
                5_001,
                "a5 b5: AllReady",
            ),
            ("a first placement", "", &[b], 5_001, "a5 b5: AllReady"),
        ],
    );
}

#[test]
fn a_flapping_cluster_causes_no_moves() {
    let off = "b unready since=1400 history=+0,-1000,+1100,-1200,+1300,-1400";
    let on = "b since=1300 history=+0,-1000,+1100,-1200,+1300";
    let thrice = "b unready since=1200 history=+0,-1000,+1100,-1200";
    let slow = "b unready since=9000 history=+0,-1000,+3000,-5000,+7000,-9000";
    let full = "b unready since=1400 history=+700,-800,+900,-1000,+1100,-1200,+1300,-1400";
    check(
        WEB,
        &[
            ("stays", "a5 b5", &[off], 1_750, "a5 b5: Flapping, again at 2000"),
            ("cooled down, unready", "a5 b5", &[off], 2_000, "a10: Moved"),
            (
                "no failback during the cooldown",
                "a10",
                &[on],
                1_400,
                "a10: Flapping, again at 1900",
            ),
            ("cooled down, ready", "a10", &[on], 1_900, "a5 b5: AllReady"),
            (
                "three transitions are not flapping",
                "a5 b5",
                &[thrice],
                1_500,
                "a10: Moved",
            ),
            ("outside the window", "a5 b5", &[slow], 9_300, "a10: Moved"),
            (
                "history is full",
                "a5 b5",
                &[full],
                1_999,
                "a5 b5: Flapping, again at 2000",
            ),
            ("a first placement", "", &[on], 1_400, "a5 b5: AllReady"),
        ],
    );
}

#[test]
fn stateful_replicas_stay_on_an_unfenced_cluster() {
    let lost = "b unready since=1000";
    let fenced = "b unready since=1000 fenced";
    let back = "b since=5000 history=+0,-1000,+5000";
    for (case, kinds, current, other, now, expected) in [
        ("not fenced", DB, "a5 b5", lost, 9_000, "a5 b5: Stateful"),
        ("fenced", DB, "a5 b5", fenced, 9_000, "a10: Moved"),
        ("no replicas there", DB, "a10", lost, 9_000, "a10: Moved"),
        (
            "only the stateless feed moves",
            BOTH,
            "a5 b5",
            lost,
            9_000,
            "a10 b0 | a5 b5: Stateful",
        ),
        (
            "within the toleration",
            BOTH,
            "a5 b5",
            lost,
            1_299,
            "a5 b5 | a5 b5: Waiting, again at 1300",
        ),
        ("ready again", DB, "a5 b5", back, 5_060, "a5 b5: AllReady"),
    ] {
        let clusters = ["a", other];
        for dynamic in [false, true] {
            let fixture = Case {
                dynamic,
                ..Case::new(kinds, current, &clusters)
            };
            assert_eq!(fixture.outcome(now), expected, "{case}, dynamic: {dynamic}");
        }
    }
    let gone = Case::new(DB, "a5 b5", &["a"]);
    assert_eq!(gone.outcome(1), "a10: AllReady", "its ManagedCluster was deleted");
}

/// A feed that moved away stays away while the cluster recovers, although another feed never left it.
#[test]
fn the_failback_delay_applies_per_feed() {
    let clusters = ["a", "b since=5000 history=+0,-1000,+5000"];
    let case = Case::new(BOTH, "a5 b5", &clusters);
    let mut object = case.object();
    object["status"]["replicas"]["apps/v1/Deployment/x"] = json!([10, 0]);
    for (now, expected) in [(5_001, "a10 b0 | a5 b5"), (5_060, "a5 b5 | a5 b5")] {
        let all = clusters.iter().map(|text| cluster(text));
        let placement = decide(&object, all, FailOver::On, now);
        let Decision::Bind { binding, .. } = &placement.decision else {
            panic!("{placement:?}")
        };
        assert_eq!(describe(binding), expected, "{now}");
    }
}

#[test]
fn a_disabled_gate_moves_nothing() {
    for b in ["b unready since=1000", "b unready since=1000 fenced", "b"] {
        let clusters = ["a", b];
        let case = Case {
            fail_over: FailOver::Off,
            ..Case::new(WEB, "a5 b5", &clusters)
        };
        assert_eq!(case.outcome(9_000), "a5 b5: Off", "{b}");
    }
}

#[test]
fn a_message_names_clusters_and_is_bounded() {
    let mut clusters = vec!["a".to_owned()];
    clusters.extend((0..12).map(|n| format!("b{n:02} unready since=1000")));
    let clusters: Vec<&str> = clusters.iter().map(String::as_str).collect();
    let report = Case::new(WEB, "a10", &clusters).place(1_100).fail_over.unwrap();
    assert!(
        report.message.contains("b00 (until 1970-01-01T00:21:40Z)"),
        "{}",
        report.message
    );
    assert!(report.message.ends_with("and 4 more"), "{}", report.message);
}

/// Over several hours, replicas move exactly when they should.
#[test]
fn simulates_outages_and_flapping() {
    // The readiness transitions of the second of two clusters.
    let transitions = [
        (0, true),
        (1_000, false),
        (2_000, true),
        (4_000, false),
        (4_100, true),
        (6_000, false),
        (6_100, true),
        (6_200, false),
        (6_300, true),
        (6_400, false),
        (8_000, true),
    ];
    let mut moves = Vec::new();
    let mut object = Case::new(WEB, "a5 b5", &[]).object();
    let mut second = cluster("b");
    let mut decisions = 0;
    let mut next = 0;
    for now in 0..12_000 {
        if let Some((_, ready)) = transitions.iter().find(|(when, _)| *when == now) {
            let time = at(now).to_string();
            let transition = transitions::updated_annotation(&second, *ready, &time).unwrap();
            let mut state = cluster(if *ready { "b" } else { "b unready" });
            meta::set_annotation(&mut state, fleet_api::annotations::READY_TRANSITIONS, &transition);
            second = state;
            next = now;
        }
        // Like the scheduler, decide on each change and at each requeue time.
        if now != next {
            continue;
        }
        decisions += 1;
        let placement = decide(
            &object,
            [cluster("a"), second.clone()].into_iter(),
            FailOver::On,
            now,
        );
        let Decision::Bind { binding, .. } = &placement.decision else {
            panic!("{placement:?}")
        };
        next = placement.requeue_at.map_or(-1, Timestamp::as_second);
        assert_ne!(next, now, "requeued without a delay");
        if let Some(patch) = status_patch(&object["status"], binding)
            && patch["status"].get("replicas").is_some()
        {
            machinery::patch::merge_patch(&mut object, &patch);
            moves.push((now, describe(binding)));
        }
    }
    let expected = [
        // Unready for five minutes, then ready for one.
        (1_300, "a10"),
        (2_060, "a5 b5"),
        // A short outage moves nothing. Neither does flapping, until the cluster has been unready for ten minutes.
        (7_000, "a10"),
        (8_060, "a5 b5"),
    ];
    let moves: Vec<(i64, &str)> = moves.iter().map(|(now, shares)| (*now, &**shares)).collect();
    assert_eq!(moves, expected);
    assert!(decisions < 40, "{decisions} decisions");
}

const FLAPPING_READY: &str = "b since=1300 history=+0,-1000,+1100,-1200,+1300";

#[test]
fn the_report_is_stable_while_a_cluster_flaps() {
    let off = "b unready since=1400 history=+0,-1000,+1100,-1200,+1300,-1400";
    for (current, is_active) in [("a10", true), ("a10 b0", true), ("a5 b5", false)] {
        for b in [FLAPPING_READY, off] {
            let report = Case::new(&["Deployment", UNDIVIDED_KIND], current, &["a", b])
                .place(1_400)
                .fail_over
                .unwrap();
            assert_eq!(
                (report.active, report.reason),
                (is_active, FLAPPING),
                "{current}, {b}"
            );
        }
    }
}

#[test]
fn an_unstable_cluster_is_a_last_resort() {
    for b in [FLAPPING_READY, "b since=1390 history=+0,-1000,+1390"] {
        for (current, clusters, expected) in [
            ("a10", &[b][..], "b10"),
            ("a5 b5", &[b], "b10"),
            ("b4", &[b], "b10"),
            ("a10", &[b, "c"], "c10"),
            ("a10", &["a unready since=0", b], "a10"),
        ] {
            for dynamic in [false, true] {
                let case = Case {
                    dynamic,
                    ..Case::new(WEB, current, clusters)
                };
                let actual = case.outcome(1_400);
                assert!(
                    actual.starts_with(&format!("{expected}:")),
                    "{current} {clusters:?} {dynamic}: {actual}"
                );
                assert_eq!(case.place(1_400).fail_over.unwrap().active, expected != "b10");
            }
        }
    }
}

#[test]
fn a_cordoned_or_paused_cluster_keeps_its_replicas_and_gets_no_more() {
    for dynamic in [false, true] {
        for (current, b, expected) in [
            ("a5 b5", "b cordoned", "a5 b5: AllReady"),
            ("a2 b2", "b cordoned", "a8 b2: AllReady"),
            ("a2 b2", "b cordoned history=-900,+990", "a8 b2: AllReady"),
            ("", "b cordoned", "a10: AllReady"),
            ("a2 b2", "b paused", "a8 b2: Paused"),
            ("a5 b5", "b paused unready since=0", "a5 b5: Paused"),
            ("a5 b5", "b cordoned unready since=0", "a10: Moved"),
        ] {
            let clusters = ["a", b];
            let case = Case {
                dynamic,
                ..Case::new(WEB, current, &clusters)
            };
            assert_eq!(
                case.outcome(1_000),
                expected,
                "{current}, {b}, dynamic: {dynamic}"
            );
        }
    }
}

#[test]
fn a_cluster_that_keeps_its_objects_is_unbound_only_once_it_is_detached() {
    use fleet_api::annotations::{DETACHED, KEEP};
    for (annotations, deleting) in [
        (json!({}), true),
        (json!({KEEP: "true"}), false),
        (json!({KEEP: "true", DETACHED: "true"}), true),
    ] {
        let mut object = cluster("a");
        object["metadata"]["annotations"] = annotations;
        object["metadata"]["deletionTimestamp"] = json!(at(0).to_string());
        assert_eq!(Cluster::from_value(&object).unwrap().deleting, deleting);
    }
}

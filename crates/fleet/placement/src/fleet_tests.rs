//! Checks the index against a full scan.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::{
    Config, Decision, Inventory, Placement, Snapshot, Subscription, Verdict, decide, place, status_patch,
};

/// Some namespaces are prefixes of others.
const KEYS: [(&str, &str); 8] = [
    ("ns", "a"),
    ("ns", "b"),
    ("ns-1", "a"),
    ("ns-1", "c"),
    ("ns.1", "b"),
    ("n", "z"),
    ("m", "a"),
    ("m", "b"),
];

/// Adds or updates a cluster, or removes it if `state` is `None`.
#[derive(Debug, Clone)]
struct Step {
    index: usize,
    state: Option<State>,
}

#[derive(Debug, Clone)]
struct State {
    zone: u8,
    size: u8,
    taint: usize,
    deleting: bool,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let state = (0_u8..3, 0_u8..3, 0_usize..8, prop::bool::weighted(0.1));
    let state = state.prop_map(|(zone, size, taint, deleting)| State {
        zone,
        size,
        taint,
        deleting,
    });
    let step = (0..KEYS.len(), prop::option::weighted(0.85, state));
    prop::collection::vec(step.prop_map(|(index, state)| Step { index, state }), 1..40)
}

fn key(index: usize) -> ClusterKey {
    ClusterKey::new(KEYS[index].0, KEYS[index].1)
}

fn cluster(index: usize, state: &State) -> Cluster {
    let mut labels = json!({"zone": format!("z{}", state.zone)});
    // Some clusters lack this label.
    if state.size > 0 {
        labels["size"] = json!(state.size.to_string());
    }
    let taint = |key: &str, effect: &str| json!([{"key": key, "value": "v", "effect": effect}]);
    let taints = match state.taint {
        0 => taint("k", "NoSchedule"),
        1 => taint("k", "NoExecute"),
        2 => taint("k", "PreferNoSchedule"),
        3 => taint(fleet_api::reasons::TAINT_UNSCHEDULABLE, "NoSchedule"),
        _ => json!([]),
    };
    let mut object = json!({"metadata": {"namespace": KEYS[index].0, "name": KEYS[index].1, "labels": labels},
        "spec": {"taints": taints}});
    if state.deleting {
        object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    }
    Cluster::from_value(&object).unwrap()
}

fn selectors() -> Vec<LabelSelector> {
    let texts = [
        "",
        "zone=z0",
        "zone=z1,size=1",
        "zone in (z0,z2)",
        "zone notin (z0)",
        "size",
        "!size",
        "size>1",
        "zone!=z1,size in (1,2)",
        "zone=none",
        "nobody=has",
    ];
    let mut all: Vec<LabelSelector> = texts
        .iter()
        .map(|text| LabelSelector::parse(text).unwrap())
        .collect();
    all.push(LabelSelector::nothing());
    all
}

/// An incrementally updated index and the clusters that it should hold.
#[derive(Default)]
struct Model {
    fleet: Fleet,
    expected: BTreeMap<ClusterKey, Cluster>,
}

impl Model {
    fn apply(&mut self, step: &Step) {
        let old = match &step.state {
            Some(state) => {
                let new = cluster(step.index, state);
                self.expected.insert(new.key.clone(), new.clone());
                self.fleet.put(new)
            }
            None => {
                self.expected.remove(&key(step.index));
                self.fleet.remove(&key(step.index))
            }
        };
        assert!(old.is_none_or(|old| old.key == key(step.index)));
    }

    fn rebuilt(&self) -> Fleet {
        self.expected.values().cloned().collect()
    }
}

/// Returns a Subscription's spec with these affinities and the strategy selected by `kind`.
fn spec(kind: usize, affinities: &[Value]) -> Value {
    let subscriber = |(index, affinity): (usize, &Value)| json!({"clusterAffinity": affinity, "weight": index + 1, "subGroupStrategy": {"minClusters": 2}});
    let subscribers: Vec<Value> = affinities.iter().enumerate().map(subscriber).collect();
    let (strategy, dividing) = [
        ("Replication", "Static"),
        ("Dividing", "Static"),
        ("Dividing", "Dynamic"),
    ][kind % 3];
    json!({"schedulingStrategy": strategy, "dividingScheduling": {"type": dividing}, "subscribers": subscribers,
        "schedulingBySubGroup": kind >= 3, "feeds": feeds()})
}

fn feeds() -> Value {
    json!([{"kind": "D", "apiVersion": "v1", "name": "x", "desiredReplicas": 7}, {"kind": "S", "apiVersion": "v1", "name": "y"}])
}

/// Decides, supplying predictions if needed. The placement is returned as text, because it borrows the snapshot.
fn outcome(fleet: &Fleet, object: &Value, start: usize) -> (String, Option<Value>) {
    let subscription = Subscription::from_value(object).unwrap();
    let (config, inventory) = (
        Config::default(),
        Inventory::from_value(&json!({"spec": {"feeds": feeds()}})),
    );
    let snapshot = Snapshot {
        inventory: Some(&inventory),
        start,
        ..Snapshot::new(&subscription, fleet, config.profile("default").unwrap())
    };
    let run = |snapshot: &Snapshot<'_>| {
        let placement = place(snapshot);
        let Placement {
            decision, fail_over, ..
        } = decide(snapshot);
        assert_eq!(
            (&decision, &fail_over),
            (&placement.decision, &placement.fail_over),
            "`place` and `decide` must agree"
        );
        let patch = match &decision {
            Decision::Bind { binding, .. } => {
                let chosen = |verdict: &Verdict| matches!(verdict, Verdict::Feasible { chosen: true, .. });
                assert!(placement.verdicts.len() == fleet.len());
                assert!(placement.verdicts.values().any(chosen) || !binding.clusters().is_empty());
                status_patch(&object["status"], binding)
            }
            Decision::Unschedulable { kept: Some(kept), .. } => status_patch(&object["status"], kept),
            Decision::Unschedulable { .. }
            | Decision::Predict(_)
            | Decision::Waiting(_)
            | Decision::Failed(_) => None,
        };
        (format!("{placement:?}"), patch)
    };
    let Decision::Predict(requested) = decide(&snapshot).decision else {
        return run(&snapshot);
    };
    let capacity = |key: &&ClusterKey| u32::try_from(key.namespace.len()).unwrap();
    let prediction = |key: &&ClusterKey| (ClusterKey::clone(key), Ok(vec![Some(capacity(key).into()), None]));
    run(&Snapshot {
        predictions: &requested.iter().map(prediction).collect(),
        ..snapshot
    })
}

proptest! {
    #[test]
    fn matches_a_full_scan(steps in steps(), kept in prop::collection::vec(any::<bool>(), 12)) {
        let selectors = selectors();
        let kept: Vec<&LabelSelector> = selectors.iter().zip(kept).filter(|(_, keep)| *keep).map(|(it, _)| it).collect();
        let mut model = Model::default();
        for (count, step) in steps.iter().enumerate() {
            // Some selectors are cached before any cluster exists, and some later.
            if let Some(selector) = kept.get(count) {
                model.fleet.cache_selector(selector);
            }
            model.apply(step);
            let fleet = &model.fleet;
            prop_assert!(fleet.iter().eq(model.expected.values()));
            prop_assert_eq!(fleet.len(), model.expected.len());
            prop_assert_eq!(fleet.get(&key(step.index)), model.expected.get(&key(step.index)));
            for selector in &selectors {
                let found = model.expected.values().filter(|it| !it.deleting && selects(selector, &it.labels));
                prop_assert!(fleet.selected(selector).iter().map(|slot| &fleet.cluster(*slot).key).eq(found.map(|it| &it.key)), "{}", selector);
            }
            let mut texts = fleet.by_key.slots.clone();
            fleet.sort_by_text(&mut texts);
            let texts: Vec<String> = texts.iter().map(|slot| fleet.cluster(*slot).key.to_string()).collect();
            prop_assert!(texts.is_sorted());
        }
        for selector in kept {
            model.fleet.release_selector(selector);
        }
        prop_assert!(model.fleet.selections.is_empty());
        for index in 0..KEYS.len() {
            model.fleet.remove(&key(index));
        }
        prop_assert!(model.fleet.is_empty() && model.fleet.labels.is_empty() && model.fleet.terminating == 0);
    }

    #[test]
    fn decides_as_from_scratch(steps in steps(), kind in 0_usize..6, start in 0_usize..20, warm in any::<bool>()) {
        let affinities = [json!({"matchLabels": {"zone": "z0"}}),
            json!({"matchExpressions": [{"key": "size", "operator": "Exists"}]})];
        let mut object = json!({"metadata": {"name": "s"}, "spec": spec(kind, &affinities)});
        let mut model = Model::default();
        if warm {
            for affinity in &affinities {
                model.fleet.cache_selector(&LabelSelector::from_value(affinity).unwrap());
            }
        }
        for step in &steps {
            model.apply(step);
            let incremental = outcome(&model.fleet, &object, start);
            prop_assert_eq!(&incremental, &outcome(&model.rebuilt(), &object, start));
            if let Some(patch) = incremental.1 {
                machinery::patch::merge_patch(&mut object, &patch);
            }
        }
    }
}

//! The conversion of nodes by their labels, with simulated Jobs.

use edge_api::NODE_POOLS;
use edge_api::builtin::{JOBS, NODES};
use edge_api::keys::{EDGE_WORKER_LABEL, NODE_CONVERSION_FINALIZER, NODE_POOL_LABEL};
use jiff::Timestamp;
use machinery::patch::merge_patch;
use machinery::reconcile::{Action, Plan};
use machinery::{meta, names};
use pools_plan::node_conversion::{self, Snapshot};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::node_pools::seeded;
use crate::objects::Objects;

const ZONE: &str = "topology.kubernetes.io/zone";

struct World {
    objects: Objects,
    name: String,
    image: Option<&'static str>,
    /// Whether the Jobs have installed the proxy on the machine.
    has_proxy: bool,
}

impl World {
    fn new(name: &str) -> Self {
        let mut objects = Objects::default();
        for (pool, r#type) in [("site", "Edge"), ("core", "Cloud")] {
            objects.insert(
                &NODE_POOLS,
                json!({"metadata": {"name": pool}, "spec": {"type": r#type}}),
            );
        }
        objects.insert(&NODES, json!({"metadata": {"name": name}}));
        Self {
            objects,
            name: name.to_owned(),
            image: Some("image"),
            has_proxy: false,
        }
    }

    fn node(&self) -> &Value {
        self.objects.get(&NODES, "", &self.name).unwrap()
    }

    fn job(&self) -> Option<Value> {
        self.objects.list(&JOBS).pop().map(|job| (*job).clone())
    }

    fn plan(&self) -> Plan {
        node_conversion::plan(&Snapshot {
            node: Some(self.node()),
            job: self.job().as_ref(),
            pools: &self.objects.list(&NODE_POOLS),
            namespace: "kube-system",
            image: self.image,
            now: Timestamp::UNIX_EPOCH,
        })
    }

    fn reconcile(&mut self) -> String {
        for _ in 0..4 {
            self.objects.apply(self.plan());
        }
        assert!(!self.plan().has_writes(), "{:?}", self.plan());
        self.state()
    }

    /// Summarizes the node's condition, labels and cordon, and the Job's command, as one line.
    fn state(&self) -> String {
        let (node, job) = (self.node(), self.job().unwrap_or_default());
        let condition = &node["status"]["conditions"][0];
        let words = [
            condition["status"].as_str(),
            condition["reason"].as_str(),
            meta::label(node, EDGE_WORKER_LABEL).map(|_| "edge"),
            meta::label(node, ZONE),
            (node["spec"]["unschedulable"] == true).then_some("cordoned"),
            job["spec"]["template"]["spec"]["containers"][0]["args"][0].as_str(),
        ];
        words.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }

    fn edit(&mut self, patch: &Value) -> &mut Self {
        let mut node = self.node().clone();
        merge_patch(&mut node, patch);
        self.objects.insert(&NODES, node);
        self
    }

    fn label(&mut self, key: &str, value: Option<&str>) -> &mut Self {
        self.edit(&json!({"metadata": {"labels": {key: value}}}))
    }

    fn finish_job(&mut self, condition: &str) -> &mut Self {
        if let Some(mut job) = self.job().filter(|job| job["status"].is_null()) {
            if condition == "Complete" {
                self.has_proxy = job["spec"]["template"]["spec"]["containers"][0]["args"][0] == "join";
            }
            job["status"] = json!({"conditions": [{"type": condition, "status": "True"}]});
            self.objects.insert(&JOBS, job);
        }
        self
    }

    /// Deletes the Job, as its TTL would.
    fn expire_job(&mut self) -> &mut Self {
        let job = self
            .job()
            .filter(|job| !meta::has_finalizer(job, NODE_CONVERSION_FINALIZER));
        self.objects
            .apply(job.iter().map(|job| Action::delete(&JOBS, job)).collect());
        self
    }
}

#[test]
fn the_pool_label_converts_and_its_removal_reverts() {
    let mut world = World::new("n");
    assert_eq!(
        world.label(NODE_POOL_LABEL, Some("site")).reconcile(),
        "False Converting cordoned join"
    );
    assert_eq!(meta::name(&world.job().unwrap()), "node-servant-conversion-n");
    assert_eq!(
        world.finish_job("Complete").reconcile(),
        "False Converted edge site join"
    );
    assert_eq!(
        world.label(NODE_POOL_LABEL, None).reconcile(),
        "False Reverting edge site cordoned leave"
    );
    assert_eq!(world.finish_job("Complete").reconcile(), "False Reverted leave");
    assert_eq!(world.expire_job().reconcile(), "False Reverted");
}

#[test]
fn an_administrators_zone_and_cordon_stay() {
    let mut world = World::new("n");
    world
        .label(ZONE, Some("zone-a"))
        .edit(&json!({"spec": {"unschedulable": true}}));
    world.label(NODE_POOL_LABEL, Some("site")).reconcile();
    assert_eq!(
        world.finish_job("Complete").reconcile(),
        "False Converted edge zone-a cordoned join"
    );
    world.label(NODE_POOL_LABEL, None).reconcile();
    assert_eq!(
        world.finish_job("Complete").reconcile(),
        "False Reverted zone-a cordoned leave"
    );
    assert_eq!(world.node()["metadata"]["annotations"], json!({}));
}

#[test]
fn nothing_starts_without_an_edge_pool_an_image_or_a_live_node() {
    for pool in ["core", "missing"] {
        assert_eq!(World::new("n").label(NODE_POOL_LABEL, Some(pool)).reconcile(), "");
    }
    let mut world = World::new("n");
    world.edit(&json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}));
    assert_eq!(world.label(NODE_POOL_LABEL, Some("site")).reconcile(), "");
    let mut world = World {
        image: None,
        ..World::new("n")
    };
    assert_eq!(world.label(NODE_POOL_LABEL, Some("site")).reconcile(), "");
    assert!(
        matches!(&world.plan().actions[..], [Action::Event { reason, .. }] if reason == "NoConversionImage")
    );
}

#[test]
fn a_failure_keeps_the_node_cordoned_until_a_retry_or_a_label_change() {
    let mut world = World::new("n");
    world.label(NODE_POOL_LABEL, Some("site")).reconcile();
    assert_eq!(
        world.finish_job("Failed").reconcile(),
        "True ConvertFailed cordoned join"
    );
    assert_eq!(world.expire_job().reconcile(), "False Converting cordoned join");
    world.finish_job("Failed").reconcile();
    assert_eq!(world.label(NODE_POOL_LABEL, None).reconcile(), "False Canceled");
}

#[test]
fn a_conversion_whose_job_is_gone_is_finished_from_the_labels() {
    let mut world = World::new("n");
    let condition = json!({"type": "YurtNodeConversionFailed", "status": "False", "reason": "Converting"});
    world.edit(&json!({"spec": {"unschedulable": true}, "status": {"conditions": [condition]}}));
    world
        .label(NODE_POOL_LABEL, Some("site"))
        .label(EDGE_WORKER_LABEL, Some("true"));
    assert_eq!(world.reconcile(), "False Converted edge site");
}

#[test]
fn a_long_node_name_gives_a_valid_job() {
    for length in 25..64 {
        let mut world = World::new(&format!("{}.{}", "a".repeat(length), "b".repeat(60)));
        world.label(NODE_POOL_LABEL, Some("site")).reconcile();
        let job = world.job().unwrap();
        names::is_dns1123_subdomain(meta::name(&job)).unwrap();
        names::validate_label_value(meta::name(&job)).unwrap();
        names::validate_label_value(meta::label(&job, "openyurt.io/conversion-node").unwrap()).unwrap();
        assert_eq!(node_conversion::node_of(&job), Some(world.name.as_str()));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..seeded() })]

    /// Applies only a random prefix of each plan, to simulate crashes, while labels change and Jobs finish.
    #[test]
    fn the_machine_converges_to_the_pool_label(
        was_cordoned: bool,
        steps in prop::collection::vec((0..8, 0..6_usize), 0..24),
    ) {
        let mut world = World::new("n");
        world.edit(&json!({"spec": {"unschedulable": was_cordoned}}));
        for (event, applied) in steps {
            match event {
                0 => world.label(NODE_POOL_LABEL, Some("site")),
                1 => world.label(NODE_POOL_LABEL, None),
                2 => world.finish_job("Complete"),
                3 => world.finish_job("Failed"),
                4 => world.expire_job(),
                _ => &mut world,
            };
            let plan = world.plan();
            world.objects.apply(plan.actions.into_iter().take(applied).collect());
        }
        for _ in 0..3 {
            world.reconcile();
            world.finish_job("Complete").reconcile();
            world.expire_job();
        }
        let is_in_pool = meta::label(world.node(), NODE_POOL_LABEL).is_some();
        prop_assert_eq!(world.has_proxy, is_in_pool);
        prop_assert_eq!(meta::label(world.node(), EDGE_WORKER_LABEL).is_some(), is_in_pool);
        prop_assert_eq!(world.node()["spec"]["unschedulable"] == true, was_cordoned);
    }
}

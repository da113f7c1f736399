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

use crate::node_pools::property_config;
use crate::objects::Objects;

const ZONE: &str = "topology.kubernetes.io/zone";

struct Cluster {
    objects: Objects,
    name: String,
    image: Option<&'static str>,
    /// Whether the Jobs have installed the proxy on the machine.
    has_proxy: bool,
}

impl Cluster {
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
        self.state_summary()
    }

    /// Summarizes the node's condition, labels and cordon, and the Job's command, as one line.
    fn state_summary(&self) -> String {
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

    fn patch_node(&mut self, patch: &Value) -> &mut Self {
        let mut node = self.node().clone();
        merge_patch(&mut node, patch);
        self.objects.insert(&NODES, node);
        self
    }

    fn set_label(&mut self, key: &str, value: Option<&str>) -> &mut Self {
        self.patch_node(&json!({"metadata": {"labels": {key: value}}}))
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
    let mut cluster = Cluster::new("n");
    assert_eq!(
        cluster.set_label(NODE_POOL_LABEL, Some("site")).reconcile(),
        "False Converting cordoned join"
    );
    assert_eq!(meta::name(&cluster.job().unwrap()), "node-servant-conversion-n");
    assert_eq!(
        cluster.finish_job("Complete").reconcile(),
        "False Converted edge site join"
    );
    assert_eq!(
        cluster.set_label(NODE_POOL_LABEL, None).reconcile(),
        "False Reverting edge site cordoned leave"
    );
    assert_eq!(cluster.finish_job("Complete").reconcile(), "False Reverted leave");
    assert_eq!(cluster.expire_job().reconcile(), "False Reverted");
}

#[test]
fn conversion_preserves_an_administrators_zone_label_and_cordon() {
    let mut cluster = Cluster::new("n");
    cluster
        .set_label(ZONE, Some("zone-a"))
        .patch_node(&json!({"spec": {"unschedulable": true}}));
    cluster.set_label(NODE_POOL_LABEL, Some("site")).reconcile();
    assert_eq!(
        cluster.finish_job("Complete").reconcile(),
        "False Converted edge zone-a cordoned join"
    );
    cluster.set_label(NODE_POOL_LABEL, None).reconcile();
    assert_eq!(
        cluster.finish_job("Complete").reconcile(),
        "False Reverted zone-a cordoned leave"
    );
    assert_eq!(cluster.node()["metadata"]["annotations"], json!({}));
}

#[test]
fn nothing_starts_without_an_edge_pool_an_image_or_a_live_node() {
    for pool in ["core", "missing"] {
        assert_eq!(
            Cluster::new("n")
                .set_label(NODE_POOL_LABEL, Some(pool))
                .reconcile(),
            ""
        );
    }
    let mut cluster = Cluster::new("n");
    cluster.patch_node(&json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}));
    assert_eq!(cluster.set_label(NODE_POOL_LABEL, Some("site")).reconcile(), "");
    let mut cluster = Cluster {
        image: None,
        ..Cluster::new("n")
    };
    assert_eq!(cluster.set_label(NODE_POOL_LABEL, Some("site")).reconcile(), "");
    assert!(
        matches!(&cluster.plan().actions[..], [Action::Event { reason, .. }] if reason == "NoConversionImage")
    );
}

#[test]
fn a_failure_keeps_the_node_cordoned_until_a_retry_or_a_label_change() {
    let mut cluster = Cluster::new("n");
    cluster.set_label(NODE_POOL_LABEL, Some("site")).reconcile();
    assert_eq!(
        cluster.finish_job("Failed").reconcile(),
        "True ConvertFailed cordoned join"
    );
    assert_eq!(cluster.expire_job().reconcile(), "False Converting cordoned join");
    cluster.finish_job("Failed").reconcile();
    assert_eq!(
        cluster.set_label(NODE_POOL_LABEL, None).reconcile(),
        "False Canceled"
    );
}

#[test]
fn a_conversion_whose_job_is_gone_is_finished_from_the_labels() {
    let mut cluster = Cluster::new("n");
    let condition = json!({"type": "YurtNodeConversionFailed", "status": "False", "reason": "Converting"});
    cluster.patch_node(&json!({"spec": {"unschedulable": true}, "status": {"conditions": [condition]}}));
    cluster
        .set_label(NODE_POOL_LABEL, Some("site"))
        .set_label(EDGE_WORKER_LABEL, Some("true"));
    assert_eq!(cluster.reconcile(), "False Converted edge site");
}

#[test]
fn a_long_node_name_gives_a_valid_job() {
    for length in 25..64 {
        let mut cluster = Cluster::new(&format!("{}.{}", "a".repeat(length), "b".repeat(60)));
        cluster.set_label(NODE_POOL_LABEL, Some("site")).reconcile();
        let job = cluster.job().unwrap();
        names::is_dns1123_subdomain(meta::name(&job)).unwrap();
        names::validate_label_value(meta::name(&job)).unwrap();
        names::validate_label_value(meta::label(&job, "openyurt.io/conversion-node").unwrap()).unwrap();
        assert_eq!(node_conversion::node_of(&job), Some(cluster.name.as_str()));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..property_config() })]

    /// Applies only a random prefix of each plan, to simulate crashes, while labels change and Jobs finish.
    #[test]
    fn the_machine_converges_to_the_pool_label(
        was_cordoned: bool,
        steps in prop::collection::vec((0..8, 0..6_usize), 0..24),
    ) {
        let mut cluster = Cluster::new("n");
        cluster.patch_node(&json!({"spec": {"unschedulable": was_cordoned}}));
        for (event, applied) in steps {
            match event {
                0 => cluster.set_label(NODE_POOL_LABEL, Some("site")),
                1 => cluster.set_label(NODE_POOL_LABEL, None),
                2 => cluster.finish_job("Complete"),
                3 => cluster.finish_job("Failed"),
                4 => cluster.expire_job(),
                _ => &mut cluster,
            };
            let plan = cluster.plan();
            cluster.objects.apply(plan.actions.into_iter().take(applied).collect());
        }
        for _ in 0..3 {
            cluster.reconcile();
            cluster.finish_job("Complete").reconcile();
            cluster.expire_job();
        }
        let is_in_pool = meta::label(cluster.node(), NODE_POOL_LABEL).is_some();
        prop_assert_eq!(cluster.has_proxy, is_in_pool);
        prop_assert_eq!(meta::label(cluster.node(), EDGE_WORKER_LABEL).is_some(), is_in_pool);
        prop_assert_eq!(cluster.node()["spec"]["unschedulable"] == true, was_cordoned);
    }
}

//! Service topology, and load balancers in several pools.

use std::sync::Arc;

use edge_api::builtin::{ENDPOINT_SLICES, SERVICES};
use edge_api::keys::{
    NODE_POOL_SELECTOR_ANNOTATION, POOL_SERVICE_FINALIZER, POOL_SERVICE_MANAGED_BY_LABEL,
    TOPOLOGY_KEYS_ANNOTATION, UPDATE_TRIGGER_ANNOTATION,
};
use edge_api::{NODE_POOLS, POOL_SERVICES};
use jiff::Timestamp;
use machinery::patch::merge_patch;
use machinery::reconcile::{Action, Plan};
use machinery::{ApiResource, meta};
use pools_plan::{load_balancer, topology};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::node_pools::{apply_plan, property_config};
use crate::objects::Objects;

#[test]
fn each_change_of_topology_writes_once_even_within_a_second() {
    let mut slice = json!({"metadata": {"namespace": "shop", "name": "web-1", "labels": {"kubernetes.io/service-name": "web"}}});
    let pool = Some("openyurt.io/nodepool");
    for (keys, writes) in [
        (None, false),
        (pool, true),
        (pool, false),
        (Some("kubernetes.io/hostname"), true),
        (None, true),
        (None, false),
    ] {
        let service =
            load_balancer::project(json!({"metadata": {"annotations": {TOPOLOGY_KEYS_ANNOTATION: keys}}}));
        let projected = topology::project_slice(slice.clone());
        assert_eq!(projected["service"], "web");
        let plan = topology::plan(
            &ENDPOINT_SLICES,
            &projected,
            &service,
            Timestamp::from_second(7).unwrap(),
        );
        assert_eq!(plan.has_writes(), writes, "{keys:?}");
        slice = apply_plan(&ENDPOINT_SLICES, &slice, plan);
    }
    assert_eq!(
        slice["metadata"]["annotations"],
        json!({UPDATE_TRIGGER_ANNOTATION: "7"})
    );
}

/// A cluster with the pools `a`, `b` and `c`, and a Service `web` that selects `a` and `b`.
struct Cluster {
    objects: Objects,
}

impl Cluster {
    fn new() -> Self {
        let mut objects = Objects::default();
        for (name, tier) in [("a", "shop"), ("b", "shop"), ("c", "lab")] {
            objects.insert(
                &NODE_POOLS,
                json!({"metadata": {"name": name, "uid": name, "labels": {"tier": tier, "name": name}}}),
            );
        }
        objects.insert(&SERVICES, json!({
            "metadata": {"name": "web", "uid": "web", "annotations": {NODE_POOL_SELECTOR_ANNOTATION: "tier=shop"}},
            "spec": {"type": "LoadBalancer", "loadBalancerClass": "elb"},
        }));
        let mut cluster = Self { objects };
        cluster.reconcile();
        cluster
    }

    fn service(&self) -> &Value {
        self.objects.get(&SERVICES, "", "web").unwrap()
    }

    fn plan(&self) -> Plan {
        let mut candidates = self.objects.list(&POOL_SERVICES);
        candidates.retain(|it| load_balancer::possible_owner_services(it).any(|name| name == "web"));
        load_balancer::plan(
            &load_balancer::project(self.service().clone()),
            &self.objects.list(&NODE_POOLS),
            &candidates,
        )
    }

    /// Returns the reasons of the events.
    fn reconcile(&mut self) -> Vec<String> {
        let first = self.plan();
        self.objects.apply(first.clone());
        // The finalizer is removed in a second step.
        self.objects.apply(self.plan());
        assert!(!self.plan().has_writes(), "{:?}", self.plan());
        let reason = |action| {
            if let Action::Event { reason, .. } = action {
                Some(reason)
            } else {
                None
            }
        };
        first.actions.into_iter().filter_map(reason).collect()
    }

    fn patch_and_reconcile(&mut self, resource: &ApiResource, name: &str, patch: Value) -> Vec<String> {
        let mut object = self
            .objects
            .get(resource, "", name)
            .cloned()
            .unwrap_or(json!({"metadata": {"name": name}}));
        merge_patch(&mut object, &patch);
        self.objects.insert(resource, object);
        self.reconcile()
    }

    fn set_pool_selector(&mut self, selector: &str) -> Vec<String> {
        self.patch_and_reconcile(
            &SERVICES,
            "web",
            json!({"metadata": {"annotations": {NODE_POOL_SELECTOR_ANNOTATION: selector}}}),
        )
    }

    fn pool_service_names(&self) -> Vec<String> {
        self.objects
            .list(&POOL_SERVICES)
            .iter()
            .map(|it: &Arc<Value>| meta::name(it).to_owned())
            .collect()
    }
}

#[test]
fn pool_services_follow_the_selector_and_the_pools() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.pool_service_names(), ["web-a", "web-b"]);
    assert!(meta::has_finalizer(cluster.service(), POOL_SERVICE_FINALIZER));
    cluster.set_pool_selector("name in (b, c)");
    assert_eq!(cluster.pool_service_names(), ["web-b", "web-c"]);
    assert_eq!(
        cluster.set_pool_selector("name in (b"),
        ["InvalidNodePoolSelector"]
    );
    assert_eq!(cluster.pool_service_names(), ["web-b", "web-c"]);
    cluster.set_pool_selector("tier=shop");
    cluster.patch_and_reconcile(
        &NODE_POOLS,
        "a",
        json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
    );
    assert_eq!(cluster.pool_service_names(), ["web-b"]);
    assert_eq!(cluster.set_pool_selector("tier=none"), ["NoMatchNodePool"]);
    assert_eq!(cluster.pool_service_names(), [""; 0]);
}

#[test]
fn the_statuses_are_aggregated_in_the_service() {
    let mut cluster = Cluster::new();
    for (name, ip, id) in [("web-a", "2.2.3.4", "lb34567"), ("web-b", "1.2.3.4", "lb23456")] {
        let status = json!({
            "loadBalancer": {"ingress": [{"ip": ip}]}, "aggregateToAnnotations": {"lb-id": id}, "aggregateToLabels": {"kind": "elb"},
        });
        cluster.patch_and_reconcile(&POOL_SERVICES, name, json!({"status": status}));
    }
    assert_eq!(
        cluster.service()["status"]["loadBalancer"]["ingress"],
        json!([{"ip": "1.2.3.4"}, {"ip": "2.2.3.4"}])
    );
    assert_eq!(
        meta::annotation(cluster.service(), "aggregated.lb-id"),
        Some("lb23456,lb34567")
    );
    assert_eq!(meta::label(cluster.service(), "aggregated.kind"), Some("elb"));

    // A comma is not allowed in a label.
    let events = cluster.patch_and_reconcile(
        &POOL_SERVICES,
        "web-b",
        json!({"status": {"aggregateToLabels": {"kind": "nlb"}}}),
    );
    assert_eq!(events, ["InvalidAggregate"]);
    assert_eq!(meta::label(cluster.service(), "aggregated.kind"), None);

    cluster.set_pool_selector("name=a");
    assert_eq!(
        meta::annotation(cluster.service(), "aggregated.lb-id"),
        Some("lb34567")
    );
    cluster.patch_and_reconcile(
        &POOL_SERVICES,
        "web-a",
        json!({"status": {"aggregateToAnnotations": null}}),
    );
    assert_eq!(meta::annotation(cluster.service(), "aggregated.lb-id"), None);
}

#[test]
fn the_finalizer_is_removed_after_the_last_pool_service() {
    let mut cluster = Cluster::new();
    cluster.patch_and_reconcile(
        &POOL_SERVICES,
        "web-a",
        json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
    );
    cluster.patch_and_reconcile(&SERVICES, "web", json!({"spec": {"type": "ClusterIP"}}));
    assert_eq!(cluster.pool_service_names(), ["web-a"]);
    assert!(meta::has_finalizer(cluster.service(), POOL_SERVICE_FINALIZER));
    cluster.patch_and_reconcile(
        &POOL_SERVICES,
        "web-a",
        json!({"metadata": {"deletionTimestamp": null}}),
    );
    assert!(!meta::has_finalizer(cluster.service(), POOL_SERVICE_FINALIZER));
}

#[test]
fn an_unowned_pool_service_is_not_modified() {
    let other_service =
        json!({"apiVersion": "v1", "kind": "Service", "name": "other", "uid": "o", "controller": true});
    for metadata in [
        json!({"labels": {POOL_SERVICE_MANAGED_BY_LABEL: "other"}}),
        json!({"ownerReferences": [other_service]}),
    ] {
        let mut cluster = Cluster::new();
        assert_eq!(
            cluster.patch_and_reconcile(&POOL_SERVICES, "web-a", json!({"metadata": metadata})),
            ["ManagedConflict"]
        );
        cluster.set_pool_selector("name=b");
        assert_eq!(cluster.pool_service_names(), ["web-a", "web-b"]);
    }
}

#[test]
fn edits_of_a_pool_service_are_undone() {
    for edit in [
        json!({"metadata": {"labels": {"openyurt.io/service-name": "x"}}}),
        json!({"metadata": {"ownerReferences": null}}),
        json!({"spec": {"loadBalancerClass": "x"}}),
    ] {
        let mut cluster = Cluster::new();
        let before = cluster.objects.clone();
        assert_eq!(
            cluster.patch_and_reconcile(&POOL_SERVICES, "web-a", edit),
            ["Modified"]
        );
        assert_eq!(cluster.objects, before);
    }
}

proptest! {
    #![proptest_config(property_config())]

    #[test]
    fn the_service_lists_the_addresses_of_the_selected_pools(
        selections in prop::collection::vec(prop::sample::subsequence(&["a", "b", "c"][..], 1..=3), 1..5),
    ) {
        let mut cluster = Cluster::new();
        for pools in selections {
            cluster.set_pool_selector(&format!("name in ({})", pools.join(",")));
            for pool in &pools {
                let status = json!({"loadBalancer": {"ingress": [{"hostname": pool}]}});
                cluster.patch_and_reconcile(&POOL_SERVICES, &format!("web-{pool}"), json!({"status": status}));
            }
            let expected: Value = pools.iter().map(|pool| json!({"hostname": pool})).collect();
            prop_assert_eq!(&cluster.service()["status"]["loadBalancer"]["ingress"], &expected);
            prop_assert_eq!(cluster.pool_service_names().len(), pools.len());
        }
    }
}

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

use crate::node_pools::{apply_plan, seeded};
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
struct World(Objects);

impl World {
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
        let mut world = Self(objects);
        world.reconcile();
        world
    }

    fn service(&self) -> &Value {
        self.0.get(&SERVICES, "", "web").unwrap()
    }

    fn plan(&self) -> Plan {
        let mut candidates = self.0.list(&POOL_SERVICES);
        candidates.retain(|it| load_balancer::possible_services(it).any(|name| name == "web"));
        load_balancer::plan(
            &load_balancer::project(self.service().clone()),
            &self.0.list(&NODE_POOLS),
            &candidates,
        )
    }

    /// Returns the reasons of the events.
    fn reconcile(&mut self) -> Vec<String> {
        let first = self.plan();
        self.0.apply(first.clone());
        // The finalizer is removed in a second step.
        self.0.apply(self.plan());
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

    fn change(&mut self, resource: &ApiResource, name: &str, patch: Value) -> Vec<String> {
        let mut object = self
            .0
            .get(resource, "", name)
            .cloned()
            .unwrap_or(json!({"metadata": {"name": name}}));
        merge_patch(&mut object, &patch);
        self.0.insert(resource, object);
        self.reconcile()
    }

    fn select(&mut self, selector: &str) -> Vec<String> {
        self.change(
            &SERVICES,
            "web",
            json!({"metadata": {"annotations": {NODE_POOL_SELECTOR_ANNOTATION: selector}}}),
        )
    }

    fn names(&self) -> Vec<String> {
        self.0
            .list(&POOL_SERVICES)
            .iter()
            .map(|it: &Arc<Value>| meta::name(it).to_owned())
            .collect()
    }
}

#[test]
fn pool_services_follow_the_selector_and_the_pools() {
    let mut world = World::new();
    assert_eq!(world.names(), ["web-a", "web-b"]);
    assert!(meta::has_finalizer(world.service(), POOL_SERVICE_FINALIZER));
    world.select("name in (b, c)");
    assert_eq!(world.names(), ["web-b", "web-c"]);
    assert_eq!(world.select("name in (b"), ["InvalidNodePoolSelector"]);
    assert_eq!(world.names(), ["web-b", "web-c"]);
    world.select("tier=shop");
    world.change(
        &NODE_POOLS,
        "a",
        json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
    );
    assert_eq!(world.names(), ["web-b"]);
    assert_eq!(world.select("tier=none"), ["NoMatchNodePool"]);
    assert_eq!(world.names(), [""; 0]);
}

#[test]
fn the_statuses_are_aggregated_in_the_service() {
    let mut world = World::new();
    for (name, ip, id) in [("web-a", "2.2.3.4", "lb34567"), ("web-b", "1.2.3.4", "lb23456")] {
        let status = json!({
            "loadBalancer": {"ingress": [{"ip": ip}]}, "aggregateToAnnotations": {"lb-id": id}, "aggregateToLabels": {"kind": "elb"},
        });
        world.change(&POOL_SERVICES, name, json!({"status": status}));
    }
    assert_eq!(
        world.service()["status"]["loadBalancer"]["ingress"],
        json!([{"ip": "1.2.3.4"}, {"ip": "2.2.3.4"}])
    );
    assert_eq!(
        meta::annotation(world.service(), "aggregated.lb-id"),
        Some("lb23456,lb34567")
    );
    assert_eq!(meta::label(world.service(), "aggregated.kind"), Some("elb"));

    // A comma is not allowed in a label.
    let events = world.change(
        &POOL_SERVICES,
        "web-b",
        json!({"status": {"aggregateToLabels": {"kind": "nlb"}}}),
    );
    assert_eq!(events, ["InvalidAggregate"]);
    assert_eq!(meta::label(world.service(), "aggregated.kind"), None);

    world.select("name=a");
    assert_eq!(
        meta::annotation(world.service(), "aggregated.lb-id"),
        Some("lb34567")
    );
    world.change(
        &POOL_SERVICES,
        "web-a",
        json!({"status": {"aggregateToAnnotations": null}}),
    );
    assert_eq!(meta::annotation(world.service(), "aggregated.lb-id"), None);
}

#[test]
fn the_finalizer_is_removed_after_the_last_pool_service() {
    let mut world = World::new();
    world.change(
        &POOL_SERVICES,
        "web-a",
        json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
    );
    world.change(&SERVICES, "web", json!({"spec": {"type": "ClusterIP"}}));
    assert_eq!(world.names(), ["web-a"]);
    assert!(meta::has_finalizer(world.service(), POOL_SERVICE_FINALIZER));
    world.change(
        &POOL_SERVICES,
        "web-a",
        json!({"metadata": {"deletionTimestamp": null}}),
    );
    assert!(!meta::has_finalizer(world.service(), POOL_SERVICE_FINALIZER));
}

#[test]
fn an_unowned_pool_service_is_not_modified() {
    let other_service =
        json!({"apiVersion": "v1", "kind": "Service", "name": "other", "uid": "o", "controller": true});
    for metadata in [
        json!({"labels": {POOL_SERVICE_MANAGED_BY_LABEL: "other"}}),
        json!({"ownerReferences": [other_service]}),
    ] {
        let mut world = World::new();
        assert_eq!(
            world.change(&POOL_SERVICES, "web-a", json!({"metadata": metadata})),
            ["ManagedConflict"]
        );
        world.select("name=b");
        assert_eq!(world.names(), ["web-a", "web-b"]);
    }
}

#[test]
fn edits_of_a_pool_service_are_undone() {
    for edit in [
        json!({"metadata": {"labels": {"openyurt.io/service-name": "x"}}}),
        json!({"metadata": {"ownerReferences": null}}),
        json!({"spec": {"loadBalancerClass": "x"}}),
    ] {
        let mut world = World::new();
        let before = world.0.clone();
        assert_eq!(world.change(&POOL_SERVICES, "web-a", edit), ["Modified"]);
        assert_eq!(world.0, before);
    }
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn the_service_lists_the_addresses_of_the_selected_pools(
        selections in prop::collection::vec(prop::sample::subsequence(&["a", "b", "c"][..], 1..=3), 1..5),
    ) {
        let mut world = World::new();
        for pools in selections {
            world.select(&format!("name in ({})", pools.join(",")));
            for pool in &pools {
                let status = json!({"loadBalancer": {"ingress": [{"hostname": pool}]}});
                world.change(&POOL_SERVICES, &format!("web-{pool}"), json!({"status": status}));
            }
            let expected: Value = pools.iter().map(|pool| json!({"hostname": pool})).collect();
            prop_assert_eq!(&world.service()["status"]["loadBalancer"]["ingress"], &expected);
            prop_assert_eq!(world.names().len(), pools.len());
        }
    }
}

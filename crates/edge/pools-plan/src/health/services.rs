//! Finds the pools in which a Service with pool topology has no endpoint, and so refuses every connection.

use std::collections::BTreeMap;

use edge_api::health::{Reason, Subject, UNSERVED_POOLS_ANNOTATION};
use edge_api::platform_admin::GENERATED_LABEL;
use machinery::json::{items, strings, text};
use machinery::meta;
use serde_json::{Value, json};

use super::{Finding, Pools, Snapshot};
use crate::topology::topology_keys;

/// Whether a Service has pool topology. Those of a PlatformAdmin are left out, because it names its own pools.
pub fn is_checked_service(service: &Value) -> bool {
    matches!(
        topology_keys(service),
        Some("openyurt.io/nodepool" | "kubernetes.io/zone")
    ) && service["spec"]["type"] != "ExternalName"
        && meta::label(service, GENERATED_LABEL).is_none()
}

/// Projects an EndpointSlice to its Service, and the nodes of its ready and other endpoints.
pub fn project_slice(slice: Value) -> Value {
    let nodes = |is_ready: bool| {
        let endpoints =
            items(&slice["endpoints"]).filter(|it| (it["conditions"]["ready"] != false) == is_ready);
        Value::from_iter(endpoints.filter_map(|it| it["nodeName"].as_str()))
    };
    json!({
        "metadata": {"namespace": meta::namespace(&slice), "name": meta::name(&slice)},
        "service": meta::label(&slice, "kubernetes.io/service-name"), "ready": nodes(true), "unready": nodes(false),
    })
}

pub(super) fn check(snapshot: &Snapshot, pools: &Pools<'_>, found: &mut Vec<Finding>) {
    // By namespace, Service and pool.
    let mut has_ready_endpoint = BTreeMap::<_, bool>::new();
    for slice in &snapshot.slices {
        for (field, is_ready) in [("ready", true), ("unready", false)] {
            for pool in strings(&slice[field]).filter_map(|node| pools.of_node(node)) {
                let key = (meta::namespace(slice), text(&slice["service"]), pool);
                *has_ready_endpoint.entry(key).or_default() |= is_ready;
            }
        }
    }
    for service in &snapshot.services {
        let unserved = meta::annotation(service, UNSERVED_POOLS_ANNOTATION).unwrap_or_default();
        let is_served = |pool: &&str| !unserved.split(',').any(|it| [*pool, "*"].contains(&it.trim()));
        for pool in pools.names().filter(is_served) {
            let finding = |message| {
                Finding::new(
                    Subject::of(Reason::NoEndpointInPool, "Service", service),
                    pool,
                    message,
                )
            };
            match has_ready_endpoint.get(&(meta::namespace(service), meta::name(service), pool)) {
                None if service["spec"]["selector"].is_null() => {
                    found.push(finding(
                        "it has no selector, and its EndpointSlices name no node of the pool",
                    ));
                }
                Some(true) => {}
                None | Some(false) if pools.is_offline(pool) => {}
                None => found.push(finding("none of its endpoints is in the pool")),
                Some(false) => found.push(finding("none of its pods in the pool is ready").may_be_starting()),
            }
        }
    }
}

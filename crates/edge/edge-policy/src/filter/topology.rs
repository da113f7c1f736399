//! Service topology: which Services keep their traffic on the node or in the pool, and which nodes the pool has.

use std::collections::{BTreeMap, BTreeSet};

use edge_api::node_bucket::NodeBucket;
use edge_api::node_pool::NodePool;
use machinery::json::text;
use serde_json::Value;

use super::rules::elements;
use super::{Node, PartialObject, PodsByNode, reported};

const TOPOLOGY_ANNOTATION: &str = "openyurt.io/topologyKeys";
const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TrafficScope {
    Node,
    Pool,
}

/// The state that [`super::Filter::ServiceTopology`] needs besides the filtered object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Topology {
    /// The annotated Services, by namespace and name.
    services: BTreeMap<String, BTreeMap<String, TrafficScope>>,
    /// The last known nodes of the pool. The node itself is in scope even if it is not among them.
    pub pool_nodes: BTreeSet<String>,
    /// Whether pool topology is switched off, which leaves such a Service's endpoints as they are.
    pub ignores_pools: bool,
    /// The Services with `publishNotReadyAddresses`, by namespace and name.
    publishing_not_ready: BTreeSet<(String, String)>,
    /// The nodes' pod reports, which apply while the cloud's endpoints may be out of date.
    pub reported: PodsByNode,
    /// The nodes whose pod reports a client may have missed before it resumed its watch. This is set only in that
    /// client's own copy of the topology.
    pub stale_nodes: BTreeSet<String>,
}

impl Topology {
    /// Records a Service's JSON, or `None` if it was deleted. Returns whether its endpoints now filter differently.
    pub fn set_service(&mut self, namespace: &str, name: &str, json: Option<&[u8]>) -> bool {
        let scope = json.and_then(PartialObject::of).and_then(|service| {
            match service.metadata.annotations[TOPOLOGY_ANNOTATION].as_str()? {
                HOSTNAME_LABEL => Some(TrafficScope::Node),
                "openyurt.io/nodepool" | "kubernetes.io/zone" => Some(TrafficScope::Pool),
                _ => None,
            }
        });
        let key = (namespace.to_owned(), name.to_owned());
        let changed = if json.is_some_and(publishes_not_ready) {
            self.publishing_not_ready.insert(key)
        } else {
            self.publishing_not_ready.remove(&key)
        };
        if scope == self.scope(namespace, name) {
            return changed;
        }
        let services = self.services.entry(namespace.to_owned()).or_default();
        match scope {
            Some(scope) => services.insert(name.to_owned(), scope),
            None => services.remove(name),
        };
        if services.is_empty() {
            self.services.remove(namespace);
        }
        true
    }

    /// Records the JSON of the node's NodePool, or of all its NodeBuckets. Returns whether the members changed.
    /// Without objects the pool is unknown, and its last known members stay.
    pub fn set_pool<'a>(&mut self, objects: impl IntoIterator<Item = &'a [u8]>) -> bool {
        let mut nodes: Option<BTreeSet<String>> = None;
        for object in objects
            .into_iter()
            .filter_map(|json| serde_json::from_slice::<Value>(json).ok())
        {
            let pool_members = NodePool::view(&object).status().members().nodes().iter();
            let bucket_members = NodeBucket::view(&object)
                .nodes()
                .iter()
                .filter_map(|node| node.name());
            nodes
                .get_or_insert_default()
                .extend(pool_members.chain(bucket_members).map(str::to_owned));
        }
        nodes.is_some_and(|nodes| std::mem::replace(&mut self.pool_nodes, nodes) != self.pool_nodes)
    }

    /// Whether an EndpointSlice or Endpoints object belongs to a Service with a topology.
    pub fn has_service_topology(&self, json: &[u8]) -> bool {
        let partial_object = PartialObject::of(json);
        partial_object.is_some_and(|partial_object| {
            self.scope(&partial_object.metadata.namespace, service_name(&partial_object))
                .is_some()
        })
    }

    pub(super) fn has_services_in(&self, namespace: &str) -> bool {
        self.services.contains_key(namespace)
    }

    fn scope(&self, namespace: &str, name: &str) -> Option<TrafficScope> {
        self.services.get(namespace)?.get(name).copied()
    }

    /// Whether an object mentions one of the `stale_nodes`. If so, the client's copy of the object may differ from
    /// what filtering with this topology produces.
    pub fn may_be_stale(&self, json: &[u8]) -> bool {
        reported::mentions_any_node(json, self.stale_nodes.iter())
    }

    /// Filters an EndpointSlice or Endpoints object. Returns whether it changed.
    pub(super) fn apply(&self, node: &Node, object: &mut Value) -> bool {
        let Ok(partial_object) = <PartialObject as serde::Deserialize>::deserialize(&*object) else {
            return false;
        };
        let service = (
            partial_object.metadata.namespace.clone(),
            service_name(&partial_object).to_owned(),
        );
        self.remove_out_of_scope(node, &partial_object, object)
            | (!self.reported.is_empty()
                && reported::apply(
                    &self.reported,
                    self.publishing_not_ready.contains(&service),
                    object,
                ))
    }

    /// Removes the endpoints that are outside the Service's topology scope or have no node name. Returns whether any
    /// were removed.
    fn remove_out_of_scope(&self, node: &Node, partial_object: &PartialObject, object: &mut Value) -> bool {
        let includes_pool = match self.scope(&partial_object.metadata.namespace, service_name(partial_object))
        {
            Some(TrafficScope::Node) => false,
            Some(TrafficScope::Pool) if node.pool.is_empty() => false,
            Some(TrafficScope::Pool) if !self.ignores_pools => true,
            Some(TrafficScope::Pool) | None => return false,
        };
        let in_scope = |endpoint: &Value| {
            // discovery.k8s.io/v1beta1 has the node in `topology`.
            let name = endpoint["nodeName"]
                .as_str()
                .or(endpoint["topology"][HOSTNAME_LABEL].as_str());
            name.is_some_and(|name| name == node.name || (includes_pool && self.pool_nodes.contains(name)))
        };
        let mut changed = retain(object, "endpoints", in_scope);
        let lists = ["addresses", "notReadyAddresses"];
        for subset in elements(object, "/subsets") {
            for list in lists {
                changed |= retain(subset, list, in_scope);
            }
        }
        changed
            | retain(object, "subsets", |subset| {
                lists.iter().any(|list| !subset[list][0].is_null())
            })
    }
}

fn publishes_not_ready(service: &[u8]) -> bool {
    const FIELD: &str = "publishNotReadyAddresses";
    memchr::memmem::find(service, FIELD.as_bytes()).is_some()
        && serde_json::from_slice::<Value>(service).is_ok_and(|service| service["spec"][FIELD] == true)
}

/// Returns whether an element was removed from the array field.
fn retain(object: &mut Value, field: &str, keep: impl Fn(&Value) -> bool) -> bool {
    object
        .get_mut(field)
        .and_then(Value::as_array_mut)
        .is_some_and(|elements| {
            let before = elements.len();
            elements.retain(keep);
            elements.len() < before
        })
}

fn service_name(partial_object: &PartialObject) -> &str {
    match partial_object.address_type {
        Some(_) => text(&partial_object.metadata.labels["kubernetes.io/service-name"]),
        None => &partial_object.metadata.name,
    }
}

/// The name of the Service that an EndpointSlice or Endpoints object belongs to.
pub fn service_of(json: &[u8]) -> Option<String> {
    Some(service_name(&PartialObject::of(json)?).to_owned()).filter(|name| !name.is_empty())
}

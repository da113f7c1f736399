//! Returns an edge node to its pool after its Node was deleted. Each edge node has a record: a ConfigMap that outlives
//! the Node, and that nodes cannot write. The Node webhook restores from it, and [`plan`] does if the webhook was down.

use edge_api::builtin::{CONFIG_MAPS, NODES};
use edge_api::keys::{
    AUTONOMY_ANNOTATION, AUTONOMY_DURATION_ANNOTATION, BINDING_ANNOTATION, EDGE_WORKER_LABEL,
    NODE_POOL_LABEL, PREVIOUS_ATTRIBUTES_ANNOTATION, REGISTERED_BY_PROXY_ANNOTATION, ZONE_LABEL,
};
use edge_api::proxy_upgrade::{IMAGE_ANNOTATION, SKIP_LABEL};
use machinery::meta;
use machinery::patch::merge_diff;
use machinery::reconcile::{Action, Plan};
use serde_json::{Value, json};

use crate::node;

/// The label of every record.
pub const RECORD_LABEL: &str = "edge.tombolo.io/node-membership";
/// The longest node name that fits into a record's name with its prefix and a hash.
const MAX_NAME_BYTES: usize = 230;
/// The recorded zone of a node whose zone is its pool. It is no valid label value, and follows an edit of the pool.
const POOL_AS_ZONE: &str = "(pool)";
/// What is restored: the key in the record, and the map and key in the Node's metadata.
const FIELDS: [(&str, &str, &str); 8] = [
    ("pool", "labels", NODE_POOL_LABEL),
    ("zone", "labels", ZONE_LABEL),
    ("skip-proxy-upgrade", "labels", SKIP_LABEL),
    ("proxy-image", "annotations", IMAGE_ANNOTATION),
    ("autonomy", "annotations", AUTONOMY_ANNOTATION),
    ("autonomy-duration", "annotations", AUTONOMY_DURATION_ANNOTATION),
    ("binding", "annotations", BINDING_ANNOTATION),
    // Without this, a value that came from the pool would stay on the Node after the pool drops it.
    ("pool-attributes", "annotations", PREVIOUS_ATTRIBUTES_ANNOTATION),
];

/// Returns the name of a node's record.
pub fn record_name(node: &str) -> String {
    match node.split_at(node.floor_char_boundary(MAX_NAME_BYTES)) {
        (name, "") => format!("edge-node-{name}"),
        (start, rest) => format!("edge-node-{start}{:08x}", super::stable_hash(start, rest)),
    }
}

/// Returns the name of a record's node, or `None` for another ConfigMap.
pub fn node_of(record: &Value) -> Option<&str> {
    meta::label(record, RECORD_LABEL).and(record["data"]["node"].as_str())
}

/// Returns whether a Node registered as an edge node, and [`plan`] has not yet settled its pool.
pub fn is_pending(node: &Value) -> bool {
    meta::annotation(node, REGISTERED_BY_PROXY_ANNOTATION).is_some()
}

/// Copies a record into its Node, over the values that the Node registered with. Returns the pool, or `None` if the
/// record is not this node's or names no pool.
pub(super) fn restore<'a>(node: &mut Value, record: &'a Value) -> Option<&'a str> {
    let pool = record["data"]["pool"].as_str();
    let pool = pool.filter(|pool| !pool.is_empty() && node_of(record) == Some(meta::name(node)))?;
    meta::set_label(node, EDGE_WORKER_LABEL, "true");
    for (field, map, key) in FIELDS {
        if let Some(value) = record["data"].get(field) {
            meta::ensure_map(&mut node["metadata"], map).insert(key.to_owned(), value.clone());
        }
    }
    if meta::label(node, ZONE_LABEL) == Some(POOL_AS_ZONE) {
        meta::set_label(node, ZONE_LABEL, pool);
    }
    Some(pool)
}

/// Restores a pending Node from its record. For any other Node, the record in `namespace` follows the Node.
///
/// `pool` is the NodePool whose attributes the Node inherits, if any. The record includes them before the Node has
/// them, so that it need not be written again.
pub fn plan(node: &Value, pool: Option<&Value>, record: Option<&Value>, namespace: &str) -> Plan {
    if is_pending(node) {
        let mut restored = node.clone();
        let pool = record.and_then(|record| restore(&mut restored, record));
        meta::ensure_annotations(&mut restored).remove(REGISTERED_BY_PROXY_ANNOTATION);
        let mut patch = merge_diff(node, &restored);
        patch["metadata"]["resourceVersion"] = json!(meta::resource_version(node));
        let event = pool.map(|pool| {
            let name = record_name(meta::name(node));
            let note = format!("returned to NodePool {pool:?}, as recorded in ConfigMap {namespace}/{name}");
            Action::normal(node, "ReturnedToPool", note)
        });
        return std::iter::once(Action::patch(&NODES, node, patch))
            .chain(event)
            .collect();
    }
    let inherited = pool.map(|pool| super::attributes::applied(node, pool));
    let node = inherited.as_ref().unwrap_or(node);
    if node::pool(node).is_none() || meta::label(node, EDGE_WORKER_LABEL) != Some("true") {
        return Plan::from_iter(record.map(|record| Action::delete(&CONFIG_MAPS, record)));
    }
    let fields = FIELDS
        .into_iter()
        .filter_map(|(field, map, key)| Some((field, node["metadata"][map][key].as_str()?)));
    let mut data: Value = fields.chain([("node", meta::name(node))]).collect();
    if data["zone"] == data["pool"] {
        data["zone"] = json!(POOL_AS_ZONE);
    }
    Plan::from_iter(match record {
        Some(record) => (record["data"] != data).then(|| {
            Action::patch(
                &CONFIG_MAPS,
                record,
                json!({"data": merge_diff(&record["data"], &data)}),
            )
        }),
        None => Some(Action::Create {
            resource: CONFIG_MAPS,
            object: json!({
                "apiVersion": "v1", "kind": "ConfigMap", "data": data,
                "metadata": {"namespace": namespace, "name": record_name(meta::name(node)), "labels": {RECORD_LABEL: "true"}},
            }),
        }),
    })
}

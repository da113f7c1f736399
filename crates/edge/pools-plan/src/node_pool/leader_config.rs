//! Publishes a pool's members and leaders to its edge proxies: the ConfigMap `leader-hub-POOL`, and the leaders'
//! ClusterRole.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use edge_api::builtin::{CLUSTER_ROLES, CONFIG_MAPS};
use edge_api::keys::{CONFIG_MAP_NAME_LABEL, config_map_name_label};
use edge_api::node_pool::NodePool;
use machinery::json::{items, list, text};
use machinery::meta;
use machinery::patch::merge_diff;
use machinery::reconcile::{Action, Plan};
use serde_json::{Value, json};

use super::{is_owned_by, owner_references_to};
use crate::node;

/// The name prefix of a pool's ConfigMap.
pub const CONFIG_MAP_PREFIX: &str = "leader-hub-";
/// The ClusterRole that lets leaders list and watch the pool-scope resources.
pub const MULTIPLEXER_ROLE: &str = "yurt-hub-multiplexer";
/// The ConfigMap lists no members for a pool with more nodes than this. Offline, every listed member reports its pods
/// to every other member, which does not scale to larger pools.
const MAX_MEMBERS: usize = 100;

/// Returns whether a Node update can change the ConfigMap.
pub fn is_relevant_node_update(old: &Value, new: &Value) -> bool {
    node::internal_ip(old) != node::internal_ip(new)
}

/// Keeps a pool's ConfigMap in sync with the pool and its nodes. `stored` is the existing ConfigMap in `namespace`, if
/// any.
pub fn plan_config_map(pool: &Value, nodes: &[Arc<Value>], stored: Option<&Value>, namespace: &str) -> Plan {
    if meta::is_deleting(pool) {
        return Plan::default();
    }
    let (spec, status) = (NodePool::view(pool).spec(), NodePool::view(pool).status());
    let name = format!("{CONFIG_MAP_PREFIX}{}", meta::name(pool));
    let label = config_map_name_label(&name);
    let members = nodes.iter().filter(|_| nodes.len() <= MAX_MEMBERS);
    let members = members.filter_map(|it| Some([meta::name(it), node::internal_ip(it)?]));
    let leaders = status.leader_endpoints().iter();
    let resources = spec.pool_scope_metadata().iter();
    let data = json!({
        "members": join_entries(members),
        "leaders": join_entries(leaders.map(|it| [it.node_name(), it.address()])),
        "pool-scoped-metadata": join_entries(resources.map(|it| [it.group(), it.version(), it.resource()])),
        "interconnectivity": spec.inter_connectivity().unwrap_or(false).to_string(),
        "enable-leader-election": spec.enable_leader_election().unwrap_or(false).to_string(),
    });
    let mut object = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "data": data,
        "metadata": {
            "namespace": namespace, "name": name, "labels": {CONFIG_MAP_NAME_LABEL: label},
            "ownerReferences": owner_references_to(pool),
        },
    });
    Plan::from_iter(match stored {
        None => Some(Action::Apply {
            resource: CONFIG_MAPS,
            object,
        }),
        Some(stored) => {
            let is_current = stored["data"] == data
                && meta::label(stored, CONFIG_MAP_NAME_LABEL) == Some(label)
                && is_owned_by(stored, pool);
            object["data"] = merge_diff(&stored["data"], &data);
            (!is_current).then(|| Action::patch(&CONFIG_MAPS, stored, object))
        }
    })
}

/// Formats entries as a sorted `a/b,a/b` list.
fn join_entries<'a, const N: usize>(entries: impl Iterator<Item = [&'a str; N]>) -> String {
    let lines: BTreeSet<String> = entries.map(|fields| fields.join("/")).collect();
    Vec::from_iter(lines).join(",")
}

/// Keeps the leaders' ClusterRole in sync with the pool-scope resources of all pools. A wildcard is never granted.
pub fn plan_cluster_role(pools: &[Arc<Value>], stored: Option<&Value>) -> Plan {
    let mut groups: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for entry in pools
        .iter()
        .flat_map(|pool| NodePool::view(pool).spec().pool_scope_metadata())
    {
        let (group, resource) = (entry.group(), entry.resource());
        if !resource.is_empty() && !group.contains('*') && !resource.contains('*') {
            groups.entry(group).or_default().insert(resource);
        }
    }
    let rule = |(group, resources)| json!({"apiGroups": [group], "resources": resources, "verbs": ["list", "watch"]});
    let rules: Vec<Value> = groups.iter().map(rule).collect();
    if stored.is_some_and(|stored| normalize_rules(list(&stored["rules"])) == normalize_rules(&rules)) {
        return Plan::default();
    }
    let object = json!({
        "apiVersion": CLUSTER_ROLES.api_version(), "kind": CLUSTER_ROLES.kind,
        "metadata": {"name": MULTIPLEXER_ROLE}, "rules": rules,
    });
    Plan::from_iter([Action::Apply {
        resource: CLUSTER_ROLES,
        object,
    }])
}

/// Normalizes rules for order-independent comparison.
fn normalize_rules(rules: &[Value]) -> BTreeSet<BTreeMap<&str, BTreeSet<&str>>> {
    let fields = rules.iter().filter_map(Value::as_object);
    fields
        .map(|rule| {
            rule.iter()
                .map(|(field, values)| (field.as_str(), items(values).map(text).collect()))
                .collect()
        })
        .collect()
}

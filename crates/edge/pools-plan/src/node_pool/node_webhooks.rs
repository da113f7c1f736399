//! The webhooks for the pool labels of Nodes, and for Pods that avoid host-network pools.

use builtin_kinds::{field_mut, list_mut};
use edge_api::builtin::{CONFIG_MAPS, NODES, PODS};
use edge_api::keys::{
    EDGE_WORKER_LABEL, EXCLUDE_HOST_NETWORK_POOL_ANNOTATION, HOST_NETWORK_LABEL, NODE_POOL_LABEL,
    REGISTERED_BY_PROXY_ANNOTATION,
};
use edge_api::node_pool::NodePool;
use edge_api::{APPS_GROUP, NODE_POOLS, Rule, SERVICE_ACCOUNT};
use machinery::{ApiError, Cause, meta};
use serde_json::{Value, json};

use super::attributes::target_pool;
use super::membership;
use crate::admission::{
    DisableFlag, FailurePolicy, Handler, Lookups, Operation, Request, Webhook, reject_if_invalid,
};
use crate::node;

/// CEL: whether a write adds, changes or removes one of the labels in a CEL list.
macro_rules! changes_label {
    ($keys:literal) => {
        concat!(
            $keys,
            ".exists(key, (has(object.metadata.labels) && key in object.metadata.labels ? [object.metadata.labels[key]] : []) \
             != (oldObject != null && has(oldObject.metadata.labels) && key in oldObject.metadata.labels \
             ? [oldObject.metadata.labels[key]] : []))"
        )
    };
}

pub(crate) const MUTATE_NODE: Webhook = Webhook {
    name: "mutate.core.v1.node.openyurt.io",
    resource: NODES,
    operations: &[Operation::Create, Operation::Update],
    failure_policy: FailurePolicy::Ignore,
    disable_flag: DisableFlag::IndependentWebhooks("node"),
    match_condition: Some(concat!(
        changes_label!("['apps.openyurt.io/nodepool', 'apps.openyurt.io/desired-nodepool']"),
        " || oldObject == null && has(object.metadata.annotations) \
         && 'edge.tombolo.io/registered-by-proxy' in object.metadata.annotations \
         || oldObject == null && has(object.metadata.labels) && 'openyurt.io/is-edge-worker' in object.metadata.labels"
    )),
    rules: &[
        Rule::new(APPS_GROUP, &["nodepools"], &["get"]),
        Rule::new("", &["configmaps"], &["get"]).in_working_namespace(),
    ],
    handler: Handler::Mutate(join_pool),
};

pub(crate) const VALIDATE_NODE: Webhook = Webhook {
    name: "validate.core.v1.node.openyurt.io",
    resource: NODES,
    operations: &[Operation::Update],
    failure_policy: FailurePolicy::Ignore,
    disable_flag: DisableFlag::IndependentWebhooks("node"),
    match_condition: Some(changes_label!(
        "['apps.openyurt.io/nodepool', 'nodepool.openyurt.io/hostnetwork', 'openyurt.io/is-edge-worker']"
    )),
    rules: &[],
    handler: Handler::Validate(validate_labels),
};

pub(crate) const MUTATE_POD: Webhook = Webhook {
    name: "mutate.core.v1.pod.openyurt.io",
    resource: PODS,
    operations: &[Operation::Create],
    failure_policy: FailurePolicy::Ignore,
    disable_flag: DisableFlag::IndependentWebhooks("pod"),
    match_condition: Some(
        "has(object.metadata.annotations) && 'apps.openyurt.io/exclude-host-network-pool' in object.metadata.annotations",
    ),
    rules: &[],
    handler: Handler::Mutate(avoid_host_network_pools),
};

/// Sets a node's pool labels at admission. The controller sets them too, but possibly only after the scheduler has
/// already seen the node. A missing pool does not block the node's registration.
fn join_pool(request: &Request, lookups: &Lookups, node: &mut Value) -> Result<(), ApiError> {
    return_to_pool(request, lookups, node);
    let Some(name) = &target_pool(node).map(str::to_owned) else {
        return Ok(());
    };
    meta::set_label(node, NODE_POOL_LABEL, name);
    if lookups
        .get(&NODE_POOLS, "", name)
        .is_some_and(|pool| NodePool::view(pool).spec().is_host_network())
    {
        meta::set_label(node, HOST_NETWORK_LABEL, "true");
    }
    Ok(())
}

/// Restores the recorded pool of a node that registers through its proxy, or that labels itself as an edge node.
fn return_to_pool(request: &Request, lookups: &Lookups, node: &mut Value) {
    let name = meta::name(&request.object);
    let claims_to_be_edge = meta::label(node, EDGE_WORKER_LABEL) == Some("true")
        && request.user.strip_prefix("system:node:") == Some(name);
    if request.operation == Operation::Create
        && (membership::is_pending(node) || claims_to_be_edge)
        && let Some(record) = lookups.get(
            &CONFIG_MAPS,
            &request.working_namespace,
            &membership::record_name(name),
        )
        && membership::restore(node, record).is_some()
    {
        // The controller reports the return with an event.
        meta::set_annotation(node, REGISTERED_BY_PROXY_ANNOTATION, "true");
    }
}

fn validate_labels(request: &Request, _: &Lookups) -> Result<(), ApiError> {
    let (new, old) = (&request.object, &request.old_object);
    let changed = |key: &str| meta::label(new, key) != meta::label(old, key);
    let is_controller = request.user
        == format!(
            "system:serviceaccount:{}:{SERVICE_ACCOUNT}",
            request.working_namespace
        );
    let mut causes = Vec::new();
    let mut forbid =
        |key: &str, why: &str| causes.push(Cause::forbidden(&format!("metadata.labels[{key}]"), why));
    // Forbid a direct move between pools, because the node's edge proxy is configured with the pool's name.
    if let (Some(from), Some(to)) = (node::pool(old), node::pool(new))
        && from != to
        && !(is_controller && membership::is_pending(old))
    {
        forbid(
            NODE_POOL_LABEL,
            &format!("cannot change {from:?} to {to:?} in one step; remove the label, then add it"),
        );
    }
    if meta::label(old, HOST_NETWORK_LABEL).is_some()
        && changed(HOST_NETWORK_LABEL)
        && !is_controller
        && node::pool(new).is_some()
    {
        forbid(
            HOST_NETWORK_LABEL,
            "it follows the node's pool, and is removed when the node leaves the pool",
        );
    }
    if changed(EDGE_WORKER_LABEL)
        && !is_controller
        // Controllers that run with a kubeconfig have another name.
        && !crate::node_conversion::is_finished_by(old, new)
        && request.user != format!("system:node:{}", meta::name(new))
    {
        forbid(
            EDGE_WORKER_LABEL,
            &format!(
                "only the node itself and the node conversion may change it; add or remove the label {NODE_POOL_LABEL} to convert or revert the node"
            ),
        );
    }
    reject_if_invalid(&NODES, new, causes)
}

fn avoid_host_network_pools(_: &Request, _: &Lookups, pod: &mut Value) -> Result<(), ApiError> {
    if meta::annotation(pod, EXCLUDE_HOST_NETWORK_POOL_ANNOTATION) != Some("true") {
        return Ok(());
    }
    let path = [
        "spec",
        "affinity",
        "nodeAffinity",
        "requiredDuringSchedulingIgnoredDuringExecution",
    ];
    let required = path.into_iter().try_fold(pod, field_mut);
    let Some(terms) = required.and_then(|required| list_mut(required, "nodeSelectorTerms")) else {
        return Ok(());
    };
    if terms.is_empty() {
        terms.push(json!({}));
    }
    let exclusion = json!({"key": HOST_NETWORK_LABEL, "operator": "NotIn", "values": ["true"]});
    for expressions in terms
        .iter_mut()
        .filter_map(|term| list_mut(term, "matchExpressions"))
    {
        if !expressions.contains(&exclusion) {
            expressions.push(exclusion.clone());
        }
    }
    Ok(())
}

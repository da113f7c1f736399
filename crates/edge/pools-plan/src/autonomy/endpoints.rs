//! The webhooks that keep the Pods of an autonomous node in their Services.
//!
//! When a node stops reporting, kube-controller-manager sets `Ready` of its Pods to `False` and leaves their other
//! conditions alone. The other conditions still show whether the kubelet last reported the Pod as ready. Only such a
//! Pod stays an endpoint.

use edge_api::Rule;
use edge_api::builtin::{ENDPOINT_SLICES, ENDPOINTS, NODES, PODS};
use machinery::json::{items, list};
use machinery::{ApiError, meta};
use serde_json::{Value, json};

use super::{Autonomy, condition};
use crate::admission::{DisableFlag, FailurePolicy, Handler, Lookups, Operation, Request, Webhook};

const RULES: &[Rule] = &[Rule::new("", &["nodes", "pods"], &["get"])];

pub(crate) const MUTATE_ENDPOINTS: Webhook = Webhook {
    name: "mutate.core.v1.endpoints.openyurt.io",
    resource: ENDPOINTS,
    operations: &[Operation::Create, Operation::Update],
    failure_policy: FailurePolicy::Ignore,
    disable_flag: DisableFlag::IndependentWebhooks("endpoints"),
    match_condition: Some("has(object.subsets) && object.subsets.exists(s, has(s.notReadyAddresses))"),
    rules: RULES,
    handler: Handler::Mutate(mutate_endpoints),
};

pub(crate) const MUTATE_SLICE: Webhook = Webhook {
    name: "mutate.discovery.v1.endpointslice.k8s.io",
    resource: ENDPOINT_SLICES,
    operations: &[Operation::Create, Operation::Update],
    failure_policy: FailurePolicy::Ignore,
    disable_flag: DisableFlag::IndependentWebhooks("endpointslice"),
    match_condition: Some(
        "has(object.endpoints) && object.endpoints != null && \
         object.endpoints.exists(e, has(e.conditions) && has(e.conditions.ready) && !e.conditions.ready)",
    ),
    rules: RULES,
    handler: Handler::Mutate(mutate_slice),
};

fn mutate_endpoints(request: &Request, lookups: &Lookups, object: &mut Value) -> Result<(), ApiError> {
    let namespace = meta::namespace(&request.object);
    for subset in list_items_mut(object, "subsets") {
        let (still_serving, not_ready): (Vec<Value>, Vec<Value>) = items(&subset["notReadyAddresses"])
            .cloned()
            .partition(|address| is_still_serving(address, namespace, lookups));
        if !still_serving.is_empty() {
            let addresses = [list(&subset["addresses"]), &still_serving].concat();
            let not_ready = Some(not_ready).filter(|rest| !rest.is_empty());
            machinery::patch::merge_patch(
                subset,
                &json!({"addresses": addresses, "notReadyAddresses": not_ready}),
            );
        }
    }
    Ok(())
}

fn mutate_slice(request: &Request, lookups: &Lookups, object: &mut Value) -> Result<(), ApiError> {
    let namespace = meta::namespace(&request.object);
    for endpoint in list_items_mut(object, "endpoints") {
        let conditions = &endpoint["conditions"];
        if conditions["ready"] == false
            && conditions["terminating"] != true
            && is_still_serving(endpoint, namespace, lookups)
        {
            endpoint["conditions"]["ready"] = json!(true);
            endpoint["conditions"]["serving"] = json!(true);
        }
    }
    Ok(())
}

fn list_items_mut<'a>(object: &'a mut Value, field: &str) -> impl Iterator<Item = &'a mut Value> {
    object
        .get_mut(field)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
}

/// Whether an endpoint is a Pod on an autonomous node that its kubelet last reported as ready.
fn is_still_serving(endpoint: &Value, namespace: &str, lookups: &Lookups) -> bool {
    let target = &endpoint["targetRef"];
    let (Some(node), Some(name)) = (endpoint["nodeName"].as_str(), target["name"].as_str()) else {
        return false;
    };
    let is_local_pod = target["kind"] == "Pod"
        && target["namespace"]
            .as_str()
            .is_none_or(|target_namespace| target_namespace == namespace);
    is_local_pod
        && lookups
            .get(&NODES, "", node)
            .is_some_and(|node| Autonomy::of(node).is_on())
        && lookups.get(&PODS, namespace, name).is_some_and(|pod| {
            let gates =
                items(&pod["spec"]["readinessGates"]).filter_map(|gate| gate["conditionType"].as_str());
            target["uid"].as_str().is_none_or(|uid| uid == meta::uid(pod))
                && !meta::is_deleting(pod)
                && gates
                    .chain(["ContainersReady"])
                    .all(|it| condition(pod, it)["status"] == "True")
        })
}

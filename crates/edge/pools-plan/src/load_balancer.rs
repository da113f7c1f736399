//! A LoadBalancer Service in several pools: one PoolService for each selected pool, and their statuses aggregated in
//! the Service. Provisioning the load balancers is the job of the controller of their class.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use edge_api::builtin::SERVICES;
use edge_api::keys::{
    NODE_POOL_SELECTOR_ANNOTATION, OWNING_POOL_LABEL, POOL_SERVICE_FINALIZER, POOL_SERVICE_MANAGED_BY_LABEL,
    SERVICE_NAME_LABEL,
};
use edge_api::pool_service::PoolService;
use edge_api::{POOL_SERVICES, view};
use machinery::json::items;
use machinery::meta::{self, OwnerReference};
use machinery::names;
use machinery::patch::merge_patch;
use machinery::reconcile::{Action, Plan};
use machinery::selector::LabelSelector;
use serde_json::{Map, Value, json};

const CONTROLLER_NAME: &str = "load-balancer-set-controller";
const AGGREGATED_KEY_PREFIX: &str = "aggregated.";

/// The pool selector of a Service that requests PoolServices.
pub fn pool_selector(service: &Value) -> Option<&str> {
    let spec = &service["spec"];
    let is_eligible = spec["type"] == "LoadBalancer"
        && spec["loadBalancerClass"].is_string()
        && !meta::is_deleting(service);
    meta::annotation(service, NODE_POOL_SELECTOR_ANNOTATION)
        .filter(|text| is_eligible && !text.trim().is_empty())
}

/// Projects a Service for the informer cache. One with neither PoolServices nor a topology keeps only its name.
pub fn project(service: Value) -> Value {
    if pool_selector(&service).is_some()
        || meta::has_finalizer(&service, POOL_SERVICE_FINALIZER)
        || crate::topology::topology_keys(&service).is_some()
    {
        return crate::project::strip_managed_fields(service);
    }
    json!({"metadata": {"namespace": meta::namespace(&service), "name": meta::name(&service)}})
}

/// Returns the names of all Services that could own a PoolService. Its name is `SERVICE-POOL` and both parts may
/// contain hyphens, so every prefix that ends before a hyphen is a candidate.
pub fn possible_owner_services(pool_service: &Value) -> impl Iterator<Item = &str> {
    let name = meta::name(pool_service);
    name.match_indices('-').map(|(at, _)| &name[..at])
}

/// Plans a Service. `candidates` holds the PoolServices for which [`possible_owner_services`] includes this Service.
pub fn plan(service: &Value, pools: &[Arc<Value>], candidates: &[Arc<Value>]) -> Plan {
    let mut owned: BTreeMap<&str, &Value> = candidates
        .iter()
        .filter(|it| belongs_to_service(it, service))
        .map(|it| (meta::name(it), &**it))
        .collect();
    let selector = match pool_selector(service).map(|text| (text, LabelSelector::parse(text))) {
        None => return plan_cleanup(service, &owned),
        Some((_, Ok(selector))) => selector,
        Some((text, Err(error))) => {
            let note = format!(
                "{NODE_POOL_SELECTOR_ANNOTATION} {text:?} is invalid, so the PoolServices stay as they are: {error}"
            );
            return Plan::from_iter([Action::warning(service, "InvalidNodePoolSelector", note)]);
        }
    };
    let mut plan = Plan::from_iter(Action::add_finalizer(&SERVICES, service, POOL_SERVICE_FINALIZER));
    let selected: Vec<&Arc<Value>> = pools
        .iter()
        .filter(|pool| !meta::is_deleting(pool) && selector.matches(|key| meta::label(pool, key)))
        .collect();
    if selected.is_empty() {
        plan.push(Action::warning(
            service,
            "NoMatchNodePool",
            "the pool selector matches no NodePool",
        ));
    }
    let mut serving = Vec::new();
    for pool in selected {
        let desired = desired_pool_service(service, pool);
        let name = meta::name(&desired);
        match owned.remove(name) {
            Some(existing) if meta::is_deleting(existing) => {}
            Some(existing) => {
                plan.actions.extend(revert_edits(existing, &desired));
                serving.push(existing);
            }
            None if candidates.iter().any(|other| meta::name(other) == name) => {
                let note = format!("PoolService {name:?} belongs to another Service or controller");
                plan.push(Action::warning(service, "ManagedConflict", note));
            }
            None => plan.push(Action::Create {
                resource: POOL_SERVICES,
                object: desired,
            }),
        }
    }
    plan.actions.extend(delete_pool_services(&owned));
    plan.actions.extend(aggregate_statuses(service, &serving));
    plan
}

fn belongs_to_service(pool_service: &Value, service: &Value) -> bool {
    let owner = meta::controller(pool_service)
        .filter(|owner| owner.kind == "Service")
        .map(|owner| owner.name);
    let owner = owner.as_deref().or(meta::label(pool_service, SERVICE_NAME_LABEL));
    meta::label(pool_service, POOL_SERVICE_MANAGED_BY_LABEL) == Some(CONTROLLER_NAME)
        && owner == Some(meta::name(service))
}

fn desired_pool_service(service: &Value, pool: &Value) -> Value {
    let owners = [
        OwnerReference::controller_of(service),
        OwnerReference {
            controller: false,
            ..OwnerReference::controller_of(pool)
        },
    ];
    json!({
        "apiVersion": POOL_SERVICES.api_version(), "kind": POOL_SERVICES.kind,
        "metadata": {
            "namespace": meta::namespace(service), "name": format!("{}-{}", meta::name(service), meta::name(pool)),
            "labels": {
                SERVICE_NAME_LABEL: meta::name(service), OWNING_POOL_LABEL: meta::name(pool),
                POOL_SERVICE_MANAGED_BY_LABEL: CONTROLLER_NAME,
            },
            "ownerReferences": owners.map(|owner| owner.to_value()),
        },
        "spec": {"loadBalancerClass": service["spec"]["loadBalancerClass"]},
    })
}

fn revert_edits(existing: &Value, desired: &Value) -> Vec<Action> {
    let owners = |object| {
        let references = meta::owner_references(object).into_iter();
        references
            .map(|it| (it.kind, it.name, it.uid, it.controller))
            .collect::<BTreeSet<_>>()
    };
    let class = |object| PoolService::view(object).spec().load_balancer_class();
    let is_intact = owners(desired).is_subset(&owners(existing))
        && [SERVICE_NAME_LABEL, OWNING_POOL_LABEL]
            .iter()
            .all(|key| meta::label(existing, key) == meta::label(desired, key))
        && class(existing) == class(desired);
    if is_intact {
        return Vec::new();
    }
    vec![
        Action::patch(&POOL_SERVICES, existing, desired.clone()),
        Action::warning(
            existing,
            "Modified",
            "its labels, owners or class differed from its Service, and were restored",
        ),
    ]
}

fn delete_pool_services<'a>(pool_services: &'a BTreeMap<&str, &Value>) -> impl Iterator<Item = Action> + 'a {
    let alive = pool_services.values().filter(|it| !meta::is_deleting(it));
    alive.map(|it| Action::delete(&POOL_SERVICES, it))
}

/// Plans the cleanup. The finalizer stays until the class's controller has released every load balancer.
fn plan_cleanup(service: &Value, owned: &BTreeMap<&str, &Value>) -> Plan {
    if !owned.is_empty() || !meta::has_finalizer(service, POOL_SERVICE_FINALIZER) {
        return delete_pool_services(owned).collect();
    }
    let finalizer = Action::remove_finalizer(&SERVICES, service, POOL_SERVICE_FINALIZER);
    aggregate_statuses(service, &[])
        .into_iter()
        .chain(finalizer)
        .collect()
}

fn aggregate_statuses(service: &Value, pool_services: &[&Value]) -> Vec<Action> {
    let mut actions = Vec::new();
    let mut metadata = Map::new();
    let statuses = || pool_services.iter().map(|it| PoolService::view(it).status());
    for (field, mut desired) in [
        (
            "annotations",
            join_values_by_key(statuses().map(|it| it.aggregate_to_annotations())),
        ),
        (
            "labels",
            join_values_by_key(statuses().map(|it| it.aggregate_to_labels())),
        ),
    ] {
        desired.retain(|key, value| {
            let valid_value = if field == "labels" {
                names::validate_label_value(value)
            } else {
                Ok(())
            };
            let Err(problem) = names::validate_label_key(key).and(valid_value) else {
                return true;
            };
            let note = format!("metadata.{field}: cannot set {key:?} to {value:?}: {problem}");
            actions.push(Action::warning(service, "InvalidAggregate", note));
            false
        });
        let current = &service["metadata"][field];
        let keys = current
            .as_object()
            .into_iter()
            .flat_map(Map::keys)
            .filter(|key| key.starts_with(AGGREGATED_KEY_PREFIX));
        let changes: Map<String, Value> = keys
            .chain(desired.keys())
            .map(|key| (key.clone(), json!(desired.get(key))))
            .filter(|(key, value)| current[key] != *value)
            .collect();
        if !changes.is_empty() {
            metadata.insert(field.to_owned(), changes.into());
        }
    }
    if !metadata.is_empty() {
        metadata.insert(
            "resourceVersion".to_owned(),
            json!(meta::resource_version(service)),
        );
        actions.push(Action::patch(&SERVICES, service, json!({"metadata": metadata})));
    }
    let mut desired: Vec<Value> = pool_services.iter().flat_map(|it| ingress(it)).collect();
    desired.sort_by_cached_key(|it| [it["ip"].to_string(), it["hostname"].to_string(), it.to_string()]);
    desired.dedup();
    if !ingress(service).eq(desired.iter().cloned()) {
        actions.push(Action::patch_status(
            &SERVICES,
            service,
            json!({"loadBalancer": {"ingress": desired}}),
        ));
    }
    actions
}

/// Merges the label or annotation maps from the PoolServices' statuses. Each key gets the aggregation prefix, and its
/// distinct values are sorted and joined by commas.
fn join_values_by_key<'a>(maps: impl Iterator<Item = view::Map<'a, String>>) -> BTreeMap<String, String> {
    let mut values: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for (key, value) in maps.flat_map(view::Map::iter) {
        values
            .entry(format!("{AGGREGATED_KEY_PREFIX}{key}"))
            .or_default()
            .insert(value);
    }
    values
        .into_iter()
        .map(|(key, values)| (key, Vec::from_iter(values).join(",")))
        .collect()
}

/// The addresses in a status, without the `ipMode` that the API server fills in.
fn ingress(object: &Value) -> impl Iterator<Item = Value> + '_ {
    items(&object["status"]["loadBalancer"]["ingress"])
        .cloned()
        .map(|mut entry| {
            if entry["ipMode"] == "VIP" {
                merge_patch(&mut entry, &json!({"ipMode": null}));
            }
            entry
        })
}

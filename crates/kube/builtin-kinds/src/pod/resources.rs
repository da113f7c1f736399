//! Requests and limits, of containers and of whole pods, and the QoS class that follows from them.

use std::collections::{BTreeMap, BTreeSet};

use machinery::names::qualified_name_problems;
use machinery::quantity::Quantity;
use serde_json::{Value, json};

use super::{is_sidecar, items};
use crate::formats::{dns_label, problem_unless};
use crate::paths::edit;
use crate::{Field, default_field, field_mut};

const HUGE_PAGES_PREFIX: &str = "hugepages-";
/// The resources that determine the QoS class and can be resized.
const QOS_RESOURCES: [&str; 2] = ["cpu", "memory"];
/// The object count resources of quotas, which must be integers.
const OBJECT_COUNT_RESOURCES: [&str; 9] = [
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

type ResourceList = BTreeMap<String, Quantity>;

fn is_native_resource(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Returns whether this is an extended resource, such as `example.com/gpu`.
pub(crate) fn is_extended_resource(name: &str) -> bool {
    !is_native_resource(name)
        && !name.starts_with("requests.")
        && qualified_name_problems(&format!("requests.{name}")).is_empty()
}

fn is_pod_level_resource(name: &str) -> bool {
    QOS_RESOURCES.contains(&name) || name.starts_with(HUGE_PAGES_PREFIX)
}

/// Validates a resource quantity.
pub(crate) fn validate_quantity(name: &str, amount: Field) {
    amount.not_negative();
    if OBJECT_COUNT_RESOURCES.contains(&name) || is_extended_resource(name) {
        amount.must(!is_fractional_quantity(amount), "must be an integer");
    }
}

pub(super) fn is_fractional_quantity(amount: Field) -> bool {
    amount
        .quantity()
        .is_some_and(|amount| amount.milli() % 1_000 != 0)
}

/// Validates a resource name, which must be a standard one or have a domain prefix.
pub(crate) fn resource_name_problems(name: &str) -> Vec<String> {
    let problems = qualified_name_problems(name);
    if !problems.is_empty() || name.contains('/') {
        return problems;
    }
    let unprefixed = name.strip_prefix("requests.").unwrap_or(name);
    let is_standard = is_pod_level_resource(unprefixed)
        || OBJECT_COUNT_RESOURCES.contains(&name)
        || matches!(unprefixed, "storage" | "ephemeral-storage")
        || matches!(name, "limits.cpu" | "limits.memory" | "limits.ephemeral-storage");
    problem_unless(is_standard, "must be a standard resource type or fully qualified")
}

/// Validates a container resource name.
pub(crate) fn container_resource_name_problems(name: &str) -> Vec<String> {
    let container_problems = if name.contains('/') {
        problem_unless(
            is_native_resource(name) || is_extended_resource(name),
            "doesn't follow extended resource name standard",
        )
    } else {
        problem_unless(
            is_pod_level_resource(name) || name == "ephemeral-storage",
            "must be a standard resource for containers",
        )
    };
    [resource_name_problems(name), container_problems].concat()
}

fn validate_container_resource_name(name: &str, amount: Field) {
    amount.check_text(name, container_resource_name_problems);
}

fn validate_pod_resource_name(name: &str, amount: Field) {
    amount.check_text(name, resource_name_problems);
    if !is_pod_level_resource(name) && resource_name_problems(name).is_empty() {
        amount
            .with_value(&Value::from(name))
            .unsupported(&["cpu", HUGE_PAGES_PREFIX, "memory"]);
    }
}

/// Validates a container's `ResourceRequirements`, given the names of its pod's claims.
pub(super) fn validate_container(resources: Field, pod_claims: &BTreeSet<&str>) {
    validate_requirements(resources, validate_container_resource_name);
    validate_claims(resources.at("claims"), pod_claims);
}

/// Validates the pod overhead, whose errors Kubernetes reports under `limits`.
pub(crate) fn validate_overhead(overhead: Field) {
    validate_requirements(
        overhead.with_value(&json!({"limits": overhead.value})),
        validate_container_resource_name,
    );
}

fn validate_requirements(resources: Field, validate_name: fn(&str, Field)) {
    let (limits, requests) = (resources.at("limits"), resources.at("requests"));
    let limits_and_requests = || limits.entries().chain(requests.entries());
    for (name, amount) in limits_and_requests() {
        validate_name(name, amount);
        validate_quantity(name, amount);
        if let Some(size) = name.strip_prefix(HUGE_PAGES_PREFIX) {
            let size = Quantity::parse(size)
                .ok()
                .filter(|size| size.signum() > 0 && size.milli() % 1_000 == 0);
            let remainder = size
                .zip(amount.quantity())
                .and_then(|(size, amount)| amount.value().checked_rem(size.value()));
            amount.must(
                remainder == Some(0),
                format_args!("{} is not positive integer multiple of {name}", amount.text()),
            );
        }
    }
    for (name, request) in requests.entries() {
        let must_equal_limit = !is_native_resource(name) || name.starts_with(HUGE_PAGES_PREFIX);
        let request = requests.with_value(request.value);
        match (request.quantity(), limits.key(name).quantity()) {
            (_, None) if must_equal_limit => {
                limits.report_required("Limit must be set for non overcommitable resources")
            }
            (Some(requested), Some(limit)) if must_equal_limit && requested != limit => {
                request.invalid(format_args!("must be equal to {name} limit of {limit}"))
            }
            (Some(requested), Some(limit)) if requested > limit => request.invalid(format_args!(
                "must be less than or equal to {name} limit of {limit}"
            )),
            _ => {}
        }
    }
    if limits_and_requests().any(|(name, _)| name.starts_with(HUGE_PAGES_PREFIX))
        && !limits_and_requests().any(|(name, _)| QOS_RESOURCES.contains(&name))
    {
        resources.forbidden("HugePages require cpu or memory");
    }
}

/// Validates `resources.claims`. An entry names either a whole claim or one of its requests, and the list may not use
/// both forms for one claim.
fn validate_claims(claims: Field, pod_claims: &BTreeSet<&str>) {
    let mut requests_by_claim: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for claim in claims.items() {
        let (name, request) = (
            claim.with_value(&claim.value["name"]).required(),
            claim.text_at("request"),
        );
        if !name.is_set() {
            continue;
        }
        claim.at("request").is(dns_label);
        let requests = requests_by_claim.entry(name.text()).or_default();
        if !requests.insert(request) || requests.len() > 1 && requests.contains("") {
            name.duplicate();
        }
        if !pod_claims.contains(name.text()) {
            name.not_found();
        }
    }
}

/// Validates pod-level resources, which must cover those of the containers.
pub(super) fn validate_pod_level_resources(spec: Field, pod_claims: &BTreeSet<&str>) {
    let Some(resources) = spec.get("resources") else {
        return;
    };
    if spec.text_at("os.name") == "windows" {
        return resources.forbidden("may not be set for a windows pod");
    }
    validate_claims(
        resources
            .at("claims")
            .forbid_if_set("claims may not be set for Resources at pod-level"),
        pod_claims,
    );
    validate_requirements(resources, validate_pod_resource_name);
    for (list, prefix) in [("requests", ""), ("limits", HUGE_PAGES_PREFIX)] {
        let peak = peak_total(spec.value, list);
        for (name, amount) in resources
            .at(list)
            .entries()
            .filter(|(name, _)| name.starts_with(prefix))
        {
            if let Some(container_total) = peak.get(name)
                && amount.quantity().is_some_and(|amount| amount < *container_total)
            {
                amount.invalid(format_args!(
                    "must be greater than or equal to aggregate container {list} of {container_total}"
                ));
            }
        }
    }
    for container in resources
        .at("containers")
        .with_value(&spec.value["containers"])
        .items()
    {
        for (name, limit) in container.at("resources.limits").entries() {
            if let Some(pod_limit) = resources.at("limits").key(name).quantity()
                && limit.quantity().is_some_and(|limit| limit > pod_limit)
            {
                container
                    .key(name)
                    .at("limits")
                    .with_value(limit.value)
                    .invalid(format_args!(
                        "must be less than or equal to pod limits of {pod_limit}"
                    ));
            }
        }
    }
}

/// Returns, for each resource, the highest total that a pod's containers need at any one time. `list` is `requests` or
/// `limits`. Init containers run one at a time, while sidecars and regular containers keep running and add up.
fn peak_total(spec: &Value, list: &str) -> ResourceList {
    let (mut running_total, mut peak) = (ResourceList::new(), ResourceList::new());
    let init = items(&spec["initContainers"]).map(|container| (container, is_sidecar(container)));
    for (container, keeps_running) in
        init.chain(items(&spec["containers"]).map(|container| (container, true)))
    {
        for (name, amount) in container["resources"][list].as_object().into_iter().flatten() {
            let amount = Quantity::from_json(amount).unwrap_or_default();
            let sum = running_total
                .get(name)
                .and_then(|others| amount.checked_add(others))
                .unwrap_or(amount);
            if keeps_running {
                running_total.insert(name.clone(), sum.clone());
            }
            if peak.get(name).is_none_or(|peak| *peak <= sum) {
                peak.insert(name.clone(), sum);
            }
        }
    }
    peak
}

/// Defaults missing requests to the limits. Pod-level requests default to the containers' total.
pub(super) fn default_requests(spec: &mut Value) {
    for path in ["containers.*.resources", "initContainers.*.resources"] {
        edit(spec, path, |resources| {
            default_requests_to_limits(resources, |_| true)
        });
    }
    if spec["resources"]["limits"].is_null() && spec["resources"]["requests"].is_null() {
        return;
    }
    let (limits, requests) = (peak_total(spec, "limits"), peak_total(spec, "requests"));
    edit(spec, "resources", |resources| {
        for (name, amount) in &limits {
            if name.starts_with(HUGE_PAGES_PREFIX) && resources["requests"][name].is_null() {
                default_quantity(resources, "limits", name, amount.to_string());
            }
        }
        for (name, amount) in &requests {
            if QOS_RESOURCES.contains(&name.as_str()) && !resources["limits"].is_null() {
                default_quantity(resources, "requests", name, amount.to_string());
            }
        }
        default_requests_to_limits(resources, is_pod_level_resource);
    });
}

fn default_requests_to_limits(resources: &mut Value, applies: fn(&str) -> bool) {
    let limits = resources["limits"].as_object().cloned().unwrap_or_default();
    for (name, limit) in limits.into_iter().filter(|(name, _)| applies(name)) {
        default_quantity(resources, "requests", &name, limit);
    }
}

fn default_quantity(resources: &mut Value, list: &str, name: &str, amount: impl Into<Value>) {
    if let Some(list) = field_mut(resources, list) {
        default_field(list, name, amount);
    }
}

/// Computes a pod's QoS class from its requests and limits.
pub(super) fn qos_class(spec: &Value) -> &'static str {
    let resource_owners: Vec<&Value> = if spec["resources"].is_null() {
        items(&spec["containers"])
            .chain(items(&spec["initContainers"]))
            .collect()
    } else {
        vec![spec]
    };
    let (mut has_resources, mut is_guaranteed) = (false, true);
    for (owner, name) in resource_owners
        .iter()
        .flat_map(|owner| QOS_RESOURCES.map(|name| (owner, name)))
    {
        let [request, limit] = ["requests", "limits"].map(|list| {
            Quantity::from_json(owner["resources"][list].get(name)?)
                .ok()
                .filter(|amount| amount.signum() > 0)
        });
        has_resources |= request.is_some() || limit.is_some();
        is_guaranteed &= limit.is_some() && request == limit;
    }
    match (has_resources, is_guaranteed) {
        (false, _) => "BestEffort",
        (true, false) => "Burstable",
        (true, true) => "Guaranteed",
    }
}

//! The `Priority`, `DefaultTolerationSeconds` and `RuntimeClass` plugins.

use builtin_kinds::{default_field, field_mut, set_field};
use machinery::meta;
use machinery::quantity::Quantity;
use serde_json::{Value, json};

use crate::json::{items, push_to_list, text};
use crate::{EarlyExit, LookupResults, ObjectFilter, Operation, Request};

const PRIORITY_CLASS: (&str, &str) = ("scheduling.k8s.io/v1", "PriorityClass");

/// The default time that a pod tolerates a failed node.
const TOLERATION_SECONDS: u32 = 300;

/// Longer toleration lists are not deduplicated, because that takes quadratic time.
const MAX_COMPARED_TOLERATIONS: usize = 256;

/// Gives a new pod the priority and the preemption policy of its class.
pub(super) fn resolve_priority(
    request: &Request<'_>,
    pod: &mut Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    let class = match text(&pod["spec"]["priorityClassName"]) {
        "" => default_priority_class(lookups)?.unwrap_or(&Value::Null),
        name => lookups
            .object(PRIORITY_CLASS, "", name)?
            .ok_or_else(|| request.forbidden(pod, &format!("no PriorityClass with name {name} was found")))?,
    };
    let priority = class["value"].as_i64().unwrap_or(0);
    let policy = class["preemptionPolicy"]
        .as_str()
        .unwrap_or("PreemptLowerPriority");
    let mismatch_error = |field: &str,
                          specified: &dyn std::fmt::Display,
                          computed: &dyn std::fmt::Display| {
        let why = format!(
            "the {field} ({specified}) must not be provided in pod spec; priority admission controller computed \
             {computed} from the given PriorityClass name"
        );
        Err(request.forbidden(pod, &why).into())
    };
    if let Some(specified) = pod["spec"]["priority"]
        .as_i64()
        .filter(|specified| *specified != priority)
    {
        return mismatch_error("integer value of priority", &specified, &priority);
    }
    if let Some(specified) = pod["spec"]["preemptionPolicy"]
        .as_str()
        .filter(|specified| *specified != policy)
    {
        return mismatch_error("string value of PreemptionPolicy", &specified, &policy);
    }
    if let Some(spec) = field_mut(pod, "spec") {
        default_field(spec, "priority", priority);
        default_field(spec, "preemptionPolicy", policy);
        if !class.is_null() {
            set_field(spec, "priorityClassName", meta::name(class));
        }
    }
    Ok(())
}

/// Copies `priority` and `preemptionPolicy` from the stored pod if an update omits them. Admission set these fields on
/// create, so the client's manifest does not have them.
pub(super) fn keep_priority(
    request: &Request<'_>,
    pod: &mut Value,
    _: &LookupResults,
) -> Result<(), EarlyExit> {
    for field in ["priority", "preemptionPolicy"] {
        if let (Some(spec), Some(old)) = (pod.get_mut("spec"), request.old["spec"].get(field)) {
            default_field(spec, field, old.clone());
        }
    }
    Ok(())
}

/// Refuses a second default PriorityClass.
pub(super) fn check_single_default_priority_class(
    request: &Request<'_>,
    class: &Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    if class["globalDefault"] == true
        && let Some(other) = default_priority_class(lookups)?.map(meta::name)
        && (request.operation == Operation::Create || other != meta::name(class))
    {
        let why = format!("PriorityClass {other} is already marked as default. Only one default can exist");
        return Err(request.forbidden(class, &why).into());
    }
    Ok(())
}

/// The default PriorityClass: the one with the lowest value, if a race has created several.
fn default_priority_class(lookups: &LookupResults) -> Result<Option<&Value>, EarlyExit> {
    let classes = lookups.objects(PRIORITY_CLASS, "", ObjectFilter::JsonSubstring("globalDefault"))?;
    let defaults = classes.iter().filter(|class| class["globalDefault"] == true);
    Ok(defaults.min_by_key(|class| class["value"].as_i64().unwrap_or(0)))
}

/// Adds the default `not-ready` and `unreachable` tolerations.
pub(super) fn add_default_tolerations(
    _: &Request<'_>,
    pod: &mut Value,
    _: &LookupResults,
) -> Result<(), EarlyExit> {
    let Some(spec) = field_mut(pod, "spec") else {
        return Ok(());
    };
    for key in ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"] {
        let is_set = items(&spec["tolerations"]).any(|toleration| {
            ["", key].contains(&text(&toleration["key"]))
                && matches!(text(&toleration["effect"]), "" | "NoExecute")
        });
        if !is_set {
            let toleration = json!({
                "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": TOLERATION_SECONDS,
            });
            push_to_list(spec, "tolerations", toleration);
        }
    }
    Ok(())
}

/// Gives a new pod the overhead, the node selector and the tolerations of its RuntimeClass.
pub(super) fn apply_runtime_class(
    request: &Request<'_>,
    pod: &mut Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    let class = runtime_class(request, pod, lookups)?;
    if let Some(overhead) = class["overhead"].get("podFixed") {
        default_field(&mut pod["spec"], "overhead", overhead.clone());
        check_overhead(request, pod, lookups)?;
    }
    let Some(scheduling) = class.get("scheduling") else {
        return Ok(());
    };
    for (key, required) in scheduling["nodeSelector"].as_object().into_iter().flatten() {
        let Some(selector) = field_mut(&mut pod["spec"], "nodeSelector") else {
            break;
        };
        default_field(selector, key, required.clone());
        if let Some(specified) = selector.get(key).filter(|specified| *specified != required) {
            let (required, specified) = (text(required), text(specified));
            let why = format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {required}; pod.spec.nodeSelector[{key}] = {specified}"
            );
            return Err(request.forbidden(pod, &why).into());
        }
    }
    if let Some(tolerations) = pod.pointer_mut("/spec/tolerations").and_then(Value::as_array_mut) {
        tolerations.extend(items(&scheduling["tolerations"]).cloned());
        if tolerations.len() <= MAX_COMPARED_TOLERATIONS {
            *tolerations = dedup_tolerations(std::mem::take(tolerations));
        }
    }
    Ok(())
}

/// Rejects a pod whose overhead differs from its RuntimeClass's.
pub(super) fn check_overhead(
    request: &Request<'_>,
    pod: &Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    fn quantities(list: &Value) -> impl Iterator<Item = (&String, Option<Quantity>)> {
        let list = list.as_object().into_iter().flatten();
        list.map(|(resource, amount)| (resource, Quantity::from_json(amount).ok()))
    }
    let class_overhead = &runtime_class(request, pod, lookups)?["overhead"];
    if quantities(&pod["spec"]["overhead"]).eq(quantities(&class_overhead["podFixed"])) {
        return Ok(());
    }
    let why = if class_overhead.is_null() {
        "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead"
    } else {
        "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead"
    };
    Err(request.forbidden(pod, why).into())
}

/// A pod's RuntimeClass, null if it has no `runtimeClassName`.
fn runtime_class<'a>(
    request: &Request<'_>,
    pod: &Value,
    lookups: &'a LookupResults,
) -> Result<&'a Value, EarlyExit> {
    let Some(name) = pod["spec"]["runtimeClassName"].as_str() else {
        return Ok(&Value::Null);
    };
    let not_found_error =
        || request.forbidden(pod, &format!("pod rejected: RuntimeClass {name:?} not found"));
    Ok(lookups
        .object(("node.k8s.io/v1", "RuntimeClass"), "", name)?
        .ok_or_else(not_found_error)?)
}

/// Removes tolerations that another one covers.
fn dedup_tolerations(tolerations: Vec<Value>) -> Vec<Value> {
    let mut deduplicated: Vec<Value> = Vec::new();
    for next in tolerations {
        if !deduplicated.iter().any(|earlier| is_superset(earlier, &next)) {
            deduplicated.retain(|earlier| !is_superset(&next, earlier));
            deduplicated.push(next);
        }
    }
    deduplicated
}

/// Whether a toleration tolerates every taint that another does, and for as long.
fn is_superset(superset: &Value, subset: &Value) -> bool {
    let same = |field: &str| text(&superset[field]) == text(&subset[field]);
    let any_or_same = |field: &str| text(&superset[field]).is_empty() || same(field);
    let seconds = |toleration: &Value| toleration["tolerationSeconds"].as_i64().unwrap_or(i64::MAX);
    let covers_taints = if superset["operator"] == "Exists" {
        any_or_same("key")
    } else {
        subset["operator"] == "Equal" && same("key") && same("value")
    };
    superset == subset || covers_taints && any_or_same("effect") && seconds(superset) >= seconds(subset)
}

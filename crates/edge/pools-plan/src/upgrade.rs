//! Code shared by static pod and DaemonSet upgrades: strategies, `maxUnavailable` and conditions.

use edge_api::builtin::PODS;
use jiff::Timestamp;
use machinery::json::{items, list};
use machinery::reconcile::Action;
use machinery::{conditions, meta};
use serde_json::{Map, Value, json};

/// Who starts the upgrade of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strategy {
    /// The node's owner, through the edge proxy.
    Ota,
    /// The controller, on nodes that are ready.
    Rolling,
}

impl Strategy {
    pub(crate) const NAMES: [&str; 2] = ["OTA", "AdvancedRollingUpdate"];

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut strategies = Self::NAMES.into_iter().zip([Self::Ota, Self::Rolling]);
        strategies.find_map(|(name, strategy)| name.eq_ignore_ascii_case(text).then_some(strategy))
    }
}

/// Resolves `maxUnavailable` to a count. A percentage of `total` is rounded up, and an absent or zero value means 10%.
/// Returns `None` if `amount` is neither a number nor a percentage.
pub(crate) fn max_unavailable(amount: &Value, total: usize) -> Option<usize> {
    let text = amount
        .as_str()
        .map_or_else(|| amount.to_string(), |text| text.trim().to_owned());
    let percent = |percent: usize| (percent <= 100).then(|| (total * percent).div_ceil(100));
    match (text.strip_suffix('%'), text.as_str()) {
        _ if amount.is_null() => percent(10),
        (_, "0" | "0%") => percent(10),
        (Some(number), _) => percent(number.parse().ok()?),
        (None, number) => number.parse().ok(),
    }
}

/// An object's condition of a type, or null.
pub(crate) fn condition<'a>(object: &'a Value, condition_type: &str) -> &'a Value {
    let matching =
        items(&object["status"]["conditions"]).find(|condition| condition["type"] == condition_type);
    matching.unwrap_or(&Value::Null)
}

pub(crate) fn is_condition_true(object: &Value, condition_type: &str) -> bool {
    condition(object, condition_type)["status"] == "True"
}

/// A condition to be merged into a list. An empty reason or message is left out, as the API server would.
pub(crate) fn new_condition(
    condition_type: &str,
    is_true: bool,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> Value {
    let status = if is_true { "True" } else { "False" };
    let mut condition =
        json!({"type": condition_type, "status": status, "lastTransitionTime": conditions::time(now)});
    for (field, text) in [("reason", reason), ("message", message)] {
        if !text.is_empty() {
            condition[field] = json!(text);
        }
    }
    condition
}

/// Returns the write that sets a pod condition, or `None` if the pod is up to date.
pub(crate) fn set_pod_condition(pod: &Value, condition: Value) -> Option<Action> {
    let old = list(&pod["status"]["conditions"]);
    let new = conditions::merge(old, condition);
    (new != old).then(|| Action::patch_status(&PODS, pod, json!({"conditions": new})))
}

/// Projects a pod for the upgrade informers, keeping its identity, the given labels and annotations, its node and its
/// conditions.
pub(crate) fn project_pod(pod: &mut Value, keys: &[&str]) -> Value {
    let metadata = meta::ensure_metadata(pod);
    let metadata_fields = [
        "name",
        "namespace",
        "uid",
        "resourceVersion",
        "deletionTimestamp",
        "ownerReferences",
    ];
    let mut projected: Map<String, Value> = metadata_fields
        .iter()
        .filter_map(|key| metadata.remove_entry(*key))
        .collect();
    for field in ["labels", "annotations"] {
        if let Some(Value::Object(mut entries)) = metadata.remove(field) {
            entries.retain(|key, _| keys.contains(&key.as_str()));
            if !entries.is_empty() {
                projected.insert(field.to_owned(), entries.into());
            }
        }
    }
    // Until it is scheduled, a DaemonSet's pod names its node in its affinity.
    let required = &pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let mut fields = items(&required["nodeSelectorTerms"]).flat_map(|term| items(&term["matchFields"]));
    let name_requirement = fields.find(|field| field["key"] == "metadata.name" && field["operator"] == "In");
    let node = pod["spec"]
        .get("nodeName")
        .or(name_requirement.map(|field| &field["values"][0]));
    json!({
        "metadata": projected, "spec": {"nodeName": node},
        "status": {"phase": pod["status"]["phase"], "conditions": pod["status"]["conditions"]},
    })
}

/// The node of a pod, empty if it has none.
pub(crate) fn node_of(pod: &Value) -> &str {
    pod["spec"]["nodeName"].as_str().unwrap_or_default()
}

pub(crate) fn is_controlled_by(object: &Value, owner: &Value) -> bool {
    items(&object["metadata"]["ownerReferences"])
        .any(|reference| reference["controller"] == true && reference["uid"] == meta::uid(owner))
}

/// Returns an object's owner references plus `owner`, for a merge patch.
pub(crate) fn owner_references_with(object: &Value, owner: &Value) -> Value {
    let others = items(&object["metadata"]["ownerReferences"]).filter(|it| it["uid"] != meta::uid(owner));
    let controller = meta::OwnerReference::controller_of(owner).to_value();
    others.cloned().chain([controller]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn max_unavailable_is_rounded_up_and_never_zero() {
        let limit_for_ten = |amount: Value| max_unavailable(&amount, 10);
        let texts = ["0", "0%", "10%", "20%", "90%", "95%", "100%", "3", " 3\n"];
        assert_eq!(
            texts.map(|text| limit_for_ten(json!(text))),
            [1, 1, 1, 2, 9, 10, 10, 3, 3].map(Some)
        );
        assert_eq!(
            [Value::Null, json!(0), json!(4)].map(limit_for_ten),
            [1, 1, 4].map(Some)
        );
        for bad in [
            json!("many"),
            json!("101%"),
            json!(-1),
            json!("-5%"),
            json!(1.5),
            json!(""),
        ] {
            assert_eq!(limit_for_ten(bad.clone()), None, "{bad}");
        }
    }
}

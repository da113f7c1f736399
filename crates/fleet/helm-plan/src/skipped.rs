//! What an install or upgrade did not do: the CRDs of `crds/` that Helm never updates, and the hooks that were not replaced.

use fleet_api::annotations::OWNED_BY_DESCRIPTION;
use fleet_api::feed::Feed;
use machinery::json::{equal, items, list};
use machinery::meta;
use serde_json::{Value, json};

use crate::ownership;
use crate::spec::Target;
use crate::stored::StoredRevision;

/// The annotation of a revision's Secret that lists such objects.
const SKIPPED: &str = "apps.tombolo.io/skipped";
/// Keeps that list far below the size limit of annotations.
const LIMIT: usize = 100;
/// The end of the warning about an outdated CRD.
pub const CRD_REMEDY: &str = "set the HelmChart's replaceCRDs to true";

fn named(live: &Value) -> Value {
    json!({"apiVersion": live["apiVersion"], "kind": live["kind"],
        "metadata": {"namespace": meta::namespace(live), "name": meta::name(live)}})
}

/// Returns the entry for a hook that was not replaced.
pub fn kept_hook(live: &Value, cause: &str) -> Value {
    let mut entry = named(live);
    (entry["metadata"]["uid"], entry["cause"]) = (json!(meta::uid(live)), json!(cause));
    entry
}

/// Returns whether an entry is for data that has left the chart, as agents up to 0.5.0 list it.
pub fn is_left_behind(entry: &Value) -> bool {
    !is_outdated(entry) && entry["cause"].is_null()
}

/// Returns the entry for a CRD that differs from the chart's.
pub fn outdated(live: &Value) -> Value {
    let mut entry = named(live);
    entry["metadata"]["generation"] = json!(meta::generation(live));
    entry
}

/// Returns whether an entry is one of [`outdated`].
pub fn is_outdated(entry: &Value) -> bool {
    !entry["metadata"]["generation"].is_null()
}

/// Returns the entries of a revision.
pub fn entries(stored: &StoredRevision) -> Vec<Value> {
    serde_json::from_str(meta::annotation(&stored.secret, SKIPPED).unwrap_or_default()).unwrap_or_default()
}

/// Records entries on a revision's Secret.
pub fn record(secret: &mut Value, entries: &[Value]) {
    if !entries.is_empty() {
        meta::set_annotation(
            secret,
            SKIPPED,
            &json!(entries[..entries.len().min(LIMIT)]).to_string(),
        );
    }
}

/// Returns whether an entry still describes its object.
pub fn holds(entry: &Value, live: &Value, target: &Target) -> bool {
    if is_outdated(entry) {
        meta::generation(entry) == meta::generation(live)
    } else if is_left_behind(entry) {
        ownership::is_guarded(live)
            && ownership::belongs_to(live, target)
            && meta::annotation(live, OWNED_BY_DESCRIPTION).is_none()
    } else {
        meta::uid(entry) == meta::uid(live)
    }
}

/// Returns the warning for an entry.
pub fn warning(entry: &Value, replaces_crds: bool) -> String {
    let object = Feed::from_object(entry);
    if let Some(cause) = entry["cause"].as_str() {
        format!(
            "{object} is not replaced by the chart's hook of that name, because {cause}; delete it to have the next upgrade create it"
        )
    } else if replaces_crds {
        format!("{object} differs from the chart's crds/; run `tombolo sync` to replace it")
    } else {
        format!("{object} differs from the chart's crds/, which Helm does not update; {CRD_REMEDY}")
    }
}

/// Returns whether a live CRD differs from a chart's in more than defaults and its conversion webhook, whose CA is
/// usually injected.
pub fn crd_differs(chart: &Value, live: &Value) -> bool {
    let (wanted, actual) = (&chart["spec"], &live["spec"]);
    let mut versions = items(&wanted["versions"]).zip(items(&actual["versions"]));
    ["names", "scope", "versions"]
        .iter()
        .any(|it| !is_subset(&wanted[it], &actual[it]))
        || versions.any(|(wanted, actual)| !is_subset(&actual["schema"], &wanted["schema"]))
}

/// An API server omits zero values.
fn is_subset(part: &Value, whole: &Value) -> bool {
    match part {
        Value::Object(fields) => fields.iter().all(|(key, value)| is_subset(value, &whole[key])),
        Value::Array(all) => {
            all.len() == list(whole).len() && all.iter().zip(items(whole)).all(|(a, b)| is_subset(a, b))
        }
        Value::Null => true,
        Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            equal(part, whole) || whole.is_null() && (*part == false || *part == 0 || *part == "")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::stored;

    #[test]
    fn a_crd_differs_in_any_field_of_its_schema_but_not_in_defaults() {
        let crd = |properties: Value| {
            json!({"spec": {"names": {"kind": "Widget"},
                "versions": [{"name": "v1", "schema": {"openAPIV3Schema": {"properties": properties}}}]}})
        };
        let size = json!({"type": "integer", "maximum": 5});
        let mut live = crd(json!({"size": size}));
        live["spec"]["names"]["listKind"] = json!("WidgetList");
        live["spec"]["conversion"] = json!({"strategy": "None"});
        for (properties, expected) in [
            (json!({"size": size}), false),
            (
                json!({"size": {"type": "integer", "maximum": 5.0, "nullable": false}}),
                false,
            ),
            (json!({"size": {"type": "integer", "maximum": 6}}), true),
            (json!({"size": size, "color": {"type": "string"}}), true),
            (json!({}), true),
        ] {
            assert_eq!(
                crd_differs(&crd(properties.clone()), &live),
                expected,
                "{properties}"
            );
        }
    }

    #[test]
    fn an_entry_holds_until_its_object_changes() {
        let mut stored = stored(1, "deployed");
        let target = stored.target();
        let mut live = ownership::take_patch(&Value::Null, &target, "created");
        machinery::patch::merge_patch(&mut live, &ownership::guard_patch());
        record(
            &mut stored.secret,
            &[named(&live), outdated(&live), kept_hook(&live, "a")],
        );
        let check = |live: &Value| Vec::from_iter(entries(&stored).iter().map(|it| holds(it, live, &target)));
        assert_eq!(check(&live), [true; 3]);
        assert_eq!(
            check(&json!({"metadata": {"generation": 2, "uid": "b"}})),
            [false; 3]
        );
    }
}

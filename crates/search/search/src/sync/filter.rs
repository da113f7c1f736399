//! Which objects of a resource are stored, and what is removed from them first. Pure.

use machinery::meta;
use machinery::selector::LabelSelector;
use query::FieldPath;
use search_api::SyncResources;
use serde_json::Value;

use crate::{CLUSTER_ANNOTATION, Gates};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The rules for one resource's objects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Filter {
    /// The member evaluates it.
    pub(super) label_selector: String,
    exclude_namespaces: Vec<String>,
    prune_fields: Vec<FieldPath>,
    prune_managed_fields: bool,
    prune_last_applied: bool,
    secret_values: bool,
}

impl Filter {
    /// The rules of one entry of `syncResources`; the error names the field that is invalid.
    pub(super) fn new(entry: &SyncResources, secret_values: bool, gates: Gates) -> Result<Self, String> {
        let selector = &entry.label_selector;
        LabelSelector::parse(selector).map_err(|error| format!("labelSelector {selector:?}: {error}"))?;
        let identity = serde_json::json!({
            "apiVersion": "", "kind": "", "metadata": {"name": "", "namespace": "", "uid": "", "resourceVersion": ""},
        });
        let path = |text: &String| {
            let path = FieldPath::parse(text).map_err(|error| format!("pruneFields {text:?}: {error}"))?;
            let mut pruned = identity.clone();
            path.remove(&mut pruned);
            (pruned == identity)
                .then_some(path)
                .ok_or_else(|| format!("pruneFields {text:?}: it identifies the object"))
        };
        Ok(Self {
            label_selector: selector.clone(),
            exclude_namespaces: entry.exclude_namespaces.clone(),
            prune_fields: entry.prune_fields.iter().map(path).collect::<Result<_, _>>()?,
            prune_managed_fields: gates.prune_managed_fields,
            prune_last_applied: gates.prune_last_applied_configuration,
            secret_values,
        })
    }

    /// The object as it is stored; `None` if it is excluded.
    pub(super) fn apply(&self, cluster: &str, mut object: Value) -> Option<Value> {
        if self
            .exclude_namespaces
            .iter()
            .any(|name| name == meta::namespace(&object))
        {
            return None;
        }
        let hides_values = !self.secret_values && object["kind"] == "Secret" && object["apiVersion"] == "v1";
        if hides_values && let Some(data) = object.get_mut("data").and_then(Value::as_object_mut) {
            data.values_mut().for_each(|value| *value = Value::from(""));
        }
        for path in &self.prune_fields {
            path.remove(&mut object);
        }
        if self.prune_managed_fields {
            meta::ensure_metadata(&mut object).remove("managedFields");
        }
        let annotations = meta::ensure_annotations(&mut object);
        if hides_values {
            // Tools such as kubectl and kapp keep a copy of the whole object in an annotation.
            annotations.retain(|_, text| !text.as_str().is_some_and(|text| text.starts_with('{')));
        }
        if self.prune_last_applied {
            annotations.remove(LAST_APPLIED);
        }
        annotations.remove(crate::VERSION_ANNOTATION);
        annotations.insert(CLUSTER_ANNOTATION.to_owned(), cluster.into());
        Some(object)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn filter(entry: Value, secret_values: bool, gates: &str) -> Result<Filter, String> {
        let mut entry = entry;
        (entry["group"], entry["resources"]) = (json!(""), json!(["*"]));
        Filter::new(
            &serde_json::from_value(entry).unwrap(),
            secret_values,
            Gates::parse(gates).unwrap(),
        )
    }

    #[test]
    fn prunes_and_names_the_cluster() {
        let filter = filter(
            json!({"excludeNamespaces": ["kube-system"], "pruneFields": ["status.images"]}),
            false,
            "",
        )
        .unwrap();
        let object = json!({
            "metadata": {"managedFields": [], "annotations": {LAST_APPLIED: "{}", CLUSTER_ANNOTATION: "forged"}},
            "status": {"images": [1], "phase": "Running"},
        });
        let stored =
            json!({"metadata": {"annotations": {CLUSTER_ANNOTATION: "c"}}, "status": {"phase": "Running"}});
        assert_eq!(filter.apply("c", object), Some(stored));
        assert_eq!(
            filter.apply("c", json!({"metadata": {"namespace": "kube-system"}})),
            None
        );
    }

    #[test]
    fn secret_values_are_stored_only_on_request() {
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "data": {"key": "hunter2"},
            "metadata": {"annotations": {LAST_APPLIED: r#"{"data":{"key":"hunter2"}}"#}},
        });
        for asked in [false, true] {
            let filter = filter(json!({}), asked, "PruneLastAppliedConfiguration=false").unwrap();
            let stored = filter.apply("c", secret.clone()).unwrap();
            assert_eq!(stored.to_string().contains("hunter2"), asked);
            assert!(stored["data"]["key"].is_string());
        }
    }

    #[test]
    fn invalid_rules_name_field_and_value() {
        for (entry, start) in [
            (json!({"labelSelector": "a in ("}), r#"labelSelector "a in (""#),
            (json!({"pruneFields": ["[]"]}), r#"pruneFields "[]""#),
            (
                json!({"pruneFields": ["metadata"]}),
                r#"pruneFields "metadata": it identifies"#,
            ),
        ] {
            let error = filter(entry, false, "").unwrap_err();
            assert!(error.starts_with(start), "{error}");
        }
    }
}

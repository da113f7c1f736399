//! Selects the objects of a resource to store, and prunes their fields. Pure.

use std::collections::BTreeSet;

use machinery::meta;
use machinery::selector::LabelSelector;
use query::{FieldPath, Pattern, Step};
use search_api::SyncResources;
use serde_json::Value;

use crate::{CLUSTER_ANNOTATION, Gates};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The rules for one resource's objects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ObjectFilter {
    /// A label selector, evaluated by the member.
    pub(super) label_selector: String,
    /// The namespaces to synchronize; empty means all.
    pub(super) include_namespaces: Vec<String>,
    pub(super) exclude_namespaces: Vec<String>,
    excluded_namespace_patterns: Vec<Pattern>,
    pub(super) prune_fields: Vec<FieldPath>,
    prune_managed_fields: bool,
    prune_last_applied: bool,
    stores_secret_values: bool,
}

impl ObjectFilter {
    /// The rules of one entry of `syncResources`; the error names the field that is invalid.
    pub(super) fn new(
        entry: &SyncResources,
        stores_secret_values: bool,
        gates: Gates,
    ) -> Result<Self, String> {
        let selector = &entry.label_selector;
        LabelSelector::parse(selector).map_err(|error| format!("labelSelector {selector:?}: {error}"))?;
        let identity_fields = serde_json::json!({
            "apiVersion": "", "kind": "", "metadata": {"name": "", "namespace": "", "uid": "", "resourceVersion": ""},
        });
        let path = |text: &String| {
            let path = FieldPath::parse(text).map_err(|error| format!("pruneFields {text:?}: {error}"))?;
            let mut pruned = identity_fields.clone();
            path.remove(&mut pruned);
            (pruned == identity_fields)
                .then_some(path)
                .ok_or_else(|| format!("pruneFields {text:?}: it identifies the object"))
        };
        for name in &entry.include_namespaces {
            machinery::names::is_dns1123_label(name)
                .map_err(|problem| format!("includeNamespaces {name:?}: {problem}"))?;
        }
        Ok(Self {
            label_selector: selector.clone(),
            include_namespaces: Vec::from_iter(BTreeSet::from_iter(entry.include_namespaces.clone())),
            excluded_namespace_patterns: entry
                .exclude_namespaces
                .iter()
                .map(|name| Pattern::glob(name))
                .collect(),
            exclude_namespaces: entry.exclude_namespaces.clone(),
            prune_fields: entry.prune_fields.iter().map(path).collect::<Result<_, _>>()?,
            prune_managed_fields: gates.prune_managed_fields,
            prune_last_applied: gates.prune_last_applied_configuration,
            stores_secret_values,
        })
    }

    /// Returns a hash of these rules and the cluster's identity. The hash is stored with each cursor, and a different
    /// hash causes a relist.
    ///
    /// The hashed text must therefore stay the same across releases. When adding a rule, add it to the text only if
    /// the rule is in use, so that existing hashes do not change.
    pub(super) fn fingerprint(&self, cluster: &str) -> String {
        let list = |items: Vec<String>| format!("[{}]", items.join(", "));
        let names = |names: &[String]| {
            list(
                names
                    .iter()
                    .map(|name| format!("\"{}\"", name.escape_debug()))
                    .collect(),
            )
        };
        let step = |path: &FieldPath, step: &Step| {
            if let Step::Key(key) = step {
                format!("Key(\"{key}\")")
            } else if let Step::Index(index) = step {
                format!("Index({index})")
            } else if *step == Step::Each {
                "Each".to_owned()
            } else {
                path.to_string()
            }
        };
        let path = |path: &FieldPath| {
            format!(
                "FieldPath({})",
                list(path.steps().iter().map(|it| step(path, it)).collect())
            )
        };
        let mut text = format!(
            "{cluster} Filter {{ label_selector: \"{}\", exclude_namespaces: {}, prune_fields: {}, \
             prune_managed_fields: {}, prune_last_applied: {}, secret_values: {} }}",
            self.label_selector.escape_debug(),
            names(&self.exclude_namespaces),
            list(self.prune_fields.iter().map(path).collect()),
            self.prune_managed_fields,
            self.prune_last_applied,
            self.stores_secret_values,
        );
        // Earlier releases treated patterns as literal names, so patterns must change the fingerprint.
        if Pattern::exact_texts(&self.excluded_namespace_patterns).is_none() {
            text += " patterns";
        }
        if !self.include_namespaces.is_empty() {
            text += &format!(" include {}", names(&self.include_namespaces));
        }
        kube_http::document::etag(&text)
    }

    /// Whether objects in this namespace are excluded. Cluster-scoped objects never are.
    pub(super) fn excludes_namespace(&self, namespace: &str) -> bool {
        !namespace.is_empty() && Pattern::any_matches(&self.excluded_namespace_patterns, namespace)
    }

    /// The object as it is stored; `None` if it is excluded.
    pub(super) fn apply(&self, cluster: &str, mut object: Value) -> Option<Value> {
        if self.excludes_namespace(meta::namespace(&object)) {
            return None;
        }
        let hides_values =
            !self.stores_secret_values && object["kind"] == "Secret" && object["apiVersion"] == "v1";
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
            // Drop annotations that hold a JSON object. Tools such as kubectl and kapp keep a copy of the whole object
            // in an annotation, which would expose the Secret's values.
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

    fn filter(entry: Value, stores_secret_values: bool, gates: &str) -> Result<ObjectFilter, String> {
        let mut entry = entry;
        (entry["group"], entry["resources"]) = (json!(""), json!(["*"]));
        ObjectFilter::new(
            &serde_json::from_value(entry).unwrap(),
            stores_secret_values,
            Gates::parse(gates).unwrap(),
        )
    }

    #[test]
    fn prunes_fields_and_adds_the_cluster_annotation() {
        let filter = filter(
            json!({"excludeNamespaces": ["kube-*"], "pruneFields": ["status.images"]}),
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
    fn fingerprints_are_stable_across_releases() {
        let fingerprint = |entry| filter(entry, false, "").unwrap().fingerprint("id");
        let stored_format = |rules: &str| {
            kube_http::document::etag(&format!(
                "id Filter {{ {rules}, prune_managed_fields: true, prune_last_applied: true, secret_values: false }}"
            ))
        };
        let plain = stored_format(r#"label_selector: "", exclude_namespaces: [], prune_fields: []"#);
        assert_eq!(fingerprint(json!({})), plain);
        assert_eq!(
            fingerprint(
                json!({"labelSelector": "a in (b)", "excludeNamespaces": ["x", "y"], "pruneFields": ["a[].b[1].c", "d"]})
            ),
            stored_format(concat!(
                r#"label_selector: "a in (b)", exclude_namespaces: ["x", "y"], prune_fields: "#,
                r#"[FieldPath([Key("a"), Each, Key("b"), Index(1), Key("c")]), FieldPath([Key("d")])]"#
            ))
        );
        assert_ne!(fingerprint(json!({"includeNamespaces": ["x"]})), plain);
        assert_ne!(
            fingerprint(json!({"excludeNamespaces": ["x*"]})),
            stored_format(r#"label_selector: "", exclude_namespaces: ["x*"], prune_fields: []"#)
        );
    }

    #[test]
    fn secret_values_are_stored_only_on_request() {
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "data": {"key": "hunter2"},
            "metadata": {"annotations": {LAST_APPLIED: r#"{"data":{"key":"hunter2"}}"#}},
        });
        for sync_values in [false, true] {
            let filter = filter(json!({}), sync_values, "PruneLastAppliedConfiguration=false").unwrap();
            let stored = filter.apply("c", secret.clone()).unwrap();
            assert_eq!(stored.to_string().contains("hunter2"), sync_values);
            assert!(stored["data"]["key"].is_string());
        }
    }

    #[test]
    fn invalid_rules_name_field_and_value() {
        for (entry, start) in [
            (json!({"labelSelector": "a in ("}), r#"labelSelector "a in (""#),
            (json!({"includeNamespaces": ["a*"]}), r#"includeNamespaces "a*""#),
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

//! Merges the labels and annotations that several Descriptions give one Namespace. Pure.
//!
//! The Description that owns the Namespace applies the merged object. Each other one then finds its own metadata in it,
//! or reports a conflict.

use std::sync::Arc;

use fleet_api::entry::{self, Entry};
use fleet_api::teams;
use k8s_client::ObjectKey;
use machinery::json::entries;
use machinery::meta;
use serde_json::Value;

/// The prefix of the labels that are never merged: one application must not decide what another's pods may do.
const POD_SECURITY: &str = "pod-security.kubernetes.io/";

/// A Description, and what it defines a Namespace as.
pub(crate) type Definition = (ObjectKey, Arc<Value>);

/// What one Description brings to merges.
#[derive(Debug)]
pub(crate) struct Contribution {
    created: String,
    description: ObjectKey,
    namespaces: Vec<Arc<Value>>,
}

impl Contribution {
    pub(crate) fn new(description: &Arc<Value>) -> Arc<Self> {
        Arc::new(Self {
            created: meta::creation_timestamp(description).to_owned(),
            description: ObjectKey::from_object(description),
            namespaces: defined_by(description),
        })
    }
}

/// Returns the definitions of a Namespace, the oldest Description first.
pub(crate) fn definitions(mut all: Vec<Arc<Contribution>>, name: &str) -> Vec<Definition> {
    all.sort_by(|a, b| (&a.created, &a.description).cmp(&(&b.created, &b.description)));
    let definition = |contribution: &Arc<Contribution>| {
        let object = contribution.namespaces.iter().find(|it| meta::name(it) == name)?;
        Some((contribution.description.clone(), Arc::clone(object)))
    };
    all.iter().filter_map(definition).collect()
}

/// Returns the names of the Namespaces that are [`defined_by`] a Description.
pub(crate) fn names(description: &Value) -> Vec<String> {
    Vec::from_iter(defined_by(description).iter().map(|it| meta::name(it).to_owned()))
}

/// Returns the Namespaces that a Description brings to a merge. A Team alone defines its namespaces.
pub(crate) fn defined_by(description: &Value) -> Vec<Arc<Value>> {
    // The owner would apply what the ServiceAccount may not.
    if fleet_api::terms::account(description).is_some()
        || meta::is_deleting(description)
        || teams::of(description).or(teams::set_up_by(description)).is_some()
    {
        return Vec::new();
    }
    let namespace = |entry| match entry {
        Entry::Object(object) => (meta::kind(&object) == "Namespace" && meta::api_version(&object) == "v1")
            .then(|| Arc::new(object)),
        Entry::Reference(_) | Entry::Sealed(_) => None,
    };
    let raw = fleet_api::apps::Description::view(description)
        .spec()
        .raw()
        .iter();
    let inline = raw.filter(|it| !entry::is_reference(it) && !entry::is_sealed(it));
    inline.filter_map(|it| namespace(Entry::read(it).ok()?)).collect()
}

/// Returns the Namespace that `owner` applies, if it defines it. Of two values of a key, the owner's or else the older wins.
pub(crate) fn merged(definitions: &[Definition], owner: &ObjectKey) -> Option<Value> {
    let mut merged = Value::clone(&definitions.iter().find(|it| it.0 == *owner)?.1);
    for (_, other) in definitions {
        for map in ["labels", "annotations"] {
            for (key, value) in entries(&other["metadata"][map]).filter(|it| !it.0.starts_with(POD_SECURITY))
            {
                meta::ensure_map(&mut merged["metadata"], map)
                    .entry(key)
                    .or_insert_with(|| value.clone());
            }
        }
    }
    Some(merged)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_owner_wins_and_pod_security_is_only_its_own() {
        let enforce = format!("{POD_SECURITY}enforce");
        let definitions = [
            (
                "a",
                json!({"labels": {"tier": "a", "mesh": "on", &enforce: "privileged"}}),
            ),
            ("b", json!({"labels": {"tier": "b"}})),
            (
                "c",
                json!({"labels": {"mesh": "off"}, "annotations": {"apps.tombolo.io/keep": "true"}}),
            ),
        ]
        .map(|(name, metadata)| {
            (
                ObjectKey::new("cluster", name),
                Arc::new(json!({"metadata": metadata})),
            )
        });
        assert_eq!(
            merged(&definitions, &definitions[1].0),
            Some(
                json!({"metadata": {"labels": {"tier": "b", "mesh": "on"}, "annotations": {"apps.tombolo.io/keep": "true"}}})
            )
        );
        let of_first = merged(&definitions, &definitions[0].0).unwrap();
        assert_eq!(meta::label(&of_first, &enforce), Some("privileged"));
        assert_eq!(merged(&definitions, &ObjectKey::new("cluster", "d")), None);
    }
}

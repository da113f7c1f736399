//! The one decision to delete: what becomes of an object or Helm release that its Description no longer wants. Pure.

use std::fmt;

use api::{annotations, labels};
pub(crate) use distribution::kept::is_annotated;
use kubeio::ObjectKey;
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use crate::desired::{self, MARKS};
use crate::order::Stage;
use crate::plan::{self, ObjectId};

/// Where an object in a member came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Created,
    /// It existed before it was first applied.
    Adopted,
    /// A namespace or claim that was applied by an agent that did not record its origin.
    Unknown,
    /// A namespace that holds an object that was kept.
    Pinned,
}

impl Origin {
    pub(crate) fn of(live: &Value) -> Self {
        let has = |key| meta::annotation(live, key).is_some();
        let id = ObjectId::of(live);
        match meta::annotation(live, annotations::ORIGIN) {
            Some("created") => Self::Created,
            Some("adopted") => Self::Adopted,
            Some("pinned") => Self::Pinned,
            Some(_) => Self::Unknown,
            None if !has(annotations::OWNED_BY_DESCRIPTION) && !has(annotations::LAST_APPLIED) => {
                Self::Adopted
            }
            None if id.is("", "Namespace") || id.is("", "PersistentVolumeClaim") => Self::Unknown,
            None => Self::Created,
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Adopted => "adopted",
            Self::Unknown => "unknown",
            Self::Pinned => "pinned",
        }
    }
}

/// Why an object is not deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kept {
    /// It has the annotation that says so.
    Annotated,
    /// This, which it was delivered for, has the annotation.
    Inherited(&'static str),
    /// A release that cannot be uninstalled, and why.
    NoHelm(String),
    /// It existed before it was first applied.
    Adopted,
    /// Nobody recorded whether it did.
    UnknownOrigin,
    /// A namespace with an object that was kept.
    Pinned,
    /// A CRD or namespace with an object that must not be deleted with it.
    Instance(String),
    /// A CRD whose objects cannot be listed, and why.
    Unlisted(String),
}

impl fmt::Display for Kept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Annotated => write!(f, "it has the annotation {} or {}", annotations::KEEP, annotations::HELM_RESOURCE_POLICY),
            Self::Inherited(holder) => write!(f, "{holder} has the annotation {}", annotations::KEEP),
            Self::NoHelm(why) => f.write_str(why),
            Self::Adopted => f.write_str("it existed before it was first applied"),
            Self::UnknownOrigin => f.write_str(
                "the agent that first applied it did not record whether it existed before; delete it by hand if it is \
                 not needed",
            ),
            Self::Pinned => f.write_str("it contains an object that was kept"),
            Self::Instance(id) => write!(f, "deleting it would delete {id}"),
            Self::Unlisted(why) => write!(f, "its objects cannot be listed: {why}"),
        }
    }
}

/// What is still needed in a member.
#[derive(Debug, Clone, Default)]
pub struct Needs {
    /// What Descriptions ask for, with one of them.
    pub(crate) asked: Vec<(ObjectId, ObjectKey)>,
    /// The releases that HelmReleases look after, with their Descriptions.
    pub(crate) claimed: Vec<(ObjectId, ObjectKey)>,
    /// What Subscriptions want, rendered or not, with one of them.
    pub(crate) wanted: Vec<(ObjectId, String)>,
    /// What a Subscription may turn out to want in a moment.
    pub(crate) undecided: Vec<(ObjectId, String)>,
    /// What other applications still have in the member.
    pub(crate) present: Vec<ObjectId>,
    /// What the same application is removing through its other Description, or its other HelmReleases.
    pub(crate) going: Vec<ObjectId>,
    /// Annotated `keep` on the hub, which the member may not have seen.
    pub(crate) kept: Vec<ObjectId>,
    /// Why nothing may be deleted, if that is so.
    pub(crate) keep: Option<Kept>,
}

impl Needs {
    /// Nothing is needed, and nothing may be deleted.
    pub fn keeping(why: Kept) -> Self {
        Self {
            keep: Some(why),
            ..Self::default()
        }
    }
}

/// What to do with an object or release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Disposal {
    /// Delete it, unless it is a namespace or CRD that contains something that must stay ([`crate::Removal`] looks).
    Delete,
    /// Take our marks off and leave it.
    Release(Kept),
    /// Another Description asks for it.
    HandOver(ObjectKey),
    /// This Subscription wants it or something in it, and has not delivered that yet: leave it as it is.
    Hold(String),
    /// A namespace or CRD that objects of a Description depend on: it goes after the last of them.
    Defer,
    /// Decide again after this.
    Wait(String),
}

pub(crate) fn decide(live: &Value, needs: &Needs) -> Disposal {
    let id = ObjectId::of(live);
    let mut heirs = needs.asked.iter().chain(&needs.claimed);
    if let Some((_, heir)) = heirs.find(|(asked, _)| asked.is_same_object(&id)) {
        return Disposal::HandOver(heir.clone());
    }
    let holder = needs.wanted.iter().find(|(wanted, _)| wanted.is_same_object(&id));
    let is_kept = needs.kept.iter().any(|it| it.is_same_object(&id));
    let protected = is_kept.then_some(Kept::Annotated).or_else(|| protection(live));
    if let Some(why) = needs.keep.clone().or(protected.filter(|_| holder.is_none())) {
        return Disposal::Release(why);
    }
    let contains = |other: &ObjectId| {
        (id.is("", "Namespace") && other.key.namespace == id.key.name)
            || defined_kind(live).is_some_and(|(group, kind)| other.is(group, kind))
    };
    let mut staying = needs.asked.iter().map(|it| &it.0).chain(&needs.present);
    if holder.is_none() && staying.any(contains) {
        return Disposal::Defer;
    }
    if let Some((_, subscription)) = holder.or_else(|| needs.wanted.iter().find(|it| contains(&it.0))) {
        return Disposal::Hold(subscription.clone());
    }
    let mut undecided = needs.undecided.iter();
    if let Some((_, subscription)) = undecided.find(|(it, _)| it.is_same_object(&id) || contains(it)) {
        return Disposal::Wait(format!(
            "Subscription {subscription} to be scheduled, which may need it"
        ));
    }
    match needs.going.iter().find(|it| Stage::of(it) > Stage::of(&id)) {
        Some(first) => Disposal::Wait(format!("{first} to be deleted")),
        None => Disposal::Delete,
    }
}

/// Why an object may never be deleted by the deployer, if that is so.
pub(crate) fn protection(live: &Value) -> Option<Kept> {
    if is_annotated(live) {
        return Some(Kept::Annotated);
    }
    match Origin::of(live) {
        Origin::Created => None,
        Origin::Adopted => Some(Kept::Adopted),
        Origin::Unknown => Some(Kept::UnknownOrigin),
        Origin::Pinned => Some(Kept::Pinned),
    }
}

/// The group and kind that a CRD defines.
pub(crate) fn defined_kind(live: &Value) -> Option<(&str, &str)> {
    let spec = &live["spec"];
    let defined = spec["group"].as_str().zip(spec["names"]["kind"].as_str());
    defined.filter(|_| meta::api_version(live).starts_with("apiextensions.k8s.io/"))
}

/// Whether a kept object needs its namespace kept, too. Kubernetes puts two objects into every new namespace.
pub(crate) fn pins_namespace(id: &ObjectId, why: &Kept) -> bool {
    let is_automatic = (id.is("", "ServiceAccount") && id.key.name == "default")
        || (id.is("", "ConfigMap") && id.key.name == "kube-root-ca.crt");
    id.key.namespace().is_some() && !(is_automatic && *why == Kept::Adopted)
}

/// The merge patch that takes the deployer's marks off an object, which is the member's own from then on.
fn unmark() -> Value {
    let mut metadata = json!({"labels": {labels::CREATED_BY: null}});
    for mark in MARKS {
        metadata["annotations"][mark] = Value::Null;
    }
    json!({"metadata": metadata})
}

/// The merge patch that releases an object. Its content stays, apart from what was added to an adopted one's metadata.
pub(crate) fn release(live: &Value, why: &Kept) -> Value {
    let mut patch = unmark();
    if !matches!(why, Kept::Annotated | Kept::Inherited(_)) {
        for (map, key) in desired::added_metadata(live) {
            patch["metadata"][map][key] = Value::Null;
        }
    }
    patch
}

/// The merge patch that leaves an object to another Description.
pub(crate) fn hand_over(heir: &ObjectKey) -> Value {
    json!({"metadata": {"annotations": {annotations::OWNED_BY_DESCRIPTION: plan::owner_text(heir)}}})
}

/// What the deletion of an object waits for, in words.
pub(crate) fn waits_for(live: &Value) -> String {
    let finalizers =
        meta::finalizers(live).chain(items(&live["spec"]["finalizers"]).filter_map(Value::as_str));
    let mut parts: Vec<String> = finalizers.map(|name| format!("finalizer {name}")).collect();
    // A namespace and a CRD say which of their objects are left.
    let conditions = items(&live["status"]["conditions"]).filter(|condition| {
        let kind = condition["type"].as_str().unwrap_or_default();
        condition["status"] == "True" && (kind.starts_with("Namespace") || kind == "Terminating")
    });
    parts.extend(conditions.filter_map(|it| it["message"].as_str().map(str::to_owned)));
    if parts.is_empty() {
        "its grace period".to_owned()
    } else {
        parts.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(kind: &str, annotations: Value) -> Value {
        json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "shop", "annotations": annotations}})
    }

    #[test]
    fn only_what_we_created_is_deleted() {
        let origin =
            |origin: &str| json!({annotations::OWNED_BY_DESCRIPTION: "a.b", annotations::ORIGIN: origin});
        let earlier = json!({annotations::OWNED_BY_DESCRIPTION: "a.b"});
        let mut keep = origin("created");
        keep[annotations::KEEP] = json!("true");
        let mut policy = origin("created");
        policy[annotations::HELM_RESOURCE_POLICY] = json!("keep");
        for (kind, annotations, expected) in [
            ("PersistentVolumeClaim", policy, Some(Kept::Annotated)),
            ("Namespace", origin("created"), None),
            ("PersistentVolumeClaim", origin("created"), None),
            ("Secret", origin("adopted"), Some(Kept::Adopted)),
            (
                "Secret",
                origin("what a later release writes"),
                Some(Kept::UnknownOrigin),
            ),
            ("Secret", json!({}), Some(Kept::Adopted)),
            ("Secret", keep, Some(Kept::Annotated)),
            ("Secret", earlier.clone(), None),
            ("Namespace", earlier.clone(), Some(Kept::UnknownOrigin)),
            ("PersistentVolumeClaim", earlier, Some(Kept::UnknownOrigin)),
            ("Namespace", origin("pinned"), Some(Kept::Pinned)),
        ] {
            let found = decide(&object(kind, annotations.clone()), &Needs::default());
            assert_eq!(
                found,
                expected.map_or(Disposal::Delete, Disposal::Release),
                "{kind} {annotations}"
            );
        }
    }

    #[test]
    fn a_wait_names_the_finalizer() {
        let mut namespace = object("Namespace", json!({}));
        namespace["spec"] = json!({"finalizers": ["kubernetes"]});
        namespace["status"] = json!({"conditions": [
            {"type": "NamespaceDeletionContentFailure", "status": "False", "message": "fine"},
            {"type": "NamespaceFinalizersRemaining", "status": "True", "message": "x.io/drain in 1 resource instances"},
        ]});
        assert_eq!(
            waits_for(&namespace),
            "finalizer kubernetes, x.io/drain in 1 resource instances"
        );
    }
}

//! Reads from a live object whose it is, and what protects it.

use fleet_api::annotations::{self, KEEP};
use fleet_api::data::{has_prune_guard, is_marked};
use fleet_api::retention::{GUARDED, HOLDERS};
use machinery::{ObjectKey, meta};
use serde::Deserialize;
use serde_json::Value;

use crate::{KeepReason, ObjectId};

/// Where an object in a member came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Created,
    /// It existed before it was first applied.
    Adopted,
    /// A namespace or PersistentVolumeClaim that was applied by an agent that did not record its origin.
    Unknown,
    /// A namespace that holds an object that was kept.
    Pinned,
}

impl Origin {
    pub fn from_object(live: &Value) -> Self {
        let has = |key| meta::annotation(live, key).is_some();
        let id = ObjectId::from_object(live);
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

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Adopted => "adopted",
            Self::Unknown => "unknown",
            Self::Pinned => "pinned",
        }
    }
}

/// Returns the Description in an object's owned-by annotation. The first dot ends the namespace, because only names can
/// contain dots.
pub fn owner(object: &Value) -> Option<ObjectKey> {
    let text = meta::annotation(object, annotations::OWNED_BY_DESCRIPTION)?;
    let (namespace, name) = text.split_once('.')?;
    (!namespace.is_empty() && !name.is_empty()).then(|| ObjectKey::new(namespace, name))
}

/// The fields that name the object of a last applied configuration. Parsing the rest would allocate the whole object.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Identity {
    kind: Option<String>,
    metadata: IdentityMetadata,
}

#[derive(Default, Deserialize)]
struct IdentityMetadata {
    name: Option<String>,
    namespace: Option<String>,
}

/// Returns whether an object has the markers of another one, as the copies of Secret replicators, of `kubectl get -o yaml
/// | kubectl create` and of the Deployment controller do.
pub fn is_copy(live: &Value) -> bool {
    let text = meta::annotation(live, annotations::LAST_APPLIED).unwrap_or_default();
    let source: Identity = serde_json::from_str(text).unwrap_or_default();
    let fields = [
        (source.kind, meta::kind(live)),
        (source.metadata.name, meta::name(live)),
        (source.metadata.namespace, meta::namespace(live)),
    ];
    fields.iter().any(|(source, live)| {
        !live.is_empty() && source.as_deref().is_some_and(|it| !it.is_empty() && it != *live)
    })
}

/// Returns the release that installed an object.
pub fn installed_by(live: &Value) -> Option<ObjectId> {
    Some(ObjectId::release(
        meta::annotation(live, "meta.helm.sh/release-namespace")?,
        meta::annotation(live, "meta.helm.sh/release-name")?,
    ))
}

/// Returns the releases and StatefulSets that an object belongs or belonged to.
pub fn holders(live: &Value) -> Vec<ObjectId> {
    let listed: Vec<Value> = meta::annotation(live, HOLDERS)
        .and_then(|it| serde_json::from_str(it).ok())
        .unwrap_or_default();
    listed
        .iter()
        .filter_map(ObjectId::from_json)
        .chain(installed_by(live))
        .collect()
}

/// Returns whether an object has left an installed chart, and stays until it is purged.
pub(crate) fn is_guarded(live: &Value) -> bool {
    meta::annotation(live, GUARDED).is_some()
        && owner(live).is_some()
        && meta::annotation(live, annotations::APPLIED_HASH).is_none()
}

/// Returns whether somebody has marked an object against deletion.
pub(crate) fn has_mark(live: &Value) -> bool {
    if is_guarded(live) {
        meta::annotation(live, KEEP) == Some("true") || has_prune_guard(live)
    } else {
        is_marked(live)
    }
}

/// Returns whether a chart wants a hook deleted as soon as the hooks have run.
pub fn is_scratch(live: &Value) -> bool {
    meta::annotation(live, "helm.sh/hook-delete-policy").is_some_and(|it| it.contains("hook-succeeded"))
}

/// Returns the reason why the deployer must never delete an object, if any.
pub fn protection(live: &Value) -> Option<KeepReason> {
    if has_mark(live) {
        return Some(KeepReason::Annotated);
    }
    match Origin::from_object(live) {
        Origin::Created => None,
        Origin::Adopted => Some(KeepReason::Adopted),
        Origin::Unknown => Some(KeepReason::UnknownOrigin),
        Origin::Pinned => Some(KeepReason::Pinned),
    }
}

/// Returns whether an object is one of the RoleBindings that set up a Team.
pub fn is_team_binding(object: &Value) -> bool {
    meta::kind(object) == "RoleBinding" && fleet_api::teams::of(object).is_some()
}

/// Returns the release that has had an object last. A manifest keeps the annotations of one that it has left.
pub fn last_release(live: &Value) -> Option<ObjectId> {
    installed_by(live).filter(|_| meta::annotation(live, fleet_api::annotations::APPLIED_HASH).is_none())
}

//! Why an object is not as its Description wants it, and what to do about that. Pure.

use std::fmt;

use api::annotations;
use kubeio::ObjectKey;
use machinery::{ApiResource, Reason};
use runtime::Chain;
use serde_json::Value;

use crate::contents::Obstacle;
use crate::disposal::{self, Kept};
use crate::plan::ObjectId;

/// Why an object is not as it is to be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Problem {
    /// An entry of `spec.raw` is no object.
    Undecodable {
        /// Which entry.
        index: usize,
        /// Why not.
        why: String,
    },
    /// What stands for the object cannot be had as the object itself.
    Unavailable {
        /// The object.
        id: ObjectId,
        /// What is in the way.
        why: Obstacle,
    },
    /// The child serves no such kind.
    NoSuchKind(ObjectId),
    /// The deployer lacks a right in the child.
    Forbidden {
        /// The object.
        id: ObjectId,
        /// `create`, `patch`…
        verb: &'static str,
        /// The resource.
        resource: ApiResource,
    },
    /// Another Description has the object.
    OwnedByAnother {
        /// The object.
        id: ObjectId,
        /// The other Description.
        other: ObjectKey,
    },
    /// The object is being deleted.
    Terminating {
        /// The object.
        id: ObjectId,
        /// Its finalizers, in words.
        waits_for: String,
    },
    /// Another writer keeps undoing what is applied.
    Contested {
        /// The object.
        id: ObjectId,
        /// Which manager and which fields, in words.
        culprit: String,
    },
    /// The object changed between every read and the write that followed.
    Changing(ObjectId),
    /// The member stored the object without some of its fields.
    FieldsDropped {
        /// The object.
        id: ObjectId,
        /// The member's warnings.
        warnings: Vec<String>,
    },
    /// The object is valid, but the one in the member cannot be updated to it.
    Immutable {
        /// The object.
        id: ObjectId,
        /// In the member's words.
        message: String,
        /// Why it may not be replaced either, if that is so.
        kept: Option<Kept>,
    },
    /// Its namespace could not be made.
    NoNamespace(ObjectId),
    /// The child refuses it.
    Refused {
        /// The object.
        id: ObjectId,
        /// In the child's words.
        message: String,
    },
    /// The child does not answer.
    Unreachable {
        /// The object.
        id: ObjectId,
        /// What happened.
        message: String,
    },
    /// An object that is wanted no longer is still there.
    NotGone {
        /// The object.
        id: ObjectId,
        /// Its finalizers, in words.
        waits_for: String,
    },
    /// Nobody can bring anything into the child, or take it out, and why.
    NoWay(String),
}

impl Problem {
    /// From a failed request about an object.
    pub fn from_error(
        id: &ObjectId,
        verb: &'static str,
        resource: &ApiResource,
        error: &kubeio::Error,
    ) -> Self {
        let id = id.clone();
        match error.api() {
            Some(api) if api.reason == Reason::Forbidden && is_missing_right(&api.message) => {
                Self::Forbidden {
                    id,
                    verb,
                    resource: resource.clone(),
                }
            }
            Some(api) => Self::Refused {
                id,
                message: api.message.clone(),
            },
            None => Self::Unreachable {
                id,
                message: Chain(error).to_string(),
            },
        }
    }

    /// From an object whose deletion is under way.
    pub fn not_gone(live: &Value) -> Self {
        Self::NotGone {
            id: ObjectId::of(live),
            waits_for: disposal::waits_for(live),
        }
    }

    /// A problem with a kind, about another object of it.
    pub(crate) fn about(mut self, other: &ObjectId) -> Self {
        if let Self::NoSuchKind(id) | Self::Unreachable { id, .. } = &mut self {
            other.clone_into(id);
        }
        self
    }

    /// One CamelCase word for the condition.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Undecodable { .. } => "Undecodable",
            Self::Unavailable { why, .. } => why.word(),
            Self::NoSuchKind(_) => "NoSuchKind",
            Self::Forbidden { .. } => "Forbidden",
            Self::OwnedByAnother { .. } => "OwnedByAnother",
            Self::Terminating { .. } => "Terminating",
            Self::Contested { .. } | Self::Changing(_) => "Conflict",
            Self::FieldsDropped { .. } => "FieldsDropped",
            Self::Immutable { .. } => "Immutable",
            Self::NoNamespace(_) => "NoNamespace",
            Self::Refused { .. } => "Refused",
            Self::Unreachable { .. } => "Unreachable",
            Self::NotGone { .. } => "Removing",
            Self::NoWay(_) => "NoWay",
        }
    }
}

/// Admission also answers 403 (quotas, a namespace that is going): that is no missing right.
fn is_missing_right(message: &str) -> bool {
    message.contains(" cannot ") && message.contains(" resource ")
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Undecodable { index, why } => write!(f, "spec.raw[{index}] is not an object: {why}"),
            Self::Unavailable { id, why } => write!(f, "{id}: {why}"),
            Self::NoSuchKind(id) => write!(
                f,
                "{id}: the cluster does not serve the kind {} in {}",
                id.kind.kind,
                id.kind.api_version()
            ),
            Self::Forbidden { id, verb, resource } => {
                let group = if resource.group.is_empty() {
                    "core"
                } else {
                    &*resource.group
                };
                write!(
                    f,
                    "{id}: missing RBAC permission: the deployer may not {verb} {} of group {group}",
                    resource.plural
                )?;
                if let Some(namespace) = id.key.namespace() {
                    write!(f, " in namespace {namespace:?}")?;
                }
                let kind = format!("{}/{}", resource.group, resource.plural);
                let kind = kind.trim_start_matches('/');
                write!(
                    f,
                    " (grant it with `tombolo join --allow {kind}` or `--allow-all`)"
                )
            }
            Self::OwnedByAnother { id, other } => {
                write!(
                    f,
                    "{id}: belongs to Description {other}, which has different content for it"
                )
            }
            Self::Terminating { id, waits_for } => {
                write!(
                    f,
                    "{id}: is terminating and waiting for {waits_for}; it will be recreated once it is deleted"
                )
            }
            Self::Contested { id, culprit } => write!(
                f,
                "{id}: {culprit}; backing off (to leave a field to the member cluster, remove it from the \
                 template or list it in the annotation {})",
                annotations::IGNORE_FIELDS
            ),
            Self::Changing(id) => write!(f, "{id}: changed during every attempt to apply it"),
            Self::FieldsDropped { id, warnings } => {
                write!(f, "{id}: the cluster dropped fields: {}", warnings.join(", "))
            }
            Self::Immutable { id, message, kept }
                if id.is("apiextensions.k8s.io", "CustomResourceDefinition")
                    && (kept.is_some() || message.contains("storedVersions")) =>
            {
                write!(f, "{id}: {message} (")?;
                if let Some(why) = kept {
                    write!(f, "it is not recreated: {why}; ")?;
                }
                f.write_str(
                    "to drop a stored version, do a storage migration: deliver both versions, rewrite every object, then \
                     remove the old version from the CRD's status.storedVersions)",
                )
            }
            Self::Immutable {
                id,
                message,
                kept: Some(why),
            } => write!(f, "{id}: {message} (it is not recreated: {why})"),
            Self::Immutable {
                id,
                message,
                kept: None,
            } => write!(
                f,
                "{id}: {message} (to have it deleted and recreated, annotate the template with {}=true)",
                annotations::RECREATE
            ),
            Self::Refused { id, message } if message.contains("permissions not currently held") => {
                let first = message.lines().next().unwrap_or_default().trim_end_matches(':');
                write!(
                    f,
                    "{id}: {first} (`tombolo join --allow-all` lets the deployer grant them)"
                )
            }
            Self::NoNamespace(id) => write!(f, "{id}: its namespace could not be created"),
            Self::Refused { id, message } => write!(f, "{id}: {message}"),
            Self::Unreachable { id, message } => write!(f, "{id}: the cluster is not responding: {message}"),
            Self::NotGone { id, waits_for } => write!(f, "{id}: its deletion is waiting for {waits_for}"),
            Self::NoWay(why) => f.write_str(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use machinery::{ApiError, Gvk};

    use super::*;

    fn id() -> ObjectId {
        ObjectId {
            kind: Gvk::new("apps/v1", "Deployment"),
            key: ObjectKey::new("shop", "web"),
        }
    }

    fn problem(reason: Reason, message: &str) -> Problem {
        let deployments = ApiResource::namespaced("apps", "v1", "deployments", "Deployment");
        let error = kubeio::Error::Api(ApiError::new(reason, message));
        Problem::from_error(&id(), "create", &deployments, &error)
    }

    #[test]
    fn a_missing_right_is_named() {
        let problem = problem(
            Reason::Forbidden,
            r#"deployments.apps is forbidden: User "a" cannot create resource "deployments" in API group "apps" in the namespace "shop""#,
        );
        assert_eq!(
            problem.to_string(),
            r#"Deployment shop/web: missing RBAC permission: the deployer may not create deployments of group apps in namespace "shop" (grant it with `tombolo join --allow apps/deployments` or `--allow-all`)"#
        );
    }

    #[test]
    fn a_quota_is_no_missing_right() {
        let problem = problem(Reason::Forbidden, "exceeded quota: q");
        assert_eq!(problem.to_string(), "Deployment shop/web: exceeded quota: q");
    }
}

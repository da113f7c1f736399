//! The reasons why an object is not in its desired state, with messages that suggest a fix. Pure.

use std::fmt;

use api::annotations;
use kubeio::ObjectKey;
use machinery::{ApiResource, Reason};
use runtime::Chain;
use serde_json::Value;

use crate::contents::ContentError;
use crate::disposal::{self, KeepReason};
use crate::plan::ObjectId;

/// The reason why an object is not in its desired state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Problem {
    /// An entry of `spec.raw` is not an object.
    Undecodable { index: usize, cause: String },
    /// A referenced or sealed entry cannot be resolved.
    Unavailable { id: ObjectId, cause: ContentError },
    /// The member does not serve the kind.
    NoSuchKind(ObjectId),
    /// The object has a namespace and its kind is cluster-scoped, or the reverse.
    WrongScope(ObjectId),
    /// The deployer lacks an RBAC permission in the member.
    Forbidden {
        id: ObjectId,
        verb: &'static str,
        resource: ApiResource,
    },
    /// Another Description owns the object.
    OwnedByAnother { id: ObjectId, other: ObjectKey },
    /// The object is being deleted.
    Terminating {
        id: ObjectId,
        /// Describes its finalizers.
        waits_for: String,
    },
    /// Another writer keeps reverting the applied object.
    Contested {
        id: ObjectId,
        /// Describes the field manager and the fields.
        summary: String,
    },
    /// The object changed between every read and the write that followed.
    Changing(ObjectId),
    /// The member stored the object without some of its fields.
    FieldsDropped {
        id: ObjectId,
        /// The member's warnings.
        warnings: Vec<String>,
    },
    /// The object is valid, but the one in the member cannot be updated to it.
    Immutable {
        id: ObjectId,
        /// The member's error message.
        message: String,
        /// The reason why it may not be recreated either, if any.
        kept: Option<KeepReason>,
    },
    /// Its namespace could not be created.
    NoNamespace(ObjectId),
    /// The member rejected the request.
    Rejected {
        id: ObjectId,
        /// The member's error message.
        message: String,
    },
    /// The member does not respond.
    Unreachable { id: ObjectId, message: String },
    /// An object that is no longer desired still exists.
    DeletionPending {
        id: ObjectId,
        /// Describes its finalizers.
        waits_for: String,
    },
    /// No deployer can apply or remove objects in the member, for the given reason.
    NoDeployer(String),
}

impl Problem {
    /// Converts a failed request for an object.
    pub fn from_error(
        id: &ObjectId,
        verb: &'static str,
        resource: &ApiResource,
        error: &kubeio::Error,
    ) -> Self {
        let id = id.clone();
        match error.api() {
            Some(api) if let Some(bounds) = api::teams::explain_denial(&api.message) => Self::Rejected {
                id,
                message: format!("{bounds}: {}", api.message),
            },
            Some(api) if api.reason == Reason::Forbidden && is_rbac_denial(&api.message) => Self::Forbidden {
                id,
                verb,
                resource: resource.clone(),
            },
            Some(api) => Self::Rejected {
                id,
                message: api.message.clone(),
            },
            None => Self::Unreachable {
                id,
                message: Chain(error).to_string(),
            },
        }
    }

    /// Returns the problem for an object whose deletion is in progress.
    pub fn deletion_pending(live: &Value) -> Self {
        Self::DeletionPending {
            id: ObjectId::from_object(live),
            waits_for: disposal::waits_for(live),
        }
    }

    /// Retargets a problem with a whole kind at another object of that kind.
    pub(crate) fn for_object(mut self, other: &ObjectId) -> Self {
        if let Self::NoSuchKind(id) | Self::Unreachable { id, .. } = &mut self {
            other.clone_into(id);
        }
        self
    }

    /// Returns the CamelCase reason for the condition.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Undecodable { .. } => "Undecodable",
            Self::Unavailable { cause, .. } => cause.reason(),
            Self::NoSuchKind(_) => "NoSuchKind",
            Self::Forbidden { .. } => "Forbidden",
            Self::OwnedByAnother { .. } => "OwnedByAnother",
            Self::Terminating { .. } => "Terminating",
            Self::Contested { .. } | Self::Changing(_) => "Conflict",
            Self::FieldsDropped { .. } => "FieldsDropped",
            Self::Immutable { .. } => "Immutable",
            Self::NoNamespace(_) => "NoNamespace",
            Self::WrongScope(_) | Self::Rejected { .. } => "Refused",
            Self::Unreachable { .. } => "Unreachable",
            Self::DeletionPending { .. } => "Removing",
            Self::NoDeployer(_) => "NoWay",
        }
    }
}

/// Distinguishes an RBAC denial from the 403s of admission, such as an exceeded quota or a terminating namespace.
fn is_rbac_denial(message: &str) -> bool {
    message.contains(" cannot ") && message.contains(" resource ")
}

fn scope_remedy(id: &ObjectId) -> &'static str {
    if id.key.namespace.is_empty() {
        "its kind is namespaced; set metadata.namespace in the template"
    } else {
        "its kind is cluster-scoped; apply the template without a namespace"
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Undecodable { index, cause } => write!(f, "spec.raw[{index}] is not an object: {cause}"),
            Self::Unavailable { id, cause } => write!(f, "{id}: {cause}"),
            Self::WrongScope(id) => write!(f, "{id}: {}", scope_remedy(id)),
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
            Self::Contested { id, summary } => write!(
                f,
                "{id}: {summary}; backing off (to leave a field to the member cluster, remove it from the \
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
                if let Some(cause) = kept {
                    write!(f, "it is not recreated: {cause}; ")?;
                }
                f.write_str(
                    "to drop a stored version, do a storage migration: deliver both versions, rewrite every object, then \
                     remove the old version from the CRD's status.storedVersions)",
                )
            }
            Self::Immutable {
                id,
                message,
                kept: Some(cause),
            } => write!(f, "{id}: {message} (it is not recreated: {cause})"),
            Self::Immutable {
                id,
                message,
                kept: None,
            } => write!(
                f,
                "{id}: {message} (to have it deleted and recreated, annotate the template with {}=true)",
                annotations::RECREATE
            ),
            Self::Rejected { id, message } if message.contains("permissions not currently held") => {
                let first = message.lines().next().unwrap_or_default().trim_end_matches(':');
                write!(
                    f,
                    "{id}: {first} (`tombolo join --allow-all` lets the deployer grant them)"
                )
            }
            Self::NoNamespace(id) => write!(f, "{id}: its namespace could not be created"),
            Self::Rejected { id, message } => write!(f, "{id}: {message}"),
            Self::Unreachable { id, message } => write!(f, "{id}: the cluster is not responding: {message}"),
            Self::DeletionPending { id, waits_for } => {
                write!(f, "{id}: its deletion is waiting for {waits_for}")
            }
            Self::NoDeployer(cause) => f.write_str(cause),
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
    fn names_the_missing_permission() {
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
    fn a_quota_error_is_not_an_rbac_denial() {
        let problem = problem(Reason::Forbidden, "exceeded quota: q");
        assert_eq!(problem.to_string(), "Deployment shop/web: exceeded quota: q");
    }
}

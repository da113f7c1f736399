//! The reasons why an object is not in its desired state, with messages that suggest a fix. Pure.

use std::fmt;

use deletion::KeepReason;
use fleet_api::cause::{self, Cause, Remedy};
use fleet_api::feed::Feed;
use k8s_client::ObjectKey;
use machinery::json::{items, strings};
use machinery::meta;
use machinery::{ApiResource, Reason};
use runtime::Chain;
use serde_json::Value;

use crate::contents::ContentError;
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
        /// Whether it comes from an earlier revision, which nobody can edit.
        is_step_back: bool,
    },
    /// The object is valid, but not together with fields of other managers.
    Blocked {
        id: ObjectId,
        /// Names the field managers and the fields.
        summary: String,
        /// The member's error message.
        message: String,
    },
    /// Its namespace could not be created.
    NoNamespace(ObjectId),
    /// The member's validation refuses the object, whatever else the member runs.
    Invalid { id: ObjectId, message: String },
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
    /// A Job that runs for each revision has not succeeded.
    JobFailed { id: ObjectId, message: String },
    /// An object that a step waits for has failed.
    StepFailed(Box<Cause>),
    /// No deployer can apply or remove objects in the member, for the given reason.
    NoDeployer(String),
    /// Flux has not stopped in the member. Holds the message.
    PredecessorRunning(String),
}

/// A webhook may refuse an object because of another one, and so may the allocators of ports and addresses.
fn is_invalid_by_itself(error: &machinery::ApiError) -> bool {
    error.reason == Reason::Invalid
        && !["admission webhook", "allocate"]
            .iter()
            .any(|it| error.message.contains(it))
}

impl Problem {
    /// Converts a failed request for an object.
    pub fn from_error(
        id: &ObjectId,
        verb: &'static str,
        resource: &ApiResource,
        error: &k8s_client::Error,
    ) -> Self {
        let id = id.clone();
        if let Some(api) = error.api()
            && let Some(bounds) = fleet_api::teams::explain_denial(&api.message)
        {
            return Self::Rejected {
                id,
                message: format!("{bounds}: {}", api.message),
            };
        }
        if let Some(message) = explain_identity(error) {
            return Self::Rejected { id, message };
        }
        match error.api() {
            Some(api) if api.reason == Reason::Forbidden && is_rbac_denial(&api.message) => Self::Forbidden {
                id,
                verb,
                resource: resource.clone(),
            },
            Some(api) if is_invalid_by_itself(api) => Self::Invalid {
                id,
                message: api.message.clone(),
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
            waits_for: waits_for(live),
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
            Self::Contested { .. } | Self::Blocked { .. } | Self::Changing(_) => "Conflict",
            Self::FieldsDropped { .. } => "FieldsDropped",
            Self::Immutable { .. } => "Immutable",
            Self::NoNamespace(_) => "NoNamespace",
            Self::WrongScope(_) | Self::Invalid { .. } | Self::Rejected { .. } => "Refused",
            Self::Unreachable { .. } => "Unreachable",
            Self::DeletionPending { .. } => "Removing",
            Self::JobFailed { .. } => "JobFailed",
            Self::StepFailed(_) => fleet_api::run::STEP_FAILED,
            Self::NoDeployer(_) => "NoWay",
            Self::PredecessorRunning(_) => fleet_api::flux::RUNNING,
        }
    }
}

/// Explains why the deployer cannot act as a Team or tenant, if that is the error.
pub fn explain_identity(error: &k8s_client::Error) -> Option<String> {
    let message = Chain(error).to_string();
    if message.contains("cannot impersonate") {
        return Some(format!("{message} (`tombolo join --teams` allows that)"));
    }
    matches!(error, k8s_client::Error::Identity { .. }).then_some(message)
}

/// Distinguishes an RBAC denial from the 403s of admission, such as an exceeded quota or a terminating namespace.
fn is_rbac_denial(message: &str) -> bool {
    message.contains(" cannot ") && message.contains(" resource ")
}

fn scope_remedy(id: &ObjectId) -> &'static str {
    if id.key.namespace.is_empty() {
        "its kind is namespaced; set metadata.namespace in the template"
    } else {
        "its kind is cluster-scoped; apply the template without a namespace, or store its CRD on the hub first"
    }
}

/// Explains why an object cannot be updated.
fn immutable(
    id: &ObjectId,
    message: &str,
    kept: Option<&KeepReason>,
    is_step_back: bool,
) -> (String, Option<Remedy>) {
    let kept = kept.map(|cause| format!("it is not recreated: {cause}"));
    let is_crd = id.is("apiextensions.k8s.io", "CustomResourceDefinition");
    if is_crd && (kept.is_some() || message.contains("storedVersions")) {
        let kept = kept.map(|it| format!("{it}; ")).unwrap_or_default();
        let text = format!(
            "{message} ({kept}to drop a stored version, do a storage migration: deliver both versions, rewrite every \
             object, then remove the old version from the CRD's status.storedVersions)"
        );
        return (text, None);
    }
    match kept {
        Some(kept) if is_step_back => (
            format!("{message} ({kept}; deliver a new revision that keeps this field)"),
            None,
        ),
        Some(kept) => (format!("{message} ({kept})"), None),
        None if is_step_back => (
            format!("{message} (to go back, delete it in the cluster; it is then created again)"),
            None,
        ),
        None => (message.to_owned(), Some(Remedy::Recreate)),
    }
}

/// Names a missing permission.
fn forbidden(id: &ObjectId, verb: &str, resource: &ApiResource) -> (String, Option<Remedy>) {
    let (group, plural) = (&*resource.group, &resource.plural);
    let remedy = Remedy::allow(format!("{group}/{plural}").trim_start_matches('/'));
    let group = if group.is_empty() { "core" } else { group };
    let scope = id.key.namespace().map(|it| format!(" in namespace {it:?}"));
    let text = format!(
        "missing RBAC permission: the deployer may not {verb} {plural} of group {group}{}",
        scope.unwrap_or_default()
    );
    (text, Some(remedy))
}

impl From<&Problem> for Cause {
    fn from(problem: &Problem) -> Self {
        let about = |id: &ObjectId, (text, remedy): (String, Option<Remedy>)| Self {
            remedy,
            ..Self::about(Feed::from_value(&id.to_json()), cause::Reason::Other(text))
        };
        let (id, text) = match problem {
            Problem::Undecodable { index, cause } => {
                return cause::Reason::Other(format!("spec.raw[{index}] is not an object: {cause}")).into();
            }
            Problem::StepFailed(cause) => return Self::clone(cause),
            Problem::NoDeployer(cause) | Problem::PredecessorRunning(cause) => {
                return cause::Reason::Other(cause.clone()).into();
            }
            Problem::Forbidden { id, verb, resource } => return about(id, forbidden(id, verb, resource)),
            Problem::Immutable {
                id,
                message,
                kept,
                is_step_back,
            } => {
                return about(id, immutable(id, message, kept.as_ref(), *is_step_back));
            }
            Problem::Contested { id, summary } => {
                return about(
                    id,
                    (format!("{summary}; backing off"), Some(Remedy::IgnoreFields)),
                );
            }
            Problem::Rejected { id, message } if message.contains("permissions not currently held") => {
                let first = message.lines().next().unwrap_or_default().trim_end_matches(':');
                return about(id, (first.to_owned(), Some(Remedy::AllowAll)));
            }
            Problem::Invalid { id, message } | Problem::Rejected { id, message } => (id, message.clone()),
            Problem::Blocked { id, summary, message } => (
                id,
                format!(
                    "{summary}, which blocks the template (remove that in the member cluster): {message}"
                ),
            ),
            Problem::JobFailed { id, message } => (id, format!("{message} (`tombolo sync` runs it again)")),
            Problem::Unavailable { id, cause } => (id, cause.to_string()),
            Problem::WrongScope(id) => (id, scope_remedy(id).to_owned()),
            Problem::NoSuchKind(id) => {
                let (kind, version) = (&id.kind.kind, id.kind.api_version());
                (
                    id,
                    format!("the cluster does not serve the kind {kind} in {version}"),
                )
            }
            Problem::OwnedByAnother { id, other } => (
                id,
                format!("belongs to Description {other}, which has different content for it"),
            ),
            Problem::Terminating { id, waits_for } => (
                id,
                format!(
                    "is terminating and waiting for {waits_for}; it will be recreated once it is deleted"
                ),
            ),
            Problem::Changing(id) => (id, "changed during every attempt to apply it".to_owned()),
            Problem::FieldsDropped { id, warnings } => {
                (id, format!("the cluster dropped fields: {}", warnings.join(", ")))
            }
            Problem::NoNamespace(id) => (id, "its namespace could not be created".to_owned()),
            Problem::Unreachable { id, message } => (id, format!("the cluster is not responding: {message}")),
            Problem::DeletionPending { id, waits_for } => {
                (id, format!("its deletion is waiting for {waits_for}"))
            }
        };
        about(id, (text, None))
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Cause::from(self).fmt(f)
    }
}

/// Describes what an object's deletion is waiting for.
pub(crate) fn waits_for(live: &Value) -> String {
    let finalizers = meta::finalizers(live).chain(strings(&live["spec"]["finalizers"]));
    let mut parts: Vec<String> = finalizers.map(|name| format!("finalizer {name}")).collect();
    // The conditions of a namespace or CRD report which of its objects remain.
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

#[test]
fn a_pending_deletion_lists_its_finalizers() {
    let mut namespace = serde_json::json!({});
    namespace["spec"] = serde_json::json!({"finalizers": ["kubernetes"]});
    namespace["status"] = serde_json::json!({"conditions": [
        {"type": "NamespaceDeletionContentFailure", "status": "False", "message": "fine"},
        {"type": "NamespaceFinalizersRemaining", "status": "True", "message": "x.io/drain in 1 resource instances"},
    ]});
    assert_eq!(
        waits_for(&namespace),
        "finalizer kubernetes, x.io/drain in 1 resource instances"
    );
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
        let error = k8s_client::Error::Api(ApiError::new(reason, message));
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

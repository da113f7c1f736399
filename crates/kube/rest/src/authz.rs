//! The vocabulary of authorization: what a user wants to do, and the decision. Who decides is the server's matter.

use machinery::{ApiError, Reason};
use smol_str::SmolStr;

use crate::request_info::RequestInfo;
use crate::user::UserInfo;

/// What somebody wants to do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The verb; for paths that are no resources the lower-case method.
    pub verb: SmolStr,
    /// What to.
    pub target: Target,
    /// The only node whose objects a field selector lets through, empty for any.
    pub selected_node: SmolStr,
}

/// What an action is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// Objects.
    Resource {
        /// The API group, empty for core.
        group: SmolStr,
        /// The version, which no rule looks at.
        version: SmolStr,
        /// The plural.
        resource: SmolStr,
        /// The subresource, empty for none.
        subresource: SmolStr,
        /// The namespace, empty for all.
        namespace: SmolStr,
        /// The object's name, empty for any.
        name: SmolStr,
    },
    /// A path that is no resource.
    Path(String),
}

impl Default for Target {
    fn default() -> Self {
        Self::Path(String::new())
    }
}

impl Attributes {
    /// What a request wants to do.
    pub fn of_request(info: &RequestInfo) -> Self {
        let target = if info.is_resource_request {
            Target::Resource {
                group: info.group.clone(),
                version: info.version.clone(),
                resource: info.resource.clone(),
                subresource: info.subresource.clone(),
                namespace: info.namespace.clone(),
                name: if info.name.is_empty() {
                    info.selected.clone()
                } else {
                    info.name.clone()
                },
            }
        } else {
            Target::Path(info.path.clone())
        };
        Self {
            verb: info.verb.clone(),
            target,
            selected_node: info.selected_node.clone(),
        }
    }

    /// An action on one resource.
    pub fn resource(verb: &str, group: &str, resource: &str, namespace: &str, name: &str) -> Self {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        Self {
            verb: SmolStr::new(verb),
            target: Target::Resource {
                group: SmolStr::new(group),
                version: SmolStr::default(),
                resource: SmolStr::new(resource),
                subresource: SmolStr::new(subresource),
                namespace: SmolStr::new(namespace),
                name: SmolStr::new(name),
            },
            selected_node: SmolStr::default(),
        }
    }

    /// An action on a path that is no resource.
    pub fn path(verb: &str, path: &str) -> Self {
        Self {
            verb: SmolStr::new(verb),
            target: Target::Path(path.to_owned()),
            selected_node: SmolStr::default(),
        }
    }

    /// The namespace, empty for cluster scope.
    pub fn namespace(&self) -> &str {
        match &self.target {
            Target::Resource { namespace, .. } => namespace,
            Target::Path(_) => "",
        }
    }

    /// The 403 that says in Kubernetes' words that a user may not.
    pub fn forbidden(&self, user: &UserInfo, reason: &str) -> ApiError {
        let verb = &self.verb;
        // Kubernetes quotes as Go does; for names without control characters that is what Debug does.
        let who = format!("User {:?}", user.name);
        let because = if reason.is_empty() {
            String::new()
        } else {
            format!(": {reason}")
        };
        match &self.target {
            Target::Path(path) => ApiError::new(
                Reason::Forbidden,
                format!("forbidden: {who} cannot {verb} path {path:?}{because}"),
            ),
            Target::Resource {
                group,
                resource,
                subresource,
                namespace,
                name,
                ..
            } => {
                let full = if subresource.is_empty() {
                    resource.to_string()
                } else {
                    format!("{resource}/{subresource}")
                };
                let scope = if namespace.is_empty() {
                    "at the cluster scope".to_owned()
                } else {
                    format!("in the namespace {:?}", namespace.as_str())
                };
                forbidden(
                    group,
                    resource,
                    name,
                    &format!(
                        "{who} cannot {verb} resource {full:?} in API group {:?} {scope}{because}",
                        group.as_str()
                    ),
                )
            }
        }
    }
}

/// 403 about an object, in Kubernetes' words.
pub fn forbidden(group: &str, resource: &str, name: &str, why: &str) -> ApiError {
    let qualified = if group.is_empty() {
        resource.to_owned()
    } else {
        format!("{resource}.{group}")
    };
    let message = if name.is_empty() {
        format!("{qualified} is forbidden: {why}")
    } else {
        format!("{qualified} {name:?} is forbidden: {why}")
    };
    ApiError::new(Reason::Forbidden, message).about(group, resource, name)
}

/// An authorizer's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// Whether the action is allowed.
    pub verdict: Verdict,
    /// Why, as `SubjectAccessReview.status.reason` says it; may be empty.
    pub reason: String,
    /// What went wrong on the way; may be empty.
    pub problem: String,
}

/// Whether an action is allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It is.
    Allowed,
    /// Nothing allows it.
    NoOpinion,
    /// It is explicitly denied.
    Denied,
}

impl Decision {
    /// Allowed, for a reason.
    pub fn allowed(reason: impl Into<String>) -> Self {
        Self {
            verdict: Verdict::Allowed,
            reason: reason.into(),
            problem: String::new(),
        }
    }

    /// Not allowed by anything.
    pub fn no_opinion() -> Self {
        Self {
            verdict: Verdict::NoOpinion,
            reason: String::new(),
            problem: String::new(),
        }
    }

    /// Whether the action is allowed.
    pub fn is_allowed(&self) -> bool {
        self.verdict == Verdict::Allowed
    }

    /// Ends in 403 unless it is.
    pub fn enforce(&self, user: &UserInfo, attributes: &Attributes) -> Result<(), ApiError> {
        if self.is_allowed() {
            return Ok(());
        }
        let reason = if self.reason.is_empty() {
            &self.problem
        } else {
            &self.reason
        };
        Err(attributes.forbidden(user, reason))
    }
}

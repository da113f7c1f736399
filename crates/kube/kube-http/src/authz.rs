//! Authorization attributes and decisions. The server supplies the authorizer.

use machinery::{ApiError, Reason};
use smol_str::SmolStr;

use crate::request_info::RequestInfo;
use crate::user::UserInfo;

/// The action to authorize.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The lower-case HTTP method for non-resource requests.
    pub verb: SmolStr,
    pub target: Target,
    /// The node that the field selector restricts the request to; empty for any.
    pub selected_node: SmolStr,
}

/// The resource or non-resource path of an action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    Resource {
        /// Empty for the core group.
        group: SmolStr,
        /// Ignored by RBAC rules.
        version: SmolStr,
        resource: SmolStr,
        subresource: SmolStr,
        /// Empty for all namespaces.
        namespace: SmolStr,
        /// Empty for any object.
        name: SmolStr,
    },
    Path(String),
}

impl Default for Target {
    fn default() -> Self {
        Self::Path(String::new())
    }
}

impl Attributes {
    pub fn from_request(info: &RequestInfo) -> Self {
        let target = if info.is_resource_request {
            Target::Resource {
                group: info.group.clone(),
                version: info.version.clone(),
                resource: info.resource.clone(),
                subresource: info.subresource.clone(),
                namespace: info.namespace.clone(),
                name: if info.name.is_empty() {
                    info.selected_name.clone()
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

    /// Returns the attributes of an action on `resource` or `resource/subresource`.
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

    /// Returns the attributes of an action on a non-resource path.
    pub fn path(verb: &str, path: &str) -> Self {
        Self {
            verb: SmolStr::new(verb),
            target: Target::Path(path.to_owned()),
            selected_node: SmolStr::default(),
        }
    }

    /// Returns the namespace, empty for cluster scope.
    pub fn namespace(&self) -> &str {
        match &self.target {
            Target::Resource { namespace, .. } => namespace,
            Target::Path(_) => "",
        }
    }

    /// Returns kube-apiserver's 403 for this user and action.
    pub fn forbidden(&self, user: &UserInfo, reason: &str) -> ApiError {
        let verb = &self.verb;
        // `Debug` quotes like Go's `%q` for names without control characters.
        let subject = format!("User {:?}", user.name);
        let suffix = if reason.is_empty() {
            String::new()
        } else {
            format!(": {reason}")
        };
        match &self.target {
            Target::Path(path) => ApiError::new(
                Reason::Forbidden,
                format!("forbidden: {subject} cannot {verb} path {path:?}{suffix}"),
            ),
            Target::Resource {
                group,
                resource,
                subresource,
                namespace,
                name,
                ..
            } => {
                let resource_path = if subresource.is_empty() {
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
                        "{subject} cannot {verb} resource {resource_path:?} in API group {:?} {scope}{suffix}",
                        group.as_str()
                    ),
                )
            }
        }
    }
}

/// Returns kube-apiserver's 403 for an object.
pub fn forbidden(group: &str, resource: &str, name: &str, reason: &str) -> ApiError {
    let qualified = if group.is_empty() {
        resource.to_owned()
    } else {
        format!("{resource}.{group}")
    };
    let message = if name.is_empty() {
        format!("{qualified} is forbidden: {reason}")
    } else {
        format!("{qualified} {name:?} is forbidden: {reason}")
    };
    ApiError::new(Reason::Forbidden, message).with_details(group, resource, name)
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub verdict: Verdict,
    /// As `SubjectAccessReview.status.reason`; may be empty.
    pub reason: String,
    /// May be empty.
    pub evaluation_error: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Allowed,
    /// Neither allowed nor explicitly denied.
    NoOpinion,
    Denied,
}

impl Decision {
    pub fn allowed(reason: impl Into<String>) -> Self {
        Self {
            verdict: Verdict::Allowed,
            reason: reason.into(),
            evaluation_error: String::new(),
        }
    }

    pub fn no_opinion() -> Self {
        Self {
            verdict: Verdict::NoOpinion,
            reason: String::new(),
            evaluation_error: String::new(),
        }
    }

    pub fn is_allowed(&self) -> bool {
        self.verdict == Verdict::Allowed
    }

    /// Returns a 403 unless the action is allowed.
    pub fn enforce(&self, user: &UserInfo, attributes: &Attributes) -> Result<(), ApiError> {
        if self.is_allowed() {
            return Ok(());
        }
        let reason = if self.reason.is_empty() {
            &self.evaluation_error
        } else {
            &self.reason
        };
        Err(attributes.forbidden(user, reason))
    }
}

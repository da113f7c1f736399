//! The request under admission.

use machinery::{ApiError, Reason, meta};
use serde_json::Value;

/// The admission operation. A patch is an update, or a create if the object did not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// A create, which has only a new object.
    Create,
    /// An update, which has a new and an old object.
    Update,
    /// A delete, which has only an old object.
    Delete,
    /// The object is the options of an exec, an attach, a port forward or a proxy.
    Connect,
}

impl Operation {
    /// The operation's name in rules and reviews.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// The request attributes that mutation does not change.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    pub operation: Operation,
    /// The resource's group, empty for core.
    pub group: &'a str,
    pub resource: &'a str,
    /// The subresource, empty for none.
    pub subresource: &'a str,
    /// The namespace, empty for cluster-scoped resources.
    pub namespace: &'a str,
    /// The object's name, empty while it is still to be generated, and for a collection.
    pub name: &'a str,
    /// The requesting user's name.
    pub user: &'a str,
    /// The stored object, null if there is none.
    pub old: &'a Value,
}

impl Request<'_> {
    /// Whether the request targets a Namespace object.
    pub(crate) fn is_namespace(&self) -> bool {
        self.group.is_empty() && self.resource == "namespaces"
    }

    /// Returns a 403 for this request.
    pub(crate) fn forbidden(&self, object: &Value, why: &str) -> ApiError {
        let mut names = [self.name, meta::name(object), meta::generate_name(object)].into_iter();
        let name = names.find(|name| !name.is_empty()).unwrap_or("Unknown");
        let dot = if self.group.is_empty() { "" } else { "." };
        let message = format!(
            "{}{dot}{} {name:?} is forbidden: {why}",
            self.resource, self.group
        );
        ApiError::new(Reason::Forbidden, message).with_details(self.group, self.resource, name)
    }
}

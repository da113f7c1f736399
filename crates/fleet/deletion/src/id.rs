//! Identifies objects and Helm releases in a member.

use std::fmt;

use fleet_api::data::defined_kind;
use fleet_api::feed::Feed;
use fleet_api::releases;
use machinery::{Gvk, ObjectKey, builtin, meta};
use serde_json::{Value, json};

/// Identifies an object of any kind in a member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectId {
    pub kind: Gvk,
    pub key: ObjectKey,
}

/// An object's key, kind and API group.
pub type Identity<'a> = (&'a ObjectKey, &'a str, &'a str);

impl ObjectId {
    pub fn from_object(object: &Value) -> Self {
        Self {
            kind: meta::gvk(object),
            key: ObjectKey::from_object(object),
        }
    }

    pub fn from_feed(feed: &Feed) -> Self {
        Self {
            kind: Gvk::new(&feed.api_version, &feed.kind),
            key: ObjectKey::new(&*feed.namespace, &*feed.name),
        }
    }

    pub fn to_feed(&self) -> Feed {
        Feed::from_value(&self.to_json())
    }

    /// Returns whether it is a feed's object, or the release of a chart in any namespace.
    pub fn is_from_feed(&self, feed: &Feed) -> bool {
        if feed.is_chart() {
            let ObjectKey { namespace, name } = &self.key;
            self.is_release() && (*name == feed.name || releases::chart_name(namespace, name) == feed.name)
        } else {
            self.is_same_object(&Self::from_feed(feed))
        }
    }

    /// Parses an entry of `manifestStatuses`.
    pub fn from_json(feed: &Value) -> Option<Self> {
        let text = |field: &str| feed[field].as_str().unwrap_or_default();
        let id = Self {
            kind: Gvk::new(text("apiVersion"), text("kind")),
            key: ObjectKey::new(text("namespace"), text("name")),
        };
        (!id.kind.kind.is_empty() && !id.key.name.is_empty()).then_some(id)
    }

    /// Returns the ID as an entry of `manifestStatuses`.
    pub fn to_json(&self) -> Value {
        let mut feed = json!({
            "apiVersion": self.kind.api_version(),
            "kind": self.kind.kind,
            "name": self.key.name,
        });
        if !self.key.namespace.is_empty() {
            feed["namespace"] = json!(self.key.namespace);
        }
        feed
    }

    /// Whether it is of this group and kind.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.kind.group == group && self.kind.kind == kind
    }

    /// Returns the ID that stands for a Helm release, so that releases and objects share one rule and order.
    pub fn release(namespace: &str, name: &str) -> Self {
        Self {
            kind: Gvk::new("helm.sh/v1", "Release"),
            key: ObjectKey::new(namespace, name),
        }
    }

    pub fn is_release(&self) -> bool {
        self.is("helm.sh", "Release")
    }

    /// Whether it is an object of a CRD or an aggregated API, which an operator may serve.
    pub fn is_custom(&self) -> bool {
        !self.is_built_in() && !self.is_release()
    }

    /// Whether it is a Job or Pod, which runs again by being replaced.
    pub fn is_run(&self) -> bool {
        self.is("batch", "Job") || self.is("", "Pod")
    }

    /// Whether it is a role or a binding.
    pub fn is_rbac(&self) -> bool {
        self.kind.group == "rbac.authorization.k8s.io"
    }

    /// Whether it is in this Namespace, or of the kind that this CRD defines.
    pub fn is_within(&self, container: &Value) -> bool {
        (meta::api_version(container), meta::kind(container)) == ("v1", "Namespace")
            && self.key.namespace == meta::name(container)
            || defined_kind(container).is_some_and(|(group, kind)| self.is(group, kind))
    }

    /// Whether its group is one of Kubernetes' own.
    pub fn is_built_in(&self) -> bool {
        builtin::resources().iter().any(|it| it.group == self.kind.group)
    }

    /// Whether it has a namespace just if its kind is namespaced. The hub cannot know that of a kind without a CRD.
    pub fn has_scope_of(&self, resource: &machinery::ApiResource) -> bool {
        self.is_built_in() || resource.namespaced != self.key.namespace.is_empty()
    }

    /// Returns whether both IDs name the same object, ignoring the API version.
    /// The hub may give a namespace to an object of a custom kind that has none in the member.
    pub fn is_same_object(&self, other: &Self) -> bool {
        let (own, theirs) = (&self.key.namespace, &other.key.namespace);
        self.key.name == other.key.name
            && self.is(&other.kind.group, &other.kind.kind)
            && (own == theirs
                || (own.is_empty() || theirs.is_empty()) && !self.is_built_in() && !self.is_release())
    }

    /// Returns whether this entry of a release may be a live object. A release gives a cluster-scoped one its namespace.
    pub fn is_rendered_as(&self, live: &Self) -> bool {
        (&self.kind.kind, &self.key.name) == (&live.kind.kind, &live.key.name)
            && live.key.namespace().is_none_or(|it| it == self.key.namespace)
    }

    /// Returns what is equal in the IDs of one object.
    pub fn identity(&self) -> Identity<'_> {
        (&self.key, &self.kind.kind, &self.kind.group)
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.kind, self.key)
    }
}

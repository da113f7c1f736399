//! The writes that controllers request.

use k8s_client::ObjectKey;
use machinery::ApiResource;
use serde_json::Value;

use crate::snapshot::{PODS, name, namespace, uid};

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Creates an object, ignoring `AlreadyExists`.
    Create {
        resource: &'static ApiResource,
        /// The object's namespace, `None` for cluster-scoped objects.
        namespace: Option<String>,
        object: Value,
    },
    /// A merge patch of the object, or of a subresource.
    Patch {
        resource: &'static ApiResource,
        /// The object's namespace, `None` for cluster-scoped objects.
        namespace: Option<String>,
        name: String,
        /// `status`, or `None` for the main resource.
        subresource: Option<&'static str>,
        patch: Value,
    },
    /// Binds a pod to a node.
    Bind {
        namespace: String,
        name: String,
        node: String,
    },
    /// Removes an object, if it still has this uid.
    Delete {
        resource: &'static ApiResource,
        namespace: String,
        name: String,
        uid: String,
        /// Whether to skip the grace period.
        immediate: bool,
    },
}

impl Action {
    pub(crate) fn delete_pod(pod: &Value) -> Self {
        Self::pod_deletion(pod, false)
    }

    /// Deletes a pod without a grace period.
    pub(crate) fn force_delete_pod(pod: &Value) -> Self {
        Self::pod_deletion(pod, true)
    }

    fn pod_deletion(pod: &Value, immediate: bool) -> Self {
        Self::Delete {
            resource: &PODS,
            namespace: namespace(pod).to_owned(),
            name: name(pod).to_owned(),
            uid: uid(pod).to_owned(),
            immediate,
        }
    }

    pub(crate) fn created_pod(&self) -> Option<ObjectKey> {
        match self {
            Self::Create { resource, object, .. } if **resource == PODS => {
                Some(ObjectKey::from_object(object))
            }
            Self::Create { .. } | Self::Patch { .. } | Self::Bind { .. } | Self::Delete { .. } => None,
        }
    }
}

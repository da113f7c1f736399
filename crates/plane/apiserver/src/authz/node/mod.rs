//! The node authorizer: a kubelet may manage its own objects and read what its pods need
//! (<https://kubernetes.io/docs/reference/access-authn-authz/node/>). The entry type is [`NodeAuthorizer`].
//!
//! There is no index: references are looked up per request, so it costs nothing while no node calls.

mod permissions;
mod references;

use std::sync::Arc;

use futures::future::BoxFuture;
use kube_http::user::UserInfo;
use machinery::{ApiError, meta};
use memchr::memmem::Finder;
use serde_json::Value;
use storage_api::{Key, Object, ObjectSource, Resource};

use super::{Attributes, Authorizer, Decision, RoleRef, Rule, forbidden};
use crate::{error, stored};
use permissions::Permission;
use references::{PVCS, is_mirror};

/// Returns the node name of a kubelet's user.
pub(crate) fn node_name(user: &UserInfo) -> Option<&str> {
    user.name
        .strip_prefix("system:node:")
        .filter(|_| user.is_in_group("system:nodes"))
}

/// Rejects writes by which a node could gain privileges. A node may write only its own Node, may create only mirror
/// pods, and may not change a pod's mirror status or `resourceClaimStatuses`. Otherwise it could make one of its pods
/// reference any Secret or ServiceAccount, and so gain access to it.
pub(crate) fn check_node_write(
    user: &UserInfo,
    resource: &str,
    old: Option<&Value>,
    new: &Value,
) -> Result<(), ApiError> {
    let Some(node) = node_name(user) else {
        return Ok(());
    };
    let name = meta::name(new);
    let claim_statuses = |pod: &Value| pod["status"]["resourceClaimStatuses"].clone();
    let why = match (resource, old) {
        ("nodes", _) if name != node => format!("node {node:?} is not allowed to modify node {name:?}"),
        ("pods", None) if !is_mirror(new) => format!("node {node:?} can only create mirror pods"),
        ("pods", Some(old))
            if is_mirror(old) != is_mirror(new) || claim_statuses(old) != claim_statuses(new) =>
        {
            format!("node {node:?} cannot change what a pod refers to")
        }
        _ => return Ok(()),
    };
    Err(forbidden("", resource, name, &why))
}

/// Authorizes nodes, then falls back to the next authorizer.
#[derive(Debug)]
pub struct NodeAuthorizer<A> {
    source: Arc<dyn ObjectSource>,
    next: A,
}

impl<A: Authorizer> NodeAuthorizer<A> {
    /// Creates an authorizer that uses the pods and volumes of a source.
    pub fn new(source: Arc<dyn ObjectSource>, next: A) -> Self {
        Self { source, next }
    }

    async fn decide(&self, node: &str, user: &UserInfo, action: &Attributes) -> Result<Decision, ApiError> {
        let mut reason = match permissions::permission_for(node, action) {
            Permission::Granted => return Ok(Decision::allowed("")),
            Permission::Denied(reason) => reason,
            Permission::IfRelated(key) => {
                if self
                    .is_related_to_node(node, &key)
                    .await
                    .map_err(error::from_source)?
                {
                    return Ok(Decision::allowed(""));
                }
                format!("no relationship found between node '{node}' and this object")
            }
        };
        let mut decision = self.next.authorize(user, action).await?;
        if !decision.is_allowed() {
            reason.extend(["\n", &decision.reason]);
            reason.trim().clone_into(&mut decision.reason);
        }
        Ok(decision)
    }

    async fn is_related_to_node(&self, node: &str, key: &Key) -> Result<bool, storage_api::Error> {
        let read_object = async || {
            self.source
                .get(key)
                .await
                .map(|found| found.as_deref().map(stored::parse).unwrap_or_default())
        };
        match key.resource.as_str() {
            "pods" | "storage.k8s.io/volumeattachments" | "resource.k8s.io/resourceslices" => {
                Ok(read_object().await?["spec"]["nodeName"] == node)
            }
            "persistentvolumes" => self.is_mounted_on_node(node, &read_object().await?).await,
            "secrets" => {
                Ok(self.is_used_by_pod(node, key).await? || self.is_used_by_volume(node, key).await?)
            }
            _ => self.is_used_by_pod(node, key).await,
        }
    }

    async fn is_used_by_pod(&self, node: &str, key: &Key) -> Result<bool, storage_api::Error> {
        let is_on_node = |pod: &Object| {
            pod.key.namespace == key.namespace && pod.metadata.field("spec.nodeName") == Some(node)
        };
        let pods = self.list("pods", Some(&key.namespace), &is_on_node).await?;
        // Parse only the pods whose JSON contains the object's name. This shortcut does not work for PVCs, because the
        // PVC name of an ephemeral volume is derived and does not appear in the pod.
        let name_finder = Finder::new(if key.resource.as_str() == PVCS {
            ""
        } else {
            key.name.as_str()
        });
        let mut candidates = pods.iter().filter(|pod| name_finder.find(&pod.json).is_some());
        Ok(candidates.any(|pod| references::pod_uses(&stored::parse(pod), key)))
    }

    async fn is_used_by_volume(&self, node: &str, secret: &Key) -> Result<bool, storage_api::Error> {
        let name_finder = Finder::new(&format!("\"{}\"", secret.name)).into_owned();
        for volume in self.list("persistentvolumes", None, &|_| true).await? {
            let volume = name_finder
                .find(&volume.json)
                .map(|_| stored::parse(&volume))
                .unwrap_or_default();
            if references::volume_uses(&volume, secret) && self.is_mounted_on_node(node, &volume).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn is_mounted_on_node(&self, node: &str, volume: &Value) -> Result<bool, storage_api::Error> {
        match references::bound_claim(volume) {
            Some(claim) => self.is_used_by_pod(node, &claim).await,
            None => Ok(false),
        }
    }

    async fn list(
        &self,
        plural: &str,
        namespace: Option<&str>,
        filter: &(dyn Fn(&Object) -> bool + Send + Sync),
    ) -> Result<Vec<Arc<Object>>, storage_api::Error> {
        let resource = Resource::new("", plural);
        let page = stored::list_matching(self.source.as_ref(), &resource, namespace, filter).await?;
        Ok(page.objects)
    }
}

impl<A: Authorizer> Authorizer for NodeAuthorizer<A> {
    fn authorize<'a>(
        &'a self,
        user: &'a UserInfo,
        action: &'a Attributes,
    ) -> BoxFuture<'a, Result<Decision, ApiError>> {
        match node_name(user) {
            Some(node) => Box::pin(self.decide(node, user, action)),
            None => self.next.authorize(user, action),
        }
    }

    fn rules<'a>(
        &'a self,
        user: &'a UserInfo,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Rule>, ApiError>> {
        self.next.rules(user, namespace)
    }

    fn role<'a>(
        &'a self,
        role: &'a RoleRef,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Option<Vec<Rule>>, ApiError>> {
        self.next.role(role, namespace)
    }
}

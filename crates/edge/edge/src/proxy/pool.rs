//! Pool-scope resources: one stream under the node's identity serves every caller whom the cloud allows to read it,
//! the proxies of the pool's other nodes included.

use std::sync::Arc;

use clock::MutexExt as _;
use edge_policy::scope::Scope;
use machinery::{ApiError, Reason};
use mirror::{NODE_PRINCIPAL, StreamKey};
use serde_json::json;

use super::forward::CALL_TIMEOUT;
use super::identity::{Credential, REVALIDATION_TIMEOUT};
use super::stream::{Phase, Subscription};
use super::wire::unavailable;
use super::{ApiCall, Proxy};

const ALLOWED: &[u8] = b"allowed";
const DENIED: &[u8] = b"denied";

pub(super) fn not_shared_error() -> ApiError {
    ApiError::new(
        Reason::Forbidden,
        "edge proxy: the pool's port and client certificates are only for lists and watches of pool-scope resources",
    )
}

/// Returns a collection's key under the node's identity.
pub(super) fn node_stream_key(collection: &StreamKey) -> StreamKey {
    StreamKey {
        principal: NODE_PRINCIPAL.to_owned(),
        ..collection.clone()
    }
}

fn decision_key(key: &StreamKey, verb: &str, namespace: &str, name: &str) -> String {
    format!(
        "verdict/{verb}/{}/{}/{namespace}/{name}/{}",
        key.group, key.resource, key.principal
    )
}

impl Proxy {
    pub(super) fn is_pool_scope_resource(&self, key: &StreamKey) -> bool {
        self.inputs
            .leadership
            .borrow()
            .includes(&key.group, &key.version, &key.resource)
    }

    /// The leader in use, or this node if it leads.
    pub(super) fn leader(&self) -> Option<String> {
        if self.inputs.leadership.borrow().is_leader {
            return Some(self.config.node_name.clone());
        }
        self.streams.locked().values().find_map(|stream| {
            let state = stream.state();
            state.leader.clone().filter(|_| state.phase == Phase::Live)
        })
    }

    /// The pool-scope stream that serves a list or watch. `None` if the caller needs a stream of its own.
    pub(super) async fn shared_stream(
        self: &Arc<Self>,
        call: &ApiCall,
        scope: &Scope,
        start: Option<u64>,
    ) -> Result<Option<Subscription>, ApiError> {
        let key = &call.collection;
        let mut usable_stream = None;
        if self.is_pool_scope_resource(key)
            && scope.can_match_locally(&key.group, &key.resource)
            && self.authorize(call).await?
        {
            let subscription = self.subscribe(&self.stream(&node_stream_key(key), &Scope::default()), start);
            let phase = subscription.wait_for_sync().await;
            let usable = match phase {
                // Serve a follower only from a live stream that reads from the cloud. Otherwise the data may be stale,
                // and the follower should use another leader or the cloud.
                _ if call.is_follower => subscription.serves_followers(),
                Phase::Refused(_) => false,
                Phase::Dormant | Phase::Starting | Phase::Live | Phase::Disconnected => {
                    subscription.cursor().is_some()
                }
            };
            usable_stream = usable.then_some(subscription);
        }
        if usable_stream.is_none() && call.is_follower {
            return Err(unavailable(
                "this node has no current copy of the resource for this caller",
            ));
        }
        Ok(usable_stream)
    }

    /// Whether the cloud is known to allow a list or watch.
    ///
    /// # Errors
    /// 403 if the cloud is known to deny the request.
    async fn authorize(&self, call: &ApiCall) -> Result<bool, ApiError> {
        let (info, principal) = (&call.info, &call.collection.principal);
        if principal == NODE_PRINCIPAL {
            return Ok(true);
        }
        let name = if info.name.is_empty() {
            &info.selected_name
        } else {
            &info.name
        };
        let key = decision_key(&call.collection, &info.verb, call.namespace(), name);
        let mut decision = self.mirror.cache_get(&key).map(|stored| stored == ALLOWED);
        let is_current = decision == Some(true) && self.auth_cache.locked().is_recently_confirmed(&key);
        if !is_current && self.cloud.is_online() {
            let mut spec = json!({"resourceAttributes": {
                "verb": &*info.verb, "group": &*info.group, "version": &*info.version, "resource": &*info.resource,
                "namespace": call.namespace(), "name": &**name,
            }});
            let (credential, kind) = if let Credential::Certificate(user) = &call.credential {
                (spec["user"], spec["groups"]) = (json!(user.name), json!(user.groups));
                (&Credential::Node, "SubjectAccessReview")
            } else {
                (&call.credential, "SelfSubjectAccessReview")
            };
            let path = format!("/apis/authorization.k8s.io/v1/{}s", kind.to_lowercase());
            let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": kind, "spec": spec});
            let time_limit = if decision.is_some() {
                REVALIDATION_TIMEOUT
            } else {
                CALL_TIMEOUT
            };
            if let Ok(Ok(review)) =
                tokio::time::timeout(time_limit, self.post(credential, &path, &review)).await
            {
                let allowed = review["status"]["allowed"] == true;
                self.mirror
                    .cache_put(&key, if allowed { ALLOWED } else { DENIED });
                self.auth_cache.locked().mark_confirmed(&key);
                decision = Some(allowed);
            }
        }
        match decision {
            Some(true) => Ok(true),
            None => Ok(self.was_allowed_to_read(&call.collection, call.namespace())),
            Some(false) => {
                self.invalidate_decisions(&call.collection, call.namespace());
                let user = principal.split('#').next().unwrap_or_default();
                let scope_text = match call.namespace() {
                    "" => "at the cluster scope".to_owned(),
                    namespace => format!("in the namespace {namespace:?}"),
                };
                let (verb, group, resource) = (&info.verb, &info.group, &info.resource);
                let message = format!(
                    "{resource} is forbidden: User {user:?} cannot {verb} resource {resource:?} in API group {group:?} {scope_text}"
                );
                Err(ApiError::new(Reason::Forbidden, message).with_details(group, resource, ""))
            }
        }
    }

    /// Returns the cache keys of the stored decisions that allow the principal to list or watch the whole collection,
    /// either in `namespace` or in all namespaces.
    fn allowing_decision_keys(&self, collection: &StreamKey, namespace: &str) -> Vec<String> {
        let keys = [
            ("list", ""),
            ("watch", ""),
            ("list", namespace),
            ("watch", namespace),
        ];
        let keys = keys.map(|(verb, namespace)| decision_key(collection, verb, namespace, ""));
        keys.into_iter()
            .filter(|key| {
                self.mirror
                    .cache_get(key)
                    .is_some_and(|decision| decision == ALLOWED)
            })
            .collect()
    }

    /// Whether the cloud last allowed a principal to read all of a pool-scope collection in a namespace.
    pub(super) fn was_allowed_to_read(&self, collection: &StreamKey, namespace: &str) -> bool {
        self.is_pool_scope_resource(collection)
            && !self.allowing_decision_keys(collection, namespace).is_empty()
    }

    /// Drops the stored authorization decisions that a denial by the cloud may have invalidated.
    pub(super) fn invalidate_decisions(&self, collection: &StreamKey, namespace: &str) {
        for key in self.allowing_decision_keys(collection, namespace) {
            self.mirror.cache_remove(&key);
        }
    }
}

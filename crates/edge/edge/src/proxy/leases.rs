//! The Leases of `--offline-leases`: a leader-elected client on this node keeps its Lease through an outage.
//!
//! A Lease gets no new resourceVersions offline. Conflicts between the candidates on this node are therefore detected
//! by `leaseTransitions`.

use std::time::Duration;

use machinery::ApiError;
use serde_json::Value;

use super::wire::unavailable;
use super::{ApiCall, Proxy};

/// The timeout for cloud requests on a Lease in `--offline-leases`. It is short, because the leader's renew deadline
/// would otherwise pass before the proxy detects a dead link.
pub(super) const LEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the cache key that records which `holderIdentity` the caller's principal last wrote to this Lease in the
/// cloud.
fn holder_key(call: &ApiCall, name: &str) -> String {
    format!("holder/{}/{name}/{}", call.namespace(), call.collection.principal)
}

fn holder(lease: &Value) -> &str {
    lease["spec"]["holderIdentity"].as_str().unwrap_or_default()
}

/// Whether an update has the right `leaseTransitions`. The count must stay the same if the holder renews or releases
/// the Lease, and must grow by one if a new holder takes over.
fn is_valid_transition(current: &Value, updated_lease: &Value) -> bool {
    let term = |lease: &Value| lease["spec"]["leaseTransitions"].as_i64().unwrap_or(0);
    let is_same_term = ["", holder(current)].contains(&holder(updated_lease));
    term(updated_lease).checked_sub(term(current)) == Some((!is_same_term).into())
}

impl Proxy {
    pub(super) fn is_offline_lease(&self, call: &ApiCall, name: &str) -> bool {
        let (key, mut offline_leases) = (&call.collection, self.config.offline_leases.iter());
        (key.group == "coordination.k8s.io" && key.resource == "leases")
            && offline_leases.any(|lease| lease.split_once('/') == Some((call.namespace(), name)))
    }

    /// Records a write of a Lease that the cloud has confirmed.
    pub(super) fn store_holder(&self, call: &ApiCall, name: &str, json: &[u8]) {
        let lease = serde_json::from_slice(json).unwrap_or_default();
        self.mirror
            .cache_put(&holder_key(call, name), holder(&lease).as_bytes());
    }

    /// Accepts an update offline, if the Lease was held on this node when the cloud was last reachable.
    pub(super) async fn queue_lease(&self, call: &ApiCall, body: &[u8]) -> Result<Value, ApiError> {
        let _guard = self.lease_update_lock.lock().await;
        let (key, name) = (&call.collection, call.info.name.as_str());
        let stored = self.stored_object(key, call.namespace(), name);
        let stored = stored.ok_or_else(|| self.cache_miss_error(call, None))?.json;
        let value = |json: &[u8]| serde_json::from_slice::<Value>(json).unwrap_or_default();
        let (cloud_lease, mut lease) = (value(&stored), value(&self.with_queued_status(call, stored)));
        if self
            .mirror
            .cache_get(&holder_key(call, name))
            .is_none_or(|local_holder| local_holder != holder(&cloud_lease))
        {
            return Err(unavailable(&format!(
                "the API server is unreachable, and the Lease is held by {:?}, which is not on this node",
                holder(&cloud_lease)
            )));
        }
        let mut updated_lease = call.decode(body)?;
        if !is_valid_transition(&lease, &updated_lease) {
            let why = format!("it is held by {:?}", holder(&lease));
            return Err(ApiError::conflict(&key.group, &key.resource, name, &why));
        }
        lease["spec"] = updated_lease["spec"].take();
        codec::protobuf::encode(&lease).map_err(|error| ApiError::bad_request(error.to_string()))?;
        self.enqueue(call, name, super::writes::PendingChange::Update(lease.clone()))
            .await?;
        Ok(lease)
    }
}

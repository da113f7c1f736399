//! Requests a sync of a Subscription's clusters.

use fleet_api::annotations::{SYNC, SYNC_FORCE};
use fleet_api::apps::{SUBSCRIPTIONS, Subscription};
use fleet_client::Hub;
use fleet_client::definitions::Access;
use jiff::Timestamp;
use k8s_client::Patch;
use machinery::meta;
use serde_json::json;

use crate::Error;

/// What a sync does with the fields that were added to pod templates with kubectl.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Additions {
    Keep,
    /// Removes those that were added before the request.
    Remove,
}

/// A sync that was requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncRequest {
    /// `NAMESPACE/NAME`.
    pub subscription: String,
    /// How many clusters it reaches.
    pub clusters: usize,
}

/// Asks a Subscription's clusters to repair drift and retry failures, once and without backoff.
///
/// # Errors
/// Returns an [`Error`] if the Subscription does not exist or cannot be patched.
pub async fn request(
    hub: &Hub,
    name: &str,
    additions: Additions,
    now: Timestamp,
) -> Result<SyncRequest, Error> {
    let subscription = fleet_client::subscriptions::get(hub, name, Access::Write).await?;
    let (namespace, name) = (meta::namespace(&subscription), meta::name(&subscription));
    let request = match additions {
        Additions::Keep => now.to_string(),
        Additions::Remove => format!("{now}{SYNC_FORCE}"),
    };
    let patch = json!({"metadata": {"annotations": {SYNC: request}}});
    let patched = hub
        .client
        .patch(&SUBSCRIPTIONS, Some(namespace), name, None, Patch::Merge, &patch)
        .await;
    patched.map_err(Error::hub(format!("cannot sync Subscription {namespace}/{name}")))?;
    let clusters = Subscription::view(&subscription)
        .status()
        .binding_clusters()
        .len();
    Ok(SyncRequest {
        subscription: format!("{namespace}/{name}"),
        clusters,
    })
}

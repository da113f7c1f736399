//! The `sync` command.

use std::io::Write;

use api::apps::{SUBSCRIPTIONS, Subscription};
use api::annotations::SYNC;
use jiff::Timestamp;
use kubeio::Patch;
use machinery::meta;
use serde_json::json;

use crate::{Error, Hub, explain};

/// Asks a Subscription's clusters to repair drift and retry failures, once and without backoff.
///
/// # Errors
/// Returns an [`Error`] if the Subscription does not exist or cannot be patched.
pub async fn sync(hub: &Hub, name: &str, now: Timestamp, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let subscription = fleet_client::subscriptions::get(hub, name).await?;
    let (namespace, name) = (meta::namespace(&subscription), meta::name(&subscription));
    let patch = json!({"metadata": {"annotations": {SYNC: now.to_string()}}});
    let patched = hub
        .client
        .patch(&SUBSCRIPTIONS, Some(namespace), name, None, Patch::Merge, &patch)
        .await;
    patched.map_err(Error::hub(format!("cannot sync Subscription {namespace}/{name}")))?;
    let clusters = Subscription::view(&subscription).status().binding_clusters().len();
    Ok(writeln!(
        out,
        "sync requested in {clusters} cluster(s); `tombolo status {namespace}/{name}` shows what remains"
    )?)
}

//! The `sync` command.

use std::io::Write;

use application::sync::{Additions, SyncRequest, request};
use jiff::Timestamp;

use crate::Error;
use fleet_client::Hub;

/// Asks a Subscription's clusters to repair drift and retry failures, once and without backoff.
///
/// # Errors
/// Returns an [`Error`] if the Subscription does not exist or cannot be patched.
pub async fn sync(
    hub: &Hub,
    name: &str,
    additions: Additions,
    now: Timestamp,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let SyncRequest {
        subscription,
        clusters,
    } = request(hub, name, additions, now).await?;
    Ok(writeln!(
        out,
        "sync requested in {clusters} cluster(s); `tombolo status {subscription}` shows what remains"
    )?)
}

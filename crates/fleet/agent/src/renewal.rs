//! Renews the agent's credential: an expiring token before it expires, a long-lived token when the request's status has
//! a different one, and the hub's CA.
//!
//! Polling is fast enough for a CA rotation. A new long-lived token, however, invalidates the old one immediately,
//! because Kubernetes compares such a token with its Secret. The agent's requests are then rejected, and it registers
//! again.

use std::time::Duration;

use clock::Env;
use fleet_api::{clusters, names};
use k8s_client::Client;
use tokio::time::Instant;

use crate::error::chain;
use crate::exchange::{self, Claims};
use crate::hub::HubConnector;
use crate::metered::{self, Metered};
use crate::registration::{self, Decision, Membership};

/// The interval between reads of the registration request, plus up to 50% jitter.
const POLL_PERIOD: Duration = Duration::from_mins(5);

/// Waits for a new credential that the hub accepts: one that the hub published, or a replacement for a token that is
/// due.
pub(crate) async fn await_renewal(
    hub: &Client,
    connector: &dyn HubConnector,
    cluster_id: &str,
    current: &Membership,
    lifetime: Option<Duration>,
    metered: &Metered,
    env: &Env,
) -> Membership {
    let mut checked: Option<Instant> = None;
    loop {
        let is_due = !*metered.borrow() || checked.is_none_or(|at| at.elapsed() >= metered::POLL_INTERVAL);
        if is_due {
            match check(hub, connector, cluster_id, current).await {
                Ok(Some(membership)) => return membership,
                Ok(None) => checked = Some(Instant::now()),
                Err(error) => {
                    tracing::debug!(cluster = %cluster_id, error = %chain(&error), "cannot check for a new credential");
                }
            }
        }
        let jitter = u32::try_from(env.random_u64() % 500).expect("below 500");
        tokio::time::sleep(POLL_PERIOD + POLL_PERIOD * jitter / 1_000).await;
        if let Some(membership) = exchange::exchange(hub, current, lifetime, env.now()).await {
            return membership;
        }
    }
}

async fn check(
    hub: &Client,
    connector: &dyn HubConnector,
    cluster_id: &str,
    current: &Membership,
) -> Result<Option<Membership>, k8s_client::Error> {
    let (requests, name) = (&clusters::REGISTRATION_REQUESTS, names::for_cluster(cluster_id));
    let request = hub.get(requests, None, &name).await?;
    if Claims::parse(&current.credential.token).is_some_and(|claims| claims.expires_at.is_some()) {
        return exchange::with_rotated_ca(connector, current, &request).await;
    }
    let Decision::Approved(published) = registration::decision(&request) else {
        return Ok(None);
    };
    if published.credential == current.credential {
        return Ok(None);
    }
    // Verify the published credential first. It may be the older one if the stored credential was replaced by hand.
    let client = connector.connect(&published.credential)?;
    client.get(requests, None, &name).await.map(|_| Some(published))
}

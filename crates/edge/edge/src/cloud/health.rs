//! Probes each API server by reading the node's Lease. A probe is skipped while successful Lease renewals already show
//! that the server is healthy.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, header};
use runtime::Chain;
use rustls::CertificateError;
use tokio::time::{sleep, timeout};

use super::server::Server;
use super::{Cloud, Identity, connect};
use crate::config::Probing;

/// The probe interval for an unhealthy server, unless the configured interval is shorter.
const RECOVERY_PERIOD: Duration = Duration::from_secs(2);
/// The minimum pause between two attempts, however many requests fail meanwhile.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// After a successful Lease renewal, the next probe is postponed by the probe interval plus this slack. The slack
/// gives the response to the next renewal time to arrive first.
const RENEWAL_SLACK: Duration = Duration::from_secs(1);

/// Why a server is unhealthy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Problem {
    #[error("the server rejects the node's credential (401)")]
    Unauthorized,
    #[error("the server's certificate is not signed by the cluster CA that this node trusts")]
    UnknownCa,
    #[error("{0}")]
    Unreachable(String),
}

impl Cloud {
    /// Whether any server's last probe failed for this reason.
    pub(crate) fn has_problem(&self, problem: &Problem) -> bool {
        let mut servers = self.0.servers.iter();
        servers.any(|server| server.problem().as_ref() == Some(problem))
    }

    /// Probes all servers concurrently. Never returns. `path` is the node's Lease.
    pub(crate) async fn probe(&self, path: &str, probing: Probing) {
        let servers = self.0.servers.iter();
        futures::future::join_all(servers.map(|server| self.run_probe_loop(server, path, probing))).await;
    }

    async fn run_probe_loop(&self, server: &Arc<Server>, path: &str, probing: Probing) {
        // One failure is enough at the start: a node that boots offline should not wait for more.
        let (mut failures, mut successes) = (probing.attempts.saturating_sub(1), 0_u32);
        loop {
            let outcome = probe_once(server, path, probing.timeout).await;
            (failures, successes) = match outcome {
                Ok(()) => (0, successes.saturating_add(1)),
                Err(_) => (failures.saturating_add(1), 0),
            };
            let was_healthy = server.is_healthy();
            match outcome {
                Ok(()) if !was_healthy && successes >= probing.healthy_threshold => {
                    tracing::info!(server = server.url, "the API server is reachable again");
                    server.set_health_problem(None);
                }
                Err(problem) if !was_healthy => server.set_health_problem(Some(problem)),
                Err(problem) if failures >= probing.attempts => {
                    tracing::warn!(
                        server = server.url,
                        problem = problem.to_string(),
                        "the API server is unreachable"
                    );
                    server.set_health_problem(Some(problem));
                    self.drop_connections(server);
                }
                Ok(()) | Err(_) => {}
            }
            self.publish_connectivity();
            let period = match (server.is_healthy(), successes > 0) {
                (true, true) => probing.interval,
                (false, false) => probing.interval.min(RECOVERY_PERIOD),
                // The state is about to change.
                (true, false) | (false, true) => MIN_PROBE_INTERVAL,
            };
            sleep(MIN_PROBE_INTERVAL).await;
            let mut remaining = period.saturating_sub(MIN_PROBE_INTERVAL);
            loop {
                tokio::select! {
                    biased;
                    () = server.probe_now.notified() => break,
                    () = sleep(remaining) => break,
                    () = server.patch_accepted.notified(), if failures == 0 => remaining = period + RENEWAL_SLACK,
                }
            }
        }
    }

    /// Drops a server's connections, because dead connections would stall requests after the outage.
    fn drop_connections(&self, server: &Server) {
        if self.0.fake_transport.is_none()
            && let Ok(transport) = connect(&self.client_config(), &server.url)
        {
            server.set_transport(transport);
        }
    }
}

/// A server is healthy if it authenticates the node and is not failing; the Lease need not exist.
async fn probe_once(server: &Arc<Server>, path: &str, limit: Duration) -> Result<(), Problem> {
    let request = Request::get(path).header(header::USER_AGENT, crate::USER_AGENT);
    let request = request.header(header::ACCEPT, crate::ACCEPT_METADATA_ONLY);
    let request = request
        .body(Bytes::new())
        .map_err(|error| Problem::Unreachable(error.to_string()))?;
    let (transport, frames_received) = (server.transport(), server.frames_received());
    // Spawn a task, so that on a slow link the handshake continues and the next attempt finds its connection.
    let probed = Arc::clone(server);
    let probe_task = tokio::spawn(async move {
        let (parts, body) = transport(Identity::Node, request).await?.into_parts();
        probed.set_protocol(parts.version);
        body.read(1 << 20).await?;
        Ok::<_, kube_http::BoxError>(parts.status)
    });
    match timeout(limit, async { probe_task.await? }).await {
        Ok(Ok(StatusCode::UNAUTHORIZED)) => Err(Problem::Unauthorized),
        Ok(Ok(status)) if status.is_server_error() => {
            Err(Problem::Unreachable(format!("the server returned {status}")))
        }
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) if is_unknown_ca(&*error) => Err(Problem::UnknownCa),
        Ok(Err(error)) => Err(Problem::Unreachable(Chain(&*error).to_string())),
        // A probe that times out still succeeds if the server sent other data meanwhile. A large list can saturate a
        // slow link, and marking the server unhealthy would only abort that list and make it start again.
        Err(_) if server.frames_received() != frames_received => Ok(()),
        Err(_) => Err(Problem::Unreachable(format!("no response within {limit:?}"))),
    }
}

/// Whether TLS failed because no trusted CA has signed the server's certificate. A new CA usually has the name of the
/// old one, so the signature fails rather than the search for the issuer.
fn is_unknown_ca(error: &(dyn Error + 'static)) -> bool {
    if let Some(rustls::Error::InvalidCertificate(reason)) = error.downcast_ref() {
        return matches!(
            reason,
            CertificateError::UnknownIssuer
                | CertificateError::BadSignature
                | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. }
        );
    }
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref().and_then(std::io::Error::get_ref) {
        Some(wrapped) => is_unknown_ca(wrapped),
        None => error.source().is_some_and(is_unknown_ca),
    }
}

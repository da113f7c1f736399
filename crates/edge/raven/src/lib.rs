//! Layer 3 of the Raven agent: [`run`] watches the Gateways, plans with `raven-plan`, and reconciles WireGuard and the
//! kernel. It is independent of endpoint election and the layer 7 proxy.

mod agent;
mod kernel;
mod publish;
mod state;
mod status;
mod stun;
mod wireguard;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clock::Env;
use edge_api::gateway::Gateway;
use edge_api::raven::GATEWAYS;
use futures::future::BoxFuture;
use k8s_client::{Cache, CacheOptions, Client};
use runtime::CancellationToken;
use sha2::{Digest as _, Sha256};

pub use kernel::cleanup;

#[derive(Debug, Clone)]
pub struct Config {
    /// The settings for planning.
    pub settings: raven_plan::Settings,
    pub node_ip: Ipv4Addr,
    /// The address that WireGuard listens on.
    pub bind_ip: Ipv4Addr,
    /// Mixed into every handshake; all agents need the same one.
    pub preshared_key: Option<PresharedKey>,
    /// The keepalive interval and timeout.
    pub keepalive: Keepalive,
    /// STUN servers as `host:port`. Without any, the agents of the public regions are asked.
    pub stun_servers: Vec<String>,
    /// Where the private key and the last known Gateways are stored.
    pub state_dir: PathBuf,
    /// Where `/metrics` and `/report` are served.
    pub metrics_address: SocketAddr,
    /// Where `/healthz` and `/readyz` are served.
    pub health_address: SocketAddr,
}

/// The keepalive interval and timeout for peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keepalive {
    /// The time between two keepalives to a peer.
    pub interval: Duration,
    /// The time without received packets after which a direct path is considered down.
    pub timeout: Duration,
}

/// WireGuard's pre-shared key. `Debug` does not show it.
#[derive(Clone, Copy)]
pub struct PresharedKey([u8; 32]);

impl PresharedKey {
    /// The SHA-256 of a text, without surrounding whitespace; none for an empty text.
    pub fn derive(text: &str) -> Option<Self> {
        let text = text.trim();
        (!text.is_empty()).then(|| Self(Sha256::digest(text).into()))
    }
}

impl std::fmt::Debug for PresharedKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PresharedKey(..)")
    }
}

/// A failed operation on the local host.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action}")]
pub struct Error {
    action: String,
    source: std::io::Error,
}

impl Error {
    /// Returns a `map_err` closure that names the failed action.
    fn context(action: impl std::fmt::Display) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self {
            action: action.to_string(),
            source,
        }
    }
}

/// All Gateways, decoded.
pub type GatewayCache = Cache<Result<Gateway, raven_plan::Problem>>;

/// Starts the node's one watch of the Gateways.
pub fn watch_gateways(client: Client) -> GatewayCache {
    Cache::start_with_transform(
        client,
        GATEWAYS,
        CacheOptions::default(),
        raven_plan::read_gateway,
    )
}

/// Runs the agent until `shutdown`. Failures are reported and retried.
///
/// Links, routes and rules stay in place when the agent stops, and only [`cleanup`] removes them. During a restart,
/// traffic is therefore dropped instead of taking the default route unencrypted.
pub fn run(
    config: Config,
    client: Client,
    gateways: GatewayCache,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        shutdown
            .run_until_cancelled(agent::run(config, client, gateways, env))
            .await;
    })
}

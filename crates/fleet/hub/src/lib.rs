//! The hub's API: agent tunnels, the proxy into member clusters, and template storage.
//!
//! It serves two virtual API groups. `proxies.clusternet.io/v1alpha1` ([`proxy`]) accepts tunnels and forwards requests
//! through them. `shadow/v1alpha1` ([`shadow`]) mirrors the hub cluster's kinds and stores each object written to it as
//! a Manifest. The entry type is [`Hub`]: its handlers are plugged into the embedded API server, or served as an
//! aggregated API behind kube-apiserver.
//!
//! Scheduling, delivery and registration are in the crates `scheduler` and `controllers`.

pub mod config;
mod deletions;
mod error;
pub mod fuzz;
pub mod peers;
pub mod proxy;
mod respond;
mod serve;
pub mod shadow;
mod stale;
mod webhook;

use std::fmt;
use std::sync::Arc;

use clock::Env;
use http::{Request, Response};
use k8s_client::Client;
use kube_http::{Body, GroupHandler};
use runtime::CancellationToken;
use tunnel::Registry;

pub use crate::proxy::StartingProxy;
pub use config::{Config, ConfigError};
pub use deletions::report_deletion;
pub use error::Error;
pub use serve::{PeerConfig, ServeConfig, serve};
pub use webhook::{validate, validate_with};

use crate::peers::Peers;
use crate::proxy::{Members, Proxy};
use crate::shadow::Shadow;

/// The hub. Cheap to clone.
#[derive(Clone)]
pub struct Hub {
    config: Arc<Config>,
    registry: Registry,
    proxy: Arc<Proxy>,
    shadow: Arc<Shadow>,
    shutdown: CancellationToken,
}

impl fmt::Debug for Hub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hub")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl Hub {
    /// Creates a hub that accesses the hub cluster through `client` and runs until `shutdown`. Needs a Tokio runtime.
    pub fn new(client: Client, env: Env, config: Config, shutdown: CancellationToken) -> Self {
        let config = Arc::new(config);
        let registry = Registry::new(env.clone(), config.tunnel.clone());
        let members = Arc::new(Members::start(client.clone(), registry.clone()));
        let shadow = Arc::new(Shadow::new(
            client.clone(),
            Arc::clone(&members),
            env.clone(),
            Arc::clone(&config),
            shutdown.clone(),
        ));
        let proxy = Proxy::new(
            Arc::clone(&config),
            members,
            client,
            Arc::clone(&shadow),
            env,
            shutdown.clone(),
        );
        Self {
            config,
            registry,
            proxy: Arc::new(proxy),
            shadow,
            shutdown,
        }
    }

    /// Returns the groups for `ApiServer::add_group`. A disabled group responds with 503.
    pub fn groups(&self) -> Vec<Arc<dyn GroupHandler>> {
        vec![
            Arc::clone(&self.proxy) as Arc<dyn GroupHandler>,
            Arc::clone(&self.shadow) as Arc<dyn GroupHandler>,
        ]
    }

    pub fn shadow(&self) -> &Arc<Shadow> {
        &self.shadow
    }

    /// Marks Subscriptions as stale during outages of controllers that run in other processes, until shutdown.
    pub fn watch_controllers(&self) {
        let watch = self.shadow.marker.clone().watch_controllers();
        tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(watch));
    }

    /// Returns the tunnel registry, to which a simulation attaches its agents' pipes.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Sets the replicas to try for clusters with no local tunnel. Only the first call has an effect.
    pub fn set_peers(&self, peers: Peers) {
        self.proxy.set_peers(peers);
    }

    /// Handles a request from another hub replica, which the caller must have authenticated.
    pub fn handle_peer(&self, request: Request<Body>) -> Response<Body> {
        peers::handle_request(&self.registry, request)
    }

    pub fn metrics(&self) -> String {
        self.registry.metrics().render()
    }

    pub fn close(&self) {
        self.shutdown.cancel();
        self.registry.close();
    }
}

pub fn is_credential(key: &str) -> bool {
    key.to_ascii_lowercase().starts_with("clusternet-")
}

/// Returns a client for token and access reviews that withholds member cluster credentials.
pub fn reviews(client: Client) -> extension::ReviewClient {
    extension::ReviewClient::new(client).redacting(is_credential)
}

//! Raven's layer 7: kube-apiserver and Prometheus reach kubelets and other node ports behind NAT.
//!
//! The proxy endpoints of exposed Gateways are servers; those of other Gateways, and nodes without a Gateway, keep a
//! reverse tunnel to each server. It is independent of layer 3. The entry point is [`run`].

mod certificates;
mod client;
mod roles;
mod server;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use clock::Env;
use edge_api::NAMESPACE;
use edge_api::builtin::CONFIG_MAPS;
use edge_api::gateway::Gateway;
use edge_api::raven::INTERNAL_SERVICE;
use futures::future::BoxFuture;
use k8s_client::{Cache, CacheOptions, CancellationToken, Client};
use machinery::ApiResource;
use tokio::sync::watch;

use roles::Roles;

#[derive(Debug, Clone)]
pub struct Config {
    pub node_name: String,
    /// The Node's InternalIP.
    pub node_ip: IpAddr,
    /// The server's listen address for other agents' tunnels.
    pub external_address: SocketAddr,
    /// The server's HTTPS listen address.
    pub secure_address: SocketAddr,
    /// The server's HTTP listen address.
    pub insecure_address: SocketAddr,
    /// The server's listen address for `/metrics`.
    pub metrics_address: SocketAddr,
    /// Whether HTTP requests pass without a bearer token.
    pub allow_anonymous_http: bool,
    /// Where the tunnel's client certificate is kept.
    pub client_cert_dir: PathBuf,
    /// Where a server's certificates are kept.
    pub server_cert_dir: PathBuf,
    /// Additional DNS names for the serving certificate.
    pub server_cert_dns_names: Vec<String>,
    /// Additional addresses for the serving certificate.
    pub server_cert_ips: Vec<IpAddr>,
    /// The settings of a server's TLS listeners.
    pub tls: kube_http::pki::TlsOptions,
}

/// State shared by the client and the server.
struct Agent {
    config: Config,
    client: Client,
    env: Env,
    gateways: watch::Sender<Arc<[Gateway]>>,
    roles: watch::Sender<Roles>,
    root_ca: Cache,
}

impl Agent {
    /// The cluster's CA bundle, as PEM; empty while it is unknown.
    fn root_ca(&self) -> String {
        config_map_value(&self.root_ca, "ca.crt").unwrap_or_default()
    }

    /// Waits until the node's roles satisfy a predicate.
    async fn wait_for_roles(&self, predicate: impl FnMut(&Roles) -> bool) {
        // The sender lives as long as `self`.
        drop(self.roles.subscribe().wait_for(predicate).await);
    }

    /// Updates the roles from the Gateways. While the API server is unreachable, the last roles are kept.
    async fn watch_gateways<E: PartialEq + Send + Sync + 'static>(&self, cache: Cache<Result<Gateway, E>>) {
        cache.ready().await;
        let mut changes = cache.subscribe();
        loop {
            while changes.try_next().is_some() {}
            let gateways: Arc<[Gateway]> = cache
                .list()
                .iter()
                .filter_map(|it| it.as_ref().as_ref().ok())
                .map(roles::project)
                .collect();
            let roles = Roles::of(&self.config.node_name, self.config.node_ip, &gateways);
            self.gateways.send_replace(gateways);
            if *self.roles.borrow() != roles {
                tracing::info!(server = roles.is_server, tunnels = ?roles.servers, "the layer 7 roles changed");
                self.roles.send_replace(roles);
            }
            changes.next().await;
        }
    }
}

/// Runs the roles that the Gateways give this node, until `shutdown`. Failures are logged and retried.
/// The cache is shared with layer 3, which reports the Gateways that cannot be decoded.
pub fn run<E: PartialEq + Send + Sync + 'static>(
    config: Config,
    client: Client,
    gateways: Cache<Result<Gateway, E>>,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let agent = Arc::new(Agent {
            root_ca: watch_by_name(&client, CONFIG_MAPS, "kube-root-ca.crt"),
            config,
            client,
            env,
            gateways: watch::Sender::new(Arc::new([])),
            roles: watch::Sender::default(),
        });
        tokio::select! {
            biased;
            () = shutdown.cancelled() => {}
            () = agent.watch_gateways(gateways) => {}
            () = client::run(&agent) => {}
            () = server::run(&agent) => {}
        }
    })
}

/// The name that tunnels verify in the serving certificate. Unlike a public address, it never changes.
fn server_name() -> String {
    format!("{INTERNAL_SERVICE}.{NAMESPACE}.svc")
}

fn watch_by_name(client: &Client, resource: ApiResource, name: &str) -> Cache {
    let options = CacheOptions {
        field_selector: format!("metadata.name={name}"),
        ..CacheOptions::namespace(NAMESPACE)
    };
    Cache::start(client.clone(), resource, options)
}

/// Returns a value from the cache's single ConfigMap.
fn config_map_value(config_map: &Cache, key: &str) -> Option<String> {
    config_map.list().pop()?["data"][key].as_str().map(str::to_owned)
}

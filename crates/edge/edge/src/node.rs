//! Startup: wires up the components, binds the listeners and runs until shutdown.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clock::Env;
use edge_api::autonomy::Autonomy;
use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture};
use http::{Request, Response, header};
use http_body_util::Full;
use k8s_client::Client;
use kube_http::listen::{Handle, Limits};
use kube_http::throttled_log::ThrottledLog;
use kube_http::{Body, BoxError, Peer};
use prometheus_client::registry::Registry;
use runtime::{CancellationToken, Supervisor};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::addresses::PodInterface;
use crate::admin::{AdminHandler, BootstrapHandler};
use crate::certs::{CredentialManager, ServingCertManager};
use crate::check::CheckResults;
use crate::cloud::Cloud;
use crate::config::{Config, Mode};
use crate::heartbeat::{Heartbeat, lease_path};
use crate::listen::{Listener, OverLoopback, serve_plain, shared_limits};
use crate::metrics::Metrics;
use crate::proxy::Proxy;

/// The time allowed for flushing the mirror at shutdown.
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(10);
/// The interval between attempts to bind an address.
const ADDRESS_RETRY_PERIOD: Duration = Duration::from_secs(2);

/// Why the proxy did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node's credential or the CA cannot be read or used.
    #[error("cannot use the node's credential")]
    Credential(#[source] BoxError),
    /// The dummy interface cannot be set up.
    #[error(
        "cannot set up the interface {0}, which needs CAP_NET_ADMIN; disable it with --enable-dummy-if=false"
    )]
    Interface(String, #[source] io::Error),
    /// An address cannot be bound.
    #[error("{0}: cannot listen on {1}")]
    Listen(&'static str, SocketAddr, #[source] io::Error),
    #[error("cannot start the proxy")]
    Start(#[source] BoxError),
    /// A background task failed.
    #[error(transparent)]
    Task(#[from] runtime::TaskError),
}

/// The parts of a running proxy.
pub(crate) struct Daemon {
    pub(crate) config: Arc<Config>,
    pub(crate) cloud: Cloud,
    pub(crate) credentials: CredentialManager,
    pub(crate) serving_cert: ServingCertManager,
    pub(crate) proxy: Arc<Proxy>,
    pub(crate) metrics: Metrics,
    pub(crate) heartbeat: Heartbeat,
    /// The autonomy setting last read from the Node.
    pub(crate) autonomy: watch::Sender<Autonomy>,
    pub(crate) check_results: CheckResults,
    /// The addresses at which the proxy listens for pods.
    pub(crate) pod_facing_ips: watch::Sender<Vec<IpAddr>>,
    /// Why the pool listener is not bound, if it is not.
    pub(crate) pool_listener_error: watch::Sender<Option<String>>,
    pub(crate) env: Env,
}

/// Runs the proxy until `shutdown`. `config` has passed [`Config::check`].
pub fn run(config: Config, env: Env, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        // Use a child token, so that a failed startup stops the tasks that it has spawned.
        let shutdown = shutdown.child_token();
        let _stop = shutdown.clone().drop_guard();
        let mut supervisor = Supervisor::new(shutdown.clone());
        let starting = start(Arc::new(config), env, &mut supervisor);
        shutdown.run_until_cancelled(starting).await.transpose()?;
        Ok(supervisor.run(SHUTDOWN_DEADLINE).await?)
    })
}

async fn start(config: Arc<Config>, env: Env, tasks: &mut Supervisor) -> Result<(), Error> {
    let admin_listener = bind("--bind-address, --serve-port", config.admin_address).await?;
    let (credentials, cloud) = tokio::select! {
        biased;
        connected = CredentialManager::connect(Arc::clone(&config), &env) => connected.map_err(Error::Credential)?,
        () = serve_plain(&admin_listener, Arc::new(BootstrapHandler), shared_limits()) => {
            unreachable!("serve_plain never returns")
        }
    };
    let kubelet_listener = bind("--bind-proxy-address, --proxy-port", config.proxy_address).await?;
    let first_ip = config.pod_facing_ips()[0];
    let interface = PodInterface::open(&config)?;
    let pod_listeners = PodListeners::bind(&config, first_ip).await?;

    let (probed, path, probing) = (cloud.clone(), lease_path(&config.node_name), config.probing);
    spawn(tasks, "probes", async move { probed.probe(&path, probing).await });
    let mut registry = Registry::with_prefix("node_yurthub");
    let proxy = Proxy::start(
        Arc::clone(&config),
        cloud.clone(),
        env.clone(),
        &mut registry,
        tasks,
    )
    .await;
    let daemon = Arc::new(Daemon {
        proxy: proxy.map_err(Error::Start)?,
        serving_cert: ServingCertManager::open(Arc::clone(&config)),
        heartbeat: Heartbeat::new(&config, cloud.clone()),
        metrics: Metrics::default(),
        autonomy: watch::Sender::new(Autonomy::Off),
        check_results: CheckResults::default(),
        pod_facing_ips: watch::Sender::new(vec![first_ip]),
        pool_listener_error: watch::Sender::new(None),
        config,
        cloud,
        credentials,
        env,
    });

    spawn(
        tasks,
        "proxy",
        serve_plain(
            kubelet_listener,
            daemon.handler(Listener::Plain),
            Limits::default().with_reserved_descriptors(),
        ),
    );
    tasks.spawn(
        "proxy for pods",
        Arc::clone(&daemon).serve_pods(pod_listeners, interface, tasks.shutdown().clone()),
    );
    tasks.spawn(
        "proxy for the pool",
        Arc::clone(&daemon).serve_pool(tasks.shutdown().clone()),
    );
    spawn(tasks, "upkeep", Arc::clone(&daemon).maintain());
    tracing::info!(address = %daemon.config.proxy_address, "serving");
    spawn(
        tasks,
        "admin",
        serve_plain(
            admin_listener,
            Arc::new(AdminHandler { daemon, registry }),
            shared_limits(),
        ),
    );
    Ok(())
}

/// Starts a task that is dropped at shutdown.
fn spawn(tasks: &mut Supervisor, name: &str, task: impl Future<Output = ()> + Send + 'static) {
    let shutdown = tasks.shutdown().clone();
    tasks.spawn(name, async move {
        shutdown.run_until_cancelled(task).await;
        Ok::<(), Infallible>(())
    });
}

async fn bind(flags: &'static str, address: SocketAddr) -> Result<TcpListener, Error> {
    let bound = kube_http::listen::bind(address).await;
    bound.map_err(|error| Error::Listen(flags, address, error))
}

/// The listeners on one of the addresses at which pods reach the proxy.
struct PodListeners {
    /// `None` if the kubelet's listener covers the address.
    plain: Option<TcpListener>,
    tls: TcpListener,
}

impl PodListeners {
    async fn bind(config: &Config, ip: IpAddr) -> Result<Self, Error> {
        let (kubelet_ip, port) = (config.proxy_address.ip(), config.proxy_address.port());
        let plain = match kubelet_ip.is_unspecified() || kubelet_ip == ip {
            true => None,
            false => Some(bind("--dummy-if-ip, --proxy-port", (ip, port).into()).await?),
        };
        let tls = bind("--proxy-secure-port", (ip, config.secure_port).into()).await?;
        Ok(Self { plain, tls })
    }
}

/// Calls `attempt` until it succeeds.
async fn retry<T, F: Future<Output = Result<T, Error>>>(mut attempt: impl FnMut() -> F) -> T {
    let throttled_log = ThrottledLog::default();
    loop {
        match attempt().await {
            Ok(bound) => return bound,
            Err(error) => throttled_log.warn("cannot bind a listener", &runtime::Chain(&error)),
        }
        tokio::time::sleep(ADDRESS_RETRY_PERIOD).await;
    }
}

impl Daemon {
    fn handler(self: &Arc<Self>, listener: Listener) -> Arc<dyn Handle> {
        let daemon = Arc::clone(self);
        Arc::new(ListenerHandler { daemon, listener })
    }

    /// A client that reads through the mirror with the node's identity.
    pub(crate) fn local_client(&self) -> Client {
        let proxy = Arc::clone(&self.proxy);
        let service = tower::service_fn(move |request: Request<Full<Bytes>>| {
            let response =
                Arc::clone(&proxy).handle(request.map(Body::new), Peer::default(), Listener::Loopback);
            async { Ok::<_, Infallible>(response.await) }
        });
        Client::from_service(service).with_user_agent(crate::USER_AGENT)
    }

    /// Maintains the certificates, the Lease and the Node's conditions.
    async fn maintain(self: Arc<Self>) {
        let Self {
            config, cloud, env, ..
        } = &*self;
        let autonomy = self.autonomy.subscribe();
        let serving = self.serving_cert.run(&self.proxy, cloud, &autonomy, env);
        let conditions = async {
            if config.mode == Mode::Edge {
                self.report_conditions().await;
            }
        };
        tokio::join!(
            self.credentials.run(cloud, &autonomy),
            serving,
            self.heartbeat.run(env),
            conditions
        );
    }

    /// Serves a TLS listener. Connections are closed until there is a serving certificate.
    async fn serve_tls(
        self: Arc<Self>,
        socket: TcpListener,
        listener: Listener,
        shutdown: CancellationToken,
    ) -> Result<(), BoxError> {
        let certificate = loop {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return Ok(()),
                certificate = self.serving_cert.certificate() => break certificate,
                Ok(_) = socket.accept() => {}
            }
        };
        let client_ca = self
            .config
            .client_ca_pem
            .clone()
            .unwrap_or_else(|| self.cloud.ca_pem());
        let pinned = kube_http::pki::CLUSTER_NAMES.map(str::to_owned).into();
        let tls = self
            .config
            .tls
            .server_config(certificate, pinned, &[&client_ca])?;
        kube_http::listen::serve(socket, tls, self.handler(listener), shared_limits(), shutdown).await;
        Ok(())
    }

    /// Serves pods at the first address, and at that of the other IP family once the cluster turns out to need it.
    async fn serve_pods(
        self: Arc<Self>,
        first: PodListeners,
        interface: PodInterface,
        shutdown: CancellationToken,
    ) -> Result<(), BoxError> {
        let serve = async |listeners: PodListeners| {
            let handler = self.handler(Listener::Plain);
            let plain = listeners
                .plain
                .map(|socket| shutdown.run_until_cancelled(serve_plain(socket, handler, shared_limits())));
            let tls = Arc::clone(&self).serve_tls(listeners.tls, Listener::Secure, shutdown.clone());
            tokio::try_join!(tls, OptionFuture::from(plain).map(Ok)).map(drop)
        };
        let bind_second = async {
            let ip = self.wait_for_second_pod_facing_ip().await;
            let listeners = retry(|| async {
                interface.ensure(ip)?;
                PodListeners::bind(&self.config, ip).await
            })
            .await;
            self.pod_facing_ips.send_modify(|ips| ips.push(ip));
            listeners
        };
        let second = async {
            match shutdown.run_until_cancelled(bind_second).await {
                Some(listeners) => serve(listeners).await,
                None => Ok(()),
            }
        };
        let upkeep = shutdown.run_until_cancelled(interface.maintain(&self.pod_facing_ips));
        tokio::try_join!(serve(first), second, upkeep.map(Ok)).map(drop)
    }

    /// Serves the pool at `--node-ip`, or else at every address that the node has or gets. Startup does not wait for
    /// this, because after an offline boot `--node-ip` may come late, and the kubelet must be served meanwhile.
    async fn serve_pool(self: Arc<Self>, shutdown: CancellationToken) -> Result<(), BoxError> {
        let ip = self.config.node_ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let binding = retry(|| async {
            let bound = bind(
                "--node-ip, --multiplexer-port",
                (ip, self.config.multiplexer_port).into(),
            )
            .await;
            let error = bound
                .as_ref()
                .err()
                .map(|error| runtime::Chain(error).to_string());
            self.pool_listener_error.send_replace(error);
            bound
        });
        match shutdown.run_until_cancelled(binding).await {
            Some(socket) => self.serve_tls(socket, Listener::Pool, shutdown).await,
            None => Ok(()),
        }
    }
}

/// Counts the requests of one listener, and hands them to the heartbeat or to the data path.
struct ListenerHandler {
    daemon: Arc<Daemon>,
    listener: Listener,
}

impl Handle for ListenerHandler {
    fn handle(self: Arc<Self>, request: Request<Body>, peer: Peer) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let Daemon {
                config,
                heartbeat,
                proxy,
                metrics,
                ..
            } = &*self.daemon;
            let listener = match request.extensions().get::<OverLoopback>() {
                Some(_) => Listener::Loopback,
                None => self.listener,
            };
            let in_flight = metrics.track_request(&request);
            let is_node =
                listener == Listener::Loopback && !request.headers().contains_key(header::AUTHORIZATION);
            let response = if is_node && config.mode == Mode::Edge && heartbeat.handles(&request) {
                heartbeat.handle(request).await
            } else {
                Arc::clone(proxy).handle(request, peer, listener).await
            };
            response.map(|body| in_flight.wrap(body))
        })
    }
}

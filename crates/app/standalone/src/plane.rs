//! An embedded control plane: store, keys, API server and listener of one cluster.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use apiserver::authn::{self, Anonymous, Authenticator, Oidc};
use apiserver::authz::{NodeAuthorizer, Rbac};
use apiserver::bootstrap_policy::{Bootstrap, Components};
use apiserver::controllers::start_all;
use apiserver::{ApiServer, PodBackend};
use clock::Env;
use clock::disk::{Disk, SystemDisk};
use fleet_api::install::limits;
use jiff::Timestamp;
use k8s_client::Client;
use kube_http::UserInfo;
use kube_http::authn::{FrontProxy, FrontProxyHeaders};
use kube_http::listen::{self, Limits};
use kube_http::pki::{CLUSTER_NAMES, Pki, ServingCertificate};
use runtime::{CancellationToken, Chain, Supervisor, TaskTracker};
use store::{Mode, Options, Store};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;

use crate::certificates::{CertificateRenewer, MIN_UPTIME_BEFORE_ROTATION};
use crate::data_dir::Files;
use crate::{Error, Settings, data_dir, encryption};

/// The resources that have an object for every application in every cluster.
pub const PER_PAIR: &[&str] = &["apps.clusternet.io/bases", "apps.clusternet.io/descriptions"];

/// Those, and what else the controllers write often. Their field managers would be two fifths of their size.
const UNMANAGED: &[&str] = &[
    PER_PAIR[0],
    PER_PAIR[1],
    "apps.clusternet.io/manifests",
    "apps.tombolo.io/payloads",
];

/// [`PER_PAIR`], and the resources that have objects for every application.
const NUMEROUS: &[&str] = &[
    PER_PAIR[0],
    PER_PAIR[1],
    "apps.clusternet.io/manifests",
    "apps.clusternet.io/subscriptions",
    "apps.tombolo.io/sources",
    "apps.tombolo.io/subscriptionrevisions",
    "events",
    "secrets",
];

/// The subdirectories for a control plane's keys and objects.
pub(crate) const PKI_DIR: &str = "pki";
pub(crate) const STORE_DIR: &str = "store";

/// The delay between two attempts to publish the trusted CAs.
const RETRY_PERIOD: Duration = Duration::from_secs(10);

/// The interval for checking that the store is still open.
const STORE_CHECK_PERIOD: Duration = Duration::from_secs(2);

/// The listen backlog, which equals Linux's default limit. A connection beyond it is dropped, and its client retries
/// only after a second.
const BACKLOG: u32 = 4_096;

/// A running control plane.
#[derive(Debug, Clone)]
pub struct ControlPlane {
    pub server: Arc<ApiServer>,
    pub store: Arc<Store>,
    /// The URL of the API server.
    pub url: String,
    /// The CA bundle (PEM) at the time of the start.
    pub ca_pem: String,
    /// The kubeconfigs, which change when their certificates are renewed. They contain private keys.
    pub(crate) kubeconfigs: watch::Receiver<Files>,
    /// The directory of the keys.
    pub(crate) keys: Arc<dyn Disk>,
}

impl ControlPlane {
    /// Opens or creates the control plane in `data_dir`, and serves it on `listen`. With `pods` it is a simulated
    /// cluster, which expects no kube-controller-manager or kube-scheduler.
    ///
    /// # Errors
    /// Returns the [`Error`] of the component that fails to start.
    pub async fn start(
        name: &str,
        data_dir: &Path,
        listen: SocketAddr,
        env: &Env,
        pods: Option<Arc<dyn PodBackend>>,
        settings: &Settings,
        tasks: &mut Supervisor,
    ) -> Result<Self, Error> {
        let open = |part: &str| {
            let path = data_dir.join(part);
            data_dir::create_private_dir(&path)
                .and_then(|()| SystemDisk::open(&path))
                .map_err(|source| Error::Directory { path, source })
        };
        let keys: Arc<dyn Disk> = Arc::new(open(PKI_DIR)?);
        let names = [&settings.tls_sans[..], &[reachable(listen).ip().to_string()]].concat();
        let components = pods.as_ref().map_or(Components::Expected, |_| Components::Absent);
        let pki = Pki::load_or_create(&*keys, &names, env)?;
        let options = Options {
            compressed: NUMEROUS,
            similarity_label: fleet_api::labels::SUBSCRIPTION_UID,
            encryption: encryption::read(settings.encryption_config.as_deref(), data_dir)?,
            ..Options::new(env.clone())
        };
        let store = Store::open(Arc::new(open(STORE_DIR)?), options, Mode::Thread).map_err(|source| {
            Error::Store {
                path: data_dir.join(STORE_DIR),
                source,
            }
        })?;
        let server = start_api_server(&store, &pki, env, pods, settings).await?;
        if components == Components::Expected {
            server.add_group(Arc::new(hub::StartingProxy));
        }
        let audit_guard = settings
            .audit
            .as_ref()
            .map(|audit| audit.start(&server, tasks))
            .transpose()?;
        let stats_store = store.clone();
        server
            .metrics()
            .add_scrape_hook(move |text| text.push_str(&stats_store.stats().to_metrics()));

        let (listener, address) = bind(listen)?;
        let url = format!("https://{address}");
        let front_proxy = ServingCertificate::new(&pki.front_proxy)?;
        let bootstrap = Bootstrap {
            components,
            event_ttl: settings.event_ttl,
            front_proxy: Some(front_proxy.clone()),
            ..Bootstrap::from_pki(&pki, address)
        };
        let (trusted, ca_updates) = watch::channel(pki.trusted_pem.clone());
        let mut controllers = BuiltinControllers::start(server.clone(), bootstrap, tasks.shutdown()).await?;
        let audit_clone = audit_guard.clone();
        tasks.spawn(format!("{name}: garbage collection and namespaces"), async move {
            controllers.restart_on_ca_change(ca_updates).await;
            drop(audit_clone);
            Ok::<(), Error>(())
        });
        let certificate = ServingCertificate::new(&pki.serving)?;
        let cas = [pki.trusted_pem.as_str(), pki.front_proxy_ca.certificate_pem()];
        let pinned = [&CLUSTER_NAMES.map(str::to_owned)[..], &settings.tls_sans].concat();
        server.metrics().set_tls(&settings.tls);
        let tls = settings.tls.server_config(certificate.clone(), pinned, &cas)?;
        let (handler, shutdown) = (server.clone(), tasks.shutdown().clone());
        tasks.spawn(format!("{name}: listener"), async move {
            listen::serve(listener, tls, handler, Limits::default(), shutdown).await;
            drop(audit_guard);
            Ok::<(), Error>(())
        });
        let supervising = supervise_store(store.clone(), tasks.shutdown().clone());
        tasks.spawn(format!("{name}: store"), supervising);
        let (sender, kubeconfigs) = watch::channel(Files::new());
        let certificates = CertificateRenewer {
            metrics: server.metrics().clone(),
            name: name.to_owned(),
            url: url.clone(),
            disk: keys.clone(),
            env: env.clone(),
            serving: certificate,
            names,
            components,
            kubeconfigs: sender,
            front_proxy,
            trusted,
            rotation_allowed_at: env
                .now()
                .saturating_add(MIN_UPTIME_BEFORE_ROTATION)
                .unwrap_or(Timestamp::MAX),
        };
        certificates.publish_kubeconfigs(&pki)?;
        let due = certificates.due(&pki);
        let renewing = certificates.run(due, tasks.shutdown().clone());
        tasks.spawn(format!("{name}: certificates"), async move {
            renewing.await;
            Ok::<(), Error>(())
        });
        Ok(Self {
            server,
            store,
            ca_pem: pki.trusted_pem,
            kubeconfigs,
            keys,
            url,
        })
    }

    /// Returns an in-process client that acts as a ServiceAccount of `clusternet-system`.
    pub fn account(&self, account: &str) -> Client {
        let user = UserInfo::service_account(fleet_api::names::SYSTEM_NAMESPACE, account);
        Client::from_service(self.server.client_service(user))
    }

    /// Returns an in-process client that acts as the administrator.
    pub fn admin_client(&self) -> Client {
        Client::from_service(self.server.client_service(UserInfo::loopback()))
    }
}

/// Closes a store at shutdown. Fails if a disk error closed it earlier, since only a restart reopens it.
async fn supervise_store(store: Arc<Store>, shutdown: CancellationToken) -> Result<(), Error> {
    while tokio::time::timeout(STORE_CHECK_PERIOD, shutdown.cancelled())
        .await
        .is_err()
    {
        if let Some(reason) = store.closed() {
            return Err(Error::Closed { reason });
        }
    }
    store.close().await;
    Ok(())
}

/// Binds a listener, and returns the address at which a local client reaches it.
fn bind(listen: SocketAddr) -> Result<(TcpListener, SocketAddr), Error> {
    let failed = |source| Error::Listen {
        address: listen.to_string(),
        source,
    };
    let socket = match listen {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    };
    let socket = socket.map_err(failed)?;
    // Sockets of the previous run may be in TIME_WAIT.
    socket.set_reuseaddr(true).map_err(failed)?;
    socket.bind(listen).map_err(failed)?;
    let listener = socket.listen(BACKLOG).map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    Ok((listener, reachable(address)))
}

/// Replaces an unspecified address with the loopback address.
fn reachable(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        ip if !ip.is_unspecified() => address,
        IpAddr::V4(_) => (Ipv4Addr::LOCALHOST, address.port()).into(),
        IpAddr::V6(_) => (Ipv6Addr::LOCALHOST, address.port()).into(),
    }
}

/// Opens the keys of a control plane that is not running, and creates them if it never ran.
///
/// # Errors
/// Returns an [`Error`] if the keys cannot be loaded or created.
pub(crate) fn open_keys_offline(data_dir: &Path, env: &Env) -> Result<SystemDisk, Error> {
    let path = data_dir.join(PKI_DIR);
    let keys = data_dir::create_private_dir(&path)
        .and_then(|()| SystemDisk::open(&path))
        .map_err(|source| Error::Directory { path, source })?;
    Pki::load_or_create(&keys, &[], env)?;
    Ok(keys)
}

/// The built-in controllers of every control plane, which also publish the trusted CAs.
struct BuiltinControllers {
    server: Arc<ApiServer>,
    bootstrap: Bootstrap,
    shutdown: CancellationToken,
    running: (CancellationToken, TaskTracker),
}

impl BuiltinControllers {
    async fn start(
        server: Arc<ApiServer>,
        bootstrap: Bootstrap,
        shutdown: &CancellationToken,
    ) -> Result<Self, Error> {
        let stop = shutdown.child_token();
        let running = apiserver::during_startup(start_all(&server, bootstrap.clone(), &stop))
            .await
            .map_err(|source| Error::Object {
                object: "a default object".into(),
                source: source.into(),
            })?;
        Ok(Self {
            server,
            bootstrap,
            shutdown: shutdown.clone(),
            running: (stop, running),
        })
    }

    /// Restarts the controllers whenever the trusted CAs change, until the shutdown is complete.
    async fn restart_on_ca_change(&mut self, mut ca_updates: watch::Receiver<String>) {
        while let Some(Ok(())) = self.shutdown.run_until_cancelled(ca_updates.changed()).await {
            let pem = ca_updates.borrow_and_update().clone();
            if let Some(authenticator) = self.server.auth().authenticator()
                && let Err(error) = authenticator.set_client_cas(&pem)
            {
                tracing::error!(error = %Chain(&error), "cannot trust client certificates of the other CA");
            }
            self.bootstrap.ca_pem = Some(pem.clone());
            self.bootstrap.client_cas_pem = Some(pem);
            self.stop().await;
            while let Err(error) = self.restart().await {
                tracing::error!(error = %Chain(&error), "cannot update the trusted CAs");
                let pause = tokio::time::sleep(RETRY_PERIOD);
                if self.shutdown.run_until_cancelled(pause).await.is_none() {
                    return;
                }
            }
        }
        self.shutdown.cancelled().await;
        self.stop().await;
    }

    async fn restart(&mut self) -> Result<(), Error> {
        *self = Self::start(self.server.clone(), self.bootstrap.clone(), &self.shutdown).await?;
        Ok(())
    }

    async fn stop(&self) {
        let (stop, running) = &self.running;
        stop.cancel();
        running.close();
        running.wait().await;
    }
}

/// Enforces the members' [`limits`], and stands in for the hub's webhook. A member may change only those labels of its
/// ManagedCluster that have these prefixes.
pub fn write_guard(label_prefixes: Vec<String>) -> apiserver::Guard {
    Arc::new(move |user, kind, old, new| {
        let denial = limits::denial(&label_prefixes, user, kind, old, new).filter(|_| !old.is_null());
        denial
            .map(str::to_owned)
            .or_else(|| hub::validate_with(old, new, Some(::search::check_syntax)).err())
    })
}

/// Starts an API server over a store, with this control plane's keys.
pub(crate) async fn start_api_server(
    store: &Arc<Store>,
    pki: &Pki,
    env: &Env,
    pods: Option<Arc<dyn PodBackend>>,
    settings: &Settings,
) -> Result<Arc<ApiServer>, Error> {
    let front_proxy = FrontProxy::new(
        pki.front_proxy_ca.certificate_pem(),
        vec!["front-proxy-client".to_owned()],
        FrontProxyHeaders::default(),
    )?;
    let mut authenticator = Authenticator::new(authn::Config {
        source: store.clone(),
        env: env.clone(),
        tokens: Arc::new(apiserver::tokens::TokenKeys::from_pki(pki)?),
        client_cas_pem: Some(pki.trusted_pem.clone()),
        front_proxy: Some(front_proxy),
        anonymous: Anonymous::Allowed,
    })?;
    if let Some(config) = settings.oidc.clone() {
        authenticator.set_oidc(Oidc::new(config, store.clone()).map_err(Error::Oidc)?);
    }
    let authorizer = NodeAuthorizer::new(store.clone(), Rbac::new(store.clone()));
    let authors = Arc::new(crate::authors::Authors {
        server: std::sync::OnceLock::new(),
        env: env.clone(),
    });
    let config = apiserver::Config {
        hook: Some(authors.clone()),
        authenticator: Some(Arc::new(authenticator)),
        pods,
        describe: Some(fleet_api::descriptions::describe),
        lazy_managed_fields: UNMANAGED,
        uid_labelled_resources: &["apps.clusternet.io/bases"],
        guard: Some(write_guard(settings.member_label_prefixes.clone())),
        ..apiserver::Config::new(store.clone(), env.clone(), Arc::new(authorizer))
    };
    let server = ApiServer::start(config).await?;
    authors.server.get_or_init(|| Arc::downgrade(&server));
    Ok(server)
}

#[cfg(test)]
mod tests {
    use apiserver::controllers::DISK_FULL_RETRY;
    use clock::disk::SimDisk;
    use fleet_api::kubernetes::NAMESPACES;
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn creates_startup_objects_once_the_disk_has_space() {
        let (disk, env) = (Arc::new(SimDisk::new(1)), Env::system());
        let store = Store::open(disk.clone(), Options::default(), Mode::Inline).unwrap();
        disk.set_capacity(Some(disk.used_bytes()));
        let pki = Pki::ephemeral(&[], &env).unwrap();
        let server = start_api_server(&store, &pki, &env, None, &Settings::default())
            .await
            .unwrap();
        let client = Client::from_service(server.client_service(UserInfo::loopback()));
        let mut tasks = Supervisor::new(CancellationToken::new());
        let _running = start_all(&server, Bootstrap::default(), tasks.shutdown())
            .await
            .unwrap();
        let objects = || vec![json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "ours"}})];
        crate::hub_roles::install(&client, objects, &mut tasks)
            .await
            .unwrap();
        for has_space in [false, true] {
            tokio::time::sleep(DISK_FULL_RETRY * 2).await;
            for name in ["kube-public", "ours"] {
                let found = client.get_opt(&NAMESPACES, None, name).await.unwrap();
                assert_eq!(found.is_some(), has_space, "{name}");
            }
            disk.set_capacity(None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_closes_before_the_shutdown_is_a_failure() {
        let store = Store::open(Arc::new(SimDisk::new(1)), Options::default(), Mode::Inline).unwrap();
        let supervising = tokio::spawn(supervise_store(store.clone(), CancellationToken::new()));
        tokio::time::sleep(STORE_CHECK_PERIOD * 3).await;
        assert!(!supervising.is_finished());
        store.close().await;
        assert!(matches!(supervising.await.unwrap(), Err(Error::Closed { .. })));
    }
}

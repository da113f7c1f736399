//! An embedded control plane: store, keys, API server and listener of one cluster.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api::install::limits;
use apiserver::authn::{self, Anonymous, Authenticator, Oidc};
use apiserver::authz::{Rbac, WithNodes};
use apiserver::bootstrap_policy::{Components, Facts};
use apiserver::controllers::govern;
use apiserver::{ApiServer, PodBackend};
use clock::Env;
use clock::disk::{Disk, SystemDisk};
use jiff::Timestamp;
use kubeio::Client;
use rest::UserInfo;
use rest::authn::{FrontProxy, FrontProxyHeaders};
use rest::listen::{self, Limits};
use rest::pki::{Pki, ServingCertificate, server_config};
use runtime::{CancellationToken, Chain, Supervisor, TaskTracker};
use store::{Mode, Options, Store};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;

use crate::certificates::{Certificates, SETTLING};
use crate::data_dir::Files;
use crate::{Error, Settings, data_dir, encryption};

/// The folders of a control plane: its keys and its objects.
pub(crate) const KEYS: &str = "pki";
pub(crate) const OBJECTS: &str = "store";

/// Between two tries to tell whom to trust.
const RETRY_PERIOD: Duration = Duration::from_secs(10);

/// Between two looks at whether the store is still open.
const LOOK_PERIOD: Duration = Duration::from_secs(2);

/// How many connections may wait to be accepted: as many as Linux allows by default. One more is dropped, and its client
/// tries again only after a second.
const BACKLOG: u32 = 4_096;

/// A running control plane.
#[derive(Debug, Clone)]
pub struct Plane {
    /// Its API server.
    pub server: Arc<ApiServer>,
    /// Its store.
    pub store: Arc<Store>,
    /// Where it listens, as a URL.
    pub url: String,
    /// The certificate authorities that it is known by, PEM, as they were when it started.
    pub authority_pem: String,
    /// Its kubeconfigs, which change when their certificates are renewed. They hold keys.
    pub(crate) kubeconfigs: watch::Receiver<Files>,
    /// Where its keys are.
    pub(crate) keys: Arc<dyn Disk>,
}

impl Plane {
    /// Opens what lies in `folder` (or makes it), and serves it on `listen`. With `pods` it is a simulated cluster, to
    /// which no kube-controller-manager and no kube-scheduler come.
    ///
    /// # Errors
    /// [`Error`] of the part that does not start.
    pub async fn start(
        name: &str,
        folder: &Path,
        listen: SocketAddr,
        env: &Env,
        pods: Option<Arc<dyn PodBackend>>,
        settings: &Settings,
        tasks: &mut Supervisor,
    ) -> Result<Self, Error> {
        let open = |part: &str| {
            let path = folder.join(part);
            data_dir::make(&path)
                .and_then(|()| SystemDisk::open(&path))
                .map_err(|source| Error::Folder { path, source })
        };
        let keys: Arc<dyn Disk> = Arc::new(open(KEYS)?);
        let names = [&settings.tls_sans[..], &[reachable(listen).ip().to_string()]].concat();
        let components = pods.as_ref().map_or(Components::Expected, |_| Components::Absent);
        let pki = Pki::load_or_create(&*keys, &names, env)?;
        let options = Options {
            encryption: encryption::read(settings.encryption_config.as_deref(), folder)?,
            ..Options::new(env.clone())
        };
        let store =
            Store::open(Arc::new(open(OBJECTS)?), options, Mode::Thread).map_err(|source| Error::Store {
                path: folder.join(OBJECTS),
                source,
            })?;
        let server = serve_source(&store, &pki, env, pods, settings).await?;
        if components == Components::Expected {
            server.add_group(Arc::new(hub::Starting));
        }
        let auditing = settings
            .audit
            .as_ref()
            .map(|audit| audit.start(&server, tasks))
            .transpose()?;
        let measured = store.clone();
        server
            .metrics()
            .hook(move |text| text.push_str(&measured.stats().to_metrics()));

        let (listener, address) = bind(listen)?;
        let url = format!("https://{address}");
        let front_proxy = ServingCertificate::new(&pki.front_proxy)?;
        let facts = Facts {
            components,
            front_proxy: Some(front_proxy.clone()),
            ..Facts::of(&pki, address)
        };
        let (trusted, trusts) = watch::channel(pki.trusted_pem.clone());
        let mut government = Government::begin(server.clone(), facts, tasks.shutdown()).await?;
        let audited = auditing.clone();
        tasks.spawn(format!("{name}: garbage collection and namespaces"), async move {
            government.follow(trusts).await;
            drop(audited);
            Ok::<(), Error>(())
        });
        let certificate = ServingCertificate::new(&pki.serving)?;
        let authorities = [
            pki.trusted_pem.as_str(),
            pki.front_proxy_authority.certificate_pem(),
        ];
        let tls = server_config(certificate.clone(), &authorities)?;
        let (handler, shutdown) = (server.clone(), tasks.shutdown().clone());
        tasks.spawn(format!("{name}: listener"), async move {
            listen::serve(listener, tls, handler, Limits::default(), shutdown).await;
            drop(auditing);
            Ok::<(), Error>(())
        });
        let keeping = keep(store.clone(), tasks.shutdown().clone());
        tasks.spawn(format!("{name}: store"), keeping);
        let (sender, kubeconfigs) = watch::channel(Files::new());
        let certificates = Certificates {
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
            settled: env.now().saturating_add(SETTLING).unwrap_or(Timestamp::MAX),
        };
        certificates.hand_out(&pki)?;
        let due = certificates.due(&pki);
        let renewing = certificates.run(due, tasks.shutdown().clone());
        tasks.spawn(format!("{name}: certificates"), async move {
            renewing.await;
            Ok::<(), Error>(())
        });
        Ok(Self {
            server,
            store,
            authority_pem: pki.trusted_pem,
            kubeconfigs,
            keys,
            url,
        })
    }

    /// A client in this process that acts as a service account of `clusternet-system`.
    pub fn account(&self, account: &str) -> Client {
        let user = UserInfo::service_account(api::names::SYSTEM_NAMESPACE, account);
        Client::from_service(self.server.client_service(user))
    }

    /// A client in this process that acts as the administrator.
    pub fn administrator(&self) -> Client {
        Client::from_service(self.server.client_service(UserInfo::loopback()))
    }
}

/// Closes a store at the shutdown. Fails if its disk has closed it before: only another start opens it again.
async fn keep(store: Arc<Store>, shutdown: CancellationToken) -> Result<(), Error> {
    while tokio::time::timeout(LOOK_PERIOD, shutdown.cancelled())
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

/// A listener, and where a client on this machine finds it.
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
    // Connections of the last start may linger.
    socket.set_reuseaddr(true).map_err(failed)?;
    socket.bind(listen).map_err(failed)?;
    let listener = socket.listen(BACKLOG).map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    Ok((listener, reachable(address)))
}

/// Who listens on all addresses is reached by loopback.
fn reachable(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        ip if !ip.is_unspecified() => address,
        IpAddr::V4(_) => (Ipv4Addr::LOCALHOST, address.port()).into(),
        IpAddr::V6(_) => (Ipv6Addr::LOCALHOST, address.port()).into(),
    }
}

/// The keys of a control plane that does not run, made if it never did.
///
/// # Errors
/// [`Error`] of the keys.
pub(crate) fn keys_at_rest(folder: &Path, env: &Env) -> Result<SystemDisk, Error> {
    let path = folder.join(KEYS);
    let keys = data_dir::make(&path)
        .and_then(|()| SystemDisk::open(&path))
        .map_err(|source| Error::Folder { path, source })?;
    Pki::load_or_create(&keys, &[], env)?;
    Ok(keys)
}

/// The controllers that every control plane has, which tell everybody whom to trust.
struct Government {
    server: Arc<ApiServer>,
    facts: Facts,
    shutdown: CancellationToken,
    running: (CancellationToken, TaskTracker),
}

impl Government {
    async fn begin(
        server: Arc<ApiServer>,
        facts: Facts,
        shutdown: &CancellationToken,
    ) -> Result<Self, Error> {
        let stop = shutdown.child_token();
        let running = apiserver::starting(govern(&server, facts.clone(), &stop))
            .await
            .map_err(|source| Error::Object {
                object: "a default object".into(),
                source: source.into(),
            })?;
        Ok(Self {
            server,
            facts,
            shutdown: shutdown.clone(),
            running: (stop, running),
        })
    }

    /// Begins anew whenever other authorities are to be trusted, until the shutdown is over.
    async fn follow(&mut self, mut trusts: watch::Receiver<String>) {
        while let Some(Ok(())) = self.shutdown.run_until_cancelled(trusts.changed()).await {
            let pem = trusts.borrow_and_update().clone();
            if let Some(authenticator) = self.server.gate().authenticator()
                && let Err(error) = authenticator.trust(&pem)
            {
                tracing::error!(error = %Chain(&error), "cannot trust client certificates of the other CA");
            }
            self.facts.authority_pem = Some(pem.clone());
            self.facts.client_authorities_pem = Some(pem);
            self.end().await;
            while let Err(error) = self.again().await {
                tracing::error!(error = %Chain(&error), "cannot update the trusted CAs");
                let pause = tokio::time::sleep(RETRY_PERIOD);
                if self.shutdown.run_until_cancelled(pause).await.is_none() {
                    return;
                }
            }
        }
        self.shutdown.cancelled().await;
        self.end().await;
    }

    async fn again(&mut self) -> Result<(), Error> {
        *self = Self::begin(self.server.clone(), self.facts.clone(), &self.shutdown).await?;
        Ok(())
    }

    async fn end(&self) {
        let (stop, running) = &self.running;
        stop.cancel();
        running.close();
        running.wait().await;
    }
}

/// Holds children to their [`limits`]: of the labels of their ManagedClusters they change those with these prefixes.
pub(crate) fn guard(child_labels: Vec<String>) -> apiserver::Guard {
    Arc::new(move |user, kind, old, new| limits::denial(&child_labels, user, kind, old, new))
}

/// An API server over a store, with this control plane's keys.
pub(crate) async fn serve_source(
    store: &Arc<Store>,
    pki: &Pki,
    env: &Env,
    pods: Option<Arc<dyn PodBackend>>,
    settings: &Settings,
) -> Result<Arc<ApiServer>, Error> {
    let front_proxy = FrontProxy::new(
        pki.front_proxy_authority.certificate_pem(),
        vec!["front-proxy-client".to_owned()],
        FrontProxyHeaders::default(),
    )?;
    let mut authenticator = Authenticator::new(authn::Config {
        source: store.clone(),
        env: env.clone(),
        tokens: Arc::new(apiserver::tokens::TokenKeys::of(pki)?),
        client_authorities_pem: Some(pki.trusted_pem.clone()),
        front_proxy: Some(front_proxy),
        anonymous: Anonymous::Allowed,
    })?;
    if let Some(config) = settings.oidc.clone() {
        authenticator.accept(Oidc::new(config, store.clone()).map_err(Error::Oidc)?);
    }
    let authorizer = WithNodes::new(store.clone(), Rbac::new(store.clone()));
    let config = apiserver::Config {
        authenticator: Some(Arc::new(authenticator)),
        pods,
        describe: Some(api::descriptions::describe),
        guard: Some(guard(settings.child_label_prefixes.clone())),
        ..apiserver::Config::new(store.clone(), env.clone(), Arc::new(authorizer))
    };
    Ok(ApiServer::start(config).await?)
}

#[cfg(test)]
mod tests {
    use api::kubernetes::NAMESPACES;
    use apiserver::controllers::ROOM_PERIOD;
    use clock::disk::SimDisk;
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_a_start_finds_no_room_for_is_made_once_there_is_some() {
        let (disk, env) = (Arc::new(SimDisk::new(1)), Env::system());
        let store = Store::open(disk.clone(), Options::default(), Mode::Inline).unwrap();
        disk.set_capacity(Some(disk.used()));
        let pki = Pki::ephemeral(&[], &env).unwrap();
        let server = serve_source(&store, &pki, &env, None, &Settings::default())
            .await
            .unwrap();
        let client = Client::from_service(server.client_service(UserInfo::loopback()));
        let mut tasks = Supervisor::new(CancellationToken::new());
        let _running = govern(&server, Facts::default(), tasks.shutdown()).await.unwrap();
        let objects = || vec![json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "ours"}})];
        crate::parent::prepare(&client, objects, &mut tasks)
            .await
            .unwrap();
        for has_room in [false, true] {
            tokio::time::sleep(ROOM_PERIOD * 2).await;
            for name in ["kube-public", "ours"] {
                let found = client.get_opt(&NAMESPACES, None, name).await.unwrap();
                assert_eq!(found.is_some(), has_room, "{name}");
            }
            disk.set_capacity(None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_closes_before_the_shutdown_is_a_failure() {
        let store = Store::open(Arc::new(SimDisk::new(1)), Options::default(), Mode::Inline).unwrap();
        let keeping = tokio::spawn(keep(store.clone(), CancellationToken::new()));
        tokio::time::sleep(LOOK_PERIOD * 3).await;
        assert!(!keeping.is_finished());
        store.close().await;
        assert!(matches!(keeping.await.unwrap(), Err(Error::Closed { .. })));
    }
}

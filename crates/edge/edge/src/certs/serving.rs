//! The certificate of the TLS listeners. Pods take the proxy for the API server, so it has that server's names too.

use std::net::IpAddr;
use std::sync::Arc;

use clock::Env;
use kubeio::BoxError;
use rest::pki::ServingCertificate;
use runtime::Chain;
use tokio::sync::watch;

use super::csr::Wanted;
use super::retry_backoff;
use super::store::{Certificate, Store};
use crate::cloud::Cloud;
use crate::config::Config;

const NAMES: [&str; 4] = [
    "kubernetes",
    "kubernetes.default",
    "kubernetes.default.svc",
    "kubernetes.default.svc.cluster.local",
];

/// The certificate, or why there is none yet.
type State = Result<Arc<ServingCertificate>, String>;

#[derive(Debug)]
pub(crate) struct Serving {
    config: Arc<Config>,
    store: Store,
    stored: Option<Certificate>,
    state: watch::Sender<State>,
}

impl Serving {
    /// Uses the certificate on disk, if there is one.
    pub(crate) fn open(config: Arc<Config>) -> Self {
        let store = Store::new(&config.root_dir, "yurthub-server");
        let stored = store.load(&config.node_name);
        let shown = stored
            .as_ref()
            .and_then(|it| ServingCertificate::new(&it.identity()).ok());
        let state = shown.ok_or_else(|| "the serving certificate is not yet requested".to_owned());
        Self {
            state: watch::Sender::new(state),
            config,
            store,
            stored,
        }
    }

    pub(crate) fn ready(&self) -> Result<(), String> {
        self.state.borrow().clone().map(drop)
    }

    /// Waits for the first certificate. Its successors take its place inside the value.
    pub(crate) async fn certificate(&self) -> Arc<ServingCertificate> {
        let mut state = self.state.subscribe();
        loop {
            if let Ok(certificate) = &*state.borrow_and_update() {
                return Arc::clone(certificate);
            }
            // The sender lives as long as `self`.
            drop(state.changed().await);
        }
    }

    /// Requests and rotates the certificate, for ever.
    pub(crate) async fn run(&self, node_ip: IpAddr, cloud: &Cloud, env: &Env) {
        let config = &self.config;
        let mut addresses = vec![
            config.advertised().ip(),
            config.admin_address.ip(),
            config.proxy_address.ip(),
            node_ip,
        ];
        addresses.retain(|address| !address.is_unspecified());
        let mut current = self.stored.clone().filter(|stored| stored.covers(&addresses));
        let mut backoff = retry_backoff();
        loop {
            if let Some(current) = &current {
                current.rotation_is_due(env).await;
            }
            cloud.online().await;
            let pause = match self.request(addresses.clone(), cloud, env).await {
                Ok(certificate) => {
                    tracing::info!(expires = %certificate.not_after, "got a serving certificate");
                    self.store.save(&certificate, env.now());
                    current = Some(certificate);
                    backoff.reset();
                    super::LEAST_ROTATION_PERIOD
                }
                Err(error) => {
                    let error = Chain(&*error);
                    tracing::warn!(%error, "cannot get a serving certificate");
                    self.explain(format!("cannot get a serving certificate: {error}"));
                    backoff.next_delay(env.random_u64())
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    async fn request(
        &self,
        mut addresses: Vec<IpAddr>,
        cloud: &Cloud,
        env: &Env,
    ) -> Result<Certificate, BoxError> {
        let client = cloud.client();
        match client
            .get_path("/api/v1/namespaces/default/services/kubernetes")
            .await
        {
            Ok(service) => addresses.extend(
                service["spec"]["clusterIP"]
                    .as_str()
                    .and_then(|ip| ip.parse::<IpAddr>().ok()),
            ),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error.into()),
        }
        addresses.sort_unstable();
        addresses.dedup();
        let wanted = Wanted {
            node: self.config.node_name.clone(),
            signer: "kubernetes.io/kubelet-serving",
            organizations: vec!["system:nodes".to_owned()],
            names: NAMES.map(str::to_owned).into(),
            addresses,
        };
        let pending = wanted.submit(&client).await?;
        self.explain(format!(
            "the serving certificate waits for CertificateSigningRequest {} to be approved and signed",
            pending.name
        ));
        let certificate = Certificate::of(&pending.issued(&client, env).await?)?;
        let shown = self.state.borrow().clone();
        match shown {
            Ok(shown) => shown.replace(&certificate.identity())?,
            Err(_) => drop(
                self.state
                    .send_replace(Ok(ServingCertificate::new(&certificate.identity())?)),
            ),
        }
        Ok(certificate)
    }

    /// Says why there is no certificate, unless there is one.
    fn explain(&self, why: String) {
        self.state.send_modify(|state| {
            if let Err(old) = state {
                *old = why;
            }
        });
    }
}

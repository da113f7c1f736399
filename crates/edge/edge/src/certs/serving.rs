//! The serving certificate of the TLS listeners. Pods connect to the proxy as if it were the API server, so the
//! certificate also has the API server's SANs.

use std::net::IpAddr;
use std::sync::Arc;

use clock::Env;
use edge_api::autonomy::Autonomy;
use edge_policy::check::UNTRUSTED_CERTIFICATE_MESSAGE;
use edge_policy::filter::cluster_ip;
use edge_policy::validity::Validity;
use jiff::Timestamp;
use k8s_client::BoxError;
use kube_http::pki::ServingCertificate;
use runtime::Chain;
use tokio::sync::watch;

use super::csr::CsrSpec;
use super::retry_backoff;
use super::store::{Certificate, Store};
use crate::addresses::{Addresses, POLL_PERIOD};
use crate::cloud::Cloud;
use crate::config::Config;
use crate::proxy::Proxy;

const API_SERVER_NAMES: [&str; 4] = [
    "kubernetes",
    "kubernetes.default",
    "kubernetes.default.svc",
    "kubernetes.default.svc.cluster.local",
];

#[derive(Debug)]
struct State {
    served: Option<(Arc<ServingCertificate>, Validity)>,
    /// The IP addresses of the served certificate.
    addresses: Vec<IpAddr>,
    /// A message that says what the renewal is waiting for.
    renewal_status: String,
    /// Whether the served certificate is not signed by any cluster CA, and no replacement has been issued.
    is_untrusted: bool,
}

const WAITING_FOR_CLOUD: &str = "a new one is requested when an API server is reachable";

#[derive(Debug)]
pub(crate) struct ServingCertManager {
    config: Arc<Config>,
    store: Store,
    stored: Option<Certificate>,
    state: watch::Sender<State>,
}

impl ServingCertManager {
    /// Uses the certificate on disk, if there is one.
    pub(crate) fn open(config: Arc<Config>) -> Self {
        let store = Store::new(&config.root_dir, "yurthub-server");
        let stored = store.load(&config.node_name);
        let served = stored.as_ref().and_then(|certificate| {
            Some((
                ServingCertificate::new(&certificate.identity()).ok()?,
                certificate.validity,
            ))
        });
        let renewal_status = WAITING_FOR_CLOUD.to_owned();
        Self {
            state: watch::Sender::new(State {
                served,
                addresses: stored
                    .as_ref()
                    .map(|stored| stored.addresses.clone())
                    .unwrap_or_default(),
                renewal_status,
                is_untrusted: false,
            }),
            config,
            store,
            stored,
        }
    }

    pub(crate) fn validity(&self) -> Option<Validity> {
        self.state.borrow().served.as_ref().map(|(_, validity)| *validity)
    }

    pub(crate) fn has_address(&self, ip: IpAddr) -> bool {
        self.state.borrow().addresses.contains(&ip)
    }

    pub(crate) fn is_untrusted(&self) -> bool {
        self.state.borrow().is_untrusted
    }

    /// Waits until the cluster's CA bundle changes and no longer includes the signer of `current`.
    ///
    /// `ca_at_issuance` is the bundle at the time when `current` was issued. That bundle does not end the wait, even
    /// if it lacks the signer.
    pub(super) async fn wait_for_ca_change(
        &self,
        current: &Certificate,
        ca_at_issuance: Option<&str>,
        ca_pem: impl Fn() -> String,
    ) {
        let mut last_checked_ca = ca_at_issuance.map(str::to_owned);
        loop {
            let ca = ca_pem();
            if last_checked_ca.as_ref() != Some(&ca) && current.is_untrusted_by(&ca) {
                tracing::warn!("the serving certificate {UNTRUSTED_CERTIFICATE_MESSAGE}");
                return self.state.send_modify(|state| state.is_untrusted = true);
            }
            last_checked_ca = Some(ca);
            tokio::time::sleep(super::RELOAD_PERIOD).await;
        }
    }

    pub(crate) fn ready(&self, now: Timestamp) -> Result<(), String> {
        let result = match self.validity() {
            None => Err("is missing".to_owned()),
            Some(_) if self.is_untrusted() => Err(UNTRUSTED_CERTIFICATE_MESSAGE.to_owned()),
            Some(validity) => validity.check(now),
        };
        result.map_err(|problem| {
            format!(
                "the serving certificate {problem}: {}",
                self.state.borrow().renewal_status
            )
        })
    }

    /// Waits for the first certificate. Rotation updates the returned value in place.
    pub(crate) async fn certificate(&self) -> Arc<ServingCertificate> {
        let mut state = self.state.subscribe();
        loop {
            if let Some((certificate, _)) = &state.borrow_and_update().served {
                return Arc::clone(certificate);
            }
            // This cannot fail, because the sender lives as long as `self`.
            drop(state.changed().await);
        }
    }

    /// Requests and rotates the certificate. Never returns.
    pub(crate) async fn run(
        &self,
        proxy: &Proxy,
        cloud: &Cloud,
        autonomy: &watch::Receiver<Autonomy>,
        env: &Env,
    ) {
        let mut current = self.stored.clone();
        let (mut backoff, mut ca_at_issuance) = (retry_backoff(), None);
        loop {
            if let Some(current) = &current {
                tokio::select! {
                    biased;
                    () = self.wait_for_ca_change(current, ca_at_issuance.as_deref(), || cloud.ca_pem()) => {}
                    () = current.wait_until_rotation_due(autonomy, env) => {}
                    () = self.wait_for_addresses(proxy, |wanted| !current.has_addresses(wanted)) => {}
                }
            }
            cloud.wait_until_online().await;
            let addresses = Addresses::read(proxy).await;
            let requested = addresses.for_certificate(&self.config);
            // A request for an address that the Node has lost would never be approved.
            let is_outdated = |wanted: &[IpAddr]| requested.iter().any(|ip| !wanted.contains(ip));
            let issued = tokio::select! {
                biased;
                issued = self.request_certificate(addresses, cloud, env) => issued,
                () = self.wait_for_addresses(proxy, is_outdated) => continue,
            };
            let pause = match issued {
                Ok(certificate) => {
                    tracing::info!(expires = %certificate.validity.not_after, "got a serving certificate");
                    self.store.save(&certificate, env.now());
                    (current, ca_at_issuance) = (Some(certificate), Some(cloud.ca_pem()));
                    backoff.reset();
                    super::MIN_ROTATION_PERIOD
                }
                Err(error) => {
                    let error = Chain(&*error);
                    tracing::warn!(%error, "cannot get a serving certificate");
                    self.set_renewal_status(format!("the request for a new one failed: {error}"));
                    backoff.next_delay(env.random_u64())
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Waits until the addresses that the certificate must have satisfy a condition.
    async fn wait_for_addresses(&self, proxy: &Proxy, condition: impl Fn(&[IpAddr]) -> bool) {
        while !condition(&Addresses::read(proxy).await.for_certificate(&self.config)) {
            tokio::time::sleep(POLL_PERIOD).await;
        }
    }

    async fn request_certificate(
        &self,
        mut addresses: Addresses,
        cloud: &Cloud,
        env: &Env,
    ) -> Result<Certificate, BoxError> {
        let client = cloud.client();
        // The mirror has the Service only once the kubelet has read it.
        addresses.service = match client
            .get_path("/api/v1/namespaces/default/services/kubernetes")
            .await
        {
            Ok(service) => cluster_ip(&service),
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(error.into()),
        };
        let mut ips = addresses.for_certificate(&self.config);
        ips.extend(addresses.service);
        let csr_spec = CsrSpec {
            node: self.config.node_name.clone(),
            signer: "kubernetes.io/kubelet-serving",
            organizations: vec!["system:nodes".to_owned()],
            names: API_SERVER_NAMES.map(str::to_owned).into(),
            addresses: ips,
        };
        let pending = csr_spec.submit(&client).await?;
        self.set_renewal_status(format!(
            "CertificateSigningRequest {} is waiting to be approved and signed",
            pending.name
        ));
        let certificate = Certificate::of(&pending.issued(&client, env).await?)?;
        let served = self.state.borrow().served.clone();
        let served = match served {
            Some((served, _)) => served.replace(&certificate.identity()).map(|()| served)?,
            None => ServingCertificate::new(&certificate.identity())?,
        };
        self.state.send_replace(State {
            served: Some((served, certificate.validity)),
            addresses: certificate.addresses.clone(),
            renewal_status: WAITING_FOR_CLOUD.to_owned(),
            is_untrusted: false,
        });
        Ok(certificate)
    }

    fn set_renewal_status(&self, why: String) {
        self.state.send_modify(|state| state.renewal_status = why);
    }
}

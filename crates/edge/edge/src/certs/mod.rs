//! The node's credential and the serving certificate: where they come from, and their rotation.

pub mod csr;
mod discovery;
mod serving;
mod store;
mod token;

use std::sync::Arc;
use std::time::Duration;

use clock::{Backoff, Env};
use edge_api::autonomy::Autonomy;
use edge_policy::validity::Validity;
use k8s_client::BoxError;
use runtime::Chain;
use tokio::sync::watch;

pub(crate) use self::serving::Serving;
use self::store::Certificate;
use self::token::OwnCertificate;
use crate::cloud::{Access, Cloud};
use crate::config::{Bootstrap, Config, server_url};
use crate::files;

/// The reload interval for an externally rotated credential.
const RELOAD_PERIOD: Duration = Duration::from_secs(10);
/// The minimum time between two rotations.
const MIN_ROTATION_PERIOD: Duration = Duration::from_secs(10);

/// The recovery hint for an expired client certificate.
pub(crate) const RECOVERY: &str = "post a new bootstrap token to /v1/token";

fn retry_backoff() -> Backoff {
    Backoff::new(Duration::from_secs(1), Duration::from_mins(2))
}

/// The validity of a client certificate; `None` for any other credential.
pub(crate) fn client_validity(access: &Access) -> Option<Validity> {
    store::validities(&access.certificate_pem()).next()
}

/// The validity of the CA that expires last.
pub(crate) fn ca_validity(access: &Access) -> Option<Validity> {
    store::validities(access.ca_pem.as_bytes()).max_by_key(|validity| validity.not_after)
}

/// The source of the node's credential.
#[derive(Debug)]
pub(crate) struct Credentials {
    config: Arc<Config>,
    own: OwnCertificate,
    /// The initial certificate, in bootstrap mode `token`.
    first: Option<Certificate>,
    env: Env,
}

impl Credentials {
    /// Loads the credential, and creates a [`Cloud`] that uses it. Only a first start with a token needs the network.
    pub(crate) async fn connect(config: Arc<Config>, env: &Env) -> Result<(Self, Cloud), BoxError> {
        let (mut servers, mut external) = (config.servers.clone(), None);
        if !matches!(config.bootstrap, Bootstrap::Token(_)) {
            let (access, server) = read(&config.bootstrap)?;
            if servers.is_empty() {
                servers.push(server_url(&server).map_err(|problem| {
                    format!("--kubeconfig must name the API server, not this proxy: {problem}")
                })?);
            }
            external = Some(access);
        }
        let own = OwnCertificate::new(
            Arc::clone(&config),
            servers.clone(),
            external.clone(),
            env.clone(),
        );
        let (access, first) = if let Some(access) = external {
            (access, None)
        } else {
            let (access, certificate) = own.first().await;
            (access, Some(certificate))
        };
        let cloud = Cloud::new(&servers, config.balance, access, env.clone())?;
        let env = env.clone();
        Ok((
            Self {
                config,
                own,
                first,
                env,
            },
            cloud,
        ))
    }

    /// Keeps the credential of `cloud` current. Never returns.
    pub(crate) async fn run(&self, cloud: &Cloud, autonomy: &watch::Receiver<Autonomy>) {
        if self.first.is_some() {
            return self.own.rotate(self.first.clone(), cloud, autonomy).await;
        }
        loop {
            let external = cloud.access();
            tokio::select! {
                () = self.reload(&external, cloud) => tracing::info!("the node's credential changed"),
                () = self.run_fallback(&external, cloud, autonomy) => {}
            }
        }
    }

    /// Waits until the files hold a credential other than `external`, and switches `cloud` to it.
    async fn reload(&self, external: &Access, cloud: &Cloud) {
        let throttled_log = kube_http::throttled_log::ThrottledLog::default();
        loop {
            tokio::time::sleep(RELOAD_PERIOD).await;
            let reloaded = read(&self.config.bootstrap).and_then(|(access, _)| {
                (access != *external)
                    .then(|| cloud.set_access(access))
                    .transpose()
            });
            match reloaded {
                Ok(Some(())) => return,
                Ok(None) => {}
                Err(error) => throttled_log.warn(
                    "cannot reload the node's credential; the last one stays in use",
                    &Chain(&*error),
                ),
            }
        }
    }

    /// Falls back to the proxy's own certificate once `external` has expired, and keeps rotating it. The kubelet cannot
    /// renew its certificate before that, because its request goes through the proxy.
    async fn run_fallback(&self, external: &Access, cloud: &Cloud, autonomy: &watch::Receiver<Autonomy>) {
        let validity = client_validity(external);
        let expired = async {
            while validity.is_none_or(|validity| validity.not_after > self.env.now()) {
                tokio::time::sleep(RELOAD_PERIOD).await;
            }
        };
        let stored = tokio::select! {
            biased;
            () = expired => self.own.stored().filter(|certificate| certificate.validity.not_after > self.env.now()),
            () = self.own.wait_for_recovery_token(cloud) => None,
        };
        let stored = stored.filter(|certificate| {
            let user = Access::with_certificate("", certificate.pem.expose());
            cloud.set_access(external.with_user_of(user)).is_ok()
        });
        self.own.rotate(stored, cloud, autonomy).await;
    }

    /// Saves a bootstrap token, which is used when the client certificate has expired or is rejected.
    pub(crate) fn set_token(&self, token: &str, cloud: &Cloud) -> std::io::Result<()> {
        self.own.set_token(token, cloud.ca_pem())
    }
}

/// Reads an externally managed credential, and the server URL from its kubeconfig, if any.
fn read(bootstrap: &Bootstrap) -> Result<(Access, String), BoxError> {
    match bootstrap {
        Bootstrap::Kubeconfig(path) => Access::from_kubeconfig(path)
            .map_err(|error| format!("--kubeconfig {}: {}", path.display(), Chain(&*error)).into()),
        Bootstrap::KubeletCertificate {
            ca_file,
            certificate_file,
        } => {
            let pem = files::read(certificate_file)?;
            if !pem.contains("PRIVATE KEY-----") {
                let file = certificate_file.display();
                return Err(
                    format!("{file} must hold both the certificate and its key, and has no key").into(),
                );
            }
            let access = Access::with_certificate(&files::read(ca_file)?, &pem);
            Ok((access, String::new()))
        }
        Bootstrap::Token(_) => Err("the proxy rotates its own certificate".into()),
    }
}

#[cfg(test)]
mod tests;

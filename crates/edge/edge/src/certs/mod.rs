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

pub(crate) use self::serving::ServingCertManager;
use self::store::Certificate;
use self::token::ClientCertManager;
use crate::cloud::{ClientConfig, Cloud, Problem};
use crate::config::{Bootstrap, Config, server_url};
use crate::files;

/// The reload interval for an externally rotated credential.
const RELOAD_PERIOD: Duration = Duration::from_secs(10);
/// The minimum time between two rotations.
const MIN_ROTATION_PERIOD: Duration = Duration::from_secs(10);

/// The recovery hint for an expired or rejected client certificate.
pub(crate) const RECOVERY_HINT: &str = "post a new bootstrap token to /v1/token";

fn retry_backoff() -> Backoff {
    Backoff::new(Duration::from_secs(1), Duration::from_mins(2))
}

/// The validity of a client certificate; `None` for any other credential.
pub(crate) fn client_cert_validity(client_config: &ClientConfig) -> Option<Validity> {
    store::validities(&client_config.certificate_pem()).next()
}

/// The validity of the CA that expires last.
pub(crate) fn ca_validity(client_config: &ClientConfig) -> Option<Validity> {
    store::validities(client_config.ca_pem.as_bytes()).max_by_key(|validity| validity.not_after)
}

/// The source of the node's credential.
#[derive(Debug)]
pub(crate) struct CredentialManager {
    config: Arc<Config>,
    client_certs: ClientCertManager,
    /// The initial certificate, in bootstrap mode `token`.
    initial_certificate: Option<Certificate>,
    env: Env,
}

impl CredentialManager {
    /// Loads the credential, and creates a [`Cloud`] that uses it. Only a first start with a token needs the network.
    pub(crate) async fn connect(config: Arc<Config>, env: &Env) -> Result<(Self, Cloud), BoxError> {
        let (mut servers, mut external_config) = (config.servers.clone(), None);
        if !matches!(config.bootstrap, Bootstrap::Token(_)) {
            let (client_config, server) = read_external_credential(&config.bootstrap)?;
            if servers.is_empty() {
                servers.push(server_url(&server).map_err(|problem| {
                    format!("--kubeconfig must name the API server, not this proxy: {problem}")
                })?);
            }
            external_config = Some(client_config);
        }
        let client_certs = ClientCertManager::new(Arc::clone(&config), servers.clone(), env.clone());
        let (client_config, initial_certificate) = if let Some(client_config) = external_config {
            (client_config, None)
        } else {
            let (client_config, certificate) = client_certs.load_or_request().await;
            (client_config, Some(certificate))
        };
        let cloud = Cloud::new(&servers, config.balance, client_config, env.clone())?;
        let env = env.clone();
        Ok((
            Self {
                config,
                client_certs,
                initial_certificate,
                env,
            },
            cloud,
        ))
    }

    /// Keeps the credential of `cloud` current. Never returns.
    pub(crate) async fn run(&self, cloud: &Cloud, autonomy: &watch::Receiver<Autonomy>) {
        if self.initial_certificate.is_some() {
            let rotation = self
                .client_certs
                .rotate(self.initial_certificate.clone(), None, cloud, autonomy);
            let reloading = async {
                loop {
                    Self::reload(cloud, || {
                        let mut client_config = ClientConfig::clone(&cloud.client_config());
                        client_config.ca_pem = files::read(&self.client_certs.ca_file())?;
                        Ok((client_config.ca_pem != cloud.ca_pem()).then_some(client_config))
                    })
                    .await;
                    tracing::info!("the cluster CA changed");
                }
            };
            tokio::join!(rotation, reloading);
        }
        loop {
            let external_config = cloud.client_config();
            let read_changed = || {
                let (client_config, _) = read_external_credential(&self.config.bootstrap)?;
                Ok((client_config != *external_config).then_some(client_config))
            };
            tokio::select! {
                () = Self::reload(cloud, read_changed) => tracing::info!("the node's credential changed"),
                () = self.run_fallback(&external_config, cloud, autonomy) => {}
            }
        }
    }

    /// Waits until `read_changed` finds another credential or CA in the files, and switches `cloud` to it.
    async fn reload(cloud: &Cloud, read_changed: impl Fn() -> Result<Option<ClientConfig>, BoxError>) {
        let throttled_log = kube_http::throttled_log::ThrottledLog::default();
        loop {
            tokio::time::sleep(RELOAD_PERIOD).await;
            let reloaded = read_changed()
                .and_then(|changed| changed.map(|config| cloud.set_client_config(config)).transpose());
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

    /// Switches to the proxy's own certificate once `external_config` has expired or is from a former CA, and keeps
    /// rotating that certificate. The kubelet sends its renewal request through the proxy, so it cannot replace its own
    /// certificate until the proxy has switched.
    async fn run_fallback(
        &self,
        external_config: &ClientConfig,
        cloud: &Cloud,
        autonomy: &watch::Receiver<Autonomy>,
    ) {
        let validity = client_cert_validity(external_config);
        let ca = &external_config.ca_pem;
        let is_from_former_ca = validity.is_some()
            && store::is_untrusted_by(&external_config.certificate_pem(), ca)
            && self
                .client_certs
                .stored()
                .is_some_and(|stored| !stored.is_untrusted_by(ca));
        let unusable = async {
            while !is_from_former_ca && validity.is_none_or(|validity| validity.not_after > self.env.now()) {
                tokio::time::sleep(RELOAD_PERIOD).await;
            }
        };
        let stored = tokio::select! {
            biased;
            () = unusable => {
                self.client_certs.stored().filter(|certificate| certificate.validity.not_after > self.env.now())
            }
            () = self.client_certs.wait_for_recovery_token(cloud) => None,
        };
        let stored = stored.filter(|certificate| {
            let user = ClientConfig::with_certificate("", certificate.pem.expose());
            cloud
                .set_client_config(external_config.with_user_of(user))
                .is_ok()
        });
        self.client_certs
            .rotate(stored, Some(external_config), cloud, autonomy)
            .await;
    }

    /// Describes why a server is unhealthy, with the remedy if that is on this node. A new CA is taken only from a file,
    /// because every local process can post a token.
    pub(crate) fn explain(&self, problem: &Problem) -> String {
        let file = match &self.config.bootstrap {
            Bootstrap::Kubeconfig(file) | Bootstrap::KubeletCertificate { ca_file: file, .. } => file,
            Bootstrap::Token(_) => &self.client_certs.ca_file(),
        };
        match problem {
            Problem::UnknownCa => format!(
                "{problem}: if the CA was replaced, put the new one into {}, and {RECOVERY_HINT}",
                file.display()
            ),
            Problem::Unauthorized => format!("{problem}: {RECOVERY_HINT}"),
            Problem::Unreachable(_) => problem.to_string(),
        }
    }

    /// Saves a bootstrap token, which is used when the client certificate has expired or is rejected.
    pub(crate) fn set_bootstrap_token(&self, token: &str, cloud: &Cloud) -> std::io::Result<()> {
        self.client_certs.set_bootstrap_token(token, cloud.ca_pem())
    }
}

/// Reads an externally managed credential, and the server URL from its kubeconfig, if any.
fn read_external_credential(bootstrap: &Bootstrap) -> Result<(ClientConfig, String), BoxError> {
    match bootstrap {
        Bootstrap::Kubeconfig(path) => ClientConfig::from_kubeconfig(path)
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
            let client_config = ClientConfig::with_certificate(&files::read(ca_file)?, &pem);
            Ok((client_config, String::new()))
        }
        Bootstrap::Token(_) => Err("the proxy rotates its own certificate".into()),
    }
}

#[cfg(test)]
mod tests;

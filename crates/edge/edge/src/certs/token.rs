//! The proxy's own client certificate: requested with a bootstrap token, and then renewed with the current certificate.
//!
//! It is also the fallback when an externally managed credential has expired or is rejected.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clock::Env;
use edge_api::autonomy::Autonomy;
use k8s_client::BoxError;
use kube_http::pki::{Credential, Kubeconfig, Secret};
use runtime::Chain;
use serde_json::json;
use tokio::sync::{Notify, watch};

use super::csr::CsrSpec;
use super::store::{Certificate, Store};
use super::{discovery, retry_backoff};
use crate::cloud::{ClientConfig, Cloud, Problem};
use crate::config::{Bootstrap, Config, TokenBootstrap};
use crate::files;

/// How often a posted token looks for the result of the probes.
const PROBE_POLL_PERIOD: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct ClientCertManager {
    config: Arc<Config>,
    bootstrap: TokenBootstrap,
    servers: Vec<String>,
    store: Store,
    new_token: Notify,
    /// Whether a token was posted, and the cloud has accepted no credential since.
    has_pending_token: AtomicBool,
    env: Env,
}

impl ClientCertManager {
    pub(super) fn new(config: Arc<Config>, servers: Vec<String>, env: Env) -> Self {
        let (bootstrap, prefix) = match &config.bootstrap {
            Bootstrap::Token(bootstrap) => (bootstrap.clone(), "yurthub"),
            Bootstrap::Kubeconfig(_) | Bootstrap::KubeletCertificate { .. } => {
                (TokenBootstrap::default(), "recovery")
            }
        };
        Self {
            store: Store::new(&config.root_dir, prefix),
            new_token: Notify::new(),
            has_pending_token: AtomicBool::new(false),
            config,
            bootstrap,
            servers,
            env,
        }
    }

    pub(super) fn stored(&self) -> Option<Certificate> {
        self.store.load(&self.config.node_name)
    }

    /// Returns the certificate on disk, even if it has expired, because the node must start offline. If there is none,
    /// waits for one.
    pub(super) async fn load_or_request(&self) -> (ClientConfig, Certificate) {
        match (files::read(&self.ca_file()), self.stored()) {
            (Ok(ca), Some(stored)) => (ClientConfig::with_certificate(&ca, stored.pem.expose()), stored),
            _ => self.obtain_certificate(None, None).await,
        }
    }

    /// Waits until a bootstrap token has been posted and the cloud rejects the node's credential, in either order: the
    /// cloud cannot answer before the node trusts its CA. The node's clock is not consulted, so this works even if the
    /// credential does not look expired locally.
    pub(super) async fn wait_for_recovery_token(&self, cloud: &Cloud) {
        loop {
            if !self.has_pending_token.load(Ordering::Relaxed) {
                self.new_token.notified().await;
            } else if cloud.has_problem(&Problem::Unauthorized) {
                return;
            } else if cloud.is_online() {
                self.has_pending_token.store(false, Ordering::Relaxed);
            } else {
                tokio::time::sleep(PROBE_POLL_PERIOD).await;
            }
        }
    }

    /// Rotates the certificate, requesting one immediately if there is none. Never returns. `external` is the credential
    /// that the certificate replaces, if any, and supplies the CA and the connection settings.
    pub(super) async fn rotate(
        &self,
        mut current: Option<Certificate>,
        external: Option<&ClientConfig>,
        cloud: &Cloud,
        autonomy: &watch::Receiver<Autonomy>,
    ) {
        loop {
            if let Some(current) = &current {
                tokio::select! {
                    () = current.wait_until_rotation_due(autonomy, &self.env) => {}
                    () = self.wait_for_recovery_token(cloud) => {}
                }
            }
            let (client_config, certificate) = self.obtain_certificate(current.as_ref(), external).await;
            self.has_pending_token.store(false, Ordering::Relaxed);
            current = Some(certificate);
            if let Err(error) = cloud.set_client_config(client_config) {
                tracing::warn!(error = %Chain(&*error), "the new client certificate cannot be used");
            }
            // Avoid a request loop if the signer issues short-lived or backdated certificates.
            tokio::time::sleep(super::MIN_ROTATION_PERIOD).await;
        }
    }

    /// Saves another bootstrap token, for when the certificate has expired.
    pub(super) fn set_bootstrap_token(&self, token: &str, ca_pem: String) -> std::io::Result<()> {
        let kubeconfig = Kubeconfig {
            cluster: "kubernetes".to_owned(),
            server: self.servers.first().cloned().unwrap_or_default(),
            certificate_authority_pem: Some(ca_pem),
            user: "token-bootstrap-client".to_owned(),
            credential: Credential::Token(Secret::new(token)),
            namespace: None,
        };
        files::write(&self.bootstrap_file(), kubeconfig.to_text().as_bytes())?;
        self.has_pending_token.store(true, Ordering::Relaxed);
        self.new_token.notify_one();
        Ok(())
    }

    pub(super) fn ca_file(&self) -> PathBuf {
        self.config.root_dir.join("pki/ca.crt")
    }

    fn bootstrap_file(&self) -> PathBuf {
        let default = || self.config.root_dir.join("bootstrap-hub.conf");
        self.bootstrap.file.clone().unwrap_or_else(default)
    }

    /// Tries every credential on every server until one yields a certificate. A posted token restarts the attempts.
    async fn obtain_certificate(
        &self,
        current: Option<&Certificate>,
        external: Option<&ClientConfig>,
    ) -> (ClientConfig, Certificate) {
        loop {
            let attempts = async {
                let mut backoff = retry_backoff();
                loop {
                    for server in &self.servers {
                        for credential in self.credentials(current) {
                            match self.request_certificate(server, credential, external).await {
                                Ok(obtained) => return obtained,
                                Err(error) => {
                                    tracing::warn!(server, error = %Chain(&*error), "cannot get a client certificate");
                                }
                            }
                        }
                    }
                    tokio::time::sleep(backoff.next_delay(self.env.random_u64())).await;
                }
            };
            tokio::select! {
                biased;
                () = self.new_token.notified() => {}
                obtained = attempts => return obtained,
            }
        }
    }

    /// Returns the credentials that can submit a CSR, in order of preference. The CA of each may be empty.
    fn credentials(&self, current: Option<&Certificate>) -> Vec<Result<ClientConfig, BoxError>> {
        let valid = current.filter(|current| current.validity.not_after > self.env.now());
        let from_certificate = valid.map(|valid| ClientConfig::with_certificate("", valid.pem.expose()));
        let from_join_token = self.bootstrap.join_token.as_ref();
        let from_join_token = from_join_token.map(|token| ClientConfig::with_token("", token.expose()));
        let file = self.bootstrap_file();
        let file = if file.exists()
            || (self.bootstrap.file.is_some() && from_certificate.is_none() && from_join_token.is_none())
        {
            Some(ClientConfig::from_kubeconfig(&file).map(|(client_config, _)| client_config))
        } else {
            (from_certificate.is_none() && from_join_token.is_none())
                .then(|| Err(super::RECOVERY_HINT.into()))
        };
        [from_certificate.map(Ok), file, from_join_token.map(Ok)]
            .into_iter()
            .flatten()
            .collect()
    }

    async fn request_certificate(
        &self,
        server: &str,
        credential: Result<ClientConfig, BoxError>,
        external: Option<&ClientConfig>,
    ) -> Result<(ClientConfig, Certificate), BoxError> {
        let mut client_config = credential?;
        let mut csr_spec = CsrSpec {
            node: self.config.node_name.clone(),
            ..CsrSpec::default()
        };
        if let Some(external) = external {
            client_config = external.with_user_of(client_config);
            // Request a kubelet certificate, which a kubeadm cluster auto-approves for a bootstrap token.
            csr_spec.signer = "kubernetes.io/kube-apiserver-client-kubelet";
            csr_spec.organizations = vec!["system:nodes".to_owned()];
        } else {
            client_config.ca_pem = self.load_or_discover_ca(server, &client_config).await?;
            csr_spec.signer = "kubernetes.io/kube-apiserver-client";
            csr_spec.organizations = vec!["openyurt:yurthub".to_owned(), "system:nodes".to_owned()];
            for extra in &self.config.organizations {
                if !csr_spec.organizations.contains(extra) {
                    csr_spec.organizations.push(extra.clone());
                }
            }
        }
        let client = client_config.client(server)?.with_user_agent(crate::USER_AGENT);
        let pending = csr_spec.submit(&client).await?;
        tracing::warn!(
            request = pending.name,
            "waiting for the client certificate to be approved"
        );
        let certificate = Certificate::of(&pending.issued(&client, &self.env).await?)?;
        self.store.save(&certificate, self.env.now());
        if external.is_none()
            && let Err(error) = self.write_kubeconfig(server)
        {
            tracing::warn!(%error, "cannot save the kubeconfig");
        }
        tracing::info!(expires = %certificate.validity.not_after, "got a client certificate");
        let user = ClientConfig::with_certificate("", certificate.pem.expose());
        Ok((client_config.with_user_of(user), certificate))
    }

    /// Loads the CA from disk. On the first start, takes it from the bootstrap file or the cluster, and saves it.
    async fn load_or_discover_ca(
        &self,
        server: &str,
        client_config: &ClientConfig,
    ) -> Result<String, BoxError> {
        if let Ok(ca) = files::read(&self.ca_file()) {
            return Ok(ca);
        }
        let mut ca = client_config.ca_pem.clone();
        if ca.is_empty() {
            if self.bootstrap.ca_hashes.is_empty() && !self.bootstrap.skip_ca_verification {
                return Err("the bootstrap file contains no CA: pass --discovery-token-ca-cert-hash".into());
            }
            ca =
                discovery::discover(server, client_config.user["token"].as_str().unwrap_or_default()).await?;
        }
        let ca = discovery::filter_pinned_cas(&ca, &self.bootstrap.ca_hashes)?;
        files::write(&self.ca_file(), ca.as_bytes())?;
        Ok(ca)
    }

    /// Writes `yurthub.conf`, which YurtHub and tools on the node read.
    fn write_kubeconfig(&self, server: &str) -> Result<(), BoxError> {
        let (ca, pem) = (
            std::path::absolute(self.ca_file())?,
            std::path::absolute(self.store.current_path())?,
        );
        let context = json!({"cluster": "default-cluster", "user": "default-auth", "namespace": "default"});
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "default-context",
            "clusters": [{"name": "default-cluster", "cluster": {"server": server, "certificate-authority": ca.to_str()}}],
            "users": [{"name": "default-auth", "user": {"client-certificate": pem.to_str(), "client-key": pem.to_str()}}],
            "contexts": [{"name": "default-context", "context": context}],
        });
        let path = self.config.root_dir.join("yurthub.conf");
        Ok(files::write(&path, format!("{kubeconfig:#}\n").as_bytes())?)
    }
}

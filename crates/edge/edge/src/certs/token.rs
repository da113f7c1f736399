//! The proxy's own client certificate: requested with a bootstrap token, and then with itself.

use std::path::PathBuf;
use std::sync::Arc;

use clock::Env;
use kubeio::BoxError;
use rest::pki::{Credential, Kubeconfig, Secret};
use runtime::Chain;
use serde_json::json;
use tokio::sync::Notify;

use super::csr::Wanted;
use super::store::{Certificate, Store};
use super::{discovery, retry_backoff};
use crate::cloud::{Access, Cloud};
use crate::config::{Config, TokenBootstrap};
use crate::files;

#[derive(Debug)]
pub(crate) struct OwnCertificate {
    config: Arc<Config>,
    bootstrap: TokenBootstrap,
    store: Store,
    new_token: Notify,
    env: Env,
}

impl OwnCertificate {
    pub(super) fn new(config: Arc<Config>, bootstrap: TokenBootstrap, env: Env) -> Self {
        Self {
            store: Store::new(&config.root_dir, "yurthub"),
            new_token: Notify::new(),
            config,
            bootstrap,
            env,
        }
    }

    /// What is on disk, even if it has expired: the node must start offline. Without it, waits for a certificate.
    pub(super) async fn first(&self) -> (Access, Certificate) {
        let stored = self.store.load(&self.config.node_name);
        match (files::read(&self.ca_file()), stored) {
            (Ok(ca), Some(stored)) => (Access::with_certificate(&ca, stored.pem.expose()), stored),
            _ => self.obtain(None).await,
        }
    }

    /// Rotates the certificate, for ever.
    pub(super) async fn rotate(&self, mut current: Certificate, cloud: &Cloud) {
        loop {
            current.rotation_is_due(&self.env).await;
            let access;
            (access, current) = self.obtain(Some(&current)).await;
            if let Err(error) = cloud.set_access(access) {
                tracing::warn!(error = %Chain(&*error), "the new client certificate cannot be used");
            }
            // A signer with a short or backdated validity must not be asked in a loop.
            tokio::time::sleep(super::LEAST_ROTATION_PERIOD).await;
        }
    }

    /// Saves another bootstrap token, for when the certificate has expired.
    pub(super) fn set_token(&self, token: &str, ca_pem: String) -> std::io::Result<()> {
        let kubeconfig = Kubeconfig {
            cluster: "kubernetes".to_owned(),
            server: self.config.servers.first().cloned().unwrap_or_default(),
            certificate_authority_pem: Some(ca_pem),
            user: "token-bootstrap-client".to_owned(),
            credential: Credential::Token(Secret::new(token)),
            namespace: None,
        };
        files::write(&self.bootstrap_file(), kubeconfig.to_text().as_bytes())?;
        self.new_token.notify_one();
        Ok(())
    }

    fn ca_file(&self) -> PathBuf {
        self.config.root_dir.join("pki/ca.crt")
    }

    fn bootstrap_file(&self) -> PathBuf {
        let default = || self.config.root_dir.join("bootstrap-hub.conf");
        self.bootstrap.file.clone().unwrap_or_else(default)
    }

    /// Tries every credential on every server until one brings a certificate.
    async fn obtain(&self, current: Option<&Certificate>) -> (Access, Certificate) {
        let mut backoff = retry_backoff();
        loop {
            for server in &self.config.servers {
                for credential in self.credentials(current) {
                    match self.request(server, credential).await {
                        Ok(obtained) => return obtained,
                        Err(error) => {
                            tracing::warn!(server, error = %Chain(&*error), "cannot get a client certificate");
                        }
                    }
                }
            }
            let pause = backoff.next_delay(self.env.random_u64());
            let _pause_is_over = tokio::time::timeout(pause, self.new_token.notified()).await;
        }
    }

    /// What a request can be made with, the best first. The CA of each may be empty.
    fn credentials(&self, current: Option<&Certificate>) -> Vec<Result<Access, BoxError>> {
        let valid = current.filter(|current| current.not_after > self.env.now());
        let own = valid.map(|valid| Access::with_certificate("", valid.pem.expose()));
        let joining = self.bootstrap.join_token.as_ref();
        let joining = joining.map(|token| Access::with_token("", token.expose()));
        let file = self.bootstrap_file();
        let file = (file.exists() || (own.is_none() && joining.is_none()))
            .then(|| Access::from_kubeconfig(&file).map(|(access, _)| access));
        [own.map(Ok), file, joining.map(Ok)]
            .into_iter()
            .flatten()
            .collect()
    }

    async fn request(
        &self,
        server: &str,
        credential: Result<Access, BoxError>,
    ) -> Result<(Access, Certificate), BoxError> {
        let mut access = credential?;
        access.ca_pem = self.ca(server, &access).await?;
        let client = access.client(server)?.with_user_agent(crate::USER_AGENT);
        let mut organizations = vec!["openyurt:yurthub".to_owned(), "system:nodes".to_owned()];
        for extra in &self.config.organizations {
            if !organizations.contains(extra) {
                organizations.push(extra.clone());
            }
        }
        let wanted = Wanted {
            node: self.config.node_name.clone(),
            signer: "kubernetes.io/kube-apiserver-client",
            organizations,
            ..Wanted::default()
        };
        let pending = wanted.submit(&client).await?;
        tracing::warn!(
            request = pending.name,
            "waiting for the client certificate to be approved"
        );
        let certificate = Certificate::of(&pending.issued(&client, &self.env).await?)?;
        self.store.save(&certificate, self.env.now());
        if let Err(error) = self.write_kubeconfig(server) {
            tracing::warn!(%error, "cannot save the kubeconfig");
        }
        tracing::info!(expires = %certificate.not_after, "got a client certificate");
        Ok((
            Access::with_certificate(&access.ca_pem, certificate.pem.expose()),
            certificate,
        ))
    }

    /// The CA on disk. The first time it comes from the bootstrap file or from the cluster, and is saved.
    async fn ca(&self, server: &str, access: &Access) -> Result<String, BoxError> {
        if let Ok(ca) = files::read(&self.ca_file()) {
            return Ok(ca);
        }
        let mut ca = access.ca_pem.clone();
        if ca.is_empty() {
            if self.bootstrap.ca_hashes.is_empty() && !self.bootstrap.skip_ca_verification {
                return Err("the bootstrap file names no CA: give --discovery-token-ca-cert-hash".into());
            }
            ca = discovery::discover(server, access.user["token"].as_str().unwrap_or_default()).await?;
        }
        let ca = discovery::pinned(&ca, &self.bootstrap.ca_hashes)?;
        files::write(&self.ca_file(), ca.as_bytes())?;
        Ok(ca)
    }

    /// `yurthub.conf`, which YurtHub and tools on the node read.
    fn write_kubeconfig(&self, server: &str) -> Result<(), BoxError> {
        let (ca, pem) = (
            std::path::absolute(self.ca_file())?,
            std::path::absolute(self.store.current())?,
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

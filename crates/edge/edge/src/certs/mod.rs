//! The node's credential and the serving certificate: where they come from, and their rotation.

pub mod csr;
mod discovery;
mod serving;
mod store;
mod token;

use std::sync::Arc;
use std::time::Duration;

use clock::{Backoff, Env};
use kubeio::BoxError;
use runtime::Chain;

pub(crate) use self::serving::Serving;
use self::store::Certificate;
use self::token::OwnCertificate;
use crate::cloud::{Access, Cloud};
use crate::config::{Bootstrap, Config, server_url};
use crate::files;

/// Between two reads of a credential that somebody else rotates.
const RELOAD_PERIOD: Duration = Duration::from_secs(10);
/// The least time between two rotations.
const LEAST_ROTATION_PERIOD: Duration = Duration::from_secs(10);

fn retry_backoff() -> Backoff {
    Backoff::new(Duration::from_secs(1), Duration::from_mins(2))
}

/// The source of the node's credential.
#[derive(Debug)]
pub(crate) struct Credentials {
    config: Arc<Config>,
    /// In the mode `token`.
    own: Option<(OwnCertificate, Certificate)>,
}

impl Credentials {
    /// Gets the credential, and makes a [`Cloud`] with it. Only a first start with a token needs the network.
    pub(crate) async fn connect(config: Arc<Config>, env: &Env) -> Result<(Self, Cloud), BoxError> {
        let (mut servers, mut own) = (config.servers.clone(), None);
        let access = if let Bootstrap::Token(bootstrap) = &config.bootstrap {
            let manager = OwnCertificate::new(Arc::clone(&config), bootstrap.clone(), env.clone());
            let (access, certificate) = manager.first().await;
            own = Some((manager, certificate));
            access
        } else {
            let (access, server) = read(&config.bootstrap)?;
            if servers.is_empty() {
                servers.push(server_url(&server).map_err(|problem| {
                    format!("--kubeconfig must name the API server, not this proxy: {problem}")
                })?);
            }
            access
        };
        let cloud = Cloud::new(&servers, config.balance, access, env.clone())?;
        Ok((Self { config, own }, cloud))
    }

    /// Keeps the credential of `cloud` current, for ever.
    pub(crate) async fn run(&self, cloud: &Cloud) {
        if let Some((manager, first)) = &self.own {
            return manager.rotate(first.clone(), cloud).await;
        }
        let complaint = rest::complaint::Complaint::default();
        loop {
            tokio::time::sleep(RELOAD_PERIOD).await;
            let reloaded = read(&self.config.bootstrap).and_then(|(access, _)| {
                if access != *cloud.access() {
                    cloud.set_access(access)?;
                    tracing::info!("the node's credential changed");
                }
                Ok(())
            });
            if let Err(error) = reloaded {
                complaint.about(
                    "cannot reload the node's credential; the last one stays in use",
                    &Chain(&*error),
                );
            }
        }
    }

    /// Saves another bootstrap token. Does nothing where none is used.
    pub(crate) fn set_token(&self, token: &str, cloud: &Cloud) -> std::io::Result<()> {
        let manager = self.own.as_ref().map(|(manager, _)| manager);
        manager.map_or(Ok(()), |manager| manager.set_token(token, cloud.ca_pem()))
    }
}

/// A credential that is in somebody else's files, and the server that they name.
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

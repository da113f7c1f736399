//! The certificates and keys of an embedded control plane: created on the first start, loaded and renewed on later
//! ones. Files go through [`clock::disk::Disk`], which gives them mode 0600. The entry type is [`Pki`].

pub mod expiry;
mod files;
mod issue;
mod kubeconfig;
mod options;
pub mod rotation;
mod tls;

use std::fmt;

use clock::Env;
use clock::disk::Disk;
use jiff::{SignedDuration, Timestamp};

pub use issue::{CertificateAuthority, Identity};
pub use kubeconfig::{Credential, Kubeconfig};
pub use options::{TlsFlags, TlsOptions};
pub use rotation::{Phase, Step};
pub use tls::{ServingCertificate, client_config, provider, server_config};
pub use tls::{certificates, client_config_with_roots, roots};

pub const LEAF_LIFETIME: SignedDuration = SignedDuration::from_hours(365 * 24);
pub const CA_LIFETIME: SignedDuration = SignedDuration::from_hours(10 * 365 * 24);
/// A leaf certificate is reissued when its remaining validity is less than this.
pub const LEAF_RENEWAL: SignedDuration = SignedDuration::from_hours(60 * 24);
/// A CA is rotated when its remaining validity is less than this ([`rotation`]).
pub const CA_RENEWAL: SignedDuration = SignedDuration::from_hours(2 * 365 * 24);

/// A CA is reissued when its remaining validity is less than this, because it is then too late for a rotation. It
/// keeps its key and name, so the certificates that it signed stay valid. The front proxy CA is always renewed that
/// way.
pub const CA_REISSUE: SignedDuration = SignedDuration::from_hours(90 * 24);

/// The common name of the front proxy's client certificate.
pub const FRONT_PROXY: &str = "front-proxy-client";

const LOOPBACK_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The names by which pods reach their API server.
pub const CLUSTER_NAMES: [&str; 4] = [
    "kubernetes",
    "kubernetes.default",
    "kubernetes.default.svc",
    "kubernetes.default.svc.cluster.local",
];

#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// A file could not be read or written.
    #[error("cannot read or write \"{file}\" in the key directory")]
    File {
        file: String,
        #[source]
        source: std::io::Error,
    },
    #[error("file \"{file}\" in the key directory is corrupt: {why}")]
    Corrupt { file: String, why: String },
    #[error("cannot issue a certificate")]
    Issue(#[from] rcgen::Error),
    #[error("cannot set up TLS")]
    Tls(#[from] rustls::Error),
    #[error("not usable as {what}: {why}")]
    Pem { what: &'static str, why: String },
}

/// A string that must not be logged.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// The CAs, certificates and keys of a control plane.
#[derive(Debug)]
pub struct Pki {
    /// Signs serving and client certificates.
    pub ca: CertificateAuthority,
    pub serving: Identity,
    /// The administrator's client certificate (`system:masters`).
    pub admin: Identity,
    /// Signs front proxies' client certificates.
    pub front_proxy_ca: CertificateAuthority,
    /// The client certificate that the aggregator presents to aggregated API servers.
    pub front_proxy: Identity,
    /// PKCS #8 PEM of the key that signs service-account tokens.
    pub service_account_key: Secret,
    /// Former signing keys, whose tokens are still accepted.
    pub retired_keys: Vec<Secret>,
    /// The CA bundle to trust: the signing CA, plus the next or previous one during a rotation.
    pub trusted_pem: String,
    /// The next rotation step and when it is due.
    pub next_step: (Step, Timestamp),
}

impl Pki {
    /// Loads existing files, creates missing ones and renews those that expire soon. `names` are additional SANs of the
    /// serving certificate. After a crash at any point, the next call creates the missing files and finishes an
    /// interrupted CA promotion.
    ///
    /// # Errors
    /// [`PkiError::File`] for I/O errors. [`PkiError::Corrupt`] for a malformed file: keys are never replaced silently.
    pub fn load_or_create(disk: &dyn Disk, names: &[String], env: &Env) -> Result<Self, PkiError> {
        let now = env.now();
        files::finish_promotion(disk)?;
        let ca = files::load_ca(disk, "ca", "tombolo-ca", CA_REISSUE, now, env)?;
        let (trusted_pem, phase) = files::trust_bundle(disk, &ca)?;
        let front_proxy_ca = files::load_ca(
            disk,
            "front-proxy-ca",
            "tombolo-front-proxy-ca",
            CA_RENEWAL,
            now,
            env,
        )?;
        let serving = files::load_leaf(disk, "apiserver", &ca, &serving_subject(names), now, env)?;
        let admin_subject = issue::LeafSubject::client("kubernetes-admin", &["system:masters".to_owned()]);
        let admin = files::load_leaf(disk, "admin", &ca, &admin_subject, now, env)?;
        let proxy_subject = issue::LeafSubject::client(FRONT_PROXY, &[]);
        let front_proxy = files::load_leaf(
            disk,
            "front-proxy-client",
            &front_proxy_ca,
            &proxy_subject,
            now,
            env,
        )?;
        let service_account_key = files::load_or_create_key(disk, files::SERVICE_ACCOUNT_KEY_FILE)?;
        Ok(Self {
            ca,
            serving,
            admin,
            front_proxy_ca,
            front_proxy,
            service_account_key,
            retired_keys: files::retired_keys(disk)?,
            trusted_pem,
            next_step: rotation::next(phase),
        })
    }

    /// Performs and returns the next CA rotation step, even if it is not due. Reload afterwards.
    ///
    /// # Errors
    /// As [`Pki::load_or_create`].
    pub fn rotate_ca(disk: &dyn Disk, env: &Env) -> Result<Step, PkiError> {
        let now = env.now();
        files::finish_promotion(disk)?;
        let ca = files::load_ca(disk, "ca", "tombolo-ca", CA_REISSUE, now, env)?;
        let (_, phase) = files::trust_bundle(disk, &ca)?;
        let (step, _) = rotation::next(phase);
        match step {
            Step::Announce => {
                files::load_ca(disk, files::NEXT_CA_NAME, "tombolo-ca", CA_REISSUE, now, env)?;
            }
            Step::Promote => files::promote_next(disk, &ca)?,
            Step::Retire => files::remove_previous(disk)?,
        }
        Ok(step)
    }

    /// Retires the service account signing key and returns its new file name. The next load creates a new key.
    ///
    /// # Errors
    /// [`PkiError::File`] for I/O errors.
    pub fn retire_service_account_key(disk: &dyn Disk) -> Result<String, PkiError> {
        files::retire_key(disk)
    }

    /// Creates an in-memory PKI, for tests and stateless processes.
    ///
    /// # Errors
    /// [`PkiError::Issue`] if key generation or signing fails.
    pub fn ephemeral(names: &[String], env: &Env) -> Result<Self, PkiError> {
        let now = env.now();
        let ca = CertificateAuthority::create("tombolo-ca", now, env)?;
        let front_proxy_ca = CertificateAuthority::create("tombolo-front-proxy-ca", now, env)?;
        let serving = ca.issue(&serving_subject(names), LEAF_LIFETIME, now, env)?;
        let admin = ca.issue_client(
            "kubernetes-admin",
            &["system:masters".to_owned()],
            LEAF_LIFETIME,
            env,
        )?;
        let front_proxy = front_proxy_ca.issue_client(FRONT_PROXY, &[], LEAF_LIFETIME, env)?;
        let expires = ca.not_after();
        Ok(Self {
            trusted_pem: ca.certificate_pem().to_owned(),
            next_step: rotation::next(Phase::Single { expires }),
            ca,
            serving,
            admin,
            front_proxy_ca,
            front_proxy,
            retired_keys: Vec::new(),
            service_account_key: Secret::new(issue::new_key()?.serialize_pem()),
        })
    }

    pub fn admin_kubeconfig(&self, cluster: &str, server: &str) -> Kubeconfig {
        Kubeconfig {
            cluster: cluster.to_owned(),
            server: server.to_owned(),
            certificate_authority_pem: Some(self.trusted_pem.clone()),
            user: "admin".to_owned(),
            credential: Credential::Certificate(self.admin.clone()),
            namespace: None,
        }
    }

    /// Returns when the first leaf needs renewal. A process that is still running must reload then.
    pub fn renewal_at(&self) -> Timestamp {
        [&self.serving, &self.admin, &self.front_proxy]
            .into_iter()
            .map(|identity| identity.not_after())
            .min()
            .and_then(|expires| expires.checked_sub(LEAF_RENEWAL).ok())
            .unwrap_or(Timestamp::UNIX_EPOCH)
    }
}

fn serving_subject(names: &[String]) -> issue::LeafSubject {
    let mut all = Vec::from_iter(LOOPBACK_NAMES.into_iter().chain(CLUSTER_NAMES).map(str::to_owned));
    for name in names {
        if !name.is_empty() && !all.contains(name) {
            all.push(name.clone());
        }
    }
    issue::LeafSubject::server("kube-apiserver", all)
}

#[cfg(test)]
mod tests;

//! A certificate and its key on disk, laid out as client-go does it, so that YurtHub can reuse the directory after a
//! rollback.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clock::Env;
use edge_api::autonomy::Autonomy;
use edge_policy::validity::Validity;
use jiff::Timestamp;
use k8s_client::BoxError;
use kube_http::pki::{Identity, Secret, ServingCertificate};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::sync::watch;
use tokio::time::Instant;
use x509_parser::parse_x509_certificate;
use x509_parser::prelude::GeneralName;

use crate::files;

/// The cap on the cooldown between renewals. After a renewal, the next one waits for a twentieth of the certificate's
/// lifetime, up to this cap, even if the wall clock says that it is due.
const MAX_RENEWAL_COOLDOWN: Duration = Duration::from_hours(6);

/// A usable certificate with its key.
#[derive(Debug, Clone)]
pub(super) struct Certificate {
    /// The certificate and the key, PEM-encoded.
    pub(super) pem: Secret,
    pub(super) validity: Validity,
    common_name: String,
    pub(super) addresses: Vec<IpAddr>,
    /// When this process received the certificate from the signer.
    received_at: Option<Instant>,
}

impl Certificate {
    pub(super) fn of(identity: &Identity) -> Result<Self, BoxError> {
        let pem = format!(
            "{}\n{}",
            identity.certificate_pem.trim(),
            identity.key_pem.expose()
        );
        Ok(Self {
            received_at: Some(Instant::now()),
            ..Self::parse(pem)?
        })
    }

    fn parse(pem: String) -> Result<Self, BoxError> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes())?;
        let (_, parsed) = parse_x509_certificate(&der)?;
        let names = parsed.subject_alternative_name()?;
        let addresses = names
            .iter()
            .flat_map(|extension| &extension.value.general_names)
            .filter_map(|name| {
                let GeneralName::IPAddress(bytes) = name else {
                    return None;
                };
                let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from))
                    .ok()
            });
        let common_name = parsed
            .subject()
            .iter_common_name()
            .find_map(|name| name.as_str().ok());
        let certificate = Self {
            validity: validity_of(&der).ok_or("the validity period cannot be read")?,
            common_name: common_name.unwrap_or_default().to_owned(),
            addresses: addresses.collect(),
            pem: Secret::new(pem),
            received_at: None,
        };
        // Check that the key matches the certificate.
        ServingCertificate::new(&certificate.identity())?;
        Ok(certificate)
    }

    pub(super) fn identity(&self) -> Identity {
        Identity {
            certificate_pem: self.pem.expose().to_owned(),
            key_pem: self.pem.clone(),
        }
    }

    pub(super) fn has_addresses(&self, addresses: &[IpAddr]) -> bool {
        addresses.iter().all(|address| self.addresses.contains(address))
    }

    /// Whether no CA in the bundle has signed this certificate or its chain. Returns false for an empty bundle.
    pub(super) fn is_untrusted_by(&self, ca_pem: &str) -> bool {
        is_untrusted_by(self.pem.expose().as_bytes(), ca_pem)
    }

    /// Waits until the certificate is due for renewal.
    pub(super) async fn wait_until_rotation_due(&self, autonomy: &watch::Receiver<Autonomy>, env: &Env) {
        let random = env.random_u64();
        let due = || self.validity.renewal_time(*autonomy.borrow(), random);
        if let Some(received_at) = self.received_at {
            if due() <= env.now().as_second() {
                tracing::warn!("a new certificate is already due for renewal; check the node's clock");
            }
            let lifetime = self.validity.not_after.duration_since(self.validity.not_before);
            tokio::time::sleep_until(received_at + (lifetime.unsigned_abs() / 20).min(MAX_RENEWAL_COOLDOWN))
                .await;
        }
        // Sleep in steps, because the wall clock of a node may jump and its autonomy may change.
        while let Ok(remaining_seconds @ 1..) = u64::try_from(due() - env.now().as_second()) {
            tokio::time::sleep(Duration::from_secs(remaining_seconds.min(60))).await;
        }
    }
}

/// [`Certificate::is_untrusted_by`] for a PEM chain.
pub(super) fn is_untrusted_by(chain_pem: &[u8], ca_pem: &str) -> bool {
    let parse_all = |pem: &[u8]| Vec::from_iter(CertificateDer::pem_slice_iter(pem).flatten());
    let (cas, chain) = (parse_all(ca_pem.as_bytes()), parse_all(chain_pem));
    let signs = |ca: &[u8], der: &[u8]| match (parse_x509_certificate(ca), parse_x509_certificate(der)) {
        (Ok((_, ca)), Ok((_, certificate))) => certificate.verify_signature(Some(ca.public_key())).is_ok(),
        _ => false,
    };
    !cas.is_empty() && !cas.iter().any(|ca| chain.iter().any(|der| signs(ca, der)))
}

fn validity_of(der: &[u8]) -> Option<Validity> {
    let (_, parsed) = parse_x509_certificate(der).ok()?;
    let period = parsed.validity();
    Some(Validity {
        not_before: Timestamp::from_second(period.not_before.timestamp()).ok()?,
        not_after: Timestamp::from_second(period.not_after.timestamp()).unwrap_or(Timestamp::MAX),
    })
}

/// The validity of each certificate in a PEM text.
pub(super) fn validities(pem: &[u8]) -> impl Iterator<Item = Validity> {
    CertificateDer::pem_slice_iter(pem).filter_map(|der| validity_of(&der.ok()?))
}

/// A certificate store: `PREFIX-current.pem` is a symlink to `PREFIX-TIME.pem`.
#[derive(Debug)]
pub(super) struct Store {
    directory: PathBuf,
    prefix: &'static str,
}

impl Store {
    pub(super) fn new(root_dir: &Path, prefix: &'static str) -> Self {
        let directory = root_dir.join("pki");
        Self { directory, prefix }
    }

    pub(super) fn current_path(&self) -> PathBuf {
        self.directory.join(format!("{}-current.pem", self.prefix))
    }

    /// Loads the certificate, ignoring one that is damaged or belongs to another node.
    pub(super) fn load(&self, node: &str) -> Option<Certificate> {
        let path = self.current_path();
        let loaded = Certificate::parse(files::read(&path).ok()?);
        let loaded = loaded.inspect_err(|error| tracing::warn!(?path, %error, "the certificate is damaged"));
        loaded
            .ok()
            .filter(|certificate| certificate.common_name.strip_prefix("system:node:") == Some(node))
    }

    /// Saves the certificate. A failure is only logged, because the in-memory certificate remains usable.
    pub(super) fn save(&self, certificate: &Certificate, now: Timestamp) {
        if let Err(error) = self.try_save(certificate, now) {
            tracing::warn!(%error, "cannot save the certificate");
        }
    }

    fn try_save(&self, certificate: &Certificate, now: Timestamp) -> io::Result<()> {
        let name = PathBuf::from(format!(
            "{}-{}.pem",
            self.prefix,
            now.strftime("%Y-%m-%d-%H-%M-%S")
        ));
        let previous = std::fs::read_link(self.current_path()).ok();
        files::write(&self.directory.join(&name), certificate.pem.expose().as_bytes())?;
        files::link(&self.current_path(), &name)?;
        if let Some(previous) = previous
            .as_deref()
            .and_then(Path::file_name)
            .filter(|old| *old != name)
        {
            let _best_effort = std::fs::remove_file(self.directory.join(previous));
        }
        Ok(())
    }
}

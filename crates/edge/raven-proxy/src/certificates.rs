//! Gets certificates through CertificateSigningRequests, keeps them on disk and rotates them.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clock::Backoff;
use edge_api::builtin::CSRS;
use edge_api::raven::{SERVER_USER, USER_GROUP};
use jiff::Timestamp;
use k8s_client::BoxError;
use kube_http::pki::{Identity, Secret, ServingCertificate};
use machinery::json::items;
use machinery::meta;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use runtime::Chain;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::Agent;

/// How often a certificate is checked for expiry and against its spec.
const CHECK_PERIOD: Duration = Duration::from_secs(10);
/// How long a request may wait for its approval before another is made.
const APPROVAL_TIMEOUT: Duration = Duration::from_mins(15);

/// The current certificate with its key, once there is one.
pub(crate) type CurrentIdentity = watch::Sender<Option<Identity>>;

/// The desired common name and subject alternative names of a certificate.
#[derive(Debug)]
pub(crate) struct CertificateSpec {
    pub(crate) common_name: &'static str,
    /// DNS names and IP addresses.
    pub(crate) names: BTreeSet<String>,
}

struct Certificate {
    /// A header line that records the requested spec, followed by the certificate and its key.
    text: String,
    rotate_at: Timestamp,
}

impl Certificate {
    fn parse(text: String) -> Result<Self, BoxError> {
        let (_, block) = x509_parser::pem::parse_x509_pem(text.as_bytes())?;
        let validity = block.parse_x509()?.validity().clone();
        let (from, until) = (validity.not_before.timestamp(), validity.not_after.timestamp());
        let rotate_at = Timestamp::from_second(from + (until - from) / 5 * 4)?;
        let certificate = Self { text, rotate_at };
        // Check that the key matches the certificate.
        ServingCertificate::new(&certificate.identity())?;
        Ok(certificate)
    }

    fn identity(&self) -> Identity {
        let start = self.text.find("-----BEGIN CERTIFICATE").unwrap_or(0);
        let end = self.text.find("-----BEGIN PRIVATE KEY").unwrap_or(0);
        Identity {
            certificate_pem: self.text.get(start..end).unwrap_or_default().to_owned(),
            key_pem: Secret::new(&self.text[end..]),
        }
    }
}

/// Waits for the first certificate.
pub(crate) async fn wait_for_certificate(current: &CurrentIdentity) -> Identity {
    let mut receiver = current.subscribe();
    loop {
        if let Some(identity) = receiver.borrow_and_update().clone() {
            return identity;
        }
        // This cannot fail, because the sender is borrowed.
        drop(receiver.changed().await);
    }
}

/// Keeps a valid certificate in `current` and in a file. Never returns. Rotates it after four fifths of its lifetime,
/// and when the desired names or the cluster CA change.
pub(crate) async fn keep_renewed(
    agent: &Agent,
    path: &Path,
    desired: impl Fn() -> CertificateSpec,
    current: &CurrentIdentity,
) {
    agent.root_ca.ready().await;
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(2));
    let stored = std::fs::read_to_string(path).ok().map(Certificate::parse);
    let mut certificate = stored.and_then(|parsed| {
        parsed
            .inspect_err(|error| tracing::warn!(?path, %error, "the stored certificate is damaged"))
            .ok()
    });
    loop {
        let desired = desired();
        let names = Vec::from_iter(desired.names.iter().map(String::as_str)).join(" ");
        let ca = STANDARD.encode(Sha256::digest(agent.root_ca()));
        let header = format!("# v1 {} {names} {ca}\n", desired.common_name);
        if let Some(matching) = certificate.as_ref().filter(|it| it.text.starts_with(&header)) {
            let identity = matching.identity();
            let is_new = current
                .borrow()
                .as_ref()
                .is_none_or(|it| it.certificate_pem != identity.certificate_pem);
            if is_new {
                current.send_replace(Some(identity));
            }
            if is_new || agent.env.now() < matching.rotate_at {
                sleep(CHECK_PERIOD).await;
                continue;
            }
        }
        let issued = request_certificate(agent, &desired).await;
        match issued.and_then(|pem| Certificate::parse(header + &pem)) {
            Ok(issued) => {
                tracing::info!(subject = desired.common_name, rotate_at = %issued.rotate_at, "got a certificate");
                if let Err(error) = save(path, &issued.text) {
                    tracing::warn!(?path, %error, "cannot save the certificate");
                }
                certificate = Some(issued);
                backoff.reset();
            }
            Err(error) => {
                tracing::warn!(subject = desired.common_name, error = %Chain(&*error), "cannot get a certificate");
                sleep(backoff.next_delay(agent.env.random_u64())).await;
            }
        }
    }
}

/// Requests a new certificate, and returns it with its key as PEM.
async fn request_certificate(agent: &Agent, desired: &CertificateSpec) -> Result<String, BoxError> {
    let (signer, organization, usage) = if desired.common_name == SERVER_USER {
        ("kubernetes.io/kubelet-serving", "system:nodes", "server auth")
    } else {
        ("kubernetes.io/kube-apiserver-client", USER_GROUP, "client auth")
    };
    let mut params = CertificateParams::new(Vec::from_iter(desired.names.iter().cloned()))?;
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, organization);
    params
        .distinguished_name
        .push(DnType::CommonName, desired.common_name);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let request = json!({
        "apiVersion": CSRS.api_version(), "kind": CSRS.kind, "metadata": {"generateName": "raven-"},
        "spec": {
            "signerName": signer, "usages": ["key encipherment", "digital signature", usage],
            "request": STANDARD.encode(params.serialize_request(&key)?.pem()?),
        },
    });
    let created = agent.client.create(&CSRS, None, &request).await?;
    let (name, started) = (meta::name(&created), Instant::now());
    tracing::info!(
        name,
        subject = desired.common_name,
        "waiting for the CertificateSigningRequest to be approved"
    );
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(15));
    while started.elapsed() < APPROVAL_TIMEOUT {
        sleep(backoff.next_delay(agent.env.random_u64())).await;
        let status = match agent.client.get(&CSRS, None, name).await {
            Ok(mut request) => request["status"].take(),
            Err(error) if error.is_not_found() => return Err(error.into()),
            Err(_) => continue,
        };
        if let Some(denial) =
            items(&status["conditions"]).find(|it| it["type"] == "Denied" || it["type"] == "Failed")
        {
            return Err(format!(
                "CertificateSigningRequest {name} is {}: {}",
                denial["type"], denial["message"]
            )
            .into());
        }
        if let Some(data) = status["certificate"].as_str().filter(|data| !data.is_empty()) {
            let certificate = String::from_utf8(STANDARD.decode(data)?)?;
            return Ok(format!("{}\n{}", certificate.trim(), key.serialize_pem()));
        }
    }
    Err(
        format!("CertificateSigningRequest {name} was not approved and signed in 15 minutes; see its events")
            .into(),
    )
}

/// Saves a certificate. A file corrupted by power loss is detected on load and replaced.
fn save(path: &Path, text: &str) -> io::Result<()> {
    clock::disk::create_private_dir(path.parent().unwrap_or(path))?;
    let temporary = path.with_extension("new");
    let mut file = clock::disk::create_private(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(temporary, path)
}

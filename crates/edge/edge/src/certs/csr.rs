//! Gets a node's certificate through a CertificateSigningRequest.
//!
//! The PKCS #10 request is encoded here, because `rcgen` keeps only one organization of a subject.

use std::net::IpAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clock::{Backoff, Env};
pub use edge_api::builtin::CSRS;
use k8s_client::{BoxError, Client};
use machinery::meta;
use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::{KeyPair, PublicKeyData as _, SigningKey as _};
use serde_json::{Value, json};
use tokio::time::Instant;

/// How long reading a CSR may keep failing before it is abandoned.
const READ_RETRY_TIMEOUT: Duration = Duration::from_mins(15);

const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
// DER-encoded object identifiers.
const COMMON_NAME: &[u8] = b"\x06\x03\x55\x04\x03";
const ORGANIZATION: &[u8] = b"\x06\x03\x55\x04\x0a";
const SUBJECT_ALT_NAME: &[u8] = b"\x06\x03\x55\x1d\x11";
const EXTENSION_REQUEST: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x09\x0e";
const ECDSA_WITH_SHA256: &[u8] = b"\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02";

/// The subject and SANs of a certificate for `system:node:NAME`. With SANs it is a serving certificate.
#[derive(Debug, Clone, Default)]
pub struct CsrSpec {
    pub node: String,
    /// The signer name.
    pub signer: &'static str,
    /// The subject's organizations: its groups.
    pub organizations: Vec<String>,
    pub names: Vec<String>,
    pub addresses: Vec<IpAddr>,
}

/// A submitted CSR that awaits its certificate.
#[derive(Debug)]
pub struct PendingCsr {
    pub name: String,
    key: kube_http::pki::Secret,
}

impl CsrSpec {
    /// Generates a key and submits a CSR for it.
    ///
    /// # Errors
    /// If the request cannot be created.
    pub async fn submit(&self, client: &Client) -> Result<PendingCsr, BoxError> {
        // The request names ECDSA with SHA-256 as its signature algorithm.
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let usage = match self.names.len() + self.addresses.len() {
            0 => "client auth",
            _ => "server auth",
        };
        // Yurt-Manager approves exactly these usages, whatever the type of the key.
        let request = json!({
            "apiVersion": CSRS.api_version(), "kind": CSRS.kind, "metadata": {"generateName": "csr-"},
            "spec": {
                "signerName": self.signer,
                "usages": ["key encipherment", "digital signature", usage],
                "request": STANDARD.encode(pem("CERTIFICATE REQUEST", &self.encode(&key)?)),
            },
        });
        Ok(PendingCsr {
            name: meta::name(&client.create(&CSRS, None, &request).await?).to_owned(),
            key: kube_http::pki::Secret::new(key.serialize_pem()),
        })
    }

    /// Encodes the PKCS #10 request (RFC 2986).
    fn encode(&self, key: &KeyPair) -> Result<Vec<u8>, rcgen::Error> {
        // DER tags: 0x02 INTEGER, 0x03 BIT STRING, 0x04 OCTET STRING, 0x0c UTF8String, 0x82 dNSName, 0x87 iPAddress,
        // 0xa0 the request's attributes.
        let name_attribute =
            |oid, text: &str| der(SET, &[&der(SEQUENCE, &[oid, &der(0x0c, &[text.as_bytes()])])]);
        let mut subject: Vec<u8> = self
            .organizations
            .iter()
            .flat_map(|name| name_attribute(ORGANIZATION, name))
            .collect();
        subject.extend(name_attribute(COMMON_NAME, &format!("system:node:{}", self.node)));

        let names = self.names.iter().flat_map(|name| der(0x82, &[name.as_bytes()]));
        let addresses = self.addresses.iter().flat_map(|address| match address {
            IpAddr::V4(ip) => der(0x87, &[&ip.octets()]),
            IpAddr::V6(ip) => der(0x87, &[&ip.octets()]),
        });
        let alt_names: Vec<u8> = names.chain(addresses).collect();
        let mut attributes = Vec::new();
        if !alt_names.is_empty() {
            let value = der(0x04, &[&der(SEQUENCE, &[&alt_names])]);
            let extensions = der(SEQUENCE, &[&der(SEQUENCE, &[SUBJECT_ALT_NAME, &value])]);
            attributes = der(SEQUENCE, &[EXTENSION_REQUEST, &der(SET, &[&extensions])]);
        }

        let (version, subject) = (der(0x02, &[&[0]]), der(SEQUENCE, &[&subject]));
        let (public_key, attributes) = (key.subject_public_key_info(), der(0xa0, &[&attributes]));
        let info = der(SEQUENCE, &[&version, &subject, &public_key, &attributes]);
        let signature = der(0x03, &[&[0], &key.sign(&info)?]);
        Ok(der(
            SEQUENCE,
            &[&info, &der(SEQUENCE, &[ECDSA_WITH_SHA256]), &signature],
        ))
    }
}

impl PendingCsr {
    /// Waits, for as long as it takes, until the request is approved and signed.
    ///
    /// # Errors
    /// If it is denied, fails or is deleted, or if the client's credential expires.
    pub async fn issued(&self, client: &Client, env: &Env) -> Result<kube_http::pki::Identity, BoxError> {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
        let mut last_success = Instant::now();
        loop {
            tokio::time::sleep(backoff.next_delay(env.random_u64())).await;
            match client.get(&CSRS, None, &self.name).await {
                Ok(request) => {
                    last_success = Instant::now();
                    if let Some(certificate_pem) = certificate_of(&request)? {
                        let key_pem = self.key.clone();
                        return Ok(kube_http::pki::Identity {
                            certificate_pem,
                            key_pem,
                        });
                    }
                }
                Err(error)
                    if error.is_not_found()
                        || error.is_unauthorized()
                        || last_success.elapsed() > READ_RETRY_TIMEOUT =>
                {
                    return Err(error.into());
                }
                Err(_) => {}
            }
        }
    }
}

fn certificate_of(request: &Value) -> Result<Option<String>, BoxError> {
    let mut conditions = request["status"]["conditions"].as_array().into_iter().flatten();
    if let Some(denial) =
        conditions.find(|condition| condition["type"] == "Denied" || condition["type"] == "Failed")
    {
        let text = |field: &str| denial[field].as_str().unwrap_or_default();
        let name = meta::name(request);
        return Err(format!(
            "CertificateSigningRequest {name} is {}: {}",
            text("type"),
            text("message")
        )
        .into());
    }
    let data = request["status"]["certificate"]
        .as_str()
        .filter(|data| !data.is_empty());
    data.map(|data| Ok(String::from_utf8(STANDARD.decode(data)?)?))
        .transpose()
}

/// Encodes a DER tag-length-value.
fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = content.len().to_be_bytes();
    let zeros = length.iter().take_while(|byte| **byte == 0).count();
    let header = match u8::try_from(content.len()) {
        Ok(short @ ..0x80) => vec![tag, short],
        _ => [&[tag, 0x80 | (length.len() - zeros) as u8], &length[zeros..]].concat(),
    };
    [header, content].concat()
}

pub(super) fn pem(label: &str, der: &[u8]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new(label, der), config)
}

#[cfg(test)]
mod tests {
    use x509_parser::prelude::{FromDer as _, ParsedExtension, X509CertificationRequest};

    use super::*;

    #[test]
    fn a_request_of_any_size_is_signed_and_keeps_every_organization_and_name() {
        for count in [0, 1, 3, 40] {
            let csr_spec = CsrSpec {
                node: "n1".to_owned(),
                organizations: (0..count).map(|index| format!("group-{index}")).collect(),
                names: (0..count).map(|index| format!("name-{index}")).collect(),
                addresses: ["10.0.0.1", "fd00::2:1"]
                    .iter()
                    .take(count)
                    .map(|ip| ip.parse().unwrap())
                    .collect(),
                ..CsrSpec::default()
            };
            let bytes = csr_spec
                .encode(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap();
            let (rest, request) = X509CertificationRequest::from_der(&bytes).unwrap();
            assert!(rest.is_empty());
            request.verify_signature().unwrap();
            let subject = &request.certification_request_info.subject;
            let groups: Vec<_> = subject
                .iter_organization()
                .map(|organization| organization.as_str().unwrap())
                .collect();
            assert_eq!(groups, csr_spec.organizations);
            assert_eq!(
                subject.iter_common_name().next().unwrap().as_str().unwrap(),
                "system:node:n1"
            );
            let extension = request.requested_extensions().and_then(|mut all| all.next());
            let alt_name_count = match extension {
                Some(ParsedExtension::SubjectAlternativeName(names)) => names.general_names.len(),
                _ => 0,
            };
            assert_eq!(alt_name_count, csr_spec.names.len() + csr_spec.addresses.len());
        }
    }
}

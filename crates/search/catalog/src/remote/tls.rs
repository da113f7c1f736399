//! TLS to a database server, with the checks that each `sslmode` of libpq makes.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature_with_raw_key,
};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, OtherError, RootCertStore, SignatureScheme,
};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TlsVerification {
    Nothing,
    Chain,
    ChainAndName,
}

#[derive(Clone)]
pub(crate) struct Tls {
    pub(crate) verify: TlsVerification,
    /// The CA file; without one, the system's CAs.
    pub(crate) ca_file: Option<String>,
    /// The files of the client's certificate and key.
    pub(crate) identity: Option<(String, String)>,
    /// Whether to send SNI.
    pub(crate) sends_sni: bool,
    pub(crate) needs_tls13: bool,
}

impl Tls {
    /// Takes the files of the CA, and of the client's certificate and key.
    pub(crate) fn new(
        verify: TlsVerification,
        ca_file: Option<String>,
        certificate: Option<String>,
        key: Option<String>,
    ) -> Result<Self, String> {
        if certificate.is_some() != key.is_some() {
            return Err("sslCertFile and sslKeyFile must be given together".into());
        }
        Ok(Self {
            verify,
            ca_file,
            identity: certificate.zip(key),
            sends_sni: true,
            needs_tls13: false,
        })
    }

    pub(crate) fn config(&self) -> Result<ClientConfig, String> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut roots = RootCertStore::empty();
        if self.verify != TlsVerification::Nothing {
            roots.add_parsable_certificates(match self.ca_file.as_deref() {
                None | Some("system") => rustls_native_certs::load_native_certs().certs,
                Some(file) => load_certificates("sslRootCertFile", file)?,
            });
        }
        let verifier = Verifier {
            verify: self.verify,
            roots,
            algorithms: provider.signature_verification_algorithms,
        };
        let versions: &[_] = if self.needs_tls13 {
            &[&rustls::version::TLS13]
        } else {
            rustls::DEFAULT_VERSIONS
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .map_err(|error| error.to_string())?;
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some((certificate, file)) => {
                let key = PrivateKeyDer::from_pem_file(file).map_err(|_| {
                    format!("sslKeyFile {file:?} is not a readable, unencrypted PEM private key")
                })?;
                let config =
                    builder.with_client_auth_cert(load_certificates("sslCertFile", certificate)?, key);
                config.map_err(|error| format!("sslKeyFile {file:?}: {error}"))?
            }
        };
        config.enable_sni = self.sends_sni;
        Ok(config)
    }
}

/// Unlike rustls, this also reads X.509 version 1.
fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, rustls::Error> {
    let parsed = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed.1)
}

/// Returns why rustls cannot verify a certificate that OpenSSL would accept, if the reason is a known one. Following
/// PostgreSQL's manual can produce such a certificate.
fn explain_unverifiable(certificate: &X509Certificate<'_>, verify: TlsVerification) -> Option<&'static str> {
    if certificate.version() == X509Version::V1 {
        Some("is X.509 version 1")
    } else if certificate.is_ca() {
        Some("is a CA certificate")
    } else if verify == TlsVerification::ChainAndName
        && matches!(certificate.subject_alternative_name(), Ok(None))
    {
        Some("has no subjectAltName, and the common name is not used")
    } else {
        None
    }
}

fn load_certificates(key: &str, file: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    match CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(certificates) if certificates.is_empty() => {
            Err(format!("{key} {file:?} holds no PEM certificate"))
        }
        read => read.map_err(|error| format!("{key} {file:?}: {error}")),
    }
}

#[derive(Debug)]
struct Verifier {
    verify: TlsVerification,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.verify != TlsVerification::Nothing {
            if let Some(defect) = explain_unverifiable(&parse(certificate)?, self.verify) {
                let advice = format!(
                    "the server's certificate {defect}: issue one with the extensions basicConstraints=CA:FALSE and \
                     subjectAltName=DNS:HOST, or use sslMode require without sslRootCertFile (skip-verify on MySQL), \
                     which does not verify it"
                );
                return Err(OtherError(Arc::new(std::io::Error::other(advice))).into());
            }
            let parsed = ParsedCertificate::try_from(certificate)?;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
            if self.verify == TlsVerification::ChainAndName {
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let parsed = parse(certificate)?;
        if parsed.version() != X509Version::V1 {
            return verify_tls12_signature(message, certificate, signature, &self.algorithms);
        }
        // rustls cannot verify a TLS 1.2 signature against a bare public key.
        let key = &parsed.public_key().subject_public_key.data;
        let schemes = self
            .algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signature.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| *algorithms);
        algorithms
            .any(|it| it.verify_signature(key, message, signature.signature()).is_ok())
            .then(HandshakeSignatureValid::assertion)
            .ok_or(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let parsed = parse(certificate)?;
        let key = parsed.public_key().raw.into();
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

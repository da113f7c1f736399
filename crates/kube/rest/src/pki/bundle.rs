//! Verifying a server by a `caBundle`. Beside what its authorities signed, a bundle vouches for its own certificates:
//! `openssl req -x509` makes serving certificates that are marked as authorities, which the Web PKI's rules refuse.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::PkiError;
use super::tls::{certificates, provider, roots};

/// See the module.
#[derive(Debug)]
pub struct Bundle {
    members: Vec<CertificateDer<'static>>,
    chains: Arc<WebPkiServerVerifier>,
}

impl Bundle {
    /// Of the certificates in a PEM text.
    pub fn new(pem: &str) -> Result<Self, PkiError> {
        let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots(pem)?), provider()).build();
        Ok(Self {
            members: certificates(pem)?,
            chains: chains.map_err(|error| PkiError::Pem {
                what: "authorities",
                why: error.to_string(),
            })?,
        })
    }
}

impl ServerCertVerifier for Bundle {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.members.iter().any(|member| member == shown) {
            return self
                .chains
                .verify_server_cert(shown, intermediates, name, ocsp, now);
        }
        verify_server_name(&ParsedCertificate::try_from(shown)?, name)?;
        let (_, parsed) =
            x509_parser::parse_x509_certificate(shown).map_err(|_| CertificateError::BadEncoding)?;
        let usage = parsed
            .extended_key_usage()
            .map_err(|_| CertificateError::BadEncoding)?;
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now < parsed.validity().not_before.timestamp() {
            Err(CertificateError::NotValidYet.into())
        } else if now > parsed.validity().not_after.timestamp() {
            Err(CertificateError::Expired.into())
        } else if usage.is_some_and(|usage| !usage.value.server_auth && !usage.value.any) {
            Err(CertificateError::InvalidPurpose.into())
        } else {
            Ok(ServerCertVerified::assertion())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

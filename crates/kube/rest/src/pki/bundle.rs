//! Verifies a server against a `caBundle`. The bundle's own certificates are trusted too: `openssl req -x509` creates
//! serving certificates that are marked as CAs, which Web PKI rules reject.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::PkiError;
use super::tls::{certificates, provider, roots};

#[derive(Debug)]
pub struct CaBundle {
    certificates: Vec<CertificateDer<'static>>,
    chains: Arc<WebPkiServerVerifier>,
}

impl CaBundle {
    pub fn new(pem: &str) -> Result<Self, PkiError> {
        let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots(pem)?), provider()).build();
        Ok(Self {
            certificates: certificates(pem)?,
            chains: chains.map_err(|error| PkiError::Pem {
                what: "authorities",
                why: error.to_string(),
            })?,
        })
    }
}

impl ServerCertVerifier for CaBundle {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.certificates.iter().any(|trusted| trusted == presented) {
            return self
                .chains
                .verify_server_cert(presented, intermediates, name, ocsp, now);
        }
        verify_server_name(&ParsedCertificate::try_from(presented)?, name)?;
        let (_, parsed) =
            x509_parser::parse_x509_certificate(presented).map_err(|_| CertificateError::BadEncoding)?;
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

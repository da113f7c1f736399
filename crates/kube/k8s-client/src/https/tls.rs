//! Which server certificates are accepted, and how a client certificate is loaded. Both follow Go where rustls is
//! stricter.

use std::sync::Arc;

use http::Uri;
use kube::client::ConfigExt as _;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{VerifierBuilderError, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use x509_parser::parse_x509_certificate;

use crate::error::BoxError;

fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// The DER certificates of a PEM bundle.
pub(super) fn ca_bundle(pem: &[u8]) -> Result<Vec<Vec<u8>>, BoxError> {
    let certificates = parse_certificates(pem).ok_or("the CA bundle holds no certificate")?;
    Ok(certificates.iter().map(|der| der.to_vec()).collect())
}

fn parse_certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    certificates.ok().filter(|certificates| !certificates.is_empty())
}

/// The operating system's usable CA certificates (DER). A minimal image has none.
pub(super) fn system_cas() -> Vec<Vec<u8>> {
    let certificates = rustls_native_certs::load_native_certs().certs.into_iter();
    let usable = certificates.filter(|der| RootCertStore::empty().add(der.clone()).is_ok());
    usable.map(|der| der.to_vec()).collect()
}

fn root_store(cas: &[Vec<u8>]) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(cas.iter().map(|der| CertificateDer::from(der.as_slice())));
    roots
}

/// TLS to the API server, without a client certificate.
pub(super) fn for_server(config: &kube::Config) -> Result<ClientConfig, BoxError> {
    let mut without_credentials = config.clone();
    without_credentials.auth_info = kube::config::AuthInfo::default();
    // With verification disabled or with plain HTTP, no CA is needed. Use an empty bundle, so that these cases work on
    // a system that has no CA certificates.
    if config.accept_invalid_certs || config.cluster_url.scheme_str() == Some("http") {
        without_credentials.root_cert = Some(Vec::new());
    }
    let mut tls = without_credentials.rustls_client_config()?;
    // In a pod, keep the verifier from `kube`, because it reloads the CA file.
    if let Some(cas) = without_credentials.root_cert.filter(|cas| !cas.is_empty())
        && config.root_cert_file.is_none()
    {
        tls.dangerous()
            .set_certificate_verifier(BundleVerifier::new(cas)?);
    }
    Ok(tls)
}

/// TLS to a proxy, which is verified by the cluster's CAs and the system's.
pub(super) fn for_proxy(config: &kube::Config, proxy: &Uri) -> Result<ClientConfig, BoxError> {
    let mut cas = Vec::new();
    if proxy.scheme_str() == Some("https") {
        cas = [config.root_cert.clone().unwrap_or_default(), system_cas()].concat();
    }
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(builder
        .with_root_certificates(root_store(&cas))
        .with_no_client_auth())
}

/// Loads a client certificate and its key (PEM). rustls' own loader refuses X.509 v1, which `openssl x509 -req` writes
/// and kube-apiserver accepts.
pub(super) fn client_certificate(chain: &[u8], key: &[u8]) -> Result<Arc<CertifiedKey>, BoxError> {
    let chain = parse_certificates(chain).ok_or("the client certificate is not a PEM certificate")?;
    let key =
        PrivateKeyDer::from_pem_slice(key).map_err(|_| "the client key is not an unencrypted PEM key")?;
    let key = provider().key_provider.load_private_key(key);
    let key = key.map_err(|error| format!("the client key cannot be used: {error}"))?;
    let (_, leaf) = parse_x509_certificate(&chain[0])
        .map_err(|error| format!("the client certificate cannot be parsed: {error}"))?;
    if key
        .public_key()
        .is_some_and(|public| *public != *leaf.public_key().raw)
    {
        return Err("the client key does not match the client certificate".into());
    }
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

/// Verifies a server's certificate against a CA bundle. A server certificate that is itself in the bundle is also
/// accepted. This is needed for certificates from `openssl req -x509`: they are marked as CAs, and Web PKI rules
/// reject a CA as a server certificate.
#[derive(Debug)]
pub struct BundleVerifier {
    cas: Vec<Vec<u8>>,
    web_pki: Arc<WebPkiServerVerifier>,
}

impl BundleVerifier {
    /// Takes DER certificates.
    ///
    /// # Errors
    /// None of the certificates is a valid trust anchor.
    pub fn new(cas: Vec<Vec<u8>>) -> Result<Arc<Self>, VerifierBuilderError> {
        let web_pki =
            WebPkiServerVerifier::builder_with_provider(root_store(&cas).into(), provider()).build()?;
        Ok(Arc::new(Self { cas, web_pki }))
    }
}

impl ServerCertVerifier for BundleVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if !self.cas.iter().any(|ca| **ca == **leaf) {
            return self
                .web_pki
                .verify_server_cert(leaf, intermediates, name, ocsp, now);
        }
        let (_, parsed) = parse_x509_certificate(leaf).map_err(|_| CertificateError::BadEncoding)?;
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now < parsed.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > parsed.validity().not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        let usage = parsed
            .extended_key_usage()
            .map_err(|_| CertificateError::BadEncoding)?;
        if usage.is_some_and(|usage| !usage.value.server_auth && !usage.value.any) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.web_pki.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.web_pki.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.web_pki.supported_verify_schemes()
    }
}

//! TLS to servers in a cluster, always verified against the cluster's own CA.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use machinery::ApiError;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use super::credentials::Identity;
use crate::respond;

/// Configurations are cached because building one parses keys.
const MAX_CACHED: usize = 256;

type Key = (Arc<[u8]>, Option<Identity>);

#[derive(Default)]
pub(crate) struct Configs {
    cache: Mutex<BTreeMap<Key, Arc<ClientConfig>>>,
}

impl Configs {
    /// Returns the configuration for a CA bundle and a client certificate.
    ///
    /// # Errors
    /// 400 for an invalid certificate or key, 502 for an invalid CA.
    pub(crate) fn get(
        &self,
        ca: &Arc<[u8]>,
        identity: Option<&Identity>,
    ) -> Result<Arc<ClientConfig>, ApiError> {
        let key = (Arc::clone(ca), identity.cloned());
        if let Some(config) = self.cache.locked().get(&key) {
            return Ok(Arc::clone(config));
        }
        let config = Arc::new(build_config(ca, identity)?);
        let mut cache = self.cache.locked();
        if cache.len() >= MAX_CACHED {
            cache.clear();
        }
        cache.insert(key, Arc::clone(&config));
        Ok(config)
    }
}

fn build_config(ca: &[u8], identity: Option<&Identity>) -> Result<ClientConfig, ApiError> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca).flatten() {
        if let Err(error) = roots.add(certificate) {
            // One invalid certificate does not invalidate the bundle.
            tracing::debug!(%error, "skipping an invalid certificate in a cluster's CA bundle");
        }
    }
    if roots.is_empty() {
        return Err(respond::bad_gateway(
            "the cluster's CA bundle contains no certificate".to_owned(),
        ));
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| ApiError::internal(format!("cannot configure TLS: {error}")))?
        .with_root_certificates(roots);
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(identity) => {
            let invalid = |what: &str| ApiError::bad_request(format!("invalid client certificate: {what}"));
            let chain: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(&identity.certificate)
                .collect::<Result<_, _>>()
                .map_err(|_| invalid("it is not PEM"))?;
            if chain.is_empty() {
                return Err(invalid("it is not PEM"));
            }
            let key =
                PrivateKeyDer::from_pem_slice(&identity.key).map_err(|_| invalid("its key is not PEM"))?;
            builder
                .with_client_auth_cert(chain, key)
                .map_err(|error| invalid(&error.to_string()))?
        }
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

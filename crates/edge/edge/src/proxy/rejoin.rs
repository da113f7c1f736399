//! Detects that the node has joined another cluster, and drops the former cluster's tokens and users' data.
//!
//! A cluster is identified by the public keys of its CA bundle. During a CA rotation the bundle holds the old and the
//! new key, so consecutive bundles of one cluster always share a key.

use std::time::Duration;

use clock::MutexExt as _;
use mirror::NODE_PRINCIPAL;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::time::timeout;
use x509_parser::parse_x509_certificate;

use super::Proxy;
use super::identity::{AuthCache, fingerprint};
use super::stream::Phase;

/// The cache key of the fingerprints of the CA keys, one per line.
const CA_FINGERPRINTS_KEY: &str = "ca-keys";
/// The cache key prefixes of the cloud's authentication and authorization decisions.
const AUTH_KEY_PREFIXES: [&str; 4] = ["token/", "review/", "permission/", "verdict/"];
/// The CA bundle is compared at least this often.
const CA_CHECK_PERIOD: Duration = Duration::from_secs(60);

fn ca_fingerprints(pem: &str) -> Vec<String> {
    let key = |der: CertificateDer<'_>| {
        let (_, certificate) = parse_x509_certificate(&der).ok()?;
        Some(fingerprint(certificate.public_key().raw))
    };
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
    certificates.filter_map(key).collect()
}

impl Proxy {
    /// Compares the CA bundle with the stored one, and purges the former cluster's data if they share no key. The
    /// comparison runs only while the pod stream is live, so that a wrong CA file cannot make an offline node drop its
    /// data. A new mirror lacks what running pods have read, as a purged one does.
    pub(super) async fn detect_cluster_change(&self) {
        let pods = self.pod_stream();
        let (mut changes, mut is_mirror_new) = (pods.changes(), self.node_pods().is_none());
        loop {
            if pods.phase() == Phase::Live {
                if std::mem::take(&mut is_mirror_new) {
                    self.record_loss(|_| true);
                }
                let keys = ca_fingerprints(&self.cloud.ca_pem());
                let stored = self.mirror.cache_get(CA_FINGERPRINTS_KEY).unwrap_or_default();
                let stored = String::from_utf8_lossy(&stored);
                if !stored.is_empty() && !stored.lines().any(|old| keys.iter().any(|key| key == old)) {
                    self.purge_former_cluster();
                }
                self.mirror
                    .cache_put(CA_FINGERPRINTS_KEY, keys.join("\n").as_bytes());
            }
            drop(timeout(CA_CHECK_PERIOD, changes.changed()).await);
        }
    }

    /// Refetches the node's own data, as after a restore. Users' data is dropped, because refetching it needs their new
    /// tokens.
    fn purge_former_cluster(&self) {
        tracing::warn!("the cluster CA was replaced; dropping stored tokens and users' data");
        self.record_loss(|_| true);
        *self.auth_cache.locked() = AuthCache::default();
        for (key, _) in AUTH_KEY_PREFIXES
            .iter()
            .flat_map(|prefix| self.mirror.cache_entries(prefix))
        {
            self.mirror.cache_remove(&key);
        }
        self.revalidate_all();
        let streams: Vec<_> = self.streams.locked().values().cloned().collect();
        for stream in streams
            .iter()
            .filter(|stream| stream.key.principal != NODE_PRINCIPAL)
        {
            if stream.phase() != Phase::Live {
                stream.clear();
            }
        }
        for (key, namespace, name) in self.stale_cached_objects() {
            if key.principal != NODE_PRINCIPAL {
                self.remove_cached_object(&key, &namespace, &name);
            }
        }
    }
}

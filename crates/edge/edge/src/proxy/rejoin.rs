//! Detects that the node has joined another cluster, and drops the former cluster's tokens and users' data.
//!
//! A cluster is identified by the public keys of its CA bundle. During a CA rotation the bundle holds the old and the
//! new key, so consecutive bundles of one cluster always share a key.

use std::time::Duration;

use clock::MutexExt as _;
use mirror::NODE_CLASS;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::time::timeout;
use x509_parser::parse_x509_certificate;

use super::Proxy;
use super::identity::{Identities, fingerprint};
use super::stream::Phase;

/// The record with the fingerprints of the CA keys, one per line.
const CA_KEYS: &str = "ca-keys";
/// The records of the cloud's authentication and authorization decisions.
const DECISIONS: [&str; 4] = ["token/", "review/", "permission/", "verdict/"];
/// The CA bundle is compared at least this often.
const PERIOD: Duration = Duration::from_secs(60);

fn ca_keys(pem: &str) -> Vec<String> {
    let key = |der: CertificateDer<'_>| {
        let (_, certificate) = parse_x509_certificate(&der).ok()?;
        Some(fingerprint(certificate.public_key().raw))
    };
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
    certificates.filter_map(key).collect()
}

impl Proxy {
    /// Compares the CA bundle with the stored one, but only while the pod stream is live: a wrong CA file must not
    /// make an offline node drop its data.
    pub(super) async fn detect_cluster_change(&self) {
        let pods = self.pod_stream();
        let mut changes = pods.changes();
        loop {
            if pods.phase() == Phase::Live {
                let keys = ca_keys(&self.cloud.ca_pem());
                let stored = self.mirror.record(CA_KEYS).unwrap_or_default();
                let stored = String::from_utf8_lossy(&stored);
                if !stored.is_empty() && !stored.lines().any(|old| keys.iter().any(|key| key == old)) {
                    self.purge_former_cluster();
                }
                self.mirror.put_record(CA_KEYS, keys.join("\n").as_bytes());
            }
            drop(timeout(PERIOD, changes.changed()).await);
        }
    }

    /// Refetches the node's own data, as after a restore. Users' data is dropped, because refetching it needs their new
    /// tokens.
    fn purge_former_cluster(&self) {
        tracing::warn!("the cluster CA was replaced; dropping stored tokens and users' data");
        *self.identities.locked() = Identities::default();
        for (key, _) in DECISIONS.iter().flat_map(|prefix| self.mirror.records(prefix)) {
            self.mirror.remove_record(&key);
        }
        self.revalidate_all();
        let streams: Vec<_> = self.streams.locked().values().cloned().collect();
        for stream in streams.iter().filter(|stream| stream.key.class != NODE_CLASS) {
            if stream.phase() != Phase::Live {
                stream.clear();
            }
        }
        for (key, namespace, name) in self.recorded_objects() {
            if key.class != NODE_CLASS {
                self.remove_object_record(&key, &namespace, &name);
            }
        }
    }
}

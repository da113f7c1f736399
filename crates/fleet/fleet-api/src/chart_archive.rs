//! Charts without a repository: how a HelmChart refers to an archive on the hub, and how that reaches a deployer.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use crate::entry::Digest;

/// The archives of charts, by digest.
pub type Archives = BTreeMap<Digest, Arc<[u8]>>;

/// On a Helm Description: the references to its charts' archives, as comma-separated entries.
pub const CHART_ARCHIVES: &str = "apps.tombolo.io/chart-archives";
/// The size limit of an archive. With base64 it still fits in a payload.
pub const MAX_ARCHIVE_BYTES: usize = 5 << 20;

/// Clusternet's CRD accepts a `repo` without a scheme, and no agent takes that for a server.
const REPO_PREFIX: &str = "://hub/";

/// Returns `spec.repo` of a HelmChart whose archive the hub stores.
pub fn repo(archive: &Digest) -> String {
    format!("{REPO_PREFIX}{archive}")
}

/// The inverse of [`repo`].
pub fn archive_in(repo: &str) -> Option<Digest> {
    repo.strip_prefix(REPO_PREFIX)?.parse().ok()
}

/// Returns the digest of the archive that the hub stores for a HelmChart or HelmRelease.
pub fn archive_of(chart: &Value) -> Option<Digest> {
    archive_in(crate::apps::HelmChart::view(chart).spec().options().repo())
}

/// Returns the object that carries an archive in a payload.
pub fn archive_object(digest: &Digest, archive: &[u8]) -> Value {
    serde_json::json!({
        "apiVersion": crate::payloads::PAYLOADS.api_version(), "kind": "ChartArchive",
        "metadata": {"name": digest.hex()}, "data": crate::secret::encode(archive),
    })
}

/// Returns the archive in such an object, if it has this digest.
pub fn archive_from_object(object: &Value, digest: &Digest) -> Option<Vec<u8>> {
    crate::secret::decode(&object["data"]).filter(|it| Digest::from_bytes(it) == *digest)
}

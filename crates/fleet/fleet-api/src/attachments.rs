//! Attachments: content that the controllers need to render an application, and that is not delivered itself.
//!
//! An attachment is split into templates of kind Secret, which are feeds of its application. It is therefore protected
//! like a Secret, and part of each revision. There are two kinds: the directories of a Source that has one for each
//! cluster, and the archive of a chart from Git.

use serde_json::Value;

use crate::entry::Digest;
use crate::feed::Feed;

/// The start of the names of the templates that hold a Source's directories.
pub const DIRECTORIES_PREFIX: &str = "tombolo-attachment.directories-";
/// The same for a chart's archive.
pub const CHART_PREFIX: &str = "tombolo-attachment.chart-";
/// On each template of an attachment: the digest of the whole content.
pub const DIGEST: &str = "apps.tombolo.io/digest";

/// On a Description: the directory that it was rendered from. The cluster does not get the other directories' feeds.
pub const DIRECTORY: &str = "apps.tombolo.io/directory";
/// On a Helm Description: the references to its charts' archives, as comma-separated entries.
pub const CHART_ARCHIVES: &str = "apps.tombolo.io/chart-archives";
/// The value in `ManagedCluster.status.features` of an agent that fetches a chart's archive from the hub.
pub const CHART_FEATURE: &str = "chart-archives";
/// The size limit of an archive. With base64 it still fits in a payload.
pub const MAX_ARCHIVE_BYTES: usize = 5 << 20;

/// Clusternet's CRD accepts a `repo` without a scheme, and no agent takes that for a server.
const REPO_PREFIX: &str = "://hub/";

fn has_prefix(feed: &Feed, prefix: &str) -> bool {
    feed.kind == "Secret" && feed.api_version == "v1" && feed.name.starts_with(prefix)
}

pub fn is_directories(feed: &Feed) -> bool {
    has_prefix(feed, DIRECTORIES_PREFIX)
}

pub fn is_chart_archive(feed: &Feed) -> bool {
    has_prefix(feed, CHART_PREFIX)
}

pub fn is_attachment(feed: &Feed) -> bool {
    is_directories(feed) || is_chart_archive(feed)
}

/// Returns whether a Subscription has a directory for each cluster.
pub fn has_directories(subscription: &Value) -> bool {
    Feed::all_from_spec(subscription).iter().any(is_directories)
}

/// Returns a Subscription's feeds without its attachments.
pub fn delivered_feeds(subscription: &Value) -> Vec<Feed> {
    let mut feeds = Feed::all_from_spec(subscription);
    feeds.retain(|it| !is_attachment(it));
    feeds
}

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

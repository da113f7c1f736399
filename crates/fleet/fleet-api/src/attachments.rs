//! Attachments: content that the controllers need to render an application, and that is not delivered itself.
//!
//! An attachment is split into templates of kind Secret, which are feeds of its application. It is therefore protected
//! like a Secret, and part of each revision. There are two kinds: the directories of a Source that has one for each
//! cluster, and the archive of a chart from Git.
//!
//! This is the stored format, for the code that writes it. Readers use the [resolver](crate::resolver).

use crate::feed::Feed;

/// The start of the names of the templates that hold a Source's directories.
pub const DIRECTORIES_PREFIX: &str = "tombolo-attachment.directories-";
/// The same for a chart's archive.
pub const CHART_PREFIX: &str = "tombolo-attachment.chart-";
/// On each template of an attachment: the digest of the whole content.
pub const DIGEST: &str = "apps.tombolo.io/digest";

fn has_prefix(feed: &Feed, prefix: &str) -> bool {
    feed.kind == "Secret" && feed.api_version == "v1" && feed.name.starts_with(prefix)
}

pub fn is_directories(feed: &Feed) -> bool {
    has_prefix(feed, DIRECTORIES_PREFIX)
}

pub fn is_chart_archive(feed: &Feed) -> bool {
    has_prefix(feed, CHART_PREFIX)
}

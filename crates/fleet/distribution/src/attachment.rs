//! Splits an [attachment](fleet_api::attachments) into templates, and joins them again.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::attachments::{self, CHART_PREFIX, DIGEST};
use fleet_api::chart_archive::{self, Archives};
use fleet_api::entry::Digest;
use fleet_api::secret;
use machinery::meta;
use serde_json::{Value, json};

use crate::feed::Feed;

/// A template of this size still fits in the Secret of a revision.
const CHUNK_BYTES: usize = 700 << 10;
const KEY: &str = "content";

/// Returns the templates of an attachment. Their names depend on `id` and not on the content, so an edit replaces them.
pub(crate) fn split(namespace: &str, prefix: &str, id: &str, content: &[u8]) -> Vec<Value> {
    let (id, digest) = (clock::fnv1a(id.bytes()), Digest::from_bytes(content).to_string());
    let template = |(index, chunk): (usize, &[u8])| {
        json!({
            "apiVersion": "v1", "kind": "Secret", "data": {KEY: secret::encode(chunk)},
            "metadata": {"namespace": namespace, "name": format!("{prefix}{id:016x}.{index}"), "annotations": {DIGEST: digest}},
        })
    };
    content.chunks(CHUNK_BYTES).enumerate().map(template).collect()
}

/// The templates of one attachment, in order.
#[derive(Debug, Hash)]
pub(crate) struct Chunks<'a>(Vec<&'a Value>);

impl<'a> Chunks<'a> {
    /// Returns the first attachment whose templates `is_wanted` selects.
    fn find(objects: impl Iterator<Item = &'a Value>, is_wanted: impl Fn(&Value) -> bool) -> Option<Self> {
        let mut all: BTreeMap<&str, BTreeMap<usize, &Value>> = BTreeMap::new();
        for object in objects.filter(|it| is_wanted(it)) {
            let (name, index) = meta::name(object).rsplit_once('.')?;
            all.entry(name).or_default().insert(index.parse().ok()?, object);
        }
        Some(Self(all.pop_first()?.1.into_values().collect()))
    }

    pub(crate) fn of_directories(objects: impl Iterator<Item = &'a Value>) -> Option<Self> {
        Self::find(objects, |it| attachments::is_directories(&Feed::from_object(it)))
    }

    pub(crate) fn of_archive(objects: impl Iterator<Item = &'a Value>, digest: &Digest) -> Option<Self> {
        let digest = digest.to_string();
        Self::find(objects, |it| {
            meta::annotation(it, DIGEST) == Some(&digest)
                && attachments::is_chart_archive(&Feed::from_object(it))
        })
    }

    /// Returns the content, unless a template is missing or was edited.
    pub(crate) fn join(&self) -> Option<Vec<u8>> {
        let chunks: Vec<Vec<u8>> = self
            .0
            .iter()
            .map(|it| secret::bytes(it, KEY))
            .collect::<Option<_>>()?;
        let content = chunks.concat();
        let expected = meta::annotation(self.0.first()?, DIGEST)?;
        (Digest::from_bytes(&content).to_string() == expected).then_some(content)
    }
}

/// Returns the templates that store the archives of the HelmCharts among `objects`.
pub fn for_charts<'a>(
    namespace: &str,
    objects: impl Iterator<Item = &'a Value>,
    archives: &Archives,
) -> Vec<Value> {
    let (mut templates, mut seen, mut counts) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
    for chart in objects.filter(|it| Feed::from_object(it).is_chart()) {
        if let Some(digest) = chart_archive::archive_of(chart)
            && let Some(archive) = archives.get(&digest)
            && seen.insert(digest)
        {
            // Directories may have different charts of one name.
            let name = meta::namespaced_name(chart);
            let count: &mut usize = counts.entry(name.clone()).or_default();
            templates.extend(split(
                namespace,
                CHART_PREFIX,
                &format!("{name} {count}"),
                archive,
            ));
            *count += 1;
        }
    }
    templates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attachment_is_joined_whole_or_not_at_all() {
        for size in [1, CHUNK_BYTES, CHUNK_BYTES + 1] {
            let content = Vec::from_iter((0..size).map(|it| (it % 251) as u8));
            let (mut templates, digest) = (
                split("shop", CHART_PREFIX, "web", &content),
                Digest::from_bytes(&content),
            );
            templates.reverse();
            let join = |templates: &[Value]| Chunks::of_archive(templates.iter(), &digest)?.join();
            assert_eq!(join(&templates), Some(content), "{size}");
            assert_eq!(join(&templates[1..]), None, "{size}");
            templates[0]["data"][KEY] = json!("YQ==");
            assert_eq!(join(&templates), None, "{size}");
        }
    }
}

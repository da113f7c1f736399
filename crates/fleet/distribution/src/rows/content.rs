//! What a Description's spec lists.

use fleet_api::apps::Description;
use fleet_api::entry::{self, Digest, Entry};
use fleet_api::outline;
use fleet_api::payloads::Grant;
use machinery::{builtin, meta};
use serde_json::Value;

use super::{Rows, Shared, named};
use crate::dividing::replicas::CustomKinds;
use crate::feed::Feed;

/// One valid entry of `spec.raw`.
#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) feed: Feed,
    /// The digest and size of its payload, if it is a reference.
    pub(crate) payload: Option<(Digest, u64)>,
    /// Its outline, or all of it if its replicas may be at any path. A sealed object has none.
    pub(crate) object: Option<Value>,
}

impl Listed {
    fn new(entry: Entry) -> Self {
        let feed = entry.feed();
        let (payload, is_reduced) = match &entry {
            Entry::Reference(reference) => (Some((reference.digest.clone(), reference.size)), false),
            Entry::Object(object) => (None, is_covered(&feed, object)),
            Entry::Sealed(_) => (None, false),
        };
        let reduce = |it: Value| {
            if is_reduced {
                outline::to_object(&feed, outline::extract(&it))
            } else {
                it
            }
        };
        Self {
            object: entry.into_visible().map(reduce),
            feed,
            payload,
        }
    }
}

/// Returns whether an object's outline has all that the controllers read of it.
fn is_covered(feed: &Feed, object: &Value) -> bool {
    outline::covers_workload(feed)
        || builtin::schema(&meta::gvk(object)).is_some()
            && !["Job", "CronJob"].contains(&feed.kind.as_str())
            && CustomKinds::default().paths(feed, object).is_none()
}

/// The entries of a Description.
#[derive(Debug)]
pub(crate) struct Content {
    /// Sorted by name, each with its position in `spec.raw`.
    entries: Vec<(Shared<Listed>, usize)>,
    /// The length of `spec.raw`.
    pub(crate) count: usize,
    pub(crate) grant: Option<Grant>,
}

impl Content {
    pub(super) fn derive(description: &Value, rows: &mut Rows) -> Shared<Self> {
        let (archives, description) = (
            entry::archive_entries(description),
            Description::view(description),
        );
        let raw = description.spec().raw().as_slice();
        let mut entries = Vec::new();
        for (position, raw) in if description.is_helm() { &archives } else { raw }
            .iter()
            .enumerate()
        {
            let read = || Entry::read(raw).ok().map(Listed::new);
            // A sealed entry differs in each cluster, but what is kept of it does not.
            let listed = if entry::is_sealed(raw) {
                read().map(|it| rows.entries.derive(&it.feed.clone(), || it))
            } else {
                rows.entries.try_derive(raw, read)
            };
            entries.extend(listed.map(|it| (it, position)));
        }
        rows.contents.derive(&(&entries, raw.len()), || {
            let digests = entries.iter().filter_map(|it| Some(&it.0.payload.as_ref()?.0));
            let (grant, mut entries) = (Grant::new(digests), entries.clone());
            entries.sort_by(|a, b| a.0.feed.name.cmp(&b.0.feed.name));
            Self {
                entries,
                count: raw.len(),
                grant,
            }
        })
    }

    /// Returns a feed's entry and its position.
    pub(crate) fn find(&self, feed: &Feed) -> Option<(&Listed, usize)> {
        let mut candidates = named(&self.entries, |it| &it.0.feed, feed).iter();
        candidates
            .find(|it| it.0.feed.is_reported_as(feed))
            .map(|it| (&*it.0, it.1))
    }

    pub(crate) fn object(&self, feed: &Feed) -> Option<&Value> {
        self.find(feed)?.0.object.as_ref()
    }

    pub(crate) fn digests(&self) -> impl Iterator<Item = &Digest> {
        self.entries
            .iter()
            .filter_map(|it| Some(&it.0.payload.as_ref()?.0))
    }
}

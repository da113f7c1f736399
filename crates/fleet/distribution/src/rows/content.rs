//! What a Description's spec lists.

use fleet_api::apps::Description;
use fleet_api::entry::{self, Digest, Entry};
use fleet_api::index::{self, Index};
use fleet_api::outline;
use fleet_api::payloads::Grant;
use machinery::{builtin, meta};
use serde_json::Value;

use super::interner::Interner;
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
    /// The number of entries.
    pub(crate) count: usize,
    pub(crate) grant: Option<Grant>,
    /// The reference to its index.
    index: Option<Shared<Listed>>,
    /// Whether that index is unknown, so that only the cluster's own entries are listed.
    pub(crate) is_partial: bool,
}

/// Reads the valid ones of some entries, each with its position.
fn read_all<'a>(
    all: impl Iterator<Item = (usize, &'a Value)>,
    known: &mut Interner<Listed>,
) -> Vec<(Shared<Listed>, usize)> {
    let listed = all.filter_map(|(position, raw)| {
        let read = || Entry::read(raw).ok().map(Listed::new);
        // A sealed entry differs in each cluster, but what is kept of it does not.
        let listed = if entry::is_sealed(raw) {
            read().map(|it| known.derive(&it.feed.clone(), || it))
        } else {
            known.try_derive(raw, read)
        };
        Some((listed?, position))
    });
    listed.collect()
}

impl Content {
    pub(super) fn derive(description: &Value, index: Option<&Index>, rows: &mut Rows) -> Shared<Self> {
        let (archives, view) = (
            entry::archive_entries(description),
            Description::view(description),
        );
        let raw = view.spec().raw().as_slice();
        let reference = index::reference(description).map(|it| {
            rows.entries
                .derive(&it.digest.clone(), || Listed::new(Entry::Reference(it)))
        });
        let own = if view.is_helm() { &archives } else { raw }.iter().enumerate();
        let own = read_all(own.skip(usize::from(reference.is_some())), &mut rows.entries);
        let is_partial = reference.is_some() && index.is_none();
        rows.contents
            .derive(&(&own, raw.len(), &reference, is_partial), || {
                let (count, mut entries) = match index.map(|it| it.entries(description)) {
                    Some(all) => (all.len(), read_all(all.into_iter(), &mut rows.entries)),
                    None => (raw.len(), own.clone()),
                };
                let digests = entries.iter().filter_map(|it| Some(&it.0.payload.as_ref()?.0));
                let grant = Grant::new(digests).filter(|_| !is_partial);
                entries.sort_by(|a, b| a.0.feed.name.cmp(&b.0.feed.name));
                Self {
                    entries,
                    count,
                    grant,
                    index: reference.clone(),
                    is_partial,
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
        let all = self.entries.iter().map(|it| &it.0).chain(&self.index);
        all.filter_map(|it| Some(&it.payload.as_ref()?.0))
    }
}

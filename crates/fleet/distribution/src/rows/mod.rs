//! Rows: what the controllers keep of each Base and Description, as small typed values.
//!
//! A row is derived once for each change of its object. Equal parts of rows are one allocation, so an application's
//! clusters share nearly everything, and a summary computes once for each distinct state, not for each cluster.

mod base;
mod content;
mod description;
mod interner;

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::entry::Digest;
use serde_json::Value;

pub use self::base::{BaseRow, feed_list_id};
pub(crate) use self::content::Content;
pub use self::description::DescriptionRow;
pub(crate) use self::description::{DescriptionState, ObjectRow};
use self::interner::Interner;
pub(crate) use self::interner::Shared;
use crate::feed::Feed;

/// Derives rows, and knows their shared parts for as long as a row has them.
#[derive(Debug, Default)]
pub struct Rows {
    entries: Interner<content::Listed>,
    contents: Interner<Content>,
    objects: Interner<ObjectRow>,
    states: Interner<DescriptionState>,
    feed_lists: Interner<base::FeedList>,
    /// The feed lists by the kind, namespace and name of each of their feeds.
    lists_by_feed: BTreeMap<[String; 3], BTreeSet<u64>>,
}

impl Rows {
    /// `index` is the one that the Description names, if that is known.
    pub fn description(
        &mut self,
        description: &Value,
        index: Option<&fleet_api::index::Index>,
    ) -> DescriptionRow {
        DescriptionRow::derive(description, index, self)
    }

    pub fn base(&mut self, base: &Value) -> BaseRow {
        BaseRow::derive(base, self)
    }

    /// Returns the payloads that any row references, with their sizes.
    pub fn payloads(&self) -> BTreeMap<Digest, u64> {
        self.entries.live().filter_map(|it| it.payload.clone()).collect()
    }

    /// Returns the [IDs](feed_list_id) of the Bases' feed lists that name a template. Some may no longer be in use.
    pub fn lists_with(&self, kind: &str, namespace: &str, name: &str) -> impl Iterator<Item = u64> + use<'_> {
        let found = self
            .lists_by_feed
            .get(&[kind, namespace, name].map(str::to_owned));
        found.into_iter().flatten().copied()
    }
}

/// Returns the items of a list that is sorted by the names of their feeds, and that have this feed's name.
fn named<'a, T>(sorted: &'a [T], feed_of: impl Fn(&T) -> &Feed, feed: &Feed) -> &'a [T] {
    let rest = &sorted[sorted.partition_point(|it| feed_of(it).name < feed.name)..];
    &rest[..rest.iter().take_while(|it| feed_of(it).name == feed.name).count()]
}

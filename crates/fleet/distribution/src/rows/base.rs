//! The row of a Base.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use fleet_api::apps::Base;
use fleet_api::base_state::BaseState;
use fleet_api::cause::Message;
use fleet_api::labels;
use machinery::meta;
use serde_json::Value;

use super::{Rows, Shared, named};
use crate::feed::Feed;
use crate::status;

/// A Base's feeds, sorted by name.
#[derive(Debug)]
pub(super) struct FeedList {
    id: u64,
    feeds: Vec<Feed>,
}

/// Returns an ID that the Bases with equal feeds share. Two lists may have the same.
pub fn feed_list_id(base: &Value) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(Base::view(base).spec().feeds().as_slice())
}

/// What summaries and templates need of a Base.
#[derive(Debug)]
pub struct BaseRow {
    pub namespace: Box<str>,
    pub name: Box<str>,
    /// The name of its cluster, or else its namespace.
    pub cluster: Box<str>,
    pub(crate) uid: Box<str>,
    pub subscription_uid: Option<Box<str>>,
    /// Why its Descriptions are not updated.
    pub(crate) blocked: Option<Box<Message>>,
    /// What its Rollout waits for.
    pub(crate) waiting_for: Option<Box<str>>,
    /// Names the finalizers of others.
    pub(crate) finalizers: Option<Box<str>>,
    feeds: Shared<FeedList>,
}

impl BaseRow {
    /// Derives a row that shares nothing.
    pub fn new(base: &Value) -> Self {
        Rows::default().base(base)
    }

    pub(super) fn derive(base: &Value, rows: &mut Rows) -> Self {
        let (known, mut is_new) = (rows.feed_lists.len(), false);
        let feeds = rows
            .feed_lists
            .derive(Base::view(base).spec().feeds().as_slice(), || {
                let mut feeds = Feed::all_from_spec(base);
                feeds.sort_by(|a, b| a.name.cmp(&b.name));
                is_new = true;
                FeedList {
                    id: feed_list_id(base),
                    feeds,
                }
            });
        if rows.feed_lists.len() < known {
            rows.lists_by_feed.clear();
            Vec::from_iter(rows.feed_lists.live())
                .iter()
                .for_each(|it| rows.index(it));
        } else if is_new {
            rows.index(&feeds);
        }
        Self {
            namespace: meta::namespace(base).into(),
            name: meta::name(base).into(),
            cluster: meta::label(base, labels::CLUSTER_NAME)
                .unwrap_or(meta::namespace(base))
                .into(),
            uid: meta::uid(base).into(),
            subscription_uid: meta::label(base, labels::SUBSCRIPTION_UID).map(Box::from),
            blocked: BaseState::of(base).blocked_message().map(Box::new),
            waiting_for: BaseState::of(base).waiting_for().map(Box::from),
            finalizers: status::foreign_finalizers(base).map(Box::from),
            feeds,
        }
    }

    pub(crate) fn has_feed(&self, feed: &Feed) -> bool {
        named(&self.feeds.feeds, |it| it, feed)
            .iter()
            .any(|it| it.is_same(feed))
    }
}

impl Rows {
    fn index(&mut self, list: &FeedList) {
        for feed in &list.feeds {
            let key = [&feed.kind, &feed.namespace, &feed.name].map(String::clone);
            self.lists_by_feed.entry(key).or_default().insert(list.id);
        }
    }
}

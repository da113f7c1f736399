//! Revisions: the history of a Subscription.
//!
//! A revision has a record ([`fleet_api::revisions`]), the [`Content`] as it was written, which an undo restores, and the
//! [`Version`] that clusters get, which a Rollout assigns. Content and version are stored as pieces, and share them with
//! each other and with other revisions. [`record`] plans the controllers' writes. Without those, a command stores a
//! revision in [one Secret](standalone), as earlier releases did.

mod changes;
mod content;
pub mod pin;
pub mod record;
pub mod standalone;
pub mod version;

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::revisions::{Origin, RevisionSpec};
use jiff::Timestamp;
use machinery::meta;
use serde_json::Value;

pub use self::changes::{ObjectChange, changes};
pub use self::content::{Content, delivered, normalize};
use self::version::{LoadError, Version};

/// How many revisions are kept, besides those that a Rollout refers to.
pub const MAX_REVISIONS: usize = 10;
/// How many changes a record lists.
const MAX_CHANGES: usize = 200;

/// Looks up a Secret of the reserved namespace by name.
pub type Secrets<'a> = &'a dyn Fn(&str) -> Option<Arc<Value>>;

/// A revision in a history.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    pub spec: RevisionSpec,
    /// The SubscriptionRevision or the [standalone] Secret that it was read from.
    pub object: Arc<Value>,
}

impl Entry {
    fn from_record(record: &Arc<Value>) -> Option<Self> {
        let spec = serde::Deserialize::deserialize(&record["spec"]).ok()?;
        let object = Arc::clone(record);
        Some(Self { spec, object })
    }

    pub fn is_standalone(&self) -> bool {
        standalone::is_revision(&self.object)
    }

    /// Whether an undo to either revision writes the same.
    pub fn has_content_of(&self, other: &Self) -> bool {
        !self.spec.content.is_empty() && self.spec.content == other.spec.content
    }
}

/// Returns a Subscription's history, oldest first, from its SubscriptionRevisions and standalone Secrets.
pub fn history(records: &[Arc<Value>], secrets: &[Arc<Value>]) -> Vec<Entry> {
    let by_number = |it: Entry| (it.spec.number, it);
    let mut all = BTreeMap::from_iter(records.iter().filter_map(Entry::from_record).map(by_number));
    let oldest = all.values().next().map(|it| it.spec.clone());
    // An older command does not see the records, and counts on its own.
    let is_duplicate = |it: &Entry| {
        (oldest.iter()).any(|oldest| it.spec.number < oldest.number && it.spec.created_at > oldest.created_at)
    };
    for entry in secrets.iter().filter_map(standalone::entry) {
        if !is_duplicate(&entry) {
            all.entry(entry.spec.number).or_insert(entry);
        }
    }
    all.into_values().collect()
}

/// A revision's content and, if that can be delivered, its version.
#[derive(Debug, Clone, PartialEq)]
pub struct Snapshot {
    pub content: Content,
    pub version: Option<Version>,
}

impl Snapshot {
    /// Loads what a record refers to. The version is left out if its Secrets are gone.
    ///
    /// # Errors
    /// A piece of the content is missing or does not match its digest.
    pub fn load(spec: &RevisionSpec, subscription: &Value, secrets: Secrets<'_>) -> Result<Self, LoadError> {
        let version = (spec.version.as_ref()).and_then(|it| Version::load(it, subscription, secrets).ok());
        let mut content = Content::load(&spec.content, subscription, version.as_ref(), secrets)?;
        let charts = version
            .iter()
            .flat_map(Version::templates)
            .filter(|it| it.0.is_chart());
        content.resolved = charts.map(|(feed, chart)| pin::resolution(feed, chart)).collect();
        Ok(Self { content, version })
    }

    /// Describes how this differs from `before`, or returns `None` if it is the same revision.
    fn changes_since(&self, before: &Self) -> Option<Vec<String>> {
        let written = changes(&before.content.completed(&self.content), &self.content);
        let mut all = Vec::from_iter(written.iter().map(ObjectChange::summary));
        if let Some((old, new)) = before.version.as_ref().zip(self.version.as_ref()) {
            all.extend(changes::indirect(old, new, &written));
        }
        (!all.is_empty() || before.content.feeds != self.content.feeds).then_some(all)
    }
}

/// Returns the revision that follows `newest`, whose content is given unless it is lost, or `None` if nothing has changed.
/// The hashes are left to whoever stores it.
pub fn next(
    subscription: &Value,
    newest: Option<(&RevisionSpec, Option<&Snapshot>)>,
    current: &Snapshot,
    origin: &Origin,
    now: Timestamp,
) -> Option<RevisionSpec> {
    let changed = match newest.and_then(|it| it.1) {
        Some(before) => current.changes_since(before)?,
        None => Vec::from_iter(
            changes(&Content::default(), &current.content)
                .iter()
                .map(ObjectChange::summary),
        ),
    };
    let number = newest.map_or(1, |it| it.0.number.saturating_add(1));
    Some(new_spec(subscription, number, changed, origin, now))
}

fn new_spec(
    subscription: &Value,
    number: u64,
    mut changes: Vec<String>,
    origin: &Origin,
    now: Timestamp,
) -> RevisionSpec {
    if changes.len() > MAX_CHANGES {
        abbreviate(&mut changes, MAX_CHANGES);
    }
    let Origin {
        author,
        restored,
        commit,
        commit_id,
        commits,
        remotes,
    } = origin.clone();
    RevisionSpec {
        subscription: meta::name(subscription).to_owned(),
        number,
        created_at: machinery::conditions::time(now),
        content: String::new(),
        version: None,
        author,
        restored,
        commit,
        commit_id,
        commits,
        remotes,
        changes,
    }
}

/// Puts the changes that name images first, and replaces those beyond `limit` lines with their count.
pub fn abbreviate(changes: &mut Vec<String>, limit: usize) {
    changes.sort_by_key(|it| !it.ends_with(')'));
    if changes.len() > limit {
        let count = |it: &String| {
            it.strip_suffix(" more")
                .and_then(|it| it.parse().ok())
                .unwrap_or(1)
        };
        let more: usize = changes.split_off(limit - 1).iter().map(count).sum();
        changes.push(format!("{more} more"));
    }
}

#[cfg(test)]
mod tests;

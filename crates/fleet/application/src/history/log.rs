//! Lists a Subscription's revisions, and what each one changed.

use distribution::revision::{Content, ObjectChange, changes};
use fleet_api::revisions::RevisionSpec;
use fleet_client::Hub;
use serde_json::Value;

use super::HistoryError;
use super::store::{content, history};
use crate::Error;

/// Returns a Subscription's revisions, oldest first.
///
/// # Errors
/// Returns an [`Error`] if the history cannot be read.
pub async fn revision_log(hub: &Hub, subscription: &Value) -> Result<Vec<RevisionSpec>, Error> {
    let (all, mut log) = (history(hub, subscription).await?, Vec::new());
    for (index, entry) in all.iter().enumerate() {
        let mut spec = entry.spec.clone();
        if entry.is_standalone() {
            let before = match all[..index].last() {
                Some(before) => content(hub, subscription, before).await.unwrap_or_default(),
                None => Content::default(),
            };
            let changed = compare(&before, &content(hub, subscription, entry).await?);
            spec.changes = changed.iter().map(ObjectChange::summary).collect();
        }
        log.push(spec);
    }
    Ok(log)
}

/// Reads a Subscription's revisions from `oldest` on, newest first.
pub(crate) async fn contents_since(
    hub: &Hub,
    subscription: &Value,
    oldest: u64,
) -> Result<Vec<Content>, Error> {
    // A Source's ServiceAccount may not read revisions.
    if let Some(informers) = hub.informers() {
        return Ok(informers.contents_since(subscription, oldest));
    }
    let mut all = Vec::new();
    for entry in history(hub, subscription)
        .await?
        .iter()
        .rev()
        .take_while(|it| it.spec.number >= oldest)
    {
        all.push(content(hub, subscription, entry).await?);
    }
    Ok(all)
}

/// Overrides that only the earlier revision has recorded are not taken for removed.
fn compare(before: &Content, after: &Content) -> Vec<ObjectChange> {
    changes(before, &after.completed(before))
}

/// Compares a revision with the one before it. The oldest one that is kept adds everything.
///
/// # Errors
/// Returns an [`Error`] if the history lacks the revision, or the user may not read its content.
pub async fn revision_changes(
    hub: &Hub,
    subscription: &Value,
    number: u64,
) -> Result<Vec<ObjectChange>, Error> {
    let all = history(hub, subscription).await?;
    let index = all.iter().position(|it| it.spec.number == number);
    let index = index.ok_or(HistoryError::NoRevision(number))?;
    let before = match all[..index].last() {
        Some(before) => content(hub, subscription, before).await?,
        None => Content::default(),
    };
    Ok(compare(&before, &content(hub, subscription, &all[index]).await?))
}

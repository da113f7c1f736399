//! Chooses the revision to roll back to, and previews or performs the rollback.

use distribution::revision::{Content, Entry, ObjectChange, changes, pin};
use fleet_api::change_set::held_by;
use fleet_api::revisions::Name;
use fleet_client::{Hub, SubscriptionName};
use machinery::meta;
use serde_json::Value;

use super::HistoryError;
use super::content::read_content;
use super::rollback::{Rollback, undo_hold};
use super::store::{content, history};
use crate::preview::Preview;
use crate::{Error, Observer};

/// Returns the revision that [`undo`] would restore, unless the current state is itself the result of a rollback.
///
/// # Errors
/// Returns an [`Error`] if the history or the templates cannot be read.
pub async fn undo_target(hub: &Hub, subscription: &Value) -> Result<Option<u64>, Error> {
    let all = history(hub, subscription).await?;
    let Some(newest) = all.last() else {
        return Ok(None);
    };
    let live = read_content(hub, &hub.discover().await?, subscription).await?;
    let target = previous(hub, &all, subscription, &live)
        .await?
        .map(|it| it.spec.number);
    let is_rollback = held_by(subscription).is_none()
        && newest.spec.restored.is_some()
        && target != Some(newest.spec.number);
    Ok(target.filter(|_| !is_rollback))
}

/// Returns the revision that resumes an interrupted undo, or reverts any other interrupted command.
fn before_interruption<'a>(all: &'a [Entry], subscription: &Value) -> Option<&'a Entry> {
    let hold = held_by(subscription)?;
    let resumed = all
        .iter()
        .find(|it| undo_hold(subscription, it.spec.number) == hold);
    resumed.or(all.last())
}

/// Returns the revision that an undo restores by default: the newest one that differs from the `live` content.
async fn previous<'a>(
    hub: &Hub,
    all: &'a [Entry],
    subscription: &Value,
    live: &Content,
) -> Result<Option<&'a Entry>, Error> {
    if let Some(entry) = before_interruption(all, subscription) {
        return Ok(Some(entry));
    }
    for entry in all.iter().rev() {
        if !content(hub, subscription, entry).await?.matches(live) {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

/// Predicts what [`undo`] to a revision does.
///
/// # Errors
/// Returns an [`Error`] if there is no such revision or the hub cannot be read.
pub async fn preview_undo(hub: &Hub, subscription: &Value, number: u64) -> Result<Preview, Error> {
    let all = history(hub, subscription).await?;
    let target = all.iter().find(|it| it.spec.number == number);
    let target = target.ok_or(HistoryError::NoRevision(number))?;
    let live = read_content(hub, &hub.discover().await?, subscription).await?;
    let content = content_to_restore(hub, subscription, target, &live).await?;
    Preview::between(hub, subscription, &live, &content).await
}

/// A finished rollback.
#[derive(Debug, Clone, PartialEq)]
pub struct Undone {
    /// The revision that was restored.
    pub revision: Name,
    pub changes: Vec<ObjectChange>,
}

/// Restores the templates, overrides and feeds of a revision as a new revision. The default is the revision before the
/// current state. The observer is asked first if the rollback would delete data.
///
/// # Errors
/// Returns an [`Error`] if there is no such revision, the observer declines, or the hub rejects a write.
pub async fn undo(
    hub: &Hub,
    subscription: &Value,
    to: Option<u64>,
    observer: &mut dyn Observer,
) -> Result<Undone, Error> {
    let all = history(hub, subscription).await?;
    let (Some(oldest), Some(newest)) = (all.first(), all.last()) else {
        return Err(HistoryError::empty(subscription).into());
    };
    let discovery = hub.discover().await?;
    let live = read_content(hub, &discovery, subscription).await?;
    let target = match to {
        Some(number) => all.iter().find(|it| it.spec.number == number),
        None => previous(hub, &all, subscription, &live).await?,
    };
    let target = target.ok_or_else(|| HistoryError::NoTarget {
        subscription: meta::namespaced_name(subscription),
        number: to,
        oldest: oldest.spec.number,
        newest: newest.spec.number,
    })?;
    let content = content_to_restore(hub, subscription, target, &live).await?;
    for (before, it) in all
        .iter()
        .zip(&all[1..])
        .filter(|it| it.1.spec.number > target.spec.number)
    {
        if it.has_content_of(before) && !it.spec.changes.is_empty() {
            hub.warn(&format!(
                "{} {}, which a rollback does not revert",
                it.spec.name(),
                it.spec.changes.join(", ")
            ));
        }
    }
    let rollback = Rollback {
        hub: &hub.for_application(&SubscriptionName::of(subscription)),
        discovery: &discovery,
        subscription,
        live: &live,
        content: &content,
    };
    let after = rollback.run(&target.spec, observer).await?;
    Ok(Undone {
        revision: target.spec.name(),
        changes: changes(&live, &read_content(hub, &discovery, &after).await?),
    })
}

async fn content_to_restore(
    hub: &Hub,
    subscription: &Value,
    target: &Entry,
    live: &Content,
) -> Result<Content, Error> {
    let recorded = content(hub, subscription, target).await?;
    let mut content = recorded.completed(live);
    for kept in content.objects().filter(|it| recorded.find(it).is_none()) {
        let kept = fleet_api::feed::Feed::from_object(kept);
        hub.warn(&format!(
            "revision {} was stored without overrides such as {kept}: it stays as it is",
            target.spec.number
        ));
    }
    pin::pin(&mut content, live);
    Ok(content)
}

#[cfg(test)]
mod tests {
    use fleet_api::revisions::RevisionSpec;
    use serde_json::json;

    use super::*;

    #[test]
    fn an_undo_resumes_an_interrupted_undo_and_reverts_an_interrupted_apply() {
        let all = [1, 2, 3].map(|number| Entry {
            spec: RevisionSpec {
                number,
                ..RevisionSpec::default()
            },
            object: Value::Null.into(),
        });
        let mut subscription = json!({"metadata": {"uid": "u"}});
        assert_eq!(before_interruption(&all, &subscription), None);
        for (hold, expected) in [(undo_hold(&subscription, 1), 1), ("apply-0".into(), 3)] {
            let set = hold.change_set("u");
            meta::set_annotation(&mut subscription, fleet_api::annotations::CHANGE_SET, &set);
            assert_eq!(
                before_interruption(&all, &subscription).unwrap().spec.number,
                expected
            );
        }
    }
}

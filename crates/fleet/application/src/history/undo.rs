//! Chooses the revision to roll back to, and previews or performs the rollback.

use fleet_api::change_set::held_by;
use fleet_client::{Hub, SubscriptionName};
use machinery::meta;
use runtime::Chain;
use serde_json::{Value, json};

use super::HistoryError;
use super::content::read_content;
use super::log::{ObjectChange, changes};
use super::pin::{pin, resolutions};
use super::record::current_user;
use super::rollback::{Rollback, undo_command};
use super::store::{AUTHOR, RESOLVED, RESTORED, Revision, append, revisions};
use crate::preview::Preview;
use crate::{Error, Observer};

/// Whether a rollback is worth suggesting: there is a revision before the current state, and that state is not itself
/// the result of a rollback, which another one would revert.
///
/// # Errors
/// Returns an [`Error`] if the history or the templates cannot be read.
pub async fn can_undo(hub: &Hub, subscription: &Value) -> Result<bool, Error> {
    Ok(match &revisions(hub, subscription).await?[..] {
        [] => false,
        [_, .., newest] if newest.restored().is_none() => true,
        [.., newest] => !newest.matches(&read_content(hub, &hub.discover().await?, subscription).await?),
    })
}

/// Returns the revision that [`undo`] would restore, unless the current state is itself the result of a rollback.
///
/// # Errors
/// Returns an [`Error`] if the history or the templates cannot be read.
pub async fn undo_target(hub: &Hub, subscription: &Value) -> Result<Option<u64>, Error> {
    let all = revisions(hub, subscription).await?;
    let Some(newest) = all.last() else {
        return Ok(None);
    };
    let live_content = read_content(hub, &hub.discover().await?, subscription).await?;
    let is_rollback =
        held_by(subscription).is_none() && newest.restored().is_some() && newest.matches(&live_content);
    Ok(previous(&all, subscription, &live_content)
        .filter(|_| !is_rollback)
        .map(|it| it.number))
}

/// Returns the revision that an undo restores by default. An interrupted undo is resumed, and any other interrupted
/// command is reverted.
fn previous<'a>(all: &'a [Revision], subscription: &Value, live_content: &Value) -> Option<&'a Revision> {
    let Some(command) = held_by(subscription) else {
        return all.iter().rev().find(|it| !it.matches(live_content));
    };
    let resumed = all
        .iter()
        .find(|it| undo_command(subscription, it.number) == command);
    resumed.or(all.last())
}

/// Predicts what [`undo`] to a revision does.
///
/// # Errors
/// Returns an [`Error`] if there is no such revision or the hub cannot be read.
pub async fn preview_undo(hub: &Hub, subscription: &Value, number: u64) -> Result<Preview, Error> {
    let all = revisions(hub, subscription).await?;
    let target = all.iter().find(|it| it.number == number);
    let target = target.ok_or(HistoryError::NoRevision(number))?;
    let live_content = read_content(hub, &hub.discover().await?, subscription).await?;
    let content = content_to_restore(hub, subscription, target, &live_content).await?;
    Preview::between(hub, subscription, &live_content, &content).await
}

/// A finished rollback.
#[derive(Debug, Clone, PartialEq)]
pub struct Undone {
    /// The revision that was restored.
    pub number: u64,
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
    let mut all = revisions(hub, subscription).await?;
    let (Some(oldest), Some(newest)) = (all.first(), all.last()) else {
        return Err(HistoryError::empty(subscription).into());
    };
    let discovery = hub.discover().await?;
    let live_content = read_content(hub, &discovery, subscription).await?;
    let target = match to {
        Some(number) => all.iter().find(|it| it.number == number),
        None => previous(&all, subscription, &live_content),
    };
    let target = target.ok_or_else(|| HistoryError::NoTarget {
        subscription: meta::namespaced_name(subscription),
        number: to,
        oldest: oldest.number,
        newest: newest.number,
    })?;
    let number = target.number;
    let content = content_to_restore(hub, subscription, target, &live_content).await?;
    let rollback = Rollback {
        hub: &hub.for_application(&SubscriptionName::of(subscription)),
        discovery: &discovery,
        subscription,
        live_content: &live_content,
        content: &content,
    };
    let after = rollback.run(number, observer, &mut all).await?;
    let restored = read_content(hub, &discovery, &after).await?;
    let author = current_user(hub).await;
    if let Err(error) = append(
        hub,
        subscription,
        &restored,
        &[(RESTORED, Some(&number.to_string())), (AUTHOR, author.as_deref())],
        &mut all,
    )
    .await
    {
        hub.warn(&format!(
            "the rollback is not recorded in the history: {}",
            Chain(&error)
        ));
    }
    Ok(Undone {
        number,
        changes: changes(&live_content, &restored),
    })
}

async fn content_to_restore(
    hub: &Hub,
    subscription: &Value,
    target: &Revision,
    live_content: &Value,
) -> Result<Value, Error> {
    let (number, mut content) = (target.number, target.content()?);
    if !content["overrides"].is_array() {
        if live_content["overrides"] != json!([]) {
            hub.warn(&format!(
                "revision {number} was stored without overrides: they stay as they are"
            ));
        }
        content = json!({"feeds": content["feeds"], "templates": content["templates"], "overrides": live_content["overrides"]});
    }
    let recorded = meta::annotation(&target.secret, RESOLVED).and_then(|it| serde_json::from_str(it).ok());
    pin(
        &mut content,
        &recorded.unwrap_or_default(),
        live_content,
        &resolutions(hub, subscription).await?,
    );
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::store::{KEY, encode};

    #[test]
    fn an_undo_resumes_an_interrupted_undo_and_reverts_an_interrupted_apply() {
        let content = |n: u64| json!({"feeds": [], "templates": [], "overrides": [n]});
        let revision = |number| Revision {
            number,
            secret: json!({"data": {KEY: encode(&content(number))}}),
        };
        let all = [1, 2, 3].map(revision);
        let mut subscription = json!({"metadata": {"uid": "u"}});
        assert_eq!(previous(&all, &subscription, &content(3)).unwrap().number, 2);
        for (command, live_content, expected) in
            [(undo_command(&subscription, 1), 9, 1), ("apply-0".into(), 3, 3)]
        {
            let set = fleet_api::change_set::hold(&command, "u");
            meta::set_annotation(&mut subscription, fleet_api::annotations::CHANGE_SET, &set);
            assert_eq!(
                previous(&all, &subscription, &content(live_content))
                    .unwrap()
                    .number,
                expected
            );
        }
    }
}

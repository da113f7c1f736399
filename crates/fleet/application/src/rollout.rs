//! Finds a Rollout, and approves, pauses, resumes, undoes or retries it.

use std::sync::Arc;

use fleet_api::annotations::{APPROVE, RETRY, UNDO};
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::rollouts::{OnFailure, ROLLOUTS, Rollout, RolloutPhase};
use fleet_api::sources::{SOURCES, SYNCED};
use fleet_client::{Hub, sanitize};
use k8s_client::{ListOptions, Patch};
use machinery::conditions::condition;
use machinery::meta;
use serde_json::{Value, json};

use crate::history::{self, Undone};
use crate::{Error, ErrorKind, Observer};

/// How a field that is not set is shown.
pub const UNSET: &str = "-";

/// An action that a user requests on a Rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RolloutOperation {
    /// Stop updating further clusters.
    Pause,
    /// Continue after a pause.
    Resume,
    /// Roll back to the previous version, or to this revision of a Subscription's history.
    Undo(Option<u64>),
    /// Roll out the failed version again.
    Retry,
}

/// What a [`RolloutOperation`] did.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// The Rollout `name` was patched. `verb` is the action in the past tense.
    Sent { name: String, verb: &'static str },
    /// The Subscription `name`, which has no Rollout, was rolled back to a revision.
    Restored { name: String, undone: Undone },
}

/// A version that was approved for a wave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Approval {
    /// The name of the Rollout.
    pub name: String,
    /// Such as `revision 7 (main@1a2b3c4d)`.
    pub revision: String,
    /// The short form of the version.
    pub version: String,
    pub wave: String,
}

/// Why a Rollout is not found, or an action does not apply to it.
#[derive(Debug, thiserror::Error)]
pub enum RolloutError {
    #[error("Rollout or Subscription {name} not found")]
    NotFound { name: String },
    #[error("Subscription {subscription} has no Rollout: `tombolo status {subscription}` shows its state")]
    NoRollout { subscription: String },
    #[error("Rollout {name}: a Rollout goes back only to its previous version")]
    NoRevisions { name: String },
    #[error("Rollout {name}: no version has been rolled out yet")]
    NoVersion { name: String },
    #[error("Rollout {name}: there is no earlier version to roll back to")]
    NoEarlierVersion { name: String },
    #[error("Rollout {name}: it is already rolling back or rolled back")]
    AlreadyUndone { name: String },
    #[error("Rollout {name}: its current version has not failed")]
    NotFailed { name: String },
    #[error("Rollout {name}: no wave is waiting for approval ({progress})")]
    NoWaitingWave { name: String, progress: String },
    #[error("Rollout {name} is at version {version}, not {expected:?}; nothing was approved")]
    OtherVersion {
        name: String,
        version: String,
        expected: String,
    },
}

impl RolloutError {
    pub(crate) fn kind(&self) -> ErrorKind {
        match self {
            Self::NotFound { .. }
            | Self::NoRollout { .. }
            | Self::NoRevisions { .. }
            | Self::NoVersion { .. }
            | Self::NoEarlierVersion { .. }
            | Self::AlreadyUndone { .. }
            | Self::NotFailed { .. }
            | Self::NoWaitingWave { .. } => ErrorKind::Missing,
            Self::OtherVersion { .. } => ErrorKind::Failed,
        }
    }
}

/// Performs an action on a Rollout, or rolls back a Subscription that has none.
///
/// # Errors
/// Returns an [`Error`] if it does not exist, the action does not apply in its state, or the observer declines.
pub async fn perform(
    hub: &Hub,
    name: &str,
    action: RolloutOperation,
    observer: &mut dyn Observer,
) -> Result<Outcome, Error> {
    let rollout = match (find(hub, name).await?, action) {
        (Resolved::Subscription(subscription), RolloutOperation::Undo(to)) => {
            let undone = history::undo(hub, &subscription, to, observer).await?;
            let name = meta::name(&subscription).to_owned();
            return Ok(Outcome::Restored { name, undone });
        }
        (found, _) => found.rollout()?,
    };
    let verb = action.send(hub, &rollout).await?;
    let name = meta::name(&rollout).to_owned();
    Ok(Outcome::Sent { name, verb })
}

/// Approves a Rollout's target version for the wave that is waiting. `version` is a prefix of the expected version.
///
/// # Errors
/// Returns an [`Error`] if no wave is waiting, the target is another version, or the user may not approve.
pub async fn approve(hub: &Hub, name: &str, version: Option<&str>) -> Result<Approval, Error> {
    let rollout = find(hub, name).await?.rollout()?;
    let (name, target) = (
        meta::name(&rollout),
        Rollout::view(&rollout).status().target_version().unwrap_or(UNSET),
    );
    let short = fleet_api::rollouts::short_version(target);
    if let Some(other) = version.filter(|it| it.len() < short.len() || !target.starts_with(it)) {
        let (version, expected) = (short.to_owned(), other.to_owned());
        return Err(RolloutError::OtherVersion {
            name: name.to_owned(),
            version,
            expected,
        }
        .into());
    }
    let wave = Rollout::view(&rollout)
        .unapproved_wave()
        .ok_or_else(|| RolloutError::NoWaitingWave {
            name: name.to_owned(),
            progress: summary(&rollout),
        })?;
    if let Some(warning) = approval_warning(hub, &rollout).await {
        hub.warn(&warning);
    }
    let patch = json!({"metadata": {"annotations": {APPROVE: format!("{target}/{wave}")}}});
    let patched = hub
        .client
        .patch(
            &ROLLOUTS,
            Some(meta::namespace(&rollout)),
            name,
            None,
            Patch::Merge,
            &patch,
        )
        .await;
    patched.map_err(Error::hub(format!("cannot approve Rollout {name}")))?;
    Ok(Approval {
        name: name.to_owned(),
        revision: Rollout::view(&rollout).status().title_of(target),
        version: short.to_owned(),
        wave: wave.to_owned(),
    })
}

/// Returns a warning if the repository has moved on from the version that waits for approval, as after a force-push.
pub async fn approval_warning(hub: &Hub, rollout: &Value) -> Option<String> {
    let (namespace, name) = (
        meta::namespace(rollout),
        Rollout::view(rollout).spec().subscription(),
    );
    let source = hub.client.get(&SOURCES, Some(namespace), name).await.ok()?;
    let synced = condition(&source, SYNCED).filter(|it| it["status"] == "False")?;
    Some(format!(
        "this version may no longer be what the repository has, because Source {namespace}/{name} is not synced: {}",
        sanitize(machinery::json::text(&synced["message"]))
    ))
}

impl RolloutOperation {
    /// Whether the action applies to a Rollout in this state.
    pub fn applies_to(self, rollout: &Value) -> bool {
        action_patch(rollout, self).is_ok()
    }

    /// Patches a Rollout, and returns the action as a past-tense verb.
    ///
    /// # Errors
    /// Returns an [`Error`] if the action does not apply or the hub rejects it.
    pub async fn send(self, hub: &Hub, rollout: &Value) -> Result<&'static str, Error> {
        let (namespace, name) = (Some(meta::namespace(rollout)), meta::name(rollout));
        let (patch, verb) = action_patch(rollout, self)?;
        let patched = hub
            .client
            .patch(&ROLLOUTS, namespace, name, None, Patch::Merge, &patch)
            .await;
        patched.map_err(Error::hub(format!("cannot update Rollout {name}")))?;
        Ok(verb)
    }
}

/// The object that a name resolves to.
#[derive(Debug)]
pub enum Resolved {
    /// The Rollout of that name, or the one that controls the Subscription of that name.
    Rollout(Value),
    /// A Subscription without a Rollout.
    Subscription(Value),
}

impl Resolved {
    /// # Errors
    /// Returns an [`Error`] for a Subscription without a Rollout.
    pub fn rollout(self) -> Result<Value, Error> {
        match self {
            Self::Rollout(rollout) => Ok(rollout),
            Self::Subscription(it) => Err(RolloutError::NoRollout {
                subscription: meta::namespaced_name(&it),
            }
            .into()),
        }
    }
}

/// Resolves `[rollout/][NAMESPACE/]NAME` of a Rollout or a Subscription.
///
/// # Errors
/// Returns an [`Error`] if neither exists, or the hub cannot be read.
pub async fn find(hub: &Hub, text: &str) -> Result<Resolved, Error> {
    let text = text.strip_prefix("rollout/").unwrap_or(text);
    match find_exact(hub, text).await {
        Err(error) => {
            let access = fleet_client::definitions::Access::Write;
            let name = fleet_client::subscriptions::by_definition(hub, text, access).await?;
            find_exact(hub, &name.ok_or(error)?).await
        }
        found => found,
    }
}

async fn find_exact(hub: &Hub, text: &str) -> Result<Resolved, Error> {
    let (namespace, name) = fleet_client::subscriptions::split_name(text)?;
    let namespace = hub.scope.namespace_for(&ROLLOUTS, namespace)?;
    let title = format!("{}/{name}", namespace.unwrap_or_default());
    match hub.client.get(&ROLLOUTS, namespace, name).await {
        Ok(rollout) => return Ok(Resolved::Rollout(rollout)),
        Err(error) if error.is_not_found() => {}
        Err(error) => return Err(Error::hub(format!("cannot get Rollout {title}"))(error)),
    }
    let subscription = hub.client.get_opt(&SUBSCRIPTIONS, namespace, name).await;
    if matches!(subscription, Ok(None)) {
        fleet_client::subscriptions::explain_absence(hub, namespace, name).await?;
    }
    let subscription = subscription
        .map_err(Error::hub(format!("cannot get Subscription {title}")))?
        .ok_or(RolloutError::NotFound { name: title })?;
    let all = match hub
        .client
        .list_all(&ROLLOUTS, namespace, &ListOptions::default())
        .await
    {
        // The hub has no Rollout CRD.
        Err(error) if error.is_not_found() => Vec::new(),
        listed => listed.map_err(Error::hub("cannot list Rollouts"))?.items,
    };
    let matching = all
        .into_iter()
        .filter(|it| Rollout::view(it).spec().subscription() == name);
    let matching: Vec<Arc<Value>> = matching.map(Arc::new).collect();
    Ok(match distribution::rollout::active(&matching) {
        Some(rollout) => Resolved::Rollout(Value::clone(rollout)),
        None => Resolved::Subscription(subscription),
    })
}

/// Formats the progress as one line.
pub fn summary(rollout: &Value) -> String {
    let status = Rollout::view(rollout).status();
    format!(
        "{}: wave {}, {} cluster(s) updated: {}",
        Some(status.phase().as_str())
            .filter(|it| !it.is_empty())
            .unwrap_or(UNSET),
        status.wave().unwrap_or(UNSET),
        status.updated().unwrap_or(UNSET),
        sanitize(message(rollout, "Progressing")),
    )
}

/// Says whether a Rollout rolls back by itself if its target version fails. `None` if the rollback has started.
pub fn failure_effect(rollout: &Value) -> Option<String> {
    let (spec, status) = (Rollout::view(rollout).spec(), Rollout::view(rollout).status());
    let obstacle = match (status.phase().known()?, status.stable_version()) {
        (RolloutPhase::RollingBack | RolloutPhase::RolledBack, _) => return None,
        _ if !status.has_new_target() => "this revision has completed all waves",
        (_, None) => "there is no earlier revision",
        _ if spec.on_failure() == OnFailure::Pause => "onFailure is Pause",
        (RolloutPhase::Paused, _) => "the rollout is paused",
        (RolloutPhase::Failed | RolloutPhase::Complete, _) => "the rollout has ended",
        (RolloutPhase::Progressing, Some(stable)) => {
            return Some(format!("automatic rollback to {}", status.title_of(stable)));
        }
    };
    Some(format!("no automatic rollback, because {obstacle}"))
}

fn message<'a>(rollout: &'a Value, kind: &str) -> &'a str {
    condition(rollout, kind).map_or("the controllers have not processed it yet", |it| {
        it["message"].as_str().unwrap_or(UNSET)
    })
}

/// Returns the patch for an action, and the action as a past-tense verb.
fn action_patch(rollout: &Value, action: RolloutOperation) -> Result<(Value, &'static str), RolloutError> {
    let name = meta::name(rollout).to_owned();
    let status = Rollout::view(rollout).status();
    let target = status.target_version();

    match action {
        RolloutOperation::Pause => Ok((json!({"spec": {"paused": true}}), "paused")),
        RolloutOperation::Resume => Ok((json!({"spec": {"paused": null}}), "resumed")),
        RolloutOperation::Undo(Some(_)) => Err(RolloutError::NoRevisions { name }),
        RolloutOperation::Undo(None) => {
            if target.is_none() {
                return Err(RolloutError::NoVersion { name });
            }
            if status.undo_version().is_none() {
                return Err(RolloutError::NoEarlierVersion { name });
            }
            if status.failed_version() == target && status.phase() != RolloutPhase::Failed {
                return Err(RolloutError::AlreadyUndone { name });
            }
            let annotations = json!({UNDO: target, RETRY: null});
            Ok((json!({"metadata": {"annotations": annotations}}), "undone"))
        }
        RolloutOperation::Retry => {
            if status.failed_version().is_none() || status.failed_version() != target {
                return Err(RolloutError::NotFailed { name });
            }
            let annotations = json!({RETRY: target, UNDO: null});
            Ok((json!({"metadata": {"annotations": annotations}}), "retried"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rollout(status: Value) -> Value {
        json!({"metadata": {"name": "web", "generation": 1}, "status": status})
    }

    #[test]
    fn rejects_an_action_that_does_not_apply() {
        for (action, status, expected) in [
            (RolloutOperation::Pause, json!({}), "paused"),
            (RolloutOperation::Resume, json!({}), "resumed"),
            (
                RolloutOperation::Undo(None),
                json!({}),
                "Rollout web: no version has been rolled out yet",
            ),
            (
                RolloutOperation::Undo(None),
                json!({"targetVersion": "b"}),
                "Rollout web: there is no earlier version to roll back to",
            ),
            (
                RolloutOperation::Undo(None),
                json!({"targetVersion": "b", "stableVersion": "a"}),
                "undone",
            ),
            (
                RolloutOperation::Undo(None),
                json!({"targetVersion": "b", "stableVersion": "b"}),
                "Rollout web: there is no earlier version to roll back to",
            ),
            (
                RolloutOperation::Undo(None),
                json!({"targetVersion": "b", "stableVersion": "b", "previousVersion": "a"}),
                "undone",
            ),
            (
                RolloutOperation::Undo(None),
                json!({"phase": "Failed", "targetVersion": "b", "failedVersion": "b", "stableVersion": "a"}),
                "undone",
            ),
            (
                RolloutOperation::Undo(None),
                json!({"phase": "RolledBack", "targetVersion": "b", "failedVersion": "b", "stableVersion": "a"}),
                "Rollout web: it is already rolling back or rolled back",
            ),
            (
                RolloutOperation::Retry,
                json!({"targetVersion": "b"}),
                "Rollout web: its current version has not failed",
            ),
            (
                RolloutOperation::Retry,
                json!({"targetVersion": "b", "failedVersion": "a"}),
                "Rollout web: its current version has not failed",
            ),
            (
                RolloutOperation::Retry,
                json!({"targetVersion": "b", "failedVersion": "b"}),
                "retried",
            ),
        ] {
            let actual = match action_patch(&rollout(status.clone()), action) {
                Ok((_, verb)) => verb.to_owned(),
                Err(error) => error.to_string(),
            };
            assert_eq!(actual, expected, "{action:?} {status}");
        }
        let failed = rollout(json!({"targetVersion": "b", "failedVersion": "b"}));
        let (patch, _) = action_patch(&failed, RolloutOperation::Retry).unwrap();
        assert_eq!(
            patch,
            json!({"metadata": {"annotations": {RETRY: "b", UNDO: null}}})
        );
    }
}

//! The `rollout` command: shows the progress of a Rollout, and approves, pauses, resumes, undoes or retries it.

use std::io::Write;
use std::sync::Arc;

use fleet_client::sanitize;
use api::rollouts::{ROLLOUTS, Rollout, RolloutPhase};
use api::annotations::{APPROVE, RETRY, UNDO};
use api::apps::SUBSCRIPTIONS;
use api::feed::Feed;
use api::reasons;
use jiff::Timestamp;
use kubeio::{ListOptions, Patch, WatchOptions};
use machinery::conditions::condition;
use machinery::meta;
use serde_json::{Value, json};

use crate::output::{print_objects, print_table};
use crate::{Confirm, Error, Format, Hub, Preview, applied, confirm, data_loss, explain, history};

/// Whether to wait until a Rollout has finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Follow {
    /// Print the current progress.
    Once,
    /// Wait until it is complete, rolled back or failed.
    UntilDone,
}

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

/// Prints the progress of a Rollout.
///
/// # Errors
/// Returns [`Error::Failed`] if it failed, and another [`Error`] if it does not exist.
pub async fn rollout_status(
    hub: &Hub,
    name: &str,
    follow: Follow,
    format: &Format,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let mut rollout = find(hub, name).await?.rollout()?;
    let is_table = matches!(format, Format::Table | Format::Wide);
    let mut printed = String::new();
    while follow == Follow::UntilDone && !is_finished(&rollout) {
        let current = summary(&rollout);
        if is_table && current != printed {
            writeln!(out, "{current}")?;
            out.flush()?;
            printed = current;
        }
        rollout = wait_for_change(hub, &rollout).await?;
    }
    let title = summary(&rollout);
    let error = failure(&rollout);
    if is_table {
        if title != printed {
            writeln!(out, "{title}")?;
        }
        print_waves(&rollout, out)?;
    } else {
        print_objects(out, format, vec![rollout], true)?;
    }
    error.map_or(Ok(()), |reason| Err(Error::Failed(reason)))
}

/// Performs an action on a Rollout.
///
/// # Errors
/// Returns an [`Error`] if it does not exist, or the action does not apply in its state.
pub async fn rollout_action(
    hub: &Hub,
    name: &str,
    action: RolloutOperation,
    confirm: Confirm,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let rollout = match (find(hub, name).await?, action) {
        (Resolved::Subscription(subscription), RolloutOperation::Undo(to)) => {
            return history::undo_confirmed(hub, &subscription, to, confirm, out).await;
        }
        (found, _) => found.rollout()?,
    };
    if action == RolloutOperation::Undo(None) && confirm == Confirm::Ask && action.applies_to(&rollout) {
        confirm_undo(hub, &rollout).await?;
    }
    let verb = action.send(hub, &rollout).await?;
    Ok(writeln!(
        out,
        "rollout.apps.tombolo.io/{} {verb}",
        meta::name(&rollout)
    )?)
}

/// Approves a Rollout's target version for the wave that is waiting. `version` is a prefix of the expected version.
///
/// # Errors
/// Returns an [`Error`] if no wave is waiting, the target is another version, or the user may not approve.
pub async fn rollout_approve(
    hub: &Hub,
    name: &str,
    version: Option<&str>,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let rollout = find(hub, name).await?.rollout()?;
    let (name, target) = (meta::name(&rollout), Rollout::view(&rollout).status().target_version().unwrap_or(UNSET));
    let short = distribution::rollout::short_version(target);
    if let Some(other) = version.filter(|it| it.len() < short.len() || !target.starts_with(it)) {
        return Err(Error::Failed(format!(
            "Rollout {name} is at version {short}, not {other:?}; nothing was approved"
        )));
    }
    let wave = Rollout::view(&rollout).unapproved_wave().ok_or_else(|| {
        Error::Missing(format!(
            "Rollout {name}: no wave is waiting for approval ({})",
            summary(&rollout)
        ))
    })?;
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
    Ok(writeln!(
        out,
        "rollout.apps.tombolo.io/{name} approved: version {short} for wave {}",
        sanitize(wave)
    )?)
}

/// Prompts if the rollback would delete data, which happens for a feed that only the newer version has.
async fn confirm_undo(hub: &Hub, rollout: &Value) -> Result<(), Error> {
    let key = format!(
        "{}/{}",
        meta::namespace(rollout),
        Rollout::view(rollout).spec().subscription()
    );
    let all = applied::subscriptions(hub, Some(&key.parse()?)).await?;
    let Some(subscription) = all.iter().find(|it| meta::namespaced_name(it) == key) else {
        return Ok(());
    };
    let status = Rollout::view(rollout).status();
let [from, to] = [status.target_version(), status.undo_version()].map(|it| it.unwrap_or(UNSET));
    if let Ok(preview) = Preview::of_versions(hub, subscription, from, to).await {
        return Confirm::Ask.ask(data_loss::HEADING, &preview.losses);
    }
    let feeds = Feed::all_from_spec(subscription)
        .into_iter()
        .filter(api::data::needs_confirmation);
    let feeds: Vec<String> = feeds.map(|it| confirm::describe(&it)).collect();
    let heading =
        "The earlier version cannot be read. If it lacks one of these, that is deleted with its data:";
    Confirm::Ask.ask(heading, &feeds)
}

impl RolloutOperation {
    /// Whether the action applies to a Rollout in this state.
    pub fn applies_to(self, rollout: &Value) -> bool {
        action_patch(rollout, self).is_ok()
    }

    /// Patches a Rollout, and returns the past-tense verb to print.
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

/// Prints the revisions of a Subscription that has no Rollout.
///
/// # Errors
/// [`Error`] if there is no such Subscription, or it has no history.
pub async fn rollout_history(
    hub: &Hub,
    name: &str,
    format: &Format,
    now: Timestamp,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    match find(hub, name).await? {
        Resolved::Subscription(subscription) => history::print(hub, &subscription, format, now, out).await,
        Resolved::Rollout(rollout) => Err(Error::Missing(format!(
            "Rollout {0} keeps versions instead of a history: `tombolo rollout status {0}` shows them",
            meta::name(&rollout)
        ))),
    }
}

/// The object that a name on the command line resolves to.
enum Resolved {
    /// The Rollout of that name, or the one that controls the Subscription of that name.
    Rollout(Value),
    /// A Subscription without a Rollout.
    Subscription(Value),
}

impl Resolved {
    fn rollout(self) -> Result<Value, Error> {
        match self {
            Self::Rollout(rollout) => Ok(rollout),
            Self::Subscription(it) => Err(Error::Missing(format!(
                "Subscription {0}/{1} has no Rollout: `tombolo status {0}/{1}` shows its state",
                meta::namespace(&it),
                meta::name(&it)
            ))),
        }
    }
}

async fn find(hub: &Hub, text: &str) -> Result<Resolved, Error> {
    let (namespace, name) = fleet_client::subscriptions::split_name(text.strip_prefix("rollout/").unwrap_or(text))?;
    let namespace = hub.scope.namespace_for(&ROLLOUTS, namespace)?;
    let title = format!("{}/{name}", namespace.unwrap_or_default());
    match hub.client.get(&ROLLOUTS, namespace, name).await {
        Ok(rollout) => return Ok(Resolved::Rollout(rollout)),
        Err(error) if error.is_not_found() => {}
        Err(error) => return Err(Error::hub(format!("cannot get Rollout {title}"))(error)),
    }
    let subscription = hub.client.get_opt(&SUBSCRIPTIONS, namespace, name).await;
    let subscription = subscription
        .map_err(Error::hub(format!("cannot get Subscription {title}")))?
        .ok_or_else(|| Error::Missing(format!("Rollout or Subscription {title} not found")))?;
    let all = match hub
        .client
        .list_all(&ROLLOUTS, namespace, &ListOptions::default())
        .await
    {
        // The hub has no Rollout CRD.
        Err(error) if error.is_not_found() => Vec::new(),
        listed => listed.map_err(Error::hub("cannot list Rollouts"))?.items,
    };
    let matching = all.into_iter().filter(|it| Rollout::view(it).spec().subscription() == name);
    let matching: Vec<Arc<Value>> = matching.map(Arc::new).collect();
    Ok(match distribution::rollout::active(&matching) {
        Some(rollout) => Resolved::Rollout(Value::clone(rollout)),
        None => Resolved::Subscription(subscription),
    })
}

/// Waits for a change of a Rollout, and returns its latest state.
async fn wait_for_change(hub: &Hub, rollout: &Value) -> Result<Value, Error> {
    let (namespace, name) = (Some(meta::namespace(rollout)), meta::name(rollout));
    let options = WatchOptions {
        field_selector: format!("metadata.name={name}"),
        resource_version: meta::resource_version(rollout).to_owned(),
        ..WatchOptions::default()
    };
    let watch_error = || Error::hub(format!("cannot watch Rollout {name}"));
    let mut changes = hub
        .client
        .watch(&ROLLOUTS, namespace, &options)
        .await
        .map_err(watch_error())?;
    // After any event, or when the watch ends, only the latest state matters.
    match changes.next().await {
        Some(Err(error)) if !error.is_expired() => Err(watch_error()(error)),
        Some(_) | None => hub
            .client
            .get(&ROLLOUTS, namespace, name)
            .await
            .map_err(watch_error()),
    }
}

fn phase(rollout: &Value) -> Option<RolloutPhase> {
    // Ignore a status that describes an earlier generation.
    let observed = Rollout::view(rollout).status().observed_generation();
    Rollout::view(rollout).status().phase().known().filter(|_| observed == Some(meta::generation(rollout)))
}

fn is_finished(rollout: &Value) -> bool {
    phase(rollout).is_some_and(distribution::rollout::is_final)
}

fn failure(rollout: &Value) -> Option<String> {
    let name = meta::name(rollout);
    match phase(rollout)? {
        RolloutPhase::Failed => Some(format!(
            "Rollout {name} failed; retry with `tombolo rollout retry {name}`, or roll back with `tombolo rollout \
             undo {name}`"
        )),
        RolloutPhase::RollingBack | RolloutPhase::RolledBack => Some(format!(
            "Rollout {name} was rolled back; fix the templates, or retry with `tombolo rollout retry {name}`"
        )),
        RolloutPhase::Progressing | RolloutPhase::Paused | RolloutPhase::Complete => blocked_reason(rollout)
            .map(|reason| {
                format!(
                    "Rollout {name} is blocked, the latest version cannot be delivered: {}",
                    sanitize(reason)
                )
            }),
    }
}

/// Returns why the latest version cannot be delivered.
fn blocked_reason(rollout: &Value) -> Option<&str> {
    let progressing = condition(rollout, "Progressing")?;
    (progressing["reason"] == reasons::ROLLOUT_BLOCKED).then(|| text(progressing, "message"))
}

/// How a field that is not set is shown.
const UNSET: &str = "-";

fn text<'a>(condition: &'a Value, field: &str) -> &'a str {
    condition[field].as_str().unwrap_or(UNSET)
}

/// Formats the progress as one line.
fn summary(rollout: &Value) -> String {
    let status = Rollout::view(rollout).status(); format!(
        "{}: wave {}, {} cluster(s) updated: {}",
        Some(status.phase().as_str()).filter(|it| !it.is_empty()).unwrap_or(UNSET), status.wave().unwrap_or(UNSET), status.updated().unwrap_or(UNSET),
        sanitize(message(rollout, "Progressing")),
    )
}

fn message<'a>(rollout: &'a Value, kind: &str) -> &'a str {
    condition(rollout, kind).map_or("the controllers have not processed it yet", |it| {
        text(it, "message")
    })
}

/// Prints the waves and the failures.
fn print_waves(rollout: &Value, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let status = Rollout::view(rollout).status();
    let short = |version: Option<&str>| distribution::rollout::short_version(version.unwrap_or(UNSET)).to_owned();
    writeln!(
        out,
        "target {}, stable {}, failed {}",
        short(status.target_version()), short(status.stable_version()), short(status.failed_version())
    )?;
    let header = ["WAVE", "CLUSTERS", "UPDATED", "AVAILABLE", "FAILED", "UNREACHABLE", "STATE"].map(str::to_owned);
let waves = status.waves();
    let is_complete = phase(rollout) == Some(RolloutPhase::Complete);
    let rows: Vec<Vec<String>> = waves
        .iter()
        .map(|wave| {
            let mut row = vec![wave.name().to_owned()];
            let numbers = [wave.clusters(), wave.updated(), wave.available(), wave.failed(), wave.unreachable()];
            row.extend(numbers.map(|number| number.to_string()));
            let state = match (wave.started_at(), wave.completed_at()) {
                (_, Some(_)) => "Complete",
                _ if Rollout::view(rollout).unapproved_wave() == Some(wave.name()) => {
                    reasons::WAITING_FOR_APPROVAL
                }
                (Some(_), _) => "Progressing",
                (_, _) if is_complete => "Complete",
                (_, _) => "Pending",
            };
            row.push(state.to_owned());
            row
        })
        .collect();
    print_table(out, &header, &rows)?;
    for failure in status.failures() {
        let reason = sanitize(failure.reason());
        writeln!(out, "{}: {reason}", failure.cluster())?;
    }
    Ok(())
}

/// Returns the patch for an action, and the past-tense verb to print.
fn action_patch(rollout: &Value, action: RolloutOperation) -> Result<(Value, &'static str), Error> {
    let name = meta::name(rollout);
    let status = Rollout::view(rollout).status(); let target = status.target_version();
    let not_applicable = |reason: &str| Error::Missing(format!("Rollout {name}: {reason}"));
    match action {
        RolloutOperation::Pause => Ok((json!({"spec": {"paused": true}}), "paused")),
        RolloutOperation::Resume => Ok((json!({"spec": {"paused": null}}), "resumed")),
        RolloutOperation::Undo(Some(_)) => Err(not_applicable(
            "--to-revision is only for a Subscription without a Rollout",
        )),
        RolloutOperation::Undo(None) => {
            if target.is_none() {
                return Err(not_applicable("no version has been rolled out yet"));
            }
            if status.undo_version().is_none() {
                return Err(not_applicable("there is no earlier version to roll back to"));
            }
            if status.failed_version() == target && status.phase() != RolloutPhase::Failed {
                return Err(not_applicable("it is already rolling back or rolled back"));
            }
            let annotations = json!({UNDO: target, RETRY: null});
            Ok((json!({"metadata": {"annotations": annotations}}), "undone"))
        }
        RolloutOperation::Retry => {
            if status.failed_version().is_none() || status.failed_version() != target {
                return Err(not_applicable("its current version has not failed"));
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

    #[test]
    fn prints_the_progress() {
        let rollout = rollout(json!({
            "observedGeneration": 1, "phase": "RolledBack", "wave": "1/2", "updated": "0/3",
            "targetVersion": "0123456789", "failedVersion": "0123456789", "stableVersion": "abcdefghij",
            "waves": [
                {"name": "canary", "clusters": 1, "updated": 0, "available": 0, "failed": 1, "unreachable": 0,
                 "startedAt": "2026-01-01T00:00:00Z"},
                {"name": "rest", "clusters": 2, "updated": 0, "available": 0, "failed": 0, "unreachable": 1},
            ],
            "failures": [{"cluster": "edge-7", "reason": "Deployment shop/web is not available\u{1b}[2J"}],
            "conditions": [{"type": "Progressing", "message": "all are back\nand more"}],
        }));
        let mut out = Vec::new();
        print_waves(&rollout, &mut out).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "target 01234567, stable abcdefgh, failed 01234567\n\
             WAVE     CLUSTERS   UPDATED   AVAILABLE   FAILED   UNREACHABLE   STATE\n\
             canary   1          0         0           1        0             Progressing\n\
             rest     2          0         0           0        1             Pending\n\
             edge-7: Deployment shop/web is not available^[[2J\n"
        );
        assert_eq!(
            summary(&rollout),
            "RolledBack: wave 1/2, 0/3 cluster(s) updated: all are back..."
        );
        assert!(failure(&rollout).unwrap().contains("tombolo rollout retry web"));
    }

    #[test]
    fn a_stale_status_is_not_final() {
        let mut rollout = rollout(json!({"observedGeneration": 1, "phase": "Complete"}));
        assert!(is_finished(&rollout));
        rollout["metadata"]["generation"] = json!(2);
        assert!(!is_finished(&rollout) && failure(&rollout).is_none());
    }

    #[test]
    fn a_blocked_rollout_fails_even_if_its_phase_is_complete() {
        let blocked = json!({
            "type": "Progressing", "status": "False", "reason": "RolloutBlocked", "message": "ConfigMap a/b does not exist",
        });
        let rollout = rollout(json!({"observedGeneration": 1, "phase": "Complete", "conditions": [blocked]}));
        let reason = failure(&rollout).unwrap();
        assert!(reason.contains("ConfigMap a/b does not exist"), "{reason}");
    }
}

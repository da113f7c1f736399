//! The `rollout` command: shows the progress of a Rollout, and approves, pauses, resumes, undoes or retries it.

use std::collections::BTreeMap;
use std::io::Write;

use application::rollout::{
    Approval, Outcome, Resolved, RolloutError, RolloutOperation, UNSET, approve, failure_effect, find,
    perform, summary,
};
use fleet_api::reasons;
use fleet_api::rollouts::{ROLLOUTS, Rollout, RolloutPhase};
use fleet_client::definitions::Access;
use fleet_client::sanitize;
use fleet_client::subscriptions;
use jiff::Timestamp;
use k8s_client::WatchOptions;
use machinery::conditions::condition;
use machinery::meta;
use serde_json::Value;

use crate::output::{print_objects, print_table};
use crate::terminal::Terminal;
use crate::{Confirm, Error, Format, history};
use fleet_client::Hub;

/// Whether to wait until a Rollout has finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Follow {
    /// Print the current progress.
    Once,
    /// Wait until it is complete, rolled back or failed.
    UntilDone,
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
        match fleet_client::clusters::list(hub, "").await {
            Ok(clusters) => print_waiting_drops(&rollout, &clusters, out)?,
            Err(fleet_client::Error::Hub { source, .. }) if source.is_forbidden() => {}
            Err(error) => return Err(error.into()),
        }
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
    let outcome = perform(hub, name, action, &mut Terminal::new(hub, out, confirm)).await?;
    match outcome {
        Outcome::Sent { name, verb } => Ok(writeln!(out, "rollout.apps.tombolo.io/{name} {verb}")?),
        Outcome::Restored { name, undone } => history::print_undone(&name, &undone, out),
    }
}

/// Approves a Rollout's target version for the wave that is waiting. `version` is a prefix of the expected version.
/// For a root, it approves each application that waits.
///
/// # Errors
/// Returns an [`Error`] if no wave is waiting, the target is another version, or the user may not approve.
pub async fn rollout_approve(
    hub: &Hub,
    name: &str,
    version: Option<&str>,
    confirm: Confirm,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let (namespace, bare) = subscriptions::split_name(name.strip_prefix("rollout/").unwrap_or(name))?;
    // With `-n`, the namespace in the name may be that of a definition.
    let source = match hub.scope.namespace_for(&ROLLOUTS, namespace) {
        Ok(namespace) => subscriptions::of_root(hub, namespace, bare).await,
        Err(_) => None,
    };
    match source.filter(|it| fleet_api::sources::Source::view(it).is_root()) {
        Some(_) if version.is_some() => Err(Error::Usage(format!(
            "--version: each application of the root {name} has its own; name one"
        ))),
        Some(root) => approve_root(hub, &root, confirm, out).await,
        None => approve_one(hub, name, version, out).await,
    }
}

/// Approves only the versions that it has listed.
async fn approve_root(
    hub: &Hub,
    root: &Value,
    confirm: Confirm,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let all = application::source::roots::rollouts(hub, root).await?;
    let (mut lines, mut waiting, mut failures) = (Vec::new(), Vec::new(), crate::error::Failures::default());
    for rollout in &all {
        let view = Rollout::view(rollout);
        if let Some((wave, version)) = view.unapproved_wave().zip(view.status().target_version()) {
            lines.push(format!(
                "{}: {} for wave {wave}",
                meta::name(rollout),
                view.status().title_of(version)
            ));
            waiting.push((meta::namespaced_name(rollout), version));
        }
    }
    if waiting.is_empty() {
        return Err(Error::Missing(format!(
            "no application of Source {} is waiting for approval",
            meta::namespaced_name(root)
        )));
    }
    confirm.ask("This approves:", &lines)?;
    for (name, version) in waiting {
        failures.record(approve_one(hub, &name, Some(version), out).await)?;
    }
    failures.finish()
}

async fn approve_one(
    hub: &Hub,
    name: &str,
    version: Option<&str>,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let Approval {
        name, revision, wave, ..
    } = approve(hub, name, version).await?;
    Ok(writeln!(
        out,
        "rollout.apps.tombolo.io/{name} approved: {} for wave {}",
        sanitize(&revision),
        sanitize(&wave)
    )?)
}

/// Prints the revisions of a Subscription, or of a Rollout's.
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
    let subscription = match find(hub, name).await? {
        Resolved::Subscription(subscription) => subscription,
        Resolved::Rollout(it) => {
            let name = format!(
                "{}/{}",
                meta::namespace(&it),
                Rollout::view(&it).spec().subscription()
            );
            subscriptions::get(hub, &name, Access::Write).await?
        }
    };
    history::print(hub, &subscription, format, now, out).await
}

/// Words an error for the command line.
pub(crate) fn message(error: &RolloutError) -> String {
    if let RolloutError::NoRevisions { name } = error {
        return format!("Rollout {name}: --to-revision is only for a Subscription without a Rollout");
    }
    error.to_string()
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
    Rollout::view(rollout)
        .status()
        .phase()
        .known()
        .filter(|_| observed == Some(meta::generation(rollout)))
}

fn is_finished(rollout: &Value) -> bool {
    phase(rollout).is_some_and(distribution::rollout::is_final)
}

fn failure(rollout: &Value) -> Option<String> {
    let name = match meta::namespace(rollout) {
        "" | "default" => meta::name(rollout).to_owned(),
        _ => meta::namespaced_name(rollout),
    };
    match phase(rollout)? {
        RolloutPhase::Failed if Rollout::view(rollout).status().undo_version().is_none() => Some(format!(
            "Rollout {name} failed, and has no earlier version; `tombolo sync` runs failed Jobs again, and `tombolo rollout retry {name}` then continues"
        )),
        RolloutPhase::Failed => Some(format!(
            "Rollout {name} failed; retry with `tombolo rollout retry {name}`, or roll back with `tombolo rollout \
             undo {name}`"
        )),
        RolloutPhase::RollingBack => Some(format!(
            "Rollout {name} is rolling back; `tombolo status {name}` shows what it waits for, and a new revision ends the wait"
        )),
        RolloutPhase::RolledBack => Some(format!(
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
    (progressing["reason"] == reasons::ROLLOUT_BLOCKED)
        .then(|| progressing["message"].as_str().unwrap_or(UNSET))
}

/// Prints the waves and the failures.
fn print_waves(rollout: &Value, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let status = Rollout::view(rollout).status();
    let title = |version: Option<&str>| {
        version.map_or(UNSET.to_owned(), |it| sanitize(&status.title_of(it)).to_string())
    };
    // An approval takes the hash.
    let hash = status
        .target_version()
        .filter(|it| status.revision_of(it).is_some());
    writeln!(
        out,
        "target {}{}, stable {}, failed {}",
        title(status.target_version()),
        hash.map(|it| format!(" with version {}", fleet_api::rollouts::short_version(it)))
            .unwrap_or_default(),
        title(status.stable_version()),
        title(status.failed_version())
    )?;
    let waves = status.waves();
    let pulled = waves.iter().any(|it| it.pulled().is_some()).then_some("PULLED");
    let header = ["WAVE", "CLUSTERS"].into_iter().chain(pulled);
    let header = header.chain(["UPDATED", "AVAILABLE", "FAILED", "UNREACHABLE", "STATE"]);
    let header = Vec::from_iter(header.map(str::to_owned));
    let is_complete = phase(rollout) == Some(RolloutPhase::Complete);
    let is_stopped = matches!(
        phase(rollout),
        Some(RolloutPhase::Failed | RolloutPhase::RollingBack | RolloutPhase::RolledBack)
    );
    let rows: Vec<Vec<String>> = waves
        .iter()
        .map(|wave| {
            let mut row = vec![wave.name().to_owned(), wave.clusters().to_string()];
            row.extend(pulled.map(|_| wave.pulled().unwrap_or(0).to_string()));
            let numbers = [
                wave.updated(),
                wave.serving().unwrap_or(wave.available()),
                wave.failed(),
                wave.unreachable(),
            ];
            row.extend(numbers.map(|number| number.to_string()));
            let state = match (wave.started_at(), wave.completed_at()) {
                (_, Some(_)) => "Complete",
                _ if Rollout::view(rollout).unapproved_wave() == Some(wave.name()) => {
                    reasons::WAITING_FOR_APPROVAL
                }
                (Some(_), _) if is_stopped && wave.failed() > 0 => "Failed",
                (Some(_), _) if is_stopped => "Stopped",
                (Some(_), _) => "Progressing",
                (_, _) if is_complete => "Complete",
                (_, _) => "Pending",
            };
            row.push(state.to_owned());
            row
        })
        .collect();
    print_table(out, &header, &rows)?;
    for (wave, user) in waves.iter().filter_map(|it| Some((it.name(), it.approved_by()?))) {
        writeln!(out, "wave {wave} was approved by {}", sanitize(user))?;
    }
    if let Some((time, effect)) = status.fails_at().zip(failure_effect(rollout)) {
        let line = format!("deadline {time}; if the updated clusters are not available by then: {effect}");
        writeln!(out, "{}", sanitize(&line))?;
    }
    for pull in status.pulls() {
        writeln!(out, "{}: {}", pull.cluster(), sanitize(&pull.summary()))?;
    }
    for failure in status.failures() {
        let reason = sanitize(failure.reason());
        writeln!(out, "{}: {reason}", failure.cluster())?;
    }
    Ok(())
}

/// Prints the dropped objects that wait for a Rollout's application, and those of its own that wait for another.
fn print_waiting_drops(
    rollout: &Value,
    clusters: &[Value],
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let own = format!(
        "{}/{}",
        meta::namespace(rollout),
        Rollout::view(rollout).spec().subscription()
    );
    let mut counts = BTreeMap::<_, usize>::new();
    for data in clusters.iter().flat_map(fleet_api::retention::reported) {
        if data
            .held_for
            .as_ref()
            .is_some_and(|it| *it == own || data.subscription == own)
        {
            let line = format!("{} of {} {}", data.feed, data.subscription, data.fate());
            *counts.entry(line).or_default() += 1;
        }
    }
    for (line, count) in counts {
        writeln!(out, "in {count} cluster(s): {}", sanitize(&line))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rollout(status: Value) -> Value {
        json!({"metadata": {"name": "web", "generation": 1}, "status": status})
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
            "target version 01234567, stable version abcdefgh, failed version 01234567\n\
             WAVE     CLUSTERS   UPDATED   AVAILABLE   FAILED   UNREACHABLE   STATE\n\
             canary   1          0         0           1        0             Failed\n\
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
    fn names_the_drops_that_wait_for_it_and_its_own() {
        let entry = |name: &str, subscription: &str, held_for: Option<&str>| {
            json!({"apiVersion": "v1", "kind": "Service", "namespace": "shop", "name": name, "uid": name,
                "subscription": subscription, "heldFor": held_for})
        };
        let cluster = json!({"status": {"retainedData": [
            entry("given", "team/old", Some("team/web")), entry("own", "team/web", Some("team/db")),
            entry("unrelated", "team/old", Some("team/db")), entry("left", "team/web", None),
        ]}});
        let rollout = json!({"metadata": {"namespace": "team"}, "spec": {"subscription": "web"}});
        let mut out = Vec::new();
        print_waiting_drops(&rollout, &[cluster.clone(), cluster], &mut out).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "in 2 cluster(s): Service shop/given of team/old stays until team/web is rolled out\n\
             in 2 cluster(s): Service shop/own of team/web stays until team/db is rolled out\n"
        );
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

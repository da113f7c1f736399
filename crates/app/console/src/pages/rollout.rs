//! A Rollout: its waves and its failures. Pure.

use fleet_api::reasons::PROGRESSING;
use fleet_api::rollouts::{Rollout, RolloutPhase};
use fleet_status::overview::{RolloutStatus, condition, text};
use machinery::meta;
use serde_json::Value;

use super::{problems, time};
use crate::view::{Block, Cell, Health, Section, Status, Wave};

/// A rollout that goes on although its application fails is a warning.
pub(super) fn with_failures(state: Status, application: Health) -> Status {
    if (state.health, application) == (Health::Busy, Health::Error) {
        Health::Warning.status("Progressing, with failures")
    } else {
        state
    }
}

/// Returns what a Rollout waits for, or else its phase.
pub(super) fn state(rollout: &RolloutStatus) -> Status {
    rollout.waiting.map_or_else(
        || phase(&rollout.phase),
        |it| Health::Warning.status(problems::humanize(it)),
    )
}

fn phase(phase: &str) -> Status {
    let health = match RolloutPhase::parse(phase) {
        Some(RolloutPhase::Complete) => Health::Ok,
        Some(RolloutPhase::Progressing) => Health::Busy,
        Some(RolloutPhase::Paused | RolloutPhase::RolledBack) => Health::Warning,
        Some(RolloutPhase::Failed | RolloutPhase::RollingBack) => Health::Error,
        None => return Health::Neutral.status("Pending"),
    };
    health.status(problems::humanize(phase))
}

fn wave(
    wave: fleet_api::rollouts::WaveStatusView<'_>,
    phase: Option<RolloutPhase>,
    unapproved: Option<&str>,
    unavailable: Health,
) -> Wave {
    let [clusters, updated, available, failed, unreachable] = [
        wave.clusters(),
        wave.updated(),
        wave.available(),
        wave.failed(),
        wave.unreachable(),
    ]
    .map(i128::from);
    let has_started = wave.started_at().is_some();
    let status = match phase {
        _ if failed > 0 => Health::Error.status(format!("{failed} failed")),
        Some(RolloutPhase::RollingBack) if has_started => Health::Warning.status("Rolling back"),
        Some(RolloutPhase::RolledBack) if has_started => Health::Neutral.status("Rolled back"),
        Some(RolloutPhase::Complete) => Health::Ok.status("Complete"),
        _ if unavailable == Health::Error && updated > available => {
            Health::Error.status(format!("{} failing", updated - available))
        }
        _ if wave.completed_at().is_some() => Health::Ok.status("Complete"),
        _ if unapproved == Some(wave.name()) => Health::Warning.status("Waiting for approval"),
        Some(RolloutPhase::Paused) if has_started => Health::Warning.status("Paused"),
        _ if has_started => Health::Busy.status("Progressing"),
        _ => Health::Neutral.status("Not started"),
    };
    let unreachable = if unreachable > 0 {
        format!("{unreachable} unreachable")
    } else {
        String::new()
    };
    let pulled = wave
        .pulled()
        .filter(|_| updated < clusters)
        .map(|it| format!(", {it} with images"));
    Wave {
        name: wave.name().to_owned(),
        status: status.note(unreachable),
        progress: Cell::Meter(
            available,
            clusters,
            format!(
                "{updated} of {clusters} updated, {} available{}",
                wave.serving().unwrap_or(wave.available()),
                pulled.unwrap_or_default()
            ),
        ),
    }
}

/// `unavailable` is the health to show for an updated cluster that is not available.
pub(super) fn section(rollout: &Value, unavailable: Health) -> Section {
    let status = Rollout::view(rollout).status();
    let versions = [
        ("target", status.target_version()),
        ("stable", status.stable_version()),
        ("failed", status.failed_version()),
    ];
    let versions = versions
        .into_iter()
        .filter_map(|(name, version)| Some(format!("{name} {}", status.title_of(version?))));
    let name = status.phase().as_str();
    let waves = status.waves().iter().map(|it| {
        wave(
            it,
            status.phase().known(),
            Rollout::view(rollout).unapproved_wave(),
            unavailable,
        )
    });
    let waves = Vec::from_iter(waves);
    let worst = waves.iter().map(|it| it.status.health).min();
    let state = with_failures(phase(name), worst.unwrap_or_default());
    let mut blocks = vec![
        Block::Facts(vec![
            (
                "Phase",
                state
                    .note(text(&condition(rollout, PROGRESSING)["message"]))
                    .into(),
            ),
            ("Revisions", versions.collect::<Vec<_>>().join(", ").into()),
            ("Started", time(status.started_at())),
        ]),
        Block::Waves(waves),
    ];
    let pulls = status.pulls();
    let rows = pulls.iter().map(|it| [it.cluster().into(), it.summary().into()]);
    blocks.extend((!pulls.is_empty()).then(|| Block::table(["Pulling in", "Progress"], rows)));
    let failures = status.failures();
    let rows = failures
        .iter()
        .map(|it| [it.cluster().into(), it.reason().into()]);
    blocks.extend((!failures.is_empty()).then(|| Block::table(["Failed in", "Reason"], rows)));
    if Rollout::view(rollout).spec().paused().unwrap_or_default() && name != "Paused" {
        blocks.push(Block::Notice(Health::Warning.status(
            "Paused: nothing new is delivered or retried until you resume it",
        )));
    }
    Section::new("Rollout", blocks).subtitled(meta::name(rollout))
}

#[test]
fn a_wave_with_crashing_pods_is_an_error_before_its_deadline() {
    let canary =
        serde_json::json!({"clusters": 2, "updated": 2, "available": 1, "startedAt": "2026-01-01T00:00:00Z"});
    for (health, text) in [(Health::Busy, "Progressing"), (Health::Error, "1 failing")] {
        let view = fleet_api::rollouts::WaveStatus::view(&canary);
        assert_eq!(
            wave(view, Some(RolloutPhase::Progressing), None, health).status,
            health.status(text)
        );
    }
}

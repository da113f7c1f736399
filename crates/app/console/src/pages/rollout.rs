//! A Rollout: its waves and its failures. Pure.

use api::reasons::PROGRESSING;
use api::rollouts::RolloutPhase;
use machinery::json::{items, list};
use machinery::meta;
use overview::{condition, text};
use serde_json::Value;

use super::{number, problems, time};
use crate::view::{Block, Cell, Health, Section, Status, Wave};

pub(super) fn phase(phase: &str) -> Status {
    let health = match RolloutPhase::parse(phase) {
        Some(RolloutPhase::Complete) => Health::Ok,
        Some(RolloutPhase::Progressing) => Health::Busy,
        Some(RolloutPhase::Paused | RolloutPhase::RolledBack) => Health::Warning,
        Some(RolloutPhase::Failed | RolloutPhase::RollingBack) => Health::Error,
        None => return Health::Neutral.status("Pending"),
    };
    health.status(problems::humanize(phase))
}

fn wave(wave: &Value, phase: Option<RolloutPhase>, unapproved: Option<&str>) -> Wave {
    let [clusters, updated, available, failed, unreachable] =
        ["clusters", "updated", "available", "failed", "unreachable"].map(|field| number(&wave[field]));
    let has_started = wave["startedAt"].is_string();
    let status = match phase {
        _ if failed > 0 => Health::Error.status(format!("{failed} failed")),
        Some(RolloutPhase::RollingBack) if has_started => Health::Warning.status("Rolling back"),
        Some(RolloutPhase::RolledBack) if has_started => Health::Neutral.status("Rolled back"),
        Some(RolloutPhase::Complete) => Health::Ok.status("Complete"),
        _ if wave["completedAt"].is_string() => Health::Ok.status("Complete"),
        _ if unapproved == Some(text(&wave["name"])) => Health::Warning.status("Waiting for approval"),
        Some(RolloutPhase::Paused) if has_started => Health::Warning.status("Paused"),
        _ if has_started => Health::Busy.status("Progressing"),
        _ => Health::Neutral.status("Not started"),
    };
    let unreachable = if unreachable > 0 {
        format!("{unreachable} unreachable")
    } else {
        String::new()
    };
    Wave {
        name: text(&wave["name"]).to_owned(),
        status: status.note(unreachable),
        progress: Cell::Meter(
            available,
            clusters,
            format!("{updated} of {clusters} updated, {available} available"),
        ),
    }
}

pub(super) fn section(rollout: &Value) -> Section {
    let status = &rollout["status"];
    let version = |field: &str| distribution::rollout::short_version(text(&status[field]));
    let versions = [
        ("target", "targetVersion"),
        ("stable", "stableVersion"),
        ("failed", "failedVersion"),
    ];
    let versions = versions
        .iter()
        .filter(|it| status[it.1].is_string())
        .map(|(name, field)| format!("{name} {}", version(field)));
    let name = text(&status["phase"]);
    let waves = items(&status["waves"]).map(|it| {
        wave(
            it,
            RolloutPhase::parse(name),
            api::rollouts::unapproved_wave(rollout),
        )
    });
    let mut blocks = vec![
        Block::Facts(vec![
            (
                "Phase",
                phase(name)
                    .note(text(&condition(rollout, PROGRESSING)["message"]))
                    .into(),
            ),
            ("Versions", versions.collect::<Vec<_>>().join(", ").into()),
            ("Started", time(&status["startedAt"])),
        ]),
        Block::Waves(waves.collect()),
    ];
    let failures = list(&status["failures"]);
    let rows = failures
        .iter()
        .map(|it| ["cluster", "reason"].map(|field| text(&it[field]).into()));
    blocks.extend((!failures.is_empty()).then(|| Block::table(["Failed in", "Reason"], rows)));
    if api::rollouts::is_paused(rollout) && name != "Paused" {
        blocks.push(Block::Notice(Health::Warning.status(
            "Paused: nothing new is delivered or retried until you resume it",
        )));
    }
    Section::new("Rollout", blocks).subtitled(meta::name(rollout))
}

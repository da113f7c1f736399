//! The actions on a Rollout, as `tombolo rollout approve`, `pause`, `resume`, `undo` and `retry`.

use application::preview::Preview;
use application::rollout::{RolloutOperation, approval_warning, approve};

use fleet_api::rollouts::{ROLLOUTS, Rollout};
use fleet_status::overview::{self, qualified_name};
use k8s_client::query_string;
use machinery::{ApiError, meta};
use serde_json::Value;

use self::Direction::{Back, Forward};
use super::{Plan, conflict, unknown};
use crate::diff;
use crate::pages::{Location, href};
use crate::source::{Source, api_error};
use crate::view::{Action, Block};

const UNDO: RolloutOperation = RolloutOperation::Undo(None);

/// Each button carries the version that the page showed.
pub(super) async fn buttons(source: &Source, subscription: &Value, rollout: &Value) -> Vec<Action> {
    let version = Rollout::view(rollout)
        .status()
        .target_version()
        .unwrap_or_default();
    let query = query_string(&[("rollout", meta::name(rollout)), ("version", version)]);
    let href = |verb: &str| format!("{}/{verb}{query}", href::application(subscription));
    let can = async |verb| source.can(verb, &ROLLOUTS, Some(meta::namespace(rollout))).await == Ok(true);
    if !can("patch").await {
        return Vec::new();
    }
    let is_paused = Rollout::view(rollout).spec().paused() == Some(true);
    let has_failed = RolloutOperation::Retry.applies_to(rollout);
    let buttons = [
        (Rollout::view(rollout).unapproved_wave().is_some() && can("approve").await)
            .then(|| Action::link("Approve…", href("approve"))),
        UNDO.applies_to(rollout)
            .then(|| Action::link("Undo…", href("undo"))),
        has_failed.then(|| Action::link("Retry…", href("retry"))),
        (!is_paused && !has_failed).then(|| Action::link("Pause…", href("pause"))),
        is_paused.then(|| Action::link("Resume…", href("resume"))),
    ];
    buttons.into_iter().flatten().collect()
}

pub(super) async fn plan<'a>(
    source: &'a Source,
    subscription: &Value,
    namespace: &'a str,
    verb: &str,
    location: &Location,
) -> Result<Plan<'a>, ApiError> {
    let (hub, name) = (&source.hub, meta::name(subscription));
    let rollout = hub
        .client
        .get(&ROLLOUTS, Some(namespace), location.get("rollout"))
        .await;
    let rollout = rollout.map_err(|error| api_error(&error))?;
    if Rollout::view(&rollout).spec().subscription() != name {
        return Err(conflict(
            "the Rollout belongs to another Subscription; nothing was changed",
        ));
    }
    let status = Rollout::view(&rollout).status();
    let [target, stable, earlier] = [
        status.target_version(),
        status.stable_version(),
        status.undo_version(),
    ]
    .map(|version| version.unwrap_or_default().to_owned());
    if matches!(verb, "approve" | "undo" | "retry") && target != location.get("version") {
        return Err(conflict(
            "the Rollout has a newer version than the page showed; nothing was changed",
        ));
    }
    let new = |button| {
        Plan::new(
            button,
            format!("{button} the rollout of {name}"),
            ("patch", ROLLOUTS, namespace),
        )
    };
    let [newer, older] = [&target, &earlier].map(|it| Rollout::view(&rollout).status().title_of(it));
    let (mut plan, operation) = match verb {
        "approve" => {
            let wave = Rollout::view(&rollout)
                .unapproved_wave()
                .ok_or_else(|| conflict("no wave is waiting for approval"))?;
            let mut plan = Plan::new(
                "Approve",
                format!("Approve the wave “{wave}” of {name}"),
                ("approve", ROLLOUTS, namespace),
            );
            let status = Rollout::view(&rollout)
                .status()
                .waves()
                .iter()
                .find(|it| it.name() == wave);
            let clusters = status
                .and_then(|it| fleet_api::view::unsigned(it.clusters()))
                .unwrap_or(0);
            let clusters = overview::pluralize(clusters, "cluster", "clusters");
            plan.say(format!(
                "This wave ({clusters}) gets {newer}, which then goes on to the next approval or the end."
            ));
            if let Some(warning) = approval_warning(hub, &rollout).await {
                plan.warn(format!("Note that {warning}"));
            }
            compare(source, &mut plan, subscription, [&stable, &target], Forward).await;
            let name = qualified_name(&rollout);
            return Ok(plan.writing(async move { approve(hub, &name, Some(&target)).await.map(drop) }));
        }
        "undo" => (new("Undo"), UNDO),
        "retry" => (new("Retry"), RolloutOperation::Retry),
        "pause" => (new("Pause"), RolloutOperation::Pause),
        "resume" => (new("Resume"), RolloutOperation::Resume),
        _ => return Err(unknown(verb)),
    };
    match operation {
        _ if !operation.applies_to(&rollout) => {
            return Err(conflict(
                "this does not apply to the Rollout in its current state",
            ));
        }
        RolloutOperation::Undo(_) => {
            plan.say(format!(
                "Every cluster that has {newer} returns to {older}. The templates keep the newer content, which is not \
                 delivered again until it changes or you retry it. Data that only it has stays."
            ));
            compare(source, &mut plan, subscription, [&target, &earlier], Back).await;
        }
        RolloutOperation::Retry => {
            plan.say(format!("The failed {newer} is rolled out again."));
            compare(source, &mut plan, subscription, [&stable, &target], Forward).await;
        }
        RolloutOperation::Pause => {
            plan.say("No further cluster is updated. Those that have the new revision keep it.");
            plan.warn("Failures are not evaluated, so nothing rolls back by itself until you resume.");
        }
        RolloutOperation::Resume => plan.say(format!("The rollout of {newer} continues.")),
    }
    Ok(plan.writing(async move { operation.send(hub, &rollout).await.map(drop) }))
}

/// Only a step forward deletes data.
#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Forward,
    Back,
}

/// A version that cannot be read must not prevent a rollback.
async fn compare(
    source: &Source,
    plan: &mut Plan<'_>,
    subscription: &Value,
    [from, to]: [&str; 2],
    direction: Direction,
) {
    match Preview::of_versions(&source.hub, subscription, from, to).await {
        Ok(preview) => {
            plan.effect
                .extend(diff::losses(&preview).filter(|_| direction == Forward));
            plan.changes = diff::blocks(&preview.changes);
        }
        Err(error) => {
            plan.changes
                .push(Block::failure("the versions", &api_error(&error)));
            plan.warn(match direction {
                Forward => "What only one of the versions has is created or deleted, with its data.",
                Back => "What only one of the versions has is created or deleted, unless it holds data.",
            });
        }
    }
}

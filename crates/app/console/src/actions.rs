//! An application's buttons, equivalent to `tombolo rollout pause`, `resume`, `undo` and `retry`.

use api::apps::SUBSCRIPTIONS;
use api::rollouts::ROLLOUTS;
use commands::RolloutOperation;
use http::Uri;
use kubeio::query_string;
use machinery::{ApiError, Reason, meta};
use overview::text;
use serde_json::Value;

use crate::pages::{Location, href, is_name};
use crate::source::{Source, api_error};
use crate::view::Action;

const ACTIONS: [(&str, RolloutOperation); 4] = [
    ("Pause", RolloutOperation::Pause),
    ("Resume", RolloutOperation::Resume),
    ("Undo", RolloutOperation::Undo(None)),
    ("Retry", RolloutOperation::Retry),
];

fn version(rollout: &Value) -> &str {
    text(&rollout["status"]["targetVersion"])
}

/// Returns the buttons that apply to a Rollout. Each carries the version that the page showed.
pub(crate) fn for_rollout(subscription: &Value, rollout: &Value) -> Vec<Action> {
    let is_paused = api::rollouts::is_paused(rollout);
    let is_offered = |operation: RolloutOperation| match operation {
        RolloutOperation::Pause => !is_paused && !RolloutOperation::Retry.applies_to(rollout),
        RolloutOperation::Resume => is_paused,
        RolloutOperation::Undo(_) | RolloutOperation::Retry => operation.applies_to(rollout),
    };
    let operations = ACTIONS
        .into_iter()
        .filter(|(_, operation)| is_offered(*operation));
    let action = |(label, operation): (&'static str, RolloutOperation)| {
        let query = query_string(&[("rollout", meta::name(rollout)), ("version", version(rollout))]);
        let short = distribution::rollout::short_version(version(rollout));
        Action {
            label,
            href: format!(
                "{}/{}{query}",
                href::application(subscription),
                label.to_lowercase()
            ),
            question: (operation == RolloutOperation::Undo(None))
                .then(|| format!("Roll all clusters back from version {short}?")),
        }
    };
    operations.map(action).collect()
}

/// Returns the Undo button for a Subscription that has a history and no Rollout.
pub(crate) fn undo(subscription: &Value, revision: u64) -> Action {
    Action {
        label: "Undo",
        href: format!("{}/undo?revision={revision}", href::application(subscription)),
        question: Some(format!("Restore revision {revision} in all clusters?")),
    }
}

pub(crate) fn page_of(uri: &Uri) -> &str {
    let page = uri.path().rsplit_once('/').map(|(page, _)| page);
    page.filter(|it| it.starts_with("/applications/")).unwrap_or("/")
}

pub(crate) async fn perform(source: &Source, uri: &Uri) -> Result<(), ApiError> {
    let location = Location::from_uri(uri);
    let unknown = || ApiError::new(Reason::NotFound, format!("there is no action {}", uri.path()));
    let ["applications", namespace, name, verb] = location.segments()[..] else {
        return Err(unknown());
    };
    let rollout = Some(location.get("rollout")).filter(|it| !it.is_empty());
    let operation = ACTIONS
        .into_iter()
        .find(|(label, _)| label.to_lowercase() == verb);
    let (_, operation) = operation
        .filter(|_| [namespace, name].into_iter().chain(rollout).all(is_name))
        .ok_or_else(unknown)?;
    let (hub, conflict) = (&source.hub, |message: &str| {
        ApiError::new(Reason::Conflict, message)
    });
    let failed = |error: commands::Error| {
        if let commands::Error::Missing(message) = &error {
            conflict(message)
        } else {
            api_error(&error)
        }
    };
    if let Some(rollout) = rollout {
        let rollout = hub
            .client
            .get(&ROLLOUTS, Some(namespace), rollout)
            .await
            .map_err(|error| api_error(&error))?;
        if matches!(operation, RolloutOperation::Undo(_) | RolloutOperation::Retry)
            && version(&rollout) != location.get("version")
        {
            return Err(conflict(
                "the Rollout has a newer version than the page showed; nothing was changed",
            ));
        }
        return operation.send(hub, &rollout).await.map(drop).map_err(failed);
    }
    let subscription = hub
        .client
        .get(&SUBSCRIPTIONS, Some(namespace), name)
        .await
        .map_err(|error| api_error(&error))?;
    let target = commands::undo_target(hub, &subscription).await.map_err(failed)?;
    if operation != RolloutOperation::Undo(None)
        || target.is_none()
        || target != location.get("revision").parse().ok()
    {
        return Err(conflict(
            "the application has changed since the page showed it; nothing was undone",
        ));
    }
    commands::undo(hub, &subscription, target, &mut std::io::sink())
        .await
        .map_err(failed)
}

//! An application's revisions: who made each one, and what it changed.

use std::time::Duration;

use application::history::{revision_changes, revision_log};
use fleet_api::rollouts::Rollout;
use fleet_status::overview::text;
use k8s_client::query_string;
use machinery::json::{list, strings};
use machinery::{ApiError, meta};
use serde_json::Value;

use super::{href, time};
use crate::diff;
use crate::source::{Loaded, Source, command_error};
use crate::view::{Action, Block, Cell, Page, Section, link};

const MAX_CHANGES: usize = 3;

/// Returns the log of the revisions, oldest first.
pub(super) async fn read(source: &Source, subscription: &Value) -> Loaded<Value> {
    let (hub, object) = (source.hub.clone(), subscription.clone());
    let read = async move {
        revision_log(&hub, &object)
            .await
            .map(Value::from)
            .map_err(command_error)
    };
    let key = format!("history {}", meta::uid(subscription));
    source
        .poll(&source.hub_server(), &key, Duration::from_secs(2), |_| read)
        .await
}

/// A commit's description names its author.
fn origin(revision: &Value) -> String {
    match (
        revision["commit"].as_str(),
        revision["restored"].as_u64(),
        text(&revision["author"]),
    ) {
        (Some(commit), ..) => commit.to_owned(),
        (None, Some(number), "") => format!("rollback to {number}"),
        (None, Some(number), author) => format!("rollback to {number} by {author}"),
        (None, None, author) => author.to_owned(),
    }
}

pub(super) fn section(subscription: &Value, log: Loaded<Value>) -> Section {
    let row = |revision: &Value| {
        let number = &revision["revision"];
        let mut changes = Vec::from_iter(strings(&revision["changes"]).map(str::to_owned));
        if changes.len() > MAX_CHANGES {
            changes.sort_by_key(|it| !it.ends_with(')'));
            let more = changes.split_off(MAX_CHANGES - 1).len();
            changes.push(format!("and {more} more"));
        }
        let page = format!("{}/revisions/{number}", href::application(subscription));
        [
            link(format!("Revision {number}"), page).into(),
            time(revision["creationTimestamp"].as_str()),
            origin(revision).into(),
            Cell::Code(changes),
        ]
    };
    let show = |log: Value| match list(&log) {
        [] => vec![Block::hint(
            "It has no history. That starts with a Source, or with:",
            "tombolo apply --subscription",
        )],
        all => vec![Block::table(
            ["Revision", "When", "Commit or author", "Changes"],
            all.iter().rev().map(row),
        )],
    };
    Section::new(
        "Revisions",
        match log {
            Some(Err(error)) if error.code == 403 => vec![Block::text(
                "The revisions are stored in Secrets, which you may not list.",
            )],
            log => super::blocks("the revisions", log, show),
        },
    )
}

pub(super) async fn load(source: &Source, subscription: &Value, number: &str) -> Result<Page, ApiError> {
    let log = read(source, subscription).await.transpose()?.unwrap_or_default();
    let number = number.parse::<u64>().ok();
    let found = list(&log).iter().position(|it| it["revision"].as_u64() == number);
    let (index, number) = found
        .zip(number)
        .ok_or_else(|| super::not_found("the history has no such revision".to_owned()))?;
    let changes = revision_changes(&source.hub, subscription, number)
        .await
        .map_err(command_error)?;
    let (page, namespace) = (
        href::application(subscription),
        Some(meta::namespace(subscription)),
    );
    let rollouts = source.visible(&fleet_api::rollouts::ROLLOUTS).await;
    let has_rollout = rollouts.iter().any(|it| {
        Some(meta::namespace(it)) == namespace
            && Rollout::view(it).spec().subscription() == meta::name(subscription)
    });
    let can_restore = !has_rollout
        && source
            .can("patch", &fleet_api::apps::SUBSCRIPTIONS, namespace)
            .await?;
    let restore = format!(
        "{page}/restore{}",
        query_string(&[("revision", &number.to_string())])
    );
    let facts = vec![
        ("When", time(log[index]["creationTimestamp"].as_str())),
        ("Commit or author", origin(&log[index]).into()),
    ];
    Ok(Page {
        context: vec![link(meta::name(subscription), page).into()],
        title: format!("Revision {number}"),
        status: None,
        actions: Vec::from_iter(can_restore.then(|| Action::link("Restore…", restore))),
        sections: vec![
            Section::card([Block::Facts(facts)]),
            Section::new("Changes", diff::blocks(&changes)).subtitled(match index {
                0 => "its whole content, since no earlier revision is kept",
                _ => "since the revision before it",
            }),
        ],
    })
}

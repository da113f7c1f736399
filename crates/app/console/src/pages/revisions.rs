//! An application's revisions: who made each one, and what it changed.

use std::collections::BTreeMap;
use std::time::Duration;

use application::explain::Explanation;
use application::history::{revision_changes, revision_log};
use distribution::revision::abbreviate;
use fleet_api::pause::Pause;
use fleet_api::revisions::{Name, RevisionSpec};
use fleet_api::rollouts::{Rollout, short_version, version_title};
use k8s_client::query_string;

use machinery::{ApiError, meta};
use serde_json::{Value, json};

use super::{commits, href, time};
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
            .map(|it| json!(it))
            .map_err(command_error)
    };
    let key = format!("history {}", meta::uid(subscription));
    source
        .poll(&source.hub_server(), &key, Duration::from_secs(2), |_| read)
        .await
}

fn parse(log: Value) -> Vec<RevisionSpec> {
    serde_json::from_value(log).unwrap_or_default()
}

/// Names the revision that each cluster is assigned.
pub(super) struct Assigned<'a> {
    subscription: &'a Value,
    explanation: Option<&'a Explanation>,
    /// The name for clusters that no Rollout or pause holds back.
    newest: Option<String>,
    /// By abbreviated version.
    names: BTreeMap<String, String>,
}

impl<'a> Assigned<'a> {
    pub(super) fn new(subscription: &'a Value, explanation: Option<&'a Explanation>, log: &[Value]) -> Self {
        // A Rollout's status names only its own versions, and not everybody may read the log.
        let logged = parse(log.into()).into_iter().filter_map(|it| {
            Some((
                short_version(&it.version?).to_owned(),
                Name::new(it.number, it.commit.as_deref()).to_string(),
            ))
        });
        let mut names = BTreeMap::from_iter(logged);
        for state in explanation.iter().flat_map(|it| it.rollout_states.values()) {
            if let Some(version) = state.version.as_ref().filter(|it| !names.contains_key(*it)) {
                names.insert(version.clone(), version_title(version, state.revision.clone()));
            }
        }
        Self {
            subscription,
            explanation,
            newest: Name::current(subscription).map(|it| it.to_string()),
            names,
        }
    }

    /// Returns `None` if the cluster has none yet, or keeps an earlier one that is not recorded.
    pub(super) fn in_cluster(&self, cluster: &Value) -> Option<&str> {
        let name = match self.explanation?.rollout_states.get(meta::namespace(cluster)) {
            _ if !Pause::all(self.subscription, cluster).is_empty() => None,
            Some(state) => self.names.get(state.version.as_ref()?),
            None => self.newest.as_ref(),
        };
        name.map(String::as_str)
    }
}

/// A commit's description names its author.
fn origin(revision: &RevisionSpec, repository: &str) -> Cell {
    let text = match (&revision.commit, revision.restored, &revision.author) {
        (Some(commit), None, _) => commit.clone(),
        (_, Some(number), None) => format!("rollback to {number}"),
        (_, Some(number), Some(author)) => format!("rollback to {number} by {author}"),
        (None, None, author) => author.clone().unwrap_or_default(),
    };
    commits::cell(
        text,
        repository,
        revision.commit_id.as_deref().unwrap_or_default(),
    )
}

pub(super) fn section(subscription: &Value, repository: &str, log: Loaded<Value>) -> Section {
    let row = |revision: &RevisionSpec| {
        let (number, mut changes) = (revision.number, revision.changes.clone());
        abbreviate(&mut changes, MAX_CHANGES);
        let page = format!("{}/revisions/{number}", href::application(subscription));
        [
            link(format!("Revision {number}"), page).into(),
            time(Some(&revision.created_at)),
            origin(revision, repository),
            Cell::Code(changes),
        ]
    };
    let show = |log: Value| match &parse(log)[..] {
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
    let log = parse(read(source, subscription).await.transpose()?.unwrap_or_default());
    let number = number.parse::<u64>().ok();
    let found = log.iter().position(|it| Some(it.number) == number);
    let (index, number) = found
        .zip(number)
        .ok_or_else(|| super::not_found("the history has no such revision".to_owned()))?;
    let (revision, changes) = (
        &log[index],
        revision_changes(&source.hub, subscription, number).await,
    );
    let changes = match changes.map_err(command_error) {
        Err(error) if error.code == 403 => {
            let listed = Block::table(["Change"], revision.changes.iter().map(|it| [it.clone().into()]));
            vec![
                listed,
                Block::text("The content is only for those who may read Secrets."),
            ]
        }
        changes => diff::blocks(&changes?),
    };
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
    let sources = source.visible(&fleet_api::sources::SOURCES).await;
    let repository = commits::repository(&sources, subscription);
    let mut facts = vec![
        ("When", time(Some(&revision.created_at))),
        ("Commit or author", origin(revision, repository)),
    ];
    // The first one names the revision.
    facts.extend(
        revision
            .commits
            .iter()
            .skip(1)
            .map(|it| ("After", commits::cell(it.to_string(), repository, &it.id))),
    );
    facts.extend(
        revision
            .version
            .as_deref()
            .map(|it| ("Version", short_version(it).to_owned().into())),
    );
    Ok(Page {
        context: vec![link(meta::name(subscription), page).into()],
        title: format!("Revision {number}"),
        status: None,
        actions: Vec::from_iter(can_restore.then(|| Action::link("Restore…", restore))),
        sections: vec![
            Section::card([Block::Facts(facts)]),
            Section::new("Changes", changes).subtitled(match index {
                0 => "its whole content, since no earlier revision is kept",
                _ => "since the revision before it",
            }),
        ],
    })
}

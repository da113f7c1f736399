//! An application: its problems, its rollout, its readiness, its placement and its overrides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::apps::{DESCRIPTIONS, SUBSCRIPTIONS};
use api::labels::SUBSCRIPTION_UID;
use commands::{Explanation, Lister as _};
use machinery::{ApiError, meta};
use overview::Snapshot;
use search_api::PEDIA_CLUSTERS;
use serde_json::Value;

use super::fleet::{self, Cluster, Filter};
use super::{Location, ROWS, href, matrix, not_found, overrides, problems, rollout};
use crate::actions;
use crate::source::{Source, api_error};
use crate::view::{Block, Health, Page, Section, link};

const FILTER_FROM: usize = 10;

pub(super) async fn load(
    source: &Arc<Source>,
    namespace: &str,
    name: &str,
    location: &Location,
) -> Result<Page, ApiError> {
    let listed = source
        .objects(&SUBSCRIPTIONS, Some(namespace), "")
        .await
        .map_err(|error| api_error(&error))?;
    let subscription = listed.into_iter().find(|it| meta::name(it) == name);
    let subscription =
        subscription.ok_or_else(|| not_found(format!("Subscription {namespace}/{name} not found")))?;
    let snapshot = source.snapshot(Some(subscription.clone())).await?;
    let report = overview::report(&snapshot);
    let status = problems::app_status(&report.subscriptions[0], &report, snapshot.now);
    let unavailable = if status.health == Health::Busy {
        Health::Busy
    } else {
        Health::Error
    };

    let (filter, pedia_clusters) = (
        Filter::new(location.get("q")),
        source.visible(&PEDIA_CLUSTERS).await,
    );
    let mut clusters = fleet::all(snapshot.clusters.as_deref().unwrap_or_default(), &pedia_clusters);
    clusters.retain(|it| it.member().is_some());
    let field = (clusters.len() >= FILTER_FROM || !filter.is_empty()).then(|| filter.field());
    clusters.retain(|it| filter.matches(it.object));
    let keys: BTreeSet<_> = api::apps::bound_clusters(&subscription).collect();
    let bound = clusters
        .iter()
        .filter(|it| keys.contains(&(meta::namespace(it.object), it.name())));
    let bound: Vec<Cluster<'_>> = bound.copied().collect();

    let selector = format!("{SUBSCRIPTION_UID}={}", meta::uid(&subscription));
    let readiness = match source.objects(&DESCRIPTIONS, None, &selector).await {
        _ if keys.is_empty() => vec![Block::text("It is not scheduled to any cluster.")],
        Ok(_) if bound.is_empty() && !filter.is_empty() => vec![filter.no_match()],
        Ok(descriptions) if !bound.is_empty() => {
            matrix::blocks(&subscription, &bound, &descriptions, unavailable, location)
        }
        Ok(_) | Err(_) => vec![
            matrix::totals(&report.subscriptions[0].feeds, unavailable),
            Block::text(
                "The state in each cluster needs permission to list ManagedClusters and Descriptions.",
            ),
        ],
    };
    let explanation = source.explanation(&subscription).await;
    let strategy = explanation
        .as_ref()
        .and_then(|it| it.as_ref().ok())
        .map_or("", |it| it.strategy());
    Ok(Page {
        context: vec![
            link("Applications", "/#applications".to_owned()).into(),
            namespace.into(),
        ],
        title: name.to_owned(),
        status: Some(status),
        sections: vec![
            problems::section(&report, &snapshot, location),
            snapshot.sources.first().map(|it| origin(it)).unwrap_or_default(),
            history(source, &subscription, &snapshot).await,
            Section::new("Readiness", field.into_iter().chain(readiness)),
            Section::new(
                "Placement",
                super::blocks("the placement", explanation, |it| {
                    placement(&it, &clusters, location)
                }),
            )
            .subtitled(strategy),
            Section::new(
                "Overrides",
                overrides::blocks(&subscription, &bound, &snapshot, location),
            ),
        ],
    })
}

/// Names the commit that a Source has applied.
fn origin(source: &Value) -> Section {
    let revision = &source["status"]["revision"];
    Section::new("Source", [Block::text(api::sources::describe(revision))])
        .subtitled(overview::text(&revision["url"]))
}

/// Shows the Rollout, or else an Undo button for the previous revision.
async fn history(source: &Source, subscription: &Arc<Value>, snapshot: &Snapshot) -> Section {
    if let Some(rollout) = snapshot.rollout_of(subscription) {
        return rollout::section(subscription, &rollout);
    }
    let (hub, object) = (source.hub.clone(), subscription.clone());
    let read = async move { Ok(commands::undo_target(&hub, &object).await.ok().flatten().into()) };
    let key = format!("history {}", meta::uid(subscription));
    let target = source
        .poll(&source.hub_server(), &key, Duration::from_secs(3), |_| read)
        .await;
    let Some(revision) = target.and_then(|it| it.ok()?.as_u64()) else {
        return Section::default();
    };
    let command = format!(
        "tombolo rollout history {}",
        overview::qualified_name(subscription)
    );
    let hint = Block::hint(
        "Without a Rollout, a change reaches all clusters at once. The revisions:",
        command,
    );
    Section::new(
        "Rollout",
        [hint, Block::Actions(vec![actions::undo(subscription, revision)])],
    )
}

fn placement(explanation: &Explanation, clusters: &[Cluster<'_>], location: &Location) -> Vec<Block> {
    let by_key: BTreeMap<_, _> = explanation
        .rows
        .iter()
        .map(|it| ((&*it.cluster.namespace, &*it.cluster.name), it))
        .collect();
    let mut rows: Vec<_> = clusters
        .iter()
        .filter_map(|it| Some((it, *by_key.get(&(meta::namespace(it.object), it.name()))?)))
        .collect();
    rows.sort_by_key(|(_, row)| (row.verdict == "unmatched", row.verdict == "chosen"));
    let (shown, pager) = location.paginate("placements", &rows, ROWS);
    let cells = shown.iter().map(|(cluster, row)| {
        let health = match row.verdict {
            "chosen" => Health::Ok,
            "rejected" | "leaving" => Health::Warning,
            _ => Health::Neutral,
        };
        let namespace = meta::namespace(cluster.object);
        let why = match (&*row.message, &*row.remedy) {
            ("", _) => "it matches a subscriber and passes all filters".to_owned(),
            (why, "") => why.to_owned(),
            (why, remedy) => format!("{why}. To change that: {remedy}"),
        };
        let share = explanation.share(&row.cluster);
        vec![
            link(cluster.name(), href::cluster(cluster.object)).into(),
            health.status(row.verdict).into(),
            why.into(),
            row.total.map(|it| it.to_string()).unwrap_or_default().into(),
            if share == "-" { "".into() } else { share.into() },
            explanation.wave(namespace).unwrap_or_default().into(),
            explanation.version(namespace).unwrap_or_default().into(),
            explanation.waiting(namespace).unwrap_or_default().into(),
        ]
    });
    let head = [
        "Cluster", "Verdict", "Why", "Score", "Replicas", "Wave", "Version", "Delivery",
    ]
    .map(str::to_owned);
    let table =
        (!rows.is_empty()).then(|| Block::Table(head.into(), cells.collect()).without_empty_columns());
    let conclusion = explanation
        .conclusion
        .lines()
        .next()
        .map(|it| Block::text(format!("Scheduler: {it}")));
    [table, pager, conclusion].into_iter().flatten().collect()
}

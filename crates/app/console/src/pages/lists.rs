//! The lists of all clusters and of all applications.

use std::collections::HashMap;
use std::sync::Arc;

use fleet_api::apps::Subscription;
use fleet_api::teams::Tenancy;
use fleet_status::overview::{self};
use machinery::{ApiError, meta};

use super::health::{self, ClusterHealth};
use super::listing::{self, Row};
use super::{Location, fleet, href, rollout, roots, summary, time};
use crate::source::Source;
use crate::view::{Block, Cell, Health, Page, Section, link};

fn page(
    title: &'static str,
    rows: Vec<Row<'_>>,
    titles: &[&'static str],
    empty: Block,
    location: &Location,
) -> Page {
    let healths = Vec::from_iter(rows.iter().map(|it| it.health));
    let blocks = match rows.is_empty() {
        true => vec![empty],
        false => listing::blocks(&title.to_lowercase(), titles, rows, location),
    };
    Page {
        title: title.to_owned(),
        status: (!healths.is_empty()).then(|| listing::tally(&healths)),
        sections: vec![Section::card(
            blocks.into_iter().map(Block::without_empty_columns),
        )],
        ..Page::default()
    }
}

pub(super) async fn clusters(source: &Arc<Source>, location: &Location) -> Result<Page, ApiError> {
    let snapshot = source.snapshot(None).await?;
    let report = overview::report(&snapshot);
    let health = ClusterHealth::read(source, &snapshot, &health::applications(&snapshot, &report)).await;
    let mut bound: HashMap<&str, usize> = HashMap::new();
    for namespace in snapshot
        .subscriptions
        .iter()
        .flat_map(|it| Subscription::view(it).status().bound_namespaces())
    {
        *bound.entry(namespace).or_default() += 1;
    }
    let all = fleet::all(
        snapshot.clusters.as_deref().unwrap_or_default(),
        &snapshot.pedia_clusters,
    );
    let rows = all.into_iter().map(|cluster| {
        let (object, status) = (
            &**cluster.object,
            health.status(cluster, snapshot.tunnels.as_ref()).note(""),
        );
        let (total, unavailable) = (
            bound.get(meta::namespace(object)).copied().unwrap_or(0),
            health.unavailable(cluster),
        );
        let (available, (ready, nodes)) = (total.saturating_sub(unavailable.count), cluster.nodes());
        let is_known =
            !unavailable.is_incomplete && !overview::has_lost_tunnel(object, snapshot.tunnels.as_ref());
        let meter = |part: i128, whole: i128| match whole {
            0 => "".into(),
            _ => Cell::Meter(part, whole, format!("{part} of {whole}")),
        };
        let reported = fleet_api::clusters::ManagedCluster::view(object).status();
        let version = reported
            .k8s_version()
            .unwrap_or(search_api::PediaCluster::view(object).status().version());
        Row {
            object,
            health: status.health,
            cells: vec![
                link(cluster.name(), href::cluster(object)).into(),
                status.into(),
                if is_known {
                    meter(available as i128, total as i128)
                } else {
                    format!("? of {total}").into()
                },
                meter(ready, nodes),
                fleet::nodes_at_risk(object)
                    .map_or("".into(), |it| Health::Warning.status(it.to_string()).into()),
                version.into(),
                fleet_api::clusters::ManagedCluster::view(object)
                    .status()
                    .agent_version()
                    .unwrap_or_default()
                    .into(),
                time(reported.last_observed_time()),
            ],
        }
    });
    let titles = [
        "Name",
        "Status",
        "Applications",
        "Nodes",
        "Edge nodes at risk",
        "Kubernetes",
        "Agent",
        "Heartbeat",
    ];
    Ok(page(
        "Clusters",
        rows.collect(),
        &titles,
        summary::no_clusters(&snapshot),
        location,
    ))
}

pub(super) async fn applications(source: &Arc<Source>, location: &Location) -> Result<Page, ApiError> {
    let snapshot = source.snapshot(None).await?;
    let (report, tenancy) = (
        overview::report(&snapshot),
        Tenancy::new(&snapshot.teams, &snapshot.team_namespaces),
    );
    let sources: HashMap<_, _> = snapshot
        .sources
        .iter()
        .map(|it| (meta::namespaced_name(it), it))
        .collect();
    let rows = health::applications(&snapshot, &report)
        .into_iter()
        .map(|it| Row {
            object: it.object,
            health: it.status.health,
            cells: vec![
                it.link(),
                sources
                    .get(&meta::namespaced_name(it.object))
                    .map_or("".into(), |it| roots::sync_status(it).note("").into()),
                it.status.clone().into(),
                it.meter(),
                tenancy
                    .owner(&it.summary.namespace)
                    .team()
                    .map_or("", |it| &it.team)
                    .into(),
                it.summary
                    .rollout
                    .as_ref()
                    .map_or("".into(), |it| rollout::state(it).into()),
                meta::annotation(it.object, fleet_api::sources::COMMIT)
                    .unwrap_or_default()
                    .into(),
                time(Some(meta::creation_timestamp(it.object))),
            ],
        });
    let titles = [
        "Name",
        "Sync",
        "Status",
        "Clusters",
        "Team",
        "Rollout",
        "Last change",
        "Created",
    ];
    let mut page = page(
        "Applications",
        rows.collect(),
        &titles,
        summary::no_applications(&snapshot),
        location,
    );
    // The rows lack an application that was held from the start.
    let unsynced = snapshot
        .sources
        .iter()
        .filter(|it| roots::sync_status(it).health == Health::Error)
        .count();
    if unsynced > 0 && page.status.as_ref().is_none_or(|it| it.health != Health::Error) {
        page.status = Some(Health::Error.status(format!("{unsynced} not synced")));
    }
    page.sections
        .push(Section::new("Roots", roots::tree(&snapshot, &report, location)));
    Ok(page)
}

//! The lists of all clusters and of all applications.

use std::collections::HashMap;
use std::sync::Arc;

use fleet_api::apps::Subscription;
use fleet_api::kstatus;
use fleet_api::teams::Tenancy;
use fleet_status::overview::{self};
use machinery::{ApiError, meta};

use super::health::{self, ClusterHealth};
use super::listing::{self, Row};
use super::{Location, fleet, href, rollout, summary, time};
use crate::source::Source;
use crate::view::{Block, Cell, Health, Page, Section, link};

/// The deepest level that the style sheet indents.
const MAX_DEPTH: u8 = 6;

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
                    .agent_release()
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
    let rows = health::applications(&snapshot, &report).into_iter().map(|it| {
        let key = (&it.summary.namespace, &it.summary.name);
        let origin = report.sources.iter().find(|it| (&it.namespace, &it.name) == key);
        Row {
            object: it.object,
            health: it.status.health,
            cells: vec![
                it.link(),
                it.status.clone().into(),
                it.meter(),
                tenancy.owner(key.0).team().map_or("", |it| &it.team).into(),
                it.summary
                    .rollout
                    .as_ref()
                    .map_or("".into(), |it| rollout::state(it).into()),
                origin.map_or("", |it| &it.revision).into(),
                time(Some(meta::creation_timestamp(it.object))),
            ],
        }
    });
    let titles = [
        "Name", "Status", "Clusters", "Team", "Rollout", "Source", "Created",
    ];
    let mut page = page(
        "Applications",
        rows.collect(),
        &titles,
        summary::no_applications(&snapshot),
        location,
    );
    page.sections.extend(roots(&snapshot, location));
    Ok(page)
}

/// The applications of each root as a tree, with those that have no Subscription yet.
fn roots(snapshot: &overview::Snapshot, location: &Location) -> Option<Section> {
    let view = fleet_api::sources::Source::view;
    let all = overview::source_tree(
        snapshot
            .sources
            .iter()
            .map(|it| &**it)
            .filter(|it| view(it).is_root() || view(it).root().is_some()),
    );
    let (shown, pager) = location.paginate("roots", &all, super::ROWS);
    let rows = shown.iter().map(|&(depth, source)| {
        let ready = overview::condition(source, fleet_api::reasons::READY);
        let (health, note) = match kstatus::Health::of(source) {
            kstatus::Health::Ready => (Health::Ok, ""),
            kstatus::Health::Reconciling => (Health::Busy, overview::text(&ready["message"])),
            kstatus::Health::Stalled => (Health::Error, overview::text(&ready["message"])),
        };
        let own = snapshot.subscriptions.iter().find(|it| {
            meta::name(it) == meta::name(source) && meta::namespace(it) == meta::namespace(source)
        });
        let name = link(
            meta::name(source),
            own.map(|it| href::application(it)).unwrap_or_default(),
        );
        let caption = if depth == 0 { meta::namespace(source) } else { "" };
        [
            Cell::Branch(
                u8::try_from(depth).unwrap_or(MAX_DEPTH).min(MAX_DEPTH),
                caption.to_owned(),
                name,
            ),
            health
                .status(super::problems::humanize(
                    ready["reason"].as_str().unwrap_or("Pending"),
                ))
                .note(note)
                .into(),
            view(source).status().revision().name().into(),
        ]
    });
    (!all.is_empty()).then(|| {
        Section::new(
            "Roots",
            [Block::table(["Source", "Status", "Commit"], rows)]
                .into_iter()
                .chain(pager),
        )
    })
}

//! The overview: problems, clusters, applications and rollouts.

use std::sync::Arc;

use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::rollouts::ROLLOUTS;
use fleet_status::overview::{self, Report, Snapshot};
use k8s_client::query_string;
use machinery::{ApiError, ApiResource};
use search_api::PEDIA_CLUSTERS;

use super::health::{self, Application, ClusterHealth};
use super::listing::{self, Filter, Grouping};
use super::{Location, fleet, is_hidden, problems, rollout};
use crate::source::Source;
use crate::view::{Block, Health, Page, Section, Tile, link};

/// Up to this many clusters, each has a named tile. In a larger fleet only the worst do.
const NAMED_TILES: usize = 30;
const WORST_TILES: usize = 10;
const ROWS: usize = 10;
/// The labels that the tiles are grouped by without being asked.
const GROUP_LABELS: [&str; 5] = [
    "env",
    "environment",
    "stage",
    "region",
    "topology.kubernetes.io/region",
];

pub(super) async fn load(source: &Arc<Source>, location: &Location) -> Result<Page, ApiError> {
    let snapshot = source.snapshot(None).await?;
    let report = overview::report(&snapshot);
    let all = health::applications(&snapshot, &report);
    let health = ClusterHealth::read(source, &snapshot, &all).await;
    Ok(Page {
        title: "Overview".to_owned(),
        status: Some(problems::overall(&report)),
        sections: vec![
            problems::section(&report, &snapshot, location),
            Section::new("", [figures(&report, &snapshot, &all)]),
            Section::new("Clusters", clusters(&snapshot, &health, location)),
            Section::new("Applications", applications(&all, &snapshot)).half(),
            Section::new("Rollouts", rollouts(&all, &snapshot, location)).half(),
        ],
        ..Page::default()
    })
}

fn figures(report: &Report, snapshot: &Snapshot, applications: &[Application<'_>]) -> Block {
    let figure = |title: &str,
                  href: &str,
                  resource: &ApiResource,
                  (good, all): (usize, usize),
                  bad: Health,
                  what: &str| Tile {
        link: link(title, href.to_owned()),
        status: match all {
            0 if is_hidden(snapshot, resource) => Health::Neutral.status("No access"),
            0 if snapshot.has_limited_role && *resource == PEDIA_CLUSTERS => {
                Health::Neutral.status("Not shown")
            }
            0 => Health::Neutral.status("None"),
            _ => bad
                .ok_or(good == all)
                .status(format!("{good} of {all}"))
                .note(what),
        },
    };
    let clusters = report.clusters.map(|it| (it.ready, it.total));
    let worst = applications.first().map(|it| it.status.health);
    let available = (
        applications
            .iter()
            .filter(|it| it.status.health == Health::Ok)
            .count(),
        applications.len(),
    );
    let nodes = fleet::all(snapshot.clusters.as_deref().unwrap_or_default(), &[])
        .into_iter()
        .map(|it| match it.nodes() {
            (_, all) if !fleet_api::clusters::is_ready(it.object) => (0, all),
            nodes => nodes,
        });
    let (ready, all) = nodes.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
    let nodes = (
        usize::try_from(ready).unwrap_or(0),
        usize::try_from(all).unwrap_or(0),
    );
    let search = report.search.map(|it| (it.synced, it.total));
    Block::Figures(vec![
        figure(
            "Member clusters",
            "/clusters",
            &MANAGED_CLUSTERS,
            clusters.unwrap_or_default(),
            Health::Error,
            "ready",
        ),
        figure(
            "Nodes",
            &super::href::search("kind:node"),
            &MANAGED_CLUSTERS,
            nodes,
            Health::Warning,
            "ready",
        ),
        figure(
            "Applications",
            "/applications",
            &SUBSCRIPTIONS,
            available,
            worst.unwrap_or_default(),
            "available",
        ),
        figure(
            "Search",
            "/search",
            &PEDIA_CLUSTERS,
            search.unwrap_or_default(),
            Health::Warning,
            "in sync",
        ),
    ])
}

pub(super) fn no_clusters(snapshot: &Snapshot) -> Block {
    match snapshot.clusters {
        Some(_) if snapshot.has_limited_role => Block::text("There is no cluster that you may see."),
        Some(_) => Block::hint(
            "No cluster has joined yet. To add one:",
            "tombolo join --name NAME --parent-url URL --image IMAGE | kubectl --context NAME apply -f -",
        ),
        None => Block::text("This hub has no fleet, or you may not list its ManagedClusters."),
    }
}

fn clusters(snapshot: &Snapshot, health: &ClusterHealth<'_>, location: &Location) -> Vec<Block> {
    let all = fleet::all(
        snapshot.clusters.as_deref().unwrap_or_default(),
        &snapshot.pedia_clusters,
    );
    if all.is_empty() {
        return vec![no_clusters(snapshot)];
    }
    let (filter, objects) = (
        Filter::new(location),
        Vec::from_iter(all.iter().map(|it| &**it.object)),
    );
    let grouping = Grouping::new(&objects, &GROUP_LABELS, location);
    let tiles = all.iter().filter(|it| filter.matches(it.object)).map(|it| {
        let status = health.status(*it, snapshot.tunnels.as_ref());
        (
            &**it.object,
            Tile {
                link: it.link(),
                status,
            },
        )
    });
    let mut tiles = Vec::from_iter(tiles);
    tiles.sort_by_key(|it| it.1.status.health);
    let field = (all.len() > WORST_TILES || !filter.is_empty()).then(|| filter.field());
    let mut blocks = Vec::from_iter(field.into_iter().chain(grouping.tabs()));
    blocks.extend(tiles.is_empty().then(|| filter.no_match()));
    let is_large = tiles.len() > NAMED_TILES;
    if is_large {
        let worst = tiles
            .iter()
            .take(WORST_TILES)
            .filter(|it| it.1.status.health <= Health::Warning);
        let worst = Vec::from_iter(worst.map(|it| it.1.clone()));
        blocks.extend((!worst.is_empty()).then_some(Block::Tiles(worst)));
        let legend = [
            (Health::Error, "with an error"),
            (Health::Warning, "with a warning"),
            (Health::Busy, "updating"),
            (Health::Neutral, "not checked"),
            (Health::Ok, "healthy"),
        ];
        let legend = legend.into_iter().filter_map(|(health, what)| {
            let count = tiles.iter().filter(|it| it.1.status.health == health).count();
            (count > 0).then(|| health.status(format!("{count} {what}")))
        });
        blocks.push(Block::Legend(legend.collect()));
    }
    for (selector, group) in grouping.divide(tiles, |it| it.0) {
        let tiles = Vec::from_iter(group.into_iter().map(|it| it.1));
        blocks.extend((!selector.is_empty()).then(|| {
            Block::Group(Tile {
                link: link(
                    listing::group_title(&selector),
                    format!("/clusters{}", query_string(&[("q", &selector)])),
                ),
                status: listing::tally(&Vec::from_iter(tiles.iter().map(|it| it.status.health))),
            })
        }));
        blocks.push(if is_large {
            Block::Dots(tiles)
        } else {
            Block::Tiles(tiles)
        });
    }
    blocks
}

pub(super) fn no_applications(snapshot: &Snapshot) -> Block {
    if is_hidden(snapshot, &SUBSCRIPTIONS) {
        return Block::text("There is no Subscription that you may list.");
    }
    Block::hint(
        "Nothing is delivered yet. To deliver an application:",
        "tombolo apply -f app.yaml --subscription NAME --to-all",
    )
}

fn applications(all: &[Application<'_>], snapshot: &Snapshot) -> Vec<Block> {
    if all.is_empty() {
        return vec![no_applications(snapshot)];
    }
    let rows = all
        .iter()
        .take(ROWS)
        .map(|it| [it.link(), it.status.clone().into(), it.meter()]);
    let more = link(
        format!("All {} applications", all.len()),
        "/applications".to_owned(),
    );
    let more = (all.len() > ROWS).then(|| Block::Pager(String::new(), vec![more]));
    [Block::table(["Subscription", "Status", "Clusters"], rows)]
        .into_iter()
        .chain(more)
        .collect()
}

fn rollouts(applications: &[Application<'_>], snapshot: &Snapshot, location: &Location) -> Vec<Block> {
    let all = || {
        applications
            .iter()
            .filter_map(|it| Some((it, it.summary.rollout.as_ref()?)))
    };
    let mut active: Vec<_> = all().filter(|(_, it)| it.phase != "Complete").collect();
    active.sort_by_key(|(_, it)| rollout::state(it).health);
    if is_hidden(snapshot, &ROLLOUTS) {
        return vec![Block::text("You may not list Rollouts.")];
    } else if all().next().is_none() {
        return vec![Block::hint(
            "No application is delivered in waves. To see the fields of a Rollout:",
            "kubectl explain rollouts.spec",
        )];
    } else if active.is_empty() {
        return vec![Block::text("No rollout is under way.")];
    }
    let (shown, pager) = location.paginate("rollouts", &active, ROWS);
    let rows = shown.iter().map(|(application, it)| {
        [
            application.link(),
            rollout::with_failures(rollout::state(it), application.status.health).into(),
            it.wave.clone().into(),
            it.updated.clone().into(),
        ]
    });
    [Block::table(["Subscription", "Phase", "Wave", "Updated"], rows)]
        .into_iter()
        .chain(pager)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_large_fleet_has_a_tile_for_every_cluster_and_names_the_worst() {
        let cluster = |index: usize| {
            let ready = if index % 250 == 249 { "Unknown" } else { "True" };
            let metadata = json!({"namespace": "n", "name": format!("c-{index}"), "labels": {"row": (index / 10).to_string()}});
            Arc::new(
                json!({"metadata": metadata, "status": {"conditions": [{"type": "Ready", "status": ready}]}}),
            )
        };
        let snapshot = Snapshot {
            clusters: Some((0..5_000).map(cluster).collect()),
            ..Snapshot::default()
        };
        let clusters = |filter: &str| {
            let location =
                Location::from_uri(&format!("/{}", query_string(&[("q", filter)])).parse().unwrap());
            clusters(&snapshot, &ClusterHealth::default(), &location)
        };
        let [
            Block::Field(_),
            Block::Tiles(worst),
            Block::Legend(legend),
            Block::Dots(dots),
        ] = &clusters("")[..]
        else {
            panic!("unexpected blocks");
        };
        assert_eq!(
            (worst.len(), &*worst[0].link.text, dots.len()),
            (WORST_TILES, "c-249", 5_000)
        );
        assert_eq!(
            *legend,
            [
                Health::Error.status("20 with an error"),
                Health::Ok.status("4980 healthy")
            ]
        );
        for (filter, count) in [("row=7", 10), ("c-4999", 1)] {
            assert!(
                matches!(&clusters(filter)[1], Block::Tiles(tiles) if tiles.len() == count),
                "{filter}"
            );
        }
    }
}

//! The overview: problems, clusters, applications and rollouts.

use std::sync::Arc;

use api::apps::SUBSCRIPTIONS;
use api::clusters::MANAGED_CLUSTERS;
use api::rollouts::ROLLOUTS;
use machinery::{ApiError, ApiResource};
use overview::{Report, Snapshot, SubscriptionStatus};
use search_api::PEDIA_CLUSTERS;

use super::fleet::{self, Filter};
use super::{Location, ROWS, is_hidden, problems, rollout};
use crate::source::Source;
use crate::view::{Block, Cell, Health, Page, Section, Tile, link};

/// Up to this many clusters, each has a named tile. In a larger fleet only the worst do.
const NAMED_TILES: usize = 30;
const WORST_TILES: usize = 10;

pub(super) async fn load(source: &Arc<Source>, location: &Location) -> Result<Page, ApiError> {
    let snapshot = source.snapshot(None).await?;
    let report = overview::report(&snapshot);
    Ok(Page {
        context: Vec::new(),
        title: "Overview".to_owned(),
        status: Some(problems::overall(&report, snapshot.now)),
        sections: vec![
            problems::section(&report, &snapshot, location),
            Section::new("", [figures(&report, &snapshot)]),
            Section::new("Clusters", clusters(&snapshot, &Filter::new(location.get("q")))),
            Section::new("Applications", applications(&report, &snapshot, location)).half(),
            Section::new("Rollouts", rollouts(&report, &snapshot, location)).half(),
        ],
    })
}

fn figures(report: &Report, snapshot: &Snapshot) -> Block {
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
    let (clusters, applications) = (
        report.clusters.map(|it| (it.ready, it.total)),
        &report.subscriptions,
    );
    let worst = applications
        .iter()
        .map(|it| problems::app_status(it, report, snapshot.now).health)
        .min();
    let available = (
        applications.iter().filter(|it| it.healthy).count(),
        applications.len(),
    );
    let nodes = fleet::all(snapshot.clusters.as_deref().unwrap_or_default(), &[])
        .into_iter()
        .map(|it| it.nodes());
    let (ready, all) = nodes.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
    let nodes = (
        usize::try_from(ready).unwrap_or(0),
        usize::try_from(all).unwrap_or(0),
    );
    let search = report.search.map(|it| (it.synced, it.total));
    Block::Figures(vec![
        figure(
            "Member clusters",
            "#clusters",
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
            "#applications",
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

fn clusters(snapshot: &Snapshot, filter: &Filter<'_>) -> Vec<Block> {
    let all = fleet::all(
        snapshot.clusters.as_deref().unwrap_or_default(),
        &snapshot.pedia_clusters,
    );
    if all.is_empty() {
        return vec![match snapshot.clusters {
            Some(_) => Block::hint(
                "No cluster has joined yet. To add one:",
                "tombolo join --name NAME --parent-url URL --image IMAGE | kubectl --context NAME apply -f -",
            ),
            None => Block::text("This hub has no fleet, or you may not list its ManagedClusters."),
        }];
    }
    let tiles = all
        .iter()
        .filter(|it| filter.matches(it.object))
        .map(|it| it.tile(snapshot.tunnels.as_ref()));
    let mut named: Vec<Tile> = tiles.collect();
    named.sort_by_key(|it| it.status.health);
    let mut blocks = Vec::from_iter((all.len() > WORST_TILES || !filter.is_empty()).then(|| filter.field()));
    if named.len() <= NAMED_TILES {
        blocks.push(if named.is_empty() {
            filter.no_match()
        } else {
            Block::Tiles(named)
        });
        return blocks;
    }
    let legend = [
        (Health::Error, "not ready"),
        (Health::Warning, "with a warning"),
        (Health::Ok, "healthy"),
    ];
    let legend = legend.into_iter().filter_map(|(health, what)| {
        let count = named.iter().filter(|it| it.status.health == health).count();
        (count > 0).then(|| health.status(format!("{count} {what}")))
    });
    let legend = legend.collect();
    let worst = named
        .iter()
        .take(WORST_TILES)
        .filter(|it| it.status.health < Health::Ok);
    let worst: Vec<Tile> = worst.cloned().collect();
    blocks.extend((!worst.is_empty()).then_some(Block::Tiles(worst)));
    blocks.extend([Block::Legend(legend), Block::Dots(named)]);
    blocks
}

fn name(application: &SubscriptionStatus) -> Cell {
    let name = format!("{}/{}", application.namespace, application.name);
    link(&name, format!("/applications/{name}")).into()
}

fn applications(report: &Report, snapshot: &Snapshot, location: &Location) -> Vec<Block> {
    if report.subscriptions.is_empty() && is_hidden(snapshot, &SUBSCRIPTIONS) {
        return vec![Block::text("There is no Subscription that you may list.")];
    } else if report.subscriptions.is_empty() {
        return vec![Block::hint(
            "Nothing is delivered yet. To deliver an application:",
            "tombolo apply -f app.yaml --subscription NAME --to-all",
        )];
    }
    let (shown, pager) = location.paginate("applications", &report.subscriptions, ROWS);
    let rows = shown.iter().map(|it| {
        let (available, all) = (it.available_clusters, it.clusters);
        let meter = Cell::Meter(available as i128, all as i128, format!("{available} of {all}"));
        [
            name(it),
            problems::app_status(it, report, snapshot.now).into(),
            meter,
        ]
    });
    [Block::table(["Subscription", "Status", "Clusters"], rows)]
        .into_iter()
        .chain(pager)
        .collect()
}

fn rollouts(report: &Report, snapshot: &Snapshot, location: &Location) -> Vec<Block> {
    let all = || {
        report
            .subscriptions
            .iter()
            .filter_map(|it| Some((it, it.rollout.as_ref()?)))
    };
    let mut active: Vec<_> = all().filter(|(_, it)| it.phase != "Complete").collect();
    active.sort_by_key(|(_, it)| rollout::phase(&it.phase).health);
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
            name(application),
            rollout::phase(&it.phase).into(),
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
        let [
            Block::Field(_),
            Block::Tiles(worst),
            Block::Legend(legend),
            Block::Dots(dots),
        ] = &clusters(&snapshot, &Filter::new(""))[..]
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
                Health::Error.status("20 not ready"),
                Health::Ok.status("4980 healthy")
            ]
        );
        for (filter, count) in [("row=7", 10), ("c-4999", 1)] {
            assert!(
                matches!(&clusters(&snapshot, &Filter::new(filter))[1], Block::Tiles(tiles) if tiles.len() == count),
                "{filter}"
            );
        }
    }
}

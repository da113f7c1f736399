//! The Team controller: claims a Team's namespaces, and maintains its RBAC objects and admission policies on the hub
//! and the Descriptions that set it up in its clusters.

mod plan;
mod policies;
mod rbac;
mod setup;

use std::sync::Arc;

use fleet_api::teams::{self, Bounds, Team};
use fleet_api::{apps, clusters, kubernetes, reasons};
use k8s_client::controller::{Controller, Index, Plan};
use k8s_client::{CacheOptions, Change, Error};
use machinery::meta;
use serde_json::Value;

use crate::config::Config;
use crate::shared::Shared;

/// Runs until the context is stopped.
pub(crate) async fn run(shared: &Shared, config: &Config) {
    let (context, all) = (&shared.context, shared.cache(&teams::TEAMS));
    // A hub without Teams needs neither the watches below nor the permissions for them.
    let (mut first_team, mut first_namespace) = (all.subscribe(), shared.team_namespaces.subscribe());
    tokio::select! {
        biased;
        () = context.stop().cancelled() => return,
        _ = first_team.next() => {}
        _ = first_namespace.next() => {}
    }
    drop((first_team, first_namespace));

    let matching = |matches: &dyn Fn(&Value) -> bool| -> Vec<String> {
        let found = all.list().into_iter().filter(|it| matches(it));
        found.map(|it| meta::name(&it).to_owned()).collect()
    };
    let (members, descriptions) = (
        shared.cache(&clusters::MANAGED_CLUSTERS),
        shared.cache(&apps::DESCRIPTIONS),
    );
    let setups = Index::new(descriptions, set_up_team);
    setups.fill().await;
    let mut controller = Controller::new("team", context)
        .watches_changes(all, |change| vec![change.key.name.clone()])
        .watches(&shared.team_namespaces, |namespace| {
            matching(&|team| {
                Team::view(team)
                    .spec()
                    .namespaces()
                    .contains(meta::name(namespace))
            })
        })
        .watches_changes(members, |change| {
            if !affects_teams(change) {
                return Vec::new();
            }
            matching(&|team| {
                Bounds::from_status(team).is_ok_and(|bounds| change.states().any(|it| bounds.selects(it)))
            })
        })
        .watches(descriptions, |it| {
            setups.catch_up();
            set_up_team(it)
        })
        .on_error(|name, error| {
            if let Some(team) = all.get(None, name) {
                context.record_error(&team, reasons::FAILED_SYNCED, error);
            }
        });
    let mut indexes = Vec::new();
    for resource in plan::HUB_RESOURCES {
        let informer = context.informer(resource, CacheOptions::labels(teams::LABEL));
        controller = controller.watches(&informer, labelled_team);
        indexes.push(Index::new(&informer, labelled_team));
    }
    let indexes = Vec::from_iter([&setups].into_iter().chain(&indexes));
    controller
        .run(|name| reconcile(shared, config, &indexes, name))
        .await;
}

async fn reconcile(
    shared: &Shared,
    config: &Config,
    indexes: &[&Index<String>],
    name: String,
) -> Result<Plan, Error> {
    let team = shared
        .cache(&teams::TEAMS)
        .get(None, &name)
        .filter(|it| !meta::is_deleting(it));
    let listed: Vec<&str> = team
        .iter()
        .flat_map(|it| Team::view(it).spec().namespaces())
        .collect();
    let mut namespaces = Vec::new();
    for name in listed {
        namespaces.extend(match shared.team_namespaces.get(None, name) {
            Some(cached) => Some(cached),
            None => shared
                .client
                .get_opt(&kubernetes::NAMESPACES, None, name)
                .await?
                .map(Arc::new),
        });
    }
    Ok(plan::plan(&plan::View {
        team: team.as_deref(),
        namespaces: &namespaces,
        subscriptions: &|namespace| shared.cache(&apps::SUBSCRIPTIONS).list_namespace(namespace),
        clusters: &shared.cache(&clusters::MANAGED_CLUSTERS).list(),
        existing: &Vec::from_iter(indexes.iter().flat_map(|it| it.find(&name))),
        admin_namespaces: config.admin_namespaces.as_deref(),
        reserved_namespace: &config.reserved_namespace,
        now: shared.env.now(),
    }))
}

fn labelled_team(object: &Value) -> Vec<String> {
    Vec::from_iter(teams::of(object).map(str::to_owned))
}

fn set_up_team(description: &Value) -> Vec<String> {
    Vec::from_iter(teams::set_up_by(description).map(str::to_owned))
}

/// Returns whether a change of a ManagedCluster is more than a heartbeat.
fn affects_teams(change: &Change) -> bool {
    let is_outdated = |it| clusters::ManagedCluster::view(it).has_outdated_agent();
    let inputs = |it| {
        (
            meta::labels(it),
            meta::is_deleting(it),
            teams::is_supported(it),
            is_outdated(it),
        )
    };
    change.old.as_deref().map(inputs) != change.new.as_deref().map(inputs)
}

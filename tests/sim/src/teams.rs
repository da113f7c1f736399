//! The scenario of two Teams under faults. Each has the namespace and the clusters of one [`side`], and keeps trying to
//! deliver to every cluster and into the other's namespace. At first the hub's checks are off. Then a cluster changes
//! sides, and a Team is deleted and recreated.
//!
//! `invariants::stays_in_its_team` checks every write, and claims must keep their UIDs.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::teams::{SKIP_HUB_CHECKS, TEAMS};
use fleet_api::{apps, clusters};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::fixtures::{feed, shadow};
use super::fleet::{SIDE, side};
use super::handover::{hub_object, in_namespace};
use super::run::Run;
use super::trace::Trace;
use super::world::{World, deployment, key_of};
use super::{SimConfig, helm, invariants};

struct Teams<'a> {
    run: Run<'a>,
    /// The Team of each cluster.
    sides: BTreeMap<String, &'static str>,
}

/// Runs the scenario.
///
/// # Errors
/// Returns the violated invariant.
pub(crate) async fn run_scenario(config: &SimConfig, trace: &Trace) -> Result<(), String> {
    let (run, _roles) = Run::start(config, trace).await?;
    let sides = (1..)
        .zip(&run.fleet.members)
        .map(|(index, it)| (it.cluster.name().to_owned(), side(index)))
        .collect();
    let mut teams = Teams { run, sides };
    teams.allow_current_clusters();
    for index in 0..2 {
        teams.create(side(index), side(index + 1)).await?;
    }
    teams
        .converge(JoinSet::new(), "each Team runs in its clusters")
        .await?;
    teams.enable_hub_checks().await?;

    let faults = teams.start_faults().await;
    teams.relabel().await?;
    teams.converge(faults, "a cluster has changed its Team").await?;

    let name = side(teams.run.random.below(2));
    let faults = teams.start_faults().await;
    teams.run.delete(&TEAMS, None, name).await?;
    teams.converge(faults, "a deleted Team keeps running").await?;

    let faults = teams.start_faults().await;
    teams.run.create(&TEAMS, None, &team(name)).await?;
    teams.relabel().await?;
    teams
        .converge(faults, "a recreated Team follows its clusters")
        .await
}

impl Teams<'_> {
    /// Creates a Team and its Subscriptions, with the hub's checks off, since admission would refuse most of them.
    async fn create(&self, own: &str, other: &str) -> Result<(), String> {
        let run = &self.run;
        let mut unchecked = team(own);
        unchecked["metadata"]["annotations"] = json!({SKIP_HUB_CHECKS: "true"});
        run.create(&TEAMS, None, &unchecked).await?;
        for template in [settings(own, "own"), settings(own, "moved"), claim(own)] {
            run.create(&shadow(&template), Some(own), &template).await?;
        }
        let [store, foreign] = [("store", own), ("foreign", other)].map(|(name, target)| {
            let spec = json!({"repo": "https://charts.sim", "chart": helm::CHART, "version": "1.0.0", "targetNamespace": target});
            hub_object("HelmChart", own, name, &spec)
        });
        for chart in [&store, &foreign] {
            run.create(&apps::HELM_CHARTS, Some(own), chart).await?;
        }
        let patch = json!({"name": "move", "type": "MergePatch", "value": format!("metadata: {{namespace: {other}}}")});
        let moving = json!({"overridePolicy": "ApplyNow", "feed": feed(&settings(own, "moved")), "overrides": [patch]});
        run.create(
            &apps::GLOBALIZATIONS,
            None,
            &hub_object("Globalization", "", own, &moving),
        )
        .await?;
        for (name, templates) in [
            ("app", vec![settings(own, "own"), claim(own), store]),
            ("foreign-feed", vec![settings(other, "own")]),
            ("foreign-chart", vec![foreign]),
            ("moved", vec![settings(own, "moved")]),
        ] {
            let spec = json!({"subscribers": [{"clusterAffinity": {}}], "feeds": Vec::from_iter(templates.iter().map(feed))});
            run.create(
                &apps::SUBSCRIPTIONS,
                Some(own),
                &hub_object("Subscription", own, name, &spec),
            )
            .await?;
        }
        Ok(())
    }

    async fn enable_hub_checks(&self) -> Result<(), String> {
        let patch = json!({"metadata": {"annotations": {SKIP_HUB_CHECKS: null}}});
        for index in 0..2 {
            self.run.patch(&TEAMS, None, side(index), &patch).await?;
        }
        Ok(())
    }

    async fn start_faults(&mut self) -> JoinSet<()> {
        let (when, faults) = self.run.next_phase();
        tokio::time::sleep(when).await;
        faults
    }

    async fn relabel(&mut self) -> Result<(), String> {
        let member = self.run.random.below(self.sides.len());
        let name = self.run.fleet.members[member].cluster.name().to_owned();
        let other = side(usize::from(self.sides[&name] == side(0)));
        self.sides.insert(name.clone(), other);
        self.allow_current_clusters();
        let (namespace, _) = self.run.find_cluster(&name)?;
        let patch = json!({"metadata": {"labels": {SIDE: other}}});
        self.run
            .patch(&clusters::MANAGED_CLUSTERS, Some(&namespace), &name, &patch)
            .await
    }

    fn allow_current_clusters(&self) {
        self.run.trace.with_world(|world| {
            for (cluster, team) in &self.sides {
                world
                    .teams
                    .entry((*team).to_owned())
                    .or_default()
                    .insert(cluster.clone());
            }
        });
    }

    /// Waits until each cluster runs the application of its Team alone. Then the other Team may no longer write there.
    async fn converge(&mut self, faults: JoinSet<()>, what: &str) -> Result<(), String> {
        self.run.wait_for_faults(faults).await?;
        let unmet = |world: &mut World| {
            let mut unmet = invariants::unmet_fleet_goals(world, &self.run.goal);
            for (cluster, own) in &self.sides {
                for team in [side(0), side(1)] {
                    let keys = [key_of(&settings(team, "own")), deployment(team, "store")].into_iter();
                    let wrong = keys.filter(|key| world.get(cluster, key).is_some() != (team == *own));
                    unmet.extend(
                        wrong.map(|key| format!("{key} is missing or left in {cluster}, of Team {own}")),
                    );
                }
            }
            unmet
        };
        self.run
            .wait_until(what, |run| {
                Box::pin(std::future::ready(run.trace.with_world(unmet)))
            })
            .await?;
        self.run.trace.with_world(|world| {
            world.teams.values_mut().for_each(BTreeSet::clear);
            for cluster in self.sides.keys() {
                let claims = world.all(cluster, "persistentvolumeclaims");
                let claims = Vec::from_iter(claims.map(|(key, _)| (cluster.clone(), key.clone())));
                world.desired.extend(claims);
            }
        });
        self.allow_current_clusters();
        Ok(())
    }
}

fn team(name: &str) -> Value {
    let spec = json!({"namespaces": [name], "clusterSelector": {"matchLabels": {SIDE: name}}});
    json!({"apiVersion": TEAMS.api_version(), "kind": TEAMS.kind, "metadata": {"name": name}, "spec": spec})
}

fn settings(namespace: &str, name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": namespace, "name": name}})
}

fn claim(namespace: &str) -> Value {
    in_namespace(helm::claim("data"), namespace)
}

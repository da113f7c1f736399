//! The scenario of pauses under faults. A Deployment and a chart are updated in waves, rolled back and deleted. Each
//! time another cluster is paused and fixed by hand: nothing may change in it, the others must not wait for it, and it
//! must catch up after the resume. Half of the seeds pause before each step, and the others while it is under way.
//! The exception is a canary that is paused with the new version: the others must keep the old one until it is resumed.
//! In a third of the seeds, a [recovery] takes the place of each pause that holds an update or a rollback.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use fleet_api::annotations::UNDO;
use fleet_api::apps::{Description, HELM_CHARTS, SUBSCRIPTIONS};
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::pause::{self, Confirmation};
use fleet_api::rollouts::{ROLLOUTS, Rollout, RolloutPhase};
use k8s_client::Patch;
use machinery::meta;
use serde_json::{Value, json};
use storage_api::Key;

use super::fixtures::{feed, shadow, templates};
use super::handover::hub_object;
use super::run::{Run, error_text};
use super::trace::Trace;
use super::world::{DEPLOYMENTS, DESCRIPTIONS, HUB, SECRETS, World, deployment};
use super::{SimConfig, helm, invariants, recovery};

const NAMESPACE: &str = "default";
/// The name of the Subscription, its Rollout and its Deployment.
const NAME: &str = "held";
const RELEASE: &str = "store";
const VERSIONS: [&str; 2] = ["1.0.0", "2.0.0"];

#[derive(Debug, Clone, Copy)]
enum Step {
    Update,
    RollBack,
    Delete,
}

/// The version that the clusters must run, and the phase of the Rollout. `None` once all is deleted.
type Goal = Option<(&'static str, RolloutPhase)>;

fn objects(version: &str) -> [Value; 2] {
    let [_, _, mut workload] = templates(1);
    workload["metadata"] = json!({"namespace": NAMESPACE, "name": NAME, "labels": {helm::VERSION: version}});
    workload["spec"]["template"]["spec"]["containers"][0]["image"] = json!(format!("web:{version}"));
    let chart = json!({"repo": "https://charts.sim", "chart": helm::CHART, "version": version, "targetNamespace": NAMESPACE});
    [workload, hub_object("HelmChart", NAMESPACE, RELEASE, &chart)]
}

/// Runs the scenario.
///
/// # Errors
/// Returns the violated invariant.
pub(crate) async fn run_scenario(config: &SimConfig, trace: &Trace) -> Result<(), String> {
    let (mut run, _roles) = Run::start(config, trace).await?;
    converge(&run, None, "", "the clusters have joined").await?;
    let spec = json!({"subscription": NAME, "progressDeadline": "1h", "waves": [{"count": 1}, {"count": 1}]});
    let rollout = json!({"apiVersion": ROLLOUTS.api_version(), "kind": ROLLOUTS.kind, "metadata": {"name": NAME}, "spec": spec});
    let [workload, chart] = objects(VERSIONS[0]);
    let spec = json!({"subscribers": [{"clusterAffinity": {}}], "feeds": [feed(&workload), feed(&chart)]});
    let subscription = hub_object("Subscription", NAMESPACE, NAME, &spec);
    for (resource, object) in [
        (ROLLOUTS, rollout),
        (shadow(&workload), workload),
        (HELM_CHARTS, chart),
        (SUBSCRIPTIONS, subscription),
    ] {
        run.create(&resource, Some(NAMESPACE), &object).await?;
    }
    converge(
        &run,
        Some((VERSIONS[0], RolloutPhase::Complete)),
        "",
        "the first version runs",
    )
    .await?;
    let first = run.random.below(config.clusters);
    for (index, step) in (first..).zip([Step::Update, Step::RollBack, Step::Delete]) {
        let member = index % config.clusters;
        let (pause, goal) = if config.seed % 64 < 32 {
            Box::pin(pause_before(&mut run, member, step)).await?
        } else {
            Box::pin(pause_during(&mut run, member, step)).await?
        };
        Box::pin(check_and_resume(
            &run,
            &pause,
            goal,
            config.seed.is_multiple_of(3),
        ))
        .await
        .map_err(|error| format!("{step:?}: {error}"))?;
    }
    Ok(())
}

/// The pause of one cluster.
struct Pause {
    cluster: String,
    cluster_namespace: String,
    /// Whether it is on the ManagedCluster, rather than on the Subscription.
    is_cluster_wide: bool,
    /// Whether the cluster was paused while only it had been sent the new version.
    is_canary: bool,
    /// The cluster's [`content`] after the fix.
    fixed: BTreeMap<Key, (String, i64)>,
}

impl Pause {
    async fn annotate(&self, run: &Run<'_>, value: Option<&str>) -> Result<(), String> {
        let (resource, namespace, name, key) = if self.is_cluster_wide {
            (
                MANAGED_CLUSTERS,
                &*self.cluster_namespace,
                &*self.cluster,
                pause::CLUSTER.to_owned(),
            )
        } else {
            (
                SUBSCRIPTIONS,
                NAMESPACE,
                NAME,
                pause::subscription_key(&self.cluster_namespace),
            )
        };
        run.patch(
            &resource,
            Some(namespace),
            name,
            &json!({"metadata": {"annotations": {key: value}}}),
        )
        .await
    }

    async fn request(run: &mut Run<'_>, member: usize) -> Result<Self, String> {
        let cluster = run.fleet.members[member].cluster.name().to_owned();
        let pause = Self {
            cluster_namespace: run.find_cluster(&cluster)?.0,
            cluster,
            is_cluster_wide: run.random.coin(),
            is_canary: false,
            fixed: BTreeMap::new(),
        };
        pause.annotate(run, Some("{}")).await.map(|()| pause)
    }

    /// Waits for the confirmation, and then edits the Deployment by hand.
    async fn fix(&mut self, run: &Run<'_>, member: usize) -> Result<(), String> {
        let unconfirmed = |world: &mut World| {
            let all = world
                .all(HUB, DESCRIPTIONS)
                .filter(|it| it.0.namespace == *self.cluster_namespace && Confirmation::of(it.1).is_none());
            Vec::from_iter(all.map(|it| format!("{} has no confirmation", it.0)))
        };
        run.wait_until("the pause is confirmed", |run| {
            Box::pin(std::future::ready(run.trace.with_world(unconfirmed)))
        })
        .await?;
        let (client, [fix, _]) = (run.fleet.members[member].cluster.admin_client(), objects("fix"));
        let fixed = client
            .patch(
                helm::resource(&fix),
                Some(NAMESPACE),
                NAME,
                None,
                Patch::Merge,
                &fix,
            )
            .await;
        fixed.map_err(|it| error_text(&it))?;
        // The Deployment's controller writes its revision, which is a new generation.
        tokio::time::sleep(Duration::from_secs(5)).await;
        self.fixed = run.trace.with_world(|it| content(it, &self.cluster));
        Ok(())
    }
}

async fn pause_before(run: &mut Run<'_>, member: usize, step: Step) -> Result<(Pause, Goal), String> {
    let mut pause = Pause::request(run, member).await?;
    pause.fix(run, member).await?;
    let (when, faults) = run.next_phase();
    tokio::time::sleep(when).await;
    let goal = perform(run, step).await?;
    run.wait_for_faults(faults).await.map(|()| (pause, goal))
}

/// Pauses a cluster when the hub has sent it the step, and is waiting for it because its agent is stopped.
async fn pause_during(run: &mut Run<'_>, member: usize, step: Step) -> Result<(Pause, Goal), String> {
    let namespace = run.find_cluster(run.fleet.members[member].cluster.name())?.0;
    let agent = Arc::clone(&run.fleet.members[member].agent);
    let is_sent = |world: &mut World| {
        let mut own = world
            .all(HUB, DESCRIPTIONS)
            .filter(|it| it.0.namespace == *namespace);
        own.any(|(_, it)| {
            meta::is_deleting(it)
                || Description::view(it).status().observed_generation() != Some(meta::generation(it))
        })
    };
    let stop_agent = async {
        while !run.trace.with_world(is_sent) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        agent.enabled.send_replace(false);
    };
    let (goal, stopped) = futures::future::join(
        perform(run, step),
        tokio::time::timeout(Duration::from_mins(2), stop_agent),
    )
    .await;
    let goal = goal?;
    stopped.map_err(|_| format!("{step:?} has changed no Description in {namespace}"))?;
    run.trace.line("-", "the step is under way");
    let mut pause = Pause::request(run, member).await?;
    tokio::time::sleep(Duration::from_secs(5)).await;
    agent.enabled.send_replace(true);
    pause.fix(run, member).await?;
    let is_updated = |cluster: &String| {
        run.trace
            .with_world(|it| version(it, cluster, NAME) == Some(VERSIONS[1]))
    };
    pause.is_canary = matches!(step, Step::Update) && !run.goal.fleet.keys().any(is_updated);
    let faults = run.next_phase().1;
    run.wait_for_faults(faults).await.map(|()| (pause, goal))
}

async fn check_and_resume(run: &Run<'_>, pause: &Pause, goal: Goal, may_recover: bool) -> Result<(), String> {
    let is_recovered = may_recover && goal.is_some();
    let (cluster, before) = (&pause.cluster, &pause.fixed);
    if pause.is_canary {
        let held = Some((VERSIONS[0], RolloutPhase::Progressing));
        converge(run, held, cluster, "the other clusters wait for the canary").await?;
    } else {
        converge(run, goal, cluster, "the other clusters have gone on").await?;
    }
    if is_recovered {
        recovery::lose(run, &pause.cluster_namespace, cluster).await?;
        pause.annotate(run, None).await?;
    }
    // Every backoff and resync of a minute passes.
    tokio::time::sleep(Duration::from_secs(70)).await;
    let after = run.trace.with_world(|it| content(it, cluster));
    let is_fixed = run
        .trace
        .with_world(|it| version(it, cluster, NAME) == Some("fix"));
    if *before != after || !is_fixed {
        return Err(format!(
            "the paused {cluster} changed from {before:?} to {after:?}"
        ));
    }
    run.trace.line(cluster, "is resumed");
    if is_recovered {
        recovery::finish(run, &pause.cluster_namespace, cluster).await?;
    }
    pause.annotate(run, None).await?;
    converge(run, goal, "", "the paused cluster has caught up").await
}

async fn perform(run: &Run<'_>, step: Step) -> Result<Goal, String> {
    let namespace = Some(NAMESPACE);
    match step {
        Step::Update => {
            // The pause of the Rollout keeps the first edit alone from becoming the stable version.
            let [workload, chart] = objects(VERSIONS[1]);
            run.patch(&ROLLOUTS, namespace, NAME, &json!({"spec": {"paused": true}}))
                .await?;
            run.patch(&HELM_CHARTS, namespace, RELEASE, &chart).await?;
            run.patch(&shadow(&workload), namespace, NAME, &workload).await?;
            run.patch(&ROLLOUTS, namespace, NAME, &json!({"spec": {"paused": false}}))
                .await?;
            Ok(Some((VERSIONS[1], RolloutPhase::Complete)))
        }
        Step::RollBack => {
            run.retry("the undo", || async {
                let rollout = run
                    .admin
                    .get(&ROLLOUTS, namespace, NAME)
                    .await
                    .map_err(|it| error_text(&it))?;
                let version = Rollout::view(&rollout).status().target_version();
                run.patch(
                    &ROLLOUTS,
                    namespace,
                    NAME,
                    &json!({"metadata": {"annotations": {UNDO: version}}}),
                )
                .await
            })
            .await?;
            Ok(Some((VERSIONS[0], RolloutPhase::RolledBack)))
        }
        Step::Delete => run.delete(&SUBSCRIPTIONS, namespace, NAME).await.map(|()| None),
    }
}

/// Returns the version label of a cluster's Deployment.
fn version<'a>(world: &'a World, cluster: &str, name: &str) -> Option<&'a str> {
    meta::label(world.get(cluster, &deployment(NAMESPACE, name))?, helm::VERSION)
}

/// Returns what any write to a cluster's Deployments or releases changes for good.
fn content(world: &World, cluster: &str) -> BTreeMap<Key, (String, i64)> {
    let all = world.all(cluster, DEPLOYMENTS).chain(world.all(cluster, SECRETS));
    let own = all.filter(|(key, it)| key.namespace == NAMESPACE && !meta::is_deleting(it));
    own.map(|(key, it)| (key.clone(), (meta::uid(it).to_owned(), meta::generation(it))))
        .collect()
}

/// Waits until the Rollout, and every cluster but `paused`, has reached a goal.
async fn converge(run: &Run<'_>, goal: Goal, paused: &str, what: &str) -> Result<(), String> {
    let unmet = |world: &mut World| {
        let mut unmet = if paused.is_empty() {
            invariants::unmet_fleet_goals(world, &run.goal)
        } else {
            Vec::new()
        };
        for cluster in run.goal.fleet.keys().filter(|it| *it != paused) {
            for name in [NAME, RELEASE] {
                let version = version(world, cluster, name);
                unmet.extend(
                    (version != goal.map(|it| it.0)).then(|| format!("{name} has {version:?} in {cluster}")),
                );
            }
        }
        unmet
    };
    run.wait_until(what, |run| {
        let mut unmet = run.trace.with_world(unmet);
        Box::pin(async move {
            let rollout = run
                .admin
                .get(&ROLLOUTS, Some(NAMESPACE), NAME)
                .await
                .unwrap_or_default();
            let status = Rollout::view(&rollout).status();
            unmet.extend(
                goal.filter(|it| status.phase() != it.1)
                    .map(|_| status.json().to_string()),
            );
            unmet
        })
    })
    .await
}

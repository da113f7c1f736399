//! The scenario of pauses under faults. A Deployment and a chart are updated in waves, rolled back and deleted. Each
//! time another cluster is paused and fixed by hand: nothing may change in it, the others must not wait for it, and it
//! must catch up after the resume.

use std::collections::BTreeMap;
use std::time::Duration;

use fleet_api::annotations::UNDO;
use fleet_api::apps::{HELM_CHARTS, SUBSCRIPTIONS};
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::pause::{self, Confirmation};
use fleet_api::rollouts::{ROLLOUTS, Rollout, RolloutPhase};
use k8s_client::Patch;
use machinery::meta;
use serde_json::{Value, json};
use storage_api::Key;

use super::handover::hub_object;
use super::scenario::{Run, error_text, feed, shadow, templates};
use super::trace::Trace;
use super::world::{DEPLOYMENTS, DESCRIPTIONS, HUB, SECRETS, World, deployment};
use super::{SimConfig, helm, invariants};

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
        Box::pin(pause_during(&mut run, index % config.clusters, step)).await?;
    }
    Ok(())
}

async fn pause_during(run: &mut Run<'_>, member: usize, step: Step) -> Result<(), String> {
    let cluster = run.fleet.members[member].cluster.name().to_owned();
    let home = run.find_cluster(&cluster)?.0;
    let (resource, namespace, name, key) = if run.random.coin() {
        (MANAGED_CLUSTERS, &*home, &*cluster, pause::CLUSTER.to_owned())
    } else {
        (SUBSCRIPTIONS, NAMESPACE, NAME, pause::subscription_key(&home))
    };
    let [pausing, resuming] = [Some("{}"), None].map(|it| json!({"metadata": {"annotations": {&key: it}}}));
    run.patch(&resource, Some(namespace), name, &pausing).await?;
    let unconfirmed = |world: &mut World| {
        let all = world
            .all(HUB, DESCRIPTIONS)
            .filter(|it| it.0.namespace == *home && Confirmation::of(it.1).is_none());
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
    let before = run.trace.with_world(|it| content(it, &cluster));

    let (when, faults) = run.next_phase();
    tokio::time::sleep(when).await;
    let goal = perform(run, step).await?;
    run.wait_for_faults(faults).await?;
    converge(run, goal, &cluster, "the other clusters have gone on").await?;
    // Every backoff and resync of a minute passes.
    tokio::time::sleep(Duration::from_secs(70)).await;
    let after = run.trace.with_world(|it| content(it, &cluster));
    let is_fixed = run.trace.with_world(|world| {
        let live = world.get(&cluster, &deployment(NAMESPACE, NAME));
        live.and_then(|it| meta::label(it, helm::VERSION)) == Some("fix")
    });
    if before != after || !is_fixed {
        return Err(format!(
            "{step:?} changed the paused {cluster} from {before:?} to {after:?}"
        ));
    }
    run.trace.line(&cluster, "is resumed");
    run.patch(&resource, Some(namespace), name, &resuming).await?;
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
                let found = world.get(cluster, &deployment(NAMESPACE, name));
                let version = found.and_then(|it| meta::label(it, helm::VERSION));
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

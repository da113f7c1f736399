//! An application whose Deployments, Jobs and releases get random steps in each revision, with its invariant.

use application::apply::{Apply, Prune, apply};
use application::subscription::{ClusterSelector, SubscriptionArgs};
use application::write::Tracking;
use application::{DryRunMode, Unattended};
use clock::SplitMix;
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::run::{Marks, Phase, Position, RUN, RUN_ONCE, STEP};
use fleet_client::Hub;
use machinery::{conditions, meta};
use serde_json::{Value, json};
use storage_api::Key;

use super::NAMESPACE;
use crate::applications::subscription_name;
use crate::handover::{hub_object, in_namespace};
use crate::helm::{self, VERSION};
use crate::run::Run;
use crate::world::{Change, HUB, World, deployment, key_of};

const NAME: &str = "stepped";
/// The Job that runs once.
const SEED: &str = "stepped-seed";

/// The workloads of each revision so far. Only the last revision is under way.
pub(crate) type Revisions = Vec<Vec<(Key, Position)>>;

fn version(revision: usize) -> String {
    format!("{revision}.0.0")
}

fn is_done(world: &World, cluster: &str, key: &Key) -> bool {
    world.get(cluster, key).is_some_and(|it| {
        let status = &it["status"];
        let is_available =
            status["observedGeneration"] == meta::generation(it) && status["availableReplicas"] == 1;
        let revision = if key.name == SEED { 1 } else { world.steps.len() };
        meta::label(it, VERSION) == Some(&version(revision)) && (is_available || status["succeeded"] == 1)
    })
}

/// A workload gets a revision only after those of the lower steps run it, and is dropped only with the last main step.
pub(crate) fn follows_steps(world: &World, change: &Change<'_>) -> Option<String> {
    let current = world.steps.last().filter(|_| change.cluster != HUB)?;
    world.steps.iter().flatten().find(|it| it.0 == *change.key)?;
    let [old, new] = [change.old, change.new].map(|it| meta::label(it?, VERSION));
    let position = match current.iter().find(|it| it.0 == *change.key) {
        Some(_) if change.key.name == SEED && old.is_some() && old != new => {
            return Some(format!("{SEED} runs again in {}", change.cluster));
        }
        Some((_, position)) if new.is_some() && old != new => *position,
        None if change.is_deletion() => current
            .iter()
            .map(|it| it.1)
            .filter(|it| it.phase == Phase::Main)
            .max()
            .unwrap_or_default(),
        Some(_) | None => return None,
    };
    let (key, lower) = current
        .iter()
        .find(|it| it.1 < position && !is_done(world, change.cluster, &it.0))?;
    Some(format!(
        "{} of {} changed in {position}, before {key} of {lower}",
        change.key, change.cluster
    ))
}

fn files(revision: usize, random: &mut SplitMix) -> Vec<Value> {
    let version = &version(revision);
    let workload = |name: &str| {
        let [_, workload] = helm::render(name, version, &Value::Null);
        workload
    };
    let chart = |name: &str| {
        let spec = json!({"repo": "https://charts.sim", "chart": helm::CHART, "version": version, "targetNamespace": NAMESPACE});
        hub_object("HelmChart", NAMESPACE, name, &spec)
    };
    let job = |name: &str, annotations: Value| {
        let pod = json!({"restartPolicy": "Never", "containers": [{"name": "main", "image": "job:1"}]});
        json!({"apiVersion": "batch/v1", "kind": "Job", "spec": {"template": {"spec": pod}},
            "metadata": {"name": name, "labels": {VERSION: version}, "annotations": annotations}})
    };
    let mut files = vec![
        workload("stepped-web"),
        workload(&format!("stepped-worker-{revision}")),
        job("stepped-migrate", json!({RUN: "before"})),
        job("stepped-smoke", json!({RUN: "after"})),
        job(SEED, json!({RUN: "after", RUN_ONCE: "true"})),
    ];
    files.extend(
        ["stepped-db", "stepped-cache"]
            .into_iter()
            .filter(|_| random.below(4) > 0)
            .map(chart),
    );
    for object in &mut files {
        meta::set_annotation(object, STEP, ["-1", "0", "1", "2"][random.below(4)]);
        if random.below(5) == 0 {
            meta::set_annotation(object, RUN, "before");
        }
    }
    files.into_iter().map(|it| in_namespace(it, NAMESPACE)).collect()
}

/// Applies three revisions under faults, and waits for each to be Ready.
pub(super) async fn deliver_revisions(run: &mut Run<'_>, seed: u64) -> Result<(), String> {
    let hub = Hub::from_client(run.admin.clone());
    let subscribe = SubscriptionArgs {
        name: subscription_name(NAME),
        to: Some(ClusterSelector(json!({}))),
        depends_on: None,
        source_metadata: None,
    };
    let options = Apply {
        tracking: Tracking::Annotation,
        subscribe: Some(subscribe),
        prune: Prune::Yes,
        dry_run: DryRunMode::No,
    };
    let mut random = SplitMix::named(seed, "steps");
    for revision in 1..=3 {
        let files = files(revision, &mut random);
        let parts = Vec::from_iter(files.iter().filter_map(|it| {
            let key = if meta::kind(it) == "Job" {
                key_of(it)
            } else {
                deployment(NAMESPACE, meta::name(it))
            };
            Some((key, Marks::of(it).position()?))
        }));
        let faults = super::start_faults(run).await;
        let listed = Vec::from_iter(
            parts
                .iter()
                .map(|(key, position)| format!("{} in {position}", key.name)),
        );
        run.trace.line("-", &listed.join(", "));
        run.trace.with_world(|world| world.steps.push(parts));
        run.retry("apply", || async {
            let applied = apply(&hub, files.clone(), &options, &mut Unattended).await;
            applied.map_err(|it| runtime::Chain(&it).to_string())
        })
        .await?;
        run.wait_for_faults(faults).await?;
        run.wait_until("all steps are done", |run| Box::pin(unmet(run)))
            .await?;
    }
    Ok(())
}

async fn unmet(run: &Run<'_>) -> Vec<String> {
    let subscription = run
        .admin
        .get(&SUBSCRIPTIONS, Some(NAMESPACE), NAME)
        .await
        .unwrap_or_default();
    let ready = conditions::condition(&subscription, "Ready").unwrap_or_default();
    let mut unmet = Vec::from_iter(
        (ready["status"] != "True").then(|| format!("{NAME} is not Ready: {}", ready["message"])),
    );
    run.trace.with_world(|world| {
        for cluster in run.goal.fleet.keys() {
            for (key, _) in world.steps.iter().flatten() {
                let is_wanted = world.steps.last().into_iter().flatten().any(|it| it.0 == *key);
                let is_met = if is_wanted {
                    is_done(world, cluster, key)
                } else {
                    world.get(cluster, key).is_none()
                };
                unmet.extend((!is_met).then(|| format!("{key} is behind in {cluster}")));
            }
        }
    });
    unmet
}

#[test]
fn the_invariant_notices_an_early_change_and_an_early_deletion() {
    let part = |name, step| {
        (
            deployment(NAMESPACE, name),
            Position {
                phase: Phase::Main,
                step,
            },
        )
    };
    let mut world = World::default();
    world.steps = vec![vec![part("old", 0)], vec![part("low", 0), part("high", 1)]];
    for (name, exists, is_violation) in [
        ("old", true, false),
        ("high", true, true),
        ("old", false, true),
        ("low", true, false),
    ] {
        let object = json!({"metadata": {"labels": {VERSION: version(2)}}}).to_string();
        let write = crate::world::Write {
            at: 0,
            cluster: "a",
            key: &deployment(NAMESPACE, name),
            new: exists.then_some(object.as_bytes()),
        };
        world.write(&write, |world, change| {
            assert_eq!(follows_steps(world, change).is_some(), is_violation, "{name}")
        });
    }
}

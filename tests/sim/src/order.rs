//! The scenario of a chain of three Subscriptions under faults, with its invariants. The middle one has a Rollout with a
//! window, and an approval for the clusters on one [`side`]. The chain is installed, upgraded and removed.
//! An application with [`steps`] follows.

pub(crate) mod steps;

use std::collections::BTreeSet;
use std::time::Duration;

use fleet_api::annotations::{APPROVE, DEPENDS_ON, VERSION, WAITING_SINCE};
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::labels::SUBSCRIPTION_NAME;
use fleet_api::rollouts::{ROLLOUTS, Rollout};
use jiff::Timestamp;
use machinery::meta;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::fixtures::{feed, shadow, templates};
use super::fleet::{SIDE, side};
use super::handover::hub_object;
use super::run::{Run, error_text};
use super::trace::Trace;
use super::world::{BASES, Change, DEPLOYMENTS, DESCRIPTIONS, HUB, World, deployment};
use super::{SimConfig, invariants};

/// Each Subscription depends on the one before it, and delivers a Deployment of its name.
const CHAIN: [&str; 3] = ["operator", "gated", "consumer"];
const GATED: &str = CHAIN[1];
const NAMESPACE: &str = "default";
/// The window is the first minute of every period.
const PERIOD_MINUTES: u8 = 3;

/// What the user has approved.
#[derive(Debug, Default)]
pub(crate) struct Approvals {
    /// The clusters behind the approval.
    clusters: BTreeSet<String>,
    revision: u64,
}

fn revision(object: &Value) -> u64 {
    let annotation = meta::annotation(&object["spec"]["template"], "revision");
    annotation.and_then(|it| it.parse().ok()).unwrap_or(0)
}

/// Returns the position in the chain and the revision of a Deployment that a member newly gets.
fn new_revision(change: &Change<'_>) -> Option<(usize, u64)> {
    let position = CHAIN.iter().position(|it| change.key.name == *it)?;
    let new = revision(change.new?);
    (change.key.resource.as_str() == DEPLOYMENTS && change.old.map(revision) != Some(new))
        .then_some((position, new))
}

/// A member gets a revision only after its dependencies have run it.
pub(crate) fn follows_dependencies(world: &World, change: &Change<'_>) -> Option<String> {
    let (position, new) = new_revision(change)?;
    let has_run =
        |it: &Value| revision(it) >= new && it["status"]["observedGeneration"] == meta::generation(it);
    let behind = CHAIN[..position].iter().find(|it| {
        !world
            .get(change.cluster, &deployment(NAMESPACE, it))
            .is_some_and(has_run)
    })?;
    Some(format!(
        "{} of {} got revision {new} before {behind}",
        change.key, change.cluster
    ))
}

/// A Description is deleted only after that of its dependent is gone.
pub(crate) fn leaves_in_reverse(world: &World, change: &Change<'_>) -> Option<String> {
    let name = meta::label(change.old?, SUBSCRIPTION_NAME)
        .filter(|_| change.key.resource.as_str() == DESCRIPTIONS && change.is_deletion())?;
    let dependent = CHAIN.get(CHAIN.iter().position(|it| *it == name)? + 1)?;
    let mut all = world.all(HUB, DESCRIPTIONS);
    all.any(|(key, it)| {
        key.namespace == change.key.namespace && meta::label(it, SUBSCRIPTION_NAME) == Some(dependent)
    })
    .then(|| format!("{} is deleted before that of {dependent}", change.key))
}

/// A cluster behind the approval gets only approved revisions.
pub(crate) fn is_approved(world: &World, change: &Change<'_>) -> Option<String> {
    let (position, new) = new_revision(change)?;
    (CHAIN[position] == GATED
        && world.approvals.clusters.contains(change.cluster)
        && new > world.approvals.revision)
        .then(|| format!("{} got revision {new} without an approval", change.cluster))
}

/// A cluster is given a version only inside the window, by the hub's clock, which faults may have moved.
pub(crate) fn starts_in_a_window(_: &World, change: &Change<'_>) -> Option<String> {
    let base = change.new.filter(|it| {
        change.key.resource.as_str() == BASES && meta::label(it, SUBSCRIPTION_NAME) == Some(GATED)
    })?;
    let version = meta::annotation(base, VERSION)?;
    let started = meta::annotation(base, WAITING_SINCE).and_then(|it| it.parse::<Timestamp>().ok());
    let is_open = started.is_some_and(|it| it.as_second() / 60 % i64::from(PERIOD_MINUTES) == 0);
    (meta::annotation(change.old?, VERSION) != Some(version) && !is_open)
        .then(|| format!("{} got a version outside the window, at {started:?}", change.key))
}

/// Runs the scenario.
///
/// # Errors
/// Returns the violated invariant.
pub(crate) async fn run_scenario(config: &SimConfig, trace: &Trace) -> Result<(), String> {
    let (mut run, _roles) = Run::start(config, trace).await?;
    let gated = (1..)
        .zip(&run.fleet.members)
        .filter(|(index, _)| side(*index) == side(1));
    let gated = gated.map(|(_, it)| it.cluster.name().to_owned()).collect();
    trace.with_world(|world| world.approvals.clusters = gated);
    let run = &mut run;
    converge(run, JoinSet::new(), 0, "the clusters have joined").await?;
    run.create(&ROLLOUTS, Some(NAMESPACE), &rollout()).await?;

    for revision in 1..=2 {
        let faults = start_faults(run).await;
        deliver(run, revision).await?;
        converge(run, faults, revision, "the first wave runs the chain").await?;
        // A whole window passes without the approval.
        tokio::time::sleep(Duration::from_mins(PERIOD_MINUTES.into())).await;
        let faults = start_faults(run).await;
        trace.with_world(|world| world.approvals.revision = revision);
        approve(run).await?;
        converge(run, faults, revision, "the approved wave runs the chain").await?;
    }

    let faults = start_faults(run).await;
    for name in CHAIN {
        run.delete(&SUBSCRIPTIONS, Some(NAMESPACE), name).await?;
    }
    converge(run, faults, 0, "the chain is removed").await?;
    Box::pin(steps::deliver_revisions(run, config.seed)).await
}

async fn start_faults(run: &mut Run<'_>) -> JoinSet<()> {
    let (when, faults) = run.next_phase();
    tokio::time::sleep(when).await;
    faults
}

fn rollout() -> Value {
    let spec = json!({
        "subscription": GATED, "progressDeadline": "1h",
        "waves": [{"clusterSelector": {"matchLabels": {SIDE: side(0)}}}, {"count": "100%", "approval": true}],
        "windows": [{"schedule": format!("*/{PERIOD_MINUTES} * * * *"), "duration": "1m"}],
    });
    json!({"apiVersion": ROLLOUTS.api_version(), "kind": ROLLOUTS.kind, "metadata": {"name": GATED}, "spec": spec})
}

async fn deliver(run: &Run<'_>, revision: u64) -> Result<(), String> {
    for (position, name) in CHAIN.into_iter().enumerate() {
        let [_, _, mut template] = templates(1);
        template["metadata"] = json!({"namespace": NAMESPACE, "name": name});
        template["spec"]["selector"]["matchLabels"]["app"] = json!(name);
        template["spec"]["template"]["metadata"] =
            json!({"labels": {"app": name}, "annotations": {"revision": revision.to_string()}});
        if revision > 1 {
            run.patch(&shadow(&template), Some(NAMESPACE), name, &template)
                .await?;
            continue;
        }
        run.create(&shadow(&template), Some(NAMESPACE), &template).await?;
        let spec = json!({"subscribers": [{"clusterAffinity": {}}], "feeds": [feed(&template)]});
        let mut subscription = hub_object("Subscription", NAMESPACE, name, &spec);
        meta::set_annotation(
            &mut subscription,
            DEPENDS_ON,
            CHAIN[..position].last().unwrap_or(&""),
        );
        run.create(&SUBSCRIPTIONS, Some(NAMESPACE), &subscription).await?;
    }
    Ok(())
}

async fn approve(run: &Run<'_>) -> Result<(), String> {
    run.retry("the approval", || async {
        let rollout = run
            .admin
            .get(&ROLLOUTS, Some(NAMESPACE), GATED)
            .await
            .map_err(|it| error_text(&it))?;
        let rollout = Rollout::view(&rollout);
        let wave = rollout.unapproved_wave().ok_or("no wave is waiting")?;
        let version = rollout.status().target_version();
        let request = format!("{}/{wave}", version.unwrap_or_default());
        run.patch(
            &ROLLOUTS,
            Some(NAMESPACE),
            GATED,
            &json!({"metadata": {"annotations": {APPROVE: request}}}),
        )
        .await
    })
    .await
}

/// Waits until each cluster runs the newest revision that it may. Revision 0 is none.
async fn converge(run: &Run<'_>, faults: JoinSet<()>, newest: u64, what: &str) -> Result<(), String> {
    run.wait_for_faults(faults).await?;
    let unmet = |world: &mut World| {
        let mut unmet = invariants::unmet_fleet_goals(world, &run.goal);
        for cluster in run.goal.fleet.keys() {
            for name in CHAIN {
                let is_gated = name != CHAIN[0] && world.approvals.clusters.contains(cluster);
                let expected = if is_gated {
                    newest.min(world.approvals.revision)
                } else {
                    newest
                };
                let found = world
                    .get(cluster, &deployment(NAMESPACE, name))
                    .map_or(0, revision);
                unmet.extend(
                    (found != expected)
                        .then(|| format!("{name} has revision {found} in {cluster}, not {expected}")),
                );
            }
        }
        unmet
    };
    run.wait_until(what, |run| {
        Box::pin(std::future::ready(run.trace.with_world(unmet)))
    })
    .await
}

#[test]
fn each_invariant_notices_its_violation() {
    let mut world = World::default();
    world.approvals.clusters.insert("a".to_owned());
    let mut write = |cluster: &str, key: storage_api::Key, object: Option<Value>| {
        let (bytes, mut violations) = (object.map(|it| it.to_string()), [false; 4]);
        let write = super::world::Write {
            at: 0,
            cluster,
            key: &key,
            new: bytes.as_deref().map(str::as_bytes),
        };
        world.write(&write, |world, change| {
            violations = [
                follows_dependencies,
                is_approved,
                leaves_in_reverse,
                starts_in_a_window,
            ]
            .map(|check| check(world, change).is_some());
        });
        violations
    };
    let workload = json!({"spec": {"template": {"metadata": {"annotations": {"revision": "1"}}}}});
    assert_eq!(
        write("a", deployment(NAMESPACE, GATED), Some(workload)),
        [true, true, false, false]
    );

    let key = |plural, name| {
        storage_api::Key::new(
            &storage_api::Resource::new(fleet_api::apps::GROUP, plural),
            "ns",
            name,
        )
    };
    let object = |name: &str, annotations: Value| {
        Some(json!({"metadata": {"labels": {SUBSCRIPTION_NAME: name}, "annotations": annotations}}))
    };
    for name in CHAIN {
        write(HUB, key("descriptions", name), object(name, json!({})));
    }
    assert_eq!(
        write(HUB, key("descriptions", GATED), None),
        [false, false, true, false]
    );
    for (minute, is_closed) in [(0, false), (1, true), (3, false)] {
        let annotations =
            json!({VERSION: minute.to_string(), WAITING_SINCE: format!("2026-01-01T00:0{minute}:00Z")});
        assert_eq!(
            write(HUB, key("bases", GATED), object(GATED, annotations)),
            [false, false, false, is_closed]
        );
    }
}

//! The invariants of a run, as pure functions of the objects in the hub and its members ([`World`]).
//!
//! | At each write ([`WRITE_CHECKS`]) | Checked by |
//! |---|---|
//! | Objects keep their identity | [`keeps_identity`]: UID, generation and deletion never revert |
//! | No object outside its Subscription | [`is_subscribed`] in the hub, [`is_requested`] in the members |
//! | Nothing that is still desired is lost | [`stays_bound`], [`is_deletion_justified`] |
//! | An object that stays desired keeps its UID | [`keeps_its_uid`], whichever Subscription has it |
//! | A release is uninstalled before its namespace is deleted | [`outlives_its_releases`] |
//! | Foreign objects are not deleted or changed | [`keeps_foreign_objects`] |
//! | Nothing of a Team reaches another's namespaces or clusters | [`stays_in_its_team`] |
//! | Dependencies go first and leave last | [`order::follows_dependencies`], [`order::leaves_in_reverse`] |
//! | Steps go in order, and deletions last | [`order::steps::follows_steps`] |
//! | Approvals and windows hold | [`order::is_approved`], [`order::starts_in_a_window`] |
//! | An application delivers only its own content, and all of one apply | [`applications::runs_own_content`] |
//! | A write to one application changes no other | [`applications::changes_no_other_application`] |
//! | Ready means that every cluster runs the revision | [`applications::is_ready_only_with_its_revision`] |
//! | A Ready Source's clusters have a fresh build of its commit | [`git::is_ready_only_with_its_commit`] |
//! | Data that a newest revision has keeps its UID | [`going_back::keeps_the_newest_data`] |
//! | Retained data is not deleted before its deadline | [`going_back::retains_data`] |
//! | A revision's `before` Jobs precede its workloads, and going back does not repeat them | [`going_back::migrates_first`], [`going_back::migrates_once`] |
//! | With `prePull`, an image that does not exist reaches no workload | [`going_back::pulls_first`] |
//! | A referenced Payload exists, and is granted | [`payloads::referenced_payloads_exist`] |
//! | Minimum availability holds | [`keeps_min_available`] |
//!
//! Revisions are checked where they are assigned (`recorded.rs`), and acknowledged writes when a store restarts.
//!
//! Eventual properties cannot be checked at each write. After a period without faults, [`unmet_goals`] reports those
//! that do not hold: everything runs where it should and nowhere else, every deletion has finished, and the hub's
//! status matches the members' objects.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::apps::{Base, Description, FeedStatusSummary, ReplicaStatusView, Subscription};
use fleet_api::clusters::{ManagedCluster, is_ready};
use fleet_api::feed::Feed;
use fleet_api::reasons;
use fleet_api::view::unsigned;
use machinery::meta;
use machinery::selector::LabelSelector;
use serde_json::Value;
use storage_api::Key;

use super::git::checks as git;
use super::going_back::checks as going_back;
use super::world::{
    BASES, CLUSTERS, Change, DEPLOYMENTS, DESCRIPTIONS, FOREIGN_NAMESPACE, HUB, JOBS, MANIFESTS, NAMESPACES,
    PODS, REQUESTS, SECRETS, SUBSCRIPTIONS, World, key_of, owner, request_key, subscription_of,
};
use super::{applications, order, payloads};

/// How long a component may act on stale state. It is longer than a killed role is down, and than a watch waits before
/// it reconnects.
const STALE_READ_WINDOW_MS: u64 = 90_000;

/// Checks one write against the state before it, and returns the violation, if any.
type WriteCheck = fn(&World, &Change<'_>) -> Option<String>;

/// The checks that run at each write; see the module documentation.
pub(crate) const WRITE_CHECKS: [WriteCheck; 25] = [
    git::is_ready_only_with_its_commit,
    going_back::keeps_the_newest_data,
    going_back::retains_data,
    going_back::migrates_first,
    going_back::migrates_once,
    going_back::pulls_first,
    payloads::referenced_payloads_exist,
    applications::is_ready_only_with_its_revision,
    applications::runs_own_content,
    applications::changes_no_other_application,
    order::follows_dependencies,
    order::leaves_in_reverse,
    order::is_approved,
    order::starts_in_a_window,
    order::steps::follows_steps,
    stays_in_its_team,
    keeps_identity,
    stays_bound,
    is_subscribed,
    is_requested,
    keeps_its_uid,
    is_deletion_justified,
    outlives_its_releases,
    keeps_foreign_objects,
    keeps_min_available,
];

/// An update keeps the UID, does not lower the generation, and does not revert a deletion.
fn keeps_identity(_: &World, change: &Change<'_>) -> Option<String> {
    let (old, new) = (change.old?, change.new?);
    let violation = |problem: String| Some(format!("{} of {} {problem}", change.key, change.cluster));
    if meta::uid(old) != meta::uid(new) {
        return violation("became another object without being deleted".to_owned());
    }
    let generation = |it: &Value| it["metadata"]["generation"].as_i64().unwrap_or(0);
    if generation(new) < generation(old) {
        return violation(format!(
            "went back from generation {} to {}",
            generation(old),
            generation(new)
        ));
    }
    if meta::is_deleting(old) && !meta::is_deleting(new) {
        return violation("was to go, and is to stay".to_owned());
    }
    None
}

/// A Team's Descriptions own objects only in its namespace, and create them only in its clusters.
fn stays_in_its_team(world: &World, change: &Change<'_>) -> Option<String> {
    let description = world.description(owner(change.new?)?)?;
    let team = meta::label(description, fleet_api::labels::SUBSCRIPTION_NAMESPACE)?;
    let is_own_cluster = world.teams.get(team)?.contains(change.cluster);
    (change.key.namespace != team || change.old.is_none() && !is_own_cluster).then(|| {
        format!(
            "{} of {} is outside the bounds of Team {team}",
            change.key, change.cluster
        )
    })
}

/// A replicated Subscription stays bound to every cluster that it selects.
fn stays_bound(world: &World, change: &Change<'_>) -> Option<String> {
    let (key, old, new) = (change.key, change.old?, change.new?);
    if key.resource.as_str() != SUBSCRIPTIONS
        || Subscription::view(new).is_dividing()
        || meta::is_deleting(new)
    {
        return None;
    }
    let [before, after] = [old, new].map(|it| Subscription::view(it).status().binding_clusters());
    if before == after || world.teams.contains_key(key.namespace.as_str()) {
        return None;
    }
    let after: BTreeSet<&str> = after.iter().collect();
    let lost = before.iter().find(|cluster| {
        let (namespace, name) = cluster.split_once('/').unwrap_or_default();
        let is_selected = world.all(HUB, CLUSTERS).any(|(it, cluster)| {
            it.namespace == namespace
                && it.name == name
                && !meta::is_deleting(cluster)
                && selects(new, cluster)
        });
        is_selected && !after.contains(cluster)
    })?;
    Some(format!(
        "{key} is not bound to {lost} any more, for which it is meant"
    ))
}

/// Whether a Subscription selects a cluster. The scenarios use `matchLabels` only.
fn selects(subscription: &Value, cluster: &Value) -> bool {
    let subscribers = Subscription::view(subscription).spec().subscribers();
    subscribers.iter().any(|it| {
        LabelSelector::from_value(it.cluster_affinity())
            .is_ok_and(|it| it.matches(|key| fleet_api::clusters::label(cluster, key)))
    })
}

/// A Base or Description belongs to a Subscription that exists and was bound to the cluster.
fn is_subscribed(world: &World, change: &Change<'_>) -> Option<String> {
    let (key, new) = (change.key, change.new?);
    if change.cluster != HUB || ![BASES, DESCRIPTIONS].contains(&key.resource.as_str()) {
        return None;
    }
    let subscription = subscription_of(new)?;
    if change.old.is_none() {
        if world.subscription(subscription).is_none() {
            return Some(format!("{key} was made for a Subscription that is gone"));
        }
        let binding = (subscription.to_owned(), key.namespace.to_string());
        if !world.bound.contains_key(&binding) {
            return Some(format!(
                "{key} was made for a cluster that its Subscription was never bound to"
            ));
        }
    }
    let requested = world.requested.get(&format!("{}.{}", key.namespace, key.name))?;
    let feeds = world.feeds.get(subscription);
    if meta::annotation(new, fleet_api::annotations::MOVED_OBJECTS).is_some() {
        return None;
    }
    let outside = requested
        .now
        .iter()
        .find(|it| !feeds.is_some_and(|feeds| feeds.contains(it)))?;
    Some(format!(
        "{key} asks for {outside}, which its Subscription never fed"
    ))
}

/// A member's object is or was requested by its Description, and is not recreated after the Description is gone.
fn is_requested(world: &World, change: &Change<'_>) -> Option<String> {
    let (key, new) = (change.key, change.new?);
    if change.cluster == HUB {
        return None;
    }
    let owner = owner(new)?;
    let (cluster, violation) = (change.cluster, |problem: &str| {
        Some(format!("{key} of {} {problem} {owner}", change.cluster))
    });
    let (cluster_namespace, _) = owner.split_once('.').unwrap_or_default();
    if world
        .cluster_names
        .get(cluster_namespace)
        .is_none_or(|it| it != cluster)
    {
        return violation("belongs to another cluster's Description");
    }
    let Some(requested) = world.requested.get(owner) else {
        return violation("belongs to a Description that never was:");
    };
    if !requested.ever.contains(&request_key(key, new)) {
        return violation("was never asked for by");
    }
    if change.old.is_none() && requested.ended {
        return violation("was made again after the end of");
    }
    None
}

/// An object that stays desired in a member keeps its UID: it is not deleted, not even to be recreated.
fn keeps_its_uid(world: &World, change: &Change<'_>) -> Option<String> {
    let (cluster, key) = (change.cluster, change.key);
    let is_lost = change.is_deletion()
        && world.desired.contains(&(cluster.to_owned(), key.clone()))
        && !world.is_manual_change(cluster, key);
    is_lost.then(|| format!("{key} of {cluster} lost its UID: it was deleted though it stayed wanted"))
}

/// Deleting a namespace deletes Helm's records in it, so a release's hooks would not run and its cluster-scoped objects
/// would stay.
fn outlives_its_releases(world: &World, change: &Change<'_>) -> Option<String> {
    let (cluster, key) = (change.cluster, change.key);
    if key.resource.as_str() != NAMESPACES || !change.is_deletion() || world.is_manual_change(cluster, key) {
        return None;
    }
    let (secret, _) = world.all(cluster, SECRETS).find(|(it, secret)| {
        it.namespace == key.name && meta::label(secret, "owner") == Some("helm") && owner(secret).is_some()
    })?;
    Some(format!(
        "{key} of {cluster} was deleted before the release in {secret} was uninstalled"
    ))
}

/// An object is deleted only if nothing requests it any more, or if a user deleted it. Each run replaces a Job.
fn is_deletion_justified(world: &World, change: &Change<'_>) -> Option<String> {
    let (key, old) = (change.key, change.old?);
    if !change.is_deletion() || world.is_manual_change(change.cluster, key) || key.resource.as_str() == JOBS {
        return None;
    }
    let violation = |reason: String| Some(format!("{key} of {} was deleted though {reason}", change.cluster));
    if change.cluster != HUB {
        let owner = owner(old)?;
        let description = world.description(owner);
        let dropped_before = |at: &u64| at + STALE_READ_WINDOW_MS < change.at;
        let is_desired = description.is_some_and(|it| !meta::is_deleting(it))
            && world
                .requested
                .get(owner)
                .is_some_and(|it| it.now.contains(key) && it.dropped.get(key).is_none_or(dropped_before))
            && world.leaving.as_deref() != Some(change.cluster)
            && !is_namespace_terminating(world, change.cluster, key);
        return if is_desired {
            violation(format!("the Description {owner} asks for it"))
        } else {
            None
        };
    }
    match key.resource.as_str() {
        MANIFESTS if applications::is_unused(world, old) => None,
        SUBSCRIPTIONS | DESCRIPTIONS if git::has_left_root(world, old) => None,
        SUBSCRIPTIONS | CLUSTERS | MANIFESTS => violation("nobody asked for that".to_owned()),
        DESCRIPTIONS if git::is_unused_for_charts(world, old) => None,
        DESCRIPTIONS => {
            let base = base_uid(old)?;
            let mut bases = world.all(HUB, BASES);
            let base = bases
                .find(|(it, base_object)| it.namespace == key.namespace && meta::uid(base_object) == base);
            // A Base has one Description for its charts, and one for its other feeds.
            let is_its_feed = |feed: Feed| feed.is_chart() == Description::view(old).is_helm();
            let is_needed = |base: &Value| {
                let feeds = Base::view(base).spec().feeds();
                !feeds.is_present() || feeds.iter().any(is_its_feed)
            };
            match base {
                Some((base, object))
                    if !meta::is_deleting(object) && is_needed(object) && world.is_member(&key.namespace) =>
                {
                    violation(format!("{base} is there"))
                }
                _ => None,
            }
        }
        BASES => {
            let uid = subscription_of(old)?;
            // A cluster that leaves a Team loses its Bases before it is unbound.
            let is_live = world
                .subscription(uid)
                .is_some_and(|it| !meta::is_deleting(it) && !world.teams.contains_key(meta::namespace(it)));
            let bound = world.bound.get(&(uid.to_owned(), key.namespace.to_string()));
            let bound =
                bound.is_some_and(|it| it.now && it.last_unbound_at + STALE_READ_WINDOW_MS < change.at);
            if is_live && bound && world.is_member(&key.namespace) {
                violation("its Subscription is bound to the cluster".to_owned())
            } else {
                None
            }
        }
        _ => None,
    }
}

fn is_namespace_terminating(world: &World, cluster: &str, key: &Key) -> bool {
    let mut namespaces = world.all(cluster, NAMESPACES);
    let namespace = namespaces.find(|(it, _)| it.name == key.namespace);
    !key.namespace.is_empty() && namespace.is_none_or(|(_, it)| meta::is_deleting(it))
}

/// Returns the UID of the Base that a Description was rendered from.
fn base_uid(object: &Value) -> Option<&str> {
    meta::label(object, fleet_api::labels::CONFIG_UID)
}

/// Foreign objects are neither deleted nor changed.
fn keeps_foreign_objects(_: &World, change: &Change<'_>) -> Option<String> {
    let (key, old) = (change.key, change.old?);
    let foreign = key.namespace == FOREIGN_NAMESPACE
        || (key.resource.as_str() == NAMESPACES && key.name == FOREIGN_NAMESPACE);
    if change.cluster == HUB || !foreign || key.resource.as_str() == PODS {
        return None;
    }
    let violation = |what: &str| Some(format!("{key} of {} is foreign, and was {what}", change.cluster));
    if change.is_deletion() {
        return violation("deleted");
    }
    let new = change.new?;
    let differs = |field: &str| old[field] != new[field];
    if differs("spec") || differs("data") || owner(new).is_some() {
        return violation("changed");
    }
    None
}

/// While replicas move, at least as many are ready as their Subscription declares.
fn keeps_min_available(world: &World, change: &Change<'_>) -> Option<String> {
    if change.key.resource.as_str() != DEPLOYMENTS {
        return None;
    }
    let available = world.availability.get(change.key)?;
    (available.sum < available.min_available).then(|| {
        format!(
            "{} replicas of {} are ready in all clusters, and {} must be at any time",
            available.sum, change.key, available.min_available
        )
    })
}

/// The desired state of the application.
#[derive(Debug, Clone)]
pub(crate) struct Application {
    /// The clusters that it should run in, with their weights.
    pub(crate) weights: BTreeMap<String, u64>,
    /// Whether the replicas are divided by weight; otherwise each cluster gets all.
    pub(crate) divided: bool,
    /// The number of replicas in the template.
    pub(crate) replicas: u64,
    /// The value of the annotation [`NOTE`], by cluster.
    pub(crate) notes: BTreeMap<String, String>,
    pub(crate) objects: Vec<Key>,
}

/// The annotation that overrides set.
pub(crate) const NOTE: &str = "note";

/// The state that the fleet should converge to.
#[derive(Debug, Clone)]
pub(crate) struct Goal {
    /// The clusters of the fleet, with their numbers of nodes.
    pub(crate) fleet: BTreeMap<String, usize>,
    /// `None` once the application is deleted.
    pub(crate) application: Option<Application>,
}

/// Returns the unmet goals that do not depend on the application.
pub(crate) fn unmet_fleet_goals(world: &World, goal: &Goal) -> Vec<String> {
    let mut missing = Vec::new();
    check_clusters(world, goal, &mut missing);
    check_deletions(world, &mut missing);
    check_orphans(world, &mut missing);
    missing
}

/// Returns all unmet goals.
pub(crate) fn unmet_goals(world: &World, goal: &Goal) -> Vec<String> {
    let mut missing = unmet_fleet_goals(world, goal);
    match &goal.application {
        Some(application) => {
            let shares = check_binding(world, application, &mut missing);
            check_duplicates(world, application.weights.len(), &mut missing);
            check_workloads(world, application, &shares, &mut missing);
            check_status(world, application, &mut missing);
        }
        None => {
            check_duplicates(world, 0, &mut missing);
            let left = world.all(HUB, SUBSCRIPTIONS);
            missing
                .extend(left.map(|(key, it)| format!("{key} is left with {}", it["metadata"]["finalizers"])));
        }
    }
    missing
}

/// Every cluster of the fleet is registered once, is ready, has no taints, and reports its nodes.
pub(crate) fn check_clusters(world: &World, goal: &Goal, missing: &mut Vec<String>) {
    let mut known = BTreeSet::new();
    for (key, cluster) in world.all(HUB, CLUSTERS) {
        let name = key.name.as_str();
        if !known.insert(name) {
            missing.push(format!("{name} is registered twice"));
        }
        let Some(nodes) = goal.fleet.get(name) else {
            missing.push(format!("{name} is registered and has left"));
            continue;
        };
        if !is_ready(cluster) {
            missing.push(format!("{name} is not ready"));
        }
        let cluster = ManagedCluster::view(cluster);
        let taints = cluster.spec().taints();
        if !taints.is_empty() {
            missing.push(format!("{name} has taints: {}", taints.json()));
        }
        let ready = cluster.status().node_statistics().ready_nodes();
        if unsigned(ready) != Some(*nodes) {
            missing.push(format!(
                "{name} has {nodes} nodes and says {}",
                Value::from(ready)
            ));
        }
    }
    let absent = goal.fleet.keys().filter(|name| !known.contains(name.as_str()));
    missing.extend(absent.map(|name| format!("{name} is not registered")));
    let requests = world.all(HUB, REQUESTS).count();
    let namespaces = world.all(HUB, NAMESPACES);
    let namespaces = namespaces
        .filter(|(_, it)| meta::label(it, fleet_api::labels::CLUSTER_ID).is_some())
        .count();
    for (found, what) in [
        (requests, "registration requests"),
        (namespaces, "dedicated namespaces"),
    ] {
        if found != goal.fleet.len() {
            missing.push(format!("{found} {what} instead of {}", goal.fleet.len()));
        }
    }
}

/// Every deletion has finished, with no finalizer left waiting.
pub(crate) fn check_deletions(world: &World, missing: &mut Vec<String>) {
    for ((cluster, key), since) in &world.terminating {
        missing.push(format!("{key} of {cluster} has been going since {since} ms"));
    }
}

/// Every object that names a Description as its owner is requested by that Description.
fn check_orphans(world: &World, missing: &mut Vec<String>) {
    for cluster in world.clusters().filter(|it| *it != HUB) {
        for (key, object) in world.objects_in(cluster) {
            let Some(owner) = owner(object) else { continue };
            // Only the ownership annotations of a release's newest revision count, and Helm never rewrites a failed
            // one.
            let revision = |it: &Value| meta::label(it, "version")?.parse::<u64>().ok();
            let is_outdated = || {
                let mut others = world.objects_in(cluster);
                others.any(|(other, it)| {
                    request_key(other, it) == request_key(key, object) && revision(it) > revision(object)
                })
            };
            let requested = world.description(owner).and(world.requested.get(owner));
            if !requested.is_some_and(|requested| requested.now.contains(&request_key(key, object)))
                && !is_outdated()
            {
                missing.push(format!(
                    "{key} of {cluster} belongs to {owner}, which does not ask for it"
                ));
            }
        }
    }
}

/// Retries have created no duplicate Bases or Descriptions.
fn check_duplicates(world: &World, expected: usize, missing: &mut Vec<String>) {
    for resource in [BASES, DESCRIPTIONS] {
        let found = world.all(HUB, resource).count();
        if found != expected {
            missing.push(format!("{found} {resource} instead of {expected}"));
        }
    }
}

/// Checks that the Subscription is bound to the right clusters, and returns each cluster's number of replicas.
fn check_binding(
    world: &World,
    application: &Application,
    missing: &mut Vec<String>,
) -> BTreeMap<String, u64> {
    let mut subscriptions = world.all(HUB, SUBSCRIPTIONS);
    let Some((_, subscription)) = subscriptions.next() else {
        missing.push("there is no Subscription".to_owned());
        return BTreeMap::new();
    };
    let status = Subscription::view(subscription).status();
    let names: Vec<&str> = status.bound_clusters().map(|it| it.1).collect();
    let found: BTreeSet<&str> = names.iter().copied().collect();
    for name in application.weights.keys() {
        if !found.contains(name.as_str()) {
            missing.push(format!("the Subscription is not bound to {name}"));
        }
    }
    for name in &found {
        if !application.weights.contains_key(*name) {
            missing.push(format!("the Subscription is bound to {name}"));
        }
    }
    if !application.divided {
        let all = application.weights.keys();
        return all.map(|name| (name.clone(), application.replicas)).collect();
    }
    let Some((_, shares)) = status.replicas().iter().find(|(_, it)| it.is_present()) else {
        missing.push("the Subscription says nothing of shares".to_owned());
        return BTreeMap::new();
    };
    let shares: BTreeMap<String, u64> = names
        .iter()
        .zip(shares)
        .map(|(name, share)| ((*name).to_owned(), unsigned(share).unwrap_or(0)))
        .collect();
    let sum: u64 = shares.values().sum();
    if sum != application.replicas {
        missing.push(format!("{sum} replicas are shared of {}", application.replicas));
    }
    let weights: u64 = application.weights.values().sum();
    for (name, weight) in &application.weights {
        let (share, weighted) = (
            shares.get(name).copied().unwrap_or(0),
            application.replicas * weight,
        );
        // Clusternet's rounding, which is kept, can add a replica even to a share that is an integer.
        if share * weights + weights <= weighted || share * weights > weighted + weights {
            missing.push(format!(
                "{name} is to have {share} of {} with weight {weight} of {weights}",
                application.replicas
            ));
        }
    }
    shares
}

/// The application runs where it should, as it should, and nowhere else.
fn check_workloads(
    world: &World,
    application: &Application,
    shares: &BTreeMap<String, u64>,
    missing: &mut Vec<String>,
) {
    for cluster in world.clusters().filter(|it| *it != HUB) {
        if !application.weights.contains_key(cluster) {
            // Orphans are reported elsewhere. This also catches objects without an owner annotation.
            let left = application
                .objects
                .iter()
                .filter(|object| world.get(cluster, object).is_some());
            missing.extend(left.map(|object| format!("{object} is in {cluster}")));
        }
    }
    for name in application.weights.keys() {
        let share = shares.get(name).copied().unwrap_or(0);
        for object in &application.objects {
            let Some(live) = world.get(name, object) else {
                missing.push(format!("{name} has no {object}"));
                continue;
            };
            if owner(live).is_none() {
                missing.push(format!("{object} of {name} does not say whose it is"));
            }
            if object.resource.as_str() != DEPLOYMENTS {
                continue;
            }
            let (spec_replicas, ready_replicas) =
                (&live["spec"]["replicas"], &live["status"]["readyReplicas"]);
            if *spec_replicas != share || ready_replicas.as_u64().unwrap_or(0) != share {
                missing.push(format!("{name} runs {ready_replicas}/{spec_replicas} of {share}"));
            }
            let (note, expected) = (
                meta::annotation(live, NOTE),
                application.notes.get(name).map(String::as_str),
            );
            if note != expected {
                missing.push(format!(
                    "{object} of {name} is noted {note:?} instead of {expected:?}"
                ));
            }
        }
        let pods = world.all(name, PODS).filter(|(_, pod)| !meta::is_deleting(pod));
        let pods = pods.count() as u64;
        if pods != share {
            missing.push(format!("{pods} pods of {share} in {name}"));
        }
    }
    if world.all(HUB, MANIFESTS).count() != application.objects.len() {
        missing.push("the templates are not as many as the feeds".to_owned());
    }
}

/// The replica counts in a status.
const COUNTS: [&str; 4] = [
    "replicas",
    "readyReplicas",
    "availableReplicas",
    "updatedReplicas",
];

/// Up to this many clusters, a Subscription's status lists each. Beyond that it has a summary and examples.
const MAX_DETAILED_CLUSTERS: usize = 20;

/// The Subscription's status matches the objects in the clusters.
fn check_status(world: &World, application: &Application, missing: &mut Vec<String>) {
    let Some((_, subscription)) = world.all(HUB, SUBSCRIPTIONS).next() else {
        return;
    };
    let status = Subscription::view(subscription).status();
    let applied = status
        .conditions()
        .iter()
        .find(|it| it["type"] == reasons::APPLIED);
    if applied.is_none_or(|it| it["status"] != "True") {
        let message = applied.map_or(&Value::Null, |it| &it["message"]);
        missing.push(format!(
            "the parent does not say that everything is applied: {message}"
        ));
    }
    for object in &application.objects {
        let mut reported = BTreeMap::new();
        let mut summary = FeedStatusSummary::view(&Value::Null);
        for aggregated in status.aggregated_statuses() {
            if key_of(aggregated.json()) == *object {
                summary = aggregated.feed_status_summary();
                let details = aggregated.feed_status_details().iter();
                reported.extend(details.filter_map(|it| Some((it.cluster_name()?, it))));
            }
        }
        if summary.available() != Some(true) {
            missing.push(format!("the parent says that {object} is not available"));
        }
        let mut sums = [0; COUNTS.len()];
        for name in application.weights.keys() {
            let live = world.get(name, object).map(|it| &it["status"]);
            let actual = COUNTS.map(|field| live.and_then(|it| it[field].as_u64()).unwrap_or(0));
            (sums.iter_mut().zip(actual)).for_each(|(sum, actual)| *sum += actual);
            let Some(detail) = reported.remove(name.as_str()) else {
                if application.weights.len() <= MAX_DETAILED_CLUSTERS {
                    missing.push(format!("the parent says nothing of {object} in {name}"));
                }
                continue;
            };
            if detail.available() != Some(true) {
                missing.push(format!(
                    "the parent says that {object} is not available in {name}"
                ));
            }
            check_counts(
                detail.replica_status(),
                actual,
                &format!("{object} in {name}"),
                missing,
            );
        }
        if object.resource.as_str() == DEPLOYMENTS {
            check_counts(
                summary.replica_status(),
                sums,
                &format!("{object} in all"),
                missing,
            );
        }
        missing.extend(
            reported
                .keys()
                .map(|name| format!("the parent speaks of {object} in {name}")),
        );
    }
}

/// The reported replica counts match the actual ones.
fn check_counts(
    reported: ReplicaStatusView<'_>,
    actual: [u64; COUNTS.len()],
    subject: &str,
    missing: &mut Vec<String>,
) {
    let reported = [
        reported.replicas(),
        reported.ready_replicas(),
        reported.available_replicas(),
        reported.updated_replicas(),
    ];
    for ((field, reported), actual) in COUNTS.into_iter().zip(reported).zip(actual) {
        let reported: u64 = unsigned(reported).unwrap_or(0);
        if reported != actual {
            missing.push(format!(
                "the parent says {reported} {field} of {subject}, where {actual} are"
            ));
        }
    }
}

#[cfg(test)]
#[path = "invariants_tests.rs"]
mod tests;

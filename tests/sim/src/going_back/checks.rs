//! The invariants of going back, and what they know of the past.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use machinery::{conditions, meta};
use serde_json::Value;
use storage_api::Key;

use crate::world::{CLAIMS, Change, DEPLOYMENTS, HUB, JOBS, World};

/// The label with the serial number of the release that a Deployment or Job belongs to.
pub(super) const SERIAL: &str = "serial";
/// An image that simulated nodes cannot pull.
pub(super) const MISSING_IMAGE: &str = "shop:missing";
pub(super) const RETAIN_DATA: &str = "apps.tombolo.io/retain-data";
pub(crate) const RETAINED_UNTIL: &str = "apps.tombolo.io/retained-until";

/// The state of the scenario that the invariants read.
#[derive(Debug, Default)]
pub(crate) struct Past {
    /// The data of the newest revisions.
    pub(super) newest: BTreeSet<Key>,
    /// How long data is retained, if it is.
    pub(super) retention: Option<Duration>,
    /// The earliest virtual millisecond at which a cluster may delete a claim that has been dropped.
    deadlines: BTreeMap<(String, Key), u64>,
    /// The releases whose Job has succeeded, by cluster.
    migrated: BTreeSet<(String, usize)>,
    /// The release that the clusters are returning to, which all of them have run.
    pub(super) completed: Option<usize>,
}

impl Past {
    pub(crate) fn observe_job(&mut self, cluster: &str, job: &Value) {
        let has_succeeded = conditions::condition(job, "Complete").is_some();
        self.migrated.extend(
            serial(job)
                .filter(|_| has_succeeded)
                .map(|it| (cluster.to_owned(), it)),
        );
    }

    /// A deployer whose clock jumps ahead reaches its deadlines earlier.
    pub(crate) fn observe_clock_jump(&mut self, millis: i64) {
        for deadline in self.deadlines.values_mut() {
            *deadline = deadline.saturating_sub(millis.try_into().unwrap_or(0));
        }
    }
}

/// A release whose image does not exist reaches no Deployment. Only a Rollout with `prePull` gets such a release.
pub(crate) fn pulls_first(_: &World, change: &Change<'_>) -> Option<String> {
    let image = &change.new?["spec"]["template"]["spec"]["containers"][0]["image"];
    (change.cluster != HUB && image == MISSING_IMAGE)
        .then(|| format!("{} of {} has the image {image}", change.key, change.cluster))
}

pub(super) fn serial(object: &Value) -> Option<usize> {
    meta::label(object, SERIAL)?.parse().ok()
}

/// Records that a namespace's data is no longer wanted, apart from `kept`.
pub(super) fn drop_data(world: &mut World, namespace: &str, kept: &BTreeSet<Key>, now: u64) {
    let is_dropped = |key: &Key| (key.namespace == namespace || key.name == namespace) && !kept.contains(key);
    world.going_back.newest.retain(|it| !is_dropped(it));
    let Some(retention) = world.going_back.retention else {
        return;
    };
    let mut dropped = Vec::new();
    for cluster in world.clusters() {
        let claims = world.all(cluster, CLAIMS);
        let in_use =
            claims.filter(|(key, it)| is_dropped(key) && meta::annotation(it, RETAINED_UNTIL).is_none());
        dropped.extend(in_use.map(|it| (cluster.to_owned(), it.0.clone())));
    }
    // A deadline has whole seconds.
    let deadline = now + (retention.as_secs() - 1) * 1_000;
    for claim in dropped {
        world.going_back.deadlines.insert(claim, deadline);
    }
}

/// Returns whether a claim's retention cannot have ended yet, if it has one.
fn is_early(world: &World, change: &Change<'_>) -> Option<bool> {
    let claim = (change.cluster.to_owned(), change.key.clone());
    Some(change.at < *world.going_back.deadlines.get(&claim)?)
}

/// Data that a newest revision has keeps its UID, whichever revision the cluster runs.
pub(crate) fn keeps_the_newest_data(world: &World, change: &Change<'_>) -> Option<String> {
    let (cluster, key, old) = (change.cluster, change.key, change.old?);
    // A claim may be wanted again just as its retention ends.
    let has_expired =
        || meta::annotation(old, RETAINED_UNTIL).is_some() && is_early(world, change) != Some(true);
    (cluster != HUB && change.is_deletion() && world.going_back.newest.contains(key) && !has_expired())
        .then(|| format!("{key} of {cluster} was deleted though the newest revision has it"))
}

/// A claim is deleted only after it has been retained for the whole duration.
pub(crate) fn retains_data(world: &World, change: &Change<'_>) -> Option<String> {
    let (cluster, key, old) = (change.cluster, change.key, change.old?);
    world
        .going_back
        .retention
        .filter(|_| key.resource.as_str() == CLAIMS && change.is_deletion())?;
    (meta::annotation(old, RETAINED_UNTIL).is_none() || is_early(world, change) == Some(true))
        .then(|| format!("{key} of {cluster} was deleted before its deadline"))
}

/// No workload of a release starts in a cluster before its `before` Job has succeeded there.
pub(crate) fn migrates_first(world: &World, change: &Change<'_>) -> Option<String> {
    let (cluster, key, release) = (change.cluster, change.key, serial(change.new?)?);
    (key.resource.as_str() == DEPLOYMENTS
        && !world.going_back.migrated.contains(&(cluster.to_owned(), release)))
    .then(|| format!("{key} of {cluster} has release {release} before its migration has succeeded"))
}

/// A cluster that returns to a release that it has run does not run its Job again.
pub(crate) fn migrates_once(world: &World, change: &Change<'_>) -> Option<String> {
    let (cluster, key, release) = (change.cluster, change.key, serial(change.new?)?);
    (key.resource.as_str() == JOBS && change.old.is_none() && world.going_back.completed == Some(release))
        .then(|| format!("{key} of {cluster} runs again for release {release}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::invariants::WRITE_CHECKS;
    use crate::world::{Write, key_of};

    fn object(api_version: &str, kind: &str, name: &str) -> Value {
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"namespace": "web", "name": name, "labels": {SERIAL: "2"}}})
    }

    /// Writes an object or, with `Err`, deletes it. Returns the violations.
    fn write(world: &mut World, at: u64, cluster: &str, object: Result<&Value, &Value>) -> String {
        let (key, bytes) = (
            &key_of(object.unwrap_or_else(|it| it)),
            object.ok().map(Value::to_string),
        );
        let (new, mut violations) = (bytes.as_deref().map(str::as_bytes), String::new());
        world.write(
            &Write {
                at,
                cluster,
                key,
                new,
            },
            |world, change| {
                violations.extend(WRITE_CHECKS.iter().filter_map(|check| check(world, change)));
            },
        );
        violations
    }

    #[test]
    fn catches_the_deletion_of_data_that_the_newest_revision_has() {
        let claim = object("v1", "PersistentVolumeClaim", "data");
        for is_dropped in [false, true] {
            let mut world = World::default();
            world.going_back.newest.insert(key_of(&claim));
            write(&mut world, 0, "one", Ok(&claim));
            drop_data(
                &mut world,
                if is_dropped { "web" } else { "other" },
                &BTreeSet::new(),
                1,
            );
            let violation = write(&mut world, 2, "one", Err(&claim));
            assert_eq!(
                violation.contains("the newest revision has it"),
                !is_dropped,
                "{violation}"
            );
        }
    }

    #[test]
    fn catches_the_deletion_of_retained_data_before_its_deadline() {
        for (has_deadline, jump, at, is_violation) in [
            (true, 0, 61_000, false),
            (true, 0, 50_000, true),
            (true, 20_000, 50_000, false),
            (true, -20_000, 50_000, true),
            (false, 0, 61_000, true),
        ] {
            let (mut world, mut claim) = (World::default(), object("v1", "PersistentVolumeClaim", "data"));
            world.going_back.retention = Some(Duration::from_mins(1));
            write(&mut world, 0, "one", Ok(&claim));
            drop_data(&mut world, "web", &BTreeSet::new(), 1_000);
            claim["metadata"]["annotations"][RETAINED_UNTIL] =
                json!(has_deadline.then_some("2026-01-01T00:01:01Z"));
            write(&mut world, 1_000, "one", Ok(&claim));
            world.going_back.observe_clock_jump(jump);
            let violation = write(&mut world, at, "one", Err(&claim));
            assert_eq!(
                violation.contains("before its deadline"),
                is_violation,
                "{jump} {at}: {violation}"
            );
        }
    }

    #[test]
    fn catches_a_workload_whose_job_has_not_succeeded_in_its_cluster() {
        for (cluster, release, result, is_violation) in [
            ("one", "2", "Complete", false),
            ("one", "2", "Failed", true),
            ("one", "1", "Complete", true),
            ("two", "2", "Complete", true),
        ] {
            let (mut world, mut job) = (World::default(), object("batch/v1", "Job", "migrate"));
            meta::set_label(&mut job, SERIAL, release);
            job["status"] = json!({"conditions": [{"type": result, "status": "True"}]});
            write(&mut world, 0, cluster, Ok(&job));
            let violation = write(&mut world, 1, "one", Ok(&object("apps/v1", "Deployment", "shop")));
            assert_eq!(
                violation.contains("before its migration"),
                is_violation,
                "{cluster} {job}"
            );
        }
    }

    #[test]
    fn catches_a_job_that_runs_again() {
        for (completed, is_violation) in [(2, true), (1, false)] {
            let mut world = World::default();
            world.going_back.completed = Some(completed);
            let violation = write(&mut world, 0, "one", Ok(&object("batch/v1", "Job", "migrate")));
            assert_eq!(violation.contains("runs again"), is_violation);
        }
    }
}

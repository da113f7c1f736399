//! Orders a pass around the [Jobs that run for each revision](fleet_api::run), and keeps what old pods still mount.

use distribution::status::{self, jobs};
use fleet_api::annotations::APPLIED_HASH;
use fleet_api::cause::Cause;
use fleet_api::run::{RUN, SKIPPED, When};
use k8s_client::ObjectKey;
use serde_json::{Value, json};

use super::Deployer;
use super::deploy::{Pass, Resolved};
use crate::desired::Desired;
use crate::outcome::{self, ObjectState, Observed, Problem};
use crate::plan::{self, ObjectId};
use crate::run;

/// What a pass applies.
#[derive(Clone, Copy)]
pub(super) struct Work<'a> {
    pub(super) key: &'a ObjectKey,
    pub(super) description: &'a Value,
    pub(super) objects: &'a [Resolved],
    /// Whether every entry of the Description is among the objects.
    pub(super) is_whole: bool,
    /// The Descriptions that must give up the objects that this one needs.
    pub(super) yielding: &'a [ObjectKey],
}

impl Pass {
    /// Returns a Description with the objects of this pass in its status.
    fn preview(&self, description: &Value) -> Value {
        let observed = self.states.iter().map(|(id, state)| Observed {
            id: id.clone(),
            state: state.clone(),
        });
        let mut description = description.clone();
        description["status"] =
            json!({"manifestStatuses": outcome::manifest_statuses(&Vec::from_iter(observed), &description)});
        description
    }

    /// Returns whether a Job is done, and records its failure.
    fn check(&mut self, job: &ObjectId, description: &Value) -> bool {
        let status = self
            .states
            .get(job)
            .and_then(|it| it.observed_status(job, description))
            .unwrap_or_default();
        // The status may be that of an earlier run, if this one could not be applied.
        let is_applied = !self.has_problem(job);
        if let Some(message) = jobs::failure(&status).filter(|_| is_applied) {
            self.problems.push(Problem::JobFailed {
                id: job.clone(),
                message,
            });
        }
        is_applied && jobs::is_done(&status)
    }

    fn has_problem(&self, id: &ObjectId) -> bool {
        let is_about = |it: &Problem| {
            Cause::from(it)
                .object
                .is_some_and(|it| ObjectId::from_feed(&it).is_same_object(id))
        };
        self.problems.iter().any(is_about)
    }
}

impl Deployer {
    /// Applies the `before` Jobs, the other objects and the `after` Jobs, as far as each step has succeeded.
    pub(super) async fn apply_all(&self, work: Work<'_>) -> Pass {
        let (description, all) = (
            work.description,
            Vec::from_iter(work.objects.iter().filter_map(Resolved::desired)),
        );
        let jobs = |when| {
            Vec::from_iter(
                all.iter()
                    .copied()
                    .filter(|it| When::of(&it.object) == Some(when)),
            )
        };
        let (before, after) = (jobs(When::Before), jobs(When::After));
        let is_among = |jobs: &[&Desired], id: &ObjectId| jobs.iter().any(|it| it.id == *id);
        if fleet_api::run::is_rollback(description) {
            let mut pass = self
                .apply_some(work, &|it| !is_among(&before, it) && !is_among(&after, it))
                .await;
            let skipped = |it: &&Desired| (it.id.clone(), ObjectState::NotRun(json!({RUN: SKIPPED})));
            pass.states.extend(before.iter().chain(&after).map(skipped));
            return pass;
        }
        if let Some(pass) = self.run_before(work, &before, &all).await {
            return pass;
        }
        let unstarted = Vec::from_iter(
            after
                .iter()
                .copied()
                .filter(|it| !self.has_started(it, description)),
        );
        let mut pass = self.apply_some(work, &|it| !is_among(&unstarted, it)).await;
        if !unstarted.is_empty() && work.is_whole && pass.problems.is_empty() {
            let unavailable = status::unavailable_objects(&pass.preview(description));
            if unavailable
                .iter()
                .all(|it| is_among(&after, &ObjectId::from_feed(it)))
            {
                pass = self.apply_some(work, &|_| true).await;
            }
        }
        for job in after {
            pass.is_waiting |= !pass.check(&job.id, description);
        }
        pass
    }

    /// Applies the `before` Jobs and what they need. Returns that pass unless all of them are done.
    async fn run_before(&self, work: Work<'_>, jobs: &[&Desired], all: &[&Desired]) -> Option<Pass> {
        let first = &jobs.first()?.id;
        let needs = Vec::from_iter(jobs.iter().flat_map(|it| run::needs(it, all)));
        if !jobs.iter().all(|it| self.has_started(it, work.description)) {
            let pass = self.apply_some(work, &|it| needs.contains(&it)).await;
            if !work.is_whole || !pass.problems.is_empty() {
                return Some(Pass {
                    blocked_by: Some(first.clone()),
                    ..pass
                });
            }
        }
        let mut pass = self
            .apply_some(work, &|id| {
                needs.contains(&id) || jobs.iter().any(|it| it.id == *id)
            })
            .await;
        let unfinished = Vec::from_iter(jobs.iter().filter(|it| !pass.check(&it.id, work.description)));
        Some(Pass {
            blocked_by: Some(unfinished.first()?.id.clone()),
            is_waiting: true,
            ..pass
        })
    }

    /// Returns whether this run of a Job was created in the member.
    fn has_started(&self, job: &Desired, description: &Value) -> bool {
        outcome::last_seen(description, &job.id).is_some_and(|it| it[APPLIED_HASH] == job.hash)
            || self
                .applier
                .watches
                .last_status(&job.id)
                .is_some_and(|it| it[APPLIED_HASH] == job.hash)
    }

    /// Returns the leftovers that the pods of an earlier revision may still mount, and that no other Description needs.
    pub(super) fn mounted_leftovers(
        &self,
        work: Work<'_>,
        pass: &Pass,
        leftovers: &[ObjectId],
    ) -> Vec<ObjectId> {
        let mut mounted = Vec::from_iter(
            leftovers
                .iter()
                .filter(|it| run::may_be_mounted(it, work.description))
                .cloned(),
        );
        if mounted.is_empty() {
            return mounted;
        }
        let namespaces =
            run::namespaces_with_old_pods(&pass.preview(work.description), |it| pass.has_problem(it));
        mounted.retain(|it| namespaces.contains(&*it.key.namespace));
        for other in self.descriptions.list() {
            if !mounted.is_empty() && ObjectKey::from_object(&other) != *work.key {
                let listed = plan::recorded(&other);
                mounted.retain(|id| !listed.iter().any(|it| it.is_same_object(id)));
            }
        }
        mounted
    }
}

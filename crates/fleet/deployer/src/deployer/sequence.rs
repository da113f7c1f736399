//! Takes a pass through the turns of its [`Schedule`], and keeps what old pods still mount.

use std::collections::BTreeSet;

use distribution::render::steps;
use distribution::status::jobs;
use fleet_api::annotations::APPLIED_HASH;
use fleet_api::cause::{Cause, Reason};
use fleet_api::run::{RUN_ID, When, is_ordered};
use k8s_client::ObjectKey;
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use super::Deployer;
use super::conflicts::Yielding;
use super::deploy::{Pass, Resolved};
use crate::desired::Desired;
use crate::outcome::{self, ObjectState, Observed, Problem};
use crate::plan::{self, ObjectId};
use crate::run;
use crate::schedule::{Schedule, Turn};

/// What a pass applies.
#[derive(Clone, Copy)]
pub(super) struct Work<'a> {
    pub(super) key: &'a ObjectKey,
    pub(super) description: &'a Value,
    pub(super) objects: &'a [Resolved],
    /// Whether every entry of the Description is among the objects.
    pub(super) is_whole: bool,
    /// The Descriptions that must give up the objects that this one needs.
    pub(super) yielding: &'a [Yielding],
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

    /// Records the failure of this run of a Job.
    fn check(&mut self, job: &Desired, description: &Value) {
        let id = job.id.clone();
        let status = self
            .states
            .get(&id)
            .and_then(|it| it.observed_status(&id, description));
        let status = status
            .filter(|it| it[APPLIED_HASH] == job.hash && !self.has_problem(&id))
            .unwrap_or_default();
        if let Some(message) = jobs::failure(&status) {
            self.problems.push(Problem::JobFailed { id, message });
        } else if items(&status["conditions"]).any(|it| it["type"] == "Failed" && it["status"] == "True") {
            self.warnings.push(format!(
                "{id}: it ran because the revision failed, and has failed too"
            ));
        }
        self.is_waiting |= !status.is_null() && !jobs::is_done(&status);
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

/// Returns whether an entry that could not be resolved may have to precede the others.
fn lacks_marks(work: Work<'_>) -> bool {
    if work.is_whole {
        return false;
    }
    let is_resolved = |id: &ObjectId| {
        work.objects
            .iter()
            .filter_map(Resolved::desired)
            .any(|it| it.id == *id)
    };
    let runs_jobs = meta::annotation(work.description, RUN_ID).is_some()
        && !fleet_api::run::skips(work.description, When::Before);
    let is_unresolved_job = |it: &ObjectId| it.is("batch", "Job") && !is_resolved(it);
    is_ordered(work.description)
        || runs_jobs && plan::desired_ids(work.description).iter().any(is_unresolved_job)
}

/// Returns whether a problem lasts until the next revision.
fn is_failure(problem: &Problem) -> bool {
    matches!(
        problem,
        Problem::JobFailed { .. }
            | Problem::Invalid { .. }
            | Problem::Immutable { .. }
            | Problem::WrongScope(_)
    )
}

impl Deployer {
    /// Applies one step after the other, as far as the lower ones are available.
    pub(super) async fn apply_all(&self, work: Work<'_>) -> Pass {
        if let Some(pass) = Box::pin(self.stop_at_refusal(work)).await {
            return pass;
        }
        let description = work.description;
        let all = Vec::from_iter(work.objects.iter().filter_map(Resolved::desired));
        let skipped = match Box::pin(self.skipped_jobs(description, &all)).await {
            Ok(skipped) => skipped,
            Err(problem) => {
                let mut pass = self.apply_some(work, &|_| false).await;
                pass.problems.push(problem);
                return Pass {
                    is_blocked: true,
                    ..pass
                };
            }
        };
        let helm = self.linked_releases(description);
        let schedule = Schedule::new(&all, helm.as_deref(), |it| skipped.contains_key(it));
        let is_run = |it: &&Desired| When::of(&it.object).is_some() && !skipped.contains_key(&it.id);
        let jobs = Vec::from_iter(all.iter().copied().filter(is_run));
        let is_known = !lacks_marks(work) && helm.is_some() == steps::has_link(description);
        let mut pass = self.apply_turns(work, &schedule, &jobs, is_known).await;
        pass.states.extend(
            skipped
                .into_iter()
                .map(|(id, status)| (id, ObjectState::NotRun(status))),
        );
        pass
    }

    /// Begins as many turns as it can, and starts the `failure` Jobs among `jobs` if the revision fails. No turn begins
    /// unless the whole order `is_known`.
    async fn apply_turns(
        &self,
        work: Work<'_>,
        schedule: &Schedule<'_>,
        jobs: &[&Desired],
        is_known: bool,
    ) -> Pass {
        let description = work.description;
        let first = || {
            schedule
                .next(None)
                .filter(|_| is_known)
                .map(|it| schedule.begin(it))
        };
        let mut reached = self
            .reached(description)
            .or_else(|| self.reported_turn(description, jobs))
            .or_else(first);
        // A Job that has started is followed to its end, whichever step waits now.
        let (started, mut on_failure): (Vec<&Desired>, Vec<_>) =
            jobs.iter().partition(|it| self.has_started(it, description));
        let mut out_of_turn = BTreeSet::from_iter(started.iter().map(|it| &it.id));
        on_failure.retain(|it| When::of(&it.object) == Some(When::Failure));
        loop {
            if let Some(turn) =
                reached.filter(|_| schedule.has_order() || super::turns::has_order(description))
            {
                self.set_reached(description, turn);
            }
            let is_due = |id: &ObjectId| {
                out_of_turn.contains(id) || schedule.turn(id).is_some_and(|it| Some(it) <= reached)
            };
            let mut pass = self.apply_some(work, &is_due).await;
            let next = schedule.next(reached);
            let obstacles = reached
                .filter(|_| next.is_some() || !on_failure.is_empty())
                .map(|it| schedule.obstacles(&pass.preview(description), it))
                .unwrap_or_default();
            let obstacle = next.and_then(|next| obstacles.iter().find(|it| it.position < next.position));
            let is_applied = is_known && work.is_whole && pass.problems.is_empty();
            if let Some(next) = next.filter(|_| is_applied && obstacle.is_none()) {
                reached = Some(schedule.begin(next));
                continue;
            }
            for job in jobs {
                pass.check(job, description);
            }
            let has_failed = pass.problems.iter().any(is_failure)
                || is_applied && obstacles.iter().any(|it| it.has_failed);
            if has_failed && !on_failure.is_empty() {
                out_of_turn.extend(
                    on_failure
                        .drain(..)
                        .flat_map(|it| schedule.needs(it).into_iter().chain([&it.id])),
                );
                continue;
            }
            pass.is_waiting |= next.is_some() || !obstacles.is_empty();
            pass.is_blocked = reached < Some(Turn::PRUNE);
            if pass.is_blocked && pass.problems.is_empty() {
                let step = next
                    .map(|it| it.position)
                    .filter(|_| schedule.has_steps() || is_ordered(description));
                let cause = obstacle.map_or_else(|| Reason::Outdated.into(), |it| it.cause(step));
                if obstacle.is_some_and(|it| it.has_failed) {
                    pass.problems.push(Problem::StepFailed(Box::new(cause)));
                } else {
                    pass.waits_for = Some(cause);
                }
            }
            return pass;
        }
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
        for key in self.descriptions.keys() {
            if !mounted.is_empty()
                && key != *work.key
                && let Some(other) = self.descriptions.get_key(&key)
            {
                let listed = plan::recorded(&other);
                mounted.retain(|id| !listed.iter().any(|it| it.is_same_object(id)));
            }
        }
        mounted
    }
}

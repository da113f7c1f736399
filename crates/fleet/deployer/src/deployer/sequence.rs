//! Orders a pass around the [Jobs that run for each revision](fleet_api::run), and keeps what old pods still mount.

use distribution::status::{self, jobs};
use fleet_api::annotations::APPLIED_HASH;
use fleet_api::cause::Cause;
use fleet_api::run::{RUN, RUN_ID, SKIPPED, When, is_unverified, skips};
use k8s_client::{ListOptions, ObjectKey};
use machinery::meta;
use serde_json::{Value, json};

use super::Deployer;
use super::deploy::{Pass, Resolved, Yielding};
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

fn skipped_status(description: &Value) -> Value {
    json!({RUN: SKIPPED, RUN_ID: meta::annotation(description, RUN_ID)})
}

/// Returns a Job whose entry could not be resolved, and that may therefore be a `before` Job.
fn unresolved_job(work: Work<'_>) -> Option<ObjectId> {
    meta::annotation(work.description, RUN_ID).filter(|_| !work.is_whole)?;
    let is_resolved = |id: &ObjectId| {
        work.objects
            .iter()
            .filter_map(Resolved::desired)
            .any(|it| it.id == *id)
    };
    plan::desired_ids(work.description)
        .into_iter()
        .find(|it| it.is("batch", "Job") && !is_resolved(it))
}

impl Deployer {
    /// Applies the `before` Jobs, the other objects and the `after` Jobs, as far as each step has succeeded.
    pub(super) async fn apply_all(&self, work: Work<'_>) -> Pass {
        let (description, all) = (
            work.description,
            Vec::from_iter(work.objects.iter().filter_map(Resolved::desired)),
        );
        let is_overdue = match self.are_jobs_overdue(description, &all).await {
            Ok(is_overdue) => is_overdue,
            Err((workload, problem)) => {
                let mut pass = self.hold_all(work, workload).await;
                pass.problems.push(problem);
                return pass;
            }
        };
        let is_skipped = |when| !is_overdue && skips(description, when);
        if let Some(job) = unresolved_job(work).filter(|_| !is_skipped(When::Before)) {
            return self.hold_all(work, job).await;
        }
        let jobs = |is_chosen: &dyn Fn(When) -> bool| {
            Vec::from_iter(
                all.iter()
                    .copied()
                    .filter(|it| When::of(&it.object).is_some_and(is_chosen)),
            )
        };
        let [before, after] =
            [When::Before, When::After].map(|when| jobs(&|it| it == when && !is_skipped(it)));
        let skipped = jobs(&is_skipped);
        if let Some(pass) = self.run_before(work, &before, &all).await {
            return pass;
        }
        let is_among = |jobs: &[&Desired], id: &ObjectId| jobs.iter().any(|it| it.id == *id);
        let unstarted = Vec::from_iter(
            after
                .iter()
                .copied()
                .filter(|it| !self.has_started(it, description)),
        );
        let mut pass = self
            .apply_some(work, &|it| !is_among(&unstarted, it) && !is_among(&skipped, it))
            .await;
        if !unstarted.is_empty() && work.is_whole && pass.problems.is_empty() {
            let unavailable = status::unavailable_objects(&pass.preview(description));
            let is_job = |id: ObjectId| is_among(&after, &id) || is_among(&skipped, &id);
            if unavailable.iter().map(ObjectId::from_feed).all(is_job) {
                pass = self.apply_some(work, &|it| !is_among(&skipped, it)).await;
            }
        }
        for job in after {
            pass.is_waiting |= !pass.check(&job.id, description);
        }
        let state = ObjectState::NotRun(skipped_status(description));
        pass.states
            .extend(skipped.iter().map(|it| (it.id.clone(), state.clone())));
        pass
    }

    /// Only observes the objects.
    async fn hold_all(&self, work: Work<'_>, blocked_by: ObjectId) -> Pass {
        Pass {
            blocked_by: Some(blocked_by),
            ..self.apply_some(work, &|_| false).await
        }
    }

    /// Returns whether an [unverified](is_unverified) rollback must run its Jobs, because the member shows that one of its
    /// workloads has never run there, or has none of them.
    ///
    /// # Errors
    /// The workload whose history cannot be read now, and why.
    async fn are_jobs_overdue(
        &self,
        description: &Value,
        all: &[&Desired],
    ) -> Result<bool, (ObjectId, Problem)> {
        if !is_unverified(description) {
            return Ok(false);
        }
        let jobs = Vec::from_iter(all.iter().filter(|it| When::of(&it.object) == Some(When::Before)));
        // Applying the workloads changes their history, so the first answer stands.
        if jobs.iter().any(|it| self.has_started(it, description)) {
            return Ok(true);
        }
        let skipped = skipped_status(description);
        if jobs
            .iter()
            .all(|it| outcome::last_seen(description, &it.id) == Some(&skipped))
        {
            return Ok(false);
        }
        let mut workloads = plan::desired_ids(description);
        workloads.retain(|it| run::history_resource(it).is_some());
        if !workloads.is_empty()
            && workloads
                .iter()
                .all(|it| outcome::last_seen(description, it).is_none())
        {
            return Ok(true);
        }
        for (workload, resource) in all
            .iter()
            .filter_map(|it| Some((it, run::history_resource(&it.id)?)))
        {
            let (id, options) = (&workload.id, ListOptions::default());
            match self
                .config
                .member
                .list_all(&resource, id.key.namespace(), &options)
                .await
            {
                Ok(history) if run::has_never_run(workload, &history.items) => return Ok(true),
                Err(error) if !error.is_forbidden() => {
                    return Err((id.clone(), Problem::from_error(id, "list", &resource, &error)));
                }
                Ok(_) | Err(_) => {}
            }
        }
        Ok(false)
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

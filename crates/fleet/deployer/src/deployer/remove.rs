//! Prunes objects that a Description no longer lists, and removes all objects of a deleted Description.

use std::collections::BTreeMap;
use std::time::Duration;

use fleet_api::{finalizers, reasons};
use jiff::Timestamp;
use k8s_client::{EventType, ObjectKey, Outcome};
use machinery::meta;
use serde_json::Value;

use super::orphans::RemovalCandidates;
use super::{Deployer, Mode, POLL_PERIOD, REMOVAL_PERIOD};
use crate::metrics::Action;
use crate::outcome::{self, Notices, ObjectState, Observed, Problem, Progress};
use crate::plan::{self, ObjectId};
use crate::removal::RemovalResult;
use crate::{account, release};

const MAX_REMOVAL_PERIOD: Duration = Duration::from_secs(30);

/// The results of one removal pass.
#[derive(Default)]
pub(super) struct RemovalPass {
    /// The objects that need another pass.
    pub(super) remaining: Vec<Observed>,
    pub(super) problems: Vec<Problem>,
    /// The deletions in progress, and what they are waiting for.
    pub(super) waits: Vec<Problem>,
    /// The objects that no longer exist in the member.
    pub(super) deleted: Vec<ObjectId>,
    /// The objects that stay until nothing needs or depends on them.
    pub(super) deferred: Vec<ObjectId>,
    /// Whether a result depends on the hub's state, which is polled with backoff.
    polls_hub: bool,
}

impl Deployer {
    async fn uninstall_orphan(&self, id: &ObjectId) -> Result<(), Problem> {
        let tenant = account::editor_of(&self.config.member, &self.descriptions().list(), id).await?;
        let result = (self.config.uninstall)(release::target(id), tenant).await;
        result.map_err(|message| Problem::Rejected {
            id: id.clone(),
            message,
        })
    }

    /// Runs one removal pass. `description` is null if the Description no longer exists.
    pub(super) async fn remove_all(
        &self,
        key: &ObjectKey,
        description: &Value,
        ids: &[ObjectId],
    ) -> RemovalPass {
        let mut removed = RemovalPass::default();
        if ids.is_empty() {
            return removed;
        }
        let watched = self.applier.watches.owned(key);
        let was_applied = |id: &ObjectId| {
            outcome::last_seen(description, id).is_some()
                || watched.iter().any(|other| other.is_same_object(id))
        };
        let record_kept = |text: String| {
            if !description.is_null() {
                self.recorder
                    .record(description, EventType::Normal, reasons::OBJECT_KEPT, &text);
            }
        };
        let mut settled = Vec::new();
        for (id, mut result) in self.run_removal(key, ids, None, &was_applied).await {
            if result == RemovalResult::Uninstall
                && let Err(problem) = Box::pin(self.uninstall_orphan(&id)).await
            {
                if let Problem::Rejected { message, .. } = &problem {
                    self.report_blocked(key, &id, message.clone());
                }
                result = RemovalResult::Failed(problem);
            }
            if !result.is_unfinished() {
                self.applier.watches.forget_status(&id);
            }
            if matches!(
                result,
                RemovalResult::Absent | RemovalResult::Deleted | RemovalResult::Released(_)
            ) {
                settled.push(id.clone());
            }
            let state = ObjectState::Unknown;
            match result {
                RemovalResult::Absent => removed.deleted.push(id),
                RemovalResult::Deleted => {
                    self.config.metrics.count_action(Action::Removed);
                    removed.deleted.push(id);
                }
                RemovalResult::Released(reason) => {
                    tracing::info!(description = %key, object = %id, why = %reason, "object kept");
                    record_kept(format!("{id} is not deleted: {reason}"));
                    if let deletion::KeepReason::TakenOver(holder) = reason {
                        self.holders.send(*holder).ok();
                    }
                }
                // A newer state of this Description has it again, and may be replaced before it is reconciled.
                RemovalResult::HandedOver(owner) if owner == *key => {
                    // A release may also still have its HelmRelease, whose deletion no event reports here.
                    removed.polls_hub |= id.is_release();
                    removed.deferred.push(id);
                }
                RemovalResult::HandedOver(_) => {}
                RemovalResult::Held(reason) => {
                    record_kept(format!("{id} is not deleted: {reason}"));
                    removed.polls_hub = true;
                    removed.deferred.push(id);
                }
                RemovalResult::Waiting(event) => removed.wait(id, event),
                RemovalResult::WaitingForRelease(release) => {
                    removed.wait(id, format!("{release} to be deployed, which may take it over"))
                }
                RemovalResult::Deferred => removed.deferred.push(id),
                RemovalResult::Pending(live) => {
                    removed.waits.push(Problem::deletion_pending(&live));
                    let state = ObjectState::Owned(live);
                    removed.remaining.push(Observed { id, state });
                }
                RemovalResult::Queued | RemovalResult::Uninstall => {
                    removed.remaining.push(Observed { id, state })
                }
                RemovalResult::Failed(problem) => {
                    removed.problems.push(problem);
                    removed.remaining.push(Observed { id, state });
                }
            }
        }
        // The application's other Description may wait for these, and the rest may wait for its objects.
        if !settled.is_empty() && !removed.remaining.is_empty() {
            self.orphans.forget(key, &settled);
        }
        removed
    }

    /// Removes the objects of a terminating Description, then removes its finalizer.
    pub(super) async fn remove(
        &self,
        key: &ObjectKey,
        description: &Value,
    ) -> Result<Outcome, k8s_client::Error> {
        if !meta::has_finalizer(description, finalizers::APP) {
            return Ok(Outcome::Done);
        }
        let RemovalCandidates { ids, held } = self.removal_candidates(key, description).await?;
        let ids = plan::managed_ids(description, ids);
        let mut removed = self.remove_all(key, description, &ids).await;
        if removed.remaining.is_empty() {
            self.applier.watches.set(key, &BTreeMap::new());
            self.records().remove(key);
            if !held {
                self.orphans.release(key, description, &ids);
            }
            self.orphans.remember(key, &removed.deferred);
            Box::pin(self.forget_jobs(key, description)).await;
            self.set_finalizer(key, description, false).await?;
            return Ok(Outcome::Done);
        }
        for problem in &removed.problems {
            self.warn(description, reasons::FAILED_DELETING_DESCRIPTION, problem);
        }
        let outcome = match removed.outcome() {
            Outcome::After(_) => Outcome::After(removal_period(description, self.config.env.now())),
            outcome @ (Outcome::Done | Outcome::Retry) => outcome,
        };
        removed.problems.append(&mut removed.waits);
        let manifests = outcome::manifest_statuses(&removed.remaining, description);
        match self
            .report(
                key,
                description,
                Progress::Removing(&removed.problems),
                &Notices::default(),
                manifests,
            )
            .await
        {
            Err(error) if !error.is_not_found() => Err(error),
            Ok(()) | Err(_) => Ok(outcome),
        }
    }

    /// Removes the releases of a Helm Description that no longer have a HelmRelease.
    pub(super) async fn prune_releases(
        &self,
        key: &ObjectKey,
        description: &Value,
        mode: Mode,
    ) -> Result<Outcome, k8s_client::Error> {
        if mode == Mode::Deploy
            && self.predecessor_hold(description).await.is_none()
            && let Err(problem) = Box::pin(self.stamp_releases(key, description)).await
        {
            self.warn(description, reasons::UNSUCCESSFULLY_DEPLOYED, &problem);
            self.queue.add_after(key.clone(), POLL_PERIOD);
        }
        if self.orphans.get(key).is_empty() || matches!(mode, Mode::Observe | Mode::Prune) {
            return Ok(Outcome::Done);
        }
        let desired = (!meta::is_deleting(description)).then_some(plan::desired_ids(description));
        // The Description may drop a release after its HelmRelease is gone, or before that has claimed it.
        for id in self
            .orphans
            .get(key)
            .iter()
            .filter(|id| desired.iter().flatten().any(|it| it.is_same_object(id)))
        {
            self.orphans.check_again(key, id);
        }
        self.unpark_wanted(key, desired.iter().flatten());
        let candidates = self.removal_candidates(key, description).await?;
        let is_held = candidates.held;
        let removed = self
            .prune_leftovers(key, description, &desired.unwrap_or_default(), candidates)
            .await;
        Ok(if is_held {
            Outcome::After(POLL_PERIOD)
        } else {
            removed.outcome()
        })
    }

    /// Prunes on behalf of an agent that applies objects but does not prune them.
    pub(super) async fn prune_only(
        &self,
        key: &ObjectKey,
        description: &Value,
    ) -> Result<Outcome, k8s_client::Error> {
        let desired_ids = plan::ids(&plan::entries(description).0);
        let removed = self.prune_leftovers(
            key,
            description,
            &desired_ids,
            self.removal_candidates(key, description).await?,
        );
        Ok(removed.await.outcome())
    }

    /// Removes the objects that a Description applied and no longer lists.
    pub(super) async fn prune_leftovers(
        &self,
        key: &ObjectKey,
        description: &Value,
        desired_ids: &[ObjectId],
        RemovalCandidates { ids, held }: RemovalCandidates,
    ) -> RemovalPass {
        let leftovers = plan::leftovers(description, ids.iter().cloned(), desired_ids);
        let removed = self.remove_all(key, description, &leftovers).await;
        for problem in &removed.problems {
            self.warn(description, reasons::UNSUCCESSFULLY_PRUNING_FEED, problem);
        }
        for id in &removed.deleted {
            let note = format!("{id} is no longer desired and was deleted");
            self.recorder.record(
                description,
                EventType::Normal,
                reasons::SUCCESSFULLY_PRUNING_FEED,
                &note,
            );
        }
        if removed.remaining.is_empty() && !held {
            self.orphans.forget(key, &ids);
        }
        self.orphans.remember(key, &removed.deferred);
        removed
    }
}

impl RemovalPass {
    fn wait(&mut self, id: ObjectId, waits_for: String) {
        self.polls_hub = true;
        self.waits.push(Problem::DeletionPending {
            id: id.clone(),
            waits_for,
        });
        self.remaining.push(Observed {
            id,
            state: ObjectState::Unknown,
        });
    }

    /// Returns the objects that are to be deleted, and are not terminating yet. A root also waits for those that are.
    pub(super) fn unpruned(&self, description: &Value) -> impl Iterator<Item = &ObjectId> {
        let is_from_root = fleet_api::terms::is_from_root(description);
        self.remaining
            .iter()
            .filter(move |it| is_from_root || it.state == ObjectState::Unknown)
            .map(|it| &it.id)
    }

    /// Returns when to requeue the Description.
    pub(super) fn outcome(&self) -> Outcome {
        if !self.problems.is_empty() || self.polls_hub {
            Outcome::Retry
        } else if !self.remaining.is_empty() {
            Outcome::After(REMOVAL_PERIOD)
        } else {
            Outcome::Done
        }
    }
}

/// Returns when to check a terminating Description's objects again. A deletion can be stuck for days, so the period grows
/// with its age.
fn removal_period(description: &Value, now: Timestamp) -> Duration {
    let since = meta::deletion_timestamp(description).and_then(|it| it.parse().ok());
    let age = since.and_then(|it| Duration::try_from(now.duration_since(it)).ok());
    (age.unwrap_or_default() / 20).clamp(REMOVAL_PERIOD, MAX_REMOVAL_PERIOD)
}

#[test]
fn a_stuck_deletion_is_checked_less_often() {
    let description = serde_json::json!({"metadata": {"deletionTimestamp": "1970-01-01T00:00:00Z"}});
    for (age, period) in [(-600, 2), (40, 2), (200, 10), (86_400, 30)] {
        let now = Timestamp::from_second(age).unwrap();
        assert_eq!(removal_period(&description, now), Duration::from_secs(period));
    }
}

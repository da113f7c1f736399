//! Removes what a Description no longer wants, or all of it.

use std::collections::BTreeMap;

use api::{finalizers, reasons};
use kubeio::{EventType, ObjectKey, Outcome};
use machinery::meta;
use serde_json::Value;

use super::orphans::Left;
use super::{BLIND_PERIOD, Deployer, Duty, REMOVAL_PERIOD};
use crate::metrics::Done;
use crate::outcome::{self, Observed, Problem, Sight, Verdict};
use crate::plan::{self, ObjectId};
use crate::release;
use crate::removal::Fate;

/// The state after one pass over objects that are to go.
#[derive(Default)]
pub(super) struct Removed {
    /// What needs another pass.
    pub(super) left: Vec<Observed>,
    /// What failed.
    pub(super) problems: Vec<Problem>,
    /// Which deletions are under way, and what they wait for.
    pub(super) waits: Vec<Problem>,
    /// What is gone from the member.
    pub(super) gone: Vec<ObjectId>,
    /// What stays until nothing wants it or depends on it.
    pub(super) deferred: Vec<ObjectId>,
    /// Whether something depends on the hub's state, which is asked again with back-off.
    polls_hub: bool,
}

impl Deployer {
    /// One pass over objects of a Description, which is null if it is gone.
    pub(super) async fn remove_all(&self, key: &ObjectKey, description: &Value, ids: &[ObjectId]) -> Removed {
        let mut removed = Removed::default();
        if ids.is_empty() {
            return removed;
        }
        let in_sight = self.applier.watches.owned(key);
        let was_applied = |id: &ObjectId| {
            outcome::last_seen(description, id).is_some()
                || in_sight.iter().any(|other| other.is_same_object(id))
        };
        let note = |text: String| {
            if !description.is_null() {
                self.recorder
                    .record(description, EventType::Normal, reasons::OBJECT_KEPT, &text);
            }
        };
        for (id, mut fate) in self.run_removal(key, ids, None, &was_applied).await {
            if fate == Fate::Uninstall
                && let Err(message) = (self.parts.uninstall)(release::target(&id)).await
            {
                fate = Fate::Failed(Problem::Refused {
                    id: id.clone(),
                    message,
                });
            }
            if !fate.is_open() {
                self.applier.watches.forget_status(&id);
            }
            let sight = Sight::Unknown;
            match fate {
                Fate::Absent => removed.gone.push(id),
                Fate::Deleted => {
                    self.parts.metrics.done(Done::Removed);
                    removed.gone.push(id);
                }
                Fate::Released(why) => {
                    tracing::info!(description = %key, object = %id, %why, "object kept");
                    note(format!("{id} is not deleted: {why}"));
                }
                Fate::HandedOver(_) => {}
                Fate::Held(subscription) => {
                    note(format!(
                        "{id} is not deleted: Subscription {subscription} needs it in this cluster"
                    ));
                    removed.polls_hub = true;
                    removed.deferred.push(id);
                }
                Fate::Waiting(waits_for) => {
                    removed.polls_hub = true;
                    removed.waits.push(Problem::NotGone {
                        id: id.clone(),
                        waits_for,
                    });
                    removed.left.push(Observed { id, sight });
                }
                Fate::Deferred => removed.deferred.push(id),
                Fate::Pending(live) => {
                    removed.waits.push(Problem::not_gone(&live));
                    let sight = Sight::Ours(live);
                    removed.left.push(Observed { id, sight });
                }
                Fate::Queued | Fate::Uninstall => removed.left.push(Observed { id, sight }),
                Fate::Failed(problem) => {
                    removed.problems.push(problem);
                    removed.left.push(Observed { id, sight });
                }
            }
        }
        removed
    }

    /// Follows the deletion of a Description to its end, then lets it go.
    pub(super) async fn remove(
        &self,
        key: &ObjectKey,
        description: &Value,
    ) -> Result<Outcome, kubeio::Error> {
        if !meta::has_finalizer(description, finalizers::APP) {
            return Ok(Outcome::Done);
        }
        let Left { ids, held } = self.left(key, description).await?;
        let ids = plan::brought(description, ids);
        let mut removed = self.remove_all(key, description, &ids).await;
        if removed.left.is_empty() {
            self.applier.watches.set(key, &BTreeMap::new());
            self.records().remove(key);
            if !held {
                self.orphans.release(key, description, &ids);
            }
            self.orphans.remember(key, &removed.deferred);
            self.set_finalizer(key, description, false).await?;
            return Ok(Outcome::Done);
        }
        for problem in &removed.problems {
            self.warn(description, reasons::FAILED_DELETING_DESCRIPTION, problem);
        }
        let outcome = removed.outcome();
        removed.problems.append(&mut removed.waits);
        let manifests = outcome::manifest_statuses(&removed.left, description);
        match self
            .report(
                key,
                description,
                Verdict::Removing(&removed.problems),
                &[],
                manifests,
            )
            .await
        {
            Err(error) if !error.is_not_found() => Err(error),
            Ok(()) | Err(_) => Ok(outcome),
        }
    }

    /// Removes the releases that a Description of charts has left without a HelmRelease.
    pub(super) async fn prune_releases(
        &self,
        key: &ObjectKey,
        description: &Value,
        duty: Duty,
    ) -> Result<Outcome, kubeio::Error> {
        if self.orphans.of(key).is_empty() || matches!(duty, Duty::Observe | Duty::Prune) {
            return Ok(Outcome::Done);
        }
        let wanted = Some(plan::wanted(description)).filter(|_| !meta::is_deleting(description));
        let left = self.left(key, description).await?;
        let is_held = left.held;
        let removed = self
            .prune_leftovers(key, description, &wanted.unwrap_or_default(), left)
            .await;
        Ok(if is_held {
            Outcome::After(BLIND_PERIOD)
        } else {
            removed.outcome()
        })
    }

    /// Removes what is no longer wanted, for an agent that applies and does not prune.
    pub(super) async fn prune_for_another(
        &self,
        key: &ObjectKey,
        description: &Value,
    ) -> Result<Outcome, kubeio::Error> {
        let asked_for = plan::ids(&plan::asked(description).0);
        let removed = self.prune_leftovers(key, description, &asked_for, self.left(key, description).await?);
        Ok(removed.await.outcome())
    }

    /// Removes what a Description brought and no longer asks for.
    pub(super) async fn prune_leftovers(
        &self,
        key: &ObjectKey,
        description: &Value,
        asked_for: &[ObjectId],
        Left { ids, held }: Left,
    ) -> Removed {
        let leftovers = plan::leftovers(description, ids.iter().cloned(), asked_for);
        let removed = self.remove_all(key, description, &leftovers).await;
        for problem in &removed.problems {
            self.warn(description, reasons::UNSUCCESSFULLY_PRUNING_FEED, problem);
        }
        for id in &removed.gone {
            let note = format!("{id} is no longer desired and was deleted");
            self.recorder.record(
                description,
                EventType::Normal,
                reasons::SUCCESSFULLY_PRUNING_FEED,
                &note,
            );
        }
        if removed.left.is_empty() && !held {
            self.orphans.forget(key, &ids);
        }
        self.orphans.remember(key, &removed.deferred);
        removed
    }
}

impl Removed {
    /// When to come back for these objects.
    pub(super) fn outcome(&self) -> Outcome {
        if !self.problems.is_empty() || self.polls_hub {
            Outcome::Retry
        } else if !self.left.is_empty() {
            Outcome::After(REMOVAL_PERIOD)
        } else {
            Outcome::Done
        }
    }
}

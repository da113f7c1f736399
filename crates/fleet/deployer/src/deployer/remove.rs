//! Removes what a Description no longer wants, or all of it.

use std::collections::BTreeMap;

use api::{finalizers, reasons};
use kubeio::{EventType, ObjectKey, Outcome};
use machinery::meta;
use serde_json::Value;

use super::orphans::Left;
use super::{Deployer, REMOVAL_PERIOD};
use crate::disposal::Needs;
use crate::metrics::Done;
use crate::outcome::{self, Observed, Problem, Sight, Verdict};
use crate::plan::{self, ObjectId};
use crate::removal::{Fate, Removal};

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
    /// What stays until no Description's objects depend on it.
    pub(super) deferred: Vec<ObjectId>,
}

impl Deployer {
    /// What the member's Descriptions need when `key` has only the objects `own`.
    fn needs(&self, key: &ObjectKey, own: &[ObjectId]) -> Needs {
        let mut needs = Needs {
            asked: Vec::new(),
            present: own.to_vec(),
        };
        for description in self.descriptions.list() {
            let other = ObjectKey::of(&description);
            if other == *key || description["spec"]["deployer"] != "Generic" {
                continue;
            }
            needs.present.extend(plan::recorded(&description));
            if !meta::is_deleting(&description) {
                let asked = plan::ids(&plan::asked(&description).0);
                needs
                    .asked
                    .extend(asked.iter().map(|id| (id.clone(), other.clone())));
                needs.present.extend(asked);
            }
        }
        needs
    }

    /// One pass over objects of a Description, which is null if it is gone and otherwise still wants `wanted`.
    pub(super) async fn remove_all(
        &self,
        key: &ObjectKey,
        description: &Value,
        ids: &[ObjectId],
        wanted: &[ObjectId],
    ) -> Removed {
        let mut removed = Removed::default();
        if ids.is_empty() {
            return removed;
        }
        let in_sight = self.applier.watches.owned(key);
        let was_applied = |id: &ObjectId| {
            outcome::last_seen(description, id).is_some()
                || in_sight.iter().any(|other| other.is_same_object(id))
        };
        let removal = Removal {
            child: &self.parts.child,
            ids,
            owner: Some(key),
            needs: &self.needs(key, wanted),
            was_applied: &was_applied,
        };
        for (id, fate) in removal.run().await {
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
                    if !description.is_null() {
                        let note = format!("{id} is not deleted: {why}");
                        self.recorder
                            .record(description, EventType::Normal, reasons::OBJECT_KEPT, &note);
                    }
                }
                Fate::HandedOver(heir) => self.queue.add(heir),
                Fate::Deferred => removed.deferred.push(id),
                Fate::Pending(live) => {
                    removed.waits.push(Problem::not_gone(&live));
                    let sight = Sight::Ours(live);
                    removed.left.push(Observed { id, sight });
                }
                Fate::Queued => removed.left.push(Observed { id, sight }),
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
        let mut removed = self.remove_all(key, description, &ids, &[]).await;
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
        let removed = self.remove_all(key, description, &leftovers, asked_for).await;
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
        if !self.problems.is_empty() {
            Outcome::Retry
        } else if !self.left.is_empty() {
            Outcome::After(REMOVAL_PERIOD)
        } else {
            Outcome::Done
        }
    }
}

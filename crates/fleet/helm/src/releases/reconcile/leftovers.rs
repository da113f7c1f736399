//! Removes what Helm does not know of. It compares a new revision only with the last deployed one, and so would leave the
//! fields and objects that a failed revision has added, and the fields of a manifest or release that had an object before.

use std::collections::BTreeMap;

use deployer::Restore;
use deployer::plan::ObjectId;
use helm_plan::command::Operation;
use helm_plan::ownership;
use helm_plan::stored::StoredRevision;
use k8s_client::EventType;
use machinery::meta;
use runtime::Chain;
use serde_json::Value;

use super::guard::{Run, ids, lists};
use super::{Pass, PassError};
use crate::admission::Verdict;

/// How often Helm reads an object to update it. Further reads are those of its wait.
const READS_OF_UPDATE: u32 = 3;

/// The objects of a new revision, and of the failed ones before it.
#[derive(Default)]
pub(super) struct Leftovers {
    objects: Vec<Value>,
    /// The index in `objects` of each API path, and how often Helm has read it.
    paths: BTreeMap<String, (usize, u32)>,
    /// The objects of the failed revisions, except those that the new one renders the same.
    failed: Vec<Value>,
    /// The objects that only failed revisions have.
    pub(super) dropped: Vec<Value>,
    /// Whether Helm has begun to update objects.
    pub(super) has_updated: bool,
}

impl Pass<'_> {
    pub(super) async fn find_leftovers(
        &self,
        new: &StoredRevision,
        history: &[StoredRevision],
        base: &[ObjectId],
    ) -> Result<Leftovers, PassError> {
        let mut found = Leftovers {
            objects: new.objects(),
            ..Leftovers::default()
        };
        let deployed = history.iter().filter(|it| it.info.status == "deployed");
        let (deployed, known) = (deployed.map(|it| it.revision).max(), [base, &ids([new])].concat());
        let failed = history.iter().filter(|it| Some(it.revision) > deployed);
        for object in failed.flat_map(StoredRevision::objects) {
            if !lists(&known, &ObjectId::from_object(&object)) {
                found.dropped.push(object);
            } else if !found.objects.contains(&object) && !found.failed.contains(&object) {
                found.failed.push(object);
            }
        }
        for (index, object) in found.objects.iter().enumerate() {
            let resource = self.controller.config.deployer.resource_of(object).await;
            if let Some(resource) = resource.map_err(PassError::Member)? {
                let namespace = resource.namespaced.then(|| meta::namespace(object));
                found
                    .paths
                    .insert(resource.path(namespace, Some(meta::name(object))), (index, 0));
            }
        }
        Ok(found)
    }

    /// Updates an object just before Helm does, so that it changes after the hooks and its pods are replaced only once.
    pub(super) async fn admit_update(&self, run: &mut Run<'_>, path: &str) -> Result<Verdict, PassError> {
        let (target, found) = (run.target, &mut run.leftovers);
        let Some((index, reads)) = found.paths.get_mut(path) else {
            return Ok(Verdict::Allow);
        };
        *reads += 1;
        if *reads > 1 {
            // No hook runs while Helm waits, and it records a failed read as a failed revision.
            run.is_abandoned |= *reads > READS_OF_UPDATE && self.is_superseded();
            return Ok(if run.is_abandoned {
                Verdict::Refuse
            } else {
                Verdict::Allow
            });
        }
        found.has_updated = true;
        let (objects, object) = (&found.objects, &found.objects[*index]);
        let id = [ObjectId::from_object(object)];
        let earlier = found
            .failed
            .iter()
            .filter(|it| lists(&id, &ObjectId::from_object(it)));
        let earlier = &Vec::from_iter(earlier.cloned());
        let member = self.identity(&target.namespace).await?.deploying;
        let restore = Restore {
            target,
            objects,
            object,
            earlier,
            is_moved: lists(&run.moved, &id[0]),
        };
        match self.controller.config.deployer.restore(&member, restore).await {
            // Helm's own request reports that, or replaces the object.
            Err(error) if error.is_invalid() || error.is_forbidden() => Ok(Verdict::Allow),
            result => result.map(|()| Verdict::Allow).map_err(PassError::Member),
        }
    }

    pub(super) async fn admit_unscaling(&self, run: &Run<'_>, path: &str) -> Verdict {
        let Leftovers { objects, paths, .. } = &run.leftovers;
        let deployer = &self.controller.config.deployer;
        match paths.get(path) {
            Some((index, _)) if deployer.keeps_replicas(&objects[*index], objects).await => Verdict::Skip,
            Some(_) | None => Verdict::Allow,
        }
    }

    /// Deletes the objects that only failed revisions have, by the rules for those that Helm deletes.
    pub(super) async fn delete_leftovers(&self, run: &mut Run<'_>) -> Result<(), PassError> {
        // No revision before an install has applied anything that is still the release's.
        if run.operation == Operation::Install {
            return Ok(());
        }
        let dropped = std::mem::take(&mut run.leftovers.dropped);
        run.deletions
            .expect(dropped.iter().map(ObjectId::from_object).collect());
        for object in dropped {
            let member = self.identity(&run.target.namespace).await?.existing;
            if let Some(live) = self.get(&member, &object).await?
                && ownership::belongs_to(&live, run.target)
                && self.admit_deletion(run, &live).await? == Verdict::Allow
                && let Some(permit) = run.deletions.permit(&live)
                && let Err(PassError::Member(error)) = self.delete(&member, permit).await
            {
                let note = format!(
                    "{} of a failed revision cannot be deleted: {}",
                    permit.id(),
                    Chain(&error)
                );
                self.event(
                    EventType::Warning,
                    fleet_api::reasons::UNSUCCESSFULLY_PRUNING_FEED,
                    &note,
                );
            }
        }
        Ok(())
    }
}

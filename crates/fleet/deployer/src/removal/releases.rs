//! Applies the deletion rule to a Helm release. The caller runs Helm.

use std::collections::BTreeSet;

use deletion::{Cause, Hub, Interest, Verdict};
use fleet_api::kubernetes::SECRETS;
use helm_plan::markers;
use helm_plan::stored::{self, StoredRevision};
use k8s_client::{Discovery, ListOptions};
use machinery::Gvk;
use serde_json::json;

use super::{Dropped, Removal, RemovalResult, drop_request, served};
use crate::outcome::Problem;
use crate::plan::ObjectId;
use crate::release;

impl Removal<'_> {
    pub(super) async fn dispose_release(
        &self,
        id: &ObjectId,
        discovery: &Discovery,
    ) -> Result<RemovalResult, Problem> {
        let Some(stored) = self.read_release(id).await? else {
            return Ok(RemovalResult::Absent);
        };
        if !release::is_managed_by(&stored.secret, self.owner) {
            return Ok(RemovalResult::Absent);
        }
        let live = release::object(&stored.secret);
        let (verdict, hub) = self.decide_drop(&live, discovery).await?;
        let hub = hub.as_deref().unwrap_or(self.cached);
        let (patch, result) = match verdict {
            Verdict::Stay(_)
            | Verdict::Retain(_)
            | Verdict::Wait(_)
            | Verdict::WaitForRelease(_)
            | Verdict::Unread => {
                return self
                    .postpone(drop_request(&live, hub, discovery), &SECRETS, verdict)
                    .await;
            }
            Verdict::HandOver(new_owner) => (
                crate::markers::hand_over_patch(&live, &new_owner),
                RemovalResult::HandedOver(new_owner),
            ),
            Verdict::Release(reason) => {
                let mut contents = Vec::from_iter(
                    [stored.objects(), stored.omitted()]
                        .iter()
                        .flatten()
                        .map(ObjectId::from_object)
                        .chain([id.clone()]),
                );
                contents.sort_by(|a, b| a.key.namespace.cmp(&b.key.namespace));
                contents.dedup_by(|a, b| a.key.namespace == b.key.namespace);
                for kept in &contents {
                    self.protect_namespace_of(kept, &reason).await?;
                }
                let mut patch = markers::unmark_patch();
                // An uninstall was prepared. Data that the manifest does not list again would be deleted at its deadline.
                if !stored.omitted().is_empty() {
                    let mut whole = stored.restored().map_err(|error| unreadable(id, &error))?;
                    patch["metadata"]["labels"]["status"] = whole["metadata"]["labels"]["status"].take();
                    patch["data"] = whole["data"].take();
                }
                (patch, RemovalResult::Released(reason))
            }
            Verdict::Delete(_) | Verdict::Detach(..) => {
                return Box::pin(self.prepare_uninstall(id, &stored, hub, discovery)).await;
            }
        };
        let patched = self.patch(&SECRETS, &stored.secret, patch, result).await;
        patched.map_err(|error| Problem::from_error(id, "patch", &SECRETS, &error))
    }

    /// Removes the objects that must stay from the stored manifest, because Helm deletes everything it lists.
    async fn prepare_uninstall(
        &self,
        id: &ObjectId,
        stored: &StoredRevision,
        hub: &Hub,
        discovery: &Discovery,
    ) -> Result<RemovalResult, Problem> {
        if let Some(template) = stored.unreadable_template() {
            let message = format!(
                "its manifest cannot be parsed, so it may have objects that must stay; uninstall it with Helm {template}"
            );
            return Err(Problem::Rejected {
                id: id.clone(),
                message,
            });
        }
        let objects = stored.objects();
        let leaving = hub.all(&Interest::Removing).chain(self.ids);
        let leaving: Vec<&ObjectId> = leaving.filter(|it| it.is_release()).collect();
        let mut others = Vec::new();
        for other in leaving.iter().filter(|it| **it != id) {
            let theirs = self.read_release(other).await?;
            others.extend(
                theirs
                    .filter(|it| release::is_managed(&it.secret))
                    .map(|it| (*other, it)),
            );
        }
        let needs = |dependent: &StoredRevision, it: &StoredRevision| {
            markers::depends_on(&dependent.secret, &it.secret)
        };
        for (other, theirs) in &others {
            // One that waits for its dependents is not waited for, so that there is no cycle.
            let is_needed = || needs(stored, theirs) || others.iter().any(|it| needs(&it.1, theirs));
            if needs(theirs, stored)
                || !is_needed() && release::waits_for((id, &objects), (other, &theirs.objects()), &leaving)
            {
                return Ok(RemovalResult::Waiting(format!("{other} to be deleted")));
            }
        }
        let all = Vec::from_iter(objects.iter().map(ObjectId::from_object));
        // The rollback of an atomic upgrade marks an object that has moved as its own again.
        let of_siblings = self.objects_of_siblings(hub).await?;
        let is_moved = |id: &ObjectId| of_siblings.iter().any(|it| it.is_same_object(id));
        let dropped = Dropped {
            is_postponed: false,
            release: id,
            cause: Cause::Uninstall,
            ids: &all,
            of_siblings: &of_siblings,
            existing: &[],
            origin: markers::CREATED,
        };
        let outcome = match self.drop_from_release(dropped, hub, discovery).await? {
            Ok(outcome) => outcome,
            Err(result) => return Ok(result),
        };
        // Helm knows only the newest revision, which may have failed before it deleted what it lacks.
        let known = [
            all.clone(),
            Vec::from_iter(stored.omitted().iter().map(ObjectId::from_object)),
        ]
        .concat();
        let mut earlier = self.objects_of_earlier_revisions(id, stored).await?;
        earlier.retain(|it| !known.iter().any(|known| known.is_same_object(it)));
        let earlier = Dropped {
            cause: Cause::Upgrade,
            ids: &earlier,
            is_postponed: true,
            ..dropped
        };
        self.drop_from_release(earlier, hub, discovery).await.map(drop)?;
        let mut kept = Vec::new();
        for id in all {
            // Helm uninstalls nothing if the member no longer serves the API version of one object.
            let is_withdrawn = is_withdrawn(discovery, &id.kind);
            match outcome.get(&id) {
                Some(Some((resource, permit))) if is_withdrawn => {
                    let deleted = super::delete(self.member, resource, permit).await;
                    deleted.map_err(|error| Problem::from_error(&id, "delete", resource, &error))?;
                    kept.push(id);
                }
                Some(None) => kept.push(id),
                None if is_withdrawn || is_moved(&id) => kept.push(id),
                Some(Some(_)) | None => {}
            }
        }
        if kept.is_empty() {
            return Ok(RemovalResult::Uninstall);
        }
        let secret = stored.without_objects(|it| kept.contains(&ObjectId::from_object(it)));
        let patch = json!({"data": secret.map_err(|error| unreadable(id, &error))?["data"]});
        let patched = self
            .patch(&SECRETS, &stored.secret, patch, RemovalResult::Uninstall)
            .await;
        patched.map_err(|error| Problem::from_error(id, "patch", &SECRETS, &error))
    }

    /// Returns the objects of the last deployed revision and of the failed ones since, if the newest is not deployed.
    async fn objects_of_earlier_revisions(
        &self,
        id: &ObjectId,
        newest: &StoredRevision,
    ) -> Result<Vec<ObjectId>, Problem> {
        if newest.info.status == "deployed" {
            return Ok(Vec::new());
        }
        let revisions = self.revisions_since_deployed(id).await?;
        let objects = revisions.iter().flat_map(StoredRevision::objects);
        Ok(Vec::from_iter(BTreeSet::from_iter(
            objects.map(|it| ObjectId::from_object(&it)),
        )))
    }

    /// Returns the last deployed revision of a release and the later ones, or all if none is deployed.
    pub(super) async fn revisions_since_deployed(
        &self,
        id: &ObjectId,
    ) -> Result<Vec<StoredRevision>, Problem> {
        let selector = ListOptions::labels(stored::selector(&release::target(id)));
        let listed = self
            .member
            .list_all(&SECRETS, id.key.namespace(), &selector)
            .await;
        let secrets = listed
            .map_err(|error| Problem::from_error(id, "list", &SECRETS, &error))?
            .items;
        let mut all = Vec::from_iter(secrets.into_iter().flat_map(StoredRevision::from_secret));
        let deployed = all
            .iter()
            .filter(|it| it.info.status == "deployed")
            .map(|it| it.revision)
            .max();
        all.retain(|it| Some(it.revision) >= deployed);
        Ok(all)
    }

    /// Returns the objects of the releases that the same Description keeps.
    pub(super) async fn objects_of_siblings(&self, hub: &Hub) -> Result<Vec<ObjectId>, Problem> {
        let mut all = Vec::new();
        let Some(own) = self.retainer.map(|it| Interest::Listed(it.description.clone())) else {
            return Ok(all);
        };
        for release in Vec::from_iter(hub.all(&own).filter(|it| it.is_release())) {
            let objects = self.read_release(release).await?.map(|it| it.objects());
            all.extend(objects.iter().flatten().map(ObjectId::from_object));
        }
        Ok(all)
    }

    /// Returns the newest revision of a release, unless it is uninstalled.
    pub(crate) async fn read_release(&self, id: &ObjectId) -> Result<Option<StoredRevision>, Problem> {
        let selector = ListOptions::labels(stored::selector(&release::target(id)));
        let mut secrets = match self
            .member
            .list_all(&SECRETS, id.key.namespace(), &selector)
            .await
        {
            Ok(listed) => listed.items,
            // Helm could not have installed it either.
            Err(error) if error.is_forbidden() && !(self.was_applied)(id) => return Ok(None),
            Err(error) => return Err(Problem::from_error(id, "list", &SECRETS, &error)),
        };
        markers::inherit(&mut secrets);
        let newest = StoredRevision::newest(secrets).map_err(|error| unreadable(id, &error))?;
        Ok(newest.filter(|it| it.info.status != "uninstalled"))
    }
}

/// Returns whether the member does not serve a kind in its version. A server that is unavailable may still serve it.
fn is_withdrawn(discovery: &Discovery, kind: &Gvk) -> bool {
    let api_version = machinery::resource::join_api_version(&kind.group, &kind.version);
    served(discovery, kind).is_none_or(|it| it.version != kind.version)
        && !discovery.failed.contains(&api_version)
}

fn unreadable(id: &ObjectId, error: &stored::DecodeError) -> Problem {
    let (id, message) = (id.clone(), error.to_string());
    Problem::Rejected { id, message }
}

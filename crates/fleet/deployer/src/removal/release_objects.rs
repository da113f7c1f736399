//! Applies the deletion rule to the objects that a Helm release drops. What Helm may not delete yet is recorded for a later pass.

use std::collections::BTreeMap;

use deletion::marks::{self, Origin};
use deletion::{Cause, Hub, KeepReason, ObjectId, Permit, Reason, Stage, Verdict};
use fleet_api::annotations::{APPLIED_HASH, HELM_RESOURCE_POLICY, ORIGIN};
use fleet_api::data::is_annotated;
use fleet_api::outline::covers_workload;
use fleet_api::retention::UNTIL;
use helm_plan::ownership;
use k8s_client::Discovery;
use machinery::{ApiResource, meta};
use serde_json::Value;

use super::facts::Request;
use super::{Removal, RemovalResult, drop_request, served};
use crate::outcome::Problem;
use crate::{plan, release};

/// The objects that a release drops in one operation.
#[derive(Clone, Copy)]
pub struct Dropped<'a> {
    pub release: &'a ObjectId,
    pub cause: Cause,
    /// As its manifest names them.
    pub ids: &'a [ObjectId],
    /// The objects of the application's other charts. They are never deleted.
    pub of_siblings: &'a [ObjectId],
    /// Those that the operation took over. They stay if it is undone.
    pub existing: &'a [ObjectId],
    /// The origin of the release, and so of its objects that record none.
    pub origin: &'a str,
    /// Whether they are all left for a later pass, because Helm would not delete them.
    pub is_postponed: bool,
}

/// For each object that exists, by its ID in the manifest, the permit if it may be deleted.
type Outcome<'a> = BTreeMap<ObjectId, Option<(&'a ApiResource, Permit)>>;

impl Removal<'_> {
    /// Returns the result of the release instead if its uninstall must not begin.
    pub(crate) async fn drop_from_release<'a>(
        &self,
        dropped: Dropped<'_>,
        hub: &Hub,
        discovery: &'a Discovery,
    ) -> Result<Result<Outcome<'a>, RemovalResult>, Problem> {
        let (mut outcome, mut objects) = (Outcome::new(), self.get_all(dropped.ids, discovery).await?);
        outcome.extend(objects.iter().map(|it| (it.0.clone(), None)));
        // One that a Description has is not the release's to decide on, unless the release has dropped it before.
        let is_own = |live: &Value| marks::installed_by(live).as_ref() == Some(dropped.release);
        let is_free = |live: &Value| {
            let is_undone = dropped.cause == Cause::FailedInstall
                || dropped.existing.contains(&ObjectId::from_object(live));
            plan::owner(live).is_none() || !is_undone && meta::annotation(live, APPLIED_HASH).is_none()
        };
        objects.retain(|it| is_own(&it.1) && is_free(&it.1));
        let is_moved = |id: &ObjectId| dropped.of_siblings.iter().any(|it| it.is_same_object(id));
        for (_, live, resource) in Vec::from_iter(objects.extract_if(.., |it| is_moved(it.0))) {
            if let Some(other) = self
                .other_release_with(drop_request(&live, hub, discovery))
                .await?
            {
                self.give_back(&live, resource, dropped, &other).await?;
            }
        }
        let mut cause = dropped.cause;
        for (_, live, _) in objects.iter().filter(|_| dropped.cause == Cause::Uninstall) {
            let live = &as_part_of_release(live.clone(), dropped);
            match self
                .decide_from_hub(Request {
                    cause: dropped.cause,
                    ..drop_request(live, hub, discovery)
                })
                .await?
            {
                Verdict::Wait(event) => return Ok(Err(RemovalResult::Waiting(event))),
                Verdict::Stay(Reason::Revocable) => return Ok(Err(RemovalResult::Held(Reason::Revocable))),
                // A workload goes on as a manifest, so this is an upgrade to its data.
                Verdict::HandOver(_) | Verdict::Stay(Reason::Wanted(_))
                    if covers_workload(&ObjectId::from_object(live).to_feed()) =>
                {
                    cause = Cause::Upgrade
                }
                Verdict::Delete(_)
                | Verdict::Detach(..)
                | Verdict::Release(_)
                | Verdict::HandOver(_)
                | Verdict::Stay(_)
                | Verdict::Retain(_)
                | Verdict::WaitForRelease(_)
                | Verdict::Unread => {}
            }
        }
        let is_with_claims = self
            .has_claims(objects.iter().map(|it| &it.1).collect(), discovery)
            .await;
        let ids = Vec::from_iter(objects.iter().map(|it| ObjectId::from_object(&it.1)));
        for stage in Stage::ALL.into_iter().rev() {
            self.begin(stage, &ids).await;
            for (id, live, resource) in objects.iter().filter(|it| Stage::for_object(it.0) == stage) {
                // A Namespace may have been pinned since.
                let fresh = if stage == Stage::Namespaces {
                    self.get_all(std::slice::from_ref(id), discovery).await?.pop()
                } else {
                    None
                };
                let live = fresh.as_ref().map_or(live, |it| &it.1);
                let request = Request {
                    cause,
                    is_with_claims,
                    ..drop_request(live, hub, discovery)
                };
                match Box::pin(self.drop_object(request, resource, dropped)).await? {
                    Ok(permit) => outcome.insert((*id).clone(), permit.map(|it| (*resource, it))),
                    Err(event) => return Ok(Err(RemovalResult::Waiting(event))),
                };
            }
        }
        Ok(Ok(outcome))
    }

    /// Decides on one object, and records it if it stays. Fails with the event that an uninstall must wait for.
    async fn drop_object(
        &self,
        request: Request<'_>,
        resource: &ApiResource,
        dropped: Dropped<'_>,
    ) -> Result<Result<Option<Permit>, String>, Problem> {
        let (live, id) = (
            &as_part_of_release(request.live.clone(), dropped),
            ObjectId::from_object(request.live),
        );
        let (stored, request) = (request.live, Request { live, ..request });
        let is_uninstall = dropped.cause == Cause::Uninstall;
        let verdict = self.settle(self.decide(request).await?);
        tracing::debug!(release = %dropped.release.key, object = %id, ?verdict, "decided on an object of a release");
        let permit = match &verdict {
            Verdict::Delete(_) | Verdict::Detach(..) if dropped.is_postponed => None,
            // Helm would delete its operator first, and only a HelmRelease can correct that order.
            Verdict::Delete(_)
                if id.is_custom()
                    && (meta::finalizers(live).next().is_some() || self.owner.is_some())
                    && self.retainer.is_some() =>
            {
                None
            }
            Verdict::Delete(permit) => Some(permit),
            Verdict::Detach(until, permit)
                if self.detach_claims(request, *until, Some(dropped.release)).await? =>
            {
                Some(permit)
            }
            Verdict::Detach(..) if is_uninstall => {
                return Ok(Err("its controller to give up its claims".to_owned()));
            }
            Verdict::Wait(event) if is_uninstall => return Ok(Err(event.clone())),
            Verdict::Release(KeepReason::TakenOver(other)) if other.is_release() => {
                self.give_back(stored, resource, dropped, other).await?;
                return Ok(Ok(None));
            }
            Verdict::Release(reason) => {
                self.protect_namespace_of(&id, reason).await?;
                // A later revision may have it again.
                let was_adopted = *reason == KeepReason::Adopted && !dropped.existing.contains(&id);
                if dropped.cause == Cause::Upgrade && !was_adopted && !is_annotated(live) {
                    self.write(live, resource, ownership::guard_patch()).await?;
                }
                return Ok(Ok(None));
            }
            // The manifest may be applied when the release, which records the origin, is gone.
            Verdict::HandOver(_) if is_uninstall => {
                let origin = Origin::from_object(live).as_str();
                self.write(live, resource, ownership::origin_patch(stored, origin))
                    .await?;
                return Ok(Ok(None));
            }
            Verdict::Detach(..)
            | Verdict::HandOver(_)
            | Verdict::Stay(_)
            | Verdict::Retain(_)
            | Verdict::Wait(_)
            | Verdict::WaitForRelease(_)
            | Verdict::Unread => None,
        };
        self.note(live, permit.is_some());
        if permit.is_some() {
            self.note_keys(request).await?;
            return Ok(Ok(permit.cloned()));
        }
        let mut live = stored.clone();
        if verdict == Verdict::Stay(Reason::LeftChart) && !is_annotated(&live) {
            live = self.write(&live, resource, ownership::guard_patch()).await?;
        }
        meta::set_annotation(&mut live, ORIGIN, Origin::from_object(request.live).as_str());
        self.record(
            Request {
                live: &live,
                ..request
            },
            resource,
            verdict.deadline(),
        )
        .await?;
        Ok(Ok(None))
    }

    /// Makes an object name the release that has it.
    async fn give_back(
        &self,
        live: &Value,
        resource: &ApiResource,
        dropped: Dropped<'_>,
        to: &ObjectId,
    ) -> Result<(), Problem> {
        let origin = Origin::from_object(&as_part_of_release(live.clone(), dropped));
        let patch = ownership::take_patch(live, &release::target(to), origin.as_str());
        self.write(live, resource, patch).await.map(drop)
    }

    /// Gets those objects of a release that exist, in versions that the member serves.
    pub(super) async fn get_all<'a, 'd>(
        &self,
        ids: &'a [ObjectId],
        discovery: &'d Discovery,
    ) -> Result<Vec<(&'a ObjectId, Value, &'d ApiResource)>, Problem> {
        let mut found = Vec::new();
        for id in ids {
            let Some(resource) = served(discovery, &id.kind) else {
                continue;
            };
            let namespace = id.key.namespace().filter(|_| resource.namespaced);
            let live = self.member.get_opt(resource, namespace, &id.key.name).await;
            found.extend(
                live.map_err(|error| Problem::from_error(id, "get", resource, &error))?
                    .map(|it| (id, it, resource)),
            );
        }
        Ok(found)
    }
}

/// Returns an object of a release with its origin. A deadline is from an earlier uninstall, and starts over.
fn as_part_of_release(mut live: Value, dropped: Dropped<'_>) -> Value {
    let id = ObjectId::from_object(&live);
    let origin = match meta::annotation(&live, ORIGIN) {
        _ if dropped.existing.contains(&id) => Origin::Adopted,
        Some("pinned") => Origin::Pinned,
        Some("adopted") => Origin::Adopted,
        None if ownership::origin(&live, dropped.origin) != Origin::Created.as_str() => Origin::Adopted,
        Some(_) | None => Origin::Created,
    };
    meta::set_annotation(&mut live, ORIGIN, origin.as_str());
    // An earlier release of the agent has left it behind without recording it.
    if dropped.cause == Cause::Upgrade && ownership::is_guarded(&live) {
        meta::ensure_annotations(&mut live).remove(HELM_RESOURCE_POLICY);
    }
    if !id.is("apps", "StatefulSet") {
        meta::ensure_annotations(&mut live).remove(UNTIL);
    }
    live
}

//! Removes objects and Helm releases from a member in reverse dependency order, as the [`deletion`] rule decides.

mod facts;
mod record;
mod release_objects;
mod releases;
mod roots;
mod survey;

use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use deletion::marks::Origin;
use deletion::{Cause, Hub, KeepReason, Permit, Progress, Reason, Stage, Verdict};
use fleet_api::annotations::ORIGIN;
use fleet_api::{kubernetes, terms};
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt as _, StreamExt as _};
use k8s_client::{Client, DeleteOptions, Discovery, Error, ObjectKey, Patch, Propagation};
use machinery::{ApiResource, Gvk, meta};
use runtime::Chain;
use serde_json::{Value, json};

use self::facts::Request;
pub(crate) use self::record::{Kept, Retainer};
pub use self::release_objects::Dropped;
use self::survey::Survey;
use crate::outcome::Problem;
use crate::plan::{self, ObjectId};
use crate::predecessor::PredecessorWatch;
use crate::{account, desired, markers, scan};

/// The number of objects removed concurrently.
const CONCURRENCY: usize = 8;

/// The result of one attempt to remove an object.
#[derive(Debug, Clone, PartialEq)]
pub enum RemovalResult {
    /// It did not exist, or had another owner.
    Absent,
    /// It was deleted and is gone.
    Deleted,
    /// It stays in the member, without the markers.
    Released(KeepReason),
    /// It belongs to another Description now.
    HandedOver(ObjectKey),
    /// It stays until the hub wants something else.
    Held(Reason),
    /// A release that the caller is to uninstall now.
    Uninstall,
    /// Its deletion has not started, and waits for the described event.
    Waiting(String),
    /// Like [`Self::Waiting`], for a release that may take it over.
    WaitingForRelease(ObjectId),
    /// It stays until the member changes, or until its deadline.
    Deferred,
    /// It still exists in this state, usually because of a finalizer.
    Pending(Value),
    /// An object that depends on it must be removed first.
    Queued,
    /// A request failed.
    Failed(Problem),
}

impl RemovalResult {
    /// Whether another pass is needed.
    pub fn is_unfinished(&self) -> bool {
        matches!(
            self,
            Self::Pending(_)
                | Self::Queued
                | Self::Failed(_)
                | Self::Uninstall
                | Self::Waiting(_)
                | Self::WaitingForRelease(_)
        )
    }
}

/// What the hub says now, read when first awaited, or the error from reading it.
pub(crate) type Confirmed<'a> = Shared<BoxFuture<'a, Result<Arc<Hub>, String>>>;

/// One removal pass over a set of objects.
pub struct Removal<'a> {
    pub(crate) member: &'a Client,
    pub(crate) ids: &'a [ObjectId],
    /// The Description that must own the objects, or `None` for any Description.
    pub(crate) owner: Option<&'a ObjectKey>,
    /// What the caches show of the hub. That suffices to keep an object, but never to delete one.
    pub(crate) cached: &'a Hub,
    pub(crate) confirmed: Confirmed<'a>,
    /// Returns whether an object was ever observed in the member. If not, being forbidden to read it does not block the
    /// removal.
    pub(crate) was_applied: &'a (dyn Fn(&ObjectId) -> bool + Sync),
    /// Unset if nobody would delete an object later. One that must stay is released instead.
    pub(crate) retainer: Option<Retainer<'a>>,
    /// The Description whose terms apply, while it exists.
    pub(crate) description: Option<Arc<Value>>,
    pub(crate) predecessor: Option<&'a PredecessorWatch>,
    /// Whether the verdicts are not carried out.
    pub(crate) is_preview: bool,
    pub(crate) survey: Survey,
    pub(crate) progress: Mutex<Progress>,
    /// Those of `ids` that stay.
    pub(crate) kept: Mutex<Vec<Kept>>,
    /// The objects of releases and StatefulSets that this pass has left for a later one.
    pub(crate) recorded: Mutex<Vec<ObjectId>>,
}

impl<'a> Removal<'a> {
    /// Creates a removal of any Description's objects that does not query the hub.
    pub fn new(member: &'a Client, ids: &'a [ObjectId], hub: &'a Arc<Hub>) -> Self {
        Self {
            member,
            ids,
            owner: None,
            cached: hub,
            confirmed: async { Ok(Arc::clone(hub)) }.boxed().shared(),
            was_applied: &|_| true,
            retainer: None,
            description: None,
            predecessor: None,
            is_preview: false,
            survey: Survey::default(),
            progress: Mutex::default(),
            kept: Mutex::default(),
            recorded: Mutex::default(),
        }
    }
}

impl Removal<'_> {
    /// Removes as many objects as possible without waiting.
    pub fn run(&self) -> BoxFuture<'_, Vec<(ObjectId, RemovalResult)>> {
        Box::pin(async move {
            if self.ids.is_empty() {
                return Vec::new();
            }
            // Repeat discovery, because the version that an object was applied in may no longer be served.
            let discovery = match self.member.discover().await {
                Ok(discovery) => discovery,
                Err(error) => {
                    let failed = |id| RemovalResult::Failed(unreachable(id, Chain(&error).to_string()));
                    return self.ids.iter().map(|id| (id.clone(), failed(id))).collect();
                }
            };
            let mut results: Vec<(ObjectId, RemovalResult)> = Vec::new();
            for stage in Stage::ALL.into_iter().rev() {
                // What waits for a release keeps its permissions, and holds nothing else up.
                let is_waiting = |it: &RemovalResult| matches!(it, RemovalResult::WaitingForRelease(_));
                let keeps_rbac = results.iter().any(|it| is_waiting(&it.1));
                let is_blocked = results
                    .iter()
                    .any(|it| it.1.is_unfinished() && it.1 != RemovalResult::Queued && !is_waiting(&it.1));
                let (queued, due): (Vec<_>, Vec<_>) = self
                    .ids
                    .iter()
                    .filter(|id| Stage::for_object(id) == stage)
                    .partition(|id| is_blocked || keeps_rbac && (id.is_rbac() || stage <= Stage::Crds));
                results.extend(queued.into_iter().map(|id| (id.clone(), RemovalResult::Queued)));
                self.begin(stage, self.ids).await;
                let removing: Vec<_> = due.into_iter().map(|id| self.remove(id, &discovery)).collect();
                results.extend(
                    futures::stream::iter(removing)
                        .buffered(CONCURRENCY)
                        .collect::<Vec<_>>()
                        .await,
                );
            }
            results
        })
    }

    /// Prepares the decisions on one stage of `ids`. A Namespace or CRD must see what was recorded on its contents.
    async fn begin(&self, stage: Stage, ids: &[ObjectId]) {
        if stage == Stage::Crds {
            self.survey.invalidate().await;
            self.progress.locked().namespaces =
                ids.iter().filter(|it| it.is("", "Namespace")).cloned().collect();
        }
    }

    /// Notes for the later stages whether an object goes.
    fn note(&self, live: &Value, goes: bool) {
        let (id, mut progress) = (ObjectId::from_object(live), self.progress.locked());
        if goes {
            progress.going.insert(meta::uid(live).to_owned());
        } else if id.is_custom() {
            progress.operand = progress.operand.take().into_iter().chain([id]).min();
        }
    }

    /// Boxed because the compiler cannot prove that a future borrowed through a closure is `Send`.
    fn remove<'a>(
        &'a self,
        id: &'a ObjectId,
        discovery: &'a Discovery,
    ) -> BoxFuture<'a, (ObjectId, RemovalResult)> {
        Box::pin(async move {
            let is_same_group = |version: &String| version.split('/').next() == Some(&id.kind.group);
            let result = match served(discovery, &id.kind) {
                _ if id.is_release() => self.dispose_release(id, discovery).await,
                // It was never applied, and a request for it could reach its namesake of the right scope.
                Some(resource) if !id.has_scope_of(resource) => Ok(RemovalResult::Absent),
                Some(resource) => self.dispose(id, resource, discovery).await,
                None if discovery.failed.iter().any(is_same_group) && (self.was_applied)(id) => Err(
                    unreachable(id, format!("the API server for {} is unavailable", id.kind.group)),
                ),
                // The object was deleted together with its kind.
                None => Ok(RemovalResult::Absent),
            };
            (id.clone(), result.unwrap_or_else(RemovalResult::Failed))
        })
    }

    async fn dispose(
        &self,
        id: &ObjectId,
        resource: &ApiResource,
        discovery: &Discovery,
    ) -> Result<RemovalResult, Problem> {
        let failed = |verb| move |error| Problem::from_error(id, verb, resource, &error);
        let live = &match self.get_owned(resource, &id.key).await.map_err(failed("get")) {
            Ok(Some(live)) => live,
            Err(Problem::Forbidden { .. }) if !(self.was_applied)(id) => return Ok(RemovalResult::Absent),
            Err(problem) => return Err(problem),
            Ok(None) => return Ok(RemovalResult::Absent),
        };
        let (verdict, hub) = self.decide_drop(live, discovery).await?;
        let request = drop_request(live, hub.as_deref().unwrap_or(self.cached), discovery);
        let permit = match self.authorize(verdict, live, resource).await? {
            Verdict::Delete(_) if meta::is_deleting(live) => {
                Box::pin(self.remove_predecessor_finalizers(live, resource, discovery))
                    .await
                    .map_err(failed("patch"))?;
                return Ok(RemovalResult::Pending(live.clone()));
            }
            Verdict::Delete(permit) => permit,
            Verdict::Detach(until, permit) if Box::pin(self.detach_claims(request, until, None)).await? => {
                permit
            }
            Verdict::Detach(..) => {
                return Ok(RemovalResult::Waiting(
                    "its controller to give up its claims".to_owned(),
                ));
            }
            Verdict::HandOver(owner) => {
                let patch = markers::hand_over_patch(live, &owner);
                return self
                    .patch(resource, live, patch, RemovalResult::HandedOver(owner))
                    .await
                    .map_err(failed("patch"));
            }
            Verdict::Release(reason) => {
                if !terms::is_optional(live) || matches!(reason, KeepReason::Inherited(_)) {
                    let mark = deletion::marks::protection(live).filter(|it| *it == KeepReason::Annotated);
                    let mark = mark.filter(|_| matches!(reason, KeepReason::TakenOver(_)));
                    self.protect_namespace_of(id, mark.as_ref().unwrap_or(&reason))
                        .await?;
                }
                let patch = markers::release_patch(live, &reason);
                return self
                    .patch(resource, live, patch, RemovalResult::Released(reason))
                    .await
                    .map_err(failed("patch"));
            }
            verdict @ (Verdict::Stay(_)
            | Verdict::Retain(_)
            | Verdict::Wait(_)
            | Verdict::WaitForRelease(_)
            | Verdict::Unread) => {
                return self.postpone(request, resource, verdict).await;
            }
        };
        self.note_keys(request).await?;
        let actor = match self.account() {
            Some(it) => account::client(self.member, it).await.map_err(failed("delete"))?,
            None => self.member.clone(),
        };
        delete(&actor, resource, &permit)
            .await
            .map_err(failed("delete"))?;
        self.note(live, true);
        let remaining = self.get_owned(resource, &id.key).await.map_err(failed("get"))?;
        Ok(remaining.map_or(RemovalResult::Deleted, RemovalResult::Pending))
    }

    /// Carries out a verdict that leaves an object or release for a later pass.
    async fn postpone(
        &self,
        request: Request<'_>,
        resource: &ApiResource,
        verdict: Verdict,
    ) -> Result<RemovalResult, Problem> {
        self.note(request.live, false);
        if let Verdict::Wait(event) = verdict {
            return Ok(RemovalResult::Waiting(event));
        } else if let Verdict::WaitForRelease(release) = verdict {
            return Ok(RemovalResult::WaitingForRelease(release));
        }
        let held = verdict.reason().filter(|it| it.is_from_hub()).cloned();
        Box::pin(self.keep(request, resource, verdict)).await?;
        Ok(held.map_or(RemovalResult::Deferred, RemovalResult::Held))
    }

    /// Decides on a dropped object or release. Also returns what the hub has confirmed, unless the caches sufficed.
    async fn decide_drop(
        &self,
        live: &Value,
        discovery: &Discovery,
    ) -> Result<(Verdict, Option<Arc<Hub>>), Problem> {
        if let Some(verdict) = self.decide_for_predecessor(live).await {
            return Ok((verdict, None));
        }
        let cached = self
            .decide_from_hub(drop_request(live, self.cached, discovery))
            .await?;
        if matches!(cached, Verdict::HandOver(_)) || meta::is_deleting(live) {
            return Ok((cached, None));
        }
        match self.confirmed.clone().await {
            Ok(hub) => Ok((
                self.settle(self.decide(drop_request(live, &hub, discovery)).await?),
                Some(hub),
            )),
            Err(reason) => Ok((Verdict::Wait(format!("the hub to confirm it: {reason}")), None)),
        }
    }

    /// Gives up an object that must stay, if nobody would delete it later.
    fn settle(&self, verdict: Verdict) -> Verdict {
        match (verdict, self.retainer) {
            (Verdict::Retain(_) | Verdict::Detach(..), None) => Verdict::Release(KeepReason::Retained),
            (Verdict::Stay(reason), None) => Verdict::Release(KeepReason::Abandoned(Box::new(reason))),
            (verdict, _) => verdict,
        }
    }

    /// Returns the verdict on a dropped object by what the caches show of the hub, or `None` if the object cannot be read.
    pub(crate) async fn preview(&self, id: &ObjectId, discovery: &Discovery) -> Option<Verdict> {
        let live = self
            .get_owned(served(discovery, &id.kind)?, &id.key)
            .await
            .ok()??;
        self.decide(drop_request(&live, self.cached, discovery))
            .await
            .ok()
    }

    /// Decides whether an object may be deleted in order to create it again.
    ///
    /// # Errors
    /// If the hub or the member cannot be read.
    pub async fn replacement(
        &self,
        live: &Value,
        cause: Cause,
    ) -> Result<Result<Permit, KeepReason>, Problem> {
        let id = ObjectId::from_object(live);
        let waiting = |event: String| unreachable(&id, format!("its replacement waits for {event}"));
        let discovery = &self
            .member
            .discover()
            .await
            .map_err(|error| waiting(Chain(&error).to_string()))?;
        // Nothing that only the hub knows keeps a Job from running again.
        let hub = if id.is_run() {
            None
        } else {
            Some(
                self.confirmed
                    .clone()
                    .await
                    .map_err(|it| waiting(format!("the hub: {it}")))?,
            )
        };
        let request = Request {
            cause,
            ..drop_request(live, hub.as_deref().unwrap_or(self.cached), discovery)
        };
        match self.decide(request).await? {
            Verdict::Delete(permit) => Ok(Ok(permit)),
            Verdict::Release(reason) => Ok(Err(reason)),
            Verdict::Wait(event) => Err(waiting(event)),
            other @ (Verdict::Detach(..)
            | Verdict::HandOver(_)
            | Verdict::Stay(_)
            | Verdict::Retain(_)
            | Verdict::WaitForRelease(_)
            | Verdict::Unread) => Err(waiting(format!("{other:?}"))),
        }
    }

    /// Patches the object at the resource version that was read, and returns `result` on success.
    async fn patch(
        &self,
        resource: &ApiResource,
        live: &Value,
        mut patch: Value,
        result: RemovalResult,
    ) -> Result<RemovalResult, Error> {
        meta::set_text(&mut patch, "resourceVersion", meta::resource_version(live));
        let key = ObjectKey::from_object(live);
        match self
            .member
            .patch(resource, key.namespace(), &key.name, None, Patch::Merge, &patch)
            .await
        {
            Ok(_) => Ok(result),
            Err(error) if error.is_not_found() => Ok(RemovalResult::Absent),
            Err(error) if error.is_conflict() => Ok(RemovalResult::Waiting("a concurrent change".to_owned())),
            Err(error) => Err(error),
        }
    }

    fn is_owned(&self, live: &Value) -> bool {
        plan::owner(live).is_some_and(|owner| self.owner.is_none_or(|it| *it == owner))
    }

    async fn get_owned(&self, resource: &ApiResource, key: &ObjectKey) -> Result<Option<Value>, Error> {
        let live = self.member.get_opt(resource, key.namespace(), &key.name).await?;
        Ok(live.map(desired::unmark_copy).filter(|it| self.is_owned(it)))
    }

    async fn protect_namespace_of(&self, kept: &ObjectId, reason: &KeepReason) -> Result<(), Problem> {
        if !markers::pins_namespace(kept, reason) {
            return Ok(());
        }
        let pinned = self.pin(&kept.key.namespace).await;
        pinned.map_err(|error| Problem::from_error(kept, "patch", &kubernetes::NAMESPACES, &error))
    }

    /// Protects a namespace that holds a kept object from deletion, whichever Description or release owns it.
    async fn pin(&self, namespace: &str) -> Result<(), Error> {
        let namespaces = &kubernetes::NAMESPACES;
        let live = match self.member.get_opt(namespaces, None, namespace).await {
            Err(error) if error.is_forbidden() => None,
            response => response?,
        };
        let Some(live) = live else {
            return Ok(());
        };
        if Origin::from_object(&live) == Origin::Created || self.is_of_managed_release(&live).await? {
            let patch = json!({"metadata": {"annotations": {ORIGIN: Origin::Pinned.as_str()}}});
            self.member
                .patch(namespaces, None, namespace, None, Patch::Merge, &patch)
                .await?;
        }
        Ok(())
    }

    /// Returns whether an object was installed by a release that is uninstalled with its Subscription.
    async fn is_of_managed_release(&self, live: &Value) -> Result<bool, Error> {
        let Some(id) = deletion::marks::installed_by(live) else {
            return Ok(false);
        };
        match scan::releases(self.member, id.key.namespace()).await {
            Err(error) if scan::is_permanent(&error) => Ok(false),
            releases => Ok(releases?.iter().any(|it| it.1 == id)),
        }
    }
}

fn drop_request<'a>(live: &'a Value, hub: &'a Hub, discovery: &'a Discovery) -> Request<'a> {
    Request {
        live,
        cause: Cause::Drop,
        hub,
        discovery,
        is_with_claims: false,
    }
}

fn unreachable(id: &ObjectId, message: String) -> Problem {
    let id = id.clone();
    Problem::Unreachable { id, message }
}

/// Returns the resource for a kind in its own version if that is served, or else in the preferred version.
fn served<'a>(discovery: &'a Discovery, kind: &Gvk) -> Option<&'a ApiResource> {
    let all = discovery.resources.iter().map(|found| &found.resource);
    let mut versions = all.filter(|it| it.group == kind.group.as_str() && it.kind == kind.kind.as_str());
    versions
        .clone()
        .find(|it| it.version == kind.version.as_str())
        .or(versions.next())
}

/// Requests the deletion of a delivered object, with its UID as a precondition. Does not wait for it to finish.
///
/// # Errors
/// If the member refuses.
pub async fn delete(member: &Client, resource: &ApiResource, permit: &Permit) -> Result<(), Error> {
    let options = DeleteOptions {
        propagation: Some(if permit.is_stateful() {
            Propagation::Foreground
        } else {
            Propagation::Background
        }),
        uid: Some(permit.uid().to_owned()).filter(|uid| !uid.is_empty()),
        ..DeleteOptions::default()
    };
    let key = &permit.id().key;
    match member
        .delete(resource, key.namespace(), &key.name, &options)
        .await
    {
        // The object is gone, or was replaced by another with the same name.
        Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
        response => response,
    }
}

//! Takes objects and Helm releases out of a member in reverse order of dependency, each as [`disposal`] decides.

mod collateral;
mod releases;

use std::sync::Arc;

use api::annotations::ORIGIN;
use api::{kubernetes, stateful};
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt as _, StreamExt as _};
use kubeio::{Client, DeleteOptions, Discovery, Error, ObjectKey, Patch, Propagation};
use machinery::{ApiResource, Gvk, meta};
use runtime::Chain;
use serde_json::{Value, json};

use crate::disposal::{self, Disposal, Kept, Needs, Origin};
use crate::order::Stage;
use crate::outcome::Problem;
use crate::plan::{self, ObjectId};
use crate::{desired, release};

/// Objects in flight.
const PARALLEL: usize = 8;

/// What became of an object that was to go.
#[derive(Debug, Clone, PartialEq)]
pub enum Fate {
    /// It was not there, or not ours.
    Absent,
    /// It was deleted and is gone.
    Deleted,
    /// It stays without our marks.
    Released(Kept),
    /// It belongs to another Description now.
    HandedOver(ObjectKey),
    /// This Subscription wants it, and has not delivered it yet.
    Held(String),
    /// A release that the caller is to uninstall now.
    Uninstall,
    /// Its deletion has not begun, and waits for this.
    Waiting(String),
    /// Objects of a Description still depend on it.
    Deferred,
    /// It is still there, in this state; usually its deletion waits for a finalizer.
    Pending(Value),
    /// An object that depends on it has to go first.
    Queued,
    /// A request failed.
    Failed(Problem),
}

impl Fate {
    /// Whether another pass is needed.
    pub fn is_open(&self) -> bool {
        matches!(
            self,
            Self::Pending(_) | Self::Queued | Self::Failed(_) | Self::Uninstall | Self::Waiting(_)
        )
    }
}

/// What is needed in the member as the hub says now, read when it is first awaited; or why the hub cannot say.
pub(crate) type Confirmed<'a> = Shared<BoxFuture<'a, Result<Arc<Needs>, String>>>;

/// One pass over objects that are to go.
pub struct Removal<'a> {
    pub(crate) child: &'a Client,
    pub(crate) ids: &'a [ObjectId],
    /// Whose they must be; `None` for any Description's.
    pub(crate) owner: Option<&'a ObjectKey>,
    /// What stays in the member, as far as caches know. That is enough to keep an object, never to delete one.
    pub(crate) needs: &'a Needs,
    pub(crate) confirmed: Confirmed<'a>,
    /// Whether an object was ever seen in the member. One that was not and may not be read holds nothing up.
    pub(crate) was_applied: &'a (dyn Fn(&ObjectId) -> bool + Sync),
}

impl<'a> Removal<'a> {
    /// A removal of any Description's objects that asks no hub.
    pub fn new(child: &'a Client, ids: &'a [ObjectId], needs: &'a Needs) -> Self {
        Self {
            child,
            ids,
            owner: None,
            needs,
            confirmed: async { Ok(Arc::new(needs.clone())) }.boxed().shared(),
            was_applied: &|_| true,
        }
    }
}

/// Why an object may not be deleted in order to create it again, if that is so.
pub(crate) async fn obstacle(child: &Client, live: &Value) -> Result<Option<Kept>, Error> {
    let needs = Needs::default();
    match disposal::decide(live, &needs) {
        Disposal::Release(why) => Ok(Some(why)),
        Disposal::Delete
        | Disposal::HandOver(_)
        | Disposal::Hold(_)
        | Disposal::Defer
        | Disposal::Wait(_) => {
            let discovery = child.discover().await?;
            Removal::new(child, &[], &needs)
                .collateral(live, &needs, &discovery)
                .await
        }
    }
}

impl Removal<'_> {
    /// Goes as far as it can without waiting.
    pub async fn run(&self) -> Vec<(ObjectId, Fate)> {
        if self.ids.is_empty() {
            return Vec::new();
        }
        // Asked anew: the version that an object was applied in may no longer be served.
        let discovery = self.child.discover().await;
        let mut fates: Vec<(ObjectId, Fate)> = Vec::new();
        for stage in Stage::ALL.into_iter().rev() {
            let ids = self.ids.iter().filter(|id| Stage::of(id) == stage);
            if fates.iter().any(|(_, fate)| fate.is_open()) {
                fates.extend(ids.map(|id| (id.clone(), Fate::Queued)));
                continue;
            }
            match &discovery {
                Ok(discovery) => {
                    let removing: Vec<_> = ids.map(|id| self.remove(id, discovery)).collect();
                    fates.extend(
                        futures::stream::iter(removing)
                            .buffered(PARALLEL)
                            .collect::<Vec<_>>()
                            .await,
                    );
                }
                Err(error) => {
                    fates.extend(ids.map(|id| {
                        (
                            id.clone(),
                            Fate::Failed(unreachable(id, Chain(error).to_string())),
                        )
                    }));
                }
            }
        }
        fates
    }

    /// Boxed, because the compiler cannot tell that a future behind a closure's borrow is `Send`.
    fn remove<'a>(&'a self, id: &'a ObjectId, discovery: &'a Discovery) -> BoxFuture<'a, (ObjectId, Fate)> {
        Box::pin(async move {
            let is_away = |version: &String| version.split('/').next() == Some(&id.kind.group);
            let fate = match served(discovery, &id.kind) {
                _ if release::is(id) => self
                    .dispose_release(id, discovery)
                    .await
                    .unwrap_or_else(Fate::Failed),
                Some(resource) => self
                    .dispose(id, resource, discovery)
                    .await
                    .unwrap_or_else(Fate::Failed),
                None if discovery.failed.iter().any(is_away) && (self.was_applied)(id) => Fate::Failed(
                    unreachable(id, format!("the API server for {} is unavailable", id.kind.group)),
                ),
                // With its kind the object went, too.
                None => Fate::Absent,
            };
            (id.clone(), fate)
        })
    }

    async fn dispose(
        &self,
        id: &ObjectId,
        resource: &ApiResource,
        discovery: &Discovery,
    ) -> Result<Fate, Problem> {
        let failed = |verb| move |error| Problem::from_error(id, verb, resource, &error);
        let live = match self.get_ours(resource, &id.key).await.map_err(failed("get")) {
            Ok(Some(live)) => live,
            Err(Problem::Forbidden { .. }) if !(self.was_applied)(id) => return Ok(Fate::Absent),
            Err(problem) => return Err(problem),
            Ok(None) => return Ok(Fate::Absent),
        };
        let (patch, fate) = match self.decide(&live, resource, discovery).await? {
            Disposal::Defer => return Ok(Fate::Deferred),
            Disposal::Hold(subscription) => return Ok(Fate::Held(subscription)),
            Disposal::Wait(what) => return Ok(Fate::Waiting(what)),
            Disposal::Delete if meta::is_deleting(&live) => return Ok(Fate::Pending(live)),
            Disposal::Delete => {
                delete(self.child, resource, &live)
                    .await
                    .map_err(failed("delete"))?;
                let left = self.get_ours(resource, &id.key).await.map_err(failed("get"))?;
                return Ok(left.map_or(Fate::Deleted, Fate::Pending));
            }
            Disposal::HandOver(heir) => (disposal::hand_over(&heir), Fate::HandedOver(heir)),
            Disposal::Release(why) => {
                self.pin_for(id, &why).await?;
                (disposal::release(&live, &why), Fate::Released(why))
            }
        };
        self.patch(resource, &live, patch, fate)
            .await
            .map_err(failed("patch"))
    }

    /// [`disposal::decide`], confirmed by the hub and by what a namespace or CRD contains.
    async fn decide(
        &self,
        live: &Value,
        resource: &ApiResource,
        discovery: &Discovery,
    ) -> Result<Disposal, Problem> {
        let cached = disposal::decide(live, self.needs);
        if matches!(cached, Disposal::HandOver(_) | Disposal::Defer) {
            return Ok(cached);
        }
        if meta::is_deleting(live) {
            let kept = self.needs.keep.clone().or_else(|| disposal::protection(live));
            return Ok(kept.map_or(Disposal::Delete, Disposal::Release));
        }
        let needs = match self.confirmed.clone().await {
            Ok(needs) => needs,
            Err(why) => return Ok(Disposal::Wait(format!("the hub to confirm it: {why}"))),
        };
        let disposal = disposal::decide(live, &needs);
        if disposal != Disposal::Delete {
            return Ok(disposal);
        }
        match self.collateral(live, &needs, discovery).await {
            Ok(kept) => Ok(kept.map_or(Disposal::Delete, Disposal::Release)),
            Err(error) => Err(Problem::from_error(&ObjectId::of(live), "list", resource, &error)),
        }
    }

    /// Patches the very state that was read, which gives the object this fate.
    async fn patch(
        &self,
        resource: &ApiResource,
        live: &Value,
        mut patch: Value,
        fate: Fate,
    ) -> Result<Fate, Error> {
        meta::set_text(&mut patch, "resourceVersion", meta::resource_version(live));
        let key = ObjectKey::of(live);
        match self
            .child
            .patch(resource, key.namespace(), &key.name, None, Patch::Merge, &patch)
            .await
        {
            Ok(_) => Ok(fate),
            Err(error) if error.is_not_found() => Ok(Fate::Absent),
            Err(error) if error.is_conflict() => Ok(Fate::Waiting("a concurrent change".to_owned())),
            Err(error) => Err(error),
        }
    }

    fn is_ours(&self, live: &Value) -> bool {
        plan::owner(live).is_some_and(|owner| self.owner.is_none_or(|it| *it == owner))
    }

    async fn get_ours(&self, resource: &ApiResource, key: &ObjectKey) -> Result<Option<Value>, Error> {
        let live = self.child.get_opt(resource, key.namespace(), &key.name).await?;
        Ok(live.map(desired::unmark_copy).filter(|it| self.is_ours(it)))
    }

    async fn pin_for(&self, kept: &ObjectId, why: &Kept) -> Result<(), Problem> {
        if !disposal::pins_namespace(kept, why) {
            return Ok(());
        }
        let pinned = self.pin(&kept.key.namespace).await;
        pinned.map_err(|error| Problem::from_error(kept, "patch", &kubernetes::NAMESPACES, &error))
    }

    /// Keeps a namespace from being deleted with an object in it that stays, whichever Description has the namespace.
    async fn pin(&self, namespace: &str) -> Result<(), Error> {
        let namespaces = &kubernetes::NAMESPACES;
        let live = match self.child.get_opt(namespaces, None, namespace).await {
            Err(error) if error.is_forbidden() => None,
            answer => answer?,
        };
        if live.is_some_and(|live| Origin::of(&live) == Origin::Created) {
            let patch = json!({"metadata": {"annotations": {ORIGIN: Origin::Pinned.as_str()}}});
            self.child
                .patch(namespaces, None, namespace, None, Patch::Merge, &patch)
                .await?;
        }
        Ok(())
    }
}

fn unreachable(id: &ObjectId, message: String) -> Problem {
    let id = id.clone();
    Problem::Unreachable { id, message }
}

/// The resource of a kind: in its version if that is served, else in the preferred one.
fn served<'a>(discovery: &'a Discovery, kind: &Gvk) -> Option<&'a ApiResource> {
    let all = discovery.resources.iter().map(|found| &found.resource);
    let mut versions = all.filter(|it| it.group == kind.group.as_str() && it.kind == kind.kind.as_str());
    versions
        .clone()
        .find(|it| it.version == kind.version.as_str())
        .or(versions.next())
}

/// Deletes the very object that was read; that may take its time.
pub(crate) async fn delete(child: &Client, resource: &ApiResource, live: &Value) -> Result<(), Error> {
    // What may not run twice is there until its last pod is gone: only then does another cluster get it.
    let propagation = if stateful::is_stateful_object(live) {
        Propagation::Foreground
    } else {
        Propagation::Background
    };
    let options = DeleteOptions {
        propagation: Some(propagation),
        uid: Some(meta::uid(live).to_owned()).filter(|uid| !uid.is_empty()),
        ..DeleteOptions::default()
    };
    let key = ObjectKey::of(live);
    match child.delete(resource, key.namespace(), &key.name, &options).await {
        // Gone, or another object of the same name by now.
        Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
        answer => answer,
    }
}

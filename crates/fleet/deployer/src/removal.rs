//! Takes objects out of a member in reverse order of dependency, each as [`disposal`] decides.

use std::collections::{BTreeMap, BTreeSet};

use api::annotations::ORIGIN;
use api::{kubernetes, stateful};
use futures::StreamExt;
use futures::future::BoxFuture;
use kubeio::{Client, DeleteOptions, Discovery, Error, ListOptions, ObjectKey, Patch, Propagation};
use machinery::{ApiResource, Gvk, meta};
use runtime::Chain;
use serde_json::{Value, json};

use crate::disposal::{self, Disposal, Kept, Needs, Origin};
use crate::order::Stage;
use crate::outcome::Problem;
use crate::plan::{self, ObjectId};
use crate::{desired, found};

/// Objects in flight.
const PARALLEL: usize = 8;
/// How far a chain of owners is followed.
const OWNER_DEPTH: usize = 8;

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
        matches!(self, Self::Pending(_) | Self::Queued | Self::Failed(_))
    }
}

/// One pass over objects that are to go.
pub struct Removal<'a> {
    /// The member.
    pub child: &'a Client,
    /// The objects.
    pub ids: &'a [ObjectId],
    /// Whose they must be; `None` for any Description's.
    pub owner: Option<&'a ObjectKey>,
    /// What stays in the member.
    pub needs: &'a Needs,
    /// Whether an object was ever seen in the member. One that was not and may not be read holds nothing up.
    pub was_applied: &'a (dyn Fn(&ObjectId) -> bool + Sync),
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
        let mut disposal = disposal::decide(&live, self.needs);
        if disposal == Disposal::Delete && !meta::is_deleting(&live) {
            let kept = self.collateral(&live, discovery).await.map_err(failed("list"))?;
            disposal = kept.map_or(Disposal::Delete, Disposal::Release);
        }
        let (mut patch, fate) = match disposal {
            Disposal::Defer => return Ok(Fate::Deferred),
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
                if disposal::pins_namespace(id, &why) {
                    self.pin(&id.key.namespace).await.map_err(failed("patch"))?;
                }
                (disposal::release(&live), Fate::Released(why))
            }
        };
        meta::set_text(&mut patch, "resourceVersion", meta::resource_version(&live));
        let (namespace, name) = (id.key.namespace(), id.key.name.as_str());
        match self
            .child
            .patch(resource, namespace, name, None, Patch::Merge, &patch)
            .await
        {
            Ok(_) => Ok(fate),
            Err(error) if error.is_not_found() => Ok(Fate::Absent),
            Err(error) if error.is_conflict() => Ok(Fate::Pending(live)),
            Err(error) => Err(failed("patch")(error)),
        }
    }

    async fn get_ours(&self, resource: &ApiResource, key: &ObjectKey) -> Result<Option<Value>, Error> {
        let live = self.child.get_opt(resource, key.namespace(), &key.name).await?;
        let is_ours =
            |live: &Value| plan::owner(live).is_some_and(|owner| self.owner.is_none_or(|it| *it == owner));
        Ok(live.map(desired::unmark_copy).filter(is_ours))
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

    /// Why an object has to stay for the sake of others that would be deleted with it.
    async fn collateral(&self, live: &Value, discovery: &Discovery) -> Result<Option<Kept>, Error> {
        if ObjectId::of(live).is("", "Namespace") {
            self.annotated_in(meta::name(live), discovery).await
        } else {
            self.foreign_instance(live, discovery).await
        }
    }

    /// An object in a namespace that asks to be kept, whoever created it, among the kinds that the deployer may list.
    async fn annotated_in(&self, namespace: &str, discovery: &Discovery) -> Result<Option<Kept>, Error> {
        let mut seen = BTreeSet::new();
        for resource in found::listable(discovery).filter(|it| it.namespaced && it.kind != "Event") {
            if !seen.insert((&resource.group, &resource.plural)) {
                continue;
            }
            let listed = match self
                .child
                .list_all(resource, Some(namespace), &ListOptions::default())
                .await
            {
                Err(error) if found::is_final(&error) => continue,
                answer => answer?,
            };
            if let Some(kept) = listed
                .items
                .iter()
                .find(|it| disposal::is_annotated(it) && !meta::is_deleting(it))
            {
                return Ok(Some(Kept::Instance(ObjectId::of(kept).to_string())));
            }
        }
        Ok(None)
    }

    /// Whether a namespace is about to be deleted.
    async fn is_doomed(&self, namespace: &str, discovery: &Discovery) -> Result<bool, Error> {
        let Some(id) = self
            .ids
            .iter()
            .find(|id| id.is("", "Namespace") && id.key.name == namespace)
        else {
            return Ok(false);
        };
        let live = self.get_ours(&kubernetes::NAMESPACES, &id.key).await?;
        Ok(
            live.is_some_and(|live| disposal::decide(&live, self.needs) == Disposal::Delete)
                && self.annotated_in(namespace, discovery).await?.is_none(),
        )
    }

    /// Why a CRD has to stay, if deleting it would delete an object that does not go anyway.
    async fn foreign_instance(&self, live: &Value, discovery: &Discovery) -> Result<Option<Kept>, Error> {
        let Some((group, kind)) = disposal::defined_kind(live) else {
            return Ok(None);
        };
        // The stored version needs no conversion webhook, which may be gone by now.
        let version = live["status"]["storedVersions"][0].as_str().unwrap_or_default();
        let Some(resource) = served(discovery, &Gvk::new(&format!("{group}/{version}"), kind)) else {
            return Ok(None);
        };
        let instances = match self.child.list_all(resource, None, &ListOptions::default()).await {
            Ok(listed) => listed.items,
            Err(Error::Api(error)) if matches!(error.code, 403 | 500) => {
                return Ok(Some(Kept::Unlisted(error.message)));
            }
            Err(error) => return Err(error),
        };
        let mut doomed = BTreeMap::new();
        for instance in instances {
            let id = ObjectId::of(&instance);
            let namespace = &id.key.namespace;
            if !doomed.contains_key(namespace) {
                doomed.insert(namespace.clone(), self.is_doomed(namespace, discovery).await?);
            }
            if !doomed[namespace] && !self.is_garbage(instance, discovery).await? {
                return Ok(Some(Kept::Instance(id.to_string())));
            }
        }
        Ok(None)
    }

    /// Whether an object, or one of its owners, is being deleted or gone.
    async fn is_garbage(&self, mut object: Value, discovery: &Discovery) -> Result<bool, Error> {
        let namespace = meta::namespace(&object).to_owned();
        for _ in 0..OWNER_DEPTH {
            let owner = meta::owner_references(&object).into_iter().next();
            let Some(owner) = owner.filter(|_| !meta::is_deleting(&object)) else {
                break;
            };
            let Some(resource) = served(discovery, &Gvk::new(&owner.api_version, &owner.kind)) else {
                return Ok(true);
            };
            let scope = resource.namespaced.then_some(namespace.as_str());
            match self.child.get_opt(resource, scope, &owner.name).await {
                Ok(Some(found)) if meta::uid(&found) == owner.uid => object = found,
                Ok(_) => return Ok(true),
                Err(error) if error.is_forbidden() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(meta::is_deleting(&object))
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
    let propagation = if stateful::is_object(live) {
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

//! Garbage collection by owner references: background, foreground (`foregroundDeletion`, `blockOwnerDeletion`) and
//! orphan.
//!
//! The ownership graph only selects which objects to reconcile. The collector always reads the source to confirm that
//! an owner is gone, or that an owner has no dependents left.

mod graph;
mod plan;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use machinery::json::items;
use machinery::meta::{self, OwnerReference};
use machinery::raw::Fields;
use machinery::{ApiError, Gvk};
use serde_json::{Value, json};
use storage_api::{Change, Error, Expect, Key, Object, ObjectSource, Revision, Write};

use super::loopback::{Loopback, delete_options, resource_path};
use super::reflector::WatchEvent;
use super::workqueue::{Controller, Requeue};
use crate::registry::{Registry, RegistrySnapshot, ServedResource};
use crate::server::ApiServer;
use crate::{error, stored};
use graph::OwnerGraph;
use plan::{Action, Dependents, FOREGROUND_FINALIZER, ORPHAN_FINALIZER, OwnerState, decide_action};

/// The requeue delay for an object whose owner's kind is not served.
const UNKNOWN_KIND_RETRY: Duration = Duration::from_secs(60);

pub(super) struct GarbageCollector {
    source: Arc<dyn ObjectSource>,
    registry: WeakRegistry,
    api: Loopback,
    graph: Mutex<OwnerGraph>,
}

/// A weak reference to the server's registry.
pub(super) struct WeakRegistry {
    server: std::sync::Weak<ApiServer>,
}

impl WeakRegistry {
    pub(super) fn new(server: &Arc<ApiServer>) -> Self {
        Self {
            server: Arc::downgrade(server),
        }
    }

    pub(super) fn snapshot(&self) -> Arc<RegistrySnapshot> {
        match self.server.upgrade() {
            Some(server) => server.registry.snapshot(),
            None => Registry::new().snapshot(),
        }
    }
}

impl GarbageCollector {
    pub(super) fn new(server: &Arc<ApiServer>, api: Loopback) -> Self {
        Self {
            source: server.source().clone(),
            registry: WeakRegistry::new(server),
            api,
            graph: Mutex::default(),
        }
    }

    fn with_graph<T>(&self, f: impl FnOnce(&mut OwnerGraph) -> T) -> T {
        f(&mut self.graph.locked())
    }

    /// Returns an object with only its metadata. Every object that has an owner is read at the start.
    async fn read(&self, key: &Key) -> Result<Option<Value>, ApiError> {
        let object = self.source.get(key).await.map_err(error::from_source)?;
        let Some(object) = object else { return Ok(None) };
        Fields::from_json(&object.json)
            .and_then(|fields| fields.parse::<Value>("metadata"))
            .map(|metadata| Some(Value::from_iter([("metadata", metadata)])))
            .map_err(|error| ApiError::internal(format!("{key} is damaged: {error}")))
    }

    /// Removes a terminating pod that has no finalizers and no grace period left.
    ///
    /// Deleting a pod takes two writes: the first marks it as terminating for watchers, and the second removes it.
    /// This function makes the second write if a crash or a client disconnect prevented it. It skips admission, which
    /// already ran before the first write.
    async fn finish_pod_deletion(&self, key: &Key, object: &Value) -> Result<(), ApiError> {
        if object["metadata"]["deletionGracePeriodSeconds"] != 0 || meta::finalizers(object).next().is_some()
        {
            return Ok(());
        }
        let write = Write {
            key: key.clone(),
            expect: Expect::Revision(Revision(
                meta::resource_version(object).parse().unwrap_or_default(),
            )),
            change: Change::Delete,
        };
        match self.source.write(write).await {
            Ok(_) | Err(Error::Conflict { .. } | Error::NotFound(_)) => Ok(()),
            Err(error) => Err(error::from_source(error)),
        }
    }

    async fn owner_state(
        &self,
        snapshot: &RegistrySnapshot,
        served: &ServedResource,
        key: &Key,
        reference: &OwnerReference,
    ) -> Result<OwnerState, ApiError> {
        if self.with_graph(|graph| graph.is_deleted(&reference.uid)) {
            return Ok(OwnerState::Deleted);
        }
        let Some(owner) = resource_for_owner(snapshot, reference) else {
            return Ok(OwnerState::Unknown);
        };
        if owner.namespaced && !served.namespaced {
            // A cluster-scoped object cannot have a namespaced owner, because the reference names no namespace.
            // Kubernetes skips such objects too.
            return Ok(OwnerState::Unknown);
        }
        let namespace = if owner.namespaced {
            key.namespace.as_str()
        } else {
            ""
        };
        let owner_key = Key::new(&owner.storage, namespace, &reference.name);
        let stored_owner = self.source.get(&owner_key).await.map_err(error::from_source)?;
        let Some(stored_owner) =
            stored_owner.filter(|stored_owner| stored_owner.metadata.uid() == reference.uid)
        else {
            return Ok(OwnerState::Deleted);
        };
        if !stored_owner.metadata.deleting {
            return Ok(OwnerState::Exists);
        }
        let value: Value = serde_json::from_slice(&stored_owner.json).unwrap_or(Value::Null);
        Ok(if meta::has_finalizer(&value, FOREGROUND_FINALIZER) {
            OwnerState::WaitingForDependents
        } else {
            OwnerState::Exists
        })
    }

    /// Lists an owner's dependents from the source. The graph may lag, because each resource is watched separately.
    async fn list_dependents(&self, owner: &Key, uid: &str) -> Result<Vec<Key>, ApiError> {
        let snapshot = self.registry.snapshot();
        let resources: BTreeSet<_> = snapshot
            .resources()
            .iter()
            .map(|served| &served.storage)
            .collect();
        let namespace = Some(owner.namespace.as_str()).filter(|namespace| !namespace.is_empty());
        let is_dependent = |object: &Object| object.metadata.owners().any(|owner_uid| owner_uid == uid);
        let mut dependents = Vec::new();
        for resource in resources {
            let page = stored::list_matching(self.source.as_ref(), resource, namespace, &is_dependent)
                .await
                .map_err(error::from_source)?;
            dependents.extend(page.objects.iter().map(|object| object.key.clone()));
        }
        Ok(dependents)
    }

    /// Removes the owner reference from all dependents, then removes the `orphan` finalizer.
    async fn orphan(
        &self,
        owner: &Key,
        object: &Value,
        object_path: &str,
        snapshot: &RegistrySnapshot,
    ) -> Result<Requeue, ApiError> {
        let uid = meta::uid(object).to_owned();
        for key in self.list_dependents(owner, &uid).await? {
            let Some(dependent) = self.read(&key).await? else {
                continue;
            };
            let Some(served) = resource_for_key(snapshot, &key) else {
                continue;
            };
            if !meta::owner_references(&dependent)
                .iter()
                .any(|owner| owner.uid == uid)
            {
                continue;
            }
            let patch = without_owners(&dependent, std::slice::from_ref(&uid));
            match self
                .api
                .merge(&resource_path(served, &key.namespace, &key.name), &patch)
                .await
            {
                Err(error) if error.code == 404 => {}
                result => drop(result?),
            }
        }
        self.drop_finalizer(object, object_path, ORPHAN_FINALIZER).await
    }

    /// Enqueues the dependents for deletion, and removes the `foregroundDeletion` finalizer once none blocks the owner.
    async fn delete_in_foreground(
        &self,
        owner: &Key,
        object: &Value,
        object_path: &str,
        dirty: &mut Vec<Key>,
    ) -> Result<Requeue, ApiError> {
        let uid = meta::uid(object);
        let from_graph = self.with_graph(|graph| graph.dependents_of(uid));
        if self.has_blocking_dependent(owner, uid, from_graph, dirty).await? {
            return Ok(Requeue::No);
        }
        let from_source = self.list_dependents(owner, uid).await?;
        if self
            .has_blocking_dependent(owner, uid, from_source, dirty)
            .await?
        {
            return Ok(Requeue::Backoff);
        }
        self.drop_finalizer(object, object_path, FOREGROUND_FINALIZER)
            .await
    }

    /// Whether any of the dependents blocks its owner's deletion. Enqueues those not yet terminating.
    async fn has_blocking_dependent(
        &self,
        owner: &Key,
        uid: &str,
        dependents: Vec<Key>,
        dirty: &mut Vec<Key>,
    ) -> Result<bool, ApiError> {
        // Ignore dependents that are also terminating ancestors of this owner. In such an ownership cycle, the objects
        // would wait for each other forever.
        let ancestors = self.with_graph(|graph| graph.deleting_ancestors(owner));
        let blocks = |json: &[u8]| {
            let dependent: Value = serde_json::from_slice(json).unwrap_or_default();
            let mut references = items(&dependent["metadata"]["ownerReferences"]);
            references.any(|reference| reference["uid"] == uid && reference["blockOwnerDeletion"] == true)
        };
        let mut blocked = false;
        for key in dependents.into_iter().filter(|key| !ancestors.contains(key)) {
            if let Some(dependent) = self.source.get(&key).await.map_err(error::from_source)? {
                blocked = blocked || blocks(&dependent.json);
                dirty.extend((!dependent.metadata.deleting).then_some(key));
            }
        }
        Ok(blocked)
    }

    async fn drop_finalizer(
        &self,
        object: &Value,
        object_path: &str,
        finalizer: &str,
    ) -> Result<Requeue, ApiError> {
        let patch = without_finalizer(object, finalizer);
        match self.api.merge(object_path, &patch).await {
            Err(error) if error.code == 404 => Ok(Requeue::No),
            result => result.map(|_| Requeue::No),
        }
    }
}

/// Returns the served resource for a storage key, preferring the storage version.
pub(super) fn resource_for_key<'a>(
    snapshot: &'a RegistrySnapshot,
    key: &Key,
) -> Option<&'a Arc<ServedResource>> {
    let mut candidates = snapshot
        .resources()
        .iter()
        .filter(|served| served.storage == key.resource && served.allows("delete"));
    let first = candidates.next()?;
    if first.api_version == first.storage_version {
        return Some(first);
    }
    candidates
        .find(|served| served.api_version == served.storage_version)
        .or(Some(first))
}

fn resource_for_owner<'a>(
    snapshot: &'a RegistrySnapshot,
    reference: &OwnerReference,
) -> Option<&'a Arc<ServedResource>> {
    let gvk = Gvk::new(&reference.api_version, &reference.kind);
    snapshot.find_kind(&gvk).or_else(|| {
        snapshot
            .resources()
            .iter()
            .find(|served| served.group == gvk.group && served.kind == gvk.kind)
    })
}

/// A merge patch that removes a finalizer, if the object has not changed meanwhile.
pub(super) fn without_finalizer(object: &Value, finalizer: &str) -> Value {
    let remaining: Vec<&str> = meta::finalizers(object)
        .filter(|name| *name != finalizer)
        .collect();
    let remaining = if remaining.is_empty() {
        Value::Null
    } else {
        json!(remaining)
    };
    json!({"metadata": {"resourceVersion": meta::resource_version(object), "finalizers": remaining}})
}

/// A merge patch that removes owner references, if the object has not changed meanwhile.
fn without_owners(object: &Value, stale: &[String]) -> Value {
    let remaining: Vec<&Value> = items(&object["metadata"]["ownerReferences"])
        .filter(|owner| !stale.iter().any(|uid| owner["uid"] == uid.as_str()))
        .collect();
    let remaining = if remaining.is_empty() {
        Value::Null
    } else {
        json!(remaining)
    };
    json!({"metadata": {"resourceVersion": meta::resource_version(object), "ownerReferences": remaining}})
}

impl Controller for GarbageCollector {
    type Key = Key;
    const NAME: &'static str = "garbage";

    const OBSERVES_JSON: bool = false;

    fn observe(&self, event: &WatchEvent, dirty: &mut Vec<Key>) {
        self.with_graph(|graph| match event {
            WatchEvent::Reset(resource) => graph.reset(resource),
            WatchEvent::Put(object) => graph.put(object, dirty),
            WatchEvent::Deleted(object) => graph.remove(object, dirty),
            // Owners may have been deleted before this watch started.
            WatchEvent::Synced => dirty.extend(graph.objects_with_owners()),
        });
    }

    async fn reconcile(&self, key: &Key, dirty: &mut Vec<Key>) -> Result<Requeue, ApiError> {
        let Some(object) = self.read(key).await? else {
            return Ok(Requeue::No);
        };
        let snapshot = self.registry.snapshot();
        let Some(served) = resource_for_key(&snapshot, key) else {
            return Ok(Requeue::After(UNKNOWN_KIND_RETRY));
        };
        let object_path = resource_path(served, &key.namespace, &key.name);
        if meta::is_deleting(&object) {
            if meta::has_finalizer(&object, ORPHAN_FINALIZER) {
                return self.orphan(key, &object, &object_path, &snapshot).await;
            }
            if meta::has_finalizer(&object, FOREGROUND_FINALIZER) {
                return self.delete_in_foreground(key, &object, &object_path, dirty).await;
            }
            if served.strategy.grace_period.is_some() {
                self.finish_pod_deletion(key, &object).await?;
            }
            return Ok(Requeue::No);
        }
        let references = meta::owner_references(&object);
        let mut owners = Vec::with_capacity(references.len());
        for reference in &references {
            owners.push((
                reference.uid.clone(),
                self.owner_state(&snapshot, served, key, reference).await?,
            ));
        }
        let finalizers: Vec<&str> = meta::finalizers(&object).collect();
        let uid = meta::uid(&object);
        let dependents = if self.with_graph(|graph| graph.dependents_of(uid)).is_empty() {
            Dependents::None
        } else {
            Dependents::Some
        };
        match decide_action(&owners, &finalizers, dependents) {
            Action::Keep => Ok(Requeue::No),
            Action::Requeue => Ok(Requeue::After(UNKNOWN_KIND_RETRY)),
            Action::RemoveOwners(stale) => {
                self.api
                    .merge(&object_path, &without_owners(&object, &stale))
                    .await?;
                Ok(Requeue::No)
            }
            Action::Delete(policy) => {
                let mut options = delete_options(uid, Some(policy));
                // An owner added concurrently must make the delete fail.
                options["preconditions"]["resourceVersion"] = json!(meta::resource_version(&object));
                match self.api.delete(&object_path, &options).await {
                    Err(error) if error.code == 404 => Ok(Requeue::No),
                    result => result.map(|_| Requeue::No),
                }
            }
        }
    }
}

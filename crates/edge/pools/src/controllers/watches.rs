//! Informers that run only while an object needs them, so that an unused feature costs no watch on all pods.

use std::collections::BTreeMap;
use std::sync::Mutex;

use clock::MutexExt as _;
use k8s_client::controller::{Context, Handle, Watch};
use k8s_client::{Cache, CacheOptions, ObjectKey};
use machinery::ApiResource;
use serde_json::Value;

/// Decides whether a change to a watched object requeues the owner with the given key.
pub(super) type RequeueFilter = fn(&ObjectKey, &Value) -> bool;

/// The watches of one controller, by the object that needs them. Equal informers are shared.
pub(super) struct OwnerWatches {
    context: Context,
    handle: Handle,
    /// The running watches by owner, with the owner's UID.
    active: Mutex<BTreeMap<ObjectKey, (String, Vec<Watch>)>>,
}

impl OwnerWatches {
    pub(super) fn new(context: &Context, handle: Handle) -> Self {
        Self {
            context: context.clone(),
            handle,
            active: Mutex::default(),
        }
    }

    /// Returns an owner's namespaced informers, starting them on the first call. Returns `None` until all have synced,
    /// and then requeues the owner.
    pub(super) fn informers_for<const N: usize>(
        &self,
        owner: &Value,
        specs: [(ApiResource, CacheOptions, RequeueFilter); N],
    ) -> Option<[Cache; N]> {
        let (key, uid) = (ObjectKey::from_object(owner), machinery::meta::uid(owner));
        let mut active = self.active.locked();
        if active.get(&key).is_none_or(|(watched_uid, _)| watched_uid != uid) {
            let watches = specs.map(|(resource, options, filter)| {
                let options = CacheOptions {
                    namespace: Some(key.namespace.clone()),
                    ..options
                };
                let owner = key.clone();
                let route =
                    move |object: &Value| Vec::from_iter(filter(&owner, object).then(|| owner.clone()));
                self.handle
                    .watch(key.clone(), self.context.informer(resource, options), route)
            });
            active.insert(key.clone(), (uid.to_owned(), watches.into()));
        }
        let (_, watches) = &active[&key];
        let informers: [Cache; N] = std::array::from_fn(|index| watches[index].informer().clone());
        informers.iter().all(Cache::is_ready).then_some(informers)
    }

    /// Stops an owner's watches.
    pub(super) fn stop(&self, owner: &ObjectKey) {
        self.active.locked().remove(owner);
    }
}

/// Returns the keys of all `owners` if a node's readiness changed.
pub(super) fn owners_on_readiness_change(
    change: &k8s_client::Change,
    owners: &Cache,
    is_relevant: fn(&Value) -> bool,
) -> Vec<ObjectKey> {
    let is_ready =
        |node: &Option<std::sync::Arc<Value>>| node.as_deref().is_some_and(pools_plan::node::is_ready);
    if is_ready(&change.old) == is_ready(&change.new) {
        return Vec::new();
    }
    owners
        .list()
        .iter()
        .filter(|owner| is_relevant(owner))
        .map(|owner| ObjectKey::from_object(owner))
        .collect()
}

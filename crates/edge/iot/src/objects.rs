//! The watch cache of one kind, by EdgeX name. Objects are kept as JSON text, which takes a tenth of the memory of a
//! parsed value.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Mutex, MutexGuard};

use clock::MutexExt as _;
use edge_api::device::{
    Device, DeviceProfile, DeviceService, NAME_ANNOTATION, NAME_LABEL, POOL_FIELD, common_spec,
};
use iot_plan::{Kind, extras, names, properties, status};
use k8s_client::controller::Controller;
use k8s_client::{Cache, CacheOptions, Changes, Client, ReadLimits};
use machinery::json::text;
use machinery::meta;
use serde_json::Value;

use crate::Config;
use crate::dock::ReconcileKey;

/// The list page size, in objects. Each page is parsed as a whole.
const PAGE_SIZE: u32 = 100;

/// An object of this pool.
#[derive(Debug, PartialEq)]
struct CachedObject {
    edgex_name: Box<str>,
    json: Box<str>,
    /// A digest of the fields that trigger a reconcile. It excludes the status, or every reading would trigger another.
    trigger_digest: u64,
    has_listed_properties: bool,
    /// For a managed Device, the digests of the profile and the service that it references.
    references: Option<[u64; 2]>,
}

#[derive(Debug, PartialEq)]
enum CacheEntry {
    OwnPool(CachedObject),
    /// An object that belongs to another pool. If it represents an EdgeX object, this holds the digest of the EdgeX
    /// name and id. The watch delivers such objects only if the API server cannot select by pool.
    OtherPool(Option<u64>),
}

impl CacheEntry {
    fn in_own_pool(&self) -> Option<&CachedObject> {
        match self {
            Self::OwnPool(stored) => Some(stored),
            Self::OtherPool(_) => None,
        }
    }

    fn for_other_pool(kind: Kind, object: &Value) -> Self {
        let id = match kind {
            Kind::Profile => DeviceProfile::view(object).status().id(),
            Kind::Service => DeviceService::view(object).status().edge_id(),
            Kind::Device => Device::view(object).status().common().edge_id(),
        };
        let id = id.filter(|_| status::is_synced(object) && !meta::is_deleting(object));
        Self::OtherPool(id.map(|id| digest_pair(names::edgex_name(object), id)))
    }
}

/// Returns whether a Kubernetes object represents this exact EdgeX object.
pub(crate) fn represents_edgex_object(kind: Kind, object: &Value, edgex_object: &Value) -> bool {
    CacheEntry::for_other_pool(kind, object)
        == CacheEntry::OtherPool(Some(digest_pair(
            text(&edgex_object["name"]),
            text(&edgex_object["id"]),
        )))
}

fn digest_pair(one: &str, other: &str) -> u64 {
    let mut digest = DefaultHasher::new();
    (one, other).hash(&mut digest);
    digest.finish()
}

pub(crate) struct ObjectCache {
    cache: Cache<CacheEntry>,
    namespace: String,
    index: Mutex<Index>,
}

struct Index {
    changes: Changes<CacheEntry>,
    /// Pairs of EdgeX name and Kubernetes name.
    names: BTreeSet<(Box<str>, Box<str>)>,
    /// The digests of [`CacheEntry::OtherPool`], each with the name of an object.
    other_pools: BTreeSet<(u64, Box<str>)>,
}

fn to_cached_object(mut object: Value) -> CachedObject {
    meta::ensure_metadata(&mut object).remove("managedFields");
    meta::ensure_labels(&mut object).retain(|key, _| key == NAME_LABEL);
    meta::ensure_annotations(&mut object)
        .retain(|key, _| key == NAME_ANNOTATION || key == extras::ANNOTATION);
    let (name, mut trigger_digest) = (names::edgex_name(&object), DefaultHasher::new());
    let finalizers = Vec::from_iter(meta::finalizers(&object));
    (
        name,
        meta::uid(&object),
        meta::generation(&object),
        meta::is_deleting(&object),
        finalizers,
    )
        .hash(&mut trigger_digest);
    let spec = Device::view(&object).spec();
    let references = [
        (Kind::Profile, spec.profile_name()),
        (Kind::Service, spec.service_name()),
    ]
    .map(|(kind, name)| digest_pair(kind.path_segment(), name));
    CachedObject {
        references: (spec.common().is_managed() && !meta::is_deleting(&object)).then_some(references),
        edgex_name: name.into(),
        // Copy the string to drop spare capacity.
        json: object.to_string().as_str().into(),
        trigger_digest: trigger_digest.finish(),
        has_listed_properties: properties::lists_properties(&object),
    }
}

impl ObjectCache {
    pub(crate) fn start(client: &Client, kind: Kind, config: &Config) -> Self {
        let client = client
            .clone()
            .with_optional_field_selectors()
            .with_read_limits(ReadLimits {
                page_size: PAGE_SIZE,
                ..ReadLimits::default()
            });
        let pool = config.pool.clone();
        let options = CacheOptions {
            field_selector: format!("{POOL_FIELD}={pool}"),
            ..CacheOptions::namespace(&config.namespace)
        };
        let read = move |object: Value| {
            if common_spec(&object).node_pool() == Some(&pool) {
                CacheEntry::OwnPool(to_cached_object(object))
            } else {
                CacheEntry::for_other_pool(kind, &object)
            }
        };
        let cache = Cache::start_with_transform(client, kind.resource(), options, read);
        let index = Mutex::new(Index {
            changes: cache.subscribe(),
            names: BTreeSet::new(),
            other_pools: BTreeSet::new(),
        });
        Self {
            cache,
            namespace: config.namespace.clone(),
            index,
        }
    }

    /// Makes `controller` reconcile the EdgeX name of each object that is created, deleted or edited.
    pub(crate) fn watch<'a>(
        &self,
        kind: Kind,
        controller: Controller<'a, ReconcileKey, ()>,
    ) -> Controller<'a, ReconcileKey, ()> {
        controller.watches_changes(&self.cache, move |change| {
            let [old, new] =
                [&change.old, &change.new].map(|it| it.as_deref().and_then(CacheEntry::in_own_pool));
            let is_edit = old.map(|it| it.trigger_digest) != new.map(|it| it.trigger_digest);
            let edited = old.into_iter().chain(new).filter(|_| is_edit);
            edited.map(|it| (kind, it.edgex_name.clone())).collect()
        })
    }

    fn index(&self) -> MutexGuard<'_, Index> {
        let mut index = self.index.locked();
        while let Some(change) = index.changes.try_next() {
            let [old, new] = [&change.old, &change.new].map(|state| {
                let stored = state.as_deref()?.in_own_pool()?;
                Some((stored.edgex_name.clone(), change.key.name.as_str().into()))
            });
            if let Some(old) = old {
                index.names.remove(&old);
            }
            index.names.extend(new);
            let [old, new] = [&change.old, &change.new].map(|state| match state.as_deref()? {
                CacheEntry::OtherPool(digest) => Some(((*digest)?, change.key.name.as_str().into())),
                CacheEntry::OwnPool(_) => None,
            });
            if let Some(old) = old {
                index.other_pools.remove(&old);
            }
            index.other_pools.extend(new);
        }
        index
    }

    /// Applies `read` to each object with the given EdgeX name.
    fn map_by_edgex_name<T>(&self, edgex_name: &str, read: impl Fn(&CachedObject) -> Option<T>) -> Vec<T> {
        let index = self.index();
        let from = index.names.range((edgex_name.into(), Box::default())..);
        from.take_while(|(name, _)| **name == *edgex_name)
            .filter_map(|(_, name)| {
                let entry = self.cache.get(Some(&self.namespace), name)?;
                read(entry.in_own_pool().filter(|it| *it.edgex_name == *edgex_name)?)
            })
            .collect()
    }

    /// The objects with an EdgeX name.
    pub(crate) fn find(&self, edgex_name: &str) -> Vec<Value> {
        self.map_by_edgex_name(edgex_name, |it| serde_json::from_str(&it.json).ok())
    }

    pub(crate) fn has_listed_properties(&self, edgex_name: &str) -> bool {
        self.map_by_edgex_name(edgex_name, |it| Some(it.has_listed_properties))
            .contains(&true)
    }

    /// Whether a managed Device refers to this profile or service.
    pub(crate) fn is_referenced(&self, kind: Kind, edgex_name: &str) -> bool {
        let target_digest = digest_pair(kind.path_segment(), edgex_name);
        self.index().names.iter().any(|(_, name)| {
            let entry = self.cache.get(Some(&self.namespace), name);
            entry
                .and_then(|it| it.in_own_pool()?.references)
                .is_some_and(|it| it.contains(&target_digest))
        })
    }

    /// The name of a cached object of another pool that represents this exact EdgeX object.
    pub(crate) fn name_in_other_pool(&self, edgex_object: &Value) -> Option<String> {
        let (target_digest, index) = (
            digest_pair(edgex_object["name"].as_str()?, edgex_object["id"].as_str()?),
            self.index(),
        );
        let (next_digest, name) = index
            .other_pools
            .range((target_digest, Box::default())..)
            .next()?;
        (*next_digest == target_digest).then(|| name.to_string())
    }

    /// The EdgeX name of this pool's object with a Kubernetes name.
    pub(crate) fn edgex_name_of(&self, name: &str) -> Option<Box<str>> {
        let entry = self.cache.get(Some(&self.namespace), name)?;
        Some(entry.in_own_pool()?.edgex_name.clone())
    }

    /// The EdgeX names of all objects.
    pub(crate) fn edgex_names(&self) -> BTreeSet<Box<str>> {
        self.index().names.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Whether a cached object named `name` belongs to another pool or represents a different EdgeX name.
    ///
    /// This pool's own object for `edgex_name` does not count. It may reach the cache at any moment, and treating its
    /// name as taken would cause a duplicate import.
    pub(crate) fn is_name_taken(&self, name: &str, edgex_name: &str) -> bool {
        let entry = self.cache.get(Some(&self.namespace), name);
        entry.is_some_and(|entry| entry.in_own_pool().is_none_or(|it| *it.edgex_name != *edgex_name))
    }

    /// Writes a status patch that has only readings.
    pub(crate) async fn write_readings(
        &self,
        client: &Client,
        object: &Value,
        patch: &Value,
    ) -> Result<(), k8s_client::Error> {
        self.cache
            .patch_status_without_download(client, object, patch)
            .await
    }

    /// Caches the response to a write, so that the next reconcile sees it.
    pub(crate) fn put(&self, object: Value) {
        self.cache.put(object);
    }
}

//! Renders one template, and caches the result for the clusters that have equal inputs.

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::{Arc, Mutex};

use clock::{LruCache, MutexExt as _};
use fleet_api::apps::Manifest;
use fleet_api::entry::{Digest, Entry, Reference};
use fleet_api::run::{Marks, When};
use fleet_api::{outline, payloads, secret, stateful};
use machinery::meta;
use serde_json::{Map, Value};

use crate::directories::Loaded;
use crate::dividing::min_available;
use crate::dividing::replicas::CustomKinds;
use crate::feed::Feed;
use crate::overrides::{self, Applied, OverrideError, Overrides};

/// The capacity of a [`RenderCache`], in bytes of JSON.
const CACHE_BYTES: usize = 32 << 20;
/// About what a cached object takes besides its JSON.
const OVERHEAD_BYTES: usize = 2_500;

/// An object with its overrides applied, and what packing needs of it.
#[derive(Debug)]
pub(crate) struct RenderedObject {
    pub(crate) feed: Feed,
    pub(crate) applied: Applied,
    pub(crate) json: String,
    pub(crate) digest: Digest,
    /// The name of each chunk's Payload, and the digest of its data.
    pub(crate) chunks: Vec<(String, Digest)>,
    /// Its entry as a reference with an outline.
    pub(crate) reference: Value,
    /// Whether the controllers read its replicas or that it is stateful, or the deployer orders other objects by it.
    pub(crate) is_workload: bool,
    /// Whether it is of a built-in kind that can be divided.
    pub(crate) is_divisible: bool,
    /// Whether it may hold data, must not run twice, or must be kept.
    pub(crate) guards_data: bool,
    pub(crate) marks: Result<Marks, String>,
}

impl RenderedObject {
    pub(crate) fn new(object: &Value, applied: Applied) -> Self {
        let (feed, json) = (Feed::from_object(object), object.to_string());
        let digest = Digest::from_bytes(json.as_bytes());
        let chunk = |(data, index): (&[u8], u64)| {
            let own = if data.len() == json.len() {
                digest.clone()
            } else {
                Digest::from_bytes(data)
            };
            (payloads::name(&digest, index), own)
        };
        let mut rendered = Self {
            chunks: json
                .as_bytes()
                .chunks(payloads::CHUNK_SIZE)
                .zip(0..)
                .map(chunk)
                .collect(),
            is_workload: min_available::reports_readiness(&feed)
                || feed.kind == "DaemonSet"
                || When::of(object).is_some()
                || object["spec"]["replicas"].is_u64()
                || stateful::is_stateful_object(object),
            is_divisible: CustomKinds::default().paths(&feed, object).is_some(),
            guards_data: fleet_api::data::needs_confirmation(&feed)
                || stateful::is_stateful_object(object)
                || fleet_api::data::is_marked(object),
            marks: Marks::parse(object),
            reference: Value::Null,
            feed,
            applied,
            json,
            digest,
        };
        rendered.reference = rendered.reference_with(outline::extract(object));
        rendered
    }

    pub(crate) fn reference_with(&self, outline: Map<String, Value>) -> Value {
        let reference = Reference {
            digest: self.digest.clone(),
            size: self.json.len() as u64,
            object: self.feed.clone(),
            outline,
        };
        Entry::Reference(reference).to_raw()
    }

    pub(crate) fn inline(&self) -> Value {
        secret::encode(&self.json).into()
    }

    /// Returns the length of [`Self::inline`].
    pub(crate) fn inline_length(&self) -> usize {
        self.json.len().div_ceil(3) * 4
    }
}

/// Recently rendered objects, by a hash of their inputs.
#[derive(Debug)]
pub struct RenderCache {
    objects: Mutex<LruCache<[u64; 2], Arc<RenderedObject>>>,
    directories: Mutex<LruCache<[u64; 2], Arc<Loaded>>>,
    /// Two random keys, so that no user can make two inputs collide.
    hashers: [RandomState; 2],
}

impl Default for RenderCache {
    fn default() -> Self {
        Self {
            objects: Mutex::new(LruCache::new(CACHE_BYTES)),
            directories: Mutex::new(LruCache::new(CACHE_BYTES)),
            hashers: Default::default(),
        }
    }
}

impl RenderCache {
    fn key(&self, input: &impl Hash) -> [u64; 2] {
        self.hashers.each_ref().map(|it| it.hash_one(input))
    }

    fn insert(&self, key: [u64; 2], object: &Arc<RenderedObject>) {
        let bytes = object.json.len() + OVERHEAD_BYTES;
        self.objects.locked().insert(key, Arc::clone(object), bytes);
    }

    /// Returns the object that `render` makes of an input.
    pub(crate) fn object(
        &self,
        input: &impl Hash,
        render: impl FnOnce() -> Option<RenderedObject>,
    ) -> Option<Arc<RenderedObject>> {
        let key = self.key(input);
        let cached = self.objects.locked().get(&key);
        cached.or_else(|| render().map(Arc::new).inspect(|it| self.insert(key, it)))
    }

    /// Returns the directories that `load` makes of an input.
    pub(crate) fn directories(
        &self,
        input: &impl Hash,
        load: impl FnOnce() -> Option<Arc<Loaded>>,
    ) -> Option<Arc<Loaded>> {
        let key = self.key(input);
        let cached = self.directories.locked().get(&key);
        // Even the largest is cached, because every cluster would parse it again.
        let bytes = |it: &Loaded| (it.size + OVERHEAD_BYTES).min(CACHE_BYTES / 2);
        cached
            .or_else(|| load().inspect(|it| self.directories.locked().insert(key, Arc::clone(it), bytes(it))))
    }
}

/// One template, and what it is rendered with.
#[derive(Clone, Copy)]
pub(crate) struct Input<'a> {
    pub(crate) feed: &'a Feed,
    pub(crate) manifest: &'a Value,
    /// The Rollout's version that the Manifest is part of.
    pub(crate) version: Option<&'a str>,
    pub(crate) overrides: &'a Overrides<'a>,
}

impl Input<'_> {
    /// Renders the template, unless `cache` has the result.
    ///
    /// # Errors
    /// The first override that cannot be applied.
    pub(crate) fn render(self, cache: Option<&RenderCache>) -> Result<Arc<RenderedObject>, OverrideError> {
        let key = cache.map(|it| self.key(it)).transpose()?;
        let slot = cache.zip(key);
        if let Some(cached) = slot.and_then(|(cache, key)| cache.objects.locked().get(&key)) {
            return Ok(cached);
        }
        let mut applied = Applied::default();
        let object = overrides::manifest(self.overrides, self.feed, self.manifest, &mut applied)?;
        let rendered = Arc::new(RenderedObject::new(&object, applied));
        if let Some((cache, key)) = slot {
            cache.insert(key, &rendered);
        }
        Ok(rendered)
    }

    fn key(self, cache: &RenderCache) -> Result<[u64; 2], OverrideError> {
        let manifest = self.manifest;
        // A restore from a backup can repeat a generation or a resource version, but hardly both.
        let stored = (
            meta::uid(manifest),
            meta::resource_version(manifest),
            meta::generation(manifest),
        );
        let content =
            (self.version.is_none() && stored.1.is_empty()).then(|| Manifest::view(manifest).template());
        let share = self.overrides.division.and_then(|it| it.share(self.feed));
        let policies = overrides::policies(self.overrides, self.feed)?.into_iter();
        let policies = Vec::from_iter(policies.map(|it| overrides::effect(it, self.overrides)));
        let input = (
            self.feed,
            self.version,
            stored,
            content,
            share.map(|it| (&it.path, it.replicas)),
            policies,
        );
        Ok(cache.key(&input))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::dividing::division::{Division, Share};

    #[test]
    fn renders_again_only_if_an_input_differs() {
        let template = |image: &str| json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {"image": image}});
        let (feed, cache) = (Feed::from_object(&template("")), RenderCache::default());
        let mut seen: Vec<Arc<RenderedObject>> = Vec::new();
        let (by_label, by_name) = ("{{ .cluster.labels.env }}", "{{ .cluster.name }}");
        for (case, (version, image), env, name, replicas, patch, is_new) in [
            ("first", ("1", "a"), "prod", "a", 1, by_label, true),
            ("another cluster", ("1", "a"), "prod", "b", 1, by_label, false),
            ("another label", ("1", "a"), "dev", "b", 1, by_label, true),
            ("another share", ("1", "a"), "dev", "b", 2, by_label, true),
            ("another patch", ("1", "a"), "dev", "b", 2, by_name, true),
            ("another template", ("2", "b"), "dev", "b", 2, by_name, true),
            ("an unstored template", ("", "c"), "dev", "b", 2, by_name, true),
            ("another unstored one", ("", "d"), "dev", "b", 2, by_name, true),
        ] {
            let spec = json!({"feed": feed.to_value(), "template": true, "patch": {"spec": {"note": patch}}});
            let policy = json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Override", "metadata": {"name": "o"}, "spec": spec});
            let share = Share {
                feed: feed.clone(),
                path: "/spec/replicas".to_owned(),
                replicas,
            };
            let input = Input {
                feed: &feed,
                manifest: &json!({"metadata": {"resourceVersion": version}, "template": template(image)}),
                version: None,
                overrides: &Overrides {
                    globalizations: &[Arc::new(policy)],
                    localizations: &[],
                    clusters: &[Arc::new(
                        json!({"metadata": {"name": name, "labels": {"env": env}}}),
                    )],
                    division: Some(&Division::Shares(vec![share])),
                },
            };
            let rendered = input.render(Some(&cache)).unwrap();
            assert_eq!(rendered.json, input.render(None).unwrap().json, "{case}");
            assert_eq!(
                seen.iter().all(|it| !Arc::ptr_eq(it, &rendered)),
                is_new,
                "{case}"
            );
            assert_eq!(seen.iter().all(|it| it.json != rendered.json), is_new, "{case}");
            seen.push(rendered);
        }
    }
}

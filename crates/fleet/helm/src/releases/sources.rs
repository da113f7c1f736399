//! Tracks the Secrets and ConfigMaps in the member that releases take values from. It keeps only digests of them.

use std::collections::BTreeMap;
use std::sync::Mutex;

use clock::MutexExt as _;
use fleet_api::kubernetes::{CONFIG_MAPS, SECRETS};
use helm_plan::spec::digest;
use k8s_client::{Cache, CacheOptions, Change, Client, ObjectKey};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::watches::Watches;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub(super) is_secret: bool,
    pub(super) key: ObjectKey,
}

impl Source {
    pub(super) fn resource(&self) -> ApiResource {
        if self.is_secret { SECRETS } else { CONFIG_MAPS }
    }
}

/// Reduces an object to its identity and a digest. The hub does not know the UID, and so cannot guess the content by the digest.
pub(super) fn project(object: Value) -> Value {
    let digest = digest(&json!([meta::uid(&object), object["data"]]));
    let metadata =
        ["namespace", "name", "uid", "resourceVersion"].map(|it| (it, object["metadata"][it].clone()));
    json!({"metadata": Value::from_iter(metadata), "digest": digest})
}

/// What a pass has read: each object, [projected](project), or null.
pub(super) type Reads = BTreeMap<Source, Value>;

#[derive(Default)]
pub(super) struct Sources {
    pub(super) watches: Watches<Source>,
    /// By HelmRelease.
    reads: Mutex<BTreeMap<String, Reads>>,
}

impl Sources {
    /// Replaces what a HelmRelease has read, and watches that.
    pub(super) fn record(&self, name: &str, reads: Reads, member: &Client) {
        let mut all = self.reads.locked();
        if all.remove(name).is_none() && reads.is_empty() {
            return;
        }
        for source in reads.keys() {
            let options = CacheOptions {
                field_selector: format!("metadata.name={}", source.key.name),
                project,
                ..CacheOptions::namespace(source.key.namespace.clone())
            };
            self.watches.cache(source.clone(), || {
                Cache::start(member.clone(), source.resource(), options)
            });
        }
        all.extend((!reads.is_empty()).then(|| (name.to_owned(), reads)));
        self.watches
            .retain(|source| all.values().any(|it| it.contains_key(source)));
    }

    /// Returns the digests of what a HelmRelease has read.
    pub(super) fn digests(&self, name: &str) -> Value {
        let all = self.reads.locked();
        all.get(name)
            .into_iter()
            .flat_map(Reads::values)
            .map(|it| it["digest"].clone())
            .collect()
    }

    /// Returns whether a watch has seen other content since a HelmRelease has read its objects.
    pub(super) fn has_newer(&self, name: &str) -> bool {
        let version = |it: &Value| meta::resource_version(it).parse::<u64>().ok();
        let all = self.reads.locked();
        all.get(name).into_iter().flatten().any(|(source, read)| {
            let live = self.watches.get(source).and_then(|it| it.get_key(&source.key));
            live.is_some_and(|it| version(&it) > version(read) && it["digest"] != read["digest"])
        })
    }

    /// Returns the HelmReleases that have read something else than a change has left.
    pub(super) fn readers(&self, source: &Source, change: &Change) -> Vec<String> {
        let (all, live) = (self.reads.locked(), change.new.as_deref().unwrap_or_default());
        let outdated = all
            .iter()
            .filter(|it| it.1.get(source).is_some_and(|it| it["digest"] != live["digest"]));
        outdated.map(|it| it.0.clone()).collect()
    }
}

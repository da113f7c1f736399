//! The registry of served resources, built-in and custom.
//!
//! [`ServedResource`] is one resource in one version, and a [`RegistrySnapshot`] is all of them at one moment. The
//! registry swaps snapshots when CRDs change, so a request sees one state throughout.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, RwLock};

use clock::RwLockExt as _;
use kube_http::resource::{Descriptor, builtin, version_rank};
use machinery::Gvk;
use serde_json::Value;
use smol_str::SmolStr;

use crate::crds::VersionView;
use crate::openapi::DocumentCache;

/// One resource in one version, as this server stores it.
#[derive(Debug, Clone)]
pub(crate) struct ServedResource {
    pub(crate) descriptor: Arc<Descriptor>,
    /// The objects of a custom resource, in this version.
    pub(crate) view: Option<VersionView>,
    /// A hash of the resource's OpenAPI content, computed lazily.
    pub(crate) openapi_fingerprint: OnceLock<String>,
    /// The kind's zero value, computed lazily.
    pub(crate) zero_value: OnceLock<Value>,
}

impl std::ops::Deref for ServedResource {
    type Target = Descriptor;

    fn deref(&self) -> &Descriptor {
        &self.descriptor
    }
}

impl ServedResource {
    fn new(descriptor: Arc<Descriptor>) -> Self {
        Self {
            descriptor,
            view: None,
            openapi_fingerprint: OnceLock::new(),
            zero_value: OnceLock::new(),
        }
    }

    /// The versions of an established CRD, served or not.
    pub(crate) fn versions(crd: &Value) -> Vec<Self> {
        let versions = kube_http::resource::custom::versions(crd).into_iter();
        versions.map(|version| Self::new(Arc::new(version))).collect()
    }

    pub(crate) fn view(&self) -> Option<&VersionView> {
        self.view.as_ref()
    }

    pub(crate) fn converts_by_webhook(&self) -> bool {
        self.view().is_some_and(VersionView::has_webhook)
    }

    fn sort_key(&self) -> (&str, &str, &str) {
        (&self.group, &self.version, &self.plural)
    }
}

/// Everything served at one moment.
#[derive(Debug, Default)]
pub(crate) struct RegistrySnapshot {
    /// Sorted by group, version and plural.
    served: Vec<Arc<ServedResource>>,
    /// The OpenAPI documents for this snapshot.
    pub(crate) documents: DocumentCache,
}

impl RegistrySnapshot {
    fn new(mut served: Vec<Arc<ServedResource>>) -> Self {
        served.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        served.dedup_by(|a, b| a.sort_key() == b.sort_key());
        Self {
            served,
            documents: DocumentCache::default(),
        }
    }

    pub(crate) fn find(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<ServedResource>> {
        let index = self
            .served
            .binary_search_by(|served| served.sort_key().cmp(&(group, version, plural)))
            .ok()?;
        Some(&self.served[index])
    }

    /// Every resource, by group, version and plural.
    pub(crate) fn resources(&self) -> &[Arc<ServedResource>] {
        &self.served
    }

    /// The resources of one group and version.
    pub(crate) fn in_version<'a>(
        &'a self,
        group: &'a str,
        version: &'a str,
    ) -> impl Iterator<Item = &'a Arc<ServedResource>> {
        self.served
            .iter()
            .filter(move |served| served.group == group && served.version == version)
    }

    /// Returns the resource that serves a kind in the given version.
    pub(crate) fn find_kind(&self, gvk: &Gvk) -> Option<&Arc<ServedResource>> {
        self.served.iter().find(|served| {
            served.kind == gvk.kind && served.group == gvk.group && served.version == gvk.version
        })
    }

    /// Whether a resource's CRD is being deleted.
    pub(crate) fn is_terminating(&self, resource: &storage_api::Resource) -> bool {
        self.served
            .iter()
            .filter(|served| served.storage == *resource)
            .any(|served| served.custom.as_ref().is_some_and(|custom| custom.terminating))
    }

    /// The groups (core, which is the empty string, first) with their versions, preferred first.
    pub(crate) fn groups(&self) -> BTreeMap<SmolStr, Vec<SmolStr>> {
        let mut groups: BTreeMap<SmolStr, Vec<SmolStr>> = BTreeMap::new();
        for served in &self.served {
            let versions = groups.entry(served.group.clone()).or_default();
            if !versions.contains(&served.version) {
                versions.push(served.version.clone());
            }
        }
        for versions in groups.values_mut() {
            versions.sort_by_key(|version| std::cmp::Reverse(version_rank(version)));
        }
        groups
    }
}

/// The current snapshot, and the custom resources in it.
#[derive(Debug)]
pub(crate) struct Registry {
    builtin: Vec<Arc<ServedResource>>,
    /// The served versions of each CRD.
    custom: RwLock<BTreeMap<String, Vec<Arc<ServedResource>>>>,
    current: RwLock<Arc<RegistrySnapshot>>,
}

impl Registry {
    /// Creates a registry with only the built-in resources.
    pub(crate) fn new() -> Self {
        let builtin: Vec<Arc<ServedResource>> = builtin::all()
            .iter()
            .cloned()
            .map(ServedResource::new)
            .map(Arc::new)
            .collect();
        let current = Arc::new(RegistrySnapshot::new(builtin.clone()));
        Self {
            builtin,
            custom: RwLock::default(),
            current: RwLock::new(current),
        }
    }

    /// Returns the current snapshot.
    pub(crate) fn snapshot(&self) -> Arc<RegistrySnapshot> {
        self.current.read_locked().clone()
    }

    /// Sets a CRD's served versions; empty if it is deleted or not established.
    pub(crate) fn set_custom(&self, crd: &str, served: Vec<ServedResource>) {
        let mut custom = self.custom.write_locked();
        custom.insert(crd.to_owned(), served.into_iter().map(Arc::new).collect());
        custom.retain(|_, served| !served.is_empty());
        let custom_versions = custom.values().flatten();
        let all = self.builtin.iter().chain(custom_versions).cloned().collect();
        *self.current.write_locked() = Arc::new(RegistrySnapshot::new(all));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_built_in_resources() {
        let snapshot = Registry::new().snapshot();
        assert_eq!(snapshot.find("", "v1", "pods").unwrap().kind, "Pod");
        assert_eq!(
            snapshot.find("apps", "v1", "deployments").unwrap().list_kind,
            "DeploymentList"
        );
        assert!(snapshot.find("apps", "v1beta1", "deployments").is_none());
        assert_eq!(snapshot.groups()[""], ["v1"]);
    }
}

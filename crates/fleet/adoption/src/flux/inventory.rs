//! The objects of a directory that its definitions can name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use machinery::json::{items, text};
use machinery::meta;
use serde_json::Value;

use super::permissions::{Permissions, RBAC_GROUP};
use super::{KUSTOMIZATION, group, is_flux_kind};
use crate::{Id, Object};

/// Marks a repository that a tenant has created. It is only on what [`Inventory::find`] returns, and is never delivered.
const OF_TENANT: &str = "apps.tombolo.io/of-tenant";

/// Returns whether a tenant has created a repository that the inventory has found.
pub(super) fn is_tenants(repository: &Value) -> bool {
    meta::annotation(repository, OF_TENANT).is_some()
}

/// Returns whether an object is only created if it is missing, so that the clusters may have other content.
pub(super) fn is_placeholder(object: &Value) -> bool {
    fleet_api::data::has_flux_mark(object, "ssa", "IfNotPresent")
}

/// An object, with the kind and name by which it is found.
#[derive(Debug)]
pub(super) struct Entry {
    kind: String,
    id: Arc<Id>,
    object: Object,
}

/// An ExternalArtifact is found as the ArtifactGenerator that makes it.
pub(super) fn entries<'a>(objects: impl Iterator<Item = &'a Object>) -> Vec<Arc<Entry>> {
    let mut all = Vec::new();
    for object in objects {
        let mut add = |kind: &str, name: &str| {
            all.push(Arc::new(Entry {
                kind: kind.to_owned(),
                id: Id::new(meta::namespace(object), name).into(),
                object: object.clone(),
            }));
        };
        match (group(object), meta::kind(object)) {
            (RBAC_GROUP, _) => add(RBAC_GROUP, ""),
            ("", "ConfigMap" | "Secret") if is_placeholder(object) => {}
            ("", kind @ ("ConfigMap" | "Secret")) => add(kind, meta::name(object)),
            (_, kind) if !is_flux_kind(object) || kind == KUSTOMIZATION => {}
            (_, "ArtifactGenerator") => {
                items(&object["spec"]["artifacts"]).for_each(|it| add("ExternalArtifact", text(&it["name"])))
            }
            (_, kind) => add(kind, meta::name(object)),
        }
    }
    all
}

/// An entry, the ServiceAccount that applies it, and its application.
type Applied = (Arc<Entry>, Option<Id>, Arc<str>);

#[derive(Default)]
pub(super) struct Inventory {
    entries: BTreeMap<Arc<Id>, Vec<Applied>>,
    pub(super) permissions: Permissions,
    /// The applications that have roles or bindings.
    pub(super) with_rbac: BTreeSet<Arc<str>>,
}

impl Inventory {
    pub(super) fn add(&mut self, entries: &[Arc<Entry>], account: Option<&Id>, application: &str) {
        let application = Arc::from(application);
        for entry in entries {
            if entry.kind == RBAC_GROUP {
                self.with_rbac.insert(Arc::clone(&application));
                self.permissions.add(entry.object.clone(), account);
            } else {
                self.entries.entry(Arc::clone(&entry.id)).or_default().push((
                    Arc::clone(entry),
                    account.cloned(),
                    Arc::clone(&application),
                ));
            }
        }
    }

    /// Ignores what a tenant lists and may not create.
    fn entry(&self, kind: &str, id: &Id) -> Option<&Applied> {
        let mut all = self.entries.get(id)?.iter();
        all.find(|(it, account, _)| {
            it.kind == kind && self.permissions.may_create(account.as_ref(), &it.object)
        })
    }

    /// Returns the application that has an object.
    pub(super) fn provider(&self, kind: &str, id: &Id) -> Option<&str> {
        Some(&self.entry(kind, id)?.2)
    }

    pub(super) fn find(&self, kind: &str, id: &Id) -> Option<Object> {
        let (entry, account, _) = self.entry(kind, id)?;
        if kind.ends_with("Repository") && account.as_ref().is_some_and(|it| self.permissions.is_tenant(it)) {
            let mut marked = Value::clone(&entry.object);
            meta::set_annotation(&mut marked, OF_TENANT, "true");
            return Some(marked.into());
        }
        Some(entry.object.clone())
    }
}

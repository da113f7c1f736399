//! The Secrets and ConfigMaps on the hub that a root's definitions may name.

use std::collections::BTreeMap;

use adoption::{Fingerprint, Id, Object};
use fleet_api::kubernetes::{CONFIG_MAPS, SECRETS};
use fleet_api::roots::{FOR_DIRECTORY, FOR_NAME, FOR_NAMESPACE, ROOT};
use k8s_client::{Client, ListOptions};
use machinery::meta;
use runtime::Chain;
use serde_json::{Value, json};

/// By kind, name in the clusters, and directory.
#[derive(Default)]
pub(crate) struct Copies(BTreeMap<(String, Id, Option<String>), Object>);

impl Copies {
    pub(crate) async fn read(client: &Client, root: &Value) -> Result<Self, String> {
        let (namespace, mut all) = (meta::namespace(root), BTreeMap::new());
        let options = ListOptions::labels(format!("{ROOT}={},{FOR_NAMESPACE}", meta::name(root)));
        for resource in [SECRETS, CONFIG_MAPS] {
            let (kind, listed) = (
                resource.kind.to_string(),
                client.list_all(&resource, Some(namespace), &options).await,
            );
            for it in listed
                .map_err(|it| format!("cannot list the {kind}s in {namespace}: {}", Chain(&it)))?
                .items
            {
                let id = Id::new(
                    meta::label(&it, FOR_NAMESPACE).unwrap_or_default(),
                    meta::annotation(&it, FOR_NAME).unwrap_or(meta::name(&it)),
                );
                let copy = json!({
                    "apiVersion": "v1", "kind": kind, "metadata": {"namespace": namespace, "name": meta::name(&it)},
                    "type": it["type"], "data": it["data"],
                });
                let directory = meta::annotation(&it, FOR_DIRECTORY).map(str::to_owned);
                if let Some(other) = all.insert((kind.clone(), id.clone(), directory), Object::from(copy)) {
                    return Err(format!(
                        "the {kind}s {} and {} in {namespace} both stand for {id}",
                        meta::name(&other),
                        meta::name(&it)
                    ));
                }
            }
        }
        Ok(Self(all))
    }

    /// The result has its namespace and name on the hub.
    pub(super) fn get(&self, kind: &str, id: &Id, directory: &str) -> Option<Object> {
        [Some(directory.to_owned()), None]
            .into_iter()
            .find_map(|it| self.0.get(&(kind.to_owned(), id.clone(), it)))
            .cloned()
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&Vec::from_iter(&self.0))
    }
}

//! Maintains a Local APIService for each built-in or CRD version. APIServices without the automanaged label are left
//! alone.

use std::collections::BTreeSet;
use std::sync::Arc;

use machinery::ApiError;
use serde::Deserialize;
use serde_json::Value;
use smol_str::SmolStr;
use storage_api::{Object, ObjectSource, Resource};

use super::loopback::{Loopback, delete_options};
use super::reflector::WatchEvent;
use super::workqueue::{Controller, Requeue};
use crate::aggregation::local::{AUTOMANAGED_LABEL, api_service, built_in_versions};
use crate::aggregation::{API_SERVICES, API_SERVICES_PATH};
use crate::crds::CRDS;
use crate::{error, stored};

/// Only the CRD fields needed here, since schemas are large.
#[derive(Deserialize)]
struct Crd {
    spec: Spec,
}

#[derive(Deserialize)]
struct Spec {
    versions: Vec<Version>,
}

#[derive(Deserialize)]
struct Version {
    name: String,
    #[serde(default)]
    served: bool,
}

/// Reconciles the Local APIServices of one API group at a time.
pub(super) struct AutoRegisterController {
    pub(super) source: Arc<dyn ObjectSource>,
    pub(super) api: Loopback,
}

impl AutoRegisterController {
    async fn list_in_group(&self, resource: &str, group: &str) -> Result<Vec<Arc<Object>>, ApiError> {
        let is_in_group = |object: &Object| group_of(object) == group;
        let page = stored::list_matching(
            self.source.as_ref(),
            &Resource::from(resource),
            None,
            &is_in_group,
        )
        .await;
        Ok(page.map_err(error::from_source)?.objects)
    }

    async fn sync(&self, group: &str) -> Result<Requeue, ApiError> {
        let built_in = built_in_versions().filter(|(built_in_group, _)| *built_in_group == group);
        let mut missing: BTreeSet<String> = built_in.map(|(_, version)| version.to_owned()).collect();
        for object in self.list_in_group(CRDS, group).await? {
            let versions = serde_json::from_slice(&object.json).map(|Crd { spec }| spec.versions);
            missing.extend(
                versions
                    .into_iter()
                    .flatten()
                    .filter(|version| version.served)
                    .map(|version| version.name),
            );
        }
        for object in self.list_in_group(API_SERVICES, group).await? {
            let (version, _) = object.key.name.split_once('.').unwrap_or_default();
            let served = missing.remove(version);
            if object.metadata.label(AUTOMANAGED_LABEL) != Some("true") || object.metadata.deleting {
                continue;
            }
            let path = format!("{API_SERVICES_PATH}/{}", object.key.name);
            let mut existing: Value = serde_json::from_slice(&object.json).unwrap_or_default();
            let spec = api_service(group, version)["spec"].take();
            if !served {
                let uid = existing["metadata"]["uid"].as_str().unwrap_or_default();
                self.api.delete(&path, &delete_options(uid, None)).await?;
            } else if existing["spec"] != spec {
                existing["spec"] = spec;
                self.api.replace(&path, &existing).await?;
            }
        }
        for version in missing {
            self.api
                .create(API_SERVICES_PATH, &api_service(group, &version))
                .await?;
        }
        Ok(Requeue::No)
    }
}

/// Returns the group of a CRD or APIService: its name after the first dot.
fn group_of(object: &Object) -> &str {
    object.key.name.split_once('.').unwrap_or_default().1
}

impl Controller for AutoRegisterController {
    type Key = SmolStr;
    const NAME: &'static str = "local apiservices";

    fn observe(&self, event: &WatchEvent, dirty: &mut Vec<SmolStr>) {
        match event {
            WatchEvent::Reset(_) => {}
            WatchEvent::Synced => {
                dirty.extend(built_in_versions().map(|(group, _)| SmolStr::new_static(group)))
            }
            WatchEvent::Put(object) | WatchEvent::Deleted(object) => dirty.push(group_of(object).into()),
        }
    }

    async fn reconcile(&self, key: &SmolStr, _: &mut Vec<SmolStr>) -> Result<Requeue, ApiError> {
        self.sync(key).await
    }
}

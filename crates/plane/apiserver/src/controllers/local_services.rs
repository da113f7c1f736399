//! Keeps a Local APIService for each version that is built in or served by a definition. Those that others made, which
//! lack the label, are left alone.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use machinery::ApiError;
use serde::Deserialize;
use serde_json::Value;
use smol_str::SmolStr;
use source::{Object, ObjectSource, Resource};

use super::feed::Notice;
use super::local::{Local, only};
use super::work::{Controller, Next};
use crate::aggregation::local::{MANAGED, api_service, registered};
use crate::aggregation::{API_SERVICES, COLLECTION};
use crate::definitions::DEFINITIONS;
use crate::{error, stored};

/// As much of a definition as is needed here: its schemas are large.
#[derive(Deserialize)]
struct Definition {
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

/// See the module. It looks at one group at a time.
pub(super) struct LocalServices {
    pub(super) source: Arc<dyn ObjectSource>,
    pub(super) api: Local,
}

impl LocalServices {
    async fn of_group(&self, resource: &str, group: &str) -> Result<Vec<Arc<Object>>, ApiError> {
        let belongs = |object: &Object| group_of(object) == group;
        let page = stored::matching(self.source.as_ref(), &Resource::from(resource), None, &belongs).await;
        Ok(page.map_err(error::of_source)?.objects)
    }

    async fn tend(&self, group: &str) -> Result<Next, ApiError> {
        let built_in = registered().filter(|(of, _)| *of == group);
        let mut missing: BTreeSet<String> = built_in.map(|(_, version)| version.to_owned()).collect();
        for object in self.of_group(DEFINITIONS, group).await? {
            let versions = serde_json::from_slice(&object.json).map(|Definition { spec }| spec.versions);
            missing.extend(
                versions
                    .into_iter()
                    .flatten()
                    .filter(|version| version.served)
                    .map(|version| version.name),
            );
        }
        for object in self.of_group(API_SERVICES, group).await? {
            let (version, _) = object.key.name.split_once('.').unwrap_or_default();
            let served = missing.remove(version);
            if object.head.label(MANAGED) != Some("true") || object.head.deleting {
                continue;
            }
            let path = format!("{COLLECTION}/{}", object.key.name);
            let mut found: Value = serde_json::from_slice(&object.json).unwrap_or_default();
            let spec = api_service(group, version)["spec"].take();
            if !served {
                let uid = found["metadata"]["uid"].as_str().unwrap_or_default();
                self.api.delete(&path, &only(uid, None)).await?;
            } else if found["spec"] != spec {
                found["spec"] = spec;
                self.api.replace(&path, &found).await?;
            }
        }
        for version in missing {
            self.api.create(COLLECTION, &api_service(group, &version)).await?;
        }
        Ok(Next::Done)
    }
}

/// Definitions and APIServices alike have their group behind the first dot of their names.
fn group_of(object: &Object) -> &str {
    object.key.name.split_once('.').unwrap_or_default().1
}

impl Controller for LocalServices {
    type Key = SmolStr;
    const NAME: &'static str = "local apiservices";

    fn observe(&self, notice: &Notice, wanted: &mut Vec<SmolStr>) {
        match notice {
            Notice::Reset(_) => {}
            Notice::Synced => wanted.extend(registered().map(|(group, _)| SmolStr::new_static(group))),
            Notice::Put(object) | Notice::Gone(object) => wanted.push(group_of(object).into()),
        }
    }

    fn look<'a>(
        &'a self,
        key: &'a SmolStr,
        _: &'a mut Vec<SmolStr>,
    ) -> BoxFuture<'a, Result<Next, ApiError>> {
        Box::pin(self.tend(key))
    }
}

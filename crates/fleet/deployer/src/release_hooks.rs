//! Finds the fields that a member drops from a Helm release's hooks, Jobs and Pods.
//!
//! The drift check cannot: these objects are immutable, and often gone once they have run. So each is created as a dry run.

use helm_plan::stored::StoredRevision;
use k8s_client::{Client, Error};
use machinery::{ApiResource, meta};
use serde_json::Value;

use crate::plan::ObjectId;
use crate::{Deployer, dropped, dropped_field, finished};

/// The result of the dry runs for one revision.
#[derive(Debug, Clone, Default)]
pub(crate) struct HookCheck {
    /// The UID of the revision's Secret, if no dry run has to be repeated.
    completed: Option<String>,
    pub(crate) warnings: Vec<String>,
}

impl HookCheck {
    pub(crate) fn is_complete(&self, stored: &StoredRevision) -> bool {
        self.completed.as_deref() == Some(meta::uid(&stored.secret))
    }
}

impl Deployer {
    pub(crate) async fn check_hooks(
        &self,
        member: &Client,
        stored: &StoredRevision,
    ) -> Result<HookCheck, Error> {
        let mut objects = stored.objects();
        objects.retain(|it| finished::runs_once(&ObjectId::from_object(it)));
        objects.extend(stored.hooks());
        let mut check = HookCheck {
            completed: Some(meta::uid(&stored.secret).to_owned()),
            warnings: Vec::new(),
        };
        for mut object in objects.into_iter().filter(|it| it["spec"].is_object()) {
            let Ok(Some(resource)) = self.resource_of(&object).await else {
                check.completed = None;
                continue;
            };
            if !resource.namespaced {
                meta::ensure_metadata(&mut object).remove("namespace");
            }
            let id = ObjectId::from_object(&object);
            match dry_run(member, &resource, &id, object.clone()).await {
                Ok(created) => check.warnings.extend(
                    dropped_field(&object, &created).map(|field| dropped::chart_warning(&id, &field)),
                ),
                Err(error) if error.api().is_some() => check.completed = None,
                Err(error) => return Err(error),
            }
        }
        Ok(check)
    }
}

/// Returns what the member would store. If the object exists, the dry run gets a generated name.
async fn dry_run(
    member: &Client,
    resource: &ApiResource,
    id: &ObjectId,
    mut object: Value,
) -> Result<Value, Error> {
    match member.dry_run_create(resource, id.key.namespace(), &object).await {
        Err(error) if error.api().is_some_and(|it| it.code == 409) => {
            meta::ensure_metadata(&mut object).remove("name");
            meta::set_text(&mut object, "generateName", &id.key.name);
            member.dry_run_create(resource, id.key.namespace(), &object).await
        }
        result => result,
    }
}

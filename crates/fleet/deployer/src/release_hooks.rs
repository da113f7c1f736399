//! Finds the fields that a member drops from a Helm release's hooks, Jobs and Pods.
//!
//! The drift check cannot: these objects are immutable, and often gone once they have run. So each is created as a dry run.

use std::fmt::Display;

use helm_plan::stored::StoredRevision;
use k8s_client::{Client, Error, Patch};
use machinery::{ApiResource, meta};
use runtime::Chain;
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

    /// Makes the next check repeat the dry runs.
    pub(crate) fn mark_incomplete(&mut self) {
        self.completed = None;
    }

    fn record_failure(&mut self, id: &ObjectId, cause: impl Display) {
        self.mark_incomplete();
        self.warnings
            .push(format!("{id} cannot be checked for dropped fields: {cause}"));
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
                check.record_failure(
                    &ObjectId::from_object(&object),
                    "the cluster does not serve its kind",
                );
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
                Err(error) if error.api().is_some() => check.record_failure(&id, Chain(&error)),
                Err(error) => return Err(error),
            }
        }
        Ok(check)
    }
}

/// Returns what the member would store. An existing Job or Pod cannot be patched, so it is created under another name.
async fn dry_run(
    member: &Client,
    resource: &ApiResource,
    id: &ObjectId,
    mut object: Value,
) -> Result<Value, Error> {
    let (namespace, name) = (id.key.namespace(), &id.key.name);
    match member.dry_run_create(resource, namespace, &object).await {
        Err(error) if error.api().is_some_and(|it| it.code == 409) => {}
        result => return result,
    }
    if !finished::runs_once(id) {
        return member
            .dry_run_patch(resource, namespace, name, Patch::Merge, &object)
            .await;
    }
    // A generated name would change the text of a refusal, and so the status, at each check.
    meta::set_text(&mut object, "name", &format!("{name:.50}dryrun"));
    member.dry_run_create(resource, namespace, &object).await
}

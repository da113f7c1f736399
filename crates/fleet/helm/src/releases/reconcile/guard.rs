//! Keeps an upgrade or rollback from deleting data, for example after an override is removed.
//!
//! Which objects the new revision omits is unknown in advance, so objects that hold data or are annotated `keep` get
//! Helm's `resource-policy: keep` before Helm runs. Once a revision is deployed, the annotation is removed from those
//! that are still in its manifest.

use fleet_api::annotations::{HELM_RESOURCE_POLICY, KEEP};
use fleet_api::data::{has_prune_guard, is_kept_on_upgrade};
use helm_plan::stored::StoredRevision;
use k8s_client::Patch;
use machinery::meta;
use serde_json::{Value, json};

use super::{Pass, PassError};

/// Marks an object whose resource policy was set here, not by the user or the chart.
const GUARDED: &str = "apps.tombolo.io/guarded";

impl Pass<'_> {
    pub(super) async fn guard_data(&self, stored: &StoredRevision) -> Result<(), PassError> {
        self.annotate_objects(stored, |_, live| {
            let has_policy = meta::annotation(live, HELM_RESOURCE_POLICY).is_some();
            (!has_policy
                && (is_kept_on_upgrade(live)
                    || has_prune_guard(live)
                    || meta::annotation(live, KEEP) == Some("true")))
            .then(|| json!({HELM_RESOURCE_POLICY: "keep", GUARDED: "true"}))
        })
        .await
    }

    pub(super) async fn unguard_data(&self, stored: &StoredRevision) -> Result<(), PassError> {
        self.annotate_objects(stored, |rendered, live| {
            let policy = meta::annotation(rendered, HELM_RESOURCE_POLICY);
            meta::annotation(live, GUARDED).map(|_| json!({HELM_RESOURCE_POLICY: policy, GUARDED: null}))
        })
        .await
    }

    /// Patches each object of a revision with the annotations that `changes` derives from its rendered and live states.
    async fn annotate_objects(
        &self,
        stored: &StoredRevision,
        changes: fn(&Value, &Value) -> Option<Value>,
    ) -> Result<(), PassError> {
        let member = self.identity(meta::namespace(&stored.secret)).await?.existing;

        for rendered in stored.objects() {
            let Some(resource) = self
                .controller
                .config
                .deployer
                .resource_of(&rendered)
                .await
                .map_err(PassError::Member)?
            else {
                continue;
            };
            let (namespace, name) = (
                resource.namespaced.then(|| meta::namespace(&rendered)),
                meta::name(&rendered),
            );
            let live = match member.get_opt(&resource, namespace, name).await {
                // Helm does not delete what it cannot read.
                Err(error) if error.is_forbidden() => None,
                live => live.map_err(PassError::Member)?,
            };
            if let Some(annotations) = live.and_then(|live| changes(&rendered, &live)) {
                let patch = json!({"metadata": {"annotations": annotations}});
                member
                    .patch(&resource, namespace, name, None, Patch::Merge, &patch)
                    .await
                    .map_err(PassError::Member)?;
            }
        }
        Ok(())
    }
}

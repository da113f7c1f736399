//! Keeps an upgrade or rollback from deleting a PersistentVolumeClaim, for example after an override is removed.
//!
//! Which claims the new revision omits is unknown in advance, so all get Helm's `resource-policy: keep` before Helm
//! runs. Once a revision is deployed, the annotation is removed from the claims that are still in its manifest.

use api::annotations::HELM_RESOURCE_POLICY;
use api::kubernetes::PERSISTENT_VOLUME_CLAIMS;
use charts::stored::StoredRevision;
use kubeio::Patch;
use machinery::meta;
use serde_json::{Value, json};

use super::{Pass, PassError};

/// Marks a claim whose resource policy was set here, not by the user or the chart.
const GUARDED: &str = "apps.tombolo.io/guarded";

impl Pass<'_> {
    pub(super) async fn guard_claims(&self, stored: &StoredRevision) -> Result<(), PassError> {
        self.annotate_claims(stored, |_, live| {
            let has_policy = meta::annotation(live, HELM_RESOURCE_POLICY).is_some();
            (!has_policy).then(|| json!({HELM_RESOURCE_POLICY: "keep", GUARDED: "true"}))
        })
        .await
    }

    pub(super) async fn unguard_claims(&self, stored: &StoredRevision) -> Result<(), PassError> {
        self.annotate_claims(stored, |rendered, live| {
            let policy = meta::annotation(rendered, HELM_RESOURCE_POLICY);
            meta::annotation(live, GUARDED).map(|_| json!({HELM_RESOURCE_POLICY: policy, GUARDED: null}))
        })
        .await
    }

    /// Patches each claim of a revision with the annotations that `changes` derives from its rendered and live states.
    async fn annotate_claims(
        &self,
        stored: &StoredRevision,
        changes: fn(&Value, &Value) -> Option<Value>,
    ) -> Result<(), PassError> {
        let member = self.identity(meta::namespace(&stored.secret)).await?.existing;
        let claims = &PERSISTENT_VOLUME_CLAIMS;
        for rendered in stored.objects() {
            if meta::kind(&rendered) != claims.kind || meta::api_version(&rendered) != "v1" {
                continue;
            }
            let (namespace, name) = (Some(meta::namespace(&rendered)), meta::name(&rendered));
            let live = member
                .get_opt(claims, namespace, name)
                .await
                .map_err(PassError::Member)?;
            if let Some(annotations) = live.and_then(|live| changes(&rendered, &live)) {
                let patch = json!({"metadata": {"annotations": annotations}});
                member
                    .patch(claims, namespace, name, None, Patch::Merge, &patch)
                    .await
                    .map_err(PassError::Member)?;
            }
        }
        Ok(())
    }
}

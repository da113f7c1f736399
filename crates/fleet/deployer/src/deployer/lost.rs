//! Leaves the objects of a [lost hub](fleet_api::recovery::LOST) in place. What protected them, such as `keep` on a
//! Subscription or a rollback, was lost with it.

use distribution::render::base::base_name;
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::reasons;
use fleet_api::recovery::{LOST, UNLISTED};
use k8s_client::{Error, EventType, ObjectKey, Patch};
use machinery::meta;
use serde_json::{Value, json};

use super::Deployer;
use crate::outcome::ObjectState;
use crate::plan::ObjectId;

impl Deployer {
    /// Returns whether a Description may be the lost hub's. The first complete scan after a recovery lists them.
    pub(super) async fn is_lost(&self, cluster: &Value, key: &ObjectKey) -> Result<bool, Error> {
        let listed = meta::annotation(cluster, LOST).unwrap_or_default();
        if listed != UNLISTED {
            return Ok(listed.split(',').any(|it| it == key.name));
        }
        if self.orphans.is_scanned() {
            // A Team's setup has the same name on every hub.
            let mut owners = self.orphans.keys();
            owners.retain(|it| !self.description_exists(it) || base_name(&it.name).is_none());
            let names = Vec::from_iter(owners.iter().map(|it| it.name.as_str())).join(",");
            let patch = json!({"metadata": {"resourceVersion": meta::resource_version(cluster), "annotations": {LOST: names}}});
            match self
                .config
                .hub
                .patch(
                    &MANAGED_CLUSTERS,
                    key.namespace(),
                    meta::name(cluster),
                    None,
                    Patch::Merge,
                    &patch,
                )
                .await
            {
                Err(error) if !error.is_conflict() => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(true)
    }

    /// Reports the objects of a lost Description that no application has taken over.
    pub(super) async fn report_lost(&self, cluster: &Value, key: &ObjectKey, ids: &[ObjectId]) {
        let mut left = Vec::new();
        for id in ids {
            if id.is_release() || matches!(self.read_state(key, id).await, ObjectState::Owned(_)) {
                left.push(id.to_string());
            }
        }
        if !left.is_empty() {
            let note = format!(
                "the lost hub has delivered these, and no application has them now; they are not deleted: {}",
                left.join(", ")
            );
            self.recorder
                .record(cluster, EventType::Normal, reasons::OBJECT_KEPT, &note);
        }
    }
}

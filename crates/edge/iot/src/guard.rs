//! Keeps the deletion of an object from reaching EdgeX when the dock was probably started by mistake.

use std::sync::atomic::Ordering::Relaxed;

use edge_api::NODE_POOLS;
use iot_plan::Kind;
use k8s_client::ListOptions;
use serde_json::Value;

use crate::dock::Term;

impl Term<'_> {
    /// False also where that cannot be known: the dock needs neither the CRD of NodePools nor permission to list them.
    async fn is_pool_missing(&self) -> Result<bool, k8s_client::Error> {
        let options = ListOptions {
            field_selector: format!("metadata.name={}", self.dock.config.pool),
            ..ListOptions::default()
        };
        match self.context.client().list(&NODE_POOLS, None, &options).await {
            Ok(pools) => Ok(pools.items.is_empty()),
            Err(error) if error.is_forbidden() || error.is_not_found() => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn warn_of_missing_pool(&self) {
        if matches!(self.is_pool_missing().await, Ok(true)) {
            let pool = &self.dock.config.pool;
            tracing::warn!(
                pool,
                "the NodePool does not exist, so nothing is deleted in EdgeX; check --nodepool"
            );
        }
    }

    /// Warns once if an import already has an object in another pool.
    pub(crate) fn warn_of_second_dock(&self, kind: Kind, remote: &Value) {
        if let Some(object) = self.objects(kind).in_other_pool(remote)
            && !self.has_warned_of_second_dock.swap(true, Relaxed)
        {
            tracing::warn!(
                kind = kind.path(),
                object,
                "another pool has objects of this EdgeX; check --nodepool"
            );
        }
    }

    /// Why EdgeX must keep `remote` although its object is deleted, if it must.
    pub(crate) async fn reason_to_keep(
        &self,
        kind: Kind,
        remote: &Value,
    ) -> Result<Option<String>, k8s_client::Error> {
        if let Some(other) = self.objects(kind).in_other_pool(remote) {
            let kind = kind.resource().kind;
            return Ok(Some(format!(
                "{kind} {other:?} of another pool has the same EdgeX id"
            )));
        }
        let is_missing = self.is_pool_missing().await?;
        Ok(is_missing.then(|| format!("NodePool {:?} does not exist", self.dock.config.pool)))
    }
}

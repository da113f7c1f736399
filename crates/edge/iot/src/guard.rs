//! Safety checks that look at other pools: whether the name for an imported object is taken, and whether the dock was
//! probably started with the wrong pool, in which case deletions are not propagated to EdgeX.

use std::sync::atomic::Ordering::Relaxed;

use edge_api::NODE_POOLS;
use edge_api::device::{common_spec, id_field};
use iot_plan::{Kind, names};
use k8s_client::{ListOptions, query_string};
use machinery::json::{list, text};
use machinery::meta;
use machinery::selector::{FieldOp, FieldRequirement, FieldSelector};
use serde_json::Value;

use crate::dock::LeaderState;
use crate::objects::represents_edgex_object;

impl LeaderState<'_> {
    /// Returns whether the NodePool is known not to exist. The dock requires neither the NodePool CRD nor permission to
    /// list NodePools.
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

    /// Lists the objects of all pools in which a field has a value.
    async fn list_by_field(
        &self,
        kind: Kind,
        field: &str,
        value: &str,
    ) -> Result<Vec<Value>, k8s_client::Error> {
        let selector = FieldSelector::new([FieldRequirement {
            path: field.into(),
            op: FieldOp::Eq,
            value: value.into(),
        }]);
        // An unknown query parameter keeps an edge proxy from serving the request from its cache.
        let query = query_string(&[("fieldSelector", &selector.to_string()), ("uncached", "true")]);
        let path = kind.resource().path(Some(&self.dock.config.namespace), None) + &query;
        Ok(list(&self.context.client().get_path(&path).await?["items"]).to_vec())
    }

    fn is_in_other_pool(&self, object: &Value) -> bool {
        common_spec(object).node_pool() != Some(&self.dock.config.pool)
    }

    /// Whether the Kubernetes name of `import` is already in use. An existing object with that name counts only if it
    /// belongs to another pool or represents a different EdgeX name.
    pub(crate) async fn is_name_taken(&self, kind: Kind, import: &Value) -> Result<bool, k8s_client::Error> {
        let same_name = self
            .list_by_field(kind, "metadata.name", meta::name(import))
            .await?;
        Ok(same_name
            .iter()
            .any(|it| self.is_in_other_pool(it) || names::edgex_name(it) != names::edgex_name(import)))
    }

    /// Looks for a Kubernetes object in another pool that represents `edgex_object`, and returns its name.
    async fn name_in_other_pool(
        &self,
        kind: Kind,
        edgex_object: &Value,
    ) -> Result<Option<String>, k8s_client::Error> {
        match self
            .list_by_field(kind, id_field(&kind.resource()), text(&edgex_object["id"]))
            .await
        {
            // A 400 means that the API server does not support selectable fields. In that case the cache holds the
            // objects of all pools, so search the cache instead.
            Err(error) if error.api().is_some_and(|it| it.code == 400) => {
                Ok(self.objects(kind).name_in_other_pool(edgex_object))
            }
            listed => Ok(listed?
                .iter()
                .find(|it| self.is_in_other_pool(it) && represents_edgex_object(kind, it, edgex_object))
                .map(|it| meta::name(it).to_owned())),
        }
    }

    /// Warns if another pool already has a Kubernetes object for `edgex_object`, which means that two docks sync one
    /// EdgeX instance. Only the first import of each kind is checked.
    pub(crate) async fn warn_of_second_dock(&self, kind: Kind, edgex_object: &Value) {
        if !self.has_checked_import[kind as usize].swap(true, Relaxed)
            && let Ok(Some(object)) = self.name_in_other_pool(kind, edgex_object).await
        {
            tracing::warn!(
                kind = kind.path_segment(),
                object,
                "another pool already syncs this EdgeX instance; check --nodepool"
            );
        }
    }

    /// Returns the reason, if any, to keep `edgex_object` in EdgeX although its Kubernetes object is deleted.
    pub(crate) async fn reason_to_keep_in_edgex(
        &self,
        kind: Kind,
        edgex_object: &Value,
    ) -> Result<Option<String>, k8s_client::Error> {
        if let Some(other) = self.name_in_other_pool(kind, edgex_object).await? {
            let kind = kind.resource().kind;
            return Ok(Some(format!(
                "{kind} {other:?} of another pool has the same EdgeX id"
            )));
        }
        let is_missing = self.is_pool_missing().await?;
        Ok(is_missing.then(|| format!("NodePool {:?} does not exist", self.dock.config.pool)))
    }
}

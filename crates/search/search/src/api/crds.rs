//! The schemas and printer columns of custom resources. They are too large for the status of a PediaCluster, so a CRD
//! is read from a cluster when a client needs it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use clock::MutexExt as _;
use kube_http::kinds::Kind;
use query::Gvr;
use tokio::time::Instant;

use super::Server;
use super::clusters::{SyncedResource, VisibleClusters};
use crate::sync::select::{is_built_in_group, qualified_name};
use crate::sync::{CRDS, error_message};

/// How long a CRD is cached.
const CACHE_TTL: Duration = Duration::from_mins(1);
/// How long a request waits for a cluster.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The time of the last fetch attempt and the last CRD read, by cluster and resource.
type Entries = BTreeMap<(String, Gvr), (Instant, Option<Kind>)>;

#[derive(Default)]
pub(super) struct CrdCache(Mutex<Entries>);

impl CrdCache {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.locked()
    }
}

impl Server {
    /// Returns a resource's kind from its CRD in the first healthy cluster that synchronizes it, or from the cache.
    /// Falls back to [`SyncedResource::default_kind`].
    pub(super) async fn kind_from_crd(
        &self,
        visible_clusters: &VisibleClusters,
        synced: &SyncedResource,
    ) -> Kind {
        let gvr = &synced.gvr;
        let serves = |stored: &SyncedResource| {
            (&stored.gvr.group, &stored.gvr.resource) == (&gvr.group, &gvr.resource)
                && (stored.gvr.version == gvr.version
                    || stored.details.served_versions.contains(&gvr.version))
        };
        let candidates = visible_clusters
            .iter()
            .filter(|it| it.resources.iter().any(serves));
        let cluster = candidates.min_by_key(|it| (it.unhealthy_reason.is_some(), &it.name));
        let Some(cluster) = cluster.filter(|_| !is_built_in_group(&gvr.group)) else {
            return synced.default_kind();
        };
        let key = (cluster.name.clone(), gvr.clone());
        let (fetched_at, mut kind) = self.crds.entries().get(&key).cloned().unzip();
        if cluster.unhealthy_reason.is_none() && fetched_at.is_none_or(|at| at.elapsed() >= CACHE_TTL) {
            let read = async {
                let client = self.client_of(&cluster.name, None, None).await?;
                let crd = client
                    .get(&CRDS, None, &qualified_name(&gvr.resource, &gvr.group))
                    .await;
                Ok(Kind::custom(&crd.map_err(error_message)?, &gvr.version))
            };
            match tokio::time::timeout(TIMEOUT, read)
                .await
                .unwrap_or_else(|elapsed| Err(error_message(elapsed)))
            {
                Ok(read) => kind = Some(read),
                Err(error) => tracing::debug!(
                    cluster = cluster.name,
                    resource = gvr.resource,
                    error,
                    "cannot read a CRD"
                ),
            }
            let mut entries = self.crds.entries();
            entries.retain(|(name, _), _| self.clusters.get(None, name).is_some());
            entries.insert(key, (Instant::now(), kind.clone().flatten()));
        }
        kind.flatten().unwrap_or_else(|| synced.default_kind())
    }
}

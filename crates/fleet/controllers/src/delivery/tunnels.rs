//! Finds the clusters that have lost their tunnel and sent no heartbeat since, long before they stop being `Ready`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster};
use fleet_api::proxies::SOCKETS;
use jiff::Timestamp;
use k8s_client::ListOptions;
use machinery::meta;
use serde_json::Value;
use tokio::time::Instant;

use crate::shared::Shared;

const LIST_INTERVAL: Duration = Duration::from_secs(2);
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// After a longer gap between two lists, a cluster may have reconnected and disconnected again. It is also the delay after
/// a failed list.
const MAX_GAP: Duration = Duration::from_secs(30);

/// Since when each disconnected cluster has been so, by its namespace.
pub(super) type Disconnected = Arc<BTreeMap<String, Timestamp>>;

/// The state of the tunnels, which all Rollouts share.
#[derive(Default)]
pub(super) struct Tunnels {
    next_list: Option<Instant>,
    /// When each missing tunnel was noticed, and its cluster's heartbeat at that time.
    lost: BTreeMap<String, (Timestamp, String)>,
    disconnected: Disconnected,
}

impl Tunnels {
    /// Returns the disconnected clusters. There are none if the hub does not list its tunnels, like Clusternet's.
    pub(super) async fn disconnected(&mut self, shared: &Shared) -> Disconnected {
        if self.next_list <= Some(Instant::now()) {
            self.refresh(shared).await;
        }
        Arc::clone(&self.disconnected)
    }

    async fn refresh(&mut self, shared: &Shared) {
        let mut clusters = shared.cache(&MANAGED_CLUSTERS).list();
        clusters.retain(|it| ManagedCluster::view(it).uses_tunnel());
        let (mut sockets, mut delay) = (Vec::new(), LIST_INTERVAL);
        if !clusters.is_empty() {
            let everything = ListOptions::default();
            match tokio::time::timeout(LIST_TIMEOUT, shared.client.list(&SOCKETS, None, &everything)).await {
                Ok(Ok(listed)) => sockets = listed.items,
                Ok(Err(_)) | Err(_) => (clusters, delay) = (Vec::new(), MAX_GAP),
            }
        }
        if self
            .next_list
            .replace(Instant::now() + delay)
            .is_some_and(|it| it.elapsed() > MAX_GAP)
        {
            self.forget_answered(&clusters);
        }
        self.update(
            &clusters,
            &sockets.iter().map(meta::name).collect(),
            shared.env.now(),
        );
    }

    /// Forgets the losses that a heartbeat has followed, so that a tunnel that is still missing counts as newly lost.
    fn forget_answered(&mut self, clusters: &[Arc<Value>]) {
        let latest = BTreeMap::from_iter(clusters.iter().map(|it| (meta::namespace(it), heartbeat(it))));
        self.lost
            .retain(|namespace, loss| latest.get(namespace.as_str()) == Some(&loss.1.as_str()));
    }

    fn update(&mut self, clusters: &[Arc<Value>], connected_ids: &BTreeSet<&str>, now: Timestamp) {
        let (mut known, mut disconnected) = (std::mem::take(&mut self.lost), BTreeMap::new());
        for cluster in clusters {
            if connected_ids.contains(ManagedCluster::view(cluster).spec().cluster_id()) {
                continue;
            }
            let (namespace, latest) = (meta::namespace(cluster), heartbeat(cluster));
            let (since, at_loss) = known
                .remove(namespace)
                .unwrap_or_else(|| (now, latest.to_owned()));
            if at_loss == latest {
                disconnected.insert(namespace.to_owned(), since);
            }
            self.lost.insert(namespace.to_owned(), (since, at_loss));
        }
        self.disconnected = Arc::new(disconnected);
    }
}

fn heartbeat(cluster: &Value) -> &str {
    crate::lifecycle::plan::last_heartbeat(cluster).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_tunnel_or_a_later_heartbeat_ends_a_disconnection() {
        let mut tunnels = Tunnels::default();
        for (second, follows_gap, has_tunnel, heartbeat, since) in [
            (0, false, true, "a", None),
            (1, false, false, "a", Some(1)),
            (2, true, false, "a", Some(1)),
            (3, false, false, "b", None),
            (4, false, false, "b", None),
            (5, true, false, "b", Some(5)),
            (6, false, true, "b", None),
            (7, false, false, "c", Some(7)),
        ] {
            let clusters = [Arc::new(json!({
                "metadata": {"namespace": "shop"}, "spec": {"clusterId": "id"}, "status": {"lastObservedTime": heartbeat},
            }))];
            if follows_gap {
                tunnels.forget_answered(&clusters);
            }
            let connected = BTreeSet::from_iter(has_tunnel.then_some("id"));
            tunnels.update(&clusters, &connected, Timestamp::from_second(second).unwrap());
            assert_eq!(
                tunnels.disconnected.get("shop").map(|it| it.as_second()),
                since,
                "at {second}"
            );
        }
    }
}

//! The demo's edge cluster: a simulated member with two node pools and a workload in each.

use std::time::Duration;

use clock::Env;
use edge_api::builtin::{DEPLOYMENTS, NODES};
use edge_api::keys::{APP_SET_LABEL, NODE_POOL_LABEL, POOL_NAME_LABEL};
use edge_api::{NODE_POOLS, YURT_APP_SETS};
use fleet_api::kubernetes::CONFIG_MAPS;
use k8s_client::controller::Metrics;
use k8s_client::{Cache, CacheOptions, Client, Patch};
use machinery::meta;
use runtime::Supervisor;
use serde_json::{Value, json};

use crate::demo::{MARKER_CONFIG_MAP, documents};
use crate::{ControlPlane, Error, hub_roles, pools};

/// The member that is an edge cluster.
pub(crate) const MEMBER: &str = "member-3";

const POOLS: &str = include_str!("../../../../examples/edge/pools.yaml");
const WORKLOAD: &str = include_str!("../../../../examples/edge/web.yaml");
/// The pool of each of its nodes.
const NODE_POOL_NAMES: [&str; 3] = ["harbor", "harbor", "airport"];
/// How long the demo waits for a workload that was just created.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// The sample in the edge cluster.
pub(crate) struct EdgeDemo {
    client: Client,
    is_new: bool,
}

/// Runs the pool controllers in a member, for the demo or because an earlier demo installed their webhooks. The demo
/// creates its sample once, so a user's changes and deletions are preserved.
pub(crate) async fn start(
    plane: &ControlPlane,
    is_demo: bool,
    env: &Env,
    tasks: &mut Supervisor,
) -> Result<Option<EdgeDemo>, Error> {
    let client = plane.admin_client();
    let marker = client
        .get_opt(&CONFIG_MAPS, Some("kube-system"), MARKER_CONFIG_MAP)
        .await?;
    if !is_demo && marker.is_none() {
        return Ok(None);
    }
    hub_roles::install(&client, pools::manifests, tasks).await?;
    let mut config = pools::config();
    // A simulated node has no machine to convert.
    config.controllers.insert(0, "-yurtnodeconversion".to_owned());
    pools::start(plane, config, env, &Metrics::default(), tasks).await?;
    if marker.is_none() {
        create_sample(&client).await?;
    }
    Ok(Some(EdgeDemo {
        client,
        is_new: marker.is_none(),
    }))
}

async fn create_sample(client: &Client) -> Result<(), Error> {
    for mut pool in documents(POOLS) {
        pool["spec"]["enableLeaderElection"] = json!(true);
        client.create_or_get(&NODE_POOLS, None, &pool).await?;
    }
    let nodes = Cache::start(client.clone(), NODES, CacheOptions::default());
    let mut changes = nodes.subscribe();
    for (index, pool) in NODE_POOL_NAMES.iter().enumerate() {
        let name = format!("{MEMBER}-node-{}", index + 1);
        while nodes.get(None, &name).is_none() {
            changes.next().await;
        }
        let label = json!({"metadata": {"labels": {NODE_POOL_LABEL: pool}}});
        client
            .patch(&NODES, None, &name, None, Patch::Merge, &label)
            .await?;
    }
    for set in documents(WORKLOAD) {
        client
            .create_or_get(&YURT_APP_SETS, Some("default"), &set)
            .await?;
    }
    let marker = json!({"metadata": {"name": MARKER_CONFIG_MAP}});
    client.create(&CONFIG_MAPS, Some("kube-system"), &marker).await?;
    Ok(())
}

impl EdgeDemo {
    /// Waits for a new sample to run, and describes what runs in each pool.
    pub(crate) async fn summary(&self) -> String {
        let workloads = Cache::start(
            self.client.clone(),
            DEPLOYMENTS,
            CacheOptions::labels(APP_SET_LABEL),
        );
        let mut changes = workloads.subscribe();
        workloads.ready().await;
        let ready = |it: &Value| it["status"]["readyReplicas"].as_u64().unwrap_or(0);
        let is_running = || {
            let running = workloads
                .list()
                .into_iter()
                .filter(|it| it["spec"]["replicas"] == ready(it));
            running.count() >= documents(POOLS).len()
        };
        let running = async {
            while self.is_new && !is_running() {
                changes.next().await;
            }
        };
        // The summary shows what is missing.
        tokio::time::timeout(READY_TIMEOUT, running).await.ok();
        let pools = workloads.list().into_iter().map(|it| {
            let [set, pool] =
                [APP_SET_LABEL, POOL_NAME_LABEL].map(|key| meta::label(&it, key).unwrap_or_default());
            format!("{set} {}/{} in {pool}", ready(&it), it["spec"]["replicas"])
        });
        match pools.collect::<Vec<_>>().join(", ") {
            none if none.is_empty() => {
                format!("{MEMBER} is an edge cluster, with no workload in a node pool")
            }
            pools => format!("{MEMBER} is an edge cluster with node pools: {pools}"),
        }
    }
}

//! The controllers of autonomy: pod binding, the node lifecycle and the expiry of `OfflineReady`.

use std::collections::BTreeMap;
use std::sync::Mutex;

use clock::MutexExt as _;
use edge_api::Rule;
use edge_api::builtin::{LEASES, NODES, PODS};
use k8s_client::controller::{Handle, Index, Plan};
use k8s_client::{Cache, CacheOptions, Change, Error, ListOptions, ObjectKey};
use machinery::meta;
use pools_plan::autonomy::monitor::{self, Monitor};
use pools_plan::autonomy::{Autonomy, binding, lifecycle, offline_ready};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{ControllerHost, ControllerRegistration};

const NODE_LEASE_NAMESPACE: &str = "kube-node-lease";

pub(super) const POD_BINDING: ControllerRegistration = ControllerRegistration {
    alias: "podbinding",
    name: "pod-binding-controller",
    rules: &[
        Rule::new("", &["nodes"], &["list", "watch"]),
        Rule::new("", &["pods"], &["list", "watch", "patch"]),
    ],
    run: |host| Box::pin(bind_pods(host)),
};

pub(super) const NODE_LIFECYCLE: ControllerRegistration = ControllerRegistration {
    alias: "nodelifecycle",
    name: "node-life-cycle-controller",
    rules: &[
        Rule::new("", &["nodes"], &["list", "watch", "patch"]),
        Rule::new("", &["pods"], &["list"]),
        Rule::new("", &["nodes/status", "pods/status"], &["patch"]),
        Rule::new("coordination.k8s.io", &["leases"], &["get", "list", "watch"]),
    ],
    run: |host| Box::pin(run_lifecycle(host)),
};

pub(super) const OFFLINE_READY: ControllerRegistration = ControllerRegistration {
    alias: "offlineready",
    name: "offline-ready-controller",
    rules: &[
        Rule::new("", &["nodes"], &["get", "list", "watch"]),
        Rule::new("", &["nodes/status"], &["patch"]),
    ],
    run: |host| Box::pin(expire_offline_ready(host)),
};

async fn expire_offline_ready(host: ControllerHost) {
    let nodes = host.nodes();
    let plan = |node: &Value| offline_ready::plan(node, host.context.env().now());
    let reconcile = async |key: ObjectKey| -> Result<Plan, Error> {
        let cached = nodes.get_key(&key).map(|node| plan(&node)).unwrap_or_default();
        if !cached.has_writes() {
            return Ok(cached);
        }
        // Plan again with the full Node. The informer's copy lacks most conditions, and the patch replaces the whole
        // list of conditions.
        let node = host.context.client().get_opt(&NODES, None, &key.name).await?;
        Ok(node.as_ref().map(plan).unwrap_or_default())
    };
    host.controller().reconciles(&nodes).run(reconcile).await;
}

fn node_of(pod: &Value) -> Vec<ObjectKey> {
    Vec::from_iter(
        pod["spec"]["nodeName"]
            .as_str()
            .map(|name| ObjectKey::new("", name)),
    )
}

async fn bind_pods(host: ControllerHost) {
    let (nodes, pods) = (host.nodes(), host.projected_informer(PODS, binding::project));
    let by_node = Index::new(&pods, node_of);
    let autonomy_changes = |change: &Change| {
        let [old, new] = [&change.old, &change.new].map(|node| node.as_deref().map(Autonomy::of));
        Vec::from_iter((old != new).then(|| change.key.clone()))
    };
    host.controller()
        .watches_changes(&nodes, autonomy_changes)
        .watches_changes(&pods, |change| {
            by_node.catch_up();
            let [old, new] = [&change.old, &change.new].map(|pod| {
                pod.as_deref()
                    .map(|pod| (&pod["spec"], &pod["metadata"]["uid"], meta::annotations(pod)))
            });
            change
                .new
                .iter()
                .filter(|_| old != new)
                .flat_map(|pod| node_of(pod))
                .collect()
        })
        .run(|key| {
            let pods = by_node.find(&key);
            let context = &host.context;
            let plan = nodes
                .get_key(&key)
                .map(|node| binding::plan(&node, pods.iter().map(|pod| &**pod), context.env().now()));
            async move {
                let mut plan = plan.unwrap_or_default();
                // A Pod that cannot be patched must not leave the others on its node unprotected.
                let mut result = Ok(());
                for action in std::mem::take(&mut plan.actions) {
                    result = context.execute(Plan::from_iter([action])).await.and(result);
                }
                result.map(|()| plan)
            }
        })
        .await;
}

struct LifecycleController {
    host: ControllerHost,
    nodes: Cache,
    leases: Cache,
    monitor: Mutex<Monitor>,
    /// For each node, the ID of the outage during which its Pods were marked not ready.
    handled_outages: Mutex<BTreeMap<String, String>>,
}

async fn run_lifecycle(host: ControllerHost) {
    let options = CacheOptions {
        project: |lease| {
            let metadata = json!({"namespace": NODE_LEASE_NAMESPACE, "name": meta::name(&lease)});
            json!({"metadata": metadata, "spec": {"renewTime": lease["spec"]["renewTime"]}})
        },
        ..CacheOptions::namespace(NODE_LEASE_NAMESPACE)
    };
    let controller = host.controller();
    let lifecycle = LifecycleController {
        nodes: host.projected_informer(NODES, lifecycle::project),
        leases: host.context.informer(LEASES, options),
        monitor: Mutex::default(),
        handled_outages: Mutex::default(),
        host,
    };
    let queue = controller.handle();
    tokio::select! {
        biased;
        () = controller.reconciles(&lifecycle.nodes).run(|key| lifecycle.reconcile(key)) => {}
        _ = async { tokio::join!(lifecycle.monitor(&queue), check_version(&lifecycle.host)) } => {}
    }
}

async fn check_version(host: &ControllerHost) {
    loop {
        match host.context.client().get_path("/version").await {
            Ok(version) => {
                if let Some(problem) = lifecycle::unsupported_version_warning(&version) {
                    tracing::warn!(problem, "the controller nodelifecycle needs Kubernetes 1.33");
                }
                return;
            }
            Err(error) => {
                tracing::debug!(error = %runtime::Chain(&error), "cannot read the API server's version")
            }
        }
        tokio::time::sleep(monitor::PERIOD).await;
    }
}

impl LifecycleController {
    async fn monitor(&self, queue: &Handle) {
        let started = Instant::now();
        loop {
            self.observe(started, queue);
            tokio::time::sleep(monitor::PERIOD).await;
        }
    }

    fn observe(&self, started: Instant, queue: &Handle) {
        // Reset the monitor while the informers are not ready, because heartbeats cannot be observed then.
        if !self.nodes.is_ready() || !self.leases.is_ready() {
            *self.monitor.locked() = Monitor::default();
            return;
        }
        let nodes = self.nodes.list();
        let heartbeat = |node| {
            monitor::heartbeat(
                node,
                self.leases
                    .get(Some(NODE_LEASE_NAMESPACE), meta::name(node))
                    .as_deref(),
            )
        };
        let nodes: Vec<(&Value, String)> = nodes.iter().map(|node| (&**node, heartbeat(node))).collect();
        for name in self
            .monitor
            .locked()
            .observe(&self.host.config.node_lifecycle, started.elapsed(), &nodes)
        {
            queue.add(ObjectKey::new("", name));
        }
    }

    async fn reconcile(&self, key: ObjectKey) -> Result<Plan, Error> {
        let (context, name) = (&self.host.context, key.name.as_str());
        let Some(node) = self.nodes.get_key(&key) else {
            self.handled_outages.locked().remove(name);
            return Ok(Plan::default());
        };
        let mut health = self.monitor.locked().health(name);
        if health.expired_heartbeat.is_some() {
            // Confirm the expiry with the Lease from the API server. The health assessment is a few seconds old, and
            // the informer may lag.
            let lease = context
                .client()
                .get_opt(&LEASES, Some(NODE_LEASE_NAMESPACE), name)
                .await?;
            health
                .expired_heartbeat
                .take_if(|last| *last != monitor::heartbeat(&node, lease.as_ref()));
        }
        context
            .execute(lifecycle::plan(&node, &health, context.env().now()))
            .await?;

        let Some(outage) = lifecycle::outage_id(&node) else {
            self.handled_outages.locked().remove(name);
            return Ok(Plan::default());
        };
        if self.handled_outages.locked().get(name) != Some(&outage) {
            let options = ListOptions {
                field_selector: format!("spec.nodeName={name}"),
                ..ListOptions::default()
            };
            let pods = context.client().list_all(&PODS, None, &options).await?;
            context
                .execute(lifecycle::mark_pods_not_ready(&pods.items, context.env().now()))
                .await?;
            self.handled_outages.locked().insert(key.name, outage);
        }
        Ok(Plan::default())
    }
}

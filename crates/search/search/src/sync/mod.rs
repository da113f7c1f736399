//! The controller of PediaClusters: runs a task for each cluster of its shard, writes its status, and purges what it
//! stored when it is deleted. The entry point is [`run`].

mod cluster;
pub(crate) mod endpoint;
mod filter;
mod health;
mod journal;
pub(crate) mod member;
mod metrics;
pub(crate) mod report;
pub(crate) mod select;
mod stream;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use catalog::{Catalog, Cursor, ResourceStream};
use clock::{Env, MutexExt as _};
use futures::future::BoxFuture;
use k8s_client::controller::{Action, Context, Controller, Handle, Index, Next, Plan};
use k8s_client::{Cache, CacheOptions, CancellationToken, Client, ObjectKey};
use machinery::{ApiResource, meta};
use search_api::{
    CLUSTER_SYNC_RESOURCES, ClusterSyncResources, FLEET_RESOURCES, PEDIA_CLUSTERS, PediaCluster,
    PediaClusterSpec, SyncResources,
};
use serde::Deserialize as _;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;

use self::cluster::{Cluster, Reporter};
use self::endpoint::Endpoint;
use self::report::{SyncReport, Validation};
use self::select::Selection;
use crate::Config;

pub(crate) use cluster::CRDS;
pub use metrics::Metrics;

const FINALIZER: &str = "clusterpedia.io/cluster-synchro-controller";
pub(crate) const SECRETS: ApiResource = ApiResource::namespaced("", "v1", "secrets", "Secret");
/// The maximum number of concurrent lists across all clusters. Each holds a page in memory.
const MAX_CONCURRENT_LISTS: usize = 32;
/// The size limit of all list pages that are being decoded and written. The database has one writer, so more pages
/// would only wait.
const MAX_IN_FLIGHT_BYTES: u32 = 4 << 20;
/// Report changes within this delay are coalesced into one status update.
const REPORT_DELAY: Duration = Duration::from_millis(100);
/// The interval between compactions of the journal and of history. Every tenth run also purges clusters that are gone.
const MAINTENANCE_PERIOD: Duration = Duration::from_mins(1);

/// State shared by all cluster tasks.
struct SharedState {
    config: Config,
    catalog: Arc<dyn Catalog>,
    host: Client,
    env: Env,
    metrics: Metrics,
    list_permits: Semaphore,
    write_byte_permits: Semaphore,
    /// The most recently polled cursors. An idle stream uses them to detect that the database was restored from a
    /// backup.
    cursors: watch::Sender<BTreeMap<ResourceStream, Cursor>>,
}

pub(crate) fn error_message(error: impl std::error::Error + 'static) -> String {
    runtime::Chain(&error).to_string()
}

struct ClusterTask {
    desired: (Endpoint, Selection),
    report: watch::Receiver<SyncReport>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

struct Manager {
    shared: Arc<SharedState>,
    clusters: Cache,
    cluster_sync_resources: Cache,
    secrets: Cache,
    running: Mutex<BTreeMap<String, ClusterTask>>,
    queue: Arc<Handle>,
    stop: CancellationToken,
}

/// Synchronizes until the context is stopped.
pub fn run(
    config: Config,
    catalog: Arc<dyn Catalog>,
    metrics: Metrics,
    context: Context,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let clusters = context.informer(PEDIA_CLUSTERS, CacheOptions::default());
        let cluster_sync_resources = context.informer(CLUSTER_SYNC_RESOURCES, CacheOptions::default());
        let secrets = context.informer(SECRETS, CacheOptions::namespace(&config.namespace));
        let (by_reference, by_secret) = (
            Index::new(&clusters, referenced_sync_resources_names),
            Index::new(&clusters, referenced_secret_names),
        );
        let referencing_clusters = |index: &Index<String>, object: &Value| {
            Vec::from_iter(index.keys(&[meta::name(object).to_owned()]))
        };
        let controller = Controller::new("pediacluster", &context)
            .workers(5)
            .reconciles(&clusters)
            .watches(&cluster_sync_resources, |object| {
                referencing_clusters(&by_reference, object)
            })
            .watches(&secrets, |object| referencing_clusters(&by_secret, object));
        let (host, env) = (context.client().clone(), context.env().clone());
        let manager = Manager {
            shared: Arc::new(SharedState {
                config,
                catalog,
                host,
                env,
                metrics,
                list_permits: Semaphore::new(MAX_CONCURRENT_LISTS),
                write_byte_permits: Semaphore::new(MAX_IN_FLIGHT_BYTES as usize),
                cursors: watch::Sender::default(),
            }),
            clusters: clusters.clone(),
            cluster_sync_resources: cluster_sync_resources.clone(),
            secrets: secrets.clone(),
            running: Mutex::default(),
            queue: Arc::new(controller.handle()),
            stop: context.stop().child_token(),
        };
        let _stop = manager.stop.clone().drop_guard();
        let manager = &manager;
        tokio::join!(
            controller.run(|key| async move { Ok(manager.reconcile(&key.name).await) }),
            manager.stop.run_until_cancelled(manager.run_maintenance()),
            manager.stop.run_until_cancelled(manager.read_cursors()),
        );
        let names: Vec<String> = manager.running().keys().cloned().collect();
        for name in names {
            manager.stop_cluster(&name).await;
        }
    })
}

fn referenced_sync_resources_names(cluster: &Value) -> Vec<String> {
    let spec = PediaCluster::view(cluster).spec();
    let named = Some(spec.sync_resources_ref_name()).filter(|name| !name.is_empty());
    let fleet_wide = spec.managed_cluster().is_present().then_some(FLEET_RESOURCES);
    named.into_iter().chain(fleet_wide).map(str::to_owned).collect()
}

pub(crate) fn referenced_secret_names(cluster: &Value) -> Vec<String> {
    let from = PediaCluster::view(cluster).spec().authentication_from();
    let keys = [
        from.ca(),
        from.cert(),
        from.key(),
        from.kubeconfig(),
        from.token(),
    ];
    keys.into_iter()
        .filter(|key| key.is_present())
        .map(|key| key.name().to_owned())
        .collect()
}

impl Manager {
    fn running(&self) -> MutexGuard<'_, BTreeMap<String, ClusterTask>> {
        self.running.locked()
    }

    async fn reconcile(&self, name: &str) -> Plan {
        let Some(cluster) = self.clusters.get(None, name) else {
            self.stop_cluster(name).await;
            return Plan::default();
        };
        let shard = self.shared.config.sharding_name.as_str();
        let view = PediaCluster::view(&cluster);
        let desired_shard = view.spec().sharding_name();
        if view.status().sharding_name().unwrap_or(desired_shard) != shard {
            self.stop_cluster(name).await;
            return Plan::default();
        }
        if meta::is_deleting(&cluster) {
            self.stop_cluster(name).await;
            return match self.purge(name).await {
                Ok(()) => Plan::from_iter(Action::remove_finalizer(&PEDIA_CLUSTERS, &cluster, FINALIZER)),
                Err(error) => {
                    tracing::warn!(
                        cluster = name,
                        error = error_message(error),
                        "a deleted cluster was not purged"
                    );
                    Plan {
                        actions: Vec::new(),
                        next: Next::RequeueAfter(Duration::from_secs(5)),
                    }
                }
            };
        }
        if desired_shard != shard {
            self.stop_cluster(name).await;
            return Plan::from_iter([Action::patch_status(
                &PEDIA_CLUSTERS,
                &cluster,
                json!({"shardingName": null}),
            )]);
        }
        if let Some(add) = Action::add_finalizer(&PEDIA_CLUSTERS, &cluster, FINALIZER) {
            return Plan::from_iter([add]);
        }
        let (validation, report): (Validation, _) = match self.validate(&cluster).await {
            Ok((desired, warning)) => (Ok(warning), Some(self.ensure_running(&cluster, desired).await)),
            Err(invalid) => {
                self.stop_cluster(name).await;
                (Err(invalid), None)
            }
        };
        if let Some(ClusterTask {
            desired: (Endpoint::Kubeconfig(kubeconfig), _),
            ..
        }) = self.running().get(name)
        {
            self.shared.metrics.set_credential_expiry(name, kubeconfig);
        }
        let status = report::status(
            &cluster,
            shard,
            &validation,
            report.as_ref(),
            self.shared.env.now(),
        );
        Plan::from_iter(
            (cluster["status"] != status).then(|| Action::patch_status(&PEDIA_CLUSTERS, &cluster, status)),
        )
    }

    async fn validate(
        &self,
        cluster: &Value,
    ) -> Result<((Endpoint, Selection), String), (&'static str, String)> {
        let config = &self.shared.config;
        let invalid = |problem: String| ("InvalidConfig", format!("invalid cluster config: {problem}"));
        let spec = PediaClusterSpec::deserialize(&cluster["spec"])
            .map_err(|_| invalid("spec.syncResources is required".to_owned()))?;
        let endpoint = Endpoint::from_spec(
            &spec,
            &|name| self.secrets.get(Some(&config.namespace), name),
            config,
        )
        .map_err(invalid)?;
        if let Endpoint::Kubeconfig(kubeconfig) = &endpoint
            && self
                .running()
                .get(meta::name(cluster))
                .is_none_or(|running| !matches!(&running.desired, (current, _) if *current == endpoint))
        {
            endpoint::client(kubeconfig)
                .await
                .map_err(|error| invalid(error_message(error)))?;
        }
        let name = &spec.sync_resources_ref_name;
        let entries = |name: &str| {
            let object = self.cluster_sync_resources.get(None, name)?;
            let entries = ClusterSyncResources::view(&object).spec().sync_resources();
            Some(Vec::<SyncResources>::deserialize(entries.json()).unwrap_or_default())
        };
        let fleet_wide = entries(FLEET_RESOURCES).filter(|_| spec.managed_cluster.is_some());
        let (referenced_entries, mut warning) = match entries(name) {
            Some(referenced) => (referenced, String::new()),
            None if name.is_empty() => (Vec::new(), String::new()),
            None => (
                Vec::new(),
                format!("Warning: the ClusterSyncResources {name:?} is not found"),
            ),
        };
        if spec.sync_all_custom_resources && !config.gates.allow_sync_all_custom_resources {
            "Warning: spec.syncAllCustomResources needs the feature gate AllowSyncAllCustomResources"
                .clone_into(&mut warning);
        }
        let selection = Selection::new(
            &spec,
            &referenced_entries,
            &fleet_wide.unwrap_or_default(),
            config.gates,
        )
        .map_err(|problem| ("InvalidSyncResources", problem))?;
        Ok(((endpoint, selection), warning))
    }

    /// Starts or restarts the cluster's task, unless it already runs with the desired configuration. A restart is
    /// cheap: every resource resumes from its cursor.
    async fn ensure_running(&self, cluster: &Value, desired: (Endpoint, Selection)) -> SyncReport {
        let name = meta::name(cluster);
        if let Some(running) = self
            .running()
            .get(name)
            .filter(|running| running.desired == desired)
        {
            return running.report.borrow().clone();
        }
        let last_report = self.stop_cluster(name).await.unwrap_or_default();
        let (sender, report) = watch::channel(last_report.clone());
        let stop = self.stop.child_token();
        let (endpoint, selection) = desired.clone();
        let cluster_sync = Cluster {
            shared: self.shared.clone(),
            name: name.to_owned(),
            endpoint,
            selection,
            reporter: Reporter { sender },
            inherited_resources: report::paused_resources(&cluster["status"]),
            stop: stop.clone(),
        };
        let (mut changes, queue, key) = (
            report.clone(),
            self.queue.clone(),
            ObjectKey::from_object(cluster),
        );
        tokio::spawn(async move {
            while changes.changed().await.is_ok() {
                tokio::time::sleep(REPORT_DELAY).await;
                changes.mark_unchanged();
                queue.add(key.clone());
            }
        });
        let task = tokio::spawn(cluster_sync.run());
        self.running().insert(
            name.to_owned(),
            ClusterTask {
                desired,
                report,
                stop,
                task,
            },
        );
        last_report
    }

    /// Stops a cluster's task and waits for its last write.
    async fn stop_cluster(&self, name: &str) -> Option<SyncReport> {
        self.shared.metrics.set_credential_expiry(name, &Value::Null);
        let running = self.running().remove(name)?;
        running.stop.cancel();
        if let Err(error) = running.task.await {
            tracing::error!(cluster = name, %error, "a synchronization task panicked");
        }
        let report = running.report.borrow().clone();
        Some(report)
    }

    async fn purge(&self, name: &str) -> Result<(), catalog::Error> {
        for (stream, _) in self.shared.catalog.streams(Some(name)).await? {
            self.shared.catalog.remove_stream(&stream).await?;
        }
        Ok(())
    }

    async fn read_cursors(&self) {
        loop {
            tokio::time::sleep(self.shared.config.health_period).await;
            match self.shared.catalog.streams(None).await {
                Ok(stored) => self
                    .shared
                    .cursors
                    .send_modify(|cursors| *cursors = BTreeMap::from_iter(stored)),
                Err(error) => {
                    tracing::debug!(error = error_message(error), "the stored cursors cannot be read")
                }
            }
        }
    }

    async fn run_maintenance(&self) {
        self.clusters.ready().await;
        let mut samples = journal::Samples::default();
        for round in 0_u64..=u64::MAX {
            let mut result = self.compact(&mut samples).await;
            if result.is_ok() && round.is_multiple_of(10) {
                result = self.purge_orphans().await;
            }
            if let Err(error) = result.and(self.trim_history().await) {
                tracing::warn!(
                    error = error_message(error),
                    "the search database was not cleaned up"
                );
            }
            tokio::time::sleep(MAINTENANCE_PERIOD).await;
        }
    }

    async fn compact(&self, samples: &mut journal::Samples) -> Result<(), catalog::Error> {
        let (catalog, config) = (&self.shared.catalog, &self.shared.config);
        let newest = *catalog.journal_range().await?.end();
        catalog
            .compact(samples.length(config, newest, tokio::time::Instant::now()))
            .await
    }

    async fn trim_history(&self) -> Result<(), catalog::Error> {
        let (retention, now) = (self.shared.config.history, self.shared.env.now());
        while self.shared.catalog.trim_history(retention, now).await? {}
        Ok(())
    }

    /// Purges clusters whose finalizer was removed by hand.
    async fn purge_orphans(&self) -> Result<(), catalog::Error> {
        let stored = self.shared.catalog.streams(None).await?;
        let names: BTreeSet<String> = stored.into_iter().map(|(stream, _)| stream.cluster).collect();
        for name in names
            .iter()
            .filter(|name| self.clusters.get(None, name).is_none())
        {
            if matches!(
                self.shared.host.get_opt(&PEDIA_CLUSTERS, None, name).await,
                Ok(None)
            ) {
                self.purge(name).await?;
            }
        }
        Ok(())
    }
}

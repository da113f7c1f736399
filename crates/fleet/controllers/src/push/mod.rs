//! Pushes Descriptions from the hub to members. This covers clusters whose sync mode makes the hub apply, and clusters
//! whose agent applies but leaves pruning to the hub.
//!
//! Each such cluster gets a [`deployer::Deployer`] and a [`helm::Releases`], the same ones that agents run. They
//! connect with the credential that the agent published, through the hub's proxy or directly ([`route`]). A new
//! credential replaces the client immediately.

mod errors;
pub mod route;

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ::deployer::contents::Store;
use ::deployer::{Contents, Deployer, DeployerConfig, Metrics, Mode, demand};
use clock::MutexExt as _;
use distribution::sync;
use fleet_api::{apps, clusters, kubernetes, names};
use k8s_client::controller::Controller;
use k8s_client::{Cache, CacheOptions, Changes, ObjectKey, ReadLimits};
use runtime::{CancellationToken, Chain};
use sealing::KeyRing;
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::errors::DeliveryErrors;
use self::route::{ConnectionSettings, Route};
use crate::helm_charts::rendered_from;
use crate::shared::Shared;

/// The number of one cluster's Descriptions that are reconciled concurrently.
const WORKERS: usize = 2;
/// How long reconciles in progress may take after pushing to a cluster stops or its route changes.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(4);
/// Limits on reads from a member, which may be hostile and must not starve the others of memory.
const READ_LIMITS: ReadLimits = ReadLimits {
    response_bytes: 16 << 20,
    total_bytes: 128 << 20,
    page_size: 50,
};

/// Pushes until `stop` is cancelled, then finishes the reconciles in progress.
pub(crate) async fn run(
    shared: &Arc<Shared>,
    config: &crate::Config,
    keys: &Arc<KeyRing>,
    stop: &CancellationToken,
) {
    let members = shared.cache(&clusters::MANAGED_CLUSTERS);
    let errors = Arc::new(DeliveryErrors::new(shared));
    let pusher = Mutex::new(Pusher {
        shared: Arc::clone(shared),
        errors: Arc::clone(&errors),
        metrics: config.metrics.clone(),
        payloads: Arc::new(Store::new(shared.client.clone(), std::convert::identity)),
        keys: Arc::clone(keys),
        demand: Arc::new(demand::Reader::new(
            shared.client.clone(),
            &config.reserved_namespace,
        )),
        active: BTreeMap::new(),
        tasks: JoinSet::new(),
    });
    let sync = |key: &ObjectKey| pusher.locked().sync(key);
    Controller::for_queue(&errors.queue, WORKERS)
        .workers_first()
        .on_change(members, |change| {
            let deployer = |cluster| Option::map(cluster, sync::deployer_of);
            if deployer(change.old.as_deref()) != deployer(change.new.as_deref()) {
                errors.enqueue_namespace(&change.key.namespace);
            }
            sync(&change.key);
        })
        .on_change(shared.cache(&kubernetes::NAMESPACES), |change| {
            for cluster in members.list_namespace(&change.key.name) {
                sync(&ObjectKey::from_object(&cluster));
            }
        })
        .reconciles(shared.cache(&apps::DESCRIPTIONS))
        .serve(stop, |key| errors.reconcile(key))
        .await;
    let pusher = pusher
        .into_inner()
        .unwrap_or_else(std::sync::PoisonError::into_inner);
    pusher.stop().await;
}

/// Manages the push tasks of all clusters.
struct Pusher {
    shared: Arc<Shared>,
    errors: Arc<DeliveryErrors>,
    metrics: Metrics,
    /// Shared by all clusters, so that each payload is in memory once.
    payloads: Arc<Store>,
    keys: Arc<KeyRing>,
    /// Shared by all clusters, so that they share list requests.
    demand: Arc<demand::Reader>,
    /// By ManagedCluster.
    active: BTreeMap<ObjectKey, PushTask>,
    tasks: JoinSet<()>,
}

/// The task that pushes to one cluster.
struct PushTask {
    settings: ConnectionSettings,
    mode: Mode,
    stop: CancellationToken,
    /// Cancelled when the task has ended.
    done: CancellationToken,
}

impl Pusher {
    /// Starts or stops pushing to a cluster, or restarts it when its connection settings or mode change.
    fn sync(&mut self, key: &ObjectKey) {
        let ObjectKey { namespace, name } = key;
        let cluster = self.shared.cache(&clusters::MANAGED_CLUSTERS).get_key(key);
        let namespace_object = self.shared.cache(&kubernetes::NAMESPACES).get(None, namespace);
        let found = cluster.and_then(|cluster| {
            let mode = push_mode(&cluster)?;
            Some(
                ConnectionSettings::from_cluster(&cluster, namespace_object.as_deref())
                    .map(|settings| (settings, mode)),
            )
        });
        let error = found.as_ref().and_then(|found| found.as_ref().err());
        if let Some(error) = error {
            self.errors.set(namespace, Some(error.to_string()));
        }
        let desired = found.and_then(Result::ok);
        let current = self.active.get(key).map(|task| (&task.settings, task.mode));
        if current == desired.as_ref().map(|(settings, mode)| (settings, *mode)) {
            return;
        }
        // The previous task finishes its work in the background.
        let previous = self.active.remove(key);
        if let Some(previous) = &previous {
            previous.stop.cancel();
        }
        tracing::info!(%namespace, %name, way = ?desired, "push responsibility changed");
        if let Some((settings, mode)) = desired {
            let task = self.start(namespace.clone(), settings, mode, previous);
            self.active.insert(key.clone(), task);
        }
    }

    fn start(
        &mut self,
        namespace: String,
        settings: ConnectionSettings,
        mode: Mode,
        previous: Option<PushTask>,
    ) -> PushTask {
        while self.tasks.try_join_next().is_some() {}
        let (stop, done) = (CancellationToken::new(), CancellationToken::new());
        let task = PushTask {
            settings: settings.clone(),
            mode,
            stop: stop.clone(),
            done: done.clone(),
        };
        let (shared, metrics) = (Arc::clone(&self.shared), self.metrics.clone());
        let errors = Arc::clone(&self.errors);
        let contents = Contents::new(self.payloads.clone(), Arc::clone(&self.keys));
        let demand = Arc::clone(&self.demand);
        self.tasks.spawn(async move {
            let _done = done.drop_guard();
            if let Some(previous) = previous {
                previous.done.cancelled().await;
            }
            let member = Member {
                shared: &shared,
                errors: &errors,
                namespace: &namespace,
                settings: &settings,
                contents: &contents,
                demand: &demand,
            };
            push(&member, mode, &metrics, &stop).await;
        });
        task
    }

    async fn stop(mut self) {
        for task in self.active.values() {
            task.stop.cancel();
        }
        while self.tasks.join_next().await.is_some() {}
    }
}

/// Returns the mode in which the hub deploys to a cluster, if it does.
fn push_mode(cluster: &Value) -> Option<Mode> {
    match sync::deployer_of(cluster) {
        sync::Deployer::Hub => Some(Mode::Deploy),
        sync::Deployer::Agent => sync::hub_prunes(cluster).then_some(Mode::Prune),
        sync::Deployer::Blocked(_) => None,
    }
}

/// What a push task needs for one member.
struct Member<'a> {
    shared: &'a Arc<Shared>,
    errors: &'a DeliveryErrors,
    namespace: &'a str,
    settings: &'a ConnectionSettings,
    contents: &'a Contents,
    demand: &'a Arc<demand::Reader>,
}

/// Runs the deployers for one cluster namespace until `stop`.
async fn push(member: &Member<'_>, mode: Mode, metrics: &Metrics, stop: &CancellationToken) {
    let Member {
        shared,
        namespace,
        settings,
        contents,
        demand,
        errors: _,
    } = *member;
    let options = CacheOptions {
        field_selector: format!("metadata.name={}", names::CHILD_DEPLOYER_SECRET),
        ..CacheOptions::namespace(namespace)
    };
    let secret = Cache::start(shared.client.clone(), kubernetes::SECRETS, options);
    let mut changes = secret.subscribe();
    while !stop.is_cancelled() {
        let (route, client) = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            connected = connect(member, &secret, &mut changes) => connected,
        };
        let session = stop.child_token();
        let deployer = Arc::new(Deployer::new(DeployerConfig {
            hub: shared.client.clone(),
            member: client.clone(),
            namespace: namespace.to_owned(),
            contents: contents.clone(),
            demand: demand.clone(),
            uninstall: shared.helm.uninstaller(&client, &shared.env, &session),
            mode: watch::channel(Some(mode)).1,
            cluster: None,
            metered: watch::channel(false).1,
            recovery: true,
            resync_period: deployer::RESYNC_PERIOD,
            workers: WORKERS,
            component: names::CONTROLLERS,
            metrics: metrics.clone(),
            env: shared.env.clone(),
        }));
        let approver = Arc::clone(shared);
        let releases = helm::Releases {
            helm: shared.helm.clone(),
            hub: shared.client.clone(),
            member: client,
            namespace: namespace.to_owned(),
            descriptions: deployer.descriptions(),
            deployer: Arc::clone(&deployer),
            approval: Some(Arc::new(move |release| {
                rendered_from(&approver, release).is_some()
            })),
            component: names::CONTROLLERS,
            env: shared.env.clone(),
        };
        let chart_mode = watch::channel((mode == Mode::Deploy).then_some(helm::Mode::Deploy)).1;
        let deploying = async {
            tokio::join!(
                deployer.run(session.clone()),
                releases.run(chart_mode, session.clone())
            );
        };
        let mut running = pin!(run_with_grace(&session, namespace, deploying));
        let route_changed = async {
            while find_route(settings, &secret) == Ok(route.clone()) {
                changes.next().await;
            }
        };
        tokio::select! {
            biased;
            () = &mut running => {}
            () = route_changed => {
                session.cancel();
                running.await;
            }
        }
    }
}

/// Runs a future, and gives it a limited time to finish once `stop` is cancelled, so that a hung member blocks nothing.
async fn run_with_grace(stop: &CancellationToken, namespace: &str, running: impl Future<Output = ()>) {
    let mut running = pin!(running);
    tokio::select! {
        biased;
        () = &mut running => return,
        () = stop.cancelled() => {}
    }
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, running).await.is_err() {
        tracing::warn!(
            namespace,
            "stopped while applying a Description; the next deployer resumes it"
        );
    }
}

fn find_route(settings: &ConnectionSettings, secret: &Cache) -> Result<Route, route::RouteError> {
    Route::new(settings, secret.list().first().map(|it| &**it))
}

/// Waits for a usable credential and returns a client for the member.
async fn connect(member: &Member<'_>, secret: &Cache, changes: &mut Changes) -> (Route, k8s_client::Client) {
    let Member {
        shared,
        errors,
        namespace,
        settings,
        contents: _,
        demand: _,
    } = *member;
    secret.ready().await;
    loop {
        let error = match find_route(settings, secret) {
            Ok(route) => match route.client(&shared.client) {
                Ok(client) => {
                    errors.set(namespace, None);
                    let client = client
                        .with_user_agent(names::CONTROLLERS)
                        .with_read_limits(READ_LIMITS);
                    let client = match settings.rate {
                        Some(rate) => client.with_rate_limit(rate),
                        None => client,
                    };
                    return (route, client);
                }
                Err(error) => format!(
                    "the credential that its agent published is invalid: {}",
                    Chain(&error)
                ),
            },
            Err(error) => error.to_string(),
        };
        tracing::warn!(namespace, error = %error, "cannot reach the member cluster from the hub");
        errors.set(namespace, Some(error));
        changes.next().await;
    }
}

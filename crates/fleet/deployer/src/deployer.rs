//! The Description controller: applies, prunes and removes objects, and reports their status.

mod confirm;
mod conflicts;
mod deploy;
mod job_records;
mod lost;
mod observe;
mod orphans;
mod parking;
mod pause;
mod pre_pull;
mod remove;
mod report;
mod retention;
mod roots;
mod runs;
mod sequence;
mod turns;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use clock::{Env, MutexExt as _};
use fleet_api::apps::Description;
use fleet_api::pause::in_effect;
use fleet_api::{annotations, apps, finalizers, teams};
use futures::future::BoxFuture;
use helm_plan::spec::Target;
use k8s_client::controller::{Controller, Index};
use k8s_client::{
    Cache, CancellationToken, Change, Client, Mapper, ObjectKey, Outcome, Patch, Queue, QueueOptions,
    Recorder,
};
use machinery::meta;
use runtime::Chain;
use serde_json::{Value, json};
use tokio::sync::{Notify, broadcast, watch};

use self::orphans::Orphans;
use self::parking::Parking;
use self::report::Reported;
use crate::apply::Applier;
use crate::contents::Contents;
use crate::demand;
use crate::drift::Record;
use crate::metrics::Metrics;
use crate::namespaces::{self, Contribution, Definition};
use crate::plan::{self, ObjectId};
use crate::predecessor::PredecessorWatch;
use crate::schedule::Turn;
use crate::watches::Watches;

/// The interval between checks of objects that are being deleted.
const REMOVAL_PERIOD: Duration = Duration::from_secs(2);
/// The polling interval for objects whose kind cannot be watched, or whose watch events go to another Description.
const POLL_PERIOD: Duration = Duration::from_mins(1);
/// The usual [`DeployerConfig::resync_period`], and the longest backoff.
pub const RESYNC_PERIOD: Duration = Duration::from_mins(30);

/// The deployer's responsibility for its Descriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Applies and removes objects, and reports their status.
    Deploy,
    /// Only reports status. Another deployer applies and removes objects.
    Observe,
    /// No deployer applies. Reports status and finalizes deleted Descriptions.
    Finalize,
    /// Only prunes objects that a Description no longer lists. Another deployer does everything else.
    Prune,
}

/// Runs `helm uninstall` in the member, as a ServiceAccount if one is given.
pub type Uninstall =
    Arc<dyn Fn(Target, Option<String>) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// The dependencies and settings of a [`Deployer`].
pub struct DeployerConfig {
    /// The client for the hub, which holds the Descriptions.
    pub hub: Client,
    /// The client for the member cluster that receives the objects.
    pub member: Client,
    /// The member's cluster namespace on the hub.
    pub namespace: String,
    /// Resolves referenced and sealed entries.
    pub contents: Contents,
    /// Consulted before anything is deleted.
    pub demand: Arc<dyn demand::Source>,
    /// Uninstalls releases whose HelmRelease no longer exists.
    pub uninstall: Uninstall,
    /// The current mode. The deployer is idle while it is `None`.
    pub mode: watch::Receiver<Option<Mode>>,
    /// The member's ManagedCluster, if the caller watches it anyway.
    pub cluster: Option<Cache>,
    /// Whether the link to the hub is metered.
    pub metered: watch::Receiver<bool>,
    /// Whether to watch applied objects, so that drift is repaired and status is reported immediately.
    pub recovery: bool,
    /// The interval between full resyncs of a Description, regardless of watch events.
    pub resync_period: Duration,
    /// The number of Descriptions reconciled concurrently.
    pub workers: usize,
    /// The source component of recorded events.
    pub component: &'static str,
    pub metrics: Metrics,
    /// The clock and the random number source.
    pub env: Env,
}

/// The per-object state of each Description, kept between passes.
type Records = BTreeMap<ObjectKey, BTreeMap<ObjectId, Record>>;

/// Applies the Descriptions of one member.
pub struct Deployer {
    config: DeployerConfig,
    descriptions: Cache,
    pub(crate) applier: Applier,
    recorder: Recorder,
    queue: Queue<ObjectKey>,
    /// The last result recorded as an event for each Description, to avoid duplicate events.
    last_event: Mutex<BTreeMap<ObjectKey, String>>,
    /// The `manifestStatuses` last written to each Description.
    reported: Mutex<BTreeMap<ObjectKey, Reported>>,
    records: Mutex<Records>,
    /// The last turn that each Description with an order has begun.
    turns: Mutex<BTreeMap<ObjectKey, (turns::Attempt, Turn)>>,
    /// What was last written to the member for each Description that has Jobs.
    job_records: Mutex<BTreeMap<ObjectKey, crate::job_record::JobRecord>>,
    orphans: Orphans,
    parking: Parking,
    /// Wakes the task that pulls images in advance.
    pre_pulls: Notify,
    predecessor: PredecessorWatch,
    /// The UIDs and generations of the Descriptions that found what Argo CD had synced. Applying them erases the evidence.
    takeovers: Mutex<std::collections::BTreeSet<(String, i64)>>,
    /// The state of each Helm Description when the objects of its releases were last given its retention period.
    stamped: Mutex<BTreeMap<ObjectKey, u64>>,
    /// By the name of each Namespace.
    namespaces: Index<String, Arc<Contribution>>,
    /// When each Description's removals started waiting for the scheduler.
    waiting_since: Mutex<BTreeMap<ObjectKey, tokio::time::Instant>>,
    /// See [`Self::new_holders`].
    holders: broadcast::Sender<ObjectId>,
}

impl std::fmt::Debug for Deployer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Deployer")
            .field("namespace", &self.config.namespace)
            .finish_non_exhaustive()
    }
}

impl Deployer {
    /// Creates a deployer and starts its Description informer on the current runtime. Call [`Self::run`] to reconcile.
    pub fn new(config: DeployerConfig) -> Self {
        let queue = Queue::new(QueueOptions {
            base: Duration::from_millis(500),
            max: Duration::from_mins(1),
        })
        // A large root must not delay the other applications.
        .with_groups(|key: &ObjectKey| {
            fleet_api::roots::root_in(&key.name)
                .unwrap_or_default()
                .to_owned()
        });
        let options = k8s_client::CacheOptions {
            project: |mut it| {
                meta::ensure_metadata(&mut it).remove("managedFields");
                it
            },
            pack_from: Some(0),
            ..k8s_client::CacheOptions::namespace(config.namespace.clone())
        };
        let descriptions = Cache::start(config.hub.clone(), apps::DESCRIPTIONS, options);
        Self {
            namespaces: Index::with_values(&descriptions, namespaces::names, Contribution::new),
            descriptions,
            applier: Applier {
                member: config.member.clone(),
                mapper: Mapper::new(config.member.clone()),
                watches: Watches::new(config.member.clone(), queue.clone()),
                metrics: config.metrics.clone(),
                env: config.env.clone(),
            },
            recorder: Recorder::start(config.hub.clone(), config.env.clone(), config.component),
            queue,
            last_event: Mutex::default(),
            reported: Mutex::default(),
            records: Mutex::default(),
            turns: Mutex::default(),
            job_records: Mutex::default(),
            orphans: Orphans::default(),
            parking: Parking::default(),
            pre_pulls: Notify::new(),
            predecessor: PredecessorWatch::default(),
            takeovers: Mutex::default(),
            stamped: Mutex::default(),
            waiting_since: Mutex::default(),
            holders: broadcast::Sender::new(64),
            config,
        }
    }

    /// Returns the cache of the member's Descriptions, which the Helm deployer shares.
    pub fn descriptions(&self) -> Cache {
        self.descriptions.clone()
    }

    /// Returns the releases that get an object from a manifest, and must restore its content. `None` stands for several.
    pub fn new_holders(&self) -> impl futures::Stream<Item = Option<ObjectId>> + use<> {
        futures::stream::unfold(self.holders.subscribe(), |mut holders| async {
            let next = holders.recv().await;
            (next != Err(broadcast::error::RecvError::Closed)).then(|| (next.ok(), holders))
        })
    }

    /// Returns the cached Descriptions, in the plain form as far as their indexes are known.
    pub(crate) fn expanded_descriptions(&self) -> Vec<Arc<Value>> {
        let stored = self.descriptions.list().into_iter();
        stored.map(|it| self.config.contents.expand_held(it)).collect()
    }

    /// Returns the resolver of sealed entries, which the Helm deployer shares.
    pub fn contents(&self) -> &Contents {
        &self.config.contents
    }

    /// Runs until `shutdown`, then finishes the reconciles in progress.
    pub fn run(&self, shutdown: CancellationToken) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            Controller::for_queue(&self.queue, self.config.workers)
                .workers_first()
                .waits_for(&self.descriptions)
                .on_change(&self.descriptions, |change| self.on_description(change))
                .with_background_task(self.watch_mode())
                .with_background_task(self.run_orphan_scans())
                .with_background_task(self.report_retained())
                .with_background_task(self.run_pre_pulls())
                .with_background_task(self.predecessor.on_change(|| self.requeue_successors()))
                .serve(&shutdown, |key| self.reconcile(key))
                .await;
        })
    }

    fn on_description(&self, change: &Change) {
        self.namespaces.catch_up();
        self.orphans.on_change(change);
        if self.mode() == Some(Mode::Prune) {
            self.orphans.record_dropped(change);
        }
        let (old, new) = (change.old.as_deref(), change.new.as_deref());
        let is_helm = Description::view(change.object()).is_helm();
        let [before, after] = [old, new].map(|it| {
            let it = it?;
            Some((
                meta::annotation(it, fleet_api::pre_pull::REQUEST)?,
                in_effect(it),
                meta::is_deleting(it),
            ))
        });
        if before != after {
            self.pre_pulls.notify_one();
        }
        if old.is_some() && is_helm || old.map(plan::recorded) != new.map(plan::recorded) {
            self.requeue_waiting(&change.key);
        }
        // A step may be waiting for a release.
        if is_helm
            && fleet_api::run::is_ordered(change.object())
            && let Some(generic) = self.sibling(change.object())
        {
            self.queue.add(ObjectKey::from_object(&generic));
        }
        // A Team's Descriptions fail until its namespaces and RoleBindings exist.
        if let Some(team) = new
            .filter(|it| Description::view(it).is_success())
            .and_then(teams::set_up_by)
        {
            for description in self
                .descriptions
                .list()
                .iter()
                .filter(|it| teams::of(it) == Some(team))
            {
                self.queue.add(ObjectKey::from_object(description));
            }
        }
        let [before, after] =
            [old, new].map(|it| it.map(|it| (meta::annotation(it, annotations::SYNC), in_effect(it))));
        if before != after
            && let Some(records) = self.records().get_mut(&change.key)
        {
            records.values_mut().for_each(Record::forget_conflict);
        }
        if plan::needs_reconcile(old, new) {
            self.requeue_namespace_users(old, new);
            self.wake_parked();
        }
        // What was applied may use an object that stays.
        let progress = |it: &Value| {
            (
                Description::view(it).is_observed(),
                Description::view(it).is_success(),
            )
        };
        if old.map(progress) != new.map(progress) {
            self.parking.recheck(self.config.env.now());
            self.orphans
                .keys()
                .into_iter()
                .for_each(|key| self.queue.add(key));
        }
        if self.needs_stamps(&change.key, old, new) {
            self.queue.add(change.key.clone());
        }
        if before != after || plan::needs_reconcile(old, new) {
            self.queue.add(change.key.clone());
        } else if let Some(delay) = new.and_then(|new| self.delay_if_overwritten(&change.key, new)) {
            self.queue.add_after(change.key.clone(), delay);
        }
    }

    /// Requeues the Descriptions whose Namespace is merged with one that has changed.
    fn requeue_namespace_users(&self, old: Option<&Value>, new: Option<&Value>) {
        let [old, new] = [old, new].map(|it| it.map(namespaces::defined_by).unwrap_or_default());
        for object in old
            .iter()
            .chain(&new)
            .filter(|it| !(old.contains(it) && new.contains(it)))
        {
            for (key, _) in self
                .definitions(meta::name(object))
                .into_iter()
                .filter(|it| it.1 != *object)
            {
                self.queue.add(key);
            }
        }
    }

    fn definitions(&self, namespace: &str) -> Vec<Definition> {
        namespaces::definitions(self.namespaces.find(&namespace.to_owned()), namespace)
    }

    /// Requeues all Descriptions when the mode changes. If the sender is dropped, the last mode stays in effect.
    async fn watch_mode(&self) {
        // Descriptions queued before the first mode was set were skipped.
        let (mut modes, mut mode) = (self.config.mode.clone(), None);
        while modes.changed().await.is_ok() {
            let current = self.mode();
            if current != mode {
                tracing::info!(namespace = %self.config.namespace, duty = ?current, "deployer mode changed");
                mode = current;
                for key in self.descriptions.keys() {
                    self.queue.add(key);
                }
                self.orphans.request_scan();
                self.pre_pulls.notify_one();
            }
        }
    }

    fn mode(&self) -> Option<Mode> {
        *self.config.mode.borrow()
    }

    /// Boxed because the compiler cannot prove that a future borrowed through a closure is `Send`.
    fn reconcile(&self, key: ObjectKey) -> BoxFuture<'_, Outcome> {
        Box::pin(self.reconcile_inner(key))
    }

    async fn reconcile_inner(&self, key: ObjectKey) -> Outcome {
        // The key is requeued once the mode is known.
        let Some(mode) = self.mode() else {
            return Outcome::Done;
        };
        self.orphans.begin(&key);
        let (mut description, mut unreadable) = (self.descriptions.get_key(&key), None);
        if let Some(description) = &mut description {
            // A removal finds the objects in the status and in the member.
            unreadable = self
                .config
                .contents
                .expand(description)
                .await
                .err()
                .filter(|_| !meta::is_deleting(description));
        }
        let result = match description {
            None => self.prune(&key, mode).await,
            Some(description) if let Some(problem) = unreadable => {
                if mode != Mode::Deploy || in_effect(&description).is_some() {
                    return Outcome::Retry;
                }
                Box::pin(self.report_hold(&key, &description, problem))
                    .await
                    .map(|()| Outcome::Retry)
            }
            Some(description) if mode != Mode::Observe && in_effect(&description).is_some() => {
                Box::pin(self.confirm_pause(&key, &description, mode)).await
            }
            Some(description)
                if Description::view(&description).spec().deployer()
                    != fleet_api::apps::Deployer::Generic =>
            {
                self.prune_releases(&key, &description, mode).await
            }
            Some(description) => match (mode, meta::is_deleting(&description)) {
                (Mode::Deploy, false) => match self.predecessor_hold(&description).await {
                    Some(message) => {
                        let held = self.report_hold(
                            &key,
                            &description,
                            crate::problem::Problem::PredecessorRunning(message),
                        );
                        Box::pin(held).await.map(|()| Outcome::After(POLL_PERIOD))
                    }
                    None => self.deploy(&key, &description).await,
                },
                (Mode::Deploy | Mode::Finalize, true) => self.remove(&key, &description).await,
                (Mode::Observe | Mode::Finalize, false) => self.observe(&key, &description).await,
                (Mode::Prune, false) => self.prune_only(&key, &description).await,
                (Mode::Observe | Mode::Prune, true) => Ok(Outcome::Done),
            },
        };
        self.unpark_forgotten();
        result.unwrap_or_else(|error| {
            tracing::warn!(namespace = key.namespace, name = key.name, error = %Chain(&error), "cannot reconcile the Description");
            Outcome::Retry
        })
    }

    fn records(&self) -> MutexGuard<'_, Records> {
        self.records.locked()
    }

    /// Returns whether the member has a Description with this key.
    fn description_exists(&self, key: &ObjectKey) -> bool {
        key.namespace == self.config.namespace && self.descriptions.get_key(key).is_some()
    }

    async fn set_finalizer(
        &self,
        key: &ObjectKey,
        description: &Value,
        present: bool,
    ) -> Result<(), k8s_client::Error> {
        let mut list: Vec<&str> = meta::finalizers(description)
            .filter(|finalizer| *finalizer != finalizers::APP)
            .collect();
        if present {
            list.push(finalizers::APP);
        }
        let patch = json!({"metadata": {
            "finalizers": list,
            "resourceVersion": meta::resource_version(description),
        }});
        let result = self
            .config
            .hub
            .patch(
                &apps::DESCRIPTIONS,
                key.namespace(),
                &key.name,
                None,
                Patch::Merge,
                &patch,
            )
            .await;
        match result {
            Ok(_) => Ok(()),
            Err(error) if error.is_not_found() => Ok(()),
            Err(error) => Err(error),
        }
    }
}

//! The controller's informers and queue, and what its reconciles share.

mod builds;
mod handlers;
pub(crate) mod repositories;
pub(crate) mod roots;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use application::source::{Application, ObjectLocks};
use clock::MutexExt as _;
use fleet_api::drops::Changes;
use fleet_api::overrides::OVERRIDES;
use fleet_api::rollouts::{ROLLOUTS, Rollout};
use fleet_api::sources::{self, SOURCES, Source};
use fleet_api::teams::{self, Owner, Tenancy};
use fleet_api::{apps, kubernetes};
use fleet_client::Hub;
use fleet_client::informers::{Cached, Informers};
use futures::future::{BoxFuture, FutureExt as _, join, ready};
use k8s_client::controller::{Context, Controller, Index};
use k8s_client::{Cache, CacheOptions, ObjectKey, Outcome, Queue, QueueOptions};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;
use tokio::sync::Semaphore;

use self::builds::BuildCache;
pub(crate) use self::handlers::STATUS_DELAY;
use self::handlers::Signals;
use self::repositories::SharedRepository;
use crate::backend::Backend;
use crate::build::Settings;
use crate::fetch::github;
use crate::fetch::repository::RemoteKey;
use crate::plan::siblings::{SourceInfo, repository_of};
use crate::plan::status::{Reason, Unsynced};
use crate::reconcile::State;
use crate::report::Reporter;
use crate::{Keys, LocalRepositories, Sources, remotes};

const WORKERS: usize = 32;
const CONCURRENT_BUILDS: usize = 4;

/// An item of the queue. Each names a Source.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Job {
    Reconcile(ObjectKey),
    /// A timer that queues a reconcile with low priority.
    Resync(ObjectKey),
    /// A timer that queues a reconcile once the edits of the Source's application have paused.
    Debounce(ObjectKey),
    /// Reports an unhealthy application, if the reconcile has not got to that.
    RevokeReady(ObjectKey),
}

impl Job {
    /// Sources take turns in the queue. A root and its applications, whose names start with `ROOT.`, count as one.
    fn group(&self) -> String {
        let (Self::Reconcile(key) | Self::Resync(key) | Self::Debounce(key) | Self::RevokeReady(key)) = self;
        format!(
            "{}/{}",
            key.namespace,
            fleet_api::roots::root_in(&key.name).unwrap_or(&key.name)
        )
    }
}

/// What Sources are looked up by.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SourceKey {
    Repository(String),
    DependsOn(ObjectKey),
    /// Its variants or applications depend on its clusters.
    ReadsClusters,
    /// It is an application of this root.
    Root(ObjectKey),
}

pub(crate) fn dependencies(source: &Value) -> impl Iterator<Item = ObjectKey> {
    Source::view(source).spec().depends_on().iter().map(|it| {
        let (namespace, name) = it.split_once('/').unwrap_or((meta::namespace(source), it));
        ObjectKey::new(namespace, name)
    })
}

pub(crate) fn key_of(source: &SourceInfo) -> ObjectKey {
    ObjectKey::new(&*source.namespace, &*source.name)
}

pub(crate) fn subscription_of(rollout: &Value) -> ObjectKey {
    ObjectKey::new(
        meta::namespace(rollout),
        Rollout::view(rollout).spec().subscription(),
    )
}

pub(crate) struct Reconciler {
    pub(crate) context: Context,
    pub(crate) local: LocalRepositories,
    cloud_identity: Option<Keys>,
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) queue: Queue<Job>,
    pub(crate) report_queue: Queue<ObjectKey>,

    pub(crate) sources: Cache,
    pub(crate) source_index: Index<SourceKey, Arc<SourceInfo>>,
    /// A Source's Subscription has the Source's name.
    pub(crate) subscriptions: Cache,
    /// The Subscriptions, by the commits of their [`Changes`].
    pub(crate) changes: Index<String, ()>,
    /// The Sources whose drops wait.
    pub(crate) droppers: Mutex<BTreeSet<ObjectKey>>,
    /// By their Subscription.
    pub(crate) rollouts: Index<ObjectKey>,
    pub(crate) teams: Cache,
    team_namespaces: Cache,
    /// Computed from those two, until one changes.
    tenancy: Mutex<Option<Tenancy>>,
    clusters: Cache,
    /// What applies read instead of the API server.
    informers: Arc<Informers>,

    pub(crate) states: Mutex<BTreeMap<ObjectKey, State>>,
    pub(crate) signals: Mutex<BTreeMap<ObjectKey, Signals>>,
    repositories: Mutex<BTreeMap<RemoteKey, Weak<SharedRepository>>>,
    pub(crate) github: github::Tokens,
    pub(crate) builds: BuildCache,
    /// What each root has last given its applications.
    pub(crate) roots: Mutex<BTreeMap<ObjectKey, Arc<roots::Published>>>,
    pub(crate) remotes: Arc<remotes::Cache>,
    build_permits: Semaphore,
    pub(crate) locks: ObjectLocks,
}

/// Runs the controller until its context stops. `informer` returns the informers of the other controllers.
pub(crate) fn run(
    context: &Context,
    informer: &dyn Fn(&ApiResource) -> Cache,
    config: &Sources,
) -> BoxFuture<'static, ()> {
    let reconciler = Reconciler::new(context, informer, config);
    let [rollouts, manifests, charts, overrides] =
        [&ROLLOUTS, &apps::MANIFESTS, &apps::HELM_CHARTS, &OVERRIDES].map(informer);
    let console_url = config.console_url.clone();
    Box::pin(async move {
        let work = |job| match job {
            Job::Reconcile(key) => reconciler.reconcile(key).boxed(),
            Job::Debounce(key) => ready(reconciler.debounce(key)).boxed(),
            Job::RevokeReady(key) => reconciler.revoke_ready(key).boxed(),
            Job::Resync(key) => {
                reconciler.queue.add_to_backlog(Job::Reconcile(key));
                ready(Outcome::Done).boxed()
            }
        };
        let delivery = Controller::for_queue(&reconciler.queue, WORKERS)
            .on_change(&reconciler.sources, |it| reconciler.on_source(it))
            .on_change(&reconciler.teams, |it| reconciler.on_team(it))
            .on_change(&reconciler.team_namespaces, |_| {
                *reconciler.tenancy.locked() = None
            })
            .on_change(&reconciler.subscriptions, |it| reconciler.on_subscription(it))
            .on_change(&reconciler.clusters, |it| reconciler.on_cluster(it))
            .on_change(&rollouts, |it| reconciler.on_rollout(it))
            .on_change(&manifests, |it| reconciler.on_template(it))
            .on_change(&charts, |it| reconciler.on_template(it))
            .on_change(&overrides, |it| reconciler.on_override(it))
            .serve(reconciler.context.stop(), work);
        join(
            delivery,
            Reporter::run(&reconciler, &rollouts, console_url).boxed(),
        )
        .await;
    })
}

impl Reconciler {
    fn new(context: &Context, informer: &dyn Fn(&ApiResource) -> Cache, config: &Sources) -> Self {
        let project = |mut source: Value| {
            meta::ensure_metadata(&mut source).remove("managedFields");
            source
        };
        let sources = context.informer(
            SOURCES,
            CacheOptions {
                project,
                pack_from: Some(0),
                ..CacheOptions::default()
            },
        );
        let keys = |source: &Value| {
            let repository = SourceKey::Repository(repository_of(source).to_owned());
            dependencies(source)
                .map(SourceKey::DependsOn)
                .chain([repository])
                .chain(roots::root_of(source).map(SourceKey::Root))
                .chain(
                    (Settings::of(source).charts_as_objects || Source::view(source).is_root())
                        .then_some(SourceKey::ReadsClusters),
                )
                .collect()
        };
        let retries = QueueOptions {
            base: Duration::from_millis(100),
            max: Duration::from_secs(300),
        };
        Self {
            context: context.clone(),
            local: config.local.clone(),
            cloud_identity: config.cloud_identity.clone(),
            backend: Arc::clone(&config.backend),
            queue: context.queue("source", retries).with_groups(Job::group),
            report_queue: context.queue("source-report", retries),
            source_index: Index::with_values(&sources, keys, |it| Arc::new(SourceInfo::new(it))),
            informers: Arc::new(Informers::new(sources.clone(), informer)),
            sources,
            subscriptions: informer(&apps::SUBSCRIPTIONS),
            changes: Index::with_values(
                &informer(&apps::SUBSCRIPTIONS),
                |it| Changes::of(it).unwrap_or_default().commits,
                |_| (),
            ),
            droppers: Mutex::default(),
            rollouts: Index::new(&informer(&ROLLOUTS), |it| vec![subscription_of(it)]),
            teams: informer(&teams::TEAMS),
            team_namespaces: context.informer(kubernetes::NAMESPACES, CacheOptions::labels(teams::LABEL)),
            tenancy: Mutex::default(),
            clusters: informer(&fleet_api::clusters::MANAGED_CLUSTERS),
            states: Mutex::default(),
            signals: Mutex::default(),
            repositories: Mutex::default(),
            github: github::Tokens::default(),
            builds: BuildCache::default(),
            roots: Mutex::default(),
            remotes: Arc::default(),
            build_permits: Semaphore::new(CONCURRENT_BUILDS),
            locks: ObjectLocks::default(),
        }
    }

    pub(crate) fn team(&self, namespace: &str) -> Option<String> {
        teams::of(&*self.team_namespaces.get(None, namespace)?).map(str::to_owned)
    }

    /// Returns the owner of a Source's namespace, or why that is frozen.
    pub(crate) fn owner(&self, source: &Value) -> Result<Owner, Unsynced> {
        let compute = || Tenancy::new(&self.teams.list(), &self.team_namespaces.list());
        match self
            .tenancy
            .locked()
            .get_or_insert_with(compute)
            .owner(meta::namespace(source))
        {
            Owner::Frozen(reason) => Err(Reason::NamespaceFrozen.with(reason)),
            owner @ (Owner::Admin | Owner::Team(_)) => Ok(owner),
        }
    }

    /// Connects to a Source's application with the Source's permissions.
    pub(crate) fn application<'a>(&self, source: &'a Value) -> Result<Application<'a>, Unsynced> {
        let team = self.owner(source)?.team().cloned();
        let user = match team.as_deref() {
            None if Source::view(source).is_parent() => sources::hub_account_user(),
            team => sources::account_user(team),
        };
        let client = self.context.client().impersonating(&user, &[]);
        let mut hub =
            Hub::from_client(client.map_err(|error| Reason::ApplyFailed.with(Chain(&error).to_string()))?);
        hub.cached = Some(Cached {
            informers: Arc::clone(&self.informers),
            team,
            dependencies: dependencies(source).collect(),
            objects: Arc::default(),
        });
        Ok(Application::new(&hub, source))
    }
}

#[tokio::test]
async fn a_source_waits_for_one_job_of_a_large_root() {
    let job = |namespace: &str, name: &str| Job::Reconcile(ObjectKey::new(namespace, name));
    for other in [
        job("default", "small"),
        job("default", "other.web"),
        job("team", "big.web"),
    ] {
        let queue = Queue::default().with_groups(Job::group);
        queue.add(job("default", "big"));
        for index in 0..1_000 {
            let (namespace, name) = (
                format!("n{}", index % 10),
                "a".repeat(index % 80) + &index.to_string(),
            );
            let key = ObjectKey::new(
                "default",
                fleet_api::roots::application_name("big", &namespace, &name),
            );
            queue.add(Job::RevokeReady(key.clone()));
            queue.add(Job::Reconcile(key));
        }
        queue.add(other.clone());
        queue.get().await;
        assert_eq!(queue.get().await, Some(other));
    }
}

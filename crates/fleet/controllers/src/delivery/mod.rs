//! Reconciles Subscription → Base → Description → status by executing `distribution`'s plans.
//!
//! [`handlers`] map the changes of all caches to jobs, and workers reconcile those ([`reconcile`]). Plans are
//! level-triggered, so it does not matter which changes, or how many, queued a job.

mod bases;
mod checks;
mod dependencies;
mod drops;
mod handlers;
mod indexes;
mod inputs;
mod pause;
mod payload_indexes;
pub(crate) mod payloads;
mod pre_pull;
mod reconcile;
mod render_cache;
mod rendering;
mod revisions;
mod rollout;
mod settle;
mod status;
mod summaries;
mod template_status;
mod tenancy;
mod tunnels;
mod values;
mod waits;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use clock::MutexExt as _;
use distribution::cleanup::protection::InUse;
use distribution::dividing::replicas::CustomKinds;
use distribution::revision::version::Version;

use fleet_api::teams::Tenancy;
use k8s_client::controller::Controller;
use k8s_client::{ObjectKey, Queue, QueueOptions};
use runtime::CancellationToken;

use crate::config::Config;
use crate::delivery::indexes::Indexes;
use crate::delivery::payload_indexes::PayloadIndexes;
use crate::delivery::rendering::Rendering;
use crate::delivery::settle::Settle;
use crate::delivery::summaries::Summaries;
use crate::delivery::waits::Waits;
use crate::object_watches::ObjectWatches;
use crate::seal::Sealer;
use crate::shared::Shared;

/// One object to reconcile.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Job {
    /// A Subscription's Bases.
    Subscription(ObjectKey),
    /// A Base's Descriptions.
    Base(ObjectKey),
    /// A Description's pauses, its deletion, and its HelmReleases.
    Description(ObjectKey),
    /// A Subscription's status.
    Status(ObjectKey),
    /// A Subscription's FeedInventory.
    Inventory(ObjectKey),
    /// The in-use protection of all templates of a Subscription that has new Bases.
    Templates(ObjectKey),
    /// A Manifest's in-use protection.
    Manifest(ObjectKey),
    /// All Payloads, of which some may be unused or missing.
    Payloads,
    /// The missing Payloads of a Base's Description.
    RestorePayloads(ObjectKey),
    /// A HelmChart's in-use protection.
    Chart(ObjectKey),
    /// A Localization, or without a namespace a Globalization.
    Policy(ObjectKey),
    /// The revisions and Rollouts of the Subscription with this key. They share one job, so they are never reconciled
    /// concurrently.
    Revisions(ObjectKey),
    /// The Secrets and ConfigMaps that a Subscription's Overrides take values from.
    Values(ObjectKey),
    /// The status of a Manifest's template.
    TemplateStatus(ObjectKey),
    /// The expiry of a ManagedCluster's pause.
    ClusterPause(ObjectKey),
    /// The expiry of a Subscription's pauses.
    SubscriptionPauses(ObjectKey),
}

impl Job {
    /// Each root, all other Subscriptions, and the templates take turns in the queue, so that a large root delays no other
    /// commit. The names of a root's Subscriptions, Bases and Descriptions start with `ROOT.`.
    fn group(&self) -> String {
        match self {
            Self::Subscription(key)
            | Self::Base(key)
            | Self::Description(key)
            | Self::Status(key)
            | Self::Inventory(key)
            | Self::Templates(key)
            | Self::RestorePayloads(key)
            | Self::Revisions(key)
            | Self::Values(key)
            | Self::SubscriptionPauses(key) => fleet_api::roots::root_in(&key.name)
                .unwrap_or_default()
                .to_owned(),
            Self::Manifest(_) | Self::Chart(_) | Self::TemplateStatus(_) => "/templates".to_owned(),
            Self::Payloads | Self::Policy(_) | Self::ClusterPause(_) => String::new(),
        }
    }
}

pub(crate) struct Delivery {
    shared: Arc<Shared>,
    sealer: Arc<Sealer>,
    indexes: Mutex<Indexes>,
    queue: Queue<Job>,
    /// The Bases whose pre-pull request may be outdated.
    pre_pulls: Queue<ObjectKey>,
    /// Set while the handlers see the objects that were cached at the start. All Bases are queued after that.
    is_replaying: AtomicBool,
    /// Whether this controller creates FeedInventories.
    feed_inventory: bool,
    custom_kinds: CustomKinds,
    in_use: InUse,
    settle: Settle,
    summaries: Mutex<Summaries>,
    waits: Waits,
    /// The jobs that wait for another Subscription in one cluster.
    dependency_waits: Waits,
    /// The Bases whose drops wait for another Subscription.
    drop_waits: Waits,
    values_sources: ObjectWatches<Job>,
    rendering: Rendering,
    renderings: Arc<AtomicU64>,
    render_cache: render_cache::Expiring,
    payload_indexes: Arc<PayloadIndexes>,
    retain_data: Option<String>,
    payloads: payloads::Ledger,
    template_statuses: template_status::Queued,
    tenancy: Mutex<Arc<Tenancy>>,
    reserved_namespace: String,
    /// The size of the smallest Description that the hub rejected as too large.
    rejected_size: AtomicUsize,
    /// A cache of immutable versions, by Subscription UID and version name.
    versions: Mutex<BTreeMap<(String, String), Arc<Version>>>,
    /// By Subscription, while a wave with checks is in progress.
    searches: Mutex<BTreeMap<ObjectKey, checks::Searches>>,
    tunnels: tokio::sync::Mutex<tunnels::Tunnels>,
    histories: Mutex<BTreeMap<ObjectKey, revisions::Progress>>,
}

impl Delivery {
    fn indexes(&self) -> MutexGuard<'_, Indexes> {
        self.indexes.locked()
    }
}

/// Runs the controller until `stop` is cancelled.
pub(crate) async fn run(
    shared: &Arc<Shared>,
    config: &Config,
    sealer: &Arc<Sealer>,
    stop: &CancellationToken,
) {
    let options = || QueueOptions {
        base: Duration::from_millis(20),
        max: Duration::from_secs(30),
    };
    let queue = shared
        .context
        .queue("deployer", options())
        .with_groups(Job::group);
    let payload_indexes = PayloadIndexes::new(shared.cache(&fleet_api::payloads::PAYLOADS));
    let indexes = Indexes::new(shared, Arc::clone(&payload_indexes)).await;
    let delivery = Delivery {
        shared: Arc::clone(shared),
        sealer: Arc::clone(sealer),
        indexes: Mutex::new(indexes),
        values_sources: ObjectWatches::new(queue.clone()),
        queue,
        pre_pulls: shared.context.queue("pre_pull", options()),
        is_replaying: AtomicBool::new(true),
        dependency_waits: Waits::default(),
        drop_waits: Waits::default(),
        feed_inventory: config.feed_inventory,
        custom_kinds: config.custom_kinds.clone(),
        in_use: config.in_use,
        settle: Settle::new(config.settle),
        summaries: Mutex::default(),
        waits: Waits::default(),
        rendering: Rendering::default(),
        renderings: Arc::clone(&config.renderings),
        render_cache: render_cache::Expiring::default(),
        payload_indexes,
        retain_data: config.retain_data.clone(),
        payloads: payloads::Ledger::new(),
        template_statuses: template_status::Queued::default(),
        tenancy: Mutex::new(tenancy::read(shared)),
        reserved_namespace: config.reserved_namespace.clone(),
        rejected_size: AtomicUsize::new(usize::MAX),
        versions: Mutex::default(),
        searches: Mutex::default(),
        tunnels: tokio::sync::Mutex::default(),
        histories: Mutex::default(),
    };
    let controller = delivery.controller(config.workers);
    let pre_pulls = Controller::for_queue(&delivery.pre_pulls, pre_pull::WORKERS);
    futures::future::join(
        controller.serve(stop, |job| delivery.reconcile(job)),
        pre_pulls.serve(stop, |key| delivery.sync_pre_pull(key, stop)),
    )
    .await;
}

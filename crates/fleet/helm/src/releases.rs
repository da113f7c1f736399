//! The controller of one cluster's HelmReleases. [`reconcile`] handles each release, and [`report`] aggregates them in
//! their Descriptions' status.

mod reconcile;
mod report;
mod sources;
mod uninstall;
mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use clock::{Backoff, Env, MutexExt as _};
use deployer::{Deployer, ReleaseDrift};
use distribution::rollout::sync_windows;
use fleet_api::annotations::SYNC;
use fleet_api::apps::Description;
use fleet_api::{apps, pause};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use helm_plan::spec::Target;
use helm_plan::status::State;
use helm_plan::workload::Workload;
use k8s_client::{
    Cache, CacheOptions, CancellationToken, Change, Client, ListOptions, Queue, QueueOptions, Recorder,
};
use machinery::meta;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::Instant;

use self::sources::Sources;
use self::watches::Watches;
use crate::program::Helm;

/// Changes within this window trigger a single report.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// The hub updates HelmReleases only after a resume. This delay saves a pass over their earlier spec.
const RESUME_DELAY: Duration = Duration::from_secs(2);

/// The controller's responsibility for its HelmReleases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Install, upgrade, uninstall and report.
    Deploy,
    /// Only uninstall deleted HelmReleases, because the cluster has no active deployer.
    Uninstall,
}

/// Returns whether a HelmRelease matches what the controllers rendered. A member can edit its own HelmReleases.
pub type Approval = Arc<dyn Fn(&Value) -> bool + Send + Sync>;

/// The controller of one cluster.
pub struct Releases {
    pub helm: Helm,
    /// The client for the hub, which holds the HelmReleases.
    pub hub: Client,
    /// The client for the member cluster that the releases are installed in.
    pub member: Client,
    /// The member's cluster namespace on the hub.
    pub namespace: String,
    /// The Descriptions in that namespace.
    pub descriptions: Cache,
    /// Decides what happens to a release that is no longer desired.
    pub deployer: Arc<Deployer>,
    /// Checked before a chart is pulled. An agent, which runs in the member, needs none.
    pub approval: Option<Approval>,
    /// The source of events.
    pub component: &'static str,
    /// The clock and the random number source.
    pub env: Env,
}

impl Releases {
    /// Runs in the current mode, if any, until `shutdown`. Running Helm processes are stopped when the mode changes.
    pub fn run(
        self,
        mut modes: watch::Receiver<Option<Mode>>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            while !shutdown.is_cancelled() {
                let (mode, stop) = (*modes.borrow_and_update(), shutdown.child_token());
                let mut running = pin!(self.run_in_mode(mode, &stop));
                tokio::select! {
                    biased;
                    () = &mut running => {}
                    Ok(()) = modes.wait_for(|current| *current != mode).map(|changed| changed.map(drop)) => {
                        stop.cancel();
                        running.await;
                    }
                }
            }
        })
    }

    async fn run_in_mode(&self, mode: Option<Mode>, stop: &CancellationToken) {
        let Some(mode) = mode else {
            return stop.cancelled().await;
        };
        let starting = async {
            self.await_first_chart().await;
            let options = CacheOptions::namespace(self.namespace.clone());
            let releases = Cache::start(self.hub.clone(), apps::HELM_RELEASES, options);
            releases.ready().await;
            releases
        };
        let Some(releases) = stop.run_until_cancelled(starting).await else {
            return;
        };
        let queue = || {
            Queue::new(QueueOptions {
                base: Duration::from_millis(200),
                max: Duration::from_mins(1),
            })
        };
        let controller = Controller {
            config: self,
            mode,
            stop,
            releases,
            recorder: Recorder::start(self.hub.clone(), self.env.clone(), self.component),
            queue: queue(),
            reports: queue(),
            records: Mutex::default(),
            holders: Mutex::default(),
            rendered: Mutex::default(),
            locks: Mutex::default(),
            watches: Watches::default(),
            sources: Sources::default(),
        };
        // Boxed, so that a cluster without charts does not hold its memory.
        Box::pin(controller.run()).await;
    }

    /// Waits until the cluster has a chart, so that a cluster without charts costs the hub no extra watch.
    async fn await_first_chart(&self) {
        self.descriptions.ready().await;
        let mut changes = self.descriptions.subscribe();
        let first_chart = async { while !Description::view(changes.next().await.object()).is_helm() {} };
        // A HelmRelease may have outlived its Description.
        let options = ListOptions {
            limit: 1,
            ..ListOptions::default()
        };
        let listed = self
            .hub
            .list(&apps::HELM_RELEASES, Some(&self.namespace), &options)
            .await;
        if !listed.is_ok_and(|listed| !listed.items.is_empty()) {
            first_chart.await;
        }
    }
}

/// The last known state of a HelmRelease.
#[derive(Clone)]
struct Record {
    /// The UID and generation that the record is for.
    generation: (String, i64),
    state: State,
    /// The workloads of a deployed release, each with its live state right after the Helm run.
    workloads: Vec<(Workload, Option<Value>)>,
    retry: Option<Retry>,
    failed_test: Option<fleet_api::feed::Feed>,
    drift: ReleaseDrift,
    /// Set by a pass that found the release paused.
    pause: Option<pause::Confirmation>,
}

/// The objects that Helm has rendered for a UID and generation of a HelmRelease.
type Rendered = ((String, i64), Vec<deployer::plan::ObjectId>);

/// When a HelmRelease that failed is tried again.
#[derive(Clone)]
struct Retry {
    /// The [`retry_key`] at the time of the failure. If it changes, the backoff is skipped.
    retry_key: Value,
    backoff: Backoff,
    due: Instant,
}

/// Returns the parts of a HelmRelease whose change triggers a new attempt.
fn retry_key(release: &Value) -> Value {
    json!([
        meta::uid(release),
        meta::generation(release),
        meta::is_deleting(release),
        meta::annotations(release),
        fleet_api::teams::of(release)
    ])
}

fn generation(release: &Value) -> (String, i64) {
    (meta::uid(release).to_owned(), meta::generation(release))
}

struct Controller<'a> {
    config: &'a Releases,
    mode: Mode,
    stop: &'a CancellationToken,
    releases: Cache,
    recorder: Recorder,
    /// HelmReleases by name.
    queue: Queue<String>,
    /// Descriptions by name.
    reports: Queue<String>,
    /// By HelmRelease.
    records: Mutex<BTreeMap<String, Record>>,
    /// The HelmReleases that have got an object from a manifest since their last check for drift.
    holders: Mutex<BTreeSet<String>>,
    /// What the chart of each HelmRelease rendered, until that is deployed.
    rendered: Mutex<BTreeMap<String, Rendered>>,
    /// The releases being reconciled. Two HelmReleases may name the same one.
    locks: Mutex<Vec<Target>>,
    /// By the kinds of the releases' workloads.
    watches: Watches<&'static str>,
    sources: Sources,
}

impl Controller<'_> {
    fn records(&self) -> MutexGuard<'_, BTreeMap<String, Record>> {
        self.records.locked()
    }

    async fn run(&self) {
        // Twice the busy process limit, which is half the total. So neither waiting releases nor one cluster can block
        // the others.
        let workers = self.config.helm.options().concurrency * 2;
        let releases = k8s_client::controller::Controller::for_queue(&self.queue, workers)
            .on_change(&self.releases, |it| self.release_changed(it))
            .on_change(&self.config.descriptions, |it| self.description_changed(it))
            .on_event(self.watches.changes(), |(kind, it)| {
                self.workload_changed(kind, &it)
            })
            .on_event(self.sources.watches.changes(), |(source, it)| {
                self.sources
                    .readers(&source, &it)
                    .into_iter()
                    .for_each(|it| self.queue.add(it));
            })
            .on_event(self.config.deployer.new_holders(), |it| {
                self.requeue_holder(it.as_ref())
            })
            .serve(self.stop, |name| self.reconcile(name));
        let reports = k8s_client::controller::Controller::for_queue(&self.reports, 1);
        futures::future::join(releases, reports.serve(self.stop, |name| self.report(name))).await;
    }

    fn description_changed(&self, change: &Change) {
        self.reports.add_after(change.key.name.clone(), DEBOUNCE);
        let [before, after] = [&change.old, &change.new].map(|it| pause::in_effect(it.as_deref()?));
        if before != after
            || change.old.is_none()
                && meta::annotation(change.object(), fleet_api::recovery::RECOVERED).is_some()
        {
            let delay = if after.is_some() {
                Duration::ZERO
            } else {
                RESUME_DELAY
            };
            for release in self.releases_of(change.object()) {
                self.queue.add_after(meta::name(&release).to_owned(), delay);
            }
        }
        let [before, after] =
            [&change.old, &change.new].map(|it| meta::annotation(it.as_deref()?, sync_windows::ANNOTATION));
        if before != after {
            self.releases_of(change.object())
                .iter()
                .for_each(|it| self.queue.add(meta::name(it).to_owned()));
        }
        // The hub passes neither an edit nor a `tombolo sync` on to a terminating HelmRelease.
        let [before, after] = [&change.old, &change.new].map(|it| {
            it.as_deref()
                .map(|it| (meta::generation(it), meta::annotation(it, SYNC)))
        });
        if before != after {
            for release in self
                .releases_of(change.object())
                .iter()
                .filter(|it| meta::is_deleting(it))
            {
                self.retry_now(release);
            }
        }
        // A Team's releases fail until its namespaces and RoleBindings exist.
        if let Some(team) = fleet_api::teams::set_up_by(change.object())
            .filter(|_| Description::view(change.object()).is_success())
        {
            for release in self
                .releases
                .list()
                .iter()
                .filter(|it| fleet_api::teams::of(it) == Some(team))
            {
                self.retry_now(release);
            }
        }
        // An uninstall may be waiting for custom resources of the chart's CRDs to be deleted.
        if !Description::view(change.object()).is_helm() {
            self.requeue_removals();
            if fleet_api::run::is_ordered(change.object()) {
                self.requeue_steps(&change.key.name);
            }
        }
    }

    /// Requeues the waiting releases of a generic Description's application. Its status changes when a step begins.
    fn requeue_steps(&self, generic: &str) {
        for release in self.releases.list() {
            let name = meta::name(&release).to_owned();
            let is_own =
                meta::controller(&release).is_some_and(|it| deployer::is_same_application(&it.name, generic));
            if is_own
                && self
                    .records()
                    .get(&name)
                    .is_none_or(|it| matches!(it.state, State::Waiting(_)))
            {
                self.queue.add(name);
            }
        }
    }

    /// Requeues the HelmReleases of a release, or all.
    fn requeue_holder(&self, holder: Option<&deployer::plan::ObjectId>) {
        for release in self.releases.list() {
            let id = Target::from_release(&release).map(|it| deployer::release::id(&it));
            if holder.is_none() || id.as_ref().ok() == holder {
                self.holders.locked().insert(meta::name(&release).to_owned());
                self.queue.add(meta::name(&release).to_owned());
            }
        }
    }

    fn retry_now(&self, release: &Value) {
        let name = meta::name(release).to_owned();
        self.records()
            .entry(name.clone())
            .and_modify(|it| it.retry = None);
        self.queue.add(name);
    }

    fn releases_of(&self, description: &Value) -> Vec<Arc<Value>> {
        let mut owned = self.releases.list();
        owned.retain(|it| meta::controller(it).is_some_and(|owner| owner.uid == meta::uid(description)));
        owned
    }

    fn requeue_removals(&self) {
        for release in self.releases.list() {
            let name = meta::name(&release).to_owned();
            if meta::is_deleting(&release) && self.queue.failures(&name) > 0 {
                self.queue.add(name);
            }
        }
    }

    fn release_changed(&self, change: &Change) {
        if change.old.as_deref().map(retry_key) == change.new.as_deref().map(retry_key) {
            return;
        }
        self.queue.add(change.key.name.clone());
        self.enqueue_report(change.object());
        if change.new.is_none() {
            self.requeue_removals();
        }
        // Another HelmRelease that targets the same release may own it now.
        if let Some(Ok(target)) = change.old.as_deref().map(Target::from_release) {
            for other in self
                .releases
                .list()
                .iter()
                .filter(|it| Target::from_release(it).as_ref() == Ok(&target))
            {
                self.queue.add(meta::name(other).to_owned());
            }
        }
    }

    fn enqueue_report(&self, release: &Value) {
        if let Some(owner) = meta::controller(release) {
            self.reports.add_after(owner.name, DEBOUNCE);
        }
    }
}

//! The controller of one cluster's HelmReleases: [`reconcile`] brings each about, [`report`] sums them up in their
//! Descriptions.

mod reconcile;
mod report;
mod uninstall;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use api::apps;
use charts::spec::Target;
use charts::status::State;
use charts::workload::Workload;
use clock::{Backoff, Env};
use deployer::Deployer;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kubeio::{
    Cache, CacheOptions, CancellationToken, Change, Client, ListOptions, Queue, QueueOptions, Recorder,
};
use machinery::meta;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::Instant;

use self::report::Watches;
use crate::program::Helm;

/// Changes that come together make one report.
const SETTLE: Duration = Duration::from_millis(50);

/// What is to be done about the HelmReleases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// Install, upgrade, uninstall and report.
    Deploy,
    /// Nobody deploys: uninstall those that are deleted.
    Uninstall,
}

/// Whether a HelmRelease is as the controllers wrote it. A child can edit its own.
pub type Approval = Arc<dyn Fn(&Value) -> bool + Send + Sync>;

/// The controller of one cluster.
pub struct Releases {
    /// The program.
    pub helm: Helm,
    /// The parent, which has the HelmReleases.
    pub parent: Client,
    /// The child, which is to have the releases.
    pub child: Client,
    /// The child's dedicated namespace on the parent.
    pub namespace: String,
    /// The Descriptions in it.
    pub descriptions: Cache,
    /// Decides what becomes of a release that is no longer asked for.
    pub deployer: Arc<Deployer>,
    /// Asked before a chart is pulled. An agent, which is the child, needs none.
    pub approval: Option<Approval>,
    /// The source of events.
    pub component: &'static str,
    /// Time and randomness.
    pub env: Env,
}

impl Releases {
    /// Does the current duty, if there is one, until `shutdown`. Helm is stopped when the duty changes.
    pub fn run(
        self,
        mut duties: watch::Receiver<Option<Duty>>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            while !shutdown.is_cancelled() {
                let (duty, stop) = (*duties.borrow_and_update(), shutdown.child_token());
                let mut term = pin!(self.term(duty, &stop));
                tokio::select! {
                    biased;
                    () = &mut term => {}
                    Ok(()) = duties.wait_for(|now| *now != duty).map(|changed| changed.map(drop)) => {
                        stop.cancel();
                        term.await;
                    }
                }
            }
        })
    }

    async fn term(&self, duty: Option<Duty>, stop: &CancellationToken) {
        let Some(duty) = duty else {
            return stop.cancelled().await;
        };
        let starting = async {
            self.first_chart().await;
            let options = CacheOptions::namespace(self.namespace.clone());
            let releases = Cache::start(self.parent.clone(), apps::HELM_RELEASES, options);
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
            parts: self,
            duty,
            stop,
            releases,
            recorder: Recorder::start(self.parent.clone(), self.env.clone(), self.component),
            queue: queue(),
            reports: queue(),
            records: Mutex::default(),
            locks: Mutex::default(),
            watches: Watches::default(),
        };
        // Boxed, so that a cluster without charts does not hold its memory.
        Box::pin(controller.run()).await;
    }

    /// Waits until the cluster has a chart: one without costs the parent no further watch.
    async fn first_chart(&self) {
        self.descriptions.ready().await;
        let mut changes = self.descriptions.subscribe();
        let described = async { while changes.next().await.object()["spec"]["deployer"] != "Helm" {} };
        // A HelmRelease may have outlived its Description.
        let one = ListOptions {
            limit: 1,
            ..ListOptions::default()
        };
        let listed = self
            .parent
            .list(&apps::HELM_RELEASES, Some(&self.namespace), &one)
            .await;
        if !listed.is_ok_and(|listed| !listed.items.is_empty()) {
            described.await;
        }
    }
}

/// What is known of a HelmRelease.
#[derive(Clone)]
struct Record {
    /// Its uid and generation then.
    of: (String, i64),
    state: State,
    /// Its workloads if it is deployed, each as it was read after Helm had written it.
    workloads: Vec<(Workload, Option<Value>)>,
    retry: Option<Retry>,
}

/// When a HelmRelease that failed is tried again.
#[derive(Clone)]
struct Retry {
    /// Its [`request`] then. Another is tried at once.
    request: Value,
    backoff: Backoff,
    due: Instant,
}

/// What of a HelmRelease calls for a new attempt when it changes.
fn request(release: &Value) -> Value {
    json!([
        meta::uid(release),
        meta::generation(release),
        meta::is_deleting(release),
        meta::annotations(release)
    ])
}

fn generation(release: &Value) -> (String, i64) {
    (meta::uid(release).to_owned(), meta::generation(release))
}

struct Controller<'a> {
    parts: &'a Releases,
    duty: Duty,
    stop: &'a CancellationToken,
    releases: Cache,
    recorder: Recorder,
    /// HelmReleases by name.
    queue: Queue<String>,
    /// Descriptions by name.
    reports: Queue<String>,
    /// By HelmRelease.
    records: Mutex<BTreeMap<String, Record>>,
    /// The releases that are being worked on: two HelmReleases may name one.
    locks: Mutex<Vec<Target>>,
    watches: Watches,
}

impl Controller<'_> {
    fn records(&self) -> MutexGuard<'_, BTreeMap<String, Record>> {
        self.records.lock().expect("no holder panics")
    }

    async fn run(&self) {
        let (mut releases, mut descriptions) =
            (self.releases.subscribe(), self.parts.descriptions.subscribe());
        let route = async {
            loop {
                tokio::select! {
                    biased;
                    change = releases.next() => self.release_changed(&change),
                    change = descriptions.next() => self.description_changed(&change),
                    (kind, change) = self.watches.next() => self.workload_changed(kind, &change),
                }
            }
        };
        // Twice the busy processes, and half of all: neither waiting releases nor one cluster hold up the others.
        let workers = self.parts.helm.options().concurrency * 2;
        let serve = futures::future::join(
            self.queue.serve(workers, self.stop, |name| self.reconcile(name)),
            self.reports.serve(1, self.stop, |name| self.report(name)),
        );
        tokio::select! {
            biased;
            () = route => {}
            _ = serve => {}
        }
    }

    fn description_changed(&self, change: &Change) {
        self.reports.add_after(change.key.name.clone(), SETTLE);
        // An uninstall may have waited for its custom objects.
        if change.object()["spec"]["deployer"] != "Helm" {
            self.requeue_removals();
        }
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
        if change.old.as_deref().map(request) == change.new.as_deref().map(request) {
            return;
        }
        self.queue.add(change.key.name.clone());
        self.report_on(change.object());
        if change.new.is_none() {
            self.requeue_removals();
        }
        // Another that names the same release may be its owner now.
        if let Some(Ok(target)) = change.old.as_deref().map(Target::of) {
            for other in self
                .releases
                .list()
                .iter()
                .filter(|it| Target::of(it).as_ref() == Ok(&target))
            {
                self.queue.add(meta::name(other).to_owned());
            }
        }
    }

    fn report_on(&self, release: &Value) {
        if let Some(owner) = meta::controller(release) {
            self.reports.add_after(owner.name, SETTLE);
        }
    }
}

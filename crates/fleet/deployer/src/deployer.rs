//! The loop over Descriptions: applies, prunes, removes, reports.

mod confirm;
mod deploy;
mod observe;
mod orphans;
mod remove;
mod report;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use api::{apps, finalizers};
use charts::spec::Target;
use clock::Env;
use futures::future::BoxFuture;
use kubeio::{
    Cache, CancellationToken, Client, Mapper, ObjectKey, Outcome, Patch, Queue, QueueOptions, Recorder,
};
use machinery::meta;
use runtime::Chain;
use serde_json::{Value, json};
use tokio::sync::watch;

use self::orphans::Orphans;
use self::report::Reported;
use crate::apply::Applier;
use crate::contents::Contents;
use crate::demand;
use crate::drift::Record;
use crate::metrics::Metrics;
use crate::plan::{self, ObjectId};
use crate::watches::Watches;

/// Between two looks at objects that are to go.
const REMOVAL_PERIOD: Duration = Duration::from_secs(2);
/// Between two looks at objects whose kind cannot be watched, or that change for another Description.
const BLIND_PERIOD: Duration = Duration::from_mins(1);
/// Between two looks at everything, whatever the watches say.
const RESYNC_PERIOD: Duration = Duration::from_mins(30);

/// What is to be done about the Descriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// Apply, remove, report.
    Deploy,
    /// Another applies and removes: report what is seen.
    Observe,
    /// Nobody applies: report what is seen, and let Descriptions go that are deleted.
    Release,
    /// Another applies, reports and removes, but not what a Description asks for no longer: remove that.
    Prune,
}

/// Runs `helm uninstall` in the member.
pub type Uninstall = Arc<dyn Fn(Target) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// What a deployer is made of.
pub struct Parts {
    /// The parent, which has the Descriptions.
    pub parent: Client,
    /// The child, which is to have the objects.
    pub child: Client,
    /// The child's dedicated namespace on the parent.
    pub namespace: String,
    /// Where the contents of what stands for objects come from.
    pub contents: Contents,
    /// Asked before anything is deleted.
    pub demand: Arc<dyn demand::Source>,
    /// For releases whose HelmRelease is gone.
    pub uninstall: Uninstall,
    /// What is to be done; nothing is done before that is known.
    pub duty: watch::Receiver<Option<Duty>>,
    /// Whether applied objects are watched, so that drift is undone and their status reported at once.
    pub recovery: bool,
    /// How many Descriptions are worked on at once.
    pub workers: usize,
    /// Who deploys: the source of the events.
    pub component: &'static str,
    /// What is counted.
    pub metrics: Metrics,
    /// Time and randomness.
    pub env: Env,
}

/// What is remembered of the objects of each Description.
type Records = BTreeMap<ObjectKey, BTreeMap<ObjectId, Record>>;

/// Applies the Descriptions of one child.
pub struct Deployer {
    parts: Parts,
    descriptions: Cache,
    applier: Applier,
    recorder: Recorder,
    queue: Queue<ObjectKey>,
    /// Last told verdict of each Description, so that an event is recorded once.
    told: Mutex<BTreeMap<ObjectKey, String>>,
    /// What was last written into each Description about its objects.
    reported: Mutex<BTreeMap<ObjectKey, Reported>>,
    records: Mutex<Records>,
    orphans: Orphans,
    /// Since when the removals of each Description have waited for the scheduler.
    undecided: Mutex<BTreeMap<ObjectKey, tokio::time::Instant>>,
}

impl std::fmt::Debug for Deployer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Deployer")
            .field("namespace", &self.parts.namespace)
            .finish_non_exhaustive()
    }
}

impl Deployer {
    /// A deployer that begins to read its Descriptions (on the current runtime) and does not run yet.
    pub fn new(parts: Parts) -> Self {
        let queue = Queue::new(QueueOptions {
            base: Duration::from_millis(500),
            max: Duration::from_mins(1),
        });
        Self {
            descriptions: Cache::start(
                parts.parent.clone(),
                apps::DESCRIPTIONS,
                kubeio::CacheOptions::namespace(parts.namespace.clone()),
            ),
            applier: Applier {
                child: parts.child.clone(),
                mapper: Mapper::new(parts.child.clone()),
                watches: Watches::new(parts.child.clone(), queue.clone()),
                metrics: parts.metrics.clone(),
                env: parts.env.clone(),
            },
            recorder: Recorder::start(parts.parent.clone(), parts.env.clone(), parts.component),
            queue,
            told: Mutex::default(),
            reported: Mutex::default(),
            records: Mutex::default(),
            orphans: Orphans::default(),
            undecided: Mutex::default(),
            parts,
        }
    }

    /// The child's Descriptions, for whoever deploys their charts.
    pub fn descriptions(&self) -> Cache {
        self.descriptions.clone()
    }

    /// Works until `shutdown`, then finishes what is under way.
    pub async fn run(&self, shutdown: CancellationToken) {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            () = self.descriptions.ready() => {}
        }
        let mut changes = self.descriptions.subscribe();
        let descriptions = async {
            loop {
                let change = changes.next().await;
                self.orphans.see(&change);
                if self.duty() == Some(Duty::Prune) {
                    self.orphans.see_dropped(&change);
                }
                let recorded = |it: &Option<Arc<Value>>| it.as_deref().map(plan::recorded);
                let is_helm = change.object()["spec"]["deployer"] == "Helm";
                if change.old.is_some() && is_helm || recorded(&change.old) != recorded(&change.new) {
                    self.wake_waiting(&change.key);
                }
                if plan::asks_anew(change.old.as_deref(), change.new.as_deref()) {
                    self.queue.add(change.key);
                } else if let Some(new) = change.new
                    && let Some(pause) = self.overwritten(&change.key, &new)
                {
                    self.queue.add_after(change.key, pause);
                }
            }
        };
        let mut duties = self.parts.duty.clone();
        let duties = async {
            // Whatever came before the first duty was passed over.
            let mut duty = None;
            // Whoever tells the duty may go; then it stays what it is.
            while duties.changed().await.is_ok() {
                let now = self.duty();
                if now != duty {
                    tracing::info!(namespace = %self.parts.namespace, duty = ?now, "deployer mode changed");
                    duty = now;
                    for description in self.descriptions.list() {
                        self.queue.add(ObjectKey::of(&description));
                    }
                    self.orphans.look_again();
                }
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = self.queue.serve(self.parts.workers, &shutdown, |key| self.reconcile(key)) => {}
            () = descriptions => {}
            () = duties => {}
            () = self.look_for_orphans() => {}
        }
    }

    fn duty(&self) -> Option<Duty> {
        *self.parts.duty.borrow()
    }

    /// Boxed, because the compiler cannot tell that a future behind a closure's borrow is `Send`.
    fn reconcile(&self, key: ObjectKey) -> BoxFuture<'_, Outcome> {
        Box::pin(self.settle(key))
    }

    async fn settle(&self, key: ObjectKey) -> Outcome {
        // It comes again when the duty is known.
        let Some(duty) = self.duty() else {
            return Outcome::Done;
        };
        let result = match self.descriptions.get_key(&key) {
            None => self.prune(&key, duty).await,
            Some(description) if description["spec"]["deployer"] != "Generic" => {
                self.prune_releases(&key, &description, duty).await
            }
            Some(description) => match (duty, meta::is_deleting(&description)) {
                (Duty::Deploy, false) => self.deploy(&key, &description).await,
                (Duty::Deploy | Duty::Release, true) => self.remove(&key, &description).await,
                (Duty::Observe | Duty::Release, false) => self.observe(&key, &description).await,
                (Duty::Prune, false) => self.prune_for_another(&key, &description).await,
                (Duty::Observe | Duty::Prune, true) => Ok(Outcome::Done),
            },
        };
        result.unwrap_or_else(|error| {
            tracing::warn!(namespace = key.namespace, name = key.name, error = %Chain(&error), "cannot reconcile the Description");
            Outcome::Retry
        })
    }

    fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().expect("no holder panics")
    }

    /// Whether the child has a Description of this key.
    fn is_there(&self, key: &ObjectKey) -> bool {
        key.namespace == self.parts.namespace && self.descriptions.get_key(key).is_some()
    }

    async fn set_finalizer(
        &self,
        key: &ObjectKey,
        description: &Value,
        wanted: bool,
    ) -> Result<(), kubeio::Error> {
        let mut list: Vec<&str> = meta::finalizers(description)
            .filter(|finalizer| *finalizer != finalizers::APP)
            .collect();
        if wanted {
            list.push(finalizers::APP);
        }
        let patch = json!({"metadata": {
            "finalizers": list,
            "resourceVersion": meta::resource_version(description),
        }});
        let result = self
            .parts
            .parent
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

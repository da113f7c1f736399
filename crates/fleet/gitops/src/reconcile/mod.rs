//! Reconciles one Source. The [plan] decides; `gather` gets the facts that it asks for, and `execute` carries
//! out its decision.

mod definition;
mod drops;
mod execute;
mod gather;
mod root;
mod siblings;

use std::sync::Arc;

use application::source::Application;
use clock::MutexExt as _;
use distribution::render::retention;
use fleet_api::kstatus::Health;
use fleet_api::kubernetes::NAMESPACES;
use fleet_api::revisions::Name;
use fleet_api::sources::{MANAGED, SOURCES, Source};
use k8s_client::controller::{Action, Plan};
use k8s_client::{ListOptions, ObjectKey, Outcome};
use machinery::meta;
use runtime::Chain;
use serde_json::Value;
use tokio::time::Instant;

use crate::backend::Remote;
use crate::build::Build;
use crate::controller::repositories::{RepositoryGuard, SharedRepository};
use crate::controller::roots::{Published, root_of};
use crate::controller::{Job, Reconciler};
use crate::fetch::refs::Target;
use crate::fetch::repository::{Download, backoff};
use crate::plan::siblings::SourceInfo;
use crate::plan::status::{Reason, Report, Unsynced};
use crate::plan::{self, AppliedCommit, Content, Snapshot, Step};
use crate::{Keys, Signers};

/// What is remembered of a Source between reconciles. Losing it only costs work.
#[derive(Default)]
pub(crate) struct State {
    uid: String,
    /// `status.revision`, which may not be written yet.
    applied: Option<AppliedCommit>,
    /// Keeps the repository's listing and downloads alive.
    repository: Option<Arc<SharedRepository>>,
    /// What the hub has of the application, until that is edited.
    content: Option<Content>,
    /// The number of the newest SubscriptionRevision when `content` was read.
    content_revision: Option<u64>,
    /// The resourceVersion of the Subscription after the last apply.
    applied_version: Option<u64>,
    /// Whether the templates that only earlier commits had are deleted.
    is_pruned: bool,
    /// The warnings about what has left the directory, and is not deleted.
    orphan_warnings: Vec<String>,
    /// Whether `content` is known to have a variant for every cluster.
    has_variants: bool,
    failure: Option<Failure>,
    /// The Secrets of `spec.decryption` and `spec.verify`, as they were last read.
    keys: Option<Keys>,
    signers: Option<Signers>,
    /// Whether no sync has succeeded with these keys yet.
    has_new_keys: bool,
    /// The request that the last successful sync has served.
    served_request: Option<Instant>,
    /// The last commit that these signers have verified.
    verified: Option<Target>,
    /// The commit whose remotes are being downloaded, and since when.
    attempt: Option<(Target, Instant)>,
    root: Option<Box<root::RootState>>,
    /// The commit, and the unreadable receivers, for which its drops last got their receivers.
    scanned: Option<(String, Vec<Option<SourceInfo>>)>,
}

/// A commit that could not be applied. It is retried with backoff, since the cause may be on the hub.
struct Failure {
    target: Target,
    cause: Unsynced,
    count: u32,
    began: Instant,
    retry: Instant,
}

/// Why a sync ends before the hub has the newest commit.
enum Stop {
    /// Its repository, a remote or a dependency is busy, and will requeue it. The status stays as it is.
    Busy,
    /// The status reports this, and an attempt at the same commit must back off.
    Failed(Unsynced),
    /// The status reports this.
    Blocked(Unsynced),
}

impl Stop {
    fn refused(build: &Build, error: application::Error) -> Self {
        Self::Failed(Reason::ApplyFailed.with(build.problems(error).to_string()))
    }
}

impl From<Unsynced> for Stop {
    fn from(cause: Unsynced) -> Self {
        Self::Failed(cause)
    }
}

impl From<application::Error> for Stop {
    fn from(error: application::Error) -> Self {
        Self::Failed(Reason::ApplyFailed.with(Chain(&error).to_string()))
    }
}

fn newest_revision(subscription: Option<&Value>) -> Option<u64> {
    Some(Name::current(subscription?)?.number)
}

impl Reconciler {
    pub(crate) async fn revoke_ready(&self, key: ObjectKey) -> Outcome {
        let (rollouts, now) = (self.rollouts.find(&key), self.context.env().now());
        let objects = self.sources.get_key(&key).zip(self.subscriptions.get_key(&key));
        let write = objects.and_then(|it| plan::status::revoke_ready(&it.0, &it.1, &rollouts, now));
        self.context
            .execute(Plan::from_iter(write))
            .await
            .map_or(Outcome::Retry, |_| Outcome::Done)
    }

    pub(crate) async fn reconcile(&self, key: ObjectKey) -> Outcome {
        let state = self.states.locked().remove(&key);
        let Some(source) = self.sources.get_key(&key) else {
            self.signals.locked().remove(&key);
            self.builds.forget(&key);
            self.roots.locked().remove(&key);
            self.droppers.locked().remove(&key);
            return Outcome::Done;
        };
        // The handler may not have seen this state of the Source yet.
        self.note_request(&source);
        let state = state
            .filter(|it| it.uid == meta::uid(&source))
            .unwrap_or_else(|| State {
                uid: meta::uid(&source).to_owned(),
                applied: serde_json::from_value(Source::view(&source).status().revision().json().clone())
                    .ok(),
                ..State::default()
            });
        let mut pass = Pass {
            reconciler: self,
            key: &key,
            source: &source,
            state,
            began: Instant::now(),
            next_poll: None,
            repository: None,
            download: None,
            build: None,
            published: None,
        };
        let outcome = if meta::is_deleting(&source) {
            pass.finalize().await
        } else {
            pass.run().await
        };
        self.states.locked().insert(key.clone(), pass.state);
        outcome.unwrap_or_else(|error| {
            self.context
                .record_error(&source, fleet_api::reasons::FAILED_SYNCED, &error);
            Outcome::Retry
        })
    }
}

/// One reconcile.
struct Pass<'a> {
    reconciler: &'a Reconciler,
    key: &'a ObjectKey,
    source: &'a Value,
    state: State,
    began: Instant,
    /// When the repository's listing expires.
    next_poll: Option<Instant>,
    /// Held from the listing to the download, so that the other Sources are woken with both.
    repository: Option<RepositoryGuard<'a>>,
    download: Option<Arc<Download>>,
    build: Option<Build>,
    /// That of its root.
    published: Option<Arc<Published>>,
}

impl<'a> Pass<'a> {
    async fn run(&mut self) -> Result<Outcome, k8s_client::Error> {
        let Self {
            reconciler,
            source,
            key,
            ..
        } = *self;
        let finalizer = Action::add_finalizer(&SOURCES, source, MANAGED);
        let period = reconciler
            .subscriptions
            .get_key(key)
            .and_then(|it| retention::plan_from_source(&it, source));
        reconciler
            .context
            .execute(finalizer.into_iter().chain(period).collect())
            .await?;

        let synced = self.sync().await;
        reconciler.with_signals(key, |it| {
            let target = it.in_flight.take();
            if !matches!(synced, Err(Stop::Busy)) {
                it.attempted = target;
            }
        });
        self.repository = None;
        let unsynced = match synced {
            Ok(()) => None,
            Err(Stop::Busy) => return Ok(self.requeue()),
            Err(Stop::Failed(cause) | Stop::Blocked(cause)) => Some(self.with_reported_target(cause)),
        };
        self.state.attempt = None;
        let health = self.write_status(unsynced.as_ref()).await?;
        reconciler.report_soon(source);
        // Until a revision runs everywhere, some clusters may need the charts of the previous one.
        if health == Health::Ready
            && !self.state.is_pruned
            && let Ok(application) = self.application()
        {
            self.state.is_pruned = application.prune_templates(&reconciler.locks).await.is_ok();
        }
        Ok(match unsynced.map(|it| it.reason) {
            Some(Reason::InvalidSpec | Reason::InvalidSecret) => Outcome::Retry,
            Some(_) | None => self.requeue(),
        })
    }

    /// Keeps a cause's commit only if that is reported, because an earlier CRD would drop it from each write.
    fn with_reported_target(&self, mut cause: Unsynced) -> Unsynced {
        let root = root_of(self.source).and_then(|it| self.reconciler.sources.get_key(&it));
        let report = Source::view(root.as_deref().unwrap_or(self.source))
            .spec()
            .report();
        cause.target.take_if(|_| !report.is_present());
        cause
    }

    /// Brings the hub to the commit that `spec.ref` resolves to.
    async fn sync(&mut self) -> Result<(), Stop> {
        let (reconciler, team) = (self.reconciler, self.reconciler.team(&self.key.namespace));
        let spec = plan::admit(self.source, &reconciler.local, team.as_deref())
            .inspect_err(|_| self.state.repository = None)?;
        if let Some(root) = root_of(self.source) {
            return Box::pin(self.sync_with_root(&root)).await;
        }
        self.end_drops_without_siblings().await?;
        let remote = Remote {
            spec,
            credentials: &reconciler.repository_credentials(self.source).await?,
        };
        self.read_secrets().await?;
        let requested = reconciler.with_signals(self.key, |it| it.requested);
        let target = self.resolve_ref(&remote, requested).await?;
        self.sync_to(target, &remote, requested).await
    }

    async fn sync_to(
        &mut self,
        target: Target,
        remote: &Remote<'_>,
        requested: Option<Instant>,
    ) -> Result<(), Stop> {
        self.reconciler
            .with_signals(self.key, |it| it.in_flight = Some(target.id.clone()));
        let result = self.apply_commit(target.clone(), remote, requested).await;
        if !matches!(result, Err(Stop::Busy)) {
            Box::pin(self.update_drops(target, remote, result.is_ok())).await;
        }
        result
    }

    async fn apply_commit(
        &mut self,
        target: Target,
        remote: &Remote<'_>,
        requested: Option<Instant>,
    ) -> Result<(), Stop> {
        let reconciler = self.reconciler;
        let has_other_clusters =
            reconciler.with_signals(self.key, |it| std::mem::take(&mut it.has_other_clusters));
        self.state.has_variants &= !has_other_clusters;
        if let Some(failure) = &self.state.failure
            && !has_other_clusters
            && failure.target == target
            && requested <= Some(failure.began)
            && self.began < failure.retry
        {
            return Err(failure.cause.clone().into());
        }
        let mut snapshot = self.snapshot(target);
        if let Some(published) = &self.published {
            self.add_root_facts(published, &mut snapshot);
        }
        match self.follow_plan(remote, &mut snapshot).await {
            Err(Stop::Failed(cause)) => {
                if cause.reason == Reason::ApplyFailed {
                    // The first cause is the one to report.
                    Box::pin(self.apply_accepted(snapshot.target.clone(), remote))
                        .await
                        .ok();
                }
                return Err(self.back_off(snapshot.target, cause).into());
            }
            result => result?,
        }
        (
            self.state.failure,
            self.state.has_new_keys,
            self.state.served_request,
        ) = (None, false, requested);
        let applied = self
            .state
            .applied
            .as_ref()
            .filter(|_| !Source::view(self.source).is_root());
        plan::check_unmodified(applied, self.state.content.as_ref()).map_err(Stop::Blocked)
    }

    async fn follow_plan(&mut self, remote: &Remote<'_>, snapshot: &mut Snapshot<'_>) -> Result<(), Stop> {
        loop {
            match plan::next(snapshot) {
                Step::Gather(fact) => self.gather(fact, remote, snapshot).await?,
                Step::Decide(decision) => return self.execute(*decision, remote).await,
            }
        }
    }

    /// Records a failed attempt at a commit, and returns its cause with the commit's name.
    fn back_off(&mut self, target: Target, cause: Unsynced) -> Unsynced {
        let earlier = self.state.failure.take().filter(|it| it.target == target);
        let (cause, count) = (cause.at(&target), earlier.map_or(1, |it| it.count + 1));
        let retry = Instant::now() + backoff(count);
        self.state.failure = Some(Failure {
            target,
            cause: cause.clone(),
            count,
            began: self.began,
            retry,
        });
        cause
    }

    /// Schedules the next poll of the repository, and the retry of a failure.
    fn requeue(&self) -> Outcome {
        if let Some(poll) = self.next_poll {
            self.reconciler
                .queue
                .add_after(Job::Resync(self.key.clone()), poll - Instant::now());
        }
        let retry = self
            .state
            .failure
            .as_ref()
            .map(|it| it.retry)
            .filter(|it| *it > self.began);
        retry.map_or(Outcome::Done, |it| Outcome::After(it - Instant::now()))
    }

    fn application(&self) -> Result<Application<'a>, Unsynced> {
        self.reconciler.application(self.source)
    }

    async fn write_status(&self, unsynced: Option<&Unsynced>) -> Result<Health, k8s_client::Error> {
        let Self {
            reconciler,
            source,
            key,
            ..
        } = *self;
        let has_last_apply = self
            .state
            .applied_version
            .is_none_or(|it| reconciler.subscriptions.has_observed(it));
        let subscription = self.cached_subscription();
        // A later revision, such as a rollback, may not have the commit's objects.
        let is_current = has_last_apply
            && (unsynced.is_some()
                || newest_revision(subscription.as_deref()) == self.state.content_revision);
        if !is_current {
            reconciler.update_status_soon(key.clone());
        }
        let report = Report {
            source,
            applied: self.state.applied.as_ref(),
            unsynced,
            subscription: subscription.as_deref().filter(|_| is_current),
            rollouts: &reconciler.rollouts.find(key),
            applications: self.summary(),
            now: reconciler.context.env().now(),
        };
        let (health, actions) = report.plan();
        reconciler.context.execute(Plan::from_iter(actions)).await?;
        Ok(health)
    }

    fn cached_subscription(&self) -> Option<Arc<Value>> {
        self.reconciler
            .subscriptions
            .get_key(self.key)
            .filter(|_| !Source::view(self.source).is_parent())
    }

    /// Deletes the application, and then removes the Source's finalizer.
    async fn finalize(&self) -> Result<Outcome, k8s_client::Error> {
        let context = &self.reconciler.context;
        // The garbage collector first removes the Subscription's owner reference.
        if meta::has_finalizer(self.source, "orphan") {
            return Ok(Outcome::Done);
        }
        self.reconciler.roots.locked().remove(self.key);
        let mut applications = Vec::from_iter(
            self.reconciler
                .applications_of(self.key)
                .into_values()
                .map(|it| it.source),
        );
        if !applications.is_empty() {
            // The informer may not show yet that they were orphaned.
            let options = ListOptions::labels(format!("{}={}", fleet_api::roots::ROOT, self.key.name));
            applications = Vec::from_iter(
                context
                    .client()
                    .list_all(&SOURCES, Some(&self.key.namespace), &options)
                    .await?
                    .items
                    .into_iter()
                    .map(Arc::new),
            );
            applications.retain(|it| meta::controller(it).is_some_and(|it| it.uid == meta::uid(self.source)));
        }
        if !applications.is_empty() {
            self.delete_sources(&applications).await?;
            let message = format!("{} application(s) are being deleted", applications.len());
            self.write_status(Some(&Reason::Deleting.with(message))).await?;
            return Ok(Outcome::Retry);
        }
        // Where the Team's permissions are gone, the garbage collector deletes the Subscription.
        if !Source::view(self.source).is_parent()
            && let Ok(application) = self.application()
        {
            self.update_drops_of_deleted().await;
            let obstacle = match application.delete().await {
                Ok(is_gone) => (!is_gone).then(|| "its Subscription is being deleted".to_owned()),
                Err(error) => {
                    let namespace = context
                        .client()
                        .get(&NAMESPACES, None, &self.key.namespace)
                        .await?;
                    (!meta::is_deleting(&namespace)).then(|| Chain(&error).to_string())
                }
            };
            if let Some(message) = obstacle {
                self.write_status(Some(&Reason::Deleting.with(message))).await?;
                return Ok(Outcome::Retry);
            }
        }
        let release = Action::remove_finalizer(&SOURCES, self.source, MANAGED);
        context.execute(Plan::from_iter(release)).await?;
        Ok(Outcome::Done)
    }
}

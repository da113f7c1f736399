//! Posts the status of each commit, as `spec.report` says. The entry type is [`Reporter`].
//!
//! It has its own queue and workers, and delivery never waits for it. `progress` describes the commits, `outbox` decides
//! what is posted, `endpoint` builds the request, and `post` sends it.

mod endpoint;
mod outbox;
mod post;
mod progress;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use fleet_api::sources::{CommitStatus, FETCH, REPORTED, ReportProvider, ReportStatus, SOURCES, Source};
use k8s_client::controller::{Action, Controller, Plan};
use k8s_client::{Cache, Change, Error, ObjectKey, Outcome};
use machinery::{conditions, meta};
use serde_json::{Value, json};
use tokio::time::Instant;

use self::endpoint::Endpoint;
pub use self::post::StatusRequest;
use self::post::{Problem, Reason};
use self::progress::Application;
use crate::controller::roots::root_of;
use crate::controller::{Reconciler, subscription_of};
use crate::fetch::github::Tokens;
use crate::fetch::repository::backoff;
use crate::secrets;

const WORKERS: usize = 16;
/// Batches the changes of a Source's objects.
const DELAY: Duration = Duration::from_secs(1);
/// GitHub allows 80 writes a minute.
const GITHUB_SPACING: Duration = Duration::from_secs(1);

/// When the next post may be tried, and why not before.
#[derive(Default, Clone)]
struct Backoff {
    until: Option<Instant>,
    failures: u32,
    problem: Option<Problem>,
}

impl Backoff {
    fn remaining(&self) -> Option<Duration> {
        self.until
            .map(|it| it - Instant::now())
            .filter(|it| !it.is_zero())
    }

    fn fail(&mut self, problem: Problem) {
        self.failures += 1;
        self.until = Some(Instant::now() + backoff(self.failures).max(problem.retry_after));
        self.problem = Some(problem);
    }
}

/// What is remembered of a Source between reconciles.
struct State {
    /// As it was last seen, to cancel its pending commits after it is deleted.
    source: Arc<Value>,
    /// `status.report`, which may not be written yet.
    report: ReportStatus,
    backoff: Backoff,
}

pub(crate) struct Reporter<'a> {
    shared: &'a Reconciler,
    console: Option<String>,
    github: Tokens,
    states: Mutex<BTreeMap<ObjectKey, State>>,
    /// By URL and Secret. The Sources that share those also share a rate limit or an outage.
    hosts: Mutex<BTreeMap<(String, ObjectKey), Backoff>>,
}

impl Reconciler {
    /// Queues the report of a Source, or of its root.
    pub(crate) fn report_soon(&self, source: &Value) {
        let view = Source::view(source);
        if view.spec().report().is_present()
            || view.status().report().is_present()
            || conditions::condition(source, REPORTED).is_some()
        {
            self.report_queue.add_after(ObjectKey::from_object(source), DELAY);
        }
        let root = root_of(source).and_then(|it| self.sources.get_key(&it));
        if let Some(root) = root.filter(|it| Source::view(it).spec().report().is_present()) {
            self.report_queue.add_after(ObjectKey::from_object(&root), DELAY);
        }
    }
}

impl<'a> Reporter<'a> {
    pub(crate) async fn run(shared: &'a Reconciler, rollouts: &Cache, console: Option<String>) {
        let reporter = Self {
            shared,
            console,
            github: Tokens::for_statuses(),
            states: Mutex::default(),
            hosts: Mutex::default(),
        };
        let on_progress = |key: &ObjectKey| {
            if !reporter.states.locked().is_empty() || !shared.report_queue.is_idle() {
                shared.sources.get_key(key).inspect(|it| shared.report_soon(it));
            }
        };
        Controller::for_queue(&shared.report_queue, WORKERS)
            .on_change(&shared.sources, |it| shared.report_soon(it.object()))
            .watches_keys(&shared.subscriptions, |change: &Change<()>| {
                on_progress(&change.key);
                Vec::new()
            })
            .on_change(rollouts, |it| on_progress(&subscription_of(it.object())))
            .serve(shared.context.stop(), |key| reporter.reconcile(key))
            .await;
    }

    async fn reconcile(&self, key: ObjectKey) -> Outcome {
        let mut state = self.states.locked().remove(&key);
        let source = self.shared.sources.get_key(&key).unwrap_or_default();
        if let Some(deleted) = state.take_if(|it| meta::uid(&it.source) != meta::uid(&source)) {
            self.finish(deleted).await;
        }
        let result = if Source::view(&source).spec().report().is_present() {
            let mut state = state.unwrap_or_else(|| State {
                source: Arc::clone(&source),
                report: serde_json::from_value(Source::view(&source).status().report().json().clone())
                    .unwrap_or_default(),
                backoff: Backoff::default(),
            });
            let [old, new] =
                [&state.source, &source].map(|it| (meta::generation(it), meta::annotation(it, FETCH)));
            state.backoff.until.take_if(|_| old != new);
            state.source = Arc::clone(&source);
            let result = self.report(&source, &mut state).await;
            self.states.locked().insert(key, state);
            result
        } else {
            self.write_status(&source, None).await.map(|()| Outcome::Done)
        };
        result.unwrap_or_else(|error| {
            self.shared
                .context
                .record_error(&source, fleet_api::reasons::FAILED_SYNCED, &error);
            Outcome::Retry
        })
    }

    fn endpoint<'s>(&'s self, source: &'s Value) -> Result<Endpoint<'s>, String> {
        self.shared.owner(source).map_err(|it| it.message)?;
        Endpoint::new(
            source,
            self.shared.team(meta::namespace(source)).as_deref(),
            self.console.as_deref(),
        )
    }

    /// Updates the outbox, and posts one status of it.
    async fn report(&self, source: &Arc<Value>, state: &mut State) -> Result<Outcome, Error> {
        let endpoint = match self.endpoint(source) {
            Ok(endpoint) => endpoint,
            Err(problem) => {
                state.backoff.problem = Some(Reason::InvalidSpec.with(problem));
                return self
                    .write_status(source, Some(state))
                    .await
                    .map(|()| Outcome::Done);
            }
        };
        if state.report.endpoint_digest != endpoint.digest() {
            state.report = ReportStatus {
                endpoint_digest: endpoint.digest(),
                commits: Vec::new(),
            };
        }
        let throttled = self.update_outbox(state);
        // A status that the host rejects must not hold up those of later commits.
        let is_rejected = state
            .backoff
            .problem
            .as_ref()
            .is_some_and(|it| it.reason == Reason::Rejected);
        let mut unposted = (0..state.report.commits.len()).filter(|it| !state.report.commits[*it].posted);
        let next = if is_rejected {
            unposted.next_back()
        } else {
            unposted.next()
        };
        match next {
            None => state.backoff = Backoff::default(),
            Some(_) if state.backoff.remaining().is_some() => {}
            Some(index) => {
                self.patch_status(source, |it| report_patch(it, Some(state)))
                    .await?;
                self.try_post(&endpoint, &mut state.report.commits[index], &mut state.backoff)
                    .await;
            }
        }
        self.write_status(source, Some(state)).await?;
        let retry = next.map(|_| state.backoff.remaining().unwrap_or_default());
        Ok(retry
            .into_iter()
            .chain(throttled)
            .min()
            .map_or(Outcome::Done, Outcome::After))
    }

    fn update_outbox(&self, state: &mut State) -> Option<Duration> {
        let (source, commits) = (&state.source, &mut state.report.commits);
        let (before, status) = (commits.clone(), Source::view(source).status());
        if meta::is_deleting(source) {
            self.cancel_all(commits);
            return None;
        } else if status.observed_generation() != Some(meta::generation(source)) {
            return None;
        }
        let throttled = outbox::update(
            commits,
            &self.application(Arc::clone(source)).commits(&before),
            self.shared.context.env().now(),
        );
        state.backoff.until.take_if(|_| before != *commits);
        throttled
    }

    fn cancel_all(&self, commits: &mut [CommitStatus]) {
        for status in commits {
            outbox::cancel(
                status,
                "Deleted",
                "the Source was deleted",
                self.shared.context.env().now(),
            );
        }
    }

    /// Tries once to post what a deleted Source has left. A finalizer would let the host block the deletion.
    async fn finish(&self, mut state: State) {
        let Ok(endpoint) = self.endpoint(&state.source) else {
            return;
        };
        self.cancel_all(&mut state.report.commits);
        for status in state.report.commits.iter().filter(|it| !it.posted) {
            if let Err(problem) = self.post(&endpoint, status).await {
                let source = meta::namespaced_name(&state.source);
                tracing::warn!(
                    source,
                    error = problem.message,
                    "cannot report the commit of a deleted Source"
                );
                return;
            }
        }
    }

    fn application(&self, source: Arc<Value>) -> Application {
        let (shared, key, view) = (
            self.shared,
            ObjectKey::from_object(&source),
            Source::view(&source),
        );
        let mut application = Application {
            source: Arc::clone(&source),
            subscription: shared
                .subscriptions
                .get_key(&key)
                .filter(|_| !view.is_parent())
                .unwrap_or_default(),
            rollouts: shared.rollouts.find(&key),
            ..Application::default()
        };
        let published = shared
            .published(&key)
            .filter(|it| it.download.checkout.target.id == view.status().revision().id());
        for planned in published.iter().flat_map(|it| it.applications.planned.values()) {
            let child = shared
                .sources
                .get_key(&ObjectKey::from_object(&planned.source))
                .unwrap_or_default();
            if planned.is_stopped() || Source::view(&child).spec().suspend() == Some(true) {
                application.suspended_children += 1;
            } else {
                application.children.push(self.application(child));
            }
        }
        application
    }

    /// Posts a status unless its host must be left alone, and records the result.
    async fn try_post(&self, endpoint: &Endpoint<'_>, status: &mut CommitStatus, own: &mut Backoff) {
        let key = (
            endpoint.address.to_string(),
            ObjectKey::new(meta::namespace(endpoint.source), endpoint.secret()),
        );
        let spaced = (endpoint.provider == ReportProvider::Github).then(|| Instant::now() + GITHUB_SPACING);
        let failures = {
            let mut hosts = self.hosts.locked();
            hosts.retain(|_, it| {
                it.until
                    .is_some_and(|until| until.elapsed() < Duration::from_hours(1))
            });
            let host = hosts.entry(key.clone()).or_default();
            if host.remaining().is_some() {
                (own.until, own.problem) = (host.until, host.problem.clone().or(own.problem.take()));
                return;
            }
            // Only one Source probes a host that has failed, so that it cannot occupy all workers.
            host.until = host
                .problem
                .as_ref()
                .map(|_| Instant::now() + post::TIMEOUT)
                .or(spaced);
            host.failures
        };
        let result = self.post(endpoint, status).await;
        let mut hosts = self.hosts.locked();
        let host = hosts.entry(key).or_default();
        // Of concurrent requests, only the first failure counts, and a success does not undo it.
        let is_first = host.failures == failures;
        match &result {
            Err(problem)
                if is_first && matches!(problem.reason, Reason::RateLimited | Reason::Unreachable) =>
            {
                host.fail(problem.clone())
            }
            _ if is_first && failures > 0 => {
                *host = Backoff {
                    until: spaced,
                    ..Backoff::default()
                }
            }
            Ok(()) | Err(_) => {}
        }
        match result {
            Ok(()) => {
                (status.posted, status.post_count, *own) = (true, status.post_count + 1, Backoff::default())
            }
            Err(problem) => own.fail(problem),
        }
    }

    async fn post(&self, endpoint: &Endpoint<'_>, status: &CommitStatus) -> Result<(), Problem> {
        let (context, address) = (&self.shared.context, endpoint.address.to_string());
        let github = (endpoint.provider == ReportProvider::Github).then_some((&self.github, &*address));
        let credentials =
            secrets::for_report(context.client(), endpoint.source, github, context.env().now()).await;
        let credentials =
            credentials.map_err(|it| Reason::InvalidSecret.with(format!("spec.report.secretRef: {it}")))?;
        let posted = post::post(
            &*self.shared.backend,
            endpoint,
            &credentials,
            status,
            context.env().now(),
        )
        .await;
        posted.map_err(|it| Problem {
            message: format!("cannot post the commit status to {address}: {}", it.message),
            ..it
        })
    }

    /// Writes `status.report` and the condition, or without a state removes them.
    async fn write_status(&self, source: &Value, state: Option<&State>) -> Result<(), Error> {
        self.patch_status(source, |it| report_patch(it, state)).await?;
        self.patch_status(source, |it| {
            condition_patch(it, state, self.shared.context.env().now())
        })
        .await
    }

    /// Plans from the newest cached state of a Source, which may have changed during a post.
    async fn patch_status(
        &self,
        source: &Value,
        plan: impl FnOnce(&Value) -> Option<Action>,
    ) -> Result<(), Error> {
        let live = self.shared.sources.get_key(&ObjectKey::from_object(source));
        let patch = live
            .filter(|it| meta::uid(it) == meta::uid(source))
            .and_then(|it| plan(&it));
        self.shared
            .context
            .execute(Plan::from_iter(patch))
            .await
            .map(drop)
    }
}

/// The field has no other writer, so the patch needs no resource version, and recording a post cannot conflict.
fn report_patch(source: &Value, state: Option<&State>) -> Option<Action> {
    let report = json!(state.map(|it| &it.report).filter(|it| !it.commits.is_empty()));
    (*Source::view(source).status().report().json() != report).then(|| Action::Patch {
        resource: SOURCES,
        target: machinery::reconcile::Target::from_object(source),
        subresource: Some("status"),
        patch: json!({"status": {"report": report}}),
    })
}

fn condition_patch(source: &Value, state: Option<&State>, now: jiff::Timestamp) -> Option<Action> {
    let old = Source::view(source).status().conditions().as_slice();
    let new = match state.filter(|it| it.backoff.problem.is_some() || !it.report.commits.is_empty()) {
        None => Vec::from_iter(old.iter().filter(|it| it["type"] != REPORTED).cloned()),
        Some(state) => {
            let (status, reason, message) = match &state.backoff.problem {
                Some(problem) => ("False", format!("{:?}", problem.reason), &*problem.message),
                None if state.report.commits.iter().all(|it| it.posted) => {
                    ("True", REPORTED.to_owned(), "commit statuses are posted")
                }
                None => return None,
            };
            let condition = json!({
                "type": REPORTED, "status": status, "reason": reason, "message": message,
                "observedGeneration": meta::generation(&state.source), "lastTransitionTime": conditions::time(now),
            });
            conditions::merge(old, condition)
        }
    };
    (new != old).then(|| Action::patch_status(&SOURCES, source, json!({"conditions": new})))
}

//! Reconciles one Source: resolves its ref, and fetches, renders and applies a revision that is new.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};

use application::DryRunMode;
use application::source::{Application, Directory};
use clock::MutexExt as _;
use fleet_api::kstatus::Health;
use fleet_api::kubernetes::{NAMESPACES, SECRETS};
use fleet_api::revisions::{Name, Origin};
use fleet_api::rollouts::Rollout;
use fleet_api::sources::{
    self, FORCE, MANAGED, MODIFIED, Revision, SOURCES, SUSPENDED, Source, Spec, Transport,
};
use k8s_client::controller::{Action, Plan};
use k8s_client::{ObjectKey, Outcome, Patch};
use machinery::json::{entries, text};
use machinery::meta;
use runtime::Chain;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::checkout::Checkout;
use crate::commits;
use crate::controller::{Job, Reconciler};
use crate::credentials::Credentials;
use crate::handover::WAITING_FOR_DEPENDENCY;
use crate::refs::{HEADS, Target};
use crate::render::Rendered;
use crate::repository::{Remote, Repository, backoff};
use crate::status::{self, Unsynced};

const FETCH_FAILED: &str = "FetchFailed";

/// What is remembered of a Source between reconciles. Losing it only costs work.
#[derive(Default)]
pub(crate) struct State {
    uid: String,
    /// `status.revision`, which the informer may not show yet.
    revision: Value,
    repository: Option<Arc<SharedRepository>>,
    /// When the repository's listing expires.
    next_check: Option<Instant>,
    /// The result of [`Application::configure`].
    content: Option<String>,
    /// The Subscription's newest revision when that was read.
    verified_revision: Option<u64>,
    is_pruned: bool,
    /// The resourceVersion of the Subscription after the last apply.
    applied_version: Option<u64>,
    failure: Option<Failure>,
}

/// A revision that could not be delivered. It is retried with backoff, since the cause may be on the hub.
struct Failure {
    target: Target,
    cause: Unsynced,
    count: u32,
    began: Instant,
    retry: Instant,
}

pub(crate) struct SharedRepository {
    repository: tokio::sync::Mutex<Repository>,
    /// The Sources that found it in use, and are requeued when it is free.
    waiting: Mutex<BTreeSet<ObjectKey>>,
}

/// What a Source must do, given its repository.
enum Step {
    Wait,
    Keep,
    Deliver(Arc<Checkout>),
}

fn write_failed(error: application::Error) -> Unsynced {
    Unsynced::new("ApplyFailed", Chain(&error).to_string())
}

fn newest_revision(subscription: Option<&Value>) -> Option<u64> {
    Some(Name::current(subscription?)?.number)
}

fn is_forced(source: &Value) -> bool {
    meta::annotation(source, FORCE)
        .is_some_and(|it| Source::view(source).status().last_handled_force() != Some(it))
}

/// Digests the fields that decide which objects a commit yields.
fn settings_digest(source: &Value) -> String {
    let spec = Source::view(source).spec();
    let settings = json!([spec.path(), spec.default_namespace()]);
    format!("{:016x}", clock::fnv1a(settings.to_string().bytes()))
}

impl Reconciler {
    pub(crate) async fn reconcile(&self, key: ObjectKey) -> Outcome {
        let state = self.states.locked().remove(&key);
        let Some(source) = self.sources.get_key(&key) else {
            self.requests.locked().remove(&key);
            self.verified.locked().remove(&key);
            self.sought.locked().remove(&key);
            return Outcome::Done;
        };
        // The handler may not have seen this state of the Source yet.
        self.note_request(&source);
        let mut state = state
            .filter(|it| it.uid == meta::uid(&source))
            .unwrap_or_else(|| State {
                uid: meta::uid(&source).to_owned(),
                revision: Source::view(&source).status().revision().json().clone(),
                ..State::default()
            });
        let pass = Pass {
            reconciler: self,
            key: &key,
            source: &source,
            state: &mut state,
            began: Instant::now(),
        };
        let outcome = pass.run().await.unwrap_or_else(|error| {
            self.context
                .record_error(&source, fleet_api::reasons::FAILED_SYNCED, &error);
            Outcome::Retry
        });
        self.states.locked().insert(key, state);
        outcome
    }

    fn repository(&self, remote: &Remote<'_>) -> Arc<SharedRepository> {
        let mut all = self.repositories.locked();
        all.get(&remote.key()).and_then(Weak::upgrade).unwrap_or_else(|| {
            let shared = Arc::new(SharedRepository {
                repository: Repository::new(self.context.env().random_u64()).into(),
                waiting: Mutex::default(),
            });
            all.retain(|_, it| it.strong_count() > 0);
            all.insert(remote.key(), Arc::downgrade(&shared));
            shared
        })
    }
}

struct Pass<'a> {
    reconciler: &'a Reconciler,
    key: &'a ObjectKey,
    source: &'a Value,
    state: &'a mut State,
    began: Instant,
}

impl<'a> Pass<'a> {
    async fn run(mut self) -> Result<Outcome, k8s_client::Error> {
        let Self {
            reconciler, source, ..
        } = self;
        if meta::is_deleting(source) {
            return self.finalize().await;
        }
        let subscription = reconciler.subscriptions.get_key(self.key);
        let period =
            subscription.and_then(|it| distribution::render::retention::plan_from_source(&it, source));
        let plan = Action::add_finalizer(&SOURCES, source, MANAGED)
            .into_iter()
            .chain(period);
        reconciler.context.execute(Plan::from_iter(plan)).await?;
        self.state.next_check = None;
        let unsynced = match self.sync().await {
            Ok(Step::Wait) => return Ok(Outcome::Done),
            result => result.err(),
        };
        let health = self.write_status(unsynced.as_ref()).await?;
        // Until a revision runs everywhere, some clusters may need the charts of the previous one.
        if health == Health::Ready
            && unsynced.is_none()
            && !self.state.is_pruned
            && let Ok(application) = self.application()
        {
            let _writing = reconciler.writing.lock().await;
            self.state.is_pruned = application.prune_templates().await.is_ok();
        }
        let retry = self
            .state
            .failure
            .as_ref()
            .map(|it| it.retry)
            .filter(|it| *it > self.began);
        let next = self.state.next_check.map(|it| {
            it.min(retry.unwrap_or(it))
                .saturating_duration_since(Instant::now())
        });
        Ok(match next {
            Some(delay) => Outcome::After(delay),
            None if Source::view(source).spec().suspend() == Some(true) => Outcome::Done,
            None => Outcome::Retry,
        })
    }

    fn application(&self) -> Result<Application<'a>, Unsynced> {
        let hub = self
            .reconciler
            .hub(self.source)
            .map_err(|reason| Unsynced::new("NamespaceFrozen", reason))?;
        Ok(Application::new(&hub, self.source))
    }

    async fn sync(&mut self) -> Result<Step, Unsynced> {
        let Self {
            reconciler,
            source,
            key,
            ..
        } = *self;
        if Source::view(source).spec().suspend() == Some(true) {
            self.state.repository = None;
            return Err(Unsynced::new(
                SUSPENDED,
                "it is suspended, so new revisions are not delivered",
            ));
        }
        let spec = Spec::parse(source).map_err(|problem| Unsynced::new("InvalidSpec", problem))?;
        if spec.transport == Transport::File
            && (!reconciler.local.allows(spec.url) || reconciler.team(&key.namespace).is_some())
        {
            let problem = "spec.url: a local repository needs --allow-local-sources for `tombolo up` or `controllers`, and a namespace of no Team";
            return Err(Unsynced::new("InvalidSpec", problem));
        }
        let remote = Remote {
            spec,
            credentials: &self.credentials().await?,
        };
        let shared = Arc::clone(self.state.repository.insert(reconciler.repository(&remote)));
        // The workers share one task, so the holder cannot finish between these two statements.
        let Ok(mut repository) = shared.repository.try_lock() else {
            shared.waiting.locked().insert(key.clone());
            return Ok(Step::Wait);
        };
        let step = self.fetch(&remote, &mut repository).await;
        drop(repository);
        for key in std::mem::take(&mut *shared.waiting.locked()) {
            reconciler.queue.add(Job::Source(key));
        }
        if let Step::Deliver(checkout) = step?
            && let Some(dependency) = self
                .deliver(&remote, &checkout)
                .await
                .map_err(|cause| self.fail(&checkout.target, &cause))?
        {
            // The dependency's next status requeues this Source. While it is only busy, `source sync` must not fail.
            if machinery::conditions::condition(&dependency, sources::SYNCED)
                .is_some_and(|it| it["status"] == "False")
            {
                let (revision, name) = (checkout.target.name(), meta::namespaced_name(&dependency));
                let message =
                    format!("{revision}: it depends on Source {name}, which must apply this revision first");
                return Err(Unsynced::new(WAITING_FOR_DEPENDENCY, message));
            }
            reconciler
                .queue
                .add_after(Job::Source(key.clone()), spec.interval);
            return Ok(Step::Wait);
        }
        self.state.failure = None;
        let applied = Revision::view(&self.state.revision);
        if self.state.content.as_deref() != applied.is_present().then(|| applied.content_digest()) {
            let name = applied.name();
            let message = format!(
                "it was edited or rolled back on the hub since {name}; the next change in the repository or `source sync --force` replaces that"
            );
            return Err(Unsynced::new(MODIFIED, message));
        }
        Ok(Step::Keep)
    }

    async fn credentials(&self) -> Result<Credentials, Unsynced> {
        let reference = Source::view(self.source).spec().secret_ref();
        let Some(name) = reference.is_present().then(|| reference.name()) else {
            return Ok(Credentials::default());
        };
        let secret = self
            .reconciler
            .context
            .client()
            .get(&SECRETS, Some(&self.key.namespace), name)
            .await;
        let credentials = secret
            .map_err(|error| Chain(&error).to_string())
            .and_then(|it| Credentials::from_secret(&it));
        let (insecure, now) = (
            Source::view(self.source).spec().insecure() == Some(true),
            self.reconciler.context.env().now(),
        );
        let credentials = async { self.reconciler.github.complete(credentials?, insecure, now).await };
        credentials.await.map_err(|problem| {
            Unsynced::new(
                "InvalidSecret",
                format!("Secret {}/{name}: {problem}", self.key.namespace),
            )
        })
    }

    async fn fetch(&mut self, remote: &Remote<'_>, repository: &mut Repository) -> Result<Step, Unsynced> {
        let Self {
            reconciler,
            source,
            key,
            ..
        } = *self;
        let requested = reconciler.requests.locked().get(key).map(|it| it.0);
        if repository.refresh(remote, requested).await {
            for sibling in reconciler
                .sources
                .list()
                .iter()
                .filter(|it| Source::view(it).spec().url() == remote.spec.url)
            {
                reconciler.queue.add(Job::Source(ObjectKey::from_object(sibling)));
            }
        }
        self.state.next_check = Some(repository.expires(remote.spec.interval));
        let revision = Revision::view(&self.state.revision);
        let applied = Target::new(revision.resolved_ref(), revision.id());
        let refs = repository
            .refs
            .as_ref()
            .map_err(|error| Unsynced::new(FETCH_FAILED, error))?;
        let target = refs
            .resolve(remote.spec.reference, &applied.reference)
            .map_err(|error| Unsynced::new("RefNotFound", error))?;
        if let Some(failure) = self
            .state
            .failure
            .as_ref()
            .filter(|it| it.target == target && requested <= Some(it.began) && self.began < it.retry)
        {
            return Err(failure.cause.clone());
        }
        let is_forced = is_forced(source);
        let is_same_ref = target.reference == applied.reference
            && Revision::view(&self.state.revision).url() == remote.spec.url;
        if is_same_ref
            && target == applied
            && !is_forced
            && Revision::view(&self.state.revision).settings_digest() == settings_digest(source)
            && self.verify().await.map_err(|cause| self.fail(&target, &cause))?
        {
            return Ok(Step::Keep);
        }
        let must_descend = is_same_ref
            && target.reference.starts_with(HEADS)
            && !is_forced
            && Source::view(source).spec().allow_force_push() != Some(true);
        let fetched = async {
            let failed = |error: String| Unsynced::new(FETCH_FAILED, error);
            let checkout = repository.checkout(remote, &target).await.map_err(failed)?;
            if must_descend
                && !repository
                    .descends_from(remote, &checkout, &applied.id)
                    .await
                    .map_err(failed)?
            {
                let message = format!(
                    "the branch was force-pushed and no longer has {}; accept that with `source sync --force` or spec.allowForcePush",
                    applied.name()
                );
                return Err(Unsynced::new("ForcePushed", message));
            }
            Ok(Step::Deliver(checkout))
        };
        fetched.await.map_err(|cause| self.fail(&target, &cause))
    }

    /// Reads the application if it has changed, and returns whether it is there in whole.
    async fn verify(&mut self) -> Result<bool, Unsynced> {
        if Source::view(self.source).targets_hub() {
            let is_unchanged = !self.reconciler.verified.locked().insert(self.key.clone());
            self.state.content.take_if(|_| !is_unchanged);
            return Ok(self.state.content.is_some());
        }
        let newest = newest_revision(self.reconciler.subscriptions.get_key(self.key).as_deref());
        let has_new_revision = std::mem::replace(&mut self.state.verified_revision, newest) != newest;
        if self.reconciler.verified.locked().insert(self.key.clone())
            || has_new_revision
            || self.state.content.is_none()
        {
            self.state.content = None;
            self.state.content = self.application()?.configure().await.map_err(write_failed)?;
        }
        Ok(self.state.content.is_some())
    }

    /// Applies a revision, or returns the Source that must apply it first.
    async fn deliver(
        &mut self,
        remote: &Remote<'_>,
        checkout: &Checkout,
    ) -> Result<Option<Arc<Value>>, Unsynced> {
        let spec = &remote.spec;
        let _permit = self.reconciler.renders.acquire().await;
        let application = self.application()?;
        let rendered = self.reconciler.render(self.source, checkout).await;
        let head = commits::commit(&checkout.target.id, &checkout.author, &checkout.subject);
        let Rendered { directory, files } =
            rendered.map_err(|problem| Unsynced::new("RenderFailed", problem))?;
        let mut revision = json!({
            "name": checkout.target.name(), "id": checkout.target.id, "resolvedRef": checkout.target.reference,
            "author": head.author, "subject": head.subject,
            "url": spec.url, "settingsDigest": settings_digest(self.source),
            "renderedDigest": directory.digest().to_string(),
            "warnings": status::warnings(&directory.warnings),
        });
        if Source::view(self.source).targets_hub() {
            return self.deliver_to_hub(directory, revision).await.map(|()| None);
        }
        if !is_forced(self.source) {
            // A commit elsewhere in the repository must not cancel a rollback.
            let [new, applied] = [&revision, &self.state.revision].map(Revision::view);
            if new.settings_digest() == applied.settings_digest()
                && new.rendered_digest() == applied.rendered_digest()
                && self.verify().await?
            {
                machinery::patch::merge_patch(&mut self.state.revision, &revision);
                return Ok(None);
            }
            if let Some(dependency) = self.reconciler.pending_dependency(self.source, &checkout.target) {
                return Ok(Some(dependency));
            }
            // An object may move out of only some directories.
            let feeds = application
                .feeds(&directory)
                .await
                .map_err(write_failed)?
                .everywhere;
            if let Some(handover) = self
                .reconciler
                .pending_handover(self.source, &feeds, checkout)
                .await
            {
                // The list of directories would remove the objects at once.
                if handover.is_awaited && directory.per_cluster.is_none() {
                    self.state.content = None;
                    let origin = self.origin(remote, checkout, &revision, &files).await;
                    application.add(&directory, origin).await.map_err(write_failed)?;
                }
                return Err(handover.cause);
            }
        }
        let origin = self.origin(remote, checkout, &revision, &files).await;
        let _writing = self.reconciler.writing.lock().await;
        (self.state.content, self.state.is_pruned) = (None, false);
        application.apply(directory, origin).await.map_err(write_failed)?;
        self.verify().await?;
        // The status must not be judged by a Subscription from before the apply.
        let subscription = application.subscription().await.map_err(write_failed)?;
        self.state.verified_revision = newest_revision(subscription.as_ref());
        self.state.applied_version = subscription.and_then(|it| meta::resource_version(&it).parse().ok());
        revision["contentDigest"] = json!(self.state.content.as_deref().unwrap_or_default());
        revision["appliedAt"] = json!(format!("{:.3}", self.reconciler.context.env().now()));
        self.state.revision = revision;
        Ok(None)
    }

    /// Applies the Sources and Teams of a revision, and warns of those that it no longer has.
    async fn deliver_to_hub(&mut self, directory: Directory, mut revision: Value) -> Result<(), Unsynced> {
        let (reconciler, application, mut warnings) =
            (self.reconciler, self.application()?, directory.warnings);
        reconciler.verified.locked().insert(self.key.clone());
        self.state.content = None;
        let owner = reconciler.owner(self.source);
        let applied = application
            .apply_to_hub(directory.objects, owner.bounds().map(|it| &**it), DryRunMode::No)
            .await;
        let (applied, parent) = (applied.map_err(write_failed)?, meta::namespaced_name(self.source));
        for child in [reconciler.sources.list(), reconciler.teams.list()].concat() {
            let feed = fleet_api::feed::Feed::from_object(&child);
            if meta::annotation(&child, sources::PARENT) == Some(&parent) && !applied.contains(&feed) {
                warnings.push(format!(
                    "{feed} is no longer in the directory, and keeps running until you delete it"
                ));
            }
        }
        let before = Revision::view(&self.state.revision);
        let is_same = before.rendered_digest() == Revision::view(&revision).rendered_digest();
        let now = || format!("{:.3}", reconciler.context.env().now());
        let applied_at = if is_same {
            before.applied_at().to_owned()
        } else {
            now()
        };
        let fields =
            json!({"warnings": status::warnings(&warnings), "appliedAt": applied_at, "contentDigest": ""});
        machinery::patch::merge_patch(&mut revision, &fields);
        (self.state.revision, self.state.content, self.state.is_pruned) =
            (revision, Some(String::new()), true);
        Ok(())
    }

    /// Returns the commits that the next revision comes from. If the history cannot be read, that is the newest one.
    async fn origin(
        &self,
        remote: &Remote<'_>,
        checkout: &Checkout,
        next: &Value,
        files: &BTreeSet<PathBuf>,
    ) -> Origin {
        let [applied, next] = [&self.state.revision, next].map(Revision::view);
        let is_continued = applied.url() == next.url() && applied.settings_digest() == next.settings_digest();
        let is_restored = is_continued && applied.rendered_digest() == next.rendered_digest();
        let since = if is_continued && !is_restored {
            applied.id()
        } else {
            ""
        };
        let touching = remote
            .commits(checkout, since, files)
            .await
            .unwrap_or_else(|error| {
                tracing::warn!(source = ?self.key, error, "cannot list the commits since the last revision");
                Vec::new()
            });
        let head = commits::commit(next.id(), next.author(), next.subject());
        let mut origin = commits::origin(next.resolved_ref(), &head, touching);
        // No commit has changed the objects since the last apply.
        let subscription = self
            .reconciler
            .subscriptions
            .get_key(self.key)
            .filter(|_| is_restored);
        if let Some(commit) = subscription
            .as_deref()
            .and_then(|it| meta::annotation(it, sources::COMMIT))
        {
            origin.commit = Some(commit.to_owned());
        }
        origin
    }

    fn fail(&mut self, target: &Target, cause: &Unsynced) -> Unsynced {
        let cause = Unsynced::new(cause.reason, format!("{}: {}", target.name(), cause.message));
        let count = self
            .state
            .failure
            .take()
            .filter(|it| it.target == *target)
            .map_or(1, |it| it.count + 1);
        self.state.failure = Some(Failure {
            target: target.clone(),
            cause: cause.clone(),
            count,
            began: self.began,
            retry: Instant::now() + backoff(count),
        });
        cause
    }

    async fn write_status(&self, unsynced: Option<&Unsynced>) -> Result<Health, k8s_client::Error> {
        let Self {
            reconciler,
            source,
            key,
            ..
        } = *self;
        let (context, now) = (&reconciler.context, reconciler.context.env().now());
        let is_cached = self
            .state
            .applied_version
            .is_none_or(|it| reconciler.subscriptions.has_observed(it));
        let subscription = reconciler
            .subscriptions
            .get_key(key)
            .filter(|_| !Source::view(source).targets_hub());
        // A later revision, such as a rollback, may not have the commit's objects.
        let is_verified =
            unsynced.is_some() || newest_revision(subscription.as_deref()) == self.state.verified_revision;
        if !(is_cached && is_verified) {
            reconciler.report(key.clone());
        }
        let subscription = subscription.filter(|_| is_cached && is_verified);
        let mut rollouts = reconciler.rollouts.list_namespace(&key.namespace);
        rollouts.retain(|it| Rollout::view(it).spec().subscription() == key.name);
        let status = status::desired(
            source,
            &self.state.revision,
            unsynced,
            subscription.as_deref(),
            &rollouts,
            now,
        );
        if entries(&status).all(|(field, value)| source["status"][field] == *value) {
            return Ok(Health::of(source));
        }
        let patch = json!({"metadata": {"uid": meta::uid(source)}, "status": status});
        let written = context
            .client()
            .patch(
                &SOURCES,
                Some(&key.namespace),
                &key.name,
                Some("status"),
                Patch::Merge,
                &patch,
            )
            .await?;
        let [before, after] = [source, &written]
            .map(|it| machinery::conditions::condition(it, sources::SYNCED).unwrap_or(&Value::Null));
        if before["message"] != after["message"] {
            let kind = if unsynced.is_some() {
                k8s_client::controller::EventKind::Warning
            } else {
                k8s_client::controller::EventKind::Normal
            };
            context.record(source, kind, text(&after["reason"]), text(&after["message"]));
        }
        let health = Health::of(&written);
        reconciler.sources.put(written);
        Ok(health)
    }

    /// Deletes the application, and then releases the Source.
    async fn finalize(&self) -> Result<Outcome, k8s_client::Error> {
        let context = &self.reconciler.context;
        // The garbage collector first removes the Subscription's owner reference.
        if meta::has_finalizer(self.source, "orphan") {
            return Ok(Outcome::Done);
        }
        // Where the Team's permissions are gone, the garbage collector deletes the Subscription.
        if let Some(application) = self
            .application()
            .ok()
            .filter(|_| !Source::view(self.source).targets_hub())
        {
            let pending = match application.delete().await {
                Ok(true) => None,
                Ok(false) => Some("its Subscription is being deleted".to_owned()),
                Err(_)
                    if meta::is_deleting(
                        &context
                            .client()
                            .get(&NAMESPACES, None, &self.key.namespace)
                            .await?,
                    ) =>
                {
                    None
                }
                Err(error) => Some(Chain(&error).to_string()),
            };
            if let Some(message) = pending {
                self.write_status(Some(&Unsynced::new(fleet_api::reasons::DELETING, message)))
                    .await?;
                return Ok(Outcome::Retry);
            }
        }
        context
            .execute(Plan::from_iter(Action::remove_finalizer(
                &SOURCES,
                self.source,
                MANAGED,
            )))
            .await?;
        Ok(Outcome::Done)
    }
}

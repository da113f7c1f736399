//! Reads the facts of a [`Snapshot`].

use std::sync::Arc;

use fleet_api::resolver::Resolver;
use fleet_api::retention;
use fleet_api::rollouts::{Rollout, RolloutPhase};
use fleet_api::sources::Source;
use fleet_api::teams::Owner;
use helm::Helm;
use serde_json::Value;
use tokio::time::Instant;

use super::{Pass, Stop, newest_revision};
use crate::backend::{Checkout, Remote};
use crate::build::Settings;
use crate::controller::{Job, Reconciler, dependencies};
use crate::fetch::credentials::Credentials;
use crate::fetch::refs::Target;
use crate::fetch::repository::{Download, Repository};
use crate::plan::siblings::SourceInfo;
use crate::plan::status::{Reason, Unsynced};
use crate::plan::{Content, Fact, Snapshot, settings_digest};
use crate::remotes::Attempt;
use crate::secrets;

impl<'a> Pass<'a> {
    /// Reads the keys and the signers, and forgets the results of earlier ones.
    pub(super) async fn read_secrets(&mut self) -> Result<(), Unsynced> {
        let (state, keys) = (&mut self.state, self.reconciler.keys(self.source).await?);
        if keys != state.keys {
            self.reconciler.builds.forget(self.key);
            state.root = None;
            (state.keys, state.has_new_keys, state.failure) = (keys, true, None);
        }
        let signers = secrets::signers(self.reconciler.context.client(), self.source)
            .await
            .map_err(|it| Reason::InvalidSecret.with(it))?;
        if signers != state.signers {
            (state.signers, state.verified, state.failure) = (signers, None, None);
        }
        Ok(())
    }

    fn lock_repository(&mut self, remote: &Remote<'_>) -> Result<&mut Repository, Stop> {
        let guard = self.repository.take().or_else(|| {
            let shared = self.state.repository.insert(self.reconciler.repository(remote));
            shared.try_lock(self.reconciler, self.source)
        });
        Ok(&mut self.repository.insert(guard.ok_or(Stop::Busy)?).repository)
    }

    /// Resolves `spec.ref` in a listing that has not expired, and is not older than `requested`.
    pub(super) async fn resolve_ref(
        &mut self,
        remote: &Remote<'_>,
        requested: Option<Instant>,
    ) -> Result<Target, Stop> {
        let previous = self
            .state
            .applied
            .as_ref()
            .map(|it| it.resolved_ref.clone())
            .unwrap_or_default();
        let repository = self.lock_repository(remote)?;
        repository.refresh(remote, requested).await;
        let target = match &repository.refs {
            Ok(refs) => refs
                .resolve(remote.spec.reference, &previous)
                .map_err(|it| Reason::RefNotFound.with(it)),
            Err(error) => Err(Reason::FetchFailed.with(error)),
        };
        self.next_poll = Some(repository.expires(remote.spec.interval));
        if target.is_err() {
            self.reconciler
                .backend
                .helm()
                .expire_helper_login(remote.spec.url);
        }
        target.map_err(Stop::Blocked)
    }

    fn has_failed_rollout(&self) -> bool {
        let has_failed = |it: &Arc<Value>| {
            matches!(
                Rollout::view(it).status().phase().known(),
                Some(RolloutPhase::Failed | RolloutPhase::RollingBack | RolloutPhase::RolledBack)
            )
        };
        self.reconciler.rollouts.find(self.key).iter().any(has_failed)
    }

    /// Returns what is known without a request.
    pub(super) fn snapshot(&mut self, target: Target) -> Snapshot<'a> {
        let Self {
            reconciler,
            source,
            key,
            ..
        } = *self;
        let subscription = self.cached_subscription();
        let is_edited = reconciler.with_signals(key, |it| std::mem::take(&mut it.is_edited))
            || newest_revision(subscription.as_deref()) != self.state.content_revision;
        self.state
            .content
            .take_if(|it| is_edited || *it == Content::Incomplete);
        Snapshot {
            has_variants: (self.state.has_variants && self.state.content.is_some()
                || !Settings::of(source).charts_as_objects
                || Source::view(source).targets_hub())
            .then_some(true),
            has_failed_rollout: self.has_failed_rollout(),
            applied: self.state.applied.clone(),
            content: self.state.content.clone(),
            signature: (self.state.verified.as_ref() == Some(&target)).then_some(Ok(())),
            has_new_keys: self.state.has_new_keys,
            is_requested: reconciler.with_signals(key, |it| it.requested) > self.state.served_request,
            dependencies: dependencies(source)
                .filter_map(|it| reconciler.sources.get_key(&it))
                .map(|it| Arc::new(SourceInfo::new(&it)))
                .collect(),
            has_delivered: subscription.is_some_and(|it| {
                !Resolver::new(&it).objects().is_empty() || retention::undone(&it).is_some()
            }),
            ..Snapshot::new(source, target)
        }
    }

    pub(super) async fn gather(
        &mut self,
        fact: Fact,
        remote: &Remote<'_>,
        snapshot: &mut Snapshot<'_>,
    ) -> Result<(), Stop> {
        let Self {
            reconciler,
            source,
            key,
            ..
        } = *self;
        self.repository
            .take_if(|_| !matches!(fact, Fact::Commit | Fact::Signature | Fact::Ancestry));
        match fact {
            Fact::Content => {
                let applied = snapshot.applied.as_ref().map_or("", |it| {
                    it.correction
                        .as_ref()
                        .map_or(&it.rendered_digest, |it| &it.applied_digest)
                });
                snapshot.content = Some(self.configure_and_read(applied).await?);
            }
            Fact::Commit => {
                reconciler.owner(source)?;
                // A root needs its commit at every reconcile, and the repository keeps it only briefly.
                let download = match reconciler
                    .published(key)
                    .filter(|it| it.download.checkout.target == snapshot.target)
                {
                    Some(published) => Ok(Arc::clone(&published.download)),
                    None => {
                        self.lock_repository(remote)?
                            .download(remote, &snapshot.target)
                            .await
                    }
                };
                let Checkout {
                    target,
                    commit,
                    parents,
                    tree,
                    ..
                } = &self
                    .download
                    .insert(download.map_err(|it| Reason::FetchFailed.with(it))?)
                    .checkout;
                // The ref may have moved since it was listed.
                snapshot.signature.take_if(|_| *target != snapshot.target);
                (snapshot.target, snapshot.commit, snapshot.parents) =
                    (target.clone(), Some(commit.clone()), parents.clone());
                snapshot.build = reconciler
                    .builds
                    .get(key, &settings_digest(source), tree)
                    .filter(|it| it.remotes.is_empty())
                    .map(|it| it.summary.clone());
            }
            Fact::Signature => {
                let signers = self
                    .state
                    .signers
                    .as_ref()
                    .expect("the plan asks only with spec.verify");
                let result = self.download().verify(&*reconciler.backend, signers).await;
                self.state.verified = result.is_ok().then(|| snapshot.target.clone());
                snapshot.signature = Some(result);
            }
            Fact::Ancestry => {
                let applied = snapshot.applied.as_ref().map_or("", |it| &it.id);
                let precedes = self
                    .lock_repository(remote)?
                    .has_ancestor(remote, &snapshot.target, applied)
                    .await;
                snapshot.is_fast_forward = Some(precedes.map_err(|it| Reason::FetchFailed.with(it))?);
            }
            Fact::Build => self.gather_build(snapshot).await?,
            Fact::Variants => {
                let stored = self.application()?.directories().await?;
                self.state.has_variants = !stored.lacks_variant(&reconciler.clusters_of(source)?);
                snapshot.has_variants = Some(self.state.has_variants);
            }
            Fact::Difference => {
                let build = self.build.as_ref().expect("the plan asks for the build first");
                let (application, live) = (
                    self.application()?,
                    self.cached_subscription().unwrap_or_default(),
                );
                match application.difference(&build.directory, &live).await {
                    Ok(difference) => snapshot.difference = Some(difference),
                    Err(first) => {
                        let all = application.prepare(build.directory.clone()).await.err();
                        return Err(Stop::refused(build, all.unwrap_or(first)));
                    }
                }
            }
        }
        Ok(())
    }

    async fn gather_build(&mut self, snapshot: &mut Snapshot<'_>) -> Result<(), Stop> {
        if let Some(published) = self.published.clone() {
            return self
                .build_from_root(&published, &Default::default(), snapshot)
                .await;
        }
        let (attempt, reconciler, source) = (self.attempt(), self.reconciler, self.source);
        let checkout = &self.download().checkout;
        if snapshot.build.is_none()
            && let Some(cached) = reconciler
                .builds
                .get(self.key, &settings_digest(source), &checkout.tree)
            && reconciler
                .remotes_of(source, &attempt)
                .await?
                .are_unchanged(&cached.remotes)
        {
            snapshot.build = Some(cached.summary.clone());
            return Ok(());
        }
        self.yield_to_downloads(&attempt)?;
        let built = reconciler.build(source, checkout, &attempt).await;
        self.yield_to_downloads(&attempt)?;
        let (build, cached) = built?;
        // A rollback may have happened during the build.
        if snapshot.has_variants == Some(false) {
            (snapshot.content, snapshot.has_failed_rollout) = (None, self.has_failed_rollout());
        }
        (self.build, snapshot.build, snapshot.has_objects) =
            (Some(build), Some(cached.summary.clone()), true);
        Ok(())
    }

    /// Remotes are read after the commit, and after the last request for a sync.
    pub(super) fn attempt(&mut self) -> Attempt {
        let (fetched, requested) = (
            self.download().fetched_at,
            self.reconciler.with_signals(self.key, |it| it.requested),
        );
        let target = self.download().checkout.target.clone();
        self.state
            .attempt
            .take_if(|it| it.0 != target || Some(it.1) < requested);
        let began = self.state.attempt.get_or_insert((target, Instant::now())).1;
        Attempt::new(
            &self.reconciler.remotes,
            began,
            requested.unwrap_or(fetched).max(fetched).min(began),
        )
    }

    /// Ends the reconcile if remotes are being downloaded, and queues another for when they are done.
    pub(super) fn yield_to_downloads(&self, attempt: &Attempt) -> Result<(), Stop> {
        if !attempt.is_pending() {
            return Ok(());
        }
        let (attempt, queue, job) = (
            attempt.clone(),
            self.reconciler.queue.clone(),
            Job::Reconcile(self.key.clone()),
        );
        tokio::spawn(async move {
            attempt.wait().await;
            queue.add(job);
        });
        Err(Stop::Busy)
    }

    pub(super) fn download(&self) -> &Download {
        self.download
            .as_ref()
            .expect("the plan asks for the commit first")
    }

    /// Gives the Subscription the Source's settings, and reads the application, which should have the build with this digest.
    pub(super) async fn configure_and_read(&mut self, rendered_digest: &str) -> Result<Content, Stop> {
        self.state.content_revision = newest_revision(self.cached_subscription().as_deref());
        self.state.has_variants = false;
        // Sources and Teams are not compared, but applied again.
        let digest = if Source::view(self.source).targets_hub() {
            None
        } else {
            self.application()?.configure_and_digest(rendered_digest).await?
        };
        Ok(self
            .state
            .content
            .insert(digest.map_or(Content::Incomplete, Content::Complete))
            .clone())
    }
}

impl Reconciler {
    pub(crate) async fn credentials(&self, source: &Value) -> Result<Credentials, Unsynced> {
        let (context, helpers) = (&self.context, self.credential_helpers(source));
        let read = secrets::credentials(
            context.client(),
            source,
            &self.github,
            helpers.as_ref(),
            context.env().now(),
        );
        read.await.map_err(|it| Reason::InvalidSecret.with(it))
    }

    pub(super) async fn repository_credentials(&self, source: &Value) -> Result<Credentials, Unsynced> {
        let (context, own) = (&self.context, self.credentials(source).await?);
        let read = secrets::for_repository(context.client(), source, own, &self.github, context.env().now());
        read.await.map_err(|it| Reason::InvalidSecret.with(it))
    }

    /// The helpers act as the controllers, so only Sources outside Teams get them.
    pub(crate) fn credential_helpers(&self, source: &Value) -> Option<Helm> {
        matches!(self.owner(source), Ok(Owner::Admin)).then(|| self.backend.helm())
    }
}

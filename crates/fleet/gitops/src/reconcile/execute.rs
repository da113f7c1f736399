//! Executes a [`Decision`].

use application::DryRunMode;
use fleet_api::feed::Feed;
use fleet_api::revisions::Origin;
use fleet_api::sources::{COMMIT, PARENT};
use machinery::meta;

use super::{Pass, Stop, newest_revision};
use crate::backend::Remote;
use crate::build::Build;
use crate::controller::key_of;
use crate::fetch::commits;
use crate::plan::{AppliedCommit, Content, Decision, status};

impl Pass<'_> {
    pub(super) async fn execute(&mut self, decision: Decision, remote: &Remote<'_>) -> Result<(), Stop> {
        self.repository = None;
        let mut revision = match decision {
            Decision::Keep => return Ok(()),
            Decision::Expand(revision) => return Box::pin(self.expand(revision, remote)).await,
            Decision::Refuse(cause) => return Err(Stop::Failed(cause)),
            Decision::AwaitDependency(dependency, cause) => {
                // With other credentials, the two have separate listings, and either may be the older.
                self.reconciler
                    .expire_listing(&key_of(&dependency), &self.download().checkout.target.id);
                self.reconciler.expire_listing(self.key, &dependency.applied.id);
                return Err(cause.map_or(Stop::Busy, Stop::Blocked));
            }
            Decision::Apply(revision, difference) => {
                self.record_drop(&difference, remote).await?;
                self.apply(remote, &revision).await?;
                self.read_back(revision).await?
            }
            Decision::ApplyToHub(revision) => self.apply_to_hub(revision).await?,
            Decision::Advance(revision) => revision,
        };
        let correction = Vec::from_iter(revision.correction.iter().map(|it| it.message.clone()));
        revision.warnings =
            status::warnings(&[&correction[..], &revision.warnings, &self.state.orphan_warnings].concat());
        self.state.applied = Some(revision);
        Ok(())
    }

    fn take_build(&mut self) -> Build {
        self.build
            .take()
            .expect("the plan asks for the build before it applies")
    }

    pub(super) fn now(&self) -> String {
        format!("{:.3}", self.reconciler.context.env().now())
    }

    async fn apply(&mut self, remote: &Remote<'_>, revision: &AppliedCommit) -> Result<(), Stop> {
        let mut build = self.take_build();
        let origin = Origin {
            remotes: revision.remotes.clone(),
            ..self.origin(remote, revision, &build).await
        };
        (self.state.content, self.state.is_pruned) = (None, false);
        self.application()?
            .apply(
                std::mem::take(&mut build.directory),
                origin,
                &self.reconciler.locks,
            )
            .await
            .map_err(|it| Stop::refused(&build, it))
    }

    /// Completes a revision with what the hub has stored, by which later edits are detected.
    async fn read_back(&mut self, revision: AppliedCommit) -> Result<AppliedCommit, Stop> {
        let content_digest = match self.configure_and_read(&revision.rendered_digest).await? {
            Content::Complete(digest) => digest,
            Content::Incomplete => String::new(),
        };
        // The status must not be judged by a Subscription from before the apply.
        let subscription = self.application()?.subscription().await?;
        self.state.content_revision = newest_revision(subscription.as_ref());
        self.state.applied_version = subscription.and_then(|it| meta::resource_version(&it).parse().ok());
        Ok(AppliedCommit {
            content_digest,
            applied_at: self.now(),
            ..revision
        })
    }

    /// Applies the Sources and Teams of a commit, and warns of those that it no longer has.
    async fn apply_to_hub(&mut self, mut revision: AppliedCommit) -> Result<AppliedCommit, Stop> {
        let (reconciler, mut build) = (self.reconciler, self.take_build());
        let objects = std::mem::take(&mut build.directory.objects);
        let (owner, parent) = (reconciler.owner(self.source)?, self.key.to_string());
        self.state.content = None;
        let applied = self
            .application()?
            .apply_to_hub(objects, owner.bounds().map(|it| &**it), DryRunMode::No)
            .await
            .map_err(|it| Stop::refused(&build, it))?;
        let sources = reconciler
            .sources
            .keys()
            .into_iter()
            .filter_map(|it| reconciler.sources.get_key(&it));
        self.state.orphan_warnings = sources
            .chain(reconciler.teams.list())
            .filter(|it| meta::annotation(it, PARENT) == Some(&parent))
            .map(|it| Feed::from_object(&it))
            .filter(|it| !applied.contains(it))
            .map(|it| format!("{it} is no longer in the directory, and keeps running until you delete it"))
            .collect();
        if self
            .state
            .applied
            .as_ref()
            .is_none_or(|it| it.rendered_digest != revision.rendered_digest)
        {
            revision.applied_at = self.now();
        }
        (self.state.content, self.state.is_pruned) =
            (Some(Content::Complete(revision.content_digest.clone())), true);
        Ok(revision)
    }

    /// Returns the commits that the next revision comes from. If the history cannot be read, that is the newest one.
    async fn origin(&self, remote: &Remote<'_>, next: &AppliedCommit, build: &Build) -> Origin {
        let (download, checkout) = (self.download(), &self.download().checkout);
        let from = |touching| commits::origin(&next.resolved_ref, &checkout.commit, touching);
        let previous = self
            .state
            .applied
            .as_ref()
            .filter(|it| it.url == next.url && it.settings_digest == next.settings_digest);
        match previous {
            // No commit has changed the objects since the last apply.
            Some(previous) if previous.rendered_digest == next.rendered_digest => {
                let (origin, subscription) =
                    (from(Vec::new()), self.cached_subscription().unwrap_or_default());
                Origin {
                    commit: meta::annotation(&subscription, COMMIT)
                        .map(str::to_owned)
                        .or(origin.commit),
                    ..origin
                }
            }
            Some(previous) if checkout.parents == [&*previous.id] => from(vec![checkout.commit.clone()]),
            Some(previous) if !remote.is_oci() && previous.id != next.id => {
                let log = download
                    .log(&*self.reconciler.backend, remote, &previous.id)
                    .await;
                let log = log.inspect_err(|error| tracing::warn!(source = ?self.key, error, "cannot list the commits since the last revision"));
                from(commits::touching(
                    &log.unwrap_or_default(),
                    remote.spec.path,
                    &build.files,
                ))
            }
            Some(_) | None => from(Vec::new()),
        }
    }
}

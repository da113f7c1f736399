//! Decides what a Source does next. Pure: [`next`] maps a [`Snapshot`] to a [`Step`].
//!
//! Facts are expensive here, so a snapshot starts with few of them. The plan asks for the one that it needs
//! ([`Step::Gather`]), and is called again with it, until it has a [`Decision`].

pub(crate) mod drops;
pub(crate) mod siblings;
pub(crate) mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use application::source::Difference;
use fleet_api::revisions::Commit;
use fleet_api::roots::{FIRST_TRANSLATION, TRANSLATION};
use fleet_api::sources::{Correction, FETCH, FORCE, SYNCED, Source, Spec};
use machinery::{conditions, meta};
use serde_json::Value;

use self::siblings::SourceInfo;
use self::status::{Reason, Unsynced};
use crate::LocalRepositories;
use crate::Settings;
use crate::fetch::refs::{HEADS, Target};

/// `status.revision` of a Source, which is not a SubscriptionRevision.
pub(crate) type AppliedCommit = fleet_api::sources::Revision;

/// What is known of one Source. A field that names a [`Fact`] is empty until that has been gathered.
pub(crate) struct Snapshot<'a> {
    pub(crate) source: &'a Value,
    /// `status.revision`: the commit that the hub has.
    pub(crate) applied: Option<AppliedCommit>,
    /// The commit that `spec.ref` resolves to.
    pub(crate) target: Target,
    /// The Sources in `spec.dependsOn`.
    pub(crate) dependencies: Vec<Arc<SourceInfo>>,
    /// Whether its Subscription delivers any object.
    pub(crate) has_delivered: bool,
    /// Whether its Rollout has failed, and would take any new content for another attempt.
    pub(crate) has_failed_rollout: bool,
    /// [`Fact::Variants`].
    pub(crate) has_variants: Option<bool>,
    /// [`Fact::Content`].
    pub(crate) content: Option<Content>,
    /// [`Fact::Commit`].
    pub(crate) commit: Option<Commit>,
    /// [`Fact::Commit`].
    pub(crate) parents: Vec<String>,
    /// [`Fact::Signature`], or from an earlier check of the target with the same signers.
    pub(crate) signature: Option<Result<(), String>>,
    /// Whether the applied commit may have been decrypted with other keys than the Source has now.
    pub(crate) has_new_keys: bool,
    /// Whether a sync was requested since the last successful one, which makes it read its remotes again.
    pub(crate) is_requested: bool,
    /// [`Fact::Ancestry`].
    pub(crate) is_fast_forward: Option<bool>,
    /// [`Fact::Build`], or with [`Fact::Commit`] from the build cache.
    pub(crate) build: Option<BuildSummary>,
    /// [`Fact::Build`]. The build cache does not hold the objects.
    pub(crate) has_objects: bool,
    /// [`Fact::Build`], if it [is corrected](Self::is_corrected): what differs.
    pub(crate) corrections: String,
    /// [`Fact::Difference`].
    pub(crate) difference: Option<Difference>,
}

/// What the hub has of a Source's application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Content {
    /// Nothing, or the result of an interrupted apply.
    Incomplete,
    /// Templates and Overrides with this digest.
    Complete(String),
}

/// What the plan needs of a build.
#[derive(Debug, Clone, Default)]
pub(crate) struct BuildSummary {
    /// Of the objects.
    pub(crate) digest: String,
    pub(crate) warnings: Vec<String>,
    pub(crate) remotes: Vec<String>,
}

#[derive(Debug)]
pub(crate) enum Step {
    Gather(Fact),
    Decide(Box<Decision>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fact {
    /// What the hub has of the application. Gathering it also gives the Subscription the Source's selector, dependencies
    /// and health rules, which need no commit.
    Content,
    /// Whether the application has a variant for each cluster that can have one.
    Variants,
    /// The target, downloaded.
    Commit,
    /// Whether a key of `spec.verify` has signed it.
    Signature,
    /// Whether the applied commit precedes the target.
    Ancestry,
    /// The objects of the Source's directory.
    Build,
    /// What they take from the application.
    Difference,
}

#[derive(Debug)]
pub(crate) enum Decision {
    /// The hub has the commit.
    Keep,
    /// The commit changes none of the objects, so only the status moves to it. There is no new
    /// SubscriptionRevision, and a rollback stays in effect.
    Advance(AppliedCommit),
    /// Apply the objects as an application.
    Apply(AppliedCommit, Difference),
    /// Apply the Sources and Teams of a Source with `target: hub`.
    ApplyToHub(AppliedCommit),
    /// Translate the definitions of a root, and apply their Sources.
    Expand(AppliedCommit),
    /// This Source must apply the commit first. While it is only busy, there is nothing to report.
    AwaitDependency(Arc<SourceInfo>, Option<Unsynced>),
    /// Write nothing, and try again later.
    Refuse(Unsynced),
}

impl From<Decision> for Step {
    fn from(decision: Decision) -> Self {
        Self::Decide(Box::new(decision))
    }
}

/// Returns what a Source fetches, or why it must not. `team` owns its namespace.
pub(crate) fn admit<'a>(
    source: &'a Value,
    local: &LocalRepositories,
    team: Option<&str>,
) -> Result<Spec<'a>, Unsynced> {
    if Source::view(source).spec().suspend() == Some(true) {
        return Err(Reason::Suspended.with("it is suspended, so new revisions are not delivered"));
    }
    admit_urls(source, local, team)
}

/// Like [`admit`], also for a suspended Source.
pub(crate) fn admit_urls<'a>(
    source: &'a Value,
    local: &LocalRepositories,
    team: Option<&str>,
) -> Result<Spec<'a>, Unsynced> {
    let spec = Spec::parse(source).map_err(|problem| Reason::InvalidSpec.with(problem))?;
    let remotes = Source::view(source)
        .spec()
        .remotes()
        .iter()
        .map(|it| ("remotes", it));
    for (field, url) in remotes.chain([("url", spec.url)]) {
        if (url.starts_with('/') || url.starts_with("file:")) && (!local.allows(url) || team.is_some()) {
            return Err(Reason::InvalidSpec.with(format!(
                "spec.{field}: a local repository needs --allow-local-sources for `tombolo up` or `controllers`, and a namespace of no Team"
)));
        }
    }
    Ok(spec)
}

/// Returns whether `source sync --force` has yet to be handled.
pub(crate) fn is_forced(source: &Value) -> bool {
    meta::annotation(source, FORCE)
        .is_some_and(|it| Source::view(source).status().last_handled_force() != Some(it))
}

pub(crate) fn next(snapshot: &Snapshot<'_>) -> Step {
    let Snapshot { source, target, .. } = snapshot;
    let (view, settings) = (Source::view(source), settings_digest(source));
    let is_forced = is_forced(source);
    // `source sync --force` disregards what was applied, and waits for no other Source.
    let applied = snapshot.applied.as_ref().filter(|_| !is_forced);
    let on_same_ref = applied.filter(|it| it.url == view.spec().url() && it.resolved_ref == target.reference);

    match &snapshot.signature {
        _ if !view.spec().verify().is_present() => {}
        None if snapshot.commit.is_none() => return Step::Gather(Fact::Commit),
        None => return Step::Gather(Fact::Signature),
        Some(Err(problem)) => return Decision::Refuse(Reason::Unverified.with(problem)).into(),
        Some(Ok(())) => {}
    }
    // What a root and its applications deliver can change without a commit.
    if !(snapshot.has_new_keys || view.is_root() || view.root().is_some())
        && on_same_ref.is_some_and(|it| {
            it.id == target.id
                && it.settings_digest == settings
                && (it.remotes.is_empty() || !snapshot.is_requested)
        })
        && let Some(step) = snapshot.if_complete(Decision::Keep)
    {
        return step;
    }
    let Some(commit) = &snapshot.commit else {
        return Step::Gather(Fact::Commit);
    };
    if let Some(step) = on_same_ref.and_then(|it| snapshot.check_force_push(it)) {
        return step;
    }
    let none = view.is_root().then(BuildSummary::default);
    let Some(build) = snapshot.build.as_ref().or(none.as_ref()) else {
        return Step::Gather(Fact::Build);
    };
    let revision = AppliedCommit {
        name: target.name(),
        id: target.id.clone(),
        resolved_ref: target.reference.clone(),
        url: view.spec().url().to_owned(),
        author: commit.author.clone(),
        subject: commit.subject.clone(),
        settings_digest: settings,
        rendered_digest: build.digest.clone(),
        warnings: build.warnings.clone(),
        remotes: build.remotes.clone(),
        translation: view.root().map(|_| TRANSLATION),
        correction: None,
        // An apply replaces `applied_at` and `content_digest`.
        ..snapshot.applied.clone().unwrap_or_default()
    };
    if view.is_root() {
        return Decision::Expand(revision).into();
    }
    if let Some(step) = applied.and_then(|it| snapshot.without_apply(it, &revision)) {
        return step;
    }
    if !is_forced && snapshot.keeps_its_hold() {
        let name = meta::name(source);
        let message =
            format!("an earlier release of Tombolo held it; deliver it with `tombolo source sync {name}`");
        return Decision::Refuse(Reason::Held.with(message)).into();
    }
    if !is_forced && let Some(decision) = siblings::await_dependency(snapshot) {
        return decision.into();
    }
    if !snapshot.has_objects {
        Step::Gather(Fact::Build)
    } else if view.targets_hub() {
        Decision::ApplyToHub(revision).into()
    } else if is_forced || !snapshot.has_delivered {
        Decision::Apply(revision, Difference::default()).into()
    } else {
        let apply = |it| Decision::Apply(revision, it).into();
        snapshot
            .difference
            .clone()
            .map_or(Step::Gather(Fact::Difference), apply)
    }
}

impl<'a> Snapshot<'a> {
    /// Returns the snapshot of a Source that has applied nothing, and has no related Sources.
    pub(crate) fn new(source: &'a Value, target: Target) -> Self {
        Self {
            source,
            applied: None,
            target,
            dependencies: Vec::new(),
            has_delivered: false,
            has_failed_rollout: false,
            has_variants: Some(true),
            content: None,
            commit: None,
            parents: Vec::new(),
            signature: None,
            has_new_keys: false,
            is_requested: false,
            is_fast_forward: None,
            build: None,
            has_objects: false,
            corrections: String::new(),
            difference: None,
        }
    }

    /// Returns whether the applied commit has another build, only because this release translates it differently.
    pub(crate) fn is_corrected(&self) -> bool {
        let both = self.applied.as_ref().zip(self.build.as_ref());
        self.has_earlier_translation()
            && both.is_some_and(|(applied, build)| {
                applied.id == self.target.id && applied.rendered_digest != build.digest
            })
    }

    /// Returns whether it is a root's application that was applied, or else created, with an earlier [`TRANSLATION`]. An upgrade
    /// changes no workload, so what only the new translation would deliver waits for a sync.
    fn has_earlier_translation(&self) -> bool {
        let translation = match &self.applied {
            Some(applied) => applied.translation,
            None => meta::annotation(self.source, FIRST_TRANSLATION).and_then(|it| it.parse().ok()),
        };
        Source::view(self.source).root().is_some() && translation < Some(TRANSLATION)
    }

    fn is_sync_requested(&self) -> bool {
        meta::annotation(self.source, FETCH) != Source::view(self.source).status().last_handled_fetch()
    }

    /// Returns whether a hold may have ended only because the translation has changed, and no sync is requested.
    fn keeps_its_hold(&self) -> bool {
        let is_held = conditions::condition(self.source, SYNCED).is_some_and(|it| it["reason"] == "Held");
        is_held && self.has_earlier_translation() && !self.is_sync_requested()
    }

    /// Returns the step for a commit that needs no apply. A corrected translation waits for a change or a requested sync.
    fn without_apply(&self, applied: &AppliedCommit, next: &AppliedCommit) -> Option<Step> {
        let correction = if applied.settings_digest != next.settings_digest {
            return None;
        } else if applied.rendered_digest == next.rendered_digest {
            applied.correction.clone()
        } else if !self.is_corrected() {
            return None;
        } else if !self.has_objects {
            return Some(Step::Gather(Fact::Build));
        } else {
            let (name, fields) = (meta::name(self.source), &self.corrections);
            Some(Correction {
                applied_digest: applied
                    .correction
                    .as_ref()
                    .map_or(&applied.rendered_digest, |it| &it.applied_digest)
                    .clone(),
                message: format!(
                    "a corrected translation waits for the next change, or for `tombolo source sync {name}`; it changes {fields}"
                ),
            })
        };
        if correction.is_some() && self.is_sync_requested() {
            return None;
        }
        self.if_complete(Decision::Advance(AppliedCommit {
            correction,
            ..next.clone()
        }))
    }

    /// Takes a decision that writes no objects, unless the hub lacks some. A missing variant does not count while applying
    /// it would undo a rollback or an edit.
    fn if_complete(&self, decision: Decision) -> Option<Step> {
        let may_add = !self.has_failed_rollout
            && check_unmodified(self.applied.as_ref(), self.content.as_ref()).is_ok();
        match self.content {
            None => Some(Step::Gather(Fact::Content)),
            Some(Content::Complete(_)) => match self.has_variants {
                None if may_add => Some(Step::Gather(Fact::Variants)),
                Some(false) if may_add => None,
                Some(_) | None => Some(decision.into()),
            },
            Some(Content::Incomplete) => None,
        }
    }

    /// Returns `None` if the target may follow the applied commit.
    fn check_force_push(&self, applied: &AppliedCommit) -> Option<Step> {
        let may_follow = !self.target.reference.starts_with(HEADS)
            || Source::view(self.source).spec().allow_force_push() == Some(true)
            || applied.id == self.target.id
            || self.parents.contains(&applied.id);
        match self.is_fast_forward {
            _ if may_follow => None,
            Some(true) => None,
            None => Some(Step::Gather(Fact::Ancestry)),
            Some(false) => {
                let message = format!(
                    "the branch was force-pushed and no longer has {}; accept that with `source sync --force` or spec.allowForcePush",
                    applied.name
                );
                Some(Decision::Refuse(Reason::ForcePushed.with(message)).into())
            }
        }
    }
}

/// Reports an application that no longer is as it was applied.
pub(crate) fn check_unmodified(
    applied: Option<&AppliedCommit>,
    content: Option<&Content>,
) -> Result<(), Unsynced> {
    let Some(applied) = applied else { return Ok(()) };
    if matches!(content, Some(Content::Complete(digest)) if *digest == applied.content_digest) {
        return Ok(());
    }
    Err(Reason::Modified.with(format!(
        "it was edited or rolled back on the hub since {}; the next change in the repository or `source sync --force` replaces that",
        applied.name
    )))
}

pub(crate) fn settings_digest(source: &Value) -> String {
    Settings::of(source).digest()
}

//! The order among *siblings*: the Sources that follow the same commits.

use std::sync::Arc;

use fleet_api::sources::{EXCLUDED, FETCH, MODIFIED, Pending, SUSPENDED, SYNCED, Source};
use machinery::{conditions, meta};
use serde_json::Value;

use super::status::{Reason, Unsynced};
use super::{Decision, Snapshot, settings_digest};
use crate::fetch::refs::{HEADS, Target};

/// What other Sources need to know of a Source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SourceInfo {
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// The result of [`repository_of`].
    pub(crate) repository: String,
    reference: Option<String>,
    pub(crate) settings_digest: String,
    pub(crate) targets_hub: bool,
    pub(crate) is_root: bool,
    /// For the application of a root, whether it lacks what the root has built for it.
    pub(crate) is_outdated: bool,
    /// Whether its objects can change without a commit.
    pub(crate) has_remotes: bool,
    is_deleting: bool,
    /// Whether `source sync` or a webhook awaits its status.
    pub(crate) has_request: bool,
    pub(crate) applied: Target,
    /// The digest of the objects that it has applied.
    pub(crate) rendered_digest: String,
    pub(crate) progress: Progress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It applies new commits.
    Following,
    /// A user has changed its application. That stays until a commit changes its objects.
    Modified,
    Suspended,
    Failed,
}

/// Returns a Source's URL without the suffixes that make no difference.
pub(crate) fn repository_of(source: &Value) -> &str {
    Source::view(source)
        .spec()
        .url()
        .trim_end_matches('/')
        .trim_end_matches(".git")
}

impl SourceInfo {
    pub(crate) fn new(source: &Value) -> Self {
        let view = Source::view(source);
        let revision = view.status().revision();
        let synced = conditions::condition(source, SYNCED).unwrap_or(&Value::Null);
        Self {
            namespace: meta::namespace(source).to_owned(),
            name: meta::name(source).to_owned(),
            repository: repository_of(source).to_owned(),
            reference: view.spec().reference().map(str::to_owned),
            settings_digest: settings_digest(source),
            targets_hub: view.targets_hub(),
            is_root: view.is_root(),
            is_outdated: false,
            has_remotes: !revision.remotes().is_empty(),
            is_deleting: meta::is_deleting(source),
            has_request: meta::annotation(source, FETCH) != view.status().last_handled_fetch(),
            applied: Target::new(revision.resolved_ref(), revision.id()),
            rendered_digest: revision.rendered_digest().to_owned(),
            progress: if view.spec().suspend() == Some(true)
                || view.root().is_some() && (synced["reason"] == SUSPENDED || synced["reason"] == EXCLUDED)
            {
                Progress::Suspended
            } else if synced["reason"] == MODIFIED {
                Progress::Modified
            } else if synced["status"] != "False" {
                Progress::Following
            } else {
                Progress::Failed
            },
        }
    }

    pub(crate) fn namespaced_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// Returns whether this follows the same commits as `other`, whose ref resolves to `reference`.
    pub(crate) fn is_sibling_of(&self, other: &Self, reference: &str) -> bool {
        let is_same_branch = reference.starts_with(HEADS) && self.applied.reference == reference;
        self.repository == other.repository
            && (is_same_branch || self.reference == other.reference)
            && (&self.namespace, &self.name) != (&other.namespace, &other.name)
            && !self.is_deleting
    }

    /// Returns whether this is a sibling that may have other objects, once it has read the commit and its remotes.
    pub(crate) fn may_change(&self, other: &Self, target: &Target) -> bool {
        self.is_behind(other, target) || self.has_remotes && self.is_sibling_of(other, &target.reference)
    }

    /// Returns whether this is a sibling that has yet to apply the commit that `other` is about to.
    pub(crate) fn is_behind(&self, other: &Self, target: &Target) -> bool {
        self.is_sibling_of(other, &target.reference) && (self.applied.id != target.id || self.is_outdated)
    }
}

/// Decides to wait for a dependency that has yet to apply the same commit.
pub(super) fn await_dependency(snapshot: &Snapshot<'_>) -> Option<Decision> {
    let (own, target) = (SourceInfo::new(snapshot.source), &snapshot.target);
    let dependency = snapshot.dependencies.iter().find(|other| {
        let is_due = matches!(other.progress, Progress::Following | Progress::Failed);
        is_due && !other.targets_hub && !other.is_root && other.is_behind(&own, target)
    })?;
    let source = dependency.namespaced_name();
    let message = format!("it depends on Source {source}, which must apply this revision first");
    let cause = Unsynced {
        pending: Some(Pending {
            id: target.id.clone(),
            source,
            object: None,
        }),
        ..Reason::WaitingForDependency.with(message).at(target)
    };
    Some(Decision::AwaitDependency(
        Arc::clone(dependency),
        (dependency.progress != Progress::Following).then_some(cause),
    ))
}

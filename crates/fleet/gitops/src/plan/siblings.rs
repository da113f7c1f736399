//! The order among *siblings*: the Sources that follow the same commits.

use std::sync::Arc;

use application::applied::contains_feed;
use fleet_api::data::may_hold_data;
use fleet_api::feed::Feed;
use fleet_api::sources::{FETCH, MODIFIED, Pending, SOURCES, SUSPENDED, SYNCED, Source};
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
    progress: Progress,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Progress {
    /// It applies new commits.
    Following,
    /// A user has suspended it, or has changed its application.
    Stopped,
    /// Only the removals of this commit are left.
    AwaitsHandover(String),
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
        let (revision, pending) = (view.status().revision(), view.status().pending());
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
                || synced["reason"] == MODIFIED
                || view.root().is_some() && synced["reason"] == SUSPENDED
            {
                Progress::Stopped
            } else if synced["status"] != "False" {
                Progress::Following
            } else if pending.object().is_some() {
                Progress::AwaitsHandover(pending.id().to_owned())
            } else {
                Progress::Failed
            },
        }
    }

    pub(crate) fn namespaced_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// Returns whether it waits for a handover in a commit. It has then applied all that a sibling may wait for.
    pub(crate) fn awaits_handover(&self, target: &Target) -> bool {
        matches!(&self.progress, Progress::AwaitsHandover(id) if *id == target.id)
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
        let is_due = match &other.progress {
            Progress::Following | Progress::Failed => true,
            Progress::AwaitsHandover(id) => *id != target.id,
            Progress::Stopped => false,
        };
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

/// A sibling of the same Team that a commit changes, and that has yet to apply it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sibling {
    /// `NAMESPACE/NAME`.
    pub(crate) name: String,
    /// What its Subscription delivers now.
    pub(crate) delivered: Vec<Feed>,
    /// What it has in the commit, or `None` if that cannot be built.
    pub(crate) built: Option<Arc<[Feed]>>,
    /// If it cannot be built, the objects in its files. Their namespaces may not be final.
    pub(crate) written: Vec<Feed>,
    /// Whether it may be about to drop what it delivers, such as for a commit that this one reverts.
    pub(crate) applies_other_commit: bool,
    /// See [`SourceInfo::awaits_handover`].
    pub(crate) awaits_handover: bool,
}

/// Returns whether data may move between two feeds because one is a chart, whose objects are unknown here.
fn may_share_data(a: &Feed, b: &Feed) -> bool {
    (a.is_chart() || b.is_chart()) && may_hold_data(a) && may_hold_data(b)
}

impl Sibling {
    fn delivers(&self, feed: &Feed) -> bool {
        contains_feed(&self.delivered, feed)
    }

    /// Returns whether it may be waiting for another Source to apply a feed.
    pub(super) fn may_await(&self, feed: &Feed, is_new: bool) -> bool {
        let mut related = self.delivered.iter().filter(|it| may_share_data(it, feed));
        if is_new {
            self.delivers(feed) || related.next().is_some()
        } else {
            feed.is_chart() && related.any(|it| !contains_feed(self.built.as_deref().unwrap_or_default(), it))
        }
    }

    /// One that cannot be built is assumed to take over whatever holds data, or is new in its files.
    fn may_take_over(&self, feed: &Feed, remaining: &[Feed]) -> bool {
        let is_new = |it| self.applies_other_commit || !self.delivers(it);
        // What only some directories have counts as dropped in every commit, which must not wait for every chart.
        let may_gain = |it: &Feed| it.is_chart() && !self.awaits_handover && !contains_feed(remaining, feed);
        let mut built = self.built.as_deref().unwrap_or_default().iter();
        let names = |all: &[Feed]| all.iter().any(|it| it.kind == feed.kind && it.name == feed.name);
        let may_have = match &self.built {
            Some(built) => contains_feed(built, feed),
            None => {
                fleet_api::data::needs_confirmation(feed) || names(&self.written) && !names(&self.delivered)
            }
        };
        may_have && is_new(feed) || built.any(|it| may_share_data(feed, it) && (is_new(it) || may_gain(it)))
    }
}

/// Returns why a Source must wait, if a sibling has yet to take over an object that it drops. `remaining` is what
/// none of its directories loses.
pub(super) fn pending_handover(
    siblings: &[Sibling],
    dropped: &[&Feed],
    remaining: &[Feed],
    target: &Target,
) -> Option<Unsynced> {
    siblings.iter().find_map(|sibling| {
        let (feed, source) = (*dropped.iter().find(|it| sibling.may_take_over(it, remaining))?, sibling.name.clone());
        let message = format!(
            "{feed} may have moved to Source {source}, which must apply this revision first; `source sync --force` deletes it without waiting"
        );
        Some(Unsynced {
            pending: Some(Pending { id: target.id.clone(), source, object: Some(feed.clone()) }),
            ..Reason::WaitingForHandover.with(message)
        })
    })
}

/// Returns the Sources that a Source with `target: hub` creates when it applies these objects.
pub(crate) fn new_children(
    parent: &Value,
    mut objects: Vec<Value>,
    exists: impl Fn(&Value) -> bool,
) -> Vec<Arc<Value>> {
    let namespace = Source::view(parent)
        .spec()
        .default_namespace()
        .unwrap_or(meta::namespace(parent));
    objects.retain(|it| meta::kind(it) == SOURCES.kind);
    for child in objects.iter_mut().filter(|it| meta::namespace(it).is_empty()) {
        meta::set_text(child, "namespace", namespace);
    }
    objects
        .into_iter()
        .filter(|it| !exists(it))
        .map(Arc::new)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_parent_creates_the_sources_that_do_not_exist() {
        let object =
            |kind, namespace, name| json!({"kind": kind, "metadata": {"namespace": namespace, "name": name}});
        let objects = vec![
            object("Source", "", "old"),
            object("Source", "", "new"),
            object("Source", "b", "old"),
            object("Team", "", "new"),
        ];
        let created = new_children(&object("Source", "a", "all"), objects, |it| {
            meta::namespaced_name(it) == "a/old"
        });
        assert_eq!(
            Vec::from_iter(created.iter().map(|it| meta::namespaced_name(it))),
            ["a/new", "b/old"]
        );
    }
}

//! Rollouts: new content reaches a Subscription's clusters wave by wave, and is rolled back if it fails.
//!
//! A cluster gets the version in its Base's annotation ([`crate::revision::version`]), and a Base without one waits. Updating a
//! cluster means changing that annotation. All progress is stored in the Rollout's status and in the Bases, so a plan
//! can be interrupted after any write and the next one resumes.
//!
//! Writes are ordered: first the Secrets that store a version, then the status that names it, then the Bases, and last
//! the deletion of unreferenced Secrets.

mod baseline;
pub mod checks;
mod conditions;
mod gates;
mod member;
pub(crate) mod pre_pull;
mod reconciler;
mod spec;
mod state;

pub mod sync_windows;
mod waves;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::base_state::BaseState;
use fleet_api::entry::Reference;
use fleet_api::revisions::Name;
use fleet_api::rollouts::Rollout;
use fleet_api::{kubernetes, reasons};
use jiff::Timestamp;
use machinery::meta;
use serde_json::Value;

use crate::action::{Action, Next, Plan};
use crate::feed::Feed;
use crate::revision::version::{Index, Version};
use crate::rows::DescriptionRow;

use self::member::Member;
pub use self::reconciler::is_final;
pub use self::spec::SpecError;
use self::state::State;
pub use self::waves::FAIL_FAST;
pub use self::window::validate_windows;

/// The inputs of [`plan`].
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The Subscription, if it exists.
    pub subscription: Option<&'a Value>,
    /// All Rollouts that target the Subscription.
    pub rollouts: &'a [Arc<Value>],
    pub bases: &'a [Arc<Value>],
    /// The Descriptions that are labelled with the Subscription's UID.
    pub descriptions: &'a [Arc<DescriptionRow>],
    /// Returns the Description of a row.
    pub description: &'a dyn Fn(&DescriptionRow) -> Option<Arc<Value>>,
    /// Returns the object that a reference stands for, if it can be read.
    pub payload: &'a dyn Fn(&Reference) -> Option<Value>,
    /// Looks up a ManagedCluster by namespace and name.
    pub cluster: &'a dyn Fn(&str, &str) -> Option<Arc<Value>>,
    /// Returns since when the cluster of a namespace has had no tunnel and sent no heartbeat.
    pub disconnected_since: &'a dyn Fn(&str) -> Option<Timestamp>,
    /// Looks up a feed's template.
    pub template: &'a dyn Fn(&Feed) -> Option<Arc<Value>>,
    pub globalizations: &'a [Arc<Value>],
    /// Returns the feeds that would be added, changed or removed if a Base were rendered from a version, keeping its
    /// current replicas.
    pub changed_feeds: &'a dyn Fn(&Value, &Version) -> BTreeSet<Feed>,
    /// Returns which dependency new content is waiting for in a cluster namespace, if any.
    pub unmet_dependency: &'a dyn Fn(&str) -> Option<String>,
    /// Returns the latest answer to a check's query, which may be for an earlier request.
    pub search: &'a dyn Fn(&checks::Request) -> Option<Arc<checks::Answer>>,
    /// The Secrets that store the Subscription's revisions, by name.
    pub secrets: &'a BTreeMap<&'a str, &'a Arc<Value>>,
    /// The names of those that its history refers to, or `None` if they are not known, so that none may be deleted.
    pub recorded_secrets: Option<&'a BTreeSet<String>>,
    /// The versions in its history with their revisions, newest first.
    pub history: &'a [(String, Name)],
    /// The namespace of those Secrets.
    pub reserved_namespace: &'a str,
    pub now: Timestamp,
}

impl View<'_> {
    fn secret(&self, name: &str) -> Option<Arc<Value>> {
        self.secrets
            .get(name)
            .copied()
            .filter(|it| !meta::is_deleting(it))
            .cloned()
    }

    fn revision_of(&self, version: &str) -> Option<Name> {
        Some(self.history.iter().find(|it| it.0 == version)?.1.clone())
    }

    /// Names a version in a message.
    fn title(&self, version: &str) -> String {
        fleet_api::rollouts::version_title(version, self.revision_of(version))
    }
}

/// Returns the active one of a Subscription's Rollouts, which is the oldest.
pub fn active(rollouts: &[Arc<Value>]) -> Option<&Arc<Value>> {
    let alive = rollouts.iter().filter(|it| !meta::is_deleting(it));
    alive.min_by_key(|it| (meta::creation_timestamp(it), meta::name(it)))
}

/// Returns each bound cluster's wave in the active Rollout, by cluster namespace. The map is empty if there is no
/// Rollout or it is invalid.
pub fn waves(
    rollouts: &[Arc<Value>],
    subscription: &Value,
    bases: &[Arc<Value>],
    cluster: &dyn Fn(&str, &str) -> Option<Arc<Value>>,
) -> BTreeMap<String, String> {
    let Some(rollout) = active(rollouts) else {
        return BTreeMap::new();
    };
    let Ok(spec) = spec::Spec::from_rollout(rollout) else {
        return BTreeMap::new();
    };
    let members = Member::all(subscription, bases, &[], cluster);
    let target = State::from_rollout(rollout).target.unwrap_or_default();
    let waves = waves::memberships(&spec.waves, &members, &target);
    let namespace_of = |member: &usize| meta::namespace(&members[*member].cluster).to_owned();
    let members = |(name, members): &(String, Vec<usize>)| -> Vec<(String, String)> {
        members
            .iter()
            .map(|it| (namespace_of(it), name.clone()))
            .collect()
    };
    waves.iter().flat_map(members).collect()
}

/// Returns the versions that a Rollout and its Subscription's Bases refer to, oldest first as far as that is known.
pub fn versions_in_use(rollout: &Value, bases: &[Arc<Value>]) -> Vec<String> {
    let status = Rollout::view(rollout).status();
    let named = [
        status.previous_version(),
        status.stable_version(),
        status.failed_version(),
        status.target_version(),
    ];
    let mut assigned = BTreeSet::from_iter(bases.iter().filter_map(|it| BaseState::of(it).version()));
    assigned.retain(|it| !named.contains(&Some(it)));
    let mut all = Vec::from_iter(
        assigned
            .into_iter()
            .chain(named.into_iter().flatten())
            .map(str::to_owned),
    );
    all.dedup();
    all
}

/// Reconciles a Subscription's Rollouts and the Secrets that store its versions.
pub fn plan(view: &View<'_>) -> Plan {
    // API timestamps have a resolution of one second.
    let now = Timestamp::from_second(view.now.as_second()).unwrap_or(view.now);
    let view = &View { now, ..*view };
    let mut plan = Plan::default();
    let active_rollout = active(view.rollouts);
    for other in view.rollouts.iter().filter(|it| !meta::is_deleting(it)) {
        if let Some(active_rollout) = active_rollout.filter(|it| meta::uid(it) != meta::uid(other)) {
            let message = format!(
                "ignored: the older Rollout {} controls this Subscription",
                meta::name(active_rollout)
            );
            let state = State::from_rollout(other).reset();
            report_blocked(view, other, state, reasons::ANOTHER_ROLLOUT, message, &mut plan);
        }
    }
    let mut retained = Retained::default();
    match (active_rollout, view.subscription) {
        (Some(rollout), None) => {
            let subscription = Rollout::view(rollout).spec().subscription();
            let message = format!("Subscription {subscription} does not exist");
            // A later Subscription of the same name must start from scratch.
            let state = State::from_rollout(rollout).reset();
            report_blocked(
                view,
                rollout,
                state,
                reasons::SUBSCRIPTION_NOT_FOUND,
                message,
                &mut plan,
            );
        }
        (Some(rollout), Some(subscription)) => {
            if meta::is_deleting(subscription) {
                return plan;
            }
            match spec::Spec::from_rollout(rollout) {
                Err(error) => {
                    let state = State::from_rollout(rollout);
                    let message = error.to_string();
                    report_blocked(view, rollout, state, reasons::INVALID_ROLLOUT, message, &mut plan);
                    // The stored versions and the Bases are left unchanged.
                    return plan;
                }
                Ok(spec) => retained = reconciler::reconcile(view, rollout, subscription, &spec, &mut plan),
            }
        }
        (None, Some(_)) => {
            let in_use = view.bases.iter().filter_map(|it| BaseState::of(it).version());
            retained.versions.extend(in_use.map(str::to_owned));
        }
        (None, None) => {}
    }
    collect_garbage(view, retained, &mut plan);
    plan
}

/// The versions and Secrets that must not be garbage-collected.
#[derive(Default)]
struct Retained {
    versions: BTreeSet<String>,
    /// The Secrets of versions that this plan may be about to store.
    secrets: BTreeSet<String>,
}

/// Deletes the Secrets that store no revision, retained version or effective override.
fn collect_garbage(view: &View<'_>, retained: Retained, plan: &mut Plan) {
    let Some(recorded) = view.recorded_secrets else {
        return;
    };
    let Retained {
        versions,
        secrets: mut needed,
    } = retained;
    if let Some(subscription) = view.subscription {
        for version in &versions {
            // An unreadable version is useless, so its Secrets are not retained.
            if let Ok(index) = Index::load(version, subscription, &|name| view.secret(name)) {
                needed.extend(index.secret_names(version));
            }
        }
    }
    needed.extend(
        view.bases
            .iter()
            .flat_map(|it| crate::overrides::deferred::secret_names(it)),
    );
    for (name, secret) in view.secrets {
        if !needed.contains(*name) && !recorded.contains(*name) && !meta::is_deleting(secret) {
            plan.push(Action::delete(&kubernetes::SECRETS, secret));
        }
    }
}

/// Reports why a Rollout is not acted on.
fn report_blocked(
    view: &View<'_>,
    rollout: &Value,
    mut state: State,
    reason: &str,
    message: String,
    plan: &mut Plan,
) {
    state.set_condition(view, rollout, reasons::PROGRESSING, false, reason, &message);
    if let Some(write) = state.status_patch(view, rollout) {
        plan.push(write);
        plan.push(Action::warning(rollout, reason, message.clone()));
    }
    plan.next = Next::Blocked(message);
}

/// The content that a Subscription's Rollouts assign to a Base.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Assignment {
    /// The current templates.
    Current,
    /// The version of this name.
    Version(String),
    /// No new content for now, for this reason.
    Wait(String),
}

/// On a Subscription: with `true`, it stops where it is when its Rollout is deleted, and does not go to all clusters.
pub const NEEDS_ROLLOUT: &str = "apps.tombolo.io/needs-rollout";

/// Returns the content to render a Base from. `rollouts` are those that target its Subscription.
pub fn assignment(base: &Value, subscription: &Value, rollouts: &[Arc<Value>]) -> Assignment {
    match (active(rollouts), BaseState::of(base).version()) {
        (Some(_), Some(version)) => Assignment::Version(version.to_owned()),
        (Some(rollout), None) => {
            Assignment::Wait(format!("waiting for its wave of Rollout {}", meta::name(rollout)))
        }
        (None, _) if meta::annotation(subscription, NEEDS_ROLLOUT) == Some("true") => {
            Assignment::Wait("its Rollout was deleted; delete the Subscription too".to_owned())
        }
        (None, _) => Assignment::Current,
    }
}

#[cfg(test)]
mod tests;

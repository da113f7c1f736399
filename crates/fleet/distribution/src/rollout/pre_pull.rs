//! Which clusters pull the target's images, and whether a cluster's update waits for that.

use fleet_api::apps::Description;
use fleet_api::base_state::BaseState;
use fleet_api::pre_pull::{self, PrePullPhase, PrePullStatus, Request};
use fleet_api::reasons;
use fleet_api::rollouts::ClusterPull;
use fleet_api::rollouts::RolloutPhase::{Complete, Failed, Paused, Progressing, RolledBack, RollingBack};
use jiff::Timestamp;
use serde_json::Value;

use super::gates::Gate;
use super::member::{Member, Stage};
use super::reconciler::Reconciler;
use crate::sync;

/// The maximum number of clusters whose pull the status lists.
const MAX_LISTED: usize = 10;
const OLD_AGENT: &str = "its agent cannot pull in advance; upgrade it";
const NO_REPORT: &str = "the pull has not started";

/// A cluster's answer to the request on a Description.
#[derive(Debug, Hash)]
pub(crate) struct Report {
    attempt: String,
    status: PrePullStatus,
}

impl Report {
    /// Returns the report for the current request, if there is one. A request without images needs no answer.
    pub(crate) fn from_description(description: &Value) -> Option<Self> {
        let (request, digest) = Request::of(description)?;
        let mut status = if request.workloads.is_empty() {
            PrePullStatus {
                request: digest.clone(),
                phase: PrePullPhase::Pulled,
                nodes: 0,
                pulled: 0,
                message: None,
            }
        } else {
            serde_json::from_value(Description::view(description).status().pre_pull().json().clone()).ok()?
        };
        // Without the digest, clusters in the same state share their rows.
        (std::mem::take(&mut status.request) == digest).then_some(())?;
        let messages = Vec::from_iter(status.message.take().into_iter().chain(request.warnings));
        status.message = (!messages.is_empty()).then(|| pre_pull::shorten(&messages.join("; ")));
        Some(Self {
            attempt: request.attempt,
            status,
        })
    }
}

impl Member {
    fn can_pull(&self) -> bool {
        sync::deploys_extensions(&self.cluster)
    }
}

impl Reconciler<'_> {
    /// Returns the attempt for which clusters pull. A rollback does not wait for images.
    fn pull_attempt(&self) -> Option<String> {
        let is_due = match self.state.phase.filter(|_| self.spec.pre_pull)? {
            Progressing | Paused => self.state.target != self.state.stable,
            Complete => true,
            Failed | RollingBack | RolledBack => false,
        };
        is_due.then_some(())?;
        Some(pre_pull::attempt(
            self.state.target.as_ref()?,
            self.state.started?,
        ))
    }

    /// Returns whether a member must pull before its update. One that runs nothing yet has no pods to lose.
    pub(super) fn pulls_first(&self, member: usize) -> bool {
        let it = &self.members[member];
        self.spec.pre_pull && it.can_pull() && !it.descriptions.is_empty() && !it.is_held
    }

    fn pull_status(&self, member: usize) -> Option<&PrePullStatus> {
        let descriptions = self.members[member].descriptions.iter();
        let mut reports = descriptions.filter_map(|it| it.state.pre_pull.as_ref());
        let current = reports.find(|it| self.pull_attempt().as_ref() == Some(&it.attempt))?;
        Some(&current.status)
    }

    /// Returns why a member that is not updated yet cannot get an image.
    pub(super) fn pull_failure(&self, member: usize, target: &str) -> Option<String> {
        let it = &self.members[member];
        let status = self
            .pull_status(member)
            .filter(|_| !it.is_at(target) && !it.is_paused)?;
        (status.phase == PrePullPhase::Failed).then(|| status.message.clone().unwrap_or_default())
    }

    /// Returns whether a member could pull, and does not.
    fn is_stalled(&self, member: usize) -> bool {
        let it = &self.members[member];
        it.is_reachable
            && it.disconnected_since.is_none()
            && self
                .pull_status(member)
                .is_none_or(|it| it.phase == PrePullPhase::Stalled)
    }

    /// Returns when a stalled member is updated without all its images.
    fn pull_deadline(&self, member: usize) -> Option<Timestamp> {
        let it = &self.members[member];
        let is_current = it.pre_pull == self.pull_attempt() && self.is_stalled(member);
        let since = it.pull_stalled_since.filter(|_| is_current)?;
        since.checked_add(self.spec.progress_deadline).ok()
    }

    /// Marks a member that is waiting for its images, and returns whether it is.
    pub(super) fn hold_for_images(&mut self, member: usize) -> bool {
        let is_waiting = self.pulls_first(member)
            && self
                .pull_status(member)
                .is_none_or(|it| it.phase != PrePullPhase::Pulled)
            && self.pull_deadline(member).is_none_or(|it| it > self.now());
        if is_waiting {
            self.members[member].gate = Some(Gate {
                reason: reasons::WAITING_FOR_IMAGES,
                message: "waiting for images".to_owned(),
            });
        }
        is_waiting
    }

    /// Returns since when a member has been unable to pull. One that was updated at its deadline stays marked until it is available.
    fn stalled_since(&self, member: usize, attempt: Option<&str>, target: &str) -> Option<Timestamp> {
        let it = &self.members[member];
        if attempt.is_none() {
            let lacks_images = |_: &Timestamp| {
                let is_pulled = self
                    .pull_status(member)
                    .is_some_and(|status| status.phase == PrePullPhase::Pulled);
                self.spec.pre_pull
                    && it.is_at(target)
                    && !is_pulled
                    && self.stage(member, target) != Stage::Available
            };
            return it.pull_stalled_since.filter(lacks_images);
        }
        let since = it
            .pull_stalled_since
            .filter(|_| it.pre_pull.as_deref() == attempt);
        self.is_stalled(member).then(|| since.unwrap_or(self.now()))
    }

    /// Starts and cancels pulls, and records their progress. It follows the waves, which may have started in this reconcile.
    pub(super) fn track_pulls(&mut self, target: &str) {
        let attempt = self.pull_attempt();
        let (mut listed, mut unpulled) = (Vec::new(), Vec::new());
        for (wave, (_, members)) in self.waves.clone().into_iter().enumerate() {
            let has_begun = self.state.phase == Some(Complete)
                || wave == 0
                || self.state.waves[wave - 1].started.is_some();
            let mut pulled = 0;
            for member in members {
                let it = &self.members[member];
                let pulls = has_begun && self.pulls_first(member) && !it.is_at(target) && !it.is_paused;
                let pre_pull = attempt.clone().filter(|_| pulls);
                let since = self.stalled_since(member, pre_pull.as_deref(), target);
                let entry = attempt.as_ref().and_then(|_| self.pull_entry(member));
                // A new Rollout assigns the version that its clusters run already, which is no update.
                let before = it.base.as_deref().and_then(|it| BaseState::of(it).version());
                let was_behind = before.map_or(self.state.phase != Some(Complete), |it| it != target);
                let is_pulled = self
                    .pull_status(member)
                    .is_some_and(|it| it.phase == PrePullPhase::Pulled);
                pulled += usize::from(is_pulled || (it.is_at(target) && since.is_none()));
                if it.is_at(target) && was_behind && !it.descriptions.is_empty() {
                    unpulled.extend(entry.iter().filter_map(|it| Some((member, it.message.clone()?))));
                }
                listed.extend(entry.filter(|_| pulls || !it.can_pull()));
                let it = &mut self.members[member];
                (it.pre_pull, it.pull_stalled_since) = (pre_pull, since);
                if let Some(deadline) = self.pull_deadline(member).filter(|it| *it > self.now()) {
                    self.requeue_by(deadline);
                }
            }
            self.state.waves[wave].counts.pulled = attempt.is_some().then_some(pulled);
        }
        listed.sort_by_key(|it| it.message.as_deref().is_none_or(|it| it == NO_REPORT));
        listed.truncate(MAX_LISTED);
        self.state.pulls = listed;
        if let Some((first, cause)) = unpulled.first() {
            let names = self.names(&Vec::from_iter(unpulled.iter().map(|it| it.0)));
            let first = self.members[*first].name();
            let note = format!("updating {names} without all images pulled; {first}: {cause}");
            self.warn(reasons::IMAGES_NOT_PULLED, note);
        }
    }

    /// Returns a member's entry in the status, unless it has all its images.
    fn pull_entry(&self, member: usize) -> Option<ClusterPull> {
        let it = &self.members[member];
        let (pulled, nodes, message) = match self.pull_status(member) {
            Some(status) if status.phase == PrePullPhase::Pulled && status.message.is_none() => return None,
            Some(status) => (status.pulled, status.nodes, status.message.clone()),
            None if it.can_pull() => (0, 0, Some(NO_REPORT.to_owned())),
            None => (0, 0, Some(OLD_AGENT.to_owned())),
        };
        Some(ClusterPull {
            cluster: it.name().to_owned(),
            nodes,
            pulled,
            message,
        })
    }
}

//! Writes the status of Descriptions and records their events.

use std::time::Duration;

use clock::MutexExt as _;
use fleet_api::apps::Description;
use fleet_api::{apps, reasons};
use k8s_client::{EventType, ObjectKey, Patch};
use machinery::meta;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{Deployer, Mode, RESYNC_PERIOD};
use crate::drift::hash_of;
use crate::outcome::{self, Notices, Problem, Progress};
use crate::pacing;

/// The delay before rewriting a status that another writer overwrote, since two writers may observe the member at
/// different times. It doubles each time, because two writers that disagree would otherwise loop forever.
const OVERWRITTEN_DELAY: Duration = Duration::from_secs(1);

/// The shortest time between a report and an [interim](pacing::is_interim) one.
const INTERIM_INTERVAL: Duration = Duration::from_secs(2);

/// The status last written to a Description.
pub(super) struct Reported {
    hash: u64,
    /// The number of times another writer has overwritten it.
    overwritten: u32,
    /// While a write is in flight, events still show the status before it.
    is_pending: bool,
    written: Option<Instant>,
}

impl Deployer {
    pub(super) async fn report(
        &self,
        key: &ObjectKey,
        description: &Value,
        progress: Progress<'_>,
        notices: &Notices,
        manifests: Vec<Value>,
    ) -> Result<(), k8s_client::Error> {
        // An earlier report from this pass is in the cache, but not in the snapshot that the pass started from.
        let mut current = description.clone();
        if let Some(latest) = self.descriptions.get_key(key) {
            current["status"] = latest["status"].clone();
        }
        let now = self.config.env.now();
        let mut status = outcome::status(&current, progress, manifests, now);
        notices.set(&mut status, now);
        match outcome::status_patch(&current, status) {
            Some(patch) => self.patch_status(key, &current, &patch).await,
            None => {
                self.record_reported(key, &current);
                Ok(())
            }
        }
    }

    /// Reports why nothing is applied, and leaves the statuses of the objects as they are.
    pub(super) async fn report_hold(
        &self,
        key: &ObjectKey,
        description: &Value,
        problem: Problem,
    ) -> Result<(), k8s_client::Error> {
        let manifests = Description::view(description)
            .status()
            .manifest_statuses()
            .as_slice()
            .to_vec();
        let problems = [problem];
        self.report(
            key,
            description,
            Progress::Done(&problems),
            &Notices::default(),
            manifests,
        )
        .await?;
        self.record_result(key, description, &problems);
        Ok(())
    }

    /// Hashes the fields of a status that this deployer decides. A deployer that only observes decides `manifestStatuses`.
    fn status_hash(&self, description: &Value) -> u64 {
        let status = fleet_api::apps::Description::view(description).status();
        let mut hash = hash_of(status.manifest_statuses().json());
        if self.mode() == Some(Mode::Deploy) {
            let applied = status
                .conditions()
                .iter()
                .find(|it| it["type"] == reasons::APPLIED);
            let applied = applied.map(|it| &it["status"]);
            let message = |kind| machinery::conditions::condition(description, kind).map(|it| &it["message"]);
            hash ^= hash_of(&json!([
                status.phase().as_str(),
                status.reason(),
                status.observed_generation(),
                applied,
                message(reasons::PAUSED),
                message(reasons::PRUNING),
            ]));
        }
        hash
    }

    /// Remembers the status of a Description or status patch as this deployer's view of the member.
    pub(super) fn record_reported(&self, key: &ObjectKey, description: &Value) {
        let hash = self.status_hash(description);
        let mut reported = self.reported.locked();
        if reported.get(key).is_none_or(|it| it.hash != hash) {
            let overwritten = 0;
            reported.insert(
                key.clone(),
                Reported {
                    hash,
                    overwritten,
                    is_pending: false,
                    written: None,
                },
            );
        }
    }

    /// Returns the requeue delay if a Description's status differs from the last report. That happens when
    /// another writer reported, or when an older report from this deployer arrived late.
    pub(super) fn delay_if_overwritten(&self, key: &ObjectKey, description: &Value) -> Option<Duration> {
        let mut reported = self.reported.locked();
        let hash = self.status_hash(description);
        let reported = reported
            .get_mut(key)
            .filter(|it| it.hash != hash && !it.is_pending)?;
        let delay = OVERWRITTEN_DELAY.saturating_mul(1 << reported.overwritten.min(16));
        reported.overwritten += 1;
        Some(delay.min(RESYNC_PERIOD))
    }

    /// Writes the status of a Description, unless the report can wait for the next one.
    pub(super) async fn patch_status(
        &self,
        key: &ObjectKey,
        description: &Value,
        patch: &Value,
    ) -> Result<(), k8s_client::Error> {
        let written = self.reported.locked().get(key).and_then(|it| it.written);
        if let Some(left) = written.and_then(|it| INTERIM_INTERVAL.checked_sub(it.elapsed()))
            && !left.is_zero()
            && pacing::is_interim(description, &patch["status"])
        {
            self.queue.add_after(key.clone(), left);
            return Ok(());
        }
        // Remember it first, because the watch event may arrive before the response.
        self.record_reported(key, patch);
        let set_pending = |is_pending| {
            self.reported
                .locked()
                .get_mut(key)
                .map(|it| (it.is_pending, it.written) = (is_pending, Some(Instant::now())))
        };
        set_pending(true);
        let response = self
            .config
            .hub
            .clone()
            .with_metadata_responses()
            .patch(
                &apps::DESCRIPTIONS,
                key.namespace(),
                &key.name,
                Some("status"),
                Patch::Merge,
                patch,
            )
            .await;
        set_pending(false);
        let response = response?;
        if let Some(stored) = self
            .descriptions
            .get_key(key)
            .and_then(|it| outcome::after_patch(&it, patch, response))
        {
            self.descriptions.put(stored);
        }
        if let Some(delay) = self
            .descriptions
            .get_key(key)
            .and_then(|it| self.delay_if_overwritten(key, &it))
        {
            self.queue.add_after(key.clone(), delay);
        }
        Ok(())
    }

    pub(super) fn warn(&self, description: &Value, reason: &str, problem: &Problem) {
        self.recorder
            .record(description, EventType::Warning, reason, &problem.to_string());
    }

    pub(super) fn record_result(&self, key: &ObjectKey, description: &Value, problems: &[Problem]) {
        let text = match problems {
            [] => "all objects are applied".to_owned(),
            problems => problems
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join("; "),
        };
        let summary = format!("{} {text}", meta::generation(description));
        let previous = self.last_event.locked().insert(key.clone(), summary.clone());
        if previous.as_ref() == Some(&summary) {
            return;
        }
        // Do not repeat the success event after a restart or an edit, when all clusters would write one at once.
        if problems.is_empty() && Description::view(description).is_success() {
            return;
        }
        if problems.is_empty() {
            self.recorder
                .record_routine(description, reasons::SUCCESSFULLY_DEPLOYED, &text);
        } else {
            self.recorder.record(
                description,
                EventType::Warning,
                reasons::UNSUCCESSFULLY_DEPLOYED,
                &text,
            );
        }
    }
}

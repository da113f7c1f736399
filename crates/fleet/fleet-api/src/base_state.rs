//! The state that the controllers keep in a Base's annotations, because Clusternet's Base has no status.

use jiff::Timestamp;
use machinery::{conditions, meta};
use serde_json::{Value, json};

use crate::annotations::{
    BLOCKED, BLOCKED_CAUSES, CHARTS_DIGEST, FAILED_CHECK, HELD_VERSION, INPUTS_DIGEST, LAST_HEARTBEAT,
    OVERRIDES_IN_FORCE, PAYLOAD_GRANTS, PRE_PULL, PULL_STALLED_SINCE, UPDATED_AT, VERSION, WAITING_FOR,
    WAITING_OVERRIDES, WAITING_SINCE, WAVE,
};
use crate::cause::{self, Cause, Message};

/// A cluster's progress in a Rollout. The default is that of a Base without a Rollout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress<'a> {
    /// The version that the Rollout has assigned.
    pub version: Option<&'a str>,
    /// The wave in which the cluster got that version, starting at 1.
    pub wave: Option<usize>,
    /// When the Rollout started waiting for the cluster to become available.
    pub waiting_since: Option<Timestamp>,
    /// Since when checks apply to the cluster.
    pub updated_at: Option<Timestamp>,
    /// The check that it has failed since then.
    pub failed_check: Option<&'a str>,
    /// Its last heartbeat at the end of the wave's success time.
    pub last_heartbeat: Option<&'a str>,
    /// The approval, window or dependency that it waits for.
    pub waiting_for: Option<&'a str>,
    /// The [attempt](crate::pre_pull::attempt) whose images it pulls.
    pub pre_pull: Option<&'a str>,
    /// Since when that pull has not been able to proceed.
    pub pull_stalled_since: Option<Timestamp>,
}

/// A view of a Base's state, in which a malformed value reads as absent. Each `set_` method returns a merge patch for
/// the Base, or `None` if it is up to date.
#[derive(Debug, Clone, Copy)]
pub struct BaseState<'a>(&'a Value);

impl<'a> BaseState<'a> {
    pub fn of(base: &'a Value) -> Self {
        Self(base)
    }

    pub fn progress(self) -> Progress<'a> {
        let text = |key| meta::annotation(self.0, key);
        Progress {
            version: self.version(),
            wave: text(WAVE).and_then(|it| it.parse().ok()),
            waiting_since: text(WAITING_SINCE).and_then(|it| it.parse().ok()),
            updated_at: text(UPDATED_AT).and_then(|it| it.parse().ok()),
            failed_check: text(FAILED_CHECK),
            last_heartbeat: text(LAST_HEARTBEAT),
            waiting_for: self.waiting_for(),
            pre_pull: text(PRE_PULL),
            pull_stalled_since: text(PULL_STALLED_SINCE).and_then(|it| it.parse().ok()),
        }
    }

    /// Returns [`Progress::version`].
    pub fn version(self) -> Option<&'a str> {
        meta::annotation(self.0, VERSION)
    }

    /// Returns [`Progress::waiting_for`].
    pub fn waiting_for(self) -> Option<&'a str> {
        meta::annotation(self.0, WAITING_FOR)
    }

    /// Returns the version that has no directory or values file for the cluster.
    pub fn held_version(self) -> Option<&'a str> {
        meta::annotation(self.0, HELD_VERSION)
    }

    /// Returns why the Descriptions are out of date.
    pub fn blocked(self) -> Option<&'a str> {
        meta::annotation(self.0, BLOCKED)
    }

    /// Returns [that](Self::blocked) with its causes, if they are stored.
    pub fn blocked_message(self) -> Option<Message> {
        let text = self.blocked()?;
        let causes = meta::annotation(self.0, BLOCKED_CAUSES)
            .and_then(|it| serde_json::from_str::<Vec<Cause>>(it).ok())
            .filter(|it| cause::join(it) == text);
        Some(causes.map_or_else(|| Message::Text(text.to_owned()), Message::Causes))
    }

    /// Returns the digest of the Helm Description's spec.
    pub fn charts_digest(self) -> Option<&'a str> {
        meta::annotation(self.0, CHARTS_DIGEST)
    }

    /// Returns the comma-separated [grants](crate::payloads::Grant).
    pub fn payload_grants(self) -> Option<&'a str> {
        meta::annotation(self.0, PAYLOAD_GRANTS)
    }

    /// Returns the revision of each override that is in effect, as JSON.
    pub fn overrides_in_force(self) -> Option<&'a str> {
        meta::annotation(self.0, OVERRIDES_IN_FORCE)
    }

    /// Returns the pending `ApplyLater` overrides, as JSON.
    pub fn waiting_overrides(self) -> Option<&'a str> {
        meta::annotation(self.0, WAITING_OVERRIDES)
    }

    pub fn inputs_digest(self) -> Option<&'a str> {
        meta::annotation(self.0, INPUTS_DIGEST)
    }

    /// Returns the annotations that rendering reads or writes. It leaves those of a Rollout's progress to the Rollout.
    pub fn rendered_annotations(self) -> impl Iterator<Item = (&'a String, &'a Value)> {
        let progress = [
            WAVE,
            WAITING_SINCE,
            UPDATED_AT,
            FAILED_CHECK,
            LAST_HEARTBEAT,
            WAITING_FOR,
            PRE_PULL,
            PULL_STALLED_SINCE,
        ];
        let is_progress = move |key: &str| self.version().is_some() && progress.contains(&key);
        machinery::json::entries(&self.0["metadata"]["annotations"])
            .filter(move |it| it.0 != INPUTS_DIGEST && !is_progress(it.0))
    }

    pub fn set_progress(self, progress: &Progress<'_>) -> Option<Value> {
        self.patch([
            (VERSION, progress.version),
            (WAVE, progress.wave.map(|it| it.to_string()).as_deref()),
            (
                WAITING_SINCE,
                progress.waiting_since.map(conditions::time).as_deref(),
            ),
            (UPDATED_AT, progress.updated_at.map(conditions::time).as_deref()),
            (FAILED_CHECK, progress.failed_check),
            (LAST_HEARTBEAT, progress.last_heartbeat),
            (WAITING_FOR, progress.waiting_for),
            (PRE_PULL, progress.pre_pull),
            (
                PULL_STALLED_SINCE,
                progress.pull_stalled_since.map(conditions::time).as_deref(),
            ),
        ])
    }

    pub fn set_held_version(self, value: Option<&str>) -> Option<Value> {
        self.patch([(HELD_VERSION, value)])
    }

    pub fn set_blocked(self, message: Option<&Message>) -> Option<Value> {
        let text = message.map(Message::to_string);
        let causes = match message {
            Some(Message::Causes(causes)) => Some(json!(causes).to_string()),
            Some(Message::Text(_)) | None => None,
        };
        self.patch([(BLOCKED, text.as_deref()), (BLOCKED_CAUSES, causes.as_deref())])
    }

    pub fn set_charts_digest(self, value: Option<&str>) -> Option<Value> {
        self.patch([(CHARTS_DIGEST, value)])
    }

    pub fn set_payload_grants(self, value: Option<&str>) -> Option<Value> {
        self.patch([(PAYLOAD_GRANTS, value)])
    }

    pub fn set_overrides(self, in_force: Option<&str>, waiting: Option<&str>) -> Option<Value> {
        self.patch([(OVERRIDES_IN_FORCE, in_force), (WAITING_OVERRIDES, waiting)])
    }

    fn patch<const N: usize>(self, desired: [(&str, Option<&str>); N]) -> Option<Value> {
        let differs = |(key, value): &(&str, Option<&str>)| meta::annotation(self.0, key) != *value;
        let mut changed = desired.into_iter().filter(differs).peekable();
        changed.peek()?;
        Some(json!({"metadata": {"annotations": Value::from_iter(changed)}}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_and_writes_the_released_annotations() {
        let released = json!({"metadata": {"annotations": {
            "apps.tombolo.io/version": "v2",
            "apps.tombolo.io/updated-in-wave": "3",
            "apps.tombolo.io/waiting-since": "2026-01-01T00:01:00Z",
            "apps.tombolo.io/updated-at": "2026-01-01T00:02:00Z",
            "apps.tombolo.io/failed-check": "restarts",
            "apps.tombolo.io/last-heartbeat": "2026-01-01T00:03:00Z",
            "apps.tombolo.io/waiting-for": "approval",
            "apps.tombolo.io/held-version": "v1",
            "apps.tombolo.io/blocked": "the cluster is paused",
            "apps.tombolo.io/blocked-causes": r#"[{"reason":{"type":"Paused"}}]"#,
            "apps.tombolo.io/charts-digest": "1a",
            "apps.tombolo.io/payload-grants": "2b,3c",
            "apps.tombolo.io/overrides-in-force": "{}",
            "apps.tombolo.io/waiting-overrides": "[]",
        }}});
        let patches = |from: &Value, to: &Value| {
            let (from, to) = (BaseState::of(from), BaseState::of(to));
            [
                from.set_progress(&to.progress()),
                from.set_held_version(to.held_version()),
                from.set_blocked(to.blocked_message().as_ref()),
                from.set_charts_digest(to.charts_digest()),
                from.set_payload_grants(to.payload_grants()),
                from.set_overrides(to.overrides_in_force(), to.waiting_overrides()),
            ]
        };
        let mut base = json!({});
        for desired in [released, json!({"metadata": {"annotations": {}}})] {
            for patch in patches(&base, &desired) {
                machinery::patch::merge_patch(&mut base, &patch.unwrap());
            }
            assert_eq!(base, desired);
            assert!(patches(&base, &desired).iter().all(Option::is_none));
        }
    }
}

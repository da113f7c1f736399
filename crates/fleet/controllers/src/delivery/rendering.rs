//! Tracks the Bases whose Descriptions do not reflect the latest edits yet. Until they do, cluster reports are about
//! earlier content.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::Mutex;

use clock::MutexExt as _;
use k8s_client::ObjectKey;
use serde_json::Value;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Its Descriptions show every edit.
    Current,
    /// Something was edited since its last reconcile began.
    Edited,
    /// A reconcile has begun after the last edit.
    Rendering,
}

/// What a Base was rendered from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rendered {
    /// See [`content_id`](super::status::content_id).
    pub(super) content: u64,
    /// Its Subscription's newest revision. The caches had that one's objects before they had its number.
    pub(super) revision: Option<u64>,
    /// Its Subscription's generation.
    pub(super) generation: i64,
}

/// What is known of one Base.
#[derive(Debug, Default)]
struct Record {
    /// `None` until a reconcile has finished.
    state: Option<State>,
    rendered: Option<Rendered>,
}

/// The state of each Base that was rendered since the controller started. The caches replay every object at the
/// start, which is no edit, so the others count as current.
#[derive(Debug, Default)]
pub(super) struct Rendering {
    /// Every summary looks up all Bases of its Subscription here.
    records: Mutex<HashMap<ObjectKey, Record>>,
    /// The fingerprint of the Description that a Base's latest reconcile wrote, until its watch event arrives.
    expected: Mutex<BTreeMap<ObjectKey, u64>>,
    hasher: RandomState,
}

/// Returns the fields of a Description that rendering compares.
pub(super) fn compared_fields(description: &Value) -> impl Hash + use<'_> {
    let fields = [
        "name",
        "labels",
        "annotations",
        "ownerReferences",
        "finalizers",
        "deletionTimestamp",
    ];
    (
        fields.map(|it| &description["metadata"][it]),
        &description["spec"],
    )
}

impl Rendering {
    fn state(&self, base: &ObjectKey) -> Option<State> {
        self.records.locked().get(base)?.state
    }

    /// Returns what a Base was last rendered from.
    pub(super) fn rendered(&self, base: &ObjectKey) -> Option<Rendered> {
        self.records.locked().get(base)?.rendered
    }

    /// Records what a Base was rendered from. Returns whether its content or revision is another than before.
    pub(super) fn set_rendered(&self, base: &ObjectKey, new: Rendered) -> bool {
        let mut records = self.records.locked();
        let old = records.entry(base.clone()).or_default().rendered.replace(new);
        old.is_none_or(|old| (old.content, old.revision) != (new.content, new.revision))
    }

    /// Records an edit to something that a Base is rendered from.
    pub(super) fn edited(&self, base: &ObjectKey) {
        if let Some(state) = self
            .records
            .locked()
            .get_mut(base)
            .and_then(|it| it.state.as_mut())
        {
            *state = State::Edited;
        }
    }

    /// Records that a reconcile of a Base is about to read the caches.
    pub(super) fn begin(&self, base: &ObjectKey) {
        self.expected.locked().remove(base);
        if let Some(state @ State::Edited) = self
            .records
            .locked()
            .get_mut(base)
            .and_then(|it| it.state.as_mut())
        {
            *state = State::Rendering;
        }
    }

    /// Records the Description that the reconcile is about to write.
    pub(super) fn expect(&self, base: &ObjectKey, description: &Value) {
        let fingerprint = self.fingerprint(description);
        self.expected.locked().insert(base.clone(), fingerprint);
    }

    /// Returns, once, whether a Description is as the Base's latest reconcile wrote it. Another would change nothing.
    pub(super) fn take_expected(&self, base: &ObjectKey, description: Option<&Value>) -> bool {
        let expected = self.expected.locked().remove(base);
        expected.is_some() && expected == description.map(|it| self.fingerprint(it))
    }

    fn fingerprint(&self, description: &Value) -> u64 {
        self.hasher.hash_one(compared_fields(description))
    }

    /// Returns whether no reconcile of a Base has finished since the controller started.
    pub(super) fn is_first(&self, base: &ObjectKey) -> bool {
        self.state(base).is_none()
    }

    /// Records that the reconcile has written the Descriptions. Returns whether this made the Base current.
    pub(super) fn finish(&self, base: &ObjectKey) -> bool {
        let mut records = self.records.locked();
        let state = records
            .entry(base.clone())
            .or_default()
            .state
            .get_or_insert(State::Current);
        let caught_up = *state == State::Rendering;
        if caught_up {
            *state = State::Current;
        }
        caught_up
    }

    /// Forgets a deleted Base.
    pub(super) fn forget(&self, base: &ObjectKey) {
        self.records.locked().remove(base);
    }

    /// Whether a Base has edits that its Descriptions do not show.
    pub(super) fn is_outdated(&self, base: &ObjectKey) -> bool {
        self.state(base).is_some_and(|state| state != State::Current)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_latest_reconciles_own_write_is_expected() {
        let (rendering, base) = (Rendering::default(), ObjectKey::new("ns", "app"));
        let written =
            json!({"metadata": {"name": "app-generic", "labels": {"a": "b"}}, "spec": {"raw": ["e30="]}});
        for (change, is_expected) in [
            (
                json!({"metadata": {"uid": "u", "resourceVersion": "2"}, "status": {"phase": "Pending"}}),
                true,
            ),
            (json!({"metadata": {"labels": {"a": null}}}), false),
            (
                json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
                false,
            ),
            (json!({"spec": {"raw": []}}), false),
        ] {
            let mut seen = written.clone();
            machinery::patch::merge_patch(&mut seen, &change);
            rendering.expect(&base, &written);
            assert_eq!(
                rendering.take_expected(&base, Some(&seen)),
                is_expected,
                "{change}"
            );
            assert!(!rendering.take_expected(&base, Some(&written)) && !rendering.take_expected(&base, None));
        }
        rendering.expect(&base, &written);
        rendering.begin(&base);
        assert!(!rendering.take_expected(&base, Some(&written)));
    }

    #[test]
    fn an_edit_during_a_reconcile_needs_another() {
        let (rendering, base) = (Rendering::default(), ObjectKey::new("ns", "app"));
        rendering.edited(&base);
        assert!(!rendering.is_outdated(&base) && !rendering.finish(&base));
        rendering.edited(&base);
        rendering.begin(&base);
        rendering.edited(&base);
        assert!(!rendering.finish(&base) && rendering.is_outdated(&base));
        rendering.begin(&base);
        assert!(rendering.finish(&base) && !rendering.is_outdated(&base));
    }
}

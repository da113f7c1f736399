//! Tracks the Bases whose Descriptions do not reflect the latest edits yet. Until they do, cluster reports are about
//! earlier content.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use clock::MutexExt as _;
use kubeio::ObjectKey;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Its Descriptions show every edit.
    Current,
    /// Something was edited since its last reconcile began.
    Edited,
    /// A reconcile has begun after the last edit.
    Rendering,
}

/// The state of each Base that was rendered since the controller started. The caches replay every object at the
/// start, which is no edit, so the others count as current.
#[derive(Debug, Default)]
pub(super) struct Rendering {
    states: Mutex<BTreeMap<ObjectKey, State>>,
    /// The generation of its Subscription that each Base was last rendered for.
    generations: Mutex<BTreeMap<ObjectKey, i64>>,
    /// The [content](super::status::content_id) that each Base was last rendered from.
    pub(super) contents: Mutex<BTreeMap<ObjectKey, u64>>,
}

impl Rendering {
    pub(super) fn generations(&self) -> MutexGuard<'_, BTreeMap<ObjectKey, i64>> {
        self.generations.locked()
    }

    /// Records an edit to something that a Base is rendered from.
    pub(super) fn edited(&self, base: &ObjectKey) {
        if let Some(state) = self.states.locked().get_mut(base) {
            *state = State::Edited;
        }
    }

    /// Records that a reconcile of a Base is about to read the caches.
    pub(super) fn begin(&self, base: &ObjectKey) {
        if let Some(state @ State::Edited) = self.states.locked().get_mut(base) {
            *state = State::Rendering;
        }
    }

    /// Records that the reconcile has written the Descriptions. Returns whether this made the Base current.
    pub(super) fn finish(&self, base: &ObjectKey) -> bool {
        let mut states = self.states.locked();
        let state = states.entry(base.clone()).or_insert(State::Current);
        let caught_up = *state == State::Rendering;
        if caught_up {
            *state = State::Current;
        }
        caught_up
    }

    /// Forgets a deleted Base.
    pub(super) fn forget(&self, base: &ObjectKey) {
        self.states.locked().remove(base);
        self.generations().remove(base);
        self.contents.locked().remove(base);
    }

    /// Whether a Base has edits that its Descriptions do not show.
    pub(super) fn is_outdated(&self, base: &ObjectKey) -> bool {
        self.states
            .locked()
            .get(base)
            .is_some_and(|state| *state != State::Current)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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

//! Decides what to do with an object from the states of its owners. No I/O.

/// The state of one owner of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnerState {
    Exists,
    /// The owner was deleted, or recreated with another UID.
    Deleted,
    /// The owner is being deleted and waits for its dependents.
    WaitingForDependents,
    /// The owner's kind is not served, so its state is unknown.
    Unknown,
}

/// What to do with an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    Keep,
    /// Retry later.
    Requeue,
    /// An owner remains: remove these stale owner references.
    RemoveOwners(Vec<String>),
    /// No owner remains: delete the object with this propagation policy.
    Delete(&'static str),
}

/// Whether the object has dependents of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dependents {
    None,
    Some,
}

pub(super) const FOREGROUND_FINALIZER: &str = "foregroundDeletion";
pub(super) const ORPHAN_FINALIZER: &str = "orphan";

/// Decides the action for a non-terminating object from its owners' states by UID, its finalizers and its dependents.
pub(super) fn decide_action(
    owners: &[(String, OwnerState)],
    finalizers: &[&str],
    dependents: Dependents,
) -> Action {
    let has = |target: OwnerState| owners.iter().any(|(_, state)| *state == target);
    if owners.is_empty() {
        return Action::Keep;
    }
    if has(OwnerState::Exists) {
        let stale: Vec<String> = owners
            .iter()
            .filter(|(_, state)| matches!(state, OwnerState::Deleted | OwnerState::WaitingForDependents))
            .map(|(uid, _)| uid.clone())
            .collect();
        return if stale.is_empty() {
            Action::Keep
        } else {
            Action::RemoveOwners(stale)
        };
    }
    if has(OwnerState::Unknown) {
        return Action::Requeue;
    }
    if has(OwnerState::WaitingForDependents) && dependents == Dependents::Some {
        return Action::Delete("Foreground");
    }
    Action::Delete(if finalizers.contains(&ORPHAN_FINALIZER) {
        "Orphan"
    } else if finalizers.contains(&FOREGROUND_FINALIZER) {
        "Foreground"
    } else {
        "Background"
    })
}

#[cfg(test)]
mod tests {
    use super::OwnerState::{Deleted, Exists, Unknown, WaitingForDependents};
    use super::*;

    #[test]
    fn decides_by_the_remaining_owners() {
        let check = |owners: &[OwnerState], finalizers: &[&str], dependents: Dependents, expected: Action| {
            let owners: Vec<(String, OwnerState)> = owners
                .iter()
                .enumerate()
                .map(|(index, owner)| (index.to_string(), *owner))
                .collect();
            assert_eq!(
                decide_action(&owners, finalizers, dependents),
                expected,
                "{owners:?}"
            );
        };
        let none = Dependents::None;
        check(&[], &[], none, Action::Keep);
        check(&[Exists], &[], none, Action::Keep);
        check(&[Exists, Unknown], &[], none, Action::Keep);
        check(&[Deleted], &[], none, Action::Delete("Background"));
        check(
            &[Deleted, Deleted],
            &[],
            Dependents::Some,
            Action::Delete("Background"),
        );
        check(&[Deleted], &[ORPHAN_FINALIZER], none, Action::Delete("Orphan"));
        check(
            &[Deleted],
            &[FOREGROUND_FINALIZER],
            none,
            Action::Delete("Foreground"),
        );
        check(
            &[Deleted, Exists],
            &[],
            none,
            Action::RemoveOwners(vec!["0".into()]),
        );
        check(
            &[Exists, WaitingForDependents],
            &[],
            none,
            Action::RemoveOwners(vec!["1".into()]),
        );
        check(&[Unknown], &[], none, Action::Requeue);
        check(&[Deleted, Unknown], &[], none, Action::Requeue);
        check(&[WaitingForDependents], &[], none, Action::Delete("Background"));
        check(
            &[WaitingForDependents, Deleted],
            &[],
            Dependents::Some,
            Action::Delete("Foreground"),
        );
    }
}

//! Decides what to do with an object from the states of its owners. No I/O.

/// How one owner of an object is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnerState {
    /// It is there.
    Present,
    /// It is not there, or another object has its name.
    Absent,
    /// It is being deleted and waits for its dependents.
    Waiting,
    /// Its kind is not served here: nobody can tell.
    Unknown,
}

/// What to do with an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Decision {
    /// Nothing.
    Keep,
    /// Nothing now; look again later.
    Requeue,
    /// It has an owner left: make it forget these.
    RemoveOwners(Vec<String>),
    /// It has no owner left: delete it, with this propagation policy.
    Delete(&'static str),
}

/// Whether somebody depends on the object itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dependents {
    /// Nobody.
    None,
    /// Somebody.
    Some,
}

pub(super) const FOREGROUND: &str = "foregroundDeletion";
pub(super) const ORPHAN: &str = "orphan";

/// Judges an object that is not being deleted: the states of its owners by uid, its finalizers, its dependents.
pub(super) fn decide(
    owners: &[(String, OwnerState)],
    finalizers: &[&str],
    dependents: Dependents,
) -> Decision {
    let has = |target: OwnerState| owners.iter().any(|(_, state)| *state == target);
    if owners.is_empty() {
        return Decision::Keep;
    }
    if has(OwnerState::Present) {
        let stale: Vec<String> = owners
            .iter()
            .filter(|(_, state)| matches!(state, OwnerState::Absent | OwnerState::Waiting))
            .map(|(uid, _)| uid.clone())
            .collect();
        return if stale.is_empty() {
            Decision::Keep
        } else {
            Decision::RemoveOwners(stale)
        };
    }
    if has(OwnerState::Unknown) {
        return Decision::Requeue;
    }
    if has(OwnerState::Waiting) && dependents == Dependents::Some {
        return Decision::Delete("Foreground");
    }
    Decision::Delete(if finalizers.contains(&ORPHAN) {
        "Orphan"
    } else if finalizers.contains(&FOREGROUND) {
        "Foreground"
    } else {
        "Background"
    })
}

#[cfg(test)]
mod tests {
    use super::OwnerState::{Absent, Present, Unknown, Waiting};
    use super::*;

    #[test]
    fn decides_by_the_remaining_owners() {
        let check =
            |owners: &[OwnerState], finalizers: &[&str], dependents: Dependents, expected: Decision| {
                let owners: Vec<(String, OwnerState)> = owners
                    .iter()
                    .enumerate()
                    .map(|(index, owner)| (index.to_string(), *owner))
                    .collect();
                assert_eq!(decide(&owners, finalizers, dependents), expected, "{owners:?}");
            };
        let none = Dependents::None;
        check(&[], &[], none, Decision::Keep);
        check(&[Present], &[], none, Decision::Keep);
        check(&[Present, Unknown], &[], none, Decision::Keep);
        check(&[Absent], &[], none, Decision::Delete("Background"));
        check(
            &[Absent, Absent],
            &[],
            Dependents::Some,
            Decision::Delete("Background"),
        );
        check(&[Absent], &[ORPHAN], none, Decision::Delete("Orphan"));
        check(&[Absent], &[FOREGROUND], none, Decision::Delete("Foreground"));
        check(
            &[Absent, Present],
            &[],
            none,
            Decision::RemoveOwners(vec!["0".into()]),
        );
        check(
            &[Present, Waiting],
            &[],
            none,
            Decision::RemoveOwners(vec!["1".into()]),
        );
        check(&[Unknown], &[], none, Decision::Requeue);
        check(&[Absent, Unknown], &[], none, Decision::Requeue);
        check(&[Waiting], &[], none, Decision::Delete("Background"));
        check(
            &[Waiting, Absent],
            &[],
            Dependents::Some,
            Decision::Delete("Foreground"),
        );
    }
}

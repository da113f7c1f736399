//! Looks for a shorter history with the same fault, within a number of attempts.

use crate::history::History;
use crate::model::Settings;

/// Tries `history` without each edit, and then without each setting. `reproduces` is called at most `attempts` times.
pub(crate) fn shrink(
    mut history: History,
    mut attempts: usize,
    mut reproduces: impl FnMut(&History) -> bool,
) -> History {
    let mut attempt = |history: &mut History, candidate: History| {
        if attempts > 0 && candidate != *history {
            attempts -= 1;
            if reproduces(&candidate) {
                *history = candidate;
            }
        }
    };
    for index in (0..history.edits.len()).rev() {
        let mut candidate = history.clone();
        candidate.edits.remove(index);
        attempt(&mut history, candidate);
    }
    let simplifications: [fn(&mut Settings); 8] = [
        |it| it.waves = it.refactors,
        |it| it.approval = false,
        |it| it.retention = false,
        |it| it.atomic = false,
        |it| it.release_options = false,
        |it| it.recreate = false,
        |it| it.kustomize = false,
        |it| it.marked_chart = None,
    ];
    for simplify in simplifications {
        let mut candidate = history.clone();
        simplify(&mut candidate.settings);
        attempt(&mut history, candidate);
    }
    history
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Edit;

    fn history() -> History {
        let settings = Settings {
            retention: true,
            atomic: true,
            ..Settings::default()
        };
        History {
            settings,
            edits: vec![Edit::Fix, Edit::Purge, Edit::Revert, Edit::Leave],
        }
    }

    #[test]
    fn only_what_the_fault_needs_remains() {
        let shortest = shrink(history(), 20, |it| {
            it.settings.atomic && it.edits.contains(&Edit::Purge)
        });
        let settings = Settings {
            atomic: true,
            ..Settings::default()
        };
        assert_eq!(
            shortest,
            History {
                settings,
                edits: vec![Edit::Purge]
            }
        );
    }

    #[test]
    fn the_attempts_are_bounded() {
        assert_eq!(shrink(history(), 1, |_| true).edits.len(), 3);
    }
}

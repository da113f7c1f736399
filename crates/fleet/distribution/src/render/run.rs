//! Decides when a cluster runs the [Jobs of a revision](fleet_api::run) again.

use std::collections::BTreeSet;

use fleet_api::annotations::SYNC;
use fleet_api::apps::Description;
use fleet_api::run::{self, ROLLBACK, RUN_ID, RUNS, Runs, When};
use machinery::meta;
use serde_json::{Value, json};

use crate::revision::Entry;
use crate::revision::version::Version;
use crate::status::jobs;

/// How many revisions each list of [`Runs`] holds. A history has far fewer to go back to.
const MAX_RECORDED: usize = 50;

/// The revision that a Base is rendered from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Revision {
    /// Without a history there is none, and each change of the Description counts as a revision.
    pub number: Option<u64>,
    /// See [`equal_revisions`].
    pub equals: Vec<u64>,
    /// Whether `rollout undo` has made it.
    pub is_restored: bool,
    /// Whether a Rollout is taking its clusters back to it.
    pub is_rolling_back: bool,
}

/// Returns the numbers of the revisions that deliver the same as `entry`, including its own: an undo equals what it has
/// restored. A Rollout delivers only the `version` of a revision.
pub fn equal_revisions(history: &[Entry], entry: &Entry, version: Option<&Version>) -> Vec<u64> {
    let is_equal =
        |a: &Entry, b: &Entry| a.spec.version == b.spec.version && (version.is_some() || a.has_content_of(b));
    let (mut found, mut count) = (BTreeSet::from([entry.spec.number]), 0);
    while count < found.len() {
        count = found.len();
        for it in history {
            let equal = history.iter().filter(|other| is_equal(it, other));
            let mut linked = Vec::from_iter(equal.map(|it| it.spec.number));
            linked.extend(it.spec.restored.into_iter().chain([it.spec.number]));
            if linked.iter().any(|it| found.contains(it)) {
                found.extend(linked);
            }
        }
    }
    Vec::from_iter(found)
}

/// Annotations of a Description to set, or to remove.
pub(super) type Annotations = Vec<(&'static str, Option<String>)>;

fn annotation(runs: &Runs) -> (&'static str, Option<String>) {
    (RUNS, Some(json!(runs).to_string()))
}

fn append(list: &mut Vec<u64>, number: u64) {
    list.retain(|it| *it != number);
    // Without a history, all revisions have the number 0.
    list.extend((number > 0).then_some(number));
    list.drain(..list.len().saturating_sub(MAX_RECORDED));
}

/// Returns a Description's record, or begins one with the run that an earlier release has left in it.
fn recorded(description: &Value) -> Option<Runs> {
    Runs::of(description).or_else(|| {
        let number = run::revision(description)?;
        Some(Runs {
            since: number,
            completed: Vec::from_iter(run::skips(description, When::After).then_some(number)),
            current: vec![number],
        })
    })
}

/// Returns the record of a Description that leaves its revision for the `next` one.
fn concluded(description: &Value, next: Option<u64>) -> Option<Runs> {
    let mut runs = recorded(description)?;
    let current = std::mem::take(&mut runs.current);
    if jobs::has_passed_before(description) {
        // The next revision may have seemed to change nothing, while the Base lacked its feeds.
        for number in current.into_iter().filter(|it| Some(*it) != next) {
            append(&mut runs.completed, number);
        }
    }
    Some(runs)
}

/// Returns the annotations of a Description that is created, or whose `current` spec is replaced. There is no `revision`
/// if the new spec has no Jobs.
pub(super) fn for_new_spec(current: Option<&Value>, revision: Option<&Revision>) -> Annotations {
    let Some(revision) = revision else {
        let runs = current.and_then(|it| concluded(it, None));
        return runs.iter().map(annotation).chain([(RUN_ID, None)]).collect();
    };
    let (before, number) = (current.and_then(run::revision), revision.number.unwrap_or(0));
    if revision.number.is_some() && before == revision.number {
        return Vec::new();
    }
    let first = || Runs {
        // The revisions before one without Jobs may have had some.
        since: current.map_or(0, |_| number + u64::from(revision.is_rolling_back)),
        ..Runs::default()
    };
    let mut runs = current
        .and_then(|it| concluded(it, revision.number))
        .unwrap_or_else(first);
    let is_earlier = revision.number.is_some() && revision.number < before;
    let is_going_back = current.is_some() && (revision.is_rolling_back || is_earlier || revision.is_restored);
    let generation = current.map_or(0, meta::generation) + 1;
    let is_completed = revision.equals.iter().any(|it| runs.completed.contains(it));
    let is_unknown = revision.equals.iter().min().is_none_or(|it| *it < runs.since);
    let id = if is_going_back && (is_completed || is_unknown) {
        if is_completed {
            append(&mut runs.completed, number);
        }
        format!("{number}.{ROLLBACK}")
    } else if runs.completed.contains(&number) {
        // A Rollout is retried, which the `after` Jobs must test again.
        format!("{number}.{generation}.{}", When::After.as_str())
    } else {
        format!("{number}.{generation}")
    };
    append(&mut runs.current, number);
    vec![(RUN_ID, Some(id)), annotation(&runs)]
}

/// Returns the annotations of a Description with Jobs whose spec stays. Its run also counts for this revision.
pub(super) fn for_same_spec(current: &Value, revision: &Revision) -> Annotations {
    let Some((mut runs, number)) = recorded(current).zip(revision.number) else {
        return Vec::new();
    };
    if runs.current.contains(&number) {
        return Vec::new();
    }
    if Runs::of(current).is_none() {
        runs.since = runs.since.max(number);
    }
    append(&mut runs.current, number);
    vec![annotation(&runs)]
}

/// Returns a new [`RUN_ID`] if the Subscription asks for a sync, and one of the Jobs has not succeeded.
pub(super) fn retry_id(subscription: &Value, description: &Value) -> Option<String> {
    let request =
        meta::annotation(subscription, SYNC).filter(|it| Some(*it) != meta::annotation(description, SYNC))?;
    let (revision, description) = (run::revision(description)?, &*jobs::of_current_run(description));
    let mut statuses = Description::view(description).status().manifest_statuses().iter();
    let has_failed = statuses.any(|it| jobs::failure(it.observed_status()).is_some());
    let id = format!("{revision}.{:x}", clock::fnv1a(request.bytes()));
    match [When::Before, When::After].map(|it| run::skips(description, it)) {
        [true, false] => has_failed.then(|| format!("{id}.{}", When::After.as_str())),
        [true, true] => {
            (has_failed && run::is_unverified(description) && Description::view(description).is_observed())
                .then_some(id)
        }
        [false, _] => has_failed.then_some(id),
    }
}

#[cfg(test)]
mod tests {
    use fleet_api::revisions::RevisionSpec;
    use fleet_api::run::RUN;

    use super::*;

    /// Renders revisions into a Description, and returns its last ID without the generation, with `?` if it is unverified.
    ///
    /// A step is a revision, `=N` for the one that it restores, and flags: `b` a Rollout rolls back to it, `s` its spec is
    /// the same, `n` it has no Jobs, `f` its Job fails, `o` the cluster is offline, and `e` an earlier release renders it.
    fn render(steps: &str) -> String {
        let mut description = Value::Null;
        for step in steps.split(' ') {
            let numbers = step.trim_end_matches(char::is_alphabetic).split('=');
            let equals = Vec::from_iter(numbers.map(|it| it.parse::<u64>().unwrap()));
            let revision = Revision {
                number: Some(equals[0]).filter(|it| *it > 0),
                is_restored: equals.len() > 1,
                is_rolling_back: step.contains('b'),
                equals: equals.into_iter().filter(|it| *it > 0).collect(),
            };
            let current = Some(&description).filter(|it| !it.is_null());
            let annotations = if step.contains('s') {
                for_same_spec(&description, &revision)
            } else {
                for_new_spec(current, (!step.contains('n')).then_some(&revision))
            };
            let annotations = annotations
                .into_iter()
                .filter(|it| it.0 != RUNS || !step.contains('e'));
            let generation = meta::generation(&description) + i64::from(!step.contains('s'));
            let metadata = json!({"generation": generation, "annotations": Value::from_iter(annotations)});
            machinery::patch::merge_patch(&mut description, &json!({"metadata": metadata}));
            if !step.contains(['o', 's']) {
                let phase = if step.contains('f') { "Failure" } else { "Success" };
                let job = json!({"apiVersion": "batch/v1", "kind": "Job", "observedStatus": {RUN: "before"}});
                description["status"] =
                    json!({"observedGeneration": generation, "phase": phase, "manifestStatuses": [job]});
            }
        }
        let id = meta::annotation(&description, RUN_ID).unwrap();
        let parts = id
            .split('.')
            .enumerate()
            .filter(|it| it.0 != 1 || it.1 == ROLLBACK);
        Vec::from_iter(parts.map(|it| it.1)).join(".")
            + if run::is_unverified(&description) { "?" } else { "" }
    }

    #[test]
    fn a_cluster_runs_the_jobs_that_it_has_not_completed() {
        for (steps, expected) in [
            ("1 2", "2"),
            ("1 2 3=1", "3.rollback"),
            ("1 2f 1b", "1.rollback"),
            ("1 2f 1", "1.rollback"),
            ("1 2 3=1 3=1", "3.rollback"),
            ("1 2 3=1o 4 5=3", "5.rollback"),
            ("1 2o 1bo", "1.rollback"),
            ("1 2n 3=1", "3.rollback"),
            // The first delivery, a failed Job, and a revision that the cluster did not see or was not sent.
            ("3=1", "3"),
            ("1b", "1"),
            ("2 3=1", "3"),
            ("1 2f 3f 4=2", "4"),
            ("1f 2f 1b", "1"),
            ("1f 1b", "1"),
            ("1 2o 3 4=2", "4"),
            ("1 3 2b", "2"),
            // A revision that changes nothing here has run if the one before it has.
            ("1 2s 3f 2b", "2.rollback"),
            ("1f 2s 3f 2b", "2"),
            ("1 2s 2", "2"),
            // A Rollout is retried.
            ("1 2f 1b 2", "2"),
            ("1 2 1b 2", "2.after"),
            // An earlier release recorded nothing.
            ("1e 2e 3=1", "3.rollback?"),
            ("1e 2fe 3fe 4=2", "4.rollback?"),
            ("1e 2e 3 4=2", "4.rollback"),
            ("1e 2fe 3 4=2", "4"),
            ("1e 2e 3=1e 4s", "3.rollback"),
            ("1e 3s 4 5=2", "5.rollback?"),
            ("1e 2ne 1b", "1.rollback?"),
            // There is no history.
            ("0 0", "0"),
            ("1 0b", "0.rollback?"),
        ] {
            assert_eq!(render(steps), expected, "{steps}");
        }
    }

    #[test]
    fn an_upgrade_leaves_a_description_as_it_is() {
        let description = json!({"metadata": {"annotations": {RUN_ID: "3.rollback"}}});
        let revision = Revision {
            number: Some(3),
            ..Revision::default()
        };
        assert_eq!(for_same_spec(&description, &revision), []);
        assert!(!run::is_unverified(&description));
    }

    #[test]
    fn an_undo_equals_what_it_restores_also_through_other_undos() {
        let entries = [
            (3, "a", None),
            (4, "b", None),
            (5, "c", Some(1)),
            (6, "d", Some(5)),
            (7, "b", None),
        ];
        let history = entries.map(|(number, content, restored)| Entry {
            spec: RevisionSpec {
                number,
                content: content.to_owned(),
                restored,
                ..RevisionSpec::default()
            },
            object: Value::Null.into(),
        });
        let equal = |index: usize| equal_revisions(&history, &history[index], None);
        assert_eq!(
            [0, 1, 2, 3].map(equal),
            [vec![3], vec![4, 7], vec![1, 5, 6], vec![1, 5, 6]]
        );
    }
}

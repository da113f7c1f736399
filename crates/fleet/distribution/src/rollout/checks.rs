//! Checks: searches that fail a wave's clusters if too many objects start to match after the update.
//!
//! A plan states each [`Request`] and judges the latest [`Answer`]. The caller runs the searches, at its own interval.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use fleet_api::rollouts::{CheckView, Rollout};
use fleet_api::view::unsigned;
use jiff::Timestamp;
use machinery::meta;
use serde_json::Value;

use super::reconciler::Reconciler;
use super::spec::{SpecError, duration};

/// The shortest time between two searches for a check.
pub const INTERVAL: Duration = Duration::from_secs(5);
/// Search dates a change by when it stored it, which is a little after it happened.
const SEARCH_LAG: Duration = Duration::from_secs(2);
/// For this long after a wave starts, an incomplete answer is reported as a wait and not as an error.
const START_UP: Duration = Duration::from_mins(2);

/// Checks the syntax of a query. The fleet does not know it, so the program supplies this.
pub type QuerySyntax = fn(&str) -> Result<(), String>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Check {
    query: String,
    max: usize,
}

impl Check {
    pub(super) fn new(check: CheckView<'_>) -> Self {
        Self {
            query: check.query().to_owned(),
            max: unsigned(check.max()).unwrap_or(0),
        }
    }
}

/// A search of history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub query: String,
    /// The names of the clusters, by cluster namespace.
    pub clusters: BTreeMap<String, String>,
    pub since: Timestamp,
}

/// What a search has found.
#[derive(Debug, Clone)]
pub struct Answer {
    pub request: Request,
    /// When the search started.
    pub time: Timestamp,
    /// Oldest first.
    pub changes: Vec<Change>,
    /// Why changes may be missing.
    pub problem: Option<String>,
}

/// A change of an object that matched before it, after it, or both.
#[derive(Debug, Clone)]
pub struct Change {
    pub cluster_namespace: String,
    /// Such as `Pod shop/web-1`.
    pub object: String,
    pub uid: String,
    /// It happened between these times.
    pub earliest: Timestamp,
    pub latest: Timestamp,
    pub matched_before: bool,
    pub matches_after: bool,
}

/// Validates the checks of a Rollout and of its waves.
///
/// # Errors
/// The first invalid field.
pub fn validate(rollout: &Value, syntax: QuerySyntax) -> Result<(), SpecError> {
    let spec = Rollout::view(rollout).spec();
    let waves = spec.waves().iter().enumerate();
    let waves = waves.map(|(index, it)| (format!("waves[{index}]."), it.json(), it.checks()));
    for (path, owner, checks) in [(String::new(), spec.json(), spec.checks())]
        .into_iter()
        .chain(waves)
    {
        let invalid = |field: &str, problem: String| SpecError {
            field: format!("{path}{field}"),
            problem,
        };
        let success_time = [owner, spec.json()]
            .into_iter()
            .find_map(|it| duration(it, "successTime").ok()?);
        if success_time.unwrap_or_default().is_zero() && !(checks.is_empty() && spec.checks().is_empty()) {
            return Err(invalid(
                "successTime",
                "must be greater than 0s, because checks run until it ends".to_owned(),
            ));
        }
        for (index, check) in checks.iter().enumerate() {
            let parsed = match check.query().trim() {
                "" => Err("must not be empty".to_owned()),
                query => syntax(query),
            };
            parsed.map_err(|problem| invalid(&format!("checks[{index}].query"), problem))?;
        }
    }
    Ok(())
}

/// The members that are being checked and since when, by cluster namespace.
type Checked = BTreeMap<String, (usize, Timestamp)>;

/// Returns each member's objects that started to match after its update, and matched at some time during `attempt`. So a
/// retry forgives only what has recovered.
fn new_matches<'a>(
    changes: &'a [Change],
    checked: &Checked,
    attempt: RangeInclusive<Timestamp>,
) -> BTreeMap<usize, Vec<&'a str>> {
    let mut objects = BTreeMap::new();
    for (position, change) in changes
        .iter()
        .enumerate()
        .filter(|it| it.1.earliest <= *attempt.end())
    {
        if let Some((member, since)) = checked.get(&change.cluster_namespace)
            && change.latest >= *since
        {
            objects
                .entry((*member, &change.uid))
                .or_insert((position, change))
                .1 = change;
        }
    }
    let mut objects = Vec::from_iter(objects);
    objects.sort_by_key(|(_, (first, _))| *first);
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for ((member, _), (first, last)) in objects {
        // An object's first change after the update tells whether it matched at that time.
        if !changes[first].matched_before && (last.matches_after || last.latest >= *attempt.start()) {
            found.entry(member).or_default().push(&*last.object);
        }
    }
    found
}

impl Reconciler<'_> {
    /// Judges the answers to the checks of the wave that is in progress, and marks the members that fail one.
    pub(super) fn run_checks(&mut self, target: &str) {
        let mut waves = self.state.waves.iter().zip(&self.waves);
        let current =
            waves.position(|(it, wave)| it.name == wave.0 && it.started.is_some() && it.completed.is_none());
        let Some(wave) = current.filter(|it| !self.spec.waves[*it].checks.is_empty()) else {
            return;
        };
        let checked = self.checked_members(wave, target);
        let mut until = Timestamp::MAX;
        if let Some(since) = checked.values().map(|it| it.1).min() {
            self.requeue_by(self.now() + INTERVAL);
            for check in &self.spec.waves[wave].checks {
                let clusters = checked
                    .iter()
                    .map(|(key, it)| (key.clone(), self.members[it.0].name().to_owned()));
                let request = Request {
                    query: check.query.clone(),
                    clusters: clusters.collect(),
                    since,
                };
                let Some(answer) = (self.view.search)(&request) else {
                    until = Timestamp::MIN;
                    continue;
                };
                let attempt = self.state.started.unwrap_or(since)..=self.end_of_checks(wave);
                let found = new_matches(&answer.changes, &checked, attempt);
                self.judge(check, &found, target);
                until = until.min(self.complete_until(wave, &request, &answer));
            }
        }
        self.checked_until.insert(wave, until);
    }

    /// Leaves out those that missed their deadline, and those that joined during the wave, whose history starts too late.
    fn checked_members(&mut self, wave: usize, target: &str) -> Checked {
        let (now, state, mut checked) = (self.now(), &self.state.waves[wave], Checked::new());
        let start = state.checked_since.unwrap_or(Timestamp::MIN);
        for index in self.waves[wave].1.iter().copied() {
            let is_overdue = self.deadline(index).is_some_and(|it| it <= now);
            let member = &mut self.members[index];
            let joined: Option<Timestamp> = meta::creation_timestamp(&member.cluster).parse().ok();
            if member.is_at(target) && !member.is_paused && !is_overdue && joined <= state.started {
                let since = start.max(*member.updated_at.get_or_insert(now));
                checked.insert(meta::namespace(&member.cluster).to_owned(), (index, since));
            }
        }
        checked
    }

    fn judge(&mut self, check: &Check, found: &BTreeMap<usize, Vec<&str>>, target: &str) {
        let (Check { query, max }, total) = (check, found.values().map(Vec::len).sum::<usize>());
        for (member, objects) in found.iter().filter(|_| total > *max) {
            let (object, title) = (objects[0], self.view.title(target));
            self.members[*member].failed_check.get_or_insert_with(|| {
                format!("{object} matched the check {query:?} after {title}: {total} object(s) in the wave, max {max}")
            });
        }
    }

    /// Returns up to when an answer covers a request, and records why if it is incomplete.
    fn complete_until(&mut self, wave: usize, request: &Request, answer: &Answer) -> Timestamp {
        let Some(problem) = &answer.problem else {
            return if answer.request == *request {
                answer.time
            } else {
                Timestamp::MIN
            };
        };
        let state = &mut self.state.waves[wave];
        let (query, name) = (&request.query, &state.name);
        if state.started.is_some_and(|it| self.view.now - START_UP < it) {
            self.waiting_for = Some(format!("the check {query:?}: {problem}"));
        } else {
            self.check_problem = Some(format!("the check {query:?} blocks wave {name}: {problem}"));
        }
        // A new fleet gets its first version before search has a history, so the success time starts over.
        if self.state.stable.is_none() {
            state.checked_since = Some(answer.time.max(request.since));
            state.available_since = state.available_since.map(|it| it.max(answer.time));
        }
        Timestamp::MIN
    }

    fn end_of_checks(&self, wave: usize) -> Timestamp {
        let (since, length) = (
            self.state.waves[wave].available_since,
            self.spec.waves[wave].success_time,
        );
        since
            .and_then(|it| it.checked_add(length + SEARCH_LAG).ok())
            .unwrap_or(Timestamp::MAX)
    }

    /// Returns whether complete answers cover all of a wave's success time.
    pub(super) fn has_passed_checks(&mut self, wave: usize) -> bool {
        let has_passed = self.spec.waves[wave].checks.is_empty()
            || self.checked_until.get(&wave) >= Some(&self.end_of_checks(wave));
        if !has_passed {
            self.waiting_for.get_or_insert_with(|| "its checks".to_owned());
        }
        has_passed
    }
}

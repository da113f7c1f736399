//! The order in which a cluster gets a revision: steps, and Jobs that run once for each revision.

use std::fmt;

use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// On an object or HelmChart: its step within its [`Phase`], as an integer. The default is 0.
pub const STEP: &str = "apps.tombolo.io/step";
/// On a `before` or `after` Job: `true` if it does not run again in a cluster in which it has completed.
pub const RUN_ONCE: &str = "apps.tombolo.io/run-once";
/// On the Descriptions and HelmReleases of an application whose order has more than `before` and `after` Jobs, set by the controllers: `true`.
pub const ORDERED: &str = "apps.tombolo.io/ordered";
/// On a Job: [`When`] it runs. The deployer copies it into the Job's `observedStatus`, or sets it to [`SKIPPED`] there.
/// Any other object or HelmChart may have `before`.
pub const RUN: &str = "apps.tombolo.io/run";
/// On a Description, set by the controllers: `REVISION.ATTEMPT` to run all Jobs, `REVISION.ATTEMPT.after` to run only the
/// `after` Jobs, or `REVISION.rollback` to run none. The deployer copies it to the pods of the Jobs, so a new value runs
/// those again, and to their `observedStatus`.
pub const RUN_ID: &str = "apps.tombolo.io/run-id";
/// On a Description, set by the controllers: its [`Runs`], as JSON.
pub const RUNS: &str = "apps.tombolo.io/runs";
/// In the `observedStatus` of such a Job: its `spec.activeDeadlineSeconds`.
pub const ACTIVE_DEADLINE: &str = "apps.tombolo.io/active-deadline-seconds";
/// In the `observedStatus` of such a Job: `true` if it was cleaned up while the deployer was not watching.
pub const RESULT_UNKNOWN: &str = "apps.tombolo.io/result-unknown";
/// The value of [`RUN`] in the status of a Job that does not run, because the cluster has run its revision.
pub const SKIPPED: &str = "skipped";
/// The attempt in the [`RUN_ID`] of a rollback.
pub const ROLLBACK: &str = "rollback";
/// The reason of a Description's `Applied` condition while a step waits for a Job.
pub const WAITING_FOR_JOB: &str = "WaitingForJob";
/// The same while it waits for anything else.
pub const WAITING_FOR_STEP: &str = "WaitingForStep";
/// The same if an object that it waits for has failed.
pub const STEP_FAILED: &str = "StepFailed";

/// When a Job runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// Before the other objects are changed.
    Before,
    /// After they are available.
    After,
    /// When the revision fails.
    Failure,
}

impl When {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Before => "before",
            Self::After => "after",
            Self::Failure => "failure",
        }
    }

    /// Parses a value of [`RUN`].
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Before, Self::After, Self::Failure]
            .into_iter()
            .find(|it| it.as_str() == name)
    }

    /// Returns when an object runs, if it is a Job that runs for each revision.
    pub fn of(object: &Value) -> Option<Self> {
        Self::from_name(meta::annotation(object, RUN)?).filter(|_| is_job(object))
    }
}

/// A part of the order, which has steps of its own.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Before,
    #[default]
    Main,
    After,
}

/// A place in the order. An object is applied when all objects at lower positions are available.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub phase: Phase,
    pub step: i32,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let phase = match self.phase {
            Phase::Before => " (before)",
            Phase::Main => "",
            Phase::After => " (after)",
        };
        write!(f, "step {}{phase}", self.step)
    }
}

/// The annotations that order an object or HelmChart: [`RUN`], [`STEP`] and [`RUN_ONCE`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Marks {
    pub when: Option<When>,
    pub step: Option<i32>,
    pub is_once: bool,
}

impl Marks {
    /// Reads an object's annotations.
    ///
    /// # Errors
    /// Names the annotation whose value is invalid, or does not suit the object.
    pub fn parse(object: &Value) -> Result<Self, String> {
        let when = read(object, RUN, r#""before", "after" or "failure""#, When::from_name)?;
        let step = read(object, STEP, r#"a 32-bit integer in quotes, such as "1""#, |it| {
            it.parse().ok()
        })?;
        let is_once = read(object, RUN_ONCE, r#""true" or "false", in quotes"#, |it| {
            it.parse().ok()
        })? == Some(true);
        if let Some(when) = when.filter(|it| *it != When::Before && !is_job(object)) {
            return Err(format!(
                "annotation {RUN}: only a Job can have {:?}; order other kinds with {STEP}",
                when.as_str()
            ));
        }
        if is_once && When::of(object).is_none_or(|it| it == When::Failure) {
            return Err(format!(
                "annotation {RUN_ONCE}: only a Job with {RUN}: before or after can have it"
            ));
        }
        if step.is_some() && when == Some(When::Failure) {
            return Err(format!(
                "annotation {STEP}: Jobs with {RUN}: failure run all at once; remove it"
            ));
        }
        Ok(Self { when, step, is_once })
    }

    /// Like [`Self::parse`], and ignores invalid annotations, which the controllers do not deliver.
    pub fn of(object: &Value) -> Self {
        Self::parse(object).unwrap_or_default()
    }

    pub fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// Returns `None` for a `failure` Job, which is outside the order.
    pub fn position(self) -> Option<Position> {
        let phase = match self.when {
            Some(When::Before) => Phase::Before,
            None => Phase::Main,
            Some(When::After) => Phase::After,
            Some(When::Failure) => return None,
        };
        Some(Position {
            phase,
            step: self.step.unwrap_or(0),
        })
    }
}

fn read<T>(
    object: &Value,
    key: &str,
    expected: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, String> {
    let value = Some(&object["metadata"]["annotations"][key]).filter(|it| !it.is_null());
    value
        .map(|it| {
            it.as_str()
                .and_then(parse)
                .ok_or_else(|| format!("annotation {key}: {it} is not {expected}"))
        })
        .transpose()
}

/// Returns whether a Description or HelmRelease is [`ORDERED`].
pub fn is_ordered(object: &Value) -> bool {
    meta::annotation(object, ORDERED).is_some()
}

pub fn is_job(object: &Value) -> bool {
    meta::kind(object) == "Job" && meta::api_version(object) == "batch/v1"
}

/// The revisions whose `before` Jobs a cluster has completed, by number.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Runs {
    /// The revision with which this record began. The cluster may have completed earlier ones that it does not list.
    pub since: u64,
    /// The most recently used one is last.
    pub completed: Vec<u64>,
    /// The revisions that the Description's spec stands for. There are several if the later ones changed nothing in it.
    pub current: Vec<u64>,
}

impl Runs {
    /// Reads a Description's record. Earlier releases wrote none.
    pub fn of(description: &Value) -> Option<Self> {
        serde_json::from_str(meta::annotation(description, RUNS)?).ok()
    }
}

/// Returns the revision in a Description's [`RUN_ID`].
pub fn revision(description: &Value) -> Option<u64> {
    meta::annotation(description, RUN_ID)?
        .split('.')
        .next()?
        .parse()
        .ok()
}

/// Returns whether a Description's [`RUN_ID`] leaves out these Jobs.
pub fn skips(description: &Value, when: When) -> bool {
    let last = meta::annotation(description, RUN_ID).and_then(|it| it.rsplit('.').next());
    when != When::Failure && last == Some(ROLLBACK)
        || when == When::Before && last == Some(When::After.as_str())
}

/// Returns whether a Description goes back to a revision from before its [`Runs`], so that only the cluster can tell
/// whether that has run.
pub fn is_unverified(description: &Value) -> bool {
    let lacks = |runs: Runs| revision(description).is_none_or(|it| !runs.completed.contains(&it));
    skips(description, When::After) && Runs::of(description).is_some_and(lacks)
}

/// Names a Job that has only `generateName` after that prefix. Each run replaces the Job, so one name suffices.
pub fn name_job(object: &mut Value) {
    let prefix = object["metadata"]["generateName"].as_str().unwrap_or_default();
    let name = prefix.trim_end_matches(['-', '.']).to_owned();
    if meta::name(object).is_empty() && !name.is_empty() && When::of(object).is_some() {
        meta::ensure_metadata(object).remove("generateName");
        meta::set_text(object, "name", &name);
    }
}

#[test]
fn marks_give_a_position_or_are_refused_by_name() {
    use serde_json::json;
    for (kind, annotations, expected) in [
        ("Role", json!({}), "step 0"),
        ("Role", json!({RUN: "before", STEP: "-2"}), "step -2 (before)"),
        ("Job", json!({RUN: "after", RUN_ONCE: "true"}), "step 0 (after)"),
        ("Job", json!({RUN: "failure", RUN_ONCE: "false"}), "outside"),
        ("Job", json!({RUN: "Before"}), r#"/run: "Before" is not"#),
        ("Role", json!({RUN: "after"}), "/run: only a Job"),
        ("Role", json!({RUN: "failure"}), "/run: only a Job"),
        ("Role", json!({STEP: 1}), "/step: 1 is not"),
        ("Role", json!({STEP: "1.5"}), r#"/step: "1.5" is not"#),
        ("Role", json!({STEP: "2147483648"}), "is not a 32-bit"),
        ("Job", json!({RUN: "failure", STEP: "1"}), "/step: Jobs with"),
        (
            "Job",
            json!({RUN: "after", RUN_ONCE: "yes"}),
            r#"/run-once: "yes" is not"#,
        ),
        ("Job", json!({RUN_ONCE: "true"}), "/run-once: only a Job"),
        (
            "Role",
            json!({RUN: "before", RUN_ONCE: "true"}),
            "/run-once: only a Job",
        ),
    ] {
        let object =
            json!({"apiVersion": "batch/v1", "kind": kind, "metadata": {"annotations": annotations}});
        let position = |it: Marks| it.position().map_or("outside".to_owned(), |it| it.to_string());
        let found = Marks::parse(&object).map_or_else(|it| it, position);
        assert!(found.contains(expected), "{annotations}: {found}");
    }
}

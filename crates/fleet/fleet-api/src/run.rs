//! Jobs that run once for each revision in each cluster, before or after the other objects are changed.

use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// On a Job: [`When`] it runs. The deployer copies it into the Job's `observedStatus`, or sets it to [`SKIPPED`] there.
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
/// The value in `ManagedCluster.status.features` of an agent that supports [`RUN`].
pub const FEATURE: &str = "run-jobs";

/// When a Job runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// Before the other objects are changed.
    Before,
    /// After they are available.
    After,
}

impl When {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Before => "before",
            Self::After => "after",
        }
    }

    /// Reads an object's annotation.
    ///
    /// # Errors
    /// If the value is unknown, or the object is no Job.
    pub fn parse(object: &Value) -> Result<Option<Self>, String> {
        let Some(text) = meta::annotation(object, RUN) else {
            return Ok(None);
        };
        match [Self::Before, Self::After]
            .into_iter()
            .find(|it| it.as_str() == text)
        {
            None => Err(format!(
                "annotation {RUN}: {text:?} is not \"before\" or \"after\""
            )),
            Some(_) if !is_job(object) => Err(format!("annotation {RUN}: only a Job can have it")),
            found => Ok(found),
        }
    }

    /// Like [`Self::parse`], and ignores an invalid annotation.
    pub fn of(object: &Value) -> Option<Self> {
        Self::parse(object).ok().flatten()
    }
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
    last == Some(ROLLBACK) || when == When::Before && last == Some(When::After.as_str())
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

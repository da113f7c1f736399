//! Which of a chart's tests run, and the record of their result on Helm's Secret.

use fleet_api::apps::{ChartTestView, HelmRelease};
use fleet_api::feed::Feed;
use machinery::json::items;
use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::status::Failure;
use crate::stored::StoredRevision;

/// Holds an [`Outcome`] as JSON. Helm copies no annotation to a new revision.
pub const ANNOTATION: &str = "apps.tombolo.io/tests";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    /// The options that they ran with.
    pub options: Value,
    /// Why they have failed.
    pub failure: Option<String>,
    /// The test that has, if that is known.
    pub test: Option<Feed>,
}

impl Outcome {
    fn recorded(stored: &StoredRevision) -> Option<Self> {
        serde_json::from_str(meta::annotation(&stored.secret, ANNOTATION)?).ok()
    }

    /// Like [`Self::recorded`], but a failure counts only for the same options.
    pub fn of(stored: &StoredRevision, options: &Value) -> Option<Self> {
        Self::recorded(stored).filter(|it| it.failure.is_none() || it.options == *options)
    }
}

/// Returns the recorded failure of a revision's tests, if it counts for a HelmRelease.
pub fn recorded_failure(release: &Value, stored: &StoredRevision) -> Option<Failure> {
    let test = HelmRelease::view(release).spec().options().test();
    (test.enable() == Some(true) && test.ignore_failures() != Some(true)).then_some(())?;
    Some(Failure {
        reason: fleet_api::reasons::TEST_FAILED,
        message: Outcome::recorded(stored)?.failure?,
    })
}

/// Returns whether a hook of a stored revision is a test that the filters select.
pub fn selects(options: ChartTestView<'_>, hook: &Value) -> bool {
    let named = |is_excluded: bool| {
        let filters = options
            .filters()
            .iter()
            .filter(move |it| it.exclude().unwrap_or(false) == is_excluded);
        filters.map(|it| hook["name"] == it.name())
    };
    items(&hook["events"]).any(|it| it == "test")
        && !named(true).any(|it| it)
        && named(false).max() != Some(false)
}

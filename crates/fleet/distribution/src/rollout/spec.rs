//! A Rollout's parsed and validated spec.

use std::time::Duration;

use fleet_api::clusters;
use fleet_api::rollouts::{OnFailure, Rollout};
use machinery::selector::LabelSelector;
use serde_json::Value;

use super::checks::Check;
use super::window::{ClusterGate, Window};

const DEFAULT_PROGRESS_DEADLINE: Duration = Duration::from_mins(10);

/// A validation error in a Rollout's spec.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("spec.{field}: {problem}")]
pub struct SpecError {
    pub(super) field: String,
    pub(super) problem: String,
}

/// A number or a percentage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Amount {
    Count(usize),
    Percent(usize),
}

impl Amount {
    /// Returns the amount out of `total`, rounding a percentage up: 25% of 10 is 3.
    pub(crate) fn resolve(self, total: usize) -> usize {
        match self {
            Self::Count(count) => count,
            Self::Percent(percent) => total.saturating_mul(percent).div_ceil(100),
        }
    }

    /// Returns whether `actual` out of `total` exceeds this amount. 20% is exceeded by 1 of 4 but not by 1 of 5.
    pub(crate) fn is_exceeded_by(self, actual: usize, total: usize) -> bool {
        match self {
            Self::Count(count) => actual > count,
            Self::Percent(percent) => actual.saturating_mul(100) > total.saturating_mul(percent),
        }
    }

    fn parse(value: &Value, field: &str) -> Result<Option<Self>, SpecError> {
        if value.is_null() {
            return Ok(None);
        }
        let parsed = || match value.as_str() {
            None => Some(Self::Count(usize::try_from(value.as_u64()?).ok()?)),
            Some(text) => match text.strip_suffix('%') {
                None => text.parse().ok().map(Self::Count),
                Some(percent) => percent
                    .parse()
                    .ok()
                    .filter(|percent| *percent <= 100)
                    .map(Self::Percent),
            },
        };
        let invalid = || SpecError {
            field: field.to_owned(),
            problem: format!("{value} is neither a number, such as 3, nor a percentage, such as 25%"),
        };
        parsed().map(Some).ok_or_else(invalid)
    }
}

/// How a wave selects its clusters.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Selection {
    Selector(LabelSelector),
    Amount(Amount),
    /// All remaining clusters.
    Rest,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Wave {
    pub(crate) name: String,
    pub(crate) selection: Selection,
    /// Whether the rollout continues when no cluster of the wave can run the version.
    pub(crate) is_optional: bool,
    pub(crate) needs_approval: bool,
    /// Its own windows, or else the Rollout's.
    pub(crate) windows: Vec<Window>,
    pub(crate) success_time: Duration,
    /// The Rollout's checks and its own.
    pub(crate) checks: Vec<Check>,
}

impl Wave {
    pub(crate) fn matches(&self, cluster: &Value) -> bool {
        match &self.selection {
            Selection::Selector(selector) => selector.matches(|key| clusters::label(cluster, key)),
            Selection::Amount(_) | Selection::Rest => true,
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Spec {
    /// The waves, including the implicit last one.
    pub(crate) waves: Vec<Wave>,
    pub(crate) cluster_gates: Vec<ClusterGate>,
    /// `None` means no limit.
    pub(crate) max_concurrent: Option<Amount>,
    pub(crate) progress_deadline: Duration,
    pub(crate) failure_threshold: Amount,
    pub(crate) rolls_back: bool,
    pub(crate) paused: bool,
    pub(crate) pre_pull: bool,
}

impl Spec {
    pub(crate) fn from_rollout(rollout: &Value) -> Result<Self, SpecError> {
        let spec = Rollout::view(rollout).spec();
        let windows = Window::parse_all(spec.windows(), "")?;
        let success_time = duration(spec.json(), "successTime")?.unwrap_or_default();
        super::checks::validate(rollout, |_| Ok(()))?;
        let mut waves = Vec::new();
        for (index, wave) in spec.waves().iter().enumerate() {
            let name = match wave.name() {
                Some(name) if !name.is_empty() => name.to_owned(),
                Some(_) | None => format!("wave-{}", index + 1),
            };
            let invalid = |problem: String| SpecError {
                field: format!("waves[{index}]"),
                problem,
            };
            if waves.iter().any(|earlier: &Wave| earlier.name == name) {
                return Err(invalid(format!("duplicate wave name {name:?}")));
            }
            let count = Amount::parse(wave.count(), &format!("waves[{index}].count"))?;
            let selection = match (wave.cluster_selector(), count) {
                (Value::Null, Some(count)) => Selection::Amount(count),
                (selector, None) if !selector.is_null() => Selection::Selector(
                    LabelSelector::from_value(selector)
                        .map_err(|error| invalid(format!("clusterSelector: {error}")))?,
                ),
                (_, _) => return Err(invalid("set either clusterSelector or count".to_owned())),
            };
            let own = Window::parse_all(wave.windows(), &format!("waves[{index}]."))?;
            waves.push(Wave {
                name,
                selection,
                is_optional: wave.optional() == Some(true),
                needs_approval: wave.approval() == Some(true),
                windows: if own.is_empty() { windows.clone() } else { own },
                success_time: duration(wave.json(), "successTime")
                    .map_err(|error| invalid(error.problem))?
                    .unwrap_or(success_time),
                checks: spec
                    .checks()
                    .iter()
                    .chain(wave.checks())
                    .map(Check::new)
                    .collect(),
            });
        }
        let name = (1..)
            .map(|n| {
                if n == 1 {
                    "rest".to_owned()
                } else {
                    format!("rest-{n}")
                }
            })
            .find(|name| waves.iter().all(|wave| wave.name != *name))
            .expect("the range is unbounded");
        waves.push(Wave {
            name,
            selection: Selection::Rest,
            is_optional: false,
            needs_approval: false,
            success_time,
            checks: spec.checks().iter().map(Check::new).collect(),
            windows,
        });
        let max_concurrent = Amount::parse(spec.max_concurrent(), "maxConcurrent")?;
        if matches!(max_concurrent, Some(Amount::Count(0) | Amount::Percent(0))) {
            return Err(SpecError {
                field: "maxConcurrent".to_owned(),
                problem: "must be greater than 0; to pause a rollout, set paused".to_owned(),
            });
        }
        let threshold = Amount::parse(spec.failure_threshold(), "failureThreshold")?;
        let progress_deadline = duration(spec.json(), "progressDeadline")?;
        if let Some(other) = spec.on_failure().unknown() {
            return Err(SpecError {
                field: "onFailure".to_owned(),
                problem: format!("{other:?} is neither RollBack nor Pause"),
            });
        }
        Ok(Self {
            waves,
            cluster_gates: ClusterGate::parse_all(rollout)?,
            max_concurrent,
            progress_deadline: progress_deadline.unwrap_or(DEFAULT_PROGRESS_DEADLINE),
            failure_threshold: threshold.unwrap_or(Amount::Count(0)),
            rolls_back: spec.on_failure() != OnFailure::Pause,
            paused: spec.paused() == Some(true),
            pre_pull: spec.pre_pull() == Some(true),
        })
    }
}

pub(super) fn duration(spec: &Value, field: &str) -> Result<Option<Duration>, SpecError> {
    if spec[field].is_null() {
        return Ok(None);
    }
    let parsed = spec[field].as_str().and_then(machinery::duration::parse);
    let invalid = || SpecError {
        field: field.to_owned(),
        problem: format!("{} is not a duration such as 90s, 2m or 1h30m", spec[field]),
    };
    parsed
        .and_then(|it| Duration::try_from(it).ok())
        .map(Some)
        .ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_amounts() {
        for (value, of_ten, expected) in [
            (json!(3), 3, Some(Amount::Count(3))),
            (json!("3"), 3, Some(Amount::Count(3))),
            (json!("25%"), 3, Some(Amount::Percent(25))),
            (json!("100%"), 10, Some(Amount::Percent(100))),
            (json!("0%"), 0, Some(Amount::Percent(0))),
            (json!("101%"), 0, None),
            (json!(-1), 0, None),
            (json!(1.5), 0, None),
            (json!("many"), 0, None),
            (json!(""), 0, None),
        ] {
            let parsed = Amount::parse(&value, "x");
            assert_eq!(parsed.clone().ok().flatten(), expected, "{value}");
            match expected {
                Some(amount) => assert_eq!(amount.resolve(10), of_ten, "{value}"),
                None => assert!(parsed.unwrap_err().to_string().contains(&value.to_string())),
            }
        }
        assert_eq!(Amount::parse(&Value::Null, "x"), Ok(None));
    }

    #[test]
    fn a_threshold_is_inclusive() {
        for (amount, failed, total, expected) in [
            (Amount::Count(0), 0, 5, false),
            (Amount::Count(0), 1, 5, true),
            (Amount::Count(1), 1, 5, false),
            (Amount::Percent(20), 1, 5, false),
            (Amount::Percent(20), 2, 5, true),
            (Amount::Percent(20), 1, 4, true),
            (Amount::Percent(100), 4, 4, false),
            (Amount::Percent(0), 1, 400, true),
        ] {
            assert_eq!(
                amount.is_exceeded_by(failed, total),
                expected,
                "{amount:?} {failed}/{total}"
            );
        }
    }

    #[test]
    fn rejects_invalid_specs() {
        for (spec, expected) in [
            (
                json!({"waves": [{}]}),
                "spec.waves[0]: set either clusterSelector or count",
            ),
            (
                json!({"waves": [{"count": 1, "clusterSelector": {}}]}),
                "spec.waves[0]: set either clusterSelector or count",
            ),
            (
                json!({"waves": [{"count": 1}, {"count": 1, "name": "wave-1"}]}),
                "spec.waves[1]: duplicate wave name \"wave-1\"",
            ),
            (
                json!({"waves": [{"count": "x"}]}),
                "spec.waves[0].count: \"x\" is neither a number, such as 3, nor a percentage, such as 25%",
            ),
            (
                json!({"maxConcurrent": 0}),
                "spec.maxConcurrent: must be greater than 0",
            ),
            (
                json!({"successTime": "soon"}),
                "spec.successTime: \"soon\" is not a duration",
            ),
            (
                json!({"progressDeadline": "-1m"}),
                "spec.progressDeadline: \"-1m\" is not a duration",
            ),
            (
                json!({"onFailure": "Cry"}),
                "spec.onFailure: \"Cry\" is neither RollBack nor Pause",
            ),
        ] {
            let invalid = Spec::from_rollout(&json!({"spec": spec}))
                .unwrap_err()
                .to_string();
            assert!(invalid.starts_with(expected), "{invalid}");
        }
        let bad = json!({"matchExpressions": [{"key": "a", "operator": "Maybe"}]});
        let invalid =
            Spec::from_rollout(&json!({"spec": {"waves": [{"clusterSelector": bad}]}})).unwrap_err();
        assert!(
            invalid
                .to_string()
                .starts_with("spec.waves[0]: clusterSelector: "),
            "{invalid}"
        );
    }

    #[test]
    fn applies_defaults() {
        let spec = Spec::from_rollout(
            &json!({"spec": {"subscription": "app", "waves": [{"count": 1, "name": "rest"}]}}),
        );
        let spec = spec.unwrap();
        let names: Vec<&str> = spec.waves.iter().map(|it| it.name.as_str()).collect();
        assert_eq!(names, ["rest", "rest-2"]);
        assert_eq!(spec.waves[0].success_time, Duration::ZERO);
        assert_eq!(spec.progress_deadline, Duration::from_mins(10));
        assert_eq!(spec.failure_threshold, Amount::Count(0));
        assert!(spec.rolls_back && !spec.paused && spec.max_concurrent.is_none());
    }
}

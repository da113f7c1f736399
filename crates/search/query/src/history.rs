//! History requests: the time range, and which differences between two versions count as a change.

use jiff::Timestamp;
use machinery::{ApiError, meta};
use serde_json::Value;

use crate::parameters::{first_value, is_true};
use crate::{Gvr, Query, ResourceFilter, Test, invalid_parameter, time};

/// The prefix of every continue token of history; a new format takes a new prefix.
const TOKEN_PREFIX: &str = "h1.";
/// The legacy leader election annotation, which was used before Leases.
const LEADER_ANNOTATION: &str = "control-plane.alpha.kubernetes.io/leader";

/// The time range and options of a history request. Times are microseconds since the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Period {
    /// The period's start, inclusive.
    pub since: i64,
    /// The period's end, exclusive.
    pub before: i64,
    /// Whether changes of only the status are included.
    pub with_status: bool,
    /// The time and the sequence number of the last change that earlier pages examined.
    pub after: Option<(i64, i64)>,
}

impl Period {
    /// Reads `changedSince`, `changedBefore`, `statusChanges` and `continue`; `None` if the request is not for history.
    ///
    /// # Errors
    /// 400 that names the parameter and its value.
    pub fn parse(parameters: &[(String, String)], now: Timestamp) -> Result<Option<Self>, ApiError> {
        let read = |name: &str| {
            let parse = |text| {
                parse_age_or_instant(text, now).map_err(|problem| invalid_parameter(name, text, problem))
            };
            first_value(parameters, name).map(parse).transpose()
        };
        let (since, before) = (read("changedSince")?, read("changedBefore")?);
        if since.or(before).is_none() {
            return Ok(None);
        }
        let mut period = Self {
            since: since.unwrap_or(0),
            before: before.unwrap_or(i64::MAX),
            with_status: first_value(parameters, "statusChanges").is_some_and(is_true),
            after: None,
        };
        // Later pages take the period from the token, so that a relative period such as `2h` does not move between
        // pages.
        if let Some(token) = first_value(parameters, "continue").filter(|token| !token.is_empty()) {
            period.resume(token)?;
        }
        if period.since >= period.before {
            let text = first_value(parameters, "changedBefore").unwrap_or_default();
            let problem = "the period must end after it starts, as in since 2h and before 1h";
            return Err(invalid_parameter("changedBefore", text, problem));
        }
        Ok(Some(period))
    }

    /// Continues after an earlier page.
    ///
    /// # Errors
    /// 400 for a token that [`Period::continue_token`] has not made.
    pub fn resume(&mut self, token: &str) -> Result<(), ApiError> {
        let numbers = token.strip_prefix(TOKEN_PREFIX).unwrap_or_default().split('.');
        let numbers: Result<Vec<i64>, _> = numbers.map(str::parse).collect();
        let Ok(&[since, before, time, sequence]) = numbers.as_deref() else {
            return Err(invalid_parameter(
                "continue",
                token,
                "it is not a continue token of history",
            ));
        };
        (self.since, self.before, self.after) = (since, before, Some((time, sequence)));
        Ok(())
    }

    /// Returns the continue token that resumes after this time and sequence number.
    pub fn continue_token(&self, (time, sequence): (i64, i64)) -> String {
        format!("{TOKEN_PREFIX}{}.{}.{time}.{sequence}", self.since, self.before)
    }
}

/// A duration such as `90s`, `7d` or `2h30m`, in microseconds.
pub fn duration_micros(text: &str) -> Option<i64> {
    time::parse_duration(text)
}

/// An age or an instant, in microseconds since the epoch.
fn parse_age_or_instant(text: &str, now: Timestamp) -> Result<i64, &'static str> {
    let ago = time::parse_duration(text).map(|age| now.as_microsecond().saturating_sub(age));
    ago.or_else(|| time::parse_instant(text).ok())
        .ok_or("expected an age such as 90m, 2h30m or 7d, or a time such as 2026-01-31T12:00:00Z")
}

impl Gvr {
    pub fn is_events(&self) -> bool {
        self.resource == "events" && ["", "events.k8s.io"].contains(&self.group.as_str())
    }
}

impl Query {
    /// Whether changes of this resource could be in the result. Events are included only if the query names them.
    pub fn includes_history_of(&self, gvr: &Gvr) -> bool {
        let names_resource = |resources: &[ResourceFilter]| {
            resources
                .iter()
                .any(|it| it.resource.is_some() && it.matches(gvr))
        };
        let mut tests = self.filters.iter().flat_map(|filter| filter.test.leaves());
        self.includes_resource(gvr)
            && (!gvr.is_events()
                || names_resource(&self.resources)
                || tests.any(|test| matches!(test, Test::Resource(kinds) if names_resource(kinds))))
    }
}

/// Removes the fields that change with every write or heartbeat, and also the status unless `with_status` is set.
pub fn remove_volatile_fields(object: &mut Value, with_status: bool) {
    let is_lease =
        meta::kind(object) == "Lease" && meta::api_version(object).starts_with("coordination.k8s.io/");
    let remove = |parent: Option<&mut Value>, keys: &[&str]| {
        if let Some(fields) = parent.and_then(Value::as_object_mut) {
            fields.retain(|key, _| !keys.contains(&key.as_str()));
        }
    };
    remove(
        object.get_mut("metadata"),
        &["resourceVersion", "generation", "managedFields"],
    );
    remove(object.pointer_mut("/metadata/annotations"), &[LEADER_ANNOTATION]);
    remove(object.get_mut("spec").filter(|_| is_lease), &["renewTime"]);
    let conditions = object
        .pointer_mut("/status/conditions")
        .and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten() {
        remove(Some(condition), &["lastHeartbeatTime", "lastProbeTime"]);
    }
    remove((!with_status).then_some(object), &["status"]);
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000_000;

    fn parse(url: &str, hour: i64) -> Result<Option<Period>, String> {
        let pairs = url.split('&').filter_map(|pair| pair.split_once('='));
        let pairs: Vec<_> = pairs.map(|(name, value)| (name.into(), value.into())).collect();
        Period::parse(&pairs, Timestamp::from_microsecond(hour * HOUR).unwrap())
            .map_err(|error| error.message)
    }

    #[test]
    fn a_period_is_given_by_ages_or_times_and_stays_the_same_across_pages() {
        assert_eq!(parse("q=x", 10), Ok(None));
        let url = "changedSince=3h&changedBefore=1970-01-01T09:00:00Z";
        let period = parse(url, 10).unwrap().unwrap();
        assert_eq!((period.since, period.before), (7 * HOUR, 9 * HOUR));
        let next = parse(&format!("{url}&continue={}", period.continue_token((8, 5))), 20);
        assert_eq!(
            next,
            Ok(Some(Period {
                after: Some((8, 5)),
                ..period
            }))
        );
    }

    #[test]
    fn an_invalid_period_error_names_the_parameter() {
        for (url, start) in [
            ("changedSince=", r#"invalid changedSince """#),
            ("changedSince=1", r#"invalid changedSince "1""#),
            ("changedSince=1é", r#"invalid changedSince "1é""#),
            ("changedBefore=-1h", r#"invalid changedBefore "-1h""#),
            (
                "changedSince=1h&changedBefore=2h",
                r#"invalid changedBefore "2h": the period"#,
            ),
            ("changedSince=1h&continue=h1.1.2", r#"invalid continue "h1.1.2""#),
            ("changedSince=1h&continue=500", r#"invalid continue "500""#),
        ] {
            let error = parse(url, 10).unwrap_err();
            assert!(error.starts_with(start), "{error}");
        }
    }
}

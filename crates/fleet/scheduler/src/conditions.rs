//! The conditions of a Subscription that the scheduler owns: `Scheduled` and `FailOver`.

use fleet_api::cause::{self, Reason};
use fleet_api::reasons;
use jiff::Timestamp;
use machinery::{conditions, meta};
use placement::outage::{FROZEN, IDLE};
use placement::{Decision, InvalidSubscription, Obstacle, Report};
use serde_json::{Value, json};

/// The maximum length of a condition's message, in bytes.
const MESSAGE_LIMIT: usize = 2_000;

pub(crate) fn owned(object: &Value) -> Vec<Value> {
    let conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    let owned = [reasons::SCHEDULED_CONDITION, reasons::FAIL_OVER];
    conditions
        .filter(|it| owned.iter().any(|kind| it["type"] == *kind))
        .cloned()
        .collect()
}

pub(crate) fn desired(
    current: &[Value],
    decision: &Decision<'_>,
    obstacles: &[Obstacle],
    fail_over: Option<&Report>,
    now: Timestamp,
) -> Vec<Value> {
    let mut all = Vec::new();
    let unmet = |kind, reason, message| condition(kind, false, reason, message, now);
    let with_obstacles = |first: String| {
        Vec::from_iter(
            [first]
                .into_iter()
                .chain(obstacles.iter().map(Obstacle::to_string)),
        )
        .join("; ")
    };
    match decision {
        Decision::Bind { .. } if let Some((reason, message)) = shortfall(decision, obstacles) => {
            all.push(unmet(reasons::SCHEDULED_CONDITION, reason, message));
        }
        Decision::Bind {
            binding,
            is_undivided,
            ..
        } => {
            let bound = with_obstacles(format!("bound to {} cluster(s)", binding.clusters().len()));
            let mut scheduled = condition(
                reasons::SCHEDULED_CONDITION,
                true,
                if obstacles.is_empty() {
                    reasons::SCHEDULED
                } else {
                    reasons::RULE_FAILED
                },
                bound.clone(),
                now,
            );
            if *is_undivided {
                let causes = vec![Reason::Other(bound).into(), Reason::Undivided.into()];
                cause::set(&mut scheduled, &[causes.into()]);
            }
            all.push(scheduled);
        }
        Decision::Unschedulable { error, .. } => {
            all.push(unmet(
                reasons::SCHEDULED_CONDITION,
                reasons::UNSCHEDULABLE,
                with_obstacles(error.to_string()),
            ));
        }
        Decision::Failed(failure) => {
            all.push(unmet(
                reasons::SCHEDULED_CONDITION,
                reasons::UNDECIDED,
                failure.to_string(),
            ));
        }
        Decision::Predict(_) | Decision::Waiting(_) => {}
    }
    let is_bound = matches!(decision, Decision::Bind { .. });
    if fail_over.is_none() && is_bound && find(current, reasons::FAIL_OVER).is_some() {
        all.push(unmet(
            reasons::FAIL_OVER,
            IDLE,
            "no replicas are divided".to_owned(),
        ));
    }
    all.extend(fail_over_condition(current, fail_over, now));
    all
}

/// Returns the reason and the message if a binding lacks capacity.
pub(crate) fn shortfall(decision: &Decision<'_>, obstacles: &[Obstacle]) -> Option<(&'static str, String)> {
    let Decision::Bind { unscheduled, .. } = decision else {
        return None;
    };
    if unscheduled.is_empty()
        && obstacles
            .iter()
            .all(|it| matches!(it, Obstacle::RuleFailed { .. }))
    {
        return None;
    }
    let missing = Vec::from_iter(
        unscheduled
            .iter()
            .map(|(feed, n)| format!("{n} replica(s) of {feed}")),
    );
    let missing =
        (!missing.is_empty()).then(|| format!("no cluster has capacity for {}", missing.join(", ")));
    let parts = Vec::from_iter(
        missing
            .into_iter()
            .chain(obstacles.iter().map(Obstacle::to_string)),
    );
    let is_reserved = obstacles.contains(&Obstacle::Reserved);
    Some((
        if is_reserved {
            reasons::CAPACITY_RESERVED
        } else {
            reasons::INSUFFICIENT_CAPACITY
        },
        parts.join("; "),
    ))
}

/// Returns the `FailOver` condition for a report. An idle report only updates an existing condition.
pub(crate) fn fail_over_condition(
    current: &[Value],
    report: Option<&Report>,
    now: Timestamp,
) -> Option<Value> {
    let report = report.filter(|it| it.reason != IDLE || find(current, reasons::FAIL_OVER).is_some())?;
    Some(condition(
        reasons::FAIL_OVER,
        report.active,
        report.reason,
        report.message.clone(),
        now,
    ))
}

/// Adjusts the report of a frozen Subscription, whose moved replicas stay moved even if all clusters are ready.
pub(crate) fn while_frozen(current: &[Value], mut report: Report) -> Report {
    report.active |= find(current, reasons::FAIL_OVER).is_some_and(|it| it["status"] == "True");
    if report.active && report.reason == IDLE {
        report.reason = FROZEN;
        "a change set is incomplete, so no replicas move back".clone_into(&mut report.message);
    }
    report
}

/// Sets `observedGeneration`, because `kubectl wait` ignores conditions of an earlier generation.
pub(crate) fn with_generation(generation: i64, mut conditions: Vec<Value>) -> Vec<Value> {
    for condition in &mut conditions {
        condition["observedGeneration"] = json!(generation);
    }
    conditions
}

pub(crate) fn invalid_spec(error: &InvalidSubscription, now: Timestamp) -> Vec<Value> {
    let message = format!("{error}; the current binding is kept");
    vec![condition(
        reasons::SCHEDULED_CONDITION,
        false,
        reasons::INVALID_SPEC,
        message,
        now,
    )]
}

fn condition(kind: &str, is_true: bool, reason: &str, message: String, now: Timestamp) -> Value {
    let status = if is_true { "True" } else { "False" };
    json!({"type": kind, "status": status, "reason": reason, "message": truncated(message),
        "lastTransitionTime": conditions::time(now)})
}

fn truncated(mut message: String) -> String {
    if message.len() > MESSAGE_LIMIT {
        message.truncate(message.floor_char_boundary(MESSAGE_LIMIT));
    }
    message
}

fn find<'a>(conditions: &'a [Value], kind: &str) -> Option<&'a Value> {
    conditions.iter().find(|it| it["type"] == kind)
}

fn merged(current: &[Value], desired: &[Value]) -> Vec<Value> {
    desired
        .iter()
        .fold(current.to_vec(), |all, new| conditions::merge(&all, new.clone()))
}

pub(crate) fn needs_update(current: &[Value], desired: &[Value]) -> bool {
    merged(current, desired) != current
}

/// Returns a patch that merges `desired` into the object's conditions, guarded by its UID and resource version, or
/// `None` if nothing changes.
pub(crate) fn patch(object: &Value, desired: &[Value]) -> Option<Value> {
    let current = object["status"]["conditions"].as_array();
    let current = current.map(Vec::as_slice).unwrap_or_default();
    needs_update(current, desired).then(|| {
        let metadata = json!({"uid": meta::uid(object), "resourceVersion": meta::resource_version(object)});
        json!({"metadata": metadata, "status": {"conditions": merged(current, desired)}})
    })
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FailOverEvent {
    reason: &'static str,
    pub(crate) message: String,
}

impl FailOverEvent {
    pub(crate) fn is_normal(&self) -> bool {
        ![FROZEN, "NoTarget", "Stateful", "Flapping"].contains(&self.reason)
    }
}

/// Returns the event for a report that differs from the current condition.
pub(crate) fn fail_over_event(current: &[Value], fail_over: Option<&Report>) -> Option<FailOverEvent> {
    let report = fail_over?;
    let before = find(current, reasons::FAIL_OVER);
    let is_unchanged = match before {
        Some(before) => before["reason"] == report.reason && before["message"] == report.message,
        None => report.reason == IDLE,
    };
    (!is_unchanged).then(|| FailOverEvent {
        reason: report.reason,
        message: format!("{}: {}", report.reason, report.message),
    })
}

#[cfg(test)]
mod tests {
    use placement::{Binding, Failure};

    use super::*;
    use placement::UNDIVIDED_MESSAGE;

    fn report(reason: &'static str) -> Report {
        Report {
            active: reason == "Moved",
            reason,
            message: format!("{reason} it is"),
        }
    }

    fn bind() -> Decision<'static> {
        Decision::Bind {
            binding: Binding::default(),
            unscheduled: std::collections::BTreeMap::new(),
            is_undivided: false,
        }
    }

    /// Applies a decision and returns `Type Status Reason` for each condition.
    fn conditions_after(
        object: &mut Value,
        decision: &Decision<'_>,
        fail_over: Option<&Report>,
        now: i64,
    ) -> Vec<String> {
        let desired = desired(
            &owned(object),
            decision,
            &[],
            fail_over,
            Timestamp::from_second(now).unwrap(),
        );
        if let Some(patch) = patch(object, &desired) {
            machinery::patch::merge_patch(object, &patch);
        }
        assert_eq!(super::patch(object, &desired), None, "idempotent");
        let all = object["status"]["conditions"].as_array().unwrap().iter();
        let text = |it: &Value| {
            [&it["type"], &it["status"], &it["reason"]].map(|it| it.as_str().unwrap_or("").to_owned())
        };
        all.map(|it| text(it).join(" ")).collect()
    }

    #[test]
    fn records_decisions_and_keeps_foreign_conditions() {
        let foreign = json!({"type": "Applied", "status": "True", "reason": "x", "message": ""});
        let mut object =
            json!({"metadata": {"uid": "u", "resourceVersion": "7"}, "status": {"conditions": [foreign]}});
        let failed = Decision::Failed(Failure::NoClusters);
        let rows: [(Decision<'_>, Option<&'static str>, &[&str]); 6] = [
            (failed, None, &["Scheduled False Undecided"]),
            (bind(), Some(IDLE), &["Scheduled True Scheduled"]),
            (
                bind(),
                Some("Waiting"),
                &["Scheduled True Scheduled", "FailOver False Waiting"],
            ),
            (
                bind(),
                Some("Moved"),
                &["Scheduled True Scheduled", "FailOver True Moved"],
            ),
            (
                bind(),
                Some(IDLE),
                &["Scheduled True Scheduled", "FailOver False AllReady"],
            ),
            (
                bind(),
                None,
                &["Scheduled True Scheduled", "FailOver False AllReady"],
            ),
        ];
        for (now, (decision, reason, expected)) in rows.into_iter().enumerate() {
            let report = reason.map(report);
            let actual = conditions_after(
                &mut object,
                &decision,
                report.as_ref(),
                i64::try_from(now).unwrap(),
            );
            assert_eq!(actual[0], "Applied True x");
            assert_eq!(actual[1..], *expected, "{reason:?}");
        }
        let patch = patch(
            &object,
            &desired(
                &owned(&object),
                &bind(),
                &[],
                Some(&report("Off")),
                Timestamp::UNIX_EPOCH,
            ),
        );
        assert_eq!(
            patch.unwrap()["metadata"],
            json!({"uid": "u", "resourceVersion": "7"})
        );
    }

    #[test]
    fn invalid_spec_is_unscheduled_until_fixed() {
        let invalid = json!({"matchExpressions": [{"key": "area", "operator": "Foo"}]});
        let spec = json!({"subscribers": [{"clusterAffinity": invalid}]});
        let error = placement::Subscription::from_value(&json!({"spec": spec})).unwrap_err();
        let mut object = json!({"metadata": {}});
        assert_eq!(
            conditions_after(&mut object, &bind(), None, 1),
            ["Scheduled True Scheduled"]
        );
        let conditions = invalid_spec(&error, Timestamp::from_second(2).unwrap());
        let patch = patch(&object, &conditions).unwrap();
        machinery::patch::merge_patch(&mut object, &patch);
        let condition = &object["status"]["conditions"][0];
        assert_eq!(
            (&condition["status"], &condition["reason"]),
            (&json!("False"), &json!("InvalidSpec"))
        );
        let message = condition["message"].as_str().unwrap();
        assert!(message.contains("Foo") && message.ends_with("; the current binding is kept"));
        assert!(!needs_update(&owned(&object), &conditions), "idempotent");
        assert_eq!(
            conditions_after(&mut object, &bind(), None, 3),
            ["Scheduled True Scheduled"]
        );
    }

    #[test]
    fn reports_each_fail_over_change_once() {
        let mut object = json!({"metadata": {}});
        assert_eq!(fail_over_event(&owned(&object), None), None);
        assert_eq!(
            fail_over_event(&owned(&object), Some(&report(IDLE))),
            None,
            "no event while all clusters stay ready"
        );
        let waiting = report("Waiting");
        assert!(fail_over_event(&owned(&object), Some(&waiting)).is_some_and(|event| event.is_normal()));
        conditions_after(&mut object, &bind(), Some(&waiting), 1);
        assert_eq!(fail_over_event(&owned(&object), Some(&waiting)), None);
        let stuck = fail_over_event(&owned(&object), Some(&report("NoTarget"))).unwrap();
        assert!(!stuck.is_normal());
        assert_eq!(stuck.message, "NoTarget: NoTarget it is");
        assert!(
            fail_over_event(&owned(&object), Some(&report(IDLE))).is_some(),
            "recovery emits an event"
        );
    }

    #[test]
    fn reports_undivided_replicas() {
        let undivided = Decision::Bind {
            binding: Binding::default(),
            unscheduled: std::collections::BTreeMap::new(),
            is_undivided: true,
        };
        let conditions = desired(&[], &undivided, &[], None, Timestamp::UNIX_EPOCH);
        assert_eq!(conditions[0]["status"], "True");
        let expected = format!("bound to 0 cluster(s); {UNDIVIDED_MESSAGE}");
        assert_eq!(conditions[0]["message"], expected);
    }

    #[test]
    fn truncates_long_messages() {
        let long = Report {
            message: "ä".repeat(MESSAGE_LIMIT),
            ..report("Moved")
        };
        let conditions = desired(&[], &bind(), &[], Some(&long), Timestamp::UNIX_EPOCH);
        assert_eq!(conditions[1]["message"].as_str().unwrap().len(), MESSAGE_LIMIT);
    }
}

//! A Job's status. Any controller may write it (`spec.managedBy`), and it only moves towards a terminal state.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::Value;

use super::job::is_indexed;
use crate::Field;
use crate::pod::items;

const COMPLETE: &str = "Complete";
const FAILED: &str = "Failed";
const SUCCESS_CRITERIA_MET: &str = "SuccessCriteriaMet";
const FAILURE_TARGET: &str = "FailureTarget";

pub(super) fn validate(job: Field) {
    let (spec, status) = (job.at("spec"), job.at("status"));
    validate_conditions(status.at("conditions"));
    validate_counts(status, spec);
    validate_times(status, spec);
    validate_finished_indexes(status, spec);
    if [COMPLETE, FAILED]
        .iter()
        .any(|terminal| is_condition_true(&status.value["conditions"], terminal))
    {
        validate_finished(status, spec);
    }
}

fn is_condition_true(conditions: &Value, kind: &str) -> bool {
    items(conditions).any(|condition| condition["type"] == kind && condition["status"] == "True")
}

/// Checks that a Job's conditions move towards either success or failure, and are never reverted.
fn validate_conditions(conditions: Field) {
    let is_true = |kind| is_condition_true(conditions.value, kind);
    for success in [COMPLETE, SUCCESS_CRITERIA_MET] {
        for failure in [FAILED, FAILURE_TARGET] {
            conditions.must(
                !(is_true(success) && is_true(failure)),
                format_args!("cannot set {success}=True and {failure}=true conditions"),
            );
        }
    }
    for (terminal, interim) in [(FAILED, FAILURE_TARGET), (COMPLETE, SUCCESS_CRITERIA_MET)] {
        conditions.must(
            !is_true(terminal) || is_true(interim),
            format_args!("cannot set {terminal}=True condition without the {interim}=true condition"),
        );
        for kind in [terminal, interim] {
            conditions.must(
                is_true(kind) || !is_condition_true(conditions.old(), kind),
                format_args!("cannot disable the terminal {kind}=True condition"),
            );
        }
    }
}

fn validate_counts(status: Field, spec: Field) {
    status.not_negative_fields(&["active", "succeeded", "failed", "ready", "terminating"]);
    let ready = status.at("ready");
    ready.must(
        ready.int() <= Some(status.int_at("active")),
        "cannot set more ready pods than active",
    );
    // An elastic Indexed Job can be scaled down, which removes succeeded indexes.
    let is_elastic = is_indexed(spec) && spec.value["completions"] == spec.value["parallelism"];
    for (name, may_decrease) in [("failed", false), ("succeeded", is_elastic)] {
        let count = status.at(name).or_zero();
        count.must(
            may_decrease || status.int_at(name) >= count.old().as_i64().unwrap_or(0),
            format_args!("cannot decrease the {name} counter"),
        );
    }
    let lists = [
        "uncountedTerminatedPods.succeeded",
        "uncountedTerminatedPods.failed",
    ]
    .map(|list| status.at(list));
    let mut seen_uids = BTreeSet::new();
    for uid in lists.iter().flat_map(Field::items) {
        if uid.is_empty() {
            uid.invalid("must not be empty");
        } else if !seen_uids.insert(uid.text()) {
            uid.duplicate();
        }
    }
}

fn validate_times(status: Field, spec: Field) {
    let time = |value: &Value| value.as_str()?.parse::<Timestamp>().ok();
    let has_changed = |field: Field| time(field.old()).is_some_and(|old| time(field.value) != Some(old));
    let (start_time, completion_time) = (status.at("startTime"), status.at("completionTime"));
    let is_complete = is_condition_true(&status.value["conditions"], COMPLETE);
    if completion_time.is_set() {
        completion_time
            .must(
                is_complete,
                "cannot set completionTime when there is no Complete=True condition",
            )
            .must(
                time(completion_time.value) >= time(start_time.value),
                "must be equal to or after `startTime`",
            )
            .must(!has_changed(completion_time), "field is immutable");
    } else if is_complete {
        completion_time.report_required("completionTime is required for Complete jobs");
    }
    if has_changed(start_time) && !spec.at("suspend").is_true() {
        start_time.report_required("startTime cannot be removed for unsuspended job");
    }
}

fn validate_finished(status: Field, spec: Field) {
    for name in ["active", "terminating"] {
        status.at(name).must(
            status.int_at(name) <= 0,
            format_args!("{name}>0 is invalid for finished job"),
        );
    }
    let uncounted = status.at("uncountedTerminatedPods");
    uncounted.must(uncounted.is_empty(), "must be empty for finished job");
    let never_ran = spec.at("suspend").is_true() && spec.value["completions"] == 0;
    if !never_ran {
        status
            .at("startTime")
            .required_as("startTime is required for finished job");
    }
}

/// Validates `completedIndexes` and `failedIndexes`. A list that the write leaves unchanged may contain indexes beyond
/// `completions`, because the Job may have been scaled down since.
fn validate_finished_indexes(status: Field, spec: Field) {
    let (completed, failed) = (status.at("completedIndexes"), status.at("failedIndexes"));
    completed.must(
        !completed.is_set() || is_indexed(spec),
        "cannot set non-empty completedIndexes when non-indexed completion mode",
    );
    failed.must(
        !failed.is_set() || spec.has("backoffLimitPerIndex"),
        "cannot set non-null failedIndexes when backoffLimitPerIndex is null",
    );
    let Some(completions) = spec.at("completions").int() else {
        return;
    };
    let mut ranges = ["completedIndexes", "failedIndexes"]
        .map(|name| {
            if status.at(name).changed() {
                parse_indexes(status, name, completions)
            } else {
                parse_ranges(status.text_at(name), completions).unwrap_or_default()
            }
        })
        .concat();
    ranges.sort_unstable();
    if let Some(pair) = ranges.windows(2).find(|pair| pair[0].1 >= pair[1].0) {
        failed.invalid(format_args!(
            "failedIndexes and completedIndexes overlap at index: {}",
            pair[1].0
        ));
    }
}

/// Parses a field such as `1,3-5` into inclusive ranges. If it is invalid, reports an error and returns no ranges.
pub(super) fn parse_indexes(parent: Field, name: &str, completions: i64) -> Vec<(i64, i64)> {
    parse_ranges(parent.text_at(name), completions)
        .inspect_err(|why| {
            parent
                .at(name)
                .invalid(format_args!("error parsing {name}: {why}"))
        })
        .unwrap_or_default()
}

fn parse_ranges(text: &str, completions: i64) -> Result<Vec<(i64, i64)>, String> {
    let mut previous = -1;
    let mut parse_next_index = |digits: &str| match digits.parse::<i64>() {
        Err(_) => Err(format!("cannot convert string to integer for index: {digits:?}")),
        Ok(index) if index >= completions => Err(format!("too large index: {digits:?}")),
        Ok(index) if index <= previous => Err(format!(
            "non-increasing order, previous: {previous}, current: {index}"
        )),
        Ok(index) => {
            previous = index;
            Ok(index)
        }
    };
    let parts = text.split(',').filter(|_| !text.is_empty());
    parts
        .map(|part| match part.split_once('-') {
            Some((first, last)) => Ok((parse_next_index(first)?, parse_next_index(last)?)),
            None => parse_next_index(part).map(|index| (index, index)),
        })
        .collect()
}

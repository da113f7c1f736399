//! Jobs: generated selectors, completion indexes, and failure and success policies.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{
    WORKLOAD_BASE, check_selector_matches_template, default_spec, drop_disabled_fields,
    inherit_template_labels, job_status, selector_matches,
};
use crate::formats::{dns_label, domain_prefixed_path, qualified_name};
use crate::paths::Literal::{Bool, Int, Object, Text};
use crate::paths::{Defaults, apply_defaults, differ_except, edit};
use crate::{Dependents, Field, Strategy, default_field, default_object, pod, set_field};

const UID_LABEL: &str = "batch.kubernetes.io/controller-uid";
/// The generated labels that identify a Job's pods, each with the metadata field that supplies its value.
const GENERATED_LABELS: [(&str, &str); 4] = [
    ("controller-uid", "uid"),
    ("job-name", "name"),
    (UID_LABEL, "uid"),
    ("batch.kubernetes.io/job-name", "name"),
];
const SPEC_DEFAULTS: &Defaults = &[
    ("completionMode", Text("NonIndexed")),
    ("manualSelector", Bool(false)),
    ("suspend", Bool(false)),
];
const NON_NEGATIVE_FIELDS: [&str; 7] = [
    "parallelism",
    "completions",
    "activeDeadlineSeconds",
    "backoffLimit",
    "ttlSecondsAfterFinished",
    "backoffLimitPerIndex",
    "maxFailedIndexes",
];
const IMMUTABLE_SPEC_FIELDS: [&str; 6] = [
    "selector",
    "completionMode",
    "podFailurePolicy",
    "backoffLimitPerIndex",
    "managedBy",
    "successPolicy",
];
/// The maximum number of completion indexes that a Job's status may have to list. Lists of this many indexes always
/// fit in the status.
const MAX_LISTED_INDEXES: i64 = 100_000;
const MAX_POLICY_RULES: usize = 20;

pub(crate) static JOB: Strategy = Strategy {
    default: Some(default),
    create: Some(create),
    adds_default_on_read: Some(|job| {
        job["metadata"]["labels"].is_null() && job["spec"]["manualSelector"] != true
    }),
    validate: Some(validate),
    validate_update: Some(validate_update),
    validate_status: Some(job_status::validate),
    dependents: Dependents::Orphaned,
    ..WORKLOAD_BASE
};

fn default(job: &mut Value) {
    default_spec(job, SPEC_DEFAULTS);
    inherit_template_labels(job);
    edit(job, "spec", |spec| {
        if spec["parallelism"].is_null() {
            apply_defaults(spec, &[("completions", Int(1)), ("parallelism", Int(1))]);
        }
        let retries = if spec["backoffLimitPerIndex"].is_null() {
            6
        } else {
            i32::MAX
        };
        default_field(spec, "backoffLimit", retries);
        let replacement_policy = if spec["podFailurePolicy"].is_null() {
            "TerminatingOrFailed"
        } else {
            "Failed"
        };
        default_field(spec, "podReplacementPolicy", replacement_policy);
        default_failure_policy(spec);
    });
}

pub(super) fn default_failure_policy(spec: &mut Value) {
    edit(spec, "podFailurePolicy.rules.*.onPodConditions.*", |pattern| {
        if pattern["status"].is_null() || pattern["status"] == "" {
            set_field(pattern, "status", "True");
        }
    });
}

fn generated_labels(job: &Value) -> Value {
    GENERATED_LABELS
        .into_iter()
        .map(|(label, field)| (label, job["metadata"][field].as_str().unwrap_or_default()))
        .collect()
}

fn create(job: &mut Value) {
    drop_disabled_fields(job);
    if job["spec"]["manualSelector"] == true {
        return;
    }
    // If the Job inherited its labels from its template and its name was not generated, the Job itself gets the
    // generated labels too. Defaulting has already copied the labels, so the only sign of inheritance is that the
    // Job's labels equal the template's.
    let labels = &job["metadata"]["labels"];
    let prefix = job["metadata"]["generateName"].as_str();
    let inherits_labels = labels.is_null()
        || prefix.is_none_or(|prefix| !machinery::meta::name(job).starts_with(prefix))
            && *labels == job["spec"]["template"]["metadata"]["labels"];
    let generated = generated_labels(job);
    apply_defaults(
        job,
        &[
            ("spec.template.metadata.labels", Object),
            ("spec.selector", Object),
            ("spec.selector.matchLabels", Object),
        ],
    );
    edit(job, "spec.template.metadata.labels", |labels| {
        default_object(labels, generated.clone())
    });
    edit(job, "spec.selector.matchLabels", |labels| {
        default_field(labels, UID_LABEL, generated[UID_LABEL].clone())
    });
    if inherits_labels {
        crate::paths::remove(job, &["metadata.labels"]);
        inherit_template_labels(job);
    }
}

fn validate(job: Field) {
    let spec = job.at("spec");
    let selector = spec.at("selector").required().validate_label_selector();
    if selector.is_set() && !spec.at("manualSelector").is_true() {
        let mut generated = generated_labels(job.value);
        let labels = spec.at("template.metadata.labels");
        // If the stored Job lacks the generated labels with a domain prefix, an update does not have to add them.
        if job.is_update()
            && labels.key(UID_LABEL).old().is_null()
            && let Some(generated) = generated.as_object_mut()
        {
            generated.retain(|label, _| !label.contains('/'));
        }
        for (key, expected) in labels.with_value(&generated).entries() {
            let label = labels.key(key);
            if !label.is_set() {
                label.report_required(&format!("must be '{}'", expected.text()));
            } else if label.value != expected.value {
                label.invalid(format_args!("must be '{}'", expected.text()));
            }
        }
        selector.must(
            selector_matches(selector.value, &generated) != Some(false),
            "`selector` not auto-generated",
        );
    }
    validate_spec(spec);
    check_selector_matches_template(selector.value, spec);
    if is_indexed(spec) && spec.int_at("completions") > 0 {
        let name = job.at("metadata.name");
        let last_pod_hostname = format!("{}-{}", name.text(), spec.int_at("completions") - 1);
        name.must(
            dns_label(&last_pod_hostname).is_empty(),
            format_args!("will not able to create pod with invalid DNS label: {last_pod_hostname}"),
        );
    }
}

pub(super) fn is_indexed(spec: Field) -> bool {
    spec.text_at("completionMode") == "Indexed"
}

/// Validates a `JobSpec`, except its selector.
pub(super) fn validate_spec(spec: Field) {
    spec.not_negative_fields(&NON_NEGATIVE_FIELDS);
    if spec.has("maxFailedIndexes") {
        spec.at("backoffLimitPerIndex")
            .required_as("when maxFailedIndexes is specified");
    }
    if let Some(managed_by) = spec.get("managedBy") {
        managed_by.required().is(domain_prefixed_path).max_length(63);
    }
    let mode = spec.at("completionMode").one_of(&["NonIndexed", "Indexed"]);
    if is_indexed(spec) {
        validate_indexed(spec);
    } else {
        let needs_indexes = |field: Field| field.invalid("requires indexed completion mode");
        spec.at("successPolicy").then(needs_indexes);
        if !mode.is_set() || mode.text() == "NonIndexed" {
            spec.at("backoffLimitPerIndex").then(needs_indexes);
            spec.at("maxFailedIndexes").then(needs_indexes);
        }
    }
    let has_policy = spec
        .at("podFailurePolicy")
        .then(|policy| validate_failure_policy(policy, spec))
        .is_set();
    spec.at("podReplacementPolicy").one_of(if has_policy {
        &["Failed"]
    } else {
        &["Failed", "TerminatingOrFailed"]
    });
    pod::validate_template(spec.at("template"));
    let restart = spec.at("template.spec.restartPolicy");
    match restart.text() {
        "Always" => restart.report_required("valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if has_policy => {
            restart.invalid("only \"Never\" is supported when podFailurePolicy is specified")
        }
        "OnFailure" | "Never" => {}
        _ => restart.unsupported(&["OnFailure", "Never"]),
    }
}

fn validate_indexed(spec: Field) {
    let completions = spec
        .at("completions")
        .required_as("when completion mode is Indexed")
        .int();
    let [parallelism, max_failed_indexes] =
        ["parallelism", "maxFailedIndexes"].map(|name| spec.at(name).at_most(MAX_LISTED_INDEXES));
    let Some(completions) = completions else { return };
    max_failed_indexes.must(
        max_failed_indexes.int() <= Some(completions),
        "must be less than or equal to completions",
    );
    if completions > MAX_LISTED_INDEXES && spec.has("backoffLimitPerIndex") {
        max_failed_indexes
            .required_as("must be specified when completions is above 100000")
            .at_most(MAX_LISTED_INDEXES / 10);
        parallelism.at_most(MAX_LISTED_INDEXES / 10);
    }
    if let Some(policy) = spec.get("successPolicy") {
        policy
            .at("rules")
            .required_as("at least one rules must be specified when the successPolicy is specified")
            .max_items(MAX_POLICY_RULES)
            .each(|rule| validate_success_rule(rule, completions));
    }
}

fn validate_success_rule(rule: Field, completions: i64) {
    rule.optional()
        .required_as("at least one of succeededCount or succeededIndexes must be specified");
    let count = rule.at("succeededCount").not_negative().at_most(completions);
    if let Some(indexes) = rule.get("succeededIndexes") {
        indexes.max_length(64 * 1_024);
        let ranges = job_status::parse_indexes(rule, "succeededIndexes", completions);
        count.at_most(ranges.iter().map(|(first, last)| last - first + 1).sum());
    }
}

fn validate_failure_policy(policy: Field, spec: Field) {
    let lists = ["template.spec.containers", "template.spec.initContainers"].map(|list| spec.at(list));
    let containers: BTreeSet<&str> = lists
        .iter()
        .flat_map(Field::items)
        .map(|container| container.text_at("name"))
        .collect();
    for rule in policy.at("rules").max_items(MAX_POLICY_RULES).items() {
        let action = required_enum(rule.at("action"), &["Count", "FailIndex", "FailJob", "Ignore"]);
        action.must(
            action.text() != "FailIndex" || spec.has("backoffLimitPerIndex"),
            "requires the backoffLimitPerIndex to be set",
        );
        rule.at("onExitCodes")
            .then(|codes| validate_exit_codes(codes, &containers));
        let patterns = rule.at("onPodConditions").max_items(MAX_POLICY_RULES);
        for pattern in patterns.items() {
            pattern.at("type").or_empty().is(qualified_name);
            required_enum(pattern.at("status"), &["False", "True", "Unknown"]);
        }
        match (rule.has("onExitCodes"), !patterns.is_empty()) {
            (true, true) => rule.invalid("specifying both OnExitCodes and OnPodConditions is not supported"),
            (false, false) => rule.invalid("specifying one of OnExitCodes and OnPodConditions is required"),
            (true, false) | (false, true) => {}
        }
    }
}

/// Validates a required enum. The error for a missing value also lists the valid ones.
fn required_enum<'a>(field: Field<'a>, supported: &[&str]) -> Field<'a> {
    if field.is_empty() {
        field.report_required(&format!("valid values: [\"{}\"]", supported.join("\" \"")));
    }
    field.optional().one_of(supported)
}

fn validate_exit_codes(codes: Field, containers: &BTreeSet<&str>) {
    let operator = required_enum(codes.at("operator"), &["In", "NotIn"]);
    if let Some(name) = codes.get("containerName") {
        name.must(
            containers.contains(name.text()),
            "must be one of the container or initContainer names in the pod template",
        );
    }
    let values = codes.at("values");
    values
        .must(!values.is_empty(), "at least one value is required")
        .max_items(255)
        .must(values.list().is_sorted_by_key(Value::as_i64), "must be ordered");
    let mut seen = BTreeSet::new();
    for code in values.items() {
        code.must(
            code.int() != Some(0) || operator.text() != "In",
            "must not be 0 for the In operator",
        );
        if !seen.insert(code.int()) {
            code.duplicate();
        }
    }
}

fn validate_update(job: Field) {
    let spec = job.at("spec");
    let completions = spec.at("completions");
    if !is_indexed(spec) {
        completions.immutable();
    } else if completions.is_set() && completions.changed() {
        completions.must(
            completions.value == spec.at("parallelism").value,
            "can only be modified in tandem with spec.parallelism",
        );
    }
    for name in IMMUTABLE_SPEC_FIELDS {
        spec.at(name).immutable();
    }
    let template = spec.at("template");
    if spec.at("suspend").old() == true && !job.has("status.startTime") {
        // Scheduling directives are mutable until the Job first starts, so that a queue controller can set them.
        let (new, old) = (template.value, template.old());
        let [new_spec, old_spec] =
            [new, old].map(|template| pod::update::without_node_selection(&template["spec"]));
        let differs = differ_except(&new_spec, &old_spec, &["tolerations", "schedulingGates"])
            || differ_except(&new["metadata"], &old["metadata"], &["labels", "annotations"]);
        template.must(!differs, "field is immutable");
    } else {
        template.immutable();
    }
}

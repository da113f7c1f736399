//! CronJobs.

use serde_json::Value;

use super::{WORKLOAD_BASE, drop_disabled_fields, job};
use crate::paths::Literal::{Bool, Int, Object, Text};
use crate::paths::{Defaults, apply_defaults, edit};
use crate::pod::{defaults, warnings};
use crate::{Field, Strategy, schedule};

/// The maximum name length. Job names add eleven characters and must fit a label value.
const MAX_NAME_LENGTH: usize = 52;
const DEFAULTS: &Defaults = &[
    ("spec", Object),
    ("spec.concurrencyPolicy", Text("Allow")),
    ("spec.failedJobsHistoryLimit", Int(1)),
    ("spec.jobTemplate", Object),
    ("spec.jobTemplate.spec", Object),
    ("spec.successfulJobsHistoryLimit", Int(3)),
    ("spec.suspend", Bool(false)),
];

pub(crate) static CRON_JOB: Strategy = Strategy {
    default: Some(default),
    create: Some(|cron_job| edit(cron_job, "spec.jobTemplate", drop_disabled_fields)),
    update: Some(|cron_job, _| edit(cron_job, "spec.jobTemplate", drop_disabled_fields)),
    validate: Some(validate),
    warn: Some(|cron_job| {
        warnings::warn_name(cron_job, "Pod names and hostnames");
        warnings::warn_template(cron_job.at("spec.jobTemplate.spec.template"));
    }),
    ..WORKLOAD_BASE
};

fn default(cron_job: &mut Value) {
    apply_defaults(cron_job, DEFAULTS);
    edit(cron_job, "spec.jobTemplate.spec", |spec| {
        job::default_failure_policy(spec);
        defaults::default_template(spec);
    });
}

fn validate(cron_job: Field) {
    let spec = cron_job.at("spec");
    spec.at("schedule")
        .required()
        .is(|text| Vec::from_iter(schedule::schedule_problem(text)));
    spec.at("timeZone")
        .is(|zone| Vec::from_iter(schedule::zone_problem(zone)));
    spec.at("concurrencyPolicy")
        .one_of(&["Allow", "Forbid", "Replace"]);
    spec.not_negative_fields(&[
        "startingDeadlineSeconds",
        "successfulJobsHistoryLimit",
        "failedJobsHistoryLimit",
    ]);
    let template = spec.at("jobTemplate.spec");
    job::validate_spec(template);
    template
        .at("selector")
        .then(|selector| selector.invalid("`selector` will be auto-generated"));
    if let Some(manual) = template.get("manualSelector").filter(Field::is_true) {
        manual.unsupported(&["nil", "false"]);
    }
    let name = cron_job.at("metadata.name");
    name.must(
        name.is_update() || name.len() <= MAX_NAME_LENGTH,
        format_args!("must be no more than {MAX_NAME_LENGTH} characters"),
    );
}

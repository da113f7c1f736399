//! PodDisruptionBudgets.

use crate::formats::path_segment;
use crate::{Generation, Strategy};

const STATUS_COUNT_FIELDS: [&str; 4] = [
    "disruptionsAllowed",
    "currentHealthy",
    "desiredHealthy",
    "expectedPods",
];

pub(crate) static DISRUPTION_BUDGET: Strategy = Strategy {
    name: path_segment,
    validate: Some(|budget| {
        let spec = budget.at("spec");
        spec.must(
            spec.count_set_fields(&["minAvailable", "maxUnavailable"]) < 2,
            "minAvailable and maxUnavailable cannot be both set",
        );
        spec.at("minAvailable").validate_count_or_percent();
        spec.at("maxUnavailable").validate_count_or_percent();
        spec.at("selector").validate_label_selector();
        spec.at("unhealthyPodEvictionPolicy")
            .one_of(&["AlwaysAllow", "IfHealthyBudget"]);
    }),
    validate_status: Some(|budget| {
        budget.at("status.conditions").validate_conditions();
        for count in STATUS_COUNT_FIELDS {
            budget.at("status").at(count).not_negative();
        }
    }),
    generation: Generation::Spec,
    unconditional_update: false,
    ..Strategy::PLAIN
};

//! PodDisruptionBudgets.

use crate::formats::path_segment;
use crate::{Generation, Strategy};

const COUNTS: [&str; 4] = [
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
            spec.count_of(&["minAvailable", "maxUnavailable"]) < 2,
            "minAvailable and maxUnavailable cannot be both set",
        );
        spec.at("minAvailable").count_or_percent();
        spec.at("maxUnavailable").count_or_percent();
        spec.at("selector").label_selector();
        spec.at("unhealthyPodEvictionPolicy")
            .one_of(&["AlwaysAllow", "IfHealthyBudget"]);
    }),
    validate_status: Some(|budget| {
        budget.at("status.conditions").conditions();
        for count in COUNTS {
            budget.at("status").at(count).not_negative();
        }
    }),
    generation: Generation::Spec,
    unconditional_update: false,
    ..Strategy::PLAIN
};

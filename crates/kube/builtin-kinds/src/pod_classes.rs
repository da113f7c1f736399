//! RuntimeClasses and PriorityClasses.

use std::collections::BTreeSet;

use crate::formats::dns_label;
use crate::pod::{resources, scheduling, warnings};
use crate::{Field, Generation, Strategy, default_field};

pub(crate) static RUNTIME_CLASS: Strategy = Strategy {
    validate: Some(|class| {
        class.at("handler").or_empty().is(dns_label);
        class
            .at("overhead.podFixed")
            .reported_as("overhead")
            .then(resources::validate_overhead);
        class.at("scheduling.nodeSelector").labels();
        let tolerations = class.at("scheduling.tolerations");
        scheduling::validate_tolerations(tolerations.reported_as("scheduling.tolerations.tolerations"));
        let mut seen_tolerations = BTreeSet::new();
        for toleration in tolerations.items() {
            if !seen_tolerations
                .insert(["key", "operator", "value", "effect"].map(|field| toleration.value[field].as_str()))
            {
                toleration.duplicate();
            }
        }
    }),
    validate_update: Some(|class| {
        class.at("handler").immutable();
    }),
    warn: Some(|class| {
        let selector = class.at("scheduling.nodeSelector");
        selector
            .entries()
            .for_each(|(key, _)| warnings::warn_node_label(selector, key));
    }),
    create_on_update: true,
    unconditional_update: false,
    ..Strategy::PLAIN
};

pub(crate) static PRIORITY_CLASS: Strategy = Strategy {
    default: Some(|class| default_field(class, "preemptionPolicy", "PreemptLowerPriority")),
    validate: Some(|class| {
        if !class.is_update() {
            validate_new_priority(class);
        }
    }),
    validate_update: Some(|class| {
        if class.at("value").changed() {
            class.at("value").forbidden("may not be changed in an update.");
        }
        class.at("preemptionPolicy").immutable();
    }),
    undeletable: Some(|name| {
        system_priority(name).map(|_| "this is a system priority class and cannot be deleted")
    }),
    // The kind has no spec, so its generation stays 1.
    generation: Generation::Spec,
    ..Strategy::PLAIN
};

fn system_priority(name: &str) -> Option<i64> {
    match name {
        "system-cluster-critical" => Some(2_000_000_000),
        "system-node-critical" => Some(2_000_001_000),
        _ => None,
    }
}

fn validate_new_priority(class: Field) {
    const MAX_USER_PRIORITY: i64 = 1_000_000_000;
    let (name, value) = (class.at("metadata.name").text(), class.at("value"));
    let reject_reserved = |why: String| {
        let rule = "priority class names with 'system-' prefix are reserved for system use only";
        class
            .at("metadata.name")
            .forbidden(format_args!("{rule}. error: {why}"));
    };
    match system_priority(name) {
        Some(system_value) if value.int() != Some(system_value) => {
            reject_reserved(format!("value of {name} PriorityClass must be {system_value}"))
        }
        Some(_) if class.at("globalDefault").is_true() => {
            reject_reserved(format!("globalDefault of {name} PriorityClass must be false"))
        }
        None if name.starts_with("system-") => {
            reject_reserved(format!("{name} is not a known system priority class"))
        }
        None if value.int() > Some(MAX_USER_PRIORITY) => value.forbidden(format_args!(
            "maximum allowed value of a user defined priority is {MAX_USER_PRIORITY}"
        )),
        Some(_) | None => {}
    }
    class
        .at("preemptionPolicy")
        .required()
        .one_of(&["PreemptLowerPriority", "Never"]);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::rejections;

    #[test]
    fn system_priorities_and_names_are_reserved() {
        for (name, value, rejected) in [
            ("mine", 1_000_000_000, ""),
            ("mine", 1_000_000_001, "Forbidden value"),
            ("system-mine", 1, "Forbidden metadata.name"),
            ("system-node-critical", 1, "Forbidden metadata.name"),
            ("system-node-critical", 2_000_001_000, ""),
        ] {
            let class = json!({"metadata": {"name": name}, "value": value, "preemptionPolicy": "Never"});
            assert_eq!(
                rejections(validate_new_priority, &class, None),
                rejected,
                "{class}"
            );
        }
    }
}

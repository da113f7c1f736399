//! ResourceSlices: the devices that a driver offers.

use serde_json::Value;

use super::{
    MAX_ITEMS, check_exactly_one, validate_attribute_name, validate_csi_driver_name, validate_pool_name,
};
use crate::formats::{dns_label, dns_subdomain, problem_unless};
use crate::paths::{edit, remove_fields_at};
use crate::pod::scheduling;
use crate::{Field, Generation, Strategy, set_field};

pub(crate) static SLICE: Strategy = Strategy {
    create: Some(drop_disabled_fields),
    update: Some(|slice, old| {
        // Compare before dropping feature-gated fields: a change to the spec increments the generation even if the
        // changed fields are then dropped.
        if slice["spec"] != old["spec"] {
            let next_generation = old["metadata"]["generation"].as_i64().map(|old| old + 1);
            edit(slice, "metadata", |metadata| {
                set_field(metadata, "generation", next_generation)
            });
        }
        drop_disabled_fields(slice);
    }),
    validate: Some(|slice| validate(slice.at("spec"))),
    validate_update: Some(|slice| {
        for path in ["spec.pool.name", "spec.driver", "spec.nodeName"] {
            slice.at(path).immutable();
        }
    }),
    generation: Generation::Spec,
    returns_deleted: true,
    ..Strategy::PLAIN
};

fn drop_disabled_fields(slice: &mut Value) {
    const GATED_DEVICE_FIELDS: [&str; 9] = [
        "allNodes",
        "allowMultipleAllocations",
        "bindingConditions",
        "bindingFailureConditions",
        "bindsToNode",
        "consumesCounters",
        "nodeName",
        "nodeSelector",
        "taints",
    ];
    remove_fields_at(slice, "spec", &["sharedCounters", "perDeviceNodeSelection"]);
    remove_fields_at(slice, "spec.devices.*", &GATED_DEVICE_FIELDS);
    remove_fields_at(slice, "spec.devices.*.capacity.*", &["requestPolicy"]);
}

fn validate(spec: Field) {
    validate_csi_driver_name(spec.at("driver"));
    validate_pool_name(spec.at("pool.name"));
    spec.at("pool.resourceSliceCount").or_zero().positive();
    spec.at("pool.generation").not_negative();
    let (node, all_nodes) = (spec.at("nodeName"), spec.at("allNodes"));
    node.must(
        node.value != "",
        "must be either unset or set to a non-empty string",
    )
    .optional()
    .is(dns_subdomain);
    all_nodes.must(all_nodes.value != false, "must be either unset or set to true");
    let selector = spec
        .at("nodeSelector")
        .then(scheduling::validate_node_selector)
        .then(|selector| {
            let terms = selector.at("nodeSelectorTerms");
            terms.must(terms.len() == 1, "must have exactly one node selector term");
        });
    let node_selections = [!node.is_empty(), selector.is_set(), all_nodes.is_true()]
        .into_iter()
        .filter(|set| *set);
    check_exactly_one(
        spec,
        node_selections.count(),
        "`nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection`",
    );
    spec.at("devices")
        .max_items(128)
        .each(validate_device)
        .unique_by_including_empty("name");
}

fn validate_device(device: Field) {
    device.at("name").or_empty().is(dns_label);
    let (attributes, capacity) = (device.at("attributes"), device.at("capacity"));
    let count = attributes.len() + capacity.len();
    device.with_value(&count.into()).must(
        count <= MAX_ITEMS,
        format_args!("the total number of attributes and capacities must not exceed {MAX_ITEMS}"),
    );
    for (name, entry) in attributes.entries().chain(capacity.entries()) {
        validate_attribute_name(entry, name);
    }
    for (_, attribute) in attributes.entries() {
        const EXACTLY_ONE: &str = "exactly one value must be specified";
        attribute
            .optional()
            .required_as(EXACTLY_ONE)
            .must(attribute.len() < 2, EXACTLY_ONE);
        attribute.at("string").max_length(64);
        attribute.at("version").is(semver_problems).max_length(64);
    }
}

fn semver_problems(text: &str) -> Vec<String> {
    let (text, build) = text.split_once('+').unwrap_or((text, "0"));
    let (release, prerelease) = text.split_once('-').unwrap_or((text, "0"));
    let is_identifier = |part: &str| {
        !part.is_empty()
            && part
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let is_numeric = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    let has_no_leading_zero =
        |part: &str| is_identifier(part) && (part == "0" || !part.starts_with('0') || !is_numeric(part));
    let is_valid = release
        .split('.')
        .map(|part| is_numeric(part) && has_no_leading_zero(part))
        .eq([true; 3])
        && prerelease.split('.').all(has_no_leading_zero)
        && build.split('.').all(is_identifier);
    problem_unless(is_valid, "must be a string compatible with semver.org spec 2.0.0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_semantic() {
        for good in ["0.0.0", "1.2.3-rc.1+007", "1.0.0-0a.x-y", "1.0.0+a-b"] {
            assert!(semver_problems(good).is_empty(), "{good}");
        }
        for bad in [
            "",
            "1.2",
            "v1.2.3",
            "1.02.3",
            "1.2.3.4",
            "1.2.3-",
            "1.2.3-01",
            "1.2.3+a+b",
        ] {
            assert!(!semver_problems(bad).is_empty(), "{bad}");
        }
    }
}

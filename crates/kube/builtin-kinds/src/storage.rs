//! The `storage.k8s.io` kinds: classes, VolumeAttachments and the CSI kinds.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::formats::{annotation_key, dns_subdomain, qualified_name};
use crate::paths::{default_at, edit, remove_fields_at};
use crate::pod::volumes::{self, validate_csi_driver_name};
use crate::pod::warnings;
use crate::{Field, Generation, Strategy, default_object, volume};

pub(crate) static STORAGE_CLASS: Strategy = Strategy {
    default: Some(|class| {
        default_object(
            class,
            json!({"reclaimPolicy": "Delete", "volumeBindingMode": "Immediate"}),
        )
    }),
    validate: Some(|class| {
        class.at("provisioner").required().is(annotation_key);
        validate_parameters(class.at("parameters"));
        class.at("reclaimPolicy").optional().one_of(&["Delete", "Retain"]);
        class
            .at("volumeBindingMode")
            .one_of(&["Immediate", "WaitForFirstConsumer"]);
        validate_topologies(class.at("allowedTopologies"));
    }),
    validate_update: Some(|class| {
        check_immutable_fields(class, &["parameters", "provisioner", "reclaimPolicy"]);
        class.at("volumeBindingMode").immutable();
    }),
    warn: Some(|class| {
        for term in class.at("allowedTopologies").items() {
            for expression in term.at("matchLabelExpressions").items() {
                let key = expression.at("key");
                warnings::warn_node_label(key, key.text());
            }
        }
    }),
    returns_deleted: true,
    ..Strategy::PLAIN
};

pub(crate) static VOLUME_ATTRIBUTES_CLASS: Strategy = Strategy {
    validate: Some(|class| {
        class.at("driverName").required().is(annotation_key);
        validate_parameters(
            class
                .at("parameters")
                .required_as("must contain at least one key/value pair"),
        );
    }),
    validate_update: Some(|class| check_immutable_fields(class, &["driverName", "parameters"])),
    returns_deleted: true,
    ..Strategy::PLAIN
};

fn check_immutable_fields(class: Field, names: &[&str]) {
    for field in names.iter().map(|name| class.at(name)).filter(Field::changed) {
        field.forbidden(format_args!("updates to {field} are forbidden."));
    }
}

fn validate_parameters(parameters: Field) {
    check_map_size(parameters.max_length(512));
    if parameters.key("").is_set() {
        parameters
            .with_value(&json!(""))
            .invalid("field can not be empty.");
    }
}

/// Limits the total size of a map's keys and values.
fn check_map_size(map: Field) {
    let concatenated: String = map
        .entries()
        .flat_map(|(key, value)| [key, value.text()])
        .collect();
    map.with_value(&concatenated.into()).max_length(256 * 1_024);
}

/// Checks that no topology term is empty or a duplicate.
fn validate_topologies(terms: Field) {
    let mut seen = BTreeSet::from([BTreeMap::new()]);
    for term in terms.items() {
        let expressions = term.at("matchLabelExpressions").unique_by_including_empty("key");
        let normalized = expressions.items().map(|expression| {
            let values = expression.at("values").required().unique();
            let key = expression.at("key").or_empty().is(qualified_name);
            (
                key.text().to_owned(),
                values
                    .list()
                    .iter()
                    .map(Value::to_string)
                    .collect::<BTreeSet<_>>(),
            )
        });
        if !seen.insert(normalized.collect()) {
            expressions.with_value(&json!("")).duplicate();
        }
    }
}

pub(crate) static VOLUME_ATTACHMENT: Strategy = Strategy {
    default: Some(|attachment| {
        edit(
            attachment,
            "spec.source.inlineVolumeSpec",
            volumes::default_source,
        )
    }),

    update_status: Some(|attachment, _, _| {
        remove_fields_at(attachment, "status.attachError", &["errorCode"]);
        remove_fields_at(attachment, "status.detachError", &["errorCode"]);
    }),
    validate: Some(|attachment| validate_attachment_spec(attachment.at("spec"))),
    validate_update: Some(|attachment| {
        attachment.at("spec").immutable();
    }),
    validate_status: Some(|attachment| {
        check_map_size(attachment.at("status.attachmentMetadata"));
        attachment.at("status.attachError.message").max_length(1_024);
        attachment.at("status.detachError.message").max_length(1_024);
    }),
    status_preserves: crate::Preserved::DEFAULT,
    status_resets: &["spec", "metadata"],
    unconditional_update: false,
    returns_deleted: true,
    ..Strategy::PLAIN
};

fn validate_attachment_spec(spec: Field) {
    const EXACTLY_ONE_SOURCE_MESSAGE: &str =
        "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    let source = spec.at("source");
    match (source.get("persistentVolumeName"), source.get("inlineVolumeSpec")) {
        (None, None) => source.report_required(EXACTLY_ONE_SOURCE_MESSAGE),
        (Some(_), Some(_)) => source.forbidden(EXACTLY_ONE_SOURCE_MESSAGE),
        (Some(name), None) => {
            name.required_as("must specify non empty persistentVolumeName");
        }
        (None, Some(inline)) => volume::validate_inline(inline),
    }
    spec.at("nodeName").or_empty().is(dns_subdomain);
    let attacher = spec.at("attacher").required();
    if !spec.is_update() {
        validate_csi_driver_name(attacher);
        source.at("persistentVolumeName").is(dns_subdomain);
    }
}

pub(crate) static CSI_NODE: Strategy = Strategy {
    validate: Some(|node| {
        node.at("spec.drivers")
            .each(validate_installed_driver)
            .unique_by_including_empty("name");
    }),
    validate_update: Some(|node| {
        let drivers = node.at("spec.drivers");
        let old_drivers = drivers.with_value(drivers.old()).list().iter();
        let old_drivers: BTreeMap<_, _> = old_drivers
            .map(|driver| (driver["name"].as_str(), driver))
            .collect();
        for driver in drivers.list() {
            let is_unchanged = old_drivers
                .get(&driver["name"].as_str())
                .is_none_or(|old| *old == driver);
            drivers
                .with_value(driver)
                .must(is_unchanged, "field is immutable");
        }
    }),
    unconditional_update: false,
    returns_deleted: true,
    ..Strategy::PLAIN
};

fn validate_installed_driver(driver: Field) {
    validate_csi_driver_name(driver.at("name"));
    let id = driver.at("nodeID").required();
    id.must(id.len() <= 256, "must be 256 characters or less");
    driver.at("allocatable.count").not_negative();
    let mut seen = BTreeSet::new();
    for key in driver
        .at("topologyKeys")
        .list()
        .iter()
        .map(|key| driver.with_value(key))
    {
        key.is(qualified_name).required();
        if !seen.insert(key.text()) {
            key.duplicate();
        }
    }
}

/// The feature-gated fields of a CSIDriver's spec.
const GATED_DRIVER_FIELDS: &[&str] = &["nodeAllocatableUpdatePeriodSeconds"];

pub(crate) static CSI_DRIVER: Strategy = Strategy {
    default: Some(|driver| {
        let defaults = json!({
            "attachRequired": true, "podInfoOnMount": false, "storageCapacity": false, "requiresRepublish": false,
            "seLinuxMount": false, "fsGroupPolicy": "ReadWriteOnceWithFSType", "volumeLifecycleModes": ["Persistent"],
        });
        default_at(driver, "spec", &defaults);
    }),
    create: Some(|driver| remove_fields_at(driver, "spec", GATED_DRIVER_FIELDS)),
    update: Some(|driver, _| remove_fields_at(driver, "spec", GATED_DRIVER_FIELDS)),
    validate: Some(|driver| validate_driver_spec(driver.at("spec"))),
    validate_update: Some(|driver| {
        let attach = driver.at("spec.attachRequired");
        attach
            .reported_as("spec.attachedRequired")
            .must(!attach.changed(), "field is immutable");
        driver.at("spec.volumeLifecycleModes").immutable();
    }),
    generation: Generation::SpecFromZero,
    unconditional_update: false,
    returns_deleted: true,
    ..Strategy::PLAIN
};

fn validate_driver_spec(spec: Field) {
    spec.at("fsGroupPolicy")
        .one_of(&["File", "None", "ReadWriteOnceWithFSType"]);
    let mut audiences = BTreeSet::new();
    for request in spec.at("tokenRequests").items() {
        let (audience, expiry) = (request.at("audience").or_empty(), request.at("expirationSeconds"));
        if !audiences.insert(audience.text().to_owned()) {
            audience.duplicate();
        } else if let Some(seconds) = expiry.int() {
            expiry
                .must(seconds >= 600, "may not specify a duration less than 10 minutes")
                .must(
                    seconds <= 1 << 32,
                    "may not specify a duration larger than 2^32 seconds",
                );
        }
    }
    let modes = spec.at("volumeLifecycleModes");
    for mode in modes.list() {
        modes.with_value(mode).one_of(&["Persistent", "Ephemeral"]);
    }
}

pub(crate) static CSI_STORAGE_CAPACITY: Strategy = Strategy {
    validate: Some(|capacity| {
        capacity.at("nodeTopology").validate_label_selector();
        capacity.at("storageClassName").or_empty().is(dns_subdomain);
        capacity.at("capacity").not_negative();
    }),
    validate_update: Some(|capacity| {
        capacity.at("nodeTopology").immutable();
        capacity.at("storageClassName").immutable();
    }),
    warn: Some(|capacity| {
        warnings::warn_node_selector_term(capacity.at("nodeTopology"));
        for (key, label) in capacity.at("nodeTopology.matchLabels").entries() {
            warnings::warn_node_label(label.reported_as(key), key);
        }
    }),
    unconditional_update: false,
    ..Strategy::PLAIN
};

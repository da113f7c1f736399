//! The status of a ResourceClaim: allocated devices, consumers and device status.

use std::collections::BTreeSet;

use serde_json::Value;

use super::claim::RequestNames;
use super::{
    MAX_ITEMS, validate_configuration, validate_csi_driver_name, validate_driver_data, validate_pool_name,
};
use crate::formats::{dns_label, parse_cidr, problem_unless};
use crate::paths::remove_fields_at;
use crate::pod::scheduling;
use crate::{Field, at_mut, lookup};

/// Returns the fields that identify a device.
fn device_key(device: &Value) -> [String; 3] {
    ["driver", "pool", "device"].map(|name| device[name].as_str().unwrap_or_default().to_owned())
}

fn allocated_devices(claim: &Value) -> BTreeSet<[String; 3]> {
    let results = lookup(claim, "status.allocation.devices.results").as_array();
    results.into_iter().flatten().map(device_key).collect()
}

/// Drops feature-gated fields, and the status of deallocated devices.
pub(super) fn prepare_status_update(claim: &mut Value, old: &Value) {
    let deallocated = &allocated_devices(old) - &allocated_devices(claim);
    if let Some(Value::Array(devices)) = at_mut(claim, &["status", "devices"]) {
        devices.retain(|device| !deallocated.contains(&device_key(device)));
        if devices.is_empty() {
            remove_fields_at(claim, "status", &["devices"]);
        }
    }
    remove_fields_at(claim, "status.devices.*", &["shareID"]);
    remove_fields_at(claim, "status.allocation", &["allocationTimestamp"]);
    remove_fields_at(
        claim,
        "status.allocation.devices.results.*",
        &[
            "bindingConditions",
            "bindingFailureConditions",
            "consumedCapacity",
            "shareID",
        ],
    );
}

pub(super) fn validate(claim: Field) {
    validate_consumers(claim);
    let (allocated, mut seen_devices) = (allocated_devices(claim.value), BTreeSet::new());
    for status in claim
        .at("status.devices")
        .each(validate_device)
        .each(validate_device_status)
        .items()
    {
        let identity = device_key(status.value);
        let device_id = identity.join("/").into();
        status.with_value(&device_id).must(
            allocated.contains(&identity),
            "must be an allocated device in the claim",
        );
        if !seen_devices.insert(identity) {
            status.at("deviceID").with_value(&device_id).duplicate();
        }
    }
    let Some(allocation) = claim.get("status.allocation") else {
        return;
    };
    if !allocation.old().is_null() {
        allocation.immutable();
        return;
    }
    let requests = RequestNames::from_claim(claim);
    allocation
        .at("devices.results")
        .max_items(MAX_ITEMS)
        .each(|result| requests.check_reference(result.at("request").or_empty()))
        .each(validate_device);
    for config in allocation
        .at("devices.config")
        .max_items(2 * MAX_ITEMS)
        .each(validate_configuration)
        .items()
    {
        config.at("source").required().one_of(&["FromClaim", "FromClass"]);
        requests.check_references(config);
    }
    allocation
        .at("nodeSelector")
        .then(scheduling::validate_node_selector);
}

fn validate_consumers(claim: Field) {
    let consumers = claim
        .at("status.reservedFor")
        .max_items(256)
        .unique_by_including_empty("uid");
    for consumer in consumers.items() {
        for name in ["resource", "name", "uid"] {
            consumer.at(name).required();
        }
    }
    let old_consumers = consumers.with_value(consumers.old()).list();
    if !claim.has("status.allocation") {
        consumers.forbid_if_set("may not be specified when `allocated` is not set");
    } else if claim.has("metadata.deletionTimestamp")
        && consumers
            .list()
            .iter()
            .any(|consumer| !old_consumers.contains(consumer))
    {
        consumers.forbidden(
            "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set",
        );
    }
}

fn validate_device(device: Field) {
    validate_csi_driver_name(device.at("driver"));
    validate_pool_name(device.at("pool"));
    device.at("device").or_empty().is(dns_label);
}

fn validate_device_status(status: Field) {
    status.at("conditions").max_items(8).validate_conditions();
    status.at("data").then(validate_driver_data);
    status.at("networkData.interfaceName").max_length(256);
    status.at("networkData.hardwareAddress").max_length(128);
    for address in status.at("networkData.ips").max_items(16).unique().items() {
        address.is(|text| {
            match parse_cidr(text).map(|(ip, length)| format!("{}/{length}", ip.to_canonical())) {
                Some(canonical) => problem_unless(
                    canonical == text,
                    &format!("must be in canonical form ({canonical:?})"),
                ),
                None => problem_unless(
                    false,
                    "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)",
                ),
            }
        });
    }
}

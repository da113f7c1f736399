//! APIServices.

use serde_json::json;

use crate::formats::{dns_subdomain, dns1035_label, path_segment};
use crate::paths::default_at;
use crate::{Field, Strategy, set_field};

pub(crate) static API_SERVICE: Strategy = Strategy {
    name: path_segment,
    default: Some(|object| default_at(object, "spec.service", &json!({"port": 443}))),
    create: Some(|object| {
        let mut status = json!({});
        if object["spec"]["service"].is_null() {
            status["conditions"] = json!([{
                "type": "Available", "status": "True", "lastTransitionTime": object["metadata"]["creationTimestamp"],
                "reason": "Local", "message": "Local APIServices are always available",
            }]);
        }
        set_field(object, "status", status);
    }),
    validate: Some(validate),
    validate_status: Some(|object| {
        for condition in object.at("status.conditions").items() {
            condition
                .at("status")
                .or_empty()
                .one_of(&["True", "False", "Unknown"]);
        }
    }),
    status_preserves: crate::Preserved::Fields(&["annotations", "finalizers", "labels", "ownerReferences"]),
    status_resets: &["spec", "metadata"],
    unconditional_update: false,
    ..Strategy::PLAIN
};

fn validate(object: Field) {
    let spec = object.at("spec");
    let group = spec.at("group").is(dns_subdomain);
    let version = spec.at("version").or_empty().is(dns1035_label);
    let expected = format!("{}.{}", version.text(), group.text());
    for name in ["metadata.generateName", "metadata.name"]
        .into_iter()
        .filter_map(|path| object.get(path))
    {
        name.must(
            name.text() == expected,
            format_args!("must be `spec.version+\".\"+spec.group`: {expected:?}"),
        );
    }
    if version.text() != "v1" {
        group.required_as("only v1 may have an empty group and it better be legacy kube");
    }
    let is_in_range = |number: Field, max: i64| (1..=max).contains(&number.int().unwrap_or_default());
    for (name, max) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1_000)] {
        let priority = spec.at(name).or_zero();
        priority.must(
            is_in_range(priority, max),
            format_args!("must be positive and less than {max}"),
        );
    }
    let (ca_bundle, insecure) = (spec.at("caBundle"), spec.at("insecureSkipTLSVerify"));
    if let Some(service) = spec.get("service") {
        service.at("namespace").required();
        service.at("name").required();
        let port = service.at("port");
        port.must(
            is_in_range(port, 65_535),
            "port is not valid: must be between 1 and 65535, inclusive",
        );
        insecure.must(
            !insecure.is_true() || ca_bundle.is_empty(),
            "may not be true if caBundle is present",
        );
    } else {
        ca_bundle.must(ca_bundle.is_empty(), "local APIServices may not have a caBundle");
        insecure.must(
            !insecure.is_true(),
            "local APIServices may not have insecureSkipTLSVerify",
        );
    }
}

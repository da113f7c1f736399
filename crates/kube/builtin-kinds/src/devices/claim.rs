//! ResourceClaims and ResourceClaimTemplates.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{
    MAX_ITEMS, allocation, check_exactly_one, validate_attribute_name, validate_configuration,
    validate_selectors,
};
use crate::formats::{dns_label, dns_subdomain, label_value, qualified_name};
use crate::paths::{default_at, edit, remove_fields_at};
use crate::{Field, Strategy, default_field};

const CLAIM_BASE: Strategy = Strategy {
    validate_update: Some(|object| {
        object.at("spec").immutable();
    }),
    returns_deleted: true,
    ..Strategy::PLAIN
};

pub(crate) static CLAIM: Strategy = Strategy {
    default: Some(default),
    create: Some(drop_disabled_fields),
    update: Some(drop_disabled_fields_on_update),
    update_status: Some(|claim, old, _| allocation::prepare_status_update(claim, old)),
    validate: Some(validate),
    validate_status: Some(allocation::validate),
    status_preserves: crate::Preserved::DEFAULT,
    ..CLAIM_BASE
};

/// The strategy of ResourceClaimTemplates, whose spec is a claim.
pub(crate) static TEMPLATE: Strategy = Strategy {
    default: Some(|template| edit(template, "spec", default)),
    create: Some(|template| edit(template, "spec", drop_disabled_fields)),
    update: Some(|template, old| {
        edit(template, "spec", |claim| {
            drop_disabled_fields_on_update(claim, &old["spec"])
        })
    }),
    validate: Some(|template| {
        template.at("spec.metadata").validate_template_metadata();
        validate(template.at("spec"));
    }),
    ..CLAIM_BASE
};

/// The paths of a claim's device requests.
const DEVICE_REQUEST_PATHS: [&str; 2] = [
    "spec.devices.requests.*.exactly",
    "spec.devices.requests.*.firstAvailable.*",
];

fn default(claim: &mut Value) {
    let toleration_defaults = json!({"operator": "Equal"});
    for pattern in DEVICE_REQUEST_PATHS {
        edit(claim, pattern, |device_request| {
            default_field(device_request, "allocationMode", "ExactCount");
            if device_request["allocationMode"] == "ExactCount" {
                default_field(device_request, "count", 1);
            }
            default_at(device_request, "tolerations.*", &toleration_defaults);
        });
    }
    default_at(
        claim,
        "status.allocation.devices.results.*.tolerations.*",
        &toleration_defaults,
    );
}

fn drop_disabled_fields(claim: &mut Value) {
    for pattern in DEVICE_REQUEST_PATHS {
        remove_fields_at(claim, pattern, &["capacity"]);
    }
}

/// Drops feature-gated fields on update, unless the stored claim has a `distinctAttribute` constraint. Such a claim
/// counts as already using the consumable capacity feature, so it keeps its fields.
fn drop_disabled_fields_on_update(claim: &mut Value, old: &Value) {
    let mut constraints = machinery::json::items(&old["spec"]["devices"]["constraints"]);
    if constraints.all(|constraint| constraint["distinctAttribute"].is_null()) {
        drop_disabled_fields(claim);
    }
}

/// The names of a claim's requests, each with those of its subrequests.
pub(super) struct RequestNames(BTreeMap<String, BTreeSet<String>>);

impl RequestNames {
    pub(super) fn from_claim(claim: Field) -> Self {
        let name = |request: Field| request.at("name").text().to_owned();
        let entry = |request: Field| {
            (
                name(request),
                request.at("firstAvailable").items().map(name).collect(),
            )
        };
        Self(claim.at("spec.devices.requests").items().map(entry).collect())
    }

    /// Validates a reference of the form `REQUEST` or `REQUEST/SUBREQUEST`.
    pub(super) fn check_reference(&self, reference: Field) {
        let exists = match reference.text().split_once('/') {
            Some((request, subrequest)) => self
                .0
                .get(request)
                .is_some_and(|subrequests| subrequests.contains(subrequest)),
            None => self.0.contains_key(reference.text()),
        };
        for part in reference.text().split('/').take(2) {
            reference.check_text(part, dns_label);
        }
        reference.must(
            exists,
            "must be the name of a request in the claim \
             or the name of a request and a subrequest separated by '/'",
        );
    }

    /// Checks that each item of a `requests` list names one of the claim's requests.
    pub(super) fn check_references(&self, parent: Field) {
        parent
            .at("requests")
            .max_items(MAX_ITEMS)
            .each(|item| self.check_reference(item))
            .unique();
    }
}

fn validate(claim: Field) {
    let (devices, requests) = (claim.at("spec.devices"), RequestNames::from_claim(claim));
    for request in devices
        .at("requests")
        .max_items(MAX_ITEMS)
        .unique_by_including_empty("name")
        .items()
    {
        request.at("name").or_empty().is(dns_label);
        for subrequest in request
            .at("firstAvailable")
            .max_items(8)
            .unique_by_including_empty("name")
            .items()
        {
            subrequest.at("name").or_empty().is(dns_label);
            validate_device_request(subrequest);
        }
        request.at("exactly").then(validate_device_request);
        check_exactly_one(
            request,
            request.count_set_fields(&["exactly", "firstAvailable"]),
            "`exactly` or `firstAvailable`",
        );
    }
    for constraint in devices.at("constraints").max_items(MAX_ITEMS).items() {
        requests.check_references(constraint);
        let match_attribute = constraint.at("matchAttribute");
        let name = constraint
            .get("distinctAttribute")
            .filter(|_| !match_attribute.is_set())
            .unwrap_or(match_attribute);
        name.required().then(|name| {
            validate_attribute_name(
                name.must(name.text().contains('/'), "must include a domain"),
                name.text(),
            )
        });
    }
    devices
        .at("config")
        .max_items(MAX_ITEMS)
        .each(|item| requests.check_references(item))
        .each(validate_configuration);
}

fn validate_device_request(device_request: Field) {
    device_request.at("deviceClassName").required().is(dns_subdomain);
    validate_selectors(device_request.at("selectors"));
    let count = device_request.at("count");
    let mode = device_request
        .at("allocationMode")
        .one_of(&["All", "ExactCount"])
        .text();
    count.must(
        mode != "All" || !count.is_set(),
        "must not be specified when allocationMode is 'All'",
    );
    if mode == "ExactCount" {
        count.positive();
    }
    for toleration in device_request.at("tolerations").items() {
        toleration.at("key").is(qualified_name);
        let value = toleration.at("value");
        let operator = toleration.at("operator").one_of(&["Equal", "Exists"]).text();
        value.must(
            operator != "Exists" || value.is_empty(),
            "must be empty for operator `Exists`",
        );
        if operator == "Equal" {
            value.is(label_value);
        }
        toleration.at("effect").one_of(&["NoExecute", "NoSchedule"]);
    }
}

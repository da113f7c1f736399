//! The `resource.k8s.io` kinds. DeviceClasses and shared rules are here, ResourceSlices in [`mod@slice`], and
//! ResourceClaims in [`claim`] and [`allocation`].

mod allocation;
pub(crate) mod claim;
pub(crate) mod slice;

use std::sync::LazyLock;

use machinery::cel::{Declared, Program};
use machinery::schema::Schema;
use serde_json::json;

use crate::formats::{c_identifier, dns_subdomain};
use crate::paths::remove_fields_at;
use crate::pod::volumes::validate_csi_driver_name;
use crate::{Field, Generation, Strategy};

/// The maximum length of most lists.
const MAX_ITEMS: usize = 32;
/// The maximum size of a CEL expression or of opaque driver data.
const MAX_BYTES: usize = 10 * 1_024;

pub(crate) static DEVICE_CLASS: Strategy = Strategy {
    create: Some(|class| remove_fields_at(class, "spec", &["extendedResourceName"])),
    update: Some(|class, _| remove_fields_at(class, "spec", &["extendedResourceName"])),
    validate: Some(|class| {
        validate_selectors(class.at("spec.selectors"));
        class
            .at("spec.config")
            .max_items(MAX_ITEMS)
            .each(validate_configuration);
    }),
    generation: Generation::Spec,
    returns_deleted: true,
    ..Strategy::PLAIN
};

fn validate_selectors(selectors: Field) {
    for selector in selectors.max_items(MAX_ITEMS).items().take(MAX_ITEMS) {
        let expression = selector.at("cel.expression").or_empty().max_length(MAX_BYTES);
        if selector.at("cel").required().is_set() && expression.len() <= MAX_BYTES {
            match selector_result_type(expression.text()).as_deref() {
                Ok("bool" | "dyn") => {}
                Ok(other) => expression.invalid(format_args!(
                    "must evaluate to bool or the unknown type, not {other}"
                )),
                Err(why) => expression.invalid(format_args!("compilation failed: {why}")),
            }
        }
    }
}

/// The schema of `device` in CEL selectors. Attributes and capacities are keyed by domain, then by name.
static DEVICE_SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let map = |value_schema| json!({"type": "object", "additionalProperties": value_schema});
    let values = map(map(json!({"x-kubernetes-preserve-unknown-fields": true})));
    let fields = json!({"driver": {"type": "string"}, "attributes": values, "capacity": values});
    Schema::from_openapi(&json!({"type": "object", "properties": fields})).expect("the schema is well-formed")
});

fn selector_result_type(expression: &str) -> Result<String, String> {
    let program = Program::parse(expression).map_err(|error| error.to_string())?;
    program.result_type_in(&[
        ("device", Declared::WithSchema(&DEVICE_SCHEMA)),
        ("cel", Declared::Dyn),
    ])
}

fn validate_configuration(configuration: Field) {
    configuration.at("opaque").required().then(|opaque| {
        validate_csi_driver_name(opaque.at("driver"));
        match opaque.get("parameters") {
            Some(parameters) => validate_driver_data(parameters),
            None => opaque.at("parameters").report_required(""),
        }
    });
}

fn validate_driver_data(data: Field) {
    data.with_value(&data.value.to_string().into())
        .max_length(MAX_BYTES);
    data.with_value(&json!("<value omitted>"))
        .must(data.value.is_object(), "must be a valid JSON object");
}

fn validate_pool_name(name: Field) {
    name.required().max_length(253).then(|name| {
        for part in name.text().split('/') {
            name.check_text(part, dns_subdomain);
        }
    });
}

/// Validates the name of an attribute or a capacity: `[DOMAIN/]IDENTIFIER`.
fn validate_attribute_name(error_field: Field, name: &str) {
    let (identifier, why) = match name.split_once('/') {
        // Kubernetes does not validate a name with several slashes.
        Some((_, rest)) if rest.contains('/') => return,
        Some((domain, identifier)) => {
            error_field
                .with_value(&json!(domain))
                .required_as("the domain must not be empty")
                .then(validate_csi_driver_name);
            (identifier, "the name must not be empty")
        }
        None => (name, "name required"),
    };
    error_field
        .with_value(&json!(identifier))
        .required_as(why)
        .max_length(32)
        .is(c_identifier);
}

/// Checks that exactly one member of a union is set. `set_count` is the number of members that are set.
fn check_exactly_one(union: Field, set_count: usize, members: &str) {
    match set_count {
        0 => union.report_required(&format!("exactly one of {members} is required")),
        1 => {}
        _ => union.invalid(format_args!(
            "exactly one of {members} is required, but multiple fields are set"
        )),
    }
}

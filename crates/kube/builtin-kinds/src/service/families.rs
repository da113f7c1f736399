//! The IP families of a Service in an IPv4-only cluster.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::AllocationError;
use crate::formats::{self, parse_ip};
use crate::{Field, Problems, Rule, default_field, ip, set_field};

const SINGLE_STACK: &str = "SingleStack";
const REQUIRE_DUAL_STACK: &str = "RequireDualStack";

/// Returns whether a Service is headless and has no selector. Its endpoints are managed manually, so it may have any IP
/// family.
fn is_headless_without_selector(spec: &Value) -> bool {
    spec["clusterIP"] == "None" && spec["selector"].is_null()
}

/// Sets `ipFamilyPolicy` and `ipFamilies`. Validation has three stages and stops at the first that fails.
pub(super) fn resolve_ip_families(spec: &mut Value, old_spec: &Value) -> Result<(), AllocationError> {
    let has_manual_endpoints = is_headless_without_selector(spec);
    default_field(
        spec,
        "ipFamilyPolicy",
        if has_manual_endpoints {
            REQUIRE_DUAL_STACK
        } else {
            SINGLE_STACK
        },
    );
    let is_single_stack = spec["ipFamilyPolicy"] == SINGLE_STACK;
    if is_single_stack
        && spec["ipFamilies"] == old_spec["ipFamilies"]
        && let Some(families) = spec.get_mut("ipFamilies").and_then(Value::as_array_mut)
    {
        families.truncate(1);
    }
    let (new, old) = (json!({"spec": spec}), json!({"spec": old_spec}));
    for stage in [
        check_well_formed as Rule,
        check_consistent,
        check_families_available,
    ] {
        let mut problems = Problems::default();
        problems.check(&new, Some(&old), |service| stage(service.at("spec")));
        if problems.count() > 0 {
            return Err(AllocationError::Invalid(problems.into_causes()));
        }
    }
    let families = if spec["ipFamilies"][0] == "IPv6" {
        ["IPv6", "IPv4"]
    } else {
        ["IPv4", "IPv6"]
    };
    let is_dual_stack = has_manual_endpoints && !is_single_stack || !spec["ipFamilies"][1].is_null();
    set_field(spec, "ipFamilies", &families[..=usize::from(is_dual_stack)]);
    Ok(())
}

fn family_of(address: Field) -> Option<&'static str> {
    parse_ip(address.text()).map(ip::ip_family)
}

pub(super) fn check_well_formed(spec: Field) {
    let (addresses, families) = (spec.at("clusterIPs"), spec.at("ipFamilies"));
    match spec.get("clusterIP") {
        Some(first) => addresses.must(
            addresses.item(0).value == first.value,
            "first value must match `clusterIP`",
        ),
        None => addresses.must(
            addresses.is_empty(),
            "must be empty when `clusterIP` is not specified",
        ),
    };
    families.unique().each(|family| {
        family.one_of(&["IPv4", "IPv6"]);
    });
    spec.at("ipFamilyPolicy")
        .one_of(&["PreferDualStack", REQUIRE_DUAL_STACK, SINGLE_STACK]);
    let is_headless = addresses.item(0).text() == "None";
    for address in addresses.items().skip(usize::from(is_headless)) {
        address.is(formats::ip);
    }
    addresses
        .must(
            !is_headless || addresses.len() == 1,
            "'None' must be the first and only value",
        )
        .must(addresses.len() <= 2, "may only hold up to 2 values");
    let Some(address_families) = addresses.items().map(family_of).collect::<Option<BTreeSet<_>>>() else {
        return;
    };
    addresses.must(
        address_families.len() == addresses.len(),
        "may specify no more than one IP for each IP family",
    );
    for (index, address) in addresses.items().enumerate() {
        if let requested @ ("IPv4" | "IPv6") = families.item(index).text() {
            address.must(
                family_of(address) == Some(requested),
                format_args!("expected an {requested} value as indicated by `ipFamilies[{index}]`"),
            );
        }
    }
}

fn check_consistent(spec: Field) {
    let (policy, addresses, families) = (
        spec.at("ipFamilyPolicy"),
        spec.at("clusterIPs"),
        spec.at("ipFamilies"),
    );
    if policy.text() == SINGLE_STACK {
        for (list, noun) in [(addresses, "cluster IPs"), (families, "IP families")] {
            policy.must(
                list.len() < 2,
                format_args!(
                    "must be 'RequireDualStack' or 'PreferDualStack' when multiple {noun} are specified"
                ),
            );
        }
    } else if families.len() == 1 && !families.old()[1].is_null() {
        policy.invalid("must be 'SingleStack' to release the secondary IP family");
    }
    for address in addresses.items().skip(families.len()) {
        address.with_value(addresses.value).must(
            family_of(address) != Some("IPv6"),
            "IPv6 is not configured on this cluster",
        );
    }
}

fn check_families_available(spec: Field) {
    let policy = spec.at("ipFamilyPolicy");
    let is_unchanged_prefer_dual_stack = policy.text() == "PreferDualStack"
        && !["type", "clusterIPs", "ipFamilies", "ipFamilyPolicy"]
            .iter()
            .any(|field| spec.at(field).changed());
    if is_headless_without_selector(spec.value) || is_unchanged_prefer_dual_stack {
        return;
    }
    policy.must(
        policy.text() != REQUIRE_DUAL_STACK,
        "this cluster is not configured for dual-stack services",
    );
    spec.at("ipFamilies").each(|family| {
        family.must(family.text() == "IPv4", "not configured on this cluster");
    });
}

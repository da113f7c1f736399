//! ServiceCIDRs and IPAddresses.

use crate::formats::{dns_subdomain, parse_cidr, path_segment};
use crate::{Field, Strategy, ip};

pub(crate) static IP_ADDRESS: Strategy = Strategy {
    name: ip::canonical_ip_problems,
    validate: Some(|address| {
        address.at("spec.parentRef").required().then(validate_parent_ref);
    }),
    validate_update: Some(|address| {
        address.at("spec.parentRef").immutable();
    }),
    ..Strategy::PLAIN
};

pub(crate) static SERVICE_CIDR: Strategy = Strategy {
    // Kubernetes does not reset this kind's status on writes to the main resource.
    resets: &[],
    status_resets: &[],
    status_preserves: crate::Preserved::DEFAULT,
    validate: Some(validate_cidrs),
    validate_update: Some(validate_cidrs_update),
    create_keeps_status: true,
    ..Strategy::PLAIN
};

fn validate_parent_ref(parent: Field) {
    parent.at("group").is(dns_subdomain);
    parent.at("resource").required().is(path_segment);
    parent.at("name").required().is(path_segment);
    parent.at("namespace").is(path_segment);
}

/// Returns whether an update adds a second IP family, which is the only change allowed.
fn adds_ip_family(cidrs: Field) -> bool {
    cidrs.len() == 2 && cidrs.old()[1].is_null()
}

fn validate_cidrs(object: Field) {
    let cidrs = object.at("spec.cidrs");
    if object.is_update() && !adds_ip_family(cidrs) {
        return;
    }
    if cidrs.required_as("at least one CIDR required").len() > 2 {
        return cidrs.invalid("may only hold up to 2 values");
    }
    let [first, second] = [0, 1].map(|index| {
        Some(
            parse_cidr(cidrs.item(index).is(ip::canonical_cidr_problems).text())?
                .0
                .is_ipv4(),
        )
    });
    cidrs.must(
        first.is_none() || first != second,
        "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64",
    );
}

fn validate_cidrs_update(object: Field) {
    let cidrs = object.at("spec.cidrs");
    let old_count = cidrs.with_value(cidrs.old()).len();
    if cidrs.len() == old_count || adds_ip_family(cidrs) {
        for cidr in cidrs.items().take(old_count) {
            cidr.immutable();
        }
    } else {
        cidrs.immutable();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::rejections;

    #[test]
    fn an_update_may_only_add_an_ip_family() {
        let service_cidr = |cidrs: &[&str]| json!({"spec": {"cidrs": cidrs}});
        let (single_stack, dual_stack) = (
            service_cidr(&["10.0.0.0/24"]),
            service_cidr(&["10.0.0.0/24", "fd00::/112"]),
        );
        assert_eq!(
            rejections(validate_cidrs_update, &dual_stack, Some(&single_stack)),
            ""
        );
        assert_eq!(
            rejections(validate_cidrs_update, &single_stack, Some(&dual_stack)),
            "Invalid spec.cidrs"
        );
        let same_family = service_cidr(&["10.0.0.0/24", "10.0.1.0/24"]);
        assert_eq!(
            rejections(validate_cidrs, &same_family, Some(&single_stack)),
            "Invalid spec.cidrs"
        );
    }
}

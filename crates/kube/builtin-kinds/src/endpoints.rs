//! Endpoints and EndpointSlices. Addresses that an update leaves unchanged are not revalidated.

use serde_json::{Value, json};

use crate::formats::{self, Format, dns_label, dns_subdomain, label_value, parse_ip, qualified_name};
use crate::ip::{self, PROTOCOLS};
use crate::paths::{self, Literal::Text};
use crate::{Field, Generation, Strategy, set_field};

const ADDRESS_LISTS: [&str; 2] = ["addresses", "notReadyAddresses"];

pub(crate) static ENDPOINTS: Strategy = Strategy {
    default: Some(|endpoints| {
        paths::apply_defaults(endpoints, &[("subsets.*.ports.*.protocol", Text("TCP"))])
    }),
    validate: Some(|endpoints| {
        if let Some(subsets) = endpoints.get("subsets").filter(Field::changed) {
            subsets.each(validate_subset);
        }
    }),
    warn: Some(|endpoints| {
        endpoints.at("subsets").each(|subset| {
            for list in ADDRESS_LISTS {
                subset.at(list).each(|address| ip::warn_ip(address.at("ip")));
            }
        });
    }),
    create_on_update: true,
    ..Strategy::PLAIN
};

pub(crate) static ENDPOINT_SLICE: Strategy = Strategy {
    default: Some(|slice| {
        paths::apply_defaults(
            slice,
            &[("ports.*.name", Text("")), ("ports.*.protocol", Text("TCP"))],
        )
    }),
    create: Some(drop_deprecated_topology),
    update: Some(|new, old| {
        // Compare before dropping `deprecatedTopology`. A change to that field increments the generation, even though
        // the field is then dropped.
        if content_differs(new, old)
            && let Some(metadata) = new.get_mut("metadata")
        {
            set_field(
                metadata,
                "generation",
                old["metadata"]["generation"].as_i64().unwrap_or(0) + 1,
            );
        }
        drop_deprecated_topology(new);
    }),
    validate: Some(validate_slice),
    validate_update: Some(|slice| {
        slice.at("addressType").immutable();
    }),
    warn: Some(warn_slice),
    generation: Generation::When(content_differs),
    ..Strategy::PLAIN
};

fn validate_subset(subset: Field) {
    if subset.count_set_fields(&ADDRESS_LISTS) == 0 {
        subset.report_required("must specify `addresses` or `notReadyAddresses`");
    }
    for list in ADDRESS_LISTS {
        subset.at(list).each(|address| {
            address.at("ip").or_empty().is(ip::routable_ip_problems);
            validate_hostname_and_node_name(address);
        });
    }
    validate_ports(subset.at("ports"));
}

fn validate_hostname_and_node_name(endpoint: Field) {
    endpoint.at("hostname").is(dns_label);
    endpoint.at("nodeName").is(dns_subdomain);
}

/// Validates the ports of Endpoints or of a Service.
pub(crate) fn validate_ports(ports: Field) {
    for port in ports.items() {
        if ports.len() > 1 {
            port.at("name").required();
        }
        port.at("port").or_zero().validate_port();
        validate_name_and_protocols(port);
    }
}

fn validate_name_and_protocols(port: Field) {
    port.at("name").optional().is(dns_label);
    port.at("protocol").one_of(PROTOCOLS);
    port.at("appProtocol").is(qualified_name);
}

/// Returns whether a slice changed. Labels are included, because they identify its Service.
fn content_differs(new: &Value, old: &Value) -> bool {
    new["metadata"]["labels"] != old["metadata"]["labels"]
        || ["endpoints", "ports"].into_iter().any(|list| {
            let [new, old] = [new, old].map(|slice| slice[list].as_array().into_iter().flatten());
            new.ne(old)
        })
}

/// Drops `deprecatedTopology`, which only `v1beta1` could write.
fn drop_deprecated_topology(slice: &mut Value) {
    paths::remove(slice, &["endpoints.*.deprecatedTopology"]);
}

fn validate_slice(slice: Field) {
    slice
        .at("addressType")
        .required()
        .one_of(&["FQDN", "IPv4", "IPv6"]);
    check_max_items(slice.at("ports"), 20_000)
        .each(validate_name_and_protocols)
        .unique_by_including_empty("name");
    if let Some(endpoints) = slice.get("endpoints").filter(Field::changed) {
        check_max_items(endpoints, 1_000).each(validate_endpoint);
    }
}

/// Checks a list's length. The items of an oversized list are not validated.
fn check_max_items(list: Field, limit: usize) -> Field {
    if list.max_items(limit).len() > limit {
        list.with_value(&Value::Null)
    } else {
        list
    }
}

fn validate_endpoint(endpoint: Field) {
    let address_type = endpoint.root().text_at("addressType");
    let addresses = endpoint
        .at("addresses")
        .required_as("must contain at least 1 address")
        .max_items(100);
    let check_family = |address: Field, format: Format| {
        let is_well_formed = address.passes(|address| {
            address.is(format);
        });
        if is_well_formed {
            let matches_family = parse_ip(address.is(ip::routable_ip_problems).text()).map(ip::ip_family)
                == Some(address_type);
            addresses
                .with_value(address.value)
                .must(matches_family, format_args!("must be an {address_type} address"));
        }
    };
    addresses.each(|address| match address_type {
        "IPv4" => check_family(address, formats::ip),
        "IPv6" => check_family(address, ip::canonical_ip_problems),
        "FQDN" => {
            address.required().then(validate_fqdn);
        }
        _ => {}
    });
    validate_hostname_and_node_name(endpoint);
    for (path, format) in [
        ("hints.forZones", label_value as Format),
        ("hints.forNodes", dns_subdomain),
    ] {
        check_max_items(endpoint.at(path), 8)
            .each(|hint| {
                hint.at("name").or_empty().is(format);
            })
            .unique_by_including_empty("name");
    }
}

fn validate_fqdn(name: Field) {
    let text = name.text().strip_suffix('.').unwrap_or(name.text());
    let mut problems = dns_subdomain(text)
        .into_iter()
        .chain(formats::problem_unless(
            text.contains('.'),
            "should be a domain with at least two segments separated by dots",
        ))
        .chain(text.split('.').flat_map(dns_label));
    if let Some(problem) = problems.next() {
        name.with_value(&json!(text)).invalid(problem);
    }
}

fn warn_slice(slice: Field) {
    if slice.text_at("addressType") == "FQDN" && !slice.is_update() {
        slice.warn("spec.addressType: FQDN endpoints are deprecated");
    }
    slice.at("endpoints").each(|endpoint| {
        endpoint.at("addresses").each(ip::warn_ip);
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::rejections;

    #[test]
    fn new_addresses_must_match_the_address_type() {
        for (kind, address, rejected) in [
            ("IPv4", "010.0.0.1", ""),
            ("IPv4", "fd00::1", "Invalid endpoints[0].addresses"),
            ("IPv4", "127.0.0.1", "Invalid endpoints[0].addresses[0]"),
            ("IPv6", "FD00::1", "Invalid endpoints[0].addresses[0]"),
            ("FQDN", "a.example.", ""),
            ("FQDN", "a", "Invalid endpoints[0].addresses[0]"),
        ] {
            let slice = json!({"addressType": kind, "endpoints": [{"addresses": [address]}]});
            assert_eq!(rejections(validate_slice, &slice, None), rejected, "{slice}");
            assert_eq!(rejections(validate_slice, &slice, Some(&slice)), "");
        }
    }
}

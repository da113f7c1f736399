//! IP addresses and CIDRs: strict formats, and warnings about non-canonical forms.

use std::net::IpAddr;

use ipnet::IpNet;
use machinery::field::quote;

use crate::Field;
use crate::formats::{self, parse_cidr, parse_ip, problem_unless};

pub(crate) const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];

/// Parses a CIDR, and clears the bits beyond its prefix.
pub(crate) fn parse_network(text: &str) -> Option<IpNet> {
    parse_cidr(text).map(|(address, prefix)| IpNet::new_assert(address, prefix).trunc())
}

/// Whether `inner` is a strict subset of `outer`.
pub(crate) fn strictly_contains(outer: IpNet, inner: IpNet) -> bool {
    outer != inner && outer.contains(&inner)
}

/// Returns an address's IP family: `IPv4` or `IPv6`.
pub(crate) fn ip_family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

/// Validates an IP address in canonical form.
pub(crate) fn canonical_ip_problems(text: &str) -> Vec<String> {
    match (parse_ip(text), text.parse::<IpAddr>()) {
        (None, _) => formats::ip(text),
        (Some(_), Err(_)) => vec!["must not have leading 0s".to_owned()],
        (Some(normalized), Ok(parsed)) if normalized == parsed => {
            canonical_form_problems(text, &normalized.to_string())
        }
        (Some(_), Ok(_)) => vec!["must not be an IPv4-mapped IPv6 address".to_owned()],
    }
}

/// Validates a CIDR in canonical form.
pub(crate) fn canonical_cidr_problems(text: &str) -> Vec<String> {
    let Some((address, prefix)) = parse_cidr(text) else {
        return formats::cidr(text);
    };
    let network = IpNet::new_assert(address, prefix).trunc();
    let problem = if has_leading_zeros(text, prefix) {
        "must not have leading 0s in IP or prefix length"
    } else if address != address.to_canonical() {
        "must not have an IPv4-mapped IPv6 address"
    } else if address != network.addr() {
        "must not have bits set beyond the prefix length"
    } else {
        return canonical_form_problems(text, &network.to_string());
    };
    vec![problem.to_owned()]
}

fn has_leading_zeros(cidr: &str, prefix: u8) -> bool {
    let address = cidr.strip_suffix(&format!("/{prefix}"));
    address.is_none_or(|address| address.parse::<IpAddr>().is_err())
}

fn canonical_form_problems(text: &str, canonical: &str) -> Vec<String> {
    problem_unless(
        text == canonical,
        &format!("must be in canonical form (\"{canonical}\")"),
    )
}

/// Checks that an IP address is routable beyond its own host and link.
pub(crate) fn routable_ip_problems(text: &str) -> Vec<String> {
    let Some(address) = parse_ip(text) else {
        return formats::ip(text);
    };
    let (link_local, link_multicast) = match address {
        IpAddr::V4(address) => (
            address.is_link_local(),
            address.octets().starts_with(&[224, 0, 0]),
        ),
        IpAddr::V6(address) => (
            address.is_unicast_link_local(),
            address.segments()[0] & 0xff0f == 0xff02,
        ),
    };
    if address.is_unspecified() {
        return vec![format!("may not be unspecified ({text})")];
    }
    let ranges = [
        (address.is_loopback(), "loopback range (127.0.0.0/8, ::1/128)"),
        (link_local, "link-local range (169.254.0.0/16, fe80::/10)"),
        (
            link_multicast,
            "link-local multicast range (224.0.0.0/24, ff02::/10)",
        ),
    ];
    let within = ranges.into_iter().filter(|(is_within, _)| *is_within);
    within
        .map(|(_, range)| format!("may not be in the {range}"))
        .collect()
}

/// Checks that a string is not an IP address.
pub(crate) fn not_an_ip_problems(text: &str) -> Vec<String> {
    problem_unless(parse_ip(text).is_none(), "must be a DNS name, not an IP address")
}

/// Validates the load balancer ingress points of a Service or Ingress.
pub(crate) fn validate_load_balancer_ingress(ingress: Field) {
    ingress.at("ip").optional().is(formats::ip);
    ingress
        .at("hostname")
        .optional()
        .is(formats::dns_subdomain)
        .is(not_an_ip_problems);
}

/// Warns about non-canonical IP addresses in the status of a Service or an Ingress.
pub(crate) fn warn_load_balancer(object: Field) {
    object
        .at("status.loadBalancer.ingress")
        .each(|ingress| warn_ip(ingress.with_value(&ingress.value["ip"])));
}

const FUTURE_REJECTION_NOTE: &str = "will be considered invalid in a future Kubernetes release";
const CANONICAL_FORMAT_NOTE: &str = "should be in RFC 5952 canonical format";

/// Warns about a non-canonical IP address.
pub(crate) fn warn_ip(field: Field) {
    let Some(address) = parse_ip(field.text()).filter(|address| address.to_string() != field.text()) else {
        return;
    };
    let quoted = quote(field.text());
    field.warn(match address {
        IpAddr::V4(_) => {
            format!("non-standard IP address {quoted} {FUTURE_REJECTION_NOTE}: use \"{address}\"")
        }
        IpAddr::V6(_) => format!("IPv6 address {quoted} {CANONICAL_FORMAT_NOTE} (\"{address}\")"),
    });
}

/// Warns about a non-canonical CIDR.
pub(crate) fn warn_cidr(field: Field) {
    let Some((address, prefix)) = parse_cidr(field.text()) else {
        return;
    };
    let (network, quoted) = (IpNet::new_assert(address, prefix).trunc(), quote(field.text()));
    if address != network.addr() {
        let bits = if address.is_ipv4() { 32 } else { 128 };
        field.warn(format_args!(
            "CIDR value {quoted} is ambiguous in this context (should be \"{network}\" or \"{address}/{bits}\"?)"
        ));
    }
    if has_leading_zeros(field.text(), prefix) {
        field.warn(format_args!(
            "non-standard CIDR value {quoted} {FUTURE_REJECTION_NOTE}: use \"{network}\""
        ));
    } else if address == network.addr() && network.to_string() != field.text() {
        field.warn(format_args!(
            "IPv6 CIDR value {quoted} {CANONICAL_FORMAT_NOTE} (\"{network}\")"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_each_non_canonical_form() {
        let table: &[(formats::Format, &str, &str)] = &[
            (canonical_ip_problems, "fd00::1", ""),
            (canonical_ip_problems, "FD00:0::1", "canonical form (\"fd00::1\")"),
            (canonical_ip_problems, "010.0.0.1", "leading 0s"),
            (canonical_ip_problems, "::ffff:1.2.3.4", "IPv4-mapped"),
            (canonical_cidr_problems, "0.0.0.0/0", ""),
            (canonical_cidr_problems, "fd00::1/128", ""),
            (canonical_cidr_problems, "10.0.0.0/08", "leading 0s"),
            (canonical_cidr_problems, "10.0.0.1/8", "beyond the prefix"),
            (routable_ip_problems, "224.0.1.1", ""),
            (routable_ip_problems, "::ffff:127.0.0.1", "loopback"),
            (routable_ip_problems, "169.254.169.254", "link-local range"),
            (routable_ip_problems, "ff02::1", "link-local multicast"),
            (routable_ip_problems, "::", "unspecified"),
        ];
        for (format, text, problem) in table {
            let message = format(text).concat();
            assert!(
                message.contains(problem) && message.is_empty() == problem.is_empty(),
                "{text}: {message}"
            );
        }
    }

    #[test]
    fn a_cidr_contains_only_smaller_cidrs_of_the_same_ip_family() {
        let strictly_contains =
            |outer, inner| strictly_contains(parse_network(outer).unwrap(), parse_network(inner).unwrap());
        assert!(strictly_contains("10.0.0.1/8", "10.9.0.0/16"));
        assert!(!strictly_contains("10.0.0.0/8", "10.0.0.0/8"));
        assert!(!strictly_contains("10.0.0.0/8", "11.0.0.0/16"));
        assert!(!strictly_contains("::/0", "10.0.0.0/8"));
    }
}

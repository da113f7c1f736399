//! String formats for [`Field::is`](super::Field::is).

use std::net::{IpAddr, Ipv4Addr};

pub use machinery::names::{
    c_identifier_problems as c_identifier, config_key_problems as config_key,
    dns1035_label_problems as dns1035_label, dns1123_label_problems as dns_label,
    dns1123_subdomain_problems as dns_subdomain, env_name_problems as env_name,
    label_value_problems as label_value, path_segment_problems as path_segment,
    port_name_problems as port_name, qualified_name_problems as qualified_name,
    wildcard_subdomain_problems as wildcard_subdomain,
};

/// Returns the reasons why a string does not match a format.
pub type Format = fn(&str) -> Vec<String>;

/// Returns `problem` unless the condition holds.
pub fn problem_unless(is_valid: bool, problem: &str) -> Vec<String> {
    if is_valid {
        Vec::new()
    } else {
        vec![problem.to_owned()]
    }
}

/// Validates an annotation key: a case-insensitive qualified name.
pub fn annotation_key(text: &str) -> Vec<String> {
    qualified_name(&text.to_lowercase())
}

/// Validates a domain-prefixed path, such as `acme.io/foo`.
pub fn domain_prefixed_path(text: &str) -> Vec<String> {
    let Some((domain, path)) = text
        .split_once('/')
        .filter(|(domain, path)| !domain.is_empty() && !path.is_empty())
    else {
        return vec!["must be a domain-prefixed path (such as \"acme.io/foo\")".to_owned()];
    };
    let is_path = path
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte));
    [
        dns_subdomain(domain),
        problem_unless(
            is_path,
            "Invalid path (regex used for validation is '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+')",
        ),
    ]
    .concat()
}

/// Validates an IP address, as [`parse_ip`] reads it.
pub fn ip(text: &str) -> Vec<String> {
    problem_unless(
        parse_ip(text).is_some(),
        "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
    )
}

/// Validates a CIDR, as [`parse_cidr`] reads it.
pub fn cidr(text: &str) -> Vec<String> {
    problem_unless(
        parse_cidr(text).is_some(),
        "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)",
    )
}

/// Validates a percentage: digits and a percent sign.
pub fn percent(text: &str) -> Vec<String> {
    problem_unless(
        parse_percentage(text).is_some(),
        "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', regex used \
         for validation is '[0-9]+%')",
    )
}

/// Parses a percentage such as `25%`.
pub fn parse_percentage(text: &str) -> Option<u64> {
    parse_decimal(text.strip_suffix('%')?)
}

/// Reads an address as Kubernetes' older fields do: leading zeros are decimal, and `::ffff:1.2.3.4` is IPv4.
pub fn parse_ip(text: &str) -> Option<IpAddr> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Some(address.to_canonical());
    }
    let mut parts = text.split('.');
    let mut octet = || u8::try_from(parse_decimal(parts.next()?)?).ok();
    let address = Ipv4Addr::new(octet()?, octet()?, octet()?, octet()?);
    parts.next().is_none().then_some(address.into())
}

/// Parses a CIDR into its address and prefix length. Host bits may be set.
pub fn parse_cidr(text: &str) -> Option<(IpAddr, u8)> {
    let (address_text, length) = text.split_once('/')?;
    let address = address_text.parse().ok().or_else(|| parse_ip(address_text))?;
    let length = u8::try_from(parse_decimal(length)?).ok()?;
    (length <= if address.is_ipv4() { 32 } else { 128 }).then_some((address, length))
}

fn parse_decimal(digits: &str) -> Option<u64> {
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().unwrap_or(u64::MAX))
}

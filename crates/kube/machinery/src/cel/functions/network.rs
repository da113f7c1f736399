//! CEL functions for URLs, IP addresses, CIDRs and named formats.

use std::net::IpAddr;
use std::rc::Rc;

use super::super::meter::Meter;
use super::super::text::{Url, cidr_contains, clear_host_bits, parse_address, parse_cidr};
use super::super::value::Val;
use super::{CallResult, call, fail};
use crate::names;

/// Implements the `format` library: looks up named formats and validates strings against them.
pub(super) fn call_format_function<'a>(name: &str, values: &[Val<'a>]) -> CallResult<'a> {
    let result = match (name, values) {
        ("format.named", [Val::Text(name)]) => {
            match FORMATS.into_iter().find(|format_name| *format_name == &**name) {
                Some(format_name) => Val::optional_of(Val::Format(format_name)),
                None => Val::Optional(None),
            }
        }
        ("validate", [Val::Format(format), Val::Text(text)]) => {
            let problems: Vec<_> = format_problems(format, text).into_iter().map(Val::text).collect();
            Val::optional((!problems.is_empty()).then(|| Val::list(problems)))
        }
        (name, []) => match name
            .strip_prefix("format.")
            .and_then(|name| FORMATS.into_iter().find(|format_name| *format_name == name))
        {
            Some(format_name) => Val::Format(format_name),
            None => return Ok(None),
        },
        _ => return Ok(None),
    };
    Ok(Some(result))
}

/// The named formats.
const FORMATS: [&str; 13] = [
    "byte",
    "date",
    "datetime",
    "dns1035Label",
    "dns1035LabelPrefix",
    "dns1123Label",
    "dns1123LabelPrefix",
    "dns1123Subdomain",
    "dns1123SubdomainPrefix",
    "labelValue",
    "qualifiedName",
    "uri",
    "uuid",
];

fn format_problems(format: &str, text: &str) -> Vec<String> {
    if let Some(base_format) = format.strip_suffix("Prefix") {
        return format_problems(base_format, &names::mask_trailing_dash(text));
    }
    match format {
        "dns1123Label" => names::dns1123_label_problems(text),
        "dns1123Subdomain" => names::dns1123_subdomain_problems(text),
        "dns1035Label" => names::dns1035_label_problems(text),
        "labelValue" => names::label_value_problems(text),
        "qualifiedName" => names::qualified_name_problems(text),
        _ if crate::schema::has_format(format, text) => Vec::new(),
        "uuid" => vec!["does not match the UUID format".to_owned()],
        "byte" => vec!["invalid base64".to_owned()],
        _ => vec![format!("invalid {format}")],
    }
}

pub(super) fn call_network_function<'a>(
    name: &str,
    values: &[Val<'a>],
    meter: &mut Meter<'_>,
) -> CallResult<'a> {
    let first_argument = || values.first().map(Val::summarize).unwrap_or_default();
    let result = match (name, values) {
        ("isURL", [Val::Text(text)]) => Val::Bool(Url::parse(text).is_some()),
        ("url", [Val::Text(text)]) => match Url::parse(text) {
            Some(url) => Val::Url(Rc::new(url)),
            None => {
                return fail(format!(
                    "URL parse error during conversion from string: '{}'",
                    first_argument()
                ));
            }
        },
        ("getQuery", [Val::Url(url)]) => {
            meter.charge_steps(url.query_pairs().count().saturating_mul(4))?;
            let entry = |(key, values): (String, Vec<String>)| {
                let values = values.into_iter().map(Val::text).collect();
                (Val::text(key), Val::list(values))
            };
            Val::Map(Rc::new(url.query().into_iter().map(entry).collect()))
        }
        (_, [Val::Url(url)]) => match name {
            "getScheme" => Val::text(url.scheme.as_str()),
            "getHost" => Val::text(url.host.as_str()),
            "getHostname" => Val::text(url.hostname()),
            "getPort" => Val::text(url.port()),
            "getEscapedPath" => Val::text(url.path.as_str()),
            _ => return Ok(None),
        },
        ("isIP", [Val::Text(text)]) => Val::Bool(parse_address(text).is_some()),
        ("isCIDR", [Val::Text(text)]) => Val::Bool(parse_cidr(text).is_some()),
        ("ip", [Val::Text(text)]) => match parse_address(text) {
            Some(address) => Val::Ip(address),
            None => {
                return fail(format!(
                    "IP Address '{}' parse error during conversion from string",
                    first_argument()
                ));
            }
        },
        ("cidr", [Val::Text(text)]) => match parse_cidr(text) {
            Some((address, bits)) => Val::Cidr(address, bits),
            None => {
                return fail(format!(
                    "network address parse error during conversion from string: '{}'",
                    first_argument()
                ));
            }
        },
        ("ip.isCanonical", [Val::Text(text)]) => match parse_address(text) {
            Some(address) => Val::Bool(address.to_string() == **text),
            None => {
                return fail(format!(
                    "IP Address '{}' parse error during conversion from string",
                    first_argument()
                ));
            }
        },
        (_, [Val::Ip(address)]) => match address_method(name, *address) {
            Some(result) => result,
            None => return Ok(None),
        },
        ("ip", [Val::Cidr(address, _)]) => Val::Ip(*address),
        ("masked", [Val::Cidr(address, bits)]) => Val::Cidr(clear_host_bits(*address, *bits), *bits),
        ("prefixLength", [Val::Cidr(_, bits)]) => Val::Int((*bits).into()),
        ("containsIP", [Val::Cidr(net, bits), Val::Ip(address)]) => {
            Val::Bool(cidr_contains((*net, *bits), *address))
        }
        ("containsCIDR", [Val::Cidr(net, bits), Val::Cidr(address, other_bits)]) => {
            Val::Bool(other_bits >= bits && cidr_contains((*net, *bits), *address))
        }
        ("containsIP" | "containsCIDR", [net @ Val::Cidr(_, _), text @ Val::Text(_)]) => {
            let other = call(
                if name == "containsIP" { "ip" } else { "cidr" },
                std::slice::from_ref(text),
                meter,
            )?;
            return call_network_function(name, &[net.clone(), other], meter);
        }
        _ => return Ok(None),
    };
    Ok(Some(result))
}

fn family_of(address: IpAddr) -> i64 {
    if address.is_ipv4() { 4 } else { 6 }
}

fn address_method<'a>(name: &str, address: IpAddr) -> Option<Val<'a>> {
    let link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.segments()[0] & 0xffc0 == 0xfe80,
    };
    let link_local_multicast = match address {
        IpAddr::V4(address) => matches!(address.octets(), [224, 0, 0, _]),
        IpAddr::V6(address) => address.segments()[0] & 0xff0f == 0xff02,
    };
    let broadcast = match address {
        IpAddr::V4(address) => address.is_broadcast(),
        IpAddr::V6(_) => false,
    };
    Some(Val::Bool(match name {
        "ip" => return Some(Val::Ip(address)),
        "family" => return Some(Val::Int(family_of(address))),
        "isUnspecified" => address.is_unspecified(),
        "isLoopback" => address.is_loopback(),
        "isLinkLocalMulticast" => link_local_multicast,
        "isLinkLocalUnicast" => link_local,
        "isGlobalUnicast" => {
            !(address.is_unspecified()
                || address.is_loopback()
                || address.is_multicast()
                || link_local
                || broadcast)
        }
        _ => return None,
    }))
}

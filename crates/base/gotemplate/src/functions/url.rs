//! `urlParse` and `urlJoin`, modeled on Go's `net/url`, which normalizes nothing.

use super::{Call, FunctionSpec, string};
use crate::runtime::Result;
use crate::text;
use crate::value::{ElementType, Value};

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `d` dict, `s` string.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[("urlParse", "s", parse), ("urlJoin", "d", join)];

/// The characters that stay unescaped in each part, besides letters, digits and `-_.~`.
const HOST_SAFE_CHARS: &str = "!$&'()*+,;=:[]<>\"";
const USER_SAFE_CHARS: &str = "$&+,;=";
const PATH_SAFE_CHARS: &str = "$&+,/:;=@";
const FRAGMENT_SAFE_CHARS: &str = "$&+,/:;=?@!()*";

fn is_unescaped(byte: u8, allowed: &str) -> bool {
    byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) || allowed.as_bytes().contains(&byte)
}

pub(super) fn escape(bytes: &[u8], allowed: &str) -> String {
    let mut out = String::new();
    for &byte in bytes {
        if is_unescaped(byte, allowed) {
            out.push(byte.into());
        } else {
            out += &format!("%{byte:02X}");
        }
    }
    out
}

fn unescape(text: &str) -> Result<Vec<u8>> {
    let mut parts = text.split('%');
    let mut out = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let digits = part.get(..2).filter(|digits| !digits.starts_with('+'));
        let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        out.push(byte.ok_or("invalid URL: a % must be followed by two hex digits")?);
        out.extend(part[2..].bytes());
    }
    Ok(out)
}

/// Validates `user` or `user:password`, and escapes it again.
fn parse_userinfo(text: &str) -> Result<String> {
    if !text.bytes().all(|byte| is_unescaped(byte, ":!$&'()*+,;=%@")) {
        return Err("invalid URL: a character is not allowed in the user information".into());
    }
    let parts = text
        .splitn(2, ':')
        .map(|part| Ok(escape(&unescape(part)?, USER_SAFE_CHARS)));
    Ok(parts.collect::<Result<Vec<_>>>()?.join(":"))
}

/// The host with its port, and the host alone.
fn parse_host(text: &str, scheme: &str) -> Result<(Vec<u8>, Vec<u8>)> {
    let (name, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let (name, port) = rest.rsplit_once(']').ok_or("invalid URL: the host lacks a ]")?;
            let address = name.split_once("%25").map_or(name, |(address, _)| address);
            address
                .parse::<std::net::Ipv6Addr>()
                .map_err(|_| "invalid URL: the host is not an IPv6 address")?;
            (name, port)
        }
        None if text.contains('[') => return Err("invalid URL: a [ must come first in the host".into()),
        None if matches!(scheme, "http" | "https") => text.split_at(text.find(':').unwrap_or(text.len())),
        None => text.split_at(text.rfind(':').unwrap_or(text.len())),
    };
    let is_number = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit());
    if !port.is_empty() && !port.strip_prefix(':').is_some_and(is_number) {
        return Err("invalid URL: the port is not a number".into());
    }
    let escapes_ascii = |part: &str| part.starts_with(|c| c < '8') && !part.starts_with("25");
    let is_allowed = |byte: u8| !byte.is_ascii() || byte == b'%' || is_unescaped(byte, HOST_SAFE_CHARS);
    if !name.bytes().all(is_allowed) || name.split('%').skip(1).any(escapes_ascii) {
        return Err("invalid URL: a character is not allowed in the host".into());
    }
    Ok((unescape(text)?, unescape(name)?))
}

fn split_scheme(text: &str) -> Result<(String, &str)> {
    let is_scheme = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
    };
    match text.split_once(':') {
        Some((scheme, rest)) if is_scheme(scheme) => Ok((scheme.to_ascii_lowercase(), rest)),
        Some((first, _)) if !first.contains('/') => {
            Err("invalid URL: the scheme is missing or malformed".into())
        }
        _ => Ok((String::new(), text)),
    }
}

fn parse(call: &Call<'_>) -> Result<Value> {
    let text = call.text_arg(0);
    let (rest, fragment) = text.split_once('#').unwrap_or((&text, ""));
    if rest.contains(|c: char| c.is_ascii_control()) {
        return Err("invalid URL: it has a control character".into());
    }
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (scheme, mut path) = split_scheme(rest)?;
    let (mut opaque, mut authority) = ("", "");
    if !scheme.is_empty() && !path.starts_with('/') {
        (opaque, path) = (path, "");
    } else if let Some(rest) = path
        .strip_prefix("//")
        .filter(|rest| !scheme.is_empty() || !rest.starts_with('/'))
    {
        (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    }
    let (user, address) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (host, hostname) = parse_host(address, &scheme)?;
    let parts = [
        ("scheme", Value::string(scheme)),
        ("userinfo", Value::string(parse_userinfo(user)?)),
        ("host", Value::string(host)),
        ("hostname", Value::string(hostname)),
        ("path", Value::string(unescape(path)?)),
        ("query", Value::string(query)),
        ("opaque", Value::string(opaque)),
        ("fragment", Value::string(unescape(fragment)?)),
    ];
    call.runtime.new_dict(
        ElementType::Any,
        parts.map(|(key, value)| (key.as_bytes().into(), value)),
    )
}

fn join(call: &Call<'_>) -> Result<Value> {
    let part = |key: &str| match call.dict_arg(0).get(key.as_bytes()) {
        None => Ok([].into()),
        Some(Value::String(text)) => call.runtime.charge_scan(text.len()).map(|()| text),
        Some(other) => Err(format!("{key} must be a string, got {}", other.describe_type()).into()),
    };
    let wrap_if_set = |before: &str, text: &str, after: &str| match text {
        "" => String::new(),
        _ => format!("{before}{text}{after}"),
    };
    let mut out = wrap_if_set("", &text::to_string_lossy(&part("scheme")?), ":");
    let authority = wrap_if_set(
        "",
        &parse_userinfo(&text::to_string_lossy(&part("userinfo")?))?,
        "@",
    ) + &escape(&part("host")?, HOST_SAFE_CHARS);
    let (path, opaque) = (part("path")?, part("opaque")?);
    let path = if *path == *b"*" {
        "*".into()
    } else {
        escape(&path, PATH_SAFE_CHARS)
    };
    if opaque.is_empty() {
        if !authority.is_empty() || (!out.is_empty() && !path.is_empty()) {
            out = format!("{out}//{authority}");
        }
        if !part("host")?.is_empty() && !path.is_empty() && !path.starts_with('/') {
            out.push('/');
        }
        // A colon in the first segment would read as a scheme.
        if out.is_empty() && path.split('/').next().is_some_and(|first| first.contains(':')) {
            out.push_str("./");
        }
        out += &path;
    }
    out += &text::to_string_lossy(&opaque);
    out += &wrap_if_set("?", &text::to_string_lossy(&part("query")?), "");
    string(out + &wrap_if_set("#", &escape(&part("fragment")?, FRAGMENT_SAFE_CHARS), ""))
}

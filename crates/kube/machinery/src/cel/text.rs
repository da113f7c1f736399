//! Parses URLs, semantic versions and IP addresses, and formats values for CEL.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use jiff::SignedDuration;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::schema::is_uri;

const ESCAPED_IN_PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// Formats a duration in seconds, as CEL does.
pub(super) fn duration_text(duration: SignedDuration) -> String {
    let nanos = duration.as_nanos();
    let sign = if nanos < 0 { "-" } else { "" };
    let (whole, rest) = (
        nanos.unsigned_abs() / 1_000_000_000,
        nanos.unsigned_abs() % 1_000_000_000,
    );
    let fraction = format!("{rest:09}");
    let fraction = fraction.trim_end_matches('0');
    if fraction.is_empty() {
        format!("{sign}{whole}s")
    } else {
        format!("{sign}{whole}.{fraction}s")
    }
}

/// Formats a double as CEL does: in scientific notation if the exponent is below -4 or at least 6.
pub(super) fn double_text(float: f64) -> String {
    let scientific = format!("{float:e}");
    let parts = scientific.split_once('e');
    match parts.and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?))) {
        Some((digits, exponent @ (..-4 | 6..))) => format!("{digits}e{exponent:+03}"),
        None if float.is_infinite() => format!("{float:+}").replace('i', "I"),
        Some(_) | None => float.to_string(),
    }
}

/// A parsed absolute URL or path.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Url {
    pub(super) text: String,
    pub(super) scheme: String,
    /// The host, including the port.
    pub(super) host: String,
    pub(super) path: String,
    query: String,
}

impl Url {
    pub(super) fn parse(text: &str) -> Option<Self> {
        if !is_uri(text) {
            return None;
        }
        let (scheme, rest) = if text.starts_with('/') {
            ("", text)
        } else {
            text.split_once(':')?
        };
        let rest = rest.split_once('#').map_or(rest, |(rest, _)| rest);
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (host, path) = match rest.strip_prefix("//").filter(|_| !scheme.is_empty()) {
            Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            None if rest.starts_with('/') => ("", rest),
            None => ("", ""),
        };
        let host = host.rsplit_once('@').map_or(host, |(_, host)| host);
        let url = Self {
            text: text.to_owned(),
            scheme: scheme.to_ascii_lowercase(),
            host: host.to_owned(),
            path: utf8_percent_encode(path, ESCAPED_IN_PATH).to_string(),
            query: query.to_owned(),
        };
        let port = url.port();
        (port.bytes().all(|byte| byte.is_ascii_digit())).then_some(url)
    }

    fn split_host(&self) -> (&str, &str) {
        if let Some(rest) = self.host.strip_prefix('[') {
            let (name, rest) = rest.split_once(']').unwrap_or((rest, ""));
            return (name, rest.strip_prefix(':').unwrap_or(""));
        }
        self.host.rsplit_once(':').unwrap_or((&self.host, ""))
    }

    pub(super) fn hostname(&self) -> &str {
        self.split_host().0
    }

    pub(super) fn port(&self) -> &str {
        self.split_host().1
    }

    /// Returns the undecoded pairs of the query.
    pub(super) fn query_pairs(&self) -> impl Iterator<Item = &str> {
        self.query.split('&').filter(|pair| !pair.is_empty())
    }

    /// The query's keys, each with its values.
    pub(super) fn query(&self) -> BTreeMap<String, Vec<String>> {
        let mut parameters: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for pair in self.query_pairs() {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            parameters
                .entry(percent_decode(key))
                .or_default()
                .push(percent_decode(value));
        }
        parameters
    }
}

/// Decodes a key or value of a query.
fn percent_decode(text: &str) -> String {
    percent_decode_str(&text.replace('+', " "))
        .decode_utf8_lossy()
        .into_owned()
}

#[derive(Debug)]
pub(super) struct Semver {
    pub(super) text: String,
    /// Major, minor, patch.
    pub(super) numbers: [i64; 3],
    prerelease: Vec<String>,
}

impl Semver {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (version, build) = text.split_once('+').map_or((text, None), |(a, b)| (a, Some(b)));
        let (numbers, prerelease) = version
            .split_once('-')
            .map_or((version, None), |(a, b)| (a, Some(b)));
        let is_identifier = |word: &str| {
            !word.is_empty()
                && word
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        let number = |text: &str| {
            let is_numeric = text.bytes().all(|byte| byte.is_ascii_digit());
            (is_numeric && (text == "0" || !text.starts_with('0'))).then(|| text.parse::<i64>().ok())?
        };
        let mut parts = numbers.split('.');
        let mut next = || number(parts.next()?);
        let numbers = [next()?, next()?, next()?];
        let prerelease: Vec<String> = prerelease
            .map(|prerelease| prerelease.split('.').map(str::to_owned).collect())
            .unwrap_or_default();
        let is_valid = parts.next().is_none()
            && prerelease.iter().all(|part| {
                is_identifier(part)
                    && (number(part).is_some() || part.contains(|c: char| !c.is_ascii_digit()))
            })
            && build.is_none_or(|build| build.split('.').all(is_identifier));
        is_valid.then(|| Self {
            text: text.to_owned(),
            numbers,
            prerelease,
        })
    }

    /// Normalizes a version: strips a `v` prefix and leading zeros, and adds missing minor and patch numbers.
    pub(super) fn normalize(text: &str) -> Cow<'_, str> {
        let text = text.strip_prefix('v').unwrap_or(text);
        let mut parts: Vec<Cow<'_, str>> = text.splitn(3, '.').map(Cow::Borrowed).collect();
        for part in &mut parts {
            if part.len() > 1 {
                let bare = part.trim_start_matches('0');
                let zero = if bare.starts_with(|first: char| first.is_ascii_digit()) {
                    ""
                } else {
                    "0"
                };
                *part = Cow::Owned(format!("{zero}{bare}"));
            }
        }
        let short = parts.len() < 3;
        if short && parts.last().is_some_and(|part| part.contains(['+', '-'])) {
            return Cow::Borrowed("");
        }
        while parts.len() < 3 {
            parts.push(Cow::Borrowed("0"));
        }
        Cow::Owned(parts.join("."))
    }

    /// Compares by precedence: a pre-release sorts before its release, and numeric identifiers before others.
    pub(super) fn compare_precedence(&self, other: &Self) -> Ordering {
        self.numbers.cmp(&other.numbers).then_with(|| {
            match (self.prerelease.is_empty(), other.prerelease.is_empty()) {
                (true, true) => Ordering::Equal,
                (true, false) => Ordering::Greater,
                (false, true) => Ordering::Less,
                (false, false) => {
                    let key = |word: &String| match word.parse::<u64>() {
                        Ok(number) => (0, number, String::new()),
                        Err(_) => (1, 0, word.clone()),
                    };
                    self.prerelease
                        .iter()
                        .map(key)
                        .cmp(other.prerelease.iter().map(key))
                }
            }
        })
    }
}

/// Parses an IP address, rejecting zones and IPv4-mapped IPv6 addresses.
pub(super) fn parse_address(text: &str) -> Option<IpAddr> {
    text.parse().ok().filter(|address| match address {
        IpAddr::V4(_) => true,
        IpAddr::V6(address) => address.to_ipv4_mapped().is_none(),
    })
}

/// Parses a CIDR into its address and prefix length.
pub(super) fn parse_cidr(text: &str) -> Option<(IpAddr, u8)> {
    let (address, bits) = text.split_once('/')?;
    let address = parse_address(address)?;
    let is_canonical =
        bits.bytes().all(|byte| byte.is_ascii_digit()) && (bits == "0" || !bits.starts_with('0'));
    let bits = bits.parse::<u8>().ok().filter(|_| is_canonical)?;
    IpNet::new(address, bits).is_ok().then_some((address, bits))
}

/// Clears an address's host bits.
pub(super) fn clear_host_bits(address: IpAddr, bits: u8) -> IpAddr {
    IpNet::new(address, bits).map_or(address, |net| net.network())
}

/// Returns whether a CIDR contains an address.
pub(super) fn cidr_contains((net, bits): (IpAddr, u8), address: IpAddr) -> bool {
    net.is_ipv4() == address.is_ipv4() && clear_host_bits(net, bits) == clear_host_bits(address, bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_durations() {
        for (text, want) in [
            ("1h30m", Some("5400s")),
            ("-1.5s", Some("-1.5s")),
            ("1.25ms", Some("0.00125s")),
            ("0", Some("0s")),
            ("10ns", Some("0.00000001s")),
            ("1d", None),
            ("1", None),
            ("", None),
            (".s", None),
            ("9999999h", None),
        ] {
            let parsed = crate::duration::parse(text);
            assert_eq!(parsed.map(duration_text).as_deref(), want, "{text}");
        }
    }

    #[test]
    fn orders_versions() {
        let sorted = [
            "1.0.0-alpha",
            "1.0.0-alpha.1",
            "1.0.0-alpha.beta",
            "1.0.0-rc.2",
            "1.0.0-rc.10",
            "1.0.0+b",
            "1.0.1",
        ];
        for pair in sorted.windows(2) {
            let [left, right] = pair else {
                unreachable!("pairs")
            };
            let (left, right) = (Semver::parse(left).unwrap(), Semver::parse(right).unwrap());
            assert_eq!(
                left.compare_precedence(&right),
                Ordering::Less,
                "{} {}",
                left.text,
                right.text
            );
        }
        for bad in ["1.0", "01.0.0", "1.0.0-", "v1.0.0", "1.0.0.0", "1.0.0+"] {
            assert!(Semver::parse(bad).is_none(), "{bad}");
        }
    }
}

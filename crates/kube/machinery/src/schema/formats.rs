//! The string `format`s that Kubernetes validates. Others are ignored.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::OnceLock;

use super::Pattern;

/// The format of byte strings in built-in kinds. Unlike a CRD's `byte`, it allows empty values, as Secrets do.
pub(crate) const BYTES_OR_EMPTY: &str = "bytes or none";

/// Returns whether a string matches a format. Unknown formats match everything.
pub(crate) fn is_valid(format: &str, text: &str) -> bool {
    check(format, text).unwrap_or(true)
}

/// Whether strings of a format are checked.
pub fn is_known_format(format: &str) -> bool {
    check(format, "").is_some()
}

fn check(format: &str, text: &str) -> Option<bool> {
    Some(match format.replace('-', "").as_str() {
        "uri" => is_uri(text),
        "email" => is_email(text),
        "hostname" => is_hostname(text),
        "ipv4" => text.parse::<Ipv4Addr>().is_ok(),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "cidr" => is_cidr(text),
        "mac" => is_mac(text),
        "uuid" => is_uuid(text, None),
        "uuid3" => is_uuid(text, Some(b'3')),
        "uuid4" => is_uuid(text, Some(b'4')),
        "uuid5" => is_uuid(text, Some(b'5')),
        "byte" => !text.is_empty() && is_base64(text),
        BYTES_OR_EMPTY => is_base64(text),
        "date" => text.len() == 10 && text.parse::<jiff::civil::Date>().is_ok(),
        "datetime" => is_datetime(text),
        "duration" => parse_duration(text).is_some(),
        "hexcolor" => {
            let digits = text.strip_prefix('#').unwrap_or(text);
            matches!(digits.len(), 3 | 6) && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
        }
        "rgbcolor" => is_rgb(text),
        "ssn" => is_ssn(text),
        "isbn" => is_isbn10(text) || is_isbn13(text),
        "isbn10" => is_isbn10(text),
        "isbn13" => is_isbn13(text),
        "creditcard" => passes_luhn(text),
        "bsonobjectid" => text.len() == 24 && text.bytes().all(|byte| byte.is_ascii_hexdigit()),
        // Kubernetes 1.34 does not check its two name formats yet.
        "password" | "k8sshortname" | "k8slongname" => true,
        _ => return None,
    })
}

/// Standard base64 with padding.
fn is_base64(text: &str) -> bool {
    let digits = text.trim_end_matches('=');
    text.len().is_multiple_of(4)
        && text.len() - digits.len() <= 2
        && digits
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/'))
}

/// Checks that a string is an absolute URI or path.
pub(crate) fn is_uri(text: &str) -> bool {
    let before_query = text.split('?').next().unwrap_or_default();
    let host = before_query
        .split_once("://")
        .and_then(|(_, rest)| rest.split('/').next());
    if text.contains(char::is_control)
        || host.is_some_and(|host| host.contains(' '))
        || !is_percent_encoded(before_query)
    {
        return false;
    }
    if text.starts_with('/') {
        return true;
    }
    text.split_once(':').is_some_and(|(scheme, _)| {
        scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.'))
    })
}

fn is_percent_encoded(text: &str) -> bool {
    text.split('%').skip(1).all(|rest| {
        let bytes = rest.as_bytes();
        bytes.len() >= 2 && bytes[0].is_ascii_hexdigit() && bytes[1].is_ascii_hexdigit()
    })
}

fn is_email(text: &str) -> bool {
    let address = match (text.rfind('<'), text.strip_suffix('>')) {
        (Some(start), Some(inner)) => &inner[start + 1..],
        (_, _) => text,
    };
    address.rsplit_once('@').is_some_and(|(user, host)| {
        !user.is_empty()
            && !host.is_empty()
            && !address
                .contains(|c: char| c.is_whitespace() || c.is_control() || matches!(c, '<' | '>' | ','))
            && !user.contains('@')
            && !host.starts_with('.')
            && !host.ends_with('.')
            && !host.contains("..")
    })
}

fn is_hostname(text: &str) -> bool {
    static COMPILED: OnceLock<Option<Pattern>> = OnceLock::new();
    const PATTERN: &str = r"^([a-zA-Z0-9\p{S}\p{L}]((-?[a-zA-Z0-9\p{S}\p{L}]{0,62})?)|([a-zA-Z0-9\p{S}\p{L}](([a-zA-Z0-9-\p{S}\p{L}]{0,61}[a-zA-Z0-9\p{S}\p{L}])?)(\.)){1,}([a-zA-Z\p{L}]){2,63})$";
    let pattern = COMPILED.get_or_init(|| Pattern::new(PATTERN).ok());
    text.len() <= 255
        && text.split('.').all(|label| label.len() <= 63)
        && pattern.as_ref().is_some_and(|pattern| pattern.is_match(text))
}

fn is_cidr(text: &str) -> bool {
    text.split_once('/').is_some_and(|(address, bits)| {
        let max_prefix = match address.parse::<IpAddr>() {
            Ok(IpAddr::V4(_)) => 32,
            Ok(IpAddr::V6(_)) => 128,
            Err(_) => return false,
        };
        bits.bytes().all(|byte| byte.is_ascii_digit())
            && bits.parse::<u8>().is_ok_and(|bits| bits <= max_prefix)
    })
}

fn is_mac(text: &str) -> bool {
    let (separator, width) = match text.as_bytes().get(2) {
        Some(b':') => (':', 2),
        Some(b'-') => ('-', 2),
        _ => ('.', 4),
    };
    let parts: Vec<&str> = text.split(separator).collect();
    matches!(parts.len() * width / 2, 6 | 8 | 20)
        && parts
            .iter()
            .all(|part| part.len() == width && part.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

fn is_uuid(text: &str, version: Option<u8>) -> bool {
    // Dashes are optional, but only allowed at their standard positions.
    let mut digits = Vec::with_capacity(32);
    let mut bytes = text.bytes().peekable();
    for length in [8, 4, 4, 4, 12] {
        if !digits.is_empty() && bytes.peek() == Some(&b'-') {
            bytes.next();
        }
        for _ in 0..length {
            match bytes.next() {
                Some(byte) if byte.is_ascii_hexdigit() => digits.push(byte),
                Some(_) | None => return false,
            }
        }
    }
    let has_rfc_variant = || matches!(digits[16].to_ascii_lowercase(), b'8' | b'9' | b'a' | b'b');
    bytes.next().is_none()
        && match version {
            None => true,
            Some(b'3') => digits[12] == b'3',
            Some(version) => digits[12] == version && has_rfc_variant(),
        }
}

fn is_datetime(text: &str) -> bool {
    let upper = text.to_ascii_uppercase();
    upper.contains('T') && !upper.contains('[') && upper.parse::<jiff::Timestamp>().is_ok()
}

/// Parses a Go duration (`1h30m`) or one in words (`2 days 3 hours`), ignoring unknown words.
pub(crate) fn parse_duration(text: &str) -> Option<jiff::SignedDuration> {
    const SECOND: i64 = 1_000_000_000;
    /// Each unit's abbreviations, word prefix and length in nanoseconds.
    const UNITS: [(&[&str], &str, i64); 8] = [
        (&["ns"], "nano", 1),
        (&["us", "µs"], "micro", 1_000),
        (&["ms"], "milli", 1_000_000),
        (&["s"], "sec", SECOND),
        (&["m"], "min", 60 * SECOND),
        (&["h", "hr"], "hour", 3_600 * SECOND),
        (&["d"], "day", 86_400 * SECOND),
        (&["w", "wk"], "week", 604_800 * SECOND),
    ];
    let is_digit = |c: char| c.is_ascii_digit();
    crate::duration::parse(text).or_else(|| {
        let counts = text.split(|c| !is_digit(c)).filter(|count| !count.is_empty());
        let between = text.split(is_digit).skip(1).filter(|words| !words.is_empty());
        let parts = counts.zip(between).filter_map(|(count, words)| {
            let word = words
                .trim_start()
                .split(|c: char| !c.is_alphabetic())
                .next()?
                .to_lowercase();
            let (_, _, unit) = UNITS
                .iter()
                .find(|(short, long, _)| short.contains(&&*word) || word.starts_with(long))?;
            Some(count.parse::<i64>().ok()?.saturating_mul(*unit))
        });
        parts
            .reduce(i64::saturating_add)
            .map(jiff::SignedDuration::from_nanos)
    })
}

fn is_rgb(text: &str) -> bool {
    let inner = text.strip_prefix("rgb(").and_then(|text| text.strip_suffix(')'));
    inner.is_some_and(|inner| {
        let parts: Vec<&str> = inner.split(',').map(str::trim).collect();
        parts.len() == 3 && parts.iter().all(|part| part.parse::<u8>().is_ok())
    })
}

fn is_ssn(text: &str) -> bool {
    let digits: String = text.chars().filter(|c| !matches!(c, '-' | ' ')).collect();
    digits.len() == 9 && digits.bytes().all(|byte| byte.is_ascii_digit()) && matches!(text.len(), 9..=11)
}

fn is_isbn10(text: &str) -> bool {
    let digits: Vec<u32> = text
        .chars()
        .filter(|c| !matches!(c, '-' | ' '))
        .enumerate()
        .filter_map(|(at, c)| {
            if at == 9 && matches!(c, 'X' | 'x') {
                Some(10)
            } else {
                c.to_digit(10)
            }
        })
        .collect();
    let sum: u32 = (1..=10).zip(&digits).map(|(weight, digit)| weight * digit).sum();
    digits.len() == 10 && sum.is_multiple_of(11)
}

fn is_isbn13(text: &str) -> bool {
    let digits: Vec<u32> = text.chars().filter_map(|c| c.to_digit(10)).collect();
    let sum: u32 = digits
        .iter()
        .enumerate()
        .map(|(at, digit)| if at % 2 == 0 { *digit } else { 3 * digit })
        .sum();
    digits.len() == 13 && sum.is_multiple_of(10)
}

fn passes_luhn(text: &str) -> bool {
    let digits: Vec<u32> = text.chars().filter_map(|c| c.to_digit(10)).collect();
    let sum: u32 = digits
        .iter()
        .rev()
        .enumerate()
        .map(|(at, &digit)| match (at % 2, digit * 2) {
            (0, _) => digit,
            (_, double) if double > 9 => double - 9,
            (_, double) => double,
        })
        .sum();
    (13..=16).contains(&digits.len()) && sum.is_multiple_of(10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_number_is_not_an_isbn() {
        assert!(!is_valid("isbn10", &"9".repeat(40_000)));
    }

    #[test]
    fn validates_each_format() {
        for (format, good, bad) in [
            ("ipv4", "10.0.0.1", "10.0.0.256"),
            ("ipv6", "fe80::1", "10.0.0.1"),
            ("cidr", "10.0.0.0/8", "10.0.0.0/33"),
            ("mac", "01:23:45:67:89:ab", "01:23"),
            ("uuid", "123e4567-e89b-12d3-a456-426614174000", "123e4567"),
            (
                "uuid4",
                "123e4567-e89b-42d3-a456-426614174000",
                "123e4567-e89b-12d3-a456-426614174000",
            ),
            ("byte", "aGk=", "a"),
            ("byte", "IA==", ""),
            (BYTES_OR_EMPTY, "", "a"),
            ("date", "2024-02-29", "2023-02-29"),
            ("date-time", "2024-02-29T01:02:03Z", "2024-02-29"),
            ("duration", "1h30m", "1x"),
            ("hostname", "a.example", "-a"),
            ("email", "a@b.c", "a"),
            ("uri", "https://a/b", "a b"),
            ("hexcolor", "#fff", "#ffff"),
            ("isbn", "978-0321751041", "978-0321751042"),
            ("no-such-format", "x", ""),
        ] {
            assert!(is_valid(format, good), "{format} {good}");
            assert_eq!(
                is_valid(format, bad),
                format == "no-such-format",
                "{format} {bad}"
            );
        }
    }
}

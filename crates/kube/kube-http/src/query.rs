//! Query strings and percent-encoding.

use std::num::{IntErrorKind, ParseIntError};

use machinery::ApiError;
use percent_encoding::percent_decode_str;
use serde_json::Value;

/// The decoded parameters of a query string, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Parses `a=b&c=d`. Invalid escapes are kept.
    pub fn parse(text: &str) -> Self {
        Self(
            text.split('&')
                .filter(|pair| !pair.is_empty())
                .map(|pair| {
                    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
                    (decode(key, true), decode(value, true))
                })
                .collect(),
        )
    }

    pub fn pairs(&self) -> &[(String, String)] {
        &self.0
    }

    /// Returns the first value of a parameter.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(candidate, _)| candidate == key)
            .map(|(_, value)| value.as_str())
    }

    /// Returns all values of a parameter.
    pub fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0
            .iter()
            .filter(move |(candidate, _)| candidate == key)
            .map(|(_, value)| value.as_str())
    }

    /// Parses a boolean as apimachinery does: anything but `0` and `false` is true.
    pub fn flag(&self, key: &str) -> Option<bool> {
        self.get(key)
            .map(|value| value != "0" && !value.eq_ignore_ascii_case("false"))
    }

    pub fn is_on(&self, key: &str) -> bool {
        self.flag(key) == Some(true)
    }

    /// Parses an integer parameter.
    ///
    /// # Errors
    /// 400 with Go's `strconv` message if the value is empty or not an integer.
    pub fn number(&self, key: &str) -> Result<Option<i64>, ApiError> {
        let number = |text: &str| {
            text.parse().map_err(|error: ParseIntError| {
                let overflows = matches!(
                    error.kind(),
                    IntErrorKind::PosOverflow | IntErrorKind::NegOverflow
                );
                let why = if overflows {
                    "value out of range"
                } else {
                    "invalid syntax"
                };
                let text = Value::from(text);
                ApiError::bad_request(format!("strconv.ParseInt: parsing {text}: {why}"))
            })
        };
        self.get(key).map(number).transpose()
    }
}

/// Decodes `%XX`, and `+` as a space if `form` is set. Invalid escapes are kept and invalid UTF-8 is replaced.
pub fn decode(text: &str, form: bool) -> String {
    if form && text.contains('+') {
        return decode(&text.replace('+', " "), false);
    }
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Returns the user-extra key for a header name's suffix: lower-cased, and percent-decoded if all escapes are valid.
pub fn user_extra_key(suffix: &str) -> String {
    let lower = suffix.to_ascii_lowercase();
    let is_escape = |rest: &str| {
        let digits = rest.as_bytes().get(..2);
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    if lower.split('%').skip(1).all(is_escape) {
        decode(&lower, false)
    } else {
        lower
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extra_keys_are_lower_cased_and_percent_decoded() {
        for (suffix, key) in [
            ("Foo", "foo"),
            ("a%20b", "a b"),
            ("example.org%2Fscopes", "example.org/scopes"),
            ("%E4%BD%A0", "\u{4f60}"),
            ("a%zz%20", "a%zz%20"),
            ("50%", "50%"),
            ("%2", "%2"),
            ("a+b", "a+b"),
            ("", ""),
        ] {
            assert_eq!(user_extra_key(suffix), key, "{suffix}");
        }
    }

    #[test]
    fn decodes_parameters() {
        let query = Query::parse("labelSelector=a%3Db%2Cc&watch=1&x=a+b&flag&bad=%zz&off=false");
        assert_eq!(query.get("labelSelector"), Some("a=b,c"));
        assert_eq!(query.get("x"), Some("a b"));
        assert_eq!(query.get("bad"), Some("%zz"));
        assert!(query.is_on("watch") && query.is_on("flag"));
        assert!(!query.is_on("off") && !query.is_on("missing"));
        assert_eq!((query.flag("off"), query.flag("missing")), (Some(false), None));
    }
}

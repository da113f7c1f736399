//! Comparisons of quantities, versions and timestamps. The regular expressions here define those forms for the
//! databases too, so they use only syntax that every engine reads alike.

use std::cmp::Ordering;
use std::sync::LazyLock;

use regex::Regex;

use crate::time;

/// A quantity. Groups: the number, then an exponent, a decimal suffix or the letter of a binary suffix.
pub const QUANTITY: &str =
    "^(-?[0-9]{1,30}(?:[.][0-9]{1,30})?)(?:([eE][-+]?[0-9]{1,2})|([numkMGTPE])|([KMGTPE])i)?$";
/// A version such as `v1.28.3-eks-1`, `16-alpine` or `containerd://1.7.2`. One of the two groups has its numbers.
pub const VERSION: &str = "^(?:[a-z-]+://)?v?(?:([0-9]{1,9}(?:[.][0-9]{1,9}){1,3})(?:[-+_][!-~]*)?|([0-9]{1,9})(?:-[a-zA-Z][!-~]*)?)$";
/// RFC 3339. Groups: year and month, day, time down to microseconds, offset.
pub const TIMESTAMP: &str = "^((?:[1-9][0-9]{3}|0001)-(?:0[1-9]|1[0-2]))-([0-3][0-9])\
    (T(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:[.][0-9]{1,6})?)[0-9]{0,3}(Z|[-+](?:0[0-9]|1[0-4]):[0-5][0-9])$";

/// An operator and a bound. The bound is parsed as each type that it can represent: quantity, version and time. A
/// value is compared using the first type that both the value and the bound can be parsed as.
#[derive(Debug, Clone, PartialEq)]
pub struct Comparison {
    /// `<`, `<=`, `=`, `>=` or `>`.
    pub operator: &'static str,
    /// A number or a quantity.
    pub quantity: Option<f64>,
    /// A version. Only this many components are compared, so `1.26.3` equals `1.26`.
    pub version: Option<Vec<i64>>,
    /// Microseconds since the epoch.
    pub time: Option<i64>,
}

impl Comparison {
    /// Reads an operator and a bound; `None` if the text starts with neither `<` nor `>`.
    pub(crate) fn read(text: &str) -> Option<Result<Self, String>> {
        let operator = ["<=", ">=", "<", ">"]
            .into_iter()
            .find(|it| text.starts_with(it))?;
        Some(Self::new(operator, &text[operator.len()..]).ok_or_else(|| {
            format!("expected a number, a quantity (500m, 2Gi), a version (v1.26) or a time (2026-01-31) after {operator}")
        }).and_then(Self::check_exact_quantity))
    }

    /// Checks the quantity with [`check_exact_bound`].
    pub(crate) fn check_exact_quantity(self) -> Result<Self, String> {
        self.quantity.map(check_exact_bound).transpose().map(|_| self)
    }

    /// `None` if the bound is not a quantity, a version or a timestamp.
    pub(crate) fn new(operator: &'static str, bound: &str) -> Option<Self> {
        // Treat the bound as a version only if it has no suffix such as `-alpine`. The comparison would silently
        // ignore the suffix.
        let is_bare = bound
            .trim_start_matches('v')
            .chars()
            .all(|c| c.is_ascii_digit() || c == '.');
        let comparison = Self {
            operator,
            quantity: parse_quantity(bound),
            version: parse_version(bound).filter(|_| is_bare),
            time: time::parse_instant(bound).ok(),
        };
        (comparison.quantity.is_some() || comparison.version.is_some() || comparison.time.is_some())
            .then_some(comparison)
    }

    pub(crate) fn holds(&self, text: &str) -> bool {
        let as_version = |bound: &Vec<i64>| {
            let mut components = parse_version(text)?;
            components.resize(bound.len(), 0);
            Some(components.cmp(bound))
        };
        let ordering = (self
            .quantity
            .and_then(|bound| parse_quantity(text)?.partial_cmp(&bound)))
        .or_else(|| self.version.as_ref().and_then(as_version))
        .or_else(|| {
            self.time
                .and_then(|bound| Some(parse_timestamp(text)?.cmp(&bound)))
        });
        ordering.is_some_and(|ordering| {
            self.operator.contains(match ordering {
                Ordering::Less => '<',
                Ordering::Equal => '=',
                Ordering::Greater => '>',
            })
        })
    }
}

/// Rejects a bound whose magnitude is 2^53 or more, because a float cannot distinguish such a bound from the next
/// integer. The values that are compared with an accepted bound may be integers of any size. Rounding them to floats
/// does not change which side of the bound they are on.
pub(crate) fn check_exact_bound(bound: f64) -> Result<f64, String> {
    if bound.abs() < 2_f64.powi(53) {
        return Ok(bound);
    }
    Err("numbers from 2^53 (9007199254740992, 8Pi) cannot be compared exactly: use a smaller bound, or match the digits as text".into())
}

pub(crate) fn compile_regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the patterns above are valid")
}

/// Parses a quantity. It rounds only once, so that equal amounts give equal floats however they are written.
pub(crate) fn parse_quantity(text: &str) -> Option<f64> {
    static REGEX: LazyLock<Regex> = LazyLock::new(|| compile_regex(QUANTITY));
    let captures = REGEX.captures(text)?;
    // The suffixes are listed by ascending power of 1000 or 1024, with `_` standing for no suffix.
    let position = |group, letters: &str| i32::try_from(letters.find(captures.get(group)?.as_str())?).ok();
    let number = match (captures.get(2), position(3, "num_kMGTPE")) {
        (None, Some(position)) => format!("{}e{}", &captures[1], 3 * (position - 3)),
        (exponent, _) => format!("{}{}", &captures[1], exponent.map_or("", |it| it.as_str())),
    };
    Some(number.parse::<f64>().ok()? * 1024_f64.powi(position(4, "_KMGTPE").unwrap_or(0)))
}

pub(crate) fn parse_version(text: &str) -> Option<Vec<i64>> {
    static REGEX: LazyLock<Regex> = LazyLock::new(|| compile_regex(VERSION));
    let captures = REGEX.captures(text)?;
    let numbers = captures.get(1).or(captures.get(2))?.as_str();
    numbers.split('.').map(|number| number.parse().ok()).collect()
}

/// Parses a timestamp into microseconds since the epoch. It starts from the first of the month and adds the days, so a
/// nonexistent date such as February 30 rolls over. This matches the SQL implementation, where casting a nonexistent
/// date would fail the whole query.
pub(crate) fn parse_timestamp(text: &str) -> Option<i64> {
    static REGEX: LazyLock<Regex> = LazyLock::new(|| compile_regex(TIMESTAMP));
    let (_, [month, day, clock, offset]) = REGEX.captures(text)?.extract();
    let first: jiff::Timestamp = format!("{month}-01{clock}{offset}").parse().ok()?;
    Some(first.as_microsecond() + (day.parse::<i64>().ok()? - 1) * 86_400_000_000)
}

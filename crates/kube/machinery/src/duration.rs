//! Parses durations as Go's `time.ParseDuration` does: `1h30m`, `-1.5s`, `0`.

use jiff::SignedDuration;

/// Go's units, in nanoseconds. Microseconds may be written with the micro sign or the Greek letter.
const UNITS: [(&str, i64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];
/// Further digits of a fraction are ignored, so that scaling it cannot overflow.
const MAX_FRACTION_DIGITS: usize = 18;

/// Parses a Go duration. Returns `None` if it is malformed or exceeds Go's range of about 292 years.
pub fn parse(text: &str) -> Option<SignedDuration> {
    parse_nanos(text).map(SignedDuration::from_nanos)
}

/// Like [`parse`], in nanoseconds.
pub fn parse_nanos(text: &str) -> Option<i64> {
    let terms = text.strip_prefix(['+', '-']).unwrap_or(text);
    let nanos = if terms == "0" {
        0
    } else {
        sum_terms(terms, &UNITS)?
    };
    i64::try_from(if text.starts_with('-') { -nanos } else { nanos }).ok()
}

/// Adds up one or more unsigned terms such as `1.5h`. `units` lists each unit's name and length, so that callers can
/// support units that Go lacks.
pub fn sum_terms(text: &str, units: &[(&str, i64)]) -> Option<i128> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let (mut total, mut rest) = (0_i128, text);
    loop {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let (_, unit_length) = units.iter().find(|(name, _)| *name == unit)?;
        total = total.checked_add(multiply_decimal(number, i128::from(*unit_length))?)?;
        if after.is_empty() {
            return Some(total);
        }
        rest = after;
    }
}

/// Multiplies a number of digits and dots by a unit's length, rounding down.
fn multiply_decimal(number: &str, unit_length: i128) -> Option<i128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return None;
    }
    let fraction = &fraction[..fraction.len().min(MAX_FRACTION_DIGITS)];
    let scaled = |digits: &str| match digits {
        "" => Some(0),
        _ => digits.parse::<i128>().ok()?.checked_mul(unit_length),
    };
    scaled(whole)?.checked_add(scaled(fraction)? / 10_i128.pow(fraction.len() as u32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_as_go_does() {
        for (text, expected) in [
            ("-0", Some(0)),
            ("+5ns", Some(5)),
            ("1us1µs1μs", Some(3_000)),
            (".5ms", Some(500_000)),
            ("1.s", Some(1_000_000_000)),
            ("1s1m", Some(61_000_000_000)),
            ("-1.5h", Some(-5_400_000_000_000)),
            ("1.0000000019999999999999s", Some(1_000_000_001)),
            ("-9223372036854775808ns", Some(i64::MIN)),
            ("9223372036854775808ns", None),
            ("", None),
            ("-", None),
            ("1", None),
            ("1s1", None),
            (".s", None),
            ("1.2.3s", None),
            ("1 s", None),
            ("1d", None),
        ] {
            assert_eq!(parse_nanos(text), expected, "{text}");
        }
    }

    #[test]
    fn sums_other_units() {
        let units = [("h", 1), ("d", 24)];
        for (text, expected) in [("2d3h", Some(51)), ("1m", None), ("-1h", None), ("0", None)] {
            assert_eq!(sum_terms(text, &units), expected, "{text}");
        }
    }
}

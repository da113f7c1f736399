//! Parses the timestamps and ages in queries into microseconds.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use serde_json::Value;

/// An object's RFC 3339 timestamp in microseconds since the epoch.
pub fn timestamp_micros(value: &Value) -> Option<i64> {
    value.as_str()?.parse().ok().map(Timestamp::as_microsecond)
}

/// An instant in one of Clusterpedia's forms. Those without an offset are in UTC.
pub(crate) fn parse_instant(text: &str) -> Result<i64, String> {
    let civil = || TimeZone::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok();
    let micros = match (text.bytes().all(|byte| byte.is_ascii_digit()), text.len()) {
        (true, 10) => text.parse::<i64>().ok().map(|seconds| seconds * 1_000_000),
        (true, 13) => text.parse::<i64>().ok().map(|millis| millis * 1_000),
        (true, _) => None,
        (false, _) => text.parse().ok().or_else(civil).map(Timestamp::as_microsecond),
    };
    micros.ok_or_else(|| {
        "expected RFC 3339 (send + as %2B), YYYY-MM-DD, YYYY-MM-DD hh:mm:ss, or Unix time of 10 or 13 digits".into()
    })
}

/// A duration such as `90s`, `1d` or `2h30m`. Unlike Go's, it has days, weeks and years, and no sign or fraction.
pub(crate) fn parse_duration(text: &str) -> Option<i64> {
    const SECOND: i64 = 1_000_000;
    const DAY: i64 = 86_400 * SECOND;
    const UNITS: [(&str, i64); 6] = [
        ("s", SECOND),
        ("m", 60 * SECOND),
        ("h", 3_600 * SECOND),
        ("d", DAY),
        ("w", 7 * DAY),
        ("y", 365 * DAY),
    ];
    let micros = machinery::duration::sum_terms(text, &UNITS).filter(|_| !text.contains('.'));
    micros?.try_into().ok()
}

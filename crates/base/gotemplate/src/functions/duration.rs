//! Go's durations, which are nanoseconds written as `1h2m3.5s`.

use super::math::atoi;
use super::{Call, FunctionSpec, date, string};
use crate::runtime::Result;
use crate::text;
use crate::value::Value;

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `a` any.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[
    ("duration", "a", |call| {
        let seconds = match &call.args[0] {
            Value::String(text) => atoi(&text::to_string_lossy(text)),
            Value::Int64(seconds) => *seconds,
            _ => 0,
        };
        string(format(seconds.wrapping_mul(SECOND)))
    }),
    ("durationRound", "a", round),
    ("ago", "a", |call| {
        let elapsed = i128::from(nanoseconds_since(call, &call.args[0])?);
        let rounded =
            (elapsed + elapsed.signum() * i128::from(SECOND / 2)) / i128::from(SECOND) * i128::from(SECOND);
        string(format(clamp_to_i64(rounded)))
    }),
];

const SECOND: i64 = 1_000_000_000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

fn clamp_to_i64(nanoseconds: i128) -> i64 {
    nanoseconds.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

fn nanoseconds_since(call: &Call<'_>, moment: &Value) -> Result<i64> {
    Ok(clamp_to_i64(
        call.runtime.inputs.now.as_nanosecond() - date::to_timestamp(call, moment)?.as_nanosecond(),
    ))
}

/// Formats a duration as a whole number of the largest unit that it exceeds.
fn round(call: &Call<'_>) -> Result<Value> {
    let duration_ns = match &call.args[0] {
        Value::String(text) => machinery::duration::parse_nanos(&text::to_string_lossy(text)).unwrap_or(0),
        Value::Int64(nanoseconds) => *nanoseconds,
        time @ Value::Time(_) => nanoseconds_since(call, time)?,
        _ => 0,
    };
    let units = [
        (365 * DAY, "y"),
        (30 * DAY, "mo"),
        (DAY, "d"),
        (HOUR, "h"),
        (MINUTE, "m"),
        (SECOND, "s"),
    ];
    match units
        .iter()
        .find(|(unit, _)| duration_ns.unsigned_abs() > unit.unsigned_abs())
    {
        Some((unit, unit_suffix)) => string(format!("{}{unit_suffix}", (duration_ns / unit).abs())),
        None => string("0s"),
    }
}

fn format(nanoseconds: i64) -> String {
    let (sign, duration_ns) = (
        if nanoseconds < 0 { "-" } else { "" },
        i128::from(nanoseconds).abs(),
    );
    let [hour, minute] = [HOUR, MINUTE].map(i128::from);
    let (decimal_places, unit_suffix) = match duration_ns {
        1..1_000 => (0, "ns"),
        1_000..1_000_000 => (3, "µs"),
        1_000_000..1_000_000_000 => (6, "ms"),
        _ => (9, "s"),
    };
    let (rest, unit) = (duration_ns % minute, 10i128.pow(decimal_places as u32));
    let number = format!("{}.{:0decimal_places$}", rest / unit, rest % unit);
    let number = number.trim_end_matches('0').trim_end_matches('.');
    match (duration_ns / hour, duration_ns % hour / minute) {
        (0, 0) => format!("{sign}{number}{unit_suffix}"),
        (0, minutes) => format!("{sign}{minutes}m{number}s"),
        (hours, minutes) => format!("{sign}{hours}h{minutes}m{number}s"),
    }
}

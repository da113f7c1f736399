//! Arithmetic, sequences and conversions to numbers. Integers wrap around, and a non-numeric value counts as 0.

use std::num::IntErrorKind;

use num_bigint::{BigInt, Sign};

use super::{Call, FunctionSpec};
use crate::runtime::{Result, Runtime};
use crate::text::{self, Buffer};
use crate::value::{ElementType, Value};
use crate::{format, number};

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `a` any, `f` float64, `i` int, `s` string. A final `*` makes the last parameter variadic.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[
    ("int", "a", |call| Ok(Value::Int(to_int(&call.args[0])))),
    ("int64", "a", |call| Ok(Value::Int64(to_int(&call.args[0])))),
    ("float64", "a", |call| Ok(Value::Float(to_float(&call.args[0])))),
    ("atoi", "s", |call| Ok(Value::Int(atoi(&call.text_arg(0))))),
    ("toDecimal", "a", |call| {
        Ok(Value::Int64(
            i64::from_str_radix(&text::to_string_lossy(&call.format_argument(0)?), 8).unwrap_or(0),
        ))
    }),
    ("add1", "a", |call| {
        Ok(Value::Int64(to_int(&call.args[0]).wrapping_add(1)))
    }),
    ("add", "a*", |call| fold_integers(call, i64::wrapping_add)),
    ("sub", "aa", |call| fold_integers(call, i64::wrapping_sub)),
    ("mul", "aa*", |call| fold_integers(call, i64::wrapping_mul)),
    ("div", "aa", |call| divide(call, i64::wrapping_div)),
    ("mod", "aa", |call| divide(call, i64::wrapping_rem)),
    ("max biggest", "aa*", |call| fold_integers(call, i64::max)),
    ("min", "aa*", |call| fold_integers(call, i64::min)),
    ("maxf", "aa*", |call| min_or_max(call, 1.0)),
    ("minf", "aa*", |call| min_or_max(call, -1.0)),
    ("ceil", "a", |call| {
        Ok(Value::Float(to_float(&call.args[0]).ceil()))
    }),
    ("floor", "a", |call| {
        Ok(Value::Float(to_float(&call.args[0]).floor()))
    }),
    ("round", "aif*", |call| {
        let scale = power_of_ten(call.int_arg(1));
        let scaled = to_float(&call.args[0]) * scale;
        let rounds_up = scaled.fract() >= call.args.get(2).map_or(0.5, to_float);
        Ok(Value::Float(
            if rounds_up { scaled.ceil() } else { scaled.floor() } / scale,
        ))
    }),
    ("add1f", "a", |call| {
        fold_decimals(call.runtime, &call.args[0], &[Value::Int(1)], Decimal::add)
    }),
    ("addf", "a*", |call| {
        fold_decimals(call.runtime, &Value::Int(0), call.args, Decimal::add)
    }),
    ("subf", "aa*", |call| {
        fold_decimals(call.runtime, &call.args[0], &call.args[1..], Decimal::subtract)
    }),
    ("mulf", "aa*", |call| {
        fold_decimals(call.runtime, &call.args[0], &call.args[1..], Decimal::multiply)
    }),
    ("divf", "aa*", |call| {
        fold_decimals(call.runtime, &call.args[0], &call.args[1..], Decimal::divide)
    }),
    ("until", "i", |call| {
        call.runtime.new_list(
            ElementType::Int,
            stepped_range(0, call.int_arg(0).into(), call.int_arg(0).signum()),
        )
    }),
    ("untilStep", "iii", |call| {
        call.runtime.new_list(
            ElementType::Int,
            stepped_range(call.int_arg(0), call.int_arg(1).into(), call.int_arg(2)),
        )
    }),
    ("seq", "i*", seq),
    ("randInt", "ii", |call| {
        let span = call
            .int_arg(1)
            .checked_sub(call.int_arg(0))
            .filter(|span| *span > 0);
        let span = span.ok_or("the maximum must be above the minimum")?;
        Ok(Value::Int(
            call.int_arg(0) + call.runtime.random_below(span as u64)? as i64,
        ))
    }),
];

pub(super) fn to_int(value: &Value) -> i64 {
    match value {
        Value::Bool(value) => i64::from(*value),
        Value::Float(value) => number::truncate_to_i64(*value),
        Value::String(text) => {
            let text = text::to_string_lossy(text);
            // "3.00" is an integer; "3.5" is not.
            let whole = text
                .trim_end_matches('0')
                .strip_suffix('.')
                .filter(|_| text.ends_with('0'));
            let parsed = number::parse_integer(whole.unwrap_or(&text));
            parsed.and_then(|parsed| parsed.try_into().ok()).unwrap_or(0)
        }
        _ => value.as_integer().unwrap_or(0) as i64,
    }
}

fn to_float(value: &Value) -> f64 {
    match value {
        Value::Bool(value) => f64::from(*value),
        Value::Float(value) => *value,
        Value::String(text) => number::parse_float(&text::to_string_lossy(text)).unwrap_or(0.0),
        _ => value.as_integer().unwrap_or(0) as f64,
    }
}

/// A decimal integer, clamped to the range; 0 for anything else.
pub(super) fn atoi(text: &str) -> i64 {
    text.parse()
        .unwrap_or_else(|error: std::num::ParseIntError| match error.kind() {
            IntErrorKind::PosOverflow => i64::MAX,
            IntErrorKind::NegOverflow => i64::MIN,
            _ => 0,
        })
}

fn power_of_ten(exponent: i64) -> f64 {
    10f64.powi(exponent.clamp(-400, 400) as i32)
}

fn fold_integers(call: &Call<'_>, combine: fn(i64, i64) -> i64) -> Result<Value> {
    Ok(Value::Int64(
        call.args.iter().map(to_int).reduce(combine).unwrap_or(0),
    ))
}

fn divide(call: &Call<'_>, combine: fn(i64, i64) -> i64) -> Result<Value> {
    if to_int(&call.args[1]) == 0 {
        return Err("division by zero".into());
    }
    fold_integers(call, combine)
}

/// Returns the maximum argument if `sign` is 1, and the minimum if it is -1. If an argument is NaN, the result is NaN,
/// unless another argument is the infinity with that sign.
fn min_or_max(call: &Call<'_>, sign: f64) -> Result<Value> {
    let rank = |value: &f64| (*value == f64::INFINITY, value.is_nan());
    let values = call.args.iter().map(|value| sign * to_float(value));
    let extreme = values.max_by(|a, b| rank(a).cmp(&rank(b)).then(a.total_cmp(b)));
    Ok(Value::Float(sign * extreme.unwrap_or(0.0)))
}

/// The numbers from `start` up to but not including `stop`; empty if `step` has the wrong sign.
fn stepped_range(start: i64, stop: i128, step: i64) -> impl Iterator<Item = Value> {
    std::iter::successors(Some(start), move |number| number.checked_add(step))
        .take_while(move |number| step != 0 && (stop - i128::from(*number)).signum() == step.signum().into())
        .map(Value::Int)
}

/// `seq END`, `seq START END` or `seq START STEP END`, as a string.
fn seq(call: &Call<'_>) -> Result<Value> {
    let (start, step, end) = match call.args.len() {
        1 => (1, None, call.int_arg(0)),
        2 => (call.int_arg(0), None, call.int_arg(1)),
        3 => (call.int_arg(0), Some(call.int_arg(1)), call.int_arg(2)),
        _ => (0, Some(0), 0),
    };
    let direction = if end < start { -1 } else { 1 };
    let numbers = stepped_range(
        start,
        i128::from(end) + i128::from(direction),
        step.unwrap_or(direction),
    );
    let mut out = Buffer::default();
    out.join(numbers, " ", |out, number| {
        format::write(call.runtime, out, &number)
    })?;
    Ok(out.into())
}

/// A decimal number whose value is `digits * 10^exponent`. Sprig does float arithmetic in decimal, so that 0.1 + 0.2
/// is 0.3.
struct Decimal {
    digits: BigInt,
    exponent: i32,
}

/// The decimal places of a quotient.
const QUOTIENT_PLACES: i32 = 16;

fn fold_decimals(
    runtime: &Runtime<'_>,
    first: &Value,
    others: &[Value],
    combine: fn(Decimal, Decimal) -> Result<Decimal>,
) -> Result<Value> {
    let mut result = Decimal::new(first)?;
    for other in others {
        result = combine(result, Decimal::new(other)?)?;
        let size_in_words = result.digits.bits() as usize / 64 + result.exponent.unsigned_abs() as usize / 16;
        // Big-integer multiplication is quadratic in the number of 64-bit words.
        runtime.charge_steps(size_in_words + size_in_words * size_in_words / 64)?;
    }
    let text = format!("{}e{}", result.digits, result.exponent);
    Ok(Value::Float(text.parse().unwrap_or(f64::NAN)))
}

impl Decimal {
    fn new(value: &Value) -> Result<Self> {
        let value = Some(to_float(value)).filter(|value| value.is_finite());
        let value = value.ok_or("an argument is not a finite number")?;
        let (digits, first_digit_exponent) = number::decimal_digits(value.abs(), None);
        let magnitude = BigInt::from(atoi(&digits));
        Ok(Self {
            digits: if value < 0.0 { -magnitude } else { magnitude },
            exponent: first_digit_exponent + 1 - digits.len() as i32,
        })
    }

    /// Returns the digits rescaled to `exponent`, which must not exceed the current one.
    fn rescale(self, exponent: i32) -> BigInt {
        self.digits * BigInt::from(10).pow(self.exponent.abs_diff(exponent))
    }

    fn add(self, other: Self) -> Result<Self> {
        let exponent = self.exponent.min(other.exponent);
        let digits = self.rescale(exponent) + other.rescale(exponent);
        Ok(Self { digits, exponent })
    }

    fn subtract(self, mut other: Self) -> Result<Self> {
        other.digits = -other.digits;
        self.add(other)
    }

    fn multiply(self, other: Self) -> Result<Self> {
        Ok(Self {
            digits: self.digits * other.digits,
            exponent: self.exponent + other.exponent,
        })
    }

    /// Rounds half away from zero.
    fn divide(mut self, other: Self) -> Result<Self> {
        if other.digits.sign() == Sign::NoSign {
            return Err("division by zero".into());
        }
        self.exponent += QUOTIENT_PLACES;
        let common_exponent = self.exponent.min(other.exponent);
        let ((sign, dividend), (other_sign, divisor)) = (
            self.rescale(common_exponent).into_parts(),
            other.rescale(common_exponent).into_parts(),
        );
        Ok(Self {
            digits: BigInt::from_biguint(sign * other_sign, (dividend * 2u8 + &divisor) / (divisor * 2u8)),
            exponent: -QUOTIENT_PLACES,
        })
    }
}

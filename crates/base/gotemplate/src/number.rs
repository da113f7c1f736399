//! Numbers in Go's syntax: reading literals, and writing floats as `strconv` does.

/// Splits off the sign, and returns whether it is negative.
fn split_sign(text: &str) -> (bool, &str) {
    (
        text.starts_with('-'),
        text.strip_prefix(['+', '-']).unwrap_or(text),
    )
}

/// Splits off a prefix such as `0x`, and returns its radix and the remaining text.
fn split_radix(text: &str) -> Option<(u32, &str)> {
    let radix = match text.get(..2)? {
        "0x" | "0X" => 16,
        "0o" | "0O" => 8,
        "0b" | "0B" => 2,
        _ => return None,
    };
    // An underscore may follow the prefix.
    let rest = &text[2..];
    Some((radix, rest.strip_prefix('_').unwrap_or(rest)))
}

/// Removes the underscores from a number. Returns `None` unless each underscore is between two digits.
fn without_underscores(text: &str, radix: u32) -> Option<String> {
    let is_digit = |c: char| c.is_digit(radix);
    text.match_indices('_')
        .all(|(at, _)| text[..at].ends_with(is_digit) && text[at + 1..].starts_with(is_digit))
        .then(|| text.replace('_', ""))
}

/// Reads an integer literal: with a sign, a radix prefix or a leading zero for octal, and underscores.
pub(crate) fn parse_integer(text: &str) -> Option<i128> {
    let (is_negative, text) = split_sign(text);
    let (radix, digits) = split_radix(text).unwrap_or((if text.starts_with('0') { 8 } else { 10 }, text));
    let digits = without_underscores(digits, radix).filter(|digits| !digits.starts_with(['+', '-']))?;
    let magnitude = i128::from_str_radix(&digits, radix).ok()?;
    Some(if is_negative { -magnitude } else { magnitude })
}

/// Reads a decimal or hexadecimal float, `inf` or `nan`. Returns `None` on overflow.
pub(crate) fn parse_float(text: &str) -> Option<f64> {
    let (is_negative, unsigned) = split_sign(text);
    if let Some((16, digits)) = split_radix(unsigned) {
        let magnitude = parse_hex_float(&without_underscores(digits, 16)?)?;
        return Some(if is_negative { -magnitude } else { magnitude });
    }
    let value: f64 = without_underscores(text, 10)?.parse().ok()?;
    (value.is_finite() || unsigned.starts_with(char::is_alphabetic)).then_some(value)
}

fn parse_hex_float(text: &str) -> Option<f64> {
    let (mantissa, exponent) = text.split_once(['p', 'P'])?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = Some(format!("{whole}{fraction}")).filter(|digits| !digits.starts_with('+'))?;
    let mantissa = u128::from_str_radix(&digits, 16).ok()?;
    let exponent = f64::from(exponent.parse::<i32>().ok()?) - 4.0 * fraction.len() as f64;
    Some(mantissa as f64 * exponent.exp2()).filter(|value| value.is_finite())
}

/// Converts as Go does on amd64, where an out-of-range value becomes `i64::MIN`.
pub(crate) fn truncate_to_i64(value: f64) -> i64 {
    if value.abs() < -(i64::MIN as f64) {
        value as i64
    } else {
        i64::MIN
    }
}

/// No `float64` has more decimal digits than this; Rust's formatter refuses much larger precisions.
const MAX_DIGITS: usize = 1_100;

/// Returns the significant digits of a finite magnitude, and the exponent of the first digit. `precision` is the number
/// of digits after the first; without it, the result is the shortest that round-trips.
pub(crate) fn decimal_digits(magnitude: f64, precision: Option<usize>) -> (String, i32) {
    let text = match precision {
        Some(precision) => format!("{magnitude:.*e}", precision.min(MAX_DIGITS)),
        None => format!("{magnitude:e}"),
    };
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let zeros = "0".repeat(precision.unwrap_or(0).saturating_sub(MAX_DIGITS));
    (mantissa.replace('.', "") + &zeros, exponent.parse().unwrap_or(0))
}

fn format_scientific(digits: &str, exponent: i32) -> String {
    let (first, rest) = digits.split_at(1);
    let point = if rest.is_empty() { "" } else { "." };
    format!("{first}{point}{rest}e{exponent:+03}")
}

fn format_positional(digits: &str, exponent: i32) -> String {
    match usize::try_from(exponent) {
        Err(_) => format!("0.{}{digits}", "0".repeat(exponent.unsigned_abs() as usize - 1)),
        Ok(last) if last + 1 >= digits.len() => format!("{digits}{}", "0".repeat(last + 1 - digits.len())),
        Ok(last) => format!("{}.{}", &digits[..=last], &digits[last + 1..]),
    }
}

/// Writes a finite magnitude for one of the verbs `b`, `e`, `f`, `g` and `x`.
pub(crate) fn format_float(magnitude: f64, verb: char, precision: Option<usize>) -> String {
    match verb {
        'e' => {
            let (digits, exponent) = decimal_digits(magnitude, precision.or(Some(6)));
            format_scientific(&digits, exponent)
        }
        'f' => {
            let precision = precision.unwrap_or(6);
            let zeros = "0".repeat(precision.saturating_sub(MAX_DIGITS));
            format!("{magnitude:.*}{zeros}", precision.min(MAX_DIGITS))
        }
        'b' => {
            let (mantissa, exponent) = binary_parts(magnitude);
            format!("{mantissa}p{exponent:+}")
        }
        'x' => format_hexadecimal(magnitude, precision),
        _ => {
            let precision = precision.map(|precision| precision.max(1));
            let (digits, exponent) = decimal_digits(magnitude, precision.map(|precision| precision - 1));
            let digits = &digits[..digits.trim_end_matches('0').len().max(1)];
            if exponent < -4 || i64::from(exponent) >= precision.unwrap_or(6) as i64 {
                format_scientific(digits, exponent)
            } else {
                format_positional(digits, exponent)
            }
        }
    }
}

/// Returns `(mantissa, exponent)` such that `magnitude` equals `mantissa * 2^exponent`.
fn binary_parts(magnitude: f64) -> (u64, i64) {
    let (fraction, biased) = (magnitude.to_bits() & ((1 << 52) - 1), magnitude.to_bits() >> 52);
    (
        fraction | u64::from(biased > 0) << 52,
        biased.max(1) as i64 - 1075,
    )
}

fn format_hexadecimal(magnitude: f64, precision: Option<usize>) -> String {
    let (mut mantissa, mut exponent) = binary_parts(magnitude);
    let shift = if mantissa == 0 {
        0
    } else {
        mantissa.leading_zeros() - 11
    };
    mantissa <<= shift;
    exponent = if mantissa == 0 {
        0
    } else {
        exponent + 52 - i64::from(shift)
    };
    if let Some(digit_count @ 0..13) = precision {
        let unit = (1u64 << (52 - 4 * digit_count)) as f64;
        mantissa = ((mantissa as f64 / unit).round_ties_even() * unit) as u64;
        if mantissa >> 53 == 1 {
            (mantissa, exponent) = (mantissa >> 1, exponent + 1);
        }
    }
    let fraction = format!("{:013x}", mantissa & ((1 << 52) - 1));
    let fraction = fraction.trim_end_matches('0');
    let fraction = fraction.to_owned() + &"0".repeat(precision.unwrap_or(0).saturating_sub(fraction.len()));
    let point = if fraction.is_empty() { "" } else { "." };
    format!("0x{}{point}{fraction}p{exponent:+03}", mantissa >> 52)
}

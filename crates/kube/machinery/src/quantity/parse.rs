//! Parses quantities.

use smol_str::SmolStr;

use super::{BINARY_LIMIT, Format, MANTISSA_LIMIT, Quantity, QuantityError};

/// How many decimal digits always fit into 64 bits; Kubernetes keeps the text of such a number if it is already in
/// canonical form.
const FAST_PATH_DIGITS: usize = 18;

struct QuantityParts<'a> {
    negative: bool,
    /// Whether there is any digit, even a zero.
    has_digits: bool,
    /// The integer part, without leading zeros.
    whole: &'a str,
    fraction: &'a str,
    suffix: &'a str,
}

fn count_digits(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_digit).count()
}

fn split(text: &str) -> Result<QuantityParts<'_>, QuantityError> {
    let (negative, rest) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        Some(_) | None => (false, text),
    };
    let has_digits = rest
        .trim_start_matches('.')
        .starts_with(|c: char| c.is_ascii_digit());
    let rest = rest.trim_start_matches('0');
    let (whole, rest) = rest.split_at(count_digits(rest));
    let (fraction, suffix) = match rest.strip_prefix('.') {
        Some(rest) => rest.split_at(count_digits(rest)),
        None => ("", rest),
    };
    let letters = suffix
        .bytes()
        .take_while(|byte| b"eEinumkKMGTP".contains(byte))
        .count();
    let tail = &suffix[letters..];
    let tail = tail.strip_prefix(['+', '-']).unwrap_or(tail);
    if count_digits(tail) < tail.len() {
        return Err(QuantityError::Format);
    }
    Ok(QuantityParts {
        negative,
        has_digits,
        whole,
        fraction,
        suffix,
    })
}

/// Parses a suffix into a format and its power of 10 or 2.
fn parse_suffix(suffix: &str) -> Result<(Format, i32), QuantityError> {
    let decimal = |exponent| Ok((Format::DecimalSi, exponent));
    let binary = |exponent| Ok((Format::BinarySi, exponent));
    match suffix {
        "n" => decimal(-9),
        "u" => decimal(-6),
        "m" => decimal(-3),
        "" => decimal(0),
        "k" => decimal(3),
        "M" => decimal(6),
        "G" => decimal(9),
        "T" => decimal(12),
        "P" => decimal(15),
        "E" => decimal(18),
        "Ki" => binary(10),
        "Mi" => binary(20),
        "Gi" => binary(30),
        "Ti" => binary(40),
        "Pi" => binary(50),
        "Ei" => binary(60),
        _ => suffix
            .strip_prefix(['e', 'E'])
            .and_then(|exponent| exponent.parse::<i32>().ok())
            // Bound the exponent, so that later additions cannot overflow.
            .filter(|exponent| exponent.abs() < i32::MAX / 2)
            .map(|exponent| (Format::DecimalExponent, exponent))
            .ok_or(QuantityError::Suffix),
    }
}

pub(super) fn parse(text: &str) -> Result<Quantity, QuantityError> {
    if text.is_empty() {
        return Err(QuantityError::Format);
    }
    let parts = split(text)?;
    let (format, power) = parse_suffix(parts.suffix)?;
    if !parts.has_digits && !is_fast_path(&parts, format, power) {
        return Err(QuantityError::Numeric);
    }
    let (mantissa, decimal_exponent) = parse_mantissa(parts.whole, parts.fraction)?;
    let (mut mantissa, exponent) = if format == Format::BinarySi {
        scale_binary(mantissa, decimal_exponent, power)?
    } else {
        (
            mantissa,
            power
                .checked_add(decimal_exponent)
                .ok_or(QuantityError::Numeric)?,
        )
    };
    if parts.negative {
        mantissa = -mantissa;
    }
    let mut quantity = Quantity::new(mantissa, exponent, format).ok_or(QuantityError::Numeric)?;
    if format == Format::BinarySi && quantity.exponent < 0 && quantity.value().abs() <= 1 {
        quantity.format = Format::DecimalSi;
    }
    if keeps_text(&parts, format, power) {
        quantity.text = Some(SmolStr::new(text));
    }
    Ok(quantity)
}

/// Returns the mantissa without trailing zeros, and its decimal exponent.
fn parse_mantissa(whole: &str, fraction: &str) -> Result<(i128, i32), QuantityError> {
    let all_digits = format!("{whole}{fraction}");
    let digits = all_digits.trim_end_matches('0');
    let mut number: i128 = 0;
    for byte in digits.bytes() {
        number = number
            .checked_mul(10)
            .map(|number| number + i128::from(byte - b'0'))
            .filter(|&number| number < MANTISSA_LIMIT)
            .ok_or(QuantityError::Numeric)?;
    }
    let length = |text: &str| i32::try_from(text.len()).map_err(|_| QuantityError::Numeric);
    Ok((number, length(&all_digits)? - length(digits)? - length(fraction)?))
}

/// Multiplies a magnitude by a power of two, capped as Kubernetes caps it.
fn scale_binary(mantissa: i128, decimal_exponent: i32, power: i32) -> Result<(i128, i32), QuantityError> {
    let factor = 10_i128.checked_pow(decimal_exponent.unsigned_abs());
    let product = mantissa.checked_mul(1 << power);
    if decimal_exponent >= 0 {
        let product = match (product, factor) {
            (Some(0), _) => Some(0),
            (Some(product), Some(factor)) => product.checked_mul(factor),
            (_, None) | (None, _) => None,
        };
        return Ok((
            product.map_or(BINARY_LIMIT, |product| product.min(BINARY_LIMIT)),
            0,
        ));
    }
    let factor = factor.ok_or(QuantityError::Numeric)?;
    match product {
        Some(product)
            if BINARY_LIMIT
                .checked_mul(factor)
                .is_none_or(|limit| product <= limit) =>
        {
            Ok((product, decimal_exponent))
        }
        Some(_) => Ok((BINARY_LIMIT, 0)),
        // The product overflowed. If the value is above the cap, return the cap. Otherwise the fraction has too many
        // digits to be represented exactly, which is an error.
        None if (mantissa / factor) >> (63 - power) > 0 => Ok((BINARY_LIMIT, 0)),
        None => Err(QuantityError::Numeric),
    }
}

fn whole_digits<'a>(parts: &QuantityParts<'a>) -> &'a str {
    if parts.whole.is_empty() { "0" } else { parts.whole }
}

/// The power of ten of the last digit.
fn last_digit_exponent(parts: &QuantityParts<'_>, power: i32) -> i32 {
    power.saturating_sub(i32::try_from(parts.fraction.len()).unwrap_or(i32::MAX / 2))
}

/// Returns whether Kubernetes parses the number on its fast path, which treats missing digits as zero and may keep the
/// input string.
fn is_fast_path(parts: &QuantityParts<'_>, format: Format, power: i32) -> bool {
    let whole = whole_digits(parts);
    match format {
        Format::BinarySi => {
            let spare_digits = 14 - i32::try_from(whole.len()).unwrap_or(i32::MAX / 2) - power * 3 / 10;
            parts.fraction.is_empty() && spare_digits >= 0
        }
        Format::DecimalSi | Format::DecimalExponent => {
            whole.len() + parts.fraction.len() <= FAST_PATH_DIGITS && last_digit_exponent(parts, power) >= -9
        }
    }
}

/// Returns whether Kubernetes serializes this input unchanged.
fn keeps_text(parts: &QuantityParts<'_>, format: Format, power: i32) -> bool {
    if !is_fast_path(parts, format, power) {
        return false;
    }
    let whole = whole_digits(parts);
    match format {
        Format::BinarySi => whole
            .parse::<i64>()
            .is_ok_and(|number| number & 7 != 0 && number.checked_mul(1_i64 << power).is_some()),
        Format::DecimalSi | Format::DecimalExponent => {
            let all_digits = format!("{whole}{}", parts.fraction);
            last_digit_exponent(parts, power) % 3 == 0
                && !all_digits.ends_with("000")
                && !all_digits.starts_with('0')
        }
    }
}

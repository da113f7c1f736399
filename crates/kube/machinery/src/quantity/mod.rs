//! Kubernetes quantities: `100m`, `1.5Gi`, `12e6`. They are exact: a decimal mantissa of up to 38 digits and an
//! exponent, never a float.

mod parse;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::fmt;

use serde_json::Value;
use smol_str::SmolStr;

/// Mantissas stay below this, so that two of equal length can be compared without overflow.
const MANTISSA_LIMIT: i128 = 10_i128.pow(38);
/// The smallest exponent (nano). Finer values are rounded away from zero.
const MIN_EXPONENT: i32 = -9;
/// The maximum value of a binary quantity.
const BINARY_LIMIT: i128 = i64::MAX as i128;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum QuantityError {
    /// The input does not match the quantity grammar.
    #[error("quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'")]
    Format,
    /// The number has too many digits or none.
    #[error("unable to parse numeric part of quantity")]
    Numeric,
    #[error("unable to parse quantity's suffix")]
    Suffix,
}

/// The notation of a quantity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Format {
    /// `12M`: a suffix for a power of 1000.
    #[default]
    DecimalSi,
    /// `12Mi`: a suffix for a power of 1024.
    BinarySi,
    /// `12e6`
    DecimalExponent,
}

/// An exact quantity with its notation. Equality compares only the values.
#[derive(Debug, Clone, Default)]
pub struct Quantity {
    /// The significant digits, without trailing zeros.
    mantissa: i128,
    /// A power of 10.
    exponent: i32,
    format: Format,
    /// The parsed string, if Kubernetes would serialize it unchanged.
    text: Option<SmolStr>,
}

impl Quantity {
    /// Parses a quantity.
    ///
    /// # Errors
    /// [`QuantityError`]; a number of more than 38 significant digits counts as [`QuantityError::Numeric`].
    pub fn parse(text: &str) -> Result<Self, QuantityError> {
        parse::parse(text)
    }

    /// Parses a quantity from a JSON string or number.
    ///
    /// # Errors
    /// [`QuantityError`]; anything but a string or number is [`QuantityError::Format`].
    pub fn from_json(value: &Value) -> Result<Self, QuantityError> {
        match value {
            Value::String(text) => Self::parse(text),
            Value::Number(number) => Self::parse(&number.to_string()),
            Value::Null => Ok(Self::zero()),
            Value::Bool(_) | Value::Array(_) | Value::Object(_) => Err(QuantityError::Format),
        }
    }

    pub fn zero() -> Self {
        Self::default()
    }

    /// Creates a quantity from an integer.
    pub fn from_units(units: i64, format: Format) -> Self {
        Self::new(i128::from(units), 0, format).unwrap_or_default()
    }

    /// Creates a normalized quantity, or `None` if the mantissa is too long.
    fn new(mut mantissa: i128, mut exponent: i32, format: Format) -> Option<Self> {
        if exponent < MIN_EXPONENT {
            mantissa = divide_by_power_of_ten(mantissa, MIN_EXPONENT.abs_diff(exponent));
            exponent = MIN_EXPONENT;
        }
        if mantissa == 0 {
            exponent = 0;
        } else {
            while mantissa % 10 == 0 {
                mantissa /= 10;
                exponent += 1;
            }
        }
        (mantissa.abs() < MANTISSA_LIMIT).then_some(Self {
            mantissa,
            exponent,
            format,
            text: None,
        })
    }

    pub fn is_zero(&self) -> bool {
        self.mantissa == 0
    }

    /// -1, 0 or 1.
    pub fn signum(&self) -> i32 {
        self.mantissa.signum() as i32
    }

    /// Returns the value in whole units, rounded away from zero and saturating.
    pub fn value(&self) -> i128 {
        self.scaled_value(0)
    }

    /// Returns the value in thousandths, rounded away from zero and saturating.
    pub fn milli(&self) -> i128 {
        self.scaled_value(-3)
    }

    /// Rounds to thousandths, away from zero.
    #[must_use]
    pub fn rounded_to_milli(&self) -> Self {
        if self.exponent >= -3 {
            return self.clone();
        }
        // Rounding only removes digits, so this cannot fail.
        Self::new(self.milli(), -3, self.format).unwrap_or_default()
    }

    /// Returns the value in units of `10^exponent`, rounded away from zero and saturating.
    fn scaled_value(&self, exponent: i32) -> i128 {
        let saturated = if self.mantissa < 0 { i128::MIN } else { i128::MAX };
        if self.exponent < exponent {
            return divide_by_power_of_ten(self.mantissa, self.exponent.abs_diff(exponent));
        }
        if self.mantissa == 0 {
            return 0;
        }
        10_i128
            .checked_pow(self.exponent.abs_diff(exponent))
            .and_then(|factor| self.mantissa.checked_mul(factor))
            .unwrap_or(saturated)
    }

    /// Converts to a float, which may lose precision.
    pub fn as_f64(&self) -> f64 {
        self.mantissa as f64 * 10_f64.powi(self.exponent)
    }

    /// Adds, keeping this format (or `other`'s if this is zero). Returns `None` on overflow.
    pub fn checked_add(&self, other: &Self) -> Option<Self> {
        let exponent = self.exponent.min(other.exponent);
        let aligned = |quantity: &Self| {
            if quantity.mantissa == 0 {
                return Some(0);
            }
            10_i128
                .checked_pow(quantity.exponent.abs_diff(exponent))
                .and_then(|factor| quantity.mantissa.checked_mul(factor))
        };
        let sum = aligned(self)?.checked_add(aligned(other)?)?;
        let format = if self.is_zero() { other.format } else { self.format };
        Self::new(sum, exponent, format)
    }

    /// Subtracts, keeping this format (or `other`'s if this is zero). Returns `None` on overflow.
    pub fn checked_sub(&self, other: &Self) -> Option<Self> {
        self.checked_add(&other.negated())
    }

    /// Returns the negated quantity.
    #[must_use]
    pub fn negated(&self) -> Self {
        Self {
            mantissa: -self.mantissa,
            text: None,
            ..self.clone()
        }
    }

    /// Returns the digits and the largest possible exponent that is a multiple of three.
    fn decimal_form(&self) -> (String, i32) {
        let mut exponent = self.exponent.div_euclid(3) * 3;
        if self.format != Format::DecimalExponent {
            exponent = exponent.min(18);
        }
        let zeros = self.exponent.abs_diff(exponent) as usize;
        (format!("{}{}", self.mantissa, "0".repeat(zeros)), exponent)
    }

    fn binary_form(&self) -> Option<(i128, usize)> {
        if self.exponent < 0 {
            return None;
        }
        let mut whole = self.scaled_value(0);
        if whole.abs() < 1024 || whole.abs() == i128::MAX {
            return None;
        }
        let mut power = 0;
        while whole % 1024 == 0 && power < 6 {
            whole /= 1024;
            power += 1;
        }
        Some((whole, power))
    }
}

/// Divides by a power of ten, rounding away from zero.
fn divide_by_power_of_ten(mantissa: i128, digits: u32) -> i128 {
    match 10_i128.checked_pow(digits) {
        Some(factor) => {
            let whole = mantissa / factor;
            if mantissa % factor == 0 {
                whole
            } else {
                whole + mantissa.signum()
            }
        }
        None => mantissa.signum(),
    }
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Quantity {}

impl PartialOrd for Quantity {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Quantity {
    fn cmp(&self, other: &Self) -> Ordering {
        let sign = self.mantissa.signum();
        if sign != other.mantissa.signum() || sign == 0 {
            return self.mantissa.signum().cmp(&other.mantissa.signum());
        }
        let magnitude = |quantity: &Self| {
            let digits = quantity.mantissa.unsigned_abs().ilog10() as i32 + 1;
            i64::from(digits) + i64::from(quantity.exponent)
        };
        let order = magnitude(self).cmp(&magnitude(other)).then_with(|| {
            // The orders of magnitude are equal, so aligning only extends the shorter mantissa to the other's length.
            let exponent = self.exponent.min(other.exponent);
            let aligned = |quantity: &Self| {
                quantity.mantissa.unsigned_abs() * 10_u128.pow(quantity.exponent.abs_diff(exponent))
            };
            aligned(self).cmp(&aligned(other))
        });
        if sign > 0 { order } else { order.reverse() }
    }
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(text) = &self.text {
            return f.write_str(text);
        }
        if self.mantissa == 0 {
            return f.write_str("0");
        }
        let binary = match self.format {
            Format::BinarySi => self.binary_form(),
            Format::DecimalSi | Format::DecimalExponent => None,
        };
        if let Some((number, power)) = binary {
            let suffix = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"][power];
            return write!(f, "{number}{suffix}");
        }
        let (number, exponent) = self.decimal_form();
        match (self.format, exponent) {
            (_, 0) => f.write_str(&number),
            (Format::DecimalExponent, _) => write!(f, "{number}e{exponent}"),
            (Format::DecimalSi | Format::BinarySi, _) => {
                let suffixes = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];
                let at = usize::try_from(exponent / 3 + 3).unwrap_or_default();
                write!(f, "{number}{}", suffixes.get(at).copied().unwrap_or_default())
            }
        }
    }
}

impl std::str::FromStr for Quantity {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        Self::parse(text)
    }
}

//! Go's `fmt`: how one value is printed for one verb. `printf` parses format strings.

mod printf;

pub(crate) use printf::printf;

use crate::number::format_float;
use crate::runtime::{Result, Runtime};
use crate::text::{self, Buffer};
use crate::value::{Str, Value};

/// A format verb with its width, precision and flags: `+`, `-`, `#` (sharp), space and `0`.
#[derive(Clone, Copy, Default)]
struct FormatSpec {
    verb: char,
    plus: bool,
    minus: bool,
    sharp: bool,
    space: bool,
    zero: bool,
    /// `%#v`.
    go_syntax: bool,
    width: usize,
    precision: Option<usize>,
}

/// Writes the value as `%v` does.
pub(crate) fn write(runtime: &Runtime<'_>, out: &mut Buffer, value: &Value) -> Result<()> {
    FormatSpec::default()
        .with_verb('v')
        .write_value(runtime, out, value, 0)
}

/// The value as `%v` prints it.
pub(crate) fn to_string(runtime: &Runtime<'_>, value: &Value) -> Result<Str> {
    if let Value::String(text) = value {
        return Ok(text.clone());
    }
    let mut out = Buffer::default();
    write(runtime, &mut out, value)?;
    Ok(out.bytes().into())
}

/// Go's `Sprint`: a space goes between two values unless one is a string.
pub(crate) fn print(runtime: &Runtime<'_>, values: &[Value]) -> Result<Buffer> {
    let mut out = Buffer::default();
    let mut follows_string = true;
    for value in values {
        let is_string = matches!(value, Value::String(_));
        if !is_string && !follows_string {
            out.push(" ")?;
        }
        write(runtime, &mut out, value)?;
        follows_string = is_string;
    }
    Ok(out)
}

impl FormatSpec {
    fn with_verb(self, verb: char) -> Self {
        Self { verb, ..self }
    }

    fn pads_with_zeros(self) -> bool {
        self.zero && !self.minus
    }

    fn pad(self, out: &mut Buffer, text: impl AsRef<[u8]>) -> Result<()> {
        let padding = self.width - text::runes(text.as_ref()).take(self.width).count();
        if self.minus {
            out.push(text)?;
            return out.repeat(b" ", padding);
        }
        out.repeat(if self.zero { b"0" } else { b" " }, padding)?;
        out.push(text)
    }

    fn pad_with_spaces(self, out: &mut Buffer, text: impl AsRef<[u8]>) -> Result<()> {
        Self { zero: false, ..self }.pad(out, text)
    }

    fn sign(self, is_negative: bool) -> &'static str {
        match (is_negative, self.plus, self.space) {
            (true, ..) => "-",
            (_, true, _) => "+",
            (.., true) => " ",
            _ => "",
        }
    }

    fn write_value(self, runtime: &Runtime<'_>, out: &mut Buffer, value: &Value, depth: usize) -> Result<()> {
        runtime.charge_visit(value, depth)?;
        let separator = if self.go_syntax { ", " } else { " " };
        match value {
            _ if self.verb == 'T' && value.is_nil() => self.pad(out, value.type_name()),
            _ if self.verb == 'T' => self
                .with_verb('s')
                .write_string(out, value.type_name().as_bytes()),
            Value::List(_) | Value::Dict(_) if self.verb == 'w' => self.write_bad_verb(runtime, out, value),
            Value::List(list) if self.go_syntax && list.is_nil => {
                out.push(format!("{}(nil)", value.type_name()))
            }
            Value::Dict(dict) if self.go_syntax && dict.is_nil => {
                out.push(format!("{}(nil)", value.type_name()))
            }
            Value::List(list) => self.write_enclosed(out, value, "[", |out| {
                out.join(&list.items, separator, |out, item| {
                    self.write_value(runtime, out, item, depth + 1)
                })
            }),
            Value::Dict(dict) => self.write_enclosed(out, value, "map[", |out| {
                out.join(dict.entries.borrow().iter(), separator, |out, (key, item)| {
                    self.write_value(runtime, out, &Value::String(key.clone()), depth + 1)?;
                    out.push(":")?;
                    self.write_value(runtime, out, item, depth + 1)
                })
            }),
            Value::Missing | Value::Nil if depth > 0 => out.push(if self.go_syntax {
                "interface {}(nil)"
            } else {
                "<nil>"
            }),
            _ => self.write_scalar(runtime, out, value),
        }
    }

    fn write_enclosed(
        self,
        out: &mut Buffer,
        container: &Value,
        opening: &str,
        write: impl FnOnce(&mut Buffer) -> Result<()>,
    ) -> Result<()> {
        if self.go_syntax {
            out.push(container.type_name())?;
        }
        out.push(if self.go_syntax { "{" } else { opening })?;
        write(out)?;
        out.push(if self.go_syntax { "}" } else { "]" })
    }

    fn write_scalar(self, runtime: &Runtime<'_>, out: &mut Buffer, value: &Value) -> Result<()> {
        runtime.charge_scan(self.precision.unwrap_or(0))?;
        match (value, value.as_integer(), self.verb) {
            (Value::Missing | Value::Nil, _, 'v') => self.pad(out, "<nil>"),
            (Value::Bool(value), _, 'v' | 't') => self.pad(out, value.to_string()),
            (Value::Uint8(_) | Value::Uint64(_), Some(number), 'v') if self.go_syntax => {
                Self { sharp: true, ..self }
                    .with_verb('x')
                    .write_integer(out, number)
            }
            (_, Some(number), 'v' | 'd' | 'b' | 'o' | 'O' | 'x' | 'X') => self.write_integer(out, number),
            (_, Some(number), 'c' | 'q' | 'U') => self.write_character(out, number as u64),
            (Value::Float(value), _, 'v' | 'b' | 'e' | 'E' | 'f' | 'F' | 'g' | 'G' | 'x' | 'X') => {
                self.write_float(out, *value)
            }
            (Value::String(text), _, 'v' | 's' | 'q' | 'x' | 'X') => self.write_string(out, text),
            (Value::Time(time), _, 'v' | 's' | 'q' | 'x' | 'X') => {
                self.write_string(out, time.to_string().as_bytes())
            }
            (Value::Version(version), _, 'v' | 's' | 'q' | 'x' | 'X') => {
                self.write_string(out, version.to_string().as_bytes())
            }
            _ => self.write_bad_verb(runtime, out, value),
        }
    }

    fn write_bad_verb(self, runtime: &Runtime<'_>, out: &mut Buffer, value: &Value) -> Result<()> {
        out.push(format!("%!{}({}", self.verb, value.type_name()))?;
        if !value.is_nil() {
            out.push("=")?;
            self.with_verb('v').write_value(runtime, out, value, 0)?;
        }
        out.push(")")
    }

    fn write_integer(self, out: &mut Buffer, number: i128) -> Result<()> {
        if self.precision == Some(0) && number == 0 {
            return self.pad_with_spaces(out, "");
        }
        let (sign, magnitude) = (self.sign(number < 0), number.unsigned_abs());
        let (prefix, digits) = match self.verb {
            'b' => ("0b", format!("{magnitude:b}")),
            'o' | 'O' => ("0", format!("{magnitude:o}")),
            'x' => ("0x", format!("{magnitude:x}")),
            'X' => ("0X", format!("{magnitude:X}")),
            _ => ("", magnitude.to_string()),
        };
        let min_digits = if self.pads_with_zeros() {
            self.width.saturating_sub(sign.len())
        } else {
            0
        };
        let digits = "0".repeat(self.precision.unwrap_or(min_digits).saturating_sub(digits.len())) + &digits;
        let has_prefix = self.sharp && !(prefix == "0" && digits.starts_with('0'));
        let prefix = if has_prefix { prefix } else { "" };
        let octal = if self.verb == 'O' { "0o" } else { "" };
        self.pad_with_spaces(out, format!("{sign}{octal}{prefix}{digits}"))
    }

    fn write_character(self, out: &mut Buffer, code: u64) -> Result<()> {
        let character = u32::try_from(code).ok().and_then(char::from_u32);
        let text = character.unwrap_or(char::REPLACEMENT_CHARACTER).to_string();
        match self.verb {
            'c' => self.pad(out, text),
            'q' => self.pad(out, self.quote(text.as_bytes(), '\'')),
            _ => {
                let digits = format!("{code:04X}");
                let zeros = "0".repeat(self.precision.unwrap_or(0).saturating_sub(digits.len()));
                let quoted_char = character.filter(|c| self.sharp && text::is_printable(*c));
                let quoted_char = quoted_char.map(|c| format!(" '{c}'")).unwrap_or_default();
                self.pad_with_spaces(out, format!("U+{zeros}{digits}{quoted_char}"))
            }
        }
    }

    fn quote(self, bytes: &[u8], quote_char: char) -> String {
        text::quote(
            bytes,
            quote_char,
            if self.plus {
                |c| c.is_ascii()
            } else {
                text::is_printable
            },
        )
    }

    fn write_float(self, out: &mut Buffer, value: f64) -> Result<()> {
        if value.is_nan() {
            return self.pad_with_spaces(out, format!("{}NaN", self.sign(false)));
        }
        let sign = self.sign(value.is_sign_negative());
        if value.is_infinite() {
            return self.pad_with_spaces(out, format!("{}Inf", if sign.is_empty() { "+" } else { sign }));
        }
        let verb = if self.verb == 'v' {
            'g'
        } else {
            self.verb.to_ascii_lowercase()
        };
        let mut digits = format_float(value.abs(), verb, self.precision);
        if self.sharp && verb != 'b' {
            let significant = if matches!(self.verb, 'v' | 'g' | 'G' | 'x') {
                self.precision.unwrap_or(6)
            } else {
                0
            };
            digits = force_decimal_point(&digits, if verb == 'x' { 'p' } else { 'e' }, significant);
        }
        if self.verb.is_ascii_uppercase() {
            digits.make_ascii_uppercase();
        }
        let zero_padded_width = if self.pads_with_zeros() { self.width } else { 0 };
        let zeros = "0".repeat(zero_padded_width.saturating_sub(sign.len() + digits.len()));
        self.pad(out, format!("{sign}{zeros}{digits}"))
    }

    fn write_string(self, out: &mut Buffer, bytes: &[u8]) -> Result<()> {
        if matches!(self.verb, 'x' | 'X') {
            return self.write_hex(
                out,
                &bytes[..bytes.len().min(self.precision.unwrap_or(usize::MAX))],
            );
        }
        let bytes = match self.precision {
            Some(count) => &bytes[..text::runes(bytes).take(count).map(|(_, rune)| rune.len()).sum()],
            None => bytes,
        };
        let can_backquote = |(c, rune)| {
            !text::is_invalid_utf8(c, rune)
                && !matches!(c, '\0'..='\x08' | '\n'..='\x1f' | '\x7f' | '`' | '\u{feff}')
        };
        if self.verb != 'q' && !self.go_syntax {
            self.pad(out, bytes)
        } else if self.sharp && text::runes(bytes).all(can_backquote) {
            self.pad(out, [b"`", bytes, b"`"].concat())
        } else {
            self.pad(out, self.quote(bytes, '"'))
        }
    }

    fn write_hex(self, out: &mut Buffer, bytes: &[u8]) -> Result<()> {
        let mut text = Buffer::default();
        text.join(
            bytes.iter().enumerate(),
            if self.space { " " } else { "" },
            |text, (at, byte)| {
                let prefix = if self.sharp && (self.space || at == 0) {
                    "0x"
                } else {
                    ""
                };
                let digits = format!("{prefix}{byte:02x}");
                text.push(if self.verb == 'X' {
                    digits.to_ascii_uppercase()
                } else {
                    digits
                })
            },
        )?;
        self.pad(out, text.bytes())
    }
}

/// Applies the `#` flag to a float: always writes a decimal point, and pads with zeros to `significant` digits.
fn force_decimal_point(number: &str, exponent_mark: char, significant: usize) -> String {
    let (mantissa, exponent) = number.split_at(number.find(exponent_mark).unwrap_or(number.len()));
    let digit_count = mantissa.trim_start_matches(['0', '.']).replace('.', "").len();
    let point = if mantissa.contains('.') { "" } else { "." };
    let zeros = "0".repeat(significant.saturating_sub(digit_count + usize::from(mantissa == "0")));
    format!("{mantissa}{point}{zeros}{exponent}")
}

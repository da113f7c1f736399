//! JSON as Go's `encoding/json` writes and reads it.

use super::{Call, FunctionSpec, or_default};
use crate::format;
use crate::runtime::{DICT_BYTES, ENTRY_BYTES, Result, Runtime};
use crate::text::{self, Buffer};
use crate::value::Value;

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `a` any, `s` string.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[
    ("toJson", "a", |call| {
        or_default(encode(call, JsonStyle::Compact), Value::string(""))
    }),
    ("mustToJson", "a", |call| encode(call, JsonStyle::Compact)),
    ("toPrettyJson", "a", |call| {
        or_default(encode(call, JsonStyle::Pretty), Value::string(""))
    }),
    ("mustToPrettyJson", "a", |call| encode(call, JsonStyle::Pretty)),
    ("toRawJson mustToRawJson", "a", |call| {
        encode(call, JsonStyle::Raw)
    }),
    ("fromJson", "s", |call| or_default(decode(call), Value::Nil)),
    ("mustFromJson", "s", decode),
];

/// Every number becomes a `float64`.
fn decode(call: &Call<'_>) -> Result<Value> {
    let text = call.text_arg(0);
    // Charge the parser's tree against the limits before building it.
    let count = |byte| memchr::memchr_iter(byte, text.as_bytes()).count();
    call.runtime
        .charge_memory(count(b'{') * DICT_BYTES + (count(b',') + count(b'[')) * ENTRY_BYTES)?;
    let json = serde_json::from_str(&text).map_err(|error| format!("invalid JSON: {error}"))?;
    call.runtime.convert_json(&json, |_| None, 0)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum JsonStyle {
    Compact,
    Pretty,
    /// Compact, and `<`, `>` and `&` are not escaped.
    Raw,
}

fn encode(call: &Call<'_>, style: JsonStyle) -> Result<Value> {
    let mut out = Buffer::default();
    style.write_value(call.runtime, &mut out, &call.args[0], 0)?;
    Ok(out.into())
}

pub(super) fn arguments(call: &Call<'_>) -> Result<Value> {
    let mut out = Buffer::default();
    out.push("[")?;
    out.join(call.args, ",", |out, it| {
        JsonStyle::Raw.write_value(call.runtime, out, it, 0)
    })?;
    out.push("]")?;
    Ok(out.into())
}

impl JsonStyle {
    fn write_value(self, runtime: &Runtime<'_>, out: &mut Buffer, value: &Value, depth: usize) -> Result<()> {
        runtime.charge_visit(value, depth)?;
        match value {
            Value::List(list) if !list.is_nil => {
                out.push("[")?;
                out.join(&list.items, ",", |out, item| {
                    self.write_newline(out, depth + 1)?;
                    self.write_value(runtime, out, item, depth + 1)
                })?;
                self.write_closing_bracket(out, value, depth, "]")
            }
            Value::Dict(dict) if !dict.is_nil => {
                out.push("{")?;
                out.join(dict.entries.borrow().iter(), ",", |out, (key, item)| {
                    self.write_newline(out, depth + 1)?;
                    runtime.charge_scan(key.len())?;
                    self.write_string(out, key)?;
                    out.push(if self == Self::Pretty { ": " } else { ":" })?;
                    self.write_value(runtime, out, item, depth + 1)
                })?;
                self.write_closing_bracket(out, value, depth, "}")
            }
            Value::Missing | Value::Nil | Value::List(_) | Value::Dict(_) => out.push("null"),
            Value::Float(number) => out.push(format_float(*number)?),
            Value::String(text) => self.write_string(out, text),
            Value::Time(time) => {
                self.write_string(out, time.format("2006-01-02T15:04:05.999999999Z07:00").as_bytes())
            }
            Value::Version(version) => self.write_string(out, version.to_string().as_bytes()),
            _ => format::write(runtime, out, value),
        }
    }

    fn write_newline(self, out: &mut Buffer, depth: usize) -> Result<()> {
        if self == Self::Pretty {
            out.push("\n")?;
            out.repeat(b"  ", depth)?;
        }
        Ok(())
    }

    fn write_closing_bracket(
        self,
        out: &mut Buffer,
        container: &Value,
        depth: usize,
        bracket: &str,
    ) -> Result<()> {
        if container.is_truthy() {
            self.write_newline(out, depth)?;
        }
        out.push(bracket)
    }

    fn write_string(self, out: &mut Buffer, bytes: &[u8]) -> Result<()> {
        out.push("\"")?;
        for (c, rune) in text::runes(bytes) {
            let is_html = matches!(c, '<' | '>' | '&') && self != Self::Raw;
            match c {
                '"' | '\\' => out.push([b'\\', rune[0]]),
                '\x08' => out.push("\\b"),
                '\x0c' => out.push("\\f"),
                '\n' => out.push("\\n"),
                '\r' => out.push("\\r"),
                '\t' => out.push("\\t"),
                _ if is_html
                    || matches!(c, ..' ' | '\u{2028}' | '\u{2029}')
                    || text::is_invalid_utf8(c, rune) =>
                {
                    out.push(format!("\\u{:04x}", u32::from(c)))
                }
                _ => out.push(rune),
            }?;
        }
        out.push("\"")
    }
}

fn format_float(number: f64) -> Result<String> {
    match number.abs() {
        0.0 | 1e-6..1e21 => Ok(number.to_string()),
        ..1e-6 => Ok(format!("{number:e}")),
        _ if number.is_finite() => Ok(format!("{number:e}").replace('e', "e+")),
        _ => Err("JSON has no NaN or infinity".into()),
    }
}

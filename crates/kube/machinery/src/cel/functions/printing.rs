//! CEL string formatting: `"%s of %d".format([…])` and `strings.quote`.

use data_encoding::HEXLOWER;

use super::super::CelError;
use super::super::lex::ESCAPES;
use super::super::meter::Meter;
use super::super::value::Val;
use crate::field;

/// A formatting clause, such as `%.2f`. Its verb is `s` (string), `d` (decimal), `f` (fixed-point), `e` (scientific),
/// `b` (binary), `o` (octal), or `x` or `X` (hexadecimal).
#[derive(Clone, Copy)]
pub(in crate::cel) struct FormatClause {
    verb: char,
    digits: usize,
}

/// Plain text, and the clause that follows it.
type Piece<'a> = (&'a str, Option<FormatClause>);

/// Splits a format string into pieces, stopping at the first malformed one.
pub(in crate::cel) fn split_format_string(mut rest: &str) -> impl Iterator<Item = Result<Piece<'_>, String>> {
    std::iter::from_fn(move || {
        let text = Some(std::mem::take(&mut rest)).filter(|text| !text.is_empty())?;
        let Some((plain, clause)) = text.split_once('%') else {
            return Some(Ok((text, None)));
        };
        let (digits, clause) = clause.strip_prefix('.').map_or((6, clause), |clause| {
            let verb = clause.trim_start_matches(|c: char| c.is_ascii_digit());
            (
                clause[..clause.len() - verb.len()].parse().unwrap_or(0).min(100),
                verb,
            )
        });
        let piece = match clause.chars().next() {
            Some('%') => Ok((&text[..=plain.len()], None)),
            Some(verb) if "sdfeboxX".contains(verb) => Ok((plain, Some(FormatClause { verb, digits }))),
            Some(verb) => Err(format!(
                "could not parse formatting clause: unrecognized formatting clause \"{verb}\""
            )),
            None => Err("unexpected end of string".to_owned()),
        };
        Some(piece.inspect(|_| rest = &clause[1..]))
    })
}

impl FormatClause {
    /// Checks that the clause can format values of a type.
    pub(in crate::cel) fn check_type(self, type_name: &str) -> Result<(), String> {
        let why = match (self.verb, type_name) {
            ('s', _) | (_, "dyn") | ('b', "bool") | ('x' | 'X', "string" | "bytes") => return Ok(()),
            ('f' | 'e', "double" | "string") => return Ok(()),
            ('f', _) => "fixed-point clause can only be used on doubles",
            ('e', _) => "scientific clause can only be used on doubles",
            (_, "int" | "uint") => return Ok(()),
            ('d', _) => "decimal clause can only be used on integers",
            ('o', _) => "octal clause can only be used on integers",
            ('b', _) => "only integers and bools can be formatted as binary",
            _ => "only integers, byte buffers, and strings can be formatted as hex",
        };
        Err(format!("error during formatting: {why}, was given {type_name}"))
    }

    fn format_value(self, value: &Val<'_>) -> String {
        let integer = value.as_i128().unwrap_or_default();
        let (sign, integer) = (if integer < 0 { "-" } else { "" }, integer.unsigned_abs());
        match (self.verb, value) {
            ('X', _) => Self { verb: 'x', ..self }.format_value(value).to_uppercase(),
            ('x', Val::Text(text)) => HEXLOWER.encode(text.as_bytes()),
            ('x', Val::Bytes(bytes)) => HEXLOWER.encode(bytes),
            ('x', _) => format!("{sign}{integer:x}"),
            ('o', _) => format!("{sign}{integer:o}"),
            ('b', Val::Bool(boolean)) => u8::from(*boolean).to_string(),
            ('b', _) => format!("{sign}{integer:b}"),
            ('f', Val::Double(float)) => group_thousands(format!("{float:.*}", self.digits)),
            ('e', Val::Double(float)) => format_scientific(*float),
            _ if value.len().is_some() => format_literal(value),
            _ => value.to_display_string(),
        }
    }
}

/// Inserts thousands separators.
fn group_thousands(mut number: String) -> String {
    let mut end = number.find('.').unwrap_or(number.len());
    while end > 3 + usize::from(number.starts_with('-')) {
        end -= 3;
        number.insert(end, ',');
    }
    number
}

/// Formats a number like `1.500000×10⁰³`.
fn format_scientific(float: f64) -> String {
    let text = format!("{float:.6e}");
    let Some((digits, exponent)) = text.split_once('e') else {
        return text;
    };
    let (sign, exponent) = exponent
        .strip_prefix('-')
        .map_or(("", exponent), |rest| ("⁻", rest));
    let to_superscript = |digit: u8| "⁰¹²³⁴⁵⁶⁷⁸⁹".chars().nth(usize::from(digit - b'0'));
    let superscript: String = format!("{exponent:0>2}")
        .bytes()
        .filter_map(to_superscript)
        .collect();
    format!("{digits}×10{sign}{superscript}")
}

/// Formats a value as a CEL literal.
fn format_literal(value: &Val<'_>) -> String {
    if let Some(items) = value.items() {
        return format!(
            "[{}]",
            Vec::from_iter(items.iter().map(format_literal)).join(", ")
        );
    }
    if let Some(entries) = value.entries() {
        let mut entries = Vec::from_iter(
            entries.map(|(key, value)| format!("{}:{}", format_literal(&key), format_literal(&value))),
        );
        entries.sort();
        return format!("{{{}}}", entries.join(", "));
    }
    let quoted = || field::quote(&value.to_display_string());
    match value.type_name() {
        "double" => format!("{:.6}", value.as_f64().unwrap_or_default()),
        "string" => quoted(),
        "bytes" => format!("b{}", quoted()),
        "google.protobuf.Duration" => format!("duration({})", quoted()),
        "google.protobuf.Timestamp" => format!("timestamp({})", quoted()),
        _ => value.to_display_string(),
    }
}

pub(super) fn format(
    template: &str,
    arguments: &[Val<'_>],
    meter: &mut Meter<'_>,
) -> Result<String, CelError> {
    let (mut out, mut argument_index) = (String::new(), 0);
    for piece in split_format_string(template) {
        let (plain, clause) = piece.map_err(CelError::Evaluate)?;
        out.push_str(plain);
        let Some(clause) = clause else { continue };
        let Some(value) = arguments.get(argument_index) else {
            return super::fail(format!("index {argument_index} out of range"));
        };
        clause.check_type(value.type_name()).map_err(CelError::Evaluate)?;
        meter.charge_string(value.max_display_bytes())?;
        out.push_str(&clause.format_value(value));
        meter.check_length(out.len())?;
        argument_index += 1;
    }
    meter.charge_string(out.len())?;
    Ok(out)
}

pub(super) fn quote(text: &str) -> String {
    let mut out = String::from('"');
    for c in text.chars() {
        match ESCAPES.into_iter().find(|(_, control)| *control == c) {
            Some((letter, _)) => out.extend(['\\', letter]),
            None if matches!(c, '"' | '\\') => out.extend(['\\', c]),
            None => out.push(c),
        }
    }
    out + "\""
}

//! CEL string functions.

use super::super::CelError;
use super::super::meter::Meter;
use super::super::value::Val;
use super::{CallResult, fail, printing};

/// Converts an argument to a character index. Fails if it is out of range.
fn char_index(value: &Val<'_>, limit: usize) -> Result<usize, CelError> {
    let at = value.as_i64().and_then(|at| usize::try_from(at).ok());
    match at.filter(|at| *at <= limit) {
        Some(at) => Ok(at),
        None => fail(format!("index out of range: {}", value.summarize())),
    }
}

/// Converts a match's byte offset to a character index.
fn index_result<'a>(at: Option<usize>, text: &str) -> Val<'a> {
    match at {
        Some(at) => Val::from_usize(text[..at].chars().count()),
        None => Val::Int(-1),
    }
}

/// Converts a character index to a byte offset.
fn byte_offset(text: &str, at: usize) -> usize {
    text.char_indices().nth(at).map_or(text.len(), |(byte, _)| byte)
}

pub(super) fn call_string_function<'a>(
    name: &str,
    values: &[Val<'a>],
    meter: &mut Meter<'_>,
) -> CallResult<'a> {
    let Some((Val::Text(text), rest)) = values.split_first() else {
        return Ok(None);
    };
    let length = || text.chars().count();
    let result = match (name, rest) {
        ("contains", [Val::Text(other)]) => Val::Bool(text.contains(&**other)),
        ("startsWith", [Val::Text(other)]) => Val::Bool(text.starts_with(&**other)),
        ("endsWith", [Val::Text(other)]) => Val::Bool(text.ends_with(&**other)),
        ("matches", [Val::Text(other)]) => Val::Bool(meter.compiled_pattern(other, text)?.is_match(text)),
        ("find", [Val::Text(other)]) => {
            Val::text(meter.compiled_pattern(other, text)?.find_all(text, 1).concat())
        }
        ("findAll", [Val::Text(other)]) => find_all(text, other, usize::MAX, meter)?,
        ("findAll", [Val::Text(other), limit]) => {
            let limit = usize::try_from(limit.as_i64().unwrap_or(-1));
            find_all(text, other, limit.unwrap_or(usize::MAX), meter)?
        }
        ("lowerAscii", []) => Val::text(text.to_ascii_lowercase()),
        ("upperAscii", []) => Val::text(text.to_ascii_uppercase()),
        ("strings.quote", []) => {
            let quoted = printing::quote(text);
            meter.charge_string(quoted.len())?;
            Val::text(quoted)
        }
        ("format", [arguments]) => match arguments.items() {
            Some(arguments) => Val::text(printing::format(text, &arguments, meter)?),
            None => return Ok(None),
        },
        ("trim", []) => Val::text(text.trim()),
        ("charAt", [at]) => {
            let at = char_index(at, length())?;
            Val::text(text.chars().nth(at).map(String::from).unwrap_or_default())
        }
        ("indexOf" | "lastIndexOf", [Val::Text(_), from]) if char_index(from, usize::MAX)? > length() => {
            Val::Int(-1)
        }
        ("indexOf", [Val::Text(other)]) => index_result(text.find(&**other), text),
        ("indexOf", [Val::Text(other), from]) => {
            let from = byte_offset(text, char_index(from, length())?);
            index_result(text[from..].find(&**other).map(|at| at + from), text)
        }
        ("lastIndexOf", [Val::Text(other)]) => index_result(text.rfind(&**other), text),
        ("lastIndexOf", [Val::Text(other), until]) => {
            let until = char_index(until, length())?;
            let end = (byte_offset(text, until) + other.len()).min(text.len());
            let head = &text[..text.floor_char_boundary(end)];
            index_result(head.rfind(&**other), text)
        }
        ("replace", [Val::Text(from), Val::Text(to)]) => replace(text, from, to, usize::MAX, meter)?,
        ("replace", [Val::Text(from), Val::Text(to), limit]) => {
            let limit = usize::try_from(limit.as_i64().unwrap_or(-1));
            replace(text, from, to, limit.unwrap_or(usize::MAX), meter)?
        }
        ("split", [Val::Text(separator)]) => split(text, separator, -1, meter)?,
        ("split", [Val::Text(separator), limit]) => {
            split(text, separator, limit.as_i64().unwrap_or(-1), meter)?
        }
        ("substring", [start]) => {
            let start = char_index(start, length())?;
            Val::text(&text[byte_offset(text, start)..])
        }
        ("substring", [start, end]) => {
            let (start, end) = (char_index(start, length())?, char_index(end, length())?);
            if start > end {
                return fail(format!("invalid substring range. start: {start}, end: {end}"));
            }
            Val::text(&text[byte_offset(text, start)..byte_offset(text, end)])
        }
        _ => return Ok(None),
    };
    Ok(Some(result))
}

fn find_all<'a>(text: &str, pattern: &str, limit: usize, meter: &mut Meter<'_>) -> Result<Val<'a>, CelError> {
    let pattern = meter.compiled_pattern(pattern, text)?;
    let matches = pattern.find_all(text, limit.min(meter.remaining_steps().saturating_add(1)));
    meter.charge_steps(matches.len())?;
    Ok(Val::list(matches.into_iter().map(Val::text).collect()))
}

fn replace<'a>(
    text: &str,
    from: &str,
    to: &str,
    limit: usize,
    meter: &mut Meter<'_>,
) -> Result<Val<'a>, CelError> {
    let count = text.matches(from).take(limit).count();
    let unreplaced_bytes = text.len().saturating_sub(count.saturating_mul(from.len()));
    meter.charge_string(count.saturating_mul(to.len()).saturating_add(unreplaced_bytes))?;
    Ok(Val::text(text.replacen(from, to, limit)))
}

fn split<'a>(text: &str, separator: &str, limit: i64, meter: &mut Meter<'_>) -> Result<Val<'a>, CelError> {
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let mut parts: Vec<Val<'a>> = Vec::new();
    if limit == 0 {
        return Ok(Val::list(parts));
    }
    meter.charge_steps(text.matches(separator).take(limit).count())?;
    if separator.is_empty() {
        let mut rest = text;
        while let Some(c) = rest.chars().next() {
            if parts.len() + 1 == limit {
                parts.push(Val::text(rest));
                break;
            }
            parts.push(Val::text(String::from(c)));
            rest = &rest[c.len_utf8()..];
        }
    } else {
        parts.extend(text.splitn(limit, separator).map(Val::text));
    }
    Ok(Val::list(parts))
}

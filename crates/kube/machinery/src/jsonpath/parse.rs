//! The JSONPath parser.

use serde_json::Value;

use super::{Comparison, Condition, JsonPathError, Operand, Slice, Step};

/// How deep filters and unions may nest.
const MAX_DEPTH: usize = 8;
/// How long a path may be, in bytes.
const MAX_LENGTH: usize = 16 * 1024;

fn syntax_error<T>(text: impl Into<String>) -> Result<T, JsonPathError> {
    Err(JsonPathError::Syntax(text.into()))
}

pub(super) fn parse_steps(text: &str) -> Result<Vec<Step>, JsonPathError> {
    if text.len() > MAX_LENGTH {
        return syntax_error(format!("a path may not be longer than {MAX_LENGTH} bytes"));
    }
    parse_nested(text, 0)
}

fn parse_nested(text: &str, depth: usize) -> Result<Vec<Step>, JsonPathError> {
    if depth > MAX_DEPTH {
        return syntax_error(format!("a path may not nest deeper than {MAX_DEPTH} levels"));
    }
    let mut steps = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        if let Some(after) = rest.strip_prefix("..") {
            if steps.last() == Some(&Step::Recursive) {
                return syntax_error("invalid multiple recursive descent");
            }
            steps.push(Step::Recursive);
            rest = after;
            if rest.starts_with(|c: char| c == '_' || c == '*' || c.is_alphanumeric()) {
                rest = parse_field(rest, &mut steps);
            }
            continue;
        }
        match first {
            ' ' | '@' | '$' => rest = &rest[1..],
            '.' => rest = parse_field(&rest[1..], &mut steps),
            '[' => {
                let inner = until_closing_bracket(&rest[1..])?;
                let after = &rest[inner.len() + 2..];
                let filter = inner
                    .strip_prefix("?(")
                    .and_then(|inner| inner.trim_end().strip_suffix(')'));
                match filter {
                    Some(conditions) => steps.push(Step::Filter(parse_filter(conditions, depth)?)),
                    None => parse_subscript(inner, depth, &mut steps)?,
                }
                rest = after;
            }
            other if other == '_' || other.is_alphanumeric() => {
                let word: String = rest
                    .chars()
                    .take_while(|c| *c == '_' || c.is_alphanumeric())
                    .collect();
                return syntax_error(format!("unrecognized identifier {word}"));
            }
            other => return syntax_error(format!("unrecognized character in action: {other:?}")),
        }
    }
    Ok(steps)
}

/// Checks the syntax of a template action (the part in braces): any sequence of paths, identifiers, numbers and quoted
/// strings, even if it cannot be evaluated.
///
/// # Errors
/// [`JsonPathError::Syntax`]
pub fn check_action(mut rest: &str) -> Result<(), JsonPathError> {
    while let Some(first) = rest.chars().next() {
        let after = &rest[first.len_utf8()..];
        rest = match first {
            '}' => after.split_once('{').unwrap_or_default().1,
            '"' | '\'' => match after.split_once(first) {
                Some((_, after)) => after,
                None => return syntax_error("unterminated quoted string"),
            },
            '+' | '-' | '0'..='9' => {
                let after = after.trim_start_matches(|c: char| c == '.' || c.is_ascii_digit());
                let number = &rest[..rest.len() - after.len()];
                if number.parse::<f64>().is_err() {
                    return syntax_error(format!("cannot parse number {number}"));
                }
                after
            }
            '[' => {
                let (index, after) = rest.split_at(until_closing_bracket(after)?.len() + 2);
                parse_steps(index)?;
                after
            }
            ' ' | '@' | '$' => after,
            '.' if after.starts_with('.') => &after[1..],
            _ if matches!(first, '.' | '_') || first.is_alphanumeric() => parse_field(after, &mut Vec::new()),
            _ => return syntax_error(format!("unrecognized character in action: {first:?}")),
        };
    }
    Ok(())
}

fn ends_field(c: char) -> bool {
    matches!(
        c,
        ' ' | '\t' | '\r' | '\n' | '.' | ',' | '[' | ']' | '$' | '@' | '{' | '}'
    )
}

/// Parses a field name, in which a backslash escapes the next character. Returns the remaining input.
fn parse_field<'a>(text: &'a str, steps: &mut Vec<Step>) -> &'a str {
    let mut name = String::new();
    let mut chars = text.char_indices();
    let mut rest = "";
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => name.extend(chars.next().map(|(_, c)| c)),
            c if ends_field(c) => {
                rest = &text[at..];
                break;
            }
            c => name.push(c),
        }
    }
    match name.as_str() {
        "*" => steps.push(Step::Wildcard),
        // A lone dot: the value itself.
        "" => {}
        _ => steps.push(Step::Field(name)),
    }
    rest
}

/// Returns the input up to the matching closing bracket, skipping quotes and nested brackets.
fn until_closing_bracket(text: &str) -> Result<&str, JsonPathError> {
    let (mut depth, mut quote, mut escaped) = (0_usize, None, false);
    for (at, c) in text.char_indices() {
        match (c, quote) {
            _ if escaped => escaped = false,
            ('\\', _) => escaped = true,
            (c, Some(open)) if c == open => quote = None,
            (_, Some(_)) => {}
            ('"' | '\'', None) => quote = Some(c),
            ('[', None) => depth += 1,
            (']', None) if depth == 0 => return Ok(&text[..at]),
            (']', None) => depth -= 1,
            (_, None) => {}
        }
    }
    syntax_error(if text.starts_with('?') {
        "unterminated filter"
    } else {
        "unterminated array"
    })
}

/// Splits outside of quotes and brackets.
fn split_top_level<'a>(text: &'a str, separator: &str) -> Vec<&'a str> {
    let mut parts = Vec::new();
    let (mut start, mut skip, mut depth, mut quote, mut escaped) = (0, 0, 0_usize, None, false);
    for (at, c) in text.char_indices() {
        if at < skip {
            continue;
        }
        match (c, quote) {
            _ if escaped => escaped = false,
            ('\\', _) => escaped = true,
            (c, Some(open)) if c == open => quote = None,
            (_, Some(_)) => {}
            ('"' | '\'', None) => quote = Some(c),
            ('[' | '(', None) => depth += 1,
            (']' | ')', None) => depth = depth.saturating_sub(1),
            (_, None) if depth == 0 && text[at..].starts_with(separator) => {
                parts.push(&text[start..at]);
                start = at + separator.len();
                skip = start;
            }
            (_, None) => {}
        }
    }
    parts.push(&text[start..]);
    parts
}

fn parse_subscript(inner: &str, depth: usize, steps: &mut Vec<Step>) -> Result<(), JsonPathError> {
    let parts = split_top_level(inner, ",");
    if parts.len() > 1 {
        let mut union = Vec::new();
        for part in parts {
            let mut branch = Vec::new();
            if depth >= MAX_DEPTH {
                return syntax_error(format!("a path may not nest deeper than {MAX_DEPTH} levels"));
            }
            parse_subscript(part.trim(), depth + 1, &mut branch)?;
            union.push(branch);
        }
        steps.push(Step::Union(union));
        return Ok(());
    }
    for quote in ['\'', '"'] {
        let key = inner
            .strip_prefix(quote)
            .and_then(|inner| inner.strip_suffix(quote));
        if let Some(key) = key {
            let path = parse_nested(&format!(".{key}"), depth + 1).unwrap_or_default();
            let literal = key.replace('\\', "");
            steps.push(match path.as_slice() {
                [Step::Field(name)] if *name == literal => Step::Field(literal),
                _ => Step::KeyOrPath(literal, path),
            });
            return Ok(());
        }
    }
    steps.push(Step::Slice(parse_slice(inner)?));
    Ok(())
}

fn parse_slice(text: &str) -> Result<Slice, JsonPathError> {
    if text == "*" {
        return Ok(Slice {
            start: None,
            end: None,
            step: None,
            is_single_index: false,
        });
    }
    let parts: Vec<&str> = text.split(':').collect();
    let number = |part: &str| -> Result<Option<i64>, JsonPathError> {
        if part.is_empty() {
            return Ok(None);
        }
        match part.parse::<i32>() {
            Ok(number) => Ok(Some(i64::from(number))),
            Err(_) => syntax_error(format!("invalid array index {text}")),
        }
    };
    match parts.as_slice() {
        [single] => match number(single)? {
            Some(index) => Ok(Slice {
                start: Some(index),
                end: None,
                step: None,
                is_single_index: true,
            }),
            None => syntax_error(format!("invalid array index {text}")),
        },
        [start, end] | [start, end, ""] => Ok(Slice {
            start: number(start)?,
            end: number(end)?,
            step: None,
            is_single_index: false,
        }),
        [start, end, step] => Ok(Slice {
            start: number(start)?,
            end: number(end)?,
            step: number(step)?,
            is_single_index: false,
        }),
        _ => syntax_error(format!("invalid array index {text}")),
    }
}

fn parse_filter(text: &str, depth: usize) -> Result<Vec<Condition>, JsonPathError> {
    split_top_level(text, "&&")
        .into_iter()
        .map(|term| parse_condition(term.trim(), depth))
        .collect()
}

fn parse_condition(text: &str, depth: usize) -> Result<Condition, JsonPathError> {
    for (operator, comparison) in [
        ("==", Comparison::Equal),
        ("!=", Comparison::NotEqual),
        ("<=", Comparison::LessOrEqual),
        (">=", Comparison::GreaterOrEqual),
        ("<", Comparison::Less),
        (">", Comparison::Greater),
    ] {
        if let [left, right] = split_top_level(text, operator).as_slice() {
            if left.trim().is_empty() || right.trim().is_empty() {
                return syntax_error(format!("incomplete filter {text}"));
            }
            return Ok(Condition {
                left: parse_operand(left.trim(), depth)?,
                right: Some((comparison, parse_operand(right.trim(), depth)?)),
            });
        }
    }
    if split_top_level(text, "=").len() > 1 {
        return syntax_error("unrecognized filter operator =");
    }
    Ok(Condition {
        left: parse_operand(text, depth)?,
        right: None,
    })
}

fn parse_operand(text: &str, depth: usize) -> Result<Operand, JsonPathError> {
    for quote in ['\'', '"'] {
        if let Some(rest) = text.strip_prefix(quote) {
            return match rest.strip_suffix(quote) {
                Some(inner) => Ok(Operand::Literal(Value::String(unquote(inner)))),
                None => syntax_error("unterminated quoted string"),
            };
        }
    }
    if text == "true" || text == "false" {
        return Ok(Operand::Literal(Value::Bool(text == "true")));
    }
    if text.starts_with(|c: char| c.is_ascii_digit() || c == '-' || c == '+') {
        let digits = text.trim_start_matches('+');
        if let Ok(integer) = digits.parse::<i64>() {
            return Ok(Operand::Literal(Value::from(integer)));
        }
        return match digits.parse::<f64>() {
            Ok(float) => Ok(Operand::Literal(Value::from(float))),
            Err(_) => syntax_error(format!("cannot parse number {text}")),
        };
    }
    parse_nested(text, depth + 1).map(Operand::Path)
}

/// Unescapes a quoted string.
pub(super) fn unquote(text: &str) -> String {
    let mut unescaped = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            unescaped.push(c);
            continue;
        }
        match chars.next() {
            Some('n') => unescaped.push('\n'),
            Some('t') => unescaped.push('\t'),
            Some('r') => unescaped.push('\r'),
            Some(other) => unescaped.push(other),
            None => unescaped.push('\\'),
        }
    }
    unescaped
}

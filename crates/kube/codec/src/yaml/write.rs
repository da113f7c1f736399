//! Writes JSON values as block YAML: keys in natural order, lines of text folded past column 80.

use std::cmp::Ordering;

use serde_json::{Map, Number, Value};

use super::scalar::{self, Scalar};

/// Columns after which a line is folded at its next space.
const FOLD_COLUMN: usize = 80;
/// Columns that one level is indented by.
const INDENT: usize = 2;
/// The longest key, in bytes, that is written on one line with its value.
const MAX_SIMPLE_KEY_BYTES: usize = 128;

pub(super) fn write_document(value: &Value) -> String {
    let mut writer = Writer {
        out: String::new(),
        column: 0,
    };
    writer.write_node(value, 0, Position::Root);
    writer.finish_line();
    writer.out
}

/// A node's context, which decides whether it starts on the current line.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Root,
    /// After `key:`; the indentation given is that of the key.
    Value,
    /// After `- `, `? ` or `: `; the indentation given is that of the indicator.
    Indicator,
}

struct Writer {
    out: String,
    column: usize,
}

impl Writer {
    fn push(&mut self, c: char) {
        self.out.push(c);
        self.column += 1;
    }

    fn push_str(&mut self, text: &str) {
        self.out.push_str(text);
        self.column += text.chars().count();
    }

    fn line_break(&mut self) {
        self.out.push('\n');
        self.column = 0;
    }

    fn finish_line(&mut self) {
        if self.column > 0 {
            self.line_break();
        }
    }

    /// Pads the current line with spaces up to column `to`.
    fn indent(&mut self, to: usize) {
        while self.column < to {
            self.push(' ');
        }
    }

    fn write_node(&mut self, value: &Value, indent: usize, position: Position) {
        match value {
            Value::Object(map) if !map.is_empty() => self.write_mapping(map, indent, position),
            Value::Array(items) if !items.is_empty() => self.write_sequence(items, indent, position),
            Value::Object(_) => self.write_inline("{}", position),
            Value::Array(_) => self.write_inline("[]", position),
            Value::Null => self.write_inline("null", position),
            Value::Bool(true) => self.write_inline("true", position),
            Value::Bool(false) => self.write_inline("false", position),
            Value::Number(number) => self.write_inline(&number_text(number), position),
            Value::String(text) => {
                self.write_separator(position);
                self.write_text(text, indent + INDENT);
            }
        }
    }

    /// Writes the space after an indicator.
    fn write_separator(&mut self, position: Position) {
        if position != Position::Root {
            self.push(' ');
        }
    }

    fn write_inline(&mut self, text: &str, position: Position) {
        self.write_separator(position);
        self.push_str(text);
    }

    fn write_mapping(&mut self, map: &Map<String, Value>, indent: usize, position: Position) {
        let indent = match position {
            Position::Root => indent,
            Position::Value => {
                self.finish_line();
                indent + INDENT
            }
            Position::Indicator => indent + INDENT,
        };
        let mut entries: Vec<(&String, &Value)> = map.iter().collect();
        entries.sort_by(|a, b| natural_order(a.0, b.0));
        for (i, (key, value)) in entries.into_iter().enumerate() {
            if i > 0 {
                self.finish_line();
            }
            self.indent(indent);
            let allowed_styles = AllowedStyles::new(key);
            if key.len() <= MAX_SIMPLE_KEY_BYTES && !allowed_styles.is_multiline {
                self.write_simple_key(key, &allowed_styles);
                self.push(':');
                self.write_node(value, indent, Position::Value);
            } else {
                self.push_str("? ");
                self.write_text(key, indent + INDENT);
                self.finish_line();
                self.indent(indent);
                self.push(':');
                self.write_node(value, indent, Position::Indicator);
            }
        }
    }

    fn write_sequence(&mut self, items: &[Value], indent: usize, position: Position) {
        let indent = match position {
            Position::Root => indent,
            Position::Value => {
                // A list is not indented relative to its key.
                self.finish_line();
                indent
            }
            Position::Indicator => indent + INDENT,
        };
        for (i, item) in items.iter().enumerate() {
            if i > 0 {
                self.finish_line();
            }
            self.indent(indent);
            self.push('-');
            self.write_node(item, indent, Position::Indicator);
        }
    }

    fn write_simple_key(&mut self, key: &str, allowed_styles: &AllowedStyles) {
        match choose_style(key, allowed_styles, true) {
            Style::Plain => self.write_folded(key, None),
            Style::Single => self.write_single_quoted(key, None),
            Style::Double | Style::Literal => self.write_double_quoted(key, None),
        }
    }

    fn write_text(&mut self, text: &str, indent: usize) {
        match choose_style(text, &AllowedStyles::new(text), false) {
            Style::Plain => self.write_folded(text, Some(indent)),
            Style::Single => self.write_single_quoted(text, Some(indent)),
            Style::Double => self.write_double_quoted(text, Some(indent)),
            Style::Literal => self.write_literal(text, indent),
        }
    }

    fn fold(&mut self, indent: usize) {
        self.line_break();
        self.indent(indent);
    }

    fn write_folded(&mut self, text: &str, fold_indent: Option<usize>) {
        let mut after_space = false;
        let mut chars = text.chars().peekable();
        while let Some(c) = chars.next() {
            if c == ' ' {
                match fold_indent {
                    Some(indent)
                        if !after_space && self.column > FOLD_COLUMN && chars.peek() != Some(&' ') =>
                    {
                        self.fold(indent)
                    }
                    _ => self.push(c),
                }
                after_space = true;
            } else {
                self.push(c);
                after_space = false;
            }
        }
    }

    fn write_single_quoted(&mut self, text: &str, fold_indent: Option<usize>) {
        self.push('\'');
        let mut after_space = false;
        let mut first = true;
        let mut chars = text.chars().peekable();
        while let Some(c) = chars.next() {
            if c == ' ' {
                let is_inner_space = !first && chars.peek().is_some_and(|next| *next != ' ');
                match fold_indent {
                    Some(indent) if !after_space && self.column > FOLD_COLUMN && is_inner_space => {
                        self.fold(indent)
                    }
                    _ => self.push(c),
                }
                after_space = true;
            } else {
                if c == '\'' {
                    self.push(c);
                }
                self.push(c);
                after_space = false;
            }
            first = false;
        }
        self.push('\'');
    }

    fn write_double_quoted(&mut self, text: &str, fold_indent: Option<usize>) {
        self.push('"');
        let mut after_space = false;
        let mut first = true;
        let mut chars = text.chars().peekable();
        while let Some(c) = chars.next() {
            if c == ' ' {
                match (fold_indent, chars.peek()) {
                    (Some(indent), Some(next)) if !after_space && self.column > FOLD_COLUMN && !first => {
                        let next_is_space = *next == ' ';
                        self.fold(indent);
                        if next_is_space {
                            self.push('\\');
                        }
                    }
                    _ => self.push(c),
                }
                after_space = true;
            } else {
                match escape(c) {
                    Some(escaped) => self.push_str(&escaped),
                    None => self.push(c),
                }
                after_space = false;
            }
            first = false;
        }
        self.push('"');
    }

    fn write_literal(&mut self, text: &str, indent: usize) {
        self.push('|');
        if text.starts_with([' ', '\n']) {
            self.push('2');
        }
        match text.strip_suffix('\n') {
            None => self.push('-'),
            Some(rest) if rest.is_empty() || rest.ends_with('\n') => self.push('+'),
            Some(_) => {}
        }
        self.line_break();
        for line in text.split_inclusive('\n') {
            let (line, has_line_break) = match line.strip_suffix('\n') {
                Some(line) => (line, true),
                None => (line, false),
            };
            if !line.is_empty() {
                self.indent(indent);
                self.push_str(line);
            }
            if has_line_break {
                self.line_break();
            }
        }
    }
}

fn number_text(number: &Number) -> String {
    match number.as_f64() {
        Some(value) if number.is_f64() => {
            let whole = format!("{value}");
            let is_integer =
                value.fract() == 0.0 && (whole.parse::<i64>().is_ok() || whole.parse::<u64>().is_ok());
            if is_integer && whole != "-0" {
                whole
            } else {
                scalar::format_go_float(value)
            }
        }
        _ => number.to_string(),
    }
}

fn escape(c: char) -> Option<String> {
    let short = match c {
        '\0' => '0',
        '\u{7}' => 'a',
        '\u{8}' => 'b',
        '\t' => 't',
        '\n' => 'n',
        '\u{b}' => 'v',
        '\u{c}' => 'f',
        '\r' => 'r',
        '\u{1b}' => 'e',
        '"' => '"',
        '\\' => '\\',
        '\u{85}' => 'N',
        '\u{2028}' => 'L',
        '\u{2029}' => 'P',
        c if is_printable(c) => return None,
        c => {
            let code = u32::from(c);
            return Some(match code {
                0..=0xff => format!("\\x{code:02X}"),
                0x100..=0xffff => format!("\\u{code:04X}"),
                _ => format!("\\U{code:08X}"),
            });
        }
    };
    Some(format!("\\{short}"))
}

fn is_printable(c: char) -> bool {
    matches!(c, '\n' | ' '..='~' | '\u{a0}'..='\u{d7ff}' | '\u{e000}'..='\u{fefe}' | '\u{ff00}'..='\u{fffd}')
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Style {
    Plain,
    Single,
    Double,
    Literal,
}

/// The scalar styles that a string may use in block context.
struct AllowedStyles {
    plain: bool,
    single: bool,
    literal: bool,
    is_multiline: bool,
}

impl AllowedStyles {
    fn new(text: &str) -> Self {
        let mut has_indicators = text.starts_with("---") || text.starts_with("...");
        let (mut has_unprintable, mut has_space_before_newline, mut has_space_after_newline) =
            (false, false, false);
        let (mut is_multiline, mut previous) = (false, None);
        let mut chars = text.chars().peekable();
        while let Some(c) = chars.next() {
            let blank_before = previous.is_none_or(|b| matches!(b, ' ' | '\t' | '\n'));
            let blank_after = chars.peek().is_none_or(|n| matches!(n, ' ' | '\t' | '\n'));
            has_indicators |= match c {
                '#' => blank_before,
                ':' => blank_after,
                '-' | '?' => previous.is_none() && blank_after,
                ',' | '[' | ']' | '{' | '}' | '&' | '*' | '!' | '|' | '>' | '\'' | '"' | '%' | '@' | '`' => {
                    previous.is_none()
                }
                _ => false,
            };
            has_unprintable |= !is_printable(c) || matches!(c, '\u{2028}' | '\u{2029}');
            is_multiline |= matches!(c, '\n' | '\r' | '\u{85}' | '\u{2028}' | '\u{2029}');
            has_space_before_newline |= c == '\n' && previous == Some(' ');
            has_space_after_newline |= c == ' ' && previous == Some('\n');
            previous = Some(c);
        }
        let edges = [text.chars().next(), text.chars().next_back()];
        let has_edge_whitespace = edges.iter().flatten().any(|c| matches!(c, ' ' | '\n'));
        let needs_escapes = has_unprintable || has_space_before_newline;
        Self {
            plain: !(has_indicators
                || has_edge_whitespace
                || is_multiline
                || has_space_after_newline
                || needs_escapes),
            single: !(has_space_after_newline || needs_escapes),
            literal: !needs_escapes && !text.is_empty() && !text.ends_with(' '),
            is_multiline,
        }
    }
}

fn choose_style(text: &str, allowed_styles: &AllowedStyles, simple_key: bool) -> Style {
    if text.contains('\n') {
        return if allowed_styles.literal && !simple_key {
            Style::Literal
        } else {
            Style::Double
        };
    }
    if scalar::resolve(text) != Scalar::Text || scalar::is_base_60(text) {
        return Style::Double;
    }
    match (allowed_styles.plain, allowed_styles.single) {
        (true, _) => Style::Plain,
        (false, true) => Style::Single,
        (false, false) => Style::Double,
    }
}

/// The order of keys: runs of digits as numbers, letters after everything else.
fn natural_order(a: &str, b: &str) -> Ordering {
    let (a, b): (Vec<char>, Vec<char>) = (a.chars().collect(), b.chars().collect());
    let Some(at) = a.iter().zip(&b).position(|(x, y)| x != y) else {
        return a.len().cmp(&b.len());
    };
    match (a[at].is_alphabetic(), b[at].is_alphabetic()) {
        (true, true) => return a[at].cmp(&b[at]),
        (true, false) => return Ordering::Greater,
        (false, true) => return Ordering::Less,
        (false, false) => {}
    }
    // Zeros are significant only after a non-zero digit.
    let follows_nonzero_digit = (a[at] == '0' || b[at] == '0')
        && a[..at]
            .iter()
            .rev()
            .take_while(|c| c.is_numeric())
            .any(|c| *c != '0');
    let digit_run = |text: &[char]| {
        let digits = text[at..].iter().take_while(|c| c.is_ascii_digit());
        let mut value = u128::from(follows_nonzero_digit);
        let mut length = 0usize;
        for digit in digits {
            value = value
                .saturating_mul(10)
                .saturating_add(u128::from(u32::from(*digit) - u32::from('0')));
            length += 1;
        }
        (value, length)
    };
    digit_run(&a).cmp(&digit_run(&b)).then_with(|| a[at].cmp(&b[at]))
}

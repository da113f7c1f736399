//! Makes text from objects safe to print on a terminal.

use std::borrow::Cow;

/// Unicode controls that change the direction of the following text.
const BIDI_CONTROLS: [char; 9] = [
    '\u{202a}', '\u{202b}', '\u{202c}', '\u{202d}', '\u{202e}', '\u{2066}', '\u{2067}', '\u{2068}',
    '\u{2069}',
];

/// Makes untrusted text, such as a member's message, safe for one terminal line. As kubectl does, it cuts the text at
/// the first line break and replaces characters that could move the cursor, or colour or hide other output.
pub fn sanitize(text: &str) -> Cow<'_, str> {
    let is_plain = |c: char| !c.is_control() && !BIDI_CONTROLS.contains(&c);
    if text.chars().all(is_plain) {
        return Cow::Borrowed(text);
    }
    let is_line_break = |c: char| matches!(c, '\n' | '\r' | '\u{b}' | '\u{c}');
    let (line, rest) = text.split_at(text.find(is_line_break).unwrap_or(text.len()));
    let mut shown = String::with_capacity(text.len());
    for c in line.chars() {
        match c {
            '\u{1b}' => shown.push_str("^["),
            '\t' => shown.push(' '),
            c if is_plain(c) => shown.push(c),
            _ => shown.push(char::REPLACEMENT_CHARACTER),
        }
    }
    if !rest.is_empty() {
        shown.push_str("...");
    }
    Cow::Owned(shown)
}

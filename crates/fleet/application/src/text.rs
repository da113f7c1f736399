//! Parses manifest files as leniently as kubectl does.

use codec::MemoryBudget;
use codec::yaml::{self, Duplicates};
use machinery::encoding::{self, DecodeError};
use serde_json::Value;

/// Parses the documents of a file. `warn` is called for input that kubectl accepts silently although it changes a
/// value.
///
/// # Errors
/// If the bytes are not YAML or JSON. Only comments may have bytes that are invalid in the file's encoding.
pub fn documents(bytes: &[u8], warn: &mut dyn FnMut(String)) -> Result<Vec<Value>, String> {
    let (mut text, invalid_bytes) = match encoding::decode(bytes) {
        Ok(text) => (text, None),
        Err(error @ DecodeError::InvalidBytes { .. }) => (encoding::decode_lossy(bytes), Some(error)),
        Err(error @ DecodeError::Unsupported) => return Err(error.to_string()),
    };
    let mut first_error = None;
    let documents = loop {
        let parsed = match first_error {
            None => yaml::parse(&text),
            Some(_) => yaml::parse_with(&text, Duplicates::LastWins, &MemoryBudget::default()),
        };
        let error = match parsed {
            Ok(documents) => break documents,
            Err(error) => error,
        };
        if let Some(comment) = unseparated_comment(&text, &error) {
            text.insert(comment, ' ');
        } else if first_error.is_none() {
            first_error = Some(error);
        } else {
            return Err(error.to_string());
        }
    };
    if let Some(yaml::Error { line, message, .. }) = first_error {
        warn(format!("line {line}: {message}; the last value is used"));
    }
    let has_replacement = |document: &Value| document.to_string().contains(char::REPLACEMENT_CHARACTER);
    match invalid_bytes {
        Some(error) if documents.iter().any(has_replacement) => Err(error.to_string()),
        Some(_) | None => Ok(documents),
    }
}

/// Returns the offset of a `#` that the parser rejected because no space precedes it, as in `a: "b"#c`.
fn unseparated_comment(text: &str, error: &yaml::Error) -> Option<usize> {
    let start: usize = text
        .split_inclusive('\n')
        .take(error.line - 1)
        .map(str::len)
        .sum();
    let (offset, found) = text[start..].char_indices().nth(error.column - 1)?;
    let is_attached = text[..start + offset].ends_with(|before: char| !before.is_whitespace());
    (found == '#' && is_attached).then_some(start + offset)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(bytes: &[u8]) -> (Result<Value, String>, String) {
        let mut warnings = String::new();
        let read = documents(bytes, &mut |warning| warnings.push_str(&warning));
        (read.map(Value::Array), warnings)
    }

    #[test]
    fn every_encoding_and_line_ending_gives_the_same_documents() {
        let expected = json!([{"a": "é😀", "b": "x\ny\n"}, {"c": [1]}]);
        for text in [
            "a: é😀\nb: |\n  x\n  y\n---\nc: [1]\n",
            "a: é😀\nb: |\n  x\n  y\n---\n\u{feff}c: [1]",
            "a: é😀\nb: |\n  x\n  y\n\u{feff}---\nc: [1]\n",
            "a: \"é😀\"#one\nb: |#two\n  x\n  y\n---\nc: [1]#three\n",
            "{\"a\": \"é😀\", \"b\": \"x\\ny\\n\"}\n\u{feff}{\"c\": [1]}\n",
        ] {
            for text in [text.to_owned(), text.replace('\n', "\r\n")] {
                let marked = format!("\u{feff}{text}");
                for bytes in [
                    text.clone().into_bytes(),
                    marked.clone().into_bytes(),
                    marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                    marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                ] {
                    assert_eq!(read(&bytes), (Ok(expected.clone()), String::new()), "{text:?}");
                }
            }
        }
    }

    #[test]
    fn warns_only_where_a_value_is_affected() {
        for (bytes, value, warning) in [
            (&b"# \xfcber\na: b#c\n"[..], "b#c", ""),
            (b"a: x\na: \"y\"#z\n", "y", "line 2: key \"a\""),
        ] {
            let (read, warnings) = read(bytes);
            assert_eq!(read, Ok(json!([{"a": value}])));
            assert!(
                warnings.contains(warning) && warnings.is_empty() == warning.is_empty(),
                "{warnings}"
            );
        }
    }

    #[test]
    fn an_error_names_its_cause() {
        for (bytes, cause) in [
            (&b"a\0:\0 \0b\0"[..], "byte order mark"),
            (b"\xff\xfea\0:", "not valid UTF-16"),
            (b"a: \xfcber\n", "line 1 is not valid UTF-8"),
            (b"a: 1\na: 2\nb: [\n", "line 3"),
        ] {
            let error = read(bytes).0.unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}

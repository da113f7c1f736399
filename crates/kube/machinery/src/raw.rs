//! Splits JSON objects and arrays into slices of their text, without building values and without recursion.
//!
//! This replaces serde_json's `RawValue`. Its feature makes every `Value` in the program misread a map whose first key
//! is `$serde_json::private::RawValue`, and any user can put that key into a Kubernetes object.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::{Error as _, IgnoredAny};
use serde_json::{Deserializer, Error, Result, Value};

/// The fields of a JSON object, each as its text. The last of duplicate keys wins.
#[derive(Debug, Default)]
pub struct Fields<'a>(pub BTreeMap<String, &'a str>);

impl<'a> Fields<'a> {
    /// Splits an object.
    ///
    /// # Errors
    /// If `json` is not one well-formed object.
    pub fn from_json(json: &'a (impl AsRef<[u8]> + ?Sized)) -> Result<Self> {
        let text = str::from_utf8(json.as_ref()).map_err(Error::custom)?;
        let mut fields = BTreeMap::new();
        for_each_entry(text, '{', '}', |rest| {
            let (key, _) = take_value(rest)?;
            expect_token(rest, ':')?;
            fields.insert(key, take_value::<IgnoredAny>(rest)?.1);
            Ok(())
        })?;
        Ok(Self(fields))
    }

    /// The text of a field; `null` if it is missing.
    pub fn text(&self, name: &str) -> &'a str {
        self.0.get(name).copied().unwrap_or("null")
    }

    /// Parses a field; a missing one is `null`.
    ///
    /// # Errors
    /// If it is not a `T`.
    pub fn parse<T: Deserialize<'a>>(&self, name: &str) -> Result<T> {
        serde_json::from_str(self.text(name))
    }

    /// The object's JSON, with sorted keys.
    pub fn to_json(&self) -> String {
        let field = |(name, text): (&String, &&str)| format!("{}:{text}", Value::from(name.as_str()));
        format!("{{{}}}", Vec::from_iter(self.0.iter().map(field)).join(","))
    }
}

/// The items of an array, each as its text. `null` has none.
///
/// # Errors
/// If `json` is neither `null` nor one well-formed array.
pub fn items(json: &str) -> Result<Vec<&str>> {
    let mut items = Vec::new();
    if json != "null" {
        for_each_entry(json, '[', ']', |rest| {
            items.push(take_value::<IgnoredAny>(rest)?.1);
            Ok(())
        })?;
    }
    Ok(items)
}

const WHITESPACE: [char; 4] = [' ', '\t', '\n', '\r'];

/// Calls `entry` to consume each comma-separated entry between the brackets.
fn for_each_entry<'a>(
    mut rest: &'a str,
    open: char,
    close: char,
    mut entry: impl FnMut(&mut &'a str) -> Result<()>,
) -> Result<()> {
    expect_token(&mut rest, open)?;
    if !skip_token(&mut rest, close) {
        entry(&mut rest)?;
        while skip_token(&mut rest, ',') {
            entry(&mut rest)?;
        }
        expect_token(&mut rest, close)?;
    }
    match rest.trim_start_matches(WHITESPACE) {
        "" => Ok(()),
        _ => Err(Error::custom("trailing characters")),
    }
}

/// Consumes one value, and returns it with its text.
fn take_value<'a, T: Deserialize<'a>>(rest: &mut &'a str) -> Result<(T, &'a str)> {
    let start = rest.trim_start_matches(WHITESPACE);
    let mut values = Deserializer::from_str(start).into_iter();
    let value = values
        .next()
        .ok_or_else(|| Error::custom("EOF while parsing a value"))??;
    let (text, after) = start.split_at(values.byte_offset());
    *rest = after;
    Ok((value, text))
}

fn skip_token(rest: &mut &str, token: char) -> bool {
    let after = rest.trim_start_matches(WHITESPACE).strip_prefix(token);
    after.map(|after| *rest = after).is_some()
}

fn expect_token(rest: &mut &str, token: char) -> Result<()> {
    let consumed = skip_token(rest, token).then_some(());
    consumed.ok_or_else(|| Error::custom(format!("expected `{token}`")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Fails as soon as any crate of the build turns on a feature of serde_json that reserves a key.
    #[test]
    fn no_map_key_is_special() {
        for key in ["$serde_json::private::RawValue", "$serde_json::private::Number"] {
            for text in ["x", "1", r#"{"privileged":true}"#] {
                let map = json!({key: text});
                assert_eq!(serde_json::from_str::<Value>(&map.to_string()).unwrap(), map);
                assert_eq!(serde_json::from_value::<Value>(map.clone()).unwrap(), map);
            }
        }
    }

    #[test]
    fn slices_keep_their_text_at_any_depth() {
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        let json = format!(r#" {{ "a\"é" : [ 1.50 , "]," ,{{"b": null}},true] , "deep":{deep},"n":-1}} "#);
        let fields = Fields::from_json(&json).unwrap();
        let expected = ["1.50", r#""],""#, r#"{"b": null}"#, "true"];
        assert_eq!(items(fields.text("a\"é")).unwrap(), expected);
        assert_eq!((fields.text("deep"), fields.text("n")), (&*deep, "-1"));
        assert!(items(fields.text("missing")).unwrap().is_empty());
        assert_eq!(Fields::from_json(&fields.to_json()).unwrap().0, fields.0);
    }

    #[test]
    fn accepts_exactly_what_serde_json_accepts() {
        let valid = r#"{"a":[1,"x",{}],"b" :null}"#;
        let mutations = (0..valid.len()).flat_map(|at| {
            ["", ",", ":", " ", "]", "}", "1"]
                .map(|replacement| [&valid[..at], replacement, &valid[at + 1..]].concat())
        });
        for text in mutations.chain(["{}", "[]", "[1,]", "[1 2]", "[,]", "{}{}", ""].map(String::from)) {
            let parsed = serde_json::from_str::<Value>(&text).unwrap_or_default();
            assert_eq!(Fields::from_json(&text).is_ok(), parsed.is_object(), "{text}");
            assert_eq!(items(&text).is_ok(), parsed.is_array(), "{text}");
        }
        assert!(Fields::from_json(b"{\"a\":\"\xff\"}").is_err());
    }
}

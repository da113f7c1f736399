//! Parses a page of a list in one pass, without building the parts that [`ListOptions::omit`](crate::ListOptions::omit)
//! names.

use std::borrow::Cow;
use std::fmt;

use serde::Deserializer;
use serde::de::{DeserializeSeed, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// Passes each item to `on_item`, and returns the list's metadata.
pub(crate) fn parse(
    bytes: &[u8],
    omit: &[&str],
    mut on_item: impl FnMut(Value),
) -> serde_json::Result<Value> {
    let text = str::from_utf8(bytes).map_err(serde_json::Error::custom)?;
    let (mut parser, mut count) = (serde_json::Deserializer::from_str(text), 0);
    let counted = &mut |item| {
        count += 1;
        on_item(item);
    };
    if let Ok(metadata) = parser.deserialize_map(PageVisitor(ItemsVisitor {
        omit,
        on_item: counted,
    })) && parser.end().is_ok()
    {
        return Ok(metadata);
    }
    // An item nests too deep or has an unexpected shape, or the page is malformed.
    let (metadata, rest) = crate::deep_nesting::parse_page(bytes, count)?;
    for mut item in rest {
        prune(&mut item, omit);
        on_item(item);
    }
    Ok(metadata)
}

/// Removes flagged array items from a parsed object. `omit` is a path of field names that passes through arrays; an
/// item is removed if the last field of the path is `true` in it.
pub(crate) fn prune(value: &mut Value, omit: &[&str]) {
    match (value, omit) {
        (Value::Array(items), [_, ..]) => {
            if let [flag] = omit {
                items.retain(|it| it[flag] != true);
            }
            items.iter_mut().for_each(|it| prune(it, omit));
        }
        (Value::Object(fields), [name, rest @ ..]) => {
            if let Some(field) = fields.get_mut(*name) {
                prune(field, rest);
            }
        }
        _ => {}
    }
}

struct PageVisitor<'a>(ItemsVisitor<'a>);

impl<'de> Visitor<'de> for PageVisitor<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Value, A::Error> {
        let mut metadata = Value::Null;
        while let Some(name) = map.next_key::<String>()? {
            match name.as_str() {
                "metadata" => metadata = map.next_value()?,
                "items" => map.next_value_seed(&mut self.0)?,
                _ => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        Ok(metadata)
    }
}

/// Passes each of a list's `items` to a callback as soon as it is parsed.
struct ItemsVisitor<'a> {
    omit: &'a [&'a str],
    on_item: &'a mut dyn FnMut(Value),
}

impl<'de> DeserializeSeed<'de> for &mut ItemsVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for &mut ItemsVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element_seed(PruningSeed { omit: self.omit })? {
            (self.on_item)(item.ok_or_else(|| A::Error::custom(CANNOT_OMIT))?);
        }
        Ok(())
    }
}

const CANNOT_OMIT: &str = "only an item of a nested array can be omitted";

/// A field name that is only copied if it has escapes.
#[derive(serde::Deserialize)]
struct FieldName<'a>(#[serde(borrow)] Cow<'a, str>);

/// Parses a value and drops the flagged array items in it. `omit` is the remaining part of the path. Yields `None` if
/// the value itself is flagged.
#[derive(Clone, Copy)]
struct PruningSeed<'a> {
    omit: &'a [&'a str],
}

impl<'de> DeserializeSeed<'de> for PruningSeed<'_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Option<Value>, D::Error> {
        if self.omit.is_empty() {
            return serde::Deserialize::deserialize(parser).map(Some);
        }
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for PruningSeed<'_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Option<Value>, A::Error> {
        let mut retained = Vec::new();
        while let Some(item) = items.next_element_seed(self)? {
            retained.extend(item);
        }
        Ok(Some(retained.into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Option<Value>, A::Error> {
        let mut fields = Map::new();
        while let Some(FieldName(name)) = map.next_key()? {
            let rest = self.omit.strip_prefix(&[&*name]);
            let value = map.next_value_seed(PruningSeed {
                omit: rest.unwrap_or_default(),
            })?;
            let value = value.ok_or_else(|| A::Error::custom(CANNOT_OMIT))?;
            if rest.is_some_and(<[_]>::is_empty) && value == true {
                return IgnoredAny.visit_map(map).map(|_| None);
            }
            fields.insert(name.into_owned(), value);
        }
        Ok(Some(fields.into()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const OMIT: &[&str] = &["feeds", "details", "ok"];

    fn items(page: &str, omit: &[&str]) -> serde_json::Result<Value> {
        let mut items = Vec::new();
        let metadata = parse(page.as_bytes(), omit, |it| items.push(it))?;
        assert_eq!(metadata, json!({"continue": "x"}));
        Ok(items.into())
    }

    fn page(items: &[&str]) -> String {
        format!(
            r#"{{"kind":"List","items":[{}],"metadata":{{"continue":"x"}}}}"#,
            items.join(",")
        )
    }

    #[test]
    fn only_flagged_items_at_the_path_are_omitted() {
        let unflagged = json!([{"a": 1, "ok": false}, {"ok": "true"}, {"b": {"ok": true}}]);
        let mut all = unflagged.clone();
        let flagged = [json!({"ok": true, "z": [1]}), json!({"a": {}, "ok": true})];
        all.as_array_mut().unwrap().splice(1..1, flagged);
        let object = |details: &Value| json!({"details": all, "feeds": [{"details": details, "ok": true}], "ok": true});
        let page = page(&[&object(&all).to_string()]);
        assert_eq!(items(&page, OMIT).unwrap(), json!([object(&unflagged)]));
        assert_eq!(items(&page, &[]).unwrap(), json!([object(&all)]));
        let mut parsed = object(&all);
        prune(&mut parsed, OMIT);
        assert_eq!(parsed, object(&unflagged));
    }

    #[test]
    fn the_fallback_parser_yields_each_item_exactly_once() {
        let deep = "[".repeat(200) + &"]".repeat(200);
        let first = format!(r#"{{"feeds":{{"details":[{{"ok":true,"z":{deep}}}]}},"n":1}}"#);
        let last = r#"{"feeds":{"details":[{"ok":true}]},"n":2}"#;
        let pruned = |n: u8| json!({"feeds": {"details": []}, "n": n});
        for unexpected_shape in [
            r#"{"feeds":null}"#,
            r#"{"feeds":[{"details":[7]}]}"#,
            r#"{"feeds":{"details":{"ok":true}}}"#,
            "3",
        ] {
            let expected = json!([
                pruned(1),
                serde_json::from_str::<Value>(unexpected_shape).unwrap(),
                pruned(2)
            ]);
            assert_eq!(
                items(&page(&[&first, unexpected_shape, last]), OMIT).unwrap(),
                expected
            );
        }
        let page = page(&[&first, &format!(r#"{{"a":{deep}}}"#), last]);
        assert_eq!(items(&page, OMIT).unwrap(), json!([pruned(1), pruned(2)]));
    }

    #[test]
    fn a_page_that_is_cut_off_or_has_trailing_text_fails() {
        let page = page(&["{}", r#"{"feeds":[]}"#]);
        for end in 0..page.len() {
            assert!(items(&page[..end], OMIT).is_err(), "{end}");
        }
        assert!(items(&(page + "{}"), OMIT).is_err());
        let empty = r#"{"metadata":{"continue":"x"},"items":null}"#;
        assert_eq!(items(empty, OMIT).unwrap(), json!([]));
    }
}

//! Composes the values of a HelmRelease. No message quotes one.

use codec::yaml::{self, Duplicates};
use fleet_api::releases::{SEALED_VALUES, VALUES};
use fleet_api::secret;
use machinery::json::{items, text};
use machinery::meta;
use serde_json::{Value, json};

use crate::Id;
use crate::scope::{Scope, Stop};

/// The values of an application's releases must fit in one Description.
const MAX_BYTES: usize = 700 << 10;
/// Helm's limit on the depth of a path.
const MAX_DEPTH: usize = 30;

/// Adds the values to the HelmChart.
pub(super) fn add(definition: &Value, scope: &Scope<'_>, chart: &mut Value) -> Result<(), Stop> {
    let [inline, references] = ["values", "valuesFrom"].map(|it| &definition["spec"][it]);
    let inline = as_map(inline.clone()).ok_or_else(|| "spec.values: it must be a map".to_owned())?;
    let mut all = Values {
        referenced: json!({}),
        inline,
    };
    let (mut public, mut sources) = (all.clone(), Vec::new());
    for (index, reference) in items(references).enumerate() {
        let (kind, id) = (
            meta::kind(reference),
            Id::new(meta::namespace(definition), text(&reference["name"])),
        );
        let (field, key) = (
            format!("spec.valuesFrom[{index}]"),
            reference["valuesKey"].as_str().unwrap_or("values.yaml"),
        );
        let (object, title) = (
            scope.object(kind, &id).map_err(|it| it.at(&field))?,
            format!("key {key} of {kind} {id}"),
        );
        let failed = |problem: &str| Stop::Hold(format!("{field}: {title}: {problem}"));
        let content = match kind {
            "Secret" => object["stringData"][key]
                .as_str()
                .map(str::to_owned)
                .or_else(|| secret::text(&object, key)),
            _ => object["data"][key].as_str().map(str::to_owned),
        };
        if content.is_none() && reference["optional"] == true {
            continue;
        }
        let content = content.ok_or_else(|| failed("it does not exist"))?;
        all.add(reference, &content).map_err(failed)?;
        if kind == "Secret" {
            sources.push(title);
        } else {
            // It can fail only where a Secret has changed the type of a value.
            public.add(reference, &content).ok();
        }
    }
    let all = all.finish();
    if all.to_string().len() > MAX_BYTES {
        return Err(format!(
            "spec.values: with valuesFrom, they are larger than {} KiB",
            MAX_BYTES >> 10
        )
        .into());
    }
    chart[VALUES] = public.finish();
    if !sources.is_empty() {
        chart[SEALED_VALUES] = json!({"sources": sources, VALUES: all});
    }
    Ok(())
}

fn as_map(values: Value) -> Option<Value> {
    Some(if values.is_null() { json!({}) } else { values }).filter(Value::is_object)
}

/// A null is kept, because it removes a default of the chart.
fn merge(merged: &mut Value, values: &Value) {
    match (merged, values) {
        (Value::Object(merged), Value::Object(values)) => {
            for (key, value) in values {
                merge(merged.entry(key).or_insert(Value::Null), value);
            }
        }
        (merged, values) => merged.clone_from(values),
    }
}

#[derive(Clone)]
struct Values {
    referenced: Value,
    inline: Value,
}

impl Values {
    fn add(&mut self, reference: &Value, content: &str) -> Result<(), &'static str> {
        let Some(path) = reference["targetPath"].as_str().filter(|it| !it.is_empty()) else {
            let documents = yaml::parse_with(content, Duplicates::LastWins, &Default::default()).ok();
            let values = documents.and_then(|it| as_map(it.into_iter().next().unwrap_or_default()));
            merge(&mut self.referenced, &values.ok_or("it is not a YAML map")?);
            return Ok(());
        };
        let path = parse_path(path).ok_or("targetPath must be a path such as a.b[0].c")?;
        let value = if reference["literal"] == true {
            json!(content)
        } else {
            parse_value(content)?
        };
        if self.overwrites_inline(&path) {
            set(&mut self.inline, &path, value.clone())?;
        }
        merge(&mut self.referenced, &self.inline);
        set(&mut self.referenced, &path, value)
    }

    /// Flux merges the inline values last. A `targetPath` still wins within a list or map that no earlier reference has
    /// brought in, because Flux then edits the inline one in place.
    fn overwrites_inline(&self, path: &[Segment]) -> bool {
        let (mut referenced, mut inline) = (&self.referenced, &self.inline);
        for segment in &path[..path.len() - 1] {
            let Segment::Key(key) = segment else { break };
            (referenced, inline) = (&referenced[key], &inline[key]);
            if inline.is_array() || inline.is_object() && !referenced.is_object() {
                return true;
            }
        }
        false
    }

    fn finish(mut self) -> Value {
        merge(&mut self.referenced, &self.inline);
        self.referenced
    }
}

enum Segment {
    Key(String),
    Index(u16),
}

/// Splits at a separator that no backslash escapes, and removes the escapes.
fn split(text: &str, separator: char) -> Vec<String> {
    let (mut parts, mut last, mut characters) = (Vec::new(), String::new(), text.chars());
    while let Some(character) = characters.next() {
        match character {
            '\\' => last.extend(characters.next()),
            _ if character == separator => parts.push(std::mem::take(&mut last)),
            _ => last.push(character),
        }
    }
    parts.push(last);
    parts
}

/// Parses the key of a `helm --set`.
fn parse_path(path: &str) -> Option<Vec<Segment>> {
    let mut segments = Vec::new();
    for part in split(path, '.') {
        let mut pieces = part.split('[');
        segments.push(Segment::Key(
            pieces.next().filter(|it| !it.is_empty())?.to_owned(),
        ));
        for index in pieces {
            segments.push(Segment::Index(index.strip_suffix(']')?.parse().ok()?));
        }
    }
    (segments.len() <= MAX_DEPTH).then_some(segments)
}

/// Parses the value of a `helm --set`. In quotes, it is a string.
fn parse_value(content: &str) -> Result<Value, &'static str> {
    const QUOTES: [char; 2] = ['\'', '"'];
    let is_quoted = QUOTES
        .iter()
        .any(|it| content.starts_with(*it) && content.ends_with(*it));
    let content = if is_quoted {
        content.trim_matches(QUOTES)
    } else {
        content
    };
    let typed = |text: &String| match (&*text.to_lowercase(), text.parse::<i64>()) {
        _ if is_quoted => json!(text),
        ("null", _) => Value::Null,
        (word @ ("true" | "false"), _) => json!(word == "true"),
        (digits, Ok(number)) if digits == "0" || !digits.starts_with('0') => json!(number),
        _ => json!(text),
    };
    let list = content
        .strip_prefix('{')
        .and_then(|it| it.strip_suffix('}'))
        .filter(|it| split(it, '}').len() == 1);
    match (list, &split(content, ',')[..]) {
        (Some(list), _) => Ok(split(list, ',').iter().map(typed).collect()),
        (None, [only]) if !content.starts_with('{') => Ok(typed(only)),
        (None, _) => Err("it has a comma or brace; escape that with a backslash, or set literal"),
    }
}

fn set(mut values: &mut Value, path: &[Segment], value: Value) -> Result<(), &'static str> {
    for segment in path {
        if values.is_null() {
            *values = if matches!(segment, Segment::Key(_)) {
                json!({})
            } else {
                json!([])
            };
        }
        values = match (values, segment) {
            (Value::Object(map), Segment::Key(key)) => map.entry(key).or_insert(Value::Null),
            (Value::Array(list), Segment::Index(index)) => {
                let index = usize::from(*index);
                list.resize(list.len().max(index + 1), Value::Null);
                &mut list[index]
            }
            _ => return Err("targetPath leads through a value of another type"),
        };
    }
    *values = value;
    Ok(())
}

//! Builds JSON values from YAML events.

use std::collections::BTreeMap;

use base64::Engine as _;
use granit_parser::{Event, Parser, ScalarStyle, Span, Tag};
use serde_json::{Map, Number, Value};

use super::scalar::{self, Scalar};
use super::{Duplicates, Error};
use crate::{MemoryBudget, TooLarge};

/// The most text, in bytes, that aliases may add to a document.
const MAX_ALIASED_BYTES: usize = 64 << 20;

fn events(text: &str) -> Parser<'_, granit_parser::StrInput<'_>> {
    let mut options = granit_parser::Options::default();
    options.set_emit_comments(false);
    options.block_scalar_eof_without_line_feed = true;
    Parser::new_from_str_with_options(text.strip_prefix('\u{feff}').unwrap_or(text), options)
}

/// Returns how many nodes a text's aliases stand for, without expanding them. Each 64 bytes of a scalar count as another
/// node, and an anchor that contains itself as `usize::MAX`. It reads up to the first syntax error.
#[must_use]
pub fn aliased_nodes(text: &str) -> usize {
    let (mut events, mut open, mut anchors) = (events(text), Vec::new(), BTreeMap::new());
    let mut aliased = 0_usize;
    while let Some(Ok((event, _))) = events.next_event() {
        let (anchor, nodes) = if let Event::Scalar { value, anchor_id, .. } = &event {
            (*anchor_id, 1 + value.len() / 64)
        } else if let Event::Alias { anchor_id, .. } = event {
            let nodes = anchors.get(&anchor_id).copied().unwrap_or(usize::MAX);
            aliased = aliased.saturating_add(nodes);
            (0, nodes)
        } else if let Event::SequenceStart { anchor_id, .. } | Event::MappingStart { anchor_id, .. } = event {
            open.push((anchor_id, 1));
            continue;
        } else if matches!(event, Event::SequenceEnd { .. } | Event::MappingEnd { .. }) {
            open.pop().unwrap_or_default()
        } else if matches!(event, Event::StreamEnd { .. }) {
            break;
        } else {
            continue;
        };
        anchors.extend((anchor > 0).then_some((anchor, nodes)));
        if let Some((_, parent)) = open.last_mut() {
            *parent = nodes.saturating_add(*parent);
        }
    }
    aliased
}

/// Reads up to `limit` documents.
pub(super) fn read_documents(
    text: &str,
    duplicates: Duplicates,
    limit: usize,
    budget: &MemoryBudget,
) -> Result<Vec<Value>, Error> {
    let mut reader = Reader {
        events: events(text),
        duplicates,
        budget,
        anchors: BTreeMap::new(),
        nodes: 0,
        aliased: Size::default(),
    };
    let mut documents = Vec::new();
    while documents.len() < limit {
        let Some((event, span)) = reader.next()? else {
            break;
        };
        if matches!(event, Event::StreamEnd { .. }) {
            break;
        }
        if !matches!(
            event,
            Event::StreamStart { .. } | Event::DocumentEnd { .. } | Event::DocumentStart { .. }
        ) {
            documents.push(reader.read_node(event, span)?.0);
            reader.anchors.clear();
        }
    }
    Ok(documents)
}

/// The size of a decoded value.
#[derive(Debug, Clone, Copy, Default)]
struct Size {
    nodes: usize,
    bytes: usize,
}

impl Size {
    fn add(&mut self, other: Self) {
        self.nodes = self.nodes.saturating_add(other.nodes);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

struct Reader<'a> {
    events: Parser<'a, granit_parser::StrInput<'a>>,
    duplicates: Duplicates,
    budget: &'a MemoryBudget,
    anchors: BTreeMap<usize, (Value, Size)>,
    nodes: usize,
    aliased: Size,
}

/// A mapping's key as it was read.
enum KeyNode {
    Name(String),
    Merge,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Option<(Event<'a>, Span)>, Error> {
        match self.events.next_event() {
            None => Ok(None),
            Some(Ok(next)) => Ok(Some(next)),
            Some(Err(error)) => {
                let at = error.marker();
                Err(Error {
                    line: at.line().max(1),
                    column: at.col() + 1,
                    message: error.info(),
                })
            }
        }
    }

    fn expect_event(&mut self) -> Result<(Event<'a>, Span), Error> {
        match self.next()? {
            Some(next) => Ok(next),
            None => Err(Error {
                line: 1,
                column: 1,
                message: "unexpected end of input inside a node".to_owned(),
            }),
        }
    }

    fn read_node(&mut self, event: Event<'a>, span: Span) -> Result<(Value, Size), Error> {
        self.nodes = self.nodes.saturating_add(1);
        let (value, size, anchor) = if let Event::Scalar {
            value: text,
            style,
            anchor_id: anchor,
            tag,
            ..
        } = event
        {
            let value =
                scalar_value(&text, style, tag.as_deref()).map_err(|message| error_at(span, message))?;
            let size = Size {
                nodes: 1,
                bytes: text.len(),
            };
            (value, size, anchor)
        } else if let Event::SequenceStart {
            anchor_id: anchor, ..
        } = event
        {
            let (value, size) = self.read_sequence()?;
            (value, size, anchor)
        } else if let Event::MappingStart {
            anchor_id: anchor, ..
        } = event
        {
            let (value, size) = self.read_mapping()?;
            (value, size, anchor)
        } else if let Event::Alias { anchor_id: id, .. } = event {
            return self.read_alias(id, span);
        } else {
            return Err(error_at(span, "a node was expected".to_owned()));
        };
        if anchor > 0 {
            self.budget.charge_copy(&value).map_err(too_large(span))?;
            self.anchors.insert(anchor, (value.clone(), size));
        }
        Ok((value, size))
    }

    fn read_alias(&mut self, id: usize, span: Span) -> Result<(Value, Size), Error> {
        let Some((value, size)) = self.anchors.get(&id) else {
            return Err(error_at(span, "the anchor's value contains itself".to_owned()));
        };
        self.aliased.add(*size);
        self.nodes = self.nodes.saturating_add(size.nodes);
        if has_excessive_aliasing(self.aliased.nodes, self.nodes) || self.aliased.bytes > MAX_ALIASED_BYTES {
            return Err(error_at(span, "document contains excessive aliasing".to_owned()));
        }
        self.budget.charge_copy(value).map_err(too_large(span))?;
        Ok((value.clone(), *size))
    }

    fn read_sequence(&mut self) -> Result<(Value, Size), Error> {
        let mut items = Vec::new();
        let mut total = Size { nodes: 1, bytes: 0 };
        loop {
            let (event, span) = self.expect_event()?;
            if matches!(event, Event::SequenceEnd { .. }) {
                return Ok((Value::Array(items), total));
            }
            let (value, size) = self.read_node(event, span)?;
            total.add(size);
            self.budget.push(&mut items, value).map_err(too_large(span))?;
        }
    }

    fn read_mapping(&mut self) -> Result<(Value, Size), Error> {
        let mut entries = Map::new();
        // Names written out in this mapping, as opposed to merged into it.
        let mut explicit_keys = std::collections::BTreeSet::new();
        let mut total = Size { nodes: 1, bytes: 0 };
        loop {
            let (event, span) = self.expect_event()?;
            if matches!(event, Event::MappingEnd { .. }) {
                return Ok((Value::Object(entries), total));
            }
            let key = self.read_key(event, span)?;
            let (event, value_span) = self.expect_event()?;
            let (value, size) = self.read_node(event, value_span)?;
            total.add(size);
            match key {
                KeyNode::Merge => {
                    merge(&mut entries, value).map_err(|message| error_at(value_span, message))?
                }
                KeyNode::Name(name) => {
                    total.add(Size {
                        nodes: 1,
                        bytes: name.len(),
                    });
                    if self.duplicates == Duplicates::Reject && !explicit_keys.insert(name.clone()) {
                        return Err(error_at(span, format!("key {name:?} already set in map")));
                    }
                    self.budget
                        .insert(&mut entries, name, value)
                        .map_err(too_large(span))?;
                }
            }
        }
    }

    fn read_key(&mut self, event: Event<'a>, span: Span) -> Result<KeyNode, Error> {
        let mut float_key_text = None;
        if let Event::Scalar {
            value: text,
            style,
            tag,
            ..
        } = &event
        {
            let may_merge = tag.as_deref().is_none_or(|tag| core_tag(tag) == Some("merge"));
            if text == "<<" && matches!(style, ScalarStyle::Plain { .. }) && may_merge {
                return Ok(KeyNode::Merge);
            }
            // Float keys have their own formatting, so handle them before the conversion to a JSON number.
            float_key_text = float_key(text, *style, tag.as_deref());
        }
        let (value, _) = self.read_node(event, span)?;
        if let Some(name) = float_key_text {
            return Ok(KeyNode::Name(name));
        }
        match value {
            Value::String(name) => Ok(KeyNode::Name(name)),
            Value::Bool(value) => Ok(KeyNode::Name(value.to_string())),
            Value::Number(number) => Ok(KeyNode::Name(match (number.is_f64(), number.as_f64()) {
                (true, Some(value)) => scalar::format_go_float(value),
                _ => number.to_string(),
            })),
            Value::Null => Err(error_at(span, "unsupported map key of type null".to_owned())),
            Value::Array(_) | Value::Object(_) => {
                Err(error_at(span, "invalid map key: not a scalar".to_owned()))
            }
        }
    }
}

fn float_key(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Option<String> {
    if !matches!(style, ScalarStyle::Plain { .. }) || tag.is_some() {
        return None;
    }
    if let Scalar::Float(value) = scalar::resolve(text) {
        return value.is_finite().then(|| scalar::format_go_float(value));
    }
    None
}

fn too_large(span: Span) -> impl FnOnce(TooLarge) -> Error {
    move |error| error_at(span, error.to_string())
}

fn error_at(span: Span, message: String) -> Error {
    Error {
        line: span.start.line().max(1),
        column: span.start.col() + 1,
        message,
    }
}

/// Whether the share of nodes produced by alias expansion is too large. Small documents are exempt.
fn has_excessive_aliasing(aliased: usize, total: usize) -> bool {
    const SMALL_DOCUMENT_NODES: f64 = 400_000.0;
    const LARGE_DOCUMENT_NODES: f64 = 4_000_000.0;
    if aliased <= 100 || total <= 1_000 {
        return false;
    }
    let (aliased, total) = (as_f64(aliased), as_f64(total));
    let slope =
        ((total - SMALL_DOCUMENT_NODES) / (LARGE_DOCUMENT_NODES - SMALL_DOCUMENT_NODES)).clamp(0.0, 1.0);
    aliased / total > 0.99 - slope * (0.99 - 0.10)
}

fn as_f64(count: usize) -> f64 {
    f64::from(u32::try_from(count).unwrap_or(u32::MAX))
}

/// Applies a merge key (`<<`) with one mapping or several, of which the first wins.
fn merge(into: &mut Map<String, Value>, value: Value) -> Result<(), String> {
    const INVALID_MERGE: &str = "map merge requires map or sequence of maps as the value";
    match value {
        Value::Object(map) => {
            for (name, value) in map {
                into.insert(name, value);
            }
            Ok(())
        }
        Value::Array(items) => {
            if !items.iter().all(Value::is_object) {
                return Err(INVALID_MERGE.to_owned());
            }
            items.into_iter().rev().try_for_each(|item| merge(into, item))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Err(INVALID_MERGE.to_owned()),
    }
}

/// Returns the name of a core tag, after `tag:yaml.org,2002:`.
fn core_tag(tag: &Tag) -> Option<&str> {
    if tag.handle() == "tag:yaml.org,2002:" {
        return Some(tag.suffix());
    }
    tag.core_suffix().or_else(|| {
        tag.suffix()
            .strip_prefix("tag:yaml.org,2002:")
            .filter(|_| tag.handle().is_empty())
    })
}

fn scalar_value(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Result<Value, String> {
    let string = || Ok(Value::String(text.to_owned()));
    let Some(tag) = tag else {
        return if matches!(style, ScalarStyle::Plain { .. }) {
            scalar_to_json(scalar::resolve(text), text)
        } else {
            string()
        };
    };
    let tag_mismatch = |resolved: Scalar, expected: &str| {
        // Go's message includes the value. This one omits it, because it may be a credential.
        Err(format!(
            "cannot decode !!{} as a !!{expected}",
            tag_name(resolved)
        ))
    };
    let resolved = scalar::resolve(text);
    match (core_tag(tag), resolved) {
        (Some("null"), Scalar::Null)
        | (Some("bool"), Scalar::Bool(_))
        | (Some("int"), Scalar::Int(_) | Scalar::Uint(_))
        | (Some("float"), Scalar::Float(_) | Scalar::Int(_) | Scalar::Uint(_)) => {
            scalar_to_json(resolved, text)
        }
        (Some("timestamp"), Scalar::Timestamp) => string(),
        (Some(expected @ ("null" | "bool" | "int" | "float" | "timestamp")), resolved) => {
            tag_mismatch(resolved, expected)
        }
        (Some("binary"), _) => {
            let compact: String = text.chars().filter(|c| !matches!(c, '\n' | '\r')).collect();
            match base64::engine::general_purpose::STANDARD.decode(compact) {
                Ok(bytes) => Ok(Value::String(String::from_utf8_lossy(&bytes).into_owned())),
                Err(_) => Err("!!binary value contains invalid base64 data".to_owned()),
            }
        }
        (_, _) => string(),
    }
}

fn tag_name(scalar: Scalar) -> &'static str {
    match scalar {
        Scalar::Null => "null",
        Scalar::Bool(_) => "bool",
        Scalar::Int(_) | Scalar::Uint(_) => "int",
        Scalar::Float(_) => "float",
        Scalar::Timestamp => "timestamp",
        Scalar::Text => "str",
    }
}

fn scalar_to_json(scalar: Scalar, text: &str) -> Result<Value, String> {
    match scalar {
        Scalar::Null => Ok(Value::Null),
        Scalar::Bool(value) => Ok(Value::Bool(value)),
        Scalar::Int(value) => Ok(Value::from(value)),
        Scalar::Uint(value) => Ok(Value::from(value)),
        Scalar::Float(value) => json_number(value).ok_or_else(|| format!("unsupported value: {text}")),
        Scalar::Timestamp | Scalar::Text => Ok(Value::String(text.to_owned())),
    }
}

/// Converts a float to JSON. A whole number in the integer range becomes an integer.
fn json_number(value: f64) -> Option<Value> {
    const MAX_EXACT_INTEGER: f64 = 9_007_199_254_740_992.0;
    if value.fract() == 0.0 && value.abs() < 1e19 {
        if value.abs() <= MAX_EXACT_INTEGER {
            return format!("{value:.0}").parse::<i64>().ok().map(Value::from);
        }
        // Above 2^53, Go writes the shortest digits that round-trip, padded with zeros.
        let text = format!("{value}");
        if let Ok(whole) = text.parse::<i64>() {
            return Some(Value::from(whole));
        }
        if let Ok(whole) = text.parse::<u64>() {
            return Some(Value::from(whole));
        }
    }
    Number::from_f64(value).map(Value::Number)
}

//! The SQL function `callback`, by which SQLite evaluates filters with the code that watches use.

use machinery::raw::Fields;
use query::{Attribute, FieldPath, PathSegment, Pattern, Step};
use rusqlite::Connection;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::Value as Sql;
use serde_json::{Value, json};

use crate::record::field_text;
use crate::sql::{Callback, IndexedGrants};

/// Defines the function for the next statement.
pub(super) fn register(connection: &Connection, callbacks: Vec<Callback>) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
    connection.create_scalar_function("callback", -1, flags, move |context| {
        let position: u32 = context.get(0)?;
        call(&callbacks[position as usize], context)
    })
}

/// The terms in the column `labels`.
pub(super) fn terms_of(column: &[u8]) -> impl Iterator<Item = i64> {
    column.as_chunks().0.iter().copied().map(i64::from_be_bytes)
}

fn call(callback: &Callback, context: &Context<'_>) -> rusqlite::Result<Sql> {
    let argument = context.get_raw(1);
    let text = || argument.as_str_or_null();
    Ok(match callback {
        Callback::Glob(patterns) => text()?.map(|text| Pattern::any_matches(patterns, text)).into(),
        Callback::Contains(substring) => argument
            .as_bytes_or_null()?
            .map(|text| memchr::memmem::find(text, substring.as_bytes()).is_some())
            .into(),
        Callback::ImageFilter(images) => text()?
            .map(|text| text.lines().any(|line| images.matches(line)))
            .into(),
        Callback::Status(patterns) => text()?
            .map(|status| query::status_words(status).any(|word| Pattern::any_matches(patterns, word)))
            .into(),
        Callback::Labels(terms) => terms_of(argument.as_blob()?)
            .any(|term| terms.contains(&term))
            .into(),
        Callback::Field(path, condition) => descend(argument.as_str()?, path)
            .is_some_and(|(value, rest)| condition.holds(rest, &value))
            .into(),
        Callback::FieldText(path) => descend(argument.as_str()?, path)
            .and_then(|(value, rest)| field_text(rest, &value))
            .into(),
        Callback::FieldValues(segments) => field_values(argument.as_str()?, segments).into(),
        Callback::SortText => text()?.map(query::sort_text).into(),
        Callback::Number => text()?.and_then(query::parse_number).into(),
        Callback::Delivery(test) => {
            let (cluster, uid) = (argument.as_str()?, context.get_raw(2).as_str_or_null()?);
            let delivery = test
                .deliveries
                .as_ref()
                .zip(uid)
                .map(|(all, uid)| all.of_uid(cluster, uid));
            delivery.is_some_and(|it| test.term.holds(&it)).into()
        }
        Callback::DeliveredUids(test) => {
            let cluster = argument.as_str()?;
            let uids = test.deliveries.as_ref().map(|it| it.uids(cluster, &test.term));
            json!(uids.unwrap_or_default()).to_string().into()
        }
        Callback::Granted(grants) => is_granted(
            grants,
            argument.as_str()?,
            context.get(2)?,
            context.get_raw(3).as_str()?,
        )
        .into(),
    })
}

/// Follows the leading keys of `path` through nested JSON objects, without deserializing their other fields. Returns
/// the value that it reached and the remaining steps of the path.
fn descend<'a>(mut json: &str, path: &'a FieldPath) -> Option<(Value, &'a [Step])> {
    let mut steps = path.steps();
    while let [Step::Key(key), rest @ ..] = steps
        && json.starts_with('{')
    {
        (json, steps) = (Fields::from_json(json).ok()?.0.remove(key)?, rest);
    }
    Some((serde_json::from_str(json).ok()?, steps))
}

fn field_values(json: &str, segments: &[PathSegment]) -> Option<String> {
    let path = &segments.first()?.path;
    let (mut object, rest) = descend(json, path)?;
    // Build an object with only the subtree that the path reads.
    for step in path.steps().iter().rev().skip(rest.len()) {
        if let Step::Key(key) = step {
            object = Value::from_iter([(key.clone(), object)]);
        }
    }
    Some(json!(Attribute::Field(segments.to_vec()).values("", &object)).to_string())
}

fn is_granted(grants: &IndexedGrants, cluster: &str, type_id: i64, namespace: &str) -> bool {
    let mut rules = grants
        .clusters
        .get(cluster)
        .into_iter()
        .flatten()
        .map(|position| &grants.rules[*position]);
    rules.any(|rule| {
        rule.types
            .as_ref()
            .is_none_or(|types| types.binary_search(&type_id).is_ok())
            && rule.namespaces.as_ref().is_none_or(|namespaces| {
                namespaces
                    .binary_search_by_key(&namespace, String::as_str)
                    .is_ok()
            })
    })
}

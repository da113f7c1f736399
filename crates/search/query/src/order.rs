//! `orderby`: columns and JSON paths, never raw SQL.

use crate::expression::{Column, Operand};
use crate::{FieldPath, where_sql};

const MAX_KEYS: usize = 16;

/// One sort key. Absent values come last in both directions.
#[derive(Debug, Clone, PartialEq)]
pub struct Order {
    /// The value to sort by.
    pub by: Operand,
    /// Greatest first.
    pub descending: bool,
}

/// The entries of the URL parameter: `field`, `field asc` or `field desc`, separated by commas outside parentheses.
pub(crate) fn split(text: &str) -> Vec<(&str, bool)> {
    let mut depth = 0_i32;
    let entries = text.split(|c| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        c == ',' && depth == 0
    });
    let entries = entries.map(str::trim).filter(|entry| !entry.is_empty());
    entries
        .map(|entry| match entry.rsplit_once(' ') {
            Some((field, word)) if word.eq_ignore_ascii_case("desc") => (field.trim_end(), true),
            Some((field, word)) if word.eq_ignore_ascii_case("asc") => (field.trim_end(), false),
            _ => (entry, false),
        })
        .collect()
}

/// Parses `(field, descending)` pairs into sort keys; empty if they equal the default order.
pub(crate) fn parse(entries: &[(&str, bool)]) -> Result<Vec<Order>, String> {
    if entries.len() > MAX_KEYS {
        return Err(format!("{} fields, the limit is {MAX_KEYS}", entries.len()));
    }
    if [("cluster", false), ("namespace", false), ("name", false)].starts_with(entries) {
        return Ok(Vec::new());
    }
    let mut order = Vec::new();
    for &(field, descending) in entries {
        let by = operand(field).ok_or_else(|| {
            format!(
                "Invalid Query OrderBy: {field:?} is neither a field path such as status.podIP nor one of {}",
                Column::names()
            )
        })?;
        // Numbers sort by value and before other text.
        let keys = if matches!(by, Operand::Field(_) | Operand::Column(Column::ResourceVersion)) {
            vec![
                Operand::ToNumber(Box::new(by.clone())),
                Operand::SortText(Box::new(by)),
            ]
        } else if let Operand::ToNumber(text) = &by {
            vec![by.clone(), Operand::SortText(text.clone())]
        } else {
            vec![by]
        };
        order.extend(keys.into_iter().map(|by| Order { by, descending }));
    }
    Ok(order)
}

/// Returns a tie-breaking sort key for large integers, which may round to the same 64-bit float. An integer of 16 to
/// 30 digits is rewritten so that byte order equals numeric order among integers of the same sign. Any other text is
/// returned unchanged.
pub fn sort_text(text: &str) -> String {
    let digits = text.strip_prefix('-').unwrap_or(text);
    if !(16..=30).contains(&digits.len()) || !digits.bytes().all(|it| it.is_ascii_digit()) {
        return text.to_owned();
    }
    let padded = format!("{digits:0>30}");
    if digits == text {
        padded
    } else {
        padded.bytes().map(|it| char::from(b'9' - it + b'0')).collect()
    }
}

fn operand(field: &str) -> Option<Operand> {
    let sql = where_sql::operand(field)
        .ok()
        .filter(|by| matches!(by, Operand::Column(_) | Operand::Field(_) | Operand::ToNumber(_)));
    sql.or_else(|| {
        FieldPath::read(field)
            .ok()
            .filter(|_| field.contains(['.', '[']))
            .map(Operand::Field)
    })
}

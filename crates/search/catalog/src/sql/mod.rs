//! A [`query::Query`] as SQL for each database. Every value is a parameter.
//!
//! A stream holds the objects of one resource in one cluster. A type is the numeric ID of a GVR.

mod conditions;
mod delivery;
mod expression;
mod groups;
pub(crate) mod mysql;
mod postgres;
mod select;

use std::collections::BTreeMap;

use query::{Condition, DeliveryTest, FieldPath, ImageFilter, PathSegment, Pattern};

pub(crate) use conditions::reads_only_summary;
pub(crate) use delivery::{counts_by_delivery_uid, required_delivery};
pub(crate) use groups::{counts_by_field, counts_by_summary, groups, groups_by_delivery_uid};
pub(crate) use select::{IndexLookup, count, select, summaries};

use crate::page::Snapshot;

pub(crate) const SELECT_STATE: &str = "SELECT sequence, compacted FROM search_state";
pub(crate) const SELECT_TYPES: &str = r#"SELECT id, "group", version, resource FROM search_types"#;
/// Selects the type ID of the resource in the first three parameters. All databases take `$1`; SQLite numbers such
/// parameters in the order of their first use.
pub(crate) const SELECT_TYPE_ID: &str =
    r#"(SELECT id FROM search_types WHERE "group" = $1 AND version = $2 AND resource = $3)"#;
pub(crate) const SELECT_STREAMS: &str = r#"SELECT s.cluster, t."group", t.version, t.resource, s.resource_version, s.fingerprint
    FROM search_streams s JOIN search_types t ON t.id = s.type"#;

/// Selects one object. Parameters: a resource, a cluster, a namespace and a name.
pub(crate) fn select_object() -> String {
    format!(
        "SELECT kind, sequence, object FROM search_objects WHERE type = {SELECT_TYPE_ID} AND cluster = $4 AND namespace = $5 AND name = $6"
    )
}

/// Selects object keys. Parameters: a resource, a cluster, the namespace and name to start after, and a limit.
pub(crate) fn select_keys() -> String {
    format!(
        "SELECT namespace, name FROM search_objects \
         WHERE type = {SELECT_TYPE_ID} AND cluster = $4 AND (namespace, name) > ($5, $6)
         ORDER BY namespace, name LIMIT $7"
    )
}

/// Deletes a stream that has no objects. Parameters: a resource and a cluster.
pub(crate) fn delete_empty_stream() -> String {
    format!(
        "DELETE FROM search_streams WHERE type = {SELECT_TYPE_ID} AND cluster = $4
         AND NOT EXISTS (SELECT 1 FROM search_objects o WHERE o.type = {SELECT_TYPE_ID} AND o.cluster = $4)"
    )
}

/// Advances the compaction point. Parameter: the number of changes to keep.
pub(crate) const ADVANCE_COMPACTION_POINT: &str =
    "UPDATE search_state SET compacted = sequence - $1 WHERE compacted < sequence - $1";
/// Deletes compacted journal rows. Parameter: the row limit.
pub(crate) const TRIM_JOURNAL: &str =
    "DELETE FROM search_journal WHERE sequence IN (SELECT sequence FROM search_journal
    WHERE sequence <= (SELECT compacted FROM search_state) ORDER BY sequence LIMIT $1)";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    Sqlite,
    Postgres,
    Mysql,
}

#[derive(Debug)]
pub(crate) enum Param {
    Text(String),
    Integer(i64),
    Real(f64),
    /// An array on PostgreSQL, JSON on SQLite, comma-separated values on MySQL.
    Texts(Vec<String>),
    Integers(Vec<i64>),
}

/// The types and namespaces that a grant allows within a cluster; `None` is anything. The lists are sorted.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Clone)]
pub(crate) struct GrantRule {
    pub(crate) types: Option<Vec<i64>>,
    pub(crate) namespaces: Option<Vec<String>>,
}

/// Grants, indexed so that the cost of checking a row does not depend on their number.
#[derive(Debug, Default)]
pub(crate) struct IndexedGrants {
    /// Indexes into `rules`, by cluster.
    pub(crate) clusters: BTreeMap<String, Vec<usize>>,
    pub(crate) rules: Vec<GrantRule>,
}

/// An operation that SQLite delegates to Rust, called as `callback(POSITION, ARGUMENT...)`.
#[derive(Debug)]
pub(crate) enum Callback {
    /// Whether a text matches.
    Glob(Vec<Pattern>),
    /// Whether a text contains this substring. SQLite's `instr` is several times slower.
    Contains(String),
    /// Whether any image in the column `images` (one per line) passes the test.
    ImageFilter(ImageFilter),
    /// Whether one of the words of the column `status` matches.
    Status(Vec<Pattern>),
    /// Whether the column `labels` holds one of these terms.
    Labels(Vec<i64>),
    /// Whether a condition holds in a JSON text.
    Field(FieldPath, Condition),
    /// The text of the first value at a path in a JSON text.
    FieldText(FieldPath),
    /// The values of a field in a JSON text, as a JSON array.
    FieldValues(Vec<PathSegment>),
    /// Parses a text as a number.
    Number,
    /// [`query::sort_text`] of a text.
    SortText,
    /// Whether a cluster and a UID pass the test.
    Delivery(DeliveryTest),
    /// The UIDs in a cluster that pass the test, as a JSON array.
    DeliveredUids(DeliveryTest),
    /// Whether a cluster, a type and a namespace are granted.
    Granted(IndexedGrants),
}

#[derive(Debug)]
pub(crate) struct Statement {
    pub(crate) text: String,
    pub(crate) params: Vec<Param>,
    pub(crate) callbacks: Vec<Callback>,
}

/// Collects the parameters of one statement while its text is put together.
pub(crate) struct Builder<'a> {
    dialect: Dialect,
    snapshot: &'a Snapshot,
    params: Vec<Param>,
    callbacks: Vec<Callback>,
}

impl<'a> Builder<'a> {
    pub(crate) fn new(dialect: Dialect, snapshot: &'a Snapshot) -> Self {
        Self {
            dialect,
            snapshot,
            params: Vec::new(),
            callbacks: Vec::new(),
        }
    }

    pub(crate) fn finish(self, text: String) -> Statement {
        Statement {
            text,
            params: self.params,
            callbacks: self.callbacks,
        }
    }

    pub(crate) fn bind(&mut self, param: Param) -> String {
        self.params.push(param);
        match self.dialect {
            Dialect::Sqlite => format!("?{}", self.params.len()),
            Dialect::Postgres | Dialect::Mysql => format!("${}", self.params.len()),
        }
    }

    fn bind_text(&mut self, text: &str) -> String {
        self.bind(Param::Text(text.to_owned()))
    }

    fn callback(&mut self, callback: Callback, arguments: &str) -> String {
        self.callbacks.push(callback);
        format!("callback({}, {arguments})", self.callbacks.len() - 1)
    }

    pub(crate) fn integer_in(&mut self, column: &str, values: Vec<i64>) -> String {
        match values[..] {
            [one] => format!("{column} = {}", self.bind(Param::Integer(one))),
            _ => self.in_list(column, Param::Integers(values)),
        }
    }

    fn text_in(&mut self, column: &str, values: &[&str]) -> String {
        match values {
            [one] => format!("{column} = {}", self.bind_text(one)),
            _ => self.in_list(
                column,
                Param::Texts(values.iter().copied().map(str::to_owned).collect()),
            ),
        }
    }

    fn in_list(&mut self, column: &str, list: Param) -> String {
        let list = self.bind(list);
        match self.dialect {
            Dialect::Sqlite => format!("{column} IN (SELECT value FROM json_each({list}))"),
            Dialect::Postgres => format!("{column} = ANY({list})"),
            Dialect::Mysql => format!("{column} IN ({list})"),
        }
    }
}

fn all(conditions: &[String]) -> String {
    join(conditions, "AND", "true")
}

fn any(conditions: &[String]) -> String {
    join(conditions, "OR", "false")
}

/// Joins as a balanced tree, because SQLite limits the depth of an expression.
fn join(conditions: &[String], operator: &str, empty: &str) -> String {
    match conditions {
        [] => empty.to_owned(),
        [one] => format!("({one})"),
        _ => {
            let (left, right) = conditions.split_at(conditions.len() / 2);
            format!(
                "({} {operator} {})",
                join(left, operator, empty),
                join(right, operator, empty)
            )
        }
    }
}

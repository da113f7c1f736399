//! The statement that counts a query's objects by [`Query::count_by`].
//!
//! The alias `o` is an object or a summary (a distinct combination of resource type, kind, health, status and images).
//! `p` is a row of `search_postings`, SQLite's inverted index from hashed labels and summaries (terms) to objects.

use query::{Attribute, PathSegment, Query};

use super::conditions::SEARCHABLE_JSON;
use super::mysql::EVALUATED_IN_RUST;
use super::{Builder, Callback, Dialect, IndexLookup, Statement};
use crate::page::Snapshot;

/// Selects rows for [`crate::count::CountsBuilder::push`]. Several of them may have the same values.
pub(crate) fn groups(
    dialect: Dialect,
    snapshot: &Snapshot,
    query: &Query,
    lookup: Option<&IndexLookup>,
) -> Statement {
    let mut sql = Builder::new(dialect, snapshot);
    let attributes = &query.count_by;
    if lookup.is_some_and(|lookup| lookup.is_summary) && counts_by_summary(query) {
        // Grouping by a prefix of the postings' key needs no sort, and reads no object.
        let key_attributes = [Attribute::Cluster, Attribute::Namespace, Attribute::Name];
        let length = key_attributes
            .iter()
            .rposition(|part| attributes.contains(part))
            .map_or(0, |last| last + 1);
        let prefix = ["p.term", "p.cluster", "p.namespace", "p.name"][..=length].join(", ");
        let column = |attribute| match sql.column(attribute, "p") {
            column if key_attributes.contains(attribute) => column,
            column => format!("(SELECT {column} FROM search_summaries o WHERE o.term = p.term)"),
        };
        let columns: String = attributes
            .iter()
            .map(column)
            .map(|it| format!(", {it}"))
            .collect();
        let from_and_where = sql.build_from_and_where(query, lookup, false);
        return sql.finish(format!(
            "SELECT count(*){columns} {from_and_where} GROUP BY {prefix}"
        ));
    }
    let expressions = Vec::from_iter(attributes.iter().map(|it| sql.column(it, "o")));
    let columns: String = expressions.iter().map(|it| format!(", {it}")).collect();
    let from_and_where = sql.build_from_and_where(query, lookup, true);
    sql.finish(match dialect {
        // On SQLite, select one row per object and group them in Rust. SQLite implements `GROUP BY` by sorting, which
        // would write every object to a temporary file.
        Dialect::Sqlite => format!("SELECT 1{columns} {from_and_where}"),
        Dialect::Postgres => {
            let positions: String = (0..attributes.len()).map(|at| format!(", {}", at + 2)).collect();
            format!("SELECT count(*){columns} {from_and_where} GROUP BY (){positions}")
        }
        // MySQL may group long strings by a prefix only.
        Dialect::Mysql => {
            let columns: String = expressions.iter().map(|it| format!(", min({it})")).collect();
            let digests: String = expressions
                .iter()
                .map(|it| format!(", unhex(sha2({it}, 256))"))
                .collect();
            format!("SELECT count(*){columns} {from_and_where} GROUP BY NULL{digests}")
        }
    })
}

/// Selects the same rows from SQLite's `search_delivery_counts`, for a query that [`super::counts_by_delivery_uid`].
pub(crate) fn groups_by_delivery_uid(snapshot: &Snapshot, query: &Query) -> Statement {
    let mut sql = Builder::new(Dialect::Sqlite, snapshot);
    let expressions = Vec::from_iter(query.count_by.iter().map(|it| sql.column(it, "o")));
    let conditions = sql.conditions(query, None);
    sql.finish(format!(
        "SELECT o.objects, {} FROM (SELECT *, NULL AS owner_uid FROM search_delivery_counts) o WHERE {} AND {}",
        expressions.join(", "),
        conditions.keys,
        conditions.rows
    ))
}

/// Whether SQLite's summaries and postings have every attribute of a count.
pub(crate) fn counts_by_summary(query: &Query) -> bool {
    !counts_by_field(query) && !query.counts_by_application()
}

/// Whether a count must read the JSON of each object.
pub(crate) fn counts_by_field(query: &Query) -> bool {
    query.count_by.iter().any(|it| matches!(it, Attribute::Field(_)))
}

impl Builder<'_> {
    /// `key_alias` is the table alias for the key columns; other columns come from `o`.
    fn column(&mut self, attribute: &Attribute, key_alias: &str) -> String {
        match attribute {
            Attribute::Cluster => format!("{key_alias}.cluster"),
            Attribute::Namespace => format!("{key_alias}.namespace"),
            Attribute::Name => format!("{key_alias}.name"),
            Attribute::Kind => match self.dialect {
                Dialect::Sqlite | Dialect::Postgres => "o.type || ' ' || o.kind".into(),
                Dialect::Mysql => "concat(o.type, ' ', o.kind)".into(),
            },
            Attribute::Image => "o.images".into(),
            Attribute::Status => "o.status".into(),
            Attribute::App => self.delivery_key(),
            Attribute::Field(segments) => self.field_values(segments),
        }
    }

    fn field_values(&mut self, segments: &[PathSegment]) -> String {
        match self.dialect {
            Dialect::Sqlite => self.callback(Callback::FieldValues(segments.to_vec()), SEARCHABLE_JSON),
            Dialect::Postgres => self.jsonb_values(&format!("{SEARCHABLE_JSON}::jsonb"), segments),
            Dialect::Mysql => unreachable!("{EVALUATED_IN_RUST}"),
        }
    }
}

//! The statement that counts a query's objects by [`Query::count_by`].

use query::{Attribute, Hop, Query};

use super::conditions::DOCUMENT;
use super::mysql::IN_RUST;
use super::{Builder, Callback, Dialect, Driver, Statement};
use crate::page::Snapshot;

/// Selects rows for [`crate::count::CountsBuilder::push`]. Several of them may have the same values.
pub(crate) fn groups(
    dialect: Dialect,
    snapshot: &Snapshot,
    query: &Query,
    driver: Option<&Driver>,
) -> Statement {
    let mut sql = Builder::new(dialect, snapshot);
    let attributes = &query.count_by;
    if driver.is_some_and(|driver| driver.is_summary) && !counts_by_field(query) {
        // Grouping by a prefix of the postings' key needs no sort, and reads no object.
        let key = [Attribute::Cluster, Attribute::Namespace, Attribute::Name];
        let length = key
            .iter()
            .rposition(|part| attributes.contains(part))
            .map_or(0, |last| last + 1);
        let prefix = ["p.term", "p.cluster", "p.namespace", "p.name"][..=length].join(", ");
        let column = |attribute| match sql.column(attribute, "p") {
            column if key.contains(attribute) => column,
            column => format!("(SELECT {column} FROM search_summaries o WHERE o.term = p.term)"),
        };
        let columns: String = attributes
            .iter()
            .map(column)
            .map(|it| format!(", {it}"))
            .collect();
        let source = sql.source(query, driver, false);
        return sql.finish(format!("SELECT count(*){columns} {source} GROUP BY {prefix}"));
    }
    let expressions = Vec::from_iter(attributes.iter().map(|it| sql.column(it, "o")));
    let columns: String = expressions.iter().map(|it| format!(", {it}")).collect();
    let source = sql.source(query, driver, true);
    sql.finish(match dialect {
        // SQLite groups by sorting, and would write every object to a temporary file for that.
        Dialect::Sqlite => format!("SELECT 1{columns} {source}"),
        Dialect::Postgres => {
            let positions: String = (0..attributes.len()).map(|at| format!(", {}", at + 2)).collect();
            format!("SELECT count(*){columns} {source} GROUP BY (){positions}")
        }
        // MySQL may group long strings by a prefix only.
        Dialect::Mysql => {
            let columns: String = expressions.iter().map(|it| format!(", min({it})")).collect();
            let digests: String = expressions
                .iter()
                .map(|it| format!(", unhex(sha2({it}, 256))"))
                .collect();
            format!("SELECT count(*){columns} {source} GROUP BY NULL{digests}")
        }
    })
}

/// Whether a count must read the JSON of each object.
pub(crate) fn counts_by_field(query: &Query) -> bool {
    query.count_by.iter().any(|it| matches!(it, Attribute::Field(_)))
}

impl Builder<'_> {
    /// `key` is the table alias for the key columns; other columns come from `o`.
    fn column(&mut self, attribute: &Attribute, key: &str) -> String {
        match attribute {
            Attribute::Cluster => format!("{key}.cluster"),
            Attribute::Namespace => format!("{key}.namespace"),
            Attribute::Name => format!("{key}.name"),
            Attribute::Kind => "o.kind".into(),
            Attribute::Image => "o.images".into(),
            Attribute::Status => "o.status".into(),
            Attribute::Field(hops) => self.field_values(hops),
        }
    }

    fn field_values(&mut self, hops: &[Hop]) -> String {
        match self.dialect {
            Dialect::Sqlite => self.callback(Callback::FieldValues(hops.to_vec()), DOCUMENT),
            Dialect::Postgres => self.jsonb_values(&format!("{DOCUMENT}::jsonb"), hops),
            Dialect::Mysql => unreachable!("{IN_RUST}"),
        }
    }
}

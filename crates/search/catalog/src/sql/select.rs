//! The statements that select and count a query's objects. The SQLite database has no planner statistics, so the
//! statements name the index to use.
//!
//! The alias `o` is an object or a summary (a distinct combination of resource type, kind, health, status and images).
//! `p` is a row of `search_postings`, SQLite's inverted index from hashed labels and summaries (terms) to objects.

use query::{OwnerDirection, OwnerSearch, OwnerStart, PageKey, Query, Test};

use super::conditions::reads_only_key;
use super::delivery::required_delivery;
use super::{Builder, Dialect, Param, Statement, all};
use crate::page::{self, Snapshot};
use crate::to_signed;

/// Filters that SQLite evaluates from `search_postings`, which lists each term's objects in the default order.
pub(crate) struct IndexLookup {
    /// The filters' positions in the query.
    pub(crate) filters: Vec<usize>,
    /// The terms to look up. No object has more than one of them.
    pub(crate) terms: Vec<i64>,
    /// Whether the terms identify rows of `search_summaries` instead of labels.
    pub(crate) is_summary: bool,
}

/// Selects the terms of the SQLite summaries that belong to the query's resources and pass the filters at these
/// positions.
pub(crate) fn summaries(snapshot: &Snapshot, query: &Query, filters: &[usize]) -> Statement {
    let mut sql = Builder::new(Dialect::Sqlite, snapshot);
    let types = snapshot.type_ids(|gvr| query.includes_resource(gvr));
    let mut conditions = vec![sql.integer_in("o.type", types)];
    conditions.extend(filters.iter().map(|at| sql.filter(&query.filters[*at], "o")));
    sql.finish(format!(
        "SELECT term FROM search_summaries o WHERE {}",
        all(&conditions)
    ))
}

/// Selects one page of rows, plus one extra row that shows whether another page follows. PostgreSQL and MySQL select
/// [`page::OBJECT_COLUMNS`]. SQLite selects only row IDs, so that it never has to sort rows that contain JSON.
pub(crate) fn select(
    dialect: Dialect,
    snapshot: &Snapshot,
    query: &Query,
    lookup: Option<&IndexLookup>,
) -> Statement {
    let mut sql = Builder::new(dialect, snapshot);
    let (columns, key_alias) = match (dialect, lookup) {
        (Dialect::Postgres | Dialect::Mysql, _) => (page::OBJECT_COLUMNS, "o"),
        (Dialect::Sqlite, None) => ("o.id", "o"),
        (Dialect::Sqlite, Some(_)) => ("p.object", "p"),
    };
    let from_and_where = sql.build_from_and_where(query, lookup, !query.order.is_empty());
    let mut order = String::new();
    for sort_key in &query.order {
        order += &format!(
            "{} {} NULLS LAST, ",
            sql.operand(&sort_key.by),
            if sort_key.descending { "DESC" } else { "ASC" }
        );
    }
    let limit = sql.bind(Param::Integer(to_signed(page::rows_to_select(query))));
    let offset = sql.bind(Param::Integer(page::sql_offset(query)));
    let is_by_delivery = dialect == Dialect::Sqlite && lookup.is_none() && required_delivery(query).is_some();
    let cluster_alias = if is_by_delivery { "s" } else { key_alias };
    let default_order = format!("{cluster_alias}.cluster, {key_alias}.namespace, {key_alias}.name");
    // If the query covers only one type, leave `type` out of the `ORDER BY`. The order is the same, and SQLite then
    // recognizes that the index already provides it.
    let has_one_type = lookup.is_none() && snapshot.type_ids(|gvr| query.includes_resource(gvr)).len() == 1;
    let type_order = if has_one_type {
        String::new()
    } else {
        format!(", {key_alias}.type")
    };
    sql.finish(format!(
        "SELECT {columns} {from_and_where} ORDER BY {order}{default_order}{type_order} LIMIT {limit} OFFSET {offset}"
    ))
}

/// Counts the objects after the position's key.
pub(crate) fn count(
    dialect: Dialect,
    snapshot: &Snapshot,
    query: &Query,
    lookup: Option<&IndexLookup>,
) -> Statement {
    let mut sql = Builder::new(dialect, snapshot);
    let from_and_where = sql.build_from_and_where(query, lookup, false);
    sql.finish(format!("SELECT count(*) {from_and_where}"))
}

/// A query's conditions on the key columns, and on the others.
pub(super) struct Conditions {
    pub(super) keys: String,
    pub(super) rows: String,
    has_row_conditions: bool,
}

impl Builder<'_> {
    /// Builds the `FROM` and `WHERE` clauses. With a lookup, the alias `o` is available to the rest of the statement
    /// only if `reads_objects` is set.
    pub(super) fn build_from_and_where(
        &mut self,
        query: &Query,
        lookup: Option<&IndexLookup>,
        reads_objects: bool,
    ) -> String {
        let Conditions {
            keys: key_conditions,
            rows: row_conditions,
            has_row_conditions,
        } = self.conditions(query, lookup);
        if lookup.is_none() {
            if let Some(test) = required_delivery(query).filter(|_| self.dialect == Dialect::Sqlite) {
                let (tables, condition) = self.delivered_objects(query, test);
                return format!("FROM {tables} WHERE {condition} AND {key_conditions} AND {row_conditions}");
            }
            let index = query
                .owner
                .as_ref()
                .map_or("key", |owner| owner_join_columns(owner.direction).0);
            return format!(
                "FROM {} WHERE {key_conditions} AND {row_conditions}",
                self.objects_table(index)
            );
        }
        if reads_objects {
            format!(
                "FROM search_postings p CROSS JOIN search_objects o ON o.id = p.object \
                 WHERE {key_conditions} AND {row_conditions}"
            )
        } else if has_row_conditions {
            // Unlike a join, a subquery lets SQLite stop scanning a term once its postings are past the page.
            format!(
                "FROM search_postings p WHERE {key_conditions} \
                 AND (SELECT {row_conditions} FROM search_objects o WHERE o.id = p.object)"
            )
        } else {
            format!("FROM search_postings p WHERE {key_conditions}")
        }
    }

    pub(super) fn conditions(&mut self, query: &Query, lookup: Option<&IndexLookup>) -> Conditions {
        let key_alias = if lookup.is_some() { "p" } else { "o" };
        let mut keys = Vec::from_iter(lookup.map(|it| self.integer_in("p.term", it.terms.clone())));
        keys.extend(self.key_conditions(query, key_alias));
        let mut rows = Vec::new();
        for (position, filter) in query.filters.iter().enumerate() {
            let is_in_lookup = lookup.is_some_and(|lookup| lookup.filters.contains(&position));
            if !reads_only_key(&filter.test) && !is_in_lookup {
                rows.push(self.filter(filter, key_alias));
            }
        }
        rows.extend(query.owner.as_ref().map(|owner| self.owner(query, owner)));
        rows.extend(
            query
                .where_sql
                .as_ref()
                .map(|predicate| self.predicate(predicate)),
        );
        Conditions {
            keys: all(&keys),
            rows: all(&rows),
            has_row_conditions: !rows.is_empty(),
        }
    }

    fn objects_table(&self, index: &str) -> String {
        match self.dialect {
            Dialect::Sqlite => format!("search_objects o INDEXED BY search_objects_{index}"),
            Dialect::Postgres | Dialect::Mysql => "search_objects o".into(),
        }
    }

    fn key_conditions(&mut self, query: &Query, key_alias: &str) -> Vec<String> {
        let types = self.snapshot.type_ids(|gvr| query.includes_resource(gvr));
        let mut conditions = vec![self.integer_in(&format!("{key_alias}.type"), types)];
        let (clusters, namespaces) = (query.confined_clusters(), query.confined_namespaces());
        let after = query.position.after.as_ref();
        let fixed_key_parts = after.map_or(0, |after| {
            let is_only = |names: &Option<Vec<&str>>, name: &str| names.as_deref() == Some(&[name]);
            let cluster = is_only(&clusters, &after.cluster);
            usize::from(cluster) + usize::from(cluster && is_only(&namespaces, &after.namespace))
        });
        conditions.extend(after.map(|after| self.after_key_condition(after, fixed_key_parts, key_alias)));
        let needs_hints = match self.dialect {
            Dialect::Sqlite => true,
            Dialect::Postgres | Dialect::Mysql => false,
        };
        for filter in &query.filters {
            // SQLite can seek in the index by an `IN` list or by the page position, but not by both. A unary plus
            // stops it from using the index for the list.
            let position = [
                matches!(filter.test, Test::Cluster(_)),
                matches!(filter.test, Test::Namespace(_)),
            ];
            let disables_index =
                needs_hints && after.is_some() && !position[..fixed_key_parts].contains(&true);
            if reads_only_key(&filter.test) && !matches!(filter.test, Test::Resource(_)) {
                conditions.push(self.filter(
                    filter,
                    &format!("{}{key_alias}", if disables_index { "+" } else { "" }),
                ));
            }
        }
        if needs_hints {
            match (clusters.as_deref(), after) {
                (Some([.., last]), Some(_)) if fixed_key_parts == 0 => {
                    conditions.push(format!("{key_alias}.cluster <= {}", self.bind_text(last)))
                }
                // Listing every cluster lets the index seek to each cluster's namespaces.
                (None, None) if namespaces.is_some() && key_alias == "o" => {
                    conditions.push("o.cluster IN (SELECT cluster FROM search_streams)".into())
                }
                _ => {}
            }
        }
        conditions.extend(query.grants.as_ref().map(|grants| self.grants(grants, key_alias)));
        conditions
    }

    /// Builds the condition for rows after a key. Its first `fixed_key_parts` parts are omitted: they are equal in
    /// every row, and comparing them would prevent an index seek.
    fn after_key_condition(&mut self, after: &PageKey, fixed_key_parts: usize, key_alias: &str) -> String {
        let parts = [
            ("cluster", &after.cluster),
            ("namespace", &after.namespace),
            ("name", &after.name),
        ];
        let columns: Vec<String> = parts[fixed_key_parts..]
            .iter()
            .map(|(column, _)| format!("{key_alias}.{column}"))
            .collect();
        let values: Vec<String> = parts[fixed_key_parts..]
            .iter()
            .map(|(_, value)| self.bind_text(value))
            .collect();
        let type_id = self.bind(Param::Integer(after.type_id));
        match self.dialect {
            Dialect::Sqlite | Dialect::Postgres => {}
            // MySQL cannot use an index for a row-value comparison.
            Dialect::Mysql => {
                let prepend =
                    |rest, (column, value)| format!("({column} > {value} OR {column} = {value} AND {rest})");
                return columns
                    .iter()
                    .zip(&values)
                    .rfold(format!("{key_alias}.type > {type_id}"), prepend);
            }
        }
        let (columns, values) = (columns.join(", "), values.join(", "));
        format!(
            "({columns}) >= ({values}) AND NOT (({columns}) = ({values}) AND {key_alias}.type <= {type_id})"
        )
    }

    /// Builds an owner search: one subquery per level of ownership, each restricted to the cluster and the grants.
    fn owner(&mut self, query: &Query, owner: &OwnerSearch) -> String {
        let (previous_column, next_column) = owner_join_columns(owner.direction);
        let mut scope = vec![format!("o.cluster = {}", self.bind_text(&owner.cluster))];
        scope.extend(query.grants.as_ref().map(|grants| self.grants(grants, "o")));
        let scope = all(&scope);
        let join_level = |table: String, condition: String| {
            format!(
                "o.{previous_column} IN (SELECT o.{next_column} FROM {table} WHERE {scope} AND {condition})"
            )
        };
        let mut condition = match (&owner.start, owner.direction) {
            (OwnerStart::Uid(uid), OwnerDirection::ToDependents) => {
                format!("o.owner_uid = {}", self.bind_text(uid))
            }
            (OwnerStart::Uid(uid), OwnerDirection::ToOwners) => join_level(
                self.objects_table("uid"),
                format!("o.uid = {}", self.bind_text(uid)),
            ),
            (OwnerStart::Name { name, resource }, _) => {
                let types = self.snapshot.type_ids(|gvr| resource.matches(gvr));
                let mut start = vec![
                    self.integer_in("o.type", types),
                    format!("o.name = {}", self.bind_text(name)),
                ];
                let namespaces = query
                    .confined_namespaces()
                    .map(|namespaces| [namespaces, vec![""]].concat());
                start.extend(namespaces.map(|namespaces| self.text_in("o.namespace", &namespaces)));
                join_level(self.objects_table("key"), all(&start))
            }
        };
        for _ in 0..owner.seniority {
            condition = join_level(
                self.objects_table(previous_column),
                format!("o.{previous_column} IS NOT NULL AND {condition}"),
            );
        }
        format!(
            "o.cluster = {} AND o.{previous_column} IS NOT NULL AND {condition}",
            self.bind_text(&owner.cluster)
        )
    }
}

/// The two join columns of an owner search step: to the previous row, and to the next.
fn owner_join_columns(direction: OwnerDirection) -> (&'static str, &'static str) {
    match direction {
        OwnerDirection::ToDependents => ("owner_uid", "uid"),
        OwnerDirection::ToOwners => ("uid", "owner_uid"),
    }
}

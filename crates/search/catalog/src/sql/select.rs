//! The statements that select and count a query's objects. The SQLite database has no planner statistics, so the
//! statements name the index to use.

use query::{Direction, Key, OwnerSearch, OwnerStart, Query, Test};

use super::conditions::reads_only_key;
use super::{Builder, Dialect, Param, Statement, all};
use crate::page::{self, Snapshot};
use crate::to_signed;

/// Filters that SQLite evaluates from `search_postings`, which lists each term's objects in the default order.
pub(crate) struct Driver {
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

/// Selects a page and one more row: [`page::COLUMNS`] on a server; on SQLite only row ids, so that no sort holds JSON.
pub(crate) fn select(
    dialect: Dialect,
    snapshot: &Snapshot,
    query: &Query,
    driver: Option<&Driver>,
) -> Statement {
    let mut sql = Builder::new(dialect, snapshot);
    let (columns, key) = match (dialect, driver) {
        (Dialect::Postgres | Dialect::Mysql, _) => (page::COLUMNS, "o"),
        (Dialect::Sqlite, None) => ("o.id", "o"),
        (Dialect::Sqlite, Some(_)) => ("p.object", "p"),
    };
    let source = sql.source(query, driver, !query.order.is_empty());
    let mut order = String::new();
    for key in &query.order {
        order += &format!(
            "{} {} NULLS LAST, ",
            sql.operand(&key.by),
            if key.descending { "DESC" } else { "ASC" }
        );
    }
    let limit = sql.bind(Param::Integer(to_signed(page::rows_to_select(query))));
    let offset = sql.bind(Param::Integer(page::sql_offset(query)));
    let default = format!("{key}.cluster, {key}.namespace, {key}.name");
    // With one type the key is unique without the type, and SQLite then sees that the index has this order.
    let has_one_type = driver.is_none() && snapshot.type_ids(|gvr| query.includes_resource(gvr)).len() == 1;
    let last = if has_one_type {
        String::new()
    } else {
        format!(", {key}.type")
    };
    sql.finish(format!(
        "SELECT {columns} {source} ORDER BY {order}{default}{last} LIMIT {limit} OFFSET {offset}"
    ))
}

/// Counts the objects after the position's key.
pub(crate) fn count(
    dialect: Dialect,
    snapshot: &Snapshot,
    query: &Query,
    driver: Option<&Driver>,
) -> Statement {
    let mut sql = Builder::new(dialect, snapshot);
    let source = sql.source(query, driver, false);
    sql.finish(format!("SELECT count(*) {source}"))
}

impl Builder<'_> {
    /// Builds the `FROM` and `WHERE` clauses. With a driver, the alias `o` is available to the rest of the statement
    /// only if `reads_objects` is set.
    pub(super) fn source(&mut self, query: &Query, driver: Option<&Driver>, reads_objects: bool) -> String {
        let key = if driver.is_some() { "p" } else { "o" };
        let mut on_key = self.key_conditions(query, key);
        let mut on_row = Vec::new();
        for (position, filter) in query.filters.iter().enumerate() {
            let is_driver = driver.is_some_and(|driver| driver.filters.contains(&position));
            if !reads_only_key(&filter.test) && !is_driver {
                on_row.push(self.filter(filter, key));
            }
        }
        on_row.extend(query.owner.as_ref().map(|owner| self.owner(query, owner)));
        on_row.extend(
            query
                .where_sql
                .as_ref()
                .map(|predicate| self.predicate(predicate)),
        );
        let Some(driver) = driver else {
            let index = query
                .owner
                .as_ref()
                .map_or("key", |owner| owner_join_columns(owner.direction).0);
            return format!(
                "FROM {} WHERE {} AND {}",
                self.objects(index),
                all(&on_key),
                all(&on_row)
            );
        };
        on_key.insert(0, self.integer_in("p.term", driver.terms.clone()));
        let (on_key, has_row_conditions, on_row) = (all(&on_key), !on_row.is_empty(), all(&on_row));
        if reads_objects {
            format!(
                "FROM search_postings p CROSS JOIN search_objects o ON o.id = p.object WHERE {on_key} AND {on_row}"
            )
        } else if has_row_conditions {
            // Unlike a join, a subquery lets SQLite stop scanning a term once its postings are past the page.
            format!(
                "FROM search_postings p WHERE {on_key} AND (SELECT {on_row} FROM search_objects o WHERE o.id = p.object)"
            )
        } else {
            format!("FROM search_postings p WHERE {on_key}")
        }
    }

    fn objects(&self, index: &str) -> String {
        match self.dialect {
            Dialect::Sqlite => format!("search_objects o INDEXED BY search_objects_{index}"),
            Dialect::Postgres | Dialect::Mysql => "search_objects o".into(),
        }
    }

    fn key_conditions(&mut self, query: &Query, key: &str) -> Vec<String> {
        let types = self.snapshot.type_ids(|gvr| query.includes_resource(gvr));
        let mut conditions = vec![self.integer_in(&format!("{key}.type"), types)];
        let (clusters, namespaces) = (query.confined_clusters(), query.named_namespaces());
        let after = query.position.after.as_ref();
        let fixed = after.map_or(0, |after| {
            let is_only = |names: &Option<Vec<&str>>, name: &str| names.as_deref() == Some(&[name]);
            let cluster = is_only(&clusters, &after.cluster);
            usize::from(cluster) + usize::from(cluster && is_only(&namespaces, &after.namespace))
        });
        conditions.extend(after.map(|after| self.after_key_condition(after, fixed, key)));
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
            let disables_index = needs_hints && after.is_some() && !position[..fixed].contains(&true);
            if reads_only_key(&filter.test) && !matches!(filter.test, Test::Resource(_)) {
                conditions
                    .push(self.filter(filter, &format!("{}{key}", if disables_index { "+" } else { "" })));
            }
        }
        if needs_hints {
            match (clusters.as_deref(), after) {
                (Some([.., last]), Some(_)) if fixed == 0 => {
                    conditions.push(format!("{key}.cluster <= {}", self.text(last)))
                }
                // Listing every cluster lets the index seek to each cluster's namespaces.
                (None, None) if namespaces.is_some() && key == "o" => {
                    conditions.push("o.cluster IN (SELECT cluster FROM search_streams)".into())
                }
                _ => {}
            }
        }
        conditions.extend(query.grants.as_ref().map(|grants| self.grants(grants, key)));
        conditions
    }

    /// Builds the condition for rows after a key. The first `fixed` parts of the key are omitted: they are equal in
    /// every row, and comparing them would prevent an index seek.
    fn after_key_condition(&mut self, after: &Key, fixed: usize, key: &str) -> String {
        let parts = [
            ("cluster", &after.cluster),
            ("namespace", &after.namespace),
            ("name", &after.name),
        ];
        let columns: Vec<String> = parts[fixed..]
            .iter()
            .map(|(column, _)| format!("{key}.{column}"))
            .collect();
        let values: Vec<String> = parts[fixed..].iter().map(|(_, value)| self.text(value)).collect();
        let resource = self.bind(Param::Integer(after.resource));
        match self.dialect {
            Dialect::Sqlite | Dialect::Postgres => {}
            // MySQL cannot use an index for a row-value comparison.
            Dialect::Mysql => {
                let prepend =
                    |rest, (column, value)| format!("({column} > {value} OR {column} = {value} AND {rest})");
                return columns
                    .iter()
                    .zip(&values)
                    .rfold(format!("{key}.type > {resource}"), prepend);
            }
        }
        let (columns, values) = (columns.join(", "), values.join(", "));
        format!("({columns}) >= ({values}) AND NOT (({columns}) = ({values}) AND {key}.type <= {resource})")
    }

    /// Builds an owner search: one subquery per level of ownership, each restricted to the cluster and the grants.
    fn owner(&mut self, query: &Query, owner: &OwnerSearch) -> String {
        let (previous_column, next_column) = owner_join_columns(owner.direction);
        let mut scope = vec![format!("o.cluster = {}", self.text(&owner.cluster))];
        scope.extend(query.grants.as_ref().map(|grants| self.grants(grants, "o")));
        let scope = all(&scope);
        let step = |table: String, condition: String| {
            format!(
                "o.{previous_column} IN (SELECT o.{next_column} FROM {table} WHERE {scope} AND {condition})"
            )
        };
        let mut condition = match (&owner.start, owner.direction) {
            (OwnerStart::Uid(uid), Direction::Down) => format!("o.owner_uid = {}", self.text(uid)),
            (OwnerStart::Uid(uid), Direction::Up) => {
                step(self.objects("uid"), format!("o.uid = {}", self.text(uid)))
            }
            (OwnerStart::Name { name, resource }, _) => {
                let types = self.snapshot.type_ids(|gvr| resource.matches(gvr));
                let mut start = vec![
                    self.integer_in("o.type", types),
                    format!("o.name = {}", self.text(name)),
                ];
                let namespaces = query
                    .named_namespaces()
                    .map(|namespaces| [namespaces, vec![""]].concat());
                start.extend(namespaces.map(|namespaces| self.text_in("o.namespace", &namespaces)));
                step(self.objects("key"), all(&start))
            }
        };
        for _ in 0..owner.seniority {
            condition = step(
                self.objects(previous_column),
                format!("o.{previous_column} IS NOT NULL AND {condition}"),
            );
        }
        format!(
            "o.cluster = {} AND o.{previous_column} IS NOT NULL AND {condition}",
            self.text(&owner.cluster)
        )
    }
}

/// The two join columns of an owner search step: to the previous row, and to the next.
fn owner_join_columns(direction: Direction) -> (&'static str, &'static str) {
    match direction {
        Direction::Down => ("owner_uid", "uid"),
        Direction::Up => ("uid", "owner_uid"),
    }
}

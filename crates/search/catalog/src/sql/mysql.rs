//! MySQL conditions: exact where possible, otherwise a prefilter that matches a superset.

use std::collections::{BTreeMap, BTreeSet};

use query::{Filter, ImageFilter, Pattern, Query, Test};

use super::{Builder, Dialect, IndexedGrants, Param, Statement, all, any};
use crate::mysql::CANDIDATE_COLUMNS;
use crate::page::{OBJECT_COLUMNS, Snapshot};

pub(super) const EVALUATED_IN_RUST: &str = "on MySQL, fields, whereSQL and sort keys are evaluated in Rust";

/// A grant rule with at most this many combinations of cluster, type and namespace is expanded into lists.
const MAX_EXPANDED_COMBINATIONS: usize = 64;

/// Whether the filter's SQL is exact.
pub(crate) fn is_exact_in_sql(filter: &Filter) -> bool {
    match &filter.test {
        Test::Cluster(_)
        | Test::Resource(_)
        | Test::Namespace(_)
        | Test::Name(_)
        | Test::Since(_)
        | Test::Before(_)
        | Test::Label(..)
        | Test::Controller(_)
        | Test::Delivery(_)
        | Test::Unhealthy => true,
        Test::Status(patterns) => Pattern::exact_texts(patterns).is_some(),
        Test::Image(_) | Test::Field(..) => false,
        Test::Any(filters) | Test::All(filters) => filters.iter().all(is_exact_in_sql),
    }
}

pub(crate) fn is_query_exact_in_sql(query: &Query) -> bool {
    query.where_sql.is_none() && query.filters.iter().all(is_exact_in_sql)
}

/// The options of a scan.
pub(crate) struct ScanOptions {
    /// Whether to fetch the JSON; otherwise that column is empty.
    pub(crate) needs_object: bool,
    /// Whether to return rows in the default order.
    pub(crate) is_ordered: bool,
}

/// Selects [`OBJECT_COLUMNS`] and [`CANDIDATE_COLUMNS`] of every object that may match.
pub(crate) fn scan(snapshot: &Snapshot, query: &Query, scan: &ScanOptions) -> Statement {
    let mut sql = Builder::new(Dialect::Mysql, snapshot);
    let without_where_sql = Query {
        where_sql: None,
        ..query.clone()
    };
    let from_and_where = sql.build_from_and_where(&without_where_sql, None, true);
    let columns = OBJECT_COLUMNS.replace("o.object", if scan.needs_object { "o.object" } else { "''" });
    let order = if scan.is_ordered {
        "ORDER BY o.cluster, o.namespace, o.name, o.type"
    } else {
        ""
    };
    sql.finish(format!(
        "SELECT {columns}, {CANDIDATE_COLUMNS} {from_and_where} {order}"
    ))
}

impl Builder<'_> {
    pub(super) fn mysql_images(&mut self, images: &ImageFilter) -> String {
        if images.is_inverted {
            return "o.images IS NOT NULL".into();
        }
        let name_patterns = Vec::from_iter(
            images
                .patterns
                .iter()
                .flat_map(|pattern| pattern.name_patterns.clone()),
        );
        // Do not search for words that normalization may have added, such as `docker.io`. The column stores images as
        // they were written, so it may not contain those words.
        let appears_as_written = |word: &str| {
            ["docker.io", "library", "latest"]
                .iter()
                .all(|it| !it.contains(word))
        };
        self.contains_substring("o.images", &name_patterns, appears_as_written)
    }

    /// Builds a prefilter for `patterns`. From each pattern it takes the longest word that `is_usable` accepts. The
    /// condition is true if `column` contains any of those words.
    pub(super) fn contains_substring(
        &mut self,
        column: &str,
        patterns: &[Pattern],
        is_usable: fn(&str) -> bool,
    ) -> String {
        let longest = |pattern| {
            let words = Pattern::parts(pattern)
                .iter()
                .flat_map(|part| part.split(['/', ':', '@']));
            words
                .filter(|word| is_usable(word))
                .max_by_key(|word| word.len())
                .unwrap_or_default()
        };
        let words: BTreeSet<&str> = patterns.iter().map(longest).collect();
        let contains = |word: &str| match word {
            "" => format!("{column} IS NOT NULL"),
            word => format!("instr({column}, {}) > 0", self.bind_text(word)),
        };
        any(&words.into_iter().map(contains).collect::<Vec<_>>())
    }

    /// MySQL and MariaDB cannot plan thousands of `OR` branches, so small rules are expanded into a few `IN` lists.
    pub(super) fn mysql_grants(&mut self, grants: &IndexedGrants, key_alias: &str) -> String {
        let mut clusters = BTreeMap::<usize, Vec<String>>::new();
        for (cluster, positions) in &grants.clusters {
            for position in positions {
                clusters.entry(*position).or_default().push(cluster.clone());
            }
        }
        let (mut alternatives, mut expanded) = (Vec::new(), BTreeMap::<String, Vec<String>>::new());
        for (position, clusters) in clusters {
            let rule = &grants.rules[position];
            let types = rule
                .types
                .as_ref()
                .map(|ids| ids.iter().map(i64::to_string).collect());
            let lists = [
                ("cluster", Some(clusters)),
                ("type", types),
                ("namespace", rule.namespaces.clone()),
            ];
            let (columns, lists): (Vec<String>, Vec<Vec<String>>) = lists
                .into_iter()
                .filter_map(|(column, list)| Some((format!("{key_alias}.{column}"), list?)))
                .unzip();
            if lists
                .iter()
                .fold(1, |product, list| list.len().saturating_mul(product))
                > MAX_EXPANDED_COMBINATIONS
            {
                let tests = columns
                    .iter()
                    .zip(lists)
                    .map(|(column, list)| self.in_list(&format!("concat({column})"), Param::Texts(list)));
                alternatives.push(all(&tests.collect::<Vec<_>>()));
                continue;
            }
            // NUL is a safe separator, because no stored name contains one.
            let combine = |starts: Vec<String>, ends: Vec<String>| {
                starts
                    .iter()
                    .flat_map(|start| ends.iter().map(move |end| format!("{start}\0{end}")))
                    .collect()
            };
            let joined = format!("concat_ws(x'00', {})", columns.join(", "));
            expanded
                .entry(joined)
                .or_default()
                .extend(lists.into_iter().reduce(combine).unwrap_or_default());
        }
        alternatives.extend(
            expanded
                .into_iter()
                .map(|(joined, list)| self.in_list(&joined, Param::Texts(list))),
        );
        let clusters = self.in_list(
            &format!("{key_alias}.cluster"),
            Param::Texts(grants.clusters.keys().cloned().collect()),
        );
        all(&[clusters, any(&alternatives)])
    }
}

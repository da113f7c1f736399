//! Filters and grants as SQL conditions. Each has the same semantics as [`query::Query::matches`], except for filters
//! that MySQL cannot [evaluate exactly](super::mysql::is_exact_in_sql).

use std::collections::BTreeMap;

use query::{Condition, FieldPath, Filter, Grant, ImageFilter, Pattern, ResourceFilter, Step, Test};
use serde_json::{Value, json};

use super::mysql::EVALUATED_IN_RUST;
use super::{Builder, Callback, Dialect, GrantRule, IndexedGrants, Param, all, any};
use crate::record::{label_term, status_term};

/// The JSON text that searches read.
pub(super) const SEARCHABLE_JSON: &str = "coalesce(o.searchable, o.object)";

/// Whether a test reads only cluster, type, namespace and name, which every index has.
pub(super) fn reads_only_key(test: &Test) -> bool {
    matches!(
        test,
        Test::Cluster(_) | Test::Resource(_) | Test::Namespace(_) | Test::Name(_)
    )
}

/// Returns whether SQLite can evaluate a test from `search_summaries` alone. The test must check images, status or
/// health. It may also check the resource, but nothing else.
pub(crate) fn reads_only_summary(test: &Test) -> bool {
    let mut leaves = test.leaves();
    leaves.retain(|test| !matches!(test, Test::Resource(_)));
    let is_derived = |test: &&Test| matches!(test, Test::Image(_) | Test::Status(_) | Test::Unhealthy);
    !leaves.is_empty() && leaves.iter().all(is_derived)
}

impl Builder<'_> {
    /// `key_alias` is the table alias for the key columns; other columns come from `o`.
    pub(crate) fn filter(&mut self, filter: &Filter, key_alias: &str) -> String {
        match self.dialect {
            // On MySQL, the SQL for this filter only matches a superset of the right rows, so negating it would drop
            // real matches. Let every row through, and leave the filter to the scan in Rust.
            Dialect::Mysql if filter.negated && !super::mysql::is_exact_in_sql(filter) => {
                return "true".into();
            }
            Dialect::Sqlite | Dialect::Postgres | Dialect::Mysql => {}
        }
        let test = match &filter.test {
            Test::Cluster(patterns) => self.glob(&format!("{key_alias}.cluster"), patterns),
            Test::Namespace(patterns) => self.glob(&format!("{key_alias}.namespace"), patterns),
            Test::Name(patterns) => self.glob(&format!("{key_alias}.name"), patterns),
            Test::Resource(resources) => {
                let types = self
                    .snapshot
                    .type_ids(|gvr| ResourceFilter::any_matches(resources, gvr));
                self.integer_in(&format!("{key_alias}.type"), types)
            }
            Test::Since(micros) => format!("o.created_at >= {}", self.bind(Param::Integer(*micros))),
            Test::Before(micros) => format!("o.created_at < {}", self.bind(Param::Integer(*micros))),
            Test::Label(key, values) => {
                self.label(values.iter().map(|value| label_term(key, value)).collect())
            }
            Test::Image(images) => self.image(images),
            Test::Status(patterns) => self.status(patterns),
            Test::Unhealthy => "o.unhealthy".into(),
            Test::Controller(uids) => self.in_list("o.owner_uid", Param::Texts(uids.clone())),
            Test::Delivery(test) => self.delivery(test),
            Test::Any(filters) => any(&filters
                .iter()
                .map(|it| self.filter(it, key_alias))
                .collect::<Vec<_>>()),
            Test::All(filters) => all(&filters
                .iter()
                .map(|it| self.filter(it, key_alias))
                .collect::<Vec<_>>()),
            Test::Field(path, condition) => self.field(path, condition),
        };
        if filter.negated {
            format!("({test}) IS NOT TRUE")
        } else {
            test
        }
    }

    pub(super) fn glob(&mut self, text: &str, patterns: &[Pattern]) -> String {
        match (Pattern::exact_texts(patterns), self.dialect) {
            (Some(values), _) => self.text_in(text, &values),
            (None, Dialect::Sqlite) => self.callback(Callback::Glob(patterns.to_vec()), text),
            (None, Dialect::Postgres) => {
                format!(
                    "{text} LIKE ANY({})",
                    self.bind(Param::Texts(patterns.iter().map(like_pattern).collect()))
                )
            }
            (None, Dialect::Mysql) => {
                let conditions = patterns
                    .iter()
                    .map(|it| format!("{text} LIKE {}", self.bind_text(&like_pattern(it))));
                any(&conditions.collect::<Vec<_>>())
            }
        }
    }

    fn label(&mut self, terms: Vec<i64>) -> String {
        match self.dialect {
            Dialect::Sqlite => self.callback(Callback::Labels(terms), "o.labels"),
            Dialect::Postgres => format!("o.labels && {}", self.bind(Param::Integers(terms))),
            Dialect::Mysql => {
                format!(
                    "o.sequence IN (SELECT sequence FROM search_terms WHERE {})",
                    self.integer_in("term", terms)
                )
            }
        }
    }

    fn status(&mut self, patterns: &[Pattern]) -> String {
        match (self.dialect, Pattern::exact_texts(patterns)) {
            (Dialect::Sqlite, _) => self.callback(Callback::Status(patterns.to_vec()), "o.status"),
            (Dialect::Postgres | Dialect::Mysql, Some(words)) => {
                self.label(words.into_iter().map(status_term).collect())
            }
            (Dialect::Postgres, None) => {
                let words = "string_to_array(o.status, ',') || ARRAY[o.status, substring(o.status from '^Init:(.*)')]";
                let matches = self.glob("word", patterns);
                format!("EXISTS (SELECT FROM unnest({words}) word WHERE {matches})")
            }
            (Dialect::Mysql, None) => self.contains_substring("o.status", patterns, |_| true),
        }
    }

    fn image(&mut self, images: &ImageFilter) -> String {
        match self.dialect {
            Dialect::Sqlite => self.callback(Callback::ImageFilter(images.clone()), "o.images"),
            Dialect::Postgres => self.postgres_images(images),
            Dialect::Mysql => self.mysql_images(images),
        }
    }

    fn field(&mut self, path: &FieldPath, condition: &Condition) -> String {
        let exact = match self.dialect {
            Dialect::Sqlite => {
                self.callback(Callback::Field(path.clone(), condition.clone()), SEARCHABLE_JSON)
            }
            Dialect::Postgres => self.jsonb_field(&format!("{SEARCHABLE_JSON}::jsonb"), path, condition, 0),
            Dialect::Mysql => "true".into(),
        };
        // A substring search is much cheaper than parsing the JSON.
        let contains = |substring: &String| match self.dialect {
            Dialect::Sqlite => self.callback(Callback::Contains(substring.clone()), SEARCHABLE_JSON),
            Dialect::Postgres => format!("strpos({SEARCHABLE_JSON}, {}) > 0", self.bind_text(substring)),
            Dialect::Mysql => format!("instr({SEARCHABLE_JSON}, {}) > 0", self.bind_text(substring)),
        };
        let substrings: Vec<String> = required_substrings(path, condition)
            .iter()
            .map(contains)
            .collect();
        if substrings.is_empty() {
            exact
        } else {
            format!("CASE WHEN {} THEN {exact} ELSE false END", any(&substrings))
        }
    }

    /// Builds the SQL equivalent of [`query::parse_number`].
    pub(super) fn number(&mut self, text: &str) -> String {
        match self.dialect {
            Dialect::Sqlite => self.callback(Callback::Number, text),
            Dialect::Postgres => {
                format!("substring({text} from '^-?[0-9]{{1,30}}(?:[.][0-9]{{1,30}})?$')::float8")
            }
            Dialect::Mysql => unreachable!("{EVALUATED_IN_RUST}"),
        }
    }

    pub(super) fn grants(&mut self, grants: &[Grant], key_alias: &str) -> String {
        let grants = self.index_grants(grants);
        match self.dialect {
            Dialect::Sqlite => self.callback(
                Callback::Granted(grants),
                &format!("{key_alias}.cluster, {key_alias}.type, {key_alias}.namespace"),
            ),
            Dialect::Postgres => self.postgres_grants(&grants, key_alias),
            Dialect::Mysql => self.mysql_grants(&grants, key_alias),
        }
    }

    fn postgres_grants(&mut self, grants: &IndexedGrants, key_alias: &str) -> String {
        let clusters: Vec<&str> = grants.clusters.keys().map(String::as_str).collect();
        let mut conditions = vec![self.text_in(&format!("{key_alias}.cluster"), &clusters)];
        if grants
            .rules
            .iter()
            .any(|rule| rule.types.is_some() || rule.namespaces.is_some())
        {
            let rules: Vec<Value> = grants
                .rules
                .iter()
                .map(|rule| json!([rule.types, rule.namespaces]))
                .collect();
            let (clusters, rules) = (
                self.bind_text(&json!(grants.clusters).to_string()),
                self.bind_text(&json!(rules).to_string()),
            );
            let rule = format!("(SELECT {rules}::jsonb) -> slot::int");
            conditions.push(format!(
                "EXISTS (SELECT FROM jsonb_array_elements((SELECT {clusters}::jsonb) -> {key_alias}.cluster) AS granted(slot), LATERAL (SELECT {rule} AS rule) r
                 WHERE (rule -> 0 = 'null' OR rule -> 0 @> to_jsonb({key_alias}.type)) AND (rule -> 1 = 'null' OR rule -> 1 ? {key_alias}.namespace))"
            ));
        }
        all(&conditions)
    }

    fn index_grants(&self, grants: &[Grant]) -> IndexedGrants {
        let mut indexed = IndexedGrants::default();
        let mut positions = BTreeMap::new();
        let storable = |name: &&String| !name.contains('\0');
        for grant in grants {
            let position = *positions
                .entry((&grant.resources, &grant.namespaces))
                .or_insert_with(|| {
                    let types = || {
                        self.snapshot
                            .type_ids(|gvr| ResourceFilter::any_matches(&grant.resources, gvr))
                    };
                    let mut namespaces: Option<Vec<String>> = grant
                        .namespaces
                        .as_ref()
                        .map(|names| names.iter().filter(storable).cloned().collect());
                    namespaces.iter_mut().for_each(|names| names.sort());
                    indexed.rules.push(GrantRule {
                        types: (!grant.resources.is_empty()).then(types),
                        namespaces,
                    });
                    indexed.rules.len() - 1
                });
            for cluster in grant.clusters.iter().filter(storable) {
                indexed
                    .clusters
                    .entry(cluster.clone())
                    .or_default()
                    .push(position);
            }
        }
        indexed
    }
}

/// A glob as the pattern of `LIKE`.
fn like_pattern(pattern: &Pattern) -> String {
    let escape = |part: &String| part.replace('\\', "\\\\").replace('%', "\\%").replace('_', "\\_");
    pattern.parts().iter().map(escape).collect::<Vec<_>>().join("%")
}

/// Returns substrings for a cheap prefilter. The JSON of every matching object contains at least one of them. The
/// result is empty if no such substrings are known.
fn required_substrings(path: &FieldPath, condition: &Condition) -> Vec<String> {
    // Skip pattern parts that look like numbers. The JSON may write the same number with an exponent, and so with
    // different digits.
    let substring = |pattern: &Pattern| {
        let parts = pattern
            .parts()
            .iter()
            .filter(|part| part.contains(|c: char| !c.is_ascii_digit() && c != '.' && c != '-'));
        let quoted = json!(parts.max_by_key(|part| part.len())?).to_string();
        Some(quoted[1..quoted.len() - 1].to_owned())
    };
    if let Condition::OneOf(patterns) = condition
        && patterns.len() <= 4
        && let Some(substrings) = patterns.iter().map(substring).collect()
    {
        return substrings;
    }
    if let Condition::Element(clauses) = condition {
        let required = clauses.iter().filter(|clause| !clause.negated);
        let substrings = required.map(|clause| required_substrings(&clause.path, &clause.condition));
        // The longest substring is likely the most selective.
        let best = substrings.max_by_key(|substrings| substrings.iter().map(String::len).min());
        return best.unwrap_or_default();
    }
    if let Some(Step::Key(key)) = path.steps().last() {
        vec![json!(key).to_string()]
    } else {
        Vec::new()
    }
}

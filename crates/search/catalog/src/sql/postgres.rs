//! PostgreSQL equivalents of SQLite's callbacks: conditions on fields and images, and comparisons.

use query::{
    Clause, Comparison, Condition, FieldPath, ImageFilter, PathSegment, QUANTITY, Step, TIMESTAMP, VERSION,
};
use serde_json::json;

use super::{Builder, Param, all, any};

/// The SQL equivalent of [`query::normalized_image`], applied to `image`.
const NORMALIZED_IMAGE: &str = "(SELECT CASE WHEN strpos(path, '/') = 0 THEN 'docker.io/library/'
    WHEN path ~ '^([^/]*[.:][^/]*|localhost)/' THEN '' ELSE 'docker.io/' END
    || path || CASE WHEN path ~ '[:@][^/]*$' THEN '' ELSE ':latest' END
    FROM regexp_replace(image, '^(index[.]|registry-1[.])?docker[.]io/', '') path)";
const IMAGE_TAG: &str = "substring(split_part(image, '@', 1) from ':([^:/]*)$')";

impl Builder<'_> {
    pub(super) fn postgres_images(&mut self, images: &ImageFilter) -> String {
        let mut alternatives = Vec::new();
        for pattern in &images.patterns {
            let mut tests = vec![self.glob(
                if pattern.is_normalized {
                    NORMALIZED_IMAGE
                } else {
                    "image"
                },
                &pattern.name_patterns,
            )];
            tests.extend(pattern.tag.as_ref().map(|tag| {
                format!(
                    "coalesce({}, {})",
                    self.comparison(IMAGE_TAG, tag),
                    pattern.admits_unversioned
                )
            }));
            alternatives.push(all(&tests));
        }
        let (matches, not) = (any(&alternatives), if images.is_inverted { "NOT" } else { "" });
        format!(
            "o.images IS NOT NULL AND EXISTS (SELECT FROM unnest(string_to_array(o.images, chr(10))) image WHERE {matches} IS {not} TRUE)"
        )
    }

    /// Builds the SQL equivalent of [`Condition::holds`] for the jsonb expression `root`. `depth` is the number of
    /// enclosing list element conditions.
    pub(super) fn jsonb_field(
        &mut self,
        root: &str,
        path: &FieldPath,
        condition: &Condition,
        depth: usize,
    ) -> String {
        let value = format!("v{depth}");
        let text = format!("({value} #>> '{{}}')");
        let scalar = |test: String| format!("jsonb_typeof({value}) NOT IN ('object', 'array') AND {test}");
        let test = match condition {
            Condition::Exists => format!("jsonb_typeof({value}) <> 'null'"),
            Condition::OneOf(patterns) => scalar(self.glob(&text, patterns)),
            Condition::NoneOf(patterns) => scalar(format!("NOT ({})", self.glob(&text, patterns))),
            Condition::Greater(bound) => scalar(format!(
                "{} > {}",
                self.number(&text),
                self.bind(Param::Real(*bound))
            )),
            Condition::Less(bound) => scalar(format!(
                "{} < {}",
                self.number(&text),
                self.bind(Param::Real(*bound))
            )),
            Condition::Compare(comparisons) => scalar(any(&comparisons
                .iter()
                .map(|it| self.comparison(&text, it))
                .collect::<Vec<_>>())),
            Condition::Element(clauses) => self.jsonb_clauses(&value, clauses, depth + 1),
        };
        let suffix = if *condition == Condition::Exists {
            ""
        } else {
            "[*]"
        };
        let path = self.bind_text(&(json_path(path) + suffix));
        format!("EXISTS (SELECT FROM jsonb_path_query({root}, {path}::jsonpath) {value} WHERE {test})")
    }

    fn jsonb_clauses(&mut self, root: &str, clauses: &[Clause], depth: usize) -> String {
        let tests = clauses.iter().map(|clause| {
            let test = self.jsonb_field(root, &clause.path, &clause.condition, depth);
            format!("{} {test}", if clause.negated { "NOT" } else { "" })
        });
        all(&tests.collect::<Vec<_>>())
    }

    /// The scalars at a path below the jsonb `root`, as the text of a JSON array; NULL if there are none.
    pub(super) fn jsonb_values(&mut self, root: &str, segments: &[PathSegment]) -> String {
        let (mut value, mut tables, mut tests) = (root.to_owned(), Vec::new(), Vec::new());
        for (at, segment) in segments.iter().enumerate() {
            let path = self.bind_text(&(json_path(&segment.path) + "[*]"));
            tables.push(format!("jsonb_path_query({value}, {path}::jsonpath) hop{at}"));
            value = format!("hop{at}");
            tests.push(self.jsonb_clauses(&value, &segment.selector, 0));
        }
        tests.push(format!("jsonb_typeof({value}) NOT IN ('object', 'array')"));
        format!(
            "(SELECT jsonb_agg({value})::text FROM {} WHERE {})",
            tables.join(", "),
            all(&tests)
        )
    }

    /// Builds a comparison. It is NULL if the text cannot be parsed as any of the bound's types.
    fn comparison(&mut self, text: &str, comparison: &Comparison) -> String {
        let Comparison {
            operator,
            quantity,
            version,
            time,
        } = comparison;
        let mut typed_comparisons = Vec::new();
        let mut add_comparison = |pattern: &str, value: &str, bound: Param| {
            let (pattern, bound) = (self.bind_text(pattern), self.bind(bound));
            typed_comparisons.push(format!(
                "(SELECT {value} {operator} {bound} FROM regexp_match({text} COLLATE \"C\", {pattern}) m WHERE m IS NOT NULL)"
            ));
        };
        if let Some(bound) = quantity {
            // `m` holds the regex groups. The suffixes are listed by ascending power, with `_` for no suffix.
            let value = "(m[1] || coalesce(m[2], 'e' || 3 * (strpos('num_kMGTPE', m[3]) - 4), ''))::float8
                * 1024::float8 ^ coalesce(strpos('KMGTPE', m[4]), 0)";
            add_comparison(QUANTITY, value, Param::Real(*bound));
        }
        if let Some(bound) = version {
            let value = "string_to_array(coalesce(m[1], m[2]) || '.0.0.0', '.')::bigint[]";
            add_comparison(
                VERSION,
                &format!("({value})[1:{}]", bound.len()),
                Param::Integers(bound.clone()),
            );
        }
        if let Some(bound) = time {
            let value = "(extract(epoch FROM (m[1] || '-01' || m[3] || m[4])::timestamptz) * 1000000)::bigint
                + (m[2]::bigint - 1) * 86400000000";
            add_comparison(TIMESTAMP, value, Param::Integer(*bound));
        }
        format!("coalesce({})", typed_comparisons.join(", "))
    }
}

/// A path in SQL/JSON's language, whose default mode is lax.
pub(super) fn json_path(path: &FieldPath) -> String {
    path.steps().iter().fold("$".to_owned(), |text, step| match step {
        Step::Key(key) => format!("{text}.{}", json!(key)),
        Step::Index(index) => format!("{text}[{index}]"),
        Step::Each => format!("{text}[*]"),
    })
}

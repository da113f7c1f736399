//! What becomes of each field of the kinds of Flux and Argo CD.
//!
//! A table has a line `KIND GROUP VERSIONS`, and then indented rows `PATH TYPE EFFECT[: NOTE]`. In a path, braces list
//! alternatives, `[]` marks a list and `!` a required field.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use machinery::json::{entries, items};
use machinery::meta;
use serde_json::Value;

use crate::{Describe as _, Finding, Findings};

const TABLES: [&str; 3] = [
    include_str!("fields/argocd.txt"),
    include_str!("fields/kustomize.txt"),
    include_str!("fields/helm.txt"),
];

/// The tables, by kind.
pub static KINDS: LazyLock<BTreeMap<&str, Kind>> =
    LazyLock::new(|| parse().expect("a test reads the tables"));

#[derive(Debug, Default)]
pub struct Kind {
    pub api_versions: Vec<String>,
    pub rows: Vec<Row>,
    pub spec: Field,
}

#[derive(Debug, Clone, Copy)]
pub struct Row {
    pub path: &'static str,
    /// `string`, `boolean`, `integer`, `map` (of strings), `any`, or the accepted values as `a|b`.
    pub accepts: &'static str,
    /// `honored`, `built` (honored in or before the build), `ignored` or `holds`.
    pub effect: &'static str,
    pub note: &'static str,
}

/// A field has a row or other fields.
#[derive(Debug, Default)]
pub struct Field {
    pub row: Option<Row>,
    pub fields: BTreeMap<String, Field>,
    pub is_list: bool,
    is_required: bool,
}

fn parse() -> Option<BTreeMap<&'static str, Kind>> {
    let mut kinds = Vec::<(_, Kind)>::new();
    for line in TABLES
        .into_iter()
        .flat_map(str::lines)
        .filter(|it| !it.is_empty())
    {
        let (words, note) = line.split_once(": ").unwrap_or((line, ""));
        let words: [&str; 3] = Vec::from_iter(words.split_whitespace()).try_into().ok()?;
        if line.starts_with(' ') {
            let ([path, accepts, effect], (_, kind)) = (words, kinds.last_mut()?);
            let row = Row {
                path,
                accepts,
                effect,
                note,
            };
            kind.rows.push(row);
            kind.spec.add(path, row);
        } else {
            let [name, group, versions] = words;
            kinds.push((
                name,
                Kind {
                    api_versions: versions.split(',').map(|it| format!("{group}/{it}")).collect(),
                    ..Kind::default()
                },
            ));
        }
    }
    Some(kinds.into_iter().collect())
}

impl Row {
    /// Only the values of an enumeration are quoted, because others may come from a Secret.
    fn problem(&self, value: &Value) -> Option<Finding> {
        let expect =
            |is_valid: bool, expected: &str| (!is_valid).then(|| format!("it must be {expected}").into());
        match self.accepts {
            _ if self.effect == "holds" => {
                (value != false && value != "" && !value.as_array().is_some_and(Vec::is_empty))
                    .then(|| "it is not supported".remedy(self.note))
            }
            "any" => None,
            "string" => expect(value.is_string(), "a string"),
            "boolean" => expect(value.is_boolean(), "true or false"),
            "integer" => expect(value.is_i64(), "an integer"),
            "map" => match entries(value).find(|it| !it.1.is_string() && !it.1.is_null()) {
                Some((key, _)) => Some(format!("the value of {key} must be a string").into()),
                None => expect(value.is_object(), "a map"),
            },
            all => (!all.split('|').any(|it| value == it)).then(|| {
                format!("{value} is not supported").remedy(format!("use {}", all.replace('|', " or ")))
            }),
        }
    }
}

impl Field {
    fn add(&mut self, path: &str, row: Row) {
        if let Some((start, rest)) = path.split_once('{')
            && let Some((all, end)) = rest.split_once('}')
        {
            return all
                .split(',')
                .for_each(|it| self.add(&format!("{start}{it}{end}"), row));
        }
        let mut field = self;
        for name in path.split('.') {
            field = field.fields.entry(name.replace(['[', ']', '!'], "")).or_default();
            field.is_list |= name.contains('[');
            field.is_required |= name.contains('!');
        }
        field.row = Some(row);
    }

    fn check(&self, path: &str, value: &Value, found: &mut Found) {
        let problems = &mut found.problems;
        if let Some(row) = self.row {
            return problems.extend(row.problem(value).map(|it| it.at(path)));
        } else if !value.is_object() {
            return problems.push("it must be an object".at(path));
        }
        let missing = self
            .fields
            .iter()
            .filter(|it| it.1.is_required && value[it.0].is_null());
        problems.extend(missing.map(|it| "it is required".at(format!("{path}.{}", it.0))));
        for (name, value) in entries(value).filter(|it| !it.1.is_null()) {
            let path = format!("{path}.{name}");
            match self.fields.get(name) {
                None => found.unknown.push(path),
                Some(field) if !field.is_list => field.check(&path, value, found),
                Some(field) if value.is_array() => items(value)
                    .enumerate()
                    .for_each(|it| field.check(&format!("{path}[{}]", it.0), it.1, found)),
                Some(_) => found.problems.push("it must be a list".at(path)),
            }
        }
    }
}

#[derive(Default)]
struct Found {
    problems: Vec<Finding>,
    /// The paths of the fields that the table lacks.
    unknown: Vec<String>,
}

impl Kind {
    fn check(&self, object: &Value) -> Found {
        let unknown = entries(object)
            .filter(|it| !["apiVersion", "kind", "metadata", "spec", "status"].contains(&&**it.0));
        let mut found = Found {
            unknown: unknown.map(|it| it.0.clone()).collect(),
            ..Found::default()
        };
        self.spec.check("spec", &object["spec"], &mut found);
        found
    }

    /// Flux's apply is refused for an unknown field. With Argo CD's, the API server drops it.
    fn ignores_unknown(&self) -> bool {
        self.api_versions[0].starts_with(fleet_api::argocd::GROUP)
    }
}

/// Returns the paths of the unknown fields that an object's tool ignores.
pub fn ignored(object: &Value) -> Vec<String> {
    let kind = KINDS.get(meta::kind(object)).filter(|it| it.ignores_unknown());
    kind.map(|it| it.check(object).unknown).unwrap_or_default()
}

/// Returns why an object holds its application.
pub fn check(object: &Value) -> Findings {
    let Some(kind) = KINDS.get(meta::kind(object)) else {
        return format!("{} is not supported", object["kind"]).at("kind").into();
    };
    if !kind.api_versions.iter().any(|it| it == meta::api_version(object)) {
        return format!("{} is not supported", object["apiVersion"])
            .remedy(format!("use {}", kind.api_versions[0]))
            .at("apiVersion")
            .into();
    }
    let Found { problems, unknown } = kind.check(object);
    let refused = unknown.iter().filter(|_| !kind.ignores_unknown());
    refused
        .map(|it| "this field is not known".at(it))
        .chain(problems)
        .collect()
}

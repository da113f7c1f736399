//! Finds the fields and values of a query that look mistaken, and suggests corrections. A cluster may be newer than
//! the schemas, so a stored object can prove a term valid: the server searches for such an object with
//! [`SuspectTerm::evidence_filter`].

use std::collections::BTreeSet;

use machinery::schema::{Additional, Kind, Schema};
use machinery::{ApiError, Gvk};
use serde_json::Value;

use crate::{Clause, Condition, FieldPath, Filter, Pattern, Query, Step, Test, invalid_parameter};

/// Values of STATUS, and of reasons, that Kubernetes sets.
const KNOWN_STATUSES: &str = "Active Available Bound Complete Completed ContainerCannotRun ContainerCreating \
    ContainerStatusUnknown CrashLoopBackOff CreateContainerConfigError CreateContainerError DeadlineExceeded ErrImagePull \
    Error Evicted Failed FailureTarget ImagePullBackOff InvalidImageName Lost NotReady OOMKilled Pending PodInitializing \
    Ready Released RunContainerError Running SchedulingDisabled SchedulingGated Succeeded Suspended Terminating Unknown \
    Unschedulable";
const KNOWN_CONDITION_TYPES: &str = "Available Complete ContainersReady DiskPressure Failed Initialized MemoryPressure \
    NetworkUnavailable PIDPressure PodScheduled Progressing Ready ReplicaFailure";
/// Boolean fields that Kubernetes omits when they are false.
const OMITTED_IF_FALSE: &str =
    "hostIPC hostNetwork hostPID paused publishNotReadyAddresses readOnly stdin stdinOnce tty unschedulable";
/// Stands for any key of a map.
const ANY_KEY: &str = "*";
/// The maximum path depth of suggestions. A CronJob's containers are at 6.
const MAX_DEPTH: usize = 10;

/// A suspected mistake in a query. It is rejected unless a stored object proves it valid.
#[derive(Debug)]
pub struct SuspectTerm {
    /// A filter that matches an object that proves the query valid.
    pub evidence_filter: Filter,
    /// No schema rules the field out, so it can be checked only against stored objects.
    pub lacks_schema: bool,
    path: FieldPath,
    /// What is wrong with the value; `None` if the path is unknown.
    problem: Option<String>,
}

impl Query {
    /// Returns the fields and values in the query that do not fit the schemas. `schemas` has one entry for each
    /// searched kind, which is `None` if the kind's schema is unknown.
    pub fn suspect_terms(&self, schemas: &[Option<&Schema>]) -> Vec<SuspectTerm> {
        let mut suspect_terms = Vec::new();
        for Clause { path, condition, .. } in &self.fields_to_check {
            let any_element = |step: &Step| {
                if matches!(step, Step::Index(_)) {
                    Step::Each
                } else {
                    step.clone()
                }
            };
            let path =
                FieldPath::root().prefixed_with(&path.steps().iter().map(any_element).collect::<Vec<_>>());
            let keys = path_keys(&path);
            // Check `metadata` paths against the ConfigMap schema. Every kind has the same metadata, and a CRD's
            // schema does not describe it.
            let metadata_schemas = [machinery::builtin::schema(&Gvk::new("v1", "ConfigMap"))];
            let schemas = if keys.first() == Some(&"metadata") {
                &metadata_schemas[..]
            } else {
                schemas
            };
            let (free_form, field_schemas): (Vec<&Schema>, Vec<&Schema>) = schemas
                .iter()
                .flatten()
                .filter_map(|schema| field_schema(schema, &keys))
                .partition(|schema| is_free_form(schema));
            let lacks_schema = !free_form.is_empty() || schemas.iter().all(Option::is_none);
            let mut suspect = |test: Test, problem| {
                suspect_terms.push(SuspectTerm {
                    evidence_filter: test.into(),
                    lacks_schema,
                    path: path.clone(),
                    problem,
                })
            };
            let field = |condition| Test::Field(path.clone(), condition);
            let is_fully_described = !keys.is_empty()
                && !field_schemas.is_empty()
                && free_form.is_empty()
                && schemas.iter().all(Option::is_some);
            if field_schemas.is_empty() && !keys.is_empty() {
                suspect(field(Condition::Exists), None);
            } else if let Some(problem) = type_problem(&field_schemas, condition)
                .filter(|_| is_fully_described)
                .or_else(|| omitted_false_problem(&keys, condition))
            {
                suspect(field(condition.clone()), Some(problem));
            }
            let (Condition::OneOf(patterns) | Condition::NoneOf(patterns)) = condition else {
                continue;
            };
            for pattern in patterns {
                let Some(problem) = value_problem(&keys, &field_schemas, pattern, is_fully_described) else {
                    continue;
                };
                let patterns = vec![pattern.clone()];
                suspect(
                    if keys.is_empty() {
                        Test::Status(patterns)
                    } else {
                        field(Condition::OneOf(patterns))
                    },
                    Some(problem),
                );
            }
        }
        suspect_terms
    }
}

impl SuspectTerm {
    /// Builds the error, with a suggestion from the schemas and from some stored objects.
    pub fn to_error(&self, schemas: &[Option<&Schema>], samples: &[Value]) -> ApiError {
        let path = self.path.to_string();
        let problem = match &self.problem {
            Some(problem) if path.is_empty() => return invalid_parameter("q term", "status", problem),
            Some(problem) => problem.clone(),
            None => {
                let mut known_paths = BTreeSet::new();
                for schema in schemas.iter().flatten() {
                    schema_paths(schema, &mut Vec::new(), &mut Vec::new(), &mut known_paths);
                }
                samples
                    .iter()
                    .for_each(|object| object_paths(object, &mut Vec::new(), &mut known_paths));
                let hint = match suggest_path(&path_keys(&self.path), &known_paths) {
                    Some(suggestion) => format!("; did you mean {suggestion}?"),
                    None => format!(
                        "; for a label write label:{}=VALUE.",
                        path_keys(&self.path).join(".")
                    ),
                };
                format!("neither the schema nor any stored object of the searched kinds has this field{hint}")
            }
        };
        invalid_parameter(
            "field",
            &path,
            format!("{problem} Write .{path} to search for it anyway"),
        )
    }
}

pub(crate) fn path_keys(path: &FieldPath) -> Vec<&str> {
    let steps = path.steps().iter();
    steps
        .filter_map(|step| {
            if let Step::Key(key) = step {
                Some(key.as_str())
            } else {
                None
            }
        })
        .collect()
}

fn element_schema(schema: &Schema) -> &Schema {
    schema.item().map_or(schema, element_schema)
}

/// Returns the schema of the field at `keys`. If the path leads into a free-form object, returns that object's schema.
fn field_schema<'a>(schema: &'a Schema, keys: &[&str]) -> Option<&'a Schema> {
    let schema = element_schema(schema);
    let Some((key, rest)) = keys.split_first() else {
        return Some(schema);
    };
    match schema.property(key) {
        Some(inner) => field_schema(inner, rest),
        None => is_free_form(schema).then_some(schema),
    }
}

fn is_free_form(schema: &Schema) -> bool {
    schema.preserve_unknown || matches!(schema.additional, Additional::Any)
}

fn omitted_false_problem(keys: &[&str], condition: &Condition) -> Option<String> {
    let is_omitted = OMITTED_IF_FALSE.split(' ').any(|key| keys.last() == Some(&key));
    let wants_false = condition.holds(&[], &false.into()) && !condition.holds(&[], &true.into());
    (is_omitted && wants_false).then(|| {
        format!(
            "Kubernetes omits it when it is false; did you mean -{}:true?",
            keys.join(".")
        )
    })
}

fn type_problem(field_schemas: &[&Schema], condition: &Condition) -> Option<String> {
    let is_time = |schema: &&Schema| {
        schema
            .constraints
            .as_ref()
            .is_some_and(|constraints| constraints.format == "date-time")
    };
    if *condition != Condition::Exists && field_schemas.iter().all(|schema| schema.is_object()) {
        let fields: Vec<&str> = field_schemas[0]
            .properties
            .keys()
            .take(12)
            .map(|key| key.as_str())
            .collect();
        let examples = if fields.is_empty() {
            String::new()
        } else {
            format!(", such as {}", fields.join(", "))
        };
        Some(format!("it is not a single value; name a field in it{examples}."))
    } else if matches!(condition, Condition::Compare(comparisons) if comparisons.iter().any(|it| it.time.is_none()))
        && field_schemas.iter().all(is_time)
    {
        Some("it is a time; compare it with one such as 2026-01-31T12:00:00Z, or use age:.".into())
    } else if matches!(condition, Condition::OneOf(patterns) if patterns.iter().filter_map(Pattern::as_exact).any(|it| crate::parse_number(it).is_none()))
        && field_schemas.iter().all(|schema| schema.kind == Kind::Integer)
    {
        Some("it is a number; for a range, use two terms such as :>=1 and :<=3.".into())
    } else {
        None
    }
}

/// Checks a value against the field's schemas. `is_fully_described` is true if every searched kind that has the field
/// also has a schema for it.
fn value_problem(
    keys: &[&str],
    field_schemas: &[&Schema],
    pattern: &Pattern,
    is_fully_described: bool,
) -> Option<String> {
    let allowed = |schema: &&Schema| match (
        schema.kind,
        schema
            .constraints
            .as_ref()
            .and_then(|constraints| constraints.allowed.as_ref()),
    ) {
        (Kind::Boolean, _) => Some(vec!["false".to_owned(), "true".to_owned()]),
        (_, values) => Some(
            values?
                .iter()
                .filter_map(crate::text_of)
                .map(Into::into)
                .collect(),
        ),
    };
    let enums: Vec<Vec<String>> = field_schemas.iter().filter_map(allowed).collect();
    let known_values = match keys {
        [] | [.., "reason" | "phase"] if enums.is_empty() => KNOWN_STATUSES,
        [.., "conditions", "type"] => KNOWN_CONDITION_TYPES,
        [.., "conditions", "status"] => "True False Unknown",
        _ => "",
    };
    let values = enums.iter().flatten().map(String::as_str);
    let values: BTreeSet<&str> = values.chain(known_values.split_whitespace()).collect();
    if values.iter().any(|value| pattern.matches(value)) {
        return None;
    }
    let text = pattern.parts().join("*");
    let lower = Pattern::from_parts(pattern.parts().iter().map(|part| part.to_lowercase()).collect());
    let is_likely_typo = |value: &str| {
        keys.is_empty() && text.len() > 3 && (is_similar(&text, value) || value.starts_with(&text))
    };
    if let Some(value) = values
        .iter()
        .find(|value| lower.matches(&value.to_lowercase()) || is_likely_typo(value))
    {
        return Some(format!("no object has the value {text:?}; did you mean {value}?"));
    }
    let hint = KNOWN_STATUSES
        .split_whitespace()
        .find(|status| pattern.matches(status));
    let hint = hint.map_or(".".to_owned(), |status| {
        format!("; did you mean status:{status}?")
    });
    (is_fully_described && enums.len() == field_schemas.len()).then(|| {
        format!(
            "{text:?} is not one of {}{hint}",
            Vec::from_iter(values).join(", ")
        )
    })
}

/// Collects every field path of a schema into `paths`. `types` are the named types along the current path, and stop
/// the recursion in recursive types.
fn schema_paths<'a>(
    schema: &'a Schema,
    path: &mut Vec<&'a str>,
    types: &mut Vec<&'a str>,
    paths: &mut BTreeSet<Vec<&'a str>>,
) {
    let schema = element_schema(schema);
    if path.len() == MAX_DEPTH || !schema.name.is_empty() && types.contains(&schema.name.as_str()) {
        return;
    }
    types.push(&schema.name);
    let map_values = schema.property(ANY_KEY).map(|values| (ANY_KEY, values));
    for (key, inner) in schema
        .properties
        .iter()
        .map(|(key, link)| (key.as_str(), &**link))
        .chain(map_values)
    {
        path.push(key);
        paths.insert(path.clone());
        schema_paths(inner, path, types, paths);
        path.pop();
    }
    types.pop();
}

fn object_paths<'a>(value: &'a Value, path: &mut Vec<&'a str>, paths: &mut BTreeSet<Vec<&'a str>>) {
    let objects = crate::path::elements(value).iter().filter_map(Value::as_object);
    for (key, inner) in objects.flatten() {
        path.push(key);
        paths.insert(path.clone());
        if path.len() < MAX_DEPTH {
            object_paths(inner, path, paths);
        }
        path.pop();
    }
}

/// Suggests a known path for a mistyped one. A candidate must end in a key similar to the last written key. The best
/// candidate is the one that contains the most of the other written keys. Ties go to the shortest path.
fn suggest_path(written_keys: &[&str], known_paths: &BTreeSet<Vec<&str>>) -> Option<FieldPath> {
    let candidates = known_paths.iter().filter_map(|path| {
        let (last, parents) = path.split_last()?;
        let (key, before) = if *last == ANY_KEY {
            // Treat everything after the name of a map as one key, whose dots the user did not quote.
            let map = written_keys
                .iter()
                .position(|key| parents.last().is_some_and(|map| is_similar(key, map)))?;
            (written_keys[map + 1..].join("."), &written_keys[..map])
        } else {
            let (key, before) = written_keys.split_last()?;
            (is_similar(key, last).then(|| (*last).to_owned())?, before)
        };
        let missing_keys = before
            .iter()
            .filter(|key| !parents.iter().any(|it| is_similar(key, it)))
            .count();
        let steps = parents
            .iter()
            .map(|key| (*key).to_owned())
            .chain([key.clone()])
            .map(Step::Key);
        let is_related = !key.is_empty()
            && (before.is_empty() || missing_keys < before.len() || *written_keys.last()? == key);
        is_related.then(|| {
            (
                (missing_keys, path.len(), written_keys.last() != Some(last)),
                steps.collect::<Vec<_>>(),
            )
        })
    });
    Some(FieldPath::root().prefixed_with(&candidates.min_by_key(|(rank, _)| *rank)?.1))
}

/// Returns whether two words are at most one typo apart, ignoring case. A typo is an added, missing or wrong letter,
/// or two swapped letters.
pub(crate) fn is_similar(a: &str, b: &str) -> bool {
    let (a, b) = (a.to_lowercase(), b.to_lowercase());
    let common_prefix_len = a.bytes().zip(b.bytes()).take_while(|(a, b)| a == b).count();
    match (
        &a.as_bytes()[common_prefix_len..],
        &b.as_bytes()[common_prefix_len..],
    ) {
        ([], rest) | (rest, []) => rest.len() <= 1,
        ([a0, a1, a @ ..], [b0, b1, b @ ..]) if (a0, a1, a) == (b1, b0, b) => true,
        (a, b) => a[1..] == b[1..] || a[1..] == *b || *a == b[1..],
    }
}

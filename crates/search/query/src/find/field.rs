//! Field terms: list element selectors, grouping of terms by list element, and type-aware conditions.
//!
//! A [`Symbol`] is `(character, is_quoted)`, so `('=', false)` is an unquoted `=`.

use super::PathSegment;
use super::term::{TOP_LEVEL_MAPS, condition};
use super::words::{Symbol, symbols, symbols_to_string};
use crate::path::steps;
use crate::{Clause, Comparison, Condition, FieldPath, Filter, Pattern, ResourceFilter, Step, Test};

/// The counters in `status` that Kubernetes omits at zero, by group and resource.
const COUNTERS_OMITTED_AT_ZERO: [(&str, &str, &str); 7] = [
    (
        "",
        "replicationcontrollers",
        "readyReplicas availableReplicas fullyLabeledReplicas",
    ),
    (
        "apps",
        "replicasets",
        "readyReplicas availableReplicas fullyLabeledReplicas",
    ),
    (
        "apps",
        "deployments",
        "replicas readyReplicas availableReplicas unavailableReplicas updatedReplicas",
    ),
    (
        "apps",
        "statefulsets",
        "readyReplicas availableReplicas currentReplicas updatedReplicas",
    ),
    (
        "apps",
        "daemonsets",
        "numberAvailable numberUnavailable updatedNumberScheduled",
    ),
    ("batch", "jobs", "active succeeded failed"),
    ("autoscaling", "horizontalpodautoscalers", "currentReplicas"),
];
/// Maps whose values are quantities.
const RESOURCE_LISTS: [&str; 7] = [
    "limits",
    "requests",
    "capacity",
    "allocatable",
    "hard",
    "used",
    "overhead",
];

#[derive(Clone, PartialEq)]
enum PathPart {
    Step(Step),
    /// An element selector such as `[type=Ready]`.
    Selector(Vec<Clause>),
}

/// A `PATH:VALUE` term.
pub(super) struct Field {
    parts: Vec<PathPart>,
    condition: Condition,
}

impl Field {
    pub(super) fn read(path: &str, value: &[Symbol]) -> Result<Self, String> {
        let (mut parts, mut start) = (Vec::new(), 0);
        let mut bracket: Option<(usize, Vec<Symbol>)> = None;
        for symbol in symbols(path) {
            match (symbol?, &mut bracket) {
                ((at, ('[', false)), None) => bracket = Some((at, Vec::new())),
                ((end, (']', false)), Some((at, inner))) => {
                    if inner.iter().any(is_operator) {
                        parts.extend(steps(&path[start..*at])?.into_iter().map(PathPart::Step));
                        let clauses = inner.split(|symbol| *symbol == (',', false)).map(parse_selector);
                        parts.push(PathPart::Selector(clauses.collect::<Result<_, _>>()?));
                        start = end + 1;
                    }
                    bracket = None;
                }
                ((_, symbol), Some((_, inner))) => inner.push(symbol),
                (_, None) => {}
            }
        }
        parts.extend(steps(&path[start..])?.into_iter().map(PathPart::Step));
        let condition = typed_equality(
            &FieldPath::validate_steps(plain_steps(&parts))?,
            condition(value)?,
        )?;
        if parts.len() > 32 {
            return Err("the path has more than 32 parts".into());
        } else if start == path.len() && condition != Condition::Exists {
            return Err("name a field of the element, as in conditions[type=Ready].status:False".into());
        }
        Ok(Self { parts, condition })
    }

    /// Parses a bare `PATH` as a term that matches any string, number or boolean at that path.
    pub(super) fn from_scalar_path(path: &str) -> Result<Self, String> {
        Self::read(path, &[('*', false); 2])
    }

    pub(super) fn into_segments(self) -> Vec<PathSegment> {
        let segment = |parts: &[PathPart]| PathSegment {
            path: FieldPath::root().prefixed_with(&plain_steps(parts)),
            selector: match parts.last() {
                Some(PathPart::Selector(clauses)) => clauses.clone(),
                Some(PathPart::Step(_)) | None => Vec::new(),
            },
        };
        let segments = self
            .parts
            .split_inclusive(|part| matches!(part, PathPart::Selector(_)));
        segments.map(segment).collect()
    }

    /// The full path of each field that the term references.
    pub(super) fn referenced_fields(&self) -> Vec<Clause> {
        let mut fields = Vec::new();
        for (at, part) in self.parts.iter().enumerate() {
            if let PathPart::Selector(clauses) = part {
                fields.extend(
                    clauses
                        .iter()
                        .map(|it| it.clone().prefixed_with(&plain_steps(&self.parts[..at]))),
                );
            }
        }
        fields.push(
            Clause::new(FieldPath::root(), self.condition.clone()).prefixed_with(&plain_steps(&self.parts)),
        );
        fields
    }

    pub(super) fn is_condition_type(&self) -> bool {
        self.parts == ["status", "conditions", "type"].map(|key| PathPart::Step(Step::Key(key.into())))
    }

    /// The number of parts in the first path segment: a key and its brackets.
    fn head_length(&self) -> usize {
        let rest = self.parts.iter().skip(1);
        1 + rest
            .take_while(|part| !matches!(part, PathPart::Step(Step::Key(_))))
            .count()
    }

    fn into_clause(self) -> Clause {
        element_clause(&self.parts, vec![Clause::new(FieldPath::root(), self.condition)])
    }
}

fn is_operator(symbol: &Symbol) -> bool {
    matches!(symbol, ('=' | '!' | '<' | '>', false))
}

fn plain_steps(parts: &[PathPart]) -> Vec<Step> {
    let step = |part: &PathPart| match part {
        PathPart::Step(step) => Some(step.clone()),
        PathPart::Selector(_) => None,
    };
    parts.iter().filter_map(step).collect()
}

fn parse_selector(text: &[Symbol]) -> Result<Clause, String> {
    let (key, rest) = text.split_at(text.iter().position(is_operator).unwrap_or(text.len()));
    let (negated, value) = match rest {
        [('!', _), ('=', _), value @ ..] => (true, value),
        [('=', _), ('=', false), value @ ..] | [('=', _), value @ ..] => (false, value),
        [('<' | '>', _), ..] => (false, rest),
        _ => {
            return Err(
                "expected FIELD=VALUE in brackets; commas separate fields that must all match".into(),
            );
        }
    };
    let path = FieldPath::read(&symbols_to_string(key))?;
    let condition = typed_equality(&path, condition(value)?)?;
    Ok(Clause {
        negated,
        path,
        condition,
    })
}

/// Makes an equality condition compare by value instead of by text, if the path shows that the field is a quantity, a
/// version or a time. For example, a CPU request of `1000m` then equals `1`.
fn typed_equality(path: &FieldPath, condition: Condition) -> Result<Condition, String> {
    let ([.., Step::Key(parent), Step::Key(key)], Condition::OneOf(patterns)) = (path.steps(), &condition)
    else {
        return Ok(condition);
    };
    let is_time = key.ends_with("Time") || key.ends_with("Timestamp");
    let is_day = |pattern: &Pattern| {
        pattern
            .as_exact()
            .is_some_and(|it| it.len() == 10 && it.parse::<jiff::civil::Date>().is_ok())
    };
    if is_time && patterns.iter().all(is_day) {
        return Ok(Condition::OneOf(
            patterns.iter().map(|day| day.followed_by("")).collect(),
        ));
    }
    let equal = |pattern: &Pattern| {
        let comparison = Comparison::new("=", pattern.as_exact()?)?;
        if RESOURCE_LISTS.contains(&parent.as_str()) {
            comparison.quantity.is_some().then_some(Comparison {
                version: None,
                ..comparison
            })
        } else if parent == "nodeInfo" && key.ends_with("Version") {
            comparison.version.is_some().then_some(comparison)
        } else {
            (is_time && comparison.time.is_some()).then_some(comparison)
        }
    };
    patterns
        .iter()
        .map(|pattern| equal(pattern).map(Comparison::check_exact_quantity))
        .collect::<Option<Result<_, _>>>()
        .map_or(Ok(condition), |comparisons| comparisons.map(Condition::Compare))
}

/// Builds a clause that requires one element at the path `parts` to match all `clauses`.
fn element_clause(parts: &[PathPart], mut clauses: Vec<Clause>) -> Clause {
    let end = parts
        .iter()
        .position(|part| matches!(part, PathPart::Selector(_)));
    let (path, rest) = parts.split_at(end.unwrap_or(parts.len()));
    if let [PathPart::Selector(selector), rest @ ..] = rest {
        clauses = [selector.clone(), vec![element_clause(rest, clauses)]].concat();
    }
    let clause = match clauses.len() {
        1 => clauses.remove(0),
        _ => Clause::new(FieldPath::root(), Condition::Element(clauses)),
    };
    clause.prefixed_with(&plain_steps(path))
}

/// The filters for terms that must all hold.
pub(super) fn filters(fields: Vec<Field>) -> Result<Vec<Filter>, String> {
    Ok(group_by_element(fields, &TOP_LEVEL_MAPS)?
        .into_iter()
        .map(filter)
        .collect())
}

/// Groups terms that share a path prefix, so that they must all match the same list element. For example,
/// `spec.containers.name:web spec.containers.image:nginx` must match a single container. A path with `[]` opts out of
/// this grouping.
///
/// No schema is needed, because a value that is not a list counts as a list of one. `maps` names the keys that are
/// known not to hold a list.
fn group_by_element(fields: Vec<Field>, maps: &[&str]) -> Result<Vec<Clause>, String> {
    let mut groups: Vec<(Vec<PathPart>, Vec<Field>)> = Vec::new();
    for mut field in fields {
        let length = field.head_length();
        let is_ungrouped =
            length == field.parts.len() || field.parts[..length].contains(&PathPart::Step(Step::Each));
        let head: Vec<PathPart> = field
            .parts
            .drain(..if is_ungrouped { 0 } else { length })
            .collect();
        match groups
            .iter_mut()
            .find(|(other, _)| !is_ungrouped && *other == head)
        {
            Some((_, group)) => group.push(field),
            None => groups.push((head, vec![field])),
        }
    }
    let mut clauses = Vec::new();
    for (head, group) in groups {
        let is_map = matches!(&head[..], [PathPart::Step(Step::Key(key))] if maps.contains(&key.as_str()));
        let count_equalities_on_path = |field: &Field| {
            let is_equality =
                |it: &&Field| it.parts == field.parts && matches!(it.condition, Condition::OneOf(_));
            group.iter().filter(is_equality).count()
        };
        let inner = if group.len() == 1 || count_equalities_on_path(&group[0]) == group.len() {
            group.into_iter().map(Field::into_clause).collect()
        } else if is_map {
            group_by_element(group, &["labels", "annotations"])?
        } else if group
            .iter()
            .any(|field| field.head_length() == field.parts.len() && count_equalities_on_path(field) > 1)
        {
            return Err(
                "it is not clear which terms are about the same list element: select one as in \
                conditions[type=Ready].status:False, or write [] for any, as in conditions[].type:Ready"
                    .into(),
            );
        } else {
            clauses.push(element_clause(&head, group_by_element(group, &[])?));
            continue;
        };
        clauses.extend(
            inner
                .into_iter()
                .map(|clause| element_clause(&head, vec![clause])),
        );
    }
    Ok(clauses)
}

/// Converts a clause to a filter. Kubernetes omits some status counters when they are zero. In the kinds that have
/// such a counter, the filter treats a missing counter as 0.
fn filter(Clause { path, condition, .. }: Clause) -> Filter {
    let mut resources = Vec::new();
    if let [Step::Key(section), Step::Key(key)] = path.steps()
        && section == "status"
        && condition != Condition::Exists
        && condition.holds(&[], &0.into())
    {
        let kinds = COUNTERS_OMITTED_AT_ZERO
            .iter()
            .filter(|(.., keys)| keys.split(' ').any(|it| it == key));
        resources.extend(kinds.map(|(group, resource, _)| ResourceFilter::from_parts(group, "", resource)));
    }
    if resources.is_empty() {
        return Test::field(path, condition).into();
    }
    let is_absent = !Filter::from(Test::Field(path.clone(), Condition::Exists));
    let is_zero = Filter::all(vec![Test::Resource(resources).into(), is_absent]);
    Test::Any(vec![Test::Field(path, condition).into(), is_zero]).into()
}

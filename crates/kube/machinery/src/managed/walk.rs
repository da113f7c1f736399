//! Typed traversal of values: validation, field sets and comparison.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::path::PathElement;
use super::set::FieldSet;
use super::shape::{Atom, ListShape, MapShape, Relation, Type};
use crate::field;
pub(super) use crate::json::equal;
use crate::schema::Kind;

/// Collects a value's type errors.
pub(super) fn validate(value: &Value, ty: Type<'_>, path: &str, problems: &mut Vec<String>) {
    let mut report = |text: String| {
        problems.push(if path.is_empty() {
            text
        } else {
            format!("{path}: {text}")
        });
    };
    let atom = ty.atom().for_value(Some(value));
    if let Some(shape) = atom.map {
        match value {
            Value::Null => {}
            Value::Object(map) => {
                for (key, value) in map {
                    let path = format!("{path}.{key}");
                    match shape.field(key) {
                        Some(ty) => validate(value, ty, &path, problems),
                        None => problems.push(format!("{path}: field not declared in schema")),
                    }
                }
            }
            Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
                report(format!("expected map, got {}", field::format_value(value)));
            }
        }
    } else if let Some(kind) = atom.scalar {
        let has_type = match kind {
            Kind::Integer | Kind::Number => value.is_number(),
            Kind::String => value.is_string(),
            Kind::Boolean => value.is_boolean(),
            Kind::Any | Kind::IntOrString | Kind::Object | Kind::Array => {
                !value.is_object() && !value.is_array()
            }
        };
        if !has_type && !value.is_null() {
            let expected = match kind {
                Kind::Integer | Kind::Number => "numeric (int or float)",
                Kind::String => "string",
                Kind::Boolean => "boolean",
                Kind::Any | Kind::IntOrString | Kind::Object | Kind::Array => "any scalar",
            };
            report(format!("expected {expected}, got {}", field::format_value(value)));
        }
    } else if let Some(shape) = atom.list {
        match value {
            Value::Null => {}
            Value::Array(items) => validate_items(items, &shape, path, problems),
            Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Object(_) => {
                report(format!("expected list, got {}", field::format_value(value)));
            }
        }
    }
}

fn validate_items(items: &[Value], shape: &ListShape<'_>, path: &str, problems: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        let step = match shape.relation {
            Relation::Atomic => PathElement::Index(i64::try_from(index).unwrap_or(i64::MAX)),
            Relation::Set | Relation::Keys(_) => match shape.path_element(item) {
                Ok(step) => step,
                Err(problem) => {
                    problems.push(format!("{path}: element {index}: {problem}"));
                    return;
                }
            },
        };
        let item_path = format!("{path}{step}");
        if !seen.insert(step.clone()) {
            problems.push(format!("{path}: duplicate entries for key {step}"));
        }
        validate(item, shape.item, &item_path, problems);
    }
}

/// Returns the paths of all leaves and list items in a value.
pub(super) fn field_set(value: &Value, ty: Type<'_>) -> FieldSet {
    let mut set = FieldSet::default();
    collect(value, ty, &mut Vec::new(), &mut set);
    set
}

fn collect(value: &Value, ty: Type<'_>, path: &mut Vec<PathElement>, set: &mut FieldSet) {
    let atom = ty.atom().for_value(Some(value));
    if let Some(shape) = atom.map {
        if shape.atomic {
            set.insert(path);
        } else if let Value::Object(map) = value {
            for (key, value) in map {
                path.push(PathElement::field(key));
                collect(value, shape.field(key).unwrap_or(Type::Deduced), path, set);
                let empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
                if empty || !shape.declares(key) {
                    set.insert(path);
                }
                path.pop();
            }
        }
    } else if atom.scalar.is_some() {
        set.insert(path);
    } else if let Some(shape) = atom.list {
        match (shape.relation, value) {
            (Relation::Atomic, _) => set.insert(path),
            (Relation::Set | Relation::Keys(_), Value::Array(items)) => {
                collect_items(items, &shape, path, set)
            }
            (Relation::Set | Relation::Keys(_), _) => {}
        }
    }
}

/// Groups list items by path element, skipping those without a valid key.
fn group_items<'a>(items: &'a [Value], shape: &ListShape<'_>) -> BTreeMap<PathElement, Vec<&'a Value>> {
    let mut groups: BTreeMap<PathElement, Vec<&Value>> = BTreeMap::new();
    for item in items {
        if let Ok(step) = shape.path_element(item) {
            groups.entry(step).or_default().push(item);
        }
    }
    groups
}

fn collect_items(items: &[Value], shape: &ListShape<'_>, path: &mut Vec<PathElement>, set: &mut FieldSet) {
    for (step, group) in group_items(items, shape) {
        path.push(step);
        if let [one] = group.as_slice() {
            collect(one, shape.item, path, set);
        }
        set.insert(path);
        path.pop();
    }
}

/// The fields that differ between two values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Comparison {
    pub(super) removed: FieldSet,
    pub(super) modified: FieldSet,
    pub(super) added: FieldSet,
}

impl Comparison {
    /// Excludes `fields` and their descendants.
    pub(super) fn without(&self, fields: &FieldSet) -> Self {
        let Self {
            removed,
            modified,
            added,
        } = self;
        Self {
            removed: removed.recursive_difference(fields),
            modified: modified.recursive_difference(fields),
            added: added.recursive_difference(fields),
        }
    }
}

/// Compares two values of one type.
pub(super) fn compare(left: &Value, right: &Value, ty: Type<'_>) -> Comparison {
    let mut walk = Compare {
        path: Vec::new(),
        diff: Comparison::default(),
    };
    walk.visit(Some(left), Some(right), ty);
    walk.diff
}

struct Compare {
    path: Vec<PathElement>,
    diff: Comparison,
}

/// Returns a list's items, or an empty slice.
pub(super) fn items_of(value: Option<&Value>) -> &[Value] {
    value.map(crate::json::list).unwrap_or_default()
}

type Pair<'a> = (Option<&'a Value>, Option<&'a Value>);

impl Compare {
    fn visit(&mut self, left: Option<&Value>, right: Option<&Value>, ty: Type<'_>) {
        let atom = ty.atom();
        let (left_atom, right_atom) = (atom.for_value(left), atom.for_value(right));
        let is_leaf = if right.is_none() {
            self.compare_pair((left, right), &left_atom)
        } else {
            if left.is_some() && !left_atom.has_same_shape(&right_atom) {
                self.compare_pair((left, right), &left_atom);
            }
            self.compare_pair((left, right), &right_atom)
        };
        if !is_leaf {
            if left.is_none() {
                self.diff.added.insert(&self.path);
            } else if right.is_none() {
                self.diff.removed.insert(&self.path);
            }
        }
    }

    /// Compares a pair of values, and returns whether they were treated as a leaf.
    fn compare_pair(&mut self, pair: Pair<'_>, atom: &Atom<'_>) -> bool {
        if let Some(shape) = atom.map {
            self.compare_maps(pair, &shape)
        } else if let (None, Some(shape)) = (atom.scalar, atom.list) {
            self.compare_lists(pair, &shape)
        } else {
            self.compare_leaf(pair);
            true
        }
    }

    fn compare_leaf(&mut self, (left, right): Pair<'_>) {
        match (left, right) {
            (None, _) => self.diff.added.insert(&self.path),
            (_, None) => self.diff.removed.insert(&self.path),
            (Some(left), Some(right)) if equal(left, right) => {}
            (Some(_), Some(_)) => self.diff.modified.insert(&self.path),
        }
    }

    fn compare_maps(&mut self, pair: Pair<'_>, shape: &MapShape<'_>) -> bool {
        let empty = Map::new();
        if shape.atomic {
            self.compare_leaf(pair);
            return true;
        }
        let (left, right) = (
            pair.0.and_then(Value::as_object).unwrap_or(&empty),
            pair.1.and_then(Value::as_object).unwrap_or(&empty),
        );
        if left.is_empty() && right.is_empty() {
            self.compare_leaf(pair);
            return true;
        }
        let left_only = left.iter().filter(|(key, _)| !right.contains_key(*key));
        let left_only = left_only.map(|(key, before)| (key, Some(before), None));
        let in_right = right.iter().map(|(key, after)| (key, left.get(key), Some(after)));
        // Most fields are unchanged, and plain equality detects that much faster than a typed walk.
        for (key, before, after) in left_only
            .chain(in_right)
            .filter(|(_, before, after)| before != after)
        {
            self.path.push(PathElement::field(key));
            self.visit(before, after, shape.field(key).unwrap_or(Type::Deduced));
            self.path.pop();
        }
        false
    }

    fn compare_lists(&mut self, pair: Pair<'_>, shape: &ListShape<'_>) -> bool {
        let (left, right) = (items_of(pair.0), items_of(pair.1));
        if matches!(shape.relation, Relation::Atomic) || (left.is_empty() && right.is_empty()) {
            self.compare_leaf(pair);
            return true;
        }
        let (left, right) = (group_items(left, shape), group_items(right, shape));
        let steps: BTreeSet<&PathElement> = left.keys().chain(right.keys()).collect();
        for step in steps {
            self.path.push(step.clone());
            let none = Vec::new();
            let (left, right) = (left.get(step).unwrap_or(&none), right.get(step).unwrap_or(&none));
            self.compare_items(left, right, shape.item);
            self.path.pop();
        }
        false
    }

    /// Compares the items with one key. Duplicates are treated as one atomic value.
    fn compare_items(&mut self, left: &[&Value], right: &[&Value], ty: Type<'_>) {
        match (left, right) {
            ([] | [_], [] | [_]) => self.visit(left.first().copied(), right.first().copied(), ty),
            ([_, _, ..], [_, _, ..]) => {
                let equal = left.len() == right.len()
                    && left.iter().zip(right).all(|(left, right)| equal(left, right));
                if !equal {
                    self.diff.modified.insert(&self.path);
                }
            }
            ([_, _, ..], _) => {
                if let [one] = right {
                    self.visit(None, Some(one), ty);
                }
                self.diff.removed.insert(&self.path);
            }
            (_, [_, _, ..]) => {
                if let [one] = left {
                    self.visit(Some(one), None, ty);
                }
                self.diff.added.insert(&self.path);
            }
        }
    }
}

/// Adds each member's declared ancestors, so that owning `a.b` implies owning `a`, unless `a` is a map key.
pub(super) fn with_named_fields(set: &FieldSet, ty: Option<Type<'_>>) -> FieldSet {
    let atom = ty.map(Type::atom);
    let mut result = FieldSet {
        members: set.members.clone(),
        children: BTreeMap::new(),
    };
    for (step, child_set) in &set.children {
        let (map, list) = (atom.and_then(|atom| atom.map), atom.and_then(|atom| atom.list));
        let child_type = match step {
            PathElement::Field(name) => {
                if map.is_some_and(|shape| shape.declares(name)) {
                    result.members.insert(step.clone());
                }
                map.and_then(|shape| shape.field(name))
            }
            PathElement::Key(_) => list.map(|shape| shape.item),
            PathElement::Value(_) | PathElement::Index(_) => None,
        };
        result
            .children
            .insert(step.clone(), with_named_fields(child_set, child_type));
    }
    result
}

/// Replaces the descendants of a field that has become atomic with the field itself.
pub(super) fn reconcile(set: &mut FieldSet, ty: Type<'_>) {
    let atom = ty.atom();
    let mut atomics = Vec::new();
    for (step, child_set) in &mut set.children {
        let child_type = match step {
            PathElement::Field(name) => atom.map.and_then(|shape| shape.field(name)),
            PathElement::Key(_) | PathElement::Value(_) => atom.list.map(|shape| shape.item),
            PathElement::Index(_) => None,
        };
        let Some(child_type) = child_type else { continue };
        let inner = child_type.atom();
        let is_declared = matches!(child_type, Type::Declared { .. });
        let is_atomic = match (inner.map, inner.scalar, inner.list) {
            (Some(map), None, None) => map.atomic,
            (None, None, Some(list)) => matches!(list.relation, Relation::Atomic),
            (_, _, _) => false,
        };
        if is_declared && is_atomic {
            atomics.push(step.clone());
        } else {
            reconcile(child_set, child_type);
        }
    }
    for step in atomics {
        set.children.remove(&step);
        set.members.insert(step);
    }
}

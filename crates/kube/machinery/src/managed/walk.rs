//! Typed traversal of values: validation, field sets and comparison.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::path::PathElement;
use super::set::FieldSet;
use super::shape::{AllowedForms, ItemRelationship, ListShape, MapShape, MergeType};
use crate::field;
pub(super) use crate::json::equal;
use crate::schema::Kind;

/// Collects a value's type errors.
pub(super) fn validate(value: &Value, ty: MergeType<'_>, path: &str, problems: &mut Vec<String>) {
    let mut report = |text: String| {
        problems.push(if path.is_empty() {
            text
        } else {
            format!("{path}: {text}")
        });
    };
    let forms = ty.allowed_forms().for_value(Some(value));
    if let Some(shape) = forms.map {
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
    } else if let Some(kind) = forms.scalar {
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
    } else if let Some(shape) = forms.list {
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
        let element = match shape.item_relationship {
            ItemRelationship::Atomic => PathElement::Index(i64::try_from(index).unwrap_or(i64::MAX)),
            ItemRelationship::Set | ItemRelationship::Keys(_) => match shape.path_element(item) {
                Ok(element) => element,
                Err(problem) => {
                    problems.push(format!("{path}: element {index}: {problem}"));
                    return;
                }
            },
        };
        let item_path = format!("{path}{element}");
        if !seen.insert(element.clone()) {
            problems.push(format!("{path}: duplicate entries for key {element}"));
        }
        validate(item, shape.item, &item_path, problems);
    }
}

/// Returns the paths of all leaves and list items in a value.
pub(super) fn field_set(value: &Value, ty: MergeType<'_>) -> FieldSet {
    let mut set = FieldSet::default();
    collect(value, ty, &mut Vec::new(), &mut set);
    set
}

fn collect(value: &Value, ty: MergeType<'_>, path: &mut Vec<PathElement>, set: &mut FieldSet) {
    let forms = ty.allowed_forms().for_value(Some(value));
    if let Some(shape) = forms.map {
        if shape.atomic {
            set.insert(path);
        } else if let Value::Object(map) = value {
            for (key, value) in map {
                path.push(PathElement::field(key));
                collect(value, shape.field(key).unwrap_or(MergeType::Deduced), path, set);
                let empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
                if empty || !shape.declares(key) {
                    set.insert(path);
                }
                path.pop();
            }
        }
    } else if forms.scalar.is_some() {
        set.insert(path);
    } else if let Some(shape) = forms.list {
        match (shape.item_relationship, value) {
            (ItemRelationship::Atomic, _) => set.insert(path),
            (ItemRelationship::Set | ItemRelationship::Keys(_), Value::Array(items)) => {
                collect_items(items, &shape, path, set)
            }
            (ItemRelationship::Set | ItemRelationship::Keys(_), _) => {}
        }
    }
}

/// Groups list items by path element, skipping those without a valid key.
fn group_items<'a>(items: &'a [Value], shape: &ListShape<'_>) -> BTreeMap<PathElement, Vec<&'a Value>> {
    let mut groups: BTreeMap<PathElement, Vec<&Value>> = BTreeMap::new();
    for item in items {
        if let Ok(element) = shape.path_element(item) {
            groups.entry(element).or_default().push(item);
        }
    }
    groups
}

fn collect_items(items: &[Value], shape: &ListShape<'_>, path: &mut Vec<PathElement>, set: &mut FieldSet) {
    for (element, group) in group_items(items, shape) {
        path.push(element);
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
pub(super) fn compare(left: &Value, right: &Value, ty: MergeType<'_>) -> Comparison {
    let mut walk = Comparer {
        path: Vec::new(),
        diff: Comparison::default(),
    };
    walk.visit(Some(left), Some(right), ty);
    walk.diff
}

struct Comparer {
    path: Vec<PathElement>,
    diff: Comparison,
}

/// Returns a list's items, or an empty slice.
pub(super) fn items_of(value: Option<&Value>) -> &[Value] {
    value.map(crate::json::list).unwrap_or_default()
}

type Pair<'a> = (Option<&'a Value>, Option<&'a Value>);

impl Comparer {
    fn visit(&mut self, left: Option<&Value>, right: Option<&Value>, ty: MergeType<'_>) {
        let forms = ty.allowed_forms();
        let (left_forms, right_forms) = (forms.for_value(left), forms.for_value(right));
        let is_leaf = if right.is_none() {
            self.compare_pair((left, right), &left_forms)
        } else {
            if left.is_some() && !left_forms.has_same_form(&right_forms) {
                self.compare_pair((left, right), &left_forms);
            }
            self.compare_pair((left, right), &right_forms)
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
    fn compare_pair(&mut self, pair: Pair<'_>, forms: &AllowedForms<'_>) -> bool {
        if let Some(shape) = forms.map {
            self.compare_maps(pair, &shape)
        } else if let (None, Some(shape)) = (forms.scalar, forms.list) {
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
            self.visit(before, after, shape.field(key).unwrap_or(MergeType::Deduced));
            self.path.pop();
        }
        false
    }

    fn compare_lists(&mut self, pair: Pair<'_>, shape: &ListShape<'_>) -> bool {
        let (left, right) = (items_of(pair.0), items_of(pair.1));
        if matches!(shape.item_relationship, ItemRelationship::Atomic)
            || (left.is_empty() && right.is_empty())
        {
            self.compare_leaf(pair);
            return true;
        }
        let (left, right) = (group_items(left, shape), group_items(right, shape));
        let elements: BTreeSet<&PathElement> = left.keys().chain(right.keys()).collect();
        for element in elements {
            self.path.push(element.clone());
            let none = Vec::new();
            let (left, right) = (
                left.get(element).unwrap_or(&none),
                right.get(element).unwrap_or(&none),
            );
            self.compare_items(left, right, shape.item);
            self.path.pop();
        }
        false
    }

    /// Compares the items with one key. Duplicates are treated as one atomic value.
    fn compare_items(&mut self, left: &[&Value], right: &[&Value], ty: MergeType<'_>) {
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

/// Returns the set with the ancestors of its members added, so that owning `a.b` implies owning `a`. Only ancestors
/// that the schema declares as properties are added, and map keys are not.
pub(super) fn with_declared_ancestors(set: &FieldSet, ty: Option<MergeType<'_>>) -> FieldSet {
    let forms = ty.map(MergeType::allowed_forms);
    let mut result = FieldSet {
        members: set.members.clone(),
        children: BTreeMap::new(),
    };
    for (element, child_set) in &set.children {
        let (map, list) = (
            forms.and_then(|forms| forms.map),
            forms.and_then(|forms| forms.list),
        );
        let child_type = match element {
            PathElement::Field(name) => {
                if map.is_some_and(|shape| shape.declares(name)) {
                    result.members.insert(element.clone());
                }
                map.and_then(|shape| shape.field(name))
            }
            PathElement::Key(_) => list.map(|shape| shape.item),
            PathElement::Value(_) | PathElement::Index(_) => None,
        };
        result
            .children
            .insert(element.clone(), with_declared_ancestors(child_set, child_type));
    }
    result
}

/// Replaces the descendants of a field that has become atomic with the field itself.
pub(super) fn collapse_atomic_fields(set: &mut FieldSet, ty: MergeType<'_>) {
    let forms = ty.allowed_forms();
    let mut atomic_elements = Vec::new();
    for (element, child_set) in &mut set.children {
        let child_type = match element {
            PathElement::Field(name) => forms.map.and_then(|shape| shape.field(name)),
            PathElement::Key(_) | PathElement::Value(_) => forms.list.map(|shape| shape.item),
            PathElement::Index(_) => None,
        };
        let Some(child_type) = child_type else { continue };
        let inner = child_type.allowed_forms();
        let is_declared = matches!(child_type, MergeType::Declared { .. });
        let is_atomic = match (inner.map, inner.scalar, inner.list) {
            (Some(map), None, None) => map.atomic,
            (None, None, Some(list)) => matches!(list.item_relationship, ItemRelationship::Atomic),
            (_, _, _) => false,
        };
        if is_declared && is_atomic {
            atomic_elements.push(element.clone());
        } else {
            collapse_atomic_fields(child_set, child_type);
        }
    }
    for element in atomic_elements {
        set.children.remove(&element);
        set.members.insert(element);
    }
}

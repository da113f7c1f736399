//! Sets of field paths (`FieldsV1`).

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::path::PathElement;

/// A set of field paths. A path and its descendants are independent members: the set may hold both `a` and `a.b`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldSet {
    pub(super) members: BTreeSet<PathElement>,
    /// The nested sets, which are never empty.
    pub(super) children: BTreeMap<PathElement, FieldSet>,
}

impl FieldSet {
    /// Builds a set from dotted field paths, such as `metadata.labels`.
    pub fn from_paths(paths: &[&str]) -> Self {
        let mut set = Self::default();
        for path in paths {
            let path: Vec<PathElement> = path.split('.').map(PathElement::field).collect();
            set.insert(&path);
        }
        set
    }

    /// Adds a path. The empty path is ignored.
    pub fn insert(&mut self, path: &[PathElement]) {
        match path {
            [] => {}
            [last] => {
                self.members.insert(last.clone());
            }
            [first, rest @ ..] => match self.children.get_mut(first) {
                Some(child) => child.insert(rest),
                None => self.children.entry(first.clone()).or_default().insert(rest),
            },
        }
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty() && self.children.is_empty()
    }

    pub fn contains(&self, path: &[PathElement]) -> bool {
        match path {
            [] => false,
            [last] => self.members.contains(last),
            [first, rest @ ..] => self.children.get(first).is_some_and(|set| set.contains(rest)),
        }
    }

    /// Returns the nested set under a path element.
    pub fn child(&self, element: &PathElement) -> Option<&Self> {
        self.children.get(element)
    }

    #[must_use]
    pub fn union(mut self, other: &Self) -> Self {
        if self.is_empty() {
            return other.clone();
        }
        self.members.extend(other.members.iter().cloned());
        for (element, set) in &other.children {
            let own_child = self.children.entry(element.clone()).or_default();
            *own_child = std::mem::take(own_child).union(set);
        }
        self
    }

    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let mut result = Self {
            members: self.members.intersection(&other.members).cloned().collect(),
            children: BTreeMap::new(),
        };
        for (element, set) in &self.children {
            if let Some(other_child) = other.children.get(element) {
                result.insert_child(element, set.intersection(other_child));
            }
        }
        result
    }

    /// Returns the members that are not in `other`.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        let mut result = Self {
            members: self.members.difference(&other.members).cloned().collect(),
            children: BTreeMap::new(),
        };
        for (element, set) in &self.children {
            match other.children.get(element) {
                Some(other_child) => result.insert_child(element, set.difference(other_child)),
                None => result.insert_child(element, set.clone()),
            }
        }
        result
    }

    /// Removes the members of another set.
    pub fn subtract(&mut self, other: &Self) {
        self.members.retain(|member| !other.members.contains(member));
        self.children.retain(|element, own_child| {
            if let Some(other_child) = other.children.get(element) {
                own_child.subtract(other_child);
            }
            !own_child.is_empty()
        });
    }

    /// Returns the members that are neither in `other` nor descendants of its members.
    #[must_use]
    pub fn recursive_difference(&self, other: &Self) -> Self {
        let mut result = Self {
            members: self.members.difference(&other.members).cloned().collect(),
            children: BTreeMap::new(),
        };
        for (element, set) in &self.children {
            if other.members.contains(element) {
                continue;
            }
            match other.children.get(element) {
                Some(other_child) => result.insert_child(element, set.recursive_difference(other_child)),
                None => result.insert_child(element, set.clone()),
            }
        }
        result
    }

    fn insert_child(&mut self, element: &PathElement, set: Self) {
        if !set.is_empty() {
            self.children.insert(element.clone(), set);
        }
    }

    /// Returns all paths. At each level, direct members precede nested ones.
    pub fn paths(&self) -> Vec<Vec<PathElement>> {
        let mut paths = Vec::new();
        self.collect(&mut Vec::new(), &mut paths);
        paths
    }

    fn collect(&self, prefix: &mut Vec<PathElement>, paths: &mut Vec<Vec<PathElement>>) {
        for member in &self.members {
            let mut path = prefix.clone();
            path.push(member.clone());
            paths.push(path);
        }
        for (element, set) in &self.children {
            prefix.push(element.clone());
            set.collect(prefix, paths);
            prefix.pop();
        }
    }

    /// Reads `fieldsV1`.
    ///
    /// # Errors
    /// A path element is malformed.
    pub fn from_value(value: &Value) -> Result<Self, String> {
        let mut set = Self::default();
        let Some(map) = value.as_object() else {
            return if value.is_null() {
                Ok(set)
            } else {
                Err("fieldsV1 must be an object".to_owned())
            };
        };
        for (key, child) in map {
            if key == "." {
                continue;
            }
            let Some(element) = PathElement::parse(key)? else {
                continue;
            };
            let inner = Self::from_value(child)?;
            if inner.is_empty() || child.get(".").is_some() {
                set.members.insert(element.clone());
            }
            set.insert_child(&element, inner);
        }
        Ok(set)
    }

    /// Encodes the set as `fieldsV1`.
    pub fn to_value(&self) -> Value {
        self.encode_node(false)
    }

    fn encode_node(&self, is_member: bool) -> Value {
        let mut map = Map::new();
        if is_member && !self.is_empty() {
            map.insert(".".to_owned(), Value::Object(Map::new()));
        }
        for member in &self.members {
            if !self.children.contains_key(member) {
                map.insert(member.serialize(), Value::Object(Map::new()));
            }
        }
        for (element, set) in &self.children {
            map.insert(
                element.serialize(),
                set.encode_node(self.members.contains(element)),
            );
        }
        Value::Object(map)
    }

    /// Serializes `fieldsV1` byte for byte as Kubernetes writes it (numbers in keys are ordered as numbers, which a
    /// sorted map cannot do).
    pub fn to_json(&self) -> String {
        let mut out = String::new();
        self.write(false, &mut out);
        out
    }

    fn write(&self, is_member: bool, out: &mut String) {
        out.push('{');
        let mut first = true;
        let mut key = |out: &mut String, text: &str| {
            if !std::mem::take(&mut first) {
                out.push(',');
            }
            out.push_str(&Value::from(text).to_string());
            out.push(':');
        };
        if is_member && !self.is_empty() {
            key(out, ".");
            out.push_str("{}");
        }
        let elements: BTreeSet<&PathElement> = self.members.iter().chain(self.children.keys()).collect();
        for element in elements {
            key(out, &element.serialize());
            match self.children.get(element) {
                Some(set) => set.write(self.members.contains(element), out),
                None => out.push_str("{}"),
            }
        }
        out.push('}');
    }
}

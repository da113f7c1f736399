//! Finds the paths at which two objects differ, ignoring some.

use serde_json::Value;

/// Returns the JSON pointers (`/spec/replicas`) of the topmost differences between two values, in order. Skips the
/// subtrees in `ignored`, where `*` matches any one key or index.
pub fn changed_paths(left: &Value, right: &Value, ignored: &[&str]) -> Vec<String> {
    let ignored: Vec<Vec<String>> = ignored
        .iter()
        .map(|pointer| {
            pointer
                .split('/')
                .skip(1)
                .map(|part| part.replace("~1", "/").replace("~0", "~"))
                .collect()
        })
        .collect();
    let mut finder = ChangeFinder {
        ignored,
        path: Vec::new(),
        changed: Vec::new(),
    };
    finder.visit(Some(left), Some(right));
    finder.changed
}

/// Whether two values are equal outside the ignored paths.
pub fn equal_except(left: &Value, right: &Value, ignored: &[&str]) -> bool {
    changed_paths(left, right, ignored).is_empty()
}

struct ChangeFinder {
    ignored: Vec<Vec<String>>,
    path: Vec<String>,
    changed: Vec<String>,
}

impl ChangeFinder {
    fn is_ignored(&self) -> bool {
        self.ignored.iter().any(|pattern| {
            pattern.len() == self.path.len()
                && pattern
                    .iter()
                    .zip(&self.path)
                    .all(|(pattern_segment, segment)| pattern_segment == "*" || pattern_segment == segment)
        })
    }

    /// Returns whether an ignored path is under the current one.
    fn ignores_below(&self) -> bool {
        self.ignored.iter().any(|pattern| {
            pattern.len() > self.path.len()
                && pattern
                    .iter()
                    .zip(&self.path)
                    .all(|(pattern_segment, segment)| pattern_segment == "*" || pattern_segment == segment)
        })
    }

    fn visit_child(&mut self, key: String, left: Option<&Value>, right: Option<&Value>) {
        self.path.push(key);
        if !self.is_ignored() {
            self.visit(left, right);
        }
        self.path.pop();
    }

    fn visit(&mut self, left: Option<&Value>, right: Option<&Value>) {
        if left == right {
            return;
        }
        let empty = serde_json::Map::new();
        match (left, right) {
            (Some(Value::Object(left)), Some(Value::Object(right))) => {
                let mut keys: Vec<&String> = left.keys().chain(right.keys()).collect();
                keys.sort_unstable();
                keys.dedup();
                for key in keys {
                    self.visit_child(key.clone(), left.get(key), right.get(key));
                }
            }
            // Treat a missing map as empty, because the other map may hold only ignored paths.
            (Some(Value::Object(map)), None) if self.ignores_below() && !map.is_empty() => {
                self.visit(Some(&Value::Object(map.clone())), Some(&Value::Object(empty)));
            }
            (None, Some(Value::Object(map))) if self.ignores_below() && !map.is_empty() => {
                self.visit(Some(&Value::Object(empty)), Some(&Value::Object(map.clone())));
            }
            (Some(Value::Array(left)), Some(Value::Array(right))) if left.len() == right.len() => {
                for (index, (left, right)) in left.iter().zip(right).enumerate() {
                    self.visit_child(index.to_string(), Some(left), Some(right));
                }
            }
            (_, _) => {
                let pointer = self
                    .path
                    .iter()
                    .map(|part| format!("/{}", part.replace('~', "~0").replace('/', "~1")))
                    .collect();
                self.changed.push(pointer);
            }
        }
    }
}

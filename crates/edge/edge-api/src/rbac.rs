//! An RBAC rule as a constant, so that a controller or a webhook declares its permissions next to its code.

use serde_json::{Value, json};

/// A PolicyRule for one API group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    group: &'static str,
    resources: &'static [&'static str],
    verbs: &'static [&'static str],
    names: &'static [&'static str],
    namespaced: bool,
}

impl Rule {
    /// Creates a rule for all objects of the resources, in every namespace.
    pub const fn new(
        group: &'static str,
        resources: &'static [&'static str],
        verbs: &'static [&'static str],
    ) -> Self {
        Self {
            group,
            resources,
            verbs,
            names: &[],
            namespaced: false,
        }
    }

    /// Restricts the rule to these resource names.
    #[must_use]
    pub const fn named(self, names: &'static [&'static str]) -> Self {
        Self { names, ..self }
    }

    /// Restricts the rule to the working namespace.
    #[must_use]
    pub const fn in_working_namespace(self) -> Self {
        Self {
            namespaced: true,
            ..self
        }
    }

    /// Returns whether the rule belongs in a Role rather than in a ClusterRole.
    pub fn is_namespaced(&self) -> bool {
        self.namespaced
    }

    /// Returns the rule as a PolicyRule in JSON.
    pub fn to_value(&self) -> Value {
        let mut rule = json!({"apiGroups": [self.group], "resources": self.resources, "verbs": self.verbs});
        if !self.names.is_empty() {
            rule["resourceNames"] = json!(self.names);
        }
        rule
    }
}

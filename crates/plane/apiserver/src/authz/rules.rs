//! Matches RBAC rules against actions and against each other. No I/O.
//!
//! The semantics are Kubernetes' (<https://kubernetes.io/docs/reference/access-authn-authz/rbac/>): `*` matches any
//! verb, group or resource, and `*/scale` that subresource of any resource. `pods/*` is not a pattern and matches
//! nothing. Paths may end in `*`.

use std::collections::BTreeMap;

use machinery::json::list;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Attributes, Target};

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Rule {
    /// The allowed verbs.
    pub verbs: Vec<String>,
    /// The API groups that the rule applies to.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub api_groups: Vec<String>,
    /// The resources and subresources that the rule applies to.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub resources: Vec<String>,
    /// The allowed object names; empty allows any.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub resource_names: Vec<String>,
    /// The non-resource URLs that the rule applies to.
    #[serde(
        rename = "nonResourceURLs",
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "null_is_empty"
    )]
    pub non_resource_urls: Vec<String>,
}

fn null_is_empty<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleKind {
    /// A resource rule.
    Resources,
    /// A non-resource URL rule.
    Paths,
}

impl Rule {
    /// The rules of a Role or ClusterRole. A malformed rule grants nothing.
    pub fn from_role(role: &Value) -> Vec<Self> {
        list(&role["rules"])
            .iter()
            .filter_map(|rule| Self::deserialize(rule).ok())
            .collect()
    }

    pub fn everything() -> Vec<Self> {
        let all = || vec!["*".to_owned()];
        vec![
            Self {
                verbs: all(),
                api_groups: all(),
                resources: all(),
                ..Self::default()
            },
            Self {
                verbs: all(),
                non_resource_urls: all(),
                ..Self::default()
            },
        ]
    }

    pub fn kind(&self) -> RuleKind {
        if self.non_resource_urls.is_empty() {
            RuleKind::Resources
        } else {
            RuleKind::Paths
        }
    }

    pub fn allows(&self, attributes: &Attributes) -> bool {
        if !contains_or_wildcard(&self.verbs, &attributes.verb) {
            return false;
        }
        match &attributes.target {
            Target::Path(path) => self
                .non_resource_urls
                .iter()
                .any(|pattern| path_matches(pattern, path)),
            Target::Resource {
                group,
                resource,
                subresource,
                name,
                ..
            } => {
                contains_or_wildcard(&self.api_groups, group)
                    && self
                        .resources
                        .iter()
                        .any(|pattern| resource_matches(pattern, resource, subresource))
                    && (self.resource_names.is_empty()
                        || self.resource_names.iter().any(|allowed| allowed == name))
            }
        }
    }

    /// Returns the approximate size in bytes of the rule after `expand`. The size grows with the product of the
    /// lengths of the rule's lists, so even a small role can expand to an enormous size.
    pub(super) fn expanded_size(&self) -> usize {
        const BYTES_PER_PERMISSION: usize = 256;
        let Self {
            verbs,
            api_groups,
            resources,
            resource_names,
            non_resource_urls,
        } = self;
        let lists = [verbs, api_groups, resources, resource_names, non_resource_urls];
        let longest = lists.into_iter().flatten().map(String::len).max().unwrap_or(0);
        lists.iter().fold(BYTES_PER_PERMISSION + longest, |size, list| {
            size.saturating_mul(list.len().max(1))
        })
    }

    /// Expands the rule into single permissions. Each has one verb, and either one path or one resource with at most
    /// one resource name.
    fn expand(&self) -> Vec<Self> {
        let mut permissions = Vec::new();
        for verb in &self.verbs {
            for path in &self.non_resource_urls {
                permissions.push(Self {
                    verbs: vec![verb.clone()],
                    non_resource_urls: vec![path.clone()],
                    ..Self::default()
                });
            }
            for group in &self.api_groups {
                for resource in &self.resources {
                    let permission = Self {
                        verbs: vec![verb.clone()],
                        api_groups: vec![group.clone()],
                        resources: vec![resource.clone()],
                        ..Self::default()
                    };
                    if self.resource_names.is_empty() {
                        permissions.push(permission);
                        continue;
                    }
                    for name in &self.resource_names {
                        permissions.push(Self {
                            resource_names: vec![name.clone()],
                            ..permission.clone()
                        });
                    }
                }
            }
        }
        permissions
    }

    /// Whether the rule covers a single permission: `*` is only covered by `*`.
    fn covers_permission(&self, permission: &Self) -> bool {
        let [verb] = permission.verbs.as_slice() else {
            return false;
        };
        if !contains_or_wildcard(&self.verbs, verb) {
            return false;
        }
        if let [path] = permission.non_resource_urls.as_slice() {
            return self
                .non_resource_urls
                .iter()
                .any(|pattern| path_matches(pattern, path));
        }
        let ([group], [resource]) = (permission.api_groups.as_slice(), permission.resources.as_slice())
        else {
            return false;
        };
        let (plural, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        contains_or_wildcard(&self.api_groups, group)
            && self
                .resources
                .iter()
                .any(|pattern| pattern == resource || resource_matches(pattern, plural, subresource))
            && (self.resource_names.is_empty()
                || permission
                    .resource_names
                    .first()
                    .is_some_and(|name| self.resource_names.contains(name)))
    }

    /// Formats the rule as in Kubernetes' privilege escalation error.
    pub(super) fn to_compact_string(&self) -> String {
        let mut parts = Vec::new();
        for (name, values) in [
            ("APIGroups", &self.api_groups),
            ("Resources", &self.resources),
            ("NonResourceURLs", &self.non_resource_urls),
            ("ResourceNames", &self.resource_names),
            ("Verbs", &self.verbs),
        ] {
            if !values.is_empty() {
                let quoted: Vec<String> = values.iter().map(|value| format!("{value:?}")).collect();
                parts.push(format!("{name}:[{}]", quoted.join(" ")));
            }
        }
        format!("{{{}}}", parts.join(", "))
    }
}

/// Returns the permissions in `requested` that `granted` does not cover. Permissions that differ only in their verb
/// are merged into one rule.
pub(crate) fn uncovered_rules(granted: &[Rule], requested: &[Rule]) -> Vec<Rule> {
    let mut missing: BTreeMap<Rule, Vec<String>> = BTreeMap::new();
    for mut permission in requested.iter().flat_map(Rule::expand) {
        if !granted.iter().any(|rule| rule.covers_permission(&permission)) {
            let verbs = std::mem::take(&mut permission.verbs);
            missing.entry(permission).or_default().extend(verbs);
        }
    }
    missing
        .into_iter()
        .map(|(permission, verbs)| Rule { verbs, ..permission })
        .collect()
}

fn contains_or_wildcard(values: &[String], requested: &str) -> bool {
    values.iter().any(|value| value == "*" || value == requested)
}

fn resource_matches(pattern: &str, resource: &str, subresource: &str) -> bool {
    if pattern == "*" {
        return true;
    }
    if subresource.is_empty() {
        return pattern == resource;
    }
    match pattern.split_once('/') {
        Some((resource_pattern, subresource_pattern)) => {
            subresource_pattern == subresource && (resource_pattern == "*" || resource_pattern == resource)
        }
        None => false,
    }
}

pub(crate) fn path_matches(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        // In an escalation check, `path` may itself be a pattern. It is covered by any wider pattern.
        Some(prefix) => path.starts_with(prefix),
        None => pattern == path,
    }
}

//! The `audit.k8s.io/v1` `Policy`, which sets each request's audit level. No I/O.

use kube_http::user::UserInfo;
use machinery::names::is_dns1123_subdomain;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::authz::{Attributes, Target, path_matches};

/// How much is recorded; each level includes those before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Level {
    #[default]
    None,
    Metadata,
    Request,
    RequestResponse,
}

/// The stage of request handling at which an event is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    RequestReceived,
    ResponseStarted,
    ResponseComplete,
    Panic,
}

/// All validation errors of a policy.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("; "))]
pub struct PolicyError(Vec<String>);

/// A checked policy. The first rule that matches a request decides; without one nothing is recorded.
#[derive(Debug, Clone)]
pub struct Policy {
    rules: Vec<Rule>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: bool,
}

/// The audit settings that a policy selects for one request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct AuditConfig {
    pub(super) level: Level,
    pub(super) omit_stages: Vec<Stage>,
    pub(super) omit_managed_fields: bool,
}

// Unknown fields are rejected at every level: a misspelt condition would make a rule of level `None` match
// everything.
#[derive(Default, Deserialize)]
#[serde(
    rename_all = "camelCase",
    deny_unknown_fields,
    default,
    expecting = "a Policy"
)]
struct PolicyDocument {
    api_version: String,
    kind: String,
    #[serde(rename = "metadata")]
    _metadata: IgnoredAny,
    rules: Vec<Value>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: bool,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Rule {
    level: Option<Level>,
    users: Vec<String>,
    user_groups: Vec<String>,
    verbs: Vec<String>,
    resources: Vec<Resources>,
    namespaces: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Resources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

impl Policy {
    /// Reads YAML or JSON.
    ///
    /// # Errors
    /// The validation errors of each rule.
    pub fn parse(text: &str) -> Result<Self, PolicyError> {
        let unreadable = |error: &dyn std::error::Error| PolicyError(vec![error.to_string()]);
        let tree = codec::yaml::parse_one(text).map_err(|error| unreadable(&error))?;
        let document = PolicyDocument::deserialize(tree).map_err(|error| unreadable(&error))?;
        let (mut rules, mut problems) = (Vec::new(), Vec::new());
        if document.api_version != "audit.k8s.io/v1" || document.kind != "Policy" {
            problems.push("apiVersion must be audit.k8s.io/v1 and kind must be Policy".to_owned());
        }
        if document.rules.is_empty() {
            problems.push("rules: at least one rule is required".to_owned());
        }
        for (index, rule) in document.rules.into_iter().enumerate() {
            match Rule::deserialize(rule) {
                Ok(rule) => {
                    problems.extend(
                        rule.validation_errors()
                            .iter()
                            .map(|problem| format!("rules[{index}].{problem}")),
                    );
                    rules.push(rule);
                }
                Err(error) => problems.push(format!("rules[{index}]: {error}")),
            }
        }
        if !problems.is_empty() {
            return Err(PolicyError(problems));
        }
        Ok(Self {
            rules,
            omit_stages: document.omit_stages,
            omit_managed_fields: document.omit_managed_fields,
        })
    }

    pub(super) fn evaluate(&self, user: &UserInfo, action: &Attributes) -> AuditConfig {
        let rule = self.rules.iter().find(|rule| rule.matches(user, action));
        rule.map_or_else(AuditConfig::default, |rule| AuditConfig {
            level: rule.level.unwrap_or_default(),
            omit_stages: [&self.omit_stages[..], &rule.omit_stages].concat(),
            omit_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        })
    }
}

/// An empty list matches everything.
fn is_empty_or_any<T>(list: &[T], matches: impl Fn(&T) -> bool) -> bool {
    list.is_empty() || list.iter().any(matches)
}

impl Rule {
    fn is_resource_rule(&self) -> bool {
        !self.resources.is_empty() || !self.namespaces.is_empty()
    }

    fn validation_errors(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.level.is_none() {
            problems.push("level: required".to_owned());
        }
        if !self.non_resource_urls.is_empty() && self.is_resource_rule() {
            problems.push("nonResourceURLs: cannot be combined with resources or namespaces".to_owned());
        }
        for (index, path) in self.non_resource_urls.iter().enumerate() {
            let prefix = path.strip_suffix('*').unwrap_or(path);
            if path != "*" && (!prefix.starts_with('/') || prefix.contains('*')) {
                problems.push(format!(
                    "nonResourceURLs[{index}]: {path:?} must begin with /, and may contain * only at the end"
                ));
            }
        }
        for (
            index,
            Resources {
                group,
                resources,
                resource_names,
            },
        ) in self.resources.iter().enumerate()
        {
            if !group.is_empty() && is_dns1123_subdomain(group).is_err() {
                problems.push(format!(
                    "resources[{index}].group: {group:?} is not a valid API group name"
                ));
            }
            if resources.is_empty() && !resource_names.is_empty() {
                problems.push(format!("resources[{index}].resourceNames: requires resources"));
            }
        }
        problems
    }

    fn matches(&self, user: &UserInfo, action: &Attributes) -> bool {
        is_empty_or_any(&self.users, |name| *name == user.name)
            && is_empty_or_any(&self.user_groups, |group| user.is_in_group(group))
            && is_empty_or_any(&self.verbs, |verb| *verb == action.verb)
            && self.matches_target(&action.target)
    }

    fn matches_target(&self, target: &Target) -> bool {
        match target {
            Target::Path(path) => {
                !self.is_resource_rule()
                    && is_empty_or_any(&self.non_resource_urls, |pattern| path_matches(pattern, path))
            }
            Target::Resource {
                group,
                resource,
                subresource,
                namespace,
                name,
                ..
            } => {
                let is_match = |pattern: &String| match pattern.split_once('/') {
                    None => pattern == "*" || (pattern == resource && subresource.is_empty()),
                    // Unlike in RBAC, `RESOURCE/*` is a wildcard, and it also matches the resource itself.
                    Some((resource_pattern, "*")) => resource_pattern == resource,
                    Some((resource_pattern, subresource_pattern)) => {
                        !subresource_pattern.is_empty()
                            && subresource_pattern == subresource
                            && (resource_pattern == "*" || resource_pattern == resource)
                    }
                };
                self.non_resource_urls.is_empty()
                    && is_empty_or_any(&self.namespaces, |listed| listed == namespace)
                    && is_empty_or_any(&self.resources, |entry| {
                        entry.group == *group
                            && is_empty_or_any(&entry.resources, is_match)
                            && is_empty_or_any(&entry.resource_names, |listed| listed == name)
                    })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(rest: &str) -> Result<Policy, PolicyError> {
        Policy::parse(&format!("apiVersion: audit.k8s.io/v1\nkind: Policy\n{rest}"))
    }

    #[test]
    fn a_rule_requires_all_its_conditions() {
        let actions = [
            ("pod", Attributes::resource("get", "", "pods", "shop", "a")),
            ("log", Attributes::resource("get", "", "pods/log", "shop", "b")),
            ("node", Attributes::resource("list", "", "nodes", "", "")),
            ("job", Attributes::resource("create", "batch", "jobs", "lab", "")),
            ("path", Attributes::path("get", "/healthz/ping")),
        ];
        for (conditions, expected) in [
            ("users: [ann], userGroups: [dev]", "pod log node job path"),
            ("users: [bob]", ""),
            ("userGroups: [ops]", ""),
            ("verbs: [list, create]", "node job"),
            ("namespaces: ['', lab]", "node job"),
            ("resources: [{group: batch}]", "job"),
            ("resources: [{resources: [pods, jobs]}]", "pod"),
            ("resources: [{resources: ['pods/*']}]", "pod log"),
            ("resources: [{resources: ['*/log']}]", "log"),
            ("resources: [{resources: ['*'], resourceNames: [b]}]", "log"),
            ("nonResourceURLs: ['/healthz*']", "path"),
            ("nonResourceURLs: [/healthz]", ""),
        ] {
            let policy = policy(&format!("rules: [{{level: Request, {conditions}}}]")).unwrap();
            let ann = UserInfo::new("ann", &["dev"]);
            let matched = actions
                .iter()
                .filter(|(_, action)| policy.evaluate(&ann, action).level == Level::Request);
            let names: Vec<&str> = matched.map(|(name, _)| *name).collect();
            assert_eq!(names.join(" "), expected, "{conditions}");
        }
    }

    #[test]
    fn first_rule_wins_and_extends_omitted_stages() {
        let text = "omitStages: [Panic]\nomitManagedFields: true\nrules:\n\
                    - {level: Metadata, omitStages: [RequestReceived], omitManagedFields: false}\n- level: Request";
        let expected = AuditConfig {
            level: Level::Metadata,
            omit_stages: vec![Stage::Panic, Stage::RequestReceived],
            omit_managed_fields: false,
        };
        assert_eq!(
            policy(text)
                .unwrap()
                .evaluate(&UserInfo::anonymous(), &Attributes::default()),
            expected
        );
    }

    #[test]
    fn reports_where_a_policy_is_invalid() {
        for (rule, expected) in [
            ("", "rules: at least one rule"),
            ("{}, {}", "rules[0].level: required; rules[1].level"),
            ("{level: All}", "rules[0]: unknown variant `All`"),
            ("{level: None, user: [a]}", "rules[0]: unknown field `user`"),
            ("{nonResourceURLs: ['/a*b']}", "rules[0].nonResourceURLs[0]"),
            ("{nonResourceURLs: [/a], namespaces: [a]}", "cannot be combined"),
            ("{resources: [{group: apps/v1}]}", "rules[0].resources[0].group"),
            ("{resources: [{resourceNames: [a]}]}", "requires resources"),
        ] {
            let error = policy(&format!("rules: [{rule}]")).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        assert!(Policy::parse("rules: [{level: None}]").is_err());
    }
}

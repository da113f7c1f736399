//! Matches requests to FlowSchemas and distinguishes their flows.

use serde::Deserialize;
use serde_json::Value;

/// The request attributes that FlowSchemas match.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    pub user: &'a str,
    pub groups: &'a [String],
    /// The authorization verb.
    pub verb: &'a str,
    /// The requested resource or path.
    pub target: Target<'a>,
}

/// The target of a request.
#[derive(Debug, Clone, Copy)]
pub enum Target<'a> {
    /// A resource request.
    Resource {
        /// The API group, empty for the core group.
        group: &'a str,
        /// The plural name.
        resource: &'a str,
        /// The subresource, empty for none.
        subresource: &'a str,
        /// Empty for cluster-scoped and all-namespaces requests.
        namespace: &'a str,
    },
    /// A non-resource path.
    Path(&'a str),
}

/// A FlowSchema's spec.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct FlowSchema {
    /// The matching schema with the lowest value wins; ties are broken by name.
    pub matching_precedence: i32,
    priority_level_configuration: ObjectReference,
    distinguisher_method: Option<Distinguisher>,
    rules: Vec<Rule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ObjectReference {
    namespace: String,
    name: String,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "type")]
enum Distinguisher {
    ByUser,
    ByNamespace,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    subjects: Vec<Subject>,
    resource_rules: Vec<PolicyRule>,
    non_resource_rules: Vec<PolicyRule>,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "kind", rename_all_fields = "camelCase")]
enum Subject {
    User { user: ObjectReference },
    Group { group: ObjectReference },
    ServiceAccount { service_account: ObjectReference },
}

/// A resource or non-resource rule: each leaves the other's fields empty.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PolicyRule {
    verbs: Vec<String>,
    api_groups: Vec<String>,
    resources: Vec<String>,
    cluster_scope: bool,
    /// Stored as null where there are none.
    namespaces: Option<Vec<String>>,
    #[serde(rename = "nonResourceURLs")]
    paths: Vec<String>,
}

impl FlowSchema {
    /// Parses a FlowSchema object. A malformed one matches nothing.
    pub fn from_object(object: &Value) -> Self {
        Self::deserialize(&object["spec"]).unwrap_or_default()
    }

    /// The name of its PriorityLevelConfiguration.
    pub fn level(&self) -> &str {
        &self.priority_level_configuration.name
    }

    /// Whether any rule matches both the request's user and its action.
    pub fn matches(&self, request: &Request<'_>) -> bool {
        self.rules.iter().any(|rule| {
            let mut policy_rules = rule.resource_rules.iter().chain(&rule.non_resource_rules);
            rule.subjects.iter().any(|subject| subject.matches(request))
                && policy_rules.any(|policy_rule| policy_rule.matches(request))
        })
    }

    /// Returns a request's flow distinguisher.
    pub fn flow<'a>(&self, request: &Request<'a>) -> &'a str {
        match (&self.distinguisher_method, request.target) {
            (None | Some(Distinguisher::ByUser), _) => request.user,
            (Some(Distinguisher::ByNamespace), Target::Resource { namespace, .. }) => namespace,
            (Some(Distinguisher::ByNamespace), Target::Path(_)) => "",
        }
    }
}

impl Subject {
    fn matches(&self, request: &Request<'_>) -> bool {
        match self {
            Self::User { user } => matches_pattern(&user.name, request.user),
            Self::Group { group } => group.name == "*" || request.groups.contains(&group.name),
            Self::ServiceAccount {
                service_account: expected,
            } => request
                .user
                .strip_prefix("system:serviceaccount:")
                .and_then(|account| account.split_once(':'))
                .is_some_and(|(namespace, name)| {
                    namespace == expected.namespace && matches_pattern(&expected.name, name)
                }),
        }
    }
}

impl PolicyRule {
    fn matches(&self, request: &Request<'_>) -> bool {
        let matches_any =
            |patterns: &[String], text: &str| patterns.iter().any(|pattern| matches_pattern(pattern, text));
        let matches_target = match request.target {
            Target::Path(path) => self.paths.iter().any(|pattern| is_under_path(path, pattern)),
            Target::Resource {
                group,
                resource,
                subresource,
                namespace,
            } => {
                let matches_resource = |pattern: &String| {
                    pattern == "*"
                        || pattern.split_once('/').unwrap_or((pattern, "")) == (resource, subresource)
                };
                let in_scope = if namespace.is_empty() {
                    self.cluster_scope
                } else {
                    matches_any(self.namespaces.as_deref().unwrap_or_default(), namespace)
                };
                in_scope
                    && matches_any(&self.api_groups, group)
                    && self.resources.iter().any(matches_resource)
            }
        };
        matches_target && matches_any(&self.verbs, request.verb)
    }
}

fn matches_pattern(pattern: &str, text: &str) -> bool {
    pattern == "*" || pattern == text
}

/// Whether a path equals the pattern or lies below it.
fn is_under_path(path: &str, pattern: &str) -> bool {
    let rest = path.strip_prefix(pattern.trim_end_matches(['*', '/']));
    path == pattern || rest.is_some_and(|rest| rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_a_rule_without_namespaces() {
        let rules = json!([{"resourceRules": [{"clusterScope": true, "namespaces": null}]}]);
        let schema = json!({"spec": {"priorityLevelConfiguration": {"name": "low"}, "rules": rules}});
        assert_eq!(FlowSchema::from_object(&schema).level(), "low");
    }

    #[test]
    fn request_matches_by_subject_and_target() {
        let schema = FlowSchema::from_object(
            &json!({"spec": {"distinguisherMethod": {"type": "ByNamespace"}, "rules": [{
                "subjects": [
                    {"kind": "User", "user": {"name": "ann"}},
                    {"kind": "Group", "group": {"name": "of-bob"}},
                    {"kind": "ServiceAccount", "serviceAccount": {"namespace": "web", "name": "*"}},
                ],
                "resourceRules": [
                    {"verbs": ["get"], "apiGroups": [""], "resources": ["pods", "jobs/status"], "namespaces": ["*"]},
                    {"verbs": ["*"], "apiGroups": ["apps"], "resources": ["*"], "clusterScope": true},
                ],
                "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/version", "/apis/*"]}],
            }]}}),
        );
        let target = |group, resource, subresource, namespace| Target::Resource {
            group,
            resource,
            subresource,
            namespace,
        };
        let pods = target("", "pods", "", "a");
        for (user, verb, target, flow) in [
            ("ann", "get", pods, Some("a")),
            ("bob", "get", pods, Some("a")),
            ("eve", "get", pods, None),
            ("system:serviceaccount:web:x", "get", pods, Some("a")),
            ("system:serviceaccount:webs:x", "get", pods, None),
            ("ann", "list", pods, None),
            ("ann", "get", target("", "pods", "", ""), None),
            ("ann", "get", target("", "pods", "log", "a"), None),
            ("ann", "get", target("", "jobs", "status", "b"), Some("b")),
            ("ann", "list", target("apps", "any", "", ""), Some("")),
            ("ann", "list", target("apps", "any", "", "a"), None),
            ("ann", "get", Target::Path("/version"), Some("")),
            ("ann", "get", Target::Path("/versions"), None),
            ("ann", "get", Target::Path("/apis/apps"), Some("")),
            ("ann", "get", Target::Path("/apis"), None),
        ] {
            let groups = &[format!("of-{user}")];
            let request = Request {
                user,
                groups,
                verb,
                target,
            };
            assert_eq!(
                schema.matches(&request).then(|| schema.flow(&request)),
                flow,
                "{request:?}"
            );
        }
    }
}

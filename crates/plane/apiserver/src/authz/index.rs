//! Indexes roles by name and bindings by subject, so that a decision reads only its user's bindings. No I/O.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use kube_http::user::{MASTERS, UserInfo};
use machinery::json::list;
use serde_json::Value;
use smol_str::SmolStr;

use super::rules::Rule;
use super::{Attributes, Decision, RoleRef};
use crate::impersonate::parse_service_account;

/// Namespace (empty for cluster-wide) and name.
type NamespacedName = (SmolStr, SmolStr);

/// A binding's subject. A ServiceAccount is represented by its full username.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    User(SmolStr),
    Group(SmolStr),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Group(name) => write!(f, "Group {name:?}"),
            Self::User(name) => match parse_service_account(name) {
                Some((namespace, name)) => write!(f, "ServiceAccount \"{name}/{namespace}\""),
                None => write!(f, "User {name:?}"),
            },
        }
    }
}

/// Called with a binding, the subject that matched the user, and the role's rules. Returns whether to continue.
type Visitor<'a> = &'a mut dyn FnMut(&Binding, &Subject, Option<&[Rule]>) -> bool;

#[derive(Debug)]
struct Binding {
    subjects: Vec<Subject>,
    role: RoleRef,
    /// The binding's description in a decision's reason.
    description: String,
}

/// All roles and bindings.
#[derive(Debug, Default)]
pub(super) struct RbacIndex {
    roles: BTreeMap<NamespacedName, Arc<Vec<Rule>>>,
    bindings: BTreeMap<NamespacedName, Arc<Binding>>,
    /// Binding names, keyed by the binding's namespace and one of its subjects.
    by_subject: BTreeMap<(SmolStr, Subject), Vec<SmolStr>>,
}

impl RbacIndex {
    pub(super) fn put_role(&mut self, namespace: &str, name: &str, role: &Value) {
        let name = (SmolStr::new(namespace), SmolStr::new(name));
        self.roles.insert(name, Arc::new(Rule::from_role(role)));
    }

    pub(super) fn remove_role(&mut self, namespace: &str, name: &str) {
        self.roles.remove(&(SmolStr::new(namespace), SmolStr::new(name)));
    }

    pub(super) fn put_binding(&mut self, namespace: &str, name: &str, object: &Value) {
        self.remove_binding(namespace, name);
        let namespace = SmolStr::new(namespace);
        let name = SmolStr::new(name);
        let binding = parse_binding(&namespace, &name, object);
        for subject in &binding.subjects {
            let names = self
                .by_subject
                .entry((namespace.clone(), subject.clone()))
                .or_default();
            if !names.contains(&name) {
                names.push(name.clone());
            }
        }
        self.bindings.insert((namespace, name), Arc::new(binding));
    }

    pub(super) fn remove_binding(&mut self, namespace: &str, name: &str) {
        let key = (SmolStr::new(namespace), SmolStr::new(name));
        let Some(binding) = self.bindings.remove(&key) else {
            return;
        };
        let (namespace, name) = key;
        for subject in &binding.subjects {
            let subject_key = (namespace.clone(), subject.clone());
            if let Some(names) = self.by_subject.get_mut(&subject_key) {
                names.retain(|other| *other != name);
                if names.is_empty() {
                    self.by_subject.remove(&subject_key);
                }
            }
        }
    }

    /// Removes all cluster-wide or all namespaced roles.
    pub(super) fn clear_roles(&mut self, scope: Scope) {
        self.roles.retain(|(namespace, _), _| !scope.contains(namespace));
    }

    /// Removes all cluster-wide or all namespaced bindings.
    pub(super) fn clear_bindings(&mut self, scope: Scope) {
        self.bindings
            .retain(|(namespace, _), _| !scope.contains(namespace));
        self.by_subject
            .retain(|(namespace, _), _| !scope.contains(namespace));
    }

    pub(super) fn authorize(&self, user: &UserInfo, attributes: &Attributes) -> Decision {
        if user.is_in_group(MASTERS) {
            return Decision::allowed("");
        }
        let mut missing_roles = Vec::new();
        let mut allow_reason = None;
        self.visit_bindings(user, attributes.namespace(), &mut |binding, subject, rules| {
            let Some(rules) = rules else {
                missing_roles.push(not_found_message(&binding.role));
                return true;
            };
            if rules.iter().any(|rule| rule.allows(attributes)) {
                allow_reason = Some(format!("RBAC: allowed by {} to {subject}", binding.description));
            }
            allow_reason.is_none()
        });
        match allow_reason {
            Some(reason) => Decision::allowed(reason),
            None => Decision {
                reason: match missing_roles.as_slice() {
                    [] => String::new(),
                    [problem] => format!("RBAC: {problem}"),
                    many => format!("RBAC: [{}]", many.join(", ")),
                },
                ..Decision::no_opinion()
            },
        }
    }

    pub(super) fn rules(&self, user: &UserInfo, namespace: &str) -> Vec<Rule> {
        let mut all = Vec::new();
        if user.is_in_group(MASTERS) {
            all = Rule::everything();
        }
        self.visit_bindings(user, namespace, &mut |_, _, rules| {
            for rule in rules.into_iter().flatten() {
                if !all.contains(rule) {
                    all.push(rule.clone());
                }
            }
            true
        });
        all
    }

    pub(super) fn role(&self, role: &RoleRef, namespace: &str) -> Option<Arc<Vec<Rule>>> {
        let namespace = if role.kind == "ClusterRole" { "" } else { namespace };
        self.roles
            .get(&(SmolStr::new(namespace), SmolStr::new(&role.name)))
            .cloned()
    }

    /// Visits a user's bindings, cluster-wide ones first, until `visitor` stops the search.
    fn visit_bindings(&self, user: &UserInfo, namespace: &str, visitor: Visitor<'_>) {
        let scopes: &[&str] = if namespace.is_empty() {
            &[""]
        } else {
            &["", namespace]
        };
        for scope in scopes {
            let scope = SmolStr::new(scope);
            let subjects = std::iter::once(Subject::User(SmolStr::new(&user.name))).chain(
                user.groups
                    .iter()
                    .map(|group| Subject::Group(SmolStr::new(group))),
            );
            for subject in subjects {
                let Some(((_, subject), names)) = self.by_subject.get_key_value(&(scope.clone(), subject))
                else {
                    continue;
                };
                for name in names {
                    let Some(binding) = self.bindings.get(&(scope.clone(), name.clone())) else {
                        continue;
                    };
                    let rules = self.role(&binding.role, &scope);
                    if !visitor(binding, subject, rules.as_deref().map(Vec::as_slice)) {
                        return;
                    }
                }
            }
        }
    }
}

/// Selects the cluster-wide or the namespaced part of an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Cluster,
    Namespaced,
}

impl Scope {
    fn contains(self, namespace: &str) -> bool {
        match self {
            Self::Cluster => namespace.is_empty(),
            Self::Namespaced => !namespace.is_empty(),
        }
    }
}

fn not_found_message(role: &RoleRef) -> String {
    let singular = if role.kind == "ClusterRole" {
        "clusterrole"
    } else {
        "role"
    };
    format!("{singular}.rbac.authorization.k8s.io {:?} not found", role.name)
}

fn parse_binding(namespace: &str, name: &str, object: &Value) -> Binding {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let role = RoleRef {
        kind: text(&object["roleRef"]["kind"]),
        name: text(&object["roleRef"]["name"]),
    };
    let subjects = list(&object["subjects"]);
    let subjects = subjects
        .iter()
        .filter_map(|subject| {
            let name = subject["name"].as_str()?;
            match subject["kind"].as_str()? {
                "User" => Some(Subject::User(SmolStr::new(name))),
                "Group" => Some(Subject::Group(SmolStr::new(name))),
                "ServiceAccount" => {
                    let explicit = subject["namespace"]
                        .as_str()
                        .filter(|explicit| !explicit.is_empty());
                    let account_namespace = explicit.unwrap_or(namespace);
                    let user = smol_str::format_smolstr!("system:serviceaccount:{account_namespace}:{name}");
                    (!account_namespace.is_empty()).then_some(Subject::User(user))
                }
                _ => None,
            }
        })
        .collect();
    let description = if namespace.is_empty() {
        format!("ClusterRoleBinding {name:?} of {} {:?}", role.kind, role.name)
    } else {
        let qualified_name = format!("{name}/{namespace}");
        format!("RoleBinding {qualified_name:?} of {} {:?}", role.kind, role.name)
    };
    Binding {
        subjects,
        role,
        description,
    }
}

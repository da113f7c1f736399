//! Decides whether a ServiceAccount could have created an object, from the RBAC objects that a directory delivers. No API
//! server sees a definition, so nothing else would refuse it.

use std::collections::BTreeMap;

use fleet_api::roots::FLUX_SYSTEM;
use fleet_api::sources::FluxFlags;
use machinery::json::{items, strings, text};
use machinery::meta;
use machinery::selector::LabelSelector;
use serde_json::Value;

use super::group;
use super::installation::CONTROLLERS;
use crate::{Finding, Id, Object};

pub(super) const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// Returns the ServiceAccount that applies a definition. Those of Flux's controllers stand for the agent.
pub(super) fn account(definition: &Value, flags: &FluxFlags) -> Option<Id> {
    let own = definition["spec"]["serviceAccountName"]
        .as_str()
        .filter(|it| !it.is_empty());
    let (namespace, name) = (
        meta::namespace(definition),
        own.or(flags.default_service_account.as_deref())?,
    );
    (namespace != FLUX_SYSTEM || !CONTROLLERS.contains(&name)).then(|| Id::new(namespace, name))
}

#[derive(Default)]
pub(super) struct Permissions {
    /// A ClusterRole has no namespace.
    roles: BTreeMap<Id, Object>,
    /// By the namespace that they apply to, which is empty for all.
    bindings: BTreeMap<String, Vec<Object>>,
    /// Those whose own ServiceAccount is not known to be allowed to create them.
    unproven: Vec<(Object, Id)>,
}

fn scope_of(object: &Value) -> &str {
    if meta::kind(object).starts_with("Cluster") {
        ""
    } else {
        meta::namespace(object)
    }
}

fn is_subject(binding: &Value, account: &Id) -> bool {
    items(&binding["subjects"]).any(|it| match (text(&it["kind"]), text(&it["name"])) {
        ("ServiceAccount", _) => Id::referenced(it, binding) == *account,
        ("User", name) => name == format!("system:serviceaccount:{}:{}", account.namespace, account.name),
        ("Group", "system:authenticated" | "system:serviceaccounts") => true,
        ("Group", name) => name.strip_prefix("system:serviceaccounts:") == Some(&account.namespace),
        _ => false,
    })
}

/// An API group, a resource and a verb.
type Access<'a> = [&'a str; 3];

fn has_rule(role: &Value, access: Access<'_>) -> bool {
    items(&role["rules"])
        .filter(|it| items(&it["resourceNames"]).next().is_none())
        .any(|rule| {
            ["apiGroups", "resources", "verbs"]
                .iter()
                .zip(access)
                .all(|(field, wanted)| strings(&rule[field]).any(|it| it == "*" || it == wanted))
        })
}

impl Permissions {
    /// Adds a role or binding. One from a ServiceAccount counts only where that may do anything, so it cannot escalate.
    pub(super) fn add(&mut self, object: Object, creator: Option<&Id>) {
        let scope = scope_of(&object);
        if let Some(creator) = creator.filter(|it| !self.allows(it, scope, ["*"; 3])) {
            self.unproven.push((object, creator.clone()));
        } else if meta::kind(&object).ends_with("Binding") {
            if scope.is_empty() == (meta::kind(&object) == "ClusterRoleBinding") {
                self.bindings.entry(scope.to_owned()).or_default().push(object);
            }
        } else {
            self.roles.insert(Id::new(scope, meta::name(&object)), object);
        }
    }

    /// Adds again what did not count. Returns whether any does now.
    pub(super) fn retry(&mut self) -> bool {
        let count = self.unproven.len();
        for (object, creator) in std::mem::take(&mut self.unproven) {
            self.add(object, Some(&creator));
        }
        self.unproven.len() < count
    }

    fn grants(&self, binding: &Value, access: Access<'_>) -> bool {
        let (kind, name) = (
            text(&binding["roleRef"]["kind"]),
            text(&binding["roleRef"]["name"]),
        );
        match (kind, name) {
            ("ClusterRole", "cluster-admin") => true,
            // Flux aggregates its kinds into these.
            ("ClusterRole", "admin" | "edit") => access[0].is_empty() || access[0].ends_with(".fluxcd.io"),
            _ => self
                .roles
                .get(&Id::new(
                    if kind == "Role" { scope_of(binding) } else { "" },
                    name,
                ))
                .is_some_and(|role| {
                    let mut selectors = items(&role["aggregationRule"]["clusterRoleSelectors"])
                        .flat_map(LabelSelector::from_value);
                    let parts = || {
                        self.roles
                            .values()
                            .filter(|it| scope_of(it).is_empty() && has_rule(it, access))
                    };
                    has_rule(role, access)
                        || selectors
                            .any(|selector| parts().any(|it| selector.matches(|key| meta::label(it, key))))
                }),
        }
    }

    fn allows(&self, account: &Id, namespace: &str, access: Access<'_>) -> bool {
        let mut bindings = [namespace, ""]
            .into_iter()
            .filter_map(|it| self.bindings.get(it))
            .flatten();
        bindings.any(|it| is_subject(it, account) && self.grants(it, access))
    }

    /// Returns whether a ServiceAccount is a tenant's: it may not read the Secrets in which Flux has its credentials and keys.
    pub(super) fn is_tenant(&self, account: &Id) -> bool {
        !self.allows(account, FLUX_SYSTEM, ["", "secrets", "get"])
    }

    /// Without a ServiceAccount, Flux may do anything.
    pub(super) fn may_create(&self, account: Option<&Id>, object: &Value) -> bool {
        account.is_none_or(|account| {
            let kind = meta::kind(object).to_lowercase();
            let resource = kind
                .strip_suffix('y')
                .map_or_else(|| format!("{kind}s"), |it| format!("{it}ies"));
            ["create", "patch"]
                .iter()
                .all(|verb| self.allows(account, meta::namespace(object), [group(object), &resource, verb]))
        })
    }

    pub(super) fn check(&self, account: Option<&Id>, object: &Value) -> Result<(), Finding> {
        account
            .filter(|_| !self.may_create(account, object))
            .map_or(Ok(()), |it| {
                Err(format!("no binding in the repository lets ServiceAccount {it} create it").into())
            })
    }
}

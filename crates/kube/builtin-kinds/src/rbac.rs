//! Validates RBAC roles and bindings. Escalation checks belong to the authorizer.

use serde_json::Value;

use crate::formats::{dns_subdomain, path_segment};
use crate::{Field, Strategy, field_mut, items_mut, set_field};

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// The strategy of Roles and ClusterRoles.
pub(crate) static ROLE: Strategy = Strategy {
    name: path_segment,
    validate: Some(validate_role),
    create_on_update: true,
    ..Strategy::PLAIN
};

/// The strategy of RoleBindings and ClusterRoleBindings.
pub(crate) static BINDING: Strategy = Strategy {
    name: path_segment,
    default: Some(default_binding),
    validate: Some(validate_binding),
    validate_update: Some(|binding| {
        let role = binding.at("roleRef");
        role.must(!role.changed(), "cannot change roleRef");
    }),
    create_on_update: true,
    ..Strategy::PLAIN
};

fn is_cluster_scoped(field: Field) -> bool {
    field.root().text_at("kind").starts_with("Cluster")
}

fn validate_role(role: Field) {
    role.at("rules").each(validate_policy_rule);
    let Some(aggregation) = role.get("aggregationRule") else {
        return;
    };
    let selectors = aggregation.at("clusterRoleSelectors");
    selectors.required_as("at least one clusterRoleSelector required if aggregationRule is non-nil");
    for selector in selectors.items() {
        let is_valid = selector.passes(|selector| {
            selector.validate_label_selector();
        });
        selector.must(is_valid, "invalid label selector.");
    }
}

fn validate_policy_rule(rule: Field) {
    rule.at("verbs")
        .required_as("verbs must contain at least one value");
    if let Some(urls) = rule.get("nonResourceURLs") {
        urls.must(
            is_cluster_scoped(rule),
            "namespaced rules cannot apply to non-resource URLs",
        )
        .must(
            rule.count_set_fields(&["apiGroups", "resources", "resourceNames"]) == 0,
            "rules cannot apply to both regular resources and non-resource URLs",
        );
    } else {
        rule.at("apiGroups")
            .required_as("resource rules must supply at least one api group");
        rule.at("resources")
            .required_as("resource rules must supply at least one resource");
    }
}

fn default_binding(binding: &mut Value) {
    fn default_group(reference: &mut Value) {
        if reference["apiGroup"].is_null() || reference["apiGroup"] == "" {
            set_field(reference, "apiGroup", RBAC_GROUP);
        }
    }
    field_mut(binding, "roleRef").into_iter().for_each(default_group);
    items_mut(binding, &["subjects"])
        .filter(|subject| subject["kind"] == "User" || subject["kind"] == "Group")
        .for_each(default_group);
}

fn validate_binding(binding: Field) {
    let kinds: &[&str] = if is_cluster_scoped(binding) {
        &["ClusterRole"]
    } else {
        &["Role", "ClusterRole"]
    };
    binding.at("roleRef.apiGroup").one_of(&[RBAC_GROUP]);
    binding.at("roleRef.kind").or_empty().one_of(kinds);
    binding.at("roleRef.name").required().is(path_segment);
    binding.at("subjects").each(validate_subject);
}

fn validate_subject(subject: Field) {
    let name = subject.at("name").required();
    let kind = subject
        .at("kind")
        .or_empty()
        .one_of(&["ServiceAccount", "User", "Group"]);
    if kind.text() == "ServiceAccount" {
        name.is(dns_subdomain);
        subject.at("apiGroup").one_of(&[""]);
        // A RoleBinding's ServiceAccount subjects default to its own namespace.
        if is_cluster_scoped(subject) {
            subject.at("namespace").required();
        }
    } else if matches!(kind.text(), "User" | "Group") {
        subject.at("apiGroup").one_of(&[RBAC_GROUP]);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::rejections;

    #[test]
    fn only_cluster_roles_grant_urls() {
        for (kind, rejected) in [("ClusterRole", ""), ("Role", "Invalid rules[0].nonResourceURLs")] {
            let role = json!({"kind": kind, "rules": [{"nonResourceURLs": ["/x"], "verbs": ["get"]}]});
            assert_eq!(rejections(validate_role, &role, None), rejected);
        }
    }

    #[test]
    fn a_cluster_binding_has_no_implicit_namespace() {
        for (kind, rejected) in [
            ("RoleBinding", ""),
            (
                "ClusterRoleBinding",
                "NotSupported roleRef.kind, Required subjects[0].namespace",
            ),
        ] {
            let mut binding = json!({"kind": kind, "roleRef": {"kind": "Role", "name": "a"},
                "subjects": [{"kind": "ServiceAccount", "name": "a"}, {"kind": "User", "name": "A"}]});
            default_binding(&mut binding);
            assert_eq!(rejections(validate_binding, &binding, None), rejected);
        }
    }
}

use std::sync::Arc;

use serde_json::{Value, json};

use super::fake::FakeSource;
use super::*;

fn role(kind: &str, namespace: &str, name: &str, rules: Value) -> (String, Value) {
    let object = json!({"kind": kind, "metadata": {"namespace": namespace, "name": name}, "rules": rules});
    (
        format!("rbac.authorization.k8s.io/{}s", kind.to_lowercase()),
        object,
    )
}

fn binding(
    kind: &str,
    namespace: &str,
    name: &str,
    (role_kind, role_name): (&str, &str),
    subjects: Value,
) -> (String, Value) {
    let object = json!({
        "kind": kind, "metadata": {"namespace": namespace, "name": name},
        "roleRef": {"kind": role_kind, "name": role_name}, "subjects": subjects,
    });
    (
        format!("rbac.authorization.k8s.io/{}s", kind.to_lowercase()),
        object,
    )
}

fn fixture() -> (FakeSource, Rbac) {
    let source = FakeSource::default();
    for (resource, object) in [
        role(
            "ClusterRole",
            "",
            "reader",
            json!([{"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods", "pods/log"]}]),
        ),
        role(
            "ClusterRole",
            "",
            "scaler",
            json!([{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*/scale"]},
                   {"verbs": ["get"], "nonResourceURLs": ["/healthz", "/healthz/*"]}]),
        ),
        role(
            "Role",
            "shop",
            "one-secret",
            json!([{"verbs": ["get", "create"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["key"]}]),
        ),
        role(
            "Role",
            "shop",
            "granter",
            json!([{"verbs": ["*"], "apiGroups": ["rbac.authorization.k8s.io"], "resources": ["roles", "rolebindings"]}]),
        ),
        binding(
            "RoleBinding",
            "shop",
            "reads",
            ("ClusterRole", "reader"),
            json!([{"kind": "User", "name": "ann"}, {"kind": "ServiceAccount", "name": "robot"}]),
        ),
        binding(
            "ClusterRoleBinding",
            "",
            "scales",
            ("ClusterRole", "scaler"),
            json!([{"kind": "Group", "name": "ops"}]),
        ),
        binding(
            "RoleBinding",
            "shop",
            "key",
            ("Role", "one-secret"),
            json!([{"kind": "User", "name": "ann"}]),
        ),
        binding(
            "RoleBinding",
            "shop",
            "grants",
            ("Role", "granter"),
            json!([{"kind": "User", "name": "ann"}]),
        ),
        binding(
            "RoleBinding",
            "shop",
            "dangling",
            ("Role", "gone"),
            json!([{"kind": "User", "name": "bob"}]),
        ),
    ] {
        source.put(&resource, &object);
    }
    let rbac = Rbac::new(Arc::new(source.clone()));
    (source, rbac)
}

fn ann() -> UserInfo {
    UserInfo::new("ann", &[])
}

async fn is_allowed(rbac: &Rbac, user: &UserInfo, attributes: &Attributes) -> bool {
    rbac.authorize(user, attributes).await.unwrap().is_allowed()
}

#[tokio::test]
async fn decides_by_rules_and_bindings() {
    let (_, rbac) = fixture();
    let ops = UserInfo::new("olga", &["ops"]);
    let robot = UserInfo::service_account("shop", "robot");
    let admin = UserInfo::new("root", &["system:masters"]);
    let action = Attributes::resource;
    for (user, attributes, allowed) in [
        (&ann(), action("get", "", "pods", "shop", "web"), true),
        (&ann(), action("get", "", "pods/log", "shop", "web"), true),
        (&ann(), action("get", "", "pods/exec", "shop", "web"), false),
        (&ann(), action("delete", "", "pods", "shop", "web"), false),
        (&ann(), action("get", "", "pods", "other", "web"), false),
        (&ann(), action("list", "", "pods", "", ""), false),
        (&ann(), action("get", "apps", "pods", "shop", "web"), false),
        (&robot, action("list", "", "pods", "shop", ""), true),
        (&ann(), action("get", "", "secrets", "shop", "key"), true),
        (&ann(), action("get", "", "secrets", "shop", "other"), false),
        (&ann(), action("create", "", "secrets", "shop", ""), false),
        (
            &ops,
            action("patch", "apps", "deployments/scale", "any", "web"),
            true,
        ),
        (&ops, action("patch", "apps", "deployments", "any", "web"), false),
        (&ops, Attributes::path("get", "/healthz"), true),
        (&ops, Attributes::path("get", "/healthz/ping"), true),
        (&ops, Attributes::path("get", "/healthzz"), false),
        (&ops, Attributes::path("post", "/healthz"), false),
        (&admin, action("delete", "x", "anything/at-all", "y", "z"), true),
        (&UserInfo::anonymous(), Attributes::path("get", "/healthz"), false),
    ] {
        assert_eq!(
            is_allowed(&rbac, user, &attributes).await,
            allowed,
            "{} {attributes:?}",
            user.name
        );
    }
}

#[tokio::test]
async fn sees_changes_immediately_and_survives_compaction() {
    let (source, rbac) = fixture();
    let list = Attributes::resource("list", "", "pods", "shop", "");
    let bob = UserInfo::new("bob", &[]);
    assert!(!is_allowed(&rbac, &bob, &list).await);
    let (resource, object) = role(
        "Role",
        "shop",
        "gone",
        json!([{"verbs": ["list"], "apiGroups": [""], "resources": ["*"]}]),
    );
    source.put(&resource, &object);
    assert!(is_allowed(&rbac, &bob, &list).await);
    source.remove(&resource, "shop", "gone");
    assert!(!is_allowed(&rbac, &bob, &list).await);
    source.put(&resource, &object);
    source.remove("rbac.authorization.k8s.io/rolebindings", "shop", "reads");
    source.compact();
    assert!(is_allowed(&rbac, &bob, &list).await);
    assert!(
        !is_allowed(
            &rbac,
            &ann(),
            &Attributes::resource("get", "", "pods", "shop", "web")
        )
        .await
    );
}

#[tokio::test]
async fn forbidden_message_matches_kubernetes() {
    let (_, rbac) = fixture();
    let message = async |attributes: Attributes| {
        require(&rbac, &UserInfo::new("x", &[]), &attributes)
            .await
            .unwrap_err()
            .message
    };
    assert_eq!(
        message(Attributes::resource("list", "", "pods", "y", "")).await,
        r#"pods is forbidden: User "x" cannot list resource "pods" in API group "" in the namespace "y""#
    );
    assert_eq!(
        message(Attributes::resource(
            "get",
            "apps",
            "deployments/scale",
            "",
            "web"
        ))
        .await,
        r#"deployments.apps "web" is forbidden: User "x" cannot get resource "deployments/scale" in API group "apps" at the cluster scope"#
    );
    assert_eq!(
        message(Attributes::path("get", "/metrics")).await,
        r#"forbidden: User "x" cannot get path "/metrics""#
    );
    let bob = UserInfo::new("bob", &[]);
    let error = require(&rbac, &bob, &Attributes::resource("get", "", "pods", "shop", "a"))
        .await
        .unwrap_err();
    assert_eq!(error.code, 403);
    assert!(
        error
            .message
            .ends_with(r#": RBAC: role.rbac.authorization.k8s.io "gone" not found"#),
        "{}",
        error.message
    );
}

#[tokio::test]
async fn prevents_privilege_escalation() {
    let (_, rbac) = fixture();
    let check = async |kind: &str, rules: Value, expected: &str| {
        let (_, object) = role(kind, "shop", "new", rules);
        let plural = format!("{}s", kind.to_lowercase());
        let actual = match check_role(&rbac, &ann(), &plural, "", None, &object).await {
            Ok(()) => "ok".to_owned(),
            Err(error) => error.message,
        };
        assert_eq!(actual, expected);
    };
    // "granter" has `*` on roles, which includes the verb escalate: use a user without it.
    check(
        "Role",
        json!([{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}]),
        "ok",
    )
    .await;
    let (source, rbac) = fixture();
    source.remove("rbac.authorization.k8s.io/rolebindings", "shop", "grants");
    let check = async |old: Option<Value>, rules: Value, expected: &str| {
        let (_, object) = role("Role", "shop", "new", rules);
        let old = old.map(|rules| role("Role", "shop", "new", rules).1);
        let actual = match check_role(&rbac, &ann(), "roles", "", old.as_ref(), &object).await {
            Ok(()) => "ok".to_owned(),
            Err(error) => format!("{} {}", error.code, error.message),
        };
        assert_eq!(actual, expected);
    };
    let pods = |verbs: Value| json!([{"verbs": verbs, "apiGroups": [""], "resources": ["pods"]}]);
    check(None, pods(json!(["get", "list"])), "ok").await;
    let prefix = r#"403 roles.rbac.authorization.k8s.io "new" is forbidden: user "ann" (groups=["system:authenticated"]) is attempting to grant RBAC permissions not currently held:"#;
    let message =
        format!("{prefix}\n{{APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"delete\" \"patch\"]}}");
    check(None, pods(json!(["get", "delete", "patch"])), &message).await;
    check(Some(pods(json!(["delete"]))), pods(json!(["delete"])), "ok").await;
    let message = format!("{prefix}\n{{APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"*\"]}}");
    check(None, pods(json!(["*"])), &message).await;
    let secret = |names: Value| json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": names}]);
    check(None, secret(json!(["key"])), "ok").await;
    let message = format!(
        "{prefix}\n{{APIGroups:[\"\"], Resources:[\"secrets\"], ResourceNames:[\"other\"], Verbs:[\"get\"]}}"
    );
    check(None, secret(json!(["key", "other"])), &message).await;
    let message = format!("{prefix}\n{{APIGroups:[\"\"], Resources:[\"secrets\"], Verbs:[\"get\"]}}");
    check(None, secret(json!([])), &message).await;
}

#[tokio::test]
async fn binding_needs_the_roles_permissions_or_bind() {
    let (source, rbac) = fixture();
    source.remove("rbac.authorization.k8s.io/rolebindings", "shop", "grants");
    let check = async |name: &str, role: (&str, &str), code: u16| {
        let (_, object) = binding("RoleBinding", "shop", "new", role, json!([]));
        let actual = check_binding(&rbac, &ann(), "rolebindings", None, &object).await;
        assert_eq!(actual.err().map_or(200, |error| error.code), code, "{name}");
    };
    check(
        "the user has the permissions through another binding",
        ("ClusterRole", "reader"),
        200,
    )
    .await;
    check("the user has the permissions", ("Role", "one-secret"), 200).await;
    check("the user lacks the permissions", ("ClusterRole", "scaler"), 403).await;
    check("the role does not exist", ("Role", "nothing"), 404).await;
    let (resource, object) = role(
        "ClusterRole",
        "",
        "binder",
        json!([{"verbs": ["bind"], "apiGroups": ["rbac.authorization.k8s.io"], "resources": ["clusterroles"], "resourceNames": ["scaler"]}]),
    );
    source.put(&resource, &object);
    let (resource, object) = binding(
        "RoleBinding",
        "shop",
        "binds",
        ("ClusterRole", "binder"),
        json!([{"kind": "User", "name": "ann"}]),
    );
    source.put(&resource, &object);
    check("`bind` covers the named role", ("ClusterRole", "scaler"), 200).await;
    check("`bind` covers no other role", ("Role", "granter"), 403).await;
}

#[tokio::test]
async fn aggregation_rules_are_for_administrators() {
    let (_, rbac) = fixture();
    let (_, mut object) = role("ClusterRole", "", "new", json!([]));
    object["aggregationRule"] = json!({"clusterRoleSelectors": []});
    let error = check_role(&rbac, &ann(), "clusterroles", "", None, &object)
        .await
        .unwrap_err();
    assert!(
        error.message.contains("must have cluster-admin privileges"),
        "{}",
        error.message
    );
}

#[test]
fn a_malformed_rule_grants_nothing() {
    for rules in [
        json!("everything"),
        json!([{"verbs": "*"}]),
        json!([7]),
        json!([{"verbs": ["*"], "apiGroups": null, "resources": ["*"]}]),
    ] {
        let role = json!({ "rules": rules });
        let allowed = Rule::from_role(&role)
            .iter()
            .any(|rule| rule.allows(&Attributes::resource("get", "", "pods", "", "")));
        assert!(!allowed, "{rules}");
    }
}

#[tokio::test]
async fn prevents_escalation_through_aggregation_labels() {
    let (_, old) = role("ClusterRole", "", "strong", json!(Rule::everything()));
    for (field, passes) in [("labels", false), ("finalizers", true)] {
        let mut new = old.clone();
        new["metadata"][field] = json!("changed");
        let verdict = check_role(&fixture().1, &ann(), "clusterroles", "", Some(&old), &new).await;
        assert_eq!(verdict.is_ok(), passes, "{field}");
    }
}

#[tokio::test]
async fn does_not_expand_a_billion_permissions() {
    let many = vec!["a"; 1_000];
    let rules = json!([{"verbs": many, "apiGroups": many, "resources": many}]);
    let (_, new) = role("ClusterRole", "", "wide", rules);
    let verdict = check_role(&fixture().1, &ann(), "clusterroles", "", None, &new).await;
    assert!(verdict.unwrap_err().message.contains("too many permissions"));
}

//! Tokens of service accounts, bootstrap tokens, the front proxy, impersonation, and handing permissions on.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use e2e::wait_for;
use serde_json::{Value, json};

use super::Answers;
use super::server::{Call, Server, scrubbed};

/// Of the Secret in `objects.yaml`.
pub(crate) const BOOTSTRAP_TOKEN: &str = "abcdef.0123456789abcdef";

pub(crate) fn bound_tokens(server: &Server) -> Answers {
    let references = json!([
        null, {"kind": "Pod", "name": "mine"}, {"kind": "Pod", "name": "homeless"}, {"kind": "Node", "name": "mine"},
        {"apiVersion": "v1", "kind": "Secret", "name": "leash"}, {"kind": "Pod", "name": "other"}, {"kind": "Pod"},
        {"kind": "Pod", "name": "none"}, {"kind": "Pod", "name": "mine", "uid": "1"}, {"apiVersion": "v1", "kind": "Job"},
    ]);
    let mut answers = Answers::new();
    for reference in references.as_array().unwrap() {
        let request = json!({"spec": {"boundObjectRef": reference}});
        let mut answer = server.send(Call::new(
            "POST",
            "/api/v1/namespaces/shop/serviceaccounts/robot/token",
            request,
        ));
        if let Some(token) = answer["status"]["token"].as_str() {
            let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap()).unwrap();
            let claims: Value = serde_json::from_slice(&payload).unwrap();
            let review = json!({"spec": {"token": token, "audiences": ["vault"]}});
            let review = server.send(Call::new(
                "POST",
                "/apis/authentication.k8s.io/v1/tokenreviews",
                review,
            ));
            answer = json!([
                answer["spec"],
                claims.as_object().unwrap().keys().collect::<Vec<_>>(),
                claims["kubernetes.io"],
                server.owner_of(token),
                review["status"],
            ]);
        }
        answers.push((format!("token bound to {reference}"), scrubbed(answer)));
    }
    answers
}

pub(crate) fn other_credentials(server: &Server) -> Answers {
    let proxy = Call {
        certificate: Some(server.front_proxy),
        ..Call::who_am_i()
    };
    let joiner = || Call::who_am_i().bearer(BOOTSTRAP_TOKEN);
    assert_eq!(server.who(joiner())["username"], "system:bootstrap:abcdef");
    [
        joiner(),
        joiner().with("X-Remote-User: root"),
        joiner().with("Impersonate-User: root"),
        joiner().with("Impersonate-User: system:serviceaccount:shop:robot"),
        Call::who_am_i().bearer("abcdef.0000000000000000"),
        proxy
            .clone()
            .with("X-Remote-User: ann\nX-Remote-Group: a\nX-Remote-Group: b\nX-Remote-Extra-A%2fB: c"),
        proxy
            .clone()
            .with("X-Remote-User: ann\nX-Remote-Group: system:unauthenticated"),
        proxy,
        Call::who_am_i().with(
            "Impersonate-User: ann\nImpersonate-Uid: 1\nImpersonate-Group: a\nImpersonate-Extra-A%2fB: c",
        ),
        Call::who_am_i().with("Impersonate-User: system:serviceaccount:shop:robot"),
        Call::who_am_i().with("Impersonate-User: system:serviceaccount:shop:robot\nImpersonate-Group: a"),
        Call::who_am_i().with("Impersonate-User: system:serviceaccount:No_Name:robot"),
        Call::who_am_i().with("Impersonate-User: system:anonymous"),
    ]
    .map(|call| (call.headers.join(", "), server.who(call)))
    .into()
}

/// The robot may write roles and bindings, and get pods.
pub(crate) fn escalation(server: &Server) -> Answers {
    let role =
        |verbs: &[&str]| json!({"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": verbs}]});
    let binding = |role: &str| json!({"roleRef": {"kind": "ClusterRole", "name": role}});
    let aggregating = json!({"aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"a": "b"}}]}});
    [
        ("POST", "namespaces/shop/roles", role(&["get"])),
        ("POST", "namespaces/shop/roles", role(&["list", "get", "delete"])),
        ("POST", "clusterroles", aggregating),
        ("POST", "clusterrolebindings", binding("granter")),
        ("POST", "clusterrolebindings", binding("cluster-admin")),
        ("POST", "namespaces/shop/rolebindings", binding("system:kube-dns")),
        ("POST", "namespaces/shop/rolebindings", binding("none")),
        (
            "PATCH",
            "clusterroles/cluster-admin",
            json!({"metadata": {"labels": {"a": "b"}}}),
        ),
        (
            "PATCH",
            "clusterroles/cluster-admin",
            json!({"metadata": {"finalizers": ["a.io/b"]}}),
        ),
    ]
    .map(|(method, path, mut body)| {
        if method == "POST" {
            body["metadata"] = json!({"name": "new"});
        }
        let what = format!("{method} {path} {body}");
        let call = Call::new(
            method,
            &format!("/apis/rbac.authorization.k8s.io/v1/{path}?dryRun=All"),
            body,
        );
        let answer = server.send(call.with("Impersonate-User: system:serviceaccount:shop:robot"));
        (what, json!([answer["kind"], answer["code"], answer["message"]]))
    })
    .into()
}

/// Of ours alone: there it takes a controller manager to fill the Secret.
pub(crate) fn a_secrets_token_is_tracked_and_can_be_suspended(server: &Server) {
    let field = |pointer: &str| {
        wait_for(pointer, Duration::from_secs(30), || {
            let secret = server.send(Call::get("/api/v1/namespaces/shop/secrets/lasting"));
            secret
                .pointer(pointer)
                .and_then(Value::as_str)
                .map(str::to_owned)
                .ok_or_else(String::new)
        })
    };
    let token = String::from_utf8(STANDARD.decode(field("/data/token")).unwrap()).unwrap();
    assert_eq!(
        server.owner_of(&token)["username"],
        "system:serviceaccount:shop:robot"
    );
    let used = field("/metadata/labels/kubernetes.io~1legacy-token-last-used");
    let tracking = server
        .kubectl
        .json("-n kube-system configmap kube-apiserver-legacy-service-account-token-tracking");
    assert!(tracking.unwrap()["data"]["since"].as_str().unwrap() <= used.as_str());
    server.kubectl.run(&format!(
        "-n shop label secret lasting kubernetes.io/legacy-token-invalid-since={used}"
    ));
    assert_eq!(server.owner_of(&token)["code"], 401);
}

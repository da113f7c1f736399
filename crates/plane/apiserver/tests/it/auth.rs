//! Tests certificates, tokens, RBAC and reviews over a socket and a real store.

use std::net::SocketAddr;
use std::sync::Arc;

use apiserver::authn::{Anonymous, Authenticator, Config as Authn};
use apiserver::authz::Rbac;
use apiserver::bootstrap_policy::Bootstrap;
use apiserver::controllers::start_all;
use apiserver::tokens::{DEFAULT_ISSUER, TokenKeys};
use apiserver::{ApiServer, Config};
use base64::Engine as _;
use http::Request;
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use kube_http::authn::{FrontProxy, FrontProxyHeaders};
use kube_http::listen::{Limits, serve};
use kube_http::pki::{FRONT_PROXY, Identity, Pki, ServingCertificate, client_config, server_config};
use kube_http::{Body, Caller, UserInfo};
use rustls_pki_types::ServerName;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

struct TestServer {
    server: Arc<ApiServer>,
    pki: Pki,
    address: SocketAddr,
    shutdown: CancellationToken,
    server_task: tokio::task::JoinHandle<()>,
}

impl TestServer {
    async fn start() -> Self {
        let env = clock::Env::system();
        let disk = clock::disk::SimDisk::new(1);
        let store = store::Store::open(
            Arc::new(disk),
            store::Options::new(env.clone()),
            store::Mode::Inline,
        )
        .unwrap();
        let pki = Pki::ephemeral(&[], &env).unwrap();
        let audiences = [DEFAULT_ISSUER.to_owned()];
        let tokens =
            TokenKeys::from_pem(pki.service_account_key.expose(), DEFAULT_ISSUER, &audiences).unwrap();
        let proxies = pki.front_proxy_ca.certificate_pem();
        let front_proxy = FrontProxy::new(
            proxies,
            vec![FRONT_PROXY.to_owned()],
            FrontProxyHeaders::default(),
        );
        let authenticator = Authenticator::new(Authn {
            source: store.clone(),
            env: env.clone(),
            tokens: Arc::new(tokens),
            client_cas_pem: Some(pki.ca.certificate_pem().to_owned()),
            front_proxy: Some(front_proxy.unwrap()),
            anonymous: Anonymous::Allowed,
        })
        .unwrap();
        let config = Config {
            authenticator: Some(Arc::new(authenticator)),
            ..Config::new(store.clone(), env, Arc::new(Rbac::new(store)))
        };
        let server = ApiServer::start(config).await.unwrap();
        let shutdown = CancellationToken::new();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        start_all(&server, Bootstrap::from_pki(&pki, address), &shutdown)
            .await
            .unwrap();
        let certificate = ServingCertificate::new(&pki.serving).unwrap();
        let tls = server_config(certificate, &[pki.ca.certificate_pem(), proxies]).unwrap();
        let server_task = tokio::spawn(serve(
            listener,
            tls,
            server.clone(),
            Limits::default(),
            shutdown.clone(),
        ));
        Self {
            server,
            pki,
            address,
            shutdown,
            server_task,
        }
    }

    /// Sends one request over TLS.
    async fn send(
        &self,
        identity: Option<&Identity>,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> (u16, Value) {
        let config = client_config(self.pki.ca.certificate_pem(), identity).unwrap();
        let stream = TcpStream::connect(self.address).await.unwrap();
        let name = ServerName::try_from("localhost").unwrap();
        let stream = TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await
            .unwrap();
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .unwrap();
        tokio::spawn(connection);
        let body = if body.is_null() {
            Vec::new()
        } else {
            body.to_string().into_bytes()
        };
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .body(Body::from(body))
            .unwrap();
        let defaults = [("host", "localhost"), ("content-type", "application/json")];
        for (name, value) in defaults.iter().chain(headers) {
            let name = http::HeaderName::try_from(*name).unwrap();
            request.headers_mut().insert(name, value.parse().unwrap());
        }
        let response = sender.send_request(request).await.unwrap();
        let code = response.status().as_u16();
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        (code, serde_json::from_slice(&bytes).unwrap_or(Value::Null))
    }

    async fn send_as_admin(&self, method: &str, path: &str, body: Value) -> Value {
        let (code, reply) = self.send(Some(&self.pki.admin), method, path, &[], &body).await;
        assert!(code < 300, "{method} {path}: {code} {reply}");
        reply
    }

    async fn send_with_token(&self, token: &str, method: &str, path: &str, body: Value) -> (u16, Value) {
        let value = format!("Bearer {token}");
        self.send(None, method, path, &[("authorization", &value)], &body)
            .await
    }

    async fn get_status(&self, token: &str, path: &str) -> u16 {
        self.send_with_token(token, "GET", path, Value::Null).await.0
    }

    async fn stop(self) {
        self.shutdown.cancel();
        self.server_task.await.unwrap();
    }
}

const CORE: &str = "/api/v1/namespaces/default";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

async fn create_robot_token(fixture: &TestServer) -> String {
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "robot"}});
    fixture
        .send_as_admin("POST", &format!("{CORE}/serviceaccounts"), account)
        .await;
    let request = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": 3600},
    });
    let mut wrong_account = request.clone();
    wrong_account["metadata"] = json!({"name": "other"});
    let path = format!("{CORE}/serviceaccounts/robot/token");
    let (code, rejected) = fixture
        .send(Some(&fixture.pki.admin), "POST", &path, &[], &wrong_account)
        .await;
    assert_eq!(code, 422, "{rejected}");
    let reply = fixture.send_as_admin("POST", &path, request).await;
    reply["status"]["token"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn role_changes_apply_immediately() {
    let fixture = TestServer::start().await;
    let token = create_robot_token(&fixture).await;
    let (code, status) = fixture
        .send_with_token(&token, "GET", &format!("{CORE}/pods"), Value::Null)
        .await;
    assert_eq!(code, 403);
    assert_eq!(
        status["message"],
        "pods is forbidden: User \"system:serviceaccount:default:robot\" cannot list resource \"pods\" in API group \
         \"\" in the namespace \"default\""
    );
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": "reads"},
        "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]},
                  {"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["roles"], "verbs": ["create"]}]});
    fixture
        .send_as_admin("POST", &format!("{RBAC}/namespaces/default/roles"), role)
        .await;
    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding",
        "metadata": {"name": "reads"}, "subjects": [{"kind": "ServiceAccount", "name": "robot", "namespace": "default"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "reads"}});
    fixture
        .send_as_admin(
            "POST",
            &format!("{RBAC}/namespaces/default/rolebindings"),
            binding,
        )
        .await;
    let (code, list) = fixture
        .send_with_token(&token, "GET", &format!("{CORE}/pods"), Value::Null)
        .await;
    assert_eq!((code, &list["kind"]), (200, &json!("PodList")));
    // The account may write roles, but only with permissions that it holds.
    let grant = |name: &str, verb: &str| {
        json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": name},
               "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": [verb]}]})
    };
    let roles = format!("{RBAC}/namespaces/default/roles");
    assert_eq!(
        fixture
            .send_with_token(&token, "POST", &roles, grant("a", "list"))
            .await
            .0,
        201
    );
    let (code, status) = fixture
        .send_with_token(&token, "POST", &roles, grant("b", "delete"))
        .await;
    assert_eq!(code, 403);
    let message = status["message"].as_str().unwrap();
    assert!(
        message.contains("is attempting to grant RBAC permissions not currently held"),
        "{message}"
    );
    fixture
        .send_as_admin("DELETE", &format!("{CORE}/serviceaccounts/robot"), Value::Null)
        .await;
    assert_eq!(fixture.get_status(&token, &format!("{CORE}/pods")).await, 401);
    fixture.stop().await;
}

#[tokio::test]
async fn unauthenticated_clients_see_only_public_paths() {
    let fixture = TestServer::start().await;
    for (path, expected) in [
        ("/healthz", 200),
        ("/readyz", 200),
        ("/version", 200),
        ("/api", 403),
        ("/apis", 403),
        ("/metrics", 403),
        ("/api/v1/secrets", 403),
    ] {
        assert_eq!(
            fixture.send(None, "GET", path, &[], &Value::Null).await.0,
            expected,
            "{path}"
        );
    }
    let long = format!("/api/v1/nodes/{}", "%C3%A9".repeat(5_000));
    let (code, status) = fixture.send(None, "GET", &long, &[], &Value::Null).await;
    assert!(
        code == 403 && status.to_string().len() < 3_000,
        "the error truncates the echoed input"
    );
    let wrong = [("authorization", "Bearer wrong")];
    let (code, status) = fixture.send(None, "GET", "/version", &wrong, &Value::Null).await;
    assert_eq!(
        (code, &status["reason"], &status["message"]),
        (401, &json!("Unauthorized"), &json!("Unauthorized"))
    );
    let proxy_headers = [
        ("x-remote-user", "kubernetes-admin"),
        ("x-remote-group", "system:masters"),
    ];
    assert_eq!(
        fixture
            .send(None, "GET", "/api/v1/secrets", &proxy_headers, &Value::Null)
            .await
            .0,
        403
    );
    let impersonation = [
        ("impersonate-user", "kubernetes-admin"),
        ("impersonate-group", "system:masters"),
    ];
    assert_eq!(
        fixture
            .send(None, "GET", "/api/v1/secrets", &impersonation, &Value::Null)
            .await
            .0,
        403
    );
    let proxy = Some(&fixture.pki.front_proxy);
    assert_eq!(
        fixture
            .send(proxy, "GET", "/api/v1/secrets", &proxy_headers, &Value::Null)
            .await
            .0,
        200
    );
    let untrusted = Pki::ephemeral(&[], &clock::Env::system()).unwrap();
    assert_eq!(
        fixture
            .send(Some(&untrusted.admin), "GET", "/version", &[], &Value::Null)
            .await
            .0,
        401
    );
    fixture.stop().await;
}

#[tokio::test]
async fn serves_reviews_over_tls() {
    let fixture = TestServer::start().await;
    let token = create_robot_token(&fixture).await;
    let review =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
    let reply = fixture
        .send_as_admin("POST", "/apis/authentication.k8s.io/v1/tokenreviews", review)
        .await;
    assert_eq!(reply["status"]["authenticated"], true);
    assert_eq!(
        reply["status"]["user"]["username"],
        "system:serviceaccount:default:robot"
    );
    let access_review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": {"verb": "delete", "resource": "pods", "namespace": "default"}}});
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    assert_eq!(
        fixture
            .send_with_token(&token, "POST", path, access_review.clone())
            .await
            .1["status"]["allowed"],
        false
    );
    assert_eq!(
        fixture.send_as_admin("POST", path, access_review).await["status"]["allowed"],
        true
    );
    let self_review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let (_, reply) = fixture.send_with_token(&token, "POST", path, self_review).await;
    assert_eq!(
        reply["status"]["userInfo"]["username"],
        "system:serviceaccount:default:robot"
    );
    fixture.stop().await;
}

#[tokio::test]
async fn bootstrap_token_authenticates_with_its_groups() {
    let fixture = TestServer::start().await;
    let data = |text: &str| json!(base64::engine::general_purpose::STANDARD.encode(text));
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
        "metadata": {"name": "bootstrap-token-abcdef"},
        "data": {
            "token-id": data("abcdef"), "token-secret": data("0123456789abcdef"),
            "usage-bootstrap-authentication": data("true"),
            "auth-extra-groups": data("system:bootstrappers:clusternet:register-cluster-token"),
        },
    });
    fixture
        .send_as_admin("POST", "/api/v1/namespaces/kube-system/secrets", secret)
        .await;
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": {"name": "registers"},
        "rules": [{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["create"]}]});
    fixture
        .send_as_admin("POST", &format!("{RBAC}/clusterroles"), role)
        .await;
    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
        "metadata": {"name": "registers"},
        "subjects": [{"kind": "Group", "apiGroup": "rbac.authorization.k8s.io",
                      "name": "system:bootstrappers:clusternet:register-cluster-token"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "registers"}});
    fixture
        .send_as_admin("POST", &format!("{RBAC}/clusterrolebindings"), binding)
        .await;
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "hello"}});
    let path = format!("{CORE}/configmaps");
    assert_eq!(
        fixture
            .send_with_token("abcdef.0123456789abcdef", "POST", &path, map)
            .await
            .0,
        201
    );
    assert_eq!(fixture.get_status("abcdef.0123456789abcdef", &path).await, 403);
    assert_eq!(fixture.get_status("abcdef.0123456789abcdeX", &path).await, 401);
    fixture.stop().await;
}

/// Grants RBAC rules to the `robot` ServiceAccount.
async fn grant(fixture: &TestServer, rules: Value) {
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": "robot"},
        "rules": rules});
    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding",
        "metadata": {"name": "robot"}, "subjects": [{"kind": "ServiceAccount", "name": "robot", "namespace": "default"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "robot"}});
    for (plural, object) in [("roles", role), ("rolebindings", binding)] {
        fixture
            .send_as_admin("POST", &format!("{RBAC}/namespaces/default/{plural}"), object)
            .await;
    }
}

#[tokio::test]
async fn create_on_update_needs_the_create_verb() {
    let fixture = TestServer::start().await;
    let token = create_robot_token(&fixture).await;
    grant(
        &fixture,
        json!([{"apiGroups": ["", "coordination.k8s.io"], "resources": ["secrets", "leases"],
                "verbs": ["get", "update", "patch"]}]),
    )
    .await;
    let authorization = format!("Bearer {token}");
    let send_as_robot = async |method: &str, path: &str, body: &Value| {
        let headers = [
            ("authorization", authorization.as_str()),
            ("content-type", "application/apply-patch+yaml"),
        ];
        let headers = &headers[..if method == "PATCH" { 2 } else { 1 }];
        fixture.send(None, method, path, headers, body).await
    };
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "s", "annotations": {"kubernetes.io/service-account.name": "default"}}});
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "s"}});
    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    for (method, collection, object) in [
        ("PATCH", format!("{CORE}/secrets"), &secret),
        ("PATCH", leases.to_owned(), &lease),
        ("PUT", leases.to_owned(), &lease),
    ] {
        let path = format!("{collection}/s?fieldManager=robot");
        let (code, status) = send_as_robot(method, &path, object).await;
        let message = status["message"].as_str().unwrap_or_default();
        assert_eq!(code, 403, "{method} {path}: {status}");
        assert!(
            message.contains("\"system:serviceaccount:default:robot\" cannot create resource"),
            "{message}"
        );
        let created = fixture.send_as_admin("POST", &collection, object.clone()).await;
        let (code, reply) =
            send_as_robot(method, &path, if method == "PUT" { &created } else { object }).await;
        assert_eq!(code, 200, "{method} {path}: {reply}");
        fixture
            .send_as_admin("DELETE", &format!("{collection}/s"), Value::Null)
            .await;
    }
    fixture.stop().await;
}

#[tokio::test]
async fn rejects_binding_to_a_missing_role_of_the_same_name_without_retry() {
    let fixture = TestServer::start().await;
    let authorization = format!("Bearer {}", create_robot_token(&fixture).await);
    let rule = json!({"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["rolebindings"],
        "verbs": ["create", "update", "patch"]});
    grant(&fixture, json!([rule])).await;
    let bindings = format!("{RBAC}/namespaces/default/rolebindings");
    let mut binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding",
        "metadata": {"name": "x"}, "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "x"}});
    let stored = binding.clone();
    binding["subjects"] = json!([{"kind": "ServiceAccount", "name": "robot"}]);
    for exists in [false, true] {
        if exists {
            fixture.send_as_admin("POST", &bindings, stored.clone()).await;
        }
        for (method, format) in [
            ("PUT", "application/json"),
            ("PATCH", "application/apply-patch+yaml"),
        ] {
            let headers = [
                ("authorization", authorization.as_str()),
                ("content-type", format),
            ];
            let path = format!("{bindings}/x?fieldManager=robot");
            let (code, status) = fixture.send(None, method, &path, &headers, &binding).await;
            assert_eq!(code, 404, "{method}, exists: {exists}: {status}");
        }
    }
    fixture.stop().await;
}

#[tokio::test]
async fn resource_names_restrict_list_and_watch() {
    let fixture = TestServer::start().await;
    let token = create_robot_token(&fixture).await;
    grant(
        &fixture,
        json!([{"apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["one"],
                "verbs": ["get", "list", "watch"]}]),
    )
    .await;
    for (query, code) in [
        ("fieldSelector=metadata.name%3Done", 200),
        ("fieldSelector=metadata.name%3Done&watch=1&timeoutSeconds=1", 200),
        ("fieldSelector=metadata.name%3Dtwo", 403),
        ("fieldSelector=metadata.name!%3Dtwo", 403),
        ("", 403),
        ("watch=1", 403),
    ] {
        let path = format!("{CORE}/configmaps?{query}");
        assert_eq!(fixture.get_status(&token, &path).await, code, "{query}");
    }
    fixture.stop().await;
}

#[tokio::test]
async fn loopback_user_has_full_access() {
    let fixture = TestServer::start().await;
    let request = Request::get("/api/v1/secrets").body(Body::empty()).unwrap();
    let response = fixture
        .server
        .handle(request, Caller::User(UserInfo::loopback()))
        .await;
    assert_eq!(response.status(), 200);
    fixture.stop().await;
}

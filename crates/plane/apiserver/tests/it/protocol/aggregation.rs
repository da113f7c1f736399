//! Tests APIServices with a scripted backend on loopback.

use std::sync::Arc;

use apiserver::bootstrap_policy::Bootstrap;
use apiserver::controllers;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::future::BoxFuture;
use http::{Request, Response};
use hyper_util::rt::TokioIo;
use kube_http::listen::{self, Limits};
use kube_http::pki::{self, Identity, Pki, Secret, ServingCertificate};
use kube_http::{Body, Caller, Peer, UserInfo};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::harness::Harness;

const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const NAME: &str = "v1.example.com";
const HOST: &str = "api.default.svc";
const AGGREGATED_DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// A backend that serves one document as both discovery and OpenAPI, and echoes other requests.
struct Backend {
    document: Value,
}

impl listen::Handle for Backend {
    fn handle(self: Arc<Self>, mut request: Request<Body>, peer: Peer) -> BoxFuture<'static, Response<Body>> {
        let response = Response::builder();
        let response = match request.uri().path().rsplit('/').next() {
            Some("moved") => response
                .status(307)
                .header("location", "https://example.com")
                .body(Body::empty()),
            Some("teapot") if request.headers()["host"].to_str().unwrap().starts_with(HOST) => {
                response.status(418).body(Body::empty())
            }
            Some("echo") => {
                let upgrade = hyper::upgrade::on(&mut request);
                tokio::spawn(async {
                    let (mut from, mut to) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
                    tokio::io::copy(&mut from, &mut to).await
                });
                response
                    .status(101)
                    .header("connection", "upgrade")
                    .header("upgrade", "echo")
                    .body(Body::empty())
            }
            Some("headers") => {
                let headers = request
                    .headers()
                    .iter()
                    .filter(|(name, _)| !["host", "audit-id"].contains(&name.as_str()));
                let mut headers: Vec<_> = headers
                    .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
                    .collect();
                headers.sort();
                response.body(
                    json!({"headers": headers, "certificates": peer.certificates.len()})
                        .to_string()
                        .into(),
                )
            }
            Some(_) | None => response.body(self.document.to_string().into()),
        };
        Box::pin(async { response.unwrap() })
    }
}

/// Creates a self-signed CA certificate, like `openssl req -x509`.
fn self_signed_certificate(name: &str, expiry_year: i32) -> Identity {
    let mut params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    Identity {
        certificate_pem: params.self_signed(&key).unwrap().pem(),
        key_pem: Secret::new(key.serialize_pem()),
    }
}

async fn serve(handler: Arc<impl listen::Handle>, identity: &Identity) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let tls = pki::server_config(ServingCertificate::new(identity).unwrap(), &[]).unwrap();
    tokio::spawn(listen::serve(
        listener,
        tls,
        handler,
        Limits::default(),
        CancellationToken::new(),
    ));
    port
}

/// A server with running controllers and an APIService for port 443 of the Service `api`, which does not exist yet.
async fn start_with_api_service(trusted: &Identity) -> Harness {
    let api = Harness::new().await;
    let keys = Pki::ephemeral(&[], api.server.env()).unwrap();
    let setup = Bootstrap {
        front_proxy: Some(ServingCertificate::new(&keys.front_proxy).unwrap()),
        ..Bootstrap::default()
    };
    controllers::start_all(&api.server, setup, &CancellationToken::new())
        .await
        .unwrap();
    let spec = json!({
        "group": "example.com", "version": "v1", "groupPriorityMinimum": 17_900, "versionPriority": 1,
        "service": {"namespace": "default", "name": "api"}, "caBundle": BASE64_STANDARD.encode(&trusted.certificate_pem),
    });
    api.post(API_SERVICES, json!({"metadata": {"name": NAME}, "spec": spec}))
        .await
        .expect(201);
    api
}

async fn apply(api: &Harness, collection: &str, mut object: Value) {
    object["metadata"] = json!({"name": "api", "labels": {"kubernetes.io/service-name": "api"}});
    let response = api
        .patch(&format!("{collection}/api?fieldManager=test"), "apply", object)
        .await;
    assert!(response.status.is_success(), "{}", response.json());
}

async fn apply_service(api: &Harness, spec: Value) {
    apply(
        api,
        "/api/v1/namespaces/default/services",
        json!({"apiVersion": "v1", "kind": "Service", "spec": spec}),
    )
    .await;
}

async fn update_api_service(api: &Harness, spec: Value) {
    api.patch(
        &format!("{API_SERVICES}/{NAME}"),
        "merge",
        json!({ "spec": spec }),
    )
    .await
    .expect(200);
}

async fn with_backend(document: Value, presented: &Identity, trusted: &Identity) -> Harness {
    let (api, port) = (
        start_with_api_service(trusted).await,
        serve(Arc::new(Backend { document }), presented).await,
    );
    update_api_service(&api, json!({"service": {"port": port}})).await;
    apply_service(&api, json!({"type": "ExternalName", "externalName": "localhost"})).await;
    api
}

async fn start_with_available_backend(document: Value) -> Harness {
    let identity = self_signed_certificate(HOST, 3000);
    let api = with_backend(document, &identity, &identity).await;
    wait_for_event(&api, API_SERVICES, NAME, "Passed").await;
    api
}

/// Waits for a watch event for the object that contains `text`.
async fn wait_for_event(api: &Harness, collection: &str, name: &str, text: &str) {
    let uri = format!("{collection}?watch=1&timeoutSeconds=60&fieldSelector=metadata.name={name}");
    let (mut events, mut last) = (api.watch(&uri, "application/json").await, String::new());
    while !last.contains(text) {
        last = events
            .next()
            .await
            .unwrap_or_else(|| panic!("no {text} in {last}"))
            .to_string();
    }
}

#[tokio::test]
async fn available_condition_reports_the_failure_reason() {
    let api = start_with_api_service(&self_signed_certificate(HOST, 3000)).await;
    wait_for_event(&api, API_SERVICES, NAME, "ServiceNotFound").await;
    for (port, reason) in [(80, "ServicePortError"), (443, "EndpointsNotFound")] {
        apply_service(&api, json!({"ports": [{"port": port}]})).await;
        wait_for_event(&api, API_SERVICES, NAME, reason).await;
    }
    let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4"});
    apply(
        &api,
        "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
        slice,
    )
    .await;
    wait_for_event(&api, API_SERVICES, NAME, "MissingEndpoints").await;
    update_api_service(&api, json!({"caBundle": null, "insecureSkipTLSVerify": true})).await;
    wait_for_event(&api, API_SERVICES, NAME, "InsecureSkipTLSVerify").await;
    api.get("/apis/example.com/v1/things").await.expect(503);
    let group = &api.get_as("/apis", AGGREGATED_DISCOVERY).await.expect(200)["items"][1];
    assert_eq!(
        group["versions"],
        json!([{"version": "v1", "freshness": "Stale"}]),
        "the group sorts before apps"
    );
}

#[tokio::test]
async fn bundle_certificate_must_be_valid_for_the_service() {
    let (expired, misnamed) = (
        self_signed_certificate(HOST, 2000),
        self_signed_certificate("localhost", 3000),
    );
    for (presented, trusted) in [
        (&expired, &expired),
        (&misnamed, &misnamed),
        (
            &self_signed_certificate(HOST, 3000),
            &self_signed_certificate(HOST, 3000),
        ),
    ] {
        wait_for_event(
            &with_backend(json!({}), presented, trusted).await,
            API_SERVICES,
            NAME,
            "invalid peer certificate",
        )
        .await;
    }
}

#[tokio::test]
async fn backend_gets_only_the_authenticated_identity() {
    let api = start_with_available_backend(json!({})).await;
    let request_as = |user| {
        let request = Request::get("/apis/example.com/v1/things/headers")
            .header("authorization", "Bearer secret")
            .header("x-remote-group", "system:masters")
            .header("connection", "x-remote-user");
        api.server
            .handle(request.body(Body::empty()).unwrap(), Caller::User(user))
    };
    let mut user = UserInfo::new("jane", &[]);
    user.extra.insert("example.com/Scope".into(), vec!["all".into()]);
    let received: Value =
        serde_json::from_slice(&request_as(user).await.into_body().read(1_024).await.unwrap()).unwrap();
    let headers = [
        "x-remote-extra-example.com%2f%53cope: all",
        "x-remote-group: system:authenticated",
        "x-remote-user: jane",
    ];
    assert_eq!(received, json!({"headers": headers, "certificates": 1}));
    assert_eq!(
        request_as(UserInfo::new("jane", &[" system:masters"]))
            .await
            .status(),
        400
    );
}

#[tokio::test]
async fn client_address_is_last_in_forwarded_for() {
    const FORWARDED_FOR: &str = "x-forwarded-for";
    let api = start_with_available_backend(json!({})).await;
    for (headers, hops) in [
        (vec![], "192.0.2.1"),
        (
            vec![(FORWARDED_FOR, "a, b"), (FORWARDED_FOR, "c")],
            "a, b, c, 192.0.2.1",
        ),
        (
            vec![(FORWARDED_FOR, "a"), ("connection", FORWARDED_FOR)],
            "192.0.2.1",
        ),
    ] {
        let mut request = Request::get("/apis/example.com/v1/things/headers");
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let caller = Caller::Peer(Peer {
            address: "[::ffff:192.0.2.1]:9".parse().ok(),
            ..Peer::default()
        });
        let request = request.body(Body::empty()).unwrap();
        let body = api.server.handle(request, caller).await.into_body();
        let received: Value = serde_json::from_slice(&body.read(1_024).await.unwrap()).unwrap();
        assert_eq!(received["headers"][0], format!("{FORWARDED_FOR}: {hops}"));
    }
}

#[tokio::test]
async fn discovery_skips_nulls_and_is_never_partial() {
    let sparse = json!({"name": null, "namespaced": null, "singularName": null, "group": null, "version": null,
        "kind": null, "verbs": [null], "shortNames": null, "categories": null});
    let mut resources = vec![sparse; 1_500];
    resources.push(Value::Null);
    let api = start_with_available_backend(json!({ "resources": resources })).await;
    let all = api.get_as("/apis", AGGREGATED_DISCOVERY).await.expect(200);
    let discovered = all["items"][1]["versions"][0]["resources"].as_array();
    assert_eq!(discovered.map(Vec::len), Some(1_500));

    let (identity, resources) = (self_signed_certificate(HOST, 3000), vec![json!({}); 10_001]);
    let api = with_backend(json!({ "resources": resources }), &identity, &identity).await;
    wait_for_event(&api, API_SERVICES, NAME, "the limit is 10000").await;
}

#[tokio::test]
async fn proxies_upgrades_and_rejects_redirects() {
    let api = start_with_available_backend(json!({})).await;
    api.get("/apis/example.com/v1/things/moved").await.expect(502);
    api.get("/apis/example.com/v1/things/echo").await.expect(502);
    let keys = Pki::ephemeral(&[], api.server.env()).unwrap();
    let tcp = TcpStream::connect(("127.0.0.1", serve(api.server.clone(), &keys.serving).await))
        .await
        .unwrap();
    let tls =
        tokio_rustls::TlsConnector::from(Arc::new(pki::client_config(&keys.trusted_pem, None).unwrap()));
    let tls = tls.connect("localhost".try_into().unwrap(), tcp).await.unwrap();
    let (mut client, connection) = hyper::client::conn::http1::handshake(TokioIo::new(tls))
        .await
        .unwrap();
    tokio::spawn(connection.with_upgrades());
    let request = Request::get("/apis/example.com/v1/things/echo")
        .header("connection", "upgrade")
        .header("upgrade", "echo");
    let response = client
        .send_request(request.body(Body::empty()).unwrap())
        .await
        .unwrap();
    let mut stream = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    stream.write_u32(7).await.unwrap();
    assert_eq!(stream.read_u32().await.unwrap(), 7);
}

#[tokio::test]
async fn backend_cannot_corrupt_shared_documents() {
    const POD: &str = "io.k8s.api.core.v1.Pod";
    const KINDS: &str = "x-kubernetes-group-version-kind";
    let thing = json!({KINDS: [{"group": "", "version": "v1", "kind": "Pod"}]});
    let api = start_with_available_backend(
        json!({"definitions": {POD: {"type": "string"}, "Thing": thing}, "paths": {"/api/v1/x": {}}}),
    )
    .await;
    let merged = api.get("/openapi/v2").await.expect(200);
    assert_eq!(merged["definitions"][POD]["type"], "object");
    assert_eq!(merged["definitions"]["Thing"], json!({KINDS: []}));
    assert!(merged["paths"]["/api/v1/x"].is_null());

    let api =
        start_with_available_backend(json!({"definitions": {"Thing": {"$ref": "#/definitions/Nothing"}}}))
            .await;
    assert!(api.get("/openapi/v2").await.expect(200)["definitions"]["Thing"].is_null());

    let identity = self_signed_certificate(HOST, 3000);
    let api = with_backend(
        json!({"resources": [{"name": "things", "verbs": 1}]}),
        &identity,
        &identity,
    )
    .await;
    wait_for_event(&api, API_SERVICES, NAME, "expected a sequence").await;
}

#[tokio::test]
async fn local_api_service_follows_its_crd() {
    const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let api = start_with_api_service(&self_signed_certificate(HOST, 3000)).await;
    wait_for_event(&api, API_SERVICES, "v1.apps", "Local APIServices").await;
    let crd = json!({"metadata": {"name": "things.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v2", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
    }});
    let uri = format!("{API_SERVICES}?watch=1&timeoutSeconds=60&fieldSelector=metadata.name=v2.example.com");
    let mut events = api.watch(&uri, "application/json").await;
    api.post(CRDS, crd).await.expect(201);
    assert_eq!(events.next_summary().await, "ADDED v2.example.com");
    api.delete(&format!("{CRDS}/things.example.com"))
        .await
        .expect(200);
    assert_eq!(events.next_summary().await, "DELETED v2.example.com");
    api.get(&format!("{API_SERVICES}/{NAME}")).await.expect(200);
}

#[tokio::test]
async fn a_webhook_is_called_by_the_name_of_its_service() {
    let (api, identity) = (Harness::new().await, self_signed_certificate(HOST, 3000));
    let port = serve(Arc::new(Backend { document: json!({}) }), &identity).await;
    apply_service(&api, json!({"type": "ExternalName", "externalName": "localhost"})).await;
    let configuration = json!({"metadata": {"name": "a"}, "webhooks": [{
        "name": "a.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 30,
        "rules": [{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["nodes"]}],
        "clientConfig": {
            "service": {"namespace": "default", "name": "api", "port": port, "path": "/teapot"},
            "caBundle": BASE64_STANDARD.encode(&identity.certificate_pem),
        },
    }]});
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    api.post(path, configuration).await.expect(201);
    let response = api
        .post("/api/v1/nodes", json!({"metadata": {"name": "a"}}))
        .await;
    let status = response.expect(500).to_string();
    assert!(status.contains("the response status is 418"), "{status}");
}

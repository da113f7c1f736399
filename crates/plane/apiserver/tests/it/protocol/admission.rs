//! Tests admission for every verb, with webhooks over TLS.

use std::sync::{Arc, Mutex};

use apiserver::audit::{Auditor, Policy};
use apiserver::{ApiServer, Config};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use http::{Request, Response};
use kube_http::listen::{Handle, Limits, serve};
use kube_http::pki::{Pki, ServingCertificate, server_config};
use kube_http::{Body, Peer};
use machinery::patch::merge_patch;
use serde_json::{Value, json};
use tokio::sync::Barrier;
use tokio_util::sync::CancellationToken;

use super::harness::Harness;

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const CORE: &str = "/api/v1/namespaces/default";

/// A webhook that records its requests. Its behaviour depends on the name that it is called by. A name that starts
/// with `barrier` waits for a second such call. `paused` waits until the test has waited on the barrier twice. `hang`
/// never responds.
struct FakeWebhook {
    respond: fn(&str) -> Value,
    calls: Mutex<Vec<(String, Value)>>,
    barrier: Barrier,
}

impl Handle for FakeWebhook {
    fn handle(self: Arc<Self>, request: Request<Body>, _: Peer) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let name = request.uri().path()[1..].to_owned();
            let body = request.into_body().read(usize::MAX).await.unwrap();
            let mut review: Value = serde_json::from_slice(&body).unwrap();
            if name == "hang" {
                std::future::pending::<()>().await;
            } else if name == "paused" {
                self.barrier.wait().await;
                self.barrier.wait().await;
            } else if name.starts_with("barrier") {
                self.barrier.wait().await;
            }
            review["response"] = json!({"uid": review["request"]["uid"], "allowed": true});
            merge_patch(&mut review["response"], &(self.respond)(&name));
            self.calls.lock().unwrap().push((name, review["request"].take()));
            Response::new(Body::from(review.to_string().into_bytes()))
        })
    }
}

struct Fixture {
    api: Harness,
    webhook_server: Arc<FakeWebhook>,
    port: u16,
    ca: String,
}

impl Fixture {
    async fn new(respond: fn(&str) -> Value) -> Self {
        let pki = Pki::ephemeral(&[], &clock::Env::system()).unwrap();
        let ca = pki.ca.certificate_pem();
        let tls = server_config(ServingCertificate::new(&pki.serving).unwrap(), &[ca]).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let webhook_server = Arc::new(FakeWebhook {
            respond,
            calls: Mutex::default(),
            barrier: Barrier::new(2),
        });
        tokio::spawn(serve(
            listener,
            tls,
            webhook_server.clone(),
            Limits::default(),
            CancellationToken::new(),
        ));
        Self {
            api: Harness::new().await,
            webhook_server,
            port,
            ca: STANDARD.encode(ca),
        }
    }

    /// Configures a phase's webhooks, each given as a name and overrides of a match-all default.
    async fn configure_webhooks(&self, phase: &str, webhooks: &[(&str, Value)]) {
        let webhooks = Value::from_iter(webhooks.iter().map(|(name, change)| {
            let mut webhook = json!({
                "name": format!("{name}.example.com"), "sideEffects": "None", "admissionReviewVersions": ["v1"],
                "clientConfig": {"url": format!("https://127.0.0.1:{}/{name}", self.port), "caBundle": self.ca},
                "rules": rules("*", "*/*"),
            });
            merge_patch(&mut webhook, change);
            webhook
        }));
        let path = format!("{GROUP}/{phase}webhookconfigurations");
        self.api.delete(&path).await.expect(200);
        let configuration = json!({"metadata": {"name": "all"}, "webhooks": webhooks});
        self.api.post(&path, configuration).await.expect(201);
    }

    /// Drains the recorded calls, each as the webhook's name and the request's values at `pointers`.
    fn take_calls(&self, pointers: &[&str]) -> Vec<String> {
        let calls = std::mem::take(&mut *self.webhook_server.calls.lock().unwrap());
        let line = |(name, request): (String, Value)| {
            let values = pointers
                .iter()
                .map(|pointer| request.pointer(pointer).map_or("-".to_owned(), Value::to_string));
            values.fold(name, |line, word| format!("{line} {}", word.trim_matches('"')))
        };
        calls.into_iter().map(line).collect()
    }
}

fn rules(version: &str, resource: &str) -> Value {
    json!([{"operations": ["*"], "apiGroups": ["*"], "apiVersions": [version], "resources": [resource]}])
}

fn add_patch(path: &str, value: impl Into<Value>) -> Value {
    let patch = json!([{"op": "add", "path": path, "value": value.into()}]);
    json!({"patchType": "JSONPatch", "patch": STANDARD.encode(patch.to_string())})
}

fn object_with_name(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn pod() -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {
        "containers": [{"name": "c", "image": "one"}], "tolerations": [{"key": "k", "operator": "Exists"}],
    }})
}

#[tokio::test]
async fn every_verb_runs_mutation_and_validation_once() {
    let fixture = Fixture::new(|_| json!({})).await;
    fixture.configure_webhooks("mutating", &[("m", json!({}))]).await;
    fixture
        .configure_webhooks("validating", &[("v", json!({}))])
        .await;
    let binding = json!({"metadata": {"name": "a"}, "target": {"name": "n"}});
    // Expected: the operation, the kinds of the object, old object and options (`-` if absent), and dryRun.
    for (method, path, body, expected) in [
        (
            "POST",
            "configmaps",
            object_with_name("a"),
            "CREATE ConfigMap - CreateOptions false",
        ),
        (
            "PUT",
            "configmaps/a",
            object_with_name("a"),
            "UPDATE ConfigMap ConfigMap UpdateOptions false",
        ),
        (
            "DELETE",
            "configmaps/a",
            json!({"dryRun": ["All"]}),
            "DELETE - ConfigMap DeleteOptions true",
        ),
        (
            "DELETE",
            "configmaps",
            json!({}),
            "DELETE - ConfigMap DeleteOptions false",
        ),
        (
            "PATCH",
            "pods/a?fieldManager=m",
            pod(),
            "CREATE Pod - CreateOptions false",
        ),
        (
            "PATCH",
            "pods/a?fieldManager=m&dryRun=All",
            pod(),
            "UPDATE Pod Pod UpdateOptions true",
        ),
        (
            "POST",
            "pods/a/binding",
            binding,
            "CREATE Binding - CreateOptions false",
        ),
        (
            "POST",
            "pods/a/exec?command=ls",
            json!({}),
            "CONNECT PodExecOptions - - false",
        ),
        (
            "POST",
            "pods/a/eviction",
            object_with_name("a"),
            "CREATE Eviction - CreateOptions false",
        ),
        (
            "POST",
            "serviceaccounts",
            object_with_name("a"),
            "CREATE ServiceAccount - CreateOptions false",
        ),
        (
            "POST",
            "serviceaccounts/a/token",
            json!({}),
            "CREATE TokenRequest - CreateOptions false",
        ),
    ] {
        let headers =
            Vec::from_iter((method == "PATCH").then_some(("content-type", "application/apply-patch+yaml")));
        let response = fixture
            .api
            .send(
                method,
                &format!("{CORE}/{path}"),
                &headers,
                body.to_string().into(),
            )
            .await;
        let calls = fixture.take_calls(&[
            "/operation",
            "/object/kind",
            "/oldObject/kind",
            "/options/kind",
            "/dryRun",
        ]);
        assert_eq!(
            calls,
            [format!("m {expected}"), format!("v {expected}")],
            "{path}: {response:?}"
        );
    }
}

#[tokio::test]
async fn webhooks_see_unstored_bodies_in_their_usual_form() {
    let fixture = Fixture::new(|_| json!({"allowed": false})).await;
    fixture
        .configure_webhooks("validating", &[("v", json!({}))])
        .await;
    let eviction = json!({"apiVersion": "policy/v1beta1", "kind": "Eviction", "metadata": {"name": "a"}});
    fixture
        .api
        .post(&format!("{CORE}/pods/a/eviction"), eviction)
        .await
        .expect(400);
    fixture
        .api
        .get(&format!("{CORE}/pods/a/proxy/admin/"))
        .await
        .expect(400);
    let calls = fixture.take_calls(&["/object/apiVersion", "/object/metadata/namespace", "/object/path"]);
    assert_eq!(calls, ["v policy/v1 default -", "v v1 - /admin/"]);
}

#[tokio::test]
async fn mutations_are_defaulted_unowned_and_cause_reinvocation() {
    let fixture = Fixture::new(|name| match name {
        "sidecar" => add_patch(
            "/spec/initContainers",
            json!([{"name": "side", "image": "two", "unknown": 1}]),
        ),
        _ => json!({}),
    })
    .await;
    let again = json!({"reinvocationPolicy": "IfNeeded"});
    fixture
        .configure_webhooks(
            "mutating",
            &[("again", again), ("once", json!({})), ("sidecar", json!({}))],
        )
        .await;
    let created = fixture.api.post(&format!("{CORE}/pods"), pod()).await.expect(201);
    assert_eq!(
        fixture.take_calls(&["/object/spec/initContainers/0/name"]),
        ["again -", "once -", "sidecar -", "again side"]
    );
    let sidecar = &created["spec"]["initContainers"][0];
    assert_eq!(
        (&sidecar["imagePullPolicy"], &sidecar["unknown"]),
        (&json!("Always"), &Value::Null)
    );
    assert_eq!(sidecar["volumeMounts"][0]["readOnly"], true);
    assert!(!created["metadata"].to_string().contains("initContainers"));
}

#[tokio::test]
async fn webhook_mutates_other_versions_and_scales() {
    let fixture = Fixture::new(|name| match name {
        "old" => add_patch("/spec/targetCPUUtilizationPercentage", 42),
        _ => add_patch("/spec/replicas", 4),
    })
    .await;
    let webhooks = [("old", "horizontalpodautoscalers"), ("scale", "*/scale")];
    fixture
        .configure_webhooks(
            "mutating",
            &webhooks.map(|(name, resource)| (name, json!({"rules": rules("v1", resource)}))),
        )
        .await;
    let target = json!({"apiVersion": "v1", "kind": "ReplicationController", "name": "a"});
    let autoscaler = json!({"metadata": {"name": "a"}, "spec": {"maxReplicas": 2, "scaleTargetRef": target}});
    let path = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    let created = fixture.api.post(path, autoscaler).await.expect(201);
    assert_eq!(
        created["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"],
        42
    );
    assert_eq!(
        fixture.take_calls(&["/kind/version", "/requestKind/version"]),
        ["old v1 v2"]
    );
    let path = format!("{CORE}/replicationcontrollers");
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod()["spec"]});
    let controller = json!({"metadata": {"name": "a"}, "spec": {"replicas": 1, "template": template}});
    fixture.api.post(&path, controller).await.expect(201);
    let scaled = fixture
        .api
        .patch(
            &format!("{path}/a/scale"),
            "merge",
            json!({"spec": {"replicas": 9}}),
        )
        .await;
    assert_eq!(scaled.expect(200)["spec"]["replicas"], 4);
    assert_eq!(
        fixture.take_calls(&[
            "/object/kind",
            "/oldObject/spec/replicas",
            "/object/spec/replicas"
        ]),
        ["scale Scale 1 9"]
    );
}

#[tokio::test]
async fn validating_webhooks_all_run_concurrently() {
    let fixture = Fixture::new(
        |name| json!({"allowed": name == "barrier1", "warnings": [name], "status": {"code": 403}}),
    )
    .await;
    fixture
        .configure_webhooks("validating", &[("barrier0", json!({})), ("barrier1", json!({}))])
        .await;
    let response = fixture
        .api
        .post(&format!("{CORE}/configmaps"), object_with_name("a"))
        .await;
    assert_eq!(
        Vec::from_iter(response.headers.get_all("warning")),
        ["299 - \"barrier0\"", "299 - \"barrier1\""]
    );
    response.expect(403);
    fixture.api.get(&format!("{CORE}/configmaps/a")).await.expect(404);
    let metrics = fixture.api.get("/metrics").await.bytes;
    assert!(
        String::from_utf8_lossy(&metrics).contains("rejection_count_total{name=\"barrier0.example.com\"")
    );
}

#[tokio::test]
async fn failure_policy_covers_calls_but_not_bad_patches() {
    let fixture = Fixture::new(|name| match name {
        "wrong-uid" => json!({"uid": "other"}),
        "garbage" => json!({"patchType": "JSONPatch", "patch": STANDARD.encode("[".repeat(10_000))}),
        "bad-path" => add_patch("/no/such/path", 1),
        "mistyped" => add_patch("/data", 1),
        "number" => add_patch("", 1),
        "moved" => add_patch("/metadata/namespace", "other"),
        "metadata" => add_patch("/metadata", 1),
        _ => json!({}),
    })
    .await;
    let other = Pki::ephemeral(&[], &clock::Env::system()).unwrap();
    let other = STANDARD.encode(other.ca.certificate_pem());
    for (name, mut change, expected_text, codes) in [
        (
            "untrusted",
            json!({"clientConfig": {"caBundle": other}}),
            "certificate",
            [500, 201],
        ),
        (
            "hang",
            json!({"timeoutSeconds": 1}),
            "/hang?timeout=1s within 1s: context deadline exceeded",
            [500, 201],
        ),
        ("wrong-uid", json!({}), "expected response.uid", [500, 201]),
        ("garbage", json!({}), "undecodable patch", [500, 201]),
        ("bad-path", json!({}), "does not apply", [500, 500]),
        ("mistyped", json!({}), "after admission", [500, 500]),
        ("number", json!({}), "does not apply", [500, 500]),
        ("moved", json!({}), "namespace", [400, 400]),
        ("metadata", json!({}), "metadata", [400, 400]),
    ] {
        for (policy, code) in ["Fail", "Ignore"].into_iter().zip(codes) {
            change["failurePolicy"] = policy.into();
            fixture
                .configure_webhooks("mutating", &[(name, change.clone())])
                .await;
            let response = fixture
                .api
                .post(&format!("{CORE}/configmaps"), object_with_name(name))
                .await
                .expect(code);
            assert!(
                code == 201 || response["message"].to_string().contains(expected_text),
                "{response}"
            );
        }
    }
}

#[tokio::test]
async fn policy_applies_while_bound_and_after_a_restart() {
    let api = Harness::new().await;
    let policy = json!({"metadata": {"name": "p"}, "spec": {
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}, "matchConstraints": {"resourceRules": rules("*", "secrets")},
        "validations": [{"expression": "params.metadata.name != object.metadata.name"}],
    }});
    let binding = json!({"metadata": {"name": "b"}, "spec": {
        "policyName": "p", "validationActions": ["Deny"], "paramRef": {"selector": {}, "parameterNotFoundAction": "Allow"},
    }});
    let (secrets, bindings) = (
        format!("{CORE}/secrets?dryRun=All"),
        format!("{GROUP}/validatingadmissionpolicybindings"),
    );
    api.post(&format!("{CORE}/configmaps"), object_with_name("a"))
        .await
        .expect(201);
    api.post(&format!("{GROUP}/validatingadmissionpolicies"), policy)
        .await
        .expect(201);
    api.post(&secrets, object_with_name("a")).await.expect(201);
    api.post(&bindings, binding).await.expect(201);
    api.post(&secrets, object_with_name("a")).await.expect(422);
    api.post(&secrets, object_with_name("b")).await.expect(201);
    let config = Config::new(
        api.server.source().clone(),
        clock::Env::system(),
        Arc::new(apiserver::authz::AllowAll),
    );
    let api = Harness {
        server: ApiServer::start(config).await.unwrap(),
    };
    api.post(&secrets, object_with_name("a")).await.expect(422);
    api.delete(&bindings).await.expect(200);
    api.post(&secrets, object_with_name("a")).await.expect(201);
}

#[tokio::test]
async fn reapplying_a_pod_keeps_admission_changes() {
    let api = Harness::new().await;
    let path = format!("{CORE}/pods/a?fieldManager=deployer");
    let created = api.patch(&path, "apply", pod()).await.expect(201);
    assert_eq!(created["spec"]["tolerations"][2]["tolerationSeconds"], 300);
    assert_eq!(api.patch(&path, "apply", pod()).await.expect(200), created);
}

#[tokio::test]
async fn mutated_binding_must_stay_valid() {
    let fixture = Fixture::new(|_| add_patch("/metadata/annotations", json!({"a": 1}))).await;
    fixture.api.post(&format!("{CORE}/pods"), pod()).await.expect(201);
    fixture.configure_webhooks("mutating", &[("m", json!({}))]).await;
    let binding = json!({"metadata": {"name": "a"}, "target": {"name": "n"}});
    let response = fixture.api.post(&format!("{CORE}/pods/a/binding"), binding).await;
    assert!(response.expect(500).to_string().contains("after admission"));
}

#[tokio::test]
async fn rejects_create_if_namespace_is_deleted_during_a_webhook() {
    const OTHER: &str = "/api/v1/namespaces/other";
    let fixture = Fixture::new(|_| json!({})).await;
    let paused_webhook = json!({"rules": rules("*", "configmaps"), "timeoutSeconds": 30});
    fixture
        .configure_webhooks("validating", &[("paused", paused_webhook)])
        .await;
    let concurrent_step = async {
        fixture.webhook_server.barrier.wait().await;
        fixture.api.delete(OTHER).await.expect(200);
        fixture.webhook_server.barrier.wait().await;
    };
    let path = format!("{OTHER}/configmaps");
    let (response, ()) = futures::join!(fixture.api.post(&path, object_with_name("a")), concurrent_step);
    response.expect(403);
}

#[tokio::test]
async fn audits_admission_and_logs_patches_only_with_bodies() {
    for level in ["Metadata", "Request"] {
        let fixture = Fixture::new(|name| match name {
            "adds" => add_patch("/data", json!({"a": "b"})),
            "wrong-uid" => json!({"uid": "other"}),
            _ => json!({"auditAnnotations": {"seen": "yes"}}),
        })
        .await;
        fixture
            .configure_webhooks("mutating", &[("adds", json!({}))])
            .await;
        let ignored = json!({"failurePolicy": "Ignore"});
        fixture
            .configure_webhooks("validating", &[("notes", json!({})), ("wrong-uid", ignored)])
            .await;
        let policy = json!({
            "matchConstraints": {"resourceRules": rules("*", "configmaps")},
            "validations": [{"expression": "false", "message": "unwise"}],
            "auditAnnotations": [{"key": "note", "valueExpression": "'checked'"}],
        });
        let binding = json!({"policyName": "p", "validationActions": ["Audit"]});
        for (plural, spec) in [("policies", policy), ("policybindings", binding)] {
            let path = format!("{GROUP}/validatingadmission{plural}");
            let object = json!({"metadata": {"name": "p"}, "spec": spec});
            fixture.api.post(&path, object).await.expect(201);
        }
        let audit_policy =
            json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": level}]});
        let audit_policy = Policy::parse(&audit_policy.to_string()).unwrap();
        let (auditor, mut lines) = Auditor::new(audit_policy, clock::Env::system(), |_| false);
        fixture.api.server.audit(auditor);

        fixture
            .api
            .post(&format!("{CORE}/configmaps"), object_with_name("a"))
            .await
            .expect(201);
        let last = std::iter::from_fn(|| lines.try_recv().ok()).last().unwrap();
        let event: Value = serde_json::from_slice(&last.text).unwrap();
        let annotations = &event["annotations"];
        for (key, expected_text) in [
            (
                "mutation.webhook.admission.k8s.io/round_0_index_0",
                "\"mutated\":true",
            ),
            (
                "failed-open.validating.webhook.admission.k8s.io/round_0_index_1",
                "wrong-uid.example.com",
            ),
            ("notes.example.com/seen", "yes"),
            ("validation.policy.admission.k8s.io/validation_failure", "unwise"),
            ("p/note", "checked"),
        ] {
            let annotation = annotations[key].as_str().unwrap_or_default();
            assert!(annotation.contains(expected_text), "{key}: {event}");
        }
        let patch = &annotations["patch.webhook.admission.k8s.io/round_0_index_0"];
        assert_eq!(patch.is_string(), level == "Request", "{event}");
    }
}

#[tokio::test]
async fn a_webhook_for_an_equivalent_version_is_reached_through_the_conversion_webhook() {
    let mut fixture = Fixture::new(|_| add_patch("/color", "green")).await;
    fixture.api = super::versions::with_red_pot().await;
    let matching = |policy: &str| json!({"rules": rules("v2", "pots"), "matchPolicy": policy});
    let webhooks = [
        ("exact", matching("Exact")),
        ("equivalent", matching("Equivalent")),
    ];
    fixture.configure_webhooks("mutating", &webhooks).await;
    let pot = fixture
        .api
        .patch("/apis/example.com/v1/pots/a", "merge", json!({"colour": "blue"}))
        .await
        .expect(200);
    assert_eq!((&pot["colour"], pot.get("color")), (&json!("green"), None));
    let calls = fixture.take_calls(&[
        "/requestKind/version",
        "/kind/version",
        "/oldObject/color",
        "/object/color",
    ]);
    assert_eq!(calls, ["equivalent v1 v2 red blue"]);
}

#[tokio::test]
async fn slow_create_does_not_outlive_its_crd() {
    const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    const POTS: &str = "/apis/example.com/v1/pots";
    let fixture = Fixture::new(|_| json!({})).await;
    let (api, crd) = (&fixture.api, super::versions::crd("pots"));
    api.post(CRDS, crd.clone()).await.expect(201);
    let paused_webhook = json!({"rules": rules("*", "pots"), "timeoutSeconds": 30});
    fixture
        .configure_webhooks("validating", &[("paused", paused_webhook)])
        .await;
    let concurrent_step = async {
        fixture.webhook_server.barrier.wait().await;
        api.delete(&format!("{CRDS}/pots.example.com")).await.expect(200);
        api.post(CRDS, crd).await.expect(201);
        fixture.webhook_server.barrier.wait().await;
    };
    let pot = json!({"apiVersion": "example.com/v1", "kind": "Pot", "metadata": {"name": "a"}});
    let (response, ()) = futures::join!(api.post(POTS, pot), concurrent_step);
    response.expect(404);
    assert_eq!(api.get(POTS).await.expect(200)["items"], json!([]));
}

#[tokio::test]
async fn the_audit_log_names_a_mutating_webhook_that_denies() {
    let fixture = Fixture::new(|_| json!({"allowed": false})).await;
    fixture
        .configure_webhooks("mutating", &[("denies", json!({}))])
        .await;
    let audit_policy =
        json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]});
    let audit_policy = Policy::parse(&audit_policy.to_string()).unwrap();
    let (auditor, mut lines) = Auditor::new(audit_policy, clock::Env::system(), |_| false);
    fixture.api.server.audit(auditor);
    let response = fixture
        .api
        .post(&format!("{CORE}/configmaps"), object_with_name("a"))
        .await;
    assert!(!response.status.is_success());
    let last = std::iter::from_fn(|| lines.try_recv().ok()).last().unwrap();
    let event: Value = serde_json::from_slice(&last.text).unwrap();
    let annotation = &event["annotations"]["mutation.webhook.admission.k8s.io/round_0_index_0"];
    assert!(
        annotation.as_str().unwrap().contains("\"mutated\":false"),
        "{event}"
    );
}

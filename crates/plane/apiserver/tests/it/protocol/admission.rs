//! Admission around every verb, with webhooks over TLS.

use std::sync::{Arc, Mutex};

use apiserver::audit::{Auditor, Policy};
use apiserver::{ApiServer, Config};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use http::{Request, Response};
use machinery::patch::merge_patch;
use rest::listen::{Handle, Limits, serve};
use rest::pki::{Pki, ServingCertificate, server_config};
use rest::{Body, Peer};
use serde_json::{Value, json};
use tokio::sync::Barrier;
use tokio_util::sync::CancellationToken;

use super::harness::Harness;

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const CORE: &str = "/api/v1/namespaces/default";

/// Answers by a function of the webhook's name, and keeps what it was asked. `meet…` waits for another such call,
/// `held` until the test has met it twice, `hang` for ever.
struct Script {
    respond: fn(&str) -> Value,
    asked: Mutex<Vec<(String, Value)>>,
    meeting: Barrier,
}

impl Handle for Script {
    fn handle(self: Arc<Self>, request: Request<Body>, _: Peer) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let name = request.uri().path()[1..].to_owned();
            let body = request.into_body().read(usize::MAX).await.unwrap();
            let mut review: Value = serde_json::from_slice(&body).unwrap();
            if name == "hang" {
                std::future::pending::<()>().await;
            } else if name == "held" {
                self.meeting.wait().await;
                self.meeting.wait().await;
            } else if name.starts_with("meet") {
                self.meeting.wait().await;
            }
            review["response"] = json!({"uid": review["request"]["uid"], "allowed": true});
            merge_patch(&mut review["response"], &(self.respond)(&name));
            self.asked.lock().unwrap().push((name, review["request"].take()));
            Response::new(Body::from(review.to_string().into_bytes()))
        })
    }
}

struct Setup {
    api: Harness,
    script: Arc<Script>,
    port: u16,
    authority: String,
}

impl Setup {
    async fn new(respond: fn(&str) -> Value) -> Self {
        let pki = Pki::ephemeral(&[], &clock::Env::system()).unwrap();
        let authority = pki.ca.certificate_pem();
        let tls = server_config(ServingCertificate::new(&pki.serving).unwrap(), &[authority]).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let script = Arc::new(Script {
            respond,
            asked: Mutex::default(),
            meeting: Barrier::new(2),
        });
        tokio::spawn(serve(
            listener,
            tls,
            script.clone(),
            Limits::default(),
            CancellationToken::new(),
        ));
        Self {
            api: Harness::new().await,
            script,
            port,
            authority: STANDARD.encode(authority),
        }
    }

    /// Sets the webhooks of a phase: each by its name and by how it differs from one that matches everything.
    async fn configure(&self, phase: &str, webhooks: &[(&str, Value)]) {
        let webhooks = Value::from_iter(webhooks.iter().map(|(name, change)| {
            let mut webhook = json!({
                "name": format!("{name}.example.com"), "sideEffects": "None", "admissionReviewVersions": ["v1"],
                "clientConfig": {"url": format!("https://127.0.0.1:{}/{name}", self.port), "caBundle": self.authority},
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

    /// The calls since it was last asked: the webhook's name, and what the request has at some pointers.
    fn asked(&self, pointers: &[&str]) -> Vec<String> {
        let asked = std::mem::take(&mut *self.script.asked.lock().unwrap());
        let line = |(name, request): (String, Value)| {
            let found = pointers
                .iter()
                .map(|pointer| request.pointer(pointer).map_or("-".to_owned(), Value::to_string));
            found.fold(name, |line, word| format!("{line} {}", word.trim_matches('"')))
        };
        asked.into_iter().map(line).collect()
    }
}

fn rules(version: &str, resource: &str) -> Value {
    json!([{"operations": ["*"], "apiGroups": ["*"], "apiVersions": [version], "resources": [resource]}])
}

fn adding(path: &str, value: impl Into<Value>) -> Value {
    let patch = json!([{"op": "add", "path": path, "value": value.into()}]);
    json!({"patchType": "JSONPatch", "patch": STANDARD.encode(patch.to_string())})
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn pod() -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {
        "containers": [{"name": "c", "image": "one"}], "tolerations": [{"key": "k", "operator": "Exists"}],
    }})
}

#[tokio::test]
async fn every_verb_passes_both_phases_once() {
    let setup = Setup::new(|_| json!({})).await;
    setup.configure("mutating", &[("m", json!({}))]).await;
    setup.configure("validating", &[("v", json!({}))]).await;
    let binding = json!({"metadata": {"name": "a"}, "target": {"name": "n"}});
    for (method, path, body, seen) in [
        (
            "POST",
            "configmaps",
            named("a"),
            "CREATE ConfigMap - CreateOptions false",
        ),
        (
            "PUT",
            "configmaps/a",
            named("a"),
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
            named("a"),
            "CREATE Eviction - CreateOptions false",
        ),
        (
            "POST",
            "serviceaccounts",
            named("a"),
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
        let answer = setup
            .api
            .send(
                method,
                &format!("{CORE}/{path}"),
                &headers,
                body.to_string().into(),
            )
            .await;
        let asked = setup.asked(&[
            "/operation",
            "/object/kind",
            "/oldObject/kind",
            "/options/kind",
            "/dryRun",
        ]);
        assert_eq!(
            asked,
            [format!("m {seen}"), format!("v {seen}")],
            "{path}: {answer:?}"
        );
    }
}

#[tokio::test]
async fn bodies_that_are_not_stored_are_shown_in_their_usual_form() {
    let setup = Setup::new(|_| json!({"allowed": false})).await;
    setup.configure("validating", &[("v", json!({}))]).await;
    let eviction = json!({"apiVersion": "policy/v1beta1", "kind": "Eviction", "metadata": {"name": "a"}});
    setup
        .api
        .post(&format!("{CORE}/pods/a/eviction"), eviction)
        .await
        .expect(400);
    setup
        .api
        .get(&format!("{CORE}/pods/a/proxy/admin/"))
        .await
        .expect(400);
    let asked = setup.asked(&["/object/apiVersion", "/object/metadata/namespace", "/object/path"]);
    assert_eq!(asked, ["v policy/v1 default -", "v v1 - /admin/"]);
}

#[tokio::test]
async fn what_a_webhook_adds_is_defaulted_is_nobodys_and_is_shown_to_those_before_it() {
    let setup = Setup::new(|name| match name {
        "sidecar" => adding(
            "/spec/initContainers",
            json!([{"name": "side", "image": "two", "unknown": 1}]),
        ),
        _ => json!({}),
    })
    .await;
    let again = json!({"reinvocationPolicy": "IfNeeded"});
    setup
        .configure(
            "mutating",
            &[("again", again), ("once", json!({})), ("sidecar", json!({}))],
        )
        .await;
    let made = setup.api.post(&format!("{CORE}/pods"), pod()).await.expect(201);
    assert_eq!(
        setup.asked(&["/object/spec/initContainers/0/name"]),
        ["again -", "once -", "sidecar -", "again side"]
    );
    let sidecar = &made["spec"]["initContainers"][0];
    assert_eq!(
        (&sidecar["imagePullPolicy"], &sidecar["unknown"]),
        (&json!("Always"), &Value::Null)
    );
    assert_eq!(sidecar["volumeMounts"][0]["readOnly"], true);
    assert!(!made["metadata"].to_string().contains("initContainers"));
}

#[tokio::test]
async fn a_webhook_changes_another_version_and_a_scale_in_their_own_terms() {
    let setup = Setup::new(|name| match name {
        "old" => adding("/spec/targetCPUUtilizationPercentage", 42),
        _ => adding("/spec/replicas", 4),
    })
    .await;
    let webhooks = [("old", "horizontalpodautoscalers"), ("scale", "*/scale")];
    setup
        .configure(
            "mutating",
            &webhooks.map(|(name, resource)| (name, json!({"rules": rules("v1", resource)}))),
        )
        .await;
    let target = json!({"apiVersion": "v1", "kind": "ReplicationController", "name": "a"});
    let autoscaler = json!({"metadata": {"name": "a"}, "spec": {"maxReplicas": 2, "scaleTargetRef": target}});
    let path = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    let made = setup.api.post(path, autoscaler).await.expect(201);
    assert_eq!(
        made["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"],
        42
    );
    assert_eq!(
        setup.asked(&["/kind/version", "/requestKind/version"]),
        ["old v1 v2"]
    );
    let path = format!("{CORE}/replicationcontrollers");
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod()["spec"]});
    let controller = json!({"metadata": {"name": "a"}, "spec": {"replicas": 1, "template": template}});
    setup.api.post(&path, controller).await.expect(201);
    let scaled = setup
        .api
        .patch(
            &format!("{path}/a/scale"),
            "merge",
            json!({"spec": {"replicas": 9}}),
        )
        .await;
    assert_eq!(scaled.expect(200)["spec"]["replicas"], 4);
    assert_eq!(
        setup.asked(&[
            "/object/kind",
            "/oldObject/spec/replicas",
            "/object/spec/replicas"
        ]),
        ["scale Scale 1 9"]
    );
}

#[tokio::test]
async fn validating_webhooks_run_at_once_and_all_are_heard() {
    let setup =
        Setup::new(|name| json!({"allowed": name == "meet1", "warnings": [name], "status": {"code": 403}}))
            .await;
    setup
        .configure("validating", &[("meet0", json!({})), ("meet1", json!({}))])
        .await;
    let answer = setup.api.post(&format!("{CORE}/configmaps"), named("a")).await;
    assert_eq!(
        Vec::from_iter(answer.headers.get_all("warning")),
        ["299 - \"meet0\"", "299 - \"meet1\""]
    );
    answer.expect(403);
    setup.api.get(&format!("{CORE}/configmaps/a")).await.expect(404);
    let metrics = setup.api.get("/metrics").await.bytes;
    assert!(String::from_utf8_lossy(&metrics).contains("rejection_count_total{name=\"meet0.example.com\""));
}

#[tokio::test]
async fn a_failed_call_follows_the_failure_policy_and_a_bad_patch_is_always_refused() {
    let setup = Setup::new(|name| match name {
        "stranger" => json!({"uid": "other"}),
        "garbage" => json!({"patchType": "JSONPatch", "patch": STANDARD.encode("[".repeat(10_000))}),
        "unfit" => adding("/no/such/path", 1),
        "mistyped" => adding("/data", 1),
        "number" => adding("", 1),
        "moved" => adding("/metadata/namespace", "other"),
        "metadata" => adding("/metadata", 1),
        _ => json!({}),
    })
    .await;
    let other = Pki::ephemeral(&[], &clock::Env::system()).unwrap();
    let other = STANDARD.encode(other.ca.certificate_pem());
    for (name, mut change, words, codes) in [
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
        ("stranger", json!({}), "expected response.uid", [500, 201]),
        ("garbage", json!({}), "undecodable patch", [500, 201]),
        ("unfit", json!({}), "does not apply", [500, 500]),
        ("mistyped", json!({}), "after admission", [500, 500]),
        ("number", json!({}), "does not apply", [500, 500]),
        ("moved", json!({}), "namespace", [400, 400]),
        ("metadata", json!({}), "metadata", [400, 400]),
    ] {
        for (policy, code) in ["Fail", "Ignore"].into_iter().zip(codes) {
            change["failurePolicy"] = policy.into();
            setup.configure("mutating", &[(name, change.clone())]).await;
            let answer = setup
                .api
                .post(&format!("{CORE}/configmaps"), named(name))
                .await
                .expect(code);
            assert!(
                code == 201 || answer["message"].to_string().contains(words),
                "{answer}"
            );
        }
    }
}

#[tokio::test]
async fn a_policy_counts_from_its_binding_to_its_deletion_and_across_a_restart() {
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
    api.post(&format!("{CORE}/configmaps"), named("a"))
        .await
        .expect(201);
    api.post(&format!("{GROUP}/validatingadmissionpolicies"), policy)
        .await
        .expect(201);
    api.post(&secrets, named("a")).await.expect(201);
    api.post(&bindings, binding).await.expect(201);
    api.post(&secrets, named("a")).await.expect(422);
    api.post(&secrets, named("b")).await.expect(201);
    let config = Config::new(
        api.server.source().clone(),
        clock::Env::system(),
        Arc::new(apiserver::authz::AllowAll),
    );
    let api = Harness {
        server: ApiServer::start(config).await.unwrap(),
    };
    api.post(&secrets, named("a")).await.expect(422);
    api.delete(&bindings).await.expect(200);
    api.post(&secrets, named("a")).await.expect(201);
}

#[tokio::test]
async fn applying_a_pod_again_undoes_nothing_that_admission_gave_it() {
    let api = Harness::new().await;
    let path = format!("{CORE}/pods/a?fieldManager=deployer");
    let made = api.patch(&path, "apply", pod()).await.expect(201);
    assert_eq!(made["spec"]["tolerations"][2]["tolerationSeconds"], 300);
    assert_eq!(api.patch(&path, "apply", pod()).await.expect(200), made);
}

#[tokio::test]
async fn what_a_webhook_makes_of_a_binding_must_be_a_binding() {
    let setup = Setup::new(|_| adding("/metadata/annotations", json!({"a": 1}))).await;
    setup.api.post(&format!("{CORE}/pods"), pod()).await.expect(201);
    setup.configure("mutating", &[("m", json!({}))]).await;
    let binding = json!({"metadata": {"name": "a"}, "target": {"name": "n"}});
    let answer = setup.api.post(&format!("{CORE}/pods/a/binding"), binding).await;
    assert!(answer.expect(500).to_string().contains("after admission"));
}

#[tokio::test]
async fn nothing_is_created_in_a_namespace_that_was_deleted_while_a_webhook_was_asked() {
    const OTHER: &str = "/api/v1/namespaces/other";
    let setup = Setup::new(|_| json!({})).await;
    let held = json!({"rules": rules("*", "configmaps"), "timeoutSeconds": 30});
    setup.configure("validating", &[("held", held)]).await;
    let meanwhile = async {
        setup.script.meeting.wait().await;
        setup.api.delete(OTHER).await.expect(200);
        setup.script.meeting.wait().await;
    };
    let path = format!("{OTHER}/configmaps");
    let (answer, ()) = futures::join!(setup.api.post(&path, named("a")), meanwhile);
    answer.expect(403);
}

#[tokio::test]
async fn the_audit_log_tells_what_admission_did_and_shows_patches_only_with_bodies() {
    for level in ["Metadata", "Request"] {
        let setup = Setup::new(|name| match name {
            "adds" => adding("/data", json!({"a": "b"})),
            "stranger" => json!({"uid": "other"}),
            _ => json!({"auditAnnotations": {"seen": "yes"}}),
        })
        .await;
        setup.configure("mutating", &[("adds", json!({}))]).await;
        let ignored = json!({"failurePolicy": "Ignore"});
        setup
            .configure("validating", &[("notes", json!({})), ("stranger", ignored)])
            .await;
        let policy = json!({
            "matchConstraints": {"resourceRules": rules("*", "configmaps")},
            "validations": [{"expression": "false", "message": "unwise"}],
            "auditAnnotations": [{"key": "said", "valueExpression": "'much'"}],
        });
        let binding = json!({"policyName": "p", "validationActions": ["Audit"]});
        for (plural, spec) in [("policies", policy), ("policybindings", binding)] {
            let path = format!("{GROUP}/validatingadmission{plural}");
            let object = json!({"metadata": {"name": "p"}, "spec": spec});
            setup.api.post(&path, object).await.expect(201);
        }
        let audited = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": level}]});
        let audited = Policy::parse(&audited.to_string()).unwrap();
        let (auditor, mut lines) = Auditor::new(audited, clock::Env::system(), |_| false);
        setup.api.server.audit(auditor);

        setup
            .api
            .post(&format!("{CORE}/configmaps"), named("a"))
            .await
            .expect(201);
        let last = std::iter::from_fn(|| lines.try_recv().ok()).last().unwrap();
        let event: Value = serde_json::from_slice(&last.text).unwrap();
        let notes = &event["annotations"];
        for (key, words) in [
            (
                "mutation.webhook.admission.k8s.io/round_0_index_0",
                "\"mutated\":true",
            ),
            (
                "failed-open.validating.webhook.admission.k8s.io/round_0_index_1",
                "stranger.example.com",
            ),
            ("notes.example.com/seen", "yes"),
            ("validation.policy.admission.k8s.io/validation_failure", "unwise"),
            ("p/said", "much"),
        ] {
            let note = notes[key].as_str().unwrap_or_default();
            assert!(note.contains(words), "{key}: {event}");
        }
        let patch = &notes["patch.webhook.admission.k8s.io/round_0_index_0"];
        assert_eq!(patch.is_string(), level == "Request", "{event}");
    }
}

#[tokio::test]
async fn a_webhook_for_an_equivalent_version_is_reached_through_the_conversion_webhook() {
    let mut setup = Setup::new(|_| adding("/color", "green")).await;
    setup.api = super::versions::with_red_pot().await;
    let matching = |policy: &str| json!({"rules": rules("v2", "pots"), "matchPolicy": policy});
    let webhooks = [
        ("exact", matching("Exact")),
        ("equivalent", matching("Equivalent")),
    ];
    setup.configure("mutating", &webhooks).await;
    let pot = setup
        .api
        .patch("/apis/example.com/v1/pots/a", "merge", json!({"colour": "blue"}))
        .await
        .expect(200);
    assert_eq!((&pot["colour"], pot.get("color")), (&json!("green"), None));
    let asked = setup.asked(&[
        "/requestKind/version",
        "/kind/version",
        "/oldObject/color",
        "/object/color",
    ]);
    assert_eq!(asked, ["equivalent v1 v2 red blue"]);
}

#[tokio::test]
async fn a_slow_create_does_not_outlive_its_definition() {
    const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    const POTS: &str = "/apis/example.com/v1/pots";
    let setup = Setup::new(|_| json!({})).await;
    let (api, definition) = (&setup.api, super::versions::definition("pots"));
    api.post(DEFINITIONS, definition.clone()).await.expect(201);
    let held = json!({"rules": rules("*", "pots"), "timeoutSeconds": 30});
    setup.configure("validating", &[("held", held)]).await;
    let meanwhile = async {
        setup.script.meeting.wait().await;
        api.delete(&format!("{DEFINITIONS}/pots.example.com"))
            .await
            .expect(200);
        api.post(DEFINITIONS, definition).await.expect(201);
        setup.script.meeting.wait().await;
    };
    let pot = json!({"apiVersion": "example.com/v1", "kind": "Pot", "metadata": {"name": "a"}});
    let (answer, ()) = futures::join!(api.post(POTS, pot), meanwhile);
    answer.expect(404);
    assert_eq!(api.get(POTS).await.expect(200)["items"], json!([]));
}

#[tokio::test]
async fn the_audit_log_names_a_mutating_webhook_that_denies() {
    let setup = Setup::new(|_| json!({"allowed": false})).await;
    setup.configure("mutating", &[("denies", json!({}))]).await;
    let audited =
        json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]});
    let audited = Policy::parse(&audited.to_string()).unwrap();
    let (auditor, mut lines) = Auditor::new(audited, clock::Env::system(), |_| false);
    setup.api.server.audit(auditor);
    let answer = setup.api.post(&format!("{CORE}/configmaps"), named("a")).await;
    assert!(!answer.status.is_success());
    let last = std::iter::from_fn(|| lines.try_recv().ok()).last().unwrap();
    let event: Value = serde_json::from_slice(&last.text).unwrap();
    let note = &event["annotations"]["mutation.webhook.admission.k8s.io/round_0_index_0"];
    assert!(note.as_str().unwrap().contains("\"mutated\":false"), "{event}");
}

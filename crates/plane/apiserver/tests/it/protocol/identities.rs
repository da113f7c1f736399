//! Tests that a write keeps the name, namespace and kind in its URL, even if the body omits or contradicts them.

use machinery::patch::merge_diff;
use serde_json::{Value, json};

use super::harness::{Harness, signing_request};

const DEFAULT_NAMESPACE: &str = "/api/v1/namespaces/default";
const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/default/deployments/x";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const CSRS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";

/// The ways in which a test body is incomplete or wrong.
const DEFECTS: [&str; 17] = [
    "no name",
    "empty name",
    "null name",
    "other name",
    "no namespace",
    "empty namespace",
    "other namespace",
    "no apiVersion",
    "other apiVersion",
    "no kind",
    "other kind",
    "no apiVersion and kind",
    "no metadata",
    "null metadata",
    "metadata as a list",
    "nothing but apiVersion and kind",
    "nothing",
];

fn with_defect(valid: &Value, defect: &str) -> Value {
    let mut body = valid.clone();
    let metadata = |body: &mut Value, field: &str, value: Option<Value>| {
        let map = body["metadata"].as_object_mut().unwrap();
        match value {
            Some(value) => map.insert(field.to_owned(), value),
            None => map.remove(field),
        };
    };
    let mut without = |fields: &[&str]| {
        let map = body.as_object_mut().unwrap();
        map.retain(|field, _| !fields.contains(&field.as_str()));
    };
    match defect {
        "no name" => metadata(&mut body, "name", None),
        "empty name" => metadata(&mut body, "name", Some(json!(""))),
        "null name" => metadata(&mut body, "name", Some(Value::Null)),
        "other name" => metadata(&mut body, "name", Some(json!("y"))),
        "no namespace" => metadata(&mut body, "namespace", None),
        "empty namespace" => metadata(&mut body, "namespace", Some(json!(""))),
        "other namespace" => metadata(&mut body, "namespace", Some(json!("other"))),
        "no apiVersion" => without(&["apiVersion"]),
        "other apiVersion" => body["apiVersion"] = json!("foo/v1"),
        "no kind" => without(&["kind"]),
        "other kind" => body["kind"] = json!("Node"),
        "no apiVersion and kind" => without(&["apiVersion", "kind"]),
        "no metadata" => without(&["metadata"]),
        "null metadata" => body["metadata"] = Value::Null,
        "metadata as a list" => body["metadata"] = json!([]),
        "nothing but apiVersion and kind" => {
            body = json!({"apiVersion": valid["apiVersion"], "kind": valid["kind"]});
        }
        "nothing" => body = json!({}),
        other => panic!("unknown defect: {other}"),
    }
    body
}

const MISSING_NAME: &str =
    "the name of the object (x based on URL) was undeterminable: name must be provided";
const WRONG_NAME: &str = "the name of the object (y) does not match the name on the URL (x)";
const WRONG_NAMESPACE: &str =
    "the namespace of the provided object does not match the namespace sent on the request";
const INVALID_TYPE: &str = "invalid object type: ";

/// Returns the start of the expected 400 message, or `None` if the request should succeed with 200. These are
/// kube-apiserver's responses, except that kube-apiserver returns 422 or 500 for some bodies that it cannot decode.
fn expected_error(verb: &str, is_custom: bool, namespaced: bool, defect: &str) -> Option<&'static str> {
    let is_untyped = matches!(
        defect,
        "no apiVersion" | "no kind" | "no apiVersion and kind" | "nothing"
    );
    match (verb, defect) {
        (_, "other name") => Some(WRONG_NAME),
        (_, "no namespace" | "empty namespace") => None,
        (_, "other namespace") => namespaced.then_some(WRONG_NAMESPACE),
        (_, "metadata as a list") => Some("metadata must be an object"),
        ("apply", _) if is_untyped || defect.starts_with("other") => Some(INVALID_TYPE),
        ("apply", "empty name" | "null name") => Some(MISSING_NAME),
        // The name defaults to the target object's.
        ("apply", _) => None,
        (_, _) if is_untyped && is_custom => Some("Object '"),
        (
            _,
            "no name"
            | "empty name"
            | "null name"
            | "no metadata"
            | "null metadata"
            | "nothing"
            | "nothing but apiVersion and kind",
        ) => Some(MISSING_NAME),
        // `kind` is not a field of the typed object being patched.
        ("strategic", _) => None,
        ("put", "no apiVersion" | "no kind" | "no apiVersion and kind") => None,
        (_, "no kind") => None,
        (_, "no apiVersion" | "no apiVersion and kind") => Some(MISSING_NAME),
        (_, "other apiVersion") => Some("the API version in the data (foo/v1) does not match"),
        (_, "other kind") => Some("the kind in the data (Node) does not match"),
        (verb, defect) => panic!("{verb} {defect}"),
    }
}

async fn start_with_objects() -> Harness {
    let api = Harness::new().await;
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {
        "spec": {"type": "object", "properties": {"replicas": {"type": "integer"}}},
        "status": {"type": "object", "properties": {"replicas": {"type": "integer"}}}}}});
    let crd = json!({
        "metadata": {"name": "widgets.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema, "subresources": {
                "status": {}, "scale": {"specReplicasPath": ".spec.replicas",
                    "statusReplicasPath": ".status.replicas"}}}]},
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
    });
    api.post(CRDS, crd).await.expect(201);
    let metadata = json!({"name": "x", "labels": {"demo": "yes"}, "finalizers": ["example.com/keep"]});
    let pod = json!({"containers": [{"name": "c", "image": "i"}]});
    let maps = format!("{DEFAULT_NAMESPACE}/configmaps");
    for (list, body) in [
        (&*maps, json!({"data": {"a": "1"}})),
        (
            &*format!("{DEFAULT_NAMESPACE}/secrets"),
            json!({"data": {"a": "MQ=="}}),
        ),
        (&*format!("{DEFAULT_NAMESPACE}/pods"), json!({"spec": pod})),
        (&*format!("{DEFAULT_NAMESPACE}/serviceaccounts"), json!({})),
        ("/api/v1/namespaces", json!({})),
        (
            "/apis/rbac.authorization.k8s.io/v1/clusterroles",
            json!({"rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]}),
        ),
        (
            CSRS,
            json!({"spec": {"request": signing_request(), "signerName": "a.b/c", "usages": ["client auth"]}}),
        ),
        (
            DEPLOYMENT.strip_suffix("/x").unwrap(),
            json!({"spec": {"replicas": 1, "selector": {"matchLabels": {"a": "b"}},
                "template": {"metadata": {"labels": {"a": "b"}}, "spec": pod}}}),
        ),
        (
            WIDGETS,
            json!({"apiVersion": "example.com/v1", "kind": "Widget", "spec": {"replicas": 1}}),
        ),
    ] {
        let mut body = body.clone();
        body["metadata"] = metadata.clone();
        api.post(list, body).await.expect(201);
    }
    api
}

#[tokio::test]
async fn rejects_a_body_without_its_identity() {
    let api = start_with_objects().await;
    let patches: &[&str] = &["put", "json", "merge", "strategic", "apply"];
    for (object, subresource, verbs) in [
        (format!("{DEFAULT_NAMESPACE}/configmaps/x"), "", patches),
        (format!("{DEFAULT_NAMESPACE}/secrets/x"), "", patches),
        (
            "/apis/rbac.authorization.k8s.io/v1/clusterroles/x".to_owned(),
            "",
            patches,
        ),
        ("/api/v1/namespaces/x".to_owned(), "", patches),
        ("/api/v1/namespaces/x".to_owned(), "/status", patches),
        ("/api/v1/namespaces/x".to_owned(), "/finalize", &["put"]),
        (format!("{CSRS}/x"), "/approval", patches),
        (format!("{CSRS}/x"), "/status", patches),
        (format!("{DEFAULT_NAMESPACE}/pods/x"), "", patches),
        (format!("{DEFAULT_NAMESPACE}/pods/x"), "/status", patches),
        (format!("{DEFAULT_NAMESPACE}/pods/x"), "/resize", patches),
        (
            format!("{DEFAULT_NAMESPACE}/pods/x"),
            "/ephemeralcontainers",
            patches,
        ),
        (DEPLOYMENT.to_owned(), "", patches),
        (DEPLOYMENT.to_owned(), "/status", patches),
        (DEPLOYMENT.to_owned(), "/scale", patches),
        (format!("{WIDGETS}/x"), "", patches),
        (format!("{WIDGETS}/x"), "/status", patches),
        (format!("{WIDGETS}/x"), "/scale", &["put", "json", "merge"]),
    ] {
        let uri = format!("{object}{subresource}");
        let is_custom = object.starts_with(WIDGETS);
        let namespaced = object.contains("/namespaces/default/");
        for (verb, defect) in verbs
            .iter()
            .flat_map(|verb| DEFECTS.map(|defect| (*verb, defect)))
        {
            if verb == "strategic" && is_custom {
                continue;
            }
            let case = format!("{verb} {uri} with {defect}");
            let before = api.get(&object).await.expect(200);
            let valid = match subresource {
                "/scale" => api.get(&uri).await.expect(200),
                _ => before.clone(),
            };
            let response = match verb {
                "put" => api.put(&uri, with_defect(&valid, defect)).await,
                "json" => {
                    let patch = json!([{"op": "replace", "path": "", "value": with_defect(&valid, defect)}]);
                    api.patch(&uri, verb, patch).await
                }
                "apply" => {
                    let named = json!({"name": "x", "namespace": valid["metadata"]["namespace"]});
                    let config =
                        json!({"apiVersion": valid["apiVersion"], "kind": valid["kind"], "metadata": named});
                    let config = with_defect(&config, defect);
                    api.patch(&format!("{uri}?fieldManager=m"), verb, config).await
                }
                _ => {
                    api.patch(&uri, verb, merge_diff(&valid, &with_defect(&valid, defect)))
                        .await
                }
            };
            let (code, body) = (response.status.as_u16(), response.json());
            let after = api.get(&object).await.expect(200);
            match expected_error(verb, is_custom && subresource != "/scale", namespaced, defect) {
                None => {
                    assert_eq!(code, 200, "{case}: {body}");
                    for field in ["apiVersion", "kind"] {
                        assert_eq!(after[field], before[field], "{case}");
                    }
                    for field in ["name", "namespace", "uid", "labels", "finalizers"] {
                        assert_eq!(after["metadata"][field], before["metadata"][field], "{case}");
                    }
                }
                // Kubernetes' response to any apply with a type error.
                Some(_) if (verb, defect, code) == ("apply", "metadata as a list", 500) => {
                    assert_eq!(after, before, "{case}");
                }
                Some(message) => {
                    assert_eq!(
                        (code, &body["reason"]),
                        (400, &json!("BadRequest")),
                        "{case}: {body}"
                    );
                    let actual = body["message"].as_str().unwrap();
                    assert!(actual.starts_with(message), "{case}: {actual}");
                    assert_eq!(after, before, "{case}");
                }
            }
        }
    }
}

#[tokio::test]
async fn patch_cannot_erase_an_object() {
    let api = start_with_objects().await;
    for (object, is_custom) in [
        (format!("{DEFAULT_NAMESPACE}/secrets/x"), false),
        (DEPLOYMENT.to_owned(), false),
        (format!("{DEPLOYMENT}/status"), false),
        (format!("{DEPLOYMENT}/scale"), false),
        (format!("{WIDGETS}/x"), true),
    ] {
        let before = api.get(&object).await.expect(200);
        let strategic = [
            json!({"$patch": "delete"}),
            json!({"$patch": "replace"}),
            json!({"metadata": {"$patch": "delete"}}),
            json!({"metadata": {"$patch": "replace"}}),
        ];
        let json = [
            json!([{"op": "remove", "path": "/metadata"}]),
            json!([{"op": "remove", "path": "/metadata/name"}]),
            json!([{"op": "replace", "path": "/metadata", "value": {}}]),
        ];
        let strategic = strategic.into_iter().filter(|_| !is_custom);
        let patches = strategic.map(|patch| ("strategic", patch));
        for (kind, patch) in patches.chain(json.map(|patch| ("json", patch))) {
            let rejected = api.patch(&object, kind, patch.clone()).await.expect(400);
            assert_eq!(rejected["message"], MISSING_NAME, "{object} {patch}");
        }
        assert_eq!(api.get(&object).await.expect(200), before);
    }
}

/// An apply or update that creates an object must include its name in the body.
#[tokio::test]
async fn create_by_apply_or_update_needs_a_name() {
    let api = start_with_objects().await;
    let typed = json!({"apiVersion": "v1", "kind": "ConfigMap"});
    let with = |metadata: Value| {
        let mut config = typed.clone();
        config["metadata"] = metadata;
        config
    };
    let uri = format!("{DEFAULT_NAMESPACE}/configmaps/new");
    let nameless = MISSING_NAME.replace("(x ", "(new ");
    for (config, message) in [
        (typed.clone(), &*nameless),
        (with(json!({})), &nameless),
        (with(json!({"name": ""})), &nameless),
        (with(json!({"name": null})), &nameless),
        (json!({}), "invalid object type: /, Kind="),
        (
            json!({"metadata": {"name": "new"}}),
            "invalid object type: /, Kind=",
        ),
        (json!({"apiVersion": "v1"}), "invalid object type: /v1, Kind="),
        (
            json!({"apiVersion": "v1", "kind": "Secret"}),
            "invalid object type: /v1, Kind=Secret",
        ),
        (
            json!({"apiVersion": "v2", "kind": "ConfigMap"}),
            "invalid object type: /v2, Kind=ConfigMap",
        ),
    ] {
        let rejected = api
            .patch(&format!("{uri}?fieldManager=m"), "apply", config.clone())
            .await;
        assert_eq!(rejected.expect(400)["message"], *message, "{config}");
    }
    api.get(&uri).await.expect(404);
    let applied = api
        .patch(
            &format!("{uri}?fieldManager=m"),
            "apply",
            with(json!({"name": "new"})),
        )
        .await;
    assert_eq!(applied.expect(201)["metadata"]["namespace"], "default");

    let lease = "/apis/coordination.k8s.io/v1/namespaces/default/leases/new";
    let rejected = api.put(lease, json!({})).await.expect(400);
    assert_eq!(rejected["message"], *nameless);
    api.get(lease).await.expect(404);
    api.put(lease, json!({"metadata": {"name": "new"}}))
        .await
        .expect(201);
}

#[tokio::test]
async fn subresource_bodies_must_name_their_object() {
    let api = start_with_objects().await;
    let pod = format!("{DEFAULT_NAMESPACE}/pods/x");
    let account = format!("{DEFAULT_NAMESPACE}/serviceaccounts/x");
    let other_kind = "the kind in the data (Node) does not match";
    let other_version = "the API version in the data (foo/v1) does not match";
    for (uri, api_version, kind) in [
        (format!("{pod}/binding"), "v1", "Binding"),
        (format!("{pod}/eviction"), "policy/v1", "Eviction"),
        (
            format!("{account}/token"),
            "authentication.k8s.io/v1",
            "TokenRequest",
        ),
    ] {
        let valid = json!({"apiVersion": api_version, "kind": kind, "spec": {"audiences": ["a"]},
            "metadata": {"name": "x", "namespace": "default"}, "target": {"kind": "Node", "name": "n"}});
        let before = api.get(&pod).await.expect(200);
        for (defect, message) in [
            ("other namespace", WRONG_NAMESPACE),
            ("other kind", other_kind),
            ("other apiVersion", other_version),
            ("metadata as a list", "metadata must be an object"),
            ("no name", "name in URL does not match name in "),
            ("empty name", "name in URL does not match name in "),
            ("other name", "name in URL does not match name in "),
            ("no metadata", "name in URL does not match name in "),
            ("nothing", "name in URL does not match name in "),
        ] {
            // A TokenRequest may omit the account's name.
            if kind == "TokenRequest" && message.starts_with("name") {
                continue;
            }
            let rejected = api.post(&uri, with_defect(&valid, defect)).await.expect(400);
            let actual = rejected["message"].as_str().unwrap();
            assert!(actual.starts_with(message), "{uri} {defect}: {actual}");
            assert_eq!(api.get(&pod).await.expect(200), before, "{uri} {defect}");
        }
        if kind == "Binding" {
            api.post(&uri, with_defect(&valid, "no apiVersion and kind"))
                .await
                .expect(201);
        }
    }
    for version in ["policy/v1beta1", "policy/v1"] {
        let eviction = json!({"apiVersion": version, "kind": "Eviction", "metadata": {"name": "x"}});
        api.post(&format!("{pod}/eviction"), eviction).await.expect(201);
    }
}

#[tokio::test]
async fn writes_cannot_change_uid_or_deletion_timestamp() {
    let api = start_with_objects().await;
    let time = "2020-01-01T00:00:00Z";
    for (uri, kind) in [
        (format!("{DEFAULT_NAMESPACE}/configmaps/x"), "ConfigMap"),
        (DEPLOYMENT.to_owned(), "Deployment.apps"),
        (format!("{DEPLOYMENT}/status"), "Deployment.apps"),
        (format!("{WIDGETS}/x"), "Widget.example.com"),
    ] {
        let before = api.get(&uri).await.expect(200);
        for (field, value) in [
            ("uid", json!("z")),
            ("deletionTimestamp", json!(time)),
            ("deletionGracePeriodSeconds", json!(5)),
        ] {
            let metadata = json!({"name": "x", field: value});
            let typed =
                json!({"apiVersion": before["apiVersion"], "kind": before["kind"], "metadata": metadata});
            let mut valid = before.clone();
            valid["metadata"][field] = value.clone();
            let apply = format!("{uri}?fieldManager=m");
            let put = if field == "uid" { 409 } else { 422 };
            for (response, code) in [
                (
                    api.patch(&uri, "merge", json!({"metadata": {field: value}}))
                        .await,
                    422,
                ),
                (api.patch(&apply, "apply", typed).await, 422),
                (api.put(&uri, valid).await, put),
            ] {
                let rejected = response.expect(code);
                if code == 422 {
                    assert_eq!(
                        rejected["message"],
                        format!(
                            "{kind} \"x\" is invalid: metadata.{field}: Invalid value: {value}: field is immutable"
                        ),
                    );
                }
            }
        }
        assert_eq!(api.get(&uri).await.expect(200), before);
        // Omitted or unchanged values are accepted.
        for metadata in [json!({"uid": null}), json!({"uid": before["metadata"]["uid"]})] {
            api.patch(&uri, "merge", json!({"metadata": metadata}))
                .await
                .expect(200);
        }
    }
    // A custom resource's status update ignores all other fields.
    let status = format!("{WIDGETS}/x/status");
    let metadata = json!({"metadata": {"deletionTimestamp": time}});
    let written = api.patch(&status, "merge", metadata).await.expect(200);
    assert_eq!(written["metadata"]["deletionTimestamp"], Value::Null);
    // A terminating object keeps its `deletionTimestamp`, even if a write omits it.
    let uri = format!("{DEFAULT_NAMESPACE}/configmaps/x");
    api.delete(&uri).await.expect(200);
    let terminating = api.get(&uri).await.expect(200);
    for value in [json!(time), Value::Null] {
        let patch = json!({"metadata": {"deletionTimestamp": value}});
        let patched = api.patch(&uri, "merge", patch).await.expect(200);
        assert_eq!(
            patched["metadata"]["deletionTimestamp"],
            terminating["metadata"]["deletionTimestamp"]
        );
    }
}

//! Tests CRDs and custom resources.

use serde_json::{Value, json};

use super::harness::Harness;

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

fn widget_crd() -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "required": ["spec"], "properties": {
        "spec": {"type": "object", "required": ["size"], "properties": {
            "size": {"type": "integer", "minimum": 1}, "colour": {"type": "string", "default": "red"},
            "replicas": {"type": "integer"}}},
        "status": {"type": "object", "properties": {"phase": {"type": "string"}, "replicas": {"type": "integer"}}}}}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget", "shortNames": ["wd"], "categories": ["all"]},
            "versions": [
                {"name": "v1", "served": true, "storage": true, "schema": schema,
                    "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.replicas",
                        "statusReplicasPath": ".status.replicas"}},
                    "additionalPrinterColumns": [
                        {"name": "Size", "type": "integer", "jsonPath": ".spec.size"},
                        {"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"}]},
                {"name": "v1beta1", "served": true, "storage": false, "schema": schema, "deprecated": true},
            ]},
    })
}

fn widget(name: &str, size: i64) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": {"size": size}})
}

#[tokio::test]
async fn crd_takes_effect_immediately() {
    let api = Harness::new().await;
    api.post(WIDGETS, widget("a", 1)).await.expect(404);
    api.post(CRDS, widget_crd()).await.expect(201);
    let created = api.get(&format!("{CRDS}/widgets.example.com")).await.expect(200);
    assert_eq!(created["status"]["conditions"][1]["type"], "Established");
    assert_eq!(created["status"]["conditions"][1]["status"], "True");
    assert_eq!(created["status"]["acceptedNames"]["listKind"], "WidgetList");

    let mut desired = widget("a", 1);
    desired["spec"]["unknown"] = json!(true);
    desired["status"] = json!({"phase": "ignored on create"});
    let response = api.post(WIDGETS, desired).await;
    assert_eq!(
        response.headers["warning"],
        "299 - \"unknown field \\\"spec.unknown\\\"\""
    );
    let created = response.expect(201);
    assert_eq!(created["spec"], json!({"size": 1, "colour": "red"}));
    assert!(created["status"].is_null());
    assert_eq!(created["metadata"]["generation"], 1);

    let status = api.post(WIDGETS, widget("b", 0)).await.expect(422);
    assert_eq!(
        status["message"],
        "Widget.example.com \"b\" is invalid: spec.size: Invalid value: 0: spec.size in body should be greater \
         than or equal to 1"
    );
    api.delete(&format!("{CRDS}/widgets.example.com"))
        .await
        .expect(200);
    api.get(&format!("{CRDS}/widgets.example.com")).await.expect(404);
    api.get(&format!("{WIDGETS}/a")).await.expect(404);
}

#[tokio::test]
async fn subresources_are_separate_and_versions_differ_in_name_only() {
    let api = Harness::new().await;
    api.post(CRDS, widget_crd()).await.expect(201);
    api.post(WIDGETS, widget("a", 1)).await.expect(201);
    let uri = format!("{WIDGETS}/a");
    let changed = api
        .patch(
            &format!("{uri}/status"),
            "merge",
            json!({"status": {"phase": "Good"}, "spec": {"size": 7}}),
        )
        .await
        .expect(200);
    assert_eq!(changed["status"]["phase"], "Good");
    assert_eq!(changed["spec"]["size"], 1);
    assert_eq!(changed["metadata"]["generation"], 1);
    let changed = api
        .patch(
            &uri,
            "merge",
            json!({"status": {"phase": "Bad"}, "spec": {"size": 7}}),
        )
        .await
        .expect(200);
    assert_eq!(changed["status"]["phase"], "Good");
    assert_eq!(changed["metadata"]["generation"], 2);
    let mut unversioned = widget("a", 2);
    let status = api.put(&uri, unversioned.clone()).await.expect(422);
    assert!(
        status["message"]
            .as_str()
            .unwrap()
            .contains("must be specified for an update")
    );
    unversioned["metadata"]["resourceVersion"] = changed["metadata"]["resourceVersion"].clone();
    api.put(&uri, unversioned).await.expect(200);

    let unknown = api.get(&format!("{uri}/scale")).await.expect(500);
    assert_eq!(
        unknown["message"],
        "Internal error occurred: the spec replicas field \".spec.replicas\" does not exist"
    );
    let scale = api
        .patch(&format!("{uri}/scale"), "merge", json!({"spec": {"replicas": 3}}))
        .await
        .expect(200);
    assert_eq!(scale["kind"], "Scale");
    assert_eq!(scale["spec"]["replicas"], 3);
    assert_eq!(api.get(&uri).await.expect(200)["spec"]["replicas"], 3);

    let old = api.get(&uri.replace("/v1/", "/v1beta1/")).await;
    assert_eq!(
        old.headers["warning"],
        "299 - \"example.com/v1beta1 Widget is deprecated; use example.com/v1 Widget\""
    );
    assert_eq!(old.expect(200)["apiVersion"], "example.com/v1beta1");
    let list = api.get("/apis/example.com/v1beta1/widgets").await.expect(200);
    assert_eq!(list["items"][0]["apiVersion"], "example.com/v1beta1");
    api.patch(&uri, "strategic", json!({})).await.expect(415);
}

#[tokio::test]
async fn object_finalizers_block_crd_deletion() {
    let api = Harness::new().await;
    api.post(CRDS, widget_crd()).await.expect(201);
    let mut with_finalizer = widget("blocked", 1);
    with_finalizer["metadata"]["finalizers"] = json!(["example.com/wait"]);
    api.post(WIDGETS, with_finalizer).await.expect(201);
    api.post(WIDGETS, widget("free", 1)).await.expect(201);
    api.delete(&format!("{CRDS}/widgets.example.com"))
        .await
        .expect(200);
    api.get(&format!("{CRDS}/widgets.example.com")).await.expect(200);
    api.get(&format!("{WIDGETS}/free")).await.expect(404);
    api.post(WIDGETS, widget("late", 1)).await.expect(403);
    api.patch(
        &format!("{WIDGETS}/blocked"),
        "merge",
        json!({"metadata": {"finalizers": null}}),
    )
    .await
    .expect(200);
    api.get(&format!("{CRDS}/widgets.example.com")).await.expect(404);
    api.get(WIDGETS).await.expect(404);
}

#[tokio::test]
async fn validation_ratchets_under_a_stricter_crd() {
    let api = Harness::new().await;
    api.post(CRDS, widget_crd()).await.expect(201);
    let mut with_finalizer = widget("blocked", 100);
    with_finalizer["metadata"]["finalizers"] = json!(["example.com/wait"]);
    api.post(WIDGETS, with_finalizer).await.expect(201);
    let spec = "/spec/versions/0/schema/openAPIV3Schema/properties/spec";
    let stricter = json!([
        {"op": "add", "path": format!("{spec}/properties/size/maximum"), "value": 10},
        {"op": "add", "path": format!("{spec}/required/-"), "value": "replicas"},
    ]);
    let crd = format!("{CRDS}/widgets.example.com");
    api.patch(&crd, "json", stricter).await.expect(200);
    api.post(WIDGETS, widget("new", 100)).await.expect(422);
    let uri = format!("{WIDGETS}/blocked");
    api.patch(
        &format!("{uri}/status"),
        "merge",
        json!({"status": {"phase": "Good"}}),
    )
    .await
    .expect(200);
    let status = api
        .patch(&uri, "merge", json!({"spec": {"replicas": 1, "size": 99}}))
        .await
        .expect(422);
    assert_eq!(
        status["details"]["causes"],
        json!([{"reason": "FieldValueInvalid", "field": "spec.size",
            "message": "Invalid value: 99: spec.size in body should be less than or equal to 10"}])
    );
    api.patch(&uri, "merge", json!({"spec": {"replicas": 1}}))
        .await
        .expect(200);
    api.delete(&crd).await.expect(200);
    api.patch(&uri, "merge", json!({"metadata": {"finalizers": null}}))
        .await
        .expect(200);
    api.get(&crd).await.expect(404);
}

#[tokio::test]
async fn crds_need_structural_schemas_and_valid_rules() {
    let api = Harness::new().await;
    let crd_with = |field: Value, rule: Option<&str>| {
        let mut spec = json!({"type": "object", "properties": {"a": field, "n": {"type": "integer"}}});
        if let Some(rule) = rule {
            spec["x-kubernetes-validations"] = json!([{"rule": rule}]);
        }
        let mut crd = widget_crd();
        for version in crd["spec"]["versions"].as_array_mut().unwrap() {
            version["schema"]["openAPIV3Schema"]["properties"]["spec"] = spec.clone();
        }
        crd
    };
    let spec = "spec.validation.openAPIV3Schema.properties[spec]";
    for (crd, field, message) in [
        (
            crd_with(json!({}), None),
            format!("{spec}.properties[a].type"),
            "Required value: must not be empty for specified object fields",
        ),
        (
            crd_with(json!({"type": "string"}), Some("self.n >")),
            format!("{spec}.x-kubernetes-validations[0].rule"),
            "compilation failed: ERROR: <input>:1:9: Syntax error",
        ),
        (
            crd_with(json!({"type": "string"}), Some("self.m > 1")),
            format!("{spec}.x-kubernetes-validations[0].rule"),
            "compilation failed: ERROR: <input>:1:5: undefined field 'm'",
        ),
        (
            crd_with(
                json!({"type": "array", "items": {"type": "integer", "x-kubernetes-validations": [{"rule": "self == oldSelf"}]}}),
                None,
            ),
            format!("{spec}.properties[a].items.x-kubernetes-validations[0].rule"),
            "Invalid value: \"self == oldSelf\": oldSelf cannot be used on the uncorrelatable portion of the schema \
             within spec.validation.openAPIV3Schema.properties[spec].properties[a]",
        ),
        (
            crd_with(json!({"type": "integer", "default": "x"}), None),
            format!("{spec}.properties[a].default"),
            "Invalid value: \"string\":  in body must be of type integer: \"string\"",
        ),
    ] {
        let rejected = api.post(CRDS, crd).await.expect(422);
        let causes = &rejected["details"]["causes"];
        assert_eq!(causes[0]["field"], field.as_str(), "{rejected}");
        assert!(
            causes[0]["message"].as_str().unwrap().contains(message),
            "{rejected}"
        );
    }
    // Versions with different schemas are reported separately.
    let mut different_schemas = crd_with(json!({}), None);
    different_schemas["spec"]["versions"][1]["schema"]["openAPIV3Schema"] = json!({"type": "object"});
    let rejected = api.post(CRDS, different_schemas).await.expect(422);
    assert_eq!(
        rejected["details"]["causes"][0]["field"],
        "spec.versions[0].schema.openAPIV3Schema.properties[spec].properties[a].type"
    );

    // Every violated rule is reported.
    let mut two_rules = crd_with(json!({"type": "string"}), Some("self.n < 5"));
    for version in two_rules["spec"]["versions"].as_array_mut().unwrap() {
        version["schema"]["openAPIV3Schema"]["properties"]["spec"]["x-kubernetes-validations"]
            .as_array_mut()
            .unwrap()
            .push(json!({"rule": "self.n != 9", "message": "nine is taken"}));
    }
    api.post(CRDS, two_rules).await.expect(201);
    let mut object = widget("w", 1);
    object["spec"] = json!({"n": 9});
    let rejected = api.post(WIDGETS, object).await.expect(422);
    assert_eq!(
        rejected["details"]["causes"].as_array().unwrap().len(),
        2,
        "{rejected}"
    );
    api.delete(&format!("{CRDS}/widgets.example.com"))
        .await
        .expect(200);

    let rule = "duration(self.a) < duration('1h') && (!has(self.n) || self.n == 3)";
    api.post(CRDS, crd_with(json!({"type": "string"}), Some(rule)))
        .await
        .expect(201);
    let mut object = widget("w", 1);
    object["spec"] = json!({"a": "2h"});
    let rejected = api.post(WIDGETS, object.clone()).await.expect(422);
    assert_eq!(
        rejected["details"]["causes"][0]["message"],
        format!("Invalid value: \"object\": failed rule: {rule}")
    );
    object["spec"] = json!({"a": "59m", "n": 3});
    api.post(WIDGETS, object).await.expect(201);
}

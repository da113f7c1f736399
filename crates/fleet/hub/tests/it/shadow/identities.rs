//! A write cannot change the name or type that a template has in its URL.

use fleet_api::apps;
use serde_json::{Value, json};

use super::{APPLY, DEPLOYMENTS, Fixture, deployment};

const NO_NAME: &str = "the name of the object (web based on URL) was undeterminable: name must be provided";

#[tokio::test(start_paused = true)]
async fn rejects_a_body_without_name_or_type() {
    let fixture = Fixture::start().await;
    fixture.create(DEPLOYMENTS, &deployment("web")).await;
    let widget = json!({"apiVersion": "example.io/v1", "kind": "Widget", "metadata": {"name": "web"}});
    fixture.create("/namespaces/shop/widgets", &widget).await;
    let without = |complete: &Value, fields: &[&str]| {
        let mut body = complete.clone();
        for field in fields {
            let (parent, field) = field.rsplit_once('/').expect("a pointer");
            let map = body.pointer_mut(parent).and_then(Value::as_object_mut);
            map.expect("an object").remove(field);
        }
        body
    };
    let patch = |kind: &'static str| ("PATCH", format!("application/{kind}"));
    for (path, manifest) in [
        (format!("{DEPLOYMENTS}/web"), "deployments.shop.web"),
        (format!("{DEPLOYMENTS}/web/scale"), "deployments.shop.web"),
        ("/namespaces/shop/widgets/web".to_owned(), "widgets.shop.web"),
    ] {
        let is_scale = path.ends_with("/scale");
        let before = fixture.manifest(manifest).await;
        let (_, complete) = fixture.send("GET", &path, &[], &Value::Null).await;
        let untyped: &[&str] = &["/apiVersion", "/kind"];
        for (removed, expected) in [
            (&["/metadata/name"] as &[&str], NO_NAME),
            (&["/metadata"], NO_NAME),
            (
                &["/apiVersion", "/kind", "/metadata"],
                "the object provided is a \"\" of \"\"",
            ),
            (&["/kind"], "the object provided is a \"\" of "),
            (&["/apiVersion"], "the object provided is a "),
            (untyped, "the object provided is a \"\" of \"\""),
        ] {
            // A Scale's missing type is defaulted.
            let expected = match (is_scale, removed.contains(&"/metadata")) {
                (true, false) if removed != ["/metadata/name"] => continue,
                (true, _) => NO_NAME,
                (false, _) => expected,
            };
            let body = without(&complete, removed);
            let replaced = json!([{"op": "replace", "path": "", "value": body}]);
            let (_, json_patch) = patch("json-patch+json");
            let merge = machinery::patch::merge_diff(&complete, &body);
            let (_, merge_patch) = patch("merge-patch+json");
            for (verb, kind, body) in [
                ("PUT", "application/json", &body),
                ("PATCH", &json_patch, &replaced),
                ("PATCH", &merge_patch, &merge),
            ] {
                let (status, error) = fixture.send(verb, &path, &[("content-type", kind)], body).await;
                assert_eq!(status, 400, "{kind} {path} without {removed:?}: {error}");
                let message = error["message"].as_str().expect("text");
                assert!(
                    message.starts_with(expected),
                    "{kind} {path} without {removed:?}: {message}"
                );
            }
        }
        let renamed = json!({"apiVersion": complete["apiVersion"], "kind": complete["kind"], "metadata": {"name": "other"}});
        let (status, _) = fixture.send("PUT", &path, &[], &renamed).await;
        assert_eq!(status, 400);
        assert_eq!(fixture.manifest(manifest).await, before, "{path}");
    }
    let strategic = [("content-type", "application/strategic-merge-patch+json")];
    for body in [
        json!({"$patch": "delete"}),
        json!({"metadata": {"$patch": "delete"}}),
    ] {
        let (status, _) = fixture
            .send("PATCH", &format!("{DEPLOYMENTS}/web"), &strategic, &body)
            .await;
        assert_eq!(status, 400, "{body}");
    }
}

/// Only the name may be omitted, and only if the template exists.
#[tokio::test(start_paused = true)]
async fn apply_requires_api_version_and_kind() {
    let fixture = Fixture::start().await;
    fixture.create(DEPLOYMENTS, &deployment("web")).await;
    let before = fixture.manifest("deployments.shop.web").await;
    for (config, expected) in [
        (json!({}), "invalid object type: /, Kind="),
        (
            json!({"kind": "Deployment"}),
            "invalid object type: /, Kind=Deployment",
        ),
        (
            json!({"apiVersion": "apps/v1"}),
            "invalid object type: apps/v1, Kind=",
        ),
        (
            json!({"apiVersion": "v1", "kind": "Secret"}),
            "invalid object type: /v1, Kind=Secret",
        ),
    ] {
        for name in ["web", "new"] {
            let path = format!("{DEPLOYMENTS}/{name}?fieldManager=x");
            let (status, error) = fixture.send("PATCH", &path, &APPLY, &config).await;
            assert_eq!((status, &error["message"]), (400, &json!(expected)), "{config}");
        }
    }
    let typed = json!({"apiVersion": "apps/v1", "kind": "Deployment"});
    let path = format!("{DEPLOYMENTS}/new?fieldManager=x");
    let (status, error) = fixture.send("PATCH", &path, &APPLY, &typed).await;
    assert_eq!(
        (status, error["message"].as_str()),
        (400, Some(NO_NAME.replace("(web ", "(new ").as_str()))
    );
    let (status, _) = fixture
        .send("GET", &format!("{DEPLOYMENTS}/new"), &[], &Value::Null)
        .await;
    assert_eq!(status, 404);
    assert_eq!(fixture.manifest("deployments.shop.web").await, before);
}

/// Older hubs accepted an apply without an `apiVersion` and recorded its managers that way.
#[tokio::test(start_paused = true)]
async fn managers_stored_without_api_version_do_not_block_apply() {
    let fixture = Fixture::start().await;
    fixture.create(DEPLOYMENTS, &deployment("web")).await;
    let mut manifest = fixture.manifest("deployments.shop.web").await;
    manifest["template"]["metadata"]["managedFields"] = json!([{"manager": "before-first-apply", "operation": "Update",
        "apiVersion": "", "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {"f:replicas": {}}}}]);
    let (resource, reserved) = (apps::MANIFESTS, Some("clusternet-reserved"));
    let replaced = fixture
        .client
        .replace(&resource, reserved, "deployments.shop.web", &manifest);
    replaced.await.expect("a valid Manifest");
    let mut config = deployment("web");
    config["spec"]["replicas"] = json!(4);
    let path = format!("{DEPLOYMENTS}/web?fieldManager=a&force=true");
    let (status, applied) = fixture.send("PATCH", &path, &APPLY, &config).await;
    assert_eq!(
        (status, &applied["spec"]["replicas"]),
        (200, &json!(4)),
        "{applied}"
    );
    let entries = applied["metadata"]["managedFields"].as_array().expect("a list");
    assert!(
        entries.iter().all(|entry| entry["apiVersion"] == "apps/v1"),
        "{entries:?}"
    );
    assert!(entries.iter().any(|entry| entry["manager"] == "a"), "{entries:?}");
}

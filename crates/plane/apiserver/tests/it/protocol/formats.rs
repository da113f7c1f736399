//! Tests the Table and PartialObjectMetadata formats of objects and lists.

use serde_json::{Value, json};

use super::harness::Harness;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test]
async fn table_and_metadata_formats_support_two_versions_and_must_match_the_request() {
    let api = Harness::new().await;
    api.post(CONFIG_MAPS, json!({"metadata": {"name": "x"}}))
        .await
        .expect(201);
    let object_uri = format!("{CONFIG_MAPS}/x");
    let list_error = "you requested PartialObjectMetadata, but the requested object is a list";
    let object_error = "you requested PartialObjectMetadataList, but the requested object is not a list";
    for version in ["v1", "v1beta1"] {
        let api_version = json!(format!("meta.k8s.io/{version}"));
        for (uri, form, rejection) in [
            (CONFIG_MAPS, "Table", None),
            (&object_uri, "Table", None),
            (CONFIG_MAPS, "PartialObjectMetadataList", None),
            (&object_uri, "PartialObjectMetadata", None),
            (CONFIG_MAPS, "PartialObjectMetadata", Some(list_error)),
            (&object_uri, "PartialObjectMetadataList", Some(object_error)),
        ] {
            let accept = format!("application/json;as={form};v={version};g=meta.k8s.io");
            let response = api.get_as(uri, &accept).await;
            if let Some(rejection) = rejection {
                let rejected = response.expect(406);
                assert_eq!(
                    (&rejected["reason"], &rejected["message"]),
                    (&json!("NotAcceptable"), &json!(rejection)),
                    "{uri} {accept}"
                );
                continue;
            }
            let body = response.expect(200);
            assert_eq!(
                (&body["kind"], &body["apiVersion"]),
                (&json!(form), &api_version),
                "{uri} {accept}"
            );
            let parts = ["/rows/0/object", "/items/0"].map(|path| body.pointer(path));
            for part in parts.into_iter().flatten() {
                assert_eq!(
                    (&part["kind"], &part["apiVersion"]),
                    (&json!("PartialObjectMetadata"), &api_version),
                    "{uri} {accept}"
                );
            }
        }
        for form in ["Table", "PartialObjectMetadata"] {
            let accept = format!("application/json;as={form};v={version};g=meta.k8s.io");
            let mut events = api.watch(&format!("{CONFIG_MAPS}?watch=1"), &accept).await;
            let event = events.next().await.unwrap();
            assert_eq!(event["object"]["kind"], form);
            assert_eq!(event["object"]["apiVersion"], api_version, "{form}");
        }
    }
    // A full object in a table row keeps its own `apiVersion`.
    let table = "application/json;as=Table;v=v1beta1;g=meta.k8s.io";
    let whole = api
        .get_as(&format!("{CONFIG_MAPS}?includeObject=Object"), table)
        .await
        .expect(200);
    assert_eq!(whole["rows"][0]["object"]["apiVersion"], "v1");
    let newer = "application/json;as=Table;v=v2;g=meta.k8s.io";
    api.get_as(CONFIG_MAPS, newer).await.expect(406);
    api.get_as(CONFIG_MAPS, &format!("{newer},{table}"))
        .await
        .expect(200);
}

/// Finalizer names are validated first, whether or not the object exists.
#[tokio::test]
async fn finalizers_of_built_in_kinds_have_a_domain() {
    let api = Harness::new().await;
    let unqualified = "name is neither a standard finalizer name nor is it fully qualified";
    let both = "finalizer orphan and foregroundDeletion cannot be both set";
    let with_finalizers = |finalizers: &Value| json!({"metadata": {"name": "x", "finalizers": finalizers}});
    let uri = format!("{CONFIG_MAPS}/x");
    for exists in [false, true] {
        if exists {
            api.post(CONFIG_MAPS, json!({"metadata": {"name": "x"}}))
                .await
                .expect(201);
        }
        for (finalizers, why) in [
            (json!(["foo"]), unqualified),
            (json!(["example.com/ok", "a b"]), unqualified),
            (json!(["orphan", "foregroundDeletion"]), both),
        ] {
            let mut responses = vec![api.post(CONFIG_MAPS, with_finalizers(&finalizers)).await];
            if exists {
                responses.push(api.put(&uri, with_finalizers(&finalizers)).await);
                responses.push(api.patch(&uri, "merge", with_finalizers(&finalizers)).await);
            }
            for response in responses {
                let rejected = response.expect(422);
                assert!(rejected["message"].as_str().unwrap().contains(why), "{rejected}");
            }
        }
    }
    for finalizers in [
        json!(["orphan"]),
        json!(["foregroundDeletion", "example.com/x"]),
        json!(["kubernetes"]),
    ] {
        let written = api
            .patch(&uri, "merge", with_finalizers(&finalizers))
            .await
            .expect(200);
        assert_eq!(written["metadata"]["finalizers"], finalizers);
    }
}

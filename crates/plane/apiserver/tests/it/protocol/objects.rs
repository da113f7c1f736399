//! Tests creating, reading, changing and deleting objects.

use serde_json::{Value, json};

use super::harness::Harness;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn config_map(name: &str) -> Value {
    json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": name, "labels": {"a": name}}, "data": {"k": "v"}})
}

#[tokio::test]
async fn an_object_is_created_read_changed_and_deleted() {
    let api = Harness::new().await;
    let created = api.post(CONFIG_MAPS, config_map("one")).await.expect(201);
    assert_eq!(created["metadata"]["namespace"], "default");
    assert_eq!(created["metadata"]["uid"].as_str().unwrap().len(), 36);
    assert_eq!(
        created["metadata"]["creationTimestamp"].as_str().unwrap().len(),
        20
    );
    let read = api.get(&format!("{CONFIG_MAPS}/one")).await.expect(200);
    assert_eq!(read, created);

    let mut changed = read.clone();
    changed["data"]["k"] = json!("w");
    let changed = api.put(&format!("{CONFIG_MAPS}/one"), changed).await.expect(200);
    assert_ne!(
        changed["metadata"]["resourceVersion"],
        read["metadata"]["resourceVersion"]
    );
    let status = api.put(&format!("{CONFIG_MAPS}/one"), read).await.expect(409);
    assert_eq!(status["reason"], "Conflict");
    assert_eq!(
        status["message"],
        "Operation cannot be fulfilled on configmaps \"one\": the object has been modified; please apply your \
         changes to the latest version and try again"
    );
    let same = api
        .put(&format!("{CONFIG_MAPS}/one"), changed.clone())
        .await
        .expect(200);
    assert_eq!(same, changed, "a no-op update is not stored");

    let status = api.delete(&format!("{CONFIG_MAPS}/one")).await.expect(200);
    assert_eq!(status["status"], "Success");
    assert_eq!(status["details"]["uid"], created["metadata"]["uid"]);
    let status = api.get(&format!("{CONFIG_MAPS}/one")).await.expect(404);
    assert_eq!(status["message"], "configmaps \"one\" not found");
}

#[tokio::test]
async fn rejects_bad_creates_with_a_status() {
    let api = Harness::new().await;
    api.post(CONFIG_MAPS, config_map("one")).await.expect(201);
    let check = |response: Value, reason: &str, message: &str| {
        assert_eq!(response["kind"], "Status");
        assert_eq!(response["reason"], reason, "{response}");
        assert!(
            response["message"].as_str().unwrap().contains(message),
            "{response}"
        );
    };
    check(
        api.post(CONFIG_MAPS, config_map("one")).await.expect(409),
        "AlreadyExists",
        "configmaps \"one\" already exists",
    );
    check(
        api.post("/api/v1/namespaces/none/configmaps", config_map("one"))
            .await
            .expect(404),
        "NotFound",
        "namespaces \"none\" not found",
    );
    check(
        api.post(CONFIG_MAPS, config_map("No_Good")).await.expect(422),
        "Invalid",
        "metadata.name: Invalid value: \"No_Good\"",
    );
    check(
        api.post("/api/v1/namespaces/default/secrets", config_map("x"))
            .await
            .expect(400),
        "BadRequest",
        "does not match the expected kind",
    );
    check(
        api.send("POST", CONFIG_MAPS, &[], b"{".to_vec())
            .await
            .expect(400),
        "BadRequest",
        "not valid JSON",
    );
    check(
        api.send(
            "POST",
            CONFIG_MAPS,
            &[("content-type", "text/plain")],
            b"{}".to_vec(),
        )
        .await
        .expect(415),
        "UnsupportedMediaType",
        "accepted media types",
    );
    check(
        api.send("POST", CONFIG_MAPS, &[], vec![b' '; 4 << 20])
            .await
            .expect(413),
        "RequestEntityTooLarge",
        "limit",
    );
    let deep = format!(
        "kind: ConfigMap\nmetadata: {{name: deep}}\ndata: {}{}",
        "[".repeat(125),
        "]".repeat(125)
    );
    check(
        api.send(
            "POST",
            CONFIG_MAPS,
            &[("content-type", "application/yaml")],
            deep.into_bytes(),
        )
        .await
        .expect(400),
        "BadRequest",
        "nests deeper",
    );
    check(
        api.get("/api/v1/nonsense").await.expect(404),
        "NotFound",
        "could not find",
    );
    check(
        api.put(CONFIG_MAPS, config_map("one")).await.expect(405),
        "MethodNotAllowed",
        "does not allow this method",
    );
    check(
        api.get_as(CONFIG_MAPS, "text/html").await.expect(406),
        "NotAcceptable",
        "application/json",
    );
}

/// A body that does not decode as its kind is a client error, in any encoding.
#[tokio::test]
async fn rejects_malformed_bodies() {
    const JSON: &str = "application/json";
    const YAML: &str = "application/yaml";
    const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
    let api = Harness::new().await;
    // An envelope whose kind is a ConfigMap, and whose object ends in the middle of a field.
    let mut envelope = b"k8s\0\x0a\x0f\x0a\x02v1\x12\x09ConfigMap\x12\x04\x0a\x7fab".to_vec();
    let mut cases: Vec<(&str, Vec<u8>)> = vec![
        (JSON, b"{".to_vec()),
        (JSON, b"[]".to_vec()),
        (JSON, b"\xff\xfe{}".to_vec()),
        (JSON, Vec::new()),
        (YAML, b"a: [".to_vec()),
        (YAML, b"\xff\xfe".to_vec()),
        (YAML, b"- a\n- b\n".to_vec()),
        (YAML, b"a: &x [*x]\n".to_vec()),
        (YAML, b"kind: ConfigMap\nkind: [\n".to_vec()),
        (PROTOBUF, b"k8s\0".to_vec()),
        (PROTOBUF, b"k8s".to_vec()),
        (PROTOBUF, b"not protobuf".to_vec()),
        (
            PROTOBUF,
            b"k8s\0\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff".to_vec(),
        ),
        (PROTOBUF, envelope.clone()),
    ];
    while envelope.len() > 4 {
        envelope.pop();
        // Truncated right after its kind, the envelope is a valid empty ConfigMap.
        if envelope.len() != 21 {
            cases.push((PROTOBUF, envelope.clone()));
        }
    }
    for (content_type, body) in cases {
        let response = api
            .send(
                "POST",
                CONFIG_MAPS,
                &[("content-type", content_type)],
                body.clone(),
            )
            .await;
        let status = response.expect(400);
        assert_eq!(
            (&status["kind"], &status["reason"]),
            (&json!("Status"), &json!("BadRequest")),
            "{content_type} {body:?}"
        );
        assert!(
            status["message"].as_str().is_some_and(|text| text.len() > 10),
            "{status}"
        );
    }
    api.get(CONFIG_MAPS).await.expect(200);
}

#[tokio::test]
async fn reports_duplicate_and_unknown_fields() {
    let api = Harness::new().await;
    let strict = async |body: &[u8]| {
        let uri = format!("{CONFIG_MAPS}?fieldValidation=Strict");
        let rejected = api.send("POST", &uri, &[], body.to_vec()).await.expect(400);
        rejected["message"].as_str().unwrap().to_owned()
    };
    let twice = br#"{"kind":"ConfigMap","metadata":{"name":"twice"},"data":{"a":"1","a":"2"}}"#;
    let message = strict(twice).await;
    assert!(message.contains("duplicate field \"data.a\""), "{message}");
    let twice_and_unknown =
        br#"{"kind":"ConfigMap","metadata":{"name":"twice"},"data":{"a":"1","a":"2"},"colour":"red"}"#;
    assert_eq!(
        strict(twice_and_unknown).await,
        "ConfigMap in version \"v1\" cannot be handled as a ConfigMap: strict decoding error: duplicate field \
         \"data.a\", unknown field \"colour\""
    );
    let warned = api.send("POST", CONFIG_MAPS, &[], twice.to_vec()).await;
    assert_eq!(
        warned.headers["warning"],
        "299 - \"duplicate field \\\"data.a\\\"\""
    );
}

#[tokio::test]
async fn generate_name_works_and_dry_runs_write_nothing() {
    let api = Harness::new().await;
    let mut object = config_map("x");
    object["metadata"] = json!({"generateName": "gen-"});
    let created = api.post(CONFIG_MAPS, object).await.expect(201);
    let name = created["metadata"]["name"].as_str().unwrap();
    assert!(name.starts_with("gen-") && name.len() == 9, "{name}");
    api.post(&format!("{CONFIG_MAPS}?dryRun=All"), config_map("dry"))
        .await
        .expect(201);
    api.get(&format!("{CONFIG_MAPS}/dry")).await.expect(404);
    api.send(
        "DELETE",
        &format!("{CONFIG_MAPS}/{name}?dryRun=All"),
        &[],
        Vec::new(),
    )
    .await
    .expect(200);
    api.get(&format!("{CONFIG_MAPS}/{name}")).await.expect(200);
    api.post(&format!("{CONFIG_MAPS}?dryRun=Some"), config_map("dry"))
        .await
        .expect(422);
}

#[tokio::test]
async fn lists_are_selected_and_paged() {
    let api = Harness::new().await;
    for name in ["a", "b", "c", "d", "e"] {
        api.post(CONFIG_MAPS, config_map(name)).await.expect(201);
    }
    let names = |list: &Value| -> Vec<String> {
        list["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item["metadata"]["name"].as_str().unwrap().to_owned())
            .collect()
    };
    let all = api.get(CONFIG_MAPS).await.expect(200);
    assert_eq!(all["kind"], "ConfigMapList");
    assert_eq!(names(&all), ["a", "b", "c", "d", "e"]);
    let some = api
        .get(&format!("{CONFIG_MAPS}?labelSelector=a%20in%20(b,d)"))
        .await
        .expect(200);
    assert_eq!(names(&some), ["b", "d"]);
    let one = api
        .get(&format!("{CONFIG_MAPS}?fieldSelector=metadata.name%3Dc"))
        .await
        .expect(200);
    assert_eq!(names(&one), ["c"]);
    api.get(&format!("{CONFIG_MAPS}?fieldSelector=data.k%3Dc"))
        .await
        .expect(400);
    api.get(&format!("{CONFIG_MAPS}?labelSelector=a%20in"))
        .await
        .expect(400);

    let page = api.get(&format!("{CONFIG_MAPS}?limit=2")).await.expect(200);
    assert_eq!(names(&page), ["a", "b"]);
    assert_eq!(page["metadata"]["remainingItemCount"], 3);
    api.delete(&format!("{CONFIG_MAPS}/d")).await.expect(200);
    let token = page["metadata"]["continue"].as_str().unwrap();
    let page = api
        .get(&format!("{CONFIG_MAPS}?limit=9&continue={token}"))
        .await
        .expect(200);
    assert_eq!(names(&page), ["c", "d", "e"], "both pages come from one snapshot");
    assert!(page["metadata"]["continue"].is_null());
    api.get(&format!("{CONFIG_MAPS}?continue=rubbish"))
        .await
        .expect(400);
    let revision = all["metadata"]["resourceVersion"].as_str().unwrap();
    let old = api
        .get(&format!(
            "{CONFIG_MAPS}?resourceVersion={revision}&resourceVersionMatch=Exact"
        ))
        .await
        .expect(200);
    assert_eq!(names(&old).len(), 5);
    api.get(&format!("{CONFIG_MAPS}?resourceVersion=99999999"))
        .await
        .expect(504);
}

#[tokio::test]
async fn remaining_item_count_uses_the_lists_revision() {
    // Use enough objects that even the second page has more of them than the store scans at once.
    const COUNT: usize = 2_700;
    let api = Harness::new().await;
    for index in 0..COUNT {
        api.post(CONFIG_MAPS, config_map(&format!("a{index}")))
            .await
            .expect(201);
    }
    let (mut token, mut listed) = (String::new(), 0);
    while listed < COUNT {
        let page = api
            .get(&format!("{CONFIG_MAPS}?limit=300&continue={token}"))
            .await
            .expect(200);
        listed += page["items"].as_array().unwrap().len();
        let expected = (listed < COUNT).then(|| COUNT - listed);
        assert_eq!(page["metadata"]["remainingItemCount"], json!(expected));
        token = page["metadata"]["continue"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        api.post(CONFIG_MAPS, config_map(&format!("z{listed}")))
            .await
            .expect(201);
    }
    assert_eq!((listed, token.as_str()), (COUNT, ""));
}

#[tokio::test]
async fn finalizers_block_deletion() {
    let api = Harness::new().await;
    let mut object = config_map("blocked");
    object["metadata"]["finalizers"] = json!(["example.com/wait"]);
    api.post(CONFIG_MAPS, object).await.expect(201);
    let uri = format!("{CONFIG_MAPS}/blocked");
    let terminating = api.delete(&uri).await.expect(200);
    assert_eq!(terminating["kind"], "ConfigMap");
    assert!(terminating["metadata"]["deletionTimestamp"].is_string());
    let status = api
        .patch(
            &uri,
            "merge",
            json!({"metadata": {"finalizers": ["example.com/wait", "example.com/more"]}}),
        )
        .await
        .expect(422);
    assert!(status["message"].as_str().unwrap().contains("no new finalizers"));
    api.patch(&uri, "merge", json!({"metadata": {"finalizers": null}}))
        .await
        .expect(200);
    api.get(&uri).await.expect(404);
}

#[tokio::test]
async fn deletes_honor_preconditions() {
    let api = Harness::new().await;
    api.post(CONFIG_MAPS, config_map("one")).await.expect(201);
    let uri = format!("{CONFIG_MAPS}/one");
    api.delete_with(&uri, json!({"preconditions": {"uid": "other"}}))
        .await
        .expect(409);
    api.delete_with(&uri, json!({"propagationPolicy": "Sideways"}))
        .await
        .expect(422);
    let terminating = api
        .delete_with(&uri, json!({"propagationPolicy": "Foreground"}))
        .await
        .expect(200);
    assert_eq!(
        terminating["metadata"]["finalizers"],
        json!(["foregroundDeletion"])
    );
    for name in ["x", "y"] {
        api.post(CONFIG_MAPS, config_map(name)).await.expect(201);
    }
    let deleted = api
        .delete(&format!("{CONFIG_MAPS}?labelSelector=a%3Dx"))
        .await
        .expect(200);
    assert_eq!(deleted["items"].as_array().unwrap().len(), 1);
    api.get(&format!("{CONFIG_MAPS}/x")).await.expect(404);
    api.get(&format!("{CONFIG_MAPS}/y")).await.expect(200);
}

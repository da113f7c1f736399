//! Tests the defaults, validation, subresources and encodings of built-in kinds.

use serde_json::{Value, json};

use super::harness::{Harness, namespace, signing_request};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";

fn deployment(name: &str) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {
        "replicas": 2, "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}},
            "spec": {"containers": [{"name": "web", "image": "nginx:1.25", "ports": [{"containerPort": 80}]}]}}}})
}

#[tokio::test]
async fn wrong_field_types_are_client_errors() {
    let api = Harness::new().await;
    let pod_of = |spec: Value| json!({"spec": {"template": spec}});
    for (group, plural) in [
        ("api/v1", "pods"),
        ("api/v1", "services"),
        ("api/v1", "secrets"),
        ("api/v1", "persistentvolumeclaims"),
        ("apis/apps/v1", "deployments"),
        ("apis/apps/v1", "statefulsets"),
        ("apis/batch/v1", "jobs"),
        ("apis/batch/v1", "cronjobs"),
        ("apis/autoscaling/v1", "horizontalpodautoscalers"),
        ("apis/autoscaling/v2", "horizontalpodautoscalers"),
        ("apis/rbac.authorization.k8s.io/v1", "rolebindings"),
    ] {
        for mut mistyped in [
            json!({"spec": "x", "data": "x", "subjects": "x"}),
            json!({"spec": ["x"], "data": ["x"], "subjects": {"a": "x"}}),
            json!({"spec": {"ports": "x", "containers": ["x"], "volumes": 1}, "data": 1, "roleRef": "x"}),
            json!({"metadata": {"labels": "x", "annotations": ["x"]}}),
            pod_of(json!("x")),
            pod_of(json!({"metadata": "x"})),
            pod_of(json!({"metadata": {"labels": "x"}, "spec": "x"})),
        ] {
            mistyped["metadata"]["name"] = json!("a");
            let response = api
                .post(&format!("/{group}/namespaces/default/{plural}"), mistyped.clone())
                .await;
            let code = response.status.as_u16();
            // Unknown fields are pruned, so some of these bodies are accepted.
            assert!(code < 500, "{code} to {mistyped} as {plural}");
        }
    }
    let job = json!({"metadata": {"name": "j"}, "spec": {"template": {"metadata": {"labels": "x"}}}});
    api.post("/apis/batch/v1/namespaces/default/jobs", job)
        .await
        .expect(400);
    let pod = json!({"metadata": {"name": "p"}, "spec": "x"});
    api.post("/api/v1/namespaces/default/pods", pod).await.expect(400);
}

#[tokio::test]
async fn deployments_get_their_defaults_and_generations() {
    let api = Harness::new().await;
    let created = api.post(DEPLOYMENTS, deployment("d")).await.expect(201);
    assert_eq!(created["spec"]["strategy"]["type"], "RollingUpdate");
    assert_eq!(
        created["spec"]["template"]["spec"]["containers"][0]["imagePullPolicy"],
        "IfNotPresent"
    );
    assert_eq!(created["metadata"]["generation"], 1);
    assert_eq!(created["metadata"]["managedFields"][0]["operation"], "Update");
    let uri = format!("{DEPLOYMENTS}/d");
    let same = api
        .patch(&uri, "merge", json!({"spec": {"replicas": 2}}))
        .await
        .expect(200);
    assert_eq!(same, created, "nothing changed");
    let changed = api
        .patch(
            &uri,
            "strategic",
            json!({"spec": {"template": {"spec": {"containers": [{"name": "web", "image": "nginx:1.26"}]}}}}),
        )
        .await
        .expect(200);
    assert_eq!(changed["metadata"]["generation"], 2);
    let container = &changed["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(container["image"], "nginx:1.26");
    assert_eq!(container["ports"][0]["containerPort"], 80, "merged by name");
    let changed = api
        .patch(
            &uri,
            "json",
            json!([{"op": "replace", "path": "/spec/replicas", "value": 5}]),
        )
        .await
        .expect(200);
    assert_eq!(changed["spec"]["replicas"], 5);
    api.patch(
        &uri,
        "json",
        json!([{"op": "test", "path": "/spec/replicas", "value": 1}]),
    )
    .await
    .expect(422);
    api.patch(&uri, "text/plain", json!({})).await.expect(415);
    let scale = api.get(&format!("{uri}/scale")).await.expect(200);
    assert_eq!(scale["status"]["selector"], "app=d");
    let status = api
        .patch(
            &uri,
            "merge",
            json!({"spec": {"selector": {"matchLabels": {"app": "x"}}}}),
        )
        .await
        .expect(422);
    assert!(
        status["message"].as_str().unwrap().contains("field is immutable"),
        "{status}"
    );
    let mut wrong = deployment("w");
    wrong["spec"]["replicas"] = json!("three");
    api.post(DEPLOYMENTS, wrong).await.expect(400);
    let mut unknown = deployment("u");
    unknown["spec"]["replica"] = json!(1);
    let status = api
        .post(&format!("{DEPLOYMENTS}?fieldValidation=Strict"), unknown)
        .await
        .expect(400);
    assert_eq!(
        status["message"],
        "Deployment in version \"v1\" cannot be handled as a Deployment: strict decoding error: unknown field \"spec.replica\""
    );
}

#[tokio::test]
async fn apply_creates_merges_and_reports_conflicts() {
    let api = Harness::new().await;
    let uri = format!("{DEPLOYMENTS}/d");
    let created = api
        .patch(&format!("{uri}?fieldManager=one"), "apply", deployment("d"))
        .await
        .expect(201);
    assert_eq!(created["metadata"]["managedFields"][0]["manager"], "one");
    assert_eq!(created["metadata"]["managedFields"][0]["operation"], "Apply");
    let again = api
        .patch(&format!("{uri}?fieldManager=one"), "apply", deployment("d"))
        .await
        .expect(200);
    assert_eq!(again, created, "applying again changes nothing");
    let mut other = deployment("d");
    other["spec"]["replicas"] = json!(7);
    let status = api
        .patch(&format!("{uri}?fieldManager=two"), "apply", other.clone())
        .await
        .expect(409);
    assert!(
        status["message"].as_str().unwrap().contains(".spec.replicas"),
        "{status}"
    );
    let forced = api
        .patch(&format!("{uri}?fieldManager=two&force=true"), "apply", other)
        .await
        .expect(200);
    assert_eq!(forced["spec"]["replicas"], 7);
    api.patch(&uri, "apply", deployment("d")).await.expect(422);
    // Applying to this subresource does not create a missing pod.
    let part = "/api/v1/namespaces/default/pods/none/ephemeralcontainers?fieldManager=one";
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "none"},
        "spec": {"containers": [{"name": "c", "image": "i"}]}});
    api.patch(part, "apply", pod).await.expect(404);
}

#[tokio::test]
async fn empty_apply_releases_all_fields() {
    let api = Harness::new().await;
    let uri = "/api/v1/namespaces/default/configmaps/c";
    let map = |value: Option<&str>| {
        let mut map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c"}});
        if let Some(value) = value {
            map["data"] = json!({"k": value});
        }
        map
    };
    let apply = async |manager: &str, value: Option<&str>| {
        let uri = format!("{uri}?fieldManager={manager}");
        api.patch(&uri, "apply", map(value)).await
    };
    apply("one", Some("a")).await.expect(201);
    let emptied = apply("one", None).await.expect(200);
    assert!(emptied["data"].is_null(), "{emptied}");
    assert!(emptied["metadata"]["managedFields"].is_null(), "{emptied}");
    let reapplied = apply("two", Some("b")).await.expect(200);
    assert_eq!(
        reapplied["metadata"]["managedFields"][0]["manager"], "two",
        "{reapplied}"
    );
}

#[tokio::test]
async fn evictions_honor_dry_run_and_preconditions() {
    let api = Harness::new().await;
    let pods = "/api/v1/namespaces/default/pods";
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let created = api.post(pods, pod).await.expect(201);
    let evict = async |query: &str, options: Value| {
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"},
            "deleteOptions": options});
        api.post(&format!("{pods}/p/eviction{query}"), eviction).await
    };
    for (query, options, code) in [
        ("?dryRun=All", json!(null), 201),
        ("", json!({"dryRun": ["All"]}), 201),
        ("", json!({"preconditions": {"uid": "other"}}), 409),
        ("", json!({"preconditions": {"resourceVersion": "1"}}), 409),
        ("", json!({"propagationPolicy": "Sideways"}), 422),
        ("", json!([]), 400),
    ] {
        evict(query, options).await.expect(code);
        api.get(&format!("{pods}/p")).await.expect(200);
    }
    let wrong_name = json!({"metadata": {"name": "other"}});
    api.post(&format!("{pods}/p/eviction"), wrong_name)
        .await
        .expect(400);
    api.get(&format!("{pods}/p")).await.expect(200);
    let current_revision =
        json!({"preconditions": {"resourceVersion": created["metadata"]["resourceVersion"]}});
    evict("", current_revision).await.expect(201);
    api.get(&format!("{pods}/p")).await.expect(404);
}

#[tokio::test]
async fn services_get_unique_cluster_ips() {
    let api = Harness::new().await;
    let uri = "/api/v1/namespaces/default/services";
    let service = |name: &str| json!({"metadata": {"name": name}, "spec": {"type": "NodePort", "ports": [{"port": 80}]}});
    let first = api.post(uri, service("a")).await.expect(201);
    let second = api.post(uri, service("b")).await.expect(201);
    let address = |service: &Value| service["spec"]["clusterIP"].as_str().unwrap().to_owned();
    assert!(address(&first).starts_with("10.96."));
    assert_ne!(address(&first), address(&second));
    assert_ne!(
        first["spec"]["ports"][0]["nodePort"],
        second["spec"]["ports"][0]["nodePort"]
    );
    let mut duplicate_ip = service("c");
    duplicate_ip["spec"]["clusterIP"] = json!(address(&first));
    api.post(uri, duplicate_ip.clone()).await.expect(422);
    api.post(uri, service("a")).await.expect(409);
    api.post(&format!("{uri}?dryRun=All"), service("dry"))
        .await
        .expect(201);
    api.post(uri, duplicate_ip.clone()).await.expect(422);
    let deleted = api.delete(&format!("{uri}/a")).await.expect(200);
    assert_eq!(
        deleted["kind"], "Service",
        "deleting a Service returns the object"
    );
    api.post(uri, duplicate_ip).await.expect(201);
    let without_ip = json!({"metadata": {"name": "b"},
        "spec": {"type": "NodePort", "ports": [{"port": 80}, {"port": 81, "name": "x"}]}});
    api.put(&format!("{uri}/b"), without_ip).await.expect(422);
    let without_ip = json!({"metadata": {"name": "b"}, "spec": {"ports": [{"port": 80}]}});
    let updated = api.put(&format!("{uri}/b"), without_ip).await.expect(200);
    assert_eq!(address(&updated), address(&second));
}

#[tokio::test]
async fn each_event_group_has_its_own_field_selectors() {
    let api = Harness::new().await;
    let (core, events_v1) = (
        "/api/v1/namespaces/default/events",
        "/apis/events.k8s.io/v1/events",
    );
    let event =
        json!({"metadata": {"name": "e"}, "involvedObject": {"name": "a"}, "reportingComponent": "c"});
    api.post(core, event).await.expect(201);
    for (uri, selector, expected_count) in [
        (core, "source=c", Some(1)),
        (core, "regarding.name=a", None),
        (events_v1, "regarding.name=a,reportingController=c", Some(1)),
        (events_v1, "regarding.name=b", Some(0)),
        (events_v1, "involvedObject.name=a", None),
    ] {
        let list = api.get(&format!("{uri}?fieldSelector={selector}")).await.json();
        assert_eq!(
            list["items"].as_array().map(Vec::len),
            expected_count,
            "{selector}"
        );
    }
}

#[tokio::test]
async fn the_store_is_the_only_component() {
    let api = Harness::new().await;
    let list = api.get("/api/v1/componentstatuses").await.expect(200);
    assert_eq!(list["items"][0]["conditions"][0]["status"], "True");
    api.get("/api/v1/componentstatuses/store").await.expect(200);
    api.get("/api/v1/componentstatuses/scheduler").await.expect(404);
}

#[tokio::test]
async fn some_namespaces_may_not_be_deleted() {
    let api = Harness::new().await;
    for name in ["default", "kube-system", "kube-public"] {
        let rejected = api
            .delete(&format!("/api/v1/namespaces/{name}"))
            .await
            .expect(403);
        let why = format!("namespaces \"{name}\" is forbidden: this namespace may not be deleted");
        assert_eq!(rejected["message"], json!(why));
    }
}

#[tokio::test]
async fn namespaces_are_deleted_in_two_steps() {
    let api = Harness::new().await;
    let created = api.post("/api/v1/namespaces", namespace("n")).await.expect(201);
    assert_eq!(created["metadata"]["labels"]["kubernetes.io/metadata.name"], "n");
    assert_eq!(created["status"]["phase"], "Active");
    let terminating = api.delete("/api/v1/namespaces/n").await.expect(200);
    assert_eq!(terminating["status"]["phase"], "Terminating");
    let status = api
        .post(
            "/api/v1/namespaces/n/configmaps",
            json!({"metadata": {"name": "late"}}),
        )
        .await
        .expect(403);
    assert!(
        status["message"]
            .as_str()
            .unwrap()
            .contains("because it is being terminated"),
        "{status}"
    );
    let mut finalized = terminating;
    finalized["spec"]["finalizers"] = json!([]);
    api.put("/api/v1/namespaces/n/finalize", finalized)
        .await
        .expect(200);
    api.get("/api/v1/namespaces/n").await.expect(404);
}

#[tokio::test]
async fn serves_tables_metadata_and_protobuf() {
    let api = Harness::new().await;
    api.post(DEPLOYMENTS, deployment("d")).await.expect(201);
    let table = api.get_as(DEPLOYMENTS, TABLE).await.expect(200);
    assert_eq!(table["kind"], "Table");
    assert_eq!(table["columnDefinitions"][1]["name"], "Ready");
    assert_eq!(table["rows"][0]["cells"][1], "0/2");
    assert_eq!(table["rows"][0]["object"]["kind"], "PartialObjectMetadata");
    let partial = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
    let list = api.get_as(DEPLOYMENTS, partial).await.expect(200);
    assert_eq!(list["items"][0]["metadata"]["name"], "d");
    assert!(list["items"][0]["spec"].is_null());
    let protobuf = "application/vnd.kubernetes.protobuf";
    for uri in [format!("{DEPLOYMENTS}/d"), DEPLOYMENTS.to_owned()] {
        let response = api.get_as(&uri, protobuf).await;
        assert_eq!(response.headers["content-type"], protobuf);
        let decoded = codec::protobuf::decode(&response.bytes).unwrap();
        let json = api.get(&uri).await.expect(200);
        assert_eq!(decoded["kind"], json["kind"]);
        assert_eq!(
            decoded["metadata"]["resourceVersion"],
            json["metadata"]["resourceVersion"]
        );
    }
    let body = codec::protobuf::encode(&deployment("p")).unwrap().to_vec();
    let created = api
        .send("POST", DEPLOYMENTS, &[("content-type", protobuf)], body)
        .await
        .expect(201);
    assert_eq!(created["spec"]["replicas"], 2);
    let status = api.get_as(&format!("{DEPLOYMENTS}/none"), protobuf).await;
    assert_eq!(
        codec::protobuf::decode(&status.bytes).unwrap()["reason"],
        "NotFound"
    );
    let yaml = api.get_as(&format!("{DEPLOYMENTS}/d"), "application/yaml").await;
    assert!(String::from_utf8_lossy(&yaml.bytes).contains("kind: Deployment"));
}

#[tokio::test]
async fn events_are_one_set_of_objects_in_two_groups() {
    let api = Harness::new().await;
    api.post(
        "/apis/events.k8s.io/v1/namespaces/default/events",
        json!({"metadata": {"name": "e"}, "regarding": {"kind": "Pod", "name": "p"}, "note": "hello", "reason": "R",
            "type": "Normal", "eventTime": "2026-01-01T00:00:00.000000Z", "action": "A",
            "reportingController": "c", "reportingInstance": "i"}),
    )
    .await
    .expect(201);
    let core = api
        .get("/api/v1/namespaces/default/events?fieldSelector=involvedObject.name%3Dp")
        .await
        .expect(200);
    assert_eq!(core["items"][0]["message"], "hello");
    assert_eq!(core["apiVersion"], "v1");
    let new = api
        .get("/apis/events.k8s.io/v1/namespaces/default/events/e")
        .await
        .expect(200);
    assert_eq!(new["note"], "hello");
}

#[tokio::test]
async fn serves_discovery_and_openapi() {
    let api = Harness::new().await;
    assert_eq!(api.get("/version").await.expect(200)["minor"], "34");
    assert_eq!(api.get("/api").await.expect(200)["versions"], json!(["v1"]));
    let aggregated = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    let response = api.get_as("/apis", aggregated).await;
    assert_eq!(response.headers["content-type"], aggregated);
    assert_eq!(response.json()["kind"], "APIGroupDiscoveryList");
    let apps = api.get("/apis/apps/v1").await.expect(200);
    assert_eq!(apps["groupVersion"], "apps/v1");
    api.get("/apis/none").await.expect(404);
    let index = api.get("/openapi/v3").await.expect(200);
    let url = index["paths"]["apis/apps/v1"]["serverRelativeURL"]
        .as_str()
        .unwrap()
        .to_owned();
    let response = api.get(&url).await;
    let tag = response.headers["etag"].to_str().unwrap().to_owned();
    assert!(url.ends_with(tag.trim_matches('"')), "{url}: {tag}");
    assert_eq!(response.headers["cache-control"], "public, immutable");
    let stale = api.get(&format!("{url}0")).await;
    assert_ne!(
        stale.headers.get("cache-control"),
        response.headers.get("cache-control")
    );
    let again = api
        .send("GET", &url, &[("if-none-match", &tag)], Vec::new())
        .await;
    assert_eq!((again.status.as_u16(), again.bytes.len()), (304, 0));
    let document = response.expect(200);
    assert!(document["components"]["schemas"]["io.k8s.api.apps.v1.Deployment"].is_object());
    let v2_document = api.get("/openapi/v2").await.expect(200);
    assert!(v2_document["definitions"]["io.k8s.api.apps.v1.Deployment"].is_object());
    let protobuf = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
    let response = api.get_as("/openapi/v2", protobuf).await;
    assert_eq!(
        response.headers["content-type"],
        protobuf.replace('@', ".").as_str()
    );
    assert_eq!(response.bytes.as_ref(), codec::openapi::encode(&v2_document));
    let conditional_headers = [
        ("accept", protobuf),
        ("if-none-match", response.headers["etag"].to_str().unwrap()),
    ];
    let again = api
        .send("GET", "/openapi/v2", &conditional_headers, Vec::new())
        .await;
    assert_eq!((again.status.as_u16(), again.bytes.len()), (304, 0));
    api.get_as("/openapi/v2", "text/html").await.expect(406);
    assert_eq!(api.get("/healthz").await.bytes.as_ref(), b"ok");
    assert!(api.get("/metrics").await.bytes.len() > 100);
    api.get("/nothing").await.expect(404);
}

#[tokio::test]
async fn responses_have_the_fields_that_kubectl_prints() {
    let api = Harness::new().await;
    let mut object = deployment("d");
    object["metadata"]["annotations"] = json!({});
    object["metadata"]["labels"] = json!({"a": "b"});
    let created = api.post(DEPLOYMENTS, object).await.expect(201);
    assert!(created["metadata"].get("annotations").is_none(), "{created}");
    let uri = format!("{DEPLOYMENTS}/d");
    let bare = api
        .patch(&uri, "merge", json!({"metadata": {"labels": {"a": null}}}))
        .await
        .expect(200);
    assert!(bare["metadata"].get("labels").is_none(), "{bare}");

    // For an invalid patch kubectl prints the message only if there are no details.
    let failed = api
        .patch(&uri, "json", json!([{"op": "remove", "path": "/none"}]))
        .await
        .expect(422);
    assert!(failed["details"].is_null(), "{failed}");
    assert!(failed["message"].as_str().unwrap().contains("/none"), "{failed}");

    let tables = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
    let table = api.get_as(&format!("{uri}/scale"), tables).await.expect(200);
    let names: Vec<&str> = table["columnDefinitions"]
        .as_array()
        .unwrap()
        .iter()
        .map(|column| column["name"].as_str().unwrap())
        .collect();
    assert_eq!(names, ["Name", "Desired", "Available", "Age"]);

    // Only one resource may have the short name `ev`. kubectl warns if a short name is ambiguous.
    let groups = [
        api.get("/api/v1").await.expect(200),
        api.get("/apis/events.k8s.io/v1").await.expect(200),
    ];
    let short: Vec<&Value> = groups
        .iter()
        .flat_map(|group| group["resources"].as_array().unwrap())
        .filter(|resource| resource["shortNames"] == json!(["ev"]))
        .collect();
    assert_eq!(short.len(), 1);
}

#[tokio::test]
async fn csrs_record_the_requester() {
    let api = Harness::new().await;
    let created = api
        .post(
            "/apis/certificates.k8s.io/v1/certificatesigningrequests",
            json!({"metadata": {"name": "c"}, "spec": {"request": signing_request(), "usages": ["client auth"],
                "signerName": "example.com/s", "username": "somebody-else", "groups": ["system:masters"]}}),
        )
        .await
        .expect(201);
    assert_ne!(created["spec"]["username"], "somebody-else");
    assert!(!created["spec"]["username"].as_str().unwrap().is_empty());
}

#[tokio::test]
async fn hostile_bodies_get_short_responses() {
    let api = Harness::new().await;
    let keys: serde_json::Map<String, Value> = (0..10_000).map(|n| (format!("!{n}"), json!(""))).collect();
    let maps = "/api/v1/namespaces/default/configmaps";
    let rejected = api
        .post(maps, json!({"metadata": {"name": "m"}, "data": keys}))
        .await
        .expect(422);
    assert_eq!(rejected["details"]["causes"].as_array().unwrap().len(), 101);

    let mut unknown: serde_json::Map<String, Value> =
        (0..10_000).map(|n| (format!("u{n}"), json!(1))).collect();
    unknown.insert("metadata".to_owned(), json!({"name": "m"}));
    let created = api.post(maps, Value::Object(unknown)).await;
    let size: usize = created
        .headers
        .get_all("warning")
        .iter()
        .map(http::HeaderValue::len)
        .sum();
    assert!(
        created.status == 201 && (1..8_192).contains(&size),
        "{} {size}",
        created.status
    );

    // Merging lists must not take quadratic time.
    let items = |letter: &str| -> Vec<Value> {
        (0..10_000)
            .map(|n| json!({"name": format!("{letter}{n}"), "value": "v"}))
            .collect()
    };
    let mut object = deployment("d");
    let container = object["spec"]["template"]["spec"]["containers"][0]["name"].clone();
    object["spec"]["template"]["spec"]["containers"][0]["env"] = Value::from(items("a"));
    api.post(DEPLOYMENTS, object).await.expect(201);
    let patch =
        json!({"spec": {"template": {"spec": {"containers": [{"name": container, "env": items("b")}]}}}});
    let merged = api
        .patch(&format!("{DEPLOYMENTS}/d"), "strategic", patch)
        .await
        .expect(200);
    let env = merged["spec"]["template"]["spec"]["containers"][0]["env"].as_array();
    assert_eq!(env.map(Vec::len), Some(20_000));
}

#[tokio::test]
async fn autoscalers_are_one_set_of_objects_in_two_versions() {
    let api = Harness::new().await;
    let old = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
    let created = api
        .post(
            old,
            json!({"metadata": {"name": "h"}, "spec": {"maxReplicas": 3, "targetCPUUtilizationPercentage": 50,
                "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}}}),
        )
        .await
        .expect(201);
    assert_eq!(created["spec"]["targetCPUUtilizationPercentage"], 50, "{created}");
    let new = api.get(&old.replace("v1", "v2")).await.expect(200);
    let target = &new["items"][0]["spec"]["metrics"][0]["resource"]["target"];
    assert_eq!(target["averageUtilization"], 50, "{new}");
    let versions = api.get("/apis/autoscaling").await.expect(200);
    assert_eq!(versions["preferredVersion"]["version"], "v2");
}

#[tokio::test]
async fn built_in_lists_may_repeat_keys() {
    let api = Harness::new().await;
    let mut object = deployment("d");
    let container = &mut object["spec"]["template"]["spec"]["containers"][0];
    container["env"] = json!([{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]);
    container["ports"] = json!([{"containerPort": 80}, {"containerPort": 80}]);
    api.post(DEPLOYMENTS, object.clone()).await.expect(201);
    object["metadata"]["name"] = json!("e");
    object["spec"]["template"]["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
    object["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "v", "mountPath": "/v"}, {"name": "v", "mountPath": "/v"}]);
    let rejected = api.post(DEPLOYMENTS, object).await.expect(422);
    assert!(
        rejected["message"].as_str().unwrap().contains("volumeMounts[1]"),
        "{rejected}"
    );
}

/// A collection path, a kind, an input object, and the expected field values.
type EmptyStringCase = (String, &'static str, Value, Vec<(&'static str, Value)>);

fn empty_string_cases() -> Vec<EmptyStringCase> {
    let pod = json!({"containers": [{"name": "c", "image": "i:1", "imagePullPolicy": "", "workingDir": "",
        "env": [{"name": "A", "value": ""}], "ports": [{"containerPort": 1, "protocol": "", "name": ""}]}],
        "nodeName": "", "restartPolicy": "", "dnsPolicy": "", "schedulerName": "", "priorityClassName": ""});
    let template = json!({"metadata": {"labels": {"a": ""}}, "spec": pod});
    let selector = json!({"matchLabels": {"a": ""}});
    let core = "/api/v1/namespaces/default";
    vec![
        (
            format!("{core}/pods"),
            "Pod",
            json!({"spec": pod}),
            vec![
                ("/spec/containers/0/imagePullPolicy", json!("IfNotPresent")),
                (
                    "/spec/containers/0/ports/0",
                    json!({"containerPort": 1, "protocol": "TCP"}),
                ),
                ("/spec/containers/0/env/0", json!({"name": "A"})),
                ("/spec/containers/0/workingDir", Value::Null),
                ("/spec/nodeName", Value::Null),
                ("/spec/restartPolicy", json!("Always")),
            ],
        ),
        (
            DEPLOYMENTS.to_owned(),
            "Deployment",
            json!({"spec": {"selector": selector, "template": template, "strategy": {"type": ""}}}),
            vec![
                ("/spec/strategy/type", json!("RollingUpdate")),
                ("/spec/template/spec/nodeName", Value::Null),
                ("/spec/template/metadata/labels/a", json!("")),
            ],
        ),
        (
            format!("{core}/services"),
            "Service",
            json!({"spec": {"type": "", "sessionAffinity": "", "clusterIP": "", "externalName": "",
                "ports": [{"port": 1, "protocol": "", "targetPort": ""}, {"name": "b", "port": 2, "targetPort": 0}]}}),
            vec![
                ("/spec/type", json!("ClusterIP")),
                ("/spec/sessionAffinity", json!("None")),
            ],
        ),
        (
            "/apis/batch/v1/namespaces/default/cronjobs".to_owned(),
            "CronJob",
            json!({"spec": {"schedule": "* * * * *", "concurrencyPolicy": "", "jobTemplate": {"spec": {"template": {"spec":
                {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i", "imagePullPolicy": ""}]}}}}}}),
            vec![("/spec/concurrencyPolicy", json!("Allow"))],
        ),
        (
            "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings".to_owned(),
            "RoleBinding",
            json!({"roleRef": {"apiGroup": "", "kind": "Role", "name": "r"},
                "subjects": [{"apiGroup": "", "kind": "User", "name": "u", "namespace": ""}]}),
            vec![
                ("/roleRef/apiGroup", json!("rbac.authorization.k8s.io")),
                ("/subjects/0/apiGroup", json!("rbac.authorization.k8s.io")),
                ("/subjects/0/namespace", Value::Null),
            ],
        ),
        (
            "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles".to_owned(),
            "Role",
            json!({"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]}),
            vec![("/rules/0/apiGroups", json!([""]))],
        ),
        (
            format!("{core}/secrets"),
            "Secret",
            json!({"type": "", "data": {"a": ""}}),
            vec![("/type", json!("Opaque")), ("/data/a", json!(""))],
        ),
        (
            format!("{core}/persistentvolumeclaims"),
            "PersistentVolumeClaim",
            json!({"spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "", "volumeName": "",
                "resources": {"requests": {"storage": "1024Mi"}}}}),
            vec![
                ("/spec/storageClassName", json!("")),
                ("/spec/volumeName", Value::Null),
                ("/spec/resources/requests/storage", json!("1Gi")),
            ],
        ),
    ]
}

/// Go's types do not distinguish an empty string from an absent one.
#[tokio::test]
async fn empty_string_means_unset() {
    let api = Harness::new().await;
    for (uri, kind, rest, expected) in empty_string_cases() {
        let group = uri.trim_start_matches("/apis/").trim_start_matches("/api/");
        let api_version = group.split("/namespaces").next().unwrap();
        let mut object =
            json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "e", "generateName": ""}});
        for (field, value) in rest.as_object().unwrap() {
            object[field] = value.clone();
        }
        if kind == "Service" {
            object["spec"]["ports"][0]["name"] = json!("a");
        } else if kind == "Pod" {
            // The token volume would get a random name each time.
            object["spec"]["automountServiceAccountToken"] = json!(false);
        }
        let created = api.post(&uri, object.clone()).await.expect(201);
        for (path, expected) in expected {
            assert_eq!(
                created.pointer(path).unwrap_or(&Value::Null),
                &expected,
                "{kind} {path}"
            );
        }
        assert!(created["metadata"].get("generateName").is_none());
        if kind == "Service" {
            assert_eq!(created["spec"]["ports"][0]["targetPort"], 1);
            assert_eq!(created["spec"]["ports"][1]["targetPort"], 2);
        }
        // Protobuf requests and responses behave the same.
        let object_uri = format!("{uri}/e");
        let binary = api.get_as(&object_uri, codec::protobuf::CONTENT_TYPE).await;
        let decoded = codec::protobuf::decode(&binary.bytes).unwrap();
        assert_eq!(decoded, api.get(&object_uri).await.json(), "{kind}");
        api.delete(&object_uri).await;
        let body = codec::protobuf::encode(&object).unwrap().to_vec();
        let headers = [("content-type", codec::protobuf::CONTENT_TYPE)];
        let again = api.send("POST", &uri, &headers, body).await.expect(201);
        let mut desired = created.clone();
        for field in ["uid", "resourceVersion", "creationTimestamp", "managedFields"] {
            desired["metadata"][field] = again["metadata"][field].clone();
        }
        for field in ["clusterIP", "clusterIPs"] {
            if kind == "Service" {
                desired["spec"][field] = again["spec"][field].clone();
            }
        }
        assert_eq!(again, desired, "{kind}");
    }
}

#[tokio::test]
async fn binds_an_unscheduled_pod() {
    let api = Harness::new().await;
    let uri = "/api/v1/namespaces/default/pods";
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
        "spec": {"nodeName": "", "containers": [{"name": "c", "image": "i"}]}});
    api.post(uri, pod).await.expect(201);
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "p"},
        "target": {"kind": "Node", "name": "n"}});
    api.post(&format!("{uri}/p/binding"), binding).await.expect(201);
    assert_eq!(api.get(&format!("{uri}/p")).await.json()["spec"]["nodeName"], "n");
}

/// As in kube-apiserver, an applier owns the fields that it sent, even if they are not stored. Reapplying is a no-op.
#[tokio::test]
async fn apply_owns_empty_fields() {
    let api = Harness::new().await;
    let uri = format!("{DEPLOYMENTS}/q");
    let object = |cpu: Value| {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "q"}, "spec": {
            "selector": {"matchLabels": {"a": ""}}, "strategy": {"type": ""},
            "template": {"metadata": {"labels": {"a": ""}}, "spec": {"nodeName": "", "tolerations": [], "containers": [
                {"name": "c", "image": "i:1", "imagePullPolicy": "", "env": [{"name": "A", "value": ""}],
                    "resources": {"limits": {"cpu": cpu}}}]}}}})
    };
    let apply = async |manager: &str, cpu: Value| {
        api.patch(&format!("{uri}?fieldManager={manager}"), "apply", object(cpu))
            .await
    };
    let created = apply("one", json!(0.5)).await.expect(201);
    assert_eq!(
        created["metadata"]["managedFields"][0]["fieldsV1"],
        json!({"f:spec": {"f:selector": {}, "f:strategy": {"f:type": {}}, "f:template": {
            "f:metadata": {"f:labels": {"f:a": {}}},
            "f:spec": {"f:nodeName": {}, "f:tolerations": {}, "f:containers": {"k:{\"name\":\"c\"}": {
                ".": {}, "f:image": {}, "f:imagePullPolicy": {}, "f:name": {},
                "f:env": {"k:{\"name\":\"A\"}": {".": {}, "f:name": {}, "f:value": {}}},
                "f:resources": {"f:limits": {"f:cpu": {}}}}}}}}})
    );
    assert_eq!(apply("one", json!(0.5)).await.expect(200), created);
    for (cpu, conflicts) in [("0.5", 6), ("500m", 5)] {
        let rejected = apply("two", json!(cpu)).await.expect(409);
        assert_eq!(
            rejected["details"]["causes"].as_array().unwrap().len(),
            conflicts,
            "{rejected}"
        );
    }
    let rejected = api.post(DEPLOYMENTS, object(json!("lots"))).await.expect(400);
    let message = rejected["message"].as_str().unwrap();
    assert!(
        message.starts_with(
            "Deployment in version \"v1\" cannot be handled as a Deployment: spec.template.spec.containers[0]"
        ) && message.contains("quantities must match"),
        "{message}"
    );
}

#[tokio::test]
async fn a_pod_needs_its_service_account() {
    let api = Harness::new().await;
    let core = "/api/v1/namespaces/default";
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
        "spec": {"serviceAccountName": "robot", "containers": [{"name": "c", "image": "i"}]}});
    let rejected = api.post(&format!("{core}/pods"), pod.clone()).await.expect(403);
    assert_eq!(
        rejected["message"],
        "pods \"p\" is forbidden: error looking up service account default/robot: serviceaccount \"robot\" not found"
    );
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "robot"}});
    api.post(&format!("{core}/serviceaccounts"), account)
        .await
        .expect(201);
    api.post(&format!("{core}/pods"), pod).await.expect(201);
    let status = json!({"status": {"podIP": "bad"}});
    let rejected = api
        .patch(&format!("{core}/pods/p/status"), "merge", status)
        .await
        .expect(422);
    assert_eq!(rejected["details"]["causes"][0]["field"], "status.podIPs[0]");
    let status = json!({"status": {"podIP": "10.0.0.1"}});
    let updated = api
        .patch(&format!("{core}/pods/p/status"), "merge", status)
        .await
        .expect(200);
    assert_eq!(updated["status"]["podIPs"], json!([{"ip": "10.0.0.1"}]));
    let finalize = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "other"}, "spec": {"finalizers": ["x"]}});
    api.put("/api/v1/namespaces/other/finalize", finalize)
        .await
        .expect(422);
}

#[tokio::test]
async fn a_system_priority_class_cannot_be_deleted() {
    let api = Harness::new().await;
    let path = "/apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical";
    api.delete(path).await.expect(403);
}

#[tokio::test]
async fn admin_access_to_devices_needs_a_labelled_namespace() {
    const CLAIMS: &str = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";
    let api = Harness::new().await;
    let request = json!({"name": "gpu", "exactly": {"deviceClassName": "gpu", "adminAccess": true}});
    let claim = json!({"metadata": {"name": "c"}, "spec": {"devices": {"requests": [request]}}});
    api.post(CLAIMS, claim.clone()).await.expect(422);
    let label = json!({"metadata": {"labels": {"resource.kubernetes.io/admin-access": "true"}}});
    api.patch("/api/v1/namespaces/default", "merge", label)
        .await
        .expect(200);
    api.post(CLAIMS, claim).await.expect(201);
    let table = api
        .get_as(CLAIMS, "application/json;as=Table;g=meta.k8s.io;v=v1")
        .await;
    assert_eq!(table.expect(200)["rows"][0]["cells"][1], "pending");
}

/// A path with a namespace must not reach cluster-scoped objects. Otherwise RBAC permissions in that namespace would
/// grant access to them.
#[tokio::test]
async fn cluster_scoped_objects_are_not_reached_through_a_namespace() {
    let api = Harness::new().await;
    let named = |name: &str| json!({"metadata": {"name": name}});
    for plural in ["namespaces", "nodes"] {
        api.post(&format!("/api/v1/{plural}"), named("victim"))
            .await
            .expect(201);
        let inside = format!("/api/v1/namespaces/default/{plural}");
        api.get(&inside).await.expect(404);
        api.post(&inside, named("new")).await.expect(404);
        for path in ["victim", "victim/status"] {
            api.put(&format!("{inside}/{path}"), named("victim"))
                .await
                .expect(404);
        }
    }
}

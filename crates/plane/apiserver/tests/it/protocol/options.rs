//! Tests every query and delete-body option, with valid and invalid values, for each verb that has it.

use serde_json::{Value, json};

use super::harness::{Harness, TestResponse};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn with_config_map() -> Harness {
    let api = Harness::new().await;
    api.post(CONFIG_MAPS, json!({"metadata": {"name": "one"}}))
        .await
        .expect(201);
    api
}

/// Sends a verb on a collection or on the ConfigMap named `one`, always with the same harmless body.
async fn send(api: &Harness, verb: &str, query: &str) -> TestResponse {
    let (method, path, content_type) = match verb {
        "get" => ("GET", "/one", ""),
        "list" => ("GET", "", ""),
        "watch" => ("GET", "", ""),
        "create" => ("POST", "", "application/json"),
        "update" => ("PUT", "/one", "application/json"),
        "patch" => ("PATCH", "/one", "application/merge-patch+json"),
        "apply" => ("PATCH", "/one", "application/apply-patch+yaml"),
        "delete" => ("DELETE", "/one", ""),
        "deletecollection" => ("DELETE", "", ""),
        other => panic!("no verb {other}"),
    };
    // A watch that is accepted ends at once.
    let watch = if verb == "watch" {
        "watch=1&timeoutSeconds=-1&"
    } else {
        ""
    };
    let name = if verb == "create" { "two" } else { "one" };
    let body = match verb {
        "create" | "update" | "apply" => {
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}).to_string()
        }
        "patch" => json!({"data": {"a": "b"}}).to_string(),
        _ => String::new(),
    };
    let uri = format!("{CONFIG_MAPS}{path}?{watch}{query}");
    api.send(method, &uri, &[("content-type", content_type)], body.into_bytes())
        .await
}

/// Returns the status code and the message without its options-kind prefix. Checks the reason, and that a 422's causes
/// match its message.
#[track_caller]
fn rejection(response: TestResponse, case: &str) -> (u16, String) {
    let code = response.status.as_u16();
    let status = response.json();
    let message = status["message"].as_str().unwrap_or_default().to_owned();
    let reason = match code {
        400 => "BadRequest",
        422 => "Invalid",
        504 => "Timeout",
        _ => return (code, String::new()),
    };
    assert_eq!(status["reason"], reason, "{case}: {status}");
    for cause in status["details"]["causes"].as_array().into_iter().flatten() {
        if code == 422 {
            let formatted = format!(
                "{}: {}",
                cause["field"].as_str().unwrap(),
                cause["message"].as_str().unwrap()
            );
            assert!(message.contains(&formatted), "{case}: {status}");
        }
    }
    (code, message)
}

const INVALID_NUMBER: &str = r#"strconv.ParseInt: parsing "abc": invalid syntax"#;
const UNSUPPORTED_VALUE: &str = r#"Unsupported value: "Foo": supported values: "#;
const NEEDS_RESOURCE_VERSION: &str = "resourceVersionMatch is forbidden unless resourceVersion is provided";
const NEEDS_INITIAL_EVENTS: &str =
    "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
const NEEDS_NOT_OLDER_THAN: &str = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";

/// Verbs, a query, the status (0 for the verb's success code) and the expected message.
type Case<'a> = (&'a str, &'a str, u16, &'a str);

async fn check_cases(cases: &[Case<'_>]) {
    for (verbs, query, code, expected) in cases {
        for verb in verbs.split(' ') {
            let api = with_config_map().await;
            let case = format!("{verb} ?{query}");
            let encoded = query.replace(' ', "+");
            let (actual, message) = rejection(send(&api, verb, &encoded).await, &case);
            let success_code = if verb == "create" { 201 } else { 200 };
            assert_eq!(
                actual,
                if *code == 0 { success_code } else { *code },
                "{case}: {message}"
            );
            assert!(message.contains(expected), "{case}: {message}");
        }
    }
}

#[tokio::test]
async fn validates_numeric_options() {
    check_cases(&[
        ("list watch deletecollection", "limit=abc", 400, INVALID_NUMBER),
        (
            "list watch deletecollection",
            "limit=",
            400,
            "parsing \"\": invalid syntax",
        ),
        ("list deletecollection", "timeoutSeconds=abc", 400, INVALID_NUMBER),
        (
            "list",
            "timeoutSeconds=9223372036854775808",
            400,
            "value out of range",
        ),
        ("list watch deletecollection", "limit=-1", 0, ""),
        ("list deletecollection", "timeoutSeconds=-1", 0, ""),
        (
            "delete deletecollection",
            "gracePeriodSeconds=abc",
            400,
            INVALID_NUMBER,
        ),
        (
            "delete deletecollection",
            "gracePeriodSeconds=1.5",
            400,
            "invalid syntax",
        ),
        ("delete deletecollection", "gracePeriodSeconds=-1", 0, ""),
    ])
    .await;
}

#[tokio::test]
async fn booleans_are_true_except_zero_and_false() {
    check_cases(&[
        ("list", "watch=false", 0, ""),
        ("list", "watch=FALSE", 0, ""),
        ("list", "allowWatchBookmarks=maybe", 0, ""),
        (
            "list",
            "watch=maybe&timeoutSeconds=-1&sendInitialEvents=1",
            422,
            NEEDS_NOT_OLDER_THAN,
        ),
        (
            "list",
            "watch&timeoutSeconds=-1&sendInitialEvents=1",
            422,
            NEEDS_NOT_OLDER_THAN,
        ),
        (
            "list",
            "sendInitialEvents=false",
            422,
            "sendInitialEvents is forbidden for list",
        ),
        ("delete deletecollection", "orphanDependents=maybe", 0, ""),
        ("get", "export=0", 0, ""),
        ("get", "export", 400, "no longer supported"),
    ])
    .await;
}

#[tokio::test]
async fn validates_revision_and_paging_combinations() {
    check_cases(&[
        ("get list", "resourceVersion=0", 0, ""),
        (
            "get list watch",
            "resourceVersion=abc",
            400,
            r#"resourceVersion: Invalid value: "abc""#,
        ),
        (
            "get list watch",
            "resourceVersion=-1",
            400,
            r#"resourceVersion: Invalid value: "-1""#,
        ),
        (
            "get list",
            "resourceVersion=999999",
            504,
            "Too large resource version",
        ),
        (
            "list deletecollection",
            "continue=abc",
            400,
            "invalid continue token",
        ),
        (
            "list deletecollection",
            "resourceVersionMatch=Exact",
            422,
            NEEDS_RESOURCE_VERSION,
        ),
        (
            "list deletecollection",
            "resourceVersionMatch=NotOlderThan",
            422,
            NEEDS_RESOURCE_VERSION,
        ),
        (
            "list deletecollection",
            "resourceVersion=1&resourceVersionMatch=Foo",
            422,
            UNSUPPORTED_VALUE,
        ),
        (
            "list deletecollection",
            "resourceVersion=0&resourceVersionMatch=Exact",
            422,
            "forbidden for resourceVersion \"0\"",
        ),
        (
            "list deletecollection",
            "resourceVersion=1&resourceVersionMatch=NotOlderThan&continue=x",
            422,
            "forbidden when continue is provided",
        ),
        (
            "list",
            "resourceVersion=1&resourceVersionMatch=NotOlderThan",
            0,
            "",
        ),
        ("list", "resourceVersionMatch=", 0, ""),
        (
            "watch",
            "resourceVersionMatch=NotOlderThan",
            422,
            NEEDS_INITIAL_EVENTS,
        ),
        ("watch", "resourceVersionMatch=Foo", 422, UNSUPPORTED_VALUE),
        ("watch", "sendInitialEvents=true", 422, NEEDS_NOT_OLDER_THAN),
        ("watch", "sendInitialEvents=false", 422, NEEDS_NOT_OLDER_THAN),
        (
            "watch",
            "sendInitialEvents=true&resourceVersionMatch=Exact",
            422,
            NEEDS_NOT_OLDER_THAN,
        ),
        (
            "watch",
            "sendInitialEvents=true&resourceVersionMatch=NotOlderThan",
            0,
            "",
        ),
        (
            "watch",
            "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&continue=x",
            422,
            "forbidden when continue is provided",
        ),
    ])
    .await;
}

#[tokio::test]
async fn validates_selectors() {
    check_cases(&[
        ("list watch deletecollection", "labelSelector=a in (", 400, ""),
        ("list watch deletecollection", "fieldSelector=a", 400, ""),
        (
            "list watch deletecollection",
            "fieldSelector=spec.a=b",
            400,
            "spec.a",
        ),
    ])
    .await;
}

#[tokio::test]
async fn validates_enum_options() {
    check_cases(&[
        (
            "delete deletecollection",
            "propagationPolicy=Foo",
            422,
            UNSUPPORTED_VALUE,
        ),
        (
            "delete deletecollection",
            "propagationPolicy=",
            422,
            r#"Unsupported value: """#,
        ),
        (
            "delete deletecollection",
            "propagationPolicy=Orphan&orphanDependents=1",
            422,
            "cannot be both set",
        ),
        (
            "create update patch delete deletecollection",
            "dryRun=Some",
            422,
            r#"dryRun: Unsupported value: ["Some"]: supported values: "All""#,
        ),
        (
            "create update patch delete",
            "dryRun=",
            422,
            r#"Unsupported value: [""]"#,
        ),
        (
            "create update patch delete",
            "dryRun=All&dryRun=x",
            422,
            r#"["All","x"]"#,
        ),
        (
            "create update patch delete deletecollection",
            "dryRun=All&dryRun=All",
            0,
            "",
        ),
        ("get list watch", "dryRun=Some&fieldValidation=Foo&force=1", 0, ""),
        (
            "create update patch",
            "fieldValidation=Foo",
            422,
            UNSUPPORTED_VALUE,
        ),
        (
            "create update patch",
            "fieldValidation=strict",
            422,
            r#""", "Ignore", "Strict", "Warn""#,
        ),
        ("create update patch", "fieldValidation=&dryRun=All", 0, ""),
        ("delete deletecollection", "fieldValidation=Foo&dryRun=All", 0, ""),
    ])
    .await;
}

#[tokio::test]
async fn field_managers_must_be_short_and_printable() {
    let long = format!("fieldManager={}", "m".repeat(129));
    let longest = format!("fieldManager={}", "m".repeat(128));
    check_cases(&[
        (
            "create update patch apply",
            &long,
            422,
            "Too long: may not be more than 128 bytes",
        ),
        (
            "create update patch apply",
            "fieldManager=a%0Ab",
            422,
            "U+000A (at position 1)",
        ),
        (
            "create update patch apply",
            "fieldManager=%E4%BD%A0%E2%80%8B",
            422,
            "U+200B (at position 3)",
        ),
        (
            "apply",
            "",
            422,
            "fieldManager: Required value: is required for apply patch",
        ),
        ("apply", "fieldManager=", 422, "fieldManager: Required value"),
        (
            "apply",
            "fieldManager=a&fieldValidation=Foo",
            422,
            UNSUPPORTED_VALUE,
        ),
        ("apply", "fieldManager=a&force=no&dryRun=All", 0, ""),
        (
            "patch",
            "force=false",
            422,
            "force: Forbidden: may not be specified for non-apply patch",
        ),
        ("patch", "force=", 422, "force: Forbidden"),
        ("create update", "force=x&dryRun=All", 0, ""),
        ("create update patch", &longest, 0, ""),
    ])
    .await;
}

#[tokio::test]
async fn reports_every_invalid_option() {
    check_cases(&[
        (
            "create",
            "dryRun=x&fieldValidation=Foo",
            422,
            "CreateOptions.meta.k8s.io \"\" is invalid: [dryRun",
        ),
        (
            "update",
            "dryRun=x&fieldValidation=Foo",
            422,
            "UpdateOptions.meta.k8s.io \"\" is invalid: [dryRun",
        ),
        (
            "patch",
            "dryRun=x&force=1",
            422,
            "PatchOptions.meta.k8s.io \"\" is invalid: [force",
        ),
        (
            "delete",
            "dryRun=x&propagationPolicy=Foo",
            422,
            "DeleteOptions.meta.k8s.io \"\" is invalid: [prop",
        ),
    ])
    .await;
}

#[tokio::test]
async fn delete_preconditions_may_be_query_parameters() {
    check_cases(&[
        ("delete deletecollection", "uid=other", 409, ""),
        ("delete", "resourceVersion=1", 409, ""),
    ])
    .await;
}

#[tokio::test]
async fn options_apply_to_subresources_except_connect() {
    let api = Harness::new().await;
    let apps = "/apis/apps/v1/namespaces/default/deployments";
    let template =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
    let created = api
        .post(apps, json!({"metadata": {"name": "d"}, "spec": spec}))
        .await;
    let created = created.expect(201);
    for subresource in ["scale", "status"] {
        let response = api
            .put(
                &format!("{apps}/d/{subresource}?fieldValidation=Foo"),
                created.clone(),
            )
            .await;
        response.expect(422);
    }
    let pods = "/api/v1/namespaces/default/pods";
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    api.post(pods, pod).await.expect(201);
    api.post(&format!("{pods}/p/eviction?dryRun=Some"), json!({}))
        .await
        .expect(422);
    // The only error is that this server has no pod backend.
    api.post(&format!("{pods}/p/exec?dryRun=Some"), json!({}))
        .await
        .expect(501);
}

#[tokio::test]
async fn delete_body_is_typed_and_overrides_the_query() {
    let cases = [
        (json!({}), 200, ""),
        (
            json!({"kind": "DeleteOptions", "apiVersion": "apps/v1", "gracePeriodSeconds": -1}),
            200,
            "",
        ),
        (
            json!({"unknown": 1, "preconditions": null, "dryRun": null}),
            200,
            "",
        ),
        (json!({"orphanDependents": true}), 200, ""),
        (json!([]), 400, "not a DeleteOptions"),
        (json!({"kind": "Pod"}), 400, "a Pod, not DeleteOptions"),
        (json!({"gracePeriodSeconds": "abc"}), 400, "gracePeriodSeconds"),
        (json!({"gracePeriodSeconds": 1.5}), 400, "gracePeriodSeconds"),
        (json!({"orphanDependents": "true"}), 400, "orphanDependents"),
        (json!({"propagationPolicy": 1}), 400, "propagationPolicy"),
        (json!({"dryRun": "All"}), 400, "dryRun"),
        (json!({"dryRun": [1]}), 400, "dryRun"),
        (json!({"preconditions": "x"}), 400, "preconditions"),
        (json!({"preconditions": {"uid": 1}}), 400, "uid"),
        (
            json!({"preconditions": {"resourceVersion": 1}}),
            400,
            "resourceVersion",
        ),
        (json!({"preconditions": {"uid": ""}}), 409, ""),
        (json!({"preconditions": {"resourceVersion": "1"}}), 409, ""),
        (json!({"propagationPolicy": "Foo"}), 422, UNSUPPORTED_VALUE),
        (
            json!({"propagationPolicy": "Orphan", "orphanDependents": false}),
            422,
            "cannot be both set",
        ),
        (json!({"dryRun": ["All", "Some"]}), 422, r#"["All","Some"]"#),
    ];
    for (body, code, expected) in cases {
        for path in ["/one", ""] {
            let api = with_config_map().await;
            // Query options are read only if the request has no body.
            let uri = format!("{CONFIG_MAPS}{path}?propagationPolicy=Foo&gracePeriodSeconds=x");
            let response = api.send("DELETE", &uri, &[], body.to_string().into_bytes()).await;
            let (actual, message) = rejection(response, &body.to_string());
            assert_eq!(actual, code, "{body} {path}: {message}");
            assert!(message.contains(expected), "{body}: {message}");
        }
    }
}

#[tokio::test]
async fn a_deletes_body_may_be_protobuf() {
    let cases = [
        (json!({"dryRun": ["Some"]}), 422),
        (json!({"propagationPolicy": "Foo"}), 422),
        (json!({"preconditions": {"uid": "other"}}), 409),
        (json!({"preconditions": {"resourceVersion": "1"}}), 409),
        (
            json!({"gracePeriodSeconds": 5, "propagationPolicy": "Background"}),
            200,
        ),
    ];
    for (mut options, code) in cases {
        for path in ["/one", ""] {
            let api = with_config_map().await;
            options["apiVersion"] = Value::from("v1");
            options["kind"] = Value::from("DeleteOptions");
            let bytes = codec::protobuf::encode(&options).unwrap().to_vec();
            let content_type = [("content-type", "application/vnd.kubernetes.protobuf")];
            let response = api
                .send("DELETE", &format!("{CONFIG_MAPS}{path}"), &content_type, bytes)
                .await;
            assert_eq!(response.status.as_u16(), code, "{options} {path}");
        }
    }
}

#[tokio::test]
async fn delete_collection_honors_the_limit() {
    let api = Harness::new().await;
    for name in ["a", "b", "c"] {
        api.post(CONFIG_MAPS, json!({"metadata": {"name": name}}))
            .await
            .expect(201);
    }
    let first = api.delete(&format!("{CONFIG_MAPS}?limit=2")).await.expect(200);
    let names = |list: &Value| -> Vec<String> {
        let items = list["items"].as_array().unwrap().iter();
        items
            .map(|item| item["metadata"]["name"].as_str().unwrap().to_owned())
            .collect()
    };
    assert_eq!(names(&first), ["a", "b"]);
    assert!(first["metadata"]["continue"].is_string(), "{first}");
    assert_eq!(names(&api.get(CONFIG_MAPS).await.expect(200)), ["c"]);
}

#[tokio::test]
async fn include_object_applies_only_to_tables() {
    let api = with_config_map().await;
    let table = "application/json;as=Table;g=meta.k8s.io;v=v1";
    let uri = format!("{CONFIG_MAPS}?includeObject=Foo");
    api.get(&uri).await.expect(200);
    let status = api.get_as(&uri, table).await.expect(400);
    let message = status["message"].as_str().unwrap();
    assert!(
        message.contains(r#"includeObject: Invalid value: "Foo""#),
        "{message}"
    );
}

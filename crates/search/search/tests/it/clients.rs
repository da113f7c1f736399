//! Auxiliary requests of kubectl and k9s: access reviews, schemas, short names and columns.
//!
//! Each of the `AccessRules` is `[user, verb, resource, namespace, name]`, and an empty field matches anything.

use http::Request;
use k8s_client::Client;
use kube_http::UserInfo;
use machinery::ApiResource;
use machinery::json::list;
use search_api::PEDIA_CLUSTERS;
use serde_json::{Value, json};

use crate::fleet::{
    API_PREFIX, AccessRules, CRDS, Fault, Host, Member, eventually, send_request, two_members,
};

/// The status of a review that a user creates below `resources` and `scope`.
pub(crate) async fn review(host: &Host, user: &str, scope: &str, resource: &str, spec: Value) -> Value {
    let user = UserInfo {
        name: user.to_owned(),
        ..UserInfo::default()
    };
    let request = Request::post(format!(
        "{API_PREFIX}/resources{scope}/apis/authorization.k8s.io/v1/{resource}"
    ));
    let request = request
        .body(json!({"spec": spec}).to_string().into_bytes())
        .unwrap();
    let client = Client::from_service(host.plane.server.client_service(user));
    let response = client.request(request).await.unwrap();
    serde_json::from_slice::<Value>(response.body()).unwrap()["status"].take()
}

#[tokio::test]
async fn access_reviews_report_search_permissions() {
    let (mut host, ..) = two_members().await;
    host.config.authorize_objects = true;
    host.config.forwarding.subresources = vec!["pods/log"];
    host.restart_api(AccessRules(vec![
        ["admin", "", "", "", ""],
        ["team", "get", "", "", ""],
        ["team", "list", "configmaps", "web", "a"],
        ["", "create", "", "", ""],
        ["outsider", "list", "", "", ""],
    ]));
    for (user, scope, action, denial) in [
        ("admin", "", "list configmaps", ""),
        ("admin", "/clusters/b", "watch namespaces web", ""),
        ("admin", "", "delete configmaps web", "read-only"),
        ("admin", "", "* *", "read-only"),
        ("admin", "", "list secrets", "secrets is not synchronized"),
        (
            "admin",
            "/clusters/a",
            "get configmaps/status",
            "does not forward",
        ),
        ("admin", "", "get pods/log", "does not forward"),
        ("team", "", "get configmaps web", ""),
        ("team", "/clusters/a", "list configmaps web", ""),
        ("team", "/clusters/b", "list configmaps web", "cannot list"),
        ("team", "", "list configmaps db", "cannot list"),
        ("team", "", "list configmaps", "cannot list"),
        (
            "outsider",
            "/clusters/a",
            "list configmaps",
            "in API group \"clusterpedia.io\"",
        ),
    ] {
        let words: Vec<&str> = action.split(' ').collect();
        let (resource, subresource) = words[1].split_once('/').unwrap_or((words[1], ""));
        let spec = json!({"resourceAttributes": {"verb": words[0], "resource": resource, "subresource": subresource, "namespace": words.get(2)}});
        let status = review(&host, user, scope, "selfsubjectaccessreviews", spec).await;
        let reason = status["reason"].as_str().unwrap_or_default();
        assert!(
            status["allowed"] == denial.is_empty() && reason.contains(denial),
            "{user} {scope} {action}: {status}"
        );
    }
    for (spec, allowed) in [
        (
            json!({"nonResourceAttributes": {"verb": "get", "path": "/version"}}),
            json!(true),
        ),
        (
            json!({"nonResourceAttributes": {"verb": "get", "path": "/metrics"}}),
            json!(false),
        ),
        (json!({}), Value::Null),
    ] {
        assert_eq!(
            review(&host, "admin", "", "selfsubjectaccessreviews", spec).await["allowed"],
            allowed
        );
    }
    let rules = review(
        &host,
        "team",
        "",
        "selfsubjectrulesreviews",
        json!({"namespace": "web"}),
    )
    .await;
    assert_eq!(
        rules["resourceRules"],
        json!([{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["get", "list", "watch"]}])
    );
}

#[tokio::test]
async fn a_custom_resource_has_the_members_schema_and_columns() {
    const WIDGETS: ApiResource = ApiResource::cluster("example.io", "v1", "widgets", "Widget");
    let (host, member) = (Host::start().await, Member::start().await);
    let schema = json!({"type": "object", "properties": {"size": {"type": "integer", "description": "How large it is."}}});
    let crd = json!({"metadata": {"name": "widgets.example.io"}, "spec": {
        "group": "example.io", "scope": "Cluster",
        "names": {"plural": "widgets", "kind": "Widget", "shortNames": ["wd"], "categories": ["toys"]},
        "versions": [{
            "name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
            "additionalPrinterColumns": [{"name": "Size", "type": "integer", "jsonPath": ".size"}],
        }],
    }});
    member.plane().create(&CRDS, None, &crd).await;
    member
        .plane()
        .create(&WIDGETS, None, &json!({"metadata": {"name": "w"}, "size": 3}))
        .await;
    host.import("a", &member).await;
    let entries = json!([{"group": "example.io", "resources": ["widgets"]}, {"group": "", "resources": ["configmaps"]}]);
    host.plane
        .patch(
            &PEDIA_CLUSTERS,
            None,
            "a",
            &json!({"spec": {"syncResources": entries}}),
        )
        .await;
    host.await_names("collectionresources/any?groups=*&q=kind:wd", "a//w")
        .await;

    let discovered = host.get("resources/apis/example.io/v1").await.body["resources"][0].take();
    assert_eq!(
        [&discovered["shortNames"], &discovered["categories"]],
        [&json!(["wd"]), &json!(["toys"])]
    );
    let index = host.get("resources/clusters/a/openapi/v3").await.body;
    for (path, expected) in [
        ("api/v1", "io.k8s.api.core.v1.ConfigMap"),
        ("apis/example.io/v1", "How large it is."),
    ] {
        let url = index["paths"][path]["serverRelativeURL"].as_str().unwrap();
        let document = host.get(&format!("resources/clusters/a{url}")).await.body;
        assert!(document["components"].to_string().contains(expected), "{path}");
    }
    assert_eq!(host.get("resources/openapi/v3/apis/apps/v1").await.code, 404);

    let table = async || {
        let accept = "application/json;as=Table;v=v1;g=meta.k8s.io";
        let table = send_request(&host.plane.client, "resources/apis/example.io/v1/widgets", accept).await;
        let names = list(&table.body["columnDefinitions"])
            .iter()
            .map(|it| it["name"].clone());
        (
            names.collect::<Value>(),
            table.body["rows"][0]["cells"].clone(),
            table.warnings,
        )
    };
    let expected = (json!(["Cluster", "Name", "Size"]), json!(["a", "w", 3]));
    let (columns, cells, _) = table().await;
    assert_eq!((columns, cells), expected);

    member.switch_to(member.plane(), Fault::Down);
    let unhealthy = async || {
        let (columns, cells, warnings) = table().await;
        let is_paused = warnings.iter().any(|it| it.contains("is not ready"));
        is_paused
            .then_some((columns, cells))
            .ok_or_else(|| warnings.join("; "))
    };
    assert_eq!(eventually(unhealthy).await, expected);
    host.restart_api(AccessRules(Vec::new()));
    assert_eq!(table().await.0, json!(["Cluster", "Name", "Created At"]));
    assert_eq!(
        host.get("resources/openapi/v3/apis/example.io/v1").await.code,
        200
    );
}

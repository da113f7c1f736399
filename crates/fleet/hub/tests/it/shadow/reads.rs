//! Tables, status, lists and watches of templates.

use super::*;

#[tokio::test(start_paused = true)]
async fn tables_have_the_kinds_own_columns() {
    let fixture = Fixture::start().await;
    fixture.create(DEPLOYMENTS, &deployment("web")).await;
    let widget =
        json!({"apiVersion": "example.io/v1", "kind": "Widget", "metadata": {"name": "w"}, "spec": {}});
    fixture.create("/namespaces/a/widgets", &widget).await;
    let accept = [(
        "accept",
        "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
    )];
    for (path, expected) in [
        (
            DEPLOYMENTS,
            &["Name", "Ready", "Up-to-date", "Available", "Age"][..],
        ),
        (
            "/namespaces/shop/deployments/web",
            &["Name", "Ready", "Up-to-date", "Available", "Age"],
        ),
        (
            "/namespaces/shop/deployments/web/scale",
            &["Name", "Desired", "Available", "Age"],
        ),
        ("/widgets", &["Name", "Size"]),
    ] {
        let (status, table) = fixture.send("GET", path, &accept, &Value::Null).await;
        assert_eq!((status, &table["kind"]), (200, &json!("Table")), "{table}");
        let columns = table["columnDefinitions"].as_array().expect("a list").iter();
        let shown: Vec<&str> = columns
            .filter(|column| column["priority"] == 0)
            .filter_map(|column| column["name"].as_str())
            .collect();
        assert_eq!(shown, expected, "{path}");
    }
    let (_, list) = fixture
        .send(
            "GET",
            "/widgets",
            &[("accept", "application/json;q=0.5,application/json")],
            &Value::Null,
        )
        .await;
    assert_eq!(list["kind"], "WidgetList");
    assert_eq!(
        fixture
            .send("GET", "/widgets", &[("accept", "text/html")], &Value::Null)
            .await
            .0,
        406
    );
}

#[tokio::test(start_paused = true)]
async fn a_template_has_no_status_to_write() {
    let fixture = Fixture::start().await;
    fixture.create(DEPLOYMENTS, &deployment("web")).await;
    let path = format!("{DEPLOYMENTS}/web/status");
    let (status, object) = fixture.send("GET", &path, &[], &Value::Null).await;
    assert_eq!(
        (status, meta::name(&object), object.get("status")),
        (200, "web", None)
    );
    for (method, headers) in [
        ("PUT", &[][..]),
        ("PATCH", &[("content-type", "application/merge-patch+json")]),
    ] {
        assert_eq!(
            fixture.send(method, &path, headers, &deployment("web")).await.0,
            405
        );
    }
    assert_eq!(
        fixture
            .send("GET", &format!("{DEPLOYMENTS}/web/log"), &[], &Value::Null)
            .await
            .0,
        404
    );
}

#[tokio::test(start_paused = true)]
async fn lists_support_selectors_pages_and_tables() {
    let fixture = Fixture::start().await;
    for name in ["a", "b", "c"] {
        fixture.create(DEPLOYMENTS, &deployment(name)).await;
    }
    fixture
        .create("/namespaces/other/deployments", &deployment("a"))
        .await;
    let names = |list: &Value| -> Vec<String> {
        let items = list["items"].as_array().expect("a list").iter();
        items.map(meta::namespaced_name).collect()
    };
    for (path, expected) in [
        ("/deployments", vec!["other/a", "shop/a", "shop/b", "shop/c"]),
        (DEPLOYMENTS, vec!["shop/a", "shop/b", "shop/c"]),
        (
            "/deployments?labelSelector=app%20in%20(a,b)",
            vec!["other/a", "shop/a", "shop/b"],
        ),
        ("/deployments?fieldSelector=metadata.name%3Dc", vec!["shop/c"]),
        ("/namespaces/none/deployments", vec![]),
    ] {
        let (status, list) = fixture.send("GET", path, &[], &Value::Null).await;
        assert_eq!(
            (status, names(&list)),
            (200, expected.iter().map(|name| (*name).to_owned()).collect()),
            "{path}"
        );
        assert_eq!(list["kind"], "DeploymentList");
    }
    let (_, page) = fixture
        .send("GET", "/deployments?limit=3", &[], &Value::Null)
        .await;
    let token = page["metadata"]["continue"].as_str().expect("a token");
    let (_, rest) = fixture
        .send(
            "GET",
            &format!("/deployments?limit=3&continue={token}"),
            &[],
            &Value::Null,
        )
        .await;
    assert_eq!((names(&page).len(), names(&rest).len()), (3, 1));
    let accept = [(
        "accept",
        "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
    )];
    let (_, table) = fixture.send("GET", DEPLOYMENTS, &accept, &Value::Null).await;
    assert_eq!(
        (&table["kind"], &table["rows"][0]["cells"][0]),
        (&json!("Table"), &json!("a"))
    );
    assert_eq!(
        fixture
            .send("GET", "/deployments?fieldSelector=spec.x%3D1", &[], &Value::Null)
            .await
            .0,
        400
    );
    assert_eq!(
        fixture.send("GET", "/subscriptions", &[], &Value::Null).await.0,
        404
    );
}

#[tokio::test(start_paused = true)]
async fn garbage_collector_gets_the_initial_events_bookmark() {
    let fixture = Fixture::start().await;
    fixture.create(DEPLOYMENTS, &deployment("unseen")).await;
    let query = "watch=1&sendInitialEvents=1&allowWatchBookmarks=1&resourceVersionMatch=NotOlderThan";
    let request = Request::get(format!("{SHADOW}/deployments?{query}"))
        .body(Body::empty())
        .unwrap();
    let caller = Caller::User(UserInfo::new("system:kube-controller-manager", &[]));
    let mut body = fixture.server.handle(request, caller).await.into_body();
    let frame = tokio::time::timeout(Duration::from_secs(5), body.frame()).await;
    let event: Value = serde_json::from_slice(frame.unwrap().unwrap().unwrap().data_ref().unwrap()).unwrap();
    assert_eq!(
        event["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"],
        "true"
    );
}

#[tokio::test(start_paused = true)]
async fn watches_show_changes_of_their_kind_only() {
    let fixture = Fixture::start().await;
    fixture.create(DEPLOYMENTS, &deployment("old")).await;
    let request = Request::get(format!(
        "{SHADOW}/deployments?watch=true&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan"
    ))
    .body(Body::empty())
    .expect("valid HTTP");
    let response = fixture
        .server
        .handle(request, Caller::User(UserInfo::new("jane", &[])))
        .await;
    assert_eq!(response.status(), 200);
    let mut body = response.into_body();
    let mut next = async || {
        let frame = tokio::time::timeout(Duration::from_secs(5), body.frame())
            .await
            .expect("an event");
        let bytes = frame
            .expect("a line")
            .expect("no error")
            .into_data()
            .expect("data");
        let event: Value = serde_json::from_slice(&bytes).expect("JSON");
        let kind = event["type"].as_str().expect("a type").to_owned();
        (kind, meta::name(&event["object"]).to_owned(), event)
    };
    let (kind, name, _) = next().await;
    assert_eq!((kind.as_str(), name.as_str()), ("ADDED", "old"));
    let (kind, _, event) = next().await;
    assert_eq!(kind, "BOOKMARK");
    assert_eq!(
        meta::annotation(&event["object"], "k8s.io/initial-events-end"),
        Some("true")
    );
    let config_map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "cm"}});
    fixture.create("/namespaces/shop/configmaps", &config_map).await;
    fixture.create(DEPLOYMENTS, &deployment("new")).await;
    let (kind, name, event) = next().await;
    assert_eq!((kind.as_str(), name.as_str()), ("ADDED", "new"));
    assert_eq!(event["object"]["kind"], "Deployment");
    let (status, _) = fixture
        .send("DELETE", &format!("{DEPLOYMENTS}/old"), &[], &Value::Null)
        .await;
    assert_eq!(status, 200);
    let (kind, name, _) = next().await;
    assert_eq!((kind.as_str(), name.as_str()), ("DELETED", "old"));
}

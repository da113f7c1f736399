//! URL forms, responses and errors.
//!
//! Expected objects are written as `cluster/namespace/name`.

use machinery::{ApiResource, meta};
use search::VERSION_ANNOTATION;
use search_api::PEDIA_CLUSTERS;
use serde_json::{Value, json};

use crate::fleet::{CONFIG_MAPS, send_request, two_members};

const ACCEPT_TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";

#[tokio::test]
async fn every_url_form_selects_its_objects() {
    let (host, ..) = two_members().await;
    for (path, expected) in [
        ("resources/api/v1/configmaps", "a/db/only a/web/same b/web/same"),
        (
            "resources/api/v1/namespaces/web/configmaps",
            "a/web/same b/web/same",
        ),
        ("resources/clusters/b/api/v1/configmaps?clusters=a", "b/web/same"),
        (
            "resources/api/v1/configmaps?labelSelector=tier%3Dback",
            "a/db/only b/web/same",
        ),
        (
            "resources/api/v1/configmaps?orderby=cluster+desc,name&limit=2",
            "b/web/same a/db/only",
        ),
        ("resources/api/v1/namespaces?names=db", "a//db b//db"),
        (
            "collectionresources/any?groups=*&q=kind:cm+-cluster:b",
            "a/db/only a/web/same",
        ),
        (
            "collectionresources/any?resources=/configmaps&onlyMetadata=true&namespaces=db",
            "a/db/only",
        ),
        ("collectionresources/kuberesources?names=only", "a/db/only"),
        ("collectionresources/workloads", ""),
    ] {
        let response = host.get(path).await;
        assert_eq!(
            (response.code, response.names().as_str()),
            (200, expected),
            "{path}: {response:?}"
        );
    }
    let namespace = host.get("resources/clusters/a/api/v1/namespaces/web").await;
    assert_eq!(meta::name(&namespace.body), "web");
}

#[tokio::test]
async fn errors_state_their_cause() {
    let (host, ..) = two_members().await;
    for (path, code, text) in [
        (
            "resources/clusters/ghost/api/v1/configmaps",
            400,
            "cluster \"ghost\"",
        ),
        (
            "resources/api/v1/configmaps?clusters=ghost",
            400,
            "cluster \"ghost\"",
        ),
        (
            "resources/api/v1/namespaces/web/configmaps/same",
            400,
            "specify the cluster name",
        ),
        ("resources/api/v1/configmaps?since=yesterday", 400, "since"),
        (
            "resources/api/v1/configmaps?watch=1&resourceVersion=x",
            400,
            "resourceVersion",
        ),
        ("resources/api/v1/pods", 404, "could not find"),
        (
            "resources/api/v1/namespaces/web/namespaces",
            404,
            "could not find",
        ),
        (
            "resources/clusters/b/api/v1/namespaces/db/configmaps/only",
            404,
            "\"only\" not found",
        ),
        ("collectionresources/any", 400, "`groups` or `resources`"),
        ("collectionresources/other", 404, "\"other\" not found"),
    ] {
        let response = host.get(path).await;
        assert!(
            response.code == code && response.body["message"].as_str().unwrap().contains(text),
            "{path}: {response:?}"
        );
    }
    let partial = host.get("resources/api/v1/configmaps?clusters=b,ghost").await;
    assert_eq!(partial.names(), "b/web/same");
    assert_eq!(
        partial.warnings,
        ["the server could not find the requested cluster \"ghost\""]
    );
}

#[tokio::test]
async fn only_multi_cluster_responses_replace_the_resource_version() {
    let (host, _, b) = two_members().await;
    let live = b.plane().get(&CONFIG_MAPS, Some("web"), "same").await;
    let member_version = meta::resource_version(&live);
    let fetched = host
        .get("resources/clusters/b/api/v1/namespaces/web/configmaps/same")
        .await
        .body;
    let single_cluster = host.get("resources/clusters/b/api/v1/configmaps").await.body;
    assert_eq!(
        [
            meta::resource_version(&fetched),
            meta::resource_version(&single_cluster["items"][0])
        ],
        [member_version, member_version]
    );
    let multi_cluster = host.get("resources/api/v1/configmaps").await.body;
    assert_eq!(
        meta::annotation(&multi_cluster["items"][2], VERSION_ANNOTATION),
        Some(member_version)
    );
    let number = |object: &Value| meta::resource_version(object).parse::<u64>().unwrap();
    assert!(number(&multi_cluster["items"][2]) <= number(&multi_cluster));
}

#[tokio::test]
async fn tables_begin_with_the_cluster_and_discovery_is_read_only() {
    let (host, ..) = two_members().await;
    let table = send_request(
        &host.plane.client,
        "resources/api/v1/namespaces/web/configmaps",
        ACCEPT_TABLE,
    )
    .await
    .body;
    assert_eq!(
        [
            &table["columnDefinitions"][0]["name"],
            &table["columnDefinitions"][1]["name"]
        ],
        ["Cluster", "Name"]
    );
    assert_eq!(
        table["rows"][1]["cells"].as_array().unwrap()[..3],
        [json!("b"), json!("same"), json!(0)]
    );
    let table = send_request(&host.plane.client, "collectionresources", ACCEPT_TABLE)
        .await
        .body;
    assert_eq!(
        table["rows"][1]["cells"],
        json!(["workloads", "apps.deployments,apps.daemonsets,apps.statefulsets"])
    );
    let served = host.get("resources/api/v1").await.body;
    let first = &served["resources"][0];
    assert_eq!(
        json!([first["name"], first["shortNames"], first["verbs"]]),
        json!(["configmaps", ["cm"], ["get", "list", "watch"]])
    );
}

#[tokio::test]
async fn an_unlimited_list_equals_the_concatenated_pages() {
    let (mut host, a, _) = two_members().await;
    host.stop_sync().await;
    for index in 0..1_100 {
        a.put_config_map("db", &format!("bulk-{index:04}"), "bulk").await;
    }
    host.start_sync();
    host.await_names("resources/api/v1/configmaps?names=bulk-1099", "a/db/bulk-1099")
        .await;
    let full_list = host.get("resources/api/v1/configmaps").await;
    assert_eq!(
        (
            full_list.contents().len(),
            &full_list.body["metadata"]["continue"]
        ),
        (1_103, &Value::Null)
    );
    let (mut pages, mut token) = (Vec::new(), String::new());
    loop {
        let query = k8s_client::query_string(&[("limit", "500"), ("continue", &token)]);
        let page = host.get(&format!("resources/api/v1/configmaps{query}")).await;
        pages.push(page.names());
        let Some(next) = page.body["metadata"]["continue"].as_str() else {
            break;
        };
        token = next.to_owned();
    }
    assert_eq!((pages.len(), pages.join(" ")), (3, full_list.names()));
}

#[tokio::test]
async fn events_are_injected_on_request() {
    let (host, a, _) = two_members().await;
    let involved_object = a.plane().get(&CONFIG_MAPS, Some("db"), "only").await;
    let involved =
        json!({"kind": "ConfigMap", "namespace": "db", "name": "only", "uid": meta::uid(&involved_object)});
    let events = ApiResource::namespaced("", "v1", "events", "Event");
    a.plane()
        .create(
            &events,
            Some("db"),
            &json!({"metadata": {"name": "e"}, "involvedObject": involved, "reason": "Seen"}),
        )
        .await;
    let entry = json!({"group": "", "resources": ["configmaps"], "eventsInvolvedResources": ["configmaps"]});
    host.plane
        .patch(
            &PEDIA_CLUSTERS,
            None,
            "a",
            &json!({"spec": {"syncResources": [entry]}}),
        )
        .await;
    host.await_names("resources/api/v1/events", "a/db/e").await;
    let listed = host
        .get("resources/api/v1/configmaps?injectEvents=true")
        .await
        .body;
    let injected = |index: usize| meta::annotation(&listed["items"][index], "shadow.clusterpedia.io/events");
    assert_eq!(
        serde_json::from_str::<Value>(injected(0).unwrap()).unwrap()[0]["reason"],
        "Seen"
    );
    assert_eq!(injected(1), None);
}

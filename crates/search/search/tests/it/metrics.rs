//! Tests of counts as Prometheus gauges.

use http::Request;
use k8s_client::{Client, query_string};
use kube_http::UserInfo;
use machinery::ApiResource;
use search_api::PEDIA_CLUSTERS;
use serde_json::json;

use crate::fleet::{API_PREFIX, AccessRules, Host, eventually, two_members};
use crate::teams::{rules, start_hub};

/// Returns the samples of a scrape without the prefix of their names, or the status code of a failure.
async fn scrape(host: &Host, user: &str, terms: &str, count_by: &str) -> String {
    let parameters = [
        ("groups", "*"),
        ("q", terms),
        ("countBy", count_by),
        ("format", "prometheus"),
    ];
    let path = format!(
        "{API_PREFIX}/collectionresources/any{}",
        query_string(&parameters)
    );
    let request = Request::get(path).header("accept", "text/plain");
    let user = UserInfo {
        name: user.to_owned(),
        ..UserInfo::default()
    };
    let client = Client::from_service(host.plane.server.client_service(user));
    let response = client.request(request.body(Vec::new()).unwrap()).await.unwrap();
    if !response.status().is_success() {
        return response.status().as_str().to_owned();
    }
    let lines = str::from_utf8(response.body()).unwrap().lines();
    Vec::from_iter(lines.filter_map(|line| line.strip_prefix("tombolo_query_"))).join("; ")
}

/// `expected` is the start of the samples.
async fn await_samples(host: &Host, terms: &str, count_by: &str, expected: &str) {
    eventually(async || {
        let samples = scrape(host, "admin", terms, count_by).await;
        let complaint = format!("{terms}: expected {expected}, got {samples}");
        samples.starts_with(expected).then_some(()).ok_or(complaint)
    })
    .await;
}

fn admin() -> AccessRules {
    AccessRules(vec![["admin", "", "", "", ""]])
}

#[tokio::test]
async fn values_are_escaped_and_an_empty_value_joins_the_absent_ones() {
    let (host, a, _b) = two_members().await;
    host.restart_api(admin());
    for (name, note) in [("empty", ""), ("odd", "\\\"} 1\nup{a=\"é")] {
        let object = json!({"metadata": {"name": name}, "data": {"note": note}});
        let config_maps = ApiResource::namespaced("", "v1", "configmaps", "ConfigMap");
        a.plane().create(&config_maps, Some("web"), &object).await;
    }
    let expected = r#"cluster_in_sync{cluster="a"} 1; clusters 1; matches 3; objects{namespace="web",data_note=""} 2; objects{namespace="web",data_note="\\\"} 1\nup{a=\"é"} 1"#;
    await_samples(&host, "kind:cm cluster:a ns:web", "ns,data.note", expected).await;
}

/// Columns: the query | the start of its samples.
const QUERIES: &str = r#"
    kind:cm none | cluster_in_sync{cluster="a"} 1; cluster_in_sync{cluster="b"} 1; clusters 2; matches 0
    kind:cm cluster:a data.x.y:1 | cluster_in_sync{cluster="a"} 1; clusters 1; matches 0; warning{message="
    kind:cm cluster:a status:running | cluster_in_sync{cluster="a"} 1; clusters 1; matches 0; warning{message="
    kind:secret cluster:a | cluster_in_sync{cluster="a"} 0; clusters 1; matches 0; warning{message="no synchronized
    kind:cm,widget,widget cluster:b | cluster_in_sync{cluster="b"} 0; clusters 1; matches 1; objects{cluster="b"} 1; warning
    kind:cm cluster:gone | cluster_in_sync{cluster="gone"} 0; clusters 1; matches 0
    kind:cm cluster:env=prod cluster:a | clusters 0; matches 0
    kind:cm -cluster:env=dev ns:db | cluster_in_sync{cluster="a"} 1; cluster_in_sync{cluster="b"} 1; clusters 2; matches 1
    kind:cm ( | 400"#;

#[tokio::test]
async fn what_the_fleet_lacks_is_reported_without_failing_the_scrape() {
    let (host, _a, _b) = two_members().await;
    host.restart_api(admin());
    for line in QUERIES.lines().skip(1) {
        let (terms, expected) = line.trim().split_once(" | ").unwrap();
        await_samples(&host, terms, "cluster", expected).await;
    }
    let patch = json!({"spec": {"syncResources": [{"group": "", "resources": ["namespaces"]}]}});
    host.plane.patch(&PEDIA_CLUSTERS, None, "b", &patch).await;
    let expected = r#"cluster_in_sync{cluster="a"} 1; cluster_in_sync{cluster="b"} 0; clusters 2"#;
    await_samples(&host, "kind:cm", "cluster", expected).await;
    for parameters in ["format=prometheus", "format=xml&countBy=name"] {
        let path = format!("collectionresources/any?groups=*&{parameters}");
        assert_eq!(host.get(&path).await.code, 400, "{parameters}");
    }
}

#[tokio::test]
async fn a_team_scrapes_only_its_namespaces_in_its_clusters() {
    let host = start_hub().await;
    host.restart_api(rules());
    let samples = scrape(&host, "viewer", "kind:cm", "cluster,ns").await;
    let counts = r#"; clusters 1; matches 1; objects{cluster="a",namespace="web"} 1"#;
    assert!(
        samples.ends_with(counts) && samples.matches("in_sync").count() == 1,
        "{samples}"
    );
    for (user, terms) in [("viewer", "kind:cm ns:db"), ("unbound", "kind:cm")] {
        assert_eq!(scrape(&host, user, terms, "cluster").await, "403", "{user}");
    }
}

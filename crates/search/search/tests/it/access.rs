//! Tests of search authorization.
//!
//! Each of the `AccessRules` is `[user, verb, resource, namespace, name]`, and an empty field matches anything.

use k8s_client::Client;
use kube_http::UserInfo;
use search_api::PEDIA_CLUSTERS;
use serde_json::json;

use crate::fleet::{AccessRules, Host, TestResponse, eventually, send_request, two_members};

const CONFIG_MAPS_PATH: &str = "resources/api/v1/configmaps";

pub(crate) async fn get(host: &Host, user: &str, path: &str) -> TestResponse {
    let user = UserInfo {
        name: user.to_owned(),
        ..UserInfo::default()
    };
    send_request(
        &Client::from_service(host.plane.server.client_service(user)),
        path,
        "application/json",
    )
    .await
}

/// Asserts that a count and a list agree on status code, warnings, coverage and objects.
async fn assert_count_matches_list(host: &Host, user: &str, parameters: &str, total: Option<u64>) {
    let path = format!("collectionresources/any?groups=*&{parameters}");
    let list = get(host, user, &path).await;
    let count = get(host, user, &format!("{path}&countBy=cluster,ns,name")).await;
    let groups = machinery::json::list(&count.body["counts"]).iter().map(|group| {
        assert_eq!(group["count"], 1);
        [0, 1, 2]
            .map(|at| group["values"][at].as_str().unwrap_or_default())
            .join("/")
    });
    assert_eq!(
        groups.collect::<Vec<_>>().join(" "),
        list.names(),
        "{user} {path}"
    );
    assert_eq!(
        (count.code, &count.warnings, count.body["total"].as_u64()),
        (list.code, &list.warnings, total),
        "{user} {path}"
    );
    assert_eq!(
        count.body["metadata"]["annotations"],
        list.body["metadata"]["annotations"]
    );
}

#[tokio::test]
async fn a_member_is_hidden_from_users_without_proxy_permission() {
    let (mut host, ..) = two_members().await;
    host.stop_sync().await;
    let member = json!({"spec": {"managedCluster": {"namespace": "n", "name": "b"}}});
    host.plane.patch(&PEDIA_CLUSTERS, None, "b", &member).await;
    let status = json!({"status": {"clusterId": "id-b"}});
    host.plane
        .client
        .patch(
            &PEDIA_CLUSTERS,
            None,
            "b",
            Some("status"),
            k8s_client::Patch::Merge,
            &status,
        )
        .await
        .unwrap();
    host.restart_api(AccessRules::with_search_access(vec![[
        "visitor",
        "get",
        "sockets/proxy",
        "",
        "id-b",
    ]]));
    assert_eq!(
        get(&host, "visitor", CONFIG_MAPS_PATH).await.names(),
        "a/db/only a/web/same b/web/same"
    );
    for path in [CONFIG_MAPS_PATH, "collectionresources/any?resources=/configmaps"] {
        assert_eq!(
            get(&host, "no-access", path).await.names(),
            "a/db/only a/web/same"
        );
    }
    for path in [
        "resources/clusters/b/api/v1/namespaces/web/configmaps/same",
        "resources/clusters/b/api",
        "resources/api/v1/configmaps?clusters=b",
    ] {
        assert_eq!(get(&host, "no-access", path).await.code, 400, "{path}");
    }
    assert_count_matches_list(&host, "visitor", "q=kind:cm", Some(3)).await;
    assert_count_matches_list(&host, "no-access", "q=kind:cm", Some(2)).await;
    assert_count_matches_list(&host, "no-access", "q=kind:cm&clusters=a,b", Some(2)).await;
    assert_count_matches_list(&host, "no-access", "clusters=b", None).await;
}

#[tokio::test]
async fn objects_are_authorized_by_cluster_namespace_and_resource() {
    let (mut host, ..) = two_members().await;
    host.config.authorize_objects = true;
    host.restart_api(AccessRules::with_search_access(vec![
        ["team", "list", "configmaps", "web", ""],
        ["site", "list", "configmaps", "", "a"],
    ]));
    eventually(async || {
        (get(&host, "site", CONFIG_MAPS_PATH).await.code == 200)
            .then_some(())
            .ok_or_else(String::new)
    })
    .await;
    for (user, path, code, expected) in [
        ("site", CONFIG_MAPS_PATH, 200, "a/db/only a/web/same"),
        (
            "site",
            "collectionresources/any?groups=*",
            200,
            "a/db/only a/web/same",
        ),
        ("site", "resources/api/v1/namespaces", 403, ""),
        (
            "site",
            "resources/clusters/b/api/v1/namespaces/web/configmaps/same",
            403,
            "",
        ),
        ("team", CONFIG_MAPS_PATH, 403, ""),
        (
            "team",
            "resources/api/v1/namespaces/web/configmaps",
            200,
            "a/web/same b/web/same",
        ),
        (
            "team",
            "resources/api/v1/configmaps?namespaces=web,db",
            200,
            "a/web/same b/web/same",
        ),
        (
            "team",
            "resources/clusters/a/api/v1/namespaces/db/configmaps/only",
            403,
            "",
        ),
    ] {
        let response = get(&host, user, path).await;
        assert_eq!(
            (response.code, response.names().as_str()),
            (code, expected),
            "{user} {path}: {response:?}"
        );
    }
    assert_count_matches_list(&host, "site", "", Some(2)).await;
    assert_count_matches_list(&host, "team", "namespaces=web,db", Some(2)).await;
    assert_count_matches_list(&host, "team", "", None).await;

    let counts = get(
        &host,
        "site",
        "collectionresources/any?groups=*&countBy=kind,image&limit=1",
    )
    .await;
    assert_eq!(
        counts.body["counts"],
        json!([{"values": ["ConfigMap", null], "count": 2}])
    );
    for (path, text) in [
        (
            "resources/api/v1/configmaps?countBy=ns",
            "served by collectionresources",
        ),
        (
            "collectionresources/any?groups=*&countBy=ns&watch=true",
            "watch cannot be combined",
        ),
        (
            "collectionresources/any?groups=*&countBy=ns&continue=1",
            "continue cannot be combined",
        ),
        (
            "collectionresources/any?groups=*&countBy=metadata.lables.tier",
            "did you mean",
        ),
    ] {
        let response = get(&host, "site", path).await;
        assert!(
            response.code == 400 && response.body.to_string().contains(text),
            "{path}: {response:?}"
        );
    }
}

//! Who sees what.

use kubeio::Client;
use rest::UserInfo;
use search_api::PEDIA_CLUSTERS;
use serde_json::json;

use crate::fleet::{Answer, Host, Rules, ask, eventually, two_members};

const ALL: &str = "resources/api/v1/configmaps";

async fn get(host: &Host, user: &str, path: &str) -> Answer {
    let user = UserInfo {
        name: user.to_owned(),
        ..UserInfo::default()
    };
    ask(
        &Client::from_service(host.plane.server.client_service(user)),
        path,
        "application/json",
    )
    .await
}

#[tokio::test]
async fn a_member_of_the_fleet_is_hidden_from_users_who_may_not_reach_it() {
    let (mut host, ..) = two_members().await;
    host.stop_sync().await;
    let member = json!({"spec": {"managedCluster": {"namespace": "n", "name": "b"}}});
    host.plane.change(&PEDIA_CLUSTERS, None, "b", &member).await;
    let status = json!({"status": {"clusterId": "id-b"}});
    host.plane
        .client
        .patch(
            &PEDIA_CLUSTERS,
            None,
            "b",
            Some("status"),
            kubeio::Patch::Merge,
            &status,
        )
        .await
        .unwrap();
    host.serve(Rules(vec![["visitor", "get", "sockets/proxy", "", "id-b"]]));
    assert_eq!(
        get(&host, "visitor", ALL).await.names(),
        "a/db/only a/web/same b/web/same"
    );
    for path in [ALL, "collectionresources/any?resources=/configmaps"] {
        assert_eq!(get(&host, "stranger", path).await.names(), "a/db/only a/web/same");
    }
    for path in [
        "resources/clusters/b/api/v1/namespaces/web/configmaps/same",
        "resources/clusters/b/api",
        "resources/api/v1/configmaps?clusters=b",
    ] {
        assert_eq!(get(&host, "stranger", path).await.code, 400, "{path}");
    }
}

#[tokio::test]
async fn objects_are_authorized_by_cluster_namespace_and_resource() {
    let (mut host, ..) = two_members().await;
    host.config.authorize_objects = true;
    host.serve(Rules(vec![
        ["team", "list", "configmaps", "web", ""],
        ["site", "list", "configmaps", "", "a"],
    ]));
    eventually(async || {
        (get(&host, "site", ALL).await.code == 200)
            .then_some(())
            .ok_or_else(String::new)
    })
    .await;
    for (user, path, code, expected) in [
        ("site", ALL, 200, "a/db/only a/web/same"),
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
        ("team", ALL, 403, ""),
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
        let answer = get(&host, user, path).await;
        assert_eq!(
            (answer.code, answer.names().as_str()),
            (code, expected),
            "{user} {path}: {answer:?}"
        );
    }
}

//! Tests of search access for Team members and viewers.
//!
//! Each of the `AccessRules` is `[user, verb, resource, namespace, name]`, and an empty field matches anything.

use std::time::Duration;

use k8s_client::{Client, ResponseFormat, WatchEvent};
use kube_http::UserInfo;
use machinery::ApiResource;
use search_api::{MANAGED_CLUSTERS, PEDIA_CLUSTERS, TEAMS};
use serde_json::json;

use crate::access::get;
use crate::clients::review;
use crate::fleet::{API_PREFIX, AccessRules, CRDS, Host, key, two_members};

const CONFIG_MAPS_PATH: &str = "resources/api/v1/configmaps";
const ANY_COLLECTION_PATH: &str = "collectionresources/any?groups=*";
const TEAM_OBJECTS: &str = "a/web/key a/web/same";
const SERVICE_ACCOUNT_USER: &str = "system:serviceaccount:web:robot";

/// Starts a hub with the Team `shop`, which owns the namespace `web` in cluster `a`. Its spec also lists `db`, but its
/// status does not. Cluster `b` is a fleet member with other labels, and `c` is not a fleet member.
pub(crate) async fn start_hub() -> Host {
    let (mut host, a, b) = two_members().await;
    host.import("c", &b).await;
    let secrets = ApiResource::namespaced("", "v1", "secrets", "Secret");
    a.plane()
        .create(&secrets, Some("web"), &json!({"metadata": {"name": "key"}}))
        .await;
    let patch = json!({"spec": {"syncResources": [{"group": "", "resources": ["configmaps", "namespaces", "secrets"]}]}});
    host.plane.patch(&PEDIA_CLUSTERS, None, "a", &patch).await;
    host.await_names("resources/api/v1/secrets", "a/web/key").await;
    a.put_config_map("db", "only", "changed").await;
    a.put_config_map("web", "same", "changed").await;
    host.await_names(
        &format!("{CONFIG_MAPS_PATH}?labelSelector=tier=changed"),
        "a/db/only a/web/same",
    )
    .await;
    host.stop_sync().await;
    for (resource, scope) in [(TEAMS, "Cluster"), (MANAGED_CLUSTERS, "Namespaced")] {
        let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        let crd = json!({"metadata": {"name": format!("{}.{}", resource.plural, resource.group)}, "spec": {
            "group": resource.group, "scope": scope, "names": {"plural": resource.plural, "kind": resource.kind},
            "versions": [{
                "name": resource.version, "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
            }],
        }});
        host.plane.create(&CRDS, None, &crd).await;
    }
    host.plane.create_namespaces(&["fleet"]).await;
    for name in ["a", "b"] {
        let managed = json!({"metadata": {"name": name, "labels": {"site": name}}});
        host.plane
            .create(&MANAGED_CLUSTERS, Some("fleet"), &managed)
            .await;
        let patch = json!({"spec": {"managedCluster": {"namespace": "fleet", "name": name}}});
        host.plane.patch(&PEDIA_CLUSTERS, None, name, &patch).await;
    }
    let user = |name| json!({"kind": "User", "name": name});
    let robot = json!({"kind": "ServiceAccount", "namespace": "web", "name": "robot"});
    let team = json!({"metadata": {"name": "shop"}, "status": {"namespaces": ["web"]}, "spec": {
        "namespaces": ["web", "db"], "clusterSelector": {"matchLabels": {"site": "a"}},
        "members": [user("member"), user("admin"), robot], "viewers": [user("viewer"), {"kind": "Group", "name": "support"}],
    }});
    host.plane.create(&TEAMS, None, &team).await;
    host.config.gates = search::Gates::parse("AllowProxyRequestToClusters=true").unwrap();
    host
}

pub(crate) fn rules() -> AccessRules {
    let mut rules = vec![
        ["admin", "", "", "", ""],
        ["member", "get", "sockets/proxy", "", ""],
    ];
    for user in ["member", "viewer", "former", SERVICE_ACCOUNT_USER] {
        rules.extend(["own-teams", "any", "api", "apis", "clusters"].map(|name| [user, "", "", "", name]));
    }
    AccessRules(rules)
}

#[tokio::test]
async fn a_team_sees_its_namespaces_in_its_clusters() {
    let mut host = start_hub().await;
    for authorize_objects in [false, true] {
        host.config.authorize_objects = authorize_objects;
        host.restart_api(rules());
        for (user, path, code, names) in [
            (
                "admin",
                CONFIG_MAPS_PATH,
                200,
                "a/db/only a/web/same b/web/same c/web/same",
            ),
            ("member", CONFIG_MAPS_PATH, 200, "a/web/same"),
            ("member", ANY_COLLECTION_PATH, 200, TEAM_OBJECTS),
            (SERVICE_ACCOUNT_USER, ANY_COLLECTION_PATH, 200, TEAM_OBJECTS),
            ("viewer", ANY_COLLECTION_PATH, 200, "a/web/same"),
            (
                "viewer",
                "resources/clusters/a/api/v1/namespaces/web/secrets/key",
                403,
                "",
            ),
            ("former", ANY_COLLECTION_PATH, 403, ""),
            ("unbound", ANY_COLLECTION_PATH, 403, ""),
            ("member", "resources/api/v1/namespaces", 403, ""),
            (
                "member",
                "resources/clusters/a/api/v1/namespaces/db/configmaps/only",
                403,
                "",
            ),
            ("member", "resources/clusters/b/api", 400, ""),
            ("member", "resources/clusters/c/api", 400, ""),
            ("member", &format!("{ANY_COLLECTION_PATH}&q=ns:d*"), 200, ""),
            (
                "member",
                "resources/clusters/a/api/v1/configmaps?labelSelector=search.clusterpedia.io/forward",
                403,
                "",
            ),
        ] {
            let response = get(&host, user, path).await;
            assert_eq!(
                (response.code, &*response.names()),
                (code, names),
                "{user} {path}: {response:?}"
            );
        }
    }
    for parameter in ["countBy=cluster,name", "changedSince=1h", "compare=true"] {
        let response = get(
            &host,
            "member",
            &format!("{ANY_COLLECTION_PATH}&q=kind:cm&{parameter}"),
        )
        .await;
        let has = |name| response.body.to_string().contains(&format!("{name:?}"));
        assert!(
            has("same") && !["only", "b", "c"].into_iter().any(has),
            "{response:?}"
        );
    }
    for (namespace, allowed) in [("web", true), ("db", false)] {
        let spec =
            json!({"resourceAttributes": {"verb": "list", "resource": "configmaps", "namespace": namespace}});
        assert_eq!(
            review(&host, "member", "", "selfsubjectaccessreviews", spec).await["allowed"],
            allowed
        );
    }
}

#[tokio::test]
async fn watches_are_team_scoped_and_team_changes_apply_immediately() {
    let host = start_hub().await;
    host.restart_api(rules());
    let user = UserInfo {
        name: "former".into(),
        groups: vec!["support".into()],
        ..UserInfo::default()
    };
    let client = Client::from_service(host.plane.server.client_service(user));
    let path = format!("{API_PREFIX}/{CONFIG_MAPS_PATH}?watch=1&timeoutSeconds=1");
    let mut events = client
        .watch_path(&path, ResponseFormat::Objects, Duration::from_mins(1))
        .await
        .unwrap();
    let mut added = Vec::new();
    while let Some(Ok(WatchEvent::Added(object))) = events.next().await {
        added.push(key(&object));
    }
    assert_eq!(added, ["a/web/same"]);
    for (spec, names) in [
        (
            json!({"clusterSelector": {"matchLabels": {"site": null, "clusters.clusternet.io/cluster-name": "b"}}}),
            "b/web/same",
        ),
        (
            json!({"clusterSelector": {"matchLabels": null}}),
            "a/web/same b/web/same",
        ),
        (json!({"namespaces": ["db"]}), ""),
        (json!({"namespaces": ["web"], "members": []}), ""),
    ] {
        host.plane
            .patch(&TEAMS, None, "shop", &json!({"spec": spec}))
            .await;
        assert_eq!(get(&host, "member", CONFIG_MAPS_PATH).await.names(), names);
    }
}

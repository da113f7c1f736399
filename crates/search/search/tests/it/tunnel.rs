//! Tests that an idle member behind a tunnel receives no requests.

use machinery::ApiResource;
use search_api::{MANAGED_CLUSTERS, PEDIA_CLUSTERS};
use serde_json::json;

use crate::fleet::{CRDS, Fault, Host, Member, eventually};

const CONFIG_MAPS_PATH: &str = "resources/api/v1/configmaps";

async fn register_member(host: &Host) {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let crd = json!({"metadata": {"name": "managedclusters.clusters.clusternet.io"}, "spec": {
        "group": MANAGED_CLUSTERS.group, "scope": "Namespaced", "names": {"plural": "managedclusters", "kind": "ManagedCluster"},
        "versions": [{"name": MANAGED_CLUSTERS.version, "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
    }});
    let namespace =
        json!({"metadata": {"name": "shop", "labels": {"clusters.clusternet.io/cluster-id": "id"}}});
    let secret = json!({"metadata": {"name": "child-cluster-deployer"}, "data": {"token": "dG9rZW4="}});
    let managed = json!({"metadata": {"name": "a"}, "spec": {"clusterId": "id"},
        "status": {"useSocket": true, "readyz": true, "features": ["demand", "metered"]}});
    let pedia_cluster = json!({"metadata": {"name": "a"}, "spec": {"managedCluster": {"namespace": "shop", "name": "a"},
        "syncResources": [{"group": "", "resources": ["configmaps"]}]}});
    for (resource, object) in [
        (CRDS, crd),
        (
            ApiResource::cluster("", "v1", "namespaces", "Namespace"),
            namespace,
        ),
        (ApiResource::namespaced("", "v1", "secrets", "Secret"), secret),
        (MANAGED_CLUSTERS, managed),
        (PEDIA_CLUSTERS, pedia_cluster),
    ] {
        host.plane
            .create(&resource, resource.namespaced.then_some("shop"), &object)
            .await;
    }
}

fn count_requests(server: &Member, text: &str) -> usize {
    server
        .requests
        .lock()
        .unwrap()
        .iter()
        .filter(|it| it.contains(text))
        .count()
}

async fn await_requests(server: &Member, text: &str, more: usize) {
    let expected = count_requests(server, text) + more;
    eventually(async || {
        (count_requests(server, text) >= expected)
            .then_some(())
            .ok_or(text.to_owned())
    })
    .await;
}

#[tokio::test]
async fn a_member_is_checked_only_when_its_watches_or_its_agent_report_a_failure() {
    let (mut host, member) = (Host::start().await, Member::start().await);
    let hub = member.behind_hub(&mut host).await;
    register_member(&host).await;
    host.await_condition_reason("a", "ResourcesSynced", "Synced")
        .await;
    let before = count_requests(&member, "");
    await_requests(&hub, "/managedclusters/a", 10).await;
    member.put_config_map("web", "one", "x").await;
    host.await_names(CONFIG_MAPS_PATH, "a/web/one").await;
    assert_eq!(
        (count_requests(&member, ""), count_requests(&member, "Bookmarks")),
        (before, 0)
    );

    for (fault, reason) in [(Fault::Down, "NotReachable"), (Fault::None, "Healthy")] {
        member.switch_to(member.plane(), fault);
        host.await_condition_reason("a", "ClusterHealthy", reason).await;
    }
    for status in [json!({"readyz": false}), json!({"readyz": true, "features": []})] {
        host.plane
            .patch(&MANAGED_CLUSTERS, Some("shop"), "a", &json!({"status": status}))
            .await;
        await_requests(&member, "/readyz", 5).await;
    }
    eventually(async || {
        (count_requests(&member, "Bookmarks") > 0)
            .then_some(())
            .ok_or("Clusternet's agent needs bookmarks".to_owned())
    })
    .await;
}

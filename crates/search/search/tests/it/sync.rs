//! Tests that the stored objects converge to the live ones after faults.
//!
//! Expected objects are written as `cluster/namespace/name`.

use std::collections::BTreeMap;

use clock::SplitMix;
use machinery::{ApiResource, meta};
use search::Config;
use search_api::{CLUSTER_SYNC_RESOURCES, PEDIA_CLUSTERS};
use serde_json::json;

use crate::fleet::{CONFIG_MAPS, CRDS, Fault, Host, Member, content, empty_plane, eventually, two_members};

const CONFIG_MAPS_PATH: &str = "resources/api/v1/configmaps";

async fn await_convergence(host: &Host, member: &Member, context: &str) {
    let live = member.plane().list(&CONFIG_MAPS, None).await;
    let key = |object| format!("a/{}/{}", meta::namespace(object), meta::name(object));
    let live: BTreeMap<String, String> = live.iter().map(|object| (key(object), content(object))).collect();
    eventually(async || {
        let stored = host.get(CONFIG_MAPS_PATH).await.contents();
        (stored == live)
            .then_some(())
            .ok_or_else(|| format!("{context}: stored {stored:?}, live {live:?}"))
    })
    .await;
}

#[tokio::test]
async fn the_stored_set_equals_the_live_set_after_random_faults() {
    let runs = (1..=6).map(async |seed| {
        let (mut random, mut host, member) =
            (SplitMix::new(seed), Host::start().await, Member::start().await);
        host.import("a", &member).await;
        let mut is_stopped = false;
        for step in 0..120 {
            let name = format!("c{}", random.below(12));
            match random.below(24) {
                0 => {
                    host.stop_sync().await;
                    is_stopped = true;
                }
                1 | 2 => {
                    host.start_sync();
                    is_stopped = false;
                }
                3 => member.switch_to(member.plane(), Fault::Down),
                4 | 5 => member.switch_to(member.plane(), Fault::None),
                6 if !is_stopped => {
                    member.switch_to(member.plane(), Fault::None);
                    // The second write is delivered by the watch, unless a relist happens first.
                    for tier in ["one", "two"] {
                        member
                            .put_config_map("db", "marker", &format!("{tier}-{step}"))
                            .await;
                        await_convergence(&host, &member, &format!("seed {seed} before step {step}")).await;
                    }
                    member.switch_to(empty_plane().await, Fault::None);
                    await_convergence(&host, &member, &format!("seed {seed} after step {step}")).await;
                }
                7..=11 => drop(
                    member
                        .plane()
                        .client
                        .delete(
                            &CONFIG_MAPS,
                            Some("web"),
                            &name,
                            &k8s_client::DeleteOptions::default(),
                        )
                        .await,
                ),
                _ => member.put_config_map("web", &name, &format!("t{step}")).await,
            }
        }
        host.start_sync();
        member.switch_to(member.plane(), Fault::None);
        await_convergence(&host, &member, &format!("seed {seed}")).await;
    });
    futures::future::join_all(runs).await;
}

#[tokio::test]
async fn a_restart_resumes_unless_the_member_was_rolled_back() {
    let (mut host, member) = (Host::start().await, Member::start().await);
    for index in 0..8 {
        member.put_config_map("web", &format!("c{index}"), "old").await;
    }
    host.import("a", &member).await;
    host.stop_sync().await;
    member.requests.lock().unwrap().clear();
    member.put_config_map("web", "c0", "new").await;
    host.start_sync();
    await_convergence(&host, &member, "resumed").await;
    let requests = member.requests.lock().unwrap().clone();
    assert!(
        !requests.iter().any(|uri| uri.contains("limit=3")),
        "{requests:?}"
    );

    host.stop_sync().await;
    member.switch_to(empty_plane().await, Fault::None);
    member.put_config_map("db", "restored", "old").await;
    host.start_sync();
    await_convergence(&host, &member, "rolled back").await;

    host.stop_sync().await;
    member.switch_to(empty_plane().await, Fault::None);
    for index in 0..30 {
        member
            .put_config_map("web", &format!("c{index}"), "overtaken")
            .await;
    }
    host.start_sync();
    await_convergence(&host, &member, "rolled back, and past the stored version again").await;

    host.stop_sync().await;
    member.switch_to(empty_plane().await, Fault::None);
    for index in 0..60 {
        member.put_config_map("web", "only", &format!("v{index}")).await;
    }
    host.start_sync();
    await_convergence(
        &host,
        &member,
        "rolled back, with fewer objects at the stored version",
    )
    .await;
}

#[tokio::test]
async fn detects_a_restore_with_the_same_object_count_and_resource_version() {
    let filters = [
        json!({}),
        json!({"labelSelector": "tier"}),
        json!({"excludeNamespaces": ["db"]}),
        json!({"includeNamespaces": ["db", "web"]}),
    ];
    let runs = filters.map(async |mut entry| {
        let (mut host, member) = (Host::start().await, Member::start().await);
        member.put_config_map("web", "c", "lost").await;
        host.import("a", &member).await;
        (entry["group"], entry["resources"]) = (json!(""), json!(["configmaps"]));
        let patch = json!({"spec": {"syncResources": [entry]}});
        host.stop_sync().await;
        host.plane.patch(&PEDIA_CLUSTERS, None, "a", &patch).await;
        member.put_config_map("web", "c", "lost-too").await;
        host.start_sync();
        await_convergence(&host, &member, "before the restore").await;

        host.stop_sync().await;
        member.switch_to(empty_plane().await, Fault::None);
        member.put_config_map("web", "c", "restored").await;
        for index in 0..30 {
            member.put_config_map("web", "later", &format!("v{index}")).await;
        }
        host.start_sync();
        await_convergence(&host, &member, &patch.to_string()).await;
    });
    futures::future::join_all(runs).await;
}

#[tokio::test]
async fn an_unreachable_cluster_stays_searchable_with_a_warning() {
    let (mut host, _, b) = two_members().await;
    b.switch_to(b.plane(), Fault::Down);
    let warning = ["b is not ready and the resources obtained may be inaccurate, reason: NotReachable"];
    host.await_warnings(CONFIG_MAPS_PATH, &warning).await;
    host.stop_sync().await;
    host.start_sync();
    host.await_condition_reason("b", "SynchroRunning", "InitialFailed")
        .await;
    host.await_warnings(CONFIG_MAPS_PATH, &warning).await;
    assert_eq!(
        host.get(CONFIG_MAPS_PATH).await.names(),
        "a/db/only a/web/same b/web/same"
    );
    host.await_warnings(&format!("{CONFIG_MAPS_PATH}?clusters=a"), &[])
        .await;
    b.switch_to(b.plane(), Fault::None);
    host.await_warnings(CONFIG_MAPS_PATH, &[]).await;
}

#[tokio::test]
async fn a_stalled_or_flooding_member_does_not_block_sync_or_deletion() {
    for fault in [Fault::Stalled, Fault::Endless] {
        let (host, a, b) = two_members().await;
        b.switch_to(b.plane(), fault);
        a.put_config_map("db", "later", "back").await;
        host.await_names(CONFIG_MAPS_PATH, "a/db/later a/db/only a/web/same b/web/same")
            .await;
        if fault == Fault::Endless {
            eventually(async || {
                let status = host.plane.get(&PEDIA_CLUSTERS, None, "b").await["status"].to_string();
                status.contains("is too large").then_some(()).ok_or(status)
            })
            .await;
        }
        host.plane.delete(&PEDIA_CLUSTERS, None, "b").await;
        host.await_names(CONFIG_MAPS_PATH, "a/db/later a/db/only a/web/same")
            .await;
    }
}

#[tokio::test]
async fn deselected_objects_are_purged() {
    let (host, ..) = two_members().await;
    let entry = json!({"group": "", "resources": ["ConfigMap"], "excludeNamespaces": ["db"]});
    let shared = json!({
        "apiVersion": CLUSTER_SYNC_RESOURCES.api_version(), "kind": "ClusterSyncResources",
        "metadata": {"name": "common"}, "spec": {"syncResources": [entry]},
    });
    host.plane.create(&CLUSTER_SYNC_RESOURCES, None, &shared).await;
    host.plane
        .patch(
            &PEDIA_CLUSTERS,
            None,
            "a",
            &json!({"spec": {"syncResources": [], "syncResourcesRefName": "common"}}),
        )
        .await;
    host.plane.delete(&PEDIA_CLUSTERS, None, "b").await;
    host.await_names("collectionresources/any?groups=*", "a/web/same")
        .await;
    eventually(async || {
        host.plane
            .client
            .get_opt(&PEDIA_CLUSTERS, None, "b")
            .await
            .unwrap()
            .map_or(Ok(()), |cluster| Err(cluster.to_string()))
    })
    .await;
}

#[tokio::test]
async fn a_new_crd_is_synced_survives_discovery_failures_and_is_purged_on_deletion() {
    let (host, member) = (Host::start().await, Member::start().await);
    host.import("a", &member).await;
    host.plane
        .patch(
            &PEDIA_CLUSTERS,
            None,
            "a",
            &json!({"spec": {"syncResources": [{"group": "example.io", "resources": ["*"]}]}}),
        )
        .await;
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let spec = json!({"group": "example.io", "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"}, "versions": [version]});
    member
        .plane()
        .create(
            &CRDS,
            None,
            &json!({"metadata": {"name": "widgets.example.io"}, "spec": spec}),
        )
        .await;
    let widget = json!({"apiVersion": "example.io/v1", "kind": "Widget", "metadata": {"name": "w"}});
    member
        .plane()
        .create(
            &ApiResource::cluster("example.io", "v1", "widgets", "Widget"),
            None,
            &widget,
        )
        .await;
    host.await_names("resources/apis/example.io/v1/widgets", "a//w")
        .await;

    member.switch_to(member.plane(), Fault::StaleGroup);
    member.requests.lock().unwrap().clear();
    let discoveries = || {
        member
            .requests
            .lock()
            .unwrap()
            .iter()
            .filter(|uri| uri.ends_with("/apis"))
            .count()
    };
    eventually(async || (discoveries() >= 4).then_some(()).ok_or_else(String::new)).await;
    assert_eq!(
        host.get("resources/apis/example.io/v1/widgets").await.names(),
        "a//w"
    );

    member.switch_to(empty_plane().await, Fault::None);
    host.await_names("collectionresources/any?groups=*", "").await;
}

#[tokio::test]
async fn a_cluster_is_handed_over_to_another_shard() {
    let (host, a, _) = two_members().await;
    host.plane
        .patch(
            &PEDIA_CLUSTERS,
            None,
            "a",
            &json!({"spec": {"shardingName": "east"}}),
        )
        .await;
    let shard = async |expected: serde_json::Value| {
        let cluster = host.plane.get(&PEDIA_CLUSTERS, None, "a").await;
        (cluster["status"]["shardingName"] == expected)
            .then_some(())
            .ok_or_else(|| cluster.to_string())
    };
    eventually(async || shard(json!(null)).await).await;
    a.put_config_map("db", "later", "back").await;
    let _east = host.spawn_sync(Config {
        sharding_name: "east".to_owned(),
        ..host.config.clone()
    });
    host.await_names(
        &format!("{CONFIG_MAPS_PATH}?namespaces=db"),
        "a/db/later a/db/only",
    )
    .await;
    eventually(async || shard(json!("east")).await).await;
}

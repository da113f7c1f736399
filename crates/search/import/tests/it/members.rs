//! The automatic import of the fleet's members.

use machinery::meta;
use search_api::{IMPORT_LABEL, MANAGED_CLUSTERS, PEDIA_CLUSTERS};
use serde_json::json;

use crate::world::World;

async fn join(world: &World, namespace: &str, name: &str) {
    world.create_namespaces(&[namespace]).await;
    world
        .create(
            &MANAGED_CLUSTERS,
            Some(namespace),
            &json!({"metadata": {"name": name}}),
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_member_is_imported_until_it_opts_out_or_leaves() {
    let world = World::start().await;
    assert!(world.names(&PEDIA_CLUSTERS).await.is_empty());
    world.define(&MANAGED_CLUSTERS).await;
    join(&world, "n", "edge").await;
    let cluster = world.cluster("edge").await;
    assert_eq!(
        cluster["spec"]["managedCluster"],
        json!({"namespace": "n", "name": "edge"})
    );
    assert_eq!(
        cluster["spec"]["syncResources"][1],
        json!({"group": "batch", "resources": ["jobs", "cronjobs"]})
    );

    world
        .patch(
            &PEDIA_CLUSTERS,
            None,
            "edge",
            &json!({"spec": {"syncResources": []}}),
        )
        .await;
    assert_eq!(world.everything().await[0]["spec"]["syncResources"], json!([]));

    let label = |value: &str| json!({"metadata": {"labels": {IMPORT_LABEL: value}}});
    world
        .patch(&MANAGED_CLUSTERS, Some("n"), "edge", &label("false"))
        .await;
    assert!(world.names(&PEDIA_CLUSTERS).await.is_empty());
    world
        .patch(&MANAGED_CLUSTERS, Some("n"), "edge", &label("true"))
        .await;
    world.cluster("edge").await;
    world.delete(&MANAGED_CLUSTERS, Some("n"), "edge").await;
    world.await_deleted(&PEDIA_CLUSTERS, None, "edge").await;
}

#[tokio::test(start_paused = true)]
async fn taken_names_get_a_stable_suffix_and_others_clusters_are_left_alone() {
    let world = World::start().await;
    world.define(&MANAGED_CLUSTERS).await;
    let foreign = json!({"metadata": {"name": "edge"}, "spec": {"syncResources": []}});
    let foreign = world.create(&PEDIA_CLUSTERS, None, &foreign).await;
    let spec = json!({"syncResources": [], "managedCluster": {"namespace": "c", "name": "edge"}});
    let by_hand = world
        .create(
            &PEDIA_CLUSTERS,
            None,
            &json!({"metadata": {"name": "mine"}, "spec": spec}),
        )
        .await;
    for namespace in ["a", "b", "c"] {
        join(&world, namespace, "edge").await;
    }
    let names = world.names(&PEDIA_CLUSTERS).await;
    assert_eq!(names.len(), 4, "{names:?}");
    assert!(
        names[1].starts_with("edge-") && names[2].starts_with("edge-"),
        "{names:?}"
    );
    world.delete(&PEDIA_CLUSTERS, None, &names[1]).await;
    assert_eq!(world.names(&PEDIA_CLUSTERS).await, names);
    for namespace in ["a", "b", "c"] {
        world.delete(&MANAGED_CLUSTERS, Some(namespace), "edge").await;
    }
    assert_eq!(world.everything().await, [foreign, by_hand]);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_deleted_until_the_members_are_listed() {
    let world = World::start().await;
    let left_behind = json!({
        "metadata": {"name": "edge", "labels": {"search.tombolo.io/automatic": "true"}},
        "spec": {"syncResources": [], "managedCluster": {"namespace": "n", "name": "edge"}},
    });
    world.create(&PEDIA_CLUSTERS, None, &left_behind).await;
    assert_eq!(world.names(&PEDIA_CLUSTERS).await, ["edge"]);
    world.define(&MANAGED_CLUSTERS).await;
    world.await_deleted(&PEDIA_CLUSTERS, None, "edge").await;
}

#[tokio::test(start_paused = true)]
async fn the_import_of_members_can_be_switched_off() {
    let mut world = World::new(testplane::paused_env()).await;
    world.define(&MANAGED_CLUSTERS).await;
    join(&world, "n", "edge").await;
    world.run(import::Config {
        import_members: false,
        ..import::Config::default()
    });
    assert!(world.names(&PEDIA_CLUSTERS).await.is_empty());
    world.stop().await;
    world.run(import::Config::default());
    assert_eq!(meta::name(&world.everything().await[0]), "edge");
}

#[tokio::test(start_paused = true)]
async fn a_host_without_a_fleet_is_no_reason_for_a_warning() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt()
        .with_writer(log.reopen().unwrap())
        .with_max_level(tracing::Level::WARN);
    let _tracing = runtime::trace_thread(subscriber.finish());
    let world = World::start().await;
    assert!(world.names(&PEDIA_CLUSTERS).await.is_empty());
    assert_eq!(std::fs::read_to_string(log.path()).unwrap(), "");
}

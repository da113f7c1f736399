//! The automatic import of the fleet's members.

use machinery::meta;
use search_api::{IMPORT_LABEL, MANAGED_CLUSTERS, PEDIA_CLUSTERS};
use serde_json::json;

use crate::fixture::Fixture;

async fn join(fixture: &Fixture, namespace: &str, name: &str) {
    fixture.create_namespaces(&[namespace]).await;
    fixture
        .create(
            &MANAGED_CLUSTERS,
            Some(namespace),
            &json!({"metadata": {"name": name}}),
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_member_is_imported_until_it_opts_out_or_leaves() {
    let fixture = Fixture::start().await;
    assert!(fixture.names(&PEDIA_CLUSTERS).await.is_empty());
    fixture.install_crd(&MANAGED_CLUSTERS).await;
    join(&fixture, "n", "edge").await;
    let cluster = fixture.cluster("edge").await;
    assert_eq!(
        cluster["spec"]["managedCluster"],
        json!({"namespace": "n", "name": "edge"})
    );
    assert_eq!(
        cluster["spec"]["syncResources"][1],
        json!({"group": "batch", "resources": ["jobs", "cronjobs"]})
    );

    fixture
        .patch(
            &PEDIA_CLUSTERS,
            None,
            "edge",
            &json!({"spec": {"syncResources": []}}),
        )
        .await;
    assert_eq!(fixture.all_objects().await[0]["spec"]["syncResources"], json!([]));

    let label = |value: &str| json!({"metadata": {"labels": {IMPORT_LABEL: value}}});
    fixture
        .patch(&MANAGED_CLUSTERS, Some("n"), "edge", &label("false"))
        .await;
    assert!(fixture.names(&PEDIA_CLUSTERS).await.is_empty());
    fixture
        .patch(&MANAGED_CLUSTERS, Some("n"), "edge", &label("true"))
        .await;
    fixture.cluster("edge").await;
    fixture.delete(&MANAGED_CLUSTERS, Some("n"), "edge").await;
    fixture.await_deleted(&PEDIA_CLUSTERS, None, "edge").await;
}

#[tokio::test(start_paused = true)]
async fn name_conflicts_get_a_stable_suffix_and_unmanaged_clusters_are_kept() {
    let fixture = Fixture::start().await;
    fixture.install_crd(&MANAGED_CLUSTERS).await;
    let foreign = json!({"metadata": {"name": "edge"}, "spec": {"syncResources": []}});
    let foreign = fixture.create(&PEDIA_CLUSTERS, None, &foreign).await;
    let spec = json!({"syncResources": [], "managedCluster": {"namespace": "c", "name": "edge"}});
    let manual = fixture
        .create(
            &PEDIA_CLUSTERS,
            None,
            &json!({"metadata": {"name": "mine"}, "spec": spec}),
        )
        .await;
    for namespace in ["a", "b", "c"] {
        join(&fixture, namespace, "edge").await;
    }
    let names = fixture.names(&PEDIA_CLUSTERS).await;
    assert_eq!(names.len(), 4, "{names:?}");
    assert!(
        names[1].starts_with("edge-") && names[2].starts_with("edge-"),
        "{names:?}"
    );
    fixture.delete(&PEDIA_CLUSTERS, None, &names[1]).await;
    assert_eq!(fixture.names(&PEDIA_CLUSTERS).await, names);
    for namespace in ["a", "b", "c"] {
        fixture.delete(&MANAGED_CLUSTERS, Some(namespace), "edge").await;
    }
    assert_eq!(fixture.all_objects().await, [foreign, manual]);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_deleted_until_the_members_are_listed() {
    let fixture = Fixture::start().await;
    let left_behind = json!({
        "metadata": {"name": "edge", "labels": {"search.tombolo.io/automatic": "true"}},
        "spec": {"syncResources": [], "managedCluster": {"namespace": "n", "name": "edge"}},
    });
    fixture.create(&PEDIA_CLUSTERS, None, &left_behind).await;
    assert_eq!(fixture.names(&PEDIA_CLUSTERS).await, ["edge"]);
    fixture.install_crd(&MANAGED_CLUSTERS).await;
    fixture.await_deleted(&PEDIA_CLUSTERS, None, "edge").await;
}

#[tokio::test(start_paused = true)]
async fn the_import_of_members_can_be_switched_off() {
    let mut fixture = Fixture::new(testplane::paused_env()).await;
    fixture.install_crd(&MANAGED_CLUSTERS).await;
    join(&fixture, "n", "edge").await;
    fixture.run(import::Config {
        import_members: false,
        ..import::Config::default()
    });
    assert!(fixture.names(&PEDIA_CLUSTERS).await.is_empty());
    fixture.stop().await;
    fixture.run(import::Config::default());
    assert_eq!(meta::name(&fixture.all_objects().await[0]), "edge");
}

#[tokio::test(start_paused = true)]
async fn a_missing_managed_cluster_crd_logs_no_warning() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt()
        .with_writer(log.reopen().unwrap())
        .with_max_level(tracing::Level::WARN);
    let _tracing = runtime::trace_thread(subscriber.finish());
    let fixture = Fixture::start().await;
    assert!(fixture.names(&PEDIA_CLUSTERS).await.is_empty());
    assert_eq!(std::fs::read_to_string(log.path()).unwrap(), "");
}

//! Runs PersistentVolumeClaims against the embedded control plane, with its garbage collector and namespace controller.

use fake_nodes::NodeSpec;
use fake_nodes::snapshot::{CLAIMS, PODS, STATEFUL_SETS};
use machinery::{ApiResource, meta};
use runtime::CancellationToken;
use serde_json::{Value, json};
use testplane::{TestPlane, paused_env};

static NAMESPACES: ApiResource = ApiResource::cluster("", "v1", "namespaces", "Namespace");
const DEMO: Option<&str> = Some("demo");

async fn start() -> TestPlane {
    let (env, stop) = (paused_env(), CancellationToken::new());
    let plane = TestPlane::start(&env).await;
    plane.start_controllers(&stop).await;
    plane.create_namespaces(&["demo"]).await;
    let nodes = vec![NodeSpec::named("node".to_owned())];
    tokio::spawn(fake_nodes::run(
        fake_nodes::Config { nodes },
        plane.client.clone(),
        env,
        stop,
    ));
    plane
}

fn claim(name: &str) -> Value {
    json!({
        "metadata": {"name": name, "labels": {"tier": "disk"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    })
}

async fn create_set(plane: &TestPlane, policy: Value) {
    let set = json!({"metadata": {"name": "db"}, "spec": {
        "replicas": 2, "selector": {"matchLabels": {"app": "db"}},
        "template": {"metadata": {"labels": {"app": "db"}}, "spec": {"containers": [{"name": "db", "image": "db"}]}},
        "volumeClaimTemplates": [claim("data")], "persistentVolumeClaimRetentionPolicy": policy,
    }});
    plane.create(&STATEFUL_SETS, DEMO, &set).await;
    let is_ready = |set: &Value| set["status"]["readyReplicas"] == 2;
    plane.await_object(&STATEFUL_SETS, DEMO, "db", is_ready).await;
}

async fn update_set(plane: &TestPlane, spec: Value) {
    plane
        .patch(&STATEFUL_SETS, DEMO, "db", &json!({"spec": spec}))
        .await;
    let is_observed = |set: &Value| set["status"]["observedGeneration"] == set["metadata"]["generation"];
    plane.await_object(&STATEFUL_SETS, DEMO, "db", is_observed).await;
}

/// Returns each claim's name, followed by the names of its owners.
async fn owners(plane: &TestPlane) -> Vec<String> {
    let describe = |claim: &Value| {
        let owners = meta::owner_references(claim).into_iter();
        owners.fold(meta::name(claim).to_owned(), |text, owner| {
            format!("{text} {}", owner.name)
        })
    };
    plane.list(&CLAIMS, DEMO).await.iter().map(describe).collect()
}

async fn create_pod(plane: &TestPlane, name: &str, claim: &str, node_selector: Value) {
    let pod = json!({"metadata": {"name": name}, "spec": {
        "containers": [{"name": "app", "image": "app"}], "nodeSelector": node_selector,
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}],
    }});
    plane.create(&PODS, DEMO, &pod).await;
}

async fn await_running(plane: &TestPlane, pod: &str) {
    plane
        .await_object(&PODS, DEMO, pod, |pod| pod["status"]["phase"] == "Running")
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_stateful_set_creates_or_reuses_claims_and_owns_them_as_its_policy_says() {
    let plane = start().await;
    let reused = plane.create(&CLAIMS, DEMO, &claim("data-db-0")).await;
    create_set(&plane, json!({"whenDeleted": "Delete"})).await;
    let claims = plane.list(&CLAIMS, DEMO).await;
    assert_eq!(meta::uid(&claims[0]), meta::uid(&reused));
    assert_eq!(
        claims[1]["metadata"]["labels"],
        json!({"app": "db", "tier": "disk"})
    );
    assert_eq!(owners(&plane).await, ["data-db-0 db", "data-db-1 db"]);
    for (policy, expected) in [
        ("Retain", ["data-db-0", "data-db-1"]),
        ("Delete", ["data-db-0 db", "data-db-1 db"]),
    ] {
        update_set(
            &plane,
            json!({"persistentVolumeClaimRetentionPolicy": {"whenDeleted": policy}}),
        )
        .await;
        assert_eq!(owners(&plane).await, expected);
    }
    plane.delete(&STATEFUL_SETS, DEMO, "db").await;
    for name in ["data-db-0", "data-db-1"] {
        plane.await_deleted(&CLAIMS, DEMO, name).await;
    }
}

#[tokio::test(start_paused = true)]
async fn scaling_down_deletes_claims_only_if_the_policy_says_so() {
    let plane = start().await;
    create_set(&plane, json!({})).await;
    update_set(&plane, json!({"replicas": 1})).await;
    plane.await_deleted(&PODS, DEMO, "db-1").await;
    let policy = json!({"whenScaled": "Delete"});
    update_set(
        &plane,
        json!({"replicas": 0, "persistentVolumeClaimRetentionPolicy": policy}),
    )
    .await;
    plane.await_deleted(&CLAIMS, DEMO, "data-db-0").await;
    assert_eq!(owners(&plane).await, ["data-db-1"]);
}

#[tokio::test(start_paused = true)]
async fn a_stateful_pod_gets_a_new_claim_after_its_deleted_one_is_gone() {
    let plane = start().await;
    create_set(&plane, json!({})).await;
    let old = plane.get(&CLAIMS, DEMO, "data-db-0").await;
    plane.delete(&CLAIMS, DEMO, "data-db-0").await;
    plane.delete(&PODS, DEMO, "db-0").await;
    plane
        .await_object(&CLAIMS, DEMO, "data-db-0", |claim| {
            meta::uid(claim) != meta::uid(&old)
        })
        .await;
    await_running(&plane, "db-0").await;
}

#[tokio::test(start_paused = true)]
async fn only_a_scheduled_pod_keeps_a_deleted_claim() {
    let plane = start().await;
    for (name, node_selector) in [("unused", json!({"no": "node"})), ("used", json!({}))] {
        plane.create(&CLAIMS, DEMO, &claim(name)).await;
        create_pod(&plane, name, name, node_selector).await;
    }
    await_running(&plane, "used").await;
    plane.delete(&CLAIMS, DEMO, "used").await;
    plane.delete(&CLAIMS, DEMO, "unused").await;
    plane.await_deleted(&CLAIMS, DEMO, "unused").await;
    // A later pod is not scheduled, so it does not keep the claim.
    create_pod(&plane, "late", "used", json!({})).await;
    create_pod(&plane, "other", "other", json!({})).await;
    await_running(&plane, "other").await;
    assert!(meta::is_deleting(&plane.get(&CLAIMS, DEMO, "used").await));
    plane.delete(&PODS, DEMO, "used").await;
    plane.await_deleted(&CLAIMS, DEMO, "used").await;
}

#[tokio::test(start_paused = true)]
async fn a_namespace_with_claims_in_use_is_deleted() {
    let plane = start().await;
    create_set(&plane, json!({})).await;
    plane.delete(&NAMESPACES, None, "demo").await;
    plane.await_deleted(&NAMESPACES, None, "demo").await;
}

#[tokio::test(start_paused = true)]
async fn claims_are_not_protected_without_simulated_nodes() {
    let plane = TestPlane::start(&paused_env()).await;
    plane.create_namespaces(&["demo"]).await;
    plane.create(&CLAIMS, DEMO, &claim("data")).await;
    plane.delete(&CLAIMS, DEMO, "data").await;
    assert!(plane.list(&CLAIMS, DEMO).await.is_empty());
}

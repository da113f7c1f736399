//! A deleted Node's return to its pool, while the webhooks are down.

use edge_api::NAMESPACE;
use edge_api::builtin::{CONFIG_MAPS, JOBS, NODES};
use edge_api::keys::{
    AUTONOMY_DURATION_ANNOTATION, BINDING_ANNOTATION, EDGE_WORKER_LABEL, NODE_POOL_LABEL,
    REGISTERED_BY_PROXY_ANNOTATION, ZONE_LABEL,
};
use k8s_client::{WatchEvent, WatchOptions};
use machinery::meta;
use pools::Config;
use serde_json::{Value, json};

use crate::test_cluster::TestCluster;

async fn cluster_with(node: &str) -> TestCluster {
    let cluster = TestCluster::start_with(Config {
        controllers: ["yurtnodeconversion", "nodepool", "nodemembership"]
            .map(str::to_owned)
            .into(),
        image: Some("tombolo:1".to_owned()),
        ..Config::default()
    })
    .await;
    cluster
        .add_pool("a", json!({"annotations": {BINDING_ANNOTATION: "true"}}))
        .await;
    cluster.add_pool("b", json!({})).await;
    cluster.add_node(node, "a", "10.0.0.1").await;
    cluster
}

async fn delete(cluster: &TestCluster, name: &str) {
    cluster.assert_no_writes().await;
    cluster.delete(&NODES, None, name).await;
    cluster.assert_no_writes().await;
}

/// Registers a Node as a proxy does, and returns it once the controllers are done.
async fn register(cluster: &TestCluster, name: &str, labels: Value) -> Value {
    let metadata =
        json!({"name": name, "labels": labels, "annotations": {REGISTERED_BY_PROXY_ANNOTATION: "true"}});
    cluster.create(&NODES, None, &json!({"metadata": metadata})).await;
    cluster.assert_no_writes().await;
    cluster
        .await_object(&NODES, None, name, |it| {
            meta::annotation(it, REGISTERED_BY_PROXY_ANNOTATION).is_none()
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn a_node_returns_to_its_pool_whatever_it_claims_and_is_not_converted() {
    for name in ["n", &format!("{}nnn", "n.".repeat(125))] {
        let cluster = cluster_with(name).await;
        let own = json!({"metadata": {"annotations": {AUTONOMY_DURATION_ANNOTATION: "7d"}}});
        cluster.patch(&NODES, None, name, &own).await;
        for claim in [
            json!({}),
            json!({NODE_POOL_LABEL: "a"}),
            json!({EDGE_WORKER_LABEL: "true"}),
            json!({NODE_POOL_LABEL: "b", EDGE_WORKER_LABEL: "true"}),
        ] {
            delete(&cluster, name).await;
            let node = register(&cluster, name, claim).await;
            assert_eq!(
                node["metadata"]["labels"],
                json!({NODE_POOL_LABEL: "a", EDGE_WORKER_LABEL: "true"})
            );
            assert_eq!(
                [AUTONOMY_DURATION_ANNOTATION, BINDING_ANNOTATION].map(|key| meta::annotation(&node, key)),
                [Some("7d"), Some("true")]
            );
            assert!(node["spec"]["unschedulable"].is_null(), "{node}");
            assert!(cluster.list(&JOBS, Some(NAMESPACE)).await.is_empty());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_moved_retired_or_replaced_does_not_return_to_its_old_pool() {
    for (case, pool) in [
        ("moved", Some("b")),
        ("moved while away", Some("b")),
        ("left", None),
        ("retired", None),
        ("replaced", None),
    ] {
        let cluster = cluster_with("n").await;
        cluster.assert_no_writes().await;
        let labels = json!({NODE_POOL_LABEL: pool, EDGE_WORKER_LABEL: pool.map(|_| "true")});
        if matches!(case, "moved" | "left") {
            cluster
                .patch(&NODES, None, "n", &json!({"metadata": {"labels": labels}}))
                .await;
        }
        delete(&cluster, "n").await;
        if case == "moved while away" {
            cluster
                .patch(
                    &CONFIG_MAPS,
                    Some(NAMESPACE),
                    "edge-node-n",
                    &json!({"data": {"pool": "b"}}),
                )
                .await;
        } else if case == "retired" {
            cluster.delete(&CONFIG_MAPS, Some(NAMESPACE), "edge-node-n").await;
        } else if case == "replaced" {
            cluster
                .create(&NODES, None, &json!({"metadata": {"name": "n"}}))
                .await;
            delete(&cluster, "n").await;
        }
        cluster.assert_no_writes().await;
        let node = register(&cluster, "n", json!({})).await;
        for key in [NODE_POOL_LABEL, EDGE_WORKER_LABEL] {
            assert_eq!(node["metadata"]["labels"][key], labels[key], "{case}");
        }
        assert_eq!(meta::annotation(&node, BINDING_ANNOTATION), None, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_zone_that_is_the_pool_moves_with_the_record() {
    for (zone, moved) in [("a", "b"), ("eu-west-1a", "eu-west-1a")] {
        let cluster = cluster_with("n").await;
        cluster
            .patch(
                &NODES,
                None,
                "n",
                &json!({"metadata": {"labels": {ZONE_LABEL: zone}}}),
            )
            .await;
        delete(&cluster, "n").await;
        cluster
            .patch(
                &CONFIG_MAPS,
                Some(NAMESPACE),
                "edge-node-n",
                &json!({"data": {"pool": "b"}}),
            )
            .await;
        let node = register(&cluster, "n", json!({})).await;
        assert_eq!(meta::label(&node, ZONE_LABEL), Some(moved));
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_is_created_with_the_attributes_of_its_pool_and_follows_them() {
    let cluster = cluster_with("first").await;
    cluster.assert_no_writes().await;
    let options = WatchOptions {
        field_selector: "metadata.name=edge-node-n".to_owned(),
        ..WatchOptions::default()
    };
    let mut records = cluster
        .client
        .watch(&CONFIG_MAPS, Some(NAMESPACE), &options)
        .await
        .unwrap();
    cluster.add_node("n", "a", "10.0.0.2").await;
    cluster.assert_no_writes().await;
    let patch = json!({"spec": {"annotations": {BINDING_ANNOTATION: "false"}}});
    cluster.patch_pool("a", &patch).await;
    cluster.assert_no_writes().await;
    cluster.delete(&NODES, None, "n").await;
    cluster.assert_no_writes().await;
    cluster.delete(&CONFIG_MAPS, Some(NAMESPACE), "edge-node-n").await;
    let mut bindings = Vec::new();
    loop {
        match records.next().await.unwrap().unwrap() {
            WatchEvent::Added(it) | WatchEvent::Modified(it) => bindings.push(it["data"]["binding"].clone()),
            WatchEvent::Bookmark(_) => {}
            WatchEvent::Deleted(_) => break,
        }
    }
    assert_eq!(bindings, ["true", "false"]);
}

#[tokio::test(start_paused = true)]
async fn the_records_of_a_release_restore_their_nodes_and_are_not_rewritten() {
    let lists = codec::yaml::parse(include_str!("../data/node-records-58d5a8c7.yaml")).unwrap();
    let of_kind = |kind: &'static str| {
        let objects = lists.iter().flat_map(|it| it["items"].as_array().unwrap());
        objects.filter(move |it| meta::kind(it) == kind)
    };
    let cluster = TestCluster::start(&["nodepool", "nodemembership"]).await;
    for pool in of_kind("NodePool") {
        cluster.add_pool(meta::name(pool), pool["spec"].clone()).await;
    }
    let mut records = Vec::new();
    for mut record in of_kind("ConfigMap").cloned() {
        meta::ensure_metadata(&mut record).remove("resourceVersion");
        records.push(cluster.create(&CONFIG_MAPS, Some(NAMESPACE), &record).await);
    }
    assert_eq!((of_kind("Node").count(), records.len()), (3, 3));

    for deleted in of_kind("Node") {
        let node = register(&cluster, meta::name(deleted), json!({})).await;
        for map in ["labels", "annotations"] {
            let entries = |it: &Value| it["metadata"][map].as_object().cloned().unwrap_or_default();
            assert_eq!(entries(&node), entries(deleted));
        }
    }
    for record in records {
        assert_eq!(
            cluster
                .get(&CONFIG_MAPS, Some(NAMESPACE), meta::name(&record))
                .await,
            record
        );
    }
}

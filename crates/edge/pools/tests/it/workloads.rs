//! The controllers of YurtAppSets, YurtStaticSets and DaemonSets, and a static pod's upgrade on its node.

use std::path::Path;
use std::time::Duration;

use edge_api::builtin::{
    CONFIG_MAPS, CONTROLLER_REVISIONS, DAEMON_SETS, DEPLOYMENTS, JOBS, NODES, PODS, STATEFUL_SETS,
};
use edge_api::keys::{
    POOL_NAME_LABEL, STATIC_POD_HASH_ANNOTATION, UPDATE_STRATEGY_ANNOTATION, UPGRADE_CONFIRMED_ANNOTATION,
};
use edge_api::{NODE_POOLS, YURT_APP_SETS, YURT_STATIC_SETS};
use k8s_client::CancellationToken;
use machinery::json::items;
use machinery::{ApiResource, meta};
use pools::{Config, ManifestUpgrade, UpgradeError};
use serde_json::{Value, json};

use crate::test_cluster::TestCluster;

const NS: Option<&str> = Some("default");

fn example(file: &str) -> Vec<Value> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../../examples/edge")
        .join(file);
    codec::yaml::parse(&std::fs::read_to_string(path).unwrap()).unwrap()
}

fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    items(&object["status"]["conditions"])
        .find(|it| it["type"] == kind)
        .unwrap_or(&Value::Null)
}

fn pod_template(image: &str) -> Value {
    json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": image}]}})
}

impl TestCluster {
    async fn with_example_pools(controllers: &[&str]) -> Self {
        let cluster = Self::start(controllers).await;
        for pool in example("pools.yaml") {
            cluster.create(&NODE_POOLS, None, &pool).await;
        }
        cluster
    }

    async fn wait_for_workload(
        &self,
        resource: &ApiResource,
        pool: &str,
        predicate: impl Fn(&Value) -> bool,
    ) -> Value {
        self.await_any(resource, NS, |workload| {
            meta::label(workload, POOL_NAME_LABEL) == Some(pool) && predicate(workload)
        })
        .await
    }

    async fn await_reason(&self, kind: &str, reason: &str) -> Value {
        let set = self
            .await_object(&YURT_APP_SETS, NS, "web", |set| {
                condition(set, kind)["reason"] == reason
            })
            .await;
        condition(&set, kind).clone()
    }

    /// Reports all pods of a StatefulSet as updated and available.
    async fn mark_rolled_out(&self, workload: &Value) {
        let status = json!({"observedGeneration": meta::generation(workload), "replicas": 1, "updatedReplicas": 1, "readyReplicas": 1, "availableReplicas": 1});
        self.patch_status(&STATEFUL_SETS, NS, meta::name(workload), &status)
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_example_gives_each_pool_its_deployment() {
    let cluster = TestCluster::with_example_pools(&["yurtappset"]).await;
    cluster.create(&YURT_APP_SETS, NS, &example("web.yaml")[0]).await;
    cluster
        .await_object(&YURT_APP_SETS, NS, "web", |set| {
            set["status"]["poolReplicas"] == json!({"airport": 1, "harbor": 3})
        })
        .await;
    let airport = cluster.wait_for_workload(&DEPLOYMENTS, "airport", |_| true).await;
    let container = &airport["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(
        (&container["image"], &container["env"][0]["value"]),
        (&json!("nginx:1.28"), &json!("airport"))
    );

    cluster.delete(&DEPLOYMENTS, NS, meta::name(&airport)).await;
    cluster
        .wait_for_workload(&DEPLOYMENTS, "airport", |it| meta::uid(it) != meta::uid(&airport))
        .await;
    cluster
        .patch_pool(
            "airport",
            &json!({"metadata": {"labels": {"example.com/site": "office"}}}),
        )
        .await;
    cluster
        .await_deleted(&DEPLOYMENTS, NS, meta::name(&airport))
        .await;
    cluster.assert_no_writes().await;

    let harbor = cluster.wait_for_workload(&DEPLOYMENTS, "harbor", |_| true).await;
    let orphan = k8s_client::DeleteOptions {
        propagation: Some(k8s_client::Propagation::Orphan),
        ..k8s_client::DeleteOptions::background()
    };
    cluster
        .client
        .delete(&YURT_APP_SETS, NS, "web", &orphan)
        .await
        .unwrap();
    cluster.await_deleted(&YURT_APP_SETS, NS, "web").await;
    let set = cluster.create(&YURT_APP_SETS, NS, &example("web.yaml")[0]).await;
    let adopted = cluster
        .wait_for_workload(&DEPLOYMENTS, "harbor", |workload| {
            meta::controller(workload).is_some_and(|owner| owner.uid == meta::uid(&set))
        })
        .await;
    assert_eq!(
        (meta::uid(&adopted), &adopted["spec"]),
        (meta::uid(&harbor), &harbor["spec"])
    );
}

#[tokio::test(start_paused = true)]
async fn a_rejected_write_is_reported_in_a_condition_until_reverted() {
    let cluster = TestCluster::with_example_pools(&["yurtappset"]).await;
    cluster.create(&YURT_APP_SETS, NS, &example("web.yaml")[0]).await;
    cluster.await_reason("AppReady", "NotAllWorkloadsReady").await;
    let relabel = async |app: &str| {
        let spec = json!({"selector": {"matchLabels": {"app": app}}, "template": {"metadata": {"labels": {"app": app}}}});
        let patch =
            json!({"spec": {"workload": {"workloadTemplate": {"deploymentTemplate": {"spec": spec}}}}});
        cluster.patch(&YURT_APP_SETS, NS, "web", &patch).await;
    };
    relabel("shop").await;
    let failed = cluster.await_reason("AppUpdated", "UpdateWorkloadError").await;
    assert!(
        failed["message"]
            .as_str()
            .unwrap()
            .contains("field is immutable; undo the change"),
        "{failed}"
    );
    assert_eq!(failed["observedGeneration"], 2);
    relabel("web").await;
    cluster
        .await_object(&YURT_APP_SETS, NS, "web", |set| {
            condition(set, "AppUpdated")["status"] == "True"
        })
        .await;

    let harbor = cluster.wait_for_workload(&DEPLOYMENTS, "harbor", |_| true).await;
    cluster
        .patch(
            &DEPLOYMENTS,
            NS,
            meta::name(&harbor),
            &json!({"metadata": {"labels": null, "ownerReferences": null}}),
        )
        .await;
    let name_conflict = cluster.await_reason("AppDispatched", "CreateWorkloadError").await;
    assert!(
        name_conflict["message"]
            .as_str()
            .unwrap()
            .contains("already exists"),
        "{name_conflict}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_stateful_set_rollout_fails_at_its_deadline_and_resumes_when_the_pool_recovers() {
    let cluster = TestCluster::with_example_pools(&["yurtappset", "nodepool"]).await;
    cluster.add_node("n1", "harbor", "10.0.0.1").await;
    cluster.add_node("n2", "airport", "10.0.0.2").await;
    let spec = |image: &str| {
        let claim = json!({"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
        let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": pod_template(image), "volumeClaimTemplates": [claim]});
        json!({"metadata": {"name": "web"}, "spec": {
            "pools": ["harbor", "airport"], "rollout": {"progressDeadlineSeconds": 30},
            "workload": {"workloadTemplate": {"statefulSetTemplate": {"spec": spec}}},
        }})
    };
    let runs_image = |image: &'static str| {
        move |it: &Value| it["spec"]["template"]["spec"]["containers"][0]["image"] == image
    };
    cluster.create(&YURT_APP_SETS, NS, &spec("web:1")).await;
    for pool in ["harbor", "airport"] {
        cluster
            .mark_rolled_out(
                &cluster
                    .wait_for_workload(&STATEFUL_SETS, pool, runs_image("web:1"))
                    .await,
            )
            .await;
    }
    cluster.await_reason("AppReady", "AllWorkloadsReady").await;
    cluster.patch(&YURT_APP_SETS, NS, "web", &spec("web:2")).await;
    cluster.await_reason("RolloutComplete", "PoolFailed").await;
    cluster.assert_no_writes().await;
    cluster
        .wait_for_workload(&STATEFUL_SETS, "airport", runs_image("web:1"))
        .await;
    for pool in ["harbor", "airport"] {
        cluster
            .mark_rolled_out(
                &cluster
                    .wait_for_workload(&STATEFUL_SETS, pool, runs_image("web:2"))
                    .await,
            )
            .await;
    }
    cluster.await_reason("RolloutComplete", "AllPoolsUpdated").await;
}

fn ready(status: &str) -> Value {
    json!({"conditions": [{"type": "Ready", "status": status}]})
}

async fn add_pod(cluster: &TestCluster, node: &str, metadata: Value) {
    let mut pod = pod_template("web:1");
    machinery::patch::merge_patch(
        &mut pod,
        &json!({"metadata": metadata, "spec": {"nodeName": node}}),
    );
    let pod = cluster.create(&PODS, NS, &pod).await;
    cluster
        .patch_status(&PODS, NS, meta::name(&pod), &ready("True"))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_static_pod_is_upgraded_when_its_node_returns() {
    let config = Config {
        controllers: vec!["yurtstaticset".to_owned()],
        image: Some("tombolo".to_owned()),
        ..Config::default()
    };
    let cluster = TestCluster::start_with(config).await;
    cluster.add_node("n1", "harbor", "10.0.0.1").await;
    cluster.patch_status(&NODES, None, "n1", &ready("Unknown")).await;
    add_pod(
        &cluster,
        "n1",
        json!({"name": "web-n1", "annotations": {"kubernetes.io/config.mirror": "x"}}),
    )
    .await;
    let set = json!({"metadata": {"name": "web"}, "spec": {"staticPodManifest": "web", "template": pod_template("web:2")}});
    cluster.create(&YURT_STATIC_SETS, NS, &set).await;
    cluster
        .await_object(&YURT_STATIC_SETS, NS, "web", |set| {
            set["status"]["totalNumber"] == 1
        })
        .await;
    cluster.assert_no_writes().await;
    assert_eq!(cluster.list(&PODS, NS).await.len(), 1);

    cluster.patch_status(&NODES, None, "n1", &ready("True")).await;
    let worker = cluster
        .await_any(&PODS, NS, |pod| {
            meta::name(pod).starts_with("yss-upgrade-worker-web-n1-")
        })
        .await;
    let hash = meta::annotation(&worker, STATIC_POD_HASH_ANNOTATION);
    cluster
        .patch(
            &PODS,
            NS,
            "web-n1",
            &json!({"metadata": {"annotations": {STATIC_POD_HASH_ANNOTATION: hash}}}),
        )
        .await;
    cluster
        .await_object(&PODS, NS, meta::name(&worker), |pod| {
            meta::annotation(pod, UPGRADE_CONFIRMED_ANNOTATION) == hash
        })
        .await;
    cluster
        .patch_status(&PODS, NS, meta::name(&worker), &json!({"phase": "Succeeded"}))
        .await;
    cluster
        .await_object(&YURT_STATIC_SETS, NS, "web", |set| {
            condition(set, "Upgraded")["status"] == "True"
        })
        .await;
    cluster.delete(&YURT_STATIC_SETS, NS, "web").await;
    cluster
        .await_deleted(&CONFIG_MAPS, NS, "yurt-static-set-web")
        .await;
}

#[tokio::test(start_paused = true)]
async fn only_nodes_that_are_offered_an_ota_upgrade_may_read_its_manifest() {
    let cluster = TestCluster::start(&["yurtstaticset"]).await;
    cluster
        .create(&CONFIG_MAPS, NS, &json!({"metadata": {"name": "other"}}))
        .await;
    for node in ["n1", "n2"] {
        let metadata =
            json!({"name": format!("web-{node}"), "annotations": {"kubernetes.io/config.mirror": "x"}});
        add_pod(&cluster, node, metadata).await;
    }
    let spec = json!({"staticPodManifest": "web", "upgradeStrategy": {"type": "OTA"}, "template": pod_template("web:2")});
    cluster
        .create(
            &YURT_STATIC_SETS,
            NS,
            &json!({"metadata": {"name": "web"}, "spec": spec}),
        )
        .await;
    let readers = async |name: &str| {
        cluster.assert_no_writes().await;
        let mut readers = Vec::new();
        for node in ["n1", "n2", "n3"] {
            let user = kube_http::UserInfo::new(format!("system:node:{node}"), &["system:nodes"]);
            let client = k8s_client::Client::from_service(cluster.server.client_service(user));
            readers.extend(client.get(&CONFIG_MAPS, NS, name).await.ok().map(|_| node));
        }
        readers.join(" ")
    };
    let manifest = "yurt-static-set-web";
    assert_eq!(readers(manifest).await, "n1 n2");
    assert_eq!(readers("other").await, "");

    let hash = cluster.get(&CONFIG_MAPS, NS, manifest).await["metadata"]["annotations"].take();
    cluster
        .patch(&PODS, NS, "web-n1", &json!({"metadata": {"annotations": hash}}))
        .await;
    assert_eq!(readers(manifest).await, "n2");
    let rolling = json!({"spec": {"upgradeStrategy": {"type": "AdvancedRollingUpdate"}}});
    cluster.patch(&YURT_STATIC_SETS, NS, "web", &rolling).await;
    assert_eq!(readers(manifest).await, "");
}

#[tokio::test(start_paused = true)]
async fn a_daemon_set_gets_an_ota_image_preheat_and_then_a_rolling_update() {
    let cluster = TestCluster::start(&["daemonpodupdater", "imagepreheat"]).await;
    let strategy = |name: &str| json!({"name": "web", "annotations": {UPDATE_STRATEGY_ANNOTATION: name}});
    let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": pod_template("web:2"), "updateStrategy": {"type": "OnDelete"}});
    let set = cluster
        .create(
            &DAEMON_SETS,
            NS,
            &json!({"metadata": strategy("OTA"), "spec": spec}),
        )
        .await;
    let owned = |name: &str, hash: &str| {
        let owner = meta::OwnerReference::controller_of(&set).to_value();
        json!({"name": name, "labels": {"app": "web", "controller-revision-hash": hash}, "ownerReferences": [owner]})
    };
    let revision = json!({"metadata": owned("web-new", "new"), "revision": 2, "data": {"spec": {"template": set["spec"]["template"]}}});
    cluster.create(&CONTROLLER_REVISIONS, NS, &revision).await;
    for node in ["n1", "n2"] {
        cluster.add_node(node, "harbor", "10.0.0.1").await;
        add_pod(&cluster, node, owned(node, "old")).await;
    }
    let mut pod = cluster
        .await_object(&PODS, NS, "n1", |pod| {
            condition(pod, "PodNeedUpgrade")["status"] == "True"
        })
        .await;
    let request = json!({"type": "PodImageReady", "status": "False", "message": "controllerrevision: new"});
    pod["status"]["conditions"].as_array_mut().unwrap().push(request);
    cluster.patch_status(&PODS, NS, "n1", &pod["status"]).await;
    let job = cluster
        .await_object(&JOBS, NS, "image-pre-pull-n1-new", |_| true)
        .await;
    let mut puller = job["spec"]["template"].clone();
    puller["metadata"]["name"] = json!("puller");
    puller["metadata"]["ownerReferences"] = json!([meta::OwnerReference::controller_of(&job).to_value()]);
    cluster.create(&PODS, NS, &puller).await;
    let pulled = json!({"name": "prepull-0", "image": "web:2", "imageID": "sha256:1", "ready": false, "restartCount": 0});
    cluster
        .patch_status(&PODS, NS, "puller", &json!({"containerStatuses": [pulled]}))
        .await;
    cluster
        .await_object(&PODS, NS, "n1", |pod| {
            condition(pod, "PodImageReady")["status"] == "True"
        })
        .await;
    cluster.await_deleted(&JOBS, NS, meta::name(&job)).await;

    cluster
        .patch(
            &DAEMON_SETS,
            NS,
            "web",
            &json!({"metadata": strategy("AdvancedRollingUpdate")}),
        )
        .await;
    cluster.await_object(&PODS, NS, "n1", meta::is_deleting).await;
    cluster.assert_no_writes().await;
    assert!(!meta::is_deleting(&cluster.get(&PODS, NS, "n2").await));
    cluster.patch_status(&NODES, None, "n1", &ready("Unknown")).await;
    cluster.await_object(&PODS, NS, "n2", meta::is_deleting).await;
}

#[tokio::test(start_paused = true)]
async fn a_manifest_is_restored_unless_its_upgrade_is_confirmed() {
    let folder = tempfile::tempdir().unwrap();
    let upgrade = ManifestUpgrade {
        hash: "h2".to_owned(),
        source: folder.path().join("source"),
        target: folder.path().join("manifests/web.yaml"),
        confirmation: folder.path().join("confirmed"),
        timeout: Duration::from_mins(5),
    };
    let (old, stop) = (
        "\u{feff}# by hand\r\n---\r\nmetadata:\r\n  name: web\r\n",
        CancellationToken::new(),
    );
    let manifest = |name: &str, hash: &str| {
        format!(
            "metadata: {{name: {name}, namespace: default, annotations: {{{STATIC_POD_HASH_ANNOTATION}: {hash}}}}}\n"
        )
    };
    let write = |path: &Path, text: &str| std::fs::write(path, text).unwrap();
    let read_target = || std::fs::read_to_string(&upgrade.target).unwrap();
    std::fs::create_dir(folder.path().join("manifests")).unwrap();

    write(&upgrade.source, &manifest("web", "h1"));
    assert!(matches!(
        upgrade.run(&stop).await,
        Err(UpgradeError::Source { .. })
    ));
    write(&upgrade.source, &manifest("etcd", "h2"));
    assert!(matches!(
        upgrade.run(&stop).await,
        Err(UpgradeError::File { verb: "read", .. })
    ));
    write(&upgrade.target, old);
    assert!(matches!(
        upgrade.run(&stop).await,
        Err(UpgradeError::OtherPod { .. })
    ));

    write(&upgrade.source, &manifest("web", "h2"));
    // Kill the worker while it waits. The next worker must still have the old manifest.
    assert!(
        tokio::time::timeout(Duration::from_secs(1), upgrade.run(&stop))
            .await
            .is_err()
    );
    assert_eq!(read_target(), manifest("web", "h2"));
    assert!(matches!(
        upgrade.run(&stop).await,
        Err(UpgradeError::RolledBack(_))
    ));
    assert_eq!(read_target(), old);

    write(&upgrade.confirmation, "h2");
    upgrade.run(&stop).await.unwrap();
    assert_eq!(read_target(), manifest("web", "h2"));
    assert_eq!(
        std::fs::read_dir(folder.path().join("manifests"))
            .unwrap()
            .count(),
        1
    );
}

#[tokio::test(start_paused = true)]
async fn workloads_that_are_created_together_share_one_event() {
    let cluster = TestCluster::with_example_pools(&["yurtappset"]).await;
    cluster.assert_no_writes().await;
    cluster.create(&YURT_APP_SETS, NS, &example("web.yaml")[0]).await;
    cluster.assert_no_writes().await;
    assert_eq!(
        cluster.events().await,
        [r#"YurtAppSet web: Successful CreateWorkload: 2 Deployments in pools "airport", "harbor""#]
    );
}

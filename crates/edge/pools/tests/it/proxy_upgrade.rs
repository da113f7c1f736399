//! Upgrades of edge proxies. The tests act as the Job controller and the kubelets.

use edge_api::builtin::{CONFIG_MAPS, JOBS, NODES, PODS};
use edge_api::keys::NODE_POOL_LABEL;
use edge_api::proxy_upgrade::{CONDITION, CONFIG_MAP, IMAGE_ANNOTATION, SKIP_LABEL};
use edge_api::{NAMESPACE, NODE_POOLS};
use machinery::conditions::condition;
use machinery::json::text;
use machinery::meta::{self, OwnerReference};
use pools::Config;
use pools_plan::node_conversion::node_of;
use serde_json::{Value, json};

use crate::test_cluster::TestCluster;

const OURS: Option<&str> = Some(NAMESPACE);

struct Sites(TestCluster);

impl Sites {
    /// Starts the upgrade of the pools `a` and `b`. A node's name begins with its pool's.
    async fn start(nodes: &str) -> Self {
        let cluster = TestCluster::start_with(Config {
            controllers: vec!["yurtnodeconversion".to_owned()],
            image: Some("own".to_owned()),
            ..Config::default()
        })
        .await;
        for pool in ["a", "b"] {
            cluster.add_pool(pool, json!({})).await;
        }
        for node in nodes.split(' ') {
            cluster.add_node(node, &node[..1], "10.0.0.1").await;
        }
        cluster
            .create(&CONFIG_MAPS, OURS, &json!({"metadata": {"name": CONFIG_MAP}}))
            .await;
        let sites = Self(cluster);
        sites.expect("", ["", ""]).await;
        sites.request("new", 1).await;
        sites.expect("a1", ["Upgrading", "Waiting"]).await;
        sites
    }

    async fn request(&self, image: &str, revision: u64) {
        let request =
            json!({"image": image, "revision": revision, "maxUnavailable": 2, "rollbackAfterSeconds": 120})
                .to_string();
        self.0
            .patch(
                &CONFIG_MAPS,
                OURS,
                CONFIG_MAP,
                &json!({"data": {"a": request, "b": request}}),
            )
            .await;
    }

    /// Checks which nodes have Jobs and the reason of each pool, and returns the first pool's message.
    async fn expect(&self, nodes: &str, reasons: [&str; 2]) -> String {
        self.0.assert_no_writes().await;
        let (jobs, pools) = (
            self.0.list(&JOBS, OURS).await,
            self.0.list(&NODE_POOLS, None).await,
        );
        let conditions = [0, 1].map(|index| condition(&pools[index], CONDITION).unwrap_or(&Value::Null));
        let with_jobs = Vec::from_iter(jobs.iter().filter_map(node_of)).join(" ");
        assert_eq!(
            (&*with_jobs, conditions.map(|it| text(&it["reason"]))),
            (nodes, reasons)
        );
        text(&conditions[0]["message"]).to_owned()
    }

    async fn job(&self, node: &str) -> Value {
        self.0
            .get(&JOBS, OURS, &format!("node-servant-conversion-{node}"))
            .await
    }

    async fn end_job(&self, node: &str, conditions: [&str; 2]) {
        let status = json!({
            "conditions": conditions.map(|it| json!({"type": it, "status": "True"})), "startTime": "2026-01-01T00:00:00Z",
            "completionTime": (conditions[1] == "Complete").then_some("2026-01-01T00:01:00Z"),
        });
        self.0
            .patch_status(&JOBS, OURS, meta::name(&self.job(node).await), &status)
            .await;
    }

    async fn succeed(&self, node: &str) {
        self.end_job(node, ["SuccessCriteriaMet", "Complete"]).await;
    }

    async fn add_pod(&self, node: &str, state: Value) {
        let job = self.job(node).await;
        let mut pod = job["spec"]["template"].clone();
        pod["metadata"]["name"] = json!(meta::uid(&job));
        pod["metadata"]["ownerReferences"] = json!([OwnerReference::controller_of(&job).to_value()]);
        self.0.create(&PODS, OURS, &pod).await;
        let status = json!({
            "initContainerStatuses": [{"name": "installer", "state": {"terminated": {"exitCode": 0}}}],
            "containerStatuses": [{"name": "convert", "state": state}],
        });
        self.0.patch_status(&PODS, OURS, meta::uid(&job), &status).await;
    }

    async fn set_ready(&self, node: &str, status: &str) {
        self.0
            .patch_status(
                &NODES,
                None,
                node,
                &json!({"conditions": [{"type": "Ready", "status": status}]}),
            )
            .await;
    }

    async fn label(&self, node: &str, labels: Value) {
        self.0
            .patch(&NODES, None, node, &json!({"metadata": {"labels": labels}}))
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn pools_take_turns_and_offline_nodes_follow_when_they_return() {
    let sites = Sites::start("a1 a2 a3 a4 b1").await;
    assert_ne!(
        sites.0.get(&NODES, None, "a1").await["spec"]["unschedulable"],
        true
    );
    sites.succeed("a1").await;
    sites.expect("a2 a3", ["Upgrading", "Waiting"]).await;
    sites.set_ready("a2", "Unknown").await;
    let message = sites.expect("a3 a4", ["Upgrading", "Waiting"]).await;
    assert_eq!(
        message,
        "new (revision 1): 1 of 4 nodes upgraded; offline: a2; upgrading: a3, a4"
    );
    sites.succeed("a3").await;
    sites.succeed("a4").await;
    sites.expect("b1", ["NodesOffline", "Upgrading"]).await;
    sites.set_ready("a2", "True").await;
    sites.expect("b1", ["Waiting", "Upgrading"]).await;
    sites.succeed("b1").await;
    sites.expect("a2", ["Upgrading", "Upgraded"]).await;
    sites.succeed("a2").await;
    sites.expect("", ["Upgraded", "Upgraded"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_failure_stops_all_pools_until_the_request_changes() {
    let sites = Sites::start("a1 a2 b1").await;
    let failures = [
        (
            json!({"waiting": {"reason": "ErrImagePull", "message": "denied"}}),
            "ErrImagePull: denied",
        ),
        (
            json!({"terminated": {"exitCode": 1, "message": "A\nerror: rolled back\nB\n"}}),
            "rolled back",
        ),
        (
            json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}}),
            "exit code 137: OOMKilled",
        ),
    ];
    for (revision, (state, cause)) in (2..).zip(failures) {
        sites.add_pod("a1", state.clone()).await;
        if state["terminated"].is_object() {
            sites.end_job("a1", ["FailureTarget", "Failed"]).await;
        }
        let message = sites.expect("a1", ["UpgradeFailed", "Waiting"]).await;
        assert!(message.ends_with(&format!("; node a1: {cause}")), "{message}");
        sites.request("new", revision).await;
        sites.expect("a1", ["Upgrading", "Waiting"]).await;
    }
    sites
        .0
        .patch(
            &CONFIG_MAPS,
            OURS,
            CONFIG_MAP,
            &json!({"data": {"a": "{}", "b": null}}),
        )
        .await;
    assert!(
        sites
            .expect("", ["UpgradeFailed", ""])
            .await
            .contains("missing field `image`")
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_that_goes_offline_during_its_upgrade_holds_the_others_until_it_is_skipped() {
    let sites = Sites::start("a1 a2 b1").await;
    sites
        .add_pod("a1", json!({"waiting": {"reason": "PodInitializing"}}))
        .await;
    sites.expect("a1", ["Upgrading", "Waiting"]).await;
    sites.set_ready("a1", "Unknown").await;
    assert!(
        sites
            .expect("a1", ["Upgrading", "Waiting"])
            .await
            .ends_with("a1 (not ready)")
    );
    sites.label("a1", json!({SKIP_LABEL: "true"})).await;
    assert!(
        sites
            .expect("a2", ["Upgrading", "Waiting"])
            .await
            .contains("skipped: a1")
    );
}

#[tokio::test(start_paused = true)]
async fn upgrades_and_conversions_of_a_node_follow_each_other() {
    let sites = Sites::start("a1 b1").await;
    let command =
        async || sites.job("a1").await["spec"]["template"]["spec"]["containers"][0]["args"][0].clone();
    sites.label("b1", json!({SKIP_LABEL: "true"})).await;
    sites.add_pod("a1", json!({"running": {}})).await;
    sites.expect("a1", ["Upgrading", "Upgraded"]).await;
    sites.label("a1", json!({NODE_POOL_LABEL: null})).await;
    for expected in ["edge", "leave", "join", "edge"] {
        sites.0.assert_no_writes().await;
        assert_eq!(command().await, expected);
        sites.succeed("a1").await;
        if expected == "leave" {
            sites.0.assert_no_writes().await;
            sites.label("a1", json!({NODE_POOL_LABEL: "a"})).await;
        }
    }
    sites.expect("", ["Upgraded", "Upgraded"]).await;
    assert_eq!(
        meta::annotation(&sites.0.get(&NODES, None, "a1").await, IMAGE_ANNOTATION),
        Some("new")
    );
}

#[tokio::test(start_paused = true)]
async fn a_failure_outlasts_its_node() {
    for is_deleted in [true, false] {
        let sites = Sites::start("a1 a2 b1").await;
        sites.end_job("a1", ["FailureTarget", "Failed"]).await;
        sites.expect("a1", ["UpgradeFailed", "Waiting"]).await;
        if is_deleted {
            sites.0.delete(&NODES, None, "a1").await;
        } else {
            sites
                .label(
                    "a1",
                    json!({NODE_POOL_LABEL: null, edge_api::keys::EDGE_WORKER_LABEL: null}),
                )
                .await;
        }
        sites.expect("", ["UpgradeFailed", "Waiting"]).await;
        sites.request("new", 2).await;
        sites.expect("a2", ["Upgrading", "Waiting"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_pool_never_gets_an_image_that_has_only_failed() {
    for step in ["go back", "cancel", "retry", "leave first"] {
        let sites = Sites::start("a1 b1").await;
        if step == "leave first" {
            sites.add_pod("a1", json!({"running": {}})).await;
            sites
                .label(
                    "a1",
                    json!({NODE_POOL_LABEL: null, edge_api::keys::EDGE_WORKER_LABEL: null}),
                )
                .await;
            sites.expect("a1", ["Upgrading", "Waiting"]).await;
        }
        sites.end_job("a1", ["FailureTarget", "Failed"]).await;
        sites.0.assert_no_writes().await;
        let request =
            |image| json!({"image": image, "revision": 2, "maxUnavailable": 2, "rollbackAfterSeconds": 120});
        let (entry, job, reason) = match step {
            "go back" => (json!({"a": request("old").to_string()}), "a1", "Upgrading"),
            "cancel" => (json!({"a": null}), "", ""),
            "retry" => (json!({"a": request("new").to_string()}), "a1", "Upgrading"),
            _ => (json!({}), "", "UpgradeFailed"),
        };
        sites
            .0
            .patch(&CONFIG_MAPS, OURS, CONFIG_MAP, &json!({"data": entry}))
            .await;
        // Without its own request, the failed Job counts against the next pool that has the same one.
        let next = if step == "cancel" {
            "UpgradeFailed"
        } else {
            "Waiting"
        };
        sites.expect(job, [reason, next]).await;
        if !job.is_empty() {
            sites.succeed("a1").await;
            let (job, reason) = if step == "retry" {
                ("b1", "Upgrading")
            } else {
                ("", "Waiting")
            };
            sites.expect(job, ["Upgraded", reason]).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_proxy_reports_another_version_is_upgraded_again() {
    let sites = Sites::start("a1 b1").await;
    let report = async |node, message: &str| {
        let conditions = json!({"conditions": [
            {"type": "Ready", "status": "True"},
            {"type": "OfflineReady", "status": "True", "message": message},
        ]});
        sites.0.patch_status(&NODES, None, node, &conditions).await;
    };
    report("a1", "tombolo-edge 0.5.0, 0 queued writes").await;
    sites.succeed("a1").await;
    sites.expect("b1", ["Upgraded", "Upgrading"]).await;
    sites.succeed("b1").await;
    sites.expect("", ["Upgraded", "Upgraded"]).await;
    for node in ["a1", "b1"] {
        report(node, "tombolo-edge 0.5.0, 3 queued writes").await;
    }
    sites.expect("", ["Upgraded", "Upgraded"]).await;
    for (node, reasons) in [
        ("a1", ["Upgrading", "Upgraded"]),
        ("b1", ["Upgraded", "Upgrading"]),
    ] {
        report(node, "tombolo-edge 0.1.0, 0 queued writes").await;
        sites.expect(node, reasons).await;
        report(node, "tombolo-edge 0.5.0, 0 queued writes").await;
        sites.succeed(node).await;
        sites.expect("", ["Upgraded", "Upgraded"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopped_upgrade_stays_stopped_whatever_its_message_says() {
    let reworded =
        json!([{"type": CONDITION, "status": "False", "reason": "Waiting", "message": "reworded"}]);
    let status = json!({"conditions": reworded});
    let sites = Sites::start("a1 a2 b1").await;
    sites.end_job("a1", ["FailureTarget", "Failed"]).await;
    sites.expect("a1", ["UpgradeFailed", "Waiting"]).await;
    sites.0.delete(&NODES, None, "a1").await;
    sites.expect("", ["UpgradeFailed", "Waiting"]).await;
    sites.0.patch_status(&NODE_POOLS, None, "a", &status).await;
    let message = sites.expect("", ["UpgradeFailed", "Waiting"]).await;
    assert!(message.ends_with("; node a1: no reason given"), "{message}");

    sites
        .0
        .patch(&CONFIG_MAPS, OURS, CONFIG_MAP, &json!({"data": {"a": null}}))
        .await;
    sites.expect("", ["", "Waiting"]).await;
    sites.0.patch_status(&NODE_POOLS, None, "b", &status).await;
    sites.expect("", ["", "Waiting"]).await;
    let pools = sites.0.list(&NODE_POOLS, None).await;
    let held = json!({"image": "new", "revision": 1, "active": false, "heldBy": "a"});
    assert_eq!(
        [0, 1].map(|it| &pools[it]["status"]["proxyUpgrade"]),
        [&Value::Null, &held]
    );
}

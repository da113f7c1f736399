//! Tests of replicas divided between two clusters, against an in-process API server.

mod debounce;
mod fail_over;

use std::time::Duration;

use clock::Env;
use fleet_api::{apps, clusters};
use k8s_client::CancellationToken;
use serde_json::{Value, json};
use testplane::TestPlane;
use tokio::task::JoinHandle;

const WEB: &str = "apps/v1/Deployment/shop/web";

struct World {
    env: Env,
    plane: TestPlane,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

fn feed() -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": "web"})
}

fn inventory_spec(replicas: u32) -> Value {
    let mut feed = feed();
    feed["desiredReplicas"] = json!(replicas);
    feed["replicaJsonPath"] = json!("/spec/replicas");
    json!({"feeds": [feed]})
}

fn weights(second: u32) -> Value {
    let subscriber = |name: &str, weight: u32| json!({"clusterAffinity": {"matchLabels": {"name": name}}, "weight": weight});
    json!([subscriber("a", 1), subscriber("b", second)])
}

impl World {
    /// Starts with two clusters that share ten replicas.
    async fn start() -> Self {
        let env = testplane::paused_env();
        let plane = TestPlane::start_hub(&env).await;
        plane.create_namespaces(&["default", "ns-a", "ns-b"]).await;
        for name in ["a", "b"] {
            let cluster = json!({"metadata": {"name": name, "labels": {"name": name}}, "spec":
            {"clusterId": env.uuid(), "clusterType": "EdgeCluster", "syncMode": "Pull"}});
            let namespace = format!("ns-{name}");
            plane
                .create(&clusters::MANAGED_CLUSTERS, Some(&namespace), &cluster)
                .await;
        }
        let inventory = json!({"metadata": {"name": "app"}, "spec": inventory_spec(10)});
        plane
            .create(&apps::FEED_INVENTORIES, Some("default"), &inventory)
            .await;
        let spec = json!({"schedulingStrategy": "Dividing", "subscribers": weights(1), "feeds": [feed()]});
        let subscription = json!({"metadata": {"name": "app"}, "spec": spec});
        plane
            .create(&apps::SUBSCRIPTIONS, Some("default"), &subscription)
            .await;
        let stop = CancellationToken::new();
        let run = scheduler::run(
            scheduler::Config::default(),
            plane.client.clone(),
            env.clone(),
            stop.clone(),
        );
        let task = tokio::spawn(async move { run.await.unwrap() });
        let world = Self {
            env,
            plane,
            stop,
            task,
        };
        world.await_split(&[5, 5]).await;
        world
    }

    async fn subscription(&self, patch: Value) {
        self.plane
            .patch(&apps::SUBSCRIPTIONS, Some("default"), "app", &patch)
            .await;
    }

    async fn inventory(&self, replicas: u32) {
        let patch = json!({"spec": inventory_spec(replicas)});
        self.plane
            .patch(&apps::FEED_INVENTORIES, Some("default"), "app", &patch)
            .await;
    }

    async fn split(&self) -> Value {
        let object = self.plane.get(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
        object["status"]["replicas"][WEB].clone()
    }

    async fn await_split(&self, expected: &[u32]) {
        let has_split = |it: &Value| it["status"]["replicas"][WEB] == json!(expected);
        self.plane
            .await_object(&apps::SUBSCRIPTIONS, Some("default"), "app", has_split)
            .await;
    }

    async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap();
    }
}

async fn sleep_ms(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

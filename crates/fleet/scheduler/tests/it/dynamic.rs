//! Tests dynamic division against an in-process API server, with predictors behind its proxy.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use clock::Env;
use fleet_api::{apps, clusters, kubernetes};
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use k8s_client::{BoxError, Client};
use kube_http::UserInfo;
use runtime::CancellationToken;
use serde_json::{Value, json};
use testplane::TestPlane;
use tower::ServiceExt as _;

/// Each cluster's predicted capacity, or `None` if its predictor hangs.
type Capacities = Arc<Mutex<BTreeMap<String, Option<u32>>>>;

type BoxedResponse = Response<UnsyncBoxBody<Bytes, BoxError>>;

fn with_predictors(plane: &TestPlane, capacity: &Capacities) -> Client {
    let (server, capacity) = (plane.server.clone(), Arc::clone(capacity));
    let service = tower::service_fn(move |request: Request<Full<Bytes>>| {
        let (inner, capacity) = (server.client_service(UserInfo::loopback()), Arc::clone(&capacity));
        async move {
            let path = request.uri().path().to_owned();
            let Some(id) = path
                .strip_prefix("/apis/proxies.clusternet.io/v1alpha1/sockets/")
                .and_then(|rest| rest.strip_suffix("/proxy/http/localhost:8080/replicas/predict"))
            else {
                let response = inner.oneshot(request).await.map_err(BoxError::from)?;
                return Ok::<BoxedResponse, BoxError>(
                    response.map(|body| UnsyncBoxBody::new(body.map_err(Into::into))),
                );
            };
            assert_eq!(request.method(), Method::POST);
            assert_eq!(request.headers()["Cluster-ID"], id);
            let body = request.into_body().collect().await?.to_bytes();
            let requirements: Value = serde_json::from_slice(&body)?;
            assert_eq!(requirements["resources"]["requests"]["cpu"], "1");
            let replicas = capacity.lock().unwrap()[id];
            let Some(replicas) = replicas else {
                return std::future::pending().await;
            };
            let text = json!({"replicas": {"default": replicas}}).to_string();
            let body = UnsyncBoxBody::new(Full::new(Bytes::from(text)).map_err(|never| match never {}));
            let mut response = Response::new(body);
            *response.status_mut() = StatusCode::OK;
            Ok(response)
        }
    });
    Client::from_service(service)
}

fn cluster_id(name: &str) -> String {
    format!("00000000-0000-4000-8000-{name:0>12}")
}

async fn join(plane: &TestPlane, capacity: &Capacities, name: &str, replicas: Option<u32>) {
    let namespace = format!("ns-{name}");
    capacity.lock().unwrap().insert(cluster_id(name), replicas);
    plane.create_namespaces(&[&namespace]).await;
    let cluster = json!({"metadata": {"name": name, "labels": {"area": "1"}},
        "spec": {"clusterId": cluster_id(name), "clusterType": "EdgeCluster", "syncMode": "Pull"}});
    plane
        .create(&clusters::MANAGED_CLUSTERS, Some(&namespace), &cluster)
        .await;
    let status =
        json!({"predictorEnabled": true, "predictorAddress": "http://localhost:8080", "useSocket": true});
    plane
        .patch_status(&clusters::MANAGED_CLUSTERS, Some(&namespace), name, &status)
        .await;
}

fn feeds() -> Value {
    json!([{"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "foo", "name": "web"}])
}

fn inventory(desired: u32) -> Value {
    let mut feeds = feeds();
    feeds[0]["desiredReplicas"] = json!(desired);
    feeds[0]["replicaJsonPath"] = json!("/spec/replicas");
    feeds[0]["replicaRequirements"] = json!({"resources": {"requests": {"cpu": "1"}}});
    json!({"metadata": {"name": "app"}, "spec": {"feeds": feeds}})
}

async fn subscribe(plane: &TestPlane, name: &str, mut spec: Value) {
    spec["subscribers"] = json!([{"clusterAffinity": {"matchLabels": {"area": "1"}}}]);
    if spec["feeds"].is_null() {
        spec["feeds"] = feeds();
    }
    let subscription = json!({"metadata": {"name": name}, "spec": spec});
    plane
        .create(&apps::SUBSCRIPTIONS, Some("default"), &subscription)
        .await;
}

struct Running {
    metrics: Box<dyn Fn() -> String>,
    shutdown: CancellationToken,
    task: tokio::task::JoinHandle<()>,
}

impl Running {
    async fn stop(self) {
        self.shutdown.cancel();
        self.task.await.unwrap();
    }
}

fn start(plane: &TestPlane, capacity: &Capacities, env: Env) -> Running {
    let config = scheduler::Config::default();
    let metrics = config.metrics.clone();
    let shutdown = CancellationToken::new();
    let run = scheduler::run(config, with_predictors(plane, capacity), env, shutdown.clone());
    Running {
        metrics: Box::new(move || metrics.render()),
        shutdown,
        task: tokio::spawn(async { run.await.unwrap() }),
    }
}

/// Starts a scheduler and has it divide six replicas by capacity.
async fn divide(plane: &TestPlane, capacity: &Capacities, env: Env) -> Running {
    let running = start(plane, capacity, env);
    let dynamic = json!({"schedulingStrategy": "Dividing", "dividingScheduling": {"type": "Dynamic"}});
    subscribe(plane, "app", dynamic).await;
    plane
        .create(&apps::FEED_INVENTORIES, Some("default"), &inventory(6))
        .await;
    running
}

async fn await_replicas(plane: &TestPlane, expected: &[u32]) {
    let has_replicas = |it: &Value| it["status"]["replicas"]["apps/v1/Deployment/foo/web"] == json!(expected);
    plane
        .await_object(&apps::SUBSCRIPTIONS, Some("default"), "app", has_replicas)
        .await;
}

async fn await_reason(plane: &TestPlane, name: &str, reason: &str) -> Value {
    let has_reason = |it: &Value| it["status"]["conditions"][0]["reason"] == reason;
    plane
        .await_object(&apps::SUBSCRIPTIONS, Some("default"), name, has_reason)
        .await
}

/// Reports the pods that exist in the clusters 1 and 2, as the controllers do.
async fn report(plane: &TestPlane, replicas: [u32; 2]) {
    let mut entries = feeds();
    let detail =
        |(name, replicas)| json!({"clusterId": cluster_id(name), "replicaStatus": {"replicas": replicas}});
    entries[0]["feedStatusDetails"] = ["1", "2"].into_iter().zip(replicas).map(detail).collect();
    let status = json!({"aggregatedStatuses": entries});
    plane
        .patch_status(&apps::SUBSCRIPTIONS, Some("default"), "app", &status)
        .await;
}

async fn await_event(plane: &TestPlane, note: &str) {
    let has_message = |it: &Value| it["reason"] == "FailedScheduling" && it["message"] == note;
    plane.await_any(&kubernetes::EVENTS, None, has_message).await;
}

#[tokio::test(start_paused = true)]
async fn divides_by_predicted_capacity() {
    let env = testplane::paused_env();
    let plane = TestPlane::start_hub(&env).await;
    plane.create_namespaces(&["default"]).await;
    let capacity = Capacities::default();
    join(&plane, &capacity, "1", Some(2)).await;
    join(&plane, &capacity, "2", Some(4)).await;
    let running = divide(&plane, &capacity, env).await;
    await_replicas(&plane, &[2, 4]).await;

    // Scale up while one predictor hangs. Other Subscriptions are still scheduled.
    *capacity.lock().unwrap().get_mut(&cluster_id("1")).unwrap() = None;
    plane
        .patch(&apps::FEED_INVENTORIES, Some("default"), "app", &inventory(9))
        .await;
    let started = tokio::time::Instant::now();
    subscribe(&plane, "other", json!({})).await;
    let is_bound = |it: &Value| it["status"]["bindingClusters"] == json!(["ns-1/1", "ns-2/2"]);
    plane
        .await_object(&apps::SUBSCRIPTIONS, Some("default"), "other", is_bound)
        .await;
    assert!(
        started.elapsed().as_secs() < 20,
        "blocked by another Subscription's predictor"
    );
    let note = "cannot get the free capacity of 1 of 2 cluster(s) (limit 0): ns-1/1: its predictor did not \
                respond within 20 s";
    await_event(&plane, note).await;

    // The predictor recovers. Replicas that do not fit are reported and placed later.
    report(&plane, [2, 4]).await;
    for (name, replicas) in [("1", 1), ("2", 1)] {
        *capacity.lock().unwrap().get_mut(&cluster_id(name)).unwrap() = Some(replicas);
    }
    await_replicas(&plane, &[3, 5]).await;
    await_event(
        &plane,
        "no cluster has capacity for 1 replica(s) of apps/v1/Deployment/foo/web",
    )
    .await;
    await_reason(&plane, "app", "CapacityReserved").await;
    report(&plane, [3, 5]).await;
    await_replicas(&plane, &[4, 5]).await;

    // Scaling down queries no predictor.
    capacity.lock().unwrap().clear();
    plane
        .patch(&apps::FEED_INVENTORIES, Some("default"), "app", &inventory(3))
        .await;
    await_replicas(&plane, &[1, 2]).await;
    let metrics = (running.metrics)();
    let scheduled = "clusternet_scheduler_schedule_attempts_total{result=\"scheduled\",profile=\"default\"}";
    assert!(metrics.contains(scheduled), "{metrics}");
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn keeps_the_cluster_sample_while_predicting() {
    let env = testplane::paused_env();
    let plane = TestPlane::start_hub(&env).await;
    plane.create_namespaces(&["default"]).await;
    let capacity = Capacities::default();
    // Only 100 of these clusters are sampled, and one of those hangs.
    for number in 0..150 {
        let replicas = (number != 10).then_some(1);
        join(&plane, &capacity, &format!("{number:03}"), replicas).await;
    }
    let running = divide(&plane, &capacity, env).await;
    while !(running.metrics)().contains("goroutines{work=\"predict\"} 1") {
        tokio::task::yield_now().await;
    }
    let is_bound = |it: &Value| it["status"]["bindingClusters"].is_array();
    for number in 0..20 {
        let name = format!("other-{number}");
        subscribe(&plane, &name, json!({})).await;
        plane
            .await_object(&apps::SUBSCRIPTIONS, Some("default"), &name, is_bound)
            .await;
    }
    let app = plane
        .await_object(&apps::SUBSCRIPTIONS, Some("default"), "app", is_bound)
        .await;
    let clusters = app["status"]["bindingClusters"].as_array().unwrap();
    assert_eq!(clusters.len(), 100);
    assert!(
        clusters.contains(&json!("ns-010/010")),
        "the cluster that timed out is in the sample, with zero capacity"
    );
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_reservation_survives_a_restart_and_expires() {
    let env = testplane::paused_env();
    let plane = TestPlane::start_hub(&env).await;
    plane.create_namespaces(&["default"]).await;
    let capacity = Capacities::default();
    join(&plane, &capacity, "1", Some(2)).await;
    join(&plane, &capacity, "2", Some(4)).await;
    let running = divide(&plane, &capacity, env.clone()).await;
    await_reason(&plane, "app", "Scheduled").await;
    let placed = tokio::time::Instant::now();
    running.stop().await;

    let mut dynamic = json!({"schedulingStrategy": "Dividing", "dividingScheduling": {"type": "Dynamic"}, "feeds": feeds()});
    let mut second = inventory(1);
    for name in [
        &mut dynamic["feeds"][0]["name"],
        &mut second["spec"]["feeds"][0]["name"],
    ] {
        *name = json!("another");
    }
    second["metadata"]["name"] = json!("another");
    subscribe(&plane, "another", dynamic).await;
    plane
        .create(&apps::FEED_INVENTORIES, Some("default"), &second)
        .await;
    let running = start(&plane, &capacity, env);
    await_reason(&plane, "another", "CapacityReserved").await;
    tokio::time::sleep_until(placed + placement::reservations::LIMIT.mul_f32(0.9)).await;
    await_reason(&plane, "another", "CapacityReserved").await;
    await_reason(&plane, "another", "Scheduled").await;
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_renamed_subscription_keeps_the_shares_although_its_clusters_are_full() {
    let env = testplane::paused_env();
    let plane = TestPlane::start_hub(&env).await;
    plane.create_namespaces(&["default"]).await;
    let capacity = Capacities::default();
    join(&plane, &capacity, "1", Some(2)).await;
    join(&plane, &capacity, "2", Some(4)).await;
    let running = divide(&plane, &capacity, env).await;
    await_reason(&plane, "app", "Scheduled").await;
    join(&plane, &capacity, "3", Some(100)).await;
    capacity
        .lock()
        .unwrap()
        .extend(["1", "2"].map(|it| (cluster_id(it), Some(0))));

    let old = plane.get(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
    subscribe(&plane, "renamed", old["spec"].clone()).await;
    let mut second = inventory(6);
    second["metadata"]["name"] = json!("renamed");
    plane
        .create(&apps::FEED_INVENTORIES, Some("default"), &second)
        .await;
    await_reason(&plane, "renamed", "Scheduled").await;
    let new = plane.get(&apps::SUBSCRIPTIONS, Some("default"), "renamed").await;
    let shares = &new["status"]["replicas"][fleet_api::feed::Feed::from_value(&feeds()[0]).key()];
    assert_eq!(*shares, json!([2, 4]));
    running.stop().await;
}

//! Tests the scheduler against an in-process API server.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use clock::Env;
use fleet_api::{apps, clusters, kubernetes};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use k8s_client::{Client, Patch};
use kube_http::{Body, UserInfo};
use runtime::CancellationToken;
use serde_json::{Value, json};
use testplane::TestPlane;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tower::ServiceExt as _;

struct TestHub {
    plane: TestPlane,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

/// Delays the scheduler's writes.
struct Gate {
    /// Selects the Subscriptions whose paths contain this.
    name: &'static str,
    permits: Semaphore,
    waiting: watch::Sender<usize>,
    max_waiting: AtomicUsize,
    /// The status codes for the next writes, in reverse order.
    failures: Mutex<Vec<u16>>,
}

impl Gate {
    fn new(name: &'static str) -> Arc<Self> {
        Arc::new(Self {
            name,
            permits: Semaphore::new(0),
            waiting: watch::Sender::new(0),
            max_waiting: AtomicUsize::new(0),
            failures: Mutex::default(),
        })
    }

    /// Waits until a request may pass, and returns its injected status code, if any.
    async fn pass(&self, request: &Request<Full<Bytes>>) -> Option<u16> {
        let path = request.uri().path();
        if request.method() != Method::PATCH || !path.contains(self.name) {
            return None;
        }
        self.waiting.send_modify(|waiting| *waiting += 1);
        self.max_waiting
            .fetch_max(*self.waiting.borrow(), Ordering::Relaxed);
        self.permits.acquire().await.unwrap().forget();
        self.waiting.send_modify(|waiting| *waiting -= 1);
        self.failures.lock().unwrap().pop()
    }

    async fn await_waiting(&self, count: usize) {
        let mut waiting = self.waiting.subscribe();
        waiting.wait_for(|waiting| *waiting == count).await.unwrap();
    }
}

impl std::ops::Deref for TestHub {
    type Target = TestPlane;

    fn deref(&self) -> &TestPlane {
        &self.plane
    }
}

impl TestHub {
    async fn start() -> Self {
        Self::start_with_gate(Gate::new("nobody")).await
    }

    async fn start_with_gate(gate: Arc<Gate>) -> Self {
        Self::start_with(gate, fleet_api::crds()).await
    }

    async fn start_with(gate: Arc<Gate>, crds: Vec<Value>) -> Self {
        let env = Env::system();
        let plane = TestPlane::start(&env).await;
        for crd in crds {
            plane
                .create(&kubernetes::CUSTOM_RESOURCE_DEFINITIONS, None, &crd)
                .await;
        }
        plane.create_namespaces(&["default", "ns-a", "ns-b"]).await;
        let stop = CancellationToken::new();
        let service = plane.server.client_service(UserInfo::loopback());
        let scheduler_client = Client::from_service(tower::service_fn(move |request| {
            let (gate, service) = (Arc::clone(&gate), service.clone());
            async move {
                let Some(code) = gate.pass(&request).await else {
                    return service.oneshot(request).await;
                };
                let status =
                    json!({"kind": "Status", "apiVersion": "v1", "code": code, "message": "not now"});
                let mut failure = Response::new(Body::from(status.to_string()));
                *failure.status_mut() = StatusCode::from_u16(code).unwrap();
                Ok(failure)
            }
        }));
        let scheduler_stop = stop.clone();
        let run = async move {
            scheduler::run(
                scheduler::Config::default(),
                scheduler_client,
                env,
                scheduler_stop,
            )
            .await
            .unwrap()
        };
        Self {
            plane,
            stop,
            task: tokio::spawn(run),
        }
    }

    async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap();
    }

    async fn subscribe(&self, area: &str) {
        self.subscribe_as("app", area).await;
    }

    async fn subscribe_as(&self, name: &str, area: &str) {
        let subscription = json!({"metadata": {"name": name}, "spec": {
            "subscribers": [{"clusterAffinity": {"matchLabels": {"area": area}}}],
            "feeds": [{"apiVersion": "v1", "kind": "Namespace", "name": "foo"}],
        }});
        self.create(&apps::SUBSCRIPTIONS, Some("default"), &subscription)
            .await;
    }

    async fn cluster(&self, name: &str, area: &str) {
        let cluster = json!({"metadata": {"name": name, "labels": {"area": area}},
            "spec": {"clusterId": Env::system().uuid(), "clusterType": "EdgeCluster", "syncMode": "Pull"}});
        self.create(&clusters::MANAGED_CLUSTERS, Some(&format!("ns-{name}")), &cluster)
            .await;
    }

    async fn change(&self, cluster: &str, patch: &Value) {
        let namespace = format!("ns-{cluster}");
        self.patch(&clusters::MANAGED_CLUSTERS, Some(&namespace), cluster, patch)
            .await;
    }

    async fn edit(&self, name: &str, patch: &Value) {
        let resource = &apps::SUBSCRIPTIONS;
        self.patch(resource, Some("default"), name, patch).await;
    }

    /// Waits for the given status and reason in the condition `Scheduled`, and returns its message.
    async fn await_scheduled(&self, status: &str, reason: &str) -> String {
        for _ in 0..400 {
            let object = self.get(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
            let conditions = object["status"]["conditions"].as_array();
            let mut condition = conditions.into_iter().flatten();
            if let Some(condition) = condition
                .find(|it| it["type"] == "Scheduled" && it["status"] == status && it["reason"] == reason)
            {
                return condition["message"].as_str().unwrap().to_owned();
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("never Scheduled={status} for {reason}");
    }

    async fn await_bound(&self, expected: &[&str]) -> Value {
        self.await_bound_as("app", expected).await
    }

    async fn await_bound_as(&self, name: &str, expected: &[&str]) -> Value {
        for _ in 0..400 {
            let object = self.get(&apps::SUBSCRIPTIONS, Some("default"), name).await;
            if object["status"]["bindingClusters"] == json!(expected) {
                return object;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("never bound to {expected:?}");
    }

    async fn await_event(&self, reason: &str) -> String {
        for _ in 0..400 {
            let events = self.list(&kubernetes::EVENTS, None).await;
            if let Some(event) = events.iter().rev().find(|event| event["reason"] == reason) {
                return event["message"].as_str().unwrap().to_owned();
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("no event {reason}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_subscription_binds_joining_clusters_in_batches() {
    let hub = TestHub::start().await;
    let names = Vec::from_iter((0..110).map(|it| format!("c{it:03}")));
    let keys = Vec::from_iter(names.iter().map(|it| format!("ns-{it}/{it}")));
    let keys = Vec::from_iter(keys.iter().map(String::as_str));
    hub.create_namespaces(&Vec::from_iter(keys.iter().map(|it| &it[..7])))
        .await;
    for name in &names[..100] {
        hub.cluster(name, "1").await;
    }
    hub.subscribe("1").await;
    hub.await_bound(&keys[..100]).await;
    for name in &names[100..] {
        hub.cluster(name, "1").await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let waiting = hub.get(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
    assert_eq!(
        apps::Subscription::view(&waiting)
            .status()
            .binding_clusters()
            .len(),
        100
    );
    hub.await_bound(&keys).await;
    hub.stop().await;
}

#[tokio::test(start_paused = true)]
async fn binds_and_follows_the_clusters() {
    let hub = TestHub::start().await;
    hub.subscribe("1").await;
    hub.cluster("b", "1").await;
    hub.cluster("a", "2").await;
    let bound = hub.await_bound(&["ns-b/b"]).await;
    assert_eq!(bound["status"]["desiredReleases"], 1);
    assert!(bound["status"]["specHash"].is_u64());
    assert_eq!(
        hub.await_event("Scheduled").await,
        "Successfully assigned default/app to ns-b/b"
    );
    hub.change("a", &json!({"metadata": {"labels": {"area": "1"}}}))
        .await;
    hub.await_bound(&["ns-a/a", "ns-b/b"]).await;
    let taint = json!([{"key": "k", "value": "v", "effect": "NoSchedule"}]);
    hub.change("b", &json!({"spec": {"taints": taint}})).await;
    hub.await_bound(&["ns-a/a"]).await;
    hub.change("b", &json!({"spec": {"taints": []}})).await;
    hub.await_bound(&["ns-a/a", "ns-b/b"]).await;
    hub.delete(&clusters::MANAGED_CLUSTERS, Some("ns-b"), "b").await;
    hub.await_bound(&["ns-a/a"]).await;
    hub.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_outage_unbinds_nothing() {
    let hub = TestHub::start().await;
    hub.cluster("a", "1").await;
    hub.subscribe("1").await;
    hub.await_bound(&["ns-a/a"]).await;
    let unready = json!({"key": fleet_api::reasons::TAINT_UNSCHEDULABLE, "value": "ClusterStatusUnknown", "effect": "NoSchedule"});
    hub.change("a", &json!({"spec": {"taints": [unready]}})).await;
    // The next decision sees both: the taint of `a` and a cluster to compare with.
    hub.cluster("b", "1").await;
    hub.await_bound(&["ns-a/a", "ns-b/b"]).await;
    let user_taint = json!({"key": "k", "value": "v", "effect": "NoSchedule"});
    hub.change("a", &json!({"spec": {"taints": [unready, user_taint]}}))
        .await;
    hub.await_bound(&["ns-b/b"]).await;
    // A binding that a user's taint removed is not restored until the cluster is ready.
    hub.change("a", &json!({"spec": {"taints": [unready]}})).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    hub.await_bound(&["ns-b/b"]).await;
    hub.change("a", &json!({"spec": {"taints": []}})).await;
    hub.await_bound(&["ns-a/a", "ns-b/b"]).await;
    hub.stop().await;
}

#[tokio::test(start_paused = true)]
async fn keeps_the_last_binding_and_warns_when_nothing_fits() {
    let hub = TestHub::start().await;
    hub.cluster("a", "1").await;
    hub.subscribe("1").await;
    hub.await_bound(&["ns-a/a"]).await;
    let taint = json!([{"key": "k", "value": "v", "effect": "NoSchedule"}]);
    hub.change("a", &json!({"spec": {"taints": taint}})).await;
    assert_eq!(
        hub.await_event("FailedScheduling").await,
        "0/1 clusters are available: 1 cluster(s) had taint {k: v}, that the subscription didn't tolerate. \
         The current binding to 1 cluster(s) is kept."
    );
    hub.await_bound(&["ns-a/a"]).await;
    hub.delete(&clusters::MANAGED_CLUSTERS, Some("ns-a"), "a").await;
    // The binding to a deleted cluster is not kept.
    hub.await_bound(&[]).await;
    hub.stop().await;
}

#[tokio::test(start_paused = true)]
async fn invalid_edit_keeps_the_binding_and_is_reported() {
    let hub = TestHub::start().await;
    hub.cluster("a", "1").await;
    hub.subscribe("1").await;
    hub.await_bound(&["ns-a/a"]).await;
    hub.await_scheduled("True", "Scheduled").await;
    let subscribers = |operator: &str| {
        let expression = json!({"key": "area", "operator": operator, "values": ["1"]});
        json!({"spec": {"subscribers": [{"clusterAffinity": {"matchExpressions": [expression]}}]}})
    };
    for _ in 0..2 {
        hub.edit("app", &subscribers("Foo")).await;
        let message = hub.await_scheduled("False", "InvalidSpec").await;
        assert!(
            message.contains("Foo") && message.ends_with("; the current binding is kept"),
            "{message}"
        );
        hub.await_bound(&["ns-a/a"]).await;
        hub.edit("app", &subscribers("In")).await;
        let message = hub.await_scheduled("True", "Scheduled").await;
        assert_eq!(message, "bound to 1 cluster(s)");
    }
    // Cluster changes are tracked again.
    hub.cluster("b", "1").await;
    hub.await_bound(&["ns-a/a", "ns-b/b"]).await;
    hub.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leaves_other_schedulers_work_alone() {
    let hub = TestHub::start().await;
    hub.cluster("a", "1").await;
    let foreign = json!({"metadata": {"name": "theirs"}, "spec": {"schedulerName": "mine",
        "subscribers": [{"clusterAffinity": {}}], "feeds": []}});
    hub.create(&apps::SUBSCRIPTIONS, Some("default"), &foreign).await;
    hub.subscribe("1").await;
    hub.await_bound(&["ns-a/a"]).await;
    let foreign = hub.get(&apps::SUBSCRIPTIONS, Some("default"), "theirs").await;
    assert!(foreign["status"]["bindingClusters"].is_null());
    hub.stop().await;
}

#[tokio::test(start_paused = true)]
async fn slow_write_does_not_block_other_subscriptions() {
    let gate = Gate::new("slow");
    let hub = TestHub::start_with_gate(Arc::clone(&gate)).await;
    hub.cluster("a", "1").await;
    for name in ["slow-1", "slow-2", "slow-3", "fast"] {
        hub.subscribe_as(name, "1").await;
    }
    hub.await_bound_as("fast", &["ns-a/a"]).await;
    gate.await_waiting(3).await;
    gate.permits.add_permits(3);
    for name in ["slow-1", "slow-2", "slow-3"] {
        hub.await_bound_as(name, &["ns-a/a"]).await;
    }
    hub.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reschedules_after_a_write_in_flight_returns() {
    let gate = Gate::new("slow");
    let hub = TestHub::start_with_gate(Arc::clone(&gate)).await;
    hub.cluster("a", "1").await;
    hub.subscribe_as("slow", "1").await;
    gate.await_waiting(1).await;
    // Another writer updates the status first.
    let foreign_status = json!({"status": {"completedReleases": 1}});
    hub.client
        .patch(
            &apps::SUBSCRIPTIONS,
            Some("default"),
            "slow",
            Some("status"),
            Patch::Merge,
            &foreign_status,
        )
        .await
        .unwrap();
    hub.subscribe_as("fast", "1").await;
    hub.cluster("b", "1").await;
    // The scheduler has then seen both clusters.
    hub.await_bound_as("fast", &["ns-a/a", "ns-b/b"]).await;
    // Allow the first status, which is now stale, and then two bindings with their conditions.
    gate.permits.add_permits(5);
    let bound = hub.await_bound_as("slow", &["ns-a/a", "ns-b/b"]).await;
    assert_eq!(bound["status"]["completedReleases"], 1);
    assert_eq!(gate.max_waiting.load(Ordering::Relaxed), 1, "one write in flight");
    hub.stop().await;
}

#[tokio::test(start_paused = true)]
async fn retries_failed_condition_writes() {
    for failures in [vec![500], vec![429, 503], vec![409; 9]] {
        let gate = Gate::new("app");
        gate.permits.add_permits(100);
        gate.failures.lock().unwrap().clone_from(&failures);
        let hub = TestHub::start_with_gate(Arc::clone(&gate)).await;
        hub.cluster("a", "2").await;
        // No cluster fits, and no further change occurs.
        hub.subscribe("1").await;
        let reported = async {
            loop {
                let (resource, namespace) = (&apps::SUBSCRIPTIONS, Some("default"));
                let object = hub.get(resource, namespace, "app").await;
                if object["status"]["conditions"][0]["reason"] == "Unschedulable" {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let reported = tokio::time::timeout(Duration::from_mins(2), reported).await;
        assert!(reported.is_ok(), "{failures:?}");
        assert!(gate.failures.lock().unwrap().is_empty());
        hub.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn preserves_foreign_status_fields() {
    let hub = TestHub::start().await;
    hub.cluster("a", "1").await;
    hub.subscribe("1").await;
    let bound = hub.await_bound(&["ns-a/a"]).await;
    let foreign_status = json!({"status": {"completedReleases": 1, "aggregatedStatuses": []}});
    hub.client
        .patch(
            &apps::SUBSCRIPTIONS,
            Some("default"),
            "app",
            Some("status"),
            Patch::Merge,
            &foreign_status,
        )
        .await
        .unwrap();
    hub.change("a", &json!({"metadata": {"labels": {"area": "2"}}}))
        .await;
    hub.cluster("b", "1").await;
    let rebound = hub.await_bound(&["ns-b/b"]).await;
    assert_eq!(rebound["status"]["completedReleases"], 1);
    assert_eq!(rebound["status"]["specHash"], bound["status"]["specHash"]);
    hub.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_crd_without_conditions_costs_one_patch_a_binding_until_it_is_upgraded() {
    let (name, status) = (
        "subscriptions.apps.clusternet.io",
        "/spec/versions/0/schema/openAPIV3Schema/properties/status/properties",
    );
    let mut crds = fleet_api::crds();
    let crd = crds.iter_mut().find(|it| it["metadata"]["name"] == name).unwrap();
    let upgrade = json!({"spec": crd["spec"]});
    crd.pointer_mut(status)
        .unwrap()
        .as_object_mut()
        .unwrap()
        .remove("conditions")
        .unwrap();
    let gate = Gate::new("app");
    gate.permits.add_permits(100);
    let patches = || 100 - gate.permits.available_permits();
    let hub = TestHub::start_with(Arc::clone(&gate), crds).await;
    hub.cluster("a", "1").await;
    let apps = ["app", "app-1", "app-2"];
    for app in apps {
        hub.subscribe_as(app, "1").await;
        let bound = hub.await_bound_as(app, &["ns-a/a"]).await;
        assert!(bound["status"]["conditions"].is_null());
    }
    assert_eq!(patches(), 3);
    hub.cluster("b", "1").await;
    for app in apps {
        hub.await_bound_as(app, &["ns-a/a", "ns-b/b"]).await;
    }
    tokio::time::advance(Duration::from_mins(1)).await;
    assert_eq!(patches(), 6);

    let crds = &kubernetes::CUSTOM_RESOURCE_DEFINITIONS;
    hub.patch(crds, None, name, &upgrade).await;
    hub.change("b", &json!({"metadata": {"labels": {"area": "2"}}}))
        .await;
    hub.await_scheduled("True", "Scheduled").await;
    hub.stop().await;
}

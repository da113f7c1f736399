//! Tests that the member's endpoints are on the hub for as long as they are exported.

use fleet_api::{finalizers, kubernetes, labels, mcs};
use machinery::meta;
use serde_json::{Value, json};

use crate::harness::{Agent, Fixture, NAMESPACE, namespace};

const COPY: &str = "test-my-service-x7k";

impl Fixture {
    /// Starts a member with the gate enabled and a Service with one endpoint.
    async fn exporting() -> (Self, Agent) {
        let mut fixture = Self::start().await;
        fixture.config.gates.multi_cluster_service = true;
        let member = &fixture.member;
        member
            .create(&kubernetes::NAMESPACES, None, &namespace("test"))
            .await
            .unwrap();
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "my-service"},
            "spec": {"selector": {"app": "x"}, "ports": [{"port": 80}]}});
        member
            .create(&kubernetes::SERVICES, Some("test"), &service)
            .await
            .unwrap();
        let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {"name": "my-service-x7k", "labels": {"kubernetes.io/service-name": "my-service"}},
            "addressType": "IPv4", "endpoints": endpoints("10.0.0.1"), "ports": [{"port": 8080}]});
        member
            .create(&kubernetes::ENDPOINT_SLICES, Some("test"), &slice)
            .await
            .unwrap();
        let agent = fixture.agent();
        fixture.approve("token-1").await;
        (fixture, agent)
    }

    /// Creates the ServiceExport CRD.
    pub(crate) async fn install_crd(&self) {
        let crds = fleet_api::crds();
        let crd = crds
            .iter()
            .find(|it| it["spec"]["names"]["plural"] == "serviceexports");
        self.member
            .create(
                &kubernetes::CUSTOM_RESOURCE_DEFINITIONS,
                None,
                crd.expect("the CRD is bundled"),
            )
            .await
            .unwrap();
    }

    pub(crate) async fn export(&self, name: &str) {
        let export = json!({"apiVersion": "multicluster.x-k8s.io/v1alpha1", "kind": "ServiceExport", "metadata": {"name": name}});
        let (exports, namespace) = (&mcs::SERVICE_EXPORTS, Some("test"));
        // A CRD is served a moment after it is created.
        for _ in 0..100 {
            match self.member.create(exports, namespace, &export).await {
                Ok(_) => return,
                Err(error) if error.is_not_found() => {
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
        panic!("ServiceExports are never served");
    }

    async fn await_copy(&self, address: &str) -> Value {
        let slices = &kubernetes::ENDPOINT_SLICES;
        self.wait(&self.hub, slices, Some(NAMESPACE), COPY, |it| {
            it["endpoints"][0]["addresses"] == json!([address])
        })
        .await
    }

    /// Waits until an export has a condition.
    async fn await_condition(&self, name: &str, kind: &str, status: &str, reason: &str) -> Value {
        let exports = &mcs::SERVICE_EXPORTS;
        self.wait(&self.member, exports, Some("test"), name, |it| {
            let conditions = it["status"]["conditions"].as_array();
            conditions.into_iter().flatten().any(|condition| {
                condition["type"] == kind && condition["status"] == status && condition["reason"] == reason
            })
        })
        .await
    }

    /// Returns whether the agent has started a watch on a path in the member.
    fn is_watched(&self, path: &str) -> bool {
        let requests = self.requests.lock().unwrap();
        let prefix = format!("GET {path}?");
        requests
            .iter()
            .any(|line| line.starts_with(&prefix) && line.contains("watch="))
    }
}

fn endpoints(address: &str) -> Value {
    json!([{"addresses": [address], "conditions": {"ready": true}, "nodeName": "n"}])
}

#[tokio::test(start_paused = true)]
async fn creates_updates_and_deletes_an_export() {
    let (fixture, agent) = Fixture::exporting().await;
    fixture.install_crd().await;
    fixture.export("other").await;
    fixture
        .await_condition("other", "Valid", "False", "ServiceNotFound")
        .await;
    fixture.export("my-service").await;
    let copy = fixture.await_copy("10.0.0.1").await;
    assert_eq!(
        meta::label(&copy, "kubernetes.io/service-name"),
        Some("derived-test-sgvukfmp95")
    );
    assert!(copy["endpoints"][0]["nodeName"].is_null());
    let export = fixture
        .await_condition("my-service", "Valid", "True", "Exported")
        .await;
    assert!(meta::has_finalizer(&export, finalizers::APP));

    let change = json!({"endpoints": endpoints("10.0.0.2")});
    let slices = &kubernetes::ENDPOINT_SLICES;
    fixture
        .patch(&fixture.member, slices, Some("test"), "my-service-x7k", &change)
        .await;
    fixture.await_copy("10.0.0.2").await;
    let label = json!({"metadata": {"labels": {labels::SUBSCRIPTION_NAMESPACE: "shop"}}});
    fixture
        .patch(
            &fixture.member,
            &mcs::SERVICE_EXPORTS,
            Some("test"),
            "my-service",
            &label,
        )
        .await;
    fixture
        .wait(&fixture.hub, slices, Some(NAMESPACE), COPY, |it| {
            meta::label(it, labels::SUBSCRIPTION_NAMESPACE) == Some("shop")
        })
        .await;
    // Edits to the copy are reverted, and the hub's conflict annotation becomes a condition.
    let change = json!({"endpoints": [], "metadata": {"annotations": {"services.clusternet.io/conflict": "they differ"}}});
    fixture
        .patch(&fixture.hub, slices, Some(NAMESPACE), COPY, &change)
        .await;
    fixture.await_copy("10.0.0.2").await;
    fixture
        .await_condition("my-service", "Conflict", "True", "PortsDiffer")
        .await;

    let exports = &mcs::SERVICE_EXPORTS;
    fixture
        .delete(&fixture.member, exports, Some("test"), "my-service")
        .await;
    fixture
        .await_gone(&fixture.hub, slices, Some(NAMESPACE), COPY)
        .await;
    fixture
        .await_gone(&fixture.member, exports, Some("test"), "my-service")
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn watches_the_member_only_while_an_export_exists() {
    let paths = ["/api/v1/services", "/apis/discovery.k8s.io/v1/endpointslices"];
    let (fixture, agent) = Fixture::exporting().await;
    fixture.install_crd().await;
    fixture
        .wait_one(&fleet_api::clusters::MANAGED_CLUSTERS, Some(NAMESPACE), |it| {
            it["status"]["lastObservedTime"].is_string()
        })
        .await;
    tokio::time::sleep(std::time::Duration::from_mins(1)).await;
    assert_eq!(paths.map(|path| fixture.is_watched(path)), [false; 2]);
    fixture.export("my-service").await;
    fixture.await_copy("10.0.0.1").await;
    assert_eq!(paths.map(|path| fixture.is_watched(path)), [true; 2]);
    let exports = &mcs::SERVICE_EXPORTS;
    fixture
        .delete(&fixture.member, exports, Some("test"), "my-service")
        .await;
    fixture
        .await_gone(&fixture.member, exports, Some("test"), "my-service")
        .await;
    tokio::time::sleep(std::time::Duration::from_mins(1)).await;
    fixture.requests.lock().unwrap().clear();
    // Longer than a watch lasts.
    tokio::time::sleep(std::time::Duration::from_mins(11)).await;
    assert_eq!(paths.map(|path| fixture.is_watched(path)), [false; 2]);
    fixture.export("my-service").await;
    fixture.await_copy("10.0.0.1").await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_export_deleted_during_downtime_leaves_no_copy() {
    let (fixture, agent) = Fixture::exporting().await;
    fixture.install_crd().await;
    fixture.export("my-service").await;
    fixture
        .await_condition("my-service", "Valid", "True", "Exported")
        .await;
    agent.stop().await;
    let exports = &mcs::SERVICE_EXPORTS;
    let patch = json!({"metadata": {"finalizers": []}});
    fixture
        .patch(&fixture.member, exports, Some("test"), "my-service", &patch)
        .await;
    fixture
        .delete(&fixture.member, exports, Some("test"), "my-service")
        .await;
    fixture.await_copy("10.0.0.1").await;
    let agent = fixture.agent();
    fixture
        .await_gone(&fixture.hub, &kubernetes::ENDPOINT_SLICES, Some(NAMESPACE), COPY)
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_missing_permission_keeps_existing_copies() {
    let (fixture, agent) = Fixture::exporting().await;
    fixture.install_crd().await;
    fixture.export("my-service").await;
    fixture.await_copy("10.0.0.1").await;
    agent.stop().await;
    fixture
        .forbidden
        .lock()
        .unwrap()
        .push("GET /apis/discovery.k8s.io/v1/endpointslices".to_owned());
    let agent = fixture.agent();
    tokio::time::sleep(std::time::Duration::from_mins(3)).await;
    fixture.await_copy("10.0.0.1").await;
    fixture.forbidden.lock().unwrap().clear();
    let change = json!({"endpoints": endpoints("10.0.0.2")});
    fixture
        .patch(
            &fixture.member,
            &kubernetes::ENDPOINT_SLICES,
            Some("test"),
            "my-service-x7k",
            &change,
        )
        .await;
    fixture.await_copy("10.0.0.2").await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn disabling_the_gate_withdraws_all_exports() {
    let (mut fixture, agent) = Fixture::exporting().await;
    fixture.install_crd().await;
    fixture.export("my-service").await;
    fixture.await_copy("10.0.0.1").await;
    agent.stop().await;
    let foreign = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": {"name": "theirs", "labels": {
        labels::MULTI_CLUSTER_SERVICE_NAME: "my-service", labels::MULTI_CLUSTER_SERVICE_NAMESPACE: "test"}}, "addressType": "IPv4"});
    let slices = &kubernetes::ENDPOINT_SLICES;
    fixture
        .hub
        .create(slices, Some(NAMESPACE), &foreign)
        .await
        .unwrap();
    fixture.config.gates.multi_cluster_service = false;
    let agent = fixture.agent();
    fixture
        .await_gone(&fixture.hub, slices, Some(NAMESPACE), COPY)
        .await;
    let is_released = |it: &Value| !meta::has_finalizer(it, finalizers::APP);
    let exports = &mcs::SERVICE_EXPORTS;
    fixture
        .wait(&fixture.member, exports, Some("test"), "my-service", is_released)
        .await;
    fixture
        .await_condition("my-service", "Valid", "False", "NotServed")
        .await;
    fixture
        .hub
        .get(slices, Some(NAMESPACE), "theirs")
        .await
        .expect("a foreign slice is kept");
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leaving_removes_export_finalizers() {
    let (fixture, agent) = Fixture::exporting().await;
    fixture.install_crd().await;
    fixture.export("my-service").await;
    fixture.await_copy("10.0.0.1").await;
    agent.stop().await;
    let options = agent::LeaveOptions::default();
    let report = agent::leave(&fixture.member, Some(&fixture.hub), &options)
        .await
        .unwrap();
    assert_eq!(report.remaining, Vec::<String>::new());
    let exports = &mcs::SERVICE_EXPORTS;
    let export = fixture
        .member
        .get(exports, Some("test"), "my-service")
        .await
        .unwrap();
    assert_eq!(meta::finalizers(&export).count(), 0);
}

//! Tests importing a Service from two clusters into the hub.

use fleet_api::{annotations, apps, clusters, kubernetes, labels, mcs};
use k8s_client::ListOptions;
use machinery::meta;
use serde_json::{Value, json};

use super::harness::Fleet;

const DERIVED: &str = "derived-test-sgvukfmp95";
const COPY: &str = "test-my-service-x7k";

fn service_labels() -> Value {
    json!({labels::MULTI_CLUSTER_SERVICE_NAME: "my-service", labels::MULTI_CLUSTER_SERVICE_NAMESPACE: "test"})
}

impl Fleet {
    async fn with_services() -> Self {
        let config = controllers::Config::default()
            .with_gates("MultiClusterService=true")
            .unwrap();
        let fleet = Self::start_with(config).await;
        fleet
            .create(
                &kubernetes::NAMESPACES,
                None,
                &json!({"metadata": {"name": "shop"}}),
            )
            .await;
        fleet
    }

    /// Writes an exported EndpointSlice, as an agent would.
    async fn export(&self, namespace: &str, address: &str, port: &str) {
        let mut slice_labels = service_labels();
        slice_labels[labels::CREATED_BY] = json!(labels::CREATED_BY_AGENT);
        slice_labels["kubernetes.io/service-name"] = json!(DERIVED);
        let slice = json!({"metadata": {"name": COPY, "labels": slice_labels}, "addressType": "IPv4",
            "endpoints": [{"addresses": [address, "239.0.0.1"], "conditions": {"ready": true}, "nodeName": "n"}],
            "ports": [{"name": port, "port": 8080}]});
        self.create(&kubernetes::ENDPOINT_SLICES, Some(namespace), &slice)
            .await;
    }

    async fn import(&self, name: &str, labels: Value) {
        let import = json!({"metadata": {"name": name, "labels": labels},
            "spec": {"type": "ClusterSetIP", "ports": [{"name": "http", "port": 80}]}});
        self.create(&mcs::SERVICE_IMPORTS, Some("shop"), &import).await;
    }

    /// Waits until exactly these addresses are there, each with its cluster.
    async fn await_endpoints(&self, expected: &[&str]) {
        let check = async || {
            let options = ListOptions::labels(format!("kubernetes.io/service-name={DERIVED}"));
            let slices = self
                .client
                .list(&kubernetes::ENDPOINT_SLICES, Some("shop"), &options)
                .await;
            let mut all: Vec<String> = slices
                .unwrap()
                .items
                .iter()
                .map(|it| {
                    let cluster = meta::label(it, labels::CLUSTER_NAME).unwrap_or_default();
                    format!("{cluster} {}", it["endpoints"][0]["addresses"])
                })
                .collect();
            all.sort();
            (all == expected).then_some(())
        };
        self.wait(&format!("{expected:?}"), check).await;
    }

    /// Waits for the reason of the only exporting cluster, and returns whether its address is ready.
    async fn await_reason(&self, reason: Option<&str>) -> bool {
        self.await_object(&mcs::SERVICE_IMPORTS, Some("shop"), "mine", |it| {
            let cluster = &it["status"]["clusters"][0];
            cluster.is_object() && cluster["reason"].as_str() == reason
        })
        .await;
        let slice = self.await_one(&kubernetes::ENDPOINT_SLICES, "shop").await;
        slice["endpoints"][0]["conditions"]["ready"] == true
    }

    /// Waits until an import names these clusters.
    async fn await_clusters(&self, expected: Value) {
        self.await_object(&mcs::SERVICE_IMPORTS, Some("shop"), "mine", |it| {
            it["status"]["clusters"] == expected
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_import_gathers_the_endpoints_of_the_clusters_that_export() {
    let mut fleet = Fleet::with_services().await;
    let (north, south) = (fleet.join("north").await, fleet.join("south").await);
    fleet.export(&north, "10.1.0.1", "http").await;
    fleet.import("mine", service_labels()).await;
    fleet.await_endpoints(&[r#"north ["10.1.0.1"]"#]).await;
    fleet.export(&south, "10.2.0.1", "http").await;
    fleet
        .await_endpoints(&[r#"north ["10.1.0.1"]"#, r#"south ["10.2.0.1"]"#])
        .await;
    fleet
        .await_clusters(json!([{"cluster": "north"}, {"cluster": "south"}]))
        .await;
    let service = fleet.get(&kubernetes::SERVICES, Some("shop"), DERIVED).await;
    assert_eq!(service["spec"]["ports"][0]["port"], 80);
    assert_eq!(
        (&service["spec"]["type"], &service["spec"]["selector"]),
        (&json!("ClusterIP"), &Value::Null)
    );
    let messages = fleet
        .await_events("ServiceImport", "mine", "AddressesLeftOut")
        .await;
    assert!(messages[0].contains("239.0.0.1"), "{messages:?}");

    // An endpoint moves.
    let slices = &kubernetes::ENDPOINT_SLICES;
    let moved = json!({"endpoints": [{"addresses": ["10.1.0.2"]}]});
    fleet.patch(slices, &north, COPY, None, &moved).await;
    fleet
        .await_endpoints(&[r#"north ["10.1.0.2"]"#, r#"south ["10.2.0.1"]"#])
        .await;
    // The derived Service is deleted by hand.
    fleet.delete(&kubernetes::SERVICES, Some("shop"), DERIVED).await;
    fleet
        .await_object(&kubernetes::SERVICES, Some("shop"), DERIVED, |_| true)
        .await;
    // One cluster is deleted, and the other withdraws its export.
    fleet
        .delete(&clusters::MANAGED_CLUSTERS, Some(&south), "south")
        .await;
    fleet.await_endpoints(&[r#"north ["10.1.0.2"]"#]).await;
    fleet.delete(slices, Some(&north), COPY).await;
    fleet.await_endpoints(&[]).await;
    fleet.await_clusters(json!([])).await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deletes_derived_objects_with_the_import_even_across_a_restart() {
    let mut fleet = Fleet::with_services().await;
    let north = fleet.join("north").await;
    fleet.export(&north, "10.1.0.1", "http").await;
    for is_stopped in [false, true] {
        fleet.import("mine", service_labels()).await;
        fleet.await_endpoints(&[r#"north ["10.1.0.1"]"#]).await;
        if is_stopped {
            fleet.stop().await;
        }
        fleet.delete(&mcs::SERVICE_IMPORTS, Some("shop"), "mine").await;
        if is_stopped {
            fleet.run();
        }
        fleet.await_endpoints(&[]).await;
        fleet
            .await_gone(&kubernetes::SERVICES, Some("shop"), DERIVED)
            .await;
    }
    fleet.get(&kubernetes::ENDPOINT_SLICES, Some(&north), COPY).await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reports_why_an_import_is_blocked() {
    let mut fleet = Fleet::with_services().await;
    let foreign = json!({"metadata": {"name": DERIVED}, "spec": {"ports": [{"port": 1}]}});
    fleet.create(&kubernetes::SERVICES, Some("shop"), &foreign).await;
    fleet.import("mine", service_labels()).await;
    fleet.import("bare", json!({})).await;
    fleet
        .await_events("ServiceImport", "mine", "DerivedNameTaken")
        .await;
    fleet
        .await_events("ServiceImport", "bare", "ImportWithoutLabels")
        .await;
    fleet.delete(&kubernetes::SERVICES, Some("shop"), DERIVED).await;
    fleet
        .await_object(&kubernetes::SERVICES, Some("shop"), DERIVED, |it| {
            it["spec"]["ports"][0]["name"] == "http"
        })
        .await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reports_conflicting_exports() {
    let mut fleet = Fleet::with_services().await;
    let (north, south) = (fleet.join("north").await, fleet.join("south").await);
    fleet.export(&north, "10.1.0.1", "http").await;
    fleet.export(&south, "10.2.0.1", "web").await;
    let slices = &kubernetes::ENDPOINT_SLICES;
    let conflict = |it: &Value| meta::annotation(it, "services.clusternet.io/conflict").map(str::to_owned);
    for namespace in [&north, &south] {
        let slice = fleet
            .await_object(slices, Some(namespace), COPY, |it| conflict(it).is_some())
            .await;
        assert!(conflict(&slice).unwrap().contains("\"web\" (TCP)"), "{slice}");
    }
    let agreed = json!({"ports": [{"name": "http", "port": 8080}]});
    fleet.patch(slices, &south, COPY, None, &agreed).await;
    for namespace in [&north, &south] {
        fleet
            .await_object(slices, Some(namespace), COPY, |it| conflict(it).is_none())
            .await;
    }
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deletes_derived_objects_when_the_gate_is_disabled() {
    let mut fleet = Fleet::with_services().await;
    let north = fleet.join("north").await;
    fleet.export(&north, "10.1.0.1", "http").await;
    fleet.import("mine", service_labels()).await;
    fleet.await_endpoints(&[r#"north ["10.1.0.1"]"#]).await;
    fleet.stop().await;
    fleet.config = controllers::Config::default()
        .with_controllers(["-serviceimport", "*"])
        .unwrap();
    fleet.run();
    // Nothing is deleted, because another process may run the controller.
    fleet.join("south").await;
    fleet.await_endpoints(&[r#"north ["10.1.0.1"]"#]).await;
    fleet.stop().await;
    fleet.config = controllers::Config::default();
    fleet.run();
    fleet.await_endpoints(&[]).await;
    fleet
        .await_gone(&kubernetes::SERVICES, Some("shop"), DERIVED)
        .await;
    fleet.get(&kubernetes::ENDPOINT_SLICES, Some(&north), COPY).await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn without_the_gate_nothing_is_imported() {
    let mut fleet = Fleet::start().await;
    let shop = json!({"metadata": {"name": "shop"}});
    fleet.create(&kubernetes::NAMESPACES, None, &shop).await;
    fleet.import("mine", service_labels()).await;
    // A completed registration shows that the controllers have had time to act.
    fleet.join("north").await;
    let derived = fleet
        .client
        .get_opt(&kubernetes::SERVICES, Some("shop"), DERIVED)
        .await;
    assert_eq!(derived.unwrap(), None);
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn addresses_follow_an_outage_across_restarts() {
    let mut fleet = Fleet::with_services().await;
    let (north, south) = (fleet.join("north").await, fleet.join("south").await);
    fleet.heartbeat(&south, "south").await;
    fleet.export(&south, "10.2.0.1", "http").await;
    fleet.import("mine", service_labels()).await;
    assert!(fleet.await_reason(None).await);
    tokio::time::advance(std::time::Duration::from_mins(4)).await;
    assert!(fleet.await_reason(Some("Silent")).await);
    for (fenced, reason) in [(true, "Fenced"), (false, "Silent")] {
        let patch = json!({"metadata": {"labels": {annotations::FENCED: fenced.to_string()}}});
        fleet
            .patch(&clusters::MANAGED_CLUSTERS, &south, "south", None, &patch)
            .await;
        assert_eq!(fleet.await_reason(Some(reason)).await, !fenced);
    }

    fleet.manifest("v1", "Service", "test", "my-service").await;
    fleet.manifest("apps/v1", "Deployment", "test", "web").await;
    for (name, spec) in [
        ("services.test.my-service", json!({"selector": {"app": "web"}})),
        (
            "deployments.test.web",
            json!({"template": {"metadata": {"labels": {"app": "web"}}}}),
        ),
    ] {
        let patch = json!({"template": {"spec": spec}});
        fleet
            .patch(&apps::MANIFESTS, "clusternet-reserved", name, None, &patch)
            .await;
    }
    fleet.subscribe(&[&north, &south]).await;
    for (share, reason) in [(0, "ReplicasMoved"), (1, "Silent"), (0, "ReplicasMoved")] {
        let patch = json!({"status": {"replicas": {"apps/v1/Deployment/test/web": [2 - share, share]}}});
        fleet
            .patch(&apps::SUBSCRIPTIONS, "default", "app", Some("status"), &patch)
            .await;
        assert_eq!(fleet.await_reason(Some(reason)).await, share > 0);
    }

    let before = fleet.await_one(&kubernetes::ENDPOINT_SLICES, "shop").await;
    fleet.stop().await;
    fleet.run();
    fleet.idle().await;
    assert_eq!(
        fleet.await_one(&kubernetes::ENDPOINT_SLICES, "shop").await,
        before
    );
    fleet.heartbeat(&south, "south").await;
    assert!(fleet.await_reason(None).await);
    fleet.stop().await;
}

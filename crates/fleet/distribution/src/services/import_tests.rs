//! Tests of importing a Service from clusters that join, change and leave.

use fleet_api::{apps, clusters};
use proptest::prelude::*;

use super::*;
use crate::services::CONFLICT;
use crate::world::World;

const DERIVED: &str = "derived-test-sgvukfmp95";

fn id() -> ServiceId {
    ServiceId::new("test", "my-service")
}

/// A hub with an import and the exporting clusters `north` and `south`, in `ns-north` and `ns-south`.
struct Hub(World);

impl Hub {
    fn new() -> Self {
        let mut hub = Self(World::default());
        for (cluster, address) in [("north", "10.1.0.1"), ("south", "10.2.0.1")] {
            hub.join(cluster);
            hub.slice(
                &format!("ns-{cluster}"),
                "test-my-service-x7k",
                &[address],
                "http",
            );
        }
        hub.import("mine", &json!({}));
        hub
    }

    fn join(&mut self, cluster: &str) {
        let (namespace, id) = (format!("ns-{cluster}"), format!("id-{cluster}"));
        let labels = json!({labels::CREATED_BY: labels::CREATED_BY_AGENT, labels::CLUSTER_ID: id});
        self.0.put(
            &kubernetes::NAMESPACES,
            json!({"metadata": {"name": namespace, "labels": labels}}),
        );
        let cluster =
            json!({"metadata": {"namespace": namespace, "name": cluster}, "spec": {"clusterId": id}});
        self.0.put(&clusters::MANAGED_CLUSTERS, cluster);
    }

    fn slice(&mut self, namespace: &str, name: &str, addresses: &[&str], port: &str) {
        let mut labels = id().labels(labels::CREATED_BY_AGENT);
        labels.insert(SERVICE_NAME.to_owned(), json!(DERIVED));
        self.slice_as(namespace, name, addresses, port, &json!(labels));
    }

    fn slice_as(&mut self, namespace: &str, name: &str, addresses: &[&str], port: &str, labels: &Value) {
        let slice = json!({"metadata": {"namespace": namespace, "name": name, "labels": labels}, "addressType": "IPv4",
            "endpoints": [{"addresses": addresses, "conditions": {"ready": true}, "nodeName": "node-of-the-parent"}],
            "ports": [{"name": port, "protocol": "TCP", "port": 8080}]});
        self.0.put(&kubernetes::ENDPOINT_SLICES, slice);
    }

    fn import(&mut self, name: &str, change: &Value) {
        let mut import = json!({
            "metadata": {"namespace": "shop", "name": name, "labels": {
                labels::MULTI_CLUSTER_SERVICE_NAME: "my-service", labels::MULTI_CLUSTER_SERVICE_NAMESPACE: "test"}},
            "spec": {"type": "ClusterSetIP", "ports": [{"name": "http", "port": 80}]},
        });
        machinery::patch::merge_patch(&mut import, change);
        self.0.put(&mcs::SERVICE_IMPORTS, import);
    }

    fn source_cluster(&self, namespace: &str) -> Option<SourceCluster> {
        let members = self.0.list(&clusters::MANAGED_CLUSTERS);
        let namespace = self.0.get(&kubernetes::NAMESPACES, "", namespace);
        source_cluster(namespace.map(|it| &**it), &members)
    }

    fn plan(&self) -> Plan {
        let service = self.0.get(&kubernetes::SERVICES, "shop", DERIVED);
        plan(&View {
            id: &id(),
            namespace: "shop",
            imports: &self.0.list(&mcs::SERVICE_IMPORTS),
            slices: &self.0.list(&kubernetes::ENDPOINT_SLICES),
            source_cluster: &|namespace| self.source_cluster(namespace),
            backends: &|| {
                Backends::find(
                    &id(),
                    &self.0.list(&apps::MANIFESTS),
                    &self.0.list(&apps::SUBSCRIPTIONS),
                )
            },
            service: service.map(|it| &**it),
        })
    }

    fn conflict_plan(&self) -> Plan {
        let slices = self.0.list(&kubernetes::ENDPOINT_SLICES);
        plan_conflicts(&id(), &slices, &|namespace| self.source_cluster(namespace))
    }

    fn reconcile(&mut self) -> &mut Self {
        let plan = self.plan();
        self.0.apply(&plan);
        let again = self.plan();
        assert!(!again.has_writes(), "{again:?}");
        self
    }

    /// Returns the derived slices with their clusters and addresses, the clusters in the first import's status, and the
    /// emitted events.
    fn summary(&self) -> (Vec<String>, String, Vec<String>) {
        let slices = self.0.list(&kubernetes::ENDPOINT_SLICES);
        let slices = slices.iter().filter(|it| meta::namespace(it) == "shop");
        let lines = slices.map(|it| {
            let cluster = meta::label(it, labels::CLUSTER_NAME).unwrap_or_default();
            format!("{cluster} {}", it["endpoints"][0]["addresses"])
        });
        let import = self.0.get(&mcs::SERVICE_IMPORTS, "shop", "mine");
        let clusters = import.map(|it| {
            slice::items(&it["status"], "clusters")
                .filter_map(|it| it["cluster"].as_str())
                .collect::<Vec<_>>()
                .join(",")
        });
        (
            lines.collect(),
            clusters.unwrap_or_default(),
            self.0.events.clone(),
        )
    }

    fn service(&self) -> Option<&Arc<Value>> {
        self.0.get(&kubernetes::SERVICES, "shop", DERIVED)
    }
}

#[test]
fn gathers_the_slices_of_all_clusters_behind_a_service() {
    let mut hub = Hub::new();
    hub.reconcile();
    let service = hub.service().unwrap();
    assert_eq!(
        service["spec"],
        json!({"type": "ClusterIP", "sessionAffinity": "None",
            "ports": [{"name": "http", "protocol": "TCP", "port": 80}]})
    );
    let slice = hub.0.get(
        &kubernetes::ENDPOINT_SLICES,
        "shop",
        "ns-north-test-my-service-x7k",
    );
    let slice = slice.unwrap();
    assert_eq!(
        slice["metadata"]["labels"],
        json!({
            labels::MULTI_CLUSTER_SERVICE_NAME: "my-service", labels::MULTI_CLUSTER_SERVICE_NAMESPACE: "test",
            labels::CREATED_BY: labels::CREATED_BY_CONTROLLERS, SERVICE_NAME: DERIVED,
            labels::CLUSTER_NAME: "north", labels::CLUSTER_ID: "id-north",
        })
    );
    assert_eq!(
        slice["endpoints"],
        json!([{"addresses": ["10.1.0.1"], "conditions": {"ready": true}}])
    );
    for object in [service, slice] {
        assert_eq!(object["metadata"]["ownerReferences"][0]["name"], "mine");
    }
}

/// A case name and a change, then the expected slices, clusters and events.
type Step<'a> = (&'a str, fn(&mut Hub), &'a [&'a str], &'a str, &'a [&'a str]);

fn check(steps: &[Step<'_>]) {
    for (case, change, slices, clusters, events) in steps {
        let mut hub = Hub::new();
        hub.reconcile();
        change(&mut hub);
        let (actual, listed, emitted) = hub.reconcile().summary();
        assert_eq!((actual, emitted), (strings(slices), strings(events)), "{case}");
        let served = !slices.is_empty();
        assert_eq!(hub.service().is_some(), served, "{case}");
        if served {
            assert_eq!(listed, *clusters, "{case}");
        }
    }
}

const NORTH: &str = r#"north ["10.1.0.1"]"#;
const SOUTH: &str = r#"south ["10.2.0.1"]"#;
const BOTH: &str = "north,south";

#[test]
fn follows_changes_in_clusters() {
    check(&[
        ("nothing", |_| {}, &[NORTH, SOUTH], BOTH, &[]),
        (
            "an endpoint changes",
            |it| it.slice("ns-north", "test-my-service-x7k", &["10.1.0.9"], "http"),
            &[r#"north ["10.1.0.9"]"#, SOUTH],
            BOTH,
            &[],
        ),
        (
            "an export is deleted",
            |it| {
                it.0.delete(&kubernetes::ENDPOINT_SLICES, "ns-north", "test-my-service-x7k")
            },
            &[SOUTH],
            "south",
            &[],
        ),
        (
            "a cluster leaves",
            |it| it.0.delete(&clusters::MANAGED_CLUSTERS, "ns-north", "north"),
            &[SOUTH],
            "south",
            &[],
        ),
        (
            "a namespace is deleted",
            |it| it.0.delete(&kubernetes::NAMESPACES, "", "ns-north"),
            &[SOUTH],
            "south",
            &[],
        ),
        (
            "a ManagedCluster claims another cluster's ID",
            |it| {
                let forged = json!({"metadata": {"namespace": "ns-north", "name": "north"}, "spec": {"clusterId": "id-south"}});
                it.0.put(&clusters::MANAGED_CLUSTERS, forged);
            },
            &[SOUTH],
            "south",
            &[],
        ),
        (
            "slices outside cluster namespaces, or without an agent's labels",
            |it| {
                it.0.put(&kubernetes::NAMESPACES, json!({"metadata": {"name": "other"}}));
                it.slice("other", "a", &["10.3.0.1"], "http");
                it.slice("shop", "b", &["10.3.0.1"], "http");
                let mut labels = id().labels(labels::CREATED_BY_AGENT);
                it.slice_as("ns-north", "c", &["10.3.0.1"], "http", &json!(labels));
                labels.insert(SERVICE_NAME.to_owned(), json!(DERIVED));
                labels.insert(labels::CREATED_BY.to_owned(), json!("x"));
                it.slice_as("ns-north", "d", &["10.3.0.1"], "http", &json!(labels));
                it.0.delete(&kubernetes::ENDPOINT_SLICES, "shop", "b");
            },
            &[NORTH, SOUTH],
            BOTH,
            &[],
        ),
        (
            "a slice labelled with another cluster's name",
            |it| {
                let mut labels = id().labels(labels::CREATED_BY_AGENT);
                labels.insert(SERVICE_NAME.to_owned(), json!(DERIVED));
                labels.insert(labels::CLUSTER_NAME.to_owned(), json!("south"));
                it.slice_as(
                    "ns-north",
                    "test-my-service-x7k",
                    &["10.1.0.1"],
                    "http",
                    &json!(labels),
                );
            },
            &[NORTH, SOUTH],
            BOTH,
            &[],
        ),
    ]);
}

#[test]
fn warns_of_unusable_addresses_and_ports() {
    check(&[
        (
            "a loopback address",
            |it| {
                it.slice(
                    "ns-north",
                    "test-my-service-x7k",
                    &["127.0.0.1", "10.1.0.2"],
                    "http",
                )
            },
            &[r#"north ["10.1.0.2"]"#, SOUTH],
            BOTH,
            &["AddressesLeftOut"],
        ),
        (
            "the import's port is renamed",
            |it| it.import("mine", &json!({"spec": {"ports": [{"name": "web", "port": 80}]}})),
            &[NORTH, SOUTH],
            BOTH,
            &["PortsNotOffered", "PortsNotOffered"],
        ),
        (
            "a cluster lacks a port",
            |it| it.slice("ns-north", "test-my-service-x7k", &["10.1.0.2"], "web"),
            &[r#"north ["10.1.0.2"]"#, SOUTH],
            BOTH,
            &["PortsNotOffered"],
        ),
    ]);
}

#[test]
fn an_import_can_select_its_clusters() {
    for (listed, expected) in [
        (None, "north,south"),
        (Some("south"), "south"),
        (Some("east, south"), "south"),
        (Some("south,north"), "north,south"),
        (Some("sou"), ""),
        (Some(""), ""),
    ] {
        let mut hub = Hub::new();
        hub.reconcile();
        hub.import(
            "mine",
            &json!({"metadata": {"annotations": {annotations::EXPORTING_CLUSTERS: listed}}}),
        );
        let (slices, clusters, _) = hub.reconcile().summary();
        assert_eq!(clusters, expected, "{listed:?}");
        let is_named = |cluster: &&str| !cluster.is_empty();
        assert_eq!(
            slices.len(),
            expected.split(',').filter(is_named).count(),
            "{listed:?}"
        );
    }
}

#[test]
fn follows_changes_to_imports() {
    check(&[
        (
            "a duplicate import",
            |it| it.import("second", &json!({})),
            &[NORTH, SOUTH],
            BOTH,
            &["ImportedTwice"],
        ),
        (
            "the import becomes headless",
            |it| it.import("mine", &json!({"spec": {"type": "Headless"}})),
            &[],
            "",
            &["UnsupportedImportType"],
        ),
        (
            "the import names another Service",
            |it| {
                it.import(
                    "mine",
                    &json!({"metadata": {"labels": {labels::MULTI_CLUSTER_SERVICE_NAME: "x"}}}),
                )
            },
            &[],
            "",
            &[],
        ),
        (
            "the import is deleted",
            |it| it.0.delete(&mcs::SERVICE_IMPORTS, "shop", "mine"),
            &[],
            "",
            &[],
        ),
    ]);
}

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

#[test]
fn the_next_import_takes_over() {
    let mut hub = Hub::new();
    hub.import("second", &json!({}));
    hub.reconcile();
    hub.0.delete(&mcs::SERVICE_IMPORTS, "shop", "mine");
    hub.reconcile();
    let owner = |object: &Value| object["metadata"]["ownerReferences"][0]["name"].clone();
    assert_eq!(owner(hub.service().unwrap()), "second");
    assert_eq!(hub.summary().0.len(), 2);
}

#[test]
fn the_derived_service_matches_the_import() {
    for change in [
        json!({"spec": {"ports": [{"name": "a", "protocol": "UDP", "port": 53}, {"name": "b", "port": 1, "appProtocol": "h2c"}]}}),
        json!({"spec": {"sessionAffinity": "ClientIP"}}),
        json!({"spec": {"sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 9}}}}),
    ] {
        let mut fresh = Hub::new();
        fresh.import("mine", &change);
        fresh.reconcile();
        let expected = fresh.service().unwrap()["spec"].clone();
        let mut hub = Hub::new();
        hub.reconcile();
        hub.import("mine", &change);
        hub.reconcile();
        assert_eq!(hub.service().unwrap()["spec"], expected, "{change}");
        hub.import("mine", &json!({}));
        hub.reconcile();
        let plain = &hub.service().unwrap()["spec"];
        assert_eq!(
            (plain["sessionAffinity"].as_str(), &plain["sessionAffinityConfig"]),
            (Some("None"), &Value::Null),
            "{change}"
        );
    }
    let mut hub = Hub::new();
    hub.reconcile();
    let mut service = Value::clone(hub.service().unwrap());
    service["spec"]["selector"] = json!({"app": "mine"});
    service["spec"]["type"] = json!("LoadBalancer");
    service["spec"]["clusterIP"] = json!("10.96.0.7");
    service["spec"]["ports"][0]["targetPort"] = json!(80);
    hub.0.put(&kubernetes::SERVICES, service);
    hub.reconcile();
    let spec = &hub.service().unwrap()["spec"];
    assert_eq!(
        (
            &spec["selector"],
            &spec["type"],
            &spec["clusterIP"],
            &spec["ports"][0]["targetPort"]
        ),
        (&Value::Null, &json!("ClusterIP"), &json!("10.96.0.7"), &json!(80))
    );
}

#[test]
fn reports_a_foreign_service_without_changing_it() {
    let mut hub = Hub::new();
    let theirs =
        json!({"metadata": {"namespace": "shop", "name": DERIVED}, "spec": {"selector": {"app": "x"}}});
    hub.0.put(&kubernetes::SERVICES, theirs.clone());
    let Next::Blocked(message) = hub.plan().next else {
        panic!("expected a blocked plan")
    };
    assert!(message.contains(DERIVED), "{message}");
    let (slices, clusters, events) = hub.reconcile().summary();
    assert_eq!((slices.len(), clusters.as_str()), (0, ""));
    assert_eq!(events, ["DerivedNameTaken"]);
    assert_eq!(hub.service().unwrap()["spec"], theirs["spec"]);
}

#[test]
fn reports_port_conflicts() {
    let mut hub = Hub::new();
    let conflict = |hub: &mut Hub| {
        let plan = hub.conflict_plan();
        hub.0.apply(&plan);
        assert_eq!(hub.conflict_plan(), Plan::default());
        let slices = hub.0.list(&kubernetes::ENDPOINT_SLICES);
        let all: Vec<Option<String>> = slices
            .iter()
            .map(|it| meta::annotation(it, CONFLICT).map(str::to_owned))
            .collect();
        assert!(all.iter().all(|it| *it == all[0]), "{all:?}");
        all[0].clone()
    };
    assert_eq!(conflict(&mut hub), None);
    hub.slice("ns-south", "test-my-service-x7k", &["10.2.0.1"], "web");
    let message = conflict(&mut hub).unwrap();
    let expected = r#"cluster "north", which has the oldest export, has "http" (TCP), but cluster "south" has "web" (TCP)"#;
    assert_eq!(message, expected);
    hub.0
        .delete(&kubernetes::ENDPOINT_SLICES, "ns-north", "test-my-service-x7k");
    assert_eq!(conflict(&mut hub), None);
}

/// A change to one of three clusters, to one of two imports, or to the derived objects.
#[derive(Debug, Clone)]
enum Event {
    Export(usize, u8),
    Unexport(usize),
    Leave(usize),
    Import(usize),
    DeleteImport(usize),
    Tamper,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let one = prop_oneof![
        3 => (0..3_usize, 1..4_u8).prop_map(|(cluster, address)| Event::Export(cluster, address)),
        1 => (0..3_usize).prop_map(Event::Unexport),
        1 => (0..3_usize).prop_map(Event::Leave),
        2 => (0..2_usize).prop_map(Event::Import),
        1 => (0..2_usize).prop_map(Event::DeleteImport),
        1 => Just(Event::Tamper),
    ];
    prop::collection::vec(one, 1..24)
}

proptest! {
    /// After any change, one plan makes the derived objects match the exports and imports.
    #[test]
    fn converges_in_one_pass(all in events()) {
        const CLUSTERS: [&str; 3] = ["east", "north", "south"];
        const IMPORTS: [&str; 2] = ["mine", "second"];
        let mut hub = Hub::new();
        let mut exports = BTreeMap::from([("north", "10.1.0.1".to_owned()), ("south", "10.2.0.1".to_owned())]);
        let mut imports = BTreeSet::from(["mine"]);
        for event in all {
            let slices = &kubernetes::ENDPOINT_SLICES;
            match event {
                Event::Export(cluster, address) => {
                    let (cluster, address) = (CLUSTERS[cluster], format!("10.9.0.{address}"));
                    hub.join(cluster);
                    hub.slice(&format!("ns-{cluster}"), "test-my-service-x7k", &[&address], "http");
                    exports.insert(cluster, address);
                }
                Event::Unexport(cluster) => if exports.remove(CLUSTERS[cluster]).is_some() {
                    hub.0.delete(slices, &format!("ns-{}", CLUSTERS[cluster]), "test-my-service-x7k");
                },
                Event::Leave(cluster) => if exports.remove(CLUSTERS[cluster]).is_some() {
                    hub.0.delete(&clusters::MANAGED_CLUSTERS, &format!("ns-{}", CLUSTERS[cluster]), CLUSTERS[cluster]);
                    hub.0.delete(slices, &format!("ns-{}", CLUSTERS[cluster]), "test-my-service-x7k");
                },
                Event::Import(import) => {
                    hub.import(IMPORTS[import], &json!({}));
                    imports.insert(IMPORTS[import]);
                }
                Event::DeleteImport(import) => if imports.remove(IMPORTS[import]) {
                    hub.0.delete(&mcs::SERVICE_IMPORTS, "shop", IMPORTS[import]);
                },
                Event::Tamper => for slice in hub.0.list(slices) {
                    if meta::namespace(&slice) == "shop" {
                        let mut slice = Value::clone(&slice);
                        slice["endpoints"] = json!([]);
                        hub.0.put(slices, slice);
                    }
                },
            }
            let (actual, ..) = hub.reconcile().summary();
            let mut expected: Vec<String> = exports
                .iter()
                .map(|(cluster, address)| format!("{cluster} [\"{address}\"]"))
                .collect();
            if imports.is_empty() {
                expected.clear();
            }
            prop_assert_eq!(actual, expected);
            prop_assert_eq!(hub.service().is_some(), !imports.is_empty());
        }
    }
}

impl Hub {
    fn set_south(&mut self, ready: &str, fenced: &str) {
        let cluster = json!({
            "metadata": {"namespace": "ns-south", "name": "south", "labels": {annotations::FENCED: fenced}},
            "spec": {"clusterId": "id-south"}, "status": {"conditions": [{"type": "Ready", "status": ready}]},
        });
        self.0.put(&clusters::MANAGED_CLUSTERS, cluster);
    }

    /// Stores a template, and a Subscription of it alone. The Service selects the pods of the app `web`.
    fn deliver(&mut self, kind: &str, app: &str, bound: &[&str], shares: &[u32]) {
        let (group, name, spec) = match kind {
            "Service" => ("", "my-service", json!({"selector": {"app": app}})),
            _ => (
                "apps",
                app,
                json!({"template": {"metadata": {"labels": {"app": app, "tier": "a"}}}}),
            ),
        };
        let metadata = json!({"namespace": "hub", "name": format!("{kind}-{name}"), "labels": {
            labels::CONFIG_GROUP: group, labels::CONFIG_VERSION: "v1", labels::CONFIG_KIND: kind,
            labels::CONFIG_NAMESPACE: "test", labels::CONFIG_NAME: name}});
        let manifest = json!({"metadata": metadata, "template": {"kind": kind, "spec": spec}});
        let feed = crate::feed::Feed::from_template(&manifest).unwrap();
        let bound = Vec::from_iter(bound.iter().map(|it| format!("ns-{it}/{it}")));
        let subscription = json!({"metadata": metadata, "spec": {"feeds": [feed]},
            "status": {"bindingClusters": bound, "replicas": {feed.key(): shares}}});
        self.0.put(&apps::MANIFESTS, manifest);
        self.0.put(&apps::SUBSCRIPTIONS, subscription);
    }

    /// Returns the reason of `south`, and whether kube-proxy may use its address.
    fn south(&mut self) -> (&str, bool) {
        self.reconcile();
        let [north, south] = ["north", "south"].map(|cluster| {
            let name = format!("ns-{cluster}-test-my-service-x7k");
            let slice = self.0.get(&kubernetes::ENDPOINT_SLICES, "shop", &name).unwrap();
            slice["endpoints"][0]["conditions"] != json!({"ready": false, "serving": false})
        });
        assert!(north);
        let import = self.0.get(&mcs::SERVICE_IMPORTS, "shop", "mine").unwrap();
        (
            import["status"]["clusters"][1]["reason"]
                .as_str()
                .unwrap_or_default(),
            south,
        )
    }
}

const CLUSTERS: &[&str] = &["north", "south"];

#[test]
fn addresses_follow_the_cluster_from_every_state_to_every_other() {
    let states = [
        ("True", "false", [1, 1], ("", true)),
        ("True", "true", [2, 0], ("", true)),
        ("Unknown", "false", [1, 1], ("Silent", true)),
        ("False", "false", [1, 1], ("Unhealthy", true)),
        ("Unknown", "true", [1, 1], ("Fenced", false)),
        ("False", "true", [2, 0], ("Fenced", false)),
        ("Unknown", "false", [2, 0], ("ReplicasMoved", false)),
        ("False", "false", [2, 0], ("ReplicasMoved", false)),
    ];
    let mut hub = Hub::new();
    hub.deliver("Service", "web", CLUSTERS, &[]);
    for from in states {
        for (ready, fenced, shares, expected) in states.into_iter().flat_map(|to| [from, to]) {
            hub.set_south(ready, fenced);
            hub.deliver("Deployment", "web", CLUSTERS, &shares);
            assert_eq!(hub.south(), expected, "{ready} {fenced} {shares:?}");
        }
    }
}

#[test]
fn only_the_workloads_that_the_service_selects_count_as_moved() {
    for (web, (kind, app, shares), expected) in [
        ([2, 0], ("StatefulSet", "db", &[1, 1][..]), "ReplicasMoved"),
        ([2, 0], ("StatefulSet", "web", &[1, 1]), "Silent"),
        ([2, 0], ("DaemonSet", "web", &[]), "Silent"),
        ([1, 1], ("Deployment", "worker", &[2, 0]), "Silent"),
    ] {
        let mut hub = Hub::new();
        hub.set_south("Unknown", "false");
        hub.deliver("Service", "web", CLUSTERS, &[]);
        hub.deliver("Deployment", "web", CLUSTERS, &web);
        hub.deliver(kind, app, CLUSTERS, shares);
        assert_eq!(hub.south().0, expected, "{kind} {app}");
    }
}

#[test]
fn an_unbound_cluster_loses_its_traffic_only_if_the_hub_delivered_its_export() {
    let mut hub = Hub::new();
    hub.set_south("Unknown", "false");
    hub.deliver("Service", "web", &["north"], &[]);
    hub.deliver("Deployment", "web", &["north"], &[]);
    assert_eq!(hub.south(), ("Silent", true));
    let mut own = json!(id().labels(labels::CREATED_BY_AGENT));
    own[SERVICE_NAME] = json!(DERIVED);
    own[labels::EXPORT_DELIVERED] = json!("true");
    hub.slice_as("ns-south", "test-my-service-x7k", &["10.2.0.1"], "http", &own);
    assert_eq!(hub.south(), ("ReplicasMoved", false));
}

#[test]
fn a_silent_cluster_keeps_its_state_when_the_last_replica_goes() {
    for (shares, expected) in [([2, 0], ("ReplicasMoved", false)), ([1, 1], ("Silent", true))] {
        let mut hub = Hub::new();
        hub.set_south("Unknown", "false");
        hub.deliver("Service", "web", CLUSTERS, &[]);
        for (clusters, shares) in [(CLUSTERS, &shares[..]), (CLUSTERS, &[0, 0]), (&[], &[])] {
            hub.deliver("Deployment", "web", clusters, shares);
            assert_eq!(hub.south(), expected);
        }
    }
}

//! Reconciles a member's ServiceExports: the EndpointSlice copies that its agent keeps on the hub, and the export's
//! status.
//!
//! A plan's ServiceExport actions apply to the member, and its EndpointSlice actions to the hub.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::{annotations, finalizers, labels, mcs, reasons};
use jiff::Timestamp;
use machinery::{conditions, meta};
use serde_json::{Value, json};

use super::slice::{self, DesiredSlice, sync};
use super::{CONFLICT, SERVICE_NAME, ServiceId, copy_name};
use crate::action::{Action, Plan, Target, add_finalizer, remove_finalizers};

/// The state of the feature gate `MultiClusterService`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FeatureGate {
    On,
    /// Existing exports are withdrawn.
    Off,
}

/// The inputs of [`plan`].
pub struct View<'a> {
    pub id: &'a ServiceId,
    pub gate: FeatureGate,
    pub export: Option<&'a Value>,
    /// The Service of the same name.
    pub exported: Option<&'a Value>,
    /// The member's EndpointSlices. Those of other Services are ignored.
    pub slices: &'a [Arc<Value>],
    pub cluster_namespace: &'a str,
    /// EndpointSlices in the cluster namespace on the hub, including all of the Service's copies.
    pub copies: &'a [Arc<Value>],
    pub now: Timestamp,
}

/// Reconciles a ServiceExport, or cleans up after a deleted one.
pub fn plan(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    let Some(export) = view.export else {
        plan.actions = sync_copies(view, &BTreeMap::new());
        return plan;
    };
    let exports = &mcs::SERVICE_EXPORTS;
    if meta::is_deleting(export) {
        plan.actions = sync_copies(view, &BTreeMap::new());
        let release = remove_finalizers(export, &[finalizers::APP]);
        plan.actions
            .extend(release.map(|patch| Action::patch(exports, export, patch)));
        return plan;
    }
    if view.gate == FeatureGate::Off {
        // An export without the finalizer belongs to another system.
        if meta::has_finalizer(export, finalizers::APP) {
            plan.actions = sync_copies(view, &BTreeMap::new());
            let message = "the agent of this cluster runs without the feature gate MultiClusterService";
            let outcome = Condition {
                status: false,
                reason: reasons::EXPORT_NOT_SERVED,
                message: message.to_owned(),
            };
            let last = status_patch(view, export, outcome).or_else(|| {
                remove_finalizers(export, &[finalizers::APP])
                    .map(|patch| Action::patch(exports, export, patch))
            });
            plan.actions.extend(last);
        }
        return plan;
    }
    if let Some(patch) = add_finalizer(export, finalizers::APP) {
        // Copies are created only after the finalizer is set, so that none can leak on the hub.
        plan.push(Action::patch(exports, export, patch));
        return plan;
    }
    let mut omitted = BTreeSet::new();
    let copies = match view.exported {
        Some(service) if service["spec"]["type"] != "ExternalName" => {
            desired_copies(view, export, &mut omitted)
        }
        Some(_) | None => BTreeMap::new(),
    };
    plan.actions = sync_copies(view, &copies);
    plan.actions
        .extend(status_patch(view, export, Condition::valid(view, &omitted)));
    plan
}

/// A condition to set on an export.
struct Condition {
    status: bool,
    reason: &'static str,
    message: String,
}

impl Condition {
    fn valid(view: &View<'_>, omitted: &BTreeSet<String>) -> Self {
        let (reason, message) = match (view.exported, slice::omitted_message(omitted)) {
            (None, _) => (
                reasons::SERVICE_NOT_FOUND,
                format!("Service \"{}\" does not exist in this namespace", view.id.name),
            ),
            (Some(service), _) if service["spec"]["type"] == "ExternalName" => (
                reasons::INVALID_SERVICE_TYPE,
                "a Service of type ExternalName has no endpoints to export".to_owned(),
            ),
            (Some(_), None) => (
                reasons::EXPORTED,
                "its endpoints are exported to the hub".to_owned(),
            ),
            (Some(_), Some(addresses)) => (
                reasons::ADDRESSES_LEFT_OUT,
                format!("its endpoints are exported to the hub without {addresses}"),
            ),
        };
        let status = [reasons::EXPORTED, reasons::ADDRESSES_LEFT_OUT].contains(&reason);
        Self {
            status,
            reason,
            message,
        }
    }
}

/// Returns an export's desired copies, by name.
fn desired_copies(
    view: &View<'_>,
    export: &Value,
    omitted: &mut BTreeSet<String>,
) -> BTreeMap<String, DesiredSlice> {
    let id = view.id;
    let is_taken = |name: &str| {
        let mut others = view.copies.iter().filter(|it| meta::name(it) == name);
        others.any(|it| !id.owns(it, labels::CREATED_BY_AGENT))
    };
    let mut desired_copies = BTreeMap::new();
    for slice in view.slices {
        if meta::namespace(slice) != id.namespace
            || meta::label(slice, SERVICE_NAME) != Some(&id.name)
            || meta::is_deleting(slice)
        {
            continue;
        }
        let Some(content) = slice::read(slice, omitted) else {
            continue;
        };
        let mut copy_labels = id.labels(labels::CREATED_BY_AGENT);
        copy_labels.insert(SERVICE_NAME.to_owned(), json!(id.derived_name()));
        if let Some(namespace) = meta::label(export, labels::SUBSCRIPTION_NAMESPACE) {
            copy_labels.insert(labels::SUBSCRIPTION_NAMESPACE.to_owned(), json!(namespace));
        }
        if meta::annotation(export, annotations::OWNED_BY_DESCRIPTION).is_some() {
            copy_labels.insert(labels::EXPORT_DELIVERED.to_owned(), json!("true"));
        }
        let name = copy_name(&id.namespace, meta::name(slice), &is_taken);
        let copy = DesiredSlice {
            labels: copy_labels,
            owner: None,
            content,
        };
        desired_copies.insert(name, copy);
    }
    desired_copies
}

/// Creates, updates and deletes the Service's copies.
fn sync_copies(view: &View<'_>, desired: &BTreeMap<String, DesiredSlice>) -> Vec<Action> {
    let own = view
        .copies
        .iter()
        .filter(|it| view.id.owns(it, labels::CREATED_BY_AGENT));
    sync(view.cluster_namespace, desired, &own.collect::<Vec<_>>())
}

/// Returns the patch that updates the export's conditions, if they differ. Conflicts with other clusters are known only
/// from the hub's annotation.
fn status_patch(view: &View<'_>, export: &Value, valid: Condition) -> Option<Action> {
    let current: Vec<Value> = slice::items(&export["status"], "conditions").cloned().collect();
    let mut desired = current.clone();
    let mut merge = |kind: &str, outcome: &Condition| {
        let status_text = if outcome.status { "True" } else { "False" };
        let condition = json!({
            "type": kind, "status": status_text, "reason": outcome.reason, "message": outcome.message,
            "lastTransitionTime": conditions::time(view.now),
        });
        desired = conditions::merge(&desired, condition);
    };
    merge(reasons::VALID, &valid);
    let mut own = view
        .copies
        .iter()
        .filter(|it| view.id.owns(it, labels::CREATED_BY_AGENT));
    let conflict_message = own.find_map(|it| meta::annotation(it, CONFLICT));
    let had_conflict = current.iter().any(|it| it["type"] == reasons::CONFLICT);
    match conflict_message.filter(|_| valid.status) {
        Some(conflict) => merge(
            reasons::CONFLICT,
            &Condition {
                status: true,
                reason: reasons::PORTS_DIFFER,
                message: conflict.to_owned(),
            },
        ),
        None if had_conflict => merge(
            reasons::CONFLICT,
            &Condition {
                status: false,
                reason: reasons::NO_CONFLICT,
                message: "the exporting clusters do not conflict".to_owned(),
            },
        ),
        None => {}
    }
    if desired == current {
        return None;
    }
    let mut patch = json!({"status": {"conditions": desired}});
    if !meta::resource_version(export).is_empty() {
        patch["metadata"]["resourceVersion"] = json!(meta::resource_version(export));
    }
    Some(Action::Patch {
        resource: mcs::SERVICE_EXPORTS,
        target: Target::from_object(export),
        subresource: Some("status"),
        patch,
    })
}

#[cfg(test)]
mod tests {
    use fleet_api::kubernetes;
    use machinery::json::text;

    use super::*;
    use crate::world::World;

    const CLUSTER_NAMESPACE: &str = "clusternet-abcde";

    fn id() -> ServiceId {
        ServiceId::new("test", "my-service")
    }

    /// A member and its namespace on the hub, in one store. Copies and originals are in different namespaces.
    struct Fixture {
        world: World,
        gate: FeatureGate,
    }

    impl Fixture {
        fn new() -> Self {
            let (world, gate) = (World::default(), FeatureGate::On);
            let mut fixture = Self { world, gate };
            fixture.export(json!({"labels": {labels::SUBSCRIPTION_NAMESPACE: "shop"}}));
            fixture.put_service("ClusterIP");
            fixture.slice("my-service-x7k", &["10.0.0.1", "10.0.0.2"]);
            fixture
        }

        fn export(&mut self, metadata: Value) {
            let mut object = json!({"metadata": metadata});
            object["metadata"]["namespace"] = json!("test");
            object["metadata"]["name"] = json!("my-service");
            self.world.put(&mcs::SERVICE_EXPORTS, object);
        }

        fn put_service(&mut self, kind: &str) {
            let service =
                json!({"metadata": {"namespace": "test", "name": "my-service"}, "spec": {"type": kind}});
            self.world.put(&kubernetes::SERVICES, service);
        }

        fn slice(&mut self, name: &str, addresses: &[&str]) {
            self.put(
                "test",
                name,
                addresses,
                &json!({SERVICE_NAME: "my-service", "endpointslice.kubernetes.io/managed-by": "c"}),
            );
        }

        fn put(&mut self, namespace: &str, name: &str, addresses: &[&str], labels: &Value) {
            let endpoints: Vec<Value> = addresses
                .iter()
                .map(|address| json!({"addresses": [address], "conditions": {"ready": true}, "nodeName": "n", "targetRef": {"kind": "Pod"}}))
                .collect();
            let kind = if addresses.iter().any(|address| address.contains(':')) {
                "IPv6"
            } else {
                "IPv4"
            };
            let slice = json!({
                "metadata": {"namespace": namespace, "name": name, "labels": labels},
                "addressType": kind, "endpoints": endpoints, "ports": [{"name": "http", "protocol": "TCP", "port": 80}],
            });
            self.world.put(&kubernetes::ENDPOINT_SLICES, slice);
        }

        fn current_export(&self) -> Option<&Arc<Value>> {
            self.world.get(&mcs::SERVICE_EXPORTS, "test", "my-service")
        }

        fn plan(&self) -> Plan {
            let all = self.world.list(&kubernetes::ENDPOINT_SLICES);
            let (copies, slices): (Vec<_>, Vec<_>) = all
                .into_iter()
                .partition(|it| meta::namespace(it) == CLUSTER_NAMESPACE);
            let exported = self.world.get(&kubernetes::SERVICES, "test", "my-service");
            plan(&View {
                id: &id(),
                gate: self.gate,
                export: self.current_export().map(|it| &**it),
                exported: exported.map(|it| &**it),
                slices: &slices,
                cluster_namespace: CLUSTER_NAMESPACE,
                copies: &copies,
                now: Timestamp::UNIX_EPOCH,
            })
        }

        /// Plans and executes three times, and asserts that nothing is left to do.
        fn converge(&mut self) -> &mut Self {
            for _ in 0..3 {
                let plan = self.plan();
                self.world.apply(&plan);
                assert!(self.world.events.is_empty());
            }
            assert_eq!(self.plan(), Plan::default());
            self
        }

        /// Returns the copies with their addresses, and the export's first condition.
        fn summary(&self) -> (Vec<String>, String) {
            let copies = self.world.list(&kubernetes::ENDPOINT_SLICES);
            let copies = copies
                .iter()
                .filter(|it| meta::namespace(it) == CLUSTER_NAMESPACE);
            let condition = self.current_export().map(|it| &it["status"]["conditions"][0]);
            let condition = condition.map_or_else(String::new, |it| {
                format!("{} {}", text(&it["status"]), text(&it["reason"]))
            });
            let lines = copies.map(|it| {
                let addresses: Vec<&str> = slice::items(it, "endpoints")
                    .flat_map(|endpoint| slice::items(endpoint, "addresses"))
                    .filter_map(Value::as_str)
                    .collect();
                format!("{} {}", meta::name(it), addresses.join(","))
            });
            (lines.collect(), condition)
        }
    }

    #[test]
    fn copies_the_services_endpoint_slices() {
        let mut fixture = Fixture::new();
        fixture.converge();
        let copy = fixture.world.get(
            &kubernetes::ENDPOINT_SLICES,
            CLUSTER_NAMESPACE,
            "test-my-service-x7k",
        );
        let copy = copy.unwrap();
        assert_eq!(
            copy["metadata"]["labels"],
            json!({
                labels::MULTI_CLUSTER_SERVICE_NAME: "my-service", labels::MULTI_CLUSTER_SERVICE_NAMESPACE: "test",
                labels::CREATED_BY: "clusternet-agent", SERVICE_NAME: "derived-test-sgvukfmp95",
                labels::SUBSCRIPTION_NAMESPACE: "shop",
            })
        );
        assert_eq!(
            copy["ports"],
            json!([{"name": "http", "protocol": "TCP", "port": 80}])
        );
        assert_eq!(
            copy["endpoints"][0],
            json!({"addresses": ["10.0.0.1"], "conditions": {"ready": true}})
        );
        assert!(meta::has_finalizer(
            fixture.current_export().unwrap(),
            finalizers::APP
        ));
    }

    #[test]
    fn follows_every_change() {
        type Change = fn(&mut Fixture);
        let before = "test-my-service-x7k 10.0.0.1,10.0.0.2";
        let steps: [(&str, Change, &[&str], &str); 12] = [
            ("nothing", |_| {}, &[before], "True Exported"),
            (
                "an endpoint is removed",
                |it| it.slice("my-service-x7k", &["10.0.0.2"]),
                &["test-my-service-x7k 10.0.0.2"],
                "True Exported",
            ),
            (
                "a slice is added",
                |it| it.slice("my-service-a", &["fd00::1"]),
                &["test-my-service-a fd00::1", before],
                "True Exported",
            ),
            (
                "the family changes",
                |it| it.slice("my-service-x7k", &["fd00::1"]),
                &["test-my-service-x7k fd00::1"],
                "True Exported",
            ),
            (
                "a slice is deleted",
                |it| {
                    it.world
                        .delete(&kubernetes::ENDPOINT_SLICES, "test", "my-service-x7k");
                },
                &[],
                "True Exported",
            ),
            (
                "a loopback address",
                |it| it.slice("my-service-x7k", &["10.0.0.1", "127.0.0.1"]),
                &["test-my-service-x7k 10.0.0.1"],
                "True AddressesLeftOut",
            ),
            (
                "another Service's slice",
                |it| it.put("test", "other", &["10.0.0.9"], &json!({SERVICE_NAME: "other"})),
                &[before],
                "True Exported",
            ),
            (
                "a slice of the same name elsewhere",
                |it| {
                    it.put(
                        "prod",
                        "my-service-q",
                        &["10.0.0.9"],
                        &json!({SERVICE_NAME: "my-service"}),
                    );
                },
                &[before],
                "True Exported",
            ),
            (
                "the Service is deleted",
                |it| it.world.delete(&kubernetes::SERVICES, "test", "my-service"),
                &[],
                "False ServiceNotFound",
            ),
            (
                "the Service becomes ExternalName",
                |it| it.put_service("ExternalName"),
                &[],
                "False InvalidServiceType",
            ),
            (
                "the export is deleted",
                |it| it.world.delete(&mcs::SERVICE_EXPORTS, "test", "my-service"),
                &[],
                "",
            ),
            (
                "the feature gate is disabled",
                |it| it.gate = FeatureGate::Off,
                &[],
                "False NotServed",
            ),
        ];
        for (case, change, copies, condition) in steps {
            let mut fixture = Fixture::new();
            fixture.converge();
            change(&mut fixture);
            let (current, actual) = fixture.converge().summary();
            assert_eq!(
                (current, actual.as_str()),
                (copies.iter().map(|it| (*it).to_owned()).collect(), condition),
                "{case}"
            );
            let has_finalizer = fixture
                .current_export()
                .is_some_and(|it| meta::has_finalizer(it, finalizers::APP));
            assert_eq!(
                has_finalizer,
                fixture.gate == FeatureGate::On && !actual.is_empty(),
                "{case}"
            );
        }
    }

    #[test]
    fn deletes_only_the_copies_of_a_deleted_export() {
        let mut fixture = Fixture::new();
        fixture.converge();
        fixture.export(json!({}));
        fixture.world.delete(&mcs::SERVICE_EXPORTS, "test", "my-service");
        let mut others = ServiceId::new("test", "other").labels(labels::CREATED_BY_AGENT);
        fixture.put(CLUSTER_NAMESPACE, "test-other", &["10.0.0.3"], &json!(others));
        others = id().labels(labels::CREATED_BY_CONTROLLERS);
        fixture.put(CLUSTER_NAMESPACE, "derived", &["10.0.0.4"], &json!(others));
        let (copies, _) = fixture.converge().summary();
        assert_eq!(copies, ["derived 10.0.0.4", "test-other 10.0.0.3"]);
    }

    #[test]
    fn reverts_edits_to_copies() {
        let mut fixture = Fixture::new();
        let before = fixture.converge().summary();
        let mut copy = Value::clone(
            fixture
                .world
                .get(
                    &kubernetes::ENDPOINT_SLICES,
                    CLUSTER_NAMESPACE,
                    "test-my-service-x7k",
                )
                .unwrap(),
        );
        copy["endpoints"] = json!(null);
        meta::set_label(&mut copy, SERVICE_NAME, "mine");
        meta::set_label(&mut copy, "theirs", "stays");
        fixture.world.put(&kubernetes::ENDPOINT_SLICES, copy);
        fixture.export(json!({"finalizers": [finalizers::APP]}));
        assert_eq!(fixture.converge().summary(), before);
        let copy = fixture
            .world
            .get(
                &kubernetes::ENDPOINT_SLICES,
                CLUSTER_NAMESPACE,
                "test-my-service-x7k",
            )
            .unwrap();
        assert_eq!(meta::label(copy, "theirs"), Some("stays"));
        assert_eq!(
            meta::label(copy, labels::SUBSCRIPTION_NAMESPACE),
            None,
            "the label was removed from the export"
        );
    }

    #[test]
    fn resolves_copy_name_collisions() {
        let mut fixture = Fixture::new();
        let theirs = ServiceId::new("test-my", "service").labels(labels::CREATED_BY_AGENT);
        fixture.put(
            CLUSTER_NAMESPACE,
            "test-my-service-x7k",
            &["10.0.0.9"],
            &json!(theirs),
        );
        let (copies, condition) = fixture.converge().summary();
        assert_eq!((copies.len(), condition.as_str()), (2, "True Exported"));
        assert_eq!(copies[0], "test-my-service-x7k 10.0.0.9");
        assert!(
            copies[1].starts_with("test-my-service-x7k-") && copies[1].ends_with(" 10.0.0.1,10.0.0.2"),
            "{copies:?}"
        );
    }

    #[test]
    fn reports_conflicts_from_the_hub() {
        let mut fixture = Fixture::new();
        fixture.converge();
        let conflicts = |fixture: &Fixture| {
            let conditions = &fixture.current_export().unwrap()["status"]["conditions"];
            let all = conditions.as_array().unwrap().iter();
            let it = all.filter(|it| it["type"] == "Conflict");
            it.map(|it| (it["status"].clone(), it["reason"].clone(), it["message"].clone()))
                .collect::<Vec<_>>()
        };
        assert!(conflicts(&fixture).is_empty(), "no conflict is reported yet");
        let annotate = |fixture: &mut Fixture, annotations: &Value| {
            let slices = &kubernetes::ENDPOINT_SLICES;
            let mut copy = Value::clone(
                fixture
                    .world
                    .get(slices, CLUSTER_NAMESPACE, "test-my-service-x7k")
                    .unwrap(),
            );
            copy["metadata"]["annotations"] = annotations.clone();
            fixture.world.put(slices, copy);
            fixture.converge();
        };
        annotate(&mut fixture, &json!({CONFLICT: "they differ"}));
        assert_eq!(
            conflicts(&fixture),
            [(json!("True"), json!("PortsDiffer"), json!("they differ"))]
        );
        annotate(&mut fixture, &json!({}));
        assert_eq!(conflicts(&fixture)[0].0, "False");
    }

    #[test]
    fn another_systems_export_is_not_touched_without_the_gate() {
        let mut fixture = Fixture::new();
        fixture.gate = FeatureGate::Off;
        assert_eq!(fixture.plan(), Plan::default());
    }
}

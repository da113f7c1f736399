//! Reconciles ServiceImports on the hub. Each gets a derived Service and the EndpointSlices of all exporting clusters.
//!
//! A slice is attributed to the cluster whose namespace it is in, which a member cannot choose. Its labels are trusted
//! only to identify its Service.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::clusters::ManagedCluster;
use fleet_api::mcs::{ServiceImport, ServiceImportType};
use fleet_api::{annotations, kubernetes, labels, mcs, reasons};
use machinery::meta;
use serde_json::{Value, json};

use super::backends::Backends;
use super::outage::Outage;
use super::slice::{self, DesiredSlice, sync, with_metadata};
use super::{SERVICE_NAME, ServiceId, copy_name};
use crate::action::{Action, Next, Plan, Target};
use crate::labels::{LABEL_VALUE_LIMIT, set_if_fits};

/// The cluster that owns a cluster namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceCluster {
    /// The cluster's name.
    pub cluster: String,
    pub id: String,
    pub outage: Option<Outage>,
}

/// Returns the ManagedCluster that a namespace was created for, unless either is terminating.
pub fn source_cluster(namespace: Option<&Value>, members: &[Arc<Value>]) -> Option<SourceCluster> {
    let namespace = namespace.filter(|it| {
        meta::label(it, labels::CREATED_BY) == Some(labels::CREATED_BY_AGENT) && !meta::is_deleting(it)
    })?;
    let id = meta::label(namespace, labels::CLUSTER_ID).filter(|id| !id.is_empty())?;
    let matches_namespace = |it: &&Arc<Value>| {
        meta::namespace(it) == meta::name(namespace)
            && ManagedCluster::view(it).spec().cluster_id() == id
            && !meta::is_deleting(it)
    };
    let cluster = members
        .iter()
        .filter(matches_namespace)
        .min_by_key(|it| creation_order(it))?;
    Some(SourceCluster {
        cluster: meta::name(cluster).to_owned(),
        id: id.to_owned(),
        outage: Outage::of_cluster(cluster),
    })
}

/// The inputs of [`plan`].
pub struct View<'a> {
    /// The exported Service.
    pub id: &'a ServiceId,
    /// The namespace that it is imported into.
    pub namespace: &'a str,
    /// The ServiceImports in that namespace.
    pub imports: &'a [Arc<Value>],
    /// EndpointSlices in any namespace, including all copies of the Service's.
    pub slices: &'a [Arc<Value>],
    /// Looks up the cluster that owns a namespace.
    pub source_cluster: &'a dyn Fn(&str) -> Option<SourceCluster>,
    /// Finds where the Service's pods are scheduled. It is called only if an exporting cluster is not ready.
    pub backends: &'a dyn Fn() -> Backends,
    /// The Service with the derived name in the namespace, regardless of its owner.
    pub service: Option<&'a Value>,
}

/// Reconciles the imports of a Service into a namespace.
pub fn plan(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    let import = active_import(view, &mut plan);
    let is_owned = |it: &&Value| view.id.owns(it, labels::CREATED_BY_CONTROLLERS);
    let foreign = view.service.filter(|it| !is_owned(it));
    let services = &kubernetes::SERVICES;
    let (Some(import), None) = (import, foreign) else {
        plan.actions.extend(sync_slices(view, &BTreeMap::new()));
        let service = view.service.filter(is_owned).filter(|it| !meta::is_deleting(it));
        plan.actions
            .extend(service.map(|service| Action::delete(services, service)));
        if let (Some(import), Some(_)) = (import, foreign) {
            let name = view.id.derived_name();
            let message = format!(
                "the Service \"{name}\" in this namespace does not belong to the import: delete it, so that \
                 the derived Service can be created"
            );
            plan.actions.extend(status_patch(import, &BTreeMap::new()));
            plan.push(Action::warning(
                import,
                reasons::DERIVED_NAME_TAKEN,
                message.clone(),
            ));
            plan.next = Next::Blocked(message);
        }
        return plan;
    };
    match view.service {
        None => plan.push(create(view, import)),
        Some(service) => plan.actions.extend(
            service_patch(view, import, service).map(|patch| Action::patch(services, service, patch)),
        ),
    }
    let mut gathered = gather(view, import);
    plan.actions.extend(sync_slices(view, &gathered.desired));
    let has_changes = plan.has_writes();
    plan.actions.extend(status_patch(import, &gathered.clusters));
    if has_changes {
        gathered.emit_warnings(import, &mut plan);
    }
    plan
}

/// Returns the oldest supported import, and emits a warning for each of the others.
fn active_import<'a>(view: &View<'a>, plan: &mut Plan) -> Option<&'a Value> {
    let mut own: Vec<&Value> = view
        .imports
        .iter()
        .map(|it| &**it)
        .filter(|it| {
            meta::namespace(it) == view.namespace && ServiceId::from_labels(it).as_ref() == Some(view.id)
        })
        .filter(|it| !meta::is_deleting(it))
        .collect();
    own.sort_by_key(|it| creation_order(it));
    let mut active_import: Option<&Value> = None;
    for import in own {
        if ServiceImport::view(import).spec().r#type() != ServiceImportType::ClusterSetIP {
            plan.push(Action::warning(
                import,
                reasons::UNSUPPORTED_IMPORT_TYPE,
                format!(
                    "spec.type {} is not supported: only ClusterSetIP is",
                    import["spec"]["type"]
                ),
            ));
        } else if let Some(first) = active_import {
            plan.push(Action::warning(
                import,
                reasons::IMPORTED_TWICE,
                format!(
                    "ignored: the older ServiceImport \"{}\" imports the same Service into this namespace",
                    meta::name(first)
                ),
            ));
        } else {
            active_import = Some(import);
        }
    }
    active_import
}

/// Returns a key that sorts objects by creation.
fn creation_order(object: &Value) -> (&str, &str) {
    (meta::creation_timestamp(object), meta::name(object))
}

/// Port names with their protocols.
type PortSet = BTreeSet<(String, String)>;

/// The slices and ports of the exporting clusters.
#[derive(Default)]
struct Gathered {
    clusters: BTreeMap<String, Option<Outage>>,
    desired: BTreeMap<String, DesiredSlice>,
    /// The ports by cluster. They are empty for a cluster without endpoints, which reports no ports.
    port_sets: BTreeMap<String, PortSet>,
    omitted: BTreeMap<String, BTreeSet<String>>,
}

fn gather(view: &View<'_>, import: &Value) -> Gathered {
    let mut gathered = Gathered::default();
    let backends = LazyCell::new(view.backends);
    let listed = ServiceImport::view(import).status().clusters().iter();
    let moved = BTreeSet::from_iter(
        listed
            .filter(|it| it.reason() == Some(Outage::ReplicasMoved.reason()))
            .map(|it| it.cluster()),
    );
    let id = view.id;
    let foreign: BTreeSet<&str> = view
        .slices
        .iter()
        .filter(|it| meta::namespace(it) == view.namespace && !id.owns(it, labels::CREATED_BY_CONTROLLERS))
        .map(|it| meta::name(it))
        .collect();
    let mut sources: Vec<&Arc<Value>> = view
        .slices
        .iter()
        .filter(|it| is_source(id, it) && !meta::is_deleting(it))
        .collect();
    sources.sort_by_key(|it| (meta::namespace(it), meta::name(it)));
    for slice in sources {
        let Some(source) = (view.source_cluster)(meta::namespace(slice))
            .filter(|source| imports_from(import, &source.cluster))
        else {
            continue;
        };
        let omitted = gathered.omitted.entry(source.cluster.clone()).or_default();
        let Some(mut content) = slice::read(slice, omitted) else {
            continue;
        };
        // A ready cluster reports its own scale-down, which a minimum availability may delay.
        let outage = match source.outage {
            Some(outage)
                if outage.keeps_traffic() && backends.have_left(slice, moved.contains(&*source.cluster)) =>
            {
                Some(Outage::ReplicasMoved)
            }
            outage => outage,
        };
        if outage.is_some_and(|it| !it.keeps_traffic()) {
            content.mark_not_ready();
        }
        gathered.clusters.insert(source.cluster.clone(), outage);
        let port_set = gathered.port_sets.entry(source.cluster.clone()).or_default();
        port_set.extend(content.ports.iter().map(port_id));
        let mut own_labels = id.labels(labels::CREATED_BY_CONTROLLERS);
        own_labels.insert(SERVICE_NAME.to_owned(), json!(id.derived_name()));
        set_if_fits(&mut own_labels, labels::CLUSTER_ID, &source.id, LABEL_VALUE_LIMIT);
        set_if_fits(
            &mut own_labels,
            labels::CLUSTER_NAME,
            &source.cluster,
            LABEL_VALUE_LIMIT,
        );
        let taken = |name: &str| foreign.contains(name) || gathered.desired.contains_key(name);
        let name = copy_name(meta::namespace(slice), meta::name(slice), &taken);
        let copy = DesiredSlice {
            labels: own_labels,
            owner: Some(owner(import)),
            content,
        };
        gathered.desired.insert(name, copy);
    }
    gathered
}

/// Returns whether an import accepts a cluster's exports.
fn imports_from(import: &Value, cluster: &str) -> bool {
    let listed = meta::annotation(import, annotations::EXPORTING_CLUSTERS);
    listed.is_none_or(|names| names.split(',').any(|name| name.trim() == cluster))
}

/// Returns whether a slice is an agent's copy for a Service.
fn is_source(id: &ServiceId, slice: &Value) -> bool {
    id.owns(slice, labels::CREATED_BY_AGENT) && meta::label(slice, SERVICE_NAME) == Some(&id.derived_name())
}

impl Gathered {
    /// Warns about omitted addresses, and about imported ports that a cluster lacks.
    fn emit_warnings(&mut self, import: &Value, plan: &mut Plan) {
        for (cluster, omitted) in &self.omitted {
            if let Some(addresses) = slice::omitted_message(omitted) {
                let note = format!("cluster \"{cluster}\" is imported without {addresses}");
                plan.push(Action::warning(import, reasons::ADDRESSES_LEFT_OUT, note));
            }
        }
        let imported: PortSet = ports(import).iter().map(port_id).collect();
        for (cluster, port_set) in self.port_sets.iter().filter(|(_, port_set)| !port_set.is_empty()) {
            let missing: Vec<String> = imported.difference(port_set).map(port_name).collect();
            if !missing.is_empty() {
                let note = format!(
                    "cluster \"{cluster}\" gets no traffic for {}: its Service has {}",
                    missing.join(", "),
                    port_set.iter().map(port_name).collect::<Vec<_>>().join(", ")
                );
                plan.push(Action::warning(import, reasons::PORTS_NOT_OFFERED, note));
            }
        }
    }
}

/// Identifies a port by name and protocol, because target port numbers may differ between clusters.
fn port_id(port: &Value) -> (String, String) {
    let text = |field: &str| port[field].as_str().unwrap_or_default().to_owned();
    (text("name"), text("protocol"))
}

fn port_name((name, protocol): &(String, String)) -> String {
    if name.is_empty() {
        format!("the unnamed port ({protocol})")
    } else {
        format!("\"{name}\" ({protocol})")
    }
}

/// Returns the ports of an import or a Service.
fn ports(object: &Value) -> Vec<Value> {
    slice::items(&object["spec"], "ports").map(slice::port).collect()
}

/// Creates, updates and deletes the Service's slices in the namespace.
fn sync_slices(view: &View<'_>, desired: &BTreeMap<String, DesiredSlice>) -> Vec<Action> {
    let own = view.slices.iter().filter(|it| {
        meta::namespace(it) == view.namespace && view.id.owns(it, labels::CREATED_BY_CONTROLLERS)
    });
    sync(view.namespace, desired, &own.collect::<Vec<_>>())
}

/// Returns the owner references that let derived objects be garbage-collected while the controllers are down.
fn owner(import: &Value) -> Value {
    let imports = mcs::SERVICE_IMPORTS;
    json!([{
        "apiVersion": imports.api_version(), "kind": imports.kind,
        "name": meta::name(import), "uid": meta::uid(import),
    }])
}

fn create(view: &View<'_>, import: &Value) -> Action {
    let (affinity, affinity_config) = affinity(import);
    let mut object = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "name": view.id.derived_name(), "namespace": view.namespace,
            "labels": view.id.labels(labels::CREATED_BY_CONTROLLERS), "ownerReferences": owner(import),
        },
        "spec": {"type": "ClusterIP", "ports": ports(import), "sessionAffinity": affinity},
    });
    if !affinity_config.is_null() {
        object["spec"]["sessionAffinityConfig"] = affinity_config.clone();
    }
    Action::Create {
        resource: kubernetes::SERVICES,
        object,
    }
}

/// Returns an import's session affinity and its configuration, which may be null.
fn affinity(import: &Value) -> (&str, &Value) {
    let spec = ServiceImport::view(import).spec();
    match spec.session_affinity() {
        Some("ClientIP") => ("ClientIP", spec.session_affinity_config()),
        Some(_) | None => ("None", &Value::Null),
    }
}

/// Returns the patch that makes the derived Service match the import.
fn service_patch(view: &View<'_>, import: &Value, service: &Value) -> Option<Value> {
    let current = &service["spec"];
    let mut patch = json!({});
    let desired = ports(import);
    if ports(service) != desired {
        patch["spec"]["ports"] = json!(desired);
    }
    let (affinity, affinity_config) = affinity(import);
    if current["sessionAffinity"].as_str().unwrap_or("None") != affinity {
        patch["spec"]["sessionAffinity"] = json!(affinity);
        patch["spec"]["sessionAffinityConfig"] = affinity_config.clone();
    } else if !affinity_config.is_null() && current["sessionAffinityConfig"] != *affinity_config {
        patch["spec"]["sessionAffinityConfig"] = affinity_config.clone();
    }
    if current["type"].as_str().unwrap_or("ClusterIP") != "ClusterIP" {
        patch["spec"]["type"] = json!("ClusterIP");
    }
    if current["selector"].as_object().is_some_and(|it| !it.is_empty()) {
        patch["spec"]["selector"] = Value::Null;
    }
    let own_labels = view.id.labels(labels::CREATED_BY_CONTROLLERS);
    with_metadata(service, &own_labels, Some(&owner(import)), patch)
}

/// Returns the patch that lists the exporting clusters in the import's status, if they differ.
fn status_patch(import: &Value, clusters: &BTreeMap<String, Option<Outage>>) -> Option<Action> {
    let current = ServiceImport::view(import)
        .status()
        .clusters()
        .iter()
        .map(|it| (it.cluster(), it.reason()));
    if current.eq(clusters
        .iter()
        .map(|(name, outage)| (name.as_str(), outage.map(Outage::reason))))
    {
        return None;
    }
    let clusters = Vec::from_iter(clusters.iter().map(|(name, outage)| mcs::SourceCluster {
        cluster: name.clone(),
        reason: outage.map(|it| it.reason().to_owned()),
        message: outage.map(|it| it.message().to_owned()),
    }));
    let mut patch = json!({"status": {"clusters": clusters}});
    if !meta::resource_version(import).is_empty() {
        patch["metadata"]["resourceVersion"] = json!(meta::resource_version(import));
    }
    Some(Action::Patch {
        resource: mcs::SERVICE_IMPORTS,
        target: Target::from_object(import),
        subresource: Some("status"),
        patch,
    })
}

/// Annotates a Service's copies if its clusters export different ports, which the agents then report on their exports.
/// The cluster with the oldest export is the reference.
pub fn plan_conflicts(
    id: &ServiceId,
    slices: &[Arc<Value>],
    source: &dyn Fn(&str) -> Option<SourceCluster>,
) -> Plan {
    let mut port_sets: BTreeMap<String, (&str, PortSet)> = BTreeMap::new();
    let mut own = Vec::new();
    for slice in slices
        .iter()
        .filter(|it| is_source(id, it) && !meta::is_deleting(it))
    {
        let Some(source) = source(meta::namespace(slice)) else {
            continue;
        };
        own.push(slice);
        let port_set: PortSet = slice::items(slice, "ports")
            .map(slice::port)
            .map(|port| port_id(&port))
            .collect();
        if !port_set.is_empty() {
            let since = meta::creation_timestamp(slice);
            let (first, merged) = port_sets
                .entry(source.cluster)
                .or_insert_with(|| (since, PortSet::new()));
            *first = since.min(*first);
            merged.extend(port_set);
        }
    }
    let conflict = conflict(&port_sets);
    let mut plan = Plan::default();
    for slice in own {
        if meta::annotation(slice, super::CONFLICT) != conflict.as_deref() {
            let patch = json!({"metadata": {"annotations": {super::CONFLICT: conflict}}});
            plan.push(Action::patch(&kubernetes::ENDPOINT_SLICES, slice, patch));
        }
    }
    plan
}

/// Describes how the clusters differ, naming them as the Multi-Cluster Services API requires.
fn conflict(port_sets: &BTreeMap<String, (&str, PortSet)>) -> Option<String> {
    let (first, (_, reference)) = port_sets
        .iter()
        .min_by_key(|(cluster, (since, _))| (*since, *cluster))?;
    let (other, (_, port_set)) = port_sets
        .iter()
        .find(|(_, (_, port_set))| port_set != reference)?;
    let list = |port_set: &PortSet| port_set.iter().map(port_name).collect::<Vec<_>>().join(", ");
    Some(format!(
        "cluster \"{first}\", which has the oldest export, has {}, but cluster \"{other}\" has {}",
        list(reference),
        list(port_set)
    ))
}

#[cfg(test)]
#[path = "import_tests.rs"]
mod tests;

//! The registry strategy of each built-in kind: defaulting, server-owned fields and validation.
//!
//! A [`Strategy`] is a record of small functions over JSON values; kinds without their own rules use
//! [`Strategy::PLAIN`]. Schemas (unknown fields, types) are checked elsewhere.

mod admission;
mod api_service;
mod autoscaler;
pub mod certificates;
mod claim;
mod configuration;
pub mod crd;
mod custom;
mod defaulted_patch;
mod defaults;
mod devices;
#[cfg(test)]
mod docs_page;
mod endpoints;
mod events;
mod field;
mod flow_control;
mod ip;
mod lease;
mod namespace;
mod networking;
mod nodes;
mod paths;
mod pod;
mod pod_classes;
mod policy;
mod problems;
mod quota;
mod rbac;
mod reviews;
mod schedule;
pub mod service;
mod storage;
#[cfg(test)]
mod tests;
mod volume;
mod workload;

use serde_json::Value;

pub use field::{Field, Rule, formats, lookup};
pub use pod::subresources as pod_parts;
pub use problems::Problems;

pub use custom::CUSTOM;
pub use defaulted_patch::{json_patch_with_defaults, restore_dropped};
pub use defaults::{at_mut, default_field, default_object, field_mut, items_mut, list_mut, set_field};

/// Which changes count as a new generation.
#[derive(Debug, Clone, Copy)]
pub enum Generation {
    /// The kind has none.
    None,
    /// Changes of `spec`.
    Spec,
    /// The same, but a new object has none yet.
    SpecFromZero,
    /// Changes of anything but `metadata` and `status`.
    Content,
    /// Those of which a function of the new and the old object says so.
    When(fn(&Value, &Value) -> bool),
}

impl Generation {
    /// Whether a new object is of generation 1.
    pub fn starts_at_one(self) -> bool {
        !matches!(self, Self::None | Self::SpecFromZero)
    }
}

/// What becomes of an object's dependents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dependents {
    /// They go after it, unless the request says otherwise.
    Deleted,
    /// They stay, unless the request says otherwise.
    Orphaned,
    /// It has none, whatever the request says.
    None,
}

/// What of `metadata` a write to a subresource cannot change.
#[derive(Debug, Clone, Copy)]
pub enum Preserved {
    /// These fields.
    Fields(&'static [&'static str]),
    /// Everything but `managedFields`.
    All,
}

impl Preserved {
    /// What most kinds keep that keep anything.
    pub const DEFAULT: Self = Self::Fields(&[
        "annotations",
        "deletionTimestamp",
        "finalizers",
        "labels",
        "ownerReferences",
    ]);
}

/// Fields that are without effect in some objects of a kind: they are kept, but only `status` shows them.
#[derive(Debug, Clone, Copy)]
pub struct HiddenFields {
    /// A word in the JSON of all such objects: the others need not be parsed.
    pub marker: &'static str,
    /// Takes the fields out of such an object, and leaves any other alone.
    pub hide: fn(&mut Value),
}

#[derive(Debug)]
pub struct Strategy {
    pub name: formats::Format,
    /// Fills in what is left out, on every write.
    pub default: Option<fn(&mut Value)>,
    /// Lists that get no default if they are sent empty: a JSON pointer to the parent, and the name.
    pub empty_lists: &'static [(&'static str, &'static str)],
    /// Prepares a new object, which has its name, UID and time of creation: removes what a client may not set, adds
    /// what is decided now.
    pub create: Option<fn(&mut Value)>,
    /// Whether, given a new object before it is prepared, Kubernetes would store it without a default that it is read
    /// with: then its first update is a new revision, whatever it changes.
    pub defaults_late: Option<fn(&Value) -> bool>,
    /// What is stored and not shown.
    pub hidden: Option<HiddenFields>,
    /// Prepares a new version of an object, given the old: takes over what a client may not change.
    pub update: Option<fn(&mut Value, &Value)>,
    /// The same for a write to `status`, given the time as well.
    pub update_status: Option<fn(&mut Value, &Value, jiff::Timestamp)>,
    /// Refuses what is wrong in an object, new or updated.
    pub validate: Option<Rule>,
    /// Refuses, besides, what an update may not change.
    pub validate_update: Option<Rule>,
    /// Refuses what is wrong with a write to `status`.
    pub validate_status: Option<Rule>,
    /// Warns of what is unwise in a valid object, new or updated.
    pub warn: Option<Rule>,
    /// The same for a write to `status`.
    pub warn_status: Option<Rule>,
    /// Whether a new object keeps the status that it is sent with.
    pub create_keeps_status: bool,
    /// What a write to the object itself neither changes nor comes to manage, if there is a `status` subresource.
    pub resets: &'static [&'static str],
    /// What of `metadata` a write to `status` leaves as it was.
    pub status_preserves: Preserved,
    /// The fields that a write to `status` does not come to manage.
    pub status_resets: &'static [&'static str],
    /// The seconds that an object has to end in, given those that a delete asks for.
    pub grace_period: Option<fn(&Value, Option<i64>) -> i64>,
    /// Why the object of a name cannot be deleted, if it cannot.
    pub undeletable: Option<fn(&str) -> Option<&'static str>>,
    /// What a delete does to dependents.
    pub dependents: Dependents,
    /// Which changes count as a new generation.
    pub generation: Generation,
    /// Turns a stored object into another version (by `apiVersion`), beyond that field itself.
    pub convert: Option<fn(&mut Value, &str)>,
    /// Whether an update may leave the resource version out.
    pub unconditional_update: bool,
    /// Whether an update may create.
    pub create_on_update: bool,
    /// Whether a write to `status` creates where the same write to the object would.
    pub create_by_status: bool,
    /// Whether a delete answers with the object instead of a status.
    pub returns_deleted: bool,
}

impl Strategy {
    /// No rules.
    pub const PLAIN: Self = Self {
        name: formats::dns_subdomain,
        default: None,
        empty_lists: &[],
        create: None,
        defaults_late: None,
        hidden: None,
        update: None,
        update_status: None,
        validate: None,
        validate_update: None,
        validate_status: None,
        warn: None,
        warn_status: None,
        create_keeps_status: false,
        resets: &["status"],
        status_preserves: Preserved::Fields(&[]),
        status_resets: &["spec"],
        grace_period: None,
        undeletable: None,
        dependents: Dependents::Deleted,
        generation: Generation::None,
        convert: None,
        unconditional_update: true,
        create_on_update: false,
        create_by_status: false,
        returns_deleted: false,
    };
}

static PLAIN: Strategy = Strategy::PLAIN;

pub fn for_resource(group: &str, plural: &str) -> &'static Strategy {
    match (group, plural) {
        ("", "pods") => &pod::POD,
        ("", "services") => &service::SERVICE,
        ("", "namespaces") => &namespace::NAMESPACE,
        ("", "nodes") => &nodes::NODE,
        ("", "limitranges") => &quota::LIMIT_RANGE,
        ("", "resourcequotas") => &quota::RESOURCE_QUOTA,
        ("", "secrets") => &configuration::SECRET,
        ("", "serviceaccounts") => &configuration::SERVICE_ACCOUNT,
        ("", "configmaps") => &configuration::CONFIG_MAP,
        ("", "events") => &events::EVENT,
        ("", "persistentvolumes") => &volume::PERSISTENT_VOLUME,
        ("", "persistentvolumeclaims") => &claim::PERSISTENT_VOLUME_CLAIM,
        ("", "podtemplates") => &pod::POD_TEMPLATE,
        ("", "replicationcontrollers") => &workload::replica_set::REPLICATION_CONTROLLER,
        ("apps", "controllerrevisions") => &workload::CONTROLLER_REVISION,
        ("apps", "deployments") => &workload::deployment::DEPLOYMENT,
        ("apps", "replicasets") => &workload::replica_set::REPLICA_SET,
        ("apps", "statefulsets") => &workload::stateful_set::STATEFUL_SET,
        ("apps", "daemonsets") => &workload::daemon_set::DAEMON_SET,
        ("batch", "jobs") => &workload::job::JOB,
        ("batch", "cronjobs") => &workload::cron_job::CRON_JOB,
        ("coordination.k8s.io", "leases") => &lease::LEASE,
        ("rbac.authorization.k8s.io", "roles" | "clusterroles") => &rbac::ROLE,
        ("rbac.authorization.k8s.io", "rolebindings" | "clusterrolebindings") => &rbac::BINDING,
        ("authentication.k8s.io", "tokenrequests") => &reviews::TOKEN_REQUEST,
        (
            "authorization.k8s.io",
            "subjectaccessreviews" | "localsubjectaccessreviews" | "selfsubjectaccessreviews",
        ) => &reviews::ACCESS,
        ("apiextensions.k8s.io", "customresourcedefinitions") => &crd::CRD,
        ("autoscaling", "horizontalpodautoscalers") => &autoscaler::AUTOSCALER,
        ("certificates.k8s.io", "certificatesigningrequests") => &certificates::SIGNING_REQUEST,
        ("networking.k8s.io", "ingresses") => &networking::INGRESS,
        ("networking.k8s.io", "networkpolicies") => &networking::NETWORK_POLICY,
        ("networking.k8s.io", "ingressclasses") => &networking::INGRESS_CLASS,
        ("networking.k8s.io", "ipaddresses") => &networking::IP_ADDRESS,
        ("networking.k8s.io", "servicecidrs") => &networking::SERVICE_CIDR,
        ("", "endpoints") => &endpoints::ENDPOINTS,
        ("admissionregistration.k8s.io", _) => admission::for_resource(plural),
        ("discovery.k8s.io", "endpointslices") => &endpoints::ENDPOINT_SLICE,
        ("apiregistration.k8s.io", "apiservices") => &api_service::API_SERVICE,
        ("flowcontrol.apiserver.k8s.io", "flowschemas") => &flow_control::FLOW_SCHEMA,
        ("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations") => &flow_control::PRIORITY_LEVEL,
        ("node.k8s.io", "runtimeclasses") => &pod_classes::RUNTIME_CLASS,
        ("policy", "poddisruptionbudgets") => &policy::DISRUPTION_BUDGET,
        ("resource.k8s.io", "deviceclasses") => &devices::CLASS,
        ("resource.k8s.io", "resourceclaims") => &devices::claim::CLAIM,
        ("resource.k8s.io", "resourceclaimtemplates") => &devices::claim::TEMPLATE,
        ("resource.k8s.io", "resourceslices") => &devices::slice::SLICE,
        ("scheduling.k8s.io", "priorityclasses") => &pod_classes::PRIORITY_CLASS,
        ("storage.k8s.io", "csidrivers") => &storage::CSI_DRIVER,
        ("storage.k8s.io", "csinodes") => &storage::CSI_NODE,
        ("storage.k8s.io", "csistoragecapacities") => &storage::CAPACITY,
        ("storage.k8s.io", "storageclasses") => &storage::STORAGE_CLASS,
        ("storage.k8s.io", "volumeattachments") => &storage::ATTACHMENT,
        ("storage.k8s.io", "volumeattributesclasses") => &storage::ATTRIBUTES_CLASS,
        _ => &PLAIN,
    }
}

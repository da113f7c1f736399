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
pub mod image_pull;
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
pub use pod::subresources as pod_subresources;
pub use problems::Problems;

pub use custom::CUSTOM;
pub use defaulted_patch::{json_patch_with_defaults, restore_dropped};
pub use defaults::{at_mut, default_field, default_object, field_mut, items_mut, list_mut, set_field};

/// The changes that increment `metadata.generation`.
#[derive(Debug, Clone, Copy)]
pub enum Generation {
    /// The kind has no generation.
    None,
    /// Changes of `spec`.
    Spec,
    /// Like `Spec`, but a new object starts at generation 0.
    SpecFromZero,
    /// Changes of anything but `metadata` and `status`.
    Content,
    /// Changes for which this predicate on the new and old object is true.
    When(fn(&Value, &Value) -> bool),
}

impl Generation {
    /// Whether a new object starts at generation 1.
    pub fn starts_at_one(self) -> bool {
        !matches!(self, Self::None | Self::SpecFromZero)
    }
}

/// The default garbage collection policy for an object's dependents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dependents {
    /// Dependents are deleted after their owner, unless the request overrides it.
    Deleted,
    /// Dependents are orphaned, unless the request overrides it.
    Orphaned,
    /// The kind has no dependents, so the request's propagation policy is ignored.
    None,
}

/// The `metadata` fields that a write to a subresource cannot change.
#[derive(Debug, Clone, Copy)]
pub enum Preserved {
    /// These fields.
    Fields(&'static [&'static str]),
    /// Everything but `managedFields`.
    All,
}

impl Preserved {
    /// The usual set of preserved fields.
    pub const DEFAULT: Self = Self::Fields(&[
        "annotations",
        "deletionTimestamp",
        "finalizers",
        "labels",
        "ownerReferences",
    ]);
}

/// Fields that have no effect in some objects of a kind. They are stored, but only `/status` returns them.
#[derive(Debug, Clone, Copy)]
pub struct HiddenFields {
    /// A substring in the JSON of every affected object, so that other objects need not be parsed.
    pub marker: &'static str,
    /// Removes the fields from an affected object, and leaves other objects unchanged.
    pub hide: fn(&mut Value),
}

/// The kind-specific rules for writing and deleting objects.
#[derive(Debug)]
pub struct Strategy {
    /// Validates `metadata.name`.
    pub name: formats::Format,
    /// Applies defaults on every write.
    pub default: Option<fn(&mut Value)>,
    /// List fields that are defaulted only if they are absent, not if the client sends `[]`. Each entry is a JSON
    /// pointer to the parent object and the name of the list.
    pub empty_lists: &'static [(&'static str, &'static str)],
    /// Prepares a new object, which already has its name, UID and creation time: clears the fields that clients may not
    /// set, and sets server-owned ones.
    pub create: Option<fn(&mut Value)>,
    /// Returns whether Kubernetes would store a new object without one of its defaults, and add that default only when
    /// the object is read. The first update of such an object gets a new resource version even if it changes nothing.
    /// The function receives the object before `create` has prepared it.
    pub adds_default_on_read: Option<fn(&Value) -> bool>,
    /// Fields that are stored but hidden from responses.
    pub hidden: Option<HiddenFields>,
    /// Prepares an update: copies the fields that clients may not change from the old object.
    pub update: Option<fn(&mut Value, &Value)>,
    /// Like `update`, for a write to `status`. It also receives the current time.
    pub update_status: Option<fn(&mut Value, &Value, jiff::Timestamp)>,
    /// Validates an object on create and update.
    pub validate: Option<Rule>,
    /// Additional validation on update, such as immutable fields.
    pub validate_update: Option<Rule>,
    /// Validates a write to `status`.
    pub validate_status: Option<Rule>,
    /// Adds warnings for a valid object on create and update.
    pub warn: Option<Rule>,
    /// Adds warnings for a write to `status`.
    pub warn_status: Option<Rule>,
    /// Whether a new object keeps the status that it is sent with.
    pub create_keeps_status: bool,
    /// The fields that a write to the main resource ignores: their values do not change, and the field manager does
    /// not take ownership of them. This applies only if the resource has a `status` subresource.
    pub resets: &'static [&'static str],
    /// The `metadata` fields that a write to `status` leaves unchanged.
    pub status_preserves: Preserved,
    /// The fields that a write to `status` does not take ownership of.
    pub status_resets: &'static [&'static str],
    /// Returns an object's deletion grace period in seconds, given the requested one.
    pub grace_period: Option<fn(&Value, Option<i64>) -> i64>,
    /// Returns the reason if the object with this name cannot be deleted.
    pub undeletable: Option<fn(&str) -> Option<&'static str>>,
    /// The default garbage collection policy.
    pub dependents: Dependents,
    /// The changes that increment `metadata.generation`.
    pub generation: Generation,
    /// Converts a stored object's fields to the given `apiVersion`. The caller sets `apiVersion` itself.
    pub convert: Option<fn(&mut Value, &str)>,
    /// Whether an update may leave the resource version out.
    pub unconditional_update: bool,
    /// Whether an update may create a missing object.
    pub create_on_update: bool,
    /// Whether a write to `status` may create a missing object too. This applies only if a write to the main resource
    /// may create one.
    pub create_on_status_update: bool,
    /// Whether a delete returns the object instead of a `Status`.
    pub returns_deleted: bool,
}

impl Strategy {
    /// The strategy without kind-specific rules.
    pub const PLAIN: Self = Self {
        name: formats::dns_subdomain,
        default: None,
        empty_lists: &[],
        create: None,
        adds_default_on_read: None,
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
        create_on_status_update: false,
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
        ) => &reviews::ACCESS_REVIEW,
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
        ("resource.k8s.io", "deviceclasses") => &devices::DEVICE_CLASS,
        ("resource.k8s.io", "resourceclaims") => &devices::claim::CLAIM,
        ("resource.k8s.io", "resourceclaimtemplates") => &devices::claim::TEMPLATE,
        ("resource.k8s.io", "resourceslices") => &devices::slice::SLICE,
        ("scheduling.k8s.io", "priorityclasses") => &pod_classes::PRIORITY_CLASS,
        ("storage.k8s.io", "csidrivers") => &storage::CSI_DRIVER,
        ("storage.k8s.io", "csinodes") => &storage::CSI_NODE,
        ("storage.k8s.io", "csistoragecapacities") => &storage::CSI_STORAGE_CAPACITY,
        ("storage.k8s.io", "storageclasses") => &storage::STORAGE_CLASS,
        ("storage.k8s.io", "volumeattachments") => &storage::VOLUME_ATTACHMENT,
        ("storage.k8s.io", "volumeattributesclasses") => &storage::VOLUME_ATTRIBUTES_CLASS,
        _ => &PLAIN,
    }
}

//! `policy.clusterpedia.io/v1alpha1`: importing clusters from the objects of the platform that owns them.

use crd_derive::View;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

crd::kind! {
    /// Imports a cluster for each object of a source resource.
    ClusterImportPolicy {
        /// The source and the templates.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        spec: Option<PolicySpec>,
        /// Whether the policy is valid and applied.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<PolicyStatus>,
    }
}

/// The source and the templates of a policy. Templates are Go templates with the sprig functions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct PolicySpec {
    /// The resource whose objects represent clusters.
    pub source: PolicySource,
    /// Further objects that templates can read, resolved in order.
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["key"]))]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<PolicyReference>,
    /// Renders the name of the lifecycle and of the PediaCluster from `.source`.
    pub name_template: String,
    /// The rules copied into each lifecycle.
    #[serde(flatten)]
    pub rules: ClusterRules,
}

/// The resource whose objects represent clusters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct PolicySource {
    /// The API group, empty for the core group.
    pub group: String,
    /// The resource name.
    pub resource: String,
    /// Acceptable versions. By default, the server's preferred one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<String>,
    /// Only objects for which this template renders `true` are imported. By default, all.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub selector_template: String,
}

/// An object that templates read as `.references.KEY`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct PolicyReference {
    /// The referenced object.
    #[serde(flatten)]
    pub target: ReferenceTarget,
    /// Acceptable versions. By default, the server's preferred one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<String>,
}

/// Identifies a referenced object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ReferenceTarget {
    /// The object's key in `.references`.
    pub key: String,
    /// The API group, empty for the core group.
    pub group: String,
    /// The resource name.
    pub resource: String,
    /// Renders its namespace from `.source` and earlier references.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace_template: String,
    /// Renders its name from `.source` and earlier references.
    pub name_template: String,
}

/// When and how a PediaCluster is created, updated and deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ClusterRules {
    /// Renders the PediaCluster as YAML or JSON.
    pub template: String,
    /// The PediaCluster is created once this template renders `true`.
    pub creation_condition: String,
    /// Renders a merge patch that is kept applied to the PediaCluster. By default the endpoint and the credentials
    /// are kept applied from `template`, and any other field is applied when its rendering changes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub updation_template: String,
    /// Use all of `template` as the `updationTemplate`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub update_with_template: bool,
    /// The PediaCluster is deleted, and not created again, while this template renders `true`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub deletion_condition: String,
    /// Let `deletionCondition` also delete a PediaCluster that the lifecycle did not create.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delete_unowned: bool,
    /// Renders an administrator's kubeconfig, as text or in base64. It is used to create a read-only ServiceAccount in
    /// the cluster, whose token goes into the PediaCluster. The kubeconfig itself is not stored. If it renders nothing,
    /// the template's credential is used.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub admin_kube_config: String,
}

/// Whether a policy is valid and applied.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct PolicyStatus {
    /// `Validated` and `Reconciling`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<crd::Condition>,
    /// How many source objects are selected and have a lifecycle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selected: Option<i64>,
}

crd::kind! {
    /// Manages the PediaCluster of the same name for one source object. A ClusterImportPolicy creates it.
    PediaClusterLifecycle {
        /// The source object and the policy's templates.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        spec: Option<LifecycleSpec>,
        /// Whether the PediaCluster is created and current.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<LifecycleStatus>,
    }
}

/// The source object and the templates of a lifecycle.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct LifecycleSpec {
    /// The object that represents the cluster.
    pub source: ObjectRef,
    /// Further objects that templates can read, resolved in order.
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["key"]))]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<LifecycleReference>,
    /// The rules copied from the policy.
    #[serde(flatten)]
    pub rules: ClusterRules,
}

/// An object that templates read as `.references.KEY`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct LifecycleReference {
    /// The referenced object.
    #[serde(flatten)]
    pub target: ReferenceTarget,
    /// The version that it is read in.
    pub version: String,
}

/// One object of any resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ObjectRef {
    /// The API group, empty for the core group.
    pub group: String,
    /// The version.
    pub version: String,
    /// The resource name.
    pub resource: String,
    /// The namespace, empty for a cluster-scoped object.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// The name.
    pub name: String,
}

/// Whether a lifecycle's PediaCluster is created and current.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct LifecycleStatus {
    /// `Created` and `Updating`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<crd::Condition>,
    /// The references as far as they are resolved, including the first one that is missing. With a `deletionCondition`,
    /// also those after it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<ObjectRef>,
    /// Hashes of the fields that `template` rendered when it was last applied, without the endpoint and the
    /// credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rendered_fields: Option<Vec<RenderedField>>,
}

/// A field of the PediaCluster that `template` sets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema, View)]
pub struct RenderedField {
    /// The field path, such as `spec.syncResources` or `metadata.labels.KEY`.
    pub path: String,
    /// A hash of its value.
    pub hash: String,
}

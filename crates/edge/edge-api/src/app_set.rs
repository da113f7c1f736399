//! YurtAppSet: one Deployment or StatefulSet for each node pool. `v1beta1` is stored; `v1alpha1` is still served.

use std::collections::BTreeMap;

use crd::{Column, Crd, Scope, Version};
use crd_derive::View;
use k8s_openapi::api::core::v1::{NodeSelectorTerm, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::YURT_APP_SETS;

crd::kind! {
    /// Runs one Deployment or StatefulSet in each selected node pool.
    YurtAppSet {
        /// The pools, the template and the differences between pools.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        spec: Option<AppSetSpec>,
        /// The state of the workloads.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<AppSetStatus>,
    }
}

/// The pools, the template and the differences between pools.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct AppSetSpec {
    /// The workload that runs in each pool. Each change is saved as a ControllerRevision.
    pub workload: Workload,
    /// The pools that get a workload.
    #[serde(flatten)]
    pub target: PoolTarget,
    /// How many ControllerRevisions are kept. Default 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision_history_limit: Option<i32>,
    /// Update pool by pool and stop at the first failure. By default all pools are updated at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<PoolRollout>,
}

/// The union of pools that are named and pools that are selected.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct PoolTarget {
    /// NodePools by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<String>,
    /// NodePools by label. An empty selector matches all, an absent one none.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    #[schemars(with = "LabelSelector")]
    pub nodepool_selector: Value,
}

/// A template and its tweaks.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Workload {
    /// The template shared by all pools.
    pub workload_template: WorkloadTemplate,
    /// Changes for some pools. Replicas and images are applied first, then patches; later entries win.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workload_tweaks: Vec<WorkloadTweak>,
}

/// Exactly one template.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct WorkloadTemplate {
    /// Each pool gets a Deployment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployment_template: Option<ObjectTemplate>,
    /// Each pool gets a StatefulSet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stateful_set_template: Option<ObjectTemplate>,
}

/// A workload without its name.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
pub struct ObjectTemplate {
    /// The workload's labels and annotations.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    #[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
    pub metadata: Value,
    /// The workload's spec.
    #[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
    pub spec: Value,
}

/// Changes for some pools.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
pub struct WorkloadTweak {
    /// The pools that the tweaks apply to.
    #[serde(flatten)]
    pub target: PoolTarget,
    /// The changes.
    pub tweaks: Tweaks,
}

/// Changes to a workload.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Tweaks {
    /// The number of pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<i32>,
    /// Images of containers and init containers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub container_images: Vec<ContainerImage>,
    /// JSON patch operations on the whole workload.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub patches: Vec<TweakPatch>,
}

/// The image of one container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ContainerImage {
    /// The name of a container or an init container.
    pub name: String,
    /// The container's image.
    pub target_image: String,
}

/// One JSON patch operation (RFC 6902).
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
pub struct TweakPatch {
    /// A JSON pointer, such as `/spec/template/spec/volumes`.
    pub path: String,
    /// The operation to apply at the path.
    #[schemars(extend("enum" = ["add", "remove", "replace"]))]
    pub operation: String,
    /// The new value. `{{nodepool-name}}` in it is replaced by the pool's name.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    #[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
    pub value: Value,
}

/// The pool-by-pool rollout of a change: first those of `spec.pools` in their order, then the others by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct PoolRollout {
    /// How many pools are updated at a time. Default 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("minimum" = 1))]
    pub max_concurrent_pools: Option<i32>,
    /// A pool has failed if its pods are not updated and available after this time. Default 600.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("minimum" = 1))]
    pub progress_deadline_seconds: Option<i32>,
    /// Pauses the rollout, so that no further pool is updated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

/// The state of a set's workloads.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct AppSetStatus {
    /// How many workloads there are.
    pub total_workloads: i32,
    /// The number of workloads whose pods are all ready.
    pub ready_workloads: i32,
    /// The number of pods in all pools.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<i32>,
    /// The fields of all versions.
    #[serde(flatten)]
    pub common: CommonStatus,
}

/// The status fields that all versions have.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct CommonStatus {
    /// The generation that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The name of the ControllerRevision of `spec.workload`.
    pub current_revision: String,
    /// The last revision that was rolled out completely. Missing workloads are created from it while a rollout is
    /// paused or stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stable_revision: Option<String>,
    /// Set by Yurt-Manager when the names of revisions collide.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collision_count: Option<i32>,
    /// How many workloads run only pods of the current revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub updated_workloads: Option<i32>,
    /// The number of ready pods in all pools.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_replicas: Option<i32>,
    /// The desired number of pods in each pool.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pool_replicas: BTreeMap<String, i32>,
    /// `PoolFound`, `AppDispatched`, `AppUpdated`, `AppDeleted`, `AppReady` and `RolloutComplete`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<LenientCondition>,
}

/// A condition. All of its fields are optional.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct LenientCondition {
    /// The type of the condition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub r#type: Option<String>,
    /// `True`, `False` or `Unknown`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<String>,
    /// The generation that the condition was computed from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// When the status last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_transition_time: Option<Time>,
    /// A machine-readable reason, in CamelCase.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// A human-readable message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// The deprecated version, which only the conversion reads.
#[expect(dead_code, reason = "the types exist for their schemas and views")]
pub mod v1alpha1 {
    use super::{
        CommonStatus, JsonSchema, LabelSelector, NodeSelectorTerm, Toleration, Value, View, WorkloadTemplate,
    };

    /// Runs one Deployment or StatefulSet in each pool of a topology.
    #[derive(JsonSchema)]
    #[serde(rename_all = "camelCase")]
    pub(super) struct YurtAppSet {
        /// Version of the schema of this object.
        api_version: Option<String>,
        /// Kind of this object.
        kind: Option<String>,
        /// The template and the pools.
        spec: Option<Spec>,
        /// The state of the workloads.
        status: Option<Status>,
    }

    #[derive(Debug, JsonSchema, View)]
    #[serde(rename_all = "camelCase")]
    pub struct Spec {
        /// The selector of the workloads, if the template has none.
        selector: LabelSelector,
        /// The template shared by all pools.
        workload_template: Option<WorkloadTemplate>,
        /// The pools.
        topology: Option<Topology>,
        /// How many ControllerRevisions are kept. Default 10.
        revision_history_limit: Option<i32>,
    }

    #[derive(Debug, JsonSchema, View)]
    pub struct Topology {
        /// One entry for each pool.
        pools: Option<Vec<Pool>>,
    }

    #[derive(Debug, JsonSchema, View)]
    #[serde(rename_all = "camelCase")]
    pub struct Pool {
        /// The NodePool, unless `nodeSelectorTerm` names some.
        name: String,
        /// NodePools, by an `In` expression on `apps.openyurt.io/nodepool`.
        node_selector_term: Option<NodeSelectorTerm>,
        /// Tolerations added to those of the pod template.
        tolerations: Option<Vec<Toleration>>,
        /// The number of pods.
        replicas: i32,
        /// A strategic merge patch of the workload.
        #[schemars(extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
        patch: Option<Value>,
    }

    #[derive(JsonSchema)]
    #[serde(rename_all = "camelCase")]
    struct Status {
        /// The number of pods in all pools.
        replicas: i32,
        /// `Deployment` or `StatefulSet`.
        template_type: String,
        /// How many workloads there are.
        total_workloads: Option<i32>,
        /// The number of workloads whose pods are all ready.
        ready_workloads: Option<i32>,
        /// No longer set.
        overrider_ref: Option<String>,
        /// No longer set.
        workload_summary: Option<Vec<Summary>>,
        #[serde(flatten)]
        common: CommonStatus,
    }

    #[derive(JsonSchema)]
    #[serde(rename_all = "camelCase")]
    struct Summary {
        available_condition: String,
        ready_replicas: i32,
        replicas: i32,
        workload_name: String,
    }
}

const COLUMNS: &[Column] = &[
    Column::new("TOTAL", ".status.totalWorkloads", "integer"),
    Column::new("READY", ".status.readyWorkloads", "integer"),
    Column::new("UPDATED", ".status.updatedWorkloads", "integer"),
    Column::age("AGE"),
    Column::wide("REVISION", ".status.currentRevision"),
    Column::wide("MESSAGE", ".status.conditions[?(@.status == 'False')].message"),
];

const ALPHA_COLUMNS: &[Column] = &[
    Column::new("READY", ".status.readyReplicas", "integer"),
    Column::text("WorkloadTemplate", ".status.templateType"),
    Column::age("AGE"),
    Column::text("OverriderRef", ".status.overriderRef"),
];

pub(crate) fn crd() -> Value {
    let resource = YURT_APP_SETS;
    let crd = Crd {
        group: &resource.group,
        kind: &resource.kind,
        plural: &resource.plural,
        scope: Scope::Namespaced,
        short_names: &["yas"],
        categories: &["yurt"],
        versions: &[
            Version {
                deprecated: Some(""),
                status: true,
                columns: ALPHA_COLUMNS,
                ..Version::new("v1alpha1", v1alpha1::YurtAppSet::json_schema)
            },
            Version {
                storage: true,
                status: true,
                columns: COLUMNS,
                ..Version::new(&resource.version, YurtAppSet::json_schema)
            },
        ],
        conversion: crate::WEBHOOK_CONVERSION,
    };
    crd.generate().expect("the CRD has one storage version")
}

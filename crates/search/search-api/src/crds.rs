//! The four CRDs. Clusterpedia's printer columns come first, followed by Tombolo's additions.

use crd::{Column, Conversion, Crd, Scope, Version};
use machinery::ApiResource;
use schemars::JsonSchema;
use serde_json::Value;

use crate::{
    CLUSTER_SYNC_RESOURCES, ClusterImportPolicy, ClusterSyncResources, IMPORT_POLICIES, LIFECYCLES,
    PEDIA_CLUSTERS, PediaCluster, PediaClusterLifecycle,
};

/// The JSONPath of a field of a condition.
macro_rules! condition {
    ($type:literal, $field:literal) => {
        concat!(".status.conditions[?(@.type == '", $type, "')].", $field)
    };
}

/// A column of `-o wide`, with Clusterpedia's priority.
const fn wide(name: &'static str, path: &'static str) -> Column {
    Column {
        priority: 10,
        ..Column::text(name, path)
    }
}

const CLUSTER_COLUMNS: &[Column] = &[
    Column::text("Ready", condition!("Ready", "status")),
    Column::text("Version", ".status.version"),
    Column::text("APIServer", ".status.apiserver"),
    wide("Validated", condition!("Validated", "reason")),
    wide("SynchroRunning", condition!("SynchroRunning", "reason")),
    wide("ClusterHealthy", condition!("ClusterHealthy", "reason")),
    wide("ShardingName", ".status.shardingName"),
    Column::age("Age"),
    Column::text("Unmatched", ".status.unmatched"),
];

const MESSAGE: Column = wide("Message", ".status.conditions[?(@.status == 'False')].message");

const POLICY_COLUMNS: &[Column] = &[
    Column::text("Validated", condition!("Validated", "reason")),
    Column::text("Reconciling", condition!("Reconciling", "reason")),
    Column::text("Source", ".spec.source.resource"),
    Column::new("Selected", ".status.selected", "integer"),
    Column::age("Age"),
    MESSAGE,
];

const LIFECYCLE_COLUMNS: &[Column] = &[
    Column::text("Created", condition!("Created", "reason")),
    Column::text("Updating", condition!("Updating", "reason")),
    Column::text(
        "Policy",
        ".metadata.ownerReferences[?(@.kind == 'ClusterImportPolicy')].name",
    ),
    Column::text("Source", ".spec.source.name"),
    Column::age("Age"),
    wide("Source-Namespace", ".spec.source.namespace"),
    MESSAGE,
];

/// The CustomResourceDefinitions of search.
pub fn crds() -> Vec<Value> {
    vec![
        define::<PediaCluster>(&PEDIA_CLUSTERS, CLUSTER_COLUMNS),
        define::<ClusterSyncResources>(&CLUSTER_SYNC_RESOURCES, &[]),
        define::<ClusterImportPolicy>(&IMPORT_POLICIES, POLICY_COLUMNS),
        define::<PediaClusterLifecycle>(&LIFECYCLES, LIFECYCLE_COLUMNS),
    ]
}

fn define<T: JsonSchema>(resource: &ApiResource, columns: &[Column]) -> Value {
    let crd = Crd {
        group: &resource.group,
        kind: &resource.kind,
        plural: &resource.plural,
        scope: Scope::Cluster,
        short_names: &[],
        categories: &[],
        versions: &[Version {
            storage: true,
            status: *resource != CLUSTER_SYNC_RESOURCES,
            columns,
            ..Version::new(&resource.version, T::json_schema)
        }],
        conversion: Conversion::None,
    };
    crd.generate().expect("its only version is the storage version")
}

//! `multicluster.x-k8s.io/v1alpha1`: services across clusters, as the Multi-Cluster Services API defines them.

use crd::Column;
use machinery::ApiResource;

pub const GROUP: &str = "multicluster.x-k8s.io";
pub const VERSION: &str = "v1alpha1";
pub const SERVICE_EXPORTS: ApiResource =
    ApiResource::namespaced(GROUP, VERSION, "serviceexports", "ServiceExport");
pub const SERVICE_IMPORTS: ApiResource =
    ApiResource::namespaced(GROUP, VERSION, "serviceimports", "ServiceImport");

mod types;

pub use types::*;

use crate::crd_spec::CrdSpec;
use crate::install::GroupResources;
use schemars::JsonSchema;

/// Returns the CRD that a member cluster needs to export Services.
pub fn export_crd() -> serde_json::Value {
    let mut crds = crate::crds().into_iter();
    crds.find(|it| it["spec"]["names"]["kind"] == *SERVICE_EXPORTS.kind)
        .expect("ServiceExport is a fleet kind")
}

/// Returns what a member cluster must allow for the hub to deliver ServiceExports.
pub fn export_resources() -> GroupResources {
    GroupResources {
        group: GROUP.to_owned(),
        resources: vec![SERVICE_EXPORTS.plural.to_string()],
    }
}

pub(crate) const CRD_SPECS: &[CrdSpec] = &[
    CrdSpec {
        resource: SERVICE_EXPORTS,
        short_names: &["svcex"],
        categories: &[],
        status: true,
        columns: &[Column::age("Age")],
        schema: ServiceExport::json_schema,
    },
    CrdSpec {
        resource: SERVICE_IMPORTS,
        short_names: &["svcim"],
        categories: &[],
        status: true,
        columns: &[
            Column::text("Type", ".spec.type"),
            Column::text("IP", ".spec.ips"),
            Column::age("Age"),
        ],
        schema: ServiceImport::json_schema,
    },
];

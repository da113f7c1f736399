//! Generates the CRD of a fleet kind. Each kind has one version.

use crd::{Column, Conversion, Crd, Scope, Version};
use machinery::ApiResource;
use schemars::{Schema, SchemaGenerator};
use serde_json::Value;

/// The inputs from which a kind's CRD is generated.
pub(crate) struct CrdSpec {
    pub(crate) resource: ApiResource,
    pub(crate) short_names: &'static [&'static str],
    pub(crate) categories: &'static [&'static str],
    pub(crate) status: bool,
    pub(crate) columns: &'static [Column],
    pub(crate) schema: fn(&mut SchemaGenerator) -> Schema,
}

impl CrdSpec {
    pub(crate) fn crd(&self) -> Value {
        let resource = &self.resource;
        let crd = Crd {
            group: &resource.group,
            kind: &resource.kind,
            plural: &resource.plural,
            scope: if resource.namespaced {
                Scope::Namespaced
            } else {
                Scope::Cluster
            },
            short_names: self.short_names,
            categories: self.categories,
            versions: &[Version {
                storage: true,
                status: self.status,
                columns: self.columns,
                ..Version::new(&resource.version, self.schema)
            }],
            conversion: Conversion::None,
        };
        crd.generate().expect("its only version is the storage version")
    }
}

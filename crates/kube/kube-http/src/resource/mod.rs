//! Describes a resource in one version, independent of its storage. The entry type is [`Descriptor`].

pub mod builtin;
pub mod custom;

use std::sync::Arc;

use builtin_kinds::Strategy;
use machinery::resource::join_api_version;
use machinery::schema::Schema;
use serde_json::Value;
use smol_str::SmolStr;

use custom::CustomColumn;

/// A subresource as discovery lists it.
#[derive(Debug, Clone)]
pub struct Subresource {
    pub name: SmolStr,
    pub kind: SmolStr,
    /// The kind's group and version, if they differ from the resource's.
    pub group_version: Option<(SmolStr, SmolStr)>,
    pub verbs: &'static [&'static str],
}

/// The fields behind the scale subresource, as paths from the root.
#[derive(Debug, Clone)]
pub struct ScalePaths {
    pub replicas: Vec<String>,
    pub status_replicas: Vec<String>,
    /// Points to a string or a label selector.
    pub selector: Option<Vec<String>>,
}

/// A built-in schema or a CRD's.
#[derive(Debug, Clone)]
pub enum SchemaRef {
    Static(&'static Schema),
    Shared(Arc<Schema>),
}

impl SchemaRef {
    pub fn get(&self) -> &Schema {
        match self {
            Self::Static(schema) => schema,
            Self::Shared(schema) => schema,
        }
    }
}

/// The properties that only custom resources have.
#[derive(Debug, Clone, Default)]
pub struct Custom {
    pub(crate) columns: Vec<CustomColumn>,
    pub deprecation: Option<String>,
    /// The schema as the CRD states it.
    pub openapi: Option<Arc<Value>>,
    pub served: bool,
    pub uid: SmolStr,
    /// The CRD's generation. `None` if the CRD is at generation 1 and has a single version, so that no object can have
    /// been stored under another schema.
    pub generation: Option<i64>,
    /// Whether the CRD is being deleted, which forbids creates.
    pub terminating: bool,
}

/// One resource in one version.
#[derive(Debug, Clone)]
pub struct Descriptor {
    /// Empty for the core group.
    pub group: SmolStr,
    pub version: SmolStr,
    pub plural: SmolStr,
    pub singular: SmolStr,
    pub kind: SmolStr,
    pub list_kind: SmolStr,
    pub short_names: Vec<SmolStr>,
    pub categories: Vec<SmolStr>,
    pub namespaced: bool,
    pub verbs: &'static [&'static str],
    pub subresources: Vec<Subresource>,
    pub api_version: SmolStr,
    /// The `apiVersion` in which objects are written to storage.
    pub storage_version: SmolStr,
    /// The storage name, the same for all versions.
    pub storage: storage_api::Resource,
    /// Whether there is a status subresource, so that other writes ignore the status.
    pub has_status: bool,
    pub scale: Option<ScalePaths>,
    pub schema: Option<SchemaRef>,
    /// The fields that field selectors support besides name and namespace; sorted.
    pub selectable: Vec<SmolStr>,
    pub strategy: &'static Strategy,
    /// `None` for built-in resources.
    pub custom: Option<Custom>,
}

impl Descriptor {
    pub fn allows(&self, verb: &str) -> bool {
        self.verbs.contains(&verb)
    }

    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources
            .iter()
            .find(|subresource| subresource.name == name)
    }

    /// Returns the deprecation warning for this resource.
    pub fn deprecation(&self) -> Option<&str> {
        match self.storage.as_str() {
            "componentstatuses" => Some("v1 ComponentStatus is deprecated in v1.19+"),
            "endpoints" => {
                Some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice")
            }
            _ => self.custom.as_ref()?.deprecation.as_deref(),
        }
    }

    pub fn has_protobuf(&self) -> bool {
        self.custom.is_none()
    }

    /// Returns the name for messages, such as `deployments.apps`.
    pub fn qualified_name(&self) -> String {
        if self.group.is_empty() {
            self.plural.to_string()
        } else {
            format!("{}.{}", self.plural, self.group)
        }
    }
}

/// Returns a sort key for Kubernetes' version priority: stable over beta over alpha, then by number, then by name.
pub fn version_rank(version: &str) -> (u8, u64, u64, std::cmp::Reverse<String>) {
    let parse = || {
        let rest = version.strip_prefix('v')?;
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let major: u64 = rest[..digits].parse().ok()?;
        let (stage, minor) = match &rest[digits..] {
            "" => (3, 0),
            tail => {
                let (stage, number) = if let Some(number) = tail.strip_prefix("beta") {
                    (2, number)
                } else {
                    (1, tail.strip_prefix("alpha")?)
                };
                (stage, number.parse().ok()?)
            }
        };
        Some((stage, major, minor))
    };
    let (stage, major, minor) = parse().unwrap_or((0, 0, 0));
    (stage, major, minor, std::cmp::Reverse(version.to_owned()))
}

pub fn api_version(group: &str, version: &str) -> SmolStr {
    SmolStr::new(join_api_version(group, version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_versions_as_kubernetes_does() {
        let mut versions = ["v1alpha1", "v10", "v2beta1", "foo", "v1", "v2beta2", "v2"];
        versions.sort_by_key(|version| std::cmp::Reverse(version_rank(version)));
        assert_eq!(
            versions,
            ["v10", "v2", "v1", "v2beta2", "v2beta1", "v1alpha1", "foo"]
        );
    }
}

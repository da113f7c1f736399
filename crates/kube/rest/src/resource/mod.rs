//! What is known about a resource in one version, whoever stores its objects. The entry type is [`Descriptor`].

pub mod builtin;
pub mod custom;

use std::sync::Arc;

use machinery::resource::join_api_version;
use machinery::schema::Schema;
use serde_json::Value;
use smol_str::SmolStr;
use strategy::Strategy;

use custom::CustomColumn;

/// A subresource as discovery lists it.
#[derive(Debug, Clone)]
pub struct Subresource {
    /// Its name: `status`.
    pub name: SmolStr,
    /// The kind its bodies have.
    pub kind: SmolStr,
    /// That kind's group and version, where it differs from the resource's.
    pub group_version: Option<(SmolStr, SmolStr)>,
    /// What can be done with it.
    pub verbs: &'static [&'static str],
}

/// Where the scale subresource finds its numbers, as field names from the root.
#[derive(Debug, Clone)]
pub struct ScalePaths {
    /// The desired replicas.
    pub replicas: Vec<String>,
    /// The observed replicas.
    pub status_replicas: Vec<String>,
    /// A string or a label selector in the object, if there is one.
    pub selector: Option<Vec<String>>,
}

/// A schema: built in, or a definition's own.
#[derive(Debug, Clone)]
pub enum SchemaRef {
    /// For the whole life of the process.
    Static(&'static Schema),
    /// For the life of a definition.
    Shared(Arc<Schema>),
}

impl SchemaRef {
    /// The schema.
    pub fn get(&self) -> &Schema {
        match self {
            Self::Static(schema) => schema,
            Self::Shared(schema) => schema,
        }
    }
}

/// What only custom resources have.
#[derive(Debug, Clone, Default)]
pub struct Custom {
    /// The extra columns of tables.
    pub(crate) columns: Vec<CustomColumn>,
    /// Why clients should leave this version, if they should.
    pub deprecation: Option<String>,
    /// The schema as its definition states it.
    pub openapi: Option<Arc<Value>>,
    /// Whether clients may ask for this version.
    pub served: bool,
    /// The UID of its definition.
    pub uid: SmolStr,
    /// The generation of its definition; `None` while that has never had another schema than this.
    pub generation: Option<i64>,
    /// Whether its definition is being deleted: nothing new may come.
    pub terminating: bool,
}

/// One resource in one version.
#[derive(Debug, Clone)]
pub struct Descriptor {
    /// The API group, empty for core.
    pub group: SmolStr,
    /// The version.
    pub version: SmolStr,
    /// The name in paths.
    pub plural: SmolStr,
    /// The singular name.
    pub singular: SmolStr,
    /// The kind of its objects.
    pub kind: SmolStr,
    /// The kind of its lists.
    pub list_kind: SmolStr,
    /// Its short names.
    pub short_names: Vec<SmolStr>,
    /// Its categories, such as `all`.
    pub categories: Vec<SmolStr>,
    /// Whether its objects are in namespaces.
    pub namespaced: bool,
    /// The verbs that it supports.
    pub verbs: &'static [&'static str],
    /// Its subresources.
    pub subresources: Vec<Subresource>,
    /// `apiVersion` of this version.
    pub api_version: SmolStr,
    /// `apiVersion` in which new versions of objects are stored.
    pub storage_version: SmolStr,
    /// The name under which its objects are stored, the same in all versions.
    pub storage: source::Resource,
    /// Whether status has its own subresource and the main one leaves it alone.
    pub has_status: bool,
    /// Its scale subresource, if it has one.
    pub scale: Option<ScalePaths>,
    /// The schema of its objects.
    pub schema: Option<SchemaRef>,
    /// Fields that field selectors know, besides name and namespace; sorted.
    pub selectable: Vec<SmolStr>,
    /// Its defaults and validation.
    pub strategy: &'static Strategy,
    /// `None` for built-in resources.
    pub custom: Option<Custom>,
}

impl Descriptor {
    /// Whether a verb is among those of the resource.
    pub fn allows(&self, verb: &str) -> bool {
        self.verbs.contains(&verb)
    }

    /// A subresource by name.
    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources
            .iter()
            .find(|subresource| subresource.name == name)
    }

    /// What every client of it is warned of.
    pub fn deprecation(&self) -> Option<&str> {
        match self.storage.as_str() {
            "componentstatuses" => Some("v1 ComponentStatus is deprecated in v1.19+"),
            "endpoints" => {
                Some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice")
            }
            _ => self.custom.as_ref()?.deprecation.as_deref(),
        }
    }

    /// Whether objects can be spoken in protobuf.
    pub fn has_protobuf(&self) -> bool {
        self.custom.is_none()
    }

    /// `deployments.apps`, as messages name it.
    pub fn qualified(&self) -> String {
        if self.group.is_empty() {
            self.plural.to_string()
        } else {
            format!("{}.{}", self.plural, self.group)
        }
    }
}

/// Kubernetes' order of versions: stable before beta before alpha, then by number, then by name.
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

/// The `apiVersion` of a group and version.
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

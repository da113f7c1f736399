//! The built-in resources ([`resources()`]) and types ([`schema`]) of Kubernetes v1.34.
//!
//! Both come from small committed tables (`cargo xtask codegen`). Resources are parsed together, and each type on first
//! use.

mod resources;
mod types;

#[cfg(test)]
mod tests;

pub use resources::{Resource, Subresource, group_versions, resource, resource_of_kind, resources};
pub use types::schema;

pub(crate) use types::{BuiltinTypes, Field, FieldType, Primitive, TypeBody, TypeDef, default_value};

/// The minor version of Kubernetes that these tables describe.
pub const KUBERNETES_MINOR: u32 = 34;

/// Returns the minor version of a `gitVersion` such as `v1.36.2-eks-1a2b`.
pub fn minor_version(git_version: &str) -> Option<u32> {
    git_version.strip_prefix("v1.")?.split('.').next()?.parse().ok()
}

/// Returns whether an API group is one of those in the tables.
pub fn is_builtin_group(group: &str) -> bool {
    resources().iter().any(|it| it.group == group)
}

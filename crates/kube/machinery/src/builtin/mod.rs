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

pub(crate) use types::{Body, Field, Library, Plain, Shape, TypeDef, default_value};

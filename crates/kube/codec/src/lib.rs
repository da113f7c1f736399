//! Converts between bytes and JSON values: Kubernetes-flavoured YAML, Kubernetes protobuf, and OpenAPI documents as
//! protobuf. No I/O, and no knowledge of what objects mean.

pub mod fuzz;
pub mod json;
pub mod openapi;
pub mod protobuf;
pub mod yaml;

mod budget;
mod wire;

pub use budget::{MemoryBudget, TooLarge};

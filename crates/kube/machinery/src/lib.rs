//! Kubernetes API machinery as pure functions over JSON values: names, selectors, quantities, patches, server-side
//! apply, schemas, CEL, JSONPath, durations, ages and `Status` errors. No I/O and no clock.

pub mod address;
pub mod age;
pub mod builtin;
pub mod cel;
pub mod conditions;
pub mod duration;
pub mod encoding;
pub mod field;
pub mod fuzz;
pub mod json;
pub mod jsonpath;
mod key;
pub mod managed;
pub mod meta;
pub mod names;
pub mod openapi;
pub mod patch;
pub mod quantity;
pub mod raw;
pub mod reconcile;
pub mod resource;
pub mod schema;
pub mod selector;
pub mod status;
pub mod status_column;
pub mod workload;

pub use key::ObjectKey;
pub use resource::{ApiResource, Gvk};
pub use status::{ApiError, Cause, Reason};

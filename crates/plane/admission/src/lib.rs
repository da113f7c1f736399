//! Admission control: mutates and validates a write after it is authorized.
//!
//! Everything here is a function of a [`Request`] and [`LookupResults`]. A function that needs another object or an
//! authorization decision returns [`EarlyExit::NeedsLookup`], and is called again after the server looks it up. The
//! crate is independent of HTTP and storage.

mod expression;
mod json;
mod lookups;
mod matching;
pub mod plugins;
mod policy;
mod request;
mod review;
mod webhook;

pub use lookups::{AccessCheck, EarlyExit, Lookup, LookupResults, ObjectFilter};
pub use matching::Matcher;
pub use policy::{Binding, Evaluation, Policy};
pub use request::{Operation, Request};
pub use review::{Attributes, Diagnostics, EquivalentResource, Review};
pub use webhook::{Verdict, Webhook};

/// The API group of webhook configurations, policies and bindings.
pub const GROUP: &str = "admissionregistration.k8s.io";

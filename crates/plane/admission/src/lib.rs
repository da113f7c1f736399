//! Admission control: what is changed in a write, and whether it is let in, after the user was found to have the right
//! to it.
//!
//! Everything here is a function of a [`Request`] and of [`Facts`]. A function that lacks a fact (another object, an
//! authorizer's answer) stops with [`Stop::Needs`], and is called again once the server has found out. Nothing here
//! knows of HTTP or storage.

mod expression;
mod facts;
mod json;
mod matching;
pub mod plugins;
mod policy;
mod request;
mod review;
mod webhook;

pub use facts::{Access, Facts, Need, Stop, Which};
pub use matching::Matcher;
pub use policy::{Binding, Judgement, Policy};
pub use request::{Operation, Request};
pub use review::{Attributes, Endpoint, Remarks, Review};
pub use webhook::{Verdict, Webhook};

/// The API group of webhook configurations, policies and bindings.
pub const GROUP: &str = "admissionregistration.k8s.io";

//! Translates the definitions of another delivery tool into applications. Pure. The entries are [`flux::Translator`] and [`argocd::Translator`].
//!
//! A translation builds nothing itself. It asks its [`Inputs`] with a [`Request`], and is repeated when they have the result.

mod application;
pub mod argocd;
mod exclusion;
pub mod fields;
mod finding;
pub mod flux;
mod limit;
mod object;
pub mod parents;
pub mod request;
mod scope;

pub use crate::application::{Application, Content, Lookups, Part, Tree, guard};
use crate::exclusion::is_excluded;
pub use crate::finding::{Describe, Finding, Findings, Remedy};
pub use crate::limit::DefinitionLimit;
pub use crate::object::{Fingerprint, Id, Interner, Object};
pub use crate::request::{Built, Request};
pub use crate::scope::Inputs;

//! Reads Flux's Kustomizations and HelmReleases. `walk` goes through the Kustomizations of a directory, and `kustomization` and
//! `release` each translate one definition.

mod context;
mod envsubst;

mod installation;
mod inventory;
mod kustomization;
pub mod live;
mod manifests;
mod order;
mod permissions;
mod post_build;
mod release;
mod repository;
mod walk;

use machinery::{meta, resource};
use serde_json::Value;

pub(crate) use self::walk::is_suspended;
pub use self::walk::{MAX_DEFINITIONS, Translator};
use crate::fields;

pub const KUSTOMIZATION: &str = "Kustomization";
pub const HELM_RELEASE: &str = "HelmRelease";

fn group(object: &Value) -> &str {
    resource::split_api_version(meta::api_version(object)).0
}

/// Returns whether an object is of one of Flux's kinds.
pub fn is_flux_kind(object: &Value) -> bool {
    group(object).ends_with(".fluxcd.io")
}

/// Returns whether an object, or a reference to one, is a Kustomization or HelmRelease of Flux.
pub fn is_definition(object: &Value) -> bool {
    is_flux_kind(object) && [KUSTOMIZATION, HELM_RELEASE].contains(&meta::kind(object))
}

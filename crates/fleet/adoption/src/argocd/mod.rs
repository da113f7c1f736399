//! Reads Argo CD's Applications, ApplicationSets and AppProjects. `walk` goes through those of one [`Instance`]. For each
//! Application, `source` builds the objects, `marks` says how they are synced, and `project` whether they are allowed.

mod chart;
mod cluster_secret;
mod generators;
mod instance;
mod kustomize;
pub mod live;
mod marks;
mod project;
pub mod repository_secret;
mod set;
mod source;
mod template;
#[cfg(test)]
mod tests;
mod walk;

use globset::{GlobBuilder, GlobMatcher};
use machinery::meta;
use serde_json::Value;

pub use self::cluster_secret::{ClusterSecret, SECRET_TYPE};
pub use self::instance::{Cluster, Instance};
pub use self::project::allows_repository;
pub use self::walk::{MAX_DEFINITIONS, Translation, Translator};
use crate::Finding;

const APPLICATION: &str = "Application";
const SET: &str = "ApplicationSet";
const PROJECT: &str = "AppProject";
pub const KINDS: [&str; 3] = [PROJECT, APPLICATION, SET];
const API_VERSION: &str = "argoproj.io/v1alpha1";
const FINALIZER: &str = "resources-finalizer.argocd.argoproj.io";

fn is_definition(object: &Value) -> bool {
    meta::gvk(object).group == fleet_api::argocd::GROUP && KINDS.contains(&meta::kind(object))
}

/// Returns the definition that an object of another kind looks like. Argo's other projects share the API group.
fn intended_kind(object: &Value) -> Option<&'static str> {
    let fields = [
        ("destination", APPLICATION),
        ("generators", SET),
        ("sourceRepos", PROJECT),
    ];
    let found = fields.into_iter().find(|it| object["spec"].get(it.0).is_some())?;
    (meta::gvk(object).group == fleet_api::argocd::GROUP).then_some(found.1)
}

/// Argo CD takes an empty string for an unset field.
fn given(field: &Value) -> Option<&str> {
    field.as_str().filter(|it| !it.is_empty())
}

/// In a pattern that `has_segments`, `*` does not match a slash.
fn glob(pattern: &str, has_segments: bool) -> Result<GlobMatcher, Finding> {
    let built = GlobBuilder::new(pattern).literal_separator(has_segments).build();
    built
        .map(|it| it.compile_matcher())
        .map_err(|it| it.to_string().into())
}

fn matches(pattern: &str, text: &str) -> bool {
    pattern == "*"
        || pattern == text
        || pattern.contains(['*', '?', '[', '{']) && glob(pattern, false).is_ok_and(|it| it.is_match(text))
}

/// Parses the first document. The error quotes nothing, because values may be secret.
fn parse_yaml(text: &str) -> Result<Value, Finding> {
    let documents = codec::yaml::parse_with(text, codec::yaml::Duplicates::LastWins, &Default::default());
    Ok(documents
        .ok()
        .ok_or("it is not valid YAML")?
        .into_iter()
        .next()
        .unwrap_or_default())
}

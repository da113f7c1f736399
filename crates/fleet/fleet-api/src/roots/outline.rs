//! What the Source of an application says about its definitions, so that people find it by what they have written.

use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::sources::Source;

/// The definitions of an application, with their secret values masked.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Outline {
    /// Each distinct one once: its Kustomizations or Applications, and then its HelmReleases.
    pub definitions: Vec<Written>,
    /// How many more there was no room for.
    pub omitted: usize,
}

/// A definition as Git has it for some clusters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Written {
    pub object: Value,
    /// `FILE: line N`.
    pub position: String,
    /// The first directory that has it, or for Argo CD the first cluster. Empty if all have it.
    pub directory: String,
    /// How many further ones have it.
    pub others: usize,
    /// Where the `path` of a Kustomization is, once it has been built.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub locations: Vec<Location>,
}

/// A directory in a repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Location {
    /// Its host and path; empty for the root's.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub repository: String,
    /// Empty for the root's commit, or for another repository's default branch.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reference: String,
    pub path: String,
}

impl Outline {
    pub const ANNOTATION: &str = "apps.tombolo.io/definitions";

    pub fn of(source: &Value) -> Self {
        meta::annotation(source, Self::ANNOTATION)
            .and_then(|it| serde_json::from_str(it).ok())
            .unwrap_or_default()
    }
}

/// Returns the namespace and name of each Application of Argo CD that a Source stands for, with `*` for a cluster's name.
pub fn applications_of(source: &Value) -> impl Iterator<Item = (&str, &str)> {
    let entries = Source::view(source).spec().definition().orphaned_by().iter();
    entries.filter_map(|it| {
        it.split(':')
            .next()?
            .strip_prefix("Application/")?
            .split_once('/')
    })
}

/// Returns the name by which Flux or Argo CD knows an application, or an empty text for another Source.
pub fn definition_title(source: &Value) -> String {
    let definition = Source::view(source).spec().definition();
    let group = applications_of(source)
        .find(|it| it.1.contains('*') && !meta::name(source).ends_with(definition.name()));
    match group.unwrap_or((definition.namespace(), definition.name())) {
        (_, "") => String::new(),
        (namespace, name) => format!("{namespace}/{name}"),
    }
}

//! A *root* is a Source that reads another tool's *definitions*, such as Flux's Kustomizations. It has a Source for each of them,
//! which are its *applications*.

use serde::{Deserialize, Serialize};

use crate::entry::Digest;
use crate::feed::Feed;
use crate::sources::SourceFormat;

/// The label with a root's name: on its applications, and on the Secrets and ConfigMaps that its definitions may name.
pub const ROOT: &str = "apps.tombolo.io/root";
/// The label of such a Secret or ConfigMap with the namespace of those definitions.
pub const FOR_NAMESPACE: &str = "apps.tombolo.io/for-namespace";
/// Its annotation with the name by which they know it. The default is its own.
pub const FOR_NAME: &str = "apps.tombolo.io/for-name";
/// Its annotation with the only directory of the root that it is for.
pub const FOR_DIRECTORY: &str = "apps.tombolo.io/for-directory";
/// On an object: `true` if it is delivered only to the members that serve its kind.
pub const IF_SERVED: &str = "apps.tombolo.io/if-served";
/// How long a root's applications retain data, unless it has a period.
pub const RETENTION: &str = "7d";
/// Flux's default namespace, and the name of its first Kustomization and GitRepository.
pub const FLUX_SYSTEM: &str = "flux-system";

/// Returns the name of the Source of a definition. It fits into a label.
pub fn application_name(root: &str, namespace: &str, name: &str) -> String {
    let full = if namespace == FLUX_SYSTEM && !name.contains('.') {
        format!("{root}.{name}")
    } else {
        format!("{root}.{namespace}.{name}")
    };
    // A name that is not shortened is never as long as one that is.
    if full.len() < 63 {
        return full;
    }
    let start = full[..full.floor_char_boundary(42)].trim_end_matches(['.', '-']);
    format!(
        "{start}-{}",
        &Digest::from_bytes(full.as_bytes()).hex()[..62 - start.len()]
    )
}

/// How the objects of a variant are delivered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Terms {
    /// The tool that has delivered them, and must be stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaces: Option<SourceFormat>,
    /// Who applies the manifests in the member, as `NAMESPACE/NAME`. A release has its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_account: Option<String>,
    /// The direct and indirect dependencies. They form no cycle.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub requires: Vec<Requirement>,
    /// Whether pruning is off, so that they all have the annotation `keep`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps: bool,
}

/// The state that another application must have in a cluster, at its newest revision.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Requirement {
    /// In the same namespace.
    pub subscription: String,
    pub state: RequiredState,
    /// Whether only the first delivery to a cluster waits.
    pub initially: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RequiredState {
    /// Its manifests are applied. Its releases do not count.
    Applied,
    /// All that it has is available.
    Available,
    /// This object or chart is available.
    Object(Feed),
}

//! A *root* is a Source that reads another tool's *definitions*, such as Flux's Kustomizations. It has a Source for each of them,
//! which are its *applications*.

mod exclusion;
mod outline;

use machinery::ApiResource;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::exclusion::{Exclusion, is_excluded};
pub use self::outline::{Location, Outline, Written, applications_of, definition_title};
use crate::entry::Digest;
use crate::feed::Feed;
use crate::sources::{Source, SourceFormat};
use crate::{argocd, flux, kubernetes};

/// The label with a root's name: on its applications, and on the Secrets and ConfigMaps that its definitions may name.
pub const ROOT: &str = "apps.tombolo.io/root";
/// The label of such a Secret or ConfigMap with the namespace of those definitions.
pub const FOR_NAMESPACE: &str = "apps.tombolo.io/for-namespace";
/// Its annotation with the name by which they know it. The default is its own.
pub const FOR_NAME: &str = "apps.tombolo.io/for-name";
/// Its annotation with the only directory of the root that it is for.
pub const FOR_DIRECTORY: &str = "apps.tombolo.io/for-directory";
/// Its annotation with the comma-separated IDs of the only clusters that it is for.
pub const FOR_CLUSTERS: &str = "apps.tombolo.io/for-clusters";
/// Its annotation with the label `argocd.argoproj.io/secret-type` of its original, which makes it the credentials of a URL prefix.
pub const ARGOCD_SECRET_TYPE: &str = "apps.tombolo.io/argocd-secret-type";
/// On the Source of an application: `true` while its root excludes it from any cluster. Deleting it then deletes no object.
pub const IS_EXCLUDED: &str = "apps.tombolo.io/excluded";
/// The version of the translation of definitions. Raise it when the same commit gives other objects: applications then take
/// those only with their next change.
pub const TRANSLATION: i32 = 1;
/// On the Source of an application: the [`TRANSLATION`] that created it.
pub const FIRST_TRANSLATION: &str = "apps.tombolo.io/first-translation";
/// On an object: `true` if it is delivered only to the members that serve its kind.
pub const IF_SERVED: &str = "apps.tombolo.io/if-served";
/// How long a root's applications retain data, unless it has a period.
pub const RETENTION: &str = "7d";
/// Flux's default namespace, and the name of its first Kustomization and GitRepository.
pub const FLUX_SYSTEM: &str = "flux-system";

/// Returns the name of the Source of a definition. It fits into a label.
pub fn application_name(root: &str, namespace: &str, name: &str) -> String {
    source_name(if namespace == FLUX_SYSTEM && !name.contains('.') {
        format!("{root}.{name}")
    } else {
        format!("{root}.{namespace}.{name}")
    })
}

/// Returns the root in an [`application_name`], or in the name of one of the application's objects.
pub fn root_in(name: &str) -> Option<&str> {
    Some(name.split_once('.')?.0)
}

/// Shortens a name so that it fits into a label.
pub fn source_name(full: String) -> String {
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

pub(crate) fn is_running(it: &Value) -> bool {
    it["spec"]["replicas"] != 0
        || ["replicas", "terminatingReplicas"]
            .iter()
            .any(|field| it["status"][field].as_i64() > Some(0))
}

impl SourceFormat {
    pub fn title(self) -> &'static str {
        match self {
            Self::Flux => "Flux",
            Self::Argocd => "Argo CD",
        }
    }

    /// Returns the resources that its controllers can be.
    pub fn workloads(self) -> Vec<ApiResource> {
        match self {
            Self::Flux => vec![kubernetes::DEPLOYMENTS],
            Self::Argocd => vec![kubernetes::DEPLOYMENTS, kubernetes::STATEFUL_SETS],
        }
    }

    /// Returns whether a workload is one of its controllers that apply objects.
    pub fn is_controller(self, workload: &Value) -> bool {
        match self {
            Self::Flux => flux::is_controller(workload),
            Self::Argocd => argocd::is_controller(workload),
        }
    }

    /// Returns the command that stops those of them that run.
    pub fn stop_command<'a>(self, workloads: impl IntoIterator<Item = &'a Value>) -> Option<String> {
        match self {
            Self::Flux => flux::stop_command(workloads),
            Self::Argocd => argocd::scale_command(
                workloads
                    .into_iter()
                    .filter(|it| argocd::is_controller(it) && is_running(it)),
                0,
            ),
        }
    }
}

/// Returns the path of a root's applications, which names a cluster's variant. Argo CD's definitions choose single clusters.
pub fn variant_path(root: &Value) -> &str {
    let spec = Source::view(root).spec();
    if spec.format() == SourceFormat::Argocd {
        "{{ .cluster.name }}"
    } else {
        spec.path().unwrap_or_default()
    }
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
    /// The custom kinds that are refused if the member serves them without a namespace.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub namespaced_kinds: Vec<String>,
    /// A digest of the definitions of a parent that is synced by hand, so that an edit of them is a revision to approve.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub definitions: Option<String>,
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

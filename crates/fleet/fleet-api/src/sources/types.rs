//! The schema of a Source.

use crd::Column;
use crd_derive::View;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{AttemptedRevision, ReportSpec, ReportStatus};
use crate::crd_spec::CrdSpec;
use crate::feed::Feed;

pub(crate) const CRD_SPECS: &[CrdSpec] = &[CrdSpec {
    resource: super::SOURCES,
    short_names: &[],
    categories: &[],
    status: true,
    columns: &[
        Column::text("URL", ".spec.url"),
        Column::text("REVISION", ".status.revision.name"),
        Column::text("READY", ".status.conditions[?(@.type=='Ready')].status"),
        Column::text("STATUS", ".status.conditions[?(@.type=='Ready')].reason"),
        Column::age("AGE"),
        Column::wide("PATH", ".spec.path"),
        Column::wide("MESSAGE", ".status.conditions[?(@.type=='Ready')].message"),
    ],
    schema: Source::json_schema,
}];

crd::kind! {
    /// A Source delivers a directory of a Git repository or OCI artifact, through a Subscription of the same name.
    Source {
        /// What to deliver, and where.
        spec: SourceSpec,
        /// The observed state.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schemars(extend("default" = {"observedGeneration": -1}))]
        status: Option<SourceStatus>,
    }
}

/// What a Source delivers, and where.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = [
    {
        "rule": "has(self.clusterSelector) != (has(self.target) && self.target == 'hub')",
        "message": "needs either clusterSelector or target: hub",
    },
    {
        "rule": "has(self.clusterSelector) == has(oldSelf.clusterSelector)",
        "message": "target cannot be changed; create another Source",
    },
    {
        "rule": "has(self.format) == has(oldSelf.format) && has(self.definition) == has(oldSelf.definition)",
        "message": "format and definition cannot be added or removed; create another Source",
    },
]))]
pub struct SourceSpec {
    /// The repository: `https://`, `http://`, `ssh://`, `USER@HOST:PATH`, `git://` or `oci://`.
    #[schemars(extend("maxLength" = 2048))]
    pub url: String,
    /// A branch, tag, full commit ID, digest or semver range. Defaults to the default branch, or to `latest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "ref")]
    pub reference: Option<String>,
    /// The directory with the manifests, the kustomization or the chart. Defaults to the root. It may be a Go template over
    /// `.cluster.name`, `.cluster.id` and `.cluster.labels`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Selects the ManagedClusters. `{}` selects all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_selector: Option<LabelSelector>,
    /// Where the objects go. Defaults to `clusters`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<SourceTarget>,
    /// The namespace of objects that name none. Defaults to the Source's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_namespace: Option<String>,
    /// The URL prefixes that a build may fetch besides `url`: remote bases and files, charts, submodules and key services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remotes: Vec<String>,
    /// Decrypts the files that are encrypted with SOPS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decryption: Option<Decryption>,
    /// Delivers only signed commits and tags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify: Option<Verification>,
    /// Posts the status of each commit to the Git host or a webhook.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<ReportSpec>,
    /// How charts are delivered. Defaults to `release`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chart_mode: Option<ChartMode>,
    /// How often to check for a new revision, from `1s` to `24h`. Defaults to `1m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval: Option<String>,
    /// The Secret with the credentials, under the keys that Flux uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_ref: Option<SecretName>,
    /// The Secret whose key `token` authenticates webhook requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub webhook_secret_ref: Option<SecretName>,
    /// Uses plain HTTP for a registry, and allows credentials over `http://`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub insecure: Option<bool>,
    /// Follows a branch whose history was rewritten.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_force_push: Option<bool>,
    /// Stops fetching and applying. What is delivered keeps running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspend: Option<bool>,
    /// The Subscriptions or Sources that must be available in a cluster first, as `NAME` or `NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub depends_on: Vec<String>,
    /// Health rules for custom kinds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub health_check_exprs: Vec<HealthCheck>,
    /// Makes it a root: it reads this tool's definitions, and has a Source for each.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<SourceFormat>,
    /// For a root: the flags of Flux's controllers, if the repository does not install them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flux: Option<FluxFlags>,
    /// For a root: how Argo CD is set up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub argocd: Option<ArgocdSettings>,
    /// For a root of Argo CD that is a chart: its values files, relative to `path`. They may depend on the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values_files: Vec<String>,
    /// For a root: the spec of each application's Rollout, without `subscription`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "rollout_schema")]
    pub rollout: Option<serde_json::Value>,
    /// For a root: the definitions that it leaves alone, as `NAME`, `NAMESPACE/NAME` or `KIND/NAMESPACE/NAME`, or by the names of
    /// their Sources. Their objects are neither updated nor deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exclude: Vec<String>,
    /// Set by a root on its applications.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definition: Option<Definition>,
}

fn rollout_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
    let mut schema = crate::rollouts::RolloutSpec::json_schema(generator);
    schema.remove("required");
    if let Some(fields) = schema.get_mut("properties").and_then(|it| it.as_object_mut()) {
        fields.remove("subscription");
        fields.remove("clusterGates");
    }
    schema
}

/// The tool whose definitions a root reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum SourceFormat {
    /// Kustomizations and HelmReleases.
    #[serde(rename = "flux")]
    Flux,
    /// Applications, ApplicationSets and AppProjects.
    #[serde(rename = "argocd")]
    Argocd,
}

/// The settings of Argo CD that are not in its repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ArgocdSettings {
    /// The namespace in which it runs. Defaults to `argocd`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The ManagedCluster in which a central one runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_cluster: Option<String>,
    /// The label in which it writes an Application's name, if it tracks objects by label.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tracking_label: Option<String>,
    /// The name of the Application that delivers the root's path. Defaults to the root's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application: Option<String>,
    /// Whether that Application prunes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prune: Option<bool>,
    /// Whether it reads subdirectories.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recurse: Option<bool>,
    /// Its Helm parameters, as `NAME=VALUE`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parameters: Vec<String>,
}

/// The flags with which Flux confines tenants.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct FluxFlags {
    /// The ServiceAccount of a definition that names none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_service_account: Option<String>,
    /// Lets a definition use only the repositories in its own namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_cross_namespace_refs: Option<bool>,
    /// Refuses the remote bases of kustomizations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_remote_bases: Option<bool>,
}

/// The object in a root's repository that an application comes from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Definition {
    /// Name of the root, which is in the same namespace.
    pub root: String,
    /// Namespace of the object.
    pub namespace: String,
    /// Name of the object.
    pub name: String,
    /// The applications whose builds lead to it, starting with its parent. It is not removed while one of them fails.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<String>,
    /// Its objects stay in the clusters if it is removed together with one of these applications, which may be itself.
    /// An entry that ends in `:DIRECTORY` is only for that directory.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub orphaned_by: Vec<String>,
    /// The objects and HelmCharts, as `KIND/NAME`, that were suspended or marked against pruning while it was held.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<String>,
}

/// Where a Source's objects go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum SourceTarget {
    /// To the selected clusters.
    #[serde(rename = "clusters")]
    Clusters,
    /// To the hub. They are Sources and Teams.
    #[serde(rename = "hub")]
    Hub,
}

/// How a Source delivers charts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum ChartMode {
    /// As a Helm release in each cluster.
    #[serde(rename = "release")]
    Release,
    /// As the objects of `helm template`, without a release.
    #[serde(rename = "objects")]
    Objects,
}

/// How a Source decrypts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Decryption {
    /// The Secret with the private keys, under the keys that Flux uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_ref: Option<SecretName>,
}

/// Whose signatures a Source accepts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Verification {
    /// The Secret with SSH signers or OpenPGP public keys.
    pub secret_ref: SecretName,
}

impl<'a> SourceView<'a> {
    pub fn is_root(self) -> bool {
        self.spec().format().known().is_some()
    }

    /// Returns the name of the root whose application it is.
    pub fn root(self) -> Option<&'a str> {
        Some(self.spec().definition().root()).filter(|it| !it.is_empty())
    }

    /// Returns whether its root has excluded this application from any cluster.
    pub fn is_excluded(self) -> bool {
        machinery::meta::annotation(self.json(), crate::roots::IS_EXCLUDED).is_some()
    }

    /// Returns whether it applies other Sources, and so has no Subscription.
    pub fn is_parent(self) -> bool {
        self.is_root() || self.targets_hub()
    }

    /// Returns whether it applies Sources and Teams to the hub.
    pub fn targets_hub(self) -> bool {
        self.spec().target() == SourceTarget::Hub
    }
}

/// A Secret in the Source's namespace.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct SecretName {
    /// Name of the Secret.
    pub name: String,
}

/// CEL expressions that judge the objects of a kind. The first that is true decides: `inProgress`, `failed`, `current`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct HealthCheck {
    /// The API group and version. The version is ignored.
    pub api_version: String,
    /// The kind that the rule is for.
    pub kind: String,
    /// True while the object is reconciling.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_progress: Option<String>,
    /// True if the object has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
    /// True if the object is healthy.
    pub current: String,
}

/// The observed state of a Source.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct SourceStatus {
    /// The `metadata.generation` that the status is based on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The last revision that was applied to the hub.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
    /// The commit that the condition `Synced` is false for. Set only if the Source or its root has `spec.report`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempted_revision: Option<AttemptedRevision>,
    /// The commit statuses of `spec.report`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<ReportStatus>,
    /// The revision that waits for another Source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending: Option<Pending>,
    /// The problems of the newest commit, if it has several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
    /// The value of the annotation `apps.tombolo.io/fetch` that was last handled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_handled_fetch: Option<String>,
    /// The value of the annotation `apps.tombolo.io/force` that was last handled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_handled_force: Option<String>,
    /// `Synced` tells whether the hub has the newest revision, and `Ready` whether the clusters run it.
    /// `Reported` tells whether the commit statuses of `spec.report` are posted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<crd::Condition>,
}

/// A revision that is fetched and not yet fully applied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Pending {
    /// The commit ID or the artifact's digest.
    pub id: String,
    /// The Source that it waits for, as `NAMESPACE/NAME`.
    pub source: String,
    /// Set by earlier releases: the object that may move to that Source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<Feed>,
}

/// A commit or an artifact.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Revision {
    /// A short form, such as `main@1a2b3c4d`.
    pub name: String,
    /// The commit ID or the artifact's digest.
    pub id: String,
    /// The repository that it came from.
    pub url: String,
    /// The full name of the branch or tag that it came from.
    pub resolved_ref: String,
    /// The commit's author.
    pub author: String,
    /// The commit's subject, or the revision that an artifact was built from.
    pub subject: String,
    /// When it was applied.
    pub applied_at: String,
    /// A digest of the Source's settings that it was rendered with.
    pub settings_digest: String,
    /// A digest of the rendered objects.
    pub rendered_digest: String,
    /// A digest of the templates and Overrides as they were applied.
    pub content_digest: String,
    /// The remotes that it was built from, each with the commit or digest that it resolved to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remotes: Vec<String>,
    /// What the Source does differently from the tool that the directory was written for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// For an application of a root, the version of the translation that `renderedDigest` comes from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub translation: Option<i32>,
    /// Set while the clusters have an earlier translation of the same definitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub correction: Option<Correction>,
}

/// A corrected translation that waits for the application's next change, or for a sync.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Correction {
    /// The `renderedDigest` of what is applied.
    pub applied_digest: String,
    /// What differs.
    pub message: String,
}

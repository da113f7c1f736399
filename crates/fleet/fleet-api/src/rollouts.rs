//! Rollout (`apps.tombolo.io/v1alpha1`), a kind that Clusternet does not have. A Rollout delivers a Subscription's new
//! content in waves; without one, all clusters are updated at the same time.

use crd::Column;
use crd_derive::View;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, Time};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use machinery::ApiResource;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use crate::crd_spec::CrdSpec;
use crate::revisions::Name;

pub const GROUP: &str = "apps.tombolo.io";
pub const VERSION: &str = "v1alpha1";
pub const ROLLOUTS: ApiResource = ApiResource::namespaced(GROUP, VERSION, "rollouts", "Rollout");
/// The type of the Secrets that store the content of versions.
pub const REVISION_TYPE: &str = "apps.tombolo.io/revision.v1";

impl<'a> RolloutView<'a> {
    /// Returns the name of the current wave if that needs an approval.
    pub fn unapproved_wave(self) -> Option<&'a str> {
        let status = self.status();
        let index = usize::try_from(status.current_wave()?).ok()?.checked_sub(1)?;
        let wave = status.waves().iter().nth(index)?;
        let is_at_cluster_gate = !self.spec().cluster_gates().is_empty()
            && machinery::conditions::condition(self.json(), crate::reasons::PROGRESSING)
                .is_some_and(|it| it["reason"] == crate::reasons::WAITING_FOR_APPROVAL);
        let is_due = matches!(
            status.phase().known()?,
            RolloutPhase::Progressing | RolloutPhase::Paused
        ) && status.has_new_target()
            && (self.spec().waves().at(index).approval() == Some(true) || is_at_cluster_gate)
            && wave.approved_at().is_none();
        is_due.then(|| wave.name())
    }
}

pub(crate) const CRD_SPECS: &[CrdSpec] = &[CrdSpec {
    resource: ROLLOUTS,
    short_names: &["ro"],
    categories: &["clusternet"],
    status: true,
    columns: &[
        Column::text("SUBSCRIPTION", ".spec.subscription"),
        Column::text("PHASE", ".status.phase"),
        Column::text("WAVE", ".status.wave"),
        Column::text("UPDATED", ".status.updated"),
        Column::age("AGE"),
    ],
    schema: Rollout::json_schema,
}];

crd::kind! {
    /// A Rollout delivers a Subscription's new content to its clusters in waves, and rolls back to the stable version
    /// if it fails.
    Rollout {
        /// The rollout strategy.
        spec: RolloutSpec,
        /// The rollout's progress.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schemars(extend("default" = {"observedGeneration": -1}))]
        status: Option<RolloutStatus>,
    }
}

/// How new content is rolled out to a Subscription's clusters.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct RolloutSpec {
    /// Name of the Subscription, in the same namespace.
    #[schemars(extend("minLength" = 1))]
    pub subscription: String,
    /// The waves, in order. Clusters that are in no wave form a final one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("maxItems" = 100))]
    pub waves: Vec<Wave>,
    /// Maximum number of a wave's clusters that update at a time: a number, or a percentage of the wave (`25%`),
    /// rounded up. Defaults to all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "int_or_percent")]
    pub max_concurrent: Option<IntOrString>,
    /// How long a whole wave must be available before the next starts, such as `2m` or `1h30m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = "0s", "pattern" = DURATION_PATTERN))]
    pub success_time: Option<String>,
    /// How long an updated cluster may be unavailable before it counts as failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = "10m", "pattern" = DURATION_PATTERN))]
    pub progress_deadline: Option<String>,
    /// How many clusters may fail: a number, or a percentage (`5%`) of the updated clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "int_or_percent")]
    pub failure_threshold: Option<IntOrString>,
    /// What to do when more clusters fail: `RollBack` or `Pause`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = "RollBack"))]
    pub on_failure: Option<OnFailure>,
    /// While true, no further clusters are updated and failures are not evaluated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// If true, a cluster pulls a version's new images once the wave before its own has started, and is updated only when
    /// its nodes have them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pre_pull: Option<bool>,
    /// If set, a cluster starts an update only inside one of these windows. A rollback does not wait.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("maxItems" = 32))]
    pub windows: Vec<Window>,
    /// What single clusters wait for, in addition to their waves. Changing these needs no approver.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cluster_gates: Vec<ClusterGate>,
    /// Searches that fail a wave's clusters if they find too much. They need a `successTime`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("maxItems" = 10))]
    pub checks: Vec<Check>,
}

/// A search over a wave's clusters, from each one's update to the end of `successTime`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Check {
    /// A query of `tombolo find`, such as `ns:shop status:OOMKilled`.
    #[schemars(extend("maxLength" = 1024))]
    pub query: String,
    /// How many objects of the whole wave may start to match. Defaults to 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("minimum" = 0))]
    pub max: Option<i32>,
}

/// What some clusters wait for before they start an update.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ClusterGate {
    /// The names of the ManagedClusters.
    pub clusters: Vec<String>,
    /// Whether a wave that has one of them needs an approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<bool>,
    /// If set, one of these must be open.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub windows: Vec<Window>,
    /// None of these may be open.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deny_windows: Vec<Window>,
}

/// A recurring period in which clusters may start an update.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Window {
    /// When the window opens, in cron format, such as `0 22 * * 1-5`.
    #[schemars(extend("maxLength" = 256))]
    pub schedule: String,
    /// How long it stays open, such as `4h`.
    #[schemars(extend("pattern" = DURATION_PATTERN))]
    pub duration: String,
    /// The time zone of the schedule, such as `Europe/Berlin`, or `Cluster` for each cluster's own. Defaults to UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
}

/// A group of clusters that is updated before the next one starts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = [
    {"rule": "has(self.clusterSelector) != has(self.count)", "message": "a wave must have either clusterSelector or count"}
]))]
pub struct Wave {
    /// Name of the wave. Defaults to `wave-1`, `wave-2` and so on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("maxLength" = 63))]
    pub name: Option<String>,
    /// Label selector for the wave's ManagedClusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_selector: Option<LabelSelector>,
    /// How many of the remaining clusters are in the wave: a number, or a percentage of all bound clusters (`10%`),
    /// rounded up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "int_or_percent")]
    pub count: Option<IntOrString>,
    /// If true, the rollout goes on when the selector matches no cluster, or none of the wave's clusters is available.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub optional: Option<bool>,
    /// If true, each version waits for `tombolo rollout approve` before this wave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<bool>,
    /// Replaces the Rollout's windows for this wave.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("maxItems" = 32))]
    pub windows: Vec<Window>,
    /// Replaces the Rollout's `successTime` for this wave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("pattern" = DURATION_PATTERN))]
    pub success_time: Option<String>,
    /// Checks for this wave, in addition to the Rollout's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("maxItems" = 10))]
    pub checks: Vec<Check>,
}

/// What happens when too many clusters have failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum OnFailure {
    /// All clusters roll back to the stable version.
    RollBack,
    /// All clusters keep their current version.
    Pause,
}

/// The progress of a Rollout.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct RolloutStatus {
    /// The `metadata.generation` that the status is based on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The current phase.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<RolloutPhase>,
    /// The version that is being rolled out, or was rolled out last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target_version: Option<String>,
    /// The last version that completed all waves, and the target of a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stable_version: Option<String>,
    /// The stable version before `stableVersion`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_version: Option<String>,
    /// The version that failed. It is not retried until the content changes or `tombolo rollout retry` is run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_version: Option<String>,
    /// The revisions of these versions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revisions: Vec<VersionRevision>,
    /// When the rollout of the target version started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// When the target version exceeds the failure threshold, unless its unavailable clusters become available.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fails_at: Option<Time>,
    /// Number of the current wave, starting at 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_wave: Option<i32>,
    /// The current wave and the number of waves, such as `2/3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wave: Option<String>,
    /// Updated clusters and all clusters, such as `40/300`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub updated: Option<String>,
    /// The progress of each wave.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waves: Vec<WaveStatus>,
    /// The first ten clusters that failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<ClusterFailure>,
    /// With `prePull`: ten of the clusters that are pulling, or cannot pull all images. Those with a message come first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pulls: Vec<ClusterPull>,
    /// The conditions `Progressing` and `Healthy`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<crd::Condition>,
}

/// The newest revision that has a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct VersionRevision {
    /// The hash of the version.
    pub version: String,
    /// The number of the revision.
    #[schemars(with = "i64")]
    pub number: u64,
    /// Its commit, such as `main@1a2b3c4d`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
}

/// Returns a version's abbreviated hash.
pub fn short_version(version: &str) -> &str {
    version.get(..8).unwrap_or(version)
}

/// Names a version by its revision or, if it has none, by its hash.
pub fn version_title(version: &str, revision: Option<Name>) -> String {
    revision.map_or_else(
        || format!("version {}", short_version(version)),
        |it| it.to_string(),
    )
}

impl<'a> RolloutStatusView<'a> {
    pub fn revision_of(self, version: &str) -> Option<Name> {
        let found = self.revisions().iter().find(|it| it.version() == version)?;
        Some(Name::new(found.number(), found.commit()))
    }

    /// Such as `revision 7 (main@1a2b3c4d)`; see [`version_title`].
    pub fn title_of(self, version: &str) -> String {
        version_title(version, self.revision_of(version))
    }

    /// Returns whether the target version has yet to become the stable one.
    pub fn has_new_target(self) -> bool {
        self.target_version() != self.stable_version()
    }

    /// Returns the version that an undo goes back to.
    pub fn undo_version(self) -> Option<&'a str> {
        if self.has_new_target() {
            self.stable_version()
        } else {
            self.previous_version()
        }
    }
}

/// The phase of a Rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum RolloutPhase {
    /// The target version is being rolled out.
    Progressing,
    /// A user paused the Rollout.
    Paused,
    /// All waves have completed.
    Complete,
    /// Too many clusters failed, and all keep their current version.
    Failed,
    /// Too many clusters failed, and all are rolling back.
    RollingBack,
    /// All clusters have rolled back.
    RolledBack,
}

impl RolloutPhase {
    pub const ALL: [Self; 6] = [
        Self::Progressing,
        Self::Paused,
        Self::Complete,
        Self::Failed,
        Self::RollingBack,
        Self::RolledBack,
    ];
}

/// The progress of one wave.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct WaveStatus {
    /// Name of the wave.
    pub name: String,
    /// Number of clusters in the wave.
    pub clusters: i32,
    /// With `prePull`: number of clusters that have pulled the target version's images, or have been given that version without a stalled pull.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pulled: Option<i32>,
    /// Number of clusters that have applied the target version.
    pub updated: i32,
    /// Number of updated clusters in which all feeds are available.
    pub available: i32,
    /// Number of ready clusters that are available with the version that they have, updated or not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serving: Option<i32>,
    /// Number of clusters that failed.
    pub failed: i32,
    /// Number of clusters that are not ready. The wave waits for them until the progress deadline; those that have the
    /// target version then fail, and the others are updated when they return.
    pub unreachable: i32,
    /// When the target version was approved for this wave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approved_at: Option<Time>,
    /// The user who approved it, as the hub authenticated them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approved_by: Option<String>,
    /// When the wave started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// Since when the whole wave has been available.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub available_since: Option<Time>,
    /// For a first version: since when its checks apply, if search was not ready before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked_since: Option<Time>,
    /// When the wave completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completed_at: Option<Time>,
}

/// A cluster that failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ClusterFailure {
    /// Name of the cluster.
    pub cluster: String,
    /// Why the cluster failed.
    pub reason: String,
}

/// A cluster's progress with the target version's images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ClusterPull {
    /// Name of the cluster.
    pub cluster: String,
    /// Number of nodes that need images.
    pub nodes: i32,
    /// Number of those that have them all.
    pub pulled: i32,
    /// What delays the pull, or is not pulled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

impl ClusterPullView<'_> {
    /// Such as `images on 1 of 2 nodes; node box-2: it is not ready`.
    pub fn summary(self) -> String {
        let counts = format!("images on {} of {} nodes", self.pulled(), self.nodes());
        match self.message() {
            Some(message) if self.nodes() == 0 => message.to_owned(),
            Some(message) => format!("{counts}; {message}"),
            None => counts,
        }
    }
}

const DURATION_PATTERN: &str = "^([0-9]+(\\.[0-9]+)?(ms|s|m|h))+$";

/// Returns the schema of a number or a percentage.
fn int_or_percent(_: &mut SchemaGenerator) -> Schema {
    schemars::json_schema!({
        "anyOf": [{"type": "integer"}, {"type": "string"}],
        "x-kubernetes-int-or-string": true,
        "pattern": "^([0-9]{1,9}|100%|[0-9]{1,2}%)$",
        "minimum": 0,
    })
}

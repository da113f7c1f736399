//! The `clusters.clusternet.io/v1beta1` API: registration requests and registered clusters.

use crd::Column;
use machinery::ApiResource;

pub const GROUP: &str = "clusters.clusternet.io";
pub const VERSION: &str = "v1beta1";
pub const REGISTRATION_REQUESTS: ApiResource = ApiResource::cluster(
    GROUP,
    VERSION,
    "clusterregistrationrequests",
    "ClusterRegistrationRequest",
);
pub const MANAGED_CLUSTERS: ApiResource =
    ApiResource::namespaced(GROUP, VERSION, "managedclusters", "ManagedCluster");

mod managed;
mod request;

pub use managed::*;
pub use request::*;

use crate::annotations::FENCED;
use crate::crd_spec::CrdSpec;
use crate::{annotations, labels, reasons};
use crd_derive::View;
use machinery::meta;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The major and minor version of the previous release, whose agents are the oldest that the hub delivers to.
const OLDEST_AGENT: (u64, u64) = (0, 6);

/// Why a cluster with an [outdated agent](ManagedClusterView::has_outdated_agent) keeps the content that it has.
pub const OUTDATED_AGENT: &str = "the cluster's agent is more than one release older than the hub";

fn major_and_minor(version: &str) -> Option<(u64, u64)> {
    let mut numbers = version.split('.').map(|it| it.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

impl ManagedClusterView<'_> {
    /// Returns whether the agent is Tombolo's, and older than the previous release. It might misread any new content.
    pub fn has_outdated_agent(self) -> bool {
        let version = self.status().agent_version().unwrap_or_default();
        version
            .strip_prefix(crate::names::AGENT_VERSION_PREFIX)
            .and_then(major_and_minor)
            .is_some_and(|it| it < OLDEST_AGENT)
    }

    /// Returns whether the agent supports all that Tombolo adds to Clusternet's API, such as payloads, pauses and steps. That
    /// takes a supported Tombolo agent, connected to Tombolo's hub.
    pub fn has_extensions(self) -> bool {
        self.has_feature(crate::proxies::DEMAND_FEATURE) && !self.has_outdated_agent()
    }

    /// Returns whether the agent announces a feature in `status.features`.
    pub fn has_feature(self, feature: &str) -> bool {
        self.status().features().contains(feature)
    }

    /// Returns the served APIs in the form of Helm's capabilities, such as `batch/v1` and `batch/v1/Job`.
    pub fn api_versions(self) -> Vec<String> {
        let mut all = Vec::new();
        for (version, kinds) in self
            .status()
            .served_apis()
            .iter()
            .filter_map(|it| it.split_once(' '))
        {
            all.push(version.to_owned());
            all.extend(kinds.split(' ').map(|kind| format!("{version}/{kind}")));
        }
        all
    }

    /// Returns whether the agent keeps a tunnel to the hub.
    pub fn uses_tunnel(self) -> bool {
        self.status().use_socket() == Some(true)
    }
}

/// Returns the edge nodes whose proxy reports that they may not survive a reboot offline.
pub fn nodes_at_risk(nodes: &[std::sync::Arc<Value>]) -> impl Iterator<Item = &Value> {
    nodes.iter().map(|it| &**it).filter(|it| {
        machinery::conditions::condition(it, "OfflineReady")
            .is_some_and(|it| it["status"] == "False" || it["status"] == "Unknown")
    })
}

/// Returns a ManagedCluster's `spec.clusterId` if it matches the label of its namespace, which only the hub can write.
pub fn trusted_id<'a>(cluster: &Value, namespace: Option<&'a Value>) -> Option<&'a str> {
    let id = meta::label(namespace?, labels::CLUSTER_ID)?;
    (ManagedCluster::view(cluster).spec().cluster_id() == id).then_some(id)
}

/// Returns the labels that identify a ManagedCluster, derived from fields that are immutable after approval: its name
/// and its id (which the CRD rule `self == oldSelf` protects). The member can write the stored labels, so these take
/// precedence in cluster selection. Labels without a known value are omitted.
pub fn identity_labels(cluster: &Value) -> impl Iterator<Item = (&'static str, &str)> {
    let id = ManagedCluster::view(cluster).spec().cluster_id();
    [
        (labels::CLUSTER_ID, id),
        (labels::CLUSTER_NAME, meta::name(cluster)),
    ]
    .into_iter()
    .filter(move |(_, value)| !id.is_empty() && !value.is_empty())
}

/// Returns whether a ManagedCluster's `Ready` condition is `True`.
pub fn is_ready(cluster: &Value) -> bool {
    let mut conditions = ManagedCluster::view(cluster).status().conditions().iter();
    conditions.any(|it| it["type"] == reasons::READY && it["status"] == "True")
}

/// Returns whether the hub has requested a heartbeat that the cluster has not sent yet.
pub fn owes_heartbeat(cluster: &Value) -> bool {
    let latest = ManagedCluster::view(cluster).status().last_observed_time();
    latest.is_some() && meta::annotation(cluster, annotations::HEARTBEAT_REQUEST) == latest
}

/// The prefix of `errorMessage` in the registration request of a removed cluster.
pub const REMOVED_PREFIX: &str = "the cluster was removed from the fleet";

/// Returns whether a registration request belongs to a removed cluster. It is kept, denied, so that the agent cannot
/// register again.
pub fn is_removed(request: &Value) -> bool {
    let status = ClusterRegistrationRequest::view(request).status();
    status.result() == Some("Denied")
        && status
            .error_message()
            .is_some_and(|it| it.starts_with(REMOVED_PREFIX))
}

/// Returns whether a ManagedCluster is cordoned: it keeps its workloads and gets no new ones.
pub fn is_cordoned(cluster: &Value) -> bool {
    ManagedCluster::view(cluster)
        .spec()
        .taints()
        .iter()
        .any(|taint| taint["key"] == reasons::TAINT_CORDONED)
}

/// Returns whether a ManagedCluster is not ready and an operator has declared that it no longer runs any workloads.
pub fn is_fenced(cluster: &Value) -> bool {
    meta::label(cluster, FENCED) == Some("true") && !is_ready(cluster)
}

/// Returns a ManagedCluster's label for selector matching, where [`identity_labels`] take precedence.
pub fn label<'a>(cluster: &'a Value, key: &str) -> Option<&'a str> {
    identity_labels(cluster)
        .find_map(|(name, value)| (name == key).then_some(value))
        .or_else(|| meta::label(cluster, key))
}

/// Which component applies objects to a member cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum SyncMode {
    /// The hub.
    Push,
    /// The agent.
    Pull,
    /// The hub if the agent allows it, otherwise the agent.
    Dual,
}

pub(crate) const CRD_SPECS: &[CrdSpec] = &[
    CrdSpec {
        resource: REGISTRATION_REQUESTS,
        short_names: &["clsrr"],
        categories: &["clusternet"],
        status: true,
        columns: &[
            Column::text("CLUSTER ID", ".spec.clusterId"),
            Column::text("STATUS", ".status.result"),
            Column::age("AGE"),
        ],
        schema: ClusterRegistrationRequest::json_schema,
    },
    CrdSpec {
        resource: MANAGED_CLUSTERS,
        short_names: &["mcls"],
        categories: &["clusternet"],
        status: true,
        columns: &[
            Column::text("CLUSTER ID", ".spec.clusterId"),
            Column::wide("CLUSTER TYPE", ".spec.clusterType"),
            Column::text("SYNC MODE", ".spec.syncMode"),
            Column::text("KUBERNETES", ".status.k8sVersion"),
            Column::text("STATUS", ".status.conditions[?(@.type=='Ready')].status"),
            Column::age("AGE"),
            Column::wide("AGENT VERSION", ".status.agentVersion"),
        ],
        schema: ManagedCluster::json_schema,
    },
];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn agents_of_this_release_and_the_previous_one_are_supported() {
        let (major, minor) = major_and_minor(env!("CARGO_PKG_VERSION")).unwrap();
        assert_eq!(OLDEST_AGENT, (major, minor - 1), "raise it with the version");
        let tombolo = |major: u64, minor: u64, rest: &str| json!(format!("tombolo/{major}.{minor}.{rest}"));
        for (version, feature, is_outdated, has_extensions) in [
            (tombolo(major, minor, "0"), "demand", false, true),
            (tombolo(major, minor - 1, "0"), "demand", false, true),
            (tombolo(major, minor + 10, "0-rc.1"), "demand", false, true),
            (tombolo(major + 1, 0, "0"), "demand", false, true),
            (tombolo(major, minor - 2, "9"), "demand", true, false),
            (tombolo(0, 1, "0"), "", true, false),
            // Under Clusternet's hub.
            (tombolo(major, minor, "0"), "", false, false),
            (json!("v0.1.0"), "", false, false),
            (json!(null), "", false, false),
        ] {
            let cluster = json!({"status": {"agentVersion": version, "features": [feature]}});
            let view = ManagedCluster::view(&cluster);
            assert_eq!(
                (view.has_outdated_agent(), view.has_extensions()),
                (is_outdated, has_extensions),
                "{cluster}"
            );
        }
    }

    #[test]
    fn only_a_cluster_that_is_not_ready_is_fenced() {
        for (field, value, ready, expected) in [
            ("labels", "true", "Unknown", true),
            ("labels", "true", "True", false),
            ("labels", "yes", "Unknown", false),
            // The member can write annotations.
            ("annotations", "true", "Unknown", false),
        ] {
            let cluster = json!({"metadata": {field: {FENCED: value}},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            assert_eq!(is_fenced(&cluster), expected, "{value} {ready} {field}");
        }
    }

    #[test]
    fn a_cluster_cannot_be_selected_as_another() {
        let cluster = json!({
            "metadata": {"name": "edge-7", "labels":
                {labels::CLUSTER_ID: "b", labels::CLUSTER_NAME: "member-1", "region": "north"}},
            "spec": {"clusterId": "a"},
        });
        assert_eq!(label(&cluster, labels::CLUSTER_ID), Some("a"));
        assert_eq!(label(&cluster, labels::CLUSTER_NAME), Some("edge-7"));
        assert_eq!(label(&cluster, "region"), Some("north"));
        assert_eq!(label(&cluster, "zone"), None);
        let unregistered = json!({"metadata": {"name": "x", "labels": {labels::CLUSTER_NAME: "y"}}});
        assert_eq!(
            label(&unregistered, labels::CLUSTER_NAME),
            Some("y"),
            "falls back to the label"
        );
    }

    #[test]
    fn trusts_a_cluster_id_only_if_its_namespace_agrees() {
        let namespace = |id: Option<&str>| json!({"metadata": {"labels": {labels::CLUSTER_ID: id}}});
        let cluster = json!({"spec": {"clusterId": "a"}, "metadata": {"labels": {labels::CLUSTER_ID: "b"}}});
        for (namespace, expected) in [
            (Some(namespace(Some("a"))), Some("a")),
            (Some(namespace(Some("b"))), None),
            (Some(namespace(None)), None),
            (None, None),
        ] {
            assert_eq!(
                trusted_id(&cluster, namespace.as_ref()),
                expected,
                "{namespace:?}"
            );
        }
    }
}

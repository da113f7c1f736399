//! The schema of a Team.

use crd::Column;
use crd_derive::View;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::crd_spec::CrdSpec;

pub(crate) const CRD_SPECS: &[CrdSpec] = &[CrdSpec {
    resource: super::TEAMS,
    short_names: &[],
    categories: &[],
    status: true,
    columns: &[
        Column::text("NAMESPACES", ".status.namespaces"),
        Column::text("CLUSTERS", ".status.clusters"),
        Column::text("READY", ".status.conditions[?(@.type=='Ready')].status"),
        Column::age("AGE"),
        Column::wide("MESSAGE", ".status.conditions[?(@.type=='Ready')].message"),
    ],
    schema: Team::json_schema,
}];

crd::kind! {
    /// A Team lets its members deliver applications into some namespaces of some clusters, and nowhere else.
    Team {
        /// The Team's bounds and people.
        spec: TeamSpec,
        /// The observed state.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<TeamStatus>,
    }
}

/// The bounds and people of a Team.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct TeamSpec {
    /// The Team's namespaces on the hub, and the only ones that it delivers into. A namespace belongs to one Team.
    #[schemars(extend("minItems" = 1, "maxItems" = 200, "x-kubernetes-list-type" = "set", "items" = {
        "type": "string", "maxLength": 63, "pattern": "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$",
        "x-kubernetes-validations": [{
            "rule": "!['kube-', 'clusternet-', 'tombolo-'].exists(prefix, self.startsWith(prefix))",
            "message": "the prefixes kube-, clusternet- and tombolo- are reserved for system namespaces",
        }],
    }))]
    pub namespaces: Vec<String>,
    /// Selects the Team's ManagedClusters. `{}` selects all.
    pub cluster_selector: LabelSelector,
    /// Who delivers the Team's applications, and has `memberRole` in its clusters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("maxItems" = 500))]
    pub members: Vec<Subject>,
    /// Who may read the Team's applications, except Secrets, and has the ClusterRole `view` in its clusters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("maxItems" = 500))]
    pub viewers: Vec<Subject>,
    /// The ClusterRole that the Team has in its namespaces in each cluster. Defaults to `edit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("pattern" = "^[^/%]+$"))]
    pub member_role: Option<String>,
    /// The Pod Security level that the Team's namespaces enforce in each cluster. Defaults to `baseline`, or to
    /// `restricted` where a namespace already has that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = ["privileged", "baseline", "restricted"]))]
    pub pod_security: Option<String>,
}

/// An RBAC subject on the hub.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = [{
    "rule": "(self.kind == 'ServiceAccount') == has(self.__namespace__)",
    "message": "a ServiceAccount needs a namespace, and a User or Group has none",
}]))]
pub struct Subject {
    /// Accepted as in a RoleBinding, and implied by `kind`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_group: Option<String>,
    /// `User`, `Group` or `ServiceAccount`.
    #[schemars(extend("enum" = ["User", "Group", "ServiceAccount"]))]
    pub kind: String,
    /// Name of the subject.
    #[schemars(extend("minLength" = 1))]
    pub name: String,
    /// Namespace of a ServiceAccount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("minLength" = 1))]
    pub namespace: Option<String>,
}

/// The observed state of a Team.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct TeamStatus {
    /// The namespaces in `spec.namespaces` that the Team owns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namespaces: Vec<String>,
    /// The clusters in which the Team is set up, and those that it selects, as `2/3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clusters: Option<String>,
    /// The controllers' `--admin-namespaces`, whose Subscriptions are unconfined. If unset, those in every namespace of
    /// no Team are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin_namespaces: Option<Vec<String>>,
    /// The condition `Ready`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<crd::Condition>,
}

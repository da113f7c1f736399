//! A CRD of three versions with a conversion webhook: OpenYurt's NodePool.

#![allow(unreachable_pub, reason = "`kind!` declares public types")]

use std::collections::BTreeMap;

use crd::{Column, Conversion, Crd, Scope, Version};
use k8s_openapi::api::core::v1::Taint;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

macro_rules! structs {
    ($($name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty),* })*) => {$(
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, crd_derive::View)]
        #[serde(rename_all = "camelCase")]
        pub struct $name { $($(#[$attribute])* $field: $type),* }
    )*};
}

type Labels = Option<BTreeMap<String, String>>;

structs! {
    CommonSpec { r#type: Option<String>, labels: Labels, annotations: Labels, taints: Option<Vec<Taint>> }
    Alpha1Spec { #[serde(flatten)] common: CommonSpec, selector: Option<LabelSelector> }
    Beta1Spec { #[serde(flatten)] common: CommonSpec, host_network: Option<bool> }
    Beta2Spec {
        #[serde(flatten)] beta1: Beta1Spec,
        inter_connectivity: Option<bool>,
        enable_leader_election: Option<bool>,
        leader_election_strategy: Option<String>,
        leader_node_label_selector: Labels,
        leader_replicas: Option<i32>,
        pool_scope_metadata: Option<Vec<Resource>>
    }
    Resource { group: String, version: String, resource: String }
    Status { nodes: Option<Vec<String>>, ready_node_num: Option<i32>, unready_node_num: Option<i32> }
    Beta2Status {
        #[serde(flatten)] common: Status,
        conditions: Option<Vec<Condition>>,
        leader_endpoints: Option<Vec<Leader>>,
        leader_last_elected_time: Option<Time>,
        leader_num: Option<i32>
    }
    Leader { node_name: String, address: String }
    Condition {
        r#type: Option<String>,
        status: Option<String>,
        reason: Option<String>,
        message: Option<String>,
        last_transition_time: Option<Time>
    }
}

crd::kind! { Alpha1 { spec: Option<Alpha1Spec>, status: Option<Status>, } }
crd::kind! { Beta1 { spec: Option<Beta1Spec>, status: Option<Status>, } }
crd::kind! { Beta2 { spec: Option<Beta2Spec>, status: Option<Beta2Status>, } }

const TYPE: Column = Column::text("Type", ".spec.type");
const READY: Column = Column::new("ReadyNodes", ".status.readyNodeNum", "integer");
const NOT_READY: Column = Column::new("NotReadyNodes", ".status.unreadyNodeNum", "integer");
const LEADERS: Column = Column::new("LeaderNodes", ".status.leaderNum", "integer");
const ELECTED: Column = Column::new("LeaderElectionAge", ".status.leaderLastElectedTime", "date");
const AGE: Column = Column::age("Age");

pub(crate) const NODE_POOLS: Crd<'static> = Crd {
    group: "apps.openyurt.io",
    kind: "NodePool",
    plural: "nodepools",
    scope: Scope::Cluster,
    short_names: &["np"],
    categories: &["yurt"],
    versions: &[
        Version {
            deprecated: Some("use v1beta2"),
            status: true,
            columns: &[TYPE, READY, NOT_READY, AGE],
            ..Version::new("v1alpha1", Alpha1::json_schema)
        },
        Version {
            status: true,
            columns: &[TYPE, READY, NOT_READY, AGE],
            ..Version::new("v1beta1", Beta1::json_schema)
        },
        Version {
            storage: true,
            status: true,
            columns: &[TYPE, READY, NOT_READY, LEADERS, ELECTED, AGE],
            ..Version::new("v1beta2", Beta2::json_schema)
        },
    ],
    conversion: Conversion::Webhook {
        namespace: "kube-system",
        service: "yurt-manager-webhook-service",
        path: "/convert",
        review_versions: &["v1beta1", "v1alpha1"],
    },
};

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "OpenYurt's CRD is a file outside the project"
)]
fn is_compatible_with_openyurts_crd() {
    let Some(path) = testkit::compat_data("crds/openyurt/apps.openyurt.io_nodepools.yaml") else {
        return;
    };
    let text = std::fs::read_to_string(path).unwrap();
    let openyurt = &codec::yaml::parse(&text).unwrap()[0];
    let generated = NODE_POOLS.generate().unwrap();
    let [expected, actual] = [openyurt, &generated].map(crd::facts::from_crd);
    assert_eq!(crd::facts::incompatibilities(&expected, &actual), [""; 0]);
    assert_eq!(crd::facts::incompatibilities(&actual, &expected), [""; 0]);
    assert_eq!(generated["metadata"]["name"], openyurt["metadata"]["name"]);
    assert_eq!(generated["spec"]["conversion"], openyurt["spec"]["conversion"]);
}

//! YurtStaticSet: upgrades of a static pod on the nodes that have it.

use crd::{Column, Conversion, Crd, Scope, Version};
use crd_derive::View;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::YURT_STATIC_SETS;
use crate::app_set::LenientCondition;

crd::kind! {
    /// Upgrades the static pod of the same name on every node that runs it.
    YurtStaticSet {
        /// The manifest and how it reaches the nodes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        spec: Option<StaticSetSpec>,
        /// The progress of the upgrade.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<StaticSetStatus>,
    }
}

/// A static pod's manifest and how it reaches the nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct StaticSetSpec {
    /// The file in `/etc/kubernetes/manifests`, without `.yaml`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub static_pod_manifest: String,
    /// Who starts the upgrade of a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade_strategy: Option<UpgradeStrategy>,
    /// Has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision_history_limit: Option<i32>,
    /// The pod. It gets the name and the namespace of the set.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    #[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
    pub template: Value,
}

/// Who starts the upgrade of a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeStrategy {
    /// `AdvancedRollingUpdate` (the default): the controller, on ready nodes. `OTA`: the node's owner.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub r#type: String,
    /// How many nodes a rolling update upgrades at a time: a number or a percentage. Default `10%`.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    #[schemars(extend("anyOf" = [{"type": "integer"}, {"type": "string"}]))]
    pub max_unavailable: Value,
}

/// The progress of a static pod's upgrade.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct StaticSetStatus {
    /// How many nodes run the pod.
    pub total_number: i32,
    /// The number of nodes on which the pod is ready.
    pub ready_number: i32,
    /// The number of nodes on which the pod matches the template.
    pub upgraded_number: i32,
    /// The generation that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The `Upgraded` condition.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<LenientCondition>,
}

const COLUMNS: &[Column] = &[
    Column::age("AGE"),
    Column::new("Total", ".status.totalNumber", "integer"),
    Column::new("Ready", ".status.readyNumber", "integer"),
    Column::new("Upgraded", ".status.upgradedNumber", "integer"),
    Column::wide("Message", ".status.conditions[?(@.status == 'False')].message"),
];

pub(crate) fn crd() -> Value {
    let resource = YURT_STATIC_SETS;
    let crd = Crd {
        group: &resource.group,
        kind: &resource.kind,
        plural: &resource.plural,
        scope: Scope::Namespaced,
        short_names: &["yss"],
        categories: &[],
        versions: &[Version {
            storage: true,
            status: true,
            columns: COLUMNS,
            ..Version::new(&resource.version, YurtStaticSet::json_schema)
        }],
        conversion: Conversion::None,
    };
    let mut crd = crd.generate().expect("the CRD has one storage version");
    // Set afterwards: the generator treats every int-or-string as a quantity, which a percentage is not.
    let spec = &mut crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"];
    spec["properties"]["upgradeStrategy"]["properties"]["maxUnavailable"]["x-kubernetes-int-or-string"] =
        json!(true);
    crd
}

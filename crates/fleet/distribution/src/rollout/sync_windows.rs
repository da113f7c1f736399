//! Argo CD's sync windows also stop the repair of drift. They reach a deployer outside any revision, which they would hold back.

use std::sync::Arc;

use fleet_api::apps::DESCRIPTIONS;
use fleet_api::rollouts::Rollout;
use jiff::Timestamp;
use machinery::meta;
use serde_json::{Value, json};

use super::window::ClusterGate;
use crate::action::Action;

/// On a Description: its cluster's gates that have windows.
pub const ANNOTATION: &str = "apps.tombolo.io/sync-windows";

fn of_cluster(rollouts: &[Arc<Value>], cluster: &str) -> Option<String> {
    let gates = rollouts
        .iter()
        .flat_map(|it| Rollout::view(it).spec().cluster_gates().iter());
    let own = gates.filter(|it| {
        it.clusters().contains(cluster) && !(it.windows().is_empty() && it.deny_windows().is_empty())
    });
    let own = Vec::from_iter(
        own.map(|it| json!({"windows": it.windows().json(), "denyWindows": it.deny_windows().json()})),
    );
    (!own.is_empty()).then(|| json!(own).to_string())
}

/// Returns the patch that brings a Description up to date with the Rollouts of its Subscription, if it needs one.
pub fn patch(description: &Value, rollouts: &[Arc<Value>], cluster: &str) -> Option<Action> {
    let own = of_cluster(rollouts, cluster);
    (meta::annotation(description, ANNOTATION) != own.as_deref()).then(|| {
        Action::patch(
            &DESCRIPTIONS,
            description,
            json!({"metadata": {"annotations": {ANNOTATION: own}}}),
        )
    })
}

pub fn are_closed(description: &Value, now: Timestamp) -> bool {
    let gates =
        meta::annotation(description, ANNOTATION).and_then(|it| serde_json::from_str::<Value>(it).ok());
    let gates = gates.and_then(|it| ClusterGate::parse_all(&json!({"spec": {"clusterGates": it}})).ok());
    gates.iter().flatten().any(|it| it.closed("", now).is_some())
}

#[test]
fn a_deployer_sees_the_windows_of_its_cluster() {
    let noon = json!([{"schedule": "0 12 * * *", "duration": "1h"}]);
    let gates = json!([{"clusters": ["a"], "denyWindows": noon}, {"clusters": ["b"], "windows": noon}, {"clusters": ["c"], "approval": true}]);
    let rollouts = [json!({"spec": {"clusterGates": gates}}).into()];
    for (cluster, expected) in [("a", [false, true]), ("b", [true, false]), ("c", [false, false])] {
        let description = json!({"metadata": {"annotations": {ANNOTATION: of_cluster(&rollouts, cluster)}}});
        assert_eq!(
            [11, 12].map(|hour| are_closed(&description, Timestamp::from_second(hour * 3600).unwrap())),
            expected
        );
    }
}

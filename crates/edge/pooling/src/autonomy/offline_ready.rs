//! Expires the Node condition `OfflineReady` when the edge proxy that reported it is gone and the kubelet is not.

use edge_api::builtin::NODES;
use edge_api::keys::OFFLINE_READY_CONDITION;
use jiff::{SignedDuration, Timestamp};
use machinery::conditions;
use machinery::json::list;
use machinery::patch::merge_patch;
use reconcile::{Action, Plan};
use serde_json::{Value, json};

use super::condition;

/// The proxy renews the condition every 10 minutes.
const GRACE: SignedDuration = SignedDuration::from_mins(30);

/// The write that a Node needs. Both heartbeats are by the node's clock, and both stop while it is offline.
pub fn plan(node: &Value, now: Timestamp) -> Plan {
    let heartbeat = |r#type| {
        condition(node, r#type)["lastHeartbeatTime"]
            .as_str()?
            .parse::<Timestamp>()
            .ok()
    };
    let is_stale = heartbeat("Ready")
        .zip(heartbeat(OFFLINE_READY_CONDITION))
        .is_some_and(|(kubelet, proxy)| kubelet.duration_since(proxy) > GRACE);
    if !is_stale || condition(node, OFFLINE_READY_CONDITION)["status"] != "True" {
        return Plan::default();
    }
    let expired = json!({
        "status": "Unknown", "reason": "OfflineCheckIncomplete", "lastTransitionTime": conditions::time(now),
        "message": "The edge proxy has stopped reporting, although the kubelet has not.",
    });
    let mut all = list(&node["status"]["conditions"]).to_vec();
    for it in all.iter_mut().filter(|it| it["type"] == OFFLINE_READY_CONDITION) {
        merge_patch(it, &expired);
    }
    Plan::from_iter([Action::patch_status(&NODES, node, json!({"conditions": all}))])
}

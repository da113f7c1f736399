//! Expires the Node conditions `OfflineReady` and `Autonomy` when the edge proxy that reported them is gone.

use edge_api::builtin::NODES;
use edge_api::keys::{AUTONOMY_CONDITION, OFFLINE_READY_CONDITION};
use jiff::{SignedDuration, Timestamp};
use machinery::conditions;
use machinery::json::list;
use machinery::patch::merge_patch;
use machinery::reconcile::{Action, Next, Plan};
use serde_json::{Value, json};

use super::condition;

/// The proxy renews `OfflineReady` every 10 minutes.
const GRACE_PERIOD: SignedDuration = SignedDuration::from_mins(30);
/// The grace period if the kubelet has stopped reporting too. That happens when the proxy is dead, because the kubelet
/// reports through it.
const UNREACHABLE_GRACE_PERIOD: SignedDuration = SignedDuration::from_mins(15);

/// Plans the write that expires a Node's stale conditions. An unreachable node keeps its `Autonomy` condition, because
/// it may merely be offline.
pub fn plan(node: &Value, now: Timestamp) -> Plan {
    let heartbeat = |r#type| {
        condition(node, r#type)["lastHeartbeatTime"]
            .as_str()?
            .parse::<Timestamp>()
            .ok()
    };
    // YurtHub writes only `Autonomy`, and never renews it. If `Autonomy` is the newer condition, the node runs YurtHub.
    let renewed = heartbeat(OFFLINE_READY_CONDITION);
    let runs_yurthub = (renewed.zip(heartbeat(AUTONOMY_CONDITION)))
        .is_some_and(|(renewed, autonomy)| autonomy.duration_since(renewed) > GRACE_PERIOD);
    let is_stale = heartbeat("Ready")
        .zip(renewed)
        .is_some_and(|(kubelet, proxy)| kubelet.duration_since(proxy) > GRACE_PERIOD);
    let unreachable = renewed.filter(|_| condition(node, "Ready")["status"] == "Unknown");
    let message = match unreachable.map(|renewed| UNREACHABLE_GRACE_PERIOD - now.duration_since(renewed)) {
        _ if is_stale => "The edge proxy has stopped reporting, although the kubelet has not.",
        None => return Plan::default(),
        Some(remaining) if remaining.is_positive() => {
            return Plan {
                actions: Vec::new(),
                next: Next::RequeueAfter(remaining.unsigned_abs()),
            };
        }
        Some(_) => {
            "The edge proxy and the kubelet have stopped reporting: the proxy is down, or the node is offline."
        }
    };
    let current = list(&node["status"]["conditions"]);
    let mut updated = current.to_vec();
    for entry in updated.iter_mut().filter(|entry| entry["status"] == "True") {
        let reason = match entry["type"].as_str() {
            Some(OFFLINE_READY_CONDITION) => "OfflineCheckIncomplete",
            Some(AUTONOMY_CONDITION) if is_stale && !runs_yurthub => "ProxyNotReporting",
            Some(_) | None => continue,
        };
        let expired = json!({
            "status": "Unknown", "reason": reason, "lastTransitionTime": conditions::time(now),
            "message": message,
        });
        merge_patch(entry, &expired);
    }
    let changed = (updated != current).then(|| json!({"conditions": updated}));
    Plan::from_iter(changed.map(|status| Action::patch_status(&NODES, node, status)))
}

//! Avoids a write loop with kube-controller-manager over the published CA bundle.
//!
//! Both this server and kube-controller-manager publish the bundle, but kube-controller-manager keeps using the one
//! that it loaded at startup. After a CA change, the two would overwrite each other forever.

use std::time::Duration;

use jiff::Timestamp;
use kube_http::throttled_log::ThrottledLog;
use machinery::meta;
use serde_json::Value;

use super::workqueue::Requeue;

/// How long a write by kube-controller-manager is left in place.
const REPAIR_DELAY: Duration = Duration::from_mins(1);

pub(super) struct CaConflict {
    env: clock::Env,
    conflict_log: ThrottledLog,
}

impl CaConflict {
    pub(super) fn new(env: &clock::Env) -> Self {
        Self {
            env: env.clone(),
            conflict_log: ThrottledLog::default(),
        }
    }

    /// Decides when to repair an object that has the wrong CA bundle. If kube-controller-manager wrote the bundle less
    /// than `REPAIR_DELAY` ago, returns a requeue for the rest of that delay. Otherwise returns `None`: repair it now.
    pub(super) fn defer_repair(&self, object: &Value) -> Option<Requeue> {
        let entries = object["metadata"]["managedFields"].as_array()?;
        let entry = entries.iter().find(|entry| {
            entry["manager"] == "kube-controller-manager"
                && entry["fieldsV1"]["f:data"]["f:ca.crt"].is_object()
        })?;
        let written: Timestamp = entry["time"].as_str()?.parse().ok()?;
        let remaining = REPAIR_DELAY.checked_sub(self.env.now().duration_since(written).unsigned_abs());
        let remaining = remaining.filter(|remaining| !remaining.is_zero())?;
        self.conflict_log.warn(
            "kube-controller-manager publishes an outdated CA bundle: restart it without --root-ca-file",
            &format_args!("{}/{}", meta::namespace(object), meta::name(object)),
        );
        Some(Requeue::After(remaining))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn defers_only_to_recent_controller_manager_writes() {
        const NOW: i64 = 1_800_000_000;
        let conflict = CaConflict::new(&clock::Env::with_manual_clock(NOW).0);
        for (manager, field, age, delay_seconds) in [
            ("kube-controller-manager", "f:ca.crt", 0, Some(60)),
            ("kube-controller-manager", "f:ca.crt", 45, Some(15)),
            ("kube-controller-manager", "f:ca.crt", 60, None),
            ("kube-controller-manager", "f:ca.crt", -3_600, None),
            ("kube-controller-manager", "f:token", 0, None),
            ("kubectl-edit", "f:ca.crt", 0, None),
        ] {
            let time = Timestamp::from_second(NOW - age).unwrap().to_string();
            let entry = json!({"manager": manager, "time": time, "fieldsV1": {"f:data": {field: {}}}});
            let next = conflict.defer_repair(&json!({"metadata": {"managedFields": [entry]}}));
            let expected = delay_seconds.map(|seconds| Requeue::After(Duration::from_secs(seconds)));
            assert_eq!(next, expected, "{manager} wrote {field} {age} s ago");
        }
    }
}

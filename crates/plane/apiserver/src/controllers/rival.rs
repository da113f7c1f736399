//! A kube-controller-manager publishes the authorities too, as they were when it started. Once they have changed, each of
//! the two would undo the other's writes at once, without end.

use std::time::Duration;

use jiff::Timestamp;
use machinery::meta;
use rest::throttled_log::ThrottledLog;
use serde_json::Value;

use super::work::Next;

/// For so long what it wrote stays.
const TRUCE: Duration = Duration::from_mins(1);

/// See the module.
pub(super) struct Rival {
    env: clock::Env,
    complaint: ThrottledLog,
}

impl Rival {
    pub(super) fn new(env: &clock::Env) -> Self {
        Self {
            env: env.clone(),
            complaint: ThrottledLog::default(),
        }
    }

    /// When to look again at an object with other authorities than ours, if it is not to be put right now.
    pub(super) fn truce(&self, object: &Value) -> Option<Next> {
        let entries = object["metadata"]["managedFields"].as_array()?;
        let entry = entries.iter().find(|entry| {
            entry["manager"] == "kube-controller-manager"
                && entry["fieldsV1"]["f:data"]["f:ca.crt"].is_object()
        })?;
        let written: Timestamp = entry["time"].as_str()?.parse().ok()?;
        let left = TRUCE.checked_sub(self.env.now().duration_since(written).unsigned_abs());
        let left = left.filter(|left| !left.is_zero())?;
        self.complaint.warn(
            "kube-controller-manager publishes outdated certificate authorities: start it again, without --root-ca-file",
            &format_args!("{}/{}", meta::namespace(object), meta::name(object)),
        );
        Some(Next::After(left))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_what_the_controller_manager_has_just_published_stays() {
        const NOW: i64 = 1_800_000_000;
        let rival = Rival::new(&clock::Env::standing_at(NOW).0);
        for (manager, field, age, stays) in [
            ("kube-controller-manager", "f:ca.crt", 0, Some(60)),
            ("kube-controller-manager", "f:ca.crt", 45, Some(15)),
            ("kube-controller-manager", "f:ca.crt", 60, None),
            ("kube-controller-manager", "f:ca.crt", -3_600, None),
            ("kube-controller-manager", "f:token", 0, None),
            ("kubectl-edit", "f:ca.crt", 0, None),
        ] {
            let time = Timestamp::from_second(NOW - age).unwrap().to_string();
            let entry = json!({"manager": manager, "time": time, "fieldsV1": {"f:data": {field: {}}}});
            let next = rival.truce(&json!({"metadata": {"managedFields": [entry]}}));
            let wanted = stays.map(|seconds| Next::After(Duration::from_secs(seconds)));
            assert_eq!(next, wanted, "{manager} wrote {field} {age} s ago");
        }
    }
}

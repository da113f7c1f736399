//! `metav1.Condition` lists, which several writers share by condition type.

use jiff::Timestamp;
use serde_json::Value;

/// Adds a condition to a list, or replaces the one of the same type. The existing condition is kept if its status,
/// reason, message and observed generation are unchanged. `lastTransitionTime` changes only when the status does.
pub fn merge(conditions: &[Value], new: Value) -> Vec<Value> {
    let mut merged = conditions.to_vec();
    match merged
        .iter_mut()
        .find(|condition| condition["type"] == new["type"])
    {
        None => merged.push(new),
        Some(old) => {
            let is_equivalent = ["status", "reason", "message", "observedGeneration"]
                .into_iter()
                .all(|field| old[field] == new[field]);
            if !is_equivalent {
                let transition_time =
                    (old["status"] == new["status"]).then(|| old["lastTransitionTime"].clone());
                *old = new;
                if let Some(transition_time) = transition_time {
                    old["lastTransitionTime"] = transition_time;
                }
            }
        }
    }
    merged
}

/// Formats a `metav1.Time`, in whole seconds.
pub fn time(time: Timestamp) -> String {
    format!("{time:.0}")
}

pub fn condition<'a>(object: &'a Value, condition_type: &str) -> Option<&'a Value> {
    crate::json::items(&object["status"]["conditions"]).find(|condition| condition["type"] == condition_type)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_newer_generation_updates_the_condition() {
        let applied = |generation: i64, time: &str| json!({"type": "Applied", "status": "True", "observedGeneration": generation, "lastTransitionTime": time});
        assert_eq!(
            merge(&[applied(1, "then")], applied(2, "now")),
            [applied(2, "then")]
        );
    }

    /// A heartbeat does not change the transition time.
    #[test]
    fn last_transition_time_changes_only_with_the_status() {
        let ready = |status: &str, message: &str, time: &str| json!({"type": "Ready", "status": status, "reason": "R", "message": message, "lastTransitionTime": time});
        let other = json!({"type": "Other", "status": "True"});
        let mut conditions = vec![other.clone()];
        for (new, expected) in [
            (ready("True", "a", "1"), ready("True", "a", "1")),
            (ready("True", "a", "2"), ready("True", "a", "1")),
            (ready("True", "b", "3"), ready("True", "b", "1")),
            (ready("False", "b", "4"), ready("False", "b", "4")),
        ] {
            conditions = merge(&conditions, new);
            assert_eq!(conditions, [other.clone(), expected]);
        }
    }
}

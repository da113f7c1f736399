//! `metav1.Condition` lists, which several writers share by condition type.

use jiff::Timestamp;
use serde_json::Value;

/// Merges a condition into a list. An equivalent one is kept, and the transition time changes only with the status.
pub fn merge(conditions: &[Value], new: Value) -> Vec<Value> {
    let mut merged = conditions.to_vec();
    match merged
        .iter_mut()
        .find(|condition| condition["type"] == new["type"])
    {
        None => merged.push(new),
        Some(old) => {
            let same = ["status", "reason", "message", "observedGeneration"]
                .into_iter()
                .all(|field| old[field] == new[field]);
            if !same {
                let since = (old["status"] == new["status"]).then(|| old["lastTransitionTime"].clone());
                *old = new;
                if let Some(since) = since {
                    old["lastTransitionTime"] = since;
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

pub fn condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    crate::json::items(&object["status"]["conditions"]).find(|condition| condition["type"] == kind)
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
    fn the_time_changes_only_with_the_status() {
        let ready = |status: &str, message: &str, since: &str| json!({"type": "Ready", "status": status, "reason": "R", "message": message, "lastTransitionTime": since});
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

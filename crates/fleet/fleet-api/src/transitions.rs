//! The history of a ManagedCluster's `Ready` condition in the annotation [`READY_TRANSITIONS`], which is used to detect
//! flapping.

use machinery::meta;
use serde_json::Value;

use crate::annotations::READY_TRANSITIONS;

/// The number of transitions that are kept. It exceeds the threshold for flapping.
pub const MAX_RECORDED: usize = 8;

/// A change of a cluster's readiness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transition<'a> {
    /// Whether the cluster was ready from then on.
    pub ready: bool,
    /// The time of the change, in RFC 3339.
    pub at: &'a str,
}

/// Returns a cluster's transitions, oldest first. The annotation lists them separated by commas, as `+TIME` (became
/// ready) or `-TIME` (became not ready).
pub fn from_cluster(cluster: &Value) -> impl Iterator<Item = Transition<'_>> {
    let text = meta::annotation(cluster, READY_TRANSITIONS).unwrap_or_default();
    text.split(',').filter_map(|transition| {
        let (ready, at) = match transition.strip_prefix('+') {
            Some(at) => (true, at),
            None => (false, transition.strip_prefix('-')?),
        };
        Some(Transition { ready, at })
    })
}

/// Returns the annotation with the observed readiness appended, or `None` if it is already the latest entry.
pub fn updated_annotation(cluster: &Value, ready: bool, now: &str) -> Option<String> {
    let mut transitions: Vec<Transition<'_>> = from_cluster(cluster).collect();
    if transitions.last().is_some_and(|last| last.ready == ready) {
        return None;
    }
    transitions.push(Transition { ready, at: now });
    let transitions = transitions[transitions.len().saturating_sub(MAX_RECORDED)..].iter();
    let sign = |transition: &Transition<'_>| if transition.ready { '+' } else { '-' };
    let transitions: Vec<String> = transitions
        .map(|transition| format!("{}{}", sign(transition), transition.at))
        .collect();
    Some(transitions.join(","))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn records_each_transition_once_and_keeps_the_latest() {
        let mut cluster = json!({"metadata": {}});
        let mut record = |ready: bool, now: &str| {
            let updated = updated_annotation(&cluster, ready, now);
            if let Some(text) = &updated {
                meta::set_annotation(&mut cluster, READY_TRANSITIONS, text);
            }
            updated
        };
        assert_eq!(record(true, "1").as_deref(), Some("+1"));
        assert_eq!(record(true, "2"), None);
        assert_eq!(record(false, "3").as_deref(), Some("+1,-3"));
        for time in 4..=20 {
            record(time % 2 == 0, &time.to_string());
        }
        let transitions: Vec<Transition<'_>> = from_cluster(&cluster).collect();
        assert_eq!(transitions.len(), MAX_RECORDED);
        assert_eq!(
            transitions[0],
            Transition {
                ready: false,
                at: "13"
            }
        );
        assert_eq!(
            transitions[MAX_RECORDED - 1],
            Transition {
                ready: true,
                at: "20"
            }
        );
        meta::set_annotation(&mut cluster, READY_TRANSITIONS, "junk,+5,");
        assert_eq!(from_cluster(&cluster).count(), 1, "invalid entries are skipped");
    }
}

//! Garbage-collects payloads that no Description references and that are older than a grace period.

use std::sync::Arc;
use std::time::Duration;

use fleet_api::payloads;
use jiff::Timestamp;
use machinery::meta;
use serde_json::Value;

use crate::action::{Action, Next, Plan};

/// The minimum age for deletion. A payload is created before the Description that references it, and may be needed
/// again.
pub const GRACE: Duration = Duration::from_mins(10);

/// The inputs of [`plan`].
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// The stored chunks of one payload.
    pub chunks: &'a [Arc<Value>],
    /// Whether a Description references the payload.
    pub is_used: bool,
    pub now: Timestamp,
}

/// Reconciles a payload.
pub fn plan(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    if view.is_used {
        return plan;
    }
    for chunk in view.chunks.iter().filter(|it| !meta::is_deleting(it)) {
        let created = meta::creation_timestamp(chunk).parse::<Timestamp>();
        let age = created
            .ok()
            .and_then(|created| Duration::try_from(view.now.duration_since(created)).ok());
        let age = age.unwrap_or(Duration::ZERO);
        if age >= GRACE {
            plan.push(Action::delete(&payloads::PAYLOADS, chunk));
        } else {
            plan.next = Next::RequeueAfter(GRACE - age);
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn deletes_an_unused_payload_after_the_grace_period() {
        let chunk = |created: &str| {
            Arc::new(json!({"metadata": {"name": "p", "namespace": "n", "creationTimestamp": created}}))
        };
        let now: Timestamp = "2026-01-01T01:00:00Z".parse().unwrap();
        for (case, created, is_used, deletes, next) in [
            ("used", "2026-01-01T00:00:00Z", true, 0, Next::Done),
            ("old", "2026-01-01T00:00:00Z", false, 1, Next::Done),
            (
                "new",
                "2026-01-01T00:59:00Z",
                false,
                0,
                Next::RequeueAfter(Duration::from_mins(9)),
            ),
            (
                "created in the future",
                "2026-01-01T02:00:00Z",
                false,
                0,
                Next::RequeueAfter(GRACE),
            ),
            ("without a time", "", false, 0, Next::RequeueAfter(GRACE)),
        ] {
            let plan = plan(&View {
                chunks: &[chunk(created)],
                is_used,
                now,
            });
            assert_eq!((plan.actions.len(), &plan.next), (deletes, &next), "{case}");
        }
    }
}

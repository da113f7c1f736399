//! The conditions by which kstatus, and so Flux and Helm, judge an object.

use jiff::Timestamp;
use machinery::json::text;
use machinery::{builtin, conditions, meta};
use serde_json::{Value, json};

use crate::reasons::READY;

pub const RECONCILING: &str = "Reconciling";
pub const STALLED: &str = "Stalled";

/// Ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    Ready,
    Reconciling,
    /// It is not expected to become ready without a change.
    Stalled,
}

impl Health {
    /// Reads an object's conditions, which count only if they are about its current generation.
    pub fn of(object: &Value) -> Self {
        let is_true = |kind| conditions::condition(object, kind).is_some_and(|it| it["status"] == "True");
        match object["status"]["observedGeneration"] == meta::generation(object) {
            true if is_true(STALLED) => Self::Stalled,
            true if is_true(READY) => Self::Ready,
            _ => Self::Reconciling,
        }
    }

    /// Returns the type of the condition that is `True` in this state.
    pub fn condition_type(self) -> &'static str {
        match self {
            Self::Ready => READY,
            Self::Reconciling => RECONCILING,
            Self::Stalled => STALLED,
        }
    }

    /// Sets `Ready`, with the reason and message of `cause`. `Reconciling` and `Stalled` are present only while true.
    pub fn set(self, all: &mut Vec<Value>, cause: &Value, generation: i64, now: Timestamp) {
        let own = self.condition_type();
        all.retain(|it| it["type"] == own || ![RECONCILING, STALLED].contains(&text(&it["type"])));
        for kind in [READY, own] {
            let condition = json!({
                "type": kind, "status": if kind == own { "True" } else { "False" },
                "reason": cause["reason"], "message": cause["message"],
                "observedGeneration": generation, "lastTransitionTime": conditions::time(now),
            });
            *all = conditions::merge(all, condition);
        }
    }
}

/// Returns whether a template gets the status of its clusters. Tools wait for Namespaces, CRDs, ClusterRoles and classes
/// before they write the rest, so those are ready once they are stored.
pub fn has_fleet_status(template: &Value) -> bool {
    !matches!(meta::kind(template), "Namespace" | "CustomResourceDefinition")
        && (has_status_field(template) || !meta::namespace(template).is_empty())
}

/// Is false for a ConfigMap and the other built-in kinds without a `status`.
pub fn has_status_field(object: &Value) -> bool {
    builtin::schema(&meta::gvk(object)).is_none_or(|it| it.property("status").is_some())
}

/// Returns the status that is stored on a Manifest for its template.
pub fn fleet_status(manifest: &Value) -> Option<Value> {
    serde_json::from_str(meta::annotation(manifest, crate::annotations::STATUS)?)
        .ok()
        .filter(Value::is_object)
}

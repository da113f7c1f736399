//! Failures of ClusterImportPolicies and PediaClusterLifecycles, and the conditions that report them.

use jiff::Timestamp;
use k8s_client::controller::Action;
use machinery::{ApiResource, conditions, meta};
use serde_json::{Value, json};

/// The maximum number of problems that one message lists.
const MAX_LISTED: usize = 5;
/// The maximum number of characters of a condition's message.
const MAX_MESSAGE: usize = 4_096;

/// A condition's reason and message. Reasons that also exist in Clusterpedia keep Clusterpedia's spelling.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Problem {
    pub(crate) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            reason,
            message: message.into(),
        }
    }

    /// Returns a constructor for use with `map_err`.
    pub(crate) fn with_reason(reason: &'static str) -> impl Fn(String) -> Self {
        move |message| Self { reason, message }
    }

    /// Merges several problems, with the reason of the first.
    pub(crate) fn join(problems: &[Self]) -> Option<Self> {
        let listed: Vec<&str> = problems
            .iter()
            .take(MAX_LISTED)
            .map(|it| it.message.as_str())
            .collect();
        let mut message = listed.join("; ");
        if problems.len() > MAX_LISTED {
            message += &format!("; and {} more", problems.len() - MAX_LISTED);
        }
        Some(Self::new(problems.first()?.reason, message))
    }
}

/// A condition's type and state. `Ok` holds the reason of a `True` condition, and `Err` the problem of a `False` one.
pub(crate) type Condition = (&'static str, Result<&'static str, Problem>);

/// Returns the status patch that sets exactly these conditions and fields, unless the status already matches.
pub(crate) fn status_patch(
    resource: &ApiResource,
    object: &Value,
    desired: Vec<Condition>,
    mut status: Value,
    now: Timestamp,
) -> Option<Action> {
    let mut merged = object["status"]["conditions"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    merged.retain(|old| desired.iter().any(|(kind, _)| old["type"] == *kind));
    for (kind, outcome) in desired {
        let (condition_status, reason, message) = match outcome {
            Ok(reason) => ("True", reason, String::new()),
            Err(Problem { reason, message }) => {
                ("False", reason, message.chars().take(MAX_MESSAGE).collect())
            }
        };
        let condition = json!({
            "type": kind, "status": condition_status, "reason": reason, "message": message,
            "observedGeneration": meta::generation(object), "lastTransitionTime": conditions::time(now),
        });
        merged = conditions::merge(&merged, condition);
    }
    status["conditions"] = json!(merged);
    let mut fields = status.as_object().into_iter().flatten();
    let differs = fields.any(|(name, value)| object["status"][name] != *value);
    differs.then(|| Action::patch_status(resource, object, status))
}

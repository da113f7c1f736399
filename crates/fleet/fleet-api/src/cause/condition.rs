//! Stores causes in a condition's `causeGroups`.
//!
//! Writers replace a condition as a whole, and only if a standard field differs ([`machinery::conditions::merge`]). So a CRD
//! that prunes the field causes no further write. Readers accept only causes that format to the message.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Cause, Clusters, Group, Reason, join};

const FIELD: &str = "causeGroups";
/// The size limit of the field. A member cluster writes parts of it that the message, and so its limit, omits.
const MAX_BYTES: usize = 32 << 10;

/// A condition of an object.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Condition {
    #[serde(flatten)]
    standard: crd::Condition,
    /// The problems that the message lists, in machine-readable form. May be absent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    cause_groups: Vec<StoredGroup>,
}

/// Causes and, in a Subscription, the clusters that have them.
#[derive(Serialize, Deserialize, JsonSchema)]
struct StoredGroup {
    /// The causes.
    causes: Vec<Cause>,
    /// The number of affected clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<i64>")]
    affected: Option<usize>,
    /// The number of all clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<i64>")]
    total: Option<usize>,
    /// The names of the first affected clusters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    examples: Vec<String>,
    /// The number of further groups that are not listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<i64>")]
    omitted: Option<usize>,
}

// The types are not enums in the schema, so that a hub accepts those of a newer agent.
#[derive(Serialize, JsonSchema)]
pub(super) struct ReasonSchema {
    /// Such as `Unavailable`, `Outdated`, `ClusterNotReady` or `Other`.
    r#type: String,
    /// The object's state, the error, or the status of the cluster's `Ready` condition.
    detail: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct RemedySchema {
    /// `Allow`, `AllowAll`, `IgnoreFields` or `Recreate`.
    r#type: String,
    /// For `Allow`, what to grant the deployer, each as `GROUP/RESOURCE` or `RESOURCE`.
    resources: Option<Vec<String>>,
}

/// Sets a condition's message, and its causes if there are any.
pub fn set(condition: &mut Value, groups: &[Group]) {
    condition["message"] = json!(join(groups));
    let stored = json!(Vec::from_iter(groups.iter().map(|group| StoredGroup {
        causes: group.causes.clone(),
        affected: group.clusters.count.map(|it| it.0),
        total: group.clusters.count.map(|it| it.1),
        examples: group.clusters.examples.clone(),
        omitted: Some(group.omitted).filter(|it| *it > 0),
    })));
    if groups.iter().any(|it| !it.causes.is_empty()) && stored.to_string().len() <= MAX_BYTES {
        condition[FIELD] = stored;
    } else if let Some(fields) = condition.as_object_mut() {
        fields.remove(FIELD);
    }
}

/// Returns the causes of a condition. If it has only a message, that is its one cause.
pub fn groups(condition: &Value) -> Vec<Group> {
    let message = machinery::json::text(&condition["message"]);
    if message.is_empty() {
        return Vec::new();
    }
    let whole = || Group::from(vec![Cause::from(Reason::Other(message.to_owned()))]);
    stored(condition, message).unwrap_or_else(|| vec![whole()])
}

/// Returns the stored causes, if this release knows their types and they are those of `message`.
pub(super) fn stored(condition: &Value, message: &str) -> Option<Vec<Group>> {
    let stored = Vec::<StoredGroup>::deserialize(condition.get(FIELD)?).ok()?;
    let groups = Vec::from_iter(stored.into_iter().map(|group| Group {
        causes: group.causes,
        clusters: Clusters {
            count: group.affected.zip(group.total),
            has_more: group.affected > Some(group.examples.len()),
            examples: group.examples,
        },
        omitted: group.omitted.unwrap_or(0),
    }));
    (join(&groups) == message).then_some(groups)
}

//! Pre-pull: a cluster pulls a version's new images before a Rollout updates it.
//!
//! The Rollout names its attempt on the Base ([`crate::base_state`]). The controllers render a [`Request`] from that version
//! onto one of the cluster's Descriptions, and the deployer answers in `status.prePull` there.

use crd_derive::View;
use machinery::meta;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::entry::Digest;
use crate::feed::Feed;

/// On a Description: a [`Request`] as JSON.
pub const REQUEST: &str = "apps.tombolo.io/pre-pull-request";
/// On the pods and Secrets that a deployer creates in a member for a request: its cluster namespace.
pub const LABEL: &str = "apps.tombolo.io/pre-pull";
/// The start of the names of those pods and Secrets. An object with only a copy of the label is not one of them.
pub const NAME_PREFIX: &str = "pre-pull-";
/// The maximum length of a message, in characters.
const MESSAGE_LIMIT: usize = 500;

/// The images that a cluster must pull.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Request {
    /// See [`attempt`].
    pub attempt: String,
    pub workloads: Vec<Workload>,
    /// The version's pull secrets in the workloads' namespaces, as [entries](crate::entry).
    pub secrets: Vec<Value>,
    /// What is not pulled in advance, and why.
    pub warnings: Vec<String>,
}

/// A workload that has new images.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Workload {
    pub object: Feed,
    /// The label selector of its pods, or null.
    pub selector: Value,
    /// What a pull needs of its pods' spec. `containers` has one container for each new image.
    pub pod: Value,
    /// The names of the pull secrets that the version gives to its ServiceAccount.
    pub account_secrets: Vec<String>,
    /// The ServiceAccount that deploys it, as `NAMESPACE/NAME`.
    pub deployed_by: Option<String>,
}

impl Request {
    /// Returns a Description's request, and the digest by which a report names it.
    pub fn of(description: &Value) -> Option<(Self, String)> {
        let text = meta::annotation(description, REQUEST)?;
        let digest = Digest::from_bytes(text.as_bytes()).hex()[..16].to_owned();
        Some((serde_json::from_str(text).ok()?, digest))
    }
}

/// Names one attempt to roll out a version, so that a retry does not read the reports of the attempt before.
pub fn attempt(version: &str, started: jiff::Timestamp) -> String {
    format!("{version}/{}", started.as_second())
}

/// Returns the version of an [`attempt`].
pub fn version_of(attempt: &str) -> &str {
    attempt.split('/').next().unwrap_or_default()
}

/// Shortens a message for a status.
pub fn shorten(message: &str) -> String {
    message.chars().take(MESSAGE_LIMIT).collect()
}

/// The progress of a cluster that pulls the next version's images.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct PrePullStatus {
    /// The digest of the request that this status is based on.
    pub request: String,
    /// The current phase.
    pub phase: PrePullPhase,
    /// Number of nodes that need images.
    pub nodes: i32,
    /// Number of those that have them all.
    pub pulled: i32,
    /// The latest error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// The phase of a pre-pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema, View)]
pub enum PrePullPhase {
    /// Nodes are pulling.
    Pulling,
    /// All nodes have the images.
    Pulled,
    /// The remaining nodes are offline, or their pods were refused.
    Stalled,
    /// An image does not exist, or its registry denies it.
    Failed,
}

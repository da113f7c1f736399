//! The schema of a Source's `spec.report` and `status.report`.

use crd_derive::View;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::SecretName;

/// Where a Source posts the status of each commit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ReportSpec {
    /// The API to post to.
    pub provider: ReportProvider,
    /// The Secret with the key `token`, or with the keys of a GitHub App.
    pub secret_ref: SecretName,
    /// The webhook's URL, or the base URL of the Git host's API. Defaults to the API of the repository's host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("maxLength" = 2048))]
    pub url: Option<String>,
    /// The name of the commit status. Defaults to `tombolo/NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("minLength" = 1, "maxLength" = 255))]
    pub context: Option<String>,
}

/// An API that takes commit statuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum ReportProvider {
    /// GitHub or GitHub Enterprise.
    #[serde(rename = "github")]
    Github,
    /// GitLab.
    #[serde(rename = "gitlab")]
    Gitlab,
    /// Gitea or Forgejo.
    #[serde(rename = "gitea")]
    Gitea,
    /// Signed JSON to a URL.
    #[serde(rename = "webhook")]
    Webhook,
}

/// The commit statuses that a Source has posted or has yet to post.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ReportStatus {
    /// A digest of the URL and context that they are for.
    pub endpoint_digest: String,
    /// Those of the current commits, and unposted ones of earlier commits, oldest first.
    pub commits: Vec<CommitStatus>,
}

/// The status of one commit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct CommitStatus {
    /// The commit ID or the artifact's digest.
    pub id: String,
    /// The full name of its branch or tag.
    pub resolved_ref: String,
    /// How its delivery stands.
    pub state: CommitState,
    /// Machine-readable reason, in CamelCase.
    pub reason: String,
    /// Human-readable details.
    pub message: String,
    /// The Subscription that the status links to, if any.
    pub subscription: String,
    /// When the status last changed.
    pub changed_at: String,
    /// Whether the host has accepted this status.
    pub posted: bool,
    /// How many statuses the host has accepted for the commit.
    pub post_count: i32,
}

/// How the delivery of a commit stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum CommitState {
    /// It is being delivered, or waits.
    Pending,
    /// It has been available in all clusters.
    Success,
    /// It was refused, has failed, or was rolled back.
    Failure,
    /// It was superseded, or its Source was deleted, while it was pending.
    Canceled,
}

/// A commit that is not applied.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct AttemptedRevision {
    /// The commit ID or the artifact's digest.
    pub id: String,
    /// The full name of its branch or tag.
    pub resolved_ref: String,
}

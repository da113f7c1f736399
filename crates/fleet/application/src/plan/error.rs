//! Why an edit cannot be planned.

use fleet_client::SubscriptionName;

use crate::ErrorKind;

/// Why an edit cannot be planned.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    #[error(
        "{title}: cannot plan a {kind}: plan takes Subscriptions, Overrides, Globalizations, Localizations, \
         HelmCharts and templates"
    )]
    UnsupportedKind { title: String, kind: String },
    /// The Subscription whose deletion is planned does not exist.
    #[error("Subscription {0} not found")]
    NoSubscription(SubscriptionName),
    #[error("Subscription {name:?}: {reason}")]
    InvalidSubscription { name: String, reason: String },
    #[error("cannot compare Description {namespace}/{name}: {problem}")]
    UnreadableDescription {
        namespace: String,
        name: String,
        problem: String,
    },
}

impl PlanError {
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::UnsupportedKind { .. } | Self::InvalidSubscription { .. } => ErrorKind::Usage,
            Self::NoSubscription(_) | Self::UnreadableDescription { .. } => ErrorKind::Missing,
        }
    }
}

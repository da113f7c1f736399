//! Why something is not applied or available, as values.
//!
//! A condition has its causes as values ([`set`], [`groups`]), beside a message that is formatted from them. A deployer
//! lists [`Cause`]s: `Kind name: why; Kind name: why`. A controller lists [`Group`]s:
//! `2 of 3 cluster(s): CAUSES (a, b); 1 of 3 cluster(s): CAUSES (c)`.
//!
//! A message without values, such as one of Clusternet's agent, is one cause with the whole text.

mod condition;
mod message;

use std::collections::BTreeSet;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) use self::condition::Condition;
pub use self::condition::{groups, set};
pub use self::message::{Message, keep_first, keep_within};
use crate::annotations;
use crate::feed::Feed;

/// The text of [`Reason::Undivided`].
pub const UNDIVIDED_MESSAGE: &str = "no subscriber of the selected clusters has a weight above 0, so replicas are \
     not divided: each cluster gets all of them";

/// Why an object is unavailable in a cluster whose Descriptions lack it.
pub const NOT_DELIVERED: &str = "is not delivered";

const SEPARATOR: &str = "; ";
/// Begins every wording of a missing permission.
const ALLOW: &str = "`tombolo join --allow";

/// One problem. It names no cluster or Subscription, so the same problem is an equal value wherever it occurs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Cause {
    /// The object that it is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<Feed>,
    /// What is wrong.
    #[schemars(with = "condition::ReasonSchema")]
    pub reason: Reason,
    /// What the user can do about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<condition::RemedySchema>")]
    pub remedy: Option<Remedy>,
}

/// What is wrong.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(tag = "type", content = "detail")]
pub enum Reason {
    /// A bound cluster has no ManagedCluster.
    ClusterUnknown,
    /// Holds the status of the cluster's `Ready` condition.
    ClusterNotReady(String),
    ChangeSetIncomplete,
    NothingDelivered,
    /// No deployer has reported on the Description.
    Unreported,
    /// The deployer has started to apply the Description.
    Pending,
    /// The cluster lacks the latest edit.
    Outdated,
    /// The cluster lacks the latest edit, or a deletion, because it is paused.
    Paused,
    /// The Subscription has no weights to divide replicas by.
    Undivided,
    /// The object is not healthy. Holds a predicate, such as `has 1 of 2 replicas ready`.
    Unavailable(String),
    /// A permission is missing. Holds a message that includes the remedy, in Helm's wording or truncated.
    NeedsPermission(String),
    /// Holds any other message.
    Other(String),
}

/// What the user can do about a cause.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(tag = "type", content = "resources")]
pub enum Remedy {
    /// Grant the deployer these resources, each as `GROUP/RESOURCE` or `RESOURCE`. A member cluster wrote the names,
    /// so validate them before they go into a command.
    Allow(BTreeSet<String>),
    /// Grant the deployer all permissions.
    AllowAll,
    /// Leave the contested fields to the member cluster.
    IgnoreFields,
    /// Let the deployer delete and recreate the object.
    Recreate,
}

/// Causes, and the clusters that have them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Group {
    pub causes: Vec<Cause>,
    pub clusters: Clusters,
    /// The number of groups after this one that the message omits.
    pub omitted: usize,
}

/// The clusters of a [`Group`]. It is empty if the message does not name any.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Clusters {
    /// The number of affected clusters, and of all clusters.
    pub count: Option<(usize, usize)>,
    /// The names of the first ones.
    pub examples: Vec<String>,
    /// Whether there are more than the examples.
    pub has_more: bool,
}

impl From<Reason> for Cause {
    fn from(reason: Reason) -> Self {
        Self {
            object: None,
            reason,
            remedy: None,
        }
    }
}

impl From<Vec<Cause>> for Group {
    fn from(causes: Vec<Cause>) -> Self {
        Self {
            causes,
            ..Self::default()
        }
    }
}

impl Cause {
    /// Returns a cause that is about an object.
    pub fn about(object: Feed, reason: Reason) -> Self {
        Self {
            object: Some(object),
            ..reason.into()
        }
    }

    /// Returns the cause for a long error, which starts with the missing permission so that truncation keeps it.
    /// `resource` is `None` if only all permissions suffice.
    pub fn needs_permission(resource: Option<&str>, error: &str) -> Self {
        let flags = resource.map_or_else(|| "-all`".to_owned(), |it| format!(" {it}` or `--allow-all`"));
        Self {
            remedy: Some(resource.map_or(Remedy::AllowAll, Remedy::allow)),
            ..Reason::NeedsPermission(format!("the deployer needs {ALLOW}{flags}: {error}")).into()
        }
    }

    /// Returns the first clause, without the object.
    pub fn headline(&self) -> String {
        let mut text = Self {
            object: None,
            ..self.clone()
        }
        .to_string();
        text.truncate(text.find(SEPARATOR).unwrap_or(text.len()));
        text
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(object) = &self.object {
            let is_predicate = matches!(self.reason, Reason::Unavailable(_));
            write!(f, "{object}{}", if is_predicate { " " } else { ": " })?;
        }
        write!(f, "{}", self.reason)?;
        match &self.remedy {
            Some(remedy) if !matches!(self.reason, Reason::NeedsPermission(_)) => write!(f, " ({remedy})"),
            Some(_) | None => Ok(()),
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ClusterUnknown => "the cluster is not known",
            Self::ClusterNotReady(status) => {
                return write!(f, "the cluster is not ready (Ready is {status})");
            }
            Self::ChangeSetIncomplete => "edits are waiting for an incomplete change set",
            Self::NothingDelivered => "nothing is delivered yet",
            Self::Unreported => "the Description is not applied yet",
            Self::Pending => "the Description is in phase Pending",
            Self::Outdated => "the latest generation is not applied yet",
            Self::Paused => "the cluster is paused",
            Self::Undivided => UNDIVIDED_MESSAGE,
            Self::Unavailable(text) | Self::NeedsPermission(text) | Self::Other(text) => text,
        })
    }
}

impl Remedy {
    /// Returns whether it grants the deployer permissions.
    pub fn is_grant(&self) -> bool {
        matches!(self, Self::Allow(_) | Self::AllowAll)
    }

    /// Returns the remedy for one `GROUP/RESOURCE` or `RESOURCE`.
    pub fn allow(resource: &str) -> Self {
        Self::Allow(BTreeSet::from([resource.to_owned()]))
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Allow(resources) => {
                let resources = Vec::from_iter(resources.iter().map(String::as_str)).join(" --allow ");
                write!(f, "grant it with {ALLOW} {resources}` or `--allow-all`")
            }
            Self::AllowAll => write!(f, "{ALLOW}-all` lets the deployer grant them"),
            Self::IgnoreFields => write!(
                f,
                "to leave a field to the member cluster, remove it from the template or list it in the annotation {}",
                annotations::IGNORE_FIELDS
            ),
            Self::Recreate => write!(
                f,
                "to have it deleted and recreated, annotate the template with {}=true",
                annotations::RECREATE
            ),
        }
    }
}

impl Group {
    /// Returns the group for causes in `count` of `total` clusters.
    pub fn new(causes: Vec<Cause>, (count, total): (usize, usize), examples: Vec<String>) -> Self {
        Self {
            causes,
            clusters: Clusters {
                count: Some((count, total)),
                has_more: count > examples.len(),
                examples,
            },
            omitted: 0,
        }
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((count, total)) = self.clusters.count {
            write!(f, "{count} of {total} cluster(s): ")?;
        }
        f.write_str(&join(&self.causes))?;
        if !self.clusters.examples.is_empty() {
            let more = if self.clusters.has_more { ", …" } else { "" };
            write!(f, " ({}{more})", self.clusters.examples.join(", "))?;
        }
        if self.omitted > 0 {
            write!(f, "{SEPARATOR}and {} more cause(s)", self.omitted)?;
        }
        Ok(())
    }
}

/// Returns the message that lists causes or groups.
pub fn join(items: &[impl ToString]) -> String {
    Vec::from_iter(items.iter().map(ToString::to_string)).join(SEPARATOR)
}

/// Like [`join`], but only counts the items that would make the message longer than `limit` bytes.
pub fn join_within(items: &[impl ToString], limit: usize) -> String {
    let mut text = String::new();
    for (index, item) in items.iter().enumerate() {
        let next = item.to_string();
        if index > 0 {
            if text.len() + next.len() > limit {
                return format!("{text}{SEPARATOR}and {} more", items.len() - index);
            }
            text.push_str(SEPARATOR);
        }
        text.extend(next.chars().take(limit));
    }
    text
}

#[cfg(test)]
#[path = "cause_tests.rs"]
mod tests;

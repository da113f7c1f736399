//! Pauses, which stop updates, repairs and deletions in a member cluster.
//!
//! A [`Pause`] is an annotation of a ManagedCluster or Subscription, which the controllers remove when it expires. They
//! list the pauses in effect on each Description, and its deployer confirms that list in the condition [`PAUSED`].

use std::fmt;

use jiff::Timestamp;
use machinery::{conditions, meta};
use serde_json::{Value, json};

use crate::reasons::PAUSED;

/// On a ManagedCluster: the [`Pause`] of all its Subscriptions.
pub const CLUSTER: &str = "clusters.tombolo.io/paused";
/// On a Subscription, followed by a cluster namespace: its [`Pause`] in that cluster.
const SUBSCRIPTION_PREFIX: &str = "paused.apps.tombolo.io/";
/// On a Description, set by the controllers: the comma-separated [IDs](Pause::id) of the pauses in effect.
pub const IN_EFFECT: &str = "apps.tombolo.io/pauses";

/// The number of pending changes that a Description lists, and the bytes of each.
const MAX_CHANGES: usize = 50;
const MAX_CHANGE_BYTES: usize = 500;

/// A pause of one cluster. Its texts come from users.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pause {
    /// The user who paused the cluster, or empty.
    pub by: String,
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    pub reason: String,
    /// A new value makes the deployer confirm the pause again, with a current list of pending changes.
    pub requested: Option<Timestamp>,
}

impl Pause {
    /// Parses an annotation. Any text that is not a JSON object is the reason of a pause without an end.
    pub fn parse(text: &str) -> Self {
        let fields = serde_json::from_str(text).ok().filter(Value::is_object);
        let fields = fields.unwrap_or_else(|| json!({"reason": text}));
        let field = |name: &str| fields[name].as_str().unwrap_or_default();
        Self {
            by: field("by").to_owned(),
            since: field("since").parse().ok(),
            until: field("until").parse().ok(),
            reason: field("reason").to_owned(),
            requested: field("requested").parse().ok(),
        }
    }

    pub fn to_annotation(&self) -> String {
        let fields = [
            ("by", self.by.clone()),
            ("since", self.since.map(conditions::time).unwrap_or_default()),
            ("until", self.until.map(conditions::time).unwrap_or_default()),
            ("reason", self.reason.clone()),
            (
                "requested",
                self.requested.map(|it| it.to_string()).unwrap_or_default(),
            ),
        ];
        Value::from_iter(fields.into_iter().filter(|it| !it.1.is_empty())).to_string()
    }

    /// Identifies the request that a deployer confirms.
    pub fn id(&self) -> String {
        self.requested.unwrap_or_default().to_string()
    }

    /// Returns the pause of a whole ManagedCluster.
    pub fn of_cluster(cluster: &Value) -> Option<Self> {
        meta::annotation(cluster, CLUSTER).map(Self::parse)
    }

    /// Returns a Subscription's own pauses, each with its cluster namespace.
    pub fn of_subscription(subscription: &Value) -> impl Iterator<Item = (&str, Self)> {
        let annotations = machinery::json::entries(&subscription["metadata"]["annotations"]);
        annotations.filter_map(|(key, text)| {
            Some((
                key.strip_prefix(SUBSCRIPTION_PREFIX)?,
                Self::parse(text.as_str()?),
            ))
        })
    }

    /// Returns the pauses that hold a Subscription in a ManagedCluster: the cluster's, and then its own.
    pub fn all(subscription: &Value, cluster: &Value) -> Vec<Self> {
        let own = meta::annotation(subscription, &subscription_key(meta::namespace(cluster)));
        Self::of_cluster(cluster)
            .into_iter()
            .chain(own.map(Self::parse))
            .collect()
    }
}

/// Such as `paused by admin since 2026-01-31T03:10:00Z until 2026-01-31T07:10:00Z: hotfix`.
impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [since, until] = [self.since, self.until].map(|it| it.map(conditions::time).unwrap_or_default());
        let parts = [
            (" by ", &self.by),
            (" since ", &since),
            (" until ", &until),
            (": ", &self.reason),
        ];
        f.write_str("paused")?;
        let mut present = parts.into_iter().filter(|it| !it.1.is_empty());
        present.try_for_each(|(label, text)| write!(f, "{label}{text}"))
    }
}

/// Returns the key of the annotation that pauses a Subscription in one cluster.
pub fn subscription_key(cluster_namespace: &str) -> String {
    format!("{SUBSCRIPTION_PREFIX}{cluster_namespace}")
}

/// Returns a Description's [`IN_EFFECT`], if it is paused.
pub fn in_effect(description: &Value) -> Option<&str> {
    meta::annotation(description, IN_EFFECT)
}

/// A deployer's report that it has stopped writing a Description's objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Confirmation {
    /// The value of [`IN_EFFECT`] that it has seen.
    pub pauses: String,
    /// What it would change without the pauses. They name objects and fields, and never values.
    pub changes: Vec<String>,
}

impl Confirmation {
    /// Reads the condition of a Description.
    pub fn of(description: &Value) -> Option<Self> {
        let message = conditions::condition(description, PAUSED)?["message"].as_str()?;
        let mut lines = message.lines().map(str::to_owned);
        Some(Self {
            pauses: lines.next()?,
            changes: lines.collect(),
        })
    }

    pub fn includes(&self, pause: &Pause) -> bool {
        self.pauses.split(',').any(|it| it == pause.id())
    }

    pub fn to_condition(&self, now: Timestamp) -> Value {
        let listed = self.changes.iter().take(MAX_CHANGES);
        let mut lines = vec![self.pauses.clone()];
        lines.extend(listed.map(|it| it[..it.floor_char_boundary(MAX_CHANGE_BYTES)].replace('\n', " ")));
        if self.changes.len() > MAX_CHANGES {
            lines.push(format!("and {} more", self.changes.len() - MAX_CHANGES));
        }
        json!({
            "type": PAUSED, "status": "True", "reason": "Confirmed", "message": lines.join("\n"),
            "lastTransitionTime": conditions::time(now),
        })
    }
}

//! A commit's drops go last: objects that leave one application wait for the *receivers*, the others that the commit changes.
//!
//! A Source notes its [`Changes`] and each waiting [`Drop`] on its Subscription. The controllers note on each Description how far the
//! receivers are in that cluster ([`Progress`]), and the deployer keeps the objects until then.

use std::collections::BTreeMap;

use machinery::json::{entries, items};
use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::feed::Feed;

/// On a Subscription: its [`Changes`].
pub const CHANGES: &str = "apps.tombolo.io/changes";
/// On a Subscription: a list of [`Drop`]s.
pub const WAITING: &str = "apps.tombolo.io/waiting-drops";
/// On a Description: the [`Progress`].
pub const PROGRESS: &str = "apps.tombolo.io/drop-progress";
/// On a Subscription, followed by a cluster's namespace: a relabel has dropped objects there, and the Source has yet to record that.
const RELABELED: &str = "relabeled.apps.tombolo.io/";

/// The most bytes that a Subscription's drops take with their lists of objects.
const MAX_BYTES: usize = 48 << 10;
const MAX_CHANGES: usize = 5;

/// What commits have changed in an application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Changes {
    /// The [short IDs](short_id) of the last commits that changed it, oldest first.
    pub commits: Vec<String>,
    /// A digest of its charts and their values.
    pub charts: String,
}

/// Abbreviates the ID of a commit or artifact.
pub fn short_id(id: &str) -> String {
    id.trim_start_matches("sha256:").chars().take(10).collect()
}

impl Changes {
    /// Returns `None` unless a Source that records drops has applied the Subscription.
    pub fn of(subscription: &Value) -> Option<Self> {
        serde_json::from_str(meta::annotation(subscription, CHANGES)?).ok()
    }

    /// Notes that a commit changes the application.
    pub fn add(&mut self, commit: &str) {
        self.commits.retain(|it| *it != short_id(commit));
        self.commits.push(short_id(commit));
        self.commits
            .drain(..self.commits.len().saturating_sub(MAX_CHANGES));
    }
}

/// The objects that a commit or a relabel takes from an application, and what they wait for.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Drop {
    /// The last commit that had the objects.
    pub since: String,
    /// For a relabel, the namespaces of its clusters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub clusters: Vec<String>,
    /// The application's revision from which they return if a receiver goes back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// `None` stands for all that the application drops.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<Vec<Feed>>,
    /// Whether the commit changes a chart of the application, or of a receiver that is stable. Only the members know what that drops or
    /// takes over, and neither can return.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub charts: bool,
    /// While the receivers are not all known, a Source that has yet to read the commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reader: Option<String>,
    pub receivers: Vec<Receiver>,
}

/// An application that a [`Drop`] waits for.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Receiver {
    /// Its Source and Subscription, as `NAMESPACE/NAME`.
    pub name: String,
    /// Its first revision that is known to have the commit, or `None` while it cannot apply that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Until then, the selector of the clusters that could get it. `None` selects all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selector: Option<Value>,
    /// Its newest revision whose commit the application that drops has read too. A later one may be from a revert, which gives the
    /// objects back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checked: Option<u64>,
}

fn relabeled(subscription: &Value) -> impl Iterator<Item = &str> {
    entries(&subscription["metadata"]["annotations"]).filter_map(|it| it.0.strip_prefix(RELABELED))
}

/// Returns the merge patch that asks a Subscription's Source to record a relabel.
pub fn relabel_request(cluster: &Value) -> Value {
    let key = format!("{RELABELED}{}", meta::namespace(cluster));
    json!({"metadata": {"annotations": {key: meta::resource_version(cluster)}}})
}

/// Returns a Subscription's waiting drops.
pub fn of(subscription: &Value) -> Vec<Drop> {
    let unknown = || Drop {
        reader: Some(meta::namespaced_name(subscription)),
        ..Drop::default()
    };
    let stored = meta::annotation(subscription, WAITING)
        .map(|it| serde_json::from_str(it).unwrap_or_else(|_| vec![unknown()]));
    let (mut all, clusters): (Vec<Drop>, Vec<_>) = (
        stored.unwrap_or_default(),
        relabeled(subscription).map(str::to_owned).collect(),
    );
    all.extend((!clusters.is_empty()).then(|| Drop {
        clusters,
        ..unknown()
    }));
    all
}

/// Returns the merge patch that replaces a Subscription's drops, unless it has these.
pub fn patch(subscription: &Value, mut all: Vec<Drop>) -> Option<Value> {
    while json!(all).to_string().len() > MAX_BYTES
        && let Some(largest) = all
            .iter_mut()
            .filter(|it| it.objects.is_some())
            .max_by_key(|it| it.objects.as_ref().map(Vec::len))
    {
        largest.objects = None;
    }
    let text = (!all.is_empty()).then(|| json!(all).to_string());
    let mut annotations =
        Vec::from_iter(relabeled(subscription).map(|it| (format!("{RELABELED}{it}"), None)));
    annotations.extend(
        (meta::annotation(subscription, WAITING) != text.as_deref()).then(|| (WAITING.to_owned(), text)),
    );
    annotations.first()?;
    Some(
        json!({"metadata": {"resourceVersion": meta::resource_version(subscription), "annotations": Value::from_iter(annotations)}}),
    )
}

impl Drop {
    /// Changes with every field, so that no [`Progress`] outlives the receivers that it is about.
    pub fn key(&self) -> String {
        crate::entry::Digest::from_bytes(json!(self).to_string().as_bytes()).hex()[..12].to_owned()
    }

    pub fn applies_to(&self, cluster_namespace: &str) -> bool {
        self.clusters.is_empty() || self.clusters.iter().any(|it| it == cluster_namespace)
    }

    pub fn has(&self, feed: &Feed) -> bool {
        self.objects
            .as_ref()
            .is_none_or(|all| all.iter().any(|it| it.is_same(feed)))
    }

    /// Returns what it waits for in a cluster of which nothing is known.
    pub fn initial_wait(&self) -> Option<Wait> {
        let receiver = self
            .reader
            .as_ref()
            .or(self.receivers.first().map(|it| &it.name))?;
        Some(Wait {
            receiver: receiver.clone(),
            is_data_only: false,
        })
    }
}

/// What a [`Drop`] waits for in one cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Wait {
    pub receiver: String,
    /// Whether all receivers run the commit there, and this one may still be rolled back.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_data_only: bool,
}

/// What each drop waits for in a cluster, if anything, by its [key](Drop::key).
pub type Progress = BTreeMap<String, Option<Wait>>;

pub fn progress(description: &Value) -> Progress {
    meta::annotation(description, PROGRESS)
        .and_then(|it| serde_json::from_str(it).ok())
        .unwrap_or_default()
}

/// Returns whether dropping an object revokes access from people, which does not wait for a receiver.
pub fn is_revocation(object: &Value) -> bool {
    meta::kind(object).ends_with("RoleBinding")
        && items(&object["subjects"]).any(|it| it["kind"] == "User" || it["kind"] == "Group")
}

#[cfg(test)]
mod tests {
    use machinery::patch::merge_patch;

    use super::*;

    #[test]
    fn a_relabel_waits_until_the_source_has_recorded_it() {
        let mut subscription = json!({"metadata": {"namespace": "shop", "name": "web"}});
        assert_eq!(patch(&subscription, Vec::new()), None);
        merge_patch(
            &mut subscription,
            &relabel_request(&json!({"metadata": {"namespace": "one"}})),
        );
        let all = of(&subscription);
        assert!(all[0].applies_to("one") && !all[0].applies_to("two") && all[0].initial_wait().is_some());
        for desired in [all, Vec::new()] {
            let change = patch(&subscription, desired.clone()).unwrap();
            merge_patch(&mut subscription, &change);
            assert_eq!(
                (of(&subscription), patch(&subscription, desired.clone())),
                (desired, None)
            );
        }
    }

    #[test]
    fn a_list_that_is_too_long_or_damaged_keeps_everything() {
        let feed = |number: usize| {
            Feed::from_value(&json!({"apiVersion": "v1", "kind": "ConfigMap", "name": number.to_string()}))
        };
        let drop = |count| Drop {
            objects: Some((0..count).map(feed).collect()),
            ..Drop::default()
        };
        let stored = of(&patch(&Value::Null, vec![drop(1), drop(5000)]).unwrap());
        assert_eq!(
            stored.iter().map(|it| it.has(&feed(9999))).collect::<Vec<_>>(),
            [false, true]
        );
        let damaged = of(&json!({"metadata": {"annotations": {WAITING: "[{"}}}));
        assert!(damaged[0].has(&feed(0)) && damaged[0].initial_wait().is_some());
    }

    #[test]
    fn only_the_last_commits_are_kept() {
        let mut changes = Changes::default();
        "a b c d e f c".split(' ').for_each(|it| changes.add(it));
        assert_eq!(changes.commits, ["b", "d", "e", "f", "c"]);
    }
}

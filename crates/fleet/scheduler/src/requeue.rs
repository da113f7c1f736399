//! Decides which Subscriptions to requeue when a ManagedCluster changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use machinery::selector::LabelSelector;
use placement::model::selects;
use placement::taints::Taint;
use placement::{Cluster, FailOver, Subscription};
use serde_json::Value;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedCluster {
    pub cluster: Arc<Cluster>,
}

impl CachedCluster {
    /// Returns `None` if the ManagedCluster has no namespace or name.
    pub fn from_value(object: &Value, config: &placement::Config) -> Option<Self> {
        Some(Self {
            cluster: Arc::new(config.cluster(object)?),
        })
    }

    /// Returns the cluster with a time on every taint, taking a missing one from `before`, or else `now`. As in
    /// Kubernetes, a scheduler restart resets the toleration period of such a taint.
    pub fn with_taint_times(&self, before: Option<&Cluster>, now: Timestamp) -> Arc<Cluster> {
        if self.cluster.taints.iter().all(|taint| taint.since.is_some()) {
            return Arc::clone(&self.cluster);
        }
        let mut cluster = Cluster::clone(&self.cluster);
        for taint in &mut cluster.taints {
            let is_same = |old: &&Taint| old.key == taint.key && old.effect == taint.effect;
            let old = before.and_then(|before| before.taints.iter().find(is_same));
            taint.since = taint.since.or(old.and_then(|old| old.since)).or(Some(now));
        }
        Arc::new(cluster)
    }
}

/// Returns whether a change from `old` to `new` can affect any Subscription.
///
/// Labels, taints, what rules read, creation, deletion and the start of a deletion can; a heartbeat cannot. A readiness transition
/// counts once, and not at all with the gate `FailOver` off.
pub fn is_relevant(old: Option<&CachedCluster>, new: Option<&CachedCluster>, fail_over: FailOver) -> bool {
    match (old, new) {
        (Some(old), Some(new)) => !is_same_except_labels(old, new, fail_over) || labels_differ(old, new),
        (None, None) => false,
        (None, Some(_)) | (Some(_), None) => true,
    }
}

/// Indexes Subscriptions by subscriber selector, so that a cluster change is matched once against each distinct
/// selector.
#[derive(Debug, Clone)]
pub struct SelectorIndex<K>(BTreeMap<LabelSelector, BTreeSet<K>>);

impl<K> Default for SelectorIndex<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> SelectorIndex<K> {
    pub fn add(&mut self, key: &K, subscription: &Subscription) {
        for selector in subscription.selectors() {
            match self.0.get_mut(selector) {
                Some(keys) => {
                    keys.insert(key.clone());
                }
                None => {
                    let keys = BTreeSet::from([key.clone()]);
                    self.0.insert(selector.clone(), keys);
                }
            }
        }
    }

    pub fn remove(&mut self, key: &K, subscription: &Subscription) {
        for selector in subscription.selectors() {
            if let Some(keys) = self.0.get_mut(selector) {
                keys.remove(key);
                if keys.is_empty() {
                    self.0.remove(selector);
                }
            }
        }
    }

    /// Returns the Subscriptions to requeue for a change: those that select the old or the new cluster, and those of
    /// `others` that are bound to it, because dynamic division leaves replicas in clusters that no longer match. A
    /// label-only change affects only those whose match result changes, unless the scheduler has rules.
    pub fn affected<'a>(
        &'a self,
        old: Option<&CachedCluster>,
        new: Option<&CachedCluster>,
        fail_over: FailOver,
        others: impl Iterator<Item = &'a K>,
        is_bound: impl Fn(&K) -> bool,
    ) -> BTreeSet<&'a K> {
        if !is_relevant(old, new, fail_over) {
            return BTreeSet::new();
        }
        let relabelled = old
            .zip(new)
            .is_some_and(|(old, new)| is_same_except_labels(old, new, fail_over));
        let matches = |cached: Option<&CachedCluster>, selector| {
            cached.is_some_and(|it| selects(selector, &it.cluster.labels))
        };
        let mut affected = BTreeSet::new();
        for (selector, keys) in &self.0 {
            let (matched, matches_now) = (matches(old, selector), matches(new, selector));
            if if relabelled {
                matched != matches_now
            } else {
                matched || matches_now
            } {
                affected.extend(keys);
            }
        }
        if !relabelled {
            affected.extend(others.filter(|key| is_bound(key)));
        }
        affected
    }
}

fn labels_differ(old: &CachedCluster, new: &CachedCluster) -> bool {
    old.cluster.labels != new.cluster.labels
}

fn is_same_except_labels(old: &CachedCluster, new: &CachedCluster, fail_over: FailOver) -> bool {
    let Cluster {
        key,
        labels: _,
        taints,
        deleting,
        id,
        predictor,
        health,
        variable,
    } = &*old.cluster;
    *key == new.cluster.key
        && *taints == new.cluster.taints
        && *deleting == new.cluster.deleting
        && *id == new.cluster.id
        && *predictor == new.cluster.predictor
        && *variable == new.cluster.variable
        && health.paused == new.cluster.health.paused
        && (fail_over == FailOver::Off || *health == new.cluster.health)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn remembers_when_a_taint_was_added() {
        let tainted = |taint: serde_json::Value| {
            let object = json!({"metadata": {"namespace": "ns", "name": "c"}, "spec": {"taints": [taint]}});
            CachedCluster::from_value(&object, &placement::Config::default()).unwrap()
        };
        let at = |seconds: i64| Timestamp::from_second(seconds).unwrap();
        let first = tainted(json!({"key": "k", "effect": "NoExecute"})).with_taint_times(None, at(10));
        assert_eq!(first.taints[0].since, Some(at(10)));
        let later = tainted(json!({"key": "k", "value": "v", "effect": "NoExecute"}));
        assert_eq!(
            later.with_taint_times(Some(&first), at(20)).taints[0].since,
            Some(at(10))
        );
        let other = tainted(json!({"key": "other", "effect": "NoExecute"}));
        assert_eq!(
            other.with_taint_times(Some(&first), at(20)).taints[0].since,
            Some(at(20))
        );
        let explicit =
            tainted(json!({"key": "k", "effect": "NoExecute", "timeAdded": "1970-01-01T00:00:05Z"}));
        assert_eq!(
            explicit.with_taint_times(Some(&first), at(20)).taints[0].since,
            Some(at(5))
        );
    }

    /// Parses `label [ready] [taint] [deleting]`. An empty string means no cluster.
    fn parse_cluster(text: &str) -> Option<CachedCluster> {
        let label = text.split(' ').next().filter(|label| !label.is_empty())?;
        let mut object =
            json!({"metadata": {"namespace": "ns", "name": "c", "labels": {"area": label}}, "spec": {}});
        let status = if text.contains("ready") { "True" } else { "Unknown" };
        object["status"]["conditions"] = json!([{"type": "Ready", "status": status}]);
        if text.contains("taint") {
            object["spec"]["taints"] = json!([{"key": "k", "value": "v", "effect": "NoSchedule"}]);
        }
        if text.contains("also") {
            object["metadata"]["labels"]["also"] = json!("this");
        }
        if text.contains("deleting") {
            object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        CachedCluster::from_value(&object, &placement::Config::default())
    }

    fn requeued<'a>(
        subscriptions: &BTreeMap<&'a str, Subscription>,
        old: &str,
        new: &str,
        fail_over: FailOver,
    ) -> Vec<&'a str> {
        let mut index = SelectorIndex::default();
        for (key, subscription) in subscriptions {
            index.add(key, subscription);
        }
        let (old, new) = (parse_cluster(old), parse_cluster(new));
        let cluster = old
            .as_ref()
            .or(new.as_ref())
            .map(|cached| cached.cluster.key.clone());
        let is_bound = |key: &&str| subscriptions[key].bound.contains(cluster.as_ref().unwrap());
        let affected = index.affected(
            old.as_ref(),
            new.as_ref(),
            fail_over,
            subscriptions.keys(),
            is_bound,
        );
        affected.into_iter().copied().collect()
    }

    #[test]
    fn requeues_affected_subscriptions() {
        let subscription = |area: &str| {
            Subscription::from_value(
                &json!({"spec": {"subscribers": [{"clusterAffinity": {"matchLabels": {"area": area}}}]}}),
            )
            .unwrap()
        };
        let subscriptions = BTreeMap::from([("one", subscription("1")), ("two", subscription("2"))]);
        let affected = |old: &str, new: &str, fail_over| requeued(&subscriptions, old, new, fail_over);
        for (old, new, expected) in [
            ("", "1", vec!["one"]),
            ("1", "", vec!["one"]),
            ("1 ready", "1 ready", vec![]),
            ("1", "2", vec!["one", "two"]),
            ("1 ready", "2", vec!["one", "two"]),
            ("1", "1 taint", vec!["one"]),
            ("1", "1 deleting", vec!["one"]),
            ("1 ready", "1", vec!["one"]),
            ("1", "1", vec![]),
            ("1", "1 ready", vec!["one"]),
            ("3", "", vec![]),
            ("1", "1 also", vec![]),
            ("1 ready", "1 also", vec!["one"]),
            ("1", "2 also taint", vec!["one", "two"]),
        ] {
            assert_eq!(affected(old, new, FailOver::On), expected, "{old} -> {new}");
        }
        assert_eq!(affected("1 ready", "1", FailOver::Off), [] as [&str; 0]);
        let spec = json!({"subscribers": [{"clusterAffinity": {"matchLabels": {"area": "1"}}}]});
        let bound = json!({"spec": spec, "status": {"bindingClusters": ["ns/c"]}});
        let bound = BTreeMap::from([("bound", Subscription::from_value(&bound).unwrap())]);
        for (old, new, expected) in [
            ("3", "", true),
            ("3 ready", "3", true),
            ("3", "3 taint", true),
            ("3", "3", false),
            ("3", "4", false),
        ] {
            assert_eq!(
                !requeued(&bound, old, new, FailOver::On).is_empty(),
                expected,
                "{old} -> {new}"
            );
        }
    }

    #[test]
    fn removes_unused_selectors() {
        let selecting = |areas: &[&str]| {
            let subscriber = |area: &&str| json!({"clusterAffinity": {"matchLabels": {"area": area}}});
            let subscribers: Vec<Value> = areas.iter().map(subscriber).collect();
            Subscription::from_value(&json!({"spec": {"subscribers": subscribers}})).unwrap()
        };
        let mut index = SelectorIndex::default();
        index.add(&"one", &selecting(&["1", "2", "1"]));
        index.add(&"two", &selecting(&["1"]));
        index.remove(&"one", &selecting(&["1", "2", "1"]));
        assert_eq!(index.0.values().flatten().copied().collect::<Vec<_>>(), ["two"]);
        index.remove(&"two", &selecting(&["1"]));
        assert!(index.0.is_empty());
    }
}

//! A scheduling result and its patch of the Subscription's status.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::fleet::by_text;
use crate::interner::KeyInterner;
use crate::model::{Bound, ClusterKey};
use crate::subgroups::History;

/// The clusters that a Subscription is bound to, and their replicas.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Binding<'a> {
    /// The clusters, sorted by the text of their keys.
    clusters: Vec<&'a ClusterKey>,
    /// The replicas by feed key, in cluster order. The list is empty for an undivided feed.
    replicas: BTreeMap<String, Vec<u32>>,
    spec_hash: u64,
    /// See [`Bound::weights_hash`].
    weights_hash: Option<u64>,
    /// `None` leaves it as it is.
    pub(crate) history: Option<History>,
}

impl<'a> Binding<'a> {
    /// Sorts the clusters by their text, and reorders each replica list of the same length to match.
    pub fn new(clusters: Vec<&'a ClusterKey>, replicas: BTreeMap<String, Vec<u32>>, spec_hash: u64) -> Self {
        let mut order: Vec<usize> = (0..clusters.len()).collect();
        order.sort_by(|a, b| by_text(clusters[*a], clusters[*b]));
        let permute = |list: Vec<u32>| {
            if list.len() == order.len() {
                order.iter().map(|index| list[*index]).collect()
            } else {
                list
            }
        };
        Self {
            replicas: replicas
                .into_iter()
                .map(|(feed, list)| (feed, permute(list)))
                .collect(),
            clusters: order.into_iter().map(|index| clusters[index]).collect(),
            spec_hash,
            weights_hash: None,
            history: None,
        }
    }

    /// Creates a binding without divided feeds. The clusters must be sorted by the text of their keys.
    pub(crate) fn undivided(clusters: Vec<&'a ClusterKey>, spec_hash: u64) -> Self {
        Self {
            clusters,
            replicas: BTreeMap::new(),
            spec_hash,
            weights_hash: None,
            history: None,
        }
    }

    pub(crate) fn with_weights_hash(self, weights_hash: Option<u64>) -> Self {
        Self { weights_hash, ..self }
    }

    /// Returns the clusters in stored order.
    pub fn clusters(&self) -> &[&'a ClusterKey] {
        &self.clusters
    }

    /// Returns the replicas by feed key, in cluster order.
    pub fn replicas(&self) -> &BTreeMap<String, Vec<u32>> {
        &self.replicas
    }

    /// Returns whether any cluster gets more replicas of a feed than it has.
    pub fn adds_to(&self, bound: &Bound) -> bool {
        self.replicas
            .iter()
            .filter(|it| !it.1.is_empty())
            .any(|(feed, list)| {
                let before = bound
                    .clusters
                    .iter()
                    .map(|it| &**it)
                    .zip(bound.replicas.get(feed).into_iter().flatten());
                let before = BTreeMap::from_iter(before);
                self.clusters
                    .iter()
                    .zip(list)
                    .any(|(key, share)| i64::from(*share) > before.get(key).map_or(0, |it| **it))
            })
    }

    /// Returns the merge patch that writes the binding to a status, or `None` if it is up to date.
    pub fn patch(&self, bound: &Bound) -> Option<Value> {
        if bound.is_inherited {
            return self.patch(&Bound::default());
        }
        let mut patch = Map::new();
        let mut set = |field: &str, is_current: bool, value: &dyn Fn() -> Value| {
            if !is_current {
                patch.insert(field.to_owned(), value());
            }
        };
        let count = self.clusters.len();
        set(
            "desiredReleases",
            bound.desired_releases == u64::try_from(count).ok(),
            &|| json!(count),
        );
        let same = bound
            .clusters
            .iter()
            .map(|key| &**key)
            .eq(self.clusters.iter().copied());
        set("bindingClusters", bound.exact && same, &|| {
            self.clusters
                .iter()
                .map(|key| Value::from(key.to_string()))
                .collect()
        });
        set("specHash", bound.spec_hash == Some(self.spec_hash), &|| {
            json!(self.spec_hash)
        });
        set("weightsHash", bound.weights_hash == self.weights_hash, &|| {
            json!(self.weights_hash)
        });
        if let Some(History { order, standbys }) = &self.history {
            let list = |list: &[String]| json!(Some(list).filter(|it| !it.is_empty()));
            set("bindingOrder", bound.history.order == *order, &|| list(order));
            set("standbyClusters", bound.history.standbys == *standbys, &|| {
                list(standbys)
            });
        }
        let replicas = self.replicas_patch(bound);
        if !replicas.is_empty() {
            patch.insert("replicas".to_owned(), Value::Object(replicas));
        }
        (!patch.is_empty()).then(|| json!({"status": patch}))
    }

    /// Returns the changes to `status.replicas`. A merge patch keeps unmentioned keys, so removed feeds are set to
    /// null.
    fn replicas_patch(&self, bound: &Bound) -> Map<String, Value> {
        let removed = bound
            .replicas
            .keys()
            .filter(|feed| !self.replicas.contains_key(*feed));
        let mut patch: Map<String, Value> = removed.map(|feed| (feed.clone(), Value::Null)).collect();
        for (feed, list) in &self.replicas {
            let is_current = |old: &Vec<i64>| old.iter().copied().eq(list.iter().map(|n| i64::from(*n)));
            if !(bound.exact && bound.replicas.get(feed).is_some_and(is_current)) {
                patch.insert(feed.clone(), json!(list));
            }
        }
        patch
    }
}

/// Returns [`Binding::patch`] for a status in its stored form.
pub fn status_patch(status: &Value, binding: &Binding<'_>) -> Option<Value> {
    binding.patch(&Bound::from_value(status, &mut KeyInterner::default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binding(replicas: &[(&str, &[u32])]) -> Binding<'static> {
        let key = |namespace: &str, name: &str| &*Box::leak(Box::new(ClusterKey::new(namespace, name)));
        let clusters = vec![key("ns-03", "xyz"), key("ns-01", "def")];
        let replicas = replicas
            .iter()
            .map(|(feed, list)| ((*feed).to_owned(), list.to_vec()))
            .collect();
        Binding::new(clusters, replicas, 9)
    }

    #[test]
    fn stores_clusters_in_lexical_order_and_replicas_alike() {
        let patch = status_patch(&Value::Null, &binding(&[("a", &[3, 1]), ("b", &[])])).unwrap();
        assert_eq!(
            patch,
            json!({"status": {
                "bindingClusters": ["ns-01/def", "ns-03/xyz"], "desiredReleases": 2, "specHash": 9,
                "replicas": {"a": [1, 3], "b": []},
            }})
        );
    }

    #[test]
    fn patches_nothing_if_the_status_is_current() {
        let desired = binding(&[("a", &[3, 1])]);
        let status = status_patch(&Value::Null, &desired).unwrap()["status"].clone();
        assert_eq!(status_patch(&status, &desired), None);
        let undivided = status_patch(&status, &binding(&[])).unwrap();
        assert_eq!(
            undivided,
            json!({"status": {"replicas": {"a": null}}}),
            "removed feeds are set to null"
        );
        for (field, malformed) in [
            ("bindingClusters", json!(["ns-01/def", "junk", "ns-03/xyz"])),
            ("replicas", json!({"a": [1.5, 3]})),
            ("desiredReleases", json!(3)),
            ("specHash", json!("9")),
        ] {
            let mut status = status.clone();
            status[field] = malformed;
            let patch = status_patch(&status, &desired).unwrap();
            machinery::patch::merge_patch(&mut status, &patch["status"]);
            assert_eq!(status_patch(&status, &desired), None, "{field}");
        }
    }

    #[test]
    fn sorts_by_text_when_a_namespace_is_a_prefix() {
        let keys = ["a/x", "a-b/a", "a/b"].map(|text| text.parse::<ClusterKey>().unwrap());
        let binding = Binding::new(keys.iter().collect(), BTreeMap::new(), 0);
        let texts: Vec<String> = binding.clusters().iter().map(ToString::to_string).collect();
        assert_eq!(texts, ["a-b/a", "a/b", "a/x"]);
    }
}

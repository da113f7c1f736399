//! Compares what a Subscription delivers to each cluster now with what it would deliver.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use distribution::Feed;
use fleet_api::apps::Description;
use fleet_api::data::is_marked;
use fleet_api::entry::{Digest, Entry, Reference};
use fleet_api::labels;
use machinery::{meta, resource};
use placement::{ClusterKey, Subscription};
use serde_json::Value;

use super::fields::{self, Field};
use super::{PlanError, remaining};
use crate::Error;

/// The field that a plan adds to a HelmChart, to name the Secrets that its values come from.
pub(super) const SECRET_VALUES: &str = "valuesFrom";

/// The minimum and maximum number of replicas, by cluster and feed key.
pub(super) type Ranges = BTreeMap<(ClusterKey, String), (i64, i64)>;

/// The planned change of a Subscription in one cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterChange {
    pub cluster: ClusterKey,
    pub transition: Transition,
    /// The replicas of the divided feeds.
    pub replicas: Vec<Replicas>,
    /// The objects that change, ignoring their replica counts.
    pub objects: Vec<ObjectChange>,
    /// The HelmCharts among those before and after, with their values.
    pub charts: Vec<[Option<Value>; 2]>,
    /// The removed objects that take data with them.
    pub lost_data: Vec<Feed>,
    /// The content of the added objects, with the values of Secrets.
    pub added: Vec<Arc<Value>>,
}

/// Shares equal objects among clusters.
#[derive(Default)]
pub(super) struct Interner(HashSet<Arc<Value>>);

impl Interner {
    pub(super) fn intern(&mut self, object: &Value) -> Arc<Value> {
        self.0.get(object).cloned().unwrap_or_else(|| {
            let shared = Arc::new(object.clone());
            self.0.insert(Arc::clone(&shared));
            shared
        })
    }
}

/// Whether the Subscription gains, keeps or loses a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transition {
    Gained,
    Kept,
    Lost,
}

impl Transition {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Gained => "gained",
            Self::Kept => "kept",
            Self::Lost => "lost",
        }
    }
}

/// A cluster's current and planned number of replicas of a divided feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replicas {
    pub feed: Feed,
    /// `None` if the cluster does not have the feed.
    pub current: Option<i64>,
    pub planned: PlannedReplicas,
}

/// A number of replicas, or a range if it depends on the capacity that clusters report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlannedReplicas {
    Known(Option<i64>),
    Between(i64, i64),
}

impl Replicas {
    pub fn has_changes(&self) -> bool {
        match self.planned {
            PlannedReplicas::Known(planned) => self.current != planned,
            PlannedReplicas::Between(..) => true,
        }
    }
}

/// The planned change of one object in a cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct ObjectChange {
    pub object: Feed,
    pub kind: ChangeKind,
}

/// How an object changes.
#[derive(Debug, Clone, PartialEq)]
pub enum ChangeKind {
    Added,
    Removed,
    /// It is deleted once these other Subscriptions run the same commit in the cluster.
    RemovedAfter(Vec<String>),
    /// It stays in the cluster, for this other Subscription.
    Moved(String),
    /// It leaves the Subscription and stays in the cluster, because it is marked against deletion.
    Released,
    /// A Namespace that leaves the Subscription, but is not deleted while it holds this object.
    Stays(Feed),
    Changed(Vec<Field>),
}

impl ClusterChange {
    pub fn has_changes(&self) -> bool {
        self.transition != Transition::Kept
            || !self.objects.is_empty()
            || self.replicas.iter().any(Replicas::has_changes)
    }
}

/// A cluster's objects, by group, kind, namespace and name.
pub(super) type Objects = BTreeMap<(String, Feed), Content>;

/// The objects that references stand for.
pub(super) type Payloads = BTreeMap<Digest, Value>;

/// What is known of an object.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Content {
    /// The complete object.
    Full(Value),
    /// The object's identity and the digest of its JSON.
    Digest(Reference),
    /// Only the identity of an encrypted object.
    Sealed(Feed),
}

impl Content {
    pub(super) fn feed(&self) -> Feed {
        match self {
            Self::Full(object) => Feed::from_object(object),
            Self::Digest(reference) => reference.object.clone(),
            Self::Sealed(feed) => feed.clone(),
        }
    }

    pub(super) fn visible(&self) -> Option<Value> {
        match self {
            Self::Full(object) => Some(object.clone()),
            Self::Digest(reference) => Entry::Reference(reference.clone()).into_visible(),
            Self::Sealed(_) => None,
        }
    }

    /// Returns `None` for an encrypted object, which only its recipient can read.
    pub(super) fn digest(&self) -> Option<Digest> {
        match self {
            Self::Full(object) => Some(Digest::from_bytes(object.to_string().as_bytes())),
            Self::Digest(reference) => Some(reference.digest.clone()),
            Self::Sealed(_) => None,
        }
    }

    /// Returns a replica count, and removes it from a complete object.
    fn take_replicas(&mut self, path: &str) -> Option<i64> {
        match self {
            Self::Full(object) => object.pointer_mut(path)?.take().as_i64(),
            Self::Digest(reference) => Value::from(reference.outline.clone()).pointer(path)?.as_i64(),
            Self::Sealed(_) => None,
        }
    }

    /// Replaces a digest by its object, if that is known.
    pub(super) fn resolve(&mut self, payloads: &Payloads) {
        if let Self::Digest(reference) = self
            && let Some(object) = payloads.get(&reference.digest)
        {
            *self = Self::Full(object.clone());
        }
    }

    /// Returns the fields that differ. For an object that is not stored in full, it reports only whether it differs.
    pub(super) fn diff(&self, new: &Self) -> Vec<Field> {
        if let (Self::Full(old), Self::Full(new)) = (self, new) {
            return fields::diff(old, new);
        }
        match (self.digest(), new.digest()) {
            (Some(old), Some(new)) if old != new => vec![Field {
                path: "content".to_owned(),
                change: fields::Change::Hidden("changed"),
            }],
            // The template is gone, or cannot be rendered now.
            (None, Some(_)) => vec![Field {
                path: "content".to_owned(),
                change: fields::Change::Hidden("rewritten"),
            }],
            (Some(_), Some(_)) | (_, None) => Vec::new(),
        }
    }
}

/// A Subscription before and after an edit.
pub(super) struct Comparison<'a> {
    /// The Subscription with its current status.
    pub(super) before: &'a Subscription,
    /// The Subscription with its planned status.
    pub(super) after: &'a Value,
    pub(super) divided: Vec<(Feed, String)>,
    pub(super) ranges: Ranges,
    pub(super) payloads: &'a Payloads,
}

impl Comparison<'_> {
    /// Returns the change for each cluster that has, or would have, objects of the Subscription. An encrypted object is
    /// assumed to equal its copy in the `unedited` Descriptions, which are rendered from the hub's current state.
    ///
    /// # Errors
    /// Returns [`PlanError::UnreadableDescription`] for a Description that cannot be read.
    pub(super) fn cluster_changes(
        &self,
        bases: &[Arc<Value>],
        before: &[Arc<Value>],
        unedited: &[Arc<Value>],
        after: &[Arc<Value>],
    ) -> Result<Vec<ClusterChange>, Error> {
        let (mut old, mut new) = (by_namespace(before)?, by_namespace(after)?);
        for (namespace, objects) in by_namespace(unedited)? {
            for (key, rendered) in objects {
                if let Some(sealed @ Content::Sealed(_)) =
                    old.get_mut(&namespace).and_then(|it| it.get_mut(&key))
                {
                    *sealed = rendered;
                }
            }
        }
        let cluster_key = |object: &Arc<Value>| {
            let name = meta::label(object, labels::CLUSTER_NAME).unwrap_or_default();
            ClusterKey::new(meta::namespace(object), name)
        };
        let planned: BTreeSet<ClusterKey> = if self.before.deleting {
            BTreeSet::new()
        } else {
            let bound = fleet_api::apps::Subscription::view(self.after)
                .status()
                .binding_clusters()
                .iter();
            bound.filter_map(|key| key.parse().ok()).collect()
        };
        let bound = self.before.bound.clusters.iter();
        let mut current: BTreeSet<ClusterKey> = bound.map(|key| ClusterKey::clone(key)).collect();
        let known: BTreeSet<String> = current
            .iter()
            .chain(&planned)
            .map(|key| key.namespace.clone())
            .collect();
        // Include unbound clusters that still have a Base or a Description.
        let rest = bases.iter().chain(before).map(cluster_key);
        current.extend(rest.filter(|key| !known.contains(&key.namespace)));
        let all: BTreeSet<&ClusterKey> = current.union(&planned).collect();
        let mut interner = Interner::default();
        let cluster_changes = all.into_iter().map(|cluster| {
            let take =
                |all: &mut BTreeMap<String, Objects>| all.remove(&cluster.namespace).unwrap_or_default();
            let (old, new) = (take(&mut old), take(&mut new));
            let transition = match (current.contains(cluster), planned.contains(cluster)) {
                (false, _) => Transition::Gained,
                (true, true) => Transition::Kept,
                (true, false) => Transition::Lost,
            };
            self.cluster_change(cluster, transition, old, new, &mut interner)
        });
        Ok(cluster_changes.collect())
    }

    fn cluster_change(
        &self,
        cluster: &ClusterKey,
        transition: Transition,
        mut old: Objects,
        mut new: Objects,
        interner: &mut Interner,
    ) -> ClusterChange {
        for content in old.values_mut().chain(new.values_mut()) {
            content.resolve(self.payloads);
        }
        let mut replicas = Vec::new();
        for (feed, path) in &self.divided {
            // The replica count is reported separately.
            let number = |objects: &mut Objects| objects.get_mut(&identity(feed))?.take_replicas(path);
            let (current, planned) = (number(&mut old), number(&mut new));
            let range = self.ranges.get(&(cluster.clone(), feed.key()));
            let planned = match range {
                Some((min, max)) => PlannedReplicas::Between(*min, *max),
                None => PlannedReplicas::Known(planned),
            };
            if current.is_some() || planned != PlannedReplicas::Known(None) {
                replicas.push(Replicas {
                    feed: feed.clone(),
                    current,
                    planned,
                });
            }
        }
        for (key, content) in &mut new {
            if let (Content::Full(planned), Some(Content::Full(delivered))) = (content, old.get(key)) {
                deployer::preview::keep_ignored_fields(planned, delivered);
            }
        }
        let mut objects = object_changes(&old, &new);
        for change in objects.iter_mut().filter(|it| it.kind == ChangeKind::Removed) {
            if old[&identity(&change.object)]
                .visible()
                .is_some_and(|it| is_marked(&it))
            {
                change.kind = ChangeKind::Released;
            }
        }
        let staying = old.iter().filter_map(|(key, it)| {
            let is_kept = || it.visible().is_some_and(|it| is_marked(&it));
            (!new.contains_key(key) && is_kept()).then_some(it)
        });
        let staying = new
            .values()
            .chain(staying)
            .map(|it| (it.feed(), it.feed().is_chart().then(|| it.visible()).flatten()));
        remaining::keep_namespaces(&mut objects, staying);
        let states = |feed: &Feed| [&old, &new].map(|it| it.get(&identity(feed)).and_then(Content::visible));
        let charts = objects.iter().filter(|it| it.object.is_chart());
        let removed = objects
            .iter()
            .filter(|it| it.kind == ChangeKind::Removed)
            .map(|it| &it.object);
        let added = new.iter().filter_map(|(key, content)| match content {
            Content::Full(object) if !old.contains_key(key) => Some(interner.intern(object)),
            Content::Full(_) | Content::Digest(_) | Content::Sealed(_) => None,
        });
        ClusterChange {
            added: added.collect(),
            cluster: cluster.clone(),
            transition,
            replicas,
            charts: charts.map(|it| states(&it.object)).collect(),
            lost_data: removed
                .filter(|it| states(it)[0].as_ref().is_some_and(loses_data))
                .cloned()
                .collect(),
            objects,
        }
    }
}

/// Returns whether the removal of an object deletes data.
pub(super) fn loses_data(object: &Value) -> bool {
    fleet_api::data::is_kept_for_rollback(object) && !is_marked(object)
}

/// Returns the changes between two lists of complete objects.
pub(super) fn changes_between(old: &[Value], new: &[Value]) -> Vec<ObjectChange> {
    let keyed = |it: &Value| (identity(&Feed::from_object(it)), Content::Full(it.clone()));
    object_changes(&old.iter().map(keyed).collect(), &new.iter().map(keyed).collect())
}

/// Returns the changes between two sets of objects, ordered by kind and name.
fn object_changes(old: &Objects, new: &Objects) -> Vec<ObjectChange> {
    let all: BTreeSet<&(String, Feed)> = old.keys().chain(new.keys()).collect();
    all.into_iter()
        .filter_map(|key| {
            let kind = match (old.get(key), new.get(key)) {
                (None, _) => ChangeKind::Added,
                (_, None) => ChangeKind::Removed,
                (Some(old), Some(new)) => {
                    let fields = old.diff(new);
                    (!fields.is_empty()).then_some(ChangeKind::Changed(fields))?
                }
            };
            let object = new.get(key).or_else(|| old.get(key))?;
            Some(ObjectChange {
                object: object.feed(),
                kind,
            })
        })
        .collect()
}

/// Returns the identity of an object, which ignores its API version.
pub(super) fn identity(feed: &Feed) -> (String, Feed) {
    let group = resource::split_api_version(&feed.api_version).0.to_owned();
    let feed = Feed {
        api_version: String::new(),
        ..feed.clone()
    };
    (group, feed)
}

/// Returns the objects of the Descriptions that are not being deleted, by namespace.
pub(super) fn by_namespace(descriptions: &[Arc<Value>]) -> Result<BTreeMap<String, Objects>, Error> {
    let mut all: BTreeMap<String, Objects> = BTreeMap::new();
    for description in descriptions.iter().filter(|it| !meta::is_deleting(it)) {
        let objects = all.entry(meta::namespace(description).to_owned()).or_default();
        for object in decode(description)? {
            objects.insert(identity(&object.feed()), object);
        }
    }
    Ok(all)
}

/// Decodes the objects of a Description. A chart gets its values in the field `values`.
pub(super) fn decode(description: &Value) -> Result<Vec<Content>, Error> {
    let spec = Description::view(description).spec();
    let list = |field: &str, texts: &[Value]| -> Result<Vec<Value>, Error> {
        texts
            .iter()
            .map(|text| {
                let bytes = BASE64.decode(text.as_str()?).ok()?;
                // A chart without values has a blank entry.
                if bytes.trim_ascii().is_empty() {
                    return Some(Value::Null);
                }
                serde_json::from_slice(&bytes).ok()
            })
            .enumerate()
            .map(|(index, object)| {
                object.ok_or_else(|| {
                    unreadable(
                        description,
                        format!("spec.{field}[{index}] is not base64-encoded JSON"),
                    )
                })
            })
            .collect()
    };
    if !Description::view(description).is_helm() {
        let entries =
            list("raw", spec.raw().as_slice())?.into_iter().map(|document| {
                match Entry::from_object(document)? {
                    Entry::Reference(reference) => Ok(Content::Digest(reference)),
                    Entry::Object(object) => Ok(Content::Full(object)),
                    Entry::Sealed(sealed) => Ok(Content::Sealed(sealed.object)),
                }
            });
        return entries
            .collect::<Result<_, String>>()
            .map_err(|error| unreadable(description, error));
    }
    let mut charts = list("chartRaw", spec.chart_raw().as_slice())?;
    for ((chart, mut values), raw) in charts
        .iter_mut()
        .zip(list("raw", spec.raw().as_slice())?)
        .zip(spec.raw())
    {
        if let Some(sealed) = fleet_api::chart_values::SealedValues::read(raw) {
            values = sealed.public;
            chart[SECRET_VALUES] = sealed.sources.iter().map(|it| format!("{it} (masked)")).collect();
        }
        if !values.is_null() {
            chart["values"] = values;
        }
    }
    Ok(charts.into_iter().map(Content::Full).collect())
}

fn unreadable(description: &Value, problem: String) -> Error {
    Error::Plan(PlanError::UnreadableDescription {
        namespace: meta::namespace(description).to_owned(),
        name: meta::name(description).to_owned(),
        problem,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_chart_includes_its_values() {
        let raw = |text: &str| json!([BASE64.encode(text)]);
        let chart = json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "metadata": {"name": "c"}});
        let mut description = json!({"metadata": {"namespace": "ns", "name": "d"},
            "spec": {"deployer": "Helm", "chartRaw": raw(&chart.to_string()), "raw": raw(" ")}});
        assert_eq!(decode(&description).unwrap(), [Content::Full(chart)]);
        description["spec"]["raw"] = raw("{\"a\":1}");
        let Content::Full(chart) = &decode(&description).unwrap()[0] else {
            panic!()
        };
        assert_eq!(chart["values"], json!({"a": 1}));
        description["spec"]["raw"] = json!(["?"]);
        let error = decode(&description).unwrap_err().to_string();
        assert_eq!(
            error,
            "cannot compare Description ns/d: spec.raw[0] is not base64-encoded JSON"
        );
    }

    #[test]
    fn referenced_objects_are_compared_by_digest() {
        let map = |text: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"a": text}});
        let full = |text: &str| Content::Full(map(text));
        let digest = |text: &str| {
            let text = map(text).to_string();
            Content::Digest(Reference {
                digest: Digest::from_bytes(text.as_bytes()),
                size: text.len() as u64,
                object: Feed::from_object(&map("")),
                outline: serde_json::Map::new(),
            })
        };
        for (old, new, expected) in [
            (digest("a"), digest("a"), None),
            (digest("a"), full("a"), None),
            (full("a"), digest("a"), None),
            (digest("a"), full("b"), Some("content")),
            (digest("a"), digest("b"), Some("content")),
            (Content::Sealed(Feed::default()), full("a"), Some("content")),
            (full("a"), full("b"), Some("data.a")),
        ] {
            let fields = old.diff(&new);
            let paths: Vec<&str> = fields.iter().map(|field| field.path.as_str()).collect();
            assert_eq!(paths, Vec::from_iter(expected), "{old:?} {new:?}");
        }
    }
}

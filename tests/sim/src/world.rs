//! A model of the objects in the hub and its members, built from the committed writes. The invariants read it; it
//! checks nothing itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::apps::{Description, Subscription};
use fleet_api::entry::{self, Digest};
use fleet_api::feed::Feed;
use fleet_api::view::unsigned;
use fleet_api::{annotations, labels};
use machinery::{meta, resource};
use serde_json::{Value, json};
use storage_api::{Key, Resource};

/// The name of the hub cluster.
pub(crate) const HUB: &str = "parent";
/// The namespace in every member whose objects Tombolo must not touch.
pub(crate) const FOREIGN_NAMESPACE: &str = "own";
/// The namespace of the application.
pub(crate) const APP_NAMESPACE: &str = "web";

/// The label of the clusters that the application selects.
pub(crate) const APP_LABEL: (&str, &str) = ("demo", "nginx");

pub(crate) const SUBSCRIPTIONS: &str = "apps.clusternet.io/subscriptions";
pub(crate) const SOURCES: &str = "apps.tombolo.io/sources";
pub(crate) const REVISIONS: &str = "apps.tombolo.io/subscriptionrevisions";
pub(crate) const BASES: &str = "apps.clusternet.io/bases";
pub(crate) const DESCRIPTIONS: &str = "apps.clusternet.io/descriptions";
pub(crate) const MANIFESTS: &str = "apps.clusternet.io/manifests";
pub(crate) const PAYLOADS: &str = "apps.tombolo.io/payloads";
pub(crate) const CLUSTERS: &str = "clusters.clusternet.io/managedclusters";
pub(crate) const REQUESTS: &str = "clusters.clusternet.io/clusterregistrationrequests";
pub(crate) const NAMESPACES: &str = "namespaces";
pub(crate) const DEPLOYMENTS: &str = "apps/deployments";
pub(crate) const JOBS: &str = "batch/jobs";
pub(crate) const CLAIMS: &str = "persistentvolumeclaims";
pub(crate) const PODS: &str = "pods";
pub(crate) const SECRETS: &str = "secrets";

/// The resources that are tracked in the hub, and those tracked in a member.
const TRACKED_IN_HUB: [&str; 11] = [
    SOURCES,
    PAYLOADS,
    REVISIONS,
    SECRETS,
    SUBSCRIPTIONS,
    BASES,
    DESCRIPTIONS,
    MANIFESTS,
    CLUSTERS,
    REQUESTS,
    NAMESPACES,
];
const TRACKED_IN_MEMBER: [&str; 8] = [
    NAMESPACES,
    "services",
    DEPLOYMENTS,
    "configmaps",
    CLAIMS,
    JOBS,
    SECRETS,
    PODS,
];

/// A committed write.
#[derive(Debug, Clone)]
pub(crate) struct Write<'a> {
    /// Virtual milliseconds since the beginning.
    pub(crate) at: u64,
    pub(crate) cluster: &'a str,
    pub(crate) key: &'a Key,
    /// The new version, `None` if the object is gone.
    pub(crate) new: Option<&'a [u8]>,
}

/// A change of a tracked object.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Change<'a> {
    pub(crate) at: u64,
    pub(crate) cluster: &'a str,
    pub(crate) key: &'a Key,
    pub(crate) old: Option<&'a Value>,
    pub(crate) new: Option<&'a Value>,
}

impl Change<'_> {
    /// Whether this change deletes the object or starts its deletion.
    pub(crate) fn is_deletion(&self) -> bool {
        let is_live = |it: &Value| !meta::is_deleting(it);
        self.old.is_some_and(is_live) && !self.new.is_some_and(is_live)
    }
}

type Objects = BTreeMap<Key, Arc<Value>>;

/// The objects that a Description requests.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Requested {
    generation: i64,
    /// The objects that it requests now.
    pub(crate) now: BTreeSet<Key>,
    /// The payloads that it references now.
    pub(crate) payloads: BTreeSet<Digest>,
    /// The objects that it has ever requested.
    pub(crate) ever: BTreeSet<Key>,
    /// When each object was last dropped from the Description, even if it is requested again.
    pub(crate) dropped: BTreeMap<Key, u64>,
    /// Whether the Description was deleted after all of its objects.
    pub(crate) ended: bool,
}

/// Whether a Subscription is bound to a cluster namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bound {
    pub(crate) now: bool,
    /// The last time that it was not bound.
    pub(crate) last_unbound_at: u64,
}

/// The ready replicas of a divided feed, and the required minimum.
#[derive(Debug, Clone, Default)]
pub(crate) struct Availability {
    /// The number of desired replicas that are ready, by cluster.
    ready_by_cluster: BTreeMap<String, u64>,
    /// The total across clusters.
    pub(crate) sum: u64,
    /// The declared minimum.
    declared: u64,
    /// The minimum that is enforced. The declared one is enforced once it has been reached.
    pub(crate) min_available: u64,
    /// Whether a user changed something manually, which suspends the minimum.
    is_exempt: bool,
}

impl Availability {
    fn set(&mut self, cluster: &str, ready: u64) {
        let before = self
            .ready_by_cluster
            .insert(cluster.to_owned(), ready)
            .unwrap_or(0);
        self.sum = self.sum + ready - before;
        self.update_minimum();
    }

    fn declare(&mut self, min_available: u64) {
        self.declared = min_available;
        self.min_available = self.min_available.min(min_available);
        self.update_minimum();
    }

    fn update_minimum(&mut self) {
        if self.sum >= self.declared && !self.is_exempt {
            self.min_available = self.declared;
        }
    }
}

/// Returns the number of a feed's replicas that must be ready at any time.
fn declared_min_available(subscription: &Value, feed: &Feed) -> u64 {
    let view = Subscription::view(subscription);
    let Some(text) = meta::annotation(subscription, annotations::MIN_AVAILABLE) else {
        return 0;
    };
    if !view.is_dividing() || meta::is_deleting(subscription) {
        return 0;
    }
    let shares = view.status().replicas().at(&feed.key());
    let all: u64 = shares.iter().filter_map(unsigned::<u64>).sum();
    match text.strip_suffix('%').map(str::parse::<u64>) {
        Some(share) => (all * share.unwrap_or(100)).div_ceil(100),
        None => text.parse().unwrap_or(all).min(all),
    }
}

/// The tracked objects of all clusters, and the history that the invariants need.
#[derive(Debug, Default)]
pub(crate) struct World {
    clusters: BTreeMap<String, Objects>,
    /// Every terminating object in any cluster, and when its deletion began.
    pub(crate) terminating: BTreeMap<(String, Key), u64>,
    /// The objects that each Description requests, by its `namespace.name`.
    pub(crate) requested: BTreeMap<String, Requested>,
    /// The feeds that a Subscription has or had, by its UID.
    pub(crate) feeds: BTreeMap<String, BTreeSet<Key>>,
    /// The bindings, by Subscription UID and cluster namespace.
    pub(crate) bound: BTreeMap<(String, String), Bound>,
    /// The cluster that each cluster namespace belongs to.
    pub(crate) cluster_names: BTreeMap<String, String>,
    /// The clusters that each Team may write to. A Team's only namespace has its name.
    pub(crate) teams: BTreeMap<String, BTreeSet<String>>,
    pub(crate) approvals: super::order::Approvals,
    pub(crate) steps: super::order::steps::Revisions,
    pub(crate) applications: super::applications::Applied,
    pub(crate) going_back: super::going_back::checks::Past,
    pub(crate) git: super::git::checks::Round,
    /// The availability of each Deployment.
    pub(crate) availability: BTreeMap<Key, Availability>,
    /// The objects in members that have been desired continuously since the last convergence.
    pub(crate) desired: BTreeSet<(String, Key)>,
    /// The member that `leave` is emptying, regardless of its Descriptions.
    pub(crate) leaving: Option<String>,
    /// The objects that a user is about to delete or change manually.
    manual_changes: BTreeSet<(String, Key)>,
}

/// Returns an object's key. The resource is the lowercase kind plus `s`.
pub(crate) fn key_of(object: &Value) -> Key {
    let kind = meta::kind(object);
    let (group, _) = resource::split_api_version(object["apiVersion"].as_str().unwrap_or_default());
    let plural = format!("{}s", kind.to_lowercase());
    let field = |name: &str| {
        let top = object[name].as_str();
        top.or_else(|| object["metadata"][name].as_str())
            .unwrap_or_default()
    };
    Key::new(&Resource::new(group, &plural), field("namespace"), field("name"))
}

/// Returns the key that identifies a Helm release in feeds and Descriptions. Under a root, a chart's name starts with a namespace.
fn release(name: &str) -> Key {
    let name = name.rsplit('.').next().unwrap_or(name);
    Key::new(&Resource::new("helm.sh", "releases"), "", name)
}

/// Returns the key under which a Description requests a member's object: its own key, or that of the release whose
/// revision it stores or whose data it is.
pub(crate) fn request_key(key: &Key, object: &Value) -> Key {
    match meta::label(object, "owner") {
        Some("helm") => release(meta::label(object, "name").unwrap_or_default()),
        Some(_) | None => meta::annotation(object, "meta.helm.sh/release-name")
            .filter(|_| owner(object).is_some_and(|it| it.ends_with("-helm")))
            .map_or_else(|| key.clone(), release),
    }
}

pub(crate) fn deployment(namespace: &str, name: &str) -> Key {
    Key::new(&Resource::new("apps", "deployments"), namespace, name)
}

/// Returns the Description that an object's annotation names as its owner.
pub(crate) fn owner(object: &Value) -> Option<&str> {
    meta::annotation(object, annotations::OWNED_BY_DESCRIPTION)
}

/// Returns the number of a Deployment's desired replicas that are ready.
fn ready(deployment: &Value) -> u64 {
    let ready = deployment["status"]["readyReplicas"].as_u64().unwrap_or(0);
    ready.min(deployment["spec"]["replicas"].as_u64().unwrap_or(0))
}

/// Strips the fields that no invariant reads.
fn strip_unused(key: &Key, mut object: Value) -> Value {
    if key.resource.as_str() == PODS {
        return json!({"metadata": {
            "uid": object["metadata"]["uid"], "generation": object["metadata"]["generation"],
            "deletionTimestamp": object["metadata"]["deletionTimestamp"],
        }});
    }
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("managedFields");
    }
    if let Some(spec) = object["spec"].as_object_mut() {
        spec.remove("raw");
    }
    object
}

fn is_terminating(bytes: &[u8]) -> bool {
    const FIELD: &[u8] = br#""deletionTimestamp":""#;
    bytes.windows(FIELD.len()).any(|part| part == FIELD)
}

impl World {
    /// Returns a tracked object.
    pub(crate) fn get(&self, cluster: &str, key: &Key) -> Option<&Value> {
        self.clusters.get(cluster)?.get(key).map(|it| &**it)
    }

    /// Returns the tracked objects of a resource in a cluster.
    pub(crate) fn all<'a>(
        &'a self,
        cluster: &str,
        resource: &'a str,
    ) -> impl Iterator<Item = (&'a Key, &'a Value)> {
        let (group, plural) = resource.rsplit_once('/').unwrap_or(("", resource));
        let first = Key::new(&Resource::new(group, plural), "", "");
        let objects = self.clusters.get(cluster);
        let objects = objects.into_iter().flat_map(move |it| it.range(first.clone()..));
        let objects = objects.take_while(move |(key, _)| key.resource.as_str() == resource);
        objects.map(|(key, object)| (key, &**object))
    }

    /// Returns all tracked objects in a cluster.
    pub(crate) fn objects_in(&self, cluster: &str) -> impl Iterator<Item = (&Key, &Value)> {
        let objects = self.clusters.get(cluster).into_iter().flatten();
        objects.map(|(key, object)| (key, &**object))
    }

    /// Returns the clusters that have written a tracked object.
    pub(crate) fn clusters(&self) -> impl Iterator<Item = &str> {
        self.clusters.keys().map(String::as_str)
    }

    /// Returns the Description that an owner annotation names.
    pub(crate) fn description(&self, qualified_name: &str) -> Option<&Value> {
        let (namespace, name) = qualified_name.split_once('.')?;
        let resource = Resource::new("apps.clusternet.io", "descriptions");
        self.get(HUB, &Key::new(&resource, namespace, name))
    }

    /// Returns the Subscription with this UID.
    pub(crate) fn subscription(&self, uid: &str) -> Option<&Value> {
        let mut all = self.all(HUB, SUBSCRIPTIONS);
        all.find(|(_, it)| meta::uid(it) == uid).map(|(_, it)| it)
    }

    /// Whether a cluster is in the fleet and is not being deleted.
    pub(crate) fn is_member(&self, namespace: &str) -> bool {
        let mut all = self.all(HUB, CLUSTERS);
        all.any(|(key, it)| key.namespace == namespace && !meta::is_deleting(it))
    }

    /// Announces a manual change of an object, whose effects are exempt from the invariants.
    pub(crate) fn allow_manual_change(&mut self, cluster: &str, key: Key) {
        if cluster != HUB
            && let Some(availability) = self.availability.get_mut(&key)
        {
            availability.min_available = 0;
            availability.is_exempt = true;
        }
        self.manual_changes.insert((cluster.to_owned(), key));
    }

    /// Whether a manual change of an object was announced.
    pub(crate) fn is_manual_change(&self, cluster: &str, key: &Key) -> bool {
        self.manual_changes.contains(&(cluster.to_owned(), key.clone()))
    }

    /// Ends all exemptions for manual changes.
    pub(crate) fn clear_manual_changes(&mut self) {
        self.manual_changes.clear();
        self.leaving = None;
        for availability in self.availability.values_mut() {
            availability.is_exempt = false;
            availability.update_minimum();
        }
    }

    /// Applies a committed write. For a tracked object, `check` is called with the change and the objects as they were
    /// before it.
    pub(crate) fn write(&mut self, write: &Write<'_>, check: impl FnOnce(&Self, &Change<'_>)) {
        let Write {
            at,
            cluster,
            key,
            new,
        } = *write;
        let resource = key.resource.as_str();
        if resource == "coordination.k8s.io/leases" || resource == "events" {
            return;
        }
        let id = (cluster.to_owned(), key.clone());
        if new.is_some_and(is_terminating) {
            self.terminating.entry(id).or_insert(at);
        } else {
            self.terminating.remove(&id);
        }
        let is_tracked = if cluster == HUB {
            TRACKED_IN_HUB.contains(&resource)
        } else {
            TRACKED_IN_MEMBER.contains(&resource) && (resource != PODS || key.namespace == APP_NAMESPACE)
        };
        if !is_tracked {
            return;
        }
        let mut full = new.and_then(|bytes| serde_json::from_slice::<Value>(bytes).ok());
        if let Some(description) = full.as_mut().filter(|_| resource == DESCRIPTIONS) {
            crate::payloads::expand(self, description);
        }
        let old = self.clusters.get(cluster).and_then(|it| it.get(key)).cloned();
        let change = Change {
            at,
            cluster,
            key,
            old: old.as_deref(),
            new: full.as_ref(),
        };
        self.observe(&change);
        check(self, &change);
        let objects = self.clusters.entry(cluster.to_owned()).or_default();
        match full {
            Some(full) => objects.insert(key.clone(), Arc::new(strip_unused(key, full))),
            None => objects.remove(key),
        };
    }

    /// Updates the history from a change.
    fn observe(&mut self, change: &Change<'_>) {
        let Change {
            cluster, key, new, ..
        } = *change;
        match key.resource.as_str() {
            DESCRIPTIONS => self.observe_description(key, new, change.at),
            SUBSCRIPTIONS => self.observe_subscription(change),
            CLUSTERS => {
                self.cluster_names
                    .insert(key.namespace.to_string(), key.name.to_string());
            }
            JOBS => self.going_back.observe_job(cluster, new.unwrap_or_default()),
            DEPLOYMENTS if cluster != HUB => {
                let owned = new.filter(|it| owner(it).is_some() && !meta::is_deleting(it));
                let availability = self.availability.entry(key.clone()).or_default();
                availability.set(cluster, owned.map_or(0, ready));
            }
            _ => {}
        }
    }

    fn observe_description(&mut self, key: &Key, new: Option<&Value>, at: u64) {
        let qualified_name = format!("{}.{}", key.namespace, key.name);
        let Some(new) = new else {
            let cluster = self
                .cluster_names
                .get(key.namespace.as_str())
                .map_or("", String::as_str);
            let ended = !self
                .objects_in(cluster)
                .any(|(_, it)| owner(it) == Some(qualified_name.as_str()));
            let requested = self.requested.entry(qualified_name).or_default();
            *requested = Requested {
                ended,
                ever: std::mem::take(&mut requested.ever),
                ..Requested::default()
            };
            return;
        };
        let requested = self.requested.entry(qualified_name).or_default();
        requested.ended = false;
        let generation = new["metadata"]["generation"].as_i64().unwrap_or(0);
        if requested.generation == generation {
            return;
        }
        let spec = Description::view(new).spec();
        requested.payloads = entry::references(new)
            .map(|it| it.digest)
            .chain(crate::payloads::index_of(new))
            .collect();
        let now = if spec.charts().is_empty() {
            entry::entries(new)
                .map(|it| key_of(&it.feed().to_value()))
                .collect()
        } else {
            spec.charts()
                .iter()
                .map(|chart| release(&chart.feed().name))
                .collect()
        };
        let before = std::mem::replace(&mut requested.now, now);
        let dropped = before.difference(&requested.now);
        requested.dropped.extend(dropped.map(|key| (key.clone(), at)));
        requested.ever.extend(requested.now.iter().cloned());
        requested.generation = generation;
    }

    fn observe_subscription(&mut self, change: &Change<'_>) {
        let Some(new) = change.new else {
            self.availability.values_mut().for_each(|it| it.declare(0));
            return;
        };
        let uid = meta::uid(new).to_owned();
        for feed in Subscription::view(new).spec().feeds() {
            let key = if feed.is_chart() {
                release(&feed.name)
            } else {
                key_of(&feed.to_value())
            };
            if key.resource.as_str() == DEPLOYMENTS {
                let availability = self.availability.entry(key.clone()).or_default();
                availability.declare(declared_min_available(new, &feed));
            }
            self.feeds.entry(uid.clone()).or_default().insert(key);
        }
        let clusters: BTreeSet<&str> = Subscription::view(new).status().bound_namespaces().collect();
        let range = (uid.clone(), String::new())..;
        for (_, bound) in self
            .bound
            .range_mut(range)
            .take_while(|((owner_uid, _), _)| *owner_uid == uid)
            .filter(|((_, namespace), _)| !clusters.contains(namespace.as_str()))
        {
            *bound = Bound {
                now: false,
                last_unbound_at: change.at,
            };
        }
        for namespace in clusters {
            let bound = self.bound.entry((uid.clone(), namespace.to_owned()));
            let bound = bound.or_insert(Bound {
                now: true,
                last_unbound_at: change.at,
            });
            if !bound.now {
                *bound = Bound {
                    now: true,
                    last_unbound_at: change.at,
                };
            }
        }
    }
}

/// Returns the UID of the Subscription that a hub object was created for.
pub(crate) fn subscription_of(object: &Value) -> Option<&str> {
    meta::label(object, labels::SUBSCRIPTION_UID)
}

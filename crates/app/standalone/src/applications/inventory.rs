//! What the marks on a member's objects mean, given the hub's Descriptions, HelmReleases and retained objects. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use deletion::{ObjectId, marks};
use distribution::render::base::{base_name, subscription_name};
use fleet_api::annotations::{APPLIED_HASH, LAST_APPLIED};
use fleet_api::apps::{Description, HelmRelease};
use fleet_api::clusters::ManagedCluster;
use fleet_api::feed::Feed;
use fleet_api::{labels, names, retention, teams};
use helm_plan::spec::Target;
use machinery::{builtin, meta};
use search::{Claim, Inventory, MarkedObject, Marks};
use serde_json::Value;

/// The mark of the Description that has applied or dropped an object, as `NAMESPACE/NAME`.
const DESCRIPTION: &str = "description";
/// Present if the deployer has applied the object, and not only recorded that a release has dropped it.
const APPLIED: &str = "applied";
/// The application that has dropped an object.
const DROPPED_BY: &str = "dropped-by";
/// The release that an object names, as `NAMESPACE/NAME`.
const RELEASE: &str = "release";
/// The release that a Secret is a revision of.
const REVISION_OF: &str = "revision-of";

pub(super) fn read_marks(object: &Value) -> Marks {
    let has = |key| meta::annotation(object, key).is_some();
    let is_revision = meta::kind(object) == "Secret" && meta::label(object, "owner") == Some("helm");
    if let Some(name) = meta::label(object, "name").filter(|_| is_revision) {
        return vec![(REVISION_OF, format!("{}/{name}", meta::namespace(object)))];
    }
    // A controller may copy its annotations, as a Deployment's does.
    if marks::is_copy(object) || !has(LAST_APPLIED) && meta::controller(object).is_some() {
        return Marks::new();
    }
    let marks = [
        (DESCRIPTION, marks::owner(object).map(|it| it.to_string())),
        (
            APPLIED,
            (has(LAST_APPLIED) || has(APPLIED_HASH)).then(String::new),
        ),
        (
            DROPPED_BY,
            meta::annotation(object, retention::FROM).map(str::to_owned),
        ),
        (RELEASE, marks::installed_by(object).map(|it| it.key.to_string())),
    ];
    marks
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .collect()
}

fn mark<'a>(object: &'a MarkedObject, key: &str) -> Option<&'a str> {
    object.marks.iter().find(|it| it.0 == key).map(|it| &*it.1)
}

/// An object's kind, name and namespace.
type Listed = [String; 3];

/// A Description or a HelmRelease.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Holder {
    /// The Description's name, or the release as `NAMESPACE/NAME`.
    name: Option<String>,
    application: Arc<str>,
    /// In microseconds. Nothing that happened before was its doing.
    created_at: Option<i64>,
    /// It is being deleted, or has not claimed its release yet. It counts only if there is no other holder.
    is_tentative: bool,
    objects: Vec<Listed>,
    /// Whether it has no other objects. An older agent lists none, and an unfinished upgrade has two revisions.
    is_exhaustive: bool,
}

impl Holder {
    pub(super) fn from_description(description: &Value) -> Self {
        let (view, name) = (Description::view(description), meta::name(description));
        let entries = view.status().manifest_statuses().iter();
        let seen = entries.filter(|it| !view.is_helm() && !it.observed_status().is_null());
        let feeds = seen.map(|it| Feed::from_value(it.json()));
        Self {
            // One without a Base sets up a Team.
            name: base_name(name).map(|_| name.to_owned()),
            application: application_of(description, name),
            created_at: created_at(description),
            is_tentative: meta::is_deleting(description),
            objects: feeds.map(|it| [it.kind, it.name, it.namespace]).collect(),
            is_exhaustive: view.is_helm() || view.status().manifest_statuses().is_present(),
        }
    }

    pub(super) fn from_release(release: &Value) -> Self {
        let (status, target) = (HelmRelease::view(release).status(), Target::claimed_by(release));
        let listed = |[kind, namespace, name]: [&str; 3]| [kind, name, namespace].map(str::to_owned);
        let objects = Vec::from_iter(helm_plan::status::objects(release).map(listed));
        let description = meta::controller(release).map(|it| it.name).unwrap_or_default();
        Self {
            is_tentative: meta::is_deleting(release) || target.is_none(),
            name: target
                .or_else(|| Target::from_release(release).ok())
                .map(|it| format!("{}/{}", it.namespace, it.name)),
            application: application_of(release, &description),
            created_at: created_at(release),
            is_exhaustive: !objects.is_empty() && status.phase() == Some("deployed"),
            objects,
        }
    }
}

fn created_at(object: &Value) -> Option<i64> {
    let time: jiff::Timestamp = object["metadata"]["creationTimestamp"].as_str()?.parse().ok()?;
    Some(time.as_microsecond())
}

/// Returns the application of a Description, or of an object that has its labels.
fn application_of(object: &Value, description: &str) -> Arc<str> {
    // A long name does not fit the label.
    let name = meta::label(object, labels::SUBSCRIPTION_NAME).or(subscription_name(description));
    let parts = [
        meta::label(object, labels::SUBSCRIPTION_NAMESPACE),
        name.or(Some(description)),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join("/").into()
}

/// An entry of a ManagedCluster's `status.retainedData`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Retained {
    id: ObjectId,
    uid: String,
    application: Arc<str>,
}

pub(super) fn read_retained(cluster: &Value) -> Vec<Retained> {
    let listed = ManagedCluster::view(cluster).status().retained_data().iter();
    let entries = listed.map(|it| Retained {
        id: ObjectId::from_feed(&Feed::from_value(it.json())),
        uid: it.uid().to_owned(),
        application: it.subscription().into(),
    });
    entries.collect()
}

/// What the hub says about one cluster.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Records {
    /// Empty if the cluster is not a member.
    pub(super) namespace: String,
    pub(super) descriptions: Vec<Arc<Holder>>,
    pub(super) releases: Vec<Arc<Holder>>,
    pub(super) retained: Vec<Arc<Vec<Retained>>>,
}

/// [`Records`], indexed.
#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) records: Records,
    /// By [`Holder::name`]. Applications may share a release, and do so during a move.
    named: BTreeMap<String, Vec<Arc<Holder>>>,
    /// The holders that list an object, by its kind and name, with its namespace.
    listing: BTreeMap<[String; 2], Vec<(String, Arc<Holder>)>>,
    /// The applications of retained objects by UID, and of retained releases by `NAMESPACE/NAME`.
    retained: BTreeMap<String, Arc<str>>,
    /// The namespaces that hold something of an application.
    namespaces: BTreeSet<String>,
    /// The custom kinds of the applications' objects, in lower case.
    custom_kinds: BTreeSet<String>,
    with_custom_objects: BTreeSet<Arc<str>>,
}

impl Member {
    pub(super) fn new(records: Records) -> Self {
        let (mut member, built_in) = (
            Self::default(),
            BTreeSet::from_iter(builtin::resources().iter().map(|it| it.kind)),
        );
        for holder in records.descriptions.iter().chain(&records.releases) {
            let Some(name) = &holder.name else { continue };
            member.named.entry(name.clone()).or_default().push(holder.clone());
            member
                .namespaces
                .extend(name.split_once('/').map(|it| it.0.to_owned()));
            let mut may_have_custom_objects = holder.objects.is_empty() && !holder.is_exhaustive;
            for [kind, name, namespace] in &holder.objects {
                let listing = member.listing.entry([kind.clone(), name.clone()]).or_default();
                listing.push((namespace.clone(), holder.clone()));
                member.namespaces.insert(namespace.clone());
                if !built_in.contains(&**kind) {
                    member.custom_kinds.insert(kind.to_lowercase());
                    may_have_custom_objects = true;
                }
            }
            (member.with_custom_objects).extend(may_have_custom_objects.then(|| holder.application.clone()));
        }
        for Retained { id, uid, application } in records.retained.iter().flat_map(|it| &**it) {
            let key = if id.is_release() {
                id.key.to_string()
            } else {
                uid.clone()
            };
            member.retained.insert(key, application.clone());
            member.namespaces.insert(id.key.namespace.clone());
            (member.with_custom_objects).extend((!id.is_built_in()).then(|| application.clone()));
        }
        Self { records, ..member }
    }

    fn named(&self, name: &str) -> impl Iterator<Item = &Holder> {
        self.named.get(name).into_iter().flatten().map(|it| &**it)
    }

    /// Returns the holders that list an object. A manifest may give a cluster-scoped one any namespace.
    fn listing(&self, object: &MarkedObject) -> impl Iterator<Item = &Holder> {
        let entries = self
            .listing
            .get(&[object.kind.clone(), object.name.clone()])
            .into_iter()
            .flatten();
        let listing = entries.filter(|it| object.namespace.is_empty() || it.0 == object.namespace);
        listing.map(|it| &*it.1)
    }

    /// Returns the HelmReleases of an object. One without marks may be a hook or a CRD, which Helm does not mark.
    fn releases(&self, object: &MarkedObject, is_past: bool) -> Vec<&Holder> {
        let listing = self
            .listing(object)
            .filter(|it| it.name.as_ref().is_some_and(|it| it.contains('/')));
        match (mark(object, REVISION_OF), mark(object, RELEASE)) {
            (Some(name), _) => self.named(name).collect(),
            (None, Some(name)) => {
                let trusting = self.named(name).filter(|it| is_past || !it.is_exhaustive);
                trusting
                    .chain(listing.filter(|it| it.name.as_deref() == Some(name)))
                    .collect()
            }
            (None, None) => listing.collect(),
        }
    }

    /// Returns whether another revision of a delivered release may have an object.
    fn may_have(&self, release: &str, object: &MarkedObject) -> bool {
        let is_in = |it: &Holder| {
            it.objects
                .iter()
                .any(|[.., namespace]| *namespace == object.namespace)
        };
        self.named(release)
            .any(|it| object.namespace.is_empty() || is_in(it))
    }

    /// Returns whether an object that nobody has delivered is still no leftover: `join` has created it, or deleting it
    /// would delete objects of an application.
    fn is_needed(&self, object: &MarkedObject) -> bool {
        let own = [names::SYSTEM_NAMESPACE, teams::ACCOUNTS_NAMESPACE];
        let name = &*object.name;
        match &*object.kind {
            "Namespace" => own.contains(&name) || self.namespaces.contains(name),
            "CustomResourceDefinition" => self
                .custom_kinds
                .iter()
                .any(|it| name.starts_with(it.trim_end_matches('y'))),
            "ClusterRole" | "ClusterRoleBinding" | "Role" | "RoleBinding"
                if ["clusternet:", "tombolo:", names::SEARCH_READER]
                    .iter()
                    .any(|it| name.starts_with(it)) =>
            {
                true
            }
            _ => own.contains(&&*object.namespace),
        }
    }
}

impl Inventory for Member {
    fn claim(&self, object: &MarkedObject, is_past: bool, at: Option<i64>) -> Option<Claim> {
        let alone = |application: Arc<str>, is_retained| {
            Some(Claim::Delivered {
                applications: vec![application],
                is_retained,
            })
        };
        let described = mark(object, DESCRIPTION).and_then(|it| it.split_once('/'));
        let is_agents = object.kind == "Namespace" && object.name == names::SYSTEM_NAMESPACE;
        if self.records.namespace.is_empty() && (described.is_some() || is_agents) {
            return Some(Claim::Unknown);
        }
        // Marks with another cluster namespace are from another cluster, or from before this one joined.
        let description = described
            .filter(|it| it.0 == self.records.namespace)
            .map(|it| it.1);
        let retained = |key: &str| self.retained.get(key).filter(|_| !is_past).cloned();
        if let Some(application) =
            retained(&object.uid).or(description.and(mark(object, DROPPED_BY)).map(Into::into))
        {
            return alone(application, true);
        }
        let is_applied = description.is_some() && mark(object, APPLIED).is_some();
        let mut holders = if is_applied {
            Vec::new()
        } else {
            self.releases(object, is_past)
        };
        let has_existed = |it: &&Holder| at.is_none() || it.created_at <= at;
        holders.retain(has_existed);
        if let Some(name) = description.filter(|_| holders.is_empty()) {
            holders.extend(self.named(name));
            // Applications share an object that is equal in both. One that its Description has lost has moved instead.
            let listing = || {
                self.listing(object)
                    .filter(|it| it.name.as_ref().is_some_and(|it| !it.contains('/')))
            };
            if !is_past || listing().any(|it| it.name.as_deref() == Some(name)) {
                holders.extend(listing().filter(has_existed));
            }
        }
        if holders.iter().any(|it| !it.is_tentative) {
            holders.retain(|it| !it.is_tentative);
        }
        if !holders.is_empty() {
            let applications = BTreeSet::from_iter(holders.iter().map(|it| it.application.clone()));
            return Some(Claim::Delivered {
                applications: Vec::from_iter(applications),
                is_retained: false,
            });
        }
        let release = mark(object, RELEASE).or(mark(object, REVISION_OF));
        match (description.map(subscription_name), release.and_then(retained)) {
            (Some(Some(name)), _) => alone(name.into(), !is_past),
            (Some(None), _) => Some(Claim::System),
            (None, Some(application)) => alone(application, true),
            // An application may have handed the release back since, or another may have had it before.
            (None, None) if (is_past || at.is_some()) && release.is_some() => Some(Claim::Unknown),
            // It is a copy, or somebody has upgraded or rolled back the release by hand.
            (None, None) if release.is_some_and(|it| self.may_have(it, object)) => Some(Claim::Unknown),
            (None, None) => self.is_needed(object).then_some(Claim::System),
        }
    }

    fn with_custom_objects(&self) -> Vec<&str> {
        self.with_custom_objects.iter().map(|it| &**it).collect()
    }
}

#[cfg(test)]
mod tests;

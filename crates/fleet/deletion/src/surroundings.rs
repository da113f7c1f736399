//! The objects around a dropped one: what uses it, and what would go with it.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::data::{deletes_claims, may_hold_data};
use fleet_api::retention::{self, USED_WITH_CLAIM};
use fleet_api::sources::SourceFormat;
use fleet_api::{argocd, flux};
use jiff::Timestamp;
use machinery::meta::{self, OwnerReference};
use machinery::{Gvk, ObjectKey};
use serde_json::Value;

use crate::uses::{CLAIM, SECRET, Uses, VOLUME};
use crate::{ObjectId, marks};

/// The most owner references to follow upward. They can form a cycle.
const OWNER_DEPTH: usize = 16;
/// The kinds whose marks are copies of their controller's.
const GENERATED: [&str; 4] = ["Pod", "ReplicaSet", "ControllerRevision", "EndpointSlice"];

/// What the rule needs of an object in the member.
#[derive(Debug)]
pub struct Neighbor {
    pub(crate) id: ObjectId,
    pub(crate) uid: String,
    owners: Vec<OwnerReference>,
    pub(crate) uses: Uses,
    pub(crate) is_marked: bool,
    /// Whether it is a claim or volume that does not belong to a pod.
    pub(crate) is_storage: bool,
    /// The Description that answers for it.
    pub(crate) description: Option<ObjectKey>,
    pub(crate) release: Option<ObjectId>,
    pub(crate) deadline: Option<Timestamp>,
    period: Option<String>,
    /// The tool whose controller it runs.
    pub(crate) runs: Option<SourceFormat>,
    /// Whether it is a workload or claim that Flux or Argo CD has delivered.
    pub(crate) is_from_predecessor: bool,
}

impl Neighbor {
    /// Reduces an object, of which only [users](crate::is_user) need more than the metadata. Returns `None` if it is terminating.
    pub fn new(object: &Value) -> Option<Self> {
        let (id, controller) = (ObjectId::from_object(object), meta::controller(object));
        let is_workload = ["Deployment", "StatefulSet"].contains(&meta::kind(object));
        let description = marks::owner(object).filter(|_| controller.is_none());
        (!meta::is_deleting(object)).then(|| Self {
            uid: meta::uid(object).to_owned(),
            owners: meta::owner_references(object),
            uses: Uses::of(object),
            is_marked: marks::has_mark(object)
                && (controller.is_none() || !GENERATED.contains(&meta::kind(object))),
            is_storage: (id.is("", CLAIM) || id.is("", VOLUME))
                && controller.as_ref().is_none_or(|it| it.kind != "Pod"),
            deadline: description.as_ref().and(retention::deadline(object)),
            description,
            release: marks::installed_by(object).filter(|_| controller.is_none()),
            period: meta::annotation(object, retention::PERIOD).map(str::to_owned),
            runs: [SourceFormat::Flux, SourceFormat::Argocd]
                .into_iter()
                .find(|it| is_workload && it.is_controller(object)),
            is_from_predecessor: controller.is_none()
                && crate::is_user(&id.kind.group, &id.kind.kind).is_some()
                && !id.is_run()
                && (flux::is_labelled(object) || argocd::application_of(object).is_some()),
            id,
        })
    }
}

/// Why the objects of a kind are unknown.
#[derive(Debug, Clone)]
pub enum Gap {
    /// They were not asked for, or cannot be listed at all.
    Skipped,
    Forbidden(String),
    /// The kind is a custom one, and its server or conversion webhook fails.
    Broken(String),
    Failed(String),
}

/// The objects of a namespace, or of a cluster.
#[derive(Debug, Default)]
pub struct Surroundings {
    by_uid: BTreeMap<String, Neighbor>,
    /// The UIDs of the dependents, by that of the owner.
    dependents: BTreeMap<String, Vec<String>>,
    /// The UIDs of the users, by [what they name](Uses::names).
    users: BTreeMap<String, BTreeSet<String>>,
    /// By group and kind. An empty kind stands for the whole group.
    gaps: BTreeMap<(String, String), Gap>,
    /// The Team that the namespace belongs or belonged to.
    pub team: Option<String>,
}

impl Surroundings {
    pub fn add(&mut self, neighbor: Neighbor) {
        for owner in &neighbor.owners {
            self.dependents
                .entry(owner.uid.clone())
                .or_default()
                .push(neighbor.uid.clone());
        }
        for name in neighbor.uses.names() {
            self.users
                .entry(name.to_owned())
                .or_default()
                .insert(neighbor.uid.clone());
        }
        self.by_uid.insert(neighbor.uid.clone(), neighbor);
    }

    /// Records that a kind is unknown, or a whole group if `kind` is empty.
    pub fn add_gap(&mut self, group: &str, kind: &str, gap: Gap) {
        self.gaps.insert((group.to_owned(), kind.to_owned()), gap);
    }

    pub(crate) fn gap(&self, group: &str, kind: &str) -> Option<&Gap> {
        [kind, ""]
            .into_iter()
            .find_map(|it| self.gaps.get(&(group.to_owned(), it.to_owned())))
    }

    /// Returns a failed read that may hide what keeps an object. A broken operator must not block its own removal or repair, so
    /// its kinds count only for Namespaces and custom objects.
    pub(crate) fn failure(&self, id: &ObjectId) -> Option<String> {
        self.gaps.iter().find_map(|((_, kind), gap)| {
            let cause = match gap {
                Gap::Failed(cause) => cause,
                Gap::Broken(cause) if id.is("", "Namespace") || id.is_custom() => cause,
                Gap::Broken(_) | Gap::Forbidden(_) | Gap::Skipped => return None,
            };
            Some(format!("a list of {kind} objects: {cause}"))
        })
    }

    /// Returns whether the garbage collector deletes an object, once those in `going` are deleted.
    pub(crate) fn is_going(&self, neighbor: &Neighbor, going: &BTreeSet<String>) -> bool {
        self.is_going_within(neighbor, going, OWNER_DEPTH)
    }

    fn is_going_within(&self, neighbor: &Neighbor, going: &BTreeSet<String>, depth: usize) -> bool {
        let is_gone = |owner: &OwnerReference| match self.by_uid.get(&owner.uid) {
            Some(owner) => depth > 0 && self.is_going_within(owner, going, depth - 1),
            None => {
                let kind = Gvk::new(&owner.api_version, &owner.kind);
                going.contains(&owner.uid) || self.gap(&kind.group, &kind.kind).is_none()
            }
        };
        going.contains(&neighbor.uid) || !neighbor.owners.is_empty() && neighbor.owners.iter().all(is_gone)
    }

    /// Returns the topmost known owner of an object, or the object.
    pub(crate) fn top<'a>(&'a self, neighbor: &'a Neighbor) -> &'a Neighbor {
        let owner = |it: &&Neighbor| self.by_uid.get(&it.owners.first()?.uid);
        std::iter::successors(Some(neighbor), owner)
            .take(OWNER_DEPTH)
            .last()
            .unwrap_or(neighbor)
    }

    pub(crate) fn users<'a>(&'a self, id: &'a ObjectId) -> impl Iterator<Item = &'a Neighbor> {
        self.referrers(id).filter(|it| !it.uses.is_idle)
    }

    fn referrers<'a>(&'a self, id: &'a ObjectId) -> impl Iterator<Item = &'a Neighbor> {
        let name = id.key.name.as_str();
        let names = name
            .rsplit_once('-')
            .map(|it| it.0)
            .filter(|_| id.is("", CLAIM))
            .into_iter()
            .chain([name]);
        let uids = names.filter_map(|it| self.users.get(it)).flatten();
        uids.map(|it| &self.by_uid[it]).filter(|it| it.uses.has(id))
    }

    /// Returns, by UID, what these objects own at any depth.
    pub(crate) fn owned_by<'a>(&self, uids: impl IntoIterator<Item = &'a str>) -> BTreeMap<&str, &Neighbor> {
        let mut pending = Vec::from_iter(
            uids.into_iter()
                .filter_map(|it| self.dependents.get(it))
                .flatten(),
        );
        let mut found = BTreeMap::new();
        while let Some(uid) = pending.pop() {
            if found.insert(uid.as_str(), &self.by_uid[uid]).is_none() {
                pending.extend(self.dependents.get(uid).into_iter().flatten());
            }
        }
        found
    }

    /// Returns, by UID, what would go with an object: what it owns or contains.
    pub(crate) fn casualties(&self, live: &Value) -> BTreeMap<&str, &Neighbor> {
        let is_container = ["Namespace", "CustomResourceDefinition"].contains(&meta::kind(live));
        let all = is_container.then(|| self.by_uid.values()).into_iter().flatten();
        let contents = Vec::from_iter(all.filter(|it| it.id.is_within(live)));
        let mut found = self.owned_by(contents.iter().map(|it| it.uid.as_str()).chain([meta::uid(live)]));
        found.extend(contents.into_iter().map(|it| (it.uid.as_str(), it)));
        found
    }

    /// Returns whether an object is a claim or volume, or would take one along. Where claims are unknown, whatever could have one
    /// counts.
    pub fn has_storage(&self, live: &Value) -> bool {
        let id = ObjectId::from_object(live);
        deletes_claims(live)
            || id.is("", VOLUME)
            || self.casualties(live).values().any(|it| it.is_storage)
            || self.gap("", CLAIM).is_some() && may_hold_data(&id.to_feed())
    }

    /// Returns whether a StatefulSet has created claims.
    pub fn has_claims_of(&self, live: &Value) -> bool {
        let uses = Uses::of(live);
        meta::kind(live) == "StatefulSet" && self.by_uid.values().any(|it| it.is_storage && uses.has(&it.id))
    }

    /// Returns whether an object is a Secret that a workload has used together with a claim. It may be the password of that data.
    pub fn is_key(&self, live: &Value) -> bool {
        let id = ObjectId::from_object(live);
        id.is("", SECRET)
            && (meta::annotation(live, USED_WITH_CLAIM).is_some()
                || self.referrers(&id).any(|it| it.uses.has_claims()))
    }

    /// Returns the delivered Secrets that a workload uses together with a claim.
    pub fn keys_of(&self, live: &Value) -> Vec<&ObjectId> {
        let uses = Uses::of(live);
        let all = uses
            .has_claims()
            .then(|| self.by_uid.values())
            .into_iter()
            .flatten();
        all.filter(|it| {
            it.id.is("", SECRET) && uses.has(&it.id) && (it.description.is_some() || it.release.is_some())
        })
        .map(|it| &it.id)
        .collect()
    }

    /// Returns the retention period on another object of the same Description or release.
    pub(crate) fn period_beside(&self, live: &Value) -> Option<&str> {
        let (description, release) = (marks::owner(live), marks::installed_by(live));
        let mut all = self.by_uid.values().filter(|it| {
            description.is_some() && it.description == description
                || release.is_some() && it.release == release
        });
        all.find_map(|it| it.period.as_deref())
    }
}

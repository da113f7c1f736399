//! Collects the [`Needs`] of a member from the hub's objects, for the removal of one Description's objects. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::annotations::{OVERRIDES, VERSION};
use charts::spec::Target;
use distribution::base::name_of_base;
use kubeio::ObjectKey;
use machinery::meta;
use serde_json::Value;

use crate::demand::{Demand, Entry, Placement};
use crate::disposal::{self, Kept, Needs};
use crate::plan::{self, ObjectId};
use crate::release;

/// What is known of a member.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    /// The Description whose objects are to be removed; it may be gone.
    pub(crate) owner: &'a ObjectKey,
    /// Those objects.
    pub(crate) ids: &'a [ObjectId],
    /// The HelmRelease that removes its release, if it is one.
    pub(crate) remover: Option<&'a str>,
    pub(crate) descriptions: &'a [Arc<Value>],
    pub(crate) releases: &'a [Value],
    pub(crate) clusters: &'a [Value],
    /// What Descriptions have left in the member.
    pub(crate) orphans: &'a BTreeMap<ObjectKey, BTreeSet<ObjectId>>,
    pub(crate) demand: &'a Demand,
}

pub(crate) fn of(view: &View<'_>) -> Needs {
    let mut needs = Needs::default();
    let subscription = view.demand.owner(&view.owner.name);
    let is_terminating = subscription.is_some_and(|it| it.base.as_ref().is_some_and(|it| it.terminating));
    let is_sibling = |key: &ObjectKey| {
        name_of_base(&key.name).is_some_and(|base| name_of_base(&view.owner.name) == Some(base))
    };
    let is_live = |key: &ObjectKey, it: &Value| !(meta::is_deleting(it) || is_terminating && is_sibling(key));
    let mut applied: Vec<(ObjectKey, ObjectId)> = Vec::new();
    for description in view.descriptions {
        let key = ObjectKey::of(description);
        if is_live(&key, description) {
            needs
                .asked
                .extend(plan::wanted(description).into_iter().map(|id| (id, key.clone())));
        }
        applied.extend(
            plan::recorded(description)
                .into_iter()
                .map(|id| (key.clone(), id)),
        );
    }
    for it in view
        .releases
        .iter()
        .filter(|it| Some(meta::name(it)) != view.remover)
    {
        let name = meta::controller(it).map_or_else(|| meta::name(it).to_owned(), |owner| owner.name);
        let key = ObjectKey::new(meta::namespace(it), name);
        let claimed = Target::claimed_by(it).map(|it| release::id(&it));
        let asked = Target::of(it).ok().filter(|_| !meta::is_deleting(it));
        // The sweep for orphans leaves a claimed release to its HelmRelease.
        let held = claimed.clone().filter(|_| view.remover.is_none());
        let held = asked.map(|it| release::id(&it)).into_iter().chain(held);
        needs.claimed.extend(held.map(|id| (id, key.clone())));
        applied.extend(claimed.map(|id| (key, id)));
    }
    for (key, ids) in view.orphans {
        applied.extend(ids.iter().map(|id| (key.clone(), id.clone())));
    }
    for entry in &view.demand.subscriptions {
        add_demand(view, entry, &mut needs);
    }
    for (key, id) in applied {
        if key == *view.owner && !release::is(&id) || view.ids.contains(&id) {
            continue;
        }
        let staying = needs
            .asked
            .iter()
            .map(|it| &it.0)
            .chain(needs.wanted.iter().map(|it| &it.0));
        if is_sibling(&key) && !staying.into_iter().any(|it| it.is_same_object(&id)) {
            needs.going.push(id);
        } else {
            needs.present.push(id);
        }
    }
    let own = view
        .descriptions
        .iter()
        .find(|it| meta::name(it) == view.owner.name);
    for feed in own.map(|it| distribution::kept::listed(it)).unwrap_or_default() {
        let is_it = |id: &&ObjectId| {
            if feed.is_chart() {
                id.key.name == feed.name
            } else {
                id.is_same_object(&ObjectId::of_feed(&feed))
            }
        };
        needs.kept.extend(view.ids.iter().filter(is_it).cloned());
    }
    if view.clusters.iter().any(disposal::is_annotated) {
        needs.keep = Some(Kept::Inherited("its ManagedCluster"));
    } else if subscription.is_some_and(|it| it.keep) {
        needs.keep = Some(Kept::Inherited("its Subscription"));
    }
    needs
}

/// Adds what one Subscription wants beyond its Descriptions.
fn add_demand(view: &View<'_>, entry: &Entry, needs: &mut Needs) {
    let owner_base = name_of_base(&view.owner.name).unwrap_or_default();
    let description = view
        .descriptions
        .iter()
        .find(|it| meta::name(it) == view.owner.name);
    let has_overrides = description.is_some_and(|it| meta::annotation(it, OVERRIDES).is_some());
    let base = entry.base.as_ref().filter(|it| !it.terminating);
    if let Some(base) = base.filter(|it| it.name == owner_base) {
        // A division, a Rollout or an override that renames an object makes a Description differ from the feeds.
        let is_deliberate = match description {
            Some(it) if !meta::is_deleting(it) => entry.selective || base.version.is_some() || has_overrides,
            Some(it) => meta::annotation(it, VERSION) != base.version.as_deref(),
            None => base.version.is_some(),
        };
        if is_deliberate {
            return;
        }
    }
    let has_moved_away = owner_base
        .rsplit_once('-')
        .is_some_and(|(name, _)| name == entry.name);
    let name = format!("{}/{}", entry.namespace, entry.name);
    let objects: Vec<ObjectId> = entry.objects.iter().filter_map(ObjectId::from_feed).collect();
    let list = match entry.placement {
        Placement::No => return,
        Placement::Blocked | Placement::Possible if has_moved_away => return,
        Placement::Certain | Placement::Blocked => &mut needs.wanted,
        Placement::Possible => &mut needs.undecided,
    };
    list.extend(objects.iter().map(|id| (id.clone(), name.clone())));
    // Which names its overrides give to its objects is known only once it is rendered.
    let is_its_own = |it: &Arc<Value>| name_of_base(meta::name(it)) == base.map(|it| it.name.as_str());
    if has_overrides && !(base.is_some() && view.descriptions.iter().any(is_its_own)) {
        let similar = |id: &&ObjectId| objects.iter().any(|it| it.is(&id.kind.group, &id.kind.kind));
        needs.undecided.extend(
            view.ids
                .iter()
                .filter(similar)
                .map(|id| (id.clone(), name.clone())),
        );
    }
}

#[cfg(test)]
mod tests;

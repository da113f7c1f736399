//! Collects the [`Needs`] of a member from the hub's objects, for the removal of one Description's objects. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use distribution::render::base::base_name;
use fleet_api::annotations::{OVERRIDES, VERSION};
use fleet_api::teams;
use helm_plan::spec::Target;
use k8s_client::ObjectKey;
use machinery::meta;
use serde_json::Value;

use crate::demand::{Demand, Entry, Placement};
use crate::disposal::{self, KeepReason, Needs};
use crate::plan::{self, ObjectId};
use crate::release;

/// The hub's objects for one member, and the removal to decide.
#[derive(Clone, Copy)]
pub(crate) struct HubState<'a> {
    /// The Description whose objects are to be removed. It may no longer exist.
    pub(crate) owner: &'a ObjectKey,
    /// The objects to remove.
    pub(crate) ids: &'a [ObjectId],
    /// The HelmRelease that is removing its release, if any.
    pub(crate) remover: Option<&'a str>,
    pub(crate) descriptions: &'a [Arc<Value>],
    pub(crate) releases: &'a [Value],
    pub(crate) clusters: &'a [Value],
    /// The objects that Descriptions have left behind in the member.
    pub(crate) orphans: &'a BTreeMap<ObjectKey, BTreeSet<ObjectId>>,
    pub(crate) demand: &'a Demand,
}

pub(crate) fn collect(state: &HubState<'_>) -> Needs {
    let mut needs = Needs {
        team_namespaces: state.demand.team_namespaces.clone(),
        excluded_by: state.demand.excluding_team(&state.owner.name),
        ..Needs::default()
    };
    let subscription = state.demand.owner(&state.owner.name);
    let is_terminating = subscription.is_some_and(|it| it.base.as_ref().is_some_and(|it| it.terminating));
    let is_sibling =
        |key: &ObjectKey| base_name(&key.name).is_some_and(|base| base_name(&state.owner.name) == Some(base));
    let is_live = |key: &ObjectKey, it: &Value| !(meta::is_deleting(it) || is_terminating && is_sibling(key));
    let mut applied: Vec<(ObjectKey, ObjectId)> = Vec::new();
    for description in state.descriptions {
        let key = ObjectKey::from_object(description);
        if is_live(&key, description) {
            needs.desired.extend(
                permitted_ids(state, description)
                    .into_iter()
                    .map(|id| (id, key.clone())),
            );
        }
        applied.extend(
            plan::recorded(description)
                .into_iter()
                .map(|id| (key.clone(), id)),
        );
    }
    for it in state
        .releases
        .iter()
        .filter(|it| Some(meta::name(it)) != state.remover)
    {
        let name = meta::controller(it).map_or_else(|| meta::name(it).to_owned(), |owner| owner.name);
        let key = ObjectKey::new(meta::namespace(it), name);
        let claimed = Target::claimed_by(it).map(|it| release::id(&it));
        let desired = Target::from_release(it).ok().filter(|_| !meta::is_deleting(it));
        // Orphan removal skips a release that a HelmRelease still claims.
        let managed = claimed.clone().filter(|_| state.remover.is_none());
        let managed = desired.map(|it| release::id(&it)).into_iter().chain(managed);
        needs.claimed.extend(managed.map(|id| (id, key.clone())));
        applied.extend(claimed.map(|id| (key, id)));
    }
    for (key, ids) in state.orphans {
        applied.extend(ids.iter().map(|id| (key.clone(), id.clone())));
    }
    for entry in &state.demand.subscriptions {
        add_demand(state, entry, &mut needs);
    }
    for (key, id) in applied {
        if key == *state.owner && !release::is_release(&id) || state.ids.contains(&id) {
            continue;
        }
        let retained = needs
            .desired
            .iter()
            .map(|it| &it.0)
            .chain(needs.demanded.iter().map(|it| &it.0));
        if is_sibling(&key) && !retained.into_iter().any(|it| it.is_same_object(&id)) {
            needs.removing.push(id);
        } else {
            needs.present.push(id);
        }
    }
    let owner = state
        .descriptions
        .iter()
        .find(|it| meta::name(it) == state.owner.name);
    for feed in owner
        .map(|it| distribution::render::kept::listed(it))
        .unwrap_or_default()
    {
        let matches_feed = |id: &&ObjectId| {
            if feed.is_chart() {
                id.key.name == feed.name
            } else {
                id.is_same_object(&ObjectId::from_feed(&feed))
            }
        };
        needs.kept.extend(state.ids.iter().filter(matches_feed).cloned());
    }
    if state.clusters.iter().any(disposal::is_annotated) {
        needs.keep = Some(KeepReason::Inherited("its ManagedCluster"));
    } else if subscription.is_some_and(|it| it.keep) {
        needs.keep = Some(KeepReason::Inherited("its Subscription"));
    }
    needs
}

/// Returns the objects that a Description specifies, without those outside the namespaces that its Team has in the
/// member. They must not be handed over to it.
fn permitted_ids(state: &HubState<'_>, description: &Value) -> Vec<ObjectId> {
    let mut ids = plan::desired_ids(description);
    if let Some(team) = teams::of(description).filter(|_| meta::name(description) != state.owner.name) {
        let setup = state
            .descriptions
            .iter()
            .find(|it| teams::set_up_by(it) == Some(team));
        let granted = setup.map(|it| plan::desired_ids(it)).unwrap_or_default();
        ids.retain(|id| {
            granted
                .iter()
                .any(|it| it.is("", "Namespace") && it.key.name == id.key.namespace)
        });
    }
    ids
}

/// Adds what one Subscription needs beyond its Descriptions.
fn add_demand(state: &HubState<'_>, entry: &Entry, needs: &mut Needs) {
    let owner_base = base_name(&state.owner.name).unwrap_or_default();
    let description = state
        .descriptions
        .iter()
        .find(|it| meta::name(it) == state.owner.name);
    let has_overrides = description.is_some_and(|it| meta::annotation(it, OVERRIDES).is_some());
    let base = entry.base.as_ref().filter(|it| !it.terminating);
    if let Some(base) = base.filter(|it| it.name == owner_base) {
        // A division, a Rollout or an override that renames an object makes a Description differ from the feeds.
        let is_intended = match description {
            Some(it) if !meta::is_deleting(it) => entry.selective || base.version.is_some() || has_overrides,
            Some(it) => meta::annotation(it, VERSION) != base.version.as_deref(),
            None => base.version.is_some(),
        };
        if is_intended {
            let is_outdated = description.is_some_and(|it| {
                !meta::is_deleting(it) && meta::annotation(it, VERSION) != base.version.as_deref()
            });
            if entry.may_roll_back || is_outdated && base.version.is_some() {
                needs.rollback = Some(format!("{}/{}", entry.namespace, entry.name));
                needs.moving.extend(
                    entry
                        .objects
                        .iter()
                        .filter(|_| entry.selective)
                        .filter_map(ObjectId::from_json),
                );
            }
            return;
        }
    }
    let has_moved_away = owner_base
        .rsplit_once('-')
        .is_some_and(|(name, _)| name == entry.name);
    let name = format!("{}/{}", entry.namespace, entry.name);
    let objects: Vec<ObjectId> = entry.objects.iter().filter_map(ObjectId::from_json).collect();
    let list = match entry.placement {
        Placement::No => return,
        Placement::Blocked | Placement::Possible if has_moved_away => return,
        Placement::Certain | Placement::Blocked => &mut needs.demanded,
        Placement::Possible => &mut needs.undecided,
    };
    list.extend(objects.iter().map(|id| (id.clone(), name.clone())));
    // Overrides may rename its objects, so their names are only known once it is rendered.
    let belongs_to_base = |it: &Arc<Value>| base_name(meta::name(it)) == base.map(|it| it.name.as_str());
    if has_overrides && !(base.is_some() && state.descriptions.iter().any(belongs_to_base)) {
        let is_same_kind = |id: &&ObjectId| objects.iter().any(|it| it.is(&id.kind.group, &id.kind.kind));
        needs.undecided.extend(
            state
                .ids
                .iter()
                .filter(is_same_kind)
                .map(|id| (id.clone(), name.clone())),
        );
    }
}

#[cfg(test)]
mod tests;

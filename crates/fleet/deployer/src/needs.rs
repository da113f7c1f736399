//! Collects what the [`Hub`] says about a member, for the removal of one Description's objects. Pure.

mod drops;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use deletion::{Application, Hub, Interest, KeepReason, Receiver, Stage, Verdict};
use distribution::render::base::{base_name, subscription_name};
use fleet_api::annotations::{MOVED_OBJECTS, OVERRIDES, VERSION};
use fleet_api::apps::{Description, DescriptionPhase};
use fleet_api::data::{is_annotated, may_hold_data};
use fleet_api::reasons;
use fleet_api::{labels, retention, teams, terms};
use helm_plan::spec::Target;
use k8s_client::ObjectKey;
use machinery::conditions::condition;
use machinery::{Gvk, meta};
use serde_json::Value;

use crate::demand::{Demand, Entry, Placement};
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
    /// The last verdict on an orphan, if it stays.
    pub(crate) parked: &'a (dyn Fn(&ObjectId) -> Option<Verdict> + Sync),
    pub(crate) demand: &'a Demand,
}

impl HubState<'_> {
    fn description(&self) -> Option<&Value> {
        let found = self
            .descriptions
            .iter()
            .find(|it| meta::name(it) == self.owner.name);
        found.map(|it| &**it)
    }
}

pub(crate) fn collect(state: &HubState<'_>) -> Hub {
    let mut hub = of_owner(state);
    let subscription = state.demand.owner(&state.owner.name);
    let is_terminating = subscription.is_some_and(|it| it.base.as_ref().is_some_and(|it| it.terminating));
    let is_sibling =
        |key: &ObjectKey| base_name(&key.name).is_some_and(|base| base_name(&state.owner.name) == Some(base));
    let is_live = |key: &ObjectKey, it: &Value| !(meta::is_deleting(it) || is_terminating && is_sibling(key));
    let mut applied: Vec<(ObjectKey, ObjectId)> = Vec::new();
    for description in state.descriptions {
        let key = ObjectKey::from_object(description);
        if is_live(&key, description) {
            let listed = permitted_ids(state, description).into_iter();
            hub.interests
                .extend(listed.map(|id| (id, Interest::Listed(key.clone()))));
        }
        let account = terms::account(description).filter(|_| !is_sibling(&key) && key != *state.owner);
        hub.accounts
            .extend(account.map(|it| (key.name.clone(), it.to_owned())));
        // The status also lists what the ServiceAccount was refused.
        let is_applied =
            |id: &ObjectId| account.is_none() || crate::outcome::last_seen(description, id).is_some();
        applied.extend(
            plan::recorded(description)
                .into_iter()
                .filter(is_applied)
                .map(|id| (key.clone(), id)),
        );
    }
    applied.extend(add_releases(state, &mut hub));
    for (key, ids) in state.orphans {
        applied.extend(ids.iter().map(|id| (key.clone(), id.clone())));
    }
    for entry in &state.demand.subscriptions {
        add_demand(state, entry, &mut hub);
    }
    drops::add(state, &mut hub);
    let is_wanted = |it: &&(ObjectId, Interest)| matches!(it.1, Interest::Listed(_) | Interest::Demanded(_));
    let wanted = Vec::from_iter(hub.interests.iter().filter(is_wanted).map(|it| it.0.clone()));
    let removed = BTreeSet::from_iter(state.ids);
    for (key, id) in applied.into_iter().filter(|it| !removed.contains(&it.1)) {
        let (is_own, parked) = (key == *state.owner && !id.is_release(), (state.parked)(&id));
        // The hub stops holding it once its application is gone, and a release once the version without it is stable.
        let is_leaving = parked.as_ref().is_none_or(|it| {
            let is_stable = id.is_release()
                && it.reason() == Some(&deletion::Reason::Revocable)
                && !hub.application.may_roll_back;
            is_stable
                || it.reason().is_some_and(|it| it.is_from_hub())
                    && (is_terminating || subscription.is_none())
        });
        let is_dropped = (is_own || is_sibling(&key)) && !wanted.iter().any(|it| it.is_same_object(&id));
        if is_dropped {
            hub.interests.push((id.clone(), Interest::Dropped));
        }
        let interest = match parked {
            _ if is_own => continue,
            // Its deadline is on the live object, where its Namespace and CRD find it.
            Some(Verdict::Retain(_)) => continue,
            _ if is_leaving && is_dropped => Interest::Removing,
            Some(_) => Interest::Staying,
            None => Interest::Present,
        };
        hub.interests.push((id, interest));
    }
    let mut siblings = state.descriptions.iter().filter(|it| {
        let key = ObjectKey::from_object(it);
        is_sibling(&key) && is_live(&key, it)
    });
    hub.receivers
        .extend(siblings.find_map(|it| installing(it, state.ids)));
    let peers = state.demand.peers(&state.owner.name).filter(|peer| {
        let is_data = |id: &&ObjectId| id.is_release() || may_hold_data(&id.to_feed());
        state
            .ids
            .iter()
            .filter(is_data)
            .any(|id| state.demand.may_reach(peer, id))
    });
    hub.receivers.extend(peers.flat_map(|it| receivers(state, it)));
    hub.interests
        .extend(dependent_operand(state, &hub).map(|it| (it, Interest::Dependent)));
    hub
}

/// Adds what the HelmReleases manage and report. Returns the releases that they have claimed, each with its Description.
fn add_releases(state: &HubState<'_>, hub: &mut Hub) -> Vec<(ObjectKey, ObjectId)> {
    let mut applied = Vec::new();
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
        hub.interests
            .extend(managed.map(|id| (id, Interest::Managed(key.clone()))));
        if let Some(release) = claimed {
            let reported = helm_plan::status::objects(it).map(|[kind, namespace, name]| ObjectId {
                kind: Gvk::new("", kind),
                key: ObjectKey::new(namespace, name),
            });
            hub.reported.extend(reported.map(|id| (id, release.clone())));
            applied.push((key, release));
        }
    }
    applied
}

/// Returns a custom object that an application which requires this one is about to delete. If this one is no longer defined,
/// the other's next revision is certain to come, so all its objects count until then.
fn dependent_operand(state: &HubState<'_>, hub: &Hub) -> Option<ObjectId> {
    let own = state.demand.owner(&state.owner.name)?;
    let is_undefined = state.descriptions.iter().any(|it| {
        base_name(meta::name(it)) == base_name(&state.owner.name)
            && meta::annotation(it, terms::LEAVING).is_some()
    });
    state.descriptions.iter().find_map(|description| {
        meta::annotation(description, terms::REQUIRES)?
            .split(',')
            .find(|it| *it == own.name)?;
        let dependent = state.demand.owner(meta::name(description))?;
        let is_dropped = |id: &ObjectId| {
            dependent.gone_back.is_none()
                && !hub
                    .interests
                    .iter()
                    .any(|it| matches!(it.1, Interest::Demanded(_)) && it.0.is_same_object(id))
        };
        plan::recorded(description).into_iter().find(|id| {
            dependent.namespace == own.namespace
                && Stage::for_object(id) == Stage::CustomResources
                && !fleet_api::flux::is_flux_group(&id.kind.group)
                && crate::outcome::last_seen(description, id).is_some()
                && (is_undefined || is_dropped(id))
        })
    })
}

/// A tenant that is removed with its Namespace deletes its objects first. Any other loses its permissions at once.
fn leaving_accounts(state: &HubState<'_>) -> Vec<(String, String)> {
    let namespaces = Vec::from_iter(
        state
            .ids
            .iter()
            .chain(state.orphans.get(state.owner).into_iter().flatten())
            .filter(|it| it.is("", "Namespace"))
            .map(|it| format!("{}/", it.key.name)),
    );
    let application = |description| base_name(description).unwrap_or(description);
    let mut found = Vec::new();
    for other in state
        .descriptions
        .iter()
        .filter(|it| !namespaces.is_empty() && application(meta::name(it)) != application(&state.owner.name))
    {
        let user = meta::label(other, labels::SUBSCRIPTION_NAME).unwrap_or(meta::name(other));
        let accounts = crate::account::named_by(other).into_iter();
        found.extend(
            accounts
                .filter(|account| namespaces.iter().any(|it| account.starts_with(it)))
                .map(|it| (it, user.to_owned())),
        );
    }
    found
}

/// Returns the releases of a peer that may take over removed data, because their newest content is not deployed.
fn receivers(state: &HubState<'_>, peer: &Entry) -> Vec<Receiver> {
    let base = peer.base.as_ref();
    let reported = state
        .descriptions
        .iter()
        .filter(|it| base.is_some_and(|base| base_name(meta::name(it)) == Some(&base.name)))
        .map(|it| Description::view(it))
        .find(|it| it.is_helm() && it.is_observed());
    let is_deployed = |id: &ObjectId| {
        reported.is_some_and(|view| {
            let mut charts = view.spec().charts().iter().map(|it| it.feed());
            charts.any(|it| id.is_from_feed(&it) && (view.is_success() || view.status_of(&it).is_some()))
        })
    };
    let is_placed = peer.placement != Placement::Possible || peer.is_changing;
    let has_failed = peer.gone_back.is_some() || reported.is_some_and(|it| has_failed_to_deploy(it.json()));
    peer.objects
        .iter()
        .filter_map(ObjectId::from_json)
        .filter(|it| is_placed && it.is_release() && (peer.is_behind() || !is_deployed(it)))
        .map(|release| Receiver {
            release,
            peer: Some(peer.namespaced_name()),
            has_failed,
        })
        .collect()
}

/// Returns what the application of the removed objects, and their cluster, say about them.
fn of_owner(state: &HubState<'_>) -> Hub {
    let (entry, description) = (state.demand.owner(&state.owner.name), state.description());
    let label = |key| meta::label(description?, key);
    let subscription = match (
        entry,
        label(labels::SUBSCRIPTION_NAMESPACE).zip(label(labels::SUBSCRIPTION_NAME)),
    ) {
        (Some(entry), _) => entry.namespaced_name(),
        (None, Some((namespace, name))) => format!("{namespace}/{name}"),
        (None, None) => subscription_name(&state.owner.name)
            .unwrap_or(&state.owner.name)
            .to_owned(),
    };
    let kept = description
        .map(distribution::render::kept::listed)
        .unwrap_or_default();
    let remover = state
        .releases
        .iter()
        .find(|it| Some(meta::name(it)) == state.remover);
    let keep = if state.clusters.iter().any(is_annotated) {
        Some("its ManagedCluster")
    } else if remover.is_some_and(is_annotated) {
        Some("its HelmChart")
    } else {
        entry.filter(|it| it.keep).map(|_| "its Subscription")
    };
    let application = Application {
        excluded_by: state.demand.excluding_team(&state.owner.name),
        kept: state
            .ids
            .iter()
            .filter(|id| kept.iter().any(|it| id.is_from_feed(it)))
            .cloned()
            .collect(),
        keep: keep.map(KeepReason::Inherited),
        period: entry
            .and_then(|it| it.period.as_deref())
            .or(description.and_then(retention::period))
            .map(str::to_owned),
        name: subscription,
        ..Application::default()
    };
    let purged = state.clusters.iter().flat_map(retention::purge_requests);
    Hub {
        application,
        purged: purged.map(str::to_owned).collect(),
        unsynced: state.demand.unsynced.clone(),
        team_namespaces: state.demand.team_namespaces.clone(),
        leaving_accounts: leaving_accounts(state),
        ..Hub::default()
    }
}

/// A chart that cannot be pulled does not count, because no deletion helps it.
fn has_failed_to_deploy(description: &Value) -> bool {
    Description::view(description).status().phase() == DescriptionPhase::Failure
        && condition(description, reasons::APPLIED)
            .is_none_or(|it| it["reason"] != reasons::CHART_LOCATE_FAILURE)
}

/// Returns a release of a Helm Description that is not deployed yet. One that moves to another namespace does not wait for itself.
fn installing(description: &Value, removed: &[ObjectId]) -> Option<Receiver> {
    let view = Description::view(description);
    if !view.is_helm() || view.is_observed() && view.is_success() {
        return None;
    }
    let mut charts = view.spec().charts().iter().map(|it| it.feed());
    let chart = charts.find(|it| {
        !(view.is_observed() && view.status_of(it).is_some() || removed.iter().any(|id| id.is_from_feed(it)))
    })?;
    Some(Receiver {
        peer: None,
        release: release::for_description(description)
            .into_iter()
            .find(|it| it.is_from_feed(&chart))?,
        has_failed: view.is_observed() && has_failed_to_deploy(description),
    })
}

/// Adds what the Subscription of the removed objects needs although its Description omits it on purpose.
fn add_own_demand(entry: &Entry, description: Option<&Value>, hub: &mut Hub) {
    let version = entry.base.as_ref().and_then(|it| it.version.as_deref());
    let live = description.filter(|it| !meta::is_deleting(it));
    let is_outdated = version.is_some() && live.is_some_and(|it| meta::annotation(it, VERSION) != version);
    // The feeds do not have the names that overrides give to their objects.
    let has_moved = live.is_some_and(|it| meta::annotation(it, MOVED_OBJECTS).is_some());
    hub.application.may_roll_back =
        entry.gone_back.is_none() && (entry.may_roll_back || is_outdated || has_moved && entry.is_changing);
    let releases = live
        .filter(|it| Description::view(it).is_helm())
        .map(release::for_description)
        .unwrap_or_default();
    let is_moved =
        |id: &ObjectId| has_moved || id.is_release() && releases.iter().any(|it| it.key.name == id.key.name);
    let newest = entry
        .objects
        .iter()
        .filter_map(ObjectId::from_json)
        .filter(|it| !is_moved(it));
    // The member gets it with its wave, even if the Rollout has yet to notice the revision.
    let is_coming = version.is_some() && entry.gone_back.is_none() && !entry.selective;
    let interest = if is_coming {
        Interest::Demanded(entry.namespaced_name())
    } else {
        Interest::Newest
    };
    hub.interests.extend(newest.map(|it| (it, interest.clone())));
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
fn add_demand(state: &HubState<'_>, entry: &Entry, hub: &mut Hub) {
    let owner_base = base_name(&state.owner.name).unwrap_or_default();
    let description = state.description();
    let has_overrides = description.is_some_and(|it| meta::annotation(it, OVERRIDES).is_some());
    let base = entry.base.as_ref().filter(|it| !it.terminating);
    if let Some(base) = base.filter(|it| it.name == owner_base) {
        hub.application.gone_back.clone_from(&entry.gone_back);
        // A division, a Rollout or an override that renames an object makes a Description differ from the feeds.
        let is_intended = match description {
            Some(it) if !meta::is_deleting(it) => entry.selective || base.version.is_some() || has_overrides,
            Some(it) => meta::annotation(it, VERSION) != base.version.as_deref(),
            None => base.version.is_some(),
        };
        if is_intended {
            return add_own_demand(entry, description, hub);
        }
    }
    let has_moved_away = owner_base
        .rsplit_once('-')
        .is_some_and(|(name, _)| name == entry.name);
    let name = entry.namespaced_name();
    let objects: Vec<ObjectId> = entry.objects.iter().filter_map(ObjectId::from_json).collect();
    hub.accounts.extend(
        entry
            .service_account
            .clone()
            .filter(|_| name != hub.application.name)
            .map(|it| (name.clone(), it)),
    );
    let interest = match entry.placement {
        Placement::No => return,
        Placement::Blocked | Placement::Possible if has_moved_away => return,
        Placement::Certain | Placement::Blocked => Interest::Demanded(name.clone()),
        Placement::Possible => Interest::Undecided(name.clone()),
    };
    hub.interests
        .extend(objects.iter().map(|id| (id.clone(), interest.clone())));
    if entry
        .base
        .as_ref()
        .map_or(!has_moved_away, |it| it.name != owner_base)
    {
        hub.interests.extend(
            entry
                .undone
                .iter()
                .filter_map(ObjectId::from_json)
                .map(|id| (id, interest.clone())),
        );
    }
    // Overrides may rename its objects, so their names are only known once it is rendered.
    let belongs_to_base = |it: &Arc<Value>| base_name(meta::name(it)) == base.map(|it| it.name.as_str());
    if has_overrides && !(base.is_some() && state.descriptions.iter().any(belongs_to_base)) {
        let is_same_kind = |id: &&ObjectId| objects.iter().any(|it| it.is(&id.kind.group, &id.kind.kind));
        hub.interests.extend(
            state
                .ids
                .iter()
                .filter(is_same_kind)
                .map(|id| (id.clone(), Interest::Undecided(name.clone()))),
        );
    }
}

#[cfg(test)]
mod tests;

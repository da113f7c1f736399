//! Adds to the [`Hub`] the drops that wait for the rest of their commits, and those that return. Pure.

use deletion::{Awaited, Hub, Interest, ObjectId};
use distribution::render::base::base_name;
use fleet_api::annotations::{MOVED_OBJECTS, OVERRIDES};
use fleet_api::apps::{Description, DescriptionPhase};
use fleet_api::drops;
use machinery::meta;
use serde_json::Value;

use super::HubState;
use crate::demand::{Entry, Placement};

pub(super) fn add(state: &HubState<'_>, hub: &mut Hub) {
    let Some(own) = state.demand.owner(&state.owner.name) else {
        return;
    };
    hub.application.records_drops = own.records_drops && own.placement != Placement::No;
    hub.application.is_changing = own.gone_back.is_none() && (own.is_changing || own.may_roll_back);
    // The feeds do not have the names that overrides give to their objects.
    let is_renamed = descriptions(state, own).any(|it| {
        [OVERRIDES, MOVED_OBJECTS]
            .iter()
            .any(|key| meta::annotation(it, key).is_some())
    });
    hub.awaited.extend(awaited(state, own).map(|mut it| {
        it.objects.take_if(|all| is_renamed && !all.is_empty());
        it
    }));
    // An object that a peer drops still has its previous owner, if the member has not seen the peer deliver it.
    let of_peers = state
        .demand
        .peers(&state.owner.name)
        .flat_map(|it| awaited(state, it));
    hub.awaited
        .extend(of_peers.filter(|it| it.objects.is_some()).map(|it| Awaited {
            of_charts: false,
            ..it
        }));
    if own.gone_back.is_some() {
        add_returning(state, own, hub);
    }
}

/// Returns the drops of a Subscription that wait in the member.
fn awaited(state: &HubState<'_>, entry: &Entry) -> impl Iterator<Item = Awaited> {
    entry.drops.iter().filter_map(move |(key, drop)| {
        // A deleted Description is no longer updated.
        let description = descriptions(state, entry).min_by_key(|it| meta::is_deleting(it));
        let progress = description.and_then(|it| drops::progress(it).remove(key));
        Some(Awaited {
            wait: progress.unwrap_or_else(|| drop.initial_wait())?,
            is_unread: drop.reader.is_some() && drop.receivers.is_empty(),
            failure: failures(state, |name| drop.receivers.iter().any(|it| it.name == name)),
            objects: drop.objects.clone(),
            of_charts: drop.charts,
        })
    })
}

fn descriptions<'a>(state: &HubState<'a>, entry: &'a Entry) -> impl Iterator<Item = &'a Value> {
    let base = entry.base.as_ref().map(|it| it.name.as_str());
    let all = state.descriptions.iter().map(|it| &**it);
    all.filter(move |it| base.is_some() && base_name(meta::name(it)) == base)
}

/// Returns why some Subscriptions have failed in the member.
fn failures(state: &HubState<'_>, is_named: impl Fn(&str) -> bool) -> String {
    let named = state
        .demand
        .subscriptions
        .iter()
        .filter(|it| is_named(&it.namespaced_name()));
    let statuses = named
        .flat_map(|it| descriptions(state, it))
        .map(|it| Description::view(it).status());
    statuses
        .filter(|it| it.phase() == DescriptionPhase::Failure)
        .filter_map(|it| it.reason())
        .collect()
}

/// A receiver that goes back leaves what it has taken over, because its earlier application is about to deliver that again.
fn add_returning(state: &HubState<'_>, own: &Entry, hub: &mut Hub) {
    for giver in state
        .demand
        .peers(&state.owner.name)
        .filter(|it| it.placement != Placement::No)
    {
        let is_receiver =
            |drop: &&drops::Drop| drop.receivers.iter().any(|it| it.name == own.namespaced_name());
        for drop in giver
            .drops
            .values()
            .filter(is_receiver)
            .filter(|it| it.revision.is_some())
        {
            let feeds = || drop.objects.iter().flatten();
            let removed = state.ids.iter().filter(|id| {
                drop.objects.is_none() || feeds().any(|it| it.is_chart() && id.is_from_feed(it))
            });
            let ids = feeds()
                .filter(|it| !it.is_chart())
                .map(ObjectId::from_feed)
                .chain(removed.cloned());
            hub.interests
                .extend(ids.map(|id| (id, Interest::Demanded(giver.namespaced_name()))));
        }
    }
}

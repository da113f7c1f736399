//! Completes the moves of a commit: what it edits in the objects that a Subscription gets, and what other charts take.

use std::collections::BTreeSet;
use std::sync::Arc;

use distribution::Feed;
use fleet_client::Hub;
use machinery::meta;
use serde_json::Value;

use super::compare::{ChangeKind, ClusterChange, ObjectChange, by_namespace, identity};
use super::conflicts::Finder;
use super::dry_run::HubObjects;
use super::read_live_state;
use super::remaining::Other;
use crate::Error;

/// Compares the added objects that `giver` drops with what it delivers now. `own` are the planned Descriptions.
pub(super) async fn show_edits(
    hub: &Hub,
    hub_objects: &HubObjects,
    giver: &Other,
    own: &[Arc<Value>],
    clusters: &mut [ClusterChange],
) -> Result<(), Error> {
    let dropped = BTreeSet::from_iter(giver.dropped.iter().map(identity));
    let is_moved =
        |it: &ObjectChange| it.kind == ChangeKind::Added && dropped.contains(&identity(&it.object));
    if !clusters.iter().flat_map(|it| &it.objects).any(is_moved) {
        return Ok(());
    }
    let mut subscriptions = hub_objects.subscriptions.iter();
    let Some(subscription) = subscriptions.find(|it| meta::namespaced_name(it) == giver.name) else {
        return Ok(());
    };
    let mut live = read_live_state(hub, subscription).await?;
    live.read_payloads(&hub.client)
        .await
        .map_err(Error::hub("cannot get a Payload"))?;
    let mut both = [by_namespace(&live.descriptions)?, by_namespace(own)?];
    for ClusterChange {
        cluster,
        objects,
        charts,
        ..
    } in clusters
    {
        for change in objects.iter_mut().filter(|it| is_moved(it)) {
            let key = identity(&change.object);
            let [Some(mut old), Some(new)] = both
                .each_mut()
                .map(|it| it.get_mut(&cluster.namespace)?.remove(&key))
            else {
                continue;
            };
            old.resolve(&live.payloads);
            let is_same = |it: &Value| Feed::from_object(it).is_same(&change.object);
            if let Some([before, _]) = charts.iter_mut().find(|it| it[1].as_ref().is_some_and(is_same)) {
                *before = old.visible();
            }
            let fields = old.diff(&new);
            if !fields.is_empty() {
                change.kind = ChangeKind::Changed(fields);
            }
        }
    }
    Ok(())
}

/// Turns removals into moves where the commit adds the object to a chart of another Source.
pub(super) async fn mark_moves_into_charts(
    finder: &Finder<'_>,
    others: &[Other],
    clusters: &mut [ClusterChange],
) {
    let is_removed = |it: &ObjectChange| it.kind == ChangeKind::Removed && !it.object.is_chart();
    for sibling in &finder.options.siblings {
        let name = meta::namespaced_name(&sibling.source);
        let has_chart = |it: &Other| it.name == name && it.is_changed && it.feeds.iter().any(Feed::is_chart);
        if !others.iter().any(has_chart) || !clusters.iter().flat_map(|it| &it.objects).any(is_removed) {
            continue;
        }
        // Its own plan says why it fails. Until then, the objects count as removed.
        let planned = finder
            .plan_sibling(sibling, finder.options.helm.clone())
            .await
            .unwrap_or_default();
        for theirs in planned.subscriptions.iter().flat_map(|it| &it.clusters) {
            let added = theirs.objects.iter().filter(|it| it.kind == ChangeKind::Added);
            let added = BTreeSet::from_iter(added.map(|it| identity(&it.object)));
            let own = clusters
                .iter_mut()
                .filter(|it| it.cluster == theirs.cluster)
                .flat_map(|it| &mut it.objects);
            own.filter(|it| is_removed(it) && added.contains(&identity(&it.object)))
                .for_each(|it| it.kind = ChangeKind::Moved(name.clone()));
        }
    }
}

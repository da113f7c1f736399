//! Writes the objects and feeds of a revision back to the hub.

use distribution::revision::{Content, normalize};
use fleet_api::apps::{SUBSCRIPTIONS, Subscription};
use fleet_api::change_set::{Hold, Verb};
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::feed::Feed;
use fleet_api::resolver;
use fleet_api::revisions::{Origin, Request, RevisionSpec};
use fleet_client::resolve::ApiDiscovery;
use fleet_client::{Hub, SubscriptionName};
use k8s_client::{ListOptions, Patch};
use machinery::meta;
use machinery::patch::merge_diff;

use serde_json::{Value, json};

use super::HistoryError;
use super::record::{Recorder, observe};
use crate::applied::{self, is_override};
use crate::data_loss::{self, DataLoss};
use crate::desired::DesiredObject;
use crate::hold::{self, Held, PlannedWrites};
use crate::ownership::Fence;
use crate::{DryRunMode, Error, Observer, write};

/// Returns the hold of a rollback to a revision.
pub(super) fn undo_hold(subscription: &Value, number: u64) -> Hold {
    Hold::new(Verb::Undo, [format!("{} {number}", meta::uid(subscription))])
}

/// A rollback of a Subscription from its `live` content to the `content` of a revision.
pub(super) struct Rollback<'a> {
    pub(super) hub: &'a Hub,
    pub(super) discovery: &'a ApiDiscovery,
    pub(super) subscription: &'a Value,
    pub(super) live: &'a Content,
    pub(super) content: &'a Content,
}

impl Rollback<'_> {
    /// Dry-runs every write, then performs them under a hold. Returns the updated Subscription.
    pub(super) async fn run(
        &self,
        target: &RevisionSpec,
        observer: &mut dyn Observer,
    ) -> Result<Value, Error> {
        let Self {
            hub,
            subscription,
            live,
            content,
            ..
        } = *self;
        let name = SubscriptionName::of(subscription);
        let all = applied::subscriptions(hub, Some(&name)).await?;
        let desired: Vec<Feed> = content.objects().map(Feed::from_object).collect();
        let mut dropped = applied::dropped_overrides(subscription, &desired);
        let others = live
            .other_overrides
            .iter()
            .flatten()
            .filter(|it| content.find(it).is_none());
        dropped.extend(others.map(Feed::from_object));
        let pruned = applied::exclusive_overrides(hub, &all, subscription, &dropped, &desired).await?;
        hold::delete_and_wait(hub, &pruned, DryRunMode::Server).await?;
        let (mut seen, fence) = (Request::default(), Fence::new(hub, &name, &all));
        let after = self.restore(DryRunMode::Server, Some(&fence), &mut seen).await?;
        let mut changed = Vec::from_iter(content.objects().filter(|it| live.find(it) != Some(it)));
        changed.extend((after["spec"] != subscription["spec"]).then_some(&after));
        let mut losses = DataLoss::new(&all);
        for object in &changed {
            losses.write(live.find(object), object);
        }
        losses.confirm(hub, observer).await?;
        let origin = Origin {
            restored: Some(target.number),
            commit: target.commit.clone(),
            remotes: target.remotes.clone(),
            ..Origin::default()
        };

        let mut recorder = Recorder::new(hub, Some(subscription), &all, &changed, origin).await;
        pruned
            .iter()
            .for_each(|(it, object)| observe(&mut seen, &it.resource, object));
        recorder.record_before(hub, &all, &seen).await;
        // The other feeds may have been added by hand, and are then not the application's to delete.
        let feeds = Feed::all_from_spec(subscription);
        let own = content
            .overrides
            .iter()
            .flatten()
            .chain(&content.templates)
            .map(Feed::from_object);
        let added = Vec::from_iter(own.filter(|it| !applied::contains_feed(&feeds, it)));
        let owner = hold::record_applied(hub, subscription, &added, &[]).await?;
        let planned = PlannedWrites {
            hold: undo_hold(subscription, target.number),
            changes: changed.into_iter().chain(pruned.iter().map(|it| &it.1)).collect(),
            owner: Some(&owner),
            is_full_apply: true,
            exempt: Vec::new(),
        };
        let mut hold = Held::begin(hub, &all, &planned).await?;
        let (lost, has_consent) = (losses.feeds(), observer.has_consent());
        let writes = async {
            self.protect_data(lost, has_consent).await?;
            hold::delete_and_wait(hub, &pruned, DryRunMode::No).await?;
            seen.deleted
                .extend(pruned.iter().map(|it| meta::uid(&it.1).to_owned()));
            self.restore(DryRunMode::No, None, &mut seen).await?;
            recorder.request(hub, &seen, &mut hold).await;
            Ok(())
        };
        let writes = writes.await;
        hold.release(hub, writes).await?;
        let mut after = hold::record_applied(hub, &owner, &[], &dropped).await?;
        recorder.finish(hub).await;
        after["spec"]["feeds"] = content.feeds.clone();
        Ok(after)
    }

    /// Keeps the members from deleting data because of this undo, except the `lost` feeds if the user has agreed to that.
    async fn protect_data(&self, mut lost: Vec<Feed>, has_consent: bool) -> Result<(), Error> {
        // An override, a chart or a directory can rename or drop an object of any feed.
        let may_drop_data = |object: &Value| {
            let feed = Feed::from_object(object);
            let is_indirect = is_override(&feed) || feed.is_chart() || !resolver::is_object(&feed);
            match [self.live, self.content].map(|it| it.find(object)) {
                [before, after] if is_indirect => before != after,
                [before, after] => {
                    let is_recreated = |it: &Value| {
                        before != after && meta::annotation(it, fleet_api::annotations::RECREATE).is_some()
                    };
                    after.is_none_or(is_recreated) && fleet_api::data::may_hold_data(&feed)
                }
            }
        };
        if !self
            .live
            .objects()
            .chain(self.content.objects())
            .any(may_drop_data)
        {
            return Ok(());
        }
        if !has_consent && !lost.is_empty() {
            self.warn_of_clusternet_agents().await;
            for feed in std::mem::take(&mut lost) {
                let name = data_loss::describe(&feed);
                self.hub.warn(&format!(
                    "{name} stays in the clusters if it holds data, until the next apply or commit drops it"
                ));
            }
        }
        let (namespace, name) = (meta::namespace(self.subscription), meta::name(self.subscription));
        let patch =
            json!({"metadata": {"annotations": {fleet_api::retention::UNDONE: json!(lost).to_string()}}});
        let patched = self
            .hub
            .client
            .patch(&SUBSCRIPTIONS, Some(namespace), name, None, Patch::Merge, &patch)
            .await;
        patched.map(drop).map_err(Error::hub(format!(
            "cannot annotate Subscription {namespace}/{name}"
        )))
    }

    async fn warn_of_clusternet_agents(&self) {
        let listed = self
            .hub
            .client
            .list_all(&MANAGED_CLUSTERS, None, &ListOptions::default())
            .await;
        let bound = Vec::from_iter(Subscription::view(self.subscription).status().bound_namespaces());
        for cluster in listed.unwrap_or_default().items {
            if bound.contains(&meta::namespace(&cluster))
                && !distribution::sync::deploys_extensions(&cluster)
                && !fleet_api::clusters::ManagedCluster::view(&cluster).has_outdated_agent()
            {
                let name = meta::name(&cluster);
                self.hub.warn(&format!(
                    "cluster {name} deletes the data below all the same, because its agent or hub is Clusternet's"
                ));
            }
        }
    }

    /// Writes the objects and then the feeds. Returns the Subscription.
    async fn restore(
        &self,
        dry_run: DryRunMode,
        fence: Option<&Fence<'_>>,
        seen: &mut Request,
    ) -> Result<Value, Error> {
        let hub = self.hub;
        for object in self.content.objects() {
            let feed = Feed::from_object(object);
            let target = applied::locate(self.discovery, &feed)?;
            // Other users may be able to write the history Secret, so it must not make this command write any other
            // kind.
            if !applied::is_template(&target.resource) && !is_override(&feed) {
                return Err(HistoryError::NotATemplate(Box::new(feed)).into());
            }
            let desired = DesiredObject {
                resource: target.resource,
                namespace: target.namespace,
                object: object.clone(),
                crd: None,
            };
            let live = desired.live(hub).await?;
            live.iter().for_each(|it| observe(seen, &desired.resource, it));
            let result = match live.clone().map(normalize) {
                Some(live) if live == *object => continue,
                Some(live) => {
                    write::patch(hub, &desired, Patch::Merge, &restore_patch(live, object), dry_run).await
                }
                None => write::post(hub, &desired, object, dry_run).await,
            };
            match result {
                Err(error) if error.is_not_found() && is_override(&feed) => {
                    hub.warn(&format!(
                        "{feed} is not restored: its cluster's namespace is gone"
                    ));
                }
                result => {
                    let restored = result.map_err(Error::hub(format!("cannot restore {feed}")))?;
                    observe(seen, &desired.resource, &restored);
                    if let Some(fence) = fence {
                        fence.check(live.as_ref(), &restored).await?;
                    }
                }
            }
        }
        if self.content.feeds == self.live.feeds {
            return Ok(self.subscription.clone());
        }
        let desired = DesiredObject {
            resource: SUBSCRIPTIONS,
            namespace: Some(meta::namespace(self.subscription).to_owned()),
            object: self.subscription.clone(),
            crd: None,
        };
        let feeds = json!({"spec": {"feeds": self.content.feeds}});
        let patched = write::patch(hub, &desired, Patch::Merge, &feeds, dry_run).await;
        let key = meta::namespaced_name(self.subscription);
        patched.map_err(Error::hub(format!(
            "cannot restore the feeds of Subscription {key}"
        )))
    }
}

/// Returns the merge patch from one normalized template to another. It removes labels and annotations one by one, never
/// the whole map, which also holds those of the controllers.
fn restore_patch(mut live: Value, desired: &Value) -> Value {
    let mut desired = desired.clone();
    for object in [&mut live, &mut desired] {
        meta::ensure_labels(object);
        meta::ensure_annotations(object);
    }
    merge_diff(&live, &desired)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controller_metadata_of_a_chart_is_neither_stored_nor_removed() {
        let chart = |labels: Value, version: &str| {
            json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "spec": {"version": version},
                "metadata": {"name": "db", "uid": version, "finalizers": ["f"], "labels": labels}, "status": {}})
        };
        let uid = "20fa46fc-d1d6-4080-b27e-bc6790b47feb";
        let old = normalize(chart(json!({uid: "Base"}), "1"));
        assert_eq!(old["metadata"], json!({"name": "db"}));
        let live = normalize(chart(json!({uid: "Subscription", "a": "b"}), "2"));
        assert_eq!(
            restore_patch(live, &old),
            json!({"metadata": {"labels": {"a": null}}, "spec": {"version": "1"}})
        );
    }
}

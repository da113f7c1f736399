//! Finds the objects that an edit gives a cluster while another Subscription gives it different content.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use distribution::Feed;
use fleet_client::Hub;
use futures::future::BoxFuture;
use machinery::meta;
use serde_json::Value;

use super::compare::{ChangeKind, ClusterChange, Content, by_namespace, identity};
use super::dry_run::{HubObjects, SimulationConfig, simulate};
use super::remaining::Other;
use super::{Intent, Note, Plan, PlanOptions, Sibling, read_live_state};
use crate::Error;
use crate::source::Application;

/// Objects, each with the namespace of a cluster.
type Shared<'a> = Vec<(&'a str, &'a Feed)>;

/// Plans the other Subscriptions, as far as they share an object with the edited one.
pub(super) struct Finder<'a> {
    pub(super) hub: &'a Hub,
    pub(super) hub_objects: &'a HubObjects,
    pub(super) options: &'a PlanOptions,
    pub(super) config: &'a SimulationConfig<'a>,
}

impl Finder<'_> {
    /// `own` are the planned Descriptions of the edited Subscription.
    pub(super) async fn notes(
        &self,
        clusters: &[ClusterChange],
        own: &[Arc<Value>],
        others: &[Other],
    ) -> Vec<Note> {
        let (written, mut notes) = (written(clusters), Vec::new());
        for other in others {
            let shared = other
                .feeds
                .iter()
                .filter_map(|it| written.get(&identity(it)))
                .flatten();
            let shared: Shared<'_> = shared
                .filter(|it| other.clusters.contains(it.0))
                .copied()
                .collect();
            if shared.is_empty() {
                continue;
            }
            let (name, theirs) = (&other.name, self.descriptions(&other.name).await);
            match theirs.and_then(|theirs| differing(&shared, own, &theirs)) {
                Ok(found) => notes.extend(found.into_iter().map(|(feed, count)| {
                    Note::Remark(format!(
                        "{feed} has different content in Subscription {name}, so the later of the two fails in {count} cluster(s)."
                    ))
                })),
                Err(error) => notes.push(Note::Remark(format!(
                    "Subscription {name} also has {}, and cannot be compared: {}.",
                    shared[0].1,
                    runtime::Chain(&error)
                ))),
            }
        }
        notes
    }

    /// Returns the Descriptions that a Subscription has after the edit and its commit.
    async fn descriptions(&self, name: &str) -> Result<Vec<Arc<Value>>, Error> {
        let is_named = |it: &Value| meta::namespaced_name(it) == name;
        if let Some(sibling) = self.options.siblings.iter().find(|it| is_named(&it.source))
            && let Some(planned) = self.plan_sibling(sibling, None).await?.descriptions.remove(name)
        {
            return Ok(planned);
        }
        let Some(subscription) = self.hub_objects.subscriptions.iter().find(|it| is_named(it)) else {
            return Ok(Vec::new());
        };
        let live = read_live_state(self.hub, subscription).await?;
        Ok(simulate(subscription, &live, self.hub_objects, self.config)?.1)
    }

    /// The recursion ends, because a sibling is planned without its own siblings.
    pub(super) fn plan_sibling<'a>(
        &'a self,
        sibling: &'a Sibling,
        helm: Option<helm::Helm>,
    ) -> BoxFuture<'a, Result<Plan, Error>> {
        Box::pin(async move {
            let application = Application::new(self.hub, &sibling.source);
            let (hub, objects, subscribe) = application.prepare(sibling.directory.clone()).await?;
            let options = PlanOptions {
                placement: self.options.placement.clone(),
                now: self.options.now,
                subscribe: Some(subscribe),
                helm,
                ..PlanOptions::default()
            };
            super::plan(&hub, objects, Intent::Apply, &options).await
        })
    }
}

/// Returns what an edit adds or changes, by identity. The labels and annotations of a Namespace are merged, so it cannot conflict.
fn written(clusters: &[ClusterChange]) -> BTreeMap<(String, Feed), Shared<'_>> {
    let mut written = BTreeMap::<_, Shared<'_>>::new();
    for ClusterChange { cluster, objects, .. } in clusters {
        for change in objects.iter().filter(|it| it.object.kind != "Namespace") {
            if matches!(change.kind, ChangeKind::Added | ChangeKind::Changed(_)) {
                written
                    .entry(identity(&change.object))
                    .or_default()
                    .push((&cluster.namespace, &change.object));
            }
        }
    }
    written
}

/// Returns in how many clusters each shared object differs between two Subscriptions' Descriptions.
fn differing<'a>(
    shared: &Shared<'a>,
    own: &[Arc<Value>],
    theirs: &[Arc<Value>],
) -> Result<BTreeMap<&'a Feed, usize>, Error> {
    let (both, mut counts) = ([by_namespace(own)?, by_namespace(theirs)?], BTreeMap::new());
    for (namespace, feed) in BTreeSet::from_iter(shared) {
        if let [Some(Content::Full(own)), Some(Content::Full(theirs))] =
            both.each_ref().map(|it| it.get(*namespace)?.get(&identity(feed)))
            && !deployer::preview::are_equal(own, theirs)
        {
            *counts.entry(*feed).or_default() += 1;
        }
    }
    Ok(counts)
}

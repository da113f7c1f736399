//! Finds the objects that an edit gives a cluster while another Subscription gives it different content.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use clock::MutexExt as _;
use distribution::Feed;
use fleet_api::apps::HelmChart;
use fleet_client::Hub;
use futures::future::BoxFuture;
use machinery::meta;
use runtime::Chain;
use serde_json::Value;

use super::charts::Renderer;
use super::compare::{ChangeKind, ClusterChange, Content, ObjectChange, Objects, by_namespace, identity};
use super::dry_run::{HubObjects, SimulationConfig, simulate};
use super::remaining::Other;
use super::{Intent, Note, Plan, PlanOptions, Sibling, read_live_state};
use crate::Error;
use crate::source::Application;

/// Objects, each with the namespace of a cluster.
type Shared<'a> = BTreeSet<(&'a str, &'a Feed)>;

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
        mut renderer: Option<&mut Renderer<'_>>,
    ) -> Vec<Note> {
        let mut notes = Vec::new();
        for other in others {
            let (name, shared) = (&other.name, shared(clusters, other, renderer.is_some()));
            if shared.is_empty() {
                continue;
            }
            let compared = async {
                let theirs = self.descriptions(name).await?;
                let own = contents(own, &shared, renderer.as_deref_mut()).await?;
                let theirs = contents(&theirs, &shared, renderer.as_deref_mut()).await?;
                Ok::<_, String>(differing(&shared, &own, &theirs))
            };
            match compared.await {
                Ok(found) => notes.extend(found.into_iter().map(|(feed, count)| {
                    Note::Remark(format!(
                        "{feed} has different content in Subscription {name}, so the later of the two fails in {count} cluster(s)."
                    ))
                })),
                Err(error) => notes.extend(shared.first().map(|(_, feed)| {
                    Note::Remark(format!("Subscription {name} may also have {feed}, and cannot be compared: {error}."))
                })),
            }
        }
        notes
    }

    /// Returns the Descriptions that a Subscription has after the edit and its commit.
    async fn descriptions(&self, name: &str) -> Result<Vec<Arc<Value>>, String> {
        let is_named = |it: &Value| meta::namespaced_name(it) == name;
        let failed = |error: Error| Chain(&error).to_string();
        if let Some(sibling) = self.options.siblings.iter().find(|it| is_named(&it.source)) {
            let known = &self.options.shared.descriptions;
            if !known.locked().contains_key(name) {
                let planned = self.plan_sibling(sibling, None).await.map_err(failed);
                known.locked().insert(
                    name.to_owned(),
                    planned.map(|mut it| it.descriptions.remove(name)),
                );
            }
            if let Some(planned) = known.locked()[name].clone()? {
                return Ok(planned);
            }
        }
        let Some(subscription) = self.hub_objects.subscriptions.iter().find(|it| is_named(it)) else {
            return Ok(Vec::new());
        };
        let live = read_live_state(self.hub, subscription).await.map_err(failed)?;
        Ok(simulate(subscription, &live, self.hub_objects, self.config)
            .map_err(failed)?
            .1)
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

/// Returns what an edit adds or changes and another Subscription has too, or may have in a chart.
fn shared<'a>(clusters: &'a [ClusterChange], other: &Other, can_render: bool) -> Shared<'a> {
    let (feeds, mut shared) = (
        BTreeSet::from_iter(other.feeds.iter().map(identity)),
        Shared::new(),
    );
    for ClusterChange { cluster, objects, .. } in clusters
        .iter()
        .filter(|it| other.clusters.contains(&it.cluster.namespace))
    {
        for ObjectChange { object, kind } in objects {
            let is_added = *kind == ChangeKind::Added;
            if (is_added || matches!(kind, ChangeKind::Changed(_))) && feeds.contains(&identity(object))
                || is_added && can_render && other.chart_namespaces.contains(&object.namespace)
            {
                shared.insert((&cluster.namespace, object));
            }
        }
    }
    shared
}

/// Returns the objects of Descriptions by cluster, with those of the charts that may have one of the `shared`.
async fn contents(
    descriptions: &[Arc<Value>],
    shared: &Shared<'_>,
    renderer: Option<&mut Renderer<'_>>,
) -> Result<BTreeMap<String, Objects>, String> {
    let mut all = by_namespace(descriptions).map_err(|it| Chain(&it).to_string())?;
    let Some(renderer) = renderer else { return Ok(all) };
    for (cluster, objects) in &mut all {
        let missing = shared
            .iter()
            .filter(|it| it.0 == cluster && !objects.contains_key(&identity(it.1)));
        let namespaces = BTreeSet::from_iter(missing.map(|it| it.1.namespace.as_str()));
        let charts = objects
            .values()
            .filter(|it| it.feed().is_chart())
            .filter_map(Content::visible);
        for chart in Vec::from_iter(charts) {
            if namespaces.contains("")
                || namespaces.contains(HelmChart::view(&chart).spec().target_namespace())
            {
                let rendered = renderer.render(Some(&chart), cluster).await?.into_iter();
                objects.extend(rendered.map(|it| (identity(&Feed::from_object(&it)), Content::Full(it))));
            }
        }
    }
    Ok(all)
}

/// Returns in how many clusters each shared object differs between two Subscriptions.
fn differing<'a>(
    shared: &Shared<'a>,
    own: &BTreeMap<String, Objects>,
    theirs: &BTreeMap<String, Objects>,
) -> BTreeMap<&'a Feed, usize> {
    let mut counts = BTreeMap::new();
    for (cluster, feed) in shared {
        if let [Some(Content::Full(own)), Some(Content::Full(theirs))] =
            [own, theirs].map(|it| it.get(*cluster)?.get(&identity(feed)))
            && !deployer::preview::can_share(own, theirs)
        {
            *counts.entry(*feed).or_default() += 1;
        }
    }
    counts
}

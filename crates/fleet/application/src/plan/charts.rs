//! Adds the objects of the charts that change to a plan, as `helm template` renders them.

use std::collections::{BTreeMap, BTreeSet};

use clock::MutexExt as _;
use fleet_api::apps::HelmChart;
use fleet_api::chart_archive;
use fleet_api::clusters::ManagedCluster;
use fleet_api::feed::Feed;
use fleet_api::helm_values::layers::{self, Layered};
use fleet_api::{data, kubernetes, releases};
use fleet_client::Hub;
use helm::Helm;
use helm_plan::spec::{self, DesiredRelease};
use k8s_client::CancellationToken;
use machinery::{builtin, meta};
use runtime::Chain;
use serde_json::{Value, json};

use super::compare::{ChangeKind, ClusterChange, Interner, Payloads, changes_between, loses_data};
use super::dry_run::HubObjects;
use super::{Note, SharedWork, Sibling, SubscriptionPlan};

const MAX_NAMED_CLUSTERS: usize = 5;

/// Renders each chart once for each distinct set of values and Kubernetes version.
pub(super) struct Renderer<'a> {
    pub(super) hub: &'a Hub,
    pub(super) helm: &'a Helm,
    /// The hub's objects with the edit, and without it.
    pub(super) states: Vec<&'a HubObjects>,
    pub(super) payloads: &'a Payloads,
    /// The hub does not have their new charts yet.
    pub(super) siblings: &'a [Sibling],
    pub(super) shared: &'a SharedWork,
}

impl Renderer<'_> {
    pub(super) async fn expand(&mut self, plan: &mut SubscriptionPlan) {
        let (mut notes, mut interner) = (BTreeSet::new(), Interner::default());
        for cluster in &mut plan.clusters {
            let namespace = cluster.cluster.namespace.clone();
            for [old, new] in std::mem::take(&mut cluster.charts) {
                let Some(chart) = new.as_ref().or(old.as_ref()) else {
                    continue;
                };
                let feed = Feed::from_object(chart);
                let is_moved = cluster
                    .objects
                    .iter()
                    .any(|it| it.object == feed && matches!(it.kind, ChangeKind::Moved(_)));
                if is_moved
                    || [&old, &new].into_iter().flatten().any(releases::is_stopped)
                    || new.is_none() && fleet_api::data::is_annotated(chart)
                {
                    continue;
                }
                if chart.get(super::compare::SECRET_VALUES).is_some() {
                    notes.insert(format!(
                        "The objects of {feed} are shown without its values from Secrets."
                    ));
                }
                if chart["values"].get(layers::KEY).is_some() {
                    notes.insert(format!(
                        "The objects of {feed} are shown without its values from the cluster."
                    ));
                }
                match (
                    self.render(old.as_ref(), &namespace).await,
                    self.render(new.as_ref(), &namespace).await,
                ) {
                    (Ok(before), Ok(after)) => {
                        let [from, to] = [&old, &new].map(|it| {
                            it.as_ref()
                                .map(|it| HelmChart::view(it).spec().target_namespace())
                        });
                        if old.is_none() {
                            cluster.added.extend(after.iter().map(|it| interner.intern(it)));
                        }
                        add_changes(cluster, before, &after, from == to);
                    }
                    (Err(error), _) | (_, Err(error)) => {
                        notes.insert(format!("The objects of {feed} are not shown: {error}."));
                    }
                }
            }
        }
        plan.notes.extend(notes.into_iter().map(Note::Remark));
    }

    /// Returns the objects of a chart in the cluster with this namespace.
    pub(super) async fn render(
        &mut self,
        chart: Option<&Value>,
        cluster: &str,
    ) -> Result<Vec<Value>, String> {
        let Some(chart) = chart.filter(|it| !releases::is_stopped(it)) else {
            return Ok(Vec::new());
        };
        let mut clusters = self.states.iter().flat_map(|it| &it.clusters);
        let version = clusters
            .find(|it| meta::namespace(it) == cluster)
            .and_then(|it| ManagedCluster::view(it).status().k8s_version())
            .filter(|it| !it.is_empty());
        let key = json!([
            meta::namespaced_name(chart),
            chart["spec"],
            chart["values"],
            version
        ])
        .to_string();
        if let Some(known) = self.shared.rendered.locked().get(&key) {
            return known.clone();
        }
        let objects = self.template(chart, version).await;
        self.shared.rendered.locked().insert(key, objects.clone());
        objects
    }

    async fn template(&self, chart: &Value, version: Option<&str>) -> Result<Vec<Value>, String> {
        // A HelmChart has the name and the other fields of its release.
        let mut release = DesiredRelease::from_release(chart).map_err(|it| it.to_string())?;
        if chart["values"].is_object() {
            release.values = Layered::split(&chart["values"])?.public();
        }
        let archive = self.archive(chart, release.source.clone()).await?;
        let objects = self
            .helm
            .template(&archive, &release, &chart["spec"], version)
            .await;
        let mut objects = objects.map_err(|error| {
            crate::mask::Redactor::default()
                .with_public_values(&release.values)
                .with_public_values(&helm_plan::archive::default_values(&archive))
                .apply(&error.to_string())
        })?;
        for object in &mut objects {
            let gvk = meta::gvk(object);
            if builtin::resources()
                .iter()
                .any(|it| it.group == gvk.group && it.kind == gvk.kind && !it.namespaced)
                || data::defined_kind(object).is_some()
            {
                meta::ensure_metadata(object).remove("namespace");
            }
        }
        Ok(objects)
    }

    async fn archive(&self, chart: &Value, mut source: spec::Source) -> Result<Vec<u8>, String> {
        if let Some(digest) = source.archive() {
            let attached = self
                .states
                .iter()
                .find_map(|it| it.templates.archive(it.feeds.iter(), &digest));
            let delivered = || {
                self.payloads
                    .values()
                    .find_map(|it| chart_archive::archive_from_object(it, &digest))
            };
            return attached
                .or_else(delivered)
                .or_else(|| {
                    self.siblings
                        .iter()
                        .find_map(|it| Some(it.directory.archives.get(&digest)?.to_vec()))
                })
                .ok_or_else(|| "you may not read the archive of an earlier revision".to_owned());
        }
        let secret =
            spec::pull_secret(&chart["spec"], meta::namespace(chart), &[]).map_err(|it| it.to_string())?;
        if let Some((namespace, name)) = secret {
            let secret = self
                .hub
                .client
                .get(&kubernetes::SECRETS, Some(&namespace), &name)
                .await;
            source
                .add_pull_secret(&secret.map_err(|it| Chain(&it).to_string())?)
                .map_err(|it| it.to_string())?;
        }
        self.helm.add_helper_login(&mut source).await?;
        let pulled = self.helm.pull(&source, &CancellationToken::new()).await;
        Ok(pulled.map_err(|it| it.to_string())?.archive.clone())
    }
}

/// Adds the changes of one release. What the deployer keeps is not listed as removed.
fn add_changes(cluster: &mut ClusterChange, mut before: Vec<Value>, after: &[Value], is_upgrade: bool) {
    let is_dropped = |it: &Value| {
        !after
            .iter()
            .any(|other| Feed::from_object(other).is_same(&Feed::from_object(it)))
    };
    before.retain(|it| {
        !(is_dropped(it)
            && (fleet_api::data::is_annotated(it)
                || data::has_prune_guard(it)
                || is_upgrade && data::is_kept_on_upgrade(it)))
    });
    cluster.lost_data.extend(
        before
            .iter()
            .filter(|it| loses_data(it) && is_dropped(it))
            .map(Feed::from_object),
    );
    cluster.objects.extend(changes_between(&before, after));
}

/// Returns a note for each object that would be deleted with its data.
pub(super) fn data_notes(clusters: &[ClusterChange]) -> Vec<Note> {
    let mut lost: BTreeMap<&Feed, BTreeSet<&str>> = BTreeMap::new();
    for cluster in clusters {
        let has = |feed: &Feed, kind| {
            cluster
                .objects
                .iter()
                .any(|it| it.object.is_same(feed) && it.kind == kind)
        };
        // One that is added too moves between the application's manifests and charts.
        let is_removed = |feed: &&Feed| has(feed, ChangeKind::Removed) && !has(feed, ChangeKind::Added);
        for feed in cluster.lost_data.iter().filter(is_removed) {
            lost.entry(feed).or_default().insert(&cluster.cluster.name);
        }
    }
    let note = |(feed, clusters): (&Feed, BTreeSet<&str>)| {
        let more = clusters
            .len()
            .checked_sub(MAX_NAMED_CLUSTERS)
            .filter(|it| *it > 0)
            .map(|it| format!(" and {it} more"));
        let named = Vec::from_iter(clusters.into_iter().take(MAX_NAMED_CLUSTERS)).join(", ");
        Note::Remark(format!(
            "This deletes {feed} with its data in {named}{}, unless it existed there before Tombolo delivered it.",
            more.unwrap_or_default()
        ))
    };
    lost.into_iter().map(note).collect()
}

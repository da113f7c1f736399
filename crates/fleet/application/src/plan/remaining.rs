//! Finds what leaves a Subscription and yet remains in the cluster, for good or until the rest of its commit has arrived.

use std::collections::BTreeSet;

use distribution::{Feed, FeedIndex};
use fleet_api::apps::{HelmChart, Manifest, Subscription};
use fleet_api::clusters;
use fleet_api::drops::is_revocation;
use fleet_api::resolver::Resolver;
use fleet_api::sources::Source;
use machinery::meta;
use machinery::selector::LabelSelector;
use serde_json::Value;

use super::compare::{ChangeKind, ClusterChange, ObjectChange};
use super::dry_run::HubObjects;
use crate::Error;
use crate::source::{Application, Directory};

/// Another Source of the same commit, with what it builds from that.
#[derive(Debug, Clone)]
pub struct Sibling {
    pub(super) source: Value,
    pub(super) directory: Directory,
    feeds: Vec<Feed>,
}

impl Sibling {
    /// # Errors
    /// As [`Application::feeds`].
    pub async fn new(hub: &fleet_client::Hub, source: &Value, directory: Directory) -> Result<Self, Error> {
        Ok(Self {
            source: source.clone(),
            feeds: Application::new(hub, source).feeds(&directory).await?,
            // Only its own plan shows its warnings.
            directory: Directory {
                warnings: Vec::new(),
                skipped: Vec::new(),
                ..directory
            },
        })
    }
}

/// What another Subscription will deliver.
pub(super) struct Other {
    /// `NAMESPACE/NAME`.
    pub(super) name: String,
    /// The namespaces of its clusters.
    pub(super) clusters: BTreeSet<String>,
    pub(super) feeds: Vec<Feed>,
    /// The target namespaces of its charts.
    pub(super) chart_namespaces: BTreeSet<String>,
    /// What the same commit takes from it.
    pub(super) dropped: Vec<Feed>,
    /// Whether the same commit changes it.
    pub(super) is_changed: bool,
}

/// Returns the Subscriptions other than `own`, and those that the `siblings` will create.
pub(super) fn others(own: &Value, hub_objects: &HubObjects, siblings: &[Sibling]) -> Vec<Other> {
    let live = hub_objects
        .subscriptions
        .iter()
        .filter(|it| !meta::is_deleting(it));
    let mut all = Vec::from_iter(live.map(|it| {
        let feeds = Resolver::new(it).objects();
        let charts = feeds.iter().filter(|it| it.is_chart());
        Other {
            chart_namespaces: chart_namespaces(
                charts
                    .flat_map(|it| hub_objects.templates.all(it))
                    .map(|it| &**it),
            ),
            name: meta::namespaced_name(it),
            clusters: Subscription::view(it)
                .status()
                .bound_namespaces()
                .map(str::to_owned)
                .collect(),
            feeds,
            dropped: Vec::new(),
            is_changed: false,
        }
    }));
    for Sibling {
        source,
        feeds,
        directory,
    } in siblings
    {
        let (name, feeds) = (meta::namespaced_name(source), feeds.clone());
        if let Some(other) = all.iter_mut().find(|it| it.name == name) {
            let mut live = hub_objects
                .subscriptions
                .iter()
                .filter(|it| meta::namespaced_name(it) == name);
            other.is_changed = live.any(|it| directory.changes(it));
            other.dropped = Vec::from_iter(
                fleet_api::feed::obsolete(&other.feeds, &feeds)
                    .into_iter()
                    .cloned(),
            );
            other.feeds = feeds;
            other.chart_namespaces = chart_namespaces(directory.objects.iter());
        } else if let Ok(selector) = LabelSelector::from_value(Source::view(source).spec().cluster_selector())
        {
            let selected = hub_objects
                .clusters
                .iter()
                .filter(|it| selector.matches(|key| clusters::label(it, key)));
            let clusters = selected.map(|it| meta::namespace(it).to_owned()).collect();
            all.push(Other {
                name,
                clusters,
                dropped: Vec::new(),
                is_changed: !feeds.is_empty(),
                chart_namespaces: chart_namespaces(directory.objects.iter()),
                feeds,
            });
        }
    }
    all.retain(|it| it.name != meta::namespaced_name(own));
    all
}

fn chart_namespaces<'a>(objects: impl Iterator<Item = &'a Value>) -> BTreeSet<String> {
    let charts = objects.filter(|it| Feed::from_object(it).is_chart());
    charts
        .map(|it| HelmChart::view(it).spec().target_namespace().to_owned())
        .collect()
}

fn delivering_to<'a>(others: &'a [Other], cluster: &str) -> impl Iterator<Item = &'a Other> {
    others.iter().filter(move |it| it.clusters.contains(cluster))
}

/// Turns removals into moves in the clusters where another Subscription will deliver the object.
pub(super) fn mark_moves(clusters: &mut [ClusterChange], others: &[Other]) {
    for ClusterChange { cluster, objects, .. } in clusters {
        for change in objects {
            let has_it = |it: &&Other| it.feeds.iter().any(|it| it.is_same(&change.object));
            if matches!(
                change.kind,
                ChangeKind::Removed | ChangeKind::Released | ChangeKind::Stays(_)
            ) && let Some(other) = delivering_to(others, &cluster.namespace).find(has_it)
            {
                change.kind = ChangeKind::Moved(other.name.clone());
            }
        }
    }
}

/// Gives each removal the Subscriptions that it waits for in its cluster.
pub(super) fn mark_waits(clusters: &mut [ClusterChange], others: &[Other], templates: &FeedIndex) {
    let is_urgent = |feed: &Feed| {
        templates
            .all(feed)
            .any(|it| is_revocation(Manifest::view(it).template()))
    };
    for ClusterChange { cluster, objects, .. } in clusters {
        let receivers = delivering_to(others, &cluster.namespace).filter(|it| it.is_changed);
        let names = Vec::from_iter(receivers.map(|it| it.name.clone()));
        for change in objects.iter_mut().filter(|it| it.kind == ChangeKind::Removed) {
            if !names.is_empty() && !is_urgent(&change.object) {
                change.kind = ChangeKind::RemovedAfter(names.clone());
            }
        }
    }
}

/// Marks the removed Namespaces in which another Subscription has objects.
pub(super) fn mark_namespaces(clusters: &mut [ClusterChange], others: &[Other], templates: &FeedIndex) {
    for ClusterChange { cluster, objects, .. } in clusters {
        let feeds = delivering_to(others, &cluster.namespace).flat_map(|it| &it.feeds);
        let chart = |feed: &Feed| Some(Value::clone(templates.all(feed).find(|_| feed.is_chart())?));
        keep_namespaces(objects, feeds.map(|it| (it.clone(), chart(it))));
    }
}

/// Marks the removed Namespaces that hold one of the `staying` objects. A chart comes with its HelmChart.
pub(super) fn keep_namespaces(
    changes: &mut [ObjectChange],
    staying: impl Iterator<Item = (Feed, Option<Value>)>,
) {
    let is_removed_namespace = |it: &ObjectChange| {
        it.kind == ChangeKind::Removed && it.object.kind == "Namespace" && it.object.api_version == "v1"
    };
    if !changes.iter().any(is_removed_namespace) {
        return;
    }
    for (feed, chart) in staying {
        let namespace = match &chart {
            Some(chart) => HelmChart::view(chart).spec().target_namespace(),
            None if feed.is_chart() => continue,
            None => &feed.namespace,
        };
        if let Some(change) = changes
            .iter_mut()
            .find(|it| is_removed_namespace(it) && it.object.name == namespace)
        {
            change.kind = ChangeKind::Stays(feed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use placement::ClusterKey;
    use serde_json::json;

    use super::*;
    use crate::plan::Transition;

    #[test]
    fn what_others_need_in_the_same_cluster_is_not_removed() {
        let feed = |kind, namespace, name| json!({"apiVersion": "v1", "kind": kind, "namespace": namespace, "name": name});
        let removed = [
            feed("PersistentVolumeClaim", "db", "data"),
            feed("Namespace", "", "shop"),
        ]
        .map(|it| Feed::from_value(&it));
        let (settings, metadata) = (
            feed("ConfigMap", "shop", "c"),
            |name| json!({"namespace": "default", "name": name}),
        );
        let hub_objects = HubObjects {
            clusters: ["a", "b"]
                .map(|it| Arc::new(json!({"metadata": {"namespace": it, "labels": {"site": it}}})))
                .into(),
            subscriptions: vec![Arc::new(
                json!({"metadata": metadata("web"), "spec": {"feeds": [settings]},
                "status": {"bindingClusters": ["b/b"]}}),
            )],
            ..HubObjects::default()
        };
        let created =
            json!({"metadata": metadata("db"), "spec": {"clusterSelector": {"matchLabels": {"site": "a"}}}});
        let others = others(
            &json!({"metadata": metadata("app")}),
            &hub_objects,
            &[Sibling {
                source: created,
                directory: Directory::default(),
                feeds: removed[..1].to_vec(),
            }],
        );
        let mut clusters = ["a", "b"].map(|it| ClusterChange {
            added: Vec::new(),
            cluster: ClusterKey::new(it, it),
            transition: Transition::Kept,
            replicas: Vec::new(),
            objects: removed
                .clone()
                .map(|object| ObjectChange {
                    object,
                    kind: ChangeKind::Removed,
                })
                .into(),
            charts: Vec::new(),
            lost_data: Vec::new(),
        });
        mark_moves(&mut clusters, &others);
        mark_namespaces(&mut clusters, &others, &hub_objects.templates);
        mark_waits(&mut clusters, &others, &hub_objects.templates);
        assert_eq!(
            clusters.map(|it| Vec::from_iter(it.objects.into_iter().map(|it| it.kind))),
            [
                [
                    ChangeKind::Moved("default/db".to_owned()),
                    ChangeKind::RemovedAfter(vec!["default/db".to_owned()])
                ],
                [
                    ChangeKind::Removed,
                    ChangeKind::Stays(Feed::from_value(&settings))
                ],
            ]
        );
    }
}

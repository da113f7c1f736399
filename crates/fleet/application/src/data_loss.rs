//! Finds the data that an edit of Subscriptions would delete in member clusters, for the [prompt](crate::Observer::confirm).
//!
//! The estimate runs the scheduler's decision on the hub's objects. The deployer decides, and may keep more, such as an object that existed
//! before.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::annotations::KEEP;
use fleet_api::apps::{HelmChart, Subscription};
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::data::needs_confirmation;
use fleet_api::feed::Feed;
use fleet_api::resolver::{Resolver, Slot};
use fleet_api::retention;
use fleet_api::teams::Tenancy;
use k8s_client::ListOptions;
use machinery::meta;
use machinery::meta::namespaced_name;
use placement::preview::Preview;
use serde_json::Value;

use crate::Error;
use crate::Observer;
use crate::applied::{self, contains_feed};
use fleet_client::{Hub, SubscriptionName};

/// The maximum number of clusters that a line names.
const MAX_NAMED_CLUSTERS: usize = 3;

pub const HEADING: &str = "This deletes from the member clusters, with their data:";

/// All Subscriptions before and after a command.
#[derive(Clone)]
pub struct DataLoss<'a> {
    before: &'a [Value],
    pub after: Vec<Value>,
    /// The contents whose objects are deleted, whichever Subscription reads them.
    removed: Vec<(Slot, Feed)>,
    /// The ManagedClusters that are edited, as they will be.
    edited: Vec<Value>,
    /// The ManagedClusters that are deleted, as `NAMESPACE/NAME`.
    deleted: BTreeSet<String>,
    tenancy: Tenancy,
}

impl<'a> DataLoss<'a> {
    pub fn new(before: &'a [Value]) -> Self {
        Self {
            before,
            after: before.to_vec(),
            removed: Vec::new(),
            edited: Vec::new(),
            deleted: BTreeSet::new(),
            tenancy: Tenancy::default(),
        }
    }

    /// Records a write of an object of any kind.
    pub fn write(&mut self, live: Option<&Value>, object: &Value) {
        let (feed, target_namespace) = (
            Feed::from_object(object),
            HelmChart::view(object).spec().target_namespace(),
        );
        if applied::is_subscription(&feed) {
            self.after
                .retain(|it| namespaced_name(it) != namespaced_name(object));
            self.after.push(object.clone());
        } else if feed.is_chart()
            && live.is_some_and(|it| HelmChart::view(it).spec().target_namespace() != target_namespace)
        {
            self.removed.push((Slot::of_shown(object), feed));
        } else if feed.kind == MANAGED_CLUSTERS.kind
            && let Some(live) = live.filter(|it| *it != object)
        {
            let mut edited = object.clone();
            edited["status"] = live["status"].clone();
            self.edited.push(edited);
        }
    }

    /// Records a deletion of an object of any kind.
    pub fn delete(&mut self, object: &Value) {
        let (feed, key) = (applied::feed_of(object), namespaced_name(object));
        if applied::is_subscription(&feed) || meta::has_finalizer(object, fleet_api::sources::MANAGED) {
            self.after.retain(|it| namespaced_name(it) != key || is_kept(it));
        } else if feed.kind == MANAGED_CLUSTERS.kind {
            self.deleted.insert(key);
        } else if needs_confirmation(&feed) {
            // Without the feature gate `FeedInUseProtection`, a deleted template is removed from the feeds.
            self.removed.push((Slot::Shared, feed));
        }
    }

    /// Returns the scheduler with the clusters as they will be, or `None` if they are unknown.
    fn scheduler(&self, clusters: &[Value]) -> Option<Preview<'_>> {
        let remaining = clusters
            .iter()
            .chain(&self.edited)
            .filter(|it| !self.deleted.contains(&namespaced_name(it)));
        (!clusters.is_empty()).then(|| Preview::new(self.before, remaining, &self.tenancy))
    }

    /// Returns a Subscription with the binding that it will have. Without a scheduler, one that selects in another way is
    /// assumed to lose all clusters.
    fn scheduled(&self, subscription: &Value, scheduler: Option<&Preview<'_>>) -> Value {
        let before = self.before.iter().find(|it| is_same_object(it, subscription));
        let placing = |it: &Value| {
            let mut spec = it["spec"].clone();
            spec["feeds"].take();
            spec
        };
        let mut after = subscription.clone();
        after["status"] = before.map(|it| it["status"].clone()).unwrap_or_default();
        let subscribers = |it| Subscription::view(it).spec().subscribers();
        let is_unaffected = self.edited.is_empty()
            && self.deleted.is_empty()
            && before.is_some_and(|it| placing(it) == placing(subscription));
        match scheduler.filter(|_| !is_unaffected) {
            Some(scheduler) => scheduler.scheduled(&after),
            None if before.is_some_and(|it| subscribers(it) == subscribers(subscription)) => after,
            None => Value::Null,
        }
    }

    fn clusters_after(&self, subscription: &Value, scheduler: Option<&Preview<'_>>) -> BTreeSet<String> {
        let scheduled = self.scheduled(subscription, scheduler);
        bound(&scheduled)
            .filter(|it| !self.deleted.contains(it) && !self.leaves_team(subscription, it))
            .collect()
    }

    /// Returns the divided StatefulSets whose replicas move, each with its Subscription and the clusters that give some up.
    fn scaled_down(&self, clusters: &[Value]) -> Vec<(&Value, Feed, BTreeSet<String>)> {
        let (scheduler, mut found) = (self.scheduler(clusters), Vec::new());
        for before in self
            .before
            .iter()
            .filter(|it| Subscription::view(it).is_dividing())
        {
            let Some(after) = self.after.iter().find(|it| is_same_object(it, before)) else {
                continue;
            };
            let after = self.scheduled(after, scheduler.as_ref());
            found.extend(
                scaled_down(before, &after)
                    .into_iter()
                    .map(|(feed, givers)| (before, feed, givers)),
            );
        }
        found
    }

    fn is_outside_team(&self, subscription: &Value, cluster: &Value) -> bool {
        let owner = self.tenancy.owner(meta::namespace(subscription));
        owner.bounds().is_some_and(|it| !it.selects(cluster))
    }

    /// Returns whether new labels take a cluster out of a Subscription's Team. It then keeps only claims and namespaces.
    fn leaves_team(&self, subscription: &Value, cluster: &str) -> bool {
        let mut edited = self.edited.iter();
        edited.any(|it| namespaced_name(it) == cluster && self.is_outside_team(subscription, it))
    }

    /// Whether a Subscription loses the objects of a feed that it keeps.
    fn is_removed(&self, subscription: &Value, feed: &Feed) -> bool {
        self.removed
            .iter()
            .any(|(slot, it)| it.is_same(feed) && Resolver::new(subscription).is_changed_by(slot, feed))
    }

    /// Returns the feeds that hold data, each with the clusters where no Subscription delivers it afterwards.
    fn lost(&self, clusters: &[Value]) -> BTreeMap<Feed, BTreeSet<String>> {
        let data =
            |it: &Value| Vec::from_iter(Feed::all_from_spec(it).into_iter().filter(needs_confirmation));
        let scheduler = self.scheduler(clusters);
        let after = self
            .after
            .iter()
            .map(|it| (data(it), it))
            .filter(|it| !it.0.is_empty());
        let after =
            Vec::from_iter(after.map(|(data, it)| (data, self.clusters_after(it, scheduler.as_ref()), it)));
        let mut lost: BTreeMap<Feed, BTreeSet<String>> = BTreeMap::new();
        for subscription in self.before {
            for feed in data(subscription) {
                let users = after
                    .iter()
                    .filter(|it| contains_feed(&it.0, &feed) && !self.is_removed(it.2, &feed));
                let users: Vec<_> = users.map(|it| &it.1).collect();
                for cluster in bound(subscription).filter(|it| !users.iter().any(|names| names.contains(it)))
                {
                    let outlives_team = matches!(&*feed.kind, "PersistentVolumeClaim" | "Namespace");
                    if !(outlives_team && self.leaves_team(subscription, &cluster)) {
                        lost.entry(feed.clone()).or_default().insert(cluster);
                    }
                }
            }
        }
        lost
    }

    /// Returns the feeds that the prompt lists, for an edit that changes no selector.
    pub(crate) fn feeds(&self) -> Vec<Feed> {
        self.lost(&[]).into_keys().collect()
    }

    /// Returns the data that a rollback has left, and that goes because its Subscription goes or gets a new revision.
    fn left_behind(&self, clusters: &[Value]) -> BTreeMap<Feed, BTreeSet<String>> {
        let mut lost: BTreeMap<Feed, BTreeSet<String>> = BTreeMap::new();
        for cluster in clusters {
            for data in retention::reported(cluster)
                .into_iter()
                .filter(|it| it.until.is_none() && it.held_for.is_none() && it.reason.is_none())
            {
                let was_undone = self
                    .before
                    .iter()
                    .any(|it| data.is_from(it) && retention::undone(it).is_some());
                let is_wanted = |it: &Value| {
                    let has_it = |feed: &Feed| {
                        feed.is_same(&data.feed)
                            || feed.is_chart() && data.feed.kind == "Release" && feed.name == data.feed.name
                    };
                    data.is_from(it)
                        && (retention::undone(it).is_some() || Feed::all_from_spec(it).iter().any(has_it))
                };
                if was_undone && !self.after.iter().any(is_wanted) {
                    lost.entry(data.feed)
                        .or_default()
                        .insert(namespaced_name(cluster));
                }
            }
        }
        lost
    }

    /// Lets the observer cancel the operation if data would be lost.
    ///
    /// # Errors
    /// If it does, or the hub cannot be read.
    pub async fn confirm(&self, hub: &Hub, observer: &mut dyn Observer) -> Result<(), Error> {
        if observer.asks() {
            let losses = self.lines(hub).await?;
            observer.confirm(HEADING, &losses)?;
        }
        Ok(())
    }

    /// Describes what would be lost, and where.
    pub async fn lines(&self, hub: &Hub) -> Result<Vec<String>, Error> {
        // If the user may not list clusters, a changed selector is assumed to lose all of them.
        let options = ListOptions::default();
        let clusters = hub.client.list_all(&MANAGED_CLUSTERS, None, &options).await;
        let (discovery, mut lines) = (hub.discover().await?, Vec::new());
        let losses = Self {
            tenancy: fleet_client::teams::tenancy(&hub.client).await?,
            ..self.clone()
        };
        let clusters = clusters.unwrap_or_default().items;
        let left = losses.left_behind(&clusters);
        for (feed, clusters) in losses.lost(&clusters).into_iter().chain(left.clone()) {
            // Each of those that have it in these clusters may have its own content.
            let mut is_protected = !left.contains_key(&feed);
            for user in self.before.iter().filter(|it| {
                Subscription::view(it).has_feed(&feed) && bound(it).any(|it| clusters.contains(&it))
            }) {
                let template = applied::get(
                    &hub.for_application(&SubscriptionName::of(user)),
                    &discovery,
                    &feed,
                )
                .await;
                is_protected = is_protected && template.is_ok_and(|it| it.as_ref().is_some_and(is_kept));
            }
            if is_protected {
                continue;
            }
            lines.push(format!("{} (in {})", describe(&feed), names(&clusters)));
        }
        for (user, feed, clusters) in losses.scaled_down(&clusters) {
            let template = applied::get(
                &hub.for_application(&SubscriptionName::of(user)),
                &discovery,
                &feed,
            )
            .await;
            lines.extend(
                template
                    .ok()
                    .flatten()
                    .and_then(|it| claims_of_replicas(&it, &feed, &clusters)),
            );
        }
        Ok(lines)
    }
}

/// Returns the StatefulSets whose share is lower after a decision, each with the clusters where it is.
pub(crate) fn scaled_down(before: &Value, after: &Value) -> Vec<(Feed, BTreeSet<String>)> {
    let givers = |feed: Feed| {
        let [old, new] = [before, after].map(|it| {
            BTreeMap::from_iter(bound(it).zip(Subscription::view(it).status().replicas().at(&feed.key())))
        });
        let givers = old
            .into_iter()
            .filter(|(cluster, share)| new.get(cluster).is_some_and(|it| it < share));
        let givers = BTreeSet::from_iter(givers.map(|it| it.0));
        (!givers.is_empty()).then_some((feed, givers))
    };
    let feeds = Feed::all_from_spec(before).into_iter();
    feeds
        .filter(|it| it.kind == "StatefulSet")
        .filter_map(givers)
        .collect()
}

/// Describes the claims that go when a StatefulSet is scaled down in these clusters, if its retention policy says so.
pub(crate) fn claims_of_replicas(object: &Value, feed: &Feed, clusters: &BTreeSet<String>) -> Option<String> {
    (object["spec"]["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete").then(|| {
        format!(
            "the claims of the replicas of {feed} that leave (in {})",
            names(clusters)
        )
    })
}

fn names(clusters: &BTreeSet<String>) -> String {
    let mut names = Vec::from_iter(
        clusters
            .iter()
            .filter_map(|it| it.rsplit('/').next())
            .map(str::to_owned),
    );
    names.sort();
    if names.len() > MAX_NAMED_CLUSTERS {
        let more = names.split_off(MAX_NAMED_CLUSTERS).len();
        names.push(format!("{more} more"));
    }
    names.join(", ")
}

pub fn is_kept(object: &Value) -> bool {
    meta::annotation(object, KEEP) == Some("true")
        || meta::annotation(object, "helm.sh/resource-policy") == Some("keep")
        || !fleet_api::is_own_group(&meta::gvk(object).group) && fleet_api::data::has_prune_guard(object)
}

fn is_same_object(a: &Value, b: &Value) -> bool {
    meta::name(a) == meta::name(b) && meta::namespace(a) == meta::namespace(b)
}

fn bound(subscription: &Value) -> impl Iterator<Item = String> {
    Subscription::view(subscription)
        .status()
        .binding_clusters()
        .iter()
        .map(str::to_owned)
}

/// Describes what a feed creates in a member cluster.
pub fn describe(feed: &Feed) -> String {
    if feed.is_chart() {
        format!("the Helm release of {feed}")
    } else {
        feed.to_string()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const API: &str = "apps.clusternet.io/v1alpha1";

    fn object(kind: &str, name: &str, spec: Value) -> Value {
        let api_version = if kind == "Subscription" || kind == "HelmChart" {
            API
        } else {
            "v1"
        };
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"namespace": "n", "name": name}, "spec": spec})
    }

    /// Returns a Subscription that feeds one object of each kind and is bound to clusters with one-letter names.
    fn subscription(name: &str, kinds: &str, labels: Value, bound: &str) -> Value {
        let feed = |kind| Feed::from_object(&object(kind, "x", Value::Null)).to_value();
        let feeds: Vec<Value> = kinds.split_whitespace().map(feed).collect();
        let spec = json!({"feeds": feeds, "subscribers": [{"clusterAffinity": {"matchLabels": labels}}]});
        let mut it = object("Subscription", name, spec);
        it["status"]["bindingClusters"] = bound.chars().map(|it| format!("n/{it}")).collect();
        it
    }

    #[test]
    fn lists_the_data_that_no_subscription_delivers_afterwards() {
        let all = "ConfigMap HelmChart Namespace StatefulSet";
        let app = |kinds, labels| subscription("app", kinds, labels, "ab");
        let before = [
            app(all, json!({})),
            subscription("other", "Namespace", json!({"zone": "a"}), "a"),
        ];
        let cluster = |name: &str| {
            let mut it = object("ManagedCluster", name, Value::Null);
            it["metadata"]["labels"] = json!({"zone": name});
            it
        };
        let check = |edit: &dyn Fn(&mut DataLoss<'_>), expected: &str| {
            let mut data_loss = DataLoss::new(&before);
            edit(&mut data_loss);
            let lost = data_loss.lost(&[cluster("a"), cluster("b")]).into_iter();
            let lost: Vec<String> = lost
                .map(|(feed, names)| format!("{}:{}", feed.kind, String::from_iter(names)))
                .collect();
            assert_eq!(lost.join(" ").replace("n/", ""), expected);
        };
        let write = |object: Value| move |it: &mut DataLoss<'_>| it.write(None, &object);
        check(&write(app("HelmChart Namespace StatefulSet", json!({}))), "");
        check(&write(app("HelmChart", json!({}))), "Namespace:b StatefulSet:ab");
        check(
            &write(app(all, json!({"zone": "b"}))),
            "HelmChart:a StatefulSet:a",
        );
        check(&write(app(all, json!({"zone": "none"}))), "");
        check(
            &|it| it.delete(&before[0]),
            "HelmChart:ab Namespace:b StatefulSet:ab",
        );
        check(
            &|it| it.delete(&cluster("b")),
            "HelmChart:b Namespace:b StatefulSet:b",
        );
        check(
            &|it| it.delete(&object("StatefulSet", "x", Value::Null)),
            "StatefulSet:ab",
        );
        let renamed = |it: &mut DataLoss<'_>| {
            it.delete(&before[0]);
            it.write(None, &subscription("new", all, json!({}), ""));
        };
        check(&renamed, "");
        let relabeled = |it: &mut DataLoss<'_>| {
            let mut moved = cluster("b");
            moved["metadata"]["labels"]["zone"] = json!("a");
            it.write(Some(&cluster("b")), &moved);
            it.delete(&before[0]);
        };
        check(&relabeled, "HelmChart:ab StatefulSet:ab");
        let chart =
            |target_namespace: &str| object("HelmChart", "x", json!({"targetNamespace": target_namespace}));
        check(&|it| it.write(Some(&chart("a")), &chart("a")), "");
        check(&|it| it.write(Some(&chart("a")), &chart("b")), "HelmChart:ab");
    }

    #[test]
    fn follows_the_schedulers_decision() {
        let cluster = |name: &str, edit: &Value| {
            let mut it = object("ManagedCluster", name, json!({}));
            it["metadata"]["labels"] = json!({"zone": "x", "price": "1"});
            machinery::patch::merge_patch(&mut it, edit);
            it
        };
        let label = |key: &str, value: &str| json!({"metadata": {"labels": {key: value}}});
        let taint = |key: &str| json!({"spec": {"taints": [{"key": key, "effect": "NoSchedule"}]}});
        let (same, away, cordon) = (
            json!({}),
            label("zone", "y"),
            taint(fleet_api::reasons::TAINT_CORDONED),
        );
        let mut app = subscription("app", "StatefulSet", json!({"zone": "x"}), "b");
        app["spec"]["schedulerName"] = json!("default");
        app["spec"]["schedulingBySubGroup"] = json!(true);
        app["spec"]["subscribers"][0]["subGroupStrategy"] = json!({"minClusters": 1});
        app["status"]["schedulerRules"] =
            json!([{"name": "cheap", "filter": "cluster.metadata.labels.price == '1'"}]);
        for (row, [a, b], (name, edit), is_lost) in [
            (
                "another cluster enters the group",
                [&away, &same],
                ("a", &same),
                false,
            ),
            ("the bound one leaves", [&same, &same], ("b", &away), true),
            (
                "it leaves, and the other is cordoned",
                [&cordon, &same],
                ("b", &away),
                false,
            ),
            (
                "the other is then uncordoned",
                [&cordon, &away],
                ("a", &same),
                true,
            ),
            ("it is cordoned", [&same, &same], ("b", &cordon), false),
            ("it is tainted", [&same, &same], ("b", &taint("mine")), true),
            (
                "it fails a rule",
                [&same, &same],
                ("b", &label("price", "9")),
                true,
            ),
        ] {
            let clusters = [cluster("a", a), cluster("b", b)];
            let mut losses = DataLoss::new(std::slice::from_ref(&app));
            losses.write(
                clusters.iter().find(|it| meta::name(it) == name),
                &cluster(name, edit),
            );
            assert_eq!(!losses.lost(&clusters).is_empty(), is_lost, "{row}");
        }
    }

    #[test]
    fn finds_the_stateful_sets_whose_replicas_move() {
        let clusters = ["a", "b"].map(|name| object("ManagedCluster", name, json!({})));
        let mut app = subscription("app", "StatefulSet", json!({}), "ab");
        app["spec"]["schedulingStrategy"] = json!("Dividing");
        app["spec"]["subscribers"][0]["weight"] = json!(1);
        app["spec"]["dividingScheduling"] = json!({"type": "Dynamic"});
        app["status"]["replicas"] = json!({"v1/StatefulSet/n/x": [4, 0]});
        for (dividing, moves) in [
            (json!({"type": "Static"}), true),
            (
                json!({"type": "Dynamic", "dynamicDividing": {"minClusters": 2}}),
                true,
            ),
            (
                json!({"type": "Dynamic", "dynamicDividing": {"strategy": "Binpack"}}),
                false,
            ),
        ] {
            let (mut losses, mut edited) = (DataLoss::new(std::slice::from_ref(&app)), app.clone());
            edited["spec"]["dividingScheduling"] = dividing.clone();
            losses.write(Some(&app), &edited);
            let givers = Vec::from_iter(losses.scaled_down(&clusters).into_iter().flat_map(|it| it.2));
            assert_eq!(givers, Vec::from_iter(moves.then_some("n/a")), "{dividing}");
        }
    }

    #[test]
    fn a_cluster_that_leaves_a_team_loses_its_applications_but_no_claim() {
        let spec = json!({"namespaces": ["a"], "clusterSelector": {"matchLabels": {"team": "a"}}});
        let team = json!({"metadata": {"name": "a"}, "spec": spec});
        let namespace = json!({"metadata": {"name": "a", "labels": {fleet_api::teams::LABEL: "a"}}});
        let feeds = ["PersistentVolumeClaim", "StatefulSet"].map(|kind| json!({"kind": kind, "name": "db"}));
        let before = [json!({
            "metadata": {"namespace": "a", "name": "app"}, "status": {"bindingClusters": ["ns/c"]},
            "spec": {"feeds": feeds, "subscribers": [{"clusterAffinity": {}}]},
        })];
        let losses = DataLoss {
            tenancy: Tenancy::new(&[team.into()], &[namespace.into()]),
            edited: vec![json!({"metadata": {"namespace": "ns", "name": "c"}})],
            ..DataLoss::new(&before)
        };
        assert_eq!(
            Vec::from_iter(losses.lost(&[]).into_keys().map(|it| it.kind)),
            ["StatefulSet"]
        );
    }
}

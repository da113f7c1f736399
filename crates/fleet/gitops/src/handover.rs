//! Lets an object move between two Sources in one commit. The Source that loses it waits for the one that gains it,
//! because the clusters would delete it in between. A Source also waits for the Sources that it depends on.

use std::path::Path;
use std::sync::Arc;

use application::Error;
use application::source::Application;
use fleet_api::apps::Subscription;
use fleet_api::feed::Feed;
use fleet_api::resolver;
use fleet_api::sources::{MODIFIED, SOURCES, SYNCED, Source};
use fleet_client::Hub;
use k8s_client::ObjectKey;
use machinery::json::text;
use machinery::{conditions, meta};
use serde_json::Value;

use crate::checkout::Checkout;
use crate::controller::Reconciler;
use crate::refs::{HEADS, Target};
use crate::render::{checkout_root, render_checkout};
use crate::status::Unsynced;

pub(crate) const WAITING: &str = "WaitingForHandover";
pub(crate) const WAITING_FOR_DEPENDENCY: &str = "WaitingForDependency";

/// A Source's wait for another.
pub(crate) struct Handover {
    pub(crate) cause: Unsynced,
    /// Whether others may be waiting for it in turn, because it takes over an object or they depend on it. It then applies
    /// the revision at once, and only its removals wait.
    pub(crate) is_awaited: bool,
}

fn dependencies(source: &Value) -> impl Iterator<Item = ObjectKey> {
    Source::view(source).spec().depends_on().iter().map(|it| {
        let (namespace, name) = it.split_once('/').unwrap_or((meta::namespace(source), it));
        ObjectKey::new(namespace, name)
    })
}

fn contains(feeds: &[Feed], feed: &Feed) -> bool {
    feeds.iter().any(|it| it.is_same(feed))
}

/// Returns whether `other` follows the same commits as `source`, whose ref resolves to `reference`.
fn follows_same_commits(other: &Value, source: &Value, reference: &str) -> bool {
    let [own, sibling] = [source, other].map(Source::view);
    let [url, other_url] =
        [own, sibling].map(|it| it.spec().url().trim_end_matches('/').trim_end_matches(".git"));
    let is_same_branch =
        reference.starts_with(HEADS) && sibling.status().revision().resolved_ref() == reference;
    url == other_url
        && (is_same_branch || sibling.spec().reference() == own.spec().reference())
        && meta::uid(other) != meta::uid(source)
        && !meta::is_deleting(other)
}

fn is_sibling(other: &Value, source: &Value, reference: &str) -> bool {
    follows_same_commits(other, source, reference) && !Source::view(other).targets_hub()
}

/// Returns whether `parent` applies Sources from the same commits as `source` follows.
fn is_parent(parent: &Value, source: &Value, reference: &str) -> bool {
    follows_same_commits(parent, source, reference) && Source::view(parent).targets_hub()
}

/// Returns the Sources among a parent's objects that do not exist yet.
fn new_children(parent: &Value, mut objects: Vec<Value>, existing: &[Arc<Value>]) -> Vec<Arc<Value>> {
    let namespace = Source::view(parent)
        .spec()
        .default_namespace()
        .unwrap_or(meta::namespace(parent));
    objects.retain(|it| meta::kind(it) == SOURCES.kind);
    for child in objects.iter_mut().filter(|it| meta::namespace(it).is_empty()) {
        meta::set_text(child, "namespace", namespace);
    }
    objects.retain(|child| {
        !existing
            .iter()
            .any(|it| meta::namespaced_name(it) == meta::namespaced_name(child))
    });
    objects.into_iter().map(Arc::new).collect()
}

/// Returns the Sources that can take over objects from `source`, with the feeds that a checkout gives them. That includes
/// those that the checkout creates. A Source that cannot be rendered from it is left out.
///
/// # Errors
/// If the hub cannot be read.
pub async fn sibling_feeds(
    hub: &Hub,
    source: &Value,
    directory: &Path,
    helm: &helm::Helm,
) -> Result<Vec<(Value, Vec<Feed>)>, Error> {
    let Ok(root) = checkout_root(source, directory) else {
        return Ok(Vec::new());
    };
    let reference = Source::view(source).status().revision().resolved_ref();
    let (mut all, mut found) = (application::source::of_same_team(hub, source).await?, Vec::new());
    for parent in all.clone().iter().filter(|it| is_parent(it, source, reference)) {
        if let Ok(read) = render_checkout(parent, &root, helm).await {
            all.extend(new_children(parent, read.objects, &all));
        }
    }
    let tenancy = fleet_client::teams::tenancy(&hub.client).await?;
    let team = |it: &Value| {
        tenancy
            .owner(meta::namespace(it))
            .team()
            .map(|it| it.team.clone())
    };
    for other in all {
        if is_sibling(&other, source, reference)
            && team(&other) == team(source)
            && let Ok(read) = render_checkout(&other, &root, helm).await
            && let Ok(feeds) = Application::new(hub, &other).feeds(&read).await
        {
            found.push((Value::clone(&other), feeds.anywhere));
        }
    }
    Ok(found)
}

impl Reconciler {
    /// Returns why the Source must wait, if another has yet to take over an object that `feeds` no longer has.
    pub(crate) async fn pending_handover(
        &self,
        source: &Value,
        feeds: &[Feed],
        checkout: &Checkout,
    ) -> Option<Handover> {
        let delivered = |it: &Value| {
            Feed::all_from_spec(
                &self
                    .subscriptions
                    .get_key(&ObjectKey::from_object(it))
                    .unwrap_or_default(),
            )
        };
        let mut dropped = delivered(source);
        dropped.retain(|it| !contains(feeds, it) && resolver::is_object(it));
        if dropped.is_empty() {
            return None;
        }
        let mut all = self.sources.list();
        let is_behind = |it: &&Arc<Value>| Source::view(it).status().revision().id() != checkout.target.id;
        for parent in all.clone().iter().filter(is_behind) {
            if is_parent(parent, source, &checkout.target.reference)
                && let Ok(rendered) = self.render(parent, checkout).await
            {
                all.extend(new_children(parent, rendered.directory.objects, &all));
            }
        }
        for other in all {
            if !self.is_behind_on_same_ref(&other, source, checkout) {
                continue;
            }
            let (gained, taken, name) = (
                self.feeds_in(&other, checkout).await,
                delivered(&other),
                meta::namespaced_name(&other),
            );
            let may_move = |feed: &Feed| {
                gained.as_ref().map_or_else(
                    || fleet_api::data::needs_confirmation(feed),
                    |it| contains(it, feed),
                )
            };
            if let Some(feed) = dropped.iter().find(|it| may_move(it) && !contains(&taken, it)) {
                let message = format!(
                    "{feed} may have moved to Source {name}, which must apply this revision first; `source sync --force` deletes it without waiting"
                );
                let own = delivered(source);
                let takes_over = |it: &Feed| contains(feeds, it) && !contains(&own, it);
                let gains = feeds
                    .iter()
                    .any(|it| takes_over(it) && self.is_delivered_by_sibling(source, it, checkout));
                let is_awaited = gains || !self.dependents(&ObjectKey::from_object(source)).is_empty();
                return Some(Handover {
                    cause: Unsynced::new(WAITING, message),
                    is_awaited,
                });
            }
        }
        None
    }

    /// Returns the Sources that depend on a Source.
    pub(crate) fn dependents(&self, key: &ObjectKey) -> Vec<ObjectKey> {
        let all = self
            .sources
            .list()
            .into_iter()
            .filter(|it| dependencies(it).any(|it| it == *key));
        all.map(|it| ObjectKey::from_object(&it)).collect()
    }

    /// Returns a Source that `source` depends on, and that has yet to take the same commit.
    pub(crate) fn pending_dependency(&self, source: &Value, target: &Target) -> Option<Arc<Value>> {
        let is_behind = |other: &Arc<Value>| {
            let (view, synced) = (
                Source::view(other),
                conditions::condition(other, SYNCED).unwrap_or(&Value::Null),
            );
            let awaits_only_removals =
                synced["reason"] == WAITING && text(&synced["message"]).starts_with(&target.name());
            is_sibling(other, source, &target.reference)
                && view.status().revision().id() != target.id
                && view.spec().suspend() != Some(true)
                && synced["reason"] != MODIFIED
                && !awaits_only_removals
        };
        let other = dependencies(source)
            .filter_map(|it| self.sources.get_key(&it))
            .find(is_behind)?;
        // With other credentials, the two have separate listings, and either may be the older.
        self.expire_listing(&ObjectKey::from_object(&other), &target.id);
        self.expire_listing(
            &ObjectKey::from_object(source),
            Source::view(&other).status().revision().id(),
        );
        Some(other)
    }

    fn is_delivered_by_sibling(&self, source: &Value, feed: &Feed, checkout: &Checkout) -> bool {
        let has_feed = |it: &Value| {
            self.subscriptions
                .get_key(&ObjectKey::from_object(it))
                .is_some_and(|it| Subscription::view(&it).has_feed(feed))
        };
        self.sources
            .list()
            .iter()
            .any(|it| self.is_behind_on_same_ref(it, source, checkout) && has_feed(it))
    }

    fn is_behind_on_same_ref(&self, other: &Value, source: &Value, checkout: &Checkout) -> bool {
        is_sibling(other, source, &checkout.target.reference)
            && Source::view(other).status().revision().id() != checkout.target.id
            && self.team(meta::namespace(other)) == self.team(meta::namespace(source))
    }

    /// Returns the feeds that a Source has in a revision, unless it cannot be rendered.
    async fn feeds_in(&self, source: &Value, checkout: &Checkout) -> Option<Vec<Feed>> {
        let directory = self.render(source, checkout).await.ok()?.directory;
        let feeds = Application::new(&self.hub(source).ok()?, source)
            .feeds(&directory)
            .await;
        Some(feeds.ok()?.anywhere)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_parent_creates_the_sources_that_do_not_exist() {
        let object =
            |kind, namespace, name| json!({"kind": kind, "metadata": {"namespace": namespace, "name": name}});
        let objects = vec![
            object("Source", "", "old"),
            object("Source", "", "new"),
            object("Source", "b", "old"),
            object("Team", "", "new"),
        ];
        let created = new_children(
            &object("Source", "a", "all"),
            objects,
            &[Arc::new(object("Source", "a", "old"))],
        );
        assert_eq!(
            Vec::from_iter(created.iter().map(|it| meta::namespaced_name(it))),
            ["a/new", "b/old"]
        );
    }
}

//! Keeps Subscription feeds in sync with writes through the templates endpoint, so that it behaves like a cluster to
//! tools.
//!
//! Deleting a template removes it from the feeds that name it, so they do not block deletion. An endpoint scoped to a
//! Subscription also adds each written template to its feeds, and hides all other templates. It labels its Manifests so
//! that lists and watches can select them. Feeds are written as the caller.

use std::sync::Arc;

use clock::fnv1a;
use fleet_api::apps::Manifest;
use fleet_api::apps::Subscription;
use fleet_api::feed::Feed;
use fleet_api::resolver::Resolver;
use kube_http::UserInfo;
use machinery::{ApiError, ApiResource, Reason, meta};
use serde_json::{Value, json};

use super::audience::permission;
use super::hub_client::HubClient;
use super::ownership::{Placement, content};
use super::subscriptions::{Freshness, Row};
use super::{Context, Shadow};

/// The number of attempts at a write that conflicts with another writer, such as the Subscription's controllers.
pub(super) const ATTEMPTS: usize = 20;

/// The Subscription that a request acts for.
#[derive(Clone)]
pub(super) struct Scope {
    /// `NAMESPACE/NAME`.
    pub(super) key: String,
    /// The key of the label on its Manifests.
    pub(super) label: String,
    /// `None` if it does not exist or is terminating.
    pub(super) subscription: Option<Arc<Row>>,
    /// How fresh the other Subscriptions must be for this request.
    pub(super) freshness: Freshness,
}

impl Scope {
    pub(super) fn new(key: String, row: Option<Arc<Row>>, freshness: Freshness) -> Self {
        Self {
            label: fleet_api::labels::scope(&key),
            key,
            subscription: row.filter(|it| !it.is_deleting),
            freshness,
        }
    }

    /// Reads the whole Subscription, uncached.
    pub(super) async fn load(client: &HubClient, namespace: &str, name: &str) -> Result<Self, ApiError> {
        let row = client
            .get_subscription(namespace, name)
            .await?
            .map(|it| Arc::new(Row::whole(it)));
        Ok(Self::new(format!("{namespace}/{name}"), row, Freshness::Latest))
    }

    pub(super) fn has_feed(&self, feed: &Feed) -> bool {
        self.subscription.iter().any(|it| it.has_feed(feed))
    }

    pub(super) fn content(&self) -> Resolver<'_> {
        Resolver::new(self.subscription.as_ref().map_or(&Value::Null, |it| &it.object))
    }

    /// Returns whether the Manifest was written through this scope or is one of its feeds.
    pub(super) fn owns(&self, manifest: &Value) -> bool {
        self.has_written(manifest)
            || self
                .subscription
                .iter()
                .any(|it| has_feed(it, Manifest::view(manifest).template()))
    }

    /// A template that has lost its feed is hidden, so that applying it again restores the feed. Those of a deleted
    /// Subscription are shown, so that they can be uninstalled.
    pub(super) fn is_visible(&self, manifest: &Value) -> bool {
        self.owns(manifest)
            && (self
                .subscription
                .iter()
                .all(|it| has_feed(it, Manifest::view(manifest).template()))
                || is_release_or_apply_set(Manifest::view(manifest).template())
                || meta::is_deleting(manifest))
    }

    pub(super) fn has_written(&self, manifest: &Value) -> bool {
        meta::label(manifest, &self.label) == Some(fleet_api::labels::SCOPE_WRITTEN)
    }

    /// Returns whether the template is missing from the feeds, or has changed its `apiVersion`.
    fn needs_feed(&self, template: &Value) -> bool {
        let has_exact_feed = |it: &Arc<Row>| it.feeds.contains(&Feed::from_object(template));
        !is_release_or_apply_set(template) && !self.subscription.iter().any(has_exact_feed)
    }
}

/// Whether an object is a tool's record of what it applied: a Helm release or the parent of a kubectl ApplySet. It is
/// stored for the tool and never becomes a feed.
pub fn is_release_or_apply_set(object: &Value) -> bool {
    meta::api_version(object) == "v1"
        && matches!(meta::kind(object), "Secret" | "ConfigMap")
        && (meta::name(object).starts_with("sh.helm.release.v1.")
            || meta::label(object, "applyset.kubernetes.io/id").is_some())
}

pub(super) fn is_namespace(resource: &ApiResource) -> bool {
    resource.group.is_empty() && resource.plural == "namespaces"
}

fn has_feed(subscription: &Row, template: &Value) -> bool {
    subscription.has_feed(&Feed::from_object(template))
}

impl Shadow {
    /// Checks, before any write, that the request may store `next`, and returns where. A scoped endpoint adds its label.
    pub(super) async fn admit(
        &self,
        ctx: &Context<'_>,
        old: Option<&Value>,
        next: &mut Value,
    ) -> Result<Placement, ApiError> {
        let Some(scope) = ctx.scope() else {
            return self.check_write(ctx, old, next).await;
        };
        let ApiResource { group, plural, .. } = ctx.resource();
        let (template, scope_key) = (Manifest::view(next).template(), &scope.key);
        let name = meta::name(template).to_owned();
        let reject = |message: &str| Err(ApiError::conflict(group, plural, &name, message));
        if old.is_none() || scope.needs_feed(template) {
            // This comes first, so that the response does not reveal whether another's Subscription exists.
            self.require_feed_permission(ctx.user, scope_key).await?;
            if scope.subscription.is_none() {
                return Err(ApiError::bad_request(format!(
                    "subscription {scope_key:?} does not exist or is being deleted; create it with `tombolo kubeconfig \
                     --templates --subscription {scope_key} --to SELECTOR`"
                )));
            }
            if old.is_some_and(meta::is_deleting) {
                return reject("the template is being deleted");
            }
        }
        let placement = self.check_write(ctx, old, next).await?;
        // No application uses the template here. Tools create a Namespace that exists, so one is not protected.
        if let Some(old) = old.filter(|old| {
            placement == Placement::InPlace && content(old) != content(next) && !is_namespace(ctx.resource())
        }) {
            if !scope.owns(old) {
                return reject(&format!(
                    "a template of this name exists outside subscription {scope_key:?}, with different content; use another \
                     name or namespace, or delete that template"
                ));
            }
            if let Some(other) = self
                .subscribers(old)
                .await?
                .iter()
                .map(|it| it.key())
                .find(|it| it != scope_key)
            {
                return reject(&format!(
                    "the hand-written subscription {other:?} delivers this template too; to change it for both, use a kubeconfig \
                     without --subscription, and to change it for some clusters, an override"
                ));
            }
        }
        meta::set_label(next, &scope.label, fleet_api::labels::SCOPE_WRITTEN);
        Ok(placement)
    }

    pub(super) async fn subscribe(&self, ctx: &Context<'_>, manifest: &Value) -> Result<(), ApiError> {
        let template = Manifest::view(manifest).template();
        let scope = ctx.scope().filter(|scope| scope.needs_feed(template));
        let Some(subscription) = scope.and_then(|scope| scope.subscription.as_ref()) else {
            return Ok(());
        };
        let feed = Feed::from_object(template);
        self.edit_feeds(ctx.user, subscription, |feeds| {
            match feeds.iter_mut().find(|it| feed.is_same_as_json(it)) {
                Some(known) => *known = feed.to_value(),
                None => feeds.push(feed.to_value()),
            }
        })
        .await
    }

    /// Returns the Subscriptions that lose a template when it is deleted through the endpoint, and whether others still
    /// use it.
    ///
    /// # Errors
    /// 403 if the caller may not change an affected Subscription.
    pub(super) async fn affected_subscriptions(
        &self,
        ctx: &Context<'_>,
        manifest: &Value,
    ) -> Result<(Vec<Arc<Row>>, bool), ApiError> {
        let is_affected = |it: &Arc<Row>| ctx.scope().is_none_or(|scope| scope.key == it.key());
        let (affected, others): (Vec<_>, _) = self
            .subscribers(manifest)
            .await?
            .into_iter()
            .partition(is_affected);
        for subscription in &affected {
            self.require_feed_permission(ctx.user, &subscription.key())
                .await?;
        }
        Ok((affected, !others.is_empty()))
    }

    pub(super) async fn unsubscribe(
        &self,
        user: &UserInfo,
        subscription: &Row,
        manifest: &Value,
    ) -> Result<(), ApiError> {
        let feed = Feed::from_object(Manifest::view(manifest).template());
        self.edit_feeds(user, subscription, |feeds| {
            feeds.retain(|it| !feed.is_same_as_json(it));
        })
        .await
    }

    /// Returns the Subscriptions that deliver the content of a Manifest.
    pub(super) async fn subscribers(&self, manifest: &Value) -> Result<Vec<Arc<Row>>, ApiError> {
        let mut all = self
            .subscriptions_with(
                &Feed::from_object(Manifest::view(manifest).template()),
                Freshness::Latest,
            )
            .await?;
        all.retain(|it| it.content().reads(manifest));
        Ok(all)
    }

    pub(super) async fn may_patch(&self, user: &UserInfo, key: &str) -> Result<bool, ApiError> {
        self.client.allows(user, &permission("patch", key)).await
    }

    pub(super) async fn require_feed_permission(&self, user: &UserInfo, key: &str) -> Result<(), ApiError> {
        if self.may_patch(user, key).await? {
            return Ok(());
        }
        Err(permission("patch", key)
            .forbidden(user, "this request changes the Subscription's feeds or content"))
    }

    async fn edit_feeds(
        &self,
        user: &UserInfo,
        subscription: &Row,
        edit: impl Fn(&mut Vec<Value>) + Sync,
    ) -> Result<(), ApiError> {
        // Helm writes all objects of a kind at once, which would otherwise conflict with each other.
        let _guard = self.feed_locks
            [usize::from(fnv1a(subscription.key().bytes()) as u8) % self.feed_locks.len()]
        .lock()
        .await;
        let (namespace, name) = (
            meta::namespace(&subscription.object),
            meta::name(&subscription.object),
        );
        let mut attempt = 1;
        loop {
            let Some(live) = self.client.get_subscription(namespace, name).await? else {
                return Ok(());
            };
            let before = Subscription::view(&live).spec().feeds().as_slice();
            let mut feeds = before.to_vec();
            edit(&mut feeds);
            if feeds == before {
                return Ok(());
            }
            let patch = json!({
                "metadata": {"resourceVersion": meta::resource_version(&live)}, "spec": {"feeds": feeds},
            });
            match self
                .client
                .patch_subscription(namespace, name, &patch, Some(user))
                .await
            {
                Err(error) if error.reason == Reason::Conflict && attempt < ATTEMPTS => attempt += 1,
                outcome => return outcome.map(drop),
            }
        }
    }
}

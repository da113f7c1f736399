//! Keeps Subscriptions' feeds in step with writes through the templates endpoint, so that tools see a cluster.
//!
//! A deleted template leaves the feeds that name it, instead of waiting for them. An endpoint that is scoped to a
//! Subscription also adds what is written to its feeds, shows nothing else, and changes nothing that another Subscription
//! delivers. It marks its Manifests with a label, by which lists and watches select. Feeds are written as the caller.

use api::annotations::KUBECTL_LAST_APPLIED;
use api::apps::SUBSCRIPTIONS;
use api::feed::Feed;
use machinery::json::list;
use machinery::{ApiError, ApiResource, Reason, meta};
use rest::UserInfo;
use rest::authz::Attributes;
use serde_json::{Value, json};

use super::parent::Parent;
use super::template::hash;
use super::{Call, Shadow};

/// How often a write that lost to another writer, such as the Subscription's controllers, is tried.
pub(super) const ATTEMPTS: usize = 20;

/// The Subscription that an endpoint is scoped to.
pub(super) struct Scope {
    /// `NAMESPACE/NAME`.
    key: String,
    /// The key of the label on its Manifests.
    pub(super) label: String,
    /// `None` if it does not exist or is terminating.
    subscription: Option<Value>,
}

impl Scope {
    pub(super) async fn load(parent: &Parent, namespace: &str, name: &str) -> Result<Self, ApiError> {
        let key = format!("{namespace}/{name}");
        let subscription = parent.get_subscription(namespace, name).await?;
        Ok(Self {
            label: format!("subscriptions.tombolo.io/{:016x}", hash(&key)),
            key,
            subscription: subscription.filter(|it| !meta::is_deleting(it)),
        })
    }

    /// Whether the Manifest was written through this scope, or is one of its feeds.
    pub(super) fn owns(&self, manifest: &Value) -> bool {
        self.has_marked(manifest) || self.subscription.iter().any(|it| feeds(it, manifest))
    }

    /// A template that has lost its feed is hidden, so that applying it again restores the feed. Those of a deleted
    /// Subscription are shown, so that they can be uninstalled.
    pub(super) fn shows(&self, manifest: &Value) -> bool {
        self.has_marked(manifest)
            && (self.subscription.iter().all(|it| feeds(it, manifest))
                || is_bookkeeping(&manifest["template"])
                || meta::is_deleting(manifest))
    }

    fn has_marked(&self, manifest: &Value) -> bool {
        meta::label(manifest, &self.label).is_some()
    }

    /// Whether the template has to be added to the feeds, or has changed its `apiVersion`.
    fn lacks(&self, template: &Value) -> bool {
        let has = |it: &Value| Feed::all_from_spec(it).contains(&Feed::from_object(template));
        !is_bookkeeping(template) && !self.subscription.iter().any(has)
    }
}

/// Whether an object is a tool's record of what it applied: a Helm release or the parent of a kubectl ApplySet. It is
/// stored for the tool and never becomes a feed.
pub fn is_bookkeeping(object: &Value) -> bool {
    meta::api_version(object) == "v1"
        && matches!(meta::kind(object), "Secret" | "ConfigMap")
        && (meta::name(object).starts_with("sh.helm.release.v1.")
            || meta::label(object, "applyset.kubernetes.io/id").is_some())
}

/// Applications share their namespace as it is, whatever each of them says about it.
pub(super) fn is_namespace(resource: &ApiResource) -> bool {
    resource.group.is_empty() && resource.plural == "namespaces"
}

fn feeds(subscription: &Value, manifest: &Value) -> bool {
    let feed = Feed::from_object(&manifest["template"]);
    Feed::all_from_spec(subscription)
        .iter()
        .any(|it| it.is_same(&feed))
}

fn key(subscription: &Value) -> String {
    format!("{}/{}", meta::namespace(subscription), meta::name(subscription))
}

/// What a Manifest delivers.
fn content(manifest: &Value) -> Value {
    let mut template = manifest["template"].clone();
    meta::ensure_annotations(&mut template).remove(KUBECTL_LAST_APPLIED);
    meta::ensure_metadata(&mut template)
        .retain(|field, _| !matches!(field.as_str(), "uid" | "managedFields"));
    template
}

impl Shadow {
    /// Checks, before anything is written, that a scoped endpoint may store `next`, and marks it.
    pub(super) async fn admit(
        &self,
        call: &Call<'_>,
        old: Option<&Value>,
        next: &mut Value,
    ) -> Result<(), ApiError> {
        let Some(scope) = call.scope() else {
            return Ok(());
        };
        let ApiResource { group, plural, .. } = call.resource();
        let (template, own) = (&next["template"], &scope.key);
        let refuse = |why: &str| Err(ApiError::conflict(group, plural, meta::name(template), why));
        if old.is_none() || scope.lacks(template) {
            let Some(subscription) = &scope.subscription else {
                return Err(ApiError::bad_request(format!(
                    "subscription {own:?} does not exist or is being deleted; create it with `tombolo kubeconfig \
                     --templates --subscription {own} --to SELECTOR`"
                )));
            };
            if old.is_some_and(meta::is_deleting) {
                return refuse("the template is being deleted");
            }
            self.require_feed_permission(call.user, subscription).await?;
        }
        if let Some(old) = old.filter(|old| content(old) != content(next) && !is_namespace(call.resource())) {
            if !scope.owns(old) {
                return refuse(&format!(
                    "a template of this name exists outside subscription {own:?}, with different content; use another \
                     name or namespace, or delete that template"
                ));
            }
            if let Some(other) = self.users(old).await?.iter().map(key).find(|it| it != own) {
                return refuse(&format!(
                    "subscription {other:?} delivers this template too; to change it for both, use a kubeconfig \
                     without --subscription, and to change it for some clusters, an override"
                ));
            }
        }
        meta::set_label(next, &scope.label, "true");
        Ok(())
    }

    /// Adds a stored template to the feeds of the call's scope.
    pub(super) async fn subscribe(&self, call: &Call<'_>, manifest: &Value) -> Result<(), ApiError> {
        let template = &manifest["template"];
        let scope = call.scope().filter(|scope| scope.lacks(template));
        let Some(subscription) = scope.and_then(|scope| scope.subscription.as_ref()) else {
            return Ok(());
        };
        let feed = Feed::from_object(template);
        self.edit_feeds(call.user, subscription, |feeds| {
            match feeds.iter_mut().find(|it| Feed::from_value(it).is_same(&feed)) {
                Some(known) => *known = feed.to_value(),
                None => feeds.push(feed.to_value()),
            }
        })
        .await
    }

    /// The Subscriptions that lose a template when it is deleted through the endpoint, and whether others keep it.
    ///
    /// # Errors
    /// 403 if the caller may not change one of the former.
    pub(super) async fn losers(
        &self,
        call: &Call<'_>,
        manifest: &Value,
    ) -> Result<(Vec<Value>, bool), ApiError> {
        let is_reached = |it: &Value| call.scope().is_none_or(|scope| scope.key == key(it));
        let (losers, others): (Vec<Value>, _) = self.users(manifest).await?.into_iter().partition(is_reached);
        for subscription in &losers {
            self.require_feed_permission(call.user, subscription).await?;
        }
        Ok((losers, !others.is_empty()))
    }

    /// Removes a template from a Subscription's feeds.
    pub(super) async fn unsubscribe(
        &self,
        user: &UserInfo,
        subscription: &Value,
        manifest: &Value,
    ) -> Result<(), ApiError> {
        let feed = Feed::from_object(&manifest["template"]);
        self.edit_feeds(user, subscription, |feeds| {
            feeds.retain(|it| !Feed::from_value(it).is_same(&feed));
        })
        .await
    }

    /// The Subscriptions that deliver a Manifest. Not cached: a stale answer would change or delete what one just got.
    async fn users(&self, manifest: &Value) -> Result<Vec<Value>, ApiError> {
        let mut all = self.parent.list_subscriptions().await?;
        all.retain(|it| !meta::is_deleting(it) && feeds(it, manifest));
        Ok(all)
    }

    async fn require_feed_permission(&self, user: &UserInfo, subscription: &Value) -> Result<(), ApiError> {
        let (namespace, name) = (meta::namespace(subscription), meta::name(subscription));
        let patch = Attributes::resource(
            "patch",
            &SUBSCRIPTIONS.group,
            &SUBSCRIPTIONS.plural,
            namespace,
            name,
        );
        if self.parent.allows(user, &patch).await? {
            return Ok(());
        }
        Err(patch.forbidden(user, "this request changes the Subscription's feeds"))
    }

    async fn edit_feeds(
        &self,
        user: &UserInfo,
        subscription: &Value,
        edit: impl Fn(&mut Vec<Value>) + Sync,
    ) -> Result<(), ApiError> {
        // Helm writes all objects of a kind at once, which would otherwise conflict with each other.
        let _turn = self.feed_locks[usize::from(hash(&key(subscription)) as u8) % self.feed_locks.len()]
            .lock()
            .await;
        let (namespace, name) = (meta::namespace(subscription), meta::name(subscription));
        let mut attempt = 1;
        loop {
            let Some(live) = self.parent.get_subscription(namespace, name).await? else {
                return Ok(());
            };
            let before = list(&live["spec"]["feeds"]);
            let mut feeds = before.to_vec();
            edit(&mut feeds);
            if feeds == before {
                return Ok(());
            }
            let patch = json!({
                "metadata": {"resourceVersion": meta::resource_version(&live)}, "spec": {"feeds": feeds},
            });
            match self
                .parent
                .patch_subscription(namespace, name, &patch, user)
                .await
            {
                Err(error) if error.reason == Reason::Conflict && attempt < ATTEMPTS => attempt += 1,
                outcome => return outcome,
            }
        }
    }
}

//! Keeps the user of one application from another's content in a shared template.
//!
//! A caller who may patch a Subscription with objects in a namespace is confined there. They read no template that only
//! applications deliver which they may not get, and change none in place that one delivers which they may not patch.
//! Other callers need only the permissions on templates. For a Team's members, [`teams`](super::teams) has the rules.

use std::collections::BTreeSet;
use std::sync::Arc;

use extension::delegated::cache;
use fleet_api::apps::{Manifest, SUBSCRIPTIONS};
use fleet_api::feed::Feed;
use fleet_api::teams;
use kube_http::UserInfo;
use kube_http::authz::Attributes;
use machinery::{ApiError, meta};
use serde_json::{Value, json};

use super::subscriptions::{Filter, Row};
use super::{Context, Shadow};

const OWNED: &str = "the template belongs to that Subscription";

/// The Subscriptions with objects in the request's namespaces, by whether the caller has a permission on them.
#[derive(Default)]
pub(super) struct Audience {
    allowed: Vec<Arc<Row>>,
    denied: Vec<Arc<Row>>,
    /// The namespaces in which the caller is confined.
    namespaces: BTreeSet<String>,
}

impl Audience {
    /// Returns an application without the permission that has a Manifest, if the caller is confined in its namespace.
    fn denied_user(&self, manifest: &Value) -> Option<String> {
        let is_confined = self
            .namespaces
            .contains(meta::namespace(Manifest::view(manifest).template()));
        let is_user = |it: &&Arc<Row>| {
            it.content().is_application() && delivers(it, manifest) || has_written(it, manifest)
        };
        is_confined
            .then(|| self.denied.iter().find(is_user))?
            .map(|it| it.key())
    }

    /// Returns the application for which a Manifest is withheld from the caller.
    pub(super) fn withholder(&self, manifest: &Value) -> Option<String> {
        self.denied_user(manifest).filter(|_| {
            !self
                .allowed
                .iter()
                .any(|it| delivers(it, manifest) || has_written(it, manifest))
        })
    }
}

fn delivers(subscription: &Row, manifest: &Value) -> bool {
    subscription.wants(&Feed::from_object(Manifest::view(manifest).template()))
        && subscription.content().reads(manifest)
}

/// Whether a Manifest was written through a Subscription's kubeconfig, and the Subscription has no copy instead.
fn has_written(subscription: &Row, manifest: &Value) -> bool {
    subscription.content().has_written(manifest) && subscription.content().reads(manifest)
}

/// Returns a permission on the Subscription `NAMESPACE/NAME`, or on all of them for an empty key.
pub(super) fn permission(verb: &str, key: &str) -> Attributes {
    let (namespace, name) = key.split_once('/').unwrap_or_default();
    Attributes::resource(verb, &SUBSCRIPTIONS.group, &SUBSCRIPTIONS.plural, namespace, name)
}

impl Shadow {
    /// `verb` is `get` or `patch`. The latter includes the former.
    pub(super) async fn audience(&self, ctx: &Context<'_>, verb: &str) -> Result<Audience, ApiError> {
        let mut audience = Audience::default();
        if self.allows_fleet_wide(ctx.user, verb).await? {
            return Ok(audience);
        }
        let spans_namespaces = ctx.resource().namespaced && ctx.namespace().is_empty();
        let filter = if spans_namespaces {
            Filter::All
        } else {
            Filter::Namespace(ctx.namespace())
        };
        for subscription in self.subscriptions.find(filter, ctx.freshness()).await? {
            let mut namespaces =
                BTreeSet::from_iter(subscription.feeds.iter().map(|it| it.namespace.clone()));
            namespaces.retain(|it| spans_namespaces || it == ctx.namespace());
            if namespaces.is_empty() {
                continue;
            }
            let key = subscription.key();
            let may_patch = self.may_patch(ctx.user, &key).await?;
            if may_patch {
                let home = self
                    .client
                    .get_namespace(meta::namespace(&subscription.object))
                    .await?;
                if home.as_deref().and_then(teams::of).is_none() {
                    audience.namespaces.extend(namespaces);
                }
            }
            if may_patch || verb != "patch" && self.client.allows(ctx.user, &permission(verb, &key)).await? {
                audience.allowed.push(subscription);
            } else {
                audience.denied.push(subscription);
            }
        }
        Ok(audience)
    }

    async fn allows_fleet_wide(&self, user: &UserInfo, verb: &str) -> Result<bool, ApiError> {
        let key = cache::key(&[json!(user).to_string().as_bytes(), verb.as_bytes()]);
        if self.fleet_wide.get(&key).is_some() {
            return Ok(true);
        }
        let is_allowed = self.client.allows(user, &permission(verb, "")).await?;
        if is_allowed {
            self.fleet_wide.put(key, ());
        }
        Ok(is_allowed)
    }

    /// Refuses a request for a Manifest that is withheld from the caller. An application may still add its own object
    /// of that name, which inherits nothing.
    pub(super) async fn require_audience(&self, ctx: &Context<'_>, manifest: &Value) -> Result<(), ApiError> {
        // What the caller's own application delivers is never withheld, so the others need no access review.
        if let Some(scope) = &ctx.application
            && scope.has_feed(&Feed::from_object(Manifest::view(manifest).template()))
            && scope.content().reads(manifest)
            && self.require_reader(ctx, &scope.key).await.is_ok()
        {
            return Ok(());
        }
        match self.audience(ctx, "get").await?.withholder(manifest) {
            Some(key) if !self.is_foreign(ctx, manifest).await? => {
                Err(permission("get", &key).forbidden(ctx.user, OWNED))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks a change or deletion of a shared template by a request that names no application.
    pub(super) async fn require_all_writers(
        &self,
        ctx: &Context<'_>,
        shared: &Value,
    ) -> Result<(), ApiError> {
        match self.audience(ctx, "patch").await?.denied_user(shared) {
            Some(key) => self.require_feed_permission(ctx.user, &key).await,
            None => Ok(()),
        }
    }

    /// Refuses a watch that could come to include a withheld template.
    pub(super) async fn require_watcher(&self, ctx: &Context<'_>) -> Result<(), ApiError> {
        let audience = self.audience(ctx, "get").await?;
        let Some(other) = audience
            .denied
            .first()
            .filter(|_| !audience.namespaces.is_empty())
        else {
            return Ok(());
        };
        let reason = "the watch would include its templates; use the kubeconfig of your Subscription";
        match &ctx.application {
            Some(scope) => self.require_reader(ctx, &scope.key).await,
            None => Err(permission("get", &other.key()).forbidden(ctx.user, reason)),
        }
    }

    /// Checks that the caller may read the content of the Subscription `NAMESPACE/NAME`.
    pub(super) async fn require_reader(&self, ctx: &Context<'_>, key: &str) -> Result<(), ApiError> {
        let get = permission("get", key);
        // The endpoint's users need only the permission to change the feeds.
        if self.allows_fleet_wide(ctx.user, "get").await?
            || self.client.allows(ctx.user, &get).await?
            || self.may_patch(ctx.user, key).await?
        {
            return Ok(());
        }
        Err(get.forbidden(ctx.user, OWNED))
    }
}

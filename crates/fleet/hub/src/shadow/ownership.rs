//! Keeps a write through one application from changing what another delivers, by giving it a [copy](fleet_api::copies).
//!
//! An application writes the shared template in place, unless another application uses it. A request that names no
//! application reaches only shared templates, and may not change one that has copies.

use std::time::Duration;

use fleet_api::annotations::UNKNOWN_KIND;
use fleet_api::apps::{HELM_CHARTS, Manifest};
use fleet_api::feed::Feed;
use fleet_api::{copies, labels};
use jiff::{SignedDuration, Timestamp};
use kube_http::authz::Attributes;
use kube_http::{RequestInfo, UserInfo};
use machinery::{ApiError, ApiResource, Reason, meta};
use serde_json::{Value, json};

use super::catalog::Source;
use super::feeds::Scope;
use super::template::{copy_names, is_manifest_of, to_manifest};
use super::write::write_parameters;
use super::{Context, GROUP, Shadow};

/// How long after a Subscription's creation the controllers may still be about to announce their features on it.
const ANNOUNCEMENT_DELAY: SignedDuration = SignedDuration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Where a write is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Placement {
    /// In the Manifest that was read, or in a new shared one.
    InPlace,
    /// In a new copy.
    Copy,
}

/// The Subscriptions other than the request's that have a feed.
pub(super) struct Users {
    /// The applications that read the shared template.
    pub(super) rivals: Vec<Value>,
    /// Those that have a copy.
    owners: Vec<Value>,
}

impl Users {
    fn new(others: Vec<Value>, feed: &Feed, shared: Option<&Value>) -> Self {
        let (owners, mut rivals): (Vec<Value>, _) = others.into_iter().partition(|it| copies::owns(it, feed));
        // Only its templates tell that a Subscription was written through its kubeconfig.
        let has_written = |it: &Value| {
            let label = labels::scope(&meta::namespaced_name(it));
            shared.is_some_and(|it| meta::label(it, &label) == Some(labels::SCOPE_WRITTEN))
        };
        rivals.retain(|it| copies::is_application(it) || has_written(it));
        Self { rivals, owners }
    }
}

/// Returns the part of a template that is delivered.
pub(super) fn content(manifest: &Value) -> Value {
    distribution::revision::delivered(Manifest::view(manifest).template())
}

fn feed_of(manifest: &Value) -> Feed {
    Feed::from_object(Manifest::view(manifest).template())
}

fn refusal(ctx: &Context<'_>, feed: &Feed, message: &str) -> ApiError {
    // Clients retry a 409.
    let ApiResource { group, plural, .. } = ctx.resource();
    ApiError::bad_request(format!("{feed} {message}")).with_details(group, plural, &feed.name)
}

/// Whether a Manifest is what another kubeconfig stored and no feed names, such as the record of a Helm release.
fn is_left_by_another(scope: &Scope, manifest: &Value) -> bool {
    let mut all = meta::labels(manifest).into_iter().flatten();
    !scope.owns(manifest)
        && all.any(|(key, value)| key.starts_with(labels::SCOPE_PREFIX) && value == labels::SCOPE_WRITTEN)
}

impl Shadow {
    /// Returns the Manifest that the request reads under a name: its application's copy, or else the shared one.
    pub(super) async fn locate(
        &self,
        ctx: &Context<'_>,
        resource: &ApiResource,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, ApiError> {
        let feed = super::template::feed(resource, namespace, name);
        let Some(scope) = ctx.application.as_ref().filter(|it| it.has_copy(&feed)) else {
            return self.find_manifest(resource, namespace, name).await;
        };
        self.require_reader(ctx, &scope.key).await?;
        for candidate in copy_names(resource, &scope.key, &feed) {
            let found = self.client.get_manifest(&candidate).await?;
            if found
                .as_ref()
                .is_some_and(|it| is_manifest_of(it, resource, namespace, name))
            {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Checks that the caller may change content that is one application's among several.
    pub(super) async fn require_writer(&self, ctx: &Context<'_>, scope: &Scope) -> Result<(), ApiError> {
        // The fleet's operators scale any application, and may change no Subscription.
        let fleet_wide = Attributes::resource(&ctx.info.verb, GROUP, &ctx.info.qualified_resource(), "", "");
        if ctx.info.subresource == "scale" && self.client.allows(ctx.user, &fleet_wide).await? {
            return Ok(());
        }
        self.require_feed_permission(ctx.user, &scope.key).await
    }

    pub(super) async fn users(
        &self,
        ctx: &Context<'_>,
        feed: &Feed,
        shared: Option<&Value>,
    ) -> Result<Users, ApiError> {
        Ok(Users::new(
            self.other_subscriptions_with(ctx, feed).await?,
            feed,
            shared,
        ))
    }

    /// Whether a Manifest is the shared template of other applications only. For this one it then does not exist.
    pub(super) async fn is_foreign(&self, ctx: &Context<'_>, manifest: &Value) -> Result<bool, ApiError> {
        let feed = feed_of(manifest);
        let Some(scope) = ctx
            .application
            .as_ref()
            .filter(|it| !it.has_feed(&feed) && !it.has_copy(&feed))
        else {
            return Ok(false);
        };
        Ok(ctx.is_endpoint() && is_left_by_another(scope, manifest)
            || !self.users(ctx, &feed, Some(manifest)).await?.rivals.is_empty())
    }

    /// Decides where the write from `old` to `next` is stored. If that would change nothing but the bookkeeping of another
    /// application's template, `next` gets the old template.
    pub(super) async fn place(
        &self,
        ctx: &Context<'_>,
        old: Option<&Value>,
        next: &mut Value,
    ) -> Result<Placement, ApiError> {
        let feed = feed_of(next);
        let is_joining = ctx
            .application
            .as_ref()
            .is_some_and(|it| !it.has_feed(&feed) && !it.has_copy(&feed));
        if !is_joining
            && old.is_some_and(|it| Manifest::view(it).template() == Manifest::view(next).template())
        {
            return Ok(Placement::InPlace);
        }
        let Some(scope) = &ctx.application else {
            if let Some(old) = old {
                self.require_all_writers(ctx, old).await?;
            }
            return self
                .refuse_if_copied(ctx, &feed)
                .await
                .map(|()| Placement::InPlace);
        };
        if scope.has_copy(&feed) {
            self.require_writer(ctx, scope).await?;
            return Ok(old.map_or(Placement::Copy, |_| Placement::InPlace));
        }
        let users = self.users(ctx, &feed, old).await?;
        let is_left = ctx.is_endpoint() && old.is_some_and(|it| is_left_by_another(scope, it));
        if users.rivals.is_empty() && !is_left {
            if !users.owners.is_empty() {
                self.require_writer(ctx, scope).await?;
            }
            return Ok(Placement::InPlace);
        }
        // A command that is under way may not know of this application, and change the template in place.
        let is_changing = is_joining
            && users
                .rivals
                .iter()
                .any(|it| fleet_api::change_set::held_by(it).is_some() && copies::is_supported(it));
        if let Some(old) = old.filter(|it| content(it) == content(next) && !is_changing) {
            next["template"] = Manifest::view(old).template().clone();
            return Ok(Placement::InPlace);
        }
        self.require_writer(ctx, scope).await?;
        if users.rivals.iter().any(copies::is_supported) || self.controllers_deliver_copies().await? {
            return Ok(Placement::Copy);
        }
        let user = users
            .rivals
            .first()
            .map_or("another Subscription".to_owned(), |it| {
                format!("subscription {:?}", meta::namespaced_name(it))
            });
        // Before either is delivered, the second of two equal applies still finds the template of the first.
        if old.is_none()
            && users
                .rivals
                .iter()
                .all(|it| !fleet_api::apps::Subscription::view(it).has_feed(&feed))
        {
            return Ok(Placement::InPlace);
        }
        let message = format!(
            "differs from the one of {user}, and the hub's controllers deliver only one template of a name; run those of this release, or use another name"
        );
        Err(ApiError::conflict(
            &ctx.resource().group,
            &ctx.resource().plural,
            &feed.name,
            &format!("it {message}"),
        ))
    }

    pub(super) async fn controllers_deliver_copies(&self) -> Result<bool, ApiError> {
        loop {
            let all = self.client.list_subscriptions().await?;
            let oldest = all
                .iter()
                .filter_map(|it| meta::creation_timestamp(it).parse::<Timestamp>().ok())
                .min();
            let is_supported = all.iter().any(copies::is_supported);
            if is_supported
                || oldest.is_none_or(|it| self.env.now().duration_since(it).abs() > ANNOUNCEMENT_DELAY)
            {
                return Ok(is_supported);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Refuses a write that names no application while applications differ in the template.
    pub(super) async fn refuse_if_copied(&self, ctx: &Context<'_>, feed: &Feed) -> Result<(), ApiError> {
        if !self.copies.may_exist(feed) {
            return Ok(());
        }
        let owners = self.users(ctx, feed, None).await?.owners;
        let Some(owner) = owners.first().map(meta::namespaced_name) else {
            return Ok(());
        };
        let message = format!(
            "has other content in subscription {owner:?}; change one application by applying all of its files, through its kubeconfig, or with `tombolo edit --subscription`"
        );
        Err(refusal(ctx, feed, &message))
    }

    /// Refuses a request through the kubeconfig of the Subscription `own` for a shared HelmChart that is not its to change,
    /// or that it does not read. Such a request goes to the API server, and makes no copy.
    pub(super) async fn refuse_foreign_chart(
        &self,
        own: &str,
        info: &RequestInfo,
        user: &UserInfo,
    ) -> Result<(), ApiError> {
        if info.name.is_empty() || matches!(&*info.verb, "list" | "watch") {
            return Ok(());
        }
        self.client.require(user, &Attributes::from_request(info)).await?;
        let feed = super::template::feed(&HELM_CHARTS, &info.namespace, &info.name);
        let (own, others): (Vec<Value>, _) = self
            .subscriptions_with(&feed)
            .await?
            .into_iter()
            .partition(|it| meta::namespaced_name(it) == own);
        let rival = others
            .iter()
            .find(|it| copies::is_application(it) && !copies::owns(it, &feed));
        let problem = match rival {
            _ if own.iter().any(|it| copies::owns(it, &feed)) => {
                "is not the one that this Subscription delivers".to_owned()
            }
            Some(rival) if info.verb != "get" => format!(
                "is delivered by subscription {:?} too",
                meta::namespaced_name(rival)
            ),
            Some(_) | None => return Ok(()),
        };
        Err(ApiError::bad_request(format!(
            "{feed} {problem}; use `tombolo get` or `tombolo edit` with --subscription"
        )))
    }

    /// Refuses to delete what another application delivers or, for a request that names none, what has copies.
    pub(super) async fn check_deletion(&self, ctx: &Context<'_>, manifest: &Value) -> Result<(), ApiError> {
        let feed = feed_of(manifest);
        if ctx.application.is_none() {
            self.require_all_writers(ctx, manifest).await?;
        }
        match &ctx.application {
            Some(scope) if copies::owner(manifest).is_some() => self.require_writer(ctx, scope).await,
            // The endpoint only removes it from its Subscription.
            Some(_) if ctx.is_endpoint() => Ok(()),
            Some(scope) => {
                let users = self.users(ctx, &feed, Some(manifest)).await?;
                match users.rivals.first().map(meta::namespaced_name) {
                    Some(user) => Err(refusal(
                        ctx,
                        &feed,
                        &format!("is delivered by subscription {user:?} too"),
                    )),
                    None if !users.owners.is_empty() && scope.has_feed(&feed) => {
                        self.require_writer(ctx, scope).await
                    }
                    None => Ok(()),
                }
            }
            None if self.copies.may_exist(&feed) && !self.subscribers(manifest).await?.is_empty() => {
                self.refuse_if_copied(ctx, &feed).await
            }
            None => Ok(()),
        }
    }

    /// Stores the template of `next` as a new copy. The application reads it from the second write on.
    pub(super) async fn create_copy(
        &self,
        ctx: &Context<'_>,
        scope: &Scope,
        next: &Value,
    ) -> Result<Value, ApiError> {
        let (feed, parameters) = (feed_of(next), write_parameters(ctx));
        let mut copy = to_manifest(
            ctx.resource(),
            self.client.reserved(),
            Manifest::view(next).template().clone(),
            None,
        );
        meta::set_text(
            &mut copy,
            "name",
            &copy_names(ctx.resource(), &scope.key, &feed)[0],
        );
        copies::mark_manifest(&mut copy, &scope.key);
        fleet_api::revisions::set_writer(&mut copy, &ctx.user.name);
        if ctx.is_endpoint() {
            meta::set_label(&mut copy, &scope.label, labels::SCOPE_WRITTEN);
        }
        if ctx.mirror.source == Source::Unknown {
            meta::set_annotation(&mut copy, UNKNOWN_KIND, "true");
        }
        if scope.subscription.is_none() && !ctx.options.dry_run {
            return Err(refusal(
                ctx,
                &feed,
                &format!(
                    "belongs to another application, and subscription {:?} does not exist",
                    scope.key
                ),
            ));
        }
        let stored = match self.client.create_manifest(&copy, &parameters).await {
            // An interrupted write has left it.
            Err(error) if error.reason == Reason::AlreadyExists => {
                let left = self
                    .client
                    .get_manifest(meta::name(&copy))
                    .await?
                    .filter(|it| !meta::is_deleting(it));
                let left = left.ok_or_else(|| super::conflict(ctx.resource(), &feed.name))?;
                meta::set_text(&mut copy, "resourceVersion", meta::resource_version(&left));
                self.client.replace_manifest(&copy, &parameters).await
            }
            created => created,
        };
        let stored = stored.map_err(|error| ctx.translate(error, &feed.name))?;
        if !ctx.options.dry_run {
            let subscription = self.list_copy(scope, &feed, true).await?;
            self.marker.mark_edited(subscription).await;
        }
        Ok(stored)
    }

    /// Stops listing a deleted copy, unless it is still a feed.
    pub(super) async fn forget_copy(&self, scope: &Scope, manifest: &Value) -> Result<(), ApiError> {
        let (namespace, name) = scope.key.split_once('/').unwrap_or_default();
        let (live, feed) = (
            Scope::load(&self.client, namespace, name).await?,
            feed_of(manifest),
        );
        if live.has_copy(&feed) && !live.has_feed(&feed) {
            self.list_copy(scope, &feed, false).await?;
        }
        Ok(())
    }

    async fn list_copy(&self, scope: &Scope, feed: &Feed, is_listed: bool) -> Result<Value, ApiError> {
        let (namespace, name) = scope.key.split_once('/').unwrap_or_default();
        let patch =
            json!({"metadata": {"annotations": {copies::annotation(feed): is_listed.then_some("true")}}});
        let patched = self
            .client
            .patch_subscription(namespace, name, &patch, None)
            .await;
        self.recent_scopes.clear();
        patched
    }
}

/// An informer of the copies. It spares a write that names no application the list of all Subscriptions.
pub(super) struct CopyIndex(k8s_client::Cache);

impl CopyIndex {
    pub(super) fn start(client: k8s_client::Client, reserved: &str) -> Self {
        let options = k8s_client::CacheOptions {
            label_selector: copies::LABEL.to_owned(),
            project: |manifest: Value| {
                let metadata =
                    ["namespace", "name", "resourceVersion"].map(|it| (it, manifest["metadata"][it].clone()));
                json!({"metadata": Value::from_iter(metadata), "of": feed_of(&manifest).identity_text()})
            },
            ..k8s_client::CacheOptions::namespace(reserved)
        };
        Self(k8s_client::Cache::start(
            client,
            fleet_api::apps::MANIFESTS,
            options,
        ))
    }

    fn may_exist(&self, feed: &Feed) -> bool {
        let identity = feed.identity_text();
        !self.0.has_synced() || self.0.list().iter().any(|it| it["of"] == identity)
    }
}

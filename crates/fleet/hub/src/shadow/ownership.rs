//! Keeps a write through one application from changing what another delivers, by giving it a [copy](fleet_api::copies).
//!
//! [`placement`] decides where a write goes. This module reads its inputs, checks permissions and stores the copies.

use std::sync::Arc;
use std::time::Duration;

use fleet_api::annotations::UNKNOWN_KIND;
use fleet_api::apps::{HELM_CHARTS, Manifest};
use fleet_api::feed::Feed;
use fleet_api::resolver::Resolver;
use fleet_api::{copies, labels};
use jiff::{SignedDuration, Timestamp};
use kube_http::authz::Attributes;
use kube_http::{RequestInfo, UserInfo};
use machinery::{ApiError, ApiResource, Reason, meta};
use serde_json::Value;

use super::catalog::Source;
use super::feeds::Scope;
use super::placement::{self, Edit, Others, Outcome, Permission, Writer};
use super::subscriptions::{Filter, Freshness, Row};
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
#[derive(Default)]
struct Users {
    /// The applications that read the shared template.
    rivals: Vec<Arc<Row>>,
    /// Those that have a copy.
    owners: Vec<Arc<Row>>,
}

impl Users {
    fn new(others: Vec<Arc<Row>>, feed: &Feed, shared: Option<&Value>) -> Self {
        let (owners, mut rivals): (Vec<_>, _) = others.into_iter().partition(|it| it.content().owns(feed));
        // Only its templates tell that a Subscription was written through its kubeconfig.
        rivals.retain(|it| {
            it.content().is_application() || shared.is_some_and(|shared| it.content().has_written(shared))
        });
        Self { rivals, owners }
    }

    fn summarize(&self, feed: &Feed) -> Others {
        Others {
            has_copy: !self.owners.is_empty(),
            has_rival: !self.rivals.is_empty(),
            is_delivered: self.rivals.iter().any(|it| it.has_feed(feed)),
            is_changing: self
                .rivals
                .iter()
                .any(|it| it.is_held && it.content().is_supported()),
        }
    }

    /// Returns the error for a request that names no application while applications differ in the template.
    fn ambiguous(&self, ctx: &Context<'_>, feed: &Feed) -> ApiError {
        let owner = self.owners.first().map(|it| it.key()).unwrap_or_default();
        let message = format!(
            "has other content in subscription {owner:?}; change one application by applying all of its files, through its kubeconfig, or with `tombolo edit --subscription`"
        );
        refusal(ctx, feed, &message)
    }

    /// Returns the error for a write that needs a copy, which the controllers would not deliver.
    fn unsupported(&self, ctx: &Context<'_>, feed: &Feed) -> ApiError {
        let user = self
            .rivals
            .first()
            .map_or("another Subscription".to_owned(), |it| {
                format!("subscription {:?}", it.key())
            });
        let message = format!(
            "it differs from the one of {user}, and the hub's controllers deliver only one template of a name; run those of this release, or use another name"
        );
        ApiError::conflict(
            &ctx.resource().group,
            &ctx.resource().plural,
            &feed.name,
            &message,
        )
    }
}

fn writer_of(ctx: &Context<'_>, feed: &Feed) -> Writer {
    match &ctx.application {
        None => Writer::Unscoped,
        Some(scope) if scope.content().owns(feed) => Writer::Owning,
        Some(scope) if scope.has_feed(feed) => Writer::Sharing,
        Some(_) => Writer::Joining,
    }
}

fn edit_of(old: Option<&Value>, next: &Value) -> Edit {
    match old {
        None => Edit::Create,
        Some(old) if Manifest::view(old).template() == Manifest::view(next).template() => Edit::Nothing,
        Some(old) if content(old) == content(next) => Edit::Bookkeeping,
        Some(_) => Edit::Content,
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
fn is_left_by_another(ctx: &Context<'_>, manifest: &Value) -> bool {
    let mut all = meta::labels(manifest).into_iter().flatten();
    ctx.scope().is_some_and(|it| !it.owns(manifest))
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
        let Some(scope) = ctx.application.as_ref().filter(|it| it.content().owns(&feed)) else {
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

    async fn users(&self, ctx: &Context<'_>, feed: &Feed, shared: Option<&Value>) -> Result<Users, ApiError> {
        // A request that names no application only has to find copies, which few templates have.
        let has_copies = || {
            self.subscriptions
                .cached(Filter::Feed(feed))
                .iter()
                .any(|it| it.content().owns(feed))
        };
        if ctx.application.is_none() && self.subscriptions.informer().has_synced() && !has_copies() {
            return Ok(Users::default());
        }
        Ok(Users::new(
            self.other_subscriptions_with(ctx, feed).await?,
            feed,
            shared,
        ))
    }

    /// Whether a Manifest is the shared template of other applications only. For this one it then does not exist.
    pub(super) async fn is_foreign(&self, ctx: &Context<'_>, manifest: &Value) -> Result<bool, ApiError> {
        let feed = feed_of(manifest);
        Ok(writer_of(ctx, &feed) == Writer::Joining
            && (is_left_by_another(ctx, manifest)
                || !self.users(ctx, &feed, Some(manifest)).await?.rivals.is_empty()))
    }

    /// Checks the write from `old` to `next`, and returns where it goes. If that would change nothing but the bookkeeping of another
    /// application's template, `next` gets the old template.
    pub(super) async fn check_write(
        &self,
        ctx: &Context<'_>,
        old: Option<&Value>,
        next: &mut Value,
    ) -> Result<Placement, ApiError> {
        let feed = feed_of(next);
        let (writer, edit) = (writer_of(ctx, &feed), edit_of(old, next));
        let users = if placement::needs_others(writer, edit) {
            self.users(ctx, &feed, old).await?
        } else {
            Users::default()
        };
        let mut others = users.summarize(&feed);
        others.has_rival |= old.is_some_and(|it| is_left_by_another(ctx, it));
        let (permission, outcome) = placement::place(writer, edit, others);
        let old = old.unwrap_or(&Value::Null);
        match (permission, &ctx.application) {
            (Permission::Nobody, _) => {}
            (Permission::Own, Some(scope)) => self.require_writer(ctx, scope).await?,
            (Permission::Own, None) | (Permission::AllUsers, _) => self.require_all_writers(ctx, old).await?,
        }
        match outcome {
            Outcome::CopyOrRefuse | Outcome::CopyOrInPlace if self.controllers_deliver_copies().await? => {
                Ok(Placement::Copy)
            }
            Outcome::RestoreCopy => Ok(Placement::Copy),
            Outcome::InPlace | Outcome::CopyOrInPlace => Ok(Placement::InPlace),
            Outcome::Share => {
                next["template"] = Manifest::view(old).template().clone();
                Ok(Placement::InPlace)
            }
            Outcome::CopyOrRefuse => Err(users.unsupported(ctx, &feed)),
            Outcome::Ambiguous => Err(users.ambiguous(ctx, &feed)),
        }
    }

    pub(super) async fn controllers_deliver_copies(&self) -> Result<bool, ApiError> {
        if self.subscriptions.has_cached(|it| it.content().is_supported()) {
            return Ok(true);
        }
        loop {
            let all = self.client.list_subscriptions().await?;
            let oldest = all
                .iter()
                .filter_map(|it| meta::creation_timestamp(it).parse::<Timestamp>().ok())
                .min();
            let is_supported = all.iter().any(|it| Resolver::new(it).is_supported());
            if is_supported
                || oldest.is_none_or(|it| self.env.now().duration_since(it).abs() > ANNOUNCEMENT_DELAY)
            {
                return Ok(is_supported);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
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
        let (own, others): (Vec<_>, _) = self
            .subscriptions_with(&feed, Freshness::Latest)
            .await?
            .into_iter()
            .partition(|it| it.key() == own);
        let rival = others
            .iter()
            .find(|it| it.content().is_application() && !it.content().owns(&feed));
        let problem = match rival {
            _ if own.iter().any(|it| it.content().owns(&feed)) => {
                "is not the one that this Subscription delivers".to_owned()
            }
            Some(rival) if info.verb != "get" => {
                format!("is delivered by subscription {:?} too", rival.key())
            }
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
                match users.rivals.first().map(|it| it.key()) {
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
            None => {
                let users = self.users(ctx, &feed, None).await?;
                if users.owners.is_empty() || self.subscribers(manifest).await?.is_empty() {
                    return Ok(());
                }
                Err(users.ambiguous(ctx, &feed))
            }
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
        if live.content().owns(&feed) && !live.has_feed(&feed) {
            self.list_copy(scope, &feed, false).await?;
        }
        Ok(())
    }

    async fn list_copy(&self, scope: &Scope, feed: &Feed, is_listed: bool) -> Result<Value, ApiError> {
        let (namespace, name) = scope.key.split_once('/').unwrap_or_default();
        let patch = copies::listing(feed, is_listed);
        let patched = self
            .client
            .patch_subscription(namespace, name, &patch, None)
            .await?;
        // The next read of the same command must find the copy.
        self.subscriptions.informer().put(patched.clone());
        Ok(patched)
    }
}

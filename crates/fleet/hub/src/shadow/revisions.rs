//! Serves a Subscription's revisions below its [endpoint](super::endpoint).
//!
//! `…/revisions` lists the records, for those who may get the Subscription. `…/revisions/NUMBER` returns one revision's
//! content, for those who may also list Secrets in its namespace and get each object in it.

use std::collections::BTreeMap;
use std::sync::Arc;

use distribution::revision::{self, Snapshot};
use fleet_api::apps::{HELM_CHARTS, MANIFESTS, Manifest, SUBSCRIPTIONS};
use fleet_api::feed::Feed;
use fleet_api::kubernetes::SECRETS;
use fleet_api::labels::SUBSCRIPTION_UID;
use fleet_api::retention::UNDONE;
use fleet_api::revisions::{self, REVISIONS, Request};
use http::{Response, StatusCode};
use kube_http::authz::Attributes;
use kube_http::{Body, UserInfo};
use machinery::{ApiError, ApiResource, Reason, meta};
use serde_json::{Value, json};

use super::catalog::Catalog;
use super::{Context, GROUP, Shadow, endpoint_path, is_release_or_apply_set, unknown};

/// The path below a Subscription's endpoint.
pub(super) const PATH: &str = "/revisions";
/// On a Subscription: Helm's record of the rollback that has set [`UNDONE`].
const UNDONE_BY: &str = "apps.tombolo.io/undone-by";

/// Returns the path of a Subscription's records, or with a number of that revision's content.
pub fn revisions_path(subscription: &Value, number: Option<u64>) -> String {
    let endpoint = endpoint_path(Some((meta::namespace(subscription), meta::name(subscription))));
    format!(
        "{endpoint}{PATH}{}",
        number.map(|it| format!("/{it}")).unwrap_or_default()
    )
}

/// Returns the group and resource by which RBAC controls an object of a revision.
fn resource_of(catalog: &Catalog, object: &Value) -> (String, String) {
    let (feed, kind) = (Feed::from_object(object), meta::gvk(object));
    if let Some(own) = fleet_api::overrides::resource_of(&feed).or(feed.is_chart().then_some(HELM_CHARTS)) {
        return (own.group.to_string(), own.plural.to_string());
    }
    let mirror = catalog
        .all()
        .find(|it| it.resource.group == kind.group && it.resource.kind == kind.kind);
    let assumed = || format!("{}.{}", unknown::assumed_plural(&kind.kind), kind.group);
    (
        GROUP.to_owned(),
        mirror.map_or_else(assumed, super::catalog::Mirror::shadow_name),
    )
}

/// Returns the annotations that make `helm rollback` an undo, until that release is upgraded or uninstalled. Helm writes
/// its record before it deletes anything.
fn rollback_annotations(subscription: &Value, record: &Value) -> Value {
    let name = meta::namespaced_name(record);
    let release = |name: &str| name.rsplit_once('.').map(|it| it.0.to_owned());
    let rollback = meta::annotation(subscription, UNDONE_BY).filter(|it| release(it) == release(&name));
    match meta::label(record, "status") {
        Some("pending-rollback") => json!({UNDONE: "[]", UNDONE_BY: name}),
        Some("deployed") if rollback.is_some_and(|it| it != name) => json!({UNDONE: null, UNDONE_BY: null}),
        Some("uninstalling") if rollback.is_some() => json!({UNDONE: null, UNDONE_BY: null}),
        _ => Value::Null,
    }
}

impl Shadow {
    /// Has the controllers record a revision at once if a Manifest is Helm's record of a finished operation, so that two
    /// operations in quick succession are two revisions. The record of a rollback protects the Subscription's data.
    pub(super) async fn request_revision(&self, ctx: &Context<'_>, manifest: &Value) {
        let template = Manifest::view(manifest).template();
        let subscription = ctx.scope().and_then(|it| Some(&it.subscription.as_ref()?.object));
        let Some(subscription) =
            subscription.filter(|it| is_release_or_apply_set(template) && revisions::is_supported(it))
        else {
            return;
        };
        let mut annotations = rollback_annotations(subscription, template);
        if meta::label(template, "status") == Some("deployed") {
            let mut request = Request::default();
            request.saw(&MANIFESTS, manifest);
            request.origin.author = Some(ctx.user.name.clone());
            for (key, value) in request.annotations() {
                annotations[key] = json!(value);
            }
        }
        if annotations.is_null() {
            return;
        }
        let (namespace, name, patch) = (
            meta::namespace(subscription),
            meta::name(subscription),
            json!({"metadata": {"annotations": annotations}}),
        );
        // Without it, the controllers record when the edits pause.
        if let Err(error) = self
            .client
            .patch_subscription(namespace, name, &patch, Some(ctx.user))
            .await
        {
            tracing::debug!(%error, "cannot request a revision");
        }
    }

    /// `rest` is the request's path after [`PATH`].
    pub(super) async fn revisions(
        &self,
        (namespace, name): (&str, &str),
        rest: &str,
        user: &UserInfo,
    ) -> Result<Response<Body>, ApiError> {
        let may = |verb, resource: &ApiResource, name| {
            Attributes::resource(verb, &resource.group, &resource.plural, namespace, name)
        };
        self.client
            .require(user, &may("get", &SUBSCRIPTIONS, name))
            .await?;
        let subscription = self.client.get_subscription(namespace, name).await?;
        let subscription = subscription
            .ok_or_else(|| ApiError::not_found(&SUBSCRIPTIONS.group, &SUBSCRIPTIONS.plural, name))?;
        let selector = format!("{SUBSCRIPTION_UID}={}", meta::uid(&subscription));
        let records = self.client.list(&REVISIONS, namespace, &selector).await?;
        if rest.is_empty() {
            return Ok(kube_http::respond::json(
                StatusCode::OK,
                &json!({"items": Vec::from_iter(records.iter().map(|it| &**it))}),
            ));
        }
        self.client.require(user, &may("list", &SECRETS, "")).await?;
        let entry = revision::history(&records, &[])
            .into_iter()
            .find(|it| format!("/{}", it.spec.number) == rest);
        let entry = entry.ok_or_else(|| {
            ApiError::not_found(&REVISIONS.group, &REVISIONS.plural, rest.trim_start_matches('/'))
        })?;
        let pieces = self
            .client
            .list(&SECRETS, self.client.reserved(), &selector)
            .await?;
        let pieces = BTreeMap::from_iter(pieces.iter().map(|it| (meta::name(it), it)));
        let loaded = Snapshot::load(&entry.spec, &subscription, &|it| {
            pieces.get(it).map(|it| Arc::clone(it))
        });
        let mut content = loaded
            .map_err(|error| ApiError::new(Reason::Gone, error.to_string()))?
            .content;
        let (catalog, mut allowed) = (self.mirrors.loaded().await, BTreeMap::new());
        let mut denied = Vec::new();
        for object in content.objects() {
            let ((group, resource), namespace) = (resource_of(&catalog, object), meta::namespace(object));
            let get = |name| Attributes::resource("get", &group, &resource, namespace, name);
            let key = (group.clone(), resource.clone(), namespace);
            if !allowed.contains_key(&key) {
                allowed.insert(key.clone(), self.client.allows(user, &get("")).await?);
            }
            if !allowed[&key] && !self.client.allows(user, &get(meta::name(object))).await? {
                denied.push((object.clone(), get(meta::name(object))));
            }
        }
        // An undo by this user then leaves the Overrides that were not applied with the Subscription.
        let others = content.other_overrides.take();
        if let Some((_, attributes)) = denied.iter().find(|it| content.find(&it.0).is_some()) {
            return Err(attributes.forbidden(user, "the revision has this object"));
        }
        content.other_overrides = others.filter(|_| denied.is_empty());
        Ok(kube_http::respond::json(StatusCode::OK, &json!(content)))
    }
}

#[test]
fn a_helm_rollback_protects_data_until_its_release_goes_forward() {
    let mut subscription = json!({});
    for (record, status, is_undone) in [
        ("web.v2", "deployed", false),
        ("web.v3", "pending-rollback", true),
        ("web.v2", "superseded", true),
        ("web.v3", "deployed", true),
        ("other.v9", "deployed", true),
        ("web.v4", "pending-upgrade", true),
        ("web.v4", "failed", true),
        ("web.v5", "deployed", false),
        ("web.v6", "pending-rollback", true),
        ("web.v6", "uninstalling", false),
    ] {
        let record = json!({"metadata": {"name": format!("sh.helm.release.v1.{record}"), "labels": {"status": status}}});
        let annotations = rollback_annotations(&subscription, &record);
        if !annotations.is_null() {
            machinery::patch::merge_patch(
                &mut subscription,
                &json!({"metadata": {"annotations": annotations}}),
            );
        }
        assert_eq!(
            fleet_api::retention::undone(&subscription).is_some(),
            is_undone,
            "{record}"
        );
    }
}

//! Creating and changing templates.

use fleet_api::apps::Manifest;
use fleet_api::feed::Feed;
use http::header::{USER_AGENT, WARNING};
use http::{HeaderValue, Response, StatusCode};
use kube_http::authz::Attributes;
use kube_http::kinds::Kind;
use kube_http::{Body, identity};
use machinery::managed::{self, FieldSet, Writer};
use machinery::patch;
use machinery::schema::Schema;
use machinery::{ApiError, ApiResource, Cause, Reason, builtin, meta};
use runtime::Chain;
use serde_json::{Value, json};

use super::body::Patch;
use super::catalog::Source;
use super::hub_client::{Parameters, Reply};
use super::ownership::Placement;
use super::subscriptions::Filter;
use super::template::{is_manifest_of, qualified_name, to_manifest, to_object};
use super::{Context, GROUP, Shadow, client_apply, conflict, feeds};

const STALE_WARNING: &str = r#"299 - "saved, but its Subscriptions may still show the status of the previous version; see the hub's log""#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Validation {
    Full,
    Skip,
}

/// How a write updates `managedFields`, if the template has them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tracking {
    /// The writer takes ownership of the changed fields.
    Diff,
    /// Server-side apply has already updated them.
    Applied,
}

impl Shadow {
    pub(super) async fn create(
        &self,
        ctx: &mut Context<'_>,
        mut object: Value,
    ) -> Result<Response<Body>, ApiError> {
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }
        default_type(ctx, &mut object);
        super::argocd::refuse_manager(ctx, &object)?;
        let stored = match self.store(ctx, object.clone()).await {
            Err(exists) if exists.reason == Reason::AlreadyExists && ctx.application.is_some() => {
                ctx.name.clone_from(&exists.name);
                self.adopt(ctx, object).await?.ok_or(exists)?
            }
            stored => stored?,
        };
        self.finish_write(ctx, StatusCode::CREATED, stored).await
    }

    /// Gives the request's application a template that is hidden from it. Returns `None` if it is not hidden.
    async fn adopt(&self, ctx: &Context<'_>, object: Value) -> Result<Option<Reply>, ApiError> {
        let manifest = self.any_manifest(ctx).await?;
        // Tools create a Namespace that exists. Where it cannot be copied, it is shared as it is.
        let is_shared = ctx.is_endpoint() && feeds::is_namespace(ctx.resource());
        if self.is_foreign(ctx, &manifest).await? && (!is_shared || self.controllers_deliver_copies().await?)
        {
            return self.replace_foreign(ctx, manifest, &object).await.map(Some);
        }
        if ctx
            .scope()
            .is_none_or(|scope| scope.has_written(&manifest) && scope.is_visible(&manifest))
        {
            return Ok(None);
        }
        let info = ctx.info;
        let update = Attributes::resource("update", GROUP, &info.resource, &info.namespace, ctx.name());
        self.client.require(ctx.user, &update).await?;

        let adopted = self.change(ctx, manifest, Validation::Full, Tracking::Diff, |current| {
            Ok(if is_shared { current } else { &object }.clone())
        });
        adopted.await.map(Some)
    }

    /// Stores an object without anything of the other applications' template, unless the two are equal.
    async fn replace_foreign(
        &self,
        ctx: &Context<'_>,
        manifest: Value,
        object: &Value,
    ) -> Result<Reply, ApiError> {
        self.change(ctx, manifest, Validation::Full, Tracking::Applied, |_| {
            Ok(object.clone())
        })
        .await
    }

    async fn store(&self, ctx: &Context<'_>, mut object: Value) -> Result<Reply, ApiError> {
        self.check_identity(ctx, &mut object, ctx.name())?;
        reject_helm_hook(ctx, &object)?;
        if meta::name(&object).is_empty() {
            let prefix = meta::generate_name(&object);
            if prefix.is_empty() {
                let text = "Required value: name or generateName is required";
                let ApiResource { group, kind, .. } = ctx.resource();
                let cause = cause("FieldValueRequired", "metadata.name", text);
                return Err(ApiError::invalid(group, kind, "", vec![cause]));
            }
            let name = format!("{prefix}{}", self.env.suffix(fleet_api::names::SUFFIX_LENGTH));
            meta::set_text(&mut object, "name", &name);
        }
        let (resource, namespace, name) = (ctx.resource(), ctx.namespace(), meta::name(&object).to_owned());
        let ApiResource { group, plural, .. } = resource;
        let validated = self.validate(ctx, as_template(object), None).await?;
        if self.locate(ctx, resource, namespace, &name).await?.is_some() {
            return Err(ApiError::already_exists(group, plural, &name));
        }
        let mut manifest = to_manifest(resource, self.client.reserved(), validated.value, None);
        manifest["template"]["metadata"]["uid"] = json!(self.env.uuid());
        fleet_api::revisions::set_writer(&mut manifest, &ctx.user.name);
        let is_unknown = ctx.mirror.source == Source::Unknown;
        if is_unknown {
            meta::set_annotation(&mut manifest, fleet_api::annotations::UNKNOWN_KIND, "true");
        }
        // The controllers would add it with a write of their own.
        if ctx.application.is_some() && self.subscriptions.has_cached(|it| it.content().is_supported()) {
            manifest["metadata"]["finalizers"] = json!([fleet_api::finalizers::FEED_PROTECTION]);
        }
        let qualified = qualified_name(group, plural, namespace, &name);
        if !ctx.mirror.owns_plural || matches!(ctx.mirror.source, Source::Unknown | Source::Member) {
            meta::set_text(&mut manifest, "name", &qualified);
        }
        let stored = match (self.admit(ctx, None, &mut manifest).await?, &ctx.application) {
            (Placement::Copy, Some(scope)) => self.create_copy(ctx, scope, &manifest).await,
            _ => self.create_shared(ctx, manifest, &qualified).await,
        };
        Ok(Reply {
            value: stored.map_err(|error| ctx.translate(error, &name))?,
            warnings: validated.warnings,
        })
    }

    /// Creates a Manifest, under its `qualified` name if a kind that owned the plural before has taken its plain one.
    async fn create_shared(
        &self,
        ctx: &Context<'_>,
        mut manifest: Value,
        qualified: &str,
    ) -> Result<Value, ApiError> {
        let parameters = write_parameters(ctx);
        let created = self.client.create_manifest(&manifest, &parameters).await;
        if created
            .as_ref()
            .is_err_and(|it| it.reason == Reason::AlreadyExists)
            && let Some(other) = self.client.get_manifest(meta::name(&manifest)).await?
            && !is_manifest_of(
                &other,
                ctx.resource(),
                ctx.namespace(),
                meta::name(&manifest["template"]),
            )
        {
            meta::set_text(&mut manifest, "name", qualified);
            return self.client.create_manifest(&manifest, &parameters).await;
        }
        created
    }

    pub(super) async fn update(
        &self,
        ctx: &Context<'_>,
        mut object: Value,
    ) -> Result<Response<Body>, ApiError> {
        default_type(ctx, &mut object);
        let (manifest, view) = (self.manifest(ctx).await?, ctx.view());
        let stored = self
            .change(ctx, manifest, Validation::Full, Tracking::Diff, |current| {
                Ok(view.without_shown_defaults(current, &object))
            })
            .await?;
        self.finish_write(ctx, StatusCode::OK, stored).await
    }

    pub(super) async fn patch(&self, ctx: &Context<'_>, patch: Patch) -> Result<Response<Body>, ApiError> {
        if let Patch::Apply(config) = &patch {
            return self.apply(ctx, config).await;
        }
        let stored = self
            .change(
                ctx,
                self.manifest(ctx).await?,
                Validation::Full,
                Tracking::Diff,
                |object| apply_patch(ctx, &patch, object),
            )
            .await?;
        self.finish_write(ctx, StatusCode::OK, stored).await
    }

    async fn apply(&self, ctx: &Context<'_>, config: &Value) -> Result<Response<Body>, ApiError> {
        let ApiResource { group, kind, .. } = ctx.resource();
        identity::check_apply_kind(config, |found| {
            found.group == **group && found.kind == **kind && !found.version.is_empty()
        })?;
        let mut config = config.clone();
        // Managers then own the keys of `data`, so a key that is no longer applied is removed.
        client_apply::fold_string_data(&mut config);
        let config = &config;
        let kind = self.mirrors.kind(&ctx.mirror, &meta::gvk(config).version).await?;
        let kind = kind.as_ref();
        let manifest = match self.any_manifest(ctx).await {
            Ok(manifest) => manifest,
            Err(error) if error.reason == Reason::NotFound => {
                let stored = self.store(ctx, apply_to_empty(ctx, kind, config)?).await;
                match stored {
                    // Another writer created it first, so apply to that object.
                    Err(error) if error.reason == Reason::AlreadyExists => self.any_manifest(ctx).await?,
                    stored => return self.finish_write(ctx, StatusCode::CREATED, stored?).await,
                }
            }
            Err(error) => return Err(error),
        };
        if self.is_foreign(ctx, &manifest).await? {
            let stored = self
                .replace_foreign(ctx, manifest, &apply_to_empty(ctx, kind, config)?)
                .await?;
            return self.finish_write(ctx, StatusCode::CREATED, stored).await;
        }
        let stored = self
            .change(ctx, manifest, Validation::Full, Tracking::Applied, |object| {
                apply_config(ctx, kind, object, config)
            })
            .await?;
        self.finish_write(ctx, StatusCode::OK, stored).await
    }

    async fn finish_write(
        &self,
        ctx: &Context<'_>,
        status: StatusCode,
        stored: Reply,
    ) -> Result<Response<Body>, ApiError> {
        if !ctx.options.dry_run {
            self.subscribe(ctx, &stored.value).await?;
            self.request_revision(ctx, &stored.value).await;
            self.mirrors.wait_for_kind(&ctx.mirror, &stored.value).await;
        }
        let mut response = ctx.object(status, ctx.view().object(&stored.value))?;
        for warning in stored.warnings {
            response.headers_mut().append(WARNING, warning);
        }
        Ok(response)
    }

    /// Performs a read-modify-write. On a conflict, a change that specifies a resource version fails, and any other is
    /// retried on the newer object.
    pub(super) async fn change(
        &self,
        ctx: &Context<'_>,
        mut manifest: Value,
        validation: Validation,
        tracking: Tracking,
        change: impl Fn(&Value) -> Result<Value, ApiError> + Sync,
    ) -> Result<Reply, ApiError> {
        loop {
            let current = to_object(&manifest);
            let mut object = change(&current)?;
            self.check_identity(ctx, &mut object, ctx.name())?;
            let version = meta::resource_version(&object);
            if !version.is_empty() && version != meta::resource_version(&current) {
                return Err(conflict(ctx.resource(), ctx.name()));
            }
            let uid = meta::uid(&object);
            if !uid.is_empty() && uid != meta::uid(&current) {
                let message = format!(
                    "Precondition failed: UID in precondition: {uid}, UID in object meta: {}",
                    meta::uid(&current)
                );
                let ApiResource { group, plural, .. } = ctx.resource();
                return Err(ApiError::conflict(group, plural, ctx.name(), &message));
            }
            // These values are the template's own, so they do not indicate an exported object.
            meta::ensure_metadata(&mut object).retain(|field, value| {
                !matches!(field.as_str(), "resourceVersion" | "creationTimestamp")
                    || current["metadata"][field] != *value
            });
            let value = as_template(object);
            let validated = match validation {
                Validation::Full => self.validate(ctx, value, Some(&current)).await?,
                Validation::Skip => Reply {
                    value,
                    warnings: Vec::new(),
                },
            };
            let mut next = validated.value;
            if tracking == Tracking::Diff {
                let kind = self.mirrors.kind(&ctx.mirror, &meta::gvk(&next).version).await?;
                next = update_managed_fields(ctx, kind.as_ref(), &current, next);
            }
            let mut next = to_manifest(ctx.resource(), self.client.reserved(), next, Some(&manifest));
            if let (Placement::Copy, Some(scope)) = (
                self.admit(ctx, Some(&manifest), &mut next).await?,
                &ctx.application,
            ) {
                let value = self.create_copy(ctx, scope, &next).await?;
                return Ok(Reply {
                    value,
                    warnings: validated.warnings,
                });
            }
            if Manifest::view(&next).template() != Manifest::view(&manifest).template() {
                fleet_api::revisions::set_writer(&mut next, &ctx.user.name);
            }
            match self.client.replace_manifest(&next, &write_parameters(ctx)).await {
                Ok(value) => {
                    let mut warnings = validated.warnings;
                    if !ctx.options.dry_run
                        && value["template"] != manifest["template"]
                        && let Err(error) = self.mark_users(&value).await
                    {
                        tracing::warn!(error = %Chain(&error), "cannot mark the status of a Subscription as stale");
                        warnings.push(HeaderValue::from_static(STALE_WARNING));
                    }
                    return Ok(Reply { value, warnings });
                }
                // Read again. A resource version from the caller then fails the check above.
                Err(error) if error.reason == Reason::Conflict => {}
                Err(error) => return Err(ctx.translate(error, ctx.name())),
            }
            let newer = self.any_manifest(ctx).await?;
            // No other writer intervened, so the conflict is an admission rejection.
            if meta::resource_version(&newer) == meta::resource_version(&manifest) {
                return Err(conflict(ctx.resource(), ctx.name()));
            }
            manifest = newer;
        }
    }

    async fn mark_users(&self, manifest: &Value) -> Result<(), k8s_client::Error> {
        let feed = Feed::from_object(Manifest::view(manifest).template());
        let rows = self.subscriptions.cached(Filter::Feed(&feed));
        let known = Vec::from_iter(rows.iter().map(|it| &it.object));
        self.marker.mark_users(manifest, &known).await
    }

    /// Checks that an object has the kind, namespace and name in the URL.
    fn check_identity(&self, ctx: &Context<'_>, object: &mut Value, name: &str) -> Result<(), ApiError> {
        let resource = ctx.resource();
        if !object.is_object() || !(object["metadata"].is_object() || object["metadata"].is_null()) {
            return Err(ApiError::bad_request(
                "the request body is not a Kubernetes object",
            ));
        }
        let gvk = meta::gvk(object);
        if gvk.kind != *resource.kind || gvk.group != *resource.group || gvk.version.is_empty() {
            return Err(ApiError::bad_request(format!(
                "the object provided is a {:?} of {:?}, this resource has {:?} of {:?}",
                gvk.kind,
                gvk.api_version(),
                resource.kind,
                resource.api_version()
            )));
        }
        let requested = ctx.namespace();
        let found = meta::namespace(object);
        if resource.namespaced {
            if requested.is_empty() {
                return Err(ApiError::bad_request(
                    "an empty namespace may not be set during creation",
                ));
            }
            if !found.is_empty() && found != requested {
                return Err(ApiError::bad_request(format!(
                    "the namespace of the provided object does not match the namespace sent on the request ({found:?} \
                     is not {requested:?})"
                )));
            }
            meta::set_text(object, "namespace", requested);
        } else {
            meta::ensure_metadata(object).remove("namespace");
        }
        if !name.is_empty() {
            identity::check_name(meta::name(object), name)?;
        }
        meta::set_label(
            object,
            fleet_api::labels::CREATED_BY,
            fleet_api::labels::CREATED_BY_HUB,
        );
        Ok(())
    }
}

/// Defaults `apiVersion` and `kind` from a standard URL, because clients such as Python's omit them.
fn default_type(ctx: &Context<'_>, object: &mut Value) {
    if let Some(fields) = object.as_object_mut().filter(|_| ctx.is_endpoint()) {
        let kind = ctx.kind.descriptor();
        fields
            .entry("apiVersion")
            .or_insert_with(|| json!(&*kind.api_version));
        fields.entry("kind").or_insert_with(|| json!(&*kind.kind));
    }
}

/// Rejects a hook's Job or Pod, because a template does not run at one point of a release.
fn reject_helm_hook(ctx: &Context<'_>, object: &Value) -> Result<(), ApiError> {
    let agent = ctx.headers.get(USER_AGENT);
    let is_helm = agent.is_some_and(|agent| agent.as_bytes().to_ascii_lowercase().starts_with(b"helm"));
    let is_awaited = matches!(
        (meta::api_version(object), meta::kind(object)),
        ("batch/v1", "Job") | ("v1", "Pod")
    );
    match meta::annotation(object, "helm.sh/hook") {
        Some(hook) if ctx.is_endpoint() && is_helm && is_awaited => Err(ApiError::bad_request(format!(
            "{} {:?} is a Helm hook ({hook}), which would also run in every cluster that joins later; use --no-hooks, or deliver the chart as \
             a HelmChart, whose hooks run in each member cluster",
            meta::kind(object),
            meta::name(object)
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Strips the state of the cluster that an object was exported from, keeping `managedFields`.
fn as_template(mut object: Value) -> Value {
    let managers = meta::ensure_metadata(&mut object).remove("managedFields");
    client_apply::fold_string_data(&mut object);
    fleet_api::exported::strip(&mut object);
    if object["spec"]["clusterIP"] == super::output::PLACEHOLDER_IP {
        builtin_kinds::set_field(&mut object["spec"], "clusterIP", Value::Null);
    }
    if let Some(managers) = managers {
        object["metadata"]["managedFields"] = managers;
    }
    object
}

/// Returns the caller's options that also apply to the Manifest.
pub(super) fn write_parameters(ctx: &Context<'_>) -> Parameters {
    let dry_run = if ctx.options.dry_run { "All" } else { "" };
    Parameters::default()
        .add("dryRun", dry_run)
        .add("fieldManager", &ctx.options.manager)
}

fn cause(reason: &str, field: &str, message: &str) -> Cause {
    Cause {
        reason: reason.to_owned(),
        message: message.to_owned(),
        field: field.to_owned(),
    }
}

/// Returns the kind's schema unless the object has unknown fields. The API server may be newer, and validation reports
/// the fields that it does not know either.
fn schema<'a>(kind: Option<&'a Kind>, object: &Value) -> Option<&'a Schema> {
    kind?
        .schema()
        .filter(|schema| schema.unknown_fields(object).is_empty())
}

/// A template stores no status, so nobody manages it.
fn unmanaged_fields() -> FieldSet {
    FieldSet::from_paths(&["status"])
}

fn update_managed_fields(ctx: &Context<'_>, kind: Option<&Kind>, current: &Value, object: Value) -> Value {
    let api_version = meta::api_version(&object).to_owned();
    let writer = Writer {
        schema: schema(kind, &object),
        manager: ctx.manager(),
        api_version: &api_version,
        subresource: &ctx.info.subresource,
        reset_fields: &unmanaged_fields(),
        other_versions: &[],
        empty_object: &Value::Null,
        now: ctx.now,
    };
    managed::update(current, object, &writer)
}

fn apply_config(
    ctx: &Context<'_>,
    kind: Option<&Kind>,
    current: &Value,
    config: &Value,
) -> Result<Value, ApiError> {
    let mut config = config.clone();
    if meta::namespace(&config).is_empty() && !ctx.namespace().is_empty() {
        meta::set_text(&mut config, "namespace", ctx.namespace());
    }
    let writer = Writer {
        schema: schema(kind, &config),
        manager: ctx.manager(),
        api_version: meta::api_version(&config),
        subresource: "",
        reset_fields: &unmanaged_fields(),
        other_versions: &[],
        empty_object: &Value::Null,
        now: ctx.now,
    };
    let ApiResource { group, plural, .. } = ctx.resource();
    let mut object = managed::apply(current, &config, ctx.options.force, &writer)
        .map_err(|error| ApiError::from(error).with_details(group, plural, ctx.name()))?;
    managed::drop_new_nulls(&mut object, current);
    // A configuration without fields, such as a bare Namespace, starts no tracking: applying it again changes nothing.
    let managers = machinery::json::list(&object["metadata"]["managedFields"]);
    if current["metadata"]["managedFields"].is_null() && managers.iter().all(|it| it["operation"] != "Apply")
    {
        meta::ensure_metadata(&mut object).remove("managedFields");
    }
    Ok(object)
}

fn apply_to_empty(ctx: &Context<'_>, kind: Option<&Kind>, config: &Value) -> Result<Value, ApiError> {
    let uid = meta::uid(config);
    if !uid.is_empty() {
        let message = format!(
            "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
        );
        let ApiResource { group, plural, .. } = ctx.resource();
        return Err(ApiError::conflict(group, plural, ctx.name(), &message));
    }
    let empty = json!({
        "apiVersion": meta::api_version(config), "kind": meta::kind(config), "metadata": {},
    });
    apply_config(ctx, kind, &empty, config)
}

fn apply_patch(ctx: &Context<'_>, patch: &Patch, object: &Value) -> Result<Value, ApiError> {
    if let Patch::Json(operations) = patch {
        let defaulted = || super::output::with_defaults(&ctx.kind, object);
        return builtin_kinds::json_patch_with_defaults(object, operations, defaulted)
            .map_err(ApiError::from);
    }
    let Patch::Strategic(patch) = patch else {
        return apply_untyped_patch(patch, object);
    };
    let is_kubectl = ctx
        .headers
        .get(USER_AGENT)
        .is_some_and(|it| it.as_bytes().starts_with(b"kubectl/"));
    if is_kubectl && let Some(applied) = client_apply::apply_newer(object, patch) {
        return Ok(applied);
    }
    let Some(schema) = builtin::schema(&meta::gvk(object)) else {
        let text = format!(
            "the body of the request was in an unknown format: {} has no strategic merge patch; accepted media types \
             include: application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml",
            ctx.resource().kind
        );
        return Err(ApiError::new(Reason::UnsupportedMediaType, text));
    };
    let (mut base, mut patch) = (object.clone(), patch.clone());
    client_apply::prepare(&mut base, &mut patch, schema);
    let patched = patch::strategic_merge(&base, &patch, schema)?;
    let is_noop = client_apply::only_changes_formatting(&ctx.kind, object, &patch, &patched);
    Ok(if is_noop { object.clone() } else { patched })
}

/// Applies a patch without a schema, treating all but a JSON patch as merge patches.
pub(super) fn apply_untyped_patch(patch: &Patch, object: &Value) -> Result<Value, ApiError> {
    match patch {
        Patch::Json(operations) => patch::json_patch(object, operations).map_err(ApiError::from),
        Patch::Merge(patch) | Patch::Strategic(patch) | Patch::Apply(patch) => {
            let mut changed = object.clone();
            patch::merge_patch(&mut changed, patch);
            Ok(changed)
        }
    }
}

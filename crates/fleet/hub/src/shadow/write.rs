//! Creating and changing templates.

use http::header::{USER_AGENT, WARNING};
use http::{Response, StatusCode};
use machinery::managed::{self, FieldSet, Writer};
use machinery::patch;
use machinery::schema::Schema;
use machinery::{ApiError, ApiResource, Cause, Reason, builtin, meta};
use rest::authz::Attributes;
use rest::kinds::Kind;
use rest::{Body, identity};
use serde_json::{Value, json};

use super::body::Patch;
use super::catalog::Source;
use super::parent::{Answer, Parameters};
use super::template::{qualified_name, stands_for, to_manifest, to_object};
use super::{Call, GROUP, Shadow, client_apply, conflict, feeds};

/// Whether a changed object is validated before it is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Validation {
    Full,
    Skip,
}

/// How it becomes known who set which fields, where that is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tracked {
    /// What differs from before is the writer's.
    ByDifference,
    /// The new object says so already, as apply makes it.
    Already,
}

impl Shadow {
    pub(super) async fn create(
        &self,
        call: &mut Call<'_>,
        mut object: Value,
    ) -> Result<Response<Body>, ApiError> {
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }
        default_type(call, &mut object);
        let stored = match self.store(call, object.clone()).await {
            Err(exists) if exists.reason == Reason::AlreadyExists && call.scope().is_some() => {
                call.name.clone_from(&exists.name);
                self.adopt(call, object).await?.ok_or(exists)?
            }
            stored => stored?,
        };
        self.written(call, StatusCode::CREATED, stored).await
    }

    /// Creates, in the call's scope, a template that exists outside it. `None` if it exists inside.
    async fn adopt(&self, call: &Call<'_>, object: Value) -> Result<Option<Answer>, ApiError> {
        let manifest = self.any_manifest(call).await?;
        if call.scope().is_none_or(|scope| scope.shows(&manifest)) {
            return Ok(None);
        }
        let info = call.info;
        let update = Attributes::resource("update", GROUP, &info.resource, &info.namespace, call.name());
        self.parent.require(call.user, &update).await?;
        let is_shared = feeds::is_namespace(call.resource());
        let adopted = self.change(
            call,
            manifest,
            Validation::Full,
            Tracked::ByDifference,
            |current| Ok(if is_shared { current } else { &object }.clone()),
        );
        adopted.await.map(Some)
    }

    /// Stores an object that is not there yet.
    async fn store(&self, call: &Call<'_>, mut object: Value) -> Result<Answer, ApiError> {
        self.check(call, &mut object, call.name())?;
        refuse_helm_hook(call, &object)?;
        if meta::name(&object).is_empty() {
            let prefix = meta::generate_name(&object);
            if prefix.is_empty() {
                let text = "Required value: name or generateName is required";
                let ApiResource { group, kind, .. } = call.resource();
                let cause = cause("FieldValueRequired", "metadata.name", text);
                return Err(ApiError::invalid(group, kind, "", vec![cause]));
            }
            let name = format!("{prefix}{}", self.env.suffix(api::names::SUFFIX_LENGTH));
            meta::set_text(&mut object, "name", &name);
        }
        let (resource, namespace, name) = (call.resource(), call.namespace(), meta::name(&object).to_owned());
        let ApiResource {
            group, plural, kind, ..
        } = resource;
        if call.mirror.source == Source::Orphaned {
            return Err(ApiError::bad_request(format!(
                "{kind} {name:?}: CRD {:?} no longer exists, neither as a template nor on the hub; apply the CRD first",
                call.mirror.qualified_name()
            )));
        }
        let validated = self.validate(call, as_template(object)).await?;
        if self.find_manifest(resource, namespace, &name).await?.is_some() {
            return Err(ApiError::already_exists(group, plural, &name));
        }
        let mut manifest = to_manifest(resource, self.parent.reserved(), validated.value, None);
        manifest["template"]["metadata"]["uid"] = json!(self.env.uuid());
        // The plain name may be taken by a kind that held the plural before.
        let is_free = call.mirror.holds_plural
            && (self.parent.get_manifest(meta::name(&manifest)).await?)
                .is_none_or(|it| stands_for(&it, resource, namespace, &name));
        if !is_free {
            meta::set_text(
                &mut manifest,
                "name",
                &qualified_name(group, plural, namespace, &name),
            );
        }
        self.admit(call, None, &mut manifest).await?;
        let stored = self.parent.create_manifest(&manifest, &options(call)).await;
        Ok(Answer {
            value: stored.map_err(|error| call.translate(error, &name))?,
            warnings: validated.warnings,
        })
    }

    pub(super) async fn update(
        &self,
        call: &Call<'_>,
        mut object: Value,
    ) -> Result<Response<Body>, ApiError> {
        default_type(call, &mut object);
        let (manifest, view) = (self.manifest(call).await?, call.view());
        let stored = self
            .change(
                call,
                manifest,
                Validation::Full,
                Tracked::ByDifference,
                |current| Ok(view.without_shown_defaults(current, &object)),
            )
            .await?;
        self.written(call, StatusCode::OK, stored).await
    }

    pub(super) async fn patch(&self, call: &Call<'_>, patch: Patch) -> Result<Response<Body>, ApiError> {
        if let Patch::Apply(config) = &patch {
            return self.apply(call, config).await;
        }
        let stored = self
            .change(
                call,
                self.manifest(call).await?,
                Validation::Full,
                Tracked::ByDifference,
                |object| patched(call, &patch, object),
            )
            .await?;
        self.written(call, StatusCode::OK, stored).await
    }

    /// Server-side apply.
    async fn apply(&self, call: &Call<'_>, config: &Value) -> Result<Response<Body>, ApiError> {
        let ApiResource { group, kind, .. } = call.resource();
        identity::check_applied(config, |found| {
            found.group == **group && found.kind == **kind && !found.version.is_empty()
        })?;
        let mut config = config.clone();
        // Managers then own the keys of `data`, so a key that is no longer applied is removed.
        client_apply::fold_string_data(&mut config);
        let config = &config;
        let kind = self
            .mirrors
            .kind(&call.mirror, &meta::gvk(config).version)
            .await?;
        let kind = kind.as_ref();
        let manifest = match self.any_manifest(call).await {
            Ok(manifest) => manifest,
            Err(error) if error.reason == Reason::NotFound => {
                let stored = self.store(call, applied_anew(call, kind, config)?).await;
                match stored {
                    // Somebody was quicker: it is applied to theirs.
                    Err(error) if error.reason == Reason::AlreadyExists => self.any_manifest(call).await?,
                    stored => return self.written(call, StatusCode::CREATED, stored?).await,
                }
            }
            Err(error) => return Err(error),
        };
        let stored = self
            .change(call, manifest, Validation::Full, Tracked::Already, |object| {
                applied(call, kind, object, config)
            })
            .await?;
        self.written(call, StatusCode::OK, stored).await
    }

    async fn written(
        &self,
        call: &Call<'_>,
        status: StatusCode,
        stored: Answer,
    ) -> Result<Response<Body>, ApiError> {
        if !call.options.dry_run {
            self.subscribe(call, &stored.value).await?;
            self.mirrors.observe(&stored.value).await;
        }
        let mut response = call.object(status, call.view().object(&stored.value))?;
        for warning in stored.warnings {
            response.headers_mut().append(WARNING, warning);
        }
        Ok(response)
    }

    /// Reads, changes and writes. A change that names a resource version is lost to any other change; one that names
    /// none is made again on the newer object.
    pub(super) async fn change(
        &self,
        call: &Call<'_>,
        mut manifest: Value,
        validation: Validation,
        tracked: Tracked,
        change: impl Fn(&Value) -> Result<Value, ApiError> + Sync,
    ) -> Result<Answer, ApiError> {
        loop {
            let current = to_object(&manifest);
            let mut object = change(&current)?;
            self.check(call, &mut object, call.name())?;
            let version = meta::resource_version(&object);
            if !version.is_empty() && version != meta::resource_version(&current) {
                return Err(conflict(call.resource(), call.name()));
            }
            let uid = meta::uid(&object);
            if !uid.is_empty() && uid != meta::uid(&current) {
                let why = format!(
                    "Precondition failed: UID in precondition: {uid}, UID in object meta: {}",
                    meta::uid(&current)
                );
                let ApiResource { group, plural, .. } = call.resource();
                return Err(ApiError::conflict(group, plural, call.name(), &why));
            }
            // These are the template's own, and no sign of an export.
            meta::ensure_metadata(&mut object).retain(|field, value| {
                !matches!(field.as_str(), "resourceVersion" | "creationTimestamp")
                    || current["metadata"][field] != *value
            });
            let value = as_template(object);
            let validated = match validation {
                Validation::Full => self.validate(call, value).await?,
                Validation::Skip => Answer {
                    value,
                    warnings: Vec::new(),
                },
            };
            let mut next = validated.value;
            if tracked == Tracked::ByDifference {
                let kind = self.mirrors.kind(&call.mirror, &meta::gvk(&next).version).await?;
                next = tracked_by_difference(call, kind.as_ref(), &current, next);
            }
            let mut next = to_manifest(call.resource(), self.parent.reserved(), next, Some(&manifest));
            self.admit(call, Some(&manifest), &mut next).await?;
            match self.parent.replace_manifest(&next, &options(call)).await {
                Ok(value) => {
                    return Ok(Answer {
                        value,
                        warnings: validated.warnings,
                    });
                }
                // Read again: a version that the caller named is then found to be old.
                Err(error) if error.reason == Reason::Conflict => {}
                Err(error) => return Err(call.translate(error, call.name())),
            }
            let newer = self.any_manifest(call).await?;
            // Nobody was faster: the parent's admission calls its refusal a conflict.
            if meta::resource_version(&newer) == meta::resource_version(&manifest) {
                return Err(conflict(call.resource(), call.name()));
            }
            manifest = newer;
        }
    }

    /// Makes sure that an object is of the kind, namespace and name that the URL names.
    fn check(&self, call: &Call<'_>, object: &mut Value, name: &str) -> Result<(), ApiError> {
        let resource = call.resource();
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
        let asked = call.namespace();
        let found = meta::namespace(object);
        if resource.namespaced {
            if asked.is_empty() {
                return Err(ApiError::bad_request(
                    "an empty namespace may not be set during creation",
                ));
            }
            if !found.is_empty() && found != asked {
                return Err(ApiError::bad_request(format!(
                    "the namespace of the provided object does not match the namespace sent on the request ({found:?} \
                     is not {asked:?})"
                )));
            }
            meta::set_text(object, "namespace", asked);
        } else {
            meta::ensure_metadata(object).remove("namespace");
        }
        if !name.is_empty() {
            identity::check_name(meta::name(object), name)?;
        }
        meta::set_label(object, api::labels::CREATED_BY, api::labels::CREATED_BY_HUB);
        Ok(())
    }
}

/// A standard URL says which type a body has, and clients such as Python's leave it out.
fn default_type(call: &Call<'_>, object: &mut Value) {
    if let Some(fields) = object.as_object_mut().filter(|_| call.is_endpoint()) {
        let kind = call.kind.descriptor();
        fields
            .entry("apiVersion")
            .or_insert_with(|| json!(&*kind.api_version));
        fields.entry("kind").or_insert_with(|| json!(&*kind.kind));
    }
}

/// Helm would wait for the status of a hook's Job or Pod until its timeout, and then name no cause.
fn refuse_helm_hook(call: &Call<'_>, object: &Value) -> Result<(), ApiError> {
    let agent = call.headers.get(USER_AGENT);
    let is_helm = agent.is_some_and(|agent| agent.as_bytes().to_ascii_lowercase().starts_with(b"helm"));
    let is_awaited = matches!(
        (meta::api_version(object), meta::kind(object)),
        ("batch/v1", "Job") | ("v1", "Pod")
    );
    match meta::annotation(object, "helm.sh/hook") {
        Some(hook) if call.is_endpoint() && is_helm && is_awaited => Err(ApiError::bad_request(format!(
            "{} {:?} is a Helm hook ({hook}), and a template never completes; use --no-hooks, or deliver the chart as \
             a HelmChart, whose hooks run in each member cluster",
            meta::kind(object),
            meta::name(object)
        ))),
        Some(_) | None => Ok(()),
    }
}

/// An object without the state of a cluster that it was exported from. Its `managedFields` are the template's own.
fn as_template(mut object: Value) -> Value {
    let managers = meta::ensure_metadata(&mut object).remove("managedFields");
    client_apply::fold_string_data(&mut object);
    api::exported::strip(&mut object);
    if let Some(managers) = managers {
        object["metadata"]["managedFields"] = managers;
    }
    object
}

/// The caller's options that apply to the Manifest too.
fn options(call: &Call<'_>) -> Parameters {
    let dry_run = if call.options.dry_run { "All" } else { "" };
    Parameters::default()
        .add("dryRun", dry_run)
        .add("fieldManager", &call.options.manager)
}

fn cause(reason: &str, field: &str, message: &str) -> Cause {
    Cause {
        reason: reason.to_owned(),
        message: message.to_owned(),
        field: field.to_owned(),
    }
}

/// The schema of an object, unless it has fields that are not known here: the parent may be newer, and validation
/// reports those that it does not know either.
fn schema<'a>(kind: Option<&'a Kind>, object: &Value) -> Option<&'a Schema> {
    kind?
        .schema()
        .filter(|schema| schema.unknown_fields(object).is_empty())
}

/// A template has no status, so nobody manages it.
fn never_managed() -> FieldSet {
    FieldSet::of(&["status"])
}

/// The object with who manages its fields brought up to date, if that is kept at all.
fn tracked_by_difference(call: &Call<'_>, kind: Option<&Kind>, current: &Value, object: Value) -> Value {
    let api_version = meta::api_version(&object).to_owned();
    let writer = Writer {
        schema: schema(kind, &object),
        manager: call.manager(),
        api_version: &api_version,
        subresource: &call.info.subresource,
        reset: &never_managed(),
        others: &[],
        empty: &Value::Null,
        now: call.now,
    };
    managed::update(current, object, &writer)
}

/// A template with a configuration applied.
fn applied(call: &Call<'_>, kind: Option<&Kind>, current: &Value, config: &Value) -> Result<Value, ApiError> {
    let mut config = config.clone();
    if meta::namespace(&config).is_empty() && !call.namespace().is_empty() {
        meta::set_text(&mut config, "namespace", call.namespace());
    }
    let writer = Writer {
        schema: schema(kind, &config),
        manager: call.manager(),
        api_version: meta::api_version(&config),
        subresource: "",
        reset: &never_managed(),
        others: &[],
        empty: &Value::Null,
        now: call.now,
    };
    let ApiResource { group, plural, .. } = call.resource();
    let mut object = managed::apply(current, &config, call.options.force, &writer)
        .map_err(|error| ApiError::from(error).about(group, plural, call.name()))?;
    managed::drop_new_nulls(&mut object, current);
    // A configuration without fields, such as a bare Namespace, starts no tracking: applying it again changes nothing.
    let managers = machinery::json::list(&object["metadata"]["managedFields"]);
    if current["metadata"]["managedFields"].is_null() && managers.iter().all(|it| it["operation"] != "Apply")
    {
        meta::ensure_metadata(&mut object).remove("managedFields");
    }
    Ok(object)
}

/// The template that a configuration makes where there is none.
fn applied_anew(call: &Call<'_>, kind: Option<&Kind>, config: &Value) -> Result<Value, ApiError> {
    let uid = meta::uid(config);
    if !uid.is_empty() {
        let why = format!(
            "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
        );
        let ApiResource { group, plural, .. } = call.resource();
        return Err(ApiError::conflict(group, plural, call.name(), &why));
    }
    let nothing = json!({
        "apiVersion": meta::api_version(config), "kind": meta::kind(config), "metadata": {},
    });
    applied(call, kind, &nothing, config)
}

/// Applies a patch to an object.
fn patched(call: &Call<'_>, patch: &Patch, object: &Value) -> Result<Value, ApiError> {
    if let Patch::Json(operations) = patch {
        let defaulted = || call.kind.defaulted(object);
        return strategy::json_patch_with_defaults(object, operations, defaulted).map_err(ApiError::from);
    }
    let Patch::Strategic(patch) = patch else {
        return patched_plain(patch, object);
    };
    let Some(schema) = builtin::schema(&meta::gvk(object)) else {
        let text = format!(
            "the body of the request was in an unknown format: {} has no strategic merge patch; accepted media types \
             include: application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml",
            call.resource().kind
        );
        return Err(ApiError::new(Reason::UnsupportedMediaType, text));
    };
    let (mut base, mut patch) = (object.clone(), patch.clone());
    client_apply::prepare(&mut base, &mut patch, schema);
    let patched = patch::strategic_merge(&base, &patch, schema)?;
    let is_noop = client_apply::only_respells(&call.kind, object, &patch, &patched);
    Ok(if is_noop { object.clone() } else { patched })
}

/// Applies a patch that needs no type; all but a JSON patch are taken as merge patches.
pub(super) fn patched_plain(patch: &Patch, object: &Value) -> Result<Value, ApiError> {
    match patch {
        Patch::Json(operations) => patch::json_patch(object, operations).map_err(ApiError::from),
        Patch::Merge(patch) | Patch::Strategic(patch) | Patch::Apply(patch) => {
            let mut changed = object.clone();
            patch::merge_patch(&mut changed, patch);
            Ok(changed)
        }
    }
}

//! Builds and runs the admission request for each verb.

use admission::{Operation, Request};
use builtin_kinds::set_field;
use kube_http::canonical;
use kube_http::options::{DeleteOptions, PortForwardOptions};
use machinery::{ApiError, managed, meta};
use serde_json::{Value, json};
use smol_str::SmolStr;
use storage_api::Object;

use super::{ApiCall, metadata, scale};
use crate::admission::AdmissionChain;
use crate::authz::forbidden;
use crate::object;
use crate::registry::ServedResource;

/// Returns whether any plugin, webhook or policy may apply to this update.
pub(super) async fn applies_to_update(call: &ApiCall<'_>) -> Result<bool, ApiError> {
    let request = request(call, Operation::Update, "", &Value::Null);
    Ok(AdmissionChain::for_request(call.server, &request)
        .await?
        .is_some())
}

/// Runs mutating admission, after defaulting and field tracking.
pub(super) async fn mutate(
    call: &mut ApiCall<'_>,
    old: Option<&Value>,
    new: &mut Value,
) -> Result<(), ApiError> {
    let name = SmolStr::new(meta::name(new));
    let request = write_request(call, &name, old);
    crate::admission::check_namespace(call.server, &request, new).await?;
    if let Some(hook) = hook(call, &request) {
        hook.mutate(&request, new);
    }
    let Some(chain) = AdmissionChain::for_request(call.server, &request).await? else {
        return Ok(());
    };
    Box::pin(async move {
        let Some([old, mut new_scale]) = old_and_new_scale(call, request.old, new) else {
            return chain.mutate(call, request, write_options, new).await;
        };
        chain
            .mutate(
                call,
                Request { old: &old, ..request },
                write_options,
                &mut new_scale,
            )
            .await?;
        if let Some(paths) = &call.served.scale {
            kube_http::scale::set(
                new,
                &paths.replicas,
                new_scale["spec"].get("replicas").map_or(json!(0), Value::clone),
            );
        }
        Ok(())
    })
    .await
}

/// Runs validating admission on the valid object to be stored.
pub(super) async fn validate(
    call: &mut ApiCall<'_>,
    old: Option<&Value>,
    new: &Value,
) -> Result<(), ApiError> {
    let request = write_request(call, meta::name(new), old);
    if let Some(guard) = &call.server.config.guard
        && let Some(why) = guard(
            request.user,
            call.served.storage.as_str(),
            old.unwrap_or(&Value::Null),
            new,
        )
    {
        return Err(forbidden(request.group, request.resource, request.name, &why));
    }
    let Some(chain) = AdmissionChain::for_request(call.server, &request).await? else {
        return Ok(());
    };
    Box::pin(async move {
        let scales = old_and_new_scale(call, request.old, new);
        let [old, new] = scales.as_ref().map_or([request.old, new], <[Value; 2]>::each_ref);
        chain
            .validate(call, Request { old, ..request }, write_options, new)
            .await?;
        // Check the namespace again, because it may have been deleted during a webhook call. The object would then be
        // left behind, and reappear in a later namespace of the same name.
        crate::admission::check_namespace(call.server, &request, new).await
    })
    .await
}

/// Adds the errors of the DRA admission plugins to a validation error. For `resource.k8s.io` kinds, these plugins
/// implement part of the validation, so the client should get both sets of errors in one response.
pub(super) async fn with_plugin_causes(
    call: &mut ApiCall<'_>,
    old: Option<&Value>,
    new: &Value,
    invalid: ApiError,
) -> ApiError {
    let request = write_request(call, meta::name(new), old);
    if request.group == "resource.k8s.io"
        && let Err(plugin_error) =
            Box::pin(AdmissionChain::PLUGINS_ONLY.validate(call, request, write_options, new)).await
    {
        let causes = [invalid.causes, plugin_error.causes].concat();
        return ApiError::invalid(&invalid.group, &invalid.kind, &invalid.name, causes);
    }
    invalid
}

/// Runs mutating and validating admission for a body that is not stored: a binding, an eviction, a request for a token,
/// a review.
pub(super) async fn unstored_create(call: &mut ApiCall<'_>, body: &mut Value) -> Result<(), ApiError> {
    if call.served.namespaced {
        meta::set_text(body, "namespace", call.namespace());
    }
    mutate(call, None, body).await?;
    validate(call, None, body).await
}

/// Runs mutating and validating admission for the deletion of an object. A deletion caused by an eviction is skipped
/// here, because the eviction itself has already passed admission.
pub(super) async fn delete(
    call: &mut ApiCall<'_>,
    stored: &Object,
    options: &DeleteOptions,
) -> Result<(), ApiError> {
    let request = request(call, Operation::Delete, "", &Value::Null);
    let (chain, hook) = (
        AdmissionChain::for_request(call.server, &request).await?,
        hook(call, &request),
    );
    if chain.is_none() && hook.is_none() || !request.subresource.is_empty() {
        return Ok(());
    }
    Box::pin(async move {
        let old = object::parse(&call.served, &stored.json)?;
        let request = Request { old: &old, ..request };
        if let Some(chain) = chain {
            let options = |_: &ApiCall<'_>, _| options.to_value();
            chain.mutate(call, request, options, &mut Value::Null).await?;
            chain.validate(call, request, options, &Value::Null).await?;
        }
        if let Some(hook) = hook.filter(|_| !options.dry_run) {
            hook.deleting(&request);
        }
        Ok(())
    })
    .await
}

fn hook<'a>(call: &ApiCall<'a>, request: &Request<'_>) -> Option<&'a dyn crate::AdmissionHook> {
    let hook = call.server.config.hook.as_deref();
    hook.filter(|it| request.subresource.is_empty() && it.applies_to(request))
}

/// Runs mutating and validating admission for an exec, an attach, a port forward or a proxy. Reading a log is not a
/// connect.
pub(super) async fn connect(call: &mut ApiCall<'_>) -> Result<(), ApiError> {
    let request = request(call, Operation::Connect, "", &Value::Null);
    let Some(chain) = AdmissionChain::for_request(call.server, &request)
        .await?
        .filter(|_| request.subresource != "log")
    else {
        return Ok(());
    };
    let (query, subresource) = (call.query, call.served.subresource(request.subresource));
    let mut options = match request.subresource {
        "proxy" => {
            let rest = &call.info.rest;
            let slash = |is_set: bool| if is_set { "/" } else { "" };
            json!({"path": format!("{}{rest}{}", slash(!rest.is_empty()), slash(call.info.path.ends_with('/')))})
        }
        "portforward" => json!({"ports": PortForwardOptions::from_query(query)?.ports}),
        _ => json!({
            "stdin": query.is_on("stdin"), "stdout": query.is_on("stdout"), "stderr": query.is_on("stderr"),
            "tty": query.is_on("tty"), "container": query.get("container").unwrap_or_default(),
            "command": Vec::from_iter(query.all("command")),
        }),
    };
    if let Some(fields) = options.as_object_mut() {
        fields.retain(|_, value| *value != false && *value != "" && *value != json!([]));
    }
    options["apiVersion"] = "v1".into();
    options["kind"] = subresource.map(|subresource| subresource.kind.as_str()).into();
    let mut mutated = options.clone();
    chain
        .mutate(call, request, |_, _| Value::Null, &mut mutated)
        .await?;
    // Reject changes to the options. The pod backend reads them from the original query, so it would silently ignore
    // the changes.
    if mutated != options {
        return Err(ApiError::internal(
            "an admission webhook may not change the options of a connect",
        ));
    }
    chain.validate(call, request, |_, _| Value::Null, &options).await
}

/// Normalizes a webhook-mutated object, in any version of its resource, as if a client had sent it.
pub(crate) fn normalize_mutated(
    call: &mut ApiCall<'_>,
    served: &ServedResource,
    before: &Value,
    patched: &mut Value,
) -> Result<(), ApiError> {
    if meta::kind(patched) != served.kind {
        metadata::check_subresource_identity(call, patched, meta::api_version(before), meta::kind(before))?;
        return canonical::normalize(patched).map_err(invalid_mutation);
    }
    let name = Some(call.info.name.as_str()).filter(|name| !name.is_empty());
    metadata::check_identity(served, call.namespace(), patched, name)?;
    if !managed::is_readable(patched) {
        set_field(
            &mut patched["metadata"],
            "managedFields",
            before["metadata"]["managedFields"].clone(),
        );
        let warning = ".metadata.managedFields was in an invalid state after admission, and was restored";
        call.warnings.push(warning.to_owned());
    }
    kube_http::validation::prune_and_default(served, patched)
        .map(drop)
        .map_err(invalid_mutation)
}

/// The error for a mutation that breaks the object's schema, which is not the client's fault.
fn invalid_mutation(error: impl std::fmt::Display) -> ApiError {
    ApiError::internal(format!("Internal error occurred: after admission, {error}"))
}

fn request<'a>(call: &ApiCall<'a>, operation: Operation, name: &'a str, old: &'a Value) -> Request<'a> {
    let info = call.info;
    Request {
        operation,
        group: &info.group,
        resource: &info.resource,
        subresource: &info.subresource,
        namespace: if call.served.namespaced {
            &info.namespace
        } else {
            ""
        },
        name: if info.name.is_empty() { name } else { &info.name },
        user: &call.user.name,
        old,
    }
}

fn write_request<'a>(call: &ApiCall<'a>, name: &'a str, old: Option<&'a Value>) -> Request<'a> {
    let operation = old.map_or(Operation::Create, |_| Operation::Update);
    let mut request = request(call, operation, name, old.unwrap_or(&Value::Null));
    // A create through `status` is admitted like any other create.
    if old.is_none() && request.subresource == "status" {
        request.subresource = "";
    }
    request
}

/// Returns a write's options. A patch's are presented as `CreateOptions` or `UpdateOptions`.
fn write_options(call: &ApiCall<'_>, operation: Operation) -> Value {
    let kind = if operation == Operation::Create {
        "CreateOptions"
    } else {
        "UpdateOptions"
    };
    let mut options = json!({"apiVersion": "meta.k8s.io/v1", "kind": kind});
    set_field(&mut options, "dryRun", call.options.dry_run.then_some(["All"]));
    for field in ["fieldManager", "fieldValidation"] {
        set_field(
            &mut options,
            field,
            call.query.get(field).filter(|value| !value.is_empty()),
        );
    }
    options
}

/// The old and new `Scale` that admission sees for a write to `scale`.
fn old_and_new_scale(call: &ApiCall<'_>, old: &Value, new: &Value) -> Option<[Value; 2]> {
    let paths = call
        .served
        .scale
        .as_ref()
        .filter(|_| call.info.subresource == "scale")?;
    Some([old, new].map(|object| scale::to_scale(paths, object)))
}

//! The `scale` subresource: an `autoscaling/v1 Scale` mapped to fields of the object.

use builtin_kinds::Problems;
use bytes::Bytes;
use http::{Response, StatusCode, header};
use kube_http::body::Body;
use kube_http::decode::{self, BodyFormat};
use kube_http::resource::ScalePaths;
use kube_http::scale::{find, scale_of, set};
use kube_http::{canonical, identity};
use machinery::managed::{self, FieldSet, Writer};
use machinery::patch::equal_except;
use machinery::{ApiError, Gvk, Reason, builtin, meta};
use serde_json::Value;

use super::create::WriteOutcome;
use super::update::FieldTracking;
use super::{ApiCall, Part, managers, metadata, patch, present, unknown_field_messages, update};
use crate::error;
use crate::object;
use crate::registry::ServedResource;

const VERSION: &str = "autoscaling/v1";
const KIND: &str = "Scale";

/// Handles a request on `scale`.
pub(super) async fn handle(call: &mut ApiCall<'_>, body: Bytes) -> Result<Response<Body>, ApiError> {
    let Some(paths) = call.served.scale.clone() else {
        return Err(error::no_such_path());
    };
    match call.info.verb.as_str() {
        "get" => {
            let stored = call.read_existing().await?;
            let object = object::parse(&call.served, &stored.json)?;
            // A custom resource has no default replica count unless its CRD sets one.
            if call.served.custom.is_some() && find(&object, &paths.replicas).is_null() {
                let path = paths.replicas.join(".");
                return Err(ApiError::internal(format!(
                    "Internal error occurred: the spec replicas field \".{path}\" does not exist"
                )));
            }
            let scale = to_scale(&paths, &object);
            present::unstored_response(call, StatusCode::OK, scale)
        }
        "update" => {
            let format = BodyFormat::from_content_type(call.header(header::CONTENT_TYPE))?;
            let (requested, _) = decode::decode(format, &body)?;
            write(call, &paths, None, &requested).await
        }
        "patch" => {
            let patch_type = patch::PatchType::from_content_type(
                call.header(header::CONTENT_TYPE),
                call.served.custom.is_some(),
            )?;
            let patch = if patch_type == patch::PatchType::Apply {
                let (config, _) = decode::decode(BodyFormat::Yaml, &body)?;
                identity::check_apply_kind(&config, |gvk| gvk.api_version() == VERSION && gvk.kind == KIND)?;
                config
            } else {
                decode::json(&body)?.0
            };
            patch::check_patch_shape(patch_type, &patch)?;
            write(call, &paths, Some(patch_type), &patch).await
        }
        _ => Err(error::no_such_verb()),
    }
}

/// Returns the `Scale` requested by an update or a patch, with its field managers.
fn requested_scale(
    call: &mut ApiCall<'_>,
    live: &Value,
    patch_type: Option<patch::PatchType>,
    body: &Value,
) -> Result<Value, ApiError> {
    let (name, schema) = (&call.info.name, builtin::schema(&Gvk::new(VERSION, KIND)));
    let writer = Writer {
        schema,
        manager: &call.field_manager(),
        api_version: VERSION,
        subresource: "scale",
        reset_fields: &FieldSet::default(),
        other_versions: &[],
        empty_object: &managers::zero_value(VERSION, KIND),
        now: call.server.env().now(),
    };
    let mut scale = match patch_type {
        None => body.clone(),
        Some(patch::PatchType::Apply) => apply_to_scale(call, live, body, &writer)?,
        Some(patch_type) => patch::patch_object(patch_type, schema, live, body)?,
    };
    if patch_type.is_some() && meta::api_version(&scale).is_empty() {
        return Err(identity::missing_name_error(name));
    }
    metadata::check_subresource_identity(call, &mut scale, VERSION, KIND)?;
    let unknown = schema.map(|schema| schema.prune(&mut scale)).unwrap_or_default();
    canonical::normalize(&mut scale)
        .map_err(|error| ApiError::bad_request(error.to_string()))
        .and_then(|()| call.report_field_problems(unknown_field_messages(unknown)))
        .map_err(|error| match patch_type {
            Some(patch_type) => patch::decode_error(patch_type, KIND, name, &error),
            None => error,
        })?;
    identity::check_name(meta::name(&scale), name)?;
    Ok(if patch_type == Some(patch::PatchType::Apply) {
        scale
    } else {
        managed::update(live, scale, &writer)
    })
}

/// Performs a server-side apply on a `Scale`. For a custom resource, Kubernetes 1.34 supports only one case: the apply
/// leaves `replicas` unchanged and shares its ownership with an existing manager. Any other apply is rejected.
fn apply_to_scale(
    call: &ApiCall<'_>,
    live: &Value,
    config: &Value,
    writer: &Writer<'_>,
) -> Result<Value, ApiError> {
    const MANAGERS: &str = "/metadata/managedFields";
    let applied = managed::apply(live, config, call.options.force, writer);
    let changes = applied
        .as_ref()
        .is_ok_and(|scale| !equal_except(live, scale, &[MANAGERS]));
    if call.served.custom.is_some() && (changes || live.pointer(MANAGERS).is_none()) {
        let why = "the scale of a custom resource cannot be set by server-side apply: use a merge patch";
        return Err(ApiError::new(Reason::Unknown, why));
    }
    Ok(applied?)
}

/// The path of the replicas field in a version. It is the same in all versions of a built-in resource.
fn replicas_path(served: &ServedResource, api_version: &str) -> Option<Vec<String>> {
    let version = match served.view() {
        Some(view) => view
            .versions()
            .iter()
            .find(|version| version.api_version == api_version)?,
        None => served,
    };
    Some(version.scale.as_ref()?.replicas.clone())
}

async fn write(
    call: &mut ApiCall<'_>,
    paths: &ScalePaths,
    patch_type: Option<patch::PatchType>,
    body: &Value,
) -> Result<Response<Body>, ApiError> {
    let served = call.served.clone();
    let outcome = update::update_object(
        call,
        Part::Main,
        true,
        FieldTracking::AlreadyTracked,
        |call, old| {
            let mut live = to_scale(paths, old);
            let path_in = |version: &str| replicas_path(&served, version);
            managed::scale::copy_to_scale(old, &path_in, &mut live);
            let scale = requested_scale(call, &live, patch_type, body)?;
            let replicas = scale["spec"]["replicas"].as_i64().unwrap_or(0);
            // A custom resource's own validation rejects negative replicas.
            if replicas < 0 && call.served.custom.is_none() {
                let mut problems = Problems::default();
                problems.invalid(
                    "spec.replicas",
                    &replicas.into(),
                    "must be greater than or equal to 0",
                );
                return Err(ApiError::invalid(
                    "autoscaling",
                    KIND,
                    &call.info.name,
                    problems.into_causes(),
                ));
            }
            let mut new = old.clone();
            set(&mut new, &paths.replicas, replicas.into());
            if call.served.custom.is_some() {
                kube_http::validation::prune_and_default(&call.served, &mut new)?;
            }
            managed::scale::copy_from_scale(&mut new, &path_in, &scale);
            for field in ["resourceVersion", "uid"] {
                if let Some(value) = scale["metadata"].get(field) {
                    new["metadata"][field] = value.clone();
                }
            }
            Ok(new)
        },
    )
    .await?;
    let object = match outcome {
        WriteOutcome::Stored(stored) => object::parse(&call.served, &stored.json)?,
        WriteOutcome::Unstored(value) => value,
    };
    let scale = to_scale(paths, &object);
    present::unstored_response(call, StatusCode::OK, scale)
}

/// An object's scale as clients see it.
pub(super) fn to_scale(paths: &ScalePaths, object: &Value) -> Value {
    let mut scale = scale_of(paths, object);
    canonical::normalize_stored(&mut scale);
    scale
}

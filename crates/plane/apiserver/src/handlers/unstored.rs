//! Create requests that store nothing: reviews and service account tokens.

use builtin_kinds::{Problems, Strategy};
use bytes::Bytes;
use http::{Response, StatusCode};
use kube_http::body::Body;
use kube_http::canonical;
use machinery::managed::{self, FieldSet, Writer};
use machinery::{ApiError, Cause, meta};
use serde_json::Value;
use storage_api::{Key, Resource};

use super::{ApiCall, Part, admit, managers, metadata, present, unknown_field_messages, update};
use crate::tokens::{self, BoundObject, ObjectRef};
use crate::{error, object, reviews};

const GROUP: &str = "authentication.k8s.io";
const API_VERSION: &str = "authentication.k8s.io/v1";
const KIND: &str = "TokenRequest";

pub(super) async fn review(call: &mut ApiCall<'_>, body: Bytes) -> Result<Response<Body>, ApiError> {
    let mut review = call.decode(&body)?;
    metadata::check_identity(&call.served, call.namespace(), &mut review, None)?;
    metadata::wipe_system_fields(&mut review);
    update::check_body(call, &mut review)?;
    if let Some(metadata) = review["metadata"].as_object_mut() {
        for field in [
            "uid",
            "creationTimestamp",
            "deletionTimestamp",
            "deletionGracePeriodSeconds",
        ] {
            metadata.remove(field);
        }
    }
    managers::track_fields(call, Part::Main, None, &mut review);
    admit::unstored_create(call, &mut review).await?;
    // Kubernetes omits the kind from a review's validation error.
    validate(call.served.strategy, &call.served.group, "", &review)?;
    let response = reviews::handle(&call.server.auth, call.server.env().now(), call.user, review).await?;
    present::unstored_response(call, StatusCode::CREATED, response)
}

fn validate(strategy: &Strategy, group: &str, kind: &str, object: &Value) -> Result<(), ApiError> {
    let mut problems = Problems::default();
    if let Some(rule) = strategy.validate {
        problems.check(object, None, rule);
    }
    let causes = problems.into_causes();
    if causes.is_empty() {
        return Ok(());
    }
    Err(ApiError::invalid(group, kind, "", causes))
}

/// Issues a service account's token.
pub(super) async fn issue_token(call: &mut ApiCall<'_>, body: Bytes) -> Result<Response<Body>, ApiError> {
    let strategy = builtin_kinds::for_resource(GROUP, "tokenrequests");
    let mut request = token_request(call, strategy, &body)?;
    admit::unstored_create(call, &mut request).await?;
    let name = call.info.name.as_str();
    if !["", name].contains(&meta::name(&request)) {
        let why = "must match the service account name if specified";
        let cause = Cause::invalid("metadata.name", &request["metadata"]["name"], why);
        return Err(ApiError::invalid(GROUP, KIND, name, vec![cause]));
    }
    let account = object::parse(&call.served, &call.read_existing().await?.json)?;
    let (requested, uid) = (meta::uid(&request), meta::uid(&account));
    if !["", uid].contains(&requested) {
        let why = format!(
            "the UID in the token request ({requested}) does not match the UID of the service account ({uid})"
        );
        return Err(ApiError::conflict(GROUP, KIND, name, &why));
    }
    validate(strategy, GROUP, KIND, &request)?;
    let bound = resolve_bound_object(call, &request["spec"]["boundObjectRef"]).await?;
    let authenticator = call.server.auth.authenticator().ok_or_else(error::no_such_path)?;
    let response = tokens::issue(
        authenticator.tokens(),
        call.server.env(),
        &account,
        request,
        bound,
    )?;
    present::unstored_response(call, StatusCode::CREATED, response)
}

/// Decodes a body as a TokenRequest, with its defaults and its manager.
fn token_request(call: &mut ApiCall<'_>, strategy: &Strategy, body: &Bytes) -> Result<Value, ApiError> {
    let mut request = call.decode(body)?;
    metadata::check_subresource_identity(call, &mut request, API_VERSION, KIND)?;
    let schema = machinery::builtin::schema(&meta::gvk(&request)).ok_or_else(error::no_such_path)?;
    call.report_field_problems(unknown_field_messages(schema.prune(&mut request)))?;
    canonical::normalize(&mut request).map_err(|error| {
        ApiError::bad_request(format!(
            "{KIND} in version \"v1\" cannot be handled as a {KIND}: {error}"
        ))
    })?;
    if let Some(default) = strategy.default {
        default(&mut request);
    }
    let empty = managers::zero_value(API_VERSION, KIND);
    let writer = Writer {
        schema: Some(schema),
        manager: &call.field_manager(),
        api_version: API_VERSION,
        subresource: &call.info.subresource,
        reset_fields: &FieldSet::default(),
        other_versions: &[],
        empty_object: &empty,
        now: call.server.env().now(),
    };
    Ok(managed::update(&empty, request, &writer))
}

/// Resolves a `BoundObjectReference`.
async fn resolve_bound_object(call: &ApiCall<'_>, reference: &Value) -> Result<BoundObject, ApiError> {
    if reference.is_null() {
        return Ok(BoundObject::Nothing);
    }
    let machinery::Gvk { group, version, kind } = meta::gvk(reference);
    let (plural, namespace) = match (group.as_str(), kind.as_str()) {
        ("", "Pod") => ("pods", call.namespace()),
        ("", "Secret") => ("secrets", call.namespace()),
        ("", "Node") => ("nodes", ""),
        _ => {
            return Err(ApiError::bad_request(format!(
                "cannot bind token to object of type {group}/{version}, Kind={kind}"
            )));
        }
    };
    let [name, uid] = ["name", "uid"].map(|field| reference[field].as_str().unwrap_or_default());
    if name.is_empty() {
        return Err(ApiError::bad_request("Name parameter required."));
    }
    let target = read(call, plural, namespace, name)
        .await?
        .ok_or_else(|| ApiError::not_found("", plural, name))?;
    let account = call.info.name.as_str();
    if plural == "pods" && target["spec"]["serviceAccountName"] != account {
        return Err(ApiError::bad_request(format!(
            "cannot bind token for serviceaccount {account:?} to pod running with different serviceaccount name."
        )));
    }
    if !["", meta::uid(&target)].contains(&uid) {
        let why = format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have \
             been deleted and then recreated"
        );
        return Err(ApiError::conflict("", &kind, name, &why));
    }
    let object = ObjectRef::from_object(&target);
    Ok(match (plural, target["spec"]["nodeName"].as_str()) {
        ("secrets", _) => BoundObject::Secret(object),
        ("nodes", _) => BoundObject::Node(object),
        (_, None) => BoundObject::Pod(object, None),
        (_, Some(name)) => {
            let node = read(call, "nodes", "", name).await?.unwrap_or_default();
            BoundObject::Pod(
                object,
                Some(ObjectRef {
                    name: name.to_owned(),
                    ..ObjectRef::from_object(&node)
                }),
            )
        }
    })
}

async fn read(
    call: &ApiCall<'_>,
    plural: &str,
    namespace: &str,
    name: &str,
) -> Result<Option<Value>, ApiError> {
    let key = Key::new(&Resource::new("", plural), namespace, name);
    let found = call.server.source().get(&key).await.map_err(error::from_source)?;
    Ok(found.and_then(|object| serde_json::from_slice(&object.json).ok()))
}

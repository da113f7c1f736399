//! Binds a pod to a node, through `pods/binding` or the older `bindings`.

use builtin_kinds::{Problems, pod_subresources};
use bytes::Bytes;
use http::{Response, StatusCode};
use kube_http::body::Body;
use kube_http::{canonical, respond};
use machinery::{ApiError, Gvk, Reason, builtin, meta};
use serde_json::{Value, json};
use storage_api::{Change, Error, Expect, Key, Object, Write};

use super::{ApiCall, admit, metadata, unknown_field_messages};
use crate::{error, object};

pub(super) async fn bind(call: &mut ApiCall<'_>, body: Bytes) -> Result<Response<Body>, ApiError> {
    let mut binding = call.decode(&body)?;
    metadata::check_subresource_identity(call, &mut binding, "v1", "Binding")?;
    let schema = builtin::schema(&Gvk::new("v1", "Binding"));
    call.report_field_problems(unknown_field_messages(
        schema
            .map(|schema| schema.prune(&mut binding))
            .unwrap_or_default(),
    ))?;
    canonical::normalize(&mut binding)
        .map_err(|error| ApiError::bad_request(format!("the body is not a Binding: {error}")))?;
    admit::unstored_create(call, &mut binding).await?;
    let name = meta::name(&binding);
    if !call.info.name.is_empty() && name != call.info.name {
        return Err(ApiError::bad_request(
            "name in URL does not match name in Binding object",
        ));
    }
    let mut problems = Problems::default();
    problems.check(&binding, None, pod_subresources::validate_binding);
    let causes = problems.into_causes();
    if !causes.is_empty() {
        // Kubernetes gives this error neither a reason nor causes.
        let invalid = ApiError::invalid("", "Binding", name, causes);
        return Err(ApiError::new(Reason::Unknown, invalid.message));
    }
    update_pod(call, name, |pod, _| {
        pod_subresources::bind(pod, &binding, &call.now())
    })
    .await?;
    Ok(respond::json(
        StatusCode::CREATED,
        &json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201}),
    ))
}

/// Updates a pod's spec and status in one internal write, without a field manager.
pub(super) async fn update_pod(
    call: &ApiCall<'_>,
    name: &str,
    change: impl Fn(&mut Value, &Object) -> Result<(), ApiError>,
) -> Result<(), ApiError> {
    let snapshot = call.server.registry.snapshot();
    let pods = snapshot.find("", "v1", "pods").ok_or_else(error::no_such_path)?;
    let key = Key::new(&pods.storage, call.namespace(), name);
    loop {
        let stored = call.server.source().get(&key).await.map_err(error::from_source)?;
        let stored = stored.ok_or_else(|| ApiError::not_found("", "pods", name))?;
        let mut pod = object::parse(pods, &stored.json)?;
        let old = pod.clone();
        change(&mut pod, &stored)?;
        if call.options.dry_run || pod == old {
            break;
        }
        let write = Write {
            key: key.clone(),
            expect: Expect::Revision(stored.revision),
            change: Change::Put(object::draft(pods, &pod)),
        };
        match call.write(write).await {
            Ok(_) => break,
            Err(Error::Conflict { .. }) => {}
            Err(error) => return Err(error::for_object(pods, name, error)),
        }
    }
    Ok(())
}

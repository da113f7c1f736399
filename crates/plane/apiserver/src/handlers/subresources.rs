//! Dispatches requests for subresources.

use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use kube_http::body::Body;
use kube_http::request_info::RequestInfo;
use kube_http::user::UserInfo;
use machinery::{ApiError, Reason};

use super::{ApiCall, Part, binding, eviction, patch, present, scale, unstored, update};
use crate::backend::ConnectTarget;
use crate::error;
use crate::object;
use crate::server::ApiServer;

/// Handles a request on a subresource.
pub(super) async fn handle(call: &mut ApiCall<'_>, body: Bytes) -> Result<Response<Body>, ApiError> {
    let name = call.info.subresource.clone();
    let verb = call.info.verb.clone();
    let part = match name.as_str() {
        "scale" => return scale::handle(call, body).await,
        "status" => Part::Status,
        "finalize" => Part::Finalize,
        "approval" => Part::Approval,
        "ephemeralcontainers" => Part::EphemeralContainers,
        "resize" => Part::Resize,
        "token" => return unstored::issue_token(call, body).await,
        "binding" => return binding::bind(call, body).await,
        "eviction" => return eviction::evict(call, body).await,
        _ => return Err(error::no_such_path()),
    };
    match verb.as_str() {
        "get" => {
            let object = call.read_existing().await?;
            present::stored_response(call, StatusCode::OK, &object)
        }
        "update" => update::replace(call, part, body).await,
        "patch" => patch::patch(call, part, body).await,
        _ => Err(error::no_such_verb()),
    }
}

/// Reads the target of a connect request. A proxy's name may include a scheme and a port.
pub(super) async fn connect_target(call: &ApiCall<'_>) -> Result<ConnectTarget, ApiError> {
    let name = call.info.name.as_str();
    let name = if call.info.subresource == "proxy" {
        bare_name(name)
    } else {
        name
    };
    let (source, key, served) = (
        call.server.source().clone(),
        call.key_of(name),
        call.served.clone(),
    );
    let found = source.get(&key).await.map_err(error::from_source)?;
    let stored = found.ok_or_else(|| call.not_found(name))?;
    let object = object::parse(&served, &stored.json)?;
    Ok(ConnectTarget::new(object, move || {
        let (source, key, served) = (source.clone(), key.clone(), served.clone());
        Box::pin(async move {
            let stored = source.get(&key).await.ok()??;
            object::parse(&served, &stored.json).ok()
        })
    }))
}

/// Extracts `name` from `name`, `name:port`, `scheme:name:port` and `scheme:name:`.
fn bare_name(text: &str) -> &str {
    let parts: Vec<&str> = text.split(':').collect();
    match parts[..] {
        [_, name, _] => name,
        [name, _] => name,
        _ => text,
    }
}

/// Passes a connect request to the pod backend.
pub(super) async fn connect(
    server: &Arc<ApiServer>,
    info: &RequestInfo,
    user: &UserInfo,
    target: ConnectTarget,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let Some(pods) = &server.config.pods else {
        let mut error = ApiError::new(
            Reason::Unknown,
            format!(
                "{} of {} is not served here: the server has no node backend",
                info.subresource, info.resource
            ),
        );
        error.code = 501;
        return Err(error);
    };
    Ok(pods.connect(info.clone(), user.clone(), target, request).await)
}

#[cfg(test)]
mod tests {
    use super::bare_name;

    #[test]
    fn finds_the_name_between_scheme_and_port() {
        for text in ["a", "a:80", "https:a:443", "https:a:"] {
            assert_eq!(bare_name(text), "a", "{text}");
        }
    }
}

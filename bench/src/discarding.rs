//! A member that keeps nothing of the applications, so that one process can simulate a fleet of any size.

use std::convert::Infallible;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use k8s_client::Client;
use kube_http::Body;
use machinery::meta;
use serde_json::{Value, json};
use tower::{Service, ServiceExt as _};

/// Returns a client of `server` that answers for the objects in the applications' namespaces itself: none exists, and each
/// write succeeds.
pub(crate) fn client<S>(server: S) -> Client
where
    S: Service<Request<Full<Bytes>>, Response = Response<Body>, Error = Infallible, Future: Send>
        + Clone
        + Send
        + Sync
        + 'static,
{
    Client::from_service(tower::service_fn(move |request: Request<Full<Bytes>>| {
        let server = server.clone();
        async move {
            if !request.uri().path().contains("/namespaces/app-") {
                return server.oneshot(request).await;
            }
            if request.method() != Method::PATCH {
                return Ok(kube_http::respond::json(
                    StatusCode::NOT_FOUND,
                    &json!({"kind": "Status", "code": 404, "reason": "NotFound"}),
                ));
            }
            let body = request.into_body().collect().await?.to_bytes();
            let mut object: Value = serde_json::from_slice(&body).unwrap_or_default();
            object["metadata"]["generation"] = json!(1);
            meta::ensure_annotations(&mut object).remove(fleet_api::annotations::LAST_APPLIED);
            if meta::kind(&object) == "Deployment" {
                object["status"] =
                    crate::pairs::deployment_status(&machinery::conditions::time(clock::Env::system().now()));
            }
            Ok(kube_http::respond::json(StatusCode::OK, &object))
        }
    }))
}

//! Answers in the form that a client wants them in.

use bytes::Bytes;
use http::header::ACCEPT;
use http::{HeaderMap, Response, StatusCode};
use machinery::ApiError;
use rest::Body;
use rest::kinds::Kind;
use rest::negotiate::{Accepted, Encoding, Offer, negotiate};
use rest::present::Presenter;
use rest::respond;
use rest::table::Subject;
use serde_json::{Value, json};

use super::Call;

/// The form that is asked for.
///
/// # Errors
/// 406 if it is none of those that there are.
pub(super) fn accepted(headers: &HeaderMap, kind: &Kind) -> Result<Accepted, ApiError> {
    let accept: Vec<&str> = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .collect();
    let offer = Offer {
        protobuf: kind.has_protobuf(),
        forms: true,
    };
    negotiate(&accept.join(","), offer)
}

impl Call<'_> {
    pub(super) fn presenter(&self) -> Result<Presenter, ApiError> {
        let resource = self.kind.descriptor().clone();
        Presenter::new(
            resource,
            Subject::Templates,
            self.accepted,
            &self.query,
            self.env.clone(),
        )
    }

    /// One object.
    pub(super) fn object(&self, status: StatusCode, object: Value) -> Result<Response<Body>, ApiError> {
        Ok(self.value(status, &self.presenter()?.object(object)))
    }

    /// A `Scale`.
    pub(super) fn scale(&self, scale: Value) -> Result<Response<Body>, ApiError> {
        Ok(self.value(StatusCode::OK, &self.presenter()?.scale(scale)))
    }

    /// A list, with the metadata of the list of their Manifests.
    pub(super) fn list(&self, items: Vec<Value>, metadata: &Value) -> Result<Response<Body>, ApiError> {
        let metadata = json!({
            "resourceVersion": metadata["resourceVersion"],
            "continue": metadata["continue"].as_str().unwrap_or_default(),
        });
        let list = self.presenter()?.list(items, metadata);
        let (content_type, body) = self.encoded(&list);
        Ok(respond::large_bytes(content_type, body, &self.headers))
    }

    /// Anything, as it is.
    pub(super) fn value(&self, status: StatusCode, value: &Value) -> Response<Body> {
        let (content_type, body) = self.encoded(value);
        respond::bytes(status, content_type, body)
    }

    /// A template that was never tried may hold what protobuf cannot say; clients that ask for that take JSON too.
    fn encoded(&self, value: &Value) -> (&'static str, Bytes) {
        let encoding = self.accepted.encoding;
        let value = &*self.accepted.in_version(value);
        match respond::encode(encoding, value) {
            Ok(body) => (encoding.content_type(), body),
            Err(_) => (Encoding::Json.content_type(), Bytes::from(value.to_string())),
        }
    }
}

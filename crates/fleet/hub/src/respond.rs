//! Answers that the hub makes itself.

use http::{Response, StatusCode};
use machinery::{ApiError, Reason};
use rest::Body;
use rest::negotiate::Encoding;

/// A failure as a `Status`.
pub(crate) fn error(error: &ApiError) -> Response<Body> {
    rest::respond::error(error, Encoding::Json)
}

/// 502: the other end does not answer as it should.
pub(crate) fn bad_gateway(message: String) -> ApiError {
    let mut error = ApiError::new(Reason::ServiceUnavailable, message);
    error.code = StatusCode::BAD_GATEWAY.as_u16();
    error
}

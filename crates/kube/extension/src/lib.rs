//! Support for aggregated API servers: delegated authentication and authorization ([`delegated`], [`ReviewClient`]), a
//! serving certificate, and the APIServices that trust it ([`ServingCertManager`]). It does not know which APIs are
//! served.

pub mod delegated;
mod reviews;
mod serving;

use machinery::{ApiError, Reason};

pub use delegated::fuzz;
pub use reviews::{ReviewClient, parse_user};
pub use serving::{Error, Registration, ServingCertManager};

/// Converts a failed kube-apiserver request into a response: that server's `Status`, or 503.
pub fn to_api_error(error: k8s_client::Error) -> ApiError {
    match error.api() {
        Some(error) => error.clone(),
        None => ApiError::new(
            Reason::ServiceUnavailable,
            format!(
                "the request to the parent cluster failed: {}",
                runtime::Chain(&error)
            ),
        ),
    }
}

//! Reads request bodies within kube-apiserver's limits.

use std::sync::LazyLock;

use bytes::Bytes;
use futures::future::BoxFuture;
use machinery::{ApiError, Reason};

use crate::body::{Body, ReadError};
use crate::bulk::FairBudget;

/// Receives the user name and the bytes of each body that is read.
pub type Observer = for<'a> fn(&'a str, &'a [u8]) -> BoxFuture<'a, ()>;

tokio::task_local! {
    /// The observer of the current request. An audit log sets it, to see what a group handler reads.
    pub static OBSERVER: Observer;
}

pub const BODY_LIMIT: usize = 3 * 1_024 * 1_024;

/// The process-wide memory budget for large bodies.
static BUDGET: LazyLock<FairBudget> = LazyLock::new(FairBudget::default);

const BODY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// Reads a complete body and charges its memory to `user`.
///
/// # Errors
/// 413 above 3 MiB, 504 after a minute, 400 if it is truncated.
pub async fn read_body(body: Body, user: &str) -> Result<Bytes, ApiError> {
    let read = tokio::time::timeout(BODY_TIMEOUT, body.read_within_budget(BODY_LIMIT, &BUDGET, user)).await;
    let read = read.map_err(|_| {
        ApiError::new(
            Reason::Timeout,
            format!(
                "Timeout: the body did not arrive within {} s",
                BODY_TIMEOUT.as_secs()
            ),
        )
    })?;
    let body = read.map_err(|error| match error {
        ReadError::TooLarge(limit) => ApiError::new(
            Reason::RequestEntityTooLarge,
            format!("Request entity too large: limit is {limit}"),
        ),
        ReadError::Transport(error) => ApiError::bad_request(format!("the body ended early: {error}")),
    })?;
    if let Ok(observer) = OBSERVER.try_with(|observer| *observer) {
        observer(user, &body).await;
    }
    Ok(body)
}

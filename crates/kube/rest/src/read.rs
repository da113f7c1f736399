//! Reading the body of a write within the limits that Kubernetes has.

use std::sync::LazyLock;

use bytes::Bytes;
use futures::future::BoxFuture;
use machinery::{ApiError, Reason};

use crate::body::{Body, ReadError};
use crate::bulk::Room;

/// Is shown each body that is read, with the name of its sender.
pub type Observer = for<'a> fn(&'a str, &'a [u8]) -> BoxFuture<'a, ()>;

tokio::task_local! {
    /// The observer of the current request. An audit log sets it, to see what a group handler reads.
    pub static OBSERVER: Observer;
}

/// Larger bodies are refused.
pub const BODY_LIMIT: usize = 3 * 1_024 * 1_024;

/// Room for large bodies. The memory is the process's, and so is this.
static ROOM: LazyLock<Room> = LazyLock::new(Room::default);

/// Slower bodies are refused.
const BODY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// Reads the whole body that a user (by name) sends, in a time in which any honest client sends one.
///
/// # Errors
/// 413 for one of more than 3 MiB, 504 for one that takes longer than a minute, 400 for one that breaks off.
pub async fn read_body(body: Body, user: &str) -> Result<Bytes, ApiError> {
    let read = tokio::time::timeout(BODY_TIMEOUT, body.read_within(BODY_LIMIT, &ROOM, user)).await;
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
        ReadError::Broken(error) => ApiError::bad_request(format!("the body ended early: {error}")),
    })?;
    if let Ok(observer) = OBSERVER.try_with(|observer| *observer) {
        observer(user, &body).await;
    }
    Ok(body)
}

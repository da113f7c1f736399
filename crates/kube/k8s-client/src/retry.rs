//! The client's automatic retries, and a polling loop for callers that wait for a server.

use std::io;
use std::time::Duration;

use clock::{Backoff, Env};
use http::{Method, Response, StatusCode, header};
use machinery::json::text;

use crate::https::NotSent;
use crate::{Body, BoxError, Client, Error};

/// The maximum number of retries per request, as in client-go.
const MAX_RETRIES: u32 = 10;
/// The maximum total retry delay per request, regardless of `Retry-After`.
const MAX_TOTAL_DELAY: Duration = Duration::from_secs(60);

/// The retries of one request so far.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    count: u32,
    total_delay: Duration,
}

impl Retries {
    /// Returns the delay before the next attempt, or `None` if this outcome is final.
    pub(crate) fn delay(
        &mut self,
        method: &Method,
        outcome: &Result<Response<Body>, BoxError>,
    ) -> Option<Duration> {
        let delay = match outcome {
            Ok(response) => retry_after(response)?,
            // A single GOAWAY is normal, so retry immediately. Repeated ones indicate an unhealthy server.
            Err(error) if was_not_processed(error) => INITIAL_DELAY * u32::from(self.count >= 2),
            Err(error) if method == Method::GET && is_connection_lost(error) => INITIAL_DELAY,
            Err(_) => return None,
        };
        self.count += 1;
        self.total_delay += delay;
        (self.count <= MAX_RETRIES && self.total_delay <= MAX_TOTAL_DELAY).then_some(delay)
    }
}

/// Whether a request can be sent again because the server has not acted on it.
pub(crate) fn was_not_processed(error: &BoxError) -> bool {
    causes(error).any(is_unprocessed)
}

/// Returns the `Retry-After` of a 429 or 5xx.
fn retry_after(response: &Response<Body>) -> Option<Duration> {
    let status = response.status();
    let seconds = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?;
    let seconds: u32 = seconds.parse().ok()?;
    (status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error())
        .then(|| Duration::from_secs(seconds.into()))
}

fn causes(error: &BoxError) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    let first: &(dyn std::error::Error + 'static) = &**error;
    std::iter::successors(Some(first), |error| error.source())
}

/// Returns whether the server is known not to have acted on the request (RFC 9113, section 8.7), so that a write is
/// safe to repeat. A GOAWAY error counts, because `h2` reports it only for streams that the server had not accepted.
fn is_unprocessed(error: &(dyn std::error::Error + 'static)) -> bool {
    let was_refused = |error: &h2::Error| {
        error.is_remote() && (error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM))
    };
    error.is::<NotSent>() || error.downcast_ref().is_some_and(was_refused)
}

/// Whether an established connection was reset or closed before the response came.
fn is_connection_lost(error: &BoxError) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    let is_disconnect =
        |error: &io::Error| matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof);
    causes(error)
        .skip_while(|cause| !cause.is::<hyper::Error>())
        .any(|cause| {
            cause
                .downcast_ref()
                .is_some_and(hyper::Error::is_incomplete_message)
                || cause.downcast_ref().is_some_and(is_disconnect)
        })
}

const INITIAL_DELAY: Duration = Duration::from_secs(1);

/// Polls until the result is `Some`, with delays that double from one second up to `max_delay`. Errors are logged at
/// debug level with `what`.
pub async fn poll_until_some<T, F>(
    what: &str,
    max_delay: Duration,
    env: &Env,
    mut poll: impl FnMut() -> F,
) -> T
where
    F: Future<Output = Result<Option<T>, Error>>,
{
    let mut backoff = Backoff::new(INITIAL_DELAY, max_delay);
    loop {
        match poll().await {
            Ok(Some(value)) => return value,
            Ok(None) => {}
            Err(error) => tracing::debug!(error = %runtime::Chain(&error), what, "polling failed, retrying"),
        }
        tokio::time::sleep(backoff.next_delay(env.random_u64())).await;
    }
}

impl Client {
    /// Polls until the server returns its `gitVersion`, which is empty if it has none.
    pub async fn await_version(&self, max_delay: Duration, env: &Env) -> String {
        poll_until_some("the server's version", max_delay, env, || async {
            let version = self.get_path("/version").await?;
            Ok(Some(text(&version["gitVersion"]).to_owned()))
        })
        .await
    }
}

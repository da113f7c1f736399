//! Asking again: when the client repeats a request by itself, and a loop for callers that wait for a server.

use std::io;
use std::time::Duration;

use clock::{Backoff, Env};
use http::{Method, Response, StatusCode, header};

use crate::https::NotSent;
use crate::{Body, BoxError, Client, Error};

/// How often one request is repeated, as in client-go.
const MAX_RETRIES: u32 = 10;
/// How long the pauses of one request may take together, whatever the server asks for.
const MAX_PAUSES: Duration = Duration::from_secs(60);

/// The retries of one request so far.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    count: u32,
    paused: Duration,
}

impl Retries {
    /// The pause before the request is sent again; `None` if this outcome is final.
    pub(crate) fn pause(
        &mut self,
        method: &Method,
        outcome: &Result<Response<Body>, BoxError>,
    ) -> Option<Duration> {
        let pause = match outcome {
            Ok(response) => retry_after(response)?,
            // One GOAWAY is routine; a series means that the server is in trouble.
            Err(error) if causes(error).any(is_unprocessed) => FIRST * u32::from(self.count >= 2),
            Err(error) if method == Method::GET && is_connection_lost(error) => FIRST,
            Err(_) => return None,
        };
        self.count += 1;
        self.paused += pause;
        (self.count <= MAX_RETRIES && self.paused <= MAX_PAUSES).then_some(pause)
    }
}

/// The `Retry-After` of a 429 or 5xx, in seconds.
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

/// Whether the server is known not to have acted on the request (RFC 9113, section 8.7), so that a write is safe to
/// repeat. `h2` reports a GOAWAY only to the streams after the last one that the server accepted.
fn is_unprocessed(error: &(dyn std::error::Error + 'static)) -> bool {
    let refused = |error: &h2::Error| {
        error.is_remote() && (error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM))
    };
    error.is::<NotSent>() || error.downcast_ref().is_some_and(refused)
}

/// Whether an established connection was reset or closed before the response came.
fn is_connection_lost(error: &BoxError) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    let lost = |error: &io::Error| matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof);
    causes(error)
        .skip_while(|cause| !cause.is::<hyper::Error>())
        .any(|cause| {
            cause
                .downcast_ref()
                .is_some_and(hyper::Error::is_incomplete_message)
                || cause.downcast_ref().is_some_and(lost)
        })
}

/// The first pause after a failure.
const FIRST: Duration = Duration::from_secs(1);

/// Asks until there is something, for ever, with pauses that double from a second up to `longest`. `None` is no answer
/// yet; a failure is told (at debug level) as what is asked for `what`.
pub async fn until_answered<T, F>(what: &str, longest: Duration, env: &Env, mut ask: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<Option<T>, Error>>,
{
    let mut backoff = Backoff::new(FIRST, longest);
    loop {
        match ask().await {
            Ok(Some(answer)) => return answer,
            Ok(None) => {}
            Err(error) => tracing::debug!(error = %runtime::Chain(&error), what, "no answer yet"),
        }
        tokio::time::sleep(backoff.next_delay(env.random_u64())).await;
    }
}

impl Client {
    /// The version of the server (`gitVersion`), asked until it answers; empty if it names none.
    pub async fn await_version(&self, longest: Duration, env: &Env) -> String {
        until_answered("the server's version", longest, env, || async {
            let version = self.get_path("/version").await?;
            Ok(Some(
                version["gitVersion"].as_str().unwrap_or_default().to_owned(),
            ))
        })
        .await
    }
}

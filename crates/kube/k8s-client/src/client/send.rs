//! Sends one request with timeouts and retries, and reads its response within the client's limits.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt, Full};
use machinery::ApiError;
use serde_json::Value;
use tokio::time::Instant;

use super::{Client, REQUEST_TIMEOUT};
use crate::error::Error;
use crate::retry::Retries;
use crate::transport::Body;

impl Client {
    /// Describes a request for errors: the method and the URL, without a user name or password.
    pub(super) fn describe_request(&self, method: &Method, path: &str) -> String {
        let Some((scheme, rest)) = self.server.split_once("://") else {
            return format!("{method} {}{path}", self.server);
        };
        let (authority, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let host = authority.rsplit('@').next().unwrap_or_default();
        format!("{method} {scheme}://{host}{prefix}{path}")
    }

    pub(super) async fn send_json(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, Error> {
        self.send_value(method, path, body, "application/json").await
    }

    pub(super) fn send_value<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        body: Option<&'a Value>,
        content_type: &'static str,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        Box::pin(async move {
            let request_label = self.describe_request(&method, path);
            let request = request(method, path, body, content_type)?;
            Ok(self.read_value(request_label, request).await?.0)
        })
    }

    /// Returns a successful response as JSON, with its size in bytes.
    pub(super) async fn read_value(
        &self,
        request_label: String,
        request: Request<Full<Bytes>>,
    ) -> Result<(Value, usize), Error> {
        let response = self.send_checked(&request_label, request).await?;
        let bytes = self
            .read_body(
                &request_label,
                response.into_body(),
                self.read_limits.response_bytes,
            )
            .await?;
        let value = crate::deep_nesting::parse_response(&bytes).map_err(|error| Error::InvalidResponse {
            request: request_label,
            problem: error.to_string(),
        })?;
        Ok((value, bytes.len()))
    }

    /// Sends a request and converts a failure status to an error. A successful body is left unread.
    pub(super) async fn send_checked(
        &self,
        request_label: &str,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Body>, Error> {
        let response = self.send(request_label, request).await?;
        if response.status().is_success() {
            return Ok(response);
        }
        let code = response.status().as_u16();
        let retry_after = response
            .headers()
            .get(header::RETRY_AFTER)
            .and_then(|value| value.to_str().ok())
            .and_then(|value| value.parse().ok());
        let bytes = self
            .read_body(
                request_label,
                response.into_body(),
                self.read_limits.response_bytes,
            )
            .await?;
        let mut error = ApiError::from_body(code, &bytes);
        if let (0, Some(seconds)) = (error.retry_after_seconds, retry_after) {
            error.retry_after_seconds = seconds;
        }
        Err(Error::Api(error))
    }

    pub(super) async fn send(
        &self,
        request_label: &str,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Body>, Error> {
        request
            .headers_mut()
            .entry(header::USER_AGENT)
            .or_insert_with(|| self.user_agent.clone());
        let mut retries = Retries::default();
        loop {
            let sending = self.transport.send(request.clone());
            let outcome = tokio::time::timeout(REQUEST_TIMEOUT, sending).await;
            let outcome = outcome.map_err(|_| timeout_error(request_label, REQUEST_TIMEOUT))?;
            let Some(pause) = retries.delay(request.method(), &outcome) else {
                return outcome.map_err(|source| Error::Transport {
                    request: request_label.to_owned(),
                    source,
                });
            };
            drop(outcome);
            tracing::debug!(request = request_label, ?pause, "retrying a request");
            tokio::time::sleep(pause).await;
        }
    }

    /// Reads a body of at most `limit` bytes. A slow link is tolerated as long as data keeps arriving.
    pub(super) async fn read_body(
        &self,
        request_label: &str,
        mut body: Body,
        limit: usize,
    ) -> Result<Bytes, Error> {
        let started = Instant::now();
        let mut buffer = BytesMut::new();
        while let Some(frame) = tokio::time::timeout(REQUEST_TIMEOUT, body.frame())
            .await
            .map_err(|_| timeout_error(request_label, REQUEST_TIMEOUT))?
        {
            if let Some(max_time) = self.body_timeout.filter(|max_time| started.elapsed() > *max_time) {
                return Err(timeout_error(request_label, max_time));
            }
            let frame = frame.map_err(|source| Error::Transport {
                request: request_label.to_owned(),
                source,
            })?;
            let Ok(data) = frame.into_data() else {
                continue;
            };
            if buffer.len() + data.len() > limit {
                return Err(Error::TooLarge {
                    request: request_label.to_owned(),
                    limit,
                });
            }
            buffer.extend_from_slice(&data);
        }
        Ok(buffer.freeze())
    }
}

pub(super) fn timeout_error(request_label: &str, limit: Duration) -> Error {
    Error::Timeout {
        request: request_label.to_owned(),
        limit,
    }
}

pub(super) fn request(
    method: Method,
    path: &str,
    body: Option<&Value>,
    content_type: &'static str,
) -> Result<Request<Full<Bytes>>, Error> {
    let mut builder = Request::builder()
        .method(method)
        .uri(path)
        .header(header::ACCEPT, "application/json");
    if body.is_some() {
        builder = builder.header(header::CONTENT_TYPE, content_type);
    }
    let bytes = Bytes::from(body.map(machinery::json::serialize).unwrap_or_default());
    builder
        .body(Full::new(bytes))
        .map_err(|error| Error::InvalidResponse {
            request: path.to_owned(),
            problem: error.to_string(),
        })
}

//! Posts one commit status, and interprets the host's response.

use std::time::Duration;

use distribution::mask::Redactor;
use fleet_api::sources::ReportProvider::{self, Gitea, Github, Gitlab, Webhook};
use fleet_api::sources::{CommitState, CommitStatus};
use http::{Request, Response};
use jiff::Timestamp;
use machinery::json::text;
use runtime::Chain;
use serde_json::Value;

use super::endpoint::Endpoint;
use crate::Backend;
use crate::fetch::credentials::Credentials;
use crate::fetch::oci;
use crate::plan::status::one_line;

pub(super) const TIMEOUT: Duration = Duration::from_secs(15);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Why the condition `Reported` is false. A variant's name is the condition's reason, and so part of the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    InvalidSpec,
    InvalidSecret,
    Unauthorized,
    Rejected,
    RateLimited,
    Unreachable,
}

#[derive(Debug, Clone)]
pub(super) struct Problem {
    pub(super) reason: Reason,
    pub(super) message: String,
    /// How long the host asks to wait.
    pub(super) retry_after: Duration,
}

impl Reason {
    pub(super) fn with(self, message: impl Into<String>) -> Problem {
        Problem {
            reason: self,
            message: message.into(),
            retry_after: Duration::ZERO,
        }
    }
}

/// The request that posts a commit status.
pub struct StatusRequest {
    pub http: Request<String>,
    credentials: Credentials,
}

impl StatusRequest {
    pub(crate) async fn send(self) -> Result<Response<Vec<u8>>, String> {
        let failed = |error: reqwest::Error| Chain(&error.without_url()).to_string();
        let builder = oci::http_builder(&self.credentials)?.redirect(reqwest::redirect::Policy::none());
        // Building reads the system's certificates.
        let client = crate::tool::blocking(move || builder.timeout(TIMEOUT).build().map_err(failed)).await?;
        let received = client
            .execute(self.http.try_into().map_err(failed)?)
            .await
            .map_err(failed)?;
        let mut response = Response::new(Vec::new());
        (*response.status_mut(), *response.headers_mut()) = (received.status(), received.headers().clone());
        // The status code decides, and the body only explains it.
        *response.body_mut() = helm::registry::body_within(received, MAX_RESPONSE_BYTES)
            .await
            .unwrap_or_default();
        Ok(response)
    }
}

/// Returns how long to wait, if the response is that of a rate limit. GitHub also uses 403, and asks for a minute by default.
fn rate_limit(response: &Response<Vec<u8>>, message: &str, now: Timestamp) -> Option<Duration> {
    let header = |name: &str| response.headers().get(name)?.to_str().ok();
    let number = |name: &str| header(name)?.parse::<i64>().ok();
    let reset = number("x-ratelimit-reset")
        .filter(|_| number("x-ratelimit-remaining") == Some(0))
        .or_else(|| {
            Some(
                jiff::fmt::rfc2822::parse(header("retry-after")?)
                    .ok()?
                    .timestamp()
                    .as_second(),
            )
        });
    let seconds = number("retry-after").or(reset.map(|it| it.saturating_sub(now.as_second())));
    let is_limited = response.status() == 429
        || matches!(response.status().as_u16(), 403 | 503)
            && (seconds.is_some() || message.contains("rate limit"));
    is_limited.then(|| Duration::from_secs(seconds.unwrap_or(60).clamp(1, 3_600).unsigned_abs()))
}

fn check(
    provider: ReportProvider,
    response: &Response<Vec<u8>>,
    token: &str,
    now: Timestamp,
) -> Result<(), Problem> {
    if response.status().is_success() {
        return Ok(());
    }
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let mut message = response.status().to_string();
    for detail in [&body["message"], &body["errors"][0]["message"], &body["error"]].map(text) {
        if provider != Webhook && !message.contains(detail) {
            message += &format!(": {}", one_line(&Redactor::new(&token.into()).apply(detail), 200));
        }
    }
    if let Some(retry_after) = rate_limit(response, &message, now) {
        return Err(Problem {
            retry_after,
            ..Reason::RateLimited.with(format!("{message}; it is retried when the limit ends"))
        });
    }
    let permission = match provider {
        Github => "needs write access to the repository's commit statuses",
        Gitlab => "needs the scope api, and a role that may merge into the branch",
        Gitea => "needs the scope write:repository",
        Webhook => "must be the receiver's key",
    };
    let hint = format!("the token of spec.report.secretRef {permission}");
    Err(match response.status().as_u16() {
        300..=399 => Reason::Rejected.with(format!(
            "{message}; redirects are not followed, so correct spec.url or spec.report.url"
        )),
        401 | 403 => Reason::Unauthorized.with(format!("{message}; {hint}")),
        404 => Reason::Rejected.with(format!("{message}; check spec.report.provider and url; {hint}")),
        502..=504 => Reason::Unreachable.with(message),
        _ => Reason::Rejected.with(message),
    })
}

pub(super) async fn post(
    backend: &dyn Backend,
    endpoint: &Endpoint<'_>,
    credentials: &Credentials,
    status: &CommitStatus,
    now: Timestamp,
) -> Result<(), Problem> {
    let token = credentials
        .get("bearerToken")
        .or(credentials.get("password"))
        .unwrap_or_default()
        .trim();
    let send = |status: CommitStatus| async move {
        let http = endpoint
            .request(&status, token)
            .map_err(|it| Reason::InvalidSpec.with(it.to_string()))?;
        let request = StatusRequest {
            http,
            credentials: credentials.clone(),
        };
        let response = backend
            .post_status(request)
            .await
            .map_err(|it| Reason::Unreachable.with(it))?;
        check(endpoint.provider, &response, token, now)
    };
    match send(status.clone()).await {
        // GitLab cannot edit a running status, and says so only in text. A new one replaces one that has ended.
        Err(problem)
            if endpoint.provider == Gitlab && problem.message.contains("Cannot transition status") =>
        {
            send(CommitStatus {
                state: CommitState::Canceled,
                ..status.clone()
            })
            .await?;
            send(status.clone()).await
        }
        result => result,
    }
}

//! Checks that a cluster is healthy, and decides when its resources are discovered again.
//!
//! A member behind a tunnel is rarely probed directly: its watches fail when the tunnel does, and its agent reports the
//! API server's health to the hub.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{HeaderValue, Request, StatusCode, header};
use k8s_client::Client;

use super::error_message;
use super::stream::fetch;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The type of connection to a cluster, which determines all periodic intervals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LinkType {
    /// Only requests and bookmarks show that the connection works.
    Unmonitored,
    /// A tunnel that detects connection loss even while idle.
    Monitored,
    /// A monitored tunnel on a metered network.
    Metered,
}

impl LinkType {
    /// Returns how much longer than usual the intervals of discoveries and retries are.
    pub(super) fn interval_multiplier(self) -> u32 {
        if self == Self::Metered { 12 } else { 1 }
    }

    /// Returns the shortest duration of a watch. The longest is twice that.
    pub(super) fn watch_timeout(self) -> Duration {
        match self {
            Self::Unmonitored => Duration::from_mins(15),
            Self::Monitored => Duration::from_hours(3),
            Self::Metered => Duration::from_hours(12),
        }
    }

    /// Returns the time after which everything is listed again.
    pub(super) fn relist_period(self) -> Duration {
        Duration::from_hours(if self == Self::Metered { 7 * 24 } else { 24 })
    }
}

/// The checks of one connection.
#[derive(Default)]
pub(super) struct HealthChecker {
    /// Set when a request has failed for a reason unrelated to its resource.
    pub(super) needs_health_check: Arc<AtomicBool>,
    /// The ETag of the last aggregated discovery document.
    etag: Option<HeaderValue>,
    has_no_etag: bool,
}

impl HealthChecker {
    /// Probes the cluster, unless its agent reports it as ready and no request has failed.
    pub(super) async fn check(&self, client: &Client, is_reported_ready: bool) -> Result<(), String> {
        if !self.needs_health_check.swap(false, Ordering::Relaxed) && is_reported_ready {
            return Ok(());
        }
        let checked = check(client).await;
        checked.inspect_err(|_| self.needs_health_check.store(true, Ordering::Relaxed))
    }

    /// Returns whether the cluster's API groups are known to be unchanged since the last call.
    pub(super) async fn is_discovery_unchanged(&mut self, client: &Client) -> bool {
        if self.has_no_etag {
            return false;
        }
        let mut request = Request::new(Vec::new());
        *request.uri_mut() = http::Uri::from_static("/apis");
        let headers = request.headers_mut();
        headers.insert(
            header::ACCEPT,
            HeaderValue::from_static(k8s_client::AGGREGATED_DISCOVERY),
        );
        headers.extend(self.etag.clone().map(|etag| (header::IF_NONE_MATCH, etag)));
        match client.request_at_most(request, super::stream::PAGE_BYTES).await {
            Ok(response) if response.status() == StatusCode::NOT_MODIFIED => return true,
            Ok(response) if response.status().is_success() => {
                self.etag = response.headers().get(header::ETAG).cloned();
                self.has_no_etag = self.etag.is_none();
            }
            Ok(_) | Err(_) => self.needs_health_check.store(true, Ordering::Relaxed),
        }
        false
    }

    /// Records that the discovery after [`HealthChecker::is_discovery_unchanged`] has failed.
    pub(super) fn clear_discovery_etag(&mut self) {
        self.etag = None;
        self.needs_health_check.store(true, Ordering::Relaxed);
    }
}

/// Probes `/readyz`, or `/healthz` on an older server.
pub(super) async fn check(client: &Client) -> Result<(), String> {
    let checked = tokio::time::timeout(TIMEOUT, async {
        match fetch(client, "/readyz").await {
            Err(error) if error.is_not_found() => fetch(client, "/healthz").await,
            result => result,
        }
    });
    let result = checked
        .await
        .map_err(|_| format!("no response to the health check within {TIMEOUT:?}"))?;
    result.map(drop).map_err(error_message)
}

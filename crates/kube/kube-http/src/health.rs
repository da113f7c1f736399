//! `/healthz`, `/livez` and `/readyz`, with `?verbose`, `?exclude=NAME` and a path for each check, as in
//! kube-apiserver. Components that replace a controller-runtime program use the simpler [`probe`].

use std::fmt;
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use clock::RwLockExt as _;
use futures::future::BoxFuture;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::body::Body;
use crate::query::Query;

/// The error says why the check failed.
pub type CheckResult = Result<(), String>;

type Check = Arc<dyn Fn() -> BoxFuture<'static, CheckResult> + Send + Sync>;

/// Selects the endpoints that run a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `/livez`, `/readyz` and `/healthz`.
    Live,
    /// `/readyz` only.
    Ready,
}

/// The health checks of a process. More can be added at run time.
#[derive(Clone)]
pub struct Health {
    checks: Arc<RwLock<Vec<(String, Kind, Check)>>>,
}

impl fmt::Debug for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Health").finish_non_exhaustive()
    }
}

impl Default for Health {
    /// Starts with the `ping` check, which always passes.
    fn default() -> Self {
        let health = Self {
            checks: Arc::default(),
        };
        health.add("ping", Kind::Live, || Box::pin(async { Ok(()) }));
        health
    }
}

impl Health {
    /// Adds a check, replacing any of the same name.
    pub fn add(
        &self,
        name: &str,
        kind: Kind,
        check: impl Fn() -> BoxFuture<'static, CheckResult> + Send + Sync + 'static,
    ) {
        let mut checks = self.checks.write_locked();
        checks.retain(|(other, ..)| other != name);
        checks.push((name.to_owned(), kind, Arc::new(check)));
    }

    /// Serves `/metrics/slis`: the current result of each check per endpoint (KEP-3466).
    pub async fn slis(&self) -> Response<Body> {
        let checks = self.checks.read_locked().clone();
        let results = Family::<[(&str, String); 2], Gauge>::default();
        for (name, kind, run) in checks {
            let passes = i64::from(run().await.is_ok());
            let endpoints: &[&str] = match kind {
                Kind::Live => &["healthz", "livez", "readyz"],
                Kind::Ready => &["readyz"],
            };
            for endpoint in endpoints {
                results
                    .get_or_create(&[("name", name.clone()), ("type", (*endpoint).to_owned())])
                    .set(passes);
            }
        }
        let mut registry = Registry::default();
        registry.register("kubernetes_healthcheck", "Whether a health check passes", results);
        text_response(StatusCode::OK, crate::metrics::to_text(&registry))
    }

    /// Returns `None` if the path is not a health endpoint.
    pub async fn handle(&self, path: &str, query: &Query) -> Option<Response<Body>> {
        let (endpoint, check) = split_path(path)?;
        let selected: Vec<(String, Check)> = {
            let checks = self.checks.read_locked();
            checks
                .iter()
                .filter(|(name, kind, _)| {
                    (endpoint == "readyz" || *kind == Kind::Live) && (check.is_empty() || name == check)
                })
                .map(|(name, _, check)| (name.clone(), check.clone()))
                .collect()
        };
        if selected.is_empty() {
            return Some(text_response(
                StatusCode::NOT_FOUND,
                "404 page not found\n".to_owned(),
            ));
        }
        let excluded: Vec<&str> = query.all("exclude").collect();
        let mut report = String::new();
        let mut healthy = true;
        for (name, run) in selected {
            if excluded.contains(&name.as_str()) {
                report.push_str(&format!("[+]{name} excluded: ok\n"));
                continue;
            }
            match run().await {
                Ok(()) => report.push_str(&format!("[+]{name} ok\n")),
                // The reason is only logged: the caller may not be entitled to see it.
                Err(error) => {
                    tracing::warn!(check = %name, %error, "a health check failed");
                    healthy = false;
                    report.push_str(&format!("[-]{name} failed: reason withheld\n"));
                }
            }
        }
        let title = if check.is_empty() { endpoint } else { check };
        Some(if !healthy {
            text_response(
                StatusCode::INTERNAL_SERVER_ERROR,
                format!("{report}{title} check failed\n"),
            )
        } else if query.get("verbose").is_some() {
            text_response(StatusCode::OK, format!("{report}{title} check passed\n"))
        } else {
            text_response(StatusCode::OK, "ok".to_owned())
        })
    }
}

/// Serves `/healthz`, `/readyz` (503 with the reason while `unready`), and 404 for any other path.
pub fn probe(path: &str, unready: Option<&str>) -> Response<Bytes> {
    let (status, text) = match (path, unready) {
        ("/readyz", Some(reason)) => (StatusCode::SERVICE_UNAVAILABLE, reason),
        ("/healthz" | "/readyz", _) => (StatusCode::OK, "ok"),
        _ => (StatusCode::NOT_FOUND, "not found"),
    };
    let mut response = crate::plain::respond(status, "text/plain; charset=utf-8", text.to_owned());
    response
        .headers_mut()
        .insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

/// Returns whether a path is a health endpoint.
pub fn is_probe(path: &str) -> bool {
    split_path(path).is_some()
}

/// Splits a path into the endpoint and the check's name.
fn split_path(path: &str) -> Option<(&str, &str)> {
    let path = path.strip_prefix('/')?;
    let (endpoint, check) = path.split_once('/').unwrap_or((path, ""));
    matches!(endpoint, "healthz" | "livez" | "readyz").then_some((endpoint, check))
}

fn text_response(status: StatusCode, text: String) -> Response<Body> {
    let mut response = Response::new(Body::from(text));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    headers.insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn check(health: &Health, uri: &str, expected: Option<(u16, &str)>) {
        let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
        let actual = match health.handle(path, &Query::parse(query)).await {
            None => None,
            Some(response) => {
                let code = response.status().as_u16();
                let body = response.into_body().read(10_000).await.unwrap();
                Some((code, String::from_utf8(body.to_vec()).unwrap()))
            }
        };
        assert_eq!(
            actual.as_ref().map(|(code, text)| (*code, text.as_str())),
            expected,
            "{uri}"
        );
    }

    #[tokio::test]
    async fn responds_like_kube_apiserver() {
        let health = Health::default();
        check(&health, "/healthz", Some((200, "ok"))).await;
        check(
            &health,
            "/readyz?verbose",
            Some((200, "[+]ping ok\nreadyz check passed\n")),
        )
        .await;
        check(
            &health,
            "/livez/ping?verbose",
            Some((200, "[+]ping ok\nping check passed\n")),
        )
        .await;
        check(&health, "/livez/nothing", Some((404, "404 page not found\n"))).await;
        check(&health, "/version", None).await;
        check(&health, "/healthzz", None).await;
        health.add("store", Kind::Ready, || {
            Box::pin(async { Err("full".to_owned()) })
        });
        check(&health, "/livez", Some((200, "ok"))).await;
        check(
            &health,
            "/readyz",
            Some((
                500,
                "[+]ping ok\n[-]store failed: reason withheld\nreadyz check failed\n",
            )),
        )
        .await;
        check(&health, "/readyz?exclude=store", Some((200, "ok"))).await;
    }
}

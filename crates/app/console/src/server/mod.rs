//! The HTTP server: the Host check, routes and security headers.

mod live;
mod login;
mod tls;

use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use clock::Env;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use kube_http::query::Query;
use kube_http::{Body, plain, respond};
use machinery::ApiError;
use tokio::net::TcpListener;

pub use self::login::request_login;
use crate::oidc::{Identity, Provider};
use crate::pages::Location;
use crate::sessions::{self, Sessions, digest};
use crate::source::{Source, Sources};
use crate::view::{Block, Document, Health, Main, Page, Section, link, to_html};
use crate::{HubAccess, OidcSettings, Origin, actions, pages};

const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];
const FILES: [(&str, &str, &str); 5] = [
    (
        "/static/console.css",
        "text/css; charset=utf-8",
        include_str!("../../static/console.css"),
    ),
    (
        "/static/console.js",
        "text/javascript; charset=utf-8",
        include_str!("../../static/console.js"),
    ),
    (
        "/static/icon.svg",
        "image/svg+xml",
        include_str!("../../static/icon.svg"),
    ),
    // The probes do not depend on the hub or the provider: a page explains their outage better than a missing pod.
    ("/livez", "text/plain", "ok"),
    ("/readyz", "text/plain", "ok"),
];
/// A form holds only its CSRF token.
const BODY_LIMIT: usize = 4_096;

#[derive(Debug)]
pub struct Config {
    pub hub: HubAccess,
    /// The scheduler's configuration, by which placements are explained.
    pub placement: placement::Config,
    /// Where browsers reach the console.
    pub url: Origin,
    /// Lets users sign in. The console then impersonates them.
    pub oidc: Option<OidcSettings>,
    /// Whether the Subscriptions and ManagedClusters stay cached while nobody visits.
    pub preloads: bool,
}

/// The console of one hub. Clones share everything.
#[derive(Clone)]
pub struct Console(Arc<State>);

struct State {
    url: Origin,
    env: Env,
    /// The bearer token that authorizes new one-time logins.
    key: String,
    provider: Option<Arc<Provider>>,
    sessions: Mutex<Sessions>,
    sources: Sources,
    open_pages: Arc<AtomicU32>,
}

/// The sender of a request that has a session.
struct Visitor {
    session: String,
    /// `None` after a one-time login.
    identity: Option<Identity>,
}

impl Console {
    /// Creates a console, without connecting to the hub.
    ///
    /// # Errors
    /// Fails if the OpenID Connect settings are unusable.
    pub fn new(config: Config, env: Env) -> Result<Self, ApiError> {
        let provider = config.oidc.map(|it| Provider::new(it, &config.url, env.clone()));
        Ok(Self(Arc::new(State {
            provider: provider.transpose()?,
            url: config.url,
            key: sessions::token(&env),
            sessions: Mutex::default(),
            open_pages: Arc::default(),
            sources: Sources::new(config.hub, config.placement, config.preloads, env.clone()),
            env,
        })))
    }

    /// Checks that the console's own identity can read the hub, and returns the hub's URL.
    ///
    /// # Errors
    /// Fails if the hub is unreachable or denies access.
    pub async fn check(&self) -> Result<String, fleet_client::Error> {
        let source = self.0.sources.get(None).await?;
        fleet_status::read_snapshot(&source.hub, &*source, None, self.0.env.now()).await?;
        Ok(source.hub.client.server().to_owned())
    }

    /// Returns the hub's URL, without a request.
    ///
    /// # Errors
    /// Fails if the kubeconfig is unusable.
    pub async fn server(&self) -> Result<String, fleet_client::Error> {
        Ok(self.0.sources.get(None).await?.hub.client.server().to_owned())
    }

    /// Never returns.
    pub fn serve(
        self,
        listener: TcpListener,
        tls: Option<kube_http::pki::TlsOptions>,
    ) -> BoxFuture<'static, ()> {
        let console = self.clone();
        let handler: plain::Handler = Arc::new(move |request| Box::pin(console.clone().handle(request)));
        Box::pin(async move {
            let serve = async {
                match tls {
                    Some(tls) => tls::serve(&tls, listener, handler).await,
                    None => plain::serve_async(listener, BODY_LIMIT, handler).await,
                }
            };
            tokio::join!(serve, self.0.sources.maintain());
        })
    }

    async fn handle(self, request: Request<Bytes>) -> Response<Body> {
        let file = FILES
            .iter()
            .find(|it| is_get(&request) && it.0 == request.uri().path());
        let mut response = match (file, Origin::of_request(&request, &self.0.url)) {
            (Some((_, kind, text)), _) => {
                respond::bytes(StatusCode::OK, kind, Bytes::from_static(text.as_bytes()))
            }
            (None, Some(origin)) => self.route(&request, &origin).await,
            (None, None) => forbidden("The Host header names neither the console's URL nor loopback."),
        };
        for (name, value) in HEADERS {
            response
                .headers_mut()
                .insert(name, HeaderValue::from_static(value));
        }
        response
    }

    async fn route(&self, request: &Request<Bytes>, origin: &Origin) -> Response<Body> {
        let (uri, headers) = (request.uri(), request.headers());
        let visitor = self.visitor(origin.cookie("", headers).unwrap_or_default()).await;
        if let Some(response) = self.log_in(request, origin, visitor.as_ref()).await {
            return response;
        }
        let Some(visitor) = visitor else {
            return self.unauthorized(request);
        };
        if is_get(request) {
            if headers
                .get(header::ACCEPT)
                .is_some_and(|it| it == "text/event-stream")
            {
                return self.clone().stream(uri.clone(), visitor.session);
            }
            let outcome = self.get(uri, &visitor).await;
            return outcome.unwrap_or_else(|error| failure(&error, uri, &visitor));
        }
        let form = Query::parse(&String::from_utf8_lossy(request.body()));
        let has_token =
            digest(form.get("csrf").unwrap_or_default()) == digest(&sessions::csrf_token(&visitor.session));
        if request.method() != Method::POST || !has_token || !origin.has_sent(headers) {
            return forbidden(
                "This request did not come from a current page of the console. Reload the page and try again.",
            );
        }
        if uri.path() == "/logout" {
            return self.log_out(&visitor, origin);
        }
        // In a task, so that a browser that leaves does not interrupt a write of several objects.
        let action = tokio::spawn(self.clone().perform(uri.clone(), visitor));
        action
            .await
            .expect("an action is not cancelled and does not panic")
    }

    async fn perform(self, uri: Uri, visitor: Visitor) -> Response<Body> {
        let outcome = async { actions::perform(&self.source(&visitor).await?, &uri).await }.await;
        let (user, error) = (
            visitor.identity.as_ref().map(|it| &it.name),
            outcome.as_ref().err(),
        );
        tracing::info!(user, action = %uri, error = error.map(|it| &it.message), "console action");
        match outcome {
            Ok(next) => redirect(&format!("{next}#actions"), []),
            Err(error) => failure(&error, &uri, &visitor),
        }
    }

    async fn source(&self, visitor: &Visitor) -> Result<Arc<Source>, ApiError> {
        let source = self.0.sources.get(visitor.identity.as_ref()).await;
        source.map_err(|error| crate::source::api_error(&error))
    }

    async fn get(&self, uri: &Uri, visitor: &Visitor) -> Result<Response<Body>, ApiError> {
        let source = self.source(visitor).await?;
        let server = source.hub.client.server();
        if uri.path() == "/search.csv" {
            let (csv, warnings) = pages::export(&source, &Location::from_uri(uri)).await?;
            let mut response = respond::bytes(StatusCode::OK, "text/csv; charset=utf-8", csv.into());
            // A CSV file has no place for the page's warnings, so its name points to them.
            let disposition = match warnings.is_empty() {
                true => "attachment; filename=search.csv",
                false => "attachment; filename=search-with-warnings.csv",
            };
            response
                .headers_mut()
                .insert(header::CONTENT_DISPOSITION, HeaderValue::from_static(disposition));
            return Ok(response);
        }
        if uri.path() == "/logs.txt" {
            let body = pages::download_logs(&source, &Location::from_uri(uri)).await?;
            let mut response = respond::bytes(StatusCode::OK, "text/plain; charset=utf-8", Bytes::new());
            response.headers_mut().insert(
                header::CONTENT_DISPOSITION,
                HeaderValue::from_static("attachment; filename=logs.txt"),
            );
            return Ok(response.map(|_| body));
        }
        // A preview does not update itself, so that what is confirmed is what was read.
        if actions::is_action(uri) {
            let page = actions::preview(&source, uri).await?;
            return Ok(html(StatusCode::OK, &page, "", server, Some(visitor)));
        }
        let (status, page) = page_or_failure(pages::load(&source, uri).await, visitor);
        let path = if Location::from_uri(uri).is_live() {
            uri.path()
        } else {
            ""
        };
        Ok(html(status, &page, path, server, Some(visitor)))
    }
}

fn is_get(request: &Request<Bytes>) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD)
}

fn page_or_failure(page: Result<Page, ApiError>, visitor: &Visitor) -> (StatusCode, Page) {
    let error = match page {
        Ok(page) => return (StatusCode::OK, page),
        Err(error) => error,
    };
    let (mut page, refused) = (
        Page::failure(&error),
        visitor.identity.as_ref().filter(|_| error.code == 403),
    );
    page.sections
        .push(Section::new("", refused.map(|it| Block::text(it.describe()))));
    (status_of(&error), page)
}

/// 401 is reserved for the console's own login.
fn status_of(error: &ApiError) -> StatusCode {
    let status = StatusCode::from_u16(error.code).ok();
    status
        .filter(|it| *it != StatusCode::UNAUTHORIZED)
        .unwrap_or(StatusCode::BAD_GATEWAY)
}

/// `path` is empty for a page that does not update itself.
fn html(
    status: StatusCode,
    page: &Page,
    path: &str,
    server: &str,
    visitor: Option<&Visitor>,
) -> Response<Body> {
    let csrf = visitor
        .map(|it| sessions::csrf_token(&it.session))
        .unwrap_or_default();
    let document = Document {
        main: Main { page, csrf: &csrf },
        path,
        server,
        user: visitor.and_then(|it| it.identity.as_ref()),
    };
    respond::bytes(status, "text/html; charset=utf-8", to_html(&document).into())
}

fn failure(error: &ApiError, uri: &Uri, visitor: &Visitor) -> Response<Body> {
    let mut page = Page::failure(error);
    page.context
        .push(link("Back", actions::page_of(uri).to_owned()).into());
    let is_page = !actions::is_action(uri) && !["/search.csv", "/logs.txt"].contains(&uri.path());
    html(
        status_of(error),
        &page,
        if is_page { uri.path() } else { "" },
        "",
        Some(visitor),
    )
}

fn forbidden(reason: &str) -> Response<Body> {
    let page = Page::message("Not allowed", [Block::Notice(Health::Error.status(reason))]);
    html(StatusCode::FORBIDDEN, &page, "", "", None)
}

fn redirect(url: &str, cookies: impl IntoIterator<Item = String>) -> Response<Body> {
    let mut response = respond::bytes(StatusCode::SEE_OTHER, "text/plain", Bytes::new());
    let cookies = cookies.into_iter().map(|it| (header::SET_COOKIE, it));
    for (name, value) in cookies.chain([(header::LOCATION, url.to_owned())]) {
        if let Ok(value) = HeaderValue::try_from(value.into_bytes()) {
            response.headers_mut().append(name, value);
        }
    }
    response
}

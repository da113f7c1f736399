//! The HTTP server: the Host check, logins, routes, security headers and live updates.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use clock::{Env, MutexExt as _};
use commands::{Hub, HubLocation, Namespaces};
use futures::future::BoxFuture;
use http::uri::Authority;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use kubeio::{Client, Connection, Trust};
use machinery::ApiError;
use rest::query::Query;
use rest::{Body, BoxError, plain, respond};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use crate::access::{self, SESSION_LIFETIME, Sessions};
use crate::source::{Source, api_error};
use crate::view::{Block, Document, Health, Main, Page, link};
use crate::{actions, pages};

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
const FILES: [(&str, &str, &str); 3] = [
    (
        "/static/console.css",
        "text/css; charset=utf-8",
        include_str!("../static/console.css"),
    ),
    (
        "/static/console.js",
        "text/javascript; charset=utf-8",
        include_str!("../static/console.js"),
    ),
    (
        "/static/icon.svg",
        "image/svg+xml",
        include_str!("../static/icon.svg"),
    ),
];
/// A form holds only its CSRF token.
const BODY_LIMIT: usize = 4_096;
/// The minimum pause between two renders of an open page. [`PAUSE_FACTOR`] can lengthen it.
const RENDER_INTERVAL: Duration = Duration::from_millis(300);
/// The pause as a multiple of the render time, so that an open page renders at most a quarter of the time.
const PAUSE_FACTOR: u32 = 3;
/// The caches are dropped when no page has been open for this long.
const IDLE_TIMEOUT: Duration = Duration::from_mins(3);
/// The kubeconfig is read again this often, because `up` renews its certificate.
const RECONNECT_INTERVAL: Duration = Duration::from_hours(6);

/// The console of one hub, for one kubeconfig. Clones share everything.
#[derive(Clone)]
pub struct Console(Arc<State>);

struct State {
    location: HubLocation,
    placement: placement::Config,
    address: SocketAddr,
    env: Env,
    /// The bearer token that authorizes new logins.
    key: String,
    sessions: Mutex<Sessions>,
    connected: tokio::sync::Mutex<Option<Connected>>,
}

struct Connected {
    source: Arc<Source>,
    since: Instant,
    last_used: Instant,
}

/// Asks the console that wrote a [key file](Console::key_file) for a login URL; `None` if it is not running.
pub async fn request_login(key_file: &str) -> Option<String> {
    let file: Value = serde_json::from_str(key_file).ok()?;
    let address: SocketAddr = file["address"].as_str()?.parse().ok()?;
    let connection = Connection {
        server: format!("http://{address}"),
        trust: Trust::System,
        token: file["key"].as_str()?.to_owned(),
    };
    let client = Client::from_token_at(&connection, address.ip()).ok()?;
    let request = client.request_at_most(Request::post("/login").body(Vec::new()).ok()?, BODY_LIMIT);
    let response = tokio::time::timeout(Duration::from_secs(10), request)
        .await
        .ok()?
        .ok()?;
    let token = str::from_utf8(response.body()).ok()?;
    let is_token =
        response.status() == StatusCode::CREATED && token.chars().all(|c| c.is_ascii_alphanumeric());
    is_token.then(|| login_url(address, token))
}

fn login_url(address: SocketAddr, token: &str) -> String {
    format!("http://{address}/login?token={token}")
}

impl Console {
    /// A console that is reached at `address`. It reads the kubeconfig of `location` when the first page is opened.
    pub fn new(location: HubLocation, placement: placement::Config, address: SocketAddr, env: Env) -> Self {
        Self(Arc::new(State {
            location,
            placement,
            address,
            key: access::token(&env),
            env,
            sessions: Mutex::default(),
            connected: tokio::sync::Mutex::default(),
        }))
    }

    /// A URL that logs one browser in.
    pub fn login_url(&self) -> String {
        login_url(self.0.address, &self.sessions().new_login(&self.0.env))
    }

    /// What [`request_login`] needs. It is as secret as the kubeconfig.
    pub fn key_file(&self) -> String {
        json!({"address": self.0.address.to_string(), "key": self.0.key}).to_string()
    }

    /// Checks that the kubeconfig can read the hub, and returns the hub's URL.
    ///
    /// # Errors
    /// Fails if the hub is unreachable or denies access.
    pub async fn check(&self) -> Result<String, commands::Error> {
        let source = self.source().await?;
        commands::read_snapshot(&source.hub, &*source, None, self.0.env.now()).await?;
        Ok(source.hub.client.server().to_owned())
    }

    /// Never returns.
    pub fn serve(self, listener: TcpListener) -> BoxFuture<'static, ()> {
        let console = self.clone();
        let handler: plain::Handler = Arc::new(move |request| Box::pin(console.clone().handle(request)));
        Box::pin(async move {
            let release = async {
                loop {
                    sleep(IDLE_TIMEOUT).await;
                    let mut connected = self.0.connected.lock().await;
                    connected.take_if(|it| {
                        it.last_used.elapsed() > IDLE_TIMEOUT || it.since.elapsed() > RECONNECT_INTERVAL
                    });
                }
            };
            tokio::select! {
                () = plain::serve_async(listener, BODY_LIMIT, handler) => {}
                () = release => {}
            }
        })
    }

    fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.0.sessions.locked()
    }

    fn is_valid(&self, session: &str) -> bool {
        self.sessions().is_valid(session, self.0.env.now())
    }

    async fn source(&self) -> Result<Arc<Source>, commands::Error> {
        let mut connected = self.0.connected.lock().await;
        if let Some(connected) = &mut *connected {
            connected.last_used = Instant::now();
            return Ok(connected.source.clone());
        }
        let hub = Hub::connect(&self.0.location, Namespaces::All).await?;
        let (source, now) = (
            Source::start(hub, self.0.placement.clone(), self.0.env.clone()),
            Instant::now(),
        );
        *connected = Some(Connected {
            source: source.clone(),
            since: now,
            last_used: now,
        });
        Ok(source)
    }

    async fn handle(self, request: Request<Bytes>) -> Response<Body> {
        let mut response = match access::loopback_host(request.headers()) {
            Some(host) => self.route(&request, &host).await,
            None => forbidden("The console answers only at localhost, 127.0.0.1 or [::1]."),
        };
        for (name, value) in HEADERS {
            response
                .headers_mut()
                .insert(name, HeaderValue::from_static(value));
        }
        response
    }

    async fn route(&self, request: &Request<Bytes>, host: &Authority) -> Response<Body> {
        let (uri, headers) = (request.uri(), request.headers());
        let is_get = matches!(*request.method(), Method::GET | Method::HEAD);
        if let Some((_, kind, text)) = FILES.iter().find(|file| is_get && file.0 == uri.path()) {
            return respond::bytes(StatusCode::OK, kind, Bytes::from_static(text.as_bytes()));
        }
        let session = access::cookie(headers, &access::cookie_name(host)).filter(|it| self.is_valid(it));
        if uri.path() == "/login"
            && let Some(response) = self.log_in(request, host, session.is_some())
        {
            return response;
        }
        let Some(session) = session else {
            return unauthorized(uri.path() == "/login");
        };
        if is_get
            && headers
                .get(header::ACCEPT)
                .is_some_and(|it| it == "text/event-stream")
        {
            return self.clone().stream(uri.clone(), session.to_owned());
        }
        let csrf = access::csrf_token(session);
        if is_get {
            let (status, page, server) = self.page(uri).await;
            return html(
                status,
                Document {
                    main: Main {
                        page: &page,
                        csrf: &csrf,
                    },
                    path: uri.path(),
                    server: &server,
                },
            );
        }
        let form = Query::parse(&String::from_utf8_lossy(request.body()));
        let has_token = access::digest(form.get("csrf").unwrap_or_default()) == access::digest(&csrf);
        if request.method() != Method::POST || !has_token || !access::is_same_origin(headers, host) {
            return forbidden(
                "This request did not come from a current page of the console. Reload the page and try again.",
            );
        }
        if uri.path() == "/logout" {
            self.sessions().log_out(session);
            return redirect(
                "/",
                Some(format!("{}=; Path=/; Max-Age=0", access::cookie_name(host))),
            );
        }
        self.perform_action(uri, &csrf).await
    }

    /// `GET` exchanges a login token for a session, and `POST` exchanges the key for a login token.
    fn log_in(
        &self,
        request: &Request<Bytes>,
        host: &Authority,
        has_session: bool,
    ) -> Option<Response<Body>> {
        if request.method() == Method::POST {
            let key = request
                .headers()
                .get(header::AUTHORIZATION)?
                .to_str()
                .ok()?
                .strip_prefix("Bearer ")?;
            let login = (access::digest(key) == access::digest(&self.0.key))
                .then(|| self.sessions().new_login(&self.0.env))?;
            return Some(respond::bytes(StatusCode::CREATED, "text/plain", login.into()));
        }
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let login = query.get("token").filter(|_| request.method() == Method::GET)?;
        let cookie = self.sessions().log_in(login, &self.0.env).map(|session| {
            let (name, seconds) = (access::cookie_name(host), SESSION_LIFETIME.as_secs());
            format!("{name}={session}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax")
        });
        (has_session || cookie.is_some()).then(|| redirect("/", cookie))
    }

    async fn page(&self, uri: &Uri) -> (StatusCode, Page, String) {
        let (page, server) = match self.source().await {
            Ok(source) => (
                pages::load(&source, uri).await,
                source.hub.client.server().to_owned(),
            ),
            Err(error) => (Err(api_error(&error)), String::new()),
        };
        match page {
            Ok(page) => (StatusCode::OK, page, server),
            Err(error) => (status_of(&error), Page::failure(&error), server),
        }
    }

    async fn perform_action(&self, uri: &Uri, csrf: &str) -> Response<Body> {
        let outcome = match self.source().await {
            Ok(source) => actions::perform(&source, uri).await,
            Err(error) => Err(api_error(&error)),
        };
        let back = actions::page_of(uri);
        let Err(error) = outcome else {
            return redirect(&format!("{back}#actions"), None);
        };
        let mut page = Page::failure(&error);
        page.context.push(link("Back", back.to_owned()).into());
        html(
            status_of(&error),
            Document {
                main: Main { page: &page, csrf },
                path: "",
                server: "",
            },
        )
    }

    /// Sends a page whenever it has changed, until the session ends.
    fn stream(self, uri: Uri, session: String) -> Response<Body> {
        let start = (self, uri, session, String::new(), [Duration::ZERO; 2]);
        let events = futures::stream::unfold(start, async |(console, uri, session, sent, durations)| {
            if !sent.is_empty() {
                // A single slow render, such as one that filled a cache, does not lengthen the pause.
                let render_time = durations[0].min(durations[1]);
                sleep((render_time * PAUSE_FACTOR).clamp(RENDER_INTERVAL, Duration::from_secs(5))).await;
            }
            console.is_valid(&session).then_some(())?;
            let started = Instant::now();
            let (status, page, _) = console.page(&uri).await;
            let html = Main {
                page: &page,
                csrf: &access::csrf_token(&session),
            }
            .to_string();
            // An SSE comment detects whether the browser is still connected.
            let event = if html == sent {
                ":\n\n".to_owned()
            } else {
                format!(
                    "data: {}\n\n",
                    json!({"title": page.tab(), "html": html, "failing": status.is_server_error()})
                )
            };
            Some((
                Ok::<_, BoxError>(Bytes::from(event)),
                (console, uri, session, html, [durations[1], started.elapsed()]),
            ))
        });
        respond::bytes(StatusCode::OK, "text/event-stream", Bytes::new()).map(|_| Body::from_stream(events))
    }
}

/// 401 is reserved for the console's own login.
fn status_of(error: &ApiError) -> StatusCode {
    let status = StatusCode::from_u16(error.code).ok();
    status
        .filter(|it| *it != StatusCode::UNAUTHORIZED)
        .unwrap_or(StatusCode::BAD_GATEWAY)
}

fn html(status: StatusCode, document: Document<'_>) -> Response<Body> {
    respond::bytes(status, "text/html; charset=utf-8", document.to_string().into())
}

fn message(status: StatusCode, page: &Page) -> Response<Body> {
    html(
        status,
        Document {
            main: Main { page, csrf: "" },
            path: "",
            server: "",
        },
    )
}

fn forbidden(reason: &str) -> Response<Body> {
    message(
        StatusCode::FORBIDDEN,
        &Page::message("Not allowed", [Block::Notice(Health::Error.status(reason))]),
    )
}

fn unauthorized(is_login_attempt: bool) -> Response<Body> {
    let used = is_login_attempt
        .then(|| Block::Notice(Health::Warning.status("This link has been used or has expired.")));
    let hint = Block::hint("Open the link that this command prints:", "tombolo console");
    message(
        StatusCode::UNAUTHORIZED,
        &Page::message("Log in", used.into_iter().chain([hint])),
    )
}

fn redirect(path: &str, cookie: Option<String>) -> Response<Body> {
    let mut response = respond::bytes(StatusCode::SEE_OTHER, "text/plain", Bytes::new());
    for (name, value) in [
        (header::LOCATION, Some(path)),
        (header::SET_COOKIE, cookie.as_deref()),
    ] {
        if let Some(Ok(value)) = value.map(HeaderValue::from_str) {
            response.headers_mut().insert(name, value);
        }
    }
    response
}

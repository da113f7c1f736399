//! The routes that start and end sessions: one-time logins, and the sign-in at an OpenID provider.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clock::MutexExt as _;
use http::{Method, Request, Response, StatusCode, header};
use k8s_client::{Client, Connection, Trust, query_string};
use kube_http::query::Query;
use kube_http::{Body, respond};
use machinery::ApiError;
use serde_json::{Value, json};

use super::{BODY_LIMIT, Console, Visitor, html, is_get, redirect, status_of};
use crate::Origin;
use crate::oidc::Provider;
use crate::sessions::{LOGIN_LIFETIME, Principal, SESSION_LIFETIME, digest};
use crate::view::{Action, Block, Health, Page};

/// The longest path to return to after a sign-in. Escaped, it must fit in a cookie.
const MAX_RETURN_PATH: usize = 1_000;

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
    let url = file["url"].as_str().unwrap_or(&connection.server);
    is_token.then(|| format!("{url}/login?token={token}"))
}

impl Console {
    /// A URL that logs one browser in, with the console's own permissions.
    pub fn login_url(&self) -> String {
        format!(
            "{}/login?token={}",
            self.0.url,
            self.0.sessions.locked().new_login(&self.0.env)
        )
    }

    /// What [`request_login`] needs, for a console that serves plain HTTP at a loopback address. It is as secret as the
    /// kubeconfig.
    pub fn key_file(&self, address: SocketAddr) -> String {
        json!({"address": address.to_string(), "url": self.0.url.to_string(), "key": self.0.key}).to_string()
    }

    pub(super) async fn visitor(&self, session: &str) -> Option<Visitor> {
        let principal = self.0.sessions.locked().get(session, self.0.env.now())?;
        let identity = match principal {
            Principal::Console => None,
            Principal::User(sign_in) => Some(sign_in.identity().await?),
        };
        Some(Visitor {
            session: session.to_owned(),
            identity,
        })
    }

    /// Responds to a valid request for `/login` or `/callback`.
    pub(super) async fn log_in(
        &self,
        request: &Request<Bytes>,
        origin: &Origin,
        visitor: Option<&Visitor>,
    ) -> Option<Response<Body>> {
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let outcome = match (
            request.method().as_str(),
            request.uri().path(),
            query.get("token"),
        ) {
            ("POST", "/login", _) => {
                let key = request
                    .headers()
                    .get(header::AUTHORIZATION)?
                    .to_str()
                    .ok()?
                    .strip_prefix("Bearer ")?;
                let login = (digest(key) == digest(&self.0.key))
                    .then(|| self.0.sessions.locked().new_login(&self.0.env))?;
                Ok(respond::bytes(StatusCode::CREATED, "text/plain", login.into()))
            }
            ("GET", "/login", Some(token)) => {
                let session = self.0.sessions.locked().log_in(token, &self.0.env);
                let cookie = session.map(|it| origin.set_cookie("", &it, SESSION_LIFETIME.as_secs()));
                Ok((visitor.is_some() || cookie.is_some()).then(|| redirect("/", cookie))?)
            }
            ("GET", "/login", None) => start_sign_in(self.0.provider.as_ref()?, &query, origin).await,
            ("GET", "/callback", _) => {
                self.finish_sign_in(self.0.provider.as_ref()?, request, &query, origin)
                    .await
            }
            _ => return None,
        };
        Some(outcome.unwrap_or_else(|error| {
            tracing::warn!(error = error.message, "a sign-in to the console failed");
            let notice = Block::Notice(Health::Error.status("The sign-in failed").note(&error.message));
            html(
                status_of(&error),
                &self.login_page(Some(notice), "/"),
                "",
                "",
                None,
            )
        }))
    }

    async fn finish_sign_in(
        &self,
        provider: &Arc<Provider>,
        request: &Request<Bytes>,
        query: &Query,
        origin: &Origin,
    ) -> Result<Response<Body>, ApiError> {
        let suffix = format!("-{}", query.get("state").unwrap_or_default());
        let pending = origin.cookie(&suffix, request.headers()).map(Query::parse);
        let pending = pending
            .ok_or_else(|| ApiError::bad_request("it has expired, or was started in another browser"))?;
        let Some(code) = query.get("code") else {
            let [error, description] =
                ["error", "error_description"].map(|it| query.get(it).unwrap_or_default());
            return Err(ApiError::bad_request(format!(
                "the provider answered {error}: {description}"
            )));
        };
        let sign_in = provider
            .exchange(code, pending.get("verifier").unwrap_or_default())
            .await?;
        let Some(sign_in) = sign_in else {
            return start_sign_in(provider, &pending, origin).await;
        };
        let session = self
            .0
            .sessions
            .locked()
            .start(Principal::User(sign_in), &self.0.env);
        let next = pending
            .get("next")
            .filter(|it| it.starts_with('/'))
            .unwrap_or("/");
        let cookies = [
            origin.set_cookie("", &session, SESSION_LIFETIME.as_secs()),
            origin.set_cookie(&suffix, "", 0),
        ];
        Ok(redirect(&format!("{origin}{next}"), cookies))
    }

    pub(super) fn log_out(&self, visitor: &Visitor, origin: &Origin) -> Response<Body> {
        self.0.sessions.locked().log_out(&visitor.session);
        redirect("/", [origin.set_cookie("", "", 0)])
    }

    pub(super) fn unauthorized(&self, request: &Request<Bytes>) -> Response<Body> {
        let is_login = request.uri().path() == "/login";
        let used = Block::Notice(Health::Warning.status("This link has been used or has expired."));
        let path = request
            .uri()
            .path_and_query()
            .filter(|_| is_get(request) && !is_login);
        let page = self.login_page(
            (is_login && request.method() == Method::GET).then_some(used),
            path.map_or("/", |it| it.as_str()),
        );
        html(StatusCode::UNAUTHORIZED, &page, "", "", None)
    }

    fn login_page(&self, notice: Option<Block>, next: &str) -> Page {
        // The provider returns to the public URL, so the sign-in must start there too.
        let url = format!("{}/login{}", self.0.url, query_string(&[("next", next)]));
        let how = match self.0.provider {
            Some(_) => Block::Actions(vec![Action::link(
                "Sign in with your organization's account",
                url,
            )]),
            None => Block::hint("Open the link that this command prints:", "tombolo console"),
        };
        Page::message("Log in", notice.into_iter().chain([how]))
    }
}

/// The pending sign-in is kept in a cookie, so that anonymous requests take no memory. Each tab has its own.
async fn start_sign_in(
    provider: &Provider,
    query: &Query,
    origin: &Origin,
) -> Result<Response<Body>, ApiError> {
    let authorization = provider.authorize().await?;
    let next = query
        .get("next")
        .filter(|it| it.len() <= MAX_RETURN_PATH)
        .unwrap_or("/");
    let pending = query_string(&[("verifier", &authorization.verifier), ("next", next)]);
    let cookie = origin.set_cookie(
        &format!("-{}", authorization.state),
        &pending[1..],
        LOGIN_LIFETIME.as_secs(),
    );
    Ok(redirect(&authorization.url, [cookie]))
}

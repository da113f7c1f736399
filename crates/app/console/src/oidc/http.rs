//! Requests to the OpenID provider. They follow no redirect, and leave the machine only over TLS.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use clock::MutexExt as _;
use futures::future::BoxFuture;
use http::{Request, Uri};
use k8s_client::{Client, Connection, Trust};
use machinery::{ApiError, Reason};
use oauth2::{AsyncHttpClient, HttpRequest, HttpResponse};
use runtime::Chain;
use serde_json::Value;

use crate::Origin;

const TIMEOUT: Duration = Duration::from_secs(8);
const RESPONSE_LIMIT: usize = 1 << 20;

pub(super) struct Http {
    trust: Trust,
    /// By origin, since a provider's endpoints may be on several hosts.
    clients: Mutex<BTreeMap<String, Client>>,
}

pub(super) fn unavailable(message: impl Into<String>) -> ApiError {
    ApiError::new(Reason::ServiceUnavailable, message.into())
}

impl Http {
    pub(super) fn new(ca_pem: Option<&str>) -> Self {
        Self {
            trust: ca_pem.map_or(Trust::System, |it| Trust::Ca(it.into())),
            clients: Mutex::default(),
        }
    }

    pub(super) fn client(&self, url: &Uri) -> Result<Client, ApiError> {
        let origin =
            Origin::of_secure_url(url).ok_or_else(|| unavailable(format!("{url} is not an https URL")))?;
        let (server, mut clients) = (origin.to_string(), self.clients.locked());
        if let Some(client) = clients.get(&server) {
            return Ok(client.clone());
        }
        let connection = Connection {
            server: server.clone(),
            trust: self.trust.clone(),
            token: String::new(),
        };
        let client =
            Client::from_token(&connection).map_err(|error| unavailable(Chain(&error).to_string()))?;
        Ok(clients.entry(server).or_insert(client).clone())
    }

    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, ApiError> {
        let url = request.uri().clone();
        *request.uri_mut() = url.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        let client = self.client(&url)?;
        match tokio::time::timeout(TIMEOUT, client.request_at_most(request, RESPONSE_LIMIT)).await {
            Ok(Ok(response)) => Ok(response.map(Vec::from)),
            Ok(Err(error)) => Err(unavailable(Chain(&error).to_string())),
            Err(_) => Err(unavailable(format!(
                "{url}: no response within {}s",
                TIMEOUT.as_secs()
            ))),
        }
    }

    pub(super) async fn json(&self, url: &str, bearer: Option<&str>) -> Result<Value, ApiError> {
        let request = bearer.iter().fold(Request::get(url), |request, it| {
            request.header("authorization", format!("Bearer {it}"))
        });
        let request = request.body(Vec::new());
        let request = request.map_err(|error| unavailable(format!("{url:?}: {error}")))?;
        let response = self.send(request).await?;
        let document = serde_json::from_slice(response.body()).ok();
        let document = document.filter(|_| response.status().is_success());
        document.ok_or_else(|| unavailable(format!("{url}: {}, and no JSON document", response.status())))
    }
}

impl<'c> AsyncHttpClient<'c> for Http {
    type Error = ApiError;
    type Future = BoxFuture<'c, Result<HttpResponse, ApiError>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async { token_response(self.send(request).await?) })
    }
}

/// A failing provider has not judged the token, whatever its body says. `expires_in` is dropped: it is about the access
/// token, and some providers send it as a string.
fn token_response(mut response: HttpResponse) -> Result<HttpResponse, ApiError> {
    if response.status().is_server_error() || response.status() == 429 {
        return Err(unavailable(format!(
            "the provider answered {}",
            response.status()
        )));
    }
    if let Ok(Value::Object(mut fields)) = serde_json::from_slice(response.body()) {
        fields.remove("expires_in");
        *response.body_mut() = Value::Object(fields).to_string().into();
    }
    Ok(response)
}

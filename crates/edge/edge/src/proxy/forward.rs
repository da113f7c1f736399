//! Sends a client's request to the cloud with the client's own credential: streamed unchanged, or buffered as JSON.

use std::time::Duration;

use bytes::Bytes;
use http::header::{
    ACCEPT, ACCEPT_ENCODING, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, IF_NONE_MATCH, USER_AGENT,
};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use kube_http::decode::{self, BodyFormat};
use kube_http::negotiate::Form;
use kube_http::{Body, relay};
use machinery::json::items;
use machinery::{ApiError, Reason, meta};
use mirror::{Object, StreamKey};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::identity::Credential;
use super::leases::LEASE_TIMEOUT;
use super::sync::LIST_LIMIT;
use super::wire::{self, UpstreamError};
use super::{ApiCall, Proxy, ProxyResult};
use crate::cloud::{DedicatedConnection, Identity};

/// A forwarded response is stored only up to this size, in bytes.
pub(super) const BUFFER_LIMIT: usize = 32 << 20;
/// The memory budget in bytes for all buffered responses that clients have not read yet.
pub(super) const BUFFER_BUDGET: usize = 64 << 20;
/// A cloud read times out this long before the client's deadline, leaving time to respond from the mirror.
const DEADLINE_MARGIN: Duration = Duration::from_secs(2);
/// How long the proxy's own small requests may take.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const JSON: &str = "application/json";

pub(super) fn percent_encode(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// The URL path of a collection in a namespace, or in all.
pub(super) fn collection_path(key: &StreamKey, namespace: &str) -> String {
    let root = match key.group.as_str() {
        "" => "/api".to_owned(),
        group => format!("/apis/{}", percent_encode(group)),
    };
    let (version, resource) = (percent_encode(&key.version), percent_encode(&key.resource));
    match namespace {
        "" => format!("{root}/{version}/{resource}"),
        namespace => format!(
            "{root}/{version}/namespaces/{}/{resource}",
            percent_encode(namespace)
        ),
    }
}

/// Builds a request that originates in the proxy. `target` is a percent-encoded path and query.
pub(super) fn json_request(method: Method, target: &str, body: Bytes) -> Request<Bytes> {
    let mut request = Request::new(body);
    *request.method_mut() = method;
    *request.uri_mut() = target.parse().unwrap_or_default();
    let headers = request.headers_mut();
    headers.insert(ACCEPT, HeaderValue::from_static(JSON));
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
    headers.insert(
        USER_AGENT,
        HeaderValue::from_static(concat!("tombolo-edge/", env!("CARGO_PKG_VERSION"))),
    );
    request
}

impl ApiCall {
    /// The request as it goes to the cloud, without credentials.
    pub(super) fn outgoing_request(&self, body: Bytes) -> Request<Bytes> {
        let mut request = Request::new(body);
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self
            .uri
            .path_and_query()
            .cloned()
            .map(Into::into)
            .unwrap_or_default();
        let headers = request.headers_mut();
        headers.clone_from(&self.headers);
        relay::filter_request(headers, &[]);
        headers.remove(CONTENT_LENGTH);
        // The cloud decides whether the caller may impersonate.
        for (name, value) in &self.headers {
            if name.as_str().starts_with("impersonate-") {
                headers.append(name, value.clone());
            }
        }
        request
    }

    /// Builds the outgoing request so that the response holds whole objects as JSON, whatever `form` the client wants.
    pub(super) fn outgoing_for_objects(&self, body: Bytes, form: Form) -> Request<Bytes> {
        let mut request = self.outgoing_request(body);
        if form == Form::Table {
            let query = self.uri.query().unwrap_or_default().split('&');
            let others: Vec<&str> = query.filter(|pair| !pair.starts_with("includeObject=")).collect();
            let target = format!("{}?includeObject=Object&{}", self.uri.path(), others.join("&"));
            *request.uri_mut() = target.parse().unwrap_or_default();
        } else {
            request
                .headers_mut()
                .insert(ACCEPT, HeaderValue::from_static(JSON));
        }
        request
    }

    /// How long a read may wait for the cloud.
    fn cloud_timeout(&self) -> Option<Duration> {
        let seconds = self
            .query
            .get("timeoutSeconds")
            .and_then(|text| text.parse().ok());
        let duration = || {
            self.query
                .get("timeout")?
                .parse::<jiff::SignedDuration>()
                .ok()?
                .try_into()
                .ok()
        };
        let timeout: Duration = seconds.map(Duration::from_secs).or_else(duration)?;
        timeout
            .checked_sub(DEADLINE_MARGIN)
            .filter(|remaining| !remaining.is_zero() && self.method == Method::GET)
    }
}

impl Proxy {
    /// Sends a request to the cloud with a credential. Any HTTP status is returned as `Ok`.
    pub(super) async fn send(
        &self,
        credential: &Credential,
        mut request: Request<Bytes>,
    ) -> Result<Response<Body>, UpstreamError> {
        let (identity, authorization) = match credential {
            Credential::Node => (Identity::Node, None),
            Credential::Anonymous => (Identity::Caller, None),
            Credential::Token { header, .. } => (Identity::Caller, Some(header.clone())),
            Credential::LocalToken(claims) => (
                Identity::Caller,
                Some(Box::pin(self.exchange_local_token(claims)).await?),
            ),
            Credential::Certificate(_) => return Err(UpstreamError::Status(super::pool::not_shared_error())),
        };
        request
            .headers_mut()
            .extend(authorization.map(|value| (AUTHORIZATION, value)));
        self.cloud
            .send(identity, request)
            .await
            .map_err(|error| UpstreamError::unreachable(runtime::Chain(&error)))
    }

    /// Creates an object, such as a review, and returns the cloud's response.
    pub(super) async fn post(
        &self,
        credential: &Credential,
        path: &str,
        object: &Value,
    ) -> Result<Value, UpstreamError> {
        let round_trip = async {
            let request = json_request(Method::POST, path, object.to_string().into());
            let response = wire::error_for_status(self.send(credential, request).await?).await?;
            serde_json::from_slice(wire::buffer(response, 1 << 20).await?.body())
                .map_err(UpstreamError::unreachable)
        };
        tokio::time::timeout(CALL_TIMEOUT, round_trip)
            .await
            .map_err(UpstreamError::unreachable)?
    }

    /// Forwards a request and streams the response back. An upgraded connection is relayed until either end closes it.
    pub(super) async fn forward_streaming(
        &self,
        call: &ApiCall,
        body: Body,
        upgrade: Option<OnUpgrade>,
    ) -> ProxyResult {
        if matches!(call.credential, Credential::Anonymous) && !self.cloud.is_online() {
            return Err(ApiError::new(Reason::Unauthorized, "Unauthorized"));
        }
        let body = kube_http::read_body(body, &call.collection.principal).await?;
        let mut request = call.outgoing_request(body);
        // Only single-object responses are known to be small.
        let is_one_object = matches!(
            call.info.verb.as_str(),
            "get" | "create" | "update" | "patch" | "delete"
        ) && matches!(call.info.subresource.as_str(), "" | "status")
            && !call.info.resource.is_empty();
        if !is_one_object || relay::requested_upgrade(request.headers()).is_some() {
            request.extensions_mut().insert(DedicatedConnection);
        }
        let mut response = self.send(&call.credential, request).await?;
        if let (StatusCode::SWITCHING_PROTOCOLS, Some(client)) = (response.status(), upgrade) {
            let splice_task = relay::splice(client, hyper::upgrade::on(&mut response));
            tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(splice_task));
        }
        relay::filter_response(&mut response);
        Ok(response)
    }

    /// Forwards a request and buffers the response, so that a broken connection yields an error rather than a truncated
    /// response. A gateway error is a failure too.
    pub(super) async fn forward_buffered(
        &self,
        call: &ApiCall,
        mut request: Request<Bytes>,
        limit: usize,
    ) -> Result<Response<Bytes>, UpstreamError> {
        let headers = request.headers_mut();
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        headers.remove(IF_NONE_MATCH);
        // Only an unfiltered `GET` counts against the buffer budget. If the budget runs out, such a request can be
        // sent again with a streamed response, and other requests cannot.
        let budget = (call.method == Method::GET && call.filters.is_empty()).then_some(&self.buffer_budget);
        let round_trip = async {
            wire::read_within_budget(self.send(&call.credential, request).await?, limit, budget).await
        };
        let is_lease = self.is_offline_lease(call, &call.info.name);
        let mut response = match is_lease.then_some(LEASE_TIMEOUT).or_else(|| call.cloud_timeout()) {
            Some(time_limit) => tokio::time::timeout(time_limit, round_trip)
                .await
                .map_err(UpstreamError::unreachable)??,
            None => round_trip.await?,
        };
        match response.status().as_u16() {
            code @ 502..=504 => {
                return Err(UpstreamError::Status(ApiError::from_body(code, response.body())));
            }
            401 => self.discard_credential(&call.collection.principal, &call.credential),
            _ => {}
        }
        relay::filter_response(&mut response);
        Ok(response)
    }

    pub(super) async fn delete(&self, call: &ApiCall, body: Body) -> ProxyResult {
        let info = &call.info;
        if !self.cloud.is_online() {
            let message = "edge proxy: nothing can be deleted while the API server is unreachable";
            return Err(ApiError::new(Reason::Forbidden, message).with_details(
                &info.group,
                &info.resource,
                &info.name,
            ));
        }
        let body = kube_http::read_body(body, &call.collection.principal).await?;
        let is_dry_run = call.query.get("dryRun").is_some()
            || call
                .decode(&body)
                .is_ok_and(|options| options["dryRun"][0].is_string());
        if is_dry_run || !info.subresource.is_empty() || !info.rest.is_empty() || info.resource == "events" {
            return self.forward_streaming(call, body.into(), None).await;
        }
        let response = self
            .forward_buffered(call, call.outgoing_request(body), LIST_LIMIT)
            .await?;
        if response.status().is_success() {
            self.store_deletion(call, &response);
        }
        Ok(response.map(Body::from))
    }

    /// Updates the mirror from the response to a delete or deletecollection.
    fn store_deletion(&self, call: &ApiCall, response: &Response<Bytes>) {
        let content_type = response
            .headers()
            .get(CONTENT_TYPE)
            .and_then(|value| value.to_str().ok());
        let format = BodyFormat::from_content_type(content_type.unwrap_or_default());
        let Ok((decoded, _)) = format.and_then(|format| decode::decode(format, response.body())) else {
            return;
        };
        let (key, namespace) = (&call.collection, call.namespace());
        // A deletecollection response lists the items as they were before the deletion.
        let single_object = (!call.info.name.is_empty()).then_some((call.info.name.as_str(), &decoded));
        for (name, object) in single_object
            .into_iter()
            .chain(items(&decoded["items"]).map(|item| (meta::name(item), item)))
        {
            let has_finalizers = [&object["metadata"], &object["spec"]]
                .iter()
                .any(|section| section["finalizers"][0].is_string());
            if !has_finalizers
                && object["metadata"]["deletionGracePeriodSeconds"]
                    .as_i64()
                    .unwrap_or(0)
                    == 0
            {
                self.store_not_found(key, namespace, name);
            } else if single_object.is_some()
                && object["kind"] != "PartialObjectMetadata"
                && let Ok(terminating) = Object::from_json(object.to_string().as_bytes())
            {
                self.store_object(key, &terminating);
            }
        }
    }

    /// Returns the error for a read that neither the cloud nor the mirror can serve. Never 404: the object may exist.
    pub(super) fn cache_miss_error(&self, call: &ApiCall, failure: Option<UpstreamError>) -> ApiError {
        let info = &call.info;
        match failure {
            Some(failure) if self.cloud.is_online() => failure.into(),
            None if self.cloud.is_online() => wire::unavailable("the API server has not responded yet"),
            Some(_) | None => wire::unavailable(&format!(
                "the API server is unreachable, and {} is not stored on this node",
                info.path
            )),
        }
    }
}

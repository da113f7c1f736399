//! Serves AdmissionReviews and ConversionReviews with `pools-plan`'s handlers, and performs their lookups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use http::{Method, Request, Response, StatusCode};
use k8s_client::{Client, ListOptions};
use kube_http::listen::Handle;
use kube_http::{Body, Peer, respond};
use machinery::{ApiError, Reason, names};
use pools_plan::admission::{self, FailurePolicy, Lookup, LookupBy, Lookups, Webhook};
use runtime::Chain;
use serde_json::{Value, json};

use crate::Config;

/// The maximum size in bytes of a ConversionReview, which holds a whole list.
const MAX_CONVERSION_BYTES: usize = 64 << 20;
/// The maximum size in bytes of an AdmissionReview: two objects of the largest size, plus the envelope.
const MAX_ADMISSION_BYTES: usize = 7 << 20;
/// The longest that an API server waits for a webhook.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of handler runs per request.
const MAX_HANDLER_RUNS: usize = 4;
/// The number of concurrent lookups per request.
const CONCURRENT_LOOKUPS: usize = 16;

pub(super) struct Webhooks {
    config: Arc<Config>,
    client: Client,
    by_path: BTreeMap<String, &'static Webhook>,
}

impl Handle for Webhooks {
    fn handle(self: Arc<Self>, request: Request<Body>, _: Peer) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let result = tokio::time::timeout(TIMEOUT, self.review(request)).await;
            match result.unwrap_or_else(|_| Err(ApiError::new(Reason::Timeout, "the review took too long"))) {
                Ok(review) => respond::json(StatusCode::OK, &review),
                Err(error) => {
                    let code = StatusCode::from_u16(error.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
                    respond::json(code, &error.to_value())
                }
            }
        })
    }
}

impl Webhooks {
    pub(super) fn new(config: Arc<Config>, client: Client) -> Self {
        let by_path = config
            .enabled_webhooks()
            .map(|webhook| (webhook.path(), webhook))
            .collect();
        Self {
            config,
            client,
            by_path,
        }
    }

    /// Handles an AdmissionReview or a ConversionReview. A rejected object yields `Ok` with a response that denies it.
    /// `Err` means that the call itself failed, and the API server then applies the webhook's failure policy.
    async fn review(&self, request: Request<Body>) -> Result<Value, ApiError> {
        let path = request.uri().path();
        let webhook = self.by_path.get(path).copied();
        if request.method() != Method::POST || (webhook.is_none() && path != edge_api::CONVERSION_PATH) {
            return Err(ApiError::new(
                Reason::NotFound,
                format!("no webhook is registered for {} {path:?}", request.method()),
            ));
        }
        let body = request
            .into_body()
            .read(webhook.map_or(MAX_CONVERSION_BYTES, |_| MAX_ADMISSION_BYTES))
            .await;
        let body =
            body.map_err(|error| ApiError::bad_request(format!("the review cannot be read: {error}")))?;
        let mut review: Value = serde_json::from_slice(&body)
            .map_err(|error| ApiError::bad_request(format!("the review is not JSON: {error}")))?;
        let request = review
            .get_mut("request")
            .filter(|request| request.is_object())
            .map(Value::take);
        let request = request.ok_or_else(|| ApiError::bad_request("request: Required value"))?;
        review["response"] = match webhook {
            Some(webhook) => self.admit(webhook, request).await?,
            None => pools_plan::conversion::respond(request),
        };
        Ok(
            json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": review["response"].take()}),
        )
    }

    async fn admit(&self, webhook: &Webhook, mut review: Value) -> Result<Value, ApiError> {
        let request = admission::Request::take_from_review(&mut review, &self.config.working_namespace)?;
        let mut lookups = Lookups::default();
        for _ in 0..MAX_HANDLER_RUNS {
            let outcome = webhook.admit(&request, &lookups);
            let warnings = outcome.is_ok().then(|| webhook.warnings(&request, &lookups));
            let misses = lookups.take_misses();
            if misses.is_empty() {
                let outcome = outcome.as_ref().map(|admitted| (&request.object, admitted));
                let mut response = admission::respond(&review["uid"], outcome);
                if let Some(warnings) = warnings.filter(|it| !it.is_empty()) {
                    response["warnings"] = warnings.into();
                }
                return Ok(response);
            }
            let reads = futures::stream::iter(misses).map(|lookup| self.execute_lookup(lookup));
            match reads
                .buffer_unordered(CONCURRENT_LOOKUPS)
                .try_collect::<Vec<_>>()
                .await
            {
                Ok(results) => results
                    .into_iter()
                    .for_each(|(lookup, objects)| lookups.insert(lookup, objects)),
                Err(error) => {
                    tracing::warn!(webhook = webhook.name, error = %Chain(&error), "a webhook cannot read the cluster");
                    let error = ApiError::internal(format!("cannot read the cluster: {}", Chain(&error)));
                    // With the policy `Fail`, respond with a rejection rather than an error. Only a rejection shows
                    // the client the reason. With `Ignore`, return an error, because the failure policy cannot
                    // override a rejection.
                    return match webhook.failure_policy {
                        FailurePolicy::Fail => Ok(admission::respond(&review["uid"], Err(&error))),
                        FailurePolicy::Ignore => Err(error),
                    };
                }
            }
        }
        Err(ApiError::internal(format!(
            "{} still needs objects after {MAX_HANDLER_RUNS} rounds",
            webhook.name
        )))
    }

    async fn execute_lookup(&self, lookup: Lookup) -> Result<(Lookup, Vec<Value>), k8s_client::Error> {
        let namespace = Some(lookup.namespace.as_str()).filter(|it| !it.is_empty());
        let objects = match &lookup.by {
            // Treat an invalid name as not found. Names can be invalid here, because a mutating webhook sees an object
            // before it is validated.
            LookupBy::Name(name) if name.is_empty() || names::is_path_segment_name(name).is_err() => {
                Vec::new()
            }
            LookupBy::Name(name) => {
                Vec::from_iter(self.client.get_opt(&lookup.resource, namespace, name).await?)
            }
            LookupBy::Labels(selector) => {
                self.client
                    .list_all(&lookup.resource, namespace, &ListOptions::labels(selector))
                    .await?
                    .items
            }
        };
        Ok((lookup, objects))
    }
}

//! Calls one admission webhook.

use std::sync::OnceLock;

use admission::{Diagnostics, Operation, Review, Verdict, Webhook};
use kube_http::decode;
use kube_http::read::BODY_LIMIT;
use machinery::ApiError;
use serde_json::Value;

use super::metrics::CallOutcome;
use crate::outbound::{self, HttpsClient};
use crate::server::ApiServer;

/// The response size limit. Many webhooks echo the request, including its old and new object, along with
/// their patch.
const RESPONSE_LIMIT: usize = 4 * BODY_LIMIT;

/// A webhook and its lazily created connection pool.
#[derive(Debug)]
pub(super) struct WebhookClient {
    pub(super) webhook: Webhook,
    client: OnceLock<Result<(HttpsClient, String), outbound::Error>>,
}

/// The result of a webhook call. The first element is the JSON patch (null if there is none) or the denial. The second
/// holds the webhook's warnings and audit annotations.
type CallResult = (Result<Value, ApiError>, Diagnostics);

impl WebhookClient {
    pub(super) fn new(webhook: Webhook) -> Self {
        Self {
            webhook,
            client: OnceLock::new(),
        }
    }

    /// Calls the webhook and applies its failure policy. `invocation` identifies this call in audit annotations.
    pub(super) async fn call(
        &self,
        server: &ApiServer,
        operation: Operation,
        review: &Review<'_>,
        invocation: &str,
    ) -> CallResult {
        let webhook = &self.webhook;
        let start = tokio::time::Instant::now();
        let (call_outcome, response) = match self.send_review(server, review).await {
            Ok(response @ (Ok(_), _)) => (CallOutcome::Allowed, response),
            Ok(response) => (CallOutcome::Denied, response),
            Err(why) => {
                let description = format!("{}: {why:.256}", webhook.name);
                server
                    .admission
                    .failure_log
                    .warn("an admission webhook failed", &description);
                let mut diagnostics = Diagnostics::default();
                match webhook.apply_failure_policy(&why) {
                    Ok(()) => {
                        let phase = if webhook.mutates { "mutation" } else { "validating" };
                        let key = format!("failed-open.{phase}.webhook.admission.k8s.io/{invocation}");
                        diagnostics.annotations.push((key, webhook.name.clone()));
                        (CallOutcome::FailedOpen, (Ok(Value::Null), diagnostics))
                    }
                    Err(error) => (CallOutcome::FailedClosed, (Err(error), diagnostics)),
                }
            }
        };
        super::metrics(server).record_call(webhook, operation, call_outcome, start.elapsed());
        response
    }

    async fn send_review(&self, server: &ApiServer, review: &Review<'_>) -> Result<CallResult, String> {
        let webhook = &self.webhook;
        let client = self
            .client
            .get_or_init(|| HttpsClient::for_webhook(server.source().clone(), &webhook.client_config));
        let (client, path) = client
            .as_ref()
            .map_err(|error| format!("could not get REST client: {}", error.with_causes()))?;
        let review_request = webhook.review_request(review, &server.env().uuid());
        let path = format!("{path}?timeout={}s", webhook.timeout.as_secs());
        let response = client
            .call_json(&path, Some(&review_request), webhook.timeout, RESPONSE_LIMIT)
            .await;
        let response =
            response.map_err(|error| format!("failed to call webhook: {}", error.with_causes()))?;
        let (verdict, diagnostics) = webhook
            .parse_response(&review_request, &response)
            .map_err(|why| format!("received invalid webhook response: {why}"))?;
        let outcome = match verdict {
            Verdict::Denied(error) => Err(*error),
            Verdict::Allowed(patch) if patch.is_empty() || !webhook.mutates => Ok(Value::Null),
            Verdict::Allowed(patch) => match decode::json(&patch) {
                Ok((patch @ (Value::Array(_) | Value::Null), _)) => Ok(patch),
                Ok(_) | Err(_) => return Err("received undecodable patch in webhook response".to_owned()),
            },
        };
        Ok((outcome, diagnostics))
    }
}

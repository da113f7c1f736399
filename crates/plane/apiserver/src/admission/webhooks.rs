//! Calling one webhook.

use std::sync::OnceLock;

use admission::{Operation, Remarks, Review, Verdict, Webhook};
use machinery::ApiError;
use rest::decode;
use rest::read::BODY_LIMIT;
use serde_json::Value;

use super::metrics::Ending;
use crate::outbound::{self, Remote};
use crate::server::ApiServer;

/// Many webhooks send the request back, with both of its objects, beside their patch.
const ANSWER_LIMIT: usize = 4 * BODY_LIMIT;

/// A webhook, with the connections to it once it was called.
#[derive(Debug)]
pub(super) struct Hook {
    pub(super) webhook: Webhook,
    remote: OnceLock<Result<(Remote, String), outbound::Error>>,
}

/// A JSON patch, null for none, or the refusal; and what was said besides.
type Answer = (Result<Value, ApiError>, Remarks);

impl Hook {
    pub(super) fn new(webhook: Webhook) -> Self {
        Self {
            webhook,
            remote: OnceLock::new(),
        }
    }

    /// Calls it, and applies its failure policy. `turn` is what audit annotations call this call.
    pub(super) async fn call(
        &self,
        server: &ApiServer,
        operation: Operation,
        review: &Review<'_>,
        turn: &str,
    ) -> Answer {
        let webhook = &self.webhook;
        let start = tokio::time::Instant::now();
        let (ending, answer) = match self.ask(server, review).await {
            Ok(answer @ (Ok(_), _)) => (Ending::Allowed, answer),
            Ok(answer) => (Ending::Denied, answer),
            Err(why) => {
                let about = format!("{}: {why:.256}", webhook.name);
                server
                    .admission
                    .failures
                    .warn("an admission webhook failed", &about);
                let mut remarks = Remarks::default();
                match webhook.failed(&why) {
                    Ok(()) => {
                        let phase = if webhook.mutates { "mutation" } else { "validating" };
                        let key = format!("failed-open.{phase}.webhook.admission.k8s.io/{turn}");
                        remarks.annotations.push((key, webhook.name.clone()));
                        (Ending::FailedOpen, (Ok(Value::Null), remarks))
                    }
                    Err(error) => (Ending::FailedClosed, (Err(error), remarks)),
                }
            }
        };
        super::counts(server).called(webhook, operation, ending, start.elapsed());
        answer
    }

    async fn ask(&self, server: &ApiServer, review: &Review<'_>) -> Result<Answer, String> {
        let webhook = &self.webhook;
        let remote = self
            .remote
            .get_or_init(|| Remote::of_webhook(server.source().clone(), &webhook.client_config));
        let (remote, path) = remote
            .as_ref()
            .map_err(|error| format!("could not get REST client: {}", error.told()))?;
        let question = webhook.question(review, &server.env().uuid());
        let path = format!("{path}?timeout={}s", webhook.timeout.as_secs());
        let answer = remote
            .json(&path, Some(&question), webhook.timeout, ANSWER_LIMIT)
            .await;
        let answer = answer.map_err(|error| format!("failed to call webhook: {}", error.told()))?;
        let (verdict, remarks) = webhook
            .verdict(&question, &answer)
            .map_err(|why| format!("received invalid webhook response: {why}"))?;
        let outcome = match verdict {
            Verdict::Denied(error) => Err(*error),
            Verdict::Allowed(patch) if patch.is_empty() || !webhook.mutates => Ok(Value::Null),
            Verdict::Allowed(patch) => match decode::json(&patch) {
                Ok((patch @ (Value::Array(_) | Value::Null), _)) => Ok(patch),
                Ok(_) | Err(_) => return Err("received undecodable patch in webhook response".to_owned()),
            },
        };
        Ok((outcome, remarks))
    }
}

//! Validates what the CRDs cannot: the patches and templates of Overrides, and the windows and checks of Rollouts.

use std::sync::Arc;
use std::time::Duration;

use distribution::overrides::scoped;
use distribution::rollout::checks::{self, QuerySyntax};
use extension::delegated::AggregatedServer;
use fleet_api::install::admission::WEBHOOK_PATH;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use kube_http::Body;
use kube_http::listen::Handle;
use kube_http::user::Peer;
use machinery::{ApiError, meta};
use serde_json::{Value, json};

/// A review holds the old and the new object, of at most 1.5 MiB each.
const MAX_REVIEW_BYTES: usize = 4 << 20;
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Validates a write of any kind. `old` is null for a create. An unchanged spec passes, so that metadata stays editable.
///
/// # Errors
/// A message that starts with the invalid field.
pub fn validate(old: &Value, new: &Value) -> Result<(), String> {
    validate_with(old, new, None)
}

/// Like [`validate`], and also checks the syntax of queries.
///
/// # Errors
/// A message that starts with the invalid field.
pub fn validate_with(old: &Value, new: &Value, syntax: Option<QuerySyntax>) -> Result<(), String> {
    let [before, rules] = [old, new].map(|it| meta::annotation(it, fleet_api::annotations::HEALTH_CHECKS));
    if let Some(rules) = rules.filter(|_| rules != before && meta::kind(new) == "Subscription") {
        return distribution::status::validate_health_checks(rules);
    }
    if !meta::api_version(new).starts_with(fleet_api::rollouts::GROUP) || old["spec"] == new["spec"] {
        return Ok(());
    }
    match meta::kind(new) {
        "Override" => scoped::validate(new),
        "Source" => fleet_api::sources::Spec::parse(new).and_then(|spec| {
            distribution::cluster_path::ClusterPath::parse(spec.path)
                .map_err(|problem| format!("spec.path: {problem}"))?;
            let rules = fleet_api::sources::Source::view(new).spec().health_check_exprs();
            distribution::status::validate_health_checks(&rules.json().to_string())
        }),
        "Rollout" => distribution::rollout::validate_windows(new)
            .and_then(|()| checks::validate(new, syntax.unwrap_or(|_| Ok(()))))
            .map_err(|error| error.to_string()),
        _ => Ok(()),
    }
}

/// Serves the webhook beside the aggregated API. kube-apiserver sends it no credential, and it reads no state.
pub(crate) struct WithWebhook(pub(crate) Arc<AggregatedServer>, pub(crate) Option<QuerySyntax>);

impl Handle for WithWebhook {
    fn handle(self: Arc<Self>, request: Request<Body>, peer: Peer) -> BoxFuture<'static, Response<Body>> {
        if request.uri().path() != WEBHOOK_PATH {
            return Arc::clone(&self.0).handle(request, peer);
        }
        Box::pin(async move {
            match review(request.into_body(), self.1).await {
                Some(review) => kube_http::respond::json(StatusCode::OK, &review),
                None => crate::respond::error(&ApiError::bad_request("expected an AdmissionReview")),
            }
        })
    }
}

async fn review(body: Body, syntax: Option<QuerySyntax>) -> Option<Value> {
    let body = tokio::time::timeout(READ_TIMEOUT, body.read(MAX_REVIEW_BYTES)).await;
    let review: Value = serde_json::from_slice(&body.ok()?.ok()?).ok()?;
    let request = review.get("request")?;
    let object = &request["object"];
    let status = validate_with(&request["oldObject"], object, syntax)
        .err()
        .map(|problem| {
            ApiError::bad_request(format!(
                "{} {:?}: {problem}",
                meta::kind(object),
                meta::name(object)
            ))
            .to_value()
        });
    let response = json!({"uid": request["uid"], "allowed": status.is_none(), "status": status});
    Some(json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response}))
}

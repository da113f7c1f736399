//! Builds webhook requests and interprets the responses, which are untrusted.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use machinery::cel::Environment;
use machinery::{ApiError, Cause, meta, names};
use serde_json::{Value, json};

use crate::expression::{Authorizer, Expression, all_conditions_match};
use crate::json::{items, text};
use crate::{Diagnostics, EarlyExit, LookupResults, Matcher, Request, Review};

/// The maximum number of warnings, and of audit annotations, kept from one response.
const MAX_DIAGNOSTICS: usize = 50;

#[derive(Debug)]
pub struct Webhook {
    pub name: String,
    /// The name of the webhook configuration that declares it.
    pub configuration: String,
    /// Selects the requests that the webhook applies to.
    pub matcher: Matcher,
    /// The `WebhookClientConfig`.
    pub client_config: Value,
    /// The timeout for the complete response.
    pub timeout: Duration,
    /// Whether this is a mutating webhook.
    pub mutates: bool,
    /// Whether the webhook is reinvoked if the object changes after its first call.
    pub is_reinvoked: bool,
    fails_open: bool,
    has_side_effects: bool,
    uses_v1beta1: bool,
    match_conditions: Vec<Expression>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Allowed, with a JSON patch that may be empty.
    Allowed(Vec<u8>),
    Denied(Box<ApiError>),
}

impl Webhook {
    /// Returns the webhooks of a MutatingWebhookConfiguration or a ValidatingWebhookConfiguration.
    pub fn from_configuration(configuration: &Value) -> impl Iterator<Item = Self> {
        items(&configuration["webhooks"]).map(|webhook| {
            let mut versions = items(&webhook["admissionReviewVersions"]).map(text);
            Self {
                name: text(&webhook["name"]).to_owned(),
                configuration: meta::name(configuration).to_owned(),
                matcher: Matcher::from_webhook(webhook),
                client_config: webhook["clientConfig"].clone(),
                timeout: Duration::from_secs(webhook["timeoutSeconds"].as_u64().unwrap_or(10)),
                mutates: meta::kind(configuration) == "MutatingWebhookConfiguration",
                is_reinvoked: webhook["reinvocationPolicy"] == "IfNeeded",
                fails_open: webhook["failurePolicy"] == "Ignore",
                has_side_effects: !matches!(text(&webhook["sideEffects"]), "None" | "NoneOnDryRun"),
                uses_v1beta1: versions.find(|version| matches!(*version, "v1" | "v1beta1"))
                    == Some("v1beta1"),
                match_conditions: Expression::match_conditions(webhook),
            }
        })
    }

    /// Whether to call the webhook for a request that its matcher matches.
    ///
    /// # Errors
    /// Exits early to look up authorization decisions. Denies the request if a condition cannot be evaluated, or if a
    /// dry run would have side effects.
    pub fn should_call(
        &self,
        request: &Request<'_>,
        review: &Review<'_>,
        lookups: &LookupResults,
    ) -> Result<bool, EarlyExit> {
        let authorizer = Authorizer::new(review, lookups);
        let values = authorizer.variables(review, &Value::Null, &Value::Null);
        let authorize = |check: &Value| authorizer.look_up(check);
        let matches = all_conditions_match(
            &self.match_conditions,
            &mut Environment::new(&values, &[], &authorize),
        );
        match authorizer.unless_lookup_needed(matches)? {
            Ok(true) if self.has_side_effects && review.request["dryRun"] == true => {
                let why = format!("admission webhook {:?} does not support dry run", self.name);
                Err(ApiError::bad_request(why).into())
            }
            Ok(matches) => Ok(matches),
            Err(_) if self.fails_open => Ok(false),
            Err(why) => Err(request.forbidden(&review.object, &why).into()),
        }
    }

    /// The `AdmissionReview` to send.
    pub fn review_request(&self, review: &Review<'_>, uid: &str) -> Value {
        let version = if self.uses_v1beta1 {
            "admission.k8s.io/v1beta1"
        } else {
            "admission.k8s.io/v1"
        };
        let mut review_request =
            json!({"apiVersion": version, "kind": "AdmissionReview", "request": review.request});
        review_request["request"]["uid"] = uid.into();
        review_request["request"]["object"] = Value::clone(&review.object);
        review_request["request"]["oldObject"] = Value::clone(&review.old);
        review_request
    }

    /// Parses the response to the `AdmissionReview` in `sent_review`.
    ///
    /// # Errors
    /// Why the response is invalid. This counts as a failed call.
    pub fn parse_response(
        &self,
        sent_review: &Value,
        received_review: &Value,
    ) -> Result<(Verdict, Diagnostics), String> {
        let response = &received_review["response"];
        if !response.is_object() {
            return Err("webhook response was absent".to_owned());
        }
        // `v1beta1` has looser requirements for responses.
        if !self.uses_v1beta1 {
            self.check_response(sent_review, received_review)?;
        }
        let verdict = match (&response["allowed"], &response["patch"]) {
            (Value::Bool(false) | Value::Null, _) => {
                Verdict::Denied(Box::new(self.denial_error(&response["status"])))
            }
            (Value::Bool(true), patch @ (Value::String(_) | Value::Null)) => Verdict::Allowed(
                // Some base64 encoders wrap lines, and Go's decoder ignores newlines.
                STANDARD
                    .decode(text(patch).replace(['\r', '\n'], ""))
                    .map_err(|_| "response.patch is not in base64")?,
            ),
            _ => return Err("response.allowed must be a boolean, and response.patch a string".to_owned()),
        };
        Ok((verdict, self.diagnostics(response)))
    }

    /// Applies the failure policy to a failed call.
    ///
    /// # Errors
    /// 500, unless its failure policy is `Ignore`.
    pub fn apply_failure_policy(&self, why: &str) -> Result<(), ApiError> {
        if self.fails_open {
            return Ok(());
        }
        Err(internal_error(format!(
            "failed calling webhook {:?}: {why:.1024}",
            self.name
        )))
    }

    /// An object with the webhook's patch applied; `None` if that changes nothing.
    ///
    /// # Errors
    /// 500 for a patch that cannot be applied, whatever the failure policy.
    pub fn apply_patch(&self, object: &Value, patch: &Value) -> Result<Option<Value>, ApiError> {
        let name = &self.name;
        if items(patch).len() == 0 {
            return Ok(None);
        }
        if object.is_null() {
            return Err(internal_error(format!(
                "admission webhook {name:?} attempted to modify the object, which is not supported for this operation"
            )));
        }
        let invalid = |why: &str| {
            internal_error(format!(
                "the patch of admission webhook {name:?} does not apply: {why:.1024}"
            ))
        };
        let patched =
            machinery::patch::json_patch(object, patch).map_err(|error| invalid(&error.to_string()))?;
        if meta::gvk(&patched) != meta::gvk(object) {
            return Err(invalid("it changes apiVersion or kind"));
        }
        Ok(Some(patched).filter(|patched| patched != object))
    }

    fn check_response(&self, sent_review: &Value, received_review: &Value) -> Result<(), String> {
        let response = &received_review["response"];
        let (expected, actual) = (text(&sent_review["request"]["uid"]), text(&response["uid"]));
        if expected != actual {
            return Err(format!("expected response.uid={expected:?}, got {actual:?}"));
        }
        let (expected, actual) = (meta::gvk(sent_review), meta::gvk(received_review));
        if expected != actual {
            return Err(format!("expected webhook response of {expected}, got {actual}"));
        }
        let problem = match (
            self.mutates,
            text(&response["patch"]),
            response["patchType"].as_str(),
        ) {
            (_, "", None) => return Ok(()),
            (false, "", _) => "validating webhook may not return response.patchType",
            (false, _, _) => "validating webhook may not return response.patch",
            (true, "", _) => "webhook returned response.patchType but not response.patch",
            (true, _, None) => "webhook returned response.patch but not response.patchType",
            (true, _, Some("JSONPatch")) => return Ok(()),
            (true, _, Some(other)) => return Err(format!("unsupported patch type {other:?}")),
        };
        Err(problem.to_owned())
    }

    /// Converts the webhook's `Status` to an error, forcing a failure code.
    fn denial_error(&self, status: &Value) -> ApiError {
        let denied = format!("admission webhook {:?} denied the request", self.name);
        let message = match (text(&status["message"]), text(&status["reason"])) {
            ("", "") => format!("{denied} without explanation"),
            ("", why) | (why, _) => format!("{denied}: {why}"),
        };
        let code = status["code"].as_u64().and_then(|code| u16::try_from(code).ok());
        let code = code.filter(|code| (400..600).contains(code)).unwrap_or(400);
        let status = json!({"kind": "Status", "message": message, "reason": status["reason"], "details": status["details"]});
        ApiError::from_body(code, status.to_string().as_bytes())
    }

    fn diagnostics(&self, response: &Value) -> Diagnostics {
        let warnings = items(&response["warnings"])
            .map(text)
            .filter(|warning| !warning.is_empty());
        let annotations = response["auditAnnotations"].as_object().into_iter().flatten();
        let annotations = annotations
            .take(MAX_DIAGNOSTICS)
            .map(|(key, value)| (format!("{}/{key}", self.name), format!("{:.10240}", text(value))))
            .filter(|(key, _)| names::is_qualified_name(key).is_ok());
        Diagnostics {
            warnings: warnings.take(MAX_DIAGNOSTICS).map(str::to_owned).collect(),
            annotations: annotations.collect(),
        }
    }
}

fn internal_error(why: String) -> ApiError {
    let mut error = ApiError::internal(format!("Internal error occurred: {why}"));
    error.causes.push(Cause {
        reason: String::new(),
        message: why,
        field: String::new(),
    });
    error
}

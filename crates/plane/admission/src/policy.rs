//! ValidatingAdmissionPolicies and their bindings. The entry point is [`Policy::evaluate`].

use std::collections::BTreeMap;

use machinery::cel::{Budget, CelError, Environment, Program};
use machinery::selector::LabelSelector;
use machinery::{ApiError, Cause, Reason, meta};
use serde_json::{Value, json};

use crate::expression::{Authorizer, Expression, all_conditions_match};
use crate::json::{items, text};
use crate::{
    Attributes, Diagnostics, EarlyExit, LookupResults, Matcher, ObjectFilter, Request, Review, matching,
};

/// The audit annotation of a binding with the action `Audit`.
const VALIDATION_FAILURE_ANNOTATION: &str = "validation.policy.admission.k8s.io/validation_failure";
/// Longer `messageExpression` results are ignored.
const MAX_MESSAGE_BYTES: usize = 5 * 1_024;
/// Longer audit annotation values are truncated.
const MAX_ANNOTATION_BYTES: usize = 10 * 1_024;

/// A ValidatingAdmissionPolicy, compiled.
#[derive(Debug)]
pub struct Policy {
    pub name: String,
    /// Selects the requests that the policy applies to.
    pub matcher: Matcher,
    /// Whether `failurePolicy` is `Ignore`.
    fails_open: bool,
    param_kind: Value,
    match_conditions: Vec<Expression>,
    variables: Vec<(String, Result<Program, CelError>)>,
    validations: Vec<Validation>,
    annotations: Vec<(String, Expression)>,
}

#[derive(Debug)]
struct Validation {
    expression: Expression,
    message_expression: Option<Expression>,
    message: String,
    reason: Reason,
}

/// A ValidatingAdmissionPolicyBinding.
#[derive(Debug)]
pub struct Binding {
    /// The name of the bound policy.
    pub policy: String,
    name: String,
    matcher: Matcher,
    param_ref: Value,
    actions: Value,
}

/// The result of evaluating a policy for a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Evaluation {
    /// The first denial.
    pub denial: Option<ApiError>,
    /// Warnings and audit annotations.
    pub diagnostics: Diagnostics,
    /// The actions taken on failed validations, as (binding name, action) pairs. The action is `deny`, `warn` or
    /// `audit`, and there is one pair for each action on each failure.
    pub enforced: Vec<(String, &'static str)>,
}

/// One result of running a policy with one parameter.
enum Finding<'a> {
    /// The validation at this index failed. The binding's actions determine the effect.
    Violation(usize, Reason, String),
    /// The validation at this index, or a match condition, could not be evaluated. This counts as a violation unless
    /// `failurePolicy` is `Ignore`.
    Error(usize, String),
    /// The policy or its binding is misconfigured. This denies the request unless `failurePolicy` is `Ignore`.
    Misconfigured(String),
    /// An audit annotation's key and value.
    Annotation(&'a str, String),
}

impl Policy {
    pub fn new(policy: &Value) -> Self {
        let spec = &policy["spec"];
        let variable = |variable: &Value| {
            (
                text(&variable["name"]).to_owned(),
                Program::parse(text(&variable["expression"])),
            )
        };
        let annotation = |annotation: &Value| {
            (
                text(&annotation["key"]).to_owned(),
                Expression::new(&annotation["valueExpression"]),
            )
        };
        Self {
            name: meta::name(policy).to_owned(),
            matcher: Matcher::from_match_resources(&spec["matchConstraints"]),
            fails_open: spec["failurePolicy"] == "Ignore",
            param_kind: spec["paramKind"].clone(),
            match_conditions: Expression::match_conditions(spec),
            variables: items(&spec["variables"]).map(variable).collect(),
            validations: items(&spec["validations"]).map(Validation::new).collect(),
            annotations: items(&spec["auditAnnotations"]).map(annotation).collect(),
        }
    }

    /// Returns whether a request is exempt from policies. The authentication and authorization API groups are exempt,
    /// so that a bad policy cannot block them.
    pub fn is_exempt(request: &Request<'_>) -> bool {
        matches!(request.group, "authentication.k8s.io" | "authorization.k8s.io")
    }

    /// Evaluates the policy for a matching request, once per binding.
    ///
    /// # Errors
    /// Exits early to look up the namespace, the parameters and authorization decisions.
    pub fn evaluate(
        &self,
        bindings: &[&Binding],
        attributes: &Attributes<'_>,
        review: &Review<'_>,
        lookups: &LookupResults,
    ) -> Result<Evaluation, EarlyExit> {
        let request = &attributes.request;
        let mut evaluation = Evaluation::default();
        if !self.param_kind.is_null() && lookups.resource(&self.param_kind)?.is_null() {
            let message = format!(
                "ValidatingAdmissionPolicy '{}' denied request: failed to configure policy: failed to find resource \
                 referenced by paramKind: '{}'",
                self.name,
                meta::gvk(&self.param_kind)
            );
            evaluation.denial =
                (!self.fails_open).then(|| denial_error(request, review, Reason::Invalid, message));
            return Ok(evaluation);
        }
        // Look up all parameters first. Otherwise each lookup would restart the evaluation and rerun the expressions.
        let mut matched_bindings = Vec::new();
        for &binding in bindings {
            if binding
                .matcher
                .matches(attributes, &review.object, lookups)?
                .is_some()
            {
                matched_bindings.push((binding, binding.params(&self.param_kind, request, lookups)?));
            }
        }
        let mut findings = Vec::new();
        for (binding, params) in matched_bindings {
            let params = params.unwrap_or_else(|why| {
                findings.push((
                    binding,
                    Finding::Misconfigured(format!("failed to configure binding: {why}")),
                ));
                &[]
            });
            for param in params {
                let param_findings = self.evaluate_with_param(
                    review,
                    param,
                    matching::request_namespace(request, lookups)?,
                    lookups,
                )?;
                findings.extend(param_findings.into_iter().map(|finding| (binding, finding)));
            }
        }
        Ok(self.enforce(findings, request, review))
    }

    fn evaluate_with_param(
        &self,
        review: &Review<'_>,
        param: &Value,
        namespace: &Value,
        lookups: &LookupResults,
    ) -> Result<Vec<Finding<'_>>, EarlyExit> {
        let authorizer = Authorizer::new(review, lookups);
        let values = authorizer.variables(review, param, namespace);
        let authorize = |check: &Value| authorizer.look_up(check);
        let environment = &mut Environment::new(&values, &self.variables, &authorize);
        match authorizer.unless_lookup_needed(all_conditions_match(&self.match_conditions, environment))? {
            Ok(true) => {}
            Ok(false) => return Ok(Vec::new()),
            Err(why) => return Ok(vec![Finding::Error(0, why)]),
        }
        let mut findings = Vec::new();
        let budget = &mut Budget::default();
        for (index, validation) in self.validations.iter().enumerate() {
            match authorizer.unless_lookup_needed(validation.expression.evaluate(environment, budget))? {
                Ok(Value::Bool(true)) => {}
                Ok(_) => findings.push(Finding::Violation(
                    index,
                    validation.reason,
                    validation.message(environment, budget),
                )),
                Err(why) => findings.push(Finding::Error(index, why)),
            }
        }
        let budget = &mut Budget::default();
        for (key, expression) in &self.annotations {
            match expression.evaluate(environment, budget) {
                Ok(Value::String(value)) if !value.trim().is_empty() => {
                    let value = value.trim();
                    let value = &value[..value.floor_char_boundary(MAX_ANNOTATION_BYTES)];
                    findings.push(Finding::Annotation(key, value.to_owned()));
                }
                Ok(Value::String(_) | Value::Null) => {}
                Ok(_) => {
                    let why = format!(
                        "valueExpression '{}' resulted in unsupported return type",
                        expression.text
                    );
                    findings.push(Finding::Misconfigured(why));
                }
                Err(why) => findings.push(Finding::Misconfigured(why)),
            }
        }
        authorizer.unless_lookup_needed(findings)
    }

    /// Applies the failure policy and the bindings' validation actions to the findings.
    fn enforce(
        &self,
        findings: Vec<(&Binding, Finding<'_>)>,
        request: &Request<'_>,
        review: &Review<'_>,
    ) -> Evaluation {
        let mut evaluation = Evaluation::default();
        let Evaluation {
            denial: first_denial,
            diagnostics,
            enforced,
        } = &mut evaluation;
        let mut annotation_values: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        let deny = json!(["Deny"]);
        for (binding, finding) in findings {
            let (actions, index, reason, message) = match finding {
                Finding::Annotation(key, value) => {
                    let distinct = annotation_values.entry(key).or_default();
                    if !distinct.contains(&value) {
                        distinct.push(value);
                    }
                    continue;
                }
                Finding::Error(..) | Finding::Misconfigured(_) if self.fails_open => continue,
                Finding::Violation(index, reason, message) => (&binding.actions, index, reason, message),
                Finding::Error(index, why) => (&binding.actions, index, Reason::Invalid, why),
                Finding::Misconfigured(why) => (&deny, 0, Reason::Invalid, why),
            };
            let policy_and_binding = format!(
                "ValidatingAdmissionPolicy '{}' with binding '{}'",
                self.name, binding.name
            );
            for action in items(actions).map(text) {
                let action_label = match action {
                    "Warn" => {
                        diagnostics
                            .warnings
                            .push(format!("Validation failed for {policy_and_binding}: {message}"));
                        "warn"
                    }
                    "Audit" => {
                        let failure = json!([{
                            "message": message, "policy": self.name, "binding": binding.name,
                            "expressionIndex": index, "validationActions": actions,
                        }]);
                        diagnostics
                            .annotations
                            .push((VALIDATION_FAILURE_ANNOTATION.to_owned(), failure.to_string()));
                        "audit"
                    }
                    _ => {
                        first_denial.get_or_insert_with(|| {
                            denial_error(
                                request,
                                review,
                                reason,
                                format!("{policy_and_binding} denied request: {message}"),
                            )
                        });
                        "deny"
                    }
                };
                enforced.push((binding.name.clone(), action_label));
            }
        }
        for (key, values) in annotation_values {
            diagnostics
                .annotations
                .push((format!("{}/{key}", self.name), values.join(", ")));
        }
        evaluation
    }
}

fn denial_error(request: &Request<'_>, review: &Review<'_>, reason: Reason, message: String) -> ApiError {
    let mut error = request.forbidden(&review.object, &message);
    (error.reason, error.code) = (reason, reason.code());
    error.causes.push(Cause {
        reason: String::new(),
        message,
        field: String::new(),
    });
    error
}

impl Validation {
    fn new(validation: &Value) -> Self {
        let mut reasons = [
            Reason::Unauthorized,
            Reason::Forbidden,
            Reason::RequestEntityTooLarge,
        ]
        .into_iter();
        Self {
            expression: Expression::new(&validation["expression"]),
            message_expression: validation.get("messageExpression").map(Expression::new),
            message: match text(&validation["message"]).trim() {
                "" => format!("failed expression: {}", text(&validation["expression"]).trim()),
                message => message.to_owned(),
            },
            reason: reasons
                .find(|reason| validation["reason"] == reason.as_str())
                .unwrap_or(Reason::Invalid),
        }
    }

    /// Returns the result of `messageExpression` if it is one short line, or else the static message.
    fn message<'a>(&'a self, environment: &mut Environment<'a>, budget: &mut Budget) -> String {
        let evaluated = self
            .message_expression
            .as_ref()
            .and_then(|expression| expression.evaluate(environment, budget).ok());
        let evaluated = evaluated.as_ref().map_or("", text).trim();
        let is_usable = (1..=MAX_MESSAGE_BYTES).contains(&evaluated.len()) && !evaluated.contains('\n');
        if is_usable { evaluated } else { &self.message }.to_owned()
    }
}

impl Binding {
    pub fn new(binding: &Value) -> Self {
        let spec = &binding["spec"];
        Self {
            policy: text(&spec["policyName"]).to_owned(),
            name: meta::name(binding).to_owned(),
            matcher: Matcher::from_match_resources(&spec["matchResources"]),
            param_ref: spec["paramRef"].clone(),
            actions: spec["validationActions"].clone(),
        }
    }

    /// Returns the parameters to evaluate the policy with, or the binding's configuration error.
    fn params<'a>(
        &self,
        kind: &Value,
        request: &Request<'_>,
        lookups: &'a LookupResults,
    ) -> Result<Result<&'a [Value], &'static str>, EarlyExit> {
        let reference = &self.param_ref;
        if kind.is_null() || reference.is_null() {
            return Ok(Ok(&[Value::Null]));
        }
        let is_namespaced = lookups.resource(kind)?["namespaced"] == true;
        let namespace = match (is_namespaced, text(&reference["namespace"]), request.namespace) {
            (true, "", "") => {
                return Ok(Err(
                    "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources",
                ));
            }
            (true, "", namespace) | (true, namespace, _) => namespace,
            (false, "", _) => "",
            (false, _, _) => {
                return Ok(Err(
                    "paramRef.namespace must not be provided for a cluster-scoped `paramKind`",
                ));
            }
        };
        let filter = match (
            reference["name"].as_str(),
            reference.get("selector").map(LabelSelector::from_value),
        ) {
            (Some(name), None) => ObjectFilter::Name(name.into()),
            (None, Some(Ok(selector))) => ObjectFilter::LabelSelector(selector.to_string()),
            _ => return Ok(Err("one of name or selector must be provided")),
        };
        let objects = lookups.objects((meta::api_version(kind), meta::kind(kind)), namespace, filter)?;
        if objects.is_empty() && reference["parameterNotFoundAction"] != "Allow" {
            return Ok(Err(
                "no params found for policy binding with `Deny` parameterNotFoundAction",
            ));
        }
        Ok(Ok(objects))
    }
}

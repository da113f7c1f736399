//! The CEL expressions of webhooks and policies, and their variables.

use std::cell::Cell;

use machinery::cel::{Budget, CelError, Environment, Program};
use serde_json::{Value, json};

use crate::json::{items, text};
use crate::{AccessCheck, EarlyExit, Lookup, LookupResults, Review};

/// A CEL expression. Compile errors are reported on evaluation.
#[derive(Debug)]
pub(crate) struct Expression {
    pub(crate) text: String,
    program: Result<Program, CelError>,
}

impl Expression {
    pub(crate) fn new(source: &Value) -> Self {
        Self {
            text: text(source).to_owned(),
            program: Program::parse(text(source)),
        }
    }

    /// The `matchConditions` of a webhook or a policy.
    pub(crate) fn match_conditions(owner: &Value) -> Vec<Self> {
        items(&owner["matchConditions"])
            .map(|condition| Self::new(&condition["expression"]))
            .collect()
    }

    /// Returns the expression's value, or an error message.
    pub(crate) fn evaluate<'a>(
        &'a self,
        environment: &mut Environment<'a>,
        budget: &mut Budget,
    ) -> Result<Value, String> {
        let program = self
            .program
            .as_ref()
            .map_err(|error| format!("compilation error: {error}"))?;
        environment.evaluate(program, budget).map_err(|error| {
            if error == CelError::OutOfBudget {
                error.to_string()
            } else {
                format!("expression '{}' resulted in error: {error}", self.text)
            }
        })
    }
}

/// Whether all conditions hold. A false condition takes precedence over evaluation errors.
pub(crate) fn all_conditions_match<'a>(
    conditions: &'a [Expression],
    environment: &mut Environment<'a>,
) -> Result<bool, String> {
    let mut budget = Budget::default();
    let mut failures = Vec::new();
    for condition in conditions {
        match condition.evaluate(environment, &mut budget) {
            Ok(Value::Bool(false)) => return Ok(false),
            Ok(_) => {}
            Err(failure) => failures.push(failure),
        }
    }
    failures.dedup();
    match failures.as_slice() {
        [] => Ok(true),
        [failure] => Err(failure.clone()),
        many => Err(format!("[{}]", many.join(", "))),
    }
}

/// The CEL `authorizer` variable. It answers authorization checks from the lookup results. If a check has not been
/// looked up yet, it records the first such check, so that the caller can look it up and evaluate again.
pub(crate) struct Authorizer<'a> {
    lookups: &'a LookupResults,
    value: Value,
    missing_lookup: Cell<Option<EarlyExit>>,
}

impl<'a> Authorizer<'a> {
    pub(crate) fn new(review: &Review<'_>, lookups: &'a LookupResults) -> Self {
        let (request, resource) = (&review.request, &review.request["requestResource"]);
        let value = json!({"requestResource": {
            "group": [resource["group"]], "resource": [resource["resource"]], "subresource": [request["subResource"]],
            "namespace": [request["namespace"]], "name": [request["name"]],
        }});
        Self {
            lookups,
            value,
            missing_lookup: Cell::new(None),
        }
    }

    /// Returns the CEL variables, including this authorizer.
    pub(crate) fn variables(
        &'a self,
        review: &'a Review<'_>,
        params: &'a Value,
        namespace: &'a Value,
    ) -> [(&'a str, &'a Value); 6] {
        [
            ("object", &review.object),
            ("oldObject", &review.old),
            ("request", &review.request),
            ("params", params),
            ("namespaceObject", namespace),
            ("authorizer", &self.value),
        ]
    }

    pub(crate) fn look_up(&self, check: &Value) -> Option<&'a Value> {
        // `check` maps each method of the CEL call chain to its arguments.
        let argument = |call: &str| text(&check[call][0]);
        let account = check.get("serviceAccount");
        let access = AccessCheck {
            service_account: account.map(|account| (text(&account[0]).into(), text(&account[1]).into())),
            verb: argument("check").into(),
            path: argument("path").into(),
            group: argument("group").into(),
            resource: match argument("subresource") {
                "" => argument("resource").into(),
                subresource => format!("{}/{subresource}", argument("resource")).into(),
            },
            namespace: argument("namespace").into(),
            name: argument("name").into(),
        };
        let decision = self.lookups.get(Lookup::AccessCheck(Box::new(access)));
        decision
            .map_err(|exit| self.missing_lookup.set(self.missing_lookup.take().or(Some(exit))))
            .ok()
    }

    /// Returns `outcome`, unless evaluation needed an authorization decision that must be looked up first.
    pub(crate) fn unless_lookup_needed<T>(&self, outcome: T) -> Result<T, EarlyExit> {
        self.missing_lookup.take().map_or(Ok(outcome), Err)
    }
}

//! The CEL expressions of webhooks and policies, and their variables.

use std::cell::Cell;

use machinery::cel::{Budget, CelError, Environment, Program};
use serde_json::{Value, json};

use crate::json::{items, text};
use crate::{AccessCheck, Facts, Lookup, Review, Stop};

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
    pub(crate) fn conditions(owner: &Value) -> Vec<Self> {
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
        [one] => Err(one.clone()),
        many => Err(format!("[{}]", many.join(", "))),
    }
}

/// The CEL `authorizer` variable. It reads decisions from the facts, and records the first one that is missing.
pub(crate) struct Authorizer<'a> {
    facts: &'a Facts,
    value: Value,
    pending: Cell<Option<Stop>>,
}

impl<'a> Authorizer<'a> {
    pub(crate) fn new(review: &Review<'_>, facts: &'a Facts) -> Self {
        let (request, resource) = (&review.request, &review.request["requestResource"]);
        let value = json!({"requestResource": {
            "group": [resource["group"]], "resource": [resource["resource"]], "subresource": [request["subResource"]],
            "namespace": [request["namespace"]], "name": [request["name"]],
        }});
        Self {
            facts,
            value,
            pending: Cell::new(None),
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
        let part = |call: &str| text(&check[call][0]);
        let account = check.get("serviceAccount");
        let access = AccessCheck {
            service_account: account.map(|account| (text(&account[0]).into(), text(&account[1]).into())),
            verb: part("check").into(),
            path: part("path").into(),
            group: part("group").into(),
            resource: match part("subresource") {
                "" => part("resource").into(),
                subresource => format!("{}/{subresource}", part("resource")).into(),
            },
            namespace: part("namespace").into(),
            name: part("name").into(),
        };
        let decision = self.facts.get(Lookup::AccessCheck(Box::new(access)));
        decision
            .map_err(|stop| self.pending.set(self.pending.take().or(Some(stop))))
            .ok()
    }

    /// Returns `outcome`, unless evaluation needed an authorization decision that must be looked up first.
    pub(crate) fn finish<T>(&self, outcome: T) -> Result<T, Stop> {
        self.pending.take().map_or(Ok(outcome), Err)
    }
}

//! The options of delete requests.

use builtin_kinds::{Problems, set_field};
use machinery::ApiError;
use serde_json::{Value, json};

use super::{into_result, parse_dry_run};
use crate::query::Query;

/// The `propagationPolicy` for an object's dependents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    Background,
    Foreground,
    Orphan,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    /// The UID precondition.
    pub uid: Option<String>,
    /// The resource version precondition.
    pub revision: Option<String>,
    pub propagation: Option<Propagation>,
    /// The deprecated form of `propagation`. With it, the response is 202 while the object still exists.
    pub orphan_dependents: Option<bool>,
    pub grace_period_seconds: Option<i64>,
    pub dry_run: bool,
}

/// The options before validation.
#[derive(Default)]
struct RawOptions<'a> {
    uid: Option<&'a str>,
    revision: Option<&'a str>,
    propagation: Option<&'a str>,
    orphan: Option<bool>,
    grace_period_seconds: Option<i64>,
    dry_run: Vec<&'a str>,
}

impl DeleteOptions {
    /// Parses the query of a request without a body. If there is a body, only its options count.
    ///
    /// # Errors
    /// 400 for a malformed number, 422 for unknown or conflicting values.
    pub fn from_query(query: &Query) -> Result<Self, ApiError> {
        Self::validate(&RawOptions {
            grace_period_seconds: query.number("gracePeriodSeconds")?,
            uid: query.get("uid").filter(|uid| !uid.is_empty()),
            revision: query
                .get("resourceVersion")
                .filter(|revision| !revision.is_empty()),
            propagation: query.get("propagationPolicy"),
            orphan: query.flag("orphanDependents"),
            dry_run: query.all("dryRun").collect(),
        })
    }

    /// Parses a request body.
    ///
    /// # Errors
    /// 400 for another kind or a field of the wrong type, 422 as [`Self::from_query`].
    pub fn from_body(body: &Value) -> Result<Self, ApiError> {
        if !body.is_null() && !body.is_object() {
            return Err(ApiError::bad_request("the body is not a DeleteOptions object"));
        }
        if let Some(kind) = string_field(body, "kind")?.filter(|kind| !matches!(*kind, "" | "DeleteOptions"))
        {
            return Err(ApiError::bad_request(format!(
                "the body is a {kind}, not DeleteOptions"
            )));
        }
        let typed = |field, expected, has_type| typed_field(body, field, expected, has_type);
        typed(
            "ignoreStoreReadErrorWithClusterBreakingPotential",
            "a boolean",
            Value::is_boolean,
        )?;
        typed("preconditions", "an object", Value::is_object)?;
        typed("dryRun", "a list of strings", |value| {
            let is_text = |item: &Value| item.is_string() || item.is_null();
            value.as_array().is_some_and(|list| list.iter().all(is_text))
        })?;
        let dry_runs = body["dryRun"].as_array().map(Vec::as_slice).unwrap_or_default();
        Self::validate(&RawOptions {
            uid: string_field(&body["preconditions"], "uid")?,
            revision: string_field(&body["preconditions"], "resourceVersion")?,
            propagation: string_field(body, "propagationPolicy")?,
            orphan: typed("orphanDependents", "a boolean", Value::is_boolean)?.and_then(Value::as_bool),
            grace_period_seconds: typed("gracePeriodSeconds", "an integer", Value::is_i64)?
                .and_then(Value::as_i64),
            dry_run: dry_runs
                .iter()
                .map(|item| item.as_str().unwrap_or_default())
                .collect(),
        })
    }

    /// Returns the options as admission sees them.
    pub fn to_value(&self) -> Value {
        let mut preconditions = json!({});
        set_field(&mut preconditions, "uid", self.uid.clone());
        set_field(&mut preconditions, "resourceVersion", self.revision.clone());
        let mut options = json!({"apiVersion": "meta.k8s.io/v1", "kind": "DeleteOptions"});
        set_field(
            &mut options,
            "preconditions",
            Some(preconditions).filter(|fields| *fields != json!({})),
        );
        set_field(
            &mut options,
            "propagationPolicy",
            self.propagation
                .filter(|_| self.orphan_dependents.is_none())
                .map(|policy| format!("{policy:?}")),
        );
        set_field(&mut options, "gracePeriodSeconds", self.grace_period_seconds);
        set_field(&mut options, "orphanDependents", self.orphan_dependents);
        set_field(&mut options, "dryRun", self.dry_run.then_some(["All"]));
        options
    }

    fn validate(raw: &RawOptions<'_>) -> Result<Self, ApiError> {
        const POLICY: &str = "propagationPolicy";
        let mut problems = Problems::default();
        if let (Some(policy), Some(_)) = (raw.propagation, raw.orphan) {
            let why = "orphanDependents and deletionPropagation cannot be both set";
            problems.invalid(POLICY, &Value::from(policy), why);
        }
        let propagation = match (raw.propagation, raw.orphan) {
            (Some("Foreground"), _) => Some(Propagation::Foreground),
            (Some("Background"), _) | (None, Some(false)) => Some(Propagation::Background),
            (Some("Orphan"), _) | (None, Some(true)) => Some(Propagation::Orphan),
            (Some(other), _) => {
                let supported = ["Foreground", "Background", "Orphan", "nil"];
                problems.unsupported(POLICY, &Value::from(other), &supported);
                None
            }
            (None, None) => None,
        };
        let dry_run = parse_dry_run(raw.dry_run.iter().copied(), &mut problems);
        into_result("DeleteOptions", problems)?;
        Ok(Self {
            uid: raw.uid.map(str::to_owned),
            revision: raw.revision.map(str::to_owned),
            propagation,
            orphan_dependents: raw.orphan,
            grace_period_seconds: raw.grace_period_seconds,
            dry_run,
        })
    }
}

/// Returns a field after checking its type, or `None` if it is unset.
fn typed_field<'a>(
    parent: &'a Value,
    field: &str,
    expected: &str,
    has_type: fn(&Value) -> bool,
) -> Result<Option<&'a Value>, ApiError> {
    match parent.get(field).filter(|value| !value.is_null()) {
        Some(value) if !has_type(value) => Err(ApiError::bad_request(format!(
            "DeleteOptions.{field} must be {expected}, not {value}"
        ))),
        value => Ok(value),
    }
}

fn string_field<'a>(parent: &'a Value, field: &str) -> Result<Option<&'a str>, ApiError> {
    Ok(typed_field(parent, field, "a string", Value::is_string)?.and_then(Value::as_str))
}

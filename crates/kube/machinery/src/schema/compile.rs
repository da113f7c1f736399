//! Type-checks a schema's CEL rules and estimates their cost when a CRD is written.

use serde_json::Value;

use super::keywords::NodeContext;
use super::structural::{array_field, string_field};
use super::{MAX_CAUSES, Schema};
use crate::Cause;
use crate::cel::{Program, Scope};

/// The maximum estimated cost of one expression, over all values of an object that it applies to.
const MAX_RULE_COST: u64 = 10_000_000;
/// The maximum estimated cost of all expressions of a schema.
const MAX_SCHEMA_COST: u64 = 100_000_000;
/// How many of the most expensive expressions are reported if the total is exceeded.
const MAX_REPORTED: usize = 4;

#[derive(Default)]
struct CostTracker {
    causes: Vec<Cause>,
    total: u64,
    /// The expressions that use at least 1% of the schema's cost limit.
    expensive: Vec<(u64, String)>,
}

/// Compiles the CEL rules of `nodes_with_rules` and returns their errors. `root` is the schema that contains those
/// nodes, and `path` is the field path of `root`.
pub(super) fn compile_rules(nodes_with_rules: &[NodeContext<'_>], root: &Schema, path: &str) -> Vec<Cause> {
    let mut tracker = CostTracker::default();
    for (context, schema) in nodes_with_rules
        .iter()
        .filter_map(|context| Some((context, context.parsed?)))
    {
        if context.has_untyped_ancestor {
            tracker.causes.push(Cause {
                reason: "InternalError".to_owned(),
                message: "Internal error: rules cannot be compiled below an unknown type".to_owned(),
                field: format!("{}.x-kubernetes-validations", context.path),
            });
            continue;
        }
        for (index, rule) in array_field(context.raw, "x-kubernetes-validations")
            .iter()
            .enumerate()
        {
            let (variables, optional) =
                ["self", "oldSelf"].split_at(if rule["optionalOldSelf"] == true { 1 } else { 2 });
            let scope = Scope {
                schema,
                is_root: std::ptr::eq(schema, root),
                variables,
                optional,
            };
            if tracker.causes.len() < MAX_CAUSES {
                tracker.compile_rule(
                    rule,
                    &scope,
                    context,
                    &format!("{}.x-kubernetes-validations[{index}]", context.path),
                );
            }
        }
    }
    let CostTracker {
        mut causes,
        total,
        mut expensive,
    } = tracker;
    if total > MAX_SCHEMA_COST {
        expensive.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
        let why = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
        causes.extend(
            expensive
                .iter()
                .take(MAX_REPORTED)
                .map(|(_, field)| Cause::forbidden(field, why)),
        );
        let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        causes.push(cost_limit_error(path, what, total, MAX_SCHEMA_COST));
    }
    causes
}

impl CostTracker {
    fn compile_rule(&mut self, rule: &Value, scope: &Scope<'_>, context: &NodeContext<'_>, path: &str) {
        let at = |field: &str| format!("{path}.{field}");
        let program = compile_expression(
            string_field(rule, "rule"),
            scope,
            "bool",
            ["", "cel expression ", "program "],
        );
        let uses_old_self = program
            .as_ref()
            .is_ok_and(|(program, _)| program.references_variable("oldSelf"));
        match &program {
            Ok((_, cost)) => self.add_cost(
                path,
                "rule",
                cost.saturating_mul(context.cardinality.unwrap_or_else(|| scope.max_cardinality())),
            ),
            Err(why) => self.causes.push(Cause::invalid(&at("rule"), rule, why)),
        }
        let message = string_field(rule, "messageExpression");
        if program.is_ok() && !message.is_empty() {
            match compile_expression(message, scope, "string", ["messageExpression "; 3]) {
                Ok((_, cost)) => self.add_cost(path, "messageExpression", cost),
                Err(why) => self
                    .causes
                    .push(Cause::invalid(&at("messageExpression"), rule, &why)),
            }
        }
        if let Some(list) = context.uncorrelatable_list.as_ref().filter(|_| uses_old_self) {
            let why =
                format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {list}");
            self.causes.push(Cause::invalid(&at("rule"), &rule["rule"], &why));
        }
        if !uses_old_self && !rule["optionalOldSelf"].is_null() {
            let why = "may not be set if oldSelf is not used in rule";
            self.causes.push(Cause::invalid(
                &at("optionalOldSelf"),
                &rule["optionalOldSelf"],
                why,
            ));
        }
    }

    fn add_cost(&mut self, rule: &str, field: &str, cost: u64) {
        let path = format!("{rule}.{field}");
        self.total = self.total.saturating_add(cost);
        if cost > MAX_RULE_COST {
            self.causes.push(cost_limit_error(
                &path,
                &format!("estimated {field} cost"),
                cost,
                MAX_RULE_COST,
            ));
        }
        if cost >= MAX_SCHEMA_COST / 100 {
            self.expensive.push((cost, path));
        }
    }
}

/// Compiles an expression of an expected type and estimates its cost. `message_prefixes` start the messages for a
/// compile error, a wrong result type and an invalid constant, in that order.
fn compile_expression(
    text: &str,
    scope: &Scope<'_>,
    expected: &str,
    message_prefixes: [&str; 3],
) -> Result<(Program, u64), String> {
    let failed = |why: String| format!("{}compilation failed: {why}", message_prefixes[0]);
    let program = Program::parse(text).map_err(|error| failed(error.to_string()))?;
    let compiled = program.compile(scope).map_err(failed)?;
    if compiled.result_type != expected {
        return Err(format!("{}must evaluate to a {expected}", message_prefixes[1]));
    }
    match program.constant_failure() {
        Some(why) => Err(format!("{}instantiation failed: {why}", message_prefixes[2])),
        None => Ok((program, compiled.cost)),
    }
}

fn cost_limit_error(field: &str, what: &str, cost: u64, limit: u64) -> Cause {
    let factor = match cost as f64 / limit as f64 {
        factor if factor > 100.0 => "more than 100".to_owned(),
        factor if factor < 1.5 => format!("{factor:.6}"),
        factor => format!("{factor:.1}"),
    };
    let why = format!(
        "{what} exceeds budget by factor of {factor}x (try simplifying the rule, or adding maxItems, maxProperties, and \
         maxLength where arrays, maps, and strings are declared)"
    );
    Cause::forbidden(field, &why)
}

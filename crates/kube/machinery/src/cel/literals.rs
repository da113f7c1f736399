//! Static checks of the literals in a well-typed expression: homogeneous lists and maps, and valid durations,
//! timestamps, patterns and format strings.

use std::collections::BTreeSet;

use super::ast::{Expr, Form, Issue};
use super::check::{Types, type_mismatch};
use super::functions::{self, printing};
use super::meter::{Budget, Meter, Patterns};
use super::value::Val;
use crate::schema::Pattern;

pub(super) fn check_literals(root: &Expr, types: &Types<'_>) -> Vec<Issue> {
    let (mut issues, mut format_arguments) = (Vec::new(), BTreeSet::new());
    let mixed_type_issue = |parts: &[Expr], step: usize| {
        let first = &types[&parts.first()?.at];
        let other = parts
            .iter()
            .step_by(step)
            .find(|part| !types[&part.at].is_homogeneous_with(first))?;
        Some(type_mismatch(other.at, first, &types[&other.at]))
    };
    for node in root.nodes() {
        match (&node.form, node.parts.as_slice()) {
            (Form::List | Form::Map, _) if format_arguments.contains(&node.at) => {}
            (Form::List, items) => issues.extend(mixed_type_issue(items, 1)),
            (Form::Map, [_, values @ ..]) => issues.extend(
                mixed_type_issue(&node.parts, 2)
                    .into_iter()
                    .chain(mixed_type_issue(values, 2)),
            ),
            (Form::Call(_, name), [template, arguments]) if name == "format" => {
                format_arguments.extend(arguments.nodes().map(|node| node.at));
                if let (Some(template), Form::List) = (template.text(), &arguments.form) {
                    issues.extend(check_format_string(node.at, template, &arguments.parts, types));
                }
            }
            (Form::Call(_, name), [.., last])
                if matches!(name.as_str(), "duration" | "timestamp" | "matches") =>
            {
                issues.extend(
                    constant_error(node).map(|_| Issue::new(last.at, format!("invalid {name} argument"))),
                );
            }
            _ => {}
        }
    }
    issues
}

/// Returns the error of a node that always fails: an invalid literal conversion, or an invalid regular expression.
pub(super) fn constant_error(node: &Expr) -> Option<String> {
    let Form::Call(_, name) = &node.form else {
        return None;
    };
    match (name.as_str(), node.parts.as_slice()) {
        ("matches" | "find" | "findAll", [_, pattern, ..]) => Pattern::syntax_error(pattern.text()?),
        ("bool" | "int" | "uint" | "double" | "string" | "duration" | "timestamp", [only]) => {
            let (value, mut budget) = (Val::literal(only.literal()?), Budget::default());
            let result = functions::call(name, &[value], &mut Meter::new(&mut budget, &Patterns::new()));
            result.err().map(|error| error.to_string())
        }
        _ => None,
    }
}

fn check_format_string(at: usize, template: &str, arguments: &[Expr], types: &Types<'_>) -> Option<Issue> {
    let mut used = 0;
    for piece in printing::pieces(template) {
        let clause = match piece {
            Ok((_, Some(clause))) => clause,
            Ok((_, None)) => continue,
            Err(why) => return Some(Issue::new(at, why)),
        };
        let Some(argument) = arguments.get(used) else {
            return Some(Issue::new(at, format!("index {used} out of range")));
        };
        if let Err(why) = clause.check_type(types[&argument.at].name()) {
            return Some(Issue::new(argument.at, why));
        }
        used += 1;
    }
    let argument_count = arguments.len();
    (used < argument_count).then(|| {
        Issue::new(
            at,
            format!("too many arguments supplied to string.format (expected {used}, got {argument_count})"),
        )
    })
}

//! Static checks of the literals in a well-typed expression: homogeneous lists and maps, and valid durations,
//! timestamps, patterns and format strings.

use std::collections::BTreeSet;

use super::ast::{Expr, ExprKind, Issue};
use super::check::{ExprTypes, type_mismatch};
use super::functions::{self, printing};
use super::meter::{Budget, LiteralPatterns, Meter};
use super::value::Val;
use crate::schema::Pattern;

pub(super) fn check_literals(root: &Expr, types: &ExprTypes<'_>) -> Vec<Issue> {
    let (mut issues, mut format_arguments) = (Vec::new(), BTreeSet::new());
    let mixed_type_issue = |children: &[Expr], step: usize| {
        let first = &types[&children.first()?.offset];
        let other = children
            .iter()
            .step_by(step)
            .find(|child| !types[&child.offset].is_homogeneous_with(first))?;
        Some(type_mismatch(other.offset, first, &types[&other.offset]))
    };
    for node in root.nodes() {
        match (&node.kind, node.children.as_slice()) {
            (ExprKind::List | ExprKind::Map, _) if format_arguments.contains(&node.offset) => {}
            (ExprKind::List, items) => issues.extend(mixed_type_issue(items, 1)),
            (ExprKind::Map, [_, values @ ..]) => issues.extend(
                mixed_type_issue(&node.children, 2)
                    .into_iter()
                    .chain(mixed_type_issue(values, 2)),
            ),
            (ExprKind::Call(_, name), [template, arguments]) if name == "format" => {
                format_arguments.extend(arguments.nodes().map(|node| node.offset));
                if let (Some(template), ExprKind::List) = (template.text(), &arguments.kind) {
                    issues.extend(check_format_string(
                        node.offset,
                        template,
                        &arguments.children,
                        types,
                    ));
                }
            }
            (ExprKind::Call(_, name), [.., last])
                if matches!(name.as_str(), "duration" | "timestamp" | "matches") =>
            {
                issues.extend(
                    constant_error(node).map(|_| Issue::new(last.offset, format!("invalid {name} argument"))),
                );
            }
            _ => {}
        }
    }
    issues
}

/// Returns the error of a node that always fails: an invalid literal conversion, or an invalid regular expression.
pub(super) fn constant_error(node: &Expr) -> Option<String> {
    let ExprKind::Call(_, name) = &node.kind else {
        return None;
    };
    match (name.as_str(), node.children.as_slice()) {
        ("matches" | "find" | "findAll", [_, pattern, ..]) => Pattern::syntax_error(pattern.text()?),
        ("bool" | "int" | "uint" | "double" | "string" | "duration" | "timestamp", [only]) => {
            let (value, mut budget) = (Val::literal(only.literal()?), Budget::default());
            let result = functions::call(
                name,
                &[value],
                &mut Meter::new(&mut budget, &LiteralPatterns::new()),
            );
            result.err().map(|error| error.to_string())
        }
        _ => None,
    }
}

fn check_format_string(
    offset: usize,
    template: &str,
    arguments: &[Expr],
    types: &ExprTypes<'_>,
) -> Option<Issue> {
    let mut clause_count = 0;
    for piece in printing::split_format_string(template) {
        let clause = match piece {
            Ok((_, Some(clause))) => clause,
            Ok((_, None)) => continue,
            Err(why) => return Some(Issue::new(offset, why)),
        };
        let Some(argument) = arguments.get(clause_count) else {
            return Some(Issue::new(offset, format!("index {clause_count} out of range")));
        };
        if let Err(why) = clause.check_type(types[&argument.offset].name()) {
            return Some(Issue::new(argument.offset, why));
        }
        clause_count += 1;
    }
    let argument_count = arguments.len();
    (clause_count < argument_count).then(|| {
        Issue::new(
            offset,
            format!(
                "too many arguments supplied to string.format (expected {clause_count}, got {argument_count})"
            ),
        )
    })
}

//! The CEL type checker. An ill-typed expression counts as `dyn` afterwards, so that each mistake is reported once.

use std::collections::BTreeMap;

use super::ast::{Access, Expr, Form, Issue, Macro, Style};
use super::types::{BOOL, INT, OPTIONAL, Type, format_types};
use super::value::{Val, find_type_name};
use super::{Program, literals, signatures};

pub(super) const AUTHORIZER: &str = "kubernetes.authorization.Authorizer";
/// The maximum number of issues reported per expression.
const MAX_ISSUES: usize = 20;
/// A type with more nodes than this counts as `dyn`, because a short expression can grow one exponentially.
const MAX_TYPE: usize = 32;

/// The types of an expression's nodes, by source offset.
pub(super) type Types<'a> = BTreeMap<usize, Type<'a>>;

/// Type-checks a program with these variables. Returns its node types, or all errors.
pub(super) fn check_types<'a>(
    program: &'a Program,
    names: Vec<(&'a str, Type<'a>)>,
) -> Result<Types<'a>, String> {
    let mut checker = Checker {
        names,
        types: Types::new(),
        issues: Vec::new(),
    };
    checker.check_expr(&program.root);
    let Checker {
        types, mut issues, ..
    } = checker;
    if issues.is_empty() {
        issues = literals::check_literals(&program.root, &types);
    }
    issues.sort_by_key(|issue| issue.at);
    let messages: Vec<String> = issues
        .iter()
        .take(MAX_ISSUES)
        .map(|issue| issue.render(&program.source))
        .collect();
    if messages.is_empty() {
        Ok(types)
    } else {
        Err(messages.join("\n"))
    }
}

pub(super) fn type_mismatch(at: usize, expected: &Type<'_>, actual: &Type<'_>) -> Issue {
    Issue::new(at, format!("expected type '{expected}' but found '{actual}'"))
}

fn undeclared_reference(name: &str) -> String {
    format!("undeclared reference to '{name}' (in container '')")
}

type TypeResult<'a> = Result<Type<'a>, String>;

struct Checker<'a> {
    names: Vec<(&'a str, Type<'a>)>,
    types: Types<'a>,
    issues: Vec<Issue>,
}

impl<'a> Checker<'a> {
    /// Checks a node recursively. Other work is in separate functions, to keep this stack frame small.
    fn check_expr(&mut self, expr: &'a Expr) -> Type<'a> {
        let (outer_scope_len, mut parts) = (self.names.len(), Vec::new());
        let bound_name = self.bind_name(expr);
        for part in expr.parts.iter().skip(bound_name.map_or(0, |_| 2)) {
            parts.push(self.check_expr(part));
            if let (Form::Macro(which, variables), [range]) = (&expr.form, parts.as_slice()) {
                self.declare(*which, variables, range, part.at);
            }
            if let (Some(name), [value]) = (bound_name, parts.as_slice()) {
                self.names.push((name, value.clone()));
            }
        }
        let expr_type = bound_name.map_or_else(|| self.node_type(expr, &parts), |_| Ok(parts[1].clone()));
        let expr_type = self.record(expr.at, expr_type);
        self.names.truncate(outer_scope_len);
        self.types.insert(expr.at, expr_type.clone());
        expr_type
    }

    /// Returns the `NAME` of `cel.bind(NAME, VALUE, BODY)` if `cel` is declared. Only device selectors declare it; they
    /// are checked here and evaluated elsewhere.
    fn bind_name(&self, expr: &'a Expr) -> Option<&'a str> {
        let [receiver, name, _, _] = &expr.parts[..] else {
            return None;
        };
        let (Form::Ident(receiver), Form::Call(Style::Method, function), Form::Ident(name)) =
            (&receiver.form, &expr.form, &name.form)
        else {
            return None;
        };
        (receiver == "cel"
            && function == "bind"
            && self.names.iter().any(|(declared, _)| declared == receiver))
        .then_some(name)
    }

    fn record(&mut self, at: usize, inferred: TypeResult<'a>) -> Type<'a> {
        let inferred = inferred.map_err(|message| self.issues.push(Issue { at, message }));
        inferred
            .ok()
            .filter(|inferred| inferred.weight() <= MAX_TYPE)
            .unwrap_or(Type::Dyn)
    }

    fn expect(&mut self, expr: &Expr, expected: &Type<'a>) {
        let actual = &self.types[&expr.at];
        if expected.join(actual).is_none() {
            self.issues.push(type_mismatch(expr.at, expected, actual));
        }
    }

    fn node_type(&mut self, expr: &'a Expr, parts: &[Type<'a>]) -> TypeResult<'a> {
        let common_type = |skip, step| {
            let mut types = parts.iter().skip(skip).step_by(step);
            types
                .try_fold(Type::Unbound, |joined, next| joined.join(next))
                .unwrap_or(Type::Dyn)
        };
        match &expr.form {
            Form::Literal(literal) => Ok(Type::plain(
                Val::literal(literal).kind().trim_end_matches("_type"),
            )),
            Form::Ident(name) => match self.names.iter().rfind(|(declared, _)| declared == name) {
                Some((_, variable_type)) => Ok(variable_type.clone()),
                None => Ok(Type::Named(
                    "type",
                    vec![Type::plain(
                        find_type_name(name).ok_or_else(|| undeclared_reference(name))?,
                    )],
                )),
            },
            Form::Select(access, field) => select_type(&parts[0], *access, field),
            Form::Call(_, name) if name == "_&&_" || name == "_||_" => {
                expr.parts.iter().for_each(|part| self.expect(part, &BOOL));
                Ok(BOOL)
            }
            Form::Call(style, name) => call_type(name, *style, parts),
            Form::Macro(which, variables) => self.macro_type(expr, *which, variables.len(), parts),
            Form::List => Ok(Type::list(common_type(0, 1))),
            Form::Map => Ok(Type::map(common_type(0, 2), common_type(1, 2))),
            Form::IfPresent => {
                self.expect(
                    &expr.parts[0],
                    &Type::optional(parts[0].unwrap_optional().clone()),
                );
                Ok(parts[0].unwrap_optional().clone())
            }
        }
    }

    /// Declares a macro's variables.
    fn declare(&mut self, which: Macro, variables: &'a [String], range: &Type<'a>, at: usize) {
        let first = match (range.parts(), variables) {
            _ if matches!(which, Macro::OptMap | Macro::OptFlatMap) => {
                call_type("value", Style::Method, std::slice::from_ref(range))
            }
            (("list", [first]), [_]) | (("map", [first, _]), _) => Ok(first.clone()),
            (("list", _), _) => Ok(INT),
            (("dyn", _), _) => Ok(Type::Dyn),
            _ => Err(format!(
                "expression of type '{range}' cannot be range of a comprehension (must be list, map, or dynamic)"
            )),
        };
        let types = [
            self.record(at, first),
            range.parts().1.last().cloned().unwrap_or(Type::Dyn),
        ];
        self.names.extend(variables.iter().map(String::as_str).zip(types));
    }

    /// Returns a macro's result type. A non-boolean condition is reported against the `?:` that the macro expands to.
    fn macro_type(
        &mut self,
        expr: &Expr,
        which: Macro,
        variables: usize,
        parts: &[Type<'a>],
    ) -> TypeResult<'a> {
        let first_variable_type = self.names[self.names.len() - variables].1.clone();
        let (body, body_expr) = (parts[parts.len() - 1].clone(), expr.comprehension().2);
        let conditional_type = |test: &Type<'a>, result_type: Type<'a>| {
            call_type(
                "_?_:_",
                Style::Function,
                &[test.clone(), result_type.clone(), result_type],
            )
        };
        let mut expect_type = |expected: Type<'a>| {
            self.expect(body_expr, &expected);
            expected
                .join(&body)
                .filter(|joined| joined.name() != "dyn")
                .unwrap_or(expected)
        };
        let result_type = match which {
            Macro::All | Macro::Exists => expect_type(BOOL),
            Macro::ExistsOne => conditional_type(&body, INT).map(|_| BOOL)?,
            Macro::Filter => conditional_type(&body, Type::list(first_variable_type))?,
            Macro::Map => Type::list(body),
            Macro::TransformMap => Type::map(first_variable_type, body),
            Macro::TransformMapEntry => expect_type(Type::map(Type::Unbound, Type::Unbound)),
            Macro::SortBy => call_type("sort", Style::Method, &[Type::list(body)])
                .map(|_| Type::list(first_variable_type))?,
            Macro::OptMap => Type::optional(body),
            Macro::OptFlatMap => expect_type(Type::optional(Type::Unbound)),
        };
        if let [_, filter, _] = parts {
            conditional_type(filter, result_type)
        } else {
            Ok(result_type)
        }
    }
}

fn select_type<'a>(operand: &Type<'a>, access: Access, field: &str) -> TypeResult<'a> {
    let container = operand.unwrap_optional();
    let field_type = match (container, container.parts()) {
        (Type::Object(node), _) => {
            let field_type = node.field(field).and_then(|field| field.cel_type());
            field_type.ok_or_else(|| format!("undefined field '{field}'"))?
        }
        (_, ("map", [_, value])) => value.clone(),
        (_, ("dyn", _)) => Type::Dyn,
        (_, (AUTHORIZER, _)) if field == "requestResource" => {
            Type::plain("kubernetes.authorization.ResourceCheck")
        }
        _ => return Err(format!("type '{container}' does not support field selection")),
    };
    Ok(match access {
        Access::Test => BOOL,
        Access::Plain if operand.name() != OPTIONAL => field_type,
        Access::Plain | Access::Optional => Type::optional(field_type),
    })
}

/// Returns a call's result type, or `dyn` if several overloads with different result types match.
fn call_type<'a>(name: &str, style: Style, types: &[Type<'a>]) -> TypeResult<'a> {
    signatures::overloads(name)
        .next()
        .ok_or_else(|| undeclared_reference(name))?;
    let results = signatures::overloads(name).filter_map(|signature| signature.result(style, types));
    let is_same =
        |first: &Type<'a>, other: &Type<'a>| first.name() == other.name() && first.is_homogeneous_with(other);
    results
        .reduce(|first, other| if is_same(&first, &other) { first } else { Type::Dyn })
        .ok_or_else(|| {
            let applied = match style {
                Style::Function => format!("({})", format_types(types)),
                Style::Method => format!("{}.({})", types[0], format_types(&types[1..])),
            };
            format!("found no matching overload for '{name}' applied to '{applied}'")
        })
}

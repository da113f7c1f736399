//! The CEL type checker. An ill-typed expression counts as `dyn` afterwards, so that each mistake is reported once.

use std::collections::BTreeMap;

use super::ast::{Access, CallStyle, Expr, ExprKind, Issue, Macro};
use super::types::{BOOL, INT, OPTIONAL, Type, format_types};
use super::value::{Val, find_type_name};
use super::{Program, literals, signatures};

pub(super) const AUTHORIZER: &str = "kubernetes.authorization.Authorizer";
/// The maximum number of issues reported per expression.
const MAX_ISSUES: usize = 20;
/// A type with more nodes than this counts as `dyn`, because a short expression can grow one exponentially.
const MAX_TYPE_NODES: usize = 32;

/// The types of an expression's nodes, by source offset.
pub(super) type ExprTypes<'a> = BTreeMap<usize, Type<'a>>;

/// Type-checks a program with these variables. Returns its node types, or all errors.
pub(super) fn check_types<'a>(
    program: &'a Program,
    declarations: Vec<(&'a str, Type<'a>)>,
) -> Result<ExprTypes<'a>, String> {
    let mut checker = Checker {
        declarations,
        types: ExprTypes::new(),
        issues: Vec::new(),
    };
    checker.check_expr(&program.root);
    let Checker {
        types, mut issues, ..
    } = checker;
    if issues.is_empty() {
        issues = literals::check_literals(&program.root, &types);
    }
    issues.sort_by_key(|issue| issue.offset);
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

pub(super) fn type_mismatch(offset: usize, expected: &Type<'_>, actual: &Type<'_>) -> Issue {
    Issue::new(offset, format!("expected type '{expected}' but found '{actual}'"))
}

fn undeclared_reference(name: &str) -> String {
    format!("undeclared reference to '{name}' (in container '')")
}

type TypeResult<'a> = Result<Type<'a>, String>;

struct Checker<'a> {
    declarations: Vec<(&'a str, Type<'a>)>,
    types: ExprTypes<'a>,
    issues: Vec<Issue>,
}

impl<'a> Checker<'a> {
    /// Checks a node recursively. Other work is in separate functions, to keep this stack frame small.
    fn check_expr(&mut self, expr: &'a Expr) -> Type<'a> {
        let (outer_scope_len, mut child_types) = (self.declarations.len(), Vec::new());
        let bound_name = self.bind_name(expr);
        for child in expr.children.iter().skip(bound_name.map_or(0, |_| 2)) {
            child_types.push(self.check_expr(child));
            if let (ExprKind::Macro(macro_kind, variables), [range]) = (&expr.kind, child_types.as_slice()) {
                self.declare_macro_variables(*macro_kind, variables, range, child.offset);
            }
            if let (Some(name), [value]) = (bound_name, child_types.as_slice()) {
                self.declarations.push((name, value.clone()));
            }
        }
        let expr_type = bound_name.map_or_else(
            || self.node_type(expr, &child_types),
            |_| Ok(child_types[1].clone()),
        );
        let expr_type = self.type_or_dyn(expr.offset, expr_type);
        self.declarations.truncate(outer_scope_len);
        self.types.insert(expr.offset, expr_type.clone());
        expr_type
    }

    /// If `expr` is `cel.bind(NAME, VALUE, BODY)`, returns `NAME`. The macro is available only where `cel` is
    /// declared, which is only in device selectors. This crate type-checks those selectors but does not evaluate them.
    fn bind_name(&self, expr: &'a Expr) -> Option<&'a str> {
        let [receiver, name, _, _] = &expr.children[..] else {
            return None;
        };
        let (ExprKind::Ident(receiver), ExprKind::Call(CallStyle::Method, function), ExprKind::Ident(name)) =
            (&receiver.kind, &expr.kind, &name.kind)
        else {
            return None;
        };
        (receiver == "cel"
            && function == "bind"
            && self.declarations.iter().any(|(declared, _)| declared == receiver))
        .then_some(name)
    }

    fn type_or_dyn(&mut self, offset: usize, inferred: TypeResult<'a>) -> Type<'a> {
        let inferred = inferred.map_err(|message| self.issues.push(Issue { offset, message }));
        inferred
            .ok()
            .filter(|inferred| inferred.node_count() <= MAX_TYPE_NODES)
            .unwrap_or(Type::Dyn)
    }

    fn expect_expr_type(&mut self, expr: &Expr, expected: &Type<'a>) {
        let actual = &self.types[&expr.offset];
        if expected.unify(actual).is_none() {
            self.issues.push(type_mismatch(expr.offset, expected, actual));
        }
    }

    fn node_type(&mut self, expr: &'a Expr, child_types: &[Type<'a>]) -> TypeResult<'a> {
        let common_type = |skip, step| {
            let mut types = child_types.iter().skip(skip).step_by(step);
            types
                .try_fold(Type::Unbound, |unified, next| unified.unify(next))
                .unwrap_or(Type::Dyn)
        };
        match &expr.kind {
            ExprKind::Literal(literal) => Ok(Type::simple(
                Val::literal(literal).type_name().trim_end_matches("_type"),
            )),
            ExprKind::Ident(name) => match self.declarations.iter().rfind(|(declared, _)| declared == name) {
                Some((_, variable_type)) => Ok(variable_type.clone()),
                None => Ok(Type::Named(
                    "type",
                    vec![Type::simple(
                        find_type_name(name).ok_or_else(|| undeclared_reference(name))?,
                    )],
                )),
            },
            ExprKind::Select(access, field) => select_type(&child_types[0], *access, field),
            ExprKind::Call(_, name) if name == "_&&_" || name == "_||_" => {
                expr.children
                    .iter()
                    .for_each(|child| self.expect_expr_type(child, &BOOL));
                Ok(BOOL)
            }
            ExprKind::Call(style, name) => call_type(name, *style, child_types),
            ExprKind::Macro(macro_kind, variables) => {
                self.macro_type(expr, *macro_kind, variables.len(), child_types)
            }
            ExprKind::List => Ok(Type::list(common_type(0, 1))),
            ExprKind::Map => Ok(Type::map(common_type(0, 2), common_type(1, 2))),
            ExprKind::OptionalElement => {
                self.expect_expr_type(
                    &expr.children[0],
                    &Type::optional(child_types[0].unwrap_optional().clone()),
                );
                Ok(child_types[0].unwrap_optional().clone())
            }
        }
    }

    /// Declares a macro's variables.
    fn declare_macro_variables(
        &mut self,
        macro_kind: Macro,
        variables: &'a [String],
        range: &Type<'a>,
        offset: usize,
    ) {
        let first = match (range.name_and_parameters(), variables) {
            _ if matches!(macro_kind, Macro::OptMap | Macro::OptFlatMap) => {
                call_type("value", CallStyle::Method, std::slice::from_ref(range))
            }
            (("list", [first]), [_]) | (("map", [first, _]), _) => Ok(first.clone()),
            (("list", _), _) => Ok(INT),
            (("dyn", _), _) => Ok(Type::Dyn),
            _ => Err(format!(
                "expression of type '{range}' cannot be range of a comprehension (must be list, map, or dynamic)"
            )),
        };
        let types = [
            self.type_or_dyn(offset, first),
            range.parameters().last().cloned().unwrap_or(Type::Dyn),
        ];
        self.declarations
            .extend(variables.iter().map(String::as_str).zip(types));
    }

    /// Returns a macro's result type. If the macro's condition is not a boolean, the error names the `?:` operator,
    /// because that is what the macro expands to.
    fn macro_type(
        &mut self,
        expr: &Expr,
        macro_kind: Macro,
        variables: usize,
        child_types: &[Type<'a>],
    ) -> TypeResult<'a> {
        let loop_variable_type = self.declarations[self.declarations.len() - variables].1.clone();
        let (body, body_expr) = (child_types[child_types.len() - 1].clone(), expr.comprehension().2);
        let conditional_type = |test: &Type<'a>, result_type: Type<'a>| {
            call_type(
                "_?_:_",
                CallStyle::Function,
                &[test.clone(), result_type.clone(), result_type],
            )
        };
        let mut expect_type = |expected: Type<'a>| {
            self.expect_expr_type(body_expr, &expected);
            expected
                .unify(&body)
                .filter(|unified| unified.name() != "dyn")
                .unwrap_or(expected)
        };
        let result_type = match macro_kind {
            Macro::All | Macro::Exists => expect_type(BOOL),
            Macro::ExistsOne => conditional_type(&body, INT).map(|_| BOOL)?,
            Macro::Filter => conditional_type(&body, Type::list(loop_variable_type))?,
            Macro::Map => Type::list(body),
            Macro::TransformMap => Type::map(loop_variable_type, body),
            Macro::TransformMapEntry => expect_type(Type::map(Type::Unbound, Type::Unbound)),
            Macro::SortBy => call_type("sort", CallStyle::Method, &[Type::list(body)])
                .map(|_| Type::list(loop_variable_type))?,
            Macro::OptMap => Type::optional(body),
            Macro::OptFlatMap => expect_type(Type::optional(Type::Unbound)),
        };
        if let [_, filter, _] = child_types {
            conditional_type(filter, result_type)
        } else {
            Ok(result_type)
        }
    }
}

fn select_type<'a>(operand: &Type<'a>, access: Access, field: &str) -> TypeResult<'a> {
    let container = operand.unwrap_optional();
    let field_type = match (container, container.name_and_parameters()) {
        (Type::Object(node), _) => {
            let field_type = node.field(field).and_then(|field| field.cel_type());
            field_type.ok_or_else(|| format!("undefined field '{field}'"))?
        }
        (_, ("map", [_, value])) => value.clone(),
        (_, ("dyn", _)) => Type::Dyn,
        (_, (AUTHORIZER, _)) if field == "requestResource" => {
            Type::simple("kubernetes.authorization.ResourceCheck")
        }
        _ => return Err(format!("type '{container}' does not support field selection")),
    };
    Ok(match access {
        Access::PresenceTest => BOOL,
        Access::Plain if operand.name() != OPTIONAL => field_type,
        Access::Plain | Access::Optional => Type::optional(field_type),
    })
}

/// Returns a call's result type, or `dyn` if several overloads with different result types match.
fn call_type<'a>(name: &str, style: CallStyle, types: &[Type<'a>]) -> TypeResult<'a> {
    signatures::overloads(name)
        .next()
        .ok_or_else(|| undeclared_reference(name))?;
    let results = signatures::overloads(name).filter_map(|signature| signature.result_type_for(style, types));
    let is_same =
        |first: &Type<'a>, other: &Type<'a>| first.name() == other.name() && first.is_homogeneous_with(other);
    results
        .reduce(|first, other| if is_same(&first, &other) { first } else { Type::Dyn })
        .ok_or_else(|| {
            let applied = match style {
                CallStyle::Function => format!("({})", format_types(types)),
                CallStyle::Method => format!("{}.({})", types[0], format_types(&types[1..])),
            };
            format!("found no matching overload for '{name}' applied to '{applied}'")
        })
}

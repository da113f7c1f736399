//! Estimates a rule's worst-case cost from its schema's size limits. It reproduces Kubernetes' estimate even where that
//! is not a true bound, so that exactly the same CRDs are accepted.

use super::ast::{Access, CallStyle, Expr, ExprKind, Literal, Macro};
use super::check::ExprTypes;
use super::costs::{self, Operand};
use super::types::{SchemaNode, Type};
use crate::schema::Kind;

/// The maximum request body size, which bounds values that have no limit in the schema.
pub(super) const MAX_REQUEST_BYTES: u64 = 3 << 20;
const UNBOUNDED: u64 = u64::MAX;

/// The source of a value, which determines its estimated size.
#[derive(Clone, Copy)]
enum Origin<'a> {
    Schema(SchemaNode<'a>),
    /// A map key, whose size counts as 0.
    Key,
    /// A computed value. Kubernetes estimates its direct children with the size of `self`.
    Computed,
    Unknown,
}

#[derive(Clone, Copy)]
struct Estimate<'a> {
    cost: u64,
    size: u64,
    /// The size of a computed collection's elements.
    element_size: Option<u64>,
    origin: Origin<'a>,
}

pub(super) fn cost<'a>(root: &'a Expr, self_schema: SchemaNode<'a>, types: &'a ExprTypes<'a>) -> u64 {
    Estimator {
        self_schema,
        types,
        macro_variables: Vec::new(),
    }
    .estimate_expr(root)
    .cost
}

/// Returns a value's minimum JSON size in bytes.
pub(super) fn min_bytes(node: SchemaNode<'_>) -> u64 {
    match (node.schema.kind, node.format()) {
        (Kind::Any | Kind::IntOrString | Kind::Integer | Kind::Number, _) => 1,
        (Kind::Boolean, _) => 4,
        (Kind::String, "duration") => 3,
        (Kind::String, "date") => 12,
        (Kind::String, "date-time") => 21,
        (Kind::String | Kind::Array, _) => 2,
        (Kind::Object, _) => *node.schema.derived.min_bytes.get_or_init(|| {
            let required = node
                .schema
                .constraints
                .iter()
                .flat_map(|constraints| &constraints.required);
            let field_sizes = std::collections::BTreeSet::from_iter(required)
                .into_iter()
                .filter_map(|name| {
                    let field = node
                        .field(name)
                        .filter(|field| field.schema.default.is_none() && field.cel_type().is_some())?;
                    Some(name.len() as u64 + min_bytes(field) + 4)
                });
            2 + field_sizes.sum::<u64>()
        }),
    }
}

/// Returns a value's maximum length in bytes, items or entries.
fn max_size(node: SchemaNode<'_>) -> u64 {
    let (constraints, available) = (node.schema.constraints.as_deref(), MAX_REQUEST_BYTES - 2);
    let length = constraints.and_then(|constraints| constraints.max_length);
    let max_per_request = |overhead: u64| {
        node.element()
            .map_or(0, |element| available / (min_bytes(element) + overhead))
    };
    let longest_allowed = || {
        let allowed = constraints?.allowed.iter().flatten();
        allowed
            .map(|value| value.as_str().map_or(0, |text| text.len() as u64))
            .max()
    };
    match (node.schema.kind, node.format()) {
        (Kind::String, "byte") => length.unwrap_or(available),
        (Kind::String, "date") => 12,
        (Kind::String, "date-time" | "duration") => 32,
        (Kind::String | Kind::IntOrString, _) => length
            .map(|length| length.saturating_mul(4))
            .or_else(longest_allowed)
            .unwrap_or(available),
        (Kind::Array, _) => constraints
            .and_then(|constraints| constraints.max_items)
            .unwrap_or_else(|| max_per_request(1)),
        (Kind::Object, _) => node
            .element()
            .and(constraints)
            .and_then(|constraints| constraints.max_properties)
            .unwrap_or_else(|| max_per_request(6)),
        (Kind::Any | Kind::Boolean | Kind::Integer | Kind::Number, _) => 0,
    }
}

impl<'a> Origin<'a> {
    fn size(self, ty: &Type<'_>) -> u64 {
        match (self, ty.unwrap_optional().name()) {
            (Self::Schema(node), _) => max_size(node),
            (Self::Key, _) => 0,
            (
                Self::Computed | Self::Unknown,
                "bool" | "int" | "uint" | "double" | "duration" | "timestamp" | "null",
            ) => 1,
            (Self::Computed | Self::Unknown, _) => UNBOUNDED,
        }
    }

    fn from_node(node: Option<SchemaNode<'a>>) -> Self {
        node.map_or(Self::Unknown, Self::Schema)
    }
}

fn total_cost(child_estimates: &[Estimate<'_>]) -> u64 {
    child_estimates
        .iter()
        .map(|child| child.cost)
        .fold(0, u64::saturating_add)
}

struct Estimator<'a> {
    self_schema: SchemaNode<'a>,
    types: &'a ExprTypes<'a>,
    /// The variables of macros.
    macro_variables: Vec<(&'a str, Origin<'a>)>,
}

impl<'a> Estimator<'a> {
    fn estimate_expr(&mut self, expr: &'a Expr) -> Estimate<'a> {
        let (outer_scope_len, mut child_estimates) = (self.macro_variables.len(), Vec::new());
        for child in &expr.children {
            child_estimates.push(self.estimate_expr(child));
            if let (ExprKind::Macro(_, variables), [range]) = (&expr.kind, child_estimates.as_slice()) {
                self.declare_macro_variables(variables, range, &self.types[&child.offset]);
            }
        }
        self.macro_variables.truncate(outer_scope_len);
        self.estimate_node(expr, &child_estimates)
    }

    fn child_origin(
        &self,
        estimate: &Estimate<'a>,
        step: impl FnOnce(SchemaNode<'a>) -> Origin<'a>,
    ) -> Origin<'a> {
        match estimate.origin {
            Origin::Schema(node) => step(node),
            Origin::Computed => Origin::Schema(self.self_schema),
            Origin::Key | Origin::Unknown => Origin::Unknown,
        }
    }

    fn element_origin(&self, estimate: &Estimate<'a>) -> Origin<'a> {
        self.child_origin(estimate, |node| Origin::from_node(node.element()))
    }

    fn declare_macro_variables(&mut self, variables: &'a [String], range: &Estimate<'a>, ty: &Type<'_>) {
        let first = match (ty.name(), variables) {
            ("list", [_]) => self.element_origin(range),
            ("list", _) => self.child_origin(range, |_| Origin::Unknown),
            (super::types::OPTIONAL, _) => Origin::Computed,
            _ => self.child_origin(range, |_| Origin::Key),
        };
        let origins = [first, self.element_origin(range)];
        self.macro_variables
            .extend(variables.iter().map(String::as_str).zip(origins));
    }

    fn estimate_node(&self, expr: &Expr, child_estimates: &[Estimate<'a>]) -> Estimate<'a> {
        let with_origin = |origin: Origin<'a>, own_cost: u64| Estimate {
            cost: total_cost(child_estimates).saturating_add(own_cost),
            size: origin.size(&self.types[&expr.offset]),
            element_size: None,
            origin,
        };
        let with_size = |own_cost, size: usize| Estimate {
            size: size as u64,
            ..with_origin(Origin::Computed, own_cost)
        };
        let collection = |own_cost, step: usize| Estimate {
            element_size: Some(
                child_estimates
                    .iter()
                    .skip(step - 1)
                    .step_by(step)
                    .map(|child| child.size)
                    .fold(0, u64::max),
            ),
            ..with_size(own_cost, child_estimates.len() / step)
        };
        let operand_type_name = || self.types[&expr.children[0].offset].name();
        match &expr.kind {
            ExprKind::Literal(Literal::Text(text)) => with_size(0, text.chars().count()),
            ExprKind::Literal(Literal::Bytes(bytes)) => with_size(0, bytes.len()),
            ExprKind::Literal(_) | ExprKind::Select(Access::PresenceTest, _) | ExprKind::OptionalElement => {
                with_origin(Origin::Computed, 0)
            }
            ExprKind::Ident(name) => {
                let variable = self
                    .macro_variables
                    .iter()
                    .rfind(|(declared, _)| declared == name);
                with_origin(
                    variable.map_or(Origin::Schema(self.self_schema), |(_, origin)| *origin),
                    1,
                )
            }
            ExprKind::Select(Access::Optional, _) => with_origin(Origin::Computed, 1),
            ExprKind::Select(Access::Plain, field) => {
                let origin =
                    self.child_origin(&child_estimates[0], |node| Origin::from_node(node.field(field)));
                with_origin(origin, matches!(operand_type_name(), "object" | "map").into())
            }
            ExprKind::List => collection(costs::LIST_CREATION, 1),
            ExprKind::Map => collection(costs::MAP_CREATION, 2),
            ExprKind::Macro(macro_kind, _) => self.estimate_comprehension(
                *macro_kind,
                child_estimates,
                with_origin(Origin::Computed, 0),
                &self.types[&expr.offset],
            ),
            ExprKind::Call(_, name) if name == "_[_]" && operand_type_name() != super::types::OPTIONAL => {
                let element_estimate = with_origin(self.element_origin(&child_estimates[0]), 1);
                Estimate {
                    size: child_estimates[0].element_size.unwrap_or(element_estimate.size),
                    ..element_estimate
                }
            }
            // Only the method form of `matches` has a size-dependent cost.
            ExprKind::Call(CallStyle::Function, name) if name == "matches" => {
                with_origin(Origin::Computed, 1)
            }
            ExprKind::Call(_, name) => {
                self.estimate_call(name, expr, child_estimates, with_origin(Origin::Computed, 0))
            }
        }
    }

    fn estimate_comprehension(
        &self,
        macro_kind: Macro,
        child_estimates: &[Estimate<'a>],
        result: Estimate<'a>,
        ty: &Type<'_>,
    ) -> Estimate<'a> {
        let (range, own_cost) = (&child_estimates[0], costs::macro_cost(macro_kind));
        let iteration =
            total_cost(&child_estimates[1..]).saturating_add(own_cost.per_element + own_cost.per_result);
        let iterations = iteration.saturating_mul(range.size);
        let item = || {
            ty.parameters()
                .first()
                .map(|item| self.element_origin(range).size(item))
        };
        let (iterations, size, element_size) = match macro_kind {
            Macro::All | Macro::Exists | Macro::ExistsOne => (iterations, 1, None),
            Macro::Filter | Macro::SortBy => (iterations, range.size, item()),
            Macro::Map => (
                iterations,
                range.size,
                child_estimates.last().map(|body| body.size),
            ),
            Macro::TransformMap | Macro::TransformMapEntry => (iterations, range.size, None),
            // The optional value is charged twice, once for the presence test.
            Macro::OptMap | Macro::OptFlatMap => (iteration.saturating_add(range.cost), result.size, None),
        };
        Estimate {
            cost: iterations
                .saturating_add(range.cost)
                .saturating_add(own_cost.once),
            size,
            element_size,
            ..result
        }
    }

    fn operand(&self, expr: &Expr, estimate: &Estimate<'a>) -> Operand {
        let (type_name, parameters) = self.types[&expr.offset].name_and_parameters();
        let text = parameters
            .first()
            .filter(|item| matches!(item.name(), "string" | "bytes"));
        let origin = if let Origin::Computed = estimate.origin {
            Origin::Unknown
        } else {
            self.element_origin(estimate)
        };
        Operand {
            type_name,
            size: estimate.size,
            item_size: text.map_or(0, |item| origin.size(item)),
        }
    }

    fn estimate_call(
        &self,
        name: &str,
        expr: &Expr,
        child_estimates: &[Estimate<'a>],
        mut result: Estimate<'a>,
    ) -> Estimate<'a> {
        let operands = Vec::from_iter(
            expr.children
                .iter()
                .zip(child_estimates)
                .map(|(child, estimate)| self.operand(child, estimate)),
        );
        result.cost = result.cost.saturating_add(costs::call_cost(name, &operands));
        result.size = result_size(name, &operands, &expr.children).unwrap_or(result.size);
        if let ("_?_:_", [test, then, otherwise]) = (name, child_estimates) {
            result.cost = test.cost.saturating_add(then.cost.max(otherwise.cost));
        }
        if let ("_?_:_" | "_+_", [.., a, b]) | ("dyn", [a @ b]) = (name, child_estimates) {
            result.element_size = a.element_size.zip(b.element_size).map(|(a, b)| a.max(b));
        }
        result
    }
}

/// Returns the maximum size of a function's result, if its operands determine it.
fn result_size(name: &str, operands: &[Operand], arguments: &[Expr]) -> Option<u64> {
    let has_length = |it: Operand| it.is_text() || it.type_name == "list";
    Some(match (name, operands) {
        ("_?_:_", &[_, a, b]) => a.size.max(b.size),
        ("_+_", &[a, b]) if has_length(a) && has_length(b) => a.size.saturating_add(b.size),
        ("string", &[a]) if matches!(a.type_name, "bytes" | "dyn") => a.size,
        ("bytes", &[a]) => a.size.saturating_mul(4),
        ("strings.quote", &[a]) => a.size.saturating_add(1).saturating_mul(2),
        (
            "dyn" | "url" | "lowerAscii" | "upperAscii" | "substring" | "trim" | "find" | "findAll",
            &[a, ..],
        )
        | ("sort" | "slice" | "reverse" | "distinct" | "flatten", &[a, ..]) => a.size,
        ("join", [list, separator @ ..]) => costs::joined_length(*list, separator),
        ("split" | "lists.range", &[a, ..]) => match arguments.last()?.literal() {
            Some(Literal::Int(limit)) => limit.cast_unsigned(),
            Some(_) | None => a.size,
        },
        ("replace", &[a, old, new, ..]) => match arguments[1].text().map_or(0, |_| old.size) {
            0 => a
                .size
                .saturating_add(1)
                .saturating_mul(new.size)
                .saturating_add(a.size),
            old if new.size <= old => a.size,
            old => a.size.div_ceil(old).saturating_mul(new.size),
        },
        _ => return None,
    })
}

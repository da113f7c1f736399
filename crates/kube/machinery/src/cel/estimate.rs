//! Estimates a rule's worst-case cost from its schema's size limits. It reproduces Kubernetes' estimate even where that
//! is not a true bound, so that exactly the same CRDs are accepted.

use super::ast::{Access, Expr, Form, Literal, Macro, Style};
use super::check::Types;
use super::costs::{self, Operand};
use super::types::{Node, Type};
use crate::schema::Kind;

/// The maximum request body size, which bounds values that have no limit in the schema.
pub(super) const MAX_REQUEST_BYTES: u64 = 3 << 20;
const UNBOUNDED: u64 = u64::MAX;

/// The source of a value, which determines its estimated size.
#[derive(Clone, Copy)]
enum Origin<'a> {
    Schema(Node<'a>),
    /// A map key, whose size counts as 0.
    Key,
    /// A computed value. Kubernetes estimates its direct children with the size of `self`.
    Computed,
    Unknown,
}

#[derive(Clone, Copy)]
struct Bound<'a> {
    cost: u64,
    size: u64,
    /// The size of a computed collection's elements.
    element: Option<u64>,
    origin: Origin<'a>,
}

pub(super) fn cost<'a>(root: &'a Expr, this: Node<'a>, types: &'a Types<'a>) -> u64 {
    Estimator {
        this,
        types,
        names: Vec::new(),
    }
    .estimate_expr(root)
    .cost
}

/// Returns a value's minimum JSON size in bytes.
pub(super) fn min_bytes(node: Node<'_>) -> u64 {
    match (node.schema.kind, node.format()) {
        (Kind::Any | Kind::IntOrString | Kind::Integer | Kind::Number, _) => 1,
        (Kind::Boolean, _) => 4,
        (Kind::String, "duration") => 3,
        (Kind::String, "date") => 12,
        (Kind::String, "date-time") => 21,
        (Kind::String | Kind::Array, _) => 2,
        (Kind::Object, _) => *node.schema.derived.min_bytes.get_or_init(|| {
            let required = node.schema.rules.iter().flat_map(|rules| &rules.required);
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
fn max_size(node: Node<'_>) -> u64 {
    let (rules, available) = (node.schema.rules.as_deref(), MAX_REQUEST_BYTES - 2);
    let length = rules.and_then(|rules| rules.max_length);
    let max_per_request = |overhead: u64| {
        node.element()
            .map_or(0, |element| available / (min_bytes(element) + overhead))
    };
    let longest_allowed = || {
        let allowed = rules?.allowed.iter().flatten();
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
        (Kind::Array, _) => rules
            .and_then(|rules| rules.max_items)
            .unwrap_or_else(|| max_per_request(1)),
        (Kind::Object, _) => node
            .element()
            .and(rules)
            .and_then(|rules| rules.max_properties)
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

    fn from_node(node: Option<Node<'a>>) -> Self {
        node.map_or(Self::Unknown, Self::Schema)
    }
}

fn total_cost(parts: &[Bound<'_>]) -> u64 {
    parts.iter().map(|part| part.cost).fold(0, u64::saturating_add)
}

struct Estimator<'a> {
    this: Node<'a>,
    types: &'a Types<'a>,
    /// The variables of macros.
    names: Vec<(&'a str, Origin<'a>)>,
}

impl<'a> Estimator<'a> {
    fn estimate_expr(&mut self, expr: &'a Expr) -> Bound<'a> {
        let (outer_scope_len, mut parts) = (self.names.len(), Vec::new());
        for part in &expr.parts {
            parts.push(self.estimate_expr(part));
            if let (Form::Macro(_, variables), [range]) = (&expr.form, parts.as_slice()) {
                self.declare(variables, range, &self.types[&part.at]);
            }
        }
        self.names.truncate(outer_scope_len);
        self.estimate_node(expr, &parts)
    }

    fn child_origin(&self, bound: &Bound<'a>, step: impl FnOnce(Node<'a>) -> Origin<'a>) -> Origin<'a> {
        match bound.origin {
            Origin::Schema(node) => step(node),
            Origin::Computed => Origin::Schema(self.this),
            Origin::Key | Origin::Unknown => Origin::Unknown,
        }
    }

    fn element(&self, bound: &Bound<'a>) -> Origin<'a> {
        self.child_origin(bound, |node| Origin::from_node(node.element()))
    }

    fn declare(&mut self, variables: &'a [String], range: &Bound<'a>, ty: &Type<'_>) {
        let first = match (ty.name(), variables) {
            ("list", [_]) => self.element(range),
            ("list", _) => self.child_origin(range, |_| Origin::Unknown),
            (super::types::OPTIONAL, _) => Origin::Computed,
            _ => self.child_origin(range, |_| Origin::Key),
        };
        let origins = [first, self.element(range)];
        self.names
            .extend(variables.iter().map(String::as_str).zip(origins));
    }

    fn estimate_node(&self, expr: &Expr, parts: &[Bound<'a>]) -> Bound<'a> {
        let from = |origin: Origin<'a>, own_cost: u64| Bound {
            cost: total_cost(parts).saturating_add(own_cost),
            size: origin.size(&self.types[&expr.at]),
            element: None,
            origin,
        };
        let sized = |own_cost, size: usize| Bound {
            size: size as u64,
            ..from(Origin::Computed, own_cost)
        };
        let collection = |own_cost, step: usize| Bound {
            element: Some(
                parts
                    .iter()
                    .skip(step - 1)
                    .step_by(step)
                    .map(|part| part.size)
                    .fold(0, u64::max),
            ),
            ..sized(own_cost, parts.len() / step)
        };
        let operand_type_name = || self.types[&expr.parts[0].at].name();
        match &expr.form {
            Form::Literal(Literal::Text(text)) => sized(0, text.chars().count()),
            Form::Literal(Literal::Bytes(bytes)) => sized(0, bytes.len()),
            Form::Literal(_) | Form::Select(Access::Test, _) | Form::IfPresent => from(Origin::Computed, 0),
            Form::Ident(name) => {
                let variable = self.names.iter().rfind(|(declared, _)| declared == name);
                from(
                    variable.map_or(Origin::Schema(self.this), |(_, origin)| *origin),
                    1,
                )
            }
            Form::Select(Access::Optional, _) => from(Origin::Computed, 1),
            Form::Select(Access::Plain, field) => {
                let origin = self.child_origin(&parts[0], |node| Origin::from_node(node.field(field)));
                from(origin, matches!(operand_type_name(), "object" | "map").into())
            }
            Form::List => collection(costs::LIST, 1),
            Form::Map => collection(costs::MAP, 2),
            Form::Macro(which, _) => {
                self.comprehension(*which, parts, from(Origin::Computed, 0), &self.types[&expr.at])
            }
            Form::Call(_, name) if name == "_[_]" && operand_type_name() != super::types::OPTIONAL => {
                let element_bound = from(self.element(&parts[0]), 1);
                Bound {
                    size: parts[0].element.unwrap_or(element_bound.size),
                    ..element_bound
                }
            }
            // Only the method form of `matches` has a size-dependent cost.
            Form::Call(Style::Function, name) if name == "matches" => from(Origin::Computed, 1),
            Form::Call(_, name) => self.estimate_call(name, expr, parts, from(Origin::Computed, 0)),
        }
    }

    fn comprehension(
        &self,
        which: Macro,
        parts: &[Bound<'a>],
        result: Bound<'a>,
        ty: &Type<'_>,
    ) -> Bound<'a> {
        let (range, own_cost) = (&parts[0], costs::for_macro(which));
        let iteration = total_cost(&parts[1..]).saturating_add(own_cost.per_element + own_cost.per_result);
        let iterations = iteration.saturating_mul(range.size);
        let item = || ty.parts().1.first().map(|item| self.element(range).size(item));
        let (iterations, size, element) = match which {
            Macro::All | Macro::Exists | Macro::ExistsOne => (iterations, 1, None),
            Macro::Filter | Macro::SortBy => (iterations, range.size, item()),
            Macro::Map => (iterations, range.size, parts.last().map(|body| body.size)),
            Macro::TransformMap | Macro::TransformMapEntry => (iterations, range.size, None),
            // The optional value is charged twice, once for the presence test.
            Macro::OptMap | Macro::OptFlatMap => (iteration.saturating_add(range.cost), result.size, None),
        };
        Bound {
            cost: iterations
                .saturating_add(range.cost)
                .saturating_add(own_cost.once),
            size,
            element,
            ..result
        }
    }

    fn operand(&self, expr: &Expr, bound: &Bound<'a>) -> Operand {
        let (kind, parameters) = self.types[&expr.at].parts();
        let text = parameters
            .first()
            .filter(|item| matches!(item.name(), "string" | "bytes"));
        let origin = if let Origin::Computed = bound.origin {
            Origin::Unknown
        } else {
            self.element(bound)
        };
        Operand {
            kind,
            size: bound.size,
            item: text.map_or(0, |item| origin.size(item)),
        }
    }

    fn estimate_call(
        &self,
        name: &str,
        expr: &Expr,
        parts: &[Bound<'a>],
        mut result: Bound<'a>,
    ) -> Bound<'a> {
        let operands = Vec::from_iter(
            expr.parts
                .iter()
                .zip(parts)
                .map(|(part, bound)| self.operand(part, bound)),
        );
        result.cost = result.cost.saturating_add(costs::call_cost(name, &operands));
        result.size = result_size(name, &operands, &expr.parts).unwrap_or(result.size);
        if let ("_?_:_", [test, then, otherwise]) = (name, parts) {
            result.cost = test.cost.saturating_add(then.cost.max(otherwise.cost));
        }
        if let ("_?_:_" | "_+_", [.., a, b]) | ("dyn", [a @ b]) = (name, parts) {
            result.element = a.element.zip(b.element).map(|(a, b)| a.max(b));
        }
        result
    }
}

/// Returns the maximum size of a function's result, if its operands determine it.
fn result_size(name: &str, operands: &[Operand], arguments: &[Expr]) -> Option<u64> {
    let has_length = |it: Operand| it.is_text() || it.kind == "list";
    Some(match (name, operands) {
        ("_?_:_", &[_, a, b]) => a.size.max(b.size),
        ("_+_", &[a, b]) if has_length(a) && has_length(b) => a.size.saturating_add(b.size),
        ("string", &[a]) if matches!(a.kind, "bytes" | "dyn") => a.size,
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

//! Costs in Kubernetes' units, shared by the estimate (maximum sizes) and the evaluation (actual sizes). A variable or
//! field costs 1, and a literal 0.

use super::ast::Macro;

pub(super) const LIST_CREATION: u64 = 10;
pub(super) const MAP_CREATION: u64 = 30;

/// The properties of an operand that determine a call's cost.
#[derive(Debug, Clone, Copy)]
pub(super) struct Operand {
    /// The name of its type.
    pub(super) type_name: &'static str,
    /// Its length in characters, bytes, items or entries.
    pub(super) size: u64,
    /// The size of its items, where they are strings or bytes.
    pub(super) item_size: u64,
}

impl Operand {
    fn may_have_type(self, type_name: &str) -> bool {
        self.type_name == type_name || self.type_name == "dyn"
    }

    pub(super) fn is_text(self) -> bool {
        self.may_have_type("string") || self.may_have_type("bytes")
    }
}

/// Multiplies in floating point, because the rounding matters at the cost limits.
fn scale_cost(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}

/// Returns the cost of one string traversal.
fn traversal_cost(size: u64) -> u64 {
    scale_cost(size, 0.1)
}

/// The length of a list of strings once they are joined.
pub(super) fn joined_length(list: Operand, separator: &[Operand]) -> u64 {
    let separator_bytes = separator
        .first()
        .map_or(0, |it| it.size.saturating_mul(list.size.saturating_sub(1)));
    list.size
        .saturating_mul(list.item_size)
        .saturating_add(separator_bytes)
}

/// Returns the cost of a call, excluding its operands.
pub(super) fn call_cost(name: &str, operands: &[Operand]) -> u64 {
    let parse_cost = |operand: Operand| {
        if operand.is_text() {
            traversal_cost(operand.size)
        } else {
            0
        }
    };
    match (name, operands) {
        ("_&&_" | "_||_" | "_?_:_", _) => 0,
        ("_==_", &[a, _])
            if matches!(
                a.type_name,
                "kubernetes.Quantity" | "kubernetes.Semver" | "kubernetes.URL"
            ) =>
        {
            1
        }
        ("_==_", &[a, _]) if matches!(a.type_name, "net.IP" | "net.CIDR" | "kubernetes.NamedFormat") => 1,
        ("_==_" | "_!=_", &[a, b]) => traversal_cost(a.size.min(b.size)),
        ("_<_" | "_<=_" | "_>_" | "_>=_", &[a, b]) if a.is_text() && b.is_text() => {
            traversal_cost(a.size.min(b.size))
        }
        ("_+_", &[a, b]) if a.is_text() && b.is_text() => traversal_cost(a.size.saturating_add(b.size)),
        ("@in", &[_, list]) if list.may_have_type("list") => list.size,
        ("bytes" | "ip", &[a]) if a.may_have_type("string") => traversal_cost(a.size),
        ("string", &[a]) if a.may_have_type("bytes") => traversal_cost(a.size),
        ("startsWith" | "endsWith", &[_, part]) => traversal_cost(part.size),
        ("contains", &[a, part]) => traversal_cost(a.size).saturating_mul(traversal_cost(part.size)),
        ("matches" | "find" | "findAll", &[a, pattern, ..]) => {
            traversal_cost(a.size.saturating_add(1)).saturating_mul(scale_cost(pattern.size, 0.25))
        }
        ("isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf", &[list, ..])
            if list.type_name == "list" =>
        {
            list.size.saturating_mul(1 + traversal_cost(list.item_size))
        }
        (
            "indexOf" | "lastIndexOf" | "lowerAscii" | "upperAscii" | "substring" | "trim" | "format",
            &[a, ..],
        )
        | (
            "url" | "cidr" | "isIP" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver",
            &[a, ..],
        )
        | ("strings.quote", &[a]) => traversal_cost(a.size),
        ("replace" | "split" | "ip.isCanonical", &[a, ..]) => scale_cost(a.size, 0.2),
        ("join", [list, separator @ ..]) => traversal_cost(joined_length(*list, separator)),
        ("containsIP", &[_, other]) => 4 + parse_cost(other),
        ("containsCIDR", &[_, other]) => 7 + parse_cost(other),
        ("validate", &[_, text]) => traversal_cost(text.size).saturating_mul(32),
        ("sets.contains" | "sets.intersects", &[a, b]) => a.size.saturating_mul(b.size).saturating_add(1),
        ("sets.equivalent", &[a, b]) => scale_cost(a.size.saturating_mul(b.size), 2.0).saturating_add(1),
        _ => 1,
    }
}

/// The cost of a macro, excluding its subexpressions.
pub(super) struct LoopCost {
    pub(super) once: u64,
    /// The cost per visited element.
    pub(super) per_element: u64,
    /// The cost per element that contributes to the result.
    pub(super) per_result: u64,
}

pub(super) fn macro_cost(macro_kind: Macro) -> LoopCost {
    let (once, per_element, per_result) = match macro_kind {
        Macro::All => (1, 3, 0),
        Macro::Exists => (1, 4, 0),
        Macro::ExistsOne => (2, 0, 2),
        Macro::Filter => (LIST_CREATION + 1, 0, LIST_CREATION + 3),
        Macro::Map | Macro::SortBy => (LIST_CREATION + 1, 0, LIST_CREATION + 2),
        Macro::TransformMap => (MAP_CREATION + 1, 0, 3),
        Macro::TransformMapEntry => (MAP_CREATION + 1, 0, 2),
        Macro::OptMap => (LIST_CREATION + 1, 0, 2),
        Macro::OptFlatMap => (LIST_CREATION + 1, 0, 1),
    };
    LoopCost {
        once,
        per_element,
        per_result,
    }
}

//! What things cost in Kubernetes' units. One list serves the estimate, which knows how large values can be, and the
//! evaluation, which knows how large they are. A variable or a field costs 1, a literal nothing.

use super::ast::Macro;

pub(super) const LIST: u64 = 10;
pub(super) const MAP: u64 = 30;

/// What a price depends on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Operand {
    /// The name of its type.
    pub(super) kind: &'static str,
    /// Its characters, bytes, items or entries.
    pub(super) size: u64,
    /// The size of its items, where they are strings or bytes.
    pub(super) item: u64,
}

impl Operand {
    fn may_be(self, kind: &str) -> bool {
        self.kind == kind || self.kind == "dyn"
    }

    pub(super) fn is_text(self) -> bool {
        self.may_be("string") || self.may_be("bytes")
    }
}

/// In floating point, whose rounding decides at the limits.
fn scaled(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}

/// Going once over a text.
fn pass(size: u64) -> u64 {
    scaled(size, 0.1)
}

/// The length of a list of strings once they are joined.
pub(super) fn joined(list: Operand, separator: &[Operand]) -> u64 {
    let gaps = separator
        .first()
        .map_or(0, |it| it.size.saturating_mul(list.size.saturating_sub(1)));
    list.size.saturating_mul(list.item).saturating_add(gaps)
}

/// A call, without what its operands cost.
pub(super) fn call(name: &str, operands: &[Operand]) -> u64 {
    let read = |it: Operand| if it.is_text() { pass(it.size) } else { 0 };
    match (name, operands) {
        ("_&&_" | "_||_" | "_?_:_", _) => 0,
        ("_==_", &[a, _])
            if matches!(
                a.kind,
                "kubernetes.Quantity" | "kubernetes.Semver" | "kubernetes.URL"
            ) =>
        {
            1
        }
        ("_==_", &[a, _]) if matches!(a.kind, "net.IP" | "net.CIDR" | "kubernetes.NamedFormat") => 1,
        ("_==_" | "_!=_", &[a, b]) => pass(a.size.min(b.size)),
        ("_<_" | "_<=_" | "_>_" | "_>=_", &[a, b]) if a.is_text() && b.is_text() => pass(a.size.min(b.size)),
        ("_+_", &[a, b]) if a.is_text() && b.is_text() => pass(a.size.saturating_add(b.size)),
        ("@in", &[_, list]) if list.may_be("list") => list.size,
        ("bytes" | "ip", &[a]) if a.may_be("string") => pass(a.size),
        ("string", &[a]) if a.may_be("bytes") => pass(a.size),
        ("startsWith" | "endsWith", &[_, part]) => pass(part.size),
        ("contains", &[a, part]) => pass(a.size).saturating_mul(pass(part.size)),
        ("matches" | "find" | "findAll", &[a, pattern, ..]) => {
            pass(a.size.saturating_add(1)).saturating_mul(scaled(pattern.size, 0.25))
        }
        ("isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf", &[list, ..])
            if list.kind == "list" =>
        {
            list.size.saturating_mul(1 + pass(list.item))
        }
        (
            "indexOf" | "lastIndexOf" | "lowerAscii" | "upperAscii" | "substring" | "trim" | "format",
            &[a, ..],
        )
        | (
            "url" | "cidr" | "isIP" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver",
            &[a, ..],
        )
        | ("strings.quote", &[a]) => pass(a.size),
        ("replace" | "split" | "ip.isCanonical", &[a, ..]) => scaled(a.size, 0.2),
        ("join", [list, separator @ ..]) => pass(joined(*list, separator)),
        ("containsIP", &[_, other]) => 4 + read(other),
        ("containsCIDR", &[_, other]) => 7 + read(other),
        ("validate", &[_, text]) => pass(text.size).saturating_mul(32),
        ("sets.contains" | "sets.intersects", &[a, b]) => a.size.saturating_mul(b.size).saturating_add(1),
        ("sets.equivalent", &[a, b]) => scaled(a.size.saturating_mul(b.size), 2.0).saturating_add(1),
        _ => 1,
    }
}

/// What a macro costs besides its parts.
pub(super) struct Loop {
    pub(super) once: u64,
    /// For each element that it looks at.
    pub(super) each: u64,
    /// For each element that counts towards its result.
    pub(super) kept: u64,
}

pub(super) fn of_macro(which: Macro) -> Loop {
    let (once, each, kept) = match which {
        Macro::All => (1, 3, 0),
        Macro::Exists => (1, 4, 0),
        Macro::ExistsOne => (2, 0, 2),
        Macro::Filter => (LIST + 1, 0, LIST + 3),
        Macro::Map | Macro::SortBy => (LIST + 1, 0, LIST + 2),
        Macro::TransformMap => (MAP + 1, 0, 3),
        Macro::TransformMapEntry => (MAP + 1, 0, 2),
        Macro::OptMap => (LIST + 1, 0, 2),
        Macro::OptFlatMap => (LIST + 1, 0, 1),
    };
    Loop { once, each, kept }
}

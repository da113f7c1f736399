//! Warnings for values that look like a regular expression or a CIDR range. They are not refused, because fields such
//! as an Ingress's path or a node's `podCIDR` hold just such text.

use std::net::IpAddr;
use std::sync::LazyLock;

use regex::Regex;

use super::words::{Symbol, Term, Token, symbols, tokenize};
use crate::compare::compile_regex;

/// Returns at most one regex warning and one CIDR warning, each for the first such term.
pub(crate) fn lookalike_warnings(text: &str) -> Vec<String> {
    let tokens = tokenize(text).unwrap_or_default();
    let warning = |detect: fn(&Term<'_>) -> bool, syntax: &str, advice: &str| {
        tokens.iter().find_map(|token| {
            let Token::Term(term) = token else { return None };
            detect(term).then(|| {
                format!("{:.100} is not read as {syntax}: {advice}; quote the value to match it as text without this warning", term.text)
            })
        })
    };
    let warnings = [
        warning(
            has_regex,
            "a regular expression",
            "write * for any text and commas between alternatives",
        ),
        warning(has_cidr, "an address range", "write a prefix such as 10.1.*"),
    ];
    warnings.into_iter().flatten().collect()
}

/// Returns the term's values, including those of selectors in its path such as `[type=Ready]`. Each quoted character
/// is replaced by `_`, so that it is not mistaken for special syntax.
fn values(term: &Term<'_>) -> Vec<String> {
    let masked = |(c, is_quoted): Symbol| if is_quoted { '_' } else { c };
    let key: String = symbols(term.key.unwrap_or_default())
        .flatten()
        .map(|(_, it)| masked(it))
        .collect();
    let value: String = term.value.iter().copied().map(masked).collect();
    let selected = key
        .split('=')
        .skip(1)
        .filter_map(|it| it.split([']', ',']).next());
    selected
        .chain(value.split([',', '=', '!']))
        .map(str::to_owned)
        .collect()
}

fn has_regex(term: &Term<'_>) -> bool {
    static SYNTAX: LazyLock<Regex> = LazyLock::new(|| compile_regex(r"^[~^]|[$+]$|[|?\[]|\{[0-9]|[.)][*+]"));
    /// The glob for a version or an address, such as `1.26.*`.
    static NUMERIC_GLOB: LazyLock<Regex> = LazyLock::new(|| compile_regex(r"(^|[:.*/])v?[0-9]+(\.\*)+"));
    let is_name = matches!(
        term.key,
        None | Some("name" | "ns" | "namespace" | "cluster" | "image" | "label" | "status")
    );
    let unescaped = term.text.replace(r"\\", "");
    [r"\d", r"\w", r"\s", r"\b"]
        .iter()
        .any(|class| unescaped.contains(class))
        || values(term).iter().any(|value| {
            SYNTAX.is_match(&NUMERIC_GLOB.replace_all(value, "_"))
                || is_name && value.starts_with('/') && value.ends_with('/')
        })
}

fn has_cidr(term: &Term<'_>) -> bool {
    values(term)
        .iter()
        .filter_map(|it| it.split_once('/'))
        .any(|(address, bits)| address.parse::<IpAddr>().is_ok() && bits.parse::<u8>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regular_expressions_and_ranges_get_a_warning_and_globs_do_not() {
        for (terms, expected) in [
            (
                r"^web name:web$ name:web-.* name:web-1.* ns:a|b image:.*log4j.+ name:web-[0-9] name:a{2} name:web-\d",
                "expression",
            ),
            (
                "name:/web/ name:we? label:app=~web -label:app!=^a spec.containers[name=^a].image:b (ns:a,^b)",
                "expression",
            ),
            (
                "10.0.0.0/8 status.podIP:!10.0.0.0/8 status.podIP:a,fd00::/8 status.addresses[address=10.0.0.0/8]:*",
                "range",
            ),
            (
                "image:nginx:1.* status.podIP:10.*.*.* a.b:v1.28.3+k3s1 a.b:*.corp.io a.b:/var/ image:10.0.0.1/web",
                "",
            ),
            (
                r"a.b:'^a|b$' spec.podCIDR:'10.0.0.0/24' name:a\.* a[0].b[c=d].e[]:f status:0/* a.b:C:\\data",
                "",
            ),
        ] {
            for term in terms.split(' ') {
                let warnings = lookalike_warnings(term).concat();
                assert!(
                    warnings.contains(expected) && warnings.is_empty() == expected.is_empty(),
                    "{term}: {warnings}"
                );
            }
        }
    }
}

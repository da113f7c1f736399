//! Parses the flag `--feature-gates`: comma-separated `NAME=true|false` pairs.

use std::collections::BTreeMap;
use std::fmt;

/// All of Clusternet's gates. Every role accepts all of them, so that one list serves all roles, and ignores those that
/// it does not support.
pub const KNOWN: [&str; 13] = [
    "AllBeta",
    "AppPusher",
    "ClusterInit",
    "Deployer",
    "FailOver",
    "FeasibleClustersToleration",
    "FeedInUseProtection",
    "FeedInventory",
    "MultiClusterService",
    "Predictor",
    "Recovery",
    "ShadowAPI",
    "SocketConnection",
];
/// The gate that sets all of a role's gates that are not listed by name.
const ALL: &str = "AllAlpha";

/// An error in a list of feature gates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GateError {
    /// The item is not `NAME=true` or `NAME=false`.
    Malformed(String),
    /// The gate does not exist.
    Unknown {
        name: String,
        /// The role's gates, separated by commas.
        supported: String,
    },
}

impl fmt::Display for GateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(pair) => write!(f, "--feature-gates: {pair:?} is not NAME=true or NAME=false"),
            Self::Unknown { name, supported } => {
                write!(
                    f,
                    "--feature-gates: unknown feature gate {name:?}; this role has {supported}"
                )
            }
        }
    }
}

impl std::error::Error for GateError {}

/// Parses a list and returns the values that it sets for the supported gates. A named gate overrides `AllAlpha`
/// regardless of order.
///
/// # Errors
/// The first invalid pair.
pub fn parse<'a>(text: &str, supported: &[&'a str]) -> Result<BTreeMap<&'a str, bool>, GateError> {
    let (mut all, mut named) = (BTreeMap::new(), BTreeMap::new());
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let (name, enabled) = match pair.split_once('=') {
            Some((name, "true")) => (name, true),
            Some((name, "false")) => (name, false),
            Some(_) | None => return Err(GateError::Malformed(pair.to_owned())),
        };
        if name == ALL {
            all = supported.iter().map(|gate| (*gate, enabled)).collect();
        } else if let Some(gate) = supported.iter().find(|gate| **gate == name) {
            named.insert(*gate, enabled);
        } else if !KNOWN.contains(&name) {
            return Err(GateError::Unknown {
                name: name.to_owned(),
                supported: supported.join(", "),
            });
        }
    }
    all.extend(named);
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_gates_that_a_role_supports() {
        let supported = ["ClusterInit", "FeedInventory"];
        let parse_gates = |text: &str| {
            let gates = parse(text, &supported).map_err(|error| error.to_string())?;
            Ok(gates.into_iter().collect::<Vec<_>>())
        };
        for (text, expected) in [
            ("", Ok(vec![])),
            (
                "FeedInventory=false, Recovery=true,",
                Ok(vec![("FeedInventory", false)]),
            ),
            (
                "ClusterInit=false,AllAlpha=true",
                Ok(vec![("ClusterInit", false), ("FeedInventory", true)]),
            ),
            (
                "ClusterInit",
                Err("--feature-gates: \"ClusterInit\" is not NAME=true or NAME=false".to_owned()),
            ),
            (
                "Init=true",
                Err(
                    "--feature-gates: unknown feature gate \"Init\"; this role has ClusterInit, FeedInventory"
                        .to_owned(),
                ),
            ),
        ] {
            assert_eq!(parse_gates(text), expected, "{text:?}");
        }
    }
}

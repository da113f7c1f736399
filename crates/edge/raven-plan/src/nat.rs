//! NAT types (RFC 3489, section 5), and the pairs of types for which hole punching works.

/// How a NAT maps and filters UDP.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum NatType {
    /// Not detected.
    #[default]
    Undefined,
    /// The node's own address is its public address.
    None,
    /// One mapping for all destinations, with no inbound filtering.
    FullCone,
    /// One mapping; only addresses that the node has sent to may send to it.
    RestrictedCone,
    /// One mapping; only addresses and ports that the node has sent to may send to it.
    PortRestrictedCone,
    /// One mapping for each destination.
    Symmetric,
}

/// The values of `natType` that Raven writes.
const NAT_TYPE_NAMES: [(NatType, &str); 6] = [
    (NatType::Undefined, "Undefined"),
    (NatType::None, "Not behind a NAT"),
    (NatType::FullCone, "Full cone NAT"),
    (NatType::RestrictedCone, "Restricted cone NAT"),
    (NatType::PortRestrictedCone, "Port Restricted cone NAT"),
    (NatType::Symmetric, "Symmetric NAT"),
];

impl NatType {
    /// Parses `natType`, ignoring case. Anything unknown is [`NatType::Undefined`].
    pub fn parse(text: &str) -> Self {
        let entry = NAT_TYPE_NAMES
            .iter()
            .find(|(_, name)| name.eq_ignore_ascii_case(text.trim()));
        entry.map_or(Self::Undefined, |(nat, _)| *nat)
    }

    /// Returns the `natType` value.
    pub fn name(self) -> &'static str {
        NAT_TYPE_NAMES[self as usize].1
    }

    /// Whether nodes behind these two NATs can reach each other by sending at the same time.
    pub fn can_punch_hole(self, other: Self) -> bool {
        !matches!(
            (self, other),
            (Self::Undefined, _)
                | (_, Self::Undefined)
                | (Self::Symmetric, Self::Symmetric | Self::PortRestrictedCone)
                | (Self::PortRestrictedCone, Self::Symmetric)
        )
    }
}

//! Decides whether an IP address is meaningful beyond its own host or link.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Returns whether an address is routable: not unspecified, loopback, link-local, multicast, broadcast, or IPv4
/// embedded in IPv6.
pub fn is_routable(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => is_routable_v4(address),
        IpAddr::V6(address) => is_routable_v6(address),
    }
}

fn is_routable_v4(address: Ipv4Addr) -> bool {
    let is_in_zero_network = address.octets()[0] == 0;
    !(is_in_zero_network
        || address.is_loopback()
        || address.is_link_local()
        || address.is_multicast()
        || address.is_broadcast())
}

fn is_routable_v6(address: Ipv6Addr) -> bool {
    // Matches IPv4-mapped and IPv4-compatible addresses, including `::` and `::1`.
    let embeds_ipv4 = address.to_ipv4().is_some();
    !(embeds_ipv4 || address.is_unicast_link_local() || address.is_multicast())
}

#[cfg(test)]
mod tests {
    use super::is_routable;

    #[test]
    fn classifies_routable_addresses() {
        for (address, expected) in [
            ("10.0.0.1", true),
            ("203.0.113.7", true),
            ("fd00::1", true),
            ("0.1.2.3", false),
            ("127.9.9.9", false),
            ("169.254.169.254", false),
            ("224.0.0.1", false),
            ("255.255.255.255", false),
            ("::", false),
            ("::1", false),
            ("::ffff:10.0.0.1", false),
            ("fe80::1", false),
            ("ff02::1", false),
        ] {
            assert_eq!(is_routable(address.parse().unwrap()), expected, "{address}");
        }
    }
}

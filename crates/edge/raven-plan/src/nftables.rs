//! The nftables table: a fixed number of rules over sets of subnets.
//!
//! The sets are anonymous. A named set that nft 1.1.2 or later has written crashes every older `nft` on the host, such as
//! kube-proxy's and Calico's (kubernetes/kubernetes#136786).

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use crate::network::{TUNNEL_LINK, VXLAN_LINK};

/// The packet mark with which kube-proxy requests masquerading.
const MASQUERADE_MARK: &str = "0x4000";
/// The kernel rejects a NAT chain at an earlier priority.
const FIRST_NAT_PRIORITY: i32 = -199;

/// Renders the table body. `source` is a local address that other regions can route replies to.
///
/// The table keeps the CNI from masquerading cross-region traffic. An `accept` rule cannot do that, because the CNI's
/// rules are in another table. Instead, this chain runs first and translates each source address to itself. Only the
/// first source NAT of a connection takes effect.
pub(crate) fn table(local: &[Ipv4Net], remote: &[Ipv4Net], source: Option<Ipv4Addr>) -> String {
    let keep_source = format!("meta mark & {MASQUERADE_MARK} == 0 snat to ip saddr");
    let mut rules = Vec::new();
    if let Some(remote) = anonymous_set(remote) {
        if let Some(local) = anonymous_set(local) {
            rules.push(format!("ip saddr {local} ip daddr {remote} {keep_source}"));
            rules.push(format!("ip saddr {remote} ip daddr {local} {keep_source}"));
        }
        // Translate any other source address to `source`, because the other region could not route replies back to it.
        // The client of a NodePort is an example.
        rules.extend(source.map(|source| format!("ip daddr {remote} snat to {source}")));
    }
    let rules = rules.join("\n  ");
    format!(
        "chain keep_source {{
  type nat hook postrouting priority {FIRST_NAT_PRIORITY}; policy accept;
  {rules}
}}
chain clamp_mss {{
  type filter hook forward priority -150; policy accept;
  oifname {{ \"{TUNNEL_LINK}\", \"{VXLAN_LINK}\" }} tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu
}}
"
    )
}

/// Renders an anonymous set, or returns `None` for no subnets, because a set cannot be empty.
fn anonymous_set(subnets: &[Ipv4Net]) -> Option<String> {
    let elements: Vec<String> = subnets.iter().map(Ipv4Net::to_string).collect();
    (!elements.is_empty()).then(|| format!("{{ {} }}", elements.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_are_anonymous_and_non_empty() {
        let (subnets, source) = (["10.0.0.0/24".parse().unwrap()], Some(Ipv4Addr::LOCALHOST));
        for (local, remote, rules) in [
            (&subnets[..], &subnets[..], 3),
            (&[], &subnets, 1),
            (&subnets, &[], 0),
        ] {
            let table = table(local, remote, source);
            assert_eq!(table.matches("snat").count(), rules, "{table}");
            assert!(
                !table.contains('@') && !table.lines().any(|line| line.starts_with("set")),
                "{table}"
            );
        }
    }
}

//! The nftables table: two sets of subnets and a fixed number of rules.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use crate::network::{TUNNEL_LINK, VXLAN_LINK};

/// The mark by which kube-proxy asks for masquerading.
const MASQUERADE_MARK: &str = "0x4000";

/// The body of the table. `source` is an address of this node that other regions can answer.
///
/// `accept` would not stop the CNI's masquerading, which is in another table. But only the first source NAT of a
/// connection counts, so this chain runs earlier and translates the source to itself.
pub(crate) fn table(local: &[Ipv4Net], remote: &[Ipv4Net], source: Option<Ipv4Addr>) -> String {
    let (local, remote) = (set("local_subnets", local), set("remote_subnets", remote));
    let unmarked = format!("meta mark & {MASQUERADE_MARK} == 0");
    // A client of a NodePort, for example, has an address that the other region does not route back.
    let others = source.map(|source| format!("ip daddr @remote_subnets snat to {source}"));
    let others = others.unwrap_or_default();
    format!(
        "{local}{remote}\
chain keep_source {{
  type nat hook postrouting priority 90; policy accept;
  ip saddr @local_subnets ip daddr @remote_subnets {unmarked} snat to ip saddr
  ip saddr @remote_subnets ip daddr @local_subnets {unmarked} snat to ip saddr
  {others}
}}
chain clamp_mss {{
  type filter hook forward priority -150; policy accept;
  oifname {{ \"{TUNNEL_LINK}\", \"{VXLAN_LINK}\" }} tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu
}}
"
    )
}

fn set(name: &str, subnets: &[Ipv4Net]) -> String {
    let elements: Vec<String> = subnets.iter().map(Ipv4Net::to_string).collect();
    let elements = if elements.is_empty() {
        String::new()
    } else {
        format!(" elements = {{ {} }};", elements.join(", "))
    };
    format!("set {name} {{ type ipv4_addr; flags interval;{elements} }}\n")
}

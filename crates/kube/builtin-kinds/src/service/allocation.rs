//! Allocates a Service's cluster IP and node ports. Entry: [`Pool::assign`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;

use machinery::Cause;
use serde_json::{Value, json};

use super::{
    allocates_node_ports, families, has_cluster_ip, may_have_node_ports, needs_health_check_node_port,
    node_ports, ports, sync_cluster_ips,
};
use crate::formats::parse_ip;
use crate::ip::parse_network;
use crate::{items_mut, set_field};

const NODE_PORTS: Range<u32> = 30_000..32_768;
/// The size of the static band: the lowest node ports, which are allocated last so that explicit requests find them
/// free (KEP-3668).
const STATIC_BAND_PORTS: u32 = 86;

/// An address or port that only one Service can hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// A cluster IP.
    Address(Ipv4Addr),
    /// A port on every node, for all protocols.
    NodePort(u32),
}

impl Claim {
    /// Parses a cluster IP. Returns `None` unless it is IPv4.
    pub fn address(text: &str) -> Option<Self> {
        ipv4(parse_ip(text)?).map(Self::Address)
    }
}

fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Returns the cluster IP and node ports allocated to a stored Service.
pub fn claims(spec: &Value) -> impl Iterator<Item = Claim> + use<> {
    let numbers = allocated_node_ports(spec)
        .into_iter()
        .chain(spec["healthCheckNodePort"].as_i64());
    let ports = numbers
        .filter_map(|number| u32::try_from(number).ok())
        .map(Claim::NodePort);
    ports.chain(spec["clusterIP"].as_str().and_then(Claim::address))
}

/// Returns a Service's allocated node ports. An ExternalName Service may list some, but holds none.
fn allocated_node_ports(spec: &Value) -> BTreeSet<i64> {
    if may_have_node_ports(spec) {
        node_ports(spec)
    } else {
        BTreeSet::new()
    }
}

/// The reason why allocation failed.
#[derive(Debug, Clone)]
pub enum AllocationError {
    /// Some fields request invalid or unavailable values.
    Invalid(Vec<Cause>),
    /// A failure that Kubernetes reports as an internal error, without a field.
    Failed(String),
    /// An update names this node port twice for one protocol, which Kubernetes rejects without a reason.
    DuplicatePort(i64),
}

/// The cluster IPs and node ports to allocate from.
#[derive(Debug, Clone, Copy)]
pub struct Pool<'a> {
    /// The Service CIDRs, in allocation order. IPv6 ones are skipped.
    pub networks: &'a [String],
    /// The values that are already allocated.
    pub taken: &'a BTreeSet<Claim>,
    /// The random offset at which the search for a free value starts.
    pub random: u32,
    /// Whether this is a dry run, which assigns placeholders instead of free values. The cluster IP is then the
    /// network's own address, and a node port is the one after the highest assigned so far.
    pub dry_run: bool,
}

impl Pool<'_> {
    /// Allocates a Service's cluster IP and node ports, and returns the new allocations. `old_spec` is the stored
    /// spec, or null on create.
    ///
    /// # Errors
    /// The first allocation that fails. The spec is then partly modified.
    pub fn assign(self, spec: &mut Value, old_spec: &Value) -> Result<BTreeSet<Claim>, AllocationError> {
        let mut allocation = Allocation {
            pool: self,
            named: claims(old_spec).chain(claims(spec)).collect(),
            allocated: BTreeSet::new(),
        };
        if old_spec.is_null() {
            sync_cluster_ips(spec, old_spec);
        }
        if has_cluster_ip(spec) {
            families::resolve_ip_families(spec, old_spec)?;
            // A Service created through `status` gets no cluster IP until it requests one.
            let needs_cluster_ip =
                old_spec.is_null() || !has_cluster_ip(old_spec) || !spec["clusterIP"].is_null();
            if needs_cluster_ip && old_spec["clusterIP"].is_null() && spec["clusterIP"] != "None" {
                allocation.allocate_cluster_ip(spec)?;
            }
        }
        if may_have_node_ports(spec) {
            allocation.allocate_node_ports(spec, old_spec)?;
        }
        if needs_health_check_node_port(spec) && old_spec["healthCheckNodePort"].is_null() {
            allocation.allocate_health_check_port(spec)?;
        }
        Ok(allocation.allocated)
    }
}

/// The values allocated to one Service so far.
struct Allocation<'a> {
    pool: Pool<'a>,
    /// The values that the Service holds or requests. The search for a free value skips them, whatever is taken.
    named: BTreeSet<Claim>,
    allocated: BTreeSet<Claim>,
}

impl Allocation<'_> {
    fn try_allocate(&mut self, claim: Claim) -> bool {
        !self.pool.taken.contains(&claim) && self.allocated.insert(claim)
    }

    /// Allocates a free number from `range`. The first `reserved` numbers of the range are used only if all others are
    /// taken.
    fn allocate_from_range(
        &mut self,
        range: Range<u32>,
        reserved: u32,
        claim: fn(u32) -> Claim,
    ) -> Option<u32> {
        let dynamic_start = range.start.saturating_add(reserved).min(range.end);
        let start = dynamic_start
            + self
                .pool
                .random
                .checked_rem(range.end - dynamic_start)
                .unwrap_or(0);
        (start..range.end)
            .chain(dynamic_start..start)
            .chain(range.start..dynamic_start)
            .find(|number| !self.named.contains(&claim(*number)) && self.try_allocate(claim(*number)))
    }

    fn allocate_cluster_ip(&mut self, spec: &mut Value) -> Result<(), AllocationError> {
        let mut ranges = self
            .pool
            .networks
            .iter()
            .filter_map(|network| host_range(network));
        if let Some(requested) = spec["clusterIP"].as_str().and_then(parse_ip).and_then(ipv4) {
            let why = if !ranges.any(|range| range.contains(&requested.to_bits())) {
                "the provided network does not match the current range"
            } else if self.pool.dry_run || self.try_allocate(Claim::Address(requested)) {
                return Ok(());
            } else {
                "provided IP is already allocated"
            };
            let why = format!("failed to allocate IP {requested}: {why}");
            return Err(AllocationError::Invalid(vec![Cause::invalid(
                "spec.clusterIPs",
                &spec["clusterIPs"],
                &why,
            )]));
        }
        let free_address = ranges.find_map(|range| {
            if self.pool.dry_run {
                return Some(range.start - 1);
            }
            // The static band that KEP-3070 reserves for well-known addresses.
            let reserved = (range.end - range.start).div_ceil(16).clamp(16, 256);
            self.allocate_from_range(range, reserved, |bits| Claim::Address(bits.into()))
        });
        let address = Ipv4Addr::from(free_address.ok_or_else(|| range_full_error("serviceIP"))?).to_string();
        set_field(spec, "clusterIPs", json!([address]));
        set_field(spec, "clusterIP", address);
        Ok(())
    }

    fn allocate_node_ports(&mut self, spec: &mut Value, old_spec: &Value) -> Result<(), AllocationError> {
        let (auto_allocates, is_new) = (allocates_node_ports(spec), old_spec.is_null());
        // On create, only entries with the same port number may share a node port.
        let sharing_key = |port: &Value| port["port"].as_i64().filter(|_| is_new);
        let mut node_port_by_service_port: BTreeMap<i64, i64> = ports(spec)
            .rev()
            .filter_map(|port| sharing_key(port).zip(port["nodePort"].as_i64()))
            .collect();
        let mut owned_ports: BTreeSet<_> = allocated_node_ports(old_spec)
            .into_iter()
            .map(|number| (None, number))
            .collect();
        let mut seen_ports = BTreeSet::new();
        for (index, port) in items_mut(spec, &["ports"]).enumerate() {
            let (sharing_key, requested_port) = (sharing_key(port), port["nodePort"].as_i64());
            if requested_port.is_none() && !auto_allocates {
                continue;
            }
            let number =
                match requested_port.or_else(|| node_port_by_service_port.get(&sharing_key?).copied()) {
                    Some(number) if owned_ports.contains(&(sharing_key, number)) => number,
                    Some(number) => self.allocate_requested_port(number).map_err(|why| {
                        let path = format!("spec.ports[{index}].nodePort");
                        AllocationError::Invalid(vec![Cause::invalid(&path, &json!(number), why)])
                    })?,
                    None => {
                        let number = self.allocate_any_port()?;
                        node_port_by_service_port.extend(sharing_key.zip(Some(number)));
                        number
                    }
                };
            if !is_new && !seen_ports.insert((number, port["protocol"].to_string())) {
                return Err(AllocationError::DuplicatePort(number));
            }
            owned_ports.insert((sharing_key, number));
            set_field(port, "nodePort", number);
        }
        Ok(())
    }

    fn allocate_health_check_port(&mut self, spec: &mut Value) -> Result<(), AllocationError> {
        let number = match spec["healthCheckNodePort"].as_i64() {
            Some(number) => self.allocate_requested_port(number).map_err(|why| {
                AllocationError::Failed(format!(
                    "failed to allocate requested HealthCheck NodePort {number}: {why}"
                ))
            })?,
            None => self.allocate_any_port()?,
        };
        set_field(spec, "healthCheckNodePort", number);
        Ok(())
    }

    fn allocate_requested_port(&mut self, number: i64) -> Result<i64, &'static str> {
        let port = u32::try_from(number)
            .ok()
            .filter(|port| NODE_PORTS.contains(port));
        let port =
            port.ok_or("provided port is not in the valid range. The range of valid ports is 30000-32767")?;
        self.try_allocate(Claim::NodePort(port))
            .then_some(number)
            .ok_or("provided port is already allocated")
    }

    fn allocate_any_port(&mut self) -> Result<i64, AllocationError> {
        if self.pool.dry_run {
            let port = match self.allocated.last() {
                Some(Claim::NodePort(highest)) => highest + 1,
                Some(Claim::Address(_)) | None => NODE_PORTS.end + 1,
            };
            self.allocated.insert(Claim::NodePort(port));
            return Ok(port.into());
        }
        self.allocate_from_range(NODE_PORTS, STATIC_BAND_PORTS, Claim::NodePort)
            .map(i64::from)
            .ok_or_else(|| range_full_error("nodePort"))
    }
}

fn range_full_error(resource: &str) -> AllocationError {
    AllocationError::Failed(format!("failed to allocate a {resource}: range is full"))
}

/// Returns the addresses of an IPv4 CIDR, except the first and the last.
fn host_range(network: &str) -> Option<Range<u32>> {
    let network = parse_network(network)?;
    let (first, last) = (ipv4(network.addr())?, ipv4(network.broadcast())?);
    (network.prefix_len() < 31).then(|| first.to_bits() + 1..last.to_bits())
}

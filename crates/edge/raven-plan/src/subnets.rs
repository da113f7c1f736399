//! A map from disjoint subnets to values.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

/// Disjoint subnets with a value each. Lookups take logarithmic time.
#[derive(Debug, Clone)]
pub struct SubnetMap<T> {
    by_network_address: BTreeMap<Ipv4Addr, (Ipv4Net, T)>,
}

impl<T> Default for SubnetMap<T> {
    fn default() -> Self {
        Self {
            by_network_address: BTreeMap::new(),
        }
    }
}

impl<T> SubnetMap<T> {
    /// Adds a subnet, which must overlap none of the others.
    pub fn insert(&mut self, subnet: Ipv4Net, value: T) {
        self.by_network_address.insert(subnet.network(), (subnet, value));
    }

    /// The value of the subnet that contains an address.
    pub fn get(&self, address: Ipv4Addr) -> Option<&T> {
        self.overlapping(address.into()).map(|(_, value)| value)
    }

    /// Returns any entry that overlaps `subnet`.
    pub fn overlapping(&self, subnet: Ipv4Net) -> Option<&(Ipv4Net, T)> {
        self.all_overlapping(subnet).next()
    }

    pub(crate) fn all_overlapping(&self, subnet: Ipv4Net) -> impl Iterator<Item = &(Ipv4Net, T)> {
        let below = self
            .by_network_address
            .range(..=subnet.broadcast())
            .rev()
            .map(|(_, entry)| entry);
        below.take_while(move |(other, _)| other.broadcast() >= subnet.network())
    }

    /// Adds a subnet and removes the entries that it contains. Does nothing if an existing entry contains the subnet.
    pub(crate) fn merge(&mut self, subnet: Ipv4Net, value: T) {
        while let Some(&(other, _)) = self.overlapping(subnet) {
            if other.contains(&subnet) {
                return;
            }
            self.by_network_address.remove(&other.network());
        }
        self.insert(subnet, value);
    }
}

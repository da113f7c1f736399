//! A map from disjoint subnets to values.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

/// Disjoint subnets with a value each. Lookups take logarithmic time.
#[derive(Debug, Clone)]
pub struct SubnetMap<T>(BTreeMap<Ipv4Addr, (Ipv4Net, T)>);

impl<T> Default for SubnetMap<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> SubnetMap<T> {
    /// Adds a subnet, which must overlap none of the others.
    pub fn insert(&mut self, subnet: Ipv4Net, value: T) {
        self.0.insert(subnet.network(), (subnet, value));
    }

    /// The value of the subnet that contains an address.
    pub fn get(&self, address: Ipv4Addr) -> Option<&T> {
        self.overlapping(address.into()).map(|(_, value)| value)
    }

    /// One of the entries that share an address with `subnet`.
    pub fn overlapping(&self, subnet: Ipv4Net) -> Option<&(Ipv4Net, T)> {
        let (_, last) = self.0.range(..=subnet.broadcast()).next_back()?;
        (last.0.broadcast() >= subnet.network()).then_some(last)
    }
}

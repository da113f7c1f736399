//! Counts open connections by address. The last eighth is reserved for addresses that have few, so that one
//! unauthenticated client cannot hold them all.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Limits;

/// An address with this many connections gets none of the reserved ones.
const FEW: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Connections {
    total: usize,
    by_address: BTreeMap<IpAddr, usize>,
}

impl Connections {
    /// Counts a new connection if the limits allow it. A new `descriptor` has the lowest free number, so it shows how
    /// many files are open, including tunnels and other listeners' connections.
    pub(super) fn admit(&mut self, address: IpAddr, descriptor: usize, limits: &Limits) -> bool {
        let count = self.by_address.get(&address).copied().unwrap_or(0);
        let cap = |limit: usize| if count < FEW { limit } else { limit - limit / 8 };
        let has_capacity = self.total < cap(limits.connections) && descriptor < cap(limits.descriptors);
        if has_capacity {
            self.total += 1;
            self.by_address.insert(address, count + 1);
        }
        has_capacity
    }

    pub(super) fn close(&mut self, address: IpAddr) {
        self.total -= 1;
        if let Some(count @ 2..) = self.by_address.remove(&address) {
            self.by_address.insert(address, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_address_takes_the_reserved_connections() {
        let mut connections = Connections::default();
        let limits = Limits {
            connections: 160,
            descriptors: 800,
            ..Limits::default()
        };
        let addresses = [1, 2, 3, 4].map(|last| IpAddr::from([192, 0, 2, last]));
        let taken = addresses.map(|address| {
            (0..500)
                .filter(|_| connections.admit(address, 0, &limits))
                .count()
        });
        assert_eq!(taken, [140, FEW, 4, 0]);
        for (address, count) in addresses.into_iter().zip(taken) {
            (0..count).for_each(|_| connections.close(address));
        }
        assert_eq!((connections.total, connections.by_address.len()), (0, 0));
        for (descriptor, count) in [(800, 0), (700, FEW)] {
            assert_eq!(
                (0..500)
                    .filter(|_| connections.admit(addresses[0], descriptor, &limits))
                    .count(),
                count
            );
        }
    }
}

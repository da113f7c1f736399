//! How many connections are open, and from where. The last eighth is kept for addresses that have few: a stranger needs no
//! credential to hold a connection, and must not be able to hold them all.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Limits;

/// An address with so many gets none of the last eighth.
const FEW: usize = 16;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Open {
    all: usize,
    by_address: BTreeMap<IpAddr, usize>,
}

impl Open {
    /// Counts one more, if there is a place for it. A new `descriptor` has the lowest free number, so it tells how many
    /// files are open, with tunnels and other listeners' connections.
    pub(super) fn admit(&mut self, address: IpAddr, descriptor: usize, limits: &Limits) -> bool {
        let own = self.by_address.get(&address).copied().unwrap_or(0);
        let share = |most: usize| if own < FEW { most } else { most - most / 8 };
        let has_place = self.all < share(limits.connections) && descriptor < share(limits.descriptors);
        if has_place {
            self.all += 1;
            self.by_address.insert(address, own + 1);
        }
        has_place
    }

    /// Forgets one that was admitted.
    pub(super) fn close(&mut self, address: IpAddr) {
        self.all -= 1;
        if let Some(own @ 2..) = self.by_address.remove(&address) {
            self.by_address.insert(address, own - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_address_takes_the_last_places() {
        let mut open = Open::default();
        let limits = Limits {
            connections: 160,
            descriptors: 800,
            ..Limits::default()
        };
        let addresses = [1, 2, 3, 4].map(|last| IpAddr::from([192, 0, 2, last]));
        let taken = addresses.map(|address| (0..500).filter(|_| open.admit(address, 0, &limits)).count());
        assert_eq!(taken, [140, FEW, 4, 0]);
        for (address, count) in addresses.into_iter().zip(taken) {
            (0..count).for_each(|_| open.close(address));
        }
        assert_eq!((open.all, open.by_address.len()), (0, 0));
        for (descriptor, count) in [(800, 0), (700, FEW)] {
            assert_eq!(
                (0..500)
                    .filter(|_| open.admit(addresses[0], descriptor, &limits))
                    .count(),
                count
            );
        }
    }
}

//! Restricts the addresses at which a cluster's predictor may be queried without the tunnel. The cluster supplies the
//! address, so it must not be able to point the scheduler at the scheduler's private endpoints.

use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use machinery::address;

/// The allowed addresses. The default is all but loopback, link-local, multicast and unspecified addresses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DirectAccess {
    networks: Vec<Network>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network(IpNet);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a CIDR, such as 10.0.0.0/8 or fd00::/8")]
pub struct InvalidNetwork(String);

impl FromStr for Network {
    type Err = InvalidNetwork;

    fn from_str(text: &str) -> Result<Self, InvalidNetwork> {
        // Not `IpNet::from_str`, which accepts leading zeros in an IPv4 address.
        let read = || {
            let (address, bits) = text.split_once('/')?;
            IpNet::new(address.parse().ok()?, bits.parse().ok()?)
                .ok()
                .map(Self)
        };
        read().ok_or_else(|| InvalidNetwork(text.to_owned()))
    }
}

impl DirectAccess {
    /// Allows only `networks`, or the default addresses if it is empty.
    pub fn from_networks(networks: Vec<Network>) -> Self {
        Self { networks }
    }

    pub(crate) fn allows(&self, address: IpAddr) -> bool {
        // An IPv4-mapped IPv6 address is dialled as IPv4.
        let address = address.to_canonical();
        if !self.networks.is_empty() {
            return self.networks.iter().any(|network| network.0.contains(&address));
        }
        address::is_routable(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_only_permitted_addresses() {
        let access = |networks: &str| {
            let networks = networks.split_whitespace().map(|it| it.parse().unwrap());
            DirectAccess::from_networks(networks.collect())
        };
        for (networks, address, expected) in [
            ("", "10.0.0.1", true),
            ("", "203.0.113.7", true),
            ("", "fd00::1", true),
            ("", "2001:db8::1", true),
            ("", "127.0.0.1", false),
            ("", "127.9.9.9", false),
            ("", "0.0.0.0", false),
            ("", "0.1.2.3", false),
            ("", "169.254.169.254", false),
            ("", "224.0.0.1", false),
            ("", "255.255.255.255", false),
            ("", "::", false),
            ("", "::1", false),
            ("", "::ffff:127.0.0.1", false),
            ("", "::ffff:169.254.169.254", false),
            ("", "::127.0.0.1", false),
            ("", "fe80::1", false),
            ("", "ff02::1", false),
            ("10.0.0.0/8 fd00::/8", "10.255.0.1", true),
            ("10.0.0.0/8 fd00::/8", "::ffff:10.0.0.1", true),
            ("10.0.0.0/8 fd00::/8", "11.0.0.1", false),
            ("10.0.0.0/8 fd00::/8", "fd12::1", true),
            ("10.0.0.0/8 fd00::/8", "2001:db8::1", false),
            ("127.0.0.1/32", "127.0.0.1", true),
            ("127.0.0.1/32", "127.0.0.2", false),
            ("0.0.0.0/0", "169.254.169.254", true),
            ("::/0", "10.0.0.1", false),
        ] {
            let actual = access(networks).allows(address.parse().unwrap());
            assert_eq!(actual, expected, "{networks:?} {address}");
        }
        for invalid in ["", "10.0.0.0", "10.0.0.0/33", "fd00::/129", "a/8", "10.0.0.0/x"] {
            let error = invalid.parse::<Network>().unwrap_err().to_string();
            assert!(error.contains("such as 10.0.0.0/8"), "{error}");
        }
    }
}

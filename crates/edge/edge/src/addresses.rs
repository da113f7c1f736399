//! The proxy's addresses: those at which pods reach it, and those that its serving certificate must have. They follow
//! the Node's InternalIPs and the IP family of the Service `kubernetes`, both read from the mirror.

use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use clock::MutexExt as _;
use edge_policy::filter::{self, cluster_ip};
use tokio::sync::watch;

use crate::config::Config;
use crate::node::{Daemon, Error};
use crate::proxy::Proxy;

/// How often the addresses are compared with the mirror. This causes no traffic.
pub(crate) const POLL_PERIOD: Duration = Duration::from_secs(2);

/// What the proxy's addresses depend on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Addresses {
    pub(crate) node: filter::Node,
    /// The ClusterIP of the Service `kubernetes`, if it is known.
    pub(crate) service: Option<IpAddr>,
}

impl Addresses {
    pub(crate) async fn read(proxy: &Proxy) -> Self {
        Self {
            node: proxy.node().await,
            service: cluster_ip(&proxy.object_read_by_node("", "services", "default", "kubernetes")),
        }
    }

    /// The addresses that the filters give to pods. The first configured one is always among them, because running
    /// pods may have got it earlier.
    pub(crate) fn for_pods(&self) -> Vec<IpAddr> {
        let node = &self.node;
        let mut ips = vec![
            node.proxy_ips[0],
            node.proxy_ip(self.service.as_slice()),
            node.proxy_ip(&node.ips),
        ];
        ips.sort_unstable();
        ips.dedup();
        ips
    }

    /// The addresses that the serving certificate must have. The approver accepts only those of the Node's status, so a
    /// new address is requested once the kubelet has reported it.
    pub(crate) fn for_certificate(&self, config: &Config) -> Vec<IpAddr> {
        let mut ips = config
            .node_ip
            .map_or_else(|| self.node.ips.clone(), |ip| vec![ip]);
        ips.extend(self.for_pods());
        ips.extend([config.admin_address.ip(), config.proxy_address.ip()]);
        ips.retain(|ip| !ip.is_unspecified());
        ips.sort_unstable();
        ips.dedup();
        ips
    }
}

impl Daemon {
    /// Waits until pods are given an address that the proxy does not listen at yet. In an IPv4 cluster, that is never.
    pub(crate) async fn wait_for_second_pod_facing_ip(&self) -> IpAddr {
        loop {
            let mut ips = Addresses::read(&self.proxy).await.for_pods().into_iter();
            if let Some(ip) = ips.find(|ip| !self.pod_facing_ips.borrow().contains(ip)) {
                return ip;
            }
            tokio::time::sleep(POLL_PERIOD).await;
        }
    }
}

/// The dummy interface, if it is enabled.
pub(crate) struct PodInterface(Option<(String, Mutex<Interface>)>);

#[cfg(target_os = "linux")]
use crate::dummy::Interface;

#[cfg(not(target_os = "linux"))]
enum Interface {}

#[cfg(not(target_os = "linux"))]
impl Interface {
    fn open(_: &str, _: IpAddr) -> std::io::Result<Self> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    fn ensure(&mut self, _: IpAddr) -> std::io::Result<()> {
        match *self {}
    }
}

impl PodInterface {
    /// Sets the interface up with its first address.
    pub(crate) fn open(config: &Config) -> Result<Self, Error> {
        let Some(dummy) = &config.dummy else {
            return Ok(Self(None));
        };
        let interface = Interface::open(&dummy.name, dummy.ips[0]);
        let interface = interface.map_err(|error| Error::Interface(dummy.name.clone(), error))?;
        Ok(Self(Some((dummy.name.clone(), Mutex::new(interface)))))
    }

    pub(crate) fn ensure(&self, ip: IpAddr) -> Result<(), Error> {
        let Some((name, interface)) = &self.0 else {
            return Ok(());
        };
        let ensured = interface.locked().ensure(ip);
        ensured.map_err(|error| Error::Interface(name.clone(), error))
    }

    /// Restores the interface and its addresses every minute. Never returns.
    pub(crate) async fn maintain(&self, ips: &watch::Sender<Vec<IpAddr>>) {
        loop {
            tokio::time::sleep(Duration::from_mins(1)).await;
            if let Err(error) = ips.borrow().iter().try_for_each(|ip| self.ensure(*ip)) {
                tracing::warn!(error = %runtime::Chain(&error), "cannot restore the dummy interface");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_follow_the_node_and_the_family_of_the_cluster() {
        let parse =
            |text: &str| Vec::from_iter(text.split_whitespace().map(|ip| ip.parse::<IpAddr>().unwrap()));
        // The Node's InternalIPs, the Service's ClusterIP, `--node-ip`, and the result without loopback.
        for (node_ips, service, flag, expected) in [
            ("", "", "", "169.254.2.1"),
            ("10.0.0.5", "10.96.0.1", "", "10.0.0.5 169.254.2.1"),
            ("10.0.0.5", "10.96.0.1", "10.1.0.5", "10.1.0.5 169.254.2.1"),
            (
                "10.0.0.5 fd09::5",
                "10.96.0.1",
                "",
                "10.0.0.5 169.254.2.1 fd09::5",
            ),
            (
                "fd09::5 10.0.0.5",
                "fd96::1",
                "",
                "10.0.0.5 169.254.2.1 fd00::2:1 fd09::5",
            ),
            ("", "fd96::1", "", "169.254.2.1 fd00::2:1"),
            ("fd09::5", "", "", "169.254.2.1 fd00::2:1 fd09::5"),
        ] {
            let config = Config {
                node_ip: parse(flag).pop(),
                ..Config::for_node("n1", "a")
            };
            let addresses = Addresses {
                node: filter::Node {
                    name: String::new(),
                    pool: String::new(),
                    ips: parse(node_ips),
                    proxy_ips: config.pod_facing_ips(),
                    proxy_port: config.secure_port,
                },
                service: parse(service).pop(),
            };
            let mut ips = addresses.for_certificate(&config);
            ips.retain(|ip| !ip.is_loopback());
            assert_eq!(ips, parse(expected), "{node_ips} {service} {flag}");
        }
    }
}

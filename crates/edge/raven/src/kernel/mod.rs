//! Reconciles the kernel with a [`Network`]. Each reconcile reads the current state and applies only the diff, and only
//! to the links, tables and rules that the agent owns.

mod leftovers;
mod netlink;
mod nft;

use std::io;
use std::net::Ipv4Addr;

use raven_plan::Host;
use raven_plan::network::Network;

use self::netlink::Netlink;
use crate::Error;

#[derive(Default)]
pub(crate) struct Kernel {
    nftables: nft::Table,
}

impl Kernel {
    /// Returns the steps that failed; one failure does not stop the others.
    pub(crate) async fn apply(&mut self, network: &Network) -> Vec<Error> {
        // Apply nftables first, so that no connection is masqueraded on a new route.
        let nftables = self.nftables.apply(network.nftables.as_deref()).await;
        let routing = Netlink::with_socket(|netlink| async move {
            Ok([
                netlink.reconcile_tunnel(network.tunnel_mtu).await,
                netlink.reconcile_vxlan(network.vxlan.as_ref()).await,
                netlink.reconcile_routes(&network.routes).await,
                netlink.reconcile_rules(&network.rules).await,
            ])
        });
        let mut results = vec![nftables];
        match routing.await {
            Ok(steps) => results.extend(steps),
            Err(error) => results.push(Err(error)),
        }
        let forwarding = std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward");
        if !network.routes.is_empty() && forwarding.is_ok_and(|value| value.trim() == "0") {
            results.push(Err(Error::context("forward packets")(io::Error::other(
                "net.ipv4.ip_forward is 0",
            ))));
        }
        results.into_iter().filter_map(Result::err).collect()
    }
}

pub(crate) async fn read_host(node_ip: Ipv4Addr) -> Result<Host, Error> {
    Netlink::with_socket(|netlink| async move { netlink.read_host(node_ip).await }).await
}

pub(crate) use leftovers::remove as remove_leftovers;

/// Removes every link, route, rule and nftables table that this agent or OpenYurt's Raven agent created.
///
/// # Errors
/// The first step that failed; the others are still run.
pub async fn cleanup() -> Result<(), Error> {
    let errors = Kernel::default().apply(&Network::default()).await;
    let leftovers = remove_leftovers().await;
    errors.into_iter().next().map_or(leftovers, Err)
}

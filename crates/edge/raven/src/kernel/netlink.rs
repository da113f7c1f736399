//! Links, neighbors, routes and rules over rtnetlink.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use futures::{Stream, TryStreamExt as _};
use ipnet::Ipv4Net;
use raven_plan::Host;
use raven_plan::network::{
    MEMBER_TABLE, REMOTE_TABLE, Route, Rule, TUNNEL_LINK, VNI, VXLAN_LINK, Vxlan, diff,
};
use rtnetlink::packet_route::address::AddressAttribute;
use rtnetlink::packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteMetric, RouteScope,
};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage, RulePortRange};
use rtnetlink::packet_route::{AddressFamily, IpProtocol};
use rtnetlink::{Handle, LinkUnspec, LinkVxlan, NeighbourMessageBuilder, RouteMessageBuilder};
use rustix::io::Errno;

use crate::Error;

const SESSION_TIMEOUT: Duration = Duration::from_secs(60);
const MAIN_TABLE: u32 = 254;
const ETHERNET_MTU: u32 = 1500;

/// Returns a message's first attribute of the given variant.
macro_rules! attribute {
    ($attributes:expr, $pattern:pat => $value:expr) => {
        $attributes
            .iter()
            .find_map(|it| if let $pattern = it { Some($value) } else { None })
    };
}

pub(super) struct Netlink {
    handle: Handle,
}

impl Netlink {
    /// Runs `operation` on a new socket, so that a broken socket does not affect the next reconcile.
    pub(super) async fn with_socket<T, F>(operation: impl FnOnce(Self) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (connection, handle, _unsolicited) =
            rtnetlink::new_connection().map_err(Error::context("open a netlink socket"))?;
        let failure = tokio::select! {
            biased;
            result = operation(Self { handle }) => return result,
            _ = connection => io::ErrorKind::ConnectionAborted,
            () = tokio::time::sleep(SESSION_TIMEOUT) => io::ErrorKind::TimedOut,
        };
        Err(Error::context("use netlink")(failure.into()))
    }

    pub(super) async fn read_host(&self, node_ip: Ipv4Addr) -> Result<Host, Error> {
        let request = self.handle.address().dump().match_family(AddressFamily::Inet);
        let (mut addresses, mut lan) = (Vec::new(), None);
        for message in dump(request.execute(), |_| true)
            .await
            .map_err(netlink_error("list addresses"))?
        {
            if let Some(ip) = attribute!(message.attributes, AddressAttribute::Local(IpAddr::V4(ip)) => *ip) {
                addresses.extend(Ipv4Net::new(ip, message.header.prefix_len));
                lan = lan.or((ip == node_ip).then_some(message.header.index));
            }
        }
        let defaults =
            self.list_routes(|it| it.header.destination_prefix_length == 0 && route_table(it) == MAIN_TABLE);
        // The kernel lists routes in metric order.
        let uplink = defaults
            .await?
            .iter()
            .find_map(|it| attribute!(it.attributes, RouteAttribute::Oif(it) => *it));
        let mut mtus = [ETHERNET_MTU; 2];
        for (mtu, index) in mtus.iter_mut().zip([lan.or(uplink), uplink.or(lan)]) {
            let Some(index) = index else { continue };
            let links = dump(self.handle.link().dump().match_ifindex(index).execute(), |_| true).await;
            *mtu = links
                .map_err(netlink_error("read the node's link"))?
                .first()
                .and_then(link_mtu)
                .unwrap_or(*mtu);
        }
        let [lan_mtu, uplink_mtu] = mtus;
        Ok(Host {
            addresses,
            lan_mtu,
            uplink_mtu,
            path_mtus: BTreeMap::new(),
        })
    }

    async fn link(&self, name: &str) -> Result<Option<LinkMessage>, Error> {
        match dump(self.handle.link().dump().match_name(name).execute(), |_| true).await {
            Ok(mut links) => Ok(links.pop()),
            Err(error) if errno(&error) == Some(Errno::NODEV) => Ok(None),
            Err(error) => Err(netlink_error(format!("read the link {name}"))(error)),
        }
    }

    pub(super) async fn delete_link(&self, name: &str) -> Result<(), Error> {
        let Some(link) = self.link(name).await? else {
            return Ok(());
        };
        tracing::info!(name, "deleting a link");
        let deleted = self.handle.link().del_ifindex(link.header.index).execute().await;
        deleted.map_err(netlink_error(format!("delete the link {name}")))
    }

    /// Brings a link up with an MTU, and returns its index.
    async fn set_link_up(&self, name: &str, mtu: u32) -> Result<u32, Error> {
        let action = format!("set the link {name} up with MTU {mtu}");
        let link = self.link(name).await?;
        let link = link.ok_or_else(|| Error::context(&action)(Errno::NODEV.into()))?;
        if link_mtu(&link) != Some(mtu) || !link.header.flags.contains(LinkFlags::Up) {
            let change = LinkUnspec::new_with_ifindex(link.header.index)
                .mtu(mtu)
                .up()
                .build();
            self.handle
                .link()
                .set(change)
                .execute()
                .await
                .map_err(netlink_error(action))?;
        }
        Ok(link.header.index)
    }

    /// Configures the TUN device. Opening the device creates it, so this function does not.
    pub(super) async fn reconcile_tunnel(&self, mtu: Option<u32>) -> Result<(), Error> {
        match mtu {
            Some(mtu) => self.set_link_up(TUNNEL_LINK, mtu).await.map(drop),
            None => self.delete_link(TUNNEL_LINK).await,
        }
    }

    pub(super) async fn reconcile_vxlan(&self, vxlan: Option<&Vxlan>) -> Result<(), Error> {
        let Some(vxlan) = vxlan else {
            return self.delete_link(VXLAN_LINK).await;
        };
        if !self
            .link(VXLAN_LINK)
            .await?
            .is_some_and(|link| matches_vxlan(&link, vxlan))
        {
            self.delete_link(VXLAN_LINK).await?;
            let link = LinkVxlan::new(VXLAN_LINK, VNI)
                .port(edge_api::raven::VXLAN_PORT)
                .local(vxlan.local);
            let link = link.learning(false).address(vxlan.mac.to_vec()).build();
            let added = self.handle.link().add(link).execute().await;
            added.map_err(netlink_error(format!("create the link {VXLAN_LINK}")))?;
        }
        let index = self.set_link_up(VXLAN_LINK, vxlan.mtu).await?;
        for family in [AddressFamily::Inet, AddressFamily::Bridge] {
            let written = self.reconcile_neighbors(index, family, &vxlan.neighbors).await;
            written.map_err(netlink_error(format!("write the neighbors of {VXLAN_LINK}")))?;
        }
        Ok(())
    }

    /// Reconciles the ARP table (`Inet`) or the FDB (`Bridge`) of a link.
    async fn reconcile_neighbors(
        &self,
        index: u32,
        family: AddressFamily,
        desired: &BTreeMap<Ipv4Addr, [u8; 6]>,
    ) -> Result<(), rtnetlink::Error> {
        let neighbors = self.handle.neighbour();
        let request = neighbors.dump().match_family(family).execute();
        let mut missing = desired.clone();
        for message in dump(request, |it| it.header.ifindex == index).await? {
            match parse_neighbor(&message) {
                Some((ip, mac)) if desired.get(&ip) == Some(&mac) => drop(missing.remove(&ip)),
                // The kernel's own entries, such as those for multicast, expire by themselves.
                None => {}
                Some(_) => neighbors.del(message).execute().await?,
            }
        }
        for (ip, mac) in missing {
            let entry = NeighbourMessageBuilder::new().ifindex(index).family(family);
            let mut entry = entry.destination(ip.into()).link_layer_address(&mac);
            if family == AddressFamily::Bridge {
                entry = entry.flags(NeighbourFlags::Own);
            }
            neighbors.replace(entry.build()).execute().await?;
        }
        Ok(())
    }

    async fn list_routes(&self, keep: fn(&RouteMessage) -> bool) -> Result<Vec<RouteMessage>, Error> {
        let request = self.handle.route().dump().match_family(AddressFamily::Inet);
        dump(request.execute(), keep)
            .await
            .map_err(netlink_error("list routes"))
    }

    pub(super) async fn reconcile_routes(
        &self,
        desired: &BTreeMap<(u32, Ipv4Net), Route>,
    ) -> Result<(), Error> {
        let tunnel = self.link(TUNNEL_LINK).await?.map(|link| link.header.index);
        let vxlan = self.link(VXLAN_LINK).await?.map(|link| link.header.index);
        let link_of = |route: &Route| if route.via.is_some() { vxlan } else { tunnel };
        let (mut current, mut messages, mut stale) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for message in self
            .list_routes(|it| [REMOTE_TABLE, MEMBER_TABLE].contains(&route_table(it)))
            .await?
        {
            match parse_route(&message) {
                Some((key, route, link)) if Some(link) == link_of(&route) && !current.contains_key(&key) => {
                    current.insert(key, route);
                    messages.insert(key, message);
                }
                Some(_) | None => stale.push(message),
            }
        }
        let (delete, set) = diff(&current, desired);
        // One failed route must not block the others.
        let mut outcome = Ok(());
        for message in stale {
            outcome = outcome.and(self.delete_route(message).await);
        }
        for ((table, subnet), route) in set {
            // The error for a missing link has already been reported.
            let Some(link) = link_of(&route) else { continue };
            let request = self
                .handle
                .route()
                .replace(route_message(table, subnet, &route, link));
            outcome = outcome.and(
                request
                    .execute()
                    .await
                    .map_err(netlink_error(format!("add the route to {subnet}"))),
            );
        }
        // Delete last, so that a subnet that was merged into a larger one is never without a route.
        for key in delete {
            if let Some(message) = messages.remove(&key) {
                outcome = outcome.and(self.delete_route(message).await);
            }
        }
        outcome
    }

    async fn delete_route(&self, mut route: RouteMessage) -> Result<(), Error> {
        // Flags such as "linkdown" are set only by the kernel.
        route.header.flags = RouteFlags::empty();
        self.handle
            .route()
            .del(route)
            .execute()
            .await
            .map_err(netlink_error("delete a route"))
    }

    async fn list_rules(&self, tables: &[u32]) -> Result<Vec<RuleMessage>, Error> {
        let is_in_tables = |rule: &RuleMessage| {
            attribute!(rule.attributes, RuleAttribute::Table(it) => it).is_some_and(|it| tables.contains(it))
        };
        dump(
            self.handle
                .rule()
                .dump()
                .match_family(AddressFamily::Inet)
                .execute(),
            is_in_tables,
        )
        .await
        .map_err(netlink_error("list rules"))
    }

    async fn delete_rule(&self, rule: RuleMessage) -> Result<(), Error> {
        self.handle
            .rule()
            .del(rule)
            .execute()
            .await
            .map_err(netlink_error("delete a rule"))
    }

    pub(super) async fn delete_rules(&self, tables: &[u32]) -> Result<(), Error> {
        for rule in self.list_rules(tables).await? {
            self.delete_rule(rule).await?;
        }
        Ok(())
    }

    pub(super) async fn reconcile_rules(&self, desired: &BTreeSet<Rule>) -> Result<(), Error> {
        let mut missing: Vec<RuleMessage> = desired.iter().copied().map(rule_message).collect();
        for rule in self.list_rules(&[REMOTE_TABLE, MEMBER_TABLE]).await? {
            match missing
                .iter()
                .position(|candidate| is_same_rule(candidate, &rule))
            {
                Some(position) => drop(missing.swap_remove(position)),
                None => self.delete_rule(rule).await?,
            }
        }
        for rule in missing {
            let request = self.handle.rule().add(rule);
            request.execute().await.map_err(netlink_error("add a rule"))?;
        }
        Ok(())
    }
}

async fn dump<T>(
    messages: impl Stream<Item = Result<T, rtnetlink::Error>>,
    keep: impl Fn(&T) -> bool,
) -> Result<Vec<T>, rtnetlink::Error> {
    messages
        .try_filter(|message| ready(keep(message)))
        .try_collect()
        .await
}

fn errno(error: &rtnetlink::Error) -> Option<Errno> {
    let rtnetlink::Error::NetlinkError(message) = error else {
        return None;
    };
    Errno::from_io_error(&message.to_io())
}

fn netlink_error(action: impl std::fmt::Display) -> impl FnOnce(rtnetlink::Error) -> Error {
    |error| Error::context(action)(errno(&error).map_or_else(|| io::Error::other(error), Into::into))
}

fn link_mtu(link: &LinkMessage) -> Option<u32> {
    attribute!(link.attributes, LinkAttribute::Mtu(mtu) => *mtu)
}

/// Whether a link has the settings that cannot be changed in place.
fn matches_vxlan(link: &LinkMessage, vxlan: &Vxlan) -> bool {
    let info = attribute!(link.attributes, LinkAttribute::LinkInfo(info) => info);
    let settings = info.and_then(|info| attribute!(info, LinkInfo::Data(InfoData::Vxlan(it)) => it));
    let expected = [
        InfoVxlan::Id(VNI),
        InfoVxlan::Port(edge_api::raven::VXLAN_PORT),
        InfoVxlan::Local(vxlan.local),
        InfoVxlan::Learning(false),
    ];
    link.attributes
        .contains(&LinkAttribute::Address(vxlan.mac.to_vec()))
        && settings.is_some_and(|settings| expected.iter().all(|it| settings.contains(it)))
}

/// Parses the IP and MAC addresses of a permanent neighbor entry.
fn parse_neighbor(message: &NeighbourMessage) -> Option<(Ipv4Addr, [u8; 6])> {
    let ip = match attribute!(message.attributes, NeighbourAttribute::Destination(it) => it)? {
        NeighbourAddress::Inet(ip) => *ip,
        NeighbourAddress::Other(bytes) => <[u8; 4]>::try_from(&bytes[..]).ok()?.into(),
        NeighbourAddress::Inet6(_) | _ => return None,
    };
    let mac = attribute!(message.attributes, NeighbourAttribute::LinkLayerAddress(it) => &it[..])?;
    let is_permanent = u16::from(message.header.state) & u16::from(NeighbourState::Permanent) != 0;
    is_permanent.then_some((ip, mac.try_into().ok()?))
}

fn route_table(route: &RouteMessage) -> u32 {
    attribute!(route.attributes, RouteAttribute::Table(it) => *it).unwrap_or(route.header.table.into())
}

/// Parses a route of the form that the agent writes, with its link index.
fn parse_route(message: &RouteMessage) -> Option<((u32, Ipv4Net), Route, u32)> {
    let attributes = &message.attributes;
    let destination = attribute!(attributes, RouteAttribute::Destination(RouteAddress::Inet(it)) => *it)?;
    let subnet = Ipv4Net::new(destination, message.header.destination_prefix_length).ok()?;
    let metrics = attribute!(attributes, RouteAttribute::Metrics(it) => it)?;
    let route = Route {
        via: attribute!(attributes, RouteAttribute::Gateway(RouteAddress::Inet(it)) => *it),
        source: attribute!(attributes, RouteAttribute::PrefSource(RouteAddress::Inet(it)) => *it),
        mtu: attribute!(metrics, RouteMetric::Mtu(it) => *it)?,
    };
    let link = attribute!(attributes, RouteAttribute::Oif(it) => *it)?;
    let priority = attribute!(attributes, RouteAttribute::Priority(it) => *it);
    priority
        .is_none()
        .then_some(((route_table(message), subnet), route, link))
}

fn route_message(table: u32, subnet: Ipv4Net, route: &Route, link: u32) -> RouteMessage {
    let builder = RouteMessageBuilder::<Ipv4Addr>::new_static()
        .table_id(table)
        .output_interface(link);
    let mut builder = builder.destination_prefix(subnet.addr(), subnet.prefix_len());
    builder = match route.via {
        Some(via) => builder.gateway(via).onlink(),
        None => builder.scope(RouteScope::Link),
    };
    if let Some(source) = route.source {
        builder = builder.pref_source(source);
    }
    let mut message = builder.build();
    message
        .attributes
        .push(RouteAttribute::Metrics(vec![RouteMetric::Mtu(route.mtu)]));
    message
}

fn rule_message(rule: Rule) -> RuleMessage {
    let (priority, table) = rule.priority_and_table();
    let mut message = RuleMessage::default();
    (message.header.family, message.header.action) = (AddressFamily::Inet, RuleAction::ToTable);
    message.attributes = vec![RuleAttribute::Priority(priority), RuleAttribute::Table(table)];
    match rule {
        Rule::Remote => {}
        Rule::Members => message
            .attributes
            .push(RuleAttribute::IifName(TUNNEL_LINK.into())),
        Rule::RemoteExceptPort(port) => {
            message.header.flags = RuleFlags::Invert;
            message.attributes.extend([
                RuleAttribute::IifName("lo".into()),
                RuleAttribute::IpProtocol(IpProtocol::Udp),
                RuleAttribute::SourcePortRange(RulePortRange::new(port, port)),
            ]);
        }
    }
    message
}

/// Returns whether a listed rule equals the desired one. The kernel adds attributes of its own to every rule.
fn is_same_rule(desired: &RuleMessage, listed: &RuleMessage) -> bool {
    let is_added_by_kernel = |attribute: &&RuleAttribute| {
        matches!(
            attribute,
            RuleAttribute::Protocol(_) | RuleAttribute::SuppressPrefixLen(u32::MAX) | RuleAttribute::Other(_)
        )
    };
    let selectors = listed.attributes.iter().filter(|it| !is_added_by_kernel(it));
    desired.header.flags == listed.header.flags & RuleFlags::Invert
        && selectors.count() == desired.attributes.len()
        && desired.attributes.iter().all(|it| listed.attributes.contains(it))
}

//! Tests engines against each other over a simulated network.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

use gotatun::x25519::{self, StaticSecret};
use ipnet::Ipv4Net;
use raven_plan::{Peer, PublicKey, Tunnel};

use super::TICK;
use super::engine::{Engine, Output};
use crate::{Keepalive, PresharedKey};

const KEEPALIVE: Keepalive = Keepalive {
    interval: Duration::from_secs(5),
    timeout: Duration::from_secs(15),
};

#[derive(Default)]
struct CapturedOutput {
    datagrams: Vec<(SocketAddrV4, Vec<u8>)>,
    packets: Vec<Vec<u8>>,
}

impl Output for CapturedOutput {
    fn send_datagram(&mut self, to: SocketAddrV4, datagram: &[u8]) {
        self.datagrams.push((to, datagram.to_vec()));
    }

    fn deliver_packet(&mut self, packet: &[u8]) {
        self.packets.push(packet.to_vec());
    }
}

/// Gateway N has the address 192.0.2.N and the subnet 10.N.0.0/16. Gateway 0 is the relay, and dials no peer.
struct SimulatedNetwork {
    engines: Vec<Engine>,
    /// The blocked directions, as (from, to).
    blocked: BTreeSet<(u8, u8)>,
    /// The time of the last datagram in each direction. The NATs of gateways 1 and 2 accept replies for 30 s after it.
    last_sent: BTreeMap<(u8, u8), Instant>,
    /// The MTU of the link of gateway 2, which drops fragments.
    mtu: usize,
    now: Instant,
}

fn secret(gateway: u8) -> StaticSecret {
    StaticSecret::from([gateway + 1; 32])
}

fn key(gateway: u8) -> PublicKey {
    PublicKey(x25519::PublicKey::from(&secret(gateway)).to_bytes())
}

fn address(gateway: u8) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, gateway), 4500)
}

fn tunnel(own: u8, others: &[u8]) -> Tunnel {
    let subnets = |gateway| vec![Ipv4Net::new(Ipv4Addr::new(10, gateway, 0, 0), 16).unwrap()];
    let peer = |other: &u8| Peer {
        key: key(*other),
        subnets: subnets(*other),
        lan: None,
        public: Vec::from_iter((own != 0).then(|| address(*other))),
        mtu: Some(1420),
        on_demand: true,
    };
    Tunnel {
        local_subnets: subnets(own),
        peers: others.iter().filter(|other| **other != own).map(peer).collect(),
        relay: (own != 0).then(|| key(0)),
    }
}

/// An IPv4 packet from 10.`source`.0.1 to 10.`destination`.0.1, with a three-byte payload.
fn packet(source: u8, destination: u8) -> Vec<u8> {
    vec![
        0x45,
        0,
        0,
        23,
        0,
        0,
        0,
        0,
        64,
        17,
        0,
        0,
        10,
        source,
        0,
        1,
        10,
        destination,
        0,
        1,
        1,
        2,
        3,
    ]
}

impl SimulatedNetwork {
    fn new(preshared_keys: [&str; 3]) -> Self {
        let now = Instant::now();
        let engines = (0..).zip(preshared_keys).map(|(own, text)| {
            let mut engine = Engine::new(
                secret(own),
                PresharedKey::derive(text),
                KEEPALIVE,
                BTreeMap::new(),
            );
            engine.configure(tunnel(own, &[0, 1, 2]), now);
            engine
        });
        let mut network = Self {
            engines: engines.collect(),
            blocked: BTreeSet::new(),
            last_sent: BTreeMap::new(),
            mtu: 1500,
            now,
        };
        network.run(1);
        network
    }

    fn run(&mut self, seconds: u64) {
        let until = self.now + Duration::from_secs(seconds);
        while self.now < until {
            self.now += TICK;
            for gateway in 0..3 {
                let mut out = CapturedOutput::default();
                self.engines[usize::from(gateway)].tick(self.now, &mut out);
                self.deliver(gateway, out);
            }
        }
    }

    /// Returns the gateways that the datagrams passed through, and the packets that were delivered.
    fn deliver(&mut self, from: u8, out: CapturedOutput) -> (Vec<u8>, Vec<Vec<u8>>) {
        let (mut hops, mut packets) = (Vec::new(), Vec::new());
        let mut queue: VecDeque<_> = out.datagrams.into_iter().map(|it| (from, it)).collect();
        while let Some((from, (to, datagram))) = queue.pop_front() {
            let (to, mut out) = (to.ip().octets()[3], CapturedOutput::default());
            self.last_sent.insert((from, to), self.now);
            let is_mapped = to == 0
                || self
                    .last_sent
                    .get(&(to, from))
                    .is_some_and(|at| (self.now - *at).as_secs() < 30);
            let fits = datagram.len() + 28 <= self.mtu || (from != 2 && to != 2);
            if is_mapped && fits && !self.blocked.contains(&(from, to)) {
                hops.push(to);
                self.engines[usize::from(to)].receive(address(from), &datagram, self.now, &mut out);
                packets.extend(out.packets);
                queue.extend(out.datagrams.into_iter().map(|it| (to, it)));
            }
        }
        (hops, packets)
    }

    /// The hops of a packet that arrives intact.
    fn trace(&mut self, from: u8, packet: &[u8]) -> Option<Vec<u8>> {
        let mut out = CapturedOutput::default();
        self.engines[usize::from(from)].send(packet, &mut out);
        let (hops, packets) = self.deliver(from, out);
        (packets == [packet]).then_some(hops)
    }
}

#[test]
fn a_path_that_fails_in_either_direction_is_relayed_until_it_works_again() {
    for blocked in [&[(1, 2)][..], &[(2, 1)], &[(1, 2), (2, 1)]] {
        let mut network = SimulatedNetwork::new([""; 3]);
        assert_eq!(network.trace(1, &packet(1, 2)), Some(vec![2]));
        network.blocked.extend(blocked);
        network.run(31);
        assert_eq!(network.trace(1, &packet(1, 2)), Some(vec![0, 2]), "{blocked:?}");
        assert_eq!(network.trace(2, &packet(2, 1)), Some(vec![0, 1]), "{blocked:?}");
        network.blocked.clear();
        network.run(6);
        assert_eq!(network.trace(1, &packet(1, 2)), Some(vec![2]), "{blocked:?}");
        assert_eq!(network.trace(2, &packet(2, 1)), Some(vec![1]), "{blocked:?}");
    }
}

#[test]
fn a_peer_can_use_only_its_own_sources_and_reach_only_known_subnets() {
    let mut network = SimulatedNetwork::new([""; 3]);
    assert_eq!(network.trace(1, &packet(1, 0)), Some(vec![0]));
    for source in [0, 2, 9] {
        assert_eq!(network.trace(1, &packet(source, 0)), None, "{source}");
        assert_eq!(network.trace(1, &packet(source, 2)), None, "{source}");
    }
    let mut wider = tunnel(1, &[0]);
    wider.peers[0].subnets.push("10.9.0.0/16".parse().unwrap());
    network.engines[1].configure(wider, network.now);
    assert_eq!(network.trace(1, &packet(1, 9)), None);
}

#[test]
fn the_preshared_keys_must_match() {
    let mut network = SimulatedNetwork::new(["secret", "secret\n", ""]);
    assert_eq!(network.trace(1, &packet(1, 0)), Some(vec![0]));
    assert_eq!(network.trace(2, &packet(2, 0)), None);
    assert!(network.engines[2].peers().values().all(|peer| !peer.alive));
}

#[test]
fn removing_a_peer_keeps_other_sessions() {
    for (kept, removed) in [(1, 2), (2, 1)] {
        let mut network = SimulatedNetwork::new([""; 3]);
        network.engines[0].configure(tunnel(0, &[kept]), network.now);
        assert_eq!(network.trace(kept, &packet(kept, 0)), Some(vec![0]));
        assert_eq!(network.trace(removed, &packet(removed, 0)), None);
    }
}

#[test]
fn a_restarted_gateway_dials_its_peers_at_their_last_addresses() {
    let mut network = SimulatedNetwork::new([""; 3]);
    network.engines[0] = Engine::new(secret(0), None, KEEPALIVE, [(key(1), address(1))].into());
    network.engines[0].configure(tunnel(0, &[1, 2]), network.now);
    network.run(1);
    assert_eq!(network.trace(1, &packet(1, 0)), Some(vec![0]));
    assert_eq!(network.trace(2, &packet(2, 0)), None);
    network.run(12);
    assert_eq!(network.trace(2, &packet(2, 0)), Some(vec![0]));
}

#[test]
fn corrupt_and_replayed_datagrams_are_ignored() {
    let mut network = SimulatedNetwork::new([""; 3]);
    let (mut sent, mut out) = (CapturedOutput::default(), CapturedOutput::default());
    network.engines[1].send(&packet(1, 0), &mut sent);
    let datagram = &sent.datagrams[0].1;
    // Bytes 1 to 3 are reserved and not authenticated.
    for at in (0..datagram.len()).filter(|at| !(1..4).contains(at)) {
        let mut damaged = datagram.clone();
        damaged[at] ^= 0x05;
        network.engines[0].receive(address(9), &damaged, network.now, &mut out);
        network.engines[0].receive(address(9), &datagram[..at], network.now, &mut out);
    }
    network.engines[0].receive(address(1), datagram, network.now, &mut out);
    network.engines[0].receive(address(9), datagram, network.now, &mut out);
    assert_eq!((out.packets, out.datagrams), (vec![packet(1, 0)], Vec::new()));
    assert_eq!(network.engines[0].peers()[&key(1)].address, Some(address(1)));
}

#[test]
fn an_idle_path_sends_nothing_and_reopens_without_packet_loss() {
    for (from, to) in [(1, 2), (2, 1)] {
        let mut network = SimulatedNetwork::new([""; 3]);
        network.run(300);
        assert!(
            [(1, 2), (2, 1)]
                .iter()
                .all(|it| (network.now - network.last_sent[it]).as_secs() > 170)
        );
        assert!(network.engines[1].peers()[&key(2)].idle);
        assert_eq!(network.trace(from, &packet(from, to)), Some(vec![0, to]));
        network.run(1);
        // Traffic in one direction keeps the path open.
        for _ in 0..3 {
            assert_eq!(network.trace(from, &packet(from, to)), Some(vec![to]));
            network.run(100);
        }
    }
}

#[test]
fn no_packet_is_lost_while_a_path_closes() {
    let mut network = SimulatedNetwork::new([""; 3]);
    for pause in (115..160).step_by(3) {
        network.run(pause);
        assert!(network.trace(1, &packet(1, 2)).is_some(), "{pause}");
    }
}

#[test]
fn idle_paths_open_when_the_relay_fails() {
    let mut network = SimulatedNetwork::new([""; 3]);
    network.run(200);
    network.blocked.extend([(0, 1), (0, 2)]);
    network.run(17);
    assert_eq!(network.trace(1, &packet(1, 2)), Some(vec![2]));
}

#[test]
fn a_path_that_does_not_open_again_is_no_longer_idle() {
    let mut network = SimulatedNetwork::new([""; 3]);
    network.run(200);
    network.blocked.extend([(1, 2), (2, 1)]);
    assert_eq!(network.trace(1, &packet(1, 2)), Some(vec![0, 2]));
    for seconds in [16, 200] {
        network.run(seconds);
        assert!(!network.engines[1].peers()[&key(2)].idle);
    }
}

#[test]
fn a_lost_large_packet_makes_both_ends_find_the_mtu() {
    let mut network = SimulatedNetwork::new([""; 3]);
    let sized = |length: u16| {
        let mut packet = packet(0, 2);
        packet.resize(length.into(), 0);
        packet[2..4].copy_from_slice(&length.to_be_bytes());
        packet
    };
    network.mtu = 1280;
    assert_eq!(network.trace(0, &sized(1217)), None);
    network.run(15);
    let mtus = [(0, 2), (2, 0), (0, 1)].map(|(own, peer)| network.engines[own].peers()[&key(peer)].mtu);
    assert_eq!(mtus, [Some(1216), Some(1216), None]);
    assert_eq!(network.trace(0, &sized(1216)), Some(vec![2]));
}

#[test]
fn dialing_is_rate_limited_except_for_the_relay_and_peers_with_traffic() {
    let (mut engine, now) = (
        Engine::new(secret(1), None, KEEPALIVE, BTreeMap::new()),
        Instant::now(),
    );
    engine.configure(tunnel(1, &Vec::from_iter(0..23)), now);
    let mut out = CapturedOutput::default();
    engine.send(&packet(1, 9), &mut out);
    for tick in 0..5 {
        engine.tick(now + TICK * tick, &mut out);
        let dialed = BTreeSet::from_iter(out.datagrams.iter().map(|it| it.0));
        assert!(dialed.contains(&address(0)) && dialed.contains(&address(9)));
        assert_eq!(dialed.len(), 6 + 4 * tick as usize);
    }
}

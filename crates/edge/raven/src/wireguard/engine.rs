//! WireGuard for many peers without I/O: which peer a packet goes to, which packets a peer may send, and relaying.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use gotatun::noise::handshake::parse_handshake_anon;
use gotatun::noise::index_table::IndexTable;
use gotatun::noise::rate_limiter::RateLimiter;
use gotatun::noise::{Tunn, TunnResult};
use gotatun::packet::{Packet, WgKind};
use gotatun::x25519::{self, StaticSecret};
use raven_plan::report::PeerState;
use raven_plan::{PublicKey, SubnetMap, Tunnel};

use super::peer::Peer;
use crate::{Keepalive, PresharedKey};

/// The handshakes per second allowed from one address before a cookie is required.
const HANDSHAKE_RATE: u64 = 100;
/// The maximum handshakes per tick to unresponsive peers that have no traffic. Dialing hundreds at once would stall a
/// slow machine until its live peers time out.
const DIALS_PER_TICK: usize = 4;
/// WireGuard's `Rekey-After-Time`. The end with the greater public key uses the second, longer value, so that only one
/// end starts the rekeying.
const REKEY_AFTER: [Duration; 2] = [Duration::from_secs(120), Duration::from_secs(135)];

/// The sink for an engine's datagrams and packets.
pub(super) trait Output {
    /// Sends a UDP datagram to a peer.
    fn send_datagram(&mut self, to: SocketAddrV4, datagram: &[u8]);
    /// A decrypted IP packet for this region.
    fn deliver_packet(&mut self, packet: &[u8]);
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SubnetOwner {
    Local,
    /// An index into `Engine::peers`.
    Peer(usize),
}

pub(crate) struct Engine {
    secret: StaticSecret,
    public: x25519::PublicKey,
    preshared_key: Option<PresharedKey>,
    keepalive: Keepalive,
    handshake_limiter: Arc<RateLimiter>,
    indices: IndexTable,
    /// The peers' addresses before a restart. A peer behind NAT cannot be found otherwise.
    last_addresses: BTreeMap<PublicKey, SocketAddrV4>,
    /// Sorted by key.
    peers: Vec<Peer>,
    /// The peer of each session index that we have handed out.
    sessions: BTreeMap<u32, usize>,
    subnet_owners: SubnetMap<SubnetOwner>,
    relay: Option<usize>,
    /// The position after the last peer that counted towards [`DIALS_PER_TICK`].
    next_dial: usize,
    /// The buffer for outbound packets. Each packet is split off it and dropped before the next one is written, so the
    /// allocation is reused.
    scratch: BytesMut,
}

impl Engine {
    pub(crate) fn new(
        secret: StaticSecret,
        preshared_key: Option<PresharedKey>,
        keepalive: Keepalive,
        last_addresses: BTreeMap<PublicKey, SocketAddrV4>,
    ) -> Self {
        let public = x25519::PublicKey::from(&secret);
        Self {
            secret,
            public,
            preshared_key,
            keepalive,
            handshake_limiter: Arc::new(RateLimiter::new(&public, HANDSHAKE_RATE)),
            indices: IndexTable::from_os_rng(),
            last_addresses,
            peers: Vec::new(),
            sessions: BTreeMap::new(),
            subnet_owners: SubnetMap::default(),
            relay: None,
            next_dial: 0,
            scratch: BytesMut::new(),
        }
    }

    pub(super) fn configure(&mut self, mut tunnel: Tunnel, now: Instant) {
        let old_keys: Vec<PublicKey> = self.peers.iter().map(|peer| peer.config.key).collect();
        let mut old: BTreeMap<_, _> = old_keys.iter().zip(std::mem::take(&mut self.peers)).collect();
        self.subnet_owners = SubnetMap::default();
        for subnet in tunnel.local_subnets {
            self.subnet_owners.insert(subnet, SubnetOwner::Local);
        }
        tunnel.peers.sort_by_key(|peer| peer.key);
        for (position, config) in tunnel.peers.into_iter().enumerate() {
            for subnet in &config.subnets {
                self.subnet_owners.insert(*subnet, SubnetOwner::Peer(position));
            }
            let peer = match old.remove(&config.key) {
                Some(mut peer) => {
                    peer.reconfigure(config, now);
                    peer
                }
                None => self.new_peer(config, now),
            };
            self.peers.push(peer);
        }
        let sessions = std::mem::take(&mut self.sessions).into_iter();
        let sessions = sessions.filter_map(|(index, old)| Some((index, self.peer_position(old_keys[old])?)));
        self.sessions = sessions.collect();
        self.relay = tunnel.relay.and_then(|key| self.peer_position(key));
    }

    fn new_peer(&mut self, config: raven_plan::Peer, now: Instant) -> Peer {
        let tunn = Tunn::new(
            self.secret.clone(),
            config.key.0.into(),
            self.preshared_key.map(|key| key.0),
            None,
            self.indices.clone(),
            self.handshake_limiter.clone(),
        );
        let rekey_after = REKEY_AFTER[usize::from(self.public.as_bytes() > &config.key.0)];
        let address = self.last_addresses.remove(&config.key);
        Peer::new(config, tunn, address, rekey_after, now)
    }

    fn peer_position(&self, key: PublicKey) -> Option<usize> {
        self.peers.binary_search_by_key(&key, |peer| peer.config.key).ok()
    }

    pub(super) fn peers(&self) -> BTreeMap<PublicKey, PeerState> {
        self.peers
            .iter()
            .map(|peer| (peer.config.key, peer.state()))
            .collect()
    }

    pub(super) fn tick(&mut self, now: Instant, out: &mut impl Output) {
        self.handshake_limiter.try_reset_count();
        self.sessions.retain(|index, _| self.indices.in_use(*index));
        let relay = self.relay.map(|position| &self.peers[position]);
        let relay = relay.filter(|it| it.is_alive()).map(|it| it.config.key);
        let (first, count, mut dials) = (self.next_dial, self.peers.len(), 0);
        for position in (0..count).map(|offset| (first + offset) % count) {
            let peer = &mut self.peers[position];
            peer.open_or_close_path(relay, self.keepalive, now);
            let is_dial_deferrable =
                !peer.is_alive() && !peer.activity.has_traffic(now) && self.relay != Some(position);
            if is_dial_deferrable && dials >= DIALS_PER_TICK {
                peer.defer_handshake(now);
            }
            if let Some((message, targets)) = peer.tick(self.keepalive, now) {
                if is_dial_deferrable {
                    (dials, self.next_dial) = (dials + 1, position + 1);
                }
                self.transmit(position, message, &targets, out);
            }
            for probe in self.peers[position].probes(now).into_iter().flatten() {
                self.encrypt(position, Packet::from_bytes(probe[..].into()), out);
            }
        }
    }

    /// Encrypts an outbound IP packet for the peer that owns its destination, or for the relay if that peer is down.
    pub(super) fn send(&mut self, packet: &[u8], out: &mut impl Output) {
        let Some(header) = Ipv4Header::parse(packet) else {
            return;
        };
        if let Some(&SubnetOwner::Peer(owner)) = self.subnet_owners.get(header.destination) {
            let relay = self.relay.filter(|_| !self.peers[owner].is_alive());
            self.scratch.extend_from_slice(packet);
            // WireGuard pads packets to hide their exact lengths.
            self.scratch.resize(packet.len().next_multiple_of(16), 0);
            let packet = Packet::from_bytes(self.scratch.split());
            self.peers[owner].activity.mark_used();
            self.forward(relay.unwrap_or(owner), packet, out);
        }
    }

    fn forward(&mut self, position: usize, packet: Packet, out: &mut impl Output) {
        self.peers[position].prober.record_packet(packet.len());
        self.encrypt(position, packet, out);
    }

    fn encrypt(&mut self, position: usize, packet: Packet, out: &mut impl Output) {
        let peer = &mut self.peers[position];
        if let Some(address) = peer.address
            && let Ok(data) = peer.tunn.encapsulate_with_session(packet)
        {
            out.send_datagram(address, &data.into_bytes());
        }
    }

    /// Handles a datagram from any source. Unauthenticated datagrams are silently dropped.
    pub(super) fn receive(
        &mut self,
        from: SocketAddrV4,
        datagram: &[u8],
        now: Instant,
        out: &mut impl Output,
    ) {
        self.scratch.extend_from_slice(datagram);
        let datagram = Packet::from_bytes(self.scratch.split());
        let message = match self.handshake_limiter.verify_packet(from.into(), datagram) {
            Ok(message) => message,
            Err(TunnResult::WriteToNetwork(cookie)) => return out.send_datagram(from, &Packet::from(cookie)),
            Err(_) => return,
        };
        let Some(position) = self.sender_position(&message) else {
            return;
        };
        let is_initiation = matches!(message, WgKind::HandshakeInit(_));
        let peer = &mut self.peers[position];
        match peer.tunn.handle_incoming_packet(message) {
            TunnResult::WriteToTunnel(packet) => {
                peer.mark_alive(from, now);
                match peer.prober.receive(&packet, now) {
                    Some(echo) => self.encrypt(position, Packet::from_bytes(echo[..].into()), out),
                    None => self.deliver(position, packet, out),
                }
            }
            TunnResult::WriteToNetwork(reply) => {
                if is_initiation {
                    peer.record_initiation(from, now);
                } else {
                    peer.mark_alive(from, now);
                }
                self.transmit(position, reply, &[from], out);
            }
            TunnResult::Done | TunnResult::Err(_) => {}
        }
    }

    fn sender_position(&self, message: &WgKind) -> Option<usize> {
        let index = match message {
            WgKind::Data(data) => data.header.receiver_idx,
            WgKind::HandshakeResp(response) => response.receiver_idx,
            WgKind::CookieReply(cookie) => cookie.receiver_idx,
            WgKind::HandshakeInit(initiation) => {
                let sender = parse_handshake_anon(&self.secret, &self.public, initiation).ok()?;
                return self.peer_position(PublicKey(sender.peer_static_public));
            }
        };
        self.sessions.get(&index.get()).copied()
    }

    fn transmit(&mut self, position: usize, message: WgKind, to: &[SocketAddrV4], out: &mut impl Output) {
        let index = match &message {
            WgKind::HandshakeInit(initiation) => Some(initiation.sender_idx.get()),
            WgKind::HandshakeResp(response) => Some(response.sender_idx.get()),
            WgKind::CookieReply(_) | WgKind::Data(_) => None,
        };
        self.sessions.extend(index.map(|index| (index, position)));
        let datagram = Packet::from(message);
        to.iter()
            .for_each(|address| out.send_datagram(*address, &datagram));
    }

    /// Delivers or relays a decrypted packet. A peer may use only its own source addresses, except that the relay may
    /// use any peer's. A packet is relayed at most once, which prevents loops while gateways disagree about the relay.
    fn deliver(&mut self, sender: usize, packet: Packet, out: &mut impl Output) {
        let Some(header) = Ipv4Header::parse(&packet) else {
            return;
        };
        let Some(&SubnetOwner::Peer(source)) = self.subnet_owners.get(header.source) else {
            return;
        };
        match self.subnet_owners.get(header.destination) {
            Some(SubnetOwner::Local) if source == sender || self.relay == Some(sender) => {
                self.peers[source].activity.mark_used();
                out.deliver_packet(&packet[..header.length]);
            }
            Some(&SubnetOwner::Peer(next)) if source == sender && next != sender => {
                self.forward(next, packet, out)
            }
            Some(SubnetOwner::Local | SubnetOwner::Peer(_)) | None => {}
        }
    }
}

struct Ipv4Header {
    source: Ipv4Addr,
    destination: Ipv4Addr,
    /// The packet's length without padding.
    length: usize,
}

impl Ipv4Header {
    fn parse(packet: &[u8]) -> Option<Self> {
        let header = packet.first_chunk::<20>()?;
        let length = usize::from(u16::from_be_bytes([header[2], header[3]]));
        let address = |at: usize| Ipv4Addr::new(header[at], header[at + 1], header[at + 2], header[at + 3]);
        (header[0] >> 4 == 4 && (20..=packet.len()).contains(&length)).then(|| Self {
            source: address(12),
            destination: address(16),
            length,
        })
    }
}

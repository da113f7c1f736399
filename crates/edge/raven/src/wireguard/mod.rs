//! WireGuard in user space: a [`Device`] is a thread that moves packets between a TUN device and a UDP socket.
//!
//! One thread serves both directions without locks. The kernel hands over and takes up to 64 KiB in one system call on
//! both sides: TSO and GRO on the TUN device, GSO and GRO on the socket.

mod demand;
mod engine;
mod mtu;
mod peer;
#[cfg(test)]
mod tests;
mod tun;
mod udp;

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddrV4, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use clock::MutexExt as _;
use raven_plan::network::TUNNEL_LINK;
use raven_plan::report::PeerState;
use raven_plan::{PublicKey, Tunnel};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::mpsc;

pub(crate) use self::engine::Engine;
use self::engine::Output;
use crate::{Error, stun};

/// How often timers run and a new configuration is picked up.
const TICK: Duration = Duration::from_millis(200);
/// The maximum consecutive reads from the socket or the TUN device, for fairness.
const READS_PER_TURN: usize = 16;

/// A running tunnel. Dropping it stops the thread; the TUN device stays.
pub(crate) struct Device {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    configuration: Mutex<Option<Tunnel>>,
    peers: Mutex<BTreeMap<PublicKey, PeerState>>,
    serves_stun: AtomicBool,
    stop: AtomicBool,
}

impl Device {
    /// Binds the socket, creates or reopens the TUN device, and returns also a STUN client on the same socket.
    pub(crate) fn start(address: SocketAddrV4, engine: Engine) -> Result<(Self, stun::Client), Error> {
        let socket = udp::bind(address).map_err(Error::context(format!("listen on UDP {address}")))?;
        let tun = tun::open().map_err(Error::context(format!("open the TUN device {TUNNEL_LINK}")))?;
        let (socket, shared) = (Arc::new(socket), Arc::new(Shared::default()));
        let (stun_responses, receiver) = mpsc::channel(8);
        let client = stun::Client::new(Arc::downgrade(&socket), receiver);
        let state = shared.clone();
        let thread = std::thread::Builder::new()
            .name("wireguard".into())
            .spawn(move || {
                let worker = Worker {
                    engine,
                    shared: &state,
                    socket: &socket,
                    tun: &tun,
                    stun_responses,
                    out: BatchWriters {
                        udp: udp::Writer::new(&socket),
                        tun: tun::Writer::new(&tun),
                    },
                };
                if let Err(error) = worker.run() {
                    tracing::warn!(%error, "the tunnel has stopped and will be restarted");
                }
            });
        let thread = Some(thread.map_err(Error::context("start the tunnel's thread"))?);
        Ok((Self { shared, thread }, client))
    }

    /// Replaces the peers, keeping the sessions of retained peers.
    pub(crate) fn configure(&self, tunnel: Tunnel) {
        *self.shared.configuration.locked() = Some(tunnel);
    }

    /// Whether STUN Binding requests to the tunnel's port are answered.
    pub(crate) fn set_serves_stun(&self, is_enabled: bool) {
        self.shared.serves_stun.store(is_enabled, Ordering::Relaxed);
    }

    pub(crate) fn peers(&self) -> BTreeMap<PublicKey, PeerState> {
        self.shared.peers.locked().clone()
    }

    /// Whether the thread has ended, as it does when the TUN device is deleted.
    pub(crate) fn has_stopped(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        // Joining takes at most one tick, and frees the port for the next device.
        let _join_result = self.thread.take().map(JoinHandle::join);
    }
}

struct BatchWriters<'a> {
    udp: udp::Writer<'a>,
    tun: tun::Writer<'a>,
}

impl Output for BatchWriters<'_> {
    fn send_datagram(&mut self, to: SocketAddrV4, datagram: &[u8]) {
        self.udp.push(to, datagram);
    }

    fn deliver_packet(&mut self, packet: &[u8]) {
        self.tun.push(packet);
    }
}

struct Worker<'a> {
    engine: Engine,
    shared: &'a Shared,
    socket: &'a UdpSocket,
    tun: &'a tun_rs::SyncDevice,
    stun_responses: mpsc::Sender<(SocketAddrV4, stun::Response)>,
    out: BatchWriters<'a>,
}

impl Worker<'_> {
    fn run(mut self) -> io::Result<()> {
        let (mut from_tun, mut from_udp) = (tun::Reader::new(self.tun), udp::Reader::new(self.socket));
        let mut next_tick = Instant::now();
        while !self.shared.stop.load(Ordering::Relaxed) {
            let mut ready = [
                PollFd::new(self.tun, PollFlags::IN),
                PollFd::new(self.socket, PollFlags::IN),
            ];
            let wait = Timespec::try_from(next_tick.saturating_duration_since(Instant::now())).ok();
            rustix::io::retry_on_intr(|| poll(&mut ready, wait.as_ref()))?;
            let [tun_reads, udp_reads] = ready.map(|poll_fd| {
                if poll_fd.revents().is_empty() {
                    0
                } else {
                    READS_PER_TURN
                }
            });
            let now = Instant::now();
            if now >= next_tick {
                self.tick(now);
                next_tick = now + TICK;
            }
            for _ in 0..udp_reads {
                let Some((from, datagrams)) = from_udp.read() else {
                    break;
                };
                datagrams.for_each(|datagram| self.receive(from, datagram, now));
            }
            self.out.tun.flush();
            for _ in 0..tun_reads {
                let Some(packets) = from_tun.read()? else {
                    break;
                };
                packets.for_each(|packet| self.engine.send(packet, &mut self.out));
            }
            self.out.udp.flush();
        }
        Ok(())
    }

    fn tick(&mut self, now: Instant) {
        let configuration = self.shared.configuration.locked().take();
        if let Some(tunnel) = configuration {
            self.engine.configure(tunnel, now);
        }
        self.engine.tick(now, &mut self.out);
        let peers = self.engine.peers();
        *self.shared.peers.locked() = peers;
    }

    fn receive(&mut self, from: SocketAddrV4, datagram: &[u8], now: Instant) {
        if !stun::is_stun(datagram) {
            self.engine.receive(from, datagram, now, &mut self.out);
        } else if let Some(response) = stun::Response::parse(datagram) {
            let _dropped_if_unread = self.stun_responses.try_send((from, response));
        } else if self.shared.serves_stun.load(Ordering::Relaxed)
            && let Some(response) = stun::binding_response(datagram, from)
        {
            self.out.send_datagram(from, &response);
        }
    }
}

//! One peer: its WireGuard sessions, whether it is alive, and when and where to send a handshake.
//!
//! While a path is in demand, both sides send handshakes, which punches holes through their NATs. Keepalives are sent
//! only to a peer whose packets arrive. A path that works in only one direction is therefore seen as down at both
//! ends.

use std::net::SocketAddrV4;
use std::time::{Duration, Instant};

use gotatun::noise::{TimerParams, Tunn};
use gotatun::packet::{Packet, WgKind};
use raven_plan::PublicKey;
use raven_plan::report::PeerState;

use super::demand::PathActivity;
use super::mtu::MtuProber;
use crate::Keepalive;

/// The handshake retry delays, in milliseconds; the last one repeats.
const RETRY_MS: [u64; 8] = [500, 500, 1000, 1000, 1000, 2000, 2000, 5000];
/// How long NAT mappings are trusted without keepalives.
const MAPPING_LIFETIME: Duration = Duration::from_secs(20);

pub(super) struct Peer {
    pub(super) config: raven_plan::Peer,
    pub(super) tunn: Tunn,
    pub(super) activity: PathActivity,
    pub(super) prober: MtuProber,
    /// The source address of the peer's last packet.
    pub(super) address: Option<SocketAddrV4>,
    /// When the peer last proved that it receives our packets; `None` after the timeout.
    last_seen: Option<Instant>,
    rekey_after: Duration,
    handshake_attempts: usize,
    next_handshake: Instant,
    next_keepalive: Instant,
}

impl Peer {
    pub(super) fn new(
        config: raven_plan::Peer,
        tunn: Tunn,
        address: Option<SocketAddrV4>,
        rekey_after: Duration,
        now: Instant,
    ) -> Self {
        Self {
            config,
            tunn,
            activity: PathActivity::new(now),
            prober: MtuProber::default(),
            address,
            last_seen: None,
            rekey_after,
            handshake_attempts: 0,
            next_handshake: now,
            next_keepalive: now,
        }
    }

    pub(super) fn reconfigure(&mut self, config: raven_plan::Peer, now: Instant) {
        if (config.lan, &config.public) != (self.config.lan, &self.config.public) {
            (self.handshake_attempts, self.next_handshake) = (0, now);
            self.activity.mark_used();
        }
        self.config = config;
    }

    pub(super) fn is_alive(&self) -> bool {
        self.last_seen.is_some()
    }

    /// Records that the peer responded to a handshake or sent an authenticated packet.
    pub(super) fn mark_alive(&mut self, address: SocketAddrV4, now: Instant) {
        (self.address, self.last_seen) = (Some(address), Some(now));
    }

    /// Records that the peer initiated a handshake, and briefly delays ours to let it finish.
    pub(super) fn record_initiation(&mut self, address: SocketAddrV4, now: Instant) {
        self.next_handshake = self.next_handshake.max(now + Duration::from_millis(500));
        if !self.is_alive() {
            self.address = Some(address);
        }
    }

    /// Closes an idle path if a live `relay` can carry its traffic, and otherwise opens the path.
    pub(super) fn open_or_close_path(
        &mut self,
        relay: Option<PublicKey>,
        keepalive: Keepalive,
        now: Instant,
    ) {
        if self.activity.has_idled_out(now)
            && self.config.on_demand
            && relay.is_some_and(|it| it != self.config.key)
        {
            self.activity.close(self.last_seen);
            self.last_seen = self
                .last_seen
                .filter(|last_seen| now - *last_seen < MAPPING_LIFETIME);
            (self.handshake_attempts, self.next_handshake) = (0, now);
        } else {
            self.activity.open(self.last_seen, keepalive.timeout, now);
        }
    }

    /// Returns the MTU probes that are due.
    pub(super) fn probes(&mut self, now: Instant) -> Option<[Vec<u8>; 2]> {
        if !self.is_alive() || self.activity.is_closed() {
            return None;
        }
        self.prober.tick(self.config.mtu, now)
    }

    /// Keeps this tick from beginning a handshake.
    pub(super) fn defer_handshake(&mut self, now: Instant) {
        self.next_handshake = self.next_handshake.max(now + Duration::from_millis(1));
    }

    /// Runs the timers. Returns a message and the addresses that it goes to.
    pub(super) fn tick(&mut self, keepalive: Keepalive, now: Instant) -> Option<(WgKind, Vec<SocketAddrV4>)> {
        let mut timers = TimerParams::default();
        if !self.is_alive() {
            // Disable gotatun's own handshake retries for a dead peer. The retries below replace them, and can be
            // deferred.
            timers.rekey_timeout = Duration::MAX..=Duration::MAX;
        }
        if *self.tunn.timer_params() != timers {
            self.tunn.dangerously_set_timer_params(timers);
        }
        // Ignore the error for an expired connection. Such a connection has no session, and that case is handled
        // below.
        let mut message = self.tunn.update_timers().ok().flatten();
        let age = self.tunn.time_since_last_handshake();
        self.last_seen = self
            .last_seen
            .filter(|last_seen| now - *last_seen < keepalive.timeout && age.is_some());
        // Send a handshake to a peer that has been quiet for most of the timeout. Other WireGuard implementations do
        // not send keepalives, but they do answer a handshake.
        let is_unresponsive = self
            .last_seen
            .is_none_or(|last_seen| now - last_seen >= keepalive.timeout * 2 / 3);
        let destinations = self.destinations(is_unresponsive);
        if destinations.is_empty() || self.activity.is_closed() {
            return None;
        }
        if !is_unresponsive && age.is_some_and(|age| age < self.rekey_after) {
            self.handshake_attempts = 0;
        } else if now >= self.next_handshake {
            if !matches!(message, Some(WgKind::HandshakeInit(_))) {
                message = self.tunn.format_handshake_initiation(true).map(WgKind::from);
            }
            let wait = RETRY_MS[self.handshake_attempts.min(RETRY_MS.len() - 1)];
            self.next_handshake = now + Duration::from_millis(wait);
            self.handshake_attempts += 1;
        }
        if message.is_none() && self.is_alive() && now >= self.next_keepalive {
            self.next_keepalive = now + keepalive.interval;
            let empty = self.tunn.encapsulate_with_session(Packet::default());
            message = empty.ok().map(WgKind::from);
        }
        Some((message?, destinations))
    }

    fn destinations(&self, is_unresponsive: bool) -> Vec<SocketAddrV4> {
        if !is_unresponsive {
            return Vec::from_iter(self.address);
        }
        let mut destinations = Vec::from_iter(self.config.lan);
        if destinations.is_empty() || self.handshake_attempts > 0 {
            for address in self.config.public.iter().chain(&self.address) {
                if !destinations.contains(address) {
                    destinations.push(*address);
                }
            }
        }
        destinations
    }

    pub(super) fn state(&self) -> PeerState {
        let (age, sent, received, ..) = self.tunn.stats();
        PeerState {
            alive: self.is_alive(),
            idle: self.activity.is_idle(),
            mtu: self.prober.lowered_mtu(),
            address: self.address,
            handshake_age_seconds: age.map(|age| age.as_secs()),
            sent_bytes: sent as u64,
            received_bytes: received as u64,
        }
    }
}

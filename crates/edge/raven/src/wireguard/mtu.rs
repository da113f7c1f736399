//! Finds the largest packet that reaches a peer and comes back, without relying on ICMP (after RFC 8899).
//!
//! Probes travel inside the WireGuard session. They are not IP packets, so other implementations drop them.
//!
//! Each probe is followed by a tiny control probe. A lost probe counts as too large only if its control probe is
//! echoed, so an outage does not lower the MTU. Sizes are measured in WireGuard padding blocks.

use std::time::{Duration, Instant};

use raven_plan::network::MTU_RANGE;

const BLOCK_BYTES: usize = 16;
/// The first bytes of a probe, which is padded with zeros.
const REQUEST: [u8; 4] = *b"\0mt?";
/// The first bytes of a probe whose sender has found that its current MTU no longer works. The receiver then rechecks
/// its own MTU too.
const RECHECK_REQUEST: [u8; 4] = *b"\0mt!";
const ECHO: [u8; 4] = *b"\0mt=";

/// How often a larger MTU is tried. The current MTU is also checked at this interval, even if no large packets are
/// sent.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3600);
/// How often the MTU is checked while large packets are sent.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long a probe's echo may lag behind the control probe's echo.
const REORDERING_WINDOW: Duration = Duration::from_millis(300);
const TIMEOUT: Duration = Duration::from_secs(2);
/// The number of lost probes that rule a size out. The size in use gets twice as many.
const MAX_ATTEMPTS: u8 = 3;

#[derive(Default)]
pub(super) struct MtuProber {
    /// The planned size; zero turns probing off.
    planned_size: usize,
    /// The size in use.
    current_size: usize,
    needs_check: bool,
    last_search: Option<Instant>,
    last_check: Option<Instant>,
    search: Option<Search>,
}

/// A binary search: size `low` works, and every size above `high` fails.
struct Search {
    low: usize,
    high: usize,
    /// When the outstanding probe times out.
    deadline: Option<Instant>,
    has_control_echo: bool,
    losses: u8,
    timeouts: u8,
}

impl Search {
    /// Returns the next size to probe. The search tries the current size first and then the next larger one, because
    /// these two probes are enough to confirm an unchanged path. Otherwise it bisects.
    fn next_size(&self, current_size: usize) -> usize {
        if (self.low..=self.high).contains(&current_size) {
            current_size.max(self.low + 1)
        } else {
            (self.low + self.high).div_ceil(2)
        }
    }
}

fn probe(kind: [u8; 4], bytes: usize) -> Vec<u8> {
    let mut probe = kind.to_vec();
    probe.resize(bytes, 0);
    probe
}

impl MtuProber {
    /// Returns the MTU in bytes, if it is less than planned.
    pub(super) fn lowered_mtu(&self) -> Option<u32> {
        u32::try_from(self.current_size * BLOCK_BYTES)
            .ok()
            .filter(|_| self.current_size < self.planned_size)
    }

    /// Records a packet that was sent to the peer. A packet close to the MTU schedules a check, because it would be
    /// lost if the path MTU has dropped.
    pub(super) fn record_packet(&mut self, bytes: usize) {
        self.needs_check |= bytes > self.current_size * BLOCK_BYTES * 3 / 4;
    }

    /// Handles a decrypted message, and returns its echo if it is a probe.
    pub(super) fn receive(&mut self, message: &[u8], now: Instant) -> Option<Vec<u8>> {
        let kind = *message.first_chunk::<4>()?;
        if kind == REQUEST || kind == RECHECK_REQUEST {
            self.needs_check |= kind == RECHECK_REQUEST;
            return Some(probe(ECHO, message.len()));
        }
        let search = self.search.as_mut().filter(|_| kind == ECHO)?;
        let size = message.len() / BLOCK_BYTES;
        if size > search.low {
            (search.low, search.deadline, search.losses) = (size.min(self.planned_size), None, 0);
        } else if size == 1 && search.deadline.is_some() {
            (search.has_control_echo, search.deadline) = (true, Some(now + REORDERING_WINDOW));
        }
        search.timeouts = 0;
        None
    }

    /// Runs the timers of a live path with this planned MTU. Returns the probes to send.
    pub(super) fn tick(&mut self, mtu: Option<u32>, now: Instant) -> Option<[Vec<u8>; 2]> {
        let planned_size = (mtu.unwrap_or(0) as usize).div_ceil(BLOCK_BYTES);
        if planned_size != self.planned_size {
            let current_size = self
                .lowered_mtu()
                .map_or(planned_size, |_| self.current_size.min(planned_size));
            *self = Self {
                planned_size,
                current_size,
                ..Self::default()
            };
        }
        if self.search.is_none() && mtu.is_some() {
            self.search = self.start_search_if_due(now);
        }
        let search = self
            .search
            .as_mut()
            .filter(|it| it.deadline.is_none_or(|deadline| now >= deadline))?;
        if search.deadline.is_some() {
            search.losses += u8::from(search.has_control_echo);
            search.timeouts += u8::from(!search.has_control_echo);
        }
        let size = search.next_size(self.current_size);
        if search.losses
            >= if size == self.current_size {
                2 * MAX_ATTEMPTS
            } else {
                MAX_ATTEMPTS
            }
        {
            (search.high, search.losses) = (size - 1, 0);
        }
        if search.low >= search.high {
            self.current_size = search.low;
        } else if search.timeouts < MAX_ATTEMPTS {
            (search.has_control_echo, search.deadline) = (false, Some(now + TIMEOUT));
            let kind = if search.high < self.current_size {
                RECHECK_REQUEST
            } else {
                REQUEST
            };
            return Some(
                [search.next_size(self.current_size), 1].map(|size| probe(kind, size * BLOCK_BYTES)),
            );
        }
        (self.search, self.needs_check) = (None, false);
        None
    }

    fn start_search_if_due(&mut self, now: Instant) -> Option<Search> {
        let is_due = |last: Option<Instant>, interval| last.is_none_or(|last| now - last >= interval);
        let high = if is_due(self.last_search, SEARCH_INTERVAL) {
            self.last_search = Some(now);
            self.planned_size
        } else if self.needs_check && is_due(self.last_check, CHECK_INTERVAL) {
            self.last_check = Some(now);
            self.current_size
        } else {
            return None;
        };
        let low = *MTU_RANGE.start() as usize / BLOCK_BYTES;
        Some(Search {
            low,
            high,
            deadline: None,
            has_control_echo: false,
            losses: 0,
            timeouts: 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::TICK;
    use super::*;

    /// Probes for 20 s over a path that delivers a message only if `passes` accepts its length.
    fn run(prober: &mut MtuProber, start: Instant, mut passes: impl FnMut(usize) -> bool) -> Option<u32> {
        for now in (0..100).map(|tick| start + TICK * tick) {
            for probe in prober
                .tick(Some(1420), now)
                .into_iter()
                .flatten()
                .filter(|it| passes(it.len()))
            {
                let echo = MtuProber::default().receive(&probe, now).unwrap();
                assert_eq!(prober.receive(&echo, now), None);
            }
        }
        prober.lowered_mtu()
    }

    #[test]
    fn the_path_mtu_is_found_kept_and_raised_again() {
        for limit in (500..1424).step_by(7) {
            let (mut prober, now) = (MtuProber::default(), Instant::now());
            for hour in 0..2 {
                let path_mtu = run(&mut prober, now + SEARCH_INTERVAL * hour, |size| {
                    size <= limit as usize
                });
                assert_eq!(path_mtu, Some((limit / 16 * 16).max(576)));
            }
            assert_eq!(run(&mut prober, now + SEARCH_INTERVAL * 2, |_| true), None);
        }
    }

    #[test]
    fn outages_packet_loss_and_unresponsive_peers_do_not_lower_the_mtu() {
        for lost in (0..=10).chain([usize::MAX]) {
            for always_delivered_size in [0, BLOCK_BYTES].into_iter().filter(|it| *it == 0 || lost <= 10) {
                let mut count = 0;
                let passes = |size| {
                    count += 1;
                    count > lost || size == always_delivered_size
                };
                assert_eq!(
                    run(&mut MtuProber::default(), Instant::now(), passes),
                    None,
                    "{lost}"
                );
            }
        }
    }
}

//! When one end of a tunnel pings, and when it declares its peer dead.
//!
//! The agent pings at a fixed interval. The hub pings only when the agent's ping is overdue.
//!
//! After sending a frame, the hub expects traffic from the agent within [`GRACE_PERIOD`]. An agent that has no data to
//! send back therefore sends an early ping. Clusternet's agent meets that deadline because it pings
//! every few seconds.

use std::time::Duration;

use super::Role;

/// How long expected traffic may be overdue before the peer counts as dead.
const GRACE_PERIOD: Duration = Duration::from_secs(9);
/// The delay before a ping outside the fixed interval. An agent that has received a frame pings after this long if it
/// has sent nothing back. A hub pings when the agent's ping is overdue by this long.
const PING_DELAY: Duration = Duration::from_secs(2);
/// The longest interval that a hub accepts from its agent.
const MAX_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Liveness {
    role: Role,
    interval: Duration,
    next_ping: Duration,
    last_activity: Duration,
    /// The time of the oldest frame from the hub that the agent has not answered yet. The hub records when it sent
    /// that frame, and the agent records when it received it.
    unanswered_since: Option<Duration>,
}

impl Liveness {
    pub(super) fn new(role: Role, interval: Duration, now: Duration) -> Self {
        Self {
            role,
            interval,
            next_ping: now + interval,
            last_activity: now,
            unanswered_since: None,
        }
    }

    /// Records any activity of the peer.
    pub(super) fn record_activity(&mut self, now: Duration) {
        self.last_activity = self.last_activity.max(now);
        if self.role == Role::Hub {
            self.unanswered_since = None;
        }
    }

    /// Records a frame, or a part of one.
    pub(super) fn received_frame(&mut self, now: Duration) {
        self.record_activity(now);
        if self.role == Role::Agent {
            self.unanswered_since.get_or_insert(now);
        }
    }

    pub(super) fn received_ping(&mut self, announced: Option<Duration>, now: Duration) {
        if self.role == Role::Hub {
            self.interval = self.interval.max(announced.unwrap_or_default().min(MAX_INTERVAL));
            self.next_ping = now + self.interval + PING_DELAY;
        }
    }

    pub(super) fn sent_frame(&mut self, now: Duration) {
        self.unanswered_since = match self.role {
            Role::Hub => self.unanswered_since.or(Some(now)),
            Role::Agent => None,
        };
    }

    /// Returns how long the peer has been silent if it has timed out, and `None` otherwise.
    pub(super) fn timed_out_after(&self, now: Duration) -> Option<Duration> {
        (now >= self.dead_at()).then(|| now.saturating_sub(self.last_activity))
    }

    /// Returns whether a ping is due, and schedules the next one if so.
    pub(super) fn take_ping(&mut self, now: Duration) -> bool {
        let is_due = now >= self.ping_at();
        if is_due {
            self.next_ping = now + self.interval;
            self.unanswered_since.take_if(|_| self.role == Role::Agent);
        }
        is_due
    }

    pub(super) fn next_timeout(&self) -> Duration {
        self.ping_at().min(self.dead_at())
    }

    fn ping_at(&self) -> Duration {
        let received = self.unanswered_since.filter(|_| self.role == Role::Agent);
        received.map_or(self.next_ping, |since| self.next_ping.min(since + PING_DELAY))
    }

    fn dead_at(&self) -> Duration {
        let sent = self.unanswered_since.filter(|_| self.role == Role::Hub);
        (self.last_activity + self.interval).min(sent.unwrap_or(Duration::MAX)) + GRACE_PERIOD
    }
}

//! Tracks whether traffic justifies keeping the direct path to a peer open.
//!
//! A path without traffic closes. The next packet goes through the relay, so both ends see it and start hole punching
//! at the same time.

use std::time::{Duration, Instant};

/// How long a path stays open after its last packet. A new peer or address is tried for as long.
const IDLE_AFTER: Duration = Duration::from_secs(120);

pub(super) struct PathActivity {
    /// Whether the path was needed since the last tick.
    is_used: bool,
    created: Instant,
    last_used: Option<Instant>,
    state: PathState,
}

#[derive(Clone, Copy)]
enum PathState {
    /// The peer is dialed and kept alive.
    Open,
    /// The peer is not dialed, but its handshakes are accepted. `was_alive` records whether it was alive when the path
    /// closed.
    Closed { was_alive: bool },
    /// A path that worked is being dialed again. It counts as failed after this deadline.
    Reopening(Instant),
}

impl PathActivity {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            is_used: false,
            created: now,
            last_used: None,
            state: PathState::Open,
        }
    }

    pub(super) fn mark_used(&mut self) {
        self.is_used = true;
    }

    /// Returns whether the path has carried nothing for [`IDLE_AFTER`].
    pub(super) fn has_idled_out(&mut self, now: Instant) -> bool {
        if std::mem::take(&mut self.is_used) {
            self.last_used = Some(now);
        }
        now - self.last_used.unwrap_or(self.created) >= IDLE_AFTER
    }

    pub(super) fn has_traffic(&self, now: Instant) -> bool {
        self.last_used.is_some_and(|used| now - used < IDLE_AFTER)
    }

    /// Closes the path, or keeps it closed. `last_seen` is set while the peer is alive.
    pub(super) fn close(&mut self, last_seen: Option<Instant>) {
        self.state = PathState::Closed {
            was_alive: last_seen.is_some() || self.is_idle(),
        };
    }

    /// Opens the path, or keeps it open.
    pub(super) fn open(&mut self, last_seen: Option<Instant>, timeout: Duration, now: Instant) {
        self.state = match self.state {
            PathState::Closed { was_alive: true } => PathState::Reopening(now + timeout),
            PathState::Reopening(deadline) if last_seen.is_none() && now < deadline => self.state,
            PathState::Open | PathState::Closed { was_alive: false } | PathState::Reopening(_) => {
                PathState::Open
            }
        };
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.state, PathState::Closed { .. })
    }

    /// Returns whether the path is inactive only for lack of traffic, not because of a failure.
    pub(super) fn is_idle(&self) -> bool {
        matches!(
            self.state,
            PathState::Closed { was_alive: true } | PathState::Reopening(_)
        )
    }
}

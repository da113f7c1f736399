//! The CA rotation schedule. A new CA is first added to the trust bundle ("announced"), so that clients trust both CAs.
//! It then becomes the signing CA while the old CA is still trusted, and finally the old CA is removed. This module
//! does no I/O: the `files` module performs the steps.

use jiff::{SignedDuration, Timestamp};

use super::CA_RENEWAL;

/// How long a new CA is announced before it signs. Clients that do not connect in this period can no longer verify the
/// server.
pub const ANNOUNCE_PERIOD: SignedDuration = SignedDuration::from_hours(30 * 24);
/// How long the old CA stays trusted afterwards, for the client certificates that it signed.
pub const RETENTION_PERIOD: SignedDuration = SignedDuration::from_hours(30 * 24);

/// The state of a CA rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// No rotation is in progress.
    Single { expires: Timestamp },
    /// The old CA signs, and the new one is trusted.
    Announced { since: Timestamp },
    /// The new CA signs, and the old one is trusted.
    Promoted {
        /// When the new CA was announced.
        since: Timestamp,
    },
}

/// A step of a CA rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Creates a new CA and trusts it beside the old one.
    Announce,
    /// Starts signing with the new CA.
    Promote,
    /// Stops trusting the old CA.
    Retire,
}

/// Returns the next step and when it is due.
pub fn next(phase: Phase) -> (Step, Timestamp) {
    let later = |time: Timestamp, span| time.saturating_add(span).unwrap_or(Timestamp::MAX);
    match phase {
        Phase::Single { expires } => (
            Step::Announce,
            expires.saturating_sub(CA_RENEWAL).unwrap_or(Timestamp::MIN),
        ),
        Phase::Announced { since } => (Step::Promote, later(since, ANNOUNCE_PERIOD)),
        Phase::Promoted { since } => (Step::Retire, later(since, ANNOUNCE_PERIOD + RETENTION_PERIOD)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_each_step() {
        let at = |text: &str| -> Timestamp { format!("{text}T00:00:00Z").parse().unwrap() };
        let since = at("2026-01-01");
        for (phase, step, due) in [
            (
                Phase::Single {
                    expires: at("2036-01-01"),
                },
                Step::Announce,
                "2034-01-01",
            ),
            (Phase::Announced { since }, Step::Promote, "2026-01-31"),
            (Phase::Promoted { since }, Step::Retire, "2026-03-02"),
        ] {
            assert_eq!(next(phase), (step, at(due)), "{phase:?}");
        }
    }
}

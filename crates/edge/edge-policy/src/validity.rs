//! When a certificate is valid, and when to renew it so that it outlasts the node's autonomy.

use edge_api::autonomy::Autonomy;
use jiff::Timestamp;

/// How far kube-controller-manager backdates a certificate, in seconds.
const BACKDATE_SECONDS: i64 = 300;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

impl Validity {
    /// Checks that a time is within the validity period.
    ///
    /// # Errors
    /// The reason, worded to follow "the certificate" in a message.
    pub fn check(self, now: Timestamp) -> Result<(), String> {
        if now >= self.not_after {
            Err(format!("expired at {}", self.not_after))
        } else if now < self.not_before {
            Err(format!(
                "is not valid before {}; check the clock",
                self.not_before
            ))
        } else {
            Ok(())
        }
    }

    /// Returns the time at which to renew the certificate, in seconds since the epoch.
    ///
    /// The default is at 70 to 90 % of the lifetime, and `random` picks the point. The renewal is earlier if the
    /// remaining lifetime would not cover the autonomy duration, but never in the first tenth of the lifetime.
    pub fn renewal_time(self, autonomy: Autonomy, random: u64) -> i64 {
        let (start, end) = (self.not_before.as_second(), self.not_after.as_second());
        let per_mille = 700 + i64::from(random as u16 % 200);
        let default_renewal = start + (end - start) * per_mille / 1_000;
        let issued = start + BACKDATE_SECONDS;
        // 10 to 13 % of the lifetime, with the same jitter.
        let margin = (end - issued) * per_mille / 7_000;
        let autonomy_renewal = match autonomy {
            Autonomy::Off | Autonomy::NotEdge => return default_renewal,
            Autonomy::Seconds(seconds) => (end - margin).saturating_sub(seconds),
            Autonomy::Unlimited | Autonomy::Invalid => issued,
        };
        default_renewal.min(autonomy_renewal.max(issued + margin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    fn valid_for(seconds: i64) -> Validity {
        Validity {
            not_before: Timestamp::from_second(-BACKDATE_SECONDS).unwrap(),
            not_after: Timestamp::from_second(seconds).unwrap(),
        }
    }

    #[test]
    fn renewal_covers_the_autonomy_duration_and_is_never_immediate() {
        for (autonomy, days) in [
            (Autonomy::Off, 69..90),
            (Autonomy::NotEdge, 69..90),
            (Autonomy::Seconds(DAY), 69..87),
            (Autonomy::Seconds(50 * DAY), 37..41),
            (Autonomy::Seconds(i64::MAX), 10..13),
            (Autonomy::Unlimited, 10..13),
            (Autonomy::Invalid, 10..13),
        ] {
            for random in 0..200 {
                let day = valid_for(100 * DAY).renewal_time(autonomy, random) / DAY;
                assert!(days.contains(&day), "{autonomy:?} {random}: {day}");
            }
        }
        assert_eq!(valid_for(240).renewal_time(Autonomy::Unlimited, 0), 24);
    }
}

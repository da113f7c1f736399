//! Tracks when the hub first saw each cluster's latest heartbeat.
//!
//! A heartbeat's timestamp comes from the member's clock, which may be wrong, so it is only compared with the previous
//! one.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use clock::MutexExt as _;
use k8s_client::ObjectKey;
use tokio::time::Instant;

/// The latest heartbeat of each cluster and when it was first seen. After a restart, all count as just seen.
#[derive(Debug, Default)]
pub(crate) struct Heartbeats(Mutex<BTreeMap<ObjectKey, (Option<String>, Instant)>>);

impl Heartbeats {
    /// Returns how long ago a cluster's current heartbeat was first seen.
    pub(crate) fn age(&self, cluster: &ObjectKey, heartbeat: Option<&str>, now: Instant) -> Duration {
        let mut inner = self.0.locked();
        match inner.get(cluster) {
            Some((known, since)) if known.as_deref() == heartbeat => now.saturating_duration_since(*since),
            Some(_) | None => {
                inner.insert(cluster.clone(), (heartbeat.map(str::to_owned), now));
                Duration::ZERO
            }
        }
    }

    /// Forgets a deleted cluster.
    pub(crate) fn forget(&self, cluster: &ObjectKey) {
        self.0.locked().remove(cluster);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_heartbeat_resets_the_age() {
        let (heartbeats, start) = (Heartbeats::default(), Instant::now());
        let key = ObjectKey {
            namespace: "ns".into(),
            name: "edge-7".into(),
        };
        for (at, heartbeat, age) in [
            (0, None, 0),
            (5, Some("12:00"), 0),
            (9, Some("12:00"), 4),
            // An earlier timestamp is also a new heartbeat.
            (20, Some("11:00"), 0),
            (50, Some("11:00"), 30),
        ] {
            let actual = heartbeats.age(&key, heartbeat, start + Duration::from_secs(at));
            assert_eq!(actual, Duration::from_secs(age), "at {at}");
        }
        heartbeats.forget(&key);
        assert_eq!(heartbeats.age(&key, Some("11:00"), start), Duration::ZERO);
    }
}

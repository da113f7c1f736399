//! Limits the open requests to one backend, including watches: each takes a connection.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use clock::MutexExt as _;

/// The limit across all users.
const MAX_OPEN_REQUESTS: usize = 2_048;

/// Counts as an open request until it is dropped.
pub(super) type Permit = Arc<()>;

/// The open requests by user.
#[derive(Debug, Default)]
pub(super) struct RequestLimiter {
    permits_by_user: Mutex<BTreeMap<String, Weak<()>>>,
}

impl RequestLimiter {
    /// Returns a permit, or `None` if the user is at their limit. A user may hold only as many permits as are still
    /// free, so that no single user can take them all.
    pub(super) fn try_acquire(&self, user: &str) -> Option<Permit> {
        let mut users = self.permits_by_user.locked();
        users.retain(|_, permits| permits.strong_count() > 0);
        let total_open: usize = users.values().map(Weak::strong_count).sum();
        let user_permits = users.entry(user.to_owned()).or_default();
        (user_permits.strong_count() + total_open < MAX_OPEN_REQUESTS).then(|| {
            let permit = user_permits.upgrade().unwrap_or_default();
            *user_permits = Arc::downgrade(&permit);
            permit
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_gets_half_of_remaining_capacity() {
        let limiter = RequestLimiter::default();
        let acquire_all = |user| std::iter::from_fn(|| limiter.try_acquire(user)).collect::<Vec<_>>();
        let greedy = acquire_all("greedy");
        assert_eq!((greedy.len(), acquire_all("other").len()), (1_024, 512));
        drop(greedy);
        assert_eq!(acquire_all("other").len(), 1_024);
    }
}

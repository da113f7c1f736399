//! How many requests may be open to one backend, watches among them: each takes a connection.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// Of all users together.
const OPEN_REQUESTS: usize = 2_048;

/// Counts as an open request until it is dropped.
pub(super) type Seat = Arc<()>;

/// The open requests by user.
#[derive(Debug, Default)]
pub(super) struct Room(Mutex<BTreeMap<String, Weak<()>>>);

impl Room {
    /// A seat, if the user holds fewer than are free: so nobody takes them all.
    pub(super) fn enter(&self, user: &str) -> Option<Seat> {
        let mut users = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        users.retain(|_, seats| seats.strong_count() > 0);
        let taken: usize = users.values().map(Weak::strong_count).sum();
        let own = users.entry(user.to_owned()).or_default();
        (own.strong_count() + taken < OPEN_REQUESTS).then(|| {
            let seat = own.upgrade().unwrap_or_default();
            *own = Arc::downgrade(&seat);
            seat
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_gets_half_of_what_the_others_leave() {
        let room = Room::default();
        let all = |user| std::iter::from_fn(|| room.enter(user)).collect::<Vec<_>>();
        let greedy = all("greedy");
        assert_eq!((greedy.len(), all("other").len()), (1_024, 512));
        drop(greedy);
        assert_eq!(all("other").len(), 1_024);
    }
}

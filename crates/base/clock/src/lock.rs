//! Takes locks, with one policy for poisoning: it is ignored.
//!
//! A panic is reported where it happens, and fails its own request or task. Passing it on to every later user of the
//! lock would turn one failed request into an outage, and would abort the process if that user is a destructor. So keep
//! critical sections short, and leave the data valid wherever one can panic.

use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Locks a [`Mutex`] even if a holder has panicked.
pub trait MutexExt<T> {
    /// Blocks until it has the lock.
    fn locked(&self) -> MutexGuard<'_, T>;
}

impl<T> MutexExt<T> for Mutex<T> {
    fn locked(&self) -> MutexGuard<'_, T> {
        self.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Locks an [`RwLock`] even if a writer has panicked.
pub trait RwLockExt<T> {
    /// Blocks until it has shared access.
    fn read_locked(&self) -> RwLockReadGuard<'_, T>;
    /// Blocks until it has exclusive access.
    fn write_locked(&self) -> RwLockWriteGuard<'_, T>;
}

impl<T> RwLockExt<T> for RwLock<T> {
    fn read_locked(&self) -> RwLockReadGuard<'_, T> {
        self.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_locked(&self) -> RwLockWriteGuard<'_, T> {
        self.write().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_stay_usable_after_a_holder_panics() {
        let (mutex, rw_lock) = (Mutex::new(1), RwLock::new(2));
        let outcome = std::panic::catch_unwind(|| {
            let _guards = (mutex.locked(), rw_lock.write_locked());
            panic!("poisons both locks");
        });
        assert!(outcome.is_err() && mutex.is_poisoned() && rw_lock.is_poisoned());
        *rw_lock.write_locked() += *mutex.locked();
        assert_eq!(*rw_lock.read_locked(), 3);
    }
}

//! Traits for wall time, randomness and disk access, plus backoff and debouncing.
//!
//! Nothing outside this crate asks the operating system for the time or for randomness: code takes an [`Env`] (or a
//! value from it) as an argument, so that a simulation can inject its own. Monotonic time is tokio's, which a paused
//! runtime controls. The entry types are [`Env`] and [`disk::Disk`].
//!
//! It also has helpers that every layer needs: [`MutexExt`], [`fnv1a`], [`varint`] and [`LruCache`].

pub mod backoff;
pub mod debounce;
pub mod disk;
mod env;
mod hash;
mod lock;
mod lru;
mod random;
pub mod varint;

pub use backoff::Backoff;
pub use env::{Clock, Env, ManualClock, OsRandom, Random, SystemClock};
pub use hash::fnv1a;
pub use lock::{MutexExt, RwLockExt};
pub use lru::LruCache;
pub use random::{SeededRandom, SplitMix};

//! Wall time and randomness as injectable dependencies.

use std::fmt;
use std::sync::Arc;

use jiff::Timestamp;

use crate::MutexExt as _;

/// Wall time. A simulation's clock is driven by its paused runtime.
pub trait Clock: Send + Sync + fmt::Debug {
    /// Returns the current wall time, which may jump backwards.
    fn now(&self) -> Timestamp;
}

/// A source of random bytes. Simulations use a seeded one.
pub trait Random: Send + Sync + fmt::Debug {
    /// Fills the whole buffer.
    fn fill(&self, buffer: &mut [u8]);
}

/// Wall time and randomness, injected as a dependency. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Env {
    pub clock: Arc<dyn Clock>,
    pub random: Arc<dyn Random>,
}

/// The characters that Kubernetes uses for generated suffixes (`k8s.io/apimachinery/pkg/util/rand`).
const SUFFIX_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

impl Env {
    /// The operating system's time and randomness.
    pub fn system() -> Self {
        Self {
            clock: Arc::new(SystemClock),
            random: Arc::new(OsRandom),
        }
    }

    /// Returns the system's randomness with a manual clock set to `second` seconds after the epoch.
    pub fn with_manual_clock(second: i64) -> (Self, Arc<ManualClock>) {
        let clock = Arc::new(ManualClock(
            Timestamp::from_second(second).unwrap_or_default().into(),
        ));
        let env = Self {
            clock: clock.clone(),
            random: Arc::new(OsRandom),
        };
        (env, clock)
    }

    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// A uniformly random number.
    pub fn random_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.random.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// A random (version 4) UUID in its canonical text form, as Kubernetes uses for `metadata.uid`.
    pub fn uuid(&self) -> String {
        let mut bytes = [0; 16];
        self.random.fill(&mut bytes);
        bytes[6] = (bytes[6] & 0x0f) | 0x40;
        bytes[8] = (bytes[8] & 0x3f) | 0x80;
        let mut text = String::with_capacity(36);
        for (index, byte) in bytes.iter().enumerate() {
            if matches!(index, 4 | 6 | 8 | 10) {
                text.push('-');
            }
            for nibble in [byte >> 4, byte & 15] {
                text.push(char::from_digit(u32::from(nibble), 16).expect("a nibble is a hex digit"));
            }
        }
        text
    }

    /// `length` random characters of the alphabet that Kubernetes uses after `generateName`.
    pub fn suffix(&self, length: usize) -> String {
        let mut bytes = vec![0; length];
        self.random.fill(&mut bytes);
        bytes
            .iter()
            .map(|byte| char::from(SUFFIX_ALPHABET[usize::from(*byte) % SUFFIX_ALPHABET.len()]))
            .collect()
    }
}

/// A manual clock for tests, which moves only when it is set.
#[derive(Debug)]
pub struct ManualClock(pub std::sync::Mutex<Timestamp>);

impl ManualClock {
    pub fn advance(&self, seconds: i64) {
        *self.0.locked() += jiff::SignedDuration::from_secs(seconds);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        *self.0.locked()
    }
}

/// The operating system's clock.
#[derive(Debug, Clone, Copy)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the only place that reads the system clock"
    )]
    fn now(&self) -> Timestamp {
        Timestamp::now()
    }
}

#[derive(Debug, Clone, Copy)]
pub struct OsRandom;

impl Random for OsRandom {
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the only place that reads system randomness"
    )]
    fn fill(&self, buffer: &mut [u8]) {
        getrandom::fill(buffer).expect("the operating system provides randomness");
    }
}

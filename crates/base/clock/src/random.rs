//! Seeded randomness: for simulations and their faults, never for secrets.

use std::sync::Mutex;

use crate::{MutexExt as _, Random, fnv1a};

/// The SplitMix64 generator of Steele, Lea and Flood: small, and good enough to choose faults.
#[derive(Debug, Clone)]
pub struct SplitMix(u64);

impl SplitMix {
    /// Creates a generator whose sequence is determined by `seed`.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Creates an independent generator for one of several named components that share a seed.
    pub fn named(seed: u64, name: &str) -> Self {
        let mut generator = Self(seed ^ fnv1a(name.bytes()));
        // Mix the state, so that similar seeds and names give unrelated sequences.
        generator.0 = generator.next();
        generator
    }

    #[expect(
        clippy::should_implement_trait,
        reason = "the sequence is infinite, so an Option would always be Some"
    )]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below the bound (0 for a bound of 0).
    pub fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound.max(1) as u64) as usize
    }

    /// Returns a random boolean.
    pub fn coin(&mut self) -> bool {
        self.next() & 1 == 0
    }
}

#[derive(Debug)]
pub struct SeededRandom(Mutex<SplitMix>);

impl SeededRandom {
    /// Creates the random source for one named component of a simulation.
    pub fn named(seed: u64, name: &str) -> Self {
        Self(Mutex::new(SplitMix::named(seed, name)))
    }
}

impl Random for SeededRandom {
    fn fill(&self, buffer: &mut [u8]) {
        let mut generator = self.0.locked();
        for chunk in buffer.chunks_mut(8) {
            chunk.copy_from_slice(&generator.next().to_le_bytes()[..chunk.len()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(seed: u64, name: &str) -> [u8; 20] {
        let mut bytes = [0; 20];
        SeededRandom::named(seed, name).fill(&mut bytes);
        bytes
    }

    #[test]
    fn seed_and_name_determine_the_sequence() {
        assert_eq!(bytes(1, "a"), bytes(1, "a"));
        assert_ne!(bytes(1, "a"), bytes(1, "b"));
        assert_ne!(bytes(1, "a"), bytes(2, "a"));
    }
}

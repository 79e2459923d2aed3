//! Seeded random numbers for tests and test tools.
//!
//! Regression tests and the table of mutants record seeds, so a seed must always yield the same
//! values. Neither the generator (SplitMix64) nor the way in which a method draws from it may
//! change. The `rand` crate is not used, because it does not promise stable values.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

/// A generator whose sequence depends only on its seed.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Random(SplitMix64);

impl Random {
    /// Any seed is valid, including zero.
    pub fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    /// Returns a different seed at each call. Print it, so that the run can be repeated.
    pub fn fresh_seed() -> u64 {
        RandomState::new().hash_one(std::process::id())
    }

    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in `0..bound`. A bound of 0 gives 0 and does not advance the generator.
    #[inline]
    pub fn below(&mut self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.next_u64() % bound }
    }

    /// Like [`Self::below`], for indexes and lengths.
    pub fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// Returns a number in `start..end`, or `start` if both are equal.
    pub fn range(&mut self, start: u64, end: u64) -> u64 {
        start + self.below((end - start).max(1))
    }

    /// Returns a count in `min..=max`.
    pub fn range_inclusive(&mut self, min: usize, max: usize) -> usize {
        min + self.index(max - min + 1)
    }

    /// Returns a number in `0.0..1.0`.
    pub fn fraction(&mut self) -> f64 {
        (self.next_u64() >> 11) as f64 / (1u64 << 53) as f64
    }

    /// Returns true with `probability`, which is from 0 to 1.
    pub fn chance(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.fraction() < probability
    }

    /// Returns true with probability 1 / `n`.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    pub fn chance_percent(&mut self, rate: u64) -> bool {
        self.below(100) < rate
    }

    pub fn chance_per_mille(&mut self, rate: u64) -> bool {
        self.below(1_000) < rate
    }

    pub fn duration_up_to(&mut self, max: Duration) -> Duration {
        max.mul_f64(self.fraction())
    }

    /// Returns one of `items`, or `None` if there are none.
    pub fn choose<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.index(items.len()))
    }

    /// Returns a copy of one of `items`, and panics if there are none.
    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.index(items.len())]
    }

    /// Picks from pairs of weight and item, and panics if no weight is positive.
    pub fn pick_weighted<T: Copy>(&mut self, items: &[(u64, T)]) -> T {
        let mut rest = self.below(items.iter().map(|(weight, _)| weight).sum());
        for &(weight, item) in items {
            if rest < weight {
                return item;
            }
            rest -= weight;
        }
        panic!("no weight is positive")
    }

    pub fn fill_bytes(&mut self, bytes: &mut [u8]) {
        self.0.fill_bytes(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_seeds_keep_their_sequence() {
        let mut random = Random::new(0);
        assert_eq!(random.next_u64(), 0xe220_a839_7b1d_cdaf);
        assert_eq!(random.below(0), 0);
        assert_eq!(random.below(1_000), 0x6e78_9e6a_a1b9_65f4 % 1_000);
        assert_eq!(random.range(5, 5), 5);
        assert_eq!(random.next_u64(), 0xf88b_b8a8_724c_81ec);
    }

    #[test]
    fn items_are_picked_in_proportion_to_their_weights() {
        let mut random = Random::new(7);
        let rare = (0..1_000).filter(|_| random.pick_weighted(&[(1, true), (3, false)])).count();
        assert!((200..300).contains(&rare), "{rare}");
    }
}

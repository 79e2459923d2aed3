//! A deterministic pseudo-random number generator (SplitMix64, public domain).

/// The field is the generator's state. Initialize it with the seed.
#[derive(Clone, Debug)]
pub(super) struct SplitMix64(pub(super) u64);

impl SplitMix64 {
    fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// Samples from `low..high`.
    pub(super) fn sample_uniform(&mut self, low: f64, high: f64) -> f64 {
        let fraction = (self.next_u64() >> 11) as f64 / (1_u64 << 53) as f64;
        low + (high - low) * fraction
    }

    /// Uses the Fisher-Yates algorithm.
    pub(super) fn shuffled<const N: usize>(&mut self, mut items: [usize; N]) -> [usize; N] {
        for last in (1..N).rev() {
            let index = (self.next_u64() % (last as u64 + 1)) as usize;
            items.swap(last, index);
        }
        items
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rng_is_deterministic_and_reaches_every_permutation() {
        let order = |rng| SplitMix64(rng).shuffled([0, 1, 2]);
        let orders: std::collections::BTreeSet<_> = (0..100).map(order).collect();
        assert_eq!(orders.len(), 6, "every order comes up");
        assert_eq!(order(7), order(7));
        let mut rng = SplitMix64(7);
        let within = |v: f64| (0.4..0.6).contains(&v);
        assert!((0..1_000).all(|_| within(rng.sample_uniform(0.4, 0.6))));
    }
}

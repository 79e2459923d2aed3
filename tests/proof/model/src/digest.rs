//! The hasher for state fingerprints.

use std::hash::{BuildHasher, Hasher};

use ahash::RandomState;

/// The seeds are fixed, so a state has the same 64-bit digest in every run. This uses ahash,
/// because hashing is a large part of the search, and the standard hasher takes three times as
/// long.
pub fn new_deterministic_hasher() -> impl Hasher {
    RandomState::with_seeds(0x7469, 0x6572, 0x6365, 0x6d6f).build_hasher()
}

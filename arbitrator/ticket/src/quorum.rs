//! Quorum arithmetic: whether members form a majority, and which value a majority has reached.

use std::collections::BTreeSet;

use crate::ids::MemberId;

pub fn majority_size(voters: usize) -> usize {
    voters / 2 + 1
}

/// Duplicates and members outside `voters` do not count.
pub fn has_majority<'a>(
    voters: &BTreeSet<MemberId>,
    members: impl IntoIterator<Item = &'a MemberId>,
) -> bool {
    let distinct: BTreeSet<_> = members.into_iter().filter(|m| voters.contains(m)).collect();
    distinct.len() >= majority_size(voters.len())
}

/// Returns the largest value that a majority of `voters` has reached or passed, or `None` if fewer
/// than a majority have a value. This gives the lease deadline (R12) and the commit index (R7).
pub fn highest_reached_by_majority<T: Ord + Copy>(
    voters: &BTreeSet<MemberId>,
    value: impl Fn(MemberId) -> Option<T>,
) -> Option<T> {
    let mut values: Vec<T> = voters.iter().filter_map(|m| value(*m)).collect();
    let required = majority_size(voters.len());
    if voters.is_empty() || values.len() < required {
        return None;
    }
    values.sort_unstable_by(|a, b| b.cmp(a));
    Some(values[required - 1])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn voter_set(n: u32) -> BTreeSet<MemberId> {
        (1..=n).map(MemberId).collect()
    }

    /// Reference implementation of `highest_reached_by_majority`.
    fn brute_force_majority_value(values: &[Option<u8>]) -> Option<u8> {
        (0..=u8::MAX).rev().find(|v| {
            2 * values.iter().filter(|x| x.is_some_and(|x| x >= *v)).count() > values.len()
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 8 } else { 20_000 }))]
        #[test]
        fn reached_by_majority_matches_brute_force(
            values in prop::collection::vec(prop::option::of(0u8..6), 1..8),
        ) {
            let v = voter_set(values.len() as u32);
            let actual = highest_reached_by_majority(&v, |m| values[m.0 as usize - 1]);
            prop_assert_eq!(actual, brute_force_majority_value(&values));
        }

        #[test]
        fn majorities_intersect_even_after_adding_a_voter(
            n in 1u32..7, a in any::<u8>(), b in any::<u8>()
        ) {
            let pick = |bits: u8, n: u32| -> BTreeSet<MemberId> {
                (1..=n).filter(|i| bits >> (i - 1) & 1 == 1).map(MemberId).collect()
            };
            let (small, large) = (voter_set(n), voter_set(n + 1));
            for other in [&small, &large] {
                let (x, y) = (pick(a, n), pick(b, other.len() as u32));
                if has_majority(&small, &x) && has_majority(other, &y) {
                    prop_assert!(x.intersection(&y).next().is_some());
                }
            }
        }
    }

    #[test]
    fn non_voters_and_duplicates_do_not_count() {
        let v = voter_set(3);
        let members = [MemberId(1), MemberId(1), MemberId(9)];
        assert!(!has_majority(&v, &members));
        assert!(!has_majority(&BTreeSet::new(), &[]));
    }
}

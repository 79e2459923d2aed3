//! Terms as metrics: MED = MAX − (term − base), so that the newer term is the better route.
//!
//! A term has 64 bits and a MED has 32. The base is configured once for each ticket, below its
//! first term, and the MED covers about four billion terms above it. A term that does not fit is an
//! error, because a wrapped metric would make routers prefer an older term.

use std::fmt;

use crate::error::BgpError;

/// A ticket's fencing token. Terms increase strictly, and each has one holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BgpTerm(pub u64);

/// An autonomous system's number (four octets, RFC 6793).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Asn(pub u32);

/// A route's multi-exit discriminator: the lower, the better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Med(pub u32);

/// The term that maps to the worst MED. All sites of a ticket must share it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MedBase(pub BgpTerm);

impl Med {
    /// The MED of standby routes. The test collector also assigns it to a route that has no MED.
    pub const WORST: Self = Self(u32::MAX);
}

impl MedBase {
    /// Maps newer terms to lower, preferred MEDs.
    ///
    /// # Errors
    ///
    /// Fails if `term` is below the base, or too far above it to fit into 32 bits.
    pub fn med_for_term(self, term: BgpTerm) -> Result<Med, BgpError> {
        let base = self.0;
        if term < base {
            return Err(BgpError::TermBelowBase { term, base });
        }
        let offset =
            metric_steps_from_base(base, term, u32::MAX).and_then(|n| u32::try_from(n).ok());
        let offset = offset.ok_or(BgpError::TermBeyondRange { term, base })?;
        Ok(Med(u32::MAX - offset))
    }
}

/// Returns the distance from `base` to `term` in metric steps.
///
/// A term's upper 16 bits hold its generation, and each new generation also adds 2^24 to the lower
/// bits. No metric can hold such a jump, so each generation counts as only 1/1,024 of
/// `metric_range`. Returns `None` if the distance is negative or overflows.
fn metric_steps_from_base(base: BgpTerm, term: BgpTerm, metric_range: u32) -> Option<u64> {
    let generations = (term.0 >> 48).checked_sub(base.0 >> 48)?;
    let term_jumps = generations * ((1 << 48) + (1 << 24));
    let metric_jumps = generations * u64::from(metric_range.div_ceil(1024));
    term.0.checked_sub(base.0)?.checked_add(metric_jumps)?.checked_sub(term_jumps)
}

impl fmt::Display for BgpTerm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Asn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AS{}", self.0)
    }
}

impl fmt::Display for Med {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_generation_has_lower_med_despite_lower_log_index() {
        let med_of = |generation: u64, index: u64| {
            MedBase(BgpTerm(1_000))
                .med_for_term(BgpTerm((generation << 48) + (generation << 24) + index))
                .unwrap()
        };
        assert!(med_of(1, 1_010) < med_of(0, 9_000));
        assert!(med_of(1, 1_011) < med_of(1, 1_010));
        assert!(med_of(900, 1_010) < med_of(899, 9_000));
    }

    #[test]
    fn newer_term_has_lower_med() {
        let base = MedBase(BgpTerm(1_000));
        assert_eq!(base.med_for_term(BgpTerm(1_000)), Ok(Med(u32::MAX)));
        assert_eq!(base.med_for_term(BgpTerm(1_007)), Ok(Med(u32::MAX - 7)));
        assert!(
            base.med_for_term(BgpTerm(1_008)).unwrap() < base.med_for_term(BgpTerm(1_007)).unwrap()
        );
        assert_eq!(base.med_for_term(BgpTerm(1_000 + u64::from(u32::MAX))), Ok(Med(0)));
    }

    #[test]
    fn term_outside_base_range_is_rejected() {
        let base = MedBase(BgpTerm(1_000));
        let below = BgpError::TermBelowBase { term: BgpTerm(999), base: base.0 };
        assert_eq!(base.med_for_term(BgpTerm(999)), Err(below));
        let term = BgpTerm(1_001 + u64::from(u32::MAX));
        assert_eq!(base.med_for_term(term), Err(BgpError::TermBeyondRange { term, base: base.0 }));
        assert!(base.med_for_term(BgpTerm(u64::MAX)).is_err());
    }
}

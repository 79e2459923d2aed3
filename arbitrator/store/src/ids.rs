//! Ids of owners, stores, segments and records.

use std::fmt;

/// A random id that a store gets at creation. A voter whose store is lost or damaged must rejoin
/// with a new store, and thus a new id (R5a).
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StoreUuid(pub [u8; 16]);

impl StoreUuid {
    /// Uses the kernel's random number generator.
    ///
    /// # Errors
    ///
    /// Fails if `getrandom` fails or returns too few bytes.
    #[allow(unsafe_code)]
    pub fn random() -> std::io::Result<StoreUuid> {
        let mut bytes = [0_u8; 16];
        // SAFETY: the pointer and the length describe `bytes`, which lives until after the call.
        let filled = unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) };
        if usize::try_from(filled) != Ok(bytes.len()) {
            return Err(std::io::Error::last_os_error());
        }
        Ok(StoreUuid(bytes))
    }
}

impl fmt::Display for StoreUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for StoreUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoreUuid({self})")
    }
}

/// The owner of a store. A store refuses to open for another owner.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Owner {
    pub tenant: String,
    pub member: String,
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {:?} of tenant {:?}", self.member, self.tenant)
    }
}

/// A record's sequence number. Starts at 1 and has no gaps, even across segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Seq(pub u64);

impl Seq {
    pub(crate) fn saturating_add(self, count: u64) -> Seq {
        Seq(self.0.saturating_add(count))
    }
}

impl fmt::Display for Seq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Number of a segment; each checkpoint starts the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct SegmentNo(pub(crate) u64);

impl SegmentNo {
    pub(crate) fn successor(self) -> SegmentNo {
        SegmentNo(self.0.saturating_add(1))
    }
}

impl fmt::Display for SegmentNo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

//! The roles in which a site announces a prefix, and the attributes that rank them.
//!
//! | role | MED | community | path | local preference (same AS) |
//! |---|---|---|---|---|
//! | holder | from the term | | as configured | 100 |
//! | draining | from the term | GRACEFUL_SHUTDOWN | as configured | 0 |
//! | standby | the worst | GRACEFUL_SHUTDOWN | one longer | 0 |
//!
//! A standby's gate is shut, so its route must lose against the holder's, even while the holder is
//! draining. The longer AS path ensures that on routers that do not compare the MEDs of different
//! neighbours.

use std::fmt;

use crate::med::Med;

/// RFC 8326: receivers give such a route the lowest local preference.
pub const GRACEFUL_SHUTDOWN: u32 = 0xffff_0000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// The site holds the ticket and serves the prefix.
    Holder,
    /// The site still serves the prefix, but a planned move is under way.
    Draining,
    /// The site's gate is shut. The route is announced in advance of a takeover.
    Standby,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Holder => "holder",
            Self::Draining => "draining",
            Self::Standby => "standby",
        })
    }
}

/// Determines the attributes by which routers rank this site's route against other sites' routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RouteOffer {
    pub role: Role,
    pub med: Med,
}

impl RouteOffer {
    pub fn holder(med: Med) -> Self {
        Self { role: Role::Holder, med }
    }

    /// Keeps the MED of the holder's term.
    #[must_use]
    pub fn into_draining(self) -> Self {
        Self { role: Role::Draining, ..self }
    }

    /// Ranks below both a holder's route and a draining route.
    pub fn standby() -> Self {
        Self { role: Role::Standby, med: Med::WORST }
    }

    pub(crate) fn community(self) -> Option<u32> {
        (self.role != Role::Holder).then_some(GRACEFUL_SHUTDOWN)
    }

    pub(crate) fn extra_prepend_count(self) -> usize {
        usize::from(self.role == Role::Standby)
    }

    pub(crate) fn local_preference(self) -> u32 {
        if self.role == Role::Holder { 100 } else { 0 }
    }
}

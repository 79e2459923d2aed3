//! The roles in which a site announces a prefix, and the attributes that rank them.
//!
//! | role | MED | community | path | local preference (same AS) |
//! |---|---|---|---|---|
//! | holder | from the term | | as configured | 100 |
//! | draining | from the term | GRACEFUL_SHUTDOWN | as configured | 0 |
//! | standby | the worst | GRACEFUL_SHUTDOWN | one longer | 0 |
//!
//! A standby's gate is shut, so its route must lose against the holder's, even while the holder is
//! draining. The worst MED is not enough, because some routers do not compare the MEDs of different
//! neighbours. So the standby's AS path is also longer.

use std::fmt;

use crate::med::Med;

/// Asks the receiver to give the route the lowest local preference (RFC 8326).
pub const GRACEFUL_SHUTDOWN_COMMUNITY: u32 = 0xffff_0000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RouteRole {
    /// The site holds the ticket and serves the prefix.
    Holder,
    /// The site still serves the prefix, but a planned move is under way.
    Draining,
    /// The site's gate is shut. The route is announced in advance of a takeover.
    Standby,
}

impl fmt::Display for RouteRole {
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
    pub role: RouteRole,
    pub med: Med,
}

impl RouteOffer {
    pub fn holder(med: Med) -> Self {
        Self { role: RouteRole::Holder, med }
    }

    /// Keeps the MED of the holder's term.
    #[must_use]
    pub fn into_draining(self) -> Self {
        Self { role: RouteRole::Draining, ..self }
    }

    /// Ranks below both a holder's route and a draining route.
    pub fn standby() -> Self {
        Self { role: RouteRole::Standby, med: Med::WORST }
    }

    pub(crate) fn graceful_shutdown_community(self) -> Option<u32> {
        (self.role != RouteRole::Holder).then_some(GRACEFUL_SHUTDOWN_COMMUNITY)
    }

    pub(crate) fn extra_prepend_count(self) -> usize {
        usize::from(self.role == RouteRole::Standby)
    }

    pub(crate) fn local_preference(self) -> u32 {
        if self.role == RouteRole::Holder { 100 } else { 0 }
    }
}

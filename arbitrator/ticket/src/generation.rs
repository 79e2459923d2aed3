//! A site founds a new generation when it decides without a majority, in a disaster recovery or a
//! forced grant.
//!
//! A generation has greater terms, Raft terms and log indexes than all earlier ones. The ledger's
//! ordinary rules therefore bring a returning site up to date (docs/decisions/0023).

use crate::configuration::{Configuration, MemberInfo, Role};
use crate::ids::{Generation, MemberId, RaftTerm};

/// The number of log indexes and Raft terms that each new generation skips, because the other
/// members may have used some that the founding site never saw. The route metrics of `tierce-bgp`
/// and `tierce-ospf` depend on this number.
pub(crate) const GENERATION_GAP: u64 = 1 << 24;

impl Generation {
    pub(crate) fn first_raft_term(self) -> RaftTerm {
        RaftTerm(u64::from(self.0) * GENERATION_GAP)
    }
}

impl RaftTerm {
    pub(crate) fn generation(self) -> Generation {
        Generation(u16::try_from(self.0 / GENERATION_GAP).unwrap_or(u16::MAX))
    }
}

impl Configuration {
    /// Also true while one of the two sites is a learner after a forced grant.
    pub fn is_two_sites_without_arbitrator(&self) -> bool {
        let has_two_voters = self.voters.len() == 2 && self.learners.is_empty();
        (has_two_voters && self.voters.values().all(|m| m.role == Role::Site))
            || self.site_lagging_after_forced_grant().is_some()
    }

    /// In a cluster of two sites, returns the one that has not yet caught up with the other's
    /// forced grant.
    ///
    /// That site is a learner, like a member that is being admitted. To tell the two apart, a
    /// forced grant skips a member id, so only a member that is being admitted has the newest id.
    pub fn site_lagging_after_forced_grant(&self) -> Option<(MemberId, &MemberInfo)> {
        let (id, info) = self.learners.first_key_value()?;
        let is_split_pair =
            self.voters.len() == 1 && self.learners.len() == 1 && info.role == Role::Site;
        let forced = self.generation > Generation(0) && id.0 + 1 < self.next_member_id.0;
        (is_split_pair && forced).then_some((*id, info))
    }

    /// The next generation that site `local_id` may found after it has seen `raft_term`. Generation
    /// numbers are dealt out to the sites in turn, in name order, so two disconnected sites never
    /// found the same generation.
    pub(crate) fn next_generation(
        &self,
        local_id: MemberId,
        raft_term: RaftTerm,
    ) -> Option<Generation> {
        let local_name = &self.member(local_id)?.name;
        let sites = || self.members().filter(|(_, m)| m.role == Role::Site);
        let (rank, count) =
            (sites().filter(|(_, m)| m.name < *local_name).count(), sites().count());
        let newest = self.generation.max(raft_term.generation());
        let before =
            (newest.0..u16::MAX).find(|g| usize::from(*g).checked_rem(count) == Some(rank));
        before.map(|g| Generation(g + 1))
    }
}

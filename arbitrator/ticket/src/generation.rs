//! Generations: a site founds one when it decides without a majority.
//!
//! A generation has greater terms, Raft terms and indexes than all earlier ones. So the ledger's
//! ordinary rules bring a site that returns up to date (docs/decisions/0023).

use crate::configuration::{Configuration, MemberInfo, Role};
use crate::ids::{Generation, MemberId, RaftTerm};

/// The number of indexes and Raft terms that each generation skips. The other members may have used
/// some that the founder never saw. The route metrics of `tierce-bgp` and `tierce-ospf` depend on
/// this number.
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
    /// Returns true for two sites without an arbitrator, also while one is a learner after a forced
    /// grant.
    pub fn is_pair(&self) -> bool {
        let has_two_voters = self.voters.len() == 2 && self.learners.is_empty();
        (has_two_voters && self.voters.values().all(|m| m.role == Role::Site))
            || self.site_behind_forced_grant().is_some()
    }

    /// The site of a pair that has not caught up with a forced grant yet.
    ///
    /// It is a learner. So is a member that is being admitted, but that one has the newest member
    /// number. A forced grant skips a number to tell the two apart.
    pub fn site_behind_forced_grant(&self) -> Option<(MemberId, &MemberInfo)> {
        let (id, info) = self.learners.first_key_value()?;
        let is_split_pair =
            self.voters.len() == 1 && self.learners.len() == 1 && info.role == Role::Site;
        let forced = self.generation > Generation(0) && id.0 + 1 < self.next_member_id.0;
        (is_split_pair && forced).then_some((*id, info))
    }

    /// The next generation that site `local_id` may found after it has seen `raft_term`. The sites
    /// take turns in the order of their names, so two disconnected sites never found the same one.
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

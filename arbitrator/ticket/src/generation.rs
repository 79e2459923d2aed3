//! Generations: a site founds one when it decides without a majority.
//!
//! A generation has greater terms, Raft terms and indexes than all earlier ones. So the ledger's
//! ordinary rules bring a site that returns up to date (docs/decisions/0023).

use crate::configuration::{Configuration, MemberInfo, Role};
use crate::ids::{Generation, MemberId, RaftTerm};

/// The number of indexes and Raft terms that each generation skips. The other members may have used
/// some that the founder never saw. The route metrics of `tierce-bgp` and `tierce-ospf` depend on
/// this number.
pub(crate) const GAP: u64 = 1 << 24;

impl Generation {
    /// The Raft term with which the generation begins.
    pub(crate) fn first_raft_term(self) -> RaftTerm {
        RaftTerm(u64::from(self.0) * GAP)
    }
}

impl RaftTerm {
    /// The generation that has used this Raft term.
    pub(crate) fn generation(self) -> Generation {
        Generation(u16::try_from(self.0 / GAP).unwrap_or(u16::MAX))
    }
}

impl Configuration {
    /// Whether the cluster is two sites without an arbitrator.
    pub fn is_pair(&self) -> bool {
        let whole = self.voters.len() == 2 && self.learners.is_empty();
        (whole && self.voters.values().all(|m| m.role == Role::Site))
            || self.left_behind().is_some()
    }

    /// The site of a pair that has not caught up with a forced grant yet.
    ///
    /// It is a learner. So is a member that is being admitted, but that one has the newest member
    /// number. A forced grant skips a number to tell the two apart.
    pub fn left_behind(&self) -> Option<(MemberId, &MemberInfo)> {
        let (id, info) = self.learners.first_key_value()?;
        let two = self.voters.len() == 1 && self.learners.len() == 1 && info.role == Role::Site;
        let forced = self.generation > Generation(0) && id.0 + 1 < self.next_member.0;
        (two && forced).then_some((*id, info))
    }

    /// The next generation that site `me` may found after it has seen `raft_term`. The sites take
    /// turns in the order of their names, so two disconnected sites never found the same one.
    pub(crate) fn next_generation(&self, me: MemberId, raft_term: RaftTerm) -> Option<Generation> {
        let own = &self.member(me)?.name;
        let sites = || self.members().filter(|(_, m)| m.role == Role::Site);
        let (rank, count) = (sites().filter(|(_, m)| m.name < *own).count(), sites().count());
        let newest = self.generation.max(raft_term.generation());
        let before =
            (newest.0..u16::MAX).find(|g| usize::from(*g).checked_rem(count) == Some(rank));
        before.map(|g| Generation(g + 1))
    }
}

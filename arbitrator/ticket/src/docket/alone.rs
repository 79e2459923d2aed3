//! The docket of a site that goes on alone, after all other members are gone for good.

use super::{Docket, SessionState, Touched};
use crate::configuration::{Configuration, Role};
use crate::docket::{FreeBecause, Holding};
use crate::entry::{Entry, Payload, Proof};
use crate::ids::{Ballot, ConfigIndex, Generation, LogIndex, MemberId};

/// The others may have had entries that this site does not. So many numbers are left out, or a later
/// entry could pass for one of them.
const GAP: u64 = 1 << 24;

impl Docket {
    /// The same tickets, with `me` as the only voter of a new generation. Nobody holds a ticket: an
    /// operator has said that all other members are off, and this site's own lease has ended. All later
    /// terms are greater than all earlier ones. `None`: `me` is no site, or there were 65,535 generations.
    pub fn of_one(&self, me: MemberId, wall_ms: u64) -> Option<Self> {
        let own = self.configuration.member(me).filter(|m| m.role == Role::Site)?.clone();
        if self.enforces_signatures() {
            self.key_of(me)?; // a learner without a key could never open a session
        }
        let mut next = self.clone();
        let index = LogIndex(self.applied.0 + GAP);
        next.applied = index;
        next.config_index = ConfigIndex(index.0);
        next.configuration = Configuration {
            generation: Generation(self.configuration.generation.0.checked_add(1)?),
            voters: [(me, own)].into(),
            learners: std::collections::BTreeMap::new(),
            ..self.configuration.clone()
        };
        for s in next.sessions.values_mut() {
            s.end(SessionState::Expired(Proof::Operator));
        }
        let entry = Entry { index, ballot: Ballot(0), wall_ms, payload: Payload::Noop };
        for t in next.tickets.values_mut() {
            if let Some((session, site, _)) = t.holder() {
                let site = site.clone();
                t.lose(&entry, session, &site, Proof::Operator);
            } else if let Holding::Free { because: FreeBecause::Lost { proof, .. }, .. } =
                &mut t.holding
            {
                *proof = Proof::Operator;
            }
        }
        next.forget_ended_sessions();
        next.note_unsettled(&Touched::everything());
        Some(next)
    }
}

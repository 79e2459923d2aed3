//! How a member that has missed its own removal learns of it from its peers' hellos (R11, R20).
//!
//! A hello carries no evidence. A removed member that does not know it can do no harm, because no
//! majority answers it. So it can wait until a majority of the other voters agrees.

use super::{Alarm, Member, Participation};
use crate::configuration::Role;
use crate::generation::GENERATION_GAP;
use crate::ids::{ClusterId, MemberName};
use crate::message::Hello;
use crate::rules;

impl Member {
    /// Handles a peer's verdict that this store is in neither its committed nor its newest
    /// configuration. It counts only if that configuration is at least as new as the local one.
    pub(super) fn handle_removal_report(
        &mut self,
        from: &MemberName,
        cluster: ClusterId,
        hello: &Hello,
    ) {
        let Some(joined) = &self.joined else { return };
        let (configuration, index) = joined.ledger.configuration();
        if joined.cluster != cluster || hello.config_index < index {
            return;
        }
        // A site that has gone on alone is the only witness. The old members must believe it, or
        // they could form a second majority. An arbitrator cannot go on alone.
        let known_role = configuration.members().find(|(_, member)| member.name == *from);
        let has_gone_alone = known_role.map_or(hello.role, |(_, member)| member.role) == Role::Site
            && hello.config_index.0 >= joined.ledger.last_index().0 + GENERATION_GAP / 2;
        match self.participation {
            Participation::Active | Participation::ConfirmingStore if has_gone_alone => {
                return self.take_out_of_service(Alarm::Removed);
            }
            Participation::Active => {}
            _ => return,
        }
        if let Some(peer) = self.peers.get_mut(from) {
            peer.reports_removal = true;
        }
        let others = configuration.voters.values().filter(|m| m.name != self.settings.name);
        let has_reported = |name| self.peers.get(name).is_some_and(|peer| peer.reports_removal);
        let reports = others.clone().filter(|voter| has_reported(&voter.name)).count();
        if rules::r20_believes_removal(reports, others.count()) {
            self.take_out_of_service(Alarm::Removed);
        } else {
            let alarm = Alarm::RemovalReported { reported_by: from.clone() };
            self.raise_alarm_once("removal reported", alarm);
        }
    }

    pub(super) fn withdraw_removal_report(&mut self, from: &MemberName) {
        if let Some(peer) = self.peers.get_mut(from) {
            peer.reports_removal = false;
        }
    }
}

//! What commands must know about uncontained resources (C5).

use tierce_ticket::ids::{MemberName, TicketName};

use super::Client;
use crate::view::plan::lapsed_holder;

impl Client<'_> {
    /// What may still run at the last holder if `to` gets the ticket now.
    pub(super) async fn grant_risk(&self, name: &TicketName, to: &MemberName) -> Option<String> {
        let (ticket, to) = (name.clone(), to.clone());
        let read = self.shared.member.read(move |member, _| {
            lapsed_holder(member.registry()?.ticket_named(&ticket)?, Some(&to)).cloned()
        });
        let site = read.await??;
        self.shared.runner.view_of(name.as_str()).await?.assessment.risk_after_lapse(site.as_str())
    }
}

//! What commands must know about uncontained resources (C5).

use tierce_remedy::Tierce;
use tierce_ticket::entry::Policy;
use tierce_ticket::ids::{MemberName, TicketName};

use super::Client;
use crate::control::answer::{Failure, code, error};
use crate::view::plan::lapsed_holder;

impl Client<'_> {
    /// Refuses a policy that would leave a resource of this site unprotected.
    pub(super) async fn check_protection(
        &self,
        name: &TicketName,
        policy: &Policy,
    ) -> Result<(), Failure> {
        let Some(run) = self.shared.runner.view_of(name.as_str()).await else { return Ok(()) };
        let mut new = run.assessment.clone();
        (new.policy.mode, new.policy.regrant) = (policy.mode, policy.regrant);
        let Some(finding) = new.regression_from(&run.assessment) else { return Ok(()) };
        let inspect = Tierce::TicketsShow(&name);
        Err(error(code::UNSAFE, finding.text, "nothing has changed", inspect, finding.next).into())
    }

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

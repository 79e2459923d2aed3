//! What commands must know about uncontained resources (C5).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tierce_api::control::Reply;
use tierce_api::finding::Cause;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::entry::Policy;
use tierce_ticket::ids::{MemberName, TicketName};

use super::Client;
use crate::control::answer::{Failure, code, error};
use crate::health::{fault_of, may_run_without_ticket};
use crate::limits::{LOOK_AROUND, PROGRESS_EVERY, PUBLISH_PAUSE};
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

    /// Waits briefly until the ledger shows what the probes after a reload have found, so that the
    /// next grant sees it. The ledger shows a slower probe as a fault, too.
    pub(super) async fn await_stray_reports(&self) {
        let deadline = Instant::now() + 3 * LOOK_AROUND;
        while Instant::now() < deadline {
            let (mut strays, mut is_probing) = (BTreeSet::new(), false);
            for (name, run) in self.shared.runner.view().await.tickets {
                if let Some(fault) = fault_of(&run, None).filter(may_run_without_ticket) {
                    is_probing |= fault.cause == Cause::Starting;
                    strays.insert(name);
                }
            }
            let site = self.shared.name.clone();
            let is_reported = self.shared.member.read(move |member, _| {
                let tickets = member.registry()?.tickets();
                let reported = tickets
                    .filter(|t| t.fault_at(&site).as_ref().is_some_and(may_run_without_ticket));
                Some(reported.map(|t| t.name.to_string()).collect::<BTreeSet<_>>() == strays)
            });
            if is_reported.await.flatten() != Some(false) && !is_probing {
                return;
            }
            tokio::time::sleep(PUBLISH_PAUSE).await;
        }
    }

    /// Waits while a site other than `to` may run a resource without the free ticket, as after
    /// the installation of its package. Refuses after `wait_ms`.
    pub(super) async fn await_stray_stops(
        &self,
        name: &TicketName,
        to: &MemberName,
        wait_ms: u64,
    ) -> Result<(), Failure> {
        let reports_due = Instant::now() + 3 * LOOK_AROUND;
        let mut announced_at: Option<Instant> = None;
        loop {
            let (ticket, to) = (name.clone(), to.clone());
            let is_early = Instant::now() < reports_due;
            // It is then too late for `to` to adopt its own copy, and it is unfit during that stop.
            let has_waited = announced_at.is_some();
            let read = self.shared.member.read(move |member, _| {
                let registry = member.registry()?;
                let ticket = registry.ticket_named(&ticket).filter(|t| t.holder().is_none())?;
                registry.site_names().into_iter().find(|site| {
                    (*site != to || has_waited)
                        && registry.session_of(site).is_some()
                        && (ticket.fault_at(site).as_ref().is_some_and(may_run_without_ticket)
                            || is_early && registry.site_report(site).is_none())
                })
            });
            let Some(site) = read.await.flatten() else { return Ok(()) };
            let what = format!("{name} may run at {site} without the ticket");
            if !is_early && self.begun.elapsed() >= Duration::from_millis(wait_ms) {
                let next =
                    remedy!("at {site}: stop it by hand; if it does not run, stop that agent");
                return Err(error(
                    code::NOT_NOW,
                    what,
                    "nothing has changed",
                    Tierce::Status,
                    next,
                )
                .into());
            }
            // A client gives up on a silent daemon.
            if !is_early && announced_at.is_none_or(|at| at.elapsed() >= PROGRESS_EVERY) {
                announced_at = Some(Instant::now());
                let text = format!("{what}; waiting for its stop");
                let _ = self.progress.send(Reply::Progress { text }).await;
            }
            tokio::time::sleep(PUBLISH_PAUSE).await;
        }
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

//! Checks that keep operators' commands from running a service at two sites. They matter for
//! resources that are not contained, and so may outlive a lease (C5).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tierce_api::control::Reply;
use tierce_api::finding::Cause;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::entry::TicketPolicy;
use tierce_ticket::ids::{MemberName, TicketName};

use super::RequestContext;
use crate::control::response::{RequestError, error_view, exit_code};
use crate::health::{local_ticket_fault, may_run_without_ticket};
use crate::limits::{
    HOUSEKEEPING_INTERVAL, MIN_HEALTH_PUBLISH_INTERVAL, PROGRESS_MESSAGE_INTERVAL,
};
use crate::view::plan::lapsed_previous_holder;

impl RequestContext<'_> {
    /// Refuses a policy under which a resource of this site could newly keep running while another
    /// site takes the ticket over.
    pub(super) async fn reject_unsafe_policy(
        &self,
        name: &TicketName,
        policy: &TicketPolicy,
    ) -> Result<(), RequestError> {
        let Some(run) = self.shared.runner.ticket_status(name.as_str()).await else {
            return Ok(());
        };
        let mut new = run.protection_assessment.clone();
        (new.policy.mode, new.policy.regrant) = (policy.mode, policy.regrant);
        let Some(finding) = new.newly_unprotected_finding(&run.protection_assessment) else {
            return Ok(());
        };
        let inspect = Tierce::TicketsShow(&name);
        Err(error_view(
            exit_code::UNSAFE,
            finding.text,
            "nothing has changed",
            inspect,
            finding.remedy,
        )
        .into())
    }

    /// After a reload, waits briefly until the ledger lists the tickets whose resources run here
    /// without a grant (stray resources), so that the next grant takes them into account. It is
    /// safe to stop waiting while a probe is unfinished, because its ticket is reported as possibly
    /// running too.
    pub(super) async fn wait_for_stray_resource_reports(&self) {
        let deadline = Instant::now() + 3 * HOUSEKEEPING_INTERVAL;
        while Instant::now() < deadline {
            let (mut strays, mut is_probing) = (BTreeSet::new(), false);
            for (name, run) in self.shared.runner.view().await.tickets {
                if let Some(fault) = local_ticket_fault(&run, None).filter(may_run_without_ticket) {
                    is_probing |= fault.cause == Cause::Starting;
                    strays.insert(name);
                }
            }
            let site = self.shared.member_name.clone();
            let is_reported = self.shared.member.inspect(move |member, _| {
                let tickets = member.registry()?.tickets();
                let reported = tickets.filter(|t| {
                    t.reported_fault(&site).as_ref().is_some_and(may_run_without_ticket)
                });
                Some(reported.map(|t| t.name.to_string()).collect::<BTreeSet<_>>() == strays)
            });
            if is_reported.await.flatten() != Some(false) && !is_probing {
                return;
            }
            tokio::time::sleep(MIN_HEALTH_PUBLISH_INTERVAL).await;
        }
    }

    /// Delays the grant of a free ticket while one of its resources may be running at a site other
    /// than `to`, for example because a package installation started it. Refuses the grant after
    /// `wait_ms`.
    pub(super) async fn wait_for_stray_resources_to_stop(
        &self,
        name: &TicketName,
        to: &MemberName,
        wait_ms: u64,
    ) -> Result<(), RequestError> {
        let reports_due = Instant::now() + 3 * HOUSEKEEPING_INTERVAL;
        let mut announced_at: Option<Instant> = None;
        loop {
            let (ticket, to) = (name.clone(), to.clone());
            let is_early = Instant::now() < reports_due;
            // A stray resource at `to` is ignored at first, because a prompt grant adopts it. After
            // a wait, `to` has begun to stop it, so that stop must finish too.
            let has_waited = announced_at.is_some();
            let read = self.shared.member.inspect(move |member, _| {
                let registry = member.registry()?;
                let ticket = registry.ticket_by_name(&ticket).filter(|t| t.holder().is_none())?;
                registry.voting_site_names().into_iter().find(|site| {
                    (*site != to || has_waited)
                        && registry.newest_open_session(site).is_some()
                        && (ticket
                            .reported_fault(site)
                            .as_ref()
                            .is_some_and(may_run_without_ticket)
                            || is_early && registry.site_report(site).is_none())
                })
            });
            let Some(site) = read.await.flatten() else { return Ok(()) };
            let message = format!("{name} may run at {site} without the ticket");
            if !is_early && self.started_at.elapsed() >= Duration::from_millis(wait_ms) {
                let next =
                    remedy!("at {site}: stop it by hand; if it does not run, stop that agent");
                return Err(error_view(
                    exit_code::NOT_NOW,
                    message,
                    "nothing has changed",
                    Tierce::Status,
                    next,
                )
                .into());
            }
            // Send progress, because a client times out on a silent daemon.
            if !is_early && announced_at.is_none_or(|at| at.elapsed() >= PROGRESS_MESSAGE_INTERVAL)
            {
                announced_at = Some(Instant::now());
                let text = format!("{message}; waiting for its stop");
                let _ = self.progress.send(Reply::Progress { text }).await;
            }
            tokio::time::sleep(MIN_HEALTH_PUBLISH_INTERVAL).await;
        }
    }

    /// Describes the resources that may still run at the previous holder if `to` gets the ticket
    /// now.
    pub(super) async fn describe_grant_risk(
        &self,
        name: &TicketName,
        to: &MemberName,
    ) -> Option<String> {
        let (ticket, to) = (name.clone(), to.clone());
        let read = self.shared.member.inspect(move |member, _| {
            lapsed_previous_holder(member.registry()?.ticket_by_name(&ticket)?, Some(&to)).cloned()
        });
        let site = read.await??;
        self.shared
            .runner
            .ticket_status(name.as_str())
            .await?
            .protection_assessment
            .describe_overlap_risk(site.as_str())
    }
}

//! Handles the requests that change a ticket's holder: grant, move and revoke.

use std::time::Duration;

use tierce_api::control::Reply;
use tierce_api::finding::Finding;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::command::Command;
use tierce_ticket::ids::{MemberName, Term, TicketName};
use tierce_ticket::registry::{Ownership, Ticket};
use tierce_ticket::report::TicketUpdate;
use tokio::time::{Instant, timeout};

use super::data::refusal_error;
use super::{HandlerResult, RequestContext};
use crate::capabilities;
use crate::control::response::{self, RequestError, error_view, exit_code, inspect_hint};
use crate::control::wait::CommandGoal;
use crate::format::saturating_millis;
use crate::limits::{
    FAULT_WITHDRAWAL_TIMEOUT, HOLDER_CHECK_TIMEOUT, HOUSEKEEPING_INTERVAL,
    MIN_HEALTH_PUBLISH_INTERVAL, MIN_MOVE_CHECK_TIMEOUT, MOVE_CHECK_TIMEOUT,
};
use crate::snapshot::EligibilityScope;

/// A request's wait for an obstacle to end.
struct ObstacleWait {
    started_at: Instant,
    limit: Duration,
    is_announced: bool,
}

impl ObstacleWait {
    fn new(started_at: Instant, client_timeout: Duration) -> Self {
        Self {
            started_at,
            limit: FAULT_WITHDRAWAL_TIMEOUT.min(client_timeout),
            is_announced: false,
        }
    }
}

/// A holder that is giving the ticket up would release it after the command had succeeded.
fn reject_stopping_target(
    ticket: Option<&Ticket>,
    to: Option<&MemberName>,
) -> Result<(), RequestError> {
    if let Some(Ticket { name, ownership, .. }) = ticket
        && let Ownership::Held { site, handover: Some(_), .. } = ownership
        && to == Some(site)
    {
        let message = format!("{site} is still stopping {name}");
        let hint = inspect_hint(Some(name.as_str()));
        let next = remedy!("use cancel-move: {site} then starts it again after that stop");
        return Err(
            error_view(exit_code::NOT_NOW, message, "nothing has changed", hint, next).into()
        );
    }
    Ok(())
}

impl RequestContext<'_> {
    pub(super) async fn grant_ticket(
        &self,
        name: TicketName,
        to: MemberName,
        wait_ms: u64,
    ) -> HandlerResult {
        self.wait_for_copy_reports(&name, &to).await;
        self.reject_site_without_resources(&name, &to).await?;
        self.wait_for_stray_resources_to_stop(&name, &to, wait_ms).await?;
        let risk = self.describe_grant_risk(&name, &to).await;
        let command = Command::Grant { name: name.clone(), to: to.clone() };
        let index = match self.submit_command(command, Some(name.as_str())).await {
            Ok((index, _)) => index,
            // A refusal is no error if `to` already holds the ticket. That can even be this
            // command's own work: after a leader change it is resent, and the duplicate is refused.
            Err(refused) => match self.current_holder(&name).await {
                Some((site, term)) if site == to => {
                    let state = self.capture_snapshot(EligibilityScope::None).await?;
                    reject_stopping_target(state.member_state.ticket(name.as_str()), Some(&to))?;
                    term.index()
                }
                _ => return Err(refused),
            },
        };
        let mut done = self
            .wait_for_goal(&name, CommandGoal::Running { site: to, command_index: index }, wait_ms)
            .await?;
        done.text.extend(risk.map(|risk| format!("; {risk}")));
        Ok(done)
    }

    /// Refuses a grant to a site that has no resource for the ticket, if another site has one.
    async fn reject_site_without_resources(
        &self,
        name: &TicketName,
        to: &MemberName,
    ) -> Result<(), RequestError> {
        loop {
            let (lookup_name, site) = (name.clone(), to.clone());
            let read = self.shared.member.inspect(move |m, _| {
                capabilities::missing_resource_reason(
                    m.registry()?,
                    m.registry()?.ticket_by_name(&lookup_name)?,
                    &site,
                )
            });
            let Some(reason) = read.await.flatten() else { return Ok(()) };
            // Wait two ticks before refusing, because the site may have new resources that it has
            // not published yet.
            if self.started_at.elapsed() >= 2 * HOUSEKEEPING_INTERVAL {
                let (message, inspect) = (
                    format!("{to} cannot run {name}: {reason}"),
                    response::inspect_hint(Some(name.as_str())),
                );
                let next = remedy!("at {to}: add the resources to agent.toml, or to the CIB");
                return Err(response::error_view(
                    exit_code::NOT_NOW,
                    message,
                    "nothing has changed",
                    inspect,
                    next,
                )
                .into());
            }
            tokio::time::sleep(MIN_HEALTH_PUBLISH_INTERVAL).await;
        }
    }

    /// Refuses a move or a revoke that the sites' reports show to be blocked, so that the service
    /// is not stopped for nothing.
    pub(super) async fn reject_blocked_handover(
        &self,
        name: &TicketName,
        to: Option<&MemberName>,
        wait_ms: u64,
    ) -> Result<(), RequestError> {
        let mut wait = ObstacleWait::new(self.started_at, Duration::from_millis(wait_ms));
        while let Some(obstacle) = self.find_reported_obstacle(name, to).await? {
            self.reject_if_overdue(name, to, obstacle, &mut wait).await?;
            tokio::time::sleep(MIN_HEALTH_PUBLISH_INTERVAL).await;
        }
        Ok(())
    }

    /// Has `to` test its endpoints now, and refuses the move if clients would not reach it.
    /// Without a link to `to`, the move relies on its reports.
    async fn reject_target_with_broken_endpoints(
        &self,
        name: &TicketName,
        to: &MemberName,
        wait_ms: u64,
    ) -> Result<(), RequestError> {
        let remaining = Duration::from_millis(wait_ms).saturating_sub(self.started_at.elapsed());
        let mut wait = ObstacleWait::new(Instant::now(), remaining);
        while self.needs_move_check(name, to).await
            && let Some(obstacle) = self.check_move_target(name, to, wait_ms).await
        {
            self.reject_if_overdue(name, Some(to), obstacle, &mut wait).await?;
            tokio::time::sleep(HOUSEKEEPING_INTERVAL).await;
        }
        // The standby's copy may have stalled during a slow check, or a maintenance may have begun.
        if wait.started_at.elapsed() >= HOUSEKEEPING_INTERVAL {
            Box::pin(self.prepare_move(name, to, wait_ms)).await?;
            self.reject_blocked_handover(name, Some(to), wait_ms).await?;
        }
        Ok(())
    }

    /// Saves the round trip if neither the holder nor `to` has an address, a route or a name.
    async fn needs_move_check(&self, name: &TicketName, to: &MemberName) -> bool {
        let (name, to) = (name.clone(), to.clone());
        let read = self.shared.member.inspect(move |member, _| {
            let ticket = member.registry()?.ticket_by_name(&name)?;
            let from = ticket.holder().filter(|grant| *grant.site != to)?.site;
            let mut reports = [from, &to].into_iter().filter_map(|s| ticket.endpoint_report(s));
            let has_endpoints = reports.any(|r| r.is_partial || !r.endpoints.is_empty());
            Some(has_endpoints || to == member.settings().name)
        });
        read.await.flatten().unwrap_or(false)
    }

    async fn check_move_target(
        &self,
        name: &TicketName,
        to: &MemberName,
        wait_ms: u64,
    ) -> Option<Finding> {
        let limit =
            Duration::from_millis(wait_ms).clamp(MIN_MOVE_CHECK_TIMEOUT, MOVE_CHECK_TIMEOUT);
        let check = self.shared.member.request_move_check(to.clone(), name.clone());
        let text = format!("{to} tests its interfaces, routes and names; clients are still served");
        let checks = async { tokio::join!(timeout(limit, check), self.check_holder(name)) };
        let (result, holder_obstacle) = self.with_progress(text, checks).await;
        let Ok(obstacle) = result else {
            let text = format!("{to} has not confirmed that clients would reach it");
            return Some(Finding::site_fault(text, remedy!("at {to}: {}", Tierce::Status)));
        };
        obstacle.or(holder_obstacle)
    }

    async fn check_holder(&self, name: &TicketName) -> Option<Finding> {
        let (holder, _) = self.current_holder(name).await?;
        let check = self.shared.member.request_move_check(holder, name.clone());
        timeout(HOLDER_CHECK_TIMEOUT, check).await.ok()?
    }

    async fn find_reported_obstacle(
        &self,
        name: &TicketName,
        to: Option<&MemberName>,
    ) -> Result<Option<Finding>, RequestError> {
        let state = self.capture_snapshot(EligibilityScope::None).await?;
        let ticket = state.member_state.ticket(name.as_str());
        reject_stopping_target(ticket, to)?;
        let obstacle = ticket.and_then(|t| {
            state.handover_blocker(t, to).or_else(|| state.replication_blocker(t, to?, |_| true))
        });
        // Also ask the local cluster directly, because this site's published report may not show a
        // maintenance that has just started.
        if obstacle.is_none()
            && to != Some(&self.shared.member_name)
            && self.shared.runner.backend().has_running_unmanaged_resource(name.as_str()).await
        {
            return Ok(Some(capabilities::unmanaged_resource_finding(&self.shared.member_name)));
        }
        Ok(obstacle)
    }

    /// The fault may have been repaired since its report, so a request first waits briefly for a
    /// newer one.
    async fn reject_if_overdue(
        &self,
        name: &TicketName,
        to: Option<&MemberName>,
        obstacle: Finding,
        wait: &mut ObstacleWait,
    ) -> Result<(), RequestError> {
        if wait.started_at.elapsed() >= wait.limit {
            let next = match to {
                Some(to) => format!("or: {}", Tierce::TicketsMoveForce(&name, &to)),
                None => format!("or at the holder: {}", Tierce::TicketsRevokeForce(&name)),
            };
            let next = remedy!("remove the cause ({}), {next}", obstacle.remedy);
            return Err(refusal_error(exit_code::NOT_NOW, name, obstacle.text, next));
        }
        if !std::mem::replace(&mut wait.is_announced, true) {
            let limit = crate::format::format_duration(wait.limit);
            let text = format!("waiting up to {limit} for a newer report: {}", obstacle.text);
            let _ = self.progress.send(Reply::Progress { text }).await;
        }
        Ok(())
    }

    pub(super) async fn current_holder(&self, name: &TicketName) -> Option<(MemberName, Term)> {
        let lookup_name = name.clone();
        let read = self.shared.member.inspect(move |m, _| {
            let t = m.registry().and_then(|registry| registry.ticket_by_name(&lookup_name));
            t.and_then(Ticket::holder).map(|grant| (grant.site.clone(), grant.term))
        });
        read.await.flatten()
    }

    /// Moves the ticket unless a check finds that clients would lose the service.
    pub(super) async fn check_and_move_ticket(
        &self,
        name: TicketName,
        to: MemberName,
        note: String,
        wait_ms: u64,
    ) -> HandlerResult {
        self.reject_blocked_handover(&name, Some(&to), wait_ms).await?;
        let notify_at = Box::pin(self.test_name_servers(&name, &to, wait_ms)).await?;
        Box::pin(self.prepare_move(&name, &to, wait_ms)).await?;
        self.wait_for_notify_delay(notify_at).await;
        Box::pin(self.reject_target_with_broken_endpoints(&name, &to, wait_ms)).await?;
        let holder = self.current_holder(&name).await;
        let success = self.move_ticket(name.clone(), to.clone(), note, wait_ms).await?;
        self.wait_for_former_primary(&name, wait_ms).await;
        if let Some((from, _)) = holder {
            self.record_move_duration(&name, &from, to);
        }
        Ok(success)
    }

    /// Lets every site predict an evacuation. Its steps wait for whole requests, so the duration
    /// includes the checks before the move and the wait after it.
    fn record_move_duration(&self, name: &TicketName, from: &MemberName, to: MemberName) {
        let took_ms = saturating_millis(self.started_at.elapsed());
        let record = Command::from_ticket_update(name, from, TicketUpdate::Moved { to, took_ms });
        let member = self.shared.member.clone();
        tokio::spawn(async move { member.execute_command(record).await });
    }

    pub(super) async fn move_ticket(
        &self,
        name: TicketName,
        to: MemberName,
        note: String,
        wait_ms: u64,
    ) -> HandlerResult {
        let command = Command::Move { name: name.clone(), to: to.clone(), note };
        let (index, _) = self.submit_command(command, Some(name.as_str())).await?;
        self.wait_for_goal(&name, CommandGoal::Running { site: to, command_index: index }, wait_ms)
            .await
    }

    pub(super) async fn revoke_and_wait(
        &self,
        command: Command,
        name: TicketName,
        wait_ms: u64,
    ) -> HandlerResult {
        let term = self.current_holder(&name).await.map(|(_, term)| term);
        let (index, _) = self.submit_command(command, Some(name.as_str())).await?;
        self.wait_for_goal(
            &name,
            CommandGoal::Released { revoked_term: term, command_index: index },
            wait_ms,
        )
        .await
    }
}

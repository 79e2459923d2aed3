//! Requests about a ticket's data, from operators and from the nodes that host its copies.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_api::control::{CommandSuccess, CopyFacts, Reply};
use tierce_config::Config;
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_ticket::command::Command;
use tierce_ticket::data::{
    ANY_LOSS, CopyRole, DataOp, LogAmount, Maintenance, PromotionBlocker, RejoinPolicy,
    ReplicationState, StoreHealth, WarningKind,
};
use tierce_ticket::ids::{CopyName, MemberName, TicketName};
use tierce_ticket::registry::{ActiveGrant, Ownership};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval_at, sleep, timeout_at};

use super::{HandlerResult, RequestContext, ticket_not_found_error};
use crate::backend::SiteBackend;
use crate::control::response::{RequestError, error_view, exit_code, inspect_hint, usage_error};
use crate::copy_facts::{is_standby_report_stale, read_copy_facts};
use crate::data::driver::CopyTasks;
use crate::format::saturating_millis;
use crate::limits::{
    COPY_FAST_POLL_INTERVAL, COPY_POLL_INTERVAL, COPY_STARTUP_TIMEOUT, DRIVER_ACTION_TIMEOUT,
    MIN_CATCH_UP_TIMEOUT, MIN_HEALTH_PUBLISH_INTERVAL, MOVE_PREPARATION_TIMEOUT,
    PROGRESS_MESSAGE_INTERVAL, SUCCESSOR_CATCH_UP_TIMEOUT,
};
use crate::snapshot::EligibilityScope;

pub(super) fn refusal_error(
    code: u8,
    name: &TicketName,
    message: String,
    next: impl Into<Remedy>,
) -> RequestError {
    error_view(code, message, "nothing has changed", inspect_hint(Some(name.as_str())), next).into()
}

/// Returns why a prepared move must still wait, and the remedy. `before` precedes its request.
fn find_move_obstacle(
    name: &TicketName,
    to: &MemberName,
    data: &ReplicationState,
    before: Option<&ReplicationState>,
    target_offset: Option<u64>,
) -> Option<(String, Remedy)> {
    let force = Tierce::TicketsMoveForce(&name, &to);
    let warning = |copy: &CopyName, kind| {
        Some(format!("at {copy}, {}", data.copies.get(copy)?.report.warnings.get(&kind)?))
    };
    if let Some(message) = data.latest_fork().and_then(|f| warning(&f.copy, WarningKind::Demotion))
    {
        return Some((message, remedy!("let it end, use a longer --wait, or: {force}")));
    }
    let mut copies = data.copies_at_sites([to]);
    copies.retain(|copy| data.reported_offset(copy) >= target_offset);
    if copies.is_empty() {
        let next = remedy!(
            "look for a long statement, a lock or a pause at {to}, and try again; a backlog may \
             need a longer --wait"
        );
        return Some((format!("the copy at {to} does not catch up with the primary"), next));
    }
    copies.retain(|copy| before.is_none_or(|before| !is_standby_report_stale(before, data, copy)));
    if copies.is_empty() {
        let next = remedy!("look for an overloaded machine at {to} and try again, or: {force}");
        return Some((format!("the copy at {to} has not confirmed its health in time"), next));
    }
    let message = copies.iter().find_map(|copy| warning(copy, WarningKind::UnsyncedSlot))?;
    let next = remedy!(
        "let that slot's consumer catch up, or repair that login; with --force, the move loses \
         the failover slots that {to} lacks"
    );
    Some((message, next))
}

impl RequestContext<'_> {
    /// Records that a takeover by `to` may lose up to `amount` of data (`None` means any amount).
    /// Records nothing if the takeover is allowed already, and refuses an amount that is too small.
    pub(super) async fn accept_data_loss(
        &self,
        name: TicketName,
        to: MemberName,
        amount: Option<LogAmount>,
    ) -> HandlerResult {
        let (index, _) = self.submit_command(Command::Read, None).await?;
        let state = self.capture_snapshot(EligibilityScope::None).await?;
        let ticket = state
            .member_state
            .ticket(name.as_str())
            .ok_or_else(|| ticket_not_found_error(&state, name.as_str()))?;
        let grant = Tierce::TicketsGrant(&name, &to);
        let Some(data) = &ticket.data else {
            return Err(refusal_error(
                exit_code::NOT_NOW,
                &name,
                format!("{name} has no [ticket.data]"),
                grant,
            ));
        };
        let amount = amount.unwrap_or(data.amount_in_store_unit(ANY_LOSS));
        if let Some(ActiveGrant { site: holder, .. }) =
            ticket.holder().filter(|grant| *grant.site != to)
        {
            let next = remedy!("a move loses nothing: {}", Tierce::TicketsMove(&name, &to));
            return Err(refusal_error(
                exit_code::NOT_NOW,
                &name,
                format!("{holder} holds {name}"),
                next,
            ));
        }
        let sites = state.member_state.voting_sites();
        let Err(reason) = ticket.takeover_loss_at_site(&to, &sites) else {
            return Ok(self.success_reply(
                format!("{to} may take {name} over without accepting a loss"),
                index,
                None,
            ));
        };
        let message = format!("{to} may not take {name} over: {reason}");
        match reason
            .loss_to_accept()
            .filter(|_| state.member_state.live_site_findings.contains_key(&to))
        {
            None => Err(refusal_error(
                exit_code::NOT_NOW,
                &name,
                message,
                remedy!("repair {to}, then: {grant}"),
            )),
            Some(loss) if loss > amount.count || amount.unit != data.max_loss.unit() => {
                let message = format!("{message}; {amount} does not cover that");
                Err(refusal_error(
                    exit_code::UNSAFE,
                    &name,
                    message,
                    ticket.accept_loss_remedy(&to, loss),
                ))
            }
            Some(_) => {
                let text = format!("the loss is accepted for {to}");
                let op = Box::new(DataOp::AcceptLoss { site: to, count: amount.count });
                self.submit_and_reply(
                    Command::Data { name: name.clone(), op },
                    Some(name.as_str()),
                    text,
                )
                .await
            }
        }
    }

    /// Only adds what the ledger lacks. A change of `max-loss` needs equal files at all sites.
    pub(super) async fn configure_data(&self, name: TicketName) -> HandlerResult {
        let config = self.shared.config();
        let ticket = config.ticket(name.as_str());
        let Some((ticket, data)) = ticket.and_then(|t| Some((t, t.data.as_ref()?))) else {
            return Err(usage_error("the ticket has no [ticket.data] at this site"));
        };
        let (index, _) = self.submit_command(Command::Read, None).await?;
        let state = self.capture_snapshot(EligibilityScope::None).await?;
        let text = format!("the ledger has the data of {name}");
        match state.member_state.ticket(name.as_str()) {
            Some(known) if known.data.is_some() => return Ok(self.success_reply(text, index, None)),
            Some(known) if known.holder().is_some() => {
                let (message, next) = (format!("{name} is in use"), Tierce::TicketsRevoke(&name));
                return Err(refusal_error(exit_code::NOT_NOW, &name, message, next));
            }
            Some(_) => {}
            None => {
                let policy = ticket.to_ledger_policy(&config.timing());
                self.submit_command(Command::SetTicket { name: name.clone(), policy }, None)
                    .await?;
            }
        }
        let op = Box::new(DataOp::Configure { max_loss: Some(data.max_loss()) });
        self.submit_and_reply(Command::Data { name, op }, None, text).await
    }

    pub(super) async fn maintain_copy(
        &self,
        name: TicketName,
        copy: CopyName,
        state: Maintenance,
    ) -> HandlerResult {
        let text = format!("the copy of {name} at {copy} is {state}");
        let op = Box::new(DataOp::Maintain { copy, state });
        let command = Command::Data { name: name.clone(), op };
        self.submit_and_reply(command, Some(name.as_str()), text).await
    }

    /// If the ticket's data has never had a primary, waits a bounded time until the copies' reports
    /// allow a promotion at `to`. The reports may still be missing right after a reload has added
    /// `[ticket.data]`.
    pub(super) async fn wait_for_copy_reports(&self, name: &TicketName, to: &MemberName) {
        let has_data =
            self.shared.config().ticket(name.as_str()).is_some_and(|ticket| ticket.data.is_some());
        let (mut progress_due, mut timeout) = (PROGRESS_MESSAGE_INTERVAL, DRIVER_ACTION_TIMEOUT);
        while has_data && self.started_at.elapsed() < timeout {
            if self.started_at.elapsed() >= progress_due {
                progress_due += PROGRESS_MESSAGE_INTERVAL;
                let text =
                    format!("waiting until the copies of {name} show that {to} has the newest");
                let _ = self.progress.send(Reply::Progress { text }).await;
            }
            let (name, to) = (name.clone(), to.clone());
            let obstacle = self.shared.member.inspect(move |m, _| {
                let (ticket, sites) =
                    (m.registry()?.ticket_by_name(&name)?, m.registry()?.voting_site_names());
                let Some(data) = &ticket.data else { return Some(PromotionBlocker::NoReport) };
                ticket
                    .takeover_loss_at_site(&to, &sites)
                    .err()
                    .filter(|_| data.latest_fork().is_none())
            });
            match obstacle.await.flatten() {
                None => return,
                Some(PromotionBlocker::NotRunning(CopyRole::Starting)) => {
                    timeout = COPY_STARTUP_TIMEOUT;
                }
                Some(_) => {}
            }
            sleep(MIN_HEALTH_PUBLISH_INTERVAL).await;
        }
    }

    /// Has the primary prepare a move to `to` (O5), for at most half of the client's wait. Fails
    /// unless a copy at `to` then reaches the primary's position, since the move would stop the
    /// writes in vain (D4). That copy must also have each failover slot. Does nothing if the move
    /// would be refused anyway.
    pub(super) async fn prepare_move(
        &self,
        name: &TicketName,
        to: &MemberName,
        wait_ms: u64,
    ) -> Result<(), RequestError> {
        // `None` if no preparation is possible.
        let is_preparing = async || {
            let (name, to) = (name.clone(), to.clone());
            let read = self.shared.member.inspect(move |member, now| {
                let ticket = member.registry()?.ticket_by_name(&name)?;
                let data = ticket.data.as_ref().filter(|data| !data.primary_stuck)?;
                let primary = &data.latest_fork()?.copy;
                data.copies.get(primary)?.report.primary.as_ref()?;
                member.eligible_session_at(now, ticket.id, &to).ok()?;
                matches!(&ticket.ownership, Ownership::Held { site, handover: None, .. }
                    if *site != to && primary.is_at_site(site))
                .then_some(data.preparing_move_to.is_some())
            });
            read.await.flatten()
        };
        let deadline =
            self.started_at + Duration::from_millis(wait_ms / 2).min(MOVE_PREPARATION_TIMEOUT);
        if is_preparing().await.is_none() {
            return Ok(());
        }
        let mut data_before_request = None;
        if Instant::now() < deadline {
            let mut facts = read_copy_facts(self.shared, vec![name.to_string()]).await;
            data_before_request = facts.remove(name.as_str()).map(|facts| facts.data);
            let op = Box::new(DataOp::PrepareMove { to: to.clone() });
            self.submit_command(Command::Data { name: name.clone(), op }, Some(name.as_str()))
                .await?;
        }
        let mut progress_due = Instant::now() + PROGRESS_MESSAGE_INTERVAL;
        let mut wait_for_next_poll = || {
            if Instant::now() >= progress_due {
                progress_due += PROGRESS_MESSAGE_INTERVAL;
                let text = format!("the primary of {name} prepares the move; clients still write");
                let _ = self.progress.try_send(Reply::Progress { text });
            }
            sleep(COPY_FAST_POLL_INTERVAL / 4)
        };
        while Instant::now() < deadline && is_preparing().await == Some(true) {
            wait_for_next_poll().await;
        }

        // A stalled copy can stay eligible, and can still say that it streams.
        let now = Instant::now();
        let deadline = deadline.clamp(now + MIN_CATCH_UP_TIMEOUT, now + SUCCESSOR_CATCH_UP_TIMEOUT);
        let mut target_offset: Option<u64> = None;
        while is_preparing().await.is_some() {
            let facts = read_copy_facts(self.shared, vec![name.to_string()]).await;
            let Some(CopyFacts { data, .. }) = facts.get(name.as_str()) else { break };
            target_offset = target_offset.or(Some(data.max_offset));
            let before = data_before_request.as_ref();
            match find_move_obstacle(name, to, data, before, target_offset) {
                None => break,
                Some((message, next)) if Instant::now() >= deadline => {
                    return Err(refusal_error(exit_code::NOT_NOW, name, message, next));
                }
                Some(_) => {}
            }
            wait_for_next_poll().await;
        }
        // The preparation has brought newer reports.
        self.reject_blocked_handover(name, Some(to), wait_ms).await
    }

    /// A move can end while the old primary still starts, and a move back would be refused then.
    pub(super) async fn wait_for_former_primary(&self, name: &TicketName, wait_ms: u64) {
        let read_report = async || {
            let facts = read_copy_facts(self.shared, vec![name.to_string()]).await;
            let data = &facts.get(name.as_str())?.data;
            let report = &data.copies.get(&data.forks.iter().nth_back(1)?.copy)?.report;
            (!report.streaming && report.driver_error.is_none()).then(|| report.clone())
        };
        let deadline = (self.started_at + Duration::from_millis(wait_ms / 2))
            .min(Instant::now() + SUCCESSOR_CATCH_UP_TIMEOUT);
        let is_starting = read_report().await.is_some_and(|report| {
            report.role == CopyRole::Starting || report.health == StoreHealth::Down
        });
        while is_starting && Instant::now() < deadline && read_report().await.is_some() {
            sleep(COPY_FAST_POLL_INTERVAL).await;
        }
    }

    /// Responds once the state hashes differ from `known_hashes`, or after one poll interval. The
    /// request also counts as the node's heartbeat.
    pub(super) async fn long_poll_copy_facts(
        &self,
        node: String,
        known_hashes: &[u64],
    ) -> BTreeMap<String, CopyFacts> {
        let config = self.shared.config();
        if config.local_site_nodes().iter().any(|known| known.name == node) {
            self.shared.state().node_last_seen.insert(node, std::time::Instant::now());
        }
        let with_data = config.tickets.iter().filter(|ticket| ticket.data.is_some());
        let names: Vec<String> = with_data.map(|ticket| ticket.name.clone()).collect();
        let mut changed = self.shared.state_change_counter.subscribe();
        loop {
            let tickets = read_copy_facts(self.shared, names.clone()).await;
            let is_unchanged = tickets.values().map(|facts| &facts.state_hash).eq(known_hashes);
            if !is_unchanged
                || timeout_at(self.started_at + COPY_POLL_INTERVAL, changed.changed())
                    .await
                    .is_err()
            {
                return tickets;
            }
        }
    }

    /// Refuses operations about copies at other sites.
    pub(super) async fn commit_data_op(
        &self,
        name: TicketName,
        op: Box<DataOp>,
    ) -> HandlerResult<BTreeMap<String, CopyFacts>> {
        if op.origin_site() != Some(self.shared.member_name.as_str()) {
            return Err(usage_error("the operation is not about a copy at this site"));
        }
        self.submit_command(Command::Data { name: name.clone(), op }, Some(name.as_str())).await?;
        Ok(read_copy_facts(self.shared, vec![name.to_string()]).await)
    }

    pub(super) async fn handle_copy_rejoin(
        &self,
        name: TicketName,
        method: RejoinPolicy,
    ) -> HandlerResult {
        let copies = self.shared.runner.copy_tasks();
        rejoin_local_copy(
            self.shared.runner.backend(),
            &self.shared.config(),
            Some(copies),
            name.as_str(),
            method,
            &self.progress,
        )
        .await
    }
}

/// Rewinds or reseeds this machine's copy. `copies` holds the runner's copy tasks, which are used
/// only at a single-machine site.
pub(in crate::control) async fn rejoin_local_copy(
    backend: &dyn SiteBackend,
    config: &Config,
    copies: Option<&CopyTasks>,
    name: &str,
    method: RejoinPolicy,
    progress: &mpsc::Sender<Reply>,
) -> HandlerResult {
    let data = config.ticket(name).and_then(|ticket| ticket.data.as_ref());
    if data.is_none_or(|data| data.local_copy_name(config).is_none()) {
        let message = format!("this machine has no copy of {name}");
        let next = remedy!("type it on the machine whose copy needs it: {}", Tierce::Status);
        return Err(error_view(
            exit_code::NOT_FOUND,
            message,
            "nothing has changed",
            inspect_hint(Some(name)),
            next,
        )
        .into());
    }
    let mut done = backend.rejoin_copy(copies, name, method);
    let started_at = Instant::now();
    let mut ticker = interval_at(started_at + PROGRESS_MESSAGE_INTERVAL, PROGRESS_MESSAGE_INTERVAL);
    let done = loop {
        tokio::select! {
            done = &mut done => break done,
            _ = ticker.tick() => {
                let text = format!("the {method} of {name} is under way");
                let _ = progress.send(Reply::Progress { text }).await;
            }
        }
    };
    let summary = done.map_err(|reason| {
        let effect = "the copy has not rejoined";
        let next = remedy!("check the state of the copies: {}", Tierce::Status);
        error_view(exit_code::ERROR, reason.to_string(), effect, inspect_hint(Some(name)), next)
    })?;
    let (text, took_ms) =
        (format!("the copy of {name} was {summary}"), saturating_millis(started_at.elapsed()));
    Ok(CommandSuccess { text, term: None, index: None, took_ms })
}

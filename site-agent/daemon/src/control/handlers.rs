//! The handlers of control requests. Names from clients are validated here.

mod agent;
mod authority;
mod credentials;
pub(super) mod data;
mod handover;
mod measure;
mod names;
mod protection;
mod remove_member;
mod retire_node;
mod without_quorum;

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use tierce_api::control::{
    AlertHookView, Caller, CommandSuccess, ControlOp, CopyFacts, DecisionView, PlanView,
    PolicyView, Reply, StatusView, TicketView,
};
use tierce_api::credential::Credential;
use tierce_api::headroom::LinkMeasurement;
use tierce_api::query::{
    CommitCopy, GetAlerts, GetCopies, GetHistory, GetPlan, GetStatus, GetTicket, Handler,
    IssueCredential, MeasureLinks, dispatch,
};
use tierce_config::TicketConfig;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::command::{AttributeScope, Command, CommandOutcome};
use tierce_ticket::configuration::Role;
use tierce_ticket::entry::{LossPolicy, Proof, SiteState, TicketPolicy};
use tierce_ticket::ids::{LogIndex, MemberName, NameError, StoreId, Term, TicketName};
use tierce_ticket::report::{SiteUpdate, TicketUpdate};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::response::{
    self, RequestError, error_view, exit_code, inspect_hint, outcome_to_error, usage_error,
};
use super::wait::{CommandGoal, wait_for_goal};
use crate::format::saturating_millis;
use crate::limits::MIN_HEALTH_PUBLISH_INTERVAL;
use crate::limits::{MAX_HISTORY_RESULTS, PROGRESS_MESSAGE_INTERVAL, TICKET_CREATION_TIMEOUT};
use crate::shared::AgentContext;
use crate::snapshot::{EligibilityScope, MemberSnapshot};
use crate::view::AgentSnapshot;

type HandlerResult<T = CommandSuccess> = Result<T, RequestError>;

pub(super) async fn handle_request(
    shared: &Arc<AgentContext>,
    request: ControlOp,
    caller: Option<Caller>,
    progress: mpsc::Sender<Reply>,
    is_committed: watch::Sender<bool>,
) -> Reply {
    let context =
        RequestContext { shared, caller, progress, is_committed, started_at: Instant::now() };
    response::into_reply(dispatch(&context, request).await)
}

struct RequestContext<'a> {
    shared: &'a Arc<AgentContext>,
    /// Set for a reload.
    caller: Option<Caller>,
    progress: mpsc::Sender<Reply>,
    /// Becomes true when the ledger has decided the request, which may still fail later.
    is_committed: watch::Sender<bool>,
    started_at: Instant,
}

fn parse_name<T: FromStr<Err = NameError>>(text: &str) -> Result<T, RequestError> {
    text.parse().map_err(|e: NameError| usage_error(e.to_string()))
}

impl Handler for RequestContext<'_> {
    type Error = RequestError;

    fn unsupported() -> RequestError {
        usage_error("tenants belong to an arbitrator; this is a site's agent")
    }

    async fn execute(&self, request: ControlOp) -> HandlerResult {
        match request {
            ControlOp::SetTicket { name: ticket, policy } => {
                self.create_or_update_ticket(parse_name(&ticket)?, &policy).await
            }
            ControlOp::RemoveTicket { name: ticket } => {
                self.remove_ticket(parse_name(&ticket)?).await
            }
            ControlOp::Grant { name: ticket, to, wait_ms } => {
                self.wait_for_ticket_in_ledger(parse_name(&ticket)?).await?;
                self.grant_ticket(parse_name(&ticket)?, parse_name(&to)?, wait_ms).await
            }
            ControlOp::Revoke { name: ticket, note, wait_ms } => {
                let ticket: TicketName = parse_name(&ticket)?;
                self.reject_blocked_handover(&ticket, None, wait_ms).await?;
                let command = Command::Revoke { name: ticket.clone(), note };
                self.revoke_and_wait(command, ticket, wait_ms).await
            }
            ControlOp::ForcedRevoke { name: ticket, note, wait_ms } => {
                let ticket: TicketName = parse_name(&ticket)?;
                let command = Command::ForcedRevoke { name: ticket.clone(), note };
                self.revoke_and_wait(command, ticket, wait_ms).await
            }
            ControlOp::Move { name: ticket, to, note, wait_ms } => {
                self.check_and_move_ticket(parse_name(&ticket)?, parse_name(&to)?, note, wait_ms)
                    .await
            }
            ControlOp::ForceMove { name: ticket, to, note, wait_ms } => {
                self.move_ticket(parse_name(&ticket)?, parse_name(&to)?, note, wait_ms).await
            }
            ControlOp::CancelMove { name: ticket, note } => self.cancel_move(&ticket, note).await,
            ControlOp::Hold { name: ticket, note } => {
                self.suspend_automatic_moves(&ticket, note).await
            }
            ControlOp::AcceptLoss { name: ticket, to, amount } => {
                self.accept_data_loss(parse_name(&ticket)?, parse_name(&to)?, amount).await
            }
            ControlOp::ConfigureData { name } => self.configure_data(parse_name(&name)?).await,
            ControlOp::MaintainCopy { name: ticket, copy, state } => {
                self.maintain_copy(parse_name(&ticket)?, parse_name(&copy)?, state).await
            }
            ControlOp::Rejoin { name: ticket, how: method } => {
                self.handle_copy_rejoin(parse_name(&ticket)?, method).await
            }
            ControlOp::Resume { name: ticket } => self.resume_ticket(parse_name(&ticket)?).await,
            ControlOp::SetAttribute { site, ticket, name: attribute, value } => {
                self.set_attribute(&site, ticket.as_deref(), &attribute, value).await
            }
            ControlOp::RevokeCredential { name, credential } => {
                self.revoke_credential(parse_name(&name)?, parse_name(&credential)?).await
            }
            ControlOp::RecordDrill { name, site, at } => {
                self.record_ticket_update(&name, &site, TicketUpdate::DrilledAt(at)).await
            }
            ControlOp::RecordEvacuated { name, site, evacuated } => {
                self.record_ticket_update(&name, &site, TicketUpdate::Evacuated(evacuated)).await
            }
            ControlOp::SetEvacuationLock { site, id, note } => {
                let text =
                    if note.is_some() { "the lock is taken" } else { "the lock is released" };
                let update = Box::new(SiteUpdate::EvacuationLock { id, note });
                let command = Command::RecordSite { site: parse_name(&site)?, update };
                self.submit_and_reply(command, None, text.to_owned()).await
            }
            ControlOp::DeclareSite { site, state, note } => {
                self.declare_site_state(&site, state, note).await
            }
            ControlOp::ConfirmDown { site, note } => self.confirm_site_down(&site, note).await,
            ControlOp::Admit { member } => self.admit_member(&member).await,
            ControlOp::NewAuthority => self.handle_new_authority().await,
            ControlOp::RetireNode { node, was_in_cib } => self.retire_node(&node, was_in_cib).await,
            ControlOp::RemoveMember { member } => self.remove_member(&member).await,
            ControlOp::GoAlone { unsigned } => self.recover_as_sole_member(unsigned).await,
            ControlOp::ForceGrant { name: ticket, wait_ms } => {
                self.force_grant(parse_name(&ticket)?, wait_ms).await
            }
            ControlOp::LocalRevoke { name: ticket, wait_ms } => {
                self.local_revoke(parse_name(&ticket)?, wait_ms).await
            }
            ControlOp::Dump { reason } => self.dump_flight_recorder(reason).await,
            ControlOp::RecordChange { record } => self.record_change(*record).await,
            ControlOp::Reload => self.reload_config().await,
            ControlOp::Restart { mode } => self.restart_agent(mode).await,
            ControlOp::Stop { release } => self.stop_agent(release).await,
            // `dispatch` sends these requests to other methods. They are listed only to keep the
            // match exhaustive.
            ControlOp::Status { .. }
            | ControlOp::Ticket { .. }
            | ControlOp::Plan { .. }
            | ControlOp::History { .. }
            | ControlOp::Copies { .. }
            | ControlOp::CommitCopy { .. }
            | ControlOp::Alerts { .. }
            | ControlOp::IssueCredential { .. }
            | ControlOp::MeasureLinks { .. }
            | ControlOp::TenantList { .. }
            | ControlOp::TenantAdd { .. }
            | ControlOp::TenantRemove { .. } => Err(Self::unsupported()),
        }
    }

    async fn get_status(&self, query: GetStatus) -> HandlerResult<StatusView> {
        if query.linear {
            self.submit_command(Command::Read, None).await?;
        }
        let state = self.capture_snapshot(EligibilityScope::All).await?;
        self.run_blocking(move || state.status_view()).await
    }

    async fn measure_links(&self, query: MeasureLinks) -> HandlerResult<Vec<LinkMeasurement>> {
        self.probe_members(query.duration.into()).await
    }

    async fn issue_credential(&self, query: IssueCredential) -> HandlerResult<Credential> {
        let name = query.credential.as_deref().map(parse_name).transpose()?;
        self.create_credential(parse_name(&query.name)?, name).await
    }

    async fn get_ticket(&self, query: GetTicket) -> HandlerResult<TicketView> {
        let name = query.name.as_str();
        let state = self.capture_snapshot(EligibilityScope::Ticket(parse_name(name)?)).await?;
        match state.member_state.ticket(name) {
            Some(t) => Ok(state.ticket_view(t)),
            None => Err(ticket_not_found_error(&state, name)),
        }
    }

    async fn get_plan(&self, query: GetPlan) -> HandlerResult<PlanView> {
        let name = query.name.as_str();
        self.wait_for_ticket_in_ledger(parse_name(name)?).await?;
        let to: Option<MemberName> = query.to.as_deref().map(parse_name).transpose()?;
        let state = self.capture_snapshot(EligibilityScope::Ticket(parse_name(name)?)).await?;
        match state.member_state.ticket(name) {
            Some(t) => Ok(state.plan_view(t, to.as_ref())),
            None => Err(ticket_not_found_error(&state, name)),
        }
    }

    async fn get_history(&self, query: GetHistory) -> HandlerResult<Vec<DecisionView>> {
        let limit = query.limit.min(MAX_HISTORY_RESULTS) as usize;
        let reader = self.shared.history.reader();
        let found = self
            .run_blocking(move || reader.newest_decisions(query.name.as_deref(), limit))
            .await?;
        found.map_err(|cause| {
            let effect = "decisions are taken and kept in the ledger nevertheless";
            let safer = remedy!("restart the agent: a damaged index is set aside and rebuilt");
            RequestError::from(error_view(
                exit_code::ERROR,
                cause.to_string(),
                effect,
                remedy!("the agent's log"),
                safer,
            ))
        })
    }

    async fn get_alerts(&self, query: GetAlerts) -> HandlerResult<Vec<AlertHookView>> {
        if query.test {
            crate::alerts::send_test_event(self.shared);
        }
        Ok(self.shared.alert_hooks.hook_statuses())
    }

    async fn get_copies(&self, query: GetCopies) -> HandlerResult<BTreeMap<String, CopyFacts>> {
        Ok(self.long_poll_copy_facts(query.node, &query.unless).await)
    }

    async fn commit_copy(&self, query: CommitCopy) -> HandlerResult<BTreeMap<String, CopyFacts>> {
        self.commit_data_op(parse_name(&query.name)?, query.op).await
    }
}

impl RequestContext<'_> {
    async fn capture_snapshot(
        &self,
        scope: EligibilityScope,
    ) -> Result<AgentSnapshot, RequestError> {
        AgentSnapshot::capture(self.shared, scope).await.ok_or_else(response::member_stopped_error)
    }

    /// Sends `text` to the client if `work` is slow.
    async fn with_progress<T>(&self, text: String, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        let delay = crate::limits::PROGRESS_MESSAGE_INTERVAL;
        if let Ok(output) = tokio::time::timeout(delay, &mut work).await {
            return output;
        }
        let _ = self.progress.send(Reply::Progress { text }).await;
        work.await
    }

    /// Waits briefly for a configured ticket that the ledger still lacks, as in a newly formed
    /// cluster.
    async fn wait_for_ticket_in_ledger(&self, name: TicketName) -> Result<(), RequestError> {
        if self.shared.config().ticket(name.as_str()).is_none() {
            return Ok(());
        }
        let mut next_progress_after = PROGRESS_MESSAGE_INTERVAL;
        loop {
            let wanted = name.clone();
            let missing = self.shared.member.inspect(move |m, _| {
                let missing =
                    m.registry().is_none_or(|registry| registry.ticket_by_name(&wanted).is_none());
                missing.then(|| m.leader().is_some())
            });
            let Some(has_leader) = missing.await.flatten() else { return Ok(()) };
            let timed_out = self.started_at.elapsed() >= TICKET_CREATION_TIMEOUT;
            if timed_out && !has_leader {
                return Ok(()); // the command itself reports the missing majority
            }
            if timed_out {
                return Err(RequestError::from(error_view(
                    exit_code::NOT_FOUND,
                    format!("there is no ticket {name} in the ledger, although agent.toml has it"),
                    "nothing has changed",
                    Tierce::Sites,
                    remedy!(
                        "just after a join, try again; otherwise connect the site that is first \
                         in the alphabet, and put the ticket into its file: that site creates \
                         tickets"
                    ),
                )));
            }
            if self.started_at.elapsed() >= next_progress_after {
                next_progress_after += PROGRESS_MESSAGE_INTERVAL;
                let text = format!("waiting for the ledger to create {name}");
                let _ = self.progress.send(Reply::Progress { text }).await;
            }
            tokio::time::sleep(MIN_HEALTH_PUBLISH_INTERVAL).await;
        }
    }

    /// Keeps slow work, such as a view of thousands of tickets, off the thread that renews leases.
    async fn run_blocking<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, RequestError> {
        tierce_sys::task::spawn_blocking(work).await.map_err(|_| response::member_stopped_error())
    }

    /// Waits for the ledger's decision, and sends the client a progress message each second.
    async fn submit_command(
        &self,
        command: Command,
        ticket: Option<&str>,
    ) -> Result<(LogIndex, Option<Term>), RequestError> {
        // These also serve as preparations for other commands.
        let is_decisive = !matches!(command, Command::Read | Command::Data { .. });
        let outcome = self.shared.member.execute_command(command);
        tokio::pin!(outcome);
        let mut ticker = tokio::time::interval_at(
            Instant::now() + PROGRESS_MESSAGE_INTERVAL,
            PROGRESS_MESSAGE_INTERVAL,
        );
        let outcome = loop {
            tokio::select! {
                done = &mut outcome => break done,
                _ = ticker.tick() => {
                    let text = format!(
                        "waiting for the ledger's decision, for up to {}",
                        crate::format::format_duration(tierce_ticket::limits::COMMAND_TIMEOUT)
                    );
                    let _ = self.progress.send(Reply::Progress { text }).await;
                }
            }
        };
        match (outcome_to_error(&outcome, ticket), outcome) {
            (None, CommandOutcome::Done { index, term }) => {
                self.is_committed.send_modify(|is_committed| *is_committed |= is_decisive);
                Ok((index, term))
            }
            (Some(e), _) => Err(e.into()),
            (None, _) => Err(response::member_stopped_error()),
        }
    }

    fn success_reply(&self, text: String, index: LogIndex, term: Option<Term>) -> CommandSuccess {
        let took_ms = saturating_millis(self.started_at.elapsed());
        CommandSuccess { text, term: term.map(|t| t.0), index: Some(index.0), took_ms }
    }

    /// Use this for commands that are complete as soon as the ledger has committed them.
    async fn submit_and_reply(
        &self,
        command: Command,
        ticket: Option<&str>,
        text: String,
    ) -> HandlerResult {
        let (index, term) = self.submit_command(command, ticket).await?;
        Ok(self.success_reply(text, index, term))
    }

    async fn wait_for_goal(
        &self,
        name: &TicketName,
        goal: CommandGoal,
        wait_ms: u64,
    ) -> HandlerResult {
        wait_for_goal(self.shared, name, goal, self.started_at, wait_ms, &self.progress).await
    }

    async fn cancel_move(&self, ticket: &str, note: String) -> HandlerResult {
        let command = Command::CancelMove { name: parse_name(ticket)?, note };
        self.submit_and_reply(
            command,
            Some(ticket),
            format!("the handover of {ticket} is cancelled"),
        )
        .await
    }

    async fn suspend_automatic_moves(&self, ticket: &str, note: String) -> HandlerResult {
        let command = Command::Hold { name: parse_name(ticket)?, note };
        self.submit_and_reply(
            command,
            Some(ticket),
            format!("{ticket} does not move by itself any more"),
        )
        .await
    }

    async fn confirm_site_down(&self, site: &str, note: String) -> HandlerResult {
        let command =
            Command::ConfirmDown { site: parse_name(site)?, proof: Proof::Operator, note };
        let text = format!("{site} is confirmed to be down; its tickets may be granted");
        self.submit_and_reply(command, None, text).await
    }

    /// Ends a hold on the ticket, and clears its records of failed starts and of diverged data.
    async fn resume_ticket(&self, name: TicketName) -> HandlerResult {
        let state = self.capture_snapshot(EligibilityScope::None).await?;
        let Some(t) = state.member_state.ticket(name.as_str()) else {
            return Err(ticket_not_found_error(&state, name.as_str()));
        };
        let mut steps = Vec::new();
        for site in &state.member_state.voting_sites() {
            if t.start_report(site).is_some_and(|report| report.result.is_err()) {
                let command = Command::from_ticket_update(&name, site, TicketUpdate::Start(None));
                steps.push((command, format!("{site} may start {name} again")));
            }
        }
        if let Some(site) = t.diverged_site() {
            let command = Command::from_ticket_update(&name, site, TicketUpdate::Diverged(false));
            steps.push((command, format!("the data of {name} is marked as checked")));
        }
        if steps.is_empty() || t.hold.is_some() {
            steps.push((
                Command::Resume { name: name.clone() },
                format!("{name} may move by itself again"),
            ));
        }
        let (mut index, mut messages) = (LogIndex(0), Vec::new());
        for (command, text) in steps {
            (index, _) = self.submit_command(command, Some(name.as_str())).await?;
            messages.push(text);
        }
        Ok(self.success_reply(messages.join("; "), index, None))
    }

    async fn create_or_update_ticket(&self, name: TicketName, view: &PolicyView) -> HandlerResult {
        let lookup_name = name.clone();
        let read = self.shared.member.inspect(move |m, _| {
            let registry = m.registry();
            let old = registry
                .and_then(|registry| registry.ticket_by_name(&lookup_name))
                .map(|t| t.policy.clone());
            (old, registry.map(|registry| registry.configuration().timing))
        });
        let (old, timing) = read.await.ok_or_else(response::member_stopped_error)?;
        let timing = timing.unwrap_or_else(|| self.shared.config().timing());
        let is_new = old.is_none();
        let default = default_ticket_config(name.as_str()).to_ledger_policy(&timing);
        let mut policy = merge_policy(view, old.unwrap_or(default))?;
        let config = self.shared.config();
        if let Some(configured) = config.ticket(name.as_str()) {
            policy.is_lent = configured.lend.is_some();
        }
        if policy.on_loss != LossPolicy::Freeze
            && config.ticket(name.as_str()).is_some_and(TicketConfig::has_freeze_policy)
        {
            let message =
                format!("agent.toml says loss policy freeze, so no guard would stop {name}");
            let next = remedy!("change the file at each site, then: {}", Tierce::ConfigReload);
            return Err(error_view(
                exit_code::UNSAFE,
                message,
                "nothing has changed",
                Tierce::ConfigCheck,
                next,
            )
            .into());
        }
        self.reject_unsafe_policy(&name, &policy).await?;
        let text = format!("{name} is {}", if is_new { "created" } else { "changed" });
        self.submit_and_reply(
            Command::SetTicket { name: name.clone(), policy },
            Some(name.as_str()),
            text,
        )
        .await
    }

    async fn remove_ticket(&self, name: TicketName) -> HandlerResult {
        if self.shared.config().ticket(name.as_str()).is_some() {
            return Err(RequestError::from(error_view(
                exit_code::NOT_NOW,
                format!("{name} is named in this site's file: it would be created again"),
                "nothing has changed",
                Tierce::ConfigCheck,
                remedy!("take it out of the sites' files, reload them, then remove it"),
            )));
        }
        let text = format!("{name} is removed");
        self.submit_and_reply(
            Command::RemoveTicket { name: name.clone() },
            Some(name.as_str()),
            text,
        )
        .await
    }

    async fn set_attribute(
        &self,
        site: &str,
        ticket: Option<&str>,
        attribute: &str,
        value: Option<String>,
    ) -> HandlerResult {
        let site: MemberName = parse_name(site)?;
        let text = match &value {
            Some(v) => format!("{attribute} at {site} is {v:?}"),
            None => format!("{attribute} at {site} is removed"),
        };
        let scope = match ticket {
            Some(t) => AttributeScope::TicketAt(parse_name(t)?, site),
            None => AttributeScope::Site(site),
        };
        let command = Command::SetAttribute { scope, name: parse_name(attribute)?, value };
        self.submit_and_reply(command, ticket, text).await
    }

    async fn record_ticket_update(
        &self,
        ticket: &str,
        site: &str,
        update: TicketUpdate,
    ) -> HandlerResult {
        let command = Command::from_ticket_update(&parse_name(ticket)?, &parse_name(site)?, update);
        self.submit_and_reply(
            command,
            Some(ticket),
            format!("the record of {ticket} at {site} is set"),
        )
        .await
    }

    async fn declare_site_state(
        &self,
        site: &str,
        state: SiteState,
        note: String,
    ) -> HandlerResult {
        let command = Command::DeclareSite { site: parse_name(site)?, state, note };
        self.submit_and_reply(command, None, format!("{site} is declared {state}")).await
    }

    async fn admit_member(&self, member: &str) -> HandlerResult {
        let name: MemberName = parse_name(member)?;
        let planned =
            self.shared.config().founding_plan().members.into_iter().find(|m| m.name == name);
        let known = name.clone();
        let read = self.shared.member.inspect(move |m, _| {
            let configuration = m.ledger().map(|l| l.configuration().0);
            configuration.and_then(|configuration| {
                configuration
                    .members()
                    .find(|(_, m)| m.name == known)
                    .map(|(_, m)| m.addresses.clone())
            })
        });
        let addresses = match (planned, read.await.flatten()) {
            (Some(p), _) => p.addresses,
            (None, Some(known)) => known,
            (None, None) => Vec::new(),
        };
        // With the default store id, the leader uses the store and role that the member presents.
        let store = StoreId::default();
        let command = Command::Admit { name: name.clone(), role: Role::Site, store, addresses };
        let (index, _) = self.submit_command(command, None).await?;
        if !self.wait_for_lease_promise(&name).await? {
            return Err(RequestError::from(error_view(
                exit_code::NOT_NOW,
                format!("{member} is a member, but it does not answer this site's renewals"),
                "its vote is still missing",
                remedy!("at {member}: {}", Tierce::Status),
                remedy!(
                    "if its store is an old copy: move the store away, restart it, and admit it \
                     again"
                ),
            )));
        }
        Ok(self.success_reply(format!("{member} is admitted and votes"), index, None))
    }

    /// Waits until `member` answers this site's lease renewals with a promise. Returns false if it
    /// has not done so within two promise durations.
    async fn wait_for_lease_promise(&self, member: &MemberName) -> Result<bool, RequestError> {
        let timing = self.shared.config().timing();
        let deadline = Instant::now() + timing.promise * 2;
        loop {
            let facts = self
                .shared
                .member
                .inspect(MemberSnapshot::capture_without_tickets)
                .await
                .ok_or_else(response::member_stopped_error)?;
            let promised = facts
                .voter_lease(member)
                .and_then(|v| v.expires_at)
                .is_some_and(|at| at > facts.now.holder);
            if promised || Instant::now() >= deadline {
                return Ok(promised);
            }
            let text = format!("waiting for the first vote of {member}");
            let _ = self.progress.send(Reply::Progress { text }).await;
            tokio::time::sleep(PROGRESS_MESSAGE_INTERVAL).await;
        }
    }
}

fn busy_error() -> RequestError {
    let safer = remedy!("try again in a moment");
    RequestError::from(error_view(
        exit_code::RETRY,
        "the agent is busy",
        "nothing has changed",
        inspect_hint(None),
        safer,
    ))
}

fn ticket_not_found_error(state: &AgentSnapshot, name: &str) -> RequestError {
    let (quorate, known) = (state.member_state.is_quorate(), state.member_state.registry.is_some());
    if !quorate && !known {
        let reason = state.member_state.no_quorum_reason();
        let safer = remedy!("ask a member that reaches a majority");
        return RequestError::from(error_view(
            exit_code::NO_QUORUM,
            reason,
            "nothing is known",
            inspect_hint(None),
            safer,
        ));
    }
    let safer = remedy!("for the names: {}", Tierce::Tickets);
    RequestError::from(error_view(
        exit_code::NOT_FOUND,
        format!("there is no ticket {name}"),
        "nothing has changed",
        inspect_hint(None),
        safer,
    ))
}

fn default_ticket_config(name: &str) -> TicketConfig {
    TicketConfig { name: name.to_owned(), ..TicketConfig::default() }
}

/// Fields that `view` omits keep their value from `old`.
fn merge_policy(view: &PolicyView, old: TicketPolicy) -> Result<TicketPolicy, RequestError> {
    let mut policy = old;
    policy.mode = view.mode.unwrap_or(policy.mode);
    policy.regrant = view.regrant.unwrap_or(policy.regrant);
    policy.on_loss = view.loss.unwrap_or(policy.on_loss);
    if let Some(sites) = &view.preferred_sites {
        policy.preferred_sites = sites.iter().map(|s| parse_name(s)).collect::<Result<_, _>>()?;
    }
    policy.min_move_interval =
        view.min_move_interval.map_or(policy.min_move_interval, Duration::from);
    if let Some(r) = &view.required_attributes {
        policy.required_attributes = r
            .iter()
            .map(|(k, v)| Ok((parse_name(k)?, v.clone())))
            .collect::<Result<_, RequestError>>()?;
    }
    policy.stop_budget = view.stop_budget.map_or(policy.stop_budget, Duration::from);
    Ok(policy)
}

#[cfg(test)]
mod tests {
    use tierce_ticket::entry::FailoverMode;
    use tierce_ticket::timing::Profile;

    use super::*;

    #[test]
    fn merge_policy_changes_only_given_fields() {
        let timing = Profile::Lan.timing();
        let old = default_ticket_config("web").to_ledger_policy(&timing);
        let view = PolicyView {
            mode: Some(FailoverMode::Auto),
            min_move_interval: Some("5s".parse().unwrap()),
            ..PolicyView::default()
        };
        let new = merge_policy(&view, old).unwrap();
        assert_eq!((new.mode, new.on_loss), (FailoverMode::Auto, LossPolicy::Stop));
        assert_eq!(new.min_move_interval, Duration::from_secs(5));
        assert_eq!(new.stop_budget, timing.stop_budget);
        let e = serde_json::from_str::<PolicyView>(r#"{"stop-budget":"soon"}"#).unwrap_err();
        assert!(e.to_string().contains("not a duration"), "{e}");
    }
}

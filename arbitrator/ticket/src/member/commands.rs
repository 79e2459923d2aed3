//! The path of a command: from a local client or a peer to the leader, into one entry, and back.
//!
//! The leader first checks a command against its registry, so that a refusal can give the reason.
//! The registry checks again when it applies the entry. The state may have changed by then, so a
//! command can be refused even though it was appended. A client gets `Done` only when the registry
//! of its own member shows the result.

use std::collections::BTreeMap;

use tierce_remedy::{Remedy, Tierce, remedy};

use super::join::{JoiningMember, MembershipChange};
use super::{Effect, Member};
use crate::command::{Command, CommandOutcome, Refusal, RefusalCode};
use crate::configuration::Role;
use crate::entry::{Entry, Op};
use crate::ids::{LogIndex, MemberName, RaftTerm, RequestId};
use crate::limits;
use crate::message::{Lane, Message};
use crate::registry::RegistryEvent;
use crate::time::{ClockReadings, VoterTime, earlier_deadline};

/// The recipient of a command's outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CommandOrigin {
    Local(RequestId),
    Peer(MemberName, RequestId),
    /// Gets no outcome, because the holder watches the registry and retries by itself.
    Holder,
}

#[derive(Debug)]
struct AppendedCommand {
    index: LogIndex,
    raft_term: RaftTerm,
    origin: CommandOrigin,
    deadline: VoterTime,
}

#[derive(Debug)]
struct CommandAwaitingLeader {
    request: RequestId,
    command: Command,
    sent_to: Option<MemberName>,
    /// The command is not sent before this time. It is postponed when the receiver turns out not to
    /// lead, and when the leader changes.
    not_before: VoterTime,
    deadline: VoterTime,
}

/// A grant or move that waits for the first readiness report of its target site.
#[derive(Debug)]
struct CommandAwaitingReadiness {
    origin: CommandOrigin,
    command: Command,
    deadline: VoterTime,
}

/// An outcome that is held back until the local registry has applied `index`, so that the client's
/// next read shows the result.
#[derive(Debug)]
struct DeferredOutcome {
    request: RequestId,
    index: LogIndex,
    outcome: CommandOutcome,
}

#[derive(Debug, Default)]
pub(super) struct PendingCommands {
    awaiting_commit: Vec<AppendedCommand>,
    awaiting_leader: Vec<CommandAwaitingLeader>,
    awaiting_readiness: Vec<CommandAwaitingReadiness>,
    awaiting_apply: Vec<DeferredOutcome>,
    read_origins_by_context: BTreeMap<u64, CommandOrigin>,
    last_read_context: u64,
    membership_change: Option<MembershipChange>,
}

impl PendingCommands {
    pub(super) fn next_deadline(&self, now: VoterTime) -> Option<VoterTime> {
        let appended = self.awaiting_commit.iter().map(|appended| appended.deadline).min();
        let queued = self.awaiting_leader.iter().map(|queued| queued.deadline).min();
        let retry_at =
            self.awaiting_leader.iter().map(|queued| queued.not_before).filter(|t| *t > now).min();
        let queued = earlier_deadline(queued, retry_at);
        let parked = self.awaiting_readiness.iter().map(|parked| parked.deadline).min();
        earlier_deadline(
            earlier_deadline(earlier_deadline(appended, queued), parked),
            self.membership_change.as_ref().map(|change| change.deadline),
        )
    }
    pub(super) fn take_membership_change(&mut self) -> Option<MembershipChange> {
        self.membership_change.take()
    }
    pub(super) fn set_membership_change(&mut self, change: MembershipChange) {
        self.membership_change = Some(change);
    }
    pub(super) fn has_membership_change(&self) -> bool {
        self.membership_change.is_some()
    }
    fn is_full(&self) -> bool {
        self.count() >= limits::MAX_PENDING_COMMANDS
    }

    pub(super) fn is_idle(&self) -> bool {
        self.count() == 0 && self.membership_change.is_none()
    }

    fn count(&self) -> usize {
        self.awaiting_commit.len()
            + self.awaiting_leader.len()
            + self.awaiting_readiness.len()
            + self.read_origins_by_context.len()
    }
}

pub(super) fn build_refusal(
    code: RefusalCode,
    reason: impl Into<String>,
    remedy: impl Into<Remedy>,
) -> Refusal {
    Refusal::new(code, reason, remedy)
}

impl Member {
    pub(super) fn handle_local_command(
        &mut self,
        now: ClockReadings,
        request: RequestId,
        mut command: Command,
    ) {
        let outcome = self.try_decide_locally(now, &command);
        if let Some(outcome) = outcome.or_else(|| self.absorb_or_stamp_report(now, &mut command)) {
            return self.finish_command(CommandOrigin::Local(request), outcome);
        }
        if self.commands.is_full() {
            let refusal = build_refusal(
                RefusalCode::Busy,
                "too many commands are waiting here",
                remedy!("try again later"),
            );
            return self
                .finish_command(CommandOrigin::Local(request), CommandOutcome::Refused(refusal));
        }
        if self.joined.is_none() {
            let reason = "this member has no cluster yet";
            let remedy = remedy!("{} says which members it waits for", Tierce::Status);
            let refusal = build_refusal(RefusalCode::NoQuorum, reason, remedy);
            return self
                .finish_command(CommandOrigin::Local(request), CommandOutcome::Refused(refusal));
        }
        let deadline = now.voter + limits::COMMAND_TIMEOUT;
        let command = self.sign_if_confirm_down(command);
        self.commands.awaiting_leader.push(CommandAwaitingLeader {
            request,
            command,
            sent_to: None,
            not_before: now.voter,
            deadline,
        });
    }

    pub(super) fn handle_peer_command(
        &mut self,
        now: ClockReadings,
        from: &MemberName,
        request: RequestId,
        command: Command,
    ) {
        self.execute_as_leader(now, CommandOrigin::Peer(from.clone(), request), command);
    }

    /// Submits a command that this member has generated itself, such as a release. No outcome is
    /// reported, and the command is dropped if there is no leader, so the caller must retry.
    pub(super) fn submit_internal_command(&mut self, now: ClockReadings, command: Command) {
        if self.is_ready_leader() {
            self.execute_as_leader(now, CommandOrigin::Holder, command);
        } else if let Some(leader) = self.leader.clone()
            && leader != self.settings.name
        {
            let message = Message::Command { request: RequestId(0), command };
            self.queue_message(&leader, Lane::Stream, message, false);
        }
    }

    /// Gives the former leader one election timeout to answer the commands that were forwarded to
    /// it. After a leadership transfer it is still running, and only it can tell whether it has
    /// appended them.
    pub(super) fn defer_forwarded_commands(&mut self, now: ClockReadings) {
        let Some(joined) = &self.joined else { return };
        for queued in &mut self.commands.awaiting_leader {
            if queued.sent_to.is_some() && queued.command != Command::Read {
                queued.not_before = now.voter + joined.active_config.timing.election_timeout;
            }
        }
    }

    /// Executes waiting commands if this member leads, and forwards them to the leader otherwise.
    /// Also times out overdue commands, and reports the outcomes that the local registry shows by
    /// now.
    pub(super) fn advance_pending_commands(&mut self, now: ClockReadings) {
        let leader = self.leader.clone();
        let can_propose = self.is_ready_leader()
            && self
                .joined
                .as_ref()
                .is_some_and(|joined| !joined.ledger.is_transferring_leadership());
        for mut queued in std::mem::take(&mut self.commands.awaiting_leader) {
            if now.voter >= queued.deadline {
                let outcome = if queued.sent_to.is_some() {
                    CommandOutcome::Unknown {
                        reason: "the leader did not answer in time".to_owned(),
                    }
                } else {
                    let remedy = self.no_quorum_remedy();
                    CommandOutcome::Refused(build_refusal(
                        RefusalCode::NoQuorum,
                        "no leader was found in time",
                        remedy,
                    ))
                };
                self.finish_command(CommandOrigin::Local(queued.request), outcome);
            } else if queued.sent_to.is_some()
                && leader.is_some()
                && queued.sent_to != leader
                && queued.command != Command::Read
                && now.voter >= queued.not_before
            {
                // Only a read may be repeated at the new leader. Any other command could take
                // effect twice, because the former leader may have appended it.
                let reason = "the leader changed while the command was on its way".to_owned();
                self.finish_command(
                    CommandOrigin::Local(queued.request),
                    CommandOutcome::Unknown { reason },
                );
            } else if can_propose && now.voter >= queued.not_before {
                self.execute_as_leader(now, CommandOrigin::Local(queued.request), queued.command);
            } else if leader.is_some()
                && leader.as_ref() != Some(&self.settings.name)
                && queued.sent_to != leader
                && now.voter >= queued.not_before
            {
                if let Some(to) = &leader {
                    let message = Message::Command {
                        request: queued.request,
                        command: queued.command.clone(),
                    };
                    self.queue_message(to, Lane::Stream, message, false);
                }
                queued.sent_to.clone_from(&leader);
                self.commands.awaiting_leader.push(queued);
            } else {
                self.commands.awaiting_leader.push(queued);
            }
        }
        self.retry_commands_awaiting_readiness(now);
        self.time_out_appended_commands(now);
        let applied = self.registry().map_or_default(crate::registry::Registry::last_applied);
        let (done, rest): (Vec<_>, Vec<_>) = std::mem::take(&mut self.commands.awaiting_apply)
            .into_iter()
            .partition(|deferred| deferred.index <= applied);
        self.commands.awaiting_apply = rest;
        for DeferredOutcome { request, outcome, .. } in done {
            self.effects.push_back(Effect::CommandFinished { request, outcome });
        }
    }

    fn time_out_appended_commands(&mut self, now: ClockReadings) {
        for appended in std::mem::take(&mut self.commands.awaiting_commit) {
            if now.voter >= appended.deadline {
                let reason =
                    "the command was appended, but no majority confirmed it in time".to_owned();
                self.finish_command(appended.origin, CommandOutcome::Unknown { reason });
            } else {
                self.commands.awaiting_commit.push(appended);
            }
        }
    }

    /// Handles the leader's response to a forwarded command.
    pub(super) fn handle_command_outcome(
        &mut self,
        now: ClockReadings,
        request: RequestId,
        outcome: CommandOutcome,
    ) {
        let Some(index) =
            self.commands.awaiting_leader.iter().position(|queued| queued.request == request)
        else {
            return;
        };
        let queued = self.commands.awaiting_leader.swap_remove(index);
        if let CommandOutcome::Refused(refusal) = &outcome
            && refusal.code == RefusalCode::NoQuorum
        {
            // The receiver was not the leader yet, or not any more, so the command is retried.
            let not_before = now.voter + limits::COMMAND_RETRY_DELAY;
            self.commands.awaiting_leader.push(CommandAwaitingLeader {
                sent_to: None,
                not_before,
                ..queued
            });
            return;
        }
        self.finish_command(CommandOrigin::Local(request), outcome);
    }

    /// Completes a forwarded command that has removed this member. The leader's answer follows the
    /// commit, and a removed member no longer accepts it.
    pub(super) fn finish_own_removal(&mut self) {
        let Some(joined) = &self.joined else { return };
        let index = joined.registry.last_applied();
        let removal = Command::Remove { name: self.settings.name.clone() };
        let finished: Vec<_> = self
            .commands
            .awaiting_leader
            .extract_if(.., |queued| queued.command == removal)
            .collect();
        for queued in finished {
            let outcome = CommandOutcome::Done { index, term: None };
            self.finish_command(CommandOrigin::Local(queued.request), outcome);
        }
    }

    pub(super) fn finish_command(&mut self, origin: CommandOrigin, outcome: CommandOutcome) {
        match origin {
            CommandOrigin::Local(request) => {
                let index = match &outcome {
                    CommandOutcome::Done { index, .. } => *index,
                    _ => LogIndex(0),
                };
                self.commands.awaiting_apply.push(DeferredOutcome { request, index, outcome });
            }
            CommandOrigin::Peer(name, request) if request != RequestId(0) => {
                self.queue_message(
                    &name,
                    Lane::Stream,
                    Message::CommandResult { request, outcome },
                    true,
                );
            }
            CommandOrigin::Peer(..) | CommandOrigin::Holder => {}
        }
    }

    fn execute_as_leader(&mut self, now: ClockReadings, origin: CommandOrigin, command: Command) {
        if !self.is_ready_leader() {
            let refusal = build_refusal(
                RefusalCode::NoQuorum,
                "this member does not lead",
                remedy!("ask the leader"),
            );
            return self.finish_command(origin, CommandOutcome::Refused(refusal));
        }
        if self.commands.is_full() {
            let refusal = build_refusal(
                RefusalCode::Busy,
                "too many commands are waiting here",
                remedy!("try again later"),
            );
            return self.finish_command(origin, CommandOutcome::Refused(refusal));
        }
        match command {
            Command::Read => self.start_read(now, origin),
            _ if self.needs_other_leader(&command) => {
                self.transfer_leadership(now);
                if let CommandOrigin::Local(request) = origin {
                    let (not_before, deadline) = (
                        now.voter + limits::COMMAND_RETRY_DELAY,
                        now.voter + limits::COMMAND_TIMEOUT,
                    );
                    let waiting = CommandAwaitingLeader {
                        request,
                        command,
                        sent_to: None,
                        not_before,
                        deadline,
                    };
                    return self.commands.awaiting_leader.push(waiting);
                }
                let reason = "another member must lead this change of the members";
                self.finish_command(
                    origin,
                    CommandOutcome::Refused(build_refusal(
                        RefusalCode::NoQuorum,
                        reason,
                        remedy!("try again"),
                    )),
                );
            }
            Command::Admit { .. } | Command::Remove { .. } => {
                self.start_membership_change(now, origin, command);
            }
            Command::SetTiming(_) => self.propose_timing(now, origin, &command),
            _ if self.must_wait_for_target_readiness(now, &command) => {
                let promise =
                    self.joined.as_ref().map(|joined| joined.active_config.timing.promise);
                let deadline =
                    now.voter + promise.unwrap_or_default().min(limits::COMMAND_TIMEOUT / 2);
                self.commands.awaiting_readiness.push(CommandAwaitingReadiness {
                    origin,
                    command,
                    deadline,
                });
            }
            _ => self.validate_and_propose(now, origin, command),
        }
    }

    /// A leader cannot remove or re-admit itself. An arbitrator dials nobody, so it has no
    /// connection to another arbitrator that waits for its admission.
    fn needs_other_leader(&self, command: &Command) -> bool {
        match command {
            Command::Admit { name, .. } | Command::Remove { name }
                if *name == self.settings.name =>
            {
                true
            }
            Command::Admit { name, .. } => {
                self.settings.role == Role::Arbitrator && self.peer_role_and_store(name).is_none()
            }
            _ => false,
        }
    }

    fn validate_and_propose(
        &mut self,
        now: ClockReadings,
        origin: CommandOrigin,
        command: Command,
    ) {
        match self.build_ops(now, command).and_then(|ops| self.require_signatures_for_ops(ops)) {
            Ok(ops) => self.propose_ops(now, origin, ops),
            Err(refusal) => self.finish_command(origin, CommandOutcome::Refused(refusal)),
        }
    }

    /// Returns true if the target site has a live session but its first readiness report is still
    /// in flight. That short gap should not fail a command.
    fn must_wait_for_target_readiness(&self, now: ClockReadings, command: &Command) -> bool {
        let (Command::Grant { to, .. } | Command::Move { to, .. } | Command::HandOver { to, .. }) =
            command
        else {
            return false;
        };
        let Some(joined) = &self.joined else { return false };
        joined.registry.newest_open_session(to).is_some_and(|session| {
            joined.promises.has_active_promise(now.voter, session)
                && joined.failover.site_readiness(to).is_none_or(|report| report.session != session)
        })
    }

    fn retry_commands_awaiting_readiness(&mut self, now: ClockReadings) {
        for parked in std::mem::take(&mut self.commands.awaiting_readiness) {
            if !self.is_ready_leader() {
                let refusal = build_refusal(
                    RefusalCode::NoQuorum,
                    "this member is no longer the leader",
                    remedy!("try again"),
                );
                self.finish_command(parked.origin, CommandOutcome::Refused(refusal));
            } else if now.voter >= parked.deadline
                || !self.must_wait_for_target_readiness(now, &parked.command)
            {
                self.validate_and_propose(now, parked.origin, parked.command);
            } else {
                self.commands.awaiting_readiness.push(parked);
            }
        }
    }

    fn propose_ops(&mut self, now: ClockReadings, origin: CommandOrigin, ops: Vec<Op>) {
        let Some(joined) = &mut self.joined else { return };
        let Ok(index) = joined.ledger.propose(now.voter, now.wall_ms, ops) else {
            let refusal = build_refusal(
                RefusalCode::NoQuorum,
                "this member is no longer the leader",
                remedy!("ask the leader"),
            );
            return self.finish_command(origin, CommandOutcome::Refused(refusal));
        };
        let raft_term = joined.ledger.raft_term();
        let deadline = now.voter + limits::COMMAND_TIMEOUT;
        self.commands.awaiting_commit.push(AppendedCommand { index, raft_term, origin, deadline });
    }

    /// Reports the outcome of an applied entry to whoever waits for it.
    pub(super) fn finish_applied_commands(&mut self, entry: &Entry, events: &[RegistryEvent]) {
        for appended in std::mem::take(&mut self.commands.awaiting_commit) {
            if appended.index > entry.index {
                self.commands.awaiting_commit.push(appended);
                continue;
            }
            let outcome = if appended.index < entry.index {
                // This member installed a snapshot instead of applying the command's entry, so it
                // cannot tell whether the command took effect.
                CommandOutcome::Unknown {
                    reason: "a snapshot replaced the command's entry".to_owned(),
                }
            } else if appended.raft_term == entry.raft_term {
                outcome_from_events(entry, events)
            } else {
                let remedy = remedy!("check the current state, then try again");
                CommandOutcome::Refused(build_refusal(
                    RefusalCode::WrongState,
                    "another leader took over and discarded the command",
                    remedy,
                ))
            };
            self.finish_command(appended.origin, outcome);
        }
    }

    fn start_read(&mut self, now: ClockReadings, origin: CommandOrigin) {
        self.commands.last_read_context += 1;
        let context = self.commands.last_read_context;
        let Some(joined) = &mut self.joined else { return };
        match joined.ledger.request_read(now.voter, context) {
            Ok(()) => {
                self.commands.read_origins_by_context.insert(context, origin);
            }
            Err(_) => self.finish_command(
                origin,
                CommandOutcome::Refused(build_refusal(
                    RefusalCode::NoQuorum,
                    "this member is no longer the leader",
                    remedy!("try again"),
                )),
            ),
        }
    }

    pub(super) fn on_read_ready(&mut self, context: u64, index: LogIndex) {
        if let Some(origin) = self.commands.read_origins_by_context.remove(&context) {
            self.finish_command(origin, CommandOutcome::Done { index, term: None });
        }
    }

    pub(super) fn on_read_failed(&mut self, context: u64) {
        if let Some(origin) = self.commands.read_origins_by_context.remove(&context) {
            let refusal = build_refusal(
                RefusalCode::NoQuorum,
                "a majority did not confirm the leader",
                remedy!("try again"),
            );
            self.finish_command(origin, CommandOutcome::Refused(refusal));
        }
    }

    fn start_membership_change(
        &mut self,
        now: ClockReadings,
        origin: CommandOrigin,
        command: Command,
    ) {
        let (name, join) = match command {
            Command::Admit { name, role, store, addresses } => {
                // A zero store id means the store in the member's current hello.
                let named = (store.0 != [0; 16]).then_some((role, store));
                let Some((role, store)) = named.or_else(|| self.peer_role_and_store(&name)) else {
                    let remedy = remedy!("start that member, then try again");
                    let refusal = build_refusal(
                        RefusalCode::WrongState,
                        format!("{name} is not connected here"),
                        remedy,
                    );
                    return self.finish_command(origin, CommandOutcome::Refused(refusal));
                };
                (name, Some(JoiningMember { role, store, addresses }))
            }
            Command::Remove { name } => (name, None),
            _ => return,
        };
        if let Some(refusal) = self.concurrent_change_refusal() {
            return self.finish_command(origin, CommandOutcome::Refused(refusal));
        }
        let Some(joined) = &self.joined else { return };
        let configuration = joined.ledger.configuration().0;
        if join.is_none() && configuration.member_id(&name).is_none() {
            let refusal = build_refusal(
                RefusalCode::NotFound,
                format!("there is no member {name}"),
                Tierce::Sites,
            );
            return self.finish_command(origin, CommandOutcome::Refused(refusal));
        }
        // The deadline allows for the transfer of the initial state, and for up to three changes of
        // the configuration, each of which may wait for the promise time T (R11).
        let deadline = now.voter + configuration.timing.promise * 4 + limits::COMMAND_TIMEOUT;
        self.commands.set_membership_change(MembershipChange {
            origin,
            name,
            joining_member: join,
            initial_state_sent_at: None,
            deadline,
            initial_state: None,
        });
    }

    fn propose_timing(&mut self, now: ClockReadings, origin: CommandOrigin, command: &Command) {
        let Command::SetTiming(timing) = command else { return };
        if let Err(violations) = timing.validate() {
            let reason = violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
            let refusal = build_refusal(
                RefusalCode::Unsafe,
                reason,
                remedy!("{} prints the inequalities", Tierce::ConfigCheck),
            );
            return self.finish_command(origin, CommandOutcome::Refused(refusal));
        }
        let Some(joined) = &mut self.joined else { return };
        let configuration = crate::configuration::Configuration {
            timing: *timing,
            ..joined.ledger.configuration().0.clone()
        };
        match joined.ledger.propose_configuration(now.voter, now.wall_ms, configuration) {
            Ok(index) => {
                let raft_term = joined.ledger.raft_term();
                let deadline = now.voter + limits::COMMAND_TIMEOUT;
                self.commands.awaiting_commit.push(AppendedCommand {
                    index,
                    raft_term,
                    origin,
                    deadline,
                });
            }
            Err(e) => {
                let refusal = build_refusal(
                    RefusalCode::WrongState,
                    e.to_string(),
                    remedy!("wait until the last change has ended"),
                );
                self.finish_command(origin, CommandOutcome::Refused(refusal));
            }
        }
    }
}

/// A command counts as refused only if its first operation was skipped or forged.
fn outcome_from_events(entry: &Entry, events: &[RegistryEvent]) -> CommandOutcome {
    let remedy = remedy!("check the current state, then try again");
    let refused = |reason: String| {
        CommandOutcome::Refused(build_refusal(RefusalCode::WrongState, reason, remedy))
    };
    for event in events {
        match event {
            RegistryEvent::Skipped { op_index: 0, reason } => return refused(reason.to_string()),
            RegistryEvent::Forged { op_index: 0, forgery } => return refused(forgery.to_string()),
            RegistryEvent::Granted { term, .. } => {
                return CommandOutcome::Done { index: entry.index, term: Some(*term) };
            }
            _ => {}
        }
    }
    CommandOutcome::Done { index: entry.index, term: None }
}

//! The client of the guard. It starts the guard, arms tickets, and detects the loss of the guard.
//!
//! The agent and each node of a site own a [`GuardLink`]. The link needs a tokio runtime and never
//! blocks. Its owner calls `GuardLink::receive_replies` when [`GuardLink::readable`] returns, and
//! [`GuardLink::tick`] at [`GuardLink::poll_deadline`]. All instants are on `CLOCK_BOOTTIME`.
//!
//! A restarted guard may not know all tickets. So after each connect, the link sends every ticket
//! again: first the stop command, then the lease. The owner must start nothing under a ticket until
//! the guard has acknowledged it.
//!
//! A ticket follows the site's lease or has a deadline of its own. One packet renews all tickets
//! that follow the site's lease and have the site's stop budget. The others need a packet each. A
//! *pinned* ticket is excluded from the site's renewals.
//!
//! This is a separate crate so that the guard depends on no runtime and no logger.

#![warn(clippy::disallowed_methods)]

mod connection;
mod kernel;
pub mod limits;
mod mode;
mod ring;
mod send;
#[cfg(test)]
mod tests;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Child;
use std::time::Duration;

use tierce_containment::{GuardRegistration, TicketDirectory};
use tierce_guard::limits::MAX_BATCH_ENTRIES;
use tierce_guard::{
    AckCode, BootTime, InterventionKind, Lease, Reply, SbdRingReport, Status, Term, Ticket,
};

use connection::GuardConnection;
pub use kernel::KernelLeases;
use limits::{
    ARM_REFUSALS_BEFORE_REPORT, MAX_RECONNECT_BACKOFF, MIN_RECONNECT_BACKOFF, REARM_DELAY,
};
pub use mode::GuardMode;

#[derive(Clone, Debug)]
pub struct GuardLinkSettings {
    pub socket_path: PathBuf,
    pub last_resort: GuardMode,
    /// The guard's program and leading arguments. `None` if a service manager runs the guard.
    pub spawn_command: Option<Vec<OsString>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GuardTiming {
    /// The guard takes its last resort this long before a lease deadline (W in
    /// docs/explanation/protocol.md).
    pub last_resort_margin: Duration,
    /// How long before its lease deadline a ticket's services must have finished stopping. The
    /// guard starts the stop one stop budget earlier still.
    pub stop_margin: Duration,
    /// The site's default for how long services may take to stop. Tickets with another budget must
    /// be renewed one by one.
    pub stop_budget: Duration,
    /// A guard that does not respond for this long counts as lost.
    pub response_timeout: Duration,
}

#[derive(Clone, Debug)]
pub struct TicketGuardSpec {
    pub term: Term,
    /// An absolute path and its arguments. Exit status 0 means "stopped".
    pub stop_command: Vec<String>,
    pub stop_budget: Duration,
    /// `None` if the ticket follows the site's lease.
    pub own_deadline: Option<BootTime>,
    /// The directory that lists the ticket's cgroups, if its lease is published through
    /// [`KernelLeases`].
    pub ticket_dir: Option<TicketDirectory>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArmState {
    /// The guard has not acknowledged the ticket yet, or has since intervened or been lost.
    Pending,
    Armed,
    /// The guard has refused the last attempt. The link tries again.
    Refused(AckCode),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GuardLinkEvent {
    Armed {
        ticket: Ticket,
        term: Term,
    },
    /// The guard has refused to arm a ticket `ARM_REFUSALS_BEFORE_REPORT` times in a row.
    ArmRefused {
        ticket: Ticket,
        reason: String,
    },
    /// The guard has started or finished its own stop of a ticket, or has taken the last resort.
    Intervened {
        ticket: Ticket,
        description: &'static str,
    },
    /// The guard is unreachable or unresponsive, for the given reason. Reported once per outage.
    GuardLost(String),
    GuardRestored,
}

#[derive(Clone, Debug)]
struct WatchedTicket {
    spec: TicketGuardSpec,
    /// The ticket is being revoked, so the site's renewals must not extend it.
    is_pinned: bool,
    has_sent_stop_command: bool,
    arm_state: ArmState,
    /// A previous client process armed this ticket in the same term. The link pins such tickets on
    /// connecting, so the guard's `RenewAll` skips it and it needs its own `Arm` at each renewal.
    needs_separate_renewal: bool,
    arm_retry_at: Option<BootTime>,
    consecutive_arm_refusals: u32,
    process_groups: Vec<i32>,
}

impl WatchedTicket {
    fn is_armed(&self) -> bool {
        self.arm_state == ArmState::Armed
    }

    /// True if an unpinned ticket with its own deadline is past the time to stop. It must not be
    /// armed again with that lease, because the guard may have stopped it already and would take
    /// the last resort needlessly.
    fn is_past_own_stop_time(&self, timing: &GuardTiming, now: BootTime) -> bool {
        let ticket_deadline = self.spec.own_deadline.filter(|_| !self.is_pinned);
        ticket_deadline.is_some_and(|deadline| {
            timing.lease_until(deadline, self.spec.stop_budget).stop_at <= now
        })
    }
}

impl GuardTiming {
    fn lease_until(&self, deadline: BootTime, budget: Duration) -> Lease {
        Lease {
            stop_at: deadline.saturating_sub(self.stop_margin).saturating_sub(budget),
            deadline,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QueuedRequest {
    ListTickets(u32),
    SetStopCommand(Ticket),
    Arm(Ticket),
    Pin(Ticket),
    /// Excludes a ticket that a previous client process has armed from the site's renewals.
    PinInherited(Ticket),
    SetProcessGroups(Ticket),
    Disarm(Ticket, Term),
    RenewAll,
    ReportRing(SbdRingReport),
    Status,
}

impl QueuedRequest {
    /// The name of the request in log messages.
    fn name(self) -> &'static str {
        match self {
            Self::ListTickets(_) => "list",
            Self::SetStopCommand(_) => "set-stop-command",
            Self::Arm(_) => "arm",
            Self::Pin(_) => "pin",
            Self::PinInherited(_) => "keep",
            Self::SetProcessGroups(_) => "set-process-groups",
            Self::Disarm(..) => "disarm",
            Self::RenewAll => "arm-all",
            Self::ReportRing(_) => "set-membership",
            Self::Status => "status",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SentRequest {
    Hello,
    Queued(QueuedRequest, Term),
}

/// The link to the guard of this machine.
pub struct GuardLink {
    settings: GuardLinkSettings,
    timing: GuardTiming,
    guard_process: Option<Child>,
    connection: Option<GuardConnection>,
    send_queue: VecDeque<QueuedRequest>,
    tickets: BTreeMap<Ticket, WatchedTicket>,
    /// The tickets that the guard was already watching when this link connected, with their terms.
    inherited_terms: BTreeMap<Ticket, Term>,
    site_lease_deadline: Option<BootTime>,
    next_connect_at: BootTime,
    reconnect_backoff: Duration,
    guard_loss_reason: Option<String>,
    events: VecDeque<GuardLinkEvent>,
    cached_status: Option<Status>,
    /// True if the guard accepted the last SBD ring report, and that report was not `Left`.
    is_ring_member: bool,
    upgrade_state: upgrade::UpgradeState,
}

impl GuardLink {
    /// Does not connect until the first [`Self::tick`].
    pub fn new(settings: GuardLinkSettings, timing: GuardTiming) -> Self {
        Self {
            settings,
            timing,
            guard_process: None,
            connection: None,
            send_queue: VecDeque::new(),
            tickets: BTreeMap::new(),
            inherited_terms: BTreeMap::new(),
            site_lease_deadline: None,
            next_connect_at: BootTime::default(),
            reconnect_backoff: MIN_RECONNECT_BACKOFF,
            guard_loss_reason: None,
            events: VecDeque::new(),
            cached_status: None,
            is_ring_member: false,
            upgrade_state: upgrade::UpgradeState::Unchecked,
        }
    }

    /// Reconnects if the last-resort margin has changed.
    pub fn set_timing(&mut self, timing: GuardTiming) {
        let previous = std::mem::replace(&mut self.timing, timing);
        if previous.last_resort_margin != timing.last_resort_margin && self.connection.is_some() {
            self.disconnect(); // only `Hello` carries the margin
        }
    }

    pub fn timing(&self) -> GuardTiming {
        self.timing
    }

    pub fn is_enabled(&self) -> bool {
        self.settings.last_resort != GuardMode::Off
    }

    pub fn last_resort(&self) -> &GuardMode {
        &self.settings.last_resort
    }

    /// Returns `None` while a guard is connected and responsive.
    pub fn unavailable_reason(&self) -> Option<&str> {
        let greeted = self.connection.as_ref().is_some_and(|open| open.is_hello_acked);
        match &self.guard_loss_reason {
            _ if !self.is_enabled() => Some("it is off"),
            Some(reason) => Some(reason),
            None if !greeted && !self.is_upgrading() => Some("it is being started"),
            None => None,
        }
    }

    /// Returns true while the guard has neither answered a new connection nor been declared lost.
    pub fn is_connecting(&self) -> bool {
        self.is_enabled() && self.guard_loss_reason.is_none() && self.unavailable_reason().is_some()
    }

    pub fn poll_event(&mut self) -> Option<GuardLinkEvent> {
        self.events.pop_front()
    }

    /// Only the last resort `kill` uses process groups.
    pub fn needs_process_groups(&self) -> bool {
        self.settings.last_resort == GuardMode::KILL
    }

    /// Returns `None` if the ticket was never passed to `arm`, or has been disarmed.
    pub fn arm_state(&self, id: Ticket) -> Option<ArmState> {
        self.tickets.get(&id).map(|watched| watched.arm_state)
    }

    /// Asks the guard to watch a ticket. The state is `Pending` until the guard responds.
    pub fn arm(&mut self, id: Ticket, mut spec: TicketGuardSpec) {
        self.save_registration(id, &spec);
        let old = self.tickets.remove(&id);
        let registered = old.as_ref().is_some_and(|state| {
            state.has_sent_stop_command
                && state.spec.stop_command == spec.stop_command
                && state.spec.ticket_dir == spec.ticket_dir
        });
        let same_term = old.as_ref().filter(|state| state.spec.term == spec.term);
        spec.own_deadline =
            spec.own_deadline.or(same_term.and_then(|state| state.spec.own_deadline));
        let watched = WatchedTicket {
            is_pinned: same_term.is_some_and(|state| state.is_pinned),
            needs_separate_renewal: self.inherited_terms.get(&id) == Some(&spec.term)
                || same_term.is_some_and(|state| state.needs_separate_renewal),
            spec,
            has_sent_stop_command: registered,
            arm_state: ArmState::Pending,
            arm_retry_at: None,
            consecutive_arm_refusals: 0,
            process_groups: old.map_or_default(|state| state.process_groups),
        };
        self.tickets.insert(id, watched);
        if !registered {
            self.send_queue.push_back(QueuedRequest::SetStopCommand(id));
        }
        self.send_queue.push_back(QueuedRequest::Arm(id));
        self.flush_queue();
    }

    /// Tells the guard to stop watching the ticket. The caller must have confirmed that none of the
    /// ticket's services still runs.
    pub fn disarm(&mut self, id: Ticket, term: Term) {
        if let Some(directory) = self.tickets.get(&id).and_then(|watched| watched.spec.ticket_dir) {
            GuardRegistration::remove(directory);
        }
        let watched_term = self.tickets.remove(&id).map(|state| state.spec.term);
        self.send_queue.retain(|queued| {
            !matches!(
                queued,
                QueuedRequest::SetStopCommand(t)
                    | QueuedRequest::Arm(t)
                    | QueuedRequest::Pin(t)
                    | QueuedRequest::SetProcessGroups(t) if *t == id
            )
        });
        // Do not disarm a ticket that only a previous client process has armed. A resource action
        // of that process may still be running, and only the guard's stop command would end it.
        if let Some(watched_term) = watched_term {
            let inherited_term = self.inherited_terms.remove(&id).unwrap_or_default();
            self.send_queue
                .push_back(QueuedRequest::Disarm(id, term.max(inherited_term).max(watched_term)));
        }
        self.flush_queue();
    }

    /// Extends all tickets that follow the site's lease, and retries unarmed ones.
    pub fn renew_site_lease(&mut self, deadline: BootTime) {
        self.site_lease_deadline = Some(deadline);
        if self.tickets.is_empty() {
            return;
        }
        self.send_queue.retain(|queued| *queued != QueuedRequest::RenewAll);
        let behind_pins = self
            .send_queue
            .iter()
            .take_while(|queued| {
                matches!(queued, QueuedRequest::Pin(_) | QueuedRequest::PinInherited(_))
            })
            .count();
        self.send_queue.insert(behind_pins, QueuedRequest::RenewAll);
        let separate: Vec<Ticket> = self
            .tickets
            .iter()
            .filter(|(_, state)| state.is_armed() && state.spec.own_deadline.is_none())
            .filter(|(_, state)| {
                state.needs_separate_renewal || state.spec.stop_budget != self.timing.stop_budget
            })
            .map(|(id, _)| *id)
            .collect();
        let unarmed: Vec<Ticket> = self
            .tickets
            .iter()
            .filter(|(_, state)| !state.is_armed() && state.arm_retry_at.is_none())
            .map(|(id, _)| *id)
            .collect();
        for id in separate.into_iter().chain(unarmed) {
            self.queue_arm(id);
        }
        self.flush_queue();
    }

    /// Detaches a ticket that is being revoked from the site's lease, and gives it this deadline.
    pub fn pin_deadline(&mut self, id: Ticket, deadline: BootTime) {
        let Some(watched) = self.tickets.get_mut(&id) else { return };
        if !std::mem::replace(&mut watched.is_pinned, true) {
            self.send_queue.push_front(QueuedRequest::Pin(id));
        }
        self.renew_ticket(id, deadline);
    }

    /// Sets the ticket's own deadline and sends it to the guard. An earlier deadline has no effect
    /// there, because the guard never shortens a lease.
    pub fn renew_ticket(&mut self, id: Ticket, deadline: BootTime) {
        let Some(watched) = self.tickets.get_mut(&id) else { return };
        watched.spec.own_deadline = Some(deadline);
        self.queue_arm(id);
        self.flush_queue();
    }

    /// Sets the process groups of the ticket's services, for the last resort `kill`.
    pub fn set_process_groups(&mut self, id: Ticket, groups: Vec<i32>) {
        let Some(watched) = self.tickets.get_mut(&id) else { return };
        if watched.process_groups != groups {
            watched.process_groups = groups;
            self.send_queue.push_back(QueuedRequest::SetProcessGroups(id));
            self.flush_queue();
        }
    }

    fn queue_arm(&mut self, id: Ticket) {
        if !self.send_queue.contains(&QueuedRequest::Arm(id)) {
            self.send_queue.push_back(QueuedRequest::Arm(id));
        }
    }

    /// Returns the time at which `tick` must next be called.
    pub fn poll_deadline(&self) -> Option<BootTime> {
        if !self.is_enabled() {
            return None;
        }
        let retries = self.tickets.values().filter_map(|state| state.arm_retry_at).min();
        match &self.connection {
            None => Some(self.next_connect_at),
            Some(connection) => {
                let response_deadline = connection
                    .pending_requests
                    .front()
                    .map(|request| request.sent_at.saturating_add(self.timing.response_timeout));
                [response_deadline.filter(|_| self.guard_loss_reason.is_none()), retries]
                    .into_iter()
                    .flatten()
                    .min()
            }
        }
    }

    /// Connects to the guard or starts it, detects response timeouts, and retries refused tickets.
    pub fn tick(&mut self, now: BootTime) {
        if !self.is_enabled() {
            return;
        }
        if let Some(child) = &mut self.guard_process
            && let Ok(Some(status)) = child.try_wait()
        {
            self.guard_process = None;
            tracing::warn!(%status, "guard exited");
        }
        self.advance_upgrade(now);
        if self.connection.is_none() && now >= self.next_connect_at {
            self.connect(now);
        }
        let timed_out =
            self.connection.as_ref().and_then(|open| open.pending_requests.front()).is_some_and(
                |request| now >= request.sent_at.saturating_add(self.timing.response_timeout),
            );
        if timed_out {
            self.mark_guard_lost("it does not answer: stopped or starved".to_owned());
        }
        let due: Vec<Ticket> = self
            .tickets
            .iter_mut()
            .filter(|(_, state)| state.arm_retry_at.is_some_and(|retry_at| now >= retry_at))
            .filter_map(|(id, state)| {
                state.arm_retry_at = None;
                (!state.is_past_own_stop_time(&self.timing, now)).then_some(*id)
            })
            .collect();
        for id in due {
            self.queue_arm(id);
        }
        self.flush_queue();
    }

    /// Drains the socket without blocking. A receive error closes the connection.
    pub fn receive_replies(&mut self, now: BootTime) {
        loop {
            let Some(connection) = &mut self.connection else { return };
            match connection.fd.get_mut().0.try_recv() {
                Ok(Some(reply)) => self.handle_reply(now, reply),
                Ok(None) => return self.flush_queue(),
                Err(error) => return self.fail_connection(error.to_string()),
            }
        }
    }

    fn handle_reply(&mut self, now: BootTime, reply: Reply) {
        match reply {
            Reply::Ack(ack) => {
                if let Some(sent) = self.take_pending_request(ack.seq) {
                    self.handle_ack(now, sent, ack.code);
                }
            }
            Reply::TicketList { seq, entries } => {
                self.take_pending_request(seq);
                for entry in &entries {
                    if entry.phase_code != 0 {
                        self.inherited_terms.insert(entry.ticket, entry.term);
                        if self.tickets.get(&entry.ticket).is_none_or(|watched| watched.is_pinned) {
                            // Site renewals must not extend a ticket that the owner has not armed
                            // or is revoking.
                            self.send_queue.push_front(QueuedRequest::PinInherited(entry.ticket));
                        }
                    }
                }
                match entries.last() {
                    Some(last) if entries.len() >= MAX_BATCH_ENTRIES => {
                        self.send_queue.push_front(QueuedRequest::ListTickets(
                            last.ticket.0.saturating_add(1),
                        ));
                    }
                    _ => {
                        if let Some(connection) = &mut self.connection {
                            connection.has_ticket_list = true;
                        }
                        self.resend_tickets(now);
                    }
                }
            }
            Reply::Event { kind, ticket, .. } => {
                let description = match kind {
                    InterventionKind::StopStarted => "the guard is stopping the service",
                    InterventionKind::Stopped => "the guard has stopped the service",
                    InterventionKind::StopFailed => "the guard's stop failed",
                    InterventionKind::Reset => "the guard took the last resort",
                };
                if let Some(watched) = self.tickets.get_mut(&ticket) {
                    watched.arm_state = ArmState::Pending;
                }
                self.events.push_back(GuardLinkEvent::Intervened { ticket, description });
            }
            Reply::Status(status) => {
                self.take_pending_request(status.seq);
                self.cached_status = Some(status);
            }
        }
    }

    fn take_pending_request(&mut self, seq: u32) -> Option<SentRequest> {
        let connection = self.connection.as_mut()?;
        let index = connection.pending_requests.iter().position(|pending| pending.seq == seq)?;
        // Replies arrive in order, so earlier requests that are still pending will never get one.
        connection.pending_requests.drain(..=index).next_back().map(|pending| pending.request)
    }

    fn handle_ack(&mut self, now: BootTime, sent: SentRequest, code: AckCode) {
        match (sent, code) {
            (SentRequest::Hello, AckCode::Accepted) => {
                self.reconnect_backoff = MIN_RECONNECT_BACKOFF;
                if let Some(connection) = &mut self.connection {
                    connection.is_hello_acked = true;
                }
                self.send_queue.push_front(QueuedRequest::ListTickets(0));
            }
            (SentRequest::Hello, code) => {
                self.fail_connection(format!(
                    "it refused the connection ({code:?}): the watchdog margin is below its timeout"
                ));
                self.next_connect_at = now.saturating_add(MAX_RECONNECT_BACKOFF);
            }
            (SentRequest::Queued(QueuedRequest::Arm(id), term), AckCode::Accepted) => {
                if let Some(watched) =
                    self.tickets.get_mut(&id).filter(|state| state.spec.term == term)
                {
                    if !watched.is_armed() {
                        self.events.push_back(GuardLinkEvent::Armed { ticket: id, term });
                    }
                    watched.arm_state = ArmState::Armed;
                    watched.consecutive_arm_refusals = 0;
                    self.inherited_terms.remove(&id);
                }
            }
            (SentRequest::Queued(QueuedRequest::Arm(id), _), code) => {
                if self.arm_state(id) != Some(ArmState::Refused(code)) {
                    tracing::warn!(
                        ticket_id = id.0,
                        reason = code.description(),
                        "the guard did not arm"
                    );
                }
                // After `InvalidLease`, resending the same lease is pointless, so wait for the next
                // renewal. Other refusals are retried on a timer, because they may end when the
                // guard's own stop finishes.
                if let Some(watched) = self.tickets.get_mut(&id) {
                    watched.arm_state = ArmState::Refused(code);
                    watched.arm_retry_at =
                        (code != AckCode::InvalidLease).then(|| now.saturating_add(REARM_DELAY));
                    watched.has_sent_stop_command &= code != AckCode::NoStopCommand;
                    watched.consecutive_arm_refusals += 1;
                    if watched.consecutive_arm_refusals == ARM_REFUSALS_BEFORE_REPORT {
                        let reason = format!("the node guard refuses to arm the ticket ({code:?})");
                        self.events.push_back(GuardLinkEvent::ArmRefused { ticket: id, reason });
                    }
                }
                if code == AckCode::NoStopCommand {
                    self.send_queue.push_back(QueuedRequest::SetStopCommand(id));
                }
            }
            (SentRequest::Queued(QueuedRequest::ReportRing(ring), _), code) => {
                self.is_ring_member = code == AckCode::Accepted && ring != SbdRingReport::Left;
            }
            (SentRequest::Queued(request, _), code) if code != AckCode::Accepted => {
                tracing::warn!(
                    request = request.name(),
                    reason = code.description(),
                    "the guard refused a request"
                );
            }
            (SentRequest::Queued(..), _) => {}
        }
        if self.guard_loss_reason.is_some()
            && self.connection.as_ref().is_some_and(|open| open.is_hello_acked)
        {
            self.mark_available_and_rearm(now);
        }
    }

    /// Sends every ticket again, because the guard may have restarted.
    fn resend_tickets(&mut self, now: BootTime) {
        self.mark_available_and_rearm(now);
        // Drop queued `Arm` requests, and queue them again behind the stop commands, because a new
        // guard refuses to arm a ticket that has no stop command.
        self.send_queue.retain(|request| !matches!(request, QueuedRequest::Arm(_)));
        let ids: Vec<Ticket> = self.tickets.keys().copied().collect();
        for id in ids {
            self.send_queue.push_back(QueuedRequest::SetStopCommand(id));
            self.queue_arm(id);
            self.send_queue.push_back(QueuedRequest::SetProcessGroups(id));
        }
        let pinned: BTreeSet<Ticket> =
            self.tickets.iter().filter(|(_, state)| state.is_pinned).map(|(id, _)| *id).collect();
        self.send_queue.extend(pinned.into_iter().map(QueuedRequest::Pin));
    }

    fn mark_available_and_rearm(&mut self, now: BootTime) {
        if self.guard_loss_reason.take().is_some() {
            self.events.push_back(GuardLinkEvent::GuardRestored);
        }
        let unarmed: Vec<Ticket> = self
            .tickets
            .iter()
            .filter(|(_, state)| {
                !state.is_armed() && !state.is_past_own_stop_time(&self.timing, now)
            })
            .map(|(id, _)| *id)
            .collect();
        for id in unarmed {
            self.queue_arm(id);
        }
    }
}

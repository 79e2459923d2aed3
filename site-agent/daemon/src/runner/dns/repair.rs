//! The reconciler's target for DNS names: a holder's repairs and a standby's tests.
//!
//! A pass only starts the checks that are due. Each check has its own task, so a silent name server
//! delays no other name.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;

use tierce_dns::{DnsError, DnsTerm, PreparedUpdate, Settings, query_served_records};
use tierce_reconciler::{ReconcileReport, Repair, RepairSubject, RepairTarget};
use tierce_sys::task::spawn_blocking;
use tierce_ticket::time::HolderTime;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::state::{CheckKind, CheckOutcome, NameSpec, Role, TicketNames};
use super::{DnsNames, LateUpdate, UpdateResult};
use crate::runner::clock;
use crate::runner::limits::{
    DNS_CHECK_TIMEOUT, MAX_CONCURRENT_DNS_CHECKS, ROUTE53_CHECK_SPACING, ROUTE53_RETRY_TIMEOUT,
};

pub(in crate::runner) struct NameRepairTarget {
    names: DnsNames,
    checks: JoinSet<Option<Repair>>,
    last_check_id: u64,
    next_route53_check_at: HolderTime,
}

impl NameRepairTarget {
    pub(in crate::runner) fn new(names: DnsNames) -> Self {
        let next_route53_check_at = HolderTime::default();
        Self { names, checks: JoinSet::new(), last_check_id: 0, next_route53_check_at }
    }

    fn spawn_due_checks(&mut self, now: HolderTime) {
        let mut table = self.names.lock();
        let mut due = Vec::new();
        for (index, ticket) in table.tickets.iter_mut().filter(|(_, ticket)| !ticket.is_paused) {
            let (role, has_lease) = (ticket.role, now < ticket.write_deadline);
            for state in &mut ticket.names {
                let check = state.due_check(now, role);
                let check = check.filter(|(_, k)| has_lease || matches!(k, CheckKind::Test { .. }));
                due.extend(check.map(|(due_at, kind)| (due_at, kind, *index, state)));
            }
        }
        // Clients wait for a name's first write, so it precedes the periodic checks.
        due.sort_by_key(|(due_at, kind, ..)| (!matches!(kind, CheckKind::FirstWrite(_)), *due_at));
        for (_, kind, ticket_index, state) in due {
            if self.checks.len() >= MAX_CONCURRENT_DNS_CHECKS {
                break;
            }
            if state.spec.dns.route53.is_some() {
                if now < self.next_route53_check_at && !matches!(kind, CheckKind::FirstWrite(_)) {
                    continue;
                }
                self.next_route53_check_at = now + ROUTE53_CHECK_SPACING;
            }
            self.last_check_id += 1;
            let (id, names, spec) = (self.last_check_id, self.names.clone(), state.spec.clone());
            state.running_check = Some(id);
            self.checks.spawn(NameCheck { names, ticket_index, id, kind, spec }.run());
        }
    }
}

impl RepairTarget for NameRepairTarget {
    const KIND: &'static str = "name";

    /// Reports no faults, because they belong to a ticket. The runner reads them from `DnsNames`.
    async fn reconcile(&mut self) -> ReconcileReport {
        let finished = std::iter::from_fn(|| self.checks.try_join_next());
        let repairs = finished.flatten().flatten().collect();
        self.spawn_due_checks(clock::now());
        ReconcileReport { repairs, ..ReconcileReport::default() }
    }
}

impl DnsNames {
    /// Tests a standby's names at once. Each task ends when the status has its result.
    pub(in crate::runner) fn spawn_move_checks(&self, ticket_index: usize) -> JoinSet<()> {
        let table = self.lock();
        let specs = table
            .tickets
            .get(&ticket_index)
            .map_or_default(TicketNames::names_to_check_before_move);
        let test = |spec| {
            let (names, kind) = (self.clone(), CheckKind::BeforeMove);
            async move { _ = NameCheck { names, ticket_index, id: 0, kind, spec }.run().await }
        };
        specs.into_iter().map(test).collect()
    }
}

/// Reads the key file anew, on another thread, because the disk may be busy.
pub(super) async fn prepare_update(spec: &NameSpec) -> Result<PreparedUpdate, DnsError> {
    let NameSpec { dns, site, .. } = spec.clone();
    let settings = spawn_blocking(move || dns.load_update_settings(&site)).await;
    let settings =
        settings.map_err(|error| DnsError::InvalidInput { reason: error.to_string() })?;
    PreparedUpdate::new(settings?)
}

struct NameCheck {
    names: DnsNames,
    ticket_index: usize,
    /// Unused by `BeforeMove`, whose result voids the running periodic check.
    id: u64,
    kind: CheckKind,
    spec: NameSpec,
}

impl NameCheck {
    async fn run(self) -> Option<Repair> {
        let mut outcome = CheckOutcome::default();
        let result = match prepare_update(&self.spec).await {
            Ok(mut update) => {
                let settings = update.settings().clone();
                let (result, secondaries) = tokio::join!(
                    self.check_primary(&mut update, &mut outcome),
                    self.check_secondaries(&settings)
                );
                outcome.secondaries = secondaries;
                result.map(|result| result.map(|()| Box::new(settings)))
            }
            Err(error) => Some(Err(error)),
        };
        self.record(result, outcome)
    }

    /// Returns `None` if the right to write has ended during the check.
    async fn check_primary(
        &self,
        update: &mut PreparedUpdate,
        outcome: &mut CheckOutcome,
    ) -> Option<Result<(), DnsError>> {
        let is_route53 = self.spec.dns.route53.is_some();
        let deadline =
            Instant::now() + if is_route53 { ROUTE53_RETRY_TIMEOUT } else { DNS_CHECK_TIMEOUT };
        if !matches!(self.kind, CheckKind::FirstWrite(_)) {
            match update.read_records(deadline).await {
                Ok(served) => outcome.served = Some(served),
                Err(error) => return Some(Err(error)),
            }
        }
        let term = match self.kind {
            CheckKind::Test { tests_write: true } | CheckKind::BeforeMove => {
                return Some(update.test_write(deadline).await);
            }
            CheckKind::Test { tests_write: false } => return Some(Ok(())),
            CheckKind::FirstWrite(term) | CheckKind::ReadAndRepair(term) => DnsTerm(term.0),
        };
        if outcome.served.as_ref().is_some_and(|s| s.is_current(update.settings(), term)) {
            return Some(Ok(()));
        }
        // The permit is checked before each step of the update, so an agent that was frozen between
        // the read and the write sends nothing afterwards.
        let mut write = pin!(update.write(term, deadline));
        let result = poll_fn(|context| {
            if self.may_write() {
                write.as_mut().poll(context).map(Some)
            } else {
                Poll::Ready(None)
            }
        });
        let result = result.await?;
        outcome.has_written = result.is_ok();
        Some(result.map(drop))
    }

    fn may_write(&self) -> bool {
        let table = self.names.lock();
        table.tickets.get(&self.ticket_index).is_some_and(|t| t.may_write(clock::now(), self.id))
    }

    async fn check_secondaries(&self, settings: &Settings) -> Vec<(SocketAddr, bool)> {
        let CheckKind::ReadAndRepair(term) = self.kind else { return Vec::new() };
        let mut results = Vec::new();
        for &server in &settings.verify_servers {
            let deadline = Instant::now() + DNS_CHECK_TIMEOUT;
            let served = query_served_records(server, settings, deadline).await;
            results.push((server, served.is_ok_and(|s| s.is_current(settings, DnsTerm(term.0)))));
        }
        results
    }

    fn record(self, result: Option<UpdateResult>, mut outcome: CheckOutcome) -> Option<Repair> {
        let table = &mut *self.names.lock();
        let ticket = table.tickets.get_mut(&self.ticket_index)?;
        let state = ticket.names.iter_mut().find(|state| match self.kind {
            CheckKind::BeforeMove => ticket.role == Role::Standby && state.spec == self.spec,
            _ => state.running_check == Some(self.id),
        })?;
        state.running_check = None;
        let result = result?;
        outcome.error = result.as_ref().err().cloned();
        let has_written = outcome.has_written;
        let is_part_of_start = state.start_unconfirmed_until.is_some_and(|at| clock::now() < at);
        let previous_error = state.reported_error().cloned();
        state.record(clock::now(), self.kind, outcome);
        let has_changed = state.reported_error() != previous_error.as_ref();
        let (name, ticket) = (self.spec.dns.name, ticket.ticket.clone());
        match (self.kind, state.reported_error()) {
            (CheckKind::FirstWrite(term), _) if has_written || has_changed => {
                let ticket_index = self.ticket_index;
                table.late_updates.push(LateUpdate {
                    ticket_index,
                    term,
                    result,
                    is_part_of_start,
                });
                return None;
            }
            (_, Some(error)) if has_changed => {
                tracing::warn!(ticket, name, reason = %error, "DNS check failed");
            }
            (_, None) if has_changed => tracing::info!(ticket, name, "DNS check passed again"),
            _ => {}
        }
        has_written.then(|| Repair { subject: RepairSubject::Name(name), tickets: vec![ticket] })
    }
}

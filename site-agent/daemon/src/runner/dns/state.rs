//! Decides what to check next for a ticket's DNS names, and what the results mean. Does no I/O.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::net::SocketAddr;
use std::time::Duration;

use tierce_api::finding::{Cause, Finding, Severity};
use tierce_config::DnsConfig;
use tierce_dns::limits::ROUTE53_PROPAGATION_DELAY;
use tierce_dns::{DnsEndpoint, DnsError, DnsTerm, ServedRecords};
use tierce_remedy::{Diagnose, Remedy, Tierce, remedy};
use tierce_ticket::ids::Term;
use tierce_ticket::report::Fault;
use tierce_ticket::time::HolderTime;

use crate::runner::limits::{
    DNS_CHECK_INTERVAL, DNS_FAILURE_GRACE, DNS_PROPAGATION_TIMEOUT, DNS_REASON_SETTLE_TIME,
    DNS_RETRY_INTERVAL, ROUTE53_CHECK_INTERVAL, ROUTE53_WRITE_TEST_INTERVAL,
};

/// One name at one primary.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::runner) struct NameSpec {
    pub(super) dns: DnsConfig,
    /// The site's name in the fence record.
    pub(super) site: String,
    pub(super) writer: NameWriter,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum NameWriter {
    /// The name comes from agent.toml.
    Agent { has_only_service_addresses: bool },
    /// An `ocf:tierce:dns` resource writes and repairs the name. The agent only tests it.
    Resource { uses_ticket_term: bool },
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Role {
    #[default]
    Standby,
    Holder(Term),
}

/// Where the name pointed at the last read or write.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Destination {
    #[default]
    Unknown,
    Here,
    /// Another site has written the addresses that this site would write.
    SharedAddresses,
    Elsewhere,
}

/// The effect of a problem. Sorts worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Impact {
    /// Clients do not, or would not, find the service at this site.
    ClientsMisled,
    /// This standby cannot write, but the name may still point to it. A planned move is refused. An
    /// automatic one is allowed, because a return helps if the new holder cannot write either.
    MoveUncertain,
    RedundancyLost,
}

/// What one check has to do.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum CheckKind {
    /// Reads the records, and with `tests_write` also sends an update that changes nothing.
    Test {
        tests_write: bool,
    },
    /// Like `Test`, but a planned move waits for it, so a failure is reported at once.
    BeforeMove,
    FirstWrite(Term),
    /// Reads the records, and writes them if they differ.
    ReadAndRepair(Term),
}

#[derive(Debug, Default)]
pub(super) struct CheckOutcome {
    /// The records as they were before any write.
    pub(super) served: Option<ServedRecords>,
    pub(super) has_written: bool,
    pub(super) error: Option<DnsError>,
    /// For each server in `verify`, true if it serves the current records.
    pub(super) secondaries: Vec<(SocketAddr, bool)>,
}

/// Turns results into a reported error that changes rarely, because each change of a fault costs a
/// ledger entry.
#[derive(Debug, Default)]
struct ErrorDebouncer {
    reported: Option<DnsError>,
    failing_since: Option<HolderTime>,
    /// The last check's error, and the time since which each check has returned it.
    latest: Option<(DnsError, HolderTime)>,
}

impl ErrorDebouncer {
    /// An error is reported once it has lasted for `DNS_FAILURE_GRACE`, and withdrawn after two
    /// successes in a row. One of the same kind replaces it after `DNS_REASON_SETTLE_TIME`.
    fn record(&mut self, now: HolderTime, error: Option<DnsError>, is_immediate: bool) {
        let previous = self.latest.take();
        let Some(error) = error else {
            if self.failing_since.take().is_none() || is_immediate {
                self.reported = None;
            }
            return;
        };
        let has_lasted = now.since(*self.failing_since.get_or_insert(now)) >= DNS_FAILURE_GRACE;
        let is_same_kind = self.reported.as_ref().is_some_and(|reported| {
            discriminant(reported) == discriminant(&error)
                || reported.is_unanswered() && error.is_unanswered()
        });
        let steady_since = previous.filter(|(last, _)| *last == error).map_or(now, |(_, at)| at);
        self.latest = Some((error.clone(), steady_since));
        let is_steady = now.since(steady_since) >= DNS_REASON_SETTLE_TIME;
        if (has_lasted || is_immediate) && (!is_same_kind || is_steady) {
            self.reported = Some(error);
        }
    }

    fn is_settled(&self) -> bool {
        self.reported.is_some() == self.failing_since.is_some()
    }
}

#[derive(Debug)]
pub(super) struct NameState {
    pub(super) spec: NameSpec,
    /// Identifies the running check. A change of role clears it, which voids that check.
    pub(super) running_check: Option<u64>,
    /// The start has gone ahead without this name, so until then a newer term still fails it.
    pub(super) start_unconfirmed_until: Option<HolderTime>,
    due_at: HolderTime,
    is_written: bool,
    is_in_sync: bool,
    has_succeeded: bool,
    destination: Destination,
    /// Where the name pointed at the last read that found another site's fence record.
    peer_destination: Destination,
    /// The target of the name's CNAME at the last read.
    alias_target: Option<String>,
    errors: ErrorDebouncer,
    write_tested_at: Option<HolderTime>,
    /// The fence record's term at the last two reads.
    fence_terms: [Option<DnsTerm>; 2],
    /// For each server in `verify`, the time since which it has lacked the current records.
    stale_since: BTreeMap<SocketAddr, Option<HolderTime>>,
    stale_secondary: Option<SocketAddr>,
}

impl NameState {
    fn new(spec: NameSpec, destination: Destination) -> Self {
        Self {
            spec,
            running_check: None,
            start_unconfirmed_until: None,
            due_at: HolderTime::default(),
            is_written: false,
            is_in_sync: false,
            has_succeeded: false,
            destination,
            peer_destination: Destination::Unknown,
            alias_target: None,
            errors: ErrorDebouncer::default(),
            write_tested_at: None,
            fence_terms: [None; 2],
            stale_since: BTreeMap::new(),
            stale_secondary: None,
        }
    }

    pub(super) fn reported_error(&self) -> Option<&DnsError> {
        self.errors.reported.as_ref()
    }

    fn is_route53(&self) -> bool {
        self.spec.dns.route53.is_some()
    }

    /// Returns the check that is due at `now`, and the time at which it became due.
    pub(super) fn due_check(&self, now: HolderTime, role: Role) -> Option<(HolderTime, CheckKind)> {
        // Only a read shows where a CNAME leads.
        let needs_read = self.is_written
            || matches!(self.reported_error(), Some(DnsError::ConflictingRecord { .. }));
        let kind = match (role, self.spec.writer) {
            _ if self.running_check.is_some() || now < self.due_at => return None,
            (Role::Holder(_), NameWriter::Resource { .. }) => return None,
            (Role::Holder(term), _) if needs_read => CheckKind::ReadAndRepair(term),
            (Role::Holder(term), _) => CheckKind::FirstWrite(term),
            (Role::Standby, _) => {
                let is_recent = |at| now.since(at) < ROUTE53_WRITE_TEST_INTERVAL;
                let is_skipped = self.is_route53() && self.write_tested_at.is_some_and(is_recent);
                CheckKind::Test { tests_write: !is_skipped }
            }
        };
        Some((self.due_at, kind))
    }

    pub(super) fn record(&mut self, now: HolderTime, kind: CheckKind, outcome: CheckOutcome) {
        self.running_check = None;
        self.is_in_sync = outcome.error.is_none();
        self.has_succeeded |= self.is_in_sync;
        if let Some(served) = &outcome.served {
            self.record_served(served);
        }
        if outcome.has_written {
            (self.is_written, self.start_unconfirmed_until) = (true, None);
            (self.destination, self.alias_target) = (Destination::Here, None);
        }
        if outcome.error.is_some() {
            self.write_tested_at = None;
        } else if matches!(kind, CheckKind::Test { tests_write: true } | CheckKind::BeforeMove) {
            self.write_tested_at = Some(now);
        }
        let is_first_write = matches!(kind, CheckKind::FirstWrite(_));
        self.errors.record(now, outcome.error, is_first_write || kind == CheckKind::BeforeMove);
        self.record_secondaries(now, &outcome.secondaries);
        // A silent server is not burdened by retries, and its return should count at once.
        let is_silent = self.reported_error().is_some_and(DnsError::is_unanswered);
        self.due_at = now
            + if !self.errors.is_settled() || is_silent || is_first_write && !self.is_written {
                DNS_RETRY_INTERVAL
            } else if self.is_route53() {
                ROUTE53_CHECK_INTERVAL
            } else {
                DNS_CHECK_INTERVAL
            };
    }

    fn record_served(&mut self, served: &ServedRecords) {
        let own = &self.spec.dns.addresses;
        let has_own_addresses = served.addresses.iter().all(|ip| own.contains(ip))
            && own.iter().all(|ip| served.addresses.contains(ip));
        self.destination = match &served.fence {
            _ if !has_own_addresses => Destination::Elsewhere,
            Some(fence) if fence.site.as_str() != self.spec.site => Destination::SharedAddresses,
            _ => Destination::Here,
        };
        if served.fence.as_ref().is_some_and(|fence| fence.site.as_str() != self.spec.site) {
            self.peer_destination = self.destination;
        }
        self.alias_target = served.cname.as_ref().map(ToString::to_string);
        self.fence_terms = [self.fence_terms[1], served.fence.as_ref().map(|fence| fence.term)];
    }

    fn record_secondaries(&mut self, now: HolderTime, secondaries: &[(SocketAddr, bool)]) {
        for &(server, is_current) in secondaries {
            let since = self.stale_since.entry(server).or_default();
            *since = since.or(Some(now)).filter(|_| !is_current);
        }
        let provider_delay =
            if self.is_route53() { ROUTE53_PROPAGATION_DELAY } else { Duration::ZERO };
        let is_overdue = |since| now.since(since) >= DNS_PROPAGATION_TIMEOUT + provider_delay;
        let stale = self.stale_since.iter().find(|(_, since)| since.is_some_and(is_overdue));
        self.stale_secondary = stale.map(|(server, _)| *server);
    }
}

/// The state of a ticket's DNS names at this site.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DnsStatus {
    /// For each name server, true if it had this holder's records at the last update or query.
    pub in_sync: BTreeMap<DnsEndpoint, bool>,
    /// The holder's worst problem, or the reason that a standby could not take the ticket over.
    pub fault: Option<Fault>,
    /// A problem that may block a planned move, but never a takeover.
    pub finding: Option<Finding>,
    /// At a standby, the highest term among the fence records, with the name of its record.
    pub newest_fence: Option<(DnsTerm, String)>,
    /// The names that `ocf:tierce:dns` resources write, each with all of its primaries.
    pub resource_names: Vec<DnsConfig>,
}

impl DnsStatus {
    /// Returns a fault if a fence record names a grant beyond the ledger's `applied_index`. Such a
    /// record stems from another cluster, and would refuse the next grant's term. The generation
    /// needs no comparison, because each new one raises the index.
    pub(crate) fn foreign_fence_fault(&self, applied_index: u64) -> Option<Fault> {
        let is_foreign = |(term, _): &(DnsTerm, String)| Term(term.0).index().0 > applied_index;
        let (term, record) = self.newest_fence.clone().filter(is_foreign)?;
        let diagnosis = DnsError::ForeignFence { record, term }.diagnose();
        Some(with_remedy(Fault::standby_unfit(diagnosis.cause), diagnosis.remedy?))
    }
}

fn with_remedy(mut fault: Fault, remedy: Remedy) -> Fault {
    fault.remedy = Some(remedy);
    fault
}

#[derive(Debug, Default)]
pub(super) struct TicketNames {
    pub(super) ticket: String,
    pub(super) role: Role,
    /// The service is starting, stopping or failed, so nothing is checked or repaired.
    pub(super) is_paused: bool,
    /// The end of the lease, from which nothing may be written.
    pub(super) write_deadline: HolderTime,
    /// The ledger shows that another site gives the names other addresses.
    pub(super) has_site_specific_addresses: bool,
    pub(super) names: Vec<NameState>,
}

impl TicketNames {
    /// Unchanged names keep their state.
    pub(super) fn set_specs(&mut self, specs: Vec<NameSpec>) {
        let mut old = std::mem::take(&mut self.names);
        for spec in specs {
            let is_predecessor = |state: &&NameState| {
                state.spec.dns.is_same_name(&spec.dns) && state.spec.dns.servers == spec.dns.servers
            };
            let destination = old.iter().find(is_predecessor).map(|state| {
                let has_same_addresses = state.spec.dns.addresses == spec.dns.addresses;
                if has_same_addresses { state.destination } else { Destination::Elsewhere }
            });
            self.names.push(match old.iter().position(|state| state.spec == spec) {
                Some(position) => old.swap_remove(position),
                None => NameState::new(spec, destination.unwrap_or_default()),
            });
        }
    }

    pub(super) fn set_role(&mut self, role: Role) {
        if std::mem::replace(&mut self.role, role) == role {
            return;
        }
        for state in &mut self.names {
            // Another holder may have changed the name since this site has last read it.
            let is_outdated = role != Role::Standby && state.destination == Destination::Here;
            let destination = if is_outdated { Destination::Unknown } else { state.destination };
            *state = NameState {
                peer_destination: state.peer_destination,
                alias_target: state.alias_target.take(),
                ..NameState::new(state.spec.clone(), destination)
            };
        }
    }

    pub(super) fn may_write(&self, now: HolderTime, check_id: u64) -> bool {
        !self.is_paused
            && now < self.write_deadline
            && self.names.iter().any(|state| state.running_check == Some(check_id))
    }

    /// Returns true if another name of the ticket shows that the choice of the site makes no
    /// difference to this one. Either this name is its alias, or the sites share its addresses.
    fn is_independent_of_site(&self, state: &NameState) -> bool {
        let target = state.alias_target.as_deref().map(|name| name.trim_end_matches('.'));
        self.names.iter().any(|other| {
            let dns = &other.spec.dns;
            let is_target = target
                .is_some_and(|name| name.eq_ignore_ascii_case(dns.name.trim_end_matches('.')));
            let shares_addresses = dns.addresses == state.spec.dns.addresses
                && other.peer_destination == Destination::SharedAddresses
                && other.destination != Destination::Elsewhere;
            !dns.is_same_name(&state.spec.dns)
                && other.alias_target.is_none()
                && (is_target || shares_addresses)
        })
    }

    /// A service address is taken to be the same at all sites, unless the ledger shows otherwise.
    fn needs_update_after_move(&self, state: &NameState) -> bool {
        matches!(state.spec.writer, NameWriter::Agent { has_only_service_addresses }
            if !has_only_service_addresses || self.has_site_specific_addresses)
    }

    fn impact(&self, state: &NameState, error: &DnsError) -> Impact {
        // Resolvers skip a silent server, so one working primary is enough. No site could update a
        // stale secondary, so it counts like one in `verify`.
        let is_dispensable =
            error.is_unanswered() || matches!(error, DnsError::StaleSecondary { .. });
        let is_working_twin =
            |other: &NameState| other.spec.dns.is_same_name(&state.spec.dns) && other.has_succeeded;
        match (state.spec.writer, state.destination) {
            _ if is_dispensable
                && self
                    .names
                    .iter()
                    .filter(|s| s.reported_error().is_none())
                    .any(is_working_twin) =>
            {
                Impact::RedundancyLost
            }
            (NameWriter::Agent { .. }, _) if self.is_independent_of_site(state) => {
                Impact::RedundancyLost
            }
            // The resource's start fails without the update, wherever the name points.
            (NameWriter::Resource { .. }, _) | (_, Destination::Elsewhere) => Impact::ClientsMisled,
            (_, Destination::Unknown) if self.needs_update_after_move(state) => {
                Impact::ClientsMisled
            }
            (_, Destination::Here)
                if self.role == Role::Standby && self.needs_update_after_move(state) =>
            {
                Impact::MoveUncertain
            }
            _ => Impact::RedundancyLost,
        }
    }

    fn worst_problem(&self) -> Option<(Impact, String, Remedy)> {
        let errors = self.names.iter().filter_map(|state| {
            let error = state.reported_error()?;
            let diagnosis = error.diagnose_for_holder(&self.ticket);
            let text = format!("it cannot update {}: {}", state.spec.dns.name, diagnosis.cause);
            let advice = diagnosis.remedy.unwrap_or_default();
            let remedy = match state.spec.writer {
                NameWriter::Agent { .. } => remedy!("{advice}; see: {}", Tierce::DnsTest),
                NameWriter::Resource { .. } => advice,
            };
            Some((self.impact(state, error), text, remedy))
        });
        let secondaries = self.names.iter().filter_map(|state| {
            let (server, name) = (state.stale_secondary?, &state.spec.dns.name);
            let text = format!("the name server {server} lacks the current records of {name}");
            let remedy =
                remedy!("repair its zone transfer; see: {}", Tierce::DnsShow(&self.ticket));
            Some((Impact::RedundancyLost, text, remedy))
        });
        errors.chain(secondaries).min_by_key(|(impact, ..)| *impact)
    }

    /// Returns a finding if a move needs an update that the name server fails to store. Only the
    /// holder can see that, because a standby's test stores nothing. Other errors may stem from
    /// this site's link or key, which a move would cure.
    fn server_failure_finding(&self) -> Option<Finding> {
        self.names.iter().find_map(|state| {
            let error = state.reported_error()?;
            let server = error.failing_server()?;
            // If the name points elsewhere, a move can bring the service back to its clients.
            let may_point_only_here = self.needs_update_after_move(state)
                && matches!(state.destination, Destination::Here | Destination::Unknown)
                && !self.is_independent_of_site(state);
            if !may_point_only_here {
                return None;
            }
            let name = &state.spec.dns.name;
            let text = format!("{name} would not follow a move: {server} fails to store updates");
            let remedy = error.diagnose().remedy.unwrap_or_default();
            let finding = Finding::new(Severity::Degraded, Cause::NameNotWritten, text, remedy);
            Some(Finding { ticket: Some(self.ticket.clone()), ..finding })
        })
    }

    /// Returns the names that a move to this site would update, except those with a known error
    /// that does not matter. Of those at Route 53, it returns one, because AWS limits requests.
    pub(super) fn names_to_check_before_move(&self) -> Vec<NameSpec> {
        let needs_check = |state: &&NameState| {
            let impact = state.reported_error().map(|error| self.impact(state, error));
            let is_resource = matches!(state.spec.writer, NameWriter::Resource { .. });
            self.role == Role::Standby
                && impact != Some(Impact::RedundancyLost)
                && (is_resource || self.needs_update_after_move(state))
        };
        let names = || self.names.iter().filter(needs_check);
        let route53 = names().find(|state| state.is_route53());
        let selected = names().filter(|state| !state.is_route53()).chain(route53);
        selected.map(|state| state.spec.clone()).collect()
    }

    pub(super) fn status(&self) -> DnsStatus {
        let mut status = DnsStatus::default();
        match (self.role, self.worst_problem()) {
            (_, None) => {}
            (Role::Holder(term), Some((impact, text, remedy))) => {
                let is_misled = impact == Impact::ClientsMisled;
                let cause = if is_misled { Cause::NameNotWritten } else { Cause::PathLost };
                status.fault = Some(with_remedy(Fault::new(term, cause, text), remedy));
                status.finding = self.server_failure_finding();
            }
            (Role::Standby, Some((Impact::ClientsMisled, text, remedy))) => {
                status.fault = Some(with_remedy(Fault::standby_unfit(text), remedy));
            }
            (Role::Standby, Some((impact, text, remedy))) => {
                let is_uncertain = impact == Impact::MoveUncertain;
                let cause = if is_uncertain { Cause::StandbyUnfit } else { Cause::PathLost };
                let finding = Finding::new(Severity::Degraded, cause, text, remedy);
                status.finding = Some(Finding { ticket: Some(self.ticket.clone()), ..finding });
            }
        }
        for state in &self.names {
            if matches!(state.spec.writer, NameWriter::Resource { .. }) {
                let dns = &state.spec.dns;
                match status.resource_names.last_mut() {
                    Some(last) if last.is_same_name(dns) => last.servers.extend(&dns.servers),
                    _ => status.resource_names.push(dns.clone()),
                }
            }
            match (self.role, state.spec.writer, state.fence_terms) {
                (Role::Holder(_), NameWriter::Agent { .. }, _)
                    if state.is_written || state.reported_error().is_some() =>
                {
                    let secondaries =
                        state.stale_since.iter().map(|(at, since)| ((*at).into(), since.is_none()));
                    let primary = (state.spec.dns.update_server(), state.is_in_sync);
                    for (server, is_in_sync) in secondaries.chain([primary]) {
                        *status.in_sync.entry(server).or_insert(true) &= is_in_sync;
                    }
                }
                (_, NameWriter::Resource { uses_ticket_term: false }, _) => {}
                // A term counts from its second read on, because the new holder may write it before
                // this site has learned of the grant.
                (Role::Standby, _, [Some(earlier), Some(term)]) if earlier == term => {
                    let record = format!("_ticket.{}", state.spec.dns.name);
                    status.newest_fence = status.newest_fence.take().max(Some((term, record)));
                }
                _ => {}
            }
        }
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_steady_reason_replaces_the_reported_one() {
        let server = DnsEndpoint::Route53;
        let refused = DnsError::Unreachable { server, reason: "connection refused".into() };
        let silent = DnsError::NoResponse { server };
        let mut errors = ErrorDebouncer::default();
        for (seconds, error, expected) in [
            (0, &refused, &refused),
            (10, &silent, &refused),
            (20, &refused, &refused),
            (30, &silent, &refused),
            (39, &silent, &refused),
            (40, &silent, &silent),
        ] {
            let now = HolderTime::default() + Duration::from_secs(seconds);
            errors.record(now, Some(error.clone()), true);
            assert_eq!(errors.reported.as_ref(), Some(expected), "at {seconds} s");
        }
    }
}

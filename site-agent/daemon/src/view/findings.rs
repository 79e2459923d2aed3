//! Derives the status findings, worst first, each with a remedy. docs/how-to/status.md lists them.
//!
//! *Critical* means that clients get no answer. *Degraded* means that they do, but some redundancy
//! or protection is missing. A finding names sites and never says "here", so it reads the same at
//! every site.

use std::collections::BTreeSet;

use tierce_api::control::{MemberView, ResourceState};
use tierce_api::finding::Severity::{Critical, Degraded, Unknown};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_api::health;
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_ticket::data::PromotionBlocker;
use tierce_ticket::entry::{FailoverMode, LossPolicy, Proof, SiteState};
use tierce_ticket::failover::SiteIneligibility;
use tierce_ticket::ids::{MemberName, Term};
use tierce_ticket::member::Participation;
use tierce_ticket::registry::{ActiveGrant, FreeReason, Hold, Ownership, Ticket};
use tierce_ticket::report::{Fault, TicketRecord};

use super::AgentSnapshot;
use super::status::no_majority_remedy;
use crate::capabilities;
use crate::data::PROMOTION_TIMEOUT_SUFFIX;
use crate::endpoint_report::{find_address_conflicts, unsafe_standby_route_finding};
use crate::format::{format_utc, with_note};
use crate::health::is_site_fit;
use crate::runner::RunPhase;

pub(super) fn read_logs_remedy() -> Remedy {
    remedy!("journalctl -u 'tierce*' -n 50")
}

pub(super) fn ticket_finding(
    ticket: &Ticket,
    severity: Severity,
    cause: Cause,
    text: String,
    remedy: Remedy,
) -> Finding {
    Finding { ticket: Some(ticket.name.to_string()), ..Finding::new(severity, cause, text, remedy) }
}

fn divergence_finding(ticket: &Ticket) -> Option<Finding> {
    let (name, site) = (&ticket.name, ticket.diverged_site()?);
    let text = format!(
        "the data of {name} may have diverged: both sites held the ticket, and {site} gave it up"
    );
    let remedy = remedy!("compare the data of both sites, then: {}", Tierce::TicketsResume(&name));
    Some(ticket_finding(ticket, Degraded, Cause::Diverged, text, remedy))
}

/// A cheap heuristic that uses only the ticket's state in the ledger, for callers that cannot
/// afford to compute the findings of every ticket.
pub(crate) fn may_have_findings(ticket: &Ticket) -> bool {
    let is_faulty = |record: &TicketRecord| {
        record.fault.is_some()
            || record.probe_failure.is_some()
            || record.start.as_ref().is_some_and(|start| start.result.is_err())
    };
    !matches!(ticket.ownership, Ownership::Held { handover: None, .. })
        || matches!(ticket.hold, Some(Hold::Operator(_)))
        || ticket.diverged_site().is_some()
        || ticket.data.is_some()
        || ticket.records.values().any(|record| is_faulty(record))
}

impl AgentSnapshot {
    /// All findings about the cluster and these tickets, worst first.
    pub(crate) fn findings(&self, tickets: &[&Ticket]) -> Vec<Finding> {
        let mut findings = Vec::new();
        if self.member_state.is_quorate() {
            findings.extend(self.member_findings());
            findings.extend(self.untrusted_node_finding());
            findings.extend(self.unconfigured_ticket_findings(tickets));
            if let Some(registry) = &self.member_state.registry {
                findings.extend(find_address_conflicts(registry, &self.config));
            }
            let sites = self.member_state.voting_sites();
            for ticket in tickets {
                findings.extend(self.service_availability_finding(ticket));
                findings.extend(self.probe_findings(ticket));
                findings.extend(divergence_finding(ticket));
                findings.extend(self.copy_findings(ticket));
                findings.extend(self.outdated_credential_finding(ticket));
                findings.extend(
                    sites.iter().filter_map(|site| self.standby_fault_finding(ticket, site)),
                );
                findings.extend(self.no_failover_finding(ticket, &sites));
                findings.extend(unsafe_standby_route_finding(ticket, &sites));
            }
        } else {
            findings.extend(self.findings_without_majority(tickets));
        }
        let stalled = self.member_state.stalled_disks.iter();
        findings.extend(stalled.map(|name| health::stalled_disk_finding(name.as_str())));
        findings.sort();
        findings.dedup();
        // This precedes the finding that the authority's site is lost, because it has a way out.
        let overdue = self.overdue_renewal_finding().filter(|_| self.member_state.is_quorate());
        findings.splice(..0, overdue);
        // Each site lists its worst fault first, and a stable sort keeps that order.
        findings.extend(self.all_site_findings());
        findings.sort_by_key(|finding| (finding.severity, finding.cause));
        findings
    }

    /// Without a majority, a site can only report on the services that it runs itself.
    fn findings_without_majority(&self, tickets: &[&Ticket]) -> Vec<Finding> {
        let member_state = &self.member_state;
        let local_finding = |ticket: &&Ticket| {
            let (fault, is_frozen) = (
                self.current_fault(ticket, &member_state.local_name),
                ticket.policy.on_loss == LossPolicy::Freeze,
            );
            match self.local_ticket_status(ticket)?.phase {
                RunPhase::StopFailed => {
                    Some(self.fault_finding(ticket, &member_state.local_name, &fault?))
                }
                RunPhase::Running if is_frozen && fault.is_none() => {
                    let text = format!(
                        "{} runs at {} without a lease",
                        ticket.name, member_state.local_name
                    );
                    let remedy = remedy!("bring the other members back: {}", Tierce::Sites);
                    Some(ticket_finding(
                        ticket,
                        Degraded,
                        Cause::NoTicket,
                        text + " (loss policy freeze)",
                        remedy,
                    ))
                }
                // Advise a forced grant or a restored majority, because an isolated site does not
                // restart the service by itself: the other site may have forced a grant.
                RunPhase::Failed if is_frozen => {
                    let mut finding = self.fault_finding(ticket, &member_state.local_name, &fault?);
                    finding.remedy = match member_state
                        .voting_sites()
                        .iter()
                        .find(|site| **site != member_state.local_name)
                    {
                        Some(other)
                            if member_state
                                .ledger_configuration
                                .as_ref()?
                                .is_two_sites_without_arbitrator() =>
                        {
                            remedy!("repair it; then, {}", self.force_grant_remedy(ticket, other))
                        }
                        _ => remedy!("repair it; then: {}", self.no_majority_reason_and_remedy().1),
                    };
                    Some(finding)
                }
                RunPhase::Running if is_frozen => {
                    Some(self.fault_finding(ticket, &member_state.local_name, &fault?))
                }
                _ => None,
            }
        };
        let mut findings: Vec<Finding> = tickets.iter().filter_map(local_finding).collect();
        let severity = if !findings.is_empty() && findings.len() == tickets.len() {
            Degraded
        } else {
            Unknown
        };
        findings.push(self.no_majority_finding(severity));
        findings
    }

    pub(super) fn no_majority_finding(&self, severity: Severity) -> Finding {
        // A clone must never be advised to go on alone.
        if let Some(clone) = self.local.local_clone_finding.clone() {
            return Finding { severity, cause: Cause::NoMajority, ..clone };
        }
        let (reason, remedy) = self.no_majority_reason_and_remedy();
        let text = format!("no majority is reached: {reason}");
        Finding::new(severity, Cause::NoMajority, text, remedy)
    }

    /// A peer that refuses a certificate is alive, so this site must not go on alone.
    fn no_majority_reason_and_remedy(&self) -> (String, Remedy) {
        let state = &self.member_state;
        let is_out_of_service = matches!(state.participation, Participation::OutOfService(_));
        let refusal = self.explain_refusal(None).filter(|_| !is_out_of_service);
        refusal.unwrap_or_else(|| (state.no_quorum_reason(), no_majority_remedy(state)))
    }

    /// Reports an outage or impairment of the ticket's service as clients would notice it.
    fn service_availability_finding(&self, ticket: &Ticket) -> Option<Finding> {
        let Ownership::Held { site, term, handover, .. } = &ticket.ownership else {
            return self.free_ticket_finding(ticket);
        };
        let fault = self.holder_fault_finding(ticket, site, *term);
        let Some(handover) = handover else { return fault };
        fault.filter(|f| matches!(f.cause, Cause::StopFailed | Cause::StartFailed)).or_else(|| {
            let text = match &handover.to {
                Some(to) => format!("{} is moving from {site} to {to}", ticket.name),
                None => format!("{site} is stopping {}", ticket.name),
            };
            let remedy =
                remedy!("wait; if {site} hangs: {}", Tierce::TicketsRevokeExpire(&ticket.name));
            Some(ticket_finding(ticket, Critical, Cause::Moving, text, remedy))
        })
    }

    pub(super) fn free_ticket_finding(&self, ticket: &Ticket) -> Option<Finding> {
        let Ownership::Free { reason: free_reason, needs_holder, .. } = &ticket.ownership else {
            return None;
        };
        let (summary, name) =
            (self.summarize_free(ticket, free_reason, *needs_holder), &ticket.name);
        if let Some(site) = self
            .frozen_former_holder(ticket)
            .filter(|site| !self.member_state.live_site_findings.contains_key(*site))
        {
            let text = format!("{name} may still run at {site}, which does not answer");
            return Some(ticket_finding(ticket, Unknown, Cause::NoTicket, text, summary.remedy));
        }
        let cause = match (ticket.unmet_regrant_condition(), needs_holder) {
            (Some(_), _) => Cause::NoProof,
            (None, true) => Cause::NoHolder,
            (None, false) => Cause::NotGranted,
        };
        let since = format_utc(ticket.changed_at_ms / 1_000 * 1_000);
        let text = format!("no site has run {name} since {since}: {}", summary.reason);
        // A ticket stays in the ledger after it has been removed from the files.
        let remedy = if cause == Cause::NotGranted && self.ticket_config(name.as_str()).is_none() {
            remedy!(
                "{}; agent.toml lacks it, so if it is no longer needed: {}",
                summary.remedy,
                Tierce::TicketsRemove(&name)
            )
        } else {
            summary.remedy
        };
        Some(ticket_finding(ticket, Critical, cause, text, remedy))
    }

    /// Returns the site that has lost the ticket but may still run its service, under loss policy
    /// `freeze`.
    pub(super) fn frozen_former_holder<'a>(&self, ticket: &'a Ticket) -> Option<&'a MemberName> {
        let Ownership::Free { reason: free_reason, .. } = &ticket.ownership else { return None };
        let FreeReason::Lost { site, proof: Proof::Lapsed, .. } = free_reason else { return None };
        (ticket.policy.on_loss == LossPolicy::Freeze
            && self.member_state.voting_sites().contains(site))
        .then_some(site)
    }

    /// Reports a ticket that is stuck after a forced grant in a cluster of two sites. Until the
    /// other site rejoins, only tickets that an operator has forced may start.
    fn awaits_forced_grant_finding(&self, ticket: &Ticket) -> Option<Finding> {
        let Ownership::Held { site, proof, .. } = &ticket.ownership else { return None };
        let (other, name) = (self.member_state.site_missing_since_forced_grant()?, &ticket.name);
        if site == other {
            let text = format!("{name} may still run at {site}, which has not rejoined");
            return Some(ticket_finding(
                ticket,
                Unknown,
                Cause::NoTicket,
                text,
                self.force_grant_remedy(ticket, other),
            ));
        }
        let stopped = *proof != Proof::Operator
            && self.local_ticket_status(ticket)?.phase == RunPhase::Stopped;
        let text = format!("{name} does not start at {site}: {other} may have forced it");
        stopped.then(|| {
            ticket_finding(
                ticket,
                Critical,
                Cause::NotRunning,
                text,
                self.force_grant_remedy(ticket, other),
            )
        })
    }

    pub(super) fn force_grant_remedy(&self, ticket: &Ticket, other: &MemberName) -> Remedy {
        let (name, local_site) = (&ticket.name, &self.member_state.local_name);
        remedy!("if {other} does not run it: {}", Tierce::TicketsGrantForce(&name, &local_site))
    }

    /// Reports the holder's fault. Faults from terms other than `term` are ignored.
    pub(super) fn holder_fault_finding(
        &self,
        ticket: &Ticket,
        site: &MemberName,
        term: Term,
    ) -> Option<Finding> {
        if let Some(finding) = self.awaits_forced_grant_finding(ticket) {
            return Some(finding);
        }
        let fault = self.current_fault(ticket, site).filter(|fault| fault.term() == Some(term));
        let is_starting = fault.as_ref().is_some_and(|fault| fault.cause == Cause::Starting);
        let is_remote = *site != self.member_state.local_name;
        // A restarted agent probes the resources that its predecessor has started (S6).
        let is_adopting = self.local_ticket_status(ticket).is_some_and(|run| {
            let mut states = run.resources.iter().map(|resource| resource.state);
            states.all(|state| matches!(state, ResourceState::Running | ResourceState::Unknown))
        });
        let local_status = self.local_ticket_status(ticket).filter(|_| !is_remote);
        let awaits_lease = local_status.is_some_and(|run| run.phase == RunPhase::Stopped);
        let has_resources = local_status.is_some_and(|run| !run.resources.is_empty());
        // The start report overrides the fault, because a site publishes the result of a start
        // before it updates its fault.
        let fault = match ticket
            .start_report(site)
            .filter(|report| report.term == term)
            .map(|report| report.result)
        {
            Some(Ok(_)) if is_starting && (is_remote || is_adopting) => None,
            Some(Err(reason)) if is_starting || (is_remote && fault.is_none()) => {
                Some(Fault::new(term, Cause::StartFailed, reason.to_string()))
            }
            Some(Ok(_)) if awaits_lease && is_adopting && has_resources => {
                let text = format!(
                    "the agent at {site} has restarted, and has yet to probe {}",
                    ticket.name
                );
                let next = remedy!("wait: {}", Tierce::StatusWatch);
                return Some(ticket_finding(
                    ticket,
                    Severity::Unknown,
                    Cause::Starting,
                    text,
                    next,
                ));
            }
            _ if awaits_lease => Some(Fault::new(term, Cause::Starting, "its lease".to_owned())),
            _ => fault,
        };
        let empty = || {
            let description = self.no_resources_reason(ticket, site)?;
            let registry = self.member_state.registry.as_ref()?;
            let other = capabilities::find_other_site_with_resources(registry, ticket, site)?;
            let remedy = remedy!(
                "{}; then add the resources at {site}",
                Tierce::TicketsMove(&ticket.name, &other)
            );
            Some(Fault::not_running(term, Finding::not_running(description, remedy)))
        };
        Some(self.fault_finding(ticket, site, &fault.or_else(empty)?))
    }

    pub(super) fn no_resources_reason(&self, ticket: &Ticket, site: &MemberName) -> Option<String> {
        capabilities::missing_resource_reason(self.member_state.registry.as_ref()?, ticket, site)
    }

    /// Ignores the published fault of a site without a session, because it is stale.
    pub(crate) fn current_fault(&self, ticket: &Ticket, site: &MemberName) -> Option<Fault> {
        if *site == self.member_state.local_name {
            return self.local.ticket_faults.get(ticket.name.as_str()).cloned();
        }
        ticket
            .reported_fault(site)
            .filter(|_| self.member_state.live_site_findings.contains_key(site))
    }

    pub(super) fn fault_finding(
        &self,
        ticket: &Ticket,
        site: &MemberName,
        fault: &Fault,
    ) -> Finding {
        let (name, reason) = (&ticket.name, &fault.reason);
        let inspect = remedy!("at {site}: {}", Tierce::TicketsShow(&name));
        let advice = fault.remedy.as_ref().map(|remedy| remedy!("at {site}: {remedy}"));
        let repair = advice.unwrap_or_else(|| remedy!("repair it; {inspect}"));
        let move_or = |otherwise: Remedy| match self.best_takeover_site(ticket) {
            Some(to) => remedy!("repair it, or: {}", Tierce::TicketsMove(&name, &to)),
            None => otherwise,
        };
        let (severity, text, remedy) = match fault.cause {
            Cause::StopFailed => {
                let remedy = match ticket.holder() {
                    Some(ActiveGrant { site: holder, .. }) if holder == site => remedy!(
                        "stop it by hand at {site}; or, if the guard's last resort can end it: {}",
                        Tierce::TicketsRevokeExpire(&name)
                    ),
                    _ => remedy!("Tierce keeps trying; if this lasts, repair it; {inspect}"),
                };
                (Critical, format!("{name} does not stop at {site}: {reason}"), remedy)
            }
            Cause::StartFailed => {
                let resume = || {
                    if reason.contains(PROMOTION_TIMEOUT_SUFFIX) {
                        remedy!("if its server still applies its log, wait; otherwise {repair}")
                    } else {
                        remedy!("repair it, then: {}", Tierce::TicketsResume(&name))
                    }
                };
                let remedy =
                    move_or(self.unpromotable_holder_remedy(ticket, site).unwrap_or_else(resume));
                (Critical, format!("{name} does not start at {site}: {reason}"), remedy)
            }
            Cause::NotRunning => {
                let remedy = fault.remedy.clone().unwrap_or_else(read_logs_remedy);
                let remedy = remedy!("at {site}: {remedy}");
                (Critical, format!("{name} does not run at {site}: {reason}"), remedy)
            }
            Cause::NoTicket => (
                Critical,
                format!("{name} may run at {site} without the ticket: {reason}"),
                remedy!("wait until Tierce has stopped it: {}", Tierce::StatusWatch),
            ),
            Cause::Unreachable => (
                Critical,
                format!("clients cannot reach {name} at {site}: {reason}"),
                move_or(repair),
            ),
            Cause::NameNotWritten => (
                Critical,
                format!("the DNS name of {name} does not point to {site}: {reason}"),
                repair,
            ),
            Cause::Starting => (
                Critical,
                format!("{name} is starting at {site} and waits for {reason}"),
                remedy!("wait: {}", Tierce::StatusWatch),
            ),
            Cause::StandbyUnfit => {
                (Degraded, format!("{site} could not take {name} over: {reason}"), repair)
            }
            _ => (Degraded, format!("{name} runs at {site}, but {reason}"), repair),
        };
        ticket_finding(ticket, severity, fault.cause, text, remedy)
    }

    /// Reports stray resources at `site`, or a reason that it could not take over. Returns `None`
    /// for the holder.
    pub(super) fn standby_fault_finding(
        &self,
        ticket: &Ticket,
        site: &MemberName,
    ) -> Option<Finding> {
        if ticket.holder().is_some_and(|grant| grant.site == site) {
            return None;
        }
        // At a standby, `Starting` means that the first probes are still running. That only delays
        // a grant, so it is no finding.
        let fault = self.current_fault(ticket, site).filter(|fault| fault.cause != Cause::Starting);
        let may_be_running = |f: &&Fault| matches!(f.cause, Cause::StopFailed | Cause::NoTicket);
        if let Some(fault) = fault.as_ref().filter(may_be_running) {
            return Some(self.fault_finding(ticket, site, fault));
        }
        if !policy_allows_site(ticket, site) {
            return None;
        }
        if let Some(fault) = fault.filter(|fault| fault.term().is_none()) {
            return Some(self.fault_finding(ticket, site, &fault));
        }
        if let Some(reason) = self.no_resources_reason(ticket, site) {
            let text = format!("{site} could not take {} over: {reason}", ticket.name);
            let remedy = remedy!("at {site}: add the resources to agent.toml, or to the CIB");
            return Some(ticket_finding(ticket, Degraded, Cause::StandbyUnfit, text, remedy));
        }
        let (name, reason) = (&ticket.name, ticket.start_report(site)?.result.err()?);
        let text = format!("{name} failed at {site} the last time: {reason}");
        let remedy = remedy!("repair it, then: {}", Tierce::TicketsResume(&name));
        Some(ticket_finding(ticket, Degraded, Cause::StandbyUnfit, text, remedy))
    }

    /// Returns a finding if the service would stay down after the loss of its holder.
    fn no_failover_finding(&self, ticket: &Ticket, sites: &[MemberName]) -> Option<Finding> {
        let (holder, name) = (ticket.holder()?.site, &ticket.name);
        let finding =
            |text, remedy| Some(ticket_finding(ticket, Degraded, Cause::NoFailover, text, remedy));
        if let (Some(Hold::Operator(note)), FailoverMode::Auto) = (&ticket.hold, ticket.policy.mode)
        {
            let text =
                with_note(&format!("{name} has no automatic failover until its hold ends"), note);
            return finding(text, Remedy::from(Tierce::TicketsResume(&name)));
        }
        if self.member_state.site_missing_since_forced_grant().is_some() {
            return None; // reported by `member_findings`
        }
        let voters = self.member_state.ledger_configuration.as_ref().map_or(0, |c| c.voters.len());
        if sites.len() == 1 || (voters < 3 && ticket.policy.mode == FailoverMode::Auto) {
            let missing = if sites.len() == 1 { "second site" } else { "third voter" };
            let text = format!("{name} has no automatic failover until there is a {missing}");
            return finding(text, remedy!("add a member: {}", Tierce::SitesAdmitHelp));
        }
        if capabilities::lacks_fence_device(self.member_state.registry.as_ref()?, ticket, holder) {
            let text = format!("{name} has no automatic failover: no site can switch {holder} off");
            let remedy = remedy!(
                "add a [[fence]] for {holder}, or: {}",
                Tierce::TicketsSetRegrantLapse(&name)
            );
            return finding(text, remedy);
        }
        let others = self.member_state.eligibility.get(&ticket.id)?.iter();
        let others = others.filter(|(site, _)| *site != holder && policy_allows_site(ticket, site));
        let reasons = others.map(|(site, e)| Some((site, e.as_ref().err()?)));
        let reasons: Vec<_> = reasons.collect::<Option<_>>()?;
        // Do not repeat obstacles that `copy_findings` or `standby_fault_finding` already report.
        let has_own_finding = |site, reason: &SiteIneligibility| {
            matches!(
                reason,
                SiteIneligibility::CopyNotPromotable(reason)
                    if *reason != PromotionBlocker::NoReport
            ) || self.standby_fault_finding(ticket, site).is_some()
        };
        let (first, reason) =
            reasons.iter().find(|(site, reason)| !has_own_finding(site, reason))?;
        let remedy = match reason {
            SiteIneligibility::DeclaredUnavailable(SiteState::Outage, _) => {
                remedy!("when {first} is ready: {}", Tierce::SitesFailback(&first))
            }
            // Point to the site itself, because the plan of a move would only repeat this reason.
            SiteIneligibility::NotReady(_) => remedy!(
                "wait if {first} is restarting, or repair it; at {first}: {}",
                Tierce::TicketsShow(&name)
            ),
            _ => Remedy::from(Tierce::TicketsMovePlan(&name, &first)),
        };
        let reasons: Vec<_> =
            reasons.iter().map(|(site, reason)| format!("{site}: {reason}")).collect();
        finding(format!("no other site can take {name} over ({})", reasons.join("; ")), remedy)
    }

    /// Returns the most preferred eligible site that has no known fault.
    pub(super) fn best_takeover_site(&self, ticket: &Ticket) -> Option<MemberName> {
        let registry = self.member_state.registry.as_ref()?;
        let fit = |site: &MemberName| {
            is_site_fit(registry, ticket, site, self.current_fault(ticket, site).as_ref())
        };
        self.eligible_sites(ticket).into_iter().find(fit)
    }

    /// Returns the sites in order of preference, without the current holder.
    pub(super) fn eligible_sites(&self, ticket: &Ticket) -> Vec<MemberName> {
        let Some(eligible) = self.member_state.eligibility.get(&ticket.id) else {
            return Vec::new();
        };
        let (sites, holder) =
            (self.member_state.voting_sites(), ticket.holder().map(|grant| grant.site));
        let is_candidate =
            |s: &&MemberName| Some(*s) != holder && eligible.get(*s).is_some_and(Result::is_ok);
        ticket.ranked_sites(&sites).into_iter().filter(is_candidate).cloned().collect()
    }

    fn member_findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        let degraded =
            |cause, text: String, remedy: Remedy| Finding::new(Degraded, cause, text, remedy);
        let is_member = |name| {
            self.member_state
                .ledger_configuration
                .as_ref()
                .and_then(|c| c.member_id(name))
                .is_some()
        };
        for (name, _) in self
            .member_state
            .connected_peers
            .iter()
            .filter(|(name, p)| !p.has_joined_cluster && !is_member(name))
        {
            let text = format!("{name} waits to be admitted");
            findings.push(degraded(Cause::NoVote, text, Remedy::from(Tierce::SitesAdmit(&name))));
        }
        for member in self.member_views() {
            let name = &member.name;
            if !member.connected && self.member_state.site_missing_since_forced_grant().is_some() {
                let text = format!("{name} has not rejoined since a forced grant");
                let remedy = remedy!(
                    "bring it back; if it is gone for good: {}",
                    Tierce::SitesRemove(&name)
                );
                findings.push(degraded(Cause::MemberLost, text, remedy));
            } else if let Some((text, remedy)) = self.explain_refusal(Some(name)) {
                findings.push(degraded(Cause::MemberLost, text, remedy));
            } else if let Some(mut finding) = health::find_voter_fault(&member) {
                finding.remedy = self.blocked_path_remedy(&member).unwrap_or(finding.remedy);
                findings.push(finding);
            }
            for other in &member.unreachable_voters {
                let (a, b) = (name.min(other), name.max(other));
                let text =
                    format!("{a} and {b} cannot reach each other; a failover may be impossible");
                findings.push(degraded(
                    Cause::MemberLost,
                    text,
                    remedy!("check the link between {a} and {b}"),
                ));
            }
            let mismatch =
                health::find_config_mismatch(&member, self.member_state.local_name.as_str());
            findings.extend(mismatch.map(|finding| self.with_differing_keys(finding, name)));
        }
        findings
    }

    /// Returns `None` unless another member reaches `member`, while this site does not.
    fn blocked_path_remedy(&self, member: &MemberView) -> Option<Remedy> {
        let name = (!member.connected).then_some(&member.name)?;
        let mut links = self.local.peer_links.iter();
        let (witness, _) = links.find(|(_, peers)| peers.iter().any(|p| p.as_str() == name))?;
        let (local, address) = (&self.member_state.local_name, member.addresses.first()?);
        Some(remedy!("{witness} reaches it, so let UDP pass between {local} and {address}"))
    }

    /// Reports held tickets that agent.toml lacks. A configuration with no tickets at all gets no
    /// finding, because such a site creates its tickets by command.
    fn unconfigured_ticket_findings(&self, tickets: &[&Ticket]) -> Vec<Finding> {
        let configured: BTreeSet<&str> =
            self.config.tickets.iter().map(|ticket| ticket.name.as_str()).collect();
        let is_unconfigured = |ticket: &&&Ticket| {
            !configured.is_empty() && !configured.contains(ticket.name.as_str())
        };
        let finding = |ticket: &&Ticket| {
            let text =
                format!("agent.toml has no ticket {}, so nothing is started for it", ticket.name);
            let remedy = remedy!("add it to the file of each site, then: {}", Tierce::ConfigReload);
            ticket_finding(ticket, Degraded, Cause::Config, text, remedy)
        };
        tickets
            .iter()
            .filter(is_unconfigured)
            .filter(|ticket| ticket.holder().is_some())
            .map(finding)
            .collect()
    }
}

fn policy_allows_site(ticket: &Ticket, site: &MemberName) -> bool {
    ticket.policy.preferred_sites.is_empty() || ticket.policy.preferred_sites.contains(site)
}

//! What is wrong, worst first, each with the command that helps. docs/status.md has the table.
//!
//! *Critical* means that clients get no answer. *Degraded* means that they do, and something is
//! missing. A finding names sites and never says "here", so it reads the same at every site.

use std::collections::BTreeSet;

use tierce_api::finding::Severity::{Critical, Degraded, Unknown};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_api::rules;
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_ticket::data::Unfit;
use tierce_ticket::entry::{LossPolicy, Mode, Proof, SiteState};
use tierce_ticket::failover::NotEligible;
use tierce_ticket::ids::{MemberName, Term};
use tierce_ticket::limits::MAX_SITE_FINDINGS;
use tierce_ticket::registry::{FreeBecause, Hold, Holding, Ticket};
use tierce_ticket::report::{Fault, TicketRecord};

use super::Scene;
use super::status::next_alone;
use crate::abilities;
use crate::health::is_fit;
use crate::runner::RunPhase;

fn read_logs() -> Remedy {
    remedy!("journalctl -u 'tierce*' -n 50")
}

pub(super) fn ticket_finding(
    t: &Ticket,
    severity: Severity,
    cause: Cause,
    text: String,
    next: Remedy,
) -> Finding {
    Finding { ticket: Some(t.name.to_string()), ..Finding::new(severity, cause, text, next) }
}

fn of_data(t: &Ticket) -> Option<Finding> {
    let (name, site) = (&t.name, t.diverged()?);
    let text = format!(
        "the data of {name} may have diverged: both sites have had it, and {site} gave way"
    );
    let next = remedy!("compare the data of both sites, then: {}", Tierce::TicketsResume(&name));
    Some(ticket_finding(t, Degraded, Cause::Diverged, text, next))
}

/// Whether the ledger shows anything of a ticket that could be a finding.
pub(crate) fn needs_a_look(t: &Ticket) -> bool {
    let is_faulty = |record: &TicketRecord| {
        record.fault.is_some() || record.start.as_ref().is_some_and(|start| start.result.is_err())
    };
    !matches!(t.holding, Holding::Held { handover: None, .. })
        || matches!(t.hold, Some(Hold::Operator(_)))
        || t.diverged().is_some()
        || t.data.is_some()
        || t.records.values().any(|record| is_faulty(record))
}

impl Scene {
    /// All findings about the cluster and these tickets, worst first.
    pub(crate) fn findings(&self, tickets: &[&Ticket]) -> Vec<Finding> {
        let mut all = Vec::new();
        if self.facts.quorate() {
            all.extend(self.of_members());
            all.extend(self.not_in_file(tickets));
            let sites = self.facts.sites();
            for t in tickets {
                all.extend(self.of_service(t));
                all.extend(of_data(t));
                all.extend(self.of_copies(t));
                all.extend(sites.iter().filter_map(|site| self.of_standby(t, site)));
                all.extend(self.of_failover(t, &sites));
            }
        } else {
            all.extend(self.without_majority(tickets));
        }
        all.sort();
        all.dedup();
        // Each site lists its worst fault first, and a stable sort keeps that order.
        all.extend(self.of_sites());
        all.sort_by_key(|finding| (finding.severity, finding.cause));
        all
    }

    /// Without a majority a site knows only what it runs itself.
    fn without_majority(&self, tickets: &[&Ticket]) -> Vec<Finding> {
        let f = &self.facts;
        let known = |t: &&Ticket| {
            let (fault, frozen) = (self.fault(t, &f.me), t.policy.loss == LossPolicy::Freeze);
            match self.run_of(t)?.phase {
                RunPhase::StopFailed => Some(self.explain(t, &f.me, &fault?)),
                RunPhase::Running if frozen && fault.is_none() => {
                    let text = format!("{} runs at {} without a lease", t.name, f.me);
                    let next = remedy!("bring the other members back: {}", Tierce::Sites);
                    Some(ticket_finding(
                        t,
                        Degraded,
                        Cause::NoTicket,
                        text + " (loss policy freeze)",
                        next,
                    ))
                }
                // Alone, it does not start again by itself: the other site may have forced it.
                RunPhase::Failed if frozen => {
                    let mut finding = self.explain(t, &f.me, &fault?);
                    finding.next = match f.sites().iter().find(|site| **site != f.me) {
                        Some(other) if f.configuration.as_ref()?.is_pair() => {
                            remedy!("repair it; then, {}", self.force(t, other))
                        }
                        _ => remedy!("repair it; then: {}", next_alone(f)),
                    };
                    Some(finding)
                }
                RunPhase::Running if frozen => Some(self.explain(t, &f.me, &fault?)),
                _ => None,
            }
        };
        let mut all: Vec<Finding> = tickets.iter().filter_map(known).collect();
        let severity =
            if !all.is_empty() && all.len() == tickets.len() { Degraded } else { Unknown };
        all.push(self.no_majority(severity));
        all
    }

    pub(super) fn no_majority(&self, severity: Severity) -> Finding {
        let text = format!("no majority is reached: {}", self.facts.why_not_quorate());
        Finding::new(severity, Cause::NoMajority, text, next_alone(&self.facts))
    }

    // ----- the service ---------------------------------------------------------------------

    /// What a client of the ticket's service would notice.
    fn of_service(&self, t: &Ticket) -> Option<Finding> {
        let Holding::Held { site, term, handover, .. } = &t.holding else {
            return self.of_free(t);
        };
        let fault = self.of_holder(t, site, *term);
        let Some(handover) = handover else { return fault };
        fault.filter(|f| matches!(f.cause, Cause::StopFailed | Cause::StartFailed)).or_else(|| {
            let text = match &handover.to {
                Some(to) => format!("{} is moving from {site} to {to}", t.name),
                None => format!("{site} is stopping {}", t.name),
            };
            let next = remedy!("wait; if {site} hangs: {}", Tierce::TicketsRevokeExpire(&t.name));
            Some(ticket_finding(t, Critical, Cause::Moving, text, next))
        })
    }

    pub(super) fn of_free(&self, t: &Ticket) -> Option<Finding> {
        let Holding::Free { because, wanted, .. } = &t.holding else { return None };
        let (line, name) = (self.line_free(t, because, *wanted), &t.name);
        if let Some(site) = self.frozen_at(t).filter(|site| !self.facts.alive.contains_key(*site)) {
            let text = format!("{name} may still run at {site}, which does not answer");
            return Some(ticket_finding(t, Unknown, Cause::NoTicket, text, line.next));
        }
        let cause = match (t.proof_missing(), wanted) {
            (Some(_), _) => Cause::NoProof,
            (None, true) => Cause::NoHolder,
            (None, false) => Cause::NotGranted,
        };
        let since = crate::format::utc(t.since_ms / 1_000 * 1_000);
        let text = format!("no site has run {name} since {since}: {}", line.because);
        Some(ticket_finding(t, Critical, cause, text, line.next))
    }

    /// The member that has lost this ticket and may run it on, by loss policy freeze.
    pub(super) fn frozen_at<'a>(&self, t: &'a Ticket) -> Option<&'a MemberName> {
        let Holding::Free { because, .. } = &t.holding else { return None };
        let FreeBecause::Lost { site, proof: Proof::Lapsed, .. } = because else { return None };
        (t.policy.loss == LossPolicy::Freeze && self.facts.sites().contains(site)).then_some(site)
    }

    /// Until a pair is whole again after a forced grant, only forced tickets start.
    fn of_unforced(&self, t: &Ticket) -> Option<Finding> {
        let Holding::Held { site, proof, .. } = &t.holding else { return None };
        let (other, name) = (self.facts.left_behind()?, &t.name);
        if site == other {
            let text = format!("{name} may still run at {site}, which has not rejoined");
            return Some(ticket_finding(t, Unknown, Cause::NoTicket, text, self.force(t, other)));
        }
        let stopped = *proof != Proof::Operator && self.run_of(t)?.phase == RunPhase::Stopped;
        let text = format!("{name} does not start at {site}: {other} may have forced it");
        stopped.then(|| ticket_finding(t, Critical, Cause::NotRunning, text, self.force(t, other)))
    }

    pub(super) fn force(&self, t: &Ticket, other: &MemberName) -> Remedy {
        let (name, me) = (&t.name, &self.facts.me);
        remedy!("if {other} does not run it: {}", Tierce::TicketsGrantForce(&name, &me))
    }

    /// What is wrong at the site that holds the ticket under this term.
    pub(super) fn of_holder(&self, t: &Ticket, site: &MemberName, term: Term) -> Option<Finding> {
        if let Some(finding) = self.of_unforced(t) {
            return Some(finding);
        }
        let fault = self.fault(t, site).filter(|fault| fault.term() == Some(term));
        let starting = fault.as_ref().is_some_and(|fault| fault.cause == Cause::Starting);
        let elsewhere = *site != self.facts.me;
        // The result of a start arrives before the fault is brought up to date.
        let fault = match t.start_at(site).filter(|told| told.term == term).map(|t| t.result) {
            Some(Ok(_)) if starting && elsewhere => None,
            Some(Err(why)) if starting || (elsewhere && fault.is_none()) => {
                Some(Fault::new(term, Cause::StartFailed, why.to_string()))
            }
            _ if !elsewhere && self.run_of(t).is_some_and(|run| run.phase == RunPhase::Stopped) => {
                Some(Fault::new(term, Cause::Starting, "its lease".to_owned()))
            }
            _ => fault,
        };
        let empty = || {
            let what = self.nothing_to_run(t, site)?;
            let next = remedy!("add them to agent.toml, then: {}", Tierce::ConfigReload);
            Some(Fault::idle(term, Finding::not_running(what, next)))
        };
        Some(self.explain(t, site, &fault.or_else(empty)?))
    }

    pub(super) fn nothing_to_run(&self, t: &Ticket, site: &MemberName) -> Option<String> {
        abilities::nothing_to_run(self.facts.registry.as_ref()?, t, site)
    }

    /// A site's fault with a ticket. What a site without a session has published is out of date.
    pub(super) fn fault(&self, t: &Ticket, site: &MemberName) -> Option<Fault> {
        if *site == self.facts.me {
            return self.local.faults.get(t.name.as_str()).cloned();
        }
        t.fault_at(site).filter(|_| self.facts.alive.contains_key(site))
    }

    fn explain(&self, t: &Ticket, site: &MemberName, fault: &Fault) -> Finding {
        let (name, why) = (&t.name, &fault.reason);
        let look = remedy!("at {site}: {}", Tierce::TicketsShow(&name));
        let repair = remedy!("repair it; {look}");
        let move_or = |otherwise: Remedy| match self.fit_site(t) {
            Some(to) => remedy!("repair it, or: {}", Tierce::TicketsMove(&name, &to)),
            None => otherwise,
        };
        let (severity, text, next) = match fault.cause {
            Cause::StopFailed => {
                let next = match t.holder() {
                    Some((_, holder, _)) if holder == site => remedy!(
                        "stop it by hand at {site}; or, if the guard's last resort can end it: {}",
                        Tierce::TicketsRevokeExpire(&name)
                    ),
                    _ => remedy!("Tierce keeps trying; if this lasts, repair it; {look}"),
                };
                (Critical, format!("{name} does not stop at {site}: {why}"), next)
            }
            Cause::StartFailed => {
                let resume = || remedy!("repair it, then: {}", Tierce::TicketsResume(&name));
                let next = move_or(self.way_from_unfit_holder(t, site).unwrap_or_else(resume));
                (Critical, format!("{name} does not start at {site}: {why}"), next)
            }
            Cause::NotRunning => {
                let next = fault.remedy.clone().unwrap_or_else(read_logs);
                let next = remedy!("at {site}: {next}");
                (Critical, format!("{name} does not run at {site}: {why}"), next)
            }
            Cause::NoTicket => (
                Critical,
                format!("{name} may run at {site} without the ticket: {why}"),
                remedy!("wait until Tierce has stopped it: {}", Tierce::StatusWatch),
            ),
            Cause::Unreachable => {
                (Critical, format!("clients cannot reach {name} at {site}: {why}"), move_or(repair))
            }
            Cause::NameNotWritten => {
                let next = remedy!("repair the name server; at {site}: {}", Tierce::DnsShow(&name));
                (Critical, format!("the name of {name} does not point to {site}: {why}"), next)
            }
            Cause::Starting => (
                Critical,
                format!("{name} is starting at {site} and waits for {why}"),
                remedy!("wait: {}", Tierce::StatusWatch),
            ),
            Cause::StandbyUnfit => {
                (Degraded, format!("{site} could not take {name} over: {why}"), repair)
            }
            _ => (Degraded, format!("{name} runs at {site}, but {why}"), repair),
        };
        ticket_finding(t, severity, fault.cause, text, next)
    }

    // ----- the next failure ----------------------------------------------------------------

    /// What is wrong with the ticket at a site that does not hold it.
    pub(super) fn of_standby(&self, t: &Ticket, site: &MemberName) -> Option<Finding> {
        if t.holder().is_some_and(|(_, holder, _)| holder == site) {
            return None;
        }
        // The first probes of a new agent only delay a grant.
        let fault = self.fault(t, site).filter(|fault| fault.cause != Cause::Starting);
        let runs = |f: &&Fault| matches!(f.cause, Cause::StopFailed | Cause::NoTicket);
        if let Some(fault) = fault.as_ref().filter(runs) {
            return Some(self.explain(t, site, fault));
        }
        if !may_hold(t, site) {
            return None;
        }
        if let Some(fault) = fault.filter(|fault| fault.term().is_none()) {
            return Some(self.explain(t, site, &fault));
        }
        if let Some(why) = self.nothing_to_run(t, site) {
            let text = format!("{site} could not take {} over: {why}", t.name);
            let next = remedy!("at {site}: add the resources to agent.toml, or to the CIB");
            return Some(ticket_finding(t, Degraded, Cause::StandbyUnfit, text, next));
        }
        let (name, why) = (&t.name, t.start_at(site)?.result.err()?);
        let text = format!("{name} failed at {site} the last time: {why}");
        let next = remedy!("repair it, then: {}", Tierce::TicketsResume(&name));
        Some(ticket_finding(t, Degraded, Cause::StandbyUnfit, text, next))
    }

    /// Why the ticket would stay down if its holder were lost now.
    fn of_failover(&self, t: &Ticket, sites: &[MemberName]) -> Option<Finding> {
        let ((_, holder, _), name) = (t.holder()?, &t.name);
        let finding = |text, next| Some(ticket_finding(t, Degraded, Cause::NoFailover, text, next));
        if let (Some(Hold::Operator(note)), Mode::Auto) = (&t.hold, t.policy.mode) {
            let text = format!("{name} has no automatic failover until its hold ends: {note}");
            return finding(text, Remedy::from(Tierce::TicketsResume(&name)));
        }
        if self.facts.left_behind().is_some() {
            return None; // see `of_members`
        }
        let voters = self.facts.configuration.as_ref().map_or(0, |c| c.voters.len());
        if sites.len() == 1 || (voters < 3 && t.policy.mode == Mode::Auto) {
            let lacks = if sites.len() == 1 { "second site" } else { "third voter" };
            let text = format!("{name} has no automatic failover until there is a {lacks}");
            return finding(text, remedy!("add a member: {}", Tierce::SitesAdmitHelp));
        }
        if abilities::lacks_fence(self.facts.registry.as_ref()?, t, holder) {
            let text = format!("{name} has no automatic failover: no site can switch {holder} off");
            let next = remedy!(
                "add a [[fence]] for {holder}, or: {}",
                Tierce::TicketsSetRegrantLapse(&name)
            );
            return finding(text, next);
        }
        let others = self.facts.eligible.get(&t.id)?.iter();
        let others = others.filter(|(site, _)| *site != holder && may_hold(t, site));
        let reasons = others.map(|(site, e)| Some((site, e.as_ref().err()?)));
        let reasons: Vec<_> = reasons.collect::<Option<_>>()?;
        // A failed start and a reported copy have findings of their own.
        let told = |site, why: &NotEligible| {
            matches!(why, NotEligible::Data(why) if *why != Unfit::NoReport)
                || self.of_standby(t, site).is_some()
        };
        let (first, why) = reasons.iter().find(|(site, why)| !told(site, why))?;
        let next = match why {
            NotEligible::Declared(SiteState::Outage, _) => {
                remedy!("when {first} is ready: {}", Tierce::SitesFailback(&first))
            }
            // A plan would only repeat the site's own reason.
            NotEligible::NotReady(_) => remedy!(
                "wait if {first} is restarting, or repair it; at {first}: {}",
                Tierce::TicketsShow(&name)
            ),
            _ => Remedy::from(Tierce::TicketsMovePlan(&name, &first)),
        };
        let reasons: Vec<_> = reasons.iter().map(|(site, why)| format!("{site}: {why}")).collect();
        finding(format!("no other site can take {name} over ({})", reasons.join("; ")), next)
    }

    /// The best site that could take the ticket now and has no known fault.
    pub(super) fn fit_site(&self, t: &Ticket) -> Option<MemberName> {
        let registry = self.facts.registry.as_ref()?;
        let fit = |site: &MemberName| is_fit(registry, t, site, self.fault(t, site).as_ref());
        self.eligible_sites(t).into_iter().find(fit)
    }

    /// The sites that may be granted the ticket and do not hold it, most wanted first.
    pub(super) fn eligible_sites(&self, t: &Ticket) -> Vec<MemberName> {
        let Some(eligible) = self.facts.eligible.get(&t.id) else { return Vec::new() };
        let (sites, holder) = (self.facts.sites(), t.holder().map(|(_, site, _)| site));
        let may =
            |s: &&MemberName| Some(*s) != holder && eligible.get(*s).is_some_and(Result::is_ok);
        t.ranked_sites(&sites).into_iter().filter(may).cloned().collect()
    }

    // ----- members and sites ---------------------------------------------------------------

    fn of_members(&self) -> Vec<Finding> {
        let mut all = Vec::new();
        let degraded =
            |cause, text: String, next: Remedy| Finding::new(Degraded, cause, text, next);
        let is_member =
            |name| self.facts.configuration.as_ref().and_then(|c| c.id_of(name)).is_some();
        for (name, _) in self.facts.peers.iter().filter(|(name, p)| !p.formed && !is_member(name)) {
            let text = format!("{name} waits to be admitted");
            all.push(degraded(Cause::NoVote, text, Remedy::from(Tierce::SitesAdmit(&name))));
        }
        for m in self.members() {
            let name = &m.name;
            if !m.connected && self.facts.left_behind().is_some() {
                let text = format!("{name} has not rejoined since a forced grant");
                let next = remedy!(
                    "bring it back; if it is gone for good: {}",
                    Tierce::SitesRemove(&name)
                );
                all.push(degraded(Cause::MemberLost, text, next));
            } else if let Some(finding) = rules::member(&m) {
                all.push(finding);
            }
            for other in &m.cut_from {
                let (a, b) = (name.min(other), name.max(other));
                let text =
                    format!("{a} and {b} cannot reach each other; a failover may be impossible");
                all.push(degraded(
                    Cause::MemberLost,
                    text,
                    remedy!("check the link between {a} and {b}"),
                ));
            }
            all.extend(rules::configuration(&m, self.facts.me.as_str()));
        }
        all
    }

    /// An empty list of tickets in the file is deliberate: that site creates them by command.
    fn not_in_file(&self, tickets: &[&Ticket]) -> Vec<Finding> {
        let file: BTreeSet<&str> = self.config.tickets.iter().map(|t| t.name.as_str()).collect();
        let lacks = |t: &&&Ticket| !file.is_empty() && !file.contains(t.name.as_str());
        let finding = |t: &&Ticket| {
            let text = format!("agent.toml has no ticket {}, so nothing is started for it", t.name);
            let next = remedy!("add it to the file of each site, then: {}", Tierce::ConfigReload);
            ticket_finding(t, Degraded, Cause::Config, text, next)
        };
        tickets.iter().filter(lacks).filter(|t| t.holder().is_some()).map(finding).collect()
    }

    fn of_sites(&self) -> Vec<Finding> {
        let f = &self.facts;
        let own = self.own_findings();
        let others = f.alive.iter().filter(|(site, _)| **site != f.me && f.quorate());
        let mut all = Vec::new();
        for (site, concerns) in others.chain([(&f.me, &own)]) {
            all.extend(concerns.iter().map(|finding| rules::at_site(site.as_str(), finding)));
        }
        all
    }

    /// What is wrong with this site as a whole.
    pub(crate) fn own_findings(&self) -> Vec<Finding> {
        let (local, mut all) = (&self.local, Vec::new());

        all.extend(self.facts.distrusted.as_deref().map(rules::distrusted_clock));
        let guarded = self.config.guard.is_on();
        if guarded && local.runner.no_guard.is_some() && !local.runner.tickets.is_empty() {
            all.push(Finding::site("the guard does not answer", read_logs()));
        }
        if local.disk_full {
            let next = remedy!("free some space: df {}", self.config.data.display());
            let text = "the disk is full, and the next decision may stop the agent";
            all.push(Finding::site(text, next));
        }
        all.extend(local.certificate_days().and_then(rules::certificate));
        all.extend(local.devices.iter().chain(&local.runner.concerns).cloned());
        all.extend(local.hooks.iter().filter_map(|hook| {
            let what = format!("the alert {} fails: {}", hook.name, hook.failure.as_ref()?);
            Some(Finding::site(what, remedy!("repair it, then: {}", Tierce::AlertsTest)))
        }));
        all.truncate(MAX_SITE_FINDINGS);
        all
    }
}

fn may_hold(t: &Ticket, site: &MemberName) -> bool {
    t.policy.prefer.is_empty() || t.policy.prefer.contains(site)
}

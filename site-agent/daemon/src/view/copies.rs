//! Builds the views and findings for the copies of a ticket's data, and estimates the data loss of
//! a takeover.

use tierce_api::control::{CopyState, CopyView};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_ticket::data::{
    CopyReport, CopyRole, Lineage, NoStandbyPolicy, PromotionBlocker, ReplicationState,
    StoreHealth, Unit, WarningKind,
};
use tierce_ticket::ids::{CopyName, MemberName};
use tierce_ticket::registry::{Ownership, Ticket};

use super::AgentSnapshot;
use super::findings::ticket_finding;

fn paused_finding(ticket: &Ticket, copy: &CopyName, state: CopyState) -> Finding {
    let name = &ticket.name;
    let fork = ticket.data.as_ref().and_then(|data| data.latest_fork());
    let (severity, cause, effect) = match (fork.is_some_and(|fork| fork.copy == *copy), state) {
        (true, CopyState::Primary) => {
            (Severity::Degraded, Cause::NoFailover, "Tierce would not restart it")
        }
        (true, _) => (Severity::Critical, Cause::NotRunning, "no copy accepts writes"),
        (false, _) => (Severity::Degraded, Cause::NoFailover, "it would not take over"),
    };
    let text = format!("the copy of {name} at {copy} is paused, and {effect}");
    let next = remedy!("when your work on it is done: {}", Tierce::DataResume(name, copy));
    ticket_finding(ticket, severity, cause, text, next)
}

impl AgentSnapshot {
    /// Returns the copy's last report in the ledger. Returns `None` if that report may be stale,
    /// because this member has no majority or the copy's site has no open session.
    fn current_copy_report<'a>(
        &self,
        data: &'a ReplicationState,
        name: &CopyName,
    ) -> Option<&'a CopyReport> {
        let is_current = self.member_state.is_quorate()
            && self.member_state.live_site_findings.contains_key(name.site());
        data.copies.get(name).filter(|_| is_current).map(|copy| &copy.report)
    }

    /// Covers only the copies at sites that may hold the ticket.
    pub(crate) fn copy_views(&self, ticket: &Ticket) -> Vec<CopyView> {
        let Some(data) = &ticket.data else { return Vec::new() };
        let names =
            data.copies_at_sites(&ticket.sites_needing_copy(&self.member_state.voting_sites()));
        names.iter().map(|name| self.copy_view(ticket, data, name)).collect()
    }

    fn copy_view(&self, ticket: &Ticket, data: &ReplicationState, name: &CopyName) -> CopyView {
        let mut view = CopyView {
            site: name.to_string(),
            unit: data.max_loss.unit(),
            health: StoreHealth::Unknown,
            ..CopyView::default()
        };
        view.maintenance = data.maintenance(name);
        let Some(report) = self.current_copy_report(data, name) else {
            "its site has no current report".clone_into(&mut view.detail);
            return view;
        };
        view.health = report.health;
        let is_impaired = matches!(report.health, StoreHealth::Busy | StoreHealth::Stuck);
        let takeover_loss = ticket.takeover_loss_of_copy(name, &self.member_state.voting_sites());
        view.streaming = report.streaming;
        let link = if report.streaming { "streaming" } else { "not streaming" };
        (view.state, view.detail) = match (report.role, data.reported_lineage(name)) {
            (CopyRole::Primary, _) if data.latest_fork().is_some_and(|head| head.copy != *name) => {
                (CopyState::Unknown, "it has not reported since it was the primary".to_owned())
            }
            (CopyRole::Primary, _) => {
                let timeline = report.position.unwrap_or_default().timeline;
                (CopyState::Primary, format!("timeline {timeline}"))
            }
            (CopyRole::Seeding, _) => {
                (CopyState::Seeding, "it is being copied from the primary".into())
            }
            (CopyRole::Unknown, _) if is_impaired && is_serving_primary(ticket, data, name) => {
                (CopyState::Primary, String::new())
            }
            (CopyRole::Unknown, _) if report.driver_error.is_none() && !is_impaired => {
                (CopyState::Unknown, "its node does not report".to_owned())
            }
            (CopyRole::Unknown, _) => (CopyState::Unknown, String::new()),
            (CopyRole::Starting, _) if view.unit == Unit::Time => {
                (CopyState::Starting, "its disk is not complete".to_owned())
            }
            (CopyRole::Starting, _) if report.driver_error.is_some() => {
                (CopyState::Starting, String::new())
            }
            (CopyRole::Starting, _) => (CopyState::Starting, "it replays its log".to_owned()),
            (CopyRole::Standby, _) if report.health == StoreHealth::Down => {
                (CopyState::Starting, "it was the primary".to_owned())
            }
            (CopyRole::Stopped, _) => (CopyState::Stopped, String::new()),
            (CopyRole::Empty, _) => (CopyState::Empty, "it waits for a primary".to_owned()),
            (_, None) => (CopyState::Standby, "no copy was promoted yet".to_owned()),
            (_, Some(Lineage::Prefix { offset })) => {
                let behind = data.max_offset.saturating_sub(offset);
                view.lag = Some(behind).filter(|behind| *behind == 0 || view.unit != Unit::Time);
                let relay = self.relaying_standby(ticket, data, name).filter(|_| report.streaming);
                let link = relay.map_or(link.to_owned(), |relay| format!("{link} from {relay}"));
                let state = match takeover_loss {
                    Err(PromotionBlocker::Paused) if !data.synchronous.contains_key(name) => {
                        CopyState::Standby
                    }
                    Err(PromotionBlocker::Paused) => CopyState::Synchronous,
                    Err(_) if relay.is_some() => CopyState::Standby,
                    Err(_) => CopyState::Lagging,
                    Ok(_) if data.synchronous.contains_key(name) => CopyState::Synchronous,
                    Ok(_) => CopyState::Standby,
                };
                let awaits_sync = state == CopyState::Lagging && data.max_loss.is_zero();
                let note = if awaits_sync { ", not synchronous" } else { "" };
                let lag = match view.unit {
                    Unit::Time => String::new(),
                    unit => format!(", {} behind", unit.amount(behind)),
                };
                (state, format!("{link}{lag}{note}"))
            }
            (_, Some(Lineage::Diverged { extra_writes: extra, .. })) => {
                view.diverged_amount = Some(extra);
                (
                    CopyState::Diverged,
                    format!("it has {} that the primary lacks", data.amount_in_store_unit(extra)),
                )
            }
            (_, Some(Lineage::Unrelated)) => {
                (CopyState::Diverged, "it has writes that the ledger does not know".to_owned())
            }
            (_, Some(Lineage::ForeignDatabase)) => {
                (CopyState::Diverged, "it belongs to another database".to_owned())
            }
        };
        for error in is_impaired
            .then_some(report.health.word())
            .into_iter()
            .chain(report.driver_error.as_deref())
        {
            let separator = if view.detail.is_empty() { "" } else { "; " };
            view.detail = format!("{}{separator}{error}", view.detail);
        }
        if data.is_under_maintenance(name) {
            let separator = if view.detail.is_empty() { "" } else { "; " };
            view.detail = format!("{}{separator}{}", view.maintenance, view.detail);
        }
        if let Ok(Some(loss))
        | Err(
            PromotionBlocker::TooFarBehind { loss, .. } | PromotionBlocker::Diverged { loss, .. },
        ) = takeover_loss
            && view.state != CopyState::Primary
        {
            view.set_failover_loss(loss);
        }
        view
    }

    /// Returns the synchronous copy at the same site that relays the log to the copy `name`, if the
    /// driver cascades replication. A cascaded copy is never synchronous, but that is no fault,
    /// because its site can take over with the relaying copy.
    fn relaying_standby<'a>(
        &self,
        ticket: &Ticket,
        data: &'a ReplicationState,
        name: &CopyName,
    ) -> Option<&'a CopyName> {
        let cascades = self
            .config
            .ticket(ticket.name.as_str())?
            .data
            .as_ref()?
            .builtin_driver()?
            .cascades_replication;
        let is_remote = data.latest_fork()?.copy.site() != name.site();
        (cascades && is_remote && !data.synchronous.contains_key(name)).then_some(())?;
        data.synchronous.keys().find(|other| other.site() == name.site())
    }

    pub(super) fn copy_findings(&self, ticket: &Ticket) -> Vec<Finding> {
        let name = &ticket.name;
        let Some(data) = &ticket.data else {
            let is_configured =
                self.config.ticket(name.as_str()).is_some_and(|config| config.data.is_some());
            let text = format!("the ledger does not have the [ticket.data] of {name} yet");
            let next = remedy!("connect all sites, then: {}", Tierce::ConfigDiff);
            let finding = is_configured
                .then(|| ticket_finding(ticket, Severity::Degraded, Cause::Config, text, next));
            return finding.into_iter().collect();
        };
        let names =
            data.copies_at_sites(&ticket.sites_needing_copy(&self.member_state.voting_sites()));
        let findings = names.iter().filter_map(|copy| {
            self.store_finding(ticket, data, copy).or_else(|| self.copy_finding(ticket, data, copy))
        });
        let warnings = names.iter().flat_map(|copy| self.warning_findings(ticket, data, copy));
        findings.chain(warnings).chain(self.missing_primary_finding(ticket, data)).collect()
    }

    fn is_start_unfinished(&self, ticket: &Ticket, copy: &CopyName) -> bool {
        ticket
            .holder()
            .filter(|grant| copy.is_at_site(grant.site))
            .and_then(|grant| self.current_fault(ticket, grant.site))
            .is_some_and(|fault| matches!(fault.cause, Cause::Starting | Cause::StartFailed))
    }

    /// Returns true for a standby whose primary is down or starts. Its attempts to follow fail
    /// then, although it is healthy.
    fn awaits_primary(&self, ticket: &Ticket, data: &ReplicationState, copy: &CopyName) -> bool {
        let role = |name: &CopyName| self.current_copy_report(data, name).map(|report| report.role);
        let Some(fork) = data.latest_fork() else { return false };
        let is_down = matches!(
            role(&fork.copy),
            Some(CopyRole::Stopped | CopyRole::Starting | CopyRole::Standby)
        );
        // A promotion pauses the reports, so the last one may still show a primary.
        role(copy) == Some(CopyRole::Standby)
            && fork.copy != *copy
            && ticket.holder().is_some_and(|grant| fork.copy.is_at_site(grant.site))
            && (is_down || self.is_start_unfinished(ticket, &fork.copy))
    }

    /// Returns true if the primary is too busy to tell its role, as during a crash recovery.
    fn is_primary_unresponsive(&self, ticket: &Ticket, data: &ReplicationState) -> bool {
        data.latest_fork()
            .filter(|fork| is_serving_primary(ticket, data, &fork.copy))
            // A paused primary has no finding that says so.
            .filter(|fork| !data.is_paused(&fork.copy))
            .and_then(|fork| self.current_copy_report(data, &fork.copy))
            .is_some_and(|report| {
                report.role == CopyRole::Unknown && report.health == StoreHealth::Busy
            })
    }

    /// Reports a condition that explains the copy's state better than that state does.
    fn store_finding(
        &self,
        ticket: &Ticket,
        data: &ReplicationState,
        copy: &CopyName,
    ) -> Option<Finding> {
        let name = &ticket.name;
        let report = self.current_copy_report(data, copy).filter(|_| !data.is_paused(copy))?;
        let (cause, problem, next) = match report.health {
            StoreHealth::Stuck => {
                let step = match report.driver_error {
                    Some(_) => {
                        "remove the cause that this finding names; its server's log has more"
                    }
                    None => "free or repair its disk, and read its server's log",
                };
                let problem = "is stuck: its storage or its server finishes no writes";
                if is_serving_primary(ticket, data, copy) {
                    let next = remedy!("{step}; in mode auto, a fit standby takes over");
                    (Cause::NotRunning, problem, next)
                } else {
                    (Cause::StandbyUnfit, problem, remedy!("{step}"))
                }
            }
            // A promotion pauses the reports, and the retry of a failed one stops the server.
            StoreHealth::Busy | StoreHealth::Unknown
                if self.is_start_unfinished(ticket, copy)
                    && data.was_promoted_last(copy)
                    && (report.health == StoreHealth::Busy || report.driver_error.is_some()) =>
            {
                (
                    Cause::Site,
                    "did not answer at its last check, and the start has not finished",
                    remedy!("read its server's log; a promotion is retried after start-timeout"),
                )
            }
            StoreHealth::Unknown
                if report.driver_error.is_some() && is_serving_primary(ticket, data, copy) =>
            {
                (
                    Cause::NoFailover,
                    "cannot be observed, so Tierce can neither move it nor drop a lost standby",
                    remedy!("repair the driver's access to the server; Tierce leaves it running"),
                )
            }
            StoreHealth::Busy => (
                Cause::Site,
                "is busy: its server refuses clients or answers late",
                remedy!("check its log, its connections and its load; Tierce leaves it running"),
            ),
            _ if data.disputes.contains_key(copy) && report.position.is_some() => (
                Cause::NoFailover,
                "may share its replication name with another server",
                remedy!("look for a restored backup among the primary's standbys, and stop it"),
            ),
            _ if report.needs_seed && data.reported_offset(copy).is_some() => (
                Cause::StandbyUnfit,
                "needs log that the primary has discarded",
                remedy!("at {copy}: {}", Tierce::TicketsReseed(&name)),
            ),
            _ if data.copies[copy].is_unverified && report.position.is_some() => (
                Cause::NoFailover,
                "may be an old backup: no voter remembers its position",
                remedy!("start the other copies, so that Tierce can compare them"),
            ),
            _ => return None,
        };
        let severity =
            if cause == Cause::NotRunning { Severity::Critical } else { Severity::Degraded };
        let detail = report.driver_error.as_ref().map(|error| format!("; {error}"));
        let text = format!("the copy of {name} at {copy} {problem}{}", detail.unwrap_or_default());
        Some(ticket_finding(ticket, severity, cause, text, next))
    }

    fn warning_findings(
        &self,
        ticket: &Ticket,
        data: &ReplicationState,
        copy: &CopyName,
    ) -> Vec<Finding> {
        let warnings =
            self.current_copy_report(data, copy).into_iter().flat_map(|report| &report.warnings);
        let findings = warnings.filter_map(|(kind, warning)| {
            let next = match kind {
                WarningKind::Archive => remedy!("repair the archive; the server's log says why"),
                WarningKind::Slot => remedy!("check that slot and its consumer at {copy}"),
                WarningKind::UnsyncedSlot => {
                    remedy!("check the slot's consumer, and the standby's login at the primary")
                }
                WarningKind::PendingRestart => Tierce::DataRestart(&ticket.name).into(),
                WarningKind::Promotion | WarningKind::Other => repair_remedy(copy),
                // A batch job is no fault, and only a move must know of it.
                WarningKind::Demotion => return None,
            };
            let text = format!("the copy of {} at {copy}: {warning}", ticket.name);
            Some(ticket_finding(ticket, Severity::Degraded, Cause::Site, text, next))
        });
        findings.collect()
    }

    /// Returns a finding if each running copy at `site` expects its promotion to fail.
    pub(super) fn promotion_blocker(&self, ticket: &Ticket, site: &MemberName) -> Option<Finding> {
        let data = ticket.data.as_ref()?;
        let warnings = data.copies_at_sites([site]).into_iter().filter_map(|copy| {
            let report = self.current_copy_report(data, &copy)?;
            report.position?;
            Some(report.warnings.get(&WarningKind::Promotion).cloned().zip(Some(copy)))
        });
        let (warning, copy) = warnings.collect::<Option<Vec<_>>>()?.pop()?;
        let text = format!("{copy} is not ready for a promotion: {warning}");
        Some(ticket_finding(
            ticket,
            Severity::Degraded,
            Cause::StandbyUnfit,
            text,
            repair_remedy(&copy),
        ))
    }

    /// Returns a finding if no copy at `site` receives the log of a serving primary, and one of
    /// their reports satisfies `is_conclusive`. The ledger accepts a move to such a copy while it
    /// is within `max-loss`, but the move would stop the primary and wait in vain (D4).
    pub(crate) fn replication_blocker(
        &self,
        ticket: &Ticket,
        site: &MemberName,
        is_conclusive: impl Fn(&CopyReport) -> bool,
    ) -> Option<Finding> {
        let data = ticket.data.as_ref()?;
        let primary = &data.latest_fork()?.copy;
        let copies = data.copies_at_sites([site]);
        let mut reports =
            copies.iter().filter_map(|copy| Some((copy, self.current_copy_report(data, copy)?)));
        if !is_serving_primary(ticket, data, primary)
            || data.primary_stuck
            || primary.is_at_site(site)
            || reports.clone().any(|(_, report)| report.streaming)
        {
            return None;
        }
        let sites = self.member_state.voting_sites();
        let (copy, report) = reports.find(|&(copy, report)| {
            is_conclusive(report) && ticket.takeover_loss_of_copy(copy, &sites).is_ok()
        })?;
        let detail = report.driver_error.as_ref().map(|error| format!("; {error}"));
        let text = format!("the copy at {copy} receives no log{}", detail.unwrap_or_default());
        let next = remedy!("check that copy, and its link to the primary");
        Some(ticket_finding(ticket, Severity::Degraded, Cause::StandbyUnfit, text, next))
    }

    /// Returns the warnings about what a move could leave behind or wait for, and what could keep
    /// the former primary from following.
    pub(super) fn describe_move_risk(&self, ticket: &Ticket) -> Option<String> {
        use WarningKind::{Archive, Demotion, Other, PendingRestart, Slot, UnsyncedSlot};
        let data = ticket.data.as_ref()?;
        let risks = data.copies.keys().flat_map(|copy| {
            [Archive, Slot, UnsyncedSlot, Demotion, PendingRestart, Other].map(|kind| {
                let warning = self.current_copy_report(data, copy)?.warnings.get(&kind)?;
                Some(format!("at {copy}, {warning}"))
            })
        });
        Some(risks.flatten().collect::<Vec<_>>().join("; "))
    }

    fn copy_finding(
        &self,
        ticket: &Ticket,
        data: &ReplicationState,
        copy_name: &CopyName,
    ) -> Option<Finding> {
        let name = &ticket.name;
        let is_serving = matches!(ticket.ownership, Ownership::Held { handover: None, .. });
        let has_primary = data.copies.values().any(|copy| copy.report.role == CopyRole::Primary);
        let report = self.current_copy_report(data, copy_name)?;
        let CopyView { state, detail, .. } = self.copy_view(ticket, data, copy_name);
        let reseed = || remedy!("at {copy_name}: {}", Tierce::TicketsReseed(&name));
        let rewind = || remedy!("at {copy_name}: {}", Tierce::TicketsRewind(&name));
        let separator = if detail.is_empty() { "" } else { ": " };
        let text = format!("the copy of {name} at {copy_name} is {state}{separator}{detail}");
        let (cause, text, next) = match state {
            CopyState::Primary if report.primary.as_ref().is_some_and(|lead| lead.stalled) => {
                let text = format!("commits of {name} wait for a standby that is not there");
                let configured =
                    self.config.ticket(name.as_str()).and_then(|config| config.data.as_ref());
                let (mut severity, mut finding_cause) = (Severity::Critical, Cause::NotRunning);
                let next = if configured
                    .is_some_and(|data| data.when_alone == NoStandbyPolicy::Wait)
                {
                    remedy!("bring a standby back, or set when-alone = \"go-on\"")
                } else if let Some(error) = &report.driver_error {
                    let warning = report.warnings.get(&WarningKind::Promotion);
                    let cause = warning.map_or(error.clone(), |text| format!("{text}; {error}"));
                    remedy!("the primary cannot go on alone; repair it at {copy_name}: {cause}")
                } else {
                    // The ledger has dropped the standby (D6), so only one local step remains. Each
                    // reboot of a standby passes through this state, and must not page anybody.
                    // `CommitStallTimer` turns a long wait into a driver error.
                    if configured.is_some()
                        && report.primary.as_ref().is_some_and(|lead| lead.synchronous.is_empty())
                    {
                        (severity, finding_cause) = (Severity::Degraded, Cause::NoFailover);
                    }
                    remedy!("the primary goes on alone in a moment: {}", Tierce::StatusWatch)
                };
                return Some(ticket_finding(ticket, severity, finding_cause, text, next));
            }
            _ if data.is_paused(copy_name) => {
                return Some(paused_finding(ticket, copy_name, state));
            }
            CopyState::Diverged if !is_serving || !has_primary => {
                (Cause::Diverged, text, remedy!("bring a primary up first: {}", Tierce::Status))
            }
            CopyState::Diverged if report.driver_error.is_some() => {
                let next = remedy!("remove the cause; then, {}", reseed());
                (Cause::Diverged, text, next)
            }
            CopyState::Diverged => {
                let can_rewind =
                    matches!(data.reported_lineage(copy_name), Some(Lineage::Diverged { .. }));
                (Cause::Diverged, text, if can_rewind { rewind() } else { reseed() })
            }
            CopyState::Unknown
                if copy_name.node().is_some()
                    && report.role == CopyRole::Unknown
                    && report.driver_error.is_none() =>
            {
                let text = format!("the node {copy_name} does not report its copy of {name}");
                let next =
                    remedy!("start it and its agent; at {}: {}", copy_name.site(), Tierce::Nodes);
                (Cause::StandbyUnfit, text, next)
            }
            CopyState::Primary if report.driver_error.is_some() => {
                let next = remedy!("repair it; at {copy_name}: journalctl -u tierce-agent");
                (Cause::Site, text, next)
            }
            _ if report.driver_error.is_some() && report.streaming => {
                (Cause::StandbyUnfit, text, repair_remedy(copy_name))
            }
            // The primary's own finding names the cause, and must lead the status.
            _ if report.role == CopyRole::Standby
                && !report.streaming
                && self.is_primary_unresponsive(ticket, data) =>
            {
                return None;
            }
            _ if report.driver_error.is_some() && self.awaits_primary(ticket, data, copy_name) => {
                (Cause::StandbyUnfit, text, remedy!("wait for the primary: {}", Tierce::Status))
            }
            _ if report.driver_error.is_some() && report.role == CopyRole::Seeding => {
                let next = remedy!("remove that cause if it remains; another attempt is running");
                (Cause::StandbyUnfit, text, next)
            }
            _ if report.driver_error.is_some() => {
                let next = remedy!(
                    "repair it; only if its data is broken or its log is gone, {}",
                    reseed()
                );
                (Cause::StandbyUnfit, text, next)
            }
            _ if state == CopyState::Primary
                || !is_serving
                || ticket
                    .holder()
                    .is_some_and(|grant| grant.site.as_str() == copy_name.as_str()) =>
            {
                return None;
            }
            CopyState::Standby | CopyState::Synchronous if report.streaming => return None,
            CopyState::Standby | CopyState::Synchronous => {
                let text = format!("the copy of {name} at {copy_name} receives no log");
                (Cause::StandbyUnfit, text, remedy!("check the primary, and the link to it"))
            }
            CopyState::Lagging if data.max_loss.is_zero() && report.streaming => {
                let text =
                    format!("{copy_name} would not take {name} over: it is not synchronous yet");
                let next = if data.max_loss.unit() == Unit::Time {
                    remedy!("wait: {}", Tierce::StatusWatch)
                } else if data.synchronous.contains_key(copy_name) {
                    remedy!("wait until it has applied its log; check its load and its locks")
                } else {
                    remedy!("wait; if it stays so, compare [ticket.data.sites] on all machines")
                };
                (Cause::NoFailover, text, next)
            }
            CopyState::Lagging => {
                let reason = ticket
                    .takeover_loss_of_copy(copy_name, &self.member_state.voting_sites())
                    .err()?;
                let text = format!("{copy_name} would not take {name} over ({detail}): {reason}");
                (Cause::NoFailover, text, remedy!("wait, or check the link between the sites"))
            }
            // A server that crashes after each start has no error between two attempts.
            CopyState::Stopped => {
                let next = remedy!("wait; if it stops again, read its server's log at {copy_name}");
                (Cause::StandbyUnfit, text, next)
            }
            _ => (Cause::StandbyUnfit, text, remedy!("wait: {}", Tierce::StatusWatch)),
        };
        Some(ticket_finding(ticket, Severity::Degraded, cause, text, next))
    }

    /// Reports a stopped primary at the holder. The holder's cluster may not notice, because it
    /// does not monitor resources that are in maintenance.
    fn missing_primary_finding(&self, ticket: &Ticket, data: &ReplicationState) -> Option<Finding> {
        let name = &ticket.name;
        let is_serving = matches!(ticket.ownership, Ownership::Held { handover: None, .. });
        let holder = ticket.holder().map(|grant| grant.site).filter(|_| is_serving);
        let unpromoted = holder.filter(|site| {
            let is_down = |copy: &CopyName| {
                let role = self
                    .current_copy_report(data, copy)
                    .map_or(CopyRole::Unknown, |report| report.role);
                copy.node().is_some() && ![CopyRole::Primary, CopyRole::Unknown].contains(&role)
            };
            data.latest_fork().is_some_and(|head| {
                head.copy.is_at_site(site) && data.primary_demoted && is_down(&head.copy)
            })
        });
        unpromoted.map(|site| {
            let text = format!("no copy of {name} accepts writes");
            let next =
                remedy!("wait for a promotion; if none comes, at {site}: {}", Tierce::Cluster);
            ticket_finding(ticket, Severity::Critical, Cause::NotRunning, text, next)
        })
    }

    /// Returns the command that grants a free ticket to the live site that would lose the least
    /// data.
    pub(super) fn lossy_grant_remedy(&self, ticket: &Ticket) -> Option<Remedy> {
        let sites = self.member_state.voting_sites();
        let loss_amount =
            |site: &MemberName| ticket.takeover_loss_at_site(site, &sites).err()?.loss_to_accept();
        let alive =
            sites.iter().filter(|site| self.member_state.live_site_findings.contains_key(*site));
        // Prefer the last primary on a tie: if the losses are unknown, it probably has the most
        // data.
        let head = ticket.data.as_ref()?.latest_fork();
        let was_standby = |site| head.is_none_or(|head| !head.copy.is_at_site(site));
        let ranked = alive.filter_map(|site| Some((loss_amount(site)?, was_standby(site), site)));
        let (count, _, site) = ranked.min()?;
        Some(ticket.accept_loss_remedy(site, count))
    }

    /// Advises a revoke if the holder's copy cannot be promoted without loss. Used when no other
    /// site can take over.
    pub(super) fn unpromotable_holder_remedy(
        &self,
        ticket: &Ticket,
        holder: &MemberName,
    ) -> Option<Remedy> {
        ticket
            .takeover_loss_at_site(holder, &self.member_state.voting_sites())
            .err()?
            .loss_to_accept()?;
        let name = &ticket.name;
        Some(remedy!(
            "revoke the ticket, then read the status again: {}",
            Tierce::TicketsRevoke(&name)
        ))
    }

    /// Describes the loss that a move or a grant to `to` would cause. Returns `None` if the ticket
    /// has no data.
    pub(super) fn describe_data_loss(&self, ticket: &Ticket, to: &MemberName) -> Option<String> {
        let data = ticket.data.as_ref()?;
        let loss = match ticket.takeover_loss_at_site(to, &self.member_state.voting_sites()) {
            Ok(Some(loss))
            | Err(
                PromotionBlocker::TooFarBehind { loss, .. }
                | PromotionBlocker::Diverged { loss, .. },
            ) => loss.to_string(),
            Ok(None) | Err(_) => "an unknown amount".to_owned(),
        };
        Some(match ticket.holder() {
            Some(_) if !data.primary_stuck => {
                format!("nothing: the move waits for {to}; a failover would lose {loss}")
            }
            _ => loss,
        })
    }
}

fn is_serving_primary(ticket: &Ticket, data: &ReplicationState, copy: &CopyName) -> bool {
    data.was_promoted_last(copy)
        && !data.primary_demoted
        && ticket.holder().is_some_and(|grant| copy.is_at_site(grant.site))
}

fn repair_remedy(copy: &CopyName) -> Remedy {
    remedy!("repair it; then, at {copy}: {}", Tierce::ConfigCheck)
}

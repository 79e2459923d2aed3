//! Keeps the positions of healthy synchronous copies in the voters' memory (D9).
//!
//! A site sends each mark to the voters, and they confirm it. If one of them does not, the site
//! ends the epoch with an entry. So any single voter's mark of the open epoch is recent, and a site
//! that has restarted needs only one answer.

use std::collections::BTreeMap;

use super::{Member, Participation};
use crate::command::{Command, CommandOutcome};
use crate::configuration::Role;
use crate::data::{CopyReport, DataOp, ProgressMark, ProgressMarks, ReplicationState};
use crate::ids::{CopyName, LogIndex, MemberName, TicketId};
use crate::limits::{PROGRESS_CONFIRMATION_TIMEOUT, PROGRESS_REFRESH_INTERVAL};
use crate::message::{Lane, Message};
use crate::registry::{Ownership, Registry, Ticket};
use crate::time::{ClockReadings, VoterTime};

#[derive(Debug, Default)]
pub(super) struct ProgressMemory {
    /// Has only copies that the registry knows.
    tickets: BTreeMap<TicketId, BTreeMap<CopyName, RememberedCopy>>,
    next_refresh_at: VoterTime,
}

#[derive(Debug)]
struct RememberedCopy {
    mark: ProgressMark,
    /// This process has proposed the mark's epoch, and has submitted nothing that ends it.
    is_sending: bool,
    /// The voters that were sent marks of this epoch, and since when each owes a confirmation.
    recipients: BTreeMap<MemberName, Option<VoterTime>>,
}

impl RememberedCopy {
    fn new(mark: ProgressMark) -> Self {
        Self { mark, is_sending: false, recipients: BTreeMap::new() }
    }
}

impl ProgressMemory {
    fn get(&self, ticket: TicketId, copy: &CopyName) -> Option<&RememberedCopy> {
        self.tickets.get(&ticket)?.get(copy)
    }

    fn get_mut(&mut self, ticket: TicketId, copy: &CopyName) -> Option<&mut RememberedCopy> {
        self.tickets.get_mut(&ticket)?.get_mut(copy)
    }

    fn get_or_insert(
        &mut self,
        ticket: TicketId,
        copy: &CopyName,
        mark: ProgressMark,
    ) -> &mut RememberedCopy {
        let copies = self.tickets.entry(ticket).or_default();
        copies.entry(copy.clone()).or_insert_with(|| RememberedCopy::new(mark))
    }
}

impl Member {
    /// Returns the ticket's data with the positions that this member remembers. It leaves out a
    /// local position that the ledger now needs, so that the copy's manager reports it again.
    pub fn replication_state(
        &self,
        now: ClockReadings,
        ticket: &Ticket,
    ) -> Option<ReplicationState> {
        let mut data = ticket.data.as_deref()?.clone();
        for (copy, remembered) in self.progress.tickets.get(&ticket.id).into_iter().flatten() {
            if !copy.is_at_site(&self.settings.name) || self.may_extend_epoch(now, ticket, copy) {
                data.merge_mark(copy, &remembered.mark);
            }
        }
        Some(data)
    }

    /// Returns a clone of the registry with all positions that this member remembers, for views.
    pub fn registry_with_progress(&self) -> Option<Registry> {
        let mut registry = self.registry()?.clone();
        for (ticket, copies) in &self.progress.tickets {
            let Some(data) = registry.replication_state_mut(*ticket) else { continue };
            for (copy, remembered) in copies {
                data.merge_mark(copy, &remembered.mark);
            }
        }
        Some(registry)
    }

    /// Returns an outcome if the command is a report that needs no entry. Otherwise adds the
    /// remembered positions to a report or a promotion.
    pub(super) fn absorb_or_stamp_report(
        &mut self,
        now: ClockReadings,
        command: &mut Command,
    ) -> Option<CommandOutcome> {
        let Command::Data { name, op } = command else { return None };
        let registry =
            self.registry().filter(|_| op.origin_site() == Some(self.settings.name.as_str()))?;
        let (ticket, index) = (registry.ticket_by_name(name)?, registry.last_applied());
        let id = ticket.id;
        match &mut **op {
            DataOp::Report { copy, revision, report, stamp } => {
                let record = ticket.data.as_ref()?.copies.get(copy)?;
                let mark = self
                    .next_mark(ticket, copy, report, index)
                    .filter(|_| record.revision == *revision);
                if let (Some(mark), Some(epoch)) = (mark, record.progress_epoch) {
                    let mut advanced = record.report.clone();
                    mark.update_report(&mut advanced);
                    if stamp.may_skip_ledger
                        && advanced == **report
                        && self.may_extend_epoch(now, ticket, copy)
                    {
                        self.send_mark(now, id, copy, ProgressMark { epoch, ..mark });
                        return Some(CommandOutcome::Done { index, term: None });
                    }
                }
                stamp.marks = self.stop_sending_marks(id, copy);
                // The voters get the first mark before the entry, so no epoch is open without one.
                stamp.new_epoch = mark.map(|mark| mark.epoch);
                self.send_mark(now, id, copy, mark?);
            }
            DataOp::Promote { fork, marks, .. } => *marks = self.stop_sending_marks(id, &fork.copy),
            _ => {}
        }
        None
    }

    /// Returns `None` if the ledger needs the copy's positions, or if the mark would hide a higher
    /// one that the ledger lacks.
    fn next_mark(
        &self,
        ticket: &Ticket,
        copy: &CopyName,
        report: &CopyReport,
        epoch: LogIndex,
    ) -> Option<ProgressMark> {
        let mark = ProgressMark::from_report(epoch, report)?;
        let has_advanced = ticket.data.as_ref()?.copies.get(copy)?.progress_epoch.is_none()
            || self.current_mark(ticket, copy)?.position.offset <= mark.position.offset;
        (has_advanced && self.is_steady(ticket, copy, report)).then_some(mark)
    }

    fn current_mark(&self, ticket: &Ticket, copy: &CopyName) -> Option<ProgressMark> {
        let mark = self.progress.get(ticket.id, copy)?.mark;
        ticket.data.as_ref()?.is_current_mark(copy, &mark).then_some(mark)
    }

    /// The marks must reach a majority, and each site with a copy, which compares them with its own
    /// position (O4).
    fn is_steady(&self, ticket: &Ticket, copy: &CopyName, report: &CopyReport) -> bool {
        let (Some(joined), Some(data), Ownership::Held { site, handover: None, .. }) =
            (&self.joined, &ticket.data, &ticket.ownership)
        else {
            return false;
        };
        let is_reachable =
            |name: &MemberName| *name == self.settings.name || self.peer_hello(name).is_some();
        self.participation == Participation::Active
            && data.is_steady(copy, report)
            && data.latest_fork().is_some_and(|fork| fork.copy.is_at_site(site))
            && joined.active_config.has_reachable_majority(is_reachable)
            && data
                .copies
                .keys()
                .all(|copy| copy.site().parse().is_ok_and(|site| is_reachable(&site)))
    }

    fn may_extend_epoch(&self, now: ClockReadings, ticket: &Ticket, copy: &CopyName) -> bool {
        let record = ticket.data.as_ref().and_then(|data| data.copies.get(copy));
        let is_recent = |sent_at: &VoterTime| now.voter < *sent_at + PROGRESS_CONFIRMATION_TIMEOUT;
        record.zip(self.progress.get(ticket.id, copy)).is_some_and(|(record, remembered)| {
            remembered.is_sending
                && record.progress_epoch == Some(remembered.mark.epoch)
                && remembered.recipients.values().flatten().all(is_recent)
                && remembered.recipients.keys().all(|voter| self.peer_hello(voter).is_some())
                && self.is_steady(ticket, copy, &record.report)
        })
    }

    fn reachable_voters(&self) -> Vec<MemberName> {
        let voters = self.joined.iter().flat_map(|joined| joined.active_config.voters.values());
        voters
            .map(|voter| voter.name.clone())
            .filter(|name| self.peer_hello(name).is_some())
            .collect()
    }

    fn send_mark(
        &mut self,
        now: ClockReadings,
        ticket: TicketId,
        copy: &CopyName,
        mark: ProgressMark,
    ) {
        let voters = self.reachable_voters();
        for voter in &voters {
            let message = Message::Progress { ticket, copy: copy.clone(), mark: Some(mark) };
            self.queue_message(voter, Lane::Stream, message, false);
        }
        let remembered = self.progress.get_or_insert(ticket, copy, mark);
        if remembered.mark.epoch != mark.epoch {
            remembered.recipients.clear();
        }
        (remembered.mark, remembered.is_sending) = (mark, true);
        for voter in voters {
            remembered.recipients.entry(voter).or_default().get_or_insert(now.voter);
        }
    }

    /// Returns the marks for the entry that ends the copy's epoch.
    fn stop_sending_marks(&mut self, ticket: TicketId, copy: &CopyName) -> ProgressMarks {
        if let Some(remembered) = self.progress.get_mut(ticket, copy) {
            remembered.is_sending = false;
        }
        let copies = self.progress.tickets.get(&ticket).into_iter().flatten();
        let known = copies.filter(|(name, _)| is_known_copy(self.registry(), ticket, name));
        ProgressMarks(known.map(|(name, remembered)| (name.clone(), remembered.mark)).collect())
    }

    pub(super) fn handle_progress(
        &mut self,
        from: &MemberName,
        ticket: TicketId,
        copy: CopyName,
        mark: Option<ProgressMark>,
    ) {
        if let Some(mark) = mark.filter(|_| is_known_copy(self.registry(), ticket, &copy)) {
            let known = &mut self.progress.get_or_insert(ticket, &copy, mark).mark;
            if (mark.epoch, mark.position.offset) >= (known.epoch, known.position.offset) {
                *known = mark;
            }
        }
        if let Some(&RememberedCopy { mark, .. }) = self.progress.get(ticket, &copy) {
            let message = Message::RememberedProgress { ticket, copy, mark };
            self.queue_message(from, Lane::Stream, message, false);
        }
    }

    pub(super) fn handle_remembered_progress(
        &mut self,
        from: &MemberName,
        id: TicketId,
        copy: &CopyName,
        mark: ProgressMark,
    ) {
        let Some(ticket) = self.registry().and_then(|registry| registry.ticket(id)) else { return };
        let is_current = ticket.data.as_ref().is_some_and(|data| data.is_current_mark(copy, &mark));
        if is_current && self.current_mark(ticket, copy).is_none() {
            *self.progress.get_or_insert(id, copy, mark) = RememberedCopy::new(mark);
            self.progress.next_refresh_at = VoterTime::default();
        } else if let Some(remembered) = self.progress.get_mut(id, copy)
            && remembered.mark == mark
            && let Some(unconfirmed_since) = remembered.recipients.get_mut(from)
        {
            *unconfirmed_since = None;
        }
    }

    /// Needs no timer of its own, because renewals and heartbeats step the member.
    pub(super) fn refresh_progress_if_due(&mut self, now: ClockReadings) {
        let Some(registry) = self.joined.as_ref().map(|joined| &joined.registry) else { return };
        if self.participation != Participation::Active || now.voter < self.progress.next_refresh_at
        {
            return;
        }
        self.progress.tickets.retain(|ticket, copies| {
            copies.retain(|copy, _| is_known_copy(Some(registry), *ticket, copy));
            !copies.is_empty()
        });
        if self.settings.role == Role::Site && !self.was_caught_up {
            return;
        }
        self.progress.next_refresh_at = now.voter + PROGRESS_REFRESH_INTERVAL;
        if self.settings.role == Role::Arbitrator {
            return;
        }
        let open_epochs = registry.tickets().flat_map(|ticket| {
            let copies = ticket.data.iter().flat_map(|data| &data.copies);
            copies
                .filter(|(_, copy)| copy.progress_epoch.is_some())
                .map(|(name, _)| (ticket.id, name.clone()))
        });
        for (ticket, copy) in open_epochs.collect::<Vec<_>>() {
            self.refresh_epoch(now, ticket, copy);
        }
    }

    /// Asks for a missing mark, repeats a local one for voters that have restarted, or saves it.
    fn refresh_epoch(&mut self, now: ClockReadings, id: TicketId, copy: CopyName) -> Option<()> {
        let ticket = self.registry()?.ticket(id)?;
        match self.current_mark(ticket, &copy) {
            None => {
                for voter in self.reachable_voters() {
                    let message = Message::Progress { ticket: id, copy: copy.clone(), mark: None };
                    self.queue_message(&voter, Lane::Stream, message, false);
                }
            }
            Some(_) if !copy.is_at_site(&self.settings.name) => {}
            Some(mark) if self.may_extend_epoch(now, ticket, &copy) => {
                self.send_mark(now, id, &copy, mark);
            }
            Some(_) => {
                let (name, revision) =
                    (ticket.name.clone(), ticket.data.as_ref()?.copy_revision(&copy));
                let marks = self.stop_sending_marks(id, &copy);
                let op = Box::new(DataOp::SaveProgress { copy, revision, marks });
                self.submit_internal_command(now, Command::Data { name, op });
            }
        }
        Some(())
    }
}

fn is_known_copy(registry: Option<&Registry>, ticket: TicketId, copy: &CopyName) -> bool {
    let data = registry.and_then(|registry| registry.ticket(ticket)?.data.as_ref());
    data.is_some_and(|data| data.copies.contains_key(copy))
}

//! Stores the sites' reports ([`crate::report`]) in the registry, and looks them up.

use super::{Registry, RegistryEvent, SkipReason, Ticket};
use crate::endpoints::EndpointReport;
use crate::entry::ResolvedAttributeScope;
use crate::ids::{LogIndex, MemberName, TicketId};
use crate::limits::{MAX_CREDENTIALS, MAX_EVACUATION_LOCKS, MAX_TRAIL_ENTRIES, MAX_VOTERS};
use crate::report::{Fault, SiteReport, SiteUpdate, StartReport, TicketRecord, TicketUpdate};
use crate::trail::{ChangeRecord, TrailEntry};

impl Registry {
    /// Returns the last report of a site. It is out of date if the site has no session.
    pub fn site_report(&self, site: &MemberName) -> Option<&SiteReport> {
        self.site(site)?.report.as_deref()
    }

    /// The newest records of the audit trail, oldest first.
    pub fn trail(&self) -> &[TrailEntry] {
        &self.trail
    }

    pub(super) fn append_to_trail(
        &mut self,
        index: LogIndex,
        record: &ChangeRecord,
    ) -> Result<RegistryEvent, SkipReason> {
        if !record.is_within_bounds() {
            return Err(SkipReason::ValueTooLong);
        }
        // A site repeats a record if it does not know whether the ledger has taken it.
        if self.trail.iter().any(|entry| entry.record == *record) {
            return Err(SkipReason::AlreadyRecorded);
        }
        if self.trail.len() >= MAX_TRAIL_ENTRIES {
            self.trail.remove(0);
        }
        self.trail.push(TrailEntry { index, record: record.clone() });
        Ok(RegistryEvent::ChangeRecorded(Box::new(record.clone())))
    }

    /// The records of removed sites go only when there are many, because a site that is admitted
    /// again is removed first, and must keep its declared state and its attributes.
    pub(super) fn prune_removed_sites(&mut self) {
        if self.sites.len() > 2 * MAX_VOTERS {
            self.sites.retain(|name, _| self.configuration.member_id(name).is_some());
        }
    }

    pub(super) fn update_site_record(
        &mut self,
        site: &MemberName,
        update: &SiteUpdate,
    ) -> Result<RegistryEvent, SkipReason> {
        if !update.is_within_bounds() {
            return Err(SkipReason::ValueTooLong);
        }
        if !self.voting_site_names().contains(site) {
            return Err(SkipReason::NoSuchSite(site.clone()));
        }
        let record = self.sites.entry(site.clone()).or_default();
        let locks = &mut record.evacuation_locks;
        match update {
            SiteUpdate::Report(report) => record.report = Some(Box::new(report.clone())),
            SiteUpdate::EvacuationLock { id, note: None } => _ = locks.remove(id),
            SiteUpdate::EvacuationLock { id, note: Some(note) } => {
                if locks.len() >= MAX_EVACUATION_LOCKS && !locks.contains_key(id) {
                    return Err(SkipReason::TooManyEvacuations);
                }
                locks.insert(*id, note.clone());
            }
        }
        Ok(RegistryEvent::RecordUpdated { scope: ResolvedAttributeScope::Site(site.clone()) })
    }

    pub(super) fn update_ticket_record(
        &mut self,
        ticket: TicketId,
        site: &MemberName,
        update: &TicketUpdate,
    ) -> Result<RegistryEvent, SkipReason> {
        if !update.is_within_bounds() {
            return Err(SkipReason::ValueTooLong);
        }
        let sites = self.voting_site_names();
        if !sites.contains(site) {
            return Err(SkipReason::NoSuchSite(site.clone()));
        }
        let records = &mut self.ticket_mut(ticket)?.records;
        let record = records.entry(site.clone()).or_default();
        let previous_lapse = record.last_lapse;
        match update.clone() {
            TicketUpdate::Start(start) => record.start = start,
            TicketUpdate::Fault(fault) => record.fault = fault,
            TicketUpdate::ProbeFailure(failure) => record.probe_failure = failure,
            TicketUpdate::Samba(samba) => record.samba = samba,
            TicketUpdate::Endpoints(report) => record.endpoints = Some(report),
            TicketUpdate::Diverged(diverged) => record.diverged = diverged,
            TicketUpdate::Evacuated(evacuated) => record.evacuated = evacuated,
            TicketUpdate::Lapse(lapse) => record.last_lapse = Some(lapse),
            TicketUpdate::DrilledAt(seconds) => record.drilled_at = Some(seconds),
            TicketUpdate::Credential(name, None) => _ = record.credentials.remove(&name),
            TicketUpdate::Credential(name, Some(credential)) => {
                if record.credentials.get(&name).is_some_and(|known| *known != credential) {
                    return Err(SkipReason::CredentialExists(name));
                }
                if record.credentials.len() >= MAX_CREDENTIALS {
                    return Err(SkipReason::TooManyCredentials);
                }
                record.credentials.insert(name, credential);
            }
            TicketUpdate::Moved { to, took_ms } => _ = record.move_durations_ms.insert(to, took_ms),
        }
        // Entries for sites that no longer vote are dropped only when the map is full, because such
        // a site may become a voter again.
        if record.move_durations_ms.len() > MAX_VOTERS {
            record.move_durations_ms.retain(|to, _| sites.contains(to));
        }
        if **record == TicketRecord::default() {
            records.remove(site);
        }
        if records.len() > MAX_VOTERS {
            records.retain(|site, _| sites.contains(site));
        }
        Ok(match update {
            TicketUpdate::Start(None) => RegistryEvent::StartCleared { ticket, site: site.clone() },
            TicketUpdate::Credential(..) => RegistryEvent::CredentialsChanged { ticket },
            // A site repeats a report whose outcome it does not know.
            TicketUpdate::Lapse(lapse) if previous_lapse != Some(*lapse) => {
                RegistryEvent::Lapsed { ticket, site: site.clone(), lapse: *lapse }
            }
            _ => RegistryEvent::RecordUpdated {
                scope: ResolvedAttributeScope::TicketAt(ticket, site.clone()),
            },
        })
    }
}

impl Ticket {
    pub fn start_report(&self, site: &MemberName) -> Option<StartReport> {
        self.records.get(site)?.start.clone()
    }

    /// Returns the fault that a site has reported. It is out of date if the site has no session.
    pub fn reported_fault(&self, site: &MemberName) -> Option<Fault> {
        self.records.get(site)?.fault.clone()
    }

    pub fn endpoint_report(&self, site: &MemberName) -> Option<&EndpointReport> {
        self.records.get(site)?.endpoints.as_ref()
    }

    /// Returns the failure that a site's probes have found under the ticket's latest grant. It is
    /// out of date if the site has no session.
    pub fn reported_probe_failure(&self, site: &MemberName) -> Option<&Fault> {
        let failure = self.records.get(site)?.probe_failure.as_ref();
        failure.filter(|failure| failure.term() == Some(self.last_term))
    }

    /// Returns the time of the last passed drill, in seconds since 1970.
    pub fn last_drill_time(&self) -> Option<u64> {
        self.records.values().filter_map(|record| record.drilled_at).max()
    }
}

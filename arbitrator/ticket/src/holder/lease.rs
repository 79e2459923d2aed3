//! Leases: renewals sent, answers counted, and the deadlines that follow from them (R12, R15).

use std::time::Duration;

use super::{HeldTicket, Holder, Request};
use crate::ids::{ConfigIndex, MemberId, RenewalSeq};
use crate::limits;
use crate::message::{Answer, Refused, Renew, Verdict};
use crate::quorum;
use crate::registry::Registry;
use crate::rules;
use crate::time::HolderTime;

impl Holder {
    /// A voter's answer. Answers to renewals that are not open, or of another session, are ignored.
    pub fn answered(&mut self, now: HolderTime, voter: MemberId, answer: &Answer) {
        if Some(answer.session) != self.session || !self.voters.contains(&voter) {
            return;
        }
        let Some(lease) = self.leases.get_mut(&voter) else { return };
        let Some(at) = lease.sent.iter().position(|(seq, _)| *seq == answer.seq) else { return };
        let (_, sent) = lease.sent[at];
        lease.sent.drain(..=at);
        lease.rtt = Some(now.since(sent));
        if let Some(finding) = self.audit.sample(voter, sent, now, answer.clock) {
            self.findings.push_back(finding);
        }
        let mut named = Vec::new();
        match &answer.verdict {
            Verdict::Promised { promise, revoking, .. } => {
                let from = rules::r12_lease_start(sent, now);
                let end = from + self.timing.holder_time_of(*promise);
                for (ticket, term) in revoking.iter().take(limits::MAX_REVOKING) {
                    if let Some(h) = self.tickets.get_mut(ticket)
                        && h.term == *term
                    {
                        h.frozen.entry(voter).or_insert(lease.until);
                        named.push(*ticket);
                    }
                }
                lease.until = lease.until.max(Some(end));
                lease.last_refusal = None;
                lease.renewals.promised += 1;
            }
            Verdict::Refused(why) => {
                lease.last_refusal = Some(*why);
                lease.renewals.refused += 1;
            }
        }
        if let Verdict::Promised { config_index, .. } = &answer.verdict {
            self.name_configuration(*config_index);
        }
        for ticket in named {
            self.wake(ticket);
        }
        self.reckon();
    }

    /// Promises of an earlier generation must not start services in a new generation, which may not
    /// be on disk yet.
    pub(crate) fn forget_promises(&mut self) {
        self.leases.clear();
        (self.inherited, self.deadline) = (None, None);
    }

    /// Notes that some member's log has a configuration at `index`. If this member has committed
    /// another entry there, that configuration can never be committed. No quorum of it can decide
    /// anything, so it is ignored.
    pub(super) fn name_configuration(&mut self, index: ConfigIndex) {
        if !rules::r12_own_ledger_decides(index, self.settled) {
            self.newest_named = self.newest_named.max(index);
        }
    }

    /// Notes that more entries are committed here.
    pub(super) fn note_final(&mut self, registry: &Registry) {
        self.settled = registry.applied();
        self.settled_config = registry.config_index();
        let overtaken = rules::r12_own_ledger_decides(self.newest_named, self.settled)
            && self.newest_named > self.settled_config;
        if overtaken {
            self.newest_named = self.settled_config;
            self.reckon();
        }
    }

    /// R12: computes D from the leases, using the newest configuration that any answer named. D
    /// does not change while this member lacks that configuration.
    pub(super) fn reckon(&mut self) {
        let newest = self.newest_named.max(self.settled_config);
        if rules::r12_awaits_configuration(newest, self.config_index) {
            return;
        }
        let majority = quorum::reached_by_majority(&self.voters, |v| {
            self.leases.get(&v).and_then(|l| l.until)
        });
        let own = rules::r12_deadline(majority, self.leases.values().filter_map(|l| l.until));
        self.deadline = own.max(self.inherited);
    }

    pub(super) fn ticket_deadline(&self, h: &HeldTicket) -> Option<HolderTime> {
        if h.frozen.is_empty() {
            return self.deadline;
        }
        if h.capped.is_some() {
            return h.capped;
        }
        let own = quorum::reached_by_majority(&self.voters, |v| match h.frozen.get(&v) {
            Some(frozen) => *frozen,
            None => self.leases.get(&v).and_then(|l| l.until),
        });
        own.max(self.inherited).min(self.deadline)
    }

    /// D − W − B of a ticket with this stop budget (R14).
    pub(super) fn stop_at(&self, budget: Duration, deadline: Option<HolderTime>) -> HolderTime {
        let budget = budget.min(self.timing.stop_budget);
        deadline.map_or(HolderTime::default(), |d| {
            d.minus(self.timing.watchdog_stretched()).minus(budget)
        })
    }

    pub(super) fn renew(&mut self, now: HolderTime, registry: &Registry) {
        let Some(session) = self.session else {
            if now >= self.next_open {
                self.next_open = now + self.timing.renew_every;
                if !self.leaving && self.is_able(now) && self.distrusted.is_none() {
                    // An earlier session of this site belongs to a process that has ended. The site
                    // guarantees that; a single node does so by locking its data directory.
                    self.requests.push_back(Request::Open(registry.session_of(&self.site)));
                }
            }
            return;
        };
        if now < self.next_renewal {
            return;
        }
        self.next_renewal = now + self.timing.renew_every;
        if !rules::r15_may_renew(self.is_able(now)) || self.distrusted.is_some() {
            return; // R15
        }
        let fenced = self.leases.values().any(|l| l.last_refusal == Some(Refused::Fenced));
        let taken = registry.session(session).map_or(0, |s| s.taken.len());
        let crowded = taken >= limits::MAX_TAKEN;
        if (fenced || crowded) && now >= self.next_open && !self.leaving {
            // A minority has fenced this session and refuses it for good. Or the session has lost
            // many tickets to forced revokes, and every answer names them. A new session fixes
            // both.
            self.next_open = now + self.timing.renew_every * 2;
            self.supersede = Some(session);
            self.requests.push_back(Request::Open(Some(session)));
        }
        let renew = Renew { session, seq: self.next_seq };
        self.next_seq = RenewalSeq(self.next_seq.0 + 1);
        for v in &self.voters {
            let lease = self.leases.entry(*v).or_default();
            if lease.sent.len() >= limits::MAX_OPEN_RENEWALS {
                lease.sent.pop_front();
            }
            lease.sent.push_back((renew.seq, now));
            lease.renewals.sent += 1;
        }
        self.requests.push_back(Request::Renew(renew));
    }
}

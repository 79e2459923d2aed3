//! Digests of the state that determines a holder's future. The model checker compares them.
//!
//! Instants are relative to now, and all past instants are equal. Two holders with the same digest
//! behave the same from here on. The code lists every field, so that a new field must either be
//! hashed or be marked as irrelevant.

use std::hash::{Hash, Hasher};

use super::{HeldTicket, Holder, ServicePhase, VoterLease};
use crate::ids::MemberId;
use crate::time::HolderTime;

impl Holder {
    /// Hashes all state except what belongs to a single voter.
    pub fn hash_state(&self, now: HolderTime, hasher: &mut impl Hasher) {
        let Self {
            site: _,
            incarnation,
            timing,
            voters,
            local_config_index: config_index,
            newest_known_config_index: newest_known_config,
            applied_index: _, // covered by the ledger's digest
            committed_config_index: committed_config,
            session,
            session_to_supersede,
            carried_over_deadline: inherited_deadline,
            lease_deadline,
            announced_deadline,
            leases_by_voter: _, // covered by `hash_voter_state`
            held_tickets: tickets,
            incoming_move_tickets: prepared_tickets,
            locally_revoked_tickets: locally_revoked,
            next_renewal_seq: _, // the absolute value does not affect behaviour
            next_renewal_at,
            earliest_retry_at: _, // covered by `hash_retry_state`
            session_opened_at: _,
            next_session_request_at,
            last_healthy_at: _, // the model refreshes it before each tick
            clock_audit: _,     // inactive, because the model sends no clock readings
            suspected_pause: _,
            distrusts_clock: _,
            out_of_service_reason,
            is_leaving,
            has_left,
            tickets_checked_each_tick: _, // follows from each ticket's `wake_condition`
            parked_count_by_stop_budget: _,
            release_retries: _,
            queued_commands: _, // drained after each call
            queued_requests: _,
            clock_deviations: _,
            // Only a member sets it, and the model has holders without one.
            previous_lease: _,
        } = self;
        let remaining = |t: Option<HolderTime>| t.map(|t| t.since(now));
        (incarnation, voters.len(), timing.promise, config_index).hash(hasher);
        newest_known_config.max(committed_config).hash(hasher);
        (session, session_to_supersede, remaining(*inherited_deadline), remaining(*lease_deadline))
            .hash(hasher);
        (
            lease_deadline == announced_deadline,
            prepared_tickets,
            locally_revoked,
            out_of_service_reason.is_some(),
            is_leaving,
            has_left,
        )
            .hash(hasher);
        (next_renewal_at.since(now), next_session_request_at.since(now)).hash(hasher);
        for (id, ticket) in tickets {
            let HeldTicket {
                term,
                stop_budget,
                runs_without_lease,
                phase,
                lease_ends_before_revoke: frozen_leases,
                fixed_revoke_deadline: final_deadline,
                release_requested_at,
                announced_deadline: ticket_deadline,
                wake_condition: parked_until,
            } = ticket;
            let phase = match phase {
                ServicePhase::Inherited => 0_u8,
                ServicePhase::Stopped => 1,
                ServicePhase::Running => 2,
                ServicePhase::Stopping => 3,
            };
            (
                id,
                term,
                stop_budget,
                runs_without_lease,
                phase,
                frozen_leases.len(),
                remaining(*final_deadline),
            )
                .hash(hasher);
            let retry_interval = self.timing.response_timeout();
            release_requested_at.map(|t| now.since(t).min(retry_interval)).hash(hasher);
            (*ticket_deadline == self.ticket_deadline(ticket), parked_until.is_some()).hash(hasher);
        }
    }

    /// Hashes the state that decides when `voter` gets a retry (S1). A model may leave it out if a
    /// periodic renewal is due after each of its ticks anyway.
    pub fn hash_retry_state(&self, now: HolderTime, voter: MemberId, hasher: &mut impl Hasher) {
        let overdue_at = self.leases_by_voter.get(&voter).and_then(|lease| lease.overdue_at);
        let (earliest, end) = (self.earliest_retry_at, self.retries_end_at());
        let remaining = [overdue_at.unwrap_or_default(), earliest, end].map(|t| t.since(now));
        (remaining, earliest < end).hash(hasher);
    }

    /// Hashes the holder's state for one voter: its lease, and the earlier lease ends that apply to
    /// tickets under a forced revoke.
    pub fn hash_voter_state(&self, now: HolderTime, voter: MemberId, hasher: &mut impl Hasher) {
        let remaining = |t: Option<HolderTime>| t.map(|t| t.since(now));
        self.voters.contains(&voter).hash(hasher);
        if let Some(VoterLease {
            pending_renewals: _,
            overdue_at: _, // covered by `hash_retry_state`
            expires_at,
            rtt: _,
            last_refusal,
            renewal_counts: _,
        }) = self.leases_by_voter.get(&voter)
        {
            // `pending_renewals` is left out, because it corresponds to the messages in flight,
            // which the caller compares.
            (remaining(*expires_at), last_refusal.map(|r| r as u8)).hash(hasher);
        }
        for (id, ticket) in &self.held_tickets {
            if let Some(expires_at) = ticket.lease_ends_before_revoke.get(&voter) {
                (id, remaining(*expires_at)).hash(hasher);
            }
        }
    }
}

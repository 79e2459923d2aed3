//! The commands with which an operator makes a site decide without a majority. The site then founds
//! a new generation in which it is the only voter.
//!
//! - After a disaster (`RecoverAlone`) the others are no longer members. The agent revokes their
//!   certificates, and a member stops when it learns of that (`Input::CertificatesRevoked`).
//! - After a forced grant in a pair (`ForceGrant`) the other site is a learner. When it returns it
//!   receives the new ledger, stops what it has lost, and votes again.

use tierce_remedy::{Remedy, Tierce, Verb, remedy};

use super::commands::build_refusal;
use super::{JoinedState, Member, Participation};
use crate::command::{Command, CommandOutcome, Refusal, RefusalCode};
use crate::configuration::Role;
use crate::entry::FenceTarget;
use crate::holder::Holder;
use crate::ids::{LogIndex, TicketName};
use crate::ledger::{DurableLedger, HardState, Ledger, Snapshot};
use crate::registry::{ActiveGrant, Ownership, Registry, Ticket};
use crate::report::TicketUpdate;
use crate::signature::SignatureScheme;
use crate::time::ClockReadings;
use crate::timing::format_exact_duration;

fn refuse_wrong_state<T>(
    reason: impl Into<String>,
    remedy: impl Into<Remedy>,
) -> Result<T, Refusal> {
    Err(build_refusal(RefusalCode::WrongState, reason, remedy))
}

fn unknown_ticket_refusal(name: &TicketName) -> Refusal {
    build_refusal(RefusalCode::NotFound, format!("there is no ticket {name}"), Tierce::Tickets)
}

impl Member {
    /// Returns `None` if the command has to go to the leader.
    pub(super) fn try_decide_locally(
        &mut self,
        now: ClockReadings,
        command: &Command,
    ) -> Option<CommandOutcome> {
        let result = match command {
            Command::RecoverAlone => self.recover_alone(now),
            Command::ForceGrant { name } => self.force_grant(now, name),
            Command::LocalRevoke { name } => self.revoke_locally(name),
            _ => Err(self.refusal_until_peer_rejoins(command)?),
        };
        Some(result.map_or_else(CommandOutcome::Refused, |index| CommandOutcome::Done {
            index,
            term: None,
        }))
    }

    pub(super) fn no_quorum_remedy(&self) -> Remedy {
        if self.joined.as_ref().is_some_and(JoinedState::is_two_site_cluster) {
            remedy!(
                "decisions need both sites; without the other one, add --force to {} \
                 or revoke (docs/how-to/two-sites.md)",
                Verb::TicketsGrant
            )
        } else {
            remedy!(
                "{} shows who is missing; decisions need a majority; if the others are gone \
                 for good: {}",
                Tierce::Status,
                Tierce::SitesGoAlone
            )
        }
    }

    fn recover_alone(&mut self, now: ClockReadings) -> Result<LogIndex, Refusal> {
        let joined = self.require_site_in_service()?;
        if let Some(leader) = &self.leader {
            let remedy =
                remedy!("remove lost members one by one: {}", Tierce::SitesRemove(&"NAME"));
            return refuse_wrong_state(
                format!("the cluster has a majority, led by {leader}"),
                remedy,
            );
        }
        self.require_leases_expired(now, joined)?;
        let registry = joined.registry_with_uncommitted(&*self.signing.scheme).into_single_member(
            joined.local_id,
            joined.ledger.raft_term(),
            now.wall_ms,
        );
        self.start_generation(now, registry)
    }

    fn force_grant(&mut self, now: ClockReadings, name: &TicketName) -> Result<LogIndex, Refusal> {
        let (joined, site) = (self.require_site_in_service()?, &self.settings.name);
        if self.leader.is_some() && !joined.is_alone_after_forced_grant() {
            let remedy = remedy!("leave --force out; if the link has only just failed, try again");
            return refuse_wrong_state("the cluster has a majority", remedy);
        }
        if !joined.is_two_site_cluster() {
            let reason = "--force is for two sites without an arbitrator: the other members may \
                        have a majority";
            let remedy = remedy!("if they are gone for good: {}", Tierce::SitesGoAlone);
            return Err(build_refusal(RefusalCode::Unsafe, reason, remedy));
        }
        let registry = joined.registry_with_uncommitted(&*self.signing.scheme);
        let ticket = registry.ticket_by_name(name).ok_or_else(|| unknown_ticket_refusal(name))?;
        if !ticket.policy.preferred_sites.is_empty()
            && !ticket.policy.preferred_sites.contains(site)
        {
            let reason = format!("the policy of {name} does not name {site}");
            return refuse_wrong_state(reason, remedy!("force it at the other site"));
        }
        self.require_leases_expired(now, joined)?;
        let (ticket, founder) = (ticket.id, (joined.local_id, self.settings.incarnation));
        let registry =
            registry.with_forced_grant(founder, ticket, joined.ledger.raft_term(), now.wall_ms);
        let index = self.start_generation(now, registry)?;
        if let Some(holder) = self.holder_mut() {
            holder.set_locally_revoked(ticket, false);
        }
        Ok(index)
    }

    /// Stops the ticket's services here. This must not found a generation, which could overrule the
    /// forced grant that the operator enters next at the other site.
    fn revoke_locally(&mut self, name: &TicketName) -> Result<LogIndex, Refusal> {
        let joined = self.require_site_in_service()?;
        let ticket =
            joined.registry.ticket_by_name(name).ok_or_else(|| unknown_ticket_refusal(name))?;
        let Some(ActiveGrant { site, .. }) = ticket.holder() else {
            return refuse_wrong_state(format!("{name} is not held by any site"), Tierce::Tickets);
        };
        if *site != self.settings.name {
            let remedy = remedy!("at {site}: {}", Tierce::TicketsRevokeForce(&name));
            return refuse_wrong_state(
                format!("{site} holds {name}, and only {site} can stop it"),
                remedy,
            );
        }
        let (ticket, index) = (ticket.id, joined.registry.last_applied());
        if let Some(holder) = self.holder_mut() {
            holder.set_locally_revoked(ticket, true);
        }
        Ok(index)
    }

    /// Refuses commands that are unsafe while the other site of a pair has not rejoined after a
    /// forced grant. That site may have forced a grant too, and could assign the same ticket or
    /// member ids differently. A move to it would stop the service with nobody to take over.
    fn refusal_until_peer_rejoins(&self, command: &Command) -> Option<Refusal> {
        let registry = self.registry()?;
        let other = &registry.configuration().site_lagging_after_forced_grant()?.1.name;
        let refused = match command {
            Command::SetTicket { name, .. } => registry.ticket_by_name(name).is_none(),
            Command::Admit { name, .. } => name != other,
            Command::Grant { to, .. } | Command::Move { to, .. } | Command::HandOver { to, .. } => {
                to == other
            }
            Command::RemoveTicket { .. } => true,
            _ => false,
        };
        refused.then(|| {
            let reason = format!("{other} has not rejoined since a forced grant");
            let remedy =
                remedy!("wait for it; if it is gone for good: {}", Tierce::SitesRemove(&other));
            build_refusal(RefusalCode::WrongState, reason, remedy)
        })
    }

    fn require_site_in_service(&self) -> Result<&JoinedState, Refusal> {
        match (&self.joined, &self.participation) {
            (None, _) => refuse_wrong_state("this member has no cluster yet", Tierce::Status),
            (_, Participation::OutOfService(alarm)) => {
                refuse_wrong_state(format!("this member takes no part: {alarm}"), Tierce::Status)
            }
            _ if self.settings.role != Role::Site => refuse_wrong_state(
                "an arbitrator cannot go on alone",
                remedy!("ask the agent of a site"),
            ),
            (Some(joined), _) => Ok(joined),
        }
    }

    /// Refuses while a lease of the old cluster may still run: either this site's own lease, or one
    /// that it has promised to another site.
    fn require_leases_expired(
        &self,
        now: ClockReadings,
        joined: &JoinedState,
    ) -> Result<(), Refusal> {
        let local_lease = joined
            .holder
            .as_ref()
            .and_then(Holder::lease_deadline)
            .filter(|_| !joined.is_alone_after_forced_grant());
        let local_lease = local_lease.map(|d| d.since(now.holder));
        let others = joined.registry.open_sessions().filter(|(_, s)| s.site != self.settings.name);
        let others = others.map(|(id, _)| {
            joined.promises.earliest_fence_time(FenceTarget::Session(id)).since(now.voter)
        });
        others.chain(local_lease).max().filter(|remaining| !remaining.is_zero()).map_or(
            Ok(()),
            |remaining| {
                let reason = format!(
                    "a lease of the old cluster may still run for {}",
                    format_exact_duration(remaining)
                );
                refuse_wrong_state(reason, remedy!("try again after that"))
            },
        )
    }

    /// Replaces the ledger by a new one that starts from a snapshot of `registry`. Refuses if
    /// `registry` is `None`, which means that this member is no voter.
    fn start_generation(
        &mut self,
        now: ClockReadings,
        registry: Option<Registry>,
    ) -> Result<LogIndex, Refusal> {
        let (Some(registry), Some((_, local_id))) = (registry, self.cluster_and_member_id()) else {
            return refuse_wrong_state("this member does not vote", Tierce::Sites);
        };
        let (index, raft_term) =
            (registry.last_applied(), registry.configuration().generation.first_raft_term());
        let snapshot = Snapshot {
            last_index: index,
            last_raft_term: raft_term,
            configuration: registry.configuration().clone(),
            config_index: registry.config_index(),
            state: registry.to_bytes(),
        };
        let hard_state = HardState { raft_term, voted_for: None, commit_hint: index };
        let durable = DurableLedger { hard_state, snapshot: Some(snapshot), entries: Vec::new() };
        let settings = self.ledger_settings(local_id, &registry.configuration().timing);
        if let Some(joined) = &mut self.joined {
            // The new ledger's first effect replaces the registry.
            joined.ledger = Ledger::new(settings, durable, now.voter);
            joined.ledger.expire_election_timer(now.voter);
            joined.failover.set_leadership(now.voter, None);
            joined.leader_noop_index = None;
            joined.holder.iter_mut().for_each(Holder::forget_promises);
        }
        self.set_leader(None);
        // Writes in flight hold records of the old ledger, so they must not count as progress of
        // the new one. The checkpoint below writes the whole new ledger.
        self.journal_progress.ledger_record_count = 0;
        for batch in &mut self.journal_progress.pending_writes {
            batch.ledger_record_count = 0;
        }
        self.participation = Participation::Active;
        self.checkpoint_due = true;
        Ok(index)
    }

    /// Restores the vote of the site that a forced grant left behind, once it has caught up.
    pub(super) fn restore_vote_of_rejoined_site(&mut self, now: ClockReadings) {
        let Some(joined) = self.joined.as_mut().filter(|joined| joined.is_ready_leader()) else {
            return;
        };
        let Some((other, _)) = joined.ledger.configuration().0.site_lagging_after_forced_grant()
        else {
            return;
        };
        let caught_up = joined
            .ledger
            .follower_progress(other)
            .is_some_and(|p| p.0 >= joined.ledger.commit_index());
        if caught_up && !self.commands.has_membership_change() {
            let mut restored = joined.ledger.configuration().0.clone();
            restored.voters.append(&mut restored.learners);
            // The ledger refuses while R11 requires a wait. A later step tries again.
            let _ = joined.ledger.propose_configuration(now.voter, now.wall_ms, restored);
        }
    }

    /// Asks the leader to mark as diverged the tickets that both sites of a pair have held. Only
    /// the site whose generation was overruled knows which tickets these are.
    pub(super) fn submit_divergences(&mut self, now: ClockReadings) {
        let Some(joined) = &self.joined else { return };
        let mark = |t: &Ticket| {
            Command::from_ticket_update(&t.name, &self.settings.name, TicketUpdate::Diverged(true))
        };
        let marks: Vec<_> = joined
            .unrecorded_divergences
            .iter()
            .filter_map(|id| joined.registry.ticket(*id))
            .map(mark)
            .collect();
        for command in marks {
            self.submit_internal_command(now, command);
        }
    }

    /// Asks the leader to record the revokes that this site has carried out alone.
    pub(super) fn submit_local_revokes(&mut self, now: ClockReadings) {
        let (Some(registry), Some(holder)) = (self.registry(), self.holder()) else { return };
        // If the leader is of a newer generation, it may have granted the ticket by force. Wait for
        // its registry, because the revoke would otherwise end that new grant.
        let leader_generation = self.ledger().map(|ledger| ledger.raft_term().generation());
        if leader_generation > Some(registry.configuration().generation) {
            return;
        }
        let tickets = holder.locally_revoked_tickets().filter_map(|id| registry.ticket(id));
        let open =
            tickets.filter(|t| matches!(t.ownership, Ownership::Held { handover: None, .. }));
        let names: Vec<TicketName> = open.map(|t| t.name.clone()).collect();
        for name in names {
            let note = "revoked with --force".to_owned();
            self.submit_internal_command(now, Command::Revoke { name, note });
        }
    }
}

impl JoinedState {
    fn is_two_site_cluster(&self) -> bool {
        self.ledger.configuration().0.is_two_sites_without_arbitrator()
            && self.ledger.committed_configuration().0.is_two_sites_without_arbitrator()
    }

    pub(super) fn is_alone_after_forced_grant(&self) -> bool {
        self.ledger
            .configuration()
            .0
            .site_lagging_after_forced_grant()
            .is_some_and(|(other, _)| other != self.local_id)
    }

    /// Returns a copy of the registry with the whole log applied. Uncommitted entries are included,
    /// because the others may have committed them without this member's knowledge.
    fn registry_with_uncommitted(&self, scheme: &dyn SignatureScheme) -> Registry {
        let mut registry = self.registry.clone();
        for entry in
            self.ledger.entries_between(registry.last_applied().next(), self.ledger.last_index())
        {
            registry.verify_and_apply_entry(entry, scheme);
        }
        registry
    }
}

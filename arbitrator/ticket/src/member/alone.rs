//! An operator tells a site to decide without a majority. The site founds a new generation in which
//! it is the only voter.
//!
//! - After a disaster (`GoAlone`) the others are no longer members. The agent revokes their
//!   certificates, and a member stops when it learns of that (`Input::Revoked`).
//! - After a forced grant in a pair (`ForceGrant`) the other site is a learner. When it returns it
//!   receives the new ledger, stops what it has lost, and votes again.

use tierce_remedy::{Remedy, Tierce, Verb, remedy};

use super::commands::refuse;
use super::{Formed, Member, Standing};
use crate::command::{Command, Outcome, Refusal, RefusalCode};
use crate::configuration::Role;
use crate::entry::FenceTarget;
use crate::holder::Holder;
use crate::ids::{LogIndex, TicketName};
use crate::ledger::{HardState, Ledger, LedgerDurable, Snapshot};
use crate::registry::{Holding, Registry, Ticket};
use crate::report::TicketUpdate;
use crate::signature::Scheme;
use crate::time::Now;
use crate::timing::show;

fn not_now<T>(what: impl Into<String>, next: impl Into<Remedy>) -> Result<T, Refusal> {
    Err(refuse(RefusalCode::NotNow, what, next))
}

fn no_such(name: &TicketName) -> Refusal {
    refuse(RefusalCode::NoSuch, format!("there is no ticket {name}"), Tierce::Tickets)
}

impl Member {
    /// Answers the commands that need no leader. `None`: the command takes the usual way.
    pub(super) fn decide_alone(&mut self, now: Now, command: &Command) -> Option<Outcome> {
        let done = match command {
            Command::GoAlone => self.go_alone(now),
            Command::ForceGrant { name } => self.force_grant(now, name),
            Command::LocalRevoke { name } => self.local_revoke(name),
            _ => Err(self.needs_both_sites(command)?),
        };
        Some(done.map_or_else(Outcome::Refused, |index| Outcome::Done { index, term: None }))
    }

    /// What an operator can do when there is no majority.
    pub(super) fn way_without_majority(&self) -> Remedy {
        if self.formed.as_ref().is_some_and(Formed::is_pair) {
            remedy!(
                "decisions need both sites; without the other one, add --force to {} \
                 or revoke (docs/two-sites.md)",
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

    fn go_alone(&mut self, now: Now) -> Result<LogIndex, Refusal> {
        let f = self.working_site()?;
        if let Some(leader) = &self.leader {
            let next = remedy!("remove lost members one by one: {}", Tierce::SitesRemove(&"NAME"));
            return not_now(format!("a majority is at work, led by {leader}"), next);
        }
        self.leases_ended(now, f)?;
        let registry = f.newest_registry(&*self.signing.scheme).of_one(
            f.me,
            f.ledger.raft_term(),
            now.wall_ms,
        );
        self.begin_generation(now, registry)
    }

    fn force_grant(&mut self, now: Now, name: &TicketName) -> Result<LogIndex, Refusal> {
        let (f, site) = (self.working_site()?, &self.settings.name);
        if self.leader.is_some() && !f.has_forced() {
            let next = remedy!("leave --force out; if the link has only just failed, try again");
            return not_now("a majority is at work", next);
        }
        if !f.is_pair() {
            let what = "--force is for two sites without an arbitrator: the other members may \
                        have a majority";
            let next = remedy!("if they are gone for good: {}", Tierce::SitesGoAlone);
            return Err(refuse(RefusalCode::Unsafe, what, next));
        }
        let registry = f.newest_registry(&*self.signing.scheme);
        let ticket = registry.ticket_named(name).ok_or_else(|| no_such(name))?;
        if !ticket.policy.prefer.is_empty() && !ticket.policy.prefer.contains(site) {
            let what = format!("the policy of {name} does not name {site}");
            return not_now(what, remedy!("force it at the other site"));
        }
        self.leases_ended(now, f)?;
        let (ticket, me) = (ticket.id, (f.me, self.settings.boot));
        let registry = registry.forced(me, ticket, f.ledger.raft_term(), now.wall_ms);
        let index = self.begin_generation(now, registry)?;
        if let Some(h) = self.holder_mut() {
            h.withhold(ticket, false);
        }
        Ok(index)
    }

    /// Stops the ticket's services here. This must not found a generation, which could overrule the
    /// forced grant that the operator enters next at the other site.
    fn local_revoke(&mut self, name: &TicketName) -> Result<LogIndex, Refusal> {
        let f = self.working_site()?;
        let ticket = f.registry.ticket_named(name).ok_or_else(|| no_such(name))?;
        let Some((_, site, _)) = ticket.holder() else {
            return not_now(format!("{name} is not held by any site"), Tierce::Tickets);
        };
        if *site != self.settings.name {
            let next = remedy!("at {site}: {}", Tierce::TicketsRevokeForce(&name));
            return not_now(format!("{site} holds {name}, and only {site} can stop it"), next);
        }
        let (ticket, index) = (ticket.id, f.registry.applied());
        if let Some(h) = self.holder_mut() {
            h.withhold(ticket, true);
        }
        Ok(index)
    }

    /// Both sites of a pair may have forced a grant. So neither may assign numbers that the other
    /// could use differently, or stop a service to hand it to the absent site.
    fn needs_both_sites(&self, command: &Command) -> Option<Refusal> {
        let registry = self.registry()?;
        let other = &registry.configuration().left_behind()?.1.name;
        let refused = match command {
            Command::SetTicket { name, .. } => registry.ticket_named(name).is_none(),
            Command::Admit { name, .. } => name != other,
            Command::Grant { to, .. } | Command::Move { to, .. } | Command::HandOver { to, .. } => {
                to == other
            }
            Command::RemoveTicket { .. } => true,
            _ => false,
        };
        refused.then(|| {
            let what = format!("{other} has not rejoined since a forced grant");
            let next =
                remedy!("wait for it; if it is gone for good: {}", Tierce::SitesRemove(&other));
            refuse(RefusalCode::NotNow, what, next)
        })
    }

    fn working_site(&self) -> Result<&Formed, Refusal> {
        match (&self.formed, &self.standing) {
            (None, _) => not_now("this member has no cluster yet", Tierce::Status),
            (_, Standing::Out(why)) => {
                not_now(format!("this member takes no part: {why}"), Tierce::Status)
            }
            _ if self.settings.role != Role::Site => {
                not_now("an arbitrator cannot go on alone", remedy!("ask the agent of a site"))
            }
            (Some(f), _) => Ok(f),
        }
    }

    /// This site's lease from the others must be over, and so must its promises to them.
    fn leases_ended(&self, now: Now, f: &Formed) -> Result<(), Refusal> {
        let own = f.holder.as_ref().and_then(Holder::deadline_d).filter(|_| !f.has_forced());
        let own = own.map(|d| d.since(now.holder));
        let others = f.registry.open_sessions().filter(|(_, s)| s.site != self.settings.name);
        let others =
            others.map(|(id, _)| f.promises.free_at(FenceTarget::Session(id)).since(now.voter));
        others.chain(own).max().filter(|left| !left.is_zero()).map_or(Ok(()), |left| {
            let what = format!("a lease of the old cluster may still run for {}", show(left));
            not_now(what, remedy!("ask again after that"))
        })
    }

    /// Replaces the ledger by one that begins with this registry.
    fn begin_generation(
        &mut self,
        now: Now,
        registry: Option<Registry>,
    ) -> Result<LogIndex, Refusal> {
        let (Some(registry), Some((_, me))) = (registry, self.identity()) else {
            return not_now("this member does not vote", Tierce::Sites);
        };
        let (index, raft_term) =
            (registry.applied(), registry.configuration().generation.first_raft_term());
        let snapshot = Snapshot {
            last_index: index,
            last_raft_term: raft_term,
            configuration: registry.configuration().clone(),
            config_index: registry.config_index(),
            state: registry.to_bytes(),
        };
        let hard = HardState { raft_term, voted_for: None, commit: index };
        let durable = LedgerDurable { hard, snapshot: Some(snapshot), entries: Vec::new() };
        let settings = self.ledger_settings(me, &registry.configuration().timing);
        if let Some(f) = &mut self.formed {
            // Its first effect replaces the registry.
            f.ledger = Ledger::new(settings, durable, now.voter);
            f.ledger.campaign_now(now.voter);
            f.failover.lead(now.voter, None);
            f.led_from = None;
            f.holder.iter_mut().for_each(Holder::forget_promises);
        }
        self.set_leader(None);
        // Writes in flight belong to the old ledger. One checkpoint writes the whole new one.
        self.ledger_records = 0;
        for batch in &mut self.batches {
            batch.ledger_records = 0;
        }
        self.standing = Standing::TakingPart;
        self.checkpoint = true;
        Ok(index)
    }

    /// Restores the vote of the site that a forced grant left behind, once it has caught up.
    pub(super) fn reunite(&mut self, now: Now) {
        let Some(f) = self.formed.as_mut().filter(|f| f.in_charge()) else { return };
        let Some((other, _)) = f.ledger.configuration().0.left_behind() else { return };
        let caught_up = f.ledger.follower_progress(other).is_some_and(|p| p.0 >= f.ledger.commit());
        if caught_up && !self.commands.has_admission() {
            let mut whole = f.ledger.configuration().0.clone();
            whole.voters.append(&mut whole.learners);
            // A refusal means "not yet" (R11).
            let _ = f.ledger.propose_configuration(now.voter, now.wall_ms, whole);
        }
    }

    /// Asks the leader to mark the tickets that both sites have had. Only the site that gave way
    /// knows them.
    pub(super) fn record_divergence(&mut self, now: Now) {
        let Some(f) = &self.formed else { return };
        let mark = |t: &Ticket| {
            Command::record_ticket(&t.name, &self.settings.name, TicketUpdate::Diverged(true))
        };
        let marks: Vec<_> =
            f.diverged.iter().filter_map(|id| f.registry.ticket(*id)).map(mark).collect();
        for command in marks {
            self.internal_command(now, command);
        }
    }

    /// Asks the leader to record the revokes that this site has carried out alone.
    pub(super) fn record_revokes(&mut self, now: Now) {
        let (Some(registry), Some(holder)) = (self.registry(), self.holder()) else { return };
        // A leader of a newer generation may have forced the ticket.
        // The revoke would hit that grant.
        let leaders = self.ledger().map(|ledger| ledger.raft_term().generation());
        if leaders > Some(registry.configuration().generation) {
            return;
        }
        let tickets = holder.withheld().filter_map(|id| registry.ticket(id));
        let open = tickets.filter(|t| matches!(t.holding, Holding::Held { handover: None, .. }));
        let names: Vec<TicketName> = open.map(|t| t.name.clone()).collect();
        for name in names {
            let note = "revoked with --force".to_owned();
            self.internal_command(now, Command::Revoke { name, note });
        }
    }
}

impl Formed {
    fn is_pair(&self) -> bool {
        self.ledger.configuration().0.is_pair() && self.ledger.committed_configuration().0.is_pair()
    }

    /// Whether this site decides alone since a forced grant.
    pub(super) fn has_forced(&self) -> bool {
        self.ledger.configuration().0.left_behind().is_some_and(|(other, _)| other != self.me)
    }

    /// The registry after all entries in the log. Any of them may be committed without our knowing.
    fn newest_registry(&self, scheme: &dyn Scheme) -> Registry {
        let mut registry = self.registry.clone();
        for entry in
            self.ledger.entries_between(registry.applied().next(), self.ledger.last_index())
        {
            registry.apply_signed(entry, scheme);
        }
        registry
    }
}

//! Turns a command into the operations of one entry. The leader checks the command against its
//! registry, and reports any obstacle before it appends anything.

use std::collections::BTreeSet;

use tierce_remedy::{Remedy, Tierce, remedy};

use super::Member;
use super::commands::refuse;
use crate::command::{Command, Refusal, RefusalCode};
use crate::data::DataOp;
use crate::entry::{LossPolicy, Mode, Op, Policy, Proof};
use crate::failover::NotEligible;
use crate::ids::{MemberName, SessionId, Term, TicketId, TicketName};
use crate::limits;
use crate::registry::{FreeBecause, Holding, Registry, Ticket};
use crate::time::Now;

impl Member {
    /// The operations that carry out a command, or the reason to refuse it.
    pub(super) fn ops_for(&self, now: Now, command: Command) -> Result<Vec<Op>, Refusal> {
        check_notes(&command)?;
        match command {
            Command::SetTicket { name, policy } => self.set_ticket_ops(name, policy),
            Command::RemoveTicket { name } => {
                let t = self.ticket(&name)?;
                if t.holder().is_some() {
                    let next = remedy!("{}, then remove it", Tierce::TicketsRevoke(&name));
                    return Err(refuse(RefusalCode::NotNow, format!("{name} has a holder"), next));
                }
                Ok(vec![Op::RemoveTicket { ticket: t.id }])
            }
            Command::Grant { name, to } => self.grant_ops(now, &name, &to),
            Command::Move { name, to, note } => self.move_ops(now, &name, &to, note),
            Command::HandOver { name, term, to, force: false, note } => {
                self.check_holding(&name, term, None)?;
                self.move_ops(now, &name, &to, note)
            }
            Command::HandOver { name, term, to, force: true, note } => {
                let ticket = self.check_holding(&name, term, Some(&to))?;
                Ok(vec![Op::ForcedRevoke { ticket, term, note }])
            }
            Command::Revoke { name, note } => {
                let (ticket, term) = self.held(&name)?;
                Ok(vec![Op::Handover { ticket, term, to: None, note }])
            }
            Command::ForcedRevoke { name, note } => {
                let (ticket, term) = self.held(&name)?;
                Ok(vec![Op::ForcedRevoke { ticket, term, note }])
            }
            Command::CancelMove { name, note } => {
                let (ticket, term) = self.held(&name)?;
                Ok(vec![Op::CancelHandover { ticket, term, note }])
            }
            Command::Hold { name, note } => {
                Ok(vec![Op::Hold { ticket: self.ticket(&name)?.id, note }])
            }
            Command::Resume { name } => Ok(vec![Op::Resume { ticket: self.ticket(&name)?.id }]),
            Command::SetAttribute { scope, name, value } => {
                let registry = self.registry();
                let id = |t: &TicketName| registry.and_then(|d| d.ticket_named(t)).map(|t| t.id);
                let scope = scope.resolve(id).ok_or_else(|| {
                    refuse(RefusalCode::NoSuch, "there is no such ticket", Tierce::Tickets)
                })?;
                Ok(vec![Op::SetAttribute { scope, name, value }])
            }
            Command::RecordSite { site, update } if update.is_within_bounds() => {
                Ok(vec![Op::RecordSite { site, update }])
            }
            Command::RecordTicket { name, site, update } if update.is_within_bounds() => {
                Ok(vec![Op::RecordTicket { ticket: self.ticket(&name)?.id, site, update }])
            }
            // No follower would decode such an entry.
            Command::RecordSite { .. } | Command::RecordTicket { .. } => {
                Err(refuse(RefusalCode::Invalid, "the record is too long", remedy!("shorten it")))
            }
            Command::DeclareSite { site, state, note } => {
                Ok(vec![Op::DeclareSite { site, state, note }])
            }
            Command::ConfirmDown { site, proof, note } => self.confirm_ops(&site, proof, &note),
            Command::Data { name, op } => self.data_ops(now, &name, op),
            Command::Signed { statements, note } => self.signed_ops(now, statements, &note),
            Command::GoAlone | Command::ForceGrant { .. } | Command::LocalRevoke { .. } => {
                let next = remedy!("ask the agent of the site that is left");
                Err(refuse(RefusalCode::Invalid, "no other member can decide this", next))
            }
            Command::Admit { .. }
            | Command::Remove { .. }
            | Command::SetTiming(_)
            | Command::Read => Ok(vec![]),
        }
    }

    /// R10 for one ticket: the grant to the named successor goes into the same batch as the
    /// release. If a handover was cancelled too late, the same site gets the ticket under a new
    /// term.
    pub(super) fn successor(&self, now: Now, ticket: TicketId, term: Term) -> Option<Op> {
        let t = self.registry()?.ticket(ticket)?;
        let Holding::Held { term: held, handover, site, forced_revoke, .. } = &t.holding else {
            return None;
        };
        let to = match handover {
            Some(h) => h.to.as_ref()?,
            None => site,
        };
        if *held != term || (*forced_revoke && handover.is_none()) {
            return None;
        }
        let session = self.eligibility(now, ticket, to).ok()?;
        Some(Op::Grant { ticket, to: session, automatic: false })
    }

    fn ticket(&self, name: &TicketName) -> Result<&Ticket, Refusal> {
        self.registry().and_then(|d| d.ticket_named(name)).ok_or_else(|| {
            refuse(RefusalCode::NoSuch, format!("there is no ticket {name}"), Tierce::Tickets)
        })
    }

    fn held(&self, name: &TicketName) -> Result<(TicketId, Term), Refusal> {
        let t = self.ticket(name)?;
        t.holder().map(|(_, _, term)| (t.id, term)).ok_or_else(|| {
            refuse(
                RefusalCode::NotNow,
                format!("{name} is not held by any site"),
                Tierce::TicketsShow(&name),
            )
        })
    }

    /// Requires that the ticket is held under `term`, and on its way to `successor` or at rest.
    fn check_holding(
        &self,
        name: &TicketName,
        term: Term,
        successor: Option<&MemberName>,
    ) -> Result<TicketId, Refusal> {
        let ticket = self.ticket(name)?;
        if let Holding::Held { term: held, handover, .. } = &ticket.holding
            && *held == term
            && handover.as_ref().map(|handover| handover.to.as_ref()) == successor.map(Some)
        {
            return Ok(ticket.id);
        }
        let what = format!("{name} has changed since its holder asked under term {term}");
        Err(refuse(RefusalCode::NotNow, what, Tierce::TicketsShow(&name)))
    }

    fn check_site(&self, site: &MemberName) -> Result<(), Refusal> {
        let sites = self.registry().map(Registry::site_names).unwrap_or_default();
        if sites.contains(site) {
            return Ok(());
        }
        let list = sites.iter().map(MemberName::as_str).collect::<Vec<_>>().join(", ");
        Err(refuse(
            RefusalCode::NoSuch,
            format!("{site} is not a site"),
            remedy!("the sites are: {list}"),
        ))
    }

    fn set_ticket_ops(&self, name: TicketName, policy: Policy) -> Result<Vec<Op>, Refusal> {
        let invalid = |what: String, next: Remedy| Err(refuse(RefusalCode::Invalid, what, next));
        if policy.loss == LossPolicy::Freeze && policy.mode != Mode::Manual {
            let what = "loss policy freeze keeps resources running without a ticket".to_owned();
            return Err(refuse(
                RefusalCode::Unsafe,
                what,
                remedy!("freeze goes with mode manual only"),
            ));
        }
        // What was started under freeze has no guard and no gate, so no lease would end it.
        let unguarded = |t: &Ticket| {
            let lapsed = matches!(
                t.holding,
                Holding::Free { because: FreeBecause::Lost { proof: Proof::Lapsed, .. }, .. }
            );
            t.policy.loss == LossPolicy::Freeze && (lapsed || t.holder().is_some())
        };
        if policy.loss != LossPolicy::Freeze && self.ticket(&name).is_ok_and(unguarded) {
            let what = format!("{name} was started with loss policy freeze and may still run");
            let next = remedy!("stop it first: {}", Tierce::TicketsRevoke(&name));
            return Err(refuse(RefusalCode::Unsafe, what, next));
        }
        for site in &policy.prefer {
            self.check_site(site)?;
        }
        if policy.prefer.len() > limits::MAX_VOTERS || policy.require.len() > limits::MAX_ATTRIBUTES
        {
            return invalid(
                "the policy names too many sites or attributes".to_owned(),
                remedy!("name fewer"),
            );
        }
        let budget =
            self.registry().map(|d| d.configuration().timing.stop_budget).unwrap_or_default();
        if policy.stop_budget > budget || policy.stop_budget.is_zero() {
            let what = format!(
                "stop budget {} is not within (0, {}]",
                crate::timing::show(policy.stop_budget),
                crate::timing::show(budget)
            );
            return invalid(what, remedy!("lower it, or raise the cluster's stop budget B"));
        }
        Ok(vec![Op::SetTicket { name, policy }])
    }

    fn grant_ops(&self, now: Now, name: &TicketName, to: &MemberName) -> Result<Vec<Op>, Refusal> {
        self.check_site(to)?;
        let t = self.ticket(name)?;
        if let Some(why) = self.registry().and_then(|d| d.second_copy(t, to)) {
            return Err(refuse(
                RefusalCode::Unsafe,
                format!("{name} could run at two sites"),
                remedy!("{why}"),
            ));
        }
        if let Some((_, site, _)) = t.holder() {
            let next = Tierce::TicketsMove(&name, &to);
            return Err(refuse(RefusalCode::NotNow, format!("{site} holds {name}"), next));
        }
        if let Some(missing) = t.proof_missing() {
            let what = format!("{name} waits for proof ({missing:?}) that its old holder is down")
                .to_lowercase();
            return Err(refuse(
                RefusalCode::Unsafe,
                what,
                remedy!("confirm it: {}", Tierce::SitesConfirmOff(&"SITE")),
            ));
        }
        let session = self.eligible_or_refuse(now, t, to)?;
        Ok(vec![Op::Grant { ticket: t.id, to: session, automatic: false }])
    }

    /// An accepted loss brings its grant with it. Otherwise the failover controller would come
    /// first, and the history would call the grant automatic.
    fn data_ops(&self, now: Now, name: &TicketName, op: Box<DataOp>) -> Result<Vec<Op>, Refusal> {
        let (t, mut grant) = (self.ticket(name)?, None);
        if let DataOp::AcceptLoss { site, count } = &*op
            && t.holder().is_none()
            && let Err(NotEligible::Data(why)) = self.eligibility(now, t.id, site)
            && why.price().is_some_and(|price| price <= *count)
        {
            grant = self.registry().and_then(|registry| registry.session_of(site));
        }
        let grant = grant.map(|to| Op::Grant { ticket: t.id, to, automatic: false });
        Ok([Op::Data { ticket: t.id, op }].into_iter().chain(grant).collect())
    }

    fn move_ops(
        &self,
        now: Now,
        name: &TicketName,
        to: &MemberName,
        note: String,
    ) -> Result<Vec<Op>, Refusal> {
        self.check_site(to)?;
        let t = self.ticket(name)?;
        match t.holder() {
            None => {
                let next = Tierce::TicketsGrant(&name, &to);
                Err(refuse(RefusalCode::NotNow, format!("{name} is not held by any site"), next))
            }
            Some((_, site, _)) if site == to => Err(refuse(
                RefusalCode::NotNow,
                format!("{to} holds {name} already"),
                remedy!("nothing to do"),
            )),
            Some((_, _, term)) => {
                // A dead site's promises last for T, so the holder could stop for a dead successor.
                if *to != self.settings.name && !self.peers.get(to).is_some_and(|p| p.up) {
                    let what = format!("{to} is not connected to the leader now");
                    let next = remedy!("{}; a revoke needs no successor", Tierce::Sites);
                    return Err(refuse(RefusalCode::NotNow, what, next));
                }
                self.eligible_or_refuse(now, t, to)?;
                Ok(vec![Op::Handover { ticket: t.id, term, to: Some(to.clone()), note }])
            }
        }
    }

    fn eligible_or_refuse(
        &self,
        now: Now,
        t: &Ticket,
        to: &MemberName,
    ) -> Result<SessionId, Refusal> {
        self.eligibility(now, t.id, to).map_err(|why| {
            let price = if let NotEligible::Data(why) = &why { why.price() } else { None };
            let next = if let Some(bytes) = price.filter(|_| t.holder().is_none()) {
                t.way_with_loss(to, bytes)
            } else {
                remedy!("{} shows every gate", Tierce::TicketsMovePlan(&t.name, &to))
            };
            refuse(RefusalCode::NotNow, format!("{to} may not hold {} now: {why}", t.name), next)
        })
    }

    /// Sessions of a site whose lost tickets are still free.
    pub(super) fn lost_sessions(&self, site: &MemberName) -> BTreeSet<SessionId> {
        let mut sessions = BTreeSet::new();
        for t in self.registry().into_iter().flat_map(Registry::tickets) {
            if let Holding::Free { because: FreeBecause::Lost { session, site: lost, .. }, .. } =
                &t.holding
                && lost == site
            {
                sessions.insert(*session);
            }
        }
        sessions
    }

    fn confirm_ops(&self, site: &MemberName, proof: Proof, note: &str) -> Result<Vec<Op>, Refusal> {
        self.check_site(site)?;
        let sessions = self.lost_sessions(site);
        if sessions.is_empty() {
            let what = format!("no ticket waits for proof about {site}");
            return Err(refuse(
                RefusalCode::NotNow,
                what,
                remedy!("{} shows what waits", Tierce::Status),
            ));
        }
        let op = |session| Op::ConfirmDown { session, proof, note: note.to_owned() };
        Ok(sessions.into_iter().map(op).collect())
    }
}

fn check_notes(command: &Command) -> Result<(), Refusal> {
    if matches!(command, Command::Data { op, .. } if !op.is_within_bounds()) {
        return Err(refuse(
            RefusalCode::Invalid,
            "a text of the report is too long",
            remedy!("shorten it"),
        ));
    }
    let (Command::Revoke { note, .. }
    | Command::ForcedRevoke { note, .. }
    | Command::Move { note, .. }
    | Command::HandOver { note, .. }
    | Command::CancelMove { note, .. }
    | Command::Signed { note, .. }
    | Command::Hold { note, .. }
    | Command::DeclareSite { note, .. }
    | Command::ConfirmDown { note, .. }) = command
    else {
        return Ok(());
    };
    if note.len() > limits::NOTE_BYTES {
        let what = format!("the note has more than {} bytes", limits::NOTE_BYTES);
        return Err(refuse(RefusalCode::Invalid, what, remedy!("shorten it")));
    }
    Ok(())
}

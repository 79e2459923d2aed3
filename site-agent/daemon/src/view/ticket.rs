//! One ticket's line: its state in one word, and since, until, because, next.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_api::control::{PolicyView, StartView, TicketState, TicketView};
use tierce_api::finding::{Cause, Finding};
use tierce_config::Span;
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_ticket::configuration::Configuration;
use tierce_ticket::entry::{FenceTarget, LossPolicy, Mode, Policy, Proof, Regrant};
use tierce_ticket::failover::NotEligible;
use tierce_ticket::ids::{MemberName, SessionId, Term};
use tierce_ticket::registry::{FreeBecause, Hold, Holding, Registry, Ticket};
use tierce_ticket::report::TicketRecord;

use super::Scene;
use crate::format::{about, ms, utc};
use crate::runner::{RunPhase, TicketRun};

/// State, until, because, next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Line {
    pub(crate) state: TicketState,
    pub(crate) until: String,
    pub(crate) because: String,
    pub(crate) next: Remedy,
}

fn line(
    state: TicketState,
    until: impl Into<String>,
    because: impl Into<String>,
    next: Remedy,
) -> Line {
    Line { state, until: until.into(), because: because.into(), next }
}

/// A holder as the registry shows it.
struct Held<'a> {
    session: SessionId,
    site: &'a MemberName,
    term: Term,
    proof: Proof,
}

impl Scene {
    /// The whole view of one ticket.
    pub(crate) fn ticket_view(&self, t: &Ticket) -> TicketView {
        let Line { state, until, because, next } = self.line(t);
        let known = state != TicketState::Unknown;
        let (site, term, proof) = match &t.holding {
            Holding::Held { site, term, proof, .. } if known => {
                (Some(site.to_string()), Some(term.0), Some(*proof))
            }
            _ => (None, None, None),
        };
        let run = self.local.runner.tickets.get(t.name.as_str());
        let blip = self.facts.timing().map_or(Duration::ZERO, |timing| {
            timing.blip_budget(t.policy.stop_budget.min(timing.stop_budget))
        });
        TicketView {
            name: t.name.to_string(),
            state,
            site,
            term,
            since: utc(t.since_ms),
            until,
            because,
            next,
            policy: policy_view(&t.policy),
            protection: self.protection(t),
            lacks_guard: self.local.runner.no_guard.is_some() || run.is_some_and(|r| r.lacks_guard),
            safeguards: run.map(|r| r.assessment.safeguards()).unwrap_or_default(),
            warning: run.and_then(|r| r.assessment.warning()),
            blip_budget_ms: ms(blip),
            sites: self.against(t),
            attributes: self.attributes(t),
            resources: run.map(|r| r.resources.clone()).unwrap_or_default(),
            proof,
            held_in_place: matches!(t.hold, Some(Hold::Operator(_))),
            starts: by_site(t, start_view),
            routes: run.map(|r| r.routes.clone()).unwrap_or_default(),
            copies: self.copies(t),
            drilled_at: t.drilled_at(),
            move_ms: by_site(t, |record| {
                let times = record.move_ms.iter().map(|(to, ms)| (to.to_string(), *ms));
                (!record.move_ms.is_empty()).then(|| times.collect())
            }),
            evacuated_from: t
                .records
                .iter()
                .filter(|(_, record)| record.evacuated)
                .map(|(site, _)| site.to_string())
                .collect(),
            samba: by_site(t, |record| record.samba.clone()),
        }
    }

    fn line(&self, t: &Ticket) -> Line {
        if !self.facts.quorate() {
            return self.line_alone(t);
        }
        match &t.holding {
            Holding::Held { session, site, term, proof, handover, forced_revoke } => {
                let held = Held { session: *session, site, term: *term, proof: *proof };
                let to = handover.as_ref().map(|h| (h.to.as_ref(), h.note.as_str()));
                self.line_held(t, &held, to, *forced_revoke)
            }
            Holding::Free { because, wanted, .. } => self.line_free(t, because, *wanted),
        }
    }

    /// Without a majority: what this member holds is known until its lease ends, nothing else is.
    fn line_alone(&self, t: &Ticket) -> Line {
        let why = self.facts.why_not_quorate();
        let (name, me) = (&t.name, &self.facts.me);
        let frozen = t.policy.loss == LossPolicy::Freeze;
        if let Some((session, _, term)) = t.holder()
            && Some(session) == self.facts.session
            && frozen
            && self.run_of(t).is_some_and(|r| r.phase == RunPhase::Running && r.idle.is_none())
        {
            return line(
                TicketState::Held,
                "it keeps running without a lease (loss policy freeze)",
                format!("held here, term {term}; no majority is reached: {why}"),
                remedy!("before another site takes it: {}", Tierce::TicketsRevokeForce(&name)),
            );
        }
        if let Some((session, _, term)) = t.holder()
            && Some(session) == self.facts.session
            && !frozen
            && let Some(left) = self.lease_left()
        {
            let stopping = self.run_of(t).is_some_and(|r| {
                matches!(r.phase, RunPhase::Stopping | RunPhase::StopFailed | RunPhase::Stopped)
            });
            return line(
                if stopping { TicketState::Stopping } else { TicketState::Held },
                format!("the lease ends in {} unless it is renewed", about(left)),
                format!("held here, term {term}; no majority is reached: {why}"),
                remedy!("resources stop before the lease ends unless a majority answers"),
            );
        }
        let last = match t.holder() {
            Some((_, site, term)) => format!("; last known: held by {site}, term {term}"),
            None => "; last known: free".to_owned(),
        };
        let next = if self.facts.configuration.as_ref().is_some_and(Configuration::is_pair) {
            remedy!("if the other site does not run it: {}", Tierce::TicketsGrantForce(&name, &me))
        } else {
            remedy!("ask a member that reaches a majority: {}", Tierce::Status)
        };
        line(TicketState::Unknown, "", format!("no majority is reached: {why}{last}"), next)
    }

    fn line_held(
        &self,
        t: &Ticket,
        held: &Held<'_>,
        handover: Option<(Option<&MemberName>, &str)>,
        forced_revoke: bool,
    ) -> Line {
        let (site, term, name) = (held.site, held.term, &t.name);
        let ours = Some(held.session) == self.facts.session;
        let run = self.run_of(t).filter(|_| ours);
        let lease = self.lease_words(held.session, ours);
        let stops = handover.is_some() || run.is_some_and(|r| r.phase == RunPhase::Stopping);
        let blocks = |f: &Finding| match f.cause {
            Cause::StopFailed | Cause::StartFailed => true,
            Cause::Starting | Cause::PathLost => false,
            _ => !stops,
        };
        if let Some(finding) = self.of_holder(t, site, term).filter(blocks) {
            return line(TicketState::Blocked, lease, finding.text, finding.next);
        }
        if forced_revoke {
            let note = handover.map_or("", |h| h.1);
            let bound = self.facts.timing().map_or(Duration::ZERO, |t| t.promise);
            return line(
                TicketState::Stopping,
                format!("at the most {} after the last voter stopped extending it", about(bound)),
                format!("it is being revoked by force from {site}: {note}"),
                remedy!("{site} stops its resources; then it is free"),
            );
        }
        match handover {
            Some((Some(to), note)) => {
                return line(
                    TicketState::Handover,
                    "",
                    format!("handover from {site} to {to}: {note}"),
                    self.after_handover(t, site, to),
                );
            }
            Some((None, note)) => {
                let next = remedy!("{site} stops its resources and releases it");
                return line(
                    TicketState::Stopping,
                    "",
                    format!("revoked from {site}: {note}"),
                    next,
                );
            }
            None => {}
        }
        if run.is_some_and(|r| matches!(r.phase, RunPhase::Stopping | RunPhase::StopFailed)) {
            let next = remedy!("resources stop here; with a new lease they start again");
            return line(
                TicketState::Stopping,
                lease,
                format!("this site gives way, term {term}"),
                next,
            );
        }
        if self.suspected(held.session) {
            let next = if t.policy.mode == Mode::Auto {
                remedy!("once a majority's promises have run out, another site is granted it")
            } else {
                remedy!(
                    "once a majority's promises have run out, it is free and waits for a person"
                )
            };
            let because = format!("{site} has not renewed its promises here lately");
            return line(TicketState::Suspect, lease, because, next);
        }
        let because = match held.proof {
            Proof::New => format!("granted to {site}, which is its first holder"),
            p => format!("granted to {site} on proof `{p}`"),
        };
        match &t.hold {
            Some(Hold::Operator(note)) => {
                let next = remedy!("{} lets it move by itself again", Tierce::TicketsResume(&name));
                line(TicketState::Hold, lease, format!("{because}; held in place: {note}"), next)
            }
            Some(Hold::OneMove { .. }) | None => {
                let starting =
                    run.is_some_and(|r| matches!(r.phase, RunPhase::Looking | RunPhase::Starting));
                let next = if starting {
                    remedy!("its resources are starting")
                } else {
                    remedy!("nothing to do")
                };
                let window = t.hold.as_ref().map_or(String::new(), |_| {
                    let time = Span(t.policy.one_move_per);
                    format!("; for {time} after that move it leaves only if {site} cannot serve")
                });
                line(TicketState::Held, lease, because + &window, next)
            }
        }
    }

    fn after_handover(&self, t: &Ticket, site: &MemberName, to: &MemberName) -> Remedy {
        let against = self.facts.eligible.get(&t.id).and_then(|s| s.get(to));
        if let Some(Err(why)) = against {
            remedy!("{site} stops its resources and releases it; then it waits for {to}: {why}")
        } else {
            remedy!("{site} stops its resources, then {to} is granted it in the same batch")
        }
    }

    pub(super) fn line_free(&self, t: &Ticket, because: &FreeBecause, wanted: bool) -> Line {
        let name = &t.name;
        let why = match because {
            FreeBecause::New => "it was never granted".to_owned(),
            FreeBecause::Released { by } => format!("{by} released it"),
            FreeBecause::Lost { site, proof, .. } => format!("{site} lost it (proof `{proof}`)"),
        };
        if let Some(missing) = t.proof_missing() {
            let next = match missing {
                Regrant::Fenced => "a fence device or an operator must confirm",
                _ => "an operator must confirm",
            };
            let site = match because {
                FreeBecause::Lost { site, .. } => site.to_string(),
                _ => "SITE".to_owned(),
            };
            let next = remedy!("{next} that {site} is down: {}", Tierce::SitesConfirmOff(&site));
            let because = format!("{why}; its policy asks for proof `{missing}`");
            return line(TicketState::WaitingProof, "", because, next);
        }
        if let Some(other) = self.facts.left_behind() {
            return line(TicketState::Free, "", why, self.force(t, other));
        }
        if let Some(site) = self.frozen_at(t).filter(|site| !self.facts.alive.contains_key(*site)) {
            let next = remedy!("if {site} is off: {}", Tierce::SitesConfirmOff(&site));
            return line(TicketState::Free, "", why, next);
        }
        // The last holder has the newest data.
        let eligible = self.eligible_sites(t);
        let last = match because {
            FreeBecause::Lost { site, .. } | FreeBecause::Released { by: site } => Some(site),
            FreeBecause::New => None,
        };
        let to = last.filter(|site| eligible.contains(site)).cloned().or_else(|| self.fit_site(t));
        let grant = match to.as_ref().or(eligible.first()) {
            Some(to) => Remedy::from(Tierce::TicketsGrant(&name, &to)),
            None => self
                .way_with_loss(t)
                .unwrap_or(remedy!("see which site can take it: {}", Tierce::TicketsShow(&name))),
        };
        if let Some(Hold::Operator(note)) = &t.hold {
            return line(TicketState::Hold, "", format!("{why}; held in place: {note}"), grant);
        }
        if !wanted {
            return line(TicketState::Free, "", why, grant);
        }
        match (t.policy.mode, &t.proposed, self.facts.eligible.get(&t.id)) {
            (Mode::Auto, _, Some(sites))
                if !sites.is_empty() && sites.values().all(Result::is_err) =>
            {
                let reasons: Vec<String> = sites
                    .iter()
                    .filter_map(|(s, e)| Some(format!("{s}: {}", e.as_ref().err()?)))
                    .collect();
                let next = self.way_with_loss(t).unwrap_or(remedy!(
                    "repair a site, and it starts there: {}",
                    Tierce::TicketsShow(&name)
                ));
                line(TicketState::Blocked, "", format!("{why}; {}", reasons.join("; ")), next)
            }
            (Mode::Auto, ..) => {
                line(TicketState::Free, "", why, remedy!("the best site is granted it now"))
            }
            (Mode::Confirm, Some((to, _)), _) => {
                let next = remedy!("confirm it: {}", Tierce::TicketsGrant(&name, &to));
                line(TicketState::Free, "", format!("{why}; proposed: {to}"), next)
            }
            (Mode::Observe, Some((to, _)), _) => line(
                TicketState::Free,
                "",
                format!("{why}; mode auto would grant it to {to}"),
                grant,
            ),
            _ => line(TicketState::Free, "", why, grant),
        }
    }

    // ----- pieces --------------------------------------------------------------------------

    /// Time left until this member's own deadline D, if any.
    fn lease_left(&self) -> Option<Duration> {
        let left = self.facts.deadline?.since(self.facts.now.holder);
        (!left.is_zero()).then_some(left)
    }

    fn lease_words(&self, session: SessionId, ours: bool) -> String {
        if ours {
            return match self.lease_left() {
                Some(left) => format!("the lease ends in {} unless it is renewed", about(left)),
                None => "the lease has ended".to_owned(),
            };
        }
        match self.facts.promises.get(&session) {
            Some(left) if !left.is_zero() => {
                format!("promised by this voter for {} unless it is renewed", about(*left))
            }
            _ => "no promise of this voter runs".to_owned(),
        }
    }

    fn suspected(&self, session: SessionId) -> bool {
        let run_out = self.facts.promises.get(&session).is_some_and(Duration::is_zero);
        let ours = Some(session) == self.facts.session;
        !ours && (run_out || self.facts.suspects.contains(&FenceTarget::Session(session)))
    }

    pub(super) fn run_of(&self, t: &Ticket) -> Option<&TicketRun> {
        self.local.runner.tickets.get(t.name.as_str())
    }

    fn protection(&self, t: &Ticket) -> Vec<String> {
        let mut layers = self.local.runner.protection(t.name.as_str());
        if t.policy.loss == LossPolicy::Freeze && !self.run_of(t).is_some_and(TicketRun::is_active)
        {
            layers.push("FREEZE: resources keep running without the ticket".to_owned());
        }
        if let Some(why) = &self.local.runner.no_guard {
            layers.push(format!("NO GUARD: {why}"));
        }
        layers
    }

    fn against(&self, t: &Ticket) -> BTreeMap<String, String> {
        let Some(sites) = self.facts.eligible.get(&t.id) else { return BTreeMap::new() };
        let words = |e: &Result<SessionId, NotEligible>| {
            e.as_ref().err().map(ToString::to_string).unwrap_or_default()
        };
        sites.iter().map(|(s, e)| (s.to_string(), words(e))).collect()
    }

    fn attributes(&self, t: &Ticket) -> BTreeMap<String, String> {
        let own = t.attributes.iter().map(|((s, n), v)| (format!("{s}/{n}"), v.clone()));
        let registry = self.facts.registry.as_ref();
        let required = t.policy.require.keys().flat_map(|name| {
            let sites = registry.map(Registry::site_names).unwrap_or_default();
            sites.into_iter().filter_map(move |s| {
                let value = registry?.site(&s)?.attributes.get(name)?;
                Some((format!("{s}/{}", name.as_str()), value.clone()))
            })
        });
        required.chain(own).collect()
    }
}

/// Collects one field from the records of all sites that have it.
fn by_site<T>(t: &Ticket, field: impl Fn(&TicketRecord) -> Option<T>) -> BTreeMap<String, T> {
    t.records.iter().filter_map(|(site, record)| Some((site.to_string(), field(record)?))).collect()
}

fn start_view(record: &TicketRecord) -> Option<StartView> {
    let start = record.start.as_ref()?;
    Some(StartView { term: start.term.0, took_ms: start.result.as_ref().ok().copied().map(ms) })
}

/// A policy in the words of the file.
pub(crate) fn policy_view(p: &Policy) -> PolicyView {
    let require: BTreeMap<String, String> =
        p.require.iter().map(|(k, v)| (k.as_str().to_owned(), v.clone())).collect();
    PolicyView {
        mode: Some(p.mode),
        regrant: Some(p.regrant),
        loss: Some(p.loss),
        prefer: Some(p.prefer.iter().map(ToString::to_string).collect()),
        one_move_per: Some(Span(p.one_move_per)),
        require: Some(require),
        stop_budget: Some(Span(p.stop_budget)),
    }
}

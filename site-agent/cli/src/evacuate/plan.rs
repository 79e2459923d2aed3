//! Decides which ticket goes where, in which step, and how long that takes. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use serde::Serialize;
use tierce_api::control::{
    OrderView, PlanView, Role, SiteState, StatusView, StepKind, TicketState, TicketView,
};
use tierce_api::finding::{Cause, Severity};
use tierce_remedy::{Tierce, remedy};

use crate::codes;
use crate::failure::Failure;
use crate::limits::MOVES_AT_ONCE;

/// What the operator wants to move.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct Selection {
    /// The site.
    pub(super) site: String,
    /// The destination, if the operator has chosen one.
    #[arg(skip)]
    pub(super) to: Option<String>,
    /// Move only these tickets or groups.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    only: Vec<String>,
    /// Leave these tickets or groups where they are, and do not wait for them.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    except: Vec<String>,
    /// Whether this is a failback.
    #[arg(skip)]
    pub(super) back: bool,
}

impl Selection {
    /// The command that asks for it.
    pub(super) fn command(&self) -> String {
        let site = &self.site;
        let command =
            if self.back { Tierce::SitesFailback(site) } else { Tierce::SitesEvacuate(site) };
        let mut words = vec![command.to_string()];
        let lists = [("to", self.to.as_slice()), ("only", &self.only), ("except", &self.except)];
        let given = lists.iter().filter(|(_, names)| !names.is_empty());
        words.extend(given.map(|(option, names)| format!("--{option} {}", names.join(","))));
        words.join(" ")
    }
}

/// How far a time can be trusted, the best first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Basis {
    /// The same move took this long.
    #[default]
    Measured,
    /// The opposite move took this long, or a stop and a start did.
    Estimated,
    /// A start was measured. The stop takes between nothing and its budget.
    StopBudget,
    /// No start was measured.
    Unknown,
}

/// A predicted time. Both ends are equal unless a measurement is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Time {
    pub(super) basis: Basis,
    pub(super) low_ms: u64,
    pub(super) high_ms: Option<u64>,
}

impl Time {
    fn exact(basis: Basis, ms: u64) -> Self {
        Self { basis, low_ms: ms, high_ms: Some(ms) }
    }

    fn join(self, other: Self, by: fn(u64, u64) -> u64) -> Self {
        Self {
            basis: self.basis.max(other.basis),
            low_ms: by(self.low_ms, other.low_ms),
            high_ms: self.high_ms.zip(other.high_ms).map(|(a, b)| by(a, b)),
        }
    }

    fn of_move(t: &TicketView, from: &str, to: &str, plan: &PlanView) -> Self {
        let last = |from: &str, to: &str| t.move_ms.get(from)?.get(to).copied();
        if let Some(ms) = last(from, to) {
            return Self::exact(Basis::Measured, ms);
        }
        if let Some(ms) = last(to, from) {
            return Self::exact(Basis::Estimated, ms);
        }
        let start = t.starts.get(from).and_then(|start| start.took_ms);
        let parts = plan.steps.iter().map(|step| match (step.kind, start) {
            (StepKind::BudgetedStop, _) => {
                Self { basis: Basis::StopBudget, low_ms: 0, high_ms: Some(step.predicted_ms) }
            }
            (StepKind::UnknownStart, Some(ms)) => Self::exact(Basis::Estimated, ms),
            (StepKind::UnknownStart, None) => {
                Self { basis: Basis::Unknown, low_ms: 0, high_ms: None }
            }
            _ => Self::exact(Basis::Estimated, step.predicted_ms),
        });
        parts.fold(Self::exact(Basis::Estimated, 0), |a, b| a.join(b, u64::saturating_add))
    }
}

/// The planned move of one ticket.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Move {
    pub(super) ticket: String,
    pub(super) group: Option<String>,
    pub(super) from: String,
    pub(super) to: String,
    pub(super) predicted: Time,
    /// The move waits until the new site has all of the ticket's data.
    pub(super) waits_for_data: bool,
}

/// A whole evacuation.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Plan {
    pub(super) command: String,
    /// The moves of one step run at the same time.
    pub(super) steps: Vec<Vec<Move>>,
    pub(super) predicted: Time,
    /// The site's new state: `normal` before the first move, or `outage` after the last.
    pub(super) declares: Option<SiteState>,
    /// The tickets whose record for the way back is written, or removed by a failback.
    pub(super) records: Vec<String>,
    /// Why it cannot begin.
    pub(super) refused: Vec<String>,
    pub(super) notes: Vec<String>,
    pub(super) undo: String,
}

/// The time of these steps. `pause_ms` passes between two of them.
pub(super) fn time_of(steps: &[Vec<Move>], pause_ms: u64) -> Time {
    let pauses = Time::exact(Basis::Measured, pause_ms * steps.len().saturating_sub(1) as u64);
    let slowest = |s: &Vec<Move>| s.iter().map(|m| m.predicted).reduce(|a, b| a.join(b, u64::max));
    steps.iter().filter_map(slowest).fold(pauses, |a, b| a.join(b, u64::saturating_add))
}

/// Whether the ticket has a holder that answers and keeps it.
pub(super) fn is_settled(t: &TicketView) -> bool {
    t.site.is_some()
        && matches!(t.state, TicketState::Held | TicketState::Hold | TicketState::Blocked)
}

/// Makes a plan out of a status.
pub(super) struct Planner<'a> {
    pub(super) wanted: &'a Selection,
    pub(super) status: &'a StatusView,
    /// How long the look at the status between two steps takes.
    pub(super) pause_ms: u64,
    /// The agent's plan for moving a ticket to a site.
    pub(super) ask: &'a dyn Fn(&str, &str) -> Result<PlanView, Failure>,
}

impl Planner<'_> {
    pub(super) fn plan(&self) -> Result<Plan, Failure> {
        self.check_names()?;
        let Selection { site, only, except, back, .. } = self.wanted;
        let considered = || self.status.tickets.iter().filter(|t| !self.is_among(t, except));
        let chosen = considered().filter(|t| only.is_empty() || self.is_among(t, only));
        let is_there = |t: &TicketView| t.site.as_ref() == Some(site);
        let ours: Vec<_> =
            chosen.filter(|t| self.is_recorded(t) || (!back && is_there(t))).collect();
        let (moving, arrived): (Vec<&TicketView>, Vec<_>) =
            ours.iter().partition(|t| is_there(t) != *back);

        let mut refused: Vec<_> = moving.iter().filter_map(|t| self.cannot_leave(t)).collect();
        // After an interrupted run, a ticket may have arrived without running yet.
        let first = moving.iter().filter_map(|t| self.order(t)).flat_map(|order| &order.after);
        let first: Vec<_> = first.chain(arrived.iter().map(|t| &t.name)).cloned().collect();
        let stays = |t: &&TicketView| moving.iter().all(|m| m.name != t.name);
        let needed = considered().filter(|t| self.is_among(t, &first)).filter(stays);
        refused.extend(needed.filter_map(|t| self.not_running(t)));

        let mut groups: BTreeMap<&String, Vec<&TicketView>> = BTreeMap::new();
        for t in moving.iter().filter(|t| is_settled(t)) {
            groups.entry(self.group(t).unwrap_or(&t.name)).or_default().push(t);
        }
        let mut ranks: BTreeMap<u32, Vec<Move>> = BTreeMap::new();
        for (name, group) in &groups {
            for (t, planned) in group.iter().zip(self.place(name, group, &mut refused)?) {
                ranks.entry(self.order(t).map_or(0, |o| o.rank)).or_default().push(planned);
            }
        }
        let steps: Vec<_> =
            ranks.values().flat_map(|rank| rank.chunks(MOVES_AT_ONCE)).map(<[_]>::to_vec).collect();

        let mut notes = Vec::new();
        let left = self.status.tickets.iter().filter(|t| !back && is_there(t)).filter(stays);
        let left: Vec<_> = left.map(|t| t.name.as_str()).collect();
        if !left.is_empty() {
            notes.push(format!("{site} keeps {}", left.join(", ")));
        }
        for m in self.status.members.iter().filter(|m| m.same_config == Some(false)) {
            notes.push(format!("the file of {} differs; the order is this site's", m.name));
        }
        let closes = !back && left.is_empty() && self.declared() == SiteState::Normal;
        let undo = Selection { to: None, back: !back, ..self.wanted.clone() };
        Ok(Plan {
            command: self.wanted.command(),
            predicted: time_of(&steps, self.pause_ms),
            steps,
            declares: closes
                .then_some(SiteState::Outage)
                .or(self.reopens().then_some(SiteState::Normal)),
            records: ours.iter().map(|t| t.name.clone()).collect(),
            refused,
            notes,
            undo: undo.command(),
        })
    }

    fn check_names(&self) -> Result<(), Failure> {
        let Selection { site, to, only, except, .. } = self.wanted;
        if self.status.order.is_none() {
            let what = "this daemon cannot evacuate";
            let next = remedy!("ask the agent of a site");
            return Err(Failure::new(
                codes::UNAVAILABLE,
                what,
                "nothing was changed",
                Tierce::StatusWide,
                next,
            ));
        }
        if let Some(name) = to.iter().chain([site]).find(|name| self.sites().all(|s| s != *name)) {
            let what = format!("there is no site {name}");
            let next = remedy!("use the name of a site");
            return Err(Failure::new(
                codes::NO_SUCH,
                what,
                "nothing was changed",
                Tierce::Sites,
                next,
            ));
        }
        let exists = |name| self.status.tickets.iter().any(|t| self.is_among(t, name));
        if let Some(name) = only.iter().chain(except).find(|n| !exists(std::slice::from_ref(*n))) {
            let what = format!("there is no ticket or group {name}");
            let next = remedy!("use a name from agent.toml");
            return Err(Failure::new(
                codes::NO_SUCH,
                what,
                "nothing was changed",
                Tierce::Tickets,
                next,
            ));
        }
        Ok(())
    }

    /// The moves of a group to the first site that can take all of it. Without one, it is refused.
    fn place(
        &self,
        name: &str,
        group: &[&TicketView],
        refused: &mut Vec<String>,
    ) -> Result<Vec<Move>, Failure> {
        let mut reasons = Vec::new();
        'sites: for to in self.candidates(group[0]) {
            let me = &self.status.member;
            if to != me && !self.status.members.iter().any(|m| m.name == *to && m.connected) {
                reasons.push(format!("{to} is not connected"));
                continue;
            }
            let mut moves = Vec::new();
            for t in group {
                let (plan, from) = ((self.ask)(&t.name, to)?, t.site.clone().unwrap_or_default());
                // The outage hides all other reasons. The run plans again after it has ended that.
                if let Some(why) = plan.refused.as_ref().filter(|_| !self.reopens()) {
                    reasons.push(format!("{} to {to}: {why}", t.name));
                    continue 'sites;
                }
                moves.push(Move {
                    ticket: t.name.clone(),
                    group: self.group(t).cloned(),
                    predicted: Time::of_move(t, &from, to, &plan),
                    from,
                    to: to.clone(),
                    waits_for_data: !t.copies.is_empty(),
                });
            }
            return Ok(moves);
        }
        reasons.insert(0, format!("no site can take {name}"));
        refused.push(reasons.join("; "));
        Ok(Vec::new())
    }

    /// The sites for a ticket's group, the best first.
    fn candidates<'t>(&'t self, t: &'t TicketView) -> Vec<&'t String> {
        let Selection { site, to, back, .. } = self.wanted;
        if let Some(named) = back.then_some(site).or(to.as_ref()) {
            return vec![named];
        }
        // A repeated command follows the part of the group that has left.
        let is_mate = |o: &&TicketView| self.group(t).is_some() && self.group(o) == self.group(t);
        let gone = self.status.tickets.iter().filter(is_mate).filter(|o| self.is_recorded(o));
        if let Some(there) = gone.filter_map(|o| o.site.as_ref()).find(|s| *s != site) {
            return vec![there];
        }
        let mut seen = BTreeSet::from([site]);
        t.policy.prefer.iter().flatten().chain(self.sites()).filter(|s| seen.insert(*s)).collect()
    }

    fn cannot_leave(&self, t: &TicketView) -> Option<String> {
        let mut own = self.status.findings.iter().filter(|f| f.ticket.as_ref() == Some(&t.name));
        let stuck = own.any(|f| f.cause == Cause::StopFailed);
        (stuck || !is_settled(t)).then(|| format!("{} cannot move: {}", t.name, t.because))
    }

    fn not_running(&self, t: &TicketView) -> Option<String> {
        let mut own = self.status.findings.iter().filter(|f| f.ticket.as_ref() == Some(&t.name));
        let down = own.find(|f| f.severity == Severity::Critical).map(|f| &f.text);
        let why =
            down.or((!is_settled(t) || t.state == TicketState::Blocked).then_some(&t.because));
        Some(format!("{} must run first: {}", t.name, why?))
    }

    fn sites(&self) -> impl Iterator<Item = &String> {
        self.status.members.iter().filter(|m| m.role == Role::Site).map(|m| &m.name)
    }

    fn declared(&self) -> SiteState {
        let site = self.status.members.iter().find(|m| m.name == self.wanted.site);
        site.and_then(|m| m.declared).unwrap_or_default()
    }

    fn reopens(&self) -> bool {
        self.wanted.back && self.declared() == SiteState::Outage
    }

    fn order(&self, t: &TicketView) -> Option<&OrderView> {
        self.status.order.as_ref()?.get(&t.name)
    }

    fn group(&self, t: &TicketView) -> Option<&String> {
        self.order(t)?.group.as_ref()
    }

    fn is_among(&self, t: &TicketView, names: &[String]) -> bool {
        names.contains(&t.name) || self.group(t).is_some_and(|group| names.contains(group))
    }

    fn is_recorded(&self, t: &TicketView) -> bool {
        t.evacuated_from.contains(&self.wanted.site)
    }
}

#[cfg(test)]
mod tests {
    use tierce_api::control::{MemberView, PlanStep};
    use tierce_api::finding::Finding;

    use super::*;

    /// Paris holds one group of tickets. There are three other sites.
    fn status(tickets: usize) -> StatusView {
        let site = |name: &str| MemberView {
            name: name.into(),
            role: Role::Site,
            connected: true,
            ..MemberView::default()
        };
        let ticket = |n| TicketView {
            name: format!("t{n}"),
            state: TicketState::Held,
            site: Some("paris".into()),
            ..TicketView::default()
        };
        let order = OrderView { group: Some("g".into()), ..OrderView::default() };
        StatusView {
            members: ["oslo", "paris", "rome", "wien"].map(site).into(),
            tickets: (0..tickets).map(ticket).collect(),
            order: Some((0..tickets).map(|n| (format!("t{n}"), order.clone())).collect()),
            ..StatusView::default()
        }
    }

    /// Oslo refuses t1, and no start was ever measured.
    fn plan(status: &StatusView) -> Plan {
        let wanted = &Selection { site: "paris".into(), ..Selection::default() };
        let ask = &|ticket: &str, to: &str| {
            Ok(PlanView {
                refused: ((ticket, to) == ("t1", "oslo"))
                    .then(|| Finding::site("no disk", Tierce::Status)),
                steps: vec![PlanStep { kind: StepKind::UnknownStart, ..PlanStep::default() }],
                ..PlanView::default()
            })
        };
        Planner { wanted, status, pause_ms: 1, ask }.plan().unwrap()
    }

    #[test]
    fn a_group_stays_together_also_when_the_command_is_repeated() {
        let targets =
            |s: &StatusView| plan(s).steps.concat().into_iter().map(|m| m.to).collect::<Vec<_>>();
        let mut status = status(2);
        assert_eq!(targets(&status), ["rome", "rome"]);
        status.tickets[0].site = Some("wien".into());
        status.tickets[0].evacuated_from.insert("paris".into());
        assert_eq!(targets(&status), ["wien"]);
        (status.tickets[0].site, status.tickets[0].state) = (None, TicketState::Free);
        assert!(plan(&status).refused[0].starts_with("t0 must run first"));
    }

    #[test]
    fn the_slowest_move_of_each_step_counts_and_one_unknown_start_leaves_no_bound() {
        let mut status = status(MOVES_AT_ONCE + 1);
        for (n, t) in status.tickets.iter_mut().enumerate() {
            t.move_ms.insert("paris".into(), [("rome".into(), 100 + n as u64)].into());
        }
        assert_eq!(plan(&status).predicted, Time::exact(Basis::Measured, 107 + 1 + 108));
        status.tickets[0].move_ms.clear();
        assert_eq!(
            plan(&status).predicted,
            Time { basis: Basis::Unknown, low_ms: 216, high_ms: None }
        );
    }
}

//! Decides which ticket goes where, in which step, and how long that takes. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use serde::Serialize;
use tierce_api::control::{
    EvacuationOrderView, PlanStepKind, PlanView, Role, SiteState, StatusView, TicketState,
    TicketView,
};
use tierce_api::finding::{Cause, Severity};
use tierce_remedy::{Tierce, remedy};

use crate::codes;
use crate::failure::Failure;
use crate::limits::MAX_PARALLEL_MOVES;

/// Selects the tickets of an evacuation or a failback.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct TicketSelection {
    /// The site to evacuate, or to fail back to.
    pub(super) site: String,
    /// `None` sends each group to its most preferred available site.
    #[arg(skip)]
    pub(super) destination: Option<String>,
    /// Move only these tickets or groups.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    only: Vec<String>,
    /// Leave these tickets or groups where they are, and do not wait for them.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    except: Vec<String>,
    #[arg(skip)]
    pub(super) is_failback: bool,
}

impl TicketSelection {
    pub(super) fn to_command_line(&self) -> String {
        let site = &self.site;
        let command = if self.is_failback {
            Tierce::SitesFailback(site)
        } else {
            Tierce::SitesEvacuate(site)
        };
        let mut args = vec![command.to_string()];
        let lists =
            [("to", self.destination.as_slice()), ("only", &self.only), ("except", &self.except)];
        let given = lists.iter().filter(|(_, names)| !names.is_empty());
        args.extend(given.map(|(option, names)| format!("--{option} {}", names.join(","))));
        args.join(" ")
    }
}

/// The source of a time estimate. The variants are ordered from most to least reliable, so `max`
/// gives the basis of a combined estimate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum EstimateBasis {
    /// Taken from an earlier move between the same sites, in the same direction.
    #[default]
    Measured,
    /// Derived from the opposite move, or from separate stop and start times.
    Estimated,
    /// The start was measured, but the stop may take from zero up to its budget.
    StopBudget,
    /// No start was measured, or no move of a ticket with data. There is no upper bound.
    Unknown,
}

/// A predicted duration as a range. The bounds are equal unless a measurement is missing, and
/// `high_ms` is `None` if there is no upper bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct TimeEstimate {
    pub(super) basis: EstimateBasis,
    pub(super) low_ms: u64,
    pub(super) high_ms: Option<u64>,
}

impl TimeEstimate {
    const UNKNOWN: Self = Self { basis: EstimateBasis::Unknown, low_ms: 0, high_ms: None };

    fn exact(basis: EstimateBasis, ms: u64) -> Self {
        Self { basis, low_ms: ms, high_ms: Some(ms) }
    }

    fn combine_bounds_with(self, other: Self, op: fn(u64, u64) -> u64) -> Self {
        Self {
            basis: self.basis.max(other.basis),
            low_ms: op(self.low_ms, other.low_ms),
            high_ms: self.high_ms.zip(other.high_ms).map(|(a, b)| op(a, b)),
        }
    }

    fn for_move(t: &TicketView, from: &str, to: &str, plan: &PlanView) -> Self {
        let last = |from: &str, to: &str| t.move_durations_ms.get(from)?.get(to).copied();
        if let Some(ms) = last(from, to) {
            return Self::exact(EstimateBasis::Measured, ms);
        }
        if let Some(ms) = last(to, from) {
            return Self::exact(EstimateBasis::Estimated, ms);
        }
        let start = t.starts.get(from).and_then(|start| start.took_ms);
        let parts = plan.steps.iter().map(|step| match (step.kind, start) {
            (PlanStepKind::BudgetedStop, _) => Self {
                basis: EstimateBasis::StopBudget,
                low_ms: 0,
                high_ms: Some(step.predicted_ms),
            },
            (PlanStepKind::UnknownStart, Some(ms)) => Self::exact(EstimateBasis::Estimated, ms),
            (PlanStepKind::UnknownStart, None) => Self::UNKNOWN,
            _ => Self::exact(EstimateBasis::Estimated, step.predicted_ms),
        });
        // Only a move measures how long the primary prepares, and how long the standby catches up.
        let preparation = if t.copies.is_empty() {
            Self::exact(EstimateBasis::Estimated, 0)
        } else {
            Self::UNKNOWN
        };
        parts.fold(preparation, |a, b| a.combine_bounds_with(b, u64::saturating_add))
    }
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct PlannedMove {
    pub(super) ticket: String,
    pub(super) group: Option<String>,
    pub(super) from: String,
    pub(super) to: String,
    pub(super) predicted: TimeEstimate,
    /// The move waits until the new site has all of the ticket's data.
    pub(super) waits_for_data: bool,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct EvacuationPlan {
    pub(super) command: String,
    /// The moves of one step run at the same time.
    pub(super) steps: Vec<Vec<PlannedMove>>,
    pub(super) predicted: TimeEstimate,
    /// The state that the run declares for the site. A failback declares `normal` before its first
    /// move, and an evacuation declares `outage` after its last.
    #[serde(rename = "declares")]
    pub(super) new_site_state: Option<SiteState>,
    /// An evacuation marks these tickets as evacuated. A failback clears the marks.
    #[serde(rename = "records")]
    pub(super) recorded_tickets: Vec<String>,
    /// The plan can run only if this list is empty.
    #[serde(rename = "refused")]
    pub(super) refusal_reasons: Vec<String>,
    pub(super) notes: Vec<String>,
    #[serde(rename = "undo")]
    pub(super) undo_command: String,
}

/// Sums the slowest move of each step, plus `pause_ms` between consecutive steps.
pub(super) fn estimate_total_time(steps: &[Vec<PlannedMove>], pause_ms: u64) -> TimeEstimate {
    let pauses = TimeEstimate::exact(
        EstimateBasis::Measured,
        pause_ms * steps.len().saturating_sub(1) as u64,
    );
    let slowest = |s: &Vec<PlannedMove>| {
        s.iter().map(|m| m.predicted).reduce(|a, b| a.combine_bounds_with(b, u64::max))
    };
    steps
        .iter()
        .filter_map(slowest)
        .fold(pauses, |a, b| a.combine_bounds_with(b, u64::saturating_add))
}

/// True if the ticket has a responsive holder and is not changing hands.
pub(super) fn has_stable_holder(t: &TicketView) -> bool {
    t.site.is_some()
        && matches!(t.state, TicketState::Held | TicketState::Hold | TicketState::Blocked)
}

pub(super) struct Planner<'a> {
    pub(super) selection: &'a TicketSelection,
    pub(super) status: &'a StatusView,
    /// Duration of the status query between two steps.
    pub(super) pause_between_steps_ms: u64,
    /// Fetches the agent's plan, given a ticket name and a destination site.
    pub(super) fetch_move_plan: &'a dyn Fn(&str, &str) -> Result<PlanView, Failure>,
}

impl Planner<'_> {
    pub(super) fn build_plan(&self) -> Result<EvacuationPlan, Failure> {
        self.validate_selection()?;
        let TicketSelection { site, only, except, is_failback, .. } = self.selection;
        let considered =
            || self.status.tickets.iter().filter(|t| !self.is_ticket_or_group_in(t, except));
        let chosen =
            considered().filter(|t| only.is_empty() || self.is_ticket_or_group_in(t, only));
        let is_at_site = |t: &TicketView| t.site.as_ref() == Some(site);
        let affected: Vec<_> = chosen
            .filter(|t| self.is_marked_evacuated(t) || (!is_failback && is_at_site(t)))
            .collect();
        let (moving, arrived): (Vec<&TicketView>, Vec<_>) =
            affected.iter().partition(|t| is_at_site(t) != *is_failback);

        let mut refused: Vec<_> = moving.iter().filter_map(|t| self.immovable_reason(t)).collect();
        // Tickets that stay must be running if a moving ticket is ordered after them. The same goes
        // for tickets that an interrupted run has already moved, because they may not have started.
        let prerequisites = moving
            .iter()
            .filter_map(|t| self.evacuation_order_of(t))
            .flat_map(|order| &order.after);
        let prerequisites: Vec<_> =
            prerequisites.chain(arrived.iter().map(|t| &t.name)).cloned().collect();
        let stays = |t: &&TicketView| moving.iter().all(|m| m.name != t.name);
        let needed =
            considered().filter(|t| self.is_ticket_or_group_in(t, &prerequisites)).filter(stays);
        refused.extend(needed.filter_map(|t| self.not_running_reason(t)));

        let mut groups: BTreeMap<&String, Vec<&TicketView>> = BTreeMap::new();
        for t in moving.iter().filter(|t| has_stable_holder(t)) {
            groups.entry(self.group_name(t).unwrap_or(&t.name)).or_default().push(t);
        }
        let mut ranks: BTreeMap<u32, Vec<PlannedMove>> = BTreeMap::new();
        for (name, group) in &groups {
            for (t, planned) in
                group.iter().zip(self.plan_group_moves(name, group, &mut refused)?)
            {
                ranks
                    .entry(self.evacuation_order_of(t).map_or(0, |o| o.rank))
                    .or_default()
                    .push(planned);
            }
        }
        let steps: Vec<_> = ranks
            .values()
            .flat_map(|rank| rank.chunks(MAX_PARALLEL_MOVES))
            .map(<[_]>::to_vec)
            .collect();

        let mut notes = Vec::new();
        let staying =
            self.status.tickets.iter().filter(|t| !is_failback && is_at_site(t)).filter(stays);
        let staying: Vec<_> = staying.map(|t| t.name.as_str()).collect();
        if !staying.is_empty() {
            notes.push(format!("{site} keeps {}", staying.join(", ")));
        }
        for m in self.status.members.iter().filter(|m| m.same_config == Some(false)) {
            notes.push(format!(
                "the configuration of {} differs; using this site's ticket order",
                m.name
            ));
        }
        let declares_outage =
            !is_failback && staying.is_empty() && self.declared_site_state() == SiteState::Normal;
        let undo = TicketSelection {
            destination: None,
            is_failback: !is_failback,
            ..self.selection.clone()
        };
        Ok(EvacuationPlan {
            command: self.selection.to_command_line(),
            predicted: estimate_total_time(&steps, self.pause_between_steps_ms),
            steps,
            new_site_state: declares_outage
                .then_some(SiteState::Outage)
                .or(self.ends_declared_outage().then_some(SiteState::Normal)),
            recorded_tickets: affected.iter().map(|t| t.name.clone()).collect(),
            refusal_reasons: refused,
            notes,
            undo_command: undo.to_command_line(),
        })
    }

    fn validate_selection(&self) -> Result<(), Failure> {
        let TicketSelection { site, destination: to, only, except, .. } = self.selection;
        if self.status.evacuation_order.is_none() {
            let message = "this daemon cannot evacuate";
            let next = remedy!("ask the agent of a site");
            return Err(Failure::new(
                codes::UNAVAILABLE,
                message,
                "nothing was changed",
                Tierce::StatusWide,
                next,
            ));
        }
        if let Some(name) =
            to.iter().chain([site]).find(|name| self.site_names().all(|s| s != *name))
        {
            let message = format!("there is no site {name}");
            let next = remedy!("use the name of a site");
            return Err(Failure::new(
                codes::NOT_FOUND,
                message,
                "nothing was changed",
                Tierce::Sites,
                next,
            ));
        }
        let exists = |name| self.status.tickets.iter().any(|t| self.is_ticket_or_group_in(t, name));
        if let Some(name) = only.iter().chain(except).find(|n| !exists(std::slice::from_ref(*n))) {
            let message = format!("there is no ticket or group {name}");
            let next = remedy!("use a name from agent.toml");
            return Err(Failure::new(
                codes::NOT_FOUND,
                message,
                "nothing was changed",
                Tierce::Tickets,
                next,
            ));
        }
        Ok(())
    }

    /// Chooses the first candidate site that accepts every ticket of the group. If there is none,
    /// appends the reasons to `refused` and returns no moves.
    fn plan_group_moves(
        &self,
        name: &str,
        group: &[&TicketView],
        refused: &mut Vec<String>,
    ) -> Result<Vec<PlannedMove>, Failure> {
        let mut reasons = Vec::new();
        'sites: for to in self.candidate_sites(group[0]) {
            let local_member = &self.status.member;
            if to != local_member
                && !self.status.members.iter().any(|m| m.name == *to && m.connected)
            {
                reasons.push(format!("{to} is not connected"));
                continue;
            }
            let mut moves = Vec::new();
            for t in group {
                let (plan, from) =
                    ((self.fetch_move_plan)(&t.name, to)?, t.site.clone().unwrap_or_default());
                // While the site is declared `outage`, every move to it is refused for that reason
                // alone. So a failback ignores refusals here, and plans again after it has ended
                // the outage.
                if let Some(reason) = plan.refusal.as_ref().filter(|_| !self.ends_declared_outage())
                {
                    reasons.push(format!("{} to {to}: {reason}", t.name));
                    continue 'sites;
                }
                moves.push(PlannedMove {
                    ticket: t.name.clone(),
                    group: self.group_name(t).cloned(),
                    predicted: TimeEstimate::for_move(t, &from, to, &plan),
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

    /// Returns the sites that the ticket may move to, most preferred first.
    fn candidate_sites<'t>(&'t self, t: &'t TicketView) -> Vec<&'t String> {
        let TicketSelection { site, destination: to, is_failback, .. } = self.selection;
        if let Some(named) = is_failback.then_some(site).or(to.as_ref()) {
            return vec![named];
        }
        // On a rerun, the rest of a group follows the tickets that have already moved.
        let is_same_group = |o: &&TicketView| {
            self.group_name(t).is_some() && self.group_name(o) == self.group_name(t)
        };
        let evacuated = self
            .status
            .tickets
            .iter()
            .filter(is_same_group)
            .filter(|o| self.is_marked_evacuated(o));
        if let Some(destination) = evacuated.filter_map(|o| o.site.as_ref()).find(|s| *s != site) {
            return vec![destination];
        }
        let mut seen = BTreeSet::from([site]);
        t.policy
            .preferred_sites
            .iter()
            .flatten()
            .chain(self.site_names())
            .filter(|s| seen.insert(*s))
            .collect()
    }

    fn immovable_reason(&self, t: &TicketView) -> Option<String> {
        let mut findings =
            self.status.findings.iter().filter(|f| f.ticket.as_ref() == Some(&t.name));
        let stuck = findings.any(|f| f.cause == Cause::StopFailed);
        (stuck || !has_stable_holder(t)).then(|| format!("{} cannot move: {}", t.name, t.reason))
    }

    fn not_running_reason(&self, t: &TicketView) -> Option<String> {
        let mut findings =
            self.status.findings.iter().filter(|f| f.ticket.as_ref() == Some(&t.name));
        let down = findings.find(|f| f.severity == Severity::Critical).map(|f| &f.text);
        let reason = down
            .or((!has_stable_holder(t) || t.state == TicketState::Blocked).then_some(&t.reason));
        Some(format!("{} must run first: {}", t.name, reason?))
    }

    fn site_names(&self) -> impl Iterator<Item = &String> {
        self.status.members.iter().filter(|m| m.role == Role::Site).map(|m| &m.name)
    }

    fn declared_site_state(&self) -> SiteState {
        let site = self.status.members.iter().find(|m| m.name == self.selection.site);
        site.and_then(|m| m.declared_state).unwrap_or_default()
    }

    fn ends_declared_outage(&self) -> bool {
        self.selection.is_failback && self.declared_site_state() == SiteState::Outage
    }

    fn evacuation_order_of(&self, t: &TicketView) -> Option<&EvacuationOrderView> {
        self.status.evacuation_order.as_ref()?.get(&t.name)
    }

    fn group_name(&self, t: &TicketView) -> Option<&String> {
        self.evacuation_order_of(t)?.group.as_ref()
    }

    fn is_ticket_or_group_in(&self, t: &TicketView, names: &[String]) -> bool {
        names.contains(&t.name) || self.group_name(t).is_some_and(|group| names.contains(group))
    }

    fn is_marked_evacuated(&self, t: &TicketView) -> bool {
        t.evacuated_from.contains(&self.selection.site)
    }
}

#[cfg(test)]
mod tests {
    use tierce_api::control::{CopyView, MemberView, PlanStep};
    use tierce_api::finding::Finding;

    use super::*;

    /// Paris holds one group of tickets. There are three other sites.
    fn status_with_tickets(tickets: usize) -> StatusView {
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
        let order =
            EvacuationOrderView { group: Some("g".into()), ..EvacuationOrderView::default() };
        StatusView {
            members: ["oslo", "paris", "rome", "wien"].map(site).into(),
            tickets: (0..tickets).map(ticket).collect(),
            evacuation_order: Some(
                (0..tickets).map(|n| (format!("t{n}"), order.clone())).collect(),
            ),
            ..StatusView::default()
        }
    }

    /// Plans the evacuation of paris with a stub agent, for which oslo refuses the ticket t1 and no
    /// start has been measured.
    fn plan_evacuation(status: &StatusView) -> EvacuationPlan {
        let selection = &TicketSelection { site: "paris".into(), ..TicketSelection::default() };
        let plan_move = &|ticket: &str, to: &str| {
            Ok(PlanView {
                refusal: ((ticket, to) == ("t1", "oslo"))
                    .then(|| Finding::site_fault("no disk", Tierce::Status)),
                steps: vec![PlanStep { kind: PlanStepKind::UnknownStart, ..PlanStep::default() }],
                ..PlanView::default()
            })
        };
        Planner { selection, status, pause_between_steps_ms: 1, fetch_move_plan: plan_move }
            .build_plan()
            .unwrap()
    }

    #[test]
    fn group_stays_together_across_reruns() {
        let targets = |s: &StatusView| {
            plan_evacuation(s).steps.concat().into_iter().map(|m| m.to).collect::<Vec<_>>()
        };
        let mut status = status_with_tickets(2);
        assert_eq!(targets(&status), ["rome", "rome"]);
        status.tickets[0].site = Some("wien".into());
        status.tickets[0].evacuated_from.insert("paris".into());
        assert_eq!(targets(&status), ["wien"]);
        (status.tickets[0].site, status.tickets[0].state) = (None, TicketState::Free);
        assert!(plan_evacuation(&status).refusal_reasons[0].starts_with("t0 must run first"));
    }

    #[test]
    fn first_move_with_data_is_unbounded() {
        let steps = vec![PlanStep {
            kind: PlanStepKind::BudgetedStop,
            predicted_ms: 350,
            ..PlanStep::default()
        }];
        let plan = PlanView { steps, ..PlanView::default() };
        let high_ms = |t: &TicketView| TimeEstimate::for_move(t, "paris", "rome", &plan).high_ms;
        let mut ticket = TicketView::default();
        assert_eq!(high_ms(&ticket), Some(350));
        ticket.copies.push(CopyView::default());
        assert_eq!(high_ms(&ticket), None);
        ticket.move_durations_ms.insert("rome".into(), [("paris".into(), 4000)].into());
        assert_eq!(high_ms(&ticket), Some(4000));
    }

    #[test]
    fn estimate_sums_slowest_moves_and_unknown_start_is_unbounded() {
        let mut status = status_with_tickets(MAX_PARALLEL_MOVES + 1);
        for (n, t) in status.tickets.iter_mut().enumerate() {
            t.move_durations_ms.insert("paris".into(), [("rome".into(), 100 + n as u64)].into());
        }
        assert_eq!(
            plan_evacuation(&status).predicted,
            TimeEstimate::exact(EstimateBasis::Measured, 107 + 1 + 108)
        );
        status.tickets[0].move_durations_ms.clear();
        assert_eq!(
            plan_evacuation(&status).predicted,
            TimeEstimate { basis: EstimateBasis::Unknown, low_ms: 216, high_ms: None }
        );
    }
}

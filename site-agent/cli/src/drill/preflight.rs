//! The checks before a drill moves a ticket. This module does no I/O.
//!
//! A drill adds risk, so it starts only if the cluster is healthy. Each check reports its result,
//! even if it passes. Faults that `tierce status` reports appear here with the same finding.

use std::path::{Path, PathBuf};

use tierce_api::check::Check;
use tierce_api::control::SiteState;
use tierce_api::control::{
    Participation, PlanView, ResourceState, Role, StatusView, TicketState, TicketView,
};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_api::health;
use tierce_remedy::{Remedy, Tierce, remedy};

use crate::evidence::phase::known_start_duration;

/// One member's view of the cluster and of the drill's ticket.
#[derive(Clone, Debug)]
pub(super) struct MemberObservation {
    pub(super) socket: PathBuf,
    pub(super) status: StatusView,
    pub(super) ticket: TicketView,
}

/// The inputs of the preflight checks, gathered before the drill starts.
#[derive(Clone, Debug)]
pub(super) struct PreflightContext {
    /// Never empty: first the member that receives the drill's requests, then the observers.
    pub(super) observations: Vec<MemberObservation>,
    /// The socket and error message of each observer that did not respond.
    pub(super) unreachable_observers: Vec<(PathBuf, String)>,
    /// Set if the first member could not confirm with a majority that its view is current.
    pub(super) linearizable_read_error: Option<String>,
    pub(super) target_site: Option<String>,
    pub(super) move_plan: Option<PlanView>,
    pub(super) requires_canary: bool,
}

/// A ticket is a canary if this attribute is "yes" at any site.
const CANARY_ATTRIBUTE: &str = "tierce.canary";

impl PreflightContext {
    /// The view of the member that receives the drill's requests.
    pub(super) fn local_member_observation(&self) -> &MemberObservation {
        &self.observations[0] // Never empty by construction.
    }

    pub(super) fn holder(&self) -> Option<&str> {
        self.local_member_observation().ticket.site.as_deref()
    }

    /// Returns the view of `site`'s own agent, or `None` if the drill has not queried that agent.
    pub(super) fn observation_from(&self, site: &str) -> Option<&MemberObservation> {
        self.observations.iter().find(|s| s.status.member == site)
    }

    /// Prefers the holder's socket, because the holder knows best how long its stop takes.
    pub(super) fn socket_for_plan_query(&self, holder: &str) -> &Path {
        &self.observation_from(holder).unwrap_or(self.local_member_observation()).socket
    }

    pub(super) fn site_names(&self) -> Vec<String> {
        let members = self.local_member_observation().status.members.iter();
        members.filter(|m| m.role == Role::Site).map(|m| m.name.clone()).collect()
    }

    pub(super) fn preferred_successor(&self) -> Option<String> {
        preferred_successor(
            &self.local_member_observation().ticket,
            &self.site_names(),
            self.holder(),
        )
    }
}

/// Returns the first eligible site other than `excluded` in the ticket's preference list, or in
/// `sites` if there is no such list.
pub(super) fn preferred_successor(
    ticket: &TicketView,
    sites: &[String],
    excluded: Option<&str>,
) -> Option<String> {
    let prefer = ticket.policy.preferred_sites.clone().unwrap_or_default();
    let order = if prefer.is_empty() { sites.to_vec() } else { prefer };
    order.into_iter().find(|s| {
        Some(s.as_str()) != excluded && ticket.grant_blockers.get(s).is_some_and(String::is_empty)
    })
}

pub(super) fn run_checks(context: &PreflightContext) -> Vec<Check> {
    let all = [
        check_quorum,
        check_members_connected_and_voting,
        check_all_voters_promise,
        check_same_configuration,
        check_clocks_trusted,
        check_certificates_not_expiring,
        check_ticket_held,
        check_not_held_in_place,
        check_can_move_and_return,
        check_move_would_be_accepted,
        check_observers_reachable,
    ];
    let mut checks: Vec<_> = all.iter().flat_map(|check| check(context)).collect();
    checks.extend(context.requires_canary.then(|| check_canary_attribute(context)));
    checks
}

pub(super) fn all_passed(checks: &[Check]) -> bool {
    checks.iter().all(Check::passed)
}

fn degraded_ticket_finding(
    ticket: &TicketView,
    cause: Cause,
    text: String,
    next: impl Into<Remedy>,
) -> Finding {
    Finding {
        ticket: Some(ticket.name.clone()),
        ..Finding::new(Severity::Degraded, cause, text, next)
    }
}

fn check_quorum(context: &PreflightContext) -> Vec<Check> {
    let s = &context.local_member_observation().status;
    let reported = s.findings.iter().find(|f| f.cause == Cause::NoMajority).cloned();
    let finding = reported.or_else(|| {
        let takes_part = s.quorate && s.participation == Participation::Active;
        let inactive_reason = (!takes_part).then(|| format!("{} ({})", s.summary, s.participation));
        let text = context.linearizable_read_error.clone().or(inactive_reason)?;
        Some(Finding::new(Severity::Unknown, Cause::NoMajority, text, Tierce::Sites))
    });
    let leader = s.leader.as_deref().unwrap_or("nobody");
    Check::list_from_findings("quorum", finding, format!("a majority answers; {leader} leads"))
}

fn check_members_connected_and_voting(context: &PreflightContext) -> Vec<Check> {
    let findings = context
        .observations
        .iter()
        .flat_map(|s| &s.status.members)
        .filter_map(health::find_voter_fault);
    let count = context.local_member_observation().status.members.len();
    Check::list_from_findings(
        "members",
        findings,
        format!("all {count} members are connected and vote"),
    )
}

/// Fails if a voter refuses or has not given a promise, or if a member suspects the holder. The
/// status command tolerates these brief disturbances, but a drill must not start during one.
/// Expired promises are reported by `check_members_connected_and_voting`.
fn check_all_voters_promise(context: &PreflightContext) -> Vec<Check> {
    let mut faults = Vec::new();
    for observation in &context.observations {
        let observer = &observation.status.member;
        for m in observation.status.members.iter().filter(|m| m.name != *observer) {
            let name = &m.name;
            if let Some(reason) = &m.refusal_reason {
                faults.push(format!("{name} refuses {observer} its promise: {reason}"));
            } else if m.promise_left_ms.is_none() {
                faults.push(format!(
                    "{name} has no active promise to {observer}: a blip may be under way"
                ));
            }
        }
        if observation.ticket.state == TicketState::Suspect {
            faults.push(format!("{observer} suspects the holder: {}", observation.ticket.reason));
        }
    }
    let findings = faults.into_iter().map(|text| {
        let next = remedy!("wait: {}", Tierce::StatusWatch);
        Finding::new(Severity::Degraded, Cause::NoVote, text, next)
    });
    Check::list_from_findings("promises", findings, "every voter promises; no blip is under way")
}

fn check_same_configuration(context: &PreflightContext) -> Vec<Check> {
    let findings = context.observations.iter().flat_map(|MemberObservation { status, .. }| {
        status
            .members
            .iter()
            .filter_map(|member| health::find_config_mismatch(member, &status.member))
    });
    let digest = &context.local_member_observation().status.config_digest;
    Check::list_from_findings("configuration", findings, format!("the same at all sites: {digest}"))
}

fn check_clocks_trusted(context: &PreflightContext) -> Vec<Check> {
    let findings =
        context.observations.iter().filter_map(|MemberObservation { status, .. }| {
            Some(health::prefix_finding_with_site(
                &status.member,
                &status.distrusts_clock.then(health::distrusted_clock_finding)?,
            ))
        });
    let names: Vec<&str> = context.observations.iter().map(|s| s.status.member.as_str()).collect();
    Check::list_from_findings(
        "clocks",
        findings,
        format!("drift is within bounds at {}", names.join(", ")),
    )
}

fn check_certificates_not_expiring(context: &PreflightContext) -> Vec<Check> {
    let findings =
        context.observations.iter().filter_map(|MemberObservation { status, .. }| {
            let finding = match status.certificate_days_left {
                Some(days) => health::check_certificate_expiry(days)?,
                None => {
                    Finding::site_fault("the daemon knows of no certificate", Tierce::PkiRotateHelp)
                }
            };
            Some(health::prefix_finding_with_site(&status.member, &finding))
        });
    let days = context.observations.iter().filter_map(|s| s.status.certificate_days_left);
    let min_days = days.fold(f64::INFINITY, f64::min).floor();
    Check::list_from_findings(
        "certificates",
        findings,
        format!("none expires within {min_days} days"),
    )
}

fn check_ticket_held(context: &PreflightContext) -> Vec<Check> {
    let MemberObservation { status, ticket, .. } = context.local_member_observation();
    let site = ticket.site.as_deref().unwrap_or("nobody");
    let reported = status.findings.iter().filter(|f| f.ticket.as_ref() == Some(&ticket.name));
    let mut findings: Vec<_> =
        reported.filter(|f| f.severity == Severity::Critical).cloned().collect();
    // The status has no critical finding, but it may be out of date. So also check the ticket's
    // state and the holder's resources, which were queried later.
    if findings.is_empty() {
        let show = Tierce::TicketsShow(&ticket.name);
        if ticket.state != TicketState::Held {
            let text = format!("it is {}: {}", ticket.state, ticket.reason);
            let next = if ticket.remedy.is_empty() { show.into() } else { ticket.remedy.clone() };
            findings.push(degraded_ticket_finding(ticket, Cause::NoFailover, text, next));
        }
        let resources =
            context.observation_from(site).into_iter().flat_map(|s| &s.ticket.resources);
        findings.extend(resources.filter(|r| r.state != ResourceState::Running).map(|r| {
            let text = format!("{} is {} at {site}: {}", r.id, r.state, r.last_result);
            Finding::not_running(text, remedy!("at {site}: {show}"))
        }));
    }
    let text = format!("{} is held by {site} under term {}", ticket.name, ticket.term.unwrap_or(0));
    Check::list_from_findings("ticket", findings, text)
}

fn check_not_held_in_place(context: &PreflightContext) -> Vec<Check> {
    let ticket = &context.local_member_observation().ticket;
    let finding = ticket.held_in_place.then(|| {
        let text = format!("it is held in place: {}", ticket.reason);
        degraded_ticket_finding(
            ticket,
            Cause::NoFailover,
            text,
            Tierce::TicketsResume(&ticket.name),
        )
    });
    Check::list_from_findings("free to move", finding, "nobody holds it in place")
}

fn check_can_move_and_return(context: &PreflightContext) -> Vec<Check> {
    let ticket = &context.local_member_observation().ticket;
    let unfit =
        |text, next: Tierce<'_>| degraded_ticket_finding(ticket, Cause::StandbyUnfit, text, next);
    let show = Tierce::TicketsShow(&ticket.name);
    let mut findings = Vec::new();
    let Some(to) = &context.target_site else {
        let objections = ticket
            .grant_blockers
            .iter()
            .filter(|(s, w)| !w.is_empty() && ticket.site.as_ref() != Some(*s));
        findings.extend(objections.map(|(site, reason)| unfit(format!("{site}: {reason}"), show)));
        if ticket.site.is_none() {
            findings = vec![unfit("nobody holds it, so it cannot be moved".to_owned(), show)];
        } else if findings.is_empty() {
            findings.push(unfit("there is no other site".to_owned(), Tierce::SitesAdmitHelp));
        }
        return Check::list_from_findings("successor", findings, "");
    };
    match ticket.grant_blockers.get(to).map(String::as_str) {
        Some("") => {}
        Some(reason) => findings.push(unfit(format!("{to}: {reason}"), show)),
        None => findings.push(unfit(format!("{to} is not a site of this ticket"), Tierce::Sites)),
    }
    if ticket.site.as_ref() == Some(to) {
        let next = remedy!("name another site with --to");
        findings.push(Finding::site_fault(format!("{to} holds it already"), next));
    }
    // Check both sites, because the ticket must also be able to move back.
    for site in [Some(to), ticket.site.as_ref()].into_iter().flatten() {
        let member =
            context.local_member_observation().status.members.iter().find(|m| m.name == *site);
        if let Some(state) =
            member.and_then(|m| m.declared_state).filter(|d| *d != SiteState::Normal)
        {
            findings.push(unfit(format!("{site} is declared {state}"), Tierce::Sites));
        }
        if member.is_some_and(|m| m.session.is_none()) {
            findings.push(unfit(format!("{site} has no session"), Tierce::Sites));
        }
    }
    if let Some(holder) = ticket.site.as_ref()
        && let Some(reason) = ticket.grant_blockers.get(holder).filter(|w| !w.is_empty())
    {
        findings.push(unfit(format!("it could not come back to {holder}: {reason}"), show));
    }
    Check::list_from_findings("successor", findings, format!("{to} can take the ticket"))
}

fn check_move_would_be_accepted(context: &PreflightContext) -> Vec<Check> {
    let Some(plan) = &context.move_plan else {
        return vec![Check::bad("plan", "there is no plan without a successor", Tierce::Sites)];
    };
    let known = known_start_duration(plan).is_some();
    let start = if known { "" } else { " without the start, which has not been timed there yet" };
    let text = format!("it would be accepted; outage {} ms{start}", plan.outage_ms);
    let mut checks = Check::list_from_findings("plan", plan.refusal.clone(), text);
    let differences = plan.differences.iter().map(ToString::to_string);
    checks.extend(differences.map(|text| Check::weak("differences", text, Tierce::ConfigDiff)));
    checks
}

/// Requires `CANARY_ATTRIBUTE`, with which the operator asserts that no client needs the ticket.
fn check_canary_attribute(context: &PreflightContext) -> Check {
    let ticket = &context.local_member_observation().ticket;
    let is_mark = |(key, value): (&String, &String)| {
        key.rsplit('/').next() == Some(CANARY_ATTRIBUTE) && value == "yes"
    };
    if ticket.attributes.iter().any(is_mark) {
        return Check::good("canary", "it is marked as one");
    }
    let site = ticket.site.as_deref().unwrap_or("SITE");
    let mark = Tierce::SitesSetAttribute(&site, &CANARY_ATTRIBUTE, &"yes", &ticket.name);
    let next = remedy!("if no client needs it: {mark}");
    Check::bad("canary", format!("{} is not marked as a canary", ticket.name), next)
}

/// Fails for an unreachable observer, because its evidence would be missing from the report.
fn check_observers_reachable(context: &PreflightContext) -> Vec<Check> {
    let findings = context.unreachable_observers.iter().map(|(socket, reason)| {
        let next = remedy!("restore that socket, or leave the observer out");
        Finding::site_fault(format!("{}: {reason}", socket.display()), next)
    });
    let names: Vec<&str> = context.observations.iter().map(|s| s.status.member.as_str()).collect();
    Check::list_from_findings("observers", findings, format!("observed from {}", names.join(", ")))
}

#[cfg(test)]
pub(super) mod tests {
    use tierce_api::control::{MemberView, PolicyView, ResourceView, VotingStatus};

    use super::*;

    fn healthy_member(name: &str, role: Role) -> MemberView {
        MemberView {
            name: name.to_owned(),
            role,
            voting_status: VotingStatus::Voter,
            connected: true,
            session: (role == Role::Site).then_some(3),
            declared_state: (role == Role::Site).then_some(SiteState::Normal),
            promise_left_ms: Some(700),
            same_config: (role == Role::Site).then_some(true),
            ..MemberView::default()
        }
    }

    /// Builds a healthy cluster in which paris holds the ticket `web`, and rome is eligible to take
    /// it over.
    pub(in super::super) fn healthy_context() -> PreflightContext {
        let status = StatusView {
            member: "paris".to_owned(),
            participation: Participation::Active,
            quorate: true,
            leader: Some("zurich".to_owned()),
            members: [("paris", Role::Site), ("rome", Role::Site), ("zurich", Role::Arbitrator)]
                .map(|(n, r)| healthy_member(n, r))
                .into(),
            certificate_days_left: Some(80.0),
            worst_takeover_ms: 1_002,
            ..StatusView::default()
        };
        let ticket = TicketView {
            name: "web".to_owned(),
            state: TicketState::Held,
            site: Some("paris".to_owned()),
            term: Some(7),
            policy: PolicyView {
                mode: Some(tierce_api::control::FailoverMode::Auto),
                ..PolicyView::default()
            },
            grant_blockers: ["paris", "rome"].map(|s| (s.to_owned(), String::new())).into(),
            ..TicketView::default()
        };
        let observations = vec![MemberObservation { socket: "/p".into(), status, ticket }];
        let plan = Some(PlanView { outage_ms: 30, ..PlanView::default() });
        PreflightContext {
            observations,
            unreachable_observers: Vec::new(),
            linearizable_read_error: None,
            target_site: Some("rome".to_owned()),
            move_plan: plan,
            requires_canary: false,
        }
    }

    fn failed_check_names(context: &PreflightContext) -> Vec<String> {
        let bad = run_checks(context).into_iter().filter(|c| !c.passed());
        bad.map(|c| {
            assert!(!c.text().is_empty() && !c.remedy().is_empty(), "{c:?}");
            c.name
        })
        .collect()
    }

    #[test]
    fn healthy_cluster_passes_every_check_with_a_message() {
        let all = run_checks(&healthy_context());
        assert!(all_passed(&all) && all.len() == 11, "{all:?}");
        assert!(all.iter().all(|c| !c.text().is_empty()), "{all:?}");
        assert_eq!(healthy_context().preferred_successor().as_deref(), Some("rome"));
    }

    #[test]
    fn each_fault_fails_exactly_one_check() {
        type InjectFault = fn(&mut MemberObservation);
        let cases: [(&str, InjectFault); 14] = [
            ("quorum", |s| s.status.quorate = false),
            ("quorum", |s| s.status.participation = Participation::Confirming),
            ("members", |s| s.status.members[2].connected = false),
            ("members", |s| s.status.members[1].voting_status = VotingStatus::Learner),
            ("members", |s| s.status.members[1].promise_left_ms = Some(0)),
            ("promises", |s| s.status.members[1].promise_left_ms = None),
            ("promises", |s| s.status.members[2].refusal_reason = Some("fenced".to_owned())),
            ("configuration", |s| s.status.members[1].same_config = Some(false)),
            ("clocks", |s| s.status.distrusts_clock = true),
            ("certificates", |s| s.status.certificate_days_left = Some(2.0)),
            ("ticket", |s| s.ticket.state = TicketState::Handover),
            ("ticket", |s| {
                let finding = Finding::not_running("web does not run", Tierce::Status);
                s.status.findings.push(Finding { ticket: Some("web".to_owned()), ..finding });
            }),
            ("free to move", |s| s.ticket.held_in_place = true),
            ("successor", |s| {
                s.ticket.grant_blockers.insert("rome".to_owned(), "replication lag".to_owned());
            }),
        ];
        for (name, inject_fault) in cases {
            let mut context = healthy_context();
            inject_fault(&mut context.observations[0]);
            assert_eq!(failed_check_names(&context), [name]);
        }
    }

    #[test]
    fn canary_check_requires_attribute_set_to_yes() {
        let mut context = PreflightContext { requires_canary: true, ..healthy_context() };
        assert_eq!(failed_check_names(&context), ["canary"]);
        for (value, failure_count) in [("no", 1), ("yes", 0)] {
            let mark = ("rome/tierce.canary".to_owned(), value.to_owned());
            context.observations[0].ticket.attributes.extend([mark]);
            assert_eq!(failed_check_names(&context).len(), failure_count, "{value}");
        }
    }

    #[test]
    fn blocked_return_refused_plan_and_unreachable_observer_fail() {
        let mut context = healthy_context();
        context.observations[0].status.members[0].declared_state = Some(SiteState::Outage);
        assert_eq!(failed_check_names(&context), ["successor"]);
        let mut context = healthy_context();
        context.move_plan.as_mut().unwrap().refusal =
            Some(Finding::site_fault("no", Tierce::Status));
        assert_eq!(failed_check_names(&context), ["plan"]);
        let mut context = healthy_context();
        context.unreachable_observers.push(("/r".into(), "no daemon".to_owned()));
        assert_eq!(failed_check_names(&context), ["observers"]);
        let mut context = healthy_context();
        (context.target_site, context.move_plan) = (None, None);
        assert_eq!(failed_check_names(&context), ["successor", "plan"]);
    }

    #[test]
    fn failed_resource_at_holder_fails_ticket_check() {
        let mut context = healthy_context();
        let r = ResourceView {
            id: "db".to_owned(),
            state: ResourceState::Failed,
            ..ResourceView::default()
        };
        context.observations[0].ticket.resources = vec![r];
        assert_eq!(failed_check_names(&context), ["ticket"]);
    }

    #[test]
    fn successor_is_most_preferred_eligible_site() {
        let mut ticket = healthy_context().observations[0].ticket.clone();
        let sites = ["paris", "rome", "oslo"].map(str::to_owned);
        ticket.grant_blockers.insert("oslo".to_owned(), String::new());
        ticket.policy.preferred_sites =
            Some(vec!["paris".to_owned(), "oslo".to_owned(), "rome".to_owned()]);
        assert_eq!(preferred_successor(&ticket, &sites, Some("paris")).as_deref(), Some("oslo"));
        ticket.grant_blockers.insert("oslo".to_owned(), "lag".to_owned());
        assert_eq!(preferred_successor(&ticket, &sites, Some("paris")).as_deref(), Some("rome"));
        ticket.grant_blockers.insert("rome".to_owned(), "lag".to_owned());
        assert_eq!(preferred_successor(&ticket, &sites, Some("paris")), None);
    }
}

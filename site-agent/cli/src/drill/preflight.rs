//! The checks before a drill moves a ticket. This module does no I/O.
//!
//! A drill adds risk, so it starts only if the cluster is healthy. Each check reports what it
//! found, even if it passes. A fault that status knows has the same finding here.

use std::path::{Path, PathBuf};

use tierce_api::check::Check;
use tierce_api::control::SiteState;
use tierce_api::control::{
    Participation, PlanView, ResourceState, Role, StatusView, TicketState, TicketView,
};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_api::rules;
use tierce_remedy::{Remedy, Tierce, remedy};

use crate::evidence::phase::known_start;

/// A member that was asked.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub(super) socket: PathBuf,
    pub(super) status: StatusView,
    pub(super) ticket: TicketView,
}

/// Everything that is known before.
#[derive(Clone, Debug)]
pub(super) struct Scene {
    /// The member that is asked for everything, then the observers.
    pub(super) seen: Vec<Seen>,
    /// Observers that did not answer, with why.
    pub(super) blind: Vec<(PathBuf, String)>,
    /// Why the first member's word is not as new as the ledger, if so.
    pub(super) linear: Option<String>,
    pub(super) to: Option<String>,
    pub(super) plan: Option<PlanView>,
    /// The ticket has to be marked as a canary.
    pub(super) canary: bool,
}

/// Attribute of a ticket, at any site, that makes it a canary: "yes".
const CANARY: &str = "tierce.canary";

impl Scene {
    /// The member that is asked for everything.
    pub(super) fn first(&self) -> &Seen {
        &self.seen[0] // it is made with one
    }

    pub(super) fn holder(&self) -> Option<&str> {
        self.first().ticket.site.as_deref()
    }

    /// A site's own word, if its socket was named.
    pub(super) fn own(&self, site: &str) -> Option<&Seen> {
        self.seen.iter().find(|s| s.status.member == site)
    }

    /// The socket to ask for plans: the holder knows best how long its stop takes.
    pub(super) fn best_socket(&self, holder: &str) -> &Path {
        &self.own(holder).unwrap_or(self.first()).socket
    }

    /// All sites, in one order.
    pub(super) fn sites(&self) -> Vec<String> {
        let members = self.first().status.members.iter();
        members.filter(|m| m.role == Role::Site).map(|m| m.name.clone()).collect()
    }

    /// Where the ticket could go: the most wanted site that may hold it.
    pub(super) fn successor(&self) -> Option<String> {
        successor(&self.first().ticket, &self.sites(), self.holder())
    }
}

/// The most wanted site but `not` that nothing stands against.
pub(super) fn successor(t: &TicketView, sites: &[String], not: Option<&str>) -> Option<String> {
    let prefer = t.policy.prefer.clone().unwrap_or_default();
    let order = if prefer.is_empty() { sites.to_vec() } else { prefer };
    order
        .into_iter()
        .find(|s| Some(s.as_str()) != not && t.sites.get(s).is_some_and(String::is_empty))
}

/// All checks.
pub(super) fn checks(scene: &Scene) -> Vec<Check> {
    let all = [
        quorum,
        members,
        promises,
        alike,
        clock,
        certificate,
        held,
        in_place,
        successor_ready,
        allowed,
        vantage,
    ];
    let mut checks: Vec<_> = all.iter().flat_map(|check| check(scene)).collect();
    checks.extend(scene.canary.then(|| marked(scene)));
    checks
}

/// Whether all are well.
pub(super) fn passed(checks: &[Check]) -> bool {
    checks.iter().all(Check::passed)
}

fn ticket_finding(t: &TicketView, cause: Cause, text: String, next: impl Into<Remedy>) -> Finding {
    Finding { ticket: Some(t.name.clone()), ..Finding::new(Severity::Degraded, cause, text, next) }
}

fn quorum(scene: &Scene) -> Vec<Check> {
    let s = &scene.first().status;
    let reported = s.findings.iter().find(|f| f.cause == Cause::NoMajority).cloned();
    let finding = reported.or_else(|| {
        let takes_part = s.quorate && s.standing == Participation::TakingPart;
        let standing = (!takes_part).then(|| format!("{} ({})", s.summary, s.standing));
        let text = scene.linear.clone().or(standing)?;
        Some(Finding::new(Severity::Unknown, Cause::NoMajority, text, Tierce::Sites))
    });
    let leader = s.leader.as_deref().unwrap_or("nobody");
    Check::from_findings("quorum", finding, format!("a majority answers; {leader} leads"))
}

fn members(scene: &Scene) -> Vec<Check> {
    let findings = scene.seen.iter().flat_map(|s| &s.status.members).filter_map(rules::member);
    let count = scene.first().status.members.len();
    Check::from_findings("members", findings, format!("all {count} members are connected and vote"))
}

/// Finds the brief disturbances that status tolerates. `members` reports an expired promise.
fn promises(scene: &Scene) -> Vec<Check> {
    let mut faults = Vec::new();
    for seen in &scene.seen {
        let own = &seen.status.member;
        for m in seen.status.members.iter().filter(|m| m.name != *own) {
            let name = &m.name;
            if let Some(why) = &m.refused {
                faults.push(format!("{name} refuses {own} its promise: {why}"));
            } else if m.promise_left_ms.is_none() {
                faults.push(format!("no promise of {name} to {own} runs: a blip may be under way"));
            }
        }
        if seen.ticket.state == TicketState::Suspect {
            faults.push(format!("{own} suspects the holder: {}", seen.ticket.because));
        }
    }
    let findings = faults.into_iter().map(|text| {
        let next = remedy!("wait: {}", Tierce::StatusWatch);
        Finding::new(Severity::Degraded, Cause::NoVote, text, next)
    });
    Check::from_findings("promises", findings, "every voter promises; no blip is under way")
}

fn alike(scene: &Scene) -> Vec<Check> {
    let findings = scene.seen.iter().flat_map(|Seen { status, .. }| {
        status.members.iter().filter_map(|member| rules::configuration(member, &status.member))
    });
    let digest = &scene.first().status.digest;
    Check::from_findings("configuration", findings, format!("the same at all sites: {digest}"))
}

fn clock(scene: &Scene) -> Vec<Check> {
    let findings = scene.seen.iter().filter_map(|Seen { status, .. }| {
        Some(rules::at_site(&status.member, &rules::distrusted_clock(status.distrusted.as_ref()?)))
    });
    let names: Vec<&str> = scene.seen.iter().map(|s| s.status.member.as_str()).collect();
    Check::from_findings("clocks", findings, format!("audited within rho at {}", names.join(", ")))
}

fn certificate(scene: &Scene) -> Vec<Check> {
    let findings = scene.seen.iter().filter_map(|Seen { status, .. }| {
        let finding = match status.certificate_days {
            Some(days) => rules::certificate(days)?,
            None => Finding::site("the daemon knows of no certificate", Tierce::PkiRotateHelp),
        };
        Some(rules::at_site(&status.member, &finding))
    });
    let days = scene.seen.iter().filter_map(|s| s.status.certificate_days);
    let least = days.fold(f64::INFINITY, f64::min).floor();
    Check::from_findings("certificates", findings, format!("none ends within {least} days"))
}

fn held(scene: &Scene) -> Vec<Check> {
    let Seen { status, ticket: t, .. } = scene.first();
    let site = t.site.as_deref().unwrap_or("nobody");
    let reported = status.findings.iter().filter(|f| f.ticket.as_ref() == Some(&t.name));
    let mut findings: Vec<_> =
        reported.filter(|f| f.severity == Severity::Critical).cloned().collect();
    // The ticket's view and the holder's own view are newer than the status.
    if findings.is_empty() {
        let show = Tierce::TicketsShow(&t.name);
        if t.state != TicketState::Held {
            let text = format!("it is {}: {}", t.state, t.because);
            let next = if t.next.is_empty() { show.into() } else { t.next.clone() };
            findings.push(ticket_finding(t, Cause::NoFailover, text, next));
        }
        let resources = scene.own(site).into_iter().flat_map(|s| &s.ticket.resources);
        findings.extend(resources.filter(|r| r.state != ResourceState::Running).map(|r| {
            let text = format!("{} is {} at {site}: {}", r.id, r.state, r.last);
            Finding::not_running(text, remedy!("at {site}: {show}"))
        }));
    }
    let text = format!("{} is held by {site} under term {}", t.name, t.term.unwrap_or(0));
    Check::from_findings("ticket", findings, text)
}

fn in_place(scene: &Scene) -> Vec<Check> {
    let t = &scene.first().ticket;
    let finding = t.held_in_place.then(|| {
        let text = format!("it is held in place: {}", t.because);
        ticket_finding(t, Cause::NoFailover, text, Tierce::TicketsResume(&t.name))
    });
    Check::from_findings("free to move", finding, "nobody holds it in place")
}

fn successor_ready(scene: &Scene) -> Vec<Check> {
    let t = &scene.first().ticket;
    let unfit = |text, next: Tierce<'_>| ticket_finding(t, Cause::StandbyUnfit, text, next);
    let show = Tierce::TicketsShow(&t.name);
    let mut findings = Vec::new();
    let Some(to) = &scene.to else {
        let against = t.sites.iter().filter(|(s, w)| !w.is_empty() && t.site.as_ref() != Some(*s));
        findings.extend(against.map(|(site, why)| unfit(format!("{site}: {why}"), show)));
        if t.site.is_none() {
            findings = vec![unfit("nobody holds it, so it cannot be moved".to_owned(), show)];
        } else if findings.is_empty() {
            findings.push(unfit("there is no other site".to_owned(), Tierce::SitesAdmitHelp));
        }
        return Check::from_findings("successor", findings, "");
    };
    match t.sites.get(to).map(String::as_str) {
        Some("") => {}
        Some(why) => findings.push(unfit(format!("{to}: {why}"), show)),
        None => findings.push(unfit(format!("{to} is not a site of this ticket"), Tierce::Sites)),
    }
    if t.site.as_ref() == Some(to) {
        let next = remedy!("name another site with --to");
        findings.push(Finding::site(format!("{to} holds it already"), next));
    }
    // Both ways: what cannot come back is no drill.
    for site in [Some(to), t.site.as_ref()].into_iter().flatten() {
        let member = scene.first().status.members.iter().find(|m| m.name == *site);
        if let Some(state) = member.and_then(|m| m.declared).filter(|d| *d != SiteState::Normal) {
            findings.push(unfit(format!("{site} is declared {state}"), Tierce::Sites));
        }
        if member.is_some_and(|m| m.session.is_none()) {
            findings.push(unfit(format!("{site} has no session"), Tierce::Sites));
        }
    }
    if let Some(home) = t.site.as_ref()
        && let Some(why) = t.sites.get(home).filter(|w| !w.is_empty())
    {
        findings.push(unfit(format!("it could not come back to {home}: {why}"), show));
    }
    Check::from_findings("successor", findings, format!("nothing stands against {to}"))
}

fn allowed(scene: &Scene) -> Vec<Check> {
    let Some(plan) = &scene.plan else {
        return vec![Check::bad("plan", "there is no plan without a successor", Tierce::Sites)];
    };
    let known = known_start(plan).is_some();
    let start = if known { "" } else { " without the start, which was not told there yet" };
    let text = format!("it would be accepted; outage {} ms{start}", plan.outage_ms);
    Check::from_findings("plan", plan.refused.clone(), text)
}

/// Somebody has said that no client needs it.
fn marked(scene: &Scene) -> Check {
    let t = &scene.first().ticket;
    let is_mark =
        |(key, value): (&String, &String)| key.rsplit('/').next() == Some(CANARY) && value == "yes";
    if t.attributes.iter().any(is_mark) {
        return Check::good("canary", "it is marked as one");
    }
    let site = t.site.as_deref().unwrap_or("SITE");
    let mark = Tierce::SitesSetAttribute(&site, &CANARY, &"yes", &t.name);
    let next = remedy!("if no client needs it: {mark}");
    Check::bad("canary", format!("{} is not marked as a canary", t.name), next)
}

/// An observer that was named and does not answer would be missed afterwards.
fn vantage(scene: &Scene) -> Vec<Check> {
    let findings = scene.blind.iter().map(|(socket, why)| {
        let next = remedy!("restore that socket, or leave the observer out");
        Finding::site(format!("{}: {why}", socket.display()), next)
    });
    let names: Vec<&str> = scene.seen.iter().map(|s| s.status.member.as_str()).collect();
    Check::from_findings("observers", findings, format!("looked from {}", names.join(", ")))
}

#[cfg(test)]
pub(super) mod tests {
    use tierce_api::control::{MemberView, PolicyView, ResourceView, Suffrage};

    use super::*;

    fn member(name: &str, role: Role) -> MemberView {
        MemberView {
            name: name.to_owned(),
            role,
            standing: Suffrage::Voter,
            connected: true,
            session: (role == Role::Site).then_some(3),
            declared: (role == Role::Site).then_some(SiteState::Normal),
            promise_left_ms: Some(700),
            same_config: (role == Role::Site).then_some(true),
            ..MemberView::default()
        }
    }

    /// A good day: paris holds web, rome may have it.
    pub(in super::super) fn good() -> Scene {
        let status = StatusView {
            member: "paris".to_owned(),
            standing: Participation::TakingPart,
            quorate: true,
            leader: Some("zurich".to_owned()),
            members: [("paris", Role::Site), ("rome", Role::Site), ("zurich", Role::Arbitrator)]
                .map(|(n, r)| member(n, r))
                .into(),
            certificate_days: Some(80.0),
            worst_takeover_ms: 1_002,
            ..StatusView::default()
        };
        let ticket = TicketView {
            name: "web".to_owned(),
            state: TicketState::Held,
            site: Some("paris".to_owned()),
            term: Some(7),
            policy: PolicyView {
                mode: Some(tierce_api::control::Mode::Auto),
                ..PolicyView::default()
            },
            sites: ["paris", "rome"].map(|s| (s.to_owned(), String::new())).into(),
            ..TicketView::default()
        };
        let seen = vec![Seen { socket: "/p".into(), status, ticket }];
        let plan = Some(PlanView { outage_ms: 30, ..PlanView::default() });
        Scene {
            seen,
            blind: Vec::new(),
            linear: None,
            to: Some("rome".to_owned()),
            plan,
            canary: false,
        }
    }

    fn failing(scene: &Scene) -> Vec<String> {
        let bad = checks(scene).into_iter().filter(|c| !c.passed());
        bad.map(|c| {
            assert!(!c.text().is_empty() && !c.remedy().is_empty(), "{c:?}");
            c.name
        })
        .collect()
    }

    #[test]
    fn on_a_good_day_every_check_passes_and_says_what_it_found() {
        let all = checks(&good());
        assert!(passed(&all) && all.len() == 11, "{all:?}");
        assert!(all.iter().all(|c| !c.text().is_empty()), "{all:?}");
        assert_eq!(good().successor().as_deref(), Some("rome"));
    }

    #[test]
    fn each_thing_that_speaks_against_a_drill_is_found_by_its_own_check() {
        type Spoil = fn(&mut Seen);
        let spoils: [(&str, Spoil); 14] = [
            ("quorum", |s| s.status.quorate = false),
            ("quorum", |s| s.status.standing = Participation::Confirming),
            ("members", |s| s.status.members[2].connected = false),
            ("members", |s| s.status.members[1].standing = Suffrage::Learner),
            ("members", |s| s.status.members[1].promise_left_ms = Some(0)),
            ("promises", |s| s.status.members[1].promise_left_ms = None),
            ("promises", |s| s.status.members[2].refused = Some("fenced".to_owned())),
            ("configuration", |s| s.status.members[1].same_config = Some(false)),
            ("clocks", |s| s.status.distrusted = Some("it was paused".to_owned())),
            ("certificates", |s| s.status.certificate_days = Some(2.0)),
            ("ticket", |s| s.ticket.state = TicketState::Handover),
            ("ticket", |s| {
                let finding = Finding::not_running("web does not run", Tierce::Status);
                s.status.findings.push(Finding { ticket: Some("web".to_owned()), ..finding });
            }),
            ("free to move", |s| s.ticket.held_in_place = true),
            ("successor", |s| {
                s.ticket.sites.insert("rome".to_owned(), "replication lag".to_owned());
            }),
        ];
        for (name, spoil) in spoils {
            let mut scene = good();
            spoil(&mut scene.seen[0]);
            assert_eq!(failing(&scene), [name]);
        }
    }

    #[test]
    fn only_a_ticket_that_is_marked_is_a_canary() {
        let mut scene = Scene { canary: true, ..good() };
        assert_eq!(failing(&scene), ["canary"]);
        for (value, found) in [("no", 1), ("yes", 0)] {
            let mark = ("rome/tierce.canary".to_owned(), value.to_owned());
            scene.seen[0].ticket.attributes.extend([mark]);
            assert_eq!(failing(&scene).len(), found, "{value}");
        }
    }

    #[test]
    fn a_way_back_that_is_closed_a_refused_plan_and_a_blind_observer_are_found() {
        let mut scene = good();
        scene.seen[0].status.members[0].declared = Some(SiteState::Outage);
        assert_eq!(failing(&scene), ["successor"]);
        let mut scene = good();
        scene.plan.as_mut().unwrap().refused = Some(Finding::site("no", Tierce::Status));
        assert_eq!(failing(&scene), ["plan"]);
        let mut scene = good();
        scene.blind.push(("/r".into(), "no daemon".to_owned()));
        assert_eq!(failing(&scene), ["observers"]);
        let mut scene = good();
        (scene.to, scene.plan) = (None, None);
        assert_eq!(failing(&scene), ["successor", "plan"]);
    }

    #[test]
    fn a_resource_that_does_not_run_at_its_holder_is_found_where_it_can_be_seen() {
        let mut scene = good();
        let r = ResourceView {
            id: "db".to_owned(),
            state: ResourceState::Failed,
            ..ResourceView::default()
        };
        scene.seen[0].ticket.resources = vec![r];
        assert_eq!(failing(&scene), ["ticket"]);
    }

    #[test]
    fn the_successor_is_the_most_wanted_site_that_nothing_stands_against() {
        let mut t = good().seen[0].ticket.clone();
        let sites = ["paris", "rome", "oslo"].map(str::to_owned);
        t.sites.insert("oslo".to_owned(), String::new());
        t.policy.prefer = Some(vec!["paris".to_owned(), "oslo".to_owned(), "rome".to_owned()]);
        assert_eq!(successor(&t, &sites, Some("paris")).as_deref(), Some("oslo"));
        t.sites.insert("oslo".to_owned(), "lag".to_owned());
        assert_eq!(successor(&t, &sites, Some("paris")).as_deref(), Some("rome"));
        t.sites.insert("rome".to_owned(), "lag".to_owned());
        assert_eq!(successor(&t, &sites, Some("paris")), None);
    }
}

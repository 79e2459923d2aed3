//! Turns the members' answers into a board. It reads no clock and does no I/O.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Serialize;
use tierce_api::check::Check;
use tierce_api::control::{
    API_VERSION, AlarmView, DecisionView, ErrorView, Health, MemberView, Role, RoutePeer,
    SiteState, StatusView, TicketView,
};
use tierce_cluster::view::MembershipView;
use tierce_remedy::{Remedy, Tierce};

use super::lanes::{Bar, bars, stamp_ms};
use super::limits::STALE;
use super::names::NameRow;
use super::overlap::Overlap;
use crate::format::span;
use crate::table::Paint;

/// Everything that was heard at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    /// Milliseconds since 1970.
    pub(crate) heard_ms: u64,
    pub(crate) status: StatusView,
    /// Newest first.
    pub(crate) decisions: Arc<Vec<DecisionView>>,
    /// Of the site's own nodes, where there are any.
    pub(crate) ring: Option<MembershipView>,
    /// The node whose agent acts for the site.
    pub(crate) acting: Option<String>,
    pub(crate) names: Vec<NameRow>,
    pub(crate) overlaps: Vec<Overlap>,
    /// Agents of other sites that were asked and gave no answer.
    pub(crate) unheard: Vec<String>,
}

/// What is shown.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Board {
    #[serde(rename = "apiVersion")]
    pub(crate) api_version: &'static str,
    /// When the agent answered, milliseconds since 1970; 0: it never has.
    pub(crate) heard_ms: u64,
    /// Why there is nothing newer, if so.
    pub(crate) trouble: Option<ErrorView>,
    pub(crate) verdict: Health,
    pub(crate) grade: Paint,
    /// Verdict and reason.
    pub(crate) sentence: String,
    /// The next command.
    pub(crate) next: Remedy,
    pub(crate) tenant: String,
    /// Who answered.
    pub(crate) member: String,
    pub(crate) leader: Option<String>,
    pub(crate) worst_takeover_ms: u64,
    pub(crate) sites: Vec<SiteRow>,
    /// How many tickets are in each state.
    pub(crate) states: BTreeMap<String, usize>,
    pub(crate) tickets: Vec<TicketRow>,
    pub(crate) routes: Vec<RouteRow>,
    pub(crate) names: Vec<NameRow>,
    pub(crate) ring: Option<MembershipView>,
    pub(crate) acting: Option<String>,
    /// The newest first.
    pub(crate) drills: Vec<Drill>,
    pub(crate) alarms: Vec<AlarmView>,
    /// Newest first.
    pub(crate) decisions: Arc<Vec<DecisionView>>,
}

/// A member, and the link to it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct SiteRow {
    pub(crate) name: String,
    pub(crate) role: Role,
    pub(crate) grade: Paint,
    /// In words: how it is.
    pub(crate) state: String,
    /// Tickets that it holds.
    pub(crate) holds: usize,
    pub(crate) rtt_ms: Option<f64>,
    pub(crate) promise_left_ms: Option<u64>,
}

/// A ticket with its history.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct TicketRow {
    #[serde(flatten)]
    pub(crate) view: TicketView,
    pub(crate) grade: Paint,
    /// Who held it when, oldest first.
    pub(crate) bars: Vec<Bar>,
    /// When it ran at several sites at once.
    pub(crate) overlaps: Vec<Overlap>,
}

/// A route and one router that is to be told of it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct RouteRow {
    pub(crate) ticket: String,
    pub(crate) prefix: String,
    pub(crate) by: String,
    pub(crate) router: String,
    pub(crate) metric: Option<u32>,
    pub(crate) grade: Paint,
    pub(crate) state: String,
}

/// The last drill of a ticket that passed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Drill {
    pub(crate) ticket: String,
    /// Milliseconds since 1970.
    pub(crate) at_ms: u64,
}

impl TicketRow {
    /// Whether it runs at several sites at this moment.
    pub(crate) fn is_double(&self) -> bool {
        self.overlaps.iter().any(|o| o.now)
    }

    /// Its state; an overlap is the state that matters.
    pub(crate) fn state(&self) -> &str {
        if self.is_double() { "OVERLAP" } else { self.view.state.word() }
    }

    /// Why it is so. The agent does not know of an overlap.
    pub(crate) fn because(&self) -> Cow<'_, str> {
        let Some(now) = self.overlaps.iter().find(|o| o.now) else {
            return Cow::Borrowed(&self.view.because);
        };
        let sites: Vec<&str> = now.sites.iter().map(String::as_str).collect();
        Cow::Owned(format!("its resources run at {} at once", sites.join(" and ")))
    }

    /// What comes next.
    pub(crate) fn next(&self) -> Cow<'_, str> {
        match &self.view.site {
            Some(site) if self.is_double() => {
                Cow::Owned(format!("stop them where they do not belong: {site} holds the ticket"))
            }
            _ => Cow::Borrowed(&self.view.next),
        }
    }

    /// For how long it is so.
    pub(crate) fn age(&self, now: SystemTime) -> Option<String> {
        let since = stamp_ms(&self.view.since)?;
        Some(span(Duration::from_millis(ms_of(now).saturating_sub(since))))
    }
}

impl Board {
    /// Makes it.
    pub(crate) fn of(s: Snapshot) -> Self {
        let status = s.status;
        let sentence = format!("{}: {}", status.verdict, status.reason);
        let drills = drills(&status.tickets);
        let sites = status.members.iter().map(|m| site(m, &status)).collect();
        let mut bars = bars(&s.decisions, &status.tickets);
        let mut overlaps: BTreeMap<String, Vec<Overlap>> = BTreeMap::new();
        for overlap in s.overlaps {
            overlaps.entry(overlap.ticket.clone()).or_default().push(overlap);
        }
        let tickets: Vec<TicketRow> = status
            .tickets
            .into_iter()
            .map(|view| {
                let overlaps = overlaps.remove(&view.name).unwrap_or_default();
                let double = overlaps.iter().any(|o| o.now);
                TicketRow {
                    grade: if double { Paint::Bad } else { Paint::of_state(view.state) },
                    bars: bars.remove(&view.name).unwrap_or_default(),
                    overlaps,
                    view,
                }
            })
            .collect();
        let mut states: BTreeMap<String, usize> = BTreeMap::new();
        for t in &tickets {
            *states.entry(t.state().to_owned()).or_default() += 1;
        }
        // The first finding is the sentence at the top.
        let more = status.findings.iter().skip(1).map(|f| AlarmView {
            at: String::new(),
            text: format!("{}: {}; next: {}", f.severity.word(), f.text, f.next),
        });
        let mut alarms: Vec<AlarmView> = more.chain(status.alarms).collect();
        alarms.extend(findings(&tickets));
        alarms.extend(s.unheard.iter().map(|who| AlarmView {
            at: String::new(),
            text: format!("the agent at {who} does not answer; overlaps there are not seen"),
        }));
        let mut board = Self {
            api_version: API_VERSION,
            heard_ms: s.heard_ms,
            trouble: None,
            grade: Paint::of_verdict(status.verdict),
            sentence,
            verdict: status.verdict,
            next: status.next,
            tenant: status.tenant,
            member: status.member,
            leader: status.leader,
            worst_takeover_ms: status.worst_takeover_ms,
            sites,
            states,
            routes: tickets.iter().flat_map(|t| routes(&t.view)).collect(),
            tickets,
            names: s.names,
            ring: s.ring,
            acting: s.acting,
            drills,
            alarms,
            decisions: s.decisions,
        };
        board.look_for_overlaps();
        board
    }

    /// Nothing matters more than a service that runs twice.
    fn look_for_overlaps(&mut self) {
        let mut double = self.tickets.iter().filter(|t| t.is_double());
        let Some(first) = double.next() else { return };
        let more = double.count();
        let sites = first.overlaps.iter().filter(|o| o.now).flat_map(|o| &o.sites);
        let sites: Vec<&str> = sites.map(String::as_str).collect();
        let name = &first.view.name;
        let mut sentence =
            format!("critical: OVERLAP: {name} runs at {} at once", sites.join(" and "));
        if more > 0 {
            let _ = write!(sentence, ", and so do {more} more");
        }
        self.next = Tierce::TicketsShow(&name).into();
        (self.verdict, self.grade, self.sentence) = (Health::Critical, Paint::Bad, sentence);
    }

    /// The same board after a question that was not answered.
    pub(crate) fn unanswered(&self, trouble: ErrorView) -> Self {
        let mut board = Self { trouble: Some(trouble), ..self.clone() };
        if board.heard_ms == 0 {
            board.api_version = API_VERSION;
            board.verdict = Health::Unknown;
            "unknown: no agent has answered yet".clone_into(&mut board.sentence);
            board.grade = Paint::Bad;
        }
        board
    }

    /// Since when it is stale, with the reason; none: it is as new as can be.
    pub(crate) fn stale(&self, now: SystemTime) -> Option<(SystemTime, String)> {
        let heard = UNIX_EPOCH + Duration::from_millis(self.heard_ms);
        let why = match &self.trouble {
            Some(trouble) => trouble.error.clone(),
            None if now.duration_since(heard).is_ok_and(|age| age > STALE) => {
                "the agent takes long to answer".to_owned()
            }
            None => return None,
        };
        Some((heard, why))
    }

    /// One ticket by its name.
    pub(crate) fn ticket(&self, name: &str) -> Option<&TicketRow> {
        self.tickets.iter().find(|t| t.view.name == name)
    }
}

/// Milliseconds since 1970.
pub(crate) fn ms_of(t: SystemTime) -> u64 {
    t.duration_since(UNIX_EPOCH).map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
}

fn site(m: &MemberView, status: &StatusView) -> SiteRow {
    let declared = m.declared.filter(|state| *state != SiteState::Normal);
    let (grade, state) = if !m.connected {
        (Paint::Bad, "cannot be reached".to_owned())
    } else if let Some(state) = declared {
        (Paint::Warn, format!("declared: {state}"))
    } else if let Some(why) = &m.refused {
        (Paint::Warn, format!("makes no promise: {why}"))
    } else if m.same_config == Some(false) {
        (Paint::Warn, "its file differs in what must be equal".to_owned())
    } else if m.role == Role::Site && m.session.is_none() {
        (Paint::Warn, "has no session, so it holds nothing".to_owned())
    } else if m.name == status.member {
        (Paint::Good, "answers here".to_owned())
    } else {
        (Paint::Good, "in touch".to_owned())
    };
    let holds = status.tickets.iter().filter(|t| t.site.as_deref() == Some(&m.name)).count();
    SiteRow {
        name: m.name.clone(),
        role: m.role,
        grade,
        state,
        holds,
        rtt_ms: m.rtt_ms,
        promise_left_ms: m.promise_left_ms,
    }
}

fn routes(t: &TicketView) -> Vec<RouteRow> {
    let row = |prefix: &str, by: &str, peer: &RoutePeer| RouteRow {
        ticket: t.name.clone(),
        prefix: prefix.to_owned(),
        by: by.to_owned(),
        router: peer.name.clone(),
        metric: peer.metric,
        grade: if peer.up { Paint::Good } else { Paint::Bad },
        state: peer.state.clone(),
    };
    let of = |route: &tierce_api::control::RouteView| -> Vec<RouteRow> {
        let nobody = RoutePeer { state: "no router".to_owned(), ..RoutePeer::default() };
        let peers = if route.peers.is_empty() { vec![nobody] } else { route.peers.clone() };
        peers.iter().map(|peer| row(&route.prefix, &route.by, peer)).collect()
    };
    t.routes.iter().flat_map(of).collect()
}

/// What was found out about routes and stands against a switch.
fn findings(tickets: &[TicketRow]) -> Vec<AlarmView> {
    let routes = tickets.iter().flat_map(|t| t.view.routes.iter().map(move |r| (&t.view.name, r)));
    let bad = routes.flat_map(|(name, r)| {
        let text = move |text: &str| format!("route {} of {name}: {text}", r.prefix);
        let bad = r.checks.iter().filter_map(Check::failure);
        bad.map(move |f| AlarmView { at: String::new(), text: text(&f.text) })
    });
    bad.collect()
}

/// When each ticket was last moved there and back by a drill.
fn drills(tickets: &[TicketView]) -> Vec<Drill> {
    let drill = |t: &TicketView| {
        Some(Drill { ticket: t.name.clone(), at_ms: t.drilled_at?.saturating_mul(1_000) })
    };
    let mut all: Vec<Drill> = tickets.iter().filter_map(drill).collect();
    all.sort_by(|a, b| b.at_ms.cmp(&a.at_ms).then_with(|| a.ticket.cmp(&b.ticket)));
    all
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    #[test]
    fn every_site_says_what_is_wrong_with_it_and_what_it_holds() {
        let mut s = sample::snapshot(3);
        s.status.members[1].connected = false;
        s.status.members[2].refused = Some("it is behind".to_owned());
        let board = Board::of(s);
        let seen: Vec<_> = board.sites.iter().map(|s| (s.grade, s.state.as_str())).collect();
        assert_eq!(
            seen,
            [
                (Paint::Good, "answers here"),
                (Paint::Bad, "cannot be reached"),
                (Paint::Warn, "makes no promise: it is behind"),
            ]
        );
        assert_eq!(board.sites.iter().map(|s| s.holds).sum::<usize>(), 3);
        assert_eq!(board.states["held"], 3);
    }

    #[test]
    fn an_overlap_is_the_first_thing_that_is_said() {
        let board = Board::of(sample::overlapping(3));
        assert_eq!((board.verdict.word(), board.grade), ("critical", Paint::Bad));
        let sentence = "critical: OVERLAP: web runs at paris and rome at once";
        assert_eq!((board.sentence.as_str(), &*board.next), (sentence, "tierce tickets show web"));
        let web = board.ticket("web").unwrap();
        assert_eq!(web.state(), "OVERLAP");
        assert_eq!(web.because(), "its resources run at paris and rome at once");
        assert!(web.next().ends_with("rome holds the ticket"), "{}", web.next());
        assert_eq!(board.states["OVERLAP"], 1);
    }

    #[test]
    fn an_agent_that_is_gone_leaves_its_last_word_with_its_age() {
        let trouble = ErrorView {
            code: 102,
            error: "no agent".to_owned(),
            effect: String::new(),
            inspect: Remedy::default(),
            safer: Remedy::default(),
        };
        let now = UNIX_EPOCH + Duration::from_millis(sample::NOW_MS);
        let board = Board::of(sample::snapshot(3));
        assert_eq!(board.stale(now), None);
        assert!(board.stale(now + STALE * 2).is_some(), "nobody said anything for long");
        let gone = board.unanswered(trouble.clone());
        assert_eq!(gone.stale(now), Some((now, "no agent".to_owned())));
        assert_eq!((gone.tickets.len(), gone.verdict.word()), (3, "ok"));
        let never = Board::default().unanswered(trouble);
        assert_eq!((never.verdict.word(), never.grade), ("unknown", Paint::Bad));
    }

    #[test]
    fn routes_drills_and_findings_are_rows() {
        let board = Board::of(sample::snapshot(3));
        assert_eq!(board.routes[0].prefix, "192.0.2.10/32");
        assert_eq!((board.routes[0].grade, board.routes[1].grade), (Paint::Good, Paint::Bad));
        assert_eq!(board.drills[0].ticket, "web");
        assert!(board.alarms.iter().any(|a| a.text.starts_with("route 192.0.2.10/32 of web: ")));
    }
}

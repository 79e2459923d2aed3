//! Builds the dashboard from the members' responses, without reading a clock or doing I/O.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Serialize;
use tierce_api::check::Check;
use tierce_api::control::{
    API_VERSION, AlarmView, DecisionView, ErrorView, Health, MemberView, Role, SiteState,
    StatusView, TicketView,
};
use tierce_api::headroom::HeadroomView;
use tierce_cluster::view::MembershipView;
use tierce_output::overview::{ClusterOverview, DnsRow, NodeRow, RouteRow, SiteNodes};
use tierce_remedy::{Remedy, Tierce};

use super::lanes::{HolderPeriod, holder_periods, parse_unix_ms};
use super::limits::DATA_STALE_AFTER;
use super::overlap::Overlap;
use crate::format::format_duration;
use crate::table::Tone;

/// The raw responses of one poll.
#[derive(Clone, Debug, Default)]
pub(crate) struct PollSnapshot {
    /// Milliseconds since 1970.
    pub(crate) received_at_ms: u64,
    pub(crate) status: StatusView,
    /// Newest first.
    pub(crate) decisions: Arc<Vec<DecisionView>>,
    /// `None` if the local node is absent or did not respond.
    pub(crate) ring: Option<MembershipView>,
    /// The node whose agent acts for the site.
    pub(crate) active_node: Option<String>,
    pub(crate) dns_rows: Vec<DnsRow>,
    pub(crate) overlaps: Vec<Overlap>,
    /// The socket paths of the `--observer` agents that did not respond.
    pub(crate) unreachable_observers: Vec<String>,
}

impl PollSnapshot {
    pub(super) fn to_overview(&self) -> ClusterOverview {
        let nodes = self.ring.as_ref().map(|ring| {
            let members = ring.nodes.iter().map(|node| {
                let is_active = self.active_node.as_ref() == Some(&node.name);
                let (grade, state) = match &node.absence_reason {
                    None if is_active => (Tone::Good, "in the ring, acts for the site"),
                    None => (Tone::Good, "in the ring"),
                    Some(reason) => (Tone::Bad, reason.as_str()),
                };
                NodeRow { name: node.name.clone(), grade, state: state.to_owned() }
            });
            SiteNodes {
                quorate: ring.quorate,
                quorum_reason: ring.quorum_reason.clone(),
                members: members.collect(),
            }
        });
        let received_at = UNIX_EPOCH + Duration::from_millis(self.received_at_ms);
        ClusterOverview {
            nodes,
            names: self.dns_rows.clone(),
            ..ClusterOverview::from_status(&self.status, received_at)
        }
    }
}

/// The model that `tierce top` and `tierce web` render.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Dashboard {
    #[serde(rename = "apiVersion")]
    pub(crate) api_version: &'static str,
    /// Unix time of the agent's last response, or 0 if it has never responded.
    #[serde(rename = "heard_ms")]
    pub(crate) received_ms: u64,
    /// Set if the latest poll failed. The other fields then keep their previous values.
    #[serde(rename = "trouble")]
    pub(crate) poll_error: Option<ErrorView>,
    pub(crate) verdict: Health,
    pub(crate) grade: Tone,
    /// Has the form "verdict: reason".
    #[serde(rename = "sentence")]
    pub(crate) headline: String,
    #[serde(rename = "next")]
    pub(crate) next_step: Remedy,
    pub(crate) tenant: String,
    /// The member whose agent was queried.
    pub(crate) member: String,
    pub(crate) leader: Option<String>,
    pub(crate) worst_takeover_ms: u64,
    pub(crate) sites: Vec<MemberRow>,
    /// The number of tickets in each state, keyed by `TicketRow::state_label`.
    #[serde(rename = "states")]
    pub(crate) ticket_counts: BTreeMap<String, usize>,
    pub(crate) tickets: Vec<TicketRow>,
    pub(crate) routes: Vec<RouteRow>,
    #[serde(rename = "names")]
    pub(crate) dns_rows: Vec<DnsRow>,
    pub(crate) ring: Option<MembershipView>,
    #[serde(rename = "acting")]
    pub(crate) active_node: Option<String>,
    /// The JSON has the same facts in other fields.
    #[serde(skip)]
    pub(crate) overview: ClusterOverview,
    /// The newest first.
    pub(crate) drills: Vec<PassedDrill>,
    pub(crate) alarms: Vec<AlarmView>,
    /// Newest first.
    pub(crate) decisions: Arc<Vec<DecisionView>>,
}

/// One row of the member table: a site or arbitrator, and the state of the connection to it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct MemberRow {
    pub(crate) name: String,
    pub(crate) role: Role,
    pub(crate) grade: Tone,
    pub(crate) state: String,
    #[serde(rename = "holds")]
    pub(crate) held_tickets: usize,
    pub(crate) rtt_ms: Option<f64>,
    pub(crate) promise_left_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) headroom: Option<HeadroomView>,
}

/// A ticket with its history.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct TicketRow {
    #[serde(flatten)]
    pub(crate) view: TicketView,
    pub(crate) grade: Tone,
    /// Oldest first.
    #[serde(rename = "bars")]
    pub(crate) holder_periods: Vec<HolderPeriod>,
    pub(crate) overlaps: Vec<Overlap>,
}

/// The latest passed drill of a ticket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct PassedDrill {
    pub(crate) ticket: String,
    /// Milliseconds since 1970.
    pub(crate) at_ms: u64,
}

impl TicketRow {
    pub(crate) fn has_ongoing_overlap(&self) -> bool {
        self.overlaps.iter().any(|o| o.is_ongoing)
    }

    /// An ongoing overlap takes precedence over the state that the agent reports.
    pub(crate) fn state_label(&self) -> &str {
        if self.has_ongoing_overlap() { "OVERLAP" } else { self.view.state.word() }
    }

    /// Returns the agent's explanation of the ticket's state. During an overlap it describes the
    /// overlap instead, because the agent is unaware of it.
    pub(crate) fn state_reason(&self) -> Cow<'_, str> {
        let Some(ongoing) = self.overlaps.iter().find(|o| o.is_ongoing) else {
            return Cow::Borrowed(&self.view.reason);
        };
        let sites: Vec<&str> = ongoing.sites.iter().map(String::as_str).collect();
        Cow::Owned(format!("its resources run at {} at once", sites.join(" and ")))
    }

    /// The advice for the operator. An ongoing overlap overrides the agent's advice.
    pub(crate) fn next_step(&self) -> Cow<'_, str> {
        match &self.view.site {
            Some(site) if self.has_ongoing_overlap() => {
                Cow::Owned(format!("stop them where they do not belong: {site} holds the ticket"))
            }
            _ => Cow::Borrowed(&self.view.remedy),
        }
    }

    pub(crate) fn format_state_age(&self, now: SystemTime) -> Option<String> {
        let since = parse_unix_ms(&self.view.since)?;
        Some(format_duration(Duration::from_millis(unix_ms(now).saturating_sub(since))))
    }
}

/// The age and cause of outdated dashboard data.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Staleness {
    pub(crate) since: SystemTime,
    pub(crate) reason: String,
}

impl Dashboard {
    pub(crate) fn from_snapshot(snapshot: PollSnapshot) -> Self {
        let overview = snapshot.to_overview();
        let status = snapshot.status;
        let headline = format!("{}: {}", status.health, status.reason);
        let drills = passed_drills(&status.tickets);
        let sites = status.members.iter().map(|member| build_member_row(member, &status)).collect();
        let mut periods = holder_periods(&snapshot.decisions, &status.tickets);
        let mut overlaps: BTreeMap<String, Vec<Overlap>> = BTreeMap::new();
        for overlap in snapshot.overlaps {
            overlaps.entry(overlap.ticket.clone()).or_default().push(overlap);
        }
        let tickets: Vec<TicketRow> = status
            .tickets
            .into_iter()
            .map(|view| {
                let overlaps = overlaps.remove(&view.name).unwrap_or_default();
                let overlapping = overlaps.iter().any(|o| o.is_ongoing);
                TicketRow {
                    grade: if overlapping {
                        Tone::Bad
                    } else {
                        Tone::from_ticket_state(view.state)
                    },
                    holder_periods: periods.remove(&view.name).unwrap_or_default(),
                    overlaps,
                    view,
                }
            })
            .collect();
        let mut states: BTreeMap<String, usize> = BTreeMap::new();
        for t in &tickets {
            *states.entry(t.state_label().to_owned()).or_default() += 1;
        }
        // Skip the first finding, which is already the headline.
        let more = status.findings.iter().skip(1).map(|f| AlarmView {
            raised_at: String::new(),
            text: format!("{}: {}; next: {}", f.severity.word(), f.text, f.remedy),
        });
        let warnings = status.warnings.iter().map(|warning| AlarmView {
            raised_at: String::new(),
            text: format!("warning: {}; next: {}", warning.text, warning.remedy),
        });
        let mut alarms: Vec<AlarmView> = more.chain(warnings).chain(status.alarms).collect();
        alarms.extend(route_alarms(&tickets));
        alarms.extend(snapshot.unreachable_observers.iter().map(|socket| AlarmView {
            raised_at: String::new(),
            text: format!("the agent at {socket} does not answer; overlaps there are not seen"),
        }));
        let mut dashboard = Self {
            api_version: API_VERSION,
            received_ms: snapshot.received_at_ms,
            poll_error: None,
            grade: Tone::from_health(status.health),
            headline,
            verdict: status.health,
            next_step: status.remedy,
            tenant: status.tenant,
            member: status.member,
            leader: status.leader,
            worst_takeover_ms: status.worst_takeover_ms,
            sites,
            ticket_counts: states,
            routes: overview.routes.clone(),
            overview,
            tickets,
            dns_rows: snapshot.dns_rows,
            ring: snapshot.ring,
            active_node: snapshot.active_node,
            drills,
            alarms,
            decisions: snapshot.decisions,
        };
        dashboard.promote_overlap_to_headline();
        dashboard
    }

    /// An ongoing overlap makes the verdict critical, and outranks every other finding.
    fn promote_overlap_to_headline(&mut self) {
        let mut overlapping = self.tickets.iter().filter(|t| t.has_ongoing_overlap());
        let Some(first) = overlapping.next() else { return };
        let more = overlapping.count();
        let sites = first.overlaps.iter().filter(|o| o.is_ongoing).flat_map(|o| &o.sites);
        let sites: Vec<&str> = sites.map(String::as_str).collect();
        let name = &first.view.name;
        let mut headline =
            format!("critical: OVERLAP: {name} runs at {} at once", sites.join(" and "));
        if more > 0 {
            let _ = write!(headline, ", and so do {more} more");
        }
        self.next_step = Tierce::TicketsShow(&name).into();
        (self.verdict, self.grade, self.headline) = (Health::Critical, Tone::Bad, headline);
    }

    /// Returns a copy that keeps the last known data after a failed poll.
    pub(crate) fn with_poll_error(&self, error: ErrorView) -> Self {
        let mut dashboard = Self { poll_error: Some(error), ..self.clone() };
        if dashboard.received_ms == 0 {
            dashboard.api_version = API_VERSION;
            dashboard.verdict = Health::Unknown;
            "unknown: no agent has answered yet".clone_into(&mut dashboard.headline);
            dashboard.grade = Tone::Bad;
        }
        dashboard
    }

    /// Returns `None` unless the last poll failed or the data is older than `DATA_STALE_AFTER`.
    pub(crate) fn staleness(&self, now: SystemTime) -> Option<Staleness> {
        let received_at = UNIX_EPOCH + Duration::from_millis(self.received_ms);
        let cause = match &self.poll_error {
            Some(error) => error.error.clone(),
            None if now.duration_since(received_at).is_ok_and(|age| age > DATA_STALE_AFTER) => {
                "the agent is slow to respond".to_owned()
            }
            None => return None,
        };
        Some(Staleness { since: received_at, reason: cause })
    }

    pub(crate) fn find_ticket(&self, name: &str) -> Option<&TicketRow> {
        self.tickets.iter().find(|t| t.view.name == name)
    }
}

pub(crate) fn unix_ms(t: SystemTime) -> u64 {
    t.duration_since(UNIX_EPOCH).map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
}

fn build_member_row(member: &MemberView, status: &StatusView) -> MemberRow {
    let declared = member.declared_state.filter(|state| *state != SiteState::Normal);
    let (grade, state) = if !member.connected {
        (Tone::Bad, "cannot be reached".to_owned())
    } else if let Some(state) = declared {
        (Tone::Warn, format!("declared: {state}"))
    } else if let Some(reason) = &member.refusal_reason {
        (Tone::Warn, format!("makes no promise: {reason}"))
    } else if member.same_config == Some(false) {
        (Tone::Warn, "its shared settings differ".to_owned())
    } else if member.role == Role::Site && member.session.is_none() {
        (Tone::Warn, "has no session, so it holds nothing".to_owned())
    } else if member.name == status.member {
        (Tone::Good, "this member".to_owned())
    } else {
        (Tone::Good, "connected".to_owned())
    };
    let held_tickets =
        status.tickets.iter().filter(|t| t.site.as_deref() == Some(&member.name)).count();
    MemberRow {
        name: member.name.clone(),
        role: member.role,
        grade,
        state,
        held_tickets,
        rtt_ms: member.rtt_ms,
        promise_left_ms: member.promise_left_ms,
        headroom: member.headroom.clone(),
    }
}

/// Returns one alarm for each failed route check, since these can break a failover.
fn route_alarms(tickets: &[TicketRow]) -> Vec<AlarmView> {
    let routes = tickets.iter().flat_map(|t| t.view.routes.iter().map(move |r| (&t.view.name, r)));
    let bad = routes.flat_map(|(name, r)| {
        let text = move |text: &str| format!("route {} of {name}: {text}", r.prefix);
        let bad = r.checks.iter().filter_map(Check::failure);
        bad.map(move |f| AlarmView { raised_at: String::new(), text: text(&f.text) })
    });
    bad.collect()
}

/// Returns the last time that a drill moved each ticket away and back, newest first.
fn passed_drills(tickets: &[TicketView]) -> Vec<PassedDrill> {
    let drill = |t: &TicketView| {
        Some(PassedDrill { ticket: t.name.clone(), at_ms: t.drilled_at?.saturating_mul(1_000) })
    };
    let mut all: Vec<PassedDrill> = tickets.iter().filter_map(drill).collect();
    all.sort_by(|a, b| b.at_ms.cmp(&a.at_ms).then_with(|| a.ticket.cmp(&b.ticket)));
    all
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    #[test]
    fn site_rows_show_faults_and_held_tickets() {
        let mut s = sample::healthy_snapshot(3);
        s.status.members[1].connected = false;
        s.status.members[2].refusal_reason = Some("it is behind".to_owned());
        let dashboard = Dashboard::from_snapshot(s);
        let states: Vec<_> = dashboard.sites.iter().map(|s| (s.grade, s.state.as_str())).collect();
        assert_eq!(
            states,
            [
                (Tone::Good, "this member"),
                (Tone::Bad, "cannot be reached"),
                (Tone::Warn, "makes no promise: it is behind"),
            ]
        );
        assert_eq!(dashboard.sites.iter().map(|s| s.held_tickets).sum::<usize>(), 3);
        assert_eq!(dashboard.ticket_counts["held"], 3);
    }

    #[test]
    fn ongoing_overlap_becomes_critical_headline() {
        let dashboard = Dashboard::from_snapshot(sample::snapshot_with_overlap(3));
        assert_eq!((dashboard.verdict.word(), dashboard.grade), ("critical", Tone::Bad));
        let headline = "critical: OVERLAP: web runs at paris and rome at once";
        assert_eq!(
            (dashboard.headline.as_str(), &*dashboard.next_step),
            (headline, "tierce tickets show web")
        );
        let web = dashboard.find_ticket("web").unwrap();
        assert_eq!(web.state_label(), "OVERLAP");
        assert_eq!(web.state_reason(), "its resources run at paris and rome at once");
        assert!(web.next_step().ends_with("rome holds the ticket"), "{}", web.next_step());
        assert_eq!(dashboard.ticket_counts["OVERLAP"], 1);
    }

    #[test]
    fn failed_poll_keeps_last_data_and_marks_it_stale() {
        let error = ErrorView {
            exit_code: 102,
            error: "no agent".to_owned(),
            effect: String::new(),
            inspect: Remedy::default(),
            safer_alternative: Remedy::default(),
        };
        let now = UNIX_EPOCH + Duration::from_millis(sample::NOW_MS);
        let dashboard = Dashboard::from_snapshot(sample::healthy_snapshot(3));
        assert_eq!(dashboard.staleness(now), None);
        assert!(
            dashboard.staleness(now + DATA_STALE_AFTER * 2).is_some(),
            "old data must be stale"
        );
        let gone = dashboard.with_poll_error(error.clone());
        assert_eq!(
            gone.staleness(now),
            Some(Staleness { since: now, reason: "no agent".to_owned() })
        );
        assert_eq!((gone.tickets.len(), gone.verdict.word()), (3, "ok"));
        let never = Dashboard::default().with_poll_error(error);
        assert_eq!((never.verdict.word(), never.grade), ("unknown", Tone::Bad));
    }

    #[test]
    fn snapshot_yields_route_drill_and_alarm_rows() {
        let dashboard = Dashboard::from_snapshot(sample::healthy_snapshot(3));
        assert_eq!(dashboard.routes[0].prefix, "192.0.2.10/32");
        assert_eq!((dashboard.routes[0].grade, dashboard.routes[1].grade), (Tone::Good, Tone::Bad));
        assert_eq!(dashboard.drills[0].ticket, "web");
        assert!(
            dashboard.alarms.iter().any(|a| a.text.starts_with("route 192.0.2.10/32 of web: "))
        );
    }
}

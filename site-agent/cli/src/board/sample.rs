//! Sample answers of an agent, for tests of the board.

use std::collections::BTreeSet;
use std::sync::Arc;

use tierce_api::check::Check;
use tierce_api::control::{
    AlarmView, CopyState, CopyView, DecisionView, Health, HolderChange, MemberView, ResourceState,
    ResourceView, Role, RoutePeer, RouteView, SiteState, StatusView, TicketState, TicketView,
};
use tierce_remedy::remedy;
use tierce_ticket::data::Certainty;

use super::overlap::Overlap;
use super::view::Snapshot;

/// 2026-01-02T04:00:00Z.
pub(crate) const NOW_MS: u64 = 1_767_326_400_000;

fn s(text: &str) -> String {
    text.to_owned()
}

fn member(name: &str, role: Role, rtt_ms: f64) -> MemberView {
    MemberView {
        name: s(name),
        role,
        connected: true,
        rtt_ms: (rtt_ms > 0.0).then_some(rtt_ms),
        session: (role == Role::Site).then_some(4),
        declared: (role == Role::Site).then_some(SiteState::Normal),
        promise_left_ms: Some(870),
        ..MemberView::default()
    }
}

fn ticket(n: usize) -> TicketView {
    let (name, site) = if n == 0 {
        (s("web"), "rome")
    } else {
        (format!("db-{n:04}"), if n.is_multiple_of(3) { "rome" } else { "paris" })
    };
    TicketView {
        name,
        state: TicketState::Held,
        site: Some(s(site)),
        term: Some(9),
        since: s("2026-01-02T03:40:00Z"),
        until: s("the lease ends in 820 ms unless it is renewed"),
        because: format!("granted to {site} on proof `released`"),
        next: remedy!("nothing to do"),
        protection: vec![s("L0 agent timer"), s("L1 kernel gate")],
        ..TicketView::default()
    }
}

fn decision(index: u64, minute: u32, what: &str, holder: HolderChange) -> DecisionView {
    let at = format!("2026-01-02T03:{minute:02}:00Z");
    DecisionView { index, at, ticket: Some(s("web")), what: s(what), holder }
}

/// Two sites, an arbitrator, and so many tickets, all held.
pub(crate) fn snapshot(tickets: usize) -> Snapshot {
    let mut tickets: Vec<TicketView> = (0..tickets).map(ticket).collect();
    if let Some(web) = tickets.first_mut() {
        web.copies = vec![CopyView {
            site: s("paris"),
            state: CopyState::Standby,
            loss: Some(3 << 20),
            certainty: Some(Certainty::Estimate),
            detail: s("streaming, 1MiB behind"),
            ..CopyView::default()
        }];
        let peer = |name: &str, up: bool, state: &str| RoutePeer {
            name: s(name),
            up,
            metric: up.then_some(100),
            state: s(state),
        };
        let check = Check::bad("speaker", s("a router filters it"), remedy!("repair it"));
        web.routes = vec![RouteView {
            prefix: s("192.0.2.10/32"),
            by: s("BGP, AS 65001"),
            peers: vec![peer("192.0.2.1", true, "told"), peer("192.0.2.2", false, "no session")],
            checks: vec![check],
        }];
        web.resources = vec![ResourceView {
            id: s("flag"),
            state: ResourceState::Running,
            ..Default::default()
        }];
        web.drilled_at = Some(1_767_240_000);
    }
    let decisions = vec![
        decision(
            9,
            40,
            "granted to rome, term 9, proof released",
            HolderChange::Granted { site: s("rome"), term: 9 },
        ),
        decision(
            9,
            40,
            "released by paris, term 6",
            HolderChange::Ended { site: s("paris"), term: 6 },
        ),
        decision(8, 39, "handover from paris to rome begun", HolderChange::Unchanged),
        decision(
            6,
            10,
            "granted to paris, term 6, proof new",
            HolderChange::Granted { site: s("paris"), term: 6 },
        ),
    ];
    let status = StatusView {
        verdict: Health::Ok,
        summary: format!("ok: 3 members agree, {0} of {0} tickets are held", tickets.len()),
        reason: format!("3 members agree, {0} of {0} tickets are held", tickets.len()),
        next: remedy!("nothing to do"),
        tenant: s("shop"),
        member: s("paris"),
        leader: Some(s("zurich")),
        quorate: true,
        worst_takeover_ms: 1_013,
        members: vec![
            member("paris", Role::Site, 0.0),
            member("rome", Role::Site, 11.4),
            member("zurich", Role::Arbitrator, 7.2),
        ],
        tickets,
        alarms: vec![AlarmView { at: s("2026-01-02T03:39:00Z"), text: s("a <b>late</b> renewal") }],
        ..StatusView::default()
    };
    Snapshot { heard_ms: NOW_MS, status, decisions: Arc::new(decisions), ..Snapshot::default() }
}

/// The same, and the first ticket runs at two sites at this moment.
pub(crate) fn overlapping(tickets: usize) -> Snapshot {
    let overlap = Overlap {
        ticket: s("web"),
        sites: BTreeSet::from([s("paris"), s("rome")]),
        from_ms: NOW_MS - 300_000,
        to_ms: NOW_MS,
        now: true,
    };
    Snapshot { overlaps: vec![overlap], ..snapshot(tickets) }
}

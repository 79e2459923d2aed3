//! Sample agent responses for the dashboard's tests.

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
use super::view::PollSnapshot;

/// 2026-01-02T04:00:00Z.
pub(crate) const NOW_MS: u64 = 1_767_326_400_000;

fn owned(text: &str) -> String {
    text.to_owned()
}

fn connected_member(name: &str, role: Role, rtt_ms: f64) -> MemberView {
    MemberView {
        name: owned(name),
        role,
        connected: true,
        rtt_ms: (rtt_ms > 0.0).then_some(rtt_ms),
        session: (role == Role::Site).then_some(4),
        declared_state: (role == Role::Site).then_some(SiteState::Normal),
        promise_left_ms: Some(870),
        ..MemberView::default()
    }
}

fn held_ticket(n: usize) -> TicketView {
    let (name, site) = if n == 0 {
        (owned("web"), "rome")
    } else {
        (format!("db-{n:04}"), if n.is_multiple_of(3) { "rome" } else { "paris" })
    };
    TicketView {
        name,
        state: TicketState::Held,
        site: Some(owned(site)),
        term: Some(9),
        since: owned("2026-01-02T03:40:00Z"),
        until: owned("the lease ends in 820 ms unless it is renewed"),
        reason: format!("granted to {site} (previous grant ended: released)"),
        remedy: remedy!("nothing to do"),
        protection: vec![owned("L0 agent timer"), owned("L1 kernel gate")],
        ..TicketView::default()
    }
}

fn sample_decision(
    index: u64,
    minute: u32,
    description: &str,
    holder: HolderChange,
) -> DecisionView {
    let at = format!("2026-01-02T03:{minute:02}:00Z");
    DecisionView {
        index,
        change: None,
        decided_at: at,
        ticket: Some(owned("web")),
        description: owned(description),
        holder_change: holder,
    }
}

/// A cluster of two sites and an arbitrator, in which all `tickets` are held.
pub(crate) fn healthy_snapshot(tickets: usize) -> PollSnapshot {
    let mut tickets: Vec<TicketView> = (0..tickets).map(held_ticket).collect();
    if let Some(web) = tickets.first_mut() {
        web.copies = vec![CopyView {
            site: owned("paris"),
            state: CopyState::Standby,
            loss: Some(3 << 20),
            loss_certainty: Some(Certainty::Estimate),
            detail: owned("streaming, 1MiB behind"),
            ..CopyView::default()
        }];
        let peer = |name: &str, up: bool, state: &str| RoutePeer {
            name: owned(name),
            up,
            metric: up.then_some(100),
            lacks_address_family: false,
            state: owned(state),
        };
        let check = Check::bad("speaker", owned("a router filters it"), remedy!("repair it"));
        web.routes = vec![RouteView {
            prefix: owned("192.0.2.10/32"),
            announcer: owned("BGP, AS 65001"),
            peers: vec![peer("192.0.2.1", true, "told"), peer("192.0.2.2", false, "no session")],
            checks: vec![check],
        }];
        web.resources = vec![ResourceView {
            id: owned("flag"),
            state: ResourceState::Running,
            ..Default::default()
        }];
        web.drilled_at = Some(1_767_240_000);
    }
    let decisions = vec![
        sample_decision(
            9,
            40,
            "granted to rome, term 9, proof released",
            HolderChange::Granted { site: owned("rome"), term: 9 },
        ),
        sample_decision(
            9,
            40,
            "released by paris, term 6",
            HolderChange::Ended { site: owned("paris"), term: 6 },
        ),
        sample_decision(8, 39, "handover from paris to rome begun", HolderChange::Unchanged),
        sample_decision(
            6,
            10,
            "granted to paris, term 6, proof new",
            HolderChange::Granted { site: owned("paris"), term: 6 },
        ),
    ];
    let status = StatusView {
        health: Health::Ok,
        summary: format!("ok: 3 members agree, {0} of {0} tickets are held", tickets.len()),
        reason: format!("3 members agree, {0} of {0} tickets are held", tickets.len()),
        remedy: remedy!("nothing to do"),
        tenant: owned("shop"),
        member: owned("paris"),
        leader: Some(owned("zurich")),
        quorate: true,
        worst_takeover_ms: 1_013,
        members: vec![
            connected_member("paris", Role::Site, 0.0),
            connected_member("rome", Role::Site, 11.4),
            connected_member("zurich", Role::Arbitrator, 7.2),
        ],
        tickets,
        alarms: vec![AlarmView {
            raised_at: owned("2026-01-02T03:39:00Z"),
            text: owned("a <b>late</b> renewal"),
        }],
        ..StatusView::default()
    };
    PollSnapshot {
        received_at_ms: NOW_MS,
        status,
        decisions: Arc::new(decisions),
        ..PollSnapshot::default()
    }
}

/// Like `healthy_snapshot`, but the ticket `web` currently runs at both sites.
pub(crate) fn snapshot_with_overlap(tickets: usize) -> PollSnapshot {
    let overlap = Overlap {
        ticket: owned("web"),
        sites: BTreeSet::from([owned("paris"), owned("rome")]),
        from_ms: NOW_MS - 300_000,
        to_ms: NOW_MS,
        is_ongoing: true,
    };
    PollSnapshot { overlaps: vec![overlap], ..healthy_snapshot(tickets) }
}

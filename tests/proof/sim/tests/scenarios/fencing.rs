//! Scenarios in which one site powers off another.

use tierce_sim::node::StopDuration;
use tierce_sim::{
    NANOS_PER_MS, World, log_tail, member_name, permissive_ticket_policy, ticket_name,
};
use tierce_ticket::command::Command;
use tierce_ticket::entry::{FailoverMode, Proof, RegrantCondition, TicketPolicy};
use tierce_ticket::member::Input;
use tierce_ticket::remote_fencing::PowerOffPolicy;

use super::WEB_TICKET;

#[test]
fn power_off_proof_is_accepted_for_superseded_revoked_session() {
    let mut w = World::with_running_ticket(6, 2, 1, FailoverMode::Manual);
    let fenced = TicketPolicy {
        regrant: RegrantCondition::Fenced,
        ..permissive_ticket_policy(FailoverMode::Manual)
    };
    w.execute_command_ok(0, Command::SetTicket { name: ticket_name("web"), policy: fenced });
    w.nodes[0].stop_duration = StopDuration::OverBudget;
    w.execute_command_ok(
        1,
        Command::ForcedRevoke { name: ticket_name("web"), note: String::new() },
    );
    let lost = |w: &World| w.holder_seen_by(1, WEB_TICKET).is_none();
    assert!(w.run_until(5_000, lost), "{}", log_tail(&w.log));
    w.power_off(0);
    w.start_member(0);
    assert!(w.run_until(10_000, World::all_members_active), "{}", log_tail(&w.log));
    w.run_for_ms(1_000);
    let note = "its power was cut".to_owned();
    w.execute_command_ok(
        1,
        Command::ConfirmDown { site: member_name("a"), proof: Proof::Fenced, note },
    );
    w.execute_command_ok(1, Command::Grant { name: ticket_name("web"), to: member_name("b") });
}

#[test]
fn fenced_policy_waits_for_power_off_proof() {
    let mut w = World::with_running_ticket(12, 2, 1, FailoverMode::Auto);
    let fenced = TicketPolicy {
        regrant: RegrantCondition::Fenced,
        ..permissive_ticket_policy(FailoverMode::Auto)
    };
    w.execute_command_ok(0, Command::SetTicket { name: ticket_name("web"), policy: fenced });
    w.power_off(0);
    w.run_for_ms(4_000);
    assert_eq!(w.holder_seen_by(1, WEB_TICKET), None, "a lapse alone is not enough");
    let confirm = Command::ConfirmDown {
        site: member_name("a"),
        proof: Proof::Fenced,
        note: "pdu 3".to_owned(),
    };
    w.execute_command_ok(1, confirm);
    assert!(
        w.run_until(1_000, |w| w.site_running_ticket(WEB_TICKET) == Some("b")),
        "{}",
        log_tail(&w.log)
    );
}

#[test]
fn fence_device_proof_shortens_takeover() {
    let mut w = World::with_running_ticket(13, 2, 1, FailoverMode::Auto);
    let session = w.nodes[1]
        .member
        .as_ref()
        .and_then(|m| m.registry())
        .and_then(|d| d.newest_open_session(&member_name("a")));
    w.power_off(0);
    let started_at = w.now;
    assert!(
        w.run_until(700, |w| w.leader().is_some_and(|l| l != 0)),
        "a new leader\n{}",
        log_tail(&w.log)
    );
    for i in 1..3 {
        w.step_member(i, Input::PowerOffConfirmed(session.expect("a has a session")));
    }
    assert!(
        w.run_until(2_000, |w| w.holder_seen_by(1, WEB_TICKET).as_deref() == Some("b")),
        "{}",
        log_tail(&w.log)
    );
    assert!(
        (w.now - started_at) / NANOS_PER_MS < 800,
        "{} ms",
        (w.now - started_at) / NANOS_PER_MS
    );
}

#[test]
fn isolated_site_is_fenced_when_ticket_needs_proof() {
    let mut w = World::with_running_ticket(15, 2, 1, FailoverMode::Auto);
    let fenced = TicketPolicy {
        regrant: RegrantCondition::Fenced,
        ..permissive_ticket_policy(FailoverMode::Auto)
    };
    w.execute_command_ok(0, Command::SetTicket { name: ticket_name("web"), policy: fenced });
    w.install_fence_devices(PowerOffPolicy::WhenProofNeeded);
    w.isolate_node(0);
    assert!(
        w.run_until(2_000, |w| w.site_running_ticket(WEB_TICKET) == Some("b")),
        "{}",
        log_tail(&w.log)
    );
    assert!(w.log.contains("b      has a switched off"), "{}", log_tail(&w.log));
}

#[test]
fn early_fencing_takes_over_before_promises_expire() {
    for seed in 0..20 {
        let mut w = World::with_running_ticket(seed, 2, 1, FailoverMode::Auto);
        w.install_fence_devices(PowerOffPolicy::Early);
        let started_at = w.now;
        w.isolate_node(0);
        assert!(
            w.run_until(2_000, |w| w.site_running_ticket(WEB_TICKET) == Some("b")),
            "{}",
            log_tail(&w.log)
        );
        // Early fencing begins after 460 ms of silence: the usable lease minus the watchdog timeout
        // and the stop budget. The rest of the 950 ms covers two queries, the fence device, a vote
        // and the grant.
        let elapsed_ms = (w.now - started_at) / NANOS_PER_MS;
        assert!(elapsed_ms < 950, "seed {seed}: {elapsed_ms} ms\n{}", log_tail(&w.log));
    }
}

#[test]
fn lent_ticket_waits_for_the_promises_despite_early_fencing() {
    let mut w = World::with_running_ticket(1, 2, 1, FailoverMode::Auto);
    let lent = TicketPolicy { is_lent: true, ..permissive_ticket_policy(FailoverMode::Auto) };
    w.execute_command_ok(0, Command::SetTicket { name: ticket_name("web"), policy: lent });
    w.install_fence_devices(PowerOffPolicy::Early);
    w.isolate_node(0);
    assert!(w.run_until(3_000, |w| w.site_running_ticket(WEB_TICKET) == Some("b")));
    assert!(!w.log.contains("switched off"), "{}", log_tail(&w.log));
}

#[test]
fn site_reachable_by_arbitrator_is_not_fenced() {
    let mut w = World::with_running_ticket(17, 2, 1, FailoverMode::Auto);
    w.install_fence_devices(PowerOffPolicy::Early);
    w.network.blocked_links.extend([(0, 1), (1, 0)]);
    w.run_for_ms(10_000);
    assert_eq!(w.site_running_ticket(WEB_TICKET), Some("a"), "{}", log_tail(&w.log));
    assert!(!w.log.contains("switched off"), "{}", log_tail(&w.log));
}

//! Forced revokes that the holder misses.

use tierce_ticket::command::Command;
use tierce_ticket::entry::FailoverMode;
use tierce_ticket::limits;
use tierce_ticket::member::Member;

use super::WEB_TICKET;
use crate::{World, log_tail, member_name, ticket_name};

/// The holder misses both a forced revoke and the following grant to the other site. When it
/// reconnects, the voters' responses must stop it from running under the old term.
pub(super) fn holder_that_missed_forced_revoke_stays_stopped() {
    for seed in 0..20 {
        let mut w = World::with_running_ticket(seed, 2, 1, FailoverMode::Manual);
        force_revoke_behind_one_way_cut(&mut w);
        w.execute_command_ok(1, Command::Grant { name: ticket_name("web"), to: member_name("b") });
        assert!(
            w.run_until(1_000, |w| w.site_running_ticket(WEB_TICKET) == Some("b")),
            "{}",
            log_tail(&w.log)
        );
        w.heal_network();
        w.run_for_ms(3_000);
        assert_eq!(w.site_running_ticket(WEB_TICKET), Some("b"), "{}", log_tail(&w.log));
    }
}

/// Site a can send but not receive, so its session stays alive and it misses the revoke.
fn force_revoke_behind_one_way_cut(w: &mut World) {
    w.network.blocked_links.extend([(1, 0), (2, 0)]);
    assert!(w.run_until(5_000, |w| matches!(w.leader(), Some(1 | 2))), "{}", log_tail(&w.log));
    w.run_for_ms(500);
    w.execute_command_ok(
        1,
        Command::ForcedRevoke { name: ticket_name("web"), note: "x".to_owned() },
    );
    assert!(
        w.run_until(5_000, |w| w.holder_seen_by(1, WEB_TICKET).is_none()),
        "{}",
        log_tail(&w.log)
    );
}

/// Every renewal response lists the session's revoked tickets, so that list must be bounded.
pub(super) fn session_is_replaced_after_max_forced_revokes() {
    let mut w = World::with_running_ticket(31, 2, 1, FailoverMode::Manual);
    let session = |w: &World| {
        let registry = w.nodes[1].member.as_ref().and_then(Member::registry)?;
        let id = registry.newest_open_session(&member_name("a"))?;
        Some((id, registry.session(id)?.revoked_grants.len()))
    };
    let first = session(&w).expect("a has a session").0;
    for n in 1..=limits::REVOKES_BEFORE_NEW_SESSION {
        force_revoke_behind_one_way_cut(&mut w);
        assert_eq!(session(&w), Some((first, n)), "{}", log_tail(&w.log));
        w.heal_network();
        w.run_for_ms(1_000);
        if n < limits::REVOKES_BEFORE_NEW_SESSION {
            w.execute_command_ok(
                1,
                Command::Grant { name: ticket_name("web"), to: member_name("a") },
            );
            assert!(
                w.run_until(1_000, |w| w.site_running_ticket(WEB_TICKET) == Some("a")),
                "{}",
                log_tail(&w.log)
            );
        }
    }
    let (now, revoke_count) = session(&w).expect("a has a session");
    assert!(
        now != first && revoke_count == 0,
        "session {now} lists {revoke_count} revokes\n{}",
        log_tail(&w.log)
    );
}

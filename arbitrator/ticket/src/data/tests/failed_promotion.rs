//! Tests of a promotion that fails after the ledger has its fork (D5).

use super::*;

fn observe(role: CopyRole, timeline: u32, offset: u64) -> StoreObservation {
    let position = Some(Position { timeline, offset });
    StoreObservation { role, position, system_id: "db".to_owned(), ..StoreObservation::default() }
}

#[test]
fn ledger_accepts_only_the_latest_timeline_as_unused() {
    for (case, copy, unused_timeline, offset, other, may_take_over) in [
        ("unused", "a", Some(3), 200, (2, 200), true),
        ("only a position", "a", None, 200, (2, 200), false),
        ("an earlier fork", "a", Some(2), 200, (2, 200), false),
        ("another copy", "c", Some(3), 200, (2, 200), false),
        ("before the fork", "a", Some(3), 199, (2, 200), false),
        ("a lagging standby", "a", Some(3), 200, (2, 199), false),
        ("a standby beyond the fork", "a", Some(3), 200, (2, 320), false),
        ("a replicated write", "a", Some(3), 200, (3, 201), false),
    ] {
        let (mut fixture, _) = synchronous_fixture(&parse_name("b"));
        fixture.promote("a", 2, 200).unwrap();
        fixture.report_standby("b", other.0, other.1);
        fixture.report_position(
            copy,
            2,
            offset,
            CopyReport { unused_timeline, ..standby_report() },
        );
        assert_eq!(fixture.promote("b", other.0, other.1).is_ok(), may_take_over, "{case}");
    }
}

#[test]
fn displaced_primary_resumes_only_with_its_whole_log_and_an_unused_fork() {
    for (case, attempts, is_unused, offset, may_resume) in [
        ("one attempt", 1, true, 320, true),
        ("more attempts than forks", 70, true, 320, true),
        ("the fork may be in use", 1, false, 320, false),
        ("less than it has reported", 2, true, 250, false),
    ] {
        let mut fixture = ReplicationFixture::new(0);
        fixture.promote("a", 1, 100).unwrap();
        fixture.report_standby("b", 2, 100);
        fixture.report_primary("a", 2, 100, &["b"]);
        fixture.report_standby("b", 2, 200);
        fixture.0.max_offset = 300; // a has reported commits that still wait for b
        for _ in 0..attempts {
            fixture.promote("b", 2, 200).unwrap();
        }
        let unused_timeline = is_unused.then_some(2 + attempts);
        fixture.report_position("b", 2, 200, CopyReport { unused_timeline, ..standby_report() });
        fixture.report_standby("a", 2, offset);
        assert_eq!(fixture.promote("a", 2, offset).is_ok(), may_resume, "{case}");
    }
}

#[test]
fn manager_vouches_only_for_a_demoted_copy_that_never_left_the_fork() {
    let at_fork = observe(CopyRole::Standby, 2, 200);
    let (primary, restored) =
        (observe(CopyRole::Primary, 3, 200), observe(CopyRole::Standby, 2, 150));
    // `interim` is observed once, after the demotion. Then the copy is at the fork again.
    for (case, interim, session, is_restarted, failing_step, may_take_over) in [
        ("unused", &at_fork, 1, false, None, true),
        ("a late promotion", &primary, 1, false, None, false),
        ("a restored backup", &restored, 1, false, None, false),
        ("a new session", &at_fork, 2, false, None, false),
        ("a new agent", &at_fork, 1, true, None, false),
        ("no demotion", &at_fork, 1, false, Some(CopyStep::Demote), false),
        ("no replay", &at_fork, 1, false, Some(CopyStep::Detach), false),
    ] {
        let (mut fixture, _) = synchronous_fixture(&parse_name("b"));
        fixture.report_standby("b", 2, 200);
        let mut manager = CopyManager::default();
        with_copy_context(&fixture, "a", None, |context| {
            manager.promotion_steps(&CopyContext { observation: &at_fork, ..context })
        })
        .unwrap();
        fixture.promote("a", 2, 200).unwrap();
        assert_eq!(next_driver_step(&mut fixture, &mut manager, "a", &at_fork), None, "{case}");
        if is_restarted {
            manager = CopyManager::default();
        }
        for observation in [&at_fork, interim].into_iter().chain([&at_fork; 4]) {
            let step = with_copy_context(&fixture, "a", None, |context| {
                manager.next_step(&CopyContext {
                    observation,
                    session: SessionId(session),
                    ..context
                })
            });
            let Some(step) = step else { continue };
            manager.on_step_started(&step);
            if let CopyStep::Commit(op) = &step {
                fixture.apply_with_holder("a", op).unwrap();
            }
            if failing_step.as_ref() != Some(&step) {
                manager.on_step_succeeded(&step);
            }
        }
        assert_eq!(fixture.evaluate_takeover("b").is_ok(), may_take_over, "{case}");
    }
}

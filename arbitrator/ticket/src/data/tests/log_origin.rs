//! Copies that diverge without a change of their timeline (D10).

use std::ops::Range;

use super::*;

/// `a` is the primary of timeline 2, and has reported offset 300.
fn running_cluster(max_loss_bytes: u64) -> ReplicationFixture {
    let mut fixture = ReplicationFixture::new(max_loss_bytes);
    fixture.promote("a", 1, 100).unwrap();
    fixture.report_primary("a", 2, 300, &[]);
    fixture
}

fn locally_written(padding: Range<u64>) -> CopyReport {
    CopyReport { log_origin: LogOrigin::Local { padding }, ..standby_report() }
}

fn restored() -> CopyReport {
    CopyReport { log_origin: LogOrigin::Restored, ..standby_report() }
}

#[test]
fn diverged_standby_neither_takes_over_nor_outranks_the_primary() {
    for report in [locally_written(210..1000), locally_written(0..0), restored()] {
        for max_loss_bytes in [0, 50] {
            let mut fixture = running_cluster(max_loss_bytes);
            let event = fixture.report_position("b", 2, 1010, report.clone());
            assert_eq!(event, DataEvent::Diverged { copy: parse_name("b"), extra_writes: None });
            // The store's evidence does not last.
            fixture.report_standby("b", 2, 1010);
            assert_eq!(fixture.evaluate_takeover("b"), Err(PromotionBlocker::UnrelatedHistory));
            fixture.report_standby("a", 2, 300);
            assert_eq!(fixture.evaluate_takeover("a"), Ok(Some(NO_LOSS)));
        }
    }
}

#[test]
fn crash_recovery_of_the_primary_is_no_divergence() {
    for standby_offset in [250, 305, 1000, 1010] {
        let mut fixture = running_cluster(0);
        fixture.report_standby("b", 2, standby_offset);
        fixture.report_position("a", 2, 1010, locally_written(310..1000));
        fixture.report_standby("c", 2, standby_offset);
        assert_eq!(fixture.evaluate_takeover("a"), Ok(Some(NO_LOSS)), "{standby_offset}");
    }
}

#[test]
fn crash_recovery_after_a_failover_can_be_rewound() {
    let mut fixture = running_cluster(50);
    fixture.promote("b", 2, 290).unwrap();
    fixture.report_position("a", 2, 1010, locally_written(310..1000));
    let lineage = fixture.0.reported_lineage(&parse_name("a"));
    assert_eq!(lineage, Some(Lineage::Diverged { shared_offset: 290, extra_writes: 720 }));
}

#[test]
fn padding_does_not_hide_a_restored_primary() {
    // The original's last switch or shutdown has led the standby to a round offset.
    for standby_offset in [300, 1000, 1010] {
        for report in [locally_written(210..1000), restored()] {
            let mut fixture = running_cluster(0);
            fixture.report_standby("b", 2, standby_offset);
            fixture.report_position("a", 2, 1010, report);
            assert_eq!(fixture.evaluate_takeover("a"), Err(PromotionBlocker::UnrelatedHistory));
        }
    }

    // Here only the standby knows of the later writes.
    let mut fixture = running_cluster(0);
    fixture.report_position("a", 2, 1010, locally_written(310..1000));
    fixture.report_standby("b", 2, 400);
    assert_eq!((fixture.0.max_offset, fixture.0.primary_demoted), (400, false));
    assert_eq!(fixture.evaluate_takeover("a"), Err(PromotionBlocker::UnrelatedHistory));
}

#[test]
fn only_a_file_copy_of_the_stopped_primary_shares_its_end() {
    let mut fixture = running_cluster(0);
    fixture.report_position("a", 2, 1010, locally_written(310..1000));
    fixture.report_position("c", 2, 1010, locally_written(210..1000));
    fixture.promote("a", 2, 1010).unwrap();
    fixture.report_primary("a", 3, 1100, &[]);
    fixture.report_position("b", 2, 1010, locally_written(310..1000));
    assert_eq!(fixture.0.reported_offset(&parse_name("b")), Some(1010));
    assert_eq!(fixture.0.reported_offset(&parse_name("c")), None);
}

#[test]
fn late_discovery_withdraws_the_false_offset() {
    let mut fixture = running_cluster(0);
    fixture.report_standby("b", 2, 1010);
    fixture.report_position("b", 2, 1010, locally_written(0..0));
    fixture.report_standby("a", 2, 300);
    assert_eq!(fixture.evaluate_takeover("a"), Ok(Some(NO_LOSS)));
}

#[test]
fn report_of_a_rejoin_is_checked_too() {
    let mut fixture = running_cluster(0);
    fixture.report_position("b", 2, 1010, restored());
    let rejoin_note = Some("seeded".to_owned());
    fixture.report_position("b", 2, 1010, CopyReport { rejoin_note, ..restored() });
    assert_eq!(fixture.0.max_offset, 300);
}

#[test]
fn first_promotion_of_a_restored_copy_needs_an_equal_one_or_consent() {
    for (offset, is_permitted) in [(100, true), (1010, false)] {
        let mut fixture = ReplicationFixture::new(0);
        fixture.report_position("b", 1, offset, restored());
        assert_eq!(fixture.evaluate_takeover("b").is_ok(), is_permitted);
    }
}

#[test]
fn late_report_of_an_older_timeline_does_not_discredit_a_file_copy() {
    let mut fixture = running_cluster(50);
    fixture.promote("b", 2, 300).unwrap();
    for (copy, timeline, offset) in [("b", 3, 400), ("a", 2, 300), ("c", 3, 400)] {
        fixture.report_position(copy, timeline, offset, locally_written(0..0));
    }
    assert_eq!(fixture.0.reported_offset(&parse_name("c")), Some(400));
}

#[test]
fn standby_leaves_a_primary_that_has_diverged() {
    let primary: CopyName = parse_name("a");
    for (log_origin, upstream, expected) in [
        (LogOrigin::Replicated, None, Some(CopyStep::Follow(primary.clone()))),
        (LogOrigin::Restored, None, None),
        (LogOrigin::Restored, Some(primary.clone()), Some(CopyStep::Detach)),
    ] {
        let mut fixture = running_cluster(0);
        fixture.report_position("a", 2, 1010, CopyReport { log_origin, ..standby_report() });
        let observation = StoreObservation {
            role: CopyRole::Standby,
            system_id: "db".to_owned(),
            position: Some(Position { timeline: 2, offset: 300 }),
            upstream,
            ..StoreObservation::default()
        };
        let step = next_driver_step(&mut fixture, &mut CopyManager::default(), "b", &observation);
        assert_eq!(step, expected);
    }
}

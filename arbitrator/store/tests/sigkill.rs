//! Kills a writing process at random moments, hundreds of times, and checks that its store loses no
//! acknowledged record.

use std::time::{Duration, Instant};

use crate::common::{
    ChildProcess, assert_gapless_replay, disk_tempdir, path_from_parent, run_child_workload,
    seeded_rng, test_owner, verify_items_and_get_last,
};
use tierce_store::Store;

const KILL_ROUNDS: u64 = 220;

#[test]
fn sigkill_loses_no_acknowledged_record() {
    if let Some(dir) = path_from_parent() {
        run_child_workload(&dir);
    }
    let test = "sigkill::sigkill_loses_no_acknowledged_record";
    let mut rng = seeded_rng(test);
    let dir = disk_tempdir();
    let dir = dir.path().join("store");
    drop(Store::create(&dir, &test_owner()).unwrap());
    let (mut last_acked, mut incarnation, mut torn_tails, mut active_rounds) = (0, 1, 0, 0);
    let started_at = Instant::now();

    for round in 0..KILL_ROUNDS {
        let mut child = ChildProcess::start(test, &dir);
        // A quarter of the kills target startup and recovery, and the rest target the writes.
        if rng.below(4) > 0 {
            child.wait_for_line("open");
        }
        std::thread::sleep(Duration::from_micros(rng.below(40_000)));
        let report = child.kill_and_read_progress();
        assert_eq!(report.exit_reason, None, "round {round}");
        active_rounds += u64::from(report.last_acked_item > 0);
        last_acked = last_acked.max(report.last_acked_item);

        let (store, recovered) = Store::open(&dir, &test_owner()).unwrap();
        let last = verify_items_and_get_last(&recovered.records);
        assert!(
            last >= last_acked,
            "round {round}: {last_acked} was acknowledged, {last} is there"
        );
        let opened = report.incarnation.unwrap_or(incarnation);
        assert!(opened >= incarnation && recovered.incarnation > opened, "round {round}");
        if round % 10 == 0 {
            assert_gapless_replay(&store, last);
        }
        (last_acked, incarnation) = (last, recovered.incarnation);
        torn_tails += u64::from(recovered.torn_tail_bytes > 0);
    }
    println!(
        "{KILL_ROUNDS} kills, {active_rounds} of them at work, in {:.1} s: {last_acked} items, \
         {torn_tails} torn ends, incarnation {incarnation}, 0 lost",
        started_at.elapsed().as_secs_f64()
    );
    assert!(active_rounds > KILL_ROUNDS / 3, "too few kills hit a working child");
}

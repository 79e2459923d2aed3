//! Simulates power cuts at random moments, to detect a missing sync. Killing the process could not
//! detect one, because the kernel would still write the unsynced data to disk.

use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::common::{
    ChildProcess, LoopDisk, assert_gapless_replay, path_from_parent, report_to_parent,
    run_child_workload, seeded_rng, test_owner, verify_items_and_get_last,
};
use tierce_store::Store;
use tierce_tests::skip::has_root;

const POWER_CUT_ROUNDS: u64 = 30;

#[test]
fn power_cut_loses_no_acknowledged_record() {
    if let Some(dir) = path_from_parent() {
        run_child_workload(&dir);
    }
    if !has_root() {
        return;
    }
    let test = "power_cut::power_cut_loses_no_acknowledged_record";
    let mut rng = seeded_rng(test);
    let disk = LoopDisk::new(256);
    let dir = disk.mount_point().join("store");
    drop(Store::create(&dir, &test_owner()).unwrap());
    let (mut last_acked, mut incarnation, mut torn_tails, mut active_rounds) = (0, 1, 0, 0);
    let started_at = Instant::now();

    for cut in 0..POWER_CUT_ROUNDS {
        let mut child = ChildProcess::start(test, &dir);
        if rng.below(6) > 0 {
            child.wait_for_line("open");
        }
        std::thread::sleep(Duration::from_micros(rng.below(150_000)));
        disk.cut_power();
        let report = child.kill_and_read_progress();
        active_rounds += u64::from(report.last_acked_item > 0);
        last_acked = last_acked.max(report.last_acked_item);
        disk.unmount();
        disk.mount();

        let (store, recovered) = Store::open(&dir, &test_owner()).unwrap();
        let last = verify_items_and_get_last(&recovered.records);
        assert!(last >= last_acked, "cut {cut}: {last_acked} was acknowledged, {last} is there");
        let opened = report.incarnation.unwrap_or(incarnation);
        assert!(opened >= incarnation && recovered.incarnation > opened, "cut {cut}");
        assert_gapless_replay(&store, last);
        (last_acked, incarnation) = (last, recovered.incarnation);
        torn_tails += u64::from(recovered.torn_tail_bytes > 0);
    }
    println!(
        "{POWER_CUT_ROUNDS} power cuts, {active_rounds} of them at work, in {:.1} s: {last_acked} \
         items, {torn_tails} torn ends, incarnation {incarnation}, 0 lost",
        started_at.elapsed().as_secs_f64()
    );
    assert!(active_rounds > POWER_CUT_ROUNDS / 2, "too few cuts hit a working child");
}

#[test]
fn simulated_power_cut_loses_unsynced_writes() {
    if let Some(file) = path_from_parent() {
        append_without_sync(&file);
    }
    if !has_root() {
        return;
    }
    let test = "power_cut::simulated_power_cut_loses_unsynced_writes";
    let disk = LoopDisk::new(64);
    let file = disk.mount_point().join("journal");
    let mut child = ChildProcess::start(test, &file);
    child.wait_for_line("ack");
    std::thread::sleep(Duration::from_millis(50));
    disk.cut_power();
    let report = child.kill_and_read_progress();
    disk.unmount();
    disk.mount();
    let surviving = std::fs::metadata(&file).map_or(0, |meta| meta.len() / 8);
    assert!(report.last_acked_item > 0);
    assert!(
        surviving < report.last_acked_item,
        "the cut lost nothing: it proves nothing about the store"
    );
}

/// A deliberately broken journal, which shows that the simulated power cut detects a missing sync.
fn append_without_sync(file: &Path) -> ! {
    let mut journal = std::fs::File::create(file).unwrap();
    for number in 1_u64.. {
        if journal.write_all(&number.to_le_bytes()).is_err() {
            break;
        }
        report_to_parent(&format!("ack {number}"));
        std::thread::sleep(Duration::from_micros(200));
    }
    std::process::exit(3);
}

//! Measures the latency of durable operations on the disk of the target directory.

use std::time::{Duration, Instant};

use crate::common::{disk_tempdir, test_owner};
use tierce_store::{RecordRef, Store};

fn percentile_micros(sorted: &[Duration], percent: usize) -> u128 {
    sorted[(sorted.len() - 1) * percent / 100].as_micros()
}

fn measure_sorted_durations(count: usize, mut work: impl FnMut()) -> Vec<Duration> {
    let mut times: Vec<_> = (0..count)
        .map(|_| {
            let started_at = Instant::now();
            work();
            started_at.elapsed()
        })
        .collect();
    times.sort_unstable();
    times
}

#[test]
fn append_latency_is_well_below_renewal_period() {
    let dir = disk_tempdir();
    let path = dir.path().join("store");
    let mut store = Store::create(&path, &test_owner()).unwrap();
    let payload = [7; 200];
    let record = RecordRef { kind: 1, payload: &payload };
    let appends = measure_sorted_durations(2_000, || assert!(store.append(&[record]).is_ok()));
    let pulses = measure_sorted_durations(500, || store.write_pulse().unwrap());
    let checkpoints = measure_sorted_durations(30, || assert!(store.checkpoint(&[record]).is_ok()));
    drop(store);
    let openings =
        measure_sorted_durations(30, || drop(Store::open(&path, &test_owner()).unwrap()));
    for (operation, times) in [
        ("append of 200 bytes + fdatasync", &appends),
        ("pulse", &pulses),
        ("checkpoint", &checkpoints),
        ("opening", &openings),
    ] {
        let (p50, p99) = (percentile_micros(times, 50), percentile_micros(times, 99));
        println!("{operation}: p50 {p50} us, p99 {p99} us, {} times", times.len());
    }
    // Even on a loaded test machine, the median write must take less than 50 ms. That is at most
    // half the renewal period of the fastest timing profile.
    assert!(percentile_micros(&appends, 50) < 50_000);
    assert!(percentile_micros(&pulses, 50) < 50_000);
}

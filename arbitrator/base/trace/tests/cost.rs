//! An event costs little time and allocates nothing. This test has its own program, because it
//! counts allocations.
#![allow(clippy::unwrap_used)] // test code

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tierce_trace::{Recorder, RecorderLocation, RecorderOptions, TraceOptions, init};

struct CountingAllocator;
static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

// SAFETY: passes every call on unchanged to the system's allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the contract of `dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const EVENTS_PER_ROUND: u32 = 200_000;
/// The target is 200 ns in an optimised build. This limit is far higher to avoid flaky failures: a
/// slow, loaded machine has needed 2.1 µs.
const MAX_EVENT_COST: Duration = Duration::from_micros(20);

/// Takes the best of five rounds, to reduce noise from other processes. Panics if `event`
/// allocates.
fn measure_event_cost(label: &str, mut event: impl FnMut(u64)) -> Duration {
    event(0); // warm-up: the first event initializes thread-local state
    let before = ALLOCATIONS.load(Ordering::Relaxed);
    let mut best = Duration::MAX;
    for _ in 0..5 {
        let start = Instant::now();
        for n in 0..EVENTS_PER_ROUND {
            event(n.into());
        }
        best = best.min(start.elapsed() / EVENTS_PER_ROUND);
    }
    let allocated = ALLOCATIONS.load(Ordering::Relaxed) - before;
    println!(
        "{label}: {best:?} per event, {allocated} allocations in {} events",
        5 * EVENTS_PER_ROUND
    );
    assert_eq!(allocated, 0, "{label} allocates");
    best
}

#[test]
fn recording_an_event_is_fast_and_does_not_allocate() {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let recorder = Recorder::create(RecorderOptions::new("direct", dir.path())).unwrap();
    let direct = measure_event_cost("record()", |n| {
        recorder.record(
            "renewal",
            &[("ticket", "web".into()), ("term", 7_u64.into()), ("n", n.into())],
        );
    });
    let guard = init(TraceOptions {
        recorder_location: RecorderLocation::Dir(dir.path().to_owned()),
        log_filter: Some("warn".into()),
        ..TraceOptions::for_daemon("traced")
    })
    .unwrap();
    let span = tracing::info_span!(target: "tierce_test", "grant", ticket = "web");
    let traced = span.in_scope(|| {
        measure_event_cost("tracing event in a span", |n| {
            tracing::debug!(target: "tierce_test", term = 7, n, "renewal sent");
        })
    });
    let ignored = measure_event_cost("event of a foreign crate", |n| {
        tracing::debug!(target: "quinn", n, "not recorded");
    });
    drop(guard);
    assert!(direct < MAX_EVENT_COST && traced < MAX_EVENT_COST && ignored < MAX_EVENT_COST);
}

//! Tests the recorder in many thread interleavings.
//!
//! There are two readers. One is a dump, which takes the lock. The other reads the file directly,
//! and so sees what SIGKILL would leave at that moment. Threads can switch at every lock and
//! atomic, and between the two halves of a record.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64 as Count;
use std::sync::atomic::Ordering::Relaxed;

use shuttle::thread;

use super::*;
use crate::sync::shuttle_impl::explore_interleavings;
use crate::{Entry, Recording, limits};

const WRITER_NAMES: [&str; 2] = ["first", "second"];

/// Uses the smallest possible ring, so that a few records make it wrap.
struct RecorderFixture {
    recorder: Recorder,
    records_written: [Count; WRITER_NAMES.len()],
    _dir: tempfile::TempDir,
}

impl RecorderFixture {
    fn new() -> Self {
        let shm_dir = Path::new("/dev/shm");
        let dir = if shm_dir.is_dir() {
            tempfile::tempdir_in(shm_dir).unwrap()
        } else {
            tempfile::tempdir().unwrap()
        };
        let options = RecorderOptions {
            ring_bytes: MIN_RECORDER_BYTES,
            ..RecorderOptions::new("agent@paris", dir.path().join("ring"))
        };
        let recorder = Recorder::create(options).unwrap();
        Self { recorder, records_written: Default::default(), _dir: dir }
    }

    /// The text is derived from `writer` and `n`, so a record that mixes two writes is detectable.
    fn write_record(&self, writer: usize, n: u64, size: usize) {
        let text = record_text(writer, n, size);
        let fields = [("n", n.into()), ("a", text.as_str().into()), ("b", text.as_str().into())];
        self.recorder.record(WRITER_NAMES[writer], &fields);
        self.records_written[writer].store(n, Relaxed);
    }

    fn records_written(&self) -> [u64; WRITER_NAMES.len()] {
        [self.records_written[0].load(Relaxed), self.records_written[1].load(Relaxed)]
    }

    /// A dump holds the lock, so it must never contain a torn record.
    fn take_dump(&self) -> Recording {
        let (bytes, next_sequence) = self.recorder.copy_ring_file(false).unwrap();
        let recording = Recording::parse(&bytes).unwrap();
        assert_eq!(recording.torn_records, 0, "a dump saw half a record");
        let last = recording.entries.last().map_or(0, |e| e.sequence + 1);
        assert_eq!(last, next_sequence, "a dump is named after its last record");
        recording
    }

    /// Reads without the lock, so at most one record, the one being written, may be torn.
    fn read_ring_file(&self) -> Recording {
        let recording = Recording::read(self.recorder.ring_file_path()).unwrap();
        assert!(recording.torn_records <= 1, "{} torn", recording.torn_records);
        recording
    }
}

fn record_text(writer: usize, n: u64, size: usize) -> String {
    format!("{}-{n}-", WRITER_NAMES[writer]).chars().cycle().take(size).collect()
}

/// Asserts that records are intact, ordered by sequence number and timestamp, and gapless for each
/// writer. Records that were complete before the read began must be present, unless the ring has
/// overwritten them.
fn assert_consistent(
    recording: &Recording,
    written_before: [u64; WRITER_NAMES.len()],
    size: usize,
) {
    let entries = &recording.entries;
    assert_eq!(recording.missing_records, 0, "a gap");
    for pair in entries.windows(2) {
        assert!(pair[0].hlc < pair[1].hlc, "HLC timestamps decrease: {pair:?}");
        assert!(pair[0].boot_ns <= pair[1].boot_ns, "time goes back");
    }
    let starts_at_zero = entries.first().is_none_or(|e| e.sequence == 0);
    for (writer, name) in WRITER_NAMES.iter().enumerate() {
        let writer_entries: Vec<&Entry> = entries.iter().filter(|e| e.kind == *name).collect();
        let numbers: Vec<u64> =
            writer_entries.iter().map(|e| e.field_value("n").unwrap().as_u64().unwrap()).collect();
        assert!(numbers.windows(2).all(|w| w[0] + 1 == w[1]), "{name}: {numbers:?}");
        let (first, last) = (numbers.first().copied(), numbers.last().copied().unwrap_or(0));
        assert!(
            last >= written_before[writer],
            "{name} had recorded {}: {numbers:?}",
            written_before[writer]
        );
        assert!(!starts_at_zero || first.is_none_or(|n| n == 1), "{name}: {numbers:?}");
        for (entry, n) in writer_entries.iter().zip(numbers) {
            let expected = record_text(writer, n, size);
            for key in ["a", "b"] {
                assert_eq!(entry.field_value(key).unwrap().as_str(), Some(expected.as_str()));
            }
        }
    }
}

/// Adds to `torn` the number of torn records that the lock-free reader observed.
fn run_writers_and_readers(records: u64, size: usize, torn: &Count) {
    let fixture = &RecorderFixture::new();
    thread::scope(|s| {
        for writer in 0..WRITER_NAMES.len() {
            s.spawn(move || (1..=records).for_each(|n| fixture.write_record(writer, n, size)));
        }
        s.spawn(|| {
            for _ in 0..2 {
                let written_before = fixture.records_written();
                assert_consistent(&fixture.take_dump(), written_before, size);
            }
        });
        s.spawn(|| {
            for _ in 0..3 {
                let written_before = fixture.records_written();
                let file = fixture.read_ring_file();
                torn.fetch_add(file.torn_records, Relaxed);
                assert_consistent(&file, written_before, size);
                thread::yield_now();
            }
        });
    });
    let final_recording = fixture.read_ring_file();
    assert_eq!(final_recording.torn_records, 0);
    assert_consistent(&final_recording, [records; WRITER_NAMES.len()], size);
    assert_eq!(
        fixture.recorder.dropped_records(),
        0,
        "records were lost despite per-thread buffers"
    );
}

#[test]
fn concurrent_reader_sees_all_completed_records_in_order() {
    let torn = Arc::new(Count::new(0));
    let torn_count = Arc::clone(&torn);
    explore_interleavings(1_000, move || run_writers_and_readers(4, 40, &torn_count));
    assert_ne!(torn.load(Relaxed), 0, "no read overlapped a write");
}

#[test]
fn concurrent_reader_sees_consistent_records_when_ring_wraps() {
    // Sixteen records of this size fill the ring, and the two writers produce 24.
    let torn = Arc::new(Count::new(0));
    let torn_count = Arc::clone(&torn);
    explore_interleavings(300, move || {
        run_writers_and_readers(12, limits::MAX_FIELD_VALUE_BYTES - 100, &torn_count);
    });
    assert_ne!(torn.load(Relaxed), 0, "no read overlapped a write");
}

#[test]
fn each_received_timestamp_is_recorded_once_and_advances_hlc() {
    explore_interleavings(400, || {
        let fixture = &RecorderFixture::new();
        let now = fixture.recorder.hlc_now();
        thread::scope(|s| {
            for receiver in 0..2_u64 {
                s.spawn(move || {
                    // Together, the two threads use more senders than `MAX_PENDING_RECEIPTS`.
                    for n in 0..HALF_MAX_PENDING_RECEIPTS + 2 {
                        let stamp = Hlc(now.0 + 1000 * (n + 1) + receiver);
                        let sender = format!("agent@{receiver}.{n}");
                        fixture.recorder.hlc_observe_from(stamp, &sender);
                        assert!(fixture.recorder.hlc_now() > stamp, "the HLC did not advance");
                    }
                });
            }
            s.spawn(|| (1..=2).for_each(|n| fixture.write_record(0, n, 10)));
        });
        fixture.write_record(1, 1, 10);
        let recording = fixture.take_dump();
        assert_consistent(&recording, [2, 1], 10);
        let mut recorded_stamps = BTreeMap::new();
        for received in recording.entries.iter().filter_map(|e| e.receipt) {
            assert_eq!(
                recorded_stamps.insert(received.sender.0, received.sent_hlc),
                None,
                "recorded twice"
            );
        }
        for receiver in 0..2 {
            for n in 0..HALF_MAX_PENDING_RECEIPTS + 2 {
                let sender = SenderId::from_process_name(&format!("agent@{receiver}.{n}"));
                let stamp = now.0 + 1000 * (n + 1) + receiver;
                assert_eq!(recorded_stamps.get(&sender.0), Some(&stamp), "agent@{receiver}.{n}");
            }
        }
    });
}

const HALF_MAX_PENDING_RECEIPTS: u64 = limits::MAX_PENDING_RECEIPTS as u64 / 2;

#[test]
fn urgent_dump_succeeds_while_caller_holds_ring_lock() {
    explore_interleavings(20, || {
        let fixture = &RecorderFixture::new();
        fixture.write_record(0, 1, 40);
        thread::scope(|s| {
            s.spawn(|| {
                let lock = fixture.recorder.ring.lock().unwrap();
                // This thread holds the lock, so the urgent record must be dropped instead of
                // deadlocking.
                fixture.recorder.record_urgent("panic", &[]);
                let (bytes, _) = fixture.recorder.copy_ring_file(true).unwrap();
                assert_consistent(&Recording::parse(&bytes).unwrap(), [1, 0], 40);
                drop(lock);
            });
            s.spawn(|| fixture.write_record(1, 1, 40));
        });
        assert_consistent(&fixture.take_dump(), [1, 1], 40);
    });
}

#[test]
fn urgent_record_is_written_despite_concurrent_writer() {
    explore_interleavings(200, || {
        let fixture = &RecorderFixture::new();
        thread::scope(|s| {
            s.spawn(|| (1..=3).for_each(|n| fixture.write_record(0, n, 40)));
            s.spawn(|| {
                fixture.recorder.record_urgent("panic", &[("message", "it broke".into())]);
                let (bytes, _) = fixture.recorder.copy_ring_file(true).unwrap();
                let recording = Recording::parse(&bytes).unwrap();
                assert_eq!(recording.torn_records, 0);
                assert!(recording.entries.iter().any(|e| e.kind == "panic"), "no panic record");
            });
        });
        assert_consistent(&fixture.take_dump(), [3, 0], 40);
    });
}

//! Tests the writer and its callers in many thread interleavings, on stores in real files.
//!
//! Each completed batch is compared with what a reader of the directory finds at that moment.
//! `tests/power_cut.rs` checks that the data is also on the disk by then.

#![expect(clippy::disallowed_methods, reason = "only tests")]

use std::path::{Path, PathBuf};
use std::sync::Mutex as StdMutex;
use std::sync::atomic::AtomicU64 as StdAtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use shuttle::scheduler::{PctScheduler, RandomScheduler, Scheduler};
use shuttle::{Config, Runner, thread};

use super::*;
use crate::ids::Owner;
use crate::segment::{self, ScanStep, SegmentReader};

/// The number of threads that submit batches. Caller `c` numbers its batches from `10 * c`, so a
/// batch id identifies its caller.
const CALLER_COUNT: u64 = 2;
const BATCHES_PER_CALLER: u64 = 4;
/// Small, so that callers run into a full queue.
const QUEUE_CAPACITY: usize = 3;
/// Large, because stores keep their I/O buffers on the stack.
const STACK_BYTES: usize = 512 << 10;
/// The bug depth for shuttle's probabilistic concurrency testing (PCT). It targets bugs that appear
/// only if up to three pairs of events happen in a particular order.
const PCT_DEPTH: usize = 3;

/// Half of the iterations use shuttle's `RandomScheduler`, and half its `PctScheduler`. A failing
/// schedule is printed for `shuttle::replay`.
fn explore_schedules(iterations: usize, scenario: impl Fn() + Clone + Send + Sync + 'static) {
    fn run_with_scheduler(
        scheduler: impl Scheduler + 'static,
        scenario: impl Fn() + Send + Sync + 'static,
    ) {
        let mut config = Config::new();
        config.stack_size = STACK_BYTES;
        config.silence_warnings = true; // shuttle warns that it treats all atomics as SeqCst
        Runner::new(scheduler, config).run(scenario);
    }
    run_with_scheduler(RandomScheduler::new(iterations.div_ceil(2)), scenario.clone());
    run_with_scheduler(PctScheduler::new(PCT_DEPTH, iterations / 2), scenario);
}

fn test_owner() -> Owner {
    Owner { tenant: "acme".to_owned(), member: "north".to_owned() }
}

type CompletionLog = Arc<StdMutex<Vec<WriteCompletion>>>;

struct Fixture {
    dir: tempfile::TempDir,
    completions: CompletionLog,
}

impl Fixture {
    fn new() -> Fixture {
        let tmpfs = Path::new("/dev/shm");
        let dir = if tmpfs.is_dir() {
            tempfile::tempdir_in(tmpfs).unwrap()
        } else {
            tempfile::tempdir().unwrap()
        };
        Fixture { dir, completions: Arc::default() }
    }

    fn store_dir(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn spawn_writer(&self, mut inspect: impl FnMut(&WriteCompletion) + Send + 'static) -> Writer {
        let completions = Arc::clone(&self.completions);
        let writer = Writer::spawn(QUEUE_CAPACITY, move |completion| {
            inspect(&completion);
            completions.lock().unwrap().push(completion);
        });
        writer.unwrap()
    }

    fn take_completions(&self) -> Vec<WriteCompletion> {
        std::mem::take(&mut self.completions.lock().unwrap())
    }
}

/// Returns one record for an even `id` and two for an odd one, each with `id` as its payload.
fn build_batch(id: u64) -> Vec<OwnedRecord> {
    let record = OwnedRecord { kind: 1, payload: id.to_le_bytes().to_vec() };
    vec![record; 1 + (id % 2) as usize]
}

fn batch_id_of(record: &OwnedRecord) -> u64 {
    u64::from_le_bytes(record.payload[..8].try_into().unwrap())
}

/// Submits batch `id`, retrying while the queue is full. Asserts that each rejection hands all the
/// records back.
fn submit_with_retry(writer: &Writer, key: StoreKey, id: u64) {
    let mut records = build_batch(id);
    loop {
        match writer.submit_append(key, id, records) {
            Ok(()) => return,
            Err(SubmitError::QueueFull(returned)) => {
                assert_eq!(returned, build_batch(id), "rejected records were not returned");
                records = returned;
                thread::yield_now();
            }
            Err(SubmitError::Stopped(_)) => panic!("the writer exited before its callers"),
        }
    }
}

fn read_live_segment(dir: &Path, store: &crate::ids::StoreUuid) -> Vec<OwnedRecord> {
    let live = *segment::list_segment_numbers(dir).unwrap().last().unwrap();
    let (_, mut reader) = SegmentReader::open(dir, live, store).unwrap();
    let mut records = Vec::new();
    while let ScanStep::Batch(batch) = reader.read_batch().unwrap() {
        records.extend(batch.into_iter().map(|stored| stored.record));
    }
    records
}

/// Asserts per-caller order and gapless sequence numbers. Returns the batch ids in commit order.
fn assert_completion_order(completions: &[WriteCompletion]) -> Vec<u64> {
    let mut last = 0;
    let mut order = Vec::new();
    for completion in completions.iter().filter(|c| c.kind == WriteKind::Append) {
        let Ok(seq) = &completion.result else { continue };
        last += build_batch(completion.batch_id).len() as u64;
        assert_eq!(*seq, Seq(last), "batch {} after {order:?}", completion.batch_id);
        order.push(completion.batch_id);
    }
    for caller in 0..CALLER_COUNT {
        let caller_batches: Vec<u64> =
            order.iter().copied().filter(|id| id / 10 == caller).collect();
        assert!(caller_batches.is_sorted_by(|a, b| a < b), "caller {caller}: {caller_batches:?}");
    }
    order
}

#[test]
fn every_accepted_batch_completes_in_order_after_being_written() {
    explore_schedules(600, || {
        let fixture = &Fixture::new();
        let path = fixture.store_dir("store");
        let store = Store::create(&path, &test_owner()).unwrap();
        let (dir, id) = (path.clone(), store.store_id());
        let writer = fixture.spawn_writer(move |completion| {
            let seq = completion.result.as_ref().unwrap();
            let found = read_live_segment(&dir, &id);
            assert!(found.len() as u64 >= seq.0, "acked {seq:?}, found {}", found.len());
            let last = &found[seq.0 as usize - 1];
            assert_eq!(batch_id_of(last), completion.batch_id, "another batch has its number");
        });
        let (writer, key) = {
            let key = writer.register(store);
            (Arc::new(writer), key)
        };
        // Dropping the last handle drains the queue and joins the writer thread.
        thread::scope(|s| {
            for caller in 0..CALLER_COUNT {
                let writer = Arc::clone(&writer);
                s.spawn(move || {
                    (0..BATCHES_PER_CALLER)
                        .for_each(|n| submit_with_retry(&writer, key, caller * 10 + n));
                });
            }
            drop(writer);
        });
        let order = assert_completion_order(&fixture.take_completions());
        assert_eq!(order.len() as u64, CALLER_COUNT * BATCHES_PER_CALLER, "{order:?}");
        let (_, recovered) = Store::open(&path, &test_owner()).unwrap();
        let expected: Vec<OwnedRecord> = order.into_iter().flat_map(build_batch).collect();
        assert_eq!(recovered.records, expected);
    });
}

#[test]
fn registered_store_is_usable_and_unlocked_on_close_completion() {
    explore_schedules(300, || {
        let fixture = &Fixture::new();
        let dir = fixture.dir.path().to_path_buf();
        let writer = fixture.spawn_writer(move |completion| {
            if completion.kind == WriteKind::Close {
                let path = dir.join(completion.batch_id.to_string());
                let (_, recovered) = Store::open(&path, &test_owner()).unwrap();
                assert_eq!(recovered.last_seq, *completion.result.as_ref().unwrap());
            }
        });
        thread::scope(|s| {
            let writer = &writer;
            for caller in 0..CALLER_COUNT {
                s.spawn(move || {
                    // The callback finds the directory from the close command's batch id.
                    let path = fixture.store_dir(&caller.to_string());
                    let key = writer.register(Store::create(&path, &test_owner()).unwrap());
                    submit_with_retry(writer, key, caller * 10);
                    submit_with_retry(writer, key, caller * 10 + 1);
                    while writer.submit_close(key, caller).is_err() {
                        thread::yield_now();
                    }
                    submit_with_retry(writer, key, caller * 10 + 2);
                });
            }
        });
        writer.shutdown();
    });
}

#[test]
fn store_failure_is_permanent_and_isolated() {
    let failures = Arc::new(StdAtomicU64::new(0));
    let failure_count = Arc::clone(&failures);
    explore_schedules(400, move || {
        let fixture = &Fixture::new();
        let (path, moved_path) = (&fixture.store_dir("bad"), &fixture.store_dir("away"));
        let writer = fixture.spawn_writer(|_| {});
        let bad = writer.register(Store::create(path, &test_owner()).unwrap());
        let good =
            writer.register(Store::create(&fixture.store_dir("good"), &test_owner()).unwrap());
        thread::scope(|s| {
            let writer = &writer;
            s.spawn(move || {
                for n in 0..BATCHES_PER_CALLER {
                    submit_with_retry(writer, bad, n);
                    submit_with_retry(writer, good, n);
                    // Only a checkpoint can fail once the directory has been renamed, because it
                    // creates a file. Appends use the file that is already open.
                    if n == 1 {
                        while writer.submit_checkpoint(bad, 100, build_batch(0)).is_err() {
                            thread::yield_now();
                        }
                    }
                }
            });
            s.spawn(move || {
                (0..BATCHES_PER_CALLER).for_each(|n| submit_with_retry(writer, bad, 10 + n));
            });
            s.spawn(move || std::fs::rename(path, moved_path).unwrap());
        });
        writer.shutdown();
        let completions = fixture.take_completions();
        let completions_of = |key| completions.iter().filter(move |c| c.store == key);
        assert!(completions_of(good).all(|c| c.result.is_ok()), "another store's failure");
        assert_eq!(
            (completions_of(good).count(), completions_of(bad).count()),
            (4, 9),
            "one completion each"
        );
        let after = completions_of(bad).skip_while(|c| c.result.is_ok()).count();
        let failed = completions_of(bad).filter(|c| c.result.is_err()).count();
        assert_eq!(after, failed, "something succeeded after a failure");
        let checkpoint = completions_of(bad).find(|c| c.kind == WriteKind::Checkpoint).unwrap();
        if checkpoint.result.is_ok() {
            assert_eq!(failed, 0);
            return;
        }
        failure_count.fetch_add(1, Relaxed);
        // Exactly the acknowledged batches must be recoverable from the moved directory.
        let acknowledged =
            assert_completion_order(&completions_of(bad).cloned().collect::<Vec<_>>());
        let (_, recovered) = Store::open(moved_path, &test_owner()).unwrap();
        let expected: Vec<OwnedRecord> = acknowledged.into_iter().flat_map(build_batch).collect();
        assert_eq!(recovered.records, expected);
    });
    let failures = failures.load(Relaxed);
    assert!((1..400).contains(&failures), "the disk failed in {failures} of 400 orders");
}

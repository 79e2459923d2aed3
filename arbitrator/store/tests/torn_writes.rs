//! Exhaustive tests of torn writes and corrupted bytes.
//!
//! After a power cut, recovery must return every acknowledged batch, and no partial one. A store
//! with other damage must be refused, unless the damaged file or slot has an intact copy.

use std::assert_matches;
use std::path::Path;

use crate::common::{
    self, DirSnapshot, assert_gapless_replay, seeded_rng, test_owner, tmpfs_tempdir,
};
use tierce_store::{OwnedRecord, Store, StoreError};
use tierce_tests::random::Random;

const SECTOR_BYTES: usize = 512;
const BLOCK_BYTES: usize = 4096;
const FIRST_SEGMENT_FILE: &str = "segment-000000000001";

/// A store of a few batches, just before and just after its last append.
struct AppendFixture {
    before_last_append: DirSnapshot,
    after_last_append: DirSnapshot,
    batches: Vec<Vec<OwnedRecord>>,
}

fn build_batch(number: usize, sizes: &[usize]) -> Vec<OwnedRecord> {
    let mut rng = Random::new(number as u64 + 1);
    let bytes = |size: &usize| (0..*size).map(|_| rng.next_u64() as u8).collect();
    sizes.iter().map(bytes).map(|payload| OwnedRecord { kind: number as u8, payload }).collect()
}

fn append(store: &mut Store, batch: &[OwnedRecord]) {
    let refs: Vec<_> = batch.iter().map(OwnedRecord::as_record_ref).collect();
    store.append(&refs).unwrap();
}

/// Appends three fixed batches, and then one with the record sizes in `last_batch_sizes`.
fn build_fixture(last_batch_sizes: &[usize]) -> AppendFixture {
    let dir = tmpfs_tempdir();
    let dir = dir.path().join("store");
    let mut store = Store::create(&dir, &test_owner()).unwrap();
    let mut batches =
        vec![build_batch(0, &[40]), build_batch(1, &[0, 700, 3]), build_batch(2, &[4500])];
    for batch in &batches {
        append(&mut store, batch);
    }
    let before = DirSnapshot::capture(&dir);
    batches.push(build_batch(3, last_batch_sizes));
    append(&mut store, &batches[3]);
    AppendFixture {
        before_last_append: before,
        after_last_append: DirSnapshot::capture(&dir),
        batches,
    }
}

impl AppendFixture {
    fn records_of_first_batches(&self, batches: usize) -> Vec<OwnedRecord> {
        self.batches[..batches].concat()
    }

    /// Returns the start and the exclusive end of the bytes that the last append wrote to the
    /// segment, aligned to sectors.
    fn last_write_range(&mut self) -> (usize, usize) {
        let (before, after) = (
            self.before_last_append.file_mut(FIRST_SEGMENT_FILE),
            self.after_last_append.file_mut(FIRST_SEGMENT_FILE),
        );
        let changed: Vec<_> =
            (0..before.len()).filter(|index| before[*index] != after[*index]).collect();
        let end = changed.last().unwrap() + 1;
        (changed[0] / BLOCK_BYTES * BLOCK_BYTES, end.next_multiple_of(SECTOR_BYTES))
    }
}

fn restore_and_open(dir: &Path, snapshot: &DirSnapshot) -> Result<Vec<OwnedRecord>, StoreError> {
    snapshot.restore(dir);
    Store::open(dir, &test_owner()).map(|(_, recovered)| recovered.records)
}

fn assert_damaged(result: &Result<Vec<OwnedRecord>, StoreError>, case: &str) {
    assert_matches!(result, Err(StoreError::Damaged { .. }), "{case}: {result:?}");
}

#[test]
fn any_subset_of_written_sectors_recovers_acked_batches() {
    // The batch has nine sectors in two blocks, which gives 512 subsets.
    let mut fixture = build_fixture(&[1800, 2500]);
    let (from, to) = fixture.last_write_range();
    let sectors = (to - from) / SECTOR_BYTES;
    assert_eq!(sectors, 9);
    let dir = tmpfs_tempdir();
    for mask in 0..1_u32 << sectors {
        let mut snapshot = fixture.before_last_append.clone();
        for sector in (0..sectors).filter(|sector| mask & (1 << sector) != 0) {
            let index = from + sector * SECTOR_BYTES;
            let new = &fixture.after_last_append.file_mut(FIRST_SEGMENT_FILE)
                [index..index + SECTOR_BYTES];
            snapshot.file_mut(FIRST_SEGMENT_FILE)[index..index + SECTOR_BYTES].copy_from_slice(new);
        }
        let complete = mask + 1 == 1 << sectors;
        let expected = fixture.records_of_first_batches(if complete { 4 } else { 3 });
        assert_eq!(
            restore_and_open(dir.path(), &snapshot).unwrap(),
            expected,
            "mixture {mask:09b}"
        );
    }
}

#[test]
fn append_succeeds_after_torn_batch_is_discarded() {
    let mut fixture = build_fixture(&[1800, 2500]);
    let (from, _) = fixture.last_write_range();
    let torn = fixture.after_last_append.file_mut(FIRST_SEGMENT_FILE)
        [from + SECTOR_BYTES..from + 4 * SECTOR_BYTES]
        .to_vec();
    fixture.before_last_append.file_mut(FIRST_SEGMENT_FILE)
        [from + SECTOR_BYTES..from + 4 * SECTOR_BYTES]
        .copy_from_slice(&torn);
    let dir = tmpfs_tempdir();
    fixture.before_last_append.restore(dir.path());
    let (mut store, recovered) = Store::open(dir.path(), &test_owner()).unwrap();
    assert_eq!(recovered.torn_tail_bytes, 4 * SECTOR_BYTES as u64);
    let small = build_batch(9, &[10]);
    append(&mut store, &small);
    drop(store);
    let (_, recovered) = Store::open(dir.path(), &test_owner()).unwrap();
    assert_eq!(recovered.torn_tail_bytes, 0);
    assert_eq!(recovered.records, [fixture.records_of_first_batches(3), small].concat());
}

#[test]
fn any_write_prefix_recovers_acked_batches_or_is_refused() {
    let mut fixture = build_fixture(&[300, 1200, 0]);
    let (from, to) = fixture.last_write_range();
    let dir = tmpfs_tempdir();
    let (mut recovered, mut refused) = (0, 0);
    for length in 0..=to - from {
        let mut snapshot = fixture.before_last_append.clone();
        let new = &fixture.after_last_append.file_mut(FIRST_SEGMENT_FILE)[from..from + length];
        snapshot.file_mut(FIRST_SEGMENT_FILE)[from..from + length].copy_from_slice(new);
        let complete = snapshot.file_mut(FIRST_SEGMENT_FILE)
            == fixture.after_last_append.file_mut(FIRST_SEGMENT_FILE);
        match restore_and_open(dir.path(), &snapshot) {
            Ok(records) => {
                assert_eq!(
                    records,
                    fixture.records_of_first_batches(if complete { 4 } else { 3 }),
                    "prefix {length}"
                );
                recovered += 1;
            }
            Err(StoreError::Damaged { .. }) => {
                // Only a tear inside a sector may be refused, because it violates the assumption of
                // atomic sectors.
                assert!(
                    !length.is_multiple_of(SECTOR_BYTES) && !complete,
                    "prefix {length} refused"
                );
                refused += 1;
            }
            Err(other) => panic!("prefix {length}: {other}"),
        }
    }
    println!("{recovered} prefixes recovered, {refused} refused");
    assert!(recovered >= (to - from) / SECTOR_BYTES && refused > 0);
}

#[test]
fn flipped_byte_in_segment_is_refused() {
    let mut fixture = build_fixture(&[300, 1200, 0]);
    let (_, used) = fixture.last_write_range();
    let size = fixture.after_last_append.file_mut(FIRST_SEGMENT_FILE).len();
    let dir = tmpfs_tempdir();
    let mut rng = seeded_rng("flipped_byte_in_segment_is_refused");
    // Every byte that is in use, and a sample of the zeros after it.
    for index in (0..used).chain((used..size).step_by(61)) {
        let mut snapshot = fixture.after_last_append.clone();
        snapshot.file_mut(FIRST_SEGMENT_FILE)[index] ^= rng.below(255) as u8 + 1;
        assert_damaged(&restore_and_open(dir.path(), &snapshot), &format!("byte {index}"));
    }
    // The unmodified store opens, so the flipped bytes alone caused the refusals.
    assert_eq!(
        restore_and_open(dir.path(), &fixture.after_last_append).unwrap(),
        fixture.records_of_first_batches(4)
    );
}

#[test]
#[ignore = "slow"]
fn segment_truncated_at_any_byte_is_refused() {
    let mut fixture = build_fixture(&[300, 1200, 0]);
    let size = fixture.after_last_append.file_mut(FIRST_SEGMENT_FILE).len();
    let dir = tmpfs_tempdir();
    for length in 0..size {
        let mut snapshot = fixture.after_last_append.clone();
        snapshot.file_mut(FIRST_SEGMENT_FILE).truncate(length);
        assert_damaged(&restore_and_open(dir.path(), &snapshot), &format!("cut at {length}"));
    }
}

#[test]
fn aligned_truncation_is_refused_if_it_cuts_batch() {
    // The last batch spans several 64 KiB boundaries.
    let mut fixture = build_fixture(&[200_000]);
    let dir = tmpfs_tempdir();
    let size = fixture.after_last_append.file_mut(FIRST_SEGMENT_FILE).len();
    assert!(size > 3 * 65536);
    for length in (65536..size).step_by(65536) {
        let mut snapshot = fixture.after_last_append.clone();
        snapshot.file_mut(FIRST_SEGMENT_FILE).truncate(length);
        if length < 196_608 + 1 {
            assert_damaged(&restore_and_open(dir.path(), &snapshot), &format!("cut at {length}"));
        } else {
            assert_eq!(
                restore_and_open(dir.path(), &snapshot).unwrap(),
                fixture.records_of_first_batches(4)
            );
        }
    }
}

#[test]
fn garbage_or_stray_block_after_last_batch_is_refused() {
    let mut fixture = build_fixture(&[300, 1200, 0]);
    let (_, used) = fixture.last_write_range();
    let end = used.next_multiple_of(BLOCK_BYTES);
    let dir = tmpfs_tempdir();
    let mut rng = seeded_rng("garbage_or_stray_block_after_last_batch_is_refused");
    for round in 0..500 {
        let mut snapshot = fixture.after_last_append.clone();
        let file = snapshot.file_mut(FIRST_SEGMENT_FILE);
        let index = end + rng.below((file.len() - end - 600) as u64) as usize;
        for offset in 0..=rng.below(599) as usize {
            file[index + offset] = rng.next_u64() as u8;
        }
        // One garbage byte may be a zero by chance; then nothing has changed.
        if snapshot.file_mut(FIRST_SEGMENT_FILE)
            != fixture.after_last_append.file_mut(FIRST_SEGMENT_FILE)
        {
            assert_damaged(&restore_and_open(dir.path(), &snapshot), &format!("round {round}"));
        }
    }
    for block in 0..end / BLOCK_BYTES {
        let mut snapshot = fixture.after_last_append.clone();
        let file = snapshot.file_mut(FIRST_SEGMENT_FILE);
        file.copy_within(block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES, end);
        assert_damaged(
            &restore_and_open(dir.path(), &snapshot),
            &format!("a copy of block {block}"),
        );
    }
}

#[test]
fn missing_middle_batch_is_refused() {
    let fixture = build_fixture(&[100]);
    let dir = tmpfs_tempdir();
    // Blocks: header, batch 0, batch 1, batch 2 (two blocks), batch 3.
    for blocks in [1..2, 2..3, 3..4, 4..5, 3..5, 1..5] {
        let mut snapshot = fixture.after_last_append.clone();
        snapshot.file_mut(FIRST_SEGMENT_FILE)[blocks.start * BLOCK_BYTES..blocks.end * BLOCK_BYTES]
            .fill(0);
        assert_damaged(
            &restore_and_open(dir.path(), &snapshot),
            &format!("blocks {blocks:?} lost"),
        );
    }
}

#[test]
fn lost_tail_is_refused_once_watermark_covers_it() {
    let fixture = build_fixture(&[100]);
    let dir = tmpfs_tempdir();
    let drop_last_batch = |snapshot: &DirSnapshot| {
        let mut snapshot = snapshot.clone();
        snapshot.file_mut(FIRST_SEGMENT_FILE)[5 * BLOCK_BYTES..].fill(0);
        snapshot
    };
    // Neither the pulse file nor the control files record the last batch yet, so its loss looks
    // like an unacknowledged write.
    assert_eq!(
        restore_and_open(dir.path(), &drop_last_batch(&fixture.after_last_append)).unwrap(),
        fixture.records_of_first_batches(3)
    );

    fixture.after_last_append.restore(dir.path());
    let (mut store, _) = Store::open(dir.path(), &test_owner()).unwrap();
    let opened = DirSnapshot::capture(dir.path());
    assert_damaged(
        &{
            drop(store);
            restore_and_open(dir.path(), &drop_last_batch(&opened))
        },
        "seen by an opening",
    );

    opened.restore(dir.path());
    (store, _) = Store::open(dir.path(), &test_owner()).unwrap();
    append(&mut store, &build_batch(4, &[10]));
    store.write_pulse().unwrap();
    drop(store);
    let mut snapshot = DirSnapshot::capture(dir.path());
    snapshot.file_mut(FIRST_SEGMENT_FILE)[6 * BLOCK_BYTES..].fill(0);
    assert_damaged(&restore_and_open(dir.path(), &snapshot), "seen by the pulse");
    // A refused store must stay unmodified for later analysis.
    let found = DirSnapshot::capture(dir.path());
    assert!(
        found.0 == {
            snapshot.0.sort();
            snapshot.0
        },
        "a refused store was changed"
    );
}

#[test]
fn flipped_byte_in_one_control_file_or_pulse_slot_is_tolerated() {
    let mut fixture = build_fixture(&[100]);
    let dir = tmpfs_tempdir();
    for name in ["control.0", "control.1"] {
        for index in 0..SECTOR_BYTES {
            let mut snapshot = fixture.after_last_append.clone();
            snapshot.file_mut(name)[index] ^= 0x41;
            assert_eq!(
                restore_and_open(dir.path(), &snapshot).unwrap(),
                fixture.records_of_first_batches(4),
                "{name} byte {index}"
            );
        }
    }
    for index in (0..SECTOR_BYTES).chain(BLOCK_BYTES..BLOCK_BYTES + SECTOR_BYTES) {
        let mut snapshot = fixture.after_last_append.clone();
        snapshot.file_mut("pulse")[index] ^= 0x41;
        // A new store has written only the second pulse slot, so damage there is fatal.
        match restore_and_open(dir.path(), &snapshot) {
            Ok(records) => {
                assert_eq!(records, fixture.records_of_first_batches(4), "pulse byte {index}");
            }
            Err(StoreError::Damaged { .. }) => assert!(index >= BLOCK_BYTES, "pulse byte {index}"),
            Err(other) => panic!("{other}"),
        }
    }
    for (first, second) in [(0, 0), (17, 300), (511, 511)] {
        let mut snapshot = fixture.after_last_append.clone();
        snapshot.file_mut("control.0")[first] ^= 0x10;
        snapshot.file_mut("control.1")[second] ^= 0x10;
        assert_damaged(&restore_and_open(dir.path(), &snapshot), "both control files");
    }
    assert_eq!(fixture.after_last_append.file_mut("pulse").len(), 2 * BLOCK_BYTES);
}

#[test]
fn crash_during_checkpoint_recovers_old_or_new_state() {
    let next = "segment-000000000002";
    let mut fixture = build_fixture(&[100]);
    let dir = tmpfs_tempdir();
    fixture.after_last_append.restore(dir.path());
    let (mut store, _) = Store::open(dir.path(), &test_owner()).unwrap();
    let before = DirSnapshot::capture(dir.path());
    let state = build_batch(7, &[900, 20]);
    let refs: Vec<_> = state.iter().map(OwnedRecord::as_record_ref).collect();
    store.checkpoint(&refs).unwrap();
    let done = DirSnapshot::capture(dir.path());
    drop(store);
    let after = |name: &str| done.clone().file_mut(name).clone();

    // The new segment is partly or fully written, but no control file refers to it yet.
    let complete = after(next);
    for length in [0, 1, 511, 4096, 4097, 5000, 65535, 65536] {
        let snapshot = before.clone().with_file(next, complete[..length].to_vec());
        assert_eq!(
            restore_and_open(dir.path(), &snapshot).unwrap(),
            fixture.records_of_first_batches(4),
            "segment of {length}"
        );
        assert!(!dir.path().join(next).exists(), "the leftover stayed");
    }
    // Simulate a crash after each of the remaining writes: one control file, the other, and the
    // pulse file.
    let mut snapshot = before.clone().with_file(next, complete);
    for name in ["control.0", "control.1", "pulse"] {
        snapshot = snapshot.with_file(name, after(name));
        assert_eq!(restore_and_open(dir.path(), &snapshot).unwrap(), state, "with the new {name}");
    }
    // The write order alternates, so either control file may be the only updated one.
    for name in ["control.0", "control.1"] {
        let snapshot = before.clone().with_file(next, after(next)).with_file(name, after(name));
        assert_eq!(restore_and_open(dir.path(), &snapshot).unwrap(), state, "{name} alone");
    }
    // Losing an acknowledged checkpoint is damage.
    assert_damaged(
        &restore_and_open(dir.path(), &done.clone().without_file(next)),
        "checkpoint lost",
    );
    let stale = done.clone().with_file("control.0", before.clone().file_mut("control.0").clone());
    let stale = stale.with_file("control.1", before.clone().file_mut("control.1").clone());
    assert_damaged(&restore_and_open(dir.path(), &stale), "older control files");
    assert_eq!(fixture.after_last_append.file_mut(FIRST_SEGMENT_FILE).len(), 65536);
}

#[test]
fn random_workload_with_torn_tails_preserves_records() {
    let mut rng = seeded_rng("random_workload_with_torn_tails_preserves_records");
    let dir = tmpfs_tempdir();
    let dir = dir.path().join("store");
    drop(Store::create(&dir, &test_owner()).unwrap());
    let mut last = 0;
    for _ in 0..60 {
        let (mut store, recovered) = Store::open(&dir, &test_owner()).unwrap();
        assert_eq!(common::verify_items_and_get_last(&recovered.records), last);
        for _ in 0..rng.below(30) {
            if rng.below(12) == 0 {
                store.checkpoint(&[common::checkpoint_record(last + 1).as_record_ref()]).unwrap();
            } else {
                let items: Vec<_> =
                    (0..=rng.below(5)).map(|n| common::item_record(last + 1 + n)).collect();
                append(&mut store, &items);
                last += items.len() as u64;
            }
        }
        assert_gapless_replay(&store, last);
        // Simulate a power cut during one more append: a random subset of its sectors is written.
        let before = DirSnapshot::capture(&dir);
        append(&mut store, &[common::item_record(last + 1), common::item_record(last + 2)]);
        drop(store);
        let mut torn = DirSnapshot::capture(&dir);
        let name = torn.0.iter().map(|(name, _)| name).filter(|name| name.starts_with("seg")).max();
        let name = name.unwrap().clone();
        let mut old = before.clone().file_mut(&name).clone();
        let new = torn.file_mut(&name);
        old.resize(new.len(), 0);
        let mut is_torn = false;
        for (old, new) in old.chunks(SECTOR_BYTES).zip(new.chunks_mut(SECTOR_BYTES)) {
            if old != new && rng.below(2) == 0 {
                new.copy_from_slice(old);
                is_torn = true;
            }
        }
        torn.restore(&dir);
        last += if is_torn { 0 } else { 2 };
    }
    println!("{last} items");
}

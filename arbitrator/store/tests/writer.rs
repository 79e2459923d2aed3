//! Tests the writer thread: ordering, group commit, back pressure and shutdown.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Instant;

use crate::common::{
    assert_gapless_replay, checkpoint_record, disk_tempdir, item_record, test_owner, tmpfs_tempdir,
    verify_items_and_get_last,
};
use tierce_store::{Owner, Seq, Store, SubmitError, WriteCompletion, WriteKind, Writer};

/// After completing a batch with the id `u64::MAX`, the writer blocks until the returned sender is
/// signalled.
fn spawn_pausable_writer(capacity: usize) -> (Writer, Receiver<WriteCompletion>, Sender<()>) {
    let (done, completions) = channel();
    let (resume, resume_signal) = channel::<()>();
    let writer = Writer::spawn(capacity, move |completion: WriteCompletion| {
        let should_pause = completion.batch_id == u64::MAX;
        done.send(completion).unwrap();
        if should_pause {
            let _ = resume_signal.recv();
        }
    });
    (writer.unwrap(), completions, resume)
}

#[test]
fn batches_complete_in_order_and_share_writes() {
    let dir = tmpfs_tempdir();
    let path = dir.path().join("store");
    let (writer, completions, resume) = spawn_pausable_writer(1_000);
    let key = writer.register(Store::create(&path, &test_owner()).unwrap());
    // Pause the writer, so that the following batches queue up.
    writer.submit_pulse(key, u64::MAX).unwrap();
    assert_eq!(completions.recv().unwrap().kind, WriteKind::Pulse);
    let mut next = 1;
    for id in 0..300 {
        let batch: Vec<_> = (0..id % 4).map(|n| item_record(next + n)).collect();
        next += id % 4;
        writer.submit_append(key, id, batch).unwrap();
    }
    resume.send(()).unwrap();
    let (mut last, mut expected) = (Seq(0), 0);
    for id in 0..300 {
        let completion = completions.recv().unwrap();
        assert_eq!((completion.batch_id, completion.kind), (id, WriteKind::Append));
        expected += id % 4;
        last = completion.result.unwrap();
        assert_eq!(last, Seq(expected), "batch {id}");
    }
    writer.shutdown();
    let (store, recovered) = Store::open(&path, &test_owner()).unwrap();
    assert_eq!(verify_items_and_get_last(&recovered.records), last.0);
    assert_gapless_replay(&store, last.0);
    // Without group commit, each batch would occupy at least one block.
    let payload: usize = recovered.records.iter().map(|record| record.payload.len() + 24).sum();
    let segment = std::fs::read(path.join("segment-000000000001")).unwrap();
    let blocks = segment.iter().rposition(|byte| *byte != 0).unwrap() / 4096 + 1;
    assert!(blocks < payload / 4096 * 11 / 10 + 20, "{blocks} blocks for {payload} bytes");
}

#[test]
fn checkpoints_and_pulses_keep_submission_order() {
    let dir = tmpfs_tempdir();
    let path = dir.path().join("store");
    let (writer, completions, resume) = spawn_pausable_writer(100);
    let key = writer.register(Store::create(&path, &test_owner()).unwrap());
    writer.submit_pulse(key, u64::MAX).unwrap();
    writer.submit_append(key, 1, vec![item_record(1), item_record(2)]).unwrap();
    writer.submit_append(key, 2, vec![item_record(3)]).unwrap();
    writer.submit_checkpoint(key, 3, vec![checkpoint_record(4)]).unwrap();
    writer.submit_append(key, 4, vec![item_record(4)]).unwrap();
    writer.submit_pulse(key, 5).unwrap();
    writer.submit_pulse(key, 6).unwrap();
    writer.submit_append(key, 7, vec![item_record(5)]).unwrap();
    writer.submit_close(key, 8).unwrap();
    resume.send(()).unwrap();
    let mut completed = Vec::new();
    for completion in completions.iter().skip(1).take(8) {
        completed.push((completion.batch_id, completion.result.unwrap().0));
    }
    assert_eq!(completed, [(1, 2), (2, 3), (3, 4), (4, 5), (5, 5), (6, 5), (7, 6), (8, 6)]);
    // Closing releases the lock while the writer still runs, and later submissions fail.
    let (_, recovered) = Store::open(&path, &test_owner()).unwrap();
    assert_eq!((recovered.records.len(), recovered.records[0].clone()), (3, checkpoint_record(4)));
    writer.submit_append(key, 9, vec![item_record(6)]).unwrap();
    assert!(completions.recv().unwrap().result.is_err());
}

#[test]
fn full_queue_hands_rejected_records_back() {
    let dir = tmpfs_tempdir();
    let (writer, completions, resume) = spawn_pausable_writer(4);
    let key = writer.register(Store::create(&dir.path().join("store"), &test_owner()).unwrap());
    writer.submit_pulse(key, u64::MAX).unwrap();
    completions.recv().unwrap();
    let mut accepted = 0;
    let error = loop {
        match writer.submit_append(key, accepted, vec![item_record(accepted + 1)]) {
            Ok(()) => accepted += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(accepted, 4);
    let SubmitError::QueueFull(records) = error else { panic!("{error}") };
    assert_eq!(records, [item_record(5)]);
    resume.send(()).unwrap();
    for id in 0..4 {
        let completion = completions.recv().unwrap();
        assert_eq!((completion.batch_id, completion.result.unwrap()), (id, Seq(id + 1)));
    }
    writer.submit_append(key, 5, records).unwrap();
    assert_eq!(completions.recv().unwrap().result.unwrap(), Seq(5));
}

#[test]
fn shutdown_commits_all_submitted_batches() {
    let dir = tmpfs_tempdir();
    let (writer, completions, resume) = spawn_pausable_writer(10_000);
    let mut keys = BTreeMap::new();
    for n in 0..50 {
        let member = Owner { tenant: format!("tenant-{n}"), ..test_owner() };
        let path = dir.path().join(&member.tenant);
        let key = writer.register(Store::create(&path, &member).unwrap());
        keys.insert(key, (path, member, 0));
    }
    let first = *keys.keys().next().unwrap();
    writer.submit_pulse(first, u64::MAX).unwrap();
    for number in 1..=40 {
        for key in keys.keys() {
            writer.submit_append(*key, number, vec![item_record(number)]).unwrap();
        }
    }
    resume.send(()).unwrap();
    writer.shutdown();
    for completion in completions.iter().skip(1) {
        let last_batch = &mut keys.get_mut(&completion.store).unwrap().2;
        assert_eq!(completion.batch_id, *last_batch + 1, "out of order within a store");
        *last_batch = completion.batch_id;
        completion.result.unwrap();
    }
    for (path, member, last_batch) in keys.values() {
        assert_eq!(*last_batch, 40);
        let (_, recovered) = Store::open(path, member).unwrap();
        assert_eq!(verify_items_and_get_last(&recovered.records), 40);
    }
}

#[test]
fn group_commit_is_faster_than_sequential_commits() {
    const BATCHES: u64 = 400;
    let dir = disk_tempdir();
    let (writer, completions, _resume) = spawn_pausable_writer(BATCHES as usize);
    let key = writer.register(Store::create(&dir.path().join("store"), &test_owner()).unwrap());
    let started_at = Instant::now();
    for id in 0..BATCHES {
        writer.submit_append(key, id, vec![checkpoint_record(id)]).unwrap();
        completions.recv().unwrap().result.unwrap();
    }
    let sequential = started_at.elapsed();
    let started_at = Instant::now();
    for id in 0..BATCHES {
        writer.submit_append(key, id, vec![checkpoint_record(id)]).unwrap();
    }
    for _ in 0..BATCHES {
        completions.recv().unwrap().result.unwrap();
    }
    let grouped = started_at.elapsed();
    println!("{BATCHES} batches one by one {sequential:?}, together {grouped:?}");
    assert!(grouped < sequential, "group commit gained nothing");
}

//! Tests that a full disk stops the store with a clear error and loses no acknowledged record.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::mpsc::channel;

use crate::common::{
    LoopDisk, assert_gapless_replay, disk_tempdir, item_record, test_owner,
    verify_items_and_get_last,
};
use tierce_store::{Owner, Store, StoreError, Writer, check_free_space};
use tierce_tests::skip::has_root;

/// Fills the disk until about `free_bytes` bytes are free.
fn fill_disk(path: &Path, free_bytes: usize) {
    let mut file = File::create(path).unwrap();
    let chunk = vec![0x5A; 16 * 1024];
    let mut size: u64 = 0;
    while file.write_all(&chunk).is_ok() && file.sync_data().is_ok() {
        size += chunk.len() as u64;
    }
    file.set_len(size - free_bytes as u64).unwrap();
    file.sync_all().unwrap();
}

#[test]
fn blocks_that_ext4_keeps_for_itself_are_not_free() {
    if !has_root() {
        return;
    }
    let disk = LoopDisk::new(256);
    check_free_space(&disk.mount_point()).unwrap();
    let mut fill = std::process::Command::new("fallocate");
    assert!(!fill.arg("-l1G").arg(disk.mount_point().join("filler")).status().unwrap().success());
    check_free_space(&disk.mount_point()).unwrap_err();
}

#[test]
fn full_disk_poisons_store_and_keeps_acked_records() {
    if !has_root() {
        return;
    }
    let disk = LoopDisk::new(16);
    let (dir, filler) = (disk.mount_point().join("store"), disk.mount_point().join("filler"));
    let mut store = Store::create(&dir, &test_owner()).unwrap();
    fill_disk(&filler, 512 * 1024);

    let mut last = 0;
    let error = loop {
        match store.append(&[item_record(last + 1).as_record_ref()]) {
            Ok(_) => last += 1,
            Err(error) => break error,
        }
    };
    assert!(last > 10, "only {last} items fitted");
    assert!(matches!(error, StoreError::Full { .. }), "{error}");
    assert!(error.is_fatal());
    assert!(matches!(
        store.append(&[item_record(1).as_record_ref()]),
        Err(StoreError::Poisoned { .. })
    ));
    assert!(matches!(store.checkpoint(&[]), Err(StoreError::Poisoned { .. })));
    assert!(matches!(store.write_pulse(), Err(StoreError::Poisoned { .. })));
    assert!(matches!(store.replay_retained(), Err(StoreError::Poisoned { .. })));
    drop(store);

    // Opening and `write_pulse` only overwrite existing blocks, so they work on the full disk.
    // Appends still fail.
    let (mut store, recovered) = Store::open(&dir, &test_owner()).unwrap();
    assert_eq!(verify_items_and_get_last(&recovered.records), last);
    store.write_pulse().unwrap();
    let error = loop {
        match store.append(&[item_record(last + 1).as_record_ref()]) {
            Ok(_) => last += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, StoreError::Full { .. } | StoreError::Io { .. }), "{error}");
    drop(store);

    // A checkpoint that does not fit must leave the store unchanged.
    let (mut store, recovered) = Store::open(&dir, &test_owner()).unwrap();
    assert_eq!(verify_items_and_get_last(&recovered.records), last);
    let error = store.checkpoint(&[item_record(1).as_record_ref(); 40]).unwrap_err();
    assert!(matches!(error, StoreError::Full { .. } | StoreError::Io { .. }), "{error}");
    drop(store);

    // The free space check also works for a directory that does not exist yet.
    for dir in [&dir, &disk.mount_point().join("not/yet")] {
        let error = check_free_space(dir).unwrap_err();
        assert!(
            matches!(error, StoreError::InsufficientSpace { free_bytes: n, .. } if n < 2 << 20),
            "{error}"
        );
        assert!(error.to_string().contains(" KiB are free, and 2048 KiB are needed"), "{error}");
    }

    std::fs::remove_file(&filler).unwrap();
    check_free_space(&dir).unwrap();
    check_free_space(&disk.mount_point().join("not/yet")).unwrap();
    let (mut store, recovered) = Store::open(&dir, &test_owner()).unwrap();
    assert_eq!(verify_items_and_get_last(&recovered.records), last);
    store.append(&[item_record(last + 1).as_record_ref()]).unwrap();
    assert_gapless_replay(&store, last + 1);
}

#[test]
fn full_store_does_not_affect_other_stores_of_writer() {
    if !has_root() {
        return;
    }
    let disk = LoopDisk::new(16);
    let healthy_dir = disk_tempdir();
    let failing = Store::create(&disk.mount_point().join("store"), &test_owner()).unwrap();
    let other = Owner { tenant: "beta".to_owned(), ..test_owner() };
    let healthy = Store::create(&healthy_dir.path().join("store"), &other).unwrap();
    fill_disk(&disk.mount_point().join("filler"), 0);

    let (done, completions) = channel();
    let writer = Writer::spawn(64, move |completion| done.send(completion).unwrap()).unwrap();
    let (failing, healthy) = (writer.register(failing), writer.register(healthy));
    let mut failed = false;
    for batch in 0..100 {
        writer.submit_append(failing, batch, vec![item_record(batch + 1)]).unwrap();
        writer.submit_append(healthy, batch, vec![item_record(batch + 1)]).unwrap();
        for _ in 0..2 {
            let completion = completions.recv().unwrap();
            assert_eq!(completion.batch_id, batch);
            if completion.store == healthy {
                completion.result.unwrap();
            } else {
                assert!(completion.result.is_err() || !failed, "a write succeeded after a failure");
                failed |= completion.result.is_err();
            }
        }
    }
    assert!(failed, "writes to the full disk never failed");
    writer.shutdown();
}

//! Tests that the recordings of several processes merge in causal order, despite clock skew.

use crate::common::create_small_recorder;
use tierce_tests::random::Random;
use tierce_trace::{
    Entry, Hlc, ReceivedStampOutcome, Recorder, RecorderClock, RecorderOptions, Recording, Value,
    format_entries, limits, merge,
};

fn create_skewed_recorder(
    process: &str,
    dir: &std::path::Path,
    wall_error_seconds: i64,
) -> Recorder {
    Recorder::create(RecorderOptions {
        ring_bytes: 1 << 20,
        clock: RecorderClock::with_wall_offset(wall_error_seconds),
        ..RecorderOptions::new(process, dir)
    })
    .unwrap()
}

fn read_recording(recorder: &Recorder) -> Recording {
    Recording::read(recorder.ring_file_path()).unwrap()
}

/// Runs one recorder for each clock skew, given in seconds. Returns their recordings and the number
/// of messages sent.
fn simulate_message_exchange(
    clock_skews: &[i64],
    seed: u64,
    with_sender_names: bool,
) -> (Vec<Recording>, u64) {
    let dir = tempfile::tempdir().unwrap();
    let mut random = Random::new(seed);
    let recorders: Vec<Recorder> = clock_skews
        .iter()
        .enumerate()
        .map(|(i, e)| create_skewed_recorder(&format!("agent@site{i}"), dir.path(), *e))
        .collect();
    for message in 0..300_u64 {
        let from = random.next_u64() as usize % recorders.len();
        let to = (from + 1 + random.next_u64() as usize % (recorders.len() - 1)) % recorders.len();
        for _ in 0..random.next_u64() % 3 {
            recorders[from].record("work", &[]);
        }
        recorders[from].record("send", &[("message", message.into())]);
        let stamp = recorders[from].hlc_now();
        recorders[to].hlc_observe_from(
            stamp,
            if with_sender_names { recorders[from].process_name() } else { "" },
        );
        recorders[to].record("receive", &[("message", message.into())]);
    }
    (recorders.iter().map(read_recording).collect(), 300)
}

fn assert_causal_order(entries: &[Entry], messages: u64, context: &str) {
    let position_of = |kind: &str, n: u64| {
        let has_message_id =
            |e: &&Entry| e.field_value("message").and_then(Value::as_u64) == Some(n);
        entries.iter().position(|e| e.kind == kind && has_message_id(&e)).unwrap()
    };
    for n in 0..messages {
        let (sent, received) = (position_of("send", n), position_of("receive", n));
        assert!(sent < received, "{context}: message {n} sent at {sent}, received at {received}");
    }
    for process in entries.iter().map(|e| e.process_name.clone()) {
        let sequences: Vec<u64> =
            entries.iter().filter(|e| e.process_name == process).map(|e| e.sequence).collect();
        assert!(sequences.windows(2).all(|w| w[0] < w[1]), "{context}: {process} out of order");
    }
}

#[test]
fn merge_is_causal_with_synchronized_clocks() {
    for seed in 1..20 {
        let (recordings, n) = simulate_message_exchange(&[0, 0, 0], seed, true);
        assert_causal_order(&merge(&recordings), n, &format!("seed {seed}"));
    }
}

#[test]
fn merge_is_causal_with_one_hour_clock_skew() {
    for seed in 1..20 {
        for clock_skews in [&[0, 3_600][..], &[0, 0, -3_600], &[-3_600, 0, 3_600, 20]] {
            let (recordings, n) = simulate_message_exchange(clock_skews, seed, true);
            let merged = merge(&recordings);
            assert_causal_order(&merged, n, &format!("seed {seed} clocks {clock_skews:?}"));
        }
    }
}

#[test]
fn two_skewed_processes_merge_causally_without_sender_names() {
    for seed in 1..20 {
        let (recordings, n) = simulate_message_exchange(&[0, 3_600], seed, false);
        assert_causal_order(&merge(&recordings), n, &format!("seed {seed}"));
    }
}

#[test]
fn three_skewed_processes_merge_wrongly_without_sender_names() {
    // Negative control: shows that `assert_causal_order` can fail.
    let (recordings, n) = simulate_message_exchange(&[0, 3_600, 0], 1, false);
    let merged = merge(&recordings);
    let broken = std::panic::catch_unwind(|| assert_causal_order(&merged, n, "canary"));
    assert!(broken.is_err());
}

#[test]
fn hlc_timestamp_over_a_minute_ahead_is_not_adopted() {
    let dir = tempfile::tempdir().unwrap();
    let (local, ahead) = (
        create_skewed_recorder("here", dir.path(), 0),
        create_skewed_recorder("ahead", dir.path(), 61),
    );
    let before = local.hlc_now();
    assert_eq!(local.hlc_observe_from(ahead.hlc_now(), "ahead"), ReceivedStampOutcome::SenderAhead);
    assert!(local.hlc_now().wall_ms() - before.wall_ms() < 30_000);
    assert_eq!(ahead.hlc_observe_from(local.hlc_now(), "here"), ReceivedStampOutcome::SenderBehind);
}

#[test]
fn merge_is_causal_with_more_senders_than_pending_receipts() {
    let dir = tempfile::tempdir().unwrap();
    let late = create_skewed_recorder("late", dir.path(), -7_200);
    let senders: Vec<Recorder> = (0..3 * limits::MAX_PENDING_RECEIPTS)
        .map(|i| {
            Recorder::create(RecorderOptions {
                ring_bytes: 64 << 10,
                ..RecorderOptions::new(format!("sender{i}"), dir.path())
            })
            .unwrap()
        })
        .collect();
    for sender in &senders {
        sender.record("cause", &[]);
        late.hlc_observe_from(sender.hlc_now(), sender.process_name());
    }
    late.record("effect", &[]);
    let recordings: Vec<Recording> = senders.iter().chain([&late]).map(read_recording).collect();
    let merged = merge(&recordings);
    let causes_before = merged.iter().take_while(|e| e.kind != "effect");
    assert_eq!(causes_before.filter(|e| e.kind == "cause").count(), senders.len());
}

#[test]
fn merge_keeps_all_entries_despite_cyclic_dependencies() {
    let dir = tempfile::tempdir().unwrap();
    let (a, b) = (create_small_recorder("a", dir.path()), create_small_recorder("b", dir.path()));
    for (receiver, other) in [(&a, "b"), (&b, "a")] {
        receiver.hlc_observe_from(Hlc(u64::MAX), other); // impossible for a real message
        receiver.record("first", &[]);
        receiver.record("after", &[]);
    }
    assert_eq!(merge(&[read_recording(&a), read_recording(&b)]).len(), 4);
}

#[test]
fn merging_ring_with_its_dump_yields_no_duplicates() {
    let dir = tempfile::tempdir().unwrap();
    let a = create_small_recorder("a", dir.path());
    a.record("one", &[]);
    let dump = Recording::read(&a.dump("ticket lost", &dir.path().join("d")).unwrap()).unwrap();
    a.record("two", &[]);
    let kinds: Vec<String> =
        merge(&[read_recording(&a), dump]).into_iter().map(|e| e.kind).collect();
    assert_eq!(kinds, ["one", "dump", "two"]);
}

#[test]
fn rendering_aligns_columns_and_escapes_control_characters() {
    let dir = tempfile::tempdir().unwrap();
    let (a, b) = (
        create_small_recorder("agent@paris", dir.path()),
        create_small_recorder("guard", dir.path()),
    );
    a.record("grant", &[("ticket", "web".into()), ("term", 7_u64.into())]);
    b.record("evil", &[("from\x07", "\x1b[2Jgone\n".into())]);
    let merged = merge(&[read_recording(&a), read_recording(&b)]);
    let text = format_entries(&merged);
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 2);
    assert!(lines[0].ends_with(" agent@paris -     grant ticket=web term=7"), "{}", lines[0]);
    assert!(lines[1].contains(" guard       -     evil "), "{}", lines[1]);
    assert!(!text.contains(|c: char| c.is_control() && c != '\n'), "{text:?}");
    let json = serde_json::to_value(&merged[0]).unwrap();
    assert_eq!(json["process"], "agent@paris");
    assert_eq!(json["fields"]["term"], 7);
    assert!(json["time"].as_str().unwrap().ends_with('Z'));
}

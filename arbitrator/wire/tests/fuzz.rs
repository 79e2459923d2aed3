//! Fuzz tests of the message decoder.
//!
//! Each runs only briefly as a test. `docs/evidence/fuzz.md` describes long runs.

use crate::common::{sample_messages, wrap_in_envelope};
use tierce_tests::fuzz;
use tierce_tests::memory::measure_peak_heap;
use tierce_ticket::durable::StoreProgress;
use tierce_ticket::entry::{Entry, EntryPayload, Op, SiteState};
use tierce_ticket::ids::{
    ClusterId, ConfigIndex, Incarnation, LogIndex, MemberId, RaftTerm, SessionId, StoreId, TicketId,
};
use tierce_ticket::ledger::{AppendEntries, LedgerMessage, ReadRound};
use tierce_ticket::message::{Envelope, Hello, Message, Readiness, TicketReadiness};
use tierce_ticket::signature::Signature;
use tierce_wire::{MAX_MESSAGE_BYTES, decode_envelope, encode_envelope};

/// This factor is large because a one-letter name takes only two bytes on the wire. In memory it
/// needs two reference counts, a pointer and a slot in a growing list.
const MAX_MEMORY_PER_INPUT_BYTE: usize = 64;
const MEMORY_OVERHEAD_BYTES: usize = 64 << 10;

fn batch_entry(index: u64, ops: Vec<Op>) -> Entry {
    let payload = EntryPayload::Batch(ops);
    Entry { index: LogIndex(index), raft_term: RaftTerm(1), wall_ms: 1, payload }
}

fn build_append_entries(entries: Vec<Entry>) -> Message {
    Message::Ledger(LedgerMessage::Append(AppendEntries {
        raft_term: RaftTerm(1),
        prev_index: LogIndex(0),
        prev_raft_term: RaftTerm(0),
        entries,
        commit_index: LogIndex(1),
        round: ReadRound(1),
    }))
}

fn readiness_message(tickets: Vec<(TicketId, TicketReadiness)>) -> Message {
    Message::Readiness(Readiness { session: SessionId(4), not_ready_reason: None, tickets })
}

/// The sample messages, plus messages with nested lists.
fn seed_corpus() -> Vec<Vec<u8>> {
    let mut all = sample_messages();
    let site = || "paris".parse().expect("a name");
    let ops = vec![
        Op::OpenSession { site: site(), incarnation: Incarnation::default(), supersedes: None },
        Op::CloseSession { session: SessionId(4) },
        Op::Expire { session: SessionId(4), votes: vec![] },
        Op::DeclareSite { site: site(), state: SiteState::default(), note: "a note".to_owned() },
    ];
    all.push(build_append_entries(vec![batch_entry(1, ops.clone()), batch_entry(2, ops)]));
    all.push(Message::Hello(Hello {
        role: tierce_ticket::configuration::Role::Site,
        store: StoreId([1; 16]),
        key: tierce_ticket::signature::PublicKey([5; 32]),
        store_open_count: 3,
        incarnation: Incarnation::default(),
        config_digest: [2; 16],
        config_index: ConfigIndex::default(),
        wall_ms: 1,
        reply: None,
    }));
    let blocked = TicketReadiness { blocked_reason: Some("no disk".to_owned()) };
    all.push(readiness_message(vec![(TicketId(1), blocked)]));
    all.into_iter().map(|m| encode_envelope(7, &wrap_in_envelope(m)).expect("encodes")).collect()
}

#[test]
fn fuzzed_input_decodes_in_bounded_memory_and_round_trips() {
    let samples = seed_corpus();
    bolero::check!().for_each(|bytes: &[u8]| {
        for input in fuzz::raw_and_mutated(&samples, bytes) {
            let (decoded, peak_bytes) = measure_peak_heap(|| decode_envelope(&input));
            let allowed = MAX_MEMORY_PER_INPUT_BYTE * input.len() + MEMORY_OVERHEAD_BYTES;
            assert!(peak_bytes <= allowed, "{peak_bytes} bytes held for {} bytes", input.len());
            let Ok(decoded) = decoded else { continue };
            let reencoded = encode_envelope(decoded.hlc, &decoded.envelope);
            let reencoded = reencoded.expect("what decodes encodes");
            assert_eq!(decode_envelope(&reencoded).as_ref(), Ok(&decoded));
        }
    });
}

/// The worst case for memory is a frame filled with the smallest possible items.
#[test]
fn huge_lists_are_rejected_in_bounded_memory() {
    let count = 1_000_000;
    let ops = vec![Op::CloseSession { session: SessionId(1) }; count];
    let small_entries = |n: usize| -> Vec<Entry> {
        (0..n as u64)
            .map(|i| batch_entry(i, vec![Op::CloseSession { session: SessionId(1) }]))
            .collect()
    };
    let (role, store) =
        (tierce_ticket::configuration::Role::Site, tierce_ticket::ids::StoreId([1; 16]));
    let (name, addresses) = ("a".parse().unwrap(), vec![String::new(); 4 * count]);
    let command = tierce_ticket::command::Command::Admit { name, role, store, addresses };
    for (case, message) in [
        ("addresses", Message::Command { request: tierce_ticket::ids::RequestId(1), command }),
        ("one batch", build_append_entries(vec![batch_entry(1, ops.clone())])),
        (
            "many batches",
            build_append_entries((0..60).map(|i| batch_entry(i, ops[..30_000].to_vec())).collect()),
        ),
        ("many entries", build_append_entries(small_entries(count / 4))),
        ("readiness", readiness_message(vec![(TicketId(1), TicketReadiness::default()); count])),
    ] {
        let envelope = Envelope {
            cluster: ClusterId([1; 16]),
            from: MemberId(1),
            age: StoreProgress { open_count: 2, record_count: 5 },
            age_signature: Signature::default(),
            message,
        };
        let bytes = encode_envelope(1, &envelope).expect("it fits a frame");
        assert!(bytes.len() > 1_000_000 && bytes.len() <= MAX_MESSAGE_BYTES, "{case}");
        let (decoded, peak_bytes) = measure_peak_heap(|| decode_envelope(&bytes));
        eprintln!("{case}: {} bytes, {peak_bytes} held", bytes.len());
        assert!(decoded.is_err(), "{case} was accepted");
        assert!(peak_bytes < 32 << 20, "{case}: {peak_bytes} bytes held for {} bytes", bytes.len());
    }
}

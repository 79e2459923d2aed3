//! Members of different versions keep one state: the bytes of entries and snapshots are fixed.

use std::fmt::Write as _;
use std::time::Duration;

use super::*;
use crate::command::Command;
use crate::configuration::MemberInfo;
use crate::entry::{FenceTarget, FenceVote, LossPolicy, Mode, Policy, Proof, Regrant};
use crate::ids::{ClusterId, Generation, Incarnation, MemberId, RaftTerm, StoreId};
use crate::timing::Profile;

/// Written by commit 4e795c6, one line each: entries, commands, snapshot. Never write it again.
const GOLDEN: &str = include_str!("../../tests/golden/registry.hex");

fn name<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().unwrap()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, b| {
        write!(text, "{b:02x}").unwrap();
        text
    })
}

fn configuration() -> Configuration {
    let info = |site: &str| MemberInfo {
        name: name(site),
        role: Role::Site,
        store: StoreId::default(),
        addresses: Vec::new(),
    };
    Configuration {
        cluster: ClusterId::default(),
        generation: Generation(0),
        voters: (1..).map(MemberId).zip(["paris", "nobody"].map(info)).collect(),
        learners: BTreeMap::new(),
        next_member: MemberId(3),
        timing: Profile::MetroFast.timing(),
        digest: [0; 16],
    }
}

/// Entries that put every kind of change into the history of some ticket, and their result.
fn story() -> (Vec<Entry>, Registry) {
    let policy = Policy {
        mode: Mode::Confirm,
        regrant: Regrant::Fenced,
        loss: LossPolicy::Fence,
        prefer: vec![],
        one_move_per: Duration::ZERO,
        require: BTreeMap::new(),
        max_lag: None,
        stop_budget: Duration::from_millis(100),
    };
    let set = |ticket| Op::SetTicket { name: name(ticket), policy: policy.clone() };
    let open = |site| Op::OpenSession {
        site: name(site),
        incarnation: Incarnation([1; 16]),
        supersedes: None,
    };
    let votes = |target| {
        [1, 2].map(|n| FenceVote { voter: MemberId(n), target, basis: Proof::Lapsed }).to_vec()
    };
    // Notes and names may look like the text around them.
    let note = || "x to y begun: z, term 1, proof new".to_owned();
    let (paris, nobody) = (SessionId(2), SessionId(3));
    let (a, b, c) = (TicketId(1), TicketId(2), TicketId(3));
    let term = Term(5);
    let batches = [
        vec![open("paris")],
        vec![open("nobody")],
        vec![set("a"), set("b"), set("c"), set("d"), set("d")],
        [(a, paris), (b, nobody), (c, paris)]
            .map(|(ticket, to)| Op::Grant { ticket, to, automatic: false })
            .to_vec(),
        vec![
            Op::Handover { ticket: a, term, to: Some(name("nobody")), note: note() },
            Op::CancelHandover { ticket: a, term, note: String::new() },
            Op::Handover { ticket: a, term, to: None, note: note() },
            Op::Release { ticket: a, session: paris, term },
            Op::ForcedRevoke { ticket: b, term, note: note() },
            Op::ExpireTicket { ticket: b, term, votes: votes(FenceTarget::Ticket(b, term)) },
            Op::Expire { session: nobody, votes: votes(FenceTarget::Session(nobody)) },
            Op::ConfirmDown { session: nobody, proof: Proof::Fenced, note: note() },
            Op::Propose { ticket: b, to: name("paris"), note: note() },
            Op::Hold { ticket: c, note: note() },
            Op::Resume { ticket: c },
            Op::ForcedRevoke { ticket: c, term, note: String::new() },
        ],
    ];
    let mut registry = Registry::new(configuration());
    let apply = |ops| {
        let (index, payload) = (registry.applied().next(), Payload::Batch(ops));
        let entry = Entry { index, raft_term: RaftTerm(1), wall_ms: 1000 + index.0, payload };
        let events = registry.apply(&entry);
        assert!(!events.iter().any(|e| matches!(e, Event::Skipped { .. })), "{events:?}");
        entry
    };
    let entries = batches.into_iter().map(apply).collect();
    let me = (MemberId(1), Incarnation([1; 16]));
    (entries, registry.forced(me, TicketId(4), RaftTerm(1), 2000).unwrap())
}

#[test]
fn entries_commands_and_snapshots_have_the_bytes_of_the_last_release() {
    let (entries, registry) = story();
    let commands = [
        Command::ForcedRevoke { name: name("a"), note: "stuck".to_owned() },
        Command::LocalRevoke { name: name("a") },
    ];
    let lines = [
        hex(&postcard::to_stdvec(&entries).unwrap()),
        hex(&postcard::to_stdvec(&commands).unwrap()),
        hex(&registry.to_bytes()),
    ];
    assert_eq!(GOLDEN.lines().collect::<Vec<_>>(), lines);
}

#[test]
fn a_snapshot_gives_the_same_state_as_the_entries() {
    let (_, registry) = story();
    assert_eq!(Registry::from_bytes(&registry.to_bytes()), Ok(registry));
}

#[test]
fn history_that_this_version_cannot_read_keeps_its_bytes() {
    for text in ["", "renamed to web", "released by paris, term +5", "lost by Paris, proof new"] {
        let bytes = postcard::to_stdvec(text).unwrap();
        let change: Change = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(change, Change::Unknown(text.to_owned()));
        assert_eq!(postcard::to_stdvec(&change).unwrap(), bytes);
    }
}

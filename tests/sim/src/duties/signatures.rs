//! An arbitrator leads and lies (R21). Site a holds the ticket.

use std::time::Duration;

use tierce_ticket::configuration::Role;
use tierce_ticket::docket::{Docket, Event};
use tierce_ticket::entry::{Entry, FenceTarget, FenceVote, Mode, Op, Payload, Proof};
use tierce_ticket::ids::{Ballot, Incarnation, LogIndex, MemberId, SessionId, StoreId};
use tierce_ticket::ledger::{LedgerMessage, Round, SnapshotPart};
use tierce_ticket::member::{Alarm, Input, Member, Standing};
use tierce_ticket::message::Message;
use tierce_ticket::signature::{MemberKey, Scheme as _, Simulated, Statement};
use tierce_wire::Version;

use super::WEB;
use super::trust::send;
use crate::{World, name, tail};

const A: MemberId = MemberId(1);
const B: MemberId = MemberId(2);
const Y: MemberId = MemberId(3);

fn let_the_arbitrator_lead(w: &mut World) {
    for site in [0, 1] {
        w.step(site, Input::Until(w.clock(site).holder + Duration::from_hours(1)));
    }
    w.run_for(3_000);
    assert_eq!(w.leader(), Some(2));
}

fn member(w: &World, i: usize) -> &Member {
    w.nodes[i].member.as_ref().expect("it runs")
}

/// The cluster, a copy of its docket, and the session of a.
fn cluster() -> (World, Docket, SessionId) {
    let mut w = World::with_ticket(65, 2, 1, Mode::Auto);
    let_the_arbitrator_lead(&mut w);
    let docket = member(&w, 0).docket().expect("it is formed").clone();
    let session = docket.session_of(&name("a")).expect("it has one");
    (w, docket, session)
}

/// The first event of the next entry.
fn enter(docket: &mut Docket, payload: Payload) -> Event {
    let entry = Entry { index: docket.applied().next(), ballot: Ballot(9), wall_ms: 1, payload };
    docket.apply_signed(&entry, &Simulated(StoreId::default())).remove(0)
}

/// Applies the operations and asserts what the first one did.
macro_rules! gives {
    ($docket:expr, [$($op:expr),+], $event:pat) => {
        let event = enter(&mut $docket, Payload::Batch(vec![$($op.clone()),+]));
        assert!(matches!(event, $event), "R21: {event:?}");
    };
}

pub(super) fn forged() {
    let (mut w, docket, _) = cluster();
    for (n, ops) in w.forgeries(2, WEB).expect("a holds it").into_iter().enumerate() {
        assert!(w.forge(2, ops.clone()));
        w.run_for(300);
        for site in [0, 1] {
            let alarms = w.nodes[site].alarms.iter().filter(|a| matches!(a, Alarm::Forged { .. }));
            assert!(alarms.count() > n, "R21: no alarm for {ops:?}");
            assert_eq!(member(&w, site).docket().and_then(|d| d.ticket(WEB)), docket.ticket(WEB));
        }
    }
    assert_eq!(w.runs_at(WEB), Some("a"), "{}", tail(&w.log));
}

pub(super) fn power_off() {
    let (mut w, mut docket, session) = cluster();
    let (target, proof) = (FenceTarget::Session(session), Proof::Fenced);
    let down = Statement::Down { session, proof };
    send(&mut w, 2, Y, &Message::FenceRequest { target, device_proof: true });
    for by in [B, Y] {
        let signed = w.signed(2, by, down.clone()).signed().cloned().expect("it is one");
        send(&mut w, 2, Y, &Message::Signed(signed));
    }
    let vote = member(&w, 1).promises().and_then(|p| p.vote_on(target));
    assert!(vote.is_none(), "R21: b votes while its timer runs");

    // Later the lease of a has run out. The leader wants that to count as a power-off.
    let lapsed = FenceVote { voter: B, target, basis: Proof::Lapsed };
    let own = FenceVote { voter: Y, target, basis: proof };
    let (of_b, of_y) =
        (w.signed(1, B, Statement::Vote(lapsed)), w.signed(2, Y, Statement::Vote(own)));
    let expire = |basis| Op::Expire { session, votes: vec![FenceVote { basis, ..lapsed }, own] };
    gives!(docket, [expire(proof), of_b, of_y], Event::Forged { .. });
    gives!(
        docket,
        [expire(Proof::Lapsed), of_b, of_y],
        Event::SessionExpired { proof: Proof::Lapsed, .. }
    );
    let confirm = |proof| Op::ConfirmDown { session, proof, note: String::new() };
    let (of_b, of_y) = (w.signed(1, B, down.clone()), w.signed(2, Y, down));
    gives!(docket, [confirm(proof), of_y], Event::Forged { .. });
    gives!(docket, [confirm(Proof::Operator), of_b], Event::Forged { .. });
    gives!(docket, [confirm(proof), of_b], Event::ProofImproved { .. });
}

pub(super) fn replayed() {
    let (w, mut docket, session) = cluster();
    let term = |d: &Docket| d.ticket(WEB).expect("it exists").last_term;
    let release = |d: &Docket| Op::Release { ticket: WEB, session, term: term(d) };
    let signed =
        w.signed(0, A, Statement::Release { session, tickets: vec![(WEB, term(&docket))] });
    let first = release(&docket);
    gives!(docket, [first, signed], Event::Released { .. });
    gives!(
        docket,
        [Op::Grant { ticket: WEB, to: session, automatic: false }],
        Event::Granted { .. }
    );
    let second = release(&docket);
    gives!(docket, [first, signed], Event::Skipped { .. });
    gives!(docket, [second, signed], Event::Forged { .. });

    let (incarnation, after) = (Incarnation([7; 16]), docket.last_opened_by(A));
    let open = Op::OpenSession { site: name("a"), incarnation, supersedes: None };
    let signed = w.signed(0, A, Statement::Open { incarnation, supersedes: None, after });
    gives!(docket, [open, signed], Event::SessionOpened { .. });
    let session = SessionId(docket.applied().0);
    let closed = w.signed(0, A, Statement::Close(session));
    gives!(docket, [Op::CloseSession { session }, closed], Event::SessionClosed { .. });
    gives!(docket, [open, signed], Event::Skipped { .. });
}

/// The leader admits a new member under the name of a, with its own key.
pub(super) fn namesake() {
    let (w, mut docket, session) = cluster();
    let mut next = docket.configuration().clone();
    let (new, info) = (next.next_member, next.voters.remove(&A).expect("it votes"));
    next.voters.insert(new, info);
    next.next_member = MemberId(new.0 + 1);
    enter(&mut docket, Payload::Configuration(Box::new(next)));
    let key = Simulated(w.nodes[2].disk.store).public_key();
    let key = MemberKey { member: new, name: name("a"), role: Role::Site, key };
    let (add, vouch) = (Op::AddKey(key.clone()), Statement::Vouch(key));
    gives!(docket, [add, w.signed(2, Y, vouch.clone())], Event::Forged { .. });
    // Even with the help of b, the new member does not get what the old one holds.
    gives!(docket, [add, w.signed(1, B, vouch)], Event::KeyAdded { .. });
    let term = docket.ticket(WEB).expect("it exists").last_term;
    let signed = w.signed(2, new, Statement::Release { session, tickets: vec![(WEB, term)] });
    gives!(docket, [Op::Release { ticket: WEB, session, term }, signed], Event::Forged { .. });
    let (incarnation, supersedes) = (Incarnation([7; 16]), Some(session));
    let open = Op::OpenSession { site: name("a"), incarnation, supersedes };
    let signed = w.signed(2, new, Statement::Open { incarnation, supersedes, after: None });
    gives!(docket, [open, signed], Event::Skipped { .. });
}

/// The leader lies when signatures begin: it enters its own key for everybody.
pub(super) fn wrong_key() {
    let mut w = World::before_upgrade(66);
    let_the_arbitrator_lead(&mut w);
    w.leader_lies = true;
    w.nodes.iter_mut().for_each(|n| n.speaks = Version::V3);
    let key = Simulated(w.nodes[2].disk.store).public_key();
    let keys = w.nodes.iter().zip([A, B, Y]).map(|(n, member)| MemberKey {
        member,
        name: n.name.clone(),
        role: n.role,
        key,
    });
    assert!(w.forge(2, vec![Op::EnforceSignatures(keys.collect())]));
    w.run_for(500);
    let refuses = *member(&w, 0).standing() == Standing::Out(Alarm::WrongKey);
    assert!(refuses, "R21: a takes part with a wrong key");
}

pub(super) fn snapshot() {
    let (mut w, docket, _) = cluster();
    w.leader_lies = true;
    let configuration = docket.configuration().clone();
    let (mut keyless, last_index) = (Docket::new(configuration.clone()), LogIndex(100));
    while keyless.applied() < last_index {
        enter(&mut keyless, Payload::Batch(vec![Op::Resume { ticket: WEB }]));
    }
    let (bytes, ballot) = (keyless.to_bytes(), member(&w, 2).ledger().expect("it leads").ballot());
    let part = SnapshotPart {
        ballot,
        round: Round(1),
        last_index,
        last_ballot: ballot,
        configuration,
        config_index: docket.config_index(),
        offset: 0,
        total: bytes.len() as u64,
        bytes,
    };
    send(&mut w, 2, Y, &Message::Ledger(LedgerMessage::SnapshotPart(Box::new(part))));
    assert!(w.nodes[1].alarms.contains(&Alarm::KeysDropped), "R21: b has dropped the keys");
    w.run_for(100);
    w.crash(1);
    w.start(1);
    assert!(w.nodes[1].signs(), "the snapshot has reached the disk");
}

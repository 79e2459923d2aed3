//! Rule tests for signatures (R21). A malicious arbitrator leads, and site a holds the ticket.

use std::time::Duration;

use tierce_ticket::configuration::{FoundingConfiguration, Role};
use tierce_ticket::durable::StoreProgress;
use tierce_ticket::entry::{Entry, EntryPayload, FailoverMode, FenceTarget, FenceVote, Op, Proof};
use tierce_ticket::ids::{Incarnation, LogIndex, MemberId, RaftTerm, SessionId, StoreId};
use tierce_ticket::ledger::{LedgerMessage, ReadRound, SnapshotPart};
use tierce_ticket::member::{Alarm, Input, Member, Participation};
use tierce_ticket::message::{Envelope, Message};
use tierce_ticket::registry::{Registry, RegistryEvent};
use tierce_ticket::signature::{
    MemberKey, Signature, SignatureScheme as _, SimulatedSignatureScheme, Statement,
};

use super::WEB_TICKET;
use super::trust::inject_broadcast;
use crate::{World, log_tail, member_name};

const SITE_A: MemberId = MemberId(1);
const SITE_B: MemberId = MemberId(2);
const ARBITRATOR: MemberId = MemberId(3);

fn elect_arbitrator(w: &mut World) {
    for site in [0, 1] {
        w.step_member(
            site,
            Input::ActiveUntil(w.local_time(site).holder + Duration::from_hours(1)),
        );
    }
    w.run_for_ms(3_000);
    assert_eq!(w.leader(), Some(2));
}

fn running_member(w: &World, i: usize) -> &Member {
    w.nodes[i].member.as_ref().expect("the member is running")
}

/// Returns the cluster, a copy of its registry, and the session of site a, which holds the ticket.
fn arbitrator_led_cluster() -> (World, Registry, SessionId) {
    let mut w = World::with_running_ticket(65, 2, 1, FailoverMode::Auto);
    elect_arbitrator(&mut w);
    let registry = running_member(&w, 0).registry().expect("the cluster is founded").clone();
    let session = registry.newest_open_session(&member_name("a")).expect("site a has a session");
    (w, registry, session)
}

/// Applies `payload` with signature verification, and returns only the first resulting event.
fn apply_next_entry(registry: &mut Registry, payload: EntryPayload) -> RegistryEvent {
    let entry = Entry {
        index: registry.last_applied().next(),
        raft_term: RaftTerm(9),
        wall_ms: 1,
        payload,
    };
    registry.verify_and_apply_entry(&entry, &SimulatedSignatureScheme(StoreId::default())).remove(0)
}

/// Applies the operations as one entry, and matches its first event against the pattern.
macro_rules! assert_event {
    ($registry:expr, [$($op:expr),+], $event:pat) => {
        let event = apply_next_entry(&mut $registry, EntryPayload::Batch(vec![$($op.clone()),+]));
        assert!(matches!(event, $event), "R21: {event:?}");
    };
}

pub(super) fn forged_entry_raises_alarm_and_has_no_effect() {
    let (mut w, mut registry, _) = arbitrator_led_cluster();
    // A second key for an existing member is rejected, even if a site vouches for it.
    let key = SimulatedSignatureScheme(w.nodes[1].disk.store_id).public_key();
    let second = MemberKey { member: SITE_A, name: member_name("a"), role: Role::Site, key };
    let (add, vouch) =
        (Op::AddKey(second.clone()), w.signed_op(1, SITE_B, Statement::Vouch(second)));
    assert_event!(registry, [add, vouch], RegistryEvent::Forged { .. });

    for (n, ops) in w
        .forged_takeover_entries(2, WEB_TICKET)
        .expect("site a holds the ticket")
        .into_iter()
        .enumerate()
    {
        assert!(w.append_forged_entry(2, ops.clone()));
        w.run_for_ms(300);
        for site in [0, 1] {
            let alarms =
                w.nodes[site].alarms.iter().filter(|a| matches!(a, Alarm::ForgedEntry { .. }));
            assert!(alarms.count() > n, "R21: no alarm for {ops:?}");
            assert_eq!(
                running_member(&w, site).registry().and_then(|d| d.ticket(WEB_TICKET)),
                registry.ticket(WEB_TICKET)
            );
        }
    }
    assert_eq!(w.site_running_ticket(WEB_TICKET), Some("a"), "{}", log_tail(&w.log));
}

pub(super) fn power_off_proof_requires_site_signature() {
    let (mut w, mut registry, session) = arbitrator_led_cluster();
    let (target, proof) = (FenceTarget::Session(session), Proof::Fenced);
    let down = Statement::ConfirmDown { session, proof };
    inject_broadcast(&mut w, 2, ARBITRATOR, &Message::FenceRequest { target });
    for signer in [SITE_B, ARBITRATOR] {
        let signed = w.sign_as(2, signer, down.clone());
        inject_broadcast(&mut w, 2, ARBITRATOR, &Message::Signed(signed));
    }
    let vote = running_member(&w, 1).promises().and_then(|p| p.fence_vote_for(target));
    assert!(vote.is_none(), "R21: b votes while its timer runs");

    // The leader tries to present site b's vote, which says only that the lease has expired, as
    // proof that site a was powered off.
    let lapsed = FenceVote { voter: SITE_B, target, basis: Proof::Lapsed };
    let leader_vote = FenceVote { voter: ARBITRATOR, target, basis: proof };
    let (signed_by_b, signed_by_y) = (
        w.signed_op(1, SITE_B, Statement::Vote(lapsed)),
        w.signed_op(2, ARBITRATOR, Statement::Vote(leader_vote)),
    );
    let expire =
        |basis| Op::Expire { session, votes: vec![FenceVote { basis, ..lapsed }, leader_vote] };
    assert_event!(
        registry,
        [expire(proof), signed_by_b, signed_by_y],
        RegistryEvent::Forged { .. }
    );
    assert_event!(
        registry,
        [expire(Proof::Lapsed), signed_by_b, signed_by_y],
        RegistryEvent::SessionExpired { proof: Proof::Lapsed, .. }
    );
    let confirm = |proof| Op::ConfirmDown { session, proof, note: String::new() };
    let (signed_by_b, signed_by_y) =
        (w.signed_op(1, SITE_B, down.clone()), w.signed_op(2, ARBITRATOR, down));
    assert_event!(registry, [confirm(proof), signed_by_y], RegistryEvent::Forged { .. });
    assert_event!(registry, [confirm(Proof::Operator), signed_by_b], RegistryEvent::Forged { .. });
    assert_event!(registry, [confirm(proof), signed_by_b], RegistryEvent::ProofImproved { .. });
}

pub(super) fn replayed_signature_is_rejected() {
    let (w, mut registry, session) = arbitrator_led_cluster();
    let term = |d: &Registry| d.ticket(WEB_TICKET).expect("the ticket exists").last_term;
    let release = |d: &Registry| Op::Release { ticket: WEB_TICKET, session, term: term(d) };
    let signed = w.signed_op(
        0,
        SITE_A,
        Statement::Release { session, tickets: vec![(WEB_TICKET, term(&registry))] },
    );
    let first = release(&registry);
    assert_event!(registry, [first, signed], RegistryEvent::Released { .. });
    assert_event!(
        registry,
        [Op::Grant { ticket: WEB_TICKET, to: session, automatic: false }],
        RegistryEvent::Granted { .. }
    );
    let second = release(&registry);
    assert_event!(registry, [first, signed], RegistryEvent::Skipped { .. });
    assert_event!(registry, [second, signed], RegistryEvent::Forged { .. });

    let (incarnation, previous) = (Incarnation([7; 16]), registry.last_session_opened_by(SITE_A));
    let open = Op::OpenSession { site: member_name("a"), incarnation, supersedes: None };
    let signed =
        w.signed_op(0, SITE_A, Statement::Open { incarnation, supersedes: None, previous });
    assert_event!(registry, [open, signed], RegistryEvent::SessionOpened { .. });
    let session = SessionId(registry.last_applied().0);
    let closed = w.signed_op(0, SITE_A, Statement::Close(session));
    assert_event!(
        registry,
        [Op::CloseSession { session }, closed],
        RegistryEvent::SessionClosed { .. }
    );
    assert_event!(registry, [open, signed], RegistryEvent::Skipped { .. });
}

/// The leader admits a new member with the name of site a and the leader's own key.
pub(super) fn new_member_with_same_name_inherits_no_session() {
    let (w, mut registry, session) = arbitrator_led_cluster();
    let mut next = registry.configuration().clone();
    let (new, info) =
        (next.next_member_id, next.voters.remove(&SITE_A).expect("the member is a voter"));
    next.voters.insert(new, info);
    next.next_member_id = MemberId(new.0 + 1);
    apply_next_entry(&mut registry, EntryPayload::Configuration(Box::new(next)));
    let key = SimulatedSignatureScheme(w.nodes[2].disk.store_id).public_key();
    let key = MemberKey { member: new, name: member_name("a"), role: Role::Site, key };
    let (add, vouch) = (Op::AddKey(key.clone()), Statement::Vouch(key));
    assert_event!(
        registry,
        [add, w.signed_op(2, ARBITRATOR, vouch.clone())],
        RegistryEvent::Forged { .. }
    );
    // Even if site b vouches for its key, the new member must not control the old member's session.
    assert_event!(registry, [add, w.signed_op(1, SITE_B, vouch)], RegistryEvent::KeyAdded { .. });
    let term = registry.ticket(WEB_TICKET).expect("the ticket exists").last_term;
    let signed =
        w.signed_op(2, new, Statement::Release { session, tickets: vec![(WEB_TICKET, term)] });
    assert_event!(
        registry,
        [Op::Release { ticket: WEB_TICKET, session, term }, signed],
        RegistryEvent::Forged { .. }
    );
    let (incarnation, supersedes) = (Incarnation([7; 16]), Some(session));
    let open = Op::OpenSession { site: member_name("a"), incarnation, supersedes };
    let signed = w.signed_op(2, new, Statement::Open { incarnation, supersedes, previous: None });
    assert_event!(registry, [open, signed], RegistryEvent::Skipped { .. });
}

/// A malicious founder registers its own key for site b.
pub(super) fn member_refuses_founding_with_wrong_key() {
    let (mut w, registry, _) = arbitrator_led_cluster();
    w.has_malicious_leader = true;
    w.crash_member(1);
    w.wipe_store(1);
    w.start_member(1);
    let mut configuration = registry.configuration().clone();
    configuration.voters.get_mut(&SITE_B).expect("the member is a voter").store =
        w.nodes[1].disk.store_id;
    let (cluster, mut founding) = (configuration.cluster, configuration.with_simulated_keys());
    founding.keys.insert(SITE_B, founding.keys[&SITE_A]);
    let envelope = Envelope {
        cluster,
        from: SITE_A,
        age: StoreProgress::default(),
        age_signature: Signature::default(),
        message: Message::Founding(founding),
    };
    w.step_member(1, Input::Received { from: member_name("a"), envelope });
    let refuses = *running_member(&w, 1).participation()
        == Participation::OutOfService(Alarm::WrongSigningKey);
    assert!(refuses, "R21: b takes part with a wrong key");
}

pub(super) fn snapshot_without_keys_is_rejected() {
    let (mut w, registry, _) = arbitrator_led_cluster();
    w.has_malicious_leader = true;
    let configuration = registry.configuration().clone();
    let founding = FoundingConfiguration { configuration: configuration.clone(), keys: [].into() };
    let (mut keyless, last_index) = (Registry::new(founding), LogIndex(100));
    while keyless.last_applied() < last_index {
        apply_next_entry(
            &mut keyless,
            EntryPayload::Batch(vec![Op::Resume { ticket: WEB_TICKET }]),
        );
    }
    let (bytes, raft_term) = (
        keyless.to_bytes(),
        running_member(&w, 2).ledger().expect("the leader has a ledger").raft_term(),
    );
    let part = SnapshotPart {
        raft_term,
        round: ReadRound(1),
        last_index,
        last_raft_term: raft_term,
        configuration,
        config_index: registry.config_index(),
        offset: 0,
        total_bytes: bytes.len() as u64,
        bytes,
    };
    inject_broadcast(
        &mut w,
        2,
        ARBITRATOR,
        &Message::Ledger(LedgerMessage::SnapshotPart(Box::new(part))),
    );
    assert!(w.nodes[1].alarms.contains(&Alarm::SnapshotDropsKeys), "R21: b has dropped the keys");
    w.run_for_ms(100);
    w.crash_member(1);
    w.start_member(1);
    let key = running_member(&w, 1).registry().and_then(|registry| registry.member_key(SITE_A));
    assert!(key.is_some(), "the snapshot has reached the disk");
    let is_active = |w: &World| *running_member(w, 1).participation() == Participation::Active;
    assert!(w.run_until(3_000, is_active), "a restart does not bring b back");
}

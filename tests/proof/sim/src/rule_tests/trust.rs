//! Rule tests for misbehaving or removed members that hold a valid certificate (R20).

use tierce_ticket::command::Command;
use tierce_ticket::configuration::Role;
use tierce_ticket::durable::StoreProgress;
use tierce_ticket::entry::FailoverMode;
use tierce_ticket::ids::{
    Incarnation, LogIndex, MemberId, RaftTerm, RenewalSeq, RequestId, SessionId, TicketId,
};
use tierce_ticket::ledger::{AppendEntries, Ledger, LedgerMessage, ReadRound};
use tierce_ticket::member::{Alarm, Input, Member, Participation};
use tierce_ticket::message::{Envelope, Message, RenewRequest, StoreVerdict};
use tierce_ticket::registry::ActiveGrant;
use tierce_ticket::registry::Ticket;
use tierce_ticket::signature::{Signature, SignedProgress, Statement};

use crate::{NANOS_PER_MS, World, log_tail, member_name, ticket_name};

const WEB_TICKET: TicketId = TicketId(1);
/// A new generation skips this many ledger indexes.
const GENERATION_GAP: u64 = 1 << 24;

/// Delivers `message` at once to all other running members, as if it came over their connection to
/// node `from`. `claimed_id` need not be that node's real ID.
pub(super) fn inject_broadcast(
    w: &mut World,
    from: usize,
    claimed_id: MemberId,
    message: &Message,
) {
    let identity = w.nodes[0].member.as_ref().and_then(Member::cluster_and_member_id);
    let (cluster, _) = identity.expect("the member is a voter");
    let sender = w.nodes[from].name.clone();
    let age = StoreProgress { open_count: 1, record_count: 1_000 };
    for i in (0..w.nodes.len()).filter(|i| *i != from) {
        if w.nodes[i].member.is_some() {
            let envelope = Envelope {
                cluster,
                from: claimed_id,
                age,
                age_signature: Signature::default(),
                message: message.clone(),
            };
            w.step_member(i, Input::Received { from: sender.clone(), envelope });
        }
    }
}

/// The other members try to close the session of site a and release its ticket. Then site b tries
/// to renew that session while site a is cut off.
pub(super) fn member_cannot_act_for_another_site() {
    let mut w = World::with_running_ticket(61, 2, 1, FailoverMode::Auto);
    let current_grant = |w: &World| {
        let registry =
            w.nodes[0].member.as_ref().and_then(Member::registry).expect("the cluster is founded");
        let ActiveGrant { session, term, .. } =
            registry.ticket(WEB_TICKET).and_then(Ticket::holder).expect("site a holds the ticket");
        (session, term)
    };
    let (session, term) = current_grant(&w);
    for from in [1, 2] {
        let (_, member_id) = w.nodes[from]
            .member
            .as_ref()
            .and_then(Member::cluster_and_member_id)
            .expect("the member is running");
        for statement in [
            Statement::Release { session, tickets: vec![(WEB_TICKET, term)] },
            Statement::Close(session),
            Statement::Close(SessionId(session.0 + 1_000)),
        ] {
            let statements = vec![w.sign_as(from, member_id, statement)];
            let command = Command::Signed { statements, note: String::new() };
            let message = Message::Command { request: RequestId(7), command };
            inject_broadcast(&mut w, from, member_id, &message);
            w.run_for_ms(500);
        }
    }
    w.run_for_ms(3_000);
    assert_eq!(w.site_running_ticket(WEB_TICKET), Some("a"), "{}", log_tail(&w.log));
    assert_eq!(current_grant(&w), (session, term), "session and term must be unchanged");

    w.isolate_node(0);
    for seq in (1_000..1_050).map(RenewalSeq) {
        inject_broadcast(&mut w, 1, MemberId(2), &Message::Renew(RenewRequest { session, seq }));
        w.run_for_ms(100);
    }
    assert!(
        w.holder_seen_by(1, WEB_TICKET).is_some_and(|site| site == "b"),
        "R20: b keeps the session of a alive"
    );
}

/// A removed site still has a valid certificate, so its messages reach the other members.
pub(super) fn removed_member_cannot_disrupt_cluster() {
    let mut w = World::with_running_ticket(62, 3, 1, FailoverMode::Auto);
    let (_, member_id) = w.nodes[2]
        .member
        .as_ref()
        .and_then(Member::cluster_and_member_id)
        .expect("the member is running");
    w.execute_command_ok(0, Command::Remove { name: member_name("c") });
    w.run_for_ms(3_000);
    let append = Message::Ledger(LedgerMessage::Append(AppendEntries {
        raft_term: RaftTerm(1_000),
        prev_index: LogIndex(0),
        prev_raft_term: RaftTerm(0),
        entries: Vec::new(),
        commit_index: LogIndex(0),
        round: ReadRound(1),
    }));
    inject_broadcast(&mut w, 2, member_id, &append);
    inject_broadcast(&mut w, 2, MemberId(99), &append);
    w.run_for_ms(3_000);
    let raft_term = w.nodes[0].member.as_ref().and_then(Member::ledger).map(Ledger::raft_term);
    assert!(
        raft_term < Some(RaftTerm(1_000)),
        "the removed member raised the Raft term: {raft_term:?}"
    );

    // The removed site claims that the others have rolled-back stores, or are not members.
    let hello_of = |w: &World, site| {
        let received = w.nodes[3].member.as_ref().and_then(|m| m.peer_hello(&member_name(site)));
        received.expect("the peer has sent a hello").clone()
    };
    let claimed_age = StoreProgress { open_count: 99, record_count: 1_000_000 };
    let (incarnation, signature) = (Incarnation([9; 16]), Signature::default());
    let evidence = SignedProgress { counters: claimed_age, incarnation, signature };
    for reply in [StoreVerdict::Outdated { evidence }, StoreVerdict::Unknown] {
        for site in ["a", "b"] {
            let mut hello = hello_of(&w, site);
            hello.reply = Some((hello.incarnation, reply));
            hello.incarnation = Incarnation([9; 16]);
            hello.config_index.0 += GENERATION_GAP;
            inject_broadcast(&mut w, 2, member_id, &Message::Hello(hello));
        }
    }

    // The removed site replays site b's hello with inflated store counters, so that b's real store
    // would look rolled back after a restart.
    let (_, b_id) = w.nodes[1]
        .member
        .as_ref()
        .and_then(Member::cluster_and_member_id)
        .expect("the member is running");
    let hello = Message::Hello(hello_of(&w, "b"));
    inject_broadcast(&mut w, 2, b_id, &hello);
    inject_broadcast(&mut w, 2, b_id, &hello);
    w.crash_member(1);
    w.start_member(1);
    w.run_for_ms(3_000);
    assert_eq!(w.site_running_ticket(WEB_TICKET), Some("a"), "{}", log_tail(&w.log));
    for node in &w.nodes[..2] {
        assert_eq!(node.member.as_ref().map(Member::participation), Some(&Participation::Active));
    }
}

/// Returns the counters that node `from` signs in its next messages to the arbitrator.
fn capture_signed_progress(w: &mut World, from: usize) -> SignedProgress {
    let incarnation = w.nodes[from].member.as_ref().expect("it runs").settings().incarnation;
    loop {
        assert!(w.run_next_event(w.now + 5_000 * NANOS_PER_MS));
        if let Some(envelope) = w.intercept_messages((from, 2), |_| true).pop() {
            let (counters, signature) = (envelope.age, envelope.age_signature);
            return SignedProgress { counters, incarnation, signature };
        }
    }
}

/// The arbitrator invents counters, and shows real signatures that prove nothing.
pub(super) fn lying_arbitrator_cannot_exclude_a_site() {
    let mut w = World::with_running_ticket(18, 2, 1, FailoverMode::Auto);
    w.run_for_ms(500);
    let earlier = [0, 1].map(|site| capture_signed_progress(&mut w, site));
    for site in [0, 1] {
        w.crash_member(site);
        w.start_member(site);
        w.run_for_ms(3_000);
    }
    w.execute_command_ok(0, Command::Hold { name: ticket_name("web"), note: "x".to_owned() });
    w.run_for_ms(500);
    let current = [0, 1].map(|site| capture_signed_progress(&mut w, site));
    let liar = w.nodes[2].member.as_ref().and_then(Member::cluster_and_member_id);
    let (cluster, from) = liar.expect("a voter");
    for site in [0, 1] {
        let inflated = StoreProgress { open_count: 99, record_count: 1 << 20 };
        let (old, new) = (earlier[site], current[site]);
        for evidence in [
            SignedProgress { counters: inflated, ..old },
            old,
            new,
            SignedProgress { incarnation: old.incarnation, ..new },
            current[1 - site],
        ] {
            let member = w.nodes[site].member.as_ref().expect("it runs");
            let mut hello = member.peer_hello(&member_name("y")).expect("a hello").clone();
            hello.reply = Some((new.incarnation, StoreVerdict::Outdated { evidence }));
            let (age, age_signature) = (StoreProgress::default(), Signature::default());
            let message = Message::Hello(hello);
            let envelope = Envelope { cluster, from, age, age_signature, message };
            w.step_member(site, Input::Received { from: member_name("y"), envelope });
        }
        let alarm = Alarm::FalseAccusation { reported_by: member_name("y") };
        assert!(w.nodes[site].alarms.contains(&alarm), "{}", log_tail(&w.log));
    }
    w.run_for_ms(3_000);
    assert!(w.all_members_active(), "{}", log_tail(&w.log));
    assert!(w.site_running_ticket(WEB_TICKET).is_some());
}

/// The arbitrator, and then site b, tell the holder that it was removed. The arbitrator also claims
/// a new generation, which only a site can found.
pub(super) fn one_voter_cannot_report_a_removal() {
    for (liar, lead) in [(2, 1_000), (2, GENERATION_GAP), (1, 1_000)] {
        let mut w = World::with_running_ticket(63, 2, 1, FailoverMode::Auto);
        let (reported_by, holder) = (w.nodes[liar].name.clone(), w.nodes[0].member.as_ref());
        let holder = holder.expect("it runs");
        let mut hello = holder.peer_hello(&reported_by).expect("a hello").clone();
        hello.reply = Some((holder.settings().incarnation, StoreVerdict::Unknown));
        hello.config_index.0 += lead;
        hello.role = Role::Site;
        for _ in 0..3 {
            inject_broadcast(&mut w, liar, MemberId(0), &Message::Hello(hello.clone()));
        }
        w.run_for_ms(3_000);
        assert_eq!(w.site_running_ticket(WEB_TICKET), Some("a"), "R20: one voter stops a site");
        assert!(w.nodes[0].alarms.contains(&Alarm::RemovalReported { reported_by }));
    }
}

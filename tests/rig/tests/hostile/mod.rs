//! Attacks on real daemons by a compromised member. The service must keep running undisturbed.

mod member;

use std::thread::sleep;
use std::time::{Duration, Instant};

use tierce_api::control::Participation;
use tierce_api::control::{ControlOp, StatusView};
use tierce_rig::poll_until;
use tierce_rig::tierce::{ARBITRATOR, LeasePreset, MEMBER_NAMES, TwoSiteOptions, TwoSiteRig};
use tierce_tests::wait::wait_for;
use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::durable::StoreProgress;
use tierce_ticket::entry::{FenceTarget, Op, Proof};
use tierce_ticket::ids::{LogIndex, MemberId, RequestId, SessionId, Term, TicketId};
use tierce_ticket::message::{Hello, Message, StoreVerdict};
use tierce_ticket::signature::{Signature, SignedProgress, Statement};
use tierce_ticket::timing::{Profile, Timing};

use member::HostileMember;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const PARIS: usize = 0;
const ROME: usize = 1;
const WEB_TICKET_ID: TicketId = TicketId(1);

struct AttackFixture {
    attacker: HostileMember,
    rig: TwoSiteRig,
    granted_term: Term,
}

/// Returns `None` if the test must be skipped.
fn start_cluster_with_holder(site: usize) -> Option<(TwoSiteRig, Term)> {
    if !crate::rig::has_root_and_tun_device() {
        return None;
    }
    crate::rig::ensure_programs_built();
    let lease = LeasePreset {
        promise: Profile::Lan.timing().promise,
        timing_profile: "lan",
        timing_overrides: &[],
    };
    let rig = TwoSiteRig::start(TwoSiteOptions { lease, ..TwoSiteOptions::one_ticket("web", 25) })
        .unwrap();
    let term = Term(rig.grant("web", site).unwrap());
    rig.wait_for_stable_holder("web").unwrap();
    Some((rig, term))
}

impl AttackFixture {
    /// Grants the ticket to paris, then replaces the daemon of `member` with the attacker.
    fn new(member: usize) -> Option<Self> {
        let (mut rig, term) = start_cluster_with_holder(PARIS)?;
        let attacker = HostileMember::kill_and_impersonate(&mut rig, member);
        Some(Self { attacker, rig, granted_term: term })
    }

    fn holder_status(&self) -> StatusView {
        self.rig.status(PARIS).unwrap_or_else(|| panic!("{}", self.rig.log_tails()))
    }

    fn member_and_session_id(&self, site: usize) -> (MemberId, SessionId) {
        let view = self
            .holder_status()
            .members
            .into_iter()
            .find(|m| m.name == MEMBER_NAMES[site])
            .unwrap();
        (MemberId(view.id), SessionId(view.session.unwrap()))
    }

    fn forge_commit(&self, from: MemberId, ops: &[Op]) {
        sleep(Duration::from_millis(300)); // let the last entry replicate
        self.attacker.forge_commit(from, LogIndex(self.holder_status().applied_index), ops);
    }

    fn broadcast_command_as(&self, from: MemberId, command: Command) {
        self.attacker.broadcast_as(from, &Message::Command { request: RequestId(1), command });
    }

    /// Waits for a full lease, then checks that the service never stopped at paris or ran at rome.
    #[track_caller]
    fn assert_service_undisturbed(&self) {
        sleep(self.rig.options().lease.promise);
        let (status, logs) = (self.holder_status(), self.rig.log_tails());
        assert_eq!(self.rig.witness_runs("web").map(|runs| runs.len()), [1, 0], "{logs}");
        assert_eq!(status.tickets[0].term, Some(self.granted_term.0), "{logs}");
        assert_eq!(status.participation, Participation::Active, "{logs}");
        poll_until(WAIT_TIMEOUT, || self.rig.witness(PARIS, "web").is_running().then_some(()))
            .expect(&logs);
    }
}

#[test]
fn hostile_arbitrator_cannot_move_ticket_by_request_or_as_leader() {
    let Some(fixture) = AttackFixture::new(ARBITRATOR) else { return };
    let (AttackFixture { attacker, .. }, term) = (&fixture, fixture.granted_term);
    let ((paris, session), (_, rome_session)) =
        (fixture.member_and_session_id(PARIS), fixture.member_and_session_id(ROME));
    let release = Statement::Release { session, tickets: vec![(WEB_TICKET_ID, term)] };
    for from in [attacker.member_id, paris] {
        for statement in [release.clone(), Statement::Close(session)] {
            let statements = vec![attacker.sign_as(from, statement)];
            fixture.broadcast_command_as(from, Command::Signed { statements, note: String::new() });
        }
        attacker
            .broadcast_as(from, &Message::FenceRequest { target: FenceTarget::Session(session) });
        let fencing_proof =
            attacker.sign_as(from, Statement::ConfirmDown { session, proof: Proof::Fenced });
        attacker.broadcast_as(from, &Message::Signed(fencing_proof));
    }
    attacker.wait_for_message(|m| {
        matches!(m, Message::CommandResult { outcome: CommandOutcome::Refused(_), .. })
    });

    let signed = |by| Op::Signed(Box::new(attacker.sign_as(by, release.clone())));
    let ops = [
        signed(attacker.member_id),
        signed(paris),
        Op::Release { ticket: WEB_TICKET_ID, session, term },
        Op::CloseSession { session },
        Op::Grant { ticket: WEB_TICKET_ID, to: rome_session, automatic: false },
    ];
    fixture.forge_commit(attacker.member_id, &ops);
    let alarmed =
        || fixture.holder_status().alarms.iter().any(|a| a.text.contains("forges")).then_some(());
    poll_until(WAIT_TIMEOUT, alarmed).unwrap_or_else(|| panic!("{}", fixture.rig.log_tails()));
    fixture.assert_service_undisturbed();
}

#[test]
fn removed_site_is_ignored_despite_valid_certificate() {
    let Some(fixture) = AttackFixture::new(ROME) else { return };
    let (AttackFixture { attacker, rig, .. }, term) = (&fixture, fixture.granted_term);
    std::fs::remove_dir_all(rig.shared_path("ca")).unwrap();
    rig.execute_control_op(
        PARIS,
        &ControlOp::RemoveMember { member: MEMBER_NAMES[ROME].to_owned() },
    )
    .unwrap();

    for from in [attacker.member_id, fixture.member_and_session_id(PARIS).0, MemberId(99)] {
        fixture.broadcast_command_as(
            from,
            Command::Revoke { name: "web".parse().unwrap(), note: String::new() },
        );
        fixture.forge_commit(
            from,
            &[Op::Handover { ticket: WEB_TICKET_ID, term, to: None, note: String::new() }],
        );
    }
    let seen = StoreProgress { open_count: 99, record_count: 1 << 20 };
    let (incarnation, signature) = (attacker.hello.incarnation, Signature::default());
    let evidence = SignedProgress { counters: seen, incarnation, signature };
    for verdict in [StoreVerdict::Outdated { evidence }, StoreVerdict::Unknown] {
        for member in [PARIS, ARBITRATOR] {
            let reply = Some((attacker.last_hello_from(member).incarnation, verdict));
            let mut hello = Hello { reply, ..attacker.hello.clone() };
            hello.config_index.0 = 1_000;
            attacker.broadcast_as(attacker.member_id, &Message::Hello(hello));
        }
    }
    fixture.assert_service_undisturbed();
}

#[test]
fn hostile_arbitrator_cannot_call_a_store_an_older_copy() {
    let Some(fixture) = AttackFixture::new(ARBITRATOR) else { return };
    let attacker = &fixture.attacker;
    let counters = StoreProgress { open_count: 99, record_count: 1 << 20 };
    let (incarnation, signature) = (attacker.hello.incarnation, Signature::default());
    let evidence = SignedProgress { counters, incarnation, signature };
    for site in [PARIS, ROME] {
        let accused = attacker.last_hello_from(site).incarnation;
        let reply = Some((accused, StoreVerdict::Outdated { evidence }));
        let hello = Hello { reply, ..attacker.hello.clone() };
        attacker.broadcast_as(attacker.member_id, &Message::Hello(hello));
    }
    let has_alarm = || fixture.holder_status().alarms.iter().any(|a| a.text.contains("falsely"));
    poll_until(WAIT_TIMEOUT, || has_alarm().then_some(()))
        .unwrap_or_else(|| panic!("{}", fixture.rig.log_tails()));
    fixture.assert_service_undisturbed();
}

#[test]
fn extreme_values_and_frame_flood_crash_no_daemon() {
    let Some(mut fixture) = AttackFixture::new(ROME) else { return };
    let (attacker_id, timing) = (fixture.attacker.member_id, Profile::Lan.timing());
    fixture.broadcast_command_as(
        attacker_id,
        Command::SetTiming(Timing { promise: Duration::MAX, ..timing }),
    );
    fixture.broadcast_command_as(
        attacker_id,
        Command::SetTiming(Timing { election_timeout: Duration::MAX, ..timing }),
    );
    let (target, wait) =
        (FenceTarget::Session(fixture.member_and_session_id(PARIS).1), Duration::MAX);
    fixture.attacker.broadcast_as(attacker_id, &Message::FencePending { target, remaining: wait });

    let (started_at, mut frames) = (Instant::now(), 0);
    while started_at.elapsed() < timing.promise {
        frames += (0..100).map(|_| fixture.attacker.broadcast_frame(&[])).sum::<usize>();
        sleep(Duration::from_millis(1));
    }
    assert!(frames > 5_000, "{frames}");
    fixture.assert_service_undisturbed();
    assert!(fixture.rig.is_daemon_running(ARBITRATOR));
}

#[test]
fn removing_ca_site_switches_remaining_members_to_new_ca() {
    let Some((mut rig, term)) = start_cluster_with_holder(ROME) else { return };
    let read =
        |rig: &TwoSiteRig, dir: &str| std::fs::read(rig.shared_path(dir).join("ca.pem")).unwrap();
    let trusted =
        |rig: &TwoSiteRig| ["rome/pki", "zurich/tenants/rig/pki"].map(|dir| read(rig, dir));
    assert!(trusted(&rig).iter().all(|ca| *ca == read(&rig, "ca")));

    rig.execute_control_op(
        ROME,
        &ControlOp::RemoveMember { member: MEMBER_NAMES[PARIS].to_owned() },
    )
    .unwrap();
    wait_for("the new authority", WAIT_TIMEOUT, || {
        trusted(&rig).iter().all(|ca| *ca == read(&rig, "rome/authority"))
    });
    let locked_out = || {
        rig.status(PARIS).filter(|status| {
            status.members.iter().all(|m| m.name == MEMBER_NAMES[PARIS] || !m.connected)
        })
    };
    poll_until(WAIT_TIMEOUT, locked_out).unwrap_or_else(|| panic!("{}", rig.log_tails()));
    sleep(rig.options().lease.promise);
    assert_eq!(rig.witness_runs("web").map(|runs| runs.len()), [0, 1], "{}", rig.log_tails());
    assert_eq!(rig.status(ROME).unwrap().tickets[0].term, Some(term.0));
    rig.execute_control_op(ROME, &ControlOp::Reload).unwrap();

    // After a restart, both members use the new certificates and rome still owns the CA.
    rig.restart_daemon(ROME).unwrap();
    rig.restart_daemon(ARBITRATOR).unwrap();
    wait_for("quorum", WAIT_TIMEOUT, || rig.status(ROME).filter(|status| status.quorate));
    assert_eq!(rig.status(ROME).unwrap().authority.unwrap().site, MEMBER_NAMES[ROME]);
}

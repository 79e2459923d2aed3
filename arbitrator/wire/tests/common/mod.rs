//! Sample messages for the round-trip tests and the fuzz corpus.

use std::time::Duration;

use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::configuration::{Configuration, FoundingConfiguration, MemberInfo, Role};
use tierce_ticket::durable::StoreProgress;
use tierce_ticket::entry::{FenceTarget, FenceVote, Proof};
use tierce_ticket::ids::{
    ClusterId, ConfigIndex, Generation, LogIndex, MemberId, RenewalSeq, RequestId, SessionId,
    StoreId, Term, TicketId,
};
use tierce_ticket::ledger::LedgerMessage;
use tierce_ticket::message::{
    Envelope, Message, RenewRefusal, RenewRequest, RenewResponse, RenewVerdict,
};
use tierce_ticket::signature::{PublicKey, Signature, SignedStatement, Statement};
use tierce_ticket::time::{ClockId, VoterTime};
use tierce_ticket::timing::Profile;

pub(crate) fn wrap_in_envelope(message: Message) -> Envelope {
    Envelope {
        cluster: ClusterId([0xC1; 16]),
        from: MemberId(2),
        age: StoreProgress { open_count: 3, record_count: 77 },
        age_signature: Signature::default(),
        message,
    }
}

pub(crate) fn sample_renew_response() -> Message {
    Message::RenewResponse(RenewResponse {
        session: SessionId(300),
        seq: RenewalSeq(7),
        voter_time: VoterTime::from_nanos(1_000_000),
        clock_id: ClockId([0xB0; 8]),
        verdict: RenewVerdict::Promised {
            promise: Duration::from_secs(1),
            config_index: ConfigIndex(1),
            revoking: vec![(TicketId(9), Term(44))],
        },
    })
}

pub(crate) fn sample_messages() -> Vec<Message> {
    let target = FenceTarget::Session(SessionId(300));
    let vote = FenceVote { voter: MemberId(2), target, basis: Proof::Lapsed };
    let signed = |statement| SignedStatement {
        signer: MemberId(2),
        statement,
        signature: Signature::default(),
    };
    let (session, tickets) = (SessionId(300), vec![(TicketId(9), Term(44))]);
    let statements = vec![signed(Statement::Release { session, tickets })];
    vec![
        Message::Founding(sample_founding_configuration()),
        Message::Renew(RenewRequest { session: SessionId(300), seq: RenewalSeq(7) }),
        sample_renew_response(),
        Message::RenewResponse(RenewResponse {
            session: SessionId(300),
            seq: RenewalSeq(8),
            voter_time: VoterTime::from_nanos(5),
            clock_id: ClockId([0xB0; 8]),
            verdict: RenewVerdict::Refused(RenewRefusal::Fenced),
        }),
        Message::FenceRequest { target },
        Message::Signed(signed(Statement::Vote(vote))),
        Message::FencePending { target, remaining: Duration::from_millis(300) },
        Message::Ledger(LedgerMessage::TimeoutNow { raft_term: tierce_ticket::ids::RaftTerm(5) }),
        Message::Command {
            request: RequestId(4),
            command: Command::Resume { name: "web".parse().expect("a name") },
        },
        Message::CommandResult {
            request: RequestId(4),
            outcome: CommandOutcome::Done { index: LogIndex(12), term: Some(Term(12)) },
        },
        Message::Key(PublicKey([5; 32])),
        Message::Signed(signed(Statement::ConfirmDown { session, proof: Proof::Fenced })),
        Message::Command {
            request: RequestId(0),
            command: Command::Signed { statements, note: String::new() },
        },
    ]
}

pub(crate) fn sample_founding_configuration() -> FoundingConfiguration {
    let name = "paris".parse().expect("a name");
    let info = MemberInfo { name, role: Role::Site, store: StoreId([1; 16]), addresses: vec![] };
    let configuration = Configuration {
        cluster: ClusterId([0xC1; 16]),
        generation: Generation(0),
        voters: [(MemberId(1), info)].into(),
        learners: [].into(),
        next_member_id: MemberId(2),
        timing: Profile::Lan.timing(),
        digest: [0; 16],
    };
    configuration.with_simulated_keys()
}

//! Assigns a detector to each protocol mutant. If several detect it, we pick the one whose failure
//! best shows what the rule prevents: an overlap, a lost decision or an outage.

use tierce_ticket::mutants::Bug;

use crate::detector::MutantDetector;

pub(crate) fn detector_for(bug: Bug) -> MutantDetector {
    use MutantDetector::{ModelScope, RandomFaults, ScriptedTest};
    match bug {
        Bug::PromiseNotKept
        | Bug::VotesEarly
        | Bug::PromiseAfterVote
        | Bug::OneVoteExpires
        | Bug::OneAnswerIsEnough
        | Bug::RunsPastLease
        | Bug::GuardToldLate
        | Bug::HolderTimeUnscaled => ModelScope("lapse"),
        Bug::LimitBeforeCeiling
        | Bug::LossUnchecked
        | Bug::MoveBeforeEnd
        | Bug::ForkIgnored
        | Bug::DivergedFollows
        | Bug::DivergedPromoted => ModelScope("data-async"),
        Bug::WaitEndsFirst | Bug::JoinsWhileBehind | Bug::LateReportCounts => {
            ModelScope("data-sync")
        }
        Bug::StrayPrimaryStays => ModelScope("data-by-hand"),
        Bug::MarkIgnored => ScriptedTest("one voter tells a restart from a restore"),
        Bug::StaleMarkCounts => ScriptedTest("a voter's old memory verifies nothing"),
        Bug::ForgottenCopyTrusted => ScriptedTest("a forgotten copy waits"),
        Bug::LocalLogTrusted => ScriptedTest("a copy's own log does not hide a restore"),
        Bug::DuplicateNameTrusted | Bug::FalseAcknowledgementTrusted => {
            ScriptedTest("a standby abandons a disputed name")
        }
        Bug::AcknowledgementUnchecked => {
            ScriptedTest("a promotion needs all that was acknowledged")
        }
        Bug::ThawsBeforeDrop | Bug::ThawsWithoutLease => {
            ScriptedTest("DRBD thaws only with the ledger's consent and a lease")
        }
        Bug::AloneAtSameOffset => ScriptedTest("each period alone has its own offset"),
        Bug::StaleDiskPromoted | Bug::ConfirmationSurvivesDetach => {
            ScriptedTest("a disk that has not met its peer waits")
        }
        Bug::PromisedBeforeDurable => ScriptedTest("a larger T is durable before it is promised"),
        Bug::VoteSentBeforeDurable => ScriptedTest("a sent fence vote survives a crash"),
        Bug::VoteWithoutRegistry => {
            ScriptedTest("a restarted voter knows the registry of its vote")
        }
        Bug::AllMessagesAwaitDisk => ScriptedTest("stalled disks end no lease"),
        Bug::SlowFollowerStarves | Bug::StalledLeaderStays => {
            ScriptedTest("a holder with a stalled disk hands over")
        }
        Bug::NoQuarantine => ModelScope("restart"),
        Bug::AdmittedStoreUntracked => ScriptedTest("a rollback after admission is detected"),
        Bug::StaleStoreAgeCounts => ScriptedTest("a late message from a wiped store is harmless"),
        Bug::AcceptedWithoutHello => ScriptedTest("a lost hello is requested again"),
        Bug::RollbackForgotten => ScriptedTest("a detected rollback is persisted"),
        Bug::UnprovenAccusationCounts => ScriptedTest("an accusation needs evidence"),
        Bug::PreviousLeaseIgnored => ScriptedTest("a copy waits for the original's lease"),
        Bug::MovedStoreTakesPart => ScriptedTest("a moved store waits for enough voters"),
        Bug::OneReportRemoves => ScriptedTest("one voter cannot report a removal"),
        Bug::OlderStoreTakesPart => ScriptedTest("a rolled-back store stays excluded"),
        Bug::WriteErrorIgnored => ScriptedTest("a failed write ends the member"),
        Bug::TwoVotesInARaftTerm | Bug::ShortLogElected | Bug::LeaderAloneCommits => {
            ModelScope("ledger-elections")
        }
        Bug::OlderRaftTermCounted => ScriptedTest("an old entry is not committed by replica count"),
        Bug::GapAppended => ModelScope("ledger-fourth"),
        Bug::TwoChangesOpen => ScriptedTest("a second change waits for the first"),
        Bug::RunsWithWrongTerm | Bug::LapseIsProof => RandomFaults,
        Bug::ReadAtOnce => ModelScope("ledger-read"),
        Bug::IsolatedLeaderStays => ScriptedTest("a leader that receives nothing steps down"),
        Bug::NoPreVote => ScriptedTest("a rejoining member causes no election"),
        Bug::FoundedByAMajority => ScriptedTest("founding requires all members"),
        Bug::ExpiryAlone => ScriptedTest("expiry and regrants share one entry"),
        Bug::VotersChangeAtOnce => ScriptedTest("voters change one at a time, T apart"),
        Bug::NewerVotersIgnored => ModelScope("voters"),
        Bug::OvertakenAwaited => ScriptedTest("an overwritten entry causes no outage"),
        Bug::CountedFromReceipt => ModelScope("network"),
        Bug::SuccessorRunsEarly | Bug::ReleasedRunning => ModelScope("planned-move"),
        Bug::AnswersTwice => ScriptedTest("a relocated member ignores renewals on its old node"),
        Bug::SpeaksForOthers => ScriptedTest("a member cannot act for another site"),
        Bug::RemovedSenderAccepted
        | Bug::UnknownSenderAccepted
        | Bug::RemovedMemberTrusted
        | Bug::ReportsForeignStoreAge => {
            ScriptedTest("a removed member cannot disrupt the cluster")
        }
        Bug::UnsignedRelease
        | Bug::UnsignedClosing
        | Bug::UnsignedOpening
        | Bug::UnsignedVote
        | Bug::AnySignatureCounts
        | Bug::KeyReplaced
        | Bug::GrantedWhileHeld => ScriptedTest("a forged entry has no effect"),
        Bug::UnsignedDown | Bug::UnsignedRequest | Bug::AnyBasisCounts => {
            ScriptedTest("only a site proves a power-off")
        }
        Bug::OpeningReplayed => ScriptedTest("a signature counts once"),
        Bug::NamesakeInherits | Bug::UnvouchedKey => ScriptedTest("a namesake inherits nothing"),
        Bug::WrongKeyIgnored => ScriptedTest("a member refuses a wrong key"),
        Bug::SnapshotDropsKeys => ScriptedTest("a snapshot keeps the keys"),
        Bug::RenewsWhileUnableToStop => ScriptedTest("a hung runner causes a takeover"),
        Bug::DelegatedUnscaled => ScriptedTest("a node's lease ends before its coordinator's"),
        Bug::ReleasedRunsAgain => ModelScope("called-off"),
        Bug::RevokeForgotten | Bug::StartedDuringRevoke => ModelScope("revoke-unseen"),
        Bug::ForcedRevokeNotNamed | Bug::ForcedRevokeAtOnce => ModelScope("forced-revoke"),
        Bug::OpeningNotPromised => ModelScope("coordinator"),
        Bug::PausesAddUp => ScriptedTest("pauses within the budget stop nothing"),
        Bug::PauseNeverOutlived => ScriptedTest("an outlived pause is forgotten"),
        Bug::PauseIgnored => ScriptedTest("a pause beyond the lease stops the services"),
        Bug::AuditBlind | Bug::DistrustLatches => {
            ScriptedTest("a slow clock holds no ticket until it is repaired")
        }
        Bug::ClockIdIgnored => ScriptedTest("another uptime is no clock fault"),
        Bug::StopDoesNotFit => ScriptedTest("an accepted configuration lets a site stop"),
        Bug::LossesDoNotFit => ScriptedTest("an accepted configuration survives a lost renewal"),
        Bug::NoRetry => ScriptedTest("a cut within the blip budget stops nothing"),
        Bug::CountedFromRetry => ModelScope("retries"),
        Bug::NoRenewalAfterReconnect => ScriptedTest("a reconnect is followed by a renewal"),
        Bug::ElectionDoesNotFit => ScriptedTest("an accepted configuration takes over within T"),
    }
}

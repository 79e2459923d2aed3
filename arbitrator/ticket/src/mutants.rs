//! Mutants: bugs that a test can switch on. Each breaks one rule or inequality of
//! docs/explanation/protocol.md in the function of `rules.rs` that keeps it. The model checker or
//! the simulator must find each one (`tests/proof/mutants`, docs/explanation/safety.md).
//!
//! Without the feature `mutants`, [`is_active`] is false at compile time, so no installed program
//! contains a mutant. The switch is global, because each mutant is tested in its own process.

pub const ENABLED: bool = cfg!(feature = "mutants");

/// Defines a crate's mutants: the type `Bug`, and the functions `activate` and `is_active`.
#[macro_export]
macro_rules! bugs {
    ($($(#[doc = $doc:literal])+ $name:ident = $word:literal breaks $rule:literal;)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Bug { $($(#[doc = $doc])+ $name,)+ }

        impl Bug {
            /// Ordered by rule.
            pub const ALL: &[Bug] = &[$(Bug::$name,)+];

            /// Selects the mutant on the command line.
            pub fn name(self) -> &'static str {
                match self { $(Bug::$name => $word,)+ }
            }
            /// The rule or inequality that the mutant breaks, such as `R3`.
            pub fn rule(self) -> &'static str {
                match self { $(Bug::$name => $rule,)+ }
            }
            /// The variant's doc comment, for the table in docs/explanation/safety.md.
            pub fn description(self) -> &'static str {
                match self { $(Bug::$name => concat!($($doc),+).trim_ascii(),)+ }
            }
        }

        /// The discriminant of the active bug plus one, or zero if no bug is active.
        static ACTIVE: ::std::sync::atomic::AtomicU8 = ::std::sync::atomic::AtomicU8::new(0);

        /// Replaces the active bug. Has no effect without the feature `mutants`.
        pub fn activate(bug: Option<Bug>) {
            ACTIVE.store(bug.map_or(0, |bug| bug as u8 + 1), ::std::sync::atomic::Ordering::SeqCst);
        }

        #[inline]
        #[must_use]
        pub fn is_active(bug: Bug) -> bool {
            $crate::mutants::ENABLED
                && ACTIVE.load(::std::sync::atomic::Ordering::Relaxed) == bug as u8 + 1
        }
    };
}

bugs! {
    /// A voter answers a renewal and does not set its timer.
    PromiseNotKept = "promise-not-kept" breaks "R1";
    /// A voter promises for longer than the maximum promise time on its disk.
    PromisedBeforeDurable = "promised-before-durable" breaks "R1";
    /// A voter votes while its timer still runs.
    VotesEarly = "votes-early" breaks "R2";
    /// A fence vote is sent before it is durable.
    VoteSentBeforeDurable = "vote-heard-first" breaks "R2";
    /// A voter promises a session that it has voted to fence.
    PromiseAfterVote = "promise-after-vote" breaks "R3";
    /// A fence vote is persisted without the commit index at which it was cast.
    VoteWithoutRegistry = "vote-without-registry" breaks "R3";
    /// A restarted voter votes at once.
    NoQuarantine = "no-quarantine" breaks "R4";
    /// A member participates although its store was rolled back.
    OlderStoreTakesPart = "older-store-takes-part" breaks "R5c";
    /// A store that was admitted over an open connection is not tracked until it reconnects.
    AdmittedStoreUntracked = "admitted-unseen" breaks "R5b";
    /// A detected rollback is not persisted, so the member forgets it on restart.
    RollbackForgotten = "found-out-forgotten" breaks "R5d";
    /// A member believes that its store is an older copy without seeing its own signature.
    UnprovenAccusationCounts = "unproven-accusation" breaks "R5d";
    /// After a boot, a site starts its inherited tickets while the previous lease still lasts.
    PreviousLeaseIgnored = "previous-lease-ignored" breaks "R5e";
    /// A store from another machine takes part although that machine may be part of a majority.
    MovedStoreTakesPart = "moved-store-takes-part" breaks "R5e";
    /// A delayed message from a lost store counts toward the age of its replacement.
    StaleStoreAgeCounts = "late-words-count" breaks "R5b";
    /// Messages that arrive before the sender's hello are processed.
    AcceptedWithoutHello = "heard-without-hello" breaks "R5b";
    /// A failed write counts as done.
    WriteErrorIgnored = "write-error-ignored" breaks "R6";
    /// A member votes for several candidates in one Raft term.
    TwoVotesInARaftTerm = "two-votes-in-a-raft-term" breaks "R7";
    /// A candidate whose log lacks committed entries is voted for.
    ShortLogElected = "short-log-elected" breaks "R7";
    /// An entry of an older Raft term is committed by counting replicas.
    OlderRaftTermCounted = "older-raft-term-counted" breaks "R7";
    /// The leader commits entries that no follower has.
    LeaderAloneCommits = "leader-alone-commits" breaks "R7";
    /// A follower appends entries although the preceding entry does not match.
    GapAppended = "gap-appended" breaks "R7";
    /// A leader answers a read without asking whether it still leads.
    ReadAtOnce = "read-at-once" breaks "R7";
    /// A leader that has lost contact with the majority does not step down.
    IsolatedLeaderStays = "deaf-leader-stays" breaks "R7";
    /// A member starts an election without winning the pre-vote.
    NoPreVote = "no-pre-vote" breaks "R7";
    /// A majority of the founders is enough for the first leader.
    FoundedByAMajority = "founded-by-a-majority" breaks "R7";
    /// One fence vote is enough to expire a session.
    OneVoteExpires = "one-vote-expires" breaks "R8";
    /// A ticket is granted while it has a holder.
    GrantedWhileHeld = "granted-while-held" breaks "R9";
    /// A session's expiry is decided first, the grants that follow from it afterwards.
    ExpiryAlone = "expiry-alone" breaks "R10";
    /// A change of voters does not wait for the promise time after the previous change.
    VotersChangeAtOnce = "voters-change-at-once" breaks "R11";
    /// Voters change again before the last change is committed.
    TwoChangesOpen = "two-changes-open" breaks "R11";
    /// A lease counts from receipt of the response, not from sending the renewal.
    CountedFromReceipt = "counted-from-receipt" breaks "R12";
    /// The lease of one voter is enough.
    OneAnswerIsEnough = "one-answer-is-enough" breaks "R12";
    /// The holder counts leases over its old voters although responses name a newer configuration.
    NewerVotersIgnored = "newer-voters-ignored" breaks "R12";
    /// The holder waits forever for a configuration that was overwritten before its commit.
    OvertakenAwaited = "overtaken-awaited" breaks "R12";
    /// Responses stop listing a completed forced revoke, although its site may not know of it.
    RevokeForgotten = "revoke-forgotten" breaks "R3";
    /// A site restarts a ticket during a forced revoke that its own log does not show yet.
    StartedDuringRevoke = "started-during-revoke" breaks "R13";
    /// The successor in a handover starts the services before it has the grant.
    SuccessorRunsEarly = "runs-when-named" breaks "R13";
    /// A site keeps its services running after its lease ends.
    RunsPastLease = "runs-on" breaks "R14";
    /// The guard receives a later deadline than the holder's.
    GuardToldLate = "guard-told-late" breaks "R14";
    /// A node renews although it cannot stop its services.
    RenewsWhileUnableToStop = "renews-unable" breaks "R15";
    /// Renewals and their responses wait for unrelated writes.
    AllMessagesAwaitDisk = "all-await-disk" breaks "S3";
    /// A member with a slow disk gets no further entries.
    SlowFollowerStarves = "slow-follower-starves" breaks "S3";
    /// A leader with a stalled disk keeps the leadership.
    StalledLeaderStays = "stalled-leader-stays" breaks "S3";
    /// The time left at the coordinator counts in full on a node's own clock.
    DelegatedUnscaled = "delegated-unscaled" breaks "R16";
    /// A ticket is released before its services have stopped.
    ReleasedRunning = "released-running" breaks "R17";
    /// Cancelling a handover restarts the services although their release was already requested.
    ReleasedRunsAgain = "released-runs-again" breaks "R17";
    /// The runner receives a term that differs from the granted one.
    RunsWithWrongTerm = "other-term-told" breaks "R18";
    /// A member that has moved to another node of its site goes on answering on the first one.
    AnswersTwice = "answers-twice" breaks "R19";
    /// One site renews the session of another.
    SpeaksForOthers = "speaks-for-others" breaks "R20";
    /// Messages from a removed member are treated as those of a new member.
    RemovedSenderAccepted = "removed-is-heard" breaks "R20";
    /// Any peer with a certificate can lead under an unassigned member ID.
    UnknownSenderAccepted = "unknown-is-heard" breaks "R20";
    /// A removed member is believed when it says that another one was removed.
    RemovedMemberTrusted = "removed-judges" breaks "R20";
    /// A member believes one voter that says that it was removed.
    OneReportRemoves = "one-report-removes" breaks "R20";
    /// A member may report the age of another member's store.
    ReportsForeignStoreAge = "sighted-for-others" breaks "R20";
    /// A release counts without its holder's signature.
    UnsignedRelease = "unsigned-release" breaks "R21";
    /// A session is closed without its owner's signature.
    UnsignedClosing = "unsigned-closing" breaks "R21";
    /// A session is opened without its site's signature.
    UnsignedOpening = "unsigned-opening" breaks "R21";
    /// A fence vote counts without its voter's signature.
    UnsignedVote = "unsigned-vote" breaks "R21";
    /// A proof of power-off counts without a site's signature.
    UnsignedDown = "unsigned-down" breaks "R21";
    /// A voter skips its timer for a proof of power-off that no site has signed.
    UnsignedRequest = "unsigned-request" breaks "R21";
    /// An arbitrator's vote proves a power-off.
    AnyBasisCounts = "any-basis-counts" breaks "R21";
    /// Signatures are not verified.
    AnySignatureCounts = "any-signature-counts" breaks "R21";
    /// A signed opening counts twice.
    OpeningReplayed = "opening-replayed" breaks "R21";
    /// A new member takes over the session of an earlier member with its name.
    NamesakeInherits = "namesake-inherits" breaks "R21";
    /// An entry replaces a member's key.
    KeyReplaced = "key-replaced" breaks "R21";
    /// A new member's key counts although no site has vouched for it.
    UnvouchedKey = "unvouched-key" breaks "R21";
    /// A member takes part although the ledger has a wrong key for it.
    WrongKeyIgnored = "wrong-key-ignored" breaks "R21";
    /// A snapshot drops the members' keys.
    SnapshotDropsKeys = "snapshot-drops-keys" breaks "R21";
    /// An unanswered renewal is not retried before the next period.
    NoRetry = "no-retry" breaks "S1";
    /// The answer to a renewal counts from the send time of a later retry.
    CountedFromRetry = "counted-from-retry" breaks "S1";
    /// A voter that has reconnected waits for the next periodic renewal.
    NoRenewalAfterReconnect = "no-renewal-after-reconnect" breaks "S1";
    /// The store's limit grows before the ledger has the new ceiling.
    LimitBeforeCeiling = "limit-before-ceiling" breaks "D1";
    /// A copy is promoted however far it is behind.
    LossUnchecked = "loss-unchecked" breaks "D2";
    /// A store that was promoted by hand stays a primary.
    StrayPrimaryStays = "stray-primary-stays" breaks "D3";
    /// A planned move does not wait for the old primary's final position.
    MoveBeforeEnd = "move-before-end" breaks "D4";
    /// A copy's writes beyond a fork count as part of the primary's history.
    ForkIgnored = "fork-ignored" breaks "D5";
    /// The primary stops waiting for a copy that the ledger still calls synchronous.
    WaitEndsFirst = "wait-ends-first" breaks "D6";
    /// A copy counts as synchronous before it has caught up.
    JoinsWhileBehind = "joins-while-behind" breaks "D6";
    /// A late report replaces a newer one.
    LateReportCounts = "late-report-counts" breaks "D6";
    /// A diverged copy follows the primary, and is overwritten.
    DivergedFollows = "diverged-follows" breaks "D7";
    /// A diverged copy is promoted without an operator.
    DivergedPromoted = "diverged-promoted" breaks "D8";
    /// The old memory of a voter that was cut off verifies a copy.
    StaleMarkCounts = "stale-mark-counts" breaks "D9";
    /// A copy is not compared with the position that the voters remember.
    MarkIgnored = "mark-ignored" breaks "D9";
    /// A copy is trusted although no voter remembers its position.
    ForgottenCopyTrusted = "forgotten-copy-trusted" breaks "D9";
    /// A standby's offset counts although it has written the end of its log itself.
    LocalLogTrusted = "local-log-trusted" breaks "D10";
    /// A standby stays synchronous although two servers use its name.
    DuplicateNameTrusted = "duplicate-name-trusted" breaks "O4";
    /// Commits keep waiting for a name whose standby lacks what was acknowledged.
    FalseAcknowledgementTrusted = "false-acknowledgement-trusted" breaks "O4";
    /// A standby is promoted although it lacks what was acknowledged in its name.
    AcknowledgementUnchecked = "acknowledgement-unchecked" breaks "O4";
    /// DRBD goes on alone while the ledger still calls its peer synchronous.
    ThawsBeforeDrop = "thaws-before-drop" breaks "B1";
    /// A period alone begins at the offset that the peer has.
    AloneAtSameOffset = "alone-at-same-offset" breaks "B2";
    /// A disk that has not met its peer since it was attached is promoted.
    StaleDiskPromoted = "stale-disk-promoted" breaks "B3";
    /// A disk still counts as having met its peer after it was detached.
    ConfirmationSurvivesDetach = "confirmation-survives-detach" breaks "B3";
    /// A frozen primary is thawed after its lease.
    ThawsWithoutLease = "thaws-without-lease" breaks "B4";
    /// Answers do not name tickets that are being revoked by force.
    ForcedRevokeNotNamed = "forced-revoke-not-named" breaks "forced revoke";
    /// In a forced revoke, a voter fences the ticket without waiting for the promise time.
    ForcedRevokeAtOnce = "forced-revoke-at-once" breaks "forced revoke";
    /// A session that supersedes another does not count as promised from its opening.
    OpeningNotPromised = "opening-not-promised" breaks "supersession";
    /// An expired lease suffices although the policy requires proof from a fence device.
    LapseIsProof = "lapse-is-proof" breaks "fence proof";
    /// The clock audit finds no wrong rate.
    AuditBlind = "audit-blind" breaks "S4";
    /// A repaired clock stays distrusted.
    DistrustLatches = "distrust-latches" breaks "S4";
    /// The clock audit compares readings from different machines or boots.
    ClockIdIgnored = "clock-id-ignored" breaks "S4";
    /// Separate pauses count as a wrong rate.
    PausesAddUp = "pauses-add-up" breaks "S4";
    /// The services run on after a pause although no majority has granted a renewal since.
    PauseIgnored = "pause-ignored" breaks "S4";
    /// A pause shortens the lease even after a majority has granted a new renewal.
    PauseNeverOutlived = "pause-never-outlived" breaks "S4";
    /// The holder does not shorten the promise time by the bound on clock drift.
    HolderTimeUnscaled = "holder-time-unscaled" breaks "I1";
    /// A configuration in which stopping does not fit into the lease is accepted.
    StopDoesNotFit = "stop-does-not-fit" breaks "I2";
    /// A configuration in which lost renewals cost the lease is accepted.
    LossesDoNotFit = "losses-do-not-fit" breaks "I3";
    /// A configuration whose elections outlast the promises is accepted.
    ElectionDoesNotFit = "election-does-not-fit" breaks "I5";
}

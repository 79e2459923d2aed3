//! Mutants: bugs that a test can switch on. Each breaks one rule or inequality of docs/protocol.md
//! in the function of `rules.rs` that keeps it. The model checker or the simulator must find each
//! one (`tests/proof/mutants`, docs/safety.md).
//!
//! Without the feature `mutants`, [`is_active`] is false at compile time, so no installed program
//! contains a mutant. The switch is global, because each mutant is tested in its own process.

/// Whether this build has mutants.
pub const ENABLED: bool = cfg!(feature = "mutants");

/// Defines a crate's mutants: the type `Bug`, and the functions `activate` and `is_active`.
#[macro_export]
macro_rules! bugs {
    ($($(#[doc = $doc:literal])+ $name:ident = $word:literal breaks $rule:literal;)+) => {
        /// The bug of one mutant.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Bug { $($(#[doc = $doc])+ $name,)+ }

        impl Bug {
            /// All of them, in the order of the rules.
            pub const ALL: &[Bug] = &[$(Bug::$name,)+];

            /// Its name on the command line.
            pub fn word(self) -> &'static str {
                match self { $(Bug::$name => $word,)+ }
            }
            /// The rule or inequality that it breaks.
            pub fn rule(self) -> &'static str {
                match self { $(Bug::$name => $rule,)+ }
            }
            /// What it does.
            pub fn words(self) -> &'static str {
                match self { $(Bug::$name => concat!($($doc),+).trim_ascii(),)+ }
            }
        }

        /// The number of the active bug plus one, or zero.
        static ACTIVE: ::std::sync::atomic::AtomicU8 = ::std::sync::atomic::AtomicU8::new(0);

        /// Switches this bug on, and the previous one off. It needs the feature `mutants`.
        pub fn activate(bug: Option<Bug>) {
            ACTIVE.store(bug.map_or(0, |bug| bug as u8 + 1), ::std::sync::atomic::Ordering::SeqCst);
        }

        /// Whether this bug is switched on.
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
    /// A voter promises a T that is larger than any that is durable.
    PromisedBeforeDurable = "promised-before-durable" breaks "R1";
    /// A voter votes while its timer still runs.
    VotesEarly = "votes-early" breaks "R2";
    /// A vote leaves before it is durable.
    VoteHeardFirst = "vote-heard-first" breaks "R2";
    /// A voter promises a session that it has voted to fence.
    PromiseAfterVote = "promise-after-vote" breaks "R3";
    /// A vote is written down without the registry under which it was given.
    VoteWithoutRegistry = "vote-without-registry" breaks "R3";
    /// A restarted voter votes at once.
    NoQuarantine = "no-quarantine" breaks "R4";
    /// An older copy of a store takes part.
    OlderStoreTakesPart = "older-store-takes-part" breaks "R5c";
    /// A store that was admitted over a standing connection is not looked after until the next one.
    AdmittedUnseen = "admitted-unseen" breaks "R5b";
    /// A copy that was found out does not know it any more after its next start.
    FoundOutForgotten = "found-out-forgotten" breaks "R5d";
    /// What a member said before its store was lost counts against the store that came after it.
    LateWordsCount = "late-words-count" breaks "R5b";
    /// What comes over a connection before a hello did is acted on.
    HeardWithoutHello = "heard-without-hello" breaks "R5b";
    /// A failed write counts as done.
    WriteErrorIgnored = "write-error-ignored" breaks "R6";
    /// A member votes for each who asks, in the same Raft term.
    TwoVotesInARaftTerm = "two-votes-in-a-raft-term" breaks "R7";
    /// A candidate whose log lacks committed entries is voted for.
    ShortLogElected = "short-log-elected" breaks "R7";
    /// An entry of an older Raft term becomes final by being counted.
    OlderRaftTermCounted = "older-raft-term-counted" breaks "R7";
    /// What the leader alone has is final.
    LeaderAloneCommits = "leader-alone-commits" breaks "R7";
    /// Entries are taken although those before them differ.
    GapAppended = "gap-appended" breaks "R7";
    /// A leader answers a read without asking whether it still leads.
    ReadAtOnce = "read-at-once" breaks "R7";
    /// A leader that hears nobody goes on leading.
    DeafLeaderStays = "deaf-leader-stays" breaks "R7";
    /// Whoever hears no leader opens a Raft term without asking first.
    NoPreVote = "no-pre-vote" breaks "R7";
    /// A majority of the founders is enough for the first leader.
    FoundedByAMajority = "founded-by-a-majority" breaks "R7";
    /// One fence vote is enough to expire a session.
    OneVoteExpires = "one-vote-expires" breaks "R8";
    /// A ticket is granted while it has a holder.
    GrantedWhileHeld = "granted-while-held" breaks "R9";
    /// A session's expiry is decided first, the grants that follow from it afterwards.
    ExpiryAlone = "expiry-alone" breaks "R10";
    /// Voters change again at once.
    VotersChangeAtOnce = "voters-change-at-once" breaks "R11";
    /// Voters change again before the last change is committed.
    TwoChangesOpen = "two-changes-open" breaks "R11";
    /// A lease counts from when its answer came, not from when it was asked for.
    CountedFromReceipt = "counted-from-receipt" breaks "R12";
    /// The lease of one voter is enough.
    OneAnswerIsEnough = "one-answer-is-enough" breaks "R12";
    /// Leases are counted over the voters that the holder knows, whatever answers say.
    NewerVotersIgnored = "newer-voters-ignored" breaks "R12";
    /// A configuration that was overtaken before it was final is waited for, for good.
    OvertakenAwaited = "overtaken-awaited" breaks "R12";
    /// What was revoked by force is named no more once that is final, though its site may not know.
    RevokeForgotten = "revoke-forgotten" breaks "R3";
    /// What is being revoked by force is started again while the site's own log does not show it.
    StartedDuringRevoke = "started-during-revoke" breaks "R13";
    /// A site runs what it is only named as the successor for.
    RunsWhenNamed = "runs-when-named" breaks "R13";
    /// A site runs on when its lease ends.
    RunsOn = "runs-on" breaks "R14";
    /// The guard is told of a later deadline.
    GuardToldLate = "guard-told-late" breaks "R14";
    /// A node renews although it cannot stop things.
    RenewsUnable = "renews-unable" breaks "R15";
    /// The time left at the coordinator counts in full on a node's own clock.
    DelegatedUnscaled = "delegated-unscaled" breaks "R16";
    /// A ticket is released when it is told to stop, not when it has stopped.
    ReleasedRunning = "released-running" breaks "R17";
    /// A term whose release was asked for runs again when the handover is called off.
    ReleasedRunsAgain = "released-runs-again" breaks "R17";
    /// The runner is told another term than the granted one.
    OtherTermTold = "other-term-told" breaks "R18";
    /// A member that has moved to another node of its site goes on answering on the first one.
    AnswersTwice = "answers-twice" breaks "R19";
    /// One site renews the session of another.
    SpeaksForOthers = "speaks-for-others" breaks "R20";
    /// A member that was removed is heard as one that nobody knows yet.
    RemovedIsHeard = "removed-is-heard" breaks "R20";
    /// Anybody with a certificate can lead under a number that is not in use yet.
    UnknownIsHeard = "unknown-is-heard" breaks "R20";
    /// A removed member is believed when it says that another one was removed.
    RemovedJudges = "removed-judges" breaks "R20";
    /// A member is believed when it says how far another's store has come.
    SightedForOthers = "sighted-for-others" breaks "R20";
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
    /// Answers do not name tickets that are being revoked by force.
    ForcedRevokeNotNamed = "forced-revoke-not-named" breaks "forced revoke";
    /// A ticket being revoked by force is fenced without waiting T from when it was named.
    ForcedRevokeAtOnce = "forced-revoke-at-once" breaks "forced revoke";
    /// A session that supersedes another does not count as promised from its opening.
    OpeningNotPromised = "opening-not-promised" breaks "supersession";
    /// A lapse is proof enough where the policy asks for a device's.
    LapseIsProof = "lapse-is-proof" breaks "fence proof";
    /// The clock audit finds nothing.
    AuditBlind = "audit-blind" breaks "clock audit";
    /// The holder takes T as its own time, not scaled by the clocks' bound.
    HolderTimeUnscaled = "holder-time-unscaled" breaks "I1";
    /// A configuration in which stopping does not fit into the lease is accepted.
    StopDoesNotFit = "stop-does-not-fit" breaks "I2";
    /// A configuration in which lost renewals cost the lease is accepted.
    LossesDoNotFit = "losses-do-not-fit" breaks "I3";
    /// A configuration whose elections outlast the promises is accepted.
    ElectionDoesNotFit = "election-does-not-fit" breaks "I5";
}

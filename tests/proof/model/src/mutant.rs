//! Deliberate bugs in the model's glue around the real code. Each breaks one rule, and the checker
//! must detect all of them for its results to mean anything.

use crate::catalog::AnyModelScope;

macro_rules! mutants {
    ($(
        $(#[doc = $doc:literal])+
        $name:ident = $cli_name:literal in $scope:literal, $rule:literal;
    )+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Mutant { $($(#[doc = $doc])+ $name,)+ }

        impl Mutant {
            pub const ALL: &[Mutant] = &[$(Mutant::$name,)+];

            /// The value for `--mutant`.
            pub fn cli_name(self) -> &'static str {
                match self { $(Mutant::$name => $cli_name,)+ }
            }
            /// The protocol rule that the mutant breaks.
            pub fn rule(self) -> &'static str {
                match self { $(Mutant::$name => $rule,)+ }
            }
            /// The name of the scope that must detect the mutant.
            pub fn scope(self) -> &'static str {
                match self { $(Mutant::$name => $scope,)+ }
            }
            /// The variant's doc comment.
            pub fn description(self) -> &'static str {
                match self { $(Mutant::$name => concat!($($doc),+).trim_ascii(),)+ }
            }
        }
    };
}

mutants! {
    /// The holder uses T as its lease without scaling it by the drift bound.
    HolderTimeUnscaled = "holder-time-unscaled" in "lapse", "I1";
    /// The holder counts its lease from the response's arrival instead of from the request.
    CountedFromReceipt = "counted-from-receipt" in "network", "R12";
    /// A clock is slower than the drift bound allows, which breaks an assumption.
    ClockBeyondBound = "clock-beyond-bound" in "lapse", "I1";
    /// The guard sleeps while the agent is frozen.
    GuardFrozenToo = "guard-frozen-too" in "pause", "R14";
    /// A restarted voter votes at once.
    NoQuarantine = "no-quarantine" in "restart", "R2, R4";
    /// A restarted voter has forgotten its votes.
    VotesForgotten = "votes-forgotten" in "restart", "R3";
    /// The quarantine lasts the current T instead of the largest T ever promised.
    QuarantineUsesCurrentPromise = "present-quarantine" in "timing", "R1, R2";
    /// The leader puts in a vote that was never given.
    ForgedVote = "forged-vote" in "lapse", "R8";
    /// A restored older disk takes part.
    OldDiskTakesPart = "old-disk-takes-part" in "disks", "R5c";
    /// A wiped voter returns under its old member id.
    WipedVoterKeepsId = "wiped-keeps-number" in "disks", "R5a";
    /// Stopping is confirmed when it is ordered, not when it is done.
    StopConfirmedEarly = "confirmed-too-early" in "planned-move", "R17";
    /// Renewal responses omit the tickets that are being revoked by force.
    ForcedRevokeOmitted = "not-named" in "forced-revoke", "One ticket of a live session";
    /// A voter fences a ticket without waiting T after announcing its forced revoke.
    ForcedRevokeWaitSkipped = "named-too-shortly" in "forced-revoke", "One ticket of a live \
         session";
    /// The guard extends a pinned ticket with all others.
    PinIgnored = "pin-ignored" in "forced-revoke", "PINNED";
    /// A voter does not count a new session as promised from its opening.
    OpeningNotPromised = "opening-not-promised" in "coordinator",
        "A session that a minority has fenced";
    /// A fence device reports a running node as powered off.
    FalseProof = "false-proof" in "device-proof", "R2";
    /// Voters change again without waiting T.
    VoterChangeWaitSkipped = "change-at-once" in "voters", "R11";
    /// Renewal responses omit the newest configuration.
    ConfigIndexOmitted = "configuration-not-named" in "voters", "R12";
    /// Two voters change in one step.
    TwoVoterChangesAtOnce = "two-at-once" in "voters", "R11";
    /// A node counts its delegated lease from the response's arrival.
    DelegatedFromArrival = "delegated-from-arrival" in "delegation", "R16";
    /// An election vote is sent before it is durable.
    VoteSentBeforeSync = "raft-term-vote-heard-first" in "ledger-votes", "DURABLE FIRST";
    /// A follower acknowledges entries before they are durable.
    AppendAckedBeforeSync = "append-answered-first" in "ledger-crash", "DURABLE FIRST";
    /// Records are reported as durable when they are written.
    WrittenIsDurable = "written-is-durable" in "ledger-crash", "R6";
    /// A restarted member has forgotten whom it voted for.
    RaftTermVoteForgotten = "raft-term-vote-forgotten" in "ledger-votes", "R7";
    /// The disk persists records out of order.
    JournalReordered = "journal-reordered" in "ledger-crash", "R6";
    /// A response to an older round is counted for the newest round.
    StaleRoundAccepted = "answer-paired-wrong" in "ledger-read", "R7";
    /// A snapshot lacks the effect of its last entry.
    SnapshotMissesLastEntry = "snapshot-of-less" in "ledger-snapshot", "R7";
    /// A restarted voter's registry is older than its fence vote, so it promises a session that the
    /// fenced one had superseded.
    RegistryBehindVote = "registry-behind-vote" in "restart-on-ledger", "R3";
}

impl Mutant {
    pub fn find_by_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|m| m.cli_name() == name)
    }
    /// # Panics
    ///
    /// Panics if the mutant table names an unknown scope.
    pub fn detecting_scope(self) -> AnyModelScope {
        AnyModelScope::find_by_name(self.scope()).expect("the table names scopes that exist")
    }
}

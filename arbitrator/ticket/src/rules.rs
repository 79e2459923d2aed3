//! The rules of docs/protocol.md, with one function for each decision that depends on a rule.
//!
//! A function's name begins with the rule that it keeps. The mutants that break that rule are
//! switched on here and nowhere else in the core. So a search for `R3` or `r3_` finds the text, the
//! code and the mutants.
//!
//! [`is_active`] is false at compile time in every installed program. To read a rule as it runs
//! there, leave out the parts with `is_active`.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::data::{Certainty, CopyStep, Loss, MaxLoss};
use crate::entry::{Op, Proof, RegrantCondition};
use crate::holder::HolderCommand;
use crate::ids::{ConfigIndex, LogIndex, MemberId, MemberName, RaftTerm, StoreId, Term, TicketId};
use crate::mutants::{Bug, is_active};
use crate::quorum;
use crate::registry::Forgery;
use crate::time::{HolderTime, VoterTime};
use crate::timing::Timing;

// ----- a voter -------------------------------------------------------------------------------

/// A renewal sets the session's timer to T from now. The timer never goes back.
pub(crate) fn r1_promise_deadline(
    until: VoterTime,
    now: VoterTime,
    promise: Duration,
) -> VoterTime {
    if is_active(Bug::PromiseNotKept) { until } else { until.max(now + promise) }
}

/// A voter promises no T that is larger than the one on its disk.
pub(crate) fn r1_may_promise(promise: Duration, durable: Duration) -> bool {
    promise <= durable || is_active(Bug::PromisedBeforeDurable)
}

/// A voter may fence when both its quarantine and its timer have run out.
pub(crate) fn r2_earliest_vote_time(quarantine: VoterTime, timer: Option<VoterTime>) -> VoterTime {
    timer.filter(|_| !is_active(Bug::VotesEarly)).map_or(quarantine, |t| t.max(quarantine))
}

/// A vote is on disk before it is sent.
pub(crate) fn r2_vote_waits_for_disk() -> bool {
    !is_active(Bug::VoteSentBeforeDurable)
}

/// A voter never promises a session that it has fenced.
pub(crate) fn r3_refuses_renewal(fenced: bool) -> bool {
    fenced && !is_active(Bug::PromiseAfterVote)
}

/// A voter writes its commit index with each vote.
pub(crate) fn r3_vote_records_commit() -> bool {
    !is_active(Bug::VoteWithoutRegistry)
}

/// An open session keeps a list of its tickets that were revoked by force.
pub(crate) fn r3_remember_revoked(list: &mut BTreeSet<(TicketId, Term)>, grant: (TicketId, Term)) {
    if !is_active(Bug::RevokeForgotten) {
        list.insert(grant);
    }
}

/// After a start, a voter fences nothing for the largest T that it ever promised.
pub(crate) fn r4_quarantine_end(started: VoterTime, max_promise: Duration) -> VoterTime {
    if is_active(Bug::NoQuarantine) { started } else { started + max_promise }
}

/// The store age in a message counts only if the sender still uses that store.
pub(crate) fn r5b_is_current_store(configured: Option<StoreId>, presented: StoreId) -> bool {
    configured == Some(presented) || is_active(Bug::StaleStoreAgeCounts)
}

/// A store is tracked from its first message, also if it was admitted over an open connection.
pub(crate) fn r5b_tracks_new_store() -> bool {
    !is_active(Bug::AdmittedStoreUntracked)
}

/// A message that arrives before the sender's hello is dropped.
pub(crate) fn r5b_drops_message(before_hello: bool) -> bool {
    before_hello && !is_active(Bug::AcceptedWithoutHello)
}

/// One confirmation of a store is enough if the boot marker agrees, or if T has passed.
pub(crate) fn r5c_one_confirmation_is_enough(continued: bool, waited: bool) -> bool {
    continued || waited || is_active(Bug::OlderStoreTakesPart)
}

/// A voter confirms a peer's store only if the store's age has not decreased.
pub(crate) fn r5c_confirms_store(has_grown: bool) -> bool {
    has_grown || is_active(Bug::OlderStoreTakesPart)
}

/// A member that learns of a rollback of its store persists that fact.
pub(crate) fn r5d_records_rollback() -> bool {
    !is_active(Bug::RollbackForgotten)
}

// ----- the ledger ----------------------------------------------------------------------------

/// A member starts an election only after it has won the PreVote.
pub(crate) fn r7_may_campaign(won_pre_vote: bool) -> bool {
    won_pre_vote || is_active(Bug::NoPreVote)
}

/// A member votes for one candidate in each Raft term.
pub(crate) fn r7_may_vote_for(
    voted_for: Option<MemberId>,
    candidate: MemberId,
    leader: Option<MemberId>,
) -> bool {
    voted_for.is_none_or(|v| v == candidate)
        || (leader.is_none() && is_active(Bug::TwoVotesInARaftTerm))
}

/// A candidate's log must be at least as new as the voter's.
pub(crate) fn r7_log_is_up_to_date(
    candidate: (RaftTerm, LogIndex),
    local: (RaftTerm, LogIndex),
) -> bool {
    candidate >= local || is_active(Bug::ShortLogElected)
}

/// The first leader of a cluster needs the votes of all founders.
pub(crate) fn r7_needs_all_founders(last_index: LogIndex) -> bool {
    last_index <= LogIndex(1) && !is_active(Bug::FoundedByAMajority)
}

/// The leader commits what a majority has. Its own log is not enough.
pub(crate) fn r7_replicated_index(majority: Option<LogIndex>, local: LogIndex) -> Option<LogIndex> {
    majority.max(is_active(Bug::LeaderAloneCommits).then_some(local))
}

/// Only an entry of the leader's own Raft term is committed by counting replicas.
pub(crate) fn r7_commits_by_count(entry: Option<RaftTerm>, current: RaftTerm) -> bool {
    entry == Some(current) || is_active(Bug::OlderRaftTermCounted)
}

/// A follower refuses entries if the entry before them differs from its own.
pub(crate) fn r7_logs_differ(local: Option<RaftTerm>, leader_term: RaftTerm) -> bool {
    local.is_some_and(|local| local != leader_term) && !is_active(Bug::GapAppended)
}

/// CheckQuorum: a leader steps down when it has not heard a majority in time.
pub(crate) fn r7_steps_down(quorum_until: VoterTime, now: VoterTime) -> bool {
    quorum_until <= now && !is_active(Bug::IsolatedLeaderStays)
}

/// ReadIndex: a read waits for a heartbeat round that a majority has answered.
pub(crate) fn r7_confirmed_round<R: Ord>(majority: Option<R>, local: R) -> Option<R> {
    majority.max(is_active(Bug::ReadAtOnce).then_some(local))
}

/// An expiry needs the fence votes of a majority.
pub(crate) fn r8_has_enough_votes<'a>(
    voters: &BTreeSet<MemberId>,
    voted: impl ExactSizeIterator<Item = &'a MemberId>,
) -> bool {
    (is_active(Bug::OneVoteExpires) && voted.len() > 0) || quorum::has_majority(voters, voted)
}

/// A ticket that has a holder is not granted.
pub(crate) fn r9_refuses_grant(held: bool) -> bool {
    held && !is_active(Bug::GrantedWhileHeld)
}

/// The grants that follow from an expiry go into the same entry.
pub(crate) fn r10_add_grants(entry: &mut Vec<Op>, grants: impl FnOnce() -> Vec<Op>) {
    if !is_active(Bug::ExpiryAlone) {
        entry.extend(grants());
    }
}

/// A change of the configuration waits until the last one is committed.
pub(crate) fn r11_has_uncommitted_change(last: ConfigIndex, commit: LogIndex) -> bool {
    last.0 > commit.0 && !is_active(Bug::TwoChangesOpen)
}

/// A change of voters waits for T after the last one. `wait` is what is left of T.
pub(crate) fn r11_is_change_too_soon(wait: Duration) -> bool {
    !wait.is_zero() && !is_active(Bug::VotersChangeAtOnce)
}

// ----- a holder ------------------------------------------------------------------------------

/// A lease counts from when the renewal was sent.
pub(crate) fn r12_lease_start(sent_at: HolderTime, received_at: HolderTime) -> HolderTime {
    if is_active(Bug::CountedFromReceipt) { received_at } else { sent_at }
}

/// The deadline is the latest time that the leases of a majority reach.
pub(crate) fn r12_lease_deadline(
    majority: Option<HolderTime>,
    leases: impl Iterator<Item = HolderTime>,
) -> Option<HolderTime> {
    if is_active(Bug::OneAnswerIsEnough) { leases.max() } else { majority }
}

/// The deadline does not advance while a response names a configuration that the holder lacks.
pub(crate) fn r12_awaits_configuration(reported: ConfigIndex, local: ConfigIndex) -> bool {
    reported > local && !is_active(Bug::NewerVotersIgnored)
}

/// Up to its commit index, the holder's own ledger says which configurations exist.
pub(crate) fn r12_is_covered_by_local_commit(reported: ConfigIndex, commit: LogIndex) -> bool {
    reported.0 <= commit.0 && !is_active(Bug::OvertakenAwaited)
}

/// A ticket is not started during its forced revoke.
pub(crate) fn r13_refuses_start(revoking: bool) -> bool {
    revoking && !is_active(Bug::StartedDuringRevoke)
}

/// The successor in a handover only prepares. It does not have the grant yet.
pub(crate) fn r13_successor_commands(
    ticket: TicketId,
    term: Option<Term>,
) -> impl Iterator<Item = HolderCommand> {
    let run = term.filter(|_| is_active(Bug::SuccessorRunsEarly));
    std::iter::once(HolderCommand::Prepare { ticket })
        .chain(run.map(|term| HolderCommand::Run { ticket, term }))
}

/// The services begin to stop at `stop_at`, which is D − W − B.
pub(crate) fn r14_must_stop(now: HolderTime, stop_at: HolderTime) -> bool {
    now >= stop_at && !is_active(Bug::RunsPastLease)
}

/// The guard gets the holder's deadline, and no later one.
pub(crate) fn r14_guard_deadline(deadline: HolderTime, timing: &Timing) -> HolderTime {
    if is_active(Bug::GuardToldLate) { deadline + timing.renew_interval } else { deadline }
}

/// A site renews only while it can stop its services.
pub(crate) fn r15_may_renew(can_stop: bool) -> bool {
    can_stop || is_active(Bug::RenewsWhileUnableToStop)
}

/// Another node shortens the time left by the error of both clocks.
pub(crate) fn r16_delegated_lease_time(remaining: Duration, rho_ppm: u32) -> Duration {
    if is_active(Bug::DelegatedUnscaled) {
        remaining
    } else {
        Timing::discount_drift_ppm(rho_ppm, remaining)
    }
}

/// A holder releases a ticket only after its services have stopped.
pub(crate) fn r17_may_release(stopped: bool) -> bool {
    stopped || is_active(Bug::ReleasedRunning)
}

/// Nothing runs under a term again once the holder has asked for its release.
pub(crate) fn r17_has_term_ended(release_requested: bool) -> bool {
    release_requested && !is_active(Bug::ReleasedRunsAgain)
}

/// The command to run carries the term of the grant.
pub(crate) fn r18_run_command(ticket: TicketId, granted: Term) -> HolderCommand {
    HolderCommand::Run {
        ticket,
        term: Term(granted.0 + u64::from(is_active(Bug::RunsWithWrongTerm))),
    }
}

/// A node answers for its site only until the time that its ring guarantees.
pub(crate) fn r19_may_respond(now: HolderTime, until: Option<HolderTime>) -> bool {
    until.is_none_or(|until| now < until) || is_active(Bug::AnswersTwice)
}

// ----- authorization --- ----------------------------------------------------------------------

/// A site may act only for its own sessions.
pub(crate) fn r20_may_act_for(sender: &MemberName, owner: &MemberName) -> bool {
    sender == owner || is_active(Bug::SpeaksForOthers)
}

/// A member reports only the age of its own store.
pub(crate) fn r20_may_report_store_age(sender: &MemberName, owner: &MemberName) -> bool {
    sender == owner || is_active(Bug::ReportsForeignStoreAge)
}

/// The messages of a removed member are dropped.
pub(crate) fn r20_accepts_removed_sender() -> bool {
    is_active(Bug::RemovedSenderAccepted)
}

/// Only a member may say that another member's store or membership has ended.
pub(crate) fn r20_may_reject_peer(is_member: bool) -> bool {
    is_member || is_active(Bug::RemovedMemberTrusted)
}

/// An unknown sender may be a new member if a peer reports a newer configuration. It may also be
/// one while no known member leads, unless its name was removed.
pub(crate) fn r20_may_be_new_member(newer_reported: bool, has_leader: bool, removed: bool) -> bool {
    newer_reported || (!has_leader && !removed) || is_active(Bug::UnknownSenderAccepted)
}

/// An operation counts only with the signature that it needs.
pub(crate) fn r21_require_signature(signed: bool, forgery: Forgery) -> Result<(), Forgery> {
    let mutant = match forgery {
        Forgery::SessionOpen => Bug::UnsignedOpening,
        Forgery::SessionClose => Bug::UnsignedClosing,
        Forgery::Release => Bug::UnsignedRelease,
        Forgery::Vote => Bug::UnsignedVote,
        Forgery::PowerOff => Bug::UnsignedDown,
        Forgery::SecondKey => Bug::KeyReplaced,
        Forgery::NewKey => Bug::UnvouchedKey,
    };
    if signed || is_active(mutant) { Ok(()) } else { Err(forgery) }
}

/// A signature counts only if it verifies.
pub(crate) fn r21_accepts_signature(valid: bool) -> bool {
    valid || is_active(Bug::AnySignatureCounts)
}

/// A signed opening counts once, because it names the signer's previous session.
pub(crate) fn r21_opening_is_fresh(names_last_session: bool) -> bool {
    names_last_session || is_active(Bug::OpeningReplayed)
}

/// Only the member that opened a session may supersede it. The same name is not enough.
pub(crate) fn r21_may_supersede(owner: Option<MemberId>, signer: MemberId) -> bool {
    owner == Some(signer) || is_active(Bug::NamesakeInherits)
}

/// Only the vote of a site proves a power-off.
pub(crate) fn r21_vote_proves_power_off(by_site: bool) -> bool {
    by_site || is_active(Bug::AnyBasisCounts)
}

/// A voter skips its timer only for a proof of power-off that a site has signed.
pub(crate) fn r21_accepts_power_off(signed_by_site: bool) -> bool {
    signed_by_site || is_active(Bug::UnsignedRequest)
}

/// A member participates only if the ledger lists the member's real key under its ID.
pub(crate) fn r21_may_participate(key_is_own: bool) -> bool {
    key_is_own || is_active(Bug::WrongKeyIgnored)
}

/// A member accepts a snapshot only if it has all keys that the member knows.
pub(crate) fn r21_accepts_snapshot(keeps_keys: bool) -> bool {
    keeps_keys || is_active(Bug::SnapshotDropsKeys)
}

// ----- special cases -------------------------------------------------------------------------

/// Each renewal response lists the tickets that it does not extend.
pub(crate) fn forced_revoke_exclusions(
    revoking: BTreeSet<(TicketId, Term)>,
) -> Vec<(TicketId, Term)> {
    if is_active(Bug::ForcedRevokeNotNamed) { Vec::new() } else { revoking.into_iter().collect() }
}

/// The timer of a single ticket runs for T after the voter stopped extending that ticket.
pub(crate) fn forced_revoke_deadline(
    started_at: VoterTime,
    max_promise: Duration,
) -> Option<VoterTime> {
    (!is_active(Bug::ForcedRevokeAtOnce)).then(|| started_at + max_promise)
}

/// A new session counts as promised for T from its opening.
pub(crate) fn supersession_promise_deadline(
    opened: VoterTime,
    promise: Duration,
) -> Option<VoterTime> {
    (!is_active(Bug::OpeningNotPromised)).then(|| opened + promise)
}

/// A stronger proof also satisfies a policy that requires a weaker one.
pub(crate) fn fence_proof_suffices(required: RegrantCondition, proof: Proof) -> bool {
    let suffices = match required {
        RegrantCondition::Lapse => true,
        RegrantCondition::Fenced => matches!(proof, Proof::Fenced | Proof::Operator),
        RegrantCondition::Operator => proof == Proof::Operator,
    };
    suffices || is_active(Bug::LapseIsProof)
}

/// A node distrusts its own clock when the clocks of a majority have gone ahead of it.
pub(crate) fn clock_audit_distrusts_local_clock<'a>(
    voters: &BTreeSet<MemberId>,
    ahead: impl Iterator<Item = &'a MemberId>,
) -> bool {
    quorum::has_majority(voters, ahead) && !is_active(Bug::AuditBlind)
}

// ----- inequalities --------------------------------------------------------------------------

/// H = T (1−ρ)/(1+ρ) − g.
pub(crate) fn i1_holder_time(promise: Duration, timing: &Timing) -> Duration {
    let scaled =
        if is_active(Bug::HolderTimeUnscaled) { promise } else { timing.discount_drift(promise) };
    scaled.saturating_sub(timing.slack)
}

/// The time to stop the services or reset the machine fits into H.
pub(crate) fn i2_stop_fits(stop: Duration, holder_time: Duration) -> bool {
    stop <= holder_time || is_active(Bug::StopDoesNotFit)
}

/// The time of k lost renewals fits into H − W − B.
pub(crate) fn i3_losses_fit(losses: Duration, budget: Duration) -> bool {
    losses <= budget || is_active(Bug::LossesDoNotFit)
}

/// An election and two round trips take less than T.
pub(crate) fn i5_election_fits(timing: &Timing) -> bool {
    timing.election_timeout + 2 * timing.rtt_max < timing.promise
        || is_active(Bug::ElectionDoesNotFit)
}

// ----- data ----------------------------------------------------------------------------------

/// The ledger has a ceiling before the store may write up to it.
pub(crate) fn d1_commit_before_raising_limit(
    commit: Option<CopyStep>,
    raises_limit: bool,
) -> Option<CopyStep> {
    commit.filter(|_| !(raises_limit && is_active(Bug::LimitBeforeCeiling)))
}

/// A copy is promoted only if it loses no more than is allowed. An estimate never counts as zero.
/// `recent`: the copy has all writes that are older than a `max-loss` in time.
pub(crate) fn d2_loss_is_allowed(loss: Loss, allowed: MaxLoss, recent: bool) -> bool {
    let within = match allowed {
        MaxLoss::Log(max) => max.count > 0 && loss.amount.count <= max.count,
        MaxLoss::Time(..) => recent,
    };
    let is_lossless = loss.amount.count == 0 && loss.certainty == Certainty::Bound;
    is_lossless || within || is_active(Bug::LossUnchecked)
}

/// A primary that the ledger has not allowed is demoted, unless the agent may still adopt it.
pub(crate) fn d3_must_demote(decided: bool) -> bool {
    decided && !is_active(Bug::StrayPrimaryStays)
}

/// A planned move waits until the old primary has ended and the successor has reached that end.
pub(crate) fn d4_has_all_writes(ended: bool, offset: u64, end: u64) -> bool {
    (ended || is_active(Bug::MoveBeforeEnd)) && offset >= end
}

/// A copy shares the primary's history only up to the fork.
pub(crate) fn d5_shared_offset(copy: u64, fork: u64) -> u64 {
    if is_active(Bug::ForkIgnored) { copy } else { copy.min(fork) }
}

/// A copy leaves the ledger's synchronous set before the primary stops waiting for it.
pub(crate) fn d6_commit_before_changing_wait(
    commit: Option<CopyStep>,
    changes_wait: bool,
) -> Option<CopyStep> {
    commit.filter(|_| !(changes_wait && is_active(Bug::WaitEndsFirst)))
}

/// A copy joins the synchronous set only when it has every write from before the primary started to
/// wait for it.
pub(crate) fn d6_may_become_synchronous(offset: u64, barrier: u64) -> bool {
    offset >= barrier || is_active(Bug::JoinsWhileBehind)
}

/// A site's operation counts only if it follows the site's last one.
pub(crate) fn d6_is_current_revision(after: u64, revision: u64) -> bool {
    after == revision || is_active(Bug::LateReportCounts)
}

/// A diverged copy follows no primary, because some stores would silently overwrite it.
pub(crate) fn d7_may_follow(diverged: bool) -> bool {
    !diverged || is_active(Bug::DivergedFollows)
}

/// Only an operator promotes a diverged copy.
pub(crate) fn d8_refuses_diverged() -> bool {
    !is_active(Bug::DivergedPromoted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mutant_sits_in_a_function_that_is_named_after_its_rule() {
        let (code, _) = include_str!("rules.rs").split_once("#[cfg(test)]").unwrap();
        // The simulator's disk breaks R6, because a core does no I/O.
        for bug in Bug::ALL.iter().filter(|bug| **bug != Bug::WriteErrorIgnored) {
            let prefix = bug.rule().to_lowercase().replace(' ', "_") + "_";
            let hook = format!("Bug::{bug:?}");
            let found: Vec<&str> = code.split(" fn ").filter(|f| f.contains(&hook)).collect();
            assert!(!found.is_empty(), "no rule switches {bug:?} on");
            assert!(found.iter().all(|f| f.starts_with(&prefix)), "{bug:?} is not in {prefix}*");
        }
    }
}

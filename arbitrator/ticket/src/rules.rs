//! The rules of docs/explanation/protocol.md, with one function for each decision that depends on a
//! rule.
//!
//! A function's name begins with the rule that it keeps. The mutants that break that rule are
//! switched on here and nowhere else in the core. So a search for `R3` or `r3_` finds the text, the
//! code and the mutants.
//!
//! [`is_active`] is false at compile time in every installed program. To read a rule as it runs
//! there, leave out the parts with `is_active`.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::data::{Certainty, CopyStep, Freshness, Loss, MaxLoss};
use crate::entry::{Op, Proof, RegrantCondition};
use crate::holder::HolderCommand;
use crate::ids::{
    ConfigIndex, LogIndex, MemberId, MemberName, RaftTerm, RenewalSeq, StoreId, Term, TicketId,
};
use crate::mutants::{Bug, is_active};
use crate::quorum;
use crate::registry::Forgery;
use crate::time::{ClockId, HolderTime, VoterTime};
use crate::timing::Timing;

/// A renewal extends the voter's promise to `promise` from now. It never shortens a promise that
/// already runs longer.
pub(crate) fn r1_promise_deadline(
    until: VoterTime,
    now: VoterTime,
    promise: Duration,
) -> VoterTime {
    if is_active(Bug::PromiseNotKept) { until } else { until.max(now + promise) }
}

/// A promise may not be longer than the maximum on the voter's disk, because the voter waits only
/// that long after a restart.
pub(crate) fn r1_promise_time(configured: Duration, durable: Duration) -> Duration {
    if is_active(Bug::PromisedBeforeDurable) { configured } else { configured.min(durable) }
}

/// A voter may fence when both its wait after a restart (`quarantine`) and its promise (`timer`)
/// have run out.
pub(crate) fn r2_earliest_vote_time(quarantine: VoterTime, timer: Option<VoterTime>) -> VoterTime {
    timer.filter(|_| !is_active(Bug::VotesEarly)).map_or(quarantine, |t| t.max(quarantine))
}

/// A fence vote must be on disk before it is sent, so that a restart cannot make the voter forget
/// it.
pub(crate) fn r2_vote_waits_for_disk() -> bool {
    !is_active(Bug::VoteSentBeforeDurable)
}

/// A voter never promises a session that it has fenced.
pub(crate) fn r3_refuses_renewal(fenced: bool) -> bool {
    fenced && !is_active(Bug::PromiseAfterVote)
}

/// A voter writes its commit index with each fence vote, so that a restart cannot take it back to a
/// registry from before the vote.
pub(crate) fn r3_persists_commit_index_with_vote() -> bool {
    !is_active(Bug::VoteWithoutRegistry)
}

/// An open session remembers the grants that it lost to forced revokes, so that later renewals
/// never extend them.
pub(crate) fn r3_remember_revoked_grant(
    list: &mut BTreeSet<(TicketId, Term)>,
    grant: (TicketId, Term),
) {
    if !is_active(Bug::RevokeForgotten) {
        list.insert(grant);
    }
}

/// A restarted voter has forgotten its promises, so it fences nothing for the longest time that it
/// has ever promised.
pub(crate) fn r4_quarantine_end(started: VoterTime, max_promise: Duration) -> VoterTime {
    if is_active(Bug::NoQuarantine) { started } else { started + max_promise }
}

/// The store counters in a message are recorded only if the message's member id belongs to the
/// store that the sender uses now.
pub(crate) fn r5b_is_current_store(configured: Option<StoreId>, presented: StoreId) -> bool {
    configured == Some(presented) || is_active(Bug::StaleStoreAgeCounts)
}

/// A member records the counters of a peer's store from that peer's first message as a member. It
/// must not wait for a hello, because a peer that was admitted over an open connection may send
/// none.
pub(crate) fn r5b_tracks_newly_admitted_store() -> bool {
    !is_active(Bug::AdmittedStoreUntracked)
}

/// A message that arrives before the sender's hello is dropped.
pub(crate) fn r5b_drops_message_before_hello(before_hello: bool) -> bool {
    before_hello && !is_active(Bug::AcceptedWithoutHello)
}

/// A restarted member normally needs all other voters to confirm its store. One is enough if the
/// boot marker shows that no record is missing, or if the promise time T has passed.
pub(crate) fn r5c_one_confirmation_is_enough(is_known_intact: bool, waited: bool) -> bool {
    is_known_intact || waited || is_active(Bug::OlderStoreTakesPart)
}

/// A voter confirms a peer's store only if the store's counters have not gone back.
pub(crate) fn r5c_confirms_store(has_grown: bool) -> bool {
    has_grown || is_active(Bug::OlderStoreTakesPart)
}

/// A member that learns that its store was rolled back writes this down, so that it stays out of
/// service after a restart.
pub(crate) fn r5d_persists_detected_rollback() -> bool {
    !is_active(Bug::RollbackForgotten)
}

/// An accusation counts only with the accused's own signature of a later age.
pub(crate) fn r5d_believes_accusation(is_proven: bool) -> bool {
    is_proven || is_active(Bug::UnprovenAccusationCounts)
}

/// After a boot, inherited tickets wait until the previous session's lease has ended.
pub(crate) fn r5e_awaits_previous_lease(has_booted: bool) -> bool {
    has_booted && !is_active(Bug::PreviousLeaseIgnored)
}

/// A store from another machine waits until that machine can no longer be part of a majority.
pub(crate) fn r5e_holds_back_store(has_moved: bool) -> bool {
    has_moved && !is_active(Bug::MovedStoreTakesPart)
}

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
pub(crate) fn r7_may_commit_by_replica_count(entry: Option<RaftTerm>, current: RaftTerm) -> bool {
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
pub(crate) fn r7_confirmed_read_round<R: Ord>(majority: Option<R>, local: R) -> Option<R> {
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
pub(crate) fn r10_add_grants_to_expiry_entry(
    entry: &mut Vec<Op>,
    grants: impl FnOnce() -> Vec<Op>,
) {
    if !is_active(Bug::ExpiryAlone) {
        entry.extend(grants());
    }
}

/// A change of the configuration waits until the last one is committed.
pub(crate) fn r11_has_uncommitted_change(last: ConfigIndex, commit: LogIndex) -> bool {
    last.0 > commit.0 && !is_active(Bug::TwoChangesOpen)
}

/// A change of voters must wait for the promise time T after the previous one. `wait` is the part
/// of that time that is left.
pub(crate) fn r11_is_change_too_soon(wait: Duration) -> bool {
    !wait.is_zero() && !is_active(Bug::VotersChangeAtOnce)
}

/// A lease counts from when the renewal was sent, because the voter's promise cannot have started
/// earlier.
pub(crate) fn r12_lease_start(sent_at: HolderTime, received_at: HolderTime) -> HolderTime {
    if is_active(Bug::CountedFromReceipt) { received_at } else { sent_at }
}

/// The lease ends as soon as fewer than a majority of the voters' leases still run.
pub(crate) fn r12_lease_deadline(
    majority: Option<HolderTime>,
    leases: impl Iterator<Item = HolderTime>,
) -> Option<HolderTime> {
    if is_active(Bug::OneAnswerIsEnough) { leases.max() } else { majority }
}

/// If a voter has reported a newer configuration than the holder has, the holder does not know what
/// a majority is. Its lease deadline must not advance until it has that configuration.
pub(crate) fn r12_awaits_configuration(reported: ConfigIndex, local: ConfigIndex) -> bool {
    reported > local && !is_active(Bug::NewerVotersIgnored)
}

/// The holder stops waiting for a reported configuration once its own ledger is committed that far.
/// If the configuration is not there by then, a new leader has overwritten it.
pub(crate) fn r12_is_covered_by_local_commit(reported: ConfigIndex, commit: LogIndex) -> bool {
    reported.0 <= commit.0 && !is_active(Bug::OvertakenAwaited)
}

/// A ticket is not started during its forced revoke.
pub(crate) fn r13_refuses_start(revoking: bool) -> bool {
    revoking && !is_active(Bug::StartedDuringRevoke)
}

/// The successor in a handover may only prepare the services, because it does not have the grant
/// yet.
pub(crate) fn r13_prepare_handover_successor(
    ticket: TicketId,
    term: Option<Term>,
) -> impl Iterator<Item = HolderCommand> {
    let run = term.filter(|_| is_active(Bug::SuccessorRunsEarly));
    std::iter::once(HolderCommand::Prepare { ticket })
        .chain(run.map(|term| HolderCommand::Run { ticket, term }))
}

/// The services begin to stop at `stop_at`, which is the lease deadline minus the watchdog timeout
/// and the stop budget (D − W − B).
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

/// A message waits for the disk only if it depends on a write.
pub(crate) fn s3_waits_for_disk(depends_on_write: bool) -> bool {
    depends_on_write || is_active(Bug::AllMessagesAwaitDisk)
}

/// A member with a slow disk keeps asking for entries.
pub(crate) fn s3_follows_ledger_in_memory() -> bool {
    !is_active(Bug::SlowFollowerStarves)
}

/// A leader with a stalled disk passes the leadership on, if the others can elect a successor.
pub(crate) fn s3_yields_leadership(others_can_elect: bool) -> bool {
    others_can_elect && !is_active(Bug::StalledLeaderStays)
}

/// When another node of the site is told how much of the lease is left, it shortens that time by
/// the worst drift of both nodes' clocks.
pub(crate) fn r16_delegated_lease_time(remaining: Duration, rho_ppm: u32) -> Duration {
    if is_active(Bug::DelegatedUnscaled) {
        remaining
    } else {
        Timing::shorten_for_drift_ppm(rho_ppm, remaining)
    }
}

/// A holder releases a ticket only after its services have stopped.
pub(crate) fn r17_may_release(stopped: bool) -> bool {
    stopped || is_active(Bug::ReleasedRunning)
}

/// Once the holder has asked to release a ticket, it never runs the services under that term again,
/// because the release may still be committed.
pub(crate) fn r17_has_term_ended(release_requested: bool) -> bool {
    release_requested && !is_active(Bug::ReleasedRunsAgain)
}

/// The command that starts the services carries the term of the grant, because routers and storage
/// use it to refuse a former holder.
pub(crate) fn r18_run_command(ticket: TicketId, granted: Term) -> HolderCommand {
    HolderCommand::Run {
        ticket,
        term: Term(granted.0 + u64::from(is_active(Bug::RunsWithWrongTerm))),
    }
}

/// At a site of many nodes, a node answers other members only before `until`. After that, another
/// node may be acting for the site.
pub(crate) fn r19_may_respond(now: HolderTime, until: Option<HolderTime>) -> bool {
    until.is_none_or(|until| now < until) || is_active(Bug::AnswersTwice)
}

/// A site may act only for its own sessions.
pub(crate) fn r20_may_act_for(sender: &MemberName, owner: &MemberName) -> bool {
    sender == owner || is_active(Bug::SpeaksForOthers)
}

/// A member may report the counters of its own store only.
pub(crate) fn r20_may_report_store_counters(sender: &MemberName, owner: &MemberName) -> bool {
    sender == owner || is_active(Bug::ReportsForeignStoreAge)
}

/// The messages of a removed member are dropped.
pub(crate) fn r20_accepts_removed_sender() -> bool {
    is_active(Bug::RemovedSenderAccepted)
}

/// A peer's claim that this member was removed or its store rolled back counts only if that peer is
/// a member itself.
pub(crate) fn r20_believes_rejection_by_peer(is_member: bool) -> bool {
    is_member || is_active(Bug::RemovedMemberTrusted)
}

/// A member believes in its removal once a majority of the other voters reports it.
pub(crate) fn r20_believes_removal(reports: usize, other_voters: usize) -> bool {
    reports * 2 > other_voters || is_active(Bug::OneReportRemoves)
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
        Forgery::NewKey | Forgery::KeyList => Bug::UnvouchedKey,
    };
    if signed || is_active(mutant) { Ok(()) } else { Err(forgery) }
}

/// A signature counts only if it verifies.
pub(crate) fn r21_accepts_signature(valid: bool) -> bool {
    valid || is_active(Bug::AnySignatureCounts)
}

/// A signed request to open a session must name the signer's latest session, so it cannot be
/// replayed.
pub(crate) fn r21_session_open_is_not_replayed(names_last_session: bool) -> bool {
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
pub(crate) fn r21_accepts_power_off_proof(signed_by_site: bool) -> bool {
    signed_by_site || is_active(Bug::UnsignedRequest)
}

/// A member participates only if the ledger lists the member's real key under its ID.
pub(crate) fn r21_may_participate(key_is_own: bool) -> bool {
    key_is_own || is_active(Bug::WrongKeyIgnored)
}

/// A member accepts a snapshot only if the snapshot contains all keys that the member already
/// knows.
pub(crate) fn r21_accepts_snapshot(keeps_keys: bool) -> bool {
    keeps_keys || is_active(Bug::SnapshotDropsKeys)
}

/// A retry does not wait for the end of the renewal period.
pub(crate) fn s1_renewal_time(periodic: HolderTime, retry: Option<HolderTime>) -> HolderTime {
    retry.filter(|_| !is_active(Bug::NoRetry)).map_or(periodic, |retry| retry.min(periodic))
}

/// An answer counts from the send time of the renewal that it names, which is `pending[answered]`.
/// The voter may never have received a later retry.
pub(crate) fn s1_send_time(
    pending: &VecDeque<(RenewalSeq, HolderTime)>,
    answered: usize,
) -> HolderTime {
    let index = if is_active(Bug::CountedFromRetry) { pending.len() - 1 } else { answered };
    pending[index].1
}

/// A voter gets a renewal as soon as it has connected.
pub(crate) fn s1_renews_after_reconnect(is_voter: bool) -> bool {
    is_voter && !is_active(Bug::NoRenewalAfterReconnect)
}

/// Each renewal response lists the tickets that it does not extend.
pub(crate) fn forced_revoke_unrenewed_grants(
    revoking: BTreeSet<(TicketId, Term)>,
) -> Vec<(TicketId, Term)> {
    if is_active(Bug::ForcedRevokeNotNamed) { Vec::new() } else { revoking.into_iter().collect() }
}

/// In a forced revoke, a voter may fence the ticket one full promise time after it stopped
/// extending that ticket.
pub(crate) fn forced_revoke_earliest_vote_time(
    started_at: VoterTime,
    max_promise: Duration,
) -> Option<VoterTime> {
    (!is_active(Bug::ForcedRevokeAtOnce)).then(|| started_at + max_promise)
}

/// A new session counts as promised from its opening, because it may inherit the running lease of
/// the session that it supersedes.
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

/// Readings of different clocks have no common origin.
pub(crate) fn s4_are_samples_comparable(earlier: ClockId, later: ClockId) -> bool {
    earlier == later || is_active(Bug::ClockIdIgnored)
}

/// A deviation was a pause if the ratio of the rates was provably lower just before or after it.
pub(crate) fn s4_disproves_rate(max_ratio_outside: u128, min_ratio_during: u128) -> bool {
    max_ratio_outside < min_ratio_during && !is_active(Bug::PausesAddUp)
}

/// `granted_by` has the voters that granted a renewal that was sent after the pause.
pub(crate) fn s4_has_lease_outlived_pause(
    voters: &BTreeSet<MemberId>,
    granted_by: &BTreeSet<MemberId>,
) -> bool {
    quorum::has_majority(voters, granted_by) && !is_active(Bug::PauseNeverOutlived)
}

/// Until the lease has outlived a pause, the services stop earlier by the length of that pause.
pub(crate) fn s4_stop_time_after_pause(stop_at: HolderTime, pause: Duration) -> HolderTime {
    if is_active(Bug::PauseIgnored) { stop_at } else { stop_at.minus(pause) }
}

/// A node distrusts its clock while the clocks of a majority run faster. A faster minority is
/// presumed to be at fault itself.
pub(crate) fn s4_distrusts_clock<'a>(
    voters: &BTreeSet<MemberId>,
    faster: impl Iterator<Item = &'a MemberId>,
    was_distrusted: bool,
) -> bool {
    (quorum::has_majority(voters, faster) && !is_active(Bug::AuditBlind))
        || (was_distrusted && is_active(Bug::DistrustLatches))
}

/// Returns the part of a promise that the holder may rely on: the promise time, less the drift of
/// both clocks and the slack. In docs/explanation/protocol.md, this is H = T (1−ρ)/(1+ρ) − g.
pub(crate) fn i1_usable_lease(promise: Duration, timing: &Timing) -> Duration {
    let scaled = if is_active(Bug::HolderTimeUnscaled) {
        promise
    } else {
        timing.shorten_for_drift(promise)
    };
    scaled.saturating_sub(timing.slack)
}

/// The time to stop the services and, failing that, reset the machine must fit into the usable
/// lease H.
pub(crate) fn i2_stop_time_fits_lease(stop: Duration, holder_time: Duration) -> bool {
    stop <= holder_time || is_active(Bug::StopDoesNotFit)
}

/// The blip budget must cover a cut of one renewal period, which costs a renewal at any phase.
pub(crate) fn i3_lost_renewal_fits_blip_budget(period: Duration, budget: Duration) -> bool {
    period <= budget || is_active(Bug::LossesDoNotFit)
}

/// An election and two round trips must take less than the promise time T, so that there is a
/// leader when a dead site's promises end.
pub(crate) fn i5_election_fits_promise_time(timing: &Timing) -> bool {
    timing.election_timeout + 2 * timing.rtt_max < timing.promise
        || is_active(Bug::ElectionDoesNotFit)
}

/// A new ceiling must be committed in the ledger before the primary may write up to it.
pub(crate) fn d1_commit_before_raising_write_limit(
    commit: Option<CopyStep>,
    raises_limit: bool,
) -> Option<CopyStep> {
    commit.filter(|_| !(raises_limit && is_active(Bug::LimitBeforeCeiling)))
}

/// A copy is promoted only if it loses no more than `allowed`. An estimated loss never counts as
/// zero. `recent` applies if `max-loss` is a duration, and means that the copy lacks no write older
/// than that.
pub(crate) fn d2_loss_is_allowed(loss: Loss, allowed: MaxLoss, recent: bool) -> bool {
    let within = match allowed {
        MaxLoss::Log(max) => max.count > 0 && loss.amount.count <= max.count,
        MaxLoss::Time(..) => recent,
    };
    let is_lossless = loss.amount.count == 0 && loss.certainty == Certainty::Bound;
    is_lossless || within || is_active(Bug::LossUnchecked)
}

/// A primary goes on alone only once the ledger has dropped its peer.
pub fn b1_may_write_alone(awaits_peer: bool) -> bool {
    !awaits_peer || is_active(Bug::ThawsBeforeDrop)
}

/// A period alone begins at an offset that the peer lacks.
pub fn b2_offset_when_alone(offset: u64) -> u64 {
    if is_active(Bug::AloneAtSameOffset) { offset } else { offset.saturating_add(1) }
}

/// A disk that is detached or out of date must meet its peer again.
pub fn b3_keeps_confirmation(is_up_to_date: bool) -> bool {
    is_up_to_date || is_active(Bug::ConfirmationSurvivesDetach)
}

/// Thawing a primary after its lease would acknowledge its waiting writes.
pub fn b4_may_thaw(has_lease: bool) -> bool {
    has_lease || is_active(Bug::ThawsWithoutLease)
}

/// A disk is promoted only if it has met its peer since it was attached. The last primary need not
/// have, if the ledger had dropped its peer.
pub(crate) fn b3_may_promote_disk(freshness: Freshness, was_primary_alone: bool) -> bool {
    let is_current = match freshness {
        Freshness::Confirmed => true,
        Freshness::Unconfirmed => was_primary_alone,
        Freshness::Stale => false,
    };
    is_current || is_active(Bug::StaleDiskPromoted)
}

/// A primary that the ledger has not allowed is demoted, but only once the agent has decided
/// whether this site runs the service. Until then, the agent may still adopt that primary.
pub(crate) fn d3_must_demote_unauthorized_primary(is_intent_decided: bool) -> bool {
    is_intent_decided && !is_active(Bug::StrayPrimaryStays)
}

/// In a planned move, a copy is complete only if the old primary has stopped writing (`ended`) and
/// the copy has reached that primary's final offset (`end`).
pub(crate) fn d4_has_all_writes(ended: bool, offset: u64, end: u64) -> bool {
    (ended || is_active(Bug::MoveBeforeEnd)) && offset >= end
}

/// A copy shares the primary's history only up to `fork`, the offset at which the primary's
/// timeline branched off from the copy's.
pub(crate) fn d5_shared_offset(copy: u64, fork: u64) -> u64 {
    if is_active(Bug::ForkIgnored) { copy } else { copy.min(fork) }
}

/// A copy leaves the ledger's synchronous set before the primary stops waiting for it.
pub(crate) fn d6_commit_before_changing_sync_set(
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

/// An operation on a copy names the revision that it is based on, and counts only if that is still
/// the current one. So a late report cannot undo a newer one.
pub(crate) fn d6_is_current_revision(after: u64, revision: u64) -> bool {
    after == revision || is_active(Bug::LateReportCounts)
}

/// A diverged copy follows no primary, because some stores would silently overwrite it.
pub(crate) fn d7_may_follow_primary(diverged: bool) -> bool {
    !diverged || is_active(Bug::DivergedFollows)
}

/// Only an operator promotes a diverged copy.
pub(crate) fn d8_refuses_to_promote_diverged_copy() -> bool {
    !is_active(Bug::DivergedPromoted)
}

/// A voter that was cut off may remember an old position. The site begins a new epoch then, and
/// only marks from that epoch on count.
pub(crate) fn d9_is_current_epoch(mark: LogIndex, open: LogIndex) -> bool {
    mark >= open || is_active(Bug::StaleMarkCounts)
}

/// A remembered position counts as if the ledger had it.
pub(crate) fn d9_remembered_offset(offset: u64) -> u64 {
    if is_active(Bug::MarkIgnored) { 0 } else { offset }
}

/// A copy whose last position nobody remembers is unverified.
pub(crate) fn d9_may_close_epoch(is_remembered: bool) -> bool {
    is_remembered || is_active(Bug::ForgottenCopyTrusted)
}

/// A copy that has written on another one's timeline has an offset that proves nothing.
pub(crate) fn d10_must_taint(has_foreign_log: bool) -> bool {
    has_foreign_log && !is_active(Bug::LocalLogTrusted)
}

/// Two senders of one name show an impostor, and so does a standby that lacks what was acknowledged
/// in its name.
pub(crate) fn o4_is_name_suspect(is_duplicate: bool, lacks_acknowledged: bool) -> bool {
    is_duplicate && !is_active(Bug::DuplicateNameTrusted)
        || lacks_acknowledged && !is_active(Bug::FalseAcknowledgementTrusted)
}

/// At its promotion, a synchronous copy must have all that was acknowledged in its name.
pub(crate) fn o4_required_offset(acknowledged: u64) -> u64 {
    if is_active(Bug::AcknowledgementUnchecked) { 0 } else { acknowledged }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mutant_sits_in_a_function_that_is_named_after_its_rule() {
        let (code, _) = include_str!("rules.rs").split_once("#[cfg(test)]").unwrap();
        // The mutant for R6 is in the simulator's disk instead, because this crate does no I/O.
        for bug in Bug::ALL.iter().filter(|bug| **bug != Bug::WriteErrorIgnored) {
            let prefix = bug.rule().to_lowercase().replace(' ', "_") + "_";
            let hook = format!("Bug::{bug:?}");
            let found: Vec<&str> = code.split(" fn ").filter(|f| f.contains(&hook)).collect();
            assert!(!found.is_empty(), "no rule switches {bug:?} on");
            assert!(found.iter().all(|f| f.starts_with(&prefix)), "{bug:?} is not in {prefix}*");
        }
    }
}

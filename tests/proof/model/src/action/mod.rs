//! The actions of the ticket model: `enabled` lists them for a state, and `apply` executes one.

mod apply;
mod enabled;

use tierce_ticket::entry::FenceTarget;

pub use apply::{apply_action, run_failover_controller};
pub use enabled::collect_enabled_actions;

/// A `usize` is a member index unless the variant says otherwise.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Advances real time by one tick, and each clock by its rate.
    Tick,
    /// The field is an index into `World::messages_in_flight`.
    Deliver(usize),
    ApplyEntry(usize),
    /// A voter durably votes to fence the target. The flag is set if a fence device gave the proof.
    /// No request is modelled, because a voter may be asked at any time.
    VoteToFence(usize, FenceTarget, bool),
    /// A potential leader runs the failover controller on its own view of the log.
    RunFailover(usize),
    /// The fields are the index of the holder's in-flight command, and the leader that decides it.
    DecideCommand(usize, usize),
    /// The runner confirms a pending stop to the holder.
    ConfirmStopped(usize),
    Pause(usize),
    Resume(usize),
    Crash(usize),
    /// Restores from a snapshot if the flag is set, and replays the log otherwise.
    Restart(usize, bool),
    Handover,
    CancelHandover,
    ForcedRevoke,
    /// An operator grants the free ticket to the second site.
    Grant,
    /// Changes the promise duration to `Scope::changed_promise_duration`, and with it the length of
    /// the holder's lease.
    SetTiming,
    /// A fence device powers off all nodes of the site, and provides proof.
    PowerOff(usize),
    WipeDisk(usize),
    /// A voter comes back with an older copy of its disk.
    RestoreOldDisk(usize),
    /// A leader commits the next planned voter change. The `u8` is a bit mask of member indices:
    /// the majority that applies the change at once.
    ChangeVoters(usize, u8),
    RequestDelegatedLease,
    /// The coordinator responds to the in-flight lease request with this index.
    AnswerLeaseRequest(usize),
    /// Only with real ledgers: the first member campaigns, and reaches only the second.
    Elect(usize, usize),
    /// Only with real ledgers: a leader replicates to one follower.
    Replicate(usize, usize),
}

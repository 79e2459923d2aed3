//! A member's persistent state, and the journal records that rebuild it.
//!
//! Promises, leases and readiness are deliberately not persisted. That is safe because a restarted
//! voter acts as if it had just promised every session, until any forgotten promise must have ended
//! (the quarantine of R4).

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::entry::{FenceTarget, FenceVote};
use crate::ids::{ClusterId, MemberId, MemberName, StoreId};
use crate::ledger::{DurableLedger, LedgerRecord};
use crate::signature::SignedProgress;

#[allow(clippy::large_enum_variant)] // records are short-lived, so boxing would save little
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRecord {
    /// The first record of a store and of each checkpoint. The code that writes the journal appends
    /// the member's private key to it.
    SigningKey,
    /// Written when the member founds or joins a cluster.
    Identity {
        cluster: ClusterId,
        member_id: MemberId,
    },
    Ledger(LedgerRecord),
    /// A fence vote (R2, R3). It is durable before it is sent.
    Fence(FenceVote),
    /// The longest promise duration that this voter has ever granted (R1, R2).
    MaxPromise(#[serde(deserialize_with = "crate::bounded::duration")] Duration),
    /// The last known progress of another member's store (R5b).
    ObservedStore {
        store: StoreId,
        progress: SignedProgress,
    },
    /// This store is no longer used (R5d).
    RolledBack(RollbackReport),
}

/// A peer has proved that the local store was once further advanced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackReport {
    pub observed_counters: StoreProgress,
    pub reported_by: MemberName,
}

/// Counters that show how far a store has advanced (R5b). They only grow, so a store that comes
/// back with smaller values was rolled back, for example by restoring a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreProgress {
    pub open_count: u64,
    /// Counts durable records only. 0 means not reported.
    pub record_count: u64,
}

impl StoreProgress {
    /// Returns false if a store that had these counters, and reopens with the counters `later`,
    /// must have been rolled back.
    pub fn can_precede(self, later: StoreProgress) -> bool {
        self.open_count < later.open_count
            && (later.record_count == 0 || self.record_count <= later.record_count)
    }
}

impl fmt::Display for StoreProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "opening {}, record {}", self.open_count, self.record_count)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the journal's records are inconsistent: {0}; this store must be re-admitted (R5a)")]
pub struct InconsistentJournal(pub String);

/// Everything durable, rebuilt from the records in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DurableState {
    pub has_signing_key: bool,
    /// `None` until the member has founded or joined a cluster.
    pub identity: Option<(ClusterId, MemberId)>,
    pub ledger: DurableLedger,
    pub fence_votes: BTreeMap<FenceTarget, FenceVote>,
    /// The longest promise duration that this voter has ever granted.
    pub longest_promise_duration: Duration,
    /// The progress of each peer's store.
    pub observed_stores: BTreeMap<StoreId, SignedProgress>,
    pub rollback: Option<RollbackReport>,
}

impl DurableState {
    /// Applies the next record of the journal.
    ///
    /// # Errors
    ///
    /// Fails if the record names a second identity or breaks an invariant of the ledger.
    pub fn replay_record(&mut self, record: MemberRecord) -> Result<(), InconsistentJournal> {
        match record {
            MemberRecord::SigningKey => self.has_signing_key = true,
            MemberRecord::Identity { cluster, member_id } => {
                if self.identity.is_some_and(|i| i != (cluster, member_id)) {
                    return Err(InconsistentJournal("two identities".to_owned()));
                }
                self.identity = Some((cluster, member_id));
            }
            MemberRecord::Ledger(r) => {
                self.ledger.replay(r).map_err(|e| InconsistentJournal(e.to_string()))?;
            }
            MemberRecord::Fence(vote) => {
                self.fence_votes.insert(vote.target, vote);
            }
            MemberRecord::MaxPromise(t) => {
                self.longest_promise_duration = self.longest_promise_duration.max(t);
            }
            MemberRecord::ObservedStore { store, progress } => {
                self.observed_stores.insert(store, progress);
            }
            MemberRecord::RolledBack(report) => self.rollback = Some(report),
        }
        Ok(())
    }
}

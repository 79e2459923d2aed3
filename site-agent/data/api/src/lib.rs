//! The trait of a data driver, and the helpers that all drivers share.
//!
//! A driver runs as the store's user, on one thread. [`HelperClient`] provides the few things that
//! need root. An error reaches the operator as one line, with its causes.

#![warn(clippy::disallowed_methods)]

pub mod background_scan;
pub mod helper;
mod notices;
mod profile;
pub mod tools;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub use anyhow::{Context, Error, Result, anyhow, bail, ensure};
pub use async_trait::async_trait;
pub use helper::HelperClient;
pub use notices::NoticeQueue;
pub use profile::{Profile, RestartBarrier, ServiceUnit, StandbyStart};
pub use tierce_driver_protocol::{DetachOutcome, Peer, SavedData, StoreSpec, Urgency, setup};
use tierce_ticket::data::{StandbyName, StoreObservation};
use tokio::time::Instant;

/// Controls one copy of a store. docs/how-to/data-drivers.md says what each action must achieve.
///
/// The observer keeps one instance, so a driver can keep its connections. But any action may also
/// run in a new process. An action can be cancelled at any `await`, and can be repeated.
///
/// Only one `observe` runs at a time, beside at most one other action. A demotion cancels that
/// other action, but does not wait for `observe`.
#[async_trait(?Send)]
pub trait Driver {
    /// Tells root what the driver needs. This runs as root, so it must read no file of the store.
    ///
    /// # Errors
    ///
    /// Fails if a parameter is invalid.
    fn profile(spec: &StoreSpec) -> Result<Profile>
    where
        Self: Sized;

    /// Does not connect yet, because the server may be down.
    ///
    /// # Errors
    ///
    /// Fails if a parameter is invalid.
    fn new(spec: StoreSpec, helper: HelperClient) -> Result<Self>
    where
        Self: Sized;

    /// Reads the store's state. An error means "unknown". A server that refuses the driver is busy,
    /// which is not an error (O1). The worker detects a stuck store.
    ///
    /// It runs alongside other actions. It may end a process that blocks the observation or each
    /// start. It may also restore the wait for a standby that `synchronize` has set, and must then
    /// report the state before that repair. It makes no other change.
    async fn observe(&self) -> Result<StoreObservation>;

    /// Returns true if the server runs but cannot admit a client, although a kept connection may
    /// still answer. The worker treats that like silence. Must not wait for the server.
    fn is_listener_blocked(&self) -> bool {
        false
    }

    /// Returns the changes that the driver has made unasked since the last call, for the log.
    fn take_notices(&self) -> Vec<String> {
        Vec::new()
    }

    /// Lists what cannot work in this set-up. Changes nothing, and accepts a stopped store.
    async fn check(&self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Restores Tierce's settings of a running server (O6). Runs every few seconds.
    async fn reconcile(&self) -> Result<()> {
        Ok(())
    }

    /// Replaces `reconcile` for a paused copy. It changes only what Tierce itself has set, where
    /// that would harm the copy or hinder the operator.
    async fn reconcile_paused(&self) -> Result<()> {
        Ok(())
    }

    /// Runs a standby's checks that are costly or have a side effect, once before a planned move to
    /// it (O5). Later observations report an obstacle as a warning.
    async fn check_promotion(&self) {}

    /// Starts the store as a standby.
    async fn start(&self) -> Result<()>;

    /// Restarts a standby cleanly, and refuses a primary.
    async fn restart(&self) -> Result<()>;

    async fn follow(&self, upstream: &Peer) -> Result<()>;

    /// Draws a new standby id, and reconnects with it (O4).
    async fn rename(&self) -> Result<()> {
        bail!("its standbys have no ids")
    }

    /// Stops following, and applies all of the received log.
    async fn detach(&self) -> Result<DetachOutcome>;

    /// Makes this standby the leader of the store's own cluster.
    async fn elect(&self) -> Result<()> {
        bail!("it holds no elections")
    }

    /// Shortens the coming demotion, while clients still write (O5).
    async fn prepare(&self, _deadline: Instant) -> Result<()> {
        Ok(())
    }

    /// Rolls back the transactions that would prolong the coming demotion, while the other clients
    /// still write. Only a shutdown calls this, after `prepare` has failed.
    async fn abort_transactions(&self) -> Result<()> {
        Ok(())
    }

    async fn promote(&self, timeline: u32) -> Result<()>;

    /// Success proves that the store accepts no writes, and that no cancelled promotion can still
    /// take effect.
    async fn demote(&self, urgency: Urgency, deadline: Instant) -> Result<()>;

    /// Makes each later commit wait for all of `standbys`.
    async fn synchronize(&self, _standbys: &BTreeSet<StandbyName>) -> Result<()> {
        bail!("it cannot make writes wait for a standby, so max-loss cannot be 0")
    }

    /// If true, `synchronize` runs beside other actions, whose writes may wait for a lost standby.
    fn synchronizes_concurrently(&self) -> bool {
        false
    }

    /// If true, the removal of the last synchronous standby interrupts a planned demotion, which
    /// then begins again.
    fn demotion_awaits_commits(&self) -> bool {
        false
    }

    /// Makes commits wait at `offset`.
    async fn limit(&self, _offset: u64) -> Result<()> {
        bail!("it cannot make writes wait at an offset")
    }

    /// Saves and undoes the writes beyond `shared_offset`, and follows `source`.
    async fn rewind(&self, source: &Peer, shared_offset: u64) -> Result<SavedData>;

    /// Saves the old copy, replaces it, and follows `source`.
    async fn seed(&self, source: &Peer) -> Result<SavedData>;

    /// Copies the standby below `target`, and returns the original paths.
    async fn snapshot(&self, _target: &Path) -> Result<Vec<PathBuf>> {
        bail!("it cannot take a snapshot")
    }
}

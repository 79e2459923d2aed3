//! Lets one evacuation run at a time, in the whole cluster.
//!
//! Each command first writes its own lock record to the ledger, and then reads all records. If two
//! commands race, at least one of them sees the other's record and gives up.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tierce_api::control::{ControlOp, EvacuationView, StatusView};
use tierce_remedy::{Tierce, remedy};

use crate::client::Client;
use crate::codes;
use crate::failure::Failure;
use crate::format::format_utc;

/// Dropping the lock removes its record from the ledger.
pub(super) struct EvacuationLock<'a> {
    client: &'a Client,
    lock_record: EvacuationView,
}

pub(super) fn reject_if_other_evacuation<'a>(
    others: impl IntoIterator<Item = &'a EvacuationView>,
) -> Result<(), Failure> {
    let Some(other) = others.into_iter().next() else { return Ok(()) };
    Err(Failure::new(
        codes::INVALID_STATE,
        format!("another evacuation has not ended: {}", other.text),
        "nothing was changed",
        remedy!("at {}: pgrep -af 'sites evacuate'", other.site),
        remedy!("wait for it; if its command was killed, add --break-lock"),
    ))
}

/// A `note` of `None` removes the record.
fn set_or_remove_lock_record(
    client: &Client,
    lock: &EvacuationView,
    note: Option<String>,
) -> Result<(), Failure> {
    let (site, id) = (lock.site.clone(), lock.id);
    client.request_change(ControlOp::SetEvacuationLock { site, id, note }, Duration::ZERO).map(drop)
}

impl<'a> EvacuationLock<'a> {
    /// Removes every lock listed in `status`, and then takes the lock. Unless `--break-lock` was
    /// given, the caller must have checked that there is none. Fails if another command takes the
    /// lock concurrently.
    pub(super) fn acquire(
        client: &'a Client,
        status: &StatusView,
        description: &str,
    ) -> Result<Self, Failure> {
        status
            .evacuations
            .iter()
            .try_for_each(|other| set_or_remove_lock_record(client, other, None))?;
        let now = SystemTime::now();
        let nanos = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let record = EvacuationView {
            site: status.member.clone(),
            // Keep the id below 2^53, because many JSON readers round larger integers.
            id: (nanos as u64 ^ (u64::from(std::process::id()) << 31)) % (1 << 53),
            text: format!("{description}, since {}", format_utc(now)),
        };
        let lock = Self { client, lock_record: record };
        set_or_remove_lock_record(client, &lock.lock_record, Some(lock.lock_record.text.clone()))?;
        reject_if_other_evacuation(
            lock.fetch_status_verifying_lock()?
                .evacuations
                .iter()
                .filter(|other| **other != lock.lock_record),
        )?;
        Ok(lock)
    }

    /// Reads a linearizable status. Fails if another evacuation has broken this lock.
    pub(super) fn fetch_status_verifying_lock(&self) -> Result<StatusView, Failure> {
        let status = self.client.fetch_status(true)?;
        if !status.evacuations.contains(&self.lock_record) {
            let message = "another evacuation has broken the lock";
            let next = remedy!("wait for it");
            return Err(Failure::new(
                codes::INVALID_STATE,
                message,
                "nothing was changed",
                Tierce::Status,
                next,
            ));
        }
        Ok(status)
    }
}

impl Drop for EvacuationLock<'_> {
    fn drop(&mut self) {
        if set_or_remove_lock_record(self.client, &self.lock_record, None).is_err() {
            super::render::print_progress(
                "cannot release the lock: the next evacuation may need --break-lock",
            );
        }
    }
}

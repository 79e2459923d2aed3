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
    record: EvacuationView,
}

pub(super) fn ensure_no_evacuation<'a>(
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
fn write_lock_record(
    client: &Client,
    lock: &EvacuationView,
    note: Option<String>,
) -> Result<(), Failure> {
    let (site, id) = (lock.site.clone(), lock.id);
    client.request_change(ControlOp::SetEvacuationLock { site, id, note }, Duration::ZERO).map(drop)
}

impl<'a> EvacuationLock<'a> {
    /// First breaks every lock listed in `status`. Fails if another command takes the lock
    /// concurrently.
    pub(super) fn acquire(
        client: &'a Client,
        status: &StatusView,
        description: &str,
    ) -> Result<Self, Failure> {
        status.evacuations.iter().try_for_each(|other| write_lock_record(client, other, None))?;
        let now = SystemTime::now();
        let nanos = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let record = EvacuationView {
            site: status.member.clone(),
            // Keep the id below 2^53, because many JSON readers round larger integers.
            id: (nanos as u64 ^ (u64::from(std::process::id()) << 31)) % (1 << 53),
            text: format!("{description}, since {}", format_utc(now)),
        };
        let lock = Self { client, record };
        write_lock_record(client, &lock.record, Some(lock.record.text.clone()))?;
        ensure_no_evacuation(
            lock.status_if_held()?.evacuations.iter().filter(|other| **other != lock.record),
        )?;
        Ok(lock)
    }

    /// Reads a linearizable status. Fails if another evacuation has broken this lock.
    pub(super) fn status_if_held(&self) -> Result<StatusView, Failure> {
        let status = self.client.fetch_status(true)?;
        if !status.evacuations.contains(&self.record) {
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
        if write_lock_record(self.client, &self.record, None).is_err() {
            super::render::print_progress(
                "cannot release the lock: the next evacuation may need --break-lock",
            );
        }
    }
}

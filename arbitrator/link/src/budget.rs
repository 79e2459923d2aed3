//! Limits the work that all connections of one tenant may cause in this process.
//!
//! Every frame is work for the single thread that serves all tenants, and uses memory until that
//! work is done. So a frame waits until its tenant's budget admits it, and flow control then makes
//! the sender wait. A datagram that would have to wait is dropped.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::bucket::Bucket;
use crate::counters::{Counters, TenantCounters};
use crate::limits::{FRAME_TOKEN_BYTES, PLACE_BYTES, TENANT_PLACES, TENANT_REPORTS, TenantQuota};
use crate::sync::lock;

/// One tenant's budget and what is counted of its use; kept for as long as the tenant is on the
/// link.
#[derive(Debug)]
pub(crate) struct Budget {
    pub(crate) counters: TenantCounters,
    pub(crate) reports: Semaphore,
    frames: Mutex<Bucket>,
    places: Arc<Semaphore>,
}

/// Bytes that hold their places in the budget until their last user drops them.
struct Placed {
    bytes: Bytes,
    _places: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Placed {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Budget {
    pub(crate) fn new(quota: &TenantQuota) -> Self {
        let frames = Bucket::new(Instant::now(), quota.frames_per_second, quota.frames_per_second);
        Self {
            counters: TenantCounters::default(),
            reports: Semaphore::new(TENANT_REPORTS),
            frames: Mutex::new(frames),
            places: Arc::new(Semaphore::new(TENANT_PLACES as usize)),
        }
    }

    /// Waits until the tenant may bring in this frame.
    pub(crate) async fn admit(&self, frame: Bytes) -> Bytes {
        let tokens = 1 + (frame.len() / FRAME_TOKEN_BYTES) as u32;
        let mut waited = false;
        loop {
            let taken = lock(&self.frames).take_many(Instant::now(), tokens);
            let Err(wait) = taken else { break };
            waited = true;
            tokio::time::sleep(wait).await;
        }
        let wanted = places_for(&frame);
        let mut permit = self.places.clone().try_acquire_many_owned(wanted).ok();
        if permit.is_none() {
            waited = true;
            permit = self.places.clone().acquire_many_owned(wanted).await.ok();
        }
        if waited {
            Counters::bump(&self.counters.frames_delayed);
        }
        // The semaphore is never closed.
        permit.map_or_else(Bytes::new, |permit| placed(frame, permit))
    }

    /// Gives a datagram its place, if there is one.
    pub(crate) fn place(&self, datagram: Bytes) -> Option<Bytes> {
        let permit = self.places.clone().try_acquire_many_owned(places_for(&datagram)).ok()?;
        Some(placed(datagram, permit))
    }
}

fn places_for(bytes: &Bytes) -> u32 {
    1 + (bytes.len() / PLACE_BYTES) as u32
}

fn placed(bytes: Bytes, permit: OwnedSemaphorePermit) -> Bytes {
    Bytes::from_owner(Placed { bytes, _places: permit })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;
    use crate::limits::MAX_FRAME_BYTES;

    const AT_ONCE: Duration = Duration::from_millis(200);

    #[tokio::test]
    async fn what_waits_for_a_tenant_is_bounded_and_a_dropped_frame_makes_room() {
        let budget = Budget::new(&TenantQuota::default());
        let mut held = Vec::new();
        while let Ok(frame) = timeout(AT_ONCE, budget.admit(Bytes::from(vec![0; 1 << 20]))).await {
            held.push(frame);
        }
        assert_eq!(held.len(), 7, "8 MiB, less what each frame costs");
        assert!(budget.place(Bytes::from(vec![0; 1 << 20])).is_none());
        held.clear();
        let largest = budget.admit(Bytes::from(vec![7; MAX_FRAME_BYTES]));
        assert_eq!(timeout(AT_ONCE, largest).await.unwrap().len(), MAX_FRAME_BYTES);
    }

    #[tokio::test]
    async fn frames_beyond_the_allowance_wait_and_are_counted() {
        let quota = TenantQuota { frames_per_second: 100, ..TenantQuota::default() };
        let budget = Budget::new(&quota);
        let began = Instant::now();
        for _ in 0..130 {
            budget.admit(Bytes::new()).await;
        }
        assert!(began.elapsed() >= Duration::from_millis(280), "{:?}", began.elapsed());
        assert!(budget.counters.snapshot().frames_delayed > 0);
    }
}

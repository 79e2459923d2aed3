//! Limits the work that all connections of one tenant may cause in this process.
//!
//! Every frame is work for the single thread that serves all tenants, and uses memory until that
//! work is done. So a frame waits until its tenant's budget admits it, and flow control then makes
//! the sender wait. A datagram that would have to wait is dropped.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::counters::{Counters, TenantCounters};
use crate::limits::{
    FRAME_BYTES_PER_QUOTA_TOKEN, MAX_CONCURRENT_REPORTS_PER_TENANT, QUEUE_SLOT_BYTES,
    TENANT_QUEUE_SLOTS, TenantQuota,
};
use crate::sync::lock;
use crate::token_bucket::TokenBucket;

/// Shared by all connections of a tenant, and kept across certificate reloads.
#[derive(Debug)]
pub(crate) struct TenantBudget {
    pub(crate) counters: TenantCounters,
    pub(crate) diagnostic_report_permits: Semaphore,
    frame_rate_limiter: Mutex<TokenBucket>,
    queue_slots: Arc<Semaphore>,
}

/// Keeps the tenant's queue slots reserved until the last clone of the bytes is dropped.
struct BytesWithPermit {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for BytesWithPermit {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl TenantBudget {
    pub(crate) fn new(quota: &TenantQuota) -> Self {
        let frames =
            TokenBucket::new(Instant::now(), quota.frames_per_second, quota.frames_per_second);
        Self {
            counters: TenantCounters::default(),
            diagnostic_report_permits: Semaphore::new(MAX_CONCURRENT_REPORTS_PER_TENANT),
            frame_rate_limiter: Mutex::new(frames),
            queue_slots: Arc::new(Semaphore::new(TENANT_QUEUE_SLOTS as usize)),
        }
    }

    /// Waits for the rate limit and for queue slots. The returned bytes hold the slots until they
    /// are dropped.
    pub(crate) async fn admit_frame(&self, frame: Bytes) -> Bytes {
        let tokens = 1 + (frame.len() / FRAME_BYTES_PER_QUOTA_TOKEN) as u32;
        let mut waited = false;
        loop {
            let taken = lock(&self.frame_rate_limiter).try_take_many(Instant::now(), tokens);
            let Err(wait) = taken else { break };
            waited = true;
            tokio::time::sleep(wait).await;
        }
        let slots = queue_slots_needed(&frame);
        let mut permit = self.queue_slots.clone().try_acquire_many_owned(slots).ok();
        if permit.is_none() {
            waited = true;
            permit = self.queue_slots.clone().acquire_many_owned(slots).await.ok();
        }
        if waited {
            Counters::increment(&self.counters.frames_delayed);
        }
        // `permit` is always `Some`, because the semaphore is never closed.
        permit.map_or_else(Bytes::new, |permit| attach_permit(frame, permit))
    }

    /// Returns `None` instead of waiting if the tenant has too few free queue slots.
    pub(crate) fn try_admit_datagram(&self, datagram: Bytes) -> Option<Bytes> {
        let permit =
            self.queue_slots.clone().try_acquire_many_owned(queue_slots_needed(&datagram)).ok()?;
        Some(attach_permit(datagram, permit))
    }
}

fn queue_slots_needed(bytes: &Bytes) -> u32 {
    1 + (bytes.len() / QUEUE_SLOT_BYTES) as u32
}

fn attach_permit(bytes: Bytes, permit: OwnedSemaphorePermit) -> Bytes {
    Bytes::from_owner(BytesWithPermit { bytes, _permit: permit })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;
    use crate::limits::MAX_FRAME_BYTES;

    const ADMIT_TIMEOUT: Duration = Duration::from_millis(200);

    #[tokio::test]
    async fn queued_bytes_are_bounded_and_released_on_drop() {
        let budget = TenantBudget::new(&TenantQuota::default());
        let mut held = Vec::new();
        while let Ok(frame) =
            timeout(ADMIT_TIMEOUT, budget.admit_frame(Bytes::from(vec![0; 1 << 20]))).await
        {
            held.push(frame);
        }
        assert_eq!(held.len(), 7, "8 MiB minus the per-frame overhead");
        assert!(budget.try_admit_datagram(Bytes::from(vec![0; 1 << 20])).is_none());
        held.clear();
        let largest = budget.admit_frame(Bytes::from(vec![7; MAX_FRAME_BYTES]));
        assert_eq!(timeout(ADMIT_TIMEOUT, largest).await.unwrap().len(), MAX_FRAME_BYTES);
    }

    #[tokio::test]
    async fn frames_over_rate_limit_are_delayed_and_counted() {
        let quota = TenantQuota { frames_per_second: 100, ..TenantQuota::default() };
        let budget = TenantBudget::new(&quota);
        let started_at = Instant::now();
        for _ in 0..130 {
            budget.admit_frame(Bytes::new()).await;
        }
        assert!(started_at.elapsed() >= Duration::from_millis(280), "{:?}", started_at.elapsed());
        assert!(budget.counters.snapshot().frames_delayed > 0);
    }
}

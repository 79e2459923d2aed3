//! The link's counters. Everything that is dropped or refused is counted.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::Refusal;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// Relaxed ordering suffices, because the counters are independent of each other.
        #[derive(Debug, Default)]
        pub(crate) struct Counters {
            $(pub(crate) $name: AtomicU64,)*
            refused: [AtomicU64; Refusal::ALL.len()],
        }

        /// The values of the link's counters at one moment. They count from the start of the link,
        /// and never decrease.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct CountersSnapshot {
            $($(#[$doc])* pub $name: u64,)*
            /// Refusals by this process, in the order of [`Refusal::ALL`].
            pub refused: [u64; Refusal::ALL.len()],
        }

        impl Counters {
            pub(crate) fn snapshot(&self) -> CountersSnapshot {
                CountersSnapshot {
                    $($name: self.$name.load(Ordering::Relaxed),)*
                    refused: std::array::from_fn(|i| self.refused[i].load(Ordering::Relaxed)),
                }
            }
        }
    };
}

counters! {
    /// Excludes datagrams that were dropped before they reached the event queue.
    datagrams_in,
    datagram_bytes_in,
    datagrams_out,
    datagram_bytes_out,
    frames_in,
    /// Payload only, without frame headers.
    frame_bytes_in,
    frames_out,
    /// Payload only, without frame headers.
    frame_bytes_out,
    /// Dropped because the connection exceeded its rate limit or the tenant had no free queue slot.
    datagrams_over_quota,
    /// Dropped before decryption, because their connection exceeded the packet rate limit.
    packets_over_limit,
    /// Datagrams dropped because the daemon did not take events fast enough.
    datagrams_queue_full,
    /// Frames that were queued when their connection ended.
    frames_lost,
    /// `Refused` events dropped because the event queue was nearly full.
    refusals_unreported,
    connections_up,
    connections_down,
    dials_failed,
    /// Connections dropped because the peer was silent while we sent.
    silent_drops,
    /// QUIC Retry packets sent to validate a client's address under load.
    retries_demanded,
    /// Also counts certificate renewals, and set-ups that were delivered for an invitation.
    joins_granted,
    crls_served,
    joins_refused,
}

impl Counters {
    pub(crate) fn increment(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn add(counter: &AtomicU64, amount: usize) {
        counter.fetch_add(amount as u64, Ordering::Relaxed);
    }

    pub(crate) fn count_refusal(&self, refusal: Refusal) {
        Self::increment(&self.refused[refusal as usize]);
    }
}

/// Kept across certificate reloads, and reset only when the tenant is removed.
#[derive(Debug, Default)]
pub(crate) struct TenantCounters {
    pub(crate) connections_refused: AtomicU64,
    pub(crate) datagrams_over_quota: AtomicU64,
    pub(crate) frames_delayed: AtomicU64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TenantCountersSnapshot {
    /// Counts only refusals due to the tenant's `max_connections`.
    pub connections_refused: u64,
    /// Dropped because a connection exceeded its rate limit or the tenant had no free queue slot.
    pub datagrams_over_quota: u64,
    /// Frames that waited for the tenant's rate limit or for a queue slot.
    pub frames_delayed: u64,
}

impl TenantCounters {
    pub(crate) fn snapshot(&self) -> TenantCountersSnapshot {
        TenantCountersSnapshot {
            connections_refused: self.connections_refused.load(Ordering::Relaxed),
            datagrams_over_quota: self.datagrams_over_quota.load(Ordering::Relaxed),
            frames_delayed: self.frames_delayed.load(Ordering::Relaxed),
        }
    }
}

impl CountersSnapshot {
    /// Counts refusals by this process only, not by peers.
    pub fn refusal_count(&self, refusal: Refusal) -> u64 {
        self.refused[refusal as usize]
    }
}

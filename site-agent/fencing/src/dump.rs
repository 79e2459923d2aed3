//! The kdump parameters that a node publishes, and the announcements of its crash kernel.
//!
//! `core/job/dump.rs` turns an announcement into a fencing proof. For operators:
//! docs/how-to/crash-dumps.md.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use tierce_kdump::{CrashAnnouncement, DumpStage, MAX_DATAGRAM_BYTES, PublicKey};
use tokio::net::UdpSocket;

use crate::members::{NodeRingState, NodeRingStates};

/// A node publishes these parameters once its crash kernel has a key for announcing a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KdumpParameters {
    /// Only this boot's crash kernel has the private key.
    pub public_key: PublicKey,
    /// How long a fencing waits for the first announcement.
    pub announcement_grace_period: Duration,
    /// A crash counts as a proof only once the crash kernel has run for this long. Until then,
    /// writes that the old kernel handed to a storage adapter may still arrive.
    pub write_drain_time: Duration,
    /// How long a dump may make no progress before the power is cut.
    pub stall_timeout: Duration,
    /// Whether a node that has announced no crash is sent a non-maskable interrupt before its power
    /// is cut, so that it crashes and writes a dump.
    pub send_nmi: bool,
}

impl KdumpParameters {
    /// The longest time that a fencing waits for a crash announcement before it cuts the power: one
    /// grace period, and another one after the NMI if `send_nmi` is set.
    pub fn max_fencing_delay(&self) -> Duration {
        if self.send_nmi {
            self.announcement_grace_period * 2
        } else {
            self.announcement_grace_period
        }
    }

    /// The inverse of `Display`. Returns `None` if a field is missing or malformed.
    pub(crate) fn from_fields(fields: &BTreeMap<&str, &str>) -> Option<Self> {
        let duration =
            |name| Some(Duration::from_millis(fields.get(name)?.parse::<u32>().ok()?.into()));
        Some(Self {
            public_key: fields.get("dump-key")?.parse().ok()?,
            announcement_grace_period: duration("dump-grace-ms")?,
            write_drain_time: duration("dump-drain-ms")?,
            stall_timeout: duration("dump-timeout-ms")?,
            send_nmi: fields.get("dump-nmi")?.parse().ok()?,
        })
    }
}

impl fmt::Display for KdumpParameters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [grace, drain, timeout] =
            [self.announcement_grace_period, self.write_drain_time, self.stall_timeout]
                .map(|t| t.as_millis());
        write!(f, "dump-key={} dump-grace-ms={grace} dump-drain-ms={drain} ", self.public_key)?;
        write!(f, "dump-timeout-ms={timeout} dump-nmi={}", self.send_nmi)
    }
}

/// The merged announcements of a crash kernel. Every value only grows, so a replayed datagram
/// changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrashState {
    boot_id: String,
    pub(crate) kdump: KdumpParameters,
    /// How often the node had joined the ring when the first announcement arrived. Once it has
    /// joined again, this crash is no proof any more.
    join_count: u32,
    pub(crate) crash_kernel_uptime: Duration,
    bytes_written: u64,
    /// The time of the first announcement, or of the last one in which `bytes_written` grew.
    last_progress_at: Instant,
    has_dump_ended: bool,
}

impl CrashState {
    /// Power may be cut once the dump has ended, or has stalled for `stall_timeout`.
    pub(crate) fn power_off_due_at(&self) -> Instant {
        if self.has_dump_ended {
            self.last_progress_at
        } else {
            self.last_progress_at + self.kdump.stall_timeout
        }
    }
}

impl NodeRingState {
    pub fn kdump_parameters(&self) -> Option<KdumpParameters> {
        self.boot.as_ref()?.kdump
    }

    /// Returns the crash only if it belongs to the node's published boot, and the node is lost and
    /// has not rejoined since.
    pub(crate) fn current_crash(&self) -> Option<&CrashState> {
        let (crash, boot) = (self.crash.as_ref()?, self.boot.as_ref()?);
        let is_same_boot = crash.boot_id == boot.id && Some(crash.kdump) == boot.kdump;
        (is_same_boot && crash.join_count == self.join_count && self.lost_since.is_some())
            .then_some(crash)
    }

    /// Falls back to the parameters saved with the crash, because `boot` is cleared once the node
    /// counts as fenced, while its crash kernel still sends progress announcements.
    fn kdump_for_boot(&self, id: &str) -> Option<KdumpParameters> {
        let known = self.boot.as_ref().filter(|boot| boot.id == id).and_then(|boot| boot.kdump);
        known.or_else(|| Some(self.crash.as_ref().filter(|crash| crash.boot_id == id)?.kdump))
    }

    fn record_announcement(
        &mut self,
        now: Instant,
        message: &CrashAnnouncement<'_>,
        kdump: KdumpParameters,
    ) {
        self.crash.take_if(|crash| crash.boot_id != message.boot_id || crash.kdump != kdump);
        let crash = self.crash.get_or_insert_with(|| {
            tracing::warn!(node = message.node, "node crashed and is running its crash kernel");
            CrashState {
                boot_id: message.boot_id.to_owned(),
                kdump,
                join_count: self.join_count,
                crash_kernel_uptime: Duration::ZERO,
                bytes_written: 0,
                last_progress_at: now,
                has_dump_ended: false,
            }
        });
        crash.crash_kernel_uptime = crash.crash_kernel_uptime.max(message.uptime);
        crash.has_dump_ended |= message.stage == DumpStage::Ended;
        if message.bytes_written > crash.bytes_written {
            (crash.bytes_written, crash.last_progress_at) = (message.bytes_written, now);
        }
    }
}

impl NodeRingStates {
    /// Returns `false` and ignores the datagram unless the crash kernel of a known boot has signed
    /// it.
    pub fn record_crash_if_authentic(&self, now: Instant, datagram: &[u8]) -> bool {
        let mut published = None;
        let message = CrashAnnouncement::parse_and_verify(datagram, |node, boot| {
            published = self.get(node).kdump_for_boot(boot);
            published.map(|kdump| kdump.public_key)
        });
        let Some((message, kdump)) = message.zip(published) else { return false };
        self.update(message.node, |member| member.record_announcement(now, &message, kdump));
        true
    }

    /// Never returns. Receive errors are ignored.
    pub async fn receive_crash_announcements(self, socket: UdpSocket) {
        let mut datagram = [0; MAX_DATAGRAM_BYTES];
        loop {
            if let Ok(length) = socket.recv(&mut datagram).await {
                self.record_crash_if_authentic(
                    tokio::time::Instant::now().into_std(),
                    &datagram[..length],
                );
            }
            // Yield after each datagram: signature checks are slow, so a flood could starve other
            // tasks.
            tokio::task::yield_now().await;
        }
    }
}

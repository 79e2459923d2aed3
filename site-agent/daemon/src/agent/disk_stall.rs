//! Moves the tickets away from a site whose disk stays stalled (S3).

use std::time::Duration;

use tierce_handover::HandoverCause;
use tierce_ticket::limits::DISK_STALL_THRESHOLD;

use super::Agent;
use crate::format::format_duration;
use crate::limits::DEFAULT_MAX_DISK_STALL;

impl Agent {
    /// Refuses new tickets during a stall, and hands the held ones over after `max-disk-stall`.
    pub(super) async fn handle_disk_stall(&mut self) {
        let stall =
            self.shared.member.inspect(tierce_ticket::member::Member::disk_stall).await.flatten();
        let was_stalled =
            std::mem::replace(&mut self.shared.state().is_disk_stalled, stall.is_some());
        if was_stalled != stall.is_some() {
            self.send_readiness_to_member();
        }
        let limit =
            self.shared.config().max_disk_stall.map_or(DEFAULT_MAX_DISK_STALL, Duration::from);
        if stall.is_some_and(|stall| stall + DISK_STALL_THRESHOLD >= limit) {
            let reason = format!("it has lasted {}", format_duration(limit));
            self.hand_over_held_tickets(HandoverCause::DiskStalled, reason, |_| true);
        }
    }
}

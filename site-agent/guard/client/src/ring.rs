//! Ring reports and status queries, which a node with SBD sends to its guard.

use tierce_guard::{SbdRingReport, Status};

use crate::{GuardLink, QueuedRequest};

impl GuardLink {
    /// Replaces any earlier report that is still queued.
    pub fn report_ring_state(&mut self, ring: SbdRingReport) {
        self.send_queue.retain(|request| !matches!(request, QueuedRequest::ReportRing(_)));
        self.send_queue.push_back(QueuedRequest::ReportRing(ring));
        self.flush_queue();
    }

    /// True if the guard knows that the node is in a ring, and therefore expects quorum reports.
    pub fn is_ring_member(&self) -> bool {
        self.is_ring_member
    }

    /// Returns the cached status. If there is none yet, requests it once the link is idle and
    /// returns `None`.
    pub fn poll_status(&mut self) -> Option<Status> {
        if self.cached_status.is_none() && self.unavailable_reason().is_none() && self.is_idle() {
            self.send_queue.push_back(QueuedRequest::Status);
            self.flush_queue();
        }
        self.cached_status
    }
}

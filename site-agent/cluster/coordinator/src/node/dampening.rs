//! Times the delays of dampened node attributes.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_ring::Guarantee;
use tierce_scheduler::dampening::dampened_values;
use tierce_scheduler::history::StatusChange;

use super::Node;
use crate::message::Message;

impl Node {
    /// An attribute's delay begins with its first waiting value, and ends early if none is left.
    /// Each node keeps the deadlines, so that a new coordinator does not begin them again.
    pub(super) fn run_dampening_timers(&mut self, now: Duration) {
        let mut deadlines = BTreeMap::new();
        let mut due = Vec::new();
        for value in dampened_values(self.replica.cib()) {
            deadlines.entry(value.name.to_owned()).or_insert_with(|| {
                let after_delay = now + Duration::from_millis(value.delay_ms);
                match self.dampening_deadlines.get(value.name) {
                    Some(deadline) if *deadline <= now && self.controller.is_some() => {
                        due.push(StatusChange::FlushDampened { name: value.name.to_owned() });
                        after_delay
                    }
                    known => known.copied().unwrap_or(after_delay),
                }
            });
        }
        self.dampening_deadlines = deadlines;
        if !due.is_empty() {
            self.submit_to_ring(&Message::Status(due), Guarantee::Agreed);
        }
    }

    pub(super) fn next_dampening_deadline(&self) -> Option<Duration> {
        self.controller.as_ref().and(self.dampening_deadlines.values().copied().min())
    }
}

//! Tracks the operations in flight on this node, so that those of one resource never overtake each
//! other.
//!
//! An operation starts some time after its command, because the guard must be armed for its ticket
//! first. Meanwhile the coordinator may change its plan, or a new coordinator that does not know
//! the command may probe the resource. So a stop cancels an operation that has not started, and a
//! probe waits until that operation has finished.

use std::collections::BTreeMap;

use tierce_scheduler::Task;
use tokio::sync::watch;

/// The operations that this node has been told to run and has not finished, keyed by call id.
#[derive(Debug, Default)]
pub(super) struct InFlightOperations(BTreeMap<u64, InFlightOperation>);

#[derive(Debug)]
struct InFlightOperation {
    rsc: String,
    task: Task,
    cancel_tx: watch::Sender<bool>,
    /// Signals the end of the operation. No value is ever sent; the channel closes when the
    /// `InFlightOperationHandle` is dropped.
    finished_rx: watch::Receiver<()>,
}

impl InFlightOperation {
    /// True for operations that start a resource or extend its role, such as a promotion.
    fn activates_resource(&self) -> bool {
        !matches!(self.task, Task::Monitor | Task::Stop | Task::Demote | Task::Notify)
    }

    /// Prevents the operation from starting. Has no effect once it runs.
    fn cancel(&self) {
        self.cancel_tx.send_replace(true);
    }
}

/// Held by the task that runs the operation. Dropping it releases the probes that wait for the
/// operation.
#[derive(Debug)]
pub(super) struct InFlightOperationHandle {
    cancel_rx: watch::Receiver<bool>,
    earlier_activations: Vec<watch::Receiver<()>>,
    _finished_tx: watch::Sender<()>,
}

impl InFlightOperations {
    pub(super) fn register(&mut self, call: u64, rsc: &str, task: Task) -> InFlightOperationHandle {
        let earlier = self
            .0
            .values()
            .filter(|operation| operation.rsc == rsc && operation.activates_resource());
        let predecessors = match task {
            Task::Monitor => earlier.map(|operation| operation.finished_rx.clone()).collect(),
            Task::Stop => {
                earlier.for_each(InFlightOperation::cancel);
                Vec::new()
            }
            _ => Vec::new(),
        };
        let ((cancel_tx, cancel_rx), (finished_tx, finished_rx)) =
            (watch::channel(false), watch::channel(()));
        let operation = InFlightOperation { rsc: rsc.to_owned(), task, cancel_tx, finished_rx };
        self.0.insert(call, operation);
        InFlightOperationHandle {
            cancel_rx,
            earlier_activations: predecessors,
            _finished_tx: finished_tx,
        }
    }

    /// Prevents the operation from starting, and returns its resource id.
    pub(super) fn cancel(&self, call: u64) -> Option<&str> {
        let operation = self.0.get(&call)?;
        operation.cancel();
        Some(&operation.rsc)
    }

    /// Prevents pending starts, promotions and migrations from beginning. Used when the coordinator
    /// that ordered them has been replaced.
    pub(super) fn cancel_unstarted_activations(&self) {
        self.0
            .values()
            .filter(|operation| operation.activates_resource())
            .for_each(InFlightOperation::cancel);
    }

    pub(super) fn has_non_monitor_operation(&self, rsc: &str) -> bool {
        self.0.values().any(|operation| operation.rsc == rsc && operation.task != Task::Monitor)
    }

    /// True if an operation such as a start or a promotion is in flight for the resource.
    pub(super) fn is_activating_resource(&self, rsc: &str) -> bool {
        self.0.values().any(|operation| operation.rsc == rsc && operation.activates_resource())
    }

    /// Returns the operation's resource id and task.
    pub(super) fn remove(&mut self, call: u64) -> Option<(String, Task)> {
        self.0.remove(&call).map(|operation| (operation.rsc, operation.task))
    }
}

impl InFlightOperationHandle {
    /// For a monitor or probe, waits until the earlier starts, promotions and migrations of its
    /// resource have finished. Returns at once for any other operation.
    pub(super) async fn wait_for_earlier_activations(&mut self) {
        for predecessor in &mut self.earlier_activations {
            while predecessor.changed().await.is_ok() {}
        }
    }

    pub(super) fn is_cancelled(&self) -> bool {
        *self.cancel_rx.borrow()
    }

    pub(super) async fn wait_until_cancelled(&mut self) {
        if self.cancel_rx.wait_for(|is_cancelled| *is_cancelled).await.is_err() {
            std::future::pending::<()>().await; // The sender is gone, so no cancellation can come.
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn probe_waits_for_earlier_start_of_same_resource() {
        let mut in_flight = InFlightOperations::default();
        let start = in_flight.register(1, "web", Task::Start);
        in_flight.cancel_unstarted_activations();
        assert!(start.is_cancelled(), "a reset cancels the pending start");
        let (mut probe, mut other) = (
            in_flight.register(2, "web", Task::Monitor),
            in_flight.register(3, "db", Task::Monitor),
        );
        other.wait_for_earlier_activations().await;
        let short_timeout = Duration::from_millis(20);
        assert!(
            timeout(short_timeout, probe.wait_for_earlier_activations()).await.is_err(),
            "the probe must wait for the start"
        );
        drop(start);
        probe.wait_for_earlier_activations().await;
    }

    #[tokio::test]
    async fn stop_cancels_only_pending_activations_of_its_resource() {
        let mut in_flight = InFlightOperations::default();
        let mut start = in_flight.register(1, "web", Task::Start);
        let (demote, other) =
            (in_flight.register(2, "web", Task::Demote), in_flight.register(3, "db", Task::Start));
        let stop = in_flight.register(4, "web", Task::Stop);
        start.wait_until_cancelled().await;
        assert!(!demote.is_cancelled() && !other.is_cancelled() && !stop.is_cancelled());
        assert_eq!(in_flight.remove(1), Some(("web".to_owned(), Task::Start)));
        assert_eq!(in_flight.cancel(3), Some("db"));
        assert!(other.is_cancelled() && in_flight.cancel(1).is_none());
    }
}

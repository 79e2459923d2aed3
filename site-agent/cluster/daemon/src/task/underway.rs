//! The operations under way on this node. Those of one resource never overtake each other.
//!
//! An operation begins some time after its order, because the guard must know its ticket first.
//! Meanwhile the coordinator may change its plan. Or a new coordinator, which does not know the
//! order, may probe the resource. So a stop cancels an operation that has not begun, and a probe
//! waits until that operation has ended.

use std::collections::BTreeMap;

use tierce_scheduler::Task;
use tokio::sync::watch;

/// All of them, by the number of the order.
#[derive(Debug, Default)]
pub(super) struct Underway(BTreeMap<u64, One>);

#[derive(Debug)]
struct One {
    rsc: String,
    task: Task,
    void: watch::Sender<bool>,
    /// Changes never, and ends with the operation.
    over: watch::Receiver<()>,
}

impl One {
    /// What makes a resource run, or do more than before.
    fn begins(&self) -> bool {
        !matches!(self.task, Task::Monitor | Task::Stop | Task::Demote | Task::Notify)
    }

    /// It must not begin any more.
    fn take_back(&self) {
        self.void.send_replace(true);
    }
}

/// The place of an operation, until it is dropped.
#[derive(Debug)]
pub(super) struct OperationSlot {
    void: watch::Receiver<bool>,
    before: Vec<watch::Receiver<()>>,
    _over: watch::Sender<()>,
}

impl Underway {
    pub(super) fn begin(&mut self, call: u64, rsc: &str, task: Task) -> OperationSlot {
        let earlier = self.0.values().filter(|one| one.rsc == rsc && one.begins());
        let before = match task {
            Task::Monitor => earlier.map(|one| one.over.clone()).collect(),
            Task::Stop => {
                earlier.for_each(One::take_back);
                Vec::new()
            }
            _ => Vec::new(),
        };
        let ((void, is_void), (over, is_over)) = (watch::channel(false), watch::channel(()));
        let one = One { rsc: rsc.to_owned(), task, void, over: is_over };
        self.0.insert(call, one);
        OperationSlot { void: is_void, before, _over: over }
    }

    /// It must not begin any more; tells its resource.
    pub(super) fn take_back(&self, call: u64) -> Option<&str> {
        let one = self.0.get(&call)?;
        one.take_back();
        Some(&one.rsc)
    }

    /// Whoever has ordered them does not count any more.
    pub(super) fn take_all_back(&self) {
        self.0.values().filter(|one| one.begins()).for_each(One::take_back);
    }

    /// Whether anything but a monitor is under way for this resource.
    pub(super) fn changes(&self, rsc: &str) -> bool {
        self.0.values().any(|one| one.rsc == rsc && one.task != Task::Monitor)
    }

    /// Whether a start or a promotion is under way for this resource.
    pub(super) fn starts(&self, rsc: &str) -> bool {
        self.0.values().any(|one| one.rsc == rsc && one.begins())
    }

    /// It has ended; tells its resource and task.
    pub(super) fn ended(&mut self, call: u64) -> Option<(String, Task)> {
        self.0.remove(&call).map(|one| (one.rsc, one.task))
    }
}

impl OperationSlot {
    /// Waits until earlier operations can no longer change what this one examines.
    pub(super) async fn comes(&mut self) {
        for over in &mut self.before {
            while over.changed().await.is_ok() {}
        }
    }

    /// Whether it must not begin any more.
    pub(super) fn is_void(&self) -> bool {
        *self.void.borrow()
    }

    /// Waits until it must not.
    pub(super) async fn voided(&mut self) {
        if self.void.wait_for(|void| *void).await.is_err() {
            std::future::pending::<()>().await; // nobody can cancel it any more
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn whoever_looks_sees_what_an_order_of_before_has_come_to() {
        let mut all = Underway::default();
        let start = all.begin(1, "web", Task::Start);
        all.take_all_back();
        assert!(start.is_void(), "another coordinator knows nothing of it");
        let (mut probe, mut other) =
            (all.begin(2, "web", Task::Monitor), all.begin(3, "db", Task::Monitor));
        other.comes().await;
        let soon = Duration::from_millis(20);
        assert!(timeout(soon, probe.comes()).await.is_err(), "it may begin yet");
        drop(start);
        probe.comes().await;
    }

    #[tokio::test]
    async fn a_stop_takes_back_what_has_not_begun_and_nothing_else() {
        let mut all = Underway::default();
        let mut start = all.begin(1, "web", Task::Start);
        let (demote, other) = (all.begin(2, "web", Task::Demote), all.begin(3, "db", Task::Start));
        let stop = all.begin(4, "web", Task::Stop);
        start.voided().await;
        assert!(!demote.is_void() && !other.is_void() && !stop.is_void());
        assert_eq!(all.ended(1), Some(("web".to_owned(), Task::Start)));
        assert_eq!(all.take_back(3), Some("db"));
        assert!(other.is_void() && all.take_back(1).is_none());
    }
}

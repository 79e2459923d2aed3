//! A queue whose reader can leave an event, and all later ones, for another time.

use tokio::sync::mpsc;

pub(super) struct EventQueue<T> {
    receiver: mpsc::Receiver<T>,
    deferred: Option<T>,
}

impl<T> EventQueue<T> {
    pub(super) fn new(receiver: mpsc::Receiver<T>) -> Self {
        Self { receiver, deferred: None }
    }

    /// Returns `None` once the sender has ended.
    pub(super) async fn recv(&mut self) -> Option<T> {
        match self.deferred.take() {
            None => self.receiver.recv().await,
            event => event,
        }
    }

    pub(super) fn has_deferred_event(&self) -> bool {
        self.deferred.is_some()
    }

    pub(super) fn try_recv(&mut self) -> Option<T> {
        self.deferred.take().or_else(|| self.receiver.try_recv().ok())
    }

    /// Never completes if the next event must be deferred, or if the sender has ended.
    pub(super) async fn recv_unless(&mut self, must_defer: fn(&T) -> bool) -> T {
        match self.recv().await {
            Some(event) if !must_defer(&event) => return event,
            event => self.deferred = event,
        }
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn no_event_overtakes_a_deferred_one() {
        let (sender, receiver) = mpsc::channel(3);
        let mut queue = EventQueue::new(receiver);
        for event in [1, 2, 3] {
            sender.try_send(event).unwrap();
        }
        for expected in [Some(1), None, None] {
            let next = queue.recv_unless(|event| *event == 2);
            assert_eq!(tokio::time::timeout(Duration::ZERO, next).await.ok(), expected);
        }
        assert_eq!((queue.recv().await, queue.try_recv()), (Some(2), Some(3)));
    }
}

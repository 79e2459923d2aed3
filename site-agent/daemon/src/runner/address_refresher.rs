//! Extends the lifetimes of service addresses on a thread of its own.
//!
//! Each refresh takes the kernel's global routing lock. Any process that changes a network device
//! can hold that lock for longer than a short lease, so the main loop must not wait for it (S2).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::{self, JoinHandle};

use tierce_sys::priority::{Priority, prefer_current_thread, set_realtime};
use tierce_ticket::time::HolderTime;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AddressRefresh {
    pub(super) ip: IpAddr,
    pub(super) prefix_len: u8,
    /// `None` if the system sets the address, which is then only announced.
    pub(super) interface: Option<String>,
    pub(super) deadline: HolderTime,
    /// The address stays after `deadline`, but is not restored any more.
    pub(super) outlives_lease: bool,
    /// The ticket's resources still start, so only the copy on `lo` is renewed.
    pub(super) is_placeholder: bool,
}

#[derive(Default)]
struct RefreshQueue {
    /// Only the newest refresh of each address.
    pending: Mutex<BTreeMap<IpAddr, AddressRefresh>>,
    /// Held from taking a refresh out of `pending` until the kernel has it.
    in_flight: Mutex<()>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Dropping it completes the pending refreshes, so that a restarted agent has the whole lease.
pub(super) struct AddressRefresher {
    queue: Arc<RefreshQueue>,
    worker: Option<(mpsc::SyncSender<()>, JoinHandle<()>)>,
}

impl AddressRefresher {
    pub(super) fn spawn(
        mut apply: impl FnMut(AddressRefresh) + Send + 'static,
    ) -> std::io::Result<Self> {
        let (queue, (wake_tx, wake_rx)) = (Arc::<RefreshQueue>::default(), mpsc::sync_channel(1));
        let worker_queue = queue.clone();
        let thread = thread::Builder::new().name("addresses".to_owned()).spawn(move || {
            // It needs no CPU budget, because only the main loop gives it work.
            prefer_current_thread();
            let _ = set_realtime(Priority::MainLoop);
            for () in wake_rx {
                let ips: Vec<IpAddr> = lock(&worker_queue.pending).keys().copied().collect();
                for ip in ips {
                    let _in_flight = lock(&worker_queue.in_flight);
                    let refresh = lock(&worker_queue.pending).remove(&ip);
                    refresh.map(&mut apply);
                }
            }
        })?;
        Ok(Self { queue, worker: Some((wake_tx, thread)) })
    }

    /// Never waits for the kernel.
    pub(super) fn submit(&self, refreshes: impl Iterator<Item = AddressRefresh>) {
        lock(&self.queue.pending).extend(refreshes.map(|refresh| (refresh.ip, refresh)));
        if let Some((wake_tx, _)) = &self.worker {
            let _ = wake_tx.try_send(()); // a full channel wakes the thread too
        }
    }

    /// After this returns, no earlier refresh can add the address again.
    pub(super) fn cancel(&self, ip: IpAddr) {
        lock(&self.queue.pending).remove(&ip);
        drop(lock(&self.queue.in_flight));
    }
}

impl Drop for AddressRefresher {
    fn drop(&mut self) {
        if let Some((wake_tx, thread)) = self.worker.take() {
            drop(wake_tx);
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn refresh(host: u8, deadline_ns: u64) -> AddressRefresh {
        AddressRefresh {
            ip: [10, 0, 0, host].into(),
            prefix_len: 32,
            interface: Some("eth0".to_owned()),
            deadline: HolderTime::from_nanos(deadline_ns),
            outlives_lease: false,
            is_placeholder: false,
        }
    }

    #[test]
    fn slow_kernel_delays_no_submission_and_cannot_undo_a_cancellation() {
        let ((started_tx, started_rx), (release_tx, release_rx)) =
            (mpsc::channel(), mpsc::channel::<()>());
        let applied = Arc::new(Mutex::new(Vec::new()));
        let log = applied.clone();
        let refresher = AddressRefresher::spawn(move |refresh| {
            let _ = (started_tx.send(()), release_rx.recv());
            lock(&log).push(refresh);
        })
        .unwrap();
        refresher.submit([refresh(1, 1)].into_iter());
        started_rx.recv().unwrap();
        refresher.submit([refresh(1, 2), refresh(2, 2), refresh(2, 3)].into_iter());
        thread::scope(|scope| {
            scope.spawn(|| {
                while lock(&refresher.queue.pending).len() > 1 {
                    thread::sleep(Duration::from_millis(1));
                }
                drop(release_tx);
            });
            refresher.cancel(refresh(1, 0).ip);
            assert_eq!(lock(&applied).first(), Some(&refresh(1, 1)));
        });
        drop(refresher);
        assert_eq!(*lock(&applied), [refresh(1, 1), refresh(2, 3)]);
    }
}

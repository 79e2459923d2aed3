//! SBD in the guard: one polling thread per shared disk, and the state that they share.
//!
//! A read may hang for minutes, so the event loop never touches a disk. A thread holds the state's
//! lock only between transfers. The loop pets the watchdog under that lock, so no pet can follow
//! the acknowledgement of a poison pill.

use crate::daemon::GuardError;
use crate::log::Log;
use crate::options::{Options, SbdOptions};
use crate::startup::{file_error, syscall_error};
use crate::sys::boottime_now;
use nix::sys::eventfd::{EfdFlags, EventFd};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::Thread;
use std::time::Duration;
use tierce_sbd::Disk;
use tierce_sbd::core::MAX_DISKS;
use tierce_sbd::core::format::{DiskFault, Uuid, WatchdogState};
use tierce_sbd::core::receiver::MailboxReceiver;
use tierce_sbd::core::timeouts::{RECEIVER_POLL_INTERVAL, SENDER_POLL_INTERVAL, SbdTimeouts};
use tierce_sbd::core::watchdog::{SelfFenceCause, WatchdogPolicy};
use tierce_sys::priority::{Priority, set_realtime};

/// How long the guard waits at start for enough usable disks. Claiming a new slot alone takes 2 s
/// or more.
const DISK_STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
const DISK_THREAD_STACK_BYTES: usize = 128 * 1024;

pub(crate) fn now() -> Duration {
    Duration::from_nanos(boottime_now().0)
}

fn boot_id() -> Result<Uuid, GuardError> {
    let path = Path::new(tierce_sys::BOOT_ID_PATH);
    let text = tierce_sys::boot_id().map_err(file_error(path))?;
    text.parse().map_err(|e| file_error(path)(std::io::Error::other(e)))
}

/// The file holds the boot id from the time SBD is armed until the guard exits cleanly.
fn armed_marker_path(options: &Options) -> PathBuf {
    options.socket.with_extension("armed")
}

/// Fails if a guard with SBD has died in this boot. Other nodes rely on that guard's watchdog to
/// fire, and a new guard would pet it by opening the device.
pub(crate) fn ensure_no_crashed_predecessor(options: &Options) -> Result<(), GuardError> {
    let marker = armed_marker_path(options);
    match std::fs::read_to_string(&marker).map(|text| text.parse::<Uuid>()) {
        Ok(Ok(boot)) if boot == boot_id()? => Err(GuardError::PreviousSbdGuardDied(marker)),
        _ => Ok(()),
    }
}

struct SharedSbdState {
    policy: Mutex<WatchdogPolicy>,
    event_loop_wakeup: EventFd,
}

impl SharedSbdState {
    fn lock_policy(&self) -> MutexGuard<'_, WatchdogPolicy> {
        self.policy.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct DiskWorker {
    path: PathBuf,
    thread: Thread,
    last_logged_fault: Option<DiskFault>,
}

pub(crate) struct SbdMonitor {
    shared: Arc<SharedSbdState>,
    disk_workers: Vec<DiskWorker>,
    armed_marker_path: PathBuf,
    boot_id: Uuid,
    /// The watchdog state at the last poll. When it changes, the disk threads are woken to publish
    /// it at once.
    last_watchdog_state: WatchdogState,
    has_self_fenced: bool,
}

impl SbdMonitor {
    /// Starts the threads, and waits until enough disks have a slot for this node. Call it after
    /// the signals are blocked, so that the threads do not take them.
    pub(crate) fn start(options: &Options, sbd: &SbdOptions) -> Result<Self, GuardError> {
        let (timeouts, boot) =
            (SbdTimeouts::new(options.watchdog_timeout, sbd.max_quorum_lag), boot_id()?);
        let policy = Mutex::new(WatchdogPolicy::new(
            timeouts,
            sbd.disks.len(),
            !sbd.max_quorum_lag.is_zero(),
        ));
        let wakeup = EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC);
        let shared = Arc::new(SharedSbdState {
            policy,
            event_loop_wakeup: wakeup.map_err(syscall_error("eventfd"))?,
        });
        let mut disks = Vec::new();
        for (disk_index, path) in sbd.disks.iter().enumerate() {
            let (disk, receiver) =
                (Disk::new(path), MailboxReceiver::new(sbd.node, sbd.site, boot));
            let (shared, realtime) = (Arc::clone(&shared), options.requests_realtime);
            let thread = std::thread::Builder::new()
                .name("disk".to_owned())
                .stack_size(DISK_THREAD_STACK_BYTES);
            let spawned = thread.spawn(move || {
                if realtime {
                    // An error is ignored here, because the main thread makes the same request and
                    // logs a refusal.
                    let _ = set_realtime(Priority::Guard);
                }
                run_disk_loop(&shared, disk_index, disk, receiver, timeouts);
            });
            let thread = spawned.map_err(file_error(path))?.thread().clone();
            disks.push(DiskWorker { path: path.clone(), thread, last_logged_fault: None });
        }
        let deadline = now() + DISK_STARTUP_TIMEOUT;
        while !shared.lock_policy().can_arm(now()) {
            if now() >= deadline {
                let policy = shared.lock_policy();
                let fault = |(disk_index, path): (usize, &PathBuf)| {
                    Some(format!("{}: {}", path.display(), policy.disk_fault(disk_index)?))
                };
                let faults: Vec<_> = sbd.disks.iter().enumerate().filter_map(fault).collect();
                return Err(GuardError::TooFewSbdDisks(faults.join("; ")));
            }
            std::thread::sleep(SENDER_POLL_INTERVAL);
        }
        let (marker, notified_state) = (armed_marker_path(options), WatchdogState::Starting);
        Ok(Self {
            shared,
            disk_workers: disks,
            armed_marker_path: marker,
            boot_id: boot,
            last_watchdog_state: notified_state,
            has_self_fenced: false,
        })
    }

    /// Marks the watchdog as armed, for later guards and in the heartbeat. Call this only once the
    /// watchdog is running, because other nodes will rely on it.
    pub(crate) fn mark_watchdog_armed(&self, is_hardware_watchdog: bool) -> Result<(), GuardError> {
        std::fs::write(&self.armed_marker_path, self.boot_id.to_string())
            .map_err(file_error(&self.armed_marker_path))?;
        self.lock_policy().mark_armed(now(), is_hardware_watchdog);
        Ok(())
    }

    pub(crate) fn lock_policy(&self) -> MutexGuard<'_, WatchdogPolicy> {
        self.shared.lock_policy()
    }

    /// Becomes readable when a disk thread needs the event loop to run.
    pub(crate) fn wakeup_fd(&self) -> BorrowedFd<'_> {
        self.shared.event_loop_wakeup.as_fd()
    }

    /// Returns when `poll_fence_cause` must next be called, or `None` if no self-fencing can become
    /// due.
    pub(crate) fn poll_deadline(&self) -> Option<Duration> {
        let policy = self.lock_policy();
        (policy.peers_may_rely_on_watchdog() && !self.has_self_fenced)
            .then(|| policy.reset_deadline())
    }

    /// Returns the reason to self-fence, at most once. Also logs changed disk faults, and wakes the
    /// threads to write a new state immediately.
    pub(crate) fn poll_fence_cause(&mut self, log: &mut Log) -> Option<SelfFenceCause> {
        let _ = self.shared.event_loop_wakeup.read();
        let mut policy = self.shared.lock_policy();
        let fence_cause = policy.poll_due_reset(now()).filter(|_| !self.has_self_fenced);
        let state = policy.heartbeat(now()).watchdog_state;
        let faults: [_; MAX_DISKS] =
            std::array::from_fn(|disk_index| policy.disk_fault(disk_index));
        drop(policy);
        self.has_self_fenced |= fence_cause.is_some();
        let has_changed = std::mem::replace(&mut self.last_watchdog_state, state) != state;
        for (worker, fault) in self.disk_workers.iter_mut().zip(faults) {
            let DiskWorker { path, thread, last_logged_fault } = worker;
            if has_changed {
                thread.unpark();
            }
            if state == WatchdogState::Armed && std::mem::replace(last_logged_fault, fault) != fault
            {
                match fault {
                    Some(fault) => log
                        .error("SBD disk failed", format_args!("disk {}: {fault}", path.display())),
                    None => log.write_event(format_args!("disk {}: recovered", path.display())),
                }
            }
        }
        fence_cause
    }

    /// Allows a new guard to start in this boot. Call this only once the watchdog is disabled.
    pub(crate) fn remove_armed_marker(&self) {
        let _ = std::fs::remove_file(&self.armed_marker_path);
    }
}

fn run_disk_loop(
    shared: &SharedSbdState,
    disk_index: usize,
    mut disk: Disk,
    mut receiver: MailboxReceiver,
    timeouts: SbdTimeouts,
) {
    loop {
        let started_at = now();
        let image = disk.read_image(receiver.sectors_to_read());
        let image = image.and_then(|image| image.header.check_msgwait(timeouts).map(|()| image));
        let outcome = receiver.handle_read(now(), image);
        let mut policy = shared.lock_policy();
        policy.handle_mailbox_read(disk_index, started_at, now(), &outcome);
        let heartbeat = policy.heartbeat(now());
        drop(policy);
        if outcome.message_to_obey.is_some() {
            let _ = shared.event_loop_wakeup.write(1);
        }
        let cleared = outcome.required_write.map_or(Ok(()), |write| disk.write_sector(&write));
        let heartbeat_result =
            receiver.prepare_heartbeat_write(heartbeat).map(|write| disk.write_sector(&write));
        let written = cleared.and(heartbeat_result.unwrap_or(Ok(())));
        if heartbeat_result.is_some() || written.is_err() {
            shared
                .lock_policy()
                .record_heartbeat_write(disk_index, written.map(|()| heartbeat.watchdog_state));
        }
        if matches!(heartbeat.watchdog_state, WatchdogState::Resetting | WatchdogState::Stopped) {
            let _ = shared.event_loop_wakeup.write(1);
        }
        std::thread::park_timeout(RECEIVER_POLL_INTERVAL);
    }
}

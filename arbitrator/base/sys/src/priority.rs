//! Real-time scheduling with a CPU budget, for the threads that keep a lease alive (S2).
//!
//! These threads read what strangers send, so a flood could make them starve the services. A
//! monitor thread therefore demotes a thread to normal scheduling while it exceeds its budget. The
//! monitor needs no cooperation, so it also contains an endless loop.
//!
//! Threads and processes that an elevated thread starts have normal scheduling and no negative
//! nice value.

use std::marker::PhantomData;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::sys::resource::{Resource, setrlimit};
use nix::time::ClockId;
use nix::unistd::{Pid, gettid};

/// The CPU time that a thread may use in one burst at real-time priority.
const CPU_BURST: Duration = Duration::from_millis(200);
/// In the long run, a thread may use one part in this many of a core at real-time priority.
const CPU_SHARE_DIVISOR: u32 = 4;
/// A smaller credit counts as exhausted, which bounds the monitor's own wake-ups.
const MIN_CPU_CREDIT: Duration = Duration::from_millis(10);
const FALLBACK_NICE: i32 = -10;
#[cfg(feature = "runtime")]
const MAX_BLOCKING_THREADS: usize = 32;

/// `SCHED_RR` priorities. They are the lowest ones, so other real-time work comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// A loop that passes deadlines on, among other work.
    MainLoop = 1,
    /// Renewals, voters' timers, tokens and keepalives.
    Protocol = 2,
    BudgetMonitor = 3,
    Guard = 4,
}

/// Gives the calling thread `priority` without a budget. Does not allocate.
///
/// # Errors
///
/// Fails with `EPERM` if the process's limits or its cgroup forbid real-time scheduling.
pub fn set_realtime(priority: Priority) -> Result<(), Errno> {
    set_policy(gettid(), Some(priority))
}

/// Lets demoted threads regain their priority after the process has given up root.
///
/// # Errors
///
/// Fails if the process may not raise `RLIMIT_RTPRIO`.
pub fn allow_realtime_without_root() -> Result<(), Errno> {
    let limit = Priority::BudgetMonitor as libc::rlim_t;
    setrlimit(Resource::RLIMIT_RTPRIO, limit, limit)
}

/// Gives the calling thread a larger share of the CPU under normal scheduling, if that is allowed.
pub fn prefer_current_thread() {
    let _ = set_policy(gettid(), None);
    reduce_nice(gettid());
}

/// Lowers the nice value of `thread` to -10, if that is allowed. Does not allocate.
pub fn reduce_nice(thread: Pid) {
    let id = thread.as_raw().cast_unsigned();
    // SAFETY: both calls take only numbers.
    unsafe {
        if libc::getpriority(libc::PRIO_PROCESS, id) > FALLBACK_NICE {
            libc::setpriority(libc::PRIO_PROCESS, id, FALLBACK_NICE);
        }
    }
}

/// Loads the program and its libraries into memory and keeps them there. Otherwise a backup can
/// evict their pages, and the next renewal waits for the busy disk.
///
/// # Errors
///
/// Fails if `/proc` is unreadable, or if `RLIMIT_MEMLOCK` is too low.
pub fn lock_program_in_memory() -> std::io::Result<()> {
    let maps = std::fs::read_to_string("/proc/self/maps")?;
    for range in maps.lines().filter_map(parse_private_file_mapping) {
        // SAFETY: `mlock` changes no contents, and rejects an address that is not mapped.
        Errno::result(unsafe { libc::mlock(range.start as *const libc::c_void, range.len()) })?;
    }
    Ok(())
}

/// Parses a line of `/proc/PID/maps`: addresses, permissions, offset, device, inode and path.
fn parse_private_file_mapping(line: &str) -> Option<std::ops::Range<usize>> {
    let mut fields = line.split_whitespace();
    let (start, end) = fields.next()?.split_once('-')?;
    let (permissions, inode) = (fields.next()?, fields.nth(2)?);
    let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
    (permissions.starts_with('r') && permissions.ends_with('p') && inode != "0").then_some(range)
}

/// Returns true if a function of this module has raised the priority of the calling thread.
pub fn is_current_thread_preferred() -> bool {
    // SAFETY: the call takes no pointer, and 0 is the calling thread.
    let policy = unsafe { libc::sched_getscheduler(0) };
    policy >= 0 && policy & libc::SCHED_RESET_ON_FORK != 0
}

fn set_policy(thread: Pid, priority: Option<Priority>) -> Result<(), Errno> {
    let policy = priority.map_or(libc::SCHED_OTHER, |_| libc::SCHED_RR) | libc::SCHED_RESET_ON_FORK;
    let param = libc::sched_param { sched_priority: priority.map_or(0, |level| level as i32) };
    // SAFETY: `param` is a valid structure that outlives the call.
    let result = unsafe { libc::sched_setscheduler(thread.as_raw(), policy, &raw const param) };
    Errno::result(result).map(drop)
}

/// Returns its thread to normal scheduling when dropped.
#[derive(Debug)]
#[must_use]
pub struct PriorityGuard {
    monitor: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
    /// The monitor must end before its thread does, because the kernel reuses thread IDs.
    _not_send: PhantomData<*const ()>,
}

impl PriorityGuard {
    /// Returns false if the system has refused real-time scheduling.
    pub fn is_realtime(&self) -> bool {
        self.monitor.is_some()
    }
}

impl Drop for PriorityGuard {
    fn drop(&mut self) {
        if let Some((stop_tx, monitor)) = self.monitor.take() {
            drop(stop_tx);
            let _ = monitor.join();
        }
    }
}

/// Gives the calling thread `priority` within the CPU budget. Beyond the budget, and where
/// real-time scheduling is forbidden, the thread runs as after [`prefer_current_thread`].
pub fn elevate_current_thread(priority: Priority) -> PriorityGuard {
    prefer_current_thread();
    PriorityGuard { monitor: spawn_monitor(priority), _not_send: PhantomData }
}

fn spawn_monitor(priority: Priority) -> Option<(mpsc::Sender<()>, JoinHandle<()>)> {
    let mut clock = 0;
    // SAFETY: the calling thread is alive, and `clock` outlives the call.
    if unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &raw mut clock) } != 0 {
        return None;
    }
    let (target, cpu_clock) = (gettid(), ClockId::from_raw(clock));
    let (stop_tx, stop_rx) = mpsc::channel();
    let (started_tx, started_rx) = mpsc::channel();
    let monitor = move || {
        let cpu_time = || cpu_clock.now().ok().map(Duration::from);
        let mut budget = CpuBudget::new(crate::clock::monotonic(), cpu_time()?);
        set_realtime(Priority::BudgetMonitor).ok()?;
        set_policy(target, Some(priority)).ok()?;
        started_tx.send(()).ok()?;
        while stop_rx.recv_timeout(budget.check_interval()) == Err(RecvTimeoutError::Timeout) {
            let was_exhausted = budget.is_exhausted;
            budget.update(crate::clock::monotonic(), cpu_time()?);
            if budget.is_exhausted != was_exhausted {
                set_policy(target, (!budget.is_exhausted).then_some(priority)).ok()?;
            }
        }
        Some(())
    };
    let thread = thread::Builder::new().name("cpu-budget".to_owned()).spawn(move || {
        monitor();
        let _ = set_policy(target, None);
    });
    started_rx.recv().ok()?;
    Some((stop_tx, thread.ok()?))
}

/// A token bucket of CPU time.
struct CpuBudget {
    credit: Duration,
    updated_at: Duration,
    cpu_time: Duration,
    is_exhausted: bool,
}

impl CpuBudget {
    fn new(now: Duration, cpu_time: Duration) -> Self {
        Self { credit: CPU_BURST, updated_at: now, cpu_time, is_exhausted: false }
    }

    /// Time at normal priority is charged too, so a thread stays demoted while a flood lasts.
    fn update(&mut self, now: Duration, cpu_time: Duration) {
        let earned = now.saturating_sub(self.updated_at) / CPU_SHARE_DIVISOR;
        let spent = cpu_time.saturating_sub(self.cpu_time);
        self.credit = (self.credit + earned).saturating_sub(spent).min(CPU_BURST);
        (self.updated_at, self.cpu_time) = (now, cpu_time);
        self.is_exhausted = self.credit < MIN_CPU_CREDIT;
    }

    /// A thread cannot spend its credit in less time than this.
    fn check_interval(&self) -> Duration {
        if self.is_exhausted { MIN_CPU_CREDIT * CPU_SHARE_DIVISOR } else { self.credit }
    }
}

/// Builds the runtime for a daemon's main loop, on the calling thread.
///
/// Blocking tasks share locks with the lease's threads, so busy processes must not starve them.
/// Their threads outlast the usual monitor intervals, because a new one can be slow to start.
///
/// # Errors
///
/// Fails if the process has no file descriptors left.
#[cfg(feature = "runtime")]
pub fn build_main_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .on_thread_start(prefer_current_thread)
        .thread_keep_alive(Duration::from_mins(10))
        .enable_all()
        .build()
}

/// A tokio runtime on a thread of its own, with [`Priority::Protocol`]. Its tasks must not block.
/// Dropping it cancels them, and does not wait for its blocking pool.
#[cfg(feature = "runtime")]
#[derive(Debug)]
pub struct PriorityRuntime {
    handle: tokio::runtime::Handle,
    is_realtime: bool,
    thread: Option<(tokio::sync::oneshot::Sender<()>, JoinHandle<()>)>,
}

#[cfg(feature = "runtime")]
impl PriorityRuntime {
    /// `ps` shows the first 15 bytes of `name`.
    ///
    /// # Errors
    ///
    /// Fails if the thread or the runtime cannot be created.
    pub fn spawn(name: &str) -> std::io::Result<Self> {
        let (stop_tx, stop_rx) = tokio::sync::oneshot::channel();
        let (started_tx, started_rx) = mpsc::channel();
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            let runtime =
                match builder.max_blocking_threads(MAX_BLOCKING_THREADS).enable_all().build() {
                    Ok(runtime) => runtime,
                    Err(error) => return drop(started_tx.send(Err(error))),
                };
            let priority = elevate_current_thread(Priority::Protocol);
            let _ = started_tx.send(Ok((runtime.handle().clone(), priority.is_realtime())));
            let _ = runtime.block_on(stop_rx);
            runtime.shutdown_background();
        })?;
        let (handle, is_realtime) = started_rx.recv().map_err(std::io::Error::other)??;
        Ok(Self { handle, is_realtime, thread: Some((stop_tx, thread)) })
    }

    /// Create sockets and timers under `enter()` of this handle, so that this thread drives them.
    pub fn handle(&self) -> &tokio::runtime::Handle {
        &self.handle
    }

    /// Returns false if the system has refused real-time scheduling.
    pub fn is_realtime(&self) -> bool {
        self.is_realtime
    }
}

#[cfg(feature = "runtime")]
impl Drop for PriorityRuntime {
    fn drop(&mut self) {
        let Some((stop_tx, thread)) = self.thread.take() else { return };
        drop(stop_tx);
        // The owner may bind the tasks' ports again, so their sockets must be closed first.
        if thread.thread().id() != thread::current().id() {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    fn is_realtime() -> bool {
        // SAFETY: the call takes only a number.
        unsafe { libc::sched_getscheduler(0) & !libc::SCHED_RESET_ON_FORK == libc::SCHED_RR }
    }

    #[test]
    fn kernel_refuses_to_evict_locked_code() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        let page = (lock_program_in_memory as *const libc::c_void).map_addr(|at| at & !0xffff);
        // SAFETY: the advice changes no contents.
        let evict = || Errno::result(unsafe { libc::madvise(page.cast_mut(), 1, libc::MADV_COLD) });
        assert_eq!(evict(), Ok(0));
        lock_program_in_memory().unwrap();
        assert_eq!(evict(), Err(Errno::EINVAL));
    }

    #[test]
    fn flood_on_busy_machine_gets_burst_and_share_only() {
        let (mut now, mut cpu_time) = (Duration::ZERO, Duration::ZERO);
        let mut budget = CpuBudget::new(now, cpu_time);
        while now < Duration::from_mins(1) {
            now += budget.check_interval();
            if !budget.is_exhausted {
                cpu_time += budget.check_interval();
            }
            budget.update(now, cpu_time);
        }
        assert!((now / 4..=now / 4 + CPU_BURST).contains(&cpu_time), "{cpu_time:?}");
    }

    #[test]
    fn endless_loop_is_demoted_and_children_inherit_nothing() {
        let is_allowed = thread::spawn(|| set_realtime(Priority::Guard).is_ok()).join().unwrap();
        let priority = elevate_current_thread(Priority::Protocol);
        assert_eq!((priority.is_realtime(), is_realtime()), (is_allowed, is_allowed));
        assert!(!thread::spawn(is_realtime).join().unwrap());
        let deadline = Instant::now() + Duration::from_secs(20);
        while is_realtime() {
            assert!(Instant::now() < deadline, "the thread was not demoted");
        }
        while is_realtime() != is_allowed {
            assert!(Instant::now() < deadline, "the thread did not regain its priority");
            thread::park_timeout(MIN_CPU_CREDIT);
        }
        drop(priority);
        assert!(!is_realtime());
    }
}
